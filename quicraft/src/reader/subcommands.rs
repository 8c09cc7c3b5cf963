//! The subcommands `check-backup`, `print-backup` and `print-log`. They use only the application's
//! declarations of its shards, so they need no certificate and run no code that has effects outside.
//!
//! Each subcommand runs on one blocking thread, and holds one shard's state at a time.

use std::io::{self, BufWriter, Stdout, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use openraft::{EntryPayload, LogIdOptionExt as _};
use quicraft_admin::backup::describe;
use quicraft_admin::internal::Input;
use quicraft_admin::{ShardArguments, Task};
use quicraft_manager::{FactoryError, GroupName, Meta, MetaState};
use quicraft_storage::internal::StoppedStorage;
use quicraft_storage::log_store::LogStoreError;
use quicraft_storage::{State as _, StorageError};
use quicraft_transport::internal::task::spawn_blocking;
use quicraft_transport::{GroupId, Redacted};
use serde::Serialize;

use super::backup::{Backup, BackupShard};
use super::error::ReadError;
use super::lookup::{Selector, find};
use super::output::Output;
use crate::shard::{Constructor, Families, GroupState, LoggedCommand, Settings, TrialState, Types};
use crate::{Error, json};

type Printer = Output<BufWriter<Stdout>>;

/// The part of a node's settings that the subcommands use.
pub(crate) struct Subcommands {
    pub(crate) families: Families,
    pub(crate) settings: Settings,
    /// The directory of the node's logs and snapshots.
    pub(crate) storage: PathBuf,
}

/// A line of `print-backup` without a shard.
#[derive(Serialize)]
struct Listed<'a> {
    shard: &'a GroupName,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    last_index: Option<u64>,
    bytes: u64,
}

/// A line of `print-log`, without the command.
#[derive(Serialize)]
struct Logged<'a> {
    shard: &'a GroupName,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    index: u64,
    term: u64,
    committed: bool,
    time_micros: Option<u64>,
    id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

impl Subcommands {
    /// Returns whether `task` is one of these subcommands.
    pub(crate) const fn include(task: &Task) -> bool {
        matches!(
            task,
            Task::CheckBackup { .. } | Task::PrintBackup { .. } | Task::PrintLog { .. }
        )
    }

    pub(crate) async fn run(self, task: Task) -> Result<(), FactoryError> {
        let input = match &task {
            Task::CheckBackup { file, .. } | Task::PrintBackup { file, .. } => {
                Some(Input::open(file, &mut |_progress, _bytes| Ok(())).await?)
            }
            _ => None,
        };
        spawn_blocking(move || {
            let backup = match &input {
                Some(input) => Some(Backup::of(input.file().clone())?),
                None => None,
            };
            self.print(&task, backup.as_ref())
        })
        .await?
    }

    fn print(&self, task: &Task, backup: Option<&Backup>) -> Result<(), FactoryError> {
        let mut output = Output::new(BufWriter::new(io::stdout()));
        let printed = match (task, backup) {
            (Task::CheckBackup { discard, .. }, Some(backup)) => {
                // The exit code is the result, so it must not depend on a reader of the output.
                return Ok(self.check_backup(backup, discard, &mut output)?);
            }
            (Task::PrintBackup { shard, .. }, Some(backup)) => match Selection::of(shard)? {
                Some(selection) => self.print_state(backup, selection, &mut output),
                None => list_shards(backup, &mut output),
            },
            (Task::PrintLog { shard }, _) => self.print_log(Selection::of(shard)?, &mut output),
            _ => Err("the task does not read data".into()),
        };

        let flushed = output.flush();
        if output.is_closed() {
            return Ok(());
        }
        printed?;
        Ok(flushed?)
    }

    fn constructor(&self, shard: &GroupName) -> Result<&Constructor, Error> {
        Ok(&self.families.get(shard.family())?.constructor)
    }

    /// Loads `shard` as a restore would, and passes the state to `work`. Any files are temporary.
    fn with_state(
        &self,
        shard: &BackupShard,
        action: &'static str,
        work: &mut dyn FnMut(&TrialState) -> io::Result<()>,
    ) -> Result<(), Error> {
        let group = shard.group();
        let constructor = self.constructor(group)?;
        let failed = |action, source| ReadError::Shard {
            action,
            shard: group.clone(),
            source,
        };
        let state = shard
            .read(|input| {
                without_panic(|| TrialState::load(group, constructor, self.settings, input))
            })?
            .map_err(|error| failed("load", error))?;
        Ok(without_panic(|| work(&state)).map_err(|error| failed(action, error))?)
    }

    fn check_backup(
        &self,
        backup: &Backup,
        discarded: &[GroupName],
        output: &mut Printer,
    ) -> Result<(), Error> {
        let mut report = |line: String| {
            drop(writeln!(output, "{line}").and_then(|()| output.flush()));
        };
        report(describe(backup.summary()));
        for shard in backup.shards() {
            if let Ok(family) = self.families.get(shard.group().family()) {
                family.check_count(backup.cluster())?;
            }
        }

        let mut failed = 0;
        let mut loaded = 0;
        for shard in backup.shards() {
            let group = shard.group();
            let label = match shard.name() {
                Some(name) => format!("{group} {name:?}"),
                None => group.to_string(),
            };
            match self.check_shard(&shard, discarded) {
                Verdict::Loaded => {
                    loaded += 1;
                    report(format!("{label}: ok"));
                }
                Verdict::Discarded => report(format!("{label}: discarded")),
                Verdict::Failed(reason) => {
                    failed += 1;
                    report(format!("{label}: FAILED: {reason}"));
                }
            }
        }

        let total = backup.shards().len();
        if failed > 0 {
            return Err(ReadError::CheckFailed { failed, total }.into());
        }
        report(format!(
            "{loaded} of {total} shards load with release {}",
            self.settings.release
        ));
        Ok(())
    }

    /// Checks one shard. `discarded` has the same effect as in a restore.
    fn check_shard(&self, shard: &BackupShard, discarded: &[GroupName]) -> Verdict {
        let group = shard.group();
        let set = group.family();
        let is_discarded = discarded.contains(group);
        if !self.families.declares(set) {
            let names_set = |name: &GroupName| name.shard().is_none() && name.family() == set;
            if is_discarded || discarded.iter().any(names_set) {
                return Verdict::Discarded;
            }
            return Verdict::Failed(format!(
                "this program does not declare the shards {set:?}; declare them again, or give up \
                 their data with --discard {set}"
            ));
        }
        if is_discarded && shard.stored().last_index.is_none() {
            return Verdict::Discarded;
        }

        // A restore also saves each state again.
        match self.with_state(shard, "save", &mut TrialState::save) {
            Ok(()) => Verdict::Loaded,
            Err(error) => Verdict::Failed(Redacted::reveal(&error)),
        }
    }

    fn print_state(
        &self,
        backup: &Backup,
        selection: Selection<'_>,
        output: &mut Printer,
    ) -> Result<(), FactoryError> {
        let shard = backup.find(selection.set, selection.selector)?;
        self.with_state(&shard, "print", &mut |state| state.write_json(output))?;
        Ok(writeln!(output)?)
    }

    fn print_log(
        &self,
        selection: Option<Selection<'_>>,
        output: &mut Printer,
    ) -> Result<(), FactoryError> {
        let storage = open_stopped(&self.storage)?;
        let cluster = cluster_state(&storage)?;
        if cluster.uid == 0 {
            let directory = self.storage.clone();
            return Err(ReadError::NoData { directory }.into());
        }
        let selected = match selection {
            Some(selection) => Some(find(&cluster, selection.set, selection.selector)?),
            None => None,
        };

        let logs = storage.logs();
        let mut undecodable = 0;
        for (shard, record) in &cluster.groups {
            let id = GroupId::new(record.id);
            if id == Meta::GROUP || selected.as_ref().is_some_and(|selected| selected != shard) {
                continue;
            }
            if selected.is_some() && !logs.has(id) {
                return Err(ReadError::NoReplica {
                    shard: shard.clone(),
                    holders: cluster.holders(shard).collect(),
                }
                .into());
            }

            let committed = logs.committed::<Types>(id)?.index();
            for index in logs.indexes(id) {
                let entry = logs.entry::<Types>(id, index)?;
                let EntryPayload::Normal(command) = &entry.payload else {
                    continue;
                };
                let Some(command) = LoggedCommand::of(command, self.constructor(shard)) else {
                    continue;
                };
                if command.error.is_some() {
                    undecodable += 1;
                }
                let line = Logged {
                    shard,
                    name: cluster.shard_name(shard),
                    index,
                    term: entry.log_id.leader_id.term,
                    committed: Some(index) <= committed,
                    time_micros: command.time,
                    id: &command.id,
                    request: command.request.as_deref(),
                    error: command.error.as_deref(),
                };
                print_logged(&line, command.json.as_deref(), output)?;
            }
        }

        if undecodable > 0 {
            return Err(ReadError::Undecodable { count: undecodable }.into());
        }
        Ok(())
    }
}

enum Verdict {
    Loaded,
    Discarded,
    Failed(String),
}

/// The shard that the operator has chosen.
#[derive(Clone, Copy)]
struct Selection<'a> {
    set: &'a str,
    selector: Selector<'a>,
}

impl<'a> Selection<'a> {
    fn of(arguments: &'a ShardArguments) -> Result<Option<Self>, ReadError> {
        let Some(given) = &arguments.shard else {
            return Ok(None);
        };
        let selector = match (given.shard(), &arguments.key, &arguments.name) {
            (Some(number), None, None) => Selector::Number(number),
            (None, Some(key), None) => Selector::Key(key.as_bytes()),
            (None, None, Some(name)) => Selector::Name(name),
            _ => {
                let given = given.clone();
                return Err(ReadError::Selection { given });
            }
        };
        Ok(Some(Self {
            set: given.family(),
            selector,
        }))
    }
}

/// Turns a panic of the application's code into an error. The panic hook has printed its message.
fn without_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(io::Error::other("the state machine panicked")))
}

fn list_shards(backup: &Backup, output: &mut Printer) -> Result<(), FactoryError> {
    for shard in backup.shards() {
        let line = Listed {
            shard: shard.group(),
            name: shard.name(),
            last_index: shard.stored().last_index,
            bytes: shard.stored().snapshot_bytes,
        };
        json::write(&line, output)?;
        writeln!(output)?;
    }
    Ok(())
}

/// Prints `line`, with the JSON of its `command` as the last field.
fn print_logged(line: &Logged<'_>, command: Option<&[u8]>, output: &mut Printer) -> io::Result<()> {
    let mut object = Vec::new();
    json::write(line, &mut object)?;
    if let Some(command) = command {
        let closing_brace = object.len() - 1;
        let field = b",\"command\":".iter().chain(command).copied();
        object.splice(closing_brace..closing_brace, field);
    }
    output.write_all(&object)?;
    writeln!(output)
}

fn open_stopped(directory: &Path) -> Result<StoppedStorage, Error> {
    StoppedStorage::open(directory).map_err(|error| match error {
        StorageError::Log(LogStoreError::InUse { .. }) => ReadError::Running(error).into(),
        error => error.into(),
    })
}

/// Returns the cluster state that the node would have after its next start.
fn cluster_state(storage: &StoppedStorage) -> Result<MetaState, FactoryError> {
    let meta = Meta::new();
    let mut state = GroupState::Meta(meta.clone());
    let start = storage.restore::<Types>(Meta::GROUP, &mut state)?;
    let end = storage.logs().committed::<Types>(Meta::GROUP)?.next_index();
    for index in start..end {
        let entry = storage.logs().entry::<Types>(Meta::GROUP, index)?;
        if let EntryPayload::Normal(command) = entry.payload {
            state.apply(index, command)?;
        }
    }
    Ok(MetaState::clone(&meta.state()))
}
