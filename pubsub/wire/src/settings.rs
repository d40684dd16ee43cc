//! The cluster's settings. They are replicated, so every master has the same values.

use crate::profile::{Profile, ProfileChoice};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The cluster settings that one master's configuration sets, by name.
pub type ConfiguredSettings = BTreeMap<String, crate::Value>;

/// All replicated settings with their defaults. `saltern config set NAME VALUE` changes one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// How long results are kept after their job ended, in seconds of logical time.
    pub keep_jobs_seconds: u64,
    /// How long a job may be accepted when `--ttl` is not given, in milliseconds.
    pub job_ttl_ms: u64,
    /// Most pending keys.
    pub pending_keys_max: u32,
    /// How long a pending key is remembered, in seconds.
    pub pending_keys_seconds: u64,
    /// Most jobs open at one time.
    pub open_jobs_max: u32,
    /// Largest return over all parts, in bytes.
    pub return_bytes_max: u64,
    /// Milliseconds between two keepalives of a master.
    pub keepalive_interval_ms: u64,
    /// How long a master without quorum contact still lets minions attach, in seconds.
    pub auth_max_stale_seconds: u64,
    /// Whether new keys are accepted without an operator. For test beds.
    pub auto_accept: bool,
    /// How fast a master sends a snapshot to another one at most, in MiB per second; 0 for as fast
    /// as it goes.
    pub snapshot_mib_per_second: u64,
    /// How far apart the masters are: `auto`, `lan`, `metro` or `geo`.
    pub profile: ProfileChoice,
    /// What the profile came to. It follows `profile` and is not set by hand.
    pub timing: Profile,
    /// The region whose masters are to lead; empty for none.
    pub preferred_region: String,
    /// How long a master of that region has to be well before it is given the leadership, in
    /// seconds.
    pub preferred_region_seconds: u64,
    /// Whether a voter that is gone for `auto_replace_seconds` gives its vote to a learner of its
    /// region that has caught up.
    pub auto_replace: bool,
    /// How long a voter must have been out of reach before it is replaced, in seconds of the
    /// leader's own clock.
    pub auto_replace_seconds: u64,
    /// Voters that must answer after a replacement: with fewer, no master is replaced without an
    /// operator.
    pub min_voters: u32,
    /// How long a draining master takes to ask its minions to move, one after the other, in
    /// milliseconds.
    pub drain_spread_ms: u64,
    /// How long a minion may leave a job unaccepted before it is offered to it again for the first
    /// time, in milliseconds. The time doubles with every further offer, three times.
    pub offer_again_ms: u64,
    /// How many minions a second each master lets attach at most; 0 for as many as it has measured
    /// that it can.
    pub attach_per_second: u32,
    /// Over how long the minions of a master that dies spread their first attempts at the others,
    /// at most, in milliseconds; 0 for not at all. What is left after that, slots do. Minions obey
    /// half a minute and no more.
    pub reconnect_window_ms_max: u64,
    /// How long a master has to be well before minions that would rather be there come back to it,
    /// in seconds.
    pub failback_seconds: u64,
    /// How many minions come back to one master a second, at most.
    pub failback_per_second: u32,
    /// How long who did what is kept, in seconds of logical time.
    pub audit_keep_seconds: u64,
    /// Requests a second that one token, and one address, gets from one master; 0 for as many as it
    /// asks. Not for the socket.
    pub api_requests_per_second: u32,
    /// Whether operators who administer may make drills: faults on purpose, for a while.
    pub drills_allowed: bool,
    /// What the newest canary of a drill wrote; nothing depends on it.
    pub drill_canary: u64,
    /// Bytes that each minion may leave on a master with `cp.push`; 0 refuses it.
    pub file_recv_bytes_max: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            keep_jobs_seconds: 24 * 3600,
            job_ttl_ms: 60_000,
            pending_keys_max: crate::limits::PENDING_KEYS_MAX,
            pending_keys_seconds: 7 * 24 * 3600,
            open_jobs_max: crate::limits::OPEN_JOBS_MAX,
            return_bytes_max: crate::limits::RETURN_BYTES_MAX as u64,
            keepalive_interval_ms: 5_000,
            auth_max_stale_seconds: 24 * 3600,
            auto_accept: false,
            // Half of what a gigabit network carries: the rest belongs to entries, jobs and
            // heartbeats.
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
        }
    }
}

/// Why a setting was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// There is no such setting.
    #[error("there is no setting {name:?}; there are {known}")]
    Unknown {
        /// What was asked for.
        name: String,
        /// What there is, comma separated.
        known: String,
    },
    /// The value does not fit.
    #[error("{value} does not fit the setting {name}: {cause}")]
    Value {
        /// Which setting.
        name: String,
        /// The value as JSON.
        value: String,
        /// Why.
        cause: String,
    },
}

/// A key in a master's configuration that is not in effect, because the cluster's setting has
/// another value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverriddenSetting {
    name: String,
    configured: crate::Value,
    effective: crate::Value,
}

impl OverriddenSetting {
    /// Says how to make the configuration and the cluster agree.
    pub fn remedy(&self) -> String {
        let Self { name, configured, .. } = self;
        format!(
            "run `saltern config set {name} {configured}`, or remove the key and restart this \
             master"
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
    /// Returns the value of the setting `name`, or `None` if there is no such setting.
    pub fn get(&self, name: &str) -> Option<crate::Value> {
        serde_json::to_value(self).ok()?.get(name).cloned()
    }

    /// Returns the keys of a master's configuration whose values differ from these settings.
    pub fn overridden(&self, configured: &ConfiguredSettings) -> Vec<OverriddenSetting> {
        let compare = |(name, configured): (&String, &crate::Value)| {
            let effective = self.get(name).filter(|effective| effective != configured)?;
            Some(OverriddenSetting {
                name: name.clone(),
                configured: configured.clone(),
                effective,
            })
        };
        configured.iter().filter_map(compare).collect()
    }

    /// A copy with `name` set to `value`.
    pub fn with(&self, name: &str, value: &crate::Value) -> Result<Self, SettingError> {
        let refuse = |cause: &dyn fmt::Display| SettingError::Value {
            name: name.into(),
            value: value.to_string(),
            cause: cause.to_string(),
        };
        let mut all = serde_json::to_value(self).map_err(|error| refuse(&error))?;
        let known = all
            .as_object()
            .map(|map| map.keys().cloned().collect::<Vec<_>>().join(", "))
            .unwrap_or_default();
        let Some(slot) = all.get_mut(name) else {
            return Err(SettingError::Unknown { name: name.into(), known });
        };

        *slot = value.clone();
        let mut changed: Self = serde_json::from_value(all).map_err(|error| refuse(&error))?;

        // A profile that was chosen is in force; one that is left to measuring stays what it came
        // to so far.
        if name == "profile" {
            changed.timing = changed.profile.fixed().unwrap_or(changed.timing);
        }

        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn one_setting_changes_and_the_rest_stay() {
        let changed = Settings::default().with("job_ttl_ms", &json!(5)).expect("fits");
        assert_eq!(changed, Settings { job_ttl_ms: 5, ..Settings::default() });
        let unknown =
            Settings::default().with("jobttl", &json!(5)).expect_err("no such setting").to_string();
        assert!(unknown.contains("job_ttl_ms"), "{unknown}");

        let geo = Settings::default().with("profile", &json!("geo")).expect("fits");
        assert_eq!(
            (geo.profile, geo.timing),
            (ProfileChoice::Geo, Profile::Geo),
            "a chosen profile is in force"
        );

        let auto = geo.with("profile", &json!("auto")).expect("fits");
        assert_eq!(
            (auto.profile, auto.timing),
            (ProfileChoice::Auto, Profile::Geo),
            "until something is measured"
        );

        let wrong = Settings::default()
            .with("job_ttl_ms", &json!("soon"))
            .expect_err("no number")
            .to_string();
        assert!(wrong.contains("soon"), "{wrong}");
    }
}
