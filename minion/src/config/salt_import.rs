//! Reads the configuration of a Salt minion as the keys of this minion.

use super::Config;
use super::keys::MinionKeys;
use super::load::build_config;
use saltern_config_loader::parse_file;
use saltern_salt_config::convert::{Conversion, RefusedConfig};
use saltern_salt_config::{ReadError, Role};
use std::path::Path;

/// The configuration of a Salt minion, converted.
#[derive(Debug, Clone)]
pub struct Imported {
    /// The keys that give this minion the same id, grains, pillar and states.
    pub keys: MinionKeys,
    /// What became of each of Salt's keys.
    pub conversion: Conversion,
}

/// Reads and converts the minion's files in Salt's configuration directory `dir`.
///
/// Fails if a file cannot be read or parsed. An unsupported key is only reported.
pub fn read(dir: &Path) -> Result<Imported, ReadError> {
    let salt = saltern_salt_config::read(dir, Role::Minion)?;
    let conversion = saltern_salt_config::convert::convert_minion(&salt, &check);
    let keys = parse(&conversion.to_yaml())
        .map_err(|cause| ReadError::Invalid { path: dir.join("minion"), cause })?;
    Ok(Imported { keys, conversion })
}

/// Returns a warning if Salt's files in `dir` give this host an id or static grains that `config`
/// lacks. Targets, top files and pillar would then match differently than under Salt.
pub(crate) fn warning_about(dir: &Path, config: &Config) -> Option<String> {
    let salt = saltern_salt_config::read(dir, Role::Minion).ok()?;
    let configured_id = salt.get("id").as_str().filter(|id| !id.is_empty());
    let id = configured_id.or(salt.cached_id.as_deref()).map(|id| config.id_rules.with_domain(id));
    let id = id.filter(|id| config.id_is_hostname && id.as_str() != config.id.as_str());

    let configured_grains = salt.get("grains").as_object().cloned().unwrap_or_default();
    let names = salt.static_grains.keys().chain(configured_grains.keys());
    let missing = names.filter(|name| !config.grains.contains_key(name.as_str()));

    let mut lost = Vec::from_iter(id.map(|id| format!("the id {id}")));
    lost.extend(missing.map(|name| format!("the grain {name}")));
    (!lost.is_empty()).then(|| {
        format!(
            "this minion lacks what {} gives Salt's minion ({}), so it may get other states and \
             pillar; run `saltern-minion import`, or remove Salt's files",
            dir.display(),
            lost.join(", ")
        )
    })
}

/// Returns the reason why the minion would refuse a configuration file with the content `text`.
pub(crate) fn check(text: &str) -> Result<(), RefusedConfig> {
    let keys = parse(text).map_err(RefusedConfig)?;
    build_config(keys, "host").map(drop).map_err(|error| RefusedConfig(error.to_string()))
}

/// Parses the `text` of a configuration file. Fails with the reason.
pub(super) fn parse(text: &str) -> Result<MinionKeys, String> {
    parse_file(Path::new("minion.yaml"), text).map_err(|error| error.reason())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_salt_has_saved_of_schedules_and_beacons_is_imported_entry_by_entry() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("minion.d")).unwrap();
        let schedules = "schedule:\n  __mine_interval: {function: mine.update, minutes: 60}\n  \
                         good: {function: test.ping, days: 1, name: good, jid_include: true, \
                         run: true, splay: null, skip_explicit: []}\n  \
                         bad: {function: test.ping, days: 1, return_config: other}";
        for (name, text) in [
            ("minion", ""),
            ("minion.d/_schedule.conf", schedules),
            ("minion.d/beacons.conf", "beacons: {status: [{interval: 5}]}"),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }

        let imported = read(dir.path()).unwrap();

        let lost: Vec<&str> = imported.conversion.unsupported().map(|each| &*each.key).collect();
        assert_eq!(lost, ["schedule:bad"]);
        let config = build_config(imported.keys.clone(), "web1").unwrap();
        assert_eq!(Vec::from_iter(config.schedule.keys()), ["good"]);
        assert_eq!(Vec::from_iter(config.beacons.keys()), ["status"]);
    }

    #[test]
    fn an_id_and_grains_that_were_not_imported_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let fresh = build_config(MinionKeys::default(), "web1").unwrap();
        assert_eq!(warning_about(dir.path(), &fresh), None);

        for (name, text) in [("minion", ""), ("minion_id", "old"), ("grains", "role: web")] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }

        let warning = warning_about(dir.path(), &fresh).unwrap();
        let expected = "gives Salt's minion (the id old, the grain role), so it may get other \
                        states and pillar; run `saltern-minion import`, or remove Salt's files";
        assert!(warning.ends_with(expected), "{warning}");

        let imported = build_config(read(dir.path()).unwrap().keys, "web1").unwrap();
        assert_eq!(warning_about(dir.path(), &imported), None);
    }
}
