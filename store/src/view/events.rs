//! Reads the stored events in pages, with Salt's tags and field names.
//!
//! Streams, the reactor and the event history all read through this module, so they see the same
//! events. A reader holds only a [`Cursor`], which means the same at every master. Events are rows,
//! so a restart or a snapshot loses none (ADR 73).
//!
//! **Invariant.** A reader that continues at the cursor of each page gets every event once and in
//! order, or is told that it has missed some, because retention has deleted them or they need a
//! bad row.

use crate::error::StoreError;
use crate::kv::{Direction, Table};
use crate::table::event::{self, KeyEvent, StoredEvent};
use crate::table::overlay::Read;
use crate::table::{job, returns};
use crate::tables::{LiveInstance, Tables};
use saltern_model::event::{Event, STAMP_FIELD};
use saltern_wire::event::{Cause, Cursor, Origin};
use saltern_wire::job::{Job, OutcomeKind, ReturnRecord, expanded_bytes};
use saltern_wire::sensitive;
use saltern_wire::{JobId, LogIndex, LogicalTime, Map, Ordinal, Value, cast};
use serde_json::json;
use std::borrow::Cow;
use std::ops::ControlFlow;

/// The number of bytes of rows, jobs and returns after which a page ends. No log entry is applied
/// while a page is read, so this keeps that pause to a few milliseconds.
const PAGE_BYTES_MAX: usize = 512 * 1024;

/// The number of bytes that each event of a page counts for, in addition to the data that it loads.
const EVENT_OVERHEAD_BYTES: usize = 512;

/// The number of bytes that each minion in the event of a new job counts for.
const MINION_BYTES: usize = 32;

/// One page of events, in the order of the log.
#[derive(Debug, Clone, PartialEq)]
pub struct EventPage {
    /// The id of the newest event that the reader has missed, because retention has deleted it or
    /// it needs a bad row. The missed events precede `events`.
    pub gap: Option<Cursor>,
    /// The wanted events. The list can be empty although more events follow.
    pub events: Vec<Event>,
    /// The cursor from which to read the next page. If no events are left, it points just after the
    /// last applied log entry.
    pub next: Cursor,
}

/// One page of events, newest first.
#[derive(Debug, Clone, PartialEq)]
pub struct HistoryPage {
    /// The wanted events. The list can be empty although older events follow.
    pub events: Vec<Event>,
    /// The cursor before which to continue, or `None` if there are no older events.
    pub next: Option<Cursor>,
}

/// The extent of the stored events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventStorage {
    /// The size of the stored events, in bytes. It excludes the jobs and returns that they name.
    pub bytes: u64,
    /// The time of the oldest stored event, or `None` if there is none.
    pub oldest: Option<LogicalTime>,
    /// The id of the newest event that retention has deleted, or `0.0` if it has deleted none.
    pub deleted_upto: Cursor,
}

impl Tables {
    /// Returns the events after the cursor `after`, from at most `entries_max` log entries that
    /// have events. `wanted` selects events by tag, before their jobs and returns are loaded.
    ///
    /// A page is also limited in bytes, and can end within an entry. Fails if the tables cannot be
    /// read.
    pub fn events_after(
        &self,
        after: Cursor,
        entries_max: usize,
        wanted: &dyn Fn(&str) -> bool,
    ) -> Result<EventPage, StoreError> {
        self.read_checked(|live| {
            let bounds = &live.index.events;
            let gap = Some(bounds.purged.last).filter(|deleted| after < *deleted);
            let start = after.max(bounds.purged.last);
            let end = start.max(Cursor::after_entry(live.index.applied));
            if start >= Cursor::after_entry(bounds.newest) {
                return Ok(EventPage { gap, events: Vec::new(), next: end });
            }

            let mut reader = Reader::new(live, wanted);
            let stopped_at = match reader.read(start, Direction::Forward, entries_max) {
                // Rules and returners must get past a bad row. It ends this page, or else it is the
                // page's gap.
                Err(StoreError::BadRow(bad)) => {
                    self.health().record_bad_row(&bad);
                    let Some(last) = reader.events.last() else {
                        let next = reader.current;
                        return Ok(EventPage { gap: Some(next), events: Vec::new(), next });
                    };
                    Some(last.cursor())
                }
                stopped_at => stopped_at?,
            };
            Ok(EventPage { gap, events: reader.events, next: stopped_at.unwrap_or(end) })
        })
    }

    /// Returns the events before the cursor `before`, newest first, within the same limits as
    /// [`Self::events_after`]. With `None`, it begins at the newest event.
    ///
    /// Fails if the tables cannot be read.
    pub fn events_before(
        &self,
        before: Option<Cursor>,
        entries_max: usize,
        wanted: &dyn Fn(&str) -> bool,
    ) -> Result<HistoryPage, StoreError> {
        self.read_checked(|live| {
            let start = before.unwrap_or(Cursor::after_entry(u64::MAX));
            if start <= live.index.events.purged.last {
                return Ok(HistoryPage { events: Vec::new(), next: None });
            }

            let mut reader = Reader::new(live, wanted);
            let next = reader.read(start, Direction::Backward, entries_max)?;
            Ok(HistoryPage { events: reader.events, next })
        })
    }

    /// Returns the event `id`, or `None` if it does not exist or has been deleted.
    ///
    /// Fails if the tables cannot be read.
    pub fn event(&self, id: Cursor) -> Result<Option<Event>, StoreError> {
        self.read_checked(|live| {
            let Some((header, row)) = event::get(&live.kv, id.revision)? else { return Ok(None) };
            let Some(stored) = row.0.get(id.position as usize) else { return Ok(None) };

            let wanted = |_: &str| true;
            let mut reader = Reader::new(live, &wanted);
            reader.push(id, header.time, stored)?;
            Ok(reader.events.pop())
        })
    }

    /// Returns the index of the newest log entry that had events, or 0 if there was none.
    pub fn newest_event(&self) -> u64 {
        self.live().index.events.newest
    }

    /// Returns the cursor after which the stored events were recorded at `time` or later. It is
    /// `0.0` if that may include deleted events.
    ///
    /// Fails if the tables cannot be read.
    pub fn event_cursor_at(&self, time: LogicalTime) -> Result<Cursor, StoreError> {
        self.read_checked(|live| {
            let bounds = &live.index.events;
            let last = event::last_matching(&live.kv, bounds, |header| header.time < time)?;
            Ok(last.map(Cursor::after_entry).unwrap_or_default())
        })
    }

    /// Returns the size and the age of the stored events.
    ///
    /// Fails if the tables cannot be read.
    pub fn event_storage(&self) -> Result<EventStorage, StoreError> {
        self.read_checked(|live| {
            let bounds = &live.index.events;
            let stored = event::span(bounds.purged.last.revision, u64::MAX);
            let oldest = event::first_header(&live.kv, &stored, Direction::Forward)?;
            Ok(EventStorage {
                bytes: bounds.stored_bytes(),
                oldest: oldest.map(|(_, header)| header.time),
                deleted_upto: bounds.purged.last,
            })
        })
    }
}

/// The state of reading one page.
struct Reader<'a> {
    live: &'a LiveInstance,
    wanted: &'a dyn Fn(&str) -> bool,
    events: Vec<Event>,
    /// The event that is being read, or the end of the row that is being decoded.
    current: Cursor,
    /// The estimated number of bytes that were loaded for the page.
    bytes: usize,
    /// The job that was loaded last, because the returns of one job usually follow each other. The
    /// inner `None` marks a job that has been deleted.
    last_job: Option<(JobId, Option<Job>)>,
}

impl<'a> Reader<'a> {
    fn new(live: &'a LiveInstance, wanted: &'a dyn Fn(&str) -> bool) -> Self {
        Self {
            live,
            wanted,
            events: Vec::new(),
            current: Cursor::default(),
            bytes: 0,
            last_job: None,
        }
    }

    /// Reads the events beyond the cursor `start` in the order `direction`. Returns the cursor at
    /// which a limit ended the page, or `None` if all events were read.
    fn read(
        &mut self,
        start: Cursor,
        direction: Direction,
        entries_max: usize,
    ) -> Result<Option<Cursor>, StoreError> {
        let (rows, has_more) = self.scan(start, direction, entries_max.max(1))?;
        let mut last = start;
        for (key, value) in rows {
            let revision = event::log_index_of(&key)?;
            self.current = Cursor::after_entry(revision);
            let (header, row) = event::parse(&key, &value)?;

            let id_at = |position| Cursor { revision, position: cast::saturating::<u32>(position) };
            let mut unread: Vec<(Cursor, &StoredEvent)> =
                row.0.iter().enumerate().map(|(at, stored)| (id_at(at), stored)).collect();
            match direction {
                Direction::Forward => unread.retain(|(id, _)| *id > start),
                Direction::Backward => {
                    unread.retain(|(id, _)| *id < start);
                    unread.reverse();
                }
            }

            for (id, stored) in unread {
                self.current = id;
                self.push(id, header.time, stored)?;
                last = id;
                if self.bytes >= PAGE_BYTES_MAX {
                    return Ok(Some(id));
                }
            }

            // Move past the row, so that the next page does not load it again.
            last = match direction {
                Direction::Forward => last.max(Cursor::after_entry(revision)),
                Direction::Backward => last.min(Cursor { revision, position: 0 }),
            };
        }

        Ok(has_more.then_some(last))
    }

    /// Loads the rows that can have events beyond `start`, and returns whether more rows follow.
    fn scan(
        &self,
        start: Cursor,
        direction: Direction,
        entries_max: usize,
    ) -> Result<(Vec<crate::kv::Row>, bool), StoreError> {
        let oldest = self.live.index.events.purged.last.revision;
        let span = match (direction, start.position) {
            (Direction::Forward, u32::MAX) => {
                event::span(start.revision.saturating_add(1), u64::MAX)
            }
            (Direction::Forward, _) => event::span(start.revision, u64::MAX),
            (Direction::Backward, 0) => event::span(oldest, start.revision.saturating_sub(1)),
            (Direction::Backward, _) => event::span(oldest, start.revision),
        };

        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut has_more = false;
        Read::visit(&self.live.kv, Table::Events, &span, direction, &mut |key, value| {
            if rows.len() >= entries_max || bytes >= PAGE_BYTES_MAX {
                has_more = true;
                return ControlFlow::Break(());
            }

            bytes += value.len();
            rows.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })?;
        Ok((rows, has_more))
    }

    /// Adds the event `id` to the page, if its tag is wanted. `time` is the time of its log entry.
    fn push(
        &mut self,
        id: Cursor,
        time: LogicalTime,
        stored: &StoredEvent,
    ) -> Result<(), StoreError> {
        let tag = self.tag_of(stored);
        if !(self.wanted)(&tag) {
            return Ok(());
        }

        let mut event = Event {
            tag: tag.into_owned(),
            revision: LogIndex(id.revision),
            position: id.position,
            time,
            data: Value::Null,
            origin: Origin::Cluster,
            cause: None,
        };

        match stored {
            StoredEvent::Opened(jid) => self.fill_new_job(&mut event, *jid)?,
            StoredEvent::Returned(jid, ordinal) => {
                let record = self.load_return(*jid, *ordinal)?;
                self.fill_return(&mut event, *jid, *ordinal, record)?;
            }
            StoredEvent::Refused(record) => {
                let refusal = record.decode_opaque();
                self.fill_return(&mut event, record.jid, record.ordinal, Some(refusal))?;
            }
            StoredEvent::Done(jid) => {
                event.data = json!({ "jid": jid });
                event.cause = self.cause_of(*jid)?;
            }
            StoredEvent::OfJob(jid, sent) => {
                event.data = sent.decode_opaque_data();
                event.cause = self.cause_of(*jid)?;
            }
            StoredEvent::Refreshed(minion) => {
                event.data = json!({ "id": minion });
                event.origin = Origin::Minion(minion.clone());
            }
            StoredEvent::Mine(minion, functions) => {
                event.data = json!({ "id": minion, "functions": functions });
                event.origin = Origin::Minion(minion.clone());
            }
            StoredEvent::Settings(changed) => {
                event.data = json!({ "settings": Value::from_iter(changed.iter().cloned()) });
            }
            StoredEvent::Key(change) => fill_key(&mut event, change),
            StoredEvent::Full(sent) => {
                let age_micros = sent.age_ms.saturating_mul(1000);
                let sent_micros = time.unix_micros().saturating_sub(age_micros);
                event.time = LogicalTime::from_unix_micros(sent_micros);
                event.data = sent.decode_opaque_data();
                event.origin = sent.origin.clone();
                event.cause = sent.cause.clone();
            }
        }

        if let Value::Object(fields) = &mut event.data {
            fields.insert(STAMP_FIELD.into(), event.time.salt_stamp().into());
        }
        self.bytes += EVENT_OVERHEAD_BYTES;
        self.events.push(event);
        Ok(())
    }

    fn tag_of<'row>(&self, stored: &'row StoredEvent) -> Cow<'row, str> {
        match stored {
            StoredEvent::Opened(jid) => format!("salt/job/{jid}/new").into(),
            StoredEvent::Returned(jid, ordinal) => {
                let minion = self.live.index.names.get(ordinal).map_or("", |id| id.as_str());
                format!("salt/job/{jid}/ret/{minion}").into()
            }
            StoredEvent::Refused(record) => {
                format!("salt/job/{}/ret/{}", record.jid, record.minion).into()
            }
            StoredEvent::Done(jid) => format!("salt/job/{jid}/done").into(),
            StoredEvent::Refreshed(minion) => format!("salt/minion/{minion}/refresh").into(),
            StoredEvent::Mine(minion, _) => format!("salt/mine/{minion}").into(),
            StoredEvent::Key(change) if change.auth => "salt/auth".into(),
            StoredEvent::Key(_) => "salt/key".into(),
            StoredEvent::Settings(_) => "salt/config".into(),
            StoredEvent::OfJob(_, sent) | StoredEvent::Full(sent) => sent.tag.as_str().into(),
        }
    }

    /// Completes the event `salt/job/<jid>/new`. It has only the jid if the job has been deleted.
    fn fill_new_job(&mut self, event: &mut Event, jid: JobId) -> Result<(), StoreError> {
        let live = self.live;
        let Some(job) = self.job(jid)? else {
            event.data = json!({ "jid": jid });
            return Ok(());
        };

        let minions = live.index.sorted_names(&job.targets);
        event.data = json!({
            "jid": jid,
            "tgt_type": job.target.kind.as_str(),
            "tgt": job.target.to_salt_value(),
            "user": job.user,
            "fun": job.function,
            "arg": salt_arguments(job),
            "kwarg": job.keywords,
            "minions": minions,
            "missing": [],
        });
        event.origin = match &job.cause {
            Some(cause) => Origin::Automation(cause.rule.clone()),
            None => Origin::User(job.user.clone()),
        };
        put_job_context(event, job);

        self.bytes += minions.len() * MINION_BYTES;
        Ok(())
    }

    /// Completes the event `salt/job/<jid>/ret/<id>`. `record` is `None` if the return has been
    /// deleted with its job. The fields that come from either are then null.
    fn fill_return(
        &mut self,
        event: &mut Event,
        jid: JobId,
        ordinal: Ordinal,
        record: Option<ReturnRecord>,
    ) -> Result<(), StoreError> {
        let minion = self.live.index.names.get(&ordinal).cloned();
        let job = self.job(jid)?;
        let outcome = record.as_ref().map(|record| &record.outcome);
        event.data = json!({
            "cmd": "_return",
            "id": minion,
            "success": outcome.map(|outcome| outcome.success),
            "return": null,
            "retcode": outcome.map(|outcome| outcome.retcode),
            "jid": jid,
            "fun": job.map(|job| job.function.as_str()),
            "fun_args": job.map(salt_arguments),
            "user": job.map(|job| job.user.as_str()),
            "interrupted": outcome.is_some_and(|outcome| outcome.kind == OutcomeKind::Interrupted),
            "master": record.as_ref().map(|record| record.via),
        });

        // The value can be large, so it is moved into the event instead of being copied.
        if let Some(record) = record {
            if record.outcome.kind == OutcomeKind::OutputDropped {
                event.data["output_dropped"] = true.into();
            }
            event.data["return"] = record.outcome.value;
        }
        if let Some(job) = job {
            put_job_context(event, job);
            put_scheduled_run(event, job);
            for (name, value) in job.cause.iter().flat_map(Cause::schedule_fields) {
                event.data[name] = value;
            }
        }
        event.origin = minion.map_or(Origin::Cluster, Origin::Minion);

        // Every return repeats the job's arguments.
        let repeated = ["fun_args", "arg", "metadata"].map(|field| event.data.get(field));
        self.bytes += repeated.iter().flatten().map(|value| value.to_string().len()).sum::<usize>();
        Ok(())
    }

    fn load_return(
        &mut self,
        jid: JobId,
        ordinal: Ordinal,
    ) -> Result<Option<ReturnRecord>, StoreError> {
        let live = self.live;
        let Some(row) = returns::get(&live.kv, jid, ordinal)? else { return Ok(None) };

        // A return with several parts has its body in another table, and fills the page.
        let is_joined = row.body.is_empty() && row.defect.is_none();
        self.bytes += if is_joined { PAGE_BYTES_MAX } else { expanded_bytes(&row.body) };
        let record = super::jobs::return_record(&live.kv, &live.index, jid, ordinal, &row)?;
        Ok(Some(record.expand()))
    }

    fn cause_of(&mut self, jid: JobId) -> Result<Option<Cause>, StoreError> {
        Ok(self.job(jid)?.and_then(|job| job.cause.clone()))
    }

    /// Returns the job `jid` with its sensitive arguments masked, or `None` if it has been deleted.
    fn job(&mut self, jid: JobId) -> Result<Option<&Job>, StoreError> {
        if self.last_job.as_ref().is_none_or(|(loaded, _)| *loaded != jid) {
            let row = job::get(&self.live.kv, jid)?;
            self.bytes += row.as_ref().map_or(0, |row| row.job.len());

            let mut job = row.map(|row| job::decode_job(jid, &row.job)).transpose()?;
            if let Some(job) = &mut job {
                sensitive::mask(&mut job.arguments, &mut job.keywords);
            }
            self.last_job = Some((jid, job));
        }
        Ok(self.last_job.as_ref().and_then(|(_, job)| job.as_ref()))
    }
}

/// Completes the event `salt/key` or `salt/auth`. Its origin is the minion, which chose the id.
fn fill_key(event: &mut Event, change: &KeyEvent) {
    let is_turned_away = change.auth && matches!(change.act.as_str(), "reject" | "denied");
    event.data = json!({
        "id": change.id,
        "act": change.act,
        "result": !is_turned_away,
        "pub": change.key,
        "finger": change.key.fingerprint(),
        "user": change.user,
    });
    event.origin = Origin::Minion(change.id.clone());
    event.cause = change.cause.clone();
}

/// Returns a job's arguments as Salt's events list them: the keywords follow in a marked mapping.
fn salt_arguments(job: &Job) -> Vec<Value> {
    let mut arguments = job.arguments.clone();
    if !job.keywords.is_empty() {
        let mut keywords = Map::from_iter([("__kwarg__".to_owned(), Value::Bool(true))]);
        keywords.extend(job.keywords.clone());
        arguments.push(Value::Object(keywords));
    }
    arguments
}

/// Adds the fields that Salt gives the return of a run of a minion's schedule, if `job` is one.
fn put_scheduled_run(event: &mut Event, job: &Job) {
    let Some(run) = &job.scheduled else { return };
    let mut arguments = job.arguments.clone();
    if !job.keywords.is_empty() {
        arguments.push(Value::Object(job.keywords.clone()));
    }

    event.data["schedule"] = json!(run.name);
    event.data["due_ms"] = json!(run.due_ms);
    event.data["fun_args"] = json!(arguments);
    event.data["arg"] = json!(arguments);
    event.data["tgt"] = job.target.to_salt_value();
    event.data["tgt_type"] = json!(job.target.kind.as_str());
    if !run.metadata.is_empty() {
        event.data["metadata"] = json!(run.metadata);
    }
}

/// Gives `event` the cause of `job`, and its `traceparent` if it has one.
fn put_job_context(event: &mut Event, job: &Job) {
    event.cause = job.cause.clone();
    if let Some(trace) = &job.trace {
        event.data["traceparent"] = json!(trace);
    }
}
