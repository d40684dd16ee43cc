//! The watchers: each looks at one thing, over and over, and writes down what it sees.
//!
//! **Invariants.** No two canary writes have the same value. Every wait has a deadline, so that a
//! silent master is a note and not a hole. A watcher ends when it is told to.

use crate::clients::{Clients, within};
use crate::note::{End, JobKind, MemberSeen, Note};
use crate::scenario::Probes;
use saltern_client::ClientError;
use saltern_lab::fleet::jobs;
use saltern_wire::api::drill::{DrillRequest, DrillView};
use saltern_wire::api::{
    ApiErrorCode, ClusterStatus, JobState, JobView, MinionList, Presence, Submit, Submitted,
};
use saltern_wire::cast;
use saltern_wire::io::Clock;
use saltern_wire::target::TargetKind;
use saltern_wire::{JobId, Value};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// How long a canary operation is waited for. Longer than an election, so that a write that waits
/// for one is answered.
const OPERATION_WITHIN: Duration = Duration::from_secs(5);

/// How long a look at a master may take.
const LOOK_WITHIN: Duration = Duration::from_secs(2);

/// Between two looks at how the cluster is.
const STATUS_EVERY: Duration = Duration::from_millis(150);

/// Between two looks at where minions are, at least.
const MINIONS_EVERY: Duration = Duration::from_millis(200);

/// Pause between two looks at a job.
const JOB_LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long a job of a canary is followed: until it was accepted or expired, and some more.
const JOB_WITHIN: Duration = Duration::from_secs(20);

/// How long the last jobs are followed when the drill is over: until they were accepted or expired.
const JOB_AFTER: Duration = Duration::from_secs(12);

/// How long a canary's job may be accepted, in milliseconds: longer than an election and a minion's
/// move.
const JOB_TTL_MS: u64 = 10_000;

/// What all watchers share.
#[derive(Clone)]
pub struct Watcher {
    /// The masters.
    pub clients: Clients,
    /// The drill's id.
    pub drill: String,
    /// Where notes go. Bounded; the receiver does nothing else.
    pub notes: mpsc::Sender<Note>,
    /// Tells the time.
    pub clock: Arc<dyn Clock>,
    /// When the drill began, monotonic.
    pub began: Duration,
    /// The newest value that was written.
    pub value: Arc<AtomicU64>,
    /// Ends the watchers.
    pub stop: CancellationToken,
}

impl Watcher {
    /// Milliseconds since the drill began.
    pub fn now(&self) -> u64 {
        let passed = self.clock.monotonic().saturating_sub(self.began);
        cast::millis(passed)
    }

    /// Writes down what was seen.
    pub async fn note(&self, note: Note) {
        // The receiver is gone: the drill is over.
        let _ = self.notes.send(note).await;
    }

    /// Adds a remark to the report.
    pub async fn say(&self, words: impl Into<String>) {
        self.note(Note::Said { at_ms: self.now(), words: words.into() }).await;
    }

    /// Waits, but not beyond the end. Whether to go on.
    async fn pause(&self, pause: Duration) -> bool {
        tokio::select! {
            () = tokio::time::sleep(pause) => true,
            () = self.stop.cancelled() => false,
        }
    }

    /// Waits until `every` has passed since `since`.
    async fn next(&self, since: u64, every: Duration) -> bool {
        let passed = Duration::from_millis(self.now().saturating_sub(since));
        self.pause(every.saturating_sub(passed)).await
    }
}

/// Starts all watchers.
pub fn start(watcher: &Watcher, probes: &Probes, canaries: &[String], tasks: &mut JoinSet<()>) {
    for name in watcher.clients.names() {
        tasks.spawn(write(
            watcher.clone(),
            name.clone(),
            Duration::from_millis(probes.write_every_ms),
        ));
        tasks.spawn(read(
            watcher.clone(),
            name.clone(),
            Duration::from_millis(probes.read_every_ms),
        ));
        tasks.spawn(status(watcher.clone(), name.clone()));
        tasks.spawn(minions(watcher.clone(), name));
    }

    if !canaries.is_empty() {
        tasks.spawn(ping(
            watcher.clone(),
            canaries.to_vec(),
            Duration::from_millis(probes.ping_every_ms),
        ));
        tasks.spawn(mark(watcher.clone(), canaries.to_vec(), probes.clone()));
    }
}

/// How an operation ended that brought an error.
pub fn end_of(error: &ClientError) -> End {
    match error {
        ClientError::Refused { failure } if failure.code != ApiErrorCode::Unknown => {
            End::Refused(failure.message.clone())
        }
        ClientError::Forbidden { .. } => End::Refused(error.to_string()),
        // The request may have arrived all the same: the client knows only that no master answered.
        ClientError::Refused { .. }
        | ClientError::Unreachable { .. }
        | ClientError::Malformed { .. } => End::Unknown(error.to_string()),
    }
}

async fn write(watcher: Watcher, master: String, every: Duration) {
    loop {
        let began_ms = watcher.now();
        let value = watcher.value.fetch_add(1, Ordering::Relaxed) + 1;
        let request = DrillRequest::Canary { drill: watcher.drill.clone(), value };
        let mut client = watcher.clients.client(&master);
        let answer =
            within(OPERATION_WITHIN, client.post::<_, DrillView>("/v1/drill", &request)).await;
        let (end, entry) = match &answer {
            Ok(answer) => (End::Done, answer.value.committed.map(|revision| revision.0)),
            Err(error) => (end_of(error), None),
        };
        let ended_ms = watcher.now();
        watcher
            .note(Note::Write { master: master.clone(), began_ms, ended_ms, value, end, entry })
            .await;
        if !watcher.next(began_ms, every).await {
            return;
        }
    }
}

async fn read(watcher: Watcher, master: String, every: Duration) {
    let mut told: Option<u64> = None;
    loop {
        let began_ms = watcher.now();
        let mut client = watcher.clients.client(&master);
        let answer =
            within(OPERATION_WITHIN, client.get::<DrillView>("/v1/drill", "consistent=true")).await;
        let ended_ms = watcher.now();
        match answer {
            Ok(answer) => {
                let view = answer.value;
                let value = view.canary;
                let end = End::Done;
                watcher
                    .note(Note::Read { master: master.clone(), began_ms, ended_ms, value, end })
                    .await;

                watcher
                    .note(Note::Room {
                        at_ms: ended_ms,
                        master: master.clone(),
                        percent: view.free_space_percent,
                    })
                    .await;

                let newer = told.map_or(0, |told| told + 1);
                for (entry, hash) in view.checks.into_iter().filter(|(entry, _)| *entry >= newer) {
                    told = Some(entry);
                    let hash = format!("{hash:016x}");
                    watcher
                        .note(Note::Hash { at_ms: ended_ms, master: master.clone(), entry, hash })
                        .await;
                }
            }
            Err(error) => {
                let end = end_of(&error);
                watcher
                    .note(Note::Read { master: master.clone(), began_ms, ended_ms, value: 0, end })
                    .await;
            }
        }

        if !watcher.next(began_ms, every).await {
            return;
        }
    }
}

async fn status(watcher: Watcher, master: String) {
    loop {
        let began_ms = watcher.now();
        let mut client = watcher.clients.client(&master);
        let answer =
            within(LOOK_WITHIN, client.get::<ClusterStatus>("/v1/cluster/status", "")).await;
        let at_ms = watcher.now();
        let note = match answer {
            Ok(answer) => status_note(at_ms, &master, &answer.value),
            Err(_) => Note::Silent { at_ms, master: master.clone() },
        };
        watcher.note(note).await;
        if !watcher.next(began_ms, STATUS_EVERY).await {
            return;
        }
    }
}

/// What a master's view of the cluster comes to.
pub fn status_note(at_ms: u64, by: &str, status: &ClusterStatus) -> Note {
    let members = status.members.iter().map(|member| {
        let seen = MemberSeen {
            reachable: member.reachable,
            votes: member.role == "leader" || member.role == "follower",
            lag: member.lag,
            quarantined: member.quarantined.is_some(),
        };
        (member.name.clone(), seen)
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

/// Asks each master about its own minions: it is the first to know.
async fn minions(watcher: Watcher, master: String) {
    let mut known: BTreeSet<String> = BTreeSet::new();
    loop {
        let began_ms = watcher.now();
        let mut client = watcher.clients.client(&master);
        let answer = within(LOOK_WITHIN, client.get::<MinionList>("/v1/minions", "")).await;
        let at_ms = watcher.now();

        let mut count = 0;
        let now: BTreeSet<String> = match answer {
            Ok(answer) => {
                count = answer.value.minions.len();
                let own = answer.value.minions.into_iter().filter(|minion| {
                    minion.presence == Presence::Connected
                        && minion.master.as_deref() == Some(master.as_str())
                });
                own.map(|minion| minion.id.to_string()).collect()
            }
            // The minions of a silent master count as disconnected until a master reports them.
            Err(_) => BTreeSet::new(),
        };

        for minion in known.symmetric_difference(&now) {
            let (minion, attached) = (minion.clone(), now.contains(minion));
            watcher.note(Note::Moved { at_ms, minion, master: master.clone(), attached }).await;
        }

        known = now;

        // A list of thousands costs the master some milliseconds of one core.
        if !watcher.next(began_ms, MINIONS_EVERY + Duration::from_millis(count as u64)).await {
            return;
        }
    }
}

async fn ping(watcher: Watcher, canaries: Vec<String>, every: Duration) {
    let masters = watcher.clients.names();
    let mut under_way = JoinSet::new();
    for turn in 0_usize.. {
        let began_ms = watcher.now();
        let master = masters[turn % masters.len()].clone();
        let job = Submit {
            ttl_ms: Some(JOB_TTL_MS),
            ..jobs::job(TargetKind::List, &canaries.join(","), "test.ping", &[])
        };
        under_way.spawn(follow(watcher.clone(), JobKind::Ping, master, job));
        if !watcher.next(began_ms, every).await {
            break;
        }
        while under_way.try_join_next().is_some() {}
    }

    while under_way.join_next().await.is_some() {}
}

async fn mark(watcher: Watcher, canaries: Vec<String>, probes: Probes) {
    let masters = watcher.clients.names();
    let mut under_way = JoinSet::new();
    for turn in 0_usize.. {
        let began_ms = watcher.now();
        let master = masters[turn % masters.len()].clone();
        let minion = &canaries[turn / masters.len() % canaries.len()];
        let pause = probes.mark_runs_ms as f64 / 1_000.0;
        let script = format!(
            "echo \"$SALTERN_JOB\" >> '{}' && sleep {pause}",
            notes_file(&watcher.drill, minion)
        );
        let arguments = [Value::String(script)];
        let job = Submit {
            ttl_ms: Some(JOB_TTL_MS),
            ..jobs::job(TargetKind::List, minion, "cmd.run", &arguments)
        };
        under_way.spawn(follow(watcher.clone(), JobKind::Mark, master, job));
        if !watcher.next(began_ms, Duration::from_millis(probes.mark_every_ms)).await {
            break;
        }

        while under_way.try_join_next().is_some() {}
    }

    while under_way.join_next().await.is_some() {}
}

/// Where a canary notes down what it ran.
pub fn notes_file(drill: &str, minion: &str) -> String {
    let plain = |text: &str| {
        text.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '.', "_")
    };
    format!("/tmp/saltern-drill-{}-{}.notes", plain(drill), plain(minion))
}

/// Submits a job through one master, and follows it until all targets answered, through any master
/// that knows it.
pub async fn follow(watcher: Watcher, kind: JobKind, master: String, job: Submit) {
    let began_ms = watcher.now();
    let mut client = watcher.clients.client(&master);
    let submitted = within(OPERATION_WITHIN, client.post::<_, Submitted>("/v1/jobs", &job)).await;
    let acked_ms = watcher.now();

    let (jid, end, targeted) = match submitted {
        Ok(answer) => {
            let targeted = answer.value.targeted.iter().map(ToString::to_string).collect();
            (Some(answer.value.jid), End::Done, targeted)
        }
        Err(error) => (None, end_of(&error), Vec::new()),
    };

    let settled_ms = match jid {
        Some(jid) if settle(&watcher, &master, jid).await => Some(watcher.now()),
        Some(_) | None => None,
    };
    let jid = jid.map(|jid| jid.to_string());
    watcher
        .note(Note::Job { kind, master, began_ms, acked_ms, jid, end, targeted, settled_ms })
        .await;
}

/// Whether all targets answered in time.
async fn settle(watcher: &Watcher, master: &str, jid: JobId) -> bool {
    let look = async {
        loop {
            // A client a look: one that has seen newer revisions would wait for them at a master
            // that is behind.
            let mut client = watcher.clients.client_from(master);
            let view =
                within(LOOK_WITHIN, client.get::<JobView>(&format!("/v1/jobs/{jid}"), "")).await;
            if let Ok(view) = view
                && view.value.summary.state == JobState::Done
            {
                return view.value.missing.is_empty();
            }
            tokio::time::sleep(JOB_LOOK_EVERY).await;
        }
    };

    let given_up = async {
        watcher.stop.cancelled().await;
        tokio::time::sleep(JOB_AFTER).await;
    };
    tokio::select! {
        settled = tokio::time::timeout(JOB_WITHIN, look) => settled.unwrap_or(false),
        () = given_up => false,
    }
}
