//! Everything that happens, as server-sent events; and how any stream of this API is sent.

use super::Api;
use crate::http::{HttpError, Operator, Query};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::sse::{Event as SentEvent, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt};
use saltern_consensus::admission::Client;
use saltern_consensus::admission::budget::Reservation;
use saltern_delivery::watch::{Cursor, id_of};
use saltern_wire::LogIndex;
use saltern_wire::api::{ApiErrorCode, EVENTS_KEEPALIVE_MS};
use schemars::JsonSchema;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// The header with which a client says which event it saw last.
const LAST_EVENT_HEADER: &str = "last-event-id";

/// How long a stream waits for this master to apply what its client has seen at another one.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(5);

/// Where a stream begins, for clients that cannot send the header.
#[derive(Debug, Default, Deserialize, JsonSchema)]
pub struct Begin {
    from: Option<String>,
}

/// `GET /v1/events`: each event of the log under its place in it as id, with which a client goes on
/// at any master, by the header `Last-Event-ID` or as `from`. What is in no log (presence) has no
/// id.
pub async fn events(
    State(api): State<Arc<Api>>,
    Extension(client): Extension<Client>,
    Extension(operator): Extension<Operator>,
    Query(Begin { from }): Query<Begin>,
    headers: HeaderMap,
    _: Fresh,
) -> Result<Response, HttpError> {
    let from = begin(&headers, from)?;
    let place = api.stream_place(&client)?;

    if let Some(Cursor { revision, .. }) = from
        && api.consensus.reach(LogIndex(revision), CATCH_UP_WITHIN).await.is_err()
    {
        let message = format!(
            "this master has applied entry {}, and the stream is to go on behind {revision}: \
             ask another master, or wait",
            api.consensus.revision()
        );
        return Err(HttpError::new(ApiErrorCode::Busy, message));
    }

    let watcher = operator.clone();
    let seen = api
        .watch
        .events(from)
        .filter_map(move |event| std::future::ready(watcher.part_of_event(event)));

    let sent = seen.map(|event| {
        let sent = SentEvent::default().event("event");
        let sent = match id_of(&event) {
            Some(id) => sent.id(id.to_string()),
            None => sent,
        };
        sent.json_data(&event)
    });

    Ok(stream(&api, place, operator, sent).into_response())
}

/// The client's last event. The header takes precedence, because a client that reconnects
/// automatically sends it.
fn begin(headers: &HeaderMap, from: Option<String>) -> Result<Option<Cursor>, HttpError> {
    let text = match headers.get(LAST_EVENT_HEADER) {
        Some(value) => Some(String::from_utf8_lossy(value.as_bytes()).into_owned()),
        None => from,
    };
    let parsed =
        text.filter(|text| !text.is_empty()).map(|text| text.parse::<Cursor>()).transpose();
    parsed.map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))
}

/// Sends a stream with signs of life until it ends, the client leaves, the token that opened it
/// ends or the master stops.
pub(super) fn stream<S>(
    api: &Api,
    place: Reservation<Client>,
    operator: Operator,
    events: S,
) -> Sse<impl Stream<Item = Result<SentEvent, axum::Error>> + use<S>>
where
    S: Stream<Item = Result<SentEvent, axum::Error>> + Send + 'static,
{
    let stop = api.stop.clone();
    let authenticator = api.authenticator.clone();
    let over = async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = authenticator.until_ended(operator) => {}
        }
    };

    let events = events.take_until(Box::pin(over)).map(move |event| {
        // The place is the stream's for as long as it lives.
        let _ = &place;
        event
    });
    Sse::new(events)
        .keep_alive(KeepAlive::new().interval(Duration::from_millis(EVENTS_KEEPALIVE_MS)))
}
