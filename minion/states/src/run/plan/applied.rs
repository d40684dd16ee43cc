//! What was last applied to this host, which tells drift from intended changes. It holds digests
//! only.
//!
//! **Caveats.** It is written at the end of a run. Where it is lost, every change counts as
//! intended.

use super::digest::{Digest, Key};
use super::inputs::Inputs;
use super::{Observed, would_change};
use saltern_modules::Host;
use saltern_sls::compile::State;
use saltern_sls::run::Finished;
use saltern_wire::JobId;
use saltern_wire::plan::Cause;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const FILE: &str = "states.applied";

/// With more resources than this, those outside of the last run are forgotten: names with a date in
/// them never come again.
const RESOURCES_MAX: usize = 20_000;

/// Plans and deployments that are remembered: the newest.
const JOBS_MAX: usize = 256;

/// Requisites under which a state runs only for another one's sake.
const TRIGGERS: [&str; 6] =
    ["onchanges", "onchanges_any", "onfail", "onfail_any", "onfail_all", "prereq"];

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Applied {
    /// By module and name.
    resources: BTreeMap<Digest, Resource>,
    /// The job that applied a plan, or that last deployed a scope.
    jobs: BTreeMap<Digest, JobId>,
}

/// One file, package or service. Several states may manage it.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Resource {
    /// What each asked for when it last succeeded, by its tag.
    states: BTreeMap<Digest, Inputs>,
    /// The content that they left, if it is a file.
    content: Option<Digest>,
}

impl Applied {
    pub(super) fn load(data_dir: &Path) -> Self {
        std::fs::read(data_dir.join(FILE))
            .ok()
            .and_then(|bytes| rmp_serde::from_slice(&bytes).ok())
            .unwrap_or_default()
    }

    /// Returns once it is on the disk that `jid` has taken up `subject`.
    pub(super) fn note_job_durably(data_dir: &Path, subject: Digest, jid: JobId) -> io::Result<()> {
        let mut applied = Self::load(data_dir);
        applied.note_job(subject, jid);
        applied.save(data_dir)?;
        File::open(data_dir)?.sync_all()
    }

    /// Changes the record on the disk. A disk that does not take it stops no run.
    pub(super) fn update(data_dir: &Path, change: impl FnOnce(&mut Self)) {
        let before = Self::load(data_dir);
        let mut after = before.clone();
        change(&mut after);
        if after != before
            && let Err(error) = after.save(data_dir)
        {
            tracing::warn!(%error, "the run is not remembered: plans may show drift as intended");
        }
    }

    pub(super) fn job(&self, subject: Digest) -> Option<JobId> {
        self.jobs.get(&subject).copied()
    }

    pub(super) fn note_job(&mut self, subject: Digest, jid: JobId) {
        let oldest = self.jobs.values().min().copied().filter(|_| self.jobs.len() >= JOBS_MAX);
        self.jobs.retain(|_, held| Some(*held) != oldest);
        self.jobs.insert(subject, jid);
    }

    /// Takes in the states of a real run.
    pub(super) fn note_run<'a>(
        &mut self,
        key: &Key,
        host: &Host,
        states: impl Iterator<Item = (&'a Finished, Observed)>,
    ) {
        let mut by_resource = BTreeMap::<_, Vec<_>>::new();
        states.for_each(|state| {
            by_resource.entry(resource_of(key, &state.0.state)).or_default().push(state)
        });
        if self.resources.len() > RESOURCES_MAX {
            self.resources.retain(|resource, _| by_resource.contains_key(resource));
        }

        for (resource, states) in by_resource {
            self.resources.entry(resource).or_default().note(key, host, &states);
        }
    }

    /// Why a state of a plan would change something, if it would.
    pub(super) fn cause(
        &self,
        key: &Key,
        host: &Host,
        finished: &Finished,
        observed: &Observed,
    ) -> Option<Cause> {
        let Finished { state, report, .. } =
            Some(finished).filter(|finished| would_change(&finished.report))?;
        let has_any = |names: &[&str]| names.iter().any(|name| state.chunk.contains_key(*name));
        if observed.reacted || has_any(&TRIGGERS) {
            return Some(Cause::Triggered);
        }
        let Some(resource) = self.resources.get(&resource_of(key, state)) else {
            return Some(Cause::Intended);
        };

        if resource
            .states
            .get(&key.bytes(state.tag()))
            .is_some_and(|before| before.agree(&observed.inputs))
        {
            let is_recurring = report.may_run && !has_any(&["unless", "creates"]);
            return Some(if is_recurring { Cause::Recurring } else { Cause::Drift });
        }

        let replaces = matches!(state.function.as_str(), "managed" | "serialize")
            && report.changes.get("diff").is_some();
        let overwrites = replaces
            && resource.content.is_some_and(|left| Some(left) != key.file(host, &state.name));
        Some(if overwrites { Cause::IntendedOverDrift } else { Cause::Intended })
    }

    fn save(&self, data_dir: &Path) -> io::Result<()> {
        let fresh = data_dir.join(format!("{FILE}.new"));
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&fresh)?;
        file.write_all(&rmp_serde::to_vec(self).map_err(io::Error::other)?)?;
        file.sync_data()?;
        std::fs::rename(fresh, data_dir.join(FILE))
    }
}

impl Resource {
    fn note(&mut self, key: &Key, host: &Host, states: &[(&Finished, Observed)]) {
        let tags: Vec<Digest> =
            states.iter().map(|(finished, _)| key.bytes(finished.state.tag())).collect();
        for ((Finished { state, report, ran, .. }, observed), tag) in states.iter().zip(&tags) {
            if !ran || report.is_failure() {
                continue;
            }
            if report.has_changes() {
                // What other runs asked of it was overwritten on purpose.
                self.states.retain(|held, _| tags.contains(held));
            }

            let before = self.states.insert(*tag, observed.inputs.clone());
            if state.module == "file"
                && (report.has_changes() || before.as_ref() != Some(&observed.inputs))
            {
                self.content = key.file(host, &state.name);
            }
        }
    }
}

fn resource_of(key: &Key, state: &State) -> Digest {
    key.bytes(format!("{} {}", state.module, state.name))
}
