//! Node identities (a cluster name and a node ID) and their canonical form in certificates.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use crate::{ClusterName, InvalidClusterName, InvalidNodeId, NodeId};

const SCHEME: &str = "spiffe://";
const PATH: &str = "/node/";

/// The identity of a node, consisting of a cluster name and a node ID.
///
/// Certificates carry the identity as the URI `spiffe://<cluster>/node/<id>`. Each identity has
/// exactly one spelling: [`NodeIdentity::uri`] reproduces any input that
/// [`NodeIdentity::parse_uri`] accepts, byte for byte. The DNS name exists for SNI, name
/// constraints and other tools, and is not used for authentication.
///
/// ```
/// use quicraft_identity::NodeIdentity;
///
/// let identity = NodeIdentity::parse_uri("spiffe://prod.example/node/7")?;
/// assert_eq!(identity.node().get(), 7);
/// assert_eq!(identity.dns_name(), "node-7.prod.example");
/// assert!(NodeIdentity::parse_uri("spiffe://prod.example/node/07").is_err());
/// # Ok::<(), quicraft_identity::InvalidUri>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeIdentity {
    cluster: ClusterName,
    node: NodeId,
}

impl NodeIdentity {
    /// Creates an identity from a cluster name and a node ID.
    pub const fn new(cluster: ClusterName, node: NodeId) -> Self {
        Self { cluster, node }
    }

    /// Returns the cluster name.
    pub const fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// Returns the node ID.
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the URI that appears in the node's certificate: `spiffe://<cluster>/node/<id>`.
    pub fn uri(&self) -> String {
        format!("{SCHEME}{}{PATH}{}", self.cluster, self.node)
    }

    /// Returns the node's DNS name, `node-<id>.<cluster>`. Peers send this name as the TLS server
    /// name (SNI) when they connect to the node.
    pub fn dns_name(&self) -> String {
        format!("node-{}.{}", self.node, self.cluster)
    }

    /// Parses an identity from its canonical URI.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidUri`] for any other string, such as one with a different scheme or path, a
    /// port, a query, a leading zero, a percent sign, an upper-case letter or a NUL.
    pub fn parse_uri(uri: &str) -> Result<Self, InvalidUri> {
        let rest = uri.strip_prefix(SCHEME).ok_or(InvalidUri::Scheme)?;
        // As in any URI, the first slash ends the authority, which is the trust domain.
        let slash = rest.find('/').ok_or(InvalidUri::Path)?;
        let (cluster, path) = rest.split_at(slash);
        let cluster = ClusterName::new(cluster)?;
        let node = path.strip_prefix(PATH).ok_or(InvalidUri::Path)?;
        let identity = Self::new(cluster, node.parse()?);
        // The rules above already allow only one spelling. This check guards against changes to
        // them.
        if identity.uri() != uri {
            return Err(InvalidUri::NotCanonical);
        }
        Ok(identity)
    }
}

/// The reason a URI is not a valid node identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
#[non_exhaustive]
pub enum InvalidUri {
    /// The URI does not begin with `spiffe://` in lower case.
    #[error("the URI does not begin with spiffe://")]
    Scheme,
    /// The path is not `/node/` followed by an ID.
    #[error("the path of the URI is not /node/<id>")]
    Path,
    /// The host part of the URI (the SPIFFE trust domain) is not a valid cluster name.
    #[error(transparent)]
    Cluster(#[from] InvalidClusterName),
    /// The last segment of the URI's path is not a node ID in canonical decimal form.
    #[error(transparent)]
    Node(#[from] InvalidNodeId),
    /// The URI is not the canonical spelling of the identity.
    #[error("the URI is not the canonical spelling of this identity")]
    NotCanonical,
}

impl FromStr for NodeIdentity {
    type Err = InvalidUri;

    fn from_str(uri: &str) -> Result<Self, Self::Err> {
        Self::parse_uri(uri)
    }
}

impl fmt::Display for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}{PATH}{}", self.cluster, self.node)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rustls_pki_types::ServerName;

    use super::*;

    #[test]
    fn uri_and_dns_name_have_the_documented_format() {
        let identity = NodeIdentity::parse_uri("spiffe://prod.example/node/7").unwrap();
        assert_eq!(identity.cluster().as_str(), "prod.example");
        assert_eq!(identity.node().get(), 7);
        assert_eq!(identity.uri(), "spiffe://prod.example/node/7");
        assert_eq!(identity.to_string(), identity.uri());
        assert_eq!(identity.dns_name(), "node-7.prod.example");
    }

    #[track_caller]
    fn refused(uris: &[(&str, InvalidUri)]) {
        for (uri, reason) in uris {
            assert_eq!(NodeIdentity::parse_uri(uri), Err(*reason), "{uri:?}");
        }
    }

    #[test]
    fn malformed_scheme_or_path_is_reported() {
        use InvalidUri::{Path, Scheme};
        refused(&[
            ("", Scheme),
            ("spiffe:/", Scheme),
            ("SPIFFE://prod/node/1", Scheme),
            ("https://prod/node/1", Scheme),
            (" spiffe://prod/node/1", Scheme),
            ("spiffe://", Path),
            ("spiffe://prod", Path),
            ("spiffe://prod/", Path),
            ("spiffe://prod/node", Path),
            ("spiffe://prod//node/1", Path),
            ("spiffe://prod/Node/1", Path),
            ("spiffe://prod/workload/1", Path),
            ("spiffe://prod/%6eode/1", Path),
        ]);
    }

    #[test]
    fn malformed_cluster_is_reported() {
        let character = |found| InvalidUri::Cluster(InvalidClusterName::Character { found });
        refused(&[
            ("spiffe:///node/1", InvalidClusterName::Empty.into()),
            ("spiffe://Prod/node/1", InvalidClusterName::UpperCase.into()),
            ("spiffe://prod:1/node/1", character(':')),
            ("spiffe://a@prod/node/1", character('@')),
            ("spiffe://prod?x/node/1", character('?')),
            ("spiffe://prod%2e/node/1", character('%')),
            ("spiffe://prod\0/node/1", character('\0')),
        ]);
    }

    #[test]
    fn malformed_node_id_is_reported() {
        use InvalidNodeId as Bad;
        refused(&[
            ("spiffe://prod/node/", Bad::Empty.into()),
            ("spiffe://prod/node/0", Bad::Zero.into()),
            ("spiffe://prod/node/02", Bad::LeadingZero.into()),
            ("spiffe://prod/node/+2", Bad::NotDecimal.into()),
            ("spiffe://prod/node/-2", Bad::NotDecimal.into()),
            ("spiffe://prod/node/%32", Bad::NotDecimal.into()),
            ("spiffe://prod/node/2/", Bad::NotDecimal.into()),
            ("spiffe://prod/node//2", Bad::NotDecimal.into()),
            ("spiffe://prod/node/2?x=1", Bad::NotDecimal.into()),
            ("spiffe://prod/node/2#x", Bad::NotDecimal.into()),
            ("spiffe://prod/node/2\0", Bad::NotDecimal.into()),
            ("spiffe://prod/node/2 ", Bad::NotDecimal.into()),
            (
                "spiffe://prod/node/18446744073709551616",
                Bad::TooLarge.into(),
            ),
        ]);
    }

    prop_compose! {
        fn identities()(
            labels in prop::collection::vec("[a-z0-9]([a-z0-9-]{0,20}[a-z0-9])?", 0..5),
            last in "[a-z][a-z0-9]{0,20}",
            id in 1..=u64::MAX,
        ) -> NodeIdentity {
            let name = labels.iter().map(|label| format!("{label}.")).collect::<String>() + &last;
            NodeIdentity::new(ClusterName::new(&name).unwrap(), NodeId::new(id).unwrap())
        }
    }

    proptest! {
        #[test]
        fn identity_round_trips_through_its_uri(identity in identities()) {
            prop_assert_eq!(NodeIdentity::parse_uri(&identity.uri()), Ok(identity));
        }

        #[test]
        fn dns_name_is_always_valid(identity in identities()) {
            let is_dns = matches!(
                ServerName::try_from(identity.dns_name()),
                Ok(ServerName::DnsName(_))
            );
            prop_assert!(is_dns);
        }

        #[test]
        fn parsing_never_panics(uri in any::<String>()) {
            prop_assert!(NodeIdentity::parse_uri(&uri).is_err() || uri.starts_with(SCHEME));
        }

        /// Uses URIs that are almost valid, so that the input passes the first parsing checks and
        /// exercises the later checks too.
        #[test]
        fn accepted_uris_are_canonical(uri in "spiffe://[a-z.A-Z0-9-]{0,12}/node/[0-9+%/]{0,21}") {
            if let Ok(identity) = NodeIdentity::parse_uri(&uri) {
                prop_assert_eq!(identity.uri(), uri);
            }
        }
    }
}
