//! Tests a tree's own Python on a `python3` without Salt.

use super::sandbox::{MinionSandbox, STANDALONE_TREE};
use serde_json::json;

/// The advice for anything that only stock Salt has.
const INSTALL_SALT: &str = "install Salt and set `salt_bridge: true`";

/// Returns a sandbox with `files`, whose Python has only its standard library. Each start of that
/// Python adds a line to the file `starts`.
fn sandbox(settings: &str, files: &str) -> MinionSandbox {
    let sandbox = MinionSandbox::new(&format!("salt_python: TMP/python\n{settings}"), files);
    sandbox.write("\n-- python\n#!/bin/sh\necho >> TMP/starts\nexec /usr/bin/python3 -S \"$@\"");
    sandbox.assert_shell("chmod +x python", 0, &[]);
    sandbox
}

#[test]
fn every_kind_of_custom_module_runs_without_salt() {
    let sandbox = sandbox("", STANDALONE_TREE);
    sandbox.assert_shell("salt-call state.apply test=True; test ! -e out", 0, &[]);

    let written = ["TILL http 7 r7 switch-r7", "PROGRAM http", "ready ['facts']", "lines"];
    sandbox.assert_shell("salt-call state.apply >&2; cat out/*", 0, &written);

    let second_run = sandbox.run_states("salt-call state.apply", 0);
    assert!(second_run.iter().all(|state| state["changes"] == json!({})), "{second_run:#?}");
    sandbox.assert_shell("rmdir tmp", 0, &[]);
}

#[test]
fn a_custom_function_can_be_called_and_described() {
    let sandbox = sandbox("", STANDALONE_TREE);

    for (call, code, expected) in [
        ("shop.sign open", 0, "OPEN http"),
        ("shop.fail", 1, "ValueError: sold out (_modules/corner_shop.py:"),
        ("shop.getcwd", 255, "no custom module defines it"),
        ("closed.enter", 255, "its __virtual__ returned False: no door"),
        ("sys.doc shop", 0, "Returns the sign."),
        ("sys.list_state_functions", 0, "till.present"),
        ("state.single till.ready a colour=red", 1, "'colour' is an invalid keyword argument"),
    ] {
        sandbox.assert_shell(&format!("salt-call {call}"), code, &[expected]);
    }
}

#[test]
fn python_starts_only_for_a_module_of_the_tree() {
    let files = "
-- salt/a.sls
a{{ 'raid.list' in salt }}: test.nop
b: raid.present";
    let sandbox = sandbox("", files);
    let calls = "salt-call saltutil.sync_all; ! salt-call state.apply a; ! salt-call raid.list";

    sandbox.assert_shell(
        &format!("{calls}; salt-call sys.doc test; test ! -e starts"),
        0,
        &["aFalse"],
    );

    sandbox.write("\n-- salt/_modules/own.py\ndef one():\n    return 1");
    sandbox.assert_shell(
        &format!("{calls}; test ! -e starts; salt-call own.one; test -e starts"),
        0,
        &[],
    );
}

#[test]
fn what_a_module_needs_of_salt_is_named_and_never_counts_as_absent() {
    let guarded = "try:\n    import requests\nexcept ImportError:\n    requests = None\n\
                   def __virtual__():\n    return bool(requests)\n";
    let tree = "
-- salt/top.sls
base: {'*': [a]}
-- salt/a.sls
{% if 'own.get' in salt %}
a: {module.run: [own.get: []]}
{% endif %}";

    for (start, value, name) in [
        ("import salt.utils.cloud\n", "{}", "salt.utils.cloud"),
        ("from salt.utils.files import absent\n", "{}", "salt.utils.files.absent"),
        ("import salt.utils\n", "salt.utils.cloud.a()", "salt.utils.cloud"),
        (guarded, "{}", "the library requests"),
    ] {
        let module = format!("\n-- salt/_modules/own.py\n{start}def get():\n    return {value}");
        let sandbox = sandbox("", &(module + tree));

        sandbox.assert_shell("salt-call state.apply", 1, &[name, "_modules/own.py", INSTALL_SALT]);
        sandbox.assert_shell("saltern migrate assess salt", 0, &[name, "_modules/own.py:"]);

        // A template would treat a missing grain as unset.
        sandbox.assert_shell("mv salt/_modules salt/_grains", 0, &[]);
        sandbox.assert_shell("salt-call state.apply", 1, &[name, "_grains/own.py", INSTALL_SALT]);
    }
}

#[test]
fn a_grain_cannot_hide_what_it_needs_of_salt() {
    let files = "
-- salt/_utils/helper.py
import salt.utils.cloud
-- salt/_grains/own.py
def get():
    try:
        import helper
    except ImportError:
        return {}";
    let sandbox = sandbox("", files);

    sandbox.assert_shell("salt-call saltutil.sync_grains", 1, &["salt.utils.cloud", INSTALL_SALT]);
}

#[test]
fn a_parallel_state_has_the_modules_of_its_environment_and_obeys_test_mode() {
    let files = "
-- salt/top.sls
prod: {'*': [a]}
-- prod/_modules/own.py
def touch():
    return list(__salt__['state.single']('file.touch', 'TMP/a'))
-- prod/a.sls
a: {module.run: [own.touch: [], parallel: true]}";
    let sandbox = sandbox("", files);
    sandbox.assert_shell("sed -i \"s,^file_roots: {,&prod: [$PWD/prod]\\, ,\" minion.yaml", 0, &[]);

    sandbox.assert_shell("salt-call state.apply; rm a", 0, &[]);

    sandbox.assert_shell("mv prod/_modules salt; salt-call grains.setval test True", 0, &[]);
    sandbox.assert_shell("salt-call own.touch; test ! -e a", 0, &[]);
}

#[test]
fn an_assessment_counts_only_the_modules_that_a_host_uses_and_runs_none() {
    let files = "
-- salt/top.sls
base: {'*': [a]}
-- salt/a.sls
a{{ 'own.get' in salt }}: own.present
-- salt/_states/own.py
open('TMP/ran', 'w')
def present(name):
    return __salt__['own.get']()
-- salt/_modules/own.py
open('TMP/ran', 'w')
try:
    from salt.utils import gone
except ImportError:
    from salt.utils.files import fopen
def get():
    return __salt__['test.ping']()
-- salt/_modules/disks.py
def get():
    return __salt__['raid.list']()";
    let sandbox = sandbox("", files);
    let finding = "_modules/disks.py:2: the execution function 'raid.list'";

    sandbox.assert_shell("saltern migrate assess salt", 0, &["Yes: every host", finding]);

    sandbox.assert_shell("sed -i s/test.ping/disks.get/ salt/_modules/own.py", 0, &[]);
    sandbox.assert_shell(
        "saltern migrate assess salt; test ! -e ran",
        0,
        &["Yes, with the bridge", finding],
    );
}

#[test]
fn a_built_in_function_keeps_its_rules_when_python_calls_it() {
    let files = "
-- salt/_states/own.py
def run(name):
    return eval(name)
-- salt/_modules/own.py
def again():
    return __salt__['slsutil.renderer'](string='{{ salt.own.again() }}')";
    let sandbox = sandbox("disable_modules: [cmd]", files);

    for (call, expected) in [
        ("__salt__['cmd.run']('touch TMP/a')", "'cmd.run' is not available"),
        ("__states__['cmd.run']('touch TMP/a')", "`disable_modules` forbids cmd.run"),
        ("__states__['file.managed']('TMP/a', template='mako')", "'mako' is not built in"),
        ("__salt__['file.write']('TMP/a', bytes([255]))", "takes no binary data"),
        ("__salt__['state.single']('file.touch', 'TMP/a', unless='true')", "takes no unless"),
        ("__salt__['own.again']()", "more than 8 levels deep"),
    ] {
        sandbox.write(&format!("\n-- salt/a.sls\na: {{own.run: [name: \"{call}\"]}}"));

        sandbox.assert_shell("salt-call state.apply a", 1, &[expected]);
    }
    sandbox.assert_shell("test ! -e a", 0, &[]);
}

#[test]
fn a_run_can_install_the_python_that_its_custom_states_need() {
    let files = "
-- salt/_states/own.py
def ready(name):
    return {'name': name, 'result': True, 'changes': {}, 'comment': ''}
-- salt/a.sls
early: own.ready
mv TMP/away TMP/python: cmd.run
late: own.ready";
    let sandbox = sandbox("", files);

    let states = sandbox.run_states("mv python away; salt-call state.apply a", 1);

    assert!(states[0]["comment"].to_string().contains("install Python 3.6"), "{states:#?}");
    assert_eq!([&states[2]["result"], &states[2]["__engine__"]], [&json!(true), &json!("python")]);
}
