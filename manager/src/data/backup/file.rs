//! Reads a backup file. tokio's `File` would use a thread of its own even in a simulation, which
//! would make every repair from a backup nondeterministic.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use quicraft_transport::internal::task::spawn_blocking;
use tokio_util::io::StreamReader;

/// The number of bytes that are read in one blocking call.
const BLOCK_BYTES: u64 = 1 << 20;

/// The contents of a file.
pub(crate) type Input = StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>;

/// Opens the regular file at `path`.
pub(super) async fn open(path: &Path) -> io::Result<Input> {
    let path = path.to_owned();
    let file = spawn_blocking(move || open_regular_file(&path)).await??;
    let blocks = stream::try_unfold(file, |file| async move {
        spawn_blocking(move || next_block(file)).await?
    });
    Ok(StreamReader::new(blocks.fuse().boxed()))
}

pub(super) fn open_regular_file(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "it has to be read twice, so it must be a regular file and not a pipe",
        ));
    }
    Ok(file)
}

fn next_block(file: File) -> io::Result<Option<(Bytes, File)>> {
    let mut block = Vec::new();
    (&file).take(BLOCK_BYTES).read_to_end(&mut block)?;
    if block.is_empty() {
        return Ok(None);
    }
    Ok(Some((block.into(), file)))
}
