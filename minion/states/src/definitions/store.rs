//! Keeps the minion's schedules and beacons in its data directory, and publishes them to the parts
//! of the agent that run them.

use super::ignored;
use super::resolve::{self, Problem};
use super::sources::{Kind, Sources, put};
use super::{Beacons, Schedules, sealed};
use crate::secrets::KnownSecrets;
use saltern_modules::FunctionError;
use saltern_modules::dir::{DataDirError, MinionDataDir};
use saltern_wire::io::Entropy;
use saltern_wire::pillar::PillarDefinitions;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// The file in the data directory that holds the saved changes to schedules and beacons, as JSON.
const FILE: &str = "definitions";

/// The size up to which functions can grow the minion's own schedules, and also its beacons, in
/// bytes of JSON.
const OWN_BYTES_MAX: usize = 1 << 20;

/// The owner of a minion's schedules and beacons. Only the process that has locked the data
/// directory may change them.
pub struct DefinitionStore {
    dir: MinionDataDir,
    /// Whether stock Salt can run the beacons that are not built in (`salt_bridge`).
    has_bridge: bool,
    schedule_sources: Sources,
    beacon_sources: Sources,
    schedules: watch::Sender<Arc<Schedules>>,
    beacons: watch::Sender<Arc<Beacons>>,
    /// The entries that are invalid now.
    problems: Vec<Problem>,
    /// The problems that [`Self::take_new_problems`] has not returned yet.
    new_problems: Vec<Problem>,
    /// The warnings about the options that are ignored now.
    warnings: Vec<String>,
    /// The warnings that [`Self::take_new_warnings`] has not returned yet.
    new_warnings: Vec<String>,
}

impl DefinitionStore {
    /// Builds the definitions from the configuration keys `schedule` and `beacons`, the saved
    /// changes, and the last pillar that the minion has stored in `dir`.
    ///
    /// Fails if the file of saved changes cannot be read.
    pub fn open(
        dir: MinionDataDir,
        schedule: &Map,
        beacons: &Map,
        has_bridge: bool,
    ) -> Result<Self, DataDirError> {
        let changes = dir.load_map(FILE)?;
        let changes_of = |kind: Kind| {
            let mut changes = changes.get(kind.key()).cloned().unwrap_or_default();
            sealed::open_changes(&dir, &mut changes);
            changes
        };
        let pillar = sealed::load_pillar(&dir);

        let mut store = Self {
            schedule_sources: Sources::new(
                schedule.clone(),
                &changes_of(Kind::Schedule),
                pillar.schedule,
            ),
            beacon_sources: Sources::new(
                beacons.clone(),
                &changes_of(Kind::Beacon),
                pillar.beacons,
            ),
            schedules: watch::Sender::new(Arc::default()),
            beacons: watch::Sender::new(Arc::default()),
            problems: Vec::new(),
            new_problems: Vec::new(),
            warnings: Vec::new(),
            new_warnings: Vec::new(),
            dir,
            has_bridge,
        };
        store.publish();
        Ok(store)
    }

    /// Returns a receiver of the valid schedules, which is notified whenever they change.
    pub fn schedules(&self) -> watch::Receiver<Arc<Schedules>> {
        self.schedules.subscribe()
    }

    /// Returns a receiver of the valid beacons, which is notified whenever they change.
    pub fn beacons(&self) -> watch::Receiver<Arc<Beacons>> {
        self.beacons.subscribe()
    }

    /// Returns the entries that have become invalid since the previous call.
    pub fn take_new_problems(&mut self) -> Vec<Problem> {
        std::mem::take(&mut self.new_problems)
    }

    /// Returns the warnings about ignored options that have arisen since the previous call.
    pub fn take_new_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.new_warnings)
    }

    /// Returns the entries that are invalid now.
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// Replaces the schedules and beacons of the pillar, and stores them for the next start. A
    /// schedule or beacon that has not changed is not disturbed.
    ///
    /// Fails with a message for the operator if they cannot be stored. Nothing has changed then.
    pub fn set_pillar(
        &mut self,
        pillar: PillarDefinitions,
        entropy: &dyn Entropy,
    ) -> Result<(), sealed::StorePillarError> {
        if pillar != sealed::load_pillar(&self.dir) {
            sealed::store_pillar(&self.dir, &pillar, entropy)?;
        }
        self.schedule_sources.pillar = pillar.schedule;
        self.beacon_sources.pillar = pillar.beacons;
        self.publish();
        Ok(())
    }

    pub(super) fn sources(&self, kind: Kind) -> &Sources {
        match kind {
            Kind::Schedule => &self.schedule_sources,
            Kind::Beacon => &self.beacon_sources,
        }
    }

    /// Returns the path of the file that holds the saved changes.
    pub(super) fn path(&self) -> PathBuf {
        self.dir.root().join(FILE)
    }

    /// Returns the reason why the entry `name` is invalid, if it is.
    pub(super) fn problem(&self, kind: Kind, name: &str) -> Option<&str> {
        let found = self.problems.iter().find(|each| each.kind == kind && each.name == name);
        found.map(|problem| problem.reason.as_str())
    }

    /// Checks that `entry` would be valid as the minion's own entry `name`.
    ///
    /// Fails with the reason why it would not run, or if it adds an option that would be ignored.
    pub(super) fn check(&self, kind: Kind, name: &str, entry: &Value) -> Result<(), String> {
        if resolve::is_setting(kind, name) {
            return Err("this name belongs to a setting for all entries; choose another".into());
        }

        let mut sources = self.sources(kind).clone();
        put(&mut sources.own, name, Some(entry.clone()));
        let mut problems = resolve::problems(kind, &sources, self.has_bridge).into_iter();
        if let Some(problem) = problems.find(|problem| problem.name == name) {
            return Err(problem.reason);
        }
        let mut warnings = ignored::warnings(kind, &sources).into_iter();
        warnings.find(|warning| !self.warnings.contains(warning)).map_or(Ok(()), Err)
    }

    /// Sets the minion's own entry `name` to `value`, or deletes it if `value` is `None`. If it
    /// `persists`, the change outlasts a restart.
    ///
    /// Fails if the entries would be too large or cannot be saved. Nothing has changed then.
    pub(super) fn set(
        &mut self,
        kind: Kind,
        name: &str,
        value: Option<Value>,
        persists: bool,
    ) -> Result<(), FunctionError> {
        let is_deletion = value.is_none();
        let mut sources = self.sources(kind).clone();
        if persists {
            put(&mut sources.saved, name, value.clone());
        }
        put(&mut sources.own, name, value);

        let is_too_large = |entries: &Map| json!(entries).to_string().len() > OWN_BYTES_MAX;
        if !is_deletion && (is_too_large(&sources.own) || is_too_large(&sources.saved)) {
            return Err(FunctionError::Failed(format!(
                "the minion's {}s would exceed the limit of {OWN_BYTES_MAX} bytes; delete some of \
                 them first",
                kind.noun()
            )));
        }
        self.replace(kind, sources)
    }

    /// Makes all of the minion's own entries of `kind` outlast a restart.
    ///
    /// Fails if they cannot be saved.
    pub(super) fn save(&mut self, kind: Kind) -> Result<(), FunctionError> {
        let mut sources = self.sources(kind).clone();
        sources.saved.clone_from(&sources.own);
        self.replace(kind, sources)
    }

    /// Saves `sources` if their saved entries have changed, and then makes them take effect.
    fn replace(&mut self, kind: Kind, sources: Sources) -> Result<(), FunctionError> {
        if sources.saved != self.sources(kind).saved {
            // A run saves its secrets before a state or a function can get them.
            let secrets = KnownSecrets::load(self.dir.root());
            let mut file = Map::new();
            for each in [Kind::Schedule, Kind::Beacon] {
                let sources = if each == kind { &sources } else { self.sources(each) };
                let mut changes = sources.saved_changes();
                sealed::seal_changes(&self.dir, &mut changes, &secrets)
                    .map_err(FunctionError::Failed)?;
                file.insert(each.key().into(), changes);
            }
            self.dir
                .store_map(FILE, &file)
                .map_err(|error| FunctionError::Failed(error.to_string()))?;
        }

        match kind {
            Kind::Schedule => self.schedule_sources = sources,
            Kind::Beacon => self.beacon_sources = sources,
        }
        self.publish();
        Ok(())
    }

    /// Parses the sources, and notifies the receivers of whatever has changed.
    fn publish(&mut self) {
        let (schedules, mut problems) = resolve::schedules(&self.schedule_sources);
        let (beacons, beacon_problems) = resolve::beacons(&self.beacon_sources, self.has_bridge);
        send_if_changed(&self.schedules, schedules);
        send_if_changed(&self.beacons, beacons);

        problems.extend(beacon_problems);
        let new = problems.iter().filter(|problem| !self.problems.contains(problem));
        self.new_problems.extend(new.cloned());
        self.problems = problems;

        let mut warnings = ignored::warnings(Kind::Schedule, &self.schedule_sources);
        warnings.extend(ignored::warnings(Kind::Beacon, &self.beacon_sources));
        let new = warnings.iter().filter(|warning| !self.warnings.contains(warning));
        self.new_warnings.extend(new.cloned());
        self.warnings = warnings;
    }
}

fn send_if_changed<T: PartialEq>(sender: &watch::Sender<Arc<T>>, value: T) {
    if **sender.borrow() != value {
        sender.send_replace(Arc::new(value));
    }
}
