//! Explains an [`Overview`] to an operator: whether everything is served, what can fail next, and
//! what to do. This module does no I/O.

mod advice;
mod causes;
mod effects;
mod reported;
mod response;
#[cfg(test)]
mod tests;
mod tolerance;
mod words;

use quicraft_manager::GroupName;
use serde::{Deserialize, Serialize};

pub use self::advice::{Advice, Step};
use self::causes::Cause;
use self::effects::{Effect, Effects};
pub use self::response::{Concern, DiagnosedOverview};
use self::words::{count, sentence};
use crate::overview::Overview;

/// How urgently a cluster or one of its problems needs an operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(
    clippy::exhaustive_enums,
    reason = "these are the levels of monitoring plugins"
)]
pub enum Severity {
    /// Nothing is wrong.
    #[default]
    Ok,
    /// Everything is served, but something is wrong or soon will be.
    Warning,
    /// Requests fail, replicas differ, or a node can no longer restart.
    Critical,
}

/// The state of a cluster in sentences. The wording may change in any version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The severity of the worst finding.
    pub severity: Severity,
    /// The worst effect, or the statement that everything is served.
    pub headline: String,
    /// The further failures that the cluster can tolerate. It is empty if no group is served.
    pub tolerance: String,
    /// The causes of all problems, the one with the worst effect first.
    pub findings: Vec<Finding>,
}

/// One cause of problems.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// The severity of the worst effect.
    pub severity: Severity,
    /// The cause.
    pub cause: String,
    /// The effects, the worst first.
    pub effects: Vec<String>,
    /// The action that an operator should take.
    pub remedy: String,
    /// The action in `remedy` as structured data.
    pub advice: Advice,
    /// The errors behind the cause, which may be long.
    pub details: Vec<String>,
    /// All groups that the cause affects, sorted by name.
    pub groups: Vec<GroupName>,
}

impl Diagnosis {
    /// Diagnoses the cluster that `overview` describes.
    pub fn of(overview: &Overview) -> Self {
        let mut causes = causes::find(overview);
        debug_assert!(
            causes.iter().all(|cause| cause.effects.worst().is_some()),
            "a cause without an effect would be sorted first"
        );
        causes.sort_by_key(|cause| cause.effects.worst());
        let mut effects = Effects::default();
        for cause in &causes {
            effects.merge(&cause.effects);
        }

        let (severity, headline) = headline(overview, &effects);
        Self {
            severity,
            headline: sentence(&headline),
            tolerance: match effects.worst() {
                Some(Effect::RefusingRequests) => String::new(),
                _ => tolerance::describe(overview),
            },
            findings: causes.into_iter().map(Finding::new).collect(),
        }
    }
}

/// Returns the severity and the headline for a cluster whose problems have these `effects`.
fn headline(overview: &Overview, effects: &Effects) -> (Severity, String) {
    let groups = overview
        .groups
        .iter()
        .filter(|group| !group.is_unused)
        .count();
    let served = match groups {
        0 => {
            let text = format!("node {} has not joined a cluster", overview.node);
            return (Severity::Critical, text);
        }
        1 => "1 group is served".to_owned(),
        _ => format!("all {groups} groups are served"),
    };
    let Some(worst) = effects.worst() else {
        let voters = overview.possible_voters();
        let read_replicas = overview.nodes.len() - voters;
        let mut nodes = count(voters, "node", "nodes");
        if read_replicas > 0 {
            nodes += " and ";
            nodes += &count(read_replicas, "read replica", "read replicas");
        }
        return (Severity::Ok, format!("{served} by {nodes}"));
    };
    let text = match worst {
        Effect::RefusingRequests | Effect::Unavailable | Effect::RefusingData => {
            effects.describe(worst, Some(groups))
        }
        _ => format!("{served}, but {}", effects.describe(worst, None)),
    };
    (worst.severity(), text)
}

impl Finding {
    fn new(cause: Cause) -> Self {
        Self {
            severity: cause
                .effects
                .worst()
                .map_or(Severity::Warning, Effect::severity),
            cause: sentence(&cause.text),
            effects: cause.effects.sentences(),
            remedy: sentence(&cause.advice.describe(&cause.nodes)),
            advice: cause.advice,
            details: cause.details,
            groups: cause.effects.groups(),
        }
    }
}
