//! Tests sending and receiving snapshots, in memory and in files.

use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;

use futures_util::TryStreamExt;
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt};

use super::resume_tests::{TestIds, claim, keeper};
use super::*;
use crate::raft_limits::SNAPSHOT_CHUNK_BYTES;

pub(super) fn bytes(length: usize) -> Vec<u8> {
    (0..length)
        .map(|index| u8::try_from(index * 31 % 251).unwrap())
        .collect()
}

/// Concatenates all chunks of a stream.
pub(super) async fn joined(chunks: impl Stream<Item = io::Result<Bytes>>) -> io::Result<Vec<u8>> {
    let add = async |mut all: Vec<u8>, chunk: Bytes| {
        all.extend_from_slice(&chunk);
        Ok(all)
    };
    chunks.try_fold(Vec::new(), add).await
}

/// Returns the length of the snapshot, and the bytes that a sender would transmit for it: the data
/// followed by its hash.
async fn send<I: SnapshotIo>(io: &I, data: I::Data) -> io::Result<(u64, Vec<u8>)> {
    let (length, source) = io.open(data).await?;
    let chunks = io.chunks(source, length);
    let chunks = HashedChunks::after(HashedPrefix::default(), chunks, length);
    Ok((length, joined(chunks).await?))
}

/// Receives a whole snapshot in one transfer.
async fn receive<I: SnapshotIo>(
    keeper: &Arc<SnapshotKeeper<TestIds, I>>,
    length: u64,
    body: &mut &[u8],
) -> Result<I::Data, ReceiveError> {
    let receiving = keeper.begin(claim(1, 1, length), 0).await?;
    receiving.receive(body).await
}

fn files(dir: &Path) -> usize {
    std::fs::read_dir(dir).unwrap().count()
}

const LENGTHS: [usize; 6] = [
    0,
    1,
    SNAPSHOT_CHUNK_BYTES - 1,
    SNAPSHOT_CHUNK_BYTES,
    SNAPSHOT_CHUNK_BYTES + 1,
    3 * SNAPSHOT_CHUNK_BYTES + 7,
];

#[tokio::test]
async fn in_memory_snapshot_round_trips() {
    let io = MemorySnapshots::<Cursor<Vec<u8>>>::new();
    for length in LENGTHS {
        let mut data = Cursor::new(bytes(length));
        // The cursor position must not matter.
        data.set_position(length as u64);
        let (announced, sent) = send(&io, data).await.unwrap();
        assert_eq!(announced, length as u64);
        assert_eq!(announced + 32, sent.len() as u64);
        let io = keeper(MemorySnapshots::<Cursor<Vec<u8>>>::new());
        let back = receive(&io, announced, &mut &sent[..]).await.unwrap();
        assert_eq!((back.position(), back.into_inner()), (0, bytes(length)));
    }
}

#[tokio::test]
async fn in_memory_snapshot_is_sent_without_copying() {
    let data = bytes(LENGTHS[5]);
    let place = data.as_ptr_range();
    let io = MemorySnapshots::<Vec<u8>>::new();
    let (length, mut source) = io.open(data).await.unwrap();
    // The prefix that a receiver already has is only hashed, not sent.
    source.set_position(9);
    let chunks = io.chunks(source, length - 9).try_collect::<Vec<_>>();
    let chunks = chunks.await.unwrap();
    assert!(chunks.iter().all(|chunk| place.contains(&chunk.as_ptr())));
    assert_eq!(chunks.concat(), bytes(LENGTHS[5])[9..]);
}

#[tokio::test]
async fn file_snapshot_round_trips_and_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let io = FileSnapshots::new(dir.path());
    for length in LENGTHS {
        let path = dir.path().join("source");
        std::fs::write(&path, bytes(length)).unwrap();
        let mut source = File::open(&path).await.unwrap();
        source.seek(io::SeekFrom::End(0)).await.unwrap();
        let (announced, sent) = send(&io, source).await.unwrap();
        let io = keeper(io.clone());
        let mut back = receive(&io, announced, &mut &sent[..]).await.unwrap();
        let mut content = Vec::new();
        back.read_to_end(&mut content).await.unwrap();
        assert_eq!(content, bytes(length));
        assert_eq!(files(dir.path()), 1, "only the source file remains");
    }
}

#[tokio::test]
async fn two_readers_of_one_file_do_not_disturb_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let io = FileSnapshots::new(dir.path());
    let path = dir.path().join("source");
    std::fs::write(&path, bytes(LENGTHS[5])).unwrap();
    let first = File::open(&path).await.unwrap();
    // Clones of a handle share one cursor.
    let second = first.try_clone().await.unwrap();
    let (first, second) = tokio::join!(send(&io, first), send(&io, second));
    assert_eq!(first.unwrap(), second.unwrap());
}

#[tokio::test]
async fn corrupt_snapshots_are_refused_and_removed_and_short_ones_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let io = keeper(FileSnapshots::new(dir.path()));
    let source = bytes(LENGTHS[5]);
    let length = source.len() as u64;
    let memory = MemorySnapshots::<Vec<u8>>::new();
    let (_, sent) = send(&memory, source.clone()).await.unwrap();
    for flip in [
        0,
        source.len() / 2,
        source.len() - 1,
        source.len(),
        sent.len() - 1,
    ] {
        let mut corrupt = sent.clone();
        corrupt[flip] ^= 0x10;
        let error = receive(&io, length, &mut &corrupt[..]).await.unwrap_err();
        assert!(
            matches!(error, ReceiveError::WrongHash { .. }),
            "byte {flip}: {error}"
        );
        assert_eq!(files(dir.path()), 0);
    }
    for end in [0, 1, source.len() - 1, source.len(), sent.len() - 1] {
        let error = receive(&io, length, &mut &sent[..end]).await.unwrap_err();
        assert!(
            matches!(error, ReceiveError::Short { .. }),
            "cut at {end}: {error}"
        );
        assert_eq!(files(dir.path()), 2, "only the newest part is kept");
    }
}

#[tokio::test]
async fn interrupted_transfer_keeps_its_file_until_the_keeper_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let keeper = keeper(FileSnapshots::new(dir.path()));
    let (mut sender, mut body) = tokio::io::duplex(64);
    let receiving = keeper.begin(claim(1, 1, 1_000), 0).await.unwrap();
    tokio::select! {
        biased;
        _ = receiving.receive(&mut body) => panic!("ended before its data arrived"),
        () = async { sender.write_all(&[1; 500]).await.unwrap() } => {}
    }
    assert_eq!(files(dir.path()), 2);
    // The file has no checkpoint to resume from, so it is removed. That happens asynchronously
    // after the keeper is dropped.
    drop(keeper);
    while files(dir.path()) > 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn lengths_are_limited_at_the_limit_and_one_past_it() {
    let dir = tempfile::tempdir().unwrap();
    let io = FileSnapshots::new(dir.path()).with_bytes_max(10);
    assert!(io.receive(10).await.is_ok());
    assert_eq!(
        io.receive(11).await.unwrap_err().kind(),
        io::ErrorKind::FileTooLarge
    );
    let io = MemorySnapshots::<Vec<u8>>::with_bytes_max(10);
    assert!(io.receive(10).await.is_ok());
    assert_eq!(
        io.receive(11).await.unwrap_err().kind(),
        io::ErrorKind::FileTooLarge
    );
    // A huge announced length allocates almost nothing.
    let io = MemorySnapshots::<Vec<u8>>::with_bytes_max(u64::MAX);
    assert!(io.receive(u64::MAX).await.is_ok());
    assert_eq!(files(dir.path()), 0);
}

#[tokio::test]
async fn short_source_is_an_error_and_long_source_is_truncated() {
    let hashed = |bytes: &'static [u8], length: u64| {
        let chunks = ReadChunks::new(bytes, u64::MAX);
        joined(HashedChunks::after(HashedPrefix::default(), chunks, length))
    };
    let error = hashed(b"short", 6).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    let sent = hashed(b"longer", 4).await.unwrap();
    assert_eq!(&sent[..4], b"long");
    assert_eq!(sent[4..], *blake3::hash(b"long").as_bytes());
}

#[tokio::test]
async fn missing_directory_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let io = FileSnapshots::new(dir.path().join("missing"));
    assert!(io.receive(1).await.is_err());
}
