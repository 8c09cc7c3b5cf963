//! Corrupts bytes on disk. Recovery must either report an error or lose nothing.

use std::sync::Arc;

use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::super::LogStoreError;
use super::super::disk::Disk as _;
use super::super::disk::simulated::Simulated;
use super::super::segment::number_of;
use super::model::{GROUPS, Model, open, read, small};

/// Returns a disk with several segments that were written and closed.
fn written(seed: u64) -> (Arc<Simulated>, Model) {
    let mut random = StdRng::seed_from_u64(seed);
    let disk = Arc::new(Simulated::default());
    let mut model = Model::new();
    let (mut ledger, shared) = open(&disk, small(900)).unwrap();
    for round in 0..24 {
        let work = [model.step(&shared, round % GROUPS + 1, &mut random)];
        ledger.write(&work).unwrap();
    }
    ledger.finish().unwrap();
    (disk, model)
}

/// Corrupts every byte of every file in turn.
#[test]
fn a_changed_byte_is_noticed_or_does_not_matter() {
    let mut errors = 0;
    for seed in 0..4 {
        let (disk, model) = written(seed);
        let whole = model.whole();
        for name in disk.names().unwrap() {
            assert!(number_of(&name).is_some(), "{name}");
            let size = disk.open(&name).unwrap().size().unwrap();
            for offset in 0..usize::try_from(size).unwrap() {
                disk.damage(&name, offset, 0x11);
                match read(&disk) {
                    Ok(found) => assert_eq!(found, whole, "seed {seed}: {name}, byte {offset}"),
                    Err(LogStoreError::Damaged { path, .. }) => {
                        assert_eq!(path, disk.path(&name));
                        errors += 1;
                    }
                    Err(LogStoreError::NewerFormat { .. }) => assert!((8..12).contains(&offset)),
                    Err(error) => panic!("seed {seed}: {name}, byte {offset}: {error}"),
                }
                disk.damage(&name, offset, 0x11);
            }
        }
        assert_eq!(read(&disk).unwrap(), whole);
    }
    assert!(errors > 1_000, "{errors}");
}

#[test]
fn a_missing_segment_is_named() {
    let (disk, _) = written(1);
    let names = disk.names().unwrap();
    assert!(names.len() > 2, "{names:?}");
    for name in &names[..names.len() - 1] {
        let disk = disk.crash(super::super::disk::simulated::Crash::Process, 0);
        disk.remove(name).unwrap();
        let error = read(&disk).unwrap_err();
        assert!(
            matches!(&error, LogStoreError::MissingSegment { path } if *path == disk.path(name)),
            "{error}"
        );
    }
}
