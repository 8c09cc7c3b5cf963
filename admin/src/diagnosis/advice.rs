//! The steps that `quicraft status` recommends, as typed values and as text.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::words::{join, nodes, nodes_do};

/// What an operator should do about one [finding](super::Finding).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Advice {
    /// The step to take.
    pub step: Step,
    /// The nodes that may be lost for good, which only the operator can know.
    pub lost: BTreeSet<u64>,
    /// The steps to take instead, in this order, if all nodes in `lost` are lost for good.
    pub if_lost: Vec<Step>,
}

/// One action of an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Step {
    /// Start nodes that have been shut down.
    Start {
        /// The nodes.
        nodes: BTreeSet<u64>,
    },
    /// Start nodes that do not respond, or repair the network if they are running.
    Reconnect {
        /// The nodes.
        nodes: BTreeSet<u64>,
    },
    /// Go no further until some nodes are back. Other findings say how to bring them back.
    Await {
        /// The nodes.
        nodes: BTreeSet<u64>,
    },
    /// Fix the replicas of some running nodes, as other findings say. Take the later steps only if that is
    /// impossible.
    Fix {
        /// The nodes.
        nodes: BTreeSet<u64>,
    },
    /// Run `quicraft add` for each of some nodes.
    Add {
        /// The ID and the address of each node.
        nodes: Vec<(u64, String)>,
    },
    /// Run `quicraft forget`, so that nodes are admitted although their data is an older copy.
    Forget {
        /// The nodes to admit.
        nodes: BTreeSet<u64>,
        /// The nodes on which to run the command. A node that is also in `nodes` forgets only the
        /// others.
        on: BTreeSet<u64>,
    },
    /// Run `quicraft finish-restore`, which loses the writes that no connected voter holds.
    FinishRestore {
        /// The nodes on which to run the command.
        on: BTreeSet<u64>,
    },
    /// Run `quicraft replace` for each of some nodes, which loses no write.
    Replace {
        /// The lost nodes.
        nodes: BTreeSet<u64>,
    },
    /// Run `quicraft repair`, which may lose writes.
    Repair {
        /// The lost nodes.
        nodes: BTreeSet<u64>,
    },
    /// Build a new cluster from the survivors, which may lose writes.
    Recover,
    /// Do something that is only described in words, such as waiting or enlarging a disk.
    Other {
        /// The description.
        text: String,
    },
    /// A step that this version does not know.
    #[default]
    #[serde(other)]
    Unknown,
}

impl From<Step> for Advice {
    fn from(step: Step) -> Self {
        Self {
            step,
            ..Self::default()
        }
    }
}

impl Step {
    pub(super) fn other(text: impl Into<String>) -> Self {
        Self::Other { text: text.into() }
    }

    /// Describes the step. The text follows a sentence about the nodes in `subject`, so it may
    /// refer to those nodes with a pronoun.
    fn describe(&self, subject: &BTreeSet<u64>) -> String {
        match self {
            Self::Start { nodes } => format!("start {} again", name_or_pronoun(nodes, subject)),
            Self::Reconnect { nodes } => {
                format!(
                    "start {} or check the network",
                    name_or_pronoun(nodes, subject)
                )
            }
            Self::Await { nodes: ids } => format!("first follow the advice for {}", nodes(ids)),
            Self::Fix { nodes: ids } => format!("first fix the replicas on {}", nodes(ids)),
            Self::Add { nodes } => match &nodes[..] {
                [(node, address)] => format!("run `quicraft add {node} {address}` on a member"),
                [(node, address), ..] => format!(
                    "run `quicraft add {node} {address}` on a member, and the same for the others"
                ),
                [] => "run `quicraft add` on a member, and the same for the others".to_owned(),
            },
            Self::Forget { nodes, on } => {
                format!(
                    "run {}; see docs/restore-node.md",
                    forget_commands(nodes, on)
                )
            }
            Self::FinishRestore { on } => format!(
                "run `quicraft finish-restore` on {}, which loses the writes that no connected voter holds",
                nodes(on)
            ),
            Self::Replace { nodes } => match nodes.first() {
                Some(node) if nodes.len() == 1 => {
                    format!("run `quicraft replace {node} NEW-ID HOST:PORT`")
                }
                _ => "run `quicraft replace` for each".to_owned(),
            },
            Self::Repair { nodes } => {
                let ids: Vec<_> = nodes.iter().map(u64::to_string).collect();
                format!("run `quicraft repair {}`", ids.join(" "))
            }
            Self::Recover => "follow docs/runbook/lost-majority.md".to_owned(),
            Self::Other { text } => text.clone(),
            Self::Unknown => "upgrade the `quicraft` command to see the advice".to_owned(),
        }
    }
}

impl Advice {
    /// Describes the advice. The text follows a sentence about the nodes in `subject`, so it may
    /// refer to those nodes with a pronoun.
    pub(super) fn describe(&self, subject: &BTreeSet<u64>) -> String {
        let step = self.step.describe(subject);
        if self.if_lost.is_empty() {
            return step;
        }
        let lost = if self.lost != *subject {
            nodes_do(&self.lost, "is", "are")
        } else if self.lost.len() == 1 {
            "it is".to_owned()
        } else {
            "they are".to_owned()
        };
        let mut text = format!("{step}; if {lost} lost for good, ");
        let mut separator = "";
        for step in &self.if_lost {
            text.push_str(separator);
            text.push_str(&step.describe(subject));
            separator = match step {
                Step::Fix { .. } => "; only if that is impossible, ",
                _ => "; then ",
            };
        }
        text
    }
}

/// Lists the commands that make the nodes `on` forget the nodes `ids`, and where to run them.
fn forget_commands(ids: &BTreeSet<u64>, on: &BTreeSet<u64>) -> String {
    if ids.is_disjoint(on) {
        let commands = ids.iter().map(|node| format!("`quicraft forget {node}`"));
        return format!("{} on {}", join(commands, "and"), nodes(on));
    }
    let commands = ids.iter().map(|node| {
        let mut others = on.clone();
        others.remove(node);
        format!("`quicraft forget {node}` on {}", nodes(&others))
    });
    join(commands, "and")
}

/// Names the nodes `ids`, or refers to them with a pronoun if they are the `subject`.
fn name_or_pronoun(ids: &BTreeSet<u64>, subject: &BTreeSet<u64>) -> String {
    if ids != subject {
        nodes(ids)
    } else if ids.len() == 1 {
        "it".to_owned()
    } else {
        "them".to_owned()
    }
}
