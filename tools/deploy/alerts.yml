# Rules for Prometheus. The labels job, namespace and cluster tell clusters apart.
groups:
  - name: kontiki
    rules:
      # A target that is down has only the series up. These rules remember what it was, for as long as it is down.
      - record: kontiki:backup_up
        expr: |
          (up and on (job, instance) kontiki_backup_lag_seconds)
          or (up == 0 and last_over_time(kontiki:backup_up[1d]))
      - record: kontiki:gateway_up
        expr: |
          (up and on (job, instance) kontiki_gateway_serving)
          or (up == 0 and last_over_time(kontiki:gateway_up[1d]))
      - record: kontiki:member_up
        expr: |
          (up and on (job, instance) kontiki_version)
          or (up == 0 and last_over_time(kontiki:member_up[1d]))
          or (up{job=~".*kontiki(-peers)?"} == 0 unless kontiki:backup_up unless kontiki:gateway_up)
      - alert: KontikiClusterDown
        # Also fires, for a day, if service discovery drops all members.
        expr: |
          group by (cluster, namespace, job) (last_over_time(kontiki:member_up[1d]))
          unless group by (cluster, namespace, job) (kontiki:member_up == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No member of {{ $labels.job }} responds. Check their hosts and their logs."
      - alert: KontikiMemberDown
        expr: kontiki:member_up == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down or frozen. Read its log, and stop no other member."
      - alert: KontikiNotMonitored
        expr: absent(kontiki:member_up)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus knows no member of Kontiki. Check its targets, and that the members run."
      - alert: KontikiNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader{{ with $labels.shard }} in shard {{ . }}{{ end }}. Check that a majority runs and can connect."
      - alert: KontikiAlarm
        expr: etcd_debugging_server_alarms == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.alarm_type }}. Its log names the remedy."
      - alert: KontikiDataMissing
        expr: kontiki_data_missing == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The data of {{ $labels.instance }} is {{ $labels.reason }}. Do not stop it; its log names the remedy."
      - alert: KontikiPeerDown
        expr: etcd_network_active_peers == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection to member {{ $labels.Remote }}."
      - alert: KontikiMemberLagging
        # Measures time, because a harmless number of entries depends on the rate of writes.
        expr: |
          etcd_server_proposals_applied_total < on (cluster, namespace, job, shard) group_left
          max by (cluster, namespace, job, shard) (etcd_server_proposals_committed_total offset 2m)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is over 2 minutes behind{{ with $labels.shard }} in shard {{ . }}{{ end }}. Check its disk and its log."
      - alert: KontikiFrequentElections
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees many elections{{ with $labels.shard }} in shard {{ . }}{{ end }}. Check disks and network, or run kontiki tune."
      - alert: KontikiSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs more than 100 ms for one sync in a hundred."
      - alert: KontikiQuotaNearlyUsed
        # If the memory budget ends before the quota, the next rule fires instead.
        expr: |
          etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.85
          unless etcd_server_quota_backend_bytes < kontiki_quota_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} nears its quota{{ with $labels.shard }} in shard {{ . }}{{ end }}. Compact, or raise --quota-backend-bytes."
      - alert: KontikiPrefixQuotaNearlyUsed
        expr: kontiki_prefix_quota_used_ratio >= 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Quota {{ $labels.quota }} nears its limit of {{ $labels.limit }} at {{ $labels.instance }}. kontiki quota list names its prefix."
      - alert: KontikiFullSoon
        # The size must also exceed its peak of six hours ago. So neither the growth between two compactions fires this, nor
        # the first load of a new cluster.
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes[6h], 24 * 3600) > etcd_server_quota_backend_bytes
          and etcd_mvcc_db_total_size_in_bytes > max_over_time(etcd_mvcc_db_total_size_in_bytes[1d] offset 6h)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will be full within a day{{ with $labels.shard }} in shard {{ . }}{{ end }}. kontiki ctl usage shows what grows."
      - alert: KontikiMemoryNearlyUsed
        expr: kontiki_memory_used_bytes / kontiki_memory_budget_bytes > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} nears its memory budget. Compact, or add memory and raise --memory-budget-bytes."
      - alert: KontikiMemoryExceeded
        expr: kontiki_memory_used_bytes > kontiki_memory_budget_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} exceeds --memory-budget-bytes and may be killed. Compact, or add memory."
      - alert: KontikiOverloaded
        expr: sum without (core) (rate(kontiki_calls_overloaded_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses calls. Its log names the reason."
      - alert: KontikiBackupFailing
        expr: kontiki_backup_lag_seconds > 300 or kontiki_backup_restorable == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The continuous backup at {{ $labels.instance }} is behind or not restorable. Its log has the cause."
      - alert: KontikiBackupDown
        expr: kontiki:backup_up == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The continuous backup at {{ $labels.instance }} does not respond. Its log has the cause."
      - alert: KontikiSnapshotOverdue
        # Hosts of kontiki deploy provide this metric through node_exporter's textfile collector.
        expr: time() - kontiki_snapshot_due_timestamp_seconds > 3600
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The scheduled backup on {{ $labels.instance }} is overdue. See journalctl -u kontiki-backup."
      - alert: KontikiGatewayDown
        expr: kontiki:gateway_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The gateway {{ $labels.instance }} does not respond, so its applications cannot connect. Read its log."
      - alert: KontikiGatewayNotServing
        expr: kontiki_gateway_serving == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The gateway {{ $labels.instance }} has no serving member. Its /health shows the state of each."
