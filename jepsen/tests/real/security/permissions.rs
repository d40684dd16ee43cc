//! What a limited operator reads, what one minion reads of another, and that revoking and signing
//! out end access.

use crate::cli::api::{saltern, text};
use crate::support::shell::{Shell, judge};
use anyhow::{Context, ensure};
use saltern_jepsen::attack::operators::Speaker;
use saltern_jepsen::attack::rights::between;
use saltern_jepsen::attack::testbed::{Dice, Testbed};
use saltern_jepsen::real::{Wish, World, said};
use saltern_lab::fleet::jobs;
use saltern_wire::JobId;
use saltern_wire::access::proof::{ChannelBinding, EXPORTER_LABEL, TokenProof};
use saltern_wire::api::JobState;
use saltern_wire::job::Progress;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// How long anything may take on a machine that does much else.
const PATIENCE: Duration = Duration::from_secs(120);

/// What stands in a job of the other minion.
const SECRET: &str = "hunter2-of-minion-2";

/// Makes a token with `arguments`.
fn token(world: &World, arguments: &[&str]) -> anyhow::Result<String> {
    let made = world.saltern(&[0], &[&["token", "create"][..], arguments].concat())?;
    ensure!(made.status.success(), "{}", said(&made));
    Ok(text(&made))
}

/// The job that was started, from the last word of what `saltern run --async` says.
fn jid_in(said: &str) -> anyhow::Result<JobId> {
    Ok(said.split_whitespace().last().context("it says something")?.parse()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn targets_bound_what_is_read_and_mine_values_have_readers() -> anyhow::Result<()> {
    let world = World::up(1, 2).await?;
    let root = |arguments: &[&str]| -> anyhow::Result<String> {
        let output = world.saltern(&[0], arguments)?;
        ensure!(output.status.success(), "{arguments:?}: {}", said(&output));
        Ok(text(&output))
    };
    let jid = root(&["run", "minion-2", "test.echo", SECRET, "--async"])?;
    let jid = jid_in(&jid)?.to_string();
    jobs::wait(&mut world.cluster.client(0), jid.parse()?, PATIENCE).await?;

    root(&[
        "run",
        "minion-2",
        "mine.send",
        "api_key",
        SECRET,
        "mine_function=test.echo",
        "allow_tgt=minion-2",
    ])?;

    root(&["run", "minion-2", "mine.send", "open", "for-all-minions", "mine_function=test.echo"])?;

    let operator = ["ci", "--role", "operator", "--function", "test.*", "--target", "minion-1"];
    let viewer = ["eve", "--role", "viewer", "--target", "minion-1"];
    for token in [token(&world, &operator)?, token(&world, &viewer)?] {
        for arguments in [
            &["minion", "list", "-o", "json"][..],
            &["key", "list", "-o", "json"],
            &["job", "list", "-o", "json"],
            &["mine", "get", "*", "api_key", "-o", "json"],
        ] {
            let output = saltern(&world, 0, &token, arguments)?;
            let told = said(&output);
            ensure!(output.status.code().is_some_and(|code| code != 77), "{arguments:?}: {told}");
            ensure!(!told.contains("minion-2") && !told.contains(SECRET), "{arguments:?}: {told}");
        }

        let own = saltern(&world, 0, &token, &["minion", "list", "-o", "json"])?;
        ensure!(text(&own).contains("minion-1"), "{}", said(&own));

        for arguments in [&["job", "show", &jid][..], &["minion", "show", "minion-2"], &["audit"]] {
            let output = saltern(&world, 0, &token, arguments)?;
            let told = said(&output);
            let refused =
                output.status.code() == Some(77) && told.contains("its targets are minion-1");
            ensure!(refused && !told.contains(SECRET), "{arguments:?}: {told}");
        }
    }

    // One minion reads what another lets it read.
    let read =
        |minion: &str, name: &str| root(&["run", minion, "mine.get", "*", name, "-o", "json"]);
    ensure!(read("minion-2", "api_key")?.contains(SECRET), "its own reader does");
    ensure!(!read("minion-1", "api_key")?.contains(SECRET), "no other minion does");
    ensure!(read("minion-1", "open")?.contains("for-all-minions"), "without readers, all do");
    ensure!(root(&["mine", "get", "*", "api_key", "-o", "json"])?.contains(SECRET), "operators do");
    Ok(())
}

/// Sends `head` and `body` to the operators' port as any machine of the network can; the whole
/// answer.
pub async fn ask(world: &World, head: &str, body: &str) -> anyhow::Result<String> {
    let testbed = Testbed::new(&world.cluster.fleet, world.cluster.ca_fingerprint.parse()?);
    Ok(Speaker::new(&testbed)?
        .ask(testbed.targets[0].api, head, body, &mut Dice::new(1, 1))
        .await?
        .1)
}

async fn send(world: &World, head: &str, body: &str) -> anyhow::Result<TlsStream<TcpStream>> {
    let testbed = Testbed::new(&world.cluster.fleet, world.cluster.ca_fingerprint.parse()?);
    Speaker::new(&testbed)?.send(testbed.targets[0].api, head, body, &mut Dice::new(1, 1)).await
}

/// What the master still says until it closes the connection.
async fn rest_of(mut stream: TlsStream<TcpStream>) -> anyhow::Result<String> {
    let mut answer = Vec::new();
    // Some servers end a TLS connection without saying so.
    let _ = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut answer)).await?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

fn status(answer: &str) -> &str {
    answer.split(' ').nth(1).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_revoked_or_signed_out_of_is_over() -> anyhow::Result<()> {
    let mut world = World::up(1, 1).await?;
    let bearer = token(&world, &["ci", "--role", "operator", "--function", "*", "--target", "*"])?;

    let with = |token: &str| format!("GET /metrics HTTP/1.1\r\nAuthorization: Bearer {token}");
    assert_eq!(status(&ask(&world, "GET /metrics HTTP/1.1", "").await?), "401");
    ensure!(
        ask(&world, &with(&bearer), "").await?.contains("# EOF"),
        "any token holder reads them"
    );

    // An operator signs in, a thief copies the cookie, and the owner signs out.
    let signed_in = ask(&world, "POST /ui/login HTTP/1.1", &format!("token={bearer}")).await?;
    assert_eq!(status(&signed_in), "303", "{signed_in}");

    let cookie = format!("Cookie: __Host-saltern={}", between(&signed_in, "__Host-saltern=", ";")?);
    let look = format!("GET /ui/jobs HTTP/1.1\r\n{cookie}");
    let page = ask(&world, &look, "").await?;
    assert_eq!(status(&page), "200");

    let form = between(&page, "action=\"/ui/logout\"", "</form>")?;
    let key = between(between(form, "name=\"form_key\"", ">")?, "value=\"", "\"")?;
    let mut events =
        send(&world, &format!("GET /ui/stream/events HTTP/1.1\r\n{cookie}"), "").await?;
    let mut begun = [0; 12];
    events.read_exact(&mut begun).await?;
    assert_eq!(&begun, b"HTTP/1.1 200");

    let left =
        ask(&world, &format!("POST /ui/logout HTTP/1.1\r\n{cookie}"), &format!("form_key={key}"))
            .await?;
    assert_eq!(status(&left), "303", "{left}");

    rest_of(events).await.context("the stream outlives the session")?;
    let again = ask(&world, &look, "").await?;
    ensure!(
        status(&again) == "303" && again.contains("/ui/login"),
        "the copy still opens the page: {again}"
    );

    // A job waits for a minion that is away; its token is revoked before that comes back.
    world.cluster.fleet.minions[0].process.take().context("it runs")?.kill();

    let mark = world.dir.path().join("ran");
    let order = format!("touch {}", mark.display());
    let queued = saltern(
        &world,
        0,
        &bearer,
        &["run", "minion-1", "cmd.run", &order, "--queue", "1h", "--async"],
    )?;

    ensure!(queued.status.success(), "{}", said(&queued));
    let jid = jid_in(&text(&queued))?;
    let revoked = world.saltern(&[0], &["token", "revoke", "ci"])?;
    ensure!(revoked.status.success(), "{}", said(&revoked));

    world.cluster.fleet.start_minion(0)?;
    world.cluster.wait_for_connected(0, 1).await?;
    jobs::run(&mut world.cluster.client(0), &jobs::for_all("test.ping", &[]), PATIENCE).await?;
    let view = jobs::wait(&mut world.cluster.client(0), jid, PATIENCE).await?;
    assert_eq!(
        (view.summary.state, view.missing[0].state),
        (JobState::Done, Progress::Killed),
        "{view:?}"
    );
    ensure!(!mark.exists(), "the minion ran what a revoked token had asked for");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_runs_a_function_with_the_arguments_that_it_was_given_only() -> anyhow::Result<()> {
    let world = World::up(1, 1).await?;
    let call = "{function: cmd.run, args: ['echo [a-z]+'], kwargs: {timeout: '[0-9]*'}}";
    let bearer = token(
        &world,
        &["ci", "--role", "operator", "--function", "mine.send", "--call", call, "--target", "*"],
    )?;
    let run = |words: &[&str]| {
        saltern(&world, 0, &bearer, &[&["run", "-t", "120", "minion-1"], words].concat())
    };
    judge("allowed", &run(&["cmd.run", "echo hello", "timeout=100"])?, 0, &["hello"])?;

    for words in [
        &["cmd.run", "echo a; id"][..],
        &["cmd.run", "echo a", "shell=/bin/x"],
        &["mine.send", "cmd.run", "id"],
    ] {
        judge(
            "forbidden",
            &run(words)?,
            77,
            &["with these arguments: it may run cmd.run(echo [a-z]+, timeout=[0-9]*)"],
        )?;
    }

    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_deepest_value_and_hidden_letters_come_out_of_every_client_harmlessly()
-> anyhow::Result<()> {
    let world = World::up(1, 1).await?;
    let shell = Shell::of(&world)?;
    let deep = |depth: usize| {
        format!("'{}\"in\\u009b\\u202eside\"{}'", "[".repeat(depth), "]".repeat(depth))
    };
    shell.says(&format!("salt minion-1 test.arg {}", deep(65)), 64, &["nests deeper than 64"])?;
    let jid = shell.start(&format!("minion-1 grains.setval deep {}", deep(64)))?;
    shell.until(&format!("salt-run jobs.exit_success {jid} | grep True"))?;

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
        for format in ["nested", "json", "ndjson", "yaml", "table"] {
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_leaves_as_a_file_and_by_syslog_also_what_was_done_while_that_was_away()
-> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("audit.log").display().to_string();
    let socket = dir.path().join("syslog");
    let master_extra = format!("audit_file: {file}\naudit_syslog: {}\n", socket.display());
    let mut world = World::masters_of(Wish { masters: 1, master_extra, ..Wish::default() }).await?;
    let shell = Shell::of(&world)?;
    for name in ["first", "second"] {
        token(&world, &[name, "--role", "viewer"])?;
        shell.until(&format!("grep 'token.create.*{name}' {file}"))?;
    }

    world.kill_master(0)?;
    shell.run(&format!("mv {file} {file}.1"))?;
    let syslog = tokio::net::UnixDatagram::bind(&socket)?;
    world.start_master(0)?;
    shell.until("saltern config set job_ttl_ms 77777")?;
    shell.until(&format!("grep 77777 {file} && ! grep first {file}"))?;
    let mut heard = String::new();
    let mut bytes = [0; 4096];
    while !heard.contains("77777") {
        let len = tokio::time::timeout(PATIENCE, syslog.recv(&mut bytes)).await??;
        heard += std::str::from_utf8(&bytes[..len])?;
    }

    ensure!(heard.starts_with("<85>saltern-audit: {") && heard.contains("first"), "{heard}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_is_proved_without_a_quorum_and_its_proof_opens_no_other_connection()
-> anyhow::Result<()> {
    let mut world = World::calm(2, 0).await?;
    let bootstrap =
        std::fs::read_to_string(world.cluster.fleet.masters[0].data().join("api.token"))?;
    let made = token(&world, &["eve", "--role", "viewer"])?;
    world.kill_master(1)?;

    for token in [bootstrap.trim(), &made] {
        let listed = saltern(&world, 0, token, &["key", "list"])?;
        ensure!(listed.status.success(), "{}", said(&listed));
        let other = send(&world, "GET /livez HTTP/1.1", "").await?;
        let binding = ChannelBinding(other.get_ref().1.export_keying_material(
            [0; 32],
            EXPORTER_LABEL,
            None,
        )?);
        let replayed =
            format!("GET /v1/keys HTTP/1.1\r\nAuthorization: {}", TokenProof::new(token, &binding));
        assert_eq!(status(&ask(&world, &replayed, "").await?), "401");
    }

    Ok(())
}
