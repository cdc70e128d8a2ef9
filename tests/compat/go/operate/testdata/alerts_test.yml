# Cases for promtool. TestAlertRules provides the rule files. Unless a case says otherwise, a is faulty and b is healthy.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: one member is down, beside a target that is no member
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="etcd"}', values: 1 0x9 1x5}
      - {series: 'kontiki_version{instance="a", job="etcd"}', values: 1 stale _x9 1x5}
      - {series: 'up{instance="b", job="etcd"}', values: 1x20}
      - {series: 'kontiki_version{instance="b", job="etcd"}', values: 1x20}
      - {series: 'up{instance="other", job="etcd"}', values: 1 0x20}
    alert_rule_test:
      - {alertname: KontikiMemberDown, eval_time: 3m}
      - alertname: KontikiMemberDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: etcd}
            exp_annotations: {summary: "a is down or frozen. Read its log, and stop no other member."}
      - {alertname: KontikiClusterDown, eval_time: 10m}
      - {alertname: KontikiNotMonitored, eval_time: 10m}
      - {alertname: KontikiBackupDown, eval_time: 15m}
      - {alertname: KontikiMemberDown, eval_time: 11m}
  - name: a cluster and its backup stay down for more than a day
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="etcd"}', values: 1 0x1500}
      - {series: 'kontiki_version{instance="a", job="etcd"}', values: 1 stale}
      - {series: 'up{instance="backup", job="kontiki"}', values: 1 0x1500}
      - {series: 'kontiki_backup_lag_seconds{instance="backup", job="kontiki"}', values: 1 stale}
    alert_rule_test:
      - {alertname: KontikiClusterDown, eval_time: 1m}
      - {alertname: KontikiBackupDown, eval_time: 10m}
      - alertname: KontikiClusterDown
        eval_time: 25h
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd}
            exp_annotations: {summary: "No member of etcd responds. Check their hosts and their logs."}
      - alertname: KontikiBackupDown
        eval_time: 25h
        exp_alerts:
          - exp_labels: {severity: critical, instance: backup, job: kontiki}
            exp_annotations: {summary: "The continuous backup at backup does not respond. Its log has the cause."}
  - name: service discovery drops one cluster of two
    interval: 1m
    input_series:
      - {series: 'up{instance="a", namespace="a", job="etcd"}', values: 1 stale}
      - {series: 'kontiki_version{instance="a", namespace="a", job="etcd"}', values: 1 stale}
      - {series: 'up{instance="b", namespace="b", job="etcd"}', values: 1x5}
      - {series: 'kontiki_version{instance="b", namespace="b", job="etcd"}', values: 1x5}
    alert_rule_test:
      - alertname: KontikiClusterDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd, namespace: a}
            exp_annotations: {summary: "No member of etcd responds. Check their hosts and their logs."}
  - name: a member has never responded
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="db-kontiki-peers"}', values: 0x5}
    alert_rule_test:
      - alertname: KontikiClusterDown
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: db-kontiki-peers}
            exp_annotations: {summary: "No member of db-kontiki-peers responds. Check their hosts and their logs."}
  - name: no target is known as a member
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="etcd"}', values: 0x5}
    alert_rule_test:
      - {alertname: KontikiNotMonitored, eval_time: 4m}
      - alertname: KontikiNotMonitored
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "Prometheus knows no member of Kontiki. Check its targets, and that the members run."}
  - name: no leader
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{instance="a", shard="1"}', values: 0x5}
      - {series: 'etcd_server_has_leader{instance="b", shard="1"}', values: 0 1x5}
    alert_rule_test:
      - {alertname: KontikiNoLeader, eval_time: 0m}
      - alertname: KontikiNoLeader
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, shard: 1}
            exp_annotations: {summary: "a knows no leader in shard 1. Check that a majority runs and can connect."}
  - name: alarm
    interval: 1m
    input_series:
      - {series: 'etcd_debugging_server_alarms{instance="a", alarm_type="NOSPACE"}', values: 1x5}
      - {series: 'etcd_debugging_server_alarms{instance="b", alarm_type="NOSPACE"}', values: 1 stale}
    alert_rule_test:
      - {alertname: KontikiAlarm, eval_time: 0m}
      - alertname: KontikiAlarm
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, alarm_type: NOSPACE}
            exp_annotations: {summary: "a reports NOSPACE. Its log names the remedy."}
  - name: deleted data
    interval: 1m
    input_series:
      - {series: 'kontiki_data_missing{instance="a", reason="deleted"}', values: 1x5}
      - {series: 'kontiki_data_missing{instance="b", reason="deleted"}', values: 0x5}
    alert_rule_test:
      - {alertname: KontikiDataMissing, eval_time: 0m}
      - alertname: KontikiDataMissing
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, reason: deleted}
            exp_annotations: {summary: "The data of a is deleted. Do not stop it; its log names the remedy."}
  - name: lost peer
    interval: 1m
    input_series:
      - {series: 'etcd_network_active_peers{instance="a", Remote="c"}', values: 0x5}
      - {series: 'etcd_network_active_peers{instance="b", Remote="c"}', values: 1x5}
    alert_rule_test:
      - {alertname: KontikiPeerDown, eval_time: 4m}
      - alertname: KontikiPeerDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, Remote: c}
            exp_annotations: {summary: "a has no connection to member c."}
  - name: elections
    interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{instance="a"}', values: 0 9x9}
      - {series: 'etcd_server_leader_changes_seen_total{instance="b"}', values: 0 2x9}
    alert_rule_test:
      - {alertname: KontikiFrequentElections, eval_time: 5m}
      - alertname: KontikiFrequentElections
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a sees many elections. Check disks and network, or run kontiki tune."}
  - name: slow syncs
    interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="a", le="0.064"}', values: 0+90x15}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="b", le="0.064"}', values: 0+100x15}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="a", le="0.256"}', values: 0+100x15}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="a", le="+Inf"}', values: 0+100x15}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="b", le="0.256"}', values: 0+100x15}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="b", le="+Inf"}', values: 0+100x15}
    alert_rule_test:
      - {alertname: KontikiSlowDisk, eval_time: 10m}
      - alertname: KontikiSlowDisk
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a needs more than 100 ms for one sync in a hundred."}
  - name: quota
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{instance="a", shard="1"}', values: 86x10}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{instance="b", shard="1"}', values: 84x10}
      - {series: 'etcd_server_quota_backend_bytes{instance="a", shard="1"}', values: 100x10}
      - {series: 'etcd_server_quota_backend_bytes{instance="b", shard="1"}', values: 100x10}
      - {series: 'kontiki_quota_bytes{instance="a", shard="1"}', values: 100x10}
      # The memory budget of c ends before its quota.
      - {series: 'etcd_mvcc_db_total_size_in_bytes{instance="c"}', values: 86x10}
      - {series: 'etcd_server_quota_backend_bytes{instance="c"}', values: 100x10}
      - {series: 'kontiki_quota_bytes{instance="c"}', values: 1000x10}
    alert_rule_test:
      - {alertname: KontikiQuotaNearlyUsed, eval_time: 9m}
      - alertname: KontikiQuotaNearlyUsed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, shard: 1}
            exp_annotations: {summary: "a nears its quota in shard 1. Compact, or raise --quota-backend-bytes."}
  - name: the quota of a prefix
    interval: 1m
    input_series:
      - {series: 'kontiki_prefix_quota_used_ratio{instance="a", limit="keys", quota="3"}', values: 0.9x10}
      - {series: 'kontiki_prefix_quota_used_ratio{instance="a", limit="bytes", quota="3"}', values: 0.89x10}
    alert_rule_test:
      - {alertname: KontikiPrefixQuotaNearlyUsed, eval_time: 9m}
      - alertname: KontikiPrefixQuotaNearlyUsed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, limit: keys, quota: 3}
            exp_annotations: {summary: "Quota 3 nears its limit of keys at a. kontiki quota list names its prefix."}
  - name: full within a day
    interval: 5m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{instance="a"}', values: 0+3x168}
      # Too slow.
      - {series: 'etcd_mvcc_db_total_size_in_bytes{instance="b"}', values: 0+2x168}
      # As fast as a, but compacted every seven hours.
      - {series: 'etcd_mvcc_db_total_size_in_bytes{instance="c"}', values: 0+3x84 0+3x83}
      - {series: 'etcd_server_quota_backend_bytes{instance="a"}', values: 1000x168}
      - {series: 'etcd_server_quota_backend_bytes{instance="b"}', values: 1000x168}
      - {series: 'etcd_server_quota_backend_bytes{instance="c"}', values: 1000x168}
    alert_rule_test:
      - {alertname: KontikiFullSoon, eval_time: 6h30m}
      - alertname: KontikiFullSoon
        eval_time: 14h
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a will be full within a day. kontiki ctl usage shows what grows."}
  - name: memory
    interval: 1m
    input_series:
      - {series: 'kontiki_memory_used_bytes{instance="a"}', values: 86x10}
      - {series: 'kontiki_memory_used_bytes{instance="b"}', values: 84x10}
      - {series: 'kontiki_memory_budget_bytes{instance="a"}', values: 100x10}
      - {series: 'kontiki_memory_budget_bytes{instance="b"}', values: 100x10}
    alert_rule_test:
      - {alertname: KontikiMemoryNearlyUsed, eval_time: 9m}
      - alertname: KontikiMemoryNearlyUsed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a nears its memory budget. Compact, or add memory and raise --memory-budget-bytes."}
  - name: a follower above its budget
    interval: 1m
    input_series:
      - {series: 'kontiki_memory_used_bytes{instance="a"}', values: 99x4 101x5}
      - {series: 'kontiki_memory_budget_bytes{instance="a"}', values: 100x10}
    alert_rule_test:
      - {alertname: KontikiMemoryExceeded, eval_time: 5m}
      - alertname: KontikiMemoryExceeded
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: "a exceeds --memory-budget-bytes and may be killed. Compact, or add memory."}
  - name: rejected calls
    interval: 1m
    input_series:
      - {series: 'kontiki_calls_overloaded_total{instance="a", core="0"}', values: 0+1x15}
      - {series: 'kontiki_calls_overloaded_total{instance="b", core="0"}', values: 0 9x15}
    alert_rule_test:
      - {alertname: KontikiOverloaded, eval_time: 10m}
      - alertname: KontikiOverloaded
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a refuses calls. Its log names the reason."}
  - name: a backup lags
    interval: 1m
    input_series:
      - {series: 'kontiki_backup_lag_seconds{instance="a"}', values: 301x10}
      - {series: 'kontiki_backup_lag_seconds{instance="b"}', values: 299x10}
    alert_rule_test:
      - {alertname: KontikiBackupFailing, eval_time: 9m}
      - alertname: KontikiBackupFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: "The continuous backup at a is behind or not restorable. Its log has the cause."}
  - name: a backup is not restorable
    interval: 1m
    input_series:
      - {series: 'kontiki_backup_restorable{instance="a"}', values: 0x10}
      - {series: 'kontiki_backup_restorable{instance="b"}', values: 1x10}
    alert_rule_test:
      - {alertname: KontikiBackupFailing, eval_time: 9m}
      - alertname: KontikiBackupFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: "The continuous backup at a is behind or not restorable. Its log has the cause."}
  - name: a member applies nothing, beside one that trails and an idle shard
    interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_applied_total{instance="a"}', values: 900x10}
      - {series: 'etcd_server_proposals_applied_total{instance="b"}', values: 0+1000x10}
      - {series: 'etcd_server_proposals_committed_total{instance="b"}', values: 900+1000x10}
      - {series: 'etcd_server_proposals_applied_total{instance="b", shard="1"}', values: 5x10}
      - {series: 'etcd_server_proposals_committed_total{instance="b", shard="1"}', values: 5x10}
    alert_rule_test:
      - {alertname: KontikiMemberLagging, eval_time: 7m}
      - alertname: KontikiMemberLagging
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a is over 2 minutes behind. Check its disk and its log."}
  - name: a snapshot is overdue
    interval: 1m
    input_series:
      - {series: 'kontiki_snapshot_due_timestamp_seconds{instance="a"}', values: 0x70}
      - {series: 'kontiki_snapshot_due_timestamp_seconds{instance="b"}', values: 0x50 86400x20}
    alert_rule_test:
      - {alertname: KontikiSnapshotOverdue, eval_time: 61m}
      - alertname: KontikiSnapshotOverdue
        eval_time: 62m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: "The scheduled backup on a is overdue. See journalctl -u kontiki-backup."}
  - name: a gateway in the members' job is down
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="kontiki"}', values: 1 0x9}
      - {series: 'kontiki_gateway_serving{instance="a", job="kontiki"}', values: 1 stale}
      - {series: 'up{instance="b"}', values: 1x10}
      - {series: 'kontiki_gateway_serving{instance="b"}', values: 1x10}
    alert_rule_test:
      - {alertname: KontikiGatewayDown, eval_time: 1m}
      - alertname: KontikiGatewayDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: kontiki}
            exp_annotations: {summary: "The gateway a does not respond, so its applications cannot connect. Read its log."}
      - {alertname: KontikiMemberDown, eval_time: 9m}
  - name: a gateway has no member
    interval: 1m
    input_series:
      - {series: 'kontiki_gateway_serving{instance="a"}', values: 1 0x5}
      - {series: 'kontiki_gateway_serving{instance="b"}', values: 1 0 1x5}
    alert_rule_test:
      - {alertname: KontikiGatewayNotServing, eval_time: 1m}
      - alertname: KontikiGatewayNotServing
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: "The gateway a has no serving member. Its /health shows the state of each."}
