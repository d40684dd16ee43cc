//! Works out the progress of an automation from the tables, so that every master can report it.

use crate::context::{Blocked, Context};
use crate::dispatch::Dispatcher;
use crate::filter::TagPattern;
use crate::kinds::phases::values::Values;
use crate::kinds::phases::{Exits, Position};
use crate::kinds::returner::totals;
use crate::kinds::{WAITING_FOR_SLOTS, awaited_tags, read_page};
use crate::returners::select::Selector;
use saltern_api_types::automation::{AutomationStatus, PhaseStatus};
use saltern_model::automation::definition::PhasedRule;
use saltern_model::automation::returner::Returner;
use saltern_model::automation::window::WindowView;
use saltern_model::automation::{Automation, AutomationId, DefinitionKind};
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_wire::event::Cursor;
use saltern_wire::{LogicalTime, cast};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The maximum number of pages of events that are read, for all rules together, to find the first
/// event of each backlog.
const SEARCH_PAGES_MAX: usize = 256;

/// The maximum number of pages of events that are read to count one rule's backlog.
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
    let start = backlog_starts(context.tables(), std::slice::from_ref(row)).pop_first();
    let mut status = progress(context, row, start.map(|(_, start)| start), waiting_for);
    if let (DefinitionKind::Phases(rule), Some(phase)) = (&row.definition.kind, &mut status.phase) {
        match Values::current(context.tables(), rule, context.replica.now()).await {
            Ok(values) => phase.values = values.by_sender(),
            Err(Blocked(reason)) => status.waiting_for = Some(reason),
        }
    }
    status
}

/// Returns the position at which the backlog of each of `rows` may begin. A rule is missing if the
/// search has ended before finding a matching event or the newest one.
///
/// The cursor of an idle rule is up to a minute old, so those events are read once for all rules.
pub(crate) fn backlog_starts(
    tables: &Tables,
    rows: &[Automation],
) -> BTreeMap<AutomationId, Cursor> {
    let mut starts = BTreeMap::new();

    // A rule that has stood still for long must not use up the pages of the active ones.
    let stands_still = |row: &Automation| {
        row.paused.is_some()
            || tables.is_automation_frozen(&row.definition)
            || closed_window(tables, row).is_some()
    };
    for is_still in [false, true] {
        let mut dispatcher = Dispatcher::default();
        for row in rows.iter().filter(|row| stands_still(row) == is_still) {
            let patterns = awaited_tags(&row.definition);
            if !patterns.is_empty() {
                dispatcher.add(tables, &row.definition.id, patterns);
                dispatcher.wait(&row.definition.id, row.version, row.cursor);
            }
        }

        for _ in 0..SEARCH_PAGES_MAX {
            if !dispatcher.has_work(tables) {
                break;
            }
            dispatcher.advance(tables);
        }

        let positions = dispatcher.positions().into_iter();
        let found = positions.filter(|(id, _, _)| !dispatcher.is_behind(id));
        starts.extend(found.map(|(id, _, position)| (id, position)));
    }
    starts
}

/// Returns the maintenance window of the automation in `row`, if it has one that is closed.
pub(crate) fn closed_window(tables: &Tables, row: &Automation) -> Option<WindowView> {
    tables.window(row.definition.window()?).filter(|window| !window.open)
}

/// Returns the same as [`status`] without the values, which take much longer to read. `start` is
/// the row's entry in [`backlog_starts`].
pub(crate) fn progress(
    context: &Context,
    row: &Automation,
    start: Option<Cursor>,
    mut waiting_for: Option<String>,
) -> AutomationStatus {
    let tables = context.tables();
    let progress = match &row.definition.kind {
        DefinitionKind::Rule(rule) => {
            let pattern = TagPattern::new(&rule.tag);
            let backlog = backlog(tables, start, &|tag| pattern.matches(tag), |_| Ok(true));
            backlog.map(|backlog| (backlog, None))
        }
        DefinitionKind::Phases(rule) => phase_progress(tables, row, rule, start),
        DefinitionKind::Returner(returner) => {
            return returner_status(context, row, returner, start);
        }
        DefinitionKind::Schedule(_)
        | DefinitionKind::Window(_)
        | DefinitionKind::Presence
        | DefinitionKind::Peers(_)
        | DefinitionKind::Runner(_)
        | DefinitionKind::Workflow(_) => Ok((Backlog::default(), None)),
    };

    // Whatever blocks this reading also blocks the rule, and must not hide the other rules.
    let (backlog, phase) = progress.unwrap_or_else(|Blocked(reason)| {
        waiting_for = Some(reason);
        (Backlog::default(), None)
    });

    let mut schedule = None;
    if matches!(row.definition.kind, DefinitionKind::Schedule(_)) {
        match crate::kinds::schedule::status(context, row) {
            Ok(status) => schedule = Some(status),
            Err(Blocked(reason)) => waiting_for = Some(reason),
        }
    }

    if let Some(window) = closed_window(tables, row).filter(|_| backlog.count > 0) {
        waiting_for = Some(format!("waiting for {}", window.waiting_text()));
    }

    let lacks_slots =
        backlog.count > 0 && row.paused.is_none() && tables.free_job_slots(&row.definition.id) == 0;
    let now = context.replica.now();
    AutomationStatus {
        is_frozen: tables.is_automation_frozen(&row.definition),
        is_stalled: false,
        lag_events: backlog.count,
        is_lag_partial: backlog.is_partial,
        lag_ms: backlog.first.map_or(0, |time| cast::millis(now.since(time))),
        waiting_for: waiting_for.or_else(|| lacks_slots.then(|| WAITING_FOR_SLOTS.into())),
        phase,
        schedule,
        window: tables.window(row.definition.window().unwrap_or(&row.definition.id)),
        returner: None,
    }
}

/// Returns the progress of a returner. Its failures are in its row, so every master knows them.
fn returner_status(
    context: &Context,
    row: &Automation,
    returner: &Returner,
    start: Option<Cursor>,
) -> AutomationStatus {
    let tables = context.tables();
    let selector = RefCell::new(Selector::new(&row.definition.id.0, returner));
    let is_selected = |event: &Event| -> Result<bool, Blocked> {
        Ok(selector.borrow_mut().select(tables, event.clone())?.is_some())
    };
    let progress = backlog(tables, start, &|tag| selector.borrow().wants(tag), is_selected)
        .and_then(|backlog| Ok((backlog, totals(tables, &row.definition.id)?)));
    let (backlog, totals) = match progress {
        Ok(progress) => progress,
        Err(Blocked(reason)) => {
            return AutomationStatus { waiting_for: Some(reason), ..AutomationStatus::default() };
        }
    };

    let now = context.replica.now();
    let failing_since = totals.failing_since.filter(|_| row.paused.is_none());
    AutomationStatus {
        is_frozen: tables.is_automation_frozen(&row.definition),
        lag_events: backlog.count,
        is_lag_partial: backlog.is_partial,
        lag_ms: backlog.first.map_or(0, |time| cast::millis(now.since(time))),
        waiting_for: failing_since.map(|since| {
            format!("waiting for the destination, which has failed since {}", since.to_the_second())
        }),
        returner: Some(totals),
        ..AutomationStatus::default()
    }
}

fn phase_progress(
    tables: &Tables,
    row: &Automation,
    rule: &PhasedRule,
    start: Option<Cursor>,
) -> Result<(Backlog, Option<PhaseStatus>), Blocked> {
    let id = &row.definition.id;
    let Some(position) = Position::load(tables, id, rule)? else {
        return Ok((Backlog::default(), None));
    };

    let name = position.name(rule).to_owned();
    let phase = PhaseStatus { name, since: position.since, values: BTreeMap::new() };

    let exits = Exits::new(tables, id, rule, position)?;
    let ends_phase = |event: &Event| Ok(exits.find(tables, event)?.is_some());
    Ok((backlog(tables, start, &|tag| exits.wants(tag), ends_phase)?, Some(phase)))
}

/// Counts the events after `start` whose tags are `wanted` and that `count`.
fn backlog(
    tables: &Tables,
    start: Option<Cursor>,
    wanted: &dyn Fn(&str) -> bool,
    counts: impl Fn(&Event) -> Result<bool, Blocked>,
) -> Result<Backlog, Blocked> {
    let mut backlog = Backlog::default();
    let Some(mut cursor) = start else { return Ok(Backlog { is_partial: true, ..backlog }) };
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
