//! The automation of a returner, which copies the selected events to a destination (ADR 81).
//!
//! Each round reads up to 500 records after the cursor, writes them, and then proposes a step with
//! the new cursor and the totals. The write happens outside the log, so a step that is lost makes
//! the next leader read those records again. If the destination stores its position, the next
//! leader asks for that position and continues there.
//!
//! **Invariant.** The cursor passes a selected event only after the destination has stored the
//! event or its stub, after retention has deleted the event, or at a restore.

use super::feed::{read_entries, skip_gap};
use super::step::without_event;
use super::{Blocked, Kind, Next, step_from};
use crate::context::Context;
use crate::returners::select::Selector;
use crate::returners::{Batch, Destination, Record, WriteError};
use saltern_api_types::automation::ReturnerStatus;
use saltern_model::automation::returner::Returner;
use saltern_model::automation::step::Action;
use saltern_model::automation::{Automation, AutomationId, Step};
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_wire::LogIndex;
use saltern_wire::event::Cursor;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::value::MASK;
use serde_json::json;
use std::time::Duration;

/// The key of the memory under which the totals are stored.
const TOTALS: &str = "totals";

/// The maximum number of records in one write.
const BATCH_RECORDS_MAX: usize = 500;

/// The maximum number of log entries in one page of events. A batch comes from a single page, so it
/// shares the page's limit in bytes and has at most one large return.
const BATCH_ENTRIES_MAX: usize = 512;

/// The maximum number of pages that one round searches for a selected event.
const SEARCH_PAGES_MAX: usize = 4;

/// The pause of a returner that has caught up. Later events collect into one batch meanwhile, so a
/// returner that keeps up adds at most ten entries a second to the log.
const LINGER: Duration = Duration::from_millis(100);

/// The time within which a destination must open, or write one batch.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause after the first failure. It doubles with each further one.
const RETRY_FIRST: Duration = Duration::from_millis(250);

/// The longest pause between two attempts.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The maximum length of a destination's error message, in characters.
const MESSAGE_CHARS_MAX: usize = 1000;

/// Returns the totals of the returner `id`, as its last step stored them.
pub(crate) fn totals(tables: &Tables, id: &AutomationId) -> Result<ReturnerStatus, Blocked> {
    let stored = tables.automation_memory_value(id, TOTALS)?;
    Ok(stored.and_then(|value| serde_json::from_value(value).ok()).unwrap_or_default())
}

/// The leader's state for one returner.
pub(crate) struct ReturnerKind {
    returner: Returner,
    selector: Selector,
    /// The open destination, or `None` at the start and after a failure.
    connection: Option<Connection>,
    /// The position up to which every selected event has been written. It is behind the row's
    /// cursor only while records that the destination has lost are written again.
    written_upto: Cursor,
    /// The totals, including the writes whose step is not applied yet.
    totals: Option<ReturnerStatus>,
    /// The last step, if it records a gap or a stub. No later round would find those again, so the
    /// step is proposed until the row has changed.
    report: Option<Step>,
    /// The number of attempts in a row that have failed.
    failures: u32,
    /// The monotonic time before which no round begins.
    not_before: Duration,
}

/// An open destination.
struct Connection {
    destination: Box<dyn Destination>,
    /// The id of the last record in the destination, as far as this leader knows.
    position: Option<Cursor>,
}

/// The records for one write.
struct Reading {
    records: Vec<Record>,
    /// The position up to which all selected events are among the records.
    end: Cursor,
    /// The id of the last deleted event, if events were deleted before they were read.
    gap: Option<Cursor>,
    /// Whether no events follow `end`.
    is_last: bool,
}

/// The state of one round, from which its step is built.
struct Round {
    step: Step,
    totals: ReturnerStatus,
    /// The message about the last record that was replaced by a stub.
    refusal: Option<String>,
}

impl ReturnerKind {
    pub(crate) fn new(row: &Automation, returner: &Returner) -> Self {
        Self {
            returner: returner.clone(),
            selector: Selector::new(&row.definition.id.0, returner),
            connection: None,
            written_upto: row.cursor,
            totals: None,
            report: None,
            failures: 0,
            not_before: Duration::ZERO,
        }
    }

    /// Opens the destination, and moves the reading position to where the destination is.
    async fn connect(
        &mut self,
        context: &Context,
        row: &Automation,
        last_written: Option<Cursor>,
    ) -> Result<Connection, String> {
        let setup = context.returners.setup(context.tables(), row, &self.returner)?;
        let opening = async {
            let mut destination =
                context.returners.open(&context.io, &context.runners, &setup).await?;
            let position = destination.position().await.map_err(|error| error.to_string())?;
            Ok::<_, String>(Connection { destination, position })
        };
        let opened = tokio::time::timeout(CALL_TIMEOUT, opening).await;
        let connection = opened.map_err(|_| no_answer())??;

        // A database that has failed over to a replica, or was restored, can lack the last writes.
        self.written_upto = match connection.position {
            Some(stored) if stored >= row.began && Some(stored) < last_written => stored,
            stored => self.written_upto.max(stored.unwrap_or_default()),
        };
        Ok(connection)
    }

    /// Reads the next records. If events have been deleted unread, reads only that gap.
    fn read(&mut self, context: &Context) -> Result<Reading, Blocked> {
        let tables = context.tables();
        let mut reading =
            Reading { records: Vec::new(), end: self.written_upto, gap: None, is_last: false };

        for _ in 0..SEARCH_PAGES_MAX {
            let wanted = |tag: &str| self.selector.wants(tag);
            let (page, is_last) = read_entries(tables, reading.end, BATCH_ENTRIES_MAX, &wanted)?;
            if let Some(gap) = page.gap {
                reading.records.extend(self.gap_record(context, reading.end, gap));
                return Ok(Reading { end: gap, gap: Some(gap), ..reading });
            }

            for event in page.events {
                let id = event.cursor();
                reading.records.extend(self.selector.select(tables, event)?);
                if reading.records.len() == BATCH_RECORDS_MAX {
                    return Ok(Reading { end: id, ..reading });
                }
            }

            reading.end = page.next;
            reading.is_last = is_last;
            if is_last || !reading.records.is_empty() {
                break;
            }
        }
        Ok(reading)
    }

    /// Returns the gap between `after` and the restore at which `row` began. It has no record if
    /// the destination, whose last record is `stored`, has got that from a former leader.
    fn gap_of_restore(
        &self,
        context: &Context,
        row: &Automation,
        after: Cursor,
        stored: Option<Cursor>,
    ) -> Reading {
        let gap = Cursor { revision: row.began.revision, position: 0 };
        let record = self.gap_record(context, after, gap).filter(|_| stored < Some(gap));
        let records = Vec::from_iter(record);
        Reading { records, end: self.written_upto, gap: Some(gap), is_last: false }
    }

    /// Returns the event that tells the destination's readers that the events after `after`, up to
    /// `gap`, are missing. Returns `None` if the returner gets no events.
    fn gap_record(&self, context: &Context, after: Cursor, gap: Cursor) -> Option<Record> {
        self.returner.events.as_ref()?;
        let data = json!({ "after": after, "until": gap });
        let event = Event::unlogged("salt/gap", data, context.replica.now());
        let event = Event { revision: LogIndex(gap.revision), position: gap.position, ..event };
        Some(Record { event, is_event: true, is_job: false, is_return: false, is_stub: false })
    }

    /// Writes the next batch. Returns whether the returner has caught up.
    ///
    /// Fails with a message for the operator. The connection is then closed.
    async fn write_next(
        &mut self,
        context: &Context,
        row: &Automation,
        round: &mut Round,
    ) -> Result<bool, String> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect(context, row, round.totals.last_written).await?,
        };

        // A former leader may have written a batch without its step. This makes up for that step.
        round.totals.last_written = round.totals.last_written.max(connection.position);

        let reading = match row.gap_after {
            Some(after) => self.gap_of_restore(context, row, after, connection.position),
            None => self.read(context).map_err(|Blocked(reason)| reason)?,
        };
        if planted::is(Planted::FailedBatchSkipped) {
            self.written_upto = reading.end;
        }
        self.write(&mut connection, reading.records, round).await?;

        if let Some(gap) = reading.gap {
            round.step = skip_gap(row, gap);
        }
        self.written_upto = reading.end;
        self.connection = Some(connection);
        Ok(reading.is_last)
    }

    /// Writes `records`, with a stub for each one that the destination refuses.
    async fn write(
        &mut self,
        connection: &mut Connection,
        mut records: Vec<Record>,
        round: &mut Round,
    ) -> Result<(), String> {
        for record in &mut records {
            if let Some(reason) = connection.destination.objection(record) {
                round.replace_by_stub(record, &reason);
            }
        }

        // The next part to write is the last in the list.
        let mut parts = vec![records];
        while let Some(mut part) = parts.pop().filter(|part| !part.is_empty()) {
            let batch = Batch { after: connection.position, records: &part };
            let last = batch.last();
            let written = tokio::time::timeout(CALL_TIMEOUT, connection.destination.write(&batch));
            let written = written.await.map_err(|_| no_answer())?;

            match written {
                Ok(()) => {
                    connection.position = Some(last);
                    self.written_upto = last;
                    round.count(&part, last);
                }
                Err(WriteError::Refused(_)) if part.len() > 1 => {
                    let second_half = part.split_off(part.len() / 2);
                    parts.extend([second_half, part]);
                }
                Err(WriteError::Refused(reason)) if !part[0].is_stub => {
                    round.replace_by_stub(&mut part[0], &reason);
                    parts.push(part);
                }
                // The content is not the problem then, and further stubs would only lose data.
                Err(WriteError::Refused(reason)) => {
                    return Err(format!(
                        "the destination refuses even the stub of event {last}: {reason}; change \
                         the destination so that it accepts the record"
                    ));
                }
                Err(WriteError::Unavailable(message)) => return Err(message),
            }
        }
        Ok(())
    }

    /// Moves the reading position up to the first selected event. This needs no destination, so an
    /// outage during which nothing was selected never ends in a gap.
    fn pass_unselected(&mut self, context: &Context) -> Result<(), Blocked> {
        let reading = self.read(context)?;
        if reading.records.is_empty() && reading.gap.is_none() {
            self.written_upto = reading.end;
        }
        Ok(())
    }

    /// Returns the action that records `message`, without the values of the returner's secrets.
    fn failure(&self, context: &Context, row: &Automation, mut message: String) -> Action {
        let setup = context.returners.setup(context.tables(), row, &self.returner);
        for secret in setup.iter().flat_map(|setup| &setup.secrets) {
            message = message.replace(secret, MASK);
        }

        let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
        tracing::warn!(
            returner = %row.definition.id,
            error = message,
            "a returner could not write a record; see `saltern automation show`"
        );
        Action::Fail(message)
    }
}

impl Round {
    fn replace_by_stub(&mut self, record: &mut Record, reason: &str) {
        self.refusal = Some(format!(
            "the destination refused event {}, and gets a stub instead: {reason}; correct the \
             sender's data, or widen the destination's column",
            record.event.cursor()
        ));
        *record = record.stub(reason);
    }

    /// Adds `records`, of which `last` is the last, to the totals.
    fn count(&mut self, records: &[Record], last: Cursor) {
        self.totals.written += records.len() as u64;
        self.totals.stubs += records.iter().filter(|record| record.is_stub).count() as u64;
        self.totals.last_written = self.totals.last_written.max(Some(last));
    }
}

fn no_answer() -> String {
    format!(
        "the destination did not answer within {} s; check its load and the network",
        CALL_TIMEOUT.as_secs()
    )
}

impl Kind for ReturnerKind {
    async fn next(&mut self, context: &Context, row: &Automation) -> Result<Next, Blocked> {
        self.report.take_if(|step| step.version != row.version);
        if let Some(step) = &self.report {
            return Ok(Next::Step(step.clone()));
        }

        let clock = &context.io.clock;
        let pause = self.not_before.saturating_sub(clock.monotonic());
        if !pause.is_zero() {
            if self.failures > 0 {
                return Ok(Next::Idle { wake_after: Some(pause) });
            }

            // Return afterwards, so that the driver looks for a pause or a new leader first.
            tokio::time::sleep(pause).await;
            self.not_before = Duration::ZERO;
            return Ok(Next::Idle { wake_after: Some(Duration::ZERO) });
        }

        let stored = totals(context.tables(), &row.definition.id)?;
        let totals = self.totals.clone().unwrap_or_else(|| stored.clone());
        let mut round = Round { step: step_from(row), totals, refusal: None };
        let outcome = self.write_next(context, row, &mut round).await;

        let is_caught_up = outcome == Ok(true);
        let has_report = round.refusal.is_some() || !round.step.decisions.is_empty();
        let mut problem = round.refusal;
        match outcome {
            Ok(_) => {
                self.failures = 0;
                round.totals.failing_since = None;
                if is_caught_up {
                    self.not_before = clock.monotonic() + LINGER;
                }
            }
            Err(message) => {
                // A single failure is routine: a server closes an idle connection, or the former
                // leader has written the batch.
                if self.failures > 0 {
                    round.totals.failing_since.get_or_insert(context.replica.now());
                    problem = Some(message);
                }
                let pause = RETRY_FIRST.saturating_mul(2_u32.saturating_pow(self.failures));
                self.not_before = clock.monotonic() + pause.min(RETRY_MAX);
                self.failures = self.failures.saturating_add(1);
            }
        }
        self.totals = Some(round.totals.clone());
        if self.failures > 0 {
            self.pass_unselected(context)?;
        }

        let mut step = round.step;
        if let Some(message) = problem {
            step.decisions.push(without_event(row, self.failure(context, row, message)));
        }
        if round.totals == stored && step.decisions.is_empty() {
            return Ok(Next::Idle { wake_after: (!is_caught_up).then_some(Duration::ZERO) });
        }

        step.cursor = self.written_upto;
        step.memory.insert(TOTALS.into(), Some(json!(round.totals).into()));
        self.report = has_report.then(|| step.clone());
        Ok(Next::Step(step))
    }

    fn position(&self, _row: &Automation) -> Option<Cursor> {
        // Without a connection, only the end of the pause starts the next attempt.
        self.connection.as_ref().map(|_| self.written_upto)
    }

    fn pass(&mut self, position: Cursor) {
        self.written_upto = self.written_upto.max(position);
    }
}
