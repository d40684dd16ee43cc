//! Mine data: what minions publish for each other, as operators read it.

use super::{Answered, Api};
use crate::http::{HttpError, Operator, Query};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use saltern_delivery::target::failure_of_selection;
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::limits::FUNCTION_NAME_BYTES_MAX;
use saltern_wire::mine::MineEntry;
use saltern_wire::target::{Budget, Target, TargetKind};
use schemars::JsonSchema;
use serde::Deserialize;
use std::sync::Arc;

/// Most bytes of values in one answer; it is held in memory twice.
const MINE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Whose values, and which.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct MineQuery {
    #[serde(default)]
    pub(crate) kind: TargetKind,
    pub(crate) target: String,
    pub(crate) function: String,
}

impl MineQuery {
    /// Whose.
    pub fn target(&self) -> Target {
        Target { kind: self.kind, expression: self.target.clone() }
    }
}

/// `GET /v1/mine`
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(wanted): Query<MineQuery>,
    _: Fresh,
) -> Answered<Vec<MineEntry>> {
    if wanted.function.is_empty() || wanted.function.len() > FUNCTION_NAME_BYTES_MAX {
        let message = format!(
            "the function's name has {} bytes, it must have 1 to {FUNCTION_NAME_BYTES_MAX}",
            wanted.function.len()
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    let target = wanted.target();
    let tables = Arc::clone(api.consensus.tables());
    let sight = operator.sight.clone();
    let select = move || {
        let mut budget = Budget::full();
        tables.select(&target.matcher(&mut budget)?, &sight, &mut budget)
    };

    // The target is matched first, because apply may have to wait for the read below.
    let owners = api.jobs.matching().run(&operator.name, select).await.map_err(ApiError::from)?;
    let owners = owners.map_err(failure_of_selection)?;

    api.read(move |_, state| {
        Ok(state
            .gather_mine(&owners, &wanted.function, None, MINE_BYTES_MAX)
            .map_err(failure_of_selection)?)
    })
    .await
}
