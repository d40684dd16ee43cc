//! The list of everything that keeps minions from running states: freezes, and other obstacles.

use crate::Resource;
use saltern_model::freeze::{FreezeView, name_first, name_some};
use saltern_wire::MinionId;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::text::plural;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The sentence for a report without obstacles. It claims no more, because the masters can never
/// check everything.
pub const NO_OBSTACLE_FOUND: &str = "No other obstacle was found in what was checked.";

/// Selects the minions whose obstacles are listed.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ObstacleQuery {
    /// The target expression that selects the minions. The default is all minions.
    pub target: Option<String>,
    /// The type of the target expression. The default is a glob.
    pub kind: Option<TargetKind>,
    /// The delimiter of a grain or pillar target. The default is a colon.
    pub delimiter: Option<String>,
}

/// Everything that keeps the selected minions from running states, as far as the masters know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObstacleReport {
    /// The freezes of the selected minions, of environments and of the cluster, oldest first.
    pub freezes: Vec<FreezeView>,
    /// The obstacles other than freezes.
    pub obstacles: Vec<Obstacle>,
    /// The checks that were not made. Each may hide an obstacle.
    pub unchecked: Vec<Unchecked>,
}

/// Something other than a freeze that keeps minions from running states.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Obstacle {
    /// The kind of obstacle.
    pub kind: ObstacleKind,
    /// The selected minions that it affects, sorted. Null if they are not known in advance, as for
    /// a rule.
    pub minions: Option<Vec<MinionId>>,
    /// The setting or the state that is in the way, such as `schedule nightly is paused by ann`.
    pub source: String,
    /// The automation or the work that is in the way. Absent for a setting of the minions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub about: Option<Resource>,
    /// The runs that it stops.
    pub blocks: String,
    /// The command or the edit that removes it.
    pub remedy: String,
}

/// The kind of an obstacle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObstacleKind {
    /// The grains or the pillar put the minion into blackout.
    Blackout,
    /// The grain `state_runs_disabled` has entries.
    DisabledStates,
    /// The grains or the pillar put the minion into test mode.
    TestMode,
    /// The minion's pillar does not render.
    BrokenPillar,
    /// The minion has applied a newer revision than the current one, and refuses to go back.
    NewerRevision,
    /// A state run was undone, and the minion refuses to repeat it automatically.
    Undone,
    /// A schedule of the cluster or of the minion's pillar is disabled.
    DisabledSchedule,
    /// An automation, a batch, an orchestration or a rollout is paused.
    Paused,
    /// The next wave of a rollout needs an approval.
    Approval,
    /// A maintenance window is closed.
    ClosedWindow,
}

/// A check that was not made for some minions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unchecked {
    /// The reason, which also says what was not checked.
    pub reason: UncheckedReason,
    /// The number of minions.
    pub count: usize,
    /// The first few of the minions, sorted.
    pub first_minions: Vec<MinionId>,
}

/// The reason why a check was not made.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum UncheckedReason {
    /// The masters have no grains of the minion, and therefore no pillar.
    NoGrains,
    /// The caller may not read the minion's pillar.
    PillarForbidden,
    /// The minion's pillar does not render.
    PillarBroken,
    /// The master has not rendered the minion's pillar within its limits.
    PillarNotRendered,
    /// The caller may not read all minions, and therefore not the cluster's automations.
    AutomationsForbidden,
    /// The master cannot read the record of the minion's last good runs.
    RevisionsUnreadable,
    /// The master cannot read the record of a batch, an orchestration or a rollout.
    WorkUnreadable,
    /// Only the minion knows its configuration and its own schedules.
    OnlyOnHost,
}

impl ObstacleQuery {
    /// Returns the query for the minions that `target` selects.
    pub fn of(target: Target) -> Self {
        let Target { kind, expression, delimiter } = target;
        Self { target: Some(expression), kind: Some(kind), delimiter }
    }

    /// Returns the target, or `None` if the query is for all minions.
    pub fn into_target(self) -> Option<Target> {
        let kind = self.kind.unwrap_or_default();
        Some(Target { kind, expression: self.target?, delimiter: self.delimiter })
    }
}

impl Obstacle {
    /// Names the first few minions, or says that they are not known.
    pub fn minions_text(&self) -> String {
        self.minions.as_deref().map_or_else(|| "possibly any minion".into(), name_some)
    }
}

impl ObstacleKind {
    /// Returns the kind as it is written in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Blackout => "blackout",
            Self::DisabledStates => "disabled_states",
            Self::TestMode => "test_mode",
            Self::BrokenPillar => "broken_pillar",
            Self::NewerRevision => "newer_revision",
            Self::Undone => "undone",
            Self::DisabledSchedule => "disabled_schedule",
            Self::Paused => "paused",
            Self::Approval => "approval",
            Self::ClosedWindow => "closed_window",
        }
    }
}

impl fmt::Display for Unchecked {
    /// Says for how many minions what was not checked, why, and what to do.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self.reason {
            UncheckedReason::NoGrains => {
                "the grains and the pillar, because the masters have no grains; connect the minion"
            }
            UncheckedReason::PillarForbidden => {
                "the pillar, because you may not read it; ask an admin to run this command"
            }
            UncheckedReason::PillarBroken => {
                "the pillar, because it does not render; an earlier blackout still applies"
            }
            UncheckedReason::PillarNotRendered => {
                "the pillar, because this master could not render it within its limits; try \
                 again, or give a narrower target"
            }
            UncheckedReason::AutomationsForbidden => {
                "schedules, rules, and the orchestrations and rollouts that you may not read, \
                 because your targets are limited; ask an admin to run this command"
            }
            UncheckedReason::RevisionsUnreadable => {
                "the applied revisions, because this master cannot read their record; see its \
                 log, or ask another master"
            }
            UncheckedReason::WorkUnreadable => {
                "some batches, orchestrations or rollouts, because this master cannot read one of \
                 their records; see its log, or ask another master"
            }
            UncheckedReason::OnlyOnHost => {
                "`test` and `shadow` in the minion's configuration, and schedules that were \
                 disabled on the host, because only the minion knows them"
            }
        };
        let minions = name_first(&self.first_minions, self.count);
        write!(out, "Not checked for {} ({minions}): {text}", plural(self.count, "minion"))
    }
}
