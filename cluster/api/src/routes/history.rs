//! One minion's part of a job: `GET /v1/jobs/{jid}/history?minion=`.

use super::job::no_such_job;
use super::{Answered, Api};
use crate::http::{HttpError, Operator, PathPart, Query};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use saltern_delivery::watch::history::{history, known};
use saltern_delivery::watch::view::master_list_of;
use saltern_wire::api::{ApiErrorCode, JobHistory};
use saltern_wire::{JobId, MinionId};
use schemars::JsonSchema;
use serde::Deserialize;
use std::sync::Arc;

/// Whose part.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct Part {
    pub(crate) minion: MinionId,
}

/// `GET /v1/jobs/{jid}/history?minion=`
pub async fn tell(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    Query(part): Query<Part>,
    _: Fresh,
) -> Answered<JobHistory> {
    let jid: JobId = jid.parse()?;
    let minion = part.minion;
    operator.look_at(&minion)?;

    api.read(move |api, state| {
        let master_list = master_list_of(state);
        let whereabouts = api.presence.where_is(&minion);
        match known(state, whereabouts, master_list.as_ref(), jid, &minion)? {
            Some(known) => Ok(history(&known)),
            None if state.job(&jid)?.is_none() => Err(no_such_job(jid)),
            None => {
                let message = format!(
                    "{minion} was not among the targets of {jid}: \
                     saltern job show {jid} names them"
                );
                Err(HttpError::new(ApiErrorCode::NoMatch, message))
            }
        }
    })
    .await
}
