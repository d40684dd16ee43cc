//! The sentences in which the command line, the web UI and `saltern doctor` describe a rollout.

use super::RolloutControl;
use super::view::{
    MinionState, RolloutMinion, RolloutPreview, RolloutStatus, RolloutSummary, WaveView,
};
use crate::freeze::name_some;
use saltern_wire::MinionId;
use saltern_wire::text::plural;
use saltern_wire::time::human_millis;

impl RolloutPreview {
    /// Returns the sentence that says when a minion would undo the change by itself.
    pub fn guard_text(&self) -> String {
        let period = human_millis(self.confirm_within_ms);
        let cut_off = format!("it cannot reach a master for {period}");
        let failure = "a state or a health check fails";
        match (self.confirm_within_ms > 0, self.undo_on_failure) {
            (true, true) => format!("A minion undoes the change if {cut_off}, or if {failure}."),
            (true, false) => format!("A minion undoes the change if {cut_off}."),
            (false, true) => format!("A minion undoes the change only if {failure}."),
            (false, false) => "A minion that the change cuts off does not undo it.".into(),
        }
    }

    /// Returns the sentences that say when the rollout would stop, what would happen then, and how
    /// many minions it would change at a time.
    pub fn stop_text(&self) -> String {
        let budget = plural(self.budget, "failed minion");
        let afterwards = if self.back_to.is_empty() {
            "does not roll back"
        } else {
            "then rolls the changed minions back"
        };
        let concurrency = plural(self.concurrency, "minion");
        format!(
            "The rollout stops at {budget}, and {afterwards}. It also stops after a wave with no \
             healthy minion. It changes at most {concurrency} at a time."
        )
    }
}

impl RolloutSummary {
    /// Returns whether the rollout is in progress or keeps minions frozen.
    pub fn is_active(&self) -> bool {
        !self.status.has_ended() || self.frozen > 0
    }

    /// Returns whether the rollout has ended, but still keeps automatic state runs off minions.
    pub fn needs_unfreezing(&self) -> bool {
        self.status.has_ended() && self.frozen > 0
    }

    /// Describes the status as words that can follow the rollout's name, such as `has stopped,
    /// because its failure budget is used up`.
    pub fn status_text(&self) -> String {
        let Self { wave, wave_count, .. } = self;
        let because = match &self.stop {
            Some(stop) => format!(", because {}", stop.reason),
            None => String::new(),
        };

        match self.status {
            RolloutStatus::Running => format!("is in wave {wave} of {wave_count}"),
            RolloutStatus::Paused => "is paused".into(),
            RolloutStatus::AwaitingApproval => "needs an approval for its next wave".into(),
            RolloutStatus::Stopping => format!("is stopping{because}"),
            RolloutStatus::RollingBack => format!("is rolling back{because}"),
            RolloutStatus::Succeeded => "has succeeded".into(),
            RolloutStatus::Stopped | RolloutStatus::Killed => format!("has stopped{because}"),
            RolloutStatus::RolledBack => format!("was rolled back{because}"),
            RolloutStatus::RollbackFailed => {
                format!("has stopped{because}, and could not roll back all changed minions")
            }
        }
    }

    /// Counts the minions, as in `3 of 8 minions changed, 2 failed (budget 2), 1 skipped`.
    pub fn counts_text(&self) -> String {
        let Self { changed, failed, budget, skipped, .. } = self;
        let minions = plural(self.minions, "minion");
        let text = format!("{changed} of {minions} changed, {failed} failed (budget {budget})");
        if *skipped == 0 { text } else { format!("{text}, {skipped} skipped") }
    }

    /// Returns the command with which an operator has to continue, or `None` if the rollout needs
    /// no operator.
    pub fn needed_control(&self) -> Option<RolloutControl> {
        match self.status {
            RolloutStatus::AwaitingApproval => Some(RolloutControl::Approve { wave: self.wave }),
            RolloutStatus::Paused => Some(RolloutControl::Resume),
            RolloutStatus::Running
            | RolloutStatus::Stopping
            | RolloutStatus::RollingBack
            | RolloutStatus::Succeeded => None,
            RolloutStatus::Stopped
            | RolloutStatus::RolledBack
            | RolloutStatus::RollbackFailed
            | RolloutStatus::Killed => self.needs_unfreezing().then_some(RolloutControl::Unfreeze),
        }
    }

    /// Explains the freeze of a rollout that has ended. Returns `None` if it has no such freeze.
    pub fn freeze_text(&self) -> Option<String> {
        self.needs_unfreezing().then(|| {
            format!(
                "Schedules and rules apply no states to {} until the rollout is unfrozen. Fix or \
                 revert the change first.",
                plural(self.frozen, "minion")
            )
        })
    }

    /// Describes what `control` would do to this rollout, for an operator who has to confirm it.
    pub fn consequences(&self, control: RolloutControl) -> String {
        match control {
            RolloutControl::Approve { wave } => format!("Wave {wave} will get the change."),
            RolloutControl::Pause => "No further minion will start until the rollout is resumed. \
                                      Minions that are applying states will finish."
                .into(),
            RolloutControl::Resume => "The rollout will continue where it was paused.".into(),
            RolloutControl::Kill => "No further minion will start, and none will be rolled back. \
                                     Minions that are applying states will finish."
                .into(),
            RolloutControl::Unfreeze => format!(
                "Schedules and rules will apply the current revision to {} again, even if it \
                 still contains the change.",
                plural(self.frozen, "minion")
            ),
        }
    }
}

impl WaveView {
    /// Returns the ids of the first few minions, followed by the number of the others.
    pub fn minions_text(&self) -> String {
        let ids: Vec<&MinionId> = self.minions.iter().map(|entry| &entry.minion).collect();
        name_some(&ids)
    }
}

impl RolloutMinion {
    /// Returns the minion's place in a list that begins with the minions that need attention.
    pub fn rank(&self) -> u8 {
        match self.state {
            MinionState::NotRolledBack | MinionState::Lost | MinionState::Failed => 0,
            _ if self.failed => 0,
            MinionState::Applying | MinionState::RollingBack => 1,
            MinionState::Absent | MinionState::Frozen => 2,
            MinionState::Healthy | MinionState::RolledBack => 3,
            MinionState::Pending => 4,
        }
    }
}
