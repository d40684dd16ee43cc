//! The run of a drill: leases, steady state, faults, undo, recovery, and what became of every job.
//!
//! ```text
//!   begin (a lease at every master) ─▶ steady ─▶ script: strike … ─▶ undo ─▶ well again? ─▶ tally ─▶ end
//!                                         └──────── guard: any reason ────────▲
//! ```
//!
//! **Invariants.** One loop owns the notes and the guard. From the first lease on there is no way
//! out but by the undo; if this process dies, the masters' leases run out and they revert and undo
//! by themselves. An unacknowledged undo is reported.

use crate::act::{Act, Gone};
use crate::clients::Clients;
use crate::guard::{Guard, Limits, Reason};
use crate::note::{Note, Phase};
use crate::plan::{Floor, Plan};
use crate::probe::{self, Watcher};
use crate::scenario::Scenario;
use crate::undo::{self, LEASE_MS, Owed};
use crate::{tally, well};
use parking_lot::Mutex;
use saltern_client::ClientError;
use saltern_wire::api::drill::DrillRequest;
use saltern_wire::io::Clock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Between two words.
const RENEW_EVERY: Duration = Duration::from_millis(1_500);

/// Notes on their way to the loop; a second of a drill makes some hundred.
const NOTES_MAX: usize = 16_384;

/// How often the guard looks at what time alone decides.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long the steady state may be looked for: one late answer on a busy machine is no sickness.
const STEADY_WITHIN: Duration = Duration::from_secs(15);

/// How long an undo is asked for again.
const UNDO_WITHIN: Duration = Duration::from_secs(30);

/// How long the last jobs are followed.
const JOBS_WITHIN: Duration = Duration::from_secs(25);

/// What is told while it runs.
pub trait Voice: Send {
    /// Something happened.
    fn say(&mut self, at_ms: u64, words: &str);
    /// Everything that is seen, for a line about how it is going.
    fn see(&mut self, note: &Note);
}

/// A drill that may begin.
pub struct Conduct {
    /// The masters.
    pub clients: Clients,
    /// Its id.
    pub drill: String,
    /// What it is.
    pub scenario: Scenario,
    /// What it comes to here.
    pub plan: Plan,
    /// Who has to stay.
    pub floor: Floor,
    /// Minions that serve as canaries.
    pub canaries: Vec<String>,
    /// The minion that is given up.
    pub sacrifice: Option<String>,
    /// Minions that are connected before; as many have to be in the end.
    pub minions: u64,
    /// The first value of the canary writes.
    pub first_value: u64,
    /// Tells the time.
    pub clock: Arc<dyn Clock>,
}

/// What came of it.
pub struct Outcome {
    /// Everything that was seen, in the order in which it was heard of.
    pub notes: Vec<Note>,
    /// Why it was broken off, if it was.
    pub aborted: Option<Reason>,
}

impl Conduct {
    /// Takes a lease at every master. An error means that none is held.
    pub async fn begin(&self) -> Result<(), ClientError> {
        let drill = self.drill.clone();
        let title = self.scenario.title.clone();
        let answers =
            self.clients.ask_all(&DrillRequest::Begin { drill, title, lease_ms: LEASE_MS }).await;
        for (_, answer) in answers {
            if let Err(error) = answer {
                self.end().await;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Releases the leases; at a master that misses this, the lease expires.
    pub async fn end(&self) {
        drop(self.clients.ask_all(&DrillRequest::End { drill: self.drill.clone() }).await);
    }

    /// Runs it. [`Conduct::begin`] came before. `interrupted` is cancelled when the operator wants
    /// it to end.
    pub async fn run(&self, interrupted: CancellationToken, voice: &mut dyn Voice) -> Outcome {
        let (sender, mut heard) = mpsc::channel(NOTES_MAX);
        let watching = CancellationToken::new();
        let renewing = CancellationToken::new();

        let watcher = Watcher {
            clients: self.clients.clone(),
            drill: self.drill.clone(),
            notes: sender,
            clock: Arc::clone(&self.clock),
            began: self.clock.monotonic(),
            value: Arc::new(AtomicU64::new(self.first_value)),
            stop: watching.clone(),
        };

        let mut watchers = JoinSet::new();
        probe::start(&watcher, &self.scenario.probes, &self.canaries, &mut watchers);
        let mut beside = JoinSet::new();
        let owed = Owed::new(&self.drill, &self.scenario.title);
        beside.spawn(renew(self.clients.clone(), owed.clone(), renewing.clone()));

        let gone = Gone::default();
        let broken_off = CancellationToken::new();

        let act = Act {
            watcher: watcher.clone(),
            gone: gone.clone(),
            floor: self.floor.clone(),
            owed: owed.clone(),
            sacrifice: self.sacrifice.clone(),
            masters: self.clients.names(),
            failure: Mutex::default(),
        };

        let mut ledger = Ledger { guard: Guard::new(self.limits()), notes: Vec::new(), voice };
        let script = self.script(&act, &broken_off);
        tokio::pin!(script);

        loop {
            tokio::select! {
                biased;
                () = &mut script => break,
                Some(note) = heard.recv() => ledger.take(note),
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }

            if interrupted.is_cancelled() {
                ledger.guard.handle_operator();
            }

            ledger.guard.handle_time(watcher.now(), &gone.now());
            if ledger.guard.reason().is_some() {
                broken_off.cancel();
            }
        }

        // What follows is done however it went.
        let rest = self.finish(&watcher, &owed, &watching, watchers, &broken_off);
        tokio::pin!(rest);

        let unacknowledged = loop {
            tokio::select! {
                biased;
                unacknowledged = &mut rest => break unacknowledged,
                Some(note) = heard.recv() => {
                    ledger.take(note);
                    ledger.guard.handle_time(watcher.now(), &gone.now());
                }
                () = tokio::time::sleep(LOOK_EVERY) => ledger.guard.handle_time(watcher.now(), &gone.now()),
            }
        };

        renewing.cancel();
        while beside.join_next().await.is_some() {}
        self.end().await;
        while let Ok(note) = heard.try_recv() {
            ledger.take(note);
        }

        let aborted =
            ledger.guard.reason().cloned().or(act.failed()).or(unacknowledged.map(Reason::Undo));
        Outcome { notes: ledger.notes, aborted }
    }

    fn limits(&self) -> Limits {
        Limits {
            write_gap_ms: self.scenario.objectives.write_gap_ms,
            error_percent: self.scenario.abort.error_percent,
            error_s: self.scenario.abort.error_s,
            free_space_percent_min: self.scenario.abort.free_space_percent_min,
            below_quorum: self.scenario.preconditions.below_quorum,
            disks: self.plan.disks.clone(),
        }
    }

    /// Steady state and faults, until they are over or broken off.
    async fn script(&self, act: &Act, broken_off: &CancellationToken) {
        let watcher = &act.watcher;
        watcher.note(Note::Phase { at_ms: watcher.now(), phase: Phase::Steady }).await;
        let steady = async {
            tokio::time::sleep(Duration::from_secs(self.scenario.probes.steady_s)).await;
            well::wait(&self.clients, STEADY_WITHIN, None).await
        };
        let seen = tokio::select! {
            seen = steady => seen,
            () = broken_off.cancelled() => return,
        };
        if let Err(cause) = seen {
            act.fail(Reason::Steady(cause));
            return;
        }

        watcher.note(Note::Phase { at_ms: watcher.now(), phase: Phase::Injection }).await;
        tokio::select! {
            () = act.perform(&self.plan.steps) => {}
            () = broken_off.cancelled() => watcher.say("broken off: everything is undone now").await,
        }
    }

    /// Undo, recovery and tally. Gives what was not acknowledged.
    async fn finish(
        &self,
        watcher: &Watcher,
        owed: &Owed,
        watching: &CancellationToken,
        mut watchers: JoinSet<()>,
        broken_off: &CancellationToken,
    ) -> Option<String> {
        watcher.note(Note::Phase { at_ms: watcher.now(), phase: Phase::Undo }).await;
        let unacknowledged = self.undo(watcher, owed).await;
        watcher.note(Note::Phase { at_ms: watcher.now(), phase: Phase::Recovery }).await;
        let patience = Duration::from_secs(self.scenario.recovery_s);
        if let Err(words) = well::wait(&self.clients, patience, Some(self.minions)).await {
            watcher.note(Note::Unwell { at_ms: watcher.now(), words }).await;
        }
        if !broken_off.is_cancelled() {
            // What is well has to stay so for as long as it was before.
            tokio::time::sleep(Duration::from_secs(self.scenario.probes.steady_s)).await;
        }

        watching.cancel();
        watcher.note(Note::Phase { at_ms: watcher.now(), phase: Phase::Tally }).await;
        let jobs = async { while watchers.join_next().await.is_some() {} };
        if tokio::time::timeout(JOBS_WITHIN, jobs).await.is_err() {
            watcher.say("some canary jobs were not settled in time").await;
        }

        unacknowledged
    }

    /// Reads what became of every job of `outcome`, from the masters and from the canaries.
    pub async fn tally(&self, outcome: &mut Outcome) {
        let notes = tally::read(&self.clients, &self.drill, &outcome.notes, &self.canaries).await;
        outcome.notes.extend(notes);
    }

    async fn undo(&self, watcher: &Watcher, owed: &Owed) -> Option<String> {
        let mut left: BTreeSet<String> = self.clients.names().into_iter().collect();
        let mut cause = String::new();
        let asked = async {
            while !left.is_empty() {
                for name in left.clone() {
                    // A master that lost its lease by a restart takes it up again with the next
                    // word, and reverts nothing.
                    match self
                        .clients
                        .ask(&name, &DrillRequest::Revert { drill: self.drill.clone() })
                        .await
                    {
                        Ok(view) if view.faults.is_empty() => drop(left.remove(&name)),
                        Ok(_) => cause = format!("{name} still suffers a fault"),
                        Err(error) => match self.clients.view(&name).await {
                            Ok(view) if view.faults.is_empty() => drop(left.remove(&name)),
                            Ok(_) | Err(_) => cause = format!("{name}: {error}"),
                        },
                    }
                }

                tokio::time::sleep(LOOK_EVERY).await;
            }
        };

        if tokio::time::timeout(UNDO_WITHIN, asked).await.is_err() {
            watcher
                .say(format!(
                    "the undo is not acknowledged by {}",
                    left.iter().cloned().collect::<Vec<_>>().join(", ")
                ))
                .await;
        }

        let mut failed: Vec<String> =
            left.into_iter().map(|name| format!("{name} ({cause})")).collect();
        for due in owed.left() {
            match undo::perform(&due, &self.clients, UNDO_WITHIN).await {
                Ok(()) => owed.settle(&due),
                // The masters go on trying once the drill is over for them.
                Err(error) => failed.push(format!("{due}: {error}")),
            }
        }

        (!failed.is_empty()).then(|| failed.join("; "))
    }
}

/// The notes, and who judges them while they come.
struct Ledger<'a> {
    guard: Guard,
    notes: Vec<Note>,
    voice: &'a mut dyn Voice,
}

impl Ledger<'_> {
    fn take(&mut self, note: Note) {
        self.guard.handle_note(&note);
        match &note {
            Note::Phase { at_ms, phase } => {
                self.voice.say(*at_ms, &format!("— {} —", phase.name()))
            }
            Note::Said { at_ms, words } => self.voice.say(*at_ms, words),
            Note::Unwell { at_ms, words } => {
                self.voice.say(*at_ms, &format!("not well again: {words}"))
            }
            Note::Fault { .. }
            | Note::Write { .. }
            | Note::Read { .. }
            | Note::Job { .. }
            | Note::Status { .. }
            | Note::Silent { .. }
            | Note::Moved { .. }
            | Note::Hash { .. }
            | Note::Room { .. }
            | Note::Revoked { .. }
            | Note::Served { .. }
            | Note::Truth { .. }
            | Note::Ran { .. }
            | Note::Restored { .. } => {}
        }

        self.voice.see(&note);
        self.notes.push(note);
    }
}

/// Keeps the leases. A master that lost its by a restart takes part again.
async fn renew(clients: Clients, owed: Owed, stop: CancellationToken) {
    loop {
        let request = owed.word();
        let mut asked = JoinSet::new();
        for name in clients.names() {
            let clients = clients.clone();
            let request = request.clone();
            // A silent master delays only its own renewal.
            asked.spawn(async move { drop(clients.ask(&name, &request).await) });
        }

        tokio::select! {
            () = tokio::time::sleep(RENEW_EVERY) => {}
            () = stop.cancelled() => {
                // A renewal that arrived after the end would take a lease that is never released.
                while asked.join_next().await.is_some() {}
                return;
            }
        }
    }
}
