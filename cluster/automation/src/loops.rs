//! Finds reactor rules that appear to trigger themselves through a host (ADR 134).
//!
//! For example, a rule's job changes a file, a beacon reports the change, and the rule reacts
//! again. The beacon's event does not say which job caused the change, so the loop can only be
//! recognised by its timing in the rule's history.
//!
//! One event and the job that the rule runs on its sender are a *round*. An event that arrives
//! close to the start or the end of that job is an *echo* of the job. A rule is reported if each
//! event of one minion has been an echo of the previous job, for [`LOOP_DURATION`].
//!
//! Timing does not prove that there is a loop, so the rule is only reported, and not paused.

use saltern_api_types::stall::RuleLoop;
use saltern_model::access::ReadScope;
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_model::automation::{AutomationId, DefinitionKind};
use saltern_store::{StoreError, Tables};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::event::{Cursor, Origin};
use saltern_wire::{JobId, LogicalTime, MinionId};
use std::time::Duration;

/// The time for which a loop must have been running before it is reported. A few changes in quick
/// succession look like a loop too, but they stop by themselves.
const LOOP_DURATION: Duration = Duration::from_secs(60);

/// The maximum time between the start or the end of a job and an event, for the event to count as
/// caused by the job. By default a beacon checks once a second, so this covers two checks and the
/// delivery of the event.
const ECHO_DELAY_MAX: Duration = Duration::from_millis(2_500);

/// The maximum time between a reaction and the next event of the same loop. A slower loop is not
/// detected. The search stops at the first longer gap, so it reads little of the history of a rule
/// that is not in a loop.
const ROUND_MAX: Duration = Duration::from_secs(15);

/// The number of reactions that are read at a time.
const PAGE_RECORDS: usize = 64;

/// The maximum number of pages of history that are read for one rule. Their 16,384 reactions cover
/// [`LOOP_DURATION`] even if 250 minions each cause one reaction a second.
const PAGES_MAX: usize = 256;

/// The beacons that can send an event at every check, whether or not anything has changed. Their
/// events would follow each job by coincidence, so they never count as part of a loop.
const SAMPLING_BEACONS: [&str; 10] = [
    "cert_info",
    "diskusage",
    "load",
    "memusage",
    "pkg",
    "ps",
    "service",
    "statistic",
    "status",
    "swapusage",
];

/// One possible round of a loop: an event from a minion, and the job that the rule has opened on
/// that same minion in response.
struct Round {
    sender: MinionId,
    /// The time of the event.
    event_time: LogicalTime,
    /// The time at which the job was opened.
    opened: LogicalTime,
    /// The time at which the sender returned the job. If it has not returned, this is the time of
    /// its latest change of progress, such as accepting the job.
    ended: LogicalTime,
}

/// Returns the rules that are in a loop at `now`. A minion outside of `scope` is called `a minion`
/// instead of by its id. A rule whose history cannot be read is left out.
pub(crate) fn find(tables: &Tables, scope: &ReadScope, now: LogicalTime) -> Vec<RuleLoop> {
    let mut loops = Vec::new();
    for row in tables.automations() {
        let is_active_rule =
            matches!(row.definition.kind, DefinitionKind::Rule(_)) && row.paused.is_none();
        if is_active_rule && let Ok(Some(minion)) = looping_sender(tables, &row.definition.id, now)
        {
            let sender = if scope.contains(&minion) { minion.as_str() } else { "a minion" };
            loops.push(RuleLoop { rule: row.definition.id, sender: sender.to_owned() });
        }
    }
    loops
}

/// Returns the minion with which `rule` has been in a loop for at least [`LOOP_DURATION`], if any.
///
/// Walks the rule's history from newest to oldest, and checks that each event is an echo of the job
/// before it. Only the minion of the newest round is followed. A loop causes most of its rule's
/// reactions, so that minion is very likely part of it.
fn looping_sender(
    tables: &Tables,
    rule: &AutomationId,
    now: LogicalTime,
) -> Result<Option<MinionId>, StoreError> {
    // The round that was found last. In time, it comes after the record that is being examined.
    let mut later: Option<Round> = None;
    let mut before: Option<Cursor> = None;
    for _ in 0..PAGES_MAX {
        let page = tables.reactions_of(rule, before, PAGE_RECORDS)?;
        for record in &page {
            let chain_start = later.as_ref().map_or(now, |later| later.event_time);
            if chain_start.since(record.time) > ROUND_MAX {
                return Ok(None);
            }

            let sender = later.as_ref().map(|later| &later.sender);
            let Some(round) = Round::read(tables, record, sender)? else { continue };
            let continues = match &later {
                // One change may cause several events. This job was opened after the later event
                // arrived, so it cannot be its cause. Look for an earlier job.
                Some(later) if round.is_opened_just_after(later.event_time) => continue,
                Some(later) => round.is_echoed_at(later.event_time),
                None => now.since(round.event_time) <= ROUND_MAX,
            };
            if !continues {
                return Ok(None);
            }
            if now.since(round.event_time) >= LOOP_DURATION {
                return Ok(Some(round.sender));
            }
            later = Some(round);
        }

        // Stop at the end of the history, or if the first page has no round. In that case, the rule
        // acts on other hosts than the senders, or its jobs change nothing.
        if page.len() < PAGE_RECORDS || later.is_none() {
            break;
        }
        before = page.last().map(|record| record.event);
    }
    Ok(None)
}

impl Round {
    /// Returns the round that `record` describes. Returns `None` if the reaction cannot be part of
    /// a loop, or if `only` is set and another minion has sent the event.
    fn read(
        tables: &Tables,
        record: &ReactionRecord,
        only: Option<&MinionId>,
    ) -> Result<Option<Self>, StoreError> {
        let jobs = changing_jobs(record);
        if jobs.is_empty() || is_sample(&record.tag) {
            return Ok(None);
        }

        // An event that names its cause is ignored here, because the state machine detects such a
        // loop by itself and pauses the rule.
        let event = tables.event(record.event)?.filter(|event| event.cause.is_none());
        let Some(event) = event else { return Ok(None) };
        let Origin::Minion(sender) = event.origin else { return Ok(None) };
        if only.is_some_and(|only| *only != sender) {
            return Ok(None);
        }

        let Some(ordinal) = tables.ordinal_of(&sender) else { return Ok(None) };
        for jid in jobs {
            if let Some((_, ended)) = tables.progress_of(&jid, ordinal)? {
                let event_time = event.time;
                return Ok(Some(Self { sender, event_time, opened: record.time, ended }));
            }
        }
        Ok(None)
    }

    /// Returns whether the job was opened shortly after an event at `time`.
    fn is_opened_just_after(&self, time: LogicalTime) -> bool {
        time < self.opened && self.opened.since(time) <= ECHO_DELAY_MAX
    }

    /// Returns whether an event at `time` came within [`ECHO_DELAY_MAX`] of the start or the end of
    /// the job. An event from before the job was opened does not count, because the job cannot have
    /// caused it. The rule is then working off a backlog.
    fn is_echoed_at(&self, time: LogicalTime) -> bool {
        let is_near =
            |other: LogicalTime| time.since(other).max(other.since(time)) <= ECHO_DELAY_MAX;
        time >= self.opened && (is_near(self.opened) || is_near(self.ended))
    }
}

/// Returns the jobs of `record` that can change a host.
fn changing_jobs(record: &ReactionRecord) -> Vec<JobId> {
    let mut jobs = Vec::new();
    for action in &record.actions {
        let function = action.source.function.as_deref().unwrap_or_default();
        let function = function.strip_prefix("local.").unwrap_or(function);
        if let ActionOutcome::Opened(jid) = &action.outcome
            && !catalog::has(function, Flag::Pure)
        {
            jobs.push(*jid);
        }
    }
    jobs
}

/// Returns whether `tag` is that of one of the [`SAMPLING_BEACONS`].
fn is_sample(tag: &str) -> bool {
    let beacon = tag.strip_prefix("salt/beacon/").and_then(|rest| rest.split('/').nth(1));
    beacon.is_some_and(|beacon| SAMPLING_BEACONS.contains(&beacon))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_event_that_follows_the_opening_of_the_job_is_its_echo() {
        let at = |ms: u64| LogicalTime::from_unix_micros(ms * 1_000);
        let sender = MinionId::new("web-1").unwrap();
        let round = Round { sender, event_time: at(0), opened: at(60_000), ended: at(70_000) };

        for backlog in [1_000, 58_000, 59_999] {
            assert!(!round.is_echoed_at(at(backlog)), "{backlog}");
        }
        for echo in [60_001, 69_000, 72_000] {
            assert!(round.is_echoed_at(at(echo)), "{echo}");
        }
        assert!(!round.is_echoed_at(at(65_000)));

        // An event of a backlog ends the search, but one that has only just arrived does not.
        assert!(!round.is_opened_just_after(at(1_000)));
        assert!(round.is_opened_just_after(at(59_999)));
    }
}
