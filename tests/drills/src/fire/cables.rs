//! A virtual network in which each node has its own namespace and a cable (a veth pair) to a
//! bridge.
//!
//! Pulling a cable drops packets silently, as it would between real machines.

use std::net::Ipv4Addr;

use super::room::{Namespace, Own};

/// The bridge and the nodes' network namespaces.
#[derive(Debug)]
pub(super) struct Cables {
    hub: Namespace,
    namespaces: Vec<Namespace>,
    net: u8,
}

impl Cables {
    /// Creates a cable for each of `nodes` nodes and one for this process. Fails with a description
    /// if this machine does not allow it.
    pub(super) async fn lay(nodes: u8) -> Result<Self, String> {
        let own = std::process::id();
        // 198.18.0.0/15 is reserved for benchmarking and is not routed. Choose the subnet by PID so
        // that two runs on one machine do not collide.
        let net = u8::try_from(own % 250).unwrap_or(0);
        let mut hub = Namespace::open(Own::Network).await?;
        hub.run("ip link add hub type bridge && ip link set hub up")
            .await?;
        let mut cables = Self {
            hub,
            namespaces: Vec::new(),
            net,
        };
        for node in 1..=nodes {
            let mut namespace = Namespace::open(Own::Network).await?;
            let (pid, host) = (namespace.pid(), cables.host(u64::from(node)));
            cables.port(node, "eth0", pid).await?;
            let up = format!(
                "ip link set lo up && ip addr add {host}/24 dev eth0 && ip link set eth0 up"
            );
            namespace.run(&up).await?;
            cables.namespaces.push(namespace);
        }
        let (name, host) = (format!("kv{own}"), cables.host(254));
        cables.port(0, &name, own).await?;
        // This process's end is outside the namespaces. It disappears together with the hub.
        let line = format!("ip addr add {host}/24 dev {name} && ip link set {name} up");
        let outside = tokio::process::Command::new("sh")
            .args(["-c", &line])
            .output()
            .await
            .map_err(|error| error.to_string())?;
        if !outside.status.success() {
            return Err(String::from_utf8_lossy(&outside.stderr).into_owned());
        }
        Ok(cables)
    }

    /// Returns the IP address of a node.
    pub(super) fn host(&self, node: u64) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.net, u8::try_from(node).unwrap_or(0))
    }

    /// Returns the wrapper command that runs a process in the namespace of the node at index
    /// `place`.
    pub(super) fn prefix(&self, place: usize) -> Vec<String> {
        self.namespaces
            .get(place)
            .map(Namespace::prefix)
            .unwrap_or_default()
    }

    pub(super) async fn pull(&mut self, node: u64) -> Result<(), String> {
        self.hub
            .run(&format!("ip link set port{node} down"))
            .await
            .map(drop)
    }

    pub(super) async fn plug(&mut self, node: u64) -> Result<(), String> {
        self.hub
            .run(&format!("ip link set port{node} up"))
            .await
            .map(drop)
    }

    /// Creates a cable from the hub to the network namespace of process `pid`.
    async fn port(&mut self, port: u8, name: &str, pid: u32) -> Result<(), String> {
        let line = format!(
            "ip link add port{port} type veth peer name {name} netns {pid} && \
             ip link set port{port} master hub && ip link set port{port} up"
        );
        self.hub.run(&line).await.map(drop)
    }
}
