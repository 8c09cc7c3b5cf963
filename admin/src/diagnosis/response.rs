//! The response to `GET /admin/overview`, which has the fields of an overview and its diagnosis.

use quicraft_manager::GroupName;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Diagnosis;
use crate::overview::Overview;

/// An overview, and the diagnosis of the node that has collected it.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct DiagnosedOverview {
    /// The facts.
    #[serde(flatten)]
    pub overview: Overview,
    /// The cause and the groups of each finding in the `diagnosis`.
    pub concerns: Vec<Concern>,
    /// The explanation of the facts.
    pub diagnosis: Diagnosis,
}

/// A problem that needs an operator's attention.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Concern {
    /// A description of the problem.
    pub what: String,
    /// The affected groups. Empty if the problem is not about a group.
    pub groups: Vec<GroupName>,
}

impl DiagnosedOverview {
    /// Diagnoses `overview`.
    pub fn new(overview: Overview) -> Self {
        let diagnosis = Diagnosis::of(&overview);
        let concerns = diagnosis.findings.iter().map(|finding| Concern {
            what: finding.cause.clone(),
            groups: finding.groups.clone(),
        });
        Self {
            overview,
            concerns: concerns.collect(),
            diagnosis,
        }
    }

    /// Decodes the response of a node.
    ///
    /// # Errors
    ///
    /// Returns an error if a field is missing or has the wrong type.
    pub fn from_json(response: &Value) -> Result<Self, serde_json::Error> {
        // `Deserialize` cannot be derived, because serde fails on numeric keys in a flattened field.
        Ok(Self {
            overview: Overview::deserialize(response)?,
            concerns: Vec::deserialize(&response["concerns"])?,
            diagnosis: Diagnosis::deserialize(&response["diagnosis"])?,
        })
    }
}
