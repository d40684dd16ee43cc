//! Works out the progress of an automation from the tables, so that every master can report it.

use crate::context::{Blocked, Context};
use crate::filter::TagPattern;
use crate::kinds::phases::values::Values;
use crate::kinds::phases::{Exits, Position};
use crate::kinds::{WAITING_FOR_SLOTS, read_page};
use saltern_store::Tables;
use saltern_wire::api::automation::{AutomationStatus, PhaseStatus};
use saltern_wire::automation::definition::PhasedRule;
use saltern_wire::automation::{Automation, DefinitionKind};
use saltern_wire::event::{Cursor, Event};
use saltern_wire::{LogicalTime, cast};
use std::collections::BTreeMap;

/// The maximum number of pages of events that are read to count a rule's backlog. Each scrape of
/// the metrics does so for every rule.
const BACKLOG_PAGES_MAX: usize = 4;

/// The events that a rule has not handled yet.
#[derive(Default)]
struct Backlog {
    count: u64,
    first: Option<LogicalTime>,
    /// Whether there are further events, which were not read.
    is_partial: bool,
}

/// Returns the progress of `row`, with the values of a rule with phases. `waiting_for` is what this
/// master's driver knows, if it leads.
pub(crate) async fn status(
    context: &Context,
    row: &Automation,
    waiting_for: Option<String>,
) -> AutomationStatus {
    let mut status = progress(context, row, waiting_for);
    if let (DefinitionKind::Phases(rule), Some(phase)) = (&row.definition.kind, &mut status.phase) {
        match Values::current(context.tables(), rule, context.replica.now()).await {
            Ok(values) => phase.values = values.by_sender(),
            Err(Blocked(reason)) => status.waiting_for = Some(reason),
        }
    }
    status
}

/// Returns the same as [`status`] without the values, which take much longer to read.
pub(crate) fn progress(
    context: &Context,
    row: &Automation,
    mut waiting_for: Option<String>,
) -> AutomationStatus {
    let tables = context.tables();
    let progress = match &row.definition.kind {
        DefinitionKind::Rule(rule) => {
            let pattern = TagPattern::new(&rule.tag);
            let backlog = backlog(tables, row.cursor, &|tag| pattern.matches(tag), |_| Ok(true));
            backlog.map(|backlog| (backlog, None))
        }
        DefinitionKind::Phases(rule) => phase_progress(tables, row, rule),
        DefinitionKind::Presence | DefinitionKind::Runner(_) => Ok((Backlog::default(), None)),
    };

    // Whatever blocks this reading also blocks the rule, and must not hide the other rules.
    let (backlog, phase) = progress.unwrap_or_else(|Blocked(reason)| {
        waiting_for = Some(reason);
        (Backlog::default(), None)
    });

    let lacks_slots =
        backlog.count > 0 && row.paused.is_none() && tables.free_job_slots(&row.definition.id) == 0;
    let now = context.replica.now();
    AutomationStatus {
        lag_events: backlog.count,
        is_lag_partial: backlog.is_partial,
        lag_ms: backlog.first.map_or(0, |time| cast::millis(now.since(time))),
        waiting_for: waiting_for.or_else(|| lacks_slots.then(|| WAITING_FOR_SLOTS.into())),
        phase,
    }
}

fn phase_progress(
    tables: &Tables,
    row: &Automation,
    rule: &PhasedRule,
) -> Result<(Backlog, Option<PhaseStatus>), Blocked> {
    let id = &row.definition.id;
    let Some(position) = Position::load(tables, id, rule)? else {
        return Ok((Backlog::default(), None));
    };

    let name = position.name(rule).to_owned();
    let phase = PhaseStatus { name, since: position.since, values: BTreeMap::new() };

    let exits = Exits::new(tables, id, rule, position)?;
    let ends_phase = |event: &Event| Ok(exits.find(tables, event)?.is_some());
    Ok((backlog(tables, row.cursor, &|tag| exits.wants(tag), ends_phase)?, Some(phase)))
}

/// Counts the events after `cursor` whose tags are `wanted` and that `count`.
fn backlog(
    tables: &Tables,
    mut cursor: Cursor,
    wanted: &dyn Fn(&str) -> bool,
    counts: impl Fn(&Event) -> Result<bool, Blocked>,
) -> Result<Backlog, Blocked> {
    let mut backlog = Backlog::default();
    for _ in 0..BACKLOG_PAGES_MAX {
        let (page, is_last) = read_page(tables, cursor, wanted)?;
        for event in &page.events {
            if counts(event)? {
                backlog.count += 1;
                backlog.first.get_or_insert(event.time);
            }
        }

        if is_last {
            return Ok(backlog);
        }
        cursor = page.next;
    }
    Ok(Backlog { is_partial: true, ..backlog })
}
