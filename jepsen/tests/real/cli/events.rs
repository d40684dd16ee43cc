//! Events from operators and webhooks, and the stored events after failures of masters.

use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_api_types::endpoints::StreamEvents;
use saltern_jepsen::real::RealCluster;
use std::time::Duration;
use tokio::time::timeout;

/// The secret of the webhooks. It is also the key of [`SIGNATURE`].
const SECRET: &str = "a-secret-for-all-webhooks";

/// The body of every webhook request.
const BODY: &str = r#"{"version": 42}"#;

/// The HMAC of [`BODY`], as GitHub would send it.
const SIGNATURE: &str = "sha256=a588346d04aa71aec532d374e5f3892e6d900193c819a8cc780bbca0f440d762";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_and_webhooks_outlive_a_rotation_and_the_death_of_all_masters() -> anyhow::Result<()>
{
    let mut test_cluster = RealCluster::start(3, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let fleet = &test_cluster.cluster.fleet;
    let urls: Vec<String> = fleet
        .masters
        .iter()
        .map(|master| format!("https://{}:{}", master.address, fleet.ports().api))
        .collect();

    let first = check_sending(&shell)?;
    check_webhooks(&shell, &urls)?;
    shell.retry("salt minion-1 test.arg one k=2")?;
    let list = format!("saltern event list --after {first} --tag 'salt/job/*'");
    let table = shell.run(&list)?;
    ensure!(table.contains(r#""fun_args":["one",{"__kwarg__":true,"k":2}]"#), "{table}");
    let before = shell.run(&format!("{list} -o ndjson"))?;

    shell.run("saltern cluster rotate-secrets --yes")?;
    for number in 0..3 {
        test_cluster.kill_master(number)?;
    }
    for number in 0..3 {
        test_cluster.start_master(number)?;
    }

    // Every master still knows the secret and the delivery id.
    for url in &urls {
        let again = post(url, "shop", &github_headers("delivery-1"));
        shell.retry(&format!("{again} | grep '\"repeated\":true'"))?;
    }

    // A stream resumes from before the restart, and has each event once.
    shell.retry("saltern event send deploy/last --request-id 0123456789abcdef0123456789abcdef")?;
    for master in &test_cluster.cluster.fleet.masters {
        let watch = format!(
            "SALTERN_SERVER=unix://{} saltern event follow --after {first} --tag '*deploy/*' \
             --count 4 | cut -f1",
            master.socket().display()
        );
        let tags = shell.run(&watch)?;
        let expected = "deploy/second\nsalt/deploy/shop\nsalt/deploy/shop/push\ndeploy/last";
        ensure!(tags == expected, "{tags}");
    }

    let after = shell.run(&format!("{list} -o ndjson"))?;
    ensure!(after.starts_with(&before), "{before}\n\n{after}");
    shell.check_output(
        "saltern event list --since 1h --tag 'deploy/*' --limit 1",
        0,
        &["/first"],
    )?;

    shell.run("saltern event webhook delete shop --yes")?;
    let deleted = post(&urls[0], "shop", &github_headers("delivery-3"));
    shell.check_output(&deleted, 0, &["status 401"])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_breaks_before_its_first_event_misses_nothing() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 0).await?;
    let shell = Shell::of(&test_cluster)?;
    let mut client = test_cluster.cluster.client(0);
    let mut stream = client.events(StreamEvents, None).await?;

    // The stream is silent, so wait for its start id in short steps.
    while stream.start_id().is_none() {
        if let Ok(received) = timeout(Duration::from_millis(20), stream.next()).await {
            received?;
        }
    }
    let start = stream.start_id().map(str::to_owned);
    test_cluster.kill_master(0)?;
    test_cluster.start_master(0)?;
    shell.retry("saltern event send missed")?;

    let mut resumed = test_cluster.cluster.client(0).events(StreamEvents, start.clone()).await?;
    while !resumed.next().await?.data.contains(r#""tag":"missed""#) {}

    // Once the event is deleted, a stream from the same start reports the gap.
    shell.run("saltern config set keep_events_bytes 1048576")?;
    shell.run("for n in $(seq 20); do saltern event send big n=$(printf 'x%060000d' $n); done")?;
    let watch = format!("saltern event follow --after {} --count 1", start.unwrap_or_default());
    shell.check_output(&watch, 0, &["salt/gap", "the cluster has deleted them"])?;
    shell.check_output("saltern event list --after 0.0 --limit 1", 0, &["already been deleted"])?;
    Ok(())
}

/// Sends the events `deploy/first` and `deploy/second`, and returns the id of the first.
fn check_sending(shell: &Shell) -> anyhow::Result<String> {
    let send = "saltern event send deploy/first n=1 --request-id 00000000000000000000000000000001";
    let sent = shell.run(send)?;
    ensure!(shell.run(send)? == sent, "a repeated request sent a second event");

    shell.run("saltern token create deploy --role operator --event 'deploy/*' > $LAB/deploy")?;
    let with_token = "saltern --token-file $LAB/deploy event send";
    shell.run(&format!("chmod 600 $LAB/deploy; {with_token} deploy/second"))?;
    shell.check_output(&format!("! {with_token} other"), 0, &["send the event other"])?;

    let create = "saltern token create ping --role operator --function test.ping --target '*'";
    shell.run(&format!("{create} > $LAB/ping"))?;
    let refusal = "you are not allowed to send events; ask an admin to allow their tags";
    let without_permission = "chmod 600 $LAB/ping; ! saltern --token-file $LAB/ping event send a";
    shell.check_output(without_permission, 0, &[refusal])?;

    shell.check_output("! saltern event send salt/key", 0, &["is reserved"])?;
    shell.check_output("saltern audit -o json", 0, &["event.send", "deploy/second"])?;

    Ok(sent.trim_start_matches("Sent event ").trim_end_matches('.').to_owned())
}

/// Creates a webhook of each kind. Sends the events `salt/deploy/shop` and `salt/deploy/shop/push`,
/// and others with the default prefix.
fn check_webhooks(shell: &Shell, urls: &[String]) -> anyhow::Result<()> {
    let create = format!("echo {SECRET} | saltern event webhook create --secret-stdin");
    shell.run(&format!("{create} shop --kind github --tag-prefix salt/deploy/shop"))?;
    shell.run(&format!("{create} lab --kind gitlab"))?;

    let with_id = format!("{create} ci --kind bearer --request-id {:032}", 2);
    shell.run(&with_id)?;
    let reused = format!("! {}", with_id.replace(SECRET, "another-long-secret"));
    shell.check_output(&reused, 0, &["does not have this secret, because the request id was"])?;

    let denied = "unknown webhook, or wrong secret or signature; compare the URL and the kind";
    let bearer = format!("-H 'Authorization: Bearer {SECRET}'");
    for (master, path, headers, expected) in [
        (0, "shop", github_headers("delivery-1"), "status 200"),
        (1, "shop", github_headers("delivery-1"), "\"repeated\":true"),
        (2, "shop/push", github_headers("delivery-2"), "status 200"),
        (0, "lab", format!("-H 'X-Gitlab-Token: {SECRET}'"), "status 200"),
        (1, "ci/", bearer.clone(), "status 200"),
        (0, "shop", bearer.clone(), denied),
        (0, "missing", bearer, denied),
    ] {
        shell.check_output(&post(&urls[master], path, &headers), 0, &[expected])?;
    }

    let list = "saltern event list --consistent --tag 'salt/netapi/hook/*'";
    let events = shell.check_output(list, 0, &["hook/lab", "hook/ci", r#"{"version":42}"#])?;
    ensure!(!events.contains(SECRET), "{events}");
    ensure!(!shell.run("saltern event webhook list -o json")?.contains(SECRET));

    let metrics = format!(
        "curl -sS --noproxy '*' --cacert $LAB/master-1/data/ca.pem -H \"Authorization: Bearer \
         $(cat $LAB/master-1/data/api.token)\" {}/metrics",
        urls[0]
    );
    shell.check_output(&metrics, 0, &["saltern_webhook_requests_total{result=\"denied\"} 2"])?;
    Ok(())
}

fn github_headers(delivery: &str) -> String {
    format!("-H 'X-Hub-Signature-256: {SIGNATURE}' -H 'X-GitHub-Delivery: {delivery}'")
}

/// Builds the command that posts [`BODY`] to a webhook, and prints the response with its status.
fn post(url: &str, path: &str, headers: &str) -> String {
    format!(
        "curl -sS --noproxy '*' --cacert $LAB/master-1/data/ca.pem -w ' status %{{http_code}}' \
         -H 'Content-Type: application/json' {headers} -d '{BODY}' {url}/hook/{path}"
    )
}
