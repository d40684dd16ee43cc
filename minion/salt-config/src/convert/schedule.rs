//! Converts one schedule of a master or a minion, and reports where it runs at other times than in
//! Salt. A value that is invalid is left for the program to refuse.

use super::{Class, Converter};
use saltern_config_loader::salt::{Role, is_true};
use saltern_wire::schedule::Timing;
use saltern_wire::{Map, Value};

/// The keys of a schedule that Salt reads, apart from those for its timing.
const SALT_KEYS: &str = "function func fun args kwargs name enabled maxrunning metadata returner \
                         return_config return_kwargs return_job jid_include dry_run";

/// The keys of an interval.
const INTERVAL_KEYS: [&str; 4] = ["seconds", "minutes", "hours", "days"];

impl Converter<'_> {
    /// Rewrites the `entry` of the schedule `name`, so that it runs as in Salt. Changes nothing if
    /// `name` is an option of all schedules.
    pub fn convert_schedule(&mut self, name: &str, entry: &mut Value) {
        let Some(fields) = entry.as_object_mut().filter(|_| !Timing::KEYS.contains(&name)) else {
            return;
        };
        self.remove_unused_fields(name, fields);

        // Salt drops the fraction of an interval.
        for (_, count) in fields.iter_mut().filter(|(key, _)| INTERVAL_KEYS.contains(&key.as_str()))
        {
            if let Some(number) = count.as_f64().filter(|number| *number >= 0.0) {
                *count = (number as u64).into();
            }
        }

        let shared = self.salt.get("schedule");
        let has = |key: &str| is_true(fields.get(key).unwrap_or(&shared[key]));
        let has_interval = INTERVAL_KEYS.into_iter().any(has);
        if has("splay") && (has_interval || has("run_on_start")) {
            let consequence = "the splay also delays the run at the start, and does not lengthen \
                               the interval as in Salt";
            self.report(&format!("schedule:{name}:splay"), Class::Differs, consequence);
        }
        if let Some(key) =
            ["range", "skip_during_range", "after", "until"].into_iter().find(|key| has(key))
        {
            let consequence = "unlike in Salt, all restrictions apply together, also to the run at \
                               the start, and a range may span midnight";
            self.report(&format!("schedule:{name}:{key}"), Class::Differs, consequence);
        }

        if ["when", "cron", "once"].into_iter().any(has) && !has("missed") {
            fields.insert("missed".into(), "skip".into());
            let reason = "Salt does not catch up on a time at which it was stopped";
            self.report(&format!("schedule:{name}:missed"), Class::Added, reason);
        }
    }

    /// Removes and reports the `fields` that Saltern does not support and that affect neither what
    /// the schedule `name` runs nor when. Saltern would otherwise refuse the whole schedule.
    fn remove_unused_fields(&mut self, name: &str, fields: &mut Map) {
        let is_master = self.salt.role == Role::Master;
        for (key, value) in fields.clone() {
            let is_known =
                SALT_KEYS.split_whitespace().chain(Timing::KEYS).any(|known| known == key)
                    || Timing::refusal(&key).is_some();
            let (class, consequence) = match key.as_str() {
                _ if !is_known => (Class::Ignored, "Salt's scheduler does not read this key"),
                "jid_include" | "return_job" if is_master && value == false => {
                    (Class::Differs, "the cluster records every run")
                }
                "returner" | "return_config" | "return_kwargs" if is_master => {
                    (Class::Unsupported, "the result of a runner reaches only `event_return`")
                }
                _ => continue,
            };

            fields.shift_remove(&key);
            self.report(&format!("schedule:{name}:{key}"), class, consequence);
        }
    }
}
