//! The cluster's settings. They are replicated, so every master has the same values.
//!
//! The doc comment of each setting becomes its entry in `ops/docs/reference/settings.md`. Its last
//! paragraph begins with "A change", and says when a new value takes effect.

mod by_name;
mod options;

pub use by_name::ChangedSettings;

use crate::profile::{Profile, ProfileChoice};
use saltern_wire::Map;
use saltern_wire::build_table::BuildTable;
use saltern_wire::master_options;
use saltern_wire::target::{NodeGroups, PillarKeys};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The upper limit of a setting in seconds: ten years, which in practice means "never".
const SECONDS_MAX: u64 = 10 * 365 * 24 * 3600;

/// The upper limit of a setting that counts something, which is the limit of its type.
const COUNT_MAX: u64 = u32::MAX as u64;

/// The maximum length of the setting `cloud_minions`. Most operations on machines ask all of them.
const CLOUD_MINIONS_MAX: usize = 64;

/// One hour in milliseconds.
const HOUR_MS: u64 = 3600 * 1000;

/// The values of a quota. The lower limit leaves room for the largest request.
const QUOTA_BYTES: RangeInclusive<u64> = 1 << 20..=u64::MAX;

/// The values that an operator can choose for each numeric setting.
const RANGES: BuildTable<(&str, RangeInclusive<u64>)> =
    BuildTable::new("the ranges of settings", RANGE_ROWS);

/// The rows of [`RANGES`].
const RANGE_ROWS: &[(&str, RangeInclusive<u64>)] = &[
    ("api_requests_per_second", 0..=COUNT_MAX),
    ("attach_per_second", 0..=COUNT_MAX),
    ("audit_keep_seconds", 60..=SECONDS_MAX),
    ("auth_max_stale_seconds", 60..=SECONDS_MAX),
    ("auto_replace_seconds", 10..=SECONDS_MAX),
    ("drain_spread_ms", 0..=HOUR_MS),
    ("drill_canary", 0..=u64::MAX),
    ("failback_per_second", 0..=COUNT_MAX),
    ("failback_seconds", 1..=SECONDS_MAX),
    ("file_recv_bytes_max", 0..=u64::MAX),
    // Seven days is also the limit of `--queue`.
    ("job_ttl_ms", 1_000..=7 * 24 * HOUR_MS),
    // The lower limit leaves room for the largest log entry.
    ("keep_events_bytes", 1 << 20..=u64::MAX),
    ("keep_events_seconds", 60..=SECONDS_MAX),
    ("keep_jobs_seconds", 60..=SECONDS_MAX),
    ("keepalive_interval_ms", 100..=HOUR_MS),
    ("min_voters", 1..=saltern_wire::limits::MASTERS_MAX as u64),
    ("minion_quota_bytes", QUOTA_BYTES),
    ("offer_again_ms", 200..=HOUR_MS),
    ("open_jobs_max", 1..=COUNT_MAX),
    ("pending_keys_max", 0..=COUNT_MAX),
    ("pending_keys_seconds", 10..=SECONDS_MAX),
    ("preferred_region_seconds", 1..=SECONDS_MAX),
    // Minions never wait for longer than this.
    ("reconnect_window_ms_max", 0..=30_000),
    // Minions never send a larger return.
    ("return_bytes_max", 100..=saltern_wire::limits::RETURN_BYTES_MAX as u64),
    ("salt_compatibility", 3006..=3008),
    ("snapshot_mib_per_second", 0..=COUNT_MAX),
    ("token_quota_bytes", QUOTA_BYTES),
    ("webhook_quota_bytes", QUOTA_BYTES),
];

/// The values that one master's configuration file gives for cluster settings, by setting name.
pub type ConfiguredSettings = BTreeMap<String, saltern_wire::Value>;

/// The cluster-wide settings, which are replicated to every master. Change one with
/// `saltern config set NAME VALUE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
// Unknown fields are skipped, because clients decode the settings of later masters.
#[serde(default)]
pub struct Settings {
    /// How long the cluster keeps a job and its returns after the job has ended, in seconds.
    ///
    /// A change takes effect immediately, also for jobs that have already ended. If you lower the
    /// value, older jobs are deleted.
    pub keep_jobs_seconds: u64,

    /// How long the cluster keeps an event, in seconds. A client or a reactor rule that falls
    /// further behind misses events. Events name jobs and returns, so they are never kept for
    /// longer than `keep_jobs_seconds`.
    ///
    /// A change takes effect within a minute, also for existing events.
    pub keep_events_seconds: u64,

    /// The maximum size of the stored events on each master, in bytes. Beyond it, the oldest events
    /// are deleted before `keep_events_seconds` has passed. Jobs and returns do not count. The
    /// history of reactions and runner calls may take a quarter of this size in addition.
    ///
    /// A change takes effect immediately.
    pub keep_events_bytes: u64,

    /// How long a minion can still accept a job that was submitted without `--queue`, in
    /// milliseconds. A minion that is offline for longer does not run the job.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub job_ttl_ms: u64,

    /// The maximum number of minion keys that can wait to be accepted. At the limit, the masters
    /// turn away further new minions until you accept, reject or delete some keys.
    ///
    /// A change applies to keys that are submitted afterwards.
    pub pending_keys_max: u32,

    /// How long the cluster keeps a pending or denied minion key before it deletes the key, in
    /// seconds.
    ///
    /// A change takes effect immediately, also for existing keys.
    pub pending_keys_seconds: u64,

    /// The maximum number of jobs that can be unfinished at the same time. At the limit, the
    /// cluster rejects new jobs.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub open_jobs_max: u32,

    /// The maximum size of one minion's return for one job, in bytes. A larger return is not
    /// stored.
    ///
    /// A change applies to returns that arrive afterwards.
    pub return_bytes_max: u64,

    /// The maximum size of the data that one minion stores in the cluster, in bytes. It covers
    /// returns, events, mine data, grains and the jobs that the minion opens itself. Beyond it, the
    /// minion's jobs still run, but their output is dropped. A lower quota can apply if the masters
    /// have less than four times this much disk space to spare.
    ///
    /// A change takes effect immediately.
    pub minion_quota_bytes: u64,

    /// The maximum size of the data that one API token or user stores in the cluster, in bytes. It
    /// covers jobs, events and entries of the audit log. Beyond it, the token's writes are refused,
    /// except that an admin can still manage the cluster. A lower quota can apply if the masters
    /// have less than four times this much disk space to spare.
    ///
    /// A change takes effect immediately.
    pub token_quota_bytes: u64,

    /// The maximum size of the events that one webhook stores in the cluster, in bytes. Beyond it,
    /// the webhook's requests are refused. A lower quota can apply if the masters have less than
    /// four times this much disk space to spare.
    ///
    /// A change takes effect immediately.
    pub webhook_quota_bytes: u64,

    /// The time between two keepalive messages from a master to its minions, in milliseconds. A
    /// shorter interval lets minions notice a failed master sooner, but causes more traffic.
    ///
    /// A change takes effect with each master's next keepalive.
    pub keepalive_interval_ms: u64,

    /// How long a master that has lost contact with the majority of the voters still lets minions
    /// connect, in seconds. Such a master does not learn about keys that were deleted in the
    /// meantime.
    ///
    /// A change takes effect immediately.
    pub auth_max_stale_seconds: u64,

    /// Whether the cluster accepts the keys of new minions without an operator. Anyone who can
    /// reach a master can then enrol a minion, so use this only in test clusters.
    ///
    /// A change applies to keys that are submitted afterwards.
    pub auto_accept: bool,

    /// The maximum rate at which a master sends Raft snapshots, in MiB per second. A master
    /// receives a Raft snapshot when it is too far behind to catch up from the log. 0 means
    /// unlimited.
    ///
    /// A change takes effect immediately, also for running transfers.
    pub snapshot_mib_per_second: u64,

    /// The Raft heartbeat and election timeouts, chosen by the latency between the masters. With
    /// `auto`, the cluster switches to slower timeouts when the measured latency requires them. A
    /// profile that is too fast for the measured latency is rejected.
    ///
    /// A change takes effect after the masters have restarted with the new timeouts. They do so
    /// automatically, one at a time.
    pub profile: ProfileChoice,

    /// The profile whose timeouts are in effect. This setting is read-only.
    ///
    /// A change happens when you set `profile`, or when `profile: auto` selects other timeouts.
    pub timing: Profile,

    /// The region in which the Raft leader should be. At least one master must be in that region.
    /// The empty string means that no region is preferred.
    ///
    /// A change takes effect once a voter in that region has been healthy for
    /// `preferred_region_seconds`.
    pub preferred_region: String,

    /// How long a voter in `preferred_region` must be healthy before the leader transfers the
    /// leadership to it, in seconds. Values above 3600 are treated as 3600.
    ///
    /// A change takes effect immediately.
    pub preferred_region_seconds: u64,

    /// Whether the cluster replaces a voter that has been unreachable for `auto_replace_seconds`.
    /// The replacement is an up-to-date learner (a master that does not vote) in the same region.
    ///
    /// A change takes effect immediately.
    pub auto_replace: bool,

    /// How long a voter must be unreachable before `auto_replace` replaces it, in seconds.
    ///
    /// A change takes effect immediately.
    pub auto_replace_seconds: u64,

    /// The minimum number of voters that must be reachable after `auto_replace` has replaced a
    /// voter. If there would be fewer, only an operator can replace the voter.
    ///
    /// A change takes effect immediately.
    pub min_voters: u32,

    /// The period over which a draining master asks its minions, one by one, to move to other
    /// masters, in milliseconds.
    ///
    /// A change applies to drains that begin afterwards.
    pub drain_spread_ms: u64,

    /// How long a master waits before it sends a job again to a minion that has not accepted it, in
    /// milliseconds. The delay doubles with each further attempt, up to three times.
    ///
    /// A change takes effect immediately.
    pub offer_again_ms: u64,

    /// The maximum number of minions per second that each master lets connect. With 0, each master
    /// uses its own measured capacity.
    ///
    /// A change takes effect immediately.
    pub attach_per_second: u32,

    /// The longest period over which the minions of a failed master spread their first attempts to
    /// connect to other masters, in milliseconds. With 0, they all try at once.
    ///
    /// A change takes effect with each master's next keepalive.
    pub reconnect_window_ms_max: u64,

    /// How long a master must be healthy before the minions that prefer it move back to it, in
    /// seconds.
    ///
    /// A change takes effect immediately.
    pub failback_seconds: u64,

    /// The maximum number of minions per second that move back to one master. With 0, no minions
    /// move back.
    ///
    /// A change takes effect immediately.
    pub failback_per_second: u32,

    /// How long the cluster keeps the entries of the audit log, in seconds.
    ///
    /// A change takes effect immediately, also for existing entries. If you lower the value, older
    /// entries are deleted.
    pub audit_keep_seconds: u64,

    /// The maximum number of API requests per second that a master serves for each token and for
    /// each client address. 0 means unlimited. The limit does not apply to the master's Unix
    /// socket.
    ///
    /// A change takes effect immediately.
    pub api_requests_per_second: u32,

    /// Whether admins are allowed to run drills with `saltern drill run`. A drill deliberately
    /// injects faults into the cluster for a limited time.
    ///
    /// A change takes effect immediately.
    pub drills_allowed: bool,

    /// A number that drills overwrite to test whether the cluster accepts writes. You do not need
    /// to set it.
    ///
    /// A change has no effect on the cluster.
    pub drill_canary: u64,

    /// The maximum number of bytes that each minion can store on a master with `cp.push`. 0
    /// disables `cp.push`.
    ///
    /// A change applies to uploads that begin afterwards.
    pub file_recv_bytes_max: u64,

    /// Named targets, for `-N`, `N@` and top files. Each value is a compound target, a list of its
    /// words, or a list of minion ids. Every minion and every viewer can read them.
    ///
    /// A change applies to jobs that are submitted afterwards, and immediately to pillar and to the
    /// mine.
    #[schemars(with = "saltern_wire::Map")]
    pub nodegroups: NodeGroups,

    /// The path of the top file in each environment, for states and for pillar.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub state_top: String,

    /// The only environment whose top file a highstate without `saltenv` reads. The empty string
    /// means that the top files of all environments are read.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub state_top_saltenv: String,

    /// How the top files of states are combined. With `merge`, the top file of `base` may define
    /// any environment, and each other top file only its own, if `base` does not. With `same`, each
    /// top file defines only its own environment. With `merge_all`, all sections of all top files
    /// count.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub top_file_merging_strategy: String,

    /// The environment whose top file defines the environments that have none, if
    /// `top_file_merging_strategy` is `same`.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub default_top: String,

    /// The environments whose top files of states are read, in this order. An empty list means all
    /// of them. The pillar of these environments is merged in this order, before that of the
    /// others.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub env_order: Vec<String>,

    /// The renderers for a state or pillar file that names none in its first line. `saltern config
    /// set` accepts only Salt's own renderers. To use a custom renderer from your tree's
    /// `_renderers`, set this in `master.yaml` instead.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub renderer: String,

    /// The options of Jinja, such as `trim_blocks`, for top files and for the templates of
    /// managed files.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub jinja_env: Map,

    /// The options of Jinja, such as `trim_blocks`, for state and pillar files other than
    /// top files.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub jinja_sls_env: Map,

    /// Whether `trim_blocks` is on in both `jinja_env` and `jinja_sls_env`.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub jinja_trim_blocks: bool,

    /// Whether `lstrip_blocks` is on in both `jinja_env` and `jinja_sls_env`.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub jinja_lstrip_blocks: bool,

    /// Whether states without requisites or `order` run in the order in which they are written.
    /// Otherwise they run in the order of their module, name and function.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub state_auto_order: bool,

    /// Whether state runs stop at the first state that fails, on every minion. The argument
    /// `failhard` of a run overrides it.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub failhard: bool,

    /// Whether every minion combines consecutive `pkg.installed` states into one call of the
    /// package manager.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub state_aggregate: bool,

    /// Whether every minion sends the event `salt/job/<jid>/prog/<id>/<number>` after each state.
    /// The argument `state_events` of a run overrides it.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub state_events: bool,

    /// The release of Salt to follow where Salt's releases give conflicting results, such as in the
    /// order of states. 3007 has the same effect as 3006, which also suits older trees.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub salt_compatibility: u64,

    /// Whether the mistakes in states and pillar that Salt tolerates are errors instead of
    /// warnings. A run with such a mistake then does not start.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub strict: bool,

    /// The defaults for the flags of `salt` and `salt-run`, under the names that they have in
    /// Salt's configuration, such as `state_output`, `timeout` and `batch_safe_limit`. A flag
    /// overrides its default.
    ///
    /// A change applies to the commands that start afterwards.
    pub cli_defaults: Map,

    /// Globs for further tags under `salt/` or `saltern/` that minions may send, such as
    /// `salt/custom/*`. By default, a minion can use only its own tags there. Do not list the tags
    /// of the cluster's own events, because every minion could then forge them.
    ///
    /// A change takes effect immediately.
    pub minion_event_tags: Vec<String>,

    /// The id of the minion that runs those states of an orchestration that Salt would run on its
    /// master, such as `cmd.run`. The templates of orchestrations also see its grains. The empty
    /// string means that such states are refused. The minion's key must be accepted first.
    ///
    /// A change applies to the states that begin afterwards.
    pub orchestration_minion: String,

    /// The id under which the results and events of orchestrations name the master. Set it to the
    /// id that Salt's results had, such as `salt1_master`, if scripts or rules look for that. No
    /// minion can have this id. Pillar, permissions and templates always use `saltern_master`.
    ///
    /// A change applies to the orchestrations that start afterwards.
    pub salt_master_id: String,

    /// The ids of the minions that create and destroy machines, at most 64. Each reads providers,
    /// profiles and their credentials from its own pillar and configuration. They also make the
    /// secrets with which new machines enrol, so list only minions that you trust.
    ///
    /// A change applies to the operations that start afterwards.
    pub cloud_minions: Vec<saltern_wire::MinionId>,

    /// The pillar environment of the minions and jobs that name none. It does not apply if
    /// `pillarenv_from_saltenv` is on. The empty string means that the pillar of all environments
    /// is merged.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub pillarenv: String,

    /// Whether a run that has a `saltenv` and no `pillarenv` gets the pillar environment of the
    /// same name.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub pillarenv_from_saltenv: bool,

    /// How data from several pillar files and sources is merged: `smart`, `recurse`, `overwrite` or
    /// `none`, as in Salt.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub pillar_source_merging_strategy: String,

    /// Whether lists are joined when pillar data is merged. Otherwise the later list replaces the
    /// earlier one.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub pillar_merge_lists: bool,

    /// Whether the values of an included pillar file override those of the file that includes it.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub pillar_includes_override_sls: bool,

    /// The pillar keys by which minions, and operators who may not read pillar, can target, such as
    /// `["role", "app:tier"]`. A key includes everything below it. Every minion can then find out
    /// which minions have a given value there, so list no key with confidential values.
    ///
    /// A change takes effect immediately.
    pub pillar_target_keys: Vec<String>,

    /// Whether pillar templates may print undefined variables. Otherwise rendering fails.
    ///
    /// A change applies to jobs that are submitted afterwards.
    pub allow_undefined: bool,

    /// Whether a minion may delete its own key with `saltutil.revoke_auth`.
    ///
    /// A change applies at once.
    pub allow_minion_key_revoke: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            keep_jobs_seconds: 24 * 3600,
            keep_events_seconds: 24 * 3600,
            keep_events_bytes: 1 << 30,
            job_ttl_ms: 60_000,
            pending_keys_max: saltern_wire::limits::PENDING_KEYS_MAX,
            pending_keys_seconds: 7 * 24 * 3600,
            open_jobs_max: saltern_wire::limits::OPEN_JOBS_MAX,
            return_bytes_max: saltern_wire::limits::RETURN_BYTES_MAX as u64,
            minion_quota_bytes: 1 << 30,
            // This is enough for a job each second, with 90 days of the audit log.
            token_quota_bytes: 8 << 30,
            // This leaves half of `keep_events_bytes` to the events of others.
            webhook_quota_bytes: 512 << 20,
            keepalive_interval_ms: 5_000,
            auth_max_stale_seconds: saltern_wire::freshness::AGE_SECONDS_MAX_DEFAULT,
            auto_accept: false,
            allow_minion_key_revoke: true,
            // This is half the capacity of a gigabit network. The rest is left for log entries,
            // jobs and heartbeats.
            snapshot_mib_per_second: 64,
            profile: ProfileChoice::Auto,
            timing: Profile::Lan,
            preferred_region: String::new(),
            preferred_region_seconds: 30,
            auto_replace: false,
            auto_replace_seconds: 600,
            min_voters: 3,
            drain_spread_ms: 30_000,
            // Well above the round trip and the fsync of a busy minion.
            offer_again_ms: 2_000,
            attach_per_second: 0,
            reconnect_window_ms_max: 30_000,
            failback_seconds: 120,
            failback_per_second: 200,
            audit_keep_seconds: 90 * 24 * 3600,
            api_requests_per_second: 1_000,
            drills_allowed: false,
            drill_canary: 0,
            file_recv_bytes_max: 0,
            nodegroups: NodeGroups::default(),
            state_top: "top.sls".into(),
            state_top_saltenv: String::new(),
            top_file_merging_strategy: "merge".into(),
            default_top: "base".into(),
            env_order: Vec::new(),
            renderer: "jinja|yaml".into(),
            jinja_env: Map::new(),
            jinja_sls_env: Map::new(),
            jinja_trim_blocks: false,
            jinja_lstrip_blocks: false,
            state_auto_order: true,
            failhard: false,
            state_aggregate: false,
            state_events: false,
            salt_compatibility: 3008,
            strict: false,
            cli_defaults: Map::new(),
            minion_event_tags: Vec::new(),
            orchestration_minion: String::new(),
            salt_master_id: saltern_wire::id::MASTER_ID.into(),
            cloud_minions: Vec::new(),
            pillarenv: String::new(),
            pillarenv_from_saltenv: false,
            pillar_source_merging_strategy: "smart".into(),
            pillar_merge_lists: false,
            pillar_includes_override_sls: false,
            pillar_target_keys: Vec::new(),
            allow_undefined: false,
        }
    }
}

/// The reason why a cluster setting could not be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// There is no such setting.
    #[error("unknown setting {name:?}; the valid settings are {known}")]
    Unknown {
        /// The requested name.
        name: String,
        /// The names of all settings, separated by commas.
        known: String,
    },
    /// The value has the wrong type or is out of range for the setting.
    #[error("invalid value {value} for the setting {name}: {cause}")]
    Value {
        /// The name of the setting.
        name: String,
        /// The rejected value, as JSON.
        value: String,
        /// The reason why the value was rejected.
        cause: String,
    },
}

/// A key in a master's configuration that is not in effect, because the cluster's setting has
/// another value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverriddenSetting {
    name: String,
    configured: saltern_wire::Value,
    effective: saltern_wire::Value,
}

impl OverriddenSetting {
    /// Returns instructions for the operator on how to make the master's configuration and the
    /// cluster setting agree.
    pub fn remedy(&self) -> String {
        let Self { name, configured, .. } = self;
        format!(
            "run `saltern config set {name} {configured}`, or remove the key from the \
             configuration file and restart this master"
        )
    }
}

impl fmt::Display for OverriddenSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, configured, effective } = self;
        write!(
            f,
            "this master's configuration has `{name}: {configured}`, \
             but the cluster's setting is {effective}"
        )
    }
}

impl Settings {
    /// Returns the time for which events are kept. They do not outlast the jobs that they name.
    pub fn event_retention(&self) -> Duration {
        Duration::from_secs(self.keep_events_seconds.min(self.keep_jobs_seconds))
    }

    /// Returns the values that an operator can choose for the setting `name`, or `None` if there is
    /// no numeric setting with that name.
    pub fn range(name: &str) -> Option<&'static RangeInclusive<u64>> {
        RANGES.iter().find(|(setting, _)| *setting == name).map(|(_, range)| range)
    }

    /// Checks a value that an operator has chosen, before it is proposed to the cluster.
    ///
    /// Fails with `Value` if `name` is a numeric setting and `value` is not an integer in its
    /// range, if a node group is invalid, or if an option for states or pillar is not obeyed.
    /// [`Self::set`] does not check this, because the state machine calls it, and must apply an
    /// existing log entry in the same way even if a later version changes a range.
    pub fn check_range(name: &str, value: &saltern_wire::Value) -> Result<(), SettingError> {
        if let ("nodegroups", Some(groups)) = (name, value.as_object()) {
            return NodeGroups::from(groups.clone()).check().map_err(|error| SettingError::Value {
                name: name.into(),
                value: "{…}".into(),
                cause: error.to_string(),
            });
        }

        if let ("cli_defaults", Some(defaults)) = (name, value.as_object())
            && let Err(error) = saltern_wire::cli_defaults::check(defaults)
        {
            let cause = error.to_string();
            return Err(SettingError::Value { name: name.into(), value: value.to_string(), cause });
        }

        if name == "minion_event_tags"
            && let Some(cause) = saltern_wire::minion_event::problem_with_patterns(value)
        {
            return Err(SettingError::Value { name: name.into(), value: value.to_string(), cause });
        }

        if name == "pillar_target_keys"
            && let Err(error) = PillarKeys::check(value)
        {
            let cause = error.to_string();
            return Err(SettingError::Value { name: name.into(), value: value.to_string(), cause });
        }

        let may_be_empty = name == "orchestration_minion";
        if matches!(name, "orchestration_minion" | "salt_master_id")
            && let Some(id) = value.as_str().filter(|id| !(may_be_empty && id.is_empty()))
            && let Err(error) = saltern_wire::MinionId::new(id)
        {
            let cause = error.to_string();
            return Err(SettingError::Value { name: name.into(), value: value.to_string(), cause });
        }

        if name == "cloud_minions"
            && value.as_array().is_none_or(|ids| ids.len() > CLOUD_MINIONS_MAX)
        {
            let cause = format!(
                "it must be a list of at most {CLOUD_MINIONS_MAX} minion ids, such as [\"ops-1\"]"
            );
            return Err(SettingError::Value { name: name.into(), value: value.to_string(), cause });
        }

        master_options::check(name, value).map_err(|error| SettingError::Value {
            name: name.into(),
            value: value.to_string(),
            cause: error.to_string(),
        })?;

        let Some(range) = Self::range(name) else { return Ok(()) };
        if value.as_u64().is_some_and(|number| range.contains(&number)) {
            return Ok(());
        }

        Err(SettingError::Value {
            name: name.into(),
            value: value.to_string(),
            cause: format!("it must be an integer from {} to {}", range.start(), range.end()),
        })
    }

    /// Returns the keys of a master's configuration whose values differ from these settings.
    pub fn overridden(&self, configured: &ConfiguredSettings) -> Vec<OverriddenSetting> {
        let compare = |(name, configured): (&String, &saltern_wire::Value)| {
            let effective = self.get(name).filter(|effective| effective != configured)?;
            Some(OverriddenSetting {
                name: name.clone(),
                configured: configured.clone(),
                effective,
            })
        };
        configured.iter().filter_map(compare).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn with_changes_only_the_named_setting() {
        let changed = Settings::default().with("job_ttl_ms", &json!(5)).expect("fits");
        assert_eq!(changed, Settings { job_ttl_ms: 5, ..Settings::default() });
        let unknown =
            Settings::default().with("jobttl", &json!(5)).expect_err("no such setting").to_string();
        assert!(unknown.contains("job_ttl_ms"), "{unknown}");

        let geo = Settings::default().with("profile", &json!("geo")).expect("fits");
        assert_eq!(
            (geo.profile, geo.timing),
            (ProfileChoice::Geo, Profile::Geo),
            "a fixed profile takes effect immediately"
        );

        let auto = geo.with("profile", &json!("auto")).expect("fits");
        assert_eq!(
            (auto.profile, auto.timing),
            (ProfileChoice::Auto, Profile::Geo),
            "auto keeps the current timing until latency is measured"
        );

        let wrong = Settings::default()
            .with("job_ttl_ms", &json!("soon"))
            .expect_err("no number")
            .to_string();
        assert!(wrong.contains("soon"), "{wrong}");
    }

    #[test]
    fn orchestration_minion_is_an_id_or_empty() {
        let check = |id: &str| Settings::check_range("orchestration_minion", &json!(id));
        assert_eq!([check("admin-1"), check("")], [Ok(()), Ok(())]);
        assert!(check("web-*").unwrap_err().to_string().contains("invalid minion id"));

        let pushed = crate::automation::parse(&json!({"orchestration_minion": "admin-1"}));
        let refusal = pushed.unwrap_err().to_string();
        assert!(refusal.contains("this key is a cluster setting; use `saltern config set"));
    }

    #[test]
    fn salt_master_id_is_an_id() {
        let check = |id: &str| Settings::check_range("salt_master_id", &json!(id));
        assert_eq!(check("salt1_master"), Ok(()));
        assert!(check("").is_err() && check("a/b").is_err());
    }

    #[test]
    fn pillar_target_keys_have_no_wildcards() {
        let check = |key: &str| Settings::check_range("pillar_target_keys", &json!([key]));
        assert_eq!(check("app:tier"), Ok(()));
        assert!(check("app:*").unwrap_err().to_string().contains("without wildcards"));
    }

    #[test]
    fn cloud_minions_is_a_list_of_ids() {
        let set = |value: saltern_wire::Value| {
            Settings::check_range("cloud_minions", &value)?;
            Settings::default().with("cloud_minions", &value)
        };

        assert_eq!(set(json!(["ops-1"])).unwrap().cloud_minions[0].as_str(), "ops-1");
        assert!(set(json!("ops-1")).unwrap_err().to_string().contains("must be a list"));
        assert!(set(json!(["ops-*"])).unwrap_err().to_string().contains("invalid minion id"));
    }

    #[test]
    fn every_numeric_setting_has_a_range_that_fits_its_type_and_default() {
        let defaults = serde_json::to_value(Settings::default()).expect("JSON");
        for (name, default) in defaults.as_object().expect("a struct") {
            assert_eq!(Settings::range(name).is_some(), default.is_number(), "{name}");
            assert_eq!(Settings::check_range(name, default), Ok(()));
        }

        for (name, range) in RANGES {
            for limit in [json!(range.start()), json!(range.end())] {
                assert_eq!(Settings::check_range(name, &limit), Ok(()));
                Settings::default().with(name, &limit).expect("the limit fits the type");
            }
        }
    }

    #[test]
    fn a_value_out_of_range_is_rejected_with_the_range() {
        for value in [json!(0), json!(999), json!(604_800_001), json!(-1), json!("soon")] {
            let error = Settings::check_range("job_ttl_ms", &value).expect_err("out of range");
            assert!(error.to_string().ends_with("an integer from 1000 to 604800000"), "{error}");
        }
    }
}
