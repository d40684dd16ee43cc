//! Follows work such as an orchestration or a rollout through any master, and shows its progress.
//!
//! The work runs on the masters, so following it changes nothing. Each request returns the whole
//! view, which is why any master can answer the next one.

use super::{CliError, Session};
use crate::output::progress::{Frame, ProgressDisplay};
use crate::termination::termination_signal;
use saltern_api_types::endpoints::Call;
use saltern_api_types::{Answer, ApiErrorCode};
use saltern_client::ClientError;
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use saltern_wire::{JobId, LogicalTime};
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::sleep;

/// The time for which the command keeps trying while no master with a quorum responds. It is long
/// enough for the only master that the command knows to be upgraded or rebooted.
const OUTAGE_MAX: Duration = Duration::from_secs(600);

/// The shortest time between two requests. It prevents a tight loop against a master that responds
/// or fails at once.
const REQUEST_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// The note that is shown during an outage.
const OUTAGE_NOTE: &str = "No master with a quorum responds; waiting up to 10 min for one.";

/// A view of work that runs on the masters.
pub trait Followed: DeserializeOwned {
    /// Returns the call for the view of the work `jid`, which a master holds until there is news.
    fn next_view(jid: JobId) -> Call<Answer<Self>>;

    /// Returns the rows to display at the cluster time `now`.
    fn frame(&self, now: LogicalTime) -> Frame;
    /// Returns whether there is nothing more to follow.
    fn has_ended(&self) -> bool;
}

/// The reason why following has stopped.
#[derive(Debug)]
pub enum Ending<T> {
    /// The work has ended. The field is its last view.
    Ended(T),
    /// A signal such as Ctrl-C arrived, and the work continues. The field is the exit code.
    Detached(u8),
}

/// Requests the view of the work `jid` until it has ended, and shows its progress on stderr unless
/// `is_quiet` is set. If following stops before that, prints `hint`, which says how to go on.
///
/// Fails if a master refuses the request, if no master responds for ten minutes, or if stderr
/// cannot be written.
pub async fn follow<T: Followed>(
    jid: JobId,
    hint: &str,
    is_quiet: bool,
    session: &mut Session,
) -> Result<Ending<T>, CliError> {
    let mut has_begun = false;
    let ending = tokio::select! {
        view = show_until_end(jid, is_quiet, &mut has_begun, session) => view.map(Ending::Ended),
        code = termination_signal() => Ok(Ending::Detached(code)),
    };

    let may_continue = match &ending {
        Ok(Ending::Ended(_)) => false,
        Ok(Ending::Detached(_)) => true,
        Err(_) => has_begun,
    };
    if may_continue {
        session.screen.note(hint)?;
    }
    ending
}

/// Waits until the work `jid` has ended, and returns its last view. Unlike [`follow`], it
/// installs no signal handlers, so Ctrl-C still works at a later prompt.
///
/// Fails if a master refuses the request, or if no master responds for ten minutes.
pub async fn wait<T: Followed>(jid: JobId, session: &mut Session) -> Result<T, CliError> {
    let is_quiet = true;
    show_until_end(jid, is_quiet, &mut false, session).await
}

/// Shows each new view until the work has ended, and returns the last one. Sets `has_begun` once a
/// master has sent a view.
async fn show_until_end<T: Followed>(
    jid: JobId,
    is_quiet: bool,
    has_begun: &mut bool,
    session: &mut Session,
) -> Result<T, CliError> {
    let clock = SystemClock::new();
    let mut display = ProgressDisplay::default();
    let mut frame = Frame::default();
    let mut last_contact = clock.monotonic();

    // A command that has not reached any master yet fails at once, like every other command.
    let has_had_contact = session.client.has_had_response();
    loop {
        let asked_at = clock.monotonic();
        let response = session.client.send(T::next_view(jid)).await;
        let silence = clock.monotonic().saturating_sub(last_contact);

        match response {
            Ok(Answer { value: view, as_of, stale_ms, .. })
                if stale_ms.is_none() || view.has_ended() =>
            {
                *has_begun = true;
                last_contact = clock.monotonic();
                frame = view.frame(as_of);
                if view.has_ended() {
                    if !is_quiet {
                        display.finish(&frame, &mut session.screen)?;
                    }
                    return Ok(view);
                }
            }
            Err(error) if !is_outage(&error) || !(has_had_contact || *has_begun) => {
                return Err(error.into());
            }
            Err(error) if silence >= OUTAGE_MAX => {
                *has_begun = true;
                return Err(error.into());
            }

            // A master without a quorum learns nothing new, so ask the next one. A consistent read
            // turns its stale response into an error.
            Ok(_) | Err(_) => {
                session.client.skip_current_server();
                if silence >= OUTAGE_MAX {
                    session.client.set_consistent(true);
                }
                if frame.notes.last().is_none_or(|note| note != OUTAGE_NOTE) {
                    frame.notes.push(OUTAGE_NOTE.to_owned());
                }
            }
        }

        if !is_quiet {
            display.show(&frame, &mut session.screen)?;
        }
        sleep((asked_at + REQUEST_INTERVAL_MIN).saturating_sub(clock.monotonic())).await;
    }
}

/// Returns whether `error` may pass when a master or its quorum is back.
fn is_outage(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } => true,
        ClientError::Refused { failure } => matches!(
            failure.code,
            ApiErrorCode::NoQuorum | ApiErrorCode::Busy | ApiErrorCode::Unknown
        ),
        ClientError::Forbidden { .. } | ClientError::Malformed { .. } => false,
    }
}
