# Tests of which situations raise an alert and which do not. Run them with:
# promtool test rules ops/deploy/prometheus/rules_test.yaml
rule_files:
  - recording.yaml
  - alerts.yaml

evaluation_interval: 15s

# Alerts read the output of recording rules. By default, promtool evaluates groups in any order.
group_eval_order:
  - saltern-recording
  - saltern

tests:
  - name: a leader dies and a follower takes over, no operator is woken
    interval: 15s
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x4 _x40'
      - series: 'saltern_quorum_contact{job="saltern", instance="m2"}'
        values: '1x3 0 1x40'
      - series: 'saltern_quorum_contact{job="saltern", instance="m3"}'
        values: '1x3 0 1x40'
      - series: 'saltern_raft_term{job="saltern", instance="m2"}'
        values: '4x4 5x40'
      - series: 'saltern_failure_tolerance{job="saltern", instance="m2"}'
        values: '1x3 0 0x4 1x40'
      - series: 'saltern_raft_voters{job="saltern", instance="m2"}'
        values: '3x44'
    alert_rule_test:
      - eval_time: 2m
        alertname: SalternNoQuorum
      - eval_time: 5m
        alertname: SalternNoFailureTolerance
      - eval_time: 5m
        alertname: SalternFrequentElections

  - name: a master stays dead, one more would stop writes
    interval: 15s
    input_series:
      - series: 'up{job="saltern", instance="m1"}'
        values: '1x3 0x20'
      - series: 'saltern_failure_tolerance{job="saltern", instance="m2"}'
        values: '1x3 0x20'
      - series: 'saltern_failure_tolerance{job="saltern", instance="m3"}'
        values: '1x3 0x20'
      - series: 'saltern_raft_voters{job="saltern", instance="m2"}'
        values: '3x24'
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternNoFailureTolerance
        exp_alerts:
          - exp_labels: { severity: critical, job: saltern }
            exp_annotations:
              summary: "saltern: the loss of one more voting master stops writes"
              description: Some voters do not answer. `saltern cluster status` names them.
              runbook: ops/docs/runbook/master-died.md
      - eval_time: 5m
        alertname: SalternMasterDown
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: the master does not answer"
              description: The others carry on, and its minions attach to them.
              runbook: ops/docs/runbook/master-died.md

  - name: one master alone has no tolerance, and none is expected
    interval: 15s
    input_series:
      - series: 'saltern_failure_tolerance{job="saltern", instance="m1"}'
        values: '0x40'
      - series: 'saltern_raft_voters{job="saltern", instance="m1"}'
        values: '1x40'
    alert_rule_test:
      - eval_time: 8m
        alertname: SalternNoFailureTolerance

  - name: the quorum is lost
    interval: 15s
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x3 0x20'
      - series: 'saltern_quorum_contact{job="saltern", instance="m2"}'
        values: '1x3 _x20'
    alert_rule_test:
      - eval_time: 45s
        alertname: SalternNoQuorum
      - eval_time: 7m
        alertname: SalternNoQuorum
        exp_alerts:
          - exp_labels: { severity: critical, job: saltern }
            exp_annotations:
              summary: "saltern: no master reaches a majority, nothing can be written"
              description: Jobs that were committed go on; new ones are refused with "no quorum". Bring masters back before anything else.
              runbook: ops/docs/runbook/quorum-lost.md

  - name: one region is cut off, the majority goes on
    interval: 15s
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x3 0x20'
      - series: 'saltern_quorum_contact{job="saltern", instance="m2"}'
        values: '1x24'
      - series: 'saltern_raft_last_log_index{job="saltern", instance="m2"}'
        values: '100+1000x60'
      - series: 'saltern_raft_last_log_index{job="saltern", instance="m1"}'
        values: '100x60'
      - series: 'saltern_raft_applied_index{job="saltern", instance="m2"}'
        values: '100+1000x60'
      - series: 'saltern_raft_applied_index{job="saltern", instance="m1"}'
        values: '100x60'
    promql_expr_test:
      - expr: instance:saltern_raft_lag:entries
        eval_time: 1m
        exp_samples:
          - labels: 'instance:saltern_raft_lag:entries{job="saltern", instance="m1"}'
            value: 4000
          - labels: 'instance:saltern_raft_lag:entries{job="saltern", instance="m2"}'
            value: 0
      - expr: job:saltern_raft_applied_index:deriv1m > bool 66
        eval_time: 3m
        exp_samples:
          - labels: '{job="saltern"}'
            value: 1
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternNoQuorum
      - eval_time: 5m
        alertname: SalternMasterIsolated
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: this master has lost contact to the majority"
              description: It refuses writes, and what it shows is stale. Look at the network between it and the others.
              runbook: ops/docs/runbook/region-lost.md
      - eval_time: 12m
        alertname: SalternMasterLagging
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: 48000 entries behind"
              description: Its answers are old. Its disk, or the link to it, does not keep up with the writes.
              runbook: ops/docs/runbook/master-died.md

  - name: a fleet that moves to other masters is no fleet that is away
    interval: 1m
    input_series:
      - series: 'saltern_minions_connected{job="saltern", instance="m1"}'
        values: '1000x3 400 1000x20'
      - series: 'saltern_minions_accepted{job="saltern", instance="m1"}'
        values: '1000x24'
      - series: 'saltern_minions_connected{job="other", instance="n1"}'
        values: '900x24'
      - series: 'saltern_minions_accepted{job="other", instance="n1"}'
        values: '1000x24'
    promql_expr_test:
      - expr: job:saltern_minions_connected:ratio{job="saltern"}
        eval_time: 4m
        exp_samples:
          - labels: 'job:saltern_minions_connected:ratio{job="saltern"}'
            value: 0.4
    alert_rule_test:
      - eval_time: 20m
        alertname: SalternMinionsOffline
        exp_alerts:
          - exp_labels: { severity: warning, job: other }
            exp_annotations:
              summary: "other: only 90% of the minions are connected"
              description: "`saltern minion list --presence disconnected` names the others, and since when."
              runbook: ops/docs/runbook/region-lost.md

  - name: disk, backup, states, elections, keys
    interval: 1m
    input_series:
      - series: 'saltern_disk_level{job="saltern", instance="m1"}'
        values: '0x5 2x20'
      - series: 'saltern_disk_free_bytes{job="saltern", instance="m1"}'
        values: '1073741824x30'
      - series: 'saltern_disk_reserve_bytes{job="saltern", instance="m1"}'
        values: '1073741824x30'
      - series: 'saltern_backup_last_success{job="saltern", instance="m1"}'
        values: '1x2 0x30'
      - series: 'saltern_backup_age_seconds{job="saltern", instance="m1"}'
        values: '172000+60x40'
      - series: 'saltern_state_divergence_index{job="saltern", instance="m1"}'
        values: '0x5 20000x20'
      - series: 'saltern_raft_term{job="saltern", instance="m1"}'
        values: '3+1x30'
      - series: 'saltern_keys_pending{job="saltern", instance="m1"}'
        values: '2x90'
      - series: 'saltern_minions_cloned{job="saltern", instance="m1"}'
        values: '1x10'
    alert_rule_test:
      - eval_time: 4m
        alertname: SalternMinionCloned
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "Two machines worked under the key of one minion"
              description: Its jobs wait until an operator decides. `saltern doctor` names the minion.
              runbook: ops/docs/runbook/suspicious-minion.md
      - eval_time: 4m
        alertname: SalternDiskFull
      - eval_time: 10m
        alertname: SalternDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: the disk is so full that work is refused (level 2)"
              description: 1 refuses returns, 2 jobs, 3 all but revocations, 4 everything. Returns wait on the minions.
              runbook: ops/docs/runbook/disk-full.md
      - eval_time: 15m
        alertname: SalternDiskLow
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: 1GiB are left on the disk"
              description: Below the reserve, returns and then jobs are refused.
              runbook: ops/docs/runbook/disk-full.md
      - eval_time: 10m
        alertname: SalternStateDiverged
        exp_alerts:
          - exp_labels: { severity: critical, job: saltern }
            exp_annotations:
              summary: "saltern: masters hold different states and no majority tells which is right"
              description: Change nothing, keep the data directories, and find out with `saltern-master check` which disk is to blame.
              runbook: ops/docs/runbook/restore.md
      - eval_time: 20m
        alertname: SalternBackupFailed
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: the last scheduled backup failed"
              description: "`saltern cluster status` says why."
              runbook: ops/docs/runbook/restore.md
      - eval_time: 10m
        alertname: SalternBackupOld
      - eval_time: 35m
        alertname: SalternBackupOld
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: the newest backup is 2d 0h 21m 40s old"
              description: No master that makes backups has finished one for two days.
              runbook: ops/docs/runbook/restore.md
      - eval_time: 20m
        alertname: SalternFrequentElections
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: 15 elections within a quarter of an hour"
              description: Each one stops writes for a moment. Slow disks, busy processors and a timing too fast for the distances are what to look for.
              runbook: ops/docs/runbook/region-lost.md
      - eval_time: 30m
        alertname: SalternKeysPending
      - eval_time: 70m
        alertname: SalternKeysPending
        exp_alerts:
          - exp_labels: { severity: info, job: saltern }
            exp_annotations:
              summary: "saltern: 2 keys wait for a decision"
              description: Compare the fingerprints, then accept or reject them.
              runbook: ops/docs/runbook/suspicious-minion.md

  - name: a master that fails its requests
    interval: 1m
    input_series:
      - series: 'saltern_api_requests_total{job="saltern", instance="m1", class="2xx"}'
        values: '0+90x30'
      - series: 'saltern_api_requests_total{job="saltern", instance="m1", class="5xx"}'
        values: '0+10x30'
      - series: 'saltern_api_request_duration_seconds_bucket{job="saltern", instance="m1", le="0.1"}'
        values: '0+100x30'
      - series: 'saltern_api_request_duration_seconds_bucket{job="saltern", instance="m1", le="+Inf"}'
        values: '0+100x30'
      - series: 'saltern_rejections_total{job="saltern", instance="m1", reason="api_client"}'
        values: '0+1200x30'
      - series: 'saltern_fanout_frames_failed_total{job="saltern", instance="m1"}'
        values: '0+1x30'
      - series: 'saltern_heartbeat_max_seconds{job="saltern", instance="m1"}'
        values: '0.036x30'
      - series: 'saltern_heartbeat_limit_seconds{job="saltern", instance="m1"}'
        values: '0.0375x30'
      - series: 'saltern_profile_latency_exceeded{job="saltern", instance="m1"}'
        values: '1x30'
    promql_expr_test:
      - expr: job:saltern_api_failures:ratio_rate5m
        eval_time: 10m
        exp_samples:
          - labels: 'job:saltern_api_failures:ratio_rate5m{job="saltern"}'
            value: 0.1
      - expr: job:saltern_api_request_duration_seconds:p99_5m
        eval_time: 10m
        exp_samples:
          - labels: 'job:saltern_api_request_duration_seconds:p99_5m{job="saltern"}'
            value: 0.099
    alert_rule_test:
      - eval_time: 15m
        alertname: SalternApiErrors
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: 10% of the API's requests fail"
              description: Failures of the masters, not refusals of what was asked.
              runbook: ops/docs/runbook/quorum-lost.md
      - eval_time: 20m
        alertname: SalternRejections
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1, reason: api_client }
            exp_annotations:
              summary: "m1: refuses 20 requests a second (api_client)"
              description: A peer or client exceeds its share. `saltern event watch --tag 'salt/master/*'` names it.
              runbook: ops/docs/runbook/suspicious-minion.md
      - eval_time: 15m
        alertname: SalternFanoutErrors
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: frames for the minions cannot be sent"
              description: Jobs still reach the minions by the sweep, later. The master's log says why.
              runbook: ops/docs/runbook/master-died.md
      - eval_time: 15m
        alertname: SalternHeartbeatsLate
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: heartbeats take 36ms, close to what they may"
              description: Past the limit there is an election. Give the masters a slower profile, or what slows them less to do.
              runbook: ops/docs/runbook/region-lost.md
      - eval_time: 15m
        alertname: SalternProfileLatencyExceeded
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: masters are farther from each other than the timing bears"
              description: Set `saltern config set profile auto`, or a slower one.
              runbook: ops/docs/runbook/region-lost.md

  - name: a master lags in files
    interval: 1m
    input_series:
      - series: saltern_files_revisions_missing{job="saltern", instance="m1", tree="files"}
        values: 2x30
    alert_rule_test:
      - eval_time: 10m
        alertname: SalternFilesLag
      - eval_time: 20m
        alertname: SalternFilesLag
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1, tree: files }
            exp_annotations:
              summary: "m1 lacks 2 revisions of files"
              description: "`saltern doctor` says why."
              runbook: ops/docs/runbook/files-lag.md
