# Prometheus alert rules (rule_files). They expect all nodes in a job named quorumlog, and each
# group address in a job named quorumlog-address.
# See docs/guides/monitoring.md#alerts. tests/ops/test_alerts.py tests them.
groups:
  - name: quorumlog
    rules:
      - alert: QuorumlogNodeDown
        expr: up{job="quorumlog"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: "Start the node. If it fails to start, run `quorumlog doctor` on its machine."
      - alert: QuorumlogAllNodesDown
        expr: (sum(up{job="quorumlog"}) or vector(0)) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus reaches no quorumlog node"
          description: "Start the nodes. If they are running, check the targets of the job quorumlog."
      # A witness has no quorumlog_has_leader, and a dead node has no series at all. The last term
      # stands in for them: for a week while the target is down, or an hour if it has disappeared.
      - alert: QuorumlogNoLeader
        expr: max by (cluster, node_id) (quorumlog_has_leader or last_over_time(quorumlog_term[1h]) * 0 or (last_over_time(quorumlog_term[7d]) * 0 and on (job, instance) up{job="quorumlog"} == 0)) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node_id }} has no leader or master: writes are refused"
          description: "Start the nodes that are down. The web page of any running node shows which nodes are unreachable."
      - alert: QuorumlogGroupAddressDown
        expr: up{job="quorumlog-address"} == 0
        for: 45s
        labels: {severity: critical}
        annotations:
          summary: "The group address {{ $labels.instance }} does not respond: applications cannot connect"
          description: "Check keepalived or the load balancer. See docs/guides/runbooks.md#restore-the-group-address."
      - alert: QuorumlogGroupAddressNotProbed
        expr: count by (cluster, node_id, address) (quorumlog_group_address_info unless on (address) label_replace(up{job="quorumlog-address"}, "address", "$1", "instance", "(.*)")) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus does not probe the group address {{ $labels.address }}"
          description: "Add it to the job quorumlog-address. See docs/guides/monitoring.md#group-address."
      - alert: QuorumlogGroupAddressFailsAtNode
        expr: min by (cluster, node_id, address) (quorumlog_group_address_responds) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A node of {{ $labels.node_id }} does not reach its group through {{ $labels.address }}"
          description: "`quorumlog status` names the node, and any other server that responds there."
      - alert: QuorumlogGroupAddressHeldTwice
        expr: sum by (cluster, node_id, address) (quorumlog_group_address_held) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Several machines hold the group address {{ $labels.address }}"
          description: "Clients keep losing their connections. Check that VRRP passes between the machines."
      - alert: QuorumlogKeepalivedDown
        expr: quorumlog_group_address_keepalived_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "keepalived has stopped probing {{ $labels.node }} of {{ $labels.node_id }}"
          description: "The group address cannot move to that machine, or away from it. Start keepalived there."
      # The range bridges a missed report, and the restart of a node.
      - alert: QuorumlogSettingsDiffer
        expr: max by (cluster, node_id, key) (max_over_time(quorumlog_setting_differs[75s])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The nodes of {{ $labels.node_id }} differ in {{ $labels.key }}"
          description: "`quorumlog status` shows the values. Complete the rolling change, or correct the files."
      - alert: QuorumlogLeaderChangesOften
        expr: max by (cluster, node_id) (increase(quorumlog_leader_changes_total[15m])) > 3
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} changes its leader frequently"
          description: "A disk or the network is too slow for the election timeouts. Run `quorumlog doctor` on each node."
      # Unlike a rate, this comparison holds for the same time at every scrape interval up to 60 s.
      - alert: QuorumlogWritesRefused
        expr: sum by (cluster, node_id, reason) (quorumlog_writes_refused_total{reason!="invalid"} - quorumlog_writes_refused_total offset 75s > 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node_id }} refuses writes: {{ $labels.reason }}"
          description: "The web page shows the errors that producers receive."
      - alert: QuorumlogSendsFailing
        expr: sum by (cluster, node_id) (rate(quorumlog_sends_total{result!="SEND_OK"}[5m])) / sum by (cluster, node_id) (rate(quorumlog_sends_total[5m])) >= 0.001
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the sends to {{ $labels.node_id }} did not return SEND_OK in 5 minutes"
          description: "Run `quorumlog status`, or open the web page, to see the results and the missing replicas."
      - alert: QuorumlogWriteOutage
        expr: max by (cluster, node_id) (increase(quorumlog_unwritable_seconds_total[15m])) > 5
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} has recovered from more than 5 s without writes"
          description: "`quorumlog status` shows the duration. After a promotion, check the audit records for lost messages."
      - alert: QuorumlogUnknownResults
        expr: sum by (cluster, node_id, reason) (increase(quorumlog_writes_unknown_total[5m])) > 0
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} returned send results that leave the outcome open: {{ $labels.reason }}"
          description: "Run `quorumlog query KEY` to check whether a message was stored."
      - alert: QuorumlogReplicaNotInSync
        expr: max by (cluster, node_id, replica) (quorumlog_replica_in_sync) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.replica }} of {{ $labels.node_id }} is not in sync"
          description: "One more failure may stop writes. Start the replica, or run `quorumlog doctor` on its machine."
      - alert: QuorumlogSlowReplica
        # A lossy link is not slow in every second.
        expr: max by (cluster, node_id, replica) (avg_over_time(quorumlog_replica_slow[2m])) > 0.5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The replication to {{ $labels.replica }} of {{ $labels.node_id }} is slow"
          description: "Run `quorumlog status`, and check the network path and the disk that it names."
      - alert: QuorumlogSingleCopy
        expr: (quorumlog_replicas_in_sync and quorumlog_replicas > 1) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node_id }} has no replica in sync except {{ $labels.node }}"
          description: "Sends fail, or are stored on one disk only. Start the other replicas."
      - alert: QuorumlogWitnessTooSmall
        expr: max by (cluster, node_id, replica) (quorumlog_witness_shortfall_bytes) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The backlog of the witness {{ $labels.replica }} of {{ $labels.node_id }} may not fit on its disk"
          description: "Let the witness catch up while both data nodes run, or enlarge its disk."
      - alert: QuorumlogWitnessFilling
        expr: min by (cluster, node_id, replica) (quorumlog_witness_time_left_seconds) < 3600
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The witness {{ $labels.replica }} of {{ $labels.node_id }} will be full in {{ $value | humanizeDuration }}"
          description: "A data node is down or lags. Start that node, or enlarge the disk of the witness."
      - alert: QuorumlogWitnessFull
        expr: min by (cluster, node_id, replica) (quorumlog_witness_available_bytes) == 0
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "The witness {{ $labels.replica }} of {{ $labels.node_id }} is full"
          description: "Writes now need both data nodes. Start the missing data node, or enlarge the disk of the witness."
      - alert: QuorumlogRemoteReplicaBehind
        expr: max by (cluster, node_id, replica) ((quorumlog_replica_lag_seconds and quorumlog_remote_replica) or quorumlog_remote_replica * Inf) > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The lag of the remote replica {{ $labels.replica }} of {{ $labels.node_id }} is above a minute, or unknown"
          description: "The loss of the main site would lose these messages. Check the remote replica and the link to it."
      - alert: QuorumlogSlowDisk
        expr: histogram_quantile(0.99, rate(quorumlog_fsync_duration_seconds_bucket[5m])) > 0.075
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The fsync latency of {{ $labels.node }} is too high for the election timeouts"
          description: "Remove other load from the disk, or raise the election timeouts and this threshold."
      - alert: QuorumlogDiskNearlyFull
        expr: quorumlog_disk_free_bytes / quorumlog_disk_size_bytes < 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.node }} has less than 20% free space"
          description: "Free disk space, or shorten the retention time."
      - alert: QuorumlogDiskFull
        expr: quorumlog_disk_full == 1
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.node }} is full, and the node refuses messages"
          description: "Free disk space. The node then resumes automatically."
      - alert: QuorumlogForcedDeletion
        expr: max by (cluster, node_id) (max_over_time(quorumlog_forced_deletion[5m])) == 1
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "Disk usage forces {{ $labels.node_id }} to delete messages that have not expired"
          description: "Consumers that lag lose messages. Free disk space, or shorten the retention time."
      - alert: QuorumlogDeletionFreesNothing
        expr: max_over_time(quorumlog_deletion_frees_nothing[5m]) == 1
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.node }} is nearly full, and deleted segments free no space"
          description: "Remove the hard links or snapshots of its data directory, or sends will be refused."
      # A repair during the start precedes the first scrape. A witness does not count repairs.
      - alert: QuorumlogDamagedLog
        expr: (quorumlog_log_damaged_segments > 0 or (quorumlog_log_repairs_total > 0 and time() - quorumlog_start_time_seconds < 3600) or increase(quorumlog_log_repairs_total[1h])) > 0
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} has detected corruption in its log"
          description: "The node repairs the log from other replicas. Replace the disk."
      - alert: QuorumlogCertificateExpiresSoon
        expr: quorumlog_tls_certificate_expiry_seconds - time() < 1209600
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "The TLS certificate of {{ $labels.node }} expires within 14 days"
          description: "Replace the certificate files. The node reloads them."
      - alert: QuorumlogCertificateExpiring
        expr: quorumlog_tls_certificate_expiry_seconds - time() < 172800
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "The TLS certificate of {{ $labels.node }} expires within 2 days, or has expired"
          description: "Clients reject an expired certificate. Replace the certificate files."
      - alert: QuorumlogLimitNearlyReached
        expr: max by (cluster, node_id, key) (quorumlog_limit_fill_ratio) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} is close to rejecting clients because of {{ $labels.key }}"
          description: "`quorumlog status` shows the usage. Use less, or raise the limit."
      - alert: QuorumlogLimitReached
        expr: increase(quorumlog_limit_rejections_total[5m]) > 0
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} rejects clients because of {{ $labels.key }}"
          description: "The node's log names the client. Fix that client, or raise the limit."
      - alert: QuorumlogOneWayRequestsDropped
        expr: sum by (cluster, node_id) (increase(quorumlog_oneway_failures_total{reason="busy"}[5m])) > 0
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} drops one-way requests, such as offset commits"
          description: "The clients receive no error. `quorumlog status` shows the cause."
      - alert: QuorumlogPopLimited
        expr: max by (cluster, node_id) (quorumlog_pop_limited_groups) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Consumer groups of {{ $labels.node_id }} receive nothing, because too many messages are in flight"
          description: "Check that the POP and gRPC consumers acknowledge their messages."
      - alert: QuorumlogTimersLate
        expr: max by (cluster, node_id) (rocketmq_timer_dequeue_latency_milliseconds) > 60000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} delivers timer messages more than a minute late"
          description: "Check the leader's log, disk and load."
      - alert: QuorumlogUnreadMessagesDeleted
        expr: min by (cluster, consumer_group, topic) (min_over_time(quorumlog_deleted_unread_age_seconds[5m])) < 3600
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Retention has deleted messages of {{ $labels.topic }} that {{ $labels.consumer_group }} had not read"
          description: "See `quorumlog group lag {{ $labels.consumer_group }}`. Start its consumers, or delete the group if it is abandoned."
      - alert: QuorumlogLogHeld
        expr: max by (cluster, consumer_group) (max_over_time(quorumlog_log_held[75s])) == 1
        # A new leader needs five minutes to pass the messages that a group's filter excludes.
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The log cannot shrink, because {{ $labels.consumer_group }} keeps its unread messages"
          description: "Start its consumers, or run the `quorumlog group release` command that `quorumlog status` prints. Otherwise the disk fills, and sends to all topics are refused."
      - alert: QuorumlogRetentionTooLong
        expr: min by (cluster, node_id) (quorumlog_fitting_retention_hours) >= 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disks of {{ $labels.node_id }} fill before their messages expire"
          description: "Sends will be refused. Enlarge the disks, or lower fileReservedTime to {{ $value }} hours."
      - alert: QuorumlogTransactionsUnanswered
        expr: max by (cluster, node_id) (quorumlog_unanswered_transactions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Transactions at {{ $labels.node_id }} have no outcome after 15 checks"
          description: "See `quorumlog transaction list`. Repair the checker of that producer group, or end the transactions."
      - alert: QuorumlogGroupsNotProtected
        expr: max by (cluster, node_id) (max_over_time(quorumlog_protection_incomplete[75s])) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "keep.unread does not protect every consumer group of {{ $labels.node_id }}"
          description: "`quorumlog status` names the group that permits broadcasting. Set its consumeBroadcastEnable to false."
      # A broker group counts once it stores messages of the topic. RocketMQ's brokers lack the metric, and do not count.
      - alert: QuorumlogTopicNotKept
        expr: (max by (cluster, node_id, topic) (quorumlog_protected_groups) or (0 * max by (cluster, node_id, topic) (rocketmq_messages_in_total) and on (cluster, node_id) quorumlog_protected_groups)) < on (cluster, topic) group_left max by (cluster, topic) (quorumlog_protected_groups{topic!="(other)"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} lacks the keep.unread of {{ $labels.topic }} that another broker group has"
          description: "`quorumlog group list` names the consumer group, and the command that protects it everywhere."
      - alert: QuorumlogFiltersConflict
        expr: max by (cluster, consumer_group, topic) (quorumlog_filter_conflict) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The members of {{ $labels.consumer_group }} have different filters for {{ $labels.topic }}"
          description: "Their queues pause at a message that only some of them match. Give them the same subscription, or use separate groups."
      - alert: QuorumlogConsumersBehind
        expr: max by (cluster, consumer_group, topic) (rocketmq_consumer_lag_latency_milliseconds) > 600000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer_group }} is more than 10 minutes behind in {{ $labels.topic }}"
          description: "Check that the consumers are running. Add consumers, or raise pullBatchSize if they are idle."
      # The counter appears with the first dead letter, which increase() misses. Its whole value
      # counts if the node has just started, or if an earlier successful scrape lacked the series.
      - alert: QuorumlogDeadLetters
        expr: sum by (cluster, consumer_group) ((rocketmq_send_to_dlq_messages_total and on (job, instance) time() - quorumlog_start_time_seconds < 600) or (rocketmq_send_to_dlq_messages_total unless rocketmq_send_to_dlq_messages_total offset 10m and on (job, instance) up offset 10m == 1) or increase(rocketmq_send_to_dlq_messages_total[10m])) > 0
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer_group }} is sending messages to its dead-letter queue"
          description: "See `quorumlog dead-letter list {{ $labels.consumer_group }}`."
      - alert: QuorumlogDeadLettersWaiting
        expr: max by (cluster, consumer_group) (max_over_time(quorumlog_dead_letters[5m])) > 0
        for: 12h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer_group }} has had dead letters for 12 hours"
          description: "Retention can delete them. Resend or purge them with `quorumlog dead-letter`."
