//! Two linked transports on an in-memory network in virtual time.
//!
//! The test harness's clusters would also work, but they pull in openraft's core, which is slow to
//! compile with optimisation.

use std::time::Duration;

use quicraft_certs::{Authority, ClusterName, CredentialStore};
use quicraft_switch::{Conditions, Switch, address};
use quicraft_transport::{
    Incarnation, LinkState, NodeId, Roster, RosterEntry, Transport, TransportConfig,
};
use tokio::time::timeout;

use crate::Failure;

const ROUND_TRIP: Duration = Duration::from_millis(2);
const LINK_LIMIT: Duration = Duration::from_secs(30);

pub(crate) struct Pair {
    pub(crate) one: Transport,
    pub(crate) two: Transport,
    /// Keeps the network running until dropped.
    _switch: Switch,
}

impl Pair {
    /// Starts nodes 1 and 2 and waits until both have the link.
    pub(crate) async fn linked() -> Result<Self, Failure> {
        let switch = Switch::new(1);
        switch.set_default(Conditions::delayed(ROUND_TRIP / 2));
        let authority = Authority::new(ClusterName::new("guard.example")?)?;
        let roster = Roster::closed();
        for number in [1, 2] {
            let node = NodeId::new(number.into())?;
            roster.insert(RosterEntry::new(node, vec![address(number).into()]))?;
        }
        // Match the path's MTU, so that MTU discovery does not run during a measurement.
        let mut config = TransportConfig::default();
        config.datagram_bytes_max = 1_452;
        let start = |number: u8| {
            let issued = authority.issue(NodeId::new(number.into())?)?;
            let credentials = CredentialStore::new(issued.credentials(&authority)?);
            let started = Transport::builder(credentials)
                .incarnation(Incarnation::unordered())
                .roster(roster.clone())
                .config(config.clone())
                .abstract_socket(switch.socket(address(number)), switch.runtime())
                .start()?;
            Ok::<_, Failure>(started)
        };
        let pair = Self {
            one: start(1)?,
            two: start(2)?,
            _switch: switch,
        };
        timeout(LINK_LIMIT, pair.link_up()).await??;
        Ok(pair)
    }

    async fn link_up(&self) -> Result<(), Failure> {
        for (from, to) in [(&self.one, &self.two), (&self.two, &self.one)] {
            let mut events = from.events();
            while from.peer(to.node_id()).status().state != LinkState::Up {
                events.recv().await?;
            }
        }
        Ok(())
    }
}
