//! The manager's I/O-free modules, with stubs for the types that they import from the rest.
#![allow(
    dead_code,
    unused_imports,
    reason = "the rest of the manager uses them"
)]

mod group_name;

pub use group_name::{GroupName, InvalidGroupName};

mod meta {
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
    pub enum GroupRole {
        Voter,
        Learner,
    }

    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
    pub enum NodeStanding {
        Joining,
        Member,
        Leaving,
        Removed,
    }

    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub struct NodeRecord {
        pub node: u64,
    }
}

mod control {
    pub(crate) mod wire {
        use std::collections::BTreeSet;

        use crate::meta::NodeStanding;

        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) enum Identity {
            Empty {
                configured: BTreeSet<u64>,
                forced: bool,
            },
            Starting {
                uid: u128,
            },
            Cluster {
                uid: u128,
                standing: Option<NodeStanding>,
                seated: bool,
            },
        }
    }
}

mod group {
    mod plan;
}

mod cluster {
    mod identity;
}

mod forward {
    mod goal;
    mod pause;
    mod route;

    pub(crate) use goal::{GroupRefusal, GroupStep};
}

mod leaders {
    mod plan;
}
