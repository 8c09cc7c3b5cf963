//! A single node's process, with its file locations and start command.

use std::path::{Path, PathBuf};

use quicraft_certs::CredentialFiles;
use tokio::process::{Child, Command};

use crate::pause::Pause;

#[derive(Debug)]
pub(super) struct NodeProcess {
    pub(super) id: u64,
    pub(super) folder: PathBuf,
    pub(super) data: PathBuf,
    pub(super) certificates: CredentialFiles,
    /// Declared before `child`, so that on drop a paused process is resumed before it is killed.
    pub(super) pause: Option<Pause>,
    pub(super) child: Option<Child>,
    /// Whether the node was asked to stop, in which case its exit is expected.
    pub(super) stopping: bool,
    /// The wrapper command that precedes the node's own command line, if any.
    pub(super) prefix: Vec<String>,
    /// The node's executable, if it differs from that of the other nodes.
    pub(super) program: Option<PathBuf>,
}

impl NodeProcess {
    pub(super) const fn new(
        id: u64,
        folder: PathBuf,
        data: PathBuf,
        certificates: CredentialFiles,
    ) -> Self {
        Self {
            id,
            folder,
            data,
            certificates,
            child: None,
            pause: None,
            stopping: false,
            prefix: Vec::new(),
            program: None,
        }
    }

    /// Builds the command that starts the node, without the node's arguments.
    pub(super) fn command(&self, program: &Path) -> Command {
        let program = self.program.as_deref().unwrap_or(program);
        match self.prefix.split_first() {
            Some((first, rest)) => {
                let mut command = Command::new(first);
                command.args(rest).arg(program);
                command
            }
            None => Command::new(program),
        }
    }

    pub(super) fn log(&self) -> PathBuf {
        self.folder.join("log")
    }
}
