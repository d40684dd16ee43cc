//! Converts a master's schedules, returners and permissions of peers into definitions of
//! automations.
//!
//! Each entry is added only if `saltern automation push` would still accept the whole file. An
//! entry that it would refuse is reported with the reason, and does not affect the others.

use super::{MasterConverter, Secret, SecretValue};
use saltern_config_loader::salt::is_true;
use saltern_model::automation;
use saltern_model::automation::returner::{BUILT_IN, is_password_option, plain};
use saltern_salt_config::convert::{Class, refers_to_database, to_mapping, to_text};
use saltern_salt_config::items;
use saltern_wire::returner::parse_names;
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::{Map, Value};
use serde_json::json;

/// The master's keys that this module converts, apart from the options of returners.
pub(super) const KEYS: [&str; 8] = [
    "schedule",
    "peer",
    "peer_run",
    "event_return",
    "event_return_whitelist",
    "event_return_blacklist",
    "master_job_cache",
    "ext_job_cache",
];

/// The keys beside the schedules that apply to all of them.
const SHARED_SCHEDULE_KEYS: [&str; 3] = ["enabled", "splay", "skip_during_range"];

/// The keys of a schedule that name a time of day, which Salt reads in the master's time zone.
const LOCAL_TIME_KEYS: [&str; 7] =
    ["cron", "when", "once", "range", "skip_during_range", "after", "until"];

/// The keys that select returners.
const SELECTING_KEYS: [&str; 3] = ["event_return", "master_job_cache", "ext_job_cache"];

/// The keys that filter the events of `event_return`.
const EVENT_FILTER_KEYS: [&str; 2] = ["event_return_whitelist", "event_return_blacklist"];

/// The returners that store jobs on a Salt master's own disk.
const LOCAL_RETURNERS: [&str; 2] = ["local_cache", "salt_cache"];

impl MasterConverter<'_> {
    /// Adds the master's schedules to the definitions in `config`. `zone` is the time zone of
    /// Salt's master, or `None` if that is UTC or unknown. Returns the security warnings.
    pub(super) fn convert_schedules(
        &mut self,
        config: &mut Map,
        zone: Option<&str>,
    ) -> Vec<String> {
        let mut entries = self.mapping_of("schedule");
        let mut shared = Map::new();
        for key in SHARED_SCHEDULE_KEYS {
            shared.extend(entries.shift_remove(key).map(|value| (key.to_owned(), value)));
        }

        // Salt names the schedules of its own maintenance with two underscores.
        entries.retain(|name, _| !name.starts_with("__"));

        let mut warnings = Vec::new();
        for (name, mut entry) in entries {
            let key = format!("schedule:{name}");
            self.converter.convert_schedule(&name, &mut entry);
            let has_local_time = LOCAL_TIME_KEYS
                .iter()
                .any(|key| entry.get(*key).is_some() || shared.contains_key(*key));
            let zone = zone.filter(|_| has_local_time && entry.get("timezone").is_none());

            let function = ["function", "func", "fun"].iter().find_map(|key| entry.get(*key));
            let function = function.map(to_text).unwrap_or_default();
            let (allow, wide) = super::reactor::permissions_for(&name, &function, &entry);
            let call = RunnerCall {
                client: Client::Runner,
                function,
                arguments: items(&entry["args"]).into(),
                keywords: to_mapping(&entry["kwargs"]),
            };
            if let Some(fields) = entry.as_object_mut() {
                fields.insert("start_paused".into(), true.into());
                fields.extend(zone.map(|zone| ("timezone".to_owned(), json!(zone))));
                fields.extend(allow.map(|allow| ("allow".to_owned(), allow)));
            }

            let mut extended = config.clone();
            extended.entry("schedule").or_insert_with(|| shared.clone().into())[&name] = entry;
            if !self.adopt(config, extended, &key) {
                continue;
            }

            warnings.extend(wide);
            let reason = "the schedules must not run while Salt's master still runs them; start \
                          them with `saltern automation resume --all --kind schedule`";
            self.converter.report("schedule:start_paused", Class::Added, reason);
            if let Some((class, text)) = self.examine_runner(&format!("the schedule {name}"), &call)
            {
                self.converter.report(&key, class, text);
            }
            if let Some(zone) = zone {
                let reason = format!("Salt reads its times in this host's time zone, {zone}");
                self.converter.report(&format!("{key}:timezone"), Class::Added, reason);
            }
        }
        warnings
    }

    /// Adds the master's `peer` and `peer_run` to the definitions in `config`.
    pub(super) fn convert_peers(&mut self, config: &mut Map) {
        for key in ["peer", "peer_run"] {
            for (callers, permissions) in self.mapping_of(key) {
                let mut kept = Vec::new();
                for (index, permission) in items(&permissions).iter().enumerate() {
                    if key == "peer_run" && self.is_converted_for_vault(permission) {
                        continue;
                    }
                    kept.push(permission.clone());
                    let mut extended = config.clone();
                    extended.entry(key).or_insert(Value::Null)[&callers] = json!(kept);
                    if !self.adopt(config, extended, &format!("{key}:{callers}:{}", index + 1)) {
                        kept.pop();
                    }
                }
            }

            if config.contains_key(key) {
                let consequence = "it moves to automation.yaml, where a pattern must match a whole \
                                   id or function; append `.*` to one that is meant as a prefix, \
                                   and name a custom function in full to allow its arguments";
                self.converter.report(key, Class::Differs, consequence);
            }
        }
    }

    /// Adds the master's returners to the definitions in `config`, and moves their passwords into
    /// secrets.
    pub(super) fn convert_returners(&mut self, config: &mut Map) {
        let selections = SELECTING_KEYS.map(|key| (key, self.selected_returners(key)));

        // A returner that has only options is for `--return`.
        let mut names: Vec<String> =
            selections.iter().flat_map(|(_, names)| names.clone()).collect();
        let paths = self.salt.options.keys().filter_map(|key| key.strip_prefix("returner."));
        names.extend(paths.filter_map(|path| path.split('.').next()).map(str::to_owned));
        names.sort();
        names.dedup();

        for name in names {
            let mut extended = config.clone();
            for (key, _) in selections.iter().filter(|(_, names)| names.contains(&name)) {
                let selected = extended.entry(*key).or_insert(Value::Null);
                *selected = [items(selected), &[json!(name)]].concat().into();
            }
            self.convert_returner(&name, config, extended);
        }

        for key in EVENT_FILTER_KEYS {
            let globs = self.salt.get(key).clone();
            if !is_true(&globs) {
                continue;
            }
            if !config.contains_key("event_return") {
                self.converter.report(key, Class::NotNeeded, "no returner gets events");
                continue;
            }

            let mut extended = config.clone();
            extended.insert(key.into(), globs);
            self.adopt(config, extended, key);
        }
    }

    /// Adds the options of the returner `name` to `extended`, which already selects the returner,
    /// and replaces `config` with the result if it is valid.
    fn convert_returner(&mut self, name: &str, config: &mut Map, mut extended: Map) {
        let key = format!("returner.{name}");
        let (mut options, origins) = self.returner_options(name);

        // External pillar of the same name, such as `mysql`, reads the same keys.
        if !to_mapping(self.salt.get("ext_pillar")).contains_key(name) {
            for origin in &origins {
                self.converter.withdraw(origin);
            }
        }

        if name == "postgres_local_cache" {
            let consequence = "it was left out, because it has tables of its own; use the \
                               returner postgres or pgjsonb";
            return self.converter.report(&key, Class::Unsupported, consequence);
        }
        if options.values().any(refers_to_database) {
            let consequence = "it was left out, because `sdb://` values are not looked up; write \
                               the value itself";
            return self.converter.report(&key, Class::Unsupported, consequence);
        }

        // The master's user cannot write where Salt did, and another path needs more privileges.
        if name == plain::FILE {
            options.shift_remove("filename");
        }

        let mut secrets = Vec::new();
        extract_passwords(&format!("returner-{name}"), &mut options, &mut secrets);
        extended.insert(key.clone(), options.into());
        if !self.adopt(config, extended, &key) {
            return;
        }

        let mut consequence = "it moves to automation.yaml with its options".to_owned();
        if name == plain::FILE {
            consequence += &format!("; its file is now {}", plain::FILE_DEFAULT);
        }
        for secret in &secrets {
            consequence += &format!("; a password becomes the secret {}", secret.name);
        }
        let class = if name == plain::FILE { Class::Differs } else { Class::Converted };
        self.converter.report(&key, class, consequence);
        self.secrets.extend(secrets);

        if !BUILT_IN.contains(&name) {
            self.enable_module("returners", name, &format!("the returner {name} is not built in"));
        }
    }

    /// Returns the names of the returners that Salt's `key` selects, without Salt's own job cache.
    fn selected_returners(&mut self, key: &str) -> Vec<String> {
        let salt = self.salt;
        if !is_true(salt.get(key)) {
            return Vec::new();
        }

        // `multi_returner` stands for the returners in the key of that name.
        let is_several = *salt.get(key) == "multi_returner";
        let mut names = match parse_names(salt.get(if is_several { "multi_returner" } else { key }))
        {
            Ok(names) => names,
            Err(problem) => {
                self.converter.report(
                    key,
                    Class::Unsupported,
                    format!("it was left out: {problem}"),
                );
                return Vec::new();
            }
        };

        names.retain(|name| !LOCAL_RETURNERS.contains(&name.as_str()));
        if names.is_empty() {
            self.converter.report(
                key,
                Class::NotNeeded,
                "the cluster always stores jobs and returns",
            );
        }
        names
    }

    /// Returns the options of the returner `name`, and the keys of Salt's that hold them.
    fn returner_options(&self, name: &str) -> (Map, Vec<String>) {
        // Keys such as `postgres.host` configure the execution module, and not the returner.
        let has_short_keys = !["pgjsonb", "postgres"].contains(&name);

        let mut options = Map::new();
        let mut origins = Vec::new();
        for (key, value) in &self.salt.options {
            let path = key.strip_prefix("returner.").or(has_short_keys.then_some(key.as_str()));
            let Some(rest) = path.and_then(|path| path.strip_prefix(name)) else { continue };
            match (rest.strip_prefix('.'), value) {
                (Some(option), _) => drop(options.insert(option.to_owned(), value.clone())),
                (None, Value::Object(fields)) if rest.is_empty() => options.extend(fields.clone()),
                (None, _) => continue,
            }
            origins.push(key.clone());
        }
        (options, origins)
    }

    /// Returns the entries of Salt's `key`. Reports the key if its value is not a mapping.
    pub(super) fn mapping_of(&mut self, key: &str) -> Map {
        let value = self.salt.get(key).clone();
        if is_true(&value) && !value.is_object() {
            self.converter.report(
                key,
                Class::Unsupported,
                "it was left out, because it is not a mapping",
            );
        }
        value.as_object().cloned().unwrap_or_default()
    }

    /// Replaces `config` with `extended` if a push would accept that, and otherwise reports the
    /// reason under `key`. Returns whether `config` was replaced.
    fn adopt(&mut self, config: &mut Map, extended: Map, key: &str) -> bool {
        if let Err(error) = automation::parse(&extended.clone().into()) {
            self.converter.report(
                key,
                Class::Unsupported,
                format!("it was left out: {}", error.problem),
            );
            return false;
        }
        *config = extended;
        true
    }
}

/// Replaces each password in `options` with the name of a secret, which begins with `prefix`, and
/// adds that secret to `secrets`. An empty password is removed.
fn extract_passwords(prefix: &str, options: &mut Map, secrets: &mut Vec<Secret>) {
    options.retain(|option, value| !is_password_option(option) || *value != "");
    for (option, value) in options {
        let name = format!("{prefix}-{option}").replace(['_', '.'], "-").to_lowercase();
        if let Some(fields) = value.as_object_mut() {
            extract_passwords(&name, fields, secrets);
        } else if is_password_option(option) && (value.is_string() || value.is_number()) {
            secrets.push(Secret { name: name.clone(), value: SecretValue::Text(to_text(value)) });
            *value = json!({ "secret": name });
        }
    }
}

/// Returns the name of this host's time zone, such as `Europe/Berlin`, or `None` if it is UTC or
/// cannot be found.
pub(super) fn local_time_zone() -> Option<String> {
    let file = std::fs::read_link("/etc/localtime").ok()?;
    let (_, name) = file.to_str()?.split_once("zoneinfo/")?;
    (!name.ends_with("UTC")).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MasterConversion, convert_master};
    use saltern_salt_config::{Role, SaltConfig, read};

    fn read_master(text: &str) -> SaltConfig {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("master"), text).expect("a file");
        read(dir.path(), Role::Master).expect("a configuration")
    }

    fn convert_text(text: &str) -> MasterConversion {
        convert_master(&read_master(text), &|_| Ok(()))
    }

    fn assert_findings(conversion: &MasterConversion, expected: &[&str]) {
        let findings: Vec<String> =
            conversion.config.findings.iter().map(ToString::to_string).collect();
        for part in expected {
            assert!(findings.iter().any(|each| each.contains(part)), "{part}: {findings:#?}");
        }
    }

    #[test]
    fn a_schedule_that_would_be_refused_does_not_affect_the_others() {
        let conversion = convert_text(
            "schedule:\n  splay: 10\n  update: {function: fileserver.update, minutes: 5}\n  \
             deploy: {function: queue.insert, hours: 1}\n  \
             clean: {function: key.delete, args: ['old-*'], days: 1}\n  \
             own: {function: own.report, days: 1}",
        );

        let schedules = &conversion.automation["schedule"];
        assert_eq!(schedules["splay"], 10);
        assert_eq!(
            schedules["update"],
            json!({"function": "fileserver.update", "minutes": 5, "start_paused": true})
        );
        assert_eq!(schedules["clean"]["allow"], json!({"keys": ["*"]}));
        assert!(
            schedules.get("deploy").is_none() && !conversion.config.keys.contains_key("schedule")
        );
        assert_findings(&conversion, &["`schedule:deploy`: it was left out: "]);
        assert_eq!(conversion.config.keys["salt_bridge"], true);
        assert!(
            conversion.config.security_warnings.concat().contains("The schedule \"clean\" may")
        );
    }

    #[test]
    fn a_time_of_day_keeps_the_time_zone_of_salts_master() {
        let salt = read_master(
            "schedule:\n  nightly: {function: test.arg, cron: '0 2 * * *'}\n  \
             often: {function: test.arg, seconds: 9}",
        );
        let mut master = MasterConverter::new(&salt, &|_| Ok(()));

        let mut config = Map::new();
        master.convert_schedules(&mut config, Some("Europe/Berlin"));

        assert_eq!(config["schedule"]["nightly"]["timezone"], "Europe/Berlin");
        assert!(config["schedule"]["often"].get("timezone").is_none());
        let reason = "Salt reads its times in this host's time zone, Europe/Berlin";
        let findings = master.converter.finish().findings;
        assert!(findings.iter().any(|finding| finding.consequence == reason));
    }

    #[test]
    fn only_the_permissions_of_peers_that_would_be_refused_are_left_out() {
        let conversion = convert_text(
            "peer:\n  web.*: [test.ping, {'G@role:ca': [x509.*]}, grains.get]\npeer_run: [a]",
        );

        let expected = json!({"peer": {"web.*": ["test.ping", "grains.get"]}});
        assert_eq!(Value::from(conversion.automation.clone()), expected);
        assert_findings(
            &conversion,
            &["`peer:web.*:2`: it was left out", "must match a whole id", "it is not a mapping"],
        );
    }

    #[test]
    fn the_passwords_of_returners_become_secrets() {
        let conversion = convert_text(
            "master_job_cache: pgjsonb\nevent_return: [pgjsonb, mysql]\nevent_return_queue: 9\n\
             event_return_blacklist: [salt/auth]\nreturner.pgjsonb.host: db\n\
             returner.pgjsonb.pass: hunter2\nmysql.pass: hunter3\npostgres.host: other",
        );

        let expected = json!({
            "event_return": ["mysql", "pgjsonb"],
            "master_job_cache": ["pgjsonb"],
            "event_return_blacklist": ["salt/auth"],
            "returner.mysql": {"pass": {"secret": "returner-mysql-pass"}},
            "returner.pgjsonb": {"host": "db", "pass": {"secret": "returner-pgjsonb-pass"}},
        });
        assert_eq!(Value::from(conversion.automation.clone()), expected);
        assert_eq!(conversion.secrets[1].value, SecretValue::Text("hunter2".into()));
        assert_eq!(conversion.config.keys["salt_options"], json!({"postgres.host": "other"}));
        assert_eq!(conversion.config.keys["salt_bridge"], true);
        assert!(conversion.config.unsupported().all(|finding| !finding.key.contains("return")));
    }

    #[test]
    fn the_file_of_a_returner_moves_to_the_directory_for_logs() {
        let conversion =
            convert_text("event_return: rawfile_json\nrawfile_json.filename: /var/log/salt/all");

        let expected = json!({"event_return": ["rawfile_json"], "returner.rawfile_json": {}});
        assert_eq!(Value::from(conversion.automation.clone()), expected);
    }

    #[test]
    fn returners_that_would_not_work_are_reported() {
        let conversion = convert_text(
            "master_job_cache: multi_returner\n\
             multi_returner: [local_cache, postgres_local_cache]\next_job_cache: 'a b'\n\
             event_return: pgjsonb\nreturner.pgjsonb.pass: sdb://vault/db\n\
             event_return_whitelist: [a]\nreturner.postgres: {hots: db, passwd: hunter2}",
        );

        assert!(conversion.automation.is_empty() && conversion.secrets.is_empty());
        assert!(!conversion.config.to_yaml().contains("hunter2"));
        assert_findings(
            &conversion,
            &[
                "it has tables of its own; use the returner postgres or pgjsonb",
                "`ext_job_cache`: it was left out: invalid returner name",
                "`returner.pgjsonb`: it was left out, because `sdb://` values are not looked up",
                "`returner.postgres`: it was left out: the option \"hots\" is unknown",
                "`event_return_whitelist`: no returner gets events",
            ],
        );
    }
}
