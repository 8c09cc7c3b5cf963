//! A data directory belongs to one node of one cluster, and to one process at a time.

use std::fs;
use std::path::Path;

use quicraft_examples::kv::{DataFolder, FolderError};

use crate::support::{CLUSTER, contents, wait_until_unlocked};

fn open(path: &Path, cluster: &str, node: u64) -> Result<DataFolder, FolderError> {
    wait_until_unlocked(&path.join("lock"));
    DataFolder::open(path, cluster, node)
}

#[test]
fn a_node_can_reopen_its_own_directory() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("new").join("data");
    drop(open(&path, CLUSTER, 7).unwrap());
    let before = contents(&path);
    drop(open(&path, CLUSTER, 7).unwrap());
    assert_eq!(contents(&path), before);
}

#[test]
fn a_directory_of_another_node_or_cluster_is_refused_and_unchanged() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    drop(open(&path, CLUSTER, 7).unwrap());
    fs::remove_file(path.join("lock")).unwrap();
    let before = contents(&path);

    let error = open(&path, CLUSTER, 8).unwrap_err();
    assert!(
        matches!(
            error,
            FolderError::Foreign {
                found_node: 7,
                node: 8,
                ..
            }
        ),
        "{error}"
    );
    assert!(
        error.to_string().contains("--data"),
        "the error should name the flag: {error}"
    );
    let error = open(&path, "other.example", 7).unwrap_err();
    assert!(matches!(error, FolderError::Foreign { .. }), "{error}");
    assert_eq!(contents(&path), before);
}

#[test]
fn a_directory_with_unrelated_files_is_refused_and_unchanged() {
    let parent = tempfile::tempdir().unwrap();
    fs::write(parent.path().join("letter.txt"), "dear").unwrap();
    let before = contents(parent.path());
    let error = open(parent.path(), CLUSTER, 1).unwrap_err();
    assert!(matches!(error, FolderError::Unstamped { .. }), "{error}");
    assert_eq!(contents(parent.path()), before);
}

#[test]
fn the_root_of_a_new_volume_is_accepted() {
    let volume = tempfile::tempdir().unwrap();
    fs::create_dir(volume.path().join("lost+found")).unwrap();
    open(volume.path(), CLUSTER, 1).unwrap();
    assert!(volume.path().join("lost+found").is_dir());
}

#[test]
fn a_damaged_stamp_or_another_layout_is_refused() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    drop(open(&path, CLUSTER, 7).unwrap());
    fs::write(path.join("identity.toml"), "format = 1\nclus").unwrap();
    let error = open(&path, CLUSTER, 7).unwrap_err();
    assert!(matches!(error, FolderError::Damaged { .. }), "{error}");
    let stamp = format!("format = 3\ncluster = \"{CLUSTER}\"\nnode = 7\n");
    fs::write(path.join("identity.toml"), stamp).unwrap();
    let error = open(&path, CLUSTER, 7).unwrap_err();
    assert!(
        matches!(error, FolderError::Format { found: 3, .. }),
        "{error}"
    );
}

#[test]
fn a_directory_cannot_be_opened_twice() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    let first = open(&path, CLUSTER, 7).unwrap();
    let error = DataFolder::open(&path, CLUSTER, 7).unwrap_err();
    assert!(matches!(error, FolderError::InUse { .. }), "{error}");
    drop(first);
    open(&path, CLUSTER, 7).unwrap();
}

#[test]
fn a_first_start_that_died_early_can_be_repeated() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    fs::create_dir_all(&path).unwrap();
    fs::write(path.join("lock"), "").unwrap();
    fs::write(path.join("identity.toml.new"), "form").unwrap();
    open(&path, CLUSTER, 7).unwrap();
}
