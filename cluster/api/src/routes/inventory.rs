//! Routes that export the list of minions as a file, in CSV or JSON.

use super::Api;
use super::extract::Fresh;
use super::minion;
use crate::http::{HttpError, Operator, Query};
use axum::Extension;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use saltern_api_types::query::MinionQuery;
use saltern_api_types::{ApiErrorCode, MinionView, spreadsheet};
use saltern_model::host::StateRun;
use saltern_wire::Value;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The headings of the columns that precede those of the chosen grains.
const COLUMNS: [&str; 14] = [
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
    "patch_status",
];

/// The file format of an inventory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InventoryFormat {
    /// Comma-separated values, with a heading and one row for each minion.
    Csv,
    /// A JSON array with one object for each minion.
    Json,
}

/// Handles `GET /v1/inventory.csv`. It fails like [`download`].
pub async fn as_csv(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<MinionQuery>,
    _: Fresh,
) -> Result<Response, HttpError> {
    download(&api, operator, query, InventoryFormat::Csv).await
}

/// Handles `GET /v1/inventory.json`. It fails like [`download`].
pub async fn as_json(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<MinionQuery>,
    _: Fresh,
) -> Result<Response, HttpError> {
    download(&api, operator, query, InventoryFormat::Json).await
}

/// Returns the minions that match `query` and that `operator` may read, as a file to save.
///
/// Fails with `Invalid` if the target, the search or the grains are unusable, and with `Forbidden`
/// if the target needs pillar that the operator may not read.
pub async fn download(
    api: &Arc<Api>,
    operator: Operator,
    query: MinionQuery,
    format: InventoryFormat,
) -> Result<Response, HttpError> {
    let grain_names = minion::grain_names(&query)?;

    // Only a list with a limit has the versions of the minions that are offline.
    let query = MinionQuery { limit: query.limit.or(Some(u32::MAX)), ..query };
    let minions = minion::find(api, operator, query).await?.0.value.minions;

    attachment(api, "inventory", format, minions, move |all| encode_csv(all, &grain_names)).await
}

/// Returns `list` as a file to save, whose `name` gets the extension of `format`.
///
/// Fails if the master is too busy to encode it.
pub async fn attachment<T: Serialize + Send + 'static>(
    api: &Arc<Api>,
    name: &'static str,
    format: InventoryFormat,
    list: T,
    to_csv: impl FnOnce(&T) -> std::io::Result<Vec<u8>> + Send + 'static,
) -> Result<Response, HttpError> {
    let encoding = api.read_unpinned(move |_, _| {
        let encoded = match format {
            InventoryFormat::Csv => to_csv(&list),
            InventoryFormat::Json => serde_json::to_vec(&list).map_err(std::io::Error::from),
        };
        encoded.map_err(|error| {
            let message = format!("cannot encode the inventory: {error}; this is a bug");
            HttpError::new(ApiErrorCode::Internal, message)
        })
    });
    let body = encoding.await?.0.value;

    let (media_type, extension) = match format {
        InventoryFormat::Csv => ("text/csv; charset=utf-8", "csv"),
        InventoryFormat::Json => ("application/json", "json"),
    };
    let headers = [
        (header::CONTENT_TYPE, media_type.to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}.{extension}\"")),
    ];
    Ok((headers, body).into_response())
}

fn encode_csv(minions: &[MinionView], grain_names: &[String]) -> std::io::Result<Vec<u8>> {
    let grain_columns = grain_names.iter().map(|name| format!("grains.{name}"));
    let headings = COLUMNS.into_iter().map(str::to_owned).chain(grain_columns);

    let rows = minions.iter().map(|minion| {
        let grain = move |name: &String| minion.grains.as_ref()?.get(name);
        let grains = grain_names.iter().map(move |name| match grain(name) {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        });
        cells(minion).into_iter().chain(grains)
    });
    spreadsheet::encode(headings, rows)
}

/// Returns the values of [`COLUMNS`] for `minion`.
fn cells(minion: &MinionView) -> [String; COLUMNS.len()] {
    let conditions: Vec<_> = minion.conditions.iter().map(|condition| condition.as_str()).collect();
    let labels: Vec<_> =
        minion.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let run = minion.last_run.as_ref();

    [
        minion.id.to_string(),
        conditions.join(" "),
        minion.os.clone().unwrap_or_default(),
        minion.address.clone().unwrap_or_default(),
        labels.join(" "),
        minion.master.clone().unwrap_or_default(),
        minion.version.clone().unwrap_or_default(),
        run.map(|run| run.time.to_string()).unwrap_or_default(),
        run.map(|run| run.jid.to_string()).unwrap_or_default(),
        run.map(StateRun::result).unwrap_or_default(),
        minion.failed_run.as_ref().and_then(|run| run.error.clone()).unwrap_or_default(),
        minion.drift.map_or(0, |drift| drift.states).to_string(),
        minion.low_disk.clone().unwrap_or_default(),
        minion.patch_status.as_str().to_owned(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn csv_quotes_its_cells_and_defuses_formulas() {
        let minion: MinionView = serde_json::from_value(json!({
            "id": "web-1", "ordinal": 1, "conditions": ["offline", "frozen"],
            "presence": "disconnected", "os": "=cmd|' /C calc'!A0", "labels": {"role": "web"},
            "grains": {"ipv4": ["a", "b"], "offset": -5, "motd": "\u{1b}[2J\n", "gone": null},
        }))
        .expect("a minion");
        let names = ["ipv4", "offset", "motd", "gone"].map(str::to_owned);

        let text = String::from_utf8(encode_csv(&[minion], &names).expect("CSV")).expect("UTF-8");

        let (heading, row) = text.split_once('\n').expect("two lines");
        assert!(
            heading.ends_with(",patch_status,grains.ipv4,grains.offset,grains.motd,grains.gone")
        );
        let expected = "web-1,offline frozen,'=cmd|' /C calc'!A0,,role=web,,,,,,,0,,unknown,\
                        \"[\"\"a\"\",\"\"b\"\"]\",-5, [2J ,\n";
        assert_eq!(row, expected);
    }
}
