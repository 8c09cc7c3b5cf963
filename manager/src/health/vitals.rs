//! The facts about a node that an operator sees in the cluster's status (PROTOCOL.md, M19).

use quicraft_transport::TransportHandle;
use serde::{Deserialize, Serialize};

use super::{Health, Reason};
use crate::GroupName;

/// A node's readiness, problems, disk and credentials, as returned by
/// [`RaftManager::vitals_of`](crate::RaftManager::vitals_of).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Vitals {
    /// Whether the node is [ready](Health::is_ready), or `None` if its version cannot report that.
    pub is_ready: Option<bool>,
    /// The reasons in the node's health report.
    pub symptoms: Vec<Symptom>,
    /// The total size of the node's replicas in bytes, if the node could measure it in time.
    pub data_bytes: Option<u64>,
    /// The free space on the node's fullest disk in bytes, if it watches a disk.
    pub free_bytes: Option<u64>,
    /// The expiry of each part of the node's credentials.
    pub expiries: Vec<CredentialExpiry>,
    /// The reason why the node cannot load its credential files any more, if so.
    pub credential_error: Option<String>,
}

/// A [`Reason`] in a form that can be sent to another node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Symptom {
    /// The reason's [label](Reason::label), or `other` if the node's version reports only text.
    pub reason: String,
    /// The error or the values behind the reason. It may be empty.
    pub detail: String,
    /// The groups that the reason names.
    pub groups: Vec<GroupName>,
}

/// The [expiry](quicraft_transport::certs::Expiry) of one part of a node's credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CredentialExpiry {
    /// The part: `certificate`, `ca` or `crl`.
    pub part: String,
    /// The number of seconds until the node can neither restart nor reconnect, by its own clock. It
    /// is 0 once that time has come.
    pub seconds_left: u64,
    /// Whether the renewal is overdue, so that an operator should be warned.
    pub is_near: bool,
}

impl Vitals {
    /// Collects the vitals of this node, apart from the sizes.
    pub(crate) fn new(health: &Health, transport: &TransportHandle) -> Self {
        let store = transport.credentials();
        let (expiries, now) = (store.current().expiries(), store.now().as_secs());
        let expiries = expiries.into_iter().map(|it| CredentialExpiry {
            part: it.part.label().to_owned(),
            seconds_left: it.at.saturating_sub(now),
            is_near: now >= it.warns_from,
        });
        Self {
            is_ready: Some(health.is_ready()),
            symptoms: health.reasons.iter().map(Symptom::new).collect(),
            expiries: expiries.collect(),
            credential_error: store.reload_error(),
            ..Self::default()
        }
    }

    /// Converts the `concerns` of a node whose version has no vitals.
    pub(crate) fn from_text(concerns: Vec<String>) -> Self {
        let symptoms = concerns.into_iter().map(|detail| Symptom {
            reason: match detail.starts_with("there is no quorum") {
                true => "no_quorum".to_owned(),
                false => "other".to_owned(),
            },
            detail,
            groups: Vec::new(),
        });
        Self {
            symptoms: symptoms.collect(),
            ..Self::default()
        }
    }
}

impl Symptom {
    fn new(reason: &Reason) -> Self {
        let detail = match reason {
            Reason::Starting { detail }
            | Reason::Excluded { detail }
            | Reason::ReplicasDiffer { detail, .. } => detail.clone(),
            Reason::GroupFailed { error, .. } | Reason::SnapshotFailed { error, .. } => {
                error.clone()
            }
            _ => String::new(),
        };
        Self {
            reason: reason.label().to_owned(),
            detail,
            groups: reason.groups().to_vec(),
        }
    }
}
