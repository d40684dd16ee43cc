//! Tests of the minion's keys `disable_modules` and `disable_states`.

use super::command::{StateSandbox, column};
use serde_json::json;

/// Returns a sandbox whose minion has `settings`, and whose tree has `sls` as `a.sls`.
fn sandbox_with(settings: &str, sls: &str) -> StateSandbox {
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls)]);
    sandbox.write("minion.yaml", &(sandbox.read("minion.yaml") + settings));
    sandbox
}

#[test]
fn a_disabled_module_is_refused_under_its_own_name_and_that_of_its_file() {
    for name in ["cmd", "cmdmod"] {
        let settings = format!("disable_modules: [{name}]");
        let sandbox = sandbox_with(&settings, "{{ salt['cmd.run']('id') }}");

        let refusal = "'cmd.run' is not available. The minion's `disable_modules` forbids it.";
        sandbox.assert_fails("cmd.run id", 1, &[refusal]);
        sandbox.assert_fails("test.cross_test cmd.run '[id]'", 1, &[refusal]);
        sandbox.assert_fails("state.apply a", 1, &["`disable_modules` forbids it"]);
        assert_eq!(sandbox.call("test.ping"), true);
    }
}

#[test]
fn only_the_states_that_need_a_disabled_module_fail() {
    let sls = "
state: {cmd.run: [name: touch TMP/ran]}
module: {module.run: [cmd.run: [touch TMP/ran]]}
command: {test.nop: [unless: touch TMP/ran]}
function: {test.nop: [onlyif: [{fun: cmd.run, args: [touch TMP/ran]}]]}
other: test.nop
";
    let sandbox = sandbox_with("disable_modules: [cmd, test]", sls);

    let run = sandbox.failed_run("state.apply a");

    assert_eq!(column(&run, "result"), json!([false, false, false, false, true]));
    assert!(!sandbox.path("ran").exists());
}

#[test]
fn disable_states_leaves_the_execution_module_alone() {
    let sandbox = sandbox_with("disable_states: [cmd]", "id: cmd.run");

    sandbox.assert_fails("state.apply a", 2, &["the minion's `disable_states` forbids it"]);
    assert_eq!(sandbox.call("cmd.run 'echo hi'"), "hi");
}
