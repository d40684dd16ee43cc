//! Keeps the minion's schedules and beacons in its data directory, and publishes them to the parts
//! of the agent that run them.

use super::resolve::{self, Problem};
use super::sources::{Kind, Sources};
use super::{Beacons, Schedules, pillar_file};
use saltern_modules::dir::{DataDirError, MinionDataDir};
use saltern_wire::Map;
use std::sync::Arc;
use tokio::sync::watch;

/// The file in the data directory that holds the saved changes to schedules and beacons, as JSON.
const FILE: &str = "definitions";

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
        let changes_of = |kind: Kind| changes.get(kind.key()).cloned().unwrap_or_default();
        let pillar = pillar_file::load(&dir);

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
    }
}

fn send_if_changed<T: PartialEq>(sender: &watch::Sender<Arc<T>>, value: T) {
    if **sender.borrow() != value {
        sender.send_replace(Arc::new(value));
    }
}
