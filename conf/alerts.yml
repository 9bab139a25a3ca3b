# Alert rules for Prometheus (rule_files). They expect all nodes in a job named quorumlog: see docs/operations.md.
groups:
  - name: quorumlog
    rules:
      - alert: QuorumlogNodeDown
        expr: up{job="quorumlog"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Start it; `quorumlog doctor` says what is in its way."
      - alert: QuorumlogNoLeader
        expr: max by (cluster, node_id) (quorumlog_has_leader) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node_id }} has no leader: writes are refused"
          description: "The web page of any node says which nodes are missing."
      - alert: QuorumlogLeaderChangesOften
        expr: max by (cluster, node_id) (increase(quorumlog_leader_changes_total[15m])) > 3
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} changes its leader again and again"
          description: "A disk or the network is too slow for the timers: run `quorumlog doctor` on each node."
      - alert: QuorumlogWritesRefused
        expr: sum by (cluster, node_id, reason) (rate(quorumlog_writes_refused_total{reason!="invalid"}[1m])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node_id }} refuses writes: {{ $labels.reason }}"
          description: "The web page shows what senders are told."
      - alert: QuorumlogUnknownResults
        expr: sum by (cluster, node_id) (increase(quorumlog_writes_unknown_total[5m])) > 0
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} answered sends with [UNKNOWN]"
          description: "`quorumlog query KEY` says whether such a message is stored."
      - alert: QuorumlogReplicaNotInSync
        expr: quorumlog_replica_in_sync == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.replica }} of {{ $labels.node_id }} is not in sync"
          description: "One more failure may stop writes. Start it, or run `quorumlog doctor` there."
      - alert: QuorumlogSlowDisk
        expr: histogram_quantile(0.99, rate(quorumlog_fsync_duration_seconds_bucket[5m])) > 0.075
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.node }} syncs too slowly for elections"
          description: "Take other load off it, or raise the election timeouts and this bound."
      - alert: QuorumlogDiskNearlyFull
        expr: quorumlog_disk_free_bytes / quorumlog_disk_size_bytes < 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.node }} has less than 20 % left"
          description: "Make room, or keep messages for a shorter time."
      - alert: QuorumlogDiskFull
        expr: quorumlog_disk_full == 1
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.node }} takes no messages"
          description: "Make room: the node goes on by itself."
      - alert: QuorumlogDamagedLog
        expr: quorumlog_log_damaged_segments + increase(quorumlog_log_repairs_total[1h]) > 0
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.node }} has changed bytes of the log"
          description: "They are fetched again from the other nodes. Replace the disk."
      - alert: QuorumlogConsumersBehind
        expr: max by (cluster, consumer_group, topic) (rocketmq_consumer_lag_latency_milliseconds) > 600000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer_group }} is more than 10 minutes behind in {{ $labels.topic }}"
          description: "See whether its consumers run, or add some."
      - alert: QuorumlogDeadLetters
        expr: sum by (cluster, consumer_group) (increase(rocketmq_send_to_dlq_messages_total[10m])) > 0
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer_group }} gives messages up"
          description: "They are in the topic %DLQ%{{ $labels.consumer_group }}."
