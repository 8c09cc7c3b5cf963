//! A streaming state machine whose state is a file that only grows.

use std::fs::File;
use std::io::{self, Read, Take, Write};
use std::path::{Path, PathBuf};

use quicraft::{Digest, StreamingStateMachine};

pub(crate) struct FileState {
    pub(crate) path: PathBuf,
    file: File,
    /// The number of bytes that came from a snapshot.
    pub(crate) loaded: u64,
}

impl StreamingStateMachine for FileState {
    /// A byte, and the number of copies of it to append.
    type Command = (u8, u64);
    /// The new size of the file.
    type Response = u64;
    type Checkpoint = Take<File>;

    fn create(directory: &Path) -> io::Result<Self> {
        let path = directory.join("data");
        Ok(Self {
            file: File::create_new(&path)?,
            path,
            loaded: 0,
        })
    }

    fn apply(&mut self, (byte, count): (u8, u64)) -> io::Result<u64> {
        io::copy(&mut io::repeat(byte).take(count), &mut self.file)?;
        Ok(self.file.metadata()?.len())
    }

    /// The file only grows, so its current prefix is a consistent view.
    fn checkpoint(&self) -> io::Result<Take<File>> {
        Ok(File::open(&self.path)?.take(self.file.metadata()?.len()))
    }

    fn save(mut checkpoint: Take<File>, output: &mut dyn Write) -> io::Result<()> {
        io::copy(&mut checkpoint, output).map(drop)
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        let checkpoint = self.checkpoint()?;
        Ok(Some(Digest::of_stream(|output| {
            Self::save(checkpoint, output)
        })))
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        self.loaded = io::copy(input, &mut self.file)?;
        Ok(())
    }
}
