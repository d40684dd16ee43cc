//! Ctrl-C, SIGTERM, a terminal that goes away and a reader who has gone: whatever `saltern` is at,
//! it ends at once, in order, and with the code that says so.

use crate::master::{Asked, Master, Reply, Then, answer, refuse};
use crate::waiting::{JID, returned, script};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

/// Longest that anything may take on a machine that does much else.
const PATIENCE: Duration = Duration::from_secs(60);

fn start(program: &Path, server: &str, words: &[&str]) -> Child {
    let mut command = Command::new(program);
    command
        .args(words)
        .env_clear()
        .env("SALTERN_SERVER", server)
        .env("NO_COLOR", "1")
        .stdin(Stdio::null());

    command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("it starts")
}

fn send(child: &Child, signal: Signal) {
    let id = i32::try_from(child.id().expect("it runs")).expect("a process");
    kill_process(Pid::from_raw(id).expect("a process"), signal).expect("it runs");
}

async fn ended(child: Child) -> (Option<i32>, String) {
    let output = tokio::time::timeout(PATIENCE, child.wait_with_output())
        .await
        .expect("it ends")
        .expect("it ran");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// A job of which one minion never returns: both programs print the other's return at once, and
/// name the job as they go.
#[tokio::test]
async fn a_job_that_goes_on_is_named() {
    let dir = tempfile::tempdir().expect("a directory");
    let stream = || Reply::Events(vec![returned("web-a", json!(true), 0)], Then::Silence);
    let master = Master::start(
        dir.path(),
        "m1",
        script(&["web-a", "web-b"], stream, || refuse("busy", "later")),
    );
    let server = format!("unix://{}", master.path.display());
    let salt = dir.path().join("salt");
    let saltern = Path::new(env!("CARGO_BIN_EXE_saltern"));
    std::os::unix::fs::symlink(saltern, &salt).expect("a link");

    let shown = "web-a:\n    True\n";
    for (program, words, look_up) in [
        (saltern, vec!["run", "-t", "600", "*", "test.ping"], format!("saltern job show {JID}")),
        (&salt, vec!["-t", "600", "*", "test.ping"], format!("salt-run jobs.lookup_jid {JID}")),
    ] {
        for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143), (Signal::HUP, 129)] {
            let mut child = start(program, &server, &words);
            let mut out = vec![0; shown.len()];
            let read = child.stdout.as_mut().expect("piped").read_exact(&mut out);
            tokio::time::timeout(PATIENCE, read).await.expect("in time").expect("a return");
            assert_eq!(String::from_utf8_lossy(&out), shown);

            send(&child, signal);
            let (ended, said) = ended(child).await;
            assert!(
                ended == Some(code) && said.contains(&look_up),
                "{words:?} {signal:?}: {ended:?} {said}"
            );
        }
    }
}

/// What is only watched ends as it is meant to.
#[tokio::test]
async fn what_is_watched_ends_well() {
    let dir = tempfile::tempdir().expect("a directory");
    let event = json!({
        "tag": "salt/job/new", "revision": 7, "position": 0, "time": 1_795_392_398_296_430_u64, "data": {},
    });
    let master =
        Master::start(dir.path(), "m1", move |asked| match asked.line.contains("/v1/events") {
            true => Reply::Events(vec![event.clone()], Then::Silence),
            false => answer(json!([])),
        });
    let server = format!("unix://{}", master.path.display());
    let run = dir.path().join("salt-run");
    let saltern = Path::new(env!("CARGO_BIN_EXE_saltern"));
    std::os::unix::fs::symlink(saltern, &run).expect("a link");

    for (program, words) in [
        (saltern, vec!["event", "watch"]),
        (saltern, vec!["key", "list", "-o", "json", "--watch=1h"]),
        (&run, vec!["state.event"]),
    ] {
        for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
            let mut child = start(program, &server, &words);
            let read = child.stdout.as_mut().expect("piped").read_u8();
            tokio::time::timeout(PATIENCE, read)
                .await
                .expect("in time")
                .expect("it shows something");
            send(&child, signal);
            let (ended, said) = ended(child).await;
            assert_eq!((ended, said.as_str()), (Some(0), ""), "{words:?} {signal:?}");
        }
    }
}

/// `nohup` is a wish: the terminal goes, and the program stays until a signal asks it to end.
#[tokio::test]
async fn what_was_told_to_outlive_its_terminal_does() {
    let dir = tempfile::tempdir().expect("a directory");
    let event = json!({
        "tag": "salt/job/new", "revision": 7, "position": 0, "time": 1_795_392_398_296_430_u64, "data": {},
    });
    let events = move |_: &Asked| Reply::Events(vec![event.clone()], Then::Silence);
    let master = Master::start(dir.path(), "m1", events);
    let server = format!("unix://{}", master.path.display());
    let script = "trap '' HUP; exec \"$0\" event watch";
    let mut child =
        start(Path::new("/bin/sh"), &server, &["-c", script, env!("CARGO_BIN_EXE_saltern")]);
    let read = child.stdout.as_mut().expect("piped").read_u8();
    tokio::time::timeout(PATIENCE, read).await.expect("in time").expect("it shows something");
    send(&child, Signal::HUP);
    let stays = tokio::time::timeout(Duration::from_secs(1), child.wait()).await;
    assert!(stays.is_err(), "it ended: {stays:?}");

    send(&child, Signal::TERM);
    assert_eq!(ended(child).await, (Some(0), String::new()));
}

/// An archive that was on its way leaves nothing behind.
#[tokio::test]
async fn half_an_archive_is_taken_away() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = Master::start(dir.path(), "m1", |_| Reply::Events(Vec::new(), Then::Silence));
    let server = format!("unix://{}", master.path.display());
    let file = dir.path().join("saved");
    let part = dir.path().join("saved.part");
    let child = start(
        Path::new(env!("CARGO_BIN_EXE_saltern")),
        &server,
        &["snapshot", "save", &file.display().to_string()],
    );
    let begun = async {
        while !part.exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, begun).await.expect("it begins");
    send(&child, Signal::TERM);
    let (ended, said) = ended(child).await;
    assert!(
        ended == Some(143) && said.contains("interrupted: nothing was kept"),
        "{ended:?} {said}"
    );
    assert!(!part.exists() && !file.exists(), "something is left");
}

/// Stdout is closed: a code of its own, and not a word.
#[tokio::test]
async fn a_reader_who_has_gone_is_no_error_to_talk_about() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = Master::start(dir.path(), "m1", |_| answer(json!([])));
    for words in [
        &["completion", "bash"][..],
        &["key", "list", "-o", "json"],
        &["key", "list", "-o", "json", "--watch"],
    ] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_saltern"));
        command
            .args(words)
            .env_clear()
            .env("SALTERN_SERVER", format!("unix://{}", master.path.display()));

        let child = command
            .stdin(Stdio::null())
            .stdout(writer)
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        assert_eq!(ended(child).await, (Some(141), String::new()), "{words:?}");
    }
}
