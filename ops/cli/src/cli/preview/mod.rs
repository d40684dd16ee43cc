//! `saltern plan --branch`: shows what merging a branch would change on every minion.
//!
//! `branch` reads the branch on this machine, a master compares it with the current revisions, and
//! `report` prints the result.

mod branch;
mod checkout;
mod report;

pub(super) use branch::BranchOptions;

use super::files::push::is_retryable;
use super::{CliError, EXIT_MISSING, Session};
use crate::output::Format;
use crate::output::style::sanitize;
use report::Report;
use saltern_api_types::branch::{PreviewEvent, PreviewReport, PreviewRequest};
use saltern_api_types::endpoints::{Endpoint, PreviewBranch, ShowCaller};
use saltern_api_types::preview::PreviewProgress;
use saltern_api_types::{ApiError, ApiErrorCode, WhoAmI};
use saltern_client::ClientError;
use saltern_model::access::Role;
use saltern_wire::files::Environment;
use saltern_wire::target::Target;

/// Previews a branch for `target`, as if it were merged into `environment`. Prints the result, and
/// returns the exit code.
///
/// Fails if the arguments are invalid, the branch cannot be read, or no master completes the
/// preview.
pub(super) async fn run(
    arguments: &BranchOptions,
    environment: Environment,
    target: Target,
    session: &mut Session,
) -> Result<u8, CliError> {
    if arguments.markdown && session.screen.format() != Format::Text {
        let message = "--markdown cannot be combined with --output; remove one of them";
        return Err(CliError::Usage(message.into()));
    }
    if arguments.markdown {
        let caller: WhoAmI = session.client.send(ShowCaller).await?.value;
        if caller.grant.role == Role::Admin {
            session.screen.warn(
                "an admin's plan of a branch can contain plain pillar values and the output of \
                 commands; read it before you post it, or use a viewer's token",
            )?;
        }
    }

    let mut notices = Vec::new();
    let (request, origin) =
        arguments.to_request(&environment, target, &mut notices, session).await?;

    // A preview changes nothing, so the next master can simply start it again.
    let mut outcome = ask(&request, session).await;
    for _ in 1..session.client.server_count() {
        if !outcome.as_ref().is_err_and(is_retryable) {
            break;
        }
        session.client.skip_current_server();
        outcome = ask(&request, session).await;
    }
    session.screen.progress("")?;

    // A master's refusal can quote the name of a file in the branch.
    if let Err(CliError::Client(ClientError::Refused { failure })) = &mut outcome {
        failure.message = sanitize(&failure.message);
    }

    let mut report = Report { origin, result: outcome? };
    report.result.effect.notices.extend(notices);
    if arguments.markdown {
        session.screen.write_data(&report.markdown())?;
    } else {
        session.screen.show(&report)?;
    }
    Ok(exit_code(&report.result, arguments.fail_on_change))
}

/// Sends `request` to the current master, shows its progress and returns its result.
async fn ask(request: &PreviewRequest, session: &mut Session) -> Result<PreviewReport, CliError> {
    let server = session.client.server();
    session.screen.progress(&format!("sending the branch to {server}"))?;
    let mut events = session.client.query_events(PreviewBranch.body(request)).await?;

    loop {
        let event = events.next().await.map_err(|error| ClientError::Refused {
            failure: ApiError::new(ApiErrorCode::Busy, format!("{error}; try again")),
        })?;
        let event = event.decode().map_err(|error| ClientError::Malformed {
            server: server.clone(),
            cause: error.to_string(),
        })?;

        match event {
            PreviewEvent::Progress(PreviewProgress { done, total }) => {
                session.screen.progress(&format!("compared {done} of {total} minions"))?;
            }
            PreviewEvent::Done(answer) => return session.unwrap_response(*answer),
            PreviewEvent::Error(failure) => return Err(ClientError::Refused { failure }.into()),
        }
    }
}

/// Returns the exit code for `report`. An unknown minion counts like one that did not return.
fn exit_code(report: &PreviewReport, fail_on_change: bool) -> u8 {
    let effect = &report.effect;
    let is_broken = !report.refusals.is_empty() || !effect.failed.is_empty();
    if is_broken || (fail_on_change && !effect.changed.is_empty()) {
        1
    } else if effect.unknown.is_empty() && effect.uncertain.is_empty() {
        0
    } else {
        EXIT_MISSING
    }
}
