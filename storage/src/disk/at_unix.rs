//! Reads and writes a file at a given offset on Unix, which has system calls for this.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

pub(super) fn read(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    file.read_exact_at(buffer, offset)
}

pub(super) fn write(file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}
