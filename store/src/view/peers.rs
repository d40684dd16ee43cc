//! Reads what minions may call on other minions, and resolves the targets of such calls.

use super::SelectError;
use crate::machine::peer;
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::access::ReadScope;
use saltern_model::automation::peers::{Callees, PeerDenied, Peers};
use saltern_model::refusal::JobRefusal;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::Invocation;
use saltern_wire::target::{Budget, Target};
use saltern_wire::{MinionId, Ordinal};

impl Tables {
    /// Returns the calls that minions may make. Fails if peer calls are paused.
    pub fn peer_permissions(&self) -> Result<Peers, PeerDenied> {
        peer::permissions(&self.live().index)
    }

    /// Checks that `caller` may have one more open job. Fails with a message for the caller.
    pub fn check_peer_slot(&self, caller: &MinionId) -> Result<(), JobRefusal> {
        peer::check_slot(&self.live().index, caller)
    }

    /// Returns the ordinals of the minions on which `caller` makes `call` with `target`. This can
    /// take long, like [`Tables::select`].
    ///
    /// A target by id must not include a minion that the caller may not call. A target by grain is
    /// matched only among those that it may call, so that it reveals nothing about other minions.
    ///
    /// The inner result fails if `peer` does not allow the call. The outer one fails if the target
    /// is invalid, too expensive or needs pillar, or if the tables cannot be read.
    pub fn peer_targets(
        &self,
        caller: &MinionId,
        target: &Target,
        call: &Invocation,
        budget: &mut Budget,
    ) -> Result<Result<RoaringBitmap, PeerDenied>, SelectError> {
        let callees = match self.callees(caller, call, budget)? {
            Ok(callees) => callees,
            Err(denied) => return Ok(Err(denied)),
        };

        let matcher = target.matcher(&self.nodegroups(), budget)?;
        if callees.is_everyone() {
            return self.select(&matcher, &ReadScope::default(), budget).map(Ok);
        }

        let candidates = if matcher.needs_grains() {
            self.live().index.accepted.clone()
        } else {
            self.select(&matcher, &ReadScope::default(), budget)?
        };

        let mut targets = RoaringBitmap::new();
        for ordinal in candidates.iter().map(Ordinal) {
            let is_allowed = self.read_checked(|live| {
                peer::is_callee(&live.kv, &live.index, &callees, ordinal, &mut *budget)
            })?;
            let is_match = match (is_allowed, matcher.needs_grains()) {
                (Err(denied), _) => return Ok(Err(denied)),
                (Ok(false), false) => return Ok(Err(PeerDenied::Target(caller.clone()))),
                (Ok(is_allowed), false) | (Ok(is_allowed @ false), true) => is_allowed,
                (Ok(true), true) => match self.name_of(ordinal) {
                    Some(id) => matcher.matches(&id, &self.grains(&id)?, budget)?,
                    None => false,
                },
            };
            targets.extend(is_match.then_some(ordinal.0));
        }
        Ok(Ok(targets))
    }

    /// Returns the ordinals of all minions on which `caller` may make `call`. A target by pillar is
    /// matched only among them. This can take long, like [`Tables::select`].
    ///
    /// The inner result fails if `peer` does not allow the call. The outer one fails if `budget`
    /// runs out, or if the tables cannot be read.
    pub fn peer_callees(
        &self,
        caller: &MinionId,
        call: &Invocation,
        budget: &mut Budget,
    ) -> Result<Result<RoaringBitmap, PeerDenied>, SelectError> {
        let callees = match self.callees(caller, call, budget)? {
            Ok(callees) => callees,
            Err(denied) => return Ok(Err(denied)),
        };

        let accepted = self.live().index.accepted.clone();
        if callees.is_everyone() {
            return Ok(Ok(accepted));
        }

        let mut allowed = RoaringBitmap::new();
        for ordinal in accepted.iter().map(Ordinal) {
            let is_allowed = self.read_checked(|live| {
                peer::is_callee(&live.kv, &live.index, &callees, ordinal, &mut *budget)
            })?;
            match is_allowed {
                Ok(is_allowed) => allowed.extend(is_allowed.then_some(ordinal.0)),
                Err(denied) => return Ok(Err(denied)),
            }
        }
        Ok(Ok(allowed))
    }

    /// Returns the patterns of the minions on which `peer` lets `caller` make `call`.
    fn callees(
        &self,
        caller: &MinionId,
        call: &Invocation,
        budget: &mut Budget,
    ) -> Result<Result<Callees, PeerDenied>, SelectError> {
        // The patterns are dropped before a target is compiled, so only their steps are charged.
        let mut own_budget = Budget::full();
        let calls = DescribedCall::look_up_with_nested(call);
        let permitted = self.peer_permissions();
        let permitted = permitted.and_then(|peers| peers.callees(caller, &calls, &mut own_budget));
        budget.spend(own_budget.steps())?;
        Ok(permitted)
    }
}
