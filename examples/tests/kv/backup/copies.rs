//! Starts raw copies of data directories next to the running original cluster.

use super::client::{assert_keys, call, write_keys};
use super::nodes::{Site, addresses, copy, start_all};

/// Two copies form a cluster whose state keeps the address of the original node 3. Neither copy may
/// dial that address, even after a restart and while the original of a copy is down.
#[tokio::test]
async fn copies_at_new_addresses_work_and_never_reach_the_original_cluster() {
    let mut site = Site::new(1);
    let (mut originals, mut copies) = (site.cluster([1, 2, 3]), site.cluster([1, 2]));
    start_all(&mut originals).await;
    let keys = write_keys(&addresses(&originals), "key", 20).await;
    for node in &mut originals {
        node.kill().await;
    }
    for (original, node) in originals.iter().zip(&copies) {
        copy(&original.data, &node.data).await;
    }
    originals[1].start();
    originals[2].start();

    for _ in 0..2 {
        copies.iter_mut().for_each(|node| node.start());
        for node in &copies {
            node.ready().await;
            copies[0].shows("/admin/status", &node.raft).await;
        }
        assert_keys(&addresses(&copies), &keys).await;
        write_keys(&addresses(&copies), "drill", 5).await;
        for node in &mut copies {
            let status = call(&node.http, "GET", "/status", "").await.unwrap();
            let status: serde_json::Value = serde_json::from_str(&status).unwrap();
            let links = status["links"].as_array().unwrap();
            let third = links.iter().find(|link| link["peer"] == 3).unwrap();
            let is_untouched = third["connected"] == false && third["last_code"].is_null();
            assert!(is_untouched, "{third}");
            node.kill().await;
        }
    }

    // Node 3 would refuse the original node 1 if it had admitted its copy.
    originals[0].start();
    originals[1].kill().await;
    originals[0].shows("/kv/key-0", "key-0").await;
    let drill = call(&originals[0].http, "GET", "/kv/drill-0", "").await;
    assert!(drill.unwrap_err().to_string().contains("no such key"));
}
