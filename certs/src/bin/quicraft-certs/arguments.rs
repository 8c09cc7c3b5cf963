//! The subcommands, and error reporting for invalid command lines.
//!
//! clap provides its suggestions and usage only as rendered text, so this module parses that text
//! to fit an error on one line.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory as _, Parser, Subcommand};

use crate::commands::{
    bundle, ca_adopt, ca_init, completions, crl, doctor, fingerprint, init, inspect, needs_renewal,
    node_csr, node_issue, node_sign, refresh, renew, revoke, verify,
};
use crate::failure::Failure;
use crate::report::{Report, write_both};

const EXIT_CODES: &str = "\
Exit codes: 0 success; 1 failure or a negative result; 2 invalid command line.
`needs-renewal` has its own exit codes: 0 renew now, 1 not yet, 2 error (including a failure to
write the output).
With --json, the result or error is printed as one JSON object on stdout.";

/// Manage certificates for the nodes of a Quicraft cluster
#[derive(Debug, Parser)]
#[command(name = "quicraft-certs", version, after_help = EXIT_CODES)]
pub(crate) struct Arguments {
    /// Print the result or error as one JSON object on stdout
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Init(init::Init),
    /// Create or adopt a cluster's certificate authority (CA)
    #[command(subcommand)]
    Ca(Ca),
    /// Issue, request or sign a node's certificate
    #[command(subcommand)]
    Node(Node),
    Refresh(refresh::Refresh),
    Renew(renew::Renew),
    Revoke(revoke::Revoke),
    Crl(crl::Crl),
    Bundle(bundle::Bundle),
    Inspect(inspect::Inspect),
    Verify(verify::Verify),
    NeedsRenewal(needs_renewal::NeedsRenewal),
    Fingerprint(fingerprint::Fingerprint),
    Doctor(doctor::Doctor),
    Completions(completions::Completions),
}

#[derive(Debug, Subcommand)]
enum Ca {
    Init(ca_init::Init),
    Adopt(ca_adopt::Adopt),
}

#[derive(Debug, Subcommand)]
enum Node {
    Issue(node_issue::Issue),
    Csr(node_csr::Csr),
    Sign(node_sign::Sign),
}

impl Arguments {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        match self.command {
            Command::Init(command) => command.run(),
            Command::Ca(Ca::Init(command)) => command.run(),
            Command::Ca(Ca::Adopt(command)) => command.run(),
            Command::Node(Node::Issue(command)) => command.run(),
            Command::Node(Node::Csr(command)) => command.run(),
            Command::Node(Node::Sign(command)) => command.run(),
            Command::Refresh(command) => command.run(),
            Command::Renew(command) => command.run(),
            Command::Revoke(command) => command.run(),
            Command::Crl(command) => command.run(),
            Command::Bundle(command) => command.run(),
            Command::Inspect(command) => command.run(),
            Command::Verify(command) => command.run(),
            Command::NeedsRenewal(command) => command.run(),
            Command::Fingerprint(command) => command.run(),
            Command::Doctor(command) => command.run(),
            Command::Completions(command) => Ok(command.run(Self::command())),
        }
    }
}

/// Returns the full name of the subcommand, such as `node issue`.
pub(crate) fn name(matches: &ArgMatches) -> String {
    match matches.subcommand() {
        Some((word, nested)) => format!("{word} {}", name(nested)).trim_end().to_owned(),
        None => String::new(),
    }
}

/// Prints a clap error and returns the exit code. clap also reports `--help` and `--version` as
/// errors, and their text goes to stdout. A real error is printed as a single line.
pub(crate) fn refuse(error: &clap::Error, words: &[OsString]) -> ExitCode {
    let text = error.render().to_string();
    if matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion
    ) {
        let exit = 0;
        let write_error_exit = 1;
        return write_both(&text, "", exit, write_error_exit);
    }
    let json = words.iter().any(|word| word == "--json");
    let line = if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        no_command(&text)
    } else {
        one_line(&text)
    };
    let no_subcommand = "";
    Failure::usage(line).print(no_subcommand, json)
}

/// Returns a one-line error message for a missing subcommand. By default, clap would print the
/// whole help text instead.
fn no_command(help: &str) -> String {
    let usage = help
        .lines()
        .find_map(|line| line.trim().strip_prefix("Usage: "))
        .unwrap_or("quicraft-certs");
    // The words that the user has typed come before the first placeholder, such as `[OPTIONS]`.
    let typed = usage.split(" [").next().unwrap_or(usage);
    format!("a subcommand is required; run `{typed} --help` to list them")
}

/// Joins the paragraphs of a clap error (problem, suggestion and usage) into one line, dropping the
/// final hint about `--help`.
fn one_line(text: &str) -> String {
    let wanted = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with("For more information"));
    let mut joined = String::new();
    for line in wanted {
        let line = line.strip_prefix("error: ").unwrap_or(line);
        if !joined.is_empty() {
            let follows_colon = joined.ends_with(':');
            let starts_part = line.starts_with("Usage:") || line.starts_with("tip:");
            joined.push_str(if starts_part && !follows_colon {
                "; "
            } else {
                " "
            });
        }
        joined.push_str(line);
    }
    joined
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn clap_error_becomes_one_line() {
        let words = ["quicraft-certs", "node", "issue", "--id", "0"];
        let error = Arguments::try_parse_from(words).unwrap_err();
        let line = one_line(&error.render().to_string());
        assert!(!line.contains('\n'), "{line}");
        assert!(
            line.starts_with("invalid value '0' for '--id <N>'"),
            "{line}"
        );
    }

    proptest! {
        /// Parsing arbitrary arguments either succeeds or produces a one-line error. It never
        /// panics.
        #[test]
        fn arbitrary_arguments_parse_or_fail_in_one_line(words in prop::collection::vec(
            prop_oneof![
                Just("node".to_owned()), Just("issue".to_owned()), Just("ca".to_owned()),
                Just("--id".to_owned()), Just("--cluster".to_owned()), Just("revoke".to_owned()),
                Just("--serial".to_owned()), Just("--days".to_owned()), "[ -~]{0,12}",
            ],
            0..8,
        )) {
            let words = std::iter::once("quicraft-certs".to_owned()).chain(words);
            if let Err(error) = Arguments::try_parse_from(words) {
                prop_assert!(!one_line(&error.render().to_string()).contains('\n'));
            }
        }
    }
}
