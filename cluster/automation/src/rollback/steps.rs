//! Turns the last good runs of hosts into the steps of a rollback. Nothing here reads the tables.
//!
//! A host's SLS may have last succeeded in different runs, and so at different revisions. The host
//! repeats those runs, oldest first. A run may touch an SLS of a later one, which then corrects it,
//! even if the plan does not have that SLS.
//!
//! ```text
//!   good runs:  highstate at 7 (users, app)   app at 9
//!   steps:      highstate at 7             ─▶ app at 9        users ends at 7, and app at 9
//! ```
//!
//! # Invariants
//!
//! - A host has either all of its steps, in its own order, or none.
//! - A host chooses what it reports. It gets no revision of the pillar that was replaced before its
//!   key was accepted, and cannot match one with grains that it has reported since. It gets only
//!   revisions that the plan has, or that were current at the same time.
//! - No host can take more than a small part of the limits, nor displace a larger group of hosts.

use super::earlier::{COMMIT_BYTES, Replaced, StoppedRollout, trusted_runs};
use roaring::RoaringBitmap;
use saltern_model::rollout::ROLLBACK_STEPS_MAX;
use saltern_model::rollout::record::{HostRun, RollbackStep, SlsList};
use saltern_wire::LogicalTime;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The maximum size of the names and commits in all steps, in bytes. They are part of the rollout's
/// record, which is written after each job.
const BYTES_MAX: usize = 128 << 10;

/// The maximum number of steps of one host. It is an eighth of the limit for all hosts.
pub(super) const HOST_STEPS_MAX: usize = ROLLBACK_STEPS_MAX / 8;

/// The maximum size of the names and commits in the steps of one host, in bytes.
const HOST_BYTES_MAX: usize = BYTES_MAX / 8;

/// The maximum number of SLS without a good run that are kept as examples for a notice.
const NEW_SLS_MAX: usize = 100;

/// The commit of each environment of one tree.
pub(super) type Commits = BTreeMap<Environment, ObjectId>;

/// The periods in which a revision was current.
type Periods = Vec<Range<LogicalTime>>;

/// The files, the pillar and the list of SLS of a step. Steps with equal keys can be one job.
type StepKey = (Commits, Commits, Option<(Environment, Vec<String>)>);

/// The plan of a rollout, with the history of the cluster.
pub(super) struct Change {
    /// The revisions of the plan.
    pub revisions: Revisions,
    /// The SLS that the plan names. The set is empty for a highstate.
    pub mods: BTreeSet<String>,
    /// The `saltenv` of the plan.
    pub saltenv: Option<Environment>,
    /// The revision of the states that the operator has selected for all hosts.
    pub back_to: Option<(Environment, ObjectId)>,
    /// The periods in which each usable revision was current.
    pub periods: BTreeMap<(TreeKind, Environment, ObjectId), Periods>,
    pub stopped: Vec<StoppedRollout>,
}

/// One minion of the rollout.
pub(super) struct Host {
    pub ordinal: u32,
    /// The cluster time at which its key was accepted.
    pub accepted: LogicalTime,
    /// The SLS in its return for the plan, in order. It is empty if the return shows no states.
    pub planned: Vec<String>,
    /// Its last good runs, oldest first.
    pub runs: Vec<HostRun>,
}

/// The reason why a rollback leaves out a host, or a part of the change on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Gap {
    /// None of the planned SLS has a good run.
    NoGoodRun,
    /// The good runs have the revisions of the plan, so repeating them would undo nothing.
    SameRevisions,
    /// A revision of a good run is no longer usable.
    RevisionGone,
    /// The pillar of a good run was replaced before the host's key was accepted.
    PillarBeforeKey,
    /// The revisions of the pillar of a good run were never current at the same time.
    PillarNeverCurrent,
    /// The host's steps would exceed a limit.
    TooLarge,
    /// The starter may not run one of the host's steps.
    Denied,
    /// The host goes back, but some of the planned SLS have no good run.
    NewSls,
    /// The host goes back to the selected states, but keeps the plan's pillar.
    PillarKept,
    /// The host goes back, but without the steps for SLS that its other steps may take too far.
    Uncorrected,
    /// The host has steps, but its grains from the time of their pillar are no longer known.
    GrainsUnknown,
}

/// Whether a host's steps also restore the SLS outside its plan that earlier steps may apply.
#[derive(Clone, Copy, PartialEq)]
enum Corrections {
    Included,
    LeftOut,
}

/// The hosts that need the same list of steps.
struct Group {
    /// The number of groups whose first hosts were added earlier.
    position: usize,
    steps: Vec<RollbackStep>,
    hosts: RoaringBitmap,
}

/// The steps of the hosts that have been added so far.
#[derive(Default)]
pub(super) struct Rollback {
    /// The steps, once [`Self::share_steps`] has been called.
    pub steps: Vec<RollbackStep>,
    /// The hosts that are not in `steps` yet.
    groups: BTreeMap<Vec<StepKey>, Group>,
    /// The ordinals of the hosts that have each gap.
    pub gaps: BTreeMap<Gap, RoaringBitmap>,
    /// Some of the planned SLS without a good run, on the hosts that have [`Gap::NewSls`].
    pub new_sls: BTreeSet<String>,
    /// The good runs that the rollout will replace, however it goes back.
    pub replaced: Replaced,
}

impl Rollback {
    /// Notes the steps that `host` needs, or the reason why it has none.
    pub(super) fn add(&mut self, change: &Change, host: &Host) {
        let runs = trusted_runs(&change.stopped, host.ordinal, &host.runs);
        let planned = change.planned_sls(host, &runs);
        self.replaced.add(host.ordinal, &runs, &planned);

        // A plan does not show the environment of an SLS. If several have its name, the host has
        // the one of the newest run.
        let mut unclaimed = planned.clone();
        let mut claims = Vec::new();
        for run in runs.iter().rev() {
            let own: Vec<String> = unclaimed.extract_if(.., |name| run.has(name)).collect();
            claims.push((run, own));
        }
        claims.reverse();
        let has_good_run = unclaimed.len() < planned.len();

        let added = match &change.back_to {
            Some(selected) => self.add_selected(change, host, selected, &runs, &planned),
            None if has_good_run => self.add_own(change, host, &claims, unclaimed),
            None => Err(Gap::NoGoodRun),
        };
        if let Err(gap) = added {
            self.note(gap, host);
        }
    }

    /// Combines the steps of the added hosts. At the limits, the lists that more hosts need take
    /// precedence, and then those of the hosts that were added earlier.
    pub(super) fn share_steps(&mut self) {
        let mut groups: Vec<Group> = std::mem::take(&mut self.groups).into_values().collect();
        groups.sort_by_key(|group| (Reverse(group.hosts.len()), group.position));

        let mut left_out = RoaringBitmap::new();
        for group in groups {
            if self.share(&group.steps, &group.hosts).is_err() {
                left_out |= group.hosts;
            }
        }
        self.leave_out(&left_out, Gap::TooLarge);
    }

    /// Takes `hosts` out of all steps because of `gap`.
    pub(super) fn leave_out(&mut self, hosts: &RoaringBitmap, gap: Gap) {
        for step in &mut self.steps {
            step.minions -= hosts;
        }
        for others in self.gaps.values_mut() {
            *others -= hosts;
        }
        *self.gaps.entry(gap).or_default() |= hosts;

        self.steps.retain(|step| !step.minions.is_empty());
        self.gaps.retain(|_, hosts| !hosts.is_empty());
    }

    /// Adds the step that takes `host` to the `selected` states, with its last good pillar.
    fn add_selected(
        &mut self,
        change: &Change,
        host: &Host,
        selected: &(Environment, ObjectId),
        runs: &[HostRun],
        planned: &[String],
    ) -> Result<(), Gap> {
        let files = Commits::from([selected.clone()]);
        let newest = runs.iter().rev().find(|run| planned.iter().any(|name| run.has(name)));
        let own = newest.and_then(|run| change.step(host, &files, &run.pillar).ok());
        if let Some(step) = own.filter(|step| bytes_of(step) <= HOST_BYTES_MAX) {
            self.join_group(host, vec![step]);
            return Ok(());
        }

        let step = change.step(host, &files, &change.revisions.pillar)?;
        self.join_group(host, vec![step]);
        if !change.revisions.pillar.is_empty() {
            self.note(Gap::PillarKept, host);
        }
        Ok(())
    }

    /// Adds the steps that take each planned SLS of `host` to its last good run. See
    /// [`Change::replay`] for `claims`. `new_sls` has the planned SLS without a good run.
    fn add_own(
        &mut self,
        change: &Change,
        host: &Host,
        claims: &[(&HostRun, Vec<String>)],
        new_sls: Vec<String>,
    ) -> Result<(), Gap> {
        let mut steps = change.replay(host, claims, Corrections::Included);

        // The SLS that a plan names may or may not include others. A correction that may be
        // needless must not cost the host its rollback.
        if steps.is_err() && !change.mods.is_empty() {
            steps = Ok(change.replay(host, claims, Corrections::LeftOut)?);
            self.note(Gap::Uncorrected, host);
        }

        self.join_group(host, steps?);
        if !new_sls.is_empty() {
            let room = NEW_SLS_MAX.saturating_sub(self.new_sls.len());
            self.new_sls.extend(new_sls.into_iter().take(room));
            self.note(Gap::NewSls, host);
        }
        Ok(())
    }

    /// Adds `host` to the hosts that need exactly these `steps`.
    fn join_group(&mut self, host: &Host, steps: Vec<RollbackStep>) {
        let key = steps.iter().map(key_of).collect();
        let group = Group { position: self.groups.len(), steps, hosts: RoaringBitmap::new() };
        self.groups.entry(key).or_insert(group).hosts.insert(host.ordinal);
    }

    /// Merges the `wanted` steps of `hosts` into the equal steps of others, as far as their order
    /// allows, and appends the rest. Changes nothing if that would exceed a limit.
    fn share(&mut self, wanted: &[RollbackStep], hosts: &RoaringBitmap) -> Result<(), Gap> {
        let mut positions: Vec<usize> = Vec::new();
        for step in wanted {
            let first = positions.last().map_or(0, |position| position + 1);
            let mut later = self.steps.iter().enumerate().skip(first);
            let Some((position, _)) = later.find(|(_, other)| is_same_run(step, other)) else {
                break;
            };
            positions.push(position);
        }

        let appended = || wanted.iter().skip(positions.len());
        let bytes: usize = self.steps.iter().chain(appended()).map(bytes_of).sum();
        if self.steps.len() + appended().count() > ROLLBACK_STEPS_MAX || bytes > BYTES_MAX {
            return Err(Gap::TooLarge);
        }

        for position in &positions {
            if let Some(shared) = self.steps.get_mut(*position) {
                shared.minions |= hosts;
            }
        }
        let own = appended().map(|step| RollbackStep { minions: hosts.clone(), ..step.clone() });
        self.steps.extend(own);
        Ok(())
    }

    fn note(&mut self, gap: Gap, host: &Host) {
        self.gaps.entry(gap).or_default().insert(host.ordinal);
    }
}

fn is_same_run(one: &RollbackStep, other: &RollbackStep) -> bool {
    one.files == other.files && one.pillar == other.pillar && one.sls == other.sls
}

fn key_of(step: &RollbackStep) -> StepKey {
    let sls = step.sls.clone().map(|list| (list.saltenv, list.mods));
    (step.files.clone(), step.pillar.clone(), sls)
}

/// Appends a step that applies `list` at the revisions of `step`. Extends the last of `steps`
/// instead if that lists SLS of the same environment at the same revisions.
fn push_list(steps: &mut Vec<RollbackStep>, step: &RollbackStep, list: SlsList) {
    let last =
        steps.last_mut().filter(|last| last.files == step.files && last.pillar == step.pillar);
    match last.and_then(|last| last.sls.as_mut()).filter(|last| last.saltenv == list.saltenv) {
        Some(last) => last.mods.extend(list.mods),
        None => steps.push(RollbackStep { sls: Some(list), ..step.clone() }),
    }
}

/// Returns the periods that are part of both `one` and `other`.
fn overlap(one: &[Range<LogicalTime>], other: &[Range<LogicalTime>]) -> Periods {
    let pairs = one.iter().flat_map(|one| other.iter().map(move |other| (one, other)));
    let common = pairs.map(|(one, other)| one.start.max(other.start)..one.end.min(other.end));
    common.filter(|period| !period.is_empty()).collect()
}

fn bytes_of(step: &RollbackStep) -> usize {
    let names = step.sls.iter().flat_map(|list| &list.mods);
    let name_bytes: usize = names.map(|name| name.len() + 2).sum();
    name_bytes + (step.files.len() + step.pillar.len()) * COMMIT_BYTES
}

impl Change {
    /// Returns the SLS that the plan applies on `host`, whose good runs are `runs`.
    fn planned_sls(&self, host: &Host, runs: &[HostRun]) -> Vec<String> {
        if !host.planned.is_empty() {
            return host.planned.clone();
        }
        if !self.mods.is_empty() {
            return self.mods.iter().cloned().collect();
        }

        // It is unknown whether the SLS of any later run are part of the highstate.
        let highstate = runs.last().filter(|run| self.is_selected_like(run));
        highstate.into_iter().flat_map(|run| run.sls.values().flatten()).cloned().collect()
    }

    /// Returns whether `run` has all that the plan names, so that the plan's call repeats it.
    fn is_selected_like(&self, run: &HostRun) -> bool {
        if self.mods.is_empty() {
            return run.is_highstate
                && (run.saltenv.is_none() || run.saltenv == self.saltenv)
                && self.saltenv.iter().all(|name| run.sls.contains_key(name));
        }

        let saltenv = self.saltenv.clone().unwrap_or_else(Environment::base);
        run.sls.get(&saltenv).is_some_and(|names| self.mods.is_subset(names))
    }

    /// Returns whether `run` has the states and the pillar of the plan.
    fn has_revisions_of(&self, run: &HostRun) -> bool {
        run.pillar == self.revisions.pillar
            && run.files.iter().all(|(name, commit)| self.revisions.files.get(name) == Some(commit))
    }

    /// Returns whether the plan's call is sure to apply the SLS `name` of `environment`, if it is
    /// made at the revisions of a run that [is selected like it](Self::is_selected_like) and has
    /// that SLS.
    fn selects(&self, environment: &Environment, name: &str) -> bool {
        match &self.saltenv {
            Some(own) => own == environment && (self.mods.is_empty() || self.mods.contains(name)),
            None if self.mods.is_empty() => true,
            None => *environment == Environment::base() && self.mods.contains(name),
        }
    }

    /// Returns the steps with which `host` repeats its runs. `claims` has each run, oldest first,
    /// with the planned SLS for which it is the last good one.
    ///
    /// Fails if the steps would undo nothing or exceed the limits of one host, and like
    /// [`Self::step`].
    fn replay(
        &self,
        host: &Host,
        claims: &[(&HostRun, Vec<String>)],
        corrections: Corrections,
    ) -> Result<Vec<RollbackStep>, Gap> {
        let mut steps: Vec<RollbackStep> = Vec::new();
        let mut touched: BTreeMap<&Environment, BTreeSet<&String>> = BTreeMap::new();
        for (run, planned) in claims {
            // A run at the plan's revisions is needed only to correct an earlier step.
            if steps.is_empty() && self.has_revisions_of(run) {
                continue;
            }

            // The run's SLS are due if they are planned, or if an earlier step may apply them.
            let makes_call = !planned.is_empty() && self.is_selected_like(run);
            let mut lists = Vec::new();
            for (saltenv, names) in &run.sls {
                let listed = planned.iter().filter(|name| !makes_call && names.contains(*name));
                let mut mods: Vec<String> = listed.cloned().collect();
                for &name in touched.get(saltenv).into_iter().flatten() {
                    let is_selected = makes_call && self.selects(saltenv, name);
                    if names.contains(name) && !is_selected && !mods.contains(name) {
                        mods.push(name.clone());
                    }
                }
                if !mods.is_empty() {
                    lists.push(SlsList { saltenv: saltenv.clone(), mods });
                }
            }
            if !makes_call && lists.is_empty() {
                continue;
            }

            let step = self.step(host, &run.files, &run.pillar)?;
            if makes_call {
                steps.push(step.clone());
            }
            for list in lists {
                push_list(&mut steps, &step, list);
            }

            if corrections == Corrections::Included {
                for (environment, names) in &run.superseded {
                    touched.entry(environment).or_default().extend(names);
                }
            }
        }

        let bytes: usize = steps.iter().map(bytes_of).sum();
        if steps.is_empty() {
            Err(Gap::SameRevisions)
        } else if steps.len() > HOST_STEPS_MAX || bytes > HOST_BYTES_MAX {
            Err(Gap::TooLarge)
        } else {
            Ok(steps)
        }
    }

    /// Returns a step without minions that makes the plan's call at `files` and `pillar`.
    ///
    /// Fails if a revision is gone, or if `host` may not get that pillar.
    fn step(&self, host: &Host, files: &Commits, pillar: &Commits) -> Result<RollbackStep, Gap> {
        for (name, commit) in files {
            self.periods_of(TreeKind::Files, name, *commit)?;
        }

        // The top file of `base` limits the other environments, so a host cannot leave it out.
        let mut pillar = pillar.clone();
        if let Some(base) = self.revisions.pillar.get(&Environment::base())
            && !pillar.is_empty()
        {
            pillar.entry(Environment::base()).or_insert(*base);
        }

        let mut chosen = self.revisions.chosen;
        if pillar.iter().any(|(name, commit)| self.revisions.pillar.get(name) != Some(commit)) {
            let replaced = self.last_current_together(&pillar)?;
            if replaced < host.accepted {
                return Err(Gap::PillarBeforeKey);
            }
            chosen = Some(chosen.map_or(replaced, |time| time.min(replaced)));
        }

        let minions = RoaringBitmap::new();
        Ok(RollbackStep { files: files.clone(), pillar, chosen, sls: None, minions })
    }

    /// Returns the end of the last period in which all revisions of `pillar` were current. An old
    /// top file could otherwise give a host the data of a newer environment.
    ///
    /// Fails if there is no such period, or if a revision is gone.
    fn last_current_together(&self, pillar: &Commits) -> Result<LogicalTime, Gap> {
        let mut all = Vec::new();
        for (name, commit) in pillar {
            all.push(self.periods_of(TreeKind::Pillar, name, *commit)?.clone());
        }

        let common = all.into_iter().reduce(|one, other| overlap(&one, &other)).unwrap_or_default();
        common.iter().map(|period| period.end).max().ok_or(Gap::PillarNeverCurrent)
    }

    /// Returns the periods in which a revision was current. Fails if it is gone.
    fn periods_of(
        &self,
        tree: TreeKind,
        name: &Environment,
        commit: ObjectId,
    ) -> Result<&Periods, Gap> {
        self.periods.get(&(tree, name.clone(), commit)).ok_or(Gap::RevisionGone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::JobId;

    /// The number of the plan's revision in both trees. Revision N was current until the time N.
    const PLANNED: u8 = 100;

    fn time(number: u8) -> LogicalTime {
        LogicalTime::from_unix_micros(number.into())
    }

    fn prod() -> Environment {
        Environment::new("prod").unwrap()
    }

    fn commits(number: u8) -> Commits {
        Commits::from([(Environment::base(), ObjectId([number; 20]))])
    }

    fn names<T: FromIterator<String>>(text: &str) -> T {
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// Returns a plan of the SLS `mods`, or of the highstate if there are none.
    fn change(mods: &str) -> Change {
        let mut periods: BTreeMap<_, Periods> = BTreeMap::new();
        for number in 1..=PLANNED {
            let environments = [
                (TreeKind::Files, Environment::base()),
                (TreeKind::Pillar, Environment::base()),
                (TreeKind::Pillar, prod()),
            ];
            for (tree, environment) in environments {
                let key = (tree, environment, ObjectId([number; 20]));
                periods.entry(key).or_default().push(time(number - 1)..time(number));
            }
        }

        let revisions = Revisions {
            files: commits(PLANNED),
            pillar: commits(PLANNED),
            chosen: Some(time(PLANNED)),
            ..Revisions::default()
        };
        let mods = names(mods);
        Change { revisions, mods, saltenv: None, back_to: None, periods, stopped: Vec::new() }
    }

    /// Returns a run of `sls`. The names after a `/` are the superseded ones.
    fn run(sls: &str, files: u8, pillar: u8) -> HostRun {
        let (sls, superseded) = sls.split_once('/').unwrap_or((sls, ""));
        HostRun {
            sls: BTreeMap::from([(Environment::base(), names(sls))]),
            superseded: BTreeMap::from([(Environment::base(), names(superseded))]),
            is_highstate: false,
            saltenv: None,
            files: commits(files),
            pillar: commits(pillar),
            job: None,
        }
    }

    fn highstate(sls: &str, files: u8, pillar: u8) -> HostRun {
        HostRun { is_highstate: true, ..run(sls, files, pillar) }
    }

    fn host(ordinal: u32, planned: &str, runs: Vec<HostRun>) -> Host {
        Host { ordinal, accepted: LogicalTime::ZERO, planned: names(planned), runs }
    }

    /// Returns a stopped rollout that started with `rollback`, and has applied its plan in `job`.
    fn stopped(job: JobId, mut rollback: Rollback) -> StoppedRollout {
        let earlier_runs = rollback.replaced.take_groups();
        StoppedRollout { jobs: vec![job], earlier_runs, confirmed: Default::default() }
    }

    fn rollback(change: &Change, hosts: &[Host]) -> Rollback {
        let mut rollback = Rollback::default();
        for host in hosts {
            rollback.add(change, host);
        }
        rollback.share_steps();
        rollback
    }

    /// Describes each step as `SLS@FILES/PILLAR [HOSTS]`.
    fn steps(rollback: &Rollback) -> Vec<String> {
        let describe = |step: &RollbackStep| {
            let number = |commits: &Commits| commits[&Environment::base()].0[0];
            let sls = step.sls.as_ref().map_or("plan".to_owned(), |list| list.mods.join(","));
            let hosts: Vec<u32> = step.minions.iter().collect();
            format!("{sls}@{}/{} {hosts:?}", number(&step.files), number(&step.pillar))
        };
        rollback.steps.iter().map(describe).collect()
    }

    fn gaps(rollback: &Rollback) -> Vec<(Gap, Vec<u32>)> {
        rollback.gaps.iter().map(|(gap, hosts)| (*gap, hosts.iter().collect())).collect()
    }

    #[test]
    fn each_host_goes_back_to_its_own_states_and_pillar() {
        let hosts = [
            host(1, "app", vec![run("app", 3, 4)]),
            host(2, "app", vec![highstate("app users", PLANNED, 7)]),
            host(3, "app", vec![run("app", 3, 4), run("unrelated", 9, 9)]),
        ];

        let rollback = rollback(&change("app"), &hosts);

        assert_eq!(steps(&rollback), ["plan@3/4 [1, 3]", "plan@100/7 [2]"]);
        assert!(rollback.gaps.is_empty());
    }

    #[test]
    fn a_later_run_corrects_the_highstate_even_at_the_revisions_of_the_plan() {
        let runs = vec![highstate("users", 3, 3), run("app web", PLANNED, PLANNED)];

        let rollback = rollback(&change(""), &[host(1, "web users app", runs)]);

        assert_eq!(steps(&rollback), ["plan@3/3 [1]", "web,app@100/100 [1]"]);
    }

    #[test]
    fn hosts_share_steps_only_in_their_own_order() {
        let hosts = [
            host(1, "a b", vec![run("a", 1, 1), run("b", 2, 2)]),
            host(2, "a b", vec![run("b", 2, 2), run("a", 1, 1)]),
        ];

        let rollback = rollback(&change("a b"), &hosts);

        assert_eq!(steps(&rollback), ["a@1/1 [1]", "b@2/2 [1, 2]", "a@1/1 [2]"]);
    }

    #[test]
    fn every_host_that_cannot_go_back_completely_has_a_reason() {
        let hosts = [
            host(1, "app", vec![run("unrelated", 3, 3)]),
            host(2, "app", vec![run("app", PLANNED, PLANNED)]),
            host(3, "app db", vec![run("db", 3, 3), run("app", 200, 3)]),
            host(4, "app new", vec![run("app", 3, 3)]),
        ];

        let rollback = rollback(&change("app"), &hosts);

        assert_eq!(steps(&rollback), ["plan@3/3 [4]"]);
        let expected = [
            (Gap::NoGoodRun, vec![1]),
            (Gap::SameRevisions, vec![2]),
            (Gap::RevisionGone, vec![3]),
            (Gap::NewSls, vec![4]),
        ];
        assert_eq!(gaps(&rollback), expected);
        assert!(rollback.new_sls.iter().eq(["new"]));
    }

    #[test]
    fn a_host_gains_no_pillar_by_claiming_an_old_revision() {
        let claiming = |ordinal, accepted| Host {
            accepted: time(accepted),
            ..host(ordinal, "app", vec![run("app", 3, 5)])
        };

        let rollback = rollback(&change("app"), &[claiming(1, 4), claiming(2, 6)]);

        assert_eq!(steps(&rollback), ["plan@3/5 [1]"]);
        assert_eq!(rollback.steps[0].chosen, Some(time(5)));
        assert_eq!(gaps(&rollback), [(Gap::PillarBeforeKey, vec![2])]);
    }

    #[test]
    fn the_change_of_a_stopped_rollout_is_not_good_even_where_it_has_passed() {
        let job = JobId::mint(time(1), 0);
        let earlier = rollback(&change(""), &[host(1, "app", vec![highstate("app", 3, 4)])]);
        let change = Change { stopped: vec![stopped(job, earlier)], ..change("") };
        let changed = |ordinal| {
            host(ordinal, "app", vec![HostRun { job: Some(job), ..highstate("app", 50, 50) }])
        };

        let rollback = rollback(&change, &[changed(1), changed(2)]);

        assert_eq!(steps(&rollback), ["plan@3/4 [1]"]);
        assert_eq!(gaps(&rollback), [(Gap::NoGoodRun, vec![2])]);
    }

    #[test]
    fn a_stopped_rollout_neither_confirms_nor_spoils_the_change_that_it_repeats() {
        let [first, second, succeeded] = [1, 2, 3].map(|slot| JobId::mint(time(1), slot));
        let changed = |ordinal: u32, job: JobId| {
            host(ordinal, "app", vec![HostRun { job: Some(job), ..run("app", PLANNED, PLANNED) }])
        };
        let mut change = change("app");
        let earlier = rollback(&change, &[host(1, "app", vec![run("app", 3, 4)])]);
        change.stopped.push(stopped(first, earlier));

        // Host 2 had no good run before the first rollout. Host 3 has the change from another one.
        let hosts = [changed(1, first), changed(2, first), changed(3, succeeded)];
        let repeated = rollback(&change, &hosts);
        change.stopped.push(stopped(second, repeated));

        change.revisions.files = commits(PLANNED + 1);
        let next = rollback(&change, &[1, 2, 3].map(|ordinal| changed(ordinal, second)));

        assert_eq!(steps(&next), ["plan@3/4 [1]", "plan@100/100 [3]"]);
        assert_eq!(gaps(&next), [(Gap::NoGoodRun, vec![2])]);
    }

    #[test]
    fn a_stopped_rollout_with_a_selected_revision_does_not_spoil_what_was_already_good() {
        let job = JobId::mint(time(1), 0);
        let back_to = Some((Environment::base(), ObjectId([5; 20])));
        let good = run("app", PLANNED, PLANNED);
        let hosts = [host(1, "app", vec![good.clone()])];
        let earlier = rollback(&Change { back_to, ..change("app") }, &hosts);
        let mut change = Change { stopped: vec![stopped(job, earlier)], ..change("app") };
        change.revisions.files = commits(PLANNED + 1);

        let next = rollback(&change, &[host(1, "app", vec![HostRun { job: Some(job), ..good }])]);

        assert_eq!(steps(&next), ["plan@100/100 [1]"]);
    }

    #[test]
    fn the_selected_revision_of_a_stopped_rollout_is_not_a_good_run() {
        let job = JobId::mint(time(1), 0);
        let back_to = Some((Environment::base(), ObjectId([5; 20])));
        let hosts = [host(1, "app", vec![run("app", 3, 4)]), host(2, "app", Vec::new())];
        let earlier = rollback(&Change { back_to, ..change("app") }, &hosts);
        let change = Change { stopped: vec![stopped(job, earlier)], ..change("app") };
        let changed =
            |ordinal| host(ordinal, "app", vec![HostRun { job: Some(job), ..run("app", 50, 50) }]);

        let next = rollback(&change, &[changed(1), changed(2)]);

        assert_eq!(steps(&next), ["plan@3/4 [1]"]);
        assert_eq!(gaps(&next), [(Gap::NoGoodRun, vec![2])]);
    }

    #[test]
    fn an_sls_that_was_new_on_another_host_keeps_its_good_run() {
        let job = JobId::mint(time(1), 0);
        let many: String = (0..=NEW_SLS_MAX).map(|number| format!("a{number} ")).collect();
        let planned = format!("{many} app db");
        let hosts = [
            host(1, &planned, vec![highstate("app", 3, 3)]),
            host(2, &planned, vec![highstate("app db", 3, 3)]),
        ];
        let earlier = rollback(&change(""), &hosts);
        let change = Change { stopped: vec![stopped(job, earlier)], ..change("db") };
        let changed = |ordinal| {
            host(ordinal, "db", vec![HostRun { job: Some(job), ..highstate(&planned, 4, 4) }])
        };

        let next = rollback(&change, &[changed(1), changed(2)]);

        assert_eq!(steps(&next), ["plan@3/3 [2]"]);
        assert_eq!(gaps(&next), [(Gap::NoGoodRun, vec![1])]);
    }

    #[test]
    fn a_good_run_after_a_stopped_rollout_corrects_the_runs_before_it() {
        let job = JobId::mint(time(1), 0);
        let earlier = rollback(&change(""), &[host(1, "app db", vec![highstate("app db", 3, 3)])]);
        let change = Change { stopped: vec![stopped(job, earlier)], ..change("app") };
        let runs = vec![HostRun { job: Some(job), ..highstate("app / db", 4, 4) }, run("db", 9, 9)];

        let next = rollback(&change, &[host(1, "app", runs)]);

        assert_eq!(steps(&next), ["plan@3/3 [1]", "db@9/9 [1]"]);
    }

    #[test]
    fn a_stopped_rollout_does_not_change_the_order_of_the_runs_before_it() {
        let job = JobId::mint(time(1), 0);
        let [motd, app] = [run("motd / app", 5, 5), run("app", 7, 7)];
        let earlier = rollback(&change("app"), &[host(1, "app", vec![motd.clone(), app])]);
        let change = Change { stopped: vec![stopped(job, earlier)], ..change("motd") };
        let runs = vec![motd, HostRun { job: Some(job), ..run("app", 50, 50) }];

        let next = rollback(&change, &[host(1, "motd", runs)]);

        assert_eq!(steps(&next), ["plan@5/5 [1]", "app@7/7 [1]"]);
    }

    #[test]
    fn a_stopped_rollout_leaves_no_good_run_of_an_sls_that_it_has_introduced() {
        let job = JobId::mint(time(1), 0);
        let hosts = [
            host(1, "app new", vec![highstate("app", 3, 3)]),
            host(2, "app new", vec![highstate("app new", 3, 3)]),
        ];
        let earlier = rollback(&change(""), &hosts);
        let change = Change { stopped: vec![stopped(job, earlier)], ..change("new") };
        let changed = |ordinal: u32| {
            host(ordinal, "new", vec![HostRun { job: Some(job), ..highstate("app new", 4, 4) }])
        };

        let next = rollback(&change, &[changed(1), changed(2)]);

        assert_eq!(steps(&next), ["plan@3/3 [2]"]);
        assert_eq!(gaps(&next), [(Gap::NoGoodRun, vec![1])]);
    }

    #[test]
    fn a_selected_revision_is_combined_with_the_last_good_pillar_of_each_host() {
        let back_to = Some((Environment::base(), ObjectId([2; 20])));
        let hosts = [host(1, "app", vec![run("app", 200, 4)]), host(2, "app", Vec::new())];

        let rollback = rollback(&Change { back_to, ..change("app") }, &hosts);

        assert_eq!(steps(&rollback), ["plan@2/4 [1]", "plan@2/100 [2]"]);
        assert_eq!(gaps(&rollback), [(Gap::PillarKept, vec![2])]);
    }

    #[test]
    fn hosts_beyond_the_limit_are_left_out_unless_they_share_a_step() {
        let mut hosts: Vec<Host> = (1..=65)
            .map(|number: u8| host(number.into(), "a", vec![run("a", number, 1)]))
            .collect();
        hosts.push(host(66, "a", vec![run("a", 1, 1)]));

        let rollback = rollback(&change("a"), &hosts);

        assert_eq!(rollback.steps.len(), ROLLBACK_STEPS_MAX);
        assert_eq!(steps(&rollback)[0], "plan@1/1 [1, 66]");
        assert_eq!(gaps(&rollback), [(Gap::TooLarge, vec![65])]);
    }

    #[test]
    fn a_host_that_is_left_out_loses_all_of_its_steps() {
        let hosts = [
            host(1, "a b new", vec![run("a", 1, 1), run("b", 2, 2)]),
            host(2, "a", vec![run("a", 1, 1)]),
        ];
        let mut rollback = rollback(&change(""), &hosts);

        rollback.leave_out(&RoaringBitmap::from([1]), Gap::Denied);

        assert_eq!(steps(&rollback), ["a@1/1 [2]"]);
        assert_eq!(gaps(&rollback), [(Gap::Denied, vec![1])]);
    }

    #[test]
    fn a_host_gains_no_pillar_by_mixing_revisions() {
        let mut change = change("app");
        change.revisions.pillar.insert(prod(), ObjectId([PLANNED; 20]));
        let mixing = |ordinal: u32, base: Option<u8>, of_prod: u8| {
            let mut pillar = base.map(commits).unwrap_or_default();
            pillar.insert(prod(), ObjectId([of_prod; 20]));
            host(ordinal, "app", vec![HostRun { pillar, ..run("app", 3, 3) }])
        };
        let hosts = [
            mixing(1, Some(5), 5),
            mixing(2, Some(PLANNED), PLANNED),
            mixing(3, Some(5), PLANNED),
            mixing(4, Some(5), 6),
            mixing(5, None, 5),
        ];

        let rollback = rollback(&change, &hosts);

        assert_eq!(steps(&rollback), ["plan@3/5 [1]", "plan@3/100 [2]"]);
        assert_eq!(gaps(&rollback), [(Gap::PillarNeverCurrent, vec![3, 4, 5])]);
    }

    #[test]
    fn an_sls_outside_the_plan_is_corrected_if_an_earlier_step_may_apply_it() {
        let runs = vec![highstate("app / db", 7, 7), run("motd", 8, 8), run("db", 9, 9)];

        for mods in ["", "app"] {
            let rollback = rollback(&change(mods), &[host(1, "app", runs.clone())]);

            assert_eq!(steps(&rollback), ["plan@7/7 [1]", "db@9/9 [1]"], "{mods}");
        }
    }

    #[test]
    fn the_corrections_of_a_stopped_rollout_are_repeated() {
        let job = JobId::mint(time(1), 0);
        let runs = vec![highstate("app / db", 7, 7), run("db", 9, 9)];
        let earlier = rollback(&change(""), &[host(1, "app", runs)]);
        let change = Change { stopped: vec![stopped(job, earlier)], ..change("") };
        let runs = vec![run("db", 9, 9), HostRun { job: Some(job), ..highstate("app", 50, 50) }];

        let rollback = rollback(&change, &[host(1, "app", runs)]);

        assert_eq!(steps(&rollback), ["plan@7/7 [1]", "db@9/9 [1]"]);
    }

    #[test]
    fn only_a_plan_that_names_its_sls_goes_back_without_its_corrections() {
        let runs = vec![highstate("app / db", 7, 7), run("db", 200, 9)];
        let hosts = [host(1, "app", runs)];

        let named = rollback(&change("app"), &hosts);
        assert_eq!(steps(&named), ["plan@7/7 [1]"]);
        assert_eq!(gaps(&named), [(Gap::Uncorrected, vec![1])]);
        assert_eq!(gaps(&rollback(&change(""), &hosts)), [(Gap::RevisionGone, vec![1])]);
    }

    #[test]
    fn a_highstate_with_a_saltenv_is_not_repeated_for_all_environments() {
        let limited = HostRun { saltenv: Some(Environment::base()), ..highstate("app", 3, 3) };

        let rollback = rollback(&change(""), &[host(1, "app", vec![limited])]);

        assert_eq!(steps(&rollback), ["app@3/3 [1]"]);
    }

    #[test]
    fn one_host_cannot_use_up_the_limits() {
        let planned = "1 2 3 4 5 6 7 8 9";
        let runs = |revision_of: fn(u8) -> u8| -> Vec<HostRun> {
            (1..=9).map(|number: u8| run(&number.to_string(), revision_of(number), 1)).collect()
        };
        let long = "x".repeat(HOST_BYTES_MAX);
        let hosts = [
            host(1, planned, runs(|number| number)),
            host(2, &long, vec![run(&long, 1, 1)]),
            host(3, planned, runs(|_| 1)),
        ];

        let rollback = rollback(&change(""), &hosts);

        assert_eq!(steps(&rollback), ["1,2,3,4,5,6,7,8,9@1/1 [3]"]);
        assert_eq!(gaps(&rollback), [(Gap::TooLarge, vec![1, 2])]);
    }

    #[test]
    fn the_steps_that_most_hosts_need_take_precedence() {
        let at = |ordinal: u8, files: u8| host(ordinal.into(), "a", vec![run("a", files, 1)]);
        let mut hosts: Vec<Host> = (1..=64).map(|number| at(number, number)).collect();
        hosts.extend([at(65, 70), at(66, 70)]);

        let rollback = rollback(&change("a"), &hosts);

        assert_eq!(steps(&rollback)[0], "plan@70/1 [65, 66]");
        assert_eq!(gaps(&rollback), [(Gap::TooLarge, vec![64])]);
    }
}
