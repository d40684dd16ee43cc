//! The argument `regular_minions=True` of `mine.get` and `publish.*`, which also asks the minions
//! of a cluster.
//!
//! The requests have the operator's own permissions, as those of `saltern run` do.

use crate::cli::{CliError, Session, submission};
use saltern_api_types::endpoints::{Endpoint, ListMine};
use saltern_api_types::query::MineQuery;
use saltern_api_types::{ApiErrorCode, SubmitJobRequest};
use saltern_ssh::call::{RosterCall, RosterRequest};
use saltern_wire::cast;
use saltern_wire::function::Invocation;
use saltern_wire::mine::MineEntry;
use saltern_wire::peer::PeerReturn;
use std::time::Duration;

/// The shortest time that a job is given, because one without any time would not start.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Adds the returns of the cluster's minions to `call`. A minion that does not return is left out
/// with a warning. Returns the exit code of a signal that has interrupted the wait, if any.
///
/// Fails if a request fails.
pub(super) async fn ask(
    call: &mut RosterCall,
    session: &mut Session,
) -> Result<Option<u8>, CliError> {
    match &call.request {
        RosterRequest::Forbidden => Ok(None),
        RosterRequest::Mine(name) => {
            let query = MineQuery::new(call.target.clone(), name);
            let response = session.client.send(ListMine.query(&query)).await?;
            let entries: Vec<MineEntry> = session.unwrap_response(response)?;
            for MineEntry { minion, value, .. } in entries {
                call.cluster_returns.push(PeerReturn { minion, value, retcode: 0, success: true });
            }
            Ok(None)
        }
        RosterRequest::Publish(remote, timeout) => {
            let Invocation { function, arguments, keywords } = remote.clone();
            let timeout = TIMEOUT_MIN.max(*timeout);
            let request = SubmitJobRequest {
                arguments,
                keywords,
                ttl_ms: Some(cast::millis(timeout)),
                ..SubmitJobRequest::from_words(call.target.clone(), &function, Vec::new())
            };

            let tally = match submission::submit_and_wait(&request, timeout, session).await {
                Ok(Ok(tally)) => tally,
                Ok(Err(interruption)) => return Ok(Some(interruption)),
                Err(error) if error.api_error_code() == Some(ApiErrorCode::NoMatch) => {
                    return Ok(None);
                }
                Err(error) => return Err(error),
            };

            for (minion, view) in tally.returns() {
                call.cluster_returns.push(PeerReturn {
                    minion: minion.clone(),
                    value: view.value.clone(),
                    retcode: view.retcode,
                    success: view.is_complete_success(),
                });
            }
            for missing in tally.missing() {
                let warning = format!("{} did not return: {}", missing.minion, missing.reason);
                session.screen.warn(&warning)?;
            }
            Ok(None)
        }
    }
}
