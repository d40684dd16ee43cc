//! Access control: the data that a limited token can read, the mine data that minions can read from
//! each other, and the end of access after a revocation or a sign-out.

use crate::cli::api::{saltern, text};
use crate::support::shell::{Shell, check_command_output};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{Endpoint, ShowJob};
use saltern_api_types::{JobPage, JobState};
use saltern_fleet::jobs;
use saltern_jepsen::attack::operators::RawTlsClient;
use saltern_jepsen::attack::permissions::between;
use saltern_jepsen::attack::testbed::{AttackRng, Testbed};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};
use saltern_model::access::proof::{ChannelBinding, EXPORTER_LABEL, TokenProof};
use saltern_wire::JobId;
use saltern_wire::job::Progress;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// The timeout for each wait in these tests, generous enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A value in a job and in the mine of minion-2, which a token limited to minion-1 must never see.
const SECRET: &str = "hunter2-of-minion-2";

/// Runs `saltern token create` with `arguments`, and returns the new token.
fn create_token(test_cluster: &RealCluster, arguments: &[&str]) -> anyhow::Result<String> {
    let made = test_cluster.saltern(&[0], &[&["token", "create"][..], arguments].concat())?;
    ensure!(made.status.success(), "{}", describe_output(&made));
    Ok(text(&made))
}

/// Parses the job id from the output of `saltern run --async`, in which it is the last word.
fn jid_in(output: &str) -> anyhow::Result<JobId> {
    Ok(output.split_whitespace().last().context("it says something")?.parse()?)
}

/// Checks that a token limited to one minion learns nothing of another, and that `allow_tgt` hides
/// a mine value from other minions. Exit code 77 means permission denied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_reads_only_its_targets_and_allow_tgt_restricts_mine_values() -> anyhow::Result<()>
{
    let test_cluster = RealCluster::start(1, 2).await?;
    let as_admin = |arguments: &[&str]| -> anyhow::Result<String> {
        let output = test_cluster.saltern(&[0], arguments)?;
        ensure!(output.status.success(), "{arguments:?}: {}", describe_output(&output));
        Ok(text(&output))
    };

    // Put the secret into a job of minion-2, and into a mine value that only minion-2 may read.
    let jid = as_admin(&["run", "minion-2", "test.echo", SECRET, "--async"])?;
    let jid = jid_in(&jid)?.to_string();
    jobs::wait(&mut test_cluster.cluster.client(0), jid.parse()?, WAIT_TIMEOUT).await?;

    as_admin(&[
        "run",
        "minion-2",
        "mine.send",
        "api_key",
        SECRET,
        "mine_function=test.echo",
        "allow_tgt=minion-2",
    ])?;

    as_admin(&[
        "run",
        "minion-2",
        "mine.send",
        "open",
        "for-all-minions",
        "mine_function=test.echo",
    ])?;

    // Tokens limited to minion-1 get lists without minion-2, and direct reads are refused.
    let operator = ["ci", "--role", "operator", "--function", "test.*", "--target", "minion-1"];
    let viewer = ["eve", "--role", "viewer", "--target", "minion-1"];
    for token in [create_token(&test_cluster, &operator)?, create_token(&test_cluster, &viewer)?] {
        for arguments in [
            &["minion", "list", "-o", "json"][..],
            &["key", "list", "-o", "json"],
            &["job", "list", "-o", "json"],
            &["minion", "mine", "*", "api_key", "-o", "json"],
        ] {
            let output = saltern(&test_cluster, 0, &token, arguments)?;
            let printed = describe_output(&output);
            ensure!(
                output.status.code().is_some_and(|code| code != 77),
                "{arguments:?}: {printed}"
            );
            ensure!(
                !printed.contains("minion-2") && !printed.contains(SECRET),
                "{arguments:?}: {printed}"
            );
        }

        let own = saltern(&test_cluster, 0, &token, &["minion", "list", "-o", "json"])?;
        ensure!(text(&own).contains("minion-1"), "{}", describe_output(&own));

        for arguments in [&["job", "show", &jid][..], &["minion", "show", "minion-2"], &["audit"]] {
            let output = saltern(&test_cluster, 0, &token, arguments)?;
            let printed = describe_output(&output);
            let refused = output.status.code() == Some(77)
                && printed.contains("its targets are limited to minion-1");
            ensure!(refused && !printed.contains(SECRET), "{arguments:?}: {printed}");
        }
    }

    // A minion reads another's mine value only if `allow_tgt` permits that or is not set.
    let read =
        |minion: &str, name: &str| as_admin(&["run", minion, "mine.get", "*", name, "-o", "json"]);
    ensure!(read("minion-2", "api_key")?.contains(SECRET), "minion-2 must see its own value");
    ensure!(!read("minion-1", "api_key")?.contains(SECRET), "minion-1 must not see the value");
    ensure!(
        read("minion-1", "open")?.contains("for-all-minions"),
        "an unrestricted value is public"
    );
    ensure!(
        as_admin(&["minion", "mine", "*", "api_key", "-o", "json"])?.contains(SECRET),
        "an admin must see the value"
    );
    Ok(())
}

/// Checks that the job list counts only the minions that a token can read, both if all minions have
/// returned and if the unreadable one has not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_job_list_counts_only_readable_minions() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let token = create_token(&test_cluster, &["eve", "--role", "viewer", "--target", "minion-1"])?;

    shell.run("saltern run '*' test.ping")?;
    test_cluster.cluster.fleet.minions[1].process.as_ref().context("it runs")?.freeze();
    let jid = shell.start_job("'*' test.ping")?;
    shell.retry(&format!("saltern job list -o table | grep '{jid}.* 1/2 '"))?;

    let list = text(&saltern(&test_cluster, 0, &token, &["job", "list", "-o", "table"])?);
    ensure!(list.matches(" 1/1 ").count() >= 2 && !list.contains("/2 "), "{list}");
    Ok(())
}

/// Checks the API's count of failed minions and its filter, for an administrator and for a token
/// that can read only one of the two minions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_jobs_are_listed_only_for_matching_and_readable_minions() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;

    // The jobs fail on no minion, on both, and on one, because only one can create the directory.
    let dir = tempfile::tempdir()?;
    let mkdir = format!("saltern run '*' cmd.run 'mkdir {}/once' -o json", dir.path().display());
    shell.run("saltern run '*' test.ping")?;
    shell.run("saltern run '*' test.false; test $? = 1")?;
    let run: serde_json::Value =
        serde_json::from_str(&shell.run(&format!("{mkdir}; test $? = 1"))?)?;
    let winner =
        if run["returns"]["minion-1"]["success"] == true { "minion-1" } else { "minion-2" };
    let token = create_token(&test_cluster, &["eve", "--role", "viewer", "--target", winner])?;

    let failures = |page: &str| {
        let page: JobPage = serde_json::from_str(page)?;
        anyhow::Ok(page.jobs.iter().map(|job| job.failed).collect::<Vec<_>>())
    };
    let as_admin =
        |filter: &str| failures(&shell.run(&format!("saltern job list -o json {filter}"))?);
    assert_eq!(as_admin("")?, [1, 2, 0]);
    assert_eq!(as_admin("--failed")?, [1, 2]);
    assert_eq!(as_admin(&format!("--failed --minion {winner}"))?, [2]);

    let as_eve =
        |arguments: &[&str]| anyhow::Ok(text(&saltern(&test_cluster, 0, &token, arguments)?));
    assert_eq!(failures(&as_eve(&["job", "list", "-o", "json"])?)?, [0, 1, 0]);
    assert_eq!(failures(&as_eve(&["job", "list", "-o", "json", "--failed"])?)?, [1]);

    // The view of a single job counts in the same way.
    let jid = run["jid"].as_str().context("a jid")?.parse()?;
    let path = format!("{}?after=0", ShowJob { jid }.path());
    let head = format!("GET {path} HTTP/1.1\r\nAuthorization: Bearer {}", token.trim());
    let response = raw_http_request(&test_cluster, &head, "").await?;
    ensure!(response.contains(r#""returned":1,"failed":0"#), "{response}");
    Ok(())
}

/// Sends an HTTP request to the first master's API port over TLS, as any host on the network can.
/// `head` is the request line with any headers. Returns the raw response.
///
/// Fails if the connection or the exchange fails. An HTTP error status is not a failure.
pub async fn raw_http_request(
    test_cluster: &RealCluster,
    head: &str,
    body: &str,
) -> anyhow::Result<String> {
    let testbed =
        Testbed::new(&test_cluster.cluster.fleet, test_cluster.cluster.ca_fingerprint.parse()?);
    Ok(RawTlsClient::new(&testbed)?
        .request(testbed.targets[0].api, head, body, &mut AttackRng::new(1, 1))
        .await?
        .1)
}

/// Sends an HTTP request to the first master's API port, and returns the connection without reading
/// the response.
async fn send(
    test_cluster: &RealCluster,
    head: &str,
    body: &str,
) -> anyhow::Result<TlsStream<TcpStream>> {
    let testbed =
        Testbed::new(&test_cluster.cluster.fleet, test_cluster.cluster.ca_fingerprint.parse()?);
    RawTlsClient::new(&testbed)?
        .send(testbed.targets[0].api, head, body, &mut AttackRng::new(1, 1))
        .await
}

/// Reads from the stream until the master closes it, and returns the text. Fails on timeout.
async fn read_until_closed(mut stream: TlsStream<TcpStream>) -> anyhow::Result<String> {
    let mut response = Vec::new();
    // Ignore read errors, because some servers close the connection without a TLS close
    // notification.
    let _ = tokio::time::timeout(WAIT_TIMEOUT, stream.read_to_end(&mut response)).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Returns the status code of a raw HTTP response.
fn status(response: &str) -> &str {
    response.split(' ').nth(1).unwrap_or_default()
}

/// Checks that signing out of the web UI invalidates the session cookie and closes its streams, and
/// that revoking an API token kills its queued jobs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signing_out_and_revoking_a_token_end_access_at_once() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 1).await?;
    let bearer = create_token(
        &test_cluster,
        &["ci", "--role", "operator", "--function", "*", "--target", "*"],
    )?;

    // Metrics require a token.
    let metrics_request =
        |token: &str| format!("GET /metrics HTTP/1.1\r\nAuthorization: Bearer {token}");
    assert_eq!(status(&raw_http_request(&test_cluster, "GET /metrics HTTP/1.1", "").await?), "401");
    ensure!(
        raw_http_request(&test_cluster, &metrics_request(&bearer), "").await?.contains("# EOF"),
        "any token must be able to read metrics"
    );

    // An operator signs in, a thief copies the cookie, and the owner signs out.
    let signed_in =
        raw_http_request(&test_cluster, "POST /ui/login HTTP/1.1", &format!("token={bearer}"))
            .await?;
    assert_eq!(status(&signed_in), "303", "{signed_in}");

    let cookie = format!("Cookie: __Host-saltern={}", between(&signed_in, "__Host-saltern=", ";")?);
    let jobs_request = format!("GET /ui/jobs HTTP/1.1\r\n{cookie}");
    let page = raw_http_request(&test_cluster, &jobs_request, "").await?;
    assert_eq!(status(&page), "200");

    // Open an event stream with the cookie, then sign out.
    // The logout form carries a key against cross-site requests.
    let form = between(&page, "action=\"/ui/logout\"", "</form>")?;
    let key = between(between(form, "name=\"form_key\"", ">")?, "value=\"", "\"")?;
    let mut events =
        send(&test_cluster, &format!("GET /ui/stream/events HTTP/1.1\r\n{cookie}"), "").await?;
    let mut status_line = [0; 12];
    events.read_exact(&mut status_line).await?;
    assert_eq!(&status_line, b"HTTP/1.1 200");

    let signed_out = raw_http_request(
        &test_cluster,
        &format!("POST /ui/logout HTTP/1.1\r\n{cookie}"),
        &format!("form_key={key}"),
    )
    .await?;
    assert_eq!(status(&signed_out), "303", "{signed_out}");

    // The stream is closed, and the copied cookie no longer works.
    read_until_closed(events).await.context("the stream outlives the session")?;
    let again = raw_http_request(&test_cluster, &jobs_request, "").await?;
    ensure!(
        status(&again) == "303" && again.contains("/ui/login"),
        "the copy still opens the page: {again}"
    );

    // Queue a job for an offline minion, and revoke the job's token before the minion returns.
    test_cluster.cluster.fleet.minions[0].process.take().context("it runs")?.kill();

    let mark = test_cluster.dir.path().join("ran");
    let touch_command = format!("touch {}", mark.display());
    let queued = saltern(
        &test_cluster,
        0,
        &bearer,
        &["run", "minion-1", "cmd.run", &touch_command, "--queue", "1h", "--async"],
    )?;

    ensure!(queued.status.success(), "{}", describe_output(&queued));
    let jid = jid_in(&text(&queued))?;
    let revoked = test_cluster.saltern(&[0], &["token", "revoke", "ci"])?;
    ensure!(revoked.status.success(), "{}", describe_output(&revoked));

    // The job is killed instead of being delivered.
    test_cluster.cluster.fleet.start_minion(0)?;
    test_cluster.cluster.wait_for_connected(0, 1).await?;
    jobs::run(&mut test_cluster.cluster.client(0), &jobs::for_all("test.ping", &[]), WAIT_TIMEOUT)
        .await?;
    let view = jobs::wait(&mut test_cluster.cluster.client(0), jid, WAIT_TIMEOUT).await?;
    assert_eq!(
        (view.summary.state, view.missing[0].state),
        (JobState::Done, Progress::Killed),
        "{view:?}"
    );
    ensure!(!mark.exists(), "the minion ran what a revoked token had asked for");
    Ok(())
}

/// Checks that `--call` limits a token to the arguments that match its regular expressions. Other
/// calls exit with 77 (permission denied), including one that reaches `cmd.run` through
/// `mine.send`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_may_run_a_function_only_with_the_permitted_arguments() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let call = "{function: cmd.run, args: ['echo [a-z]+'], kwargs: {timeout: '[0-9]*'}}";
    let bearer = create_token(
        &test_cluster,
        &["ci", "--role", "operator", "--function", "mine.send", "--call", call, "--target", "*"],
    )?;
    let run = |arguments: &[&str]| {
        saltern(&test_cluster, 0, &bearer, &[&["run", "-t", "120", "minion-1"], arguments].concat())
    };
    check_command_output(
        "allowed",
        &run(&["cmd.run", "echo hello", "timeout=100"])?,
        0,
        &["hello"],
    )?;

    for arguments in [
        &["cmd.run", "echo a; id"][..],
        &["cmd.run", "echo a", "shell=/bin/x"],
        &["mine.send", "cmd.run", "id"],
    ] {
        check_command_output(
            "forbidden",
            &run(arguments)?,
            77,
            &["with these arguments (allowed: cmd.run(echo [a-z]+, timeout=[0-9]*)"],
        )?;
    }

    Ok(())
}

/// Checks that deeply nested values can be printed, and that a minion cannot send control
/// characters to the operator's terminal. A value beyond the nesting limit exits with 64 (usage
/// error).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deep_values_and_control_characters_are_printed_safely_in_every_format()
-> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;

    // Store a value at the nesting limit of 64, with a terminal escape and a bidirectional override
    // in it.
    let deep = |depth: usize| {
        format!("'{}\"in\\u009b\\u202eside\"{}'", "[".repeat(depth), "]".repeat(depth))
    };
    shell.check_output(
        &format!("salt minion-1 test.arg {}", deep(65)),
        64,
        &["exceeds the limit of 64 levels"],
    )?;
    let jid = shell.start_job(&format!("minion-1 grains.setval deep {}", deep(64)))?;
    shell.retry(&format!("salt-run jobs.exit_success {jid} | grep True"))?;

    // No output format may print those two characters unescaped.
    for format in ["nested", "json", "yaml", "txt", "raw", "newline_values_only"] {
        let shown = shell.run(&format!("salt-run jobs.lookup_jid {jid} --out={format}"))?;
        ensure!(
            shown.contains("side") && !shown.contains(['\u{9b}', '\u{202e}']),
            "{format}: {shown:?}"
        );
    }

    for read in [
        "job list",
        &format!("job show {jid}"),
        "minion show minion-1",
        "run -t 120 minion-1 grains.items",
    ] {
        for format in ["text", "json", "ndjson", "yaml", "table"] {
            let shown = shell.run(&format!("saltern {read} -o {format}"))?;
            ensure!(
                (format == "table" || shown.contains("side"))
                    && !shown.contains(['\u{9b}', '\u{202e}']),
                "{read}: {shown:?}"
            );
        }
    }

    Ok(())
}

/// Checks that audit entries reach `audit_file` and `audit_syslog`, and that each export continues
/// where it stopped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_is_exported_to_a_file_and_to_syslog_which_catches_up() -> anyhow::Result<()>
{
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("audit.log").display().to_string();
    let socket = dir.path().join("syslog");
    let master_extra = format!("audit_file: {file}\naudit_syslog: {}\n", socket.display());
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 1,
        master_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    let shell = Shell::of(&test_cluster)?;
    for name in ["first", "second"] {
        create_token(&test_cluster, &[name, "--role", "viewer"])?;
        shell.retry(&format!("grep 'token.create.*{name}' {file}"))?;
    }

    // An edited text in the export is not shown, and an edited code fails the verification.
    let read_edited = |script: &str| {
        format!("sed '{script}' {file} >{file}.edited && saltern audit --file {file}.edited")
    };
    let edit_text = read_edited(r#"s/"target":"first/"target":"forged/"#);
    let shown = shell.run(&edit_text)?;
    ensure!(shown.contains("first") && !shown.contains("forged"), "{shown}");
    shell.run(&format!("{edit_text} 2>&1 | grep 'do not match their codes'"))?;
    shell.check_output(&read_edited("s/second/forged/g"), 65, &[])?;

    // Rotate the file and start syslog only now. The new file gets only new entries, while syslog
    // also gets those that it missed.
    test_cluster.kill_master(0)?;
    shell.run(&format!("mv {file} {file}.1"))?;
    let syslog = tokio::net::UnixDatagram::bind(&socket)?;
    test_cluster.start_master(0)?;
    shell.retry("saltern config set job_ttl_ms 77777")?;
    shell.retry(&format!("grep 77777 {file} && ! grep first {file}"))?;
    let mut received = String::new();
    let mut bytes = [0; 4096];
    while !received.contains("77777") {
        let len = tokio::time::timeout(WAIT_TIMEOUT, syslog.recv(&mut bytes)).await??;
        received += std::str::from_utf8(&bytes[..len])?;
    }

    // `<85>` is the syslog priority for facility authpriv and severity notice.
    ensure!(
        received.starts_with("<85>saltern-audit: {") && received.contains("first"),
        "{received}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_works_without_a_quorum_and_its_proof_cannot_be_replayed() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(2, 0).await?;
    let bootstrap =
        std::fs::read_to_string(test_cluster.cluster.fleet.masters[0].data().join("api.token"))?;
    let made = create_token(&test_cluster, &["eve", "--role", "viewer"])?;
    test_cluster.kill_master(1)?;

    for token in [bootstrap.trim(), &made] {
        let listed = saltern(&test_cluster, 0, token, &["key", "list"])?;
        ensure!(listed.status.success(), "{}", describe_output(&listed));

        // A token proof (sent instead of the token itself) is bound to one TLS connection, so
        // another connection must refuse it.
        let other = send(&test_cluster, "GET /livez HTTP/1.1", "").await?;
        let binding = ChannelBinding(other.get_ref().1.export_keying_material(
            [0; 32],
            EXPORTER_LABEL,
            None,
        )?);
        let replayed =
            format!("GET /v1/keys HTTP/1.1\r\nAuthorization: {}", TokenProof::new(token, &binding));
        assert_eq!(status(&raw_http_request(&test_cluster, &replayed, "").await?), "401");
    }

    Ok(())
}

/// Checks that each permission for work on the masters allows what it names, and nothing else.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_needs_its_own_permission_for_events_keys_urls_and_runners() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let create =
        |options: &str| shell.run(&format!("saltern token create --role operator {options}"));
    let check = |token: &str, call: &str, code: i32, expected: &[&str]| {
        let arguments: Vec<&str> = ["runner"].into_iter().chain(call.split(' ')).collect();
        check_command_output(call, &saltern(&test_cluster, 0, token, &arguments)?, code, expected)
    };

    // No server listens on port 1, so an allowed request fails only when it is sent.
    let narrow = create(
        "narrow --event 'deploy/*' --minion-key minion-2 --url-prefix http://127.0.0.1:1/hooks/ \
         --runner test.sleep",
    )?;
    let others = create("others --function '*' --target '*' --runner 'other.*'")?;
    for (call, code, printed, kind) in [
        ("event.send deploy/web", 0, "", "events"),
        ("http.query http://127.0.0.1:1/hooks/a", 1, "curl", "urls"),
        ("test.sleep 0", 0, "", "runners"),
        ("wheel.key.delete minion-2", 0, "", "keys"),
    ] {
        check(&others, call, 77, &[&format!("allowed {kind}:")])?;
        check(&narrow, call, code, &[printed])?;
    }
    for call in [
        "event.send other/web",
        "http.query http://127.0.0.1:1/admin",
        "http.query http://127.0.0.1:1/hooks/../admin",
        "wheel.key.delete minion-1",
    ] {
        check(&narrow, call, 77, &["narrow is not allowed to"])?;
    }

    // The minion submits its deleted key again, so only the accepted keys count.
    let keys = shell.run("saltern key list --state accepted")?;
    ensure!(keys.contains("minion-1") && !keys.contains("minion-2"), "{keys}");
    let listed = "events:deploy/*,keys:minion-2,urls:http://127.0.0.1:1/hooks/,runners:test.sleep";
    shell.check_output("saltern token list -o table", 0, &[listed])?;

    for (options, expected) in [
        ("--role viewer --event '*'", "cannot have patterns for events"),
        ("--role operator --url-prefix https://example.com", "invalid URL prefix"),
    ] {
        shell.check_output(&format!("saltern token create bad {options}"), 64, &[expected])?;
    }
    Ok(())
}
