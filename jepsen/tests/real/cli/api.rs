//! The operators' API of real masters: it matches its document, a token grants its rights and no
//! more, actions are audited, and a stream of events resumes at another master where it broke off.

use anyhow::{Context, ensure};
use saltern_jepsen::real::{Wish, World, eventually, said};
use saltern_lab::fleet::jobs;
use saltern_wire::JobId;
use saltern_wire::api::Submit;
use saltern_wire::audit::DONE;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

/// How long anything may take on a machine that does much else.
const PATIENCE: Duration = Duration::from_secs(120);

/// Cases per fuzzed operation, always the same ones: a chance finding should not fail an unrelated
/// change.
const CASES: &str = "3";

/// Operations that would end the master, keep a connection for ever, or change who the masters are.
const NOT_TRIED: [&str; 9] = [
    "post_master_stop",
    "post_cluster_transfer_leader",
    "post_cluster_members",
    "post_cluster_rotate_secrets",
    "post_drill",
    "get_events",
    "get_jobs_jid_events",
    "get_snapshot",
    "post_cluster_join",
];

/// A process that ends with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Where `ops/setup --tests` puts Python's tools.
fn schemathesis() -> Option<PathBuf> {
    let home = std::env::var_os("HOME").map(PathBuf::from)?;
    let cache =
        std::env::var_os("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from);
    Some(cache.join("saltern/python/bin/st"))
}

fn address(world: &World, number: usize) -> String {
    let fleet = &world.cluster.fleet;
    format!("https://{}:{}", fleet.masters[number].address, fleet.ports().api)
}

/// `saltern` over HTTPS with this token.
pub fn saltern(
    world: &World,
    number: usize,
    token: &str,
    arguments: &[&str],
) -> anyhow::Result<Output> {
    let mut command = Command::new(&world.cluster.fleet.binaries().cli);
    command
        .args(arguments)
        .env("SALTERN_SERVER", address(world, number))
        .env("SALTERN_TOKEN", token);
    command.env("SALTERN_CA_FINGERPRINT", &world.cluster.ca_fingerprint).env("NO_COLOR", "1");
    Ok(command.output()?)
}

pub fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schemathesis_finds_nothing_that_the_document_does_not_say() -> anyhow::Result<()> {
    let tool = schemathesis().context("there is no HOME")?;
    ensure!(tool.is_file(), "{} is missing: run ops/setup --tests", tool.display());
    let world = World::up(1, 1).await?;
    let job = jobs::for_all("test.ping", &[]);
    jobs::run(&mut world.cluster.client(0), &job, PATIENCE).await?;
    let bootstrap =
        std::fs::read_to_string(world.cluster.fleet.masters[0].data().join("api.token"))?;
    let server = address(&world, 0);

    // A deadline of a millisecond is answered by what it comes to: 503, the outcome is unknown.
    let allowed =
        "[checks]\nnot_a_server_error.expected-statuses = [\"2xx\", \"3xx\", \"4xx\", 503]\n";
    std::fs::write(world.dir.path().join("schemathesis.toml"), allowed)?;
    let mut command = Command::new(&tool);
    command.current_dir(world.dir.path()).env("NO_COLOR", "1");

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
        &format!("Authorization: Bearer {}", bootstrap.trim()),
        "--max-examples",
        CASES,
        "--seed",
        "1",
    ]);

    // One worker: Python up to 3.11 gets its own bookkeeping wrong where two threads parse (cpython
    // issue 106905).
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
    for operation in NOT_TRIED {
        command.args(["--exclude-operation-id", operation]);
    }

    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    ensure!(output.status.success(), "{}", said(&output));
    let told = text(&output);
    ensure!(told.contains("passed") || told.contains("No issues"), "did it try anything? {told}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_allows_what_it_says_at_every_master_until_it_is_revoked_and_all_of_it_is_on_record()
-> anyhow::Result<()> {
    let world = World::up(3, 2).await?;
    let make = |name: &str, more: &[&str]| -> anyhow::Result<String> {
        let made = world.saltern(&[0], &[&["token", "create", name][..], more].concat())?;
        ensure!(made.status.success(), "{}", said(&made));
        Ok(text(&made))
    };
    let eve = make("eve", &["--role", "viewer"])?;
    let ci = make("ci", &["--role", "operator", "--function", "test.*", "--target", "minion-1"])?;
    let again = world.saltern(&[1], &["token", "create", "ci", "--role", "viewer"])?;
    assert_eq!(again.status.code(), Some(1), "{}", said(&again));

    let archive = world.dir.path().join("archive").display().to_string();
    let last = if ci.ends_with('0') { '1' } else { '0' };
    let wrong = format!("{}{last}", &ci[..ci.len() - 1]);

    // Made at one master a moment ago, good at the others at once.
    for (number, token, arguments, exit, words) in [
        (1, &eve, &["token", "whoami", "-o", "json"][..], 0, "viewer"),
        (2, &eve, &["key", "list"], 0, "minion-1"),
        (2, &eve, &["run", "minion-1", "test.ping"], 77, "needs the role operator"),
        (1, &ci, &["run", "minion-1", "test.ping"], 0, "True"),
        (2, &ci, &["run", "minion-2", "test.ping"], 77, "may not reach minion-2"),
        (2, &ci, &["run", "*", "test.ping"], 77, "may not reach minion-2"),
        (0, &ci, &["run", "minion-1", "cmd.run", "true"], 77, "may not run cmd.run"),
        (0, &ci, &["run", "absent", "test.ping"], 77, "empty target set"),
        (1, &ci, &["config", "set", "job_ttl_ms", "5"], 77, "needs the role admin"),
        (1, &ci, &["snapshot", "save", &archive], 77, "needs the role admin"),
        (1, &wrong, &["token", "whoami"], 77, "unknown"),
    ] {
        let output = saltern(&world, number, token, arguments)?;
        let told = said(&output);
        ensure!(
            output.status.code() == Some(exit) && told.contains(words),
            "{arguments:?}: {told}"
        );
    }

    // A watch ends when its token is no longer valid.
    let told = world.dir.path().join("told");
    let mut command = Command::new(&world.cluster.fleet.binaries().cli);
    command
        .args(["event", "watch", "-o", "ndjson"])
        .env("SALTERN_SERVER", address(&world, 1))
        .env("SALTERN_TOKEN", &ci);
    command.env("SALTERN_CA_FINGERPRINT", &world.cluster.ca_fingerprint).stdin(Stdio::null());
    command.stdout(std::fs::File::create(&told)?).stderr(Stdio::null());
    let mut watcher = Running(command.spawn()?);

    let begun = async {
        while std::fs::metadata(&told)?.len() == 0 {
            let ran = saltern(&world, 0, &ci, &["run", "minion-1", "test.ping"])?;
            ensure!(ran.status.success(), "{}", said(&ran));
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        anyhow::Ok(())
    };

    tokio::time::timeout(PATIENCE, begun).await.context("the watcher is told")??;
    let revoked = world.saltern(&[2], &["token", "revoke", "ci"])?;
    ensure!(revoked.status.success(), "{}", said(&revoked));

    for number in 0..3 {
        let refused = async {
            while saltern(&world, number, &ci, &["run", "minion-1", "test.ping"])?.status.code()
                != Some(77)
            {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(PATIENCE, refused).await.context("the revocation is applied")??;
    }

    let ended = async {
        loop {
            match watcher.0.try_wait()? {
                Some(status) => return anyhow::Ok(status.code()),
                None => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    };

    assert_eq!(
        tokio::time::timeout(PATIENCE, ended).await.context("the stream ends with its token")??,
        Some(77)
    );

    let listed = world.saltern(&[1], &["audit", "-o", "ndjson", "--limit", "1000"])?;
    ensure!(listed.status.success(), "{}", said(&listed));

    let entries: Vec<Value> =
        text(&listed).lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let found = |actor: &str, action: &str, outcome: &str| {
        let fits = |entry: &&Value| {
            let told = entry["outcome"].as_str().unwrap_or_default();
            entry["actor"] == actor && entry["action"] == action && told.contains(outcome)
        };
        entries.iter().filter(fits).count()
    };

    assert_eq!(found("root", "token.create", DONE), 2, "{entries:?}");
    assert!(found("ci", "job.start", DONE) >= 2, "{entries:?}");
    assert_eq!(found("ci", "job.start", "may not reach"), 2, "{entries:?}");
    assert_eq!(found("eve", "api.ask", "needs the role operator"), 1, "{entries:?}");
    assert_eq!(found("root", "token.revoke", DONE), 1, "{entries:?}");
    for number in 0..3 {
        let verified = world.saltern(&[number], &["audit", "--verify", "-o", "json"])?;
        ensure!(verified.status.success(), "{}", said(&verified));
    }

    Ok(())
}

/// What a watcher has written so far: place in the log, tag.
fn watched(file: &Path) -> anyhow::Result<Vec<((u64, u64), String)>> {
    let text = std::fs::read_to_string(file)?;
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);

    let parse = |line: &str| {
        let event: Value = serde_json::from_str(line)?;
        let number =
            |name: &str| event[name].as_u64().with_context(|| format!("no {name} in {line}"));
        let tag = event["tag"].as_str().context("no tag")?.to_owned();
        Ok(((number("revision")?, number("position")?), tag))
    };
    whole.lines().map(parse).collect()
}

/// Submits a job at one of the masters that stay, as often as it takes while another one is
/// elected.
async fn submitted(world: &World, job: &Submit) -> anyhow::Result<JobId> {
    let submitting = async {
        loop {
            match jobs::submit(&mut world.cluster.client_of(&[1, 2]), job).await {
                Ok(submitted) => return submitted.jid,
                Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
    };
    tokio::time::timeout(PATIENCE, submitting).await.context("no master takes a job")
}

async fn wait_for(file: &Path, tag: &str) -> anyhow::Result<()> {
    let seen = async {
        while !watched(file)?.iter().any(|(_, told)| told == tag) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(PATIENCE, seen).await.with_context(|| format!("{tag} is not told"))?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_goes_on_at_another_master_without_a_hole_or_a_double() -> anyhow::Result<()> {
    let mut world = World::of(Wish { masters: 3, minions: 2, ..Wish::default() }).await?;
    let told = world.dir.path().join("events");

    let sockets: Vec<String> = world
        .cluster
        .fleet
        .masters
        .iter()
        .map(|master| format!("unix://{}", master.socket().display()))
        .collect();
    let mut command = Command::new(&world.cluster.fleet.binaries().cli);
    command
        .args(["event", "watch", "--tag", "salt/job/*", "-o", "ndjson"])
        .env("SALTERN_SERVER", sockets.join(","));
    command.stdout(std::fs::File::create(&told)?).stderr(Stdio::null()).stdin(Stdio::null());
    let mut watcher = Running(command.spawn()?);
    let job = jobs::for_all("test.ping", &[]);

    // From the first job on that it hears of, it has to hear of all.
    let mut early = Vec::new();
    let first = eventually(async || {
        ensure!(watcher.0.try_wait()?.is_none(), "the watcher ended");
        early.push(submitted(&world, &job).await?);
        let events = watched(&told)?;
        let is_told =
            |jid: &JobId| events.iter().any(|(_, tag)| tag.contains(&format!("/{jid}/new")));
        early.iter().copied().find(is_told).context("the watcher hears of no job")
    })
    .await?;

    let mut all: Vec<JobId> = early.into_iter().skip_while(|jid| *jid != first).collect();
    for round in 0..30 {
        if round == 12 {
            // The one that it watches: the first that it was named.
            world.kill_master(0)?;
        }
        all.push(submitted(&world, &job).await?);
    }

    for jid in &all {
        jobs::wait(&mut world.cluster.client_of(&[1, 2]), *jid, PATIENCE).await?;
    }

    let last = all.last().context("jobs")?;
    for jid in &all {
        wait_for(&told, &format!("salt/job/{jid}/done")).await?;
    }

    ensure!(watcher.0.try_wait()?.is_none(), "the watcher ended");
    let events = watched(&told)?;
    ensure!(
        events.windows(2).all(|pair| pair[0].0 < pair[1].0),
        "out of order, or twice: {events:?}"
    );
    ensure!(!events.iter().any(|(_, tag)| tag == "salt/gap"), "a gap where none has to be");

    let mut count: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, tag) in &events {
        *count.entry(tag).or_default() += 1;
    }

    for jid in &all {
        for what in ["new", "ret/minion-1", "ret/minion-2", "done"] {
            let tag = format!("salt/job/{jid}/{what}");
            assert_eq!(count.get(tag.as_str()), Some(&1), "{tag}, the last job is {last}");
        }
    }

    // A client that comes later reads the same, from where it likes, at any master that is left.
    let ((revision, position), tag) = events.iter().rev().nth(20).context("many events")?;
    let from = format!("{revision}.{position}");
    let expect: Vec<String> =
        events.iter().rev().take(20).rev().map(|(_, tag)| tag.clone()).collect();
    for number in [1, 2] {
        let again = world.saltern(
            &[number],
            &[
                "event",
                "watch",
                "--from",
                &from,
                "--tag",
                "salt/job/*",
                "--count",
                "20",
                "-o",
                "ndjson",
            ],
        )?;

        let tags: Vec<String> = text(&again)
            .lines()
            .map(|line| {
                Ok(serde_json::from_str::<Value>(line)?["tag"]
                    .as_str()
                    .context("a tag")?
                    .to_owned())
            })
            .collect::<anyhow::Result<_>>()?;
        assert_eq!(tags, expect, "behind {from} ({tag}) at master {}", number + 1);
    }

    let wrong = world.saltern(&[1], &["event", "watch", "--from", "yesterday"])?;
    ensure!(wrong.status.code() == Some(64) && said(&wrong).contains("4711.0"), "{}", said(&wrong));
    Ok(())
}
