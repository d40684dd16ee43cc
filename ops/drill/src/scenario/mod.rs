//! Parses and validates drill scenarios. A scenario is a YAML file that is either built in or
//! written by an operator. This module does no I/O.
//!
//! Nothing in a scenario is silently ignored. An unknown key is an error that names the file and
//! the line, and so is a key that does not apply to its action. Numbers are checked against limits.

use saltern_api_types::drill::{DELAY_MS_MAX, DOWN_MS_MAX, Direction, DiskLevel, FAULT_MS_MAX};
use saltern_wire::cast;
use saltern_wire::undo::PERIOD_MIN;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_saphyr::Spanned;

/// The maximum number of actions in a scenario. The report of a longer one would be unreadable.
const ACTIONS_MAX: usize = 32;

/// The maximum duration of a workload, in milliseconds. An aborted drill waits for the workload's
/// current command, which takes a part of this time.
const WORKLOAD_MS_MAX: u64 = 60_000;

/// The maximum size of a scenario file, in bytes.
pub const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The definition of a drill: the faults to inject and the objectives that the cluster must meet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The scenario's name: up to 64 letters, digits and dashes.
    pub id: String,
    /// A one-line title.
    pub title: String,
    /// The expected behaviour of the cluster, in prose. The report shows it next to the
    /// measurements.
    pub hypothesis: String,
    /// The number of the standard drill that this scenario implements, such as `D1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<String>,
    /// The test traffic with which the cluster is observed.
    #[serde(default)]
    pub probes: Probes,
    /// The conditions that the cluster must meet before the drill starts.
    #[serde(default)]
    pub preconditions: Preconditions,
    /// The actions to perform, in order.
    pub actions: Vec<Action>,
    /// The limits with which the measurements are compared.
    pub objectives: Objectives,
    /// The conditions under which the drill is aborted.
    #[serde(default)]
    pub abort: Abort,
    /// The time that the cluster has to become healthy again after the last fault, in seconds.
    #[serde(default = "default_recovery_seconds")]
    pub recovery_s: u64,
}

fn default_recovery_seconds() -> u64 {
    60
}

/// The test traffic that a drill sends to observe the cluster, and its frequency.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Probes {
    /// The time for which the cluster must be healthy before the first action, in seconds.
    pub steady_s: u64,
    /// The interval between test writes through each master, in milliseconds.
    pub write_every_ms: u64,
    /// The interval between quorum-confirmed test reads at each master, in milliseconds.
    pub read_every_ms: u64,
    /// The interval between `test.ping` jobs to all minions that receive test jobs, in
    /// milliseconds.
    pub ping_every_ms: u64,
    /// The interval between marker jobs, in milliseconds. A marker job records its execution on the
    /// minion's own disk, which reveals jobs that were lost or ran twice.
    pub mark_every_ms: u64,
    /// The running time of each marker job (a test job that records its execution on the minion's
    /// disk), in milliseconds.
    pub mark_runs_ms: u64,
    /// The maximum number of canaries: minions that run the drill's test jobs.
    pub canaries: u32,
}

impl Default for Probes {
    fn default() -> Self {
        Self {
            steady_s: 5,
            write_every_ms: 100,
            read_every_ms: 250,
            ping_every_ms: 1_000,
            mark_every_ms: 500,
            mark_runs_ms: 0,
            canaries: 3,
        }
    }
}

/// The conditions that a cluster must meet before a drill starts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Preconditions {
    /// Whether the scenario loses the quorum on purpose. If not, such a plan is refused.
    pub below_quorum: bool,
    /// The number of voters beyond a majority that must stay online during the faults.
    pub spare_voters: u32,
    /// The minimum number of masters in the cluster.
    pub masters_min: u32,
    /// The maximum age of the newest scheduled backup, in hours. If absent, backups are not
    /// checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_hours_max: Option<u64>,
    /// The minimum number of connected minions.
    pub minions_min: u32,
}

/// The limits that the measurements of a drill must stay within for the drill to pass.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Objectives {
    /// The longest allowed time without an acknowledged write through any master, in milliseconds.
    pub write_gap_ms: u64,
    /// The longest allowed time that minions of the targeted masters are without a master, at the
    /// 99th percentile, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub minion_gap_p99_ms: Option<u64>,
    /// The number of acknowledged operations that may be lost.
    #[serde(default)]
    pub lost: u64,
    /// The number of jobs that may run twice.
    #[serde(default)]
    pub duplicated: u64,
    /// The longest allowed time for which a minion still has a session with any master after its
    /// key was rejected, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_ms: Option<u64>,
    /// The longest allowed time from the start of a lock-out until its host has reported the undo,
    /// in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone_ms: Option<u64>,
}

/// The conditions under which a running drill is aborted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Abort {
    /// The percentage of test operations that may fail outside the phase in which faults are
    /// injected.
    pub error_percent: u64,
    /// The time for which `error_percent` must be exceeded before the drill is aborted, in seconds.
    pub error_s: u64,
    /// The minimum free space on every master's disk, as a percentage of the disk's reserve. The
    /// drill is aborted below it.
    pub free_space_percent_min: u64,
}

impl Default for Abort {
    fn default() -> Self {
        Self { error_percent: 5, error_s: 10, free_space_percent_min: 100 }
    }
}

/// The kind of an action in a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ActionKind {
    /// Ends the master's process abruptly. The master comes back later.
    Crash,
    /// Suspends the master's process for a while.
    Freeze,
    /// Restarts the masters gracefully, one after the other.
    Restart,
    /// Blocks the messages between the targeted masters and the others.
    Cut,
    /// Delays the master's messages to the other masters.
    Slow,
    /// Simulates a shortage of disk space.
    Disk,
    /// Shifts the master's wall clock.
    Clock,
    /// Transfers the leadership to another master.
    Transfer,
    /// Moves minions and the leadership away from a master, and later lets the master take them
    /// again.
    Drain,
    /// Rotates the secret that all masters of the cluster share (the state secret).
    RotateSecret,
    /// Rejects the key of the minion named by `--sacrifice`, and accepts it again at the end.
    Revoke,
    /// Blocks new connections from the minion named by `--sacrifice` to the masters, in a guarded
    /// run that its host must undo.
    LockOut,
    /// Takes a backup, restores it into an empty cluster on this machine, and compares the result.
    Restore,
    /// Starts a workload, which goes on during the following actions.
    Start,
    /// Does nothing for a while.
    Wait,
}

impl ActionKind {
    /// Returns the action's name as it is written in a scenario file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Freeze => "freeze",
            Self::Restart => "restart",
            Self::Cut => "cut",
            Self::Slow => "slow",
            Self::Disk => "disk",
            Self::Clock => "clock",
            Self::Transfer => "transfer",
            Self::Drain => "drain",
            Self::RotateSecret => "rotate_secret",
            Self::Revoke => "revoke",
            Self::LockOut => "lock_out",
            Self::Restore => "restore",
            Self::Start => "start",
            Self::Wait => "wait",
        }
    }
}

/// A kind of automation that a drill starts, in order to check that it acts exactly once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkloadKind {
    /// A reactor rule that opens one job for each event that the drill sends.
    Reaction,
    /// A schedule that opens one job every second.
    Schedule,
    /// An orchestration whose steps each open one job.
    Orchestration,
    /// A rollout with a failure budget of 1, whose change fails on the last two minions.
    Rollout,
}

impl WorkloadKind {
    /// Returns the workload's name as it is written in a scenario file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Reaction => "reaction",
            Self::Schedule => "schedule",
            Self::Orchestration => "orchestration",
            Self::Rollout => "rollout",
        }
    }

    /// Returns the number of canaries that the workload needs. A rollout needs one minion that
    /// succeeds, one that fails, and one that the failure budget protects.
    pub fn canaries_min(self) -> usize {
        if self == Self::Rollout { 3 } else { 1 }
    }
}

/// One action of a scenario. The kind of action determines which other keys are allowed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Action {
    /// The kind of action.
    #[serde(rename = "do")]
    pub kind: ActionKind,
    /// The start time, in milliseconds after the first action. If absent, the action starts as soon
    /// as the previous action is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// The masters to act on, such as `leader`, `follower`, `region:NAME` or `master:NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The duration of the action, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// The direction of the messages that a `cut` blocks, as seen from the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub direction: Option<Direction>,
    /// The side that blocks the messages of a `cut`: the target itself, or the other masters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_by: Option<Holder>,
    /// Whether a `cut` also separates the target from its minions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub minions: Option<bool>,
    /// The delay that `slow` adds to messages, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// The level of free disk space that `disk` simulates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<DiskLevel>,
    /// The offset that `clock` adds to the wall clock, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset_ms: Option<i64>,
    /// The kind of automation that `start` starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload: Option<WorkloadKind>,
}

/// The side of a network cut that blocks the messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// The targeted master blocks its own outgoing and incoming messages.
    #[default]
    Target,
    /// The other masters block their messages to and from the target. Such a cut stays in place
    /// even if the target crashes.
    Others,
}

/// An error in a scenario file, with its location.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}: {cause}")]
pub struct ScenarioError {
    /// The name of the scenario file.
    pub file: String,
    /// The line number, starting at 1.
    pub line: u64,
    /// A description of the problem and of the valid alternatives.
    pub cause: String,
}

/// A scenario file, parsed only to find the line of each action.
#[derive(Deserialize)]
struct ActionSpans {
    actions: Vec<Spanned<serde_json::Value>>,
}

/// Parses and validates the YAML `text` of a scenario. `file` is only used in error messages.
///
/// Fails if the YAML is invalid, a key is unknown or missing, a key does not apply to its action,
/// or a value is out of range.
pub fn parse(file: &str, text: &str) -> Result<Scenario, ScenarioError> {
    let error_at =
        |line: u64, cause: String| ScenarioError { file: file.into(), line: line.max(1), cause };
    let options = serde_saphyr::options! { strict_booleans: true, coerce_quoted_scalars: true };
    let scenario: Scenario =
        serde_saphyr::from_str_with_options(text, options).map_err(|error| {
            let line = error.location().map_or(1, |location| location.line());
            let cause = error.without_snippet().to_string();
            error_at(line, cause.lines().next().unwrap_or("invalid YAML").to_owned())
        })?;

    // Find line numbers for validation errors, which the parsed scenario no longer has.
    let action_lines: Vec<u64> = serde_saphyr::from_str::<ActionSpans>(text)
        .map(|action_lines| {
            action_lines.actions.iter().map(|action| action.defined.line()).collect()
        })
        .unwrap_or_default();
    let action_line = |index: usize| action_lines.get(index).copied().unwrap_or(1);
    let key_line = |key: &str| {
        let index_of_line =
            text.lines().position(|line| line.trim_start().starts_with(&format!("{key}:")));
        index_of_line.map_or(1, |line| line as u64 + 1)
    };

    check_settings(&scenario).map_err(|(key, cause)| error_at(key_line(key), cause))?;

    for (index, action) in scenario.actions.iter().enumerate() {
        let action_error = |cause: String| {
            error_at(
                action_line(index),
                format!("action {} ({}): {cause}", index + 1, action.kind.name()),
            )
        };
        check_action(action).map_err(action_error)?;

        // The minions' logs could not tell two workloads of one kind apart.
        if let Some(kind) = action.workload
            && scenario.actions[..index].iter().any(|earlier| earlier.workload == Some(kind))
        {
            return Err(action_error(format!(
                "an earlier action already starts the workload {}; remove one of them",
                kind.name()
            )));
        }
    }

    Ok(scenario)
}

/// Checks the scenario's id, its number of actions, and the ranges of its numeric settings.
///
/// Fails with the offending YAML key and a message.
fn check_settings(scenario: &Scenario) -> Result<(), (&'static str, String)> {
    let id = &scenario.id;
    if id.is_empty()
        || id.len() > 64
        || !id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    {
        return Err(("id", format!("invalid id {id:?}; use 1 to 64 letters, digits and dashes")));
    }

    if scenario.actions.is_empty() || scenario.actions.len() > ACTIONS_MAX {
        return Err((
            "actions",
            format!(
                "invalid number of actions ({}); a scenario must have 1 to {ACTIONS_MAX}",
                scenario.actions.len()
            ),
        ));
    }

    // Each row is the YAML key, its value, and the inclusive minimum and maximum.
    let probes = &scenario.probes;
    for (key, value, min, max) in [
        ("steady_s", probes.steady_s, 1, 600),
        ("write_every_ms", probes.write_every_ms, 20, 60_000),
        ("read_every_ms", probes.read_every_ms, 50, 60_000),
        ("ping_every_ms", probes.ping_every_ms, 100, 60_000),
        ("mark_every_ms", probes.mark_every_ms, 50, 60_000),
        ("mark_runs_ms", probes.mark_runs_ms, 0, 60_000),
        ("recovery_s", scenario.recovery_s, 1, 3_600),
        ("write_gap_ms", scenario.objectives.write_gap_ms, 1, 3_600_000),
        ("error_percent", scenario.abort.error_percent, 0, 100),
        ("error_s", scenario.abort.error_s, 1, 600),
    ] {
        if !(min..=max).contains(&value) {
            return Err((key, format!("invalid {key} {value}; use a value from {min} to {max}")));
        }
    }

    Ok(())
}

/// Returns the required and the optional YAML keys of an action of `kind` in a drill scenario. The
/// key `at_ms` is always allowed and is not listed.
fn allowed_keys(kind: ActionKind) -> (&'static [&'static str], &'static [&'static str]) {
    match kind {
        ActionKind::Crash | ActionKind::Freeze | ActionKind::Drain => (&["target", "for_ms"], &[]),
        ActionKind::Restart => (&["target"], &[]),
        ActionKind::Cut => (&["target", "for_ms"], &["direction", "held_by", "minions"]),
        ActionKind::Slow => (&["target", "for_ms", "delay_ms"], &[]),
        ActionKind::Disk => (&["target", "for_ms", "level"], &[]),
        ActionKind::Clock => (&["target", "for_ms", "offset_ms"], &[]),
        ActionKind::Transfer => (&[], &["target"]),
        ActionKind::RotateSecret | ActionKind::Restore => (&[], &[]),
        ActionKind::Start => (&["workload", "for_ms"], &[]),
        ActionKind::Revoke | ActionKind::LockOut | ActionKind::Wait => (&["for_ms"], &[]),
    }
}

/// Checks that `action` has exactly the YAML keys that apply to its kind, and that their values are
/// valid. Fails with a message for the operator.
fn check_action(action: &Action) -> Result<(), String> {
    let given: Vec<&str> = [
        ("target", action.target.is_some()),
        ("for_ms", action.for_ms.is_some()),
        ("direction", action.direction.is_some()),
        ("held_by", action.held_by.is_some()),
        ("minions", action.minions.is_some()),
        ("delay_ms", action.delay_ms.is_some()),
        ("level", action.level.is_some()),
        ("offset_ms", action.offset_ms.is_some()),
        ("workload", action.workload.is_some()),
    ]
    .into_iter()
    .filter_map(|(key, set)| set.then_some(key))
    .collect();

    let (required, optional) = allowed_keys(action.kind);
    if let Some(missing) = required.iter().find(|key| !given.contains(key)) {
        return Err(format!("the required key {missing} is missing"));
    }
    if let Some(extra) = given.iter().find(|key| !required.contains(key) && !optional.contains(key))
    {
        let known = [&["at_ms"][..], required, optional].concat().join(", ");
        return Err(format!(
            "the key {extra} does not apply to this action; the valid keys are {known}"
        ));
    }

    if let Some(target) = &action.target {
        Target::parse(target)?;
    }

    // Workloads, and faults that stop the master's process, have their own limits on duration.
    let for_ms_max = if matches!(action.kind, ActionKind::Crash | ActionKind::Freeze) {
        DOWN_MS_MAX
    } else if action.kind == ActionKind::Start {
        WORKLOAD_MS_MAX
    } else {
        FAULT_MS_MAX
    };

    // The duration of a lock-out is the period of its guarded run.
    let for_ms_min = if action.kind == ActionKind::LockOut { cast::millis(PERIOD_MIN) } else { 1 };

    match action.for_ms {
        Some(for_ms) if !(for_ms_min..=for_ms_max).contains(&for_ms) => {
            Err(format!("invalid for_ms {for_ms}; use a value from {for_ms_min} to {for_ms_max}"))
        }
        _ if action.delay_ms.is_some_and(|delay| !(1..=DELAY_MS_MAX).contains(&delay)) => {
            Err(format!("invalid delay_ms; use a value from 1 to {DELAY_MS_MAX}"))
        }
        _ => Ok(()),
    }
}

/// A selector for the masters that an action applies to. It is resolved to names when the drill is
/// planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// The master that leads when the drill is planned.
    Leader,
    /// A master that does not lead: the first by name.
    Follower,
    /// The master with the most minions.
    MostMinions,
    /// As many voters as can fail without losing the quorum, not including the leader.
    Minority,
    /// As many voters as can fail without losing the quorum, including the leader.
    LeaderMinority,
    /// All masters at once.
    All,
    /// All masters, one after the other, the leader last.
    Each,
    /// All masters of the smallest region that does not contain the leader.
    OtherRegion,
    /// All masters of a region.
    Region(String),
    /// All masters of a zone.
    Zone(String),
    /// One master.
    Master(String),
}

impl Target {
    /// Parses a target such as `leader` or `region:eu`.
    ///
    /// Fails with a message that lists the valid forms if `text` is none of them.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        Ok(match text.split_once(':') {
            Some(("region", name)) if !name.is_empty() => Self::Region(name.into()),
            Some(("zone", name)) if !name.is_empty() => Self::Zone(name.into()),
            Some(("master", name)) if !name.is_empty() => Self::Master(name.into()),
            Some(_) => return Err(unknown_target(text)),
            None => match text {
                "leader" => Self::Leader,
                "follower" => Self::Follower,
                "most-minions" => Self::MostMinions,
                "minority" => Self::Minority,
                "leader-minority" => Self::LeaderMinority,
                "all" => Self::All,
                "each" => Self::Each,
                "other-region" => Self::OtherRegion,
                _ => return Err(unknown_target(text)),
            },
        })
    }
}

fn unknown_target(text: &str) -> String {
    format!(
        "invalid target {text:?}; use leader, follower, most-minions, minority, leader-minority, \
         other-region, each, all, region:NAME, zone:NAME or master:NAME"
    )
}

/// The built-in scenarios, as pairs of name and YAML text.
pub const SHIPPED: &[(&str, &str)] = &[
    ("leader-crash", include_str!("../../scenarios/leader-crash.yaml")),
    ("leader-freeze", include_str!("../../scenarios/leader-freeze.yaml")),
    ("follower-crash-slow-link", include_str!("../../scenarios/follower-crash-slow-link.yaml")),
    ("region-lost", include_str!("../../scenarios/region-lost.yaml")),
    ("minority-isolated", include_str!("../../scenarios/minority-isolated.yaml")),
    ("one-way-cut", include_str!("../../scenarios/one-way-cut.yaml")),
    ("rolling-restart", include_str!("../../scenarios/rolling-restart.yaml")),
    ("disk-full", include_str!("../../scenarios/disk-full.yaml")),
    ("restore-backup", include_str!("../../scenarios/restore-backup.yaml")),
    ("all-masters-crash", include_str!("../../scenarios/all-masters-crash.yaml")),
    ("key-compromised", include_str!("../../scenarios/key-compromised.yaml")),
    ("revoke-in-partition", include_str!("../../scenarios/revoke-in-partition.yaml")),
    ("stampede", include_str!("../../scenarios/stampede.yaml")),
    ("clock-jump", include_str!("../../scenarios/clock-jump.yaml")),
    ("rotate-secret", include_str!("../../scenarios/rotate-secret.yaml")),
    ("transfer-leader", include_str!("../../scenarios/transfer-leader.yaml")),
    ("drain", include_str!("../../scenarios/drain.yaml")),
    ("reaction-failover", include_str!("../../scenarios/reaction-failover.yaml")),
    ("schedule-failover", include_str!("../../scenarios/schedule-failover.yaml")),
    ("orchestration-failover", include_str!("../../scenarios/orchestration-failover.yaml")),
    ("rollout-failover", include_str!("../../scenarios/rollout-failover.yaml")),
    ("lock-out", include_str!("../../scenarios/lock-out.yaml")),
];

#[cfg(test)]
mod tests;
