//! Injects faults into masters' repositories, and performs the final checks of a run with pushes.

use super::{RunError, SETTLING_MAX, Simulation};
use crate::check::Violation;
use crate::plan::Host;
use crate::pusher::is_cleaned_up;
use rand::seq::IteratorRandom;
use saltern_repository::Repository;
use std::time::Duration;

/// The time limit for masters to delete git revisions that jobs can no longer use. It is long
/// because announcements of pushed revisions must expire first, and an idle leader advances the
/// cluster's clock only once a minute.
const CLEAN_UP_MAX: Duration = Duration::from_secs(180);

/// The sampling rate of the check that unused git revisions are deleted: it runs only if the seed
/// is a multiple of this number, because waiting for the deletion takes longer than the rest of the
/// simulation.
const CLEAN_UP_EVERY: u64 = 4;

impl Simulation {
    /// Damages the git repositories (files and pillar) of the master `host`. Corrupts one random
    /// commit of its files if `corrupt_one` is true, and erases both repositories otherwise.
    pub(super) fn damage_files(&mut self, host: Host, corrupt_one: bool) {
        let Some(master) = self.masters.iter().find(|master| master.host == host) else { return };
        if !corrupt_one {
            master.lose_files();
        } else if let Some(commit) =
            master.files.held().unwrap_or_default().into_iter().choose(&mut self.rng)
        {
            master.files.damage(commit);
            master.lost_files.set(true);
        }
    }

    /// Waits until every master stores exactly the git revisions that jobs may still use, then
    /// reads and checks them. A timeout is recorded as a violation. Does nothing in a simulation
    /// without pushes.
    ///
    /// Fails if a machine's software fails while waiting.
    pub(super) fn settle_files(&mut self) -> Result<(), RunError> {
        if self.pusher.is_none() {
            return Ok(());
        }

        let is_clean =
            |simulation: &Self| simulation.masters.iter().all(|master| is_cleaned_up(master));
        let clean =
            !self.seed.is_multiple_of(CLEAN_UP_EVERY) || self.run_until(CLEAN_UP_MAX, is_clean)?;
        let is_settled = |simulation: &Self| {
            simulation.masters_agree()
                && simulation.pusher.iter().all(|pusher| pusher.is_settled(&simulation.masters))
        };
        let settled = self.run_until(SETTLING_MAX, is_settled)?;
        let Some(pusher) = &mut self.pusher else { return Ok(()) };
        pusher.check_final_revisions(&self.masters);

        if !clean {
            let reason = "a master keeps revisions that are not usable";
            pusher.violations.insert(Violation::Files(reason.into()));
        }
        if !settled {
            pusher.violations.insert(Violation::Files("a master does not catch up".into()));
        }

        Ok(())
    }
}
