//! Reports and discards bad rows, which are stored correctly but cannot be used.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator};
use crate::routes::extract::ClientRequestId;
use axum::Extension;
use axum::extract::State;
use saltern_api_types::member::DiscardRow;
use saltern_api_types::{ApiErrorCode, ClusterWarning, Resource};
use saltern_model::access::Role;
use saltern_store::bad_row::{BadRow, InvalidRowId, RowId};
use saltern_store::command::Command;
use saltern_wire::MasterId;
use saltern_wire::master::{MasterList, master_name};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Handles `POST /v1/cluster/discard-row`: deletes a bad row on every master.
///
/// Fails if the row is not bad on this master, or if the cluster cannot work without it.
pub async fn discard(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<DiscardRow>,
) -> ApiResult<DiscardRow> {
    let request_id = request_id.bind(&api, &operator, "row.discard", &request)?;
    let invalid = |error: InvalidRowId| HttpError::new(ApiErrorCode::Invalid, error.to_string());
    let row: RowId = request.row.parse().map_err(invalid)?;

    // A retry no longer finds the row.
    if let Some((_, applied)) = api.consensus.tables().stored_reply(request_id)? {
        applied?;
        return Ok(api.answer(request));
    }

    let Some(command) = api.consensus.tables().discard_command(&row)? else {
        let message = format!(
            "row {row} is not known to be bad on master {}, so it was not discarded; use a master \
             that `saltern doctor` names for it",
            api.credentials.name
        );
        return Err(HttpError::new(ApiErrorCode::NotFound, message));
    };

    api.propose(&operator, Command::Repair(command), request_id).await?.applied?;
    tracing::warn!(%row, operator = operator.name, "discarded a bad row");
    Ok(api.answer(request))
}

/// Returns the warnings about the bad rows that the masters have `found`.
///
/// Only an admin learns the rows' names and defects, because they can reveal minions and data.
pub(super) fn warnings(
    master_list: &MasterList,
    found: &BTreeMap<MasterId, Vec<BadRow>>,
    reader: Role,
) -> Vec<ClusterWarning> {
    let warning = |subject: String, text: String, remedy: String| ClusterWarning {
        check: "rows".into(),
        subject,
        about: Some(Resource::Masters),
        text,
        remedy,
        is_error: true,
    };

    // Masters usually find the same rows.
    let mut rows: BTreeMap<&RowId, (&BadRow, Vec<String>)> = BTreeMap::new();
    for (master, bad_rows) in found {
        for bad in bad_rows {
            let (_, masters) = rows.entry(&bad.row).or_insert((bad, Vec::new()));
            masters.push(master_name(Some(master_list), *master));
        }
    }

    if !rows.is_empty() && reader != Role::Admin {
        let text = "stored rows cannot be used, so the requests that need them fail";
        let remedy = "ask an admin to run `saltern doctor`";
        return vec![warning("cluster".into(), text.into(), remedy.into())];
    }

    let about_row = |(bad, masters): (&BadRow, Vec<String>)| {
        let remedy = format!(
            "this is a bug and not a damaged disk; see runbook/bad-record.md in the documentation \
             before you run `saltern cluster discard-row {}`",
            bad.row
        );
        warning(masters.join(", "), bad.to_string(), remedy)
    };
    rows.into_values().map(about_row).collect()
}
