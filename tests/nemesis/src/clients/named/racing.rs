//! Makes random calls on a few names, and drops some of them at random times.

use std::time::Duration;

use futures_util::future::{join, join_all};
use quicraft::Backup;
use quicraft_checker::named::Tenant;
use quicraft_tests::directory::new_directory;
use quicraft_tests::lock;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::calls::{Called, Caller, Handle};
use super::{NAME_PREFIX, Shared};
use crate::cluster::{COMMAND_BYTES_MAX, TENANTS};
use crate::ledger::{InMemory, Ledger};

/// The ends of the names. They are few, so that the clients race.
const NAMES: [&str; 3] = ["acme", "zoë@example.org", "../{x=\"1\"}"];

/// The longest pause between two steps of a client.
const REST: Duration = Duration::from_millis(300);
/// The time after which a client gives up any step. Copying a state has no timeout of its own.
const PATIENCE_MAX: Duration = Duration::from_secs(15);
/// The number of writes in a burst, and the pause after each.
const BURST: usize = 8;
const BURST_PAUSE: Duration = Duration::from_millis(5);
/// The longest delay of a timer.
const DELAY_MAX: Duration = Duration::from_secs(5);

pub(super) fn names() -> [String; 3] {
    NAMES.map(|name| format!("{NAME_PREFIX}{name}"))
}

/// Returns the time after which a step is dropped. Every order of magnitude is equally likely.
fn patience(rng: &mut SmallRng) -> Duration {
    if rng.random_ratio(3, 4) {
        return PATIENCE_MAX;
    }
    Duration::from_millis(1).mul_f64(2_000_f64.powf(rng.random()))
}

impl Shared {
    /// Takes random steps whenever the clients are racing.
    pub(super) async fn race(self, mut rng: SmallRng, mut is_racing: watch::Receiver<bool>) {
        while is_racing.wait_for(|&is_racing| is_racing).await.is_ok() {
            let step = async {
                sleep(rng.random_range(Duration::ZERO..REST)).await;
                let patience = patience(&mut rng);
                drop(timeout(patience, Box::pin(self.step(patience, &mut rng))).await);
            };
            tokio::select! {
                biased;
                _ = is_racing.wait_for(|&is_racing| !is_racing) => {}
                () = step => {}
            }
        }
    }

    async fn step(&self, patience: Duration, rng: &mut SmallRng) -> Called<()> {
        let callers = self.callers();
        let names = names();
        let caller = callers.choose(rng).ok_or("no node serves")?;
        let rival = callers.choose(rng).unwrap_or(caller);
        let name = &names[rng.random_range(0..names.len())];
        match rng.random_range(0..100) {
            0..8 => {
                self.create(caller, name).await?;
                self.use_everywhere(name).await;
            }
            8..12 => {
                let creations = [caller, rival].map(|caller| self.create(caller, name));
                join_all(creations).await;
            }
            12..20 => {
                self.restore(caller, name, patience, rng).await?;
                self.use_everywhere(name).await;
            }
            20..25 => {
                self.delete(caller, name, patience).await?;
                self.use_everywhere(name).await;
            }
            25..28 => {
                // Writes are in flight while the name gets a new shard.
                let old = self.get(rival, name).await?.ok_or("the name is free")?;
                let writes = async {
                    for _ in 0..BURST {
                        self.write(&old).await?;
                        sleep(BURST_PAUSE).await;
                    }
                    Called::Ok(())
                };
                let replacement = async {
                    self.delete(caller, name, patience).await?;
                    self.create(caller, name).await
                };
                join(writes, replacement).await.1?;
            }
            28..31 => drop(self.list(caller, &names).await?),
            31..65 => {
                let handle = self.get(caller, name).await?.ok_or("the name is free")?;
                self.use_shard(&handle, rng).await?;
            }
            _ => {
                let handle = self.old_handle(rng).ok_or("there is no handle")?;
                self.use_shard(&handle, rng).await?;
            }
        }
        Ok(())
    }

    fn old_handle(&self, rng: &mut SmallRng) -> Option<Handle> {
        self.state().handles.iter().choose(rng).cloned()
    }

    async fn use_shard(&self, handle: &Handle, rng: &mut SmallRng) -> Called<()> {
        match rng.random_range(0..20) {
            0..11 => self.write(handle).await,
            11..14 => self.query(handle).await,
            14..17 => self.read(handle).await.map(drop),
            17..19 => self.read_local(handle).await.map(drop),
            _ => {
                let delay = rng.random_range(Duration::ZERO..DELAY_MAX);
                self.set_timer(handle, delay).await
            }
        }
    }

    /// Looks `name` up on every node, and reads each copy of its shard, without waiting for slow nodes.
    async fn use_everywhere(&self, name: &str) {
        let callers = self.callers();
        let uses = callers.iter().map(|caller| async move {
            if let Ok(Some(handle)) = self.get(caller, name).await {
                drop(self.read_local(&handle).await);
            }
        });
        drop(timeout(REST, join_all(uses)).await);
    }

    /// Creates `name` from the state of a shard, from a backup, or from a new state. In most cases, its
    /// current shard is deleted first.
    async fn restore(
        &self,
        caller: &Caller,
        name: &str,
        patience: Duration,
        rng: &mut SmallRng,
    ) -> Called<Handle> {
        let names = names();
        let source = &names[rng.random_range(0..names.len())];
        let saved = match rng.random_range(0..3) {
            0 => self.load_backup(source).await,
            1 => self.load_shard(caller, source).await,
            _ => None,
        };
        let (ledger, release) = saved.unwrap_or_else(|| (Ledger::default(), 1));
        let padding = rng.random_ratio(1, 4).then_some(2 * COMMAND_BYTES_MAX);
        if rng.random_ratio(3, 4) {
            self.delete(caller, name, patience).await?;
        }
        let created = self.create_from(caller, name, ledger.into_seed(padding), release);
        let handle = created.await?;
        if padding.is_some() {
            self.count("large tenants restored");
        }
        Ok(handle)
    }

    /// Returns the state of the shard `name`, and the release to which it has been migrated.
    async fn load_shard(&self, caller: &Caller, name: &str) -> Option<(Ledger, u64)> {
        let handle = self.get(caller, name).await.ok()??;
        let ledger = self.read(&handle).await.ok()?;
        let release = ledger.release().number();
        Some((ledger, release))
    }

    /// Like [`Self::load_shard`], for the latest backup. Checks that it has the writes that preceded it.
    async fn load_backup(&self, name: &str) -> Option<(Ledger, u64)> {
        let backup = lock(&self.backups).last().cloned()?;
        let began = backup.began - self.began;
        // An older backup may have other shards with the same numbers.
        if Some(began) < self.state().surveyed {
            return None;
        }
        let directory = new_directory();
        let path = directory.path().join("backup");
        if let Err(error) = std::fs::write(&path, backup.bytes) {
            panic!("{} cannot be written: {error}", path.display());
        }
        let load = async {
            let Ok(saved) = Backup::open(&path).await?.named(TENANTS, name) else {
                return Ok(None);
            };
            let state: InMemory<false> = saved.load().await?;
            let number = saved.group().shard();
            Ok::<_, quicraft::Error>(Some((number, state, saved.release().await?)))
        };
        let loaded = load.await.unwrap_or_else(|error| {
            self.violate(format_args!("a backup cannot be read: {error:#}"));
            None
        });
        let span = self.since(began);
        let Some((Some(shard), state, release)) = loaded else {
            self.state().checker.found(name, span, None);
            return None;
        };

        let ledger = state.as_ref().clone();
        let tenant = Tenant {
            name: name.to_owned(),
            shard,
            records: ledger.record_numbers(),
        };
        self.count("tenants read from backups");
        let checker = &mut self.state().checker;
        checker.found(name, span, Some(shard));
        checker.read(&tenant, span);
        Some((ledger, release))
    }
}
