//! The reactor's workload (promise P14). Minions and an operator send events, and each event asks
//! for four reactions.
//!
//! ```text
//!                          ┌─ rule direct ────────────────────────────────────▶ job on MINION
//!                          ├─ rule phased ────────────────────────────────────▶ job on MINION
//!   sim/sent/EVENT/MINION ─┼─ rule relay ─▶ sim/relayed/… ─ rule chained ─────▶ job on MINION
//!                          └─ rule outside ─▶ http.query ─────────────────────▶ OutsideServer
//! ```
//!
//! The minions and the server record each start in the history, which survives crashes.
//! [`saltern_history::reactions`] compares those records with the events that were sent, and
//! `crate::check::reaction_order` checks their order.

pub mod rules;

use crate::history::{History, NEVER, Op, Operation, nanos, simulated_now};
use crate::plan::Host;
use crate::workflow_jobs::orchestrations::Label;
use saltern_automation::runners::{Outside, OutsideFailure};
use saltern_consensus::handle::Consensus;
use saltern_store::command::Effect;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, Value};
use std::ops::Range;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;

/// The pause between two events of one sender, in milliseconds.
pub const SEND_PAUSE_MS: Range<u64> = 100..1_200;

/// The duration of a reaction's job. It is long enough for jobs to overlap unless they are ordered.
pub const JOB_DURATION: Duration = Duration::from_millis(30);

/// The duration of an outside call. It is long enough for faults to hit calls in progress.
const OUTSIDE_CALL: Duration = Duration::from_millis(50);

/// Records that `sender` is about to send `event`, which asks for reactions on `minion`. The
/// outcome stays unknown until [`record_acknowledgement`], so the sender may crash at any time.
pub fn record_attempt(history: &History, sender: &str, event: &str, minion: Host, now: Duration) {
    history.push(Operation {
        process: sender.into(),
        op: Op::SendEvent { event: event.into(), expected: rules::expected(event, minion) },
        ok: false,
        revision: 0,
        begun_ns: nanos(now),
        ended_ns: NEVER,
    });
}

/// Records that `sender` was told that `event` is stored.
pub fn record_acknowledgement(
    history: &History,
    sender: &str,
    event: &str,
    minion: Host,
    now: Duration,
) {
    let op = Op::SendEvent { event: event.into(), expected: rules::expected(event, minion) };
    history.note(sender, op, 0, now);
}

/// A stand-in for the server that `http.query` calls. It records every call.
pub struct OutsideServer {
    /// The history in which the calls are recorded.
    pub history: History,
}

#[async_trait::async_trait]
impl Outside for OutsideServer {
    async fn call(&self, _jid: JobId, call: &RunnerCall) -> Result<Value, OutsideFailure> {
        if let Some(label) = Label::of_call(call) {
            return Ok(Value::Bool(label.run(&self.history, rules::SERVER).await));
        }

        let reaction = rules::reaction_of_call(call)
            .ok_or_else(|| OutsideFailure(format!("no rule of the simulation calls {call:?}")))?;
        self.history.note(rules::SERVER, Op::React { reaction }, 0, simulated_now());

        tokio::time::sleep(OUTSIDE_CALL).await;
        Ok(Value::Bool(true))
    }
}

/// Records each snapshot that the master `host` installs, until the master stops.
pub async fn record_snapshots(history: History, host: Host, consensus: Consensus) {
    let mut entries = consensus.subscribe();
    loop {
        let entry = match entries.recv().await {
            Ok(entry) => entry,
            Err(RecvError::Lagged(_)) => continue,
            Err(RecvError::Closed) => return,
        };
        if entry.effects.iter().any(|effect| matches!(effect, Effect::SnapshotInstalled)) {
            let op = Op::InstallSnapshot { master: host.name() };
            history.note(host.name(), op, entry.index, simulated_now());
        }
    }
}
