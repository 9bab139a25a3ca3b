# Tests the rule that `quorumlog apply` renders for a backup on HOST. See clients/test_changes.py.
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  - interval: 5m
    input_series:
      # The second backup comes after 33 hours. An hour later, the node stops.
      - series: quorumlog_last_backup_seconds{instance="HOST:5557"}
        values: 0x395 118800x12
      - series: quorumlog_last_backup_failed{instance="HOST:5557"}
        values: 0x287 1x107 0x12
    promql_expr_test:
      - {eval_time: 23h, expr: &failed 'count(ALERTS{alertname="QuorumlogBackupFailed",alertstate="firing"})'}
      - {eval_time: 25h, expr: *failed, exp_samples: [{value: 1}]}
      - {eval_time: 34h, expr: *failed}
      - {eval_time: 30h, expr: &firing 'count(ALERTS{alertname="QuorumlogBackupIsOld",alertstate="firing"})'}
      - {eval_time: 32h, expr: *firing, exp_samples: [{value: 1}]}
      - {eval_time: 34h, expr: *firing}
      - {eval_time: 36h, expr: *firing, exp_samples: [{value: 1}]}
