//! The steps of a rotation. Each writes new files, as an operator would, and the nodes reload them.

use quicraft_certs::{Audience, Authority, CredentialFiles, NodeId, Overwrite, StagedFiles};

use crate::error::ClusterError;
use crate::nodes::Nodes;
use crate::status::{Status, missing, not_one_link};

/// A rotation step. All nodes complete one step before the next begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Installs a new key and a certificate from the original CA.
    Leaf,
    /// Trusts the new CA alongside the old one.
    Overlap,
    /// Installs a new key and a certificate from the new CA.
    LeafOfNew,
    /// Stops trusting the old CA.
    OldGone,
}

impl Step {
    pub(super) const ALL: [Self; 4] = [Self::Leaf, Self::Overlap, Self::LeafOfNew, Self::OldGone];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Leaf => "leaf certificates",
            Self::Overlap => "trust in both CAs",
            Self::LeafOfNew => "leaf certificates of the new CA",
            Self::OldGone => "trust in the new CA alone",
        }
    }

    /// Writes this step's credential files for every node.
    pub(crate) fn write(self, nodes: &Nodes, new: &Authority) -> Result<(), ClusterError> {
        let old = nodes.authority();
        for node in 0..nodes.len() {
            let Some(files) = nodes.certificates(node) else {
                continue;
            };
            let id = nodes.id(node);
            match self {
                Self::Leaf => certify(files, id, old)?,
                Self::Overlap => trust(files, &[old, new])?,
                Self::LeafOfNew => certify(files, id, new)?,
                Self::OldGone => trust(files, &[new])?,
            }
        }
        Ok(())
    }
}

/// Writes a new key and certificate for a node.
fn certify(files: &CredentialFiles, id: u64, issuer: &Authority) -> Result<(), ClusterError> {
    let issued = issuer.issue(NodeId::new(id)?)?;
    let mut staged = StagedFiles::new(Overwrite::Replace);
    staged.add(&files.cert, issued.certificate_pem(), Audience::Everybody)?;
    staged.add(&files.key, issued.key_pem(), Audience::Owner)?;
    Ok(staged.commit()?)
}

fn trust(files: &CredentialFiles, roots: &[&Authority]) -> Result<(), ClusterError> {
    let bundle: String = roots.iter().map(|root| root.root_pem()).collect();
    let mut staged = StagedFiles::new(Overwrite::Replace);
    staged.add(&files.ca, &bundle, Audience::Everybody)?;
    Ok(staged.commit()?)
}

/// Describes what is missing for a step to be complete. Every node must have reloaded its files
/// since `before`, and both ends of every link must see the peer's current certificate.
pub(super) fn lacks(before: &[Status], now: &[Status]) -> Option<String> {
    for (before, now) in before.iter().zip(now) {
        if now.credentials.generation <= before.credentials.generation {
            return Some(format!("new credentials at node {}", now.node));
        }
    }
    outdated(now)
}

/// Describes a link that is unhealthy or still uses a replaced certificate, if there is one.
pub(super) fn outdated(all: &[Status]) -> Option<String> {
    if let Some(missing) = missing(all).or_else(|| not_one_link(all)) {
        return Some(missing);
    }
    all.iter().find_map(|status| {
        let of_old = status.links.iter().find(|link| {
            let shown = all.iter().find(|other| other.node == link.peer);
            let shown = shown.map(|other| other.credentials.certificate.as_str());
            link.certificate.as_deref() != shown
        })?;
        Some(format!(
            "a link between nodes {} and {} that uses the current certificate",
            status.node, of_old.peer
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(node: u64, generation: u64, shows: &str, sees: &str) -> Status {
        let json = serde_json::json!({
            "node": node, "groups": [],
            "links": [{ "peer": 3 - node, "connected": true, "links": 1, "draining": 0,
                        "links_max": 1, "link_id": "a", "certificate": sees }],
            "credentials": { "generation": generation, "certificate": shows },
        });
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn step_completes_when_all_links_use_the_new_certificates() {
        let before = [status(1, 1, "A", "B"), status(2, 1, "B", "A")];
        let done = [status(1, 2, "C", "D"), status(2, 2, "D", "C")];
        assert_eq!(lacks(&before, &done), None);
        let [one, two] = done;
        for (other, missing) in [
            (status(2, 1, "B", "C"), "new credentials at node 2"),
            (status(2, 2, "D", "A"), "between nodes 2 and 1"),
            (status(2, 2, "E", "C"), "between nodes 1 and 2"),
        ] {
            let found = lacks(&before, &[one.clone(), other]).unwrap();
            assert!(found.contains(missing), "{found}");
        }
        assert_eq!(lacks(&before, &[one, two]), None);
    }
}
