//! The simulated operator of the reactor. It defines the rules, sends events, and pauses a rule now
//! and then.
//!
//! A paused rule falls behind, so the leader that resumes it has to read events from before its own
//! restart or snapshot. Each request is retried under one id until it succeeds.

use crate::history::History;
use crate::machine::Master;
use crate::plan::Host;
use crate::reactor::{SEND_PAUSE_MS, record_acknowledgement, record_attempt, rules};
use crate::requests::{OperatorRequest, OperatorResponse, RequestQueue, Ticket};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use saltern_model::automation::AutomationId;
use saltern_wire::RequestId;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The operator's name in the history.
const NAME: &str = "reactor-operator";

/// The time to wait for a master's reply before retrying. It is short, so that a master that is cut
/// off does not silence the operator for the whole fault, and so that retries overlap.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause before a failed request is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The probability that the operator pauses a rule instead of sending an event, if none is paused.
const PAUSE_PROBABILITY: f64 = 0.5;

/// The probability that the operator resumes the paused rule instead of sending an event. It is
/// low, so that most pauses last for several faults.
const RESUME_PROBABILITY: f64 = 0.1;

/// A request that has not succeeded yet.
struct Task {
    request: OperatorRequest,
    /// The name of the event that the request sends, if any, and the minion that its tag names.
    event: Option<(String, Host)>,
}

/// A simulated operator who works through a queue of requests, one at a time.
pub struct ReactorClient {
    rng: ChaCha8Rng,
    history: History,
    minions: u8,
    tasks: VecDeque<Task>,
    /// The queue and the ticket of the first task's current attempt.
    attempt: Option<(Rc<RequestQueue>, Ticket)>,
    /// The time at which the next attempt is due. It ends an attempt that is still in progress.
    next_at: Duration,
    /// The rule that is paused, or will be once all tasks are done.
    paused: Option<AutomationId>,
    /// Whether the operator still pauses rules.
    may_pause: bool,
    events_sent: u64,
}

impl ReactorClient {
    /// Creates an operator for a cluster with this number of `minions`.
    pub fn new(rng: ChaCha8Rng, minions: u8, history: History) -> Self {
        Self {
            rng,
            history,
            minions,
            tasks: VecDeque::new(),
            attempt: None,
            next_at: Duration::ZERO,
            paused: None,
            may_pause: true,
            events_sent: 0,
        }
    }

    /// Queues the pushes of the reaction files and of the rules.
    pub fn define_rules(&mut self) {
        let request = RequestId::from_bytes(self.rng.random());
        let push_rules = OperatorRequest::PushConfig { config: rules::config(), request };
        for request in [OperatorRequest::PushReactions, push_rules] {
            self.tasks.push_back(Task { request, event: None });
        }
    }

    /// Makes the operator resume the paused rule with its next request, and pause no more rules.
    pub fn stop_pausing(&mut self) {
        self.may_pause = false;
    }

    /// Queues a request that pauses or resumes `rule`. The operator does not undo it by itself.
    pub fn set_paused(&mut self, rule: AutomationId, paused: bool) {
        let request = RequestId::from_bytes(self.rng.random());
        let request = OperatorRequest::SetPaused { rule, paused, request };
        self.tasks.push_back(Task { request, event: None });
    }

    /// Returns whether every request has succeeded and the operator has no rule left to resume.
    pub fn is_idle(&self) -> bool {
        self.tasks.is_empty() && self.paused.is_none()
    }

    /// Advances the operator to the time `now`. Unless `is_active` is true, it only finishes its
    /// requests and resumes the paused rule.
    pub fn poll(&mut self, now: Duration, masters: &[Rc<Master>], is_active: bool) {
        let response =
            self.attempt.as_ref().and_then(|(queue, ticket)| queue.take_response(*ticket));
        if let Some(response) = response {
            self.handle_response(&response, now);
        }
        if now < self.next_at {
            return;
        }

        if self.tasks.is_empty() {
            let task = self.next_task(now, is_active);
            self.tasks.extend(task);
        }

        // Send the first task to a random master. If that is down, the next step tries another.
        let Some(task) = self.tasks.front() else { return };
        let running =
            masters.choose(&mut self.rng).and_then(|master| master.running.borrow().clone());
        if let Some((queue, _)) = running {
            let ticket = queue.send(task.request.clone());
            self.attempt = Some((queue, ticket));
            self.next_at = now + REPLY_TIMEOUT;
        }
    }

    /// Ends the current attempt, and also its task if the attempt succeeded.
    fn handle_response(&mut self, response: &OperatorResponse, now: Duration) {
        self.attempt = None;
        if let OperatorResponse::Failed(failure) = response {
            tracing::info!(%failure, "a request to the reactor failed");
            self.next_at = now + RETRY_PAUSE;
            return;
        }

        if let Some((event, minion)) = self.tasks.pop_front().and_then(|task| task.event) {
            record_acknowledgement(&self.history, NAME, &event, minion, now);
        }
        self.next_at = now + Duration::from_millis(self.rng.random_range(SEND_PAUSE_MS));
    }

    /// Chooses the next request, or returns `None` if there is nothing left to do.
    fn next_task(&mut self, now: Duration, is_active: bool) -> Option<Task> {
        if !is_active && self.paused.is_none() {
            return None;
        }

        let request = RequestId::from_bytes(self.rng.random());
        let toggles = if self.paused.is_some() { RESUME_PROBABILITY } else { PAUSE_PROBABILITY };
        let must_resume = self.paused.is_some() && !(is_active && self.may_pause);
        if must_resume || (self.may_pause && self.rng.random_bool(toggles)) {
            let (rule, paused) = match self.paused.take() {
                Some(rule) => (rule, false),
                None => (AutomationId((*rules::RULES.choose(&mut self.rng)?).into()), true),
            };
            self.paused = paused.then(|| rule.clone());
            let request = OperatorRequest::SetPaused { rule, paused, request };
            return Some(Task { request, event: None });
        }

        self.events_sent += 1;
        let event = format!("operator-{}", self.events_sent);
        let minion = Host::Minion(self.rng.random_range(1..=self.minions));
        record_attempt(&self.history, NAME, &event, minion, now);

        let request = OperatorRequest::SendEvent { tag: rules::tag(&event, minion), request };
        Some(Task { request, event: Some((event, minion)) })
    }
}
