//! The routes `/events`, which streams the cluster's events, and `/hook`, which sends one.

use crate::exchange::Exchange;
use crate::login::cookie_token;
use crate::reply::Reply;
use axum::body::Body;
use axum::extract::Path;
use axum::http::{Request, Uri, header};
use axum::response::IntoResponse;
use futures::{StreamExt, stream};
use saltern_api_types::endpoints::{Endpoint, SendEvent, StreamEvents};
use saltern_api_types::event::SendEventRequest;
use saltern_api_types::web_request::event_data;
use saltern_model::event::{Event, STAMP_FIELD};
use saltern_wire::Value;
use serde_json::json;

/// Handles `GET /events`. This is the only route that accepts the cookie, because a browser's
/// `EventSource` cannot set a header.
pub(crate) async fn watch(exchange: Exchange) -> Reply {
    let caller = match (exchange.caller(), cookie_token(&exchange.headers)) {
        (Err(_), Some(token)) => exchange.anonymous.with_token(token),
        (caller, _) => caller?,
    };

    let events = caller.events(StreamEvents).await?;
    let messages = events.map(|event| event.map(|(event, _)| message(event)));
    let body = Body::from_stream(stream::iter([Ok("retry: 400\n".to_owned())]).chain(messages));
    Ok(([(header::CONTENT_TYPE, "text/event-stream")], body).into_response())
}

/// Handles `POST /hook` and the paths below it. With a token, the caller sends the event. Without
/// one, the path must name one of the cluster's webhooks, which checks its own secret.
pub(crate) async fn hook(
    exchange: Exchange,
    uri: Uri,
    path: Option<Path<String>>,
    body: Body,
) -> Reply {
    if exchange.caller().is_err() && path.is_some() {
        let mut request = Request::post(uri);
        for (name, value) in &exchange.headers {
            request = request.header(name, value);
        }
        exchange.anonymous.send(request, body).await?;
        return Ok(exchange.reply(&json!({"success": true})));
    }

    let caller = exchange.caller()?;
    let body = exchange.read(body).await?;
    let headers = exchange.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let data = event_data(headers, uri.query().unwrap_or_default(), &body)?;
    let tag = format!("salt/netapi/hook/{}", path.map(|path| path.0).unwrap_or_default());

    let request = SendEventRequest { tag: tag.trim_end_matches('/').into(), data };
    caller.post(SendEvent.body(&request)).await?;
    Ok(exchange.reply(&json!({"success": true})))
}

/// Formats `event` as Salt does. It has no `event` line, so browsers pass it to `onmessage`.
fn message(event: Event) -> String {
    let Event { tag, mut data, time, .. } = event;
    if let Value::Object(fields) = &mut data {
        fields.insert(STAMP_FIELD.into(), time.salt_stamp().into());
    }

    // A line break in a tag would let its sender forge another event.
    let line = tag.replace(char::is_control, "?");
    format!("tag: {line}\ndata: {}\n\n", json!({"tag": tag, "data": data}))
}
