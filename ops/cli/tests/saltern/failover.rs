//! Tests failover in the client. If a master is down, frozen, has no quorum or dies during a
//! response, `saltern` continues with the next master. It must not apply a write twice or print a
//! result twice.

use crate::master::{Asked, Master, Reply, Then, answer, refuse};
use crate::shell::saltern;
use crate::waiting::{JID, done, returned, script};
use serde_json::json;

/// Responds to any request as a master does after accepting the key of `web-a`.
fn changed(_: &Asked) -> Reply {
    answer(json!({"changed": [
        {"minion": "web-a", "state": "accepted", "fingerprint": "ab".repeat(32), "submitted": 5},
    ]}))
}

#[tokio::test]
async fn a_write_goes_on_at_the_next_master_under_the_same_name() {
    let dir = tempfile::tempdir().expect("a directory");
    let dying = Master::start(dir.path(), "m1", |_| Reply::Hangup);
    let without_quorum = Master::start(dir.path(), "m2", |_| refuse("no_quorum", "no quorum"));
    let healthy = Master::start(dir.path(), "m3", changed);
    let servers =
        [dying.server(), "--server=/nonexistent".into(), without_quorum.server(), healthy.server()];
    let mut arguments: Vec<&str> = servers.iter().map(String::as_str).collect();
    arguments.extend(["key", "accept", "web-a"]);

    saltern(&arguments).await.is(0, "Key for minion web-a accepted.\n");

    // All masters saw the same request id, so the cluster can deduplicate the write.
    let request_ids: Vec<_> =
        [&dying, &without_quorum, &healthy].map(|master| master.asked()[0].request.clone()).into();
    assert!(request_ids[0].as_ref().is_some_and(|id| id.len() == 32), "{request_ids:?}");
    assert!(request_ids.iter().all(|id| *id == request_ids[0]), "{request_ids:?}");
}

#[tokio::test]
async fn a_frozen_master_costs_two_seconds() {
    let dir = tempfile::tempdir().expect("a directory");
    let frozen = Master::start(dir.path(), "m1", |_| Reply::Silence);
    let healthy = Master::start(dir.path(), "m2", changed);
    saltern(&[&frozen.server(), &healthy.server(), "key", "accept", "web-a"])
        .await
        .is(0, "Key for minion web-a accepted.\n");
    assert_eq!(frozen.asked()[0].request, healthy.asked()[0].request);
}

#[tokio::test]
async fn no_quorum_anywhere_is_75_and_a_dead_master_makes_it_unknown() {
    let dir = tempfile::tempdir().expect("a directory");
    let without_quorum = Master::start(dir.path(), "m1", |_| {
        refuse("no_quorum", "no quorum: 1 of 3 masters answers")
    });
    let dying = Master::start(dir.path(), "m2", |_| Reply::Hangup);
    saltern(&[&without_quorum.server(), "--server=/nonexistent", "key", "accept", "web-a"])
        .await
        .is(75, "")
        .says("no quorum: 1 of 3 masters answers")
        .says("unix:///nonexistent: ");

    // A master that dies after receiving the write may have applied it.
    let output =
        saltern(&[&without_quorum.server(), &dying.server(), "key", "accept", "web-a"]).await;
    let request_id = dying.asked()[0].request.clone().expect("a name");
    output.is(75, "").says("the outcome is unknown").says(&format!("--request-id {request_id}"));

    // Retrying as the message suggests sends the same request id.
    let healthy = Master::start(dir.path(), "m3", changed);
    saltern(&[&healthy.server(), "key", "accept", "web-a", "--request-id", &request_id]).await;
    assert_eq!(healthy.asked()[0].request, Some(request_id));
}

#[tokio::test]
async fn an_unknown_outcome_is_asked_for_again_under_the_same_name() {
    let dir = tempfile::tempdir().expect("a directory");
    let attempts = std::sync::atomic::AtomicU32::new(0);
    let master = Master::start(dir.path(), "m1", move |request| {
        match attempts.fetch_add(1, std::sync::atomic::Ordering::Relaxed) {
            0 => refuse("unknown", "the leader died"),
            _ => changed(request),
        }
    });

    saltern(&[&master.server(), "key", "accept", "web-a"])
        .await
        .is(0, "Key for minion web-a accepted.\n");
    let requests = master.asked();
    assert_eq!((requests.len(), &requests[0].request), (2, &requests[1].request));
}

#[tokio::test]
async fn a_run_goes_on_when_its_master_dies_and_shows_each_minion_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let hang_up = || Reply::Hangup;
    let partial_stream = || Reply::Events(vec![returned("web-a", json!(true), 0)], Then::Break);
    let complete_stream = || {
        let events =
            vec![returned("web-a", json!(true), 0), returned("web-b", json!(true), 0), done()];
        Reply::Events(events, Then::End)
    };
    let dying =
        Master::start(dir.path(), "m1", script(&["web-a", "web-b"], partial_stream, hang_up));
    let healthy =
        Master::start(dir.path(), "m2", script(&["web-a", "web-b"], complete_stream, hang_up));

    let output =
        saltern(&[&dying.server(), &healthy.server(), "run", "-v", "*", "test.ping"]).await;
    output.is(0, "web-a:\n    True\nweb-b:\n    True\n").says("asking the next master");
    let lines: Vec<String> = healthy.asked().into_iter().map(|request| request.line).collect();

    // The request to the second master requires at least the revision that the first master had
    // reported.
    assert_eq!(lines, [format!("GET /v1/jobs/{JID}/events?revision=7")]);
}

#[tokio::test]
async fn a_job_is_not_forgotten_when_every_master_goes() {
    let dir = tempfile::tempdir().expect("a directory");
    let partial_stream = || Reply::Events(vec![returned("web-a", json!(true), 0)], Then::Silence);
    let master = Master::start(
        dir.path(),
        "m1",
        script(&["web-a", "web-b"], partial_stream, || Reply::Hangup),
    );
    let output =
        saltern(&[&master.server(), "run", "-t", "4", "*", "test.ping", "-o", "json"]).await;
    assert_eq!(output.code, 69, "{}", output.err);

    let document: serde_json::Value =
        serde_json::from_str(&output.out).expect("what is known is printed");
    assert_eq!(document["jid"], JID);
    assert_eq!(document["returns"]["web-a"]["return"], true);
    assert_eq!(
        document["missing"][0],
        json!({"minion": "web-b", "reason": "not known: no master answered"})
    );
    output.says(&format!("saltern job show {JID}"));
}

#[tokio::test]
async fn events_are_shown_once_across_masters() {
    let dir = tempfile::tempdir().expect("a directory");
    let event = |revision: u64, position: u32, tag: &str| {
        json!({
            "tag": tag, "revision": revision, "position": position,
            "time": 1_795_392_390_290_718_u64, "data": {"id": "web-a"},
        })
    };
    let first = Master::start(dir.path(), "m1", move |_| {
        Reply::Events(vec![event(5, 0, "salt/key"), event(6, 0, "salt/job/1/new")], Then::Break)
    });

    // The second master repeats the last event that the first one sent before its stream broke.
    let second = Master::start(dir.path(), "m2", move |_| {
        let events = vec![
            event(6, 0, "salt/job/1/new"),
            event(6, 1, "salt/job/1/ret/web-a"),
            event(7, 0, "salt/key"),
        ];
        Reply::Events(events, Then::Silence)
    });

    let output = saltern(&[
        &first.server(),
        &second.server(),
        "event",
        "watch",
        "--tag",
        "salt/job/*",
        "--count",
        "2",
    ])
    .await;
    let data = r#"{"id":"web-a","_stamp":"2026-11-23T00:06:30.290718Z"}"#;
    output
        .is(0, &format!("salt/job/1/new\t{data}\nsalt/job/1/ret/web-a\t{data}\n"))
        .says("going on at the next master");
}

#[tokio::test]
async fn an_event_that_cannot_be_read_is_passed_over_with_a_warning() {
    let dir = tempfile::tempdir().expect("a directory");
    let event = |revision: u64, data| {
        json!({
            "tag": "salt/key", "revision": revision, "time": 1, "data": data,
        })
    };
    let master = Master::start(dir.path(), "m1", move |_| {
        // The first event is nested more deeply than the JSON parser allows.
        let deep = (0..200).fold(json!(1), |inner, _| serde_json::Value::Array(vec![inner]));
        Reply::Events(vec![event(5, deep), event(6, json!({"id": "web-a"}))], Then::Silence)
    });
    let output = saltern(&[&master.server(), "event", "watch", "--count", "1"]).await;
    assert!(
        output.code == 0 && output.out.contains("web-a") && output.err.contains("WARNING"),
        "{output:?}"
    );
}
