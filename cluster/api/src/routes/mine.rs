//! Mine data: what minions publish for each other, as operators read it.

use super::{Answered, Api};
use crate::http::{Operator, Query, Refusal};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State as Shared;
use saltern_delivery::target::{gather_mine, resolve};
use saltern_wire::api::FailureCode;
use saltern_wire::limits::FUNCTION_NAME_BYTES_MAX;
use saltern_wire::mine::MineEntry;
use saltern_wire::target::{Target, TargetKind};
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
    Shared(api): Shared<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(wanted): Query<MineQuery>,
    _: Fresh,
) -> Answered<Vec<MineEntry>> {
    if wanted.function.is_empty() || wanted.function.len() > FUNCTION_NAME_BYTES_MAX {
        let message = format!(
            "the function's name has {} bytes, it must have 1 to {FUNCTION_NAME_BYTES_MAX}",
            wanted.function.len()
        );
        return Err(Refusal::new(FailureCode::Invalid, message));
    }
    let target = wanted.target();
    api.read(move |_, state| {
        let mut of = resolve(state, &target).map_err(|error| Refusal::new(FailureCode::Invalid, error.to_string()))?;
        if let Some(seen) = operator.seen(state) {
            of &= seen;
        }
        let entries = gather_mine(state, &of, &wanted.function, None, MINE_BYTES_MAX)?;
        entries.ok_or_else(|| {
            let message = format!(
                "the mine values of {} for {target} exceed {MINE_BYTES_MAX} bytes: narrow the target",
                wanted.function
            );
            Refusal::new(FailureCode::Invalid, message)
        })
    })
    .await
}
