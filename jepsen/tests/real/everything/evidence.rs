//! Everything that the checks look at, and the rules that all of them share.
//!
//! The runs on the hosts and the rows in PostgreSQL say what has happened. The masters' results
//! only connect runs with due times and rows, and excuse work that was *cut short*. On a native
//! minion, that excuse counts only if the test has killed the minion during the job.

use super::fleet::{Fleet, MINIONS, STOCK};
use super::hosts::{self, Run};
use super::operator::END_TIMEOUT;
use anyhow::Context;
use saltern_api_types::JobView;
use saltern_api_types::stall::STALL_CHECK;
use saltern_history::occurrences::CLOCK_ERROR_MS;
use saltern_jepsen::real::client_context::ClientContext;
use saltern_jepsen::real::settle::{list_jobs, read_job};
use saltern_jepsen::real::testbed::status_of;
use saltern_wait::Wait;
use saltern_wire::job::Progress;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The query that prints each row of `salt_returns` as one line of JSON.
const RETURNS: &str = "
    SELECT jsonb_build_array(jid, id, (extract(epoch FROM alter_time) * 1000)::bigint, return::text)
    FROM salt_returns";

/// The evidence of one test run.
#[derive(Debug, Clone, Default)]
pub struct Evidence {
    /// The runs on the hosts, in the order of their starts.
    pub runs: Vec<Run>,
    /// The masters' result for each job and minion.
    pub results: Vec<JobResult>,
    /// The rows of the table `salt_returns`.
    pub rows: Vec<Row>,
    /// The number of rows in the table `salt_events`, by tag.
    pub events: BTreeMap<String, usize>,
    /// The job ids in the table `jids`.
    pub jids: BTreeSet<String>,
    /// The kills of native minions.
    pub crashes: Vec<Crash>,
    /// The subject and the text of each stall in the cluster's status.
    pub stalls: Vec<String>,
}

/// What the masters report about one job on one minion.
#[derive(Debug, Clone)]
pub struct JobResult {
    /// The id of the job.
    pub jid: String,
    /// The id of the minion.
    pub minion: String,
    /// The function, followed by its positional arguments.
    pub call: String,
    /// The job's status on the minion.
    pub state: Progress,
    /// The returned value, or `None` if there is no return.
    pub output: Option<Value>,
    /// The time from which the minion could run the job, in Unix milliseconds.
    pub opened_ms: u64,
    /// The name of the job's schedule and its due time in Unix milliseconds, if it has a schedule.
    pub due: Option<(String, u64)>,
}

/// One row of the table `salt_returns`.
#[derive(Debug, Clone)]
pub struct Row {
    /// The id of the job.
    pub jid: String,
    /// The id of the minion.
    pub minion: String,
    /// The time of the return, in Unix milliseconds.
    pub returned_ms: u64,
    /// The returned value, as JSON.
    pub output: String,
}

/// A kill of a native minion.
#[derive(Debug, Clone)]
pub struct Crash {
    /// The id of the minion.
    pub minion: &'static str,
    /// Whether the jobs were killed too, and not only the agent.
    pub with_jobs: bool,
    /// The period in which the minion was killed and started again, in Unix milliseconds.
    pub during_ms: RangeInclusive<u64>,
}

impl Evidence {
    /// Reads the evidence from the hosts, the first master and the database.
    pub async fn read(fleet: &Fleet, crashes: &[Crash]) -> anyhow::Result<Self> {
        let context = &fleet.testbed.context;
        let results = read_results(context).await?;
        let stalls = read_stalls(context).await?;
        let postgres = fleet.postgres.lock().await;

        let mut rows = Vec::new();
        for line in postgres.sql(RETURNS)?.lines() {
            let (jid, minion, returned_ms, output) = serde_json::from_str(line)?;
            rows.push(Row { jid, minion, returned_ms, output });
        }

        let mut events = BTreeMap::new();
        for tag in postgres.sql("SELECT tag FROM salt_events")?.lines() {
            *events.entry(tag.to_owned()).or_default() += 1;
        }

        let jids = postgres.sql("SELECT jid FROM jids")?.lines().map(str::to_owned).collect();
        let runs = hosts::read_runs(&context.dir)?;
        Ok(Self { runs, results, rows, events, jids, crashes: crashes.to_vec(), stalls })
    }

    /// Returns one line with the amounts of evidence.
    pub fn summary(&self) -> String {
        let cut_short = self.results.iter().filter(|result| self.is_cut_short(result));
        let minions: Vec<&String> = cut_short.map(|result| &result.minion).collect();
        let runs = hosts::tally(&self.runs);
        format!("finished runs: {runs:?}; {} rows; cut short on {minions:?}", self.rows.len())
    }

    /// Returns the runs with `token`, in the order of their starts.
    pub fn runs_of(&self, token: &str) -> Vec<&Run> {
        self.runs.iter().filter(|run| run.token == token).collect()
    }

    /// Returns the masters' result for the job `jid` on `minion`.
    pub fn result(&self, jid: &str, minion: &str) -> Option<&JobResult> {
        self.results.iter().find(|result| result.jid == jid && result.minion == minion)
    }

    /// Returns whether the promises allow the job of `result` to have run in part or not at all.
    ///
    /// An agent that dies before it has handed a job to its supervisor reports that job as
    /// interrupted. The returner's check finds such a report about a job that had begun.
    pub fn is_cut_short(&self, result: &JobResult) -> bool {
        // `event.send` fails if the agent dies before it responds, because it is not repeatable.
        let may_need_agent = result.state == Progress::Interrupted
            || (result.state == Progress::Failed && result.call.starts_with("event.send"));
        self.may_have_died(result) || (may_need_agent && self.crashes_in(result).next().is_some())
    }

    /// Returns whether the promises allow the job of `result` to have died after it had begun.
    pub fn may_have_died(&self, result: &JobResult) -> bool {
        let is_interrupted = result.state == Progress::Interrupted;
        let has_failed = result.state == Progress::Failed;

        // Salt confirms no job and has no outbox, and its state runs can fail with their master.
        if result.minion == STOCK {
            return is_interrupted || (has_failed && result.call.starts_with("state."));
        }

        // A job fails if its command dies just before its supervisor does.
        (is_interrupted || has_failed) && self.crashes_in(result).any(|crash| crash.with_jobs)
    }

    /// Returns the crashes of the minion of `result` that happened while its job was open.
    fn crashes_in(&self, result: &JobResult) -> impl Iterator<Item = &Crash> {
        let open_ms = self.open_ms(result);
        self.crashes.iter().filter(move |crash| {
            crash.minion == result.minion
                && crash.during_ms.start() <= open_ms.end()
                && open_ms.start() <= crash.during_ms.end()
        })
    }

    /// Returns whether the job `jid` was cut short on `minion`.
    pub fn is_job_cut_short(&self, jid: &str, minion: &str) -> bool {
        self.result(jid, minion).is_some_and(|result| self.is_cut_short(result))
    }

    /// Returns the period from the opening of a job until its return, in Unix milliseconds.
    pub fn open_ms(&self, result: &JobResult) -> RangeInclusive<u64> {
        let row = self.rows.iter().find(|row| row.jid == result.jid && row.minion == result.minion);
        let until_ms = row.map_or(u64::MAX, |row| row.returned_ms + CLOCK_ERROR_MS);
        result.opened_ms.saturating_sub(CLOCK_ERROR_MS)..=until_ms
    }

    /// Returns the number of jobs that have `token` among their arguments, and were cut short on
    /// `minion`.
    pub fn count_cut_short(&self, token: &str, minion: &str) -> usize {
        let results = self.results.iter().filter(|result| result.minion == minion);
        results.filter(|result| self.is_cut_short(result) && result.call.contains(token)).count()
    }

    /// Checks that the work with `token` ran this many `times` on each of `targets`, and on no
    /// other minion.
    pub fn check_runs(
        &self,
        token: &str,
        targets: &[&str],
        times: &RangeInclusive<usize>,
    ) -> Vec<String> {
        let check = |minion: &str| {
            let times = if targets.contains(&minion) { times.clone() } else { 0..=0 };
            self.check_runs_on(token, minion, &times)
        };
        MINIONS.into_iter().filter_map(check).collect()
    }

    /// Checks that the work with `token` ran this many `times` on `minion`. Every start counts
    /// against the upper bound. The lower one needs finished runs, or jobs that were cut short.
    pub fn check_runs_on(
        &self,
        token: &str,
        minion: &str,
        times: &RangeInclusive<usize>,
    ) -> Option<String> {
        let mut runs = self.runs_of(token);
        runs.retain(|run| run.minion == minion);
        let started = runs.len();
        if started > *times.end() {
            return Some(format!("{token} started {started} times on {minion}, not {times:?}"));
        }

        let finished = runs.iter().filter(|run| run.end.is_some()).count();
        let is_lost = finished < *times.start()
            && finished + self.count_cut_short(token, minion) < *times.start();
        is_lost.then(|| format!("{token} is lost on {minion}: {finished} of {times:?} runs ended"))
    }

    /// Checks that every job has ended on each of its minions, and that no work is stalled.
    ///
    /// The cluster only promises that work ends or is reported. However, all faults have healed, so
    /// a stall has no cause left, and is a violation of its own.
    pub fn check_work_has_ended(&self) -> Vec<String> {
        let mut violations: Vec<String> =
            self.stalls.iter().map(|stall| format!("stalled without a fault: {stall}")).collect();

        for result in &self.results {
            let is_open =
                matches!(result.state, Progress::Held | Progress::Waiting | Progress::Accepted);
            if is_open && !self.stalls.iter().any(|stall| stall.contains(&result.jid)) {
                violations.push(format!("still open, and no stall names it: {result:?}"));
            }
        }
        violations
    }

    /// Makes up evidence for the test of a check. Each entry of `log` is `start` or `end`, a
    /// minion, a token and optionally a note. A run's id is `run-` and the position of its start.
    pub fn made_up(log: &[&str]) -> Self {
        let mut text = String::new();
        let mut ids = BTreeMap::new();
        for (position, entry) in log.iter().enumerate() {
            let words: Vec<&str> = entry.split(' ').chain(["-"]).collect();
            let work = (words[1], words[2]);
            if words[0] == "start" {
                ids.insert(work, position);
            }
            text += &format!("{} run-{} {}\n", words[0], ids[&work], words[1..4].join(" "));
        }
        Self { runs: hosts::parse(&text).expect("the log is valid"), ..Self::default() }
    }
}

impl JobResult {
    /// Makes up the result of the job `1` with `call`, for the test of a check.
    pub fn made_up(minion: &str, call: &str, state: Progress) -> Self {
        Self {
            jid: "1".into(),
            minion: minion.into(),
            call: call.into(),
            state,
            output: None,
            opened_ms: 0,
            due: None,
        }
    }
}

/// Reads the results of all jobs from the first master.
pub async fn read_results(context: &ClientContext) -> anyhow::Result<Vec<JobResult>> {
    let mut results = Vec::new();
    for job in list_jobs(context, 0).await? {
        let (jid, view) = read_job(context, 0, job.jid).await?;
        results.extend(results_of(view.with_context(|| format!("the job {jid} has vanished"))?));
    }
    Ok(results)
}

/// Reads the stalls of all kinds of work from the first master.
async fn read_stalls(context: &ClientContext) -> anyhow::Result<Vec<String>> {
    let status = Wait::here()
        .within(END_TIMEOUT)
        .until_ok(async || status_of(context, 0).await.context("the first master has no status"))
        .await?;
    let stalls = status.warnings.iter().filter(|warning| warning.check == STALL_CHECK);
    Ok(stalls.map(|stall| format!("{}: {}", stall.subject, stall.text)).collect())
}

fn results_of(view: JobView) -> Vec<JobResult> {
    let JobView { summary, returns, missing, .. } = view;

    // The run of a minion's own schedule gets its job only after it has ended.
    let own = summary.scheduled.map(|run| (run.name, run.due_ms));
    let opened_ms = own.as_ref().map_or(summary.opened.unix_micros() / 1_000, |own| own.1);
    let due = own.or(summary.cause.and_then(|cause| Some((cause.rule.0, cause.due_ms?))));

    let returned = returns.into_iter().map(|(minion, view)| (minion, view.state, Some(view.value)));
    let missing = missing.into_iter().map(|missing| (missing.minion, missing.state, None));
    let results = returned.chain(missing).map(|(minion, state, output)| JobResult {
        jid: summary.jid.to_string(),
        minion: minion.to_string(),
        call: format!("{} {}", summary.function, json!(summary.arguments)),
        state,
        output,
        opened_ms,
        due: due.clone(),
    });
    results.collect()
}

/// Asserts that there is exactly one violation, and that it contains `expected`.
#[track_caller]
pub fn assert_violation(violations: &[String], expected: &str) {
    assert!(matches!(violations, [only] if only.contains(expected)), "{expected}: {violations:?}");
}

#[test]
fn only_a_crash_during_the_job_excuses_a_native_minion() {
    let interrupted = |minion: &str| JobResult {
        opened_ms: 10_000,
        ..JobResult::made_up(minion, "cmd.run", Progress::Interrupted)
    };
    let row =
        Row { jid: "1".into(), minion: "minion-1".into(), returned_ms: 20_000, output: "".into() };
    let is_excused_by = |minion: &'static str, at_ms: u64| {
        let crashes = vec![Crash { minion, with_jobs: true, during_ms: at_ms..=at_ms }];
        let evidence = Evidence { crashes, rows: vec![row.clone()], ..Evidence::default() };
        evidence.is_cut_short(&interrupted("minion-1"))
    };

    assert!(is_excused_by("minion-1", 15_000));
    assert!(!is_excused_by("minion-1", 5_000));
    assert!(!is_excused_by("minion-1", 25_000));
    assert!(!is_excused_by("minion-3", 15_000));
    assert!(Evidence::default().is_cut_short(&interrupted(STOCK)));
}

#[test]
fn the_death_of_only_the_agent_excuses_no_failed_command() {
    let after_kill = |with_jobs: bool| {
        let crashes = vec![Crash { minion: "minion-1", with_jobs, during_ms: 0..=0 }];
        Evidence { crashes, ..Evidence::default() }
    };
    let failed = JobResult::made_up("minion-1", "cmd.run", Progress::Failed);
    let interrupted = JobResult::made_up("minion-1", "cmd.run", Progress::Interrupted);

    assert!(after_kill(true).is_cut_short(&failed));
    assert!(!after_kill(false).is_cut_short(&failed));
    assert!(after_kill(false).is_cut_short(&interrupted));
    assert!(!after_kill(false).may_have_died(&interrupted));
}

#[test]
fn a_job_that_stays_open_and_a_stall_that_outlasts_the_faults_are_violations() {
    let check = |state: Progress, stalls: &[&str]| {
        let results = vec![JobResult::made_up(STOCK, "cmd.run", state)];
        let stalls = stalls.iter().map(ToString::to_string).collect();
        Evidence { results, stalls, ..Evidence::default() }.check_work_has_ended()
    };

    assert!(check(Progress::Returned, &[]).is_empty());
    assert_violation(&check(Progress::Accepted, &[]), "still open");
    assert_violation(&check(Progress::Accepted, &["job 1"]), "stalled without a fault");
    assert_violation(&check(Progress::Returned, &["pgjsonb"]), "stalled without a fault");
}
