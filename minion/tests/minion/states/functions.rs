//! Tests of the small functions of the state engine, such as `state.sls_exists` and `state.low`.

use super::command::{StateSandbox, column};
use saltern_minion::modules::unavailable;
use serde_json::json;

const TREE: &[(&str, &str)] = &[
    ("salt/web/init.sls", "one: test.nop\ntwo: test.nop"),
    ("salt/broken.sls", "a: {{ missing.value }}"),
    ("salt/foreign.sls", "a: {test.nop: [name: {{ salt['lvm.version']() }}]}"),
    (
        "salt/asks.sls",
        "{% for name in ['web', 'absent', 'asks'] if salt['state.sls_exists'](name) %}\n\
         {{ name }}: test.nop\n{% endfor %}",
    ),
];

#[test]
fn sls_exists_is_false_only_where_salt_cannot_render_the_sls_either() {
    let sandbox = StateSandbox::new(TREE);

    for (names, expected) in
        [("web", true), ("absent", false), ("web,absent", false), ("broken", false)]
    {
        assert_eq!(sandbox.call(&format!("state.sls_exists {names}")), expected, "{names}");
    }
    sandbox.assert_fails("state.sls_exists broken", 0, &["which does not render"]);
    sandbox.assert_fails("state.sls_exists foreign", 1, &["'lvm.version' is not built in"]);
}

#[test]
fn a_template_can_ask_whether_an_sls_exists() {
    let run = StateSandbox::new(TREE).call("state.apply asks");

    assert_eq!(column(&run, "name"), json!(["web", "asks"]));
}

#[test]
fn id_exists_needs_every_id_and_an_sls_that_renders() {
    let sandbox = StateSandbox::new(TREE);

    assert_eq!(sandbox.call("state.id_exists one,two web"), true);
    assert_eq!(sandbox.call("state.id_exists one,three web"), false);
    sandbox.assert_fails("state.id_exists one absent", 1, &["'absent'"]);
}

#[test]
fn state_low_returns_the_result_of_its_state_without_a_tag() {
    let sandbox = StateSandbox::new(&[]);

    let result = sandbox.call("state.low '{state: cmd, fun: run, name: echo hi, __id__: greet}'");
    assert_eq!((&result["changes"]["stdout"], &result["__id__"]), (&json!("hi"), &json!("greet")));

    let line = "state.low '{state: test, fun: fail_without_changes, name: a}'";
    assert_eq!(sandbox.failed_run(line)["result"], false);
    sandbox.assert_fails("state.low '{state: test, name: a}'", 1, &[r#"Missing \"fun\" data"#]);
}

#[test]
fn state_low_cannot_change_the_pillar() {
    let sandbox = StateSandbox::new(&[]);

    for key in ["pillar: {port: 80}", "pillarenv: dev"] {
        let line = format!("state.low '{{state: test, fun: nop, name: a, {key}}}'");
        sandbox.assert_fails(&line, 1, &["state.low does not take pillar"]);
    }
}

#[test]
fn state_low_obeys_the_globs_for_commands() {
    let sandbox = StateSandbox::new(&[]);
    let settings = sandbox.read("minion.yaml") + "salt_options: {cmd_blacklist_glob: ['echo *']}";
    sandbox.write("minion.yaml", &settings);

    let line = "state.low '{state: cmd, fun: run, name: echo hi}'";
    sandbox.assert_fails(line, 1, &["is not permitted"]);
}

#[test]
fn a_call_whose_purpose_is_achieved_succeeds() {
    let sandbox = StateSandbox::new(&[("salt/_engines/a.py", "")]);

    for (line, expected) in [
        ("saltutil.refresh_modules async=False", json!(true)),
        ("saltutil.refresh_matchers", json!(true)),
        ("saltutil.clear_job_cache hours=1", json!(true)),
        ("saltutil.pillar_refresh", json!(true)),
        ("saltutil.sync_outputters", json!([])),
        ("state.clear_cache", json!([])),
    ] {
        assert_eq!(sandbox.call(line), expected, "{line}");
    }
    assert_eq!(sandbox.call("saltutil.sync_all")["proxymodules"], json!([]));
    sandbox.assert_fails("saltutil.sync_engines", 0, &["The modules in _engines were not synced"]);
}

#[test]
fn key_finger_shows_an_existing_key_and_creates_none() {
    let sandbox = StateSandbox::new(&[]);
    assert_eq!(sandbox.call("key.finger"), "");
    assert_eq!(sandbox.call("key.finger_master"), "");

    let output = std::process::Command::new(env!("CARGO_BIN_EXE_saltern-minion"))
        .args(["fingerprint", "-c"])
        .arg(sandbox.path("minion.yaml"))
        .output()
        .expect("ended");

    let shown = sandbox.call("key.finger").as_str().expect("text").replace(':', "");
    assert_eq!((shown.len(), shown.as_str()), (64, String::from_utf8_lossy(&output.stdout).trim()));
    sandbox.assert_fails("key.finger md5", 1, &["specify sha256"]);
}

#[test]
fn the_refusal_of_a_function_says_if_the_bridge_would_not_help() {
    for (function, expected) in [("state.pkg", true), ("saltutil.cmd", true), ("lvm.a", false)] {
        let message = unavailable(function).value.to_string();
        assert_eq!(message.contains("does not run it either"), expected, "{message}");
    }
}
