//! Faults that wait for a certain state of the reactor, which random faults rarely meet.
//!
//! The first deposes the leader in the middle of a reaction:
//!
//! 1. The leader applies the log entry that it is about to act on. See [`Moment`].
//! 2. Its links to the other masters stall at once, so its next proposal stays in its own log.
//! 3. The others elect a successor, which has the same entry and acts on it too.
//! 4. The links heal. The old leader's proposal is removed from its log, so the old leader forwards
//!    it to the successor, where it arrives as a step from an outdated row.
//!
//! Only a few milliseconds lie between an entry and the proposal that follows it, so a fault at a
//! random time rarely hits them.
//!
//! The second makes a rule react to events that no master has applied since its start. It pauses
//! the rule, lets events arrive, restarts all masters, and resumes the rule. Whichever master then
//! leads must read those events from its tables.
//!
//! **Invariants.** Every stalled link is healed and the paused rule is resumed, even if a wait
//! times out. A fault records [`Op::TrapFired`] only if it has reached the state that it aims at.

use super::{RunError, Simulation};
use crate::history::{Op, Trap};
use crate::plan::{Host, Moment, NemesisAction};
use crate::reactor::rules::{self, CALL_RULE, DIRECT_RULE};
use crate::reactor_client::ReactorClient;
use saltern_model::automation::AutomationId;
use saltern_store::Tables;
use saltern_wire::event::Cursor;
use std::cell::Cell;
use std::time::Duration;

/// The time limit for each wait of a fault. It is well below the timeout of a proposal, so that
/// the old leader still retries its step when the links heal.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The time that a master gets to commit the steps that it has begun.
const COMMIT_TIME: Duration = Duration::from_millis(300);

impl Simulation {
    /// Waits for `moment`, and stalls the leader's links until a successor has reacted. The
    /// simulation advances meanwhile. Does nothing if the moment does not come in time.
    ///
    /// Fails if a machine's software fails.
    pub(super) fn stall_leader_at(&mut self, moment: Moment) -> Result<(), RunError> {
        // A paused rule would take no step.
        self.reactor.iter_mut().for_each(ReactorClient::stop_pausing);
        self.run_until(WAIT_MAX, |simulation| {
            simulation.reactor.iter().all(ReactorClient::is_idle) && simulation.leader().is_some()
        })?;
        let Some(leader) = self.leader() else { return Ok(()) };
        if !self.wait_for_moment(leader, moment)? {
            return Ok(());
        }

        let others: Vec<Host> = self.shape.masters().filter(|other| *other != leader).collect();
        for other in &others {
            self.cut(leader, *other, NemesisAction::Stall(leader, *other));
        }

        // The successor's steps must come first, or those of the old leader would still be valid.
        let stalled_version = self.call_rule_version(leader);
        let has_successor_acted = self.run_until(WAIT_MAX, |simulation| {
            others.iter().any(|other| simulation.call_rule_version(*other) > stalled_version)
        })?;
        if has_successor_acted {
            self.record_trap(match moment {
                Moment::Event => Trap::Event,
                Moment::Call => Trap::Call,
            });
        }
        self.run_for(COMMIT_TIME)?;

        for other in others {
            self.heal(leader, other);
        }
        self.run_for(COMMIT_TIME)
    }

    /// Pauses [`DIRECT_RULE`] until it has a backlog of events, restarts all masters, and has the
    /// operator resume the rule. The simulation advances meanwhile. Restarts no master if there is
    /// no backlog in time.
    ///
    /// Fails if a machine's software fails.
    pub(super) fn restart_with_backlog(&mut self) -> Result<(), RunError> {
        let rule = AutomationId(DIRECT_RULE.into());
        if let Some(operator) = &mut self.reactor {
            operator.set_paused(rule.clone(), /* paused */ true);
        }

        if self.wait_for_backlog(&rule)? {
            let masters: Vec<Host> = self.shape.masters().collect();
            for master in &masters {
                self.perform(NemesisAction::Kill(*master))?;
            }
            for master in masters {
                self.perform(NemesisAction::Start(master))?;
            }
            self.record_trap(Trap::Backlog);
        }

        if let Some(operator) = &mut self.reactor {
            operator.set_paused(rule, /* paused */ false);
        }
        Ok(())
    }

    /// Advances until `rule` is paused, and the durable tables of every master have an event that
    /// was sent during the pause. Returns `false` if that does not happen in time.
    fn wait_for_backlog(&mut self, rule: &AutomationId) -> Result<bool, RunError> {
        let is_paused =
            |tables: &Tables| tables.automation(rule).is_some_and(|row| row.paused.is_some());
        if !self.wait_for_tables(is_paused)? {
            return Ok(false);
        }

        let paused_index = self.highest_applied_index();
        if !self.wait_for_tables(|tables| has_sent_event_after(tables, paused_index))? {
            return Ok(false);
        }

        // After a restart, a master applies the entries since its last snapshot again. Two
        // intervals leave it the time to finish a snapshot that contains the event.
        let durable_index = self.highest_applied_index() + 2 * self.shape.snapshot_entries;
        self.wait_for_tables(|tables| tables.applied_index() >= durable_index)
    }

    /// Advances until `holds` is true for the tables of every master. Returns `false` if that does
    /// not happen in time.
    fn wait_for_tables(&mut self, holds: impl Fn(&Tables) -> bool) -> Result<bool, RunError> {
        self.run_until(WAIT_MAX, |simulation| {
            simulation.shape.masters().all(|host| simulation.read(host, &holds) == Some(true))
        })
    }

    /// Returns the highest log index that a running master has applied, or 0 if all are down.
    fn highest_applied_index(&self) -> u64 {
        let applied =
            self.shape.masters().filter_map(|host| self.read(host, Tables::applied_index));
        applied.max().unwrap_or(0)
    }

    /// Advances to the end of the next simulation step in which `leader` reaches `moment`. Returns
    /// `false` if there is none in time.
    fn wait_for_moment(&mut self, leader: Host, moment: Moment) -> Result<bool, RunError> {
        // Each moment is the rise of a number. The first reading cannot be a rise.
        let previous = Cell::new(u64::MAX);
        let has_come = |tables: &Tables| match moment {
            Moment::Event => {
                let newest = tables.newest_event();
                let before = previous.replace(newest);
                newest > before && has_sent_event_after(tables, before)
            }
            Moment::Call => {
                let calls = tables.runner_calls_of(&AutomationId(CALL_RULE.into()));
                calls > previous.replace(calls)
            }
        };

        self.run_until(WAIT_MAX, |simulation| simulation.read(leader, has_come) == Some(true))
    }

    /// Records in the history that `trap` has fired.
    fn record_trap(&self, trap: Trap) {
        self.history.note("nemesis", Op::TrapFired { trap }, 0, self.now());
    }

    /// Returns the version of the row of [`CALL_RULE`] on `host`, or `None` if `host` is down.
    fn call_rule_version(&self, host: Host) -> Option<u64> {
        let row =
            self.read(host, |tables| tables.automation(&AutomationId(CALL_RULE.into())))??;
        Some(row.version)
    }

    /// Calls `read` with the tables of the master `host`, or returns `None` if `host` is down.
    fn read<T>(&self, host: Host, read: impl FnOnce(&Tables) -> T) -> Option<T> {
        let master = self.masters.iter().find(|master| master.host == host)?;
        let running = master.running.borrow();
        running.as_ref().map(|(_, consensus)| read(consensus.tables()))
    }
}

/// Returns whether a log entry after `index` has an event that a minion or the operator has sent.
fn has_sent_event_after(tables: &Tables, index: u64) -> bool {
    let page = tables.events_after(Cursor::after_entry(index), usize::MAX, &rules::is_sent);
    page.is_ok_and(|page| !page.events.is_empty())
}
