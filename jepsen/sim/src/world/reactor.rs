//! Defines the reactor's rules at the start of a run, and lets them catch up at its end.

use super::{LIVENESS_MAX, QUIET, RunError, Simulation};
use crate::check::ledger_of;
use crate::history::Op;
use crate::reactor::rules;
use crate::reactor_client::ReactorClient;

impl Simulation {
    /// Pushes the reaction files and the rules. Does nothing in a simulation without the reactor.
    ///
    /// Fails if the cluster does not accept them in time.
    pub(super) fn define_rules(&mut self) -> Result<(), RunError> {
        self.reactor.iter_mut().for_each(ReactorClient::define_rules);
        self.require("the push of the reactor's rules", |simulation| {
            simulation.reactor.iter().all(ReactorClient::is_idle)
        })
    }

    /// Makes each minion send `count` events, and waits until all of them are in the outboxes.
    ///
    /// Fails if the minions do not store them in time.
    pub(super) fn send_events(&mut self, count: usize) -> Result<(), RunError> {
        self.minions.iter().for_each(|minion| minion.events_due.set(count));
        self.require("the storing of the minions' events", |simulation| {
            simulation.minions.iter().all(|minion| minion.events_due.get() == 0)
        })
    }

    /// Waits until every reaction that is due has run, and then records those that were cut short
    /// and the order of the events. After a timeout, the checker reports the missing reactions.
    /// Does nothing in a simulation without the reactor.
    ///
    /// Fails if a machine's software fails, or if the first master's tables cannot be read.
    pub(super) fn settle_reactions(&mut self) -> Result<(), RunError> {
        if self.reactor.is_none() {
            return Ok(());
        }

        // A doubled reaction may follow the last missing one, so nothing may be missing twice in a
        // row.
        let end = self.now() + LIVENESS_MAX;
        let mut complete_rounds = 0;
        while complete_rounds < 2 && self.now() < end {
            self.run_for(QUIET)?;
            let mut ledger = ledger_of(&self.history.operations());
            for op in self.reactions_cut_short()? {
                if let Op::ReactionCutShort { reaction, .. } = op {
                    ledger.excuse(&reaction);
                }
            }

            let is_complete = ledger.missing().next().is_none() && self.all_jobs_done();
            complete_rounds = if is_complete { complete_rounds + 1 } else { 0 };
        }

        let orders = self.read_first_master(rules::event_orders)?.unwrap_or_default();
        for op in self.reactions_cut_short()?.into_iter().chain(orders) {
            self.history.note(self.masters[0].host.name(), op, 0, self.now());
        }
        Ok(())
    }

    /// Returns the reactions that the first master reports as interrupted, expired or unknown. In a
    /// run with a backlog, only outside calls have such an excuse.
    fn reactions_cut_short(&self) -> Result<Vec<Op>, RunError> {
        let mut ops = self.read_first_master(rules::cut_short)?.unwrap_or_default();
        if self.shape.backlog {
            ops.retain(|op| {
                matches!(op, Op::ReactionCutShort { reaction, .. }
                    if reaction.host == rules::SERVER)
            });
        }
        Ok(ops)
    }
}
