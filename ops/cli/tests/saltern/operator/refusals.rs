//! What the API refuses: every answer is one JSON shape with a code, a sentence that names what is
//! wrong, and a remedy.

use super::World;
use anyhow::{Context, ensure};
use serde_json::Value;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

/// `METHOD PATH`, headers, a body, and what has to come of it: a status, a code and a part of the
/// sentence.
type Case<'a> = (&'a str, &'a [&'a str], String, (u16, &'a str, &'a str));

/// Asks the first master by its socket; the status and the body.
fn ask(world: &World, line: &str, headers: &[&str], body: &str) -> anyhow::Result<(u16, String)> {
    let mut socket = UnixStream::connect(world.cluster.fleet.masters[0].socket())?;
    let more: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let head = format!(
        "{line} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {}\r\n{more}\r\n",
        body.len()
    );
    socket.write_all(head.as_bytes())?;
    socket.write_all(body.as_bytes())?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer)?;
    let status =
        answer.get(9..12).and_then(|digits| digits.parse().ok()).with_context(|| answer.clone())?;
    let (_, body) = answer.split_once("\r\n\r\n").with_context(|| answer.clone())?;
    Ok((status, body.to_owned()))
}

/// A submission with these fields beside the target and the function.
fn job(more: &str) -> String {
    format!(r#"{{"target": {{"expression": "*"}}, "function": "test.ping"{more}}}"#)
}

fn cases(jid: &str) -> Vec<Case<'_>> {
    const INVALID: u16 = 400;
    let none = String::new;
    let title = "t".repeat(2000);
    vec![
        (
            "GET /v1/audit?limit=0",
            &[],
            none(),
            (INVALID, "invalid", "a page of 0 entries: ask for 1 to"),
        ),
        (
            "GET /v1/audit?before=3&after=2",
            &[],
            none(),
            (INVALID, "invalid", "`before` goes back and `after` goes on"),
        ),
        (
            "GET /v1/audit?limit=many",
            &[],
            none(),
            (INVALID, "invalid", "the query is not what it should be: "),
        ),
        (
            "GET /v1/jobs?limit=5000",
            &[],
            none(),
            (INVALID, "invalid", "a page of 5000 jobs: ask for 1 to"),
        ),
        (
            "GET /v1/keys",
            &["saltern-deadline-ms: soon"],
            none(),
            (INVALID, "invalid", "give milliseconds, at least 1"),
        ),
        (
            "GET /v1/keys?revision=99999999",
            &["saltern-deadline-ms: 200"],
            none(),
            (429, "busy", "not 99999999, and waited"),
        ),
        (
            "GET /v1/keys",
            &["authorization: Basic eDp5"],
            none(),
            (401, "denied", "Authorization is not `Bearer TOKEN`"),
        ),
        (
            "GET /v1/keys",
            &["authorization: Bearer abc"],
            none(),
            (401, "denied", "the bearer token is wrong: use one of"),
        ),
        (
            "GET /v1/minions/minion-9",
            &[],
            none(),
            (404, "not_found", "there is no minion minion-9"),
        ),
        (
            "GET /v1/jobs/20260101000000000000",
            &[],
            none(),
            (404, "not_found", "it was never opened, or its record has been"),
        ),
        (
            "GET /v1/nothing",
            &[],
            none(),
            (404, "not_found", "there is no GET /v1/nothing in this API"),
        ),
        (
            "GET /v1/events?from=yesterday",
            &[],
            none(),
            (INVALID, "invalid", "is no place in the events: give the id"),
        ),
        (
            "GET /v1/events?from=99999999.0",
            &[],
            none(),
            (429, "busy", "and the stream is to go on behind 99999999"),
        ),
        (
            "POST /v1/jobs",
            &[],
            "[]".into(),
            (INVALID, "invalid", "the body is not what it should be: "),
        ),
        (
            "POST /v1/jobs",
            &["saltern-request: 12"],
            job(""),
            (INVALID, "invalid", "is not a request id: it is 32 hexadecimal digits"),
        ),
        (
            "POST /v1/jobs",
            &[],
            job(r#", "ttl_ms": 0"#),
            (INVALID, "invalid", "a time to live of 0 ms expires at once"),
        ),
        (
            "POST /v1/jobs",
            &[],
            job(r#", "ttl_ms": 700000000"#),
            (INVALID, "invalid", "a time to live of 700000000 ms is too long"),
        ),
        (
            "POST /v1/jobs",
            &[],
            job(r#", "subset": 0"#),
            (INVALID, "invalid", "a subset of 0 minions is empty: give at least 1"),
        ),
        (
            "POST /v1/jobs",
            &[],
            job(r#", "batch": {"size": "1", "wait_ms": 90000000}"#),
            (INVALID, "invalid", "a rest of 90000000 ms between turns is too long"),
        ),
        (
            "POST /v1/jobs",
            &[],
            job(r#", "batch": {"size": "0"}"#),
            (INVALID, "invalid", "is no size of a batch: write a number"),
        ),
        (
            "POST /v1/keys/accept",
            &[],
            key("fingerprint", "xyz"),
            (INVALID, "invalid", "names no key: give at least"),
        ),
        (
            "POST /v1/keys/accept",
            &[],
            key("fingerprint", "0000000000"),
            (404, "not_found", "no key has the fingerprint"),
        ),
        (
            "POST /v1/keys/reject",
            &[],
            key("glob", "minion-1"),
            (409, "conflict", "; include decided keys to change that"),
        ),
        (
            "PUT /v1/config/timing",
            &[],
            "\"lan\"".into(),
            (INVALID, "invalid", "the timing follows the setting profile: set that"),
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
            token("a b", 60_000, ""),
            (INVALID, "invalid", "\"a b\" cannot name a token: use 1 to"),
        ),
        (
            "POST /v1/tokens",
            &[],
            token("a", 60_000, r#", "functions": ["test.*"]"#),
            (INVALID, "invalid", "the role viewer has no patterns of functions: leave them out"),
        ),
        (
            "DELETE /v1/tokens/absent",
            &[],
            none(),
            (404, "not_found", "there is no token \"absent\": `saltern token list`"),
        ),
        (
            "POST /v1/cluster/join-token",
            &[],
            r#"{"ttl_ms": 0, "uses": 1}"#.into(),
            (INVALID, "invalid", "a token cannot live for 0 ms: use 1 to"),
        ),
        (
            "POST /v1/drills/x",
            &[],
            "[]".into(),
            (INVALID, "invalid", "a report is a JSON object, this is none: send what"),
        ),
        (
            "POST /v1/drill",
            &[],
            format!(r#"{{"action": "begin", "drill": "x", "title": "{title}", "lease_ms": 1}}"#),
            (401, "denied", "this cluster allows no drills: `saltern config set"),
        ),
        (
            "POST /v1/moves",
            &[],
            moves(501),
            (INVALID, "invalid", "501 minions are too many at once: at most"),
        ),
        (
            "POST /v1/moves",
            &[],
            moves(1),
            (404, "not_found", "there is no master \"m9\"; there are"),
        ),
        (
            "POST /v1/cluster/members",
            &[],
            format!(r#"{{"change": "drain", "master": "m9", "dry_run": true, "jid": "{jid}"}}"#),
            (INVALID, "invalid", "unknown field"),
        ),
    ]
}

fn key(by: &str, text: &str) -> String {
    format!(r#"{{"select": {{"{by}": "{text}"}}}}"#)
}

fn token(name: &str, ttl_ms: u64, more: &str) -> String {
    format!(r#"{{"name": "{name}", "role": "viewer", "ttl_ms": {ttl_ms}{more}}}"#)
}

/// A request to move so many minions.
fn moves(number: usize) -> String {
    let named: Vec<String> =
        (0..number).map(|number| format!(r#""minion-{number}": "master-1""#)).collect();
    format!(r#"{{"minions": {{{}}}, "to": "m9", "ask": false}}"#, named.join(", "))
}

pub fn what_is_wrong_is_refused_with_what_it_is_and_what_to_do(
    world: &World,
    jid: &str,
) -> anyhow::Result<()> {
    for case in cases(jid) {
        refused(world, case)?;
    }

    let pattern = format!("GET /v1/audit?action={}", "a".repeat(300));
    refused(
        world,
        (&pattern, &[], String::new(), (400, "invalid", "the pattern of an action has 300 bytes")),
    )?;
    one_request_id_names_one_write(world)?;
    one_port_serves_one_master(world)
}

fn refused(
    world: &World,
    (line, headers, body, (status, code, part)): Case<'_>,
) -> anyhow::Result<()> {
    let (answered, text) = ask(world, line, headers, &body)?;
    let said: Value = serde_json::from_str(&text).with_context(|| format!("{line}: {text}"))?;
    let error = said["error"].as_object().with_context(|| format!("{line}: {text}"))?;
    let sentence = error.get("message").and_then(Value::as_str).unwrap_or_default();
    let has_remedy =
        error.get("remedy").and_then(Value::as_str).is_some_and(|remedy| remedy.len() > 10);
    ensure!(
        answered == status
            && error.get("code").and_then(Value::as_str) == Some(code)
            && sentence.contains(part)
            && has_remedy,
        "{line} {body}: not {status} {code} {part:?} but {answered} {text}"
    );
    Ok(())
}

/// A master whose ports another one has says which, and ends.
fn one_port_serves_one_master(world: &World) -> anyhow::Result<()> {
    let fleet = &world.cluster.fleet;
    let dir = tempfile::tempdir()?;
    let data = |api_port: u16| dir.path().join(format!("data-{api_port}"));
    let run = |api_port: u16| {
        let mut command = std::process::Command::new(&fleet.binaries().master);
        command
            .arg("run")
            .arg("-c")
            .arg(fleet.masters[0].config())
            .arg("--data-dir")
            .arg(data(api_port));
        command
            .arg("--socket")
            .arg(dir.path().join("sock"))
            .arg(format!("--api-port={api_port}"))
            .output()
    };

    let free = std::net::TcpListener::bind((fleet.masters[0].address, 0))?.local_addr()?.port();
    for (api_port, part) in [
        (fleet.ports().api, "; choose another api_port or interface"),
        (free, "; is another master running, or the port used by another program?"),
    ] {
        let root_key = data(api_port).with_extension("root");
        let secret = fleet.root_key()[3].clone();
        let mut init = std::process::Command::new(&fleet.binaries().master);
        init.arg("init").arg("--root-key").arg(root_key).args(["--passphrase-file", &secret]);
        init.arg("-c").arg(fleet.masters[0].config()).arg("--data-dir").arg(data(api_port));
        let bootstrapped = init.arg(format!("--api-port={api_port}")).output()?;
        ensure!(bootstrapped.status.success(), "{}", super::said(&bootstrapped));

        // Threads that outlived the engine's globals ended one in ten by a signal.
        for _ in 0..15 {
            let ended = run(api_port)?;
            let text = super::said(&ended);
            ensure!(
                ended.status.code() == Some(78)
                    && text.contains("cannot listen on ")
                    && text.contains(part),
                "{text}"
            );
        }
    }

    Ok(())
}

/// A token's secret is told once: a repeated request is told so, and another write under its id is
/// refused.
fn one_request_id_names_one_write(world: &World) -> anyhow::Result<()> {
    let id = ["saltern-request: 000102030405060708090a0b0c0d0e0f"];
    let (status, made) = ask(world, "POST /v1/tokens", &id, &token("once", 60_000, ""))?;
    ensure!(status == 200, "{made}");

    let lost =
        (409, "conflict", "this request made the token \"once\" before, and its secret is lost");
    refused(world, ("POST /v1/tokens", &id, token("once", 60_000, ""), lost))?;
    let other = (409, "conflict", "this request id was already used for a different request");
    refused(world, ("POST /v1/keys/accept", &id, r#"{"select": "all"}"#.into(), other))
}
