//! Records in the history when a simulated minion starts a job and when the job stops running.

use crate::history::{History, Op, simulated_now};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use saltern_history::reactions::Reaction;
use saltern_wire::JobId;
use saltern_wire::job::Outcome;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The set of jobs that are running on one minion. Clones share the set. It outlives a boot, so
/// that the jobs' ends can be recorded after a crash.
#[derive(Clone)]
pub(super) struct Executions {
    minion: String,
    history: History,
    running: Arc<Mutex<BTreeSet<JobId>>>,
}

impl Executions {
    pub(super) fn new(minion: String, history: History) -> Self {
        Self { minion, history, running: Arc::default() }
    }

    /// Records the start of `jid` now, and returns a future that awaits `run` and then records the
    /// end.
    pub(super) fn record(
        &self,
        jid: JobId,
        run: BoxFuture<'static, Outcome>,
    ) -> BoxFuture<'static, Outcome> {
        self.running.lock().insert(jid);
        self.history.note(&self.minion, Op::Start { jid: jid.to_string() }, 0, simulated_now());

        let this = self.clone();
        Box::pin(async move {
            let outcome = run.await;
            this.running.lock().remove(&jid);
            this.record_end(jid, simulated_now());
            outcome
        })
    }

    /// Records that the minion starts the job of `reaction` now.
    pub(super) fn record_reaction(&self, reaction: Reaction) {
        self.history.note(&self.minion, Op::React { reaction }, 0, simulated_now());
    }

    /// Records the end of every running job, because the minion's process has died.
    pub(super) fn end_all(&self, now: Duration) {
        let running = std::mem::take(&mut *self.running.lock());
        for jid in running {
            self.record_end(jid, now);
        }
    }

    fn record_end(&self, jid: JobId, at: Duration) {
        self.history.note(&self.minion, Op::End { jid: jid.to_string() }, 0, at);
    }
}
