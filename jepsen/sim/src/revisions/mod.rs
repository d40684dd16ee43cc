//! The states, the pillar and the automations of the plan `revisions`.
//!
//! ```text
//!   script ── pushes ─▶ masters ── jobs ─▶ StateHost ── the real state engine ─▶ /version
//!                          │                   │
//!                       Observer ─▶ history ◀──┘
//! ```
//!
//! The state tree and the pillar each have a number, which a run writes to the file `/version` of
//! its host. A bad revision then fails on some hosts. [`crate::check::revisions`] judges the runs.

pub mod host;
pub mod observer;

use crate::state_runs::push_tree;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_fileserver::Files;
use saltern_model::environment::{Advance, FileRevision};
use saltern_model::rollback::History;
use saltern_repository::layer;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::{LogIndex, LogicalTime, Map, RequestId, Value};
use serde_json::json;

/// The trees that have numbered revisions. The states need the pillar, so it comes first.
pub const TREES: [TreeKind; 2] = [TreeKind::Pillar, TreeKind::Files];

/// The name of the SLS that every run applies.
pub const SLS: &str = "app";

/// The name of the cluster's schedule that applies the states.
pub const SCHEDULE: &str = "converge";

/// The name of the cluster's schedule that stays paused.
pub const PAUSED_SCHEDULE: &str = "retired";

/// The name of the rule that applies the states.
pub const RULE: &str = "react";

/// The tag of the event to which [`RULE`] reacts.
pub const RULE_TAG: &str = "sim/apply";

/// The name of the orchestration that waits for an event, and then applies the states.
pub const ORCHESTRATION: &str = "deploy";

/// The tag of the event for which [`ORCHESTRATION`] waits.
pub const ORCHESTRATION_TAG: &str = "sim/go";

/// The paths and texts of the state tree. Each push replaces `NUMBER` and `BROKEN`.
const FILES: &[(&str, &str)] = &[
    (
        "app.sls",
        "\
version:
  file.managed: [name: /version, contents: 'NUMBER {{ pillar.number }}']
{% if grains.id in BROKEN or grains.id in pillar.broken %}
broken:
  test.fail_with_changes: []
{% endif %}
",
    ),
    ("react.sls", "react:\n  local.state.apply: [tgt: '*', arg: [app]]\n"),
    (
        "deploy.sls",
        "\
wait:
  salt.wait_for_event: [name: sim/go, event_id: stage, id_list: [ready], timeout: 10]
apply:
  salt.state: [tgt: '*', sls: [app], timeout: 30]
",
    ),
];

/// The paths and texts of the pillar, with the same placeholders as [`FILES`].
const PILLAR: &[(&str, &str)] =
    &[("top.sls", "base: {'*': [all]}"), ("all.sls", "number: NUMBER\nbroken: BROKEN\n")];

/// A revision that an operator pushes.
#[derive(Debug, Clone)]
pub struct NumberedTree {
    /// The tree of the revision: files or pillar.
    pub tree: TreeKind,
    /// The number in its files, which is also its subject.
    pub number: u64,
    /// The minions on which the revision fails. A good revision has none.
    pub broken: Vec<String>,
}

/// Pushes `revision` to the base environment, and returns the Raft log index of the push.
///
/// Fails if the tree cannot be written or committed.
pub async fn push(files: &Files, revision: NumberedTree) -> Result<LogIndex, ApiError> {
    let NumberedTree { tree, number, broken } = revision;
    let (number, broken) = (number.to_string(), json!(broken).to_string());
    let templates = if tree == TreeKind::Files { FILES } else { PILLAR };
    let texts: Vec<(&'static str, String)> = templates
        .iter()
        .map(|(path, text)| (*path, text.replace("NUMBER", &number).replace("BROKEN", &broken)))
        .collect();

    push_tree(files, tree, number, move |repository| {
        let entries = texts.iter().map(|(path, text)| (*path, text.as_bytes()));
        layer::from_files(repository, &entries.collect::<Vec<_>>())
    })
    .await
}

/// Rolls the base environment of `tree` back to its default target, as `saltern files rollback`
/// does. Returns the Raft log index of the rollback.
///
/// Fails with `Conflict` if there is no earlier revision, or if it cannot be committed.
pub async fn roll_back(
    files: &Files,
    tree: TreeKind,
    request: RequestId,
) -> Result<LogIndex, ApiError> {
    let conflict = |cause: String| ApiError::new(ApiErrorCode::Conflict, cause);
    let environment = Environment::base();
    let record = files.consensus().tables().environment(tree, &environment);
    let record = record.ok_or_else(|| conflict(format!("{tree} has no revision")))?;
    let revisions: Vec<FileRevision> = record.revisions().cloned().collect();
    let restored = History { tree, environment: &environment, revisions: &revisions }
        .rollback_target(None, |_| 0)
        .map_err(|error| conflict(error.to_string()))?
        .0
        .clone();

    let _writing = files.block_collection(tree).await;
    files.require(tree, restored.commit).await.map_err(|error| conflict(error.to_string()))?;
    let advance = Advance {
        tree,
        environment,
        previous: Some(record.newest().version),
        commit: restored.commit,
        sources: restored.sources,
        subject: restored.subject,
        forced: false,
        hidden: Vec::new(),
        warnings: Vec::new(),
        restores: Some(restored.version),
        replaces: Some(record.current.version),
    };
    files.advance(None, advance, Some(request)).await
}

/// Returns the definitions of the cluster's schedules and of its rule.
pub fn cluster_config() -> Value {
    let function = "state.apply";
    let schedule =
        |seconds: u64| json!({"function": function, "args": [SLS], "seconds": seconds, "tgt": "*"});
    json!({
        "schedule": {SCHEDULE: schedule(4), PAUSED_SCHEDULE: schedule(3_600)},
        "reactor": [{RULE_TAG: {"name": RULE, "files": ["salt://react.sls"], "from": "*"}}],
    })
}

/// Returns the key `schedule` of a minion's configuration. The schedule ends at `until_ms`, in Unix
/// milliseconds.
pub fn minion_schedule(until_ms: u64) -> Map {
    let stamp = LogicalTime::from_unix_micros(until_ms * 1_000).salt_stamp();
    let until = stamp.split('.').next().unwrap_or_default();
    let entry = json!({
        "function": "state.apply",
        "args": [SLS],
        "seconds": 3,
        "until": until,
        "timezone": "UTC",
    });
    Map::from_iter([("own".to_owned(), entry)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definitions_of_the_cluster_are_valid() {
        saltern_model::automation::parse(&cluster_config()).expect("valid definitions");
    }
}
