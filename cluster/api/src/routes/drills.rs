//! Reports of drills: kept by each master that is sent one, read by any viewer. Their verdicts
//! stand in the audit log, once each.

use super::{Answered, Api};
use crate::http::{HttpError, JsonBody, Operator, PathPart};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use saltern_members::drill::shared_name;
use saltern_wire::Value;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::api::drills::{ReportName, ReportSummary};
use std::sync::Arc;

/// Reports in a list: each is a file that is read for it.
const LISTED_MAX: usize = 50;

/// `POST /v1/drills/{name}`
pub async fn keep(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(name): PathPart,
    JsonBody(report): JsonBody<Value>,
) -> Answered<ReportSummary> {
    let name = named(&name)?;
    if !report.is_object() {
        return Err(HttpError::new(
            ApiErrorCode::Invalid,
            "a report is a JSON object, this is none: send what `-o json` prints",
        ));
    }

    tracing::info!(report = %name, operator = operator.name, "the report of a drill was sent here");
    let verdict = report["verdict"].as_str().unwrap_or("no verdict");
    let entry = shared_name(&["report", name.as_str(), verdict]);
    let target = format!("{name}: {verdict}");
    api.note_under(Some(entry), &operator, "drill.end", &target, None).await;

    api.read_in_steps(move |api, _| {
        let failed = |error: std::io::Error| {
            HttpError::new(
                ApiErrorCode::Internal,
                format!("the report {name} cannot be kept: {error}; make room, or see the disk"),
            )
        };

        api.reports.keep(&name, &report).map_err(failed)?;
        let text = |key: &str| report[key].as_str().map(str::to_owned);
        let scenario = text("scenario");
        let verdict = text("verdict");
        let started = text("started");
        Ok(ReportSummary { name: name.clone(), scenario, verdict, started })
    })
    .await
}

/// `GET /v1/drills`
pub async fn list(State(api): State<Arc<Api>>, _: Fresh) -> Answered<Vec<ReportSummary>> {
    api.read_in_steps(|api, _| {
        let failed = |error: std::io::Error| {
            HttpError::new(
                ApiErrorCode::Internal,
                format!("the reports of drills cannot be read: {error}; see the disk"),
            )
        };
        api.reports.list(LISTED_MAX).map_err(failed)
    })
    .await
}

/// `GET /v1/drills/{name}`
pub async fn show(
    State(api): State<Arc<Api>>,
    PathPart(name): PathPart,
    _: Fresh,
) -> Answered<Value> {
    let name = named(&name)?;
    api.read_in_steps(move |api, _| match api.reports.read(&name) {
        Ok(Some(report)) => Ok(report),
        Ok(None) => {
            let message = format!(
                "there is no report {name} at this master: it was not sent here, \
                 or has been forgotten"
            );
            Err(HttpError::new(ApiErrorCode::NotFound, message))
        }
        Err(error) => Err(HttpError::new(
            ApiErrorCode::Internal,
            format!("the report {name} cannot be read: {error}"),
        )),
    })
    .await
}

fn named(text: &str) -> Result<ReportName, HttpError> {
    text.parse().map_err(|error: saltern_wire::api::drills::ReportNameError| {
        HttpError::new(ApiErrorCode::Invalid, error.to_string())
    })
}
