//! Corrupts, truncates and deletes files. Recovery must either report an error or lose nothing.

use std::sync::Arc;

use bytes::Bytes;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::sync::mpsc;

use super::super::LogStoreError;
use super::super::format::Kind;
use super::super::queue::{Done, Message};
use super::super::segment::number_of;
use super::super::watermark::{WATERMARK, Watermark};
use super::super::writer::Writer;
use super::model::{GROUPS, Model, open, queued, read, segments, small};
use crate::disk::Disk as _;
use crate::disk::simulated::{Crash, Simulated};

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
            assert!(number_of(&name).is_some() || name == WATERMARK, "{name}");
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
    let names = segments(&disk);
    assert!(names.len() > 2, "{names:?}");
    for name in &names {
        let disk = disk.crash(Crash::Process, 0);
        disk.remove(name).unwrap();
        let error = read(&disk).unwrap_err();
        assert!(
            matches!(&error, LogStoreError::MissingSegment { path } if *path == disk.path(name)),
            "{error}"
        );
    }
}

#[test]
fn a_log_whose_segments_were_all_deleted_is_refused_and_unchanged() {
    for is_watermark_damaged in [false, true] {
        let (disk, _) = written(1);
        for name in segments(&disk) {
            disk.remove(&name).unwrap();
        }
        if is_watermark_damaged {
            disk.damage(WATERMARK, 0, 1);
        }
        let error = open(&disk, small(900)).unwrap_err();
        assert!(
            matches!(error, LogStoreError::MissingSegment { .. }),
            "{error}"
        );
        assert!(error.to_string().contains("replace_node"), "{error}");
        assert_eq!(disk.names().unwrap(), [WATERMARK]);
    }
}

/// Asserts that recovery refuses a log that has lost synced data at its end.
///
/// For each offset below the synced position in the watermark file, this truncates or zeroes the
/// newest segment from that offset. Recovery may succeed only if the zeroed bytes were already
/// zero.
#[track_caller]
fn assert_lost_end_is_refused(disk: &Simulated) {
    let whole = read(disk).unwrap();
    let name = segments(disk).pop().unwrap();
    let size = disk.open(&name).unwrap().size().unwrap();
    let synced = u64::from(Watermark::read(disk).unwrap().unwrap().offset);
    let mut bytes = vec![0; usize::try_from(size).unwrap()];
    disk.open(&name).unwrap().read(0, &mut bytes).unwrap();
    let last = bytes.iter().rposition(|&byte| byte != 0).unwrap() as u64;
    assert!(last < synced, "the watermark covers all records");
    for offset in 0..synced {
        for is_zeroed in [false, true] {
            let disk = disk.crash(Crash::Process, 0);
            let file = disk.open(&name).unwrap();
            file.cut(offset).unwrap();
            if is_zeroed {
                file.cut(size).unwrap();
            }
            match read(&disk) {
                Ok(found) if is_zeroed && offset > last => assert_eq!(found, whole),
                Err(LogStoreError::Damaged { path, .. }) => assert_eq!(path, disk.path(&name)),
                other => panic!("from byte {offset}: {other:?}"),
            }
        }
    }
}

#[test]
fn a_lost_end_is_refused_after_a_shutdown_and_a_power_failure() {
    for seed in 0..4 {
        let (disk, _) = written(seed);
        assert_lost_end_is_refused(&disk.crash(Crash::Power, seed));
    }
}

#[test]
fn a_lost_end_is_refused_after_the_process_was_killed() {
    let disk = Arc::new(Simulated::default());
    let (ledger, shared) = open(&disk, small(900)).unwrap();
    let (sender, receiver) = mpsc::channel(1);
    let writer = Writer::new(ledger, receiver, mpsc::channel(1).1);
    let writer = std::thread::spawn(move || writer.run());
    // Write a vote, then copy the disk when an empty operation in the next batch completes.
    let vote = (Kind::Vote, 0, Bytes::from_static(b"vote"));
    let copies = [vec![vote], vec![]].map(|records| {
        let (copy, copied) = std::sync::mpsc::channel();
        let (mut work, disk) = (queued(&shared, 1, 0, records), Arc::clone(&disk));
        work.done = Done::new(move |_| copy.send(disk.crash(Crash::Process, 0)).unwrap());
        sender.blocking_send(Message::Work(work)).unwrap();
        copied.recv().unwrap()
    });
    drop(sender);
    writer.join().unwrap();
    assert_lost_end_is_refused(&copies[1]);
}

/// A directory that version 0.1.1 wrote has no watermark file, so opening it must create one.
#[test]
fn a_log_without_a_watermark_gains_one_when_it_is_opened() {
    let (disk, model) = written(1);
    disk.remove(WATERMARK).unwrap();
    disk.sync().unwrap();
    drop(open(&disk, small(900)).unwrap());
    for seed in 0..4 {
        let disk = disk.crash(Crash::Power, seed);
        assert_eq!(read(&disk).unwrap(), model.whole());
        assert_lost_end_is_refused(&disk);
    }
}

/// The watermark can point into a deleted segment after a downgrade to version 0.1.1. That
/// release extends the log and deletes old segments, but never updates the watermark file.
#[test]
fn a_watermark_in_a_deleted_segment_is_accepted() {
    let disk = Arc::new(Simulated::default());
    let (mut ledger, shared) = open(&disk, small(100)).unwrap();
    for _ in 0..10 {
        let vote = (Kind::Vote, 0, Bytes::from(vec![7; 100]));
        ledger.write(&[queued(&shared, 1, 0, vec![vote])]).unwrap();
    }
    assert_eq!(Watermark::read(&*disk).unwrap().unwrap().segment, 1);
    assert!(number_of(&segments(&disk)[0]) > Some(1));
    assert_eq!(read(&disk).unwrap().len(), 1);
}
