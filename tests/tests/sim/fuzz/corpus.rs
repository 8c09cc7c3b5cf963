//! The committed corpus: small valid and invalid inputs that seed the fuzzer.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use quicraft_tests::fuzz::TARGETS;

use super::samples::samples;

/// The limit on the total size. The corpus holds seeds, not the output of a long fuzzing run.
const CORPUS_BYTES_MAX: usize = 100 << 10;

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz")
}

/// Returns the name and contents of each file in a target's corpus.
pub(crate) fn files(target: &str) -> Vec<(String, Vec<u8>)> {
    let directory = directory().join("corpus").join(target);
    let entries = fs::read_dir(&directory).unwrap_or_else(|error| panic!("{directory:?}: {error}"));
    let mut files: Vec<_> = entries
        .map(|entry| {
            let entry = entry.expect("an entry of the corpus");
            let name = entry.file_name().into_string().expect("a name in UTF-8");
            (name, fs::read(entry.path()).expect("a file of the corpus"))
        })
        .collect();
    files.sort();
    files
}

#[test]
fn corpus_files_are_accepted_or_refused_as_named() {
    let mut bytes = 0;
    for (target, run) in TARGETS {
        let files = files(target);
        assert!(files.len() >= 3, "{target} has a corpus");
        for (name, data) in files {
            bytes += data.len();
            let good = name.starts_with("valid-");
            assert!(good || name.starts_with("invalid-"), "{target}/{name}");
            assert_eq!(run(&data), good, "{target}/{name}");
        }
    }
    assert!(bytes <= CORPUS_BYTES_MAX, "the corpus has {bytes} bytes");
}

/// The samples are written by hand or by the current encoder, so the corpus must be updated when
/// the wire format changes.
#[test]
fn the_corpus_holds_the_samples() {
    for (target, samples) in samples() {
        let files: BTreeSet<_> = files(target).into_iter().collect();
        for sample in samples {
            assert!(
                files.contains(&sample),
                "{target}/{} is missing or outdated: run the ignored test write_the_corpus",
                sample.0
            );
        }
    }
}

#[test]
fn every_target_has_its_wrapper() {
    let entries = fs::read_dir(directory().join("fuzz_targets")).expect("the wrappers");
    let wrappers: BTreeSet<_> = entries
        .map(|entry| {
            entry
                .expect("a wrapper")
                .file_name()
                .into_string()
                .expect("UTF-8")
        })
        .collect();
    let expected: BTreeSet<_> = TARGETS
        .iter()
        .map(|(name, _)| format!("{name}.rs"))
        .collect();
    assert_eq!(wrappers, expected);
    for (name, _) in TARGETS {
        let path = directory().join("fuzz_targets").join(format!("{name}.rs"));
        let text = fs::read_to_string(path).expect("a wrapper");
        assert!(
            text.contains(&format!("quicraft_tests::fuzz::{name}(data)")),
            "{name}"
        );
    }
}

#[test]
#[ignore = "rewrites the committed corpus"]
fn write_the_corpus() {
    for (target, samples) in samples() {
        let directory = directory().join("corpus").join(target);
        fs::create_dir_all(&directory).expect("a corpus directory");
        for (name, data) in samples {
            fs::write(directory.join(name), data).expect("a file of the corpus");
        }
    }
}
