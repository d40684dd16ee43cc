//! Reads a master's jobs, skips and events, and turns them into history entries for the checker.

use super::{BEACON, CorrectClock, definitions};
use crate::history::{Op, Operation, Stream};
use crate::plan::shape::ClusterShape;
use saltern_history::occurrences::{Fact, Occurrence};
use saltern_model::automation::AutomationId;
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_model::event::Event;
use saltern_store::{StoreError, Tables};
use saltern_wire::cast;
use saltern_wire::event::Cursor;
use saltern_wire::job::Progress;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of jobs, or of one schedule's records, to read. No run has nearly as many.
const RECORDS_MAX: usize = 100_000;

/// The number of log entries whose events are read in one page.
const PAGE_ENTRIES: usize = 1_000;

/// Returns an entry for each start of a cluster schedule's job that the minions recorded in
/// `history`, for each run that a minion has reported, and for each run that was cut short.
///
/// Fails if the tables cannot be read.
pub fn runs(
    tables: &Tables,
    history: &[Operation],
    clock: &CorrectClock,
) -> Result<Vec<Op>, StoreError> {
    let mut ops = Vec::new();
    let mut due_times = BTreeMap::new();
    for summary in tables.jobs(None, RECORDS_MAX, false)? {
        let Some(record) = tables.job(&summary.jid)? else { continue };
        let job = &record.job;
        let (schedule, due_ms) = match (&job.scheduled, &job.cause) {
            (Some(run), _) => (run.name.clone(), Some(run.due_ms)),
            (None, Some(cause)) => (cause.rule.0.clone(), cause.due_ms),
            (None, None) => continue,
        };
        let Some(due_ms) = due_ms else { continue };

        for (_, minion, progress) in tables.progress(&summary.jid)? {
            let occurrence = Occurrence::new(&schedule, minion.as_str(), due_ms);
            if job.scheduled.is_some() {
                let arrival = |stream| Op::Arrive { stream, item: occurrence.to_string() };
                ops.push(arrival(Stream::Runs));
                ops.extend((progress == Progress::Returned).then(|| arrival(Stream::Results)));
            }
            if matches!(progress, Progress::Interrupted | Progress::Expired) {
                ops.push(Op::Schedule { fact: Fact::CutShort(occurrence) });
            }
        }
        due_times.insert(summary.jid.to_string(), (schedule, due_ms));
    }

    // A minion knows a job only by its id. The signed job says which occurrence that is.
    for operation in history {
        if let Op::Start { jid } = &operation.op
            && let Some((schedule, due_ms)) = due_times.get(jid)
        {
            let occurrence = Occurrence::new(schedule, &operation.process, *due_ms);
            let clock_ms = clock.read_ignoring_steps_back(Duration::from_nanos(operation.begun_ns));
            ops.push(Op::Schedule { fact: Fact::Started { occurrence, clock_ms } });
        }
    }
    Ok(ops)
}

/// Returns an entry for each minion and each skip that the cluster's schedules have recorded.
///
/// Fails if the tables cannot be read.
pub fn skips(tables: &Tables, shape: &ClusterShape) -> Result<Vec<Op>, StoreError> {
    let mut ops = Vec::new();
    for schedule in definitions::of_cluster(shape) {
        for record in tables.reactions_of(&AutomationId(schedule.name.into()), None, RECORDS_MAX)? {
            let Some(occurrences) = &record.occurrences else { continue };
            for minion in skipped_minions(tables, shape, &record)? {
                let due_ms = occurrences.due_ms..=occurrences.until_ms;
                let fact = Fact::Skipped { schedule: schedule.name.into(), minion, due_ms };
                ops.push(Op::Schedule { fact });
            }
        }
    }
    Ok(ops)
}

/// Returns the minions on which `record` says that its occurrences were skipped. If a job was
/// opened, these are the minions that it leaves out, provided that the record counts all of them.
fn skipped_minions(
    tables: &Tables,
    shape: &ClusterShape,
    record: &ReactionRecord,
) -> Result<Vec<String>, StoreError> {
    let mut minions: Vec<String> = shape.minions().map(|host| host.name()).collect();
    if record.skipped.is_some() {
        return Ok(minions);
    }

    let outcome = record.actions.first().map(|action| &action.outcome);
    let Some(ActionOutcome::Opened(jid)) = outcome else { return Ok(Vec::new()) };
    for (_, targeted, _) in tables.progress(jid)? {
        minions.retain(|minion| minion != targeted.as_str());
    }

    let busy = record.occurrences.as_ref().map_or(0, |occurrences| occurrences.busy_minions);
    Ok(if minions.len() as u64 == busy { minions } else { Vec::new() })
}

/// Returns an entry for each beacon event and each report of dropped ones, and an entry for each
/// event after `returner_from`, which the returner has to write.
///
/// Fails if the tables cannot be read.
pub fn events(tables: &Tables, returner_from: Cursor) -> Result<Vec<Op>, StoreError> {
    let mut ops = Vec::new();
    let mut cursor = Cursor::default();
    while cursor < Cursor::after_entry(tables.newest_event()) {
        let page = tables.events_after(cursor, PAGE_ENTRIES, &|_| true)?;
        cursor = page.next;

        for event in page.events {
            ops.extend(beacon_entry(&event));
            if event.cursor() > returner_from {
                ops.push(Op::Store { stream: Stream::Rows, item: event.cursor().to_string() });
            }
        }
    }
    Ok(ops)
}

/// Returns the history entry for `event` if it is a beacon event or reports dropped ones.
fn beacon_entry(event: &Event) -> Option<Op> {
    let stream = Stream::Beacons;
    let name = event.tag.strip_prefix("salt/beacon/")?.split('/').nth(1)?;
    match name {
        BEACON => Some(Op::Arrive { stream, item: event.data["item"].as_str()?.into() }),
        "_dropped" => {
            Some(Op::Dropped { stream, count: cast::saturating(event.data["dropped"].as_u64()?) })
        }
        _ => None,
    }
}
