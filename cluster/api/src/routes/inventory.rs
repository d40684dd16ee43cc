//! Routes that export the list of hosts as a file, in CSV or JSON.
//!
//! Minions choose their grains and error messages, and a spreadsheet runs a cell that looks like a
//! formula. Such cells therefore get a leading apostrophe in CSV.

use super::Api;
use super::extract::Fresh;
use super::host;
use crate::http::{HttpError, Operator, Query};
use axum::Extension;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::host::HostView;
use saltern_api_types::query::HostQuery;
use saltern_model::host::StateRun;
use saltern_wire::Value;
use serde::Deserialize;
use std::sync::Arc;

/// The headings of the columns that precede those of the chosen grains.
const COLUMNS: [&str; 13] = [
    "id",
    "conditions",
    "os",
    "address",
    "labels",
    "master",
    "version",
    "last_run_time",
    "last_run_jid",
    "last_run_result",
    "failure",
    "drifted_states",
    "low_disk",
];

/// The file format of an inventory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InventoryFormat {
    /// Comma-separated values, with a heading and one row for each host.
    Csv,
    /// A JSON array with one object for each host.
    Json,
}

/// Handles `GET /v1/inventory.csv`. It fails like [`download`].
pub async fn as_csv(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<HostQuery>,
    _: Fresh,
) -> Result<Response, HttpError> {
    download(&api, operator, query, InventoryFormat::Csv).await
}

/// Handles `GET /v1/inventory.json`. It fails like [`download`].
pub async fn as_json(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<HostQuery>,
    _: Fresh,
) -> Result<Response, HttpError> {
    download(&api, operator, query, InventoryFormat::Json).await
}

/// Returns the hosts that match `query` and that `operator` may read, as a file to save.
///
/// Fails with `Invalid` if the target, the search or the grains are unusable, and with `Forbidden`
/// if the target needs pillar that the operator may not read.
pub async fn download(
    api: &Arc<Api>,
    operator: Operator,
    query: HostQuery,
    format: InventoryFormat,
) -> Result<Response, HttpError> {
    let grain_names = host::grain_names(&query)?;
    let limit = query.limit.unwrap_or(u32::MAX);
    let hosts = host::find(api, operator, query, limit).await?.0.value.hosts;

    let encoding = api.read_unpinned(move |_, _| {
        let encoded = match format {
            InventoryFormat::Csv => encode_csv(&hosts, &grain_names),
            InventoryFormat::Json => serde_json::to_vec(&hosts).map_err(std::io::Error::from),
        };
        encoded.map_err(|error| {
            let message = format!("cannot encode the inventory: {error}; this is a bug");
            HttpError::new(ApiErrorCode::Internal, message)
        })
    });
    let body = encoding.await?.0.value;

    let (media_type, disposition) = match format {
        InventoryFormat::Csv => {
            ("text/csv; charset=utf-8", "attachment; filename=\"inventory.csv\"")
        }
        InventoryFormat::Json => ("application/json", "attachment; filename=\"inventory.json\""),
    };
    let headers = [(header::CONTENT_TYPE, media_type), (header::CONTENT_DISPOSITION, disposition)];
    Ok((headers, body).into_response())
}

fn encode_csv(hosts: &[HostView], grain_names: &[String]) -> std::io::Result<Vec<u8>> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    let grain_columns = grain_names.iter().map(|name| format!("grains.{name}"));
    let headings = COLUMNS.into_iter().map(str::to_owned).chain(grain_columns);
    writer.write_record(headings.map(defuse))?;

    for host in hosts {
        let grains = grain_names.iter().map(|name| match host.grains.get(name) {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        });
        writer.write_record(cells(host).into_iter().chain(grains).map(defuse))?;
    }
    writer.into_inner().map_err(csv::IntoInnerError::into_error)
}

/// Returns the values of [`COLUMNS`] for `host`.
fn cells(host: &HostView) -> [String; COLUMNS.len()] {
    let conditions: Vec<_> = host.conditions.iter().map(|condition| condition.as_str()).collect();
    let labels: Vec<_> =
        host.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let run = host.last_run.as_ref();

    [
        host.id.to_string(),
        conditions.join(" "),
        host.os.clone().unwrap_or_default(),
        host.address.clone().unwrap_or_default(),
        labels.join(" "),
        host.master.clone().unwrap_or_default(),
        host.version.clone().unwrap_or_default(),
        run.map(|run| run.time.to_string()).unwrap_or_default(),
        run.map(|run| run.jid.to_string()).unwrap_or_default(),
        run.map(StateRun::result).unwrap_or_default(),
        host.failed_run.as_ref().and_then(|run| run.error.clone()).unwrap_or_default(),
        host.drift.map_or(0, |drift| drift.states).to_string(),
        host.low_disk.clone().unwrap_or_default(),
    ]
}

/// Makes `cell` safe for a terminal and for a spreadsheet. Control characters become spaces, and
/// text that would be read as a formula gets a leading apostrophe.
fn defuse(cell: String) -> String {
    let cell =
        if cell.contains(char::is_control) { cell.replace(char::is_control, " ") } else { cell };
    let is_formula =
        cell.trim_start().starts_with(['=', '+', '-', '@']) && cell.parse::<i64>().is_err();
    if is_formula { format!("'{cell}") } else { cell }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn csv_quotes_its_cells_and_defuses_formulas() {
        let host: HostView = serde_json::from_value(json!({
            "id": "web-1", "ordinal": 1, "conditions": ["offline", "frozen"],
            "presence": "disconnected", "os": "=cmd|' /C calc'!A0", "labels": {"role": "web"},
            "grains": {"ipv4": ["a", "b"], "offset": -5, "motd": "\u{1b}[2J\n", "gone": null},
        }))
        .expect("a host");
        let names = ["ipv4", "offset", "motd", "gone"].map(str::to_owned);

        let text = String::from_utf8(encode_csv(&[host], &names).expect("CSV")).expect("UTF-8");

        let (heading, row) = text.split_once('\n').expect("two lines");
        assert!(heading.ends_with(",low_disk,grains.ipv4,grains.offset,grains.motd,grains.gone"));
        let expected = "web-1,offline frozen,'=cmd|' /C calc'!A0,,role=web,,,,,,,0,,\
                        \"[\"\"a\"\",\"\"b\"\"]\",-5, [2J ,\n";
        assert_eq!(row, expected);
    }
}
