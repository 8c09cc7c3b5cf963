# Prometheus alert rules for nodes that use the manager. A `critical` alert should page someone, and
# a `warning` can wait until morning. No alert fires during a rolling restart. `make alerts` runs
# the tests in alerts_test.yml, and `make alert-faults` causes the faults on real processes.

groups:
  - name: quicraft
    rules:
      # This does not use `up`, because a pod that no longer exists has no such series.
      - alert: QuicraftClusterDown
        expr: group by (job) (present_over_time(quicraft_ready[1d])) unless on (job) quicraft_ready
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} responds to Prometheus."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # The second condition selects the jobs that scrape Quicraft's nodes, whatever their names.
      - alert: QuicraftNodeDown
        expr: up == 0 and on (job) present_over_time(quicraft_ready[7d])
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not responded to Prometheus for 5 minutes."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # Nodes that export no start time are judged by a counter that grows on an idle link too.
      - alert: QuicraftNodeRestarting
        expr: ((changes(process_start_time_seconds[15m]) and present_over_time(quicraft_ready[15m])) or max without (peer) (resets(quicraft_link_sent_datagrams_total[15m]))) > 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 15 minutes."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # The window is shorter than `for`, so the failures of a single election do not count.
      - alert: QuicraftRequestsFail
        expr: sum by (job, instance) (rate(quicraft_commands_total{operation=~"propose|read|query",outcome=~"no_leader|overloaded|unknown|failed"}[2m])) / sum by (job, instance) (rate(quicraft_commands_total{operation=~"propose|read|query"}[2m])) > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests on {{ $labels.instance }} fail."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftRequestsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(quicraft_command_seconds_bucket{operation=~"propose|read|query"}[2m]))) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 1% of the requests on {{ $labels.instance }} take over a second."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # The window is shorter than `for`, so a single slow sync on an idle node does not count.
      - alert: QuicraftSyncsSlow
        expr: histogram_quantile(0.99, rate(quicraft_log_sync_seconds_bucket[5m])) > 0.3
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 1% of the log's syncs on {{ $labels.instance }} take over 300 ms."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # A rolling restart causes only a few terms in each group, so it cannot keep this up.
      - alert: QuicraftElectionsFrequent
        expr: max by (job) (increase(quicraft_elections_total[10m])) > 5
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "A group of {{ $labels.job }} has had more than 5 elections per 10 minutes for half an hour."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftGroupWithoutLeader
        expr: quicraft_groups_without_leader > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader for {{ $value }} of its groups and cannot write to them."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftGroupFailed
        expr: quicraft_groups_failed > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Groups that have failed and stopped on {{ $labels.instance }}: {{ $value }}."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftDiskFull
        expr: quicraft_health_reason{reason="low_disk_space"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is low on disk space, so groups that need it refuse new data."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftDiskNearlyFull
        expr: quicraft_disk_free_bytes < 2 * quicraft_disk_reserve_bytes
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} will soon refuse new data: {{ $value | humanize1024 }}B are free."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftNoRoomForCopy
        expr: quicraft_health_reason{reason="no_room_for_copy"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has too little disk space to copy or back up a shard."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftClockWrong
        expr: quicraft_health_reason{reason="wrong_clock"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong, so it may refuse valid certificates."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftSnapshotFailed
        expr: quicraft_health_reason{reason="snapshot_failed"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A group on {{ $labels.instance }} cannot build a snapshot, so its log keeps growing."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftCannotRestart
        expr: quicraft_health_reason{reason="cannot_restart"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has lost files that a restart needs. Take a backup before it stops."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftReplicaContradicted
        expr: quicraft_health_reason{reason="contradicted"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A replica on {{ $labels.instance }} has stopped, and may hold the only copy of some writes."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftOtherCluster
        expr: quicraft_health_reason{reason="other_cluster"} == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses all requests, because most of its members belong to another cluster."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftTaskFailed
        expr: quicraft_health_reason{reason="task_failed"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A background task of {{ $labels.instance }} has panicked."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftResourceLow
        expr: quicraft_health_reason{reason=~"low_inodes|low_memory|low_descriptors"} == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is running out of a resource: {{ $labels.reason }}."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftAddressWrong
        expr: quicraft_health_reason{reason="wrong_address"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot dial a member at its recorded address."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftRestoreUnfinished
        expr: quicraft_health_reason{reason="restored"} == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} was restored from a copy, and has not caught up for 15 minutes."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftReplicasMissing
        expr: max by (job) (quicraft_groups_under_replicated) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Groups of {{ $labels.job }} with fewer voters than their replication factor: {{ $value }}."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftReplicasDiffer
        expr: max without (instance, pod) (quicraft_replica_differs) == 1
        labels:
          severity: critical
        annotations:
          summary: "The replica of {{ $labels.group }} on node {{ $labels.replica }} differs from other replicas."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # The window bridges the restarts that a failed liveness probe causes.
      - alert: QuicraftDiskStalled
        expr: max_over_time(quicraft_health_reason{reason="disk_stalled"}[2m]) == 1
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} keeps exceeding its deadline."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftGroupStuck
        expr: quicraft_health_reason{reason=~"starting|cannot_open|catching_up"} == 1 and ignoring (reason) quicraft_ready == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is ready, but one of its groups has not served for 10 minutes."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftNotReady
        expr: quicraft_ready == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has been unable to serve requests for 10 minutes."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftEntryUndecodable
        expr: increase(quicraft_events_total{event="entry_undecodable"}[10m]) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} or one of its peers cannot decode a log entry, so a group is stalled on that node."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftDuplicateNode
        expr: increase(quicraft_events_total{event="duplicate_node"}[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has seen two live processes with the same node ID."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # Before the cluster forms there may be no groups, so the leader alert would not fire.
      - alert: QuicraftClusterNotFormed
        expr: quicraft_formation_state{state=~"asking|failed"} == 1
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has not joined a cluster: its state is {{ $labels.state }}."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # One alert per follower, regardless of how many groups and leaders it has.
      - alert: QuicraftFollowerBehind
        expr: max without (instance, pod, group) (quicraft_replication_lag_seconds) > 30
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.peer }} is {{ $value | humanizeDuration }} behind the leader of a group."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # A removed node also shows 0 until this node restarts. It is never dialled, so it appears in
      # this alert only while dials to some other node are failing.
      - alert: QuicraftLinkDown
        expr: quicraft_link_up == 0 and ignoring (peer, event) increase(quicraft_events_total{event="dial_failed"}[5m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has had no link to node {{ $labels.peer }} for 15 minutes, and its dials are failing."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # After a fatal refusal, a peer is parked and retried only every 5 minutes.
      - alert: QuicraftPeerParked
        expr: quicraft_link_up == 0 and ignoring (peer, event) increase(quicraft_events_total{event="parked"}[15m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.peer }} has refused {{ $labels.instance }} with a fatal error."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # The window is shorter than `for`, so transfers aborted by a single restart do not count.
      - alert: QuicraftSnapshotsFail
        expr: increase(quicraft_events_total{event="snapshot_failed"}[10m]) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Snapshot transfers to or from {{ $labels.instance }} have been failing for 30 minutes."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftTimingUnsafe
        expr: quicraft_timing_unsafe == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The round trip from {{ $labels.instance }} to node {{ $labels.peer }} is too long for Raft's timeouts."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftUpgradeUnfinished
        expr: min without (instance, pod) (quicraft_lowest_release < quicraft_release)
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: "A node still runs release {{ $value }}, a day after others were upgraded."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftShardsUnused
        expr: min by (job) (quicraft_groups_unused) > 0
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: "Shards of {{ $labels.job }} that no node declares, and that prevent a complete backup: {{ $value }}."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftCredentialsUnreadable
        expr: quicraft_credentials_unreadable == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot load its credential files, so it may be unable to restart."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftCaNearEnd
        expr: min by (job) (quicraft_ca_seconds_left) < 30 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The CA of {{ $labels.job }} expires in {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # Checks only the node's own certificate, because a peer's value is stale while its link is
      # down. For certificates valid for less than a month, use a quarter of their lifetime.
      - alert: QuicraftCertificateNearEnd
        expr: quicraft_certificate_seconds_left{peer="self"} < 7 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftCertificateEnds
        expr: quicraft_certificate_seconds_left{peer="self"} < 86400
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}, which will close all its links."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftCrlNearEnd
        expr: quicraft_crl_seconds_left < 2 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "A revocation list on {{ $labels.instance }} is due in {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftCrlOverdue
        expr: quicraft_crl_seconds_left < 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A revocation list on {{ $labels.instance }} is overdue. After one more day, no node will be admitted."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      # A cluster in which no node has a list does without revocation.
      - alert: QuicraftCrlMissing
        expr: quicraft_crl_seconds_left == Inf and on (job) quicraft_crl_seconds_left < Inf
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no revocation list, although other nodes have one."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires

      - alert: QuicraftCrlOutdated
        expr: quicraft_crl_revocations < on (job) group_left () max by (job) (quicraft_crl_revocations) and quicraft_crl_seconds_left < Inf
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The revocation list on {{ $labels.instance }} lacks revocations that other nodes have."
          runbook_url: https://github.com/quicraft/quicraft/blob/main/docs/operating.md#when-an-alert-fires
