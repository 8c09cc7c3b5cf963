//! The ledger as a durable state. Its snapshots are those of the state in memory, so the nodes of one
//! cluster may use either.

use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use quicraft::{Bookmark, Context, Digest, DurableStateMachine, Queryable, StreamingStateMachine};
use quicraft_transport::internal::LargeValue;

use super::data::{Command, Ledger, Query, Response};
use crate::disk::{Power, StateFile, StateFiles};
use crate::kv::Version;

/// The settings of the durable states on one incarnation of a node.
#[derive(Debug, Clone)]
pub struct OnDiskSettings {
    /// The node's state files.
    pub files: StateFiles,
    /// The node's power supply.
    pub power: Power,
    /// The release that the node runs.
    pub version: Version,
    /// Whether that release is faulty, and cannot open the files.
    pub cannot_load: bool,
    /// Whether digests cover the saved bytes. They then differ from those of a state in memory.
    pub streams_digests: bool,
}

/// A ledger in a file.
#[derive(Debug)]
pub struct OnDisk {
    ledger: Ledger,
    bookmarks: Vec<Arc<[u8]>>,
    file: StateFile,
    settings: OnDiskSettings,
}

impl OnDisk {
    /// Returns a state that belongs to no node, and can only be saved.
    pub(super) fn detached(ledger: Ledger, power: &Power) -> Self {
        let settings = OnDiskSettings {
            files: StateFiles::default(),
            power: power.clone(),
            version: ledger.release(),
            cannot_load: false,
            streams_digests: false,
        };
        Self {
            ledger,
            bookmarks: Vec::new(),
            file: settings.files.file(0, power),
            settings,
        }
    }
}

impl AsRef<Ledger> for OnDisk {
    fn as_ref(&self) -> &Ledger {
        &self.ledger
    }
}

impl StreamingStateMachine for OnDisk {
    type Command = Command;
    type Response = Response;
    type Checkpoint = LargeValue<Ledger>;

    fn observe(&mut self, context: &Context) {
        self.ledger.observe(context);
    }

    fn upgrade_with_context(
        &mut self,
        releases: RangeInclusive<u64>,
        context: &Context,
    ) -> io::Result<()> {
        self.ledger.upgrade(releases, context);
        Ok(())
    }

    fn apply_with_context(&mut self, command: Command, context: &Context) -> io::Result<Response> {
        Ok(self.ledger.apply(command, context, self.settings.version))
    }

    fn next_timer(&self) -> io::Result<Option<SystemTime>> {
        Ok(self.ledger.next_timer())
    }

    fn on_timer(&mut self, context: &Context) -> io::Result<()> {
        self.ledger.on_timer(context);
        Ok(())
    }

    /// The stream ends in its own checksum, as many file formats do.
    fn digest(&self) -> io::Result<Option<Digest>> {
        if self.ledger.flaw.get() == Ledger::UNREADABLE {
            return Err(io::Error::other("a page is damaged"));
        }
        if !self.settings.streams_digests {
            return Digest::of(&self.ledger).map(Some);
        }
        let checkpoint = self.checkpoint()?;
        Ok(Some(Digest::of_stream(|output| {
            let bytes = checkpoint.verify().map_err(io::Error::other)?;
            output.write_all(&bytes)?;
            output.write_all(&crc32fast::hash(&bytes).to_le_bytes())
        })))
    }

    fn checkpoint(&self) -> io::Result<LargeValue<Ledger>> {
        LargeValue::encode(&self.ledger).map_err(io::Error::other)
    }

    fn save(checkpoint: LargeValue<Ledger>, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&checkpoint.verify().map_err(io::Error::other)?)
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        self.ledger = LargeValue::decode_all(&bytes, |_| false).map_err(io::Error::other)?;
        Ok(())
    }
}

impl DurableStateMachine for OnDisk {
    type Settings = OnDiskSettings;

    fn open(directory: &Path, settings: &OnDiskSettings) -> io::Result<Self> {
        if settings.cannot_load {
            return Err(io::Error::other("the files have an unknown schema"));
        }
        let file = settings.files.open(directory, &settings.power)?;
        let (ledger, bookmarks) = file.read();
        Ok(Self {
            ledger,
            bookmarks,
            file,
            settings: settings.clone(),
        })
    }

    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.bookmarks.iter().map(|it| it.to_vec()).collect())
    }

    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()> {
        if bookmark.replaces_earlier() {
            self.bookmarks.clear();
        }
        self.bookmarks.push(bookmark.bytes().into());
        self.file
            .write((self.ledger.clone(), self.bookmarks.clone()))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync()
    }
}

impl Queryable for OnDisk {
    type Query = Query;
    type Output = Option<u64>;

    fn query(&self, query: &Query) -> Option<u64> {
        self.ledger.query(*query)
    }

    fn has_answer(&self, query: &Query) -> bool {
        self.ledger.query(*query).is_some()
    }
}
