//! The route through which operators read mine data, which minions publish for each other.

use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, Query};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use saltern_api_types::query::MineQuery;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_delivery::target::selection_api_error;
use saltern_store::view::SelectError;
use saltern_wire::limits::FUNCTION_NAME_BYTES_MAX;
use saltern_wire::mine::MineEntry;
use saltern_wire::target::{Budget, TargetError};
use std::sync::Arc;

/// The maximum total size of the mine values in one response, in bytes. The response is held in
/// memory twice.
const MINE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Handles `GET /v1/mine`: returns the mine values of one function, for the targeted minions that
/// the operator may read.
///
/// Fails if the function name or the target is invalid, if matching the target is too expensive, or
/// if the values are too large for one response.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<MineQuery>,
    _: Fresh,
) -> ApiResult<Vec<MineEntry>> {
    if query.function.is_empty() || query.function.len() > FUNCTION_NAME_BYTES_MAX {
        let message = format!(
            "invalid mine function name: it is {} bytes long, but must be 1 to \
             {FUNCTION_NAME_BYTES_MAX} bytes",
            query.function.len()
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    let target = query.target();
    let tables = Arc::clone(api.consensus.tables());
    let scope = operator.scope.clone();

    // Finds the targeted minions within the operator's scope. The budget limits the work of
    // matching.
    let select = move || {
        let mut budget = Budget::full();
        tables.select(&target.matcher(&tables.nodegroups(), &mut budget)?, &scope, &mut budget)
    };

    // Match the target before the read below, because that read may block the applying of log
    // entries.
    let owners = api.jobs.matching().run(&operator.name, select).await.map_err(ApiError::from)?;
    let owners = if matches!(owners, Err(SelectError::Target(TargetError::PillarIsPrivate))) {
        api.jobs.resolve(Some(&operator.actor()), &query.target()).await?.0
    } else {
        owners.map_err(selection_api_error)?
    };

    api.read(move |_, tables| {
        Ok(tables
            .gather_mine(&owners, &query.function, None, MINE_BYTES_MAX)
            .map_err(selection_api_error)?)
    })
    .await
}
