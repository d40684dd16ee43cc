//! Submits a job and follows it, for `saltern run` and for `salt`. The two commands differ only in
//! their flags, which become [`WaitOptions`], and in their [`JobReporter`].
//!
//! 1. `POST /v1/jobs` submits the job.
//! 2. `GET /v1/jobs/{jid}/events` streams the returns as they arrive. If the stream breaks, the
//!    command follows the same job on the next master. Each minion is still shown only once.
//! 3. The wait ends when the job is done, or when no minion is worth waiting for any longer.
//! 4. `GET /v1/jobs/{jid}` gives the reasons why the remaining minions have not returned.

use super::follow::{FollowEvent, JobFollower};
use super::tally::{Tally, TallyUpdate};
use super::{CliError, EXIT_NO_MATCH, Session, batch, live, lookup};
use saltern_api_types::endpoints::{Endpoint, SubmitJob};
use saltern_api_types::{ApiErrorCode, SubmitJobRequest, SubmittedJob};
use saltern_wire::MinionId;
use std::time::Duration;

/// The way in which a command waits for its job.
#[derive(Debug, Clone, Copy)]
pub struct WaitOptions {
    /// Whether to print only the job id, without waiting.
    pub no_wait: bool,
    /// The operator's `--timeout`.
    pub timeout: Duration,
    /// Whether to print the job id as a heading, and the progress of a batch.
    pub verbose: bool,
    /// Whether to print the job id.
    pub show_jid: bool,
    /// Whether to print the progress of state runs while waiting.
    pub show_progress: bool,
}

/// The reason why the command stopped waiting for returns.
pub enum WaitEnd {
    /// The job is done, or the timeout has passed. The tally explains each missing minion.
    Finished,
    /// The same, but the lookup that explains the missing minions has failed.
    LookupFailed(CliError),
    /// Ctrl-C or SIGTERM arrived. Holds the exit code.
    Interrupted(u8),
    /// Following the job, or printing, has failed.
    Failed(CliError),
}

/// The output of one command. A method fails if its output cannot be written. The defaults print
/// nothing.
pub(crate) trait JobReporter {
    /// The command that shows a job later, such as `saltern job show`.
    const LOOKUP_COMMAND: &'static str;

    /// Prints one of the messages that both commands have.
    fn message(&self, text: &str, session: &mut Session) -> Result<(), CliError>;

    /// Prints the result for a target that matches no minion.
    fn no_match(&self, _: &mut Session) -> Result<(), CliError> {
        Ok(())
    }

    /// Reports on a job that has just been submitted, before anything else is printed about it.
    fn submitted(&mut self, _: &SubmittedJob, _: &mut Session) -> Result<(), CliError> {
        Ok(())
    }

    /// Prints the id of a job for which the command does not wait.
    fn not_waiting(&self, job: &SubmittedJob, session: &mut Session) -> Result<(), CliError>;

    /// Reports that the wait for the `targeted` minions begins.
    fn waiting(&mut self, _targeted: Vec<MinionId>, _: &mut Session) -> Result<(), CliError> {
        Ok(())
    }

    /// Reports that a minion has run the job, just before its streamed return is printed.
    fn has_run(&mut self, _: &MinionId, _: &mut Session) -> Result<(), CliError> {
        Ok(())
    }

    /// Prints the return of `minion`, which has just been added to `tally`.
    fn returned(
        &self,
        minion: &MinionId,
        tally: &Tally,
        session: &mut Session,
    ) -> Result<(), CliError>;

    /// Reports that a batch has made progress.
    async fn batch_advanced(&mut self, _: &Tally, _: &mut Session) -> Result<(), CliError> {
        Ok(())
    }

    /// Reports that the stream of returns has broken. It is then opened again.
    fn stream_broken(&self, _cause: &str, _: &mut Session) -> Result<(), CliError> {
        Ok(())
    }

    /// Prints the final report and returns the exit code. Also fails with the error in `end`.
    fn ended(&self, end: WaitEnd, tally: &mut Tally, session: &mut Session)
    -> Result<u8, CliError>;
}

/// Submits `request`, waits for the job as `options` say, and prints its results with `output`.
/// Returns the exit code.
///
/// Fails if a request fails or output cannot be written. If the job exists by then, its id is
/// printed first.
pub(crate) async fn submit_and_report<O: JobReporter>(
    request: &SubmitJobRequest,
    options: WaitOptions,
    mut output: O,
    session: &mut Session,
) -> Result<u8, CliError> {
    let response = match session.client.send(SubmitJob.body(request)).await.map_err(CliError::from)
    {
        Err(error) if error.api_error_code() == Some(ApiErrorCode::NoMatch) => {
            return report_no_match(request, &output, session).await;
        }
        outcome => outcome?,
    };

    let job = session.unwrap_response(response)?;
    session.show_notices(&job.notices)?;
    output.submitted(&job, session)?;

    let jid = job.jid;
    let result = wait_and_report(request, job, options, &mut output, session).await;
    result.inspect_err(|_| lookup::note_job_was_submitted(jid, O::LOOKUP_COMMAND, session))
}

/// Submits a job, waits for it for up to `timeout`, and returns its results without printing them.
/// Returns `Ok(Err(exit_code))` if a signal interrupts the wait.
///
/// Fails if a request fails.
pub(crate) async fn submit_and_wait(
    request: &SubmitJobRequest,
    timeout: Duration,
    session: &mut Session,
) -> Result<Result<Tally, u8>, CliError> {
    let response = session.client.send(SubmitJob.body(request)).await?;
    let mut tally = Tally::new(request.function.clone(), session.unwrap_response(response)?);
    let mut follow = JobFollower::new(&tally, timeout);
    loop {
        match follow.next(&mut tally, session).await? {
            FollowEvent::Step(TallyUpdate::Done) | FollowEvent::TimedOut => break,
            FollowEvent::Step(_) | FollowEvent::Broken(_) => {}
            FollowEvent::Interrupted(code) => return Ok(Err(code)),
        }
    }

    if !tally.is_settled() {
        lookup::catch_up(&mut tally, session).await?;
    }

    Ok(Ok(tally))
}

/// Reports that the target of `request` matches no minion, and returns the exit code.
async fn report_no_match(
    request: &SubmitJobRequest,
    output: &impl JobReporter,
    session: &mut Session,
) -> Result<u8, CliError> {
    let message = "No minions matched the target. No command was sent, no jid was assigned.";
    output.message(message, session)?;
    output.no_match(session)?;

    let unmatched = lookup::find_unmatched_ids(&request.target, session).await?;
    lookup::report_unmatched(&unmatched, session)?;
    session.screen.error("No return received")?;
    Ok(EXIT_NO_MATCH)
}

/// Waits for the submitted `job`, prints its results and returns the exit code. With `--async`,
/// prints only the job id.
async fn wait_and_report(
    request: &SubmitJobRequest,
    job: SubmittedJob,
    options: WaitOptions,
    output: &mut impl JobReporter,
    session: &mut Session,
) -> Result<u8, CliError> {
    if options.no_wait {
        output.not_waiting(&job, session)?;
        return lookup::report_unmatched(&job.unmatched, session);
    }

    let jid = job.jid;
    if options.verbose {
        output.message(&format!("Executing job with jid {jid}\n{}\n", "-".repeat(43)), session)?;
    } else if options.show_jid {
        output.message(&format!("jid: {jid}"), session)?;
    }

    // The tally records which minions have returned, and with what.
    let targeted = job.targeted.clone();
    let mut tally = Tally::new(request.function.clone(), job);
    let followed = if request.follow {
        let client = session.client.clone();
        let screen = session.screen.for_messages();
        let wait = follow_job(targeted, options, output, &mut tally, session);
        let is_done = |end: &Result<StreamEnd, CliError>| matches!(end, Ok(StreamEnd::Done));
        live::print_during(jid, client, screen, wait, is_done).await
    } else {
        follow_job(targeted, options, output, &mut tally, session).await
    };

    let end = match followed {
        Ok(StreamEnd::Done | StreamEnd::TimedOut) => catch_up(output, &mut tally, session).await?,
        Ok(StreamEnd::Interrupted(code)) => WaitEnd::Interrupted(code),
        Err(error) => WaitEnd::Failed(error),
    };
    output.ended(end, &mut tally, session)
}

/// The reason why the command stopped reading the job's events.
enum StreamEnd {
    /// Every targeted minion has a final outcome.
    Done,
    /// Nothing new arrived within `--timeout`.
    TimedOut,
    /// Ctrl-C or SIGTERM arrived. Holds the exit code.
    Interrupted(u8),
}

/// Follows the job's events, records its returns in `tally` and prints them. `targeted` lists the
/// minions that the job was opened for.
async fn follow_job(
    targeted: Vec<MinionId>,
    options: WaitOptions,
    output: &mut impl JobReporter,
    tally: &mut Tally,
    session: &mut Session,
) -> Result<StreamEnd, CliError> {
    let mut follow = JobFollower::new(tally, options.timeout);
    if options.show_progress {
        follow.show_progress();
    }
    output.waiting(targeted, session)?;

    loop {
        match follow.next(tally, session).await? {
            FollowEvent::Step(TallyUpdate::Returned(minion)) => {
                output.has_run(&minion, session)?;
                output.returned(&minion, tally, session)?;
            }
            FollowEvent::Step(TallyUpdate::Batch(progress)) => {
                output.batch_advanced(tally, session).await?;
                if options.verbose {
                    session.screen.note(&batch::progress_line(&progress))?;
                }
            }
            FollowEvent::Step(TallyUpdate::GivenUp(_) | TallyUpdate::Ignored) => {}
            FollowEvent::Broken(cause) => output.stream_broken(&cause, session)?,
            FollowEvent::Step(TallyUpdate::Done) => return Ok(StreamEnd::Done),
            FollowEvent::TimedOut => return Ok(StreamEnd::TimedOut),
            FollowEvent::Interrupted(code) => return Ok(StreamEnd::Interrupted(code)),
        }
    }
}

/// Fetches the job from a master if any minion's outcome is still unknown, and prints the returns
/// that the event stream did not deliver. Fails only if output cannot be written.
async fn catch_up(
    output: &impl JobReporter,
    tally: &mut Tally,
    session: &mut Session,
) -> Result<WaitEnd, CliError> {
    if tally.is_settled() {
        return Ok(WaitEnd::Finished);
    }

    let returned = match lookup::catch_up(tally, session).await {
        Ok(returned) => returned,
        Err(error) => return Ok(WaitEnd::LookupFailed(error)),
    };
    for minion in returned {
        output.returned(&minion, tally, session)?;
    }
    Ok(WaitEnd::Finished)
}
