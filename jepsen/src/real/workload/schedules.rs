//! The schedule workload. Schedules of the cluster and of each minion run a command that appends a
//! line to a marker file. The files show how often each occurrence ran, whatever the masters
//! report. The workload has no clients.

use super::WorkloadContext;
use crate::real::client_context::{ClientContext, WriteOutcome};
use crate::real::settle::{list_jobs, read_job, retry, wait_until_settled};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{
    Endpoint, ListReactions, PauseAutomation, PushAutomations, SubmitJob,
};
use saltern_api_types::query::ReactionsQuery;
use saltern_api_types::reactor::{PushAutomationsRequest, REACTIONS_PAGE_MAX};
use saltern_api_types::{JobState, JobView};
use saltern_fleet::process::MEMBER_VARIABLE;
use saltern_history::Op;
use saltern_history::occurrences::{
    CLOCK_ERROR_MS, DueTimes, Fact, Ledger, Occurrence, Skipping, Timetable,
};
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::io::Clock;
use saltern_wire::job::Progress;
use saltern_wire::{JobId, Map, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The file in the run's directory that has one line for each start: the minion, the job id as the
/// minion knows it, and the time in Unix milliseconds.
const MARKERS: &str = "scheduled-starts";

/// The schedules of the cluster, which are due in every period. Each is named after its policy for
/// missed runs, and comes with the skips that this policy allows and the number of its minions.
const OF_CLUSTER: [(&str, Skipping, usize); 2] =
    [("all", Skipping::Never, 3), ("once", Skipping::AllButLast, 1)];

/// The name of the schedule that each minion keeps itself.
const OWN: &str = "own";

/// The interval of that schedule, in periods.
const OWN_PERIODS: u64 = 2;

/// A value of `maxrunning` that no schedule reaches.
const UNLIMITED: u32 = 1_000;

/// The time that the schedules get at the end of the run to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(90);

/// The pause between two reads while the schedules catch up.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The schedules of a run, from their definition until the final reads.
pub struct Schedules {
    /// The time from which all schedules are certainly active, in Unix milliseconds.
    from_ms: u64,
    /// The length of a period, which is one second plus the extra pause of the clients.
    period_seconds: u64,
    /// The jobs that have been read after they were done.
    finished: BTreeMap<JobId, JobView>,
    /// The restore, if the run has had one.
    pub restore: Option<RestoreTimes>,
}

/// The times of a restore, in Unix milliseconds.
#[derive(Debug, Clone)]
pub struct RestoreTimes {
    /// The due times of the runs whose results may have reached the old masters after the backup.
    pub lost_ms: RangeInclusive<u64>,
    /// The time at which the restored cluster was unfrozen.
    pub unfrozen_ms: u64,
}

/// Returns the wall time in Unix milliseconds.
pub(in crate::real) fn now_ms() -> u64 {
    SystemClock::new().wall_unix_micros() / 1_000
}

impl Schedules {
    /// Pushes the schedules of the cluster, and adds a schedule to each minion process. A push
    /// replaces all definitions, so they are added to `automation`, which holds the earlier ones.
    ///
    /// Fails if the cluster or a minion refuses a schedule.
    pub async fn set_up(workloads: &WorkloadContext, automation: &mut Map) -> anyhow::Result<Self> {
        let context = &workloads.client_context;
        let markers = context.dir.join(MARKERS);
        std::fs::write(&markers, "")?;

        // The job id that a minion gives its own run is unknown to the masters, so it is returned.
        let command = format!(
            "echo ${MEMBER_VARIABLE} $SALTERN_JOB $(date +%s%3N) >>'{}'; echo $SALTERN_JOB",
            markers.display()
        );

        let period_seconds = 1 + context.extra_pause.as_secs();
        let mut schedules = Map::new();
        for (name, _, count) in OF_CLUSTER {
            let minions: Vec<&String> = workloads.workers.iter().take(count).collect();
            let entry = json!({
                "function": "cmd.run", "args": [command], "tgt": minions, "tgt_type": "list",
                "seconds": period_seconds, "missed": name, "maxrunning": UNLIMITED,
            });
            schedules.insert(name.into(), entry);
        }
        automation.insert("schedule".into(), schedules.into());
        let push = PushAutomationsRequest {
            config: automation.clone().into(),
            dry_run: false,
            based_on: None,
            force: false,
        };
        let pushed = context.client_of(0).send(PushAutomations.body(&push)).await;
        pushed.context("pushing the schedules")?;

        let own = json!({
            "function": "cmd.run", "job_args": [command],
            "seconds": OWN_PERIODS * period_seconds, "missed": "all", "maxrunning": UNLIMITED,
        });
        change_own_schedules(workloads, "schedule.add", own).await?;
        let from_ms = now_ms() + CLOCK_ERROR_MS;
        Ok(Self { from_ms, period_seconds, finished: BTreeMap::new(), restore: None })
    }

    /// Waits until every occurrence up to now has run, stops all schedules, and records in the
    /// history what became of each occurrence. One that is still missing after
    /// [`CATCH_UP_TIMEOUT`] gets no record, which the checker reports.
    ///
    /// Fails if a schedule cannot be stopped, if the marker file or the first master cannot be
    /// read, or if a minion has started a run that never becomes a job.
    pub async fn read_all(mut self, workloads: &WorkloadContext) -> anyhow::Result<()> {
        let context = &workloads.client_context;
        let timetables = self.timetables(workloads);
        let deadline = context.now() + CATCH_UP_TIMEOUT;
        while context.now() < deadline {
            let (facts, _) = self.read(workloads).await?;
            if Ledger::of(timetables.iter().chain(&facts)).is_complete() {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let mut rng = context.rng(super::stream::SCHEDULES);
        for (name, ..) in OF_CLUSTER {
            let paused = context.write(&mut rng, PauseAutomation { id: name.into() }.into()).await;
            ensure!(matches!(paused, WriteOutcome::Done(_)), "cannot pause the schedule {name}");
        }
        change_own_schedules(workloads, "schedule.delete", json!({})).await?;

        // The minions report their last runs only after those have ended.
        let deadline = context.now() + CATCH_UP_TIMEOUT;
        let facts = loop {
            wait_until_settled(context).await;
            let (facts, unknown) = self.read(workloads).await?;
            if unknown.is_empty() {
                break facts;
            }
            ensure!(context.now() < deadline, "no master has a job for the starts {unknown:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        };

        for fact in timetables.into_iter().chain(facts) {
            context.history.note("disk", Op::Schedule { fact }, 0, context.now());
        }
        Ok(())
    }

    /// Returns the runs that each minion must have made by now.
    fn timetables(&self, workloads: &WorkloadContext) -> Vec<Fact> {
        let until_ms = now_ms();
        let of_cluster = OF_CLUSTER.map(|(name, skipping, count)| (name, 1, skipping, count));
        let own = (OWN, OWN_PERIODS, Skipping::Never, workloads.workers.len());

        let mut timetables = Vec::new();
        for (name, periods, skipping, count) in of_cluster.into_iter().chain([own]) {
            // A restore interrupts the schedules of the cluster.
            let interval_ms = periods * self.period_seconds * 1_000;
            let active_times = match &self.restore {
                Some(RestoreTimes { lost_ms, unfrozen_ms }) if name != OWN => {
                    vec![self.from_ms..=*lost_ms.start(), *unfrozen_ms + interval_ms..=until_ms]
                }
                Some(_) | None => std::iter::once(self.from_ms..=until_ms).collect(),
            };

            for minion in workloads.workers.iter().take(count) {
                for active_ms in &active_times {
                    timetables.push(Fact::Expected(Timetable {
                        schedule: self.checked_name(name, *active_ms.start()),
                        minion: minion.clone(),
                        due: DueTimes::Every(interval_ms),
                        active_ms: active_ms.clone(),
                        skipping,
                    }));
                }

                // A minion's own schedule goes on, but the restore loses some of its reports.
                if let Some(restore) = self.restore.as_ref().filter(|_| name == OWN) {
                    let minion = minion.clone();
                    let due_ms = restore.lost_ms.clone();
                    timetables.push(Fact::Excused { schedule: name.into(), minion, due_ms });
                }
            }
        }
        timetables
    }

    /// Returns the name under which the checker knows the schedule `name` at the due time `due_ms`.
    ///
    /// After a restore, the interval of a schedule of the cluster counts from the unfreezing. The
    /// checker requires one rhythm of each schedule, so the later occurrences get another name.
    fn checked_name(&self, name: &str, due_ms: u64) -> String {
        let Some(restore) = &self.restore else { return name.to_owned() };

        // The backup holds the next due time of the old rhythm, which is recorded as skipped.
        let old_rhythm_until_ms = *restore.lost_ms.end() + self.period_seconds * 1_000;
        if name == OWN || due_ms <= old_rhythm_until_ms {
            name.to_owned()
        } else {
            format!("{name} after the restore")
        }
    }

    /// Returns the starts, the skips and the runs that were cut short. Also returns the lines of
    /// the marker file that belong to no finished job yet.
    async fn read(
        &mut self,
        workloads: &WorkloadContext,
    ) -> anyhow::Result<(Vec<Fact>, Vec<String>)> {
        let context = &workloads.client_context;
        self.read_finished_jobs(context).await?;
        let mut facts = read_skips(workloads).await?;
        for fact in &mut facts {
            if let Fact::Skipped { schedule, due_ms, .. } = fact {
                *schedule = self.checked_name(schedule, *due_ms.start());
            }
        }

        // Index the occurrences by the first two words of their markers. A run that was reported
        // twice has two entries, and so counts as doubled.
        let mut occurrences: BTreeMap<String, Vec<Occurrence>> = BTreeMap::new();
        for (jid, view) in &self.finished {
            let Some((schedule, due_ms)) = due_time_of(view) else { continue };
            let schedule = self.checked_name(schedule, due_ms);
            let returned = view.returns.iter().map(|(minion, returned)| {
                (minion.to_string(), returned.state, returned.value.as_str())
            });
            let missing = view
                .missing
                .iter()
                .map(|missing| (missing.minion.to_string(), missing.state, None));

            for (minion, state, output) in returned.chain(missing) {
                let occurrence = Occurrence::new(&schedule, &minion, due_ms);
                if matches!(state, Progress::Interrupted | Progress::Expired) {
                    facts.push(Fact::CutShort(occurrence.clone()));
                }
                let local = output.filter(|_| view.summary.scheduled.is_some());
                let jid = local.map_or_else(|| jid.to_string(), str::to_owned);
                occurrences.entry(format!("{minion} {jid}")).or_default().push(occurrence);
            }
        }

        // The last line may be incomplete, because runs are still starting.
        let markers = std::fs::read_to_string(context.dir.join(MARKERS))?;
        let mut unknown = Vec::new();
        let mut lost = BTreeSet::new();
        for line in markers.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            let (run, time) = line.rsplit_once(' ').context("a marker has no time")?;
            let clock_ms: u64 = time.parse()?;
            let may_be_lost =
                self.restore.as_ref().is_some_and(|restore| restore.lost_ms.contains(&clock_ms));
            match occurrences.get(run) {
                Some(found) => facts.extend(
                    found.iter().cloned().map(|occurrence| Fact::Started { occurrence, clock_ms }),
                ),
                None if may_be_lost && lost.insert(run) => {}
                None => unknown.push(line.to_owned()),
            }
        }
        Ok((facts, unknown))
    }

    /// Reads each job that has finished since the last call.
    async fn read_finished_jobs(&mut self, context: &ClientContext) -> anyhow::Result<()> {
        for job in list_jobs(context, 0).await? {
            if !self.finished.contains_key(&job.jid)
                && let (_, Some(view)) = read_job(context, 0, job.jid).await?
                && is_done(&view)
            {
                self.finished.insert(job.jid, view);
            }
        }
        Ok(())
    }
}

fn is_done(view: &JobView) -> bool {
    view.summary.state == JobState::Done
}

/// Returns the name of the schedule that a job belongs to, and its due time in Unix milliseconds.
fn due_time_of(view: &JobView) -> Option<(&str, u64)> {
    match (&view.summary.scheduled, &view.summary.cause) {
        (Some(run), _) => Some((&run.name, run.due_ms)),
        (None, Some(cause)) => Some((&cause.rule.0, cause.due_ms?)),
        (None, None) => None,
    }
}

/// Returns the skips that the schedules of the cluster have recorded, once for each minion. The
/// result includes the skips from earlier calls, whose records may have expired.
pub(in crate::real) async fn read_skips(workloads: &WorkloadContext) -> anyhow::Result<Vec<Fact>> {
    let context = &workloads.client_context;
    let mut facts = Vec::new();
    for (name, _, count) in OF_CLUSTER {
        let mut query = ReactionsQuery { before: None, limit: Some(REACTIONS_PAGE_MAX) };
        loop {
            let call = ListReactions { id: name.into() }.query(&query).consistent();
            let page = retry(|| async { context.client_of(0).send(call.clone()).await });
            let records = page.await?.value;
            let Some(oldest) = records.last() else { break };
            query.before = Some(oldest.event);

            let skips = records.iter().filter(|record| record.skipped.is_some());
            for skip in skips.filter_map(|record| record.occurrences.as_ref()) {
                facts.extend(workloads.workers.iter().take(count).map(|minion| Fact::Skipped {
                    schedule: name.into(),
                    minion: minion.clone(),
                    due_ms: skip.due_ms..=skip.until_ms,
                }));
            }
        }
    }
    Ok(context.archive.merge_skips(facts))
}

/// Calls `function` with the name [`OWN`] and with `keywords` on every minion process that runs
/// jobs, and waits for the returns.
///
/// Fails if the call does not succeed everywhere.
async fn change_own_schedules(
    workloads: &WorkloadContext,
    function: &str,
    keywords: Value,
) -> anyhow::Result<()> {
    let context = &workloads.client_context;
    let minions = workloads.workers.iter().cloned().collect();
    let mut job = super::jobs::job_request(function, OWN.into(), &minions);
    job.keywords = serde_json::from_value(keywords)?;
    let jid = context.client_of(0).send(SubmitJob.body(&job)).await?.value.jid;

    let mut wait = Wait::new("the returns").within(CATCH_UP_TIMEOUT).every(POLL_INTERVAL);
    loop {
        if let (_, Some(view)) = read_job(context, 0, jid).await?
            && is_done(&view)
        {
            let succeeded = view.returns.values().filter(|returned| returned.success).count();
            ensure!(succeeded == minions.len(), "{function} failed: {:?}", view.returns);
            return Ok(());
        }
        wait.pause(format!("{function} has not returned in the job {jid}")).await?;
    }
}
