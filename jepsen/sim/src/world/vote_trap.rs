//! A fault sequence that detects a vote which was not persisted. It cuts a voter's power right
//! after the vote:
//!
//! 1. The leader is cut off from the other two masters, and one of them becomes a candidate.
//! 2. The third master votes for the candidate. From then on, it receives nothing from it.
//! 3. The voter loses power as soon as the candidate has won. It restarts connected only to the
//!    old leader, and either follows it or requests its vote.
//! 4. The voter is reconnected to the candidate, which still leads. The candidate's log overwrites
//!    any entries that were acknowledged in step 3.
//!
//! A voter that persisted its vote refuses everything from the old leader, and cannot be elected in
//! the same term. A voter that did not is part of two majorities, so different entries are
//! acknowledged at the same log index.
//!
//! **Invariant.** The sequence heals every link that it cuts and restarts every master that it
//! powers off, even if it is abandoned.

use crate::machine::Master;
use crate::plan::{Host, NemesisAction};
use crate::world::Simulation;
use std::rc::Rc;
use std::time::Duration;

/// The time after which the fault that cuts a voter's power right after its vote is abandoned,
/// because no suitable vote was observed.
const VOTE_TIMEOUT: Duration = Duration::from_secs(6);

/// The time for which the voter is without power, in milliseconds. It is longer than the
/// candidate's messages are in flight.
const POWER_OFF_MS: u64 = 60;

/// The time for which the voter is connected only to the old leader, in milliseconds. It is long
/// because a leader that has lost its majority stays silent for two election timeouts.
const WITH_OLD_LEADER_MS: u64 = 2_500;

/// The time for which the voter is then connected only to the candidate, in milliseconds.
const WITH_CANDIDATE_MS: u64 = 2_000;

/// The progress of the fault sequence that cuts a voter's power right after its vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VoteTrap {
    /// The old leader, which is cut off from the election.
    leader: Host,
    /// The old leader's term.
    term: u64,
    /// The candidate and the voter, once they are known.
    roles: Option<(Host, Host)>,
    /// The time at which the sequence is abandoned.
    until: Duration,
}

/// A master's Raft status, as the simulation observes it.
struct ObservedStatus {
    term: u64,
    is_leader: bool,
    has_leader: bool,
}

/// Returns the Raft status of `master`, or `None` if it is down.
fn observe(master: &Master) -> Option<ObservedStatus> {
    let running = master.running.borrow();
    let state = running.as_ref()?.1.group().leader_state();
    Some(ObservedStatus {
        term: state.term,
        is_leader: state.is_self,
        has_leader: state.leader.is_some(),
    })
}

impl Simulation {
    /// Starts the fault sequence by cutting the leader off, so that the other two masters hold an
    /// election. Does nothing unless the cluster has exactly three masters, a leader and no other
    /// fault.
    pub(crate) fn start_vote_trap(&mut self) {
        let Some(leader) = self.leader() else { return };
        if self.vote_trap.is_some()
            || !self.link_faults.is_empty()
            || !self.down.is_empty()
            || self.masters.len() != 3
        {
            return;
        }

        let leader_machine = self.masters.iter().find(|master| master.host == leader);
        let Some(status) = leader_machine.and_then(|master| observe(master)) else { return };
        let term = status.term;

        for other in self.shape.masters().filter(|other| *other != leader) {
            let a = leader.min(other);
            let b = leader.max(other);
            self.cut(a, b, NemesisAction::Cut(a, b));
        }

        self.vote_trap =
            Some(VoteTrap { leader, term, roles: None, until: self.now() + VOTE_TIMEOUT });
    }

    /// Advances the fault sequence that cuts a voter's power, if one is active. Call it after every
    /// step.
    pub(crate) fn advance_vote_trap(&mut self) {
        let Some(trap) = self.vote_trap else { return };
        if self.now() >= trap.until {
            self.abandon_vote_trap(trap);
            return;
        }

        match trap.roles {
            None => self.identify_candidate(trap),
            Some((candidate, voter)) => self.cut_off_voter(trap, candidate, voter),
        }
    }

    /// Identifies the candidate and the voter. The master whose term rises first is the candidate,
    /// and the other one is the voter.
    fn identify_candidate(&mut self, trap: VoteTrap) {
        let others: Vec<Rc<Master>> =
            self.masters.iter().filter(|master| master.host != trap.leader).cloned().collect();
        let in_new_term: Vec<Host> = others
            .iter()
            .filter(|master| observe(master).is_some_and(|status| status.term > trap.term))
            .map(|master| master.host)
            .collect();
        let has_new_leader = others.iter().any(|master| {
            observe(master).is_some_and(|status| status.term > trap.term && status.has_leader)
        });

        match in_new_term[..] {
            [] => {}
            [candidate] if !has_new_leader => {
                let voter = others
                    .iter()
                    .map(|master| master.host)
                    .find(|host| *host != candidate)
                    .unwrap_or(candidate);
                // The candidate's request for the vote is now on its way to the voter.
                self.vote_trap = Some(VoteTrap { roles: Some((candidate, voter)), ..trap });
            }
            // Both terms rose at once, or the election is already over. The voter cannot be
            // distinguished from the candidate.
            _ => self.abandon_vote_trap(trap),
        }
    }

    /// Performs the step of the vote trap (a power cut right after a Raft vote) that isolates
    /// `voter`. Once the vote is cast, drops the messages from `candidate` to it. When the
    /// candidate has won, cuts the voter's power and schedules its restart and the healing of the
    /// links.
    fn cut_off_voter(&mut self, trap: VoteTrap, candidate: Host, voter: Host) {
        let status_of = |host: Host| {
            self.masters
                .iter()
                .find(|master| master.host == host)
                .and_then(|master| observe(master))
        };
        let (Some(candidate_status), Some(voter_status)) = (status_of(candidate), status_of(voter))
        else {
            self.abandon_vote_trap(trap);
            return;
        };

        // The sequence is too late if the voter already follows the new leader.
        let has_voted = voter_status.term > trap.term;
        if has_voted && voter_status.has_leader {
            self.abandon_vote_trap(trap);
            return;
        }

        // Let the vote reach the candidate, but let nothing reach the voter.
        // A link is named by the ordered pair of its hosts.
        let link = |a: Host, b: Host| (a.min(b), a.max(b));
        let (a, b) = link(candidate, voter);
        if has_voted && !self.link_faults.contains_key(&(a, b)) {
            self.cut(a, b, NemesisAction::CutOneWay(candidate, voter));
        }
        if !candidate_status.is_leader {
            return;
        }

        // The candidate has won. Cut the voter's power, and restart it with only the old leader.
        self.heal(a, b);
        self.cut(a, b, NemesisAction::Cut(a, b));
        self.power_off(voter);
        let (c, d) = link(trap.leader, voter);
        self.heal(c, d);
        self.schedule(POWER_OFF_MS, NemesisAction::Start(voter));

        // Later, move the voter from the old leader to the candidate.
        let switch_ms = POWER_OFF_MS + WITH_OLD_LEADER_MS;
        self.schedule(switch_ms, NemesisAction::Cut(c, d));
        self.schedule(switch_ms, NemesisAction::Heal(a, b));

        // Finally, reconnect the old leader to both.
        let end_ms = switch_ms + WITH_CANDIDATE_MS;
        self.schedule(end_ms, NemesisAction::Heal(c, d));
        let (e, f) = link(trap.leader, candidate);
        self.schedule(end_ms, NemesisAction::Heal(e, f));
        self.vote_trap = None;
    }

    /// Abandons the fault sequence that was to cut a voter's power, and heals the links that it has
    /// cut.
    fn abandon_vote_trap(&mut self, trap: VoteTrap) {
        self.vote_trap = None;
        for other in self.shape.masters().filter(|other| *other != trap.leader) {
            self.heal(trap.leader.min(other), trap.leader.max(other));
        }
        if let Some((a, b)) = trap.roles {
            self.heal(a.min(b), a.max(b));
        }
    }
}
