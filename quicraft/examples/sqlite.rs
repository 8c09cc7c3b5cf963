//! A replicated SQLite database that continues from its own file after a restart. Run it with
//! `cargo run -p quicraft --example sqlite`. All nodes must use the same version of SQLite.

use std::fs::{self, File};
use std::io::{self, Error, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quicraft::{Bookmark, DurableStateMachine, NodeBuilder, StreamingStateMachine};
use rusqlite::Error::UserFunctionError;
use rusqlite::ErrorCode::{AuthorizationForStatementDenied as Denied, ConstraintViolation};
use rusqlite::ErrorCode::{TooBig, TypeMismatch, Unknown};
use rusqlite::hooks::AuthAction::{Attach, Insert, Pragma, Savepoint, Transaction};
use rusqlite::hooks::Authorization::{Allow, Deny};
use rusqlite::hooks::{AuthContext, Authorization};
use rusqlite::{Connection, MAIN_DB, params_from_iter};

/// The functions whose results would differ between nodes. Pass such values as parameters.
const FORBIDDEN: &str = "random randomblob changes total_changes last_insert_rowid date time \
    datetime julianday unixepoch strftime timediff current_date current_time current_timestamp";

/// Foreign keys are off, because a deferred one would fail the commit of a whole batch.
const SETUP: &str = "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
    PRAGMA foreign_keys = OFF; PRAGMA journal_size_limit = 16777216;
    CREATE TABLE IF NOT EXISTS _bookmarks (number INTEGER PRIMARY KEY, bytes BLOB)";

/// One synchronous write also syncs all earlier commits.
const SYNC: &str =
    "PRAGMA synchronous = FULL; PRAGMA user_version = 0; PRAGMA synchronous = NORMAL";

/// One SQL statement and its parameters.
type Statement = (String, Vec<String>);
/// The number of changed rows, or the reason why the statement has failed.
type Outcome = Result<u64, String>;

struct Database {
    path: PathBuf,
    sql: Mutex<Connection>,
    /// The statements of the open transaction.
    batch: Vec<Statement>,
}

impl Database {
    /// Returns the connection. Callers of `read` must use it only for queries.
    fn sql(&self) -> MutexGuard<'_, Connection> {
        self.sql.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work` in the transaction of the current batch.
    fn write<T>(&self, work: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> io::Result<T> {
        let sql = self.sql();
        if sql.is_autocommit() {
            sql.execute_batch("BEGIN").map_err(Error::other)?;
            // A statement with `OR ROLLBACK` may have undone the earlier ones.
            for statement in &self.batch {
                drop(run(&sql, statement).map_err(Error::other)?);
            }
        }
        work(&sql).map_err(Error::other)
    }
}

/// Runs a statement. The outcome is the same on every node, unlike a full or damaged disk.
fn run(sql: &Connection, (text, parameters): &Statement) -> rusqlite::Result<Outcome> {
    if text.to_lowercase().contains("_bookmarks") {
        return Ok(Err("the table _bookmarks is reserved".to_owned()));
    }
    // A statement must not end the transaction, or depend on one node's files.
    sql.authorizer(Some(|context: AuthContext<'_>| match context.action {
        Transaction { .. } | Savepoint { .. } | Attach { .. } | Pragma { .. } => Deny,
        Insert { .. } if context.database_name == Some("temp") => Deny,
        _ => Allow,
    }))?;
    let before = sql.total_changes();
    let result = sql.execute(text, params_from_iter(parameters));
    sql.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
    let Err(error) = result else {
        return Ok(Ok(sql.total_changes() - before));
    };
    let refusals = [Denied, ConstraintViolation, TypeMismatch, TooBig, Unknown];
    match error.sqlite_error_code() {
        Some(code) if !refusals.contains(&code) => Err(error),
        _ => Ok(Err(error.to_string())),
    }
}

impl StreamingStateMachine for Database {
    type Command = Statement;
    type Response = Outcome;
    type Checkpoint = (Connection, PathBuf);

    fn apply(&mut self, statement: Statement) -> io::Result<Outcome> {
        let outcome = self.write(|sql| run(sql, &statement))?;
        if !self.sql().is_autocommit() {
            self.batch.push(statement);
        }
        Ok(outcome)
    }

    /// A read transaction keeps seeing the database as it is now.
    fn checkpoint(&self) -> io::Result<Self::Checkpoint> {
        let reader = Connection::open(&self.path).map_err(Error::other)?;
        let begun = reader.execute_batch("BEGIN; SELECT 1 FROM _bookmarks WHERE number < 0");
        begun.map_err(Error::other)?;
        Ok((reader, self.path.with_extension("outgoing")))
    }

    fn save((reader, copy): Self::Checkpoint, output: &mut dyn Write) -> io::Result<()> {
        let copied = reader.backup(MAIN_DB, &copy, None).map_err(Error::other);
        let saved = copied.and_then(|()| io::copy(&mut File::open(&copy)?, output));
        let removed = fs::remove_file(copy);
        saved.and(removed)
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let copy = self.path.with_extension("incoming");
        io::copy(input, &mut File::create(&copy)?)?;
        let restored = self.sql().restore(MAIN_DB, &copy, None::<fn(_)>);
        restored.map_err(Error::other)?;
        fs::remove_file(copy)
    }
}

impl DurableStateMachine for Database {
    /// The size of the page cache in KiB.
    type Settings = u32;

    fn open(directory: &Path, cache_kib: &u32) -> io::Result<Self> {
        let path = directory.join("data.sqlite");
        let sql = Connection::open(&path).map_err(Error::other)?;
        let setup = format!("{SETUP}; PRAGMA cache_size = -{cache_kib}");
        sql.execute_batch(&setup).map_err(Error::other)?;
        for name in FORBIDDEN.split_whitespace() {
            let error = move || UserFunctionError(format!("{name}() differs between nodes").into());
            sql.create_scalar_function(name, -1, <_>::default(), move |_| Err::<u8, _>(error()))
                .map_err(Error::other)?;
        }
        let (sql, batch) = (Mutex::new(sql), Vec::new());
        Ok(Self { path, sql, batch })
    }

    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>> {
        let sql = self.sql();
        let query = sql.prepare("SELECT bytes FROM _bookmarks ORDER BY number");
        let rows = query.and_then(|mut query| query.query_map([], |row| row.get(0))?.collect());
        rows.map_err(Error::other)
    }

    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()> {
        let (bytes, replaces) = (bookmark.bytes(), bookmark.replaces_earlier());
        self.write(|sql| {
            sql.execute("DELETE FROM _bookmarks WHERE ?", [replaces])?;
            sql.execute("INSERT INTO _bookmarks VALUES (NULL, ?)", [bytes])?;
            sql.execute_batch("COMMIT")
        })?;
        self.batch.clear();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sql().execute_batch(SYNC).map_err(Error::other)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let declare = |node: NodeBuilder| node.durable_shards::<Database>("sql", 1, 8_192);
    let mut cluster = quicraft::testing::TestCluster::start(3, declare).await?;
    let shard = cluster.node(1).shards::<Database>("sql")?.for_key("");
    let execute = |sql: &str| shard.propose((sql.to_owned(), Vec::new()));
    execute("CREATE TABLE users (id PRIMARY KEY)").await??;
    let insert = |n| execute(&format!("INSERT OR ROLLBACK INTO users VALUES ({n} / 2)"));
    futures_util::future::try_join_all((0..100).map(insert)).await?;
    for refused in ["COMMIT", "UPDATE users SET id = random()"] {
        assert!(execute(refused).await?.is_err());
    }

    // Node 2 continues from its file, and node 4 gets a snapshot.
    cluster.kill(2).await?;
    cluster.restart(2).await?;
    cluster.add_node().await?;
    for node in cluster.nodes() {
        let (shard, query) = (
            node.shards("sql")?.for_key(""),
            "SELECT count(*) FROM users",
        );
        let count = shard.read(|it: &Database| it.sql().query_one(query, [], |row| row.get(0)));
        assert_eq!(count.await?, Ok(50));
    }
    writeln!(io::stdout(), "all four nodes have 50 users")?;
    Ok(cluster.shutdown().await?)
}
