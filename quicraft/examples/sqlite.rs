//! An example of [`DurableStateMachine`]: a replicated SQLite database that continues from its own
//! file after a restart. It is a starting point for your own code, not a SQL product. Run it with
//! `cargo run -p quicraft --example sqlite`. All nodes must use the same version of SQLite.
//!
//! A command is a [`Script`], which runs as one transaction and returns the rows of each statement. A
//! script that fails changes nothing. A query is a script that only reads. A script is refused if it:
//!
//! - Controls transactions, or uses `ATTACH`, `VACUUM`, `ANALYZE`, temporary objects, virtual tables
//!   other than FTS5 and R*Tree, the table `_bookmarks`, or a pragma that does not describe the schema.
//! - Calls `random`, `randomblob` or `total_changes`, even in a default. Pass such values as parameters.
//! - Uses `'now'`, `'localtime'` or `'utc'`. Use `CURRENT_TIMESTAMP`, which is the command's time.
//! - Makes SQLite choose at random, by using the largest row ID or giving six columns the same name.
//! - Declares a deferred foreign key. Other foreign keys are enforced, even by `DROP TABLE`.
//! - Exceeds one of the limits below. Only queries may use `EXPLAIN`.
//!
//! Two rules are not checked. Commands must not read FTS5's internal tables or a view's `table_info`,
//! which may differ between replicas. A script needs disk space for two copies of each page that it
//! changes, and these must fit in the disk's reserve, because a full disk stops the shard.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use quicraft::testing::TestCluster;
use quicraft::{
    Bookmark, Context, Digest, DurableStateMachine, NodeBuilder, Queryable, StreamingStateMachine,
};
use rusqlite::config::DbConfig;
use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{Action, AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::types::{self, ToSqlOutput, ValueRef};
use rusqlite::{Batch, Connection, ErrorCode, OpenFlags, Result, Statement, ffi, params_from_iter};
use serde::{Deserialize, Serialize};

/// The most statements in one script.
const STATEMENTS_MAX: usize = 1_000;
/// The largest row or value, in bytes.
const ROW_BYTES_MAX: i32 = 16 << 20;
/// The largest result of one script, in bytes. Each value counts as its length plus
/// [`VALUE_BYTES`].
const RESULT_BYTES_MAX: usize = 1 << 20;
const VALUE_BYTES: usize = 16;
/// The most steps of SQLite's virtual machine in one script, which take a few seconds. Unlike a
/// timeout, this ends an endless script at the same point on every replica. Only the steps inside FTS5
/// vary slightly, so keep scripts that use it well below the limit.
const STEPS_MAX: u64 = 200_000_000;
/// The number of steps between two checks of that limit.
const STEPS_PER_CHECK: u16 = 100;
/// The initial row limit of a recursive statement, which may store rows without end. If a row exceeds
/// the limit, the script starts again with twice the limit. SQLite does not reliably enforce a limit
/// that is smaller than a page.
const SMALL_ROW_BYTES: i32 = 4 << 10;
/// How many times each step of a recursive statement counts under the initial row limit.
const RECURSIVE_STEP_COST: u32 = 5;
/// Under a higher row limit, each step counts once for every this many bytes of the limit.
const ROW_BYTES_PER_STEP: u32 = 16;
/// The number of free pages that one transaction returns to the disk.
const VACUUM_PAGES: u32 = 256;
/// How much the database may outgrow its file, in bytes. SQLite normally moves the write-ahead log to
/// that file at half of this size.
const UNALLOCATED_BYTES_MAX: u64 = 8 << 20;

/// `auto_vacuum` also gives each table the same root page on every replica.
const SETUP: &str = "PRAGMA auto_vacuum = INCREMENTAL; PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL; PRAGMA foreign_keys = ON; PRAGMA journal_size_limit = 16777216;
    CREATE TABLE IF NOT EXISTS _bookmarks (number INTEGER PRIMARY KEY, bytes BLOB)";

/// Makes a dummy write of `user_version` with a full sync, which also syncs all earlier commits.
const SYNC: &str =
    "PRAGMA synchronous = FULL; PRAGMA user_version = 0; PRAGMA synchronous = NORMAL;
    PRAGMA wal_checkpoint(PASSIVE)";

/// SQL statements, and their parameters. Each statement consumes as many parameters as it has.
pub(crate) type Script = (String, Vec<Value>);
/// The result of each statement, or the reason why the script has failed.
pub(crate) type Outcome = Result<Vec<Rows>, String>;
/// The result of work that can fail on one node only, for example because of its disk.
type Local<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Value {
    Null,
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(Vec<u8>),
}

impl Value {
    pub(crate) fn new(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(number) => Self::Integer(number),
            ValueRef::Real(number) => Self::Real(number),
            ValueRef::Text(text) => Self::Text(String::from_utf8_lossy(text).into_owned()),
            ValueRef::Blob(bytes) => Self::Blob(bytes.to_vec()),
        }
    }

    fn to_sql(&self) -> ToSqlOutput<'_> {
        ToSqlOutput::Borrowed(match self {
            Self::Null => ValueRef::Null,
            Self::Integer(number) => ValueRef::Integer(*number),
            Self::Real(number) => ValueRef::Real(*number),
            Self::Text(text) => ValueRef::Text(text.as_bytes()),
            Self::Blob(bytes) => ValueRef::Blob(bytes),
        })
    }
}

/// The result of one statement.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Rows {
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<Vec<Value>>,
    /// The number of rows that the statement has inserted, updated or deleted.
    pub(crate) changed: u64,
}

/// What SQLite's callbacks know about the running script.
#[derive(Default)]
struct Progress {
    /// The row limit of recursive statements, or 0 between scripts.
    row_bytes: i32,
    /// The command's time, in Unix seconds. A query has none.
    time: Option<i64>,
    steps: u64,
    /// How many times each step of the current statement counts.
    step_cost: u32,
    has_last_id: bool,
    is_recursive: bool,
    /// The tables that the current statement creates or alters.
    tables: Vec<String>,
}

impl Progress {
    fn is_in_script(&self) -> bool {
        self.row_bytes != 0
    }

    /// Sets the cost of the current statement's steps, and returns its row limit. See [`SMALL_ROW_BYTES`].
    fn begin_statement(&mut self) -> i32 {
        if !self.is_recursive {
            self.step_cost = 1;
            return ROW_BYTES_MAX;
        }
        let is_first_attempt = self.row_bytes == SMALL_ROW_BYTES;
        self.step_cost = if is_first_attempt {
            RECURSIVE_STEP_COST
        } else {
            self.row_bytes.cast_unsigned() / ROW_BYTES_PER_STEP
        };
        self.row_bytes
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn refusal(reason: impl Into<String>) -> rusqlite::Error {
    let error = ffi::Error::new(ffi::SQLITE_ERROR);
    rusqlite::Error::SqliteFailure(error, Some(reason.into()))
}

/// Returns the error's text if every replica gets the same error. Otherwise returns `Err`, because
/// the failure may be local to this node.
fn explain(error: rusqlite::Error) -> Result<String> {
    use ErrorCode::{AuthorizationForStatementDenied, ConstraintViolation, DatabaseLocked};
    use ErrorCode::{OperationInterrupted, ParameterOutOfRange, TooBig, TypeMismatch, Unknown};

    let failure = match &error {
        rusqlite::Error::SqliteFailure(failure, _) => failure,
        // Return only the message, because the complete error would repeat the script.
        rusqlite::Error::SqlInputError { msg, .. } => return Ok(msg.clone()),
        _ => return Ok(error.to_string()),
    };
    match failure.code {
        OperationInterrupted => Ok("the script takes too many steps".to_owned()),
        AuthorizationForStatementDenied => Ok(format!("{error} in a replicated database")),
        ConstraintViolation | DatabaseLocked | ParameterOutOfRange | TooBig | TypeMismatch
        | Unknown => Ok(error.to_string()),
        // FTS5 reports this if an index does not match its external content.
        _ if failure.extended_code == ffi::SQLITE_CORRUPT_VTAB => Ok(error.to_string()),
        _ => Err(error),
    }
}

/// Returns whether an action has the same effect on every replica.
fn is_allowed(context: &AuthContext<'_>) -> bool {
    use AuthAction as A;

    // Virtual tables and `ALTER TABLE` use the last three themselves.
    const PRAGMAS: &[&str] = &[
        "table_info",
        "table_xinfo",
        "index_list",
        "index_info",
        "index_xinfo",
        "foreign_key_list",
        "quick_check",
        "page_size",
        "data_version",
    ];
    const MODULES: &[&str] = &["fts5", "fts5vocab", "rtree"];
    const LOCAL_TABLES: &[&str] = &["dbstat", "pragma_data_version"];

    let is_in =
        |list: &[&str], name: &str| list.iter().any(|entry| entry.eq_ignore_ascii_case(name));
    match context.action {
        A::Transaction { .. } | A::Savepoint { .. } | A::Attach { .. } | A::Analyze { .. } => false,
        A::Unknown { .. } | A::CreateTempTrigger { .. } => false,
        A::Insert { .. } if context.database_name == Some("temp") => false,
        A::Pragma { pragma_name, .. } => is_in(PRAGMAS, pragma_name),
        A::CreateVtable { module_name, .. } => is_in(MODULES, module_name),
        A::Read { table_name, .. } => !is_in(LOCAL_TABLES, table_name),
        _ => true,
    }
}

/// Replaces the functions whose results would differ between replicas.
fn replace_functions(sql: &Connection, progress: &Arc<Mutex<Progress>>) -> Result<()> {
    const ANY_ARGUMENTS: i32 = -1;

    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    for name in ["random", "randomblob", "total_changes", "fts3_tokenizer"] {
        sql.create_scalar_function(name, ANY_ARGUMENTS, flags, move |_| -> Result<u8> {
            Err(refusal(format!("{name}() differs between replicas")))
        })?;
    }

    // This connection still has the original functions.
    let original = Arc::new(Mutex::new(Connection::open_in_memory()?));
    for (unit, format) in [("date", "%F"), ("time", "%T"), ("timestamp", "%F %T")] {
        let original = Arc::clone(&original);
        let progress = Arc::clone(progress);
        sql.create_scalar_function(&*format!("current_{unit}"), 0, flags, move |_| {
            // A query uses the node's clock.
            let query = "SELECT strftime(?, ifnull(?, unixepoch()), 'unixepoch')";
            let arguments = (format, lock(&progress).time);
            lock(&original).query_one(query, arguments, |row| row.get::<_, String>(0))
        })?;
    }

    for name in [
        "date",
        "time",
        "datetime",
        "julianday",
        "unixepoch",
        "strftime",
        "timediff",
    ] {
        let original = Arc::clone(&original);
        let flags = flags | FunctionFlags::SQLITE_DETERMINISTIC;
        sql.create_scalar_function(name, ANY_ARGUMENTS, flags, move |call| {
            let arguments: Vec<_> = (0..call.len()).map(|index| call.get_raw(index)).collect();
            if uses_clock(name, &arguments) {
                return Err(refusal(format!(
                    "{name}() must not use a node's clock or time zone; pass it CURRENT_TIMESTAMP"
                )));
            }

            let placeholders = vec!["?"; arguments.len()].join(", ");
            let query = format!("SELECT {name}({placeholders})");
            let arguments = params_from_iter(arguments.into_iter().map(ToSqlOutput::Borrowed));
            lock(&original).query_one(&query, arguments, |row| row.get::<_, types::Value>(0))
        })?;
    }
    Ok(())
}

/// Returns whether a call of the date function `name` would use the clock or the time zone.
fn uses_clock(name: &str, arguments: &[ValueRef<'_>]) -> bool {
    // The times come first, except after the format of `strftime`. Modifiers follow them.
    let first_time = if name == "strftime" { 1 } else { 0 };
    let time_count = if name == "timediff" { 2 } else { 1 };
    // A missing time means the current one.
    if arguments.len() <= first_time {
        return true;
    }

    arguments[first_time..]
        .iter()
        .enumerate()
        .any(|(index, value)| {
            let text = value.as_bytes().unwrap_or_default().to_ascii_lowercase();
            let is_time = index < time_count;
            text.starts_with(b"now")
                || text.starts_with(b"localtime")
                || text.starts_with(b"utc")
                || (is_time && text.starts_with(b"subsec"))
        })
}

/// Refuses a table with a deferred foreign key, a default that fails or a random column name.
fn check_table(sql: &Connection, table: &str) -> Result<()> {
    // Refuse deferred foreign keys, because a violation would fail the commit of the whole batch.
    let deferred = "SELECT 1 FROM sqlite_master
        WHERE name = ? AND sql LIKE '%REFERENCES%DEFERRABLE%INITIALLY%DEFERRED%'";
    if sql.prepare(deferred)?.exists([table])? {
        return Err(refusal("a foreign key cannot be INITIALLY DEFERRED"));
    }

    let mut has_five_duplicates = false;
    sql.pragma(None, "table_xinfo", table, |column| {
        // SQLite names the first four duplicates `id:1` to `id:4`, and gives later ones random numbers.
        let name: String = column.get("name")?;
        let number: Option<u32> = name
            .rsplit_once(':')
            .and_then(|(_, suffix)| suffix.parse().ok());
        if has_five_duplicates && number.is_some_and(|number| number > 4) {
            return Err(refusal("six columns have the same name; rename them"));
        }
        if number == Some(4) {
            has_five_duplicates = true;
        }

        // A default that calls a function is tried out, which fails if the function is refused.
        let default: Option<String> = column.get("dflt_value")?;
        if let Some(default) = default
            && default.contains('(')
        {
            sql.execute_batch(&format!("SELECT {default}"))?;
        }
        Ok(())
    })
}

/// Installs the callbacks that restrict scripts and record their progress.
fn watch_scripts(sql: &Connection, shared: &Arc<Mutex<Progress>>) -> Result<()> {
    let progress = Arc::clone(shared);
    sql.authorizer(Some(move |context: AuthContext<'_>| {
        let mut progress = lock(&progress);
        if !progress.is_in_script() {
            return Authorization::Allow;
        }
        if !is_allowed(&context) {
            return Authorization::Deny;
        }

        match context.action {
            AuthAction::Recursive => progress.is_recursive = true,
            AuthAction::CreateTable { table_name } | AuthAction::AlterTable { table_name, .. } => {
                progress.tables.push(table_name.to_owned());
            }
            _ => {}
        }
        Authorization::Allow
    }))?;

    let progress = Arc::clone(shared);
    sql.update_hook(Some(move |_: Action, _: &str, _: &str, id: i64| {
        let mut progress = lock(&progress);
        if id == i64::MAX {
            progress.has_last_id = true;
        }
    }))?;

    let progress = Arc::clone(shared);
    // SQLite interrupts the script once this returns `true`.
    let count_steps = move || {
        let mut progress = lock(&progress);
        progress.steps += u64::from(STEPS_PER_CHECK) * u64::from(progress.step_cost);
        progress.steps > STEPS_MAX
    };
    sql.progress_handler(STEPS_PER_CHECK.into(), Some(count_steps))
}

/// Runs the statements of a script. The caller must undo a script that fails.
fn run(sql: &Connection, (text, values): &Script, progress: &Mutex<Progress>) -> Result<Vec<Rows>> {
    if text.contains('\0') {
        return Err(refusal("the script contains a NUL character"));
    }
    // Search the text for the reserved name, because SQLite does not call the authorizer before it
    // copies a whole table.
    let mut words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    if words.any(|word| word.eq_ignore_ascii_case("_bookmarks")) {
        return Err(refusal("the name _bookmarks is reserved"));
    }

    let is_query = lock(progress).time.is_none();
    let mut statements = Batch::new(sql, text);
    let mut parameters = values.iter();
    let mut results = Vec::new();
    let mut room = RESULT_BYTES_MAX;
    while let Some(mut statement) = statements.next()? {
        if results.len() == STATEMENTS_MAX {
            return Err(refusal(format!("more than {STATEMENTS_MAX} statements")));
        }
        if is_query && !statement.readonly() {
            return Err(refusal("a query cannot change the database"));
        }
        let is_local = statement.is_explain() != 0 || statement.column_names() == ["data_version"];
        if is_local && !is_query {
            return Err(refusal("the result differs between replicas; use a query"));
        }

        for index in 1..=statement.parameter_count() {
            let Some(parameter) = parameters.next() else {
                return Err(refusal("the script has too few parameters"));
            };
            statement.raw_bind_parameter(index, parameter.to_sql())?;
        }

        let row_bytes = lock(progress).begin_statement();
        sql.set_limit(Limit::SQLITE_LIMIT_LENGTH, row_bytes)?;
        let before = sql.total_changes();
        let mut rows = collect(&mut statement, &mut room)?;
        if !statement.readonly() && sql.total_changes() != before {
            rows.changed = sql.changes();
        }

        let tables = std::mem::take(&mut lock(progress).tables);
        for table in &tables {
            check_table(sql, table)?;
        }
        sql.set_limit(Limit::SQLITE_LIMIT_LENGTH, i32::MAX)?;
        lock(progress).is_recursive = false;
        results.push(rows);
    }

    if parameters.next().is_some() {
        return Err(refusal("the script has too many parameters"));
    }
    Ok(results)
}

/// Runs a statement, and subtracts the size of its result from `room`.
fn collect(statement: &mut Statement<'_>, room: &mut usize) -> Result<Rows> {
    let mut result = Rows::default();
    for name in statement.column_names() {
        reserve(room, name.len())?;
        result.columns.push(name.to_owned());
    }

    let mut rows = statement.raw_query();
    while let Some(row) = rows.next()? {
        let mut values = Vec::with_capacity(result.columns.len());
        for index in 0..result.columns.len() {
            let value = row.get_ref(index)?;
            reserve(room, value.as_bytes().unwrap_or_default().len())?;
            values.push(Value::new(value));
        }
        result.rows.push(values);
    }
    Ok(result)
}

/// Subtracts the size of a value with `bytes` bytes from the `room` that a result has left.
fn reserve(room: &mut usize, bytes: usize) -> Result<()> {
    let size = VALUE_BYTES + bytes;
    if size > *room {
        return Err(refusal(format!(
            "the result exceeds {RESULT_BYTES_MAX} bytes"
        )));
    }
    *room -= size;
    Ok(())
}

/// Writes the schema and the rows of all tables. The files themselves differ between replicas.
fn write_contents(sql: &Connection, output: &mut dyn Write) -> Local<()> {
    // Check for damaged pages first, because the queries below would not notice a damaged index.
    let mut damaged = sql.prepare("SELECT name FROM dbstat WHERE pagetype = 'corrupted'")?;
    if let Some(row) = damaged.raw_query().next()? {
        let name: String = row.get(0)?;
        return Err(format!("{name} has a damaged page").into());
    }

    let mut queries = vec!["SELECT name, sql FROM sqlite_master ORDER BY name, type".to_owned()];
    // FTS5 keeps its index in the shadow tables `*_data` and `*_idx`, which may differ between replicas.
    let mut tables = sql.prepare(
        "SELECT name, wr FROM pragma_table_list
        WHERE schema = 'main' AND name NOT IN ('_bookmarks', 'sqlite_schema')
            AND (type = 'table' OR (type = 'shadow' AND name NOT GLOB '*_data' AND name NOT GLOB '*_idx'))
        ORDER BY name",
    )?;
    let mut tables = tables.raw_query();
    while let Some(table) = tables.next()? {
        let name: String = table.get("name")?;
        let is_without_rowid: bool = table.get("wr")?;
        let columns = if is_without_rowid { "*" } else { "_rowid_, *" };
        let escaped_name = name.replace('"', "\"\"");
        queries.push(format!(
            r#"SELECT {columns} FROM "{escaped_name}" NOT INDEXED"#
        ));
    }

    for query in queries {
        output.write_all(query.as_bytes())?;
        let mut statement = sql.prepare(&query)?;
        let columns = statement.column_count();
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next()? {
            for index in 0..columns {
                write_value(row.get_ref(index)?, output)?;
            }
        }
    }
    Ok(())
}

/// Writes a tag for the type of `value`, its number or its length, and its bytes if it has any.
fn write_value(value: ValueRef<'_>, output: &mut dyn Write) -> io::Result<()> {
    let mut write = |tag: u8, number: u64, bytes: &[u8]| {
        output.write_all(&[tag])?;
        output.write_all(&number.to_le_bytes())?;
        output.write_all(bytes)
    };
    match value {
        ValueRef::Null => write(0, 0, &[]),
        ValueRef::Integer(number) => write(1, number.cast_unsigned(), &[]),
        ValueRef::Real(number) => write(2, number.to_bits(), &[]),
        ValueRef::Text(text) => write(3, text.len() as u64, text),
        ValueRef::Blob(bytes) => write(4, bytes.len() as u64, bytes),
    }
}

/// Returns the size of the database, including the new pages that are still in the write-ahead log.
fn database_bytes(sql: &Connection) -> Result<u64> {
    let pages: u32 = sql.query_one("PRAGMA page_count", [], |row| row.get(0))?;
    let page_bytes: u32 = sql.query_one("PRAGMA page_size", [], |row| row.get(0))?;
    Ok(u64::from(pages) * u64::from(page_bytes))
}

/// Moves the write-ahead log to the database file. Returns 0, or the log's size if a reader prevents that.
fn move_wal(sql: &Connection) -> Result<u64> {
    let page_bytes: u32 = sql.query_one("PRAGMA page_size", [], |row| row.get(0))?;
    let (frames, moved_frames): (u32, u32) =
        sql.query_one("PRAGMA wal_checkpoint(PASSIVE)", [], |row| {
            Ok((row.get(1)?, row.get(2)?))
        })?;
    if moved_frames >= frames {
        return Ok(0);
    }
    // The log has a header of 32 bytes, and each frame one of 24.
    Ok(32 + u64::from(frames) * u64::from(24 + page_bytes))
}

/// Replaces the contents of a file, and syncs every 16 MiB, because one large sync would delay the
/// Raft log.
fn write_file(path: &Path, mut input: impl Read) -> io::Result<()> {
    let mut file = io::BufWriter::with_capacity(1 << 20, File::create(path)?);
    while io::copy(&mut input.by_ref().take(16 << 20), &mut file)? > 0 {
        file.flush()?;
        file.get_ref().sync_data()?;
    }
    Ok(())
}

fn is_disk_full(outcome: &Result<Outcome>) -> bool {
    outcome
        .as_ref()
        .is_err_and(|error| error.sqlite_error_code() == Some(ErrorCode::DiskFull))
}

/// Returns whether a statement is empty, or has one of these forms:
///
/// - `DELETE FROM t WHERE id = 7`, or the same with `rowid`.
/// - `DELETE FROM t WHERE id IN (SELECT ... LIMIT 250)`, with a limit of at most 250 rows.
fn is_small_delete(statement: &str) -> bool {
    // Make `=` a word of its own, and separate the limit from its closing parenthesis.
    let spaced = statement
        .to_lowercase()
        .replace('=', " = ")
        .replace(')', " ");
    let words: Vec<_> = spaced.split_whitespace().collect();
    match words[..] {
        [] | ["delete", "from", _, "where", "id" | "rowid", "=", _] => true,
        ["delete", .., "limit", rows] => rows.parse::<u16>().is_ok_and(|rows| rows <= 250),
        _ => false,
    }
}

fn connect(path: &Path, cache_kib: u32, progress: &Arc<Mutex<Progress>>) -> Result<Connection> {
    let sql = Connection::open(path)?;
    // This setting applies to the whole process, so it names the directory that holds all shards.
    let directory = path.ancestors().nth(2).and_then(Path::to_str);
    sql.pragma_update(None, "temp_store_directory", directory.unwrap_or_default())?;
    sql.execute_batch(&format!("{SETUP}; PRAGMA cache_size = -{cache_kib}"))?;
    sql.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    replace_functions(&sql, progress)?;
    watch_scripts(&sql, progress)?;
    Ok(sql)
}

pub(crate) struct Database {
    sql: Mutex<Connection>,
    path: PathBuf,
    /// The database file. Closing any handle to it would release SQLite's locks, so this one stays
    /// open for longer than the connection.
    file: Arc<Mutex<File>>,
    /// A second handle that appends to the database file, because a copy locks `file` for a long time.
    file_end: File,
    cache_kib: u32,
    progress: Arc<Mutex<Progress>>,
    /// The scripts that have succeeded in the open transaction, with their times.
    batch: Vec<(Script, i64)>,
}

/// The files of a database, which a read transaction keeps consistent.
pub(crate) struct Checkpoint {
    _reader: Connection,
    /// The part of the write-ahead log that the transaction sees.
    wal: io::Take<File>,
    file: Arc<Mutex<File>>,
    /// The size of the database in the transaction. The file may grow beyond it.
    database_bytes: u64,
}

impl Database {
    /// Returns the connection. Callers of `Shard::read` must use it only for queries.
    pub(crate) fn sql(&self) -> MutexGuard<'_, Connection> {
        lock(&self.sql)
    }

    /// Returns a connection that keeps seeing the database as it is now.
    fn reader(&self) -> Result<Connection> {
        let reader = Connection::open_with_flags(&self.path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        // `BEGIN` alone takes no snapshot, so also run a query that finds nothing.
        reader.execute_batch("BEGIN; SELECT 1 FROM _bookmarks WHERE number < 0")?;
        Ok(reader)
    }

    /// Opens the transaction of the current batch, unless it is open.
    fn begin(&self, sql: &Connection) -> Local<()> {
        if sql.is_autocommit() {
            sql.execute_batch("BEGIN")?;
            // Run the batch's earlier scripts again, because some failures, such as that of
            // `INSERT OR ROLLBACK`, roll back the whole transaction.
            for (script, time) in &self.batch {
                self.execute(sql, script, Some(*time))??;
            }
        }
        Ok(())
    }

    /// Runs a script, and undoes it if it fails. A script without a `time` is a query.
    fn execute(&self, sql: &Connection, script: &Script, time: Option<i64>) -> Result<Outcome> {
        let mut row_bytes = SMALL_ROW_BYTES;
        loop {
            sql.execute_batch("SAVEPOINT script")?;
            if time.is_some() {
                // The write resets `last_insert_rowid()` and `changes()`, which differ after a restart.
                sql.execute_batch("REPLACE INTO _bookmarks VALUES (0, NULL)")?;
            }

            lock(&self.progress).time = time;
            lock(&self.progress).row_bytes = row_bytes;
            let mut results = run(sql, script, &self.progress);
            let progress = std::mem::take(&mut *lock(&self.progress));
            sql.set_limit(Limit::SQLITE_LIMIT_LENGTH, i32::MAX)?;

            // Refuse a script that has used the largest row ID. SQLite then chooses row IDs at
            // random, so the rest of the script may have depended on a random ID.
            if progress.has_last_id {
                results = Err(refusal("the largest row ID is reserved"));
            }
            let error = match results {
                Err(error) => error,
                Ok(results) => {
                    // The pragma makes SQLite forget violations of deferred foreign keys, which an
                    // older database may still declare.
                    sql.execute_batch("RELEASE script; PRAGMA defer_foreign_keys = OFF")?;
                    return Ok(Ok(results));
                }
            };
            if !sql.is_autocommit() {
                sql.execute_batch("ROLLBACK TO script; RELEASE script")?;
            }

            // A recursive statement whose row was too big starts again with a higher limit.
            let is_too_big = error.sqlite_error_code() == Some(ErrorCode::TooBig);
            let can_retry = is_too_big && progress.is_recursive && row_bytes != ROW_BYTES_MAX;
            if !can_retry {
                let reason = explain(error)?;
                return Ok(Err(reason));
            }
            row_bytes *= 2;
        }
    }

    fn apply_script(&self, script: &Script, time: i64) -> Local<Outcome> {
        let sql = self.sql();
        self.begin(&sql)?;
        let outcome = self.execute(&sql, script, Some(time));
        if !is_disk_full(&outcome) {
            return Ok(outcome?);
        }

        // SQLite reports an exhausted `AUTOINCREMENT` counter as a full disk. To tell them apart, the
        // script runs again without writing to the disk.
        if !sql.is_autocommit() {
            sql.execute_batch("ROLLBACK")?;
        }
        let trial = connect(&self.path, self.cache_kib, &self.progress)?;
        trial.execute_batch("PRAGMA cache_spill = OFF; PRAGMA temp_store = MEMORY")?;
        self.begin(&trial)?;

        let (text, _) = script;
        let creates_counter = text.to_ascii_uppercase().contains("AUTOINCREMENT");
        let has_counter = creates_counter || trial.table_exists(None, "sqlite_sequence")?;
        if has_counter && is_disk_full(&self.execute(&trial, script, Some(time))) {
            return Ok(Err("an AUTOINCREMENT counter has no values left".into()));
        }
        Ok(outcome?)
    }

    fn read_bookmarks(&self) -> Result<Vec<Vec<u8>>> {
        let sql = self.sql();
        let mut query =
            sql.prepare("SELECT bytes FROM _bookmarks WHERE number > 0 ORDER BY number")?;
        query.query_map([], |row| row.get(0))?.collect()
    }

    /// Commits the transaction of the current batch together with `bookmark`.
    fn commit_batch(&self, bookmark: &Bookmark) -> Local<()> {
        let sql = self.sql();
        self.begin(&sql)?;
        if bookmark.replaces_earlier() {
            sql.execute("DELETE FROM _bookmarks", [])?;
        }
        sql.execute(
            "INSERT INTO _bookmarks VALUES (NULL, ?)",
            [bookmark.bytes()],
        )?;
        sql.execute_batch("COMMIT")?;

        // Shrinking the file moves pages through the write-ahead log, which must stay small.
        let free_pages: u32 = sql.query_one("PRAGMA freelist_count", [], |row| row.get(0))?;
        for _ in 0..free_pages / VACUUM_PAGES {
            if move_wal(&sql)? > 0 {
                break;
            }
            sql.pragma(None, "incremental_vacuum", VACUUM_PAGES, |_| Ok(()))?;
        }
        self.allocate_new_pages(&sql)
    }

    /// Appends zeros to the database file in place of the new pages that wait in the write-ahead log.
    ///
    /// The log cannot move while a digest or a copy reads the database, which may take minutes. Its
    /// new pages then need their space a second time when the log moves. Allocating that space now lets
    /// the node refuse writes in time. SQLite ignores the zeros, and later overwrites or truncates them.
    fn allocate_new_pages(&self, sql: &Connection) -> Local<()> {
        if self.unallocated_bytes(sql)? <= UNALLOCATED_BYTES_MAX {
            return Ok(());
        }
        let wal_bytes = move_wal(sql)?;
        let missing_bytes = self.unallocated_bytes(sql)?;
        // If more is missing than the log holds, the file has been truncated. Zeros would keep SQLite
        // from reporting that.
        if missing_bytes <= wal_bytes {
            io::copy(&mut io::repeat(0).take(missing_bytes), &mut &self.file_end)?;
        }
        Ok(())
    }

    /// Returns how much larger the database is than its file.
    fn unallocated_bytes(&self, sql: &Connection) -> Local<u64> {
        let file_bytes = self.file_end.metadata()?.len();
        Ok(database_bytes(sql)?.saturating_sub(file_bytes))
    }
}

impl StreamingStateMachine for Database {
    type Command = Script;
    type Response = Outcome;
    type Checkpoint = Checkpoint;

    fn apply_with_context(&mut self, script: Script, context: &Context) -> io::Result<Outcome> {
        let since_epoch = context
            .time()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let time = since_epoch.as_secs().cast_signed();
        let outcome = self.apply_script(&script, time).map_err(io::Error::other)?;
        if outcome.is_ok() {
            self.batch.push((script, time));
        }
        Ok(outcome)
    }

    /// Accepts deletes of one ID or of at most 250 rows. Their triggers are not considered, because
    /// the script's text does not show them.
    fn frees_space((text, _): &Script) -> bool {
        text.split(';').all(is_small_delete)
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        let reader = self.reader().map_err(io::Error::other)?;
        let write =
            move |output: &mut dyn Write| write_contents(&reader, output).map_err(io::Error::other);
        Ok(Some(Digest::of_stream(write)))
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        // If all frames have moved to the database file, the reader keeps that file unchanged.
        // Otherwise the reader keeps the frames in the write-ahead log, and they cover every page
        // of the database file that may still change.
        let sql = self.sql();
        let wal_bytes = move_wal(&sql).map_err(io::Error::other)?;
        Ok(Checkpoint {
            _reader: self.reader().map_err(io::Error::other)?,
            wal: File::open(self.path.with_extension("sqlite-wal"))?.take(wal_bytes),
            file: Arc::clone(&self.file),
            database_bytes: database_bytes(&sql).map_err(io::Error::other)?,
        })
    }

    /// Streams the files themselves, which needs no temporary copy.
    fn save(mut checkpoint: Checkpoint, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&checkpoint.wal.limit().to_le_bytes())?;
        io::copy(&mut checkpoint.wal, output)?;
        let mut file = lock(&checkpoint.file);
        file.rewind()?;
        let pages = (&*file).take(checkpoint.database_bytes);
        io::copy(&mut io::BufReader::with_capacity(1 << 20, pages), output)?;
        Ok(())
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        // This closes the old connection while its files are replaced.
        *self.sql() = Connection::open_in_memory().map_err(io::Error::other)?;

        let mut wal_bytes = [0; 8];
        input.read_exact(&mut wal_bytes)?;
        let wal = (&mut *input).take(u64::from_le_bytes(wal_bytes));
        write_file(&self.path.with_extension("sqlite-wal"), wal)?;
        write_file(&self.path, input)?;

        let sql = connect(&self.path, self.cache_kib, &self.progress).map_err(io::Error::other)?;
        *self.sql() = sql;
        Ok(())
    }
}

impl DurableStateMachine for Database {
    /// The size of the page cache in KiB.
    type Settings = u32;

    fn open(directory: &Path, &cache_kib: &u32) -> io::Result<Self> {
        let path = directory.join("data.sqlite");
        let progress = Arc::default();
        let sql = connect(&path, cache_kib, &progress).map_err(io::Error::other)?;
        Ok(Self {
            sql: Mutex::new(sql),
            file: Arc::new(Mutex::new(File::open(&path)?)),
            file_end: File::options().append(true).open(&path)?,
            path,
            cache_kib,
            progress,
            batch: Vec::new(),
        })
    }

    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>> {
        self.read_bookmarks().map_err(io::Error::other)
    }

    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()> {
        self.commit_batch(bookmark).map_err(io::Error::other)?;
        self.batch.clear();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sql().execute_batch(SYNC).map_err(io::Error::other)
    }
}

// Unlike the closure of `Shard::read`, a query also works on a node that has no replica.
impl Queryable for Database {
    type Query = Script;
    type Output = Outcome;

    fn query(&self, script: &Script) -> Outcome {
        match self.execute(&self.sql(), script, None) {
            Ok(outcome) => outcome,
            Err(error) => Err(error.to_string()),
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut cluster = TestCluster::start(4, |node: NodeBuilder| {
        let cache_kib = 8_192;
        node.durable_shards::<Database>("sql", 1, cache_kib)
            .queries::<Database>()
            .replicas("sql", 3)
    })
    .await?;
    let shard = cluster.node(1).shards::<Database>("sql")?.for_key("");
    let schema = "CREATE TABLE accounts (name TEXT PRIMARY KEY, balance CHECK (balance >= 0));
        INSERT INTO accounts VALUES ('rent', 100), ('food', 0)";
    shard.propose((schema.to_owned(), Vec::new())).await??;

    // The second transfer fails as a whole, although its first statement succeeds.
    let statements = "UPDATE accounts SET balance = balance + ? WHERE name = 'food';
        UPDATE accounts SET balance = balance - ? WHERE name = 'rent' RETURNING balance";
    let transfer = (statements.to_owned(), vec![Value::Integer(70); 2]);
    let results = shard.propose(transfer.clone()).await??;
    assert_eq!(results[1].rows, [[Value::Integer(30)]]);
    let outcome = shard.propose(transfer).await?;
    assert!(outcome.is_err());

    cluster.kill(2).await?;
    cluster.restart(2).await?;
    let total = ("SELECT sum(balance) FROM accounts".to_owned(), Vec::new());
    let results = shard.query(total).await??;
    assert_eq!(results[0].rows, [[Value::Integer(100)]]);
    cluster.compare_replicas().await?;
    writeln!(io::stdout(), "the total balance is still 100")?;
    Ok(cluster.shutdown().await?)
}
