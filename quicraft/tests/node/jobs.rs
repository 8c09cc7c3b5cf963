//! Tests of the job queue example.

use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, NodeBuilder};

use crate::job_queue::{Command, Queue, Response};
use crate::{PATIENCE, assert_error, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn low_disk_refuses_new_jobs_but_lets_workers_drain_the_queue() {
    let declare = |node: NodeBuilder| node.shards::<Queue>("queues", 1);
    let queue = |cluster: &TestCluster| {
        let shards = cluster.node(1).shards::<Queue>("queues").unwrap();
        shards.for_key("").with_timeout(PATIENCE)
    };
    let submit = || Command::Submit {
        job: "resize".to_owned(),
    };
    let mut cluster = TestCluster::start(1, declare).await.unwrap();
    queue(&cluster).propose(submit()).await.unwrap();
    cluster.reconfigure(move |node| {
        declare(node).configure_manager(|config| config.disk_reserve_bytes = Some(u64::MAX))
    });
    cluster.restart(1).await.unwrap();
    let (manager, queue) = (cluster.node(1).manager(), queue(&cluster));
    queue.read(|_| ()).await.unwrap();
    eventually(|| manager.check_space(queue.name()).is_err()).await;

    let error = queue.propose(submit()).await.unwrap_err();
    assert_error(&error, ErrorKind::Unavailable, "low on disk space");
    let Response::Leased { token, .. } = queue.propose(Command::Lease).await.unwrap() else {
        panic!("the queue has lost its job");
    };
    let completed = queue.propose(Command::Complete { token }).await;
    assert_eq!(completed.unwrap(), Response::Done);
    let leased = queue.propose(Command::Lease).await;
    assert_eq!(leased.unwrap(), Response::NoJob);
    cluster.shutdown().await.unwrap();
}
