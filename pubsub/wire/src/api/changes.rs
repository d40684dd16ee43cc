//! A plan or a state run over all of its minions: one entry for each distinct change.

use super::Missing;
use crate::fetch::Revisions;
use crate::plan::{Cause, PlanId};
use crate::{JobId, LogicalTime, MinionId, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What the states of one job changed, or would.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Changes {
    /// The job.
    pub jid: JobId,
    /// If it is a plan: what applies exactly the answers that are shown here.
    pub plan: Option<PlanId>,
    /// The revisions that it names.
    pub revisions: Revisions,
    /// In the order in which states run.
    pub changes: Vec<Change>,
    /// Minions on which every state is as wanted.
    pub unchanged: Vec<MinionId>,
    /// Why no state ran, with the minions of which that is true.
    pub errors: BTreeMap<String, Vec<MinionId>>,
    /// Commands that the tree ran although the job only looked, with their minions.
    pub commands: BTreeMap<String, Vec<MinionId>>,
    /// Minions that have not answered.
    pub missing: Vec<Missing>,
}

/// What has drifted on one minion, by its newest plan.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Drift {
    /// The minion.
    pub minion: MinionId,
    /// The job of that plan.
    pub jid: JobId,
    /// When the minion answered it.
    pub checked: LogicalTime,
    /// The states that had drifted, and that no later run has mended.
    pub states: Vec<StateSummary>,
}

/// One result, and the minions that have it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// The result.
    #[serde(flatten)]
    pub state: StateSummary,
    /// Sorted.
    pub minions: Vec<MinionId>,
}

/// The result of one state, without what differs from run to run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StateSummary {
    /// The ID of its declaration.
    pub id: String,
    /// `module.function`.
    pub function: String,
    /// What it manages.
    pub name: String,
    /// `FILE:LINE` of its declaration.
    pub source: String,
    /// What came of it.
    pub status: StateStatus,
    /// In a plan: why.
    pub cause: Option<Cause>,
    /// For people.
    pub comment: String,
    /// Salt's mapping of changes.
    pub changes: Value,
}

/// What came of a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StateStatus {
    /// It is as wanted.
    Unchanged,
    /// It changed something.
    Changed,
    /// It would.
    WouldChange,
    /// Its condition or its trigger depends on what earlier states do.
    MayRun,
    /// Its plan does not cover it.
    Refused,
    /// It failed, or would.
    Failed,
}

impl StateStatus {
    /// The words for it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unchanged => "as wanted",
            Self::Changed => "changed",
            Self::WouldChange => "would change",
            Self::MayRun => "may run",
            Self::Refused => "refused",
            Self::Failed => "failed",
        }
    }

    /// Whether the state did not do what the tree asks for.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Refused | Self::Failed)
    }
}

impl StateSummary {
    /// Its cause, or else its status.
    pub fn label(&self) -> &'static str {
        self.cause.map_or(self.status.as_str(), Cause::as_str)
    }

    /// Whether the host has changed by itself.
    pub fn is_drift(&self) -> bool {
        self.cause.is_some_and(Cause::is_drift)
    }

    /// Its comment, unless its changes say it all, and its changes: at most so many lines. Those of
    /// a diff keep their signs.
    pub fn details(&self, lines_max: usize) -> Vec<String> {
        let is_plain = !self.status.is_failure()
            && ["diff", "newfile"].iter().any(|key| self.changes.get(key).is_some());
        let comment = self.comment.lines().filter(|_| !is_plain).map(str::to_owned);
        comment.chain(flatten(String::new(), &self.changes)).take(lines_max).collect()
    }
}

impl Changes {
    /// The revisions, for people: `files/base 1a2b3c4d5e6f`.
    pub fn revisions_in_words(&self) -> String {
        let trees =
            [("files", &self.revisions.files), ("pillar", &self.revisions.pillar)].into_iter();
        let all = trees.flat_map(|(tree, all)| {
            all.iter().map(move |(name, id)| format!("{tree}/{name} {:.12}", id.to_string()))
        });
        all.collect::<Vec<_>>().join(", ")
    }
}

/// A line for each value, behind the keys that lead to it.
fn flatten(path: String, value: &Value) -> Box<dyn Iterator<Item = String> + '_> {
    match value {
        Value::Object(map) => Box::new(
            map.iter()
                .flat_map(move |(key, value)| flatten(format!("{path:.200}{key:.200}: "), value)),
        ),
        Value::String(text) if path == "diff: " || text.contains('\n') => {
            let head = (path != "diff: ").then(|| path.trim_end().to_owned());
            Box::new(
                head.into_iter()
                    .chain(text.trim_start_matches("--- \n+++ \n").lines().map(str::to_owned)),
            )
        }
        Value::String(text) => Box::new((!text.is_empty()).then(|| path + text).into_iter()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) => {
            Box::new([format!("{path}{value}")].into_iter())
        }
    }
}
