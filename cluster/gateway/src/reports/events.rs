//! Publishes the events of stock minions, in the shapes of a native minion's events.
//!
//! Salt sends an event to each master of the minion, and nothing in the copies identifies it. Every
//! master therefore proposes its copy with a hash, and the state machine publishes one of them.
//!
//! Salt repeats a request whose reply it has missed, with a new `nonce` and `ts`. A repetition can
//! therefore be recognised only if the event has an *identity*: its job, or the time at which the
//! minion has fired it. Any other repetition is equal to a new event in every field, so it is
//! published.
//!
//! Salt also sends a start event whenever it connects to a master. That event waits here until a
//! probe has identified the minion's process, and is published once for each process. Otherwise the
//! restart of a master would look like a restart of the whole fleet.

use super::{Reports, Sender, hash, invalid};
use crate::context::{Context, Minion};
use lru::LruCache;
use saltern_store::command::EventCopy;
use saltern_system::lock::Mutex;
use saltern_wire::minion_event::{
    CALL_BYTES_MAX, CALL_EVENTS_MAX, ENVELOPE_FIELDS, MinionEvent, check_tag_owner, omit_details,
    shorten_tag, start_tag,
};
use saltern_wire::session::CallError;
use saltern_wire::{Map, MasterId, MinionId, Ordinal, Value};
use serde::Deserialize;
use serde_json::json;
use std::num::NonZeroUsize;
use std::time::Duration;

/// The fields of a request that belong to Salt's transport. `tok` is a credential of the minion.
const TRANSPORT_FIELDS: [&str; 6] = ["tok", "nonce", "ts", "sig", "traceparent", "tracestate"];

/// The tag of Salt's older start event. The reactor matches it with the newer event.
const OLD_START_TAG: &str = "minion_start";

/// The tag of the event with which Salt reports an exception.
const ERROR_TAG: &str = "_salt_error";

/// The maximum number of events that are published of one request. It is the burst of a minion's
/// rate limit.
const EVENTS_MAX: usize = 1_000;

/// The time for which a start event and the answer to a probe wait for each other. It allows for a
/// minion that is busy with its start.
const START_KEPT: Duration = Duration::from_secs(300);

/// The time within which equal direct events without a job are copies. Salt sends them in a row.
const DIRECT_COPIES_WITHIN: Duration = Duration::from_secs(10);

/// The number of direct events that a master remembers, which allows for 1,000 a second.
const DIRECT_EVENTS_MAX: NonZeroUsize = NonZeroUsize::new(10_000).expect("it is not zero");

/// The monotonic time of the first copy of each recent direct event, by minion and hash.
///
/// A *direct* event bypasses the minion's main process, as those of `salt-call` and `fire_event`
/// do. Salt sends one copy for each configured master, but all of them to the same master.
pub(super) struct DirectEvents(Mutex<LruCache<(Ordinal, [u8; 8]), Duration>>);

/// The minions that have recently connected to this master.
pub(super) struct Starts(Mutex<LruCache<Ordinal, Start>>);

/// The two halves of a minion's start, which arrive in any order.
#[derive(Default)]
struct Start {
    event: Option<MinionEvent>,
    /// The identity of the event, from the answer to a probe.
    copy: Option<EventCopy>,
    /// The monotonic time at which both are forgotten.
    expires: Duration,
}

/// The two forms of the request `_minion_event`.
#[derive(Deserialize)]
struct EventRequest {
    tag: Option<String>,
    #[serde(default)]
    data: Value,
    events: Option<Vec<ListedEvent>>,
    #[serde(flatten)]
    preload: Map,
}

/// An event in a list. Only beacons send lists.
#[derive(Deserialize)]
struct ListedEvent {
    tag: String,
    #[serde(default)]
    data: Value,
    /// The exception that the beacon has raised.
    error: Option<String>,
}

/// Returns whether the `fields` of a request have a direct event, whose sender waits for the reply.
pub(crate) fn is_direct_event(fields: &Map) -> bool {
    // The minion's main process always adds this field.
    !fields.contains_key("pretag")
}

/// Masks and commits the events in the `fields` of a request.
pub(super) async fn receive(
    sender: &Sender<'_>,
    Reports { starts, direct_events }: &Reports,
    fields: Map,
) -> Result<(), CallError> {
    let Sender { context, minion, .. } = *sender;
    let mut receipt = json!(fields.get("nonce"));
    let mut identity = stamp_of(&fields).cloned();
    let is_direct = is_direct_event(&fields);

    let mut fields = Value::Object(fields);
    sender.mask(&mut fields).await?;
    let events = translate(&minion.id, fields)?;

    if let [event] = &events[..] {
        let announcement = format!("Minion {} started at ", minion.id);
        let is_start = event.data.as_str().is_some_and(|text| text.starts_with(&announcement));
        if is_start && event.tag == OLD_START_TAG {
            return Ok(());
        }
        if is_start && event.tag == start_tag(&minion.id) {
            return starts.update(context, minion, |start| start.event = Some(event.clone())).await;
        }

        // The state machine would skip the event without telling the sender.
        if is_direct {
            let patterns = context.tables().settings().minion_event_tags.clone();
            check_tag_owner(&event.tag, &minion.id, &patterns).map_err(invalid)?;
        }

        if let Some(job) = event.job {
            identity.get_or_insert(json!(job));
        } else if is_direct {
            receipt = direct_events.receipt(minion.ordinal, event, context.io.clock.monotonic());
        }
    }

    let has_copies = !is_direct && !is_in_failover_mode(context, minion);
    let (scope, receipt) = scope_and_receipt(identity, receipt, has_copies, context.consensus.id());
    for (index, events) in split_into_calls(events).into_iter().enumerate() {
        let copy = received(context, &json!([events, scope]), &json!([receipt, index]));
        publish(context, minion, events, copy).await?;
    }
    Ok(())
}

/// Returns the time at which the event in the `fields` of a request was fired on the minion's own
/// bus. It has microseconds, and stays the same in a repetition.
///
/// Salt passes it on only with its errors, and with the events that it sends about a running job.
/// It removes it from those of `event.send` and of beacons.
fn stamp_of(fields: &Map) -> Option<&Value> {
    if is_direct_event(fields) {
        return None;
    }
    if fields.get("tag").and_then(Value::as_str) == Some(ERROR_TAG) {
        return fields.get("data")?.get("_stamp");
    }
    fields.get("_stamp")
}

/// Returns whether `minion` is known to use one master at a time.
fn is_in_failover_mode(context: &Context, minion: &Minion) -> bool {
    let reports = context.presence.stock_reports(&minion.id);
    reports.values().any(|report| report.config.is_some_and(|config| config.failover))
}

/// Returns the scope and the receipt of a request, which decide whether an equal event is a copy.
/// Requests at different masters are copies if their scopes are equal. Requests at one master are
/// copies if their receipts are equal too.
///
/// `has_copies` is whether the minion may have sent the request to others than this `master`.
fn scope_and_receipt(
    identity: Option<Value>,
    receipt: Value,
    has_copies: bool,
    master: MasterId,
) -> (Value, Value) {
    match identity {
        Some(identity) => (identity.clone(), identity),
        None if has_copies => (Value::Null, receipt),
        None => (json!(master), receipt),
    }
}

impl Default for DirectEvents {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(DIRECT_EVENTS_MAX)))
    }
}

impl DirectEvents {
    /// Returns a value that is the same for all copies of `event`, so that they count as one.
    fn receipt(&self, minion: Ordinal, event: &MinionEvent, now: Duration) -> Value {
        let digest = hash(&json!(event));
        let mut recent = self.0.lock();
        let first = recent.get_or_insert_mut((minion, digest), || now);
        if now >= *first + DIRECT_COPIES_WITHIN {
            *first = now;
        }
        json!(*first)
    }
}

impl Default for Starts {
    fn default() -> Self {
        // It has at most one entry for each accepted minion.
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl Starts {
    /// Notes the `process` that has answered a probe. If it is unknown, the start events that
    /// different masters receive at about the same time count as one.
    pub(super) async fn handle_probe(
        &self,
        context: &Context,
        minion: &Minion,
        process: Option<u64>,
    ) -> Result<(), CallError> {
        let copy = match process {
            Some(process) => EventCopy::Start { process },
            None => received(context, &json!("start"), &json!(context.io.clock.wall_unix_micros())),
        };
        self.update(context, minion, |start| start.copy = Some(copy)).await
    }

    /// Applies `change` to the start of `minion`, and commits the event if both halves are there.
    async fn update(
        &self,
        context: &Context,
        minion: &Minion,
        change: impl FnOnce(&mut Start),
    ) -> Result<(), CallError> {
        let now = context.io.clock.monotonic();
        let complete = {
            let mut starts = self.0.lock();
            while starts.peek_lru().is_some_and(|(_, start)| start.expires <= now) {
                starts.pop_lru();
            }

            let start = starts.get_or_insert_mut(minion.ordinal, Start::default);
            start.expires = now + START_KEPT;
            change(start);
            start.take_if_complete()
        };

        let Some((event, copy)) = complete else { return Ok(()) };
        publish(context, minion, vec![event], copy).await
    }
}

impl Start {
    fn take_if_complete(&mut self) -> Option<(MinionEvent, EventCopy)> {
        let event = self.event.clone()?;
        let copy = self.copy.take()?;

        // The probe may have been answered by the previous process. The event stays for the next
        // probe, which is harmless if the process is known.
        if !matches!(copy, EventCopy::Start { .. }) {
            self.event = None;
        }
        Some((event, copy))
    }
}

/// Returns the identity of this master's copy of events. `content` is equal in all copies, and
/// `receipt` differs for each event with that content at this master.
fn received(context: &Context, content: &Value, receipt: &Value) -> EventCopy {
    EventCopy::Received {
        digest: u64::from_be_bytes(hash(content)),
        master: context.consensus.id(),
        number: u32::from_be_bytes(hash(receipt)),
    }
}

async fn publish(
    context: &Context,
    minion: &Minion,
    events: Vec<MinionEvent>,
    copy: EventCopy,
) -> Result<(), CallError> {
    let Minion { id, ordinal, .. } = minion;
    let attempt = |deadline| {
        context.sessions.publish_stock_events(id, *ordinal, events.clone(), copy, deadline)
    };
    context.retry(minion, attempt).await
}

/// Converts the `fields` of a request from `minion` into valid events.
///
/// Fails with `Invalid` if the request is malformed, or if a native minion would refuse the event.
fn translate(minion: &MinionId, fields: Value) -> Result<Vec<MinionEvent>, CallError> {
    let EventRequest { tag, data, events, mut preload } =
        serde_json::from_value(fields).map_err(invalid)?;

    if let Some(listed) = events {
        if preload.get("pretag").is_some_and(|pretag| !pretag.is_null()) {
            return Err(invalid("a list of events cannot have a pretag; send the complete tags"));
        }
        return Ok(translate_list(minion, listed));
    }

    preload
        .retain(|name, _| !ENVELOPE_FIELDS.iter().chain(&TRANSPORT_FIELDS).any(|own| own == name));
    let jid = preload.get("jid").or(data.get("__pub_jid"));
    let job = jid.and_then(|jid| jid.as_str()?.parse().ok());
    let mut event = MinionEvent { preload, job, ..MinionEvent::new(tag.unwrap_or_default(), data) };

    // The event about a state is sent even if the state's name or its changes are too long.
    if event.tag.starts_with("salt/") && event.data["ret"].is_object() {
        event.tag = shorten_tag(&event.tag);
        if event.check().is_err() {
            omit_details(&mut event.data);
        }
    }

    event.check().map_err(invalid)?;
    Ok(vec![event])
}

fn translate_list(minion: &MinionId, listed: Vec<ListedEvent>) -> Vec<MinionEvent> {
    let dropped = listed.len().saturating_sub(EVENTS_MAX);
    let convert = |ListedEvent { tag, data, error }| match error {
        Some(error) => {
            let beacon = tag.split('/').nth(3).unwrap_or_default();
            MinionEvent::of_failed_beacon(minion, beacon, &error)
        }
        None => MinionEvent::valid_beacon_event(&tag, data),
    };

    let mut events: Vec<MinionEvent> = listed.into_iter().take(EVENTS_MAX).map(convert).collect();
    if dropped > 0 {
        events.push(MinionEvent::of_dropped_beacon_events(minion, dropped as u64));
    }
    events
}

/// Splits `events` into groups that each fit into one call.
fn split_into_calls(events: Vec<MinionEvent>) -> Vec<Vec<MinionEvent>> {
    let mut calls: Vec<Vec<MinionEvent>> = Vec::new();
    let mut call_bytes = 0;
    for event in events {
        let bytes = event.bytes();
        call_bytes += bytes;
        match calls.last_mut() {
            Some(call) if call.len() < CALL_EVENTS_MAX && call_bytes <= CALL_BYTES_MAX => {
                call.push(event);
            }
            Some(_) | None => {
                calls.push(vec![event]);
                call_bytes = bytes;
            }
        }
    }
    calls
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::limits::EVENT_BYTES_MAX;

    fn web() -> MinionId {
        "web".parse().unwrap()
    }

    #[test]
    fn an_event_keeps_its_preload_and_loses_the_fields_of_the_transport() {
        let jid = "20260102030405060700";
        let fields = json!({
            "id": "db", "tag": "a", "data": 1, "jid": jid, "tok": "t", "nonce": "n", "_stamp": "s",
        });

        let events = translate(&web(), fields).unwrap();

        let expected = json!({
            "id": "web", "cmd": "_minion_event", "pretag": null, "tag": "a", "data": 1, "jid": jid,
        });
        assert_eq!(events[0].envelope(&web()), expected);
        assert_eq!(events[0].job, Some(jid.parse().unwrap()));
    }

    #[test]
    fn only_the_event_of_a_state_is_shortened() {
        let data = json!({"ret": {"result": false, "comment": "x".repeat(EVENT_BYTES_MAX)}});
        let send = |tag: &str| translate(&web(), json!({"tag": tag, "data": data}));

        assert_eq!(send("salt/state_result/req/web/a\nb").unwrap()[0].data["ret"]["result"], false);
        assert!(send("a").is_err());
    }

    #[test]
    fn a_list_reports_failed_beacons_and_its_excess() {
        let mut listed = vec![json!({"tag": "salt/beacon/web/load/", "data": {}}); EVENTS_MAX + 5];
        listed[0]["error"] = json!("broken");

        let calls = split_into_calls(translate(&web(), json!({"events": listed})).unwrap());

        assert_eq!(calls[0][0].tag, "salt/beacon/web/_error/load");
        assert_eq!(calls[0][1].envelope(&web()), json!({"id": "web"}));
        assert_eq!(calls[EVENTS_MAX / CALL_EVENTS_MAX][0].dropped_beacon_events(), Some(5));
    }

    #[test]
    fn equal_direct_events_are_copies_only_for_a_moment() {
        let direct = DirectEvents::default();
        let receipt = |now| direct.receipt(Ordinal(1), &MinionEvent::new("a", json!(1)), now);

        let first = receipt(Duration::ZERO);

        assert_eq!(receipt(DIRECT_COPIES_WITHIN / 2), first);
        assert_ne!(receipt(DIRECT_COPIES_WITHIN), first);
    }

    #[test]
    fn only_a_stamp_that_salt_has_set_identifies_an_event() {
        let stamp = |fields: Value| stamp_of(fields.as_object().unwrap()).cloned();
        let stamped = json!({"_stamp": "s"});

        assert_eq!(stamp(json!({"pretag": null, "tag": "a", "_stamp": "s"})), Some(json!("s")));
        assert_eq!(
            stamp(json!({"pretag": null, "tag": ERROR_TAG, "data": stamped})),
            Some(json!("s"))
        );
        assert_eq!(stamp(json!({"pretag": null, "tag": "a", "data": stamped})), None);
        assert_eq!(stamp(json!({"tag": "a", "_stamp": "s"})), None, "it comes from a preload");
    }

    #[test]
    fn a_repetition_with_an_identity_is_the_same_at_every_master() {
        let at = |master: u64, stamp: &str, nonce: &str| {
            scope_and_receipt(Some(json!(stamp)), json!(nonce), false, MasterId(master))
        };

        assert_eq!(at(1, "early", "a"), at(2, "early", "b"));
        assert_ne!(at(1, "early", "a").0, at(2, "late", "b").0);
    }

    #[test]
    fn an_event_that_goes_to_one_master_is_no_copy_of_one_at_another() {
        let scope = |master: u64, has_copies: bool| {
            scope_and_receipt(None, json!("nonce"), has_copies, MasterId(master)).0
        };

        assert_ne!(scope(1, false), scope(2, false));
        assert_ne!(scope(1, false), scope(2, true), "the new master does not know the mode yet");
        assert_eq!(scope(1, true), scope(2, true));
    }

    #[test]
    fn a_call_has_a_bounded_size() {
        let event = MinionEvent::new("a", "x".repeat(CALL_BYTES_MAX / 3).into());
        let lengths: Vec<usize> = split_into_calls(vec![event; 5]).iter().map(Vec::len).collect();
        assert_eq!(lengths, [2, 2, 1]);
    }
}
