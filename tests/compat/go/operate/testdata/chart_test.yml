# Cases for promtool, of the Helm chart's rule. TestAlertRules provides the rule file.
rule_files: [chart.yml]
evaluation_interval: 1m
tests:
  - name: a backup is healthy, lags, is not restorable, and is gone, for 15 minutes each
    interval: 1m
    input_series:
      - {series: kontiki_backup_lag_seconds, values: 1x14 301x14 1x14 stale}
      - {series: kontiki_backup_restorable, values: 1x29 0x14 stale}
    alert_rule_test:
      - {alertname: KontikiBackupFailing, eval_time: 24m}
      - alertname: KontikiBackupFailing
        eval_time: 25m
        exp_alerts: &failing
          - exp_labels: {severity: critical, namespace: main}
            exp_annotations: {summary: "The continuous backup is down, behind or not restorable. The log of main has the cause."}
      - {alertname: KontikiBackupFailing, eval_time: 44m, exp_alerts: *failing}
      - {alertname: KontikiBackupFailing, eval_time: 59m, exp_alerts: *failing}
