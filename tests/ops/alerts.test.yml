# Unit tests of the alert rules: promtool test rules tests/ops/alerts.test.yml
rule_files: [../../conf/alerts.yml]
evaluation_interval: 1m
tests:
  - name: the share of failed sends is computed per group, over all nodes and results
    interval: 1m
    input_series:
      - &up {series: 'up{job="quorumlog",instance="other"}', values: 1x800}
      # Group a: 0.11 % fail, but no single result or node reaches 0.1 % of the group's sends.
      - {series: 'quorumlog_sends_total{node_id="a",node="n0",result="SEND_OK"}', values: 0+9989x10}
      - {series: 'quorumlog_sends_total{node_id="a",node="n0",result="SLAVE_NOT_AVAILABLE"}', values: 0+4x10}
      - {series: 'quorumlog_sends_total{node_id="a",node="n0",result="FLUSH_SLAVE_TIMEOUT"}', values: 0+4x10}
      - {series: 'quorumlog_sends_total{node_id="a",node="n1",result="REFUSED"}', values: 0+3x10}
      # Group b: 0.09 % fail.
      - {series: 'quorumlog_sends_total{node_id="b",node="n0",result="SEND_OK"}', values: 0+9991x10}
      - {series: 'quorumlog_sends_total{node_id="b",node="n0",result="UNKNOWN"}', values: 0+9x10}
      # Group c is idle, and had failures in the past.
      - {series: 'quorumlog_sends_total{node_id="c",node="n0",result="SEND_OK"}', values: 50x10}
      - {series: 'quorumlog_sends_total{node_id="c",node="n0",result="REFUSED"}', values: 50x10}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - {labels: 'ALERTS{alertname="QuorumlogSendsFailing",alertstate="firing",node_id="a",severity="critical"}', value: 1}

  - name: lasting refusals are reported at Prometheus's default interval, and a failover is not
    # Real scrapes do not coincide with the evaluations.
    interval: 61s
    input_series:
      - *up
      - {series: 'quorumlog_writes_refused_total{node_id="a",reason="no_quorum"}', values: 0+10x5 50x5}
      - {series: 'quorumlog_writes_refused_total{node_id="b",reason="no_quorum"}', values: 0 0 10x8}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - {labels: 'ALERTS{alertname="QuorumlogWritesRefused",alertstate="firing",node_id="a",reason="no_quorum",severity="critical"}', value: 1}
      - expr: ALERTS
        eval_time: 8m
        exp_samples: []

  - name: the alerts for a master without its slave fire, and end when the slave is back
    interval: 1m
    input_series:
      - *up
      - {series: 'quorumlog_sends_total{node_id="a",result="SEND_OK"}', values: 0 100 100 100 100 100 200+100x10}
      - {series: 'quorumlog_sends_total{node_id="a",result="SLAVE_NOT_AVAILABLE"}', values: 0 0 100 200 300 400x11}
      - {series: 'quorumlog_writes_unknown_total{node_id="a",reason="slave_not_available"}', values: 0 0 100 200 300 400x11}
      - {series: 'quorumlog_replicas{node_id="a"}', values: 2x16}
      - {series: 'quorumlog_replicas_in_sync{node_id="a"}', values: 2 2 1 1 1 1 2x10}
      # A single broker has one copy by design.
      - {series: 'quorumlog_replicas{node_id="b"}', values: 1x16}
      - {series: 'quorumlog_replicas_in_sync{node_id="b"}', values: 1x16}
    promql_expr_test:
      - expr: count by (alertname, node_id) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="QuorumlogSendsFailing",node_id="a"}', value: 1}
          - {labels: '{alertname="QuorumlogUnknownResults",node_id="a"}', value: 1}
          - {labels: '{alertname="QuorumlogSingleCopy",node_id="a"}', value: 1}
      - expr: ALERTS
        eval_time: 12m
        exp_samples: []

  - name: a manual switch is reported, but an election or the outages before a restart are not
    interval: 1m
    input_series:
      - *up
      - {series: 'quorumlog_unwritable_seconds_total{node_id="a",node="h:1"}', values: 0x16 stale}
      - {series: 'quorumlog_unwritable_seconds_total{node_id="a",node="h:2"}', values: 0x16 _ 7x5}
      - {series: 'quorumlog_unwritable_seconds_total{node_id="b",node="n0"}', values: 90x16 _ 90.6x5}
      - {series: 'quorumlog_unwritable_seconds_total{node_id="b",node="n3"}', values: _x18 90.6x5}
    promql_expr_test:
      - expr: count by (alertname, node_id) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuorumlogWriteOutage",node_id="a"}', value: 1}

  - name: a witness is reported once while it fills, and when it is full
    interval: 1m
    input_series:
      - *up
      - {series: 'quorumlog_witness_time_left_seconds{node_id="a",node="n0",replica="n2"}', values: 900-60x5}
      - {series: 'quorumlog_witness_time_left_seconds{node_id="a",node="n2",replica="n2"}', values: 900-60x5}
      - {series: 'quorumlog_witness_available_bytes{node_id="a",replica="n2"}', values: 900-60x5}
      - {series: 'quorumlog_witness_time_left_seconds{node_id="b",replica="n2"}', values: 9000-60x5}
      - {series: 'quorumlog_witness_available_bytes{node_id="c",replica="n2"}', values: 500-100x5}
      - {series: 'quorumlog_witness_shortfall_bytes{node_id="b",replica="n2"}', values: 0+0x5}
      - {series: 'quorumlog_witness_shortfall_bytes{node_id="d",replica="n2"}', values: 0+100x5}
    promql_expr_test:
      - expr: count by (alertname, node_id) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="QuorumlogWitnessFilling",node_id="a"}', value: 1}
          - {labels: '{alertname="QuorumlogWitnessFull",node_id="c"}', value: 1}
          - {labels: '{alertname="QuorumlogWitnessTooSmall",node_id="d"}', value: 1}

  - name: a replica is reported if it is slow for most of the time
    interval: 15s
    input_series:
      - {series: 'quorumlog_replica_slow{replica="briefly"}', values: 0x10 1 1 0x10}
      - {series: 'quorumlog_replica_slow{replica="mostly"}', values: 1x10 0 0 1x10}
    promql_expr_test:
      - expr: count by (replica) (ALERTS{alertname="QuorumlogSlowReplica",alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{replica="mostly"}', value: 1}

  - name: a remote replica is reported if its lag is high or unknown
    interval: 1m
    input_series:
      - *up
      - {series: 'quorumlog_remote_replica{replica="close"}', values: 1x5}
      - {series: 'quorumlog_remote_replica{replica="behind"}', values: 1x5}
      - {series: 'quorumlog_remote_replica{replica="unknown"}', values: 1x5}
      - {series: 'quorumlog_replica_lag_seconds{replica="close"}', values: 2x5}
      - {series: 'quorumlog_replica_lag_seconds{replica="behind"}', values: 90x5}
      - {series: 'quorumlog_replica_lag_seconds{replica="voter"}', values: 90x5}
    promql_expr_test:
      - expr: count by (replica) (ALERTS{alertname="QuorumlogRemoteReplicaBehind",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{replica="behind"}', value: 1}
          - {labels: '{replica="unknown"}', value: 1}

  - name: waiting dead letters are reported across a failover, but resent dead letters are not
    interval: 1m
    input_series:
      - *up
      - {series: 'quorumlog_dead_letters{consumer_group="a",node="n0"}', values: 7x400 stale}
      - {series: 'quorumlog_dead_letters{consumer_group="a",node="n1"}', values: _x403 7x400}
      - {series: 'quorumlog_dead_letters{consumer_group="b",node="n0"}', values: 7x300 stale}
    promql_expr_test:
      - expr: count by (consumer_group) (ALERTS{alertname="QuorumlogDeadLettersWaiting",alertstate="firing"})
        eval_time: 13h
        exp_samples:
          - {labels: '{consumer_group="a"}', value: 1}

  - name: a group has no leader if only its witness runs
    interval: 1m
    input_series:
      - *up
      - {series: 'quorumlog_term{node_id="a",node="n2"}', values: 7x5}
      - {series: 'quorumlog_term{node_id="b",node="n2"}', values: 7x5}
      - {series: 'quorumlog_term{node_id="b",node="n0"}', values: 7x5}
      - {series: 'quorumlog_has_leader{node_id="b",node="n0"}', values: 1x5}
    promql_expr_test:
      - expr: count by (alertname, node_id) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="QuorumlogNoLeader",node_id="a"}', value: 1}

  - name: a dead group is reported while its targets are down, and a removed group for an hour
    interval: 1m
    input_series:
      - *up
      - {series: 'up{job="quorumlog",instance="a"}', values: 1x5 0x200}
      - {series: 'quorumlog_term{job="quorumlog",instance="a",node_id="a"}', values: 7x5 stale}
      - {series: 'quorumlog_term{job="quorumlog",instance="b",node_id="b"}', values: 7x5 stale}
    promql_expr_test:
      - expr: count by (node_id) (ALERTS{alertname="QuorumlogNoLeader",alertstate="firing"})
        eval_time: 3h
        exp_samples:
          - {labels: '{node_id="a"}', value: 1}

  - name: a failed scrape does not make old dead letters new
    interval: 1m
    input_series:
      - {series: 'up{job="quorumlog",instance="a"}', values: 1x19 0 1x20}
      - {series: 'rocketmq_send_to_dlq_messages_total{job="quorumlog",instance="a"}', values: 3x19 stale 3x20}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname="QuorumlogDeadLetters"}[40m])
        eval_time: 40m
        exp_samples: []

  - name: damage is reported on a witness, and after a repair that preceded the first scrape
    interval: 1m
    input_series:
      - {series: 'quorumlog_log_damaged_segments{node="witness"}', values: 1x5}
      - {series: 'quorumlog_log_damaged_segments{node="started"}', values: 0x5}
      - {series: 'quorumlog_log_repairs_total{node="started"}', values: 1x5}
      - {series: 'quorumlog_start_time_seconds{node="started"}', values: 0x5}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorumlogDamagedLog",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{}', value: 2}

  - name: the alert for deleted messages ends an hour after the latest loss
    interval: 1m
    input_series:
      - {series: 'quorumlog_deleted_unread_age_seconds{consumer_group="old"}', values: 0+60x70}
      - {series: 'quorumlog_deleted_unread_age_seconds{consumer_group="new"}', values: _x30 0+60x40}
    promql_expr_test:
      - expr: count by (consumer_group) (ALERTS{alertname="QuorumlogUnreadMessagesDeleted"})
        eval_time: 70m
        exp_samples:
          - {labels: '{consumer_group="new"}', value: 1}

  - name: a group address without a probe and a lasting difference are reported, but a rolling change is not
    interval: 1m
    input_series:
      - *up
      - {series: 'up{job="quorumlog-address",instance="a:1"}', values: 1x20}
      - {series: 'quorumlog_group_address_info{node_id="a",address="a:1"}', values: 1x20}
      - {series: 'quorumlog_group_address_info{node_id="b",address="b:1"}', values: 1x20}
      - {series: 'quorumlog_setting_differs{node_id="a",key="k"}', values: 1x12 stale}
      - {series: 'quorumlog_setting_differs{node_id="b",key="k"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, node_id) (max_over_time(ALERTS{alertstate="firing"}[20m]))
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuorumlogGroupAddressNotProbed",node_id="b"}', value: 1}
          - {labels: '{alertname="QuorumlogSettingsDiffer",node_id="b"}', value: 1}

  - name: a topic is reported where it is stored and not kept, unless RocketMQ stores it
    interval: 1m
    input_series:
      - {series: 'quorumlog_protected_groups{node_id="keeps",topic="t"}', values: 1x20}
      - {series: 'quorumlog_protected_groups{node_id="lacks",topic="(other)"}', values: 0x20}
      - {series: 'quorumlog_protected_groups{node_id="unrelated",topic="(other)"}', values: 0x20}
      - {series: 'rocketmq_messages_in_total{node_id="keeps",topic="t"}', values: 9x20}
      - {series: 'rocketmq_messages_in_total{node_id="lacks",topic="t"}', values: 9x20}
      - {series: 'rocketmq_messages_in_total{node_id="rocketmq",topic="t"}', values: 9x20}
      - {series: 'rocketmq_messages_in_total{node_id="unrelated",topic="u"}', values: 9x20}
      - {series: 'quorumlog_filter_conflict{consumer_group="rolling"}', values: 1x5 stale}
      - {series: 'quorumlog_filter_conflict{consumer_group="lasting"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, node_id, consumer_group) (max_over_time(ALERTS{alertstate="firing",alertname=~".*(NotKept|FiltersConflict)"}[20m]))
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuorumlogTopicNotKept",node_id="lacks"}', value: 1}
          - {labels: '{alertname="QuorumlogFiltersConflict",consumer_group="lasting"}', value: 1}

  - name: a retention time that does not fit and unanswered transactions are reported if they last
    interval: 1m
    input_series:
      - {series: 'quorumlog_fitting_retention_hours{node_id="small"}', values: 0x20}
      - {series: 'quorumlog_fitting_retention_hours{node_id="burst"}', values: 9x5 stale}
      - {series: 'quorumlog_unanswered_transactions{node_id="stuck"}', values: 1x20}
      - {series: 'quorumlog_unanswered_transactions{node_id="late"}', values: 1x2 0x18}
    promql_expr_test:
      - expr: count by (alertname, node_id) (max_over_time(ALERTS{alertstate="firing",alertname=~".*(TooLong|Unanswered)"}[20m]))
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuorumlogRetentionTooLong",node_id="small"}', value: 1}
          - {labels: '{alertname="QuorumlogTransactionsUnanswered",node_id="stuck"}', value: 1}

  - name: a protected group that permits broadcasting is reported until its setting changes
    interval: 1m
    input_series:
      - {series: 'quorumlog_protection_incomplete{node_id="broadcasts"}', values: 1x10 0x10}
      - {series: 'quorumlog_protection_incomplete{node_id="protects"}', values: 0x20}
    promql_expr_test:
      - expr: count by (node_id) (ALERTS{alertstate="firing",alertname="QuorumlogGroupsNotProtected"})
        eval_time: 10m
        exp_samples:
          - {labels: '{node_id="broadcasts"}', value: 1}
      - expr: ALERTS{alertname="QuorumlogGroupsNotProtected"}
        eval_time: 15m
        exp_samples: []
