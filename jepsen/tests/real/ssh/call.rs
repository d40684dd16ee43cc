//! Calls without a cluster: files, pillar, grains, and what happens when the link dies.

use super::caller::Caller;
use crate::support::ssh_host;
use anyhow::{Context, ensure};
use saltern_lab::ssh::{SshHost, System};
use saltern_tunnel::GREETING;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Stdio;

/// Starts the host `web1`, and a caller whose roster entry for it has these `changes`.
fn start(changes: Value) -> anyhow::Result<(SshHost, Caller)> {
    let host = ssh_host::start("web1", System::Debian)?;
    let caller = Caller::new(&host.access.roster_with("web1", changes))?;
    Ok((host, caller))
}

/// Runs the function and arguments `words` on `web1`, and returns the value that it returns.
fn value_of(caller: &Caller, words: &str) -> anyhow::Result<Value> {
    let output: Value =
        serde_json::from_str(&caller.run(&format!("salt-ssh --out json web1 {words}"))?)?;
    Ok(output["web1"].clone())
}

/// Waits until the `sh` command `condition` succeeds on `host`.
fn wait_on_host(host: &SshHost, condition: &str) -> anyhow::Result<()> {
    let script = format!("timeout 120 sh -c 'until {condition}; do sleep 0.1; done'");
    host.run(&script).map(drop)
}

/// Counts the streams in `output`, which is all that a host has sent during one login.
fn count_streams(output: &[u8]) -> anyhow::Result<usize> {
    let greeting = output.windows(GREETING.len()).position(|text| text == GREETING.as_bytes());
    let mut frames = &output[greeting.context("there is no greeting")? + GREETING.len()..];

    // A header of yamux has a version, a type, two bytes of flags, the stream and a length. Only
    // type 0 has a body, and stream 0 is the connection itself.
    let mut streams = BTreeSet::new();
    while let Some((header, rest)) = frames.split_first_chunk::<12>() {
        streams.insert(u32::from_be_bytes(header[4..8].try_into()?));
        let length = u32::from_be_bytes(header[8..].try_into()?) as usize;
        frames = if header[1] == 0 { &rest[length..] } else { rest };
    }
    streams.remove(&0);
    Ok(streams.len())
}

#[test]
fn fifty_unchanged_files_take_three_round_trips_after_the_login() -> anyhow::Result<()> {
    let (host, caller) = start(json!({}))?;
    caller.write("pillar/top.sls", "base: {'*': [site]}\n")?;
    caller.write("pillar/site.sls", "count: 50\n")?;
    caller.write("salt/top.sls", "base: {'*': [site]}\n")?;
    caller.write(
        "salt/site.sls",
        "{% for n in range(pillar.count) %}\n\
         /etc/file{{ n }}: {file.managed: [source: 'salt://files/{{ n }}']}\n\
         {% endfor %}\n",
    )?;
    for number in 0..50 {
        caller.write(&format!("salt/files/{number}"), &format!("content {number}"))?;
    }

    // This `ssh` records what the host sends.
    caller.write("bin/ssh", "#!/bin/sh\nPATH=${PATH#*:}\nssh \"$@\" | tee \"$HOME/output\"\n")?;
    caller.run("chmod +x bin/ssh")?;
    let streams_of_run = || {
        caller.run("salt-ssh web1 state.apply")?;
        count_streams(&std::fs::read(caller.path("output"))?)
    };

    let first = streams_of_run()?;
    let second = streams_of_run()?;

    // Each stream is one round trip: the call, the revisions and the pillar. The first run also
    // reads the directories, and then all fifty files at once.
    assert_eq!(host.run("cat /etc/file49")?, "content 49");
    assert_eq!(second, 3);
    assert!((4..=12).contains(&first), "{first}");
    Ok(())
}

#[test]
fn the_warnings_of_a_host_are_shown_on_standard_error() -> anyhow::Result<()> {
    let (_host, caller) = start(json!({}))?;
    let sls = "{% do salt.log.info('sprats') %}{% do salt.log.warning('herring') %}\n\
               nothing: test.nop\n";
    caller.write("salt/loud.sls", sls)?;

    let log = caller.run("salt-ssh web1 state.apply loud 2>&1 > /dev/null")?;

    assert!(log.starts_with("web1: ") && log.ends_with("WARN herring"), "{log}");
    assert_eq!(log.lines().count(), 1, "{log}");
    Ok(())
}

#[test]
fn a_highstate_gets_imports_large_files_and_the_pillar_of_its_host() -> anyhow::Result<()> {
    let changes = json!({"grains": {"role": "web"}, "minion_opts": {"tier": "gold"}});
    let (host, caller) = start(changes)?;
    caller.write("pillar/top.sls", "base:\n  'role:web': [{match: grain}, web]\n  db1: [db]\n")?;
    caller.write("pillar/web.sls", "greeting: hello {{ grains.id }} on {{ grains.kernel }}\n")?;
    caller.write("pillar/db.sls", "greeting: wrong\n")?;
    caller.write("salt/top.sls", "base:\n  web1: [site]\n")?;
    caller.write("salt/lib/map.jinja", "{% set port = 80 %}")?;
    let template = "{% from 'lib/map.jinja' import port %}\
                    {{ pillar.greeting }} {{ port }} {{ salt['config.get']('tier') }}\n";
    caller.write("salt/motd.jinja", template)?;
    let large = "0123456789\n".repeat(100_000);
    caller.write("salt/large", &large)?;
    caller.write(
        "salt/site.sls",
        "/etc/greeting: {file.managed: [source: 'salt://motd.jinja', template: jinja]}\n\
         /etc/large: {file.managed: [source: 'salt://large']}\n",
    )?;

    caller.run("salt-ssh web1 state.apply")?;

    assert_eq!(host.run("cat /etc/greeting")?, "hello web1 on Linux 80 gold");
    ensure!(std::fs::read_to_string(host.path("/etc/large"))? == large, "the large file differs");

    // The host's cache must not hide a change of the same length.
    caller.write("salt/lib/map.jinja", "{% set port = 81 %}")?;
    caller.run("salt-ssh web1 state.apply")?;
    assert_eq!(host.run("cat /etc/greeting")?, "hello web1 on Linux 81 gold");
    Ok(())
}

#[test]
fn a_plan_tells_drift_from_an_intended_change() -> anyhow::Result<()> {
    let (host, caller) = start(json!({}))?;
    caller.write("salt/motd.sls", "/etc/greeting: {file.managed: [contents: hello]}\n")?;
    let cause = || -> anyhow::Result<Value> {
        let plan = value_of(&caller, "state.plan motd")?;
        Ok(plan["file_|-/etc/greeting_|-/etc/greeting_|-managed"]["__cause__"].clone())
    };

    assert_eq!(cause()?, "intended");
    assert!(!host.path("/etc/greeting").exists());

    caller.run("salt-ssh web1 state.apply motd")?;
    host.run("echo edited > /etc/greeting")?;
    assert_eq!(cause()?, "drift");
    Ok(())
}

#[test]
fn grains_last_until_the_host_is_wiped() -> anyhow::Result<()> {
    let (host, caller) = start(json!({}))?;

    caller.run("salt-ssh web1 grains.setval rack r7")?;
    assert_eq!(value_of(&caller, "grains.get rack")?, "r7");

    caller.run("salt-ssh -w web1 test.ping")?;
    assert!(!host.path("/var/lib/saltern/ssh").exists());
    assert_eq!(value_of(&caller, "grains.get rack none-set")?, "none-set");
    Ok(())
}

#[test]
fn functions_that_need_a_cluster_fail_and_say_so() -> anyhow::Result<()> {
    let (_host, caller) = start(json!({}))?;

    for words in [
        "mine.send test.ping",
        "event.send deployed",
        "publish.runner manage.up",
        "cp.push /etc/passwd",
        "schedule.list",
    ] {
        let line = format!("! salt-ssh web1 {words}");
        caller.check_output(&line, 0, &["needs a cluster, and salt-ssh has none"])?;
    }

    let line = "! salt-ssh web1 state.apply motd saltenv=dev";
    caller.check_output(line, 0, &["The state tree has no environment 'dev'"]).map(drop)
}

#[test]
fn an_unsupported_option_that_no_call_needs_gives_only_a_warning() -> anyhow::Result<()> {
    let (_host, caller) = start(json!({"minion_opts": {"engines": [{"logstash": {}}]}}))?;

    caller.check_output("salt-ssh web1 test.ping", 0, &["True", "unsupported key `engines"])?;
    Ok(())
}

#[test]
fn a_call_that_minion_opts_would_give_another_id_is_refused_and_wiped() -> anyhow::Result<()> {
    let (host, caller) = start(json!({"minion_opts": {"id": "db1"}}))?;

    caller.check_output("! salt-ssh -w web1 cmd.run 'touch /ran'", 0, &["minion_opts", "`id`"])?;

    assert!(!host.path("/ran").exists());
    assert!(!host.path("/var/lib/saltern/ssh").exists());
    Ok(())
}

#[test]
fn the_configured_pillar_is_not_served_as_files_even_if_another_is_named() -> anyhow::Result<()> {
    let (_host, caller) = start(json!({}))?;
    caller.write("tree/motd", "hello")?;
    caller.write("tree/pillar/db.sls", "password: herring")?;
    caller.write("etc/master", "pillar_roots: {base: [tree/pillar]}")?;

    let files = value_of(&caller, "--file-root tree --pillar-root pillar cp.list_master")?;

    assert_eq!(files, json!(["motd"]));
    Ok(())
}

#[test]
fn pillar_templates_reach_the_caller_only_with_pillar_host_access() -> anyhow::Result<()> {
    let (_host, caller) = start(json!({}))?;
    caller.write("note", "from the caller")?;
    caller.write("pillar/top.sls", "base: {'*': [note]}\n")?;
    let path = caller.path("note");
    caller.write("pillar/note.sls", &format!("note: {{{{ salt['file.read']({path:?}) }}}}\n"))?;

    let refusal = ["note.sls", "not allowed to access the machine that runs salt-ssh"];
    caller.check_output("! salt-ssh web1 pillar.items", 0, &refusal)?;

    caller.run("echo 'pillar_host_access: true' >> etc/master")?;
    assert_eq!(value_of(&caller, "pillar.get note unmask=True")?, "from the caller");
    Ok(())
}

#[test]
fn a_pillar_that_gpg_has_encrypted_is_decrypted_on_the_caller() -> anyhow::Result<()> {
    let (_host, caller) = start(json!({}))?;
    caller.write("pillar/top.sls", "base: {'*': [secret]}\n")?;
    caller.run(
        "set -e -o pipefail; export GNUPGHOME=$PWD/etc/gpgkeys; mkdir -m 700 $GNUPGHOME
         gpg -q --batch --passphrase '' --quick-gen-key pillar future-default default never
         printf '#!yaml|gpg\\nword: |\\n' > pillar/secret.sls
         printf herring | gpg -q --batch -ea -r pillar | sed 's/^/  /' >> pillar/secret.sls
         echo 'long: |' >> pillar/secret.sls
         printf correct-horse | gpg -q --batch -ea -r pillar | sed 's/^/  /' >> pillar/secret.sls",
    )?;

    let word = value_of(&caller, "pillar.get word");
    let long = value_of(&caller, "pillar.get long");
    caller.write("salt/show.sls", "show: {cmd.run: [name: 'echo {{ pillar.long | trim }}']}")?;
    let applied = caller.run("salt-ssh web1 state.apply show");

    caller.run("GNUPGHOME=$PWD/etc/gpgkeys gpgconf --kill gpg-agent")?;
    assert_eq!(word?.as_str().map(str::trim), Some("herring"));
    assert_eq!(long?.as_str().map(str::trim), Some("correct-horse"));
    let applied = applied?;
    assert!(applied.contains("(secret)") && !applied.contains("correct-horse"), "{applied}");
    Ok(())
}

#[test]
fn a_state_run_holds_the_lock_of_an_installed_agent() -> anyhow::Result<()> {
    let (host, caller) = start(json!({}))?;
    host.run("mkdir -p /var/lib/saltern/minion")?;

    // The state succeeds only if the lock that the agent's runs take is held meanwhile.
    let probe = "! flock --nonblock /var/lib/saltern/minion/states.lock true";
    caller.write("salt/probe.sls", &format!("probe: {{cmd.run: [name: '{probe}']}}\n"))?;

    caller.run("salt-ssh web1 state.apply probe").map(drop)
}

#[test]
fn a_call_whose_link_dies_is_unknown_and_runs_exactly_once() -> anyhow::Result<()> {
    let (host, caller) = start(json!({}))?;
    check_dying_link(&host, &caller)
}

#[test]
fn a_call_on_a_terminal_also_survives_its_link() -> anyhow::Result<()> {
    let (host, caller) = start(json!({"user": "deploy", "sudo": true, "tty": true}))?;
    check_dying_link(&host, &caller)
}

/// Cuts the link during a state run, and checks that the run finishes and is not repeated.
fn check_dying_link(host: &SshHost, caller: &Caller) -> anyhow::Result<()> {
    caller.write(
        "salt/slow.sls",
        "first: {cmd.run: [name: 'echo first >> /runs; until [ -e /go ]; do sleep 0.1; done']}\n\
         second: {cmd.run: [name: 'echo second >> /runs']}\n",
    )?;
    let mut command = caller.command("salt-ssh web1 state.apply slow 2>&1");
    let running = command.stdout(Stdio::piped()).spawn()?;
    let started = wait_on_host(host, "[ -e /runs ]");

    let killed = host.kill_sessions();

    let output = running.wait_with_output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    started?;
    ensure!(killed? > 0 && !output.status.success(), "{printed}");
    assert!(printed.contains("The result is unknown"), "{printed}");

    host.run("touch /go")?;
    wait_on_host(host, "grep -q second /runs")?;
    assert_eq!(host.run("cat /runs")?, "first\nsecond");
    assert_eq!(host.log().matches("Accepted").count(), 1);
    Ok(())
}
