//! Tests the parts of `saltern migrate assess` that need stock Salt.

use super::bridge::salt_python_for_version;
use crate::migration::sandbox::MinionSandbox;
use serde_json::Value;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// A script that prints the functions that Salt's loader finds and the list lacks.
const FIND_UNLISTED: &str = "
-- unlisted.py
import salt.config, salt.loader, salt.version, sys
opts = salt.config.minion_config('stock/minion')
opts['grains'] = salt.loader.grains(opts)
utils = salt.loader.utils(opts)
functions = salt.loader.minion_mods(opts, utils=utils)
loaders = {'execution': functions, 'state': salt.loader.states(opts, functions, utils, {})}
release = str(salt.version.__version_info__[0])
rows = [row for row in map(str.split, open(sys.argv[1])) if release in row[2]]
listed = {(row[0], row[1], name) for row in rows for name in row[3:]}
found = [(kind, *name.split('.')) for kind in loaders for name in loaders[kind]]
print('unlisted:', [one for one in found if not {one, (*one[:2], '*')} & listed])";

/// An installation in which each host has one SLS that only stock Salt can decide.
const UNDECIDED: &str = r#"
-- etc/master
file_roots: {base: [TMP/salt]}
pillar_roots: {base: [TMP/pillar]}
ext_pillar: [cmd_json: cat TMP/external.json]
-- external.json
{"site": "north"}
-- pillar/top.sls
base: {pillar: [python]}
-- pillar/python.sls
#!py
import salt.utils.minions
def run(): return {'name': 'a'}
-- salt/top.sls
base: {'*': [{{ grains.id }}]}
-- salt/_modules/shop.py
def name(): return 'shop'
-- salt/command.sls
/{{ salt['cmd.run']('echo a') }}/{{ pillar.site }}:
  file.managed: [source: 'salt://same', template: jinja, context: {ports: {80: a} }]
/random: {file.managed: [contents: '{{ 1000000 | random_hash }}']}
-- salt/same
{{ ports[80] }} {{ name }} {{ opts.cachedir }}
-- salt/module.sls
{{ salt['shop.name']() }}: test.nop
-- salt/pillar.sls
{{ pillar.name }}: test.nop
-- salt/python.sls
#!py
def run(): return {'a': 'salt.state'}
-- salt/template.sls
/x: {file.managed: [source: 'salt://differs', template: jinja]}
-- salt/differs
{{ 'saltern_version' in grains }}
-- grains.yaml
{command: {}, module: {}, pillar: {}, python: {}, template: {}}"#;

#[test]
fn the_listed_functions_are_those_of_stock_salt() {
    let pythons = ["3006", "3007", "3008"].map(salt_python_for_version);
    let list = format!("{REPOSITORY}/minion/states/src/assess/salt_functions.txt");
    let sandbox = MinionSandbox::new("", FIND_UNLISTED);

    let generate = format!("python3 {REPOSITORY}/jepsen/salt/stock_functions.py");
    sandbox.assert_shell(&format!("{generate} {} | diff {list} -", pythons.join(" ")), 0, &[]);
    for python in pythons {
        sandbox.assert_shell(&format!("{python} unlisted.py {list}"), 0, &["unlisted: []"]);
    }
}

#[test]
fn stock_salt_decides_what_the_offline_check_cannot() {
    for release in ["3006", "3008"] {
        let python = format!("salt_python: {}", salt_python_for_version(release));
        let sandbox = MinionSandbox::new(&python, UNDECIDED);
        let assess = "saltern migrate assess --salt-config etc --grains grains.yaml -o json";

        for (option, expected) in
            [("", ["unknown"; 5]), ("--against-salt", ["yes", "yes", "bridge", "no", "no"])]
        {
            let line = format!("{assess} --salt-version {release} {option}");
            let report: Value = sandbox.assert_shell(&line, 1, &[]).parse().unwrap();

            let hosts = report["hosts"].as_object().unwrap().values();
            assert_eq!(Vec::from_iter(hosts.map(|host| &host["verdict"])), expected, "{report:#}");
        }
    }
}
