//! The revisions at which each SLS last succeeded on a host (ADR 127).
//!
//! The minion keeps the record, because `salt-call` is no job, and reports all of it to the
//! masters. The gateway keeps it for a stock minion. A reader must not trust its content.
//!
//! **Invariant.** Each SLS is in at most one run, so applying one SLS says nothing about another.

use crate::JobId;
use crate::fetch::{RevisionAge, Revisions};
use crate::files::{Environment, ObjectId, TreeKind};
use crate::limits::{GOOD_REVISIONS_MAX, GOOD_RUNS_MAX, LAST_GOOD_BYTES_MAX};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of pillar environments up to which a run records all of them. A rollback then also
/// has those that a top file or an `include` has only consulted.
const ALL_PILLAR_ENVIRONMENTS_MAX: usize = 8;

/// The maximum size of [`LastGood::unknown`], in bytes. It is enough for about 500 SLS, and leaves
/// most of the record to the runs.
const UNKNOWN_BYTES_MAX: usize = 32 << 10;

/// The size of an encoded [`UnknownSls`] without its environment and name, in bytes.
const UNKNOWN_SLS_BYTES: usize = 40;

/// The size that a `saltenv` adds to an encoded [`UnknownSls`] besides its name, in bytes.
const SALTENV_BYTES: usize = 10;

/// The last good runs of one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastGood {
    /// The runs, oldest first.
    pub runs: Vec<GoodRun>,
    /// The SLS that the host has at a revision which is not recorded. They lack every revision
    /// until their next good run.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unknown: BTreeSet<UnknownSls>,
}

/// An SLS that has never succeeded, that a run has begun to take back, or whose run a full record
/// has lost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnknownSls {
    /// The environment.
    pub environment: Environment,
    /// The name of the SLS.
    pub name: String,
    /// Whether it came with a highstate, so that it goes when it leaves the top file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_highstate: bool,
    /// The environment to which the call had limited that highstate, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saltenv: Option<Environment>,
}

/// A real run of whole SLS files in which everything has succeeded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GoodRun {
    /// The SLS for which this is still the last good run, by environment.
    pub sls: BTreeMap<Environment, BTreeSet<String>>,
    /// The other SLS that the run has applied, and that later runs have taken over. Repeating this
    /// run may apply them too.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub superseded: BTreeMap<Environment, BTreeSet<String>>,
    /// Whether this is the newest good highstate with its `saltenv`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_highstate: bool,
    /// The environment to which the call has limited the highstate. It is `None` for other runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saltenv: Option<Environment>,
    /// The revisions of the environments of the run's SLS, and of `base` if it exists.
    pub files: BTreeMap<Environment, DatedRevision>,
    /// The revisions of all pillar environments. If there are more than eight, only those that the
    /// run has used, and `base`.
    pub pillar: BTreeMap<Environment, DatedRevision>,
    /// The job that first brought the host to these revisions, or `None` for `salt-call`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// Whether `job` belongs to a rollout, whose change is not good if it stops. The next good run
    /// of another job therefore replaces this one, even at the same commits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_by_rollout: bool,
}

/// A revision with its place in the history of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatedRevision {
    /// The commit id.
    pub commit: ObjectId,
    /// The age that the revision had for the run.
    pub age: RevisionAge,
}

/// A host's complete record, on its way to the masters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastGoodReport {
    /// The record.
    pub record: LastGood,
    /// The version of the stored record that this one replaces. If another one is stored by now,
    /// nothing is written, so a delayed report never replaces a later one. With `None`, the master
    /// only compares the records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u64>,
}

/// A master's response to a [`LastGoodReport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastGoodVerdict {
    /// The version of the stored record, or 0 if there is none.
    pub version: u64,
    /// Whether the stored record equals the reported one.
    pub is_stored: bool,
}

/// The reason why a [`LastGood`] cannot be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLastGood {
    /// The record exceeds a limit.
    #[error(
        "the record of last good revisions exceeds the limit of {GOOD_RUNS_MAX} runs, \
         {GOOD_REVISIONS_MAX} revisions or {LAST_GOOD_BYTES_MAX} bytes; this is a bug in the \
         minion, please report it"
    )]
    Large,
    /// The record contradicts itself.
    #[error(
        "the record of last good revisions repeats an SLS or the highstate, or has a run without \
         SLS or revisions; this is a bug in the minion, please report it"
    )]
    Inconsistent,
}

impl GoodRun {
    /// Describes a run at `revisions` of the `sls`, which are pairs of an environment and a name.
    /// Its pillar came from the environments `used_pillar`. The result is no highstate, and has no
    /// job.
    ///
    /// Returns `None` if none of the SLS comes from a cluster.
    pub fn at(
        revisions: &Revisions,
        sls: impl IntoIterator<Item = (String, String)>,
        used_pillar: &[String],
    ) -> Option<Self> {
        let ages = revisions.ages.as_deref()?;
        let dated = |tree: TreeKind, environment: &Environment| {
            let commit = *revisions.for_tree(tree).get(environment)?;
            let age = ages.of(tree, environment)?;
            Some((environment.clone(), DatedRevision { commit, age }))
        };

        let mut by_environment: BTreeMap<Environment, BTreeSet<String>> = BTreeMap::new();
        for (environment, name) in sls {
            if let Ok(environment) = Environment::new(environment.as_str())
                && dated(TreeKind::Files, &environment).is_some()
                && !name.is_empty()
            {
                by_environment.entry(environment).or_default().insert(name);
            }
        }
        if by_environment.is_empty() {
            return None;
        }

        let base = Environment::base();
        let files = by_environment.keys().chain([&base]);
        let files = files.filter_map(|environment| dated(TreeKind::Files, environment)).collect();

        let is_recorded = |environment: &&Environment| {
            revisions.pillar.len() <= ALL_PILLAR_ENVIRONMENTS_MAX
                || **environment == base
                || used_pillar.iter().any(|used| used == environment.as_str())
        };
        let pillar = revisions.pillar.keys().filter(is_recorded);
        let pillar =
            pillar.filter_map(|environment| dated(TreeKind::Pillar, environment)).collect();

        Some(Self { sls: by_environment, files, pillar, ..Self::default() })
    }

    /// Returns this run as a highstate, which its call has limited to `saltenv` if that is given.
    #[must_use]
    pub fn into_highstate(self, saltenv: Option<&str>) -> Self {
        let saltenv = saltenv.and_then(|name| Environment::new(name).ok());
        Self { is_highstate: true, saltenv, ..self }
    }

    /// Iterates over the environment and the name of each SLS.
    pub fn all_sls(&self) -> impl Iterator<Item = (&Environment, &String)> {
        self.sls
            .iter()
            .flat_map(|(environment, names)| names.iter().map(move |name| (environment, name)))
    }

    /// Returns whether this is the last good run of the SLS `name` of `environment`.
    pub fn has_sls(&self, environment: &Environment, name: &str) -> bool {
        self.sls.get(environment).is_some_and(|names| names.contains(name))
    }

    /// Returns the revision of `environment` in `tree`, if the run has recorded one.
    pub fn revision(&self, tree: TreeKind, environment: &Environment) -> Option<DatedRevision> {
        match tree {
            TreeKind::Files => self.files.get(environment).copied(),
            TreeKind::Pillar => self.pillar.get(environment).copied(),
            TreeKind::Reactor | TreeKind::Binaries => None,
        }
    }

    /// Iterates over the tree, the environment and the commit of each recorded revision.
    pub fn commits(&self) -> impl Iterator<Item = (TreeKind, &Environment, ObjectId)> {
        let trees = [(TreeKind::Files, &self.files), (TreeKind::Pillar, &self.pillar)];
        trees.into_iter().flat_map(|(tree, revisions)| {
            revisions.iter().map(move |(environment, dated)| (tree, environment, dated.commit))
        })
    }

    /// Returns whether this run is a highstate that replaces the SLS which an earlier one, limited
    /// to `saltenv` if that is given, has had from `environment`.
    fn replaces_highstate(&self, saltenv: Option<&Environment>, environment: &Environment) -> bool {
        // A highstate without `saltenv` may not read the top file of every environment.
        let has_read =
            self.saltenv.iter().all(|own| own == environment) && self.sls.contains_key(environment);
        self.is_highstate && (self.saltenv.as_ref() == saltenv || has_read)
    }

    /// Returns whether this run and `next` can be recorded as one.
    fn can_join(&self, next: &Self) -> bool {
        [self, next].iter().all(|run| !run.is_highstate && !run.is_by_rollout)
            && self.has_commits_of(next)
            && next.has_commits_of(self)
    }

    /// Returns the SLS of this run as those of an unknown revision.
    fn to_unknown(&self) -> Vec<UnknownSls> {
        let unknown = self.all_sls().map(|(environment, name)| UnknownSls {
            environment: environment.clone(),
            name: name.clone(),
            is_of_highstate: self.is_highstate,
            saltenv: self.saltenv.clone(),
        });
        unknown.collect()
    }

    /// Returns whether this run has had every commit that `other` has, and the same pillar.
    fn has_commits_of(&self, other: &Self) -> bool {
        self.pillar.len() == other.pillar.len()
            && other.commits().all(|(tree, environment, commit)| {
                self.revision(tree, environment).is_some_and(|own| own.commit == commit)
            })
    }

    /// Returns whether this run has had a newer revision than `other` for the SLS of `environment`,
    /// or a newer pillar. See [`LastGood::begin`] for `used_pillar` and `is_rollback`.
    fn is_ahead_of(
        &self,
        other: &Self,
        environment: &Environment,
        used_pillar: &[String],
        is_rollback: bool,
    ) -> bool {
        let is_newer = |tree: TreeKind, environment: &Environment| {
            let both = self.revision(tree, environment).zip(other.revision(tree, environment));
            both.is_some_and(|(own, other)| own.commit != other.commit && own.age > other.age)
        };
        let has_newer_pillar = |name: &Environment| {
            if is_rollback {
                return !other.pillar.contains_key(name) || is_newer(TreeKind::Pillar, name);
            }
            let is_used = used_pillar.iter().any(|used| used == name.as_str());
            (is_used || *name == Environment::base()) && is_newer(TreeKind::Pillar, name)
        };
        is_newer(TreeKind::Files, environment) || self.pillar.keys().any(has_newer_pillar)
    }
}

impl UnknownSls {
    /// Returns the approximate size of the encoded entry, in bytes.
    fn bytes(&self) -> usize {
        let saltenv = self.saltenv.as_ref().map_or(0, |name| SALTENV_BYTES + name.as_str().len());
        UNKNOWN_SLS_BYTES + self.environment.as_str().len() + self.name.len() + saltenv
    }
}

impl LastGood {
    /// Adds a good `run`, unless the record already has its SLS at the same commits.
    ///
    /// A highstate replaces the earlier one, so that an SLS which has left the top file no longer
    /// counts. With a `saltenv`, it does so only for that environment. If the record gets too
    /// large, the SLS of its oldest other runs become unknown.
    pub fn merge(&mut self, run: GoodRun) {
        self.unknown.retain(|UnknownSls { environment, name, is_of_highstate, saltenv }| {
            let is_replaced =
                *is_of_highstate && run.replaces_highstate(saltenv.as_ref(), environment);
            !is_replaced && !run.has_sls(environment, name)
        });
        if self.contains(&run) {
            return;
        }

        self.supersede(&run, |_, _| true);
        if run.is_highstate {
            self.drop_replaced_highstates(&run);
        }

        // A run that can never be stored must not displace the others.
        let alone = Self { runs: vec![run], ..Self::default() };
        if alone.check().is_ok() {
            self.runs.extend(alone.runs);
        } else {
            self.add_unknown(alone.runs.iter().flat_map(GoodRun::to_unknown).collect());
        }
        self.shrink();
    }

    /// Notes that `run` is about to start. Marks those of its SLS as unknown that have no good run,
    /// or that it takes back to an older revision or an older pillar. They stay unknown if `run`
    /// fails, so that a good run of another SLS does not give the host their revision.
    ///
    /// Of the pillar, only `base` and the environments `used_pillar` count. If the run
    /// `is_rollback`, all of them count, even those that it lacks, because it may return to a time
    /// before the host used them.
    pub fn begin(&mut self, run: &GoodRun, used_pillar: &[String], is_rollback: bool) {
        let listed: BTreeSet<(&Environment, &String)> =
            self.unknown.iter().map(|sls| (&sls.environment, &sls.name)).collect();
        let mut new = run.to_unknown();
        new.retain(|sls| {
            !self.has_good_run(&sls.environment, &sls.name)
                && !listed.contains(&(&sls.environment, &sls.name))
        });

        let taken_back = self.supersede(run, |earlier, environment| {
            earlier.is_ahead_of(run, environment, used_pillar, is_rollback)
        });
        self.add_unknown(taken_back);
        self.add_unknown(new);
        self.shrink();
    }

    /// Marks the `undone` SLS, which are pairs of an environment and a name, as unknown.
    pub fn forget(&mut self, undone: &BTreeSet<(String, String)>) {
        let mut run = GoodRun::default();
        for (environment, name) in undone {
            if let Ok(environment) = Environment::new(environment.as_str()) {
                run.sls.entry(environment).or_default().insert(name.clone());
            }
        }

        let taken_back = self.supersede(&run, |_, _| true);
        self.add_unknown(taken_back);
        self.shrink();
    }

    /// Takes the `undone` run out of the record, as if it had failed. `former` is the record from
    /// before that run, or as [`Self::begin`] has left it if some of its changes stay.
    ///
    /// Later runs at other revisions stay. Those of their SLS that the undo has `changed` become
    /// unknown, unless they are back at their former revisions.
    pub fn withdraw(
        &mut self,
        undone: &GoodRun,
        former: &Self,
        changed: &BTreeSet<(String, String)>,
    ) {
        let mut later = std::mem::replace(self, former.clone());
        let mut listed = Vec::from_iter(later.runs.iter().flat_map(GoodRun::to_unknown));
        listed.extend(later.unknown.iter().cloned());
        let mut lost = BTreeSet::from_iter(
            later.unknown.iter().map(|sls| (sls.environment.to_string(), sls.name.clone())),
        );

        later.supersede(undone, |run, _| run.has_commits_of(undone));
        for run in later.runs {
            // The rest of a highstate must not replace the former one.
            let plain = GoodRun { is_highstate: false, saltenv: None, ..run.clone() };
            if former.contains(&plain) {
                continue;
            }

            for (environment, name) in run.all_sls() {
                let is_as_before = former.runs.iter().any(|earlier| {
                    earlier.has_sls(environment, name) && earlier.has_commits_of(&run)
                });
                let sls = (environment.to_string(), name.clone());
                if changed.contains(&sls) && !is_as_before {
                    lost.insert(sls);
                }
            }
            self.merge(if run.has_commits_of(undone) { plain } else { run });
        }
        self.forget(&lost);

        // No SLS may vanish from the record.
        listed.retain(|UnknownSls { environment, name, .. }| {
            let is_same = |sls: &UnknownSls| sls.environment == *environment && sls.name == *name;
            !self.has_good_run(environment, name) && !self.unknown.iter().any(is_same)
        });
        self.add_unknown(listed);
        self.shrink();
    }

    /// Does the work of [`Self::withdraw`] if no later run has changed the host. Later runs of the
    /// `undone` SLS have then only confirmed what is now undone, so only those of other SLS stay.
    pub fn withdraw_last_change(&mut self, undone: &GoodRun, former: &Self) {
        let mut later = std::mem::replace(self, former.clone());
        later.supersede(undone, |_, _| true);
        for run in later.runs {
            // The rest of a highstate must not replace the former one.
            let plain = GoodRun { is_highstate: false, saltenv: None, ..run.clone() };
            let is_rest = run.superseded.iter().any(|(environment, names)| {
                names.iter().any(|name| undone.has_sls(environment, name))
            });
            if !former.contains(&plain) {
                self.merge(if is_rest { plain } else { run });
            }
        }

        let mut unknown = Vec::from_iter(later.unknown);
        unknown.retain(|UnknownSls { environment, name, .. }| {
            let is_same = |sls: &UnknownSls| sls.environment == *environment && sls.name == *name;
            !undone.has_sls(environment, name)
                && !self.has_good_run(environment, name)
                && !self.unknown.iter().any(is_same)
        });
        self.add_unknown(unknown);
        self.shrink();
    }

    /// Returns whether the SLS `name` of `environment` has a recorded run.
    pub fn has_good_run(&self, environment: &Environment, name: &str) -> bool {
        self.runs.iter().any(|run| run.has_sls(environment, name))
    }

    /// Fails if the record exceeds a limit or contradicts itself.
    pub fn check(&self) -> Result<(), InvalidLastGood> {
        if self.is_too_large() {
            return Err(InvalidLastGood::Large);
        }

        let mut seen = BTreeSet::new();
        let repeats_sls = self.runs.iter().flat_map(GoodRun::all_sls).any(|sls| !seen.insert(sls));
        let mut saltenvs = BTreeSet::new();
        let repeats_highstate =
            self.runs.iter().any(|run| run.is_highstate && !saltenvs.insert(&run.saltenv));
        let is_complete = |run: &GoodRun| {
            !run.sls.is_empty()
                && run.sls.iter().all(|(environment, names)| {
                    !names.is_empty() && run.files.contains_key(environment)
                })
        };
        if repeats_sls || repeats_highstate || !self.runs.iter().all(is_complete) {
            return Err(InvalidLastGood::Inconsistent);
        }
        Ok(())
    }

    /// Returns whether the record already says everything that the good `run` would.
    fn contains(&self, run: &GoodRun) -> bool {
        let is_same = |earlier: &&GoodRun| {
            earlier.has_commits_of(run) && (!earlier.is_by_rollout || earlier.job == run.job)
        };
        let same: Vec<&GoodRun> = self.runs.iter().filter(is_same).collect();
        if run.is_highstate {
            return same.iter().any(|earlier| {
                earlier.is_highstate
                    && earlier.sls == run.sls
                    && (earlier.saltenv.is_none() || earlier.saltenv == run.saltenv)
            });
        }
        run.all_sls().all(|(environment, name)| {
            same.iter().any(|earlier| earlier.has_sls(environment, name))
        })
    }

    /// Takes the SLS of `run` from each recorded run and environment for which `is_outdated`
    /// returns true, and returns them. Drops the runs that have no SLS left.
    fn supersede(
        &mut self,
        run: &GoodRun,
        is_outdated: impl Fn(&GoodRun, &Environment) -> bool,
    ) -> Vec<UnknownSls> {
        let mut taken = Vec::new();
        for earlier in &mut self.runs {
            for (environment, name) in run.all_sls() {
                if !earlier.has_sls(environment, name) || !is_outdated(earlier, environment) {
                    continue;
                }

                earlier.sls.entry(environment.clone()).or_default().remove(name);
                earlier.superseded.entry(environment.clone()).or_default().insert(name.clone());
                taken.push(UnknownSls {
                    environment: environment.clone(),
                    name: name.clone(),
                    is_of_highstate: earlier.is_highstate,
                    saltenv: earlier.saltenv.clone(),
                });
            }
            earlier.sls.retain(|_, names| !names.is_empty());
        }
        self.runs.retain(|earlier| !earlier.sls.is_empty());
        taken
    }

    /// Drops the SLS of earlier highstates that the highstate `run` would have applied if they were
    /// still in the top file.
    fn drop_replaced_highstates(&mut self, run: &GoodRun) {
        for earlier in self.runs.iter_mut().filter(|earlier| earlier.is_highstate) {
            let saltenv = earlier.saltenv.as_ref();
            earlier.sls.retain(|environment, _| !run.replaces_highstate(saltenv, environment));
        }
        self.runs.retain(|earlier| !earlier.sls.is_empty());
    }

    /// Adds those of `added` to the unknown SLS for which there is room.
    fn add_unknown(&mut self, added: Vec<UnknownSls>) {
        let mut bytes: usize = self.unknown.iter().map(UnknownSls::bytes).sum();
        for sls in added {
            if bytes + sls.bytes() <= UNKNOWN_BYTES_MAX {
                bytes += sls.bytes();
                self.unknown.insert(sls);
            }
        }
    }

    /// Joins or drops runs until the record is within its limits. The highstates and the newest run
    /// go last.
    fn shrink(&mut self) {
        while !self.runs.is_empty() && self.is_too_large() {
            if self.join_neighbours() {
                continue;
            }

            let earlier = self.runs.iter().enumerate().take(self.runs.len() - 1);
            let oldest = earlier.min_by_key(|(_, run)| (run.is_highstate, run.saltenv.is_none()));
            let position = oldest.map_or(0, |(position, _)| position);
            let dropped = self.runs.remove(position);
            self.add_unknown(dropped.to_unknown());
        }
    }

    /// Joins two consecutive runs at the same commits, and returns whether there were any. Other
    /// runs cannot be joined, because a rollback depends on the order.
    fn join_neighbours(&mut self) -> bool {
        let mut pairs = self.runs.iter().zip(self.runs.iter().skip(1));
        let Some(position) = pairs.position(|(run, next)| run.can_join(next)) else { return false };

        let next = self.runs.remove(position + 1);
        if let Some(run) = self.runs.get_mut(position) {
            for (own, added) in [(&mut run.sls, next.sls), (&mut run.superseded, next.superseded)] {
                for (environment, names) in added {
                    own.entry(environment).or_default().extend(names);
                }
            }
        }
        true
    }

    /// Returns the size of the record in its encoded form, in bytes.
    pub fn bytes(&self) -> usize {
        crate::encode(self).len()
    }

    fn is_too_large(&self) -> bool {
        self.runs.len() > GOOD_RUNS_MAX
            || self.runs.iter().flat_map(GoodRun::commits).count() > GOOD_REVISIONS_MAX
            || self.bytes() > LAST_GOOD_BYTES_MAX
    }
}

impl crate::codec::Encoded for LastGood {
    const KIND: u8 = 235;
}

#[cfg(test)]
saltern_formats::fixtures!(crate::codec, "wire-last-good" => LastGood);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fetch::RevisionAges;
    use crate::{ClusterId, LogicalTime};

    fn dated(number: u8) -> BTreeMap<Environment, DatedRevision> {
        let age = RevisionAge::new(1, number.into());
        [(Environment::base(), DatedRevision { commit: ObjectId([number; 20]), age })].into()
    }

    /// Parses a list such as `app,dev:db`.
    fn sls(names: &str) -> BTreeMap<Environment, BTreeSet<String>> {
        let mut all: BTreeMap<Environment, BTreeSet<String>> = BTreeMap::new();
        for name in names.split_terminator(',') {
            let (environment, name) = name.split_once(':').unwrap_or(("base", name));
            all.entry(Environment::new(environment).unwrap()).or_default().insert(name.to_owned());
        }
        all
    }

    /// Returns a run of the SLS in `names` at the revisions with these numbers. The names after a
    /// `/` are the superseded ones.
    fn run(names: &str, files: u8, pillar: u8) -> GoodRun {
        let (names, superseded) = names.split_once('/').unwrap_or((names, ""));
        let mut files = dated(files);
        files.insert(Environment::new("dev").unwrap(), files[&Environment::base()]);
        GoodRun {
            sls: sls(names),
            superseded: sls(superseded),
            files,
            pillar: dated(pillar),
            ..GoodRun::default()
        }
    }

    fn unknown(record: &LastGood) -> Vec<&str> {
        record.unknown.iter().map(|sls| sls.name.as_str()).collect()
    }

    fn highstate(names: &str, files: u8, pillar: u8) -> GoodRun {
        GoodRun { is_highstate: true, ..run(names, files, pillar) }
    }

    fn merged(runs: impl IntoIterator<Item = GoodRun>) -> LastGood {
        let mut record = LastGood::default();
        for run in runs {
            record.merge(run);
            record.check().unwrap();
        }
        record
    }

    #[test]
    fn a_run_takes_only_its_own_sls_from_earlier_runs() {
        let record = merged([highstate("app,db", 1, 1), run("motd", 1, 1), run("app,motd", 2, 1)]);

        assert_eq!(record.runs, [highstate("db/app", 1, 1), run("app,motd", 2, 1)]);
    }

    #[test]
    fn a_highstate_drops_the_sls_that_have_left_the_top_file() {
        let record =
            merged([highstate("app,old", 1, 1), run("motd", 1, 1), highstate("app", 2, 1)]);

        assert_eq!(record.runs, [run("motd", 1, 1), highstate("app", 2, 1)]);
    }

    #[test]
    fn a_run_at_the_recorded_commits_changes_nothing() {
        let record = merged([highstate("app,db", 1, 1), run("motd", 1, 1)]);
        let job = Some(JobId::mint(LogicalTime::ZERO, 1));

        for (repeated, is_new) in [
            (highstate("app,db", 1, 1), false),
            (run("app,motd", 1, 1), false),
            (run("app", 1, 2), true),
            (highstate("app", 1, 1), true),
        ] {
            let mut after = record.clone();
            after.merge(GoodRun { job, ..repeated.clone() });
            assert_eq!(after != record, is_new, "{repeated:?}");
        }
    }

    #[test]
    fn only_a_run_that_goes_back_removes_its_sls_in_advance() {
        for (next, left) in [
            (run("app", 6, 5), "app,db"),
            (run("app", 5, 5), "app,db"),
            (run("app", 4, 5), "db/app"),
            (run("app", 6, 4), "db/app"),
        ] {
            let mut record = merged([run("app,db", 5, 5)]);
            record.begin(&next, &[], false);
            assert_eq!(record.runs, [run(left, 5, 5)], "{next:?}");
        }
    }

    /// Returns a run of `app` at the files 5, and at this revision of the pillar `dev`, if any.
    fn with_dev_pillar(number: Option<u8>) -> GoodRun {
        let mut run = run("app", 5, 5);
        if let Some(number) = number {
            let revision = dated(number)[&Environment::base()];
            run.pillar.insert(Environment::new("dev").unwrap(), revision);
        }
        run
    }

    #[test]
    fn an_older_pillar_that_the_host_does_not_use_leaves_its_good_run() {
        for (used, is_kept) in [("prod", true), ("dev", false)] {
            let mut record = merged([with_dev_pillar(Some(2))]);

            record.begin(&with_dev_pillar(Some(1)), &[used.to_owned()], false);

            assert_eq!(record.has_good_run(&Environment::base(), "app"), is_kept, "{used}");
        }
    }

    #[test]
    fn a_rollback_to_before_the_host_used_a_pillar_environment_takes_it_back() {
        for (dev, is_rollback, is_kept) in [
            (None, true, false),
            (Some(1), true, false),
            (Some(2), true, true),
            (None, false, true),
        ] {
            let mut record = merged([with_dev_pillar(Some(2))]);

            record.begin(&with_dev_pillar(dev), &[], is_rollback);

            assert_eq!(record.unknown.is_empty(), is_kept, "{dev:?} {is_rollback}");
        }
    }

    #[test]
    fn a_highstate_keeps_the_unknown_sls_of_an_environment_that_it_has_not_read() {
        let of_dev = |names: &str| run(names, 1, 1).into_highstate(Some("dev"));

        for (failed, good, is_kept) in [
            (of_dev("dev:db"), highstate("app", 2, 1), true),
            (of_dev("dev:db"), highstate("app,dev:x", 2, 1), false),
            (of_dev("dev:db"), of_dev("dev:x"), false),
            (highstate("dev:db", 1, 1), highstate("app", 2, 1), false),
            (highstate("db", 1, 1), of_dev("app,dev:x"), true),
        ] {
            let mut record = LastGood::default();
            record.begin(&failed, &[], false);

            record.merge(good.clone());

            assert_eq!(unknown(&record) == ["db"], is_kept, "{failed:?} {good:?}");
        }
    }

    #[test]
    fn a_full_record_loses_its_oldest_run_but_not_the_highstate() {
        let others = (0..).take(GOOD_RUNS_MAX).map(|number| run(&format!("{number}"), number, 1));
        let huge = run(&format!("app2,{}", "x".repeat(LAST_GOOD_BYTES_MAX)), 2, 1);

        let record = merged([highstate("app", 1, 1)].into_iter().chain(others).chain([huge]));

        assert_eq!(record.runs.len(), GOOD_RUNS_MAX);
        assert_eq!(record.runs[..2], [highstate("app", 1, 1), run("1", 1, 1)]);
        assert_eq!(unknown(&record), ["0", "app2"]);
    }

    #[test]
    fn a_full_record_joins_consecutive_runs_at_the_same_commits() {
        let others = (0..GOOD_RUNS_MAX - 1).map(|number| run(&number.to_string(), 1, 1));

        let record = merged([run("a", 1, 1), run("b", 2, 1)].into_iter().chain(others));

        assert_eq!(record.runs[..3], [run("a", 1, 1), run("b", 2, 1), run("0,1", 1, 1)]);
        assert!(record.unknown.is_empty());
    }

    #[test]
    fn an_sls_that_was_taken_back_is_unknown_until_it_succeeds_or_leaves_the_top_file() {
        let mut record = merged([highstate("app,old", 5, 5), run("db", 5, 5)]);

        record.begin(&run("app,db,old", 4, 5), &[], false);
        assert_eq!(unknown(&record), ["app", "db", "old"]);
        record.merge(highstate("app", 6, 5));
        assert_eq!(unknown(&record), ["db"]);
        record.merge(run("db", 6, 5));
        assert!(record.unknown.is_empty());
    }

    #[test]
    fn an_sls_that_has_never_succeeded_is_unknown_until_it_does_or_leaves_the_top_file() {
        let mut record = merged([run("db", 1, 1)]);

        record.begin(&highstate("db,old", 2, 1), &[], false);
        record.begin(&run("app,old", 2, 1), &[], false);
        record.merge(run("motd", 2, 1));
        assert_eq!(unknown(&record), ["app", "old"]);
        record.merge(highstate("db", 3, 1));
        assert_eq!(unknown(&record), ["app"]);
        record.merge(run("app", 3, 1));
        assert!(record.unknown.is_empty());
    }

    #[test]
    fn an_undone_run_gives_way_to_the_former_runs_but_not_to_later_ones() {
        let good = highstate("app,db", 1, 1);
        let bad = highstate("app,db", 2, 1);
        let changed = BTreeSet::from([("base".to_owned(), "app".to_owned())]);

        for (later, left, left_unknown) in [
            (None, vec![good.clone()], ""),
            (Some(run("motd", 2, 1)), vec![good.clone(), run("motd", 2, 1)], ""),
            (Some(good.clone()), vec![good.clone()], ""),
            (Some(run("db", 3, 1)), vec![highstate("app/db", 1, 1), run("db", 3, 1)], ""),
            (Some(highstate("app,db", 3, 1)), vec![highstate("db/app", 3, 1)], "app"),
        ] {
            let former = merged([good.clone()]);
            let mut record = merged([good.clone(), bad.clone()].into_iter().chain(later.clone()));

            record.withdraw(&bad, &former, &changed);

            record.check().unwrap();
            assert_eq!(record.runs, left, "{later:?}");
            assert_eq!(unknown(&record).join(","), left_unknown, "{later:?}");
        }
    }

    #[test]
    fn the_undo_of_the_last_change_keeps_the_later_runs_of_other_sls() {
        let good = highstate("app,db", 1, 1);
        let bad = run("app", 2, 1);

        for (later, left) in [
            (run("app", 3, 1), vec![good.clone()]),
            (run("motd", 3, 1), vec![good.clone(), run("motd", 3, 1)]),
            (highstate("app,db", 3, 1), vec![highstate("app/db", 1, 1), run("db/app", 3, 1)]),
        ] {
            let mut record = merged([good.clone(), bad.clone(), later.clone()]);

            record.withdraw_last_change(&bad, &merged([good.clone()]));

            record.check().unwrap();
            assert_eq!(record.runs, left, "{later:?}");
        }
    }

    #[test]
    fn the_unknown_sls_are_bounded() {
        let names: Vec<String> = (0..5000).map(|number| format!("sls{number}")).collect();
        let mut record = merged([run(&names.join(","), 5, 5)]);

        record.begin(&run(&names.join(","), 4, 5), &[], false);

        assert!(!record.unknown.is_empty() && record.bytes() <= UNKNOWN_BYTES_MAX);
    }

    #[test]
    fn a_highstate_with_a_saltenv_replaces_only_the_sls_of_that_environment() {
        let of_dev = |names: &str, files: u8| run(names, files, 1).into_highstate(Some("dev"));

        let mut record = merged([highstate("app,dev:db,dev:old", 1, 1), of_dev("dev:db,dev:x", 2)]);
        assert_eq!(record.runs, [highstate("app/dev:db", 1, 1), of_dev("dev:db,dev:x", 2)]);

        record.merge(highstate("app", 3, 1));
        assert_eq!(record.runs, [of_dev("dev:db,dev:x", 2), highstate("app", 3, 1)]);
        record.merge(highstate("app,dev:db", 4, 1));
        assert_eq!(record.runs, [highstate("app,dev:db", 4, 1)]);
    }

    #[test]
    fn only_the_run_of_a_rollout_gives_way_to_another_job_at_the_same_commits() {
        let by_job = |number, is_by_rollout| GoodRun {
            job: Some(JobId::mint(LogicalTime::ZERO, number)),
            is_by_rollout,
            ..highstate("app", 9, 1)
        };

        let record = merged([by_job(1, true), by_job(2, false), by_job(3, false), by_job(4, true)]);

        assert_eq!(record.runs, [by_job(2, false)]);
        assert_eq!(merged([by_job(1, true), by_job(2, true)]).runs, [by_job(2, true)]);
    }

    #[test]
    fn a_record_that_contradicts_itself_is_invalid() {
        for runs in [
            vec![run("app", 1, 1), run("app", 2, 1)],
            vec![highstate("app", 1, 1), highstate("db", 1, 1)],
            vec![GoodRun { files: BTreeMap::new(), ..run("app", 1, 1) }],
        ] {
            let record = LastGood { runs, ..LastGood::default() };
            assert_eq!(record.check(), Err(InvalidLastGood::Inconsistent));
        }
    }

    #[test]
    fn of_many_environments_a_run_records_base_and_those_that_it_has_used() {
        let names = ["base", "a", "b", "c", "d", "e", "f", "g", "h"];
        let names = names.map(|name| Environment::new(name).unwrap());
        let commits: BTreeMap<_, _> = names.clone().map(|name| (name, ObjectId([1; 20]))).into();
        let ages: BTreeMap<_, _> = names.map(|name| (name, RevisionAge::new(1, 1))).into();
        let mut revisions = Revisions {
            files: commits.clone(),
            pillar: commits,
            ages: Some(Box::new(RevisionAges {
                founding_cluster: ClusterId::from_bytes([1; 16]),
                generation: 1,
                files: ages.clone(),
                pillar: ages,
                undoes: None,
                stops: Vec::new(),
                chosen_after: None,
            })),
            ..Revisions::default()
        };
        let recorded = |revisions: &Revisions| {
            let sls = [("a".to_owned(), "app".to_owned())];
            let run = GoodRun::at(revisions, sls, &["b".to_owned()]).unwrap();
            let names: Vec<_> = run.commits().map(|(_, name, _)| name.to_string()).collect();
            names.join(" ")
        };

        assert_eq!(recorded(&revisions), "a base b base");
        revisions.pillar.pop_last();
        assert_eq!(recorded(&revisions), "a base a b base c d e f g");
    }
}
