//! Checks promise P14: each event triggers each matching rule exactly once.
//!
//! The check compares the events that senders recorded with the starts that minions recorded. It
//! does not count the masters' records of reactions, because a bug that doubles a reaction may well
//! overwrite its record. Both the simulation and the runs on real processes use it.
//!
//! P14 ends where the job is opened. A job that expired, or whose minion crashed just before its
//! start, is therefore not lost, provided that the masters report it as such.

use crate::Operation;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The percentage of the due reactions that must have started for a run to prove anything.
const STARTED_PERCENT_MIN: usize = 50;

/// The work that one rule causes on one host because of one event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reaction {
    /// The name of the rule.
    pub rule: String,
    /// The unique name that the sender gave the event.
    pub event: String,
    /// The minion that runs the job, or the server that gets the outside call.
    pub host: String,
}

impl Reaction {
    /// Creates the reaction of `rule` to `event` on `host`.
    pub fn new(rule: &str, event: &str, host: &str) -> Self {
        Self { rule: rule.into(), event: event.into(), host: host.into() }
    }
}

impl fmt::Display for Reaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rule, event, host } = self;
        write!(f, "the reaction of the rule {rule} to the event {event} on {host}")
    }
}

/// A violation of promise P14.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Breach {
    /// The reaction never started, although its event exists.
    Lost(Reaction),
    /// The reaction started this many times.
    Doubled(Reaction, u64),
    /// The reaction started, although its event was refused or did not ask for it.
    Uncaused(Reaction),
}

impl Breach {
    /// Returns the reaction that the violation concerns.
    pub fn reaction(&self) -> &Reaction {
        let (Self::Lost(reaction) | Self::Doubled(reaction, _) | Self::Uncaused(reaction)) = self;
        reaction
    }
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(reaction) => write!(f, "P14: {reaction} was lost"),
            Self::Doubled(reaction, times) => write!(f, "P14: {reaction} started {times} times"),
            Self::Uncaused(reaction) => write!(f, "P14: {reaction} started without a cause"),
        }
    }
}

/// The events and reactions of one run.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    /// The reactions that each event asks for, and whether its sender got an acknowledgement.
    /// Refused events are not listed.
    events: BTreeMap<BTreeSet<Reaction>, bool>,
    starts: BTreeMap<Reaction, u64>,
    excused: BTreeSet<Reaction>,
}

impl Ledger {
    /// Adds the event that `operation` sent, which must cause exactly the `expected` reactions.
    /// An event may be added twice: first with an unknown outcome, and then as acknowledged.
    pub fn add_event<D>(&mut self, operation: &Operation<D>, expected: &BTreeSet<Reaction>) {
        if !operation.is_refused() {
            *self.events.entry(expected.clone()).or_default() |= operation.ok;
        }
    }

    /// Adds `times` starts of `reaction`, as its host recorded them.
    pub fn add_starts(&mut self, reaction: &Reaction, times: u64) {
        *self.starts.entry(reaction.clone()).or_default() += times;
    }

    /// Notes that the masters report `reaction` as interrupted, expired or unknown, so that it need
    /// not have started.
    pub fn excuse(&mut self, reaction: &Reaction) {
        self.excused.insert(reaction.clone());
    }

    /// Returns every reaction that was lost, doubled or not caused by any event.
    pub fn breaches(&self) -> Vec<Breach> {
        let possible: BTreeSet<&Reaction> = self.events.keys().flatten().collect();

        let mut breaches = Vec::new();
        for (reaction, times) in &self.starts {
            if *times > 1 {
                breaches.push(Breach::Doubled(reaction.clone(), *times));
            }
            if !possible.contains(reaction) {
                breaches.push(Breach::Uncaused(reaction.clone()));
            }
        }

        breaches.extend(self.missing().cloned().map(Breach::Lost));
        breaches
    }

    /// Returns the reactions that are due, but have neither started nor been excused.
    pub fn missing(&self) -> impl Iterator<Item = &Reaction> {
        self.due().filter(|reaction| !self.has_acted(reaction))
    }

    /// Returns the reason why the run proves too little, if it has events but fewer than half of
    /// their reactions started.
    pub fn lack_of_evidence(&self) -> Option<String> {
        let (started, due) = self.started_of_due();
        let is_enough = started > 0 && started * 100 >= due * STARTED_PERCENT_MIN;
        (!self.events.is_empty() && !is_enough)
            .then(|| format!("{started} of {due} reactions started"))
    }

    /// Returns the number of due reactions that have started, and the number of all due ones.
    pub fn started_of_due(&self) -> (usize, usize) {
        let started = self.due().filter(|reaction| self.starts.contains_key(reaction)).count();
        (started, self.due().count())
    }

    /// Returns the reactions of all events that are known to exist. An event without an
    /// acknowledgement exists if any rule has reacted to it.
    fn due(&self) -> impl Iterator<Item = &Reaction> {
        self.events
            .iter()
            .filter(|(expected, is_acknowledged)| {
                **is_acknowledged || expected.iter().any(|reaction| self.has_acted(reaction))
            })
            .flat_map(|(expected, _)| expected)
    }

    fn has_acted(&self, reaction: &Reaction) -> bool {
        self.starts.contains_key(reaction) || self.excused.contains(reaction)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NEVER;

    const ACKNOWLEDGED: (bool, i64) = (true, 2);
    const REFUSED: (bool, i64) = (false, 2);
    const UNKNOWN: (bool, i64) = (false, NEVER);

    fn reaction(rule: &str) -> Reaction {
        Reaction::new(rule, "e1", "web-1")
    }

    /// Returns a ledger with one event that matches the rules `a` and `b`, and one start for each
    /// entry of `starts`.
    fn ledger((ok, ended_ns): (bool, i64), starts: &[&str]) -> Ledger {
        let sent =
            Operation { process: "sender".into(), op: (), ok, revision: 0, begun_ns: 1, ended_ns };
        let mut ledger = Ledger::default();
        ledger.add_event(&sent, &BTreeSet::from([reaction("a"), reaction("b")]));
        for rule in starts {
            ledger.add_starts(&reaction(rule), 1);
        }
        ledger
    }

    #[test]
    fn an_acknowledged_event_needs_one_start_for_each_rule() {
        assert_eq!(ledger(ACKNOWLEDGED, &["a", "b"]).breaches(), []);
        assert_eq!(ledger(ACKNOWLEDGED, &["a"]).breaches(), [Breach::Lost(reaction("b"))]);
        assert_eq!(
            ledger(ACKNOWLEDGED, &["a", "b", "a"]).breaches(),
            [Breach::Doubled(reaction("a"), 2)]
        );
        assert_eq!(
            ledger(ACKNOWLEDGED, &["a", "b", "c"]).breaches(),
            [Breach::Uncaused(reaction("c"))]
        );
    }

    #[test]
    fn an_unknown_event_triggers_all_rules_or_none() {
        assert_eq!(ledger(UNKNOWN, &[]).breaches(), []);
        assert_eq!(ledger(UNKNOWN, &["a", "b"]).breaches(), []);
        assert_eq!(ledger(UNKNOWN, &["b"]).breaches(), [Breach::Lost(reaction("a"))]);
    }

    #[test]
    fn a_refused_event_triggers_nothing() {
        assert_eq!(ledger(REFUSED, &[]).breaches(), []);
        assert_eq!(ledger(REFUSED, &["a"]).breaches(), [Breach::Uncaused(reaction("a"))]);
    }

    #[test]
    fn excused_reactions_are_not_lost_but_prove_nothing() {
        let mut excused = ledger(ACKNOWLEDGED, &[]);
        excused.excuse(&reaction("a"));
        excused.excuse(&reaction("b"));
        assert_eq!(excused.breaches(), []);
        assert_eq!(excused.lack_of_evidence().as_deref(), Some("0 of 2 reactions started"));

        excused.add_starts(&reaction("a"), 1);
        assert_eq!(excused.lack_of_evidence(), None);
    }
}
