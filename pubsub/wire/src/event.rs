//! The rules for the tags and the data of events, the position of an event, and the cause that a
//! job carries if an event has led to it.

use crate::id::{AutomationId, JobId, MinionId, WorkflowKind};
use crate::limits::{EVENT_BYTES_MAX, EVENT_TAG_BYTES_MAX};
use crate::opaque::Opaque;
use crate::time::LogicalTime;
use crate::value::{TooDeep, check_depth, is_hidden};
use crate::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// The tags that only the cluster and minions may send, together with all tags below them. Rules
/// rely on these events, so an operator's token or a webhook must not be able to imitate one.
const RESERVED_TAGS: [&str; 20] = [
    "minion_start",
    "salt/auth",
    "salt/beacon",
    "salt/cloud",
    "salt/config",
    "salt/fileserver",
    "salt/freeze",
    "salt/gap",
    "salt/job",
    "salt/key",
    "salt/lag",
    "salt/master",
    "salt/mine",
    "salt/minion",
    "salt/presence",
    "salt/reactor",
    "salt/run",
    "salt/state_result",
    "salt/wheel",
    "saltern",
];

/// The sender of an event, who chose at least a part of its tag or data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// The cluster itself.
    #[default]
    Cluster,
    /// The minion with this id.
    Minion(MinionId),
    /// The operator or token with this name.
    User(String),
    /// The webhook with this name.
    Webhook(String),
    /// The automation with this name.
    Automation(AutomationId),
}

impl Origin {
    /// Returns whether the cluster itself is the sender.
    pub fn is_cluster(&self) -> bool {
        *self == Self::Cluster
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => write!(out, "cluster"),
            Self::Minion(minion) => write!(out, "minion {minion}"),
            Self::User(name) => write!(out, "user {name}"),
            Self::Webhook(name) => write!(out, "webhook {name}"),
            Self::Automation(id) => write!(out, "automation {id}"),
        }
    }
}

/// The reaction, the run of a schedule, or the step of an orchestration or rollout that caused a
/// job, a runner call or an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cause {
    /// The rule that reacted, the schedule that ran, `orchestration/<jid>` or `rollout/<jid>`. For
    /// an operation on machines, it is `runner/<jid>`.
    pub rule: AutomationId,
    /// The id of the event to which the rule reacted.
    pub event: Cursor,
    /// The tag of that event.
    pub tag: String,
    /// The rules that in turn caused that event, or led to the orchestration, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_rules: Vec<AutomationId>,
    /// A digest of each call in a reaction file that led here, oldest first. A call that is among
    /// them would close a cycle.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<u32>,
    /// The due time in Unix milliseconds, if the cause is an occurrence of a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_ms: Option<u64>,
    /// The `metadata` that the schedule had at the time, if it had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Box<Map>>,
    /// The step, if the cause is an orchestration or a rollout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<Box<WorkflowStep>>,
    /// The minion, token or webhook whose event led to the reaction. What the reaction stores
    /// counts against its quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payer: Option<Box<Origin>>,
}

/// The step of an orchestration, or the wave of a rollout, that has caused a job or an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowStep {
    /// The ID of the orchestration's state, or the name of the rollout's wave.
    pub name: String,
    /// The name of the user for whom the orchestration or rollout runs.
    pub user: String,
}

impl Cause {
    /// Creates the cause of something that the automation `rule` does without an event.
    pub fn of(rule: AutomationId) -> Self {
        Self {
            rule,
            event: Cursor::default(),
            tag: String::new(),
            earlier_rules: Vec::new(),
            calls: Vec::new(),
            due_ms: None,
            metadata: None,
            step: None,
            payer: None,
        }
    }

    /// Returns the digest under which [`Self::calls`] lists the call of `function` that has the
    /// ID `id` in a reaction file of `rule`. `place` has the form `FILE:LINE`.
    ///
    /// The state machine stores it, so changing it needs a feature level.
    pub fn digest_of_call(rule: &AutomationId, place: &str, id: &str, function: &str) -> u32 {
        let hash = blake3::hash([rule.0.as_str(), place, id, function].join("\0").as_bytes());
        let [a, b, c, d, ..] = *hash.as_bytes();
        u32::from_be_bytes([a, b, c, d])
    }

    /// Returns the word by which messages refer to the automation, such as `rule` or `schedule`.
    ///
    /// The state machine stores it in the names of actors, so changing it needs a feature level.
    pub fn noun(&self) -> &'static str {
        match self.workflow() {
            Some((kind, _)) => kind.noun(),
            None if self.rule.runner().is_some() => "machine operation",
            None if self.due_ms.is_some() => "schedule",
            None => "rule",
        }
    }

    /// Names the automation for a message, as in `rule restart` or `orchestration <jid>`.
    pub fn subject(&self) -> String {
        match self.workflow().map(|(_, jid)| jid).or_else(|| self.rule.runner()) {
            Some(jid) => format!("{} {jid}", self.noun()),
            None => format!("{} {}", self.noun(), self.rule),
        }
    }

    /// Returns the kind and the jid of the orchestration or rollout that is the cause, if one is.
    pub fn workflow(&self) -> Option<(WorkflowKind, JobId)> {
        self.rule.workflow()
    }

    /// Returns the rules and schedules that led to this cause, oldest first. The list includes the
    /// cause's own automation, unless that is an orchestration or a rollout.
    pub fn rules(&self) -> impl Iterator<Item = &AutomationId> {
        self.earlier_rules.iter().chain(self.step.is_none().then_some(&self.rule))
    }

    /// Returns whether a rule or a schedule is behind the cause. This is false only for the steps
    /// of an orchestration or a rollout that an operator has started.
    pub fn is_automatic(&self) -> bool {
        self.rules().next().is_some()
    }

    /// Returns the fields that the return events of a schedule's run get: `schedule`, `due_ms` and
    /// any `metadata`. The map is empty if the cause is a rule.
    pub fn schedule_fields(&self) -> Map {
        let mut fields = Map::new();
        if let Some(due_ms) = self.due_ms {
            fields.insert("schedule".into(), self.rule.0.clone().into());
            fields.insert("due_ms".into(), due_ms.into());
        }
        if let Some(metadata) = &self.metadata {
            fields.insert("metadata".into(), Value::Object(Map::clone(metadata)));
        }
        fields
    }

    /// Returns the id of the event that was reacted to. It is the default id if there is no such
    /// event, as for the run of a schedule.
    pub fn triggering_event(&self) -> Cursor {
        if self.due_ms.is_some() { Cursor::default() } else { self.event }
    }
}

impl fmt::Display for Cause {
    /// Writes the cause as in `rule restart, after event 4711.0 (shop/alarm)`,
    /// `schedule nightly, due at 2027-03-01T02:00:00Z` or `orchestration <jid>, step deploy`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.workflow(), &self.step) {
            (Some((WorkflowKind::Orchestration, jid)), Some(step)) => {
                return write!(out, "orchestration {jid}, step {}", step.name);
            }
            (Some((WorkflowKind::Rollout, jid)), Some(step)) => {
                return write!(out, "rollout {jid}, {}", step.name);
            }
            (None, Some(step)) => return write!(out, "{}, {}", self.subject(), step.name),
            (_, None) => {}
        }
        if let Some(due_ms) = self.due_ms {
            let due = LogicalTime::from_unix_micros(due_ms.saturating_mul(1000));
            return write!(out, "schedule {}, due at {}", self.rule, due.to_the_second());
        }
        write!(out, "rule {}", self.rule)?;

        // A change of phase may have no event.
        if self.event != Cursor::default() {
            write!(out, ", after event {}", self.event)?;
        }
        if !self.tag.is_empty() {
            write!(out, " ({})", self.tag)?;
        }
        Ok(())
    }
}

/// The reason why an event cannot be sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum EventError {
    /// The tag is empty, too long or has hidden characters. The field is its beginning.
    #[error(
        "invalid event tag {0:?}; use 1 to {EVENT_TAG_BYTES_MAX} bytes without control characters"
    )]
    Tag(String),
    /// Only the cluster and minions may send the tag.
    #[error(
        "the tag {0:?} is reserved for events of the cluster and its minions; choose a tag of your \
         own, such as `deploy/finished`"
    )]
    Reserved(String),
    /// The data is not a mapping.
    #[error("the data of an event must be a mapping; put the value under a key, such as `data`")]
    NotMapping,
    /// The data has this many bytes of JSON, which is too many.
    #[error(
        "the event's data has {0} bytes, which exceeds the limit of {EVENT_BYTES_MAX}; send a \
         reference to the data instead"
    )]
    Large(usize),
    /// The data nests too deeply.
    #[error(transparent)]
    Deep(#[from] TooDeep),
}

/// Checks the form and the size of an event. It does not check who may use the tag.
///
/// Fails if the tag is malformed, or if `data` is not a mapping, too deep or too large.
pub fn check_event(tag: &str, data: &Value) -> Result<(), EventError> {
    check_tag(tag)?;
    if !data.is_object() {
        return Err(EventError::NotMapping);
    }

    check_depth([data])?;
    match data.to_string().len() {
        bytes if bytes > EVENT_BYTES_MAX => Err(EventError::Large(bytes)),
        _ => Ok(()),
    }
}

/// Checks the tag of an event and the size of its encoded data, as the state machine does. The
/// master that proposes the event calls [`check_event`], which is stricter.
///
/// Fails if the tag is malformed or `data` is too large.
pub fn check_opaque_event(tag: &str, data: &Opaque) -> Result<(), EventError> {
    check_tag(tag)?;

    // A fraction takes nine bytes here, and as few as four in a list of JSON.
    if data.size() > 3 * EVENT_BYTES_MAX { Err(EventError::Large(data.size())) } else { Ok(()) }
}

/// Checks a tag that an operator, a webhook or a reaction file chose.
///
/// Fails if the tag is malformed, or is reserved for the cluster and its minions.
pub fn check_custom_tag(tag: &str) -> Result<(), EventError> {
    check_tag(tag)?;
    let is_below = |reserved: &&str| {
        tag.strip_prefix(*reserved).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    if RESERVED_TAGS.iter().any(is_below) {
        return Err(EventError::Reserved(tag.to_owned()));
    }
    Ok(())
}

/// Checks the length and the characters of a tag. It does not check who may use the tag.
///
/// Fails with [`EventError::Tag`] if the tag is empty or too long, or has an invisible character.
pub fn check_tag(tag: &str) -> Result<(), EventError> {
    let is_visible = !tag.chars().any(|character| character.is_control() || is_hidden(character));
    if is_visible && (1..=EVENT_TAG_BYTES_MAX).contains(&tag.len()) {
        return Ok(());
    }
    Err(EventError::Tag(tag.chars().take(80).collect()))
}

/// The maximum length of a cursor as text: a `u64`, a dot and a `u32`.
const CURSOR_CHARS_MAX: usize = 20 + 1 + 10;

/// A position in the sequence of all log events, just after the given event of the given entry.
/// It is also that event's id, written like `4711.0`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "String")]
pub struct Cursor {
    /// The index of the log entry.
    pub revision: u64,
    /// The index of the event within the entry, starting at 0.
    pub position: u32,
}

/// The error for text that is not a valid cursor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid event id {0:?}; specify the id of an event, for example 4711.0")]
pub struct CursorError(String);

impl Cursor {
    /// Returns the cursor just after all events of the log entry `revision`.
    pub fn after_entry(revision: u64) -> Self {
        Self { revision, position: u32::MAX }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.revision, self.position)
    }
}

impl FromStr for Cursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, CursorError> {
        let digits =
            |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let halves = text.split_once('.').filter(|(entry, event)| digits(entry) && digits(event));
        let parsed =
            halves.filter(|_| text.len() <= CURSOR_CHARS_MAX).and_then(|(entry, event)| {
                Some(Self { revision: entry.parse().ok()?, position: event.parse().ok()? })
            });
        parsed.ok_or_else(|| CursorError(text.chars().take(CURSOR_CHARS_MAX).collect()))
    }
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Cursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_event_with_a_bad_tag_or_bad_data_is_refused_with_a_remedy() {
        let large = json!({ "text": "x".repeat(EVENT_BYTES_MAX) });
        for (result, expected) in [
            (check_event("", &json!({})), "invalid event tag \"\"; use 1 to 255 bytes"),
            (check_event("a\nb", &json!({})), "bytes without control characters"),
            (check_event(&"x".repeat(256), &json!({})), "invalid event tag"),
            (check_event("a", &json!([])), "the data of an event must be a mapping; put the value"),
            (check_event("a", &large), "65536; send a reference to the data instead"),
            (check_custom_tag("salt/key"), "is reserved for events of the cluster and its minions"),
            (check_custom_tag("salt/job/1/ret/web-1"), "choose a tag of your own"),
        ] {
            let message = result.expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
        }

        assert_eq!(check_custom_tag("salt/keystone/ready"), Ok(()));
    }

    #[test]
    fn a_cursor_is_two_numbers() {
        for good in [
            Cursor { revision: 0, position: 0 },
            Cursor::after_entry(u64::MAX),
            Cursor { revision: 4711, position: 2 },
        ] {
            assert_eq!(good.to_string().parse(), Ok(good));
        }

        for wrong in [
            "",
            "5",
            ".",
            "5.",
            ".5",
            "+5.0",
            "-1.0",
            "5.0 ",
            "1.2.3",
            "18446744073709551616.0",
            "1.4294967296",
            "x.y",
        ] {
            let error = wrong.parse::<Cursor>().expect_err(wrong).to_string();
            assert!(error.contains("4711.0"), "{error}");
        }
    }
}
