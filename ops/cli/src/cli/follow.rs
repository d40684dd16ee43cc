//! Follows one job's events through any master, with failover and a timeout.
//!
//! ```text
//!   next() ─▶ Step      something was told, and the tally has it
//!          ─▶ Broken    the stream broke off; the next call asks the next master
//!          ─▶ Quiet     nothing new for as long as the operator wants to wait
//!          ─▶ Interrupted   Ctrl-C or SIGTERM
//! ```
//!
//! **Invariant.** The timeout restarts with every return. While a batch has turns to come it is a
//! day: the next return may be a turn away, and the job goes on without this client.

use super::progress::{self, RunProgress};
use super::tally::{Step, Tally};
use super::{CliError, Session};
use crate::ending::{AskedToEnd, asked_to_end};
use saltern_client::sse::Events;
use saltern_wire::JobId;
use saltern_wire::api::{ApiErrorCode, JobEvent};
use std::pin::Pin;
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// Pause before a stream is opened again: a master that ends streams at once must not be asked in a
/// tight loop.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

/// Longest patience, in seconds: a day.
pub const PATIENCE_S_MAX: u64 = 86_400;

/// What came next.
#[derive(Debug)]
pub enum Happened {
    /// The job went on, and the tally knows it.
    Step(Step),
    /// A master broke off, for this reason; the next one is asked.
    Broken(String),
    /// Nothing new came for as long as the operator wants to wait.
    Quiet,
    /// Ctrl-C or SIGTERM: the code to end with.
    Interrupted(u8),
}

/// One job as it is followed.
pub struct Follow {
    path: String,
    events: Option<Events>,
    patience: Duration,
    quiet: Pin<Box<Sleep>>,
    interrupt: AskedToEnd,
    /// Whether the last stream broke off.
    broke: bool,
    progress: Option<RunProgress>,
}

impl Follow {
    /// Follows `jid`; `patience` without a new return is too long.
    pub fn new(jid: JobId, patience: Duration) -> Self {
        Self {
            path: format!("/v1/jobs/{jid}/events"),
            events: None,
            patience,
            quiet: Box::pin(sleep(patience)),
            interrupt: asked_to_end(),
            broke: false,
            progress: None,
        }
    }

    /// Tells how far state runs have come while no return arrives, and waits for as long as a
    /// connected minion runs one.
    pub fn show_progress(&mut self) {
        self.progress = Some(RunProgress::default());
    }

    /// Begins the patience anew.
    pub fn wait_on(&mut self) {
        self.quiet = Box::pin(sleep(self.patience));
    }

    /// What comes next; the tally has taken it in.
    pub async fn next(
        &mut self,
        tally: &mut Tally,
        session: &mut Session,
    ) -> Result<Happened, CliError> {
        let Self { path, events, quiet, interrupt, broke, .. } = self;
        if *broke {
            tokio::select! {
                () = sleep(RECONNECT_PAUSE) => *broke = false,
                () = &mut *quiet => return Ok(Happened::Quiet),
                code = &mut *interrupt => return Ok(Happened::Interrupted(code)),
            }
            return Box::pin(self.next(tally, session)).await;
        }

        let stream = match events {
            Some(stream) => stream,
            None => {
                let opened = tokio::select! {
                    opened = session.client.events(path, "", None) => opened.map_err(CliError::from),
                    () = &mut *quiet => return Ok(Happened::Quiet),
                    code = &mut *interrupt => return Ok(Happened::Interrupted(code)),
                };

                match opened {
                    Ok(stream) => events.insert(stream),
                    Err(error)
                        if matches!(
                            error.refusal(),
                            Some(ApiErrorCode::Denied | ApiErrorCode::Forbidden)
                        ) =>
                    {
                        return Err(error);
                    }
                    Err(error) => return Ok(self.broken(error.to_string(), session)),
                }
            }
        };

        let event = tokio::select! {
            event = stream.next() => event,
            () = sleep(progress::EVERY), if self.progress.is_some() => return self.look(tally, session).await,
            () = &mut *quiet => return Ok(Happened::Quiet),
            code = &mut *interrupt => return Ok(Happened::Interrupted(code)),
        };

        let event = match event {
            Ok(event) => event,
            Err(error) => return Ok(self.broken(error.to_string(), session)),
        };
        match serde_json::from_str::<JobEvent>(&event.data) {
            Ok(event) => Ok(Happened::Step(self.take(event, tally))),
            Err(error) => Ok(self.broken(format!("it sent a malformed event: {error}"), session)),
        }
    }

    async fn look(&mut self, tally: &Tally, session: &mut Session) -> Result<Happened, CliError> {
        let runs = tokio::select! {
            runs = self.progress.get_or_insert_default().show(tally.jid, session) => runs?,
            code = &mut self.interrupt => return Ok(Happened::Interrupted(code)),
        };
        if runs && !tally.has_turns_to_come() {
            self.wait_on();
        }
        Ok(Happened::Step(Step::Nothing))
    }

    fn broken(&mut self, cause: String, session: &mut Session) -> Happened {
        let cause = format!("{}: {cause}; asking the next master", session.client.server());
        session.client.move_on();
        (self.events, self.broke) = (None, true);
        Happened::Broken(cause)
    }

    /// Tells the tally, and waits on accordingly.
    fn take(&mut self, event: JobEvent, tally: &mut Tally) -> Step {
        let step = tally.handle_event(event);
        match &step {
            Step::Returned(_) if !tally.has_turns_to_come() => self.wait_on(),
            Step::Batch(batch) => {
                let goes_on = batch.held > 0 && !batch.status.paused;
                self.quiet = Box::pin(sleep(if goes_on {
                    Duration::from_secs(PATIENCE_S_MAX)
                } else {
                    self.patience
                }));
            }
            Step::Returned(_) | Step::GivenUp(_) | Step::Nothing | Step::Done => {}
        }

        step
    }
}
