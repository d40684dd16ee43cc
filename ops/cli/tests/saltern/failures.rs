//! Tests how `saltern run`, `job why` and `job show` present a job that failed.

use crate::fake_master::{FakeMaster, Reply, StreamEnding, ok_reply};
use crate::shell::{CliOutput, saltern};
use crate::waiting::{JID, done_event, job_handler, return_event};
use serde_json::{Value, json};

/// Returns the result of a state run in which the first state succeeded and the second one failed.
fn state_run() -> Value {
    json!({
        "pkg_|-vim_|-vim_|-installed": {
            "result": true, "comment": "Installed", "__run_num__": 0, "__source__": "app.sls:1",
        },
        "file_|-conf_|-/etc/app_|-managed": {
            "result": false, "comment": "No parent", "__run_num__": 1, "__source__": "app.sls:4",
        },
    })
}

/// Runs `saltern` against a fake master with one job. `web-a` has returned `True`, and `web-b` has
/// returned `value` with `retcode`.
async fn with_failure(value: Value, retcode: i32, arguments: &[&str]) -> CliOutput {
    let succeeded = return_event("web-a", json!(true), 0);
    let failed = return_event("web-b", value, retcode);
    let job = json!({
        "jid": JID, "fun": "state.apply", "arguments": [],
        "target": {"kind": "glob", "expression": "*"}, "user": "root",
        "opened": 1_795_392_398_296_430_u64, "state": "done", "targeted": 2, "returned": 2,
        "master": "m1", "minions": ["web-a", "web-b"], "missing": [],
        "returns": {"web-a": succeeded, "web-b": failed},
    });
    let events = vec![succeeded, failed, done_event()];

    let dir = tempfile::tempdir().expect("a directory");
    let handler = job_handler(
        &["web-a", "web-b"],
        move || Reply::Events(events.clone(), StreamEnding::End),
        move || ok_reply(job.clone()),
    );
    let master = FakeMaster::start(dir.path(), "m1", handler);
    let server = master.server_option();
    saltern(&[&[server.as_str()], arguments].concat()).await
}

#[tokio::test]
async fn job_why_names_failed_minions_with_exit_code_and_reason() {
    with_failure(state_run(), 2, &["job", "why", JID]).await.assert_code_and_stdout(
        0,
        "web-b:\n    failed with return code 2\n    app.sls:4: conf (file.managed): No parent\n",
    );

    let output = with_failure(json!("disk full"), 3, &["job", "why", JID, "-o", "json"]).await;
    assert_eq!(
        serde_json::from_str::<Value>(&output.out).expect("JSON"),
        json!([{"minion": "web-b", "state": "failed", "reason": "disk full", "retcode": 3}])
    );
}

#[tokio::test]
async fn job_show_prints_state_runs_as_run_does() {
    let run = with_failure(state_run(), 2, &["run", "*", "state.apply"]).await.out;
    let states = run.strip_prefix("web-a:\n    True\n").expect("the first return");
    assert!(states.contains("      Source: app.sls:4\n"), "{states}");

    let shown = with_failure(state_run(), 2, &["job", "show", JID]).await.out;
    assert!(shown.ends_with(states) && !shown.contains("__run_num__"), "{shown}");
    assert!(shown.contains("return:\n                True\n"), "{shown}");
}

#[tokio::test]
async fn run_accepts_salts_options_for_state_output() {
    for (options, present, absent) in [
        (&["--state-output=terse"][..], "Name: vim - Function: pkg.installed", "ID: conf"),
        (&["--state-output=mixed", "--static"], "ID: conf", "ID: vim"),
        (&["--state-verbose=False"], "ID: conf", "vim"),
    ] {
        let arguments = [&["run", "*", "state.apply"], options].concat();
        let CliOutput { out, err, .. } = with_failure(state_run(), 2, &arguments).await;
        assert!(out.contains(present) && !out.contains(absent), "{options:?}: {out}{err}");
    }
}

#[tokio::test]
async fn a_function_that_is_not_built_in_gets_a_hint_about_the_bridge() {
    let arguments = ["run", "*", "greet.hello"];
    with_failure(json!("'greet.hello' is not available."), 254, &arguments)
        .await
        .assert_code_and_stdout(
            1,
            "web-a:\n    True\nweb-b:\n    'greet.hello' is not available.\n",
        )
        .assert_stderr_contains("`salt_bridge: true`");

    let other = with_failure(json!("no greeting"), 1, &arguments).await;
    assert!(!other.err.contains("salt_bridge"), "{}", other.err);
}
