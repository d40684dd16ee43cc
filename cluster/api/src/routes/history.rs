//! The route that shows the history of a job on one minion.

use super::job::not_a_job;
use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, PathPart, Query};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use saltern_api_types::query::JobHistoryQuery;
use saltern_api_types::{ApiErrorCode, JobHistory};
use saltern_delivery::watch::history::{gather_facts, history};
use saltern_wire::JobId;
use std::sync::Arc;

/// Handles `GET /v1/jobs/{jid}/history?minion=`: returns the steps that a job went through on one
/// minion.
///
/// Fails if the jid is malformed or the operator may not read the minion. Fails with `NotFound` if
/// there is no such job, and with `NoMatch` if the job did not target the minion.
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    Query(query): Query<JobHistoryQuery>,
    _: Fresh,
) -> ApiResult<JobHistory> {
    let jid: JobId = jid.parse()?;
    let minion = query.minion;
    operator.require_read(&minion)?;

    api.read(move |api, tables| {
        let master_list = tables.decoded_master_list();
        let whereabouts = api.presence.where_is(&minion);
        match gather_facts(tables, whereabouts, master_list.as_ref(), jid, &minion)? {
            Some(known) => {
                let mut history = history(&known);
                super::storage::explain_full_disk(api, &mut history);
                Ok(history)
            }
            None if tables.job(&jid)?.is_none() => Err(not_a_job(tables, jid)),
            None => {
                let message = format!(
                    "job {jid} does not target minion {minion}; run `saltern job show {jid}` to \
                     see its minions"
                );
                Err(HttpError::new(ApiErrorCode::NoMatch, message))
            }
        }
    })
    .await
}
