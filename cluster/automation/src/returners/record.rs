//! The data that a destination gets: events, jobs and returns in Salt's shapes.

use saltern_model::event::{Event, STAMP_FIELD};
use saltern_wire::Value;
use saltern_wire::event::Cursor;
use serde_json::json;

/// The field of a stub that gives the reason why the destination refused the original.
const STUB_FIELD: &str = "_stub";

/// The field that holds a record's event id, by which a reader recognises a repeated record.
const ID_FIELD: &str = "event_id";

/// The fields that a stub keeps, with their maximum lengths. The lengths are those of the columns
/// in Salt's tables.
const KEPT_FIELDS: [(&str, usize); 7] = [
    ("jid", 20),
    ("id", 255),
    ("fun", 50),
    ("user", 255),
    ("success", 0),
    ("retcode", 0),
    (STAMP_FIELD, 255),
];

/// The maximum length of a stub's tag and of its reason.
const TEXT_CHARS_MAX: usize = 255;

/// One event of the log that a returner has selected. One record can be an event and also a job or
/// a return, like a return for a returner that is both `event_return` and `master_job_cache`.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    /// The event. [`Event::cursor`] gives its id, which is unique within the cluster's generation.
    pub event: Event,
    /// Whether the destination stores the event itself, like Salt's `event_return`.
    pub is_event: bool,
    /// Whether the event's data is a job that the destination stores, like Salt's `save_load`.
    pub is_job: bool,
    /// Whether the event's data is a return that the destination stores, like Salt's `returner`.
    pub is_return: bool,
    /// Whether this record stands for one that the destination has refused.
    pub is_stub: bool,
}

impl Record {
    /// Returns the event in the shape that Salt's `event_return` gets, with its id.
    pub(super) fn as_event(&self) -> Value {
        json!({ "tag": self.event.tag, "data": self.event.data, (ID_FIELD): self.event.cursor() })
    }

    /// Returns the job or the return in the shape that Salt's returners get, with its event's id.
    pub(super) fn as_data(&self) -> Value {
        let mut fields = self.event.data.as_object().cloned().unwrap_or_default();
        fields.insert(ID_FIELD.into(), self.event.cursor().to_string().into());
        fields.into()
    }

    /// Returns what a log gets for this record: the event, the job or return, or both.
    pub(super) fn documents(&self) -> Vec<Value> {
        let event = self.is_event.then(|| self.as_event());
        let data = (self.is_job || self.is_return).then(|| self.as_data());
        event.into_iter().chain(data).collect()
    }

    /// Returns the stub that stands for this record, which a destination has refused for `reason`.
    /// A stub is small and has only printable ASCII, so that any destination can store it.
    pub(crate) fn stub(&self, reason: &str) -> Self {
        let mut data = json!({});
        for (field, chars_max) in KEPT_FIELDS {
            match self.event.data.get(field) {
                Some(Value::String(text)) => data[field] = plain(text, chars_max).into(),
                Some(value @ (Value::Bool(_) | Value::Number(_))) => data[field] = value.clone(),
                _ => {}
            }
        }

        data[STUB_FIELD] = plain(reason, TEXT_CHARS_MAX).into();
        if self.is_return {
            data["return"] = json!({ (STUB_FIELD): data[STUB_FIELD] });
        }

        let original = &self.event;
        let event = Event {
            tag: plain(&original.tag, TEXT_CHARS_MAX),
            data,
            origin: original.origin.clone(),
            cause: None,
            ..*original
        };
        Self { event, is_stub: true, ..*self }
    }
}

/// Returns the first `chars_max` characters of `text`, with `?` for all but printable ASCII.
fn plain(text: &str, chars_max: usize) -> String {
    let printable = |character| if matches!(character, ' '..='~') { character } else { '?' };
    text.chars().take(chars_max).map(printable).collect()
}

/// The records of one write, in the order of the log. There are 1 to 500 of them.
#[derive(Debug, Clone, Copy)]
pub struct Batch<'a> {
    /// The position that a destination which stores one must have before this write. It is `None`
    /// if nothing has been written there yet.
    pub after: Option<Cursor>,
    /// The records.
    pub records: &'a [Record],
}

impl<'a> Batch<'a> {
    /// Returns the id of the last record, which is the destination's position after this write.
    pub fn last(&self) -> Cursor {
        self.records.last().map(|record| record.event.cursor()).unwrap_or_default()
    }

    /// Returns the events that are stored as events.
    pub fn events(self) -> impl Iterator<Item = &'a Event> {
        self.records.iter().filter(|record| record.is_event).map(|record| &record.event)
    }

    /// Returns the events whose data is a job, with the fields `jid`, `fun`, `arg`, `tgt`,
    /// `tgt_type`, `user` and `minions`. For a run of a minion's schedule, it is the run's return.
    pub fn jobs(self) -> impl Iterator<Item = &'a Event> {
        self.records.iter().filter(|record| record.is_job).map(|record| &record.event)
    }

    /// Returns the events whose data is a return, with the fields `jid`, `id`, `fun`, `fun_args`,
    /// `return`, `retcode`, `success` and `user`.
    pub fn returns(self) -> impl Iterator<Item = &'a Event> {
        self.records.iter().filter(|record| record.is_return).map(|record| &record.event)
    }
}
