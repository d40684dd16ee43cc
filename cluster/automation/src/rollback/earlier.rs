//! Keeps the runs of a rollout that has stopped from counting as good.
//!
//! A host that passes its wave records the change as good, and forgets the runs that it replaces.
//! So a rollout stores those runs when it starts. If it stops, they take the place of its own.
//!
//! # Invariants
//!
//! - Every trusted run is one that the host itself has reported.
//! - A host has either all of the runs that a rollout stores for it, or none.

use roaring::RoaringBitmap;
use saltern_model::rollout::record::{EarlierRuns, HostRun};
use saltern_wire::JobId;
use saltern_wire::files::Environment;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum estimated size of the runs that one rollout stores, in bytes.
const BYTES_MAX: usize = 256 << 10;

/// The maximum estimated size of the runs that a rollout stores for one host, in bytes.
const HOST_BYTES_MAX: usize = BYTES_MAX / 8;

/// The estimated size of an environment and its commit, in bytes.
pub(super) const COMMIT_BYTES: usize = 64;

/// A rollout that has stopped or was killed. Its change is not good, even where it has passed.
pub(super) struct StoppedRollout {
    /// The jobs that applied its plan.
    pub jobs: Vec<JobId>,
    pub earlier_runs: Vec<EarlierRuns>,
    /// The hosts on which the change is good after all, because they have passed a successful
    /// rollout of the same plan. A host applies a plan only once, so it has no run of that rollout.
    pub confirmed: RoaringBitmap,
}

/// Collects the good runs that a new rollout will replace, with the hosts that have them.
#[derive(Default)]
pub(super) struct Replaced(BTreeMap<Vec<HostRun>, RoaringBitmap>);

impl Replaced {
    /// Notes those `runs` of the host `ordinal` that have a `planned` SLS, and all later ones that
    /// would have to correct them.
    pub(super) fn add(&mut self, ordinal: u32, runs: &[HostRun], planned: &[String]) {
        let mut needed: BTreeSet<&String> = planned.iter().collect();
        let mut kept = Vec::new();
        for run in runs {
            if run.sls.values().flatten().any(|name| needed.contains(name)) {
                needed.extend(run.sls.values().chain(run.superseded.values()).flatten());
                kept.push(HostRun { job: None, ..run.clone() });
            }
        }

        if !kept.is_empty() && bytes_of(&kept) <= HOST_BYTES_MAX {
            self.0.entry(kept).or_default().insert(ordinal);
        }
    }

    /// Removes and returns the groups of hosts with equal runs. At the limit, the larger groups
    /// take precedence.
    pub(super) fn take_groups(&mut self) -> Vec<EarlierRuns> {
        let all = std::mem::take(&mut self.0).into_iter();
        let mut groups: Vec<_> = all.map(|(runs, minions)| EarlierRuns { runs, minions }).collect();
        groups.sort_by_key(|group| Reverse(group.minions.len()));

        let mut bytes = 0;
        groups.retain(|group| {
            bytes += bytes_of(&group.runs);
            bytes <= BYTES_MAX
        });
        groups
    }
}

/// Returns the good runs of the host `ordinal`, oldest first. `reported` has its own record, in
/// which each run by a rollout that has `stopped` is replaced by the runs from before that rollout.
pub(super) fn trusted_runs(
    stopped: &[StoppedRollout],
    ordinal: u32,
    reported: &[HostRun],
) -> Vec<HostRun> {
    let mut runs = Vec::new();
    let mut own: Vec<&HostRun> = Vec::new();
    for run in reported {
        let rollout = run.job.and_then(|job| stopped.iter().find(|one| one.jobs.contains(&job)));
        let Some(rollout) = rollout.filter(|one| !one.confirmed.contains(ordinal)) else {
            append(&mut runs, run.clone());
            own.push(run);
            continue;
        };

        // Without stored runs, the SLS must not fall back to those of another stopped rollout.
        supersede(&mut runs, run);
        let group = rollout.earlier_runs.iter().find(|group| group.minions.contains(ordinal));
        let stored = group.map(|group| group.runs.as_slice()).unwrap_or_default();

        // The host may have made further runs between the start of the rollout and its wave.
        let newer = own.iter().skip_while(|run| !stored.iter().any(|old| is_replaced_by(old, run)));
        for run in stored.iter().chain(newer.copied()) {
            append(&mut runs, run.clone());
        }
    }
    runs
}

/// Returns whether `new` has an SLS of `old` at other revisions.
fn is_replaced_by(old: &HostRun, new: &HostRun) -> bool {
    let shares = |(environment, names): (&Environment, &BTreeSet<String>)| {
        old.sls.get(environment).is_some_and(|own| !own.is_disjoint(names))
    };
    (old.files != new.files || old.pillar != new.pillar) && new.sls.iter().any(shares)
}

/// Appends `run` to `runs`, and makes it the last good run of its SLS.
fn append(runs: &mut Vec<HostRun>, run: HostRun) {
    supersede(runs, &run);
    runs.push(run);
}

/// Takes the SLS of `run` away from `runs`, and removes those that have no others.
fn supersede(runs: &mut Vec<HostRun>, run: &HostRun) {
    for older in runs.iter_mut() {
        for (environment, names) in &mut older.sls {
            let Some(newer) = run.sls.get(environment) else { continue };
            let taken_over: Vec<String> =
                names.extract_if(.., |name| newer.contains(name)).collect();
            if !taken_over.is_empty() {
                older.superseded.entry(environment.clone()).or_default().extend(taken_over);
            }
        }
        older.sls.retain(|_, names| !names.is_empty());
    }
    runs.retain(|older| !older.sls.is_empty());
}

fn bytes_of(runs: &[HostRun]) -> usize {
    let of_run = |run: &HostRun| {
        let names = run.sls.values().chain(run.superseded.values()).flatten();
        let name_bytes: usize = names.map(|name| name.len() + 2).sum();
        let environments =
            run.sls.len() + run.superseded.len() + run.files.len() + run.pillar.len();
        name_bytes + environments * COMMIT_BYTES
    };
    runs.iter().map(of_run).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use saltern_wire::files::ObjectId;

    fn run(sls: &[&str], revision: u8) -> HostRun {
        let names = sls.iter().map(|name| (*name).to_owned()).collect();
        HostRun {
            sls: BTreeMap::from([(Environment::base(), names)]),
            superseded: BTreeMap::new(),
            is_highstate: false,
            saltenv: None,
            files: BTreeMap::from([(Environment::base(), ObjectId([revision; 20]))]),
            pillar: BTreeMap::new(),
            job: None,
        }
    }

    #[test]
    fn a_run_between_the_start_of_a_rollout_and_its_wave_stays_the_last_good_one() {
        let job = JobId::mint(LogicalTime::ZERO, 0);
        let mut replaced = Replaced::default();
        replaced.add(1, &[run(&["app", "db"], 3)], &["app".to_owned()]);
        let earlier_runs = replaced.take_groups();
        let stopped = [StoppedRollout { jobs: vec![job], earlier_runs, confirmed: [2].into() }];
        let reported =
            [run(&["db"], 6), run(&["motd"], 7), HostRun { job: Some(job), ..run(&["app"], 9) }];

        let runs = trusted_runs(&stopped, 1, &reported);

        let superseded = run(&["db"], 3).sls;
        let app = HostRun { superseded, ..run(&["app"], 3) };
        assert_eq!(runs, [app, run(&["db"], 6), run(&["motd"], 7)]);
    }

    #[test]
    fn a_good_run_between_two_stopped_rollouts_stays_the_last_good_one() {
        let jobs = [1, 2].map(|slot| JobId::mint(LogicalTime::ZERO, slot));
        let stop = |job, earlier: HostRun| {
            let earlier_runs = vec![EarlierRuns { runs: vec![earlier], minions: [1].into() }];
            StoppedRollout { jobs: vec![job], earlier_runs, confirmed: RoaringBitmap::new() }
        };
        let mut stopped = [stop(jobs[0], run(&["app", "db"], 3)), stop(jobs[1], run(&["db"], 6))];
        let reported = [
            HostRun { job: Some(jobs[0]), ..run(&["app"], 4) },
            HostRun { job: Some(jobs[1]), ..run(&["db"], 7) },
        ];

        let runs = trusted_runs(&stopped, 1, &reported);

        assert_eq!(runs.last(), Some(&run(&["db"], 6)));

        // If it was not stored, the older one does not pass for it.
        stopped[1].earlier_runs.clear();
        assert!(!trusted_runs(&stopped, 1, &reported).iter().any(|run| run.has("db")));
    }

    #[test]
    fn the_runs_that_most_hosts_have_take_precedence_at_the_limit() {
        let name = "x".repeat(HOST_BYTES_MAX - 1000);
        let mut replaced = Replaced::default();
        for (ordinal, revision) in (1..).zip([1, 2, 3, 4, 5, 6, 7, 8, 9, 9]) {
            replaced.add(ordinal, &[run(&[&name], revision)], std::slice::from_ref(&name));
        }

        let groups = replaced.take_groups();

        assert_eq!(groups.len(), 8);
        assert!(groups[0].minions.iter().eq([9, 10]));
    }
}
