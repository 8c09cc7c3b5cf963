//! Adds, removes and reconfigures the node processes of a running cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use quicraft_certs::NodeId;

use super::{NodeProcess, Nodes};
use crate::error::{ClusterError, file};
use crate::limits::STOP;

impl Nodes {
    /// Prepares a node with the next ID on free ports, configured with the existing nodes as peers.
    /// Returns its index, which is the last. The node is not started.
    ///
    /// # Errors
    ///
    /// Fails if no port is free or the node's files cannot be written.
    pub fn add(&mut self) -> Result<usize, ClusterError> {
        let id = self.layout.add()?;
        let folder = self.folder.path().join(format!("node-{id}"));
        fs::create_dir(&folder).map_err(file("create", &folder))?;
        let certificates = self.authority.issue(NodeId::new(id)?)?.write(&folder)?;
        let data = folder.join("data");
        self.layout.write(id, &folder, &data, &certificates)?;
        self.nodes
            .push(NodeProcess::new(id, folder, data, certificates));
        Ok(self.nodes.len() - 1)
    }

    /// Gracefully stops the node at index `node` and removes it, which decreases later indices by
    /// one. Returns its exit status if it was running.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotInTime`] if the node does not exit.
    pub async fn retire(&mut self, node: usize) -> Result<Option<ExitStatus>, ClusterError> {
        self.terminate(node).await?;
        let ended = self.ended(node, STOP).await?;
        if node < self.nodes.len() {
            let gone = self.nodes.remove(node);
            self.layout.remove(gone.id);
        }
        Ok(ended)
    }

    /// Sets the executable, such as another release, that runs the node at index `node` from its
    /// next start.
    pub fn run_by(&mut self, node: usize, program: &Path) {
        if let Some(node) = self.nodes.get_mut(node) {
            node.program = Some(program.to_owned());
        }
    }

    /// Sets a wrapper command for the node at index `node`, for example to run it in a namespace.
    /// The node's command line is appended to `prefix`. The wrapper must not fork. Call this before
    /// starting the node.
    pub fn start_with(&mut self, node: usize, prefix: Vec<String>) {
        if let Some(node) = self.nodes.get_mut(node) {
            node.prefix = prefix;
        }
    }

    /// Sets the data directory of the node at index `node`, which must not be running.
    ///
    /// # Errors
    ///
    /// Fails if the node's configuration cannot be written.
    pub fn keep_data_in(&mut self, node: usize, data: PathBuf) -> Result<(), ClusterError> {
        let Some(node) = self.nodes.get_mut(node) else {
            return Ok(());
        };
        node.data = data;
        self.layout
            .write(node.id, &node.folder, &node.data, &node.certificates)
    }

    /// Moves a stopped node to a new Raft address without updating the other nodes.
    ///
    /// # Errors
    ///
    /// Fails if no port is free or the node's configuration cannot be written.
    pub fn relocate(&mut self, node: usize) -> Result<(), ClusterError> {
        let Some(node) = self.nodes.get(node) else {
            return Ok(());
        };
        self.layout.relocate(node.id)?;
        self.layout
            .write(node.id, &node.folder, &node.data, &node.certificates)
    }
}
