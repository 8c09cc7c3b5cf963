//! Logs every panic in this process, on any thread, as a single line.
//!
//! A panic inside openraft stops only one group, and openraft later reports the panic without any
//! details. Only the panic hook has access to the panic's message and source location.

use std::any::Any;
use std::panic::{self, PanicHookInfo};
use std::thread;

/// Installs a panic hook that logs each panic as an error, with the node ID, thread, message and
/// location. The previous hook is still called, so that the panic is visible even if a log filter
/// discards the error.
///
/// That hook writes directly to standard error, and would block if nobody reads it. It is therefore
/// skipped if `drain`, which waits for the log to be written, returns `false`.
pub(super) fn log_panics(node: u64, drain: impl Fn() -> bool + Send + Sync + 'static) {
    let before = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        log(node, info);
        if drain() {
            before(info);
        }
    }));
}

fn log(node: u64, info: &PanicHookInfo<'_>) {
    let thread = thread::current();
    tracing::error!(
        target: "quicraft::kv",
        node,
        thread = thread.name().unwrap_or("unnamed"),
        place = info.location().map(tracing::field::display),
        message_of_panic = message(info.payload()),
        "panicked"
    );
}

/// Returns the message of a panic, or a placeholder if the payload is not a string. `panic!` always
/// produces a `&str` or a `String`, but `panic_any` can produce other types.
fn message(payload: &dyn Any) -> &str {
    payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("non-string payload")
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Log {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Calls the closure `panics` on this thread, and returns what the panic hook logged. The hook
    /// is installed with node ID 7.
    fn logged(panics: impl FnOnce() + panic::UnwindSafe) -> String {
        let log = Log::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            let before = panic::take_hook();
            log_panics(7, || true);
            panic::catch_unwind(panics).unwrap_err();
            panic::set_hook(before);
        });
        let bytes = log.0.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap()
    }

    /// All cases are in one test because the panic hook is global.
    #[test]
    fn a_panic_is_logged_with_node_thread_place_and_message() {
        let thread = thread::current();
        let line = logged(|| panic!("expected {} here", 3));
        for part in [
            "ERROR quicraft::kv: panicked node=7",
            &format!("thread=\"{}\"", thread.name().unwrap()),
            &format!("place={}:", file!()),
            "message_of_panic=\"expected 3 here\"",
        ] {
            assert!(line.contains(part), "{part}: {line}");
        }
        assert_eq!(line.lines().count(), 1, "{line}");

        let line = logged(|| panic!("a plain one"));
        assert!(line.contains("\"a plain one\""), "{line}");
        let line = logged(|| panic::panic_any(3_u8));
        assert!(line.contains("\"non-string payload\""), "{line}");
    }
}
