//! `completions`: prints a script that completes the command line in a shell.

use clap::{Args, Command};
use clap_complete::Shell;

use crate::report::Report;

/// Print a script that completes this command's arguments in a shell
#[derive(Debug, Args)]
pub(crate) struct Completions {
    /// Name of the shell
    #[arg(ignore_case = true)]
    shell: Shell,
}

impl Completions {
    pub(crate) fn run(self, mut command: Command) -> Report {
        let name = command.get_name().to_owned();
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, name, &mut script);
        let script = String::from_utf8_lossy(&script);

        let mut report = Report::done();
        report.line(script.trim_end());
        report.field("script", script);
        report
    }
}
