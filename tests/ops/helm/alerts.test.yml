# Tests the chart's own alerts. See test_template.py.
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  - interval: 5m
    input_series:
      # The guard is not ready for 10 minutes, and later for an hour.
      - series: kube_deployment_status_replicas_available{namespace="shop",deployment="mq-a-guard"}
        values: 1x11 0x1 1x9 0x11 1x11
    promql_expr_test:
      - {eval_time: 66m, expr: &guard 'count(ALERTS{alertname="QuorumlogGuardNotReady",alertstate="firing"})'}
      - {eval_time: 150m, expr: *guard, exp_samples: [{value: 1}]}
      - {eval_time: 200m, expr: *guard}
  - interval: 5m
    input_series:
      # Jobs start after 1, 25 and 49 hours, and run for an hour. The second one fails.
      - series: kube_cronjob_created{namespace="shop",cronjob="mq-a-backup"}
        values: 0x620
      - series: kube_cronjob_status_active{namespace="shop",cronjob="mq-a-backup"}
        values: 0x11 1x11 0x275 1x11 0x275 1x11 0x20
      - series: kube_cronjob_status_last_schedule_time{namespace="shop",cronjob="mq-a-backup"}
        values: _x12 3600x287 90000x287 176400x32
      - series: kube_cronjob_status_last_successful_time{namespace="shop",cronjob="mq-a-backup"}
        values: _x24 7200x575 180000x20
    promql_expr_test:
      - {eval_time: 90m, expr: &any 'count(ALERTS{alertname=~"QuorumlogBackup.*",alertstate="firing"})'}
      - {eval_time: 25h30m, expr: *any}
      - {eval_time: 27h, expr: &failed 'count(ALERTS{alertname="QuorumlogBackupFailed",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 34h, expr: *any, exp_samples: [{value: 2}]}
      - {eval_time: 51h, expr: *any}
  - interval: 5m
    input_series:
      # The first job fails.
      - series: kube_cronjob_status_active{namespace="shop",cronjob="mq-a-backup"}
        values: 1 0x11
      - series: kube_cronjob_status_last_schedule_time{namespace="shop",cronjob="mq-a-backup"}
        values: 0x12
    promql_expr_test:
      - {eval_time: 30m, expr: *failed, exp_samples: [{value: 1}]}
