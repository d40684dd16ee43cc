//! A simulated client that makes minions write increasing values to the Salt mine.
//!
//! The next value is submitted only after the job for the previous one is done. So once a value is
//! reported as committed, any value that a master holds later must be at least as large.

use crate::history::{History, Op};
use crate::machine::Master;
use crate::plan::Host;
use crate::requests::{OperatorRequest, OperatorResponse, RequestQueue, Ticket};
use crate::watch::{CommittedMineValue, MINE_FUNCTION};
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use rand_chacha::ChaCha8Rng;
use saltern_api_types::{ApiErrorCode, SubmitJobRequest};
use saltern_wire::job::OutcomeKind;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, RequestId};
use std::rc::Rc;
use std::time::Duration;

/// The time to wait for a master's reply before retrying. The other simulated operators use the
/// same timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(25);

/// The progress of writing the current mine value.
enum Phase {
    /// No value is being written. The next one is due at `until`.
    Idle { until: Duration },
    /// The job was submitted at time `since` to the master with index `master`, which had then
    /// booted `boot` times. The reply is outstanding, and `ticket` identifies it in `requests`.
    Submitted {
        requests: Rc<RequestQueue>,
        master: usize,
        boot: u64,
        ticket: Ticket,
        since: Duration,
    },
    /// The submission failed, and is retried at `until`.
    Backoff { until: Duration },
    /// The job exists and is not done yet.
    Running { jid: JobId },
}

/// A simulated client that submits `mine.send` jobs with increasing values, one at a time, each to
/// a random minion.
pub struct Miner {
    rng: ChaCha8Rng,
    history: History,
    minions: Vec<Host>,
    phase: Phase,
    value: u64,
    minion: Host,
    request: RequestId,
}

impl Miner {
    /// Creates a client that writes mine values on `minions` and records them in `history`.
    pub fn new(rng: ChaCha8Rng, minions: Vec<Host>, history: History) -> Self {
        let minion = Host::Minion(1);
        let request = RequestId::from_bytes([0; 16]);
        Self {
            rng,
            history,
            minions,
            phase: Phase::Idle { until: Duration::ZERO },
            value: 0,
            minion,
            request,
        }
    }

    /// Returns whether no mine value is being written.
    pub fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle { .. })
    }

    /// Advances this simulated client to the time `now`. The client writes rising numbers to the
    /// mine, by running `mine.send` on random minions. It starts a new value only while
    /// `submitting` is true.
    ///
    /// Returns the minion and its value when a write has just been confirmed as committed.
    pub fn poll(
        &mut self,
        now: Duration,
        masters: &[Rc<Master>],
        submitting: bool,
    ) -> Option<(Host, CommittedMineValue)> {
        match &self.phase {
            Phase::Idle { until } | Phase::Backoff { until } if now < *until => {}
            Phase::Idle { .. } if !submitting => {}

            // Start a write of the next value, under a new request id.
            Phase::Idle { .. } => {
                let mut bytes = [0; 16];
                self.rng.fill_bytes(&mut bytes);
                self.request = RequestId::from_bytes(bytes);
                self.value += 1;
                self.minion = self.minions.choose(&mut self.rng).copied().unwrap_or(self.minion);
                self.submit(now, masters);
            }

            // Retry the same write under the same request id.
            Phase::Backoff { .. } => self.submit(now, masters),
            Phase::Submitted { requests, master, boot, ticket, since } => {
                match requests.take_response(*ticket) {
                    Some(response) => self.handle_response(response, now),
                    // The master has restarted or is too slow, so retry later.
                    None if masters[*master].boots.get() != *boot
                        || now.saturating_sub(*since) > REPLY_TIMEOUT =>
                    {
                        self.back_off(now)
                    }
                    None => {}
                }
            }
            Phase::Running { jid } => return self.check_job(*jid, now, masters),
        }

        None
    }

    /// Submits the job for the current value to a random running master. Backs off if no master is
    /// running.
    fn submit(&mut self, now: Duration, masters: &[Rc<Master>]) {
        let running: Vec<usize> =
            (0..masters.len()).filter(|index| masters[*index].running.borrow().is_some()).collect();
        let Some(master) = running.choose(&mut self.rng).copied() else {
            self.back_off(now);
            return;
        };
        let Some(requests) =
            masters[master].running.borrow().as_ref().map(|(requests, _)| Rc::clone(requests))
        else {
            self.back_off(now);
            return;
        };

        let submit = SubmitJobRequest {
            target: Target::new(TargetKind::List, self.minion.name()),
            function: "mine.send".into(),
            arguments: vec![MINE_FUNCTION.into(), self.value.into()],
            keywords: saltern_wire::Map::new(),
            ttl_ms: Some(crate::operator::TTL_MS),
            batch: None,
            subset: None,
            raw_arguments: Vec::new(),
            follow: false,
            returners: Vec::new(),
        };

        let request = self.request;
        let ticket = requests.send(OperatorRequest::Submit {
            submit: Box::new(submit),
            user: request.to_string(),
            request,
        });

        // The ticket identifies the response. The boot count shows later whether the master has
        // restarted in the meantime.
        self.phase = Phase::Submitted {
            requests,
            master,
            boot: masters[master].boots.get(),
            ticket,
            since: now,
        };
    }

    /// Schedules a retry of the submission after a random delay.
    fn back_off(&mut self, now: Duration) {
        self.phase =
            Phase::Backoff { until: now + Duration::from_millis(self.rng.random_range(20..500)) };
    }

    /// Handles a master's response to the submission. A permanent refusal stops this client for the
    /// rest of the run.
    fn handle_response(&mut self, response: OperatorResponse, now: Duration) {
        match response {
            OperatorResponse::Written(_, Some(jid)) => self.phase = Phase::Running { jid },
            OperatorResponse::Failed(failure)
                if failure.code == ApiErrorCode::Conflict
                    || failure.code == ApiErrorCode::Invalid =>
            {
                tracing::error!(%failure, "a mine value was refused for good");
                self.phase = Phase::Idle { until: Duration::MAX };
            }
            // Retry with the same request id, so that an older value can never follow a newer one.
            OperatorResponse::Failed(_)
            | OperatorResponse::Written(_, None)
            | OperatorResponse::Token(_)
            | OperatorResponse::Joined(_)
            | OperatorResponse::Done => self.back_off(now),
        }
    }

    /// Checks whether any master has recorded the job `jid` as done, and if so becomes idle.
    ///
    /// Returns the minion and its value if the job succeeded, and `None` if it failed or is not
    /// done yet.
    fn check_job(
        &mut self,
        jid: JobId,
        now: Duration,
        masters: &[Rc<Master>],
    ) -> Option<(Host, CommittedMineValue)> {
        // Ask each running master whether the job is done, and if so whether it succeeded.
        let mut result = None;
        for master in masters {
            let running = master.running.borrow();
            let Some((_, consensus)) = running.as_ref() else { continue };
            let done = consensus
                .tables()
                .job(&jid)
                .ok()
                .flatten()
                .is_some_and(|record| record.done.is_some());

            if done {
                let returns = consensus.tables().returns(&jid).unwrap_or_default();
                let succeeded = |outcome: &saltern_wire::job::Outcome| {
                    outcome.kind == OutcomeKind::Finished && outcome.success
                };
                result = Some((
                    returns.iter().any(|recorded| succeeded(&recorded.outcome)),
                    consensus.revision(),
                ));
                break;
            }
        }

        // Pause for a random time before the next write.
        let (succeeded, revision) = result?;
        self.phase =
            Phase::Idle { until: now + Duration::from_millis(self.rng.random_range(20..400)) };
        if !succeeded {
            return None;
        }

        let value = self.value;
        let minion = self.minion;
        self.history.note("miner", Op::Mine { minion: minion.name(), value }, revision.0, now);
        Some((minion, CommittedMineValue { value, at: revision }))
    }
}
