//! The upper bound: a network made of function calls. Requests go directly to the target's Raft,
//! with no encoding, copying or queueing.

use std::collections::BTreeMap;

use quicraft_tests::raft::{ChannelFactory, ChannelNetwork, InMemory};

use super::network::{GroupRaft, NODES, Network};
use crate::pair::Failure;

/// The in-process network of each group.
#[derive(Default)]
pub(crate) struct Channels(BTreeMap<u64, ChannelNetwork<InMemory>>);

impl Network for Channels {
    type Factory = ChannelFactory<InMemory>;

    const NAME: &'static str = "channel";

    async fn start(_: &[u64]) -> Result<Self, Failure> {
        Ok(Self::default())
    }

    fn factory(&mut self, _: u64, group: u64) -> Result<Self::Factory, Failure> {
        Ok(self.0.entry(group).or_default().factory())
    }

    fn serve(&mut self, node: u64, group: u64, raft: GroupRaft) -> Result<(), Failure> {
        self.0.entry(group).or_default().attach(node, raft);
        Ok(())
    }

    async fn ready(&self) -> Result<(), Failure> {
        Ok(())
    }

    async fn stop(self) -> Result<(), Failure> {
        // Break the reference cycle between the Rafts and their networks.
        for network in self.0.values() {
            for node in NODES {
                network.detach(node);
            }
        }
        Ok(())
    }
}
