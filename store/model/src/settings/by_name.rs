//! Reads and changes one setting by its name, without converting the other settings.

use super::{SettingError, Settings};
use saltern_wire::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The names and the new values of the settings that one command has changed.
pub type ChangedSettings = Vec<(String, Value)>;

impl SettingError {
    /// Returns the error for `name`, which is not the name of a setting.
    pub(crate) fn unknown(name: &str) -> Self {
        Self::Unknown { name: name.into(), known: NAMES.join(", ") }
    }
}

impl Settings {
    /// Returns the value of the setting `name`, or `None` if there is no such setting.
    pub fn get(&self, name: &str) -> Option<Value> {
        field(self, name).map(Field::get)
    }

    /// Gives the setting `name` the `value`, and returns the settings that have changed. These are
    /// none if it already had that value, and two if a new `profile` also changes `timing`.
    ///
    /// Fails with `Unknown` if there is no such setting, and with `Value` if `value` does not
    /// deserialize as the setting's type. Nothing is changed then.
    pub fn set(&mut self, name: &str, value: &Value) -> Result<ChangedSettings, SettingError> {
        let Some(field) = field_mut(self, name) else {
            return Err(SettingError::unknown(name));
        };
        let has_changed = field.set(value).map_err(|error| SettingError::Value {
            name: name.into(),
            value: value.to_string(),
            cause: error.to_string(),
        })?;
        let mut changed = if has_changed { vec![(name.into(), field.get())] } else { Vec::new() };

        // A fixed profile takes effect immediately. With `auto`, the current one stays in effect.
        if name == "profile"
            && let Some(fixed) = self.profile.fixed().filter(|fixed| *fixed != self.timing)
        {
            self.timing = fixed;
            changed.push(("timing".into(), Field::get(&fixed)));
        }

        Ok(changed)
    }

    /// Returns a copy of the settings in which the setting `name` has the given `value`.
    ///
    /// Fails like [`Self::set`].
    pub fn with(&self, name: &str, value: &Value) -> Result<Self, SettingError> {
        let mut copy = self.clone();
        copy.set(name, value)?;
        Ok(copy)
    }

    /// Returns the settings whose values differ from those in `earlier`.
    pub fn changes_since(&self, earlier: &Self) -> ChangedSettings {
        let names = NAMES.iter().filter(|name| self.get(name) != earlier.get(name));
        names.filter_map(|name| Some(((*name).to_owned(), self.get(name)?))).collect()
    }
}

/// A field of [`Settings`], whatever its type.
trait Field {
    fn get(&self) -> Value;

    /// Takes `value`, and returns whether it differs from the previous one.
    fn set(&mut self, value: &Value) -> serde_json::Result<bool>;
}

impl<T: Serialize + DeserializeOwned + PartialEq> Field for T {
    fn get(&self) -> Value {
        serde_json::json!(self)
    }

    fn set(&mut self, value: &Value) -> serde_json::Result<bool> {
        let parsed = T::deserialize(value)?;
        if parsed == *self {
            return Ok(false);
        }
        *self = parsed;
        Ok(true)
    }
}

/// Declares the lookup of fields by name. It does not compile if a field is missing from the list.
macro_rules! fields {
    ($($field:ident)*) => {
        const NAMES: &[&str] = &[$(stringify!($field)),*];

        fn field<'a>(settings: &'a Settings, name: &str) -> Option<&'a dyn Field> {
            let Settings { $($field),* } = settings;
            match name {
                $(stringify!($field) => Some($field),)*
                _ => None,
            }
        }

        fn field_mut<'a>(settings: &'a mut Settings, name: &str) -> Option<&'a mut dyn Field> {
            match name {
                $(stringify!($field) => Some(&mut settings.$field),)*
                _ => None,
            }
        }
    };
}

fields! {
    keep_jobs_seconds keep_events_seconds keep_events_bytes job_ttl_ms pending_keys_max
    pending_keys_seconds open_jobs_max return_bytes_max keepalive_interval_ms auth_max_stale_seconds
    auto_accept allow_minion_key_revoke
    snapshot_mib_per_second profile timing preferred_region preferred_region_seconds
    auto_replace auto_replace_seconds min_voters drain_spread_ms offer_again_ms attach_per_second
    reconnect_window_ms_max failback_seconds failback_per_second audit_keep_seconds
    api_requests_per_second drills_allowed drill_canary file_recv_bytes_max nodegroups state_top
    state_top_saltenv top_file_merging_strategy default_top env_order renderer jinja_env
    jinja_sls_env jinja_trim_blocks jinja_lstrip_blocks state_auto_order failhard state_aggregate
    state_events salt_compatibility strict cli_defaults minion_event_tags orchestration_minion
    salt_master_id
    cloud_minions pillarenv pillarenv_from_saltenv pillar_source_merging_strategy pillar_merge_lists
    pillar_includes_override_sls pillar_target_keys allow_undefined minion_quota_bytes
    token_quota_bytes webhook_quota_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_setting_is_found_under_its_serialized_name() {
        let mut settings = Settings::default();
        for (name, value) in json!(settings).as_object().expect("a struct") {
            assert_eq!(settings.get(name).as_ref(), Some(value), "{name}");
            assert_eq!(settings.set(name, value), Ok(Vec::new()), "{name}");
        }
    }

    #[test]
    fn a_change_reports_the_setting_that_follows_it() {
        let mut settings = Settings::default();

        let changed = settings.set("profile", &json!("geo")).expect("a profile");

        assert_eq!(json!(changed), json!([["profile", "geo"], ["timing", "geo"]]));
        assert_eq!(settings.changes_since(&Settings::default()), changed);
    }
}
