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
  - saltern-hosts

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
      - series: 'saltern_quorum_contact{job="saltern", instance="m2"}'
        values: '1x24'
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
              summary: "saltern: writes will stop if one more voting master fails"
              description: >-
                At least one voter is unreachable, and the cluster needs all of the remaining voters
                for its quorum. Run `saltern cluster status` to see which masters are unreachable,
                and bring them back. Do not restart any other voter until then.
              runbook: ops/docs/runbook/master-died.md
      - eval_time: 5m
        alertname: SalternMasterDown
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: the master is down or unreachable"
              description: >-
                Prometheus cannot scrape this master. If the other masters still have a quorum, they
                keep working and take over its minions. Run `systemctl status saltern-master` and
                `journalctl -u saltern-master` on its host to find out whether and why it stopped.
              runbook: ops/docs/runbook/master-died.md

  - name: one master alone has no tolerance, and none is expected
    interval: 15s
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x200'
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
              summary: "saltern: the cluster has no quorum and cannot accept writes"
              description: >-
                No master reports contact with a majority of the voters, or no master can be
                scraped. Running jobs continue, but new jobs and other writes fail. Run `saltern
                doctor` on a master, then restart or reconnect the masters that are down. If the
                cluster works, check the token and the targets of Prometheus.
              runbook: ops/docs/runbook/quorum-lost.md

  - name: all masters are down, and the sources of the other critical alerts with them
    interval: 15s
    input_series:
      - series: 'up{job="saltern", instance="m1"}'
        values: '1x3 0x60'
      - series: 'up{job="saltern", instance="m2"}'
        values: '1x3 0x60'
      - series: 'up{job="saltern", instance="m3"}'
        values: '1x3 0x60'
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x3 stale'
      - series: 'saltern_failure_tolerance{job="saltern", instance="m1"}'
        values: '1x3 stale'
      - series: 'saltern_raft_voters{job="saltern", instance="m1"}'
        values: '3x3 stale'
      - series: 'saltern_disk_level{job="saltern", instance="m1"}'
        values: '0x3 stale'
      - series: 'saltern_state_divergence_index{job="saltern", instance="m1"}'
        values: '0x3 stale'
      - series: 'up{job="node", instance="web-1"}'
        values: '1x3 0x60'
      - series: 'node_filesystem_avail_bytes{job="node", instance="web-1"}'
        values: '100x3 stale'
    promql_expr_test:
      - expr: count by (alertname, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - labels: '{alertname="SalternNoQuorum", severity="critical", job="saltern"}'
            value: 1

  - name: the masters are no longer targets
    interval: 15s
    input_series:
      - series: 'up{job="saltern", instance="m1"}'
        values: '1x3 stale'
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x3 stale'
    promql_expr_test:
      - expr: count by (alertname, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - labels: '{alertname="SalternNoQuorum", severity="critical", job="saltern"}'
            value: 1

  - name: two of three masters are down, which is told once
    interval: 15s
    input_series:
      - series: 'up{job="saltern", instance="m1"}'
        values: '1x64'
      - series: 'up{job="saltern", instance="m2"}'
        values: '1x3 0x60'
      - series: 'up{job="saltern", instance="m3"}'
        values: '1x3 0x60'
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x3 0x60'
      - series: 'saltern_failure_tolerance{job="saltern", instance="m1"}'
        values: '1x3 0x60'
      - series: 'saltern_raft_voters{job="saltern", instance="m1"}'
        values: '3x64'
      - series: 'saltern_minions_connected{job="saltern", instance="m1"}'
        values: '9x3 3x60'
      - series: 'saltern_minions_accepted{job="saltern", instance="m1"}'
        values: '9x64'
    promql_expr_test:
      - expr: count by (alertname, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{alertname="SalternNoQuorum", severity="critical", job="saltern"}'
            value: 1

  - name: the disk of a follower is full, which is told once
    interval: 15s
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x80'
      - series: 'saltern_quorum_contact{job="saltern", instance="m2"}'
        values: '0x80'
      - series: 'saltern_failure_tolerance{job="saltern", instance="m1"}'
        values: '0x80'
      - series: 'saltern_raft_voters{job="saltern", instance="m1"}'
        values: '3x80'
      - series: 'saltern_disk_level{job="saltern", instance="m2"}'
        values: '4x80'
      - series: 'saltern_disk_free_bytes{job="saltern", instance="m2"}'
        values: '0x80'
      - series: 'saltern_disk_reserve_bytes{job="saltern", instance="m2"}'
        values: '100x80'
      - series: 'saltern_statistics_storing{job="saltern", instance="m2"}'
        values: '0x80'
    promql_expr_test:
      - expr: count by (alertname, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - labels: '{alertname="SalternDiskFull", severity="critical", job="saltern"}'
            value: 1

  - name: a master dies while the disk of another is full, which pages again
    interval: 15s
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x80'
      - series: 'saltern_failure_tolerance{job="saltern", instance="m1"}'
        values: '0x80'
      - series: 'saltern_raft_voters{job="saltern", instance="m1"}'
        values: '3x80'
      - series: 'saltern_disk_level{job="saltern", instance="m2"}'
        values: '2x80'
      - series: 'up{job="saltern", instance="m3"}'
        values: '1x40 0x40'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 14m
        exp_samples:
          - labels: '{alertname="SalternDiskFull"}'
            value: 1
          - labels: '{alertname="SalternNoFailureTolerance"}'
            value: 1

  - name: a large disk is low long before its reserve
    interval: 15s
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x80'
      - series: 'saltern_disk_free_bytes{job="saltern", instance="m1"}'
        values: '5e9x80'
      - series: 'saltern_disk_size_bytes{job="saltern", instance="m1"}'
        values: '50e9x80'
      - series: 'saltern_disk_reserve_bytes{job="saltern", instance="m1"}'
        values: '268e6x80'
    promql_expr_test:
      - expr: count by (alertname, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="SalternDiskLow", severity="warning", job="saltern"}'
            value: 1

  - name: the quorum comes and goes too quickly for its own alert
    interval: 15s
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1 1 0 1 1 0 1 1 0 1 1 0 1 1 0'
      - series: 'saltern_raft_term{job="saltern", instance="m1"}'
        values: '1+2x14'
      - series: 'up{job="saltern", instance="m2"}'
        values: '0x14'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - labels: '{alertname="SalternFrequentElections", job="saltern"}'
            value: 1
          - labels: '{alertname="SalternMasterDown", job="saltern"}'
            value: 1

  - name: the free space hovers around the reserve
    interval: 15s
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x47'
      - series: 'saltern_disk_level{job="saltern", instance="m1"}'
        values: '0x4 1x2 0x4 1x2 0x4 1x2 0x4 1x2 0x4 1x2 0x4 1x2'
      - series: 'saltern_disk_free_bytes{job="saltern", instance="m1"}'
        values: '100x47'
      - series: 'saltern_disk_reserve_bytes{job="saltern", instance="m1"}'
        values: '100x47'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="SalternDiskLow", job="saltern"}'
            value: 1

  - name: the jobs of a rule fail, which is told once
    interval: 15s
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x12'
      - series: 'saltern_quorum_fresh{job="saltern", instance="m1"}'
        values: '1x12'
      - series: 'saltern_reactor_rule_failing{job="saltern", instance="m1", rule="a"}'
        values: '0 1x11'
      - series: 'saltern_jobs_failed_total{job="saltern", instance="m1"}'
        values: '0+5x12'
      - series: 'saltern_states_failed_total{job="saltern", instance="m1"}'
        values: '0+5x12'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - labels: '{alertname="SalternReactorFailing", job="saltern"}'
            value: 1

  - name: a git remote has never been published
    interval: 15s
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x80'
      - series: 'saltern_files_environments_stale{job="saltern", instance="m1", tree="files"}'
        values: '0x80'
      - series: 'saltern_files_source_problems{job="saltern", instance="m1", tree="files"}'
        values: '1x80'
    promql_expr_test:
      - expr: count by (alertname, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - labels: '{alertname="SalternEnvironmentStale", severity="warning", job="saltern"}'
            value: 1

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
              summary: "m1: the master has lost contact with the majority"
              description: >-
                The other masters still have a quorum, but this master rejects writes and its data
                may be out of date. Check the network and firewalls between this master and the
                others.
              runbook: ops/docs/runbook/region-lost.md
      - eval_time: 12m
        alertname: SalternMasterLagging
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: the master is 48000 log entries behind"
              description: >-
                This master is not keeping up with the cluster's writes, so reads from it return old
                data. Check its disk latency and its network connection to the leader.
              runbook: ops/docs/runbook/master-died.md

  - name: a fleet that moves to other masters is no fleet that is away
    interval: 1m
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x200'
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
              summary: "other: only 90% of the accepted minions are connected"
              description: >-
                Minions cannot run jobs while they are disconnected. Run `saltern minion list
                --condition offline` to see which minions are affected, and check whether they
                share a network or a region.
              runbook: ops/docs/runbook/region-lost.md

  - name: disk, backup, states, elections, keys
    interval: 1m
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x200'
      - series: 'saltern_disk_level{job="saltern", instance="m1"}'
        values: '0x5 2x6 0x13'
      - series: 'saltern_disk_free_bytes{job="saltern", instance="m1"}'
        values: '1073741824x30'
      - series: 'saltern_disk_reserve_bytes{job="saltern", instance="m1"}'
        values: '1073741824x30'
      - series: 'saltern_backup_last_success{job="saltern", instance="m1"}'
        values: '1x2 0x30'
      - series: 'saltern_backup_age_seconds{job="saltern", instance="m1"}'
        values: '172000+60x40'
      - series: 'saltern_state_bad_rows{job="saltern", instance="m1"}'
        values: '0x5 1x20'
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
              summary: "saltern: two minion processes have used the same key"
              description: >-
                A machine was probably cloned together with its minion key, or the key was stolen.
                The minion's jobs wait until you accept its key again or delete it. Run
                `saltern doctor` to see which minion is affected.
              runbook: ops/docs/runbook/suspicious-minion.md
      - eval_time: 4m
        alertname: SalternDiskFull
      - eval_time: 10m
        alertname: SalternDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: the disk is almost full and writes are being rejected (level 2)"
              description: >-
                Free space is below the reserve. Level 1 rejects job returns, level 2 also rejects
                new jobs, level 3 accepts only key revocations, and level 4 rejects all writes.
                Minions keep their returns and send them later. Free up space on the disk that holds
                the data directory.
              runbook: ops/docs/runbook/disk-full.md
      - eval_time: 12m
        alertname: SalternDiskLow
      - eval_time: 25m
        alertname: SalternDiskLow
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: only 1GiB of disk space is free"
              description: >-
                Less than 15 % of the disk is free, or less than twice the reserve. Below the
                reserve, the master rejects job returns and then new jobs. Free up space on the disk
                that holds the data directory, or enlarge it.
              runbook: ops/docs/runbook/disk-full.md
      - eval_time: 10m
        alertname: SalternBadRow
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: a stored row cannot be used"
              description: >-
                The requests that need the row fail, and everything else continues. The cause is a
                bug, not a damaged disk. Run `saltern doctor` as an admin to see the name of the
                row.
              runbook: ops/docs/runbook/bad-record.md
      - eval_time: 10m
        alertname: SalternStateDiverged
        exp_alerts:
          - exp_labels: { severity: critical, job: saltern }
            exp_annotations:
              summary: "saltern: the masters' copies of the cluster state differ"
              description: >-
                No copy has a majority, so the cluster cannot determine which one is correct. The
                cause is corrupt data or a bug. Make no changes to the cluster and keep every data
                directory. Use `saltern-master check` on each master to look for damaged data.
              runbook: ops/docs/runbook/restore.md
      - eval_time: 20m
        alertname: SalternBackupFailed
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: the last scheduled backup failed"
              description: >-
                Changes since the last successful backup are not backed up by this master. Run
                `saltern cluster status` on this master to see the error, and check the free space
                and permissions of the backup directory.
              runbook: ops/docs/how-to/backup.md
      - eval_time: 10m
        alertname: SalternBackupOld
      - eval_time: 35m
        alertname: SalternBackupOld
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: the newest scheduled backup is 2d 0h 21m 40s old"
              description: >-
                No master has completed a scheduled backup for more than two days. Run `saltern
                cluster status` on each master that makes backups to see the error. To make a backup
                now, use `saltern backup save`.
              runbook: ops/docs/how-to/backup.md
      - eval_time: 20m
        alertname: SalternFrequentElections
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: 15 leader elections in the last 15 minutes"
              description: >-
                Each election pauses writes briefly. Common causes are slow disks, overloaded CPUs,
                and a timing profile that is too fast for the latency between the masters. Run
                `saltern doctor`, then check the load on the masters.
              runbook: ops/docs/runbook/region-lost.md
      - eval_time: 30m
        alertname: SalternKeysPending
      - eval_time: 70m
        alertname: SalternKeysPending
        exp_alerts:
          - exp_labels: { severity: info, job: saltern }
            exp_annotations:
              summary: "saltern: minion keys are waiting to be accepted (2 pending)"
              description: >-
                A minion cannot run jobs until its key is accepted. Find the pending keys with
                `saltern key list`. Compare each fingerprint from `saltern key show` with the output
                of `saltern-minion fingerprint` on the minion, then run `saltern key accept` or
                `saltern key reject`.
              runbook: ops/docs/runbook/suspicious-minion.md

  - name: one request panics, and an hour later the alert has ended
    interval: 1m
    input_series:
      - series: 'saltern_panics_total{job="saltern", instance="m1", scope="request"}'
        values: '0x5 1x70'
      - series: 'saltern_panics_total{job="saltern", instance="m1", scope="session"}'
        values: '0x76'
    alert_rule_test:
      - eval_time: 10m
        alertname: SalternPanics
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1, scope: request }
            exp_annotations:
              summary: "m1: the master has survived a panic (request)"
              description: >-
                A bug has ended a minion's connection or an API request, and the master continues.
                Search this master's log for `a panic has ended`, which names the minion or the
                route, and report the bug.
              runbook: ops/docs/runbook/master-died.md
      - eval_time: 70m
        alertname: SalternPanics

  - name: a master that fails its requests
    interval: 1m
    input_series:
      - series: 'saltern_quorum_contact{job="saltern", instance="m1"}'
        values: '1x200'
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
              summary: "saltern: 10% of API requests fail with a server error"
              description: >-
                These requests ended with an HTTP 5xx status, so the problem is in the cluster and
                not in the requests. Run `saltern cluster status` to check the quorum, then read the
                masters' logs.
              runbook: ops/docs/runbook/quorum-lost.md
      - eval_time: 20m
        alertname: SalternRejections
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1, reason: api_client }
            exp_annotations:
              summary: "m1: the master is rejecting 20 requests per second (api_client)"
              description: >-
                The master is overloaded, or a minion or API client keeps exceeding a limit or
                failing a check. The `reason` label names the limit or check. To find the source,
                run `saltern event follow --tag 'saltern/notice/*'` on this master, or search its log
                for the reason.
              runbook: ops/docs/runbook/suspicious-minion.md
      - eval_time: 15m
        alertname: SalternFanoutErrors
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: the master cannot broadcast jobs to its minions"
              description: >-
                Sending on the broadcast (fan-out) socket is failing. Minions still receive their
                jobs, but with a delay. Check this master's log for the error.
              runbook: ops/docs/runbook/master-died.md
      - eval_time: 15m
        alertname: SalternHeartbeatsLate
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: Raft heartbeats take up to 36ms, over 80% of their timeout"
              description: >-
                If heartbeats keep timing out, the masters elect a new leader and writes pause
                briefly. Check the CPU load on the masters and the network between them. If the
                latency is normal for your network, choose a slower timing profile with `saltern
                config set profile`.
              runbook: ops/docs/runbook/region-lost.md
      - eval_time: 15m
        alertname: SalternProfileLatencyExceeded
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: the latency between the masters is too high for the timing profile"
              description: >-
                The round-trip time between voters exceeds the limit of the current profile, which
                can cause unnecessary leader elections. Check the round-trip times in `saltern
                cluster status`. If they are normal for your network, run `saltern config set
                profile auto` or choose a slower profile.
              runbook: ops/docs/runbook/region-lost.md

  - name: all masters report a stale environment, and one alert fires
    interval: 1m
    input_series:
      - series: saltern_files_environments_stale{job="saltern", instance="m1", tree="pillar"}
        values: 2x30
      - series: saltern_files_environments_stale{job="saltern", instance="m2", tree="pillar"}
        values: 2x30
    alert_rule_test:
      - eval_time: 10m
        alertname: SalternEnvironmentStale
      - eval_time: 20m
        alertname: SalternEnvironmentStale
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, tree: pillar }
            exp_annotations:
              summary: "environments of the pillar tree are stale (2 affected)"
              description: >-
                A directory or git remote is not being published. Minions still get the last files
                that were, if there are any. Run `saltern doctor` to see the source and the reason.
              runbook: ops/docs/runbook/stale-environment.md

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
              summary: "m1: the master is missing revisions of the files tree (2 missing)"
              description: >-
                This master has not been able to fetch these revisions from the other masters for 15
                minutes. Run `saltern doctor` to see the cause.
              runbook: ops/docs/runbook/files-lag.md

  - name: the cluster has paused a rule, and a master without a quorum still reports another
    interval: 1m
    input_series:
      - series: saltern_reactor_rule_paused{job="saltern", instance="m1", rule="shop", reason="loop"}
        values: 0x5 1x30
      - series: saltern_reactor_rule_paused{job="saltern", instance="m2", rule="other", reason="loop"}
        values: 1x35
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x35
      - series: saltern_quorum_fresh{job="saltern", instance="m2"}
        values: 0x35
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternReactorStopped
      - eval_time: 20m
        alertname: SalternReactorStopped
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, rule: shop, reason: loop }
            exp_annotations:
              summary: "saltern: the cluster has paused the rule shop (loop)"
              description: >-
                The rule does not react until you resume it. It was caught in a loop.
              runbook: ops/docs/runbook/reactor.md

  - name: an operator has left a rule paused
    interval: 5m
    input_series:
      - series: saltern_reactor_rule_paused{job="saltern", instance="m1", rule="shop", reason="operator"}
        values: 1x160
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x160
      - series: saltern_quorum_fresh{job="saltern", instance="m2"}
        values: 0x160
    alert_rule_test:
      - eval_time: 11h
        alertname: SalternReactorPaused
      - eval_time: 13h
        alertname: SalternReactorPaused
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, rule: shop }
            exp_annotations:
              summary: "saltern: the rule shop has been paused for 12 hours"
              description: >-
                The events that wait for it are deleted after a day by default. Resume the rule, or
                remove it from the definitions.
              runbook: ops/docs/runbook/reactor.md

  - name: one rule is behind, and a master without a quorum still reports another
    interval: 1m
    input_series:
      - series: saltern_reactor_lag_seconds{job="saltern", instance="m1", rule="shop"}
        values: 120x30
      - series: saltern_reactor_lag_seconds{job="saltern", instance="m1", rule="other"}
        values: 0x30
      - series: saltern_reactor_lag_seconds{job="saltern", instance="m2", rule="other"}
        values: 120x30
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x30
      - series: saltern_quorum_fresh{job="saltern", instance="m2"}
        values: 0x30
    alert_rule_test:
      - eval_time: 4m
        alertname: SalternReactorBehind
      - eval_time: 10m
        alertname: SalternReactorBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, rule: shop }
            exp_annotations:
              summary: "saltern: the rule shop is 2m 0s behind"
              description: >-
                Its reactions are late, and are lost if their events expire. Run `saltern automation
                show` to see what the rule waits for.
              runbook: ops/docs/runbook/reactor.md

  - name: one rule has had a failure
    interval: 1m
    input_series:
      - series: saltern_reactor_rule_failing{job="saltern", instance="m1", rule="shop"}
        values: 0x5 1x30
      - series: saltern_reactor_rule_failing{job="saltern", instance="m1", rule="other"}
        values: 0x35
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternReactorFailing
      - eval_time: 10m
        alertname: SalternReactorFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, rule: shop }
            exp_annotations:
              summary: "saltern: the rule shop has had a failure"
              description: >-
                A reaction file could not be rendered, an action failed, or a job did not succeed on
                a minion. Run `saltern automation history` to see the reason.
              runbook: ops/docs/runbook/reactor.md

  - name: a rule has missed events
    interval: 1m
    input_series:
      - series: saltern_reactor_events_skipped_total{job="saltern", instance="m1", rule="shop", reason="gap"}
        values: 0x5 1x30
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternReactorGap
      - eval_time: 10m
        alertname: SalternReactorGap
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, rule: shop }
            exp_annotations:
              summary: "saltern: the rule shop has missed events"
              description: >-
                Events were deleted before the rule had read them, so their reactions will never
                run. Do by hand what the rule would have done.
              runbook: ops/docs/runbook/reactor.md

  - name: the rule shop is in a loop, which one scrape misses
    interval: 1m
    input_series:
      - series: saltern_reactor_rule_looping{job="saltern", instance="m1", rule="shop"}
        values: 0x5 1 1 0 1x20
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternReactorLoop
      - eval_time: 12m
        alertname: SalternReactorLoop
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, rule: shop }
            exp_annotations:
              summary: "saltern: the rule shop reacts to its own effects"
              description: >-
                A minion sends a new event after each of the rule's jobs. `saltern doctor` names the
                minion. Pause the rule, and break the loop.
              runbook: ops/docs/runbook/reactor.md

  - name: a stalled rule and a stalled returner fire one alert each, although they are behind
    interval: 1m
    input_series:
      - series: >-
          saltern_stalled_seconds{job="saltern", instance="m1", kind="rule",
          subject="shop", waits_for="a free job slot"}
        values: 120x30
      - series: >-
          saltern_stalled_seconds{job="saltern", instance="m1", kind="returner",
          subject="db", waits_for="its destination"}
        values: 120x30
      - series: >-
          saltern_stalled_seconds{job="saltern", instance="m1", kind="batch",
          subject="", waits_for=""}
        values: 0x30
      - series: >-
          saltern_stalled_seconds{job="saltern", instance="m2", kind="schedule",
          subject="nightly", waits_for="the leader"}
        values: 120x30
      - series: saltern_reactor_lag_seconds{job="saltern", instance="m1", rule="shop"}
        values: 120x30
      - series: saltern_returner_lag_seconds{job="saltern", instance="m1", returner="db"}
        values: 7200x30
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x30
      - series: saltern_quorum_fresh{job="saltern", instance="m2"}
        values: 0x30
    alert_rule_test:
      - eval_time: 4m
        alertname: SalternWorkStalled
      - eval_time: 10m
        alertname: SalternReactorBehind
      - eval_time: 10m
        alertname: SalternReturnerBehind
      - eval_time: 10m
        alertname: SalternWorkStalled
        exp_alerts:
          - exp_labels:
              severity: warning
              job: saltern
              kind: rule
              subject: shop
              waits_for: a free job slot
            exp_annotations:
              summary: "saltern: the rule shop is stalled, and waits for a free job slot"
              description: >-
                It has made no progress for several of its own intervals. `saltern doctor` prints
                the command that ends the wait.
              runbook: ops/docs/runbook/stalled.md
          - exp_labels:
              severity: warning
              job: saltern
              kind: returner
              subject: db
              waits_for: its destination
            exp_annotations:
              summary: "saltern: the returner db is stalled, and waits for its destination"
              description: >-
                It has made no progress for several of its own intervals. `saltern doctor` prints
                the command that ends the wait.
              runbook: ops/docs/runbook/stalled.md

  - name: the schedule shop has had a failure
    interval: 1m
    input_series:
      - series: saltern_schedule_failing{job="saltern", instance="m1", schedule="shop"}
        values: 0x5 1x90
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternScheduleFailing
      - eval_time: 11m
        alertname: SalternScheduleFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, schedule: shop }
            exp_annotations:
              summary: "saltern: the schedule shop has had a failure"
              description: >-
                A job could not be opened or did not succeed on a minion, or a runner failed. Run
                `saltern automation history` to see the reason.
              runbook: ops/docs/runbook/schedule.md

  - name: the schedule shop has missed a run
    interval: 1m
    input_series:
      - series: saltern_schedule_occurrences_skipped_total{job="saltern", instance="m1", schedule="shop", reason="missed"}
        values: 0x5 1x90
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternScheduleMissed
      - eval_time: 11m
        alertname: SalternScheduleMissed
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, schedule: shop }
            exp_annotations:
              summary: "saltern: the schedule shop has missed a run"
              description: >-
                An occurrence could not run on time, and the schedule has skipped it. If the run is
                still needed, start it with `saltern automation run`.
              runbook: ops/docs/runbook/schedule.md

  - name: the clocks jump ahead, and are later set far back
    interval: 1m
    input_series:
      - series: saltern_clock_jump_seconds{job="saltern", instance="m1"}
        values: 0x5 2592000x30 0x60
      - series: saltern_clock_offset_seconds{job="saltern", instance="m1"}
        values: 0x5 2592000x30 -86400x60
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x97
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternClockJumped
      - eval_time: 30m
        alertname: SalternClockJumped
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: the masters' clocks have jumped ahead"
              description: >-
                The cluster's time does not follow the masters' clocks, and older tokens and waiting
                jobs may be suspended. If the clocks are wrong, correct them. If the cluster was really
                off, run `saltern cluster confirm-clock`.
              runbook: ops/docs/runbook/clock.md
      - eval_time: 30m
        alertname: SalternClockOffset
      - eval_time: 60m
        alertname: SalternClockOffset
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: the cluster's time differs from the masters' clocks"
              description: >-
                The masters' clocks and the cluster's time differ by more than 5 minutes. Check the
                clocks with `saltern doctor`.
              runbook: ops/docs/runbook/clock.md

  - name: the schedule shop has skipped a rollout
    interval: 1m
    input_series:
      - series: saltern_schedule_rollout_skipped{job="saltern", instance="m1", schedule="shop"}
        values: 0x5 1x90
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternScheduledRolloutSkipped
      - eval_time: 15m
        alertname: SalternScheduledRolloutSkipped
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, schedule: shop }
            exp_annotations:
              summary: "saltern: the schedule shop has skipped a rollout"
              description: >-
                Its earlier rollout was still open, or had stopped and was not unfrozen. Run
                `saltern automation history` to find that rollout.
              runbook: ops/docs/runbook/schedule.md

  - name: the schedule shop is ahead of the clock
    interval: 1m
    input_series:
      - series: saltern_schedule_ahead{job="saltern", instance="m1", schedule="shop"}
        values: 0x5 1x90
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternScheduleAhead
      - eval_time: 15m
        alertname: SalternScheduleAhead
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, schedule: shop }
            exp_annotations:
              summary: "saltern: the schedule shop is ahead of the clock"
              description: >-
                The masters' clocks were set back, and the schedule does not run until they have
                caught up. If they are right now, run `saltern automation reset`.
              runbook: ops/docs/runbook/schedule.md

  - name: a restore or recovery has frozen the cluster
    interval: 1m
    input_series:
      - series: saltern_cluster_frozen{job="saltern", instance="m1"}
        values: 0x5 1x90
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternClusterFrozen
      - eval_time: 11m
        alertname: SalternClusterFrozen
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: a restore or recovery has frozen all automatic work"
              description: >-
                No rule, schedule or returner acts. Unless this is a practice restore, bring the
                files and the pillar up to date, and run `saltern unfreeze --restore`.
              runbook: ops/docs/runbook/restore.md

  - name: the returner shop is more than an hour behind
    interval: 1m
    input_series:
      - series: saltern_returner_lag_seconds{job="saltern", instance="m1", returner="shop"}
        values: 0x5 7200x90
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternReturnerBehind
      - eval_time: 15m
        alertname: SalternReturnerBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, returner: shop }
            exp_annotations:
              summary: "saltern: the returner shop is more than an hour behind"
              description: >-
                Its events are deleted after a day by default. Repair the destination, or keep the
                events for longer.
              runbook: ops/docs/runbook/returner.md

  - name: the returner shop has been paused for an hour
    interval: 1m
    input_series:
      - series: saltern_returner_paused{job="saltern", instance="m1", returner="shop", reason="operator"}
        values: 0x5 1x90
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternReturnerPaused
      - eval_time: 70m
        alertname: SalternReturnerPaused
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, returner: shop }
            exp_annotations:
              summary: "saltern: the returner shop has been paused for an hour"
              description: >-
                Its destination gets nothing. Resume the returner, or remove it from the
                definitions.
              runbook: ops/docs/runbook/returner.md

  - name: the returner shop has written stubs
    interval: 1m
    input_series:
      - series: saltern_returner_stubs_total{job="saltern", instance="m1", returner="shop"}
        values: 0x5 1x90
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternReturnerStubs
      - eval_time: 11m
        alertname: SalternReturnerStubs
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, returner: shop }
            exp_annotations:
              summary: "saltern: the returner shop has written stubs"
              description: >-
                The destination has refused some records, and has only a part of their content. Run
                `saltern automation show` to see the reason.
              runbook: ops/docs/runbook/returner.md

  - name: the returner shop has missed events
    interval: 1m
    input_series:
      - series: saltern_returner_gaps_total{job="saltern", instance="m1", returner="shop"}
        values: 0x5 1x90
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternReturnerGap
      - eval_time: 11m
        alertname: SalternReturnerGap
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, returner: shop }
            exp_annotations:
              summary: "saltern: the returner shop has missed events"
              description: >-
                Events were deleted before the returner had written them, so the destination will
                never get them.
              runbook: ops/docs/runbook/returner.md

  - name: every peer call is refused
    interval: 1m
    input_series:
      - series: saltern_peer_calls_paused{job="saltern", instance="m1"}
        values: 0x5 1x90
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternPeerCallsPaused
      - eval_time: 25m
        alertname: SalternPeerCallsPaused
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: every peer call is refused"
              description: >-
                An operator has paused peer calls. Run `saltern automation
                resume peers` to allow them again.
              runbook: ops/docs/runbook/reactor.md

  - name: an orchestration has failed
    interval: 1m
    input_series:
      - series: saltern_orchestrations_ended_total{job="saltern", instance="m1", status="failed"}
        values: 0x5 1x90
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternOrchestrationFailed
      - eval_time: 11m
        alertname: SalternOrchestrationFailed
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, status: failed }
            exp_annotations:
              summary: "saltern: an orchestration has failed"
              description: >-
                Run `saltern orchestration list` to find it, and `saltern orchestration show` to see
                the step and the reason.
              runbook: ops/docs/runbook/orchestration.md

  - name: a master that catches up with past failures of orchestrations raises no alert
    interval: 1m
    input_series:
      - series: saltern_orchestrations_ended_total{job="saltern", instance="m1", status="failed"}
        values: 7x30
      - series: saltern_orchestrations_ended_total{job="saltern", instance="m2", status="failed"}
        values: 0x5 7x25
    alert_rule_test:
      - eval_time: 11m
        alertname: SalternOrchestrationFailed

  - name: the failed orchestration of a rule or a schedule is told once, also after that alert ends
    interval: 1m
    input_series:
      - series: saltern_orchestrations_ended_total{job="a", instance="m1", status="failed"}
        values: 0x5 1x30
      - series: saltern_reactor_rule_failing{job="a", instance="m1", rule="shop"}
        values: 0x5 1x14 0x15
      - series: saltern_orchestrations_ended_total{job="b", instance="m1", status="failed"}
        values: 0x5 1x30
      - series: saltern_schedule_failing{job="b", instance="m1", schedule="nightly"}
        values: 0x5 1x3 0x26
      - series: saltern_quorum_fresh{job="b", instance="m1"}
        values: 1x35
    promql_expr_test:
      - expr: >-
          group by (job, alertname)
          (max_over_time(ALERTS{job=~"a|b", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples:
          - { labels: '{job="a", alertname="SalternReactorFailing"}', value: 1 }
          - { labels: '{job="b", alertname="SalternScheduleFailing"}', value: 1 }

  - name: the stall of a schedule replaces the alerts for its failures, and for no others
    interval: 1m
    input_series:
      - series: >-
          saltern_stalled_seconds{job="a", instance="m1", kind="schedule",
          subject="nightly", waits_for="web-1"}
        values: 120x40
      - series: saltern_schedule_failing{job="a", instance="m1", schedule="nightly"}
        values: 1x40
      - series: saltern_jobs_failed_total{job="a", instance="m1"}
        values: 0+1x40
      - series: saltern_states_failed_total{job="a", instance="m1"}
        values: 0+1x40
      - series: saltern_orchestrations_ended_total{job="a", instance="m1", status="failed"}
        values: 0+1x40
      - series: saltern_quorum_fresh{job="a", instance="m1"}
        values: 1x40
      - series: >-
          saltern_stalled_seconds{job="b", instance="m1", kind="schedule",
          subject="nightly", waits_for="web-1"}
        values: 120x40
      - series: saltern_schedule_failing{job="b", instance="m1", schedule="hourly"}
        values: 0x30 1x9
      - series: saltern_states_failed_total{job="b", instance="m1"}
        values: 0+1x40
      - series: saltern_quorum_fresh{job="b", instance="m1"}
        values: 1x40
    promql_expr_test:
      - expr: group by (job, alertname) (ALERTS{job=~"a|b", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{job="a", alertname="SalternWorkStalled"}', value: 1 }
          - { labels: '{job="b", alertname="SalternWorkStalled"}', value: 1 }
          - { labels: '{job="b", alertname="SalternStatesFailed"}', value: 1 }
      - expr: group by (job, schedule) (ALERTS{alertname="SalternScheduleFailing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{job="b", schedule="hourly"}', value: 1 }

  - name: an orchestration has been paused for six hours
    interval: 1m
    input_series:
      - series: saltern_orchestrations_open{job="saltern", instance="m1", status="paused"}
        values: 1x400
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x400
    alert_rule_test:
      - eval_time: 5h
        alertname: SalternOrchestrationPaused
      - eval_time: 370m
        alertname: SalternOrchestrationPaused
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: an orchestration has been paused for six hours"
              description: >-
                Run `saltern orchestration list --active` to find it, and then resume or kill it.
              runbook: ops/docs/runbook/orchestration.md

  - name: three of four clusters have a problem with their machines
    interval: 1m
    input_series:
      - series: saltern_machines{job="healthy", instance="m1", phase="created"}
        values: 1x70
      - series: saltern_quorum_fresh{job="healthy", instance="m1"}
        values: 1x70
      - series: saltern_machines{job="failed", instance="m1", phase="create_failed"}
        values: 1x70
      - series: saltern_quorum_fresh{job="failed", instance="m1"}
        values: 1x70
      - series: saltern_machine_orphans{job="orphaned", instance="m1", reason="missing"}
        values: 1x70
      - series: saltern_quorum_fresh{job="orphaned", instance="m1"}
        values: 1x70
      - series: saltern_machine_listings_failed{job="unlisted", instance="m1"}
        values: 1x70
      - series: saltern_quorum_fresh{job="unlisted", instance="m1"}
        values: 1x70
    alert_rule_test:
      - eval_time: 50m
        alertname: SalternMachinesNeedAttention
      - eval_time: 65m
        alertname: SalternMachinesNeedAttention
        exp_alerts:
          - exp_labels: { severity: warning, job: failed }
            exp_annotations:
              summary: "failed: machines have failed, are orphaned or cannot be listed"
              description: >-
                Instances may be missing, or may be running unused. Run `saltern machine list`.
              runbook: ops/docs/runbook/machines.md
          - exp_labels: { severity: warning, job: orphaned }
            exp_annotations:
              summary: "orphaned: machines have failed, are orphaned or cannot be listed"
              description: >-
                Instances may be missing, or may be running unused. Run `saltern machine list`.
              runbook: ops/docs/runbook/machines.md
          - exp_labels: { severity: warning, job: unlisted }
            exp_annotations:
              summary: "unlisted: machines have failed, are orphaned or cannot be listed"
              description: >-
                Instances may be missing, or may be running unused. Run `saltern machine list`.
              runbook: ops/docs/runbook/machines.md

  - name: one rollout was rolled back, and another one waits for approval
    interval: 1m
    input_series:
      - series: saltern_rollouts_active{job="saltern", instance="m1", status="running"}
        values: 1x95
      - series: saltern_rollouts_active{job="saltern", instance="m1", status="rolled_back"}
        values: 0x5 1x90
      - series: saltern_rollouts_active{job="saltern", instance="m1", status="awaiting_approval"}
        values: 0x5 1x90
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternRolloutStopped
      - eval_time: 10m
        alertname: SalternRolloutStopped
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, status: rolled_back }
            exp_annotations:
              summary: "saltern: a rollout has stopped (rolled_back)"
              description: >-
                Schedules and rules apply no states to its minions until it is unfrozen. Run
                `saltern rollout list --active` to find it.
              runbook: ops/docs/runbook/rollout.md
      - eval_time: 60m
        alertname: SalternRolloutWaiting
      - eval_time: 70m
        alertname: SalternRolloutWaiting
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, status: awaiting_approval }
            exp_annotations:
              summary: "saltern: a rollout has waited an hour for an operator (awaiting_approval)"
              description: >-
                Only some of its minions have the change. Run `saltern rollout list --active` to
                find it, and then approve, resume or kill it.
              runbook: ops/docs/runbook/rollout.md

  - name: the schedule nightly has found drift
    interval: 1m
    input_series:
      - series: saltern_schedule_drifted_minions{job="saltern", instance="m1", schedule="nightly"}
        values: 0x5 1x90
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternDrift
      - eval_time: 15m
        alertname: SalternDrift
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, schedule: nightly }
            exp_annotations:
              summary: "saltern: the schedule nightly has found drift"
              description: >-
                Some hosts were changed after their states were applied. The page Drift of the web
                UI shows the changes.
              runbook: ops/docs/runbook/schedule.md

  - name: some minions have a failed state run
    interval: 1m
    input_series:
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
      - series: saltern_minions{job="saltern", instance="m1", condition="failed"}
        values: 0x5 2x90
    alert_rule_test:
      - eval_time: 30m
        alertname: SalternMinionsFailed
      - eval_time: 70m
        alertname: SalternMinionsFailed
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: some minions have a failed state run"
              description: >-
                A state run has failed, and no later run has fixed it for an hour. Run `saltern
                minion list --condition failed` to find the minions.
              runbook: ops/docs/runbook/failed-minions.md

  - name: some minions have drifted
    interval: 1m
    input_series:
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
      - series: saltern_minions{job="saltern", instance="m1", condition="drifted"}
        values: 0x5 2x90
    alert_rule_test:
      - eval_time: 30m
        alertname: SalternMinionsDrifted
      - eval_time: 70m
        alertname: SalternMinionsDrifted
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: some minions have drifted"
              description: >-
                A plan has found drift, and no run has fixed it for an hour. Run `saltern minion
                list --condition drifted` to find the minions.
              runbook: ops/docs/runbook/failed-minions.md

  - name: some minions cannot check for updates
    interval: 1m
    input_series:
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x400
      - series: saltern_package_stale_minions{job="saltern", instance="m1"}
        values: 0x5 2x395
    alert_rule_test:
      - eval_time: 300m
        alertname: SalternPackageDataStale
      - eval_time: 370m
        alertname: SalternPackageDataStale
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: some minions cannot check for updates"
              description: >-
                These minions are connected, but do not find out about new security updates. Run
                `saltern package status --status unknown` to see why.
              runbook: ops/docs/runbook/package-data.md

  - name: states have failed
    interval: 1m
    input_series:
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
      - series: saltern_states_failed_total{job="saltern", instance="m1"}
        values: 7x20 9x70
    alert_rule_test:
      - eval_time: 40m
        alertname: SalternStatesFailed
      - eval_time: 25m
        alertname: SalternStatesFailed
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: states have failed"
              description: >-
                At least one state has failed in the last 15 minutes. Run `saltern job list --failed
                --since 15m` to find the jobs.
              runbook: ops/docs/runbook/failed-minions.md

  - name: many jobs have failed
    interval: 1m
    input_series:
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x95
      - series: saltern_jobs_failed_total{job="saltern", instance="m1"}
        values: 0x10 1x20 7x60
    alert_rule_test:
      - eval_time: 20m
        alertname: SalternJobsFailed
      - eval_time: 35m
        alertname: SalternJobsFailed
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: many jobs have failed"
              description: >-
                At least five jobs have failed in the last 15 minutes. Run `saltern job list
                --failed --since 15m` to find them.
              runbook: ops/docs/runbook/failed-minions.md

  - name: the failed jobs of a rule raise only the rule's alert, also after its repair
    interval: 1m
    input_series:
      - series: saltern_quorum_fresh{job="saltern", instance="m1"}
        values: 1x30
      - series: saltern_jobs_failed_total{job="saltern", instance="m1"}
        values: 0x10 7x20
      - series: saltern_reactor_rule_failing{job="saltern", instance="m1", rule="shop"}
        values: 0x10 1x4 0x15
    alert_rule_test:
      - eval_time: 13m
        alertname: SalternJobsFailed
      - eval_time: 20m
        alertname: SalternJobsFailed

  - name: schedules or beacons of minions do not work (failing_beacon)
    interval: 1m
    input_series:
      - series: saltern_minions_with_problems{job="saltern", instance="m1", reason="failing_beacon"}
        values: 0x5 1x90
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternMinionProblems
      - eval_time: 25m
        alertname: SalternMinionProblems
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, reason: failing_beacon }
            exp_annotations:
              summary: "saltern: schedules or beacons of minions do not work (failing_beacon)"
              description: >-
                A definition is invalid, a beacon is failing, or a schedule has missed its last run.
                Run `saltern doctor` to find the minions.
              runbook: ops/docs/runbook/schedule.md

  - name: a certificate is about to expire, and its renewal is unusable
    interval: 1m
    input_series:
      - series: saltern_tls_certificate_expiry_timestamp_seconds{job="saltern", instance="m1"}
        values: 86400x20
      - series: saltern_tls_certificate_expiry_timestamp_seconds{job="saltern", instance="m2"}
        values: 0x20
      - series: saltern_tls_certificate_expiry_timestamp_seconds{job="saltern", instance="m3"}
        values: 8640000x20
      - series: saltern_tls_certificate_reload_failing{job="saltern", instance="m1"}
        values: 1x20
      - series: saltern_tls_certificate_reload_failing{job="saltern", instance="m3"}
        values: 0x8 1x2 0x10
    alert_rule_test:
      - eval_time: 10m
        alertname: SalternCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: >-
                m1: your TLS certificate expires within 14 days, or has expired
              description: >-
                Renew it. Run `saltern cluster status` on this master to see the file.
              runbook: ops/docs/how-to/tls-certificate.md
      - eval_time: 10m
        alertname: SalternCertificateReloadFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: >-
                m1: the files of your TLS certificate are unusable
              description: >-
                The master still presents the previous certificate, but cannot restart. Run
                `saltern cluster status` on this master to see the reason.
              runbook: ops/docs/how-to/tls-certificate.md

  - name: the receiver of remote write is down
    interval: 1m
    input_series:
      - series: saltern_remote_write_lag_seconds{job="saltern", instance="m1"}
        values: 0+60x20
    alert_rule_test:
      - eval_time: 8m
        alertname: SalternRemoteWriteBehind
      - eval_time: 12m
        alertname: SalternRemoteWriteBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: remote write has fallen behind"
              description: >-
                The receiver is down, refuses the master, or is too slow. The statistics wait on the
                masters for two days. Run `saltern doctor` to see the reason.
              runbook: ops/docs/runbook/remote-write.md

  - name: the receiver of remote write refuses late rows
    interval: 1m
    input_series:
      - series: saltern_remote_write_dropped_rows_total{job="saltern", instance="m1", reason="late"}
        values: 0x5 7x60
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternRemoteWriteDropping
      - eval_time: 10m
        alertname: SalternRemoteWriteDropping
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1, reason: late }
            exp_annotations:
              summary: "m1: remote write has dropped statistics (late)"
              description: >-
                The receiver has refused rows, or they were deleted before it took them. A
                Prometheus server needs `out_of_order_time_window` to take late rows. Run `saltern
                doctor` to see the reason.
              runbook: ops/docs/runbook/remote-write.md
      - eval_time: 50m
        alertname: SalternRemoteWriteDropping

  - name: one scraped host is down, and another was deleted
    interval: 1m
    input_series:
      - series: up{job="node", instance="web-1"}
        values: 1x5 0x30
      - series: node_boot_time_seconds{job="node", instance="web-1"}
        values: 1x5
      - series: up{job="node", instance="web-2"}
        values: 1x35
      - series: node_boot_time_seconds{job="node", instance="web-2"}
        values: 1x35
      - series: up{job="node", instance="deleted"}
        values: 1x5 stale
      - series: node_boot_time_seconds{job="node", instance="deleted"}
        values: 1x5
    alert_rule_test:
      - eval_time: 8m
        alertname: SalternHostSilent
      - eval_time: 25m
        alertname: SalternHostSilent
        exp_alerts:
          - exp_labels: { severity: warning, job: node, instance: web-1 }
            exp_annotations:
              summary: "web-1: the host sends no statistics"
              description: >-
                The host is down, its minion has stopped, or it cannot reach a master. Run `saltern
                minion list` to see whether the minion is connected.
              runbook: ops/docs/runbook/host.md#a-host-sends-no-statistics

  - name: one host is missing from remote write
    interval: 1m
    input_series:
      - series: node_boot_time_seconds{job="node", instance="web-1"}
        values: 1x5
      - series: node_boot_time_seconds{job="node", instance="web-2"}
        values: 1x35
    alert_rule_test:
      - eval_time: 8m
        alertname: SalternHostSilent
      - eval_time: 25m
        alertname: SalternHostSilent
        exp_alerts:
          - exp_labels: { severity: warning, job: node, instance: web-1 }
            exp_annotations:
              summary: "web-1: the host sends no statistics"
              description: >-
                The host is down, its minion has stopped, or it cannot reach a master. Run `saltern
                minion list` to see whether the minion is connected.
              runbook: ops/docs/runbook/host.md#a-host-sends-no-statistics

  - name: the master that serves the hosts is down
    interval: 1m
    input_series:
      - series: up{job="node", instance="web-1"}
        values: 1x5 0x30
      - series: up{job="node", instance="web-2"}
        values: 1x10 0x25
    alert_rule_test:
      - eval_time: 14m
        alertname: SalternHostsAllSilent
      - eval_time: 25m
        alertname: SalternHostsAllSilent
        exp_alerts:
          - exp_labels: { severity: warning, job: node }
            exp_annotations:
              summary: "node: no statistics arrive from any host"
              description: >-
                The other alerts for hosts cannot fire. The master that Prometheus scrapes is down,
                the token has expired, or remote write fails.
              runbook: ops/docs/runbook/host.md#no-host-sends-statistics
      - eval_time: 25m
        alertname: SalternHostSilent

  - name: remote write stops for all hosts
    interval: 1m
    input_series:
      - series: node_boot_time_seconds{job="node", instance="web-1"}
        values: 1x5
      - series: node_boot_time_seconds{job="node", instance="web-2"}
        values: 1x5
    alert_rule_test:
      - eval_time: 8m
        alertname: SalternHostsAllSilent
      - eval_time: 25m
        alertname: SalternHostsAllSilent
        exp_alerts:
          - exp_labels: { severity: warning, job: node }
            exp_annotations:
              summary: "node: no statistics arrive from any host"
              description: >-
                The other alerts for hosts cannot fire. The master that Prometheus scrapes is down,
                the token has expired, or remote write fails.
              runbook: ops/docs/runbook/host.md#no-host-sends-statistics
      - eval_time: 25m
        alertname: SalternHostSilent

  - name: a writable file system is almost full
    interval: 1m
    input_series:
      - series: node_filesystem_avail_bytes{job="node", instance="web-1", mountpoint="/var"}
        values: 60x15 40x20
      - series: node_filesystem_size_bytes{job="node", instance="web-1", mountpoint="/var"}
        values: 1000x300
      - series: node_filesystem_readonly{job="node", instance="web-1", mountpoint="/var"}
        values: 0x300
      - series: node_filesystem_avail_bytes{job="node", instance="web-1", mountpoint="/cd"}
        values: 0x300
      - series: node_filesystem_size_bytes{job="node", instance="web-1", mountpoint="/cd"}
        values: 1000x300
      - series: node_filesystem_readonly{job="node", instance="web-1", mountpoint="/cd"}
        values: 1x300
    alert_rule_test:
      - eval_time: 15m
        alertname: SalternHostDiskAlmostFull
      - eval_time: 30m
        alertname: SalternHostDiskAlmostFull
        exp_alerts:
          - exp_labels: { severity: critical, job: node, instance: web-1, mountpoint: /var }
            exp_annotations:
              summary: "web-1: /var is almost full"
              description: >-
                Less than 5 % of the file system is available. Free up space, or enlarge it.
              runbook: ops/docs/runbook/host.md#a-file-system-fills-up

  - name: a file system loses a thousandth of its space each minute
    interval: 1m
    input_series:
      - series: node_filesystem_avail_bytes{job="node", instance="web-1", mountpoint="/var"}
        values: 450-1x300
      - series: node_filesystem_size_bytes{job="node", instance="web-1", mountpoint="/var"}
        values: 1000x300
      - series: node_filesystem_readonly{job="node", instance="web-1", mountpoint="/var"}
        values: 0x300
      - series: node_filesystem_avail_bytes{job="node", instance="web-1", mountpoint="/cd"}
        values: 0x300
      - series: node_filesystem_size_bytes{job="node", instance="web-1", mountpoint="/cd"}
        values: 1000x300
      - series: node_filesystem_readonly{job="node", instance="web-1", mountpoint="/cd"}
        values: 1x300
    alert_rule_test:
      - eval_time: 100m
        alertname: SalternHostDiskFillingUp
      - eval_time: 120m
        alertname: SalternHostDiskFillingUp
        exp_alerts:
          - exp_labels: { severity: warning, job: node, instance: web-1, mountpoint: /var }
            exp_annotations:
              summary: "web-1: /var will be full within a day"
              description: >-
                The estimate continues the trend of the last six hours. Find out what is growing.
              runbook: ops/docs/runbook/host.md#a-file-system-fills-up

  - name: a file system runs out of inodes
    interval: 1m
    input_series:
      - series: node_filesystem_files_free{job="node", instance="web-1", mountpoint="/var"}
        values: 60x15 40x20
      - series: node_filesystem_files{job="node", instance="web-1", mountpoint="/var"}
        values: 1000x300
      - series: node_filesystem_readonly{job="node", instance="web-1", mountpoint="/var"}
        values: 0x300
      - series: node_filesystem_files_free{job="node", instance="web-1", mountpoint="/cd"}
        values: 0x300
      - series: node_filesystem_files{job="node", instance="web-1", mountpoint="/cd"}
        values: 1000x300
      - series: node_filesystem_readonly{job="node", instance="web-1", mountpoint="/cd"}
        values: 1x300
    alert_rule_test:
      - eval_time: 15m
        alertname: SalternHostInodesAlmostUsed
      - eval_time: 30m
        alertname: SalternHostInodesAlmostUsed
        exp_alerts:
          - exp_labels: { severity: warning, job: node, instance: web-1, mountpoint: /var }
            exp_annotations:
              summary: "web-1: /var has few inodes left"
              description: >-
                Less than 5 % of the inodes are free. Without one, no file can be created. Delete
                small files that are not needed.
              runbook: ops/docs/runbook/host.md#a-file-system-fills-up

  - name: a mount hangs
    interval: 1m
    input_series:
      - series: node_filesystem_device_error{job="node", instance="web-1", mountpoint="/var"}
        values: 0x15 1x20
    alert_rule_test:
      - eval_time: 15m
        alertname: SalternHostMountNotResponding
      - eval_time: 30m
        alertname: SalternHostMountNotResponding
        exp_alerts:
          - exp_labels: { severity: warning, job: node, instance: web-1, mountpoint: /var }
            exp_annotations:
              summary: "web-1: /var does not respond"
              description: >-
                The minion cannot read the size of this file system. If it is a network file system,
                check its server.
              runbook: ops/docs/runbook/host.md#a-mount-does-not-respond

  - name: a host runs short of memory
    interval: 1m
    input_series:
      - series: node_memory_MemAvailable_bytes{job="node", instance="web-1"}
        values: 60x20 40x20
      - series: node_memory_MemTotal_bytes{job="node", instance="web-1"}
        values: 1000x40
    alert_rule_test:
      - eval_time: 20m
        alertname: SalternHostMemoryLow
      - eval_time: 40m
        alertname: SalternHostMemoryLow
        exp_alerts:
          - exp_labels: { severity: warning, job: node, instance: web-1 }
            exp_annotations:
              summary: "web-1: the host is short of memory"
              description: >-
                Less than 5 % of the memory is available, so the kernel may soon kill a process.
              runbook: ops/docs/runbook/host.md#memory-or-processors-are-short

  - name: the kernel kills a process
    interval: 1m
    input_series:
      - series: node_vmstat_oom_kill{job="node", instance="web-1"}
        values: 3x5 4x30
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternHostOutOfMemoryKill
      - eval_time: 8m
        alertname: SalternHostOutOfMemoryKill
        exp_alerts:
          - exp_labels: { severity: warning, job: node, instance: web-1 }
            exp_annotations:
              summary: "web-1: the kernel has killed a process for lack of memory"
              description: >-
                The kernel's log on the host names the process. Check that its service is running
                again.
              runbook: ops/docs/runbook/host.md#memory-or-processors-are-short
      - eval_time: 30m
        alertname: SalternHostOutOfMemoryKill

  - name: the processors of one host are busy, and those of another wait for the disk
    interval: 1m
    input_series:
      - series: node_cpu_seconds_total{job="node", instance="web-1", mode="user"}
        values: 0+115x40
      - series: node_cpu_seconds_total{job="node", instance="web-1", mode="idle"}
        values: 0+5x40
      - series: node_cpu_seconds_total{job="node", instance="db-1", mode="user"}
        values: 0+10x40
      - series: node_cpu_seconds_total{job="node", instance="db-1", mode="iowait"}
        values: 0+110x40
    alert_rule_test:
      - eval_time: 20m
        alertname: SalternHostProcessorsBusy
      - eval_time: 35m
        alertname: SalternHostProcessorsBusy
        exp_alerts:
          - exp_labels: { severity: warning, job: node, instance: web-1 }
            exp_annotations:
              summary: "web-1: the processors are more than 90 % busy"
              description: >-
                Work on this host waits for a processor. Find the processes that use them.
              runbook: ops/docs/runbook/host.md#memory-or-processors-are-short

  - name: a Nagios check warns and then fails
    interval: 1m
    input_series:
      - series: nagios_status{job="node", instance="web-1", check="smtp"}
        values: 1x10 2x20
    alert_rule_test:
      - eval_time: 10m
        alertname: SalternHostCheckFailing
      - eval_time: 20m
        alertname: SalternHostCheckFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: node, instance: web-1, check: smtp }
            exp_annotations:
              summary: "web-1: the check smtp fails"
              description: >-
                The Nagios plugin reports CRITICAL or UNKNOWN. The host's page in the web UI shows
                its message.
              runbook: ops/docs/runbook/host.md#a-nagios-check-fails

  - name: a minion has named a returner that is not defined
    interval: 1m
    input_series:
      - series: saltern_rejections_total{job="saltern", instance="m1", reason="unknown_returner"}
        values: 0x5 1x90
    alert_rule_test:
      - eval_time: 5m
        alertname: SalternReturnerUnknown
      - eval_time: 11m
        alertname: SalternReturnerUnknown
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern }
            exp_annotations:
              summary: "saltern: a minion has named a returner that is not defined"
              description: >-
                No destination gets the results of these runs. Run `saltern doctor` to find the
                returner.
              runbook: ops/docs/runbook/returner.md

  - name: a minion is over its quota, and one alert names it
    interval: 1m
    input_series:
      - series: saltern_over_quota_bytes{job="saltern", instance="m1", account=""}
        values: 0x10
      - series: saltern_over_quota_bytes{job="saltern", instance="m1", account="minion web-1"}
        values: _x5 1100000000x5
      - series: saltern_over_quota_bytes{job="saltern", instance="m2", account="minion web-1"}
        values: _x5 1100000000x5
    alert_rule_test:
      - eval_time: 4m
        alertname: SalternOverQuota
      - eval_time: 8m
        alertname: SalternOverQuota
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, account: minion web-1 }
            exp_annotations:
              summary: "saltern: minion web-1 has used up its quota of stored bytes"
              description: >-
                The masters refuse its writes, or drop the output of a minion's jobs. Nobody else is
                affected. Run `saltern doctor` to see its quota, then stop the cause or raise the
                setting.
              runbook: ops/docs/runbook/quota.md

  - name: one master stores no statistics for long, and another only briefly
    interval: 1m
    input_series:
      - series: saltern_statistics_storing{job="saltern", instance="m1"}
        values: 0x30
      - series: saltern_statistics_storing{job="saltern", instance="m2"}
        values: 0x5 1x25
    alert_rule_test:
      - eval_time: 10m
        alertname: SalternStatisticsNotStored
      - eval_time: 20m
        alertname: SalternStatisticsNotStored
        exp_alerts:
          - exp_labels: { severity: warning, job: saltern, instance: m1 }
            exp_annotations:
              summary: "m1: this master stores no new statistics"
              description: >-
                Its database of statistics has failed or has no room, and its minions keep their
                rows for only a day. Jobs are not affected. The master's log names the cause.
              runbook: ops/docs/runbook/statistics.md
