//! Tests the `saltern key` commands, and the behaviour that all commands share: output formats,
//! exit codes for API errors, and warnings about stale data.

use crate::fake_master::{FakeMaster, error_reply, ok_reply};
use crate::shell::{saltern, saltern_with_env};
use serde_json::{Value, json};

fn key(minion: &str, state: &str) -> Value {
    json!({
        "minion": minion, "state": state, "fingerprint": "ab".repeat(32),
        "submitted": 1_795_392_390_290_128_u64,
    })
}

/// Checks `saltern key list` in each output format, and `saltern key show`, against a fake master
/// with two accepted keys and a pending one.
#[tokio::test]
async fn key_list_is_a_table_and_supports_every_format() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = FakeMaster::start(dir.path(), "m1", |_| {
        ok_reply(json!([key("web-a", "accepted"), key("web-b", "accepted"), key("new", "pending")]))
    });
    let server = master.server_option();

    // The default format is a table, in which the keys that need a decision come first.
    let expect = "\
MINION  STATE     FINGERPRINT       SUBMITTED             DECIDED  BY
new     pending   abababababababab  2026-11-23T00:06:30Z  -        -
web-a   accepted  abababababababab  2026-11-23T00:06:30Z  -        -
web-b   accepted  abababababababab  2026-11-23T00:06:30Z  -        -
3 keys: 1 pending, 2 accepted
";
    saltern(&[&server, "key", "list"]).await.assert_code_and_stdout(0, expect);
    let pending = "\
MINION  STATE    FINGERPRINT       SUBMITTED             DECIDED  BY
new     pending  abababababababab  2026-11-23T00:06:30Z  -        -
1 key: 1 pending
";
    saltern(&[&server, "key", "list", "--state", "pending"])
        .await
        .assert_code_and_stdout(0, pending);

    // A table has no colours, but the details of a key do.
    let colored = saltern(&[&server, "key", "show", "new", "--color", "always"]).await;
    assert!(colored.out.contains("\u{1b}[32mpending\u{1b}[0m"), "{:?}", colored.out);

    // Without `--color`, `NO_COLOR` takes precedence over `CLICOLOR_FORCE`.
    let variables = [("NO_COLOR", "1"), ("CLICOLOR_FORCE", "1")];
    let plain = saltern_with_env(&variables, &[&server, "key", "show", "new"]).await;
    assert!(plain.out.contains("pending") && !plain.out.contains('\u{1b}'), "{:?}", plain.out);

    // The other output formats.
    let json = saltern(&[&server, "key", "list", "-o", "json"]).await;
    let document: Value = serde_json::from_str(&json.out).expect("one document");
    assert_eq!(document[2]["minion"], "new");
    assert!(json.out.starts_with("[\n    {\n        \"minion\""), "{}", json.out);

    let lines = saltern(&[&server, "key", "list", "--out=ndjson"]).await;
    let minions: Vec<Value> =
        lines.out.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(
        minions.iter().map(|key| &key["minion"]).collect::<Vec<_>>(),
        ["web-a", "web-b", "new"]
    );

    let yaml = saltern(&[&server, "key", "list", "-o", "yaml"]).await;
    assert!(yaml.out.starts_with("- minion: web-a\n"), "{}", yaml.out);
    saltern(&[&server, "key", "list", "-o", "table"]).await.assert_code_and_stdout(0, expect);

    // `key show` selects keys by glob or by the beginning of a fingerprint. It exits with 2 if none
    // matches.
    saltern(&[&server, "key", "show", "nope*"])
        .await
        .assert_code_and_stdout(2, "")
        .assert_stderr_contains("does not match any keys");
    let shown = saltern(&[&server, "key", "show", "--fingerprint", "abab"]).await;
    assert!(
        shown.out.contains(&format!(
            "web-a:\n    ----------\n    state:\n        accepted\n    fingerprint:\n        \
                 {}\n    submitted:\n        2026-11-23T00:06:30Z\n",
            "ab".repeat(32)
        )),
        "{}",
        shown.out
    );
}

/// Checks the requests that `saltern key accept` and `reject` send to a fake master, and what they
/// print. Exit code 2 means that no key matched, and 64 is a usage error.
#[tokio::test]
async fn accept_and_reject_send_the_selection_and_print_the_changed_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = FakeMaster::start(dir.path(), "m1", |request| {
        let no_match = request.body["select"]["glob"] == "nope*";
        ok_reply(json!({"changed": if no_match { vec![] } else { vec![key("web-a", "accepted")] }}))
    });
    let server = master.server_option();

    // Select keys by glob, by fingerprint, and all at once.
    saltern(&[&server, "key", "accept", "web-*"])
        .await
        .assert_code_and_stdout(0, "Key for minion web-a accepted.\n");
    saltern(&[&server, "key", "accept", "nope*"])
        .await
        .assert_code_and_stdout(2, "")
        .assert_stderr_contains("does not match any unaccepted keys");
    saltern(&[&server, "key", "reject", "--fingerprint", "AB:AB:AB:AB", "--include-decided"])
        .await
        .assert_code_and_stdout(0, "Key for minion web-a rejected.\n");
    saltern(&[&server, "key", "accept", "--all"])
        .await
        .assert_code_and_stdout(0, "Key for minion web-a accepted.\n");

    // Cloned machines share a key, so a fingerprint can be combined with one minion id, but not
    // with a glob.
    let by_id_and_fingerprint = ["key", "accept", "web-a", "--fingerprint", "ABABABAB"];
    saltern(&[&[server.as_str()], &by_id_and_fingerprint[..]].concat())
        .await
        .assert_code_and_stdout(0, "Key for minion web-a accepted.\n");
    saltern(&[&server, "key", "accept", "web-*", "--fingerprint", "abababab"])
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("with --fingerprint, specify a single minion id");

    // Every valid command sent one request with its selection.
    let requests: Vec<(String, Value)> =
        master.requests().into_iter().map(|request| (request.line, request.body)).collect();
    let line = |verb: &str| format!("POST /v1/keys/{verb}");
    assert_eq!(
        requests,
        [
            (line("accept"), json!({"select": {"glob": "web-*"}, "include_decided": false})),
            (line("accept"), json!({"select": {"glob": "nope*"}, "include_decided": false})),
            (
                line("reject"),
                json!({"select": {"fingerprint": "abababab"}, "include_decided": true})
            ),
            (line("accept"), json!({"select": "all", "include_decided": false})),
            (
                line("accept"),
                json!({
                    "select": {"key": {"minion": "web-a", "fingerprint": "abababab"}},
                    "include_decided": false,
                })
            ),
        ]
    );
}

#[tokio::test]
async fn deleting_or_rejecting_several_keys_needs_confirmation() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = FakeMaster::start(dir.path(), "m1", |_| {
        ok_reply(json!({"changed": [key("web-a", "accepted")]}))
    });
    let server = master.server_option();
    for arguments in [
        ["delete", "--all"],
        ["reject", "--all"],
        ["delete", "*"],
        ["delete", "web-*"],
        ["reject", "web-?"],
        ["delete", "web-[ab]"],
    ] {
        saltern(&[&server, "key", arguments[0], arguments[1]])
            .await
            .assert_code_and_stdout(64, "")
            .assert_stderr_contains("stdin is not a terminal")
            .assert_stderr_contains("--yes");
    }

    assert!(
        master.requests().is_empty(),
        "unconfirmed requests were sent: {:?}",
        master.requests()
    );

    // An exact id needs no confirmation.
    for selection in [&["--all", "--yes"][..], &["web-*", "--yes"], &["web-a"]] {
        saltern(&[&[server.as_str(), "key", "delete"], selection].concat())
            .await
            .assert_code_and_stdout(0, "Key for minion web-a deleted.\n");
    }
}

/// Checks the exit code for each API error, and the messages for unusual responses. The codes from
/// 64 up follow `sysexits.h`: 64 usage, 70 internal error, 75 temporary failure, 77 no permission.
#[tokio::test]
async fn api_errors_map_to_exit_codes_and_stale_responses_warn() {
    let dir = tempfile::tempdir().expect("a directory");
    for (code, exit_code) in
        [("no_quorum", 75), ("denied", 77), ("not_found", 2), ("invalid", 64), ("conflict", 1)]
    {
        let master = FakeMaster::start(dir.path(), code, move |_| {
            error_reply(code, "the reason and the remedy")
        });
        saltern(&[&master.server_option(), "key", "accept", "web-a"])
            .await
            .assert_code_and_stdout(exit_code, "")
            .assert_stderr_contains("ERROR: the reason and the remedy");
    }

    // A permission error on the Unix socket comes with a hint.
    let denied =
        FakeMaster::start(dir.path(), "denier", |_| error_reply("denied", "uid 1000 may not ask"));
    saltern(&[&denied.server_option(), "key", "list"])
        .await
        .assert_code_and_stdout(77, "")
        .assert_stderr_contains("uid 1000 may not ask\nWithout a token, only root");

    // A server that is not a master is recognized by its response.
    let not_a_master = FakeMaster::start(dir.path(), "odd", |_| {
        crate::fake_master::Reply::Json(200, json!("hello"))
    });
    saltern(&[&not_a_master.server_option(), "key", "list"])
        .await
        .assert_code_and_stdout(70, "")
        .assert_stderr_contains("check that the address is that of a Saltern master's API");

    // A stale response is still printed, with a warning.
    let stale = FakeMaster::start(dir.path(), "stale", |_| {
        let body =
            json!({"log_index": 7, "as_of": 5, "stale_ms": 42_500, "master": "m3", "value": []});
        crate::fake_master::Reply::Json(200, body)
    });
    saltern(&[&stale.server_option(), "key", "list"])
        .await
        .assert_code_and_stdout(0, "")
        .assert_stderr_contains("No keys found.")
        .assert_stderr_contains("WARNING: no quorum: this data from m3 is 42 s old");
}

/// Checks the requests and output of `config set` and `minion mine` against a fake master.
/// `config get` of an unknown setting must exit with 2 and name the known one.
#[tokio::test]
async fn config_and_mine_commands_pass_their_values_to_the_api() {
    let dir = tempfile::tempdir().expect("a directory");
    let master =
        FakeMaster::start(dir.path(), "m1", |request| match request.line.split('?').next() {
            Some("GET /v1/mine") => ok_reply(json!([{
                "minion": "web-a", "function": "ips", "value": ["10.0.0.1"],
                "stamp": {"incarnation": 1, "counter": 2},
            }])),
            _ => ok_reply(json!({"job_ttl_ms": 120_000})),
        });

    let server = master.server_option();
    saltern(&[&server, "config", "set", "job_ttl_ms", "120000"])
        .await
        .assert_code_and_stdout(0, "NAME        VALUE\njob_ttl_ms  120000\n");
    saltern(&[&server, "config", "get", "jobttl"])
        .await
        .assert_code_and_stdout(2, "")
        .assert_stderr_contains("job_ttl_ms");
    saltern(&[&server, "minion", "mine", "-C", "web* and G@os:é", "ips"])
        .await
        .assert_code_and_stdout(0, "MINION  FUNCTION  VALUE\nweb-a   ips       [\"10.0.0.1\"]\n");

    // The first request is that of `config set`, and the third that of `minion mine`.
    let requests = master.requests();
    assert_eq!(
        (requests[0].line.as_str(), &requests[0].body),
        ("PUT /v1/config/job_ttl_ms", &json!(120_000))
    );
    assert_eq!(
        requests[2].line,
        "GET /v1/mine?kind=compound&target=web%2A%20and%20G%40os%3A%C3%A9&function=ips"
    );
}
