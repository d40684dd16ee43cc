//! Checks that every host gets the revisions that the operator meant (ADR 126 to 130).
//!
//! - A rollback returns each host to its own last good states and pillar.
//! - Only a rollback, or an operator after a restore, takes a host to an older revision.
//! - A push to a protected environment is staged, and no automatic run applies a staged revision.
//! - A wave with no healthy host stops the rollout.
//! - Between a restore and its release, no rule or schedule acts and no automatic run applies
//!   states. The release keeps the pauses.
//!
//! The checker uses none of the product's decisions. It takes what a host has from that host's
//! file, and the age of a revision from its place in the history.
//!
//! **Caveats.** The masters may not know a host's latest good run yet, and do not trust one that a
//! stopped rollout has made. A rollback may then return to any good run since the last certain one.

use super::Violation;
use super::rollouts::first_unhealthy_wave;
use crate::history::revisions::{Fact, Numbers, Origin, RunEnd};
use crate::history::{Op, Operation};
use saltern_wire::files::TreeKind;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::AddAssign;

/// A situation in which one of the promises is at stake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Situation {
    /// A rollout has ended as rolled back, after it had changed a host.
    RolledBack,
    /// A rollback has changed a host's pillar, and had only one good run to return to.
    PillarTakenBack,
    /// A minion has refused a run at older revisions.
    OlderRefused,
    /// A run has taken a host to files that `files rollback` has published again.
    FollowedFilesRollback,
    /// An operator has taken a host back after a restore.
    BackAfterRestore,
    /// A rule or a schedule of the cluster has applied states while a revision was staged.
    AutomationWhileStaged,
    /// A minion's own schedule has applied states while a revision was staged.
    OwnScheduleWhileStaged,
    /// A staged revision has become current.
    Promoted,
    /// A minion's own schedule has applied nothing during the freeze of a restore.
    LeftOutAfterRestore,
    /// The freeze of a restore was lifted while an automation was paused.
    ReleasedWithPause,
    /// A rule or a schedule of the cluster has applied states after that release.
    AutomationAfterRelease,
}

impl Situation {
    /// Every situation, with its name in the plural.
    const ALL: [(Self, &'static str); 11] = [
        (Self::RolledBack, "rolled back rollouts"),
        (Self::PillarTakenBack, "pillars taken back"),
        (Self::OlderRefused, "refused older runs"),
        (Self::FollowedFilesRollback, "runs after a rollback of files"),
        (Self::BackAfterRestore, "hosts taken back after a restore"),
        (Self::AutomationWhileStaged, "runs of automations beside a staged revision"),
        (Self::OwnScheduleWhileStaged, "runs of own schedules beside a staged revision"),
        (Self::Promoted, "promotions"),
        (Self::LeftOutAfterRestore, "runs left out after a restore"),
        (Self::ReleasedWithPause, "releases with a pause"),
        (Self::AutomationAfterRelease, "runs of automations after a release"),
    ];
}

/// The number of times that each [`Situation`] has occurred in one or more runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Situations([usize; Situation::ALL.len()]);

impl Situations {
    /// Counts the situations in the `history` of one run.
    pub fn of(history: &[Operation]) -> Self {
        Checker::of(history).situations
    }

    /// Returns the number of times that `situation` has occurred.
    pub fn count(&self, situation: Situation) -> usize {
        self.0[situation as usize]
    }

    /// Returns the names of the situations that have never occurred.
    pub fn missing(&self) -> Vec<&'static str> {
        let missing = Situation::ALL.into_iter().filter(|(kind, _)| self.count(*kind) == 0);
        missing.map(|(_, name)| name).collect()
    }

    fn add_if(&mut self, has_occurred: bool, situation: Situation) {
        self.0[situation as usize] += usize::from(has_occurred);
    }
}

impl AddAssign for Situations {
    fn add_assign(&mut self, other: Self) {
        for (count, more) in self.0.iter_mut().zip(other.0) {
            *count += more;
        }
    }
}

impl fmt::Display for Situations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = Situation::ALL.map(|(kind, name)| format!("{} {name}", self.count(kind)));
        f.write_str(&counts.join(", "))
    }
}

/// Returns the violations of the promises about revisions in `history`.
pub fn check(history: &[Operation]) -> Vec<Violation> {
    let Checker { mut violations, restore, .. } = Checker::of(history);
    if restore.is_some_and(|restore| !restore.is_released) {
        violations.push(Violation::Empty("the freeze of the restore was never lifted".into()));
    }
    violations
}

/// A published revision. Its age is its position among all of them.
struct Publication {
    tree: TreeKind,
    number: u64,
    is_rollback: bool,
}

/// The restore of the cluster.
struct Restore {
    /// The time at which the restored master started, in nanoseconds.
    at_ns: u64,
    /// The age of the first revision that is published after the restore.
    first_age: usize,
    /// The automations that were paused when the release began, once it has.
    paused: Option<BTreeSet<String>>,
    is_released: bool,
}

/// The runs in the waves of the latest rollout.
#[derive(Default)]
struct WaveRuns {
    /// The time of the rollout's start or of a later restore, in nanoseconds. A job that a minion
    /// got earlier may belong to another rollout.
    since_ns: u64,
    /// The hosts that have applied the plan.
    applied: BTreeSet<String>,
    /// The hosts on which all states of the plan have succeeded.
    good: BTreeSet<String>,
    /// The number of the first wave with no healthy host, once the rollout has ended.
    unhealthy_wave: Option<usize>,
}

impl WaveRuns {
    fn since(operation: &Operation) -> Self {
        Self { since_ns: operation.begun_ns, ..Self::default() }
    }

    /// Notes a run of the plan on the host that has recorded `operation`.
    fn add(&mut self, operation: &Operation, end: RunEnd) {
        let is_good = matches!(end, RunEnd::Good { .. });
        if operation.begun_ns >= self.since_ns && (is_good || end == RunEnd::Bad) {
            self.applied.insert(operation.process.clone());
        }
        if is_good {
            self.good.insert(operation.process.clone());
        }
    }
}

/// The past of one host.
#[derive(Default)]
struct Host {
    /// The numbers that the host has.
    has: Option<Numbers>,
    /// The lowest age that the host's revision of each tree can have.
    ages: BTreeMap<TreeKind, usize>,
    /// The host's good runs, oldest first and without repetitions. Each says whether the masters
    /// have confirmed it.
    good: Vec<(Numbers, bool)>,
    /// The good runs that the masters may take for the last one.
    candidates: BTreeSet<Numbers>,
    /// The good runs that a rollout has made which is not known to have succeeded.
    doubtful: BTreeSet<Numbers>,
    /// The host's part in the latest rollout.
    rollout: Part,
}

/// A host's part in one rollout.
#[derive(Default)]
struct Part {
    /// The good runs to which a rollback may return the host.
    targets: BTreeSet<Numbers>,
    /// Whether the host has run a job of the rollout, so that later runs are no targets.
    has_begun: bool,
    /// Whether the rollout has changed the host, and no rollback has succeeded there since.
    is_changed: bool,
    /// Whether the rollout has ever changed the host.
    was_changed: bool,
    /// The good run that is doubtful only because of this rollout.
    doubt: Option<Numbers>,
}

impl Host {
    /// Notes a good run at `numbers`.
    fn add_good_run(&mut self, origin: Origin, numbers: Numbers, is_reported: bool) {
        // The agent answers a repetition at once, whether or not the masters have the record.
        let is_new = self.good.last().is_none_or(|(last, _)| *last != numbers);
        if is_new {
            self.good.push((numbers, is_reported));
        }
        if !self.rollout.has_begun {
            self.rollout.targets.insert(numbers);
        }
        if origin == Origin::Rollout {
            self.rollout.doubt = self.doubtful.insert(numbers).then_some(numbers);
            self.candidates.extend(self.rollout.targets.iter().copied());
        }

        if is_new && is_reported && !self.doubtful.contains(&numbers) {
            self.candidates.clear();
        }
        self.candidates.insert(numbers);
    }

    /// Trusts the run of the latest rollout, which has succeeded.
    fn trust_rollout(&mut self) {
        let Some(numbers) = self.rollout.doubt.take() else { return };
        self.doubtful.remove(&numbers);
        if self.good.last() == Some(&(numbers, true)) {
            self.candidates = BTreeSet::from([numbers]);
        }
    }

    /// Notes a restore. The masters may now have any earlier record, and may have ended a rollout
    /// that had succeeded.
    fn restore(&mut self) {
        for (numbers, _) in &self.good {
            self.candidates.insert(*numbers);
            self.doubtful.insert(*numbers);
            self.rollout.targets.insert(*numbers);
        }
        self.rollout.doubt = None;
    }
}

/// The state of the check, after some lines of a history.
#[derive(Default)]
struct Checker {
    /// The revisions, oldest first.
    published: Vec<Publication>,
    /// The tree and the number of each revision that has been current.
    ever_current: BTreeSet<(TreeKind, u64)>,
    /// The number of each tree's newest revision, while that is staged.
    staged: BTreeMap<TreeKind, u64>,
    /// The automations that must stay paused.
    paused_for_good: BTreeSet<String>,
    restore: Option<Restore>,
    hosts: BTreeMap<String, Host>,
    wave_runs: WaveRuns,
    violations: Vec<Violation>,
    situations: Situations,
}

impl Checker {
    fn of(history: &[Operation]) -> Self {
        let mut checker = Self::default();
        for operation in history {
            if let Op::Revision { fact } = &operation.op {
                checker.add(operation, fact);
            }
        }
        checker
    }

    fn report(&mut self, cause: String) {
        self.violations.push(Violation::Revision(cause));
    }

    fn add(&mut self, operation: &Operation, fact: &Fact) {
        match *fact {
            Fact::Published { tree, number, is_rollback, is_protected, is_staged } => {
                self.published.push(Publication { tree, number, is_rollback });
                if is_staged {
                    self.staged.insert(tree, number);
                    return;
                }
                self.staged.remove(&tree);
                if is_protected && !is_rollback {
                    self.report(format!("{tree} {number} was not staged in spite of protection"));
                }
            }
            Fact::Current { tree, number } => {
                self.ever_current.insert((tree, number));
                if self.staged.get(&tree) == Some(&number) {
                    self.staged.remove(&tree);
                    self.situations.add_if(true, Situation::Promoted);
                }
            }
            Fact::Ran { origin, end, has } => self.add_run(operation, origin, end, has),
            Fact::RolloutStarting => {
                self.wave_runs = WaveRuns::since(operation);
                for host in self.hosts.values_mut() {
                    host.rollout = Part { targets: host.candidates.clone(), ..Part::default() };
                }
            }
            Fact::RolloutEnded(ref waves) => self.check_waves(waves),
            Fact::RolloutSucceeded => {
                if let Some(number) = self.wave_runs.unhealthy_wave {
                    self.report(format!(
                        "a rollout succeeded after wave {number}, which had no healthy host"
                    ));
                }
                self.hosts.values_mut().for_each(Host::trust_rollout);
            }
            Fact::RolloutRolledBack => self.check_all_are_back(),
            Fact::PausedForGood(ref name) => drop(self.paused_for_good.insert(name.clone())),
            Fact::Restored => {
                let (at_ns, first_age) = (operation.begun_ns, self.published.len());
                self.restore = Some(Restore { at_ns, first_age, paused: None, is_released: false });
                self.staged.clear();
                self.wave_runs = WaveRuns::since(operation);
                self.hosts.values_mut().for_each(Host::restore);
            }
            Fact::Releasing(ref paused) => {
                if let Some(restore) = &mut self.restore {
                    restore.paused = Some(paused.clone());
                }
            }
            Fact::Released(ref paused) => self.check_pauses(paused),
        }
    }

    /// Checks a run of the host that has recorded `operation`, and notes what it has changed.
    fn add_run(
        &mut self,
        operation: &Operation,
        origin: Origin,
        end: RunEnd,
        has: Option<Numbers>,
    ) {
        let name = operation.process.as_str();
        let mut host = self.hosts.remove(name).unwrap_or_default();
        let is_changed = has != host.has;
        let applied =
            has.filter(|_| is_changed || matches!(end, RunEnd::Good { .. } | RunEnd::Bad));

        self.situations.add_if(end == RunEnd::RefusedAsOlder, Situation::OlderRefused);
        self.check_freeze(operation, origin, applied);
        if matches!(origin, Origin::Rollout | Origin::Rollback) {
            host.rollout.has_begun = true;
        }
        if origin == Origin::Rollout {
            self.wave_runs.add(operation, end);
        }

        if let Some(numbers) = applied {
            self.check_staging(name, origin, numbers);
            self.check_ages(name, &mut host, origin, numbers);
            if origin == Origin::Rollback {
                self.check_rollback(name, &host, numbers);
                host.rollout.is_changed &= !matches!(end, RunEnd::Good { .. });
            } else if origin == Origin::Rollout {
                host.rollout.is_changed = is_changed;
                host.rollout.was_changed = is_changed;
            }
            if let RunEnd::Good { is_reported } = end {
                host.add_good_run(origin, numbers, is_reported);
            }
        }

        host.has = has;
        self.hosts.insert(name.to_owned(), host);
    }

    /// Checks that no host has applied the plan after one of `waves` that had no healthy host.
    fn check_waves(&mut self, waves: &[Vec<String>]) {
        let WaveRuns { applied, good, unhealthy_wave, .. } = &mut self.wave_runs;
        *unhealthy_wave =
            first_unhealthy_wave(waves, |name| applied.contains(name), |name| good.contains(name));
        let Some(number) = *unhealthy_wave else { return };

        for name in waves.iter().skip(number).flatten().filter(|name| applied.contains(*name)) {
            let cause =
                format!("{name} applied a plan after wave {number}, which had no healthy host");
            self.violations.push(Violation::Revision(cause));
        }
    }

    /// Checks that the rollback that has applied `numbers` to `host` has chosen its last good run.
    fn check_rollback(&mut self, name: &str, host: &Host, numbers: Numbers) {
        let targets = &host.rollout.targets;
        if !targets.contains(&numbers) {
            let expected: Vec<String> = targets.iter().map(ToString::to_string).collect();
            let expected = expected.join(", or ");
            self.report(format!(
                "{name} was rolled back to {numbers}, instead of its last good run: {expected}"
            ));
        }

        let has_other_pillar = host.has.is_some_and(|before| before.pillar != numbers.pillar);
        self.situations.add_if(has_other_pillar && targets.len() == 1, Situation::PillarTakenBack);
    }

    /// Checks that a rollout that is reported as rolled back has left no host with its change.
    fn check_all_are_back(&mut self) {
        let has_changed = self.hosts.values().any(|host| host.rollout.was_changed);
        self.situations.add_if(has_changed, Situation::RolledBack);
        for (name, _) in self.hosts.iter().filter(|(_, host)| host.rollout.is_changed) {
            let cause = format!("{name} keeps the change of a rollout that is rolled back");
            self.violations.push(Violation::Revision(cause));
        }
    }

    /// Checks that a run at `numbers` takes `host` back only if its `origin` may do so.
    fn check_ages(&mut self, name: &str, host: &mut Host, origin: Origin, numbers: Numbers) {
        for (position, (tree, number)) in numbers.by_tree().into_iter().enumerate() {
            let before = host.has.map(|before| before.by_tree()[position].1);
            if before == Some(number) {
                continue;
            }

            // A rollback of the environment gives a number a second age, and so does a retry.
            let ages: Vec<usize> = (0..self.published.len())
                .filter(|age| self.published[*age].tree == tree)
                .filter(|age| self.published[*age].number == number)
                .collect();
            let Some(oldest) = ages.first().copied() else {
                self.report(format!("{name} applied {tree} {number}, which was never published"));
                continue;
            };

            let had = host.ages.get(&tree).copied();
            let newer = ages.into_iter().find(|age| Some(*age) > had);
            let is_from_before_restore =
                self.restore.as_ref().is_some_and(|restore| had < Some(restore.first_age));
            let follows_restore = is_from_before_restore && !origin.is_automatic();
            if origin == Origin::Rollback || follows_restore {
                let is_back = newer.is_none() && origin != Origin::Rollback;
                self.situations.add_if(is_back, Situation::BackAfterRestore);
                host.ages.insert(tree, oldest);
            } else if let Some(age) = newer {
                let is_rollback = self.published[age].is_rollback;
                self.situations.add_if(is_rollback, Situation::FollowedFilesRollback);
                host.ages.insert(tree, age);
            } else {
                let before = before.unwrap_or_default();
                self.report(format!(
                    "{name} went back from {tree} {before} to the older {number} in a run of \
                     {origin:?}"
                ));
                host.ages.insert(tree, oldest);
            }
        }
    }

    /// Checks that an automatic run has applied only `numbers` that have been current.
    fn check_staging(&mut self, name: &str, origin: Origin, numbers: Numbers) {
        if !origin.is_automatic() {
            return;
        }
        for (tree, number) in numbers.by_tree() {
            if !self.ever_current.contains(&(tree, number)) {
                self.report(format!(
                    "{name} applied the staged {tree} {number} in a run of {origin:?}"
                ));
            }
        }

        let situation = if origin == Origin::Automation {
            Situation::AutomationWhileStaged
        } else {
            Situation::OwnScheduleWhileStaged
        };
        self.situations.add_if(!self.staged.is_empty(), situation);
    }

    /// Checks an automatic run that its minion got after the restore. `applied` has its numbers if
    /// it has applied states.
    fn check_freeze(&mut self, operation: &Operation, origin: Origin, applied: Option<Numbers>) {
        let Some(restore) = &self.restore else { return };
        if !origin.is_automatic() || operation.begun_ns < restore.at_ns {
            return;
        }

        let name = &operation.process;
        if restore.paused.is_some() {
            let has_acted = origin == Origin::Automation && applied.is_some();
            self.situations.add_if(has_acted, Situation::AutomationAfterRelease);
        } else if origin == Origin::Automation {
            self.report(format!("{name} got a job of an automation before the restore's release"));
        } else if let Some(numbers) = applied {
            self.report(format!("{name} applied {numbers} unasked before the restore's release"));
        } else {
            self.situations.add_if(true, Situation::LeftOutAfterRestore);
        }
    }

    /// Checks that the restore and its release have kept the pauses, of which `paused` are left.
    fn check_pauses(&mut self, paused: &BTreeSet<String>) {
        let Some(restore) = &mut self.restore else { return };
        restore.is_released = true;
        let mut expected = restore.paused.clone().unwrap_or_default();
        expected.extend(self.paused_for_good.iter().cloned());

        self.situations.add_if(!paused.is_empty(), Situation::ReleasedWithPause);
        if *paused != expected {
            self.report(format!(
                "{paused:?} are paused after the release, instead of {expected:?}"
            ));
        }
    }
}

#[cfg(test)]
mod tests;
