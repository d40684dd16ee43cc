//! Tests of the operators' API on real masters. The API matches its OpenAPI document, a token
//! grants only its own permissions, actions are audited, and an interrupted event stream resumes at
//! another master.

use anyhow::{Context, ensure};
use saltern_api_types::SubmitJobRequest;
use saltern_fleet::jobs;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};
use saltern_model::audit::DONE;
use saltern_wait::Wait;
use saltern_wire::JobId;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

/// The timeout for every wait in these tests. It allows for a heavily loaded machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The number of fuzzing cases for each API operation. The seed is fixed, so that a chance finding
/// does not fail an unrelated change.
const FUZZ_CASES: &str = "3";

/// The API operations that are not fuzzed, because they would stop the master, hold a connection
/// forever, or change the set of masters.
const EXCLUDED_OPERATIONS: [&str; 9] = [
    "post_master_stop",
    "post_cluster_transfer_leader",
    "post_cluster_members",
    "post_cluster_rotate_secrets",
    "post_drill",
    "get_events",
    "get_jobs_jid_events",
    "get_backup",
    "post_cluster_join",
];

/// A child process that is killed when this value is dropped.
struct KillOnDropChild(Child);

impl Drop for KillOnDropChild {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the path at which `ops/setup --services` installs Schemathesis, the API fuzzer. Returns
/// `None` if `HOME` is not set.
fn schemathesis() -> Option<PathBuf> {
    let home = std::env::var_os("HOME").map(PathBuf::from)?;
    let cache =
        std::env::var_os("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from);
    Some(cache.join("saltern/python/bin/st"))
}

/// Returns the HTTPS URL of the API of master `number`.
fn api_url(test_cluster: &RealCluster, number: usize) -> String {
    let fleet = &test_cluster.cluster.fleet;
    format!("https://{}:{}", fleet.masters[number].address, fleet.ports().api)
}

/// Runs the `saltern` command with `arguments` against master `number`, over HTTPS and
/// authenticated with `token`.
///
/// Fails if the command cannot be spawned. The caller checks the exit status.
pub fn saltern(
    test_cluster: &RealCluster,
    number: usize,
    token: &str,
    arguments: &[&str],
) -> anyhow::Result<Output> {
    let mut command = Command::new(&test_cluster.cluster.fleet.binaries().cli);
    command
        .args(arguments)
        .env("SALTERN_SERVER", api_url(test_cluster, number))
        .env("SALTERN_TOKEN", token);
    command
        .env("SALTERN_CA_FINGERPRINT", &test_cluster.cluster.ca_fingerprint)
        .env("NO_COLOR", "1");
    Ok(command.output()?)
}

/// Returns the standard output of a command, without surrounding whitespace.
pub fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Fuzzes the HTTP API with Schemathesis, which generates requests from the OpenAPI document and
/// checks the responses against it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schemathesis_finds_no_deviation_from_the_openapi_document() -> anyhow::Result<()> {
    let tool = schemathesis().context("there is no HOME")?;
    if !tool.is_file() {
        saltern_skip::skip("schemathesis is not installed (see `ops/setup`)");
    }

    // Start a cluster and run one job, so that the API has data to return.
    // The cluster has one master and one minion.
    let test_cluster = RealCluster::start(1, 1).await?;
    let job = jobs::for_all("test.ping", &[]);
    jobs::run(&mut test_cluster.cluster.client(0), &job, TIMEOUT).await?;
    let admin_token =
        std::fs::read_to_string(test_cluster.cluster.fleet.masters[0].data().join("api.token"))?;
    let server = api_url(&test_cluster, 0);

    // Allow status 503 (outcome unknown), which is the correct response when the fuzzer sends a
    // deadline as short as a millisecond.
    let allowed =
        "[checks]\nnot_a_server_error.expected-statuses = [\"2xx\", \"3xx\", \"4xx\", 503]\n";
    std::fs::write(test_cluster.dir.path().join("schemathesis.toml"), allowed)?;
    let mut command = Command::new(&tool);
    command.current_dir(test_cluster.dir.path()).env("NO_COLOR", "1");

    command.args([
        "run",
        &format!("{server}/v1/openapi.json"),
        "--tls-verify",
        "false",
        "--url",
        &server,
    ]);

    command.args([
        "-H",
        &format!("Authorization: Bearer {}", admin_token.trim()),
        "--max-examples",
        FUZZ_CASES,
        "--seed",
        "1",
    ]);

    // Use one worker, because Python up to 3.11 corrupts its own state when two threads parse code
    // (cpython issue 106905).
    command.args([
        "--phases",
        "examples,coverage,fuzzing",
        "--workers",
        "1",
        "--request-timeout",
        "60",
    ]);

    command.args([
        "--warnings",
        "off",
        "--suppress-health-check",
        "all",
        "--generation-database",
        "none",
    ]);

    let checks = "not_a_server_error,status_code_conformance,content_type_conformance,\
                  response_schema_conformance";
    command.args(["--checks", checks, "--continue-on-failure"]);
    for operation in EXCLUDED_OPERATIONS {
        command.args(["--exclude-operation-id", operation]);
    }

    // The fuzzer must succeed, and must really have run tests.
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    ensure!(output.status.success(), "{}", describe_output(&output));
    let stdout = text(&output);
    ensure!(
        stdout.contains("passed") || stdout.contains("No issues"),
        "the fuzzer ran no tests: {stdout}"
    );
    Ok(())
}

/// Checks that every master enforces an API token's role, functions and targets, that a revocation
/// also ends open event streams, and that the audit log records all of it.
///
/// The first argument of `test_cluster.saltern` lists the masters that the CLI may use.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_permissions_apply_at_every_master_until_revoked_and_are_audited()
-> anyhow::Result<()> {
    // Start three masters and two minions.
    let test_cluster = RealCluster::start(3, 2).await?;

    // Create a viewer token and a restricted operator token. A name can be used only once.
    let create_token = |name: &str, options: &[&str]| -> anyhow::Result<String> {
        let created =
            test_cluster.saltern(&[0], &[&["token", "create", name][..], options].concat())?;
        ensure!(created.status.success(), "{}", describe_output(&created));
        Ok(text(&created))
    };
    let eve = create_token("eve", &["--role", "viewer"])?;
    let ci = create_token(
        "ci",
        &["--role", "operator", "--function", "test.*", "--target", "minion-1"],
    )?;
    let duplicate = test_cluster.saltern(&[1], &["token", "create", "ci", "--role", "viewer"])?;
    assert_eq!(duplicate.status.code(), Some(1), "{}", describe_output(&duplicate));

    let archive = test_cluster.dir.path().join("archive").display().to_string();

    // Make an invalid token by changing the last digit of a valid one.
    let other_digit = if ci.ends_with('0') { '1' } else { '0' };
    let wrong_token = format!("{}{other_digit}", &ci[..ci.len() - 1]);

    // Tokens created at one master work at the others at once. Each case is the master, the token,
    // the command, and the expected exit code and output. Exit code 77 means permission denied.
    for (number, token, arguments, exit, expected) in [
        (1, &eve, &["token", "whoami", "-o", "json"][..], 0, "viewer"),
        (2, &eve, &["key", "list"], 0, "minion-1"),
        (2, &eve, &["run", "minion-1", "test.ping"], 77, "needs the role operator"),
        (1, &ci, &["run", "minion-1", "test.ping"], 0, "True"),
        (2, &ci, &["run", "minion-2", "test.ping"], 77, "is not allowed to access minion-2"),
        (2, &ci, &["run", "*", "test.ping"], 77, "is not allowed to access minion-2"),
        (0, &ci, &["run", "minion-1", "cmd.run", "true"], 77, "is not allowed to run cmd.run"),
        (0, &ci, &["run", "absent", "test.ping"], 77, "matches no minions"),
        (1, &ci, &["config", "set", "job_ttl_ms", "5"], 77, "needs the role admin"),
        (1, &ci, &["backup", "save", &archive], 77, "needs the role admin"),
        (1, &wrong_token, &["token", "whoami"], 77, "unknown"),
    ] {
        let output = saltern(&test_cluster, number, token, arguments)?;
        let printed = describe_output(&output);
        ensure!(
            output.status.code() == Some(exit) && printed.contains(expected),
            "{arguments:?}: {printed}"
        );
    }

    // Start an event watcher with the `ci` token, and run jobs until it has received an event.
    let events_file = test_cluster.dir.path().join("told");
    let mut command = Command::new(&test_cluster.cluster.fleet.binaries().cli);
    command
        .args(["event", "follow", "-o", "ndjson"])
        .env("SALTERN_SERVER", api_url(&test_cluster, 1))
        .env("SALTERN_TOKEN", &ci);
    command
        .env("SALTERN_CA_FINGERPRINT", &test_cluster.cluster.ca_fingerprint)
        .stdin(Stdio::null());
    command.stdout(std::fs::File::create(&events_file)?).stderr(Stdio::null());
    let mut watcher = KillOnDropChild(command.spawn()?);

    let first_event = async {
        while std::fs::metadata(&events_file)?.len() == 0 {
            let ran = saltern(&test_cluster, 0, &ci, &["run", "minion-1", "test.ping"])?;
            ensure!(ran.status.success(), "{}", describe_output(&ran));
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        anyhow::Ok(())
    };

    tokio::time::timeout(TIMEOUT, first_event).await.context("the watcher received no event")??;

    // Revoke the token. Every master must then reject it, with exit code 77.
    let revoked = test_cluster.saltern(&[2], &["token", "revoke", "ci"])?;
    ensure!(revoked.status.success(), "{}", describe_output(&revoked));

    for number in 0..3 {
        let refused = async {
            while saltern(&test_cluster, number, &ci, &["run", "minion-1", "test.ping"])?
                .status
                .code()
                != Some(77)
            {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(TIMEOUT, refused).await.context("the revocation is applied")??;
    }

    // The running watcher must exit too.
    let watcher_exit = async {
        loop {
            match watcher.0.try_wait()? {
                Some(status) => return anyhow::Ok(status.code()),
                None => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    };

    assert_eq!(
        tokio::time::timeout(TIMEOUT, watcher_exit)
            .await
            .context("the watcher did not exit after the revocation")??,
        Some(77)
    );

    // The audit log must record both the allowed and the denied actions.
    let listed = test_cluster.saltern(&[1], &["audit", "-o", "ndjson", "--limit", "1000"])?;
    ensure!(listed.status.success(), "{}", describe_output(&listed));

    let entries: Vec<Value> =
        text(&listed).lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let count_entries = |actor: &str, action: &str, outcome: &str| {
        let is_match = |entry: &&Value| {
            let recorded = entry["outcome"].as_str().unwrap_or_default();
            entry["actor"] == actor && entry["action"] == action && recorded.contains(outcome)
        };
        entries.iter().filter(is_match).count()
    };

    // The tokens were managed through the Unix socket, under this user's name.
    let local_user = text(&Command::new("id").arg("-un").output()?);
    let local_user = local_user.trim();

    assert_eq!(count_entries(local_user, "token.create", DONE), 2, "{entries:?}");
    assert!(count_entries("ci", "job.start", DONE) >= 2, "{entries:?}");
    assert_eq!(count_entries("ci", "job.start", "is not allowed to access"), 2, "{entries:?}");
    assert_eq!(count_entries("eve", "api.ask", "needs the role operator"), 1, "{entries:?}");
    assert_eq!(count_entries(local_user, "token.revoke", DONE), 1, "{entries:?}");

    // The audit log verifies on every master.
    for number in 0..3 {
        let verified = test_cluster.saltern(&[number], &["audit", "--verify", "-o", "json"])?;
        ensure!(verified.status.success(), "{}", describe_output(&verified));
    }

    Ok(())
}

/// Returns the events that `saltern event follow` has written to `file` so far, each as `((log
/// index, position within that entry), tag)`. An incomplete last line is ignored.
fn read_events(file: &Path) -> anyhow::Result<Vec<((u64, u64), String)>> {
    let text = std::fs::read_to_string(file)?;
    let complete_lines = text.rfind('\n').map_or("", |end| &text[..end]);

    let parse = |line: &str| {
        let event: Value = serde_json::from_str(line)?;
        let number =
            |name: &str| event[name].as_u64().with_context(|| format!("no {name} in {line}"));
        let tag = event["tag"].as_str().context("no tag")?.to_owned();
        Ok(((number("log_index")?, number("position")?), tag))
    };
    complete_lines.lines().map(parse).collect()
}

/// Submits `job` to the second or third master, which the test never kills, and returns its jid.
/// Retries while a new leader is being elected.
async fn submit_with_retry(
    test_cluster: &RealCluster,
    job: &SubmitJobRequest,
) -> anyhow::Result<JobId> {
    let mut wait =
        Wait::new("a master takes a job").within(TIMEOUT).every(Duration::from_millis(200));
    loop {
        match jobs::submit(&mut test_cluster.cluster.client_of(&[1, 2]), job).await {
            Ok(submitted) => return Ok(submitted.jid),
            Err(error) => wait.pause(error).await?,
        }
    }
}

/// Waits until the event watcher has written an event with `tag` to `file`.
async fn wait_for_event(file: &Path, tag: &str) -> anyhow::Result<()> {
    let wait = Wait::new(format!("the event {tag}")).within(TIMEOUT);
    wait.every(Duration::from_millis(50))
        .try_until(async || Ok(read_events(file)?.iter().any(|(_, event_tag)| event_tag == tag)))
        .await
}

/// Checks that `saltern event follow` continues at another master when its own master dies, and
/// that it delivers each event exactly once. An event's position is its Raft log index and its
/// place within that entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_stream_resumes_at_another_master_without_gaps_or_duplicates() -> anyhow::Result<()>
{
    let mut test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 3,
        minions: 2,
        ..RealClusterOptions::default()
    })
    .await?;
    let events_file = test_cluster.dir.path().join("events");

    // Start a watcher that can use all three masters and writes job events to a file.
    let sockets: Vec<String> = test_cluster
        .cluster
        .fleet
        .masters
        .iter()
        .map(|master| format!("unix://{}", master.socket().display()))
        .collect();
    let mut command = Command::new(&test_cluster.cluster.fleet.binaries().cli);
    command
        .args(["event", "follow", "--tag", "salt/job/*", "-o", "ndjson"])
        .env("SALTERN_SERVER", sockets.join(","));
    command.stdout(std::fs::File::create(&events_file)?).stderr(Stdio::null()).stdin(Stdio::null());
    let mut watcher = KillOnDropChild(command.spawn()?);
    let job = jobs::for_all("test.ping", &[]);

    // Submit jobs until the watcher reports one. From that job on, it must report every job.
    let mut early_jids = Vec::new();
    let first = Wait::here()
        .until_ok(async || {
            ensure!(watcher.0.try_wait()?.is_none(), "the watcher ended");
            early_jids.push(submit_with_retry(&test_cluster, &job).await?);
            let events = read_events(&events_file)?;
            let is_reported =
                |jid: &JobId| events.iter().any(|(_, tag)| tag.contains(&format!("/{jid}/new")));
            early_jids.iter().copied().find(is_reported).context("the watcher has reported no job")
        })
        .await?;

    // Submit 30 more jobs, and kill the watcher's master in the middle.
    let mut jids: Vec<JobId> = early_jids.into_iter().skip_while(|jid| *jid != first).collect();
    for round in 0..30 {
        if round == 12 {
            // The watcher uses the first master in its list.
            test_cluster.kill_master(0)?;
        }
        jids.push(submit_with_retry(&test_cluster, &job).await?);
    }

    for jid in &jids {
        jobs::wait(&mut test_cluster.cluster.client_of(&[1, 2]), *jid, TIMEOUT).await?;
    }

    let last = jids.last().context("jobs")?;
    for jid in &jids {
        wait_for_event(&events_file, &format!("salt/job/{jid}/done")).await?;
    }

    // The watcher must have received every event of these jobs exactly once and in order.
    ensure!(watcher.0.try_wait()?.is_none(), "the watcher ended");
    let events = read_events(&events_file)?;
    ensure!(
        events.windows(2).all(|pair| pair[0].0 < pair[1].0),
        "out of order, or twice: {events:?}"
    );
    ensure!(!events.iter().any(|(_, tag)| tag == "salt/gap"), "the stream reported a gap");

    let mut count: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, tag) in &events {
        *count.entry(tag).or_default() += 1;
    }

    for jid in &jids {
        for suffix in ["new", "ret/minion-1", "ret/minion-2", "done"] {
            let tag = format!("salt/job/{jid}/{suffix}");
            assert_eq!(count.get(tag.as_str()), Some(&1), "{tag}, the last job is {last}");
        }
    }

    // A later client can replay the last 20 events from their position, at either surviving master.
    let ((log_index, position), tag) = events.iter().rev().nth(20).context("many events")?;
    let from = format!("{log_index}.{position}");
    let expected_tags: Vec<String> =
        events.iter().rev().take(20).rev().map(|(_, tag)| tag.clone()).collect();
    for number in [1, 2] {
        let replay = test_cluster.saltern(
            &[number],
            &[
                "event",
                "follow",
                "--after",
                &from,
                "--tag",
                "salt/job/*",
                "--count",
                "20",
                "-o",
                "ndjson",
            ],
        )?;

        let tags: Vec<String> = text(&replay)
            .lines()
            .map(|line| {
                Ok(serde_json::from_str::<Value>(line)?["tag"]
                    .as_str()
                    .context("a tag")?
                    .to_owned())
            })
            .collect::<anyhow::Result<_>>()?;
        assert_eq!(tags, expected_tags, "behind {from} ({tag}) at master {}", number + 1);
    }

    // An invalid position is a usage error (exit code 64) whose message shows an example of a valid
    // one.
    let invalid = test_cluster.saltern(&[1], &["event", "follow", "--after", "yesterday"])?;
    ensure!(
        invalid.status.code() == Some(64) && describe_output(&invalid).contains("4711.0"),
        "{}",
        describe_output(&invalid)
    );
    Ok(())
}
