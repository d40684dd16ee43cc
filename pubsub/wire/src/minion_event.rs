//! The events that minions send, and the rules that the minion and the masters both apply to them.
//!
//! ```text
//!   event.send ─▶ MinionEvent ─▶ event outbox ─▶ NumberedEvent ─▶ log ─▶ envelope ─▶ event stream
//! ```
//!
//! **Invariants.** A minion chooses the tag and the data of an event, but not its sender. The
//! masters write the envelope, and take its `id` from the session. A minion cannot use the tags of
//! the cluster or of another minion (see [`check_tag_owner`]).

use crate::codec::Encoded;
use crate::event::{EventError, check_tag};
use crate::limits::{EVENT_BYTES_MAX, EVENT_TAG_BYTES_MAX};
use crate::target::Glob;
use crate::value::{check_depth, is_hidden};
use crate::{JobId, Map, MinionId, Value};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The maximum number of events in one call to a master. At a minion's sustained rate, they take
/// ten seconds.
pub const CALL_EVENTS_MAX: usize = 100;

/// The maximum total size of the events in one call, in bytes. Two of the largest events fit.
pub const CALL_BYTES_MAX: usize = 2 * EVENT_BYTES_MAX;

/// The maximum number of patterns in the setting `minion_event_tags`. The state machine may have to
/// try all of them on each event.
const PATTERNS_MAX: usize = 64;

/// The fields of the envelope that only the masters write.
pub const ENVELOPE_FIELDS: [&str; 5] = ["id", "tag", "data", "cmd", "_stamp"];

/// An event as a minion's function or beacon produces it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MinionEvent {
    /// The event's tag.
    pub tag: String,
    /// The value of the envelope's field `data`.
    pub data: Value,
    /// Further fields of the envelope, as in Salt's argument of the same name.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub preload: Map,
    /// The job that sends the event. If a reaction opened that job, the event has the same cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// Whether a beacon sends the event. As in Salt, its data then has no envelope.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_beacon: bool,
}

impl Encoded for MinionEvent {
    const KIND: u8 = 145;
}

/// An event on its way from a minion to the log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NumberedEvent {
    /// The event's number. The cluster skips the event unless the number is above that of the
    /// minion's previous event, so sending an event again is harmless.
    pub number: u64,
    /// The time for which the event has waited on the minion, in milliseconds.
    pub age_ms: u64,
    /// The event itself.
    pub event: MinionEvent,
}

/// The reason why a minion cannot send an event.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEvent {
    /// The tag is malformed, or the event is too large or nested too deeply.
    #[error(transparent)]
    Form(#[from] EventError),
    /// `preload` has a field that only the masters write.
    #[error("preload cannot set the field {0:?}, which the masters write; put the value into data")]
    Preload(String),
    /// The tag belongs to the cluster or to another minion.
    #[error(
        "this minion is not allowed to send events with the tag {0:?}; use a tag that begins with \
         neither salt/ nor saltern/, or add this one to the cluster setting minion_event_tags"
    )]
    Reserved(String),
}

impl MinionEvent {
    /// Creates an event that belongs to no job.
    pub fn new(tag: impl Into<String>, data: Value) -> Self {
        Self { tag: tag.into(), data, preload: Map::new(), job: None, is_beacon: false }
    }

    /// Creates a valid event from the mapping `data` that the beacon `name` has reported.
    ///
    /// As in Salt, the key `tag` of the data becomes the end of the event's tag. A tag that is too
    /// long is shortened. Data that is too large is replaced by the key `omitted` with the reason.
    pub fn of_beacon(minion: &MinionId, name: &str, mut data: Value) -> Self {
        let end = data.as_object_mut().and_then(|data| data.shift_remove("tag"));
        let end = end.map(|end| end.as_str().map_or_else(|| end.to_string(), str::to_owned));
        let end = end.unwrap_or_default();
        Self::valid_beacon_event(&format!("salt/beacon/{minion}/{name}/{end}"), data)
    }

    /// Creates the event which says that the beacon `name` has failed with `error`.
    pub fn of_failed_beacon(minion: &MinionId, name: &str, error: &str) -> Self {
        let data = json!({"beacon": name, "error": error});
        Self::valid_beacon_event(&format!("salt/beacon/{minion}/_error/{name}"), data)
    }

    /// Creates the event which says that `minion` has dropped `count` events of its beacons.
    pub fn of_dropped_beacon_events(minion: &MinionId, count: u64) -> Self {
        let data = json!({"dropped": count});
        Self::valid_beacon_event(&format!("salt/beacon/{minion}/_dropped"), data)
    }

    /// Returns the count of an event from [`Self::of_dropped_beacon_events`], and `None` for any
    /// other event.
    pub fn dropped_beacon_events(&self) -> Option<u64> {
        let is_notice = self.is_beacon && self.tag.split('/').skip(3).eq(["_dropped"]);
        self.data.get("dropped").filter(|_| is_notice)?.as_u64()
    }

    /// Creates a beacon event. Shortens `tag` and omits `data` if the event is invalid otherwise.
    pub fn valid_beacon_event(tag: &str, data: Value) -> Self {
        let mut event = Self { is_beacon: true, ..Self::new(shorten_tag(tag), data) };
        if let Err(error) = event.check() {
            event.data = json!({"omitted": error.to_string()});
        }
        event
    }

    /// Returns the size in bytes that the event counts towards limits, which is its length as JSON.
    pub fn bytes(&self) -> usize {
        serde_json::to_vec(self).map_or(usize::MAX, |json| json.len())
    }

    /// Checks the form and the size of the event, but not who may use its tag.
    ///
    /// Fails with any error but `Reserved`.
    pub fn check(&self) -> Result<(), InvalidEvent> {
        check_tag(&self.tag)?;
        check_depth(self.preload.values().chain([&self.data])).map_err(EventError::Deep)?;
        if let Some(field) = ENVELOPE_FIELDS.iter().find(|field| self.preload.contains_key(**field))
        {
            return Err(InvalidEvent::Preload((*field).to_owned()));
        }

        let bytes = self.bytes();
        if bytes > EVENT_BYTES_MAX { Err(EventError::Large(bytes).into()) } else { Ok(()) }
    }

    /// Returns the data that reactions and the event stream see, in Salt's format and without
    /// `_stamp`.
    pub fn envelope(&self, sender: &MinionId) -> Value {
        if self.is_beacon && self.tag.starts_with("salt/beacon/") {
            let mut data = self.data.as_object().cloned().unwrap_or_default();
            data.shift_remove("_stamp");
            data.insert("id".into(), json!(sender));
            return data.into();
        }

        let mut envelope = self.preload.clone();
        envelope.insert("id".into(), json!(sender));
        envelope.insert("cmd".into(), "_minion_event".into());
        envelope.entry("pretag").or_insert(Value::Null);
        envelope.insert("data".into(), self.data.clone());
        envelope.insert("tag".into(), self.tag.clone().into());
        envelope.into()
    }
}

/// Makes a valid tag from `text`, which may end in a long or unprintable name, such as a script.
pub fn shorten_tag(text: &str) -> String {
    let visible =
        |letter: char| if letter.is_control() || is_hidden(letter) { ' ' } else { letter };
    let mut tag: String = text.chars().map(visible).collect();
    tag.truncate(tag.floor_char_boundary(EVENT_TAG_BYTES_MAX));
    tag
}

/// Replaces the parts of a state's result that can be large with a note. The event still says
/// whether the state succeeded and whether it made changes.
///
/// `data` is the data of an event about a state, and must be a mapping.
pub fn omit_details(data: &mut Value) {
    let note = format!("The result exceeds the limit of {EVENT_BYTES_MAX} bytes for an event");
    let result = &data["ret"];
    let changes = if result["changes"] == json!({}) { json!({}) } else { json!({"omitted": note}) };
    let short = |key: &str| result[key].as_str().map(shorten_tag);

    let reduced = json!({
        "name": short("name"),
        "changes": changes,
        "result": result["result"],
        "comment": note,
        "__sls__": short("__sls__"),
        "__run_num__": result["__run_num__"],
        "start_time": result["start_time"],
        "duration": result["duration"],
        "__id__": short("__id__"),
    });
    data["ret"] = reduced;
}

/// Returns the tag of the event that `minion` sends when it has started.
pub fn start_tag(minion: &MinionId) -> String {
    format!("salt/minion/{minion}/start")
}

/// Checks that `minion` may send events with `tag`. `patterns` is the setting `minion_event_tags`.
///
/// Fails with [`InvalidEvent::Reserved`] for a tag under `salt/` or `saltern/`, unless it is one of
/// the minion's own tags or matches a pattern.
pub fn check_tag_owner(
    tag: &str,
    minion: &MinionId,
    patterns: &[String],
) -> Result<(), InvalidEvent> {
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let segments: Vec<&str> = tag.split('/').collect();
    let is_own = match segments[..] {
        ["salt", "minion", id, "start" | "invalid"]
        | ["salt", "beacon", id, _, ..]
        | ["salt", "state_result", _, id, _, ..] => id == minion.as_str(),
        ["salt", "job", _, "prog", id, number] => id == minion.as_str() && is_number(number),
        ["salt" | "saltern", _, ..] => false,
        _ => true,
    };

    if is_own || patterns.iter().any(|pattern| Glob::new(pattern).matches(tag)) {
        return Ok(());
    }
    Err(InvalidEvent::Reserved(tag.to_owned()))
}

/// Returns the reason why `value` is not a valid value of the setting `minion_event_tags`, or
/// `None` if it is valid.
pub fn problem_with_patterns(value: &Value) -> Option<String> {
    let is_pattern = |item: &Value| item.as_str().is_some_and(|text| check_tag(text).is_ok());
    let is_valid = value
        .as_array()
        .is_some_and(|items| items.len() <= PATTERNS_MAX && items.iter().all(is_pattern));

    (!is_valid).then(|| {
        format!("it must be a list of at most {PATTERNS_MAX} globs, such as [\"salt/custom/*\"]")
    })
}

#[cfg(test)]
saltern_formats::fixtures!(crate::codec, "wire-minion-event" => MinionEvent);

#[cfg(test)]
mod tests {
    use super::*;

    fn web_1() -> MinionId {
        MinionId::new("web-1").expect("an id")
    }

    #[test]
    fn under_salt_a_minion_may_use_only_its_own_tags() {
        for (tag, expected) in [
            ("shop/order", true),
            ("salty/order", true),
            ("salt/minion/web-1/start", true),
            ("salt/beacon/web-1/load/", true),
            ("salt/minion/web-1/invalid", true),
            ("salt/minion/web-2/invalid", false),
            ("salt/state_result/1/web-1//etc/hosts", true),
            ("salt/job/1/prog/web-1/0", true),
            ("salt/custom/ready", true),
            ("salt/key", false),
            ("salt/auth", false),
            ("salt/gap", false),
            ("saltern/notice/quorum_lost", false),
            ("salt/minion/web-2/start", false),
            ("salt/minion/web-1/refresh", false),
            ("salt/minion/web-1/web-2/start", false),
            ("salt/beacon/web-2/load/", false),
            ("salt/state_result/web-1/web-2/a", false),
            ("salt/job/1/ret/web-1", false),
            ("salt/job/1/prog/web-1/new", false),
        ] {
            let result = check_tag_owner(tag, &web_1(), &["salt/custom/*".into()]);
            assert_eq!(result.is_ok(), expected, "{tag}");
        }
    }

    #[test]
    fn the_envelope_names_the_sender_whatever_the_event_says() {
        let mut event = MinionEvent::new("a", json!({"id": "web-2"}));
        event.preload.extend([("id".into(), json!("web-2")), ("jid".into(), json!("1"))]);

        let expected = json!({
            "id": "web-1", "jid": "1", "cmd": "_minion_event", "pretag": null, "tag": "a",
            "data": {"id": "web-2"},
        });
        assert_eq!(event.envelope(&web_1()), expected);
    }

    #[test]
    fn a_beacon_event_has_no_envelope_but_names_its_sender() {
        let data = json!({"tag": "/etc", "path": "/etc/a", "id": "web-2", "_stamp": "1999"});
        let event = MinionEvent::of_beacon(&web_1(), "inotify", data);
        assert_eq!(event.tag, "salt/beacon/web-1/inotify//etc");
        assert_eq!(event.envelope(&web_1()), json!({"path": "/etc/a", "id": "web-1"}));

        let forged = MinionEvent { is_beacon: true, ..MinionEvent::new("a", json!({"tag": "b"})) };
        assert_eq!(forged.envelope(&web_1())["tag"], "a");
    }

    #[test]
    fn a_beacon_event_is_valid_whatever_the_beacon_reports() {
        let data = json!({"tag": "a\n".repeat(200), "raw": "x".repeat(EVENT_BYTES_MAX)});

        let event = MinionEvent::of_beacon(&web_1(), "log", data);

        assert_eq!(event.check(), Ok(()));
        assert!(event.tag.starts_with("salt/beacon/web-1/log/a a "), "{}", event.tag);
        let reason = event.data["omitted"].as_str().expect("a reason");
        assert!(reason.contains("exceeds the limit of 65536"), "{reason}");
    }

    #[test]
    fn an_invalid_event_is_refused_with_the_remedy() {
        let preload = Map::from_iter([("id".to_owned(), json!("web-2"))]);
        for (event, expected) in [
            (
                MinionEvent::new("a\nb", json!(1)),
                "invalid event tag \"a\\nb\"; use 1 to 255 bytes without control characters",
            ),
            (MinionEvent::new("", json!(1)), "invalid event tag"),
            (
                MinionEvent::new("a", json!("x".repeat(EVENT_BYTES_MAX))),
                "which exceeds the limit of 65536",
            ),
            (
                MinionEvent { preload, ..MinionEvent::new("a", json!(1)) },
                "preload cannot set the field \"id\", which the masters write; put the value into",
            ),
        ] {
            let error = event.check().expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_setting_is_a_list_of_globs() {
        assert_eq!(problem_with_patterns(&json!(["salt/custom/*"])), None);
        for value in [json!("salt/*"), json!([""]), json!([1]), json!(vec!["a"; 65])] {
            let problem = problem_with_patterns(&value).expect("a problem");
            assert!(problem.contains("it must be a list of at most 64 globs"), "{problem}");
        }
    }
}
