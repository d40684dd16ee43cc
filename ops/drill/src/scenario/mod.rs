//! What a drill is, as it is written down: a YAML file, shipped or an operator's own. Pure.
//!
//! **Invariants.** An unknown key is an error that names the file and the line, and so is a key
//! that means nothing for its action: what is written is what is done. Every figure has a bound.

use saltern_wire::api::drill::{DELAY_MS_MAX, DOWN_MS_MAX, Direction, DiskLevel, FAULT_MS_MAX};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_saphyr::Spanned;

/// Most actions of one scenario: a report with more is not read.
const ACTIONS_MAX: usize = 32;

/// Longest file, in bytes.
pub const FILE_BYTES_MAX: u64 = 64 * 1024;

/// A drill, written down.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Its name: letters, digits and dashes.
    pub id: String,
    /// One line.
    pub title: String,
    /// What is expected, in words; stands beside what was measured.
    pub hypothesis: String,
    /// Which of the known drills it is, e.g. `D1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<String>,
    /// What is watched.
    #[serde(default)]
    pub probes: Probes,
    /// What must be so before anything is done.
    #[serde(default)]
    pub preconditions: Preconditions,
    /// What is done, in order.
    pub actions: Vec<Action>,
    /// What the report is held against.
    pub objectives: Objectives,
    /// When it is broken off.
    #[serde(default)]
    pub abort: Abort,
    /// How long everything may take to be well again after the last fault, in seconds.
    #[serde(default = "recovery_seconds")]
    pub recovery_s: u64,
}

fn recovery_seconds() -> u64 {
    60
}

/// What is watched, and how often.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Probes {
    /// How long everything must be well before the first action, in seconds.
    pub steady_s: u64,
    /// Between two canary writes through each master, in milliseconds.
    pub write_every_ms: u64,
    /// Between two confirmed canary reads at each master, in milliseconds.
    pub read_every_ms: u64,
    /// Between two `test.ping` to all canaries together, in milliseconds.
    pub ping_every_ms: u64,
    /// Between two jobs that a canary notes down for itself, in milliseconds.
    pub mark_every_ms: u64,
    /// How long such a job runs, in milliseconds.
    pub mark_runs_ms: u64,
    /// Minions that serve as canaries, at most.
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

/// What must be so before anything is done.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Preconditions {
    /// Whether the loss of the quorum is what is drilled.
    pub below_quorum: bool,
    /// Voters that stay well beyond the majority while the faults last.
    pub spare_voters: u32,
    /// Masters that there are at least.
    pub masters_min: u32,
    /// How old the newest scheduled backup may be at most, in hours; not asked if it is not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_hours_max: Option<u64>,
    /// Minions that are connected at least.
    pub minions_min: u32,
}

/// What the report is held against.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Objectives {
    /// Longest time without an acknowledged write, through whichever master, in milliseconds.
    pub write_gap_ms: u64,
    /// The same for the minions of the masters that are struck, 99 of 100, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub minion_gap_p99_ms: Option<u64>,
    /// Acknowledged things that may be lost.
    #[serde(default)]
    pub lost: u64,
    /// Jobs that may have run twice.
    #[serde(default, alias = "doubled")]
    pub duplicated: u64,
    /// How long a revoked key may be served anywhere, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_ms: Option<u64>,
}

/// When a drill is broken off.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Abort {
    /// Share of canary operations that may fail outside the injection, in hundredths.
    pub error_percent: u64,
    /// For how long that share is exceeded, in seconds.
    pub error_s: u64,
    /// Free room on any disk, in hundredths of its reserve; below it nothing goes on.
    #[serde(alias = "room_percent_min")]
    pub free_space_percent_min: u64,
}

impl Default for Abort {
    fn default() -> Self {
        Self { error_percent: 5, error_s: 10, free_space_percent_min: 100 }
    }
}

/// What is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ActionKind {
    /// The process ends at once and comes back.
    Crash,
    /// The process stands still for a while.
    Freeze,
    /// It ends in order and starts again; one master after the other.
    Restart,
    /// Messages are held back.
    Cut,
    /// Messages are late.
    Slow,
    /// The disk seems to run out of room.
    Disk,
    /// The wall clock is wrong.
    Clock,
    /// Another master leads.
    Transfer,
    /// Minions and leadership leave a master, and come back to it.
    Drain,
    /// The state secret is replaced.
    RotateSecret,
    /// The key of a minion that is given up for it is rejected, and accepted again at the end.
    Revoke,
    /// A backup is made, restored into an empty cluster on this machine, and compared.
    Restore,
    /// Nothing.
    Wait,
}

impl ActionKind {
    /// As it is written.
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
            Self::Restore => "restore",
            Self::Wait => "wait",
        }
    }
}

/// One action. Which keys mean something depends on what is done.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Action {
    /// What.
    #[serde(rename = "do")]
    pub kind: ActionKind,
    /// When, in milliseconds since the first one; as soon as the one before is done if it is not
    /// set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// To whom.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// How long, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// Which messages, for `cut`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub direction: Option<Direction>,
    /// Who holds the messages back, for `cut`: the target itself, or the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_by: Option<Holder>,
    /// Whether the target's minions are cut off as well, for `cut`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub minions: Option<bool>,
    /// How late, for `slow`, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// How far, for `disk`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<DiskLevel>,
    /// How wrong, for `clock`, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset_ms: Option<i64>,
}

/// Who performs a cut.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// The target holds back what it says and hears.
    #[default]
    Target,
    /// The others hold back what they say to it and hear of it: that outlives a crash of the
    /// target.
    Others,
}

/// What is wrong with a scenario.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}: {cause}")]
pub struct ScenarioError {
    /// Where it stands.
    pub file: String,
    /// The line, from 1.
    pub line: u64,
    /// What is wrong, and what would be right.
    pub cause: String,
}

/// The file with the places of its actions.
#[derive(Deserialize)]
struct Places {
    actions: Vec<Spanned<serde_json::Value>>,
}

/// Reads a scenario. `file` is named in errors.
pub fn parse(file: &str, text: &str) -> Result<Scenario, ScenarioError> {
    let refuse =
        |line: u64, cause: String| ScenarioError { file: file.into(), line: line.max(1), cause };
    let options = serde_saphyr::options! { strict_booleans: true };
    let scenario: Scenario =
        serde_saphyr::from_str_with_options(text, options).map_err(|error| {
            let line = error.location().map_or(1, |location| location.line());
            let cause = error.without_snippet().to_string();
            refuse(line, cause.lines().next().unwrap_or("it does not parse").to_owned())
        })?;

    let places: Vec<u64> = serde_saphyr::from_str::<Places>(text)
        .map(|places| places.actions.iter().map(|action| action.defined.line()).collect())
        .unwrap_or_default();
    let line_of = |place: usize| places.get(place).copied().unwrap_or(1);
    let key_line = |key: &str| {
        let found = text.lines().position(|line| line.trim_start().starts_with(&format!("{key}:")));
        found.map_or(1, |line| line as u64 + 1)
    };
    check_head(&scenario).map_err(|(key, cause)| refuse(key_line(key), cause))?;

    for (place, action) in scenario.actions.iter().enumerate() {
        let named = |cause: String| {
            refuse(
                line_of(place),
                format!("action {} ({}): {cause}", place + 1, action.kind.name()),
            )
        };
        check_action(action).map_err(named)?;
    }

    Ok(scenario)
}

fn check_head(scenario: &Scenario) -> Result<(), (&'static str, String)> {
    let id = &scenario.id;
    if id.is_empty()
        || id.len() > 64
        || !id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    {
        return Err(("id", format!("{id:?} is no name: letters, digits and dashes, at most 64")));
    }

    if scenario.actions.is_empty() || scenario.actions.len() > ACTIONS_MAX {
        return Err((
            "actions",
            format!("there are {} actions; write 1 to {ACTIONS_MAX}", scenario.actions.len()),
        ));
    }

    let probes = &scenario.probes;
    for (key, value, least, most) in [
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
        if !(least..=most).contains(&value) {
            return Err((key, format!("{key} is {value}: it must be {least} to {most}")));
        }
    }

    Ok(())
}

/// Which keys an action needs, and which it may have beside `at_ms`.
fn keys_of(kind: ActionKind) -> (&'static [&'static str], &'static [&'static str]) {
    match kind {
        ActionKind::Crash | ActionKind::Freeze | ActionKind::Drain => (&["target", "for_ms"], &[]),
        ActionKind::Restart => (&["target"], &[]),
        ActionKind::Cut => (&["target", "for_ms"], &["direction", "held_by", "minions"]),
        ActionKind::Slow => (&["target", "for_ms", "delay_ms"], &[]),
        ActionKind::Disk => (&["target", "for_ms", "level"], &[]),
        ActionKind::Clock => (&["target", "for_ms", "offset_ms"], &[]),
        ActionKind::Transfer => (&[], &["target"]),
        ActionKind::RotateSecret | ActionKind::Restore => (&[], &[]),
        ActionKind::Revoke | ActionKind::Wait => (&["for_ms"], &[]),
    }
}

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
    ]
    .into_iter()
    .filter_map(|(key, set)| set.then_some(key))
    .collect();
    let (needs, may) = keys_of(action.kind);
    if let Some(missing) = needs.iter().find(|key| !given.contains(key)) {
        return Err(format!("it needs {missing}"));
    }
    if let Some(extra) = given.iter().find(|key| !needs.contains(key) && !may.contains(key)) {
        let known = [&["at_ms"][..], needs, may].concat().join(", ");
        return Err(format!("{extra} means nothing here; there are {known}"));
    }
    if let Some(target) = &action.target {
        Target::parse(target)?;
    }

    let most = if matches!(action.kind, ActionKind::Crash | ActionKind::Freeze) {
        DOWN_MS_MAX
    } else {
        FAULT_MS_MAX
    };

    match action.for_ms {
        Some(for_ms) if !(1..=most).contains(&for_ms) => {
            Err(format!("for_ms is {for_ms}: it must be 1 to {most}"))
        }
        _ if action.delay_ms.is_some_and(|delay| !(1..=DELAY_MS_MAX).contains(&delay)) => {
            Err(format!("delay_ms must be 1 to {DELAY_MS_MAX}"))
        }
        _ => Ok(()),
    }
}

/// Who is meant, before it is known who that is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// The master that leads when the drill is planned.
    Leader,
    /// A master that does not lead: the first by name.
    Follower,
    /// The master with the most minions.
    MostMinions,
    /// As many masters as may be lost, the leader not among them.
    Minority,
    /// As many masters as may be lost, the leader among them.
    LeaderMinority,
    /// All masters at once.
    All,
    /// All masters, one after the other, the leader last.
    Each,
    /// All masters of the region that the leader is not in and that has the fewest.
    OtherRegion,
    /// All masters of a region.
    Region(String),
    /// All masters of a zone.
    Zone(String),
    /// One master.
    Master(String),
}

impl Target {
    /// Reads one.
    pub fn parse(text: &str) -> Result<Self, String> {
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
        "{text:?} is no target: write leader, follower, most-minions, minority, leader-minority, \
         other-region, each, all, region:NAME, zone:NAME or master:NAME"
    )
}

/// The scenarios that come with the program: name and text.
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
];

#[cfg(test)]
mod tests;
