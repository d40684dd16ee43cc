//! The route that predicts the effect of losing a region, a zone or particular masters.

use super::{Api, ApiResult};
use crate::http::{HttpError, Query};
use crate::routes::extract::Fresh;
use axum::extract::State;
use saltern_api_types::query::ForecastQuery;
use saltern_api_types::{ApiErrorCode, Forecast};
use saltern_members::regions::forecast::{ForecastInput, Loss, forecast, note_on_files};
use saltern_members::regions::tasks;
use std::sync::Arc;

/// Handles `GET /v1/cluster/forecast?lose=region:eu`: predicts how the cluster would fare if the
/// given masters were lost.
///
/// Fails with `Invalid` if `lose` is malformed, with `NotFound` if it names something that the
/// cluster does not have, and with `NoQuorum` if this master has no master list yet.
pub async fn predict(
    State(api): State<Arc<Api>>,
    _: Fresh,
    Query(query): Query<ForecastQuery>,
) -> ApiResult<Forecast> {
    let losses = Loss::parse_all(&query.lose)
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))?;

    // Find out which file revisions each master has.
    let survey = api.files.survey().await;

    api.read(move |api, tables| {
        let Some(master_list) = api.master_list() else {
            let message =
                "this master has not caught up with the cluster yet; try again, or use another \
                 master";
            return Err(HttpError::new(ApiErrorCode::NoQuorum, message));
        };

        // Describe the cluster as it is now.
        let members = tasks::members(&api.consensus, &master_list, |id| {
            // A stock minion that uses several masters at once does not have to move.
            let shared = api.presence.shared_sessions_of(id);
            api.presence.sessions_of(id).unwrap_or(0).saturating_sub(shared)
        });
        let cluster = ForecastInput {
            members: &members,
            leader: api.consensus.quorum().leader,
            latencies: &tasks::pairs(&api.consensus),
            timing: api.consensus.timing(),
            preferred_region: &tables.settings().preferred_region,
        };

        // Predict the outcome, and add a note if the surviving masters are missing file revisions.
        let mut prediction = forecast(&cluster, &losses)
            .map_err(|error| HttpError::new(ApiErrorCode::NotFound, error.to_string()))?;
        prediction.notes.extend(note_on_files(&members, &losses, |id| survey.lags(id)));
        Ok(prediction)
    })
    .await
}
