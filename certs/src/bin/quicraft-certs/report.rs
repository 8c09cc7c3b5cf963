//! The output of a completed command, as either human-readable lines or one JSON object.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use serde_json::{Map, Value};

/// The output and exit code of a command.
#[derive(Debug)]
pub(crate) struct Report {
    lines: Vec<String>,
    warnings: Vec<String>,
    fields: Map<String, Value>,
    ok: bool,
    exit: u8,
    /// The exit code to use if the output cannot be written.
    write_error_exit: u8,
}

impl Report {
    /// Creates an empty report for a successful command.
    pub(crate) fn done() -> Self {
        Self {
            lines: Vec::new(),
            warnings: Vec::new(),
            fields: Map::new(),
            ok: true,
            exit: 0,
            write_error_exit: 1,
        }
    }

    /// Sets exit code 1 and marks the report as not OK. Use this when the command ran but its check
    /// found a problem.
    pub(crate) fn mark_failed(&mut self) {
        self.ok = false;
        self.exit = 1;
    }

    /// Sets the exit code to `code`. If the output cannot be written, the command exits with
    /// `write_error_exit` instead. `write_error_exit` must therefore differ from every code that
    /// reports a result.
    pub(crate) const fn exit_with(&mut self, code: u8, write_error_exit: u8) {
        self.exit = code;
        self.write_error_exit = write_error_exit;
    }

    /// Adds a line for stdout.
    pub(crate) fn line(&mut self, line: impl Into<String>) {
        self.lines.push(line.into());
    }

    /// Adds a line with a name and a value.
    pub(crate) fn show(&mut self, name: &str, value: impl Display) {
        self.line(format!("  {name:<12} {value}"));
    }

    /// Adds a warning for stderr, without changing the exit code.
    pub(crate) fn warn(&mut self, warning: impl Into<String>) {
        self.warnings.push(warning.into());
    }

    /// Adds the warnings of `step`, and discards the rest of its output.
    pub(crate) fn take_warnings(&mut self, step: Self) {
        self.warnings.extend(step.warnings);
    }

    /// Adds a field to the object that is printed with `--json`.
    pub(crate) fn field(&mut self, name: &str, value: impl Into<Value>) {
        self.fields.insert(name.to_owned(), value.into());
    }

    /// Returns the value of a string field, or `""` if the field is missing or is not a string.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.fields.get(name).and_then(Value::as_str).unwrap_or("")
    }

    pub(crate) fn print(self, command: &str, json: bool) -> ExitCode {
        if json {
            let mut object = Map::new();
            object.insert("ok".to_owned(), self.ok.into());
            object.insert("command".to_owned(), command.into());
            object.extend(self.fields);
            object.insert("warnings".to_owned(), self.warnings.into());
            let line = format!("{}\n", Value::Object(object));
            return write_both(&line, "", self.exit, self.write_error_exit);
        }

        let out: String = self.lines.iter().map(|line| format!("{line}\n")).collect();
        let err: String = self
            .warnings
            .iter()
            .map(|line| format!("quicraft-certs: warning: {line}\n"))
            .collect();
        write_both(&out, &err, self.exit, self.write_error_exit)
    }
}

/// Writes `out` to stdout and `err` to stderr, and returns `exit` as the exit code. If a write
/// fails, returns `write_error_exit` instead, so that a script does not continue without the
/// output.
pub(crate) fn write_both(out: &str, err: &str, exit: u8, write_error_exit: u8) -> ExitCode {
    let written = io::stdout()
        .write_all(out.as_bytes())
        .and_then(|()| io::stdout().flush())
        .and_then(|()| io::stderr().write_all(err.as_bytes()));
    match written {
        Ok(()) => ExitCode::from(exit),
        Err(_) => ExitCode::from(write_error_exit),
    }
}
