//! The rules of a minion, above all for the keys that give it its id, its grains and its masters.

use super::{
    Check, Class, Conversion, Converter, FILE_TREE, PILLAR_TREE, to_mapping, to_text, to_yaml,
};
use crate::read::{SaltConfig, items, merge};
use saltern_config_loader::salt::{Role, classify, is_true};
use saltern_wire::catalog::salt_modules::{BUILT_IN_BEACONS, EXECUTION_FILES, STATE_FILES};
use saltern_wire::{Map, Value, catalog, mine};
use std::net::Ipv6Addr;

/// Converts `salt`, the configuration of a minion, and keeps only what `check` accepts.
///
/// Reads the directories in `file_roots` and `pillar_roots`, to expand globs and to find the
/// targets of symbolic links.
pub fn convert_minion(salt: &SaltConfig, check: Check<'_>) -> Conversion {
    let mut converter = Converter::new(salt, check);

    for (key, value) in &salt.options {
        if classify(Role::Minion, key).is_none() && converter.convert_own_key(key, value) {
            continue;
        }
        if let Some(value) = converter.convert_key(key, value)
            && let Some(value) = converter.rewrite_for_minion(key, value)
        {
            converter.set(key, key, value);
        }
    }
    converter.complete_minion();

    for tree in [FILE_TREE, PILLAR_TREE] {
        let dirs = converter.convert_roots(tree);
        converter.add_link_targets(tree, &dirs);
    }
    converter.finish()
}

impl Converter<'_> {
    /// Keeps a minion's `key` if it is one of Saltern's own, such as `ca_fingerprint`.
    /// Provisioning tools can write such keys only into Salt's files.
    ///
    /// Returns whether the key is one of them. A name such as `region` may also be the operator's
    /// own key, so it stays readable for templates.
    fn convert_own_key(&mut self, key: &str, value: &Value) -> bool {
        // A single word is too common a name to report a value that does not fit our key.
        let probe = if key.contains('_') { Value::Null } else { value.clone() };
        if (self.check)(&to_yaml(&Map::from_iter([(key.to_owned(), probe)]))).is_err() {
            return false;
        }

        self.report(key, Class::Converted, "it is one of Saltern's own keys, and takes effect");
        if let Some(section) = ["salt_options", "cli_defaults"].into_iter().find(|own| *own == key)
        {
            for (name, value) in to_mapping(value) {
                self.set_in(section, &format!("{key}:{name}"), &name, value);
            }
            return true;
        }

        self.set(key, key, value.clone());
        if key != "enrolment_token" {
            self.set_in("salt_options", key, key, value.clone());
        }
        true
    }

    /// Reports `key` if the `function` that it names may need stock Salt.
    fn report_python_function(&mut self, key: &str, function: &str) {
        if catalog::find(function).is_none() && !is_true(self.salt.get("salt_bridge")) {
            let consequence = format!(
                "{function} is not built in; set `salt_bridge: true`, unless the state tree's \
                 _modules has it"
            );
            self.report(key, Class::Differs, consequence);
        }
    }

    /// Reports the beacon `name` if the module that its `entry` selects may need stock Salt.
    fn report_python_beacon(&mut self, name: &str, entry: &Value) {
        let mut options = entry.as_array().into_iter().flatten().chain([entry]);
        let module = options.find_map(|option| option["beacon_module"].as_str()).unwrap_or(name);
        let runs = BUILT_IN_BEACONS.contains(&module) || is_true(self.salt.get("salt_bridge"));
        if !runs && name != "enabled" {
            let consequence = format!(
                "the beacon {module} is not built in; set `salt_bridge: true`, unless the state \
                 tree's _beacons has it"
            );
            self.report(&format!("beacons:{name}"), Class::Differs, consequence);
        }
    }

    /// Returns the value of a minion's `key` in Saltern, or `None` if it is not set there under its
    /// own name.
    fn rewrite_for_minion(&mut self, key: &str, value: Value) -> Option<Value> {
        match key {
            // `complete_minion` combines these keys with others.
            "id" | "grains" | "master" => {}
            "master_port" => self.report(key, Class::Converted, "it is part of `master`"),
            "id_function" => {
                self.report(key, Class::Converted, "the minion keeps the id that it has in Salt");
            }

            // Each entry is set by itself, so that an invalid one does not take the others with it.
            "schedule" | "beacons" if value.is_object() => {
                let section = if key == "schedule" { "schedule" } else { "beacons" };
                for (name, mut entry) in to_mapping(&value) {
                    if key == "schedule" {
                        self.convert_schedule(&name, &mut entry);
                        if let Some(function) = entry["function"].as_str() {
                            self.report_python_function(
                                &format!("schedule:{name}:function"),
                                function,
                            );
                        }
                    } else {
                        self.report_python_beacon(&name, &entry);
                    }
                    self.set_in(section, &format!("{key}:{name}"), &name, entry);
                }
            }

            "disable_modules" | "disable_states" => {
                let files = if key == "disable_modules" { EXECUTION_FILES } else { STATE_FILES };
                for name in items(&value).iter().filter_map(Value::as_str) {
                    if files.iter().any(|(_, module)| *module == name) {
                        let consequence = "Salt ignores this name, because it is not that of the \
                                           module's file; the minion now refuses the module";
                        self.report(&format!("{key}:{name}"), Class::Differs, consequence);
                    }
                }
                return Some(value);
            }

            "mine_functions" => {
                for (name, function) in mine::entries(&value) {
                    let key = format!("{key}:{name}");
                    if mine::is_available(function) {
                        self.report_python_function(&key, function);
                    } else {
                        let consequence = format!("{function} cannot be a mine function");
                        self.report(&key, Class::Unsupported, consequence);
                    }
                }
                return Some(value);
            }

            _ if self.report_unused_gitfs_key(key) => {}
            "fileserver_backend" | "gitfs_remotes" => {
                return self.convert_sources(key, &value, &mut Vec::new());
            }
            "ext_pillar" => {
                if self.convert_sources(key, &value, &mut Vec::new()).is_some() {
                    let consequence = "a minion without masters reads pillar only from \
                                       `pillar_roots` and from git";
                    self.report(key, Class::Unsupported, consequence);
                }
            }
            "gitfs_base" | "git_pillar_base" | "git_pillar_branch" => {
                return Some(to_text(&value).into());
            }

            "transport" => {
                let consequence = "the minion uses ZeroMQ, unless you set `transport: quic`";
                self.report(key, Class::NotNeeded, consequence);
            }
            "master_type" if value == "func" => {
                let consequence = "no function is called to find the master; list the masters in \
                                   `master`";
                self.report(key, Class::Unsupported, consequence);
            }
            "master_type" if value == "disable" => {
                let consequence = "it becomes `file_client: local`, without `master`";
                self.report(key, Class::Converted, consequence);
            }
            "master_type" => {
                self.report(key, Class::NotNeeded, "minions fail over automatically");
            }

            // Salt's `salt-call` takes this key for its option `--local`.
            "local" if !is_true(&value) || *self.salt.get("file_client") == "local" => {
                self.report(key, Class::NotNeeded, "`file_client` says where states come from");
            }
            "local"
                if self.salt.get("master").is_null() && self.salt.get("file_client").is_null() =>
            {
                self.report(key, Class::Converted, "it becomes `file_client: local`");
                self.set(key, "file_client", "local".into());
            }
            "local" => {
                let consequence = "`salt-call` would use the masters; pass `--local` to it \
                                   instead, or set `file_client: local`";
                self.report(key, Class::Unsupported, consequence);
            }

            "environment" if is_true(self.salt.get("saltenv")) => {
                self.report(key, Class::NotNeeded, "`saltenv` overrides it");
            }
            "environment" => {
                self.report(key, Class::Converted, "it becomes `saltenv`");
                self.set(key, "saltenv", to_text(&value).into());
            }
            "saltenv" | "pillarenv" => return Some(to_text(&value).into()),

            "process_count_max" if value.as_i64().is_some_and(|count| count <= 0) => {
                self.report(key, Class::NotNeeded, "`jobs_running_max` has a generous default");
            }
            "process_count_max" => {
                self.report(key, Class::Converted, "it becomes `jobs_running_max`");
                self.set(key, "jobs_running_max", value);
            }
            _ => return Some(value),
        }
        None
    }

    /// Sets the keys that have several sources in Salt.
    fn complete_minion(&mut self) {
        self.convert_id();
        self.add_git_defaults();
        let mut grains = self.convert_masters();

        let salt = self.salt;
        if let Some(domain) = salt.options.get("append_domain") {
            grains.insert("append_domain".into(), domain.clone());
        }

        // The key `grains` overrides the file `grains`.
        grains.extend(salt.static_grains.clone());
        let configured = salt.get("grains").as_object().cloned().unwrap_or_default();
        if *salt.get("grains_deep_merge") == true {
            merge(&mut grains, configured, false);
        } else {
            grains.extend(configured);
        }

        if !salt.static_grains.is_empty() {
            let consequence = "the minion keeps these grains; `grains.setval` can override them, \
                               but `grains.delkey` cannot delete them";
            self.report_file("grains", consequence);
        }
        for (name, value) in grains {
            self.set_in("grains", &format!("grains:{name}"), &name, value);
        }
    }

    /// Sets `id` if Salt's files have one. As in Salt, the minion then applies `append_domain`.
    fn convert_id(&mut self) {
        let salt = self.salt;
        let configured = salt.options.get("id").filter(|id| !id.is_null() && **id != "");
        let Some(id) = configured.map(to_text).or_else(|| salt.cached_id.clone()) else {
            if is_true(salt.get("id_function")) {
                let consequence = "the function is not called, and Salt has not saved its result; \
                                   set `id` to the id that the minion has in Salt";
                self.report("id_function", Class::Unsupported, consequence);
            }
            return;
        };

        if configured.is_none() {
            self.report_file("minion_id", "the minion keeps its id");
        }
        self.set("id", "id", id.into());
    }

    /// Sets `master`, and returns the grains that would otherwise change with it.
    fn convert_masters(&mut self) -> Map {
        let salt = self.salt;
        let mut grains = Map::new();
        let is_lost = self.findings.iter().any(|finding| {
            finding.class == Class::Unsupported
                && matches!(finding.key.as_str(), "master" | "master_type")
        });
        if is_lost {
            return grains;
        }

        let hosts = Some(salt.get("master")).filter(|hosts| is_true(hosts));
        let original = hosts.cloned().unwrap_or_else(|| "salt".into());
        let is_local = *salt.get("file_client") == "local";
        if *salt.get("master_type") == "disable" {
            if !is_local && is_true(salt.get("startup_states")) {
                let consequence = "Salt skips them without `file_client: local`; the service now \
                                   applies them from the local files";
                self.report("startup_states:master_type", Class::Differs, consequence);
            }
            self.set("master_type", "file_client", "local".into());
            if hosts.is_some() {
                self.report("master", Class::NotNeeded, "`master_type: disable` overrides it");
            }
            grains.insert("master".into(), original);
            return grains;
        }

        // With local files, Salt does not look up its default master.
        if hosts.is_none() && is_local && !is_true(salt.get("use_master_when_local")) {
            grains.insert("master".into(), original);
            return grains;
        }

        let port = salt.options.get("master_port").map_or("4506".into(), to_text);
        let address = |host: &Value| with_port(&to_text(host), &port);
        let addresses = match original.as_array() {
            Some(_) => items(&original).iter().map(address).collect(),
            None => Value::from(address(&original)),
        };

        // The grain `master` repeats the key, and must not gain a port.
        if addresses != original {
            grains.insert("master".into(), original);
        }
        match hosts {
            Some(_) => self.set("master", "master", addresses),
            None => self.add("master", addresses, "Salt's default is the host `salt`"),
        }
        grains
    }

    /// Reports that the file `name` in Salt's directory was converted.
    fn report_file(&mut self, name: &str, consequence: &str) {
        self.report(&format!("{name} (file)"), Class::Converted, consequence);
        if let Some(finding) = self.findings.last_mut() {
            finding.file = Some(self.salt.dir.join(name));
        }
    }
}

/// Returns the address of the master `host` in Saltern's form. `port` applies unless `host` has
/// its own.
fn with_port(host: &str, port: &str) -> String {
    if host.parse::<Ipv6Addr>().is_ok() {
        return format!("[{host}]:{port}");
    }

    let has_port = host.contains(':') && !host.ends_with(']');
    if has_port || port == "4506" { host.to_owned() } else { format!("{host}:{port}") }
}
