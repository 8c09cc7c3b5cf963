//! The `init` command, which creates everything that a new cluster needs.
//!
//! It runs `ca init`, `crl` and `node issue` with their default options, in directories that it has
//! created itself. After an error, it can therefore remove those directories without losing data.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::{Args, Command};
use quicraft_certs::ClusterName;
use quicraft_certs::internal::{create_private, ignore_all_in, sync_parent};
use serde_json::json;

use super::{ca_init, crl, node_issue};
use crate::failure::Failure;
use crate::report::Report;
use crate::values::cluster_name;

/// The largest number of nodes in a cluster.
const NODES_MAX: u64 = 1_024;

const DETAILS: &str = "\
Creates these directories, none of which may exist:
  safe    the CA's key and its record of issued certificates; keep it off the nodes
  certs   the CA's certificate and its CRL
  node-N  ca.crt, crl.pem, node-N.crt and node-N.key for node N

The validity periods are the defaults of `ca init`, `crl` and `node issue`. Use those commands to
choose other periods, paths or node IDs. After an error, the new directories are removed.";

/// Set up a new cluster: create a CA, an empty CRL and a directory for each node
#[derive(Debug, Args)]
#[command(after_help = DETAILS)]
pub(crate) struct Init {
    /// The cluster name, such as prod.example
    #[arg(long, value_name = "NAME", value_parser = cluster_name)]
    cluster: ClusterName,
    /// The number of nodes, which get the IDs 1 to N
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    nodes: u64,
    /// Parent of the new directories, created if needed [default: the current directory]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

impl Init {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let parent = self.out.unwrap_or_default();
        let layout = Layout {
            safe: parent.join("safe"),
            ca: parent.join("certs"),
            nodes: (1..=self.nodes)
                .map(|id| parent.join(format!("node-{id}")))
                .collect(),
        };
        let mut created = Created::default();
        if let Err(failure) = created.create(&parent, &layout) {
            return Err(created.remove_after(failure));
        }
        layout
            .fill(&self.cluster)
            .map_err(|failure| created.remove_after(failure))
    }
}

/// The directories of a new cluster.
struct Layout {
    safe: PathBuf,
    ca: PathBuf,
    /// The directories of the nodes, starting with node 1.
    nodes: Vec<PathBuf>,
}

impl Layout {
    /// Writes the CA, the CRL and the nodes' files into the empty directories.
    fn fill(&self, cluster: &ClusterName) -> Result<Report, Failure> {
        for directory in [&self.safe].into_iter().chain(&self.nodes) {
            ignore_all_in(directory).map_err(|error| {
                Failure::at("write", directory, format!("cannot be written: {error}"))
            })?;
        }

        let key = self.safe.join("ca.key");
        let cluster_option = option("cluster", cluster.as_str());
        let ca_option = option("ca", &self.ca);
        let key_option = option("ca-key", &key);

        let authority =
            parse::<ca_init::Init>(&[&cluster_option, &option("out", &self.ca), &key_option])?
                .run()?;
        let list = parse::<crl::Crl>(&[&ca_option, &key_option])?.run()?;

        let mut report = Report::done();
        let safe = self.safe.display();
        let certs = self.ca.display();
        let next_update = list.text("next_update");
        report.line(format!(
            "{safe}: the key of the CA of {cluster}; back it up, and keep it off the nodes"
        ));
        report.line(format!(
            "{certs}: the CA's certificate, and a CRL whose next update is due {next_update}"
        ));

        let mut nodes = Vec::new();
        for (id, directory) in (1_u64..).zip(&self.nodes) {
            let node = parse::<node_issue::Issue>(&[
                &cluster_option,
                &option("id", id.to_string()),
                &ca_option,
                &key_option,
                &option("out", directory),
            ])?
            .run()?;

            let directory = directory.display().to_string();
            let not_after = node.text("not_after");
            report.line(format!(
                "{directory}: the credentials of node {id}, valid until {not_after}"
            ));
            nodes.push(json!({
                "node": id,
                "directory": directory,
                "serial": node.text("serial"),
                "not_after": not_after,
                "key_hash": node.text("key_hash"),
            }));
            report.take_warnings(node);
        }

        report
            .line("renew the CRL and the certificates daily; see `quicraft-certs refresh --help`");
        report.field("cluster", cluster.as_str());
        report.field("ca", certs.to_string());
        report.field("ca_key", authority.text("ca_key"));
        report.field("record", authority.text("record"));
        report.field("not_after", authority.text("not_after"));
        report.field("next_update", next_update);
        report.field("nodes", nodes);
        report.take_warnings(authority);
        report.take_warnings(list);
        Ok(report)
    }
}

/// Formats an option as `--name=value`. With `=`, a path may start with a hyphen.
fn option(name: &str, value: impl AsRef<OsStr>) -> OsString {
    let mut word = OsString::from(format!("--{name}="));
    word.push(value);
    word
}

/// Builds another command from its options, so that its defaults apply.
fn parse<T: Args>(options: &[&OsString]) -> Result<T, Failure> {
    T::augment_args(Command::new("init").no_binary_name(true))
        .try_get_matches_from(options.iter().copied())
        .and_then(|matches| T::from_arg_matches(&matches))
        .map_err(|error| Failure::usage(error.to_string()))
}

/// The directories that this process has created, in order.
#[derive(Default)]
struct Created {
    /// `--out` and its ancestors. They are removed only if empty, because another process may put
    /// files there too.
    parents: Vec<PathBuf>,
    own: Vec<PathBuf>,
}

impl Created {
    /// Creates the directories of `layout` in `parent`, and fails if one of them exists. If two
    /// `init` commands run concurrently, one of them therefore fails at the first directory.
    fn create(&mut self, parent: &Path, layout: &Layout) -> Result<(), Failure> {
        let failed = |path: &Path, error: io::Error| {
            let what = format!("cannot be created: {error}; use a different --out");
            Failure::at("write", path, what)
        };
        let ancestors: Vec<&Path> = parent.ancestors().collect();
        for path in ancestors.into_iter().rev() {
            if !path.as_os_str().is_empty() && !path.is_dir() {
                create_private(path).map_err(|error| failed(path, error))?;
                self.parents.push(path.to_path_buf());
            }
        }
        for path in [&layout.safe, &layout.ca].into_iter().chain(&layout.nodes) {
            create_private(path).map_err(|error| match error.kind() {
                io::ErrorKind::AlreadyExists => Failure::at(
                    "path_exists",
                    path,
                    "exists; use a different --out, or add a node to an existing cluster with \
                     `quicraft-certs node issue`",
                ),
                _ => failed(path, error),
            })?;
            self.own.push(path.clone());
        }
        // Sync the entries of the new directories here. The commands that fill them sync their own
        // files, but not the entry of a directory that already exists.
        for path in self.parents.iter().chain([&layout.safe]) {
            sync_parent(path).map_err(|error| failed(path, error))?;
        }
        Ok(())
    }

    /// Removes the directories, and adds any that cannot be removed to the message of `failure`.
    fn remove_after(&self, mut failure: Failure) -> Failure {
        for path in self.own.iter().rev() {
            if let Err(error) = fs::remove_dir_all(path) {
                failure.append(&format!(
                    "{} is incomplete and cannot be removed ({error}), so delete it before you \
                     try again",
                    path.display()
                ));
            }
        }
        for path in self.parents.iter().rev() {
            // A parent that remains does not prevent another attempt.
            let _ignored = fs::remove_dir(path);
        }
        failure
    }
}
