//! The causes that lie in the nodes' certificates and revocation lists.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Cause, nodes_by};
use crate::approximately;
use crate::diagnosis::effects::Effect;
use crate::diagnosis::words::{nodes, quote};
use crate::overview::{NodeSeen, Overview};

/// Returns the causes that keep nodes from restarting or reconnecting, now or soon.
pub(super) fn find(overview: &Overview) -> impl Iterator<Item = Cause> {
    expiring(overview).chain(unreadable(overview))
}

/// Returns the parts of a node's credentials that are near their end, each with its seconds left.
fn expiries(node: &NodeSeen) -> impl Iterator<Item = (&str, u64)> {
    let all = node.vitals.iter().flat_map(|it| &it.expiries);
    all.filter(|it| it.is_near)
        .map(|it| (&*it.part, it.seconds_left))
}

/// Returns one cause for each part that is near its end, the most urgent first.
fn expiring(overview: &Overview) -> impl Iterator<Item = Cause> {
    let by_part = nodes_by(overview, |node| {
        expiries(node).map(|(part, left)| (part, left == 0))
    });
    let causes = by_part.into_iter().map(|((part, has_expired), ids)| {
        let own = overview
            .nodes
            .iter()
            .filter(|it| ids.contains(&it.node))
            .flat_map(expiries);
        let left = own
            .filter(|it| it.0 == part)
            .map(|it| it.1)
            .min()
            .unwrap_or(0);
        let refresh =
            "run `quicraft-certs refresh`, and schedule it daily; see docs/runbook/renew.md";
        let (name, remedy) = match part {
            "ca" => (
                "CA",
                "move the cluster to a new CA; see docs/runbook/renew.md",
            ),
            "crl" => ("revocation list", refresh),
            other => (other, refresh),
        };
        let (when, effect) = match has_expired {
            true => ("has expired".to_owned(), Effect::LockedOut),
            false => (
                format!("expires in {}", approximately(Duration::from_secs(left))),
                Effect::Expiring,
            ),
        };
        let cause = Cause::new(format!("the {name} of {} {when}", nodes(&ids)), remedy);
        (left, cause.affecting(effect, &ids))
    });
    let mut causes = Vec::from_iter(causes);
    causes.sort_by_key(|it| it.0);
    causes.into_iter().map(|it| it.1)
}

fn unreadable(overview: &Overview) -> Option<Cause> {
    // Expired files cannot be loaded either, which is no second problem.
    let errors = overview
        .nodes
        .iter()
        .filter(|&node| expiries(node).all(|it| it.1 > 0));
    let errors =
        errors.filter_map(|it| Some((it.node, it.vitals.as_ref()?.credential_error.as_ref()?)));
    let errors = BTreeMap::from_iter(errors);
    let (first, ids) = (errors.values().next()?, errors.keys().copied().collect());
    let text = format!(
        "{} cannot load the credential files: {}",
        nodes(&ids),
        quote(first)
    );
    let cause = Cause::new(
        text,
        "correct the files; `quicraft-certs doctor` checks them",
    );
    let details = errors
        .iter()
        .map(|(node, error)| format!("node {node}: {error}"));
    Some(Cause {
        details: details.collect(),
        ..cause.affecting(Effect::MayNotRestart, &ids)
    })
}
