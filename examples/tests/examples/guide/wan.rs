//! Checks that the timings in docs/guide.md match the presets.

use std::sync::Arc;
use std::time::Duration;

use openraft::Config;
use quicraft_manager::raft_config;
use quicraft_transport::openraft_010::RaftTiming;

fn row(round_trip: &str, preset: &str, config: &Config) -> String {
    let (min, max) = (config.election_timeout_min, config.election_timeout_max);
    let seconds = |milliseconds: u64| Duration::from_millis(milliseconds).as_secs_f64();
    format!(
        "| {round_trip} | `{preset}` | {} ms | {min} to {max} ms | {} to {} s | {} s |",
        config.heartbeat_interval,
        // openraft waits for the leader's lease to expire, and then for the voter's own random
        // timeout.
        seconds(max + min),
        seconds(max + max),
        RaftTiming::derive(config).idle_timeout.as_secs_f64(),
    )
}

#[test]
fn the_timing_table_matches_the_presets() {
    let wan = |milliseconds| raft_config::wan(Duration::from_millis(milliseconds));
    let expected = [
        row("up to 35 ms", "datacenter()", &raft_config::datacenter()),
        row("up to 75 ms", "lan()", &raft_config::lan()),
        row("100 ms", "wan(100 ms)", &wan(100)),
        row("200 ms", "wan(200 ms)", &wan(200)),
    ];
    let page = include_str!("../../../../docs/guide.md");
    let header = "| longest round trip | preset |";
    let table = page.lines().skip_while(|line| !line.starts_with(header));
    let rows: Vec<_> = table
        .skip(2)
        .take_while(|line| line.starts_with('|'))
        .collect();
    assert_eq!(
        rows, expected,
        "the table below `{header}` in docs/guide.md"
    );
}

const ROUND_TRIP_MAX: Duration = Duration::from_millis(100);

#[test]
fn a_preset_is_safe_for_its_round_trip() {
    let raft_config = Arc::new(raft_config::wan(ROUND_TRIP_MAX));
    let judgement = raft_config::judge(&raft_config, ROUND_TRIP_MAX);
    assert_eq!(judgement, raft_config::TimingJudgement::Safe);
}
