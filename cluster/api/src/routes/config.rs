//! Routes for reading and changing the replicated cluster settings.

use super::{Api, ApiResult, step_request_id};
use crate::http::{HttpError, JsonBody, Operator, PathPart};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_members::settings::{self, InvalidSetting};
use saltern_model::settings::{SettingError, Settings};
use saltern_wire::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Handles `GET /v1/config`: returns all cluster settings.
///
/// Fails if this master is too busy to read its tables.
pub async fn list(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<Settings> {
    api.read(|_, tables| Ok(Settings::clone(&tables.settings()))).await
}

/// Handles `PUT /v1/config/{name}`: changes one setting and returns its current value under its
/// name. The body is the bare JSON value.
///
/// Fails with `NotFound` for an unknown setting, with `Invalid` for an unsuitable value, or if the
/// change cannot be committed.
pub async fn set(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(setting): PathPart,
    request_id: ClientRequestId,
    JsonBody(value): JsonBody<Value>,
) -> ApiResult<BTreeMap<String, Value>> {
    let request_id = request_id.bind(&api, &operator, "config.set", &(&setting, &value))?;
    let commands = settings::plan_change(&api.consensus, &setting, &value)
        .map_err(|error| setting_error_to_http(&error))?;
    settings::check_names(&api.consensus, &setting, &value)
        .map_err(|error| setting_error_to_http(&error))?;
    for (step, command) in (0..).zip(commands) {
        api.propose(&operator, command, step_request_id(request_id, step)).await?.applied?;
    }

    tracing::info!(setting, %value, operator = operator.name, "cluster setting changed");
    let current = api.consensus.tables().settings().get(&setting).unwrap_or(value);
    Ok(api.answer(BTreeMap::from([(setting, current)])))
}

fn setting_error_to_http(error: &InvalidSetting) -> HttpError {
    let code = match error {
        InvalidSetting::Malformed(SettingError::Unknown { .. }) => ApiErrorCode::NotFound,
        InvalidSetting::Malformed(SettingError::Value { .. }) | InvalidSetting::Unsuitable(_) => {
            ApiErrorCode::Invalid
        }
    };
    HttpError::new(code, error.to_string())
}
