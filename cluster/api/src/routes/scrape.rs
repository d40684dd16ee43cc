//! Routes through which Prometheus finds the hosts and scrapes their statistics.
//!
//! Every master stores the rows of all hosts, so any master responds for any host. Prometheus
//! defines the formats, so these responses carry no log index.

use super::Api;
use crate::http::json::Json;
use crate::http::{HttpError, Operator, PathPart};
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::minion::TargetGroup;
use saltern_statistics::export::exposition;
use saltern_statistics::summary::STALE_INTERVALS;
use saltern_statistics::{Newest, StatisticsError};
use saltern_wire::MinionId;
use saltern_wire::pillar::Labels;
use saltern_wire::time::human;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Handles `GET /v1/discovery`: lists the minions that have statistics and that the operator may
/// read. A host that is down stays listed, so that its series `up` becomes 0.
///
/// Fails if the tables or the statistics cannot be read.
pub async fn discovery(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    headers: HeaderMap,
) -> Result<Json<Vec<TargetGroup>>, HttpError> {
    // The client's own address for this master also works through a proxy or a forwarded port.
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let address = host.map_or_else(|| api.credentials.endpoints.api.to_string(), str::to_owned);

    let reading = api.read_unpinned(move |api, tables| {
        // An empty list would make Prometheus forget all hosts. After an error, it keeps them.
        let hosts = api.statistics.hosts();
        if !api.statistics.status().is_available {
            return Err(StatisticsError::Unavailable("their database is closed".into()).into());
        }

        let mut groups = Vec::new();
        for (ordinal, _) in hosts {
            let Some(id) = tables.name_of(ordinal).filter(|id| operator.can_read(id)) else {
                continue;
            };
            if tables.ordinal_of(&id) == Some(ordinal) {
                groups.push(target_group(&address, &id, tables.labels(&id)?));
            }
        }
        Ok(groups)
    });
    Ok(Json(reading.await?.0.value))
}

/// Handles `GET /metrics/hosts/{id}`: returns a host's newest row in the text format of Prometheus.
/// The status is 503 if the host has no row from its last three intervals.
///
/// Fails if the id is malformed or the operator may not read the minion, and with `NotFound` if its
/// key is not accepted.
pub async fn host(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
) -> Result<Response, HttpError> {
    let id = MinionId::new(id)?;
    operator.require_read(&id)?;

    let reading = api.read_unpinned(move |api, tables| {
        let Some(ordinal) = tables.ordinal_of(&id) else {
            let message = format!(
                "minion {id} not found; run `saltern minion list` to see the accepted minions"
            );
            return Err(HttpError::new(ApiErrorCode::NotFound, message));
        };
        Ok(render(&id, api.statistics.newest(ordinal)?, api.statistics.now_ms()))
    });

    let (status, text) = reading.await?.0.value;
    let kind = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    Ok((status, kind, text).into_response())
}

/// Returns the status and the body for the host `id` at `now_ms`, in Unix milliseconds.
fn render(id: &MinionId, newest: Option<Newest>, now_ms: u64) -> (StatusCode, String) {
    let unavailable = |since: &str| {
        let text = format!(
            "minion {id} has sent no statistics{since}; check it with `saltern minion list`\n"
        );
        (StatusCode::SERVICE_UNAVAILABLE, text)
    };
    let Some(Newest { row, schema, interval, .. }) = newest else { return unavailable("") };

    let age = Duration::from_millis(now_ms.saturating_sub(row.time_ms));
    if age > interval * STALE_INTERVALS {
        return unavailable(&format!(" for {}", human(age)));
    }
    (StatusCode::OK, exposition(&schema, &row.values, row.time_ms))
}

/// Returns the target group of the minion `id`, which is scraped at `address`.
fn target_group(address: &str, id: &MinionId, minion_labels: Labels) -> TargetGroup {
    let mut labels = BTreeMap::from([
        ("instance".to_owned(), id.to_string()),
        ("__metrics_path__".to_owned(), format!("/metrics/hosts/{id}")),
    ]);

    // One invalid label name would make Prometheus refuse the whole list.
    for (name, value) in minion_labels {
        let name = name.replace(|character: char| !character.is_ascii_alphanumeric(), "_");
        labels.insert(format!("__meta_saltern_label_{name}"), value);
    }
    TargetGroup { targets: vec![address.to_owned()], labels }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_statistics::StoredRow;
    use saltern_wire::statistics::{Schema, Series, SeriesKind};
    use serde_json::json;

    fn web() -> MinionId {
        MinionId::new("web-1").expect("an id")
    }

    #[test]
    fn a_row_is_served_for_three_intervals() {
        let schema = Schema { series: vec![Series::new("node_load1", &[], SeriesKind::Gauge)] };
        let newest = || Newest {
            row: StoredRow { time_ms: 1000, sampled_ms: 7, schema: schema.id(), values: vec![0.5] },
            schema: Arc::new(schema.clone()),
            interval: Duration::from_secs(60),
            problems: Vec::new(),
        };

        let (status, text) = render(&web(), Some(newest()), 181_000);
        assert_eq!(status, StatusCode::OK);
        assert!(text.ends_with("node_load1 0.5 1000\n"), "{text}");

        for newest in [Some(newest()), None] {
            let (status, text) = render(&web(), newest, 181_001);
            assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
            assert!(text.starts_with("minion web-1 has sent no statistics"), "{text}");
        }
    }

    #[test]
    fn the_labels_of_a_minion_get_names_that_prometheus_accepts() {
        let labels = Labels::from([("cost-centre.eu".into(), "7".into())]);

        let expected = json!({"targets": ["m1:4511"], "labels": {
            "__meta_saltern_label_cost_centre_eu": "7",
            "__metrics_path__": "/metrics/hosts/web-1",
            "instance": "web-1",
        }});
        assert_eq!(json!(target_group("m1:4511", &web(), labels)), expected);
    }
}
