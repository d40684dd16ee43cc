//! Cuts a voter's power right after its vote: the fault sequence that tells a vote on disk from one
//! in memory.
//!
//! ```text
//!   1  leader ╳ the other two                     one of them stands, and asks the other one
//!   2  candidate ◀── vote ── voter                nothing of the candidate's comes through to the voter any more
//!   3  voter loses power as soon as the vote was used, and is back with the old leader, or asks it for a vote itself
//!   4  voter ── the candidate, which still leads  its log goes over what was acknowledged in between
//! ```
//!
//! A voter that wrote its vote down refuses whatever the old leader sends, and cannot be elected in
//! the same term. One that did not is in two majorities: two logs are acknowledged for the same
//! places.
//!
//! **Invariant.** It mends every link that it cuts and starts every master that it switches off,
//! even when it gives up.

use crate::machine::Master;
use crate::plan::{Act, Host};
use crate::world::World;
use std::rc::Rc;
use std::time::Duration;

/// A trigger gives up after this long: the election was over before it saw the vote.
const PATIENCE: Duration = Duration::from_secs(6);

/// How long the voter is without power: longer than what the candidate sent is on its way.
const DARK_MS: u64 = 60;

/// How long the voter hears the old leader only: that one keeps silent for two elections, when it
/// has lost its majority.
const APART_MS: u64 = 2_500;

/// How long the voter hears the candidate only.
const TOGETHER_MS: u64 = 2_000;

/// How far a trigger has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Trigger {
    /// Who led, and does not hear of the election.
    leader: Host,
    /// In which term.
    term: u64,
    /// Who stands and who votes, once that is seen.
    seen: Option<(Host, Host)>,
    /// When it is given up.
    until: Duration,
}

/// What is known of a master from outside.
struct Seen {
    term: u64,
    leads: bool,
    knows_leader: bool,
}

fn seen(master: &Master) -> Option<Seen> {
    let open = master.open.borrow();
    let state = open.as_ref()?.1.group().leader_state();
    Some(Seen { term: state.term, leads: state.is_self, knows_leader: state.leader.is_some() })
}

impl World {
    /// Cuts off the leader of three healthy masters, and waits for the other two to hold an
    /// election.
    pub(crate) fn lie_in_wait(&mut self) {
        let Some(leader) = self.leader() else { return };
        if self.trigger.is_some()
            || !self.links.is_empty()
            || !self.down.is_empty()
            || self.masters.len() != 3
        {
            return;
        }

        let Some(term) = self
            .masters
            .iter()
            .find(|m| m.host == leader)
            .and_then(|m| seen(m))
            .map(|seen| seen.term)
        else {
            return;
        };

        for other in self.shape.masters().filter(|other| *other != leader) {
            self.cut(
                leader.min(other),
                leader.max(other),
                Act::Cut(leader.min(other), leader.max(other)),
            );
        }

        self.trigger = Some(Trigger { leader, term, seen: None, until: self.now() + PATIENCE });
    }

    /// After every step: goes on with the trigger, if there is one.
    pub(crate) fn trigger(&mut self) {
        let Some(trigger) = self.trigger else { return };
        if self.now() >= trigger.until {
            return self.give_up(trigger);
        }

        match trigger.seen {
            None => self.watch_votes(trigger),
            Some((candidate, voter)) => self.strike(trigger, candidate, voter),
        }
    }

    /// The master whose term rises first is the candidate; the one whose term rises next has voted.
    fn watch_votes(&mut self, trigger: Trigger) {
        let others: Vec<Rc<Master>> =
            self.masters.iter().filter(|m| m.host != trigger.leader).cloned().collect();
        let risen: Vec<Host> = others
            .iter()
            .filter(|master| seen(master).is_some_and(|seen| seen.term > trigger.term))
            .map(|master| master.host)
            .collect();

        let led = others
            .iter()
            .any(|m| seen(m).is_some_and(|seen| seen.term > trigger.term && seen.knows_leader));
        match risen[..] {
            [] => {}
            [candidate] if !led => {
                let voter = others
                    .iter()
                    .map(|m| m.host)
                    .find(|host| *host != candidate)
                    .unwrap_or(candidate);
                // From here on the voter hears requests for votes only by what is on its way.
                self.trigger = Some(Trigger { seen: Some((candidate, voter)), ..trigger });
            }
            // Both terms rose at once, or one of them leads already: voter and candidate cannot be
            // told apart.
            _ => self.give_up(trigger),
        }
    }

    /// Cuts the candidate's words off when the vote is given, and the voter's power when the
    /// candidate leads by it.
    fn strike(&mut self, trigger: Trigger, candidate: Host, voter: Host) {
        let state = |host: Host| self.masters.iter().find(|m| m.host == host).and_then(|m| seen(m));
        let (Some(stands), Some(votes)) = (state(candidate), state(voter)) else {
            return self.give_up(trigger);
        };
        if votes.knows_leader && votes.term > trigger.term {
            return self.give_up(trigger);
        }

        let a = candidate.min(voter);
        let b = candidate.max(voter);
        if votes.term > trigger.term && !self.links.contains_key(&(a, b)) {
            self.cut(a, b, Act::CutOneWay(candidate, voter));
        }
        if !stands.leads {
            return;
        }

        self.mend(a, b);
        self.cut(a, b, Act::Cut(a, b));
        self.power_off(voter);
        let c = trigger.leader.min(voter);
        let d = trigger.leader.max(voter);
        self.mend(c, d);
        self.later(DARK_MS, Act::Start(voter));
        self.later(DARK_MS + APART_MS, Act::Cut(c, d));
        self.later(DARK_MS + APART_MS, Act::Mend(a, b));
        self.later(DARK_MS + APART_MS + TOGETHER_MS, Act::Mend(c, d));
        let e = trigger.leader.min(candidate);
        let f = trigger.leader.max(candidate);
        self.later(DARK_MS + APART_MS + TOGETHER_MS, Act::Mend(e, f));
        self.trigger = None;
    }

    /// Mends what it has cut.
    fn give_up(&mut self, trigger: Trigger) {
        self.trigger = None;
        for other in self.shape.masters().filter(|other| *other != trigger.leader) {
            self.mend(trigger.leader.min(other), trigger.leader.max(other));
        }
        if let Some((a, b)) = trigger.seen {
            self.mend(a.min(b), a.max(b));
        }
    }
}
