# Alerting rules for Saltern. A `critical` alert should page an operator: work is being rejected or
# lost, or the next failure would stop writes. A `warning` can wait until the morning. No alert
# relies on a single master's view if another master has better information. An alert whose cause
# another one tells stays silent, which is what the clauses with `unless` are for. Most test that
# the other alert fires, and not its condition: one that comes and goes would keep both pending.
# So a cause must be listed before the alerts that it silences, or have a shorter `for`.
groups:
  - name: saltern
    rules:
      # The masters report no quorum, or none of them can be scraped, or none is even a target.
      - alert: SalternNoQuorum
        expr: >-
          max by (job) (saltern_quorum_contact) == 0
          or (min by (job) (up{job=~".*saltern.*"}) == 0 unless on (job) saltern_quorum_contact)
          or (label_replace(absent(saltern_quorum_contact), "job", "saltern", "", "")
          unless on () up{job=~".*saltern.*"} == 0)
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: the cluster has no quorum and cannot accept writes"
          description: >-
            No master reports contact with a majority of the voters, or no master can be scraped.
            Running jobs continue, but new jobs and other writes fail. Run `saltern doctor` on a
            master, then restart or reconnect the masters that are down. If the cluster works, check
            the token and the targets of Prometheus.
          runbook: ops/docs/runbook/quorum-lost.md

      - alert: SalternClockJumped
        expr: >-
          max by (job) (saltern_clock_jump_seconds
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the masters' clocks have jumped ahead"
          description: >-
            The cluster's time does not follow the masters' clocks, and older tokens and waiting jobs
            may be suspended. If the clocks are wrong, correct them. If the cluster was really off,
            run `saltern cluster confirm-clock`.
          runbook: ops/docs/runbook/clock.md

      - alert: SalternClockOffset
        expr: >-
          max by (job) (abs(saltern_clock_offset_seconds)
          and on (job, instance) saltern_clock_jump_seconds == 0) > 300
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the cluster's time differs from the masters' clocks"
          description: >-
            The masters' clocks and the cluster's time differ by more than 5 minutes. Check the
            clocks with `saltern doctor`.
          runbook: ops/docs/runbook/clock.md

      # A full disk explains the lost tolerance only while no other master is missing.
      - alert: SalternNoFailureTolerance
        expr: >-
          max by (job) (saltern_failure_tolerance) == 0 and max by (job) (saltern_raft_voters) >= 3
          unless on (job) ALERTS{alertname="SalternNoQuorum", alertstate="firing"}
          unless on (job) (ALERTS{alertname="SalternDiskFull", alertstate="firing"}
          unless on (job) ALERTS{alertname=~"SalternMaster(Down|Isolated)", alertstate="firing"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: writes will stop if one more voting master fails"
          description: >-
            At least one voter is unreachable, and the cluster needs all of the remaining voters for
            its quorum. Run `saltern cluster status` to see which masters are unreachable, and bring
            them back. Do not restart any other voter until then.
          runbook: ops/docs/runbook/master-died.md

      - alert: SalternStateDiverged
        expr: max by (job) (saltern_state_divergence_index) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: the masters' copies of the cluster state differ"
          description: >-
            No copy has a majority, so the cluster cannot determine which one is correct. The cause
            is corrupt data or a bug. Make no changes to the cluster and keep every data directory.
            Use `saltern-master check` on each master to look for damaged data.
          runbook: ops/docs/runbook/restore.md

      - alert: SalternBadRow
        expr: max by (job) (saltern_state_bad_rows) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: a stored row cannot be used"
          description: >-
            The requests that need the row fail, and everything else continues. The cause is a bug,
            not a damaged disk. Run `saltern doctor` as an admin to see the name of the row.
          runbook: ops/docs/runbook/bad-record.md

      - alert: SalternDiskFull
        expr: saltern_disk_level > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: the disk is almost full and writes are being rejected (level {{ $value }})"
          description: >-
            Free space is below the reserve. Level 1 rejects job returns, level 2 also rejects new
            jobs, level 3 accepts only key revocations, and level 4 rejects all writes. Minions keep
            their returns and send them later. Free up space on the disk that holds the data
            directory.
          runbook: ops/docs/runbook/disk-full.md

      - alert: SalternMasterDown
        expr: >-
          up{job=~".*saltern.*"} == 0
          unless on (job) ALERTS{alertname="SalternNoQuorum", alertstate="firing"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the master is down or unreachable"
          description: >-
            Prometheus cannot scrape this master. If the other masters still have a quorum, they
            keep working and take over its minions. Run `systemctl status saltern-master` and
            `journalctl -u saltern-master` on its host to find out whether and why it stopped.
          runbook: ops/docs/runbook/master-died.md

      - alert: SalternMasterIsolated
        expr: >-
          saltern_quorum_contact == 0 and on (job) (max by (job) (saltern_quorum_contact) == 1)
          unless on (job, instance) ALERTS{alertname="SalternDiskFull", alertstate="firing"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the master has lost contact with the majority"
          description: >-
            The other masters still have a quorum, but this master rejects writes and its data may
            be out of date. Check the network and firewalls between this master and the others.
          runbook: ops/docs/runbook/region-lost.md

      - alert: SalternFrequentElections
        expr: >-
          job:saltern_raft_term:increase15m > 5
          unless on (job) ALERTS{alertname="SalternNoQuorum", alertstate="firing"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} leader elections in the last 15 minutes"
          description: >-
            Each election pauses writes briefly. Common causes are slow disks, overloaded CPUs, and
            a timing profile that is too fast for the latency between the masters. Run `saltern
            doctor`, then check the load on the masters.
          runbook: ops/docs/runbook/region-lost.md

      - alert: SalternMasterLagging
        expr: >-
          instance:saltern_raft_lag:entries > 10000
          unless on (job, instance) ALERTS{alertname="SalternDiskFull", alertstate="firing"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the master is {{ $value }} log entries behind"
          description: >-
            This master is not keeping up with the cluster's writes, so reads from it return old
            data. Check its disk latency and its network connection to the leader.
          runbook: ops/docs/runbook/master-died.md

      - alert: SalternHeartbeatsLate
        expr: >-
          saltern_heartbeat_max_seconds > 0.8 * saltern_heartbeat_limit_seconds
          unless on (job) ALERTS{alertname="SalternNoQuorum", alertstate="firing"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: Raft heartbeats take up to {{ $value | humanizeDuration }}, over 80% of their timeout"
          description: >-
            If heartbeats keep timing out, the masters elect a new leader and writes pause briefly.
            Check the CPU load on the masters and the network between them. If the latency is normal
            for your network, choose a slower timing profile with `saltern config set profile`.
          runbook: ops/docs/runbook/region-lost.md

      - alert: SalternProfileLatencyExceeded
        expr: max by (job) (saltern_profile_latency_exceeded) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the latency between the masters is too high for the timing profile"
          description: >-
            The round-trip time between voters exceeds the limit of the current profile, which can
            cause unnecessary leader elections. Check the round-trip times in `saltern cluster
            status`. If they are normal for your network, run `saltern config set profile auto` or
            choose a slower profile.
          runbook: ops/docs/runbook/region-lost.md

      - alert: SalternDiskLow
        expr: >-
          (saltern_disk_free_bytes < 0.15 * saltern_disk_size_bytes
          or saltern_disk_free_bytes < 2 * saltern_disk_reserve_bytes)
          unless on (job, instance) ALERTS{alertname="SalternDiskFull", alertstate="firing"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: only {{ $value | humanize1024 }}B of disk space is free"
          description: >-
            Less than 15 % of the disk is free, or less than twice the reserve. Below the reserve,
            the master rejects job returns and then new jobs. Free up space on the disk that holds
            the data directory, or enlarge it.
          runbook: ops/docs/runbook/disk-full.md

      - alert: SalternOverQuota
        expr: max by (job, account) (saltern_over_quota_bytes) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.account }} has used up its quota of stored bytes"
          description: >-
            The masters refuse its writes, or drop the output of a minion's jobs. Nobody else is
            affected. Run `saltern doctor` to see its quota, then stop the cause or raise the
            setting.
          runbook: ops/docs/runbook/quota.md

      - alert: SalternMinionsOffline
        expr: >-
          job:saltern_minions_connected:ratio < 0.95
          unless on (job) ALERTS{alertname="SalternNoQuorum", alertstate="firing"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: only {{ $value | humanizePercentage }} of the accepted minions are connected"
          description: >-
            Minions cannot run jobs while they are disconnected. Run `saltern minion list
            --condition offline` to see which minions are affected, and check whether they share a
            network or a region.
          runbook: ops/docs/runbook/region-lost.md

      - alert: SalternKeysPending
        expr: max by (job) (saltern_keys_pending) > 0
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "{{ $labels.job }}: minion keys are waiting to be accepted ({{ $value }} pending)"
          description: >-
            A minion cannot run jobs until its key is accepted. Find the pending keys with `saltern
            key list`. Compare each fingerprint from `saltern key show` with the output of
            `saltern-minion fingerprint` on the minion, then run `saltern key accept` or `saltern
            key reject`.
          runbook: ops/docs/runbook/suspicious-minion.md

      - alert: SalternFilesLag
        expr: >-
          saltern_files_revisions_missing > 0
          unless on (job, instance) ALERTS{alertname="SalternDiskFull", alertstate="firing"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the master is missing revisions of the {{ $labels.tree }} tree ({{ $value }} missing)"
          description: >-
            This master has not been able to fetch these revisions from the other masters for 15
            minutes. Run `saltern doctor` to see the cause.
          runbook: ops/docs/runbook/files-lag.md

      - alert: SalternEnvironmentStale
        expr: >-
          max by (job, tree) (saltern_files_environments_stale) > 0
          or max by (job, tree) (saltern_files_source_problems) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "environments of the {{ $labels.tree }} tree are stale ({{ $value }} affected)"
          description: >-
            A directory or git remote is not being published. Minions still get the last files that
            were, if there are any. Run `saltern doctor` to see the source and the reason.
          runbook: ops/docs/runbook/stale-environment.md

      - alert: SalternStatisticsNotStored
        expr: >-
          saltern_statistics_storing == 0
          unless on (job, instance) ALERTS{alertname="SalternDiskFull", alertstate="firing"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: this master stores no new statistics"
          description: >-
            Its database of statistics has failed or has no room, and its minions keep their rows
            for only a day. Jobs are not affected. The master's log names the cause.
          runbook: ops/docs/runbook/statistics.md

      - alert: SalternCertificateExpiring
        expr: (saltern_tls_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 24 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: your TLS certificate expires within 14 days, or has expired
          description: >-
            Renew it. Run `saltern cluster status` on this master to see the file.
          runbook: ops/docs/how-to/tls-certificate.md

      - alert: SalternCertificateReloadFailing
        expr: saltern_tls_certificate_reload_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the files of your TLS certificate are unusable
          description: >-
            The master still presents the previous certificate, but cannot restart. Run
            `saltern cluster status` on this master to see the reason.
          runbook: ops/docs/how-to/tls-certificate.md

      - alert: SalternBackupFailed
        expr: saltern_backup_last_success == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the last scheduled backup failed"
          description: >-
            Changes since the last successful backup are not backed up by this master. Run `saltern
            cluster status` on this master to see the error, and check the free space and
            permissions of the backup directory.
          runbook: ops/docs/how-to/backup.md

      - alert: SalternBackupOld
        expr: min by (job) (saltern_backup_age_seconds) > 2 * 24 * 3600
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the newest scheduled backup is {{ $value | humanizeDuration }} old"
          description: >-
            No master has completed a scheduled backup for more than two days. Run `saltern cluster
            status` on each master that makes backups to see the error. To make a backup now, use
            `saltern backup save`.
          runbook: ops/docs/how-to/backup.md

      - alert: SalternApiErrors
        expr: >-
          job:saltern_api_failures:ratio_rate5m > 0.05
          unless on (job) ALERTS{alertname="SalternNoQuorum", alertstate="firing"}
          unless on (job) ALERTS{alertname="SalternDiskFull", alertstate="firing"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanizePercentage }} of API requests fail with a server error"
          description: >-
            These requests ended with an HTTP 5xx status, so the problem is in the cluster and not
            in the requests. Run `saltern cluster status` to check the quorum, then read the
            masters' logs.
          runbook: ops/docs/runbook/quorum-lost.md

      - alert: SalternRejections
        expr: >-
          sum by (job, instance, reason) (rate(saltern_rejections_total[5m])) > 10
          unless on (job) ALERTS{alertname="SalternNoQuorum", alertstate="firing"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the master is rejecting {{ $value | humanize }} requests per second ({{ $labels.reason }})"
          description: >-
            The master is overloaded, or a minion or API client keeps exceeding a limit or failing a
            check. The `reason` label names the limit or check. To find the source, run `saltern
            event follow --tag 'saltern/notice/*'` on this master, or search its log for the reason.
          runbook: ops/docs/runbook/suspicious-minion.md

      - alert: SalternPanics
        expr: sum by (job, instance, scope) (increase(saltern_panics_total[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the master has survived a panic ({{ $labels.scope }})"
          description: >-
            A bug has ended a minion's connection or an API request, and the master continues.
            Search this master's log for `a panic has ended`, which names the minion or the route,
            and report the bug.
          runbook: ops/docs/runbook/master-died.md

      - alert: SalternMinionCloned
        expr: max by (job) (saltern_minions_cloned) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: two minion processes have used the same key"
          description: >-
            A machine was probably cloned together with its minion key, or the key was stolen. The
            minion's jobs wait until you accept its key again or delete it. Run `saltern
            doctor` to see which minion is affected.
          runbook: ops/docs/runbook/suspicious-minion.md

      - alert: SalternFanoutErrors
        expr: rate(saltern_fanout_frames_failed_total[5m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the master cannot broadcast jobs to its minions"
          description: >-
            Sending on the broadcast (fan-out) socket is failing. Minions still receive their jobs,
            but with a delay. Check this master's log for the error.
          runbook: ops/docs/runbook/master-died.md

      - alert: SalternReactorStopped
        expr: >-
          max by (job, rule, reason) (saltern_reactor_rule_paused{reason!="operator"}
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the cluster has paused the rule {{ $labels.rule }}
            ({{ $labels.reason }})
          description: >-
            The rule does not react until you resume it. It was caught in a loop.
          runbook: ops/docs/runbook/reactor.md

      - alert: SalternReactorPaused
        expr: >-
          max by (job, rule) (saltern_reactor_rule_paused{reason="operator"}
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 12h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the rule {{ $labels.rule }} has been paused for 12 hours"
          description: >-
            The events that wait for it are deleted after a day by default. Resume the rule, or
            remove it from the definitions.
          runbook: ops/docs/runbook/reactor.md

      - alert: SalternReactorBehind
        expr: >-
          max by (job, rule) (saltern_reactor_lag_seconds
          and on (job, instance) saltern_quorum_fresh == 1) > 60
          unless on (job, rule) label_replace(
          saltern_stalled_seconds{kind="rule"} > 0
          and on (job, instance) saltern_quorum_fresh == 1, "rule", "$1", "subject", "(.*)")
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the rule {{ $labels.rule }} is {{ $value | humanizeDuration }} behind
          description: >-
            Its reactions are late, and are lost if their events expire. Run `saltern automation
            show` to see what the rule waits for.
          runbook: ops/docs/runbook/reactor.md

      - alert: SalternReactorFailing
        expr: max by (job, rule) (saltern_reactor_rule_failing) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the rule {{ $labels.rule }} has had a failure"
          description: >-
            A reaction file could not be rendered, an action failed, or a job did not succeed on
            a minion. Run `saltern automation history` to see the reason.
          runbook: ops/docs/runbook/reactor.md

      - alert: SalternReactorGap
        expr: >-
          max by (job, rule) (increase(saltern_reactor_events_skipped_total{reason="gap"}[1h])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the rule {{ $labels.rule }} has missed events"
          description: >-
            Events were deleted before the rule had read them, so their reactions will never run.
            Do by hand what the rule would have done.
          runbook: ops/docs/runbook/reactor.md

      - alert: SalternReactorLoop
        expr: max by (job, rule) (max_over_time(saltern_reactor_rule_looping[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the rule {{ $labels.rule }} reacts to its own effects"
          description: >-
            A minion sends a new event after each of the rule's jobs. `saltern doctor` names the
            minion. Pause the rule, and break the loop.
          runbook: ops/docs/runbook/reactor.md

      - alert: SalternWorkStalled
        expr: >-
          max by (job, kind, subject, waits_for) (saltern_stalled_seconds
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the {{ $labels.kind }} {{ $labels.subject }} is stalled, and waits
            for {{ $labels.waits_for }}
          description: >-
            It has made no progress for several of its own intervals. `saltern doctor` prints the
            command that ends the wait.
          runbook: ops/docs/runbook/stalled.md

      # A stall takes longer to show than a failure, so its alert usually replaces this one. The
      # alerts that this one silences must then test for the stall of a failing schedule too.
      - alert: SalternScheduleFailing
        expr: >-
          max by (job, schedule) (saltern_schedule_failing
          and on (job, instance) saltern_quorum_fresh == 1) > 0
          unless on (job, schedule) label_replace(
          ALERTS{alertname="SalternWorkStalled", kind="schedule", alertstate="firing"},
          "schedule", "$1", "subject", "(.*)")
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the schedule {{ $labels.schedule }} has had a failure
          description: >-
            A job could not be opened or did not succeed on a minion, or a runner failed. Run
            `saltern automation history` to see the reason.
          runbook: ops/docs/runbook/schedule.md

      - alert: SalternScheduleMissed
        expr: >-
          max by (job, schedule)
          (increase(saltern_schedule_occurrences_skipped_total{reason="missed"}[1h])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the schedule {{ $labels.schedule }} has missed a run
          description: >-
            An occurrence could not run on time, and the schedule has skipped it. If the run is
            still needed, start it with `saltern automation run`.
          runbook: ops/docs/runbook/schedule.md

      - alert: SalternScheduledRolloutSkipped
        expr: >-
          max by (job, schedule) (saltern_schedule_rollout_skipped
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the schedule {{ $labels.schedule }} has skipped a rollout
          description: >-
            Its earlier rollout was still open, or had stopped and was not unfrozen. Run `saltern
            automation history` to find that rollout.
          runbook: ops/docs/runbook/schedule.md

      - alert: SalternScheduleAhead
        expr: >-
          max by (job, schedule) (saltern_schedule_ahead
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the schedule {{ $labels.schedule }} is ahead of the clock
          description: >-
            The masters' clocks were set back, and the schedule does not run until they have caught
            up. If they are right now, run `saltern automation reset`.
          runbook: ops/docs/runbook/schedule.md

      - alert: SalternClusterFrozen
        expr: >-
          max by (job) (saltern_cluster_frozen
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: a restore or recovery has frozen all automatic work
          description: >-
            No rule, schedule or returner acts. Unless this is a practice restore, bring the files
            and the pillar up to date, and run `saltern unfreeze --restore`.
          runbook: ops/docs/runbook/restore.md

      # The counter is replicated. `increase` would count all past failures again when a master
      # joins or catches up.
      - alert: SalternOrchestrationFailed
        expr: >-
          max by (job, status) (saltern_orchestrations_ended_total{status=~"failed|stopped"})
          > min_over_time((max by (job, status) (saltern_orchestrations_ended_total))[15m:1m])
          unless on (job) max_over_time(
          ALERTS{alertname=~"Saltern(Reactor|Schedule)Failing", alertstate="firing"}[15m])
          unless on (job) (max_over_time(saltern_schedule_failing[15m]) > 0
          and on (job) max_over_time(
          ALERTS{alertname="SalternWorkStalled", kind="schedule", alertstate="firing"}[15m]))
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: an orchestration has {{ $labels.status }}
          description: >-
            Run `saltern orchestration list` to find it, and `saltern orchestration show` to see the
            step and the reason.
          runbook: ops/docs/runbook/orchestration.md

      - alert: SalternOrchestrationPaused
        expr: >-
          max by (job) (saltern_orchestrations_open{status="paused"}
          and on (job, instance) saltern_quorum_fresh == 1) > 0
          unless on (job)
          (saltern_stalled_seconds{waits_for=~".* is paused .*|the paused orchestration .*"} > 0
          and on (job, instance) saltern_quorum_fresh == 1)
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: an orchestration has been paused for six hours
          description: >-
            Run `saltern orchestration list --active` to find it, and then resume or kill it.
          runbook: ops/docs/runbook/orchestration.md

      - alert: SalternRolloutStopped
        expr: >-
          max by (job, status)
          (saltern_rollouts_active{
          status=~"stopping|rolling_back|stopped|rolled_back|rollback_failed|killed"}
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: a rollout has stopped ({{ $labels.status }})
          description: >-
            Schedules and rules apply no states to its minions until it is unfrozen. Run `saltern
            rollout list --active` to find it.
          runbook: ops/docs/runbook/rollout.md

      - alert: SalternRolloutWaiting
        expr: >-
          max by (job, status)
          (saltern_rollouts_active{status=~"awaiting_approval|paused"}
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: a rollout has waited an hour for an operator ({{ $labels.status }})
          description: >-
            Only some of its minions have the change. Run `saltern rollout list --active` to find
            it, and then approve, resume or kill it.
          runbook: ops/docs/runbook/rollout.md

      - alert: SalternMachinesNeedAttention
        expr: >-
          max by (job)
          ((saltern_machines{phase=~"create_failed|destroy_failed"}
          or saltern_machine_orphans or saltern_machine_listings_failed)
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: machines have failed, are orphaned or cannot be listed
          description: >-
            Instances may be missing, or may be running unused. Run `saltern machine list`.
          runbook: ops/docs/runbook/machines.md

      - alert: SalternReturnerBehind
        expr: >-
          max by (job, returner) (saltern_returner_lag_seconds
          and on (job, instance) saltern_quorum_fresh == 1) > 3600
          unless on (job, returner) label_replace(
          saltern_stalled_seconds{kind="returner"} > 0
          and on (job, instance) saltern_quorum_fresh == 1, "returner", "$1", "subject", "(.*)")
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the returner {{ $labels.returner }} is more than an hour behind
          description: >-
            Its events are deleted after a day by default. Repair the destination, or keep the
            events for longer.
          runbook: ops/docs/runbook/returner.md

      - alert: SalternReturnerPaused
        expr: >-
          max by (job, returner) (saltern_returner_paused
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the returner {{ $labels.returner }} has been paused for an hour
          description: >-
            Its destination gets nothing. Resume the returner, or remove it from the definitions.
          runbook: ops/docs/runbook/returner.md

      - alert: SalternReturnerStubs
        expr: >-
          max by (job, returner)
          (increase(saltern_returner_stubs_total[1h])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the returner {{ $labels.returner }} has written stubs
          description: >-
            The destination has refused some records, and has only a part of their content. Run
            `saltern automation show` to see the reason.
          runbook: ops/docs/runbook/returner.md

      - alert: SalternReturnerGap
        expr: >-
          max by (job, returner)
          (increase(saltern_returner_gaps_total[1h])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the returner {{ $labels.returner }} has missed events
          description: >-
            Events were deleted before the returner had written them, so the destination will never
            get them.
          runbook: ops/docs/runbook/returner.md

      - alert: SalternPeerCallsPaused
        expr: >-
          max by (job) (saltern_peer_calls_paused
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: every peer call is refused
          description: >-
            An operator has paused peer calls. Run `saltern automation
            resume peers` to allow them again.
          runbook: ops/docs/runbook/reactor.md

      - alert: SalternDrift
        expr: >-
          max by (job, schedule) (saltern_schedule_drifted_minions
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: the schedule {{ $labels.schedule }} has found drift
          description: >-
            Some hosts were changed after their states were applied. The page Drift of the web UI
            shows the changes.
          runbook: ops/docs/runbook/schedule.md

      - alert: SalternMinionsFailed
        expr: >-
          max by (job) (saltern_minions{condition="failed"}
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: some minions have a failed state run
          description: >-
            A state run has failed, and no later run has fixed it for an hour. Run `saltern minion
            list --condition failed` to find the minions.
          runbook: ops/docs/runbook/failed-minions.md

      - alert: SalternMinionsDrifted
        expr: >-
          max by (job) (saltern_minions{condition="drifted"}
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: some minions have drifted
          description: >-
            A plan has found drift, and no run has fixed it for an hour. Run `saltern minion
            list --condition drifted` to find the minions.
          runbook: ops/docs/runbook/failed-minions.md

      - alert: SalternPackageDataStale
        expr: >-
          max by (job) (saltern_package_stale_minions
          and on (job, instance) saltern_quorum_fresh == 1) > 0
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: some minions cannot check for updates
          description: >-
            These minions are connected, but do not find out about new security updates. Run
            `saltern package status --status unknown` to see why.
          runbook: ops/docs/runbook/package-data.md

      - alert: SalternStatesFailed
        expr: >-
          max by (job) (increase(saltern_states_failed_total[15m])
          and on (job, instance) saltern_quorum_fresh == 1) > 0
          unless on (job) ALERTS{alertname=~"Saltern(Reactor|Schedule)Failing"}
          unless on (job) max_over_time(
          ALERTS{alertname=~"Saltern(Reactor|Schedule)Failing", alertstate="firing"}[15m])
          unless on (job) (max_over_time(saltern_schedule_failing[15m]) > 0
          and on (job) max_over_time(
          ALERTS{alertname="SalternWorkStalled", kind="schedule", alertstate="firing"}[15m]))
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: states have failed
          description: >-
            At least one state has failed in the last 15 minutes. Run `saltern job list --failed
            --since 15m` to find the jobs.
          runbook: ops/docs/runbook/failed-minions.md

      - alert: SalternJobsFailed
        expr: >-
          max by (job) (increase(saltern_jobs_failed_total[15m])
          and on (job, instance) saltern_quorum_fresh == 1) >= 5
          unless on (job) ALERTS{alertname=~"Saltern(Reactor|Schedule)Failing"}
          unless on (job) max_over_time(
          ALERTS{alertname=~"Saltern(Reactor|Schedule)Failing", alertstate="firing"}[15m])
          unless on (job) (max_over_time(saltern_schedule_failing[15m]) > 0
          and on (job) max_over_time(
          ALERTS{alertname="SalternWorkStalled", kind="schedule", alertstate="firing"}[15m]))
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: many jobs have failed
          description: >-
            At least five jobs have failed in the last 15 minutes. Run `saltern job list --failed
            --since 15m` to find them.
          runbook: ops/docs/runbook/failed-minions.md

      - alert: SalternMinionProblems
        expr: >-
          max by (job, reason) (saltern_minions_with_problems) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: schedules or beacons of minions do not work ({{ $labels.reason }})
          description: >-
            A definition is invalid, a beacon is failing, or a schedule has missed its last run. Run
            `saltern doctor` to find the minions.
          runbook: ops/docs/runbook/schedule.md

      - alert: SalternRemoteWriteBehind
        expr: saltern_remote_write_lag_seconds > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: remote write has fallen behind
          description: >-
            The receiver is down, refuses the master, or is too slow. The statistics wait on the
            masters for two days. Run `saltern doctor` to see the reason.
          runbook: ops/docs/runbook/remote-write.md

      - alert: SalternRemoteWriteDropping
        expr: increase(saltern_remote_write_dropped_rows_total[30m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: remote write has dropped statistics ({{ $labels.reason }})
          description: >-
            The receiver has refused rows, or they were deleted before it took them. A Prometheus
            server needs `out_of_order_time_window` to take late rows. Run `saltern doctor` to see
            the reason.
          runbook: ops/docs/runbook/remote-write.md

      - alert: SalternReturnerUnknown
        expr: >-
          sum by (job)
          (increase(saltern_rejections_total{reason="unknown_returner"}[1h])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: a minion has named a returner that is not defined
          description: >-
            No destination gets the results of these runs. Run `saltern doctor` to find the
            returner.
          runbook: ops/docs/runbook/returner.md

  # These rules read the statistics of hosts, whether Prometheus scrapes them or gets them by remote
  # write. Only scraping produces the series `up`.
  - name: saltern-hosts
    rules:
      - alert: SalternHostSilent
        expr: |-
          (up{job="node"} == 0 and on (job) max by (job) (up{job="node"}) == 1)
          or (max by (job, instance) (last_over_time(node_boot_time_seconds{job="node"}[1h]))
          unless on (job, instance) (node_boot_time_seconds or last_over_time(up[2h]))
          and on (job) node_boot_time_seconds)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the host sends no statistics
          description: >-
            The host is down, its minion has stopped, or it cannot reach a master. Run `saltern
            minion list` to see whether the minion is connected.
          runbook: ops/docs/runbook/host.md#a-host-sends-no-statistics

      - alert: SalternHostsAllSilent
        expr: |-
          (max by (job) (up{job="node"}) == 0
          or (max by (job) (last_over_time(node_boot_time_seconds{job="node"}[1h]))
          unless on (job) (node_boot_time_seconds or last_over_time(up[2h]))))
          unless on () (max(up{job=~".*saltern.*"}) == 0 or max(saltern_quorum_contact) == 0)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }}: no statistics arrive from any host
          description: >-
            The other alerts for hosts cannot fire. The master that Prometheus scrapes is down, the
            token has expired, or remote write fails.
          runbook: ops/docs/runbook/host.md#no-host-sends-statistics

      - alert: SalternHostDiskAlmostFull
        expr: |-
          node_filesystem_avail_bytes{job="node"} / node_filesystem_size_bytes < 0.05
          and node_filesystem_readonly == 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }}: {{ $labels.mountpoint }} is almost full
          description: >-
            Less than 5 % of the file system is available. Free up space, or enlarge it.
          runbook: ops/docs/runbook/host.md#a-file-system-fills-up

      - alert: SalternHostDiskFillingUp
        expr: |-
          node_filesystem_avail_bytes{job="node"} / node_filesystem_size_bytes < 0.4
          and predict_linear(node_filesystem_avail_bytes{job="node"}[6h], 86400) < 0
          and node_filesystem_readonly == 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: {{ $labels.mountpoint }} will be full within a day
          description: >-
            The estimate continues the trend of the last six hours. Find out what is growing.
          runbook: ops/docs/runbook/host.md#a-file-system-fills-up

      - alert: SalternHostInodesAlmostUsed
        expr: |-
          node_filesystem_files_free{job="node"} / node_filesystem_files < 0.05
          and node_filesystem_readonly == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: {{ $labels.mountpoint }} has few inodes left
          description: >-
            Less than 5 % of the inodes are free. Without one, no file can be created. Delete small
            files that are not needed.
          runbook: ops/docs/runbook/host.md#a-file-system-fills-up

      - alert: SalternHostMountNotResponding
        expr: node_filesystem_device_error{job="node"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: {{ $labels.mountpoint }} does not respond
          description: >-
            The minion cannot read the size of this file system. If it is a network file system,
            check its server.
          runbook: ops/docs/runbook/host.md#a-mount-does-not-respond

      - alert: SalternHostMemoryLow
        expr: node_memory_MemAvailable_bytes{job="node"} / node_memory_MemTotal_bytes < 0.05
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the host is short of memory
          description: >-
            Less than 5 % of the memory is available, so the kernel may soon kill a process.
          runbook: ops/docs/runbook/host.md#memory-or-processors-are-short

      - alert: SalternHostOutOfMemoryKill
        expr: increase(node_vmstat_oom_kill{job="node"}[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the kernel has killed a process for lack of memory
          description: >-
            The kernel's log on the host names the process. Check that its service is running again.
          runbook: ops/docs/runbook/host.md#memory-or-processors-are-short

      - alert: SalternHostProcessorsBusy
        expr: |-
          sum by (job, instance)
          (rate(node_cpu_seconds_total{job="node", mode=~"idle|iowait"}[10m]))
          / sum by (job, instance) (rate(node_cpu_seconds_total{job="node"}[10m])) < 0.1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the processors are more than 90 % busy
          description: >-
            Work on this host waits for a processor. Find the processes that use them.
          runbook: ops/docs/runbook/host.md#memory-or-processors-are-short

      - alert: SalternHostCheckFailing
        expr: nagios_status{job="node"} >= 2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the check {{ $labels.check }} fails
          description: >-
            The Nagios plugin reports CRITICAL or UNKNOWN. The host's page in the web UI shows its
            message.
          runbook: ops/docs/runbook/host.md#a-nagios-check-fails
