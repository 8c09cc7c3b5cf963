//! A replicated SQLite database that continues from its own file after a restart. Run it with
//! `cargo run -p quicraft --example sqlite`. All nodes must use the same version of SQLite.
//!
//! A command is a [`Script`], which runs as one transaction and returns the rows of each statement. A
//! script that fails changes nothing. A query is a script that only reads.
//!
//! Every replica must get the same result, so a script is refused if it:
//!
//! - Controls transactions, or uses `ATTACH`, `VACUUM`, `ANALYZE`, temporary objects, virtual tables
//!   other than FTS5 and R*Tree, the table `_bookmarks`, or a pragma that does not describe the schema.
//! - Calls `random`, `randomblob` or `total_changes`. Pass such values as parameters.
//! - Uses `'now'`, `'localtime'` or `'utc'`. Use `CURRENT_TIMESTAMP`, which is the command's time.
//! - Uses the largest row ID, after which SQLite would choose row IDs at random.
//! - Exceeds one of the limits below.
//!
//! Only queries may use `EXPLAIN` and `sqlite_master.rootpage`. Commands must not read the internal
//! tables of FTS5, whose layout may differ between replicas. Foreign keys are not enforced, because
//! a deferred one would fail the commit of a whole batch. A single script must not write more than
//! the disk's reserve, because a full disk stops the shard on that node.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use quicraft::{
    Bookmark, Context, Digest, DurableStateMachine, NodeBuilder, Queryable, StreamingStateMachine,
};
use rusqlite::config::DbConfig;
use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{Action, AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Batch, Connection, ErrorCode, OpenFlags, Statement, ffi, params_from_iter};
use serde::{Deserialize, Serialize};

/// The most statements in one script.
const STATEMENTS_MAX: usize = 1_000;
/// The largest row or value, in bytes.
const ROW_BYTES_MAX: i32 = 16 << 20;
/// The largest result of one script, in bytes. Each value counts as [`VALUE_BYTES`] more than it has.
const RESULT_BYTES_MAX: usize = 1 << 20;
const VALUE_BYTES: usize = 16;
/// The most steps of SQLite's virtual machine in one script, which take a few seconds. Unlike a
/// timeout, this ends an endless script at the same point on every replica. Only the steps inside FTS5
/// vary slightly, so keep scripts that use it well below the limit.
const STEPS_MAX: u32 = 200_000_000;
/// The number of steps between two checks of that limit.
const STEPS_PER_CHECK: u16 = 10_000;

/// The number of bytes after which a file that is being loaded is synced. One large sync would delay
/// the log.
const SYNC_BYTES: u64 = 16 << 20;

/// `auto_vacuum` returns the space of deleted rows to the disk.
const SETUP: &str = "PRAGMA auto_vacuum = FULL; PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL; PRAGMA foreign_keys = OFF; PRAGMA journal_size_limit = 16777216;
    CREATE TABLE IF NOT EXISTS _bookmarks (number INTEGER PRIMARY KEY, bytes BLOB)";

/// One synchronous write also syncs all earlier commits.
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn unix_seconds(time: SystemTime) -> u64 {
    let elapsed = time.duration_since(SystemTime::UNIX_EPOCH);
    elapsed.unwrap_or_default().as_secs()
}

fn refusal(reason: impl Into<String>) -> rusqlite::Error {
    let error = ffi::Error::new(ffi::SQLITE_ERROR);
    rusqlite::Error::SqliteFailure(error, Some(reason.into()))
}

/// Returns the reason for an error that every replica gets, or else the error itself.
fn explain(error: rusqlite::Error) -> rusqlite::Result<String> {
    use ErrorCode::{AuthorizationForStatementDenied, ConstraintViolation, DatabaseLocked};
    use ErrorCode::{OperationInterrupted, ParameterOutOfRange, TooBig, TypeMismatch, Unknown};

    let failure = match &error {
        rusqlite::Error::SqliteFailure(failure, _) => failure,
        // The complete error would repeat the script.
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

/// Returns whether an action has the same effect on every replica. `may_see_pages` allows reading the
/// page numbers in the schema.
fn is_allowed(context: &AuthContext<'_>, may_see_pages: bool) -> bool {
    use AuthAction as A;

    // Virtual tables and `ALTER TABLE` use the last three themselves.
    const PRAGMAS: &str = "table_info table_xinfo index_list index_info index_xinfo \
        foreign_key_list quick_check page_size data_version";
    let is_in = |list: &str, name: &str| list.split(' ').any(|it| it.eq_ignore_ascii_case(name));
    match context.action {
        A::Transaction { .. } | A::Savepoint { .. } | A::Attach { .. } | A::Analyze { .. } => false,
        A::Unknown { .. } | A::CreateTempTrigger { .. } => false,
        A::Insert { .. } if context.database_name == Some("temp") => false,
        A::Pragma {
            pragma_name,
            pragma_value,
        } => {
            is_in(PRAGMAS, pragma_name)
                && (pragma_value.is_none() || !is_in("page_size", pragma_name))
        }
        A::CreateVtable { module_name, .. } => is_in("fts5 fts5vocab rtree", module_name),
        A::Read {
            table_name: "sqlite_master",
            column_name: "rootpage",
        } => may_see_pages,
        A::Read { table_name, .. } => !is_in("dbstat pragma_data_version", table_name),
        _ => true,
    }
}

/// Replaces the functions whose results would differ between replicas. `time` is the time of the
/// current script, in Unix seconds.
fn replace_functions(sql: &Connection, time: &Arc<AtomicU64>) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    for name in ["random", "randomblob", "total_changes", "fts3_tokenizer"] {
        let refuse = move || refusal(format!("{name}() differs between replicas"));
        sql.create_scalar_function(name, -1, flags, move |_| Err::<u8, _>(refuse()))?;
    }
    // This connection still has the original functions.
    let original = Arc::new(Mutex::new(Connection::open_in_memory()?));
    for (name, format) in [
        ("current_date", "%F"),
        ("current_time", "%T"),
        ("current_timestamp", "%F %T"),
    ] {
        let (original, time) = (Arc::clone(&original), Arc::clone(time));
        sql.create_scalar_function(name, 0, flags, move |_| {
            let seconds = time.load(Ordering::Relaxed);
            let query = format!("SELECT strftime('{format}', {seconds}, 'unixepoch')");
            lock(&original).query_one(&query, [], |row| row.get::<_, String>(0))
        })?;
    }
    for name in "date time datetime julianday unixepoch strftime timediff".split(' ') {
        let (original, flags) = (
            Arc::clone(&original),
            flags | FunctionFlags::SQLITE_DETERMINISTIC,
        );
        sql.create_scalar_function(name, -1, flags, move |call| {
            let arguments = Vec::from_iter((0..call.len()).map(|at| call.get_raw(at)));
            if uses_clock(name, &arguments) {
                return Err(refusal(format!(
                    "{name}() must not use a node's clock or time zone; pass it CURRENT_TIMESTAMP"
                )));
            }
            let query = format!("SELECT {name}({})", vec!["?"; arguments.len()].join(", "));
            let arguments = params_from_iter(arguments.into_iter().map(ToSqlOutput::Borrowed));
            lock(&original).query_one(&query, arguments, |row| {
                row.get::<_, rusqlite::types::Value>(0)
            })
        })?;
    }
    Ok(())
}

/// Returns whether a call of the date function `name` would use the clock or the time zone.
fn uses_clock(name: &str, arguments: &[ValueRef<'_>]) -> bool {
    let starts_with = |value: &ValueRef<'_>, word: &str| {
        let start = value.as_bytes().ok().and_then(|it| it.get(..word.len()));
        start.is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()))
    };
    let arguments = arguments
        .get(usize::from(name == "strftime")..)
        .unwrap_or_default();
    let times = if name == "timediff" { 2 } else { 1 };
    let is_local = |value| {
        ["now", "localtime", "utc"]
            .iter()
            .any(|it| starts_with(value, it))
    };
    arguments.is_empty()
        || arguments.iter().any(is_local)
        || arguments
            .iter()
            .take(times)
            .any(|it| starts_with(it, "subsec"))
}

/// Runs a script under the restrictions that keep replicas equal. The caller must undo a script that
/// fails.
fn run(
    sql: &Connection,
    script: &Script,
    is_query: bool,
    steps_max: u32,
) -> rusqlite::Result<Outcome> {
    // SQLite itself reads page numbers in a statement that drops something.
    let [is_dropping, has_last_id] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    let dropping = Arc::clone(&is_dropping);
    sql.authorizer(Some(move |context: AuthContext<'_>| {
        if let AuthAction::DropTable { .. } | AuthAction::DropIndex { .. } = context.action {
            dropping.store(true, Ordering::Relaxed);
        }
        match is_allowed(&context, is_query || dropping.load(Ordering::Relaxed)) {
            true => Authorization::Allow,
            false => Authorization::Deny,
        }
    }))?;
    let last_id = Arc::clone(&has_last_id);
    sql.update_hook(Some(move |_: Action, _: &str, _: &str, id: i64| {
        last_id.fetch_or(id == i64::MAX, Ordering::Relaxed);
    }))?;
    let mut steps = 0_u32;
    sql.progress_handler(
        STEPS_PER_CHECK.into(),
        Some(move || {
            steps = steps.saturating_add(STEPS_PER_CHECK.into());
            steps > steps_max
        }),
    )?;
    let length = sql.set_limit(Limit::SQLITE_LIMIT_LENGTH, ROW_BYTES_MAX)?;

    let results = run_statements(sql, script, is_query, &is_dropping);

    sql.set_limit(Limit::SQLITE_LIMIT_LENGTH, length)?;
    sql.progress_handler(0, None::<fn() -> bool>)?;
    sql.update_hook(None::<fn(Action, &str, &str, i64)>)?;
    sql.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
    match results {
        // Anything that followed may have depended on a random row ID.
        _ if has_last_id.load(Ordering::Relaxed) => {
            Ok(Err("the largest row ID is reserved".to_owned()))
        }
        Ok(results) => Ok(Ok(results)),
        Err(error) => explain(error).map(Err),
    }
}

fn run_statements(
    sql: &Connection,
    (text, parameters): &Script,
    is_query: bool,
    is_dropping: &AtomicBool,
) -> rusqlite::Result<Vec<Rows>> {
    if text.contains('\0') {
        return Err(refusal("the script contains a NUL character"));
    }
    // SQLite does not ask the authorizer before it copies a whole table.
    let mut words = text.split(|it: char| !it.is_alphanumeric() && it != '_');
    if words.any(|it| it.eq_ignore_ascii_case("_bookmarks")) {
        return Err(refusal("the name _bookmarks is reserved"));
    }
    let (mut statements, mut parameters) = (Batch::new(sql, text), parameters.iter());
    let (mut results, mut room) = (Vec::new(), RESULT_BYTES_MAX);
    while let Some(mut statement) = statements.next()? {
        if results.len() == STATEMENTS_MAX {
            return Err(refusal(format!(
                "the script has more than {STATEMENTS_MAX} statements"
            )));
        }
        if is_query && !statement.readonly() {
            return Err(refusal("a query cannot change the database"));
        }
        if !is_query
            && (statement.is_explain() != 0 || statement.column_names() == ["data_version"])
        {
            return Err(refusal(
                "the result would differ between replicas; use a query",
            ));
        }
        for index in 1..=statement.parameter_count() {
            let missing = || refusal("the script has too few parameters");
            statement.raw_bind_parameter(index, parameters.next().ok_or_else(missing)?.to_sql())?;
        }
        let before = sql.total_changes();
        let mut rows = collect(&mut statement, &mut room)?;
        if !statement.readonly() && sql.total_changes() != before {
            rows.changed = sql.changes();
        }
        results.push(rows);
        is_dropping.store(false, Ordering::Relaxed);
    }
    match parameters.next() {
        Some(_) => Err(refusal("the script has too many parameters")),
        None => Ok(results),
    }
}

/// Runs a statement, and subtracts the size of its result from `room`.
fn collect(statement: &mut Statement<'_>, room: &mut usize) -> rusqlite::Result<Rows> {
    let mut count = |bytes: usize| {
        let too_large = || refusal(format!("the result exceeds {RESULT_BYTES_MAX} bytes"));
        *room = room
            .checked_sub(VALUE_BYTES + bytes)
            .ok_or_else(too_large)?;
        rusqlite::Result::Ok(())
    };
    let mut result = Rows::default();
    for name in statement.column_names() {
        count(name.len())?;
        result.columns.push(name.to_owned());
    }
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next()? {
        let values = (0..result.columns.len()).map(|at| {
            let value = row.get_ref(at)?;
            count(value.as_bytes().map_or(0, <[u8]>::len)).map(|()| Value::new(value))
        });
        result.rows.push(values.collect::<rusqlite::Result<_>>()?);
    }
    Ok(result)
}

/// Writes the schema and the rows of all tables. The files themselves differ between replicas.
fn write_contents(sql: &Connection, output: &mut dyn Write) -> Local<()> {
    // The queries below would not notice a damaged index.
    let mut damaged = sql.prepare("SELECT name FROM dbstat WHERE pagetype = 'corrupted'")?;
    if let Some(row) = damaged.raw_query().next()? {
        return Err(format!("{} has a damaged page", row.get::<_, String>(0)?).into());
    }
    let mut queries = vec!["SELECT name, sql FROM sqlite_master ORDER BY name, type".to_owned()];
    let mut tables = sql.prepare(
        r#"SELECT format('SELECT %s* FROM "%w" NOT INDEXED', iif(wr, '', '_rowid_, '), name)
        FROM pragma_table_list
        WHERE schema = 'main' AND name NOT IN ('_bookmarks', 'sqlite_schema')
            AND (type = 'table' OR type = 'shadow' AND name NOT GLOB '*_data' AND name NOT GLOB '*_idx')
        ORDER BY name"#,
    )?;
    for query in tables.query_map([], |row| row.get(0))? {
        queries.push(query?);
    }
    for query in queries {
        output.write_all(query.as_bytes())?;
        let mut statement = sql.prepare(&query)?;
        let (columns, mut rows) = (statement.column_count(), statement.raw_query());
        while let Some(row) = rows.next()? {
            for at in 0..columns {
                let (tag, number, bytes) = match row.get_ref(at)? {
                    ValueRef::Null => (0, 0, &[][..]),
                    ValueRef::Integer(number) => (1, number.cast_unsigned(), &[][..]),
                    ValueRef::Real(number) => (2, number.to_bits(), &[][..]),
                    ValueRef::Text(text) => (3, text.len() as u64, text),
                    ValueRef::Blob(bytes) => (4, bytes.len() as u64, bytes),
                };
                for part in [&[tag][..], &number.to_le_bytes(), bytes] {
                    output.write_all(part)?;
                }
            }
        }
    }
    Ok(())
}

/// Replaces the contents of the file `path` with `input`.
fn write_file(path: &Path, mut input: impl Read) -> io::Result<()> {
    let mut file = io::BufWriter::with_capacity(1 << 20, File::create(path)?);
    while io::copy(&mut input.by_ref().take(SYNC_BYTES), &mut file)? > 0 {
        file.flush()?;
        file.get_ref().sync_data()?;
    }
    Ok(())
}

pub(crate) struct Database {
    sql: Mutex<Connection>,
    path: PathBuf,
    /// The database file. Closing any handle to it would release SQLite's locks, so this one stays
    /// open for longer than the connection.
    file: Arc<Mutex<File>>,
    cache_kib: u32,
    pub(crate) steps_max: u32,
    /// The time of the running script, in Unix seconds.
    time: Arc<AtomicU64>,
    /// The scripts that have succeeded in the open transaction, with their times.
    batch: Vec<(Script, u64)>,
}

/// The files of a database, which a read transaction keeps consistent.
pub(crate) struct Checkpoint {
    _reader: Connection,
    /// The part of the write-ahead log that the transaction sees.
    wal: io::Take<File>,
    file: Arc<Mutex<File>>,
}

impl Database {
    /// Returns the connection. Callers of `read` must use it only for queries.
    pub(crate) fn sql(&self) -> MutexGuard<'_, Connection> {
        lock(&self.sql)
    }

    fn connect(&self) -> rusqlite::Result<Connection> {
        let sql = Connection::open(&self.path)?;
        sql.execute_batch(&format!("{SETUP}; PRAGMA cache_size = -{}", self.cache_kib))?;
        sql.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        replace_functions(&sql, &self.time)?;
        Ok(sql)
    }

    /// Returns a connection that keeps seeing the database as it is now.
    fn reader(&self) -> rusqlite::Result<Connection> {
        let reader = Connection::open_with_flags(&self.path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        reader.execute_batch("BEGIN; SELECT 1 FROM _bookmarks WHERE number < 0")?;
        Ok(reader)
    }

    /// Opens the transaction of the current batch, unless it is open.
    fn begin(&self, sql: &Connection) -> Local<()> {
        if sql.is_autocommit() {
            sql.execute_batch("BEGIN")?;
            // Some failures, such as that of `INSERT OR ROLLBACK`, also undo the earlier scripts.
            for (script, time) in &self.batch {
                self.execute(sql, script, *time)??;
            }
        }
        Ok(())
    }

    /// Runs a script in the open transaction, and undoes it if it fails.
    fn execute(&self, sql: &Connection, script: &Script, time: u64) -> rusqlite::Result<Outcome> {
        self.time.store(time, Ordering::Relaxed);
        // The write resets `last_insert_rowid()` and `changes()`, which differ after a restart.
        sql.execute_batch("SAVEPOINT script; REPLACE INTO _bookmarks VALUES (0, NULL)")?;
        let outcome = run(sql, script, false, self.steps_max)?;
        if outcome.is_ok() {
            sql.execute_batch("RELEASE script")?;
        } else if !sql.is_autocommit() {
            sql.execute_batch("ROLLBACK TO script; RELEASE script")?;
        }
        Ok(outcome)
    }

    /// Returns whether a script has failed with `SQLITE_FULL` because it has used up an
    /// `AUTOINCREMENT` counter. To rule out a full disk, the script runs again without any writes.
    fn exhausts_counter(&self, sql: &Connection, script: &Script, time: u64) -> Local<bool> {
        if !sql.is_autocommit() {
            sql.execute_batch("ROLLBACK")?;
        }
        let trial = self.connect()?;
        trial.execute_batch("PRAGMA cache_spill = OFF; PRAGMA temp_store = MEMORY")?;
        self.begin(&trial)?;
        let creates_counter = script.0.to_ascii_uppercase().contains("AUTOINCREMENT");
        let has_counter = creates_counter || trial.table_exists(None, "sqlite_sequence")?;
        Ok(has_counter
            && self
                .execute(&trial, script, time)
                .is_err_and(|it| is_full(&it)))
    }

    fn apply_script(&self, script: &Script, time: u64) -> Local<Outcome> {
        let sql = self.sql();
        self.begin(&sql)?;
        match self.execute(&sql, script, time) {
            Err(error) if is_full(&error) && self.exhausts_counter(&sql, script, time)? => {
                Ok(Err("an AUTOINCREMENT counter has no values left".to_owned()))
            }
            outcome => Ok(outcome?),
        }
    }

    fn capture(&self) -> Local<Checkpoint> {
        let sql = self.sql();
        let page_bytes: u32 = sql.query_one("PRAGMA page_size", [], |row| row.get(0))?;
        let frames = |row: &rusqlite::Row<'_>| Ok((row.get(1)?, row.get(2)?));
        let (all, moved): (u32, u32) =
            sql.query_one("PRAGMA wal_checkpoint(PASSIVE)", [], frames)?;
        // If all frames have moved to the database file, the reader keeps that file unchanged.
        // Otherwise it preserves the frames, which cover every page that may still change. The log
        // has a header of 32 bytes, and each frame one of 24.
        let bytes = 32 + u64::from(all) * u64::from(24 + page_bytes);
        let wal = File::open(self.path.with_extension("sqlite-wal"))?;
        Ok(Checkpoint {
            _reader: self.reader()?,
            wal: wal.take(if moved < all { bytes } else { 0 }),
            file: Arc::clone(&self.file),
        })
    }
}

fn is_full(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DiskFull)
}

impl StreamingStateMachine for Database {
    type Command = Script;
    type Response = Outcome;
    type Checkpoint = Checkpoint;

    fn apply_with_context(&mut self, script: Script, context: &Context) -> io::Result<Outcome> {
        let time = unix_seconds(context.time());
        let outcome = self.apply_script(&script, time).map_err(io::Error::other)?;
        if outcome.is_ok() {
            self.batch.push((script, time));
        }
        Ok(outcome)
    }

    fn frees_space((text, _): &Script) -> bool {
        let mut verbs = text
            .split(';')
            .filter_map(|it| it.split_whitespace().next());
        verbs.all(|it| it.eq_ignore_ascii_case("DELETE") || it.eq_ignore_ascii_case("DROP"))
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        let reader = self.reader().map_err(io::Error::other)?;
        let write =
            move |output: &mut dyn Write| write_contents(&reader, output).map_err(io::Error::other);
        Ok(Some(Digest::of_stream(write)))
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        self.capture().map_err(io::Error::other)
    }

    /// Streams the files themselves, which needs no temporary copy.
    fn save(mut checkpoint: Checkpoint, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&checkpoint.wal.limit().to_le_bytes())?;
        io::copy(&mut checkpoint.wal, output)?;
        let mut file = lock(&checkpoint.file);
        file.rewind()?;
        io::copy(&mut io::BufReader::with_capacity(1 << 20, &*file), output).map(drop)
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        *self.sql() = Connection::open_in_memory().map_err(io::Error::other)?;
        let mut wal_bytes = [0; 8];
        input.read_exact(&mut wal_bytes)?;
        let wal = (&mut *input).take(u64::from_le_bytes(wal_bytes));
        write_file(&self.path.with_extension("sqlite-wal"), wal)?;
        write_file(&self.path, input)?;
        *self.sql() = self.connect().map_err(io::Error::other)?;
        Ok(())
    }
}

impl DurableStateMachine for Database {
    /// The size of the page cache in KiB.
    type Settings = u32;

    fn open(directory: &Path, &cache_kib: &u32) -> io::Result<Self> {
        let path = directory.join("data.sqlite");
        let file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .open(&path)?;
        let database = Self {
            sql: Mutex::new(Connection::open_in_memory().map_err(io::Error::other)?),
            path,
            file: Arc::new(Mutex::new(file)),
            cache_kib,
            steps_max: STEPS_MAX,
            time: Arc::default(),
            batch: Vec::new(),
        };
        *database.sql() = database.connect().map_err(io::Error::other)?;
        Ok(database)
    }

    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>> {
        let sql = self.sql();
        let query = sql.prepare("SELECT bytes FROM _bookmarks WHERE number > 0 ORDER BY number");
        let rows = query.and_then(|mut query| query.query_map([], |row| row.get(0))?.collect());
        rows.map_err(io::Error::other)
    }

    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()> {
        let commit = |sql: &Connection| -> Local<()> {
            self.begin(sql)?;
            if bookmark.replaces_earlier() {
                sql.execute("DELETE FROM _bookmarks", [])?;
            }
            sql.execute(
                "INSERT INTO _bookmarks VALUES (NULL, ?)",
                [bookmark.bytes()],
            )?;
            Ok(sql.execute_batch("COMMIT")?)
        };
        commit(&self.sql()).map_err(io::Error::other)?;
        self.batch.clear();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sql().execute_batch(SYNC).map_err(io::Error::other)
    }
}

// Unlike a closure, a query also works on a node that has no replica.
impl Queryable for Database {
    type Query = Script;
    type Output = Outcome;

    #[expect(clippy::disallowed_methods, reason = "a query has no time of its own")]
    fn query(&self, script: &Script) -> Outcome {
        let sql = self.sql();
        self.time
            .store(unix_seconds(SystemTime::now()), Ordering::Relaxed);
        run(&sql, script, true, self.steps_max).map_err(|error| error.to_string())?
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let declare = |node: NodeBuilder| {
        let node = node.durable_shards::<Database>("sql", 1, 8_192);
        node.queries::<Database>().replicas("sql", 3)
    };
    let mut cluster = quicraft::testing::TestCluster::start(4, declare).await?;
    let shard = cluster.node(1).shards::<Database>("sql")?.for_key("");
    let schema = "CREATE TABLE accounts (name TEXT PRIMARY KEY, balance CHECK (balance >= 0));
        INSERT INTO accounts VALUES ('rent', 100), ('food', 0)";
    shard.propose((schema.to_owned(), Vec::new())).await??;

    // The second transfer fails as a whole, although its first statement succeeds.
    let transfer = "UPDATE accounts SET balance = balance + ? WHERE name = 'food';
        UPDATE accounts SET balance = balance - ? WHERE name = 'rent' RETURNING balance";
    let transfer = || shard.propose((transfer.to_owned(), vec![Value::Integer(70); 2]));
    assert_eq!(transfer().await??[1].rows, [[Value::Integer(30)]]);
    assert!(transfer().await?.is_err());

    cluster.kill(2).await?;
    cluster.restart(2).await?;
    for node in cluster.nodes() {
        let shard = node.shards::<Database>("sql")?.for_key("");
        let total = ("SELECT sum(balance) FROM accounts".to_owned(), Vec::new());
        assert_eq!(shard.query(total).await??[0].rows, [[Value::Integer(100)]]);
    }
    cluster.compare_replicas().await?;
    writeln!(io::stdout(), "all four nodes see a total balance of 100")?;
    Ok(cluster.shutdown().await?)
}
