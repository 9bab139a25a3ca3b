  - name: "quorumlog-backup-@NAME@"
    rules:
      # The rule also fires if the node is down, or has never taken a backup.
      - alert: QuorumlogBackupIsOld
        expr: absent(time() - quorumlog_last_backup_seconds{instance="@HTTP@"} < @HOURS@ * 3600)
        for: 1h
        labels: {severity: warning, broker: "@NAME@"}
        annotations:
          summary: "@NAME@ has no verified backup of the last @HOURS@ hours"
          description: "Read `journalctl -u quorumlog-backup` on the machine of @HTTP@."
      - alert: QuorumlogBackupFailed
        expr: quorumlog_last_backup_failed{instance="@HTTP@"} == 1
        labels: {severity: warning, broker: "@NAME@"}
        annotations:
          summary: "The last backup of @NAME@ has failed"
          description: "Read `journalctl -u quorumlog-backup` on the machine of @HTTP@."
