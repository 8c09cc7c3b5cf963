//! The harness copies a node's directory correctly while the node writes to it.

use std::{fs, thread};

use quicraft_tests::directory::{TRIES, copied};
use tempfile::TempDir;

#[test]
fn copy_includes_a_file_that_is_replaced_concurrently() {
    let directory = TempDir::new().expect("a temporary directory");
    let (partial, whole) = (
        directory.path().join("partial"),
        directory.path().join("whole"),
    );
    fs::write(&whole, "old").expect("written");
    for other in 0..20 {
        fs::write(directory.path().join(other.to_string()), "other").expect("written");
    }
    for _ in 0..100 {
        thread::scope(|threads| {
            let writes = threads.spawn(|| {
                for _ in 1..TRIES {
                    fs::write(&partial, "new").expect("written");
                    fs::rename(&partial, &whole).expect("renamed");
                }
            });
            while !writes.is_finished() {
                let copy = copied(&directory);
                assert!(copy.path().join("whole").exists());
            }
        });
    }
}
