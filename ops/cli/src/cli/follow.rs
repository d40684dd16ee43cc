//! Follows one job's events through any master, with failover and a timeout.
//!
//! ```text
//!   next() ─▶ Step         an event arrived and was added to the tally of returns
//!          ─▶ Broken       the stream broke, and the next call tries the next master
//!          ─▶ TimedOut     no new return arrived within the operator's timeout
//!          ─▶ Interrupted  Ctrl-C or SIGTERM arrived
//! ```
//!
//! The timeout restarts with every return. While a batched job still has queued minions, the
//! timeout is one day. The next return may have to wait for a free slot, and the job continues
//! without this client anyway.

use super::progress::{self, RunProgress};
use super::tally::{Tally, TallyUpdate};
use super::{CliError, Session};
use crate::termination::{TerminationSignal, termination_signal};
use saltern_client::sse::Events;
use saltern_wire::JobId;
use saltern_wire::api::{ApiErrorCode, JobEvent};
use std::pin::Pin;
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// The pause before a broken stream is opened again. It prevents a tight loop against a master that
/// closes streams immediately.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

/// The longest time to wait for a job's next return, in seconds (one day).
pub const TIMEOUT_SECONDS_MAX: u64 = 86_400;

/// The result of waiting for the next event of a followed job.
#[derive(Debug)]
pub enum FollowEvent {
    /// The job may have progressed. The tally of its returns is already updated.
    Step(TallyUpdate),
    /// The event stream broke, with this message. The next call tries the next master.
    Broken(String),
    /// No new return arrived within the operator's timeout.
    TimedOut,
    /// A signal such as Ctrl-C arrived. The field is the exit code.
    Interrupted(u8),
}

/// A reader of one job's event stream, with failover between masters, a timeout and signal
/// handling.
pub struct JobFollower {
    path: String,
    /// The open event stream, or `None` if one must be opened.
    events: Option<Events>,
    /// The time to wait for the next return.
    timeout: Duration,
    /// The timer that fires when the wait for the next return has timed out.
    timer: Pin<Box<Sleep>>,
    interrupt: TerminationSignal,
    /// Whether the last stream broke, so that the next attempt must pause first.
    broke: bool,
    /// The display of the progress of state runs, if enabled.
    progress: Option<RunProgress>,
}

impl JobFollower {
    /// Creates a follower for job `jid` that times out after `timeout` without a new return. Also
    /// installs the handlers for Ctrl-C and other termination signals.
    pub fn new(jid: JobId, timeout: Duration) -> Self {
        Self {
            path: format!("/v1/jobs/{jid}/events"),
            events: None,
            timeout,
            timer: Box::pin(sleep(timeout)),
            interrupt: termination_signal(),
            broke: false,
            progress: None,
        }
    }

    /// Enables printing the progress of state runs while no return arrives. The follower then keeps
    /// waiting for as long as a connected minion is running states.
    pub fn show_progress(&mut self) {
        self.progress = Some(RunProgress::default());
    }

    /// Restarts the timeout for the next return.
    pub fn restart_timeout(&mut self) {
        self.timer = Box::pin(sleep(self.timeout));
    }

    /// Waits for the job's next event and adds it to `tally`, the record of the job's returns.
    /// Opens the event stream first if necessary. A timeout, a broken stream and a signal are
    /// returned as values.
    ///
    /// Fails if the caller lacks permission to follow the job, or if showing the progress fails.
    pub async fn next(
        &mut self,
        tally: &mut Tally,
        session: &mut Session,
    ) -> Result<FollowEvent, CliError> {
        let Self { path, events, timer, interrupt, broke, .. } = self;

        // After a broken stream, pause before reconnecting.
        if *broke {
            tokio::select! {
                () = sleep(RECONNECT_PAUSE) => *broke = false,
                () = &mut *timer => return Ok(FollowEvent::TimedOut),
                code = &mut *interrupt => return Ok(FollowEvent::Interrupted(code)),
            }
            return Box::pin(self.next(tally, session)).await;
        }

        // Open the stream if necessary. Only a permission error is fatal.
        let stream = match events {
            Some(stream) => stream,
            None => {
                let opened = tokio::select! {
                    opened = session.client.events(path, "", None) => {
                        opened.map_err(CliError::from)
                    }
                    () = &mut *timer => return Ok(FollowEvent::TimedOut),
                    code = &mut *interrupt => return Ok(FollowEvent::Interrupted(code)),
                };

                match opened {
                    Ok(stream) => events.insert(stream),
                    Err(error)
                        if matches!(
                            error.api_error_code(),
                            Some(ApiErrorCode::Denied | ApiErrorCode::Forbidden)
                        ) =>
                    {
                        return Err(error);
                    }
                    Err(error) => return Ok(self.handle_broken_stream(error.to_string(), session)),
                }
            }
        };

        // Wait for an event. While none arrives, show the progress periodically if that is enabled.
        let event = tokio::select! {
            event = stream.next() => event,
            () = sleep(progress::POLL_INTERVAL), if self.progress.is_some() => {
                return self.poll_progress(tally, session).await;
            }
            () = &mut *timer => return Ok(FollowEvent::TimedOut),
            code = &mut *interrupt => return Ok(FollowEvent::Interrupted(code)),
        };

        let event = match event {
            Ok(event) => event,
            Err(error) => return Ok(self.handle_broken_stream(error.to_string(), session)),
        };
        match serde_json::from_str::<JobEvent>(&event.data) {
            Ok(event) => Ok(FollowEvent::Step(self.apply_event(event, tally))),
            Err(error) => Ok(self.handle_broken_stream(
                format!("the master sent a malformed event: {error}"),
                session,
            )),
        }
    }

    /// Prints which Salt states the job's minions are running. If any minion is still running
    /// states, restarts the timeout for the next return.
    ///
    /// A batched job with queued minions has a longer timeout, which is not restarted.
    async fn poll_progress(
        &mut self,
        tally: &Tally,
        session: &mut Session,
    ) -> Result<FollowEvent, CliError> {
        let is_running = tokio::select! {
            shown = self.progress.get_or_insert_default().show(tally.jid, session) => shown?,
            code = &mut self.interrupt => return Ok(FollowEvent::Interrupted(code)),
        };
        if is_running && !tally.has_queued_minions() {
            self.restart_timeout();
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

    /// Adds `event` to `tally`, the record of the job's returns, and adjusts the timeout for the
    /// next return. Returns what the event changed.
    fn apply_event(&mut self, event: JobEvent, tally: &mut Tally) -> TallyUpdate {
        let update = tally.handle_event(event);
        match &update {
            TallyUpdate::Returned(_) if !tally.has_queued_minions() => self.restart_timeout(),
            TallyUpdate::Batch(batch) => {
                // While minions are queued, the next return may have to wait long for a free slot.
                let has_queued_minions = batch.held > 0 && !batch.status.paused;
                let timeout = if has_queued_minions {
                    Duration::from_secs(TIMEOUT_SECONDS_MAX)
                } else {
                    self.timeout
                };
                self.timer = Box::pin(sleep(timeout));
            }
            TallyUpdate::Returned(_)
            | TallyUpdate::GivenUp(_)
            | TallyUpdate::Ignored
            | TallyUpdate::Done => {}
        }

        update
    }
}
