//! Compares the table of Salt's configuration keys, and the reader of its files, with stock Salt.

use super::bridge::salt_python_for_version;
use crate::migration::sandbox::MinionSandbox;
use saltern_config_loader::salt::{Handling, Role, classify};
use serde_json::Value;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// A script that prints the options that Salt reads while it decides what a host gets: in its
/// states, pillar, templates, file server, grains, matchers and loader, and to compute an id or the
/// options that a master sends to its minions.
const FIND_OPTIONS: &str = r#"
-- find.py
import glob, inspect, os, re, salt.config, salt.master
FILES = """state.py pillar/__init__.py pillar/git_pillar.py template.py utils/templates.py
    utils/jinja.py fileserver/__init__.py fileserver/roots.py fileserver/gitfs.py utils/gitfs.py
    fileclient.py grains/*.py renderers/*.py modules/state.py modules/pillar.py matchers/*.py
    loader/*.py"""
root = os.path.dirname(salt.__file__)
texts = [open(path).read() for name in FILES.split() for path in glob.glob(f"{root}/{name}")]
texts += map(inspect.getsource, [salt.config.get_id, salt.master.AESFuncs._master_opts])
print(*set(re.findall(r'opts(?:__)?(?:\[|\.get\()\s*"([\w.]+)"', "".join(texts))))
"#;

/// The keys that this code reads although they do not change its results.
const HARMLESS_ON_BOTH: &str = "
    cachedir conf_file root_dir sock_dir
    pillar_cache pillar_cache_ttl pillar.cache_driver gpg_cache gpg_cache_backend gpg_cache_ttl
    minion_data_cache file_buffer_size optimization_order";

/// The keys that this code reads only on a minion, or to manage a master's caches.
const HARMLESS_ON_MASTERS: &str = "
    id user enable_gpu_grains file_client local state_max_parallel master_roots
    hash_type fileserver_events fileserver_list_cache_time";

/// The keys with which a minion only manages its caches, processes and events.
const HARMLESS_ON_MINIONS: &str =
    "extension_modules grains_cache grains_cache_expiration local multiprocessing";

#[test]
fn the_recorded_keys_are_those_of_stock_salt() {
    let python = salt_python_for_version("3008");
    let record = format!("{REPOSITORY}/pubsub/config-loader/src/salt/stock.json");

    let line = format!("{python} {REPOSITORY}/jepsen/salt/stock_keys.py | diff {record} -");
    MinionSandbox::new("", "").assert_shell(&line, 0, &[]);
}

#[test]
fn no_key_that_is_not_needed_decides_what_hosts_get() {
    let line = format!("{} find.py", salt_python_for_version("3008"));
    let found = MinionSandbox::new("", FIND_OPTIONS).assert_shell(&line, 0, &[]);
    let options: Vec<&str> = found.split_whitespace().collect();
    for known in ["state_top", "jinja_env", "pillarenv_from_saltenv", "minion_id_lowercase"] {
        assert!(options.contains(&known), "the search has missed {known}");
    }

    let mut wrong = Vec::new();
    for (role, harmless) in
        [(Role::Master, HARMLESS_ON_MASTERS), (Role::Minion, HARMLESS_ON_MINIONS)]
    {
        let harmless: Vec<&str> =
            [HARMLESS_ON_BOTH, harmless].into_iter().flat_map(str::split_whitespace).collect();
        for key in options.iter().filter(|key| !harmless.contains(key)) {
            if classify(role, key).is_some_and(|row| row.handling == Handling::NotNeeded) {
                wrong.push(format!("{role}: {key}"));
            }
        }
    }

    assert!(wrong.is_empty(), "operators are told to remove these keys: {wrong:#?}");
}

#[test]
fn the_files_are_merged_as_stock_salt_merges_them() {
    let files = "
-- etc/minion
id: a
include: [more/*, absent]
grains: {main: 1}
values: [yes, 010, 1.50, '1', 1e3, ~, 1:30]
schedule: {main: {minutes: 1}}
-- etc/minion.d/10.conf
grains: {roles: [web], site: {a: 1}}
schedule: {job: {minutes: 1, args: [a]}}
winner: drop-in
-- etc/minion.d/9.conf
grains: {roles: [db, web], site: {b: 2}}
schedule: {job: {hours: 1, args: [b]}, other: {days: 1}}
-- etc/more/a
include: ../nested
winner: included
-- etc/nested
winner: nested
-- dump.py
import json, salt.config
options = salt.config.minion_config('TMP/etc/minion')
print(json.dumps({key: options[key] for key in ['grains', 'values', 'schedule', 'winner']}))";
    let sandbox = MinionSandbox::new("", files);

    let line = format!("{} dump.py", salt_python_for_version("3008"));
    let salts: Value = sandbox.assert_shell(&line, 0, &[]).parse().expect("JSON");
    let ours = saltern_salt_config::read(&sandbox.path().join("etc"), Role::Minion).expect("read");

    for (key, value) in salts.as_object().expect("a mapping") {
        assert_eq!(ours.get(key), value, "{key}");
    }
}

#[test]
fn every_key_of_the_older_releases_has_a_classification() {
    for version in ["3006", "3007"] {
        let python = salt_python_for_version(version);
        let line = format!("{python} {REPOSITORY}/jepsen/salt/stock_keys.py 2>/dev/null");
        let printed = MinionSandbox::new("", "").assert_shell(&line, 0, &[]);
        let keys: Value = printed.parse().expect("JSON");

        for role in [Role::Master, Role::Minion] {
            for key in keys[role.name()].as_object().expect("a mapping").keys() {
                assert!(classify(role, key).is_some(), "{version} {role}: {key}");
            }
        }
    }
}
