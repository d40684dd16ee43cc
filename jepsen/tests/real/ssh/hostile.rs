//! A host that an attacker controls. Its program is replaced with a relay to the test, which then
//! speaks the protocol to a real `salt-ssh` through a real OpenSSH server.

use super::caller::Caller;
use crate::support::ssh_host;
use anyhow::{Context, bail};
use saltern_jepsen::attack::poison;
use saltern_lab::ssh::{SshHost, System};
use saltern_tunnel::call::{
    ANSWER_BYTES_MAX, Answer, CallReport, LOG_LINES_MAX, PillarQuestion, QUESTION_BYTES_MAX,
    Question, REPORT_BYTES_MAX,
};
use saltern_tunnel::{End, GREETING, START_BYTES_MAX, Start, Stream, Tunnel};
use saltern_wire::fetch::{ObjectName, ObjectReadRequest};
use saltern_wire::files::{Environment, ObjectId, ObjectKind};
use saltern_wire::function::Invocation;
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::target::Target;
use saltern_wire::value::is_hidden;
use serde_json::{Value, json};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

/// The text that the host must never receive.
const SECRET: &str = "kippered";

/// The host `web1` during a call.
struct Attacker {
    tunnel: Tunnel,
    /// The stream on which the call has arrived.
    first: Stream,
    salt_ssh: Child,
    caller: Caller,
    _host: SshHost,
}

impl Attacker {
    /// Takes over a host, and waits for a call from a caller that has `files`. The roster gives the
    /// host the grain `role: web`, and the configuration names the pillar environment `prod` too.
    /// The roster's host `db1` has an honest program.
    async fn start(files: &[(&str, &str)]) -> anyhow::Result<Self> {
        let host = ssh_host::start("web1", System::Debian)?;
        let roster = host.access.roster_with("web1", json!({"grains": {"role": "web"}}));
        let other = host.access.roster_with("db1", json!({"thin_dir": "/var/lib/db1"}));
        let caller = Caller::new(&(roster + &other))?;
        caller.run(r#"echo "  prod: [$PWD/prod]" >> etc/master; mkdir prod"#)?;
        for (name, content) in files {
            caller.write(name, content)?;
        }

        caller.run("salt-ssh web1 test.ping")?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        host.run(&format!(
            "cd /var/lib/saltern/ssh
             printf '%s\\n' '#!/bin/bash' 'exec 3<>/dev/tcp/127.0.0.1/{port}' 'cat <&3 &' \
                 'exec cat >&3' > relay
             chmod 700 relay
             truncate -r saltern-minion-* relay
             mv relay saltern-minion-*"
        ))?;

        let mut command = Command::from(caller.command("exec salt-ssh web1 test.ping 2>&1"));
        let salt_ssh = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let accepted = tokio::time::timeout(Duration::from_secs(120), listener.accept()).await;
        let (reader, mut writer) = accepted??.0.into_split();
        writer.write_all(GREETING.as_bytes()).await?;

        let tunnel = Tunnel::new(reader, writer, End::Host);
        let mut first = tunnel.accept().await?;
        first.receive::<Start>(START_BYTES_MAX).await?;
        Ok(Self { tunnel, first, salt_ssh, caller, _host: host })
    }

    async fn ask(&self, question: Question) -> anyhow::Result<Answer> {
        let mut stream = self.tunnel.open().await?;
        stream.send(&question).await?;
        Ok(stream.receive(ANSWER_BYTES_MAX).await?)
    }

    /// Asks for the pillar with `grains`, and returns the bytes of the answer as text.
    async fn pillar(&self, grains: Value, environment: Option<&str>) -> anyhow::Result<String> {
        let question = PillarQuestion {
            grains: serde_json::from_value(grains)?,
            environment: environment.map(Environment::new).transpose()?,
            ..PillarQuestion::default()
        };
        Ok(text_of(&self.ask(Question::Pillar(question)).await?))
    }

    /// Reports `value` as the result of the call, and does what [`Self::finish`] does.
    async fn report(mut self, value: Value) -> anyhow::Result<(bool, String)> {
        let kind = OutcomeKind::Finished;
        let outcome = Outcome { kind, success: true, retcode: 0, value, duration_ms: 0 };
        self.first.send(&CallReport::Returned(outcome)).await?;
        self.finish().await
    }

    /// Waits for `salt-ssh` to exit. Returns whether it has succeeded, and what it has printed.
    async fn finish(self) -> anyhow::Result<(bool, String)> {
        let output = self.salt_ssh.wait_with_output().await?;
        Ok((output.status.success(), String::from_utf8(output.stdout)?))
    }
}

/// Returns all bytes of `answer` as text, in which the strings of the answer can be found.
fn text_of(answer: &Answer) -> String {
    String::from_utf8_lossy(&saltern_wire::encode(answer)).into_owned()
}

#[tokio::test]
async fn a_hostile_host_gets_only_its_own_pillar() -> anyhow::Result<()> {
    let top = "base:\n  web1: [web]\n  db1: [db]\n  'role:db': [{match: grain}, db]\n  \
               'id:db1': [{match: grain}, db]\n  'labels:tier:db': [{match: grain}, db]\n";
    let web = format!(
        "own: sprats\nrack: {{{{ grains.get('rack', 'r1') }}}}\n\
         {{% if grains.id == 'db1' or opts.id == 'db1' %}}other: {SECRET}{{% endif %}}\n\
         {{% if grains.get('fail') %}}{{{{ raise('{SECRET}') }}}}{{% endif %}}\n"
    );
    let db = format!("other: {SECRET}\n");
    let files = [("pillar/top.sls", top), ("pillar/web.sls", &web), ("pillar/db.sls", &db)];
    let attacker = Attacker::start(&files).await?;

    let forged = json!({"id": "db1", "role": "db", "labels": {"tier": "db"}});
    let pillar = attacker.pillar(forged, None).await?;
    assert!(pillar.contains("sprats") && !pillar.contains(SECRET), "{pillar}");

    let refusal = attacker.pillar(json!({}), Some("prod")).await?;
    assert!(refusal.contains("may not choose the pillar environment"), "{refusal}");

    // Only the operator sees an error that quotes a value.
    let error = attacker.pillar(json!({"fail": true}), None).await?;
    assert!(error.contains("(error 1 of salt-ssh)") && !error.contains(SECRET), "{error}");

    let injected = attacker.pillar(json!({"rack": "r1\ninclude: [db]"}), None).await?;
    assert!(injected.contains("of salt-ssh)") && !injected.contains(SECRET), "{injected}");

    let (_, printed) = attacker.report("(error 1 of salt-ssh)".into()).await?;
    assert!(printed.contains(SECRET), "{printed}");
    Ok(())
}

#[tokio::test]
async fn a_hostile_host_cannot_read_the_files_of_the_caller() -> anyhow::Result<()> {
    let reader = "{% if grains.get('path') %}text: {{ salt['file.read'](grains.path) }}{% endif %}";
    let attacker = Attacker::start(&[
        ("salt/motd", "sprats"),
        ("salt/.git/config", SECRET),
        ("pillar/top.sls", "base: {'*': [reader]}"),
        ("pillar/reader.sls", reader),
        ("pillar/db.sls", SECRET),
        ("key", SECRET),
    ])
    .await?;
    let Answer::Revisions(revisions) = attacker.ask(Question::Revisions).await? else {
        bail!("the caller has sent no revisions");
    };
    let base = *revisions.files.values().next().context("there is no environment")?;
    let read = |revision, path: &str| {
        let objects = vec![ObjectName::Path(path.into())];
        attacker.ask(Question::Read(ObjectReadRequest { revision, objects, offset: 0, length: 99 }))
    };
    assert!(text_of(&read(base, "motd").await?).contains("sprats"));

    let key = attacker.caller.path("key").display().to_string();
    for path in ["../key", "../pillar/db.sls", "motd/../../key", ".git/config", &key] {
        assert!(matches!(read(base, path).await?, Answer::Refused(_)), "{path}");
    }
    let by_id = ObjectId::of(ObjectKind::Blob, SECRET.as_bytes())?;
    assert!(matches!(read(by_id, "").await?, Answer::Refused(_)));

    // A link that replaces a file after the scan is not followed.
    attacker.caller.run("ln -sf ../key salt/motd")?;
    assert!(matches!(read(base, "motd").await?, Answer::Refused(_)));

    let pillar = attacker.pillar(json!({"path": key}), None).await?;
    assert!(pillar.contains("of salt-ssh)") && !pillar.contains(SECRET), "{pillar}");
    attacker.report(true.into()).await.map(drop)
}

#[tokio::test]
async fn a_hostile_host_cannot_make_other_hosts_run_what_it_likes() -> anyhow::Result<()> {
    let nested = "{mine_function: slsutil.renderer, path: 'salt://nested.sls'}";
    let settings = format!("peer: {{web1: ['.*']}}\nmine_functions: {{nested: {nested}}}\n");
    let attacker = Attacker::start(&[
        ("etc/master.d/peer.conf", settings.as_str()),
        ("salt/nested.sls", "a: {{ salt['mine.get']('db1', 'nested') | json }}"),
    ])
    .await?;
    let mine = |target: &str, name: &str| {
        attacker.ask(Question::Mine { target: Target::glob(target), name: name.into() })
    };
    let publish = |target: &str, function: &str| {
        let call = Invocation { function: function.into(), ..Invocation::default() };
        attacker.ask(Question::Publish { target: Target::glob(target), call })
    };
    let is_empty = |answer: Answer| matches!(answer, Answer::Returns(all) if all.is_empty());

    assert!(text_of(&mine("db1", "cmd.run").await?).contains("add cmd.run to `mine_functions`"));
    assert!(is_empty(mine("db1", "nested").await?));
    assert!(text_of(&publish("db1", "publish.publish").await?).contains("cannot publish"));

    // A target outside the roster matches nothing, but each call counts.
    for _ in 1..100 {
        assert!(is_empty(publish("root@127.0.0.1", "test.ping").await?));
    }
    assert!(text_of(&publish("db1", "test.ping").await?).contains("more than 100 calls"));

    let (_, printed) = attacker.report(true.into()).await?;
    assert!(printed.contains("cannot ask further hosts"), "{printed}");
    Ok(())
}

#[tokio::test]
async fn a_hostile_host_does_not_learn_why_another_host_fails() -> anyhow::Result<()> {
    let broken = format!("{{{{ raise('{SECRET}') }}}}");
    let attacker = Attacker::start(&[
        ("etc/master.d/peer.conf", "peer: {web1: ['.*']}"),
        ("pillar/top.sls", "base: {db1: [broken]}"),
        ("pillar/broken.sls", broken.as_str()),
    ])
    .await?;

    let call = Invocation { function: "pillar.items".into(), ..Invocation::default() };
    let answer = attacker.ask(Question::Publish { target: Target::glob("db1"), call }).await?;

    let text = text_of(&answer);
    assert!(text.contains("of salt-ssh)") && !text.contains(SECRET), "{text}");
    attacker.report(true.into()).await.map(drop)
}

#[tokio::test]
async fn the_messages_of_a_hostile_host_are_bounded() -> anyhow::Result<()> {
    let mut attacker = Attacker::start(&[]).await?;

    // The caller drops the stream of a question that is too long, and still serves the next one.
    let grains = json!({"padding": "x".repeat(QUESTION_BYTES_MAX)});
    assert!(attacker.pillar(grains, None).await.is_err());
    assert!(matches!(attacker.ask(Question::Revisions).await?, Answer::Revisions(_)));

    for _ in 0..3 * LOG_LINES_MAX {
        attacker.first.send(&CallReport::Log("noise".into())).await?;
    }
    assert!(attacker.first.send_bytes(&vec![0; REPORT_BYTES_MAX + 1]).await.is_err());

    let (has_succeeded, printed) = attacker.finish().await?;
    assert!(!has_succeeded, "{printed}");
    assert!(printed.contains("The result is unknown"), "{printed}");
    assert!(printed.contains("exceeds the limit"), "{printed}");
    assert_eq!(printed.matches("noise").count(), LOG_LINES_MAX);
    assert_eq!(printed.matches("the rest of this host's log is left out").count(), 1);
    Ok(())
}

#[tokio::test]
async fn the_private_keys_of_a_library_are_ordinary_in_the_data_of_a_host() -> anyhow::Result<()> {
    let echo = "echo: {{ grains.get('a') | json }}";
    let files = [("pillar/top.sls", "base: {'*': [echo]}"), ("pillar/echo.sls", echo)];
    let attacker = Attacker::start(&files).await?;

    for map in poison::maps() {
        let pillar = attacker.pillar(json!({"a": map}), None).await?;
        assert!(pillar.contains("$serde_json::private::"), "{pillar}");
    }

    let (has_succeeded, printed) = attacker.report(json!(poison::maps())).await?;
    assert!(has_succeeded, "{printed}");
    assert!(printed.contains(&poison::nested_text()) && printed.contains(poison::NUMBER_KEY));
    Ok(())
}

#[tokio::test]
async fn the_control_characters_of_a_hostile_host_never_reach_the_terminal() -> anyhow::Result<()> {
    let text = "before\u{1b}]0;title\u{7}\u{1b}[2J\r\u{9b}1m\u{202e}after";

    let returned = Attacker::start(&[]).await?.report(json!({ text: [text] })).await?;
    let mut attacker = Attacker::start(&[]).await?;
    attacker.first.send(&CallReport::Log(text.into())).await?;
    attacker.first.send(&CallReport::NotStarted(text.into())).await?;
    let refused = attacker.finish().await?;

    for (_, printed) in [returned, refused] {
        assert!(printed.contains("before") && printed.contains("after"), "{printed:?}");
        assert!(!printed.replace('\n', "").contains(is_hidden), "{printed:?}");
    }
    Ok(())
}
