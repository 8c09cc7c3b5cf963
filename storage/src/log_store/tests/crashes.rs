//! Crashes the store at random points on a disk that fails and loses data. Acknowledged data must
//! survive, truncated entries must not reappear, and the watermark must never be ahead of the log.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::LogStoreError;
use super::super::ledger::Ledger;
use super::super::queue::Queued;
use super::super::shared::Shared;
use super::model::{GROUPS, Model, in_memory, open, read, small};
use crate::disk::simulated::{Crash, Simulated};

/// Performs a random number of writes. Returns `Ok` if all of them are on disk.
fn live(
    ledger: &mut Ledger,
    shared: &Shared,
    model: &mut Model,
    random: &mut StdRng,
) -> Result<(), LogStoreError> {
    for _ in 0..random.random_range(0..30) {
        let mut groups: Vec<_> = (1..=GROUPS).collect();
        groups.retain(|_| random.random_range(0..2) == 0);
        let steps = groups.into_iter();
        let work: Vec<_> = steps
            .map(|group| model.step(shared, group, random))
            .collect();
        if random.random_range(0..8) == 0 {
            ledger.hasten_erasure();
        }
        let is_durable = work.iter().any(Queued::is_durable);
        ledger.write(&work)?;
        if is_durable {
            model.promise();
        }
        if random.random_range(0..3) > 0 {
            ledger.raise_watermark()?;
        }
    }
    ledger.finish()?;
    model.promise();
    Ok(())
}

fn play(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut disk = Arc::new(Simulated::default());
    let mut model = Model::new();
    for _ in 0..6 {
        // In large segments, several writes fit in the space that one write preallocated.
        let most = [3_000, 60_000][random.random_range(0..2)];
        let options = small(random.random_range(100..most));
        let change = random.random_range(0..80);
        disk.fail_at(change);
        let ended = open(&disk, options).and_then(|(mut ledger, shared)| {
            live(&mut ledger, &shared, &mut model, &mut random)?;
            Ok(shared)
        });
        disk.fail_at(0);
        let found = read(&disk);
        if let Ok(shared) = ended {
            let found = found.unwrap();
            assert_eq!(found, model.whole(), "seed {seed}");
            let indexes = in_memory(&shared);
            assert!(
                indexes.keys().all(|group| found.contains_key(group)),
                "seed {seed}"
            );
        }
        let crash = [Crash::Power, Crash::Process][random.random_range(0..2)];
        disk = Arc::new(disk.crash(crash, random.random()));
        let found = read(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        // openraft relies on the recovered state as soon as the directory is open.
        if open(&disk, options).is_ok() {
            assert_eq!(read(&disk).unwrap(), found, "seed {seed}");
            model.check(&found, seed);
        }
    }
}

/// Crashes the store at random points and checks that no acknowledged write is lost. Call
/// `play(seed)` to replay a failing seed, and set `LOG_STORE_SEEDS` to run more seeds.
#[test]
fn acknowledged_writes_survive_every_crash() {
    let seeds = std::env::var("LOG_STORE_SEEDS").map_or(300, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        play(seed);
    }
}
