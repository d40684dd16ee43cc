//! Freezes, the one way to stop changes (ADR 71, ADR 130).
//!
//! A freeze has an owner, a reason and a scope, and says what it blocks:
//!
//! | owner | scope | blocks |
//! |---|---|---|
//! | an operator | minions | all state runs, or only automatic ones |
//! | an operator | an environment | new revisions |
//! | a rollout | its minions | automatic runs, which would overtake its waves |
//! | a restore | the cluster | automatic runs, rules, schedules, returners and peer calls |
//!
//! Freezes may overlap, and each ends on its own. One operator's short freeze therefore never ends
//! another's. A freeze expires by the cluster's logical time, and a minion only learns whether it
//! still exists.

use crate::excerpt::DescribedCall;
use crate::function::Invocation;
use crate::id::WorkflowKind;
use crate::job::Job;
use crate::plan::{APPLY_PLAN, DEPLOY, STARTUP_KEYWORD};
use crate::{JobId, LEFT_OUT, LogicalTime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The age beyond which a deployment counts as catching up on a minion that was offline or busy.
/// By then, the operator who started it no longer watches.
const CATCH_UP_AFTER: Duration = Duration::from_secs(60);

/// A ban on changes, with its owner and its reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Freeze {
    /// The index of the Raft log entry that created the freeze.
    pub id: u64,
    /// The operator, rollout or restore that created the freeze.
    pub owner: FreezeOwner,
    /// The reason that the operator gave. It is empty if a rollout, a restore or a rollback has
    /// created the freeze.
    pub reason: String,
    /// The changes that the freeze stops.
    pub blocks: Blocks,
    /// The cluster time at which the freeze began.
    pub since: LogicalTime,
    /// The cluster time at which the freeze expires. Null if it lasts until it is lifted.
    pub until: Option<LogicalTime>,
}

/// The creator of a freeze.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FreezeOwner {
    /// The operator with this name.
    Operator(String),
    /// A rollout, which lifts its freeze when it succeeds.
    Rollout {
        /// The id of the rollout.
        id: JobId,
        /// The operator who started the rollout.
        by: String,
    },
    /// A restore or a recovery of the cluster.
    Restore,
}

/// The changes that a freeze stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Blocks {
    /// Every state run that may change a host. A run in progress stops between two states.
    AllRuns,
    /// The state runs that no operator has started. A run in progress continues.
    AutomaticRuns,
    /// Every new revision of an environment, except a rollback.
    NewRevisions,
}

/// A master's answer to the question whether a minion is frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MinionFreezes {
    /// The strictest few freezes that cover the minion.
    pub freezes: Vec<Freeze>,
    /// The cluster time of the answer. It has no meaning without a freeze.
    pub now: LogicalTime,
}

/// The source of a state run, which decides whether a freeze of automatic runs applies to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunSource {
    /// An operator has started the run, directly or through an orchestration or a rollout.
    #[default]
    Operator,
    /// An operator's deployment, which was opened at this cluster time.
    Deployment(LogicalTime),
    /// A schedule, a rule, a peer, a beacon or `startup_states` has caused the run.
    Automatic,
    /// `salt-call` outside any job, which an operator or cron may have started.
    Local,
    /// A wave of a rollout that a schedule or a rule has started. The masters have applied the
    /// freezes of automatic runs, other than the rollout's own, when they gave the minion its turn.
    AutomaticWave,
}

impl RunSource {
    /// Returns the source of the state runs in `job`.
    pub fn of(job: &Job) -> Self {
        let automatic = job.cause.as_ref().filter(|cause| cause.is_automatic());
        if let Some((WorkflowKind::Rollout, _)) = automatic.and_then(|cause| cause.workflow()) {
            // A rollback repairs a host, so what keeps the change away must not stop it.
            if job.function == APPLY_PLAN { Self::AutomaticWave } else { Self::Operator }
        } else if automatic.is_some()
            || job.peer.is_some()
            || job.scheduled.is_some()
            || job.keywords.contains_key(STARTUP_KEYWORD)
        {
            Self::Automatic
        } else if job.function == DEPLOY {
            Self::Deployment(job.opened)
        } else {
            Self::Operator
        }
    }

    /// Returns whether it is certain that no operator has started the run.
    pub fn is_automatic(self) -> bool {
        matches!(self, Self::Automatic | Self::AutomaticWave)
    }

    /// Returns whether this is [`Self::Operator`].
    pub fn is_operator(&self) -> bool {
        *self == Self::Operator
    }
}

impl Freeze {
    /// Returns whether the freeze stops a run from `source` that starts at the cluster time `now`.
    pub fn stops(&self, source: RunSource, now: LogicalTime) -> bool {
        match (self.blocks, source) {
            (Blocks::AllRuns, _) | (Blocks::AutomaticRuns, RunSource::Automatic) => true,
            (Blocks::NewRevisions, _) | (Blocks::AutomaticRuns, RunSource::Operator) => false,
            (Blocks::AutomaticRuns, RunSource::Deployment(opened)) => {
                opened < self.since || now.since(opened) > CATCH_UP_AFTER
            }
            // After a restore, `salt-call` from cron would bring the backup's states to the host.
            (Blocks::AutomaticRuns, RunSource::Local | RunSource::AutomaticWave) => {
                self.owner == FreezeOwner::Restore
            }
        }
    }

    /// Returns the end of the freeze as text: a time, or `further notice`.
    pub fn until_text(&self) -> String {
        self.until.map_or_else(|| "further notice".into(), LogicalTime::to_the_second)
    }

    /// Returns the reason that the operator gave, or else the one that follows from the owner.
    pub fn reason_text(&self) -> &str {
        match &self.owner {
            FreezeOwner::Operator(_) if self.reason.is_empty() => "rolled back",
            FreezeOwner::Operator(_) => &self.reason,
            FreezeOwner::Rollout { .. } => "the rollout has not succeeded",
            FreezeOwner::Restore => "hosts may be ahead of the restored data",
        }
    }
}

impl fmt::Display for Freeze {
    /// Formats the freeze as `frozen by alice until further notice (disk swap)`, or as `frozen for
    /// automatic runs by rollout 20270301020000000001 of alice`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = match self.blocks {
            Blocks::AllRuns => "",
            Blocks::AutomaticRuns => " for automatic runs",
            Blocks::NewRevisions => " against new revisions",
        };
        write!(out, "frozen{limit} by {}", self.owner)?;

        if self.owner.is_operator() {
            write!(out, " until {} ({})", self.until_text(), self.reason_text())?;
        }
        Ok(())
    }
}

impl FreezeOwner {
    /// Returns whether the owner is an operator.
    pub fn is_operator(&self) -> bool {
        matches!(self, Self::Operator(_))
    }

    /// Returns the id of the rollout, if the owner is one.
    pub fn rollout(&self) -> Option<JobId> {
        if let Self::Rollout { id, .. } = self { Some(*id) } else { None }
    }

    /// Returns the name of the operator who created the freeze or started its rollout, or `None`
    /// for a restore.
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::Operator(by) | Self::Rollout { by, .. } => Some(by),
            Self::Restore => None,
        }
    }

    /// Says how this owner's freeze of automatic runs ends.
    pub fn remedy(&self) -> String {
        match self {
            Self::Operator(_) => "when that work is done, run `saltern unfreeze TARGET`".into(),
            Self::Rollout { id, .. } => format!(
                "wait for that rollout to succeed or, once it has stopped, run `saltern unfreeze \
                 --rollout {id}`"
            ),
            Self::Restore => {
                "once the files and the pillar are up to date, run `saltern unfreeze --restore`"
                    .into()
            }
        }
    }
}

impl fmt::Display for FreezeOwner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operator(name) => out.write_str(name),
            Self::Rollout { id, by } => write!(out, "rollout {id} of {by}"),
            Self::Restore => out.write_str("a restore or recovery"),
        }
    }
}

impl Blocks {
    /// Describes the blocked changes in a few words, such as `automatic runs`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::AllRuns => "all state runs",
            Self::AutomaticRuns => "automatic runs",
            Self::NewRevisions => "new revisions",
        }
    }
}

impl Default for MinionFreezes {
    /// Returns the answer for a minion that is not frozen.
    fn default() -> Self {
        Self { freezes: Vec::new(), now: LogicalTime::ZERO }
    }
}

impl MinionFreezes {
    /// Returns the note that takes the place of the results of a run from `source`, if a freeze of
    /// automatic runs stops it. Such a run has neither succeeded nor failed.
    pub fn left_out_note(&self, source: RunSource) -> Option<String> {
        let freeze = self.freezes.iter().find(|freeze| {
            freeze.blocks == Blocks::AutomaticRuns && freeze.stops(source, self.now)
        })?;
        let remedy = freeze.owner.remedy();
        Some(format!("{LEFT_OUT}no state was applied, because this minion is {freeze}; {remedy}"))
    }
}

/// Returns the call that a token must be allowed to run on a minion in order to freeze it and to
/// lift its own freezes or, with `overrides_others`, to lift the freezes of other operators.
pub fn permission(overrides_others: bool) -> DescribedCall {
    let function = if overrides_others { "state.enable" } else { "state.disable" };

    // A token that may disable only certain states must not stop all of them.
    let arguments = vec!["*".into()];
    let call = Invocation { function: function.into(), arguments, ..Invocation::default() };

    // The state machine checks this call, so the parameter's name cannot come from the catalog.
    DescribedCall { call, parameters: vec!["states".into()], excesses: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> LogicalTime {
        LogicalTime::from_unix_micros(seconds * 1_000_000)
    }

    fn of_automatic_runs(owner: FreezeOwner) -> Freeze {
        let blocks = Blocks::AutomaticRuns;
        Freeze { id: 1, owner, reason: String::new(), blocks, since: at(100), until: None }
    }

    #[test]
    fn a_freeze_of_automatic_runs_stops_a_deployment_only_when_it_catches_up() {
        let freeze = of_automatic_runs(FreezeOwner::Operator("ann".into()));

        assert!(!freeze.stops(RunSource::Deployment(at(110)), at(111)));
        assert!(freeze.stops(RunSource::Deployment(at(110)), at(200)), "the minion was offline");
        assert!(freeze.stops(RunSource::Deployment(at(99)), at(101)), "older than the freeze");
    }

    #[test]
    fn only_the_freeze_of_a_restore_takes_salt_call_for_automatic() {
        let rollout = FreezeOwner::Rollout { id: JobId::mint(at(100), 1), by: "ann".into() };
        let stopped = |owner| {
            let freeze = of_automatic_runs(owner);
            [RunSource::Operator, RunSource::Local, RunSource::Automatic]
                .map(|source| freeze.stops(source, at(101)))
        };

        assert_eq!(stopped(rollout), [false, false, true]);
        assert_eq!(stopped(FreezeOwner::Restore), [false, true, true]);
    }
}
