//! Reads the events after an automation's cursor.
//!
//! Most events match no rule, and a log entry for each of them would multiply the cluster's writes.
//! A feed therefore remembers how far it has read, and the driver stores that position once a
//! minute. A new leader reads the events since then again, and finds that none of them matches.

use super::step::skip;
use super::{Blocked, Next, step_from};
use saltern_model::automation::reaction::SkipReason;
use saltern_model::automation::{Automation, Step};
use saltern_store::Tables;
use saltern_store::view::events::EventPage;
use saltern_wire::event::{Cause, Cursor};

/// The maximum number of log entries whose events are read at once. It bounds the time for which
/// reading occupies a thread of the runtime.
pub(crate) const PAGE_ENTRIES: usize = 256;

/// Reads one page of the events after `after` whose tags are `wanted`. Also returns whether the
/// page reaches the newest event.
pub(crate) fn read_page(
    tables: &Tables,
    after: Cursor,
    wanted: &dyn Fn(&str) -> bool,
) -> Result<(EventPage, bool), Blocked> {
    read_entries(tables, after, PAGE_ENTRIES, wanted)
}

/// Does the same as [`read_page`], with a page of at most `entries_max` log entries.
pub(super) fn read_entries(
    tables: &Tables,
    after: Cursor,
    entries_max: usize,
    wanted: &dyn Fn(&str) -> bool,
) -> Result<(EventPage, bool), Blocked> {
    let newest = Cursor::after_entry(tables.newest_event());
    let page = tables.events_after(after, entries_max, wanted)?;
    let is_last = page.next >= newest || page.next <= after;
    Ok((page, is_last))
}

/// Returns the position from which the next event is the one with the id `event`.
pub(super) fn just_before(event: Cursor) -> Cursor {
    match event.position.checked_sub(1) {
        Some(position) => Cursor { position, ..event },
        None => Cursor::after_entry(event.revision.saturating_sub(1)),
    }
}

/// The reading position of one automation on the leader.
#[derive(Default)]
pub(super) struct Feed {
    /// The position up to which no event needs a decision. It may be ahead of the row's cursor.
    passed: Cursor,
}

impl Feed {
    /// Returns the position from which to read.
    pub(super) fn position(&self, row: &Automation) -> Cursor {
        self.passed.max(row.cursor)
    }

    /// Notes that no event up to `position` needs a decision.
    pub(super) fn pass(&mut self, position: Cursor) {
        self.passed = self.passed.max(position);
    }

    /// Returns a step that only moves the cursor to the feed's position.
    pub(super) fn checkpoint(&self, row: &Automation) -> Step {
        Step { cursor: self.position(row), ..step_from(row) }
    }

    /// Returns what an automation does when it cannot handle its next event. A cursor that is far
    /// behind moves up to that event first, so that every master can find it and report the lag.
    pub(super) fn wait(&self, row: &Automation, blocked: Blocked) -> Result<Next, Blocked> {
        if self.passed.revision > row.cursor.revision + PAGE_ENTRIES as u64 {
            return Ok(Next::Step(self.checkpoint(row)));
        }
        Err(blocked)
    }
}

/// Returns the step which records that the events up to `gap` were deleted before they were read.
pub(super) fn skip_gap(row: &Automation, gap: Cursor) -> Step {
    let cause = Cause {
        rule: row.definition.id.clone(),
        event: gap,
        tag: "salt/gap".into(),
        earlier_rules: Vec::new(),
        calls: Vec::new(),
        due_ms: None,
        metadata: None,
        step: None,
        payer: None,
    };
    let decisions = vec![skip(cause, SkipReason::Gap)];
    Step { cursor: gap.max(row.cursor), decisions, ..step_from(row) }
}
