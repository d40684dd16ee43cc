//! Keeps a run from taking this host back to older states or an older pillar (ADR 126).
//!
//! A job keeps the revisions with which it was opened, and may run much later: as a batch, a step
//! of an orchestration, a plan or a job for an offline minion. A restored cluster even has older
//! revisions as its current ones. The minion therefore records the revisions at which each SLS was
//! last applied, and compares their ages with those of every new run.
//!
//! **Invariant.** Only a rollback, or an operator's job after a restore, applies an SLS at an older
//! revision than the recorded one. A complete undo of a run puts the former record back.

use super::applied::AppliedRecord;
use super::{Digest, REFUSED};
use crate::run::apply::Applying;
use crate::run::prefetch::environment_of;
use saltern_sls::compile::Low;
use saltern_wire::ClusterId;
use saltern_wire::fetch::{RevisionAge, RevisionAges, Revisions};
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::freeze::RunSource;
use saltern_wire::testing::planted::{self, Planted};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The number of recorded SLS above which those outside the latest run are forgotten.
const SLS_MAX: usize = 20_000;

/// The revisions at which a run applies one SLS.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct SlsUse {
    /// The founding id of the cluster that the revisions come from.
    founding_cluster: ClusterId,
    /// The revision of the SLS's environment, and of each environment that the pillar came from,
    /// in this run or an earlier one.
    revisions: Vec<UsedRevision>,
}

/// The revision of one environment that a run uses.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct UsedRevision {
    tree: TreeKind,
    environment: Environment,
    /// The commit, or `None` if the run gets no pillar from an environment that the host has used.
    commit: Option<ObjectId>,
    age: RevisionAge,
    /// The generation of the cluster in which the revision was chosen for the run.
    chosen_in: u64,
}

/// The changes that one run has made to the recorded uses of its SLS.
#[derive(Default, Serialize, Deserialize)]
pub(in crate::run) struct SlsUseChanges(Vec<SlsUseChange>);

/// The recorded use of one SLS before and after a run.
#[derive(Serialize, Deserialize)]
struct SlsUseChange {
    key: Digest,
    before: Option<SlsUse>,
    after: SlsUse,
}

/// The kind of a run, which decides whether it may go back.
#[derive(Debug, Clone, Copy, PartialEq)]
enum RunKind {
    Automatic,
    Operator,
    /// A rollback, which may undo the revisions up to this age, but no fix that came after them.
    Rollback(RevisionAge),
}

/// A revision of a run that is older than the one that the host has.
#[derive(Debug, PartialEq)]
struct StepBack {
    recorded: UsedRevision,
    older: UsedRevision,
}

/// A run's use of each of its SLS.
struct RunUses {
    kind: RunKind,
    ages: RevisionAges,
    /// The name and the use of each SLS, by its key in the record.
    by_key: BTreeMap<Digest, (String, SlsUse)>,
}

impl SlsUse {
    /// Returns the use of an SLS of `environment` by a run at `revisions`, whose pillar came from
    /// the environments `pillar`. Returns `None` if the revisions have no ages.
    fn at(revisions: &Revisions, environment: &str, pillar: &[String]) -> Option<Self> {
        let ages = revisions.ages.as_deref()?;
        let used = |tree: TreeKind, name: &str| {
            let environment = Environment::new(name).ok()?;
            let commit = Some(*revisions.for_tree(tree).get(&environment)?);
            let age = ages.of(tree, &environment)?;
            Some(UsedRevision { tree, environment, commit, age, chosen_in: ages.generation })
        };

        let mut all = vec![used(TreeKind::Files, environment)?];
        all.extend(pillar.iter().filter_map(|name| used(TreeKind::Pillar, name.as_str())));
        Some(Self { founding_cluster: ages.founding_cluster, revisions: all })
    }

    /// Returns `run` with an entry for each environment of this record from which it gets no
    /// pillar. The entry is older than the recorded one, unless the revisions of the run, which
    /// have these `ages`, have taken that pillar from the host since.
    fn complete(&self, run: &Self, ages: &RevisionAges) -> Self {
        let mut completed = run.clone();
        if self.founding_cluster != run.founding_cluster {
            return completed;
        }

        for recorded in &self.revisions {
            if run.revisions.iter().any(|own| own.has_environment_of(recorded)) {
                continue;
            }

            // A restore loses environments without removing them, and a rollback leaves them out.
            let was_removed = ages.undoes.is_none()
                && ages.generation <= recorded.chosen_in
                && ages.chosen_after.is_none_or(|chosen_after| recorded.age <= chosen_after);
            let age = match ages.of(recorded.tree, &recorded.environment) {
                Some(age) => age.min(recorded.age),
                None if was_removed => recorded.age,
                None => RevisionAge::new(0, 0),
            };
            let chosen_in = ages.generation;
            let unused = UsedRevision { commit: None, age, chosen_in, ..recorded.clone() };
            completed.revisions.push(unused);
        }
        completed
    }

    /// Returns the revision in this record that is newer than the revision `own` of `run`, if any.
    /// The ages of unrelated clusters cannot be compared.
    fn newer_than(&self, run: &Self, own: &UsedRevision) -> Option<&UsedRevision> {
        if self.founding_cluster != run.founding_cluster {
            return None;
        }
        let mut recorded = self.revisions.iter();
        recorded.find(|recorded| recorded.has_environment_of(own) && recorded.age > own.age)
    }

    /// Returns the first revision of `run` that would take the host back from this record, unless
    /// a run of this `kind` may do so.
    fn step_back(&self, run: &Self, kind: RunKind) -> Option<StepBack> {
        run.revisions.iter().find_map(|own| {
            let recorded = self.newer_than(run, own)?;
            let step = StepBack { recorded: recorded.clone(), older: own.clone() };
            let is_allowed = match kind {
                RunKind::Automatic => false,
                RunKind::Operator => step.follows_restore(),
                RunKind::Rollback(undoes) => recorded.age <= undoes || step.follows_restore(),
            };
            (recorded.commit != own.commit && !is_allowed).then_some(step)
        })
    }

    /// Returns whether the [completed](Self::complete) `run` has other commits than this record.
    /// The ages do not matter, because a revert is newer than the change that it takes back.
    fn differs_from(&self, run: &Self) -> bool {
        run.revisions.iter().any(|own| {
            let mut recorded = self.revisions.iter();
            recorded.any(|last| last.has_environment_of(own) && last.commit != own.commit)
        })
    }

    /// Returns the record that replaces this one when the [completed](Self::complete) `run` is
    /// applied. The same files at a lower age do not lower the record, except in a rollback.
    fn after(&self, run: &Self, kind: RunKind) -> Self {
        if self.founding_cluster != run.founding_cluster {
            return run.clone();
        }

        let used = run.revisions.iter().map(|own| {
            let newer = self.newer_than(run, own).filter(|_| !matches!(kind, RunKind::Rollback(_)));
            newer.filter(|newer| newer.commit == own.commit).unwrap_or(own)
        });
        Self { founding_cluster: run.founding_cluster, revisions: used.cloned().collect() }
    }
}

impl SlsUseChanges {
    /// Puts the former uses back in the record in `data_dir`, except where a later run has recorded
    /// other revisions.
    pub(in crate::run) fn reverse(&self, data_dir: &Path) {
        AppliedRecord::update(data_dir, |applied| {
            for SlsUseChange { key, before, after } in &self.0 {
                if applied.sls_uses.get(key) == Some(after) {
                    applied.sls_uses.remove(key);
                    applied.sls_uses.extend(before.clone().map(|before| (*key, before)));
                }
            }
        });
    }
}

impl UsedRevision {
    fn has_environment_of(&self, other: &Self) -> bool {
        self.tree == other.tree && self.environment == other.environment
    }
}

impl StepBack {
    /// Returns whether the cluster was restored or recovered after the recorded run.
    fn follows_restore(&self) -> bool {
        self.older.chosen_in > self.recorded.chosen_in
    }

    /// Describes the step for the SLS `sls`, with the remedy for a run of `state.<verb>`.
    fn describe(&self, sls: &str, verb: &str) -> String {
        let remedy = if self.follows_restore() {
            "the cluster was restored or recovered, so publish the newer revision again and \
             promote it if it is staged, or apply the states from a master to accept the older one"
        } else if verb == "apply_plan" {
            "make a new plan, with --at if you mean to go back"
        } else {
            "start the job or its orchestration again, promote the newer revision with `saltern \
             files promote` if it is staged, or go back with `saltern plan --at`"
        };

        let name = format!("{}/{}", self.older.tree, self.older.environment);
        let from = match self.recorded.commit {
            Some(commit) => format!("revision {} of {name}", commit.short()),
            None => format!("a run without {name}"),
        };
        let to = match self.older.commit {
            Some(commit) => format!("the older revision {}", commit.short()),
            None => "older revisions that give it none of that pillar".to_owned(),
        };
        format!("this run would take SLS '{sls}' back from {from} to {to}; {remedy}")
    }
}

impl Applying<'_> {
    /// Fails with the reason if this run would take one of the SLS in `low` back to an older
    /// revision. A run that changes nothing gets a warning instead.
    pub(super) fn refuse_if_backwards(&self, low: &Low) -> Result<(), String> {
        let Some(uses) = self.sls_uses(low) else { return Ok(()) };
        let applied = AppliedRecord::load(&self.engine.data_dir);
        let reason = uses.by_key.iter().find_map(|(key, (sls, own))| {
            let last = applied.sls_uses.get(key)?;
            let step = last.step_back(&last.complete(own, &uses.ages), uses.kind)?;
            Some(step.describe(sls, self.options.verb))
        });

        let reason = reason.filter(|_| !planted::is(Planted::OlderRevisionApplied));
        let Some(reason) = reason else { return Ok(()) };
        if self.mode.is_real() {
            return Err(format!("{REFUSED}no state was applied, because {reason}"));
        }
        let warning = format!("Without test mode, no state would be applied, because {reason}");
        self.engine.run_context.notes.warn(warning);
        Ok(())
    }

    /// Returns whether one of the SLS in `low` was last `applied` at other commits than this run's.
    pub(super) fn has_other_revisions(&self, applied: &AppliedRecord, low: &Low) -> bool {
        let Some(uses) = self.sls_uses(low) else { return false };
        uses.by_key.iter().any(|(key, (_, own))| {
            let last = applied.sls_uses.get(key);
            last.is_some_and(|last| last.differs_from(&last.complete(own, &uses.ages)))
        })
    }

    /// Records the revisions at which a real run applies the SLS in `low`. Must be called before
    /// the first state, since a run that is killed may have changed the host too.
    pub(super) fn record_sls_uses(&self, low: &Low) -> SlsUseChanges {
        let mut changes = SlsUseChanges::default();
        if !self.mode.is_real() {
            return changes;
        }
        let Some(RunUses { kind, ages, by_key }) = self.sls_uses(low) else { return changes };

        AppliedRecord::update(&self.engine.data_dir, |applied| {
            if applied.sls_uses.len() > SLS_MAX {
                applied.sls_uses.retain(|key, _| by_key.contains_key(key));
            }
            for (key, (_, own)) in by_key {
                let last = applied.sls_uses.get(&key);
                let merged = last.map(|last| last.after(&last.complete(&own, &ages), kind));
                let after = merged.unwrap_or(own);
                let before = applied.sls_uses.insert(key, after.clone());
                if before.as_ref() != Some(&after) {
                    changes.0.push(SlsUseChange { key, before, after });
                }
            }
        });
        changes
    }

    /// Returns this run's use of each SLS in `low`, or `None` unless it applies SLS files of a
    /// cluster.
    fn sls_uses(&self, low: &Low) -> Option<RunUses> {
        let mut names = BTreeSet::new();
        for state in low.states() {
            if !state.sls.is_empty() {
                names.insert((environment_of(state), state.sls.clone()));
            }
        }
        if names.is_empty() {
            return None;
        }

        let context = &self.engine.run_context;
        let revisions = context.remote.as_ref()?.revisions().ok()?;
        let ages = revisions.ages.as_deref()?.clone();
        let source = context.location.source;
        let kind = if let Some(undoes) = ages.undoes {
            RunKind::Rollback(undoes)
        } else if source.is_automatic() || source == RunSource::Local {
            // `salt-call` may come from cron.
            RunKind::Automatic
        } else {
            RunKind::Operator
        };
        let pillar = context.template_data.master_pillar.borrow().clone();
        let pillar = pillar.map(|pillar| pillar.environments.clone()).unwrap_or_default();

        let mut by_key = BTreeMap::new();
        for (environment, sls) in names {
            if let Some(own) = SlsUse::at(revisions, &environment, &pillar) {
                let key = self.engine.digest_key().digest_bytes(format!("{environment} {sls}"));
                by_key.insert(key, (sls, own));
            }
        }
        Some(RunUses { kind, ages, by_key })
    }
}

#[cfg(test)]
mod tests {
    use super::RunKind::{Automatic, Operator, Rollback};
    use super::*;

    /// A revision's commit, and the generation and the version of its age.
    type Revision = (u8, u64, u64);

    /// Returns the use of `files` and `pillar` by a run of the generation `chosen_in`.
    fn run(chosen_in: u64, files: Revision, pillar: Revision) -> SlsUse {
        let used = |tree: TreeKind, (commit, generation, version): Revision| UsedRevision {
            tree,
            environment: Environment::base(),
            commit: Some(ObjectId([commit; 20])),
            age: RevisionAge::new(generation, version),
            chosen_in,
        };
        SlsUse {
            founding_cluster: ClusterId::from_bytes([1; 16]),
            revisions: vec![used(TreeKind::Files, files), used(TreeKind::Pillar, pillar)],
        }
    }

    const OLD_FILES: Revision = (1, 1, 10);
    const FILES: Revision = (2, 1, 20);
    const PILLAR: Revision = (7, 1, 15);

    #[test]
    fn only_a_rollback_or_an_operator_after_a_restore_goes_back() {
        let recorded = run(1, FILES, PILLAR);
        let old = run(1, OLD_FILES, PILLAR);
        let restored = run(2, OLD_FILES, PILLAR);
        let old_pillar = run(1, (3, 1, 30), (6, 1, 5));
        let unrelated = SlsUse { founding_cluster: ClusterId::from_bytes([2; 16]), ..old.clone() };
        let mut other_pillar = old_pillar.clone();
        other_pillar.revisions[1].environment = Environment::new("dev").unwrap();

        let files = Some(TreeKind::Files);
        for (case, own, kind, refused) in [
            ("the same revisions", recorded.clone(), Automatic, None),
            ("newer files", run(1, (3, 1, 30), PILLAR), Automatic, None),
            ("older files", old.clone(), Automatic, files),
            ("older files of an operator", old.clone(), Operator, files),
            ("an older pillar", old_pillar, Operator, Some(TreeKind::Pillar)),
            ("another pillar environment", other_pillar, Automatic, None),
            ("the same files at a lower age", run(1, (2, 1, 5), PILLAR), Automatic, None),
            ("a rolled back environment", run(1, (1, 1, 30), PILLAR), Automatic, None),
            ("a rollback", old.clone(), Rollback(RevisionAge::new(1, 20)), None),
            ("a rollback from before a fix", old, Rollback(RevisionAge::new(1, 19)), files),
            ("a restored cluster", restored.clone(), Automatic, files),
            ("an operator of a restored cluster", restored, Operator, None),
            ("a push to a restored cluster", run(2, (3, 2, 12), PILLAR), Automatic, None),
            ("an unrelated cluster", unrelated, Automatic, None),
        ] {
            let step = recorded.step_back(&own, kind);
            assert_eq!(step.map(|step| step.older.tree), refused, "{case}");
        }
    }

    #[test]
    fn the_record_is_lowered_only_by_a_run_that_goes_back() {
        let recorded = run(1, FILES, PILLAR);
        let same_files = run(1, (2, 1, 5), PILLAR);
        assert_eq!(recorded.after(&same_files, Operator), recorded);

        let rollback = Rollback(RevisionAge::new(1, 20));
        for (own, kind) in [
            (same_files, rollback),
            (run(1, OLD_FILES, PILLAR), rollback),
            (run(2, OLD_FILES, PILLAR), Operator),
            (run(1, (2, 1, 30), PILLAR), Automatic),
        ] {
            assert_eq!(recorded.after(&own, kind), own, "{kind:?}");
        }
    }

    #[test]
    fn a_host_has_left_a_plan_once_it_has_other_commits_of_any_age() {
        let plan = run(1, FILES, PILLAR);
        for (case, recorded, has_left) in [
            ("the plan", plan.clone(), false),
            ("the same files at another age", run(1, (2, 1, 30), PILLAR), false),
            ("a rollback", run(1, OLD_FILES, PILLAR), true),
            ("a rolled back environment", run(1, (1, 1, 30), PILLAR), true),
            ("another pillar", run(1, FILES, (6, 1, 5)), true),
        ] {
            assert_eq!(recorded.differs_from(&plan), has_left, "{case}");
        }
    }

    /// Returns a run without pillar, completed for `recorded`. Its revisions were chosen after the
    /// log entry `chosen`, when the pillar had the version `pillar` or did not exist.
    fn without_pillar(
        recorded: &SlsUse,
        (generation, chosen): (u64, u64),
        pillar: Option<u64>,
        kind: RunKind,
    ) -> SlsUse {
        let mut own = run(generation, FILES, PILLAR);
        own.revisions.pop();
        let pillar = pillar.map(|version| (Environment::base(), RevisionAge::new(1, version)));
        let ages = RevisionAges {
            founding_cluster: own.founding_cluster,
            generation,
            chosen_after: Some(RevisionAge::new(generation, chosen)),
            files: BTreeMap::new(),
            pillar: pillar.into_iter().collect(),
            undoes: if let Rollback(undoes) = kind { Some(undoes) } else { None },
            stops: Vec::new(),
        };
        recorded.complete(&own, &ages)
    }

    #[test]
    fn a_run_from_before_the_host_got_its_pillar_is_refused() {
        let recorded = run(1, FILES, (7, 1, 30));
        let rollback = |version| Rollback(RevisionAge::new(1, version));

        for (case, chosen, pillar, kind, is_refused) in [
            ("before the environment", (1, 25), None, Operator, true),
            ("before the host's part of it", (1, 25), Some(22), Operator, true),
            ("after its removal", (1, 35), None, Automatic, false),
            ("after the host has lost its part", (1, 35), Some(33), Automatic, false),
            ("another pillarenv", (1, 35), Some(30), Automatic, false),
            ("a rollback", (1, 35), None, rollback(35), false),
            ("a rollback from before a fix", (1, 25), None, rollback(25), true),
            ("a restored cluster", (2, 35), None, Automatic, true),
            ("an operator of a restored cluster", (2, 35), None, Operator, false),
        ] {
            let step = recorded.step_back(&without_pillar(&recorded, chosen, pillar, kind), kind);
            assert_eq!(step.is_some(), is_refused, "{case}");
        }
    }

    #[test]
    fn an_earlier_pillar_is_accepted_after_a_rollback_to_none_but_not_after_a_removal() {
        let recorded = run(1, FILES, (7, 1, 30));
        let earlier = run(1, FILES, (6, 1, 22));

        for (kind, is_refused) in [(Rollback(RevisionAge::new(1, 35)), false), (Operator, true)] {
            let after = recorded.after(&without_pillar(&recorded, (1, 35), None, kind), kind);

            assert_eq!(after.step_back(&earlier, Automatic).is_some(), is_refused, "{kind:?}");
            let restored = without_pillar(&after, (2, 40), None, Automatic);
            assert_eq!(after.step_back(&restored, Automatic), None, "{kind:?}");
        }
    }

    #[test]
    fn the_remedy_depends_on_the_run() {
        let recorded = run(1, FILES, PILLAR);
        for (chosen_in, verb, remedy) in [
            (1, "apply", "start the job or its orchestration again"),
            (1, "apply", "`saltern files promote` if it is staged"),
            (1, "apply_plan", "make a new plan"),
            (2, "apply", "publish the newer revision again and promote it if it is staged"),
        ] {
            let step = recorded.step_back(&run(chosen_in, OLD_FILES, PILLAR), Automatic).unwrap();
            let message = step.describe("app", verb);
            assert!(message.contains("SLS 'app' back from revision 0202"), "{message}");
            assert!(message.contains("of files/base to the older revision 0101"), "{message}");
            assert!(message.contains(remedy), "{message}");
        }
    }
}
