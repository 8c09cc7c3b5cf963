//! Tests the status page in a real browser, against a cluster of processes.

mod driver;

#[cfg(unix)]
use quicraft::testing::TestCluster;
use quicraft_drills::layout::{Layout, Tuning};
use serde_json::Value;

use self::driver::Browser;
use crate::process::cluster::{Cluster, GROUPS};
use crate::support::wait_for;

/// A script that returns the page's visible text.
const SHOWN: &str = r#"
    const texts = (selector) => [...document.querySelectorAll(selector)].map((it) => it.innerText);
    const leaders = [...document.querySelectorAll('#group-rows tr')].map((row) =>
        [...row.cells].findIndex((cell) => cell.querySelector('button')));
    return {
        gone: texts('#gone:not([hidden])'),
        nodes: texts('#node-rows tr'), links: texts('#link-rows tr'), groups: texts('#group-rows th'),
        cells: document.querySelectorAll('#group-rows td').length, leaders,
        changes: texts('#changes li'), events: texts('#events li'), commands: texts('#concerns code'),
    };
"#;

/// A script that checks accessibility and small-screen layout, and returns one line per fault.
const FAULTS: &str = r#"
    const all = (selector) => [...document.querySelectorAll(selector)];
    const faults = [];
    const must = (is, fault) => is || faults.push(fault);
    must(document.documentElement.lang === 'en', 'no language');
    must(document.title.length > 0, 'no title');
    must(all('h1').length === 1 && all('main').length === 1, 'not exactly one h1 and one main');
    must(all('section').every((it) => document.getElementById(it.getAttribute('aria-labelledby'))),
        'a section without a name');
    must(all('table').every((it) => it.tHead.querySelector('th[scope=col]')), 'a table without column headers');
    must(all('tbody tr').every((it) => it.querySelector('th[scope=row]')), 'a row without a header');
    must(new Set(all('[id]').map((it) => it.id)).size === all('[id]').length, 'a duplicate id');
    must(document.querySelector('[role=log][aria-live=polite] #events'), 'events are not announced');
    must(document.documentElement.scrollWidth <= innerWidth, 'wider than its screen');
    return faults;
"#;

struct Page(Browser);

impl Page {
    /// Waits until `lacking` returns `false` for the page's visible text.
    async fn until(&self, what: &'static str, lacking: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, async || match self.0.run(SHOWN).await {
            shown if lacking(&shown) => Err(shown.to_string()),
            shown => Ok(shown),
        })
        .await
    }

    /// Asserts that the page has no accessibility faults. Only controls within `part` must have
    /// names, because those behind an open dialog are inert.
    async fn has_no_faults(&self, part: &str) {
        assert_eq!(self.0.run(FAULTS).await, serde_json::json!([]));
        let within = format!("{part} :is(button, a, input, select)");
        for label in self.0.labels(&within).await {
            assert!(!label.is_empty(), "a control has no accessible name");
        }
    }
}

fn length(list: &Value) -> usize {
    list.as_array().unwrap().len()
}

/// Returns whether one of the texts contains all of `words`.
fn says(list: &Value, words: &[&str]) -> bool {
    let mut texts = list.as_array().unwrap().iter();
    texts.any(|text| {
        let text = text.as_str().unwrap();
        words.iter().all(|word| text.contains(word))
    })
}

/// The page shows the nodes, links and groups. A button moves a leader, which produces an event. A
/// refused change shows the node's error. The advice for a dead peer has a command. When the node
/// itself is down the page says so, and it recovers when the node is back.
#[tokio::test]
async fn the_page_shows_and_changes_the_cluster() {
    let Some(browser) = Browser::start().await else {
        return;
    };
    let page = Page(browser);
    // Use long election timeouts, so that leaders stay put on a busy machine.
    let mut slow = Tuning::default();
    slow.heartbeat_ms = Some(1_000);
    slow.election_min_ms = Some(4_000);
    slow.election_max_ms = Some(8_000);
    let layout = Layout::new(3, GROUPS).unwrap().tuned(slow);
    let mut cluster = Cluster::start(layout).await;
    page.0.open(&cluster.nodes.url(0).unwrap()).await;

    let groups = usize::try_from(GROUPS).unwrap() + 1;
    let shown = page
        .until("the cluster on the page", |shown| {
            // The round-trip time is followed by the dialling node, which can be either end.
            let is_up = |peer| says(&shown["links"], &[peer, "up", "ms\tnode ", "20"]);
            let leaders = shown["leaders"].as_array().unwrap().iter();
            let led = leaders.filter(|place| place.as_i64() > Some(0)).count();
            let is_member = |node| says(&shown["nodes"], &[node, "member", "2 of 2"]);
            !is_up("node 2") || !is_up("node 3") || !is_member("node 3") || led != groups
        })
        .await;
    assert_eq!(length(&shown["nodes"]), 3, "{shown}");
    assert_eq!(shown["cells"], 3 * groups, "{shown}");
    assert!(
        says(&shown["groups"], &["kv/0"]) && says(&shown["groups"], &["meta"]),
        "{shown}"
    );
    page.has_no_faults("body").await;

    // The first row is kv/0.
    let before = shown["leaders"][0].as_i64();
    page.0.click("#group-rows tr:first-child button").await;
    page.has_no_faults("dialog").await;
    page.0.click("#question-yes").await;
    let shown = page
        .until("another leader of kv/0", |shown| {
            let now = shown["leaders"][0].as_i64();
            now <= Some(0)
                || now == before
                || !says(&shown["events"], &["the leader", "kv/0"])
                || !says(&shown["changes"], &["now leads kv/0 (took"])
        })
        .await;
    let leader = shown["leaders"][0].as_u64();
    let status = cluster.clients.status(0).await.unwrap();
    assert_eq!(status.groups[0].leader, leader, "{shown}");

    page.0.click("#add").await;
    page.0.write("[name=raft]", "nowhere").await;
    page.0.write("[name=http]", "<b>127.0.0.1</b>:1").await;
    page.0.click("#question-yes").await;
    let refused = |shown: &Value| !says(&shown["changes"], &["Adding node 4", "(400)", "nowhere"]);
    page.until("a refusal with its reason", refused).await;

    cluster.nodes.kill(2).await.unwrap();
    let no_advice = |shown: &Value| !says(&shown["commands"], &["quicraft replace 3"]);
    page.until("the command for a lost node", no_advice).await;
    cluster.nodes.start(2).unwrap();

    cluster.nodes.kill(0).await.unwrap();
    let there = |shown: &Value| !says(&shown["gone"], &["Node 1 is not responding"]);
    page.until("that the node is gone", there).await;
    cluster.nodes.start(0).unwrap();
    let old = |shown: &Value| {
        length(&shown["gone"]) > 0 || !says(&shown["events"], &["This node restarted"])
    };
    page.until("the node again", old).await;

    page.0.resize(360, 740).await;
    page.has_no_faults("body").await;
    let complaints = page.0.complaints().await;
    let is_policy = |line: &&String| line.contains("Policy") || line.contains("Error:");
    assert_eq!(complaints.iter().find(is_policy), None);
    page.0.end().await;
    cluster.linked().await;
    cluster.stop().await;
}

/// The names of clusters, zones and groups cannot contain markup. A path can, and reaches the page
/// in a warning.
#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_a_node_is_read_only_and_shows_markup_as_text() {
    use quicraft::{NodeBuilder, StateMachine};
    use quicraft_storage::internal::restart::LostFile;
    use serde::{Deserialize, Serialize};

    #[derive(Default, Serialize, Deserialize)]
    struct Names(Vec<String>);

    impl StateMachine for Names {
        type Command = String;
        type Response = ();

        fn apply(&mut self, name: String) {
            self.0.push(name);
        }
    }

    const NAME: &str = "<img src=x onerror=\"document.title='hacked'\"><b>Ann & Bo</b></li>";
    let Some(browser) = Browser::start().await else {
        return;
    };
    let names = |node: NodeBuilder| node.shards::<Names>("names", 3).admin();
    let (page, cluster) = (Page(browser), TestCluster::start(1, names).await.unwrap());
    let any_port = ([127, 0, 0, 1], 0).into();
    let admin = cluster.node(1).admin().unwrap();
    let server = admin.serve_http(any_port).await.unwrap();
    let url = format!("http://{}/", server.local_addr().unwrap());
    page.0.open(&url).await;
    let lacks_shards = |shown: &Value| !says(&shown["groups"], &["names/2"]);
    page.until("the shards on the page", lacks_shards).await;

    let checks = cluster.node(1).disk().restart_checks();
    let _check = checks.add(None, || Err(LostFile::new(NAME, "is missing")));
    checks.run();
    wait_for("the name on the page", async || {
        let text = page.0.run("return document.body.innerText").await;
        let is_shown = text.as_str().unwrap().contains(NAME);
        is_shown.then_some(()).ok_or_else(|| text.to_string())
    })
    .await;
    let elements = "return document.querySelectorAll('img, b, main button:enabled').length";
    assert_eq!(page.0.run(elements).await, 0);
    assert_ne!(page.0.run("return document.title").await, "hacked");
    page.has_no_faults("header").await;
    page.0.end().await;
}
