//! Tests the output of `saltern run` as returns arrive, and its report on minions that do not
//! return.

use crate::master::{Asked, Master, Reply, Then, answer, refuse};
use crate::shell::{Ended, saltern};
use serde_json::{Value, json};

/// The jid that the fake master gives to every job.
pub const JID: &str = "20261123000638296430";

/// Builds the job event for a minion's return. The return is successful if `retcode` is 0.
pub fn returned(minion: &str, value: Value, retcode: i32) -> Value {
    json!({
        "event": "return", "minion": minion, "return": value, "retcode": retcode,
        "success": retcode == 0, "state": if retcode == 0 { "returned" } else { "failed" },
        "master": "m1", "duration_ms": 3,
    })
}

/// Builds the event that ends a job's event stream.
pub fn done() -> Value {
    json!({"event": "done", "revision": 9})
}

fn submitted(targeted: &[&str]) -> Reply {
    answer(json!({"jid": JID, "targeted": targeted}))
}

/// Builds the response to a lookup of an unfinished job for `web-a` and `web-b`, with the given
/// `returns` and `missing` minions.
fn job(returns: Value, missing: Value) -> Reply {
    answer(json!({
        "jid": JID, "fun": "test.ping", "arguments": [],
        "target": {"kind": "glob", "expression": "*"}, "user": "root",
        "opened": 1_795_392_398_296_430_u64, "state": "open", "targeted": 2, "returned": 1,
        "master": "m1", "minions": ["web-a", "web-b"], "returns": returns, "missing": missing,
    }))
}

/// Returns a request handler for a fake master that runs one job on the `targeted` minions.
/// `events` produces the job's event stream, and `lookup` the response to a lookup of the job.
pub fn script(
    targeted: &'static [&'static str],
    events: impl Fn() -> Reply + Send + Sync + 'static,
    lookup: impl Fn() -> Reply + Send + Sync + 'static,
) -> impl Fn(&Asked) -> Reply + Send + Sync + 'static {
    move |request| match request.line.split('?').next().unwrap_or_default() {
        "POST /v1/jobs" => submitted(targeted),
        line if line.ends_with("/events") => events(),
        line if line == format!("GET /v1/jobs/{JID}") => lookup(),
        _ => refuse("not_found", &request.line),
    }
}

/// Runs `saltern run <arguments>` against a fake master that targets `web-a` and `web-b` and
/// streams `events` for the job.
async fn run(events: Vec<Value>, arguments: &[&str]) -> Ended {
    let dir = tempfile::tempdir().expect("a directory");
    let stream = move || Reply::Events(events.clone(), Then::End);
    let master = Master::start(
        dir.path(),
        "m1",
        script(&["web-a", "web-b"], stream, || refuse("not_found", "no job")),
    );
    let server = master.server();
    saltern(&[&[server.as_str(), "run"], arguments].concat()).await
}

/// Returns the events of a job in which first `web-b` and then `web-a` return `True`.
fn both() -> Vec<Value> {
    vec![returned("web-b", json!(true), 0), returned("web-a", json!(true), 0), done()]
}

#[tokio::test]
async fn returns_are_printed_in_the_order_of_their_arrival() {
    run(both(), &["*", "test.ping"]).await.is(0, "web-b:\n    True\nweb-a:\n    True\n");
    run(both(), &["*", "test.ping", "--static"])
        .await
        .is(0, "web-a:\n    True\nweb-b:\n    True\n");

    // A failed return makes the command exit with 1.
    let failed = vec![returned("web-b", json!(""), 3), returned("web-a", json!(""), 3), done()];
    let output = run(failed, &["*", "cmd.run", "exit 3"]).await;
    output.is(1, "web-b:\nweb-a:\n").says("ERROR: Minions returned with non-zero exit code\n");

    let unknown = json!("'no.such_fn' is not available.");
    let output = run(
        vec![returned("web-b", unknown.clone(), 254), returned("web-a", unknown, 254), done()],
        &["*", "no.such_fn"],
    );
    output.await.is(
        1,
        "web-b:\n    'no.such_fn' is not available.\nweb-a:\n    'no.such_fn' is not available.\n",
    );
}

#[tokio::test]
async fn words_about_the_job_stay_out_of_the_data() {
    let rule = "-------------------------------------------";

    // `-v` and `--show-jid` write to stderr, so they do not disturb the data on stdout.
    let output = run(both(), &["-v", "*", "test.ping"]).await;
    output.is(0, "web-b:\n    True\nweb-a:\n    True\n");
    assert_eq!(output.err, format!("Executing job with jid {JID}\n{rule}\n\n"));

    run(both(), &["--show-jid", "*", "test.ping", "-o", "ndjson"])
        .await
        .says(&format!("jid: {JID}\n"));

    // `--async` and `--summary` write to stdout.
    run(both(), &["--async", "*", "test.ping"])
        .await
        .is(0, &format!("Executed command with job ID: {JID}\n"));
    let summary = run(both(), &["--summary", "*", "test.ping"]).await;

    let expect = format!(
        "web-b:\n    True\n\
         web-a:\n    True\n\n\n\
         {rule}\n\
         Summary\n\
         {rule}\n\
         # of minions targeted: 2\n\
         # of minions returned: 2\n\
         # of minions that did not return: 0\n\
         # of minions with errors: 0\n\
         {rule}\n"
    );

    summary.is(0, &expect);
}

#[tokio::test]
async fn json_is_one_document_and_ndjson_one_line_a_minion() {
    let output = run(both(), &["*", "test.ping", "-o", "json"]).await;
    let view = json!({"return": true, "retcode": 0, "success": true, "master": "m1"});
    let expect = json!({
        "jid": JID, "fun": "test.ping", "targeted": ["web-a", "web-b"],
        "returns": {"web-a": view, "web-b": view}, "missing": [],
    });
    assert_eq!(serde_json::from_str::<Value>(&output.out).expect("one document"), expect);
    assert_eq!((output.code, output.err.as_str()), (0, ""));

    let lines = run(both(), &["*", "test.ping", "-o", "ndjson"]).await;
    let first = r#"{"minion":"web-b","return":true,"retcode":0,"success":true,"master":"m1"}"#;
    assert_eq!(lines.out.lines().next(), Some(first));

    let table = run(both(), &["*", "test.ping", "-o", "table"]).await;
    table.is(
        0,
        "MINION  RESULT  RETCODE  RETURN\n\
         web-a   ok      0        true\n\
         web-b   ok      0        true\n",
    );
}

#[tokio::test]
async fn nothing_matched_is_2_and_says_that_nothing_was_sent() {
    let dir = tempfile::tempdir().expect("a directory");
    let master =
        Master::start(dir.path(), "m1", |_| refuse("no_match", "no accepted minion matches nope*"));
    saltern(&[&master.server(), "run", "nope*", "test.ping"]).await.is(2, "").says(
        "No minions matched the target. No command was sent, no jid was assigned.\n\
         ERROR: No return received\n",
    );
}

#[tokio::test]
async fn who_does_not_return_is_named_with_the_reason() {
    let dir = tempfile::tempdir().expect("a directory");

    // Only `web-a` returns. A lookup of the job shows why `web-b` has not.
    let stream = || Reply::Events(vec![returned("web-a", json!(true), 0)], Then::Silence);

    let lookup = || {
        let missing =
            json!([{"minion": "web-b", "state": "waiting", "reason": "disconnected since 00:06"}]);
        let view = json!({
            "return": true, "retcode": 0, "success": true, "state": "returned",
            "master": "m1", "duration_ms": 3,
        });
        job(json!({"web-a": view}), missing)
    };

    let master = Master::start(dir.path(), "m1", script(&["web-a", "web-b"], stream, lookup));
    let server = master.server();
    let output = saltern(&[&server, "run", "-t", "1", "*", "test.ping"]).await;
    output
        .is(3, "web-a:\n    True\nweb-b:\n    Minion did not return. [disconnected since 00:06]\n");
    output.says("run the following command:\n\nsaltern job show 20261123000638296430\n");
    output.says("ERROR: 1 of 2 minions did not return");

    let json = saltern(&[&server, "run", "-t", "1", "*", "test.ping", "-o", "json"]).await;
    let document: Value = serde_json::from_str(&json.out).expect("one document");
    assert_eq!(
        document["missing"],
        json!([{"minion": "web-b", "reason": "disconnected since 00:06"}])
    );
    assert_eq!(json.code, 3);
}

#[tokio::test]
async fn a_return_that_the_stream_did_not_tell_is_found_in_the_record() {
    let dir = tempfile::tempdir().expect("a directory");
    let stream = || Reply::Events(vec![returned("web-a", json!(true), 0), done()], Then::End);

    let lookup = || {
        let view = json!({
            "return": "late", "retcode": 0, "success": true, "state": "returned",
            "master": "m2", "duration_ms": 9,
        });
        job(json!({"web-b": view}), json!([]))
    };

    let master = Master::start(dir.path(), "m1", script(&["web-a", "web-b"], stream, lookup));
    saltern(&[&master.server(), "run", "*", "test.ping"])
        .await
        .is(0, "web-a:\n    True\nweb-b:\n    late\n");
}

#[tokio::test]
async fn an_expired_minion_is_final() {
    let expired = json!({
        "event": "missing", "minion": "web-b", "state": "expired", "reason": "expired after 60 s",
    });
    let output =
        run(vec![returned("web-a", json!(true), 0), expired, done()], &["*", "test.ping"]).await;
    output.is(3, "web-a:\n    True\nweb-b:\n    Minion did not return. [expired after 60 s]\n");
    assert!(!output.err.contains("job show"), "nothing more will come: {}", output.err);
}
