//! Tests of request ids, which make a write safe to retry. An id belongs to one caller and one
//! request, at every master.

use crate::cli::api::{saltern, text};
use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_api_types::Answer;
use saltern_api_types::endpoints::{Call, Endpoint, ListSettings, Method};
use saltern_client::{Client, Server};
use saltern_fleet::jobs;
use saltern_jepsen::real::{RealCluster, describe_output};
use saltern_system::clock::SystemEntropy;
use saltern_wire::crypto::Identity;
use saltern_wire::{RequestId, Value};
use serde_json::json;
use std::sync::Arc;

/// The error message for a request id that is reused with a different request.
const REUSED: &str = "this request id was already used for a different request";

/// Sends one write to master `number` and returns the response or the error text. `line` is
/// `METHOD PATH`. The request id consists of the byte `id`, repeated 16 times.
async fn write(
    test_cluster: &RealCluster,
    number: usize,
    id: u8,
    line: &str,
    body: &Value,
) -> Result<Value, String> {
    let server = Server::Unix(test_cluster.cluster.fleet.masters[number].socket());
    let mut client =
        Client::new(vec![server], Arc::new(SystemEntropy), Some(RequestId::from_bytes([id; 16])));
    let (method, path, body) = match line.split_once(' ') {
        Some(("PUT", path)) => (Method::Put, path, Some(body)),
        Some(("DELETE", path)) => (Method::Delete, path, None),
        _ => (Method::Post, line.trim_start_matches("POST "), Some(body)),
    };
    let response = client.send(Call::<Answer<Value>>::raw(method, path, body)).await;
    response.map(|response| response.value).map_err(|error| error.to_string())
}

/// Checks that two callers can use the same request id, the key that makes a write safe to retry.
/// The callers are the token `ci` and the local user.
///
/// `check_output` takes a command, its expected exit code and texts that it must print. Code 64 is
/// a usage error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_id_is_scoped_to_its_caller() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let token =
        shell.run("saltern token create ci --role operator --function 'test.*' --target '*'")?;
    let id = "07".repeat(16);

    let first =
        saltern(&test_cluster, 0, &token, &["run", "minion-1", "test.ping", "--request-id", &id])?;
    ensure!(text(&first).contains("True"), "{}", describe_output(&first));

    // Another caller can use the same id for its own job, but not for a second, different one.
    shell.check_output(
        &format!("saltern run minion-1 test.echo root-ran --request-id {id}"),
        0,
        &["root-ran"],
    )?;
    shell.check_output(
        &format!("saltern run minion-1 test.echo again --request-id {id} 2>&1"),
        1,
        &[REUSED],
    )?;

    // Commands that send no retryable write reject the option.
    for command in ["key list", "secret list", "files update", "doctor"] {
        let line = format!("saltern {command} --request-id {id} 2>&1");
        shell.check_output(&line, 64, &["--request-id does not apply to this command"])?;
    }

    Ok(())
}

/// Checks for each kind of write that its request id, the key that makes it safe to retry, holds
/// across masters. The cluster has three masters and two minions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_at_another_master_gets_the_same_response_and_a_reused_id_is_rejected()
-> anyhow::Result<()> {
    let test_cluster = RealCluster::start_with_slow_elections(3, 2).await?;
    let shell = Shell::of(&test_cluster)?;

    // Start a slow batch that can be paused and killed, and extract its 20-digit jid.
    let sleeping_jid = shell
        .run("saltern run --async -b 1 '*' test.sleep 60 | grep -o '[0-9]\\{20\\}' | head -1")?;
    let job = |function: &str| serde_json::to_value(jobs::for_all(function, &[]));

    // Builders for the requests below.
    let enrolment = |seed| {
        let public_key = Identity::from_seed([seed; 32]).public_key();
        json!({"keys": [public_key], "minions": "*", "ttl_ms": 600_000})
    };
    let label = |value: &str| json!({"set": {"role": value}, "remove": []});
    let key = |minion: &str| json!({"select": {"glob": minion}});
    let member = |change: &str| json!({"change": change, "master": test_cluster.cluster.fleet.masters[2].name});
    let job_action = |verb: &str| format!("POST /v1/jobs/{sleeping_jid}/{verb}");
    let same_route =
        |line: &str, first: Value, other: Value| (line.to_owned(), first, line.to_owned(), other);

    // Each row has a request (line and body), and a different request of a similar kind.
    let writes = [
        same_route("POST /v1/jobs", job("test.ping")?, job("test.version")?),
        (job_action("pause"), json!({}), job_action("resume"), json!({})),
        (job_action("kill"), json!({}), job_action("pause"), json!({})),
        same_route("PUT /v1/config/job_ttl_ms", json!(70_000), json!(80_000)),
        same_route("POST /v1/minions/minion-1/labels", label("web"), label("db")),
        same_route(
            "POST /v1/secrets",
            json!({"name": "a", "value": "the first value"}),
            json!({"name": "b", "value": "the first value"}),
        ),
        ("DELETE /v1/secrets/a".into(), json!({}), "DELETE /v1/secrets/b".into(), json!({})),
        same_route("POST /v1/enrolments", enrolment(1), enrolment(2)),
        same_route(
            "POST /v1/cluster/join-token",
            json!({"ttl_ms": 600_000, "uses": 1}),
            json!({"ttl_ms": 600_000, "uses": 2}),
        ),
        same_route("POST /v1/keys/delete", key("minion-2"), key("minion-1")),
        (
            "POST /v1/cluster/rotate-secrets".into(),
            json!({}),
            "DELETE /v1/tokens/absent".into(),
            json!({}),
        ),
        same_route("POST /v1/cluster/members", member("drain"), member("undrain")),
    ];

    // Send each request to the first master. At the second master, the different request with the
    // same id must be rejected, and a retry must get the original response.
    let mut failures = Vec::new();
    for (id, (line, body, other_line, other_body)) in (1..).zip(&writes) {
        let first = write(&test_cluster, 0, id, line, body)
            .await
            .map_err(|error| anyhow::anyhow!("{line}: {error}"))?;

        // Wait until the second master has applied the first request. Otherwise it could not reject
        // a reused id for a request that proposes no log entry.
        test_cluster.cluster.client(1).send(ListSettings.consistent().undecoded()).await?;

        let other = write(&test_cluster, 1, id, other_line, other_body).await;
        if !other.as_ref().is_err_and(|error| error.contains(REUSED)) {
            failures.push(format!("{other_line} under the id of {line}: {other:?}"));
        }

        let retry = write(&test_cluster, 1, id, line, body).await;
        let is_same = |response: &Value| {
            ["jid", "token", "epoch", "changed"].iter().all(|field| response[field] == first[field])
        };
        if !retry.as_ref().is_ok_and(is_same) {
            failures.push(format!("the retry of {line}: {retry:?} after {first}"));
        }
    }

    ensure!(failures.is_empty(), "{failures:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_id_cannot_be_reused_for_a_different_secret_value() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 0).await?;
    let set = async |value: &str| {
        write(&test_cluster, 0, 7, "POST /v1/secrets", &json!({"name": "db", "value": value})).await
    };

    let first = set("the first value").await;
    ensure!(first.is_ok() && set("the first value").await == first, "{first:?}");

    let other = set("the second value").await;
    ensure!(
        other.as_ref().is_err_and(|error| error.contains("already used for a different value")),
        "{other:?}"
    );
    Ok(())
}
