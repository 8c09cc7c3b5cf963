//! The `quicraft` command, which operates any application that has enabled the operator's tools.
//!
//! Results go to standard output. Questions, progress and errors go to standard error.

#![expect(clippy::print_stderr, reason = "this is a command-line program")]

mod arguments;
mod bug_report;
mod changes;
mod files;
mod named;
mod names;
mod operations;
mod repair;
mod reports;
mod session;
mod status;

use std::ffi::OsStr;
use std::process::ExitCode;

use clap::Parser as _;
use quicraft_admin::one_line;

use self::arguments::{Arguments, Command, Rebalance, Shards, Zones};
use self::changes::Addition;
use self::session::{Failure, Session, printable};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Arguments { options, command } = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        // With `--check`, exit with UNKNOWN after a usage error, because a monitoring system would
        // read clap's exit code as CRITICAL.
        Err(error) if error.use_stderr() && std::env::args_os().any(is_check) => {
            eprint!("{error}");
            return ExitCode::from(status::UNKNOWN);
        }
        Err(error) => error.exit(),
    };
    let failure_code = match command {
        Command::Status { check: true, .. } => ExitCode::from(status::UNKNOWN),
        _ => ExitCode::FAILURE,
    };
    match Box::pin(run(&Session { options }, command)).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("{}", printable(&one_line(&error)));
            failure_code
        }
    }
}

fn is_check(argument: impl AsRef<OsStr>) -> bool {
    argument.as_ref().as_encoded_bytes().starts_with(b"--check")
}

async fn run(session: &Session, command: Command) -> Result<ExitCode, Failure> {
    let result = match command {
        Command::Status { verbose, check } => return status::run(session, verbose, check).await,
        Command::Members => reports::members(session).await,
        Command::Groups { load, sort } if load || sort.is_some() => {
            reports::load(session, sort).await
        }
        Command::Groups { .. } => reports::groups(session).await,
        Command::Events => reports::events(session).await,
        Command::Add { new, read_replica } => {
            let addition = if read_replica {
                Addition::ReadReplica
            } else {
                Addition::Voter
            };
            changes::add(session, addition, new).await
        }
        Command::Replace { old, new } => {
            changes::add(session, Addition::Replacement { old }, new).await
        }
        Command::Remove { nodes } => changes::remove(session, &nodes).await,
        Command::Drain { node, force } => changes::drain(session, node, force).await,
        Command::Operations => operations::show(session).await,
        Command::Cancel { id } => operations::cancel(session, id).await,
        Command::Balance => changes::balance(session).await,
        Command::Transfer { group, node } => changes::transfer(session, &group, node).await,
        Command::Address { node, address } => changes::set_address(session, node, &address).await,
        Command::Shards {
            action: Shards::List { set },
        } => named::list(session, set.as_deref()).await,
        Command::Shards {
            action: Shards::Delete { set, name },
        } => named::delete(session, &set, &name).await,
        Command::Shards {
            action: Shards::Create { name },
        } => changes::create_shards(session, &name).await,
        Command::Shards {
            action: Shards::Retire { name },
        } => changes::retire_shards(session, &name).await,
        Command::Zones { action: None } => reports::zones(session).await,
        Command::Zones {
            action: Some(Zones::Set { node, zone }),
        } => changes::set_zone(session, node, &zone).await,
        Command::Zones {
            action: Some(Zones::Prefer { zones }),
        } => changes::prefer_zones(session, &zones).await,
        Command::Upgrade { action: None } => reports::releases(session).await,
        Command::Upgrade {
            action: Some(action),
        } => changes::switch_release(session, action).await,
        Command::Replicas { name, replicas } => changes::set_factor(session, &name, replicas).await,
        Command::Rebalance { action: None } => reports::rebalancing(session).await,
        Command::Rebalance {
            action: Some(Rebalance::Wait),
        } => reports::wait_for_balance(session).await,
        Command::Rebalance {
            action: Some(action),
        } => changes::pause(session, action == Rebalance::Pause).await,
        Command::Compare => changes::compare(session).await,
        Command::Rebuild { group, node, from } => {
            changes::rebuild(session, &group, node, from).await
        }
        Command::Repair {
            nodes,
            with,
            dry_run,
        } => repair::run(session, &nodes, with, dry_run).await,
        Command::Forget { node } => changes::forget(session, node).await,
        Command::FinishRestore => changes::finish_restore(session).await,
        Command::Backup { out, partial } => files::backup(session, &out, partial).await,
        Command::Verify { file } => files::verify(session, &file).await,
        Command::Report { out } => bug_report::run(session, &out).await,
        Command::Completions { shell } => {
            let script = Arguments::completions(shell);
            session.print(&script, script.trim_end())
        }
    };
    result.map(|()| ExitCode::SUCCESS)
}
