//! The results of a plan or a state run across all of its minions, grouped so that each distinct
//! change appears once.

use super::MissingMinion;
use saltern_wire::fetch::Revisions;
use saltern_wire::patch::PATCHED;
use saltern_wire::plan::Leftover;
use saltern_wire::plan::{ChangeCause, PlanId};
use saltern_wire::stale::Staleness;
use saltern_wire::state_run::StateStatus;
use saltern_wire::undo::{PERIOD_DEFAULT, STEP_MODULE, UNDO};
use saltern_wire::{JobId, LogicalTime, MinionId, Value, cast};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::mem;

/// The changes that the states of one job made or would make, grouped across all minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobChanges {
    /// The job id.
    pub jid: JobId,
    /// The plan id that applies exactly the results shown here. Null unless the job is a plan.
    pub plan: Option<PlanId>,
    /// Whether the job plans or applies a patch run. A minion's updates can then be spread over
    /// several changes, each with the packages that it shares with other minions. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_patch: bool,
    /// The revisions of files and pillar that the job uses.
    pub revisions: Revisions,
    /// The stale environments that at least one minion used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stale: Vec<Staleness>,
    /// The distinct changes, in the order in which the states run.
    pub changes: Vec<GroupedChange>,
    /// The distinct leftovers, sorted by kind and name. Only a plan with `leftovers=True` has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<GroupedLeftover>,
    /// The minions on which no state needs a change.
    pub unchanged: Vec<MinionId>,
    /// The minions that were left alone, because an earlier job had applied the plan there. They
    /// were not checked, so they may have changed since.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub applied_before: Vec<MinionId>,
    /// The errors that prevented any state from running, each with the affected minions.
    pub errors: BTreeMap<String, Vec<MinionId>>,
    /// The states of a plan that cannot succeed as they are written, each with the affected
    /// minions. A rollout refuses a plan that has any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub faulty: BTreeMap<String, Vec<MinionId>>,
    /// The commands that the state tree executed even though the job was a dry run, each with the
    /// minions that ran it.
    pub commands: BTreeMap<String, Vec<MinionId>>,
    /// The stock minions among those with results for a plan. Their guarantees are weaker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stock: Vec<MinionId>,
    /// The test files with health checks that stock minions cannot run, each with those minions.
    /// A plan that has any cannot be rolled out.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unsupported_checks: BTreeMap<String, Vec<MinionId>>,
    /// The minions that say in their patch plan that they also run a master.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub master_hosts: Vec<MinionId>,
    /// The minions that would refuse to apply their plan, because they are in test or shadow mode.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dry_run_only: Vec<MinionId>,
    /// The minions that have not returned.
    pub missing: Vec<MissingMinion>,
    /// Conditions that affect the job or its plan, such as minions that are frozen now, and the
    /// distinct warnings of the minions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<String>,
}

/// The configuration drift on one minion, according to its newest plan (a `state.plan` dry run). A
/// Salt state has drifted if the host has changed since the state was last applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Drift {
    /// The id of the minion.
    pub minion: MinionId,
    /// The id of the job that made the plan.
    pub jid: JobId,
    /// The cluster time at which the minion returned its result for the plan.
    pub checked: LogicalTime,
    /// The states that had drifted and that no later run has fixed.
    pub states: Vec<StateSummary>,
    /// The number of further drifted states that are not listed, because the plan is no longer in
    /// the job cache, or because the answer would be too large.
    #[serde(default)]
    pub unlisted: u32,
    /// The leftovers that the plan found, if it was made with `leftovers=True`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<Leftover>,
    /// The number of leftovers that are not listed, because the answer would be too large.
    #[serde(default)]
    pub unlisted_leftovers: u32,
    /// The stale environments that the plan used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stale: Vec<Staleness>,
}

/// One distinct leftover, and the minions that have it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupedLeftover {
    /// The leftover.
    #[serde(flatten)]
    pub leftover: Leftover,
    /// The ids of the minions with this leftover, sorted.
    pub minions: Vec<MinionId>,
}

/// One distinct state result, and the minions that reported it. In its texts, `<id>` and `<host>`
/// stand for each minion's own id and host name. A diff has the unchanged lines of one minion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupedChange {
    /// The result of the state.
    #[serde(flatten)]
    pub state: StateSummary,
    /// The ids of the minions with this result, sorted.
    pub minions: Vec<MinionId>,
}

/// The result of one state, without the details that vary between runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StateSummary {
    /// The ID of the state's declaration.
    pub id: String,
    /// The state function, as `module.function`.
    pub function: String,
    /// The state's `name` argument, which identifies the managed resource.
    pub name: String,
    /// The location of the state's declaration, as `FILE:LINE`. A stock minion names only the SLS.
    pub source: String,
    /// The outcome of the state.
    pub status: StateStatus,
    /// The reason why the state would make a change. Set only in a plan.
    pub cause: Option<ChangeCause>,
    /// The state's human-readable comment.
    pub comment: String,
    /// The changes that the state made or would make, in the format of Salt's `changes`.
    pub changes: Value,
    /// The reason why the change could not be undone. Set only in the plan of a native minion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub irreversible: Option<String>,
    /// Whether the minion has undone the run after this change. The result with the function
    /// `state.undo` then names the changes that stay. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_undone_run: bool,
}

impl Drift {
    /// Returns whether any state is still drifted, whether or not it is listed.
    pub fn has_drift(&self) -> bool {
        !self.states.is_empty() || self.unlisted > 0
    }

    /// Returns whether the plan has found leftovers, whether or not they are listed.
    pub fn has_leftovers(&self) -> bool {
        !self.leftovers.is_empty() || self.unlisted_leftovers > 0
    }

    /// Replaces the lists of states and leftovers with their numbers.
    pub fn drop_details(&mut self) {
        self.unlisted += cast::saturating::<u32>(mem::take(&mut self.states).len());
        self.unlisted_leftovers += cast::saturating::<u32>(mem::take(&mut self.leftovers).len());
    }
}

impl JobChanges {
    /// Returns the id of the plan, or `None` unless the job is a plan that would change something.
    pub fn plan_with_changes(&self) -> Option<PlanId> {
        self.plan.filter(|_| !self.changes.is_empty())
    }

    /// Returns whether the changes are the steps of an operator's undo, or of its plan.
    pub fn is_undo(&self) -> bool {
        self.changes.iter().any(|change| change.state.is_undo_step())
    }

    /// Returns the minions on which a state has failed, or on which no state has run.
    pub fn failed_minions(&self) -> BTreeSet<&MinionId> {
        let failures = self.changes.iter().filter(|change| change.state.status.is_failure());
        failures.flat_map(|change| &change.minions).chain(self.errors.values().flatten()).collect()
    }

    /// Returns the command line that applies `plan`, which is the id of these changes.
    pub fn apply_command(&self, plan: PlanId) -> String {
        if self.is_undo() {
            format!("saltern apply {plan} --confirm-within {}s", PERIOD_DEFAULT.as_secs())
        } else if self.is_patch {
            format!("saltern apply {plan} --waves")
        } else {
            format!("saltern apply {plan}")
        }
    }

    /// Returns the minions that have undone the run by themselves.
    pub fn undone_minions(&self) -> BTreeSet<&MinionId> {
        let reports = self.changes.iter().filter(|change| change.state.is_undo_report());
        reports.flat_map(|change| &change.minions).collect()
    }

    /// Leaves out the results of all minions other than `kept`.
    pub fn retain_minions(&mut self, kept: &BTreeSet<MinionId>) {
        let narrow = |minions: &mut Vec<MinionId>| {
            minions.retain(|minion| kept.contains(minion));
            !minions.is_empty()
        };

        self.changes.retain_mut(|change| narrow(&mut change.minions));
        self.leftovers.retain_mut(|leftover| narrow(&mut leftover.minions));
        self.missing.retain(|missing| kept.contains(&missing.minion));
        for minions in [
            &mut self.unchanged,
            &mut self.applied_before,
            &mut self.stock,
            &mut self.master_hosts,
            &mut self.dry_run_only,
        ] {
            narrow(minions);
        }
        for by_text in
            [&mut self.errors, &mut self.faulty, &mut self.commands, &mut self.unsupported_checks]
        {
            by_text.retain(|_, minions| narrow(minions));
        }
    }

    /// Returns the minions that have at least one of the changes.
    pub fn changed_minions(&self) -> BTreeSet<&MinionId> {
        self.changes.iter().flat_map(|change| &change.minions).collect()
    }
}

impl StateSummary {
    /// Returns a short label for this Salt state's result: the cause of the change if it is known
    /// (only `state.plan` reports it), and otherwise the status. An undone run has its own labels.
    pub fn label(&self) -> &'static str {
        if self.is_undo_report() {
            "undone"
        } else if self.in_undone_run {
            "before the undo"
        } else {
            self.cause.map_or(self.status.as_str(), ChangeCause::as_str)
        }
    }

    /// Returns whether this is the result that a minion adds to a run that it has undone by itself.
    /// Its comment is the report.
    pub fn is_undo_report(&self) -> bool {
        self.function == UNDO
    }

    /// Returns whether this is a step of an operator's undo.
    pub fn is_undo_step(&self) -> bool {
        self.function.split('.').next() == Some(STEP_MODULE)
    }

    /// Returns whether the state would make a change because the host was modified since the state
    /// was last applied, or because the state owes a reaction.
    pub fn is_drift(&self) -> bool {
        self.cause.is_some_and(ChangeCause::is_drift)
    }

    /// Describes each package that `pkg.patched` has changed or would change, in one line. Returns
    /// `None` for another state, and for a result that has failed or has no changes.
    pub fn patched_packages(&self) -> Option<impl Iterator<Item = String>> {
        let is_patched = self.function == PATCHED && !self.status.is_failure();
        let changes =
            self.changes.as_object().filter(|changes| is_patched && !changes.is_empty())?;
        Some(changes.iter().map(|(name, change)| {
            match ["old", "new"].map(|key| change[key].as_str().unwrap_or_default()) {
                ["", new] => format!("{name} {new} (new)"),
                [old, ""] => format!("{name} {old} (removed)"),
                [old, new] => format!("{name} {old} -> {new}"),
            }
        }))
    }

    /// Returns at most `lines_max` lines that describe the result: first the comment, then the
    /// changes.
    ///
    /// The comment is omitted if the state did not fail and its changes contain a diff or a new
    /// file. Diff lines keep their `+` and `-` signs.
    pub fn details(&self, lines_max: usize) -> Vec<String> {
        if let Some(packages) = self.patched_packages() {
            return packages.take(lines_max).collect();
        }

        let omit_comment = !self.status.is_failure()
            && ["diff", "newfile"].iter().any(|key| self.changes.get(key).is_some());
        let comment = if omit_comment { "" } else { self.comment.as_str() };

        let comment_lines = comment.lines().map(str::to_owned);
        comment_lines
            .chain(flatten_to_lines(String::new(), &self.changes))
            .take(lines_max)
            .collect()
    }
}

impl JobChanges {
    /// Formats the job's revisions as a comma-separated list with entries like
    /// `files/base 1a2b3c4d5e6f`.
    pub fn format_revisions(&self) -> String {
        let mut entries = Vec::new();
        for (tree, revisions) in
            [("files", &self.revisions.files), ("pillar", &self.revisions.pillar)]
        {
            for (name, id) in revisions {
                entries.push(format!("{tree}/{name} {:.12}", id.to_string()));
            }
        }
        entries.join(", ")
    }
}

/// Turns a nested mapping of changes into lines of the form `key: key: value`. `path` is the prefix
/// built from the keys so far.
///
/// A multi-line string gets its keys on a line of their own, followed by its lines. A top-level
/// `diff` is shown without its key and its empty header. Empty strings are skipped.
fn flatten_to_lines(path: String, value: &Value) -> Box<dyn Iterator<Item = String> + '_> {
    match value {
        Value::Object(map) => Box::new(map.iter().flat_map(move |(key, value)| {
            flatten_to_lines(format!("{path:.200}{key:.200}: "), value)
        })),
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
