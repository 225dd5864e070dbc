# Alert rules for Prometheus. Name this file under rule_files, and scrape every member. docs/operating/metrics.md describes them.
groups:
  - name: dqlitepy
    rules:
      # Spares do not receive the log, so only voters always know the leader.
      - alert: DqlitepyNoLeader
        expr: dqlitepy_node_role{role="voter"} == 1 unless on (job, instance, id) dqlitepy_node_leader
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.address }} knows no leader, so it cannot serve writes"
          remedy: Run dqlitepy status, and start or reconnect a majority of the voters.

      - alert: DqlitepyNodeStopped
        expr: dqlitepy_node_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The node at {{ $labels.address }} does not run, although its process does"
          remedy: Read its log for the cause, and start it again.

      - alert: DqlitepyCopyLost
        expr: dqlitepy_node_member_silence_seconds > 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.member_address }} does not answer its leader, so the data has one copy less"
          remedy: Start the member again. If it is lost for good, use dqlitepy remove and dqlitepy add.

      # A member that stops in order hands its role over, and the leader then reports no silence for it.
      - alert: DqlitepyOneCopy
        expr: >-
          dqlitepy_node_members > 1 and dqlitepy_node_leads == 1
          unless on (job, instance, id) dqlitepy_node_member_silence_seconds
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Of several members, only {{ $labels.address }} holds the databases"
          remedy: Start the other members, and let them be voters or stand-bys.

      - alert: DqlitepyLogBlocked
        expr: dqlitepy_log_waiting_bytes > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Nothing reads the log of {{ $labels.instance }}"
          remedy: Check the log collector, or whatever else reads its stderr.

      - alert: DqlitepyMemberLags
        expr: dqlitepy_node_member_lag_entries > 1000 and dqlitepy_node_member_silence_seconds <= 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member_address }} is more than 1000 log entries behind its leader"
          remedy: Check that member's disk, network and log.

      - alert: DqlitepyWritesBlocked
        expr: dqlitepy_node_oldest_write_lock_seconds > 60
        labels: {severity: warning}
        annotations:
          summary: "A session at {{ $labels.address }} has held a write lock for more than a minute"
          remedy: Find it with dqlitepy sessions, and end it with dqlitepy end.

      - alert: DqlitepyMemoryLow
        expr: dqlitepy_node_data_bytes / dqlitepy_node_data_limit_bytes > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The databases at {{ $labels.address }} use more than 85 % of what the memory limit allows"
          remedy: Raise the memory limit on every member, switch them to file mode, or delete data.

      - alert: DqlitepyMemoryExhausted
        expr: increase(dqlitepy_node_memory_refusals_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.address }} refuses writes because of its memory limit"
          remedy: Raise the memory limit on every member, switch them to file mode, or delete data.

      # In memory mode a snapshot needs room for all databases beside the previous one.
      - alert: DqlitepyDiskLow
        expr: >-
          dqlitepy_node_disk_free_bytes < dqlitepy_node_disk_size_bytes * 0.1
          or dqlitepy_node_disk_free_bytes < dqlitepy_node_data_bytes
          unless ignoring (mode) dqlitepy_node_storage{mode="file"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.address }} is 90 % full, or has no room for a snapshot"
          remedy: Free space, enlarge the disk, or delete rows and run VACUUM. Do not delete files of the data directory.

      - alert: DqlitepyDiskFault
        expr: dqlitepy_node_disk{state!="ok"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.address }} cannot store its data: {{ $labels.state }}"
          remedy: Run dqlitepy status --check, which says what to do.

      - alert: DqlitepySnapshotsFail
        expr: increase(dqlitepy_node_snapshot_failures_total[30m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.address }} could not take a snapshot, so its raft log grows"
          remedy: Read its log for the cause, which is usually a full disk.

      - alert: DqlitepyCertificateExpiresSoon
        expr: dqlitepy_node_tls_certificate_expiry_timestamp_seconds - time() < 30 * 86400 >= 3 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.address }} expires within 30 days"
          remedy: Renew it with dqlitepy certs. The node reads the new files without a restart.

      - alert: DqlitepyCertificateExpires
        expr: dqlitepy_node_tls_certificate_expiry_timestamp_seconds - time() < 3 * 86400
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.address }} expires within 3 days, or has expired"
          remedy: Renew it with dqlitepy certs. The node reads the new files without a restart.

      - alert: DqlitepyClientCertificateExpires
        expr: dqlitepy_node_tls_client_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of the client {{ $labels.client }} expires within 30 days, or has expired"
          remedy: Renew it with dqlitepy certs. The alert ends when the client connects to this node with the new one.

      - alert: DqlitepySqlCertificateExpires
        expr: dqlitepy_http_sql_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The --sql-cert of {{ $labels.instance }} expires within 14 days, or has expired"
          remedy: Renew its files. The member reads them without a restart.

      - alert: DqlitepySqlTokenExpires
        expr: dqlitepy_http_sql_token_expiry_timestamp_seconds - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A token in use at {{ $labels.instance }} expires within 7 days, or has expired"
          remedy: Find its database with dqlitepy status, and give its client a new token. The alert ends an hour later.

      - alert: DqlitepySqlPortUnreachable
        expr: dqlitepy_http_sql_member_unreachable == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot forward SQL to another member, so transactions fail behind a load balancer"
          remedy: Let the members reach each other's port of --sql. dqlitepy status names the address.

      # The time stamp also ages in a --metrics-file whose process has ended. It is 0 before the first backup.
      - alert: DqlitepyBackupOld
        expr: >-
          time() - (dqlitepy_backup_last_success_timestamp_seconds > 0) > 3600
          or dqlitepy_backup_age_seconds > 3600
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The last good backup that {{ $labels.instance }} knows is more than an hour old"
          remedy: Read the log of the process that runs the backup.

      - alert: DqlitepyBackupFails
        expr: increase(dqlitepy_backup_failures_total[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The backup that {{ $labels.instance }} knows fails again and again"
          remedy: Read the log of the process that runs the backup.

      - alert: DqlitepyBackupStoreConflict
        expr: dqlitepy_backup_store_conflict == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Another cluster owns or writes to the backup store of {{ $labels.instance }}"
          remedy: Give each cluster a store of its own.

      # Not increase(), which misses what was counted before the first scrape. These alerts last until the node restarts.
      - alert: DqlitepyChecksumMismatch
        expr: dqlitepy_checksum_mismatches_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found that its databases differ from another member's"
          remedy: Run dqlitepy status --check, read its log, and check the host's memory and disk.

      - alert: DqlitepyDamagedPages
        expr: dqlitepy_damaged_pages_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found damaged pages"
          remedy: Run dqlitepy status --check, read its log, and check the host's memory and disk.

      # This assumes one job for each cluster.
      - alert: DqlitepyProgramDown
        expr: max by (job) (dqlitepy_program_active) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No host of {{ $labels.job }} has a program that runs and passes its check"
          remedy: Run dqlitepy status, and read the log of dqlitepy run.

      - alert: DqlitepyProgramRestarts
        expr: increase(dqlitepy_program_restarts_total[15m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "The program on {{ $labels.instance }} fails again and again"
          remedy: Read the log of dqlitepy run on that host.

      - alert: DqlitepyFilesFail
        expr: dqlitepy_files_failing == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot replicate a file"
          remedy: Its log and dqlitepy status name the file.

      - alert: DqlitepyFilesUnsafe
        expr: dqlitepy_files_unsafe > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A successor of {{ $labels.instance }} may get damaged files"
          remedy: dqlitepy status names them. Add --mount, or leave them out with --except.
