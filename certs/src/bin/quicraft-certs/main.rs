//! The `quicraft-certs` command, with which operators manage the certificates of a cluster.

mod arguments;
mod authority;
mod commands;
mod date;
mod failure;
mod folder;
mod found;
mod lists;
mod other_cas;
mod pem;
mod record;
mod refusal;
mod report;
mod revocations;
mod values;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};

use arguments::{Arguments, name};

fn main() -> ExitCode {
    let words: Vec<OsString> = std::env::args_os().collect();
    let matches = match Arguments::command().try_get_matches_from(&words) {
        Ok(matches) => matches,
        Err(error) => return arguments::refuse(&error, &words),
    };
    let arguments = match Arguments::from_arg_matches(&matches) {
        Ok(arguments) => arguments,
        Err(error) => return arguments::refuse(&error, &words),
    };

    let command = name(&matches);
    let json = arguments.json;
    match arguments.run() {
        Ok(report) => report.print(&command, json),
        Err(failure) => failure.print(&command, json),
    }
}
