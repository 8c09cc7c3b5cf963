//! Deletes obsolete rows from the database: purged log entries, and old versions (generations) of a
//! group's data.
//!
//! Readers stop seeing these rows as soon as the purge or the new generation is recorded. Later
//! commits then delete the rows a few at a time. After a crash, the store finds the remaining rows
//! when it is opened.

use std::collections::VecDeque;

use redb::ReadableTable as _;

use super::error::StoreError;
use super::schema::{data_end, data_key};
use super::tables::Tables;

/// A range of obsolete database rows that should be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Garbage {
    /// The purged log entries of a group, up to and including the index `upto`.
    Log { group: u64, upto: u64 },
    /// All keys and values in one obsolete version (`generation`) of a group's data.
    Generation { group: u64, generation: u64 },
}

impl Tables<'_> {
    /// Deletes obsolete rows without reading their values. `rows` is the maximum number to delete.
    ///
    /// The ranges in `garbage` are processed oldest first. Each range is removed from the queue
    /// once all its rows are deleted.
    pub(super) fn sweep(
        &mut self,
        garbage: &mut VecDeque<Garbage>,
        mut rows: usize,
    ) -> Result<(), StoreError> {
        while rows > 0
            && let Some(&oldest) = garbage.front()
        {
            let has_rows_left = match oldest {
                Garbage::Log { group, upto } => self.sweep_log(group, upto, &mut rows)?,
                Garbage::Generation { group, generation } => {
                    self.sweep_generation(group, generation, &mut rows)?
                }
            };
            if !has_rows_left {
                garbage.pop_front();
            }
        }
        Ok(())
    }

    /// Deletes purged log entries of `group` up to the index `upto`, and returns whether more
    /// entries remain to be deleted.
    ///
    /// `rows` is the maximum number of entries to delete, and is reduced by the number that were
    /// deleted.
    fn sweep_log(&mut self, group: u64, upto: u64, rows: &mut usize) -> Result<bool, StoreError> {
        debug_assert!(*rows > 0, "the sweep has used up its rows");
        let first = {
            let mut range = self
                .log
                .range((group, 0)..=(group, upto))
                .map_err(StoreError::database("find purged entries"))?;
            match range.next() {
                None => return Ok(false),
                Some(row) => {
                    let (key, _entry) = row.map_err(StoreError::database("find purged entries"))?;
                    let (_group, index) = key.value();
                    index
                }
            }
        };
        // A range of `rows` indexes contains at most `rows` rows.
        let last_allowed = first.saturating_add(*rows as u64 - 1);
        let last = upto.min(last_allowed);
        self.log
            .retain_in((group, first)..=(group, last), |_, _| {
                *rows -= 1;
                false
            })
            .map_err(StoreError::database("remove purged entries"))?;
        Ok(last < upto)
    }

    /// Deletes keys from an obsolete version (`generation`) of a group's data, and returns whether
    /// more keys remain to be deleted.
    ///
    /// `rows` is the maximum number of keys to delete, and is reduced by the number that were
    /// deleted.
    fn sweep_generation(
        &mut self,
        group: u64,
        generation: u64,
        rows: &mut usize,
    ) -> Result<bool, StoreError> {
        let start = data_key(group, generation, &[]);
        let end = data_end(group, Some(generation));
        // The first key that this sweep must leave, if there are more than `rows` keys.
        let stop = {
            let mut range = self
                .data
                .range(start.as_slice()..end.as_slice())
                .map_err(StoreError::database("find replaced keys"))?;
            match range.nth(*rows) {
                None => None,
                Some(row) => {
                    let (key, _value) = row.map_err(StoreError::database("find replaced keys"))?;
                    Some(key.value().to_vec())
                }
            }
        };
        let until = stop.as_ref().unwrap_or(&end);
        self.data
            .retain_in(start.as_slice()..until.as_slice(), |_, _| {
                *rows -= 1;
                false
            })
            .map_err(StoreError::database("remove replaced keys"))?;
        Ok(stop.is_some())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use redb::backends::InMemoryBackend;
    use redb::{Database, ReadableDatabase as _, ReadableTableMetadata as _};
    use tokio::sync::{Semaphore, oneshot};

    use super::super::group::Group;
    use super::super::inner::create_tables;
    use super::super::limits::SWEEP_ROWS;
    use super::super::operation::{Operation, Queued};
    use super::super::schema::{DATA, LOG};
    use super::*;

    fn database() -> Database {
        let db = Database::builder()
            .create_with_backend(InMemoryBackend::new())
            .unwrap();
        create_tables(&db).unwrap();
        db
    }

    /// Deletes all rows in `garbage`, using as many transactions as necessary. Returns the number
    /// of rows that each transaction deleted.
    fn sweep_all<const N: usize>(db: &Database, garbage: [Garbage; N]) -> Vec<u64> {
        let mut garbage = VecDeque::from(garbage);
        let mut removed = Vec::new();
        while !garbage.is_empty() {
            let before = rows(db);
            let tx = db.begin_write().unwrap();
            let mut tables = Tables::open(&tx).unwrap();
            tables.sweep(&mut garbage, SWEEP_ROWS).unwrap();
            drop(tables);
            tx.commit().unwrap();
            removed.push(before - rows(db));
        }
        removed
    }

    fn rows(db: &Database) -> u64 {
        let tx = db.begin_read().unwrap();
        tx.open_table(LOG).unwrap().len().unwrap() + tx.open_table(DATA).unwrap().len().unwrap()
    }

    #[test]
    fn only_purged_entries_are_removed_in_bounded_batches() {
        let db = database();
        let limit = SWEEP_ROWS as u64;
        let tx = db.begin_write().unwrap();
        {
            let mut tables = Tables::open(&tx).unwrap();
            for group in [4, 5, 6] {
                for index in 10..10 + limit + 5 {
                    tables.log.insert((group, index), [1].as_slice()).unwrap();
                }
            }
        }
        tx.commit().unwrap();
        let upto = 10 + limit;
        let purged = [Garbage::Log { group: 5, upto }];
        assert_eq!(sweep_all(&db, purged), [limit, 1]);
        assert_eq!(rows(&db), 3 * (limit + 5) - limit - 1);
        assert_eq!(sweep_all(&db, purged), [0]);
        // A commit that finishes one log spends its remaining budget on the next.
        let purged = [4, 5, 6].map(|group| Garbage::Log { group, upto: 11 });
        assert_eq!(sweep_all(&db, purged), [4]);
    }

    #[test]
    fn only_the_replaced_generation_is_removed_in_bounded_batches() {
        let db = database();
        let limit = SWEEP_ROWS as u64;
        let owners = [(5, 0), (5, 1), (5, 2), (6, 1), (u64::MAX, u64::MAX)];
        let tx = db.begin_write().unwrap();
        {
            let mut tables = Tables::open(&tx).unwrap();
            for (group, generation) in owners {
                for key in 0..=limit {
                    let row = data_key(group, generation, &key.to_be_bytes());
                    tables.data.insert(row.as_slice(), [1].as_slice()).unwrap();
                }
                // The key that sorts last: maximum length, all bytes 0xFF.
                let last = data_key(group, generation, &[u8::MAX; 1024]);
                tables.data.insert(last.as_slice(), [1].as_slice()).unwrap();
            }
        }
        tx.commit().unwrap();
        let each = limit + 2;
        let garbage = Garbage::Generation {
            group: 5,
            generation: 1,
        };
        assert_eq!(sweep_all(&db, [garbage]), [limit, 2]);
        assert_eq!(rows(&db), 4 * each);
        let garbage = Garbage::Generation {
            group: u64::MAX,
            generation: u64::MAX,
        };
        assert_eq!(sweep_all(&db, [garbage]), [limit, 2]);
        assert_eq!(rows(&db), 3 * each);
    }

    #[test]
    fn a_recreated_group_keeps_new_entries_at_previously_purged_indexes() {
        let db = database();
        let (group, _) = Group::load(&db, 5, None).unwrap();
        let (done, _erased) = oneshot::channel();
        let place = Arc::new(Semaphore::new(1)).try_acquire_owned();
        let mut erase = Queued {
            group: Arc::new(group),
            operation: Operation::Erase {
                generation: 1,
                done,
            },
            bytes: 0,
            _permit: place.unwrap(),
        };
        // Older garbage is swept first, so the erased group's purge is still queued.
        let purged = [4, 5].map(|group| Garbage::Log { group, upto: 9 });
        let mut garbage = VecDeque::from(purged);
        let tx = db.begin_write().unwrap();
        {
            let mut tables = Tables::open(&tx).unwrap();
            tables.execute(&mut erase, &mut garbage).unwrap();
            tables.log.insert((5, 1), [1].as_slice()).unwrap();
            while !garbage.is_empty() {
                tables.sweep(&mut garbage, SWEEP_ROWS).unwrap();
            }
        }
        tx.commit().unwrap();
        assert_eq!(rows(&db), 1);
    }
}
