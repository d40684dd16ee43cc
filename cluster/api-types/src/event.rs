//! The requests and responses for sending events, reading past events and managing webhooks.

use saltern_model::event::Event;
use saltern_model::webhook::WebhookKind;
use saltern_wire::Map;
use saltern_wire::event::Cursor;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of events in one page of the event history.
pub const HISTORY_EVENTS_MAX: usize = 1000;

/// A request to send an event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SendEventRequest {
    /// The event's tag, of at most 255 bytes. The tags of the cluster's own events are reserved.
    pub tag: String,
    /// The event's data, of at most 64 KiB.
    #[serde(default)]
    pub data: Map,
}

/// The confirmation that a majority of the masters has stored an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventReceipt {
    /// The event's id.
    pub id: Cursor,
    /// Whether a webhook had already received the delivery id, and so sent no second event.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
}

/// One page of past events.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventHistory {
    /// The events, oldest first if the request has `after`, `since` or `since_ms`, and otherwise
    /// newest first. A page can be short or empty although more events follow.
    pub events: Vec<Event>,
    /// The value of `after` (if oldest first) or `before` for the next page. It is absent at the
    /// end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Cursor>,
    /// Whether events that the request asks for may be missing, because they were too old and have
    /// been deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gap: bool,
}

/// A request to create a webhook. It has no `Debug` form, because it contains the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateWebhookRequest {
    /// The webhook's name. Senders post to `/hook/NAME`.
    pub name: String,
    /// The way in which senders are authenticated.
    pub kind: WebhookKind,
    /// The secret, of 16 to 256 printable ASCII characters. No response contains it.
    pub secret: String,
    /// The tag of the webhook's events, which must begin with `salt/`. The default is
    /// `salt/netapi/hook/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag_prefix: Option<String>,
    /// Whether to replace a webhook of the same name.
    #[serde(default)]
    pub replace: bool,
}
