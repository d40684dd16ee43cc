//! The simulated operators, who accept and reject keys and submit jobs.
//!
//! Each operator has one operation in progress at a time. It sends the request to a random running
//! master, and retries with the same request id until the outcome is known. In some clusters an
//! operator occasionally sends the same request to two masters at once.

use crate::history::{History, NEVER, Op, Operation, nanos};
use crate::machine::Master;
use crate::requests::{OperatorRequest, OperatorResponse, RequestQueue, Ticket};
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use rand_chacha::ChaCha8Rng;
use saltern_api_types::{ApiErrorCode, SubmitJobRequest};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::cast;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, LogIndex, MinionId, RequestId};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// The time to wait for a master's reply before retrying. It is longer than a proposal takes with
/// all its retries.
const REPLY_TIMEOUT: Duration = Duration::from_secs(25);

/// The time to live of most jobs, in milliseconds. It is longer than any simulation. It also
/// exceeds the largest error of the first master's clock, because logical time can jump by that
/// much when other masters' clocks take over after a downtime.
pub const TTL_MS: u64 = 24 * 3_600_000;

/// The range of the time to live of the remaining jobs, in milliseconds. Some faults last longer,
/// so these jobs can expire.
const TTL_MS_SHORT: std::ops::Range<u64> = 500..3_000;

/// The duration, in seconds, of a job that still runs when its slot in a batch would have expired.
/// It exceeds [`TTL_MS_SHORT`] plus the ten seconds for which a slot is reserved beyond its time to
/// live.
const OUTLASTS_SLOT_SECONDS: f64 = 15.0;

/// The probability that a request is also sent to a second master, if the workload enables this.
const DUPLICATE_PROBABILITY: f64 = 0.3;

/// An operation that an operator has begun, over all attempts to carry it out.
#[derive(Debug, Clone)]
struct PendingOperation {
    request: RequestId,
    /// The request that each attempt sends to a master.
    message: OperatorRequest,
    /// The entry for the history. For a submission, the job id is filled in from the reply.
    op: Op,
    begun: Duration,
    /// Whether an attempt may have taken effect without the operator receiving the reply.
    may_have_applied: bool,
}

/// The progress of an operator's current operation.
enum Phase {
    /// No operation is in progress. The next one is due at `until`.
    Idle { until: Duration },
    /// The request was sent at time `since` to the master with index `master`, which had then
    /// booted `boot` times. The reply is outstanding, and `ticket` identifies it in `requests`.
    AwaitingReply {
        operation: Box<PendingOperation>,
        requests: Rc<RequestQueue>,
        master: usize,
        boot: u64,
        ticket: Ticket,
        since: Duration,
    },
    /// An attempt failed, and the request is sent again at `until`.
    Backoff { operation: Box<PendingOperation>, until: Duration },
}

/// A copy of a request that was sent to a second master at the same time. Its reply must be
/// consistent with the first master's reply.
struct DuplicateRequest {
    operation: PendingOperation,
    requests: Rc<RequestQueue>,
    ticket: Ticket,
}

/// A simulated operator, who accepts or rejects minion keys and submits random jobs, one operation
/// at a time.
pub struct Operator {
    name: String,
    rng: ChaCha8Rng,
    phase: Phase,
    duplicates: Vec<DuplicateRequest>,
    /// The minion keys to decide on before any job is submitted. `true` accepts the key and `false`
    /// rejects it.
    keys: Vec<(MinionId, bool)>,
    workload: OperatorWorkload,
    history: History,
}

/// The kinds of jobs and requests that the simulated operators generate.
#[derive(Debug, Clone)]
pub struct OperatorWorkload {
    /// The minions that jobs may target.
    pub minions: Vec<String>,
    /// Whether some jobs are batches.
    pub batches: bool,
    /// Whether most jobs are batches in which a minion's slot (its permission to run) times out
    /// before some of the jobs finish.
    pub short_slots: bool,
    /// Whether a request is occasionally sent to two masters at once.
    pub duplicates_requests: bool,
    /// Whether jobs with side effects run `state.apply` instead of `test.sleep`.
    pub applies_states: bool,
}

impl Operator {
    /// Creates the operator `operator-<number>`. It first accepts (`true`) or rejects (`false`)
    /// each of the minion keys in `keys`, and then submits jobs according to `workload`.
    pub fn new(
        number: usize,
        rng: ChaCha8Rng,
        keys: Vec<(MinionId, bool)>,
        workload: OperatorWorkload,
        history: History,
    ) -> Self {
        let phase = Phase::Idle { until: Duration::ZERO };
        Self {
            name: format!("operator-{number}"),
            rng,
            phase,
            duplicates: Vec::new(),
            keys,
            workload,
            history,
        }
    }

    /// Returns whether the operator has no operation in progress and no minion key left to accept
    /// or reject.
    pub fn is_idle(&self) -> bool {
        self.keys.is_empty() && matches!(self.phase, Phase::Idle { .. })
    }

    /// Queues the rejection of `minion`'s key. The operator sends it after its current operation.
    pub fn reject(&mut self, minion: MinionId) {
        self.keys.push((minion, false));
    }

    /// Advances the operator to the time `now`: handles replies, retries, and begins the next
    /// operation if it is due. New jobs are submitted only while `submitting` is true.
    pub fn poll(&mut self, now: Duration, masters: &[Rc<Master>], submitting: bool) {
        self.poll_duplicates(now);

        // Take the phase out to move its fields. The idle phase that replaces it is only a
        // placeholder.
        self.phase = match std::mem::replace(&mut self.phase, Phase::Idle { until: now }) {
            Phase::Idle { until } if now < until => Phase::Idle { until },
            Phase::Idle { until } => match self.next_operation(now, submitting) {
                Some(operation) => self.send_request(operation, now, masters),
                None => Phase::Idle { until },
            },
            Phase::Backoff { operation, until } if now < until => {
                Phase::Backoff { operation, until }
            }
            Phase::Backoff { operation, .. } => self.send_request(operation, now, masters),
            Phase::AwaitingReply { mut operation, requests, master, boot, ticket, since } => {
                match requests.take_response(ticket) {
                    Some(response) => self.handle_response(operation, response, now),
                    // The master has restarted or is too slow, so the outcome is unknown.
                    None if masters[master].boots.get() != boot
                        || now.saturating_sub(since) > REPLY_TIMEOUT =>
                    {
                        operation.may_have_applied = true;
                        self.back_off(operation, now)
                    }
                    None => {
                        Phase::AwaitingReply { operation, requests, master, boot, ticket, since }
                    }
                }
            }
        };
    }

    /// Stops the operator at the end of the simulation. An operation still in progress is recorded
    /// with an unknown outcome.
    pub fn give_up(&mut self) {
        let phase = std::mem::replace(&mut self.phase, Phase::Idle { until: Duration::MAX });
        if let Phase::AwaitingReply { operation, .. } | Phase::Backoff { operation, .. } = phase {
            self.record(*operation, false, LogIndex(0), NEVER);
        }
    }

    /// Chooses the next operation: accepting or rejecting a minion key, or else submitting a random
    /// job. Returns `None` if no key is left and `submitting` is false.
    fn next_operation(&mut self, now: Duration, submitting: bool) -> Option<Box<PendingOperation>> {
        let random_request_id = |rng: &mut ChaCha8Rng| {
            let mut bytes = [0; 16];
            rng.fill_bytes(&mut bytes);
            RequestId::from_bytes(bytes)
        };

        // Key decisions come before jobs.
        if let Some((minion, accepts)) = self.keys.last().cloned() {
            let request = random_request_id(&mut self.rng);
            let name = minion.to_string();
            let (message, op) = if accepts {
                (OperatorRequest::AcceptKey { minion, request }, Op::Accept { minion: name })
            } else {
                (OperatorRequest::RejectKey { minion, request }, Op::Reject { minion: name })
            };
            return Some(Box::new(PendingOperation {
                request,
                message,
                op,
                begun: now,
                may_have_applied: false,
            }));
        }

        if !submitting {
            return None;
        }

        // Draw the job's targets, kind, duration and time to live. A pure job has no side effects,
        // so it is safe to run twice.
        let request = random_request_id(&mut self.rng);
        let all = &self.workload.minions;
        let count = self.rng.random_range(1..=all.len());
        let minions: BTreeSet<String> = all.sample(&mut self.rng, count).cloned().collect();
        let expression = minions.iter().cloned().collect::<Vec<_>>().join(",");
        let pure = self.rng.random_bool(0.25);
        let seconds = f64::from(self.rng.random_range(0..1_500_u32)) / 1_000.0;
        let ttl_ms =
            if self.rng.random_bool(0.1) { self.rng.random_range(TTL_MS_SHORT) } else { TTL_MS };

        // Some jobs are batches.
        let is_batch = self.workload.batches
            && self.rng.random_bool(if self.workload.short_slots { 0.9 } else { 0.2 });
        let batch = is_batch.then(|| {
            let size_max = if self.workload.short_slots { 2 } else { 3 };
            let size = BatchSize::Minions(self.rng.random_range(1..=size_max));
            let wait_ms = self.rng.random_range(0..100);
            Batch { size, wait_ms, failhard: false, minions_min: 0 }
        });

        // The minions of a batch run one after another, so the job is made shorter. A slot is a
        // minion's turn in the batch. With `short_slots`, slots time out quickly, and many jobs
        // outlast them on purpose.
        let (ttl_ms, seconds) = match (is_batch, self.workload.short_slots) {
            (false, _) => (ttl_ms, seconds),
            (true, false) => (TTL_MS, seconds / 10.0),
            (true, true) => {
                let seconds =
                    if self.rng.random_bool(0.6) { OUTLASTS_SLOT_SECONDS } else { seconds };
                (self.rng.random_range(TTL_MS_SHORT), seconds)
            }
        };

        let (function, argument) = match (pure, self.workload.applies_states) {
            (true, _) => ("test.echo", "here".into()),
            (false, true) => ("state.apply", crate::state_runs::SLS.into()),
            (false, false) => ("test.sleep", seconds.into()),
        };

        let submit = SubmitJobRequest {
            target: Target::new(TargetKind::List, expression),
            function: function.into(),
            arguments: vec![argument],
            keywords: saltern_wire::Map::new(),
            ttl_ms: Some(ttl_ms),
            batch,
            subset: None,
            raw_arguments: Vec::new(),
            follow: false,
            returners: Vec::new(),
        };

        let message = OperatorRequest::Submit {
            submit: Box::new(submit),
            user: request.to_string(),
            request,
        };
        let op = Op::Submit { request: request.to_string(), minions, jid: None };
        Some(Box::new(PendingOperation {
            request,
            message,
            op,
            begun: now,
            may_have_applied: false,
        }))
    }

    /// Sends the operation's request to a random running master, and returns the next phase. Backs
    /// off if no master is running.
    fn send_request(
        &mut self,
        mut operation: Box<PendingOperation>,
        now: Duration,
        masters: &[Rc<Master>],
    ) -> Phase {
        let running: Vec<usize> =
            (0..masters.len()).filter(|index| masters[*index].running.borrow().is_some()).collect();
        let Some(master) = running.choose(&mut self.rng).copied() else {
            return self.back_off(operation, now);
        };
        let Some(requests) =
            masters[master].running.borrow().as_ref().map(|(requests, _)| Rc::clone(requests))
        else {
            return self.back_off(operation, now);
        };

        self.maybe_send_duplicate(&mut operation, master, &running, masters);
        let ticket = requests.send(operation.message.clone());
        let boot = masters[master].boots.get();
        Phase::AwaitingReply { operation, requests, master, boot, ticket, since: now }
    }

    /// Sometimes sends the same request to a running master other than `first`. The operation may
    /// then take effect even if the first master refuses it.
    fn maybe_send_duplicate(
        &mut self,
        operation: &mut PendingOperation,
        first: usize,
        running: &[usize],
        masters: &[Rc<Master>],
    ) {
        if !self.workload.duplicates_requests || !self.rng.random_bool(DUPLICATE_PROBABILITY) {
            return;
        }

        let others: Vec<usize> = running.iter().copied().filter(|index| *index != first).collect();
        let other = others
            .choose(&mut self.rng)
            .and_then(|index| Some(Rc::clone(&masters[*index].running.borrow().as_ref()?.0)));
        let Some(requests) = other else { return };
        operation.may_have_applied = true;
        let ticket = requests.send(operation.message.clone());
        self.duplicates.push(DuplicateRequest { operation: operation.clone(), requests, ticket });
    }

    /// Records the successful replies to duplicate requests in the history. Other replies are
    /// ignored, because the first master's reply determines the outcome.
    fn poll_duplicates(&mut self, now: Duration) {
        let ended = cast::saturating::<i64>(nanos(now));
        for DuplicateRequest { operation, requests, ticket } in std::mem::take(&mut self.duplicates)
        {
            match requests.take_response(ticket) {
                Some(OperatorResponse::Written(revision, job)) => {
                    self.record(with_job_id(operation, job), true, revision, ended)
                }
                Some(
                    OperatorResponse::Token(_)
                    | OperatorResponse::Joined(_)
                    | OperatorResponse::Done
                    | OperatorResponse::Failed(_),
                ) => {}
                // A crashed master never answers.
                None if now.saturating_sub(operation.begun) > REPLY_TIMEOUT => {}
                None => self.duplicates.push(DuplicateRequest { operation, requests, ticket }),
            }
        }
    }

    /// Returns the phase in which the operation is retried after a random delay.
    fn back_off(&mut self, operation: Box<PendingOperation>, now: Duration) -> Phase {
        let until = now + Duration::from_millis(self.rng.random_range(20..500));
        Phase::Backoff { operation, until }
    }

    /// Handles a master's response, and returns the next phase. The operation is either retried, or
    /// recorded in the history as finished.
    fn handle_response(
        &mut self,
        mut operation: Box<PendingOperation>,
        response: OperatorResponse,
        now: Duration,
    ) -> Phase {
        let ended = cast::saturating::<i64>(nanos(now));
        match response {
            OperatorResponse::Written(revision, job) => {
                if matches!(operation.op, Op::Accept { .. } | Op::Reject { .. }) {
                    self.keys.pop();
                }
                self.record(with_job_id(*operation, job), /* ok */ true, revision, ended);
            }

            // These responses answer only membership requests, which an operator never sends.
            OperatorResponse::Token(_) | OperatorResponse::Joined(_) | OperatorResponse::Done => {}
            OperatorResponse::Failed(failure) => match failure.code {
                // The write may have been committed, so retry with the same request id.
                ApiErrorCode::Unknown => {
                    operation.may_have_applied = true;
                    return self.back_off(operation, now);
                }
                // Nothing was written. One submission in ten is abandoned as a definite failure.
                ApiErrorCode::NoQuorum | ApiErrorCode::Busy
                    if !operation.may_have_applied && self.may_give_up(&operation) =>
                {
                    self.record(*operation, /* ok */ false, LogIndex(0), ended);
                }
                // Retry. A master that has just restarted may not have the minions or their keys
                // yet.
                ApiErrorCode::NoQuorum
                | ApiErrorCode::Busy
                | ApiErrorCode::NotFound
                | ApiErrorCode::NoMatch => {
                    return self.back_off(operation, now);
                }

                // The refusal is permanent. If an earlier attempt may have taken effect, the end
                // time `NEVER` records the outcome as unknown.
                ApiErrorCode::Invalid
                | ApiErrorCode::Denied
                | ApiErrorCode::Forbidden
                | ApiErrorCode::Conflict
                | ApiErrorCode::Unavailable
                | ApiErrorCode::Internal => {
                    tracing::error!(
                        operator = self.name,
                        request = %operation.request,
                        %failure,
                        "refused for good"
                    );
                    let ended = if operation.may_have_applied { NEVER } else { ended };
                    self.record(*operation, /* ok */ false, LogIndex(0), ended);
                }
            },
        }

        Phase::Idle { until: now + Duration::from_millis(self.rng.random_range(20..600)) }
    }

    /// Decides at random whether to abandon a failed operation. Only job submissions are abandoned,
    /// because nothing can happen until the keys are accepted.
    fn may_give_up(&mut self, operation: &PendingOperation) -> bool {
        matches!(operation.op, Op::Submit { .. }) && self.rng.random_bool(0.1)
    }

    /// Appends the operation to the history. `ok` is whether it was acknowledged, and `revision` is
    /// then its log index. `ended_ns` is [`NEVER`] if its outcome is unknown.
    fn record(&self, operation: PendingOperation, ok: bool, revision: LogIndex, ended_ns: i64) {
        self.history.push(Operation {
            process: self.name.clone(),
            op: operation.op,
            ok,
            revision: revision.0,
            begun_ns: nanos(operation.begun),
            ended_ns,
        });
    }
}

/// Fills in the id of the job that a submission created. Other operations are returned unchanged.
fn with_job_id(mut operation: PendingOperation, job: Option<JobId>) -> PendingOperation {
    if let Op::Submit { jid, .. } = &mut operation.op {
        *jid = job.map(|job| job.to_string());
    }
    operation
}
