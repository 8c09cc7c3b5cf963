//! Tests of the SQLite example.

use std::fs;
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use futures_util::future::try_join_all;
use quicraft::testing::TestCluster;
use quicraft::{
    Context, DurableStateMachine as _, ErrorKind, Node, NodeBuilder, Queryable as _, Shard,
    StreamingStateMachine,
};
use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::{Batch, Connection};

use crate::sqlite::{Database, Outcome, Script, Value};
use crate::{PATIENCE, assert_error, purge_logs, transfer};

const SCHEMA: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, v UNIQUE);
    INSERT INTO t (v) VALUES ('first')";

const ENDLESS: &str = "WITH RECURSIVE n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n)";

fn script(text: &str) -> Script {
    (text.to_owned(), Vec::new())
}

fn open(directory: &Path) -> Database {
    Database::open(directory, &1_024).unwrap()
}

fn apply(database: &mut Database, text: &str) -> Outcome {
    database
        .apply_with_context(script(text), &Context::default())
        .unwrap()
}

#[track_caller]
fn assert_refused(database: &mut Database, text: &str, reason: &str) {
    let outcome = apply(database, text);
    assert!(
        outcome.as_ref().is_err_and(|error| error.contains(reason)),
        "{text:.200}: {outcome:?}"
    );
}

/// Returns the first value in the result of the last statement.
fn value(outcome: Outcome) -> Value {
    outcome.unwrap().pop().unwrap().rows.remove(0).remove(0)
}

fn text(text: &str) -> Value {
    Value::Text(text.to_owned())
}

async fn cluster() -> TestCluster {
    let declare = |node: NodeBuilder| {
        node.durable_shards::<Database>("sql", 1, 1_024)
            .queries::<Database>()
    };
    TestCluster::start(3, declare).await.unwrap()
}

/// Starts one node, whose database has the empty table `t` and a cache of `cache_kib`.
async fn single_node(cache_kib: u32) -> TestCluster {
    let declare = move |node: NodeBuilder| {
        // A comparison in the background would hold the write-ahead log like any other reader.
        node.configure_manager(|config| config.compare_interval = None)
            .durable_shards::<Database>("sql", 1, cache_kib)
    };
    let cluster = TestCluster::start(1, declare).await.unwrap();
    commit(&shard(cluster.node(1)), "CREATE TABLE t (v)").await;
    cluster
}

/// Runs a script, and waits until the database has committed it.
async fn commit(shard: &Shard<Database>, text: &str) {
    shard.propose(script(text)).await.unwrap().unwrap();
    // A read waits for the commit.
    shard.read(|_| ()).await.unwrap();
}

/// Returns a statement that adds 256 rows with a total of 1 MiB to the table `t`.
fn insert_one_mib() -> String {
    format!("{ENDLESS} INSERT INTO t SELECT zeroblob(4000) FROM n LIMIT 256")
}

async fn insert_mib(shard: &Shard<Database>, mib: u32) {
    for _ in 0..mib {
        commit(shard, &insert_one_mib()).await;
    }
}

fn shard(node: &Node) -> Shard<Database> {
    node.shards("sql")
        .unwrap()
        .for_key("")
        .with_timeout(PATIENCE)
}

#[test]
fn refused_script_changes_nothing_and_keeps_the_earlier_scripts_of_its_batch() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = open(directory.path());
    apply(&mut database, SCHEMA).unwrap();
    let endless_insert = format!("{ENDLESS} INSERT INTO t (v) SELECT format('%050000d', i) FROM n");
    let (endless_result, many) = (
        format!("{ENDLESS} SELECT zeroblob(9999) FROM n"),
        "SELECT 1;".repeat(1_000),
    );
    for (statement, reason) in [
        ("SELEC 1", "syntax error"),
        ("INSERT OR ROLLBACK INTO t (v) VALUES ('first')", "UNIQUE"),
        (
            "INSERT OR FAIL INTO t (v) VALUES ('new'), ('first')",
            "UNIQUE",
        ),
        (
            "INSERT INTO t VALUES (9223372036854775807, 1)",
            "largest row ID",
        ),
        (
            "INSERT OR IGNORE INTO t VALUES (9223372036854775807, 'first'), (NULL, 1)",
            "AUTOINCREMENT",
        ),
        (&endless_insert, "too many steps"),
        (&endless_result, "result exceeds"),
        (&many, "more than 1000"),
        ("SELECT length(zeroblob(20000000))", "too big"),
        ("SELECT ?", "too few parameters"),
        ("SELECT 1\0", "NUL"),
        ("SELECT random()", "differs"),
        ("SELECT datetime('NOW')", "clock"),
        ("SELECT strftime('%s')", "clock"),
        ("SELECT time(0, 'localtime')", "clock"),
        ("EXPLAIN SELECT 1", "use a query"),
        ("PRAGMA data_version", "use a query"),
        ("COMMIT", "replicated database"),
        ("RELEASE script", "replicated database"),
        ("ANALYZE", "replicated database"),
        ("VACUUM", "within a transaction"),
        ("ATTACH ':memory:' AS other", "replicated database"),
        ("CREATE TABLE temp.u (v)", "replicated database"),
        ("PRAGMA max_page_count = 1", "replicated database"),
        ("SELECT * FROM pragma_page_count", "replicated database"),
        ("SELECT count(*) FROM dbstat", "replicated database"),
        ("DROP TABLE [_BOOKMARKS]", "reserved"),
        (
            "CREATE TABLE u (number INTEGER PRIMARY KEY, bytes BLOB); INSERT INTO u SELECT * FROM _bookmarks",
            "reserved",
        ),
    ] {
        let statements = format!("INSERT INTO t (v) VALUES ('undone'); {statement}");
        assert_refused(&mut database, &statements, reason);
        assert_eq!(
            value(apply(&mut database, "SELECT group_concat(v) FROM t")),
            text("first")
        );
    }
    assert!(database.query(&script("DELETE FROM t")).is_err());
}

#[test]
fn ordinary_statements_are_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = open(directory.path());
    apply(&mut database, SCHEMA).unwrap();
    assert_eq!(apply(&mut database, "\n; -- nothing"), Ok(Vec::new()));
    for (statements, expected) in [
        ("SELECT last_insert_rowid()", Value::Integer(0)),
        ("INSERT INTO t (v) VALUES (2) RETURNING id", Value::Integer(2)),
        ("INSERT INTO t (v) VALUES (3); SELECT last_insert_rowid()", Value::Integer(3)),
        ("SELECT date('2020-01-01', '+1 day')", text("2020-01-02")),
        ("SELECT CAST(x'ff' AS TEXT)", text("\u{fffd}")),
        (
            "CREATE TABLE user_bookmarks (at DEFAULT CURRENT_TIMESTAMP);
            CREATE INDEX days ON user_bookmarks (date(at));
            INSERT INTO user_bookmarks DEFAULT VALUES RETURNING at",
            text("1970-01-01 00:00:00"),
        ),
        (
            "CREATE VIRTUAL TABLE words USING fts5 (body); INSERT INTO words VALUES ('a quick fox');
            SELECT body FROM words ('fox')",
            text("a quick fox"),
        ),
        (
            "ALTER TABLE t ADD w CHECK (w > 0); ALTER TABLE t RENAME TO u; DROP INDEX days; DROP TABLE u;
            DROP TABLE words; PRAGMA quick_check",
            text("ok"),
        ),
    ] {
        assert_eq!(value(apply(&mut database, statements)), expected, "{statements}");
    }
    let values = vec![
        Value::Null,
        Value::Real(0.5),
        text("'; --"),
        Value::Blob(vec![0]),
    ];
    let results = database.query(&("SELECT ?; SELECT ?, ?, ?".to_owned(), values.clone()));
    let rows = results.unwrap().into_iter().flat_map(|it| it.rows.concat());
    assert_eq!(rows.collect::<Vec<_>>(), values);
}

#[test]
fn low_disk_accepts_only_deletes_that_change_few_pages() {
    for (text, is_accepted) in [
        // With a foreign key, SQLite deletes the rows of these one by one.
        ("DELETE FROM t", false),
        ("DROP TABLE t;", false),
        (
            "DELETE FROM t WHERE id = 7; DELETE FROM t WHERE rowid=?",
            true,
        ),
        (
            "DELETE FROM t WHERE id IN (SELECT id FROM t LIMIT 250)",
            true,
        ),
        (
            "DELETE FROM t WHERE id IN (SELECT id FROM t LIMIT 251)",
            false,
        ),
        (
            "DELETE FROM t WHERE id IN (SELECT id FROM t LIMIT -1)",
            false,
        ),
        ("DELETE FROM t WHERE id <= 55000", false),
        ("DELETE FROM t WHERE id % 3 = 0", false),
        ("DELETE FROM t WHERE kind = 'old'", false),
        ("DELETE FROM t; REINDEX", false),
    ] {
        assert_eq!(Database::frees_space(&script(text)), is_accepted, "{text}");
    }
}

#[test]
fn large_update_does_not_use_the_temporary_directory_of_the_system() {
    // SQLite reads its environment once, so the update runs in another process.
    if std::env::var_os("IS_SQL_CHILD").is_none() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = fs::File::open(temporary.path()).unwrap();
        directory.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let output = Command::new(std::env::current_exe().unwrap())
            .arg("large_update_does_not_use_the_temporary_directory_of_the_system")
            .env("IS_SQL_CHILD", "1")
            .env("SQLITE_TMPDIR", temporary.path())
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(report.contains("ok. 1 passed"), "{report}");
        let modified = directory.metadata().unwrap().modified().unwrap();
        return assert_eq!(modified, SystemTime::UNIX_EPOCH);
    }
    let directory = tempfile::tempdir().unwrap();
    let mut database = open(directory.path());
    let fill = format!("CREATE TABLE t AS {ENDLESS} SELECT zeroblob(100) AS v FROM n LIMIT 2000");
    apply(&mut database, &fill).unwrap();
    let updated = apply(&mut database, "UPDATE t SET v = 1").unwrap();
    assert_eq!(updated[0].changed, 2_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_delete_shrinks_the_file_without_filling_the_wal() {
    let cluster = single_node(1_024).await;
    let shard = shard(cluster.node(1));
    let directory = cluster.directory(1).join("state/2.durable");
    let mib = |name: &str| fs::metadata(directory.join(name)).unwrap().len() >> 20;
    insert_mib(&shard, 30).await;

    // While a reader holds the write-ahead log, shrinking the file would only need more space.
    let reader = shard.read(Database::digest).await.unwrap().unwrap();
    commit(&shard, "DELETE FROM t WHERE rowid <= 15 * 256").await;
    assert!(mib("data.sqlite-wal") < 8, "{} MiB", mib("data.sqlite-wal"));
    drop(reader);
    commit(&shard, "DELETE FROM t WHERE rowid = 30 * 256").await;
    assert!(mib("data.sqlite-wal") < 8, "{} MiB", mib("data.sqlite-wal"));
    assert!(mib("data.sqlite") < 18, "{} MiB", mib("data.sqlite"));
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_pages_take_their_disk_space_while_a_reader_holds_the_wal() {
    let mut cluster = single_node(1_024).await;
    let writer = shard(cluster.node(1));
    let checkpoint = writer.read(Database::checkpoint).await.unwrap().unwrap();
    insert_mib(&writer, 30).await;
    let file = cluster.directory(1).join("state/2.durable/data.sqlite");
    let file_mib = fs::metadata(file).unwrap().len() >> 20;
    assert!(file_mib >= 30 - 8, "{file_mib} MiB");

    // The allocated space harms neither a copy of the older state nor a restart.
    let count = script("SELECT count(*) FROM t");
    let check = script("PRAGMA quick_check");
    let mut bytes = Vec::new();
    Database::save(checkpoint, &mut bytes).unwrap();
    assert!(bytes.len() < 1 << 20, "{} bytes", bytes.len());
    let target = tempfile::tempdir().unwrap();
    let mut copy = open(target.path());
    copy.load(&mut &bytes[..]).unwrap();
    assert_eq!(value(copy.query(&count)), Value::Integer(0));
    apply(&mut copy, &insert_one_mib()).unwrap();
    assert_eq!(value(copy.query(&check)), text("ok"));

    cluster.kill(1).await.unwrap();
    cluster.restart(1).await.unwrap();
    let restarted = shard(cluster.node(1));
    let read = move |database: &Database| [count, check].map(|query| value(database.query(&query)));
    let values = restarted.read(read).await.unwrap();
    assert_eq!(values, [Value::Integer(30 * 256), text("ok")]);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_database_is_not_filled_up_with_zeros() {
    // With a large cache, the write below reads no page from the file.
    let cluster = single_node(65_536).await;
    let writer = shard(cluster.node(1));
    // The reader makes the file of the write-ahead log larger than the damage below.
    let reader = writer.read(Database::checkpoint).await.unwrap().unwrap();
    insert_mib(&writer, 30).await;
    drop(reader);
    // This moves the log to the database file.
    drop(writer.read(Database::checkpoint).await.unwrap().unwrap());

    let path = cluster.directory(1).join("state/2.durable/data.sqlite");
    let file = fs::File::options().write(true).open(path).unwrap();
    let truncated_bytes = 18 << 20;
    file.set_len(truncated_bytes).unwrap();
    // The shard may notice the damage at any point, and stop.
    drop(writer.propose(script(&insert_one_mib())).await);
    let copied = writer.read(Database::checkpoint).await;
    assert!(!matches!(copied, Ok(Ok(_))), "the damage is not noticed");
    assert_eq!(file.metadata().unwrap().len(), truncated_bytes);
}

#[test]
fn recursion_over_a_cycle_is_refused_however_fast_its_rows_grow() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = open(directory.path());
    let schema = "CREATE TABLE folders (id INTEGER PRIMARY KEY, parent, path);
        INSERT INTO folders VALUES (1, 3, 'home'), (2, 1, 'projects'), (3, 2, 'archive')";
    apply(&mut database, schema).unwrap();
    let tree = |path: &str| {
        format!(
            "WITH RECURSIVE tree (id, path) AS (VALUES (1, '/') UNION ALL
                SELECT f.id, {path} FROM folders f JOIN tree ON f.parent = tree.id)"
        )
    };
    let growing = tree("tree.path || f.path");
    let sorted = database.query(&script(&format!(
        "{growing} SELECT id FROM tree ORDER BY path"
    )));
    assert_eq!(sorted.unwrap_err(), "the script takes too many steps");
    let update = "UPDATE folders SET path = tree.path FROM tree WHERE tree.id = folders.id";
    for path in [
        "tree.path || f.path",
        "tree.path || tree.path",
        "zeroblob(1000000)",
    ] {
        assert_refused(&mut database, &format!("{} {update}", tree(path)), "too ");
    }
    let repair = format!("UPDATE folders SET parent = NULL WHERE id = 1; {growing} {update}");
    assert_eq!(apply(&mut database, &repair).unwrap()[1].changed, 3);
}

#[test]
fn recursion_with_large_rows_takes_effect_once_and_does_not_limit_later_statements() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = open(directory.path());
    let statements = format!(
        "CREATE TABLE t (v); INSERT INTO t VALUES ('x');
        {ENDLESS} INSERT INTO t SELECT format('%0*d', i * 100000, 0) FROM n LIMIT 4;
        INSERT INTO t VALUES (zeroblob(2000000)); SELECT sum(length(v)) FROM t"
    );
    let total = value(apply(&mut database, &statements));
    assert_eq!(total, Value::Integer(3_000_001));
}

#[test]
fn table_is_refused_if_sqlite_would_name_a_column_at_random() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = open(directory.path());
    let join = |tables| {
        let aliases: Vec<_> = (0..tables).map(|at| format!("t AS t{at}")).collect();
        format!("SELECT * FROM {}", aliases.join(" JOIN "))
    };
    let schema = format!("CREATE TABLE t (id); CREATE VIEW six AS {}", join(6));
    apply(&mut database, &schema).unwrap();
    for source in [join(6), join(7), "SELECT * FROM six".to_owned()] {
        assert_refused(
            &mut database,
            &format!("CREATE TABLE u AS {source}"),
            "same name",
        );
    }
    apply(&mut database, &format!("CREATE TABLE u AS {}", join(5))).unwrap();
    apply(&mut database, "CREATE TABLE hours ([9:30], [10:30])").unwrap();
}

#[test]
fn table_is_refused_if_its_default_would_fail_every_insert() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = open(directory.path());
    let schema =
        "CREATE TABLE t (a DEFAULT (date(CURRENT_TIMESTAMP)), b DEFAULT word, c DEFAULT ':(')";
    apply(&mut database, schema).unwrap();
    for (default, reason) in [
        ("datetime('now')", "clock"),
        ("unixepoch()", "clock"),
        ("date(CURRENT_DATE, 'localtime')", "clock"),
        ("hex(randomblob(16))", "differs"),
        ("uuid()", "no such function"),
        ("zeroblob(20000000)", "too big"),
    ] {
        for statement in [
            format!("CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT, v DEFAULT ({default}))"),
            format!("ALTER TABLE t ADD v DEFAULT ({default})"),
        ] {
            assert_refused(&mut database, &statement, reason);
        }
    }
    apply(&mut database, "INSERT INTO t DEFAULT VALUES").unwrap();
}

#[test]
fn foreign_keys_are_enforced_and_cannot_be_deferred() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = open(directory.path());
    let schema = format!(
        "{SCHEMA}; CREATE TABLE children (parent REFERENCES t ON DELETE CASCADE);
        INSERT INTO children VALUES (1)"
    );
    apply(&mut database, &schema).unwrap();
    let key = "parent_id REFERENCES t deferrable initially\n deferred";
    for statement in [
        "INSERT INTO children VALUES (2)".to_owned(),
        format!("CREATE TABLE u ({key})"),
        format!("ALTER TABLE Children ADD {key}"),
    ] {
        let outcome = apply(&mut database, &statement);
        assert!(outcome.unwrap_err().to_lowercase().contains("foreign key"));
    }
    let children = apply(
        &mut database,
        "DELETE FROM t; SELECT count(*) FROM children",
    );
    assert_eq!(value(children), Value::Integer(0));
}

#[test]
fn database_of_version_0_1_4_keeps_working_with_tables_that_are_now_refused() {
    let directory = tempfile::tempdir().unwrap();
    let old = "PRAGMA auto_vacuum = FULL; PRAGMA journal_mode = WAL; PRAGMA foreign_keys = OFF;
        CREATE TABLE _bookmarks (number INTEGER PRIMARY KEY, bytes BLOB);
        CREATE TABLE t (id INTEGER PRIMARY KEY, at DEFAULT (unixepoch()),
            parent REFERENCES t DEFERRABLE INITIALLY DEFERRED);
        INSERT INTO t VALUES (1, 0, 7)";
    let file = Connection::open(directory.path().join("data.sqlite"));
    file.unwrap().execute_batch(old).unwrap();
    let mut database = open(directory.path());
    apply(
        &mut database,
        "CREATE TABLE u (v); INSERT INTO t VALUES (2, 0, 7)",
    )
    .unwrap();
    database.sql().execute_batch("COMMIT").unwrap();
    let count = database.query(&script("SELECT count(*) FROM t"));
    assert_eq!(value(count), Value::Integer(2));
    let mode = database
        .sql()
        .query_one("PRAGMA auto_vacuum", [], |row| row.get(0));
    assert_eq!(mode, Ok(2), "the database must use incremental vacuum");
}

#[test]
fn root_pages_do_not_depend_on_batches_or_free_pages() {
    let root_pages = |after_each_script: &str| {
        let directory = tempfile::tempdir().unwrap();
        let mut database = open(directory.path());
        for at in 1..12 {
            let statements = format!(
                "CREATE TABLE t{at} (v UNIQUE); INSERT INTO t{at} VALUES (zeroblob(50000));
                DROP TABLE IF EXISTS t{}",
                at / 2
            );
            apply(&mut database, &statements).unwrap();
            let sql = database.sql();
            plain_rows(&sql, after_each_script).unwrap();
        }
        apply(&mut database, "SELECT name, rootpage FROM sqlite_schema").unwrap()
    };
    assert_eq!(
        root_pages(""),
        root_pages("COMMIT; PRAGMA incremental_vacuum; BEGIN")
    );
}

#[test]
fn snapshot_has_the_state_of_its_checkpoint_even_if_an_older_reader_holds_the_wal() {
    for has_older_reader in [false, true] {
        let [source, target] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let database = open(source.path());
        let write = |text: &str| database.sql().execute_batch(text).unwrap();
        let grow = format!("{ENDLESS} INSERT INTO t SELECT zeroblob(5000) FROM n LIMIT 1000");
        write("CREATE TABLE t (v)");
        let mut older = has_older_reader.then(|| database.digest().unwrap());
        write(&grow);
        let checkpoint = database.checkpoint().unwrap();
        drop(older.take());
        write(&format!(
            "DELETE FROM t; PRAGMA wal_checkpoint; {grow}; {grow}"
        ));
        let (mut bytes, mut copy) = (Vec::new(), open(target.path()));
        Database::save(checkpoint, &mut bytes).unwrap();
        assert_eq!(bytes[..8] != [0; 8], has_older_reader);
        copy.load(&mut &bytes[..]).unwrap();
        assert_eq!(
            value(copy.query(&script("SELECT count(*) FROM t"))),
            Value::Integer(1_000)
        );
        assert_eq!(value(copy.query(&script("PRAGMA quick_check"))), text("ok"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_equal_after_a_restart_and_a_copy_until_one_is_changed() {
    let mut cluster = cluster().await;
    let first = shard(cluster.node(1));
    let schema = format!("{SCHEMA}; CREATE VIRTUAL TABLE words USING fts5 (body)");
    first.propose(script(&schema)).await.unwrap().unwrap();
    let insert = |n: i64| {
        let text = "INSERT INTO words VALUES (CURRENT_TIMESTAMP); INSERT OR ROLLBACK INTO t (v) VALUES (?)";
        first.propose((text.to_owned(), vec![Value::Integer(n / 2)]))
    };
    try_join_all((0..40).map(insert)).await.unwrap();
    purge_logs(&cluster, shard, 0).await;
    cluster.kill(2).await.unwrap();
    cluster.restart(2).await.unwrap();
    cluster.add_node().await.unwrap();
    try_join_all((40..80).map(insert)).await.unwrap();
    let count = shard(cluster.node(4))
        .query(script("SELECT count(*) FROM words"))
        .await;
    assert_eq!(value(count.unwrap()), Value::Integer(40));
    cluster.compare_replicas().await.unwrap();

    let damage = |it: &Database| {
        it.sql()
            .execute("UPDATE t SET v = 'other' WHERE id = 1", [])
    };
    shard(cluster.node(3)).read(damage).await.unwrap().unwrap();
    assert!(cluster.compare_replicas().await.is_err());
}

/// Runs statements on an ordinary connection, and returns the rows of the last one.
fn plain_rows(sql: &Connection, text: &str) -> rusqlite::Result<Vec<Vec<Value>>> {
    let (mut statements, mut rows) = (Batch::new(sql, text), Vec::new());
    while let Some(mut statement) = statements.next()? {
        let columns = statement.column_count();
        let values = |row: &rusqlite::Row<'_>| {
            (0..columns)
                .map(|at| row.get_ref(at).map(Value::new))
                .collect()
        };
        rows = statement.query_map([], values)?.collect::<Result<_, _>>()?;
    }
    Ok(rows)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs SQLLOGICTEST to name a directory with files of SQLite's sqllogictest suite"]
async fn sqllogictest_has_the_same_results_as_on_a_plain_connection() {
    let Some(directory) = std::env::var_os("SQLLOGICTEST") else {
        return println!("skipped, because SQLLOGICTEST is not set");
    };
    for path in fs::read_dir(directory)
        .unwrap()
        .map(|it| it.unwrap().path())
    {
        let (cluster, plain) = (cluster().await, Connection::open_in_memory().unwrap());
        let (shard, mut compared) = (shard(cluster.node(1)), 0);
        for record in fs::read_to_string(&path)
            .unwrap()
            .replace('\r', "")
            .split("\n\n")
        {
            let is_head = |line: &str| line.starts_with("statement") || line.starts_with("query");
            let mut lines = record.lines().skip_while(|it| !is_head(it));
            let Some(head) = lines.next() else { continue };
            let text = lines
                .take_while(|&line| line != "----")
                .collect::<Vec<_>>()
                .join("\n");
            let outcome = if head.starts_with("query") {
                shard.query(script(&text)).await
            } else {
                shard.propose(script(&text)).await
            };
            let outcome = outcome.unwrap();
            let is_documented =
                |it: &&String| it.contains("replicated database") || it.contains("result exceeds");
            if let Some(reason) = outcome.as_ref().err().filter(is_documented) {
                println!("refused: {reason}: {text:.50}");
                continue;
            }
            let rows = outcome.ok().and_then(|mut it| it.pop()).map(|it| it.rows);
            assert_eq!(rows, plain_rows(&plain, &text).ok(), "{text}");
            compared += 1;
        }
        cluster.compare_replicas().await.unwrap();
        cluster.shutdown().await.unwrap();
        println!("{}: {compared} records are equal", path.display());
    }
}

/// Starts three nodes that compare only on request. Node 1 leads, and one page of its table or index
/// `name` is zeroed.
async fn cluster_with_damaged_leader(name: &str) -> TestCluster {
    let declare = |node: NodeBuilder| {
        let node = node.configure_manager(|config| config.compare_interval = None);
        node.durable_shards::<Database>("sql", 1, 1_024)
            .queries::<Database>()
    };
    let mut cluster = TestCluster::start(3, declare).await.unwrap();
    let fill = format!(
        "{SCHEMA}; {ENDLESS} INSERT INTO t (v) SELECT format('%0200d', i) FROM n LIMIT 499"
    );
    shard(cluster.node(1))
        .propose(script(&fill))
        .await
        .unwrap()
        .unwrap();
    purge_logs(&cluster, shard, 0).await;
    cluster.stop(1).await.unwrap();
    let path = cluster.directory(1).join("state/2.durable/data.sqlite");
    let leaf = "SELECT pageno FROM dbstat WHERE name = ? AND pagetype = 'leaf' LIMIT 1 OFFSET 5";
    let page = Connection::open(&path)
        .unwrap()
        .query_one(leaf, [name], |row| row.get::<_, u32>(0));
    let mut file = fs::File::options().write(true).open(&path).unwrap();
    file.seek(SeekFrom::Start(u64::from(page.unwrap() - 1) * 4_096))
        .unwrap();
    file.write_all(&[0; 4_096]).unwrap();
    drop(file);
    cluster.restart(1).await.unwrap();
    transfer(cluster.node(2), shard(cluster.node(2)).name(), 1).await;
    cluster
}

/// Checks that the node's own replica has every row, in the table and in the index.
async fn assert_intact(node: &Node) {
    let count =
        script("SELECT count(*) FROM t NOT INDEXED WHERE v IN (SELECT v FROM t WHERE v > '')");
    let counted = shard(node).read(|database| database.query(&count)).await;
    assert_eq!(value(counted.unwrap()), Value::Integer(500));
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_database_reaches_neither_a_backup_nor_a_new_node() {
    let mut cluster = cluster_with_damaged_leader("sqlite_autoindex_t_1").await;
    let compared = cluster.node(2).compare_replicas().await.remove(0);
    assert_eq!(compared.result.unwrap().outvoted(), [1].into());
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    cluster.node(1).backup(&backup).await.unwrap();
    cluster.add_node().await.unwrap();
    assert_intact(cluster.node(4)).await;
    for id in 1..=4 {
        cluster.stop(id).await.unwrap();
        fs::remove_dir_all(cluster.directory(id)).unwrap();
    }
    cluster.builder(1).restore(&backup).await.unwrap();
    for id in 1..=4 {
        cluster.restart(id).await.unwrap();
    }
    for node in cluster.nodes() {
        node.wait_until_ready(PATIENCE).await.unwrap();
    }
    assert_intact(cluster.node(1)).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuild_does_not_copy_a_damaged_leader_that_no_comparison_has_found_yet() {
    let cluster = cluster_with_damaged_leader("t").await;
    let (node, name) = (cluster.node(2), &"sql/0".parse().unwrap());
    node.rebuild_replica(name, 3).await.unwrap();
    assert_intact(cluster.node(3)).await;
    let error = node.rebuild_replica_from(name, 3, 1).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "its digest failed");
    node.rebuild_replica(name, 1).await.unwrap();
    assert_intact(cluster.node(1)).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_leader_is_not_copied_although_no_majority_outvotes_it() {
    let mut cluster = cluster_with_damaged_leader("t").await;
    cluster.kill(3).await.unwrap();
    let compared = cluster.node(2).compare_replicas().await.remove(0);
    let comparison = compared.result.unwrap();
    assert!(comparison.failed() == [1].into() && comparison.outvoted().is_empty());
    cluster.add_node().await.unwrap();
    assert_intact(cluster.node(4)).await;
    cluster.node(2).remove_node(3).await.unwrap();
    let name = "sql/0".parse().unwrap();
    cluster.node(2).rebuild_replica(&name, 1).await.unwrap();
    assert_intact(cluster.node(1)).await;
    cluster.shutdown().await.unwrap();
}
