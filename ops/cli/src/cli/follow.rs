//! Follows one job's events through any master, with failover and a timeout.
//!
//! ```text
//!   next() ─▶ Step         an event arrived and was added to the tally of returns
//!          ─▶ Broken       the stream broke, and the next call tries the next master
//!          ─▶ TimedOut     no minion is worth waiting for any longer
//!          ─▶ Interrupted  Ctrl-C or SIGTERM arrived
//! ```
//!
//! While no return arrives, the follower asks a master what the minions are doing. From that,
//! [`Wait`] decides how long to wait and what to tell the operator.

use super::tally::{Tally, TallyUpdate};
use super::{CliError, Session};
use crate::termination::{TerminationSignal, termination_signal};
use saltern_api_types::endpoints::{Endpoint, ShowJob, StreamJobEvents};
use saltern_api_types::query::ReturnsQuery;
use saltern_api_types::waiting::{POLL_INTERVAL, Wait};
use saltern_api_types::{Answer, ApiErrorCode, JobEvent, JobView};
use saltern_client::sse::EventStream;
use saltern_system::clock::SystemClock;
use saltern_wire::Ordinal;
use saltern_wire::io::Clock;
use std::time::Duration;
use tokio::time::sleep;

/// The pause before a broken stream is opened again. It prevents a tight loop against a master that
/// closes streams immediately.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

/// The longest time to wait for a job's next return, in seconds (one day).
pub const TIMEOUT_SECONDS_MAX: u64 = 86_400;

/// The option `--timeout` of the commands that wait for a job.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct TimeoutOption {
    /// Stop waiting after this long without a new return, unless a minion is still running the job
    /// [default: 15s]
    #[arg(short, long, value_name = "DURATION", value_parser = parse_timeout)]
    pub timeout: Option<Duration>,
}

impl TimeoutOption {
    /// Returns the value of `--timeout`, or its default.
    pub fn or_default(self) -> Duration {
        self.timeout.unwrap_or(Duration::from_secs(15))
    }
}

/// Parses the value of `--timeout`.
fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = saltern_wire::duration::parse(text).map_err(|error| error.to_string())?;
    if !(1..=TIMEOUT_SECONDS_MAX).contains(&timeout.as_secs()) {
        return Err("the timeout must be between 1s and 1d".into());
    }
    Ok(timeout)
}

/// The result of waiting for the next event of a followed job.
#[derive(Debug)]
pub enum FollowEvent {
    /// The job may have progressed. The tally of its returns is already updated.
    Step(TallyUpdate),
    /// The event stream broke, with this message. The next call tries the next master.
    Broken(String),
    /// No minion is worth waiting for any longer, or no master has responded for the operator's
    /// timeout.
    TimedOut,
    /// A signal such as Ctrl-C arrived. The field is the exit code.
    Interrupted(u8),
}

/// A reader of one job's event stream, with failover between masters, a timeout and signal
/// handling.
pub struct JobFollower {
    /// The open event stream, or `None` if one must be opened.
    events: Option<EventStream<JobEvent>>,
    wait: Wait,
    /// The clock whose monotonic time starts with the wait.
    clock: SystemClock,
    /// The time of the last return.
    last_return: Duration,
    /// The time at which a master is next asked about the job.
    next_poll: Duration,
    interrupt: TerminationSignal,
    /// Whether the last stream broke, so that the next attempt must pause first.
    broke: bool,
}

impl JobFollower {
    /// Creates a follower for the job of `tally`, with the operator's `timeout`. Also installs the
    /// handlers for Ctrl-C and other termination signals.
    pub fn new(tally: &Tally, timeout: Duration) -> Self {
        Self {
            events: None,
            wait: Wait::new(tally.jid, &tally.function, timeout),
            clock: SystemClock::new(),
            last_return: Duration::ZERO,
            next_poll: POLL_INTERVAL,
            interrupt: termination_signal(),
            broke: false,
        }
    }

    /// Enables a message for each state that a minion reaches while no return arrives.
    pub fn show_progress(&mut self) {
        self.wait.shows_states = true;
    }

    /// Waits for the job's next event and adds it to `tally`, the record of the job's returns.
    /// Opens the event stream first if necessary. A timeout, a broken stream and a signal are
    /// returned as values.
    ///
    /// Fails if the caller lacks permission to follow the job, or if a message cannot be written.
    pub async fn next(
        &mut self,
        tally: &mut Tally,
        session: &mut Session,
    ) -> Result<FollowEvent, CliError> {
        // After a broken stream, pause before reconnecting.
        if self.broke {
            tokio::select! {
                () = sleep(RECONNECT_PAUSE) => self.broke = false,
                code = &mut self.interrupt => return Ok(FollowEvent::Interrupted(code)),
            }
        }

        let until_deadline = self.wait.deadline().saturating_sub(self.now());
        let until_poll = self.next_poll.saturating_sub(self.now()).min(until_deadline);
        if until_poll.is_zero() {
            return self.poll(tally, session).await;
        }

        // Open the stream if necessary. Only a permission error is fatal.
        let Some(stream) = &mut self.events else {
            let opened = tokio::select! {
                opened = session.client.events(StreamJobEvents { jid: tally.jid }, None) => {
                    opened.map_err(CliError::from)
                }
                () = sleep(until_deadline) => return Ok(FollowEvent::Step(TallyUpdate::Ignored)),
                code = &mut self.interrupt => return Ok(FollowEvent::Interrupted(code)),
            };

            return match opened {
                Ok(stream) => {
                    self.events = Some(stream);
                    Ok(FollowEvent::Step(TallyUpdate::Ignored))
                }
                Err(error) if is_permission_error(&error) => Err(error),
                Err(error) => Ok(self.handle_broken_stream(error.to_string(), session)),
            };
        };

        let event = tokio::select! {
            event = stream.next() => event,
            () = sleep(until_poll) => return Ok(FollowEvent::Step(TallyUpdate::Ignored)),
            code = &mut self.interrupt => return Ok(FollowEvent::Interrupted(code)),
        };

        let event = match event {
            Ok(event) => event,
            Err(error) => return Ok(self.handle_broken_stream(error.to_string(), session)),
        };
        match event.decode() {
            Ok(event) => Ok(FollowEvent::Step(self.apply_event(event, tally))),
            Err(error) => Ok(self.handle_broken_stream(
                format!("the master sent a malformed event: {error}"),
                session,
            )),
        }
    }

    /// Returns the time since the wait began.
    fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Asks a master what the job's minions are doing, and prints what has changed. Returns
    /// `TimedOut` if that gives no reason to wait any longer.
    async fn poll(
        &mut self,
        tally: &Tally,
        session: &mut Session,
    ) -> Result<FollowEvent, CliError> {
        // No return has a higher ordinal, so the response contains only the missing minions.
        let query = ReturnsQuery { after: Some(Ordinal(u32::MAX)) };
        let call = ShowJob { jid: tally.jid }.query(&query);
        let response: Result<Answer<JobView>, CliError> = tokio::select! {
            response = session.client.send(call) => response.map_err(CliError::from),
            code = &mut self.interrupt => return Ok(FollowEvent::Interrupted(code)),
        };

        let now = self.now();
        self.next_poll = now + POLL_INTERVAL;
        let messages = match response {
            // A master without a quorum learns of no more returns, so try the next one.
            Ok(Answer { stale_ms: Some(_), .. }) => {
                session.client.skip_current_server();
                self.events = None;
                Vec::from_iter(self.wait.handle_lost_masters(now))
            }
            Ok(Answer { value: view, .. }) => {
                self.wait.handle_keywords(&view.summary.keywords);
                let batch = view.summary.batch.as_ref();
                self.wait.handle_missing(&view.missing, batch, self.last_return, now)
            }
            Err(error) if is_permission_error(&error) => return Err(error),
            // The master has not applied the job's entry yet.
            Err(error) if error.api_error_code() == Some(ApiErrorCode::NotFound) => Vec::new(),
            Err(_) => Vec::from_iter(self.wait.handle_lost_masters(now)),
        };

        for message in &messages {
            session.screen.note(message)?;
        }

        if now >= self.wait.deadline() {
            return Ok(FollowEvent::TimedOut);
        }
        Ok(FollowEvent::Step(TallyUpdate::Ignored))
    }

    /// Drops the current stream, which failed with `cause`, and makes the next call try the next
    /// master. Returns the event that reports this.
    fn handle_broken_stream(&mut self, cause: String, session: &mut Session) -> FollowEvent {
        let cause = format!(
            "cannot follow the job on {}: {cause}; trying the next master",
            session.client.server()
        );
        session.client.skip_current_server();
        self.events = None;
        self.broke = true;
        FollowEvent::Broken(cause)
    }

    /// Adds `event` to `tally`, the record of the job's returns. A return restarts the timeout.
    /// Returns what the event changed.
    fn apply_event(&mut self, event: JobEvent, tally: &mut Tally) -> TallyUpdate {
        let update = tally.handle_event(event);
        if matches!(update, TallyUpdate::Returned(_)) {
            self.last_return = self.now();
            self.next_poll = self.last_return + POLL_INTERVAL;
            self.wait.handle_return(self.last_return);
        }
        update
    }
}

/// Returns whether a master has refused the caller's token or its permissions.
fn is_permission_error(error: &CliError) -> bool {
    matches!(error.api_error_code(), Some(ApiErrorCode::Denied | ApiErrorCode::Forbidden))
}
