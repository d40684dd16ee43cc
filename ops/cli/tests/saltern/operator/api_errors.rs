//! Tests the API's error responses. Each must have the same JSON shape, with an error code, a
//! message that names the problem, and a remedy.

use super::OperatorCluster;
use anyhow::{Context, ensure};
use serde_json::Value;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

/// An invalid API request and its expected error. The request is `METHOD PATH`, the headers and the
/// body. The error is an HTTP status, an error code and a part of the message.
type ErrorCase<'a> = (&'a str, &'a [&'a str], String, (u16, &'a str, &'a str));

/// Sends a raw HTTP request to the first master's Unix socket. `line` is `METHOD PATH`. Returns the
/// response's status and body.
fn send_raw_request(
    env: &OperatorCluster,
    line: &str,
    headers: &[&str],
    body: &str,
) -> anyhow::Result<(u16, String)> {
    let mut socket = UnixStream::connect(env.cluster.fleet.masters[0].socket())?;
    let extra_headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let head = format!(
        "{line} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {}\r\n{extra_headers}\r\n",
        body.len()
    );
    socket.write_all(head.as_bytes())?;
    socket.write_all(body.as_bytes())?;

    // The status code follows `HTTP/1.1 ` in the first line.
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    let status = response
        .get(9..12)
        .and_then(|digits| digits.parse().ok())
        .with_context(|| response.clone())?;
    let (_, body) = response.split_once("\r\n\r\n").with_context(|| response.clone())?;
    Ok((status, body.to_owned()))
}

/// Returns the JSON body of a `test.ping` job for all minions. `extra_fields` is empty or begins
/// with a comma.
fn job_body(extra_fields: &str) -> String {
    format!(r#"{{"target": {{"expression": "*"}}, "function": "test.ping"{extra_fields}}}"#)
}

/// Returns invalid requests for many API routes, each with the error that it must produce. `jid` is
/// the id of an existing job.
///
/// A case is the request line, extra headers, the body, and the expected (HTTP status, error code,
/// part of the message).
fn cases(jid: &str) -> Vec<ErrorCase<'_>> {
    const INVALID: u16 = 400;
    let no_body = String::new;
    let title = "t".repeat(2000);
    vec![
        (
            "GET /v1/audit?limit=0",
            &[],
            no_body(),
            (INVALID, "invalid", "audit log entries per page, and use `before`"),
        ),
        (
            "GET /v1/audit?before=3&after=2",
            &[],
            no_body(),
            (INVALID, "invalid", "cannot combine `before` and `after`"),
        ),
        (
            "GET /v1/audit?limit=many",
            &[],
            no_body(),
            (INVALID, "invalid", "invalid query string: "),
        ),
        (
            "GET /v1/files/log?saltenv=dev",
            &[],
            no_body(),
            (INVALID, "invalid", "unknown query parameter "),
        ),
        (
            "GET /v1/jobs?limit=5000",
            &[],
            no_body(),
            (INVALID, "invalid", "jobs per page, and use `before`"),
        ),
        (
            "GET /v1/keys",
            &["saltern-deadline-ms: soon"],
            no_body(),
            (INVALID, "invalid", "specify a number of milliseconds, at least 1"),
        ),
        (
            "GET /v1/keys?log_index=99999999",
            &["saltern-deadline-ms: 200"],
            no_body(),
            (429, "busy", "and did not reach the requested log index 99999999"),
        ),
        (
            "GET /v1/keys",
            &["authorization: Basic eDp5"],
            no_body(),
            (401, "denied", "invalid Authorization header; use the form"),
        ),
        (
            "GET /v1/keys",
            &["authorization: Bearer abc"],
            no_body(),
            (401, "denied", "invalid API token; use a token from"),
        ),
        (
            "GET /v1/minions/minion-9",
            &[],
            no_body(),
            (404, "not_found", "minion minion-9 not found"),
        ),
        (
            "GET /v1/jobs/20260101000000000000",
            &[],
            no_body(),
            (404, "not_found", "not found on this master; check the id with"),
        ),
        (
            "GET /v1/nothing",
            &[],
            no_body(),
            (404, "not_found", "API route GET /v1/nothing not found"),
        ),
        (
            "GET /v1/events?from=yesterday",
            &[],
            no_body(),
            (INVALID, "invalid", "specify the id of an event"),
        ),
        (
            "GET /v1/events?from=99999999.0",
            &[],
            no_body(),
            (429, "busy", "cannot resume the event stream after log index 99999999"),
        ),
        ("POST /v1/jobs", &[], "[]".into(), (INVALID, "invalid", "invalid JSON request body: ")),
        (
            "POST /v1/jobs",
            &["saltern-request: 12"],
            job_body(""),
            (INVALID, "invalid", ": expected 32 hexadecimal digits"),
        ),
        (
            "POST /v1/jobs",
            &[],
            job_body(r#", "ttl_ms": 0"#),
            (INVALID, "invalid", "invalid time to live of 0 ms"),
        ),
        (
            "POST /v1/jobs",
            &[],
            job_body(r#", "ttl_ms": 700000000"#),
            (INVALID, "invalid", "exceeds the limit of 7 days"),
        ),
        (
            "POST /v1/jobs",
            &[],
            job_body(r#", "subset": 0"#),
            (INVALID, "invalid", "invalid subset of 0 minions; specify at least 1"),
        ),
        (
            "POST /v1/jobs",
            &[],
            job_body(r#", "batch": {"size": "1", "wait_ms": 90000000}"#),
            (INVALID, "invalid", "the batch wait of 25 h exceeds the limit"),
        ),
        (
            "POST /v1/jobs",
            &[],
            job_body(r#", "batch": {"size": "0"}"#),
            (INVALID, "invalid", "; use a number of minions, or a percentage"),
        ),
        (
            "POST /v1/keys/accept",
            &[],
            key_selection_body("fingerprint", "xyz"),
            (INVALID, "invalid", "invalid key fingerprint \"xyz\"; specify at least"),
        ),
        (
            "POST /v1/keys/accept",
            &[],
            key_selection_body("fingerprint", "0000000000"),
            (404, "not_found", "no key has the fingerprint"),
        ),
        (
            "POST /v1/keys/reject",
            &[],
            key_selection_body("glob", "minion-1"),
            (409, "conflict", "; pass --include-decided (`include_decided` in the API)"),
        ),
        (
            "PUT /v1/config/timing",
            &[],
            "\"lan\"".into(),
            (INVALID, "invalid", "`timing` cannot be set directly; run"),
        ),
        (
            "PUT /v1/config/preferred_region",
            &[],
            "\"moon\"".into(),
            (INVALID, "invalid", "no master is in the region \"moon\""),
        ),
        (
            "POST /v1/tokens",
            &[],
            token_body("a b", 60_000, ""),
            (INVALID, "invalid", "invalid token name \"a b\"; use 1 to"),
        ),
        (
            "POST /v1/tokens",
            &[],
            token_body("a", 60_000, r#", "functions": ["test.*"]"#),
            (INVALID, "invalid", "the role viewer cannot have patterns for functions; remove them"),
        ),
        (
            "DELETE /v1/tokens/absent",
            &[],
            no_body(),
            (404, "not_found", "API token \"absent\" not found; run `saltern token list`"),
        ),
        (
            "POST /v1/cluster/join-token",
            &[],
            r#"{"ttl_ms": 0, "uses": 1}"#.into(),
            (INVALID, "invalid", "invalid lifetime for a join token: 0 ms; use"),
        ),
        (
            "POST /v1/drills/x",
            &[],
            "[]".into(),
            (INVALID, "invalid", "invalid drill report: expected a JSON object"),
        ),
        (
            "POST /v1/drill",
            &[],
            format!(r#"{{"action": "begin", "drill": "x", "title": "{title}", "lease_ms": 1}}"#),
            (401, "denied", "drills are disabled in this cluster; enable them with"),
        ),
        (
            "POST /v1/moves",
            &[],
            move_body(501),
            (INVALID, "invalid", "501 minions in one request: this exceeds the limit of"),
        ),
        (
            "POST /v1/moves",
            &[],
            move_body(1),
            (404, "not_found", "master \"m9\" not found; the masters are"),
        ),
        (
            "POST /v1/cluster/members",
            &[],
            format!(r#"{{"change": "drain", "master": "m9", "dry_run": true, "jid": "{jid}"}}"#),
            (INVALID, "invalid", "unknown field"),
        ),
    ]
}

/// Returns the JSON body of a request that selects minion keys. `selector` is the kind of
/// selection, such as `glob` or `fingerprint`, and `text` is its value.
fn key_selection_body(selector: &str, text: &str) -> String {
    format!(r#"{{"select": {{"{selector}": "{text}"}}}}"#)
}

/// Returns the JSON body of a request for a viewer token. `extra_fields` is empty or begins with a
/// comma.
fn token_body(name: &str, ttl_ms: u64, extra_fields: &str) -> String {
    format!(r#"{{"name": "{name}", "role": "viewer", "ttl_ms": {ttl_ms}{extra_fields}}}"#)
}

/// Returns the JSON body of a request to make `count` minions reconnect to a master that does not
/// exist.
fn move_body(count: usize) -> String {
    let entries: Vec<String> =
        (0..count).map(|number| format!(r#""minion-{number}": "master-1""#)).collect();
    format!(r#"{{"minions": {{{}}}, "to": "m9", "ask": false}}"#, entries.join(", "))
}

/// Checks that invalid API requests, a reused request id and a port conflict each produce a helpful
/// error. `jid` is the id of an existing job.
///
/// Fails if any error differs from the expected one.
pub fn check_error_messages(env: &OperatorCluster, jid: &str) -> anyhow::Result<()> {
    for case in cases(jid) {
        expect_error(env, case)?;
    }

    let pattern = format!("GET /v1/audit?action={}", "a".repeat(300));
    expect_error(
        env,
        (
            &pattern,
            &[],
            String::new(),
            (
                400,
                "invalid",
                "is 300 bytes long, which exceeds the limit of 256; use a shorter pattern",
            ),
        ),
    )?;
    check_request_id_reuse(env)?;
    check_port_conflicts(env)
}

/// Sends the request of one test case. Fails unless the response has the expected status, error
/// code and message, and includes a remedy.
fn expect_error(
    env: &OperatorCluster,
    (line, headers, body, (status, code, part)): ErrorCase<'_>,
) -> anyhow::Result<()> {
    let (actual_status, text) = send_raw_request(env, line, headers, &body)?;
    let document: Value = serde_json::from_str(&text).with_context(|| format!("{line}: {text}"))?;
    let error = document["error"].as_object().with_context(|| format!("{line}: {text}"))?;
    let message = error.get("message").and_then(Value::as_str).unwrap_or_default();
    let has_remedy =
        error.get("remedy").and_then(Value::as_str).is_some_and(|remedy| remedy.len() > 10);
    ensure!(
        actual_status == status
            && error.get("code").and_then(Value::as_str) == Some(code)
            && message.contains(part)
            && has_remedy,
        "{line} {body}: not {status} {code} {part:?} but {actual_status} {text}"
    );
    Ok(())
}

/// Checks that a master whose ports are already in use names the conflict and exits with 78.
fn check_port_conflicts(env: &OperatorCluster) -> anyhow::Result<()> {
    let fleet = &env.cluster.fleet;
    let dir = tempfile::tempdir()?;
    let data_dir = |api_port: u16| dir.path().join(format!("data-{api_port}"));
    let run_master = |api_port: u16| {
        let mut command = std::process::Command::new(&fleet.binaries().master);
        command
            .arg("run")
            .arg("-c")
            .arg(fleet.masters[0].config())
            .arg("--data-dir")
            .arg(data_dir(api_port));
        command
            .arg("--socket")
            .arg(dir.path().join("sock"))
            .arg(format!("--api-port={api_port}"))
            .output()
    };

    // The new master uses the running master's configuration. In the first case its API port is
    // taken. In the second that port is free, but its other ports are taken.
    let free_port =
        std::net::TcpListener::bind((fleet.masters[0].address, 0))?.local_addr()?.port();
    for (api_port, hint) in [
        (fleet.ports().api, "; change api_port or interface"),
        (free_port, "; check whether another master or program is using the port"),
    ] {
        // Bootstrap a data directory for the new master.
        let root_key = data_dir(api_port).with_extension("root");
        let passphrase_file = fleet.root_key_arguments()[3].clone();
        let mut init = std::process::Command::new(&fleet.binaries().master);
        init.arg("init")
            .arg("--root-key")
            .arg(root_key)
            .args(["--passphrase-file", &passphrase_file]);
        init.arg("-c").arg(fleet.masters[0].config()).arg("--data-dir").arg(data_dir(api_port));
        let bootstrapped = init.arg(format!("--api-port={api_port}")).output()?;
        ensure!(bootstrapped.status.success(), "{}", super::describe_output(&bootstrapped));

        // Repeat the start, because one in ten used to die from a signal on exit, when threads
        // outlived the storage engine's globals.
        for _ in 0..15 {
            let output = run_master(api_port)?;
            let text = super::describe_output(&output);
            ensure!(
                output.status.code() == Some(78)
                    && text.contains("cannot listen on ")
                    && text.contains(hint),
                "{text}"
            );
        }
    }

    Ok(())
}

/// Checks the reuse of a request id. Repeating a token request must fail, because a token's secret
/// is shown only once. Using the id for a different write must fail too.
fn check_request_id_reuse(env: &OperatorCluster) -> anyhow::Result<()> {
    let id = ["saltern-request: 000102030405060708090a0b0c0d0e0f"];
    let (status, body) =
        send_raw_request(env, "POST /v1/tokens", &id, &token_body("once", 60_000, ""))?;
    ensure!(status == 200, "{body}");

    let secret_lost =
        (409, "conflict", "an earlier attempt of this request already created token \"once\"");
    expect_error(env, ("POST /v1/tokens", &id, token_body("once", 60_000, ""), secret_lost))?;
    let different_request =
        (409, "conflict", "this request id was already used for a different request");
    expect_error(
        env,
        ("POST /v1/keys/accept", &id, r#"{"select": "all"}"#.into(), different_request),
    )
}
