//! Tests failover in the client. If a master is down, frozen, has no quorum or dies during a
//! response, `saltern` continues with the next master. It must not apply a write twice or print a
//! result twice.

use crate::fake_master::{FakeMaster, RecordedRequest, Reply, StreamEnding, error_reply, ok_reply};
use crate::shell::{saltern, saltern_with_env};
use crate::waiting::{JID, done_event, job_handler, return_event};
use serde_json::json;

/// Responds to any request as a master does after accepting the key of `web-a`.
fn key_accepted_reply(_: &RecordedRequest) -> Reply {
    ok_reply(json!({"changed": [
        {"minion": "web-a", "state": "accepted", "fingerprint": "ab".repeat(32), "submitted": 5},
    ]}))
}

#[tokio::test]
async fn write_is_retried_on_the_next_master_with_the_same_request_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let dying = FakeMaster::start(dir.path(), "m1", |_| Reply::Hangup);
    let without_quorum =
        FakeMaster::start(dir.path(), "m2", |_| error_reply("no_quorum", "no quorum"));
    let healthy = FakeMaster::start(dir.path(), "m3", key_accepted_reply);
    let servers = [
        dying.server_option(),
        "--server=/nonexistent".into(),
        without_quorum.server_option(),
        healthy.server_option(),
    ];
    let mut arguments: Vec<&str> = servers.iter().map(String::as_str).collect();
    arguments.extend(["key", "accept", "web-a"]);

    saltern(&arguments).await.assert_code_and_stdout(0, "Key for minion web-a accepted.\n");

    // All masters saw the same request id, so the cluster can deduplicate the write.
    let request_ids: Vec<_> = [&dying, &without_quorum, &healthy]
        .map(|master| master.requests()[0].request_id.clone())
        .into();
    assert!(request_ids[0].as_ref().is_some_and(|id| id.len() == 32), "{request_ids:?}");
    assert!(request_ids.iter().all(|id| *id == request_ids[0]), "{request_ids:?}");
}

#[tokio::test]
async fn a_password_that_may_have_been_checked_is_not_sent_again() {
    let last_replies: [fn() -> Reply; 2] = [|| Reply::Hangup, || error_reply("busy", "wait")];
    for last_reply in last_replies {
        let dir = tempfile::tempdir().expect("a directory");
        let start = |name: &str, reply: fn() -> Reply| {
            FakeMaster::start(dir.path(), name, move |request| {
                let methods = json!({"password": ["ldap"], "oidc": false});
                if request.line.starts_with("GET") { ok_reply(methods) } else { reply() }
            })
        };
        let masters = [start("m1", last_reply), start("m2", last_reply)];
        let [first, second] = masters.each_ref().map(FakeMaster::server_option);
        let home = dir.path().to_str().expect("a path");

        saltern_with_env(&[("HOME", home)], &[&first, &second, "login", "--user", "a"]).await;

        let requests = masters.iter().flat_map(FakeMaster::requests);
        assert_eq!(requests.filter(|request| request.line == "POST /v1/login").count(), 1);
    }
}

#[tokio::test]
async fn write_moves_on_from_a_frozen_master() {
    let dir = tempfile::tempdir().expect("a directory");
    let frozen = FakeMaster::start(dir.path(), "m1", |_| Reply::Silence);
    let healthy = FakeMaster::start(dir.path(), "m2", key_accepted_reply);
    saltern(&[&frozen.server_option(), &healthy.server_option(), "key", "accept", "web-a"])
        .await
        .assert_code_and_stdout(0, "Key for minion web-a accepted.\n");
    assert_eq!(frozen.requests()[0].request_id, healthy.requests()[0].request_id);
}

/// Checks how `saltern` reports a write that no master confirms. If a master may have applied it,
/// the message must give the request id, which makes a retry safe.
#[tokio::test]
async fn no_quorum_exits_with_75_and_a_dying_master_makes_the_outcome_unknown() {
    let dir = tempfile::tempdir().expect("a directory");
    let without_quorum = FakeMaster::start(dir.path(), "m1", |_| {
        error_reply("no_quorum", "no quorum: 1 of 3 masters answers")
    });
    let dying = FakeMaster::start(dir.path(), "m2", |_| Reply::Hangup);

    // Exit code 75 means a temporary failure. The error lists what went wrong with each master.
    saltern(&[&without_quorum.server_option(), "--server=/nonexistent", "key", "accept", "web-a"])
        .await
        .assert_code_and_stdout(75, "")
        .assert_stderr_contains("no quorum: 1 of 3 masters answers")
        .assert_stderr_contains("unix:///nonexistent: ");

    // A master that dies after receiving the write may have applied it.
    let output = saltern(&[
        &without_quorum.server_option(),
        &dying.server_option(),
        "key",
        "accept",
        "web-a",
    ])
    .await;
    let request_id = dying.requests()[0].request_id.clone().expect("the write has a request id");
    output
        .assert_code_and_stdout(75, "")
        .assert_stderr_contains("the outcome is unknown")
        .assert_stderr_contains(&format!("--request-id {request_id}"));

    // Retrying as the message suggests sends the same request id.
    let healthy = FakeMaster::start(dir.path(), "m3", key_accepted_reply);
    saltern(&[&healthy.server_option(), "key", "accept", "web-a", "--request-id", &request_id])
        .await;
    assert_eq!(healthy.requests()[0].request_id, Some(request_id));
}

#[tokio::test]
async fn unknown_outcome_is_retried_with_the_same_request_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let attempts = std::sync::atomic::AtomicU32::new(0);
    let master = FakeMaster::start(dir.path(), "m1", move |request| {
        match attempts.fetch_add(1, std::sync::atomic::Ordering::Relaxed) {
            0 => error_reply("unknown", "the leader died"),
            _ => key_accepted_reply(request),
        }
    });

    saltern(&[&master.server_option(), "key", "accept", "web-a"])
        .await
        .assert_code_and_stdout(0, "Key for minion web-a accepted.\n");
    let requests = master.requests();
    assert_eq!((requests.len(), &requests[0].request_id), (2, &requests[1].request_id));
}

/// The leader dies after it has received a write. The other master has no quorum for the next 16
/// rounds, which take longer than an election with the `geo` profile.
#[tokio::test]
async fn write_to_a_dying_leader_is_repeated_until_the_election_is_over() {
    let dir = tempfile::tempdir().expect("a directory");
    let leader = FakeMaster::start(dir.path(), "m1", |_| Reply::Hangup);
    let attempts = std::sync::atomic::AtomicU32::new(0);
    let follower = FakeMaster::start(dir.path(), "m2", move |request| {
        match attempts.fetch_add(1, std::sync::atomic::Ordering::Relaxed) {
            0..16 => error_reply("no_quorum", "no quorum"),
            _ => key_accepted_reply(request),
        }
    });

    saltern(&[&leader.server_option(), &follower.server_option(), "key", "accept", "web-a"])
        .await
        .assert_code_and_stdout(0, "Key for minion web-a accepted.\n");
    let request_id = leader.requests()[0].request_id.clone();
    assert!(follower.requests().iter().all(|request| request.request_id == request_id));
}

/// Checks that `saltern run` resumes a job's event stream on a second master when the first one
/// dies. The second master repeats the return of `web-a`, which must not be printed twice.
#[tokio::test]
async fn run_continues_on_the_next_master_and_prints_each_return_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let hang_up = || Reply::Hangup;
    let partial_stream =
        || Reply::Events(vec![return_event("web-a", json!(true), 0)], StreamEnding::Break);
    let complete_stream = || {
        let events = vec![
            return_event("web-a", json!(true), 0),
            return_event("web-b", json!(true), 0),
            done_event(),
        ];
        Reply::Events(events, StreamEnding::End)
    };

    // The last argument of `job_handler` answers a lookup of the job, which this test does not
    // need.
    let dying = FakeMaster::start(
        dir.path(),
        "m1",
        job_handler(&["web-a", "web-b"], partial_stream, hang_up),
    );
    let healthy = FakeMaster::start(
        dir.path(),
        "m2",
        job_handler(&["web-a", "web-b"], complete_stream, hang_up),
    );

    let output =
        saltern(&[&dying.server_option(), &healthy.server_option(), "run", "-v", "*", "test.ping"])
            .await;
    output
        .assert_code_and_stdout(0, "web-a:\n    True\nweb-b:\n    True\n")
        .assert_stderr_contains("trying the next master");
    let lines: Vec<String> = healthy.requests().into_iter().map(|request| request.line).collect();

    // The request to the second master asks for data at least as new as Raft log index 7, the
    // `revision` that the first master had reported.
    assert_eq!(lines, [format!("GET /v1/jobs/{JID}/events?log_index=7")]);
}

#[tokio::test]
async fn run_prints_the_jid_and_known_returns_when_all_masters_are_lost() {
    let dir = tempfile::tempdir().expect("a directory");
    let partial_stream =
        || Reply::Events(vec![return_event("web-a", json!(true), 0)], StreamEnding::Silence);
    let master = FakeMaster::start(
        dir.path(),
        "m1",
        job_handler(&["web-a", "web-b"], partial_stream, || Reply::Hangup),
    );
    let output =
        saltern(&[&master.server_option(), "run", "-t", "4", "*", "test.ping", "-o", "json"]).await;

    // Exit code 69 means that no master is reachable.
    assert_eq!(output.code, 69, "{}", output.err);

    let document: serde_json::Value =
        serde_json::from_str(&output.out).expect("the known returns are printed as JSON");
    assert_eq!(document["jid"], JID);
    assert_eq!(document["returns"]["web-a"]["return"], true);
    assert_eq!(
        document["missing"][0],
        json!({"minion": "web-b", "reason": "result unknown: no master responded"})
    );
    output.assert_stderr_contains(&format!("saltern job show {JID}"));
}

/// Checks that `saltern event follow` continues on a second master when its stream breaks, and
/// skips the events that it has already seen.
#[tokio::test]
async fn events_are_shown_once_across_masters() {
    let dir = tempfile::tempdir().expect("a directory");

    // An event is identified by its Raft log index and its position in that entry.
    let event = |log_index: u64, position: u32, tag: &str| {
        json!({
            "tag": tag, "log_index": log_index, "position": position,
            "time": 1_795_392_390_290_718_u64, "data": {"id": "web-a"},
        })
    };
    let first = FakeMaster::start(dir.path(), "m1", move |_| {
        Reply::Events(
            vec![event(5, 0, "salt/key"), event(6, 0, "salt/job/1/new")],
            StreamEnding::Break,
        )
    });

    // The second master repeats the last event that the first one sent before its stream broke.
    let second = FakeMaster::start(dir.path(), "m2", move |_| {
        let events = vec![
            event(6, 0, "salt/job/1/new"),
            event(6, 1, "salt/job/1/ret/web-a"),
            event(7, 0, "salt/key"),
        ];
        Reply::Events(events, StreamEnding::Silence)
    });

    let output = saltern(&[
        &first.server_option(),
        &second.server_option(),
        "event",
        "follow",
        "--tag",
        "salt/job/*",
        "--count",
        "2",
    ])
    .await;
    let data = r#"{"id":"web-a"}"#;
    output
        .assert_code_and_stdout(
            0,
            &format!("salt/job/1/new\t{data}\nsalt/job/1/ret/web-a\t{data}\n"),
        )
        .assert_stderr_contains("resuming on the next master");
}

#[tokio::test]
async fn events_resume_at_the_start_of_a_stream_that_had_none() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = FakeMaster::start(dir.path(), "m1", |_| {
        Reply::Events(vec![json!("5.4294967295")], StreamEnding::Break)
    });
    let second = FakeMaster::start(dir.path(), "m2", |request| {
        let event = json!({"tag": "from", "log_index": 6, "time": 1, "data": request.last_event});
        Reply::Events(vec![event], StreamEnding::Silence)
    });

    let servers = [first.server_option(), second.server_option()];
    let output = saltern(&[&servers[0], &servers[1], "event", "follow", "--count", "1"]).await;

    output.assert_code_and_stdout(0, "from\t\"5.4294967295\"\n");
}

#[tokio::test]
async fn unparsable_event_is_skipped_with_a_warning() {
    let dir = tempfile::tempdir().expect("a directory");
    let event = |log_index: u64, data| {
        json!({
            "tag": "salt/key", "log_index": log_index, "time": 1, "data": data,
        })
    };
    let master = FakeMaster::start(dir.path(), "m1", move |_| {
        // The first event is nested more deeply than the JSON parser allows.
        let deep = (0..200).fold(json!(1), |inner, _| serde_json::Value::Array(vec![inner]));
        Reply::Events(vec![event(5, deep), event(6, json!({"id": "web-a"}))], StreamEnding::Silence)
    });
    let output = saltern(&[&master.server_option(), "event", "follow", "--count", "1"]).await;
    assert!(
        output.code == 0 && output.out.contains("web-a") && output.err.contains("WARNING"),
        "{output:?}"
    );
}
