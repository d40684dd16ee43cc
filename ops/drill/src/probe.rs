//! The probes that observe a cluster during a drill. Each probe is a task that repeats one
//! operation and records the result as a note.
//!
//! Some probes only poll the masters. Others send canary operations: test writes, test reads, and
//! jobs for the canary minions. No two canary writes have the same value.
//!
//! Every request has a timeout, so an unresponsive master produces notes instead of a gap in them.
//! All probes stop when their shared cancellation token is cancelled.
//!
//! The probes must not overload a cluster that a fault has slowed down. So each has a limited
//! number of unfinished operations, and polls a job less often the longer it takes.

use crate::clients::{MasterClients, with_request_timeout};
use crate::note::{JobKind, Note, ObservedMember, OperationOutcome};
use crate::scenario::Probes;
use saltern_api_types::drill::DrillRequest;
use saltern_api_types::endpoints::{
    Endpoint, ListMinions, PerformDrillStep, ShowClusterStatus, ShowDrill, ShowJob, SubmitJob,
};
use saltern_api_types::{ApiErrorCode, ClusterStatus, JobState, Presence, SubmitJobRequest};
use saltern_client::ClientError;
use saltern_fleet::jobs;
use saltern_wire::cast;
use saltern_wire::io::Clock;
use saltern_wire::job::Progress;
use saltern_wire::target::TargetKind;
use saltern_wire::{JobId, Value};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The timeout for a drill's test write, test read or job submission. It is longer than an
/// election, so that a write that waits for a new leader can still succeed.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for polling a master for its status, its minions or a job.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between two polls of a master for the cluster status.
const STATUS_INTERVAL: Duration = Duration::from_millis(150);

/// The minimum interval between two polls of a master for its connected minions.
const MINIONS_INTERVAL: Duration = Duration::from_millis(200);

/// The shortest pause between two polls of a `test.ping`, whose round trip is measured.
const PING_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The shortest pause between two polls of a marker job, whose duration is not reported.
const MARK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of unfinished jobs of one probe. At the default intervals a probe stays below
/// it even if every job times out.
const UNFINISHED_JOBS_MAX: usize = 64;

/// The maximum time for which a drill's test job is polled. It is longer than the job's time to
/// live, so that the job has started or expired by then.
const JOB_TIMEOUT: Duration = Duration::from_secs(20);

/// The time for which unfinished test jobs are still polled after the drill has stopped sending new
/// ones. It is long enough for them to start or expire.
const JOB_GRACE_PERIOD: Duration = Duration::from_secs(12);

/// The time within which a minion must start a drill's test job, in milliseconds. It is longer than
/// an election plus the minion's reconnection to another master.
const JOB_TTL_MS: u64 = 10_000;

/// The state that the steps of a drill share with its probes (the background tasks that observe the
/// cluster): the API clients, the clock, and the channel for recording observations.
#[derive(Clone)]
pub struct ProbeContext {
    /// The clients for the cluster's masters.
    pub clients: MasterClients,
    /// The id of this run of the drill.
    pub drill: String,
    /// The channel that carries recorded actions and observations to the drill's main loop. It is
    /// bounded, but that loop does little except receive from it.
    pub notes: mpsc::Sender<Note>,
    /// The clock that timestamps the notes.
    pub clock: Arc<dyn Clock>,
    /// The monotonic time at which the drill began.
    pub began: Duration,
    /// The value of the drill's newest test write. Each write increments it to get a unique value.
    pub last_value: Arc<AtomicU64>,
    /// The token that stops all probes when it is cancelled.
    pub stop: CancellationToken,
}

impl ProbeContext {
    /// Returns the number of milliseconds since the drill began.
    pub fn elapsed_ms(&self) -> u64 {
        let elapsed = self.clock.monotonic().saturating_sub(self.began);
        cast::millis(elapsed)
    }

    /// Sends `note` to the drill's main loop, which records it.
    pub async fn record(&self, note: Note) {
        // Sending fails only if the drill is over, and then the note is not needed.
        let _ = self.notes.send(note).await;
    }

    /// Records a remark, which is shown to the operator and included in the report.
    pub async fn remark(&self, text: impl Into<String>) {
        self.record(Note::Remark { at_ms: self.elapsed_ms(), words: text.into() }).await;
    }

    /// Sleeps for `pause`. Returns `false` as soon as the drill cancels its background tasks, and
    /// `true` otherwise.
    async fn sleep_unless_stopped(&self, pause: Duration) -> bool {
        tokio::select! {
            () = tokio::time::sleep(pause) => true,
            () = self.stop.cancelled() => false,
        }
    }

    /// Sleeps until `interval` has passed since `since_ms`, a time in milliseconds since the drill
    /// began. Returns `false` if the drill cancelled its background tasks, and `true` if the caller
    /// should continue.
    async fn wait_for_next_round(&self, since_ms: u64, interval: Duration) -> bool {
        let elapsed = Duration::from_millis(self.elapsed_ms().saturating_sub(since_ms));
        self.sleep_unless_stopped(interval.saturating_sub(elapsed)).await
    }
}

/// Spawns into `tasks` all probes, the background tasks that observe the cluster during a drill.
/// `probes` gives their intervals. Each master gets probes for writes, reads, the cluster status
/// and its minions. The two job probes run only if there are `canaries`, the minions that receive
/// test jobs.
pub fn start(
    context: &ProbeContext,
    probes: &Probes,
    canaries: &[String],
    tasks: &mut JoinSet<()>,
) {
    for name in context.clients.names() {
        tasks.spawn(probe_writes(
            context.clone(),
            name.clone(),
            Duration::from_millis(probes.write_every_ms),
        ));
        tasks.spawn(probe_reads(
            context.clone(),
            name.clone(),
            Duration::from_millis(probes.read_every_ms),
        ));
        tasks.spawn(probe_status(context.clone(), name.clone()));
        tasks.spawn(probe_minions(context.clone(), name));
    }

    if !canaries.is_empty() {
        tasks.spawn(probe_pings(
            context.clone(),
            canaries.to_vec(),
            Duration::from_millis(probes.ping_every_ms),
        ));
        tasks.spawn(probe_marker_jobs(context.clone(), canaries.to_vec(), probes.clone()));
    }
}

/// Classifies a failed request as either certainly refused or of unknown outcome.
pub fn outcome_of_error(error: &ClientError) -> OperationOutcome {
    match error {
        ClientError::Refused { failure } if failure.code != ApiErrorCode::Unknown => {
            OperationOutcome::Refused(failure.message.clone())
        }
        ClientError::Forbidden { .. } => OperationOutcome::Refused(error.to_string()),
        // The request may have arrived and taken effect even though no valid response came back.
        ClientError::Refused { .. }
        | ClientError::Unreachable { .. }
        | ClientError::Malformed { .. } => OperationOutcome::Unknown(error.to_string()),
    }
}

/// Sends a test write with a new unique value to `master` at every `interval`, and records each
/// outcome. Runs until the drill stops observing the cluster.
async fn probe_writes(context: ProbeContext, master: String, interval: Duration) {
    loop {
        let began_ms = context.elapsed_ms();
        let value = context.last_value.fetch_add(1, Ordering::Relaxed) + 1;
        let request = DrillRequest::Canary { drill: context.drill.clone(), value };
        let mut client = context.clients.client(&master);
        let response =
            with_request_timeout(OPERATION_TIMEOUT, client.send(PerformDrillStep.body(&request)))
                .await;

        let (end, entry) = match &response {
            Ok(response) => {
                (OperationOutcome::Done, response.value.committed.map(|revision| revision.0))
            }
            Err(error) => (outcome_of_error(error), None),
        };
        let ended_ms = context.elapsed_ms();
        context
            .record(Note::Write { master: master.clone(), began_ms, ended_ms, value, end, entry })
            .await;
        if !context.wait_for_next_round(began_ms, interval).await {
            return;
        }
    }
}

/// Reads the value that the drill's test writes set from `master`, with a consistent read at every
/// `interval`, until the drill stops observing the cluster. Records each outcome, along with the
/// master's free disk space and new hashes of its replicated state.
async fn probe_reads(context: ProbeContext, master: String, interval: Duration) {
    let mut last_hashed_entry: Option<u64> = None;
    loop {
        let began_ms = context.elapsed_ms();
        let mut client = context.clients.client(&master);
        let response =
            with_request_timeout(OPERATION_TIMEOUT, client.send(ShowDrill.consistent())).await;
        let ended_ms = context.elapsed_ms();
        match response {
            Ok(response) => {
                let view = response.value;

                // The canary is the replicated value that the test writes set.
                let value = view.canary;
                let end = OperationOutcome::Done;
                context
                    .record(Note::Read { master: master.clone(), began_ms, ended_ms, value, end })
                    .await;

                context
                    .record(Note::FreeSpace {
                        at_ms: ended_ms,
                        master: master.clone(),
                        percent: view.free_space_percent,
                    })
                    .await;

                // A master reports its recent state hashes with every read. Record only the new
                // ones.
                let first_new_entry =
                    last_hashed_entry.map_or(0, |last_hashed_entry| last_hashed_entry + 1);
                for (entry, hash) in
                    view.checks.into_iter().filter(|(entry, _)| *entry >= first_new_entry)
                {
                    last_hashed_entry = Some(entry);
                    let hash = format!("{hash:016x}");
                    context
                        .record(Note::Hash { at_ms: ended_ms, master: master.clone(), entry, hash })
                        .await;
                }
            }
            Err(error) => {
                let end = outcome_of_error(&error);
                context
                    .record(Note::Read {
                        master: master.clone(),
                        began_ms,
                        ended_ms,
                        value: 0,
                        end,
                    })
                    .await;
            }
        }

        if !context.wait_for_next_round(began_ms, interval).await {
            return;
        }
    }
}

/// Polls `master` for the cluster status until the drill stops observing the cluster, and records
/// each status or failure to respond.
async fn probe_status(context: ProbeContext, master: String) {
    loop {
        let began_ms = context.elapsed_ms();
        let mut client = context.clients.client(&master);
        let response = with_request_timeout(POLL_TIMEOUT, client.send(ShowClusterStatus)).await;
        let at_ms = context.elapsed_ms();
        let note = match response {
            Ok(response) => status_note(at_ms, &master, &response.value),
            Err(_) => Note::Silent { at_ms, master: master.clone() },
        };
        context.record(note).await;
        if !context.wait_for_next_round(began_ms, STATUS_INTERVAL).await {
            return;
        }
    }
}

/// Converts the cluster status that the master `by` reported into an entry of the drill's record.
/// `at_ms` is the time since the drill began.
pub fn status_note(at_ms: u64, by: &str, status: &ClusterStatus) -> Note {
    let members = status.members.iter().map(|member| {
        let observed = ObservedMember {
            reachable: member.reachable,
            votes: member.role == "leader" || member.role == "follower",
            lag: member.lag,
            quarantined: member.quarantined.is_some(),
        };
        (member.name.clone(), observed)
    });

    Note::Status {
        at_ms,
        by: by.into(),
        leader: status.leader.clone(),
        term: status.term,
        quorum: status.quorum,
        members: members.collect(),
    }
}

/// Polls `master` for the minions that are connected to it, and records every connection and
/// disconnection until the probes are stopped. Each master is polled for its own minions because it
/// notices their changes first.
async fn probe_minions(context: ProbeContext, master: String) {
    let mut previous: BTreeSet<String> = BTreeSet::new();
    loop {
        let began_ms = context.elapsed_ms();
        let mut client = context.clients.client(&master);
        let response = with_request_timeout(POLL_TIMEOUT, client.send(ListMinions)).await;
        let at_ms = context.elapsed_ms();

        let mut minion_count = 0;
        let current: BTreeSet<String> = match response {
            Ok(response) => {
                minion_count = response.value.minions.len();
                let own_minions = response.value.minions.into_iter().filter(|minion| {
                    minion.presence == Presence::Connected
                        && minion.master.as_deref() == Some(master.as_str())
                });
                own_minions.map(|minion| minion.id.to_string()).collect()
            }
            // If the master does not respond, treat its minions as disconnected.
            Err(_) => BTreeSet::new(),
        };

        for minion in previous.symmetric_difference(&current) {
            let attached = current.contains(minion);
            let minion = minion.clone();
            context.record(Note::Moved { at_ms, minion, master: master.clone(), attached }).await;
        }

        previous = current;

        // Poll large fleets less often. Listing thousands of minions costs the master some
        // milliseconds of CPU time.
        if !context
            .wait_for_next_round(
                began_ms,
                MINIONS_INTERVAL + Duration::from_millis(minion_count as u64),
            )
            .await
        {
            return;
        }
    }
}

/// Submits `test.ping` for `canaries` (the minions that receive test jobs) at every `interval`,
/// through each master in turn. When the drill stops observing the cluster, waits for the jobs that
/// are still running.
async fn probe_pings(context: ProbeContext, canaries: Vec<String>, interval: Duration) {
    let masters = context.clients.names();
    let ping = |round: usize| {
        let master = masters[round % masters.len()].clone();
        let job = SubmitJobRequest {
            ttl_ms: Some(JOB_TTL_MS),
            ..jobs::job(TargetKind::List, &canaries.join(","), "test.ping", &[])
        };
        submit_and_follow(context.clone(), JobKind::Ping, master, job)
    };
    repeat_jobs(interval, &context.stop, ping).await;
}

/// Regularly submits a job that appends its jid to a file on one of `canaries` (the minions that
/// receive test jobs), so that executions can be counted later. `probes` gives the interval and the
/// job's run time.
///
/// Cycles through all combinations of master and minion until the drill stops observing the
/// cluster, and then waits for the jobs that are still running.
async fn probe_marker_jobs(context: ProbeContext, canaries: Vec<String>, probes: Probes) {
    let masters = context.clients.names();
    let mark = |round: usize| {
        let master = masters[round % masters.len()].clone();
        let minion = &canaries[round / masters.len() % canaries.len()];

        // The job keeps running for a while, so that faults can hit it in the middle.
        let run_seconds = probes.mark_runs_ms as f64 / 1_000.0;
        let script = format!(
            "echo \"$SALTERN_JOB\" >> '{}' && sleep {run_seconds}",
            execution_log_path(&context.drill, minion)
        );
        let arguments = [Value::String(script)];
        let job = SubmitJobRequest {
            ttl_ms: Some(JOB_TTL_MS),
            ..jobs::job(TargetKind::List, minion, "cmd.run", &arguments)
        };
        submit_and_follow(context.clone(), JobKind::Mark, master, job)
    };
    repeat_jobs(Duration::from_millis(probes.mark_every_ms), &context.stop, mark).await;
}

/// Starts `run_job` with the numbers from 0, at every `interval`, until `stop` is cancelled. Then
/// waits for the jobs that are still running.
///
/// No job starts while [`UNFINISHED_JOBS_MAX`] are running.
async fn repeat_jobs<F>(interval: Duration, stop: &CancellationToken, run_job: impl Fn(usize) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut running_jobs = JoinSet::new();
    let mut round = 0;
    while !stop.is_cancelled() {
        // Discard the tasks that have finished.
        while running_jobs.try_join_next().is_some() {}

        if running_jobs.len() < UNFINISHED_JOBS_MAX {
            running_jobs.spawn(run_job(round));
            round += 1;
        }
        stop.run_until_cancelled(tokio::time::sleep(interval)).await;
    }

    while running_jobs.join_next().await.is_some() {}
}

/// Returns the path of the file on `minion` to which the test jobs of the drill with the id `drill`
/// append their jids.
pub fn execution_log_path(drill: &str, minion: &str) -> String {
    let sanitize = |text: &str| {
        text.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '.', "_")
    };
    format!("/tmp/saltern-drill-{}-{}.notes", sanitize(drill), sanitize(minion))
}

/// Submits `job` to `master`, waits until it finishes or the wait times out, and records a
/// [`Note::Job`]. The wait may use any master.
pub async fn submit_and_follow(
    context: ProbeContext,
    kind: JobKind,
    master: String,
    job: SubmitJobRequest,
) {
    let began_ms = context.elapsed_ms();
    let mut client = context.clients.client(&master);
    let submitted =
        with_request_timeout(OPERATION_TIMEOUT, client.send(SubmitJob.body(&job))).await;
    let acked_ms = context.elapsed_ms();

    let (jid, end, targeted) = match submitted {
        Ok(response) => {
            let targeted = response.value.targeted.iter().map(ToString::to_string).collect();
            (Some(response.value.jid), OperationOutcome::Done, targeted)
        }
        Err(error) => (None, outcome_of_error(&error), Vec::new()),
    };

    // `settled_ms` is the time at which all returns had arrived, if they did.
    let settled_ms = match jid {
        Some(jid) if wait_for_all_returns(&context, kind, &master, jid).await => {
            Some(context.elapsed_ms())
        }
        Some(_) | None => None,
    };
    let jid = jid.map(|jid| jid.to_string());
    context
        .record(Note::Job { kind, master, began_ms, acked_ms, jid, end, targeted, settled_ms })
        .await;
}

/// Polls the job `jid`, preferably at `master`, until it is done. Returns whether all targeted
/// minions returned. Returns `false` after a timeout, which is shortened once the drill is ending.
async fn wait_for_all_returns(
    context: &ProbeContext,
    kind: JobKind,
    master: &str,
    jid: JobId,
) -> bool {
    let began = context.clock.monotonic();
    let poll = async {
        loop {
            // Use a new client for each poll. A client that has seen a newer revision would make a
            // lagging master wait until it has caught up.
            let mut client = context.clients.client_preferring(master);
            let view = with_request_timeout(POLL_TIMEOUT, client.send(ShowJob { jid })).await;
            if let Ok(view) = view
                && view.value.summary.state == JobState::Done
            {
                let mut states = view.value.returns.values().map(|returned| returned.state);
                return view.value.missing.is_empty()
                    && states.all(|state| state != Progress::Interrupted);
            }

            let age = context.clock.monotonic().saturating_sub(began);
            tokio::time::sleep(poll_interval(kind, age)).await;
        }
    };

    let given_up = async {
        context.stop.cancelled().await;
        tokio::time::sleep(JOB_GRACE_PERIOD).await;
    };
    tokio::select! {
        settled = tokio::time::timeout(JOB_TIMEOUT, poll) => settled.unwrap_or(false),
        () = given_up => false,
    }
}

/// Returns the pause before the next poll of a job that has been unfinished for `age`. It lengthens
/// the measured round trip of a slow `test.ping` by at most a tenth.
fn poll_interval(kind: JobKind, age: Duration) -> Duration {
    let shortest = match kind {
        JobKind::Ping | JobKind::Revoked => PING_POLL_INTERVAL,
        JobKind::Mark => MARK_POLL_INTERVAL,
    };
    shortest.max(age / 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test(start_paused = true)]
    async fn a_slow_cluster_gets_new_jobs_only_as_earlier_ones_finish() {
        let stop = CancellationToken::new();
        let started = Cell::new(0);
        let slow_job = |_| {
            started.set(started.get() + 1);
            tokio::time::sleep(JOB_TIMEOUT)
        };
        let stop_later = async {
            tokio::time::sleep(JOB_TIMEOUT * 3 / 2).await;
            stop.cancel();
        };

        tokio::join!(repeat_jobs(Duration::from_millis(50), &stop, slow_job), stop_later);

        assert_eq!(started.get(), 2 * UNFINISHED_JOBS_MAX);
    }
}
