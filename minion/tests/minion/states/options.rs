//! Tests of the options, grains and arguments that change a whole state run, and of requested runs.

use super::command::{StateSandbox, column};
use serde_json::json;

/// Creates a sandbox with the extra configuration `config`, whose top file selects `sls` as `a`.
fn sandbox_with(config: &str, sls: &str) -> StateSandbox {
    StateSandbox::new(&[
        ("minion.d/a.yaml", config),
        ("salt/top.sls", "base: {'*': [a]}"),
        ("salt/a.sls", sls),
    ])
}

#[test]
fn options_and_arguments_select_and_order_the_states() {
    let sls = "z: {test.nop: [{require: [y]}]}
y: test.succeed_with_changes
x: {test.nop: [{require_in: [y]}]}
";
    let no_require = "disabled_requisites: [require]";
    for (config, arguments, ids) in [
        ("salt_options: {}".into(), "a timeout=5 sync_mods=all", json!(["x", "y", "z"])),
        ("salt_options: {disabled_requisites: require_in}".into(), "a", json!(["y", "z", "x"])),
        (format!("salt_options: {{{no_require}}}"), "a", json!(["z", "y", "x"])),
        (
            format!("salt_options: {{{no_require}, state_auto_order: false}}"),
            "a",
            json!(["x", "y", "z"]),
        ),
        ("salt_options: {}".into(), "a terse=True", json!(["y"])),
        ("grains: {state_data: terse}".into(), "a", json!(["y"])),
        ("salt_options: {state_top: other.sls}".into(), "", json!(["w", "x", "y", "z"])),
        ("salt_options: {state_top: other.sls}".into(), "whitelist=b", json!(["w"])),
        ("grains: {state_runs_disabled: ['test.succeed_*']}".into(), "c", json!(["w"])),
    ] {
        let sandbox = sandbox_with(&config, sls);
        sandbox.write("salt/other.sls", "base: {'*': [b, a]}");
        sandbox.write("salt/b.sls", "w: test.nop");
        sandbox.write("salt/c.sls", "w: test.nop\nv: test.succeed_with_changes");

        let run = sandbox.call(&format!("state.apply {arguments}"));

        assert_eq!(column(&run, "__id__"), ids, "{config}; {arguments}");
    }
}

#[test]
fn global_state_conditions_keep_states_from_being_called() {
    let config =
        "salt_options: {global_state_conditions: {cmd: 'db-*', test.nop: ['db-*', 'web-*']}}";
    let sandbox = sandbox_with(config, "touch TMP/ran: cmd.run\nb: test.nop");

    let run = sandbox.call("state.apply");

    assert_eq!(column(&run, "result"), json!([null, true]));
    assert!(!sandbox.path("ran").exists());
}

#[test]
fn the_grain_state_runs_disabled_stops_runs() {
    let config = "grains: {state_runs_disabled: [highstate, a, 'web.*']}";
    let sandbox = sandbox_with(config, "touch TMP/ran: cmd.run");

    sandbox.assert_fails("state.apply", 3, &[r#""comment":"Disabled""#]);
    sandbox.assert_fails("state.deploy", 1, &["Salt highstate run is disabled."]);
    sandbox.assert_fails(
        "state.sls b,a",
        1,
        &["is currently disabled, to re-enable, run state.enable a."],
    );
    sandbox.assert_fails("state.apply web.conf", 1, &["to re-enable, run state.enable web.*."]);

    assert!(!sandbox.path("ran").exists());
}

#[test]
fn options_and_arguments_that_nothing_obeys_are_refused() {
    for (name, value) in [("whitelist_modules", "[test]"), ("master_tops_first", "true")] {
        let sandbox = sandbox_with(&format!("salt_options: {{{name}: {value}}}"), "");
        let option = format!("the option `{name}`");
        sandbox.assert_fails("test.ping", 78, &[&option, "is not supported: "]);
    }

    let sandbox = sandbox_with("salt_options: {whitelist_modules: []}", "");
    let reason = "argument localconfig is not allowed here; it is not supported, so remove it";
    sandbox.assert_fails("state.single test.nop x localconfig=/x", 1, &[reason]);
}

#[test]
fn a_mocked_dry_run_runs_no_check_cmd() {
    let sandbox = sandbox_with("test: false", "a: {test.nop: [{check_cmd: [touch TMP/ran]}]}");

    sandbox.call("state.apply test=True mock=True");

    assert!(!sandbox.path("ran").exists());
}

#[test]
fn results_have_the_keys_that_salt_gives_them() {
    let sls = "a: test.succeed_with_changes
b: {test.succeed_without_changes: [{watch: [a]}]}
c: {test.nop: [{retry: {attempts: 3}}]}
";
    let sandbox = sandbox_with("test: false", sls);

    assert_eq!(column(&sandbox.call("state.apply"), "__run_num__"), json!([0, 2, 3]));
    assert_eq!(column(&sandbox.call("state.single test.nop x"), "__sls__"), json!([null]));
    let comments = column(&sandbox.call("state.test"), "comment").to_string();
    assert!(
        comments
            .contains("every 30 seconds (with a splay of up to 0 seconds) a maximum of 3 times"),
        "{comments}"
    );

    sandbox.write("old", "b\na\n");
    sandbox.write(
        "salt/b.sls",
        "TMP/old: {file.managed: [{contents: [a, b]}, {ignore_ordering: true}]}",
    );
    assert_eq!(column(&sandbox.call("state.apply b"), "skip_req"), json!([true]));
}

#[test]
fn a_listen_for_a_missing_state_fails_after_the_other_states() {
    let sandbox = sandbox_with("test: false", "touch TMP/ran: {cmd.run: [{listen: [{file: x}]}]}");

    let tag = "Listen_Error_|-listen_x_|-listen_file_|-Listen_Error";
    sandbox.assert_fails("state.apply", 2, &[tag, "Referenced state file: x does not exist"]);

    assert!(sandbox.path("ran").exists());
}

#[test]
fn only_the_states_of_a_file_run_in_the_order_of_their_declaration() {
    let sandbox = sandbox_with("test: false", "b: test.nop\na: test.nop");
    let path = sandbox.path("salt/a");

    let from_file = sandbox.call(&format!("state.template {}", path.display()));
    let inline = sandbox.call("state.template_str '{b: test.nop, a: test.nop}'");

    assert_eq!(column(&from_file, "__id__"), json!(["b", "a"]));
    assert_eq!(column(&inline, "__id__"), json!(["a", "b"]));
    sandbox.assert_fails(
        "state.template /absent",
        1,
        &["/absent.sls on local filesystem cannot be found"],
    );
    sandbox.assert_fails(
        "state.template_str 'include: [a]'",
        1,
        &["declaration found on '<template-str>' is invalid when rendering single templates"],
    );
}

#[test]
fn a_request_is_a_dry_run_until_it_is_run() {
    let sandbox = sandbox_with("test: false", "echo {{ pillar.word }} > TMP/ran: cmd.run");
    let request = "state.request a 'pillar={word: requested}'";

    assert_eq!(column(&sandbox.call(request), "result"), json!([null]));
    assert_eq!(sandbox.call("state.check_request")["default"]["mods"], "a");
    sandbox.assert_fails("state.check_request other", 1, &["there is no request named 'other'"]);
    assert_eq!(sandbox.call("state.clear_request other"), false);
    assert_eq!(sandbox.call("state.clear_request"), true);
    assert_eq!(sandbox.call("state.run_request"), json!({}));

    sandbox.call(request);
    sandbox.call("state.run_request test=True");
    assert!(!sandbox.path("ran").exists());

    sandbox.call("state.run_request");
    assert_eq!(sandbox.read("ran"), "requested\n");
    assert_eq!(sandbox.call("state.check_request"), json!({}));
}

#[test]
fn a_state_can_clear_the_cache() {
    let sls = "a: {module.run: [{saltutil.clear_cache: []}]}";
    let sandbox = sandbox_with("state_root: TMP/root", sls);
    let cached = ["data/objects/object", "root/var/cache/saltern-minion/files/base/file"];
    let backup = "root/var/cache/saltern-minion/file_backup/file";
    cached.into_iter().chain([backup]).for_each(|path| sandbox.write(path, ""));

    sandbox.call("state.apply");

    assert!(cached.iter().all(|path| !sandbox.path(path).exists()));
    assert!(sandbox.path(backup).exists());
}

#[test]
fn a_single_state_obeys_its_environment_and_needs_a_valid_umask() {
    let sandbox = StateSandbox::new(&[
        (
            "minion.yaml",
            "id: web-1\ndata_dir: TMP/data\npillar_roots: {base: [TMP/pillar]}\n\
             file_roots: {base: [TMP/salt], prod: [TMP/prod]}",
        ),
        ("salt/in", "base"),
        ("prod/in", "prod"),
    ]);
    let single =
        format!("state.single file.managed {} source=salt://in", sandbox.path("out").display());

    sandbox.assert_fails(&format!("{single} umask=999"), 1, &[r#"["Invalid umask: 999"]"#]);
    sandbox.call(&format!("{single} __env__=prod"));

    assert_eq!(sandbox.read("out"), "prod");
}
