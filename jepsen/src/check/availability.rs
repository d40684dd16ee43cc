//! P7, and the figures beside the promises: how long nothing could be written after a fault, how
//! long minions had no master, and how long the first write took after every master had lost its
//! power. No verdict: `report::limits` compares these with the limits.
//!
//! A *write gap* is the longest time without an acknowledged write that begins between a fault and
//! the next one. It is as fine as the writers are busy: with an acknowledgement every 20 ms, a gap
//! of 20 ms says that there was none. A *minion gap* runs from the fault to the moment at which a
//! minion that worked through a struck master, and left it before the next fault, works through one
//! again. A fault begins with its harm (`t0` of its line), and not with the search for whom to
//! harm.

use saltern_history::{Op, Operation};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A gap that begins later than this after a fault is not of it: two elections of the slowest
/// timing, and a restart.
const WINDOW: Duration = Duration::from_secs(15);

/// A change of leader is noticed so much later at the most: the watching client asks all masters
/// one after another.
const NOTICED_WITHIN: Duration = Duration::from_secs(3);

/// The kind of fault that kills only the leader.
const LEADER_KILLED: &str = "kill the leader";

/// How kinds end that strike all masters at one moment and leave them their disks.
const OF_ALL: &str = " all";

/// Gaps in milliseconds, as lists, so that those of many runs can be put together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Availability {
    /// Write gaps by kind of fault.
    pub write_gaps_ms: BTreeMap<String, Vec<u64>>,
    /// Write gaps around each change of the leader that a fault forced: its leader was struck.
    pub failover_gaps_ms: Vec<u64>,
    /// Write gaps after only the leader was killed. These are part of
    /// [`write_gaps_ms`](Self::write_gaps_ms).
    pub leader_killed_write_gaps_ms: Vec<u64>,
    /// Minion gaps after exactly one master, leader or not, was killed.
    pub master_killed_minion_gaps_ms: Vec<u64>,
    /// All changes of the leader, also the polite ones.
    pub leaders: u64,
    /// Minion gaps by kind of fault.
    pub minion_gaps_ms: BTreeMap<String, Vec<u64>>,
    /// Minions that were struck with their master and worked through none until the end, by kind of
    /// fault.
    pub minions_left: BTreeMap<String, u64>,
    /// After all masters were killed, or lost their power, at once: from the start of the last
    /// one's process to the next write.
    pub whole_cluster_ms: Vec<u64>,
}

impl Availability {
    /// Puts the gaps of another run to these.
    pub fn add(&mut self, other: &Self) {
        for (kind, gaps) in &other.write_gaps_ms {
            self.write_gaps_ms.entry(kind.clone()).or_default().extend(gaps);
        }

        for (kind, gaps) in &other.minion_gaps_ms {
            self.minion_gaps_ms.entry(kind.clone()).or_default().extend(gaps);
        }

        for (kind, left) in &other.minions_left {
            *self.minions_left.entry(kind.clone()).or_default() += left;
        }

        self.failover_gaps_ms.extend(&other.failover_gaps_ms);
        self.leader_killed_write_gaps_ms.extend(&other.leader_killed_write_gaps_ms);
        self.master_killed_minion_gaps_ms.extend(&other.master_killed_minion_gaps_ms);
        self.whole_cluster_ms.extend(&other.whole_cluster_ms);
        self.leaders += other.leaders;
    }
}

/// What kind of fault a strike is: its words up to the first that names a host, which is one with a
/// digit.
pub fn kind(strike: &str) -> String {
    let words = strike.split([':', '=']).next().unwrap_or(strike).split_whitespace();
    let words: Vec<&str> =
        words.take_while(|word| !word.contains(|c: char| c.is_ascii_digit())).collect();
    if words.is_empty() { strike.to_owned() } else { words.join(" ") }
}

struct Strike<'a> {
    kind: String,
    at_ns: u64,
    victims: &'a BTreeSet<String>,
}

impl Strike<'_> {
    /// Whether one master was killed, and nothing else was done.
    fn killed_one(&self) -> bool {
        self.victims.len() == 1 && self.kind.split(' ').next() == Some("kill")
    }
}

/// The gaps of a run.
pub fn measure(operations: &[Operation]) -> Availability {
    let strikes = strikes_of(operations);
    let mut acknowledged: Vec<u64> = operations
        .iter()
        .filter(|operation| operation.ok && operation.op.is_a_write())
        .filter_map(Operation::ended)
        .collect();
    acknowledged.sort_unstable();

    let mut measured = Availability::default();
    for (place, strike) in strikes.iter().enumerate() {
        let next = strikes.get(place + 1).map_or(u64::MAX, |next| next.at_ns);
        let until = strike.at_ns.saturating_add(nanos(WINDOW));
        let Some(gap) = longest_gap(&acknowledged, strike.at_ns, until, next) else { continue };
        measured.write_gaps_ms.entry(strike.kind.clone()).or_default().push(gap);
        if strike.killed_one() && strike.kind == LEADER_KILLED {
            measured.leader_killed_write_gaps_ms.push(gap);
        }
    }

    measure_leaders(operations, &strikes, &acknowledged, &mut measured);
    measure_minions(operations, &strikes, &mut measured);
    measure_whole_cluster(operations, &strikes, &acknowledged, &mut measured);
    measured
}

fn nanos(time: Duration) -> u64 {
    saltern_history::nanos(time)
}

fn strikes_of(operations: &[Operation]) -> Vec<Strike<'_>> {
    let mut strikes = Vec::new();
    for operation in operations.iter().filter(|operation| operation.ok) {
        if let Op::Strike { strike, victims, .. } = &operation.op {
            strikes.push(Strike { kind: kind(strike), at_ns: operation.begun_ns, victims });
        }
    }

    strikes.sort_by_key(|strike| strike.at_ns);
    strikes
}

/// The longest time without an acknowledgement that begins from `since` to `until`, in
/// milliseconds. Where writes had gone on before the `next` fault, what that one stops is its own.
/// Nothing if the run ended in it: it is not known how long it would have been.
fn longest_gap(acknowledged: &[u64], since: u64, until: u64, next: u64) -> Option<u64> {
    let mut moments = vec![since];
    for at in &acknowledged[acknowledged.partition_point(|at| *at <= since)..] {
        moments.push(if moments.len() > 1 { next.min(*at) } else { *at });
        if *at >= until.min(next) {
            break;
        }
    }
    saltern_lab::measure::longest_gap(&moments).map(|ns| ns / 1_000_000)
}

fn measure_leaders(
    operations: &[Operation],
    strikes: &[Strike<'_>],
    acknowledged: &[u64],
    measured: &mut Availability,
) {
    let mut seen: Vec<(u64, u64, &str)> = Vec::new();
    for operation in operations {
        if let Op::Leads { master, term } = &operation.op {
            seen.push((operation.begun_ns, *term, master));
        }
    }

    seen.sort_unstable();
    for pair in seen.windows(2) {
        let (_, before_term, before) = pair[0];
        let (at, term, leader) = pair[1];
        if before == leader || before_term >= term {
            continue;
        }

        measured.leaders += 1;
        let since = at.saturating_sub(nanos(WINDOW));
        let struck = |strike: &Strike<'_>| {
            (since..=at).contains(&strike.at_ns) && strike.victims.contains(before)
        };

        let Some(place) = strikes.iter().rposition(struck) else { continue };
        let next = strikes.get(place + 1).map_or(u64::MAX, |next| next.at_ns);
        let until = at.saturating_add(nanos(NOTICED_WITHIN));
        measured.failover_gaps_ms.extend(longest_gap(
            acknowledged,
            strikes[place].at_ns,
            until,
            next,
        ));
    }
}

fn measure_minions(operations: &[Operation], strikes: &[Strike<'_>], measured: &mut Availability) {
    let mut changes: BTreeMap<&str, Vec<(u64, Option<&str>)>> = BTreeMap::new();
    for operation in operations {
        if let Op::Works { minion, master } = &operation.op {
            changes.entry(minion).or_default().push((operation.begun_ns, master.as_deref()));
        }
    }

    for changes in changes.values_mut() {
        changes.sort_unstable();
        for (number, strike) in strikes.iter().enumerate() {
            let next = strikes.get(number + 1).map_or(u64::MAX, |next| next.at_ns);
            let until = next.min(strike.at_ns.saturating_add(nanos(WINDOW)));
            let place = changes.partition_point(|(at, _)| *at <= strike.at_ns);
            let at = place.checked_sub(1).and_then(|last| changes[last].1);
            if !at.is_some_and(|master| strike.victims.contains(master)) {
                continue;
            }

            // A minion that leaves after the next fault leaves because of that one: a clock step
            // cuts no minion off. One whose first change is to another master had left before, or
            // moved without a gap.
            let left =
                changes.get(place).filter(|(left, master)| master.is_none() && *left < until);
            let Some((left, _)) = left else { continue };
            match changes.iter().find(|(at, master)| at >= left && master.is_some()) {
                Some((back, _)) => {
                    let gap = (back - strike.at_ns) / 1_000_000;
                    measured.minion_gaps_ms.entry(strike.kind.clone()).or_default().push(gap);
                    if strike.killed_one() {
                        measured.master_killed_minion_gaps_ms.push(gap);
                    }
                }
                None => *measured.minions_left.entry(strike.kind.clone()).or_default() += 1,
            }
        }
    }
}

fn measure_whole_cluster(
    operations: &[Operation],
    strikes: &[Strike<'_>],
    acknowledged: &[u64],
    measured: &mut Availability,
) {
    let masters: BTreeSet<&str> = operations
        .iter()
        .filter(|operation| matches!(operation.op, Op::FinalKeys { .. }))
        .map(|operation| operation.process.as_str())
        .collect();
    let whole = |strike: &&Strike<'_>| {
        let all = masters.iter().all(|master| strike.victims.contains(*master));
        !masters.is_empty() && all && strike.kind.ends_with(OF_ALL)
    };

    for strike in strikes.iter().filter(whole) {
        // A restart begins with the start of the process.
        let mut started: BTreeMap<&str, u64> = BTreeMap::new();
        for operation in operations.iter().filter(|operation| operation.begun_ns >= strike.at_ns) {
            if let Op::Restart { member, cause: None } = &operation.op
                && masters.contains(member.as_str())
            {
                started.entry(member).or_insert(operation.begun_ns);
            }
        }

        let Some(last) = started.values().max().filter(|_| started.len() == masters.len()) else {
            continue;
        };

        let first = acknowledged.get(acknowledged.partition_point(|at| at <= last));
        measured.whole_cluster_ms.extend(first.map(|first| (first - last) / 1_000_000));
    }
}
