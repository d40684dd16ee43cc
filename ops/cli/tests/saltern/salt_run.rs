//! Tests the requests with which `salt-run --show-jid` calls a runner that only reads.

use crate::fake_master::{FakeMaster, Reply, error_reply, ok_reply, settings_reply};
use crate::waiting::JID;
use serde_json::json;
use std::time::Duration;

/// Runs `salt-run --show-jid` for `function` against a master that answers a recorded call with
/// `recorded`. Returns the command's stdout, and for each call whether it was to be recorded.
async fn show_jid(function: &str, recorded: fn() -> Reply) -> (String, Vec<bool>) {
    let dir = tempfile::tempdir().expect("a directory");
    let master = FakeMaster::start(dir.path(), "m1", move |request| {
        if request.line.contains("record=true") {
            recorded()
        } else if request.line.starts_with("POST") {
            ok_reply(json!({"value": ["direct"]}))
        } else {
            settings_reply()
        }
    });

    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_saltern"));
    command.arg0("salt-run").args(["--show-jid", function]).env_clear().kill_on_drop(true);
    command.env("SALTERN_SERVER", format!("unix://{}", master.path.display()));
    let output = tokio::time::timeout(Duration::from_secs(120), command.output()).await;
    let output = output.expect("the command ends").expect("the command starts");
    assert!(output.status.success(), "{output:?}");

    let calls = master.requests().into_iter().filter(|request| request.line.starts_with("POST"));
    let are_recorded = calls.map(|request| request.line.contains("record=true")).collect();
    (String::from_utf8(output.stdout).expect("UTF-8"), are_recorded)
}

#[tokio::test]
async fn show_jid_runs_a_read_once_and_prints_the_stored_result() {
    let shown = show_jid("manage.up", || ok_reply(json!({"jid": JID, "value": ["stored"]}))).await;

    assert_eq!(shown, (format!("jid: {JID}\n- stored\n"), vec![true]));
}

#[tokio::test]
async fn show_jid_reads_without_an_id_if_the_record_is_refused() {
    let shown =
        show_jid("manage.up", || error_reply("forbidden", "this needs the role operator")).await;

    assert_eq!(shown, ("- direct\n".to_owned(), vec![true, false]));
}

#[tokio::test]
async fn show_jid_prints_a_result_that_is_too_large_to_store() {
    let failed = || ok_reply(json!({"jid": JID, "value": null, "errors": ["too large"]}));

    let shown = show_jid("manage.up", failed).await;

    assert_eq!(shown, (format!("jid: {JID}\n- direct\n"), vec![true, false]));
}

#[tokio::test]
async fn show_jid_lists_the_jobs_that_the_operator_sees() {
    let stored = || ok_reply(json!({"jid": JID, "value": ["stored"]}));

    let shown = show_jid("jobs.list_jobs", stored).await;

    assert_eq!(shown, (format!("jid: {JID}\n- direct\n"), vec![true, false]));
}
