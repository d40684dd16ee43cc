//! Faults of repositories, and the end of a run with pushes.

use super::{RunError, SETTLING_MAX, World};
use crate::check::Violation;
use crate::plan::Host;
use crate::pusher::is_cleaned_up;
use rand::seq::IteratorRandom;
use saltern_repository::Repository;
use std::time::Duration;

/// How long masters may keep what is not usable: offers end, and an idle leader ticks once a
/// minute.
const CLEAN_UP_MAX: Duration = Duration::from_secs(180);

/// One seed in so many waits for that: it takes longer than the rest of the run.
const CLEAN_UP_EVERY: u64 = 4;

impl World {
    /// A master's repository is gone, or one of its objects is.
    pub(super) fn damage_files(&mut self, host: Host, rots: bool) {
        let Some(master) = self.masters.iter().find(|master| master.host == host) else { return };
        if !rots {
            master.lose_files();
        } else if let Some(commit) =
            master.files.held().unwrap_or_default().into_iter().choose(&mut self.rng)
        {
            master.files.damage(commit);
            master.lost_files.set(true);
        }
    }

    /// Waits until every master should have exactly the usable revisions, and reads them.
    pub(super) fn settle_files(&mut self) -> Result<(), RunError> {
        if self.pusher.is_none() {
            return Ok(());
        }

        let is_clean = |world: &Self| world.masters.iter().all(|master| is_cleaned_up(master));
        let clean =
            !self.seed.is_multiple_of(CLEAN_UP_EVERY) || self.until(CLEAN_UP_MAX, is_clean)?;
        let is_settled = |world: &Self| {
            world.agree() && world.pusher.iter().all(|pusher| pusher.is_settled(&world.masters))
        };
        let settled = self.until(SETTLING_MAX, is_settled)?;
        let Some(pusher) = &mut self.pusher else { return Ok(()) };
        pusher.read_all(&self.masters);

        for (holds, cause) in [
            (clean, "a master keeps revisions that are not usable"),
            (settled, "a master does not catch up"),
        ] {
            pusher.found.extend((!holds).then(|| Violation::Files(cause.into())));
        }

        Ok(())
    }
}
