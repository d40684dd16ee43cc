# Alerting rules for Saltern. A `critical` alert should page an operator: work is being rejected or
# lost, or the next failure would stop writes. A `warning` can wait until the morning. No alert
# relies on a single master's view if another master has better information.
groups:
  - name: saltern
    rules:
      - alert: SalternNoQuorum
        expr: max by (job) (saltern_quorum_contact) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: no master reaches a majority, nothing can be written"
          description: Jobs that were committed go on; new ones are refused with "no quorum". Bring masters back before anything else.
          runbook: ops/docs/runbook/quorum-lost.md

      - alert: SalternNoFailureTolerance
        expr: max by (job) (saltern_failure_tolerance) == 0 and max by (job) (saltern_raft_voters) >= 3
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: the loss of one more voting master stops writes"
          description: Some voters do not answer. `saltern cluster status` names them.
          runbook: ops/docs/runbook/master-died.md

      - alert: SalternStateDiverged
        expr: max by (job) (saltern_state_divergence_index) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: masters hold different states and no majority tells which is right"
          description: Change nothing, keep the data directories, and find out with `saltern-master check` which disk is to blame.
          runbook: ops/docs/runbook/restore.md

      - alert: SalternDiskFull
        expr: saltern_disk_level > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: the disk is so full that work is refused (level {{ $value }})"
          description: 1 refuses returns, 2 jobs, 3 all but revocations, 4 everything. Returns wait on the minions.
          runbook: ops/docs/runbook/disk-full.md

      - alert: SalternMasterDown
        expr: up{job=~".*saltern.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the master does not answer"
          description: The others carry on, and its minions attach to them.
          runbook: ops/docs/runbook/master-died.md

      - alert: SalternMasterIsolated
        expr: saltern_quorum_contact == 0 and on (job) (max by (job) (saltern_quorum_contact) == 1)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: this master has lost contact to the majority"
          description: It refuses writes, and what it shows is stale. Look at the network between it and the others.
          runbook: ops/docs/runbook/region-lost.md

      - alert: SalternFrequentElections
        expr: job:saltern_raft_term:increase15m > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} elections within a quarter of an hour"
          description: Each one stops writes for a moment. Slow disks, busy processors and a timing too fast for the distances are what to look for.
          runbook: ops/docs/runbook/region-lost.md

      - alert: SalternMasterLagging
        expr: instance:saltern_raft_lag:entries > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} entries behind"
          description: Its answers are old. Its disk, or the link to it, does not keep up with the writes.
          runbook: ops/docs/runbook/master-died.md

      - alert: SalternHeartbeatsLate
        expr: saltern_heartbeat_max_seconds > 0.8 * saltern_heartbeat_limit_seconds
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: heartbeats take {{ $value | humanizeDuration }}, close to what they may"
          description: Past the limit there is an election. Give the masters a slower profile, or what slows them less to do.
          runbook: ops/docs/runbook/region-lost.md

      - alert: SalternProfileLatencyExceeded
        expr: max by (job) (saltern_profile_latency_exceeded) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: masters are farther from each other than the timing bears"
          description: Set `saltern config set profile auto`, or a slower one.
          runbook: ops/docs/runbook/region-lost.md

      - alert: SalternDiskLow
        expr: saltern_disk_free_bytes < 2 * saltern_disk_reserve_bytes
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize1024 }}B are left on the disk"
          description: Below the reserve, returns and then jobs are refused.
          runbook: ops/docs/runbook/disk-full.md

      - alert: SalternMinionsOffline
        expr: job:saltern_minions_connected:ratio < 0.95
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: only {{ $value | humanizePercentage }} of the minions are connected"
          description: "`saltern minion list --presence disconnected` names the others, and since when."
          runbook: ops/docs/runbook/region-lost.md

      - alert: SalternKeysPending
        expr: max by (job) (saltern_keys_pending) > 0
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} keys wait for a decision"
          description: Compare the fingerprints, then accept or reject them.
          runbook: ops/docs/runbook/suspicious-minion.md

      - alert: SalternFilesLag
        expr: saltern_files_revisions_missing > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value }} revisions of {{ $labels.tree }}"
          description: "`saltern doctor` says why."
          runbook: ops/docs/runbook/files-lag.md

      - alert: SalternBackupFailed
        expr: saltern_backup_last_success == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the last scheduled backup failed"
          description: "`saltern cluster status` says why."
          runbook: ops/docs/runbook/restore.md

      - alert: SalternBackupOld
        expr: min by (job) (saltern_backup_age_seconds) > 2 * 24 * 3600
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the newest backup is {{ $value | humanizeDuration }} old"
          description: No master that makes backups has finished one for two days.
          runbook: ops/docs/runbook/restore.md

      - alert: SalternApiErrors
        expr: job:saltern_api_failures:ratio_rate5m > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanizePercentage }} of the API's requests fail"
          description: Failures of the masters, not refusals of what was asked.
          runbook: ops/docs/runbook/quorum-lost.md

      - alert: SalternRejections
        expr: sum by (job, instance, reason) (rate(saltern_rejections_total[5m])) > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: refuses {{ $value | humanize }} requests a second ({{ $labels.reason }})"
          description: A peer or client exceeds its share. `saltern event watch --tag 'salt/master/*'` names it.
          runbook: ops/docs/runbook/suspicious-minion.md

      - alert: SalternMinionCloned
        expr: max by (job) (saltern_minions_cloned) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Two machines worked under the key of one minion"
          description: Its jobs wait until an operator decides. `saltern doctor` names the minion.
          runbook: ops/docs/runbook/suspicious-minion.md

      - alert: SalternFanoutErrors
        expr: rate(saltern_fanout_frames_failed_total[5m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: frames for the minions cannot be sent"
          description: Jobs still reach the minions by the sweep, later. The master's log says why.
          runbook: ops/docs/runbook/master-died.md
