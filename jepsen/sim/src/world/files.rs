//! Injects faults into masters' repositories, and performs the final checks of a run with pushes.

use super::{RunError, SETTLING_MAX, Simulation};
use crate::check::Violation;
use crate::plan::Host;
use crate::pusher::is_cleaned_up;
use rand::seq::IteratorRandom;
use saltern_repository::Repository;
use std::time::Duration;

/// The time limit for masters to delete revisions that are no longer usable. It is long because
/// offers of revisions must expire first, and an idle leader ticks only once a minute.
const CLEAN_UP_MAX: Duration = Duration::from_secs(180);

/// The interval between seeds that wait for the clean-up. Only one in four does, because the wait
/// takes longer than the rest of the run.
const CLEAN_UP_EVERY: u64 = 4;

impl Simulation {
    /// Damages the repositories of the master `host`. Corrupts one random revision if `corrupt_one`
    /// is true, and erases both repositories otherwise.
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

    /// Waits until every master has exactly the usable revisions, then reads and checks them. A
    /// timeout is recorded as a violation. Does nothing in a run without pushes.
    ///
    /// Fails if a machine's software fails while waiting.
    pub(super) fn settle_files(&mut self) -> Result<(), RunError> {
        if self.pusher.is_none() {
            return Ok(());
        }

        let is_clean = |world: &Self| world.masters.iter().all(|master| is_cleaned_up(master));
        let clean =
            !self.seed.is_multiple_of(CLEAN_UP_EVERY) || self.run_until(CLEAN_UP_MAX, is_clean)?;
        let is_settled = |world: &Self| {
            world.masters_agree()
                && world.pusher.iter().all(|pusher| pusher.is_settled(&world.masters))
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
