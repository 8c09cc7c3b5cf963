//! Mishaps of the `notes` example that only real processes can show.

use std::fs::File;
use std::io::Write as _;

use tokio::net::UnixDatagram;

use crate::runbook::run_on_practice_cluster;

#[tokio::test]
async fn node_keeps_its_files_and_probes_when_clients_use_up_its_descriptors() {
    let commands = r#"
        stop_node 1
        (ulimit -n 256; exec notes $(cat node-1/arguments) --admin-http 127.0.0.1:8051) 2>> node-1/log &
        node=$! clients=127.0.0.1:8001
        retry curl -s --fail -o /dev/null http://127.0.0.1:8051/readyz
        set +x
        for _ in $(seq 280); do exec {idle}<> /dev/tcp/${clients/://}; done
        set -x
        is_exhausted() { ! curl -s --max-time 1 http://$clients/readyz; }
        retry is_exhausted
        curl -sS --fail --max-time 10 http://127.0.0.1:8051/readyz
        export QUICRAFT_DATA=node-1/data
        retry quicraft transfer notes/0 1
        curl -sS --fail -X PUT --data hello 'http://127.0.0.1:8002/notes/n[1-20]'
        quicraft backup --out backup
        warns() { quicraft status > status; grep 'Node 1 is running out of file descriptors' status; }
        has_no_other_problem() { warns && [ "$(grep -c '^- ' status)" = 1 ]; }
        retry has_no_other_problem
        kill -0 $node
        if grep 'ERROR quicraft\|panicked' node-1/log; then exit 1; fi
    "#;
    run_on_practice_cluster(commands).await;
}

#[tokio::test]
async fn hangup_reloads_the_credentials_and_does_not_stop_the_node() {
    let commands = "
        reloads() { grep 'reloaded after SIGHUP' node-1/log; }
        kill -HUP $(cat node-1/pid)
        retry reloads
        wait_ready 1
    ";
    run_on_practice_cluster(commands).await;
}

#[tokio::test]
async fn node_that_has_lost_its_data_is_told_to_be_replaced() {
    let commands = "
        stop_node 2; start_node 2; wait_ready 2
        kill_node 2; rm -r node-2/data; start_node 2
        explains() { curl -s http://127.0.0.1:8002/readyz | grep 'replace this node'; }
        retry explains
        advises() { quicraft --data node-1/data status | grep 'come back with an empty'; }
        retry advises
    ";
    run_on_practice_cluster(commands).await;
}

#[tokio::test]
async fn planned_changes_and_interrupted_backups_leave_no_errors_or_files() {
    let commands = "
        export QUICRAFT_DATA=node-1/data
        quicraft remove 3 --yes
        stop_node 2; start_node 2; wait_ready 1 2
        if grep ' ERROR ' node-*/log; then exit 1; fi
        kill -STOP $(cat node-1/pid)
        quicraft backup --out night & backup=$!
        retry test -e night.part
        kill $backup
        if wait $backup || ls night*; then exit 1; fi
    ";
    run_on_practice_cluster(commands).await;
}

#[tokio::test]
async fn taken_port_is_named_and_a_missing_crl_is_logged_once() {
    let commands = r#"
        stop_node 1
        rm node-1/crl.pem
        notes $(cat node-1/arguments) export --out exported 2> log
        test "$(grep -c 'crl.pem does not exist' log)" -le 1
        if notes $(sed 's/127.0.0.1:8001/127.0.0.1:8002/' node-1/arguments) 2> log; then exit 1; fi
        grep 'cannot listen on 127.0.0.1:8002 (--http)' log
        test "$(grep -c 'crl.pem does not exist' log)" = 1
    "#;
    run_on_practice_cluster(commands).await;
}

/// The socket stands in for systemd. `make systemd` tests the unit on the real one.
#[tokio::test]
async fn service_manager_hears_of_readiness_only_with_a_majority_and_of_a_removal_by_the_exit_code()
{
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    let log = directory.path().join("messages");
    let commands = format!(
        r#"
        messages={log}
        stop_node 1; stop_node 2; stop_node 3
        NOTIFY_SOCKET={socket} notes $(cat node-3/arguments) 2>> node-3/log &
        node=$!
        is_alive() {{ [ "$(grep -c '^WATCHDOG=1' $messages)" -ge 30 ]; }}
        retry is_alive
        grep '^STATUS=not ready' $messages
        if grep '^READY=1' $messages; then exit 1; fi
        start_node 1; start_node 2
        retry grep '^READY=1' $messages
        wait_ready 1 2
        quicraft --data node-1/data remove 3 --yes
        wait $node || code=$?
        [ $code = 10 ]
        retry grep '^STOPPING=1' $messages
        "#,
        log = log.display(),
        socket = path.display(),
    );
    let record = async {
        let mut log = File::create(&log).unwrap();
        let mut message = [0; 4096];
        while let Ok(length) = socket.recv(&mut message).await {
            log.write_all(&message[..length]).unwrap();
        }
    };
    tokio::select! {
        () = record => panic!("the socket has failed"),
        _ = run_on_practice_cluster(&commands) => {}
    }
}
