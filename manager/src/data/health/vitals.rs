//! The facts about a node that an operator sees in the cluster's status (PROTOCOL.md, M19).

use quicraft_transport::TransportHandle;
use quicraft_transport::openraft_010::{Codec as _, RaftCodec};
use serde::{Deserialize, Serialize};

use super::limits::CRLS_REPORTED_MAX;
use super::{Health, Reason};
use crate::GroupName;

/// The first protocol version whose vitals include the CRLs.
const CRLS_SINCE: u16 = 8;

/// The fields of [`Vitals`] in protocol version 7.
type Vitals7 = (
    Option<bool>,
    Vec<Symptom>,
    Option<u64>,
    Option<u64>,
    Vec<CredentialExpiry>,
    Option<String>,
);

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

/// The [summary](quicraft_transport::certs::CrlSummary) of a CRL that a node uses.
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

/// [`Vitals`] in the form that a peer's protocol version expects.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum SentVitals {
    Current(Vitals),
    Version7(Vitals7),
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
        let (credentials, now) = (store.current(), store.now().as_secs());
        let hex = |hash: [u8; 32]| hash.map(|byte| format!("{byte:02x}")).concat();
        let crls = credentials.trust().crl_summaries().map(|it| CrlInUse {
            scope_hash: hex(it.scope_hash),
            this_update: it.this_update,
            revoked: it.revoked as u64,
            revoked_hash: hex(it.revoked_hash),
        });
        let expiries = credentials
            .expiries()
            .into_iter()
            .map(|it| CredentialExpiry {
                part: it.part.label().to_owned(),
                seconds_left: it.at.saturating_sub(now),
                is_near: now >= it.warns_from,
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

    /// Returns whether the node's health report has the reason with this [label](Reason::label).
    pub fn has_symptom(&self, reason: &str) -> bool {
        self.symptoms.iter().any(|it| it.reason == reason)
    }

    /// Returns whether the node reports that `group` has a leader, or has had one a moment ago.
    pub(crate) fn serves(&self, group: &GroupName) -> bool {
        let is_unserved =
            |symptom: &&Symptom| matches!(&*symptom.reason, "no_quorum" | "cannot_open");
        let mut leaderless = self.symptoms.iter().filter(is_unserved);
        self.is_ready.is_some()
            && !self.has_symptom("starting")
            && leaderless.all(|it| it.groups.binary_search(group).is_err())
    }

    /// Returns whether the node reports that it could not open its replica of `group` after a restart.
    pub(crate) fn may_not_reopen(&self, group: &GroupName) -> bool {
        let mut losses = self
            .symptoms
            .iter()
            .filter(|symptom| symptom.reason == "cannot_restart");
        self.credential_error.is_some()
            || losses.any(|loss| loss.groups.is_empty() || loss.groups.contains(group))
    }

    /// Returns the response for a link of the protocol version `version`.
    pub(crate) fn for_version(self, version: u16) -> SentVitals {
        if version >= CRLS_SINCE {
            return SentVitals::Current(self);
        }
        SentVitals::Version7((
            self.is_ready,
            self.symptoms,
            self.data_bytes,
            self.free_bytes,
            self.expiries,
            self.credential_error,
        ))
    }

    /// Decodes a response of any protocol version. The length tells the versions apart, which works
    /// even if the link has been replaced since the response arrived.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        RaftCodec::decode(bytes).ok().or_else(|| {
            let (is_ready, symptoms, data_bytes, free_bytes, expiries, credential_error) =
                RaftCodec::decode::<Vitals7>(bytes).ok()?;
            Some(Self {
                is_ready,
                symptoms,
                data_bytes,
                free_bytes,
                expiries,
                credential_error,
                crls: None,
            })
        })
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
        Self {
            reason: reason.label().to_owned(),
            detail: reason.detail(),
            groups: reason.groups().to_vec(),
        }
    }
}
