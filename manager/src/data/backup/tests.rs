//! Tests of the file format.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quicraft_transport::GroupId;

use super::frame::kind;
use super::limits::CHUNK_BYTES_MAX;
use super::*;
use crate::GroupName;

const LIMIT: Duration = Duration::from_secs(5);

fn header() -> BackupHeader {
    BackupHeader {
        id: 9,
        kind: BackupKind::Online,
        cluster: "orders.example".to_owned(),
        uid: u128::MAX - 1,
        node: 3,
        began: Some(1_000),
        groups: 2,
        epoch: None,
        outvoted: [].into(),
    }
}

/// Returns a snapshot that claims to have `length` bytes.
fn snapshot(id: u64, length: usize, chunks: Vec<Vec<u8>>) -> GroupSnapshot {
    let name = GroupName::parse(&format!("orders/{id}")).unwrap();
    let mut head = GroupHead::empty(name, GroupId::new(id));
    head.group.snapshot_bytes = length as u64;
    let chunks = stream::iter(chunks).map(|it| Ok(Bytes::from(it))).boxed();
    GroupSnapshot { head, chunks }
}

/// Returns a backup with one snapshot and one entry for each group ID.
async fn written(groups: &[(u64, &[u8])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = Writer::start(&mut bytes, header(), LIMIT).await.unwrap();
    for &(id, data) in groups {
        let snapshot = snapshot(id, data.len(), vec![data.to_vec()]);
        writer.group(snapshot, &mut |_| {}).await.unwrap();
        writer.entry(b"entry").await.unwrap();
    }
    let summary = writer.finish().await.unwrap();
    assert_eq!(summary.bytes, bytes.len() as u64);
    bytes
}

async fn refusal(bytes: &[u8]) -> BackupError {
    verify(bytes, |_, _| Ok(())).await.unwrap_err()
}

#[tokio::test]
async fn snapshots_round_trip_in_chunks_that_a_sink_accepts() {
    let large: Vec<u8> = (0..=250).cycle().take(CHUNK_BYTES_MAX + 1).collect();
    let bytes = written(&[(0, b""), (1, &large)]).await;
    let (mut sizes, mut read) = (Vec::new(), Vec::new());
    let summary = verify(bytes.as_slice(), |progress, chunk| {
        sizes.push((progress.position, chunk.len()));
        read.extend_from_slice(chunk);
        Ok(())
    });
    let summary = summary.await.unwrap();
    assert_eq!(sizes, [(1, 0), (2, 0), (2, CHUNK_BYTES_MAX), (2, 1)]);
    assert_eq!(read, large);
    assert_eq!(summary.header, header());
    assert_eq!(summary.bytes, bytes.len() as u64);
}

/// A change to these bytes needs a new format version.
#[tokio::test]
async fn format_version_1_is_unchanged() {
    let bytes = written(&[(0, b"data")]).await;
    assert!(bytes.starts_with(b"QUICRAFT-BACKUP\n\x01\0\0\0\x01"));
    assert_eq!(
        blake3::hash(&bytes).to_hex().as_str(),
        "99fb46041b878703389be03807a1da703b661a972d6dcd627ebeb5071ec88790"
    );
}

#[tokio::test]
async fn every_truncation_and_every_changed_byte_is_refused() {
    let bytes = written(&[(0, b"first"), (1, b"second")]).await;
    for at in 0..bytes.len() {
        let error = refusal(&bytes[..at]).await;
        let truncated = matches!(error, BackupError::Truncated { length } if length == at as u64);
        assert!(truncated, "{at}: {error}");
        let mut changed = bytes.clone();
        changed[at] ^= 1 << (at % 8);
        let error = refusal(&changed).await;
        let expected = match at {
            0..16 => matches!(error, BackupError::NotABackup),
            16..20 => matches!(error, BackupError::Version { .. }),
            _ => matches!(
                error,
                BackupError::Damaged { .. } | BackupError::Truncated { .. }
            ),
        };
        assert!(expected, "{at}: {error}");
    }
}

#[tokio::test]
async fn extra_or_missing_parts_are_refused() {
    let one = written(&[(0, b"a")]).await;
    let two = written(&[(0, b"a"), (1, b"b")]).await;
    let end = 5 + 32;
    for bytes in [
        [&one[..], b"x"].concat(),
        // The second group is cut out.
        [&one[..one.len() - end], &two[two.len() - end..]].concat(),
        written(&[(0, b"a"), (0, b"a")]).await,
        written(&[(0, b"a"), (1, b"b"), (2, b"c")]).await,
    ] {
        let error = refusal(&bytes).await;
        assert!(matches!(error, BackupError::Damaged { .. }), "{error}");
    }
}

#[tokio::test]
async fn a_snapshot_of_the_wrong_length_fails_the_backup_and_the_reader_learns_why() {
    for length in [3, 5] {
        let mut bytes = Vec::new();
        let mut writer = Writer::start(&mut bytes, header(), LIMIT).await.unwrap();
        let snapshot = snapshot(0, length, vec![b"data".to_vec()]);
        let error = writer.group(snapshot, &mut |_| {}).await.unwrap_err();
        writer.fail(&error.to_string()).await.unwrap();
        let error = refusal(&bytes).await.to_string();
        assert!(error.contains("incomplete"), "{error}");
        assert!(error.contains("group orders/0"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_output_that_stalls_times_out() {
    let (mut output, _unread) = tokio::io::duplex(1024);
    let mut writer = Writer::start(&mut output, header(), LIMIT).await.unwrap();
    let error = writer.frame(kind::ENTRY, &vec![0; 65_536]).await;
    let kind = std::io::ErrorKind::TimedOut;
    assert!(matches!(error, Err(BackupError::Write(error)) if error.kind() == kind));
}
