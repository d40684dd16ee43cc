//! A fault that deposes the leader in the middle of a reaction:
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
//! **Invariants.** The fault heals every link that it stalls, even if no successor acts in time. It
//! records [`Op::TrapFired`] only if the moment came and a successor acted.

use super::{RunError, Simulation};
use crate::history::{Op, Trap};
use crate::plan::{Host, Moment, NemesisAction};
use crate::reactor::rules::{self, CALL_RULE};
use crate::reactor_client::ReactorClient;
use saltern_store::Tables;
use saltern_wire::automation::AutomationId;
use saltern_wire::event::Cursor;
use std::cell::Cell;
use std::time::Duration;

/// The time limit for each wait of the fault. It is well below the timeout of a proposal, so that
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
