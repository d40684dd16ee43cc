//! What a small operator reads, what one minion reads of another, and that what was revoked or signed out of is over.

use crate::api::{saltern, text};
use anyhow::{Context, ensure};
use saltern_jepsen::real::{World, said};
use saltern_ops::client::tls::{Trust, client};
use saltern_ops::fleet::jobs;
use saltern_wire::JobId;
use saltern_wire::api::JobState;
use saltern_wire::crypto::token::{ChannelBinding, EXPORTER_LABEL, TokenProof};
use saltern_wire::job::Progress;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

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
    root(&["run", "minion-2", "mine.send", "api_key", SECRET, "mine_function=test.echo", "allow_tgt=minion-2"])?;
    root(&["run", "minion-2", "mine.send", "open", "for-everybody", "mine_function=test.echo"])?;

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
            let refused = output.status.code() == Some(77) && told.contains("its targets are minion-1");
            ensure!(refused && !told.contains(SECRET), "{arguments:?}: {told}");
        }
    }

    // One minion reads what another lets it read.
    let read = |minion: &str, name: &str| root(&["run", minion, "mine.get", "*", name, "-o", "json"]);
    ensure!(read("minion-2", "api_key")?.contains(SECRET), "its own reader does");
    ensure!(!read("minion-1", "api_key")?.contains(SECRET), "nobody else does");
    ensure!(read("minion-1", "open")?.contains("for-everybody"), "without readers, all do");
    ensure!(root(&["mine", "get", "*", "api_key", "-o", "json"])?.contains(SECRET), "operators do");
    Ok(())
}

/// Sends `head` and `body` to the operators' port as any machine of the network can; the whole answer.
async fn ask(world: &World, head: &str, body: &str) -> anyhow::Result<String> {
    rest_of(send(world, head, body).await?).await
}

async fn send(world: &World, head: &str, body: &str) -> anyhow::Result<TlsStream<TcpStream>> {
    let fleet = &world.cluster.fleet;
    let address = fleet.masters[0].address;
    let config = client(&Trust::Fingerprint(world.cluster.ca_fingerprint.parse()?))?;
    let stream = TcpStream::connect((address, fleet.ports().api)).await?;
    let connector = TlsConnector::from(Arc::<ClientConfig>::new(config));
    let mut stream = connector.connect(ServerName::IpAddress(address.into()), stream).await?;
    let own =
        format!("Host: master\r\nOrigin: https://master\r\nConnection: close\r\nContent-Length: {}\r\n", body.len());
    stream.write_all(format!("{head}\r\n{own}\r\n{body}").as_bytes()).await?;
    Ok(stream)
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

/// What stands in `text` between these two.
fn between<'a>(text: &'a str, before: &str, after: &str) -> anyhow::Result<&'a str> {
    let (_, rest) = text.split_once(before).with_context(|| format!("no {before} in {text}"))?;
    Ok(rest.split_once(after).context("it does not end")?.0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_revoked_or_signed_out_of_is_over() -> anyhow::Result<()> {
    let mut world = World::up(1, 1).await?;
    let bearer = token(&world, &["ci", "--role", "operator", "--function", "*", "--target", "*"])?;

    let with = |token: &str| format!("GET /metrics HTTP/1.1\r\nAuthorization: Bearer {token}");
    assert_eq!(status(&ask(&world, "GET /metrics HTTP/1.1", "").await?), "401");
    ensure!(ask(&world, &with(&bearer), "").await?.contains("# EOF"), "whoever has a token reads them");

    // Somebody signs in, a thief copies the cookie, and the owner signs out.
    let signed_in = ask(&world, "POST /ui/login HTTP/1.1", &format!("token={bearer}")).await?;
    assert_eq!(status(&signed_in), "303", "{signed_in}");
    let cookie = format!("Cookie: __Host-saltern={}", between(&signed_in, "__Host-saltern=", ";")?);
    let look = format!("GET /ui/jobs HTTP/1.1\r\n{cookie}");
    let page = ask(&world, &look, "").await?;
    assert_eq!(status(&page), "200");
    let form = between(&page, "action=\"/ui/logout\"", "</form>")?;
    let key = between(between(form, "name=\"form_key\"", ">")?, "value=\"", "\"")?;
    let mut events = send(&world, &format!("GET /ui/stream/events HTTP/1.1\r\n{cookie}"), "").await?;
    let mut begun = [0; 12];
    events.read_exact(&mut begun).await?;
    assert_eq!(&begun, b"HTTP/1.1 200");
    let left = ask(&world, &format!("POST /ui/logout HTTP/1.1\r\n{cookie}"), &format!("form_key={key}")).await?;
    assert_eq!(status(&left), "303", "{left}");
    rest_of(events).await.context("the stream outlives the session")?;
    let again = ask(&world, &look, "").await?;
    ensure!(status(&again) == "303" && again.contains("/ui/login"), "the copy still opens the page: {again}");

    // A job waits for a minion that is away; its token is revoked before that comes back.
    world.cluster.fleet.minions[0].process.take().context("it runs")?.kill();
    let mark = world.folder.path().join("ran");
    let order = format!("touch {}", mark.display());
    let queued = saltern(&world, 0, &bearer, &["run", "minion-1", "cmd.run", &order, "--queue", "1h", "--async"])?;
    ensure!(queued.status.success(), "{}", said(&queued));
    let jid = jid_in(&text(&queued))?;
    let revoked = world.saltern(&[0], &["token", "revoke", "ci"])?;
    ensure!(revoked.status.success(), "{}", said(&revoked));
    world.cluster.fleet.start_minion(0)?;
    world.cluster.wait_for_connected(0, 1).await?;
    jobs::run(&mut world.cluster.client(0), &jobs::for_all("test.ping", &[]), PATIENCE).await?;
    let view = jobs::wait(&mut world.cluster.client(0), jid, PATIENCE).await?;
    assert_eq!((view.summary.state, view.missing[0].state), (JobState::Done, Progress::Killed), "{view:?}");
    ensure!(!mark.exists(), "the minion ran what a revoked token had asked for");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_is_proved_without_a_quorum_and_its_proof_opens_no_other_connection() -> anyhow::Result<()> {
    let mut world = World::up(2, 0).await?;
    let bootstrap = std::fs::read_to_string(world.cluster.fleet.masters[0].data().join("api.token"))?;
    let made = token(&world, &["eve", "--role", "viewer"])?;
    world.kill_master(1)?;
    for token in [bootstrap.trim(), &made] {
        let listed = saltern(&world, 0, token, &["key", "list"])?;
        ensure!(listed.status.success(), "{}", said(&listed));
        let other = send(&world, "GET /livez HTTP/1.1", "").await?;
        let binding = ChannelBinding(other.get_ref().1.export_keying_material([0; 32], EXPORTER_LABEL, None)?);
        let replayed = format!("GET /v1/keys HTTP/1.1\r\nAuthorization: {}", TokenProof::new(token, &binding));
        assert_eq!(status(&ask(&world, &replayed, "").await?), "401");
    }
    Ok(())
}
