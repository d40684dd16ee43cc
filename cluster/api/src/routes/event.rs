//! The routes that send an event and that stream events as server-sent events (SSE), and the helper
//! that sends all streams of this API.

use super::{Api, ApiResult};
use crate::http::json::{EventStream, Message, with_json_data};
use crate::http::{HttpError, JsonBody, Operator, Query};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::{FromRequestParts, State};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::sse::{Event as SentEvent, KeepAlive};
use futures::{Stream, StreamExt};
use saltern_api_types::event::{EventReceipt, SendEventRequest};
use saltern_api_types::query::EventStreamQuery;
use saltern_api_types::{ApiErrorCode, EVENTS_KEEPALIVE_MS};
use saltern_consensus::admission::Client;
use saltern_consensus::admission::budget::Reservation;
use saltern_delivery::watch::{Cursor, event_id};
use saltern_model::access::Role;
use saltern_model::event::Event;
use saltern_model::event_types::is_documented;
use saltern_store::command::{Command, CommandError, EventCommand, Reply};
use saltern_wire::event::{check_custom_tag, check_event};
use saltern_wire::{LogIndex, Value};
use std::sync::Arc;
use std::time::Duration;

/// The header in which a reconnecting client sends the id of the last event that it received.
const LAST_EVENT_HEADER: &str = "last-event-id";

/// The longest time that a new stream waits for this master to apply the log entries that the
/// client has already seen on another master.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// An extractor for a caller that may send at least some events. Other callers are rejected before
/// their request body is read. The state machine checks the tag.
pub struct MaySendEvents(Operator);

impl FromRequestParts<Arc<Api>> for MaySendEvents {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, HttpError> {
        let message = "you are not allowed to send events; ask an admin to allow their tags";
        let forbidden = || HttpError::new(ApiErrorCode::Forbidden, message);
        let operator = parts.extensions.get::<Operator>().cloned().ok_or_else(forbidden)?;

        let grant = api.pusher(&operator).grant;
        if grant.role == Role::Admin || !grant.events.is_empty() {
            return Ok(Self(operator));
        }

        let action = "event.send".into();
        let path = parts.uri.path().to_owned();
        api.consensus.audit_denied_request(operator.actor(), action, path, message.into()).await;
        Err(forbidden())
    }
}

/// Handles `GET /v1/events`: streams the events that the operator may read.
///
/// An event that comes from the Raft log has its log position as its id. A client can resume from
/// that id at any master, with the `Last-Event-ID` header or the `from` parameter. Presence events
/// are not in the log and have no id. The stream begins with a message that has only an id, so that
/// a client can also resume before its first event.
///
/// Fails with `Invalid` if the id is malformed, and with `Busy` if too many streams are open or
/// this master does not catch up with the id in time.
pub async fn events(
    State(api): State<Arc<Api>>,
    Extension(client): Extension<Client>,
    Extension(operator): Extension<Operator>,
    Query(EventStreamQuery { from }): Query<EventStreamQuery>,
    headers: HeaderMap,
    _: Fresh,
) -> Result<EventStream<Event>, HttpError> {
    let from = resume_cursor(&headers, from)?;
    let slot = api.reserve_stream_slot(&client)?;

    // The client may come from a master that is further ahead in the log.
    if let Some(Cursor { revision, .. }) = from
        && api.consensus.wait_until_applied(LogIndex(revision), CATCH_UP_TIMEOUT).await.is_err()
    {
        let message = format!(
            "cannot resume the event stream after log index {revision}: this master has only \
             applied log index {}; try again, or use another master",
            api.consensus.revision()
        );
        return Err(HttpError::new(ApiErrorCode::Busy, message));
    }

    let start = from.unwrap_or_else(|| Cursor::after_entry(api.consensus.tables().applied_index()));
    let opening = Ok::<_, axum::Error>(Message::id(&start.to_string()));

    // Reduce each event to the part that the operator may read.
    let watcher = operator.clone();
    let visible = api
        .watch
        .events(Some(start))
        .inspect(|event| debug_assert!(is_documented(event), "{event:?} is not in EVENT_TYPES"))
        .filter_map(move |event| std::future::ready(watcher.filter_event(event)));

    // Encode each event as a server-sent event (SSE), with an id if it has one.
    let sse = visible.map(|event| {
        let sse = SentEvent::default().event("event");
        let sse = match event_id(&event) {
            Some(id) => sse.id(id.to_string()),
            None => sse,
        };
        with_json_data(sse, &event)
    });

    let sse = futures::stream::iter([opening]).chain(sse);
    Ok(sse_response(&api, slot, operator, sse))
}

/// Handles `POST /v1/events`: sends an event in the operator's name, and returns its id.
///
/// Fails with `Invalid` if the event is malformed or its tag is reserved, and with `Forbidden` if
/// the operator may not send the tag. Also fails if the command cannot be committed.
pub async fn send(
    State(api): State<Arc<Api>>,
    MaySendEvents(operator): MaySendEvents,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<SendEventRequest>,
) -> ApiResult<EventReceipt> {
    let request_id = request_id.bind(&api, &operator, "event.send", &request)?;

    // The state machine does not look into the data, and an oversized event must not enter the log.
    let data = Value::Object(request.data);
    check_custom_tag(&request.tag)
        .and_then(|()| check_event(&request.tag, &data))
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))?;

    let command = Command::Event(EventCommand::Send { tag: request.tag, data: data.into() });
    let reply = api.propose(&operator, command, request_id).await?.applied?;
    Ok(api.answer(receipt(reply)?))
}

/// Converts the reply to a command that sends an event. Fails for any other reply, which can only
/// be the stored reply to another request with the same id.
pub(super) fn receipt(reply: Reply) -> Result<EventReceipt, HttpError> {
    let Reply::Sent { event, repeated } = reply else {
        return Err(CommandError::RequestIdReused.into());
    };
    Ok(EventReceipt { id: event, repeated })
}

/// Returns the log position of the client's last event, or `None` for a new stream. The
/// `Last-Event-ID` header takes precedence over the query parameter `from`, because a client that
/// reconnects automatically sends the header.
///
/// Fails with `Invalid` if the position is malformed.
fn resume_cursor(headers: &HeaderMap, from: Option<String>) -> Result<Option<Cursor>, HttpError> {
    let text = match headers.get(LAST_EVENT_HEADER) {
        Some(value) => Some(String::from_utf8_lossy(value.as_bytes()).into_owned()),
        None => from,
    };
    let parsed =
        text.filter(|text| !text.is_empty()).map(|text| text.parse::<Cursor>()).transpose();
    parsed.map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))
}

/// Turns `events` into an SSE response with keep-alive messages. The response ends when `events`
/// ends, the client disconnects, the operator's access ends or changes, or the master stops.
/// Until then it holds `slot`, its reservation under the limit on open streams.
pub(super) fn sse_response<T: 'static>(
    api: &Api,
    slot: Reservation<Client>,
    operator: Operator,
    events: impl Stream<Item = Result<Message<T>, axum::Error>> + Send + 'static,
) -> EventStream<T> {
    let stop = api.stop.clone();
    let authenticator = api.authenticator.clone();
    let should_end = async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = authenticator.until_access_ends(operator) => {}
        }
    };

    let events = events.take_until(Box::pin(should_end)).map(move |event| {
        // Capture the reservation, so that the slot stays taken as long as the stream exists.
        let _ = &slot;
        event
    });
    let keep_alive = KeepAlive::new().interval(Duration::from_millis(EVENTS_KEEPALIVE_MS));
    EventStream::new(events, keep_alive)
}
