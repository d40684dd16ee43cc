//! The record of the states that were last applied to this host.
//!
//! Plans use the record to tell drift from intended changes. If a state has the same inputs as last
//! time but would change something, the host has drifted. The record holds only digests, revisions,
//! and the names of the managed files, packages and services, from which plans find leftovers.
//!
//! **Caveats.** The record is written at the end of a run. If it is lost, every change counts as
//! intended, and the next run may use any revision.

use super::backwards::SlsUse;
use super::digest::{Digest, DigestKey};
use super::inputs::Inputs;
use super::leftovers::ManagedResources;
use super::{StateObservation, would_change};
use saltern_modules::Host;
use saltern_sls::compile::State;
use saltern_sls::run::FinishedState;
use saltern_system::disk::SystemDisk;
use saltern_wire::conditions::TRIGGER_REQUISITES;
use saltern_wire::io::Disk;
use saltern_wire::plan::ChangeCause;
use saltern_wire::{Decoder, JobId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The name of the record's file in the data directory.
const FILE: &str = "states.applied";

/// The number of recorded resources above which all resources outside the latest run are forgotten.
/// Without a limit, names that contain a date would accumulate forever.
const RESOURCES_MAX: usize = 20_000;

/// The maximum number of recorded plan and deployment jobs. The oldest job is dropped first.
const JOBS_MAX: usize = 256;

/// The record of the states, plans and deployments that were applied to this host.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AppliedRecord {
    /// The managed resources, by the digest of their state module and name.
    resources: BTreeMap<Digest, Resource>,
    /// The ID of the job that began or finished applying a plan, or that last deployed a set of
    /// states. The map key is a digest of `begun <plan>`, of `done <plan>` or of the deployment's
    /// scope.
    jobs: BTreeMap<Digest, OrderedJob>,
    /// The resources that become leftovers when the state tree no longer mentions them.
    pub(super) managed: ManagedResources,
    /// The revisions at which each SLS was last applied, by the digest of its environment and name.
    pub(super) sls_uses: BTreeMap<Digest, SlsUse>,
}

/// A job's place in the order of jobs. Job ids can be compared only within one generation, because
/// a restored cluster may have an earlier time than the former one.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OrderedJob {
    /// The generation of the cluster in which the job was opened.
    pub(super) generation: u64,
    pub(super) jid: JobId,
}

impl OrderedJob {
    /// Returns whether this job is known to have been opened after `other`.
    pub(super) fn is_newer_than(self, other: Self) -> bool {
        self.generation == other.generation && self.jid > other.jid
    }
}

/// The record of one managed resource, such as a file, package or service. Several states may
/// manage the same resource.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Resource {
    /// The inputs that each state had when it last succeeded, by the digest of the state's tag.
    states: BTreeMap<Digest, Inputs>,
    /// The digest of the content that the states left behind, if the resource is a file.
    content: Option<Digest>,
}

/// The records of some resources before a run. A resource that was never applied has none.
type FormerResources = BTreeMap<Digest, Option<Resource>>;

impl AppliedRecord {
    /// Reads the record from `data_dir`. Returns an empty record if the file is missing or
    /// unreadable.
    pub(super) fn load(data_dir: &Path) -> Self {
        std::fs::read(data_dir.join(FILE))
            .ok()
            .and_then(|bytes| Decoder::RECORD.msgpack(&bytes).ok())
            .unwrap_or_default()
    }

    /// Records `job` as the job for `subject`, a digest that stands for an event such as the start
    /// of a plan. Returns only once the record has been synced to disk.
    pub(super) fn record_job_durably(
        data_dir: &Path,
        subject: Digest,
        job: OrderedJob,
    ) -> io::Result<()> {
        Self::update_durably(data_dir, |applied| applied.record_job(subject, job))
    }

    /// Applies `change` to the record, and returns only once it has been synced to disk.
    pub(super) fn update_durably(
        data_dir: &Path,
        change: impl FnOnce(&mut Self),
    ) -> io::Result<()> {
        let mut applied = Self::load(data_dir);
        change(&mut applied);
        applied.save(data_dir)
    }

    /// Applies `change` to the record on disk. A write error is only logged, so that it does not
    /// fail the run.
    pub(super) fn update(data_dir: &Path, change: impl FnOnce(&mut Self)) {
        let before = Self::load(data_dir);
        let mut after = before.clone();
        change(&mut after);
        if after != before
            && let Err(error) = after.save(data_dir)
        {
            tracing::warn!(%error, "cannot record this state run, so later plans may report drift \
                                    as an intended change; check that the data directory is \
                                    writable");
        }
    }

    /// Returns the job recorded for `subject`, a digest that stands for the start of a plan, its
    /// completion, or the deployment of one set of states.
    pub(super) fn job(&self, subject: Digest) -> Option<OrderedJob> {
        self.jobs.get(&subject).copied()
    }

    /// Records `job` as the job for `subject`. Drops the oldest job first if the record is full.
    pub(super) fn record_job(&mut self, subject: Digest, job: OrderedJob) {
        if self.jobs.len() >= JOBS_MAX {
            let age =
                |recorded: &&OrderedJob| (recorded.generation == job.generation, recorded.jid);
            let oldest = self.jobs.values().min_by_key(age).copied();
            self.jobs.retain(|_, recorded| Some(*recorded) != oldest);
        }
        self.jobs.insert(subject, job);
    }

    /// Saves the records of `resources` for [`restore_applied`], beside the undo journal in
    /// `journal_dir`. A write error is only logged.
    pub(super) fn save_for_undo(&self, journal_dir: &Path, resources: &[Digest]) {
        // The part of the run before a reboot has already changed the records of its resources.
        let mut former = load_former(journal_dir);
        for digest in resources {
            former.entry(*digest).or_insert_with(|| self.resources.get(digest).cloned());
        }

        let content = rmp_serde::to_vec(&former).map_err(io::Error::other);
        if let Err(error) =
            content.and_then(|bytes| SystemDisk.replace(&journal_dir.join(FILE), &bytes))
        {
            tracing::warn!(%error, "cannot complete the undo journal, so a plan after an undo may \
                                    report drift; check that the data directory is writable");
        }
    }

    /// Updates the record with the finished states of a real run (not a dry run).
    pub(super) fn record_run<'a>(
        &mut self,
        key: &DigestKey,
        host: &Host,
        states: impl Iterator<Item = (&'a FinishedState, StateObservation)>,
    ) {
        let mut by_resource = BTreeMap::<_, Vec<_>>::new();
        for (finished, observed) in states {
            let resource = resource_of(key, &finished.state);
            by_resource.entry(resource).or_default().push((finished, observed));
        }

        if self.resources.len() > RESOURCES_MAX {
            self.resources.retain(|resource, _| by_resource.contains_key(resource));
        }

        for (resource, states) in by_resource {
            self.resources.entry(resource).or_default().record(key, host, &states);
        }
    }

    /// Classifies the change that a state in a plan (a saved dry run) would make. It is drift if
    /// the host has changed since the last real run, and intended if the state's inputs have.
    /// Returns `None` if the state would change nothing.
    pub(super) fn cause(
        &self,
        key: &DigestKey,
        host: &Host,
        finished: &FinishedState,
        observed: &StateObservation,
    ) -> Option<ChangeCause> {
        let FinishedState { state, report, .. } = finished;
        if finished.was_owed && !report.is_failure() {
            return Some(ChangeCause::Owed);
        }
        if !would_change(report) {
            return None;
        }

        let has_any = |names: &[&str]| names.iter().any(|name| state.chunk.contains_key(*name));
        if observed.reacted || has_any(&TRIGGER_REQUISITES) {
            return Some(ChangeCause::Triggered);
        }

        // A resource that was never applied here cannot have drifted.
        let Some(resource) = self.resources.get(&resource_of(key, state)) else {
            return Some(ChangeCause::Intended);
        };

        // The inputs are the same as last time. So the host has drifted, unless the state is an
        // unconditional command that runs every time.
        if resource
            .states
            .get(&key.digest_bytes(state.tag()))
            .is_some_and(|before| before.is_compatible_with(&observed.inputs))
        {
            let is_recurring = report.may_run && !has_any(&["unless", "creates"]);
            return Some(if is_recurring { ChangeCause::Recurring } else { ChangeCause::Drift });
        }

        // The inputs have changed. Check whether the change also overwrites a file that was edited
        // since the last run.
        let replaces = matches!(state.function.as_str(), "managed" | "serialize")
            && report.changes.get("diff").is_some();
        let overwrites = replaces
            && resource.content.is_some_and(|last_applied| {
                Some(last_applied) != key.digest_file(host, &state.name)
            });
        Some(if overwrites { ChangeCause::IntendedOverDrift } else { ChangeCause::Intended })
    }

    /// Replaces the record's file atomically and durably.
    fn save(&self, data_dir: &Path) -> io::Result<()> {
        let content = rmp_serde::to_vec(self).map_err(io::Error::other)?;
        SystemDisk.replace(&data_dir.join(FILE), &content)
    }
}

impl Resource {
    /// Records the inputs of those `states` that ran and succeeded. `states` are all states of one
    /// run that manage this resource.
    fn record(
        &mut self,
        key: &DigestKey,
        host: &Host,
        states: &[(&FinishedState, StateObservation)],
    ) {
        let tags: Vec<Digest> =
            states.iter().map(|(finished, _)| key.digest_bytes(finished.state.tag())).collect();
        for ((FinishedState { state, report, ran, .. }, observed), tag) in states.iter().zip(&tags)
        {
            if !ran || report.is_failure() {
                continue;
            }
            if report.has_changes() {
                // This run deliberately overwrote the work of states from other runs, so forget
                // those states.
                self.states.retain(|recorded, _| tags.contains(recorded));
            }

            let previous_inputs = self.states.insert(*tag, observed.inputs.clone());
            if state.module == "file"
                && (report.has_changes() || previous_inputs.as_ref() != Some(&observed.inputs))
            {
                self.content = key.digest_file(host, &state.name);
            }
        }
    }
}

/// Gives the `resources` that an undo has restored the records that they had before the run whose
/// undo journal is in `journal_dir`. The next plan then shows that run's changes as intended, and
/// still finds drift. The plan with `done_key` no longer counts as completely applied.
pub(in crate::run) fn restore_applied(
    data_dir: &Path,
    journal_dir: &Path,
    resources: impl Iterator<Item = Digest>,
    done_key: Option<Digest>,
) {
    let former = load_former(journal_dir);
    AppliedRecord::update(data_dir, |applied| {
        for digest in resources {
            match former.get(&digest) {
                Some(Some(resource)) => drop(applied.resources.insert(digest, resource.clone())),
                Some(None) => drop(applied.resources.remove(&digest)),
                None => {}
            }
        }
        applied.jobs.retain(|subject, _| Some(*subject) != done_key);
    });
}

/// Returns the records that were saved beside the undo journal in `journal_dir`. There are none
/// until the run changes the record of applied states.
fn load_former(journal_dir: &Path) -> FormerResources {
    let bytes = std::fs::read(journal_dir.join(FILE)).unwrap_or_default();
    Decoder::RECORD.msgpack(&bytes).unwrap_or_default()
}

/// Returns the digest that identifies the resource that `state` manages.
pub(in crate::run) fn resource_of(key: &DigestKey, state: &State) -> Digest {
    key.digest_bytes(format!("{} {}", state.module, state.name))
}
