//! The cluster's settings. They are replicated, so every master has the same values.

use crate::profile::{Profile, ProfileChoice};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The values that one master's configuration file gives for cluster settings, by setting name.
pub type ConfiguredSettings = BTreeMap<String, crate::Value>;

/// The cluster-wide settings, which are replicated to every master. Change one with
/// `saltern config set NAME VALUE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The time for which job results are retained after the job has ended, in seconds of cluster
    /// time.
    pub keep_jobs_seconds: u64,
    /// The time during which minions may accept a job if `--ttl` is not given, in milliseconds.
    pub job_ttl_ms: u64,
    /// The maximum number of pending (unaccepted) minion keys.
    pub pending_keys_max: u32,
    /// The time for which a pending minion key is retained, in seconds.
    pub pending_keys_seconds: u64,
    /// The maximum number of jobs that may be open at the same time.
    pub open_jobs_max: u32,
    /// The maximum total size of one minion's return for one job, in bytes.
    pub return_bytes_max: u64,
    /// The interval between the keepalives that a master sends to its minions, in milliseconds.
    pub keepalive_interval_ms: u64,
    /// The time for which a master that has lost contact with the quorum still lets minions
    /// connect, in seconds.
    pub auth_max_stale_seconds: u64,
    /// Whether new minion keys are accepted without an operator. Intended for test environments.
    pub auto_accept: bool,
    /// The maximum rate at which a master sends a snapshot to another master, in MiB per second. 0
    /// means unlimited.
    pub snapshot_mib_per_second: u64,
    /// The Raft timing profile for the latency between the masters: `auto`, `lan`, `metro` or
    /// `geo`.
    pub profile: ProfileChoice,
    /// The timing profile in effect. It is derived from `profile` and cannot be set directly.
    pub timing: Profile,
    /// The region that should hold the Raft leader. Empty for no preference.
    pub preferred_region: String,
    /// The time for which a master in `preferred_region` must be healthy before leadership is
    /// transferred to it, in seconds.
    pub preferred_region_seconds: u64,
    /// Whether a voter that has been unreachable for `auto_replace_seconds` is replaced by an
    /// up-to-date learner from the same region.
    pub auto_replace: bool,
    /// The time for which a voter must be unreachable before it is replaced, in seconds on the
    /// leader's own clock.
    pub auto_replace_seconds: u64,
    /// The minimum number of voters that must be reachable after an automatic replacement. With
    /// fewer, only an operator can replace a master.
    pub min_voters: u32,
    /// The period over which a draining master asks its minions, one by one, to move to other
    /// masters, in milliseconds.
    pub drain_spread_ms: u64,
    /// The delay before a job is offered again to a minion that has not accepted it, in
    /// milliseconds. The delay doubles with each further offer, up to three times.
    pub offer_again_ms: u64,
    /// The maximum number of minions per second that each master lets connect. With 0, each master
    /// uses its own measured capacity.
    pub attach_per_second: u32,
    /// The maximum period over which the minions of a failed master spread their first attempts to
    /// connect to other masters, in milliseconds. 0 disables the spreading, and minions cap the
    /// value at 30 seconds. The masters handle any remaining overload by assigning time slots to
    /// connecting minions.
    pub reconnect_window_ms_max: u64,
    /// The time for which a master must be healthy before the minions that prefer it move back to
    /// it, in seconds.
    pub failback_seconds: u64,
    /// The maximum number of minions per second that move back to one master.
    pub failback_per_second: u32,
    /// The time for which audit log entries are retained, in seconds of cluster time.
    pub audit_keep_seconds: u64,
    /// The maximum number of API requests per second that a master serves for each token and for
    /// each client address. 0 means unlimited. The limit does not apply to the master's Unix
    /// socket.
    pub api_requests_per_second: u32,
    /// Whether admins may run drills, which deliberately inject faults for a limited time.
    pub drills_allowed: bool,
    /// The value of the most recent test write (canary) made by a drill. It has no other effect.
    pub drill_canary: u64,
    /// The maximum number of bytes that each minion may store on a master with `cp.push`. 0
    /// disables `cp.push`.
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
    configured: crate::Value,
    effective: crate::Value,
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

    /// Returns a copy of the settings in which the setting `name` has the given `value`.
    ///
    /// Fails with `Unknown` if there is no such setting, and with `Value` if `value` does not
    /// deserialize as the setting's type.
    pub fn with(&self, name: &str, value: &crate::Value) -> Result<Self, SettingError> {
        let invalid_value = |cause: &dyn fmt::Display| SettingError::Value {
            name: name.into(),
            value: value.to_string(),
            cause: cause.to_string(),
        };

        // Go through JSON, so that the field can be looked up by name and serde validates the
        // value.
        let mut json = serde_json::to_value(self).map_err(|error| invalid_value(&error))?;
        // List the names of all settings, for the error message.
        let known = json
            .as_object()
            .map(|map| map.keys().cloned().collect::<Vec<_>>().join(", "))
            .unwrap_or_default();
        let Some(field) = json.get_mut(name) else {
            return Err(SettingError::Unknown { name: name.into(), known });
        };

        *field = value.clone();
        let mut changed: Self =
            serde_json::from_value(json).map_err(|error| invalid_value(&error))?;

        // The setting `profile` chooses the timing profile, the set of timeouts that suits the
        // network's latency, and `timing` is the one in effect. A fixed choice takes effect
        // immediately. With `auto`, the current one stays in effect.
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
}
