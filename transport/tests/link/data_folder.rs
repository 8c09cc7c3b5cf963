//! Tests restarting a node on the same data directory within one process.

use quicraft_transport::{Incarnation, IncarnationError};

use super::*;

#[tokio::test]
async fn shutdown_releases_the_data_directory_to_the_next_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let authority = authority();
    let start = || {
        let incarnation = Incarnation::persisted(dir.path()).unwrap();
        let builder = builder(&authority, 1).incarnation(incarnation);
        builder.start().unwrap()
    };
    let first = start();
    let old_handle = first.handle();
    old_handle.keep("note", "of the first").unwrap();
    first.shutdown(LIMIT).await;
    let second = start();
    assert_eq!(second.epoch(), 2);
    // A handle from the first incarnation must not write alongside the second.
    let refused = old_handle.keep("note", "too late").unwrap_err();
    assert!(
        matches!(refused, IncarnationError::ShutDown(_)),
        "{refused}"
    );
    assert_eq!(
        second.kept("note").unwrap().as_deref(),
        Some("of the first")
    );
}
