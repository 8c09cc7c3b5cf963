//! Connects a command to its node and to the operator.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use comfy_table::Table;
use comfy_table::presets::NOTHING;
use quicraft_admin::backup::FileError;
use quicraft_admin::internal::overview::Overview;
use quicraft_admin::{Client, ClientError};
use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::arguments::Options;

/// How long the node waits for the other nodes' reports.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The default time after which a command stops waiting for a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);

/// The timeout of one attempt at a change. The operator sees the reason after each attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause between two attempts, and between two checks of the progress.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);

/// The reason why a command has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("name a node with --data DIRECTORY or --url HOST:PORT, or set QUICRAFT_DATA")]
    NoNode,
    #[error("the change was not confirmed, so nothing was changed; type yes, or pass --yes")]
    NotConfirmed,
    #[error("cannot write the result")]
    Output(#[from] io::Error),
    #[error("the node has sent an invalid response")]
    Malformed(#[source] serde_json::Error),
    #[error("cannot write the report to {}", path.display())]
    Report { path: PathBuf, source: io::Error },
    /// The command has run, and has found a problem.
    #[error("{0}")]
    Problem(String),
}

/// Replaces the control characters in text from the cluster, so that the terminal does not
/// interpret them. This includes the characters that change the text direction.
pub(crate) fn printable(text: &str) -> String {
    text.replace(is_terminal_control, "\u{fffd}")
}

fn is_terminal_control(character: char) -> bool {
    let is_directional = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_directional || (character.is_control() && character != '\n')
}

/// Formats values as a comma-separated list, or as a dash if there are none.
pub(crate) fn list(values: impl IntoIterator<Item = impl ToString>) -> String {
    let values: Vec<_> = values.into_iter().map(|value| value.to_string()).collect();
    if values.is_empty() {
        "-".to_owned()
    } else {
        values.join(", ")
    }
}

/// Formats rows as aligned columns.
pub(crate) fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING);
    table.set_header(header).add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

/// One invocation of the command.
pub(crate) struct Session {
    pub(crate) options: Options,
}

impl Session {
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let directory = self
            .options
            .data
            .clone()
            .or_else(|| std::env::var_os("QUICRAFT_DATA").map(PathBuf::from));
        match (&self.options.url, directory) {
            (Some(address), _) => Ok(Client::of_address(address)?),
            #[cfg(unix)]
            (None, Some(directory)) => Ok(Client::of_directory(&directory)?),
            (None, _) => Err(Failure::NoNode),
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout_or(CHANGE_TIMEOUT)
    }

    /// Returns the time from `--timeout`, or `default` without that option.
    pub(crate) fn timeout_or(&self, default: Duration) -> Duration {
        match self.options.timeout {
            Some(seconds) => Duration::from_secs(seconds.into()),
            None => default,
        }
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        let client = self.client()?;
        Ok(client
            .request(Method::GET, path, &Value::Null, REPORT_TIMEOUT)
            .await?)
    }

    pub(crate) async fn overview(&self) -> Result<Overview, Failure> {
        self.get("/admin/overview").await
    }

    /// Requests a change, and repeats the request until the change has finished or timed out.
    pub(crate) async fn change(
        &self,
        method: Method,
        path: &str,
        body: Value,
    ) -> Result<Value, Failure> {
        let client = self.client()?;
        let deadline = Instant::now() + self.timeout();
        loop {
            let timeout = ATTEMPT_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
            match client.request(method.clone(), path, &body, timeout).await {
                Err(error) if error.is_retryable() && Instant::now() + PAUSE < deadline => {
                    eprintln!("still trying: {}", printable(&error.to_string()));
                    sleep(PAUSE).await;
                }
                result => return Ok(result?),
            }
        }
    }

    /// Runs `work`, and prints the line from `progress` whenever that line changes. The line is derived
    /// from the response to `path`.
    pub(crate) async fn with_progress<T, R: DeserializeOwned>(
        &self,
        work: impl Future<Output = T>,
        path: &str,
        progress: impl Fn(R) -> Option<String>,
    ) -> T {
        let mut work = Box::pin(work);
        let mut printed = String::new();
        loop {
            let check = async {
                sleep(PAUSE).await;
                self.get(path).await.ok().and_then(&progress)
            };
            let line = tokio::select! {
                output = &mut work => return output,
                line = check => line,
            };
            // Ignore a failed progress check. If the node stops responding, `work` reports that.
            if let Some(line) = line
                && line != printed
            {
                eprintln!("{}", printable(&line));
                printed = line;
            }
        }
    }

    /// Describes the `consequence` of a change, and fails unless the operator confirms it.
    pub(crate) fn confirm(&self, consequence: &str) -> Result<(), Failure> {
        if self.options.yes {
            return Ok(());
        }
        eprintln!("{}", printable(consequence));
        if !quicraft_admin::confirm() {
            return Err(Failure::NotConfirmed);
        }
        Ok(())
    }

    /// Prints the command's result, as `value` with `--json` and otherwise as `text`.
    pub(crate) fn print(&self, value: &impl Serialize, text: &str) -> Result<(), Failure> {
        let text = if self.options.json {
            serde_json::to_string_pretty(value).map_err(io::Error::from)?
        } else {
            printable(text)
        };
        match writeln!(io::stdout(), "{text}") {
            // A reader such as `head` has closed the pipe, which is not an error.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            written => Ok(written?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_cannot_control_the_terminal_or_reverse_a_line() {
        assert_eq!(
            printable("é\u{1b}a\u{202e}b\u{2067}\n"),
            "é\u{fffd}a\u{fffd}b\u{fffd}\n"
        );
    }

    #[test]
    fn timeout_option_overrides_a_shorter_default() {
        use clap::Parser as _;

        let seconds = |line: &str| {
            let options = crate::arguments::Arguments::parse_from(line.split(' ')).options;
            let default = Duration::from_secs(30);
            Session { options }.timeout_or(default).as_secs()
        };
        assert_eq!(seconds("quicraft drain 1"), 30);
        assert_eq!(seconds("quicraft drain 1 --timeout 90"), 90);
    }
}
