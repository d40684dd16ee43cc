//! Replicated settings.

use super::{Answered, Api, step_name};
use crate::http::{HttpError, JsonBody, Operator, PathPart};
use crate::routes::extract::{Fresh, RequestName};
use axum::Extension;
use axum::extract::State;
use saltern_members::settings::{self, InvalidSetting};
use saltern_wire::Value;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::settings::{SettingError, Settings};
use std::sync::Arc;

/// `GET /v1/config`
pub async fn list(State(api): State<Arc<Api>>, _: Fresh) -> Answered<Settings> {
    api.read(|_, state| Ok(state.settings())).await
}

/// `PUT /v1/config/{name}`, the value alone as the body.
pub async fn set(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(setting): PathPart,
    name: RequestName,
    JsonBody(value): JsonBody<Value>,
) -> Answered<Settings> {
    let name = name.bind(&api, &operator, "config.set", &(&setting, &value))?;
    let commands =
        settings::plan_change(&api.consensus, &setting, &value).map_err(|error| refusal(&error))?;
    for (step, command) in (0..).zip(commands) {
        api.propose(&operator, command, step_name(name, step)).await?.applied?;
    }

    tracing::info!(setting, %value, operator = operator.name, "changed a setting");
    Ok(api.answer(api.consensus.tables().settings()))
}

fn refusal(error: &InvalidSetting) -> HttpError {
    let code = match error {
        InvalidSetting::Malformed(SettingError::Unknown { .. }) => ApiErrorCode::NotFound,
        InvalidSetting::Malformed(SettingError::Value { .. }) | InvalidSetting::Unsuitable(_) => {
            ApiErrorCode::Invalid
        }
    };
    HttpError::new(code, error.to_string())
}
