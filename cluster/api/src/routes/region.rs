//! What the loss of some masters would mean.

use super::{Answered, Api};
use crate::http::{HttpError, Query};
use crate::routes::extract::Fresh;
use axum::extract::State;
use saltern_members::regions::duty;
use saltern_members::regions::forecast::{Cluster, Loss, forecast, note_on_files};
use saltern_wire::api::{ApiErrorCode, Forecast};
use schemars::JsonSchema;
use serde::Deserialize;
use std::sync::Arc;

/// What is asked for.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct Asked {
    /// `region:NAME`, `zone:NAME` or names of masters, comma separated.
    #[serde(default)]
    pub(crate) lose: String,
}

/// `GET /v1/cluster/forecast?lose=region:eu`
pub async fn foretell(
    State(api): State<Arc<Api>>,
    _: Fresh,
    Query(asked): Query<Asked>,
) -> Answered<Forecast> {
    let losses = Loss::parse_all(&asked.lose)
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))?;
    let survey = api.files.survey().await;
    api.read(move |api, state| {
        let Some(master_list) = api.master_list() else {
            let message =
                "this master has not caught up with its cluster yet: try again, or ask another one";
            return Err(HttpError::new(ApiErrorCode::NoQuorum, message));
        };

        let members = duty::members(&api.consensus, &master_list, |id| {
            api.presence.sessions_of(id).unwrap_or(0)
        });
        let cluster = Cluster {
            members: &members,
            leader: api.consensus.quorum().leader,
            latencies: &duty::pairs(&api.consensus),
            timing: api.consensus.timing(),
            preferred_region: &state.settings().preferred_region,
        };

        let mut foretold = forecast(&cluster, &losses)
            .map_err(|error| HttpError::new(ApiErrorCode::NotFound, error.to_string()))?;
        foretold.notes.extend(note_on_files(&members, &losses, |id| survey.lags(id)));
        Ok(foretold)
    })
    .await
}
