//! Measures availability (promise P7): how long writes failed after a fault, how long minions had
//! no master, and how long the first write took after all masters lost power. This module gives no
//! verdict. `report::limits` compares the figures with their limits.
//!
//! A *write gap* is the longest time without an acknowledged write that begins between a fault and
//! the next fault. Its resolution depends on the rate of writes. If a write is acknowledged every
//! 20 ms, a gap of 20 ms means that there was no outage.
//!
//! A *minion gap* is measured for a minion that was attached to a master hit by a fault, and that
//! lost this master before the next fault. The gap lasts from the fault until the minion is
//! attached to a master again.
//!
//! A fault starts when it takes effect (the `t0` of its operation), not when the nemesis starts to
//! choose a victim.

use saltern_history::{Op, Operation};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time after a fault within which an outage must begin to be attributed to that fault. It
/// covers two elections with the slowest Raft timeouts, plus a restart.
const FAULT_WINDOW: Duration = Duration::from_secs(15);

/// The maximum delay until a change of leader is noticed. The monitoring client polls the masters
/// one after another.
const DETECTION_DELAY_MAX: Duration = Duration::from_secs(3);

/// The kind of fault that kills only the leader.
const LEADER_KILLED: &str = "kill the leader";

/// The suffix by which a fault's kind, such as "kill all", shows that the fault hit all masters at
/// once and left their disks intact.
const ALL_MASTERS_SUFFIX: &str = " all";

/// The outages that faults caused, in milliseconds. They are stored as lists so that many runs can
/// be merged.
///
/// A write gap is a time without an acknowledged write. A minion gap is a time in which a minion
/// had no master.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Availability {
    /// The longest time without an acknowledged write after each fault, by kind of fault.
    pub write_gaps_ms: BTreeMap<String, Vec<u64>>,
    /// The time without an acknowledged write around each change of leader that a fault on the old
    /// leader forced.
    pub failover_gaps_ms: Vec<u64>,
    /// The times without an acknowledged write after only the leader was killed. They are also
    /// included in [`write_gaps_ms`](Self::write_gaps_ms).
    pub leader_killed_write_gaps_ms: Vec<u64>,
    /// The times until minions had a master again after exactly one master, leader or not, was
    /// killed.
    pub master_killed_minion_gaps_ms: Vec<u64>,
    /// The number of changes of leader, including graceful handovers.
    pub leaders: u64,
    /// The times until minions had a master again after a fault hit theirs, by kind of fault.
    pub minion_gaps_ms: BTreeMap<String, Vec<u64>>,
    /// The number of minions that lost their master to a fault and never attached to one again, by
    /// kind of fault.
    pub minions_left: BTreeMap<String, u64>,
    /// The recovery times after all masters were killed or lost power at once, from the start of
    /// the last master's process to the next acknowledged write.
    pub whole_cluster_ms: Vec<u64>,
}

impl Availability {
    /// Merges the measurements of another run into these.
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

/// Returns the kind of a fault, given its description. The kind is the text before the first `:`,
/// `=` or host name. Any word with a digit counts as a host name.
pub fn kind(description: &str) -> String {
    let words = description.split([':', '=']).next().unwrap_or(description).split_whitespace();
    let words: Vec<&str> =
        words.take_while(|word| !word.contains(|c: char| c.is_ascii_digit())).collect();
    if words.is_empty() { description.to_owned() } else { words.join(" ") }
}

/// A fault that took effect, as recorded in the history.
struct RecordedFault<'a> {
    kind: String,
    at_ns: u64,
    victims: &'a BTreeSet<String>,
}

impl RecordedFault<'_> {
    /// Returns whether this fault killed exactly one master and did nothing else.
    fn killed_one_master(&self) -> bool {
        self.victims.len() == 1 && self.kind.split(' ').next() == Some("kill")
    }
}

/// Measures the outages of writes and of minions that the faults in a history caused.
pub fn measure(operations: &[Operation]) -> Availability {
    let faults = faults_of(operations);
    let mut ack_times: Vec<u64> = operations
        .iter()
        .filter(|operation| operation.ok && operation.op.is_write())
        .filter_map(Operation::ended)
        .collect();
    ack_times.sort_unstable();

    // Measure the write gap after each fault.
    let mut measured = Availability::default();
    for (index, fault) in faults.iter().enumerate() {
        let next_fault_ns = faults.get(index + 1).map_or(u64::MAX, |next_fault| next_fault.at_ns);
        let until = fault.at_ns.saturating_add(nanos(FAULT_WINDOW));
        let Some(gap) = longest_gap(&ack_times, fault.at_ns, until, next_fault_ns) else {
            continue;
        };
        measured.write_gaps_ms.entry(fault.kind.clone()).or_default().push(gap);
        if fault.killed_one_master() && fault.kind == LEADER_KILLED {
            measured.leader_killed_write_gaps_ms.push(gap);
        }
    }

    measure_leaders(operations, &faults, &ack_times, &mut measured);
    measure_minions(operations, &faults, &mut measured);
    measure_whole_cluster(operations, &faults, &ack_times, &mut measured);
    measured
}

fn nanos(time: Duration) -> u64 {
    saltern_history::nanos(time)
}

/// Returns the faults that took effect, sorted by time.
fn faults_of(operations: &[Operation]) -> Vec<RecordedFault<'_>> {
    let mut faults = Vec::new();
    for operation in operations.iter().filter(|operation| operation.ok) {
        if let Op::Strike { strike: description, victims, .. } = &operation.op {
            faults.push(RecordedFault {
                kind: kind(description),
                at_ns: operation.begun_ns,
                victims,
            });
        }
    }

    faults.sort_by_key(|fault| fault.at_ns);
    faults
}

/// Returns the longest time without an acknowledged write that begins between `since` and `until`,
/// in milliseconds. All arguments are in nanoseconds, and `ack_times` is sorted.
///
/// If writes resumed before `next_fault_ns`, any outage after that time belongs to the next fault.
/// Returns `None` if no write was acknowledged after `since`, because the gap's length is then
/// unknown.
fn longest_gap(ack_times: &[u64], since: u64, until: u64, next_fault_ns: u64) -> Option<u64> {
    let mut moments = vec![since];
    for at in &ack_times[ack_times.partition_point(|at| *at <= since)..] {
        moments.push(if moments.len() > 1 { next_fault_ns.min(*at) } else { *at });
        if *at >= until.min(next_fault_ns) {
            break;
        }
    }
    saltern_fleet::measure::longest_gap(&moments).map(|ns| ns / 1_000_000)
}

/// Counts the changes of leader, and measures the time without an acknowledged write around each
/// change that a fault forced. `ack_times` holds the sorted times of all acknowledgements, in
/// nanoseconds.
fn measure_leaders(
    operations: &[Operation],
    faults: &[RecordedFault<'_>],
    ack_times: &[u64],
    measured: &mut Availability,
) {
    // Collect each sighting of a leader as (time, term, name).
    let mut sightings: Vec<(u64, u64, &str)> = Vec::new();
    for operation in operations {
        if let Op::Leads { master, term } = &operation.op {
            sightings.push((operation.begun_ns, *term, master));
        }
    }

    sightings.sort_unstable();
    for pair in sightings.windows(2) {
        let (_, old_term, old_leader) = pair[0];
        let (at, term, leader) = pair[1];
        if old_leader == leader || old_term >= term {
            continue;
        }

        measured.leaders += 1;

        // The change was forced if a recent fault hit the old leader. Take the latest such fault.
        let since = at.saturating_sub(nanos(FAULT_WINDOW));
        let hit_old_leader = |fault: &RecordedFault<'_>| {
            (since..=at).contains(&fault.at_ns) && fault.victims.contains(old_leader)
        };

        let Some(index) = faults.iter().rposition(hit_old_leader) else { continue };

        // Measure the longest pause between acknowledgements from that fault until shortly after
        // the new leader was seen. The next fault limits the measurement.
        let next_fault_ns = faults.get(index + 1).map_or(u64::MAX, |next_fault| next_fault.at_ns);
        let until = at.saturating_add(nanos(DETECTION_DELAY_MAX));
        measured.failover_gaps_ms.extend(longest_gap(
            ack_times,
            faults[index].at_ns,
            until,
            next_fault_ns,
        ));
    }
}

/// Measures how long each minion had no master after a fault hit the master that it was attached
/// to.
fn measure_minions(
    operations: &[Operation],
    faults: &[RecordedFault<'_>],
    measured: &mut Availability,
) {
    // Collect each minion's changes of master as (time, new master).
    let mut changes: BTreeMap<&str, Vec<(u64, Option<&str>)>> = BTreeMap::new();
    for operation in operations {
        if let Op::Works { minion, master } = &operation.op {
            changes.entry(minion).or_default().push((operation.begun_ns, master.as_deref()));
        }
    }

    for changes in changes.values_mut() {
        changes.sort_unstable();
        for (number, fault) in faults.iter().enumerate() {
            let next_fault_ns =
                faults.get(number + 1).map_or(u64::MAX, |next_fault| next_fault.at_ns);
            let until = next_fault_ns.min(fault.at_ns.saturating_add(nanos(FAULT_WINDOW)));

            // Only consider faults that hit the master to which the minion was attached.
            let next_change = changes.partition_point(|(at, _)| *at <= fault.at_ns);
            let attached_to = next_change.checked_sub(1).and_then(|last| changes[last].1);
            if !attached_to.is_some_and(|master| fault.victims.contains(master)) {
                continue;
            }

            // The minion must have lost its master before the next fault. Otherwise that later
            // fault is the cause, since some faults (such as a clock step) disconnect no minion. If
            // the minion's next change is straight to another master, it had left earlier or moved
            // without a gap.
            let lost_at = changes
                .get(next_change)
                .filter(|(lost_at, master)| master.is_none() && *lost_at < until);
            let Some((lost_at, _)) = lost_at else { continue };

            // Measure from the fault to the next attachment, in milliseconds. Count the minions
            // that never attached again separately.
            match changes.iter().find(|(at, master)| at >= lost_at && master.is_some()) {
                Some((reattached_at, _)) => {
                    let gap = (reattached_at - fault.at_ns) / 1_000_000;
                    measured.minion_gaps_ms.entry(fault.kind.clone()).or_default().push(gap);
                    if fault.killed_one_master() {
                        measured.master_killed_minion_gaps_ms.push(gap);
                    }
                }
                None => *measured.minions_left.entry(fault.kind.clone()).or_default() += 1,
            }
        }
    }
}

/// Measures the recovery from each fault that hit all masters at once. The time runs from the start
/// of the last master to the next acknowledged write.
fn measure_whole_cluster(
    operations: &[Operation],
    faults: &[RecordedFault<'_>],
    ack_times: &[u64],
    measured: &mut Availability,
) {
    // Every master reports its keys at the end of the run, so those reports name all masters.
    let masters: BTreeSet<&str> = operations
        .iter()
        .filter(|operation| matches!(operation.op, Op::FinalKeys { .. }))
        .map(|operation| operation.process.as_str())
        .collect();
    let hit_all_masters = |fault: &&RecordedFault<'_>| {
        let all_are_victims = masters.iter().all(|master| fault.victims.contains(*master));
        !masters.is_empty() && all_are_victims && fault.kind.ends_with(ALL_MASTERS_SUFFIX)
    };

    for fault in faults.iter().filter(hit_all_masters) {
        // Find each master's first successful restart after the fault. A restart operation begins
        // when the process is started.
        let mut started: BTreeMap<&str, u64> = BTreeMap::new();
        for operation in operations.iter().filter(|operation| operation.begun_ns >= fault.at_ns) {
            if let Op::Restart { member, cause: None } = &operation.op
                && masters.contains(member.as_str())
            {
                started.entry(member).or_insert(operation.begun_ns);
            }
        }

        // Only measure once every master is back.
        if started.len() != masters.len() {
            continue;
        }
        let Some(last_start) = started.values().max() else { continue };

        let next_write = ack_times.partition_point(|at| at <= last_start);
        if let Some(first_ack) = ack_times.get(next_write) {
            measured.whole_cluster_ms.push((first_ack - last_start) / 1_000_000);
        }
    }
}
