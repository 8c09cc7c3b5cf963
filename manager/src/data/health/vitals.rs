//! The facts about a node that an operator sees in the cluster's status (PROTOCOL.md, M19).

use quicraft_identity::CredentialPart;
use quicraft_transport::TransportHandle;
use serde::{Deserialize, Serialize};

use super::limits::CRLS_REPORTED_MAX;
use super::{Health, Reason, SymptomKind};
use crate::{GroupName, Labelled};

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
    /// The certificate revocation lists that the node uses, or `None` if its version cannot report
    /// them. A node without any list accepts revoked certificates.
    #[serde(default)]
    pub crls: Option<Vec<CrlInUse>>,
}

/// The summary of a CRL that a node uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CrlInUse {
    /// A hash that is equal for all versions of one CA's list.
    pub scope_hash: String,
    /// The time of issue, as a Unix timestamp.
    pub this_update: u64,
    /// The number of revoked certificates.
    pub revoked: u64,
    /// A hash that is equal for lists that revoke the same certificates.
    pub revoked_hash: String,
}

/// A [`Reason`] in a form that can be sent to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Symptom {
    /// The kind of the reason.
    pub reason: Labelled<SymptomKind>,
    /// The error or the values behind the reason. It may be empty.
    pub detail: String,
    /// The groups that the reason names.
    pub groups: Vec<GroupName>,
}

/// The [expiry](quicraft_transport::certs::Expiry) of one part of a node's credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CredentialExpiry {
    /// The part that expires.
    pub part: Labelled<CredentialPart>,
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
        let credentials = store.current();
        let now = store.now().as_secs();
        let crls = credentials.trust().crl_summaries().map(|summary| CrlInUse {
            scope_hash: hex::encode(summary.scope_hash),
            this_update: summary.this_update,
            revoked: summary.revoked as u64,
            revoked_hash: hex::encode(summary.revoked_hash),
        });
        let expiries = credentials
            .expiries()
            .into_iter()
            .map(|expiry| CredentialExpiry {
                part: expiry.part.into(),
                seconds_left: expiry.at.saturating_sub(now),
                is_near: now >= expiry.warns_from,
            });
        Self {
            is_ready: Some(health.is_ready()),
            symptoms: health.reasons.iter().map(Symptom::new).collect(),
            expiries: expiries.collect(),
            credential_error: store.reload_error(),
            crls: Some(crls.take(CRLS_REPORTED_MAX).collect()),
            ..Self::default()
        }
    }

    /// Returns whether the node's health report has a reason of this kind.
    pub fn has_symptom(&self, kind: SymptomKind) -> bool {
        self.symptoms.iter().any(|symptom| symptom.reason == kind)
    }

    /// Returns whether the node reports that `group` has a leader, or has had one a moment ago.
    pub(crate) fn serves(&self, group: &GroupName) -> bool {
        if self.is_ready.is_none() || self.has_symptom(SymptomKind::Starting) {
            return false;
        }
        let is_unserved = self.symptoms.iter().any(|symptom| {
            matches!(
                symptom.reason.known(),
                Some(SymptomKind::NoQuorum | SymptomKind::CannotOpen)
            ) && symptom.groups.binary_search(group).is_ok()
        });
        !is_unserved
    }

    /// Returns whether the node reports that it may be unable to open its replica of `group` if it
    /// restarts.
    pub(crate) fn may_not_reopen(&self, group: &GroupName) -> bool {
        if self.credential_error.is_some() {
            return true;
        }
        self.symptoms.iter().any(|symptom| {
            symptom.reason == SymptomKind::CannotRestart
                && (symptom.groups.is_empty() || symptom.groups.contains(group))
        })
    }
}

impl Symptom {
    fn new(reason: &Reason) -> Self {
        Self {
            reason: reason.kind().into(),
            detail: reason.detail(),
            groups: reason.groups().to_vec(),
        }
    }
}
