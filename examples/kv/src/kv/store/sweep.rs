//! Deletes obsolete rows from the database: old versions (generations) of a group's data.
//!
//! Readers stop seeing these rows as soon as the new generation is recorded. Later
//! commits then delete the rows a few at a time. After a crash, the store finds the remaining rows
//! when it is opened.

use std::collections::VecDeque;

use redb::ReadableTable as _;

use super::error::StoreError;
use super::schema::{data_end, data_key};
use super::tables::Tables;

/// All keys and values in one obsolete version (`generation`) of a group's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Garbage {
    pub(super) group: u64,
    pub(super) generation: u64,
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
            && let Some(&Garbage { group, generation }) = garbage.front()
        {
            let has_rows_left = self.sweep_generation(group, generation, &mut rows)?;
            if !has_rows_left {
                garbage.pop_front();
            }
        }
        Ok(())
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

    use redb::backends::InMemoryBackend;
    use redb::{Database, ReadableDatabase as _, ReadableTableMetadata as _};

    use super::super::inner::create_tables;
    use super::super::limits::SWEEP_ROWS;
    use super::super::schema::DATA;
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
        tx.open_table(DATA).unwrap().len().unwrap()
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
        let garbage = Garbage {
            group: 5,
            generation: 1,
        };
        assert_eq!(sweep_all(&db, [garbage]), [limit, 2]);
        assert_eq!(rows(&db), 4 * each);
        let garbage = Garbage {
            group: u64::MAX,
            generation: u64::MAX,
        };
        assert_eq!(sweep_all(&db, [garbage]), [limit, 2]);
        assert_eq!(rows(&db), 3 * each);
    }
}
