# Run by `make alerts`. Each alert has a case in which it stays silent and one in which it fires.

rule_files:
  - alerts.yml

evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - series: 'quicraft_groups_without_leader{instance="a"}'
        values: 0 3x10
    alert_rule_test:
      - alertname: QuicraftGroupWithoutLeader
        eval_time: 2m
        exp_alerts: []
      - alertname: QuicraftGroupWithoutLeader
        eval_time: 4m
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "a has no leader for 3 of its groups and cannot write to them."
              runbook_url: &runbook https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

  - interval: 1m
    input_series:
      - series: 'quicraft_groups_failed{instance="a"}'
        values: 0 1x10
    alert_rule_test:
      - alertname: QuicraftGroupFailed
        eval_time: 1m
        exp_alerts: []
      - alertname: QuicraftGroupFailed
        eval_time: 3m
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "Groups that have failed and stopped on a: 1."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_events_total{event="entry_undecodable",instance="a"}'
        values: 0x10 1+6x10
    alert_rule_test:
      - alertname: QuicraftEntryUndecodable
        eval_time: 10m
        exp_alerts: []
      - alertname: QuicraftEntryUndecodable
        eval_time: 15m
        exp_alerts:
          - exp_labels: { event: entry_undecodable, instance: a, severity: critical }
            exp_annotations:
              summary: "a or one of its peers cannot decode a log entry, so a group is stalled on that node."
              runbook_url: *runbook

  # The counter is created by the first event.
  - interval: 1m
    input_series:
      - series: 'quicraft_events_total{event="duplicate_node",instance="a"}'
        values: _x5 1+2x10
    alert_rule_test:
      - alertname: QuicraftDuplicateNode
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftDuplicateNode
        eval_time: 8m
        exp_alerts:
          - exp_labels: { event: duplicate_node, instance: a, severity: critical }
            exp_annotations:
              summary: "a has seen two live processes with the same node ID."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_formation_state{state="asking",instance="a"}'
        values: 1x30
      - series: 'quicraft_formation_state{state="formed",instance="a"}'
        values: 0x30
    alert_rule_test:
      - alertname: QuicraftClusterNotFormed
        eval_time: 10m
        exp_alerts: []
      - alertname: QuicraftClusterNotFormed
        eval_time: 16m
        exp_alerts:
          - exp_labels: { instance: a, state: asking, severity: critical }
            exp_annotations:
              summary: "a has not joined a cluster: its state is asking."
              runbook_url: *runbook

  # Two leaders report the same lagging follower. The lag of a second follower is unknown.
  - interval: 1m
    input_series:
      - series: 'quicraft_replication_lag_seconds{group="kv/1",peer="3",instance="a"}'
        values: 0 60+60x20
      - series: 'quicraft_replication_lag_seconds{group="kv/2",peer="3",instance="b"}'
        values: 0 30+60x20
      - series: 'quicraft_replication_lag_seconds{group="kv/1",peer="2",instance="a"}'
        values: NaN NaN NaN NaN NaN NaN NaN NaN
    alert_rule_test:
      - alertname: QuicraftFollowerBehind
        eval_time: 10m
        exp_alerts: []
      - alertname: QuicraftFollowerBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: { peer: "3", severity: warning }
            exp_annotations:
              summary: "Node 3 is 12m 0s behind the leader of a group."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_link_up{peer="3",instance="a"}'
        values: 1 0x30
      - series: 'quicraft_events_total{event="dial_failed",instance="a"}'
        values: 0 2+2x30
    alert_rule_test:
      - alertname: QuicraftLinkDown
        eval_time: 15m
        exp_alerts: []
      - alertname: QuicraftLinkDown
        eval_time: 17m
        exp_alerts:
          - exp_labels: { instance: a, peer: "3", severity: warning }
            exp_annotations:
              summary: "a has had no link to node 3 for 15 minutes, and its dials are failing."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_link_up{peer="3",instance="a"}'
        values: 1 0x30
      - series: 'quicraft_events_total{event="parked",instance="a"}'
        values: _ 1x4 2x4 3x4 4x4
    alert_rule_test:
      - alertname: QuicraftPeerParked
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftPeerParked
        eval_time: 12m
        exp_alerts:
          - exp_labels: { instance: a, peer: "3", severity: warning }
            exp_annotations:
              summary: "Node 3 has refused a with a fatal error."
              runbook_url: *runbook

  # Many transfers fail together when a node restarts. Later, one fails every minute.
  - interval: 1m
    input_series:
      - series: 'quicraft_events_total{event="snapshot_failed",instance="a"}'
        values: 0 40x40 41+1x60
    alert_rule_test:
      - alertname: QuicraftSnapshotsFail
        eval_time: 1h10m
        exp_alerts: []
      - alertname: QuicraftSnapshotsFail
        eval_time: 1h20m
        exp_alerts:
          - exp_labels: { event: snapshot_failed, instance: a, severity: warning }
            exp_annotations:
              summary: "Snapshot transfers to or from a have been failing for 30 minutes."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_timing_unsafe{peer="3",instance="a"}'
        values: 0 1x20
    alert_rule_test:
      - alertname: QuicraftTimingUnsafe
        eval_time: 10m
        exp_alerts: []
      - alertname: QuicraftTimingUnsafe
        eval_time: 12m
        exp_alerts:
          - exp_labels: { instance: a, peer: "3", severity: warning }
            exp_annotations:
              summary: "The round trip from a to node 3 is too long for Raft's timeouts."
              runbook_url: *runbook

  - interval: 5m
    input_series:
      - series: 'quicraft_release{instance="a"}'
        values: 8x310
      - series: 'quicraft_release{instance="b"}'
        values: 7x310
      - series: 'quicraft_lowest_release{instance="a"}'
        values: 7x310
      - series: 'quicraft_lowest_release{instance="b"}'
        values: 7x310
    alert_rule_test:
      - alertname: QuicraftUpgradeUnfinished
        eval_time: 23h
        exp_alerts: []
      - alertname: QuicraftUpgradeUnfinished
        eval_time: 25h
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "A node still runs release 7, a day after others were upgraded."
              runbook_url: *runbook

  # The value for a peer's certificate may be stale.
  - interval: 5m
    input_series:
      - series: 'quicraft_certificate_seconds_left{peer="self",instance="a"}'
        values: 608400-300x50
      - series: 'quicraft_certificate_seconds_left{peer="3",instance="a"}'
        values: 0x50
    alert_rule_test:
      - alertname: QuicraftCertificateNearEnd
        eval_time: 1h
        exp_alerts: []
      - alertname: QuicraftCertificateNearEnd
        eval_time: 4h
        exp_alerts:
          - exp_labels: { instance: a, peer: self, severity: warning }
            exp_annotations:
              summary: "The certificate of a expires in 6d 21h 0m 0s."
              runbook_url: *runbook

  - interval: 5m
    input_series:
      - series: 'quicraft_certificate_seconds_left{peer="self",instance="a"}'
        values: 86400-300x10
    alert_rule_test:
      - alertname: QuicraftCertificateEnds
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftCertificateEnds
        eval_time: 15m
        exp_alerts:
          - exp_labels: { instance: a, peer: self, severity: critical }
            exp_annotations:
              summary: "The certificate of a expires in 23h 45m 0s, which will close all its links."
              runbook_url: *runbook

  # Node b has no CRL.
  - interval: 5m
    input_series:
      - series: 'quicraft_crl_seconds_left{instance="a"}'
        values: 176400-300x50
      - series: 'quicraft_crl_seconds_left{instance="b"}'
        values: Inf Inf Inf Inf Inf Inf
    alert_rule_test:
      - alertname: QuicraftCrlNearEnd
        eval_time: 1h
        exp_alerts: []
      - alertname: QuicraftCrlNearEnd
        eval_time: 4h
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "A revocation list on a is due in 1d 21h 0m 0s."
              runbook_url: *runbook

  - interval: 5m
    input_series:
      - series: 'quicraft_crl_seconds_left{instance="a"}'
        values: 0-300x10
    alert_rule_test:
      - alertname: QuicraftCrlOverdue
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftCrlOverdue
        eval_time: 15m
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "A revocation list on a is overdue. After one more day, no node will be admitted."
              runbook_url: *runbook

  # An ordinary rolling restart, as seen by the last of three nodes. Each node is down for 4
  # minutes. Node d still reports stale metrics for a node that was removed.
  - interval: 1m
    input_series:
      - series: 'quicraft_link_up{peer="1",instance="c"}'
        values: 1x4 0x3 1x20 stale _x3 1x26
      - series: 'quicraft_link_up{peer="2",instance="c"}'
        values: 1x14 0x3 1x10 stale _x3 1x26
      - series: 'quicraft_events_total{event="dial_failed",instance="c"}'
        values: _x5 1+4x3 13x5 17+4x3 29x10 stale _x3 0x26
      - series: 'quicraft_events_total{event="snapshot_failed",instance="c"}'
        values: 0x8 40x20 stale _x3 0x26
      - series: 'quicraft_replication_lag_seconds{group="kv/1",peer="1",instance="c"}'
        values: 0x4 60+60x3 100 0x19 stale
      - series: 'quicraft_replication_lag_seconds{group="kv/1",peer="2",instance="c"}'
        values: 0x14 60+60x3 100 0x9 stale
      - series: 'quicraft_groups_without_leader{instance="c"}'
        values: 0x4 2 0x8 2 0x13 stale _x3 5 0x25
      - series: 'quicraft_formation_state{state="asking",instance="c"}'
        values: 0x29 stale _x3 1x1 0x24
      - series: 'quicraft_release{instance="c"}'
        values: 7x29 stale _x3 8x26
      - series: 'quicraft_lowest_release{instance="c"}'
        values: 7x29 stale _x3 NaN 7 8x24
      - series: 'quicraft_link_up{peer="9",instance="d"}'
        values: 0x60
      - series: 'quicraft_certificate_seconds_left{peer="9",instance="d"}'
        values: 3600x60
      - series: 'quicraft_events_total{event="dial_failed",instance="d"}'
        values: 7x60
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[1h])
        eval_time: 1h
        exp_samples: []

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="wrong_clock"}'
        values: 0 1x10
    alert_rule_test:
      - alertname: QuicraftClockWrong
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftClockWrong
        eval_time: 7m
        exp_alerts:
          - exp_labels: { instance: a, reason: wrong_clock, severity: warning }
            exp_annotations:
              summary: "The clock of a is wrong, so it may refuse valid certificates."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="no_room_for_copy"}'
        values: 0 1x10
    alert_rule_test:
      - alertname: QuicraftNoRoomForCopy
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftNoRoomForCopy
        eval_time: 7m
        exp_alerts:
          - exp_labels: { instance: a, reason: no_room_for_copy, severity: warning }
            exp_annotations:
              summary: "a has too little disk space to copy or back up a shard."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="snapshot_failed"}'
        values: 0 1x10
    alert_rule_test:
      - alertname: QuicraftSnapshotFailed
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftSnapshotFailed
        eval_time: 7m
        exp_alerts:
          - exp_labels: { instance: a, reason: snapshot_failed, severity: warning }
            exp_annotations:
              summary: "A group on a cannot build a snapshot, so its log keeps growing."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="low_disk_space"}'
        values: 0 1x10
    alert_rule_test:
      - alertname: QuicraftDiskFull
        eval_time: 1m
        exp_alerts: []
      - alertname: QuicraftDiskFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: { instance: a, reason: low_disk_space, severity: critical }
            exp_annotations:
              summary: "a is low on disk space, so groups that need it refuse new data."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_disk_free_bytes{instance="a",path="logs"}'
        values: 2048x20 1024x20
      - series: 'quicraft_disk_reserve_bytes{instance="a",path="logs"}'
        values: 1024x41
    alert_rule_test:
      - alertname: QuicraftDiskNearlyFull
        eval_time: 20m
        exp_alerts: []
      - alertname: QuicraftDiskNearlyFull
        eval_time: 40m
        exp_alerts:
          - exp_labels: { instance: a, path: logs, severity: warning }
            exp_annotations:
              summary: "a will soon refuse new data: 1kiB are free."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="disk_stalled"}'
        values: 0 1 0x5 1 0 1 0 1 0 1
    alert_rule_test:
      - alertname: QuicraftDiskStalled
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftDiskStalled
        eval_time: 13m
        exp_alerts:
          - exp_labels: { instance: a, reason: disk_stalled, severity: critical }
            exp_annotations:
              summary: "The disk of a keeps exceeding its deadline."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="catching_up"}'
        values: 0 1x15
      - series: 'quicraft_ready{instance="a"}'
        values: 1x16
      - series: 'quicraft_health_reason{instance="b",reason="catching_up"}'
        values: 1x16
      - series: 'quicraft_ready{instance="b"}'
        values: 0x16
    alert_rule_test:
      - alertname: QuicraftGroupStuck
        eval_time: 10m
        exp_alerts: []
      - alertname: QuicraftGroupStuck
        eval_time: 12m
        exp_alerts:
          - exp_labels: { instance: a, reason: catching_up, severity: warning }
            exp_annotations:
              summary: "a is ready, but one of its groups has not served for 10 minutes."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_ready{instance="a"}'
        values: 1 0x15
    alert_rule_test:
      - alertname: QuicraftNotReady
        eval_time: 10m
        exp_alerts: []
      - alertname: QuicraftNotReady
        eval_time: 12m
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "a has been unable to serve requests for 10 minutes."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_replica_differs{instance="a",group="bank/0",replica="3"}'
        values: 1 1 1 0x5
      - series: 'quicraft_replica_differs{instance="b",group="bank/0",replica="3"}'
        values: 1 1 1 0x5
    alert_rule_test:
      - alertname: QuicraftReplicasDiffer
        eval_time: 1m
        exp_alerts:
          - exp_labels: { group: bank/0, replica: "3", severity: critical }
            exp_annotations:
              summary: "The replica of bank/0 on node 3 differs from other replicas."
              runbook_url: *runbook
      - alertname: QuicraftReplicasDiffer
        eval_time: 5m
        exp_alerts: []

  # The last node of one cluster disappears after 10 minutes, while another cluster keeps running.
  - interval: 1m
    input_series:
      - series: 'quicraft_ready{job="notes",instance="a"}'
        values: 1 stale
      - series: 'quicraft_ready{job="notes",instance="b"}'
        values: 1x9 stale
      - series: 'quicraft_ready{job="queue",instance="c"}'
        values: 1x20
    alert_rule_test:
      - alertname: QuicraftClusterDown
        eval_time: 11m
        exp_alerts: []
      - alertname: QuicraftClusterDown
        eval_time: 13m
        exp_alerts:
          - exp_labels: { job: notes, severity: critical }
            exp_annotations:
              summary: "No node of notes responds to Prometheus."
              runbook_url: *runbook

  # Node b only restarts, and target c is another program.
  - interval: 1m
    input_series:
      - series: 'quicraft_ready{job="notes",instance="a"}'
        values: 1 stale
      - series: 'up{job="notes",instance="a"}'
        values: 1 0x10
      - series: 'up{job="notes",instance="b"}'
        values: 1x4 0 0 1x4
      - series: 'up{job="other",instance="c"}'
        values: 0x11
    alert_rule_test:
      - alertname: QuicraftNodeDown
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftNodeDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: notes, instance: a, severity: warning }
            exp_annotations:
              summary: "a has not responded to Prometheus for 5 minutes."
              runbook_url: *runbook

  # Node a has no peers, and c is another program.
  - interval: 1m
    input_series:
      - series: 'process_start_time_seconds{instance="a"}'
        values: 0 0 2 2 4 4 6 6 8 8
      - series: 'quicraft_ready{instance="a"}'
        values: 1x9
      - series: 'process_start_time_seconds{instance="c"}'
        values: 0+1x9
    alert_rule_test:
      - alertname: QuicraftNodeRestarting
        eval_time: 8m
        exp_alerts: []
      - alertname: QuicraftNodeRestarting
        eval_time: 9m
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "a has restarted 4 times in 15 minutes."
              runbook_url: *runbook

  # This node exports no start time.
  - interval: 1m
    input_series:
      - series: 'quicraft_link_sent_datagrams_total{instance="a",peer="2"}'
        values: 90 10 90 10 90 10 90 10 90 170
    alert_rule_test:
      - alertname: QuicraftNodeRestarting
        eval_time: 7m
        exp_alerts: []
      - alertname: QuicraftNodeRestarting
        eval_time: 9m
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "a has restarted 4 times in 15 minutes."
              runbook_url: *runbook

  # One burst of failures does not count, unlike the steady failures from minute 10 on.
  - interval: 1m
    input_series:
      - series: 'quicraft_commands_total{job="notes",instance="a",operation="propose",outcome="done"}'
        values: 0+900x20
      - series: 'quicraft_commands_total{job="notes",instance="a",operation="propose",outcome="no_leader"}'
        values: 0 5000x19
      - series: 'quicraft_commands_total{job="notes",instance="a",operation="propose",outcome="overloaded"}'
        values: 0x9 0+100x10
    alert_rule_test:
      - alertname: QuicraftRequestsFail
        eval_time: 7m
        exp_alerts: []
      - alertname: QuicraftRequestsFail
        eval_time: 19m
        exp_alerts:
          - exp_labels: { job: notes, instance: a, severity: critical }
            exp_annotations:
              summary: "10% of the requests on a fail."
              runbook_url: *runbook

  # From minute 15 on, one request in ten is slow.
  - interval: 1m
    input_series:
      - series: 'quicraft_command_seconds_bucket{job="notes",instance="a",operation="read",le="1"}'
        values: 0+100x14 1500+90x15
      - series: 'quicraft_command_seconds_bucket{job="notes",instance="a",operation="read",le="3"}'
        values: 0+100x30
      - series: 'quicraft_command_seconds_bucket{job="notes",instance="a",operation="read",le="+Inf"}'
        values: 0+100x30
    alert_rule_test:
      - alertname: QuicraftRequestsSlow
        eval_time: 15m
        exp_alerts: []
      - alertname: QuicraftRequestsSlow
        eval_time: 28m
        exp_alerts:
          - exp_labels: { job: notes, instance: a, severity: warning }
            exp_annotations:
              summary: "More than 1% of the requests on a take over a second."
              runbook_url: *runbook

  # A rolling restart causes the first 12 terms. From minute 45 on, there is an election every minute.
  - interval: 1m
    input_series:
      - series: 'quicraft_elections_total{job="notes",instance="a",group="g"}'
        values: 0+2x6 12x37 12+1x45
    alert_rule_test:
      - alertname: QuicraftElectionsFrequent
        eval_time: 40m
        exp_alerts: []
      - alertname: QuicraftElectionsFrequent
        eval_time: 85m
        exp_alerts:
          - exp_labels: { job: notes, severity: warning }
            exp_annotations:
              summary: "A group of notes has had more than 5 elections per 10 minutes for half an hour."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="cannot_restart"}'
        values: 0 1x20
    alert_rule_test:
      - alertname: QuicraftCannotRestart
        eval_time: 1m
        exp_alerts: []
      - alertname: QuicraftCannotRestart
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: a, reason: cannot_restart, severity: critical }
            exp_annotations:
              summary: "a has lost files that a restart needs. Take a backup before it stops."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="contradicted"}'
        values: 0 1x20
    alert_rule_test:
      - alertname: QuicraftReplicaContradicted
        eval_time: 1m
        exp_alerts: []
      - alertname: QuicraftReplicaContradicted
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: a, reason: contradicted, severity: critical }
            exp_annotations:
              summary: "A replica on a has stopped, and may hold the only copy of some writes."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="other_cluster"}'
        values: 0 1x20
    alert_rule_test:
      - alertname: QuicraftOtherCluster
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftOtherCluster
        eval_time: 6m
        exp_alerts:
          - exp_labels: { instance: a, reason: other_cluster, severity: critical }
            exp_annotations:
              summary: "a refuses all requests, because most of its members belong to another cluster."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="task_failed"}'
        values: 0 1x20
    alert_rule_test:
      - alertname: QuicraftTaskFailed
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftTaskFailed
        eval_time: 6m
        exp_alerts:
          - exp_labels: { instance: a, reason: task_failed, severity: warning }
            exp_annotations:
              summary: "A background task of a has panicked."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="low_memory"}'
        values: 0 1x20
    alert_rule_test:
      - alertname: QuicraftResourceLow
        eval_time: 2m
        exp_alerts: []
      - alertname: QuicraftResourceLow
        eval_time: 3m
        exp_alerts:
          - exp_labels: { instance: a, reason: low_memory, severity: warning }
            exp_annotations:
              summary: "a is running out of a resource: low_memory."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="wrong_address"}'
        values: 0 1x20
    alert_rule_test:
      - alertname: QuicraftAddressWrong
        eval_time: 10m
        exp_alerts: []
      - alertname: QuicraftAddressWrong
        eval_time: 11m
        exp_alerts:
          - exp_labels: { instance: a, reason: wrong_address, severity: warning }
            exp_annotations:
              summary: "a cannot dial a member at its recorded address."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_health_reason{instance="a",reason="restored"}'
        values: 0 1x20
    alert_rule_test:
      - alertname: QuicraftRestoreUnfinished
        eval_time: 15m
        exp_alerts: []
      - alertname: QuicraftRestoreUnfinished
        eval_time: 16m
        exp_alerts:
          - exp_labels: { instance: a, reason: restored, severity: warning }
            exp_annotations:
              summary: "a was restored from a copy, and has not caught up for 15 minutes."
              runbook_url: *runbook

  # From minute 10 on, 2% of the syncs on node a are slow. The idle node b has one slow sync then.
  - interval: 1m
    input_series:
      - series: 'quicraft_log_sync_seconds_bucket{instance="a",le="0.3"}'
        values: 0+980x30
      - series: 'quicraft_log_sync_seconds_bucket{instance="a",le="1"}'
        values: 0+980x9 9800+1000x20
      - series: 'quicraft_log_sync_seconds_bucket{instance="a",le="+Inf"}'
        values: 0+980x9 9800+1000x20
      - series: 'quicraft_log_sync_seconds_bucket{instance="b",le="0.3"}'
        values: 0x30
      - series: 'quicraft_log_sync_seconds_bucket{instance="b",le="1"}'
        values: 0x9 1x20
      - series: 'quicraft_log_sync_seconds_bucket{instance="b",le="+Inf"}'
        values: 0x9 1x20
    alert_rule_test:
      - alertname: QuicraftSyncsSlow
        eval_time: 20m
        exp_alerts: []
      - alertname: QuicraftSyncsSlow
        eval_time: 24m
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "More than 1% of the log's syncs on a take over 300 ms."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_groups_under_replicated{job="notes",instance="a"}'
        values: 0 2x40
      - series: 'quicraft_groups_under_replicated{job="notes",instance="b"}'
        values: 0 2x40
    alert_rule_test:
      - alertname: QuicraftReplicasMissing
        eval_time: 30m
        exp_alerts: []
      - alertname: QuicraftReplicasMissing
        eval_time: 31m
        exp_alerts:
          - exp_labels: { job: notes, severity: warning }
            exp_annotations:
              summary: "Groups of notes with fewer voters than their replication factor: 2."
              runbook_url: *runbook

  # The day begins when the last node has been upgraded.
  - interval: 5m
    input_series:
      - series: 'quicraft_groups_unused{job="notes",instance="a"}'
        values: 4x330
      - series: 'quicraft_groups_unused{job="notes",instance="b"}'
        values: 0x23 4x306
    alert_rule_test:
      - alertname: QuicraftShardsUnused
        eval_time: 25h
        exp_alerts: []
      - alertname: QuicraftShardsUnused
        eval_time: 26h
        exp_alerts:
          - exp_labels: { job: notes, severity: warning }
            exp_annotations:
              summary: "Shards of notes that no node declares, and that prevent a complete backup: 4."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_credentials_unreadable{instance="a"}'
        values: 0 1x10
    alert_rule_test:
      - alertname: QuicraftCredentialsUnreadable
        eval_time: 5m
        exp_alerts: []
      - alertname: QuicraftCredentialsUnreadable
        eval_time: 6m
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "a cannot load its credential files, so it may be unable to restart."
              runbook_url: *runbook

  - interval: 1m
    input_series:
      - series: 'quicraft_ca_seconds_left{job="notes",instance="a"}'
        values: 2678400x9 2505600x70
    alert_rule_test:
      - alertname: QuicraftCaNearEnd
        eval_time: 69m
        exp_alerts: []
      - alertname: QuicraftCaNearEnd
        eval_time: 70m
        exp_alerts:
          - exp_labels: { job: notes, severity: warning }
            exp_annotations:
              summary: "The CA of notes expires in 29d 0h 0m 0s."
              runbook_url: *runbook

  # Node b has no list, and neither has any node of the other cluster. Node c lacks a revocation.
  - interval: 1m
    input_series:
      - series: 'quicraft_crl_seconds_left{job="notes",instance="a"}'
        values: 900000x20
      - series: 'quicraft_crl_seconds_left{job="notes",instance="b"}'
        values: Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf
      - series: 'quicraft_crl_seconds_left{job="notes",instance="c"}'
        values: 900000x20
      - series: 'quicraft_crl_seconds_left{job="other",instance="d"}'
        values: Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf
      - series: 'quicraft_crl_revocations{job="notes",instance="a"}'
        values: 2x20
      - series: 'quicraft_crl_revocations{job="notes",instance="b"}'
        values: 0x20
      - series: 'quicraft_crl_revocations{job="notes",instance="c"}'
        values: 1x20
    alert_rule_test:
      - alertname: QuicraftCrlMissing
        eval_time: 14m
        exp_alerts: []
      - alertname: QuicraftCrlMissing
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: notes, instance: b, severity: warning }
            exp_annotations:
              summary: "b has no revocation list, although other nodes have one."
              runbook_url: *runbook
      - alertname: QuicraftCrlOutdated
        eval_time: 14m
        exp_alerts: []
      - alertname: QuicraftCrlOutdated
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: notes, instance: c, severity: warning }
            exp_annotations:
              summary: "The revocation list on c lacks revocations that other nodes have."
              runbook_url: *runbook
