//! The state of most test groups: a list of all the commands that were applied.

use std::io::{self, Read, Write};

use bytes::{Buf as _, BufMut as _, Bytes};
use quicraft_storage::{Checkpoint, State};

use super::types::{Command, Recorded};

/// A command that was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The index of the command's log entry.
    pub index: u64,
    /// The command's payload.
    pub command: Bytes,
}

/// Every command applied so far, in order.
#[derive(Debug, Clone, Default)]
pub struct History(pub(super) Vec<Applied>);

impl State for History {
    type Command = Command;
    type Response = Recorded;

    fn apply(&mut self, index: u64, Command(command): Command) -> io::Result<Recorded> {
        self.0.push(Applied { index, command });
        Ok(Recorded { index })
    }

    /// Encodes the index, length and payload of each command, big-endian.
    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let mut bytes = Vec::new();
        for Applied { index, command } in &self.0 {
            bytes.put_u64(*index);
            bytes.put_u64(command.len() as u64);
            bytes.put_slice(command);
        }
        Ok(Box::new(move |output: &mut dyn Write| {
            output.write_all(&bytes)
        }))
    }

    fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        let mut bytes = Bytes::from(bytes);
        self.0.clear();
        while bytes.has_remaining() {
            let index = bytes.try_get_u64()?;
            let length = bytes.try_get_u64()?;
            if length > bytes.len() as u64 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let command = bytes.split_to(length as usize);
            self.0.push(Applied { index, command });
        }
        Ok(())
    }
}
