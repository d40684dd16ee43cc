//! Routes for drill reports. Each master stores the reports that are sent to it, and any viewer may
//! read them. The verdict of each report is recorded once in the audit log.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator, PathPart};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::drill_reports::{ReportName, ReportSummary};
use saltern_members::drill::shared_request_id;
use saltern_wire::Value;
use std::sync::Arc;

/// The maximum number of fault-injection drill reports in a list. Listing reads one file for each
/// report.
const LISTED_MAX: usize = 50;

/// Handles `POST /v1/drills/{name}`: stores the report of a drill (a fault-injection exercise) on
/// this master, and records its verdict in the audit log.
///
/// Fails with `Invalid` if the name is malformed or the report is not a JSON object, and with
/// `Internal` if the file cannot be written.
pub async fn store(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(name): PathPart,
    JsonBody(report): JsonBody<Value>,
) -> ApiResult<ReportSummary> {
    let name = parse_report_name(&name)?;
    if !report.is_object() {
        return Err(HttpError::new(
            ApiErrorCode::Invalid,
            "invalid drill report: expected a JSON object; send the output of `saltern drill run \
             -o json`",
        ));
    }

    tracing::info!(report = %name, operator = operator.name, "drill report received");

    // Every master that gets the report derives the same request id, so the audit log gets only one
    // entry.
    let verdict = report["verdict"].as_str().unwrap_or("no verdict");
    let request_id = shared_request_id(&["report", name.as_str(), verdict]);
    let target = format!("{name}: {verdict}");
    api.record_audit_with_id(Some(request_id), &operator, "drill.end", &target, None).await;

    // Write the file. Despite its name, `read_unpinned` serves here only to get a blocking thread.
    api.read_unpinned(move |api, _| {
        let storage_error = |error: std::io::Error| {
            HttpError::new(
                ApiErrorCode::Internal,
                format!(
                    "cannot store drill report {name}: {error}; check the free space and \
                     permissions of the master's data directory"
                ),
            )
        };

        api.reports.save(&name, &report).map_err(storage_error)?;
        let string_field = |key: &str| report[key].as_str().map(str::to_owned);
        let scenario = string_field("scenario");
        let verdict = string_field("verdict");
        let started = string_field("started");
        Ok(ReportSummary { name: name.clone(), scenario, verdict, started })
    })
    .await
}

/// Handles `GET /v1/drills`: returns summaries of the drill reports stored on this master.
///
/// Fails with `Internal` if the reports cannot be read from disk.
pub async fn list(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<Vec<ReportSummary>> {
    api.read_unpinned(|api, _| {
        let failed = |error: std::io::Error| {
            HttpError::new(
                ApiErrorCode::Internal,
                format!(
                    "cannot read the drill reports: {error}; check the disk and permissions of the \
                     master's data directory"
                ),
            )
        };
        api.reports.list(LISTED_MAX).map_err(failed)
    })
    .await
}

/// Handles `GET /v1/drills/{name}`: returns one drill report.
///
/// Fails with `Invalid` if the name is malformed, with `NotFound` if this master does not have the
/// report, and with `Internal` if the file cannot be read.
pub async fn show(
    State(api): State<Arc<Api>>,
    PathPart(name): PathPart,
    _: Fresh,
) -> ApiResult<Value> {
    let name = parse_report_name(&name)?;
    api.read_unpinned(move |api, _| match api.reports.read(&name) {
        Ok(Some(report)) => Ok(report),
        Ok(None) => {
            let message = format!(
                "drill report {name} not found on this master: it was not sent here, or was \
                 deleted to make space for newer reports; try another master"
            );
            Err(HttpError::new(ApiErrorCode::NotFound, message))
        }
        Err(error) => Err(HttpError::new(
            ApiErrorCode::Internal,
            format!(
                "cannot read drill report {name}: {error}; check the disk and permissions of the \
                 master's data directory, or try another master"
            ),
        )),
    })
    .await
}

fn parse_report_name(text: &str) -> Result<ReportName, HttpError> {
    text.parse().map_err(|error: saltern_api_types::drill_reports::ReportNameError| {
        HttpError::new(ApiErrorCode::Invalid, error.to_string())
    })
}
