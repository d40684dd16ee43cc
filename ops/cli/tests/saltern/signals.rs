//! Tests how `saltern` reacts to Ctrl-C, SIGTERM, a closed terminal (SIGHUP) and a closed stdout.
//! In each case it must stop promptly, clean up, and exit with the matching code.

use crate::fake_master::{
    FakeMaster, RecordedRequest, Reply, StreamEnding, error_reply, ok_reply, settings_reply,
};
use crate::waiting::{JID, job_handler, return_event};
use rustix::process::{Pid, Signal, kill_process};
use saltern_api_types::endpoints::{Endpoint, ListSettings, StreamEvents};
use serde_json::json;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

/// The timeout for any step of these tests. It is generous because the machine may be busy.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts `program` against the master at `server`, with a clean environment and piped output.
fn start(program: &Path, server: &str, arguments: &[&str]) -> Child {
    let mut command = Command::new(program);
    command
        .args(arguments)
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

fn send_signal(child: &Child, signal: Signal) {
    let id = i32::try_from(child.id().expect("it runs")).expect("a process");
    kill_process(Pid::from_raw(id).expect("a process"), signal).expect("it runs");
}

/// Waits for `child` to exit. Returns its exit code (`None` if a signal killed it) and its stderr.
async fn wait_for_exit(child: Child) -> (Option<i32>, String) {
    let output = tokio::time::timeout(STEP_TIMEOUT, child.wait_with_output())
        .await
        .expect("it ends")
        .expect("it ran");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Interrupts `saltern run` and `salt` while one of two minions has not returned. Both programs
/// must have printed the other minion's return already, and must show how to look up the job later.
#[tokio::test]
async fn interrupted_run_prints_how_to_look_up_the_job() {
    let dir = tempfile::tempdir().expect("a directory");
    let stream =
        || Reply::Events(vec![return_event("web-a", json!(true), 0)], StreamEnding::Silence);
    let master = FakeMaster::start(
        dir.path(),
        "m1",
        job_handler(&["web-a", "web-b"], stream, || error_reply("busy", "later")),
    );
    let server = format!("unix://{}", master.path.display());
    let salt = dir.path().join("salt");
    let saltern = Path::new(env!("CARGO_BIN_EXE_saltern"));
    std::os::unix::fs::symlink(saltern, &salt).expect("a link");

    let first_return = "web-a:\n    True\n";
    for (program, arguments, lookup_hint) in [
        (saltern, vec!["run", "-t", "600", "*", "test.ping"], format!("saltern job show {JID}")),
        (&salt, vec!["-t", "600", "*", "test.ping"], format!("salt-run jobs.lookup_jid {JID}")),
    ] {
        for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143), (Signal::HUP, 129)] {
            // Wait until the first return has been printed.
            let mut child = start(program, &server, &arguments);
            let mut out = vec![0; first_return.len()];
            let read = child.stdout.as_mut().expect("piped").read_exact(&mut out);
            tokio::time::timeout(STEP_TIMEOUT, read).await.expect("in time").expect("a return");
            assert_eq!(String::from_utf8_lossy(&out), first_return);

            // The exit code is 128 plus the number of the signal.
            send_signal(&child, signal);
            let (exit_code, stderr) = wait_for_exit(child).await;
            assert!(
                exit_code == Some(code) && stderr.contains(&lookup_hint),
                "{arguments:?} {signal:?}: {exit_code:?} {stderr}"
            );
        }
    }
}

/// A signal is the normal way to stop a command that watches, so the command exits with 0 and
/// prints no error.
#[tokio::test]
async fn watch_commands_exit_with_0_on_a_signal() {
    let dir = tempfile::tempdir().expect("a directory");
    let event = json!({
        "tag": "salt/job/new", "log_index": 7, "position": 0,
        "time": 1_795_392_398_296_430_u64, "data": {},
    });
    let master = FakeMaster::start(dir.path(), "m1", move |request| {
        match request.line.contains(StreamEvents::PATH) {
            true => Reply::Events(vec![event.clone()], StreamEnding::Silence),
            false if request.line.contains(ListSettings::PATH) => settings_reply(),
            false => ok_reply(json!([])),
        }
    });
    let server = format!("unix://{}", master.path.display());
    let salt_run = dir.path().join("salt-run");
    let saltern = Path::new(env!("CARGO_BIN_EXE_saltern"));
    std::os::unix::fs::symlink(saltern, &salt_run).expect("a link");

    for (program, arguments) in [
        (saltern, vec!["event", "follow"]),
        (saltern, vec!["key", "list", "-o", "json", "--watch=1h"]),
        (&salt_run, vec!["state.event"]),
    ] {
        for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
            // Send the signal only after the first byte of output shows that the command is
            // running.
            let mut child = start(program, &server, &arguments);
            let read = child.stdout.as_mut().expect("piped").read_u8();
            tokio::time::timeout(STEP_TIMEOUT, read)
                .await
                .expect("in time")
                .expect("it shows something");
            send_signal(&child, signal);

            let (exit_code, stderr) = wait_for_exit(child).await;
            assert_eq!((exit_code, stderr.as_str()), (Some(0), ""), "{arguments:?} {signal:?}");
        }
    }
}

/// If `saltern` is started with SIGHUP ignored, as under `nohup`, it keeps running when the
/// terminal closes. SIGTERM still stops it.
#[tokio::test]
async fn sighup_stays_ignored_under_nohup() {
    let dir = tempfile::tempdir().expect("a directory");
    let event = json!({
        "tag": "salt/job/new", "log_index": 7, "position": 0,
        "time": 1_795_392_398_296_430_u64, "data": {},
    });
    let events =
        move |_: &RecordedRequest| Reply::Events(vec![event.clone()], StreamEnding::Silence);
    let master = FakeMaster::start(dir.path(), "m1", events);
    let server = format!("unix://{}", master.path.display());

    let script = "trap '' HUP; exec \"$0\" event follow";
    let mut child =
        start(Path::new("/bin/sh"), &server, &["-c", script, env!("CARGO_BIN_EXE_saltern")]);
    let read = child.stdout.as_mut().expect("piped").read_u8();
    tokio::time::timeout(STEP_TIMEOUT, read).await.expect("in time").expect("it shows something");

    send_signal(&child, Signal::HUP);
    let exit = tokio::time::timeout(Duration::from_secs(1), child.wait()).await;
    assert!(exit.is_err(), "saltern exited on SIGHUP: {exit:?}");

    send_signal(&child, Signal::TERM);
    assert_eq!(wait_for_exit(child).await, (Some(0), String::new()));
}

/// Interrupting `backup save` during the download leaves neither the backup nor its `.part` file.
#[tokio::test]
async fn interrupted_snapshot_save_removes_the_partial_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let master =
        FakeMaster::start(dir.path(), "m1", |_| Reply::Events(Vec::new(), StreamEnding::Silence));
    let server = format!("unix://{}", master.path.display());
    let file = dir.path().join("saved");
    let part = dir.path().join("saved.part");
    let child = start(
        Path::new(env!("CARGO_BIN_EXE_saltern")),
        &server,
        &["backup", "save", &file.display().to_string()],
    );

    let download_started = async {
        while !part.exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(STEP_TIMEOUT, download_started).await.expect("it begins");
    send_signal(&child, Signal::TERM);

    let (exit_code, stderr) = wait_for_exit(child).await;
    assert!(
        exit_code == Some(143) && stderr.contains("interrupted by a signal; no file was saved"),
        "{exit_code:?} {stderr}"
    );
    assert!(!part.exists() && !file.exists(), "a partial backup was left behind");
}

/// If the reader of its stdout is gone, `saltern` exits with 141 (as for SIGPIPE) and prints no
/// error.
#[tokio::test]
async fn closed_stdout_exits_silently_with_141() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = FakeMaster::start(dir.path(), "m1", |_| ok_reply(json!([])));
    for arguments in [
        &["generate", "completion", "bash"][..],
        &["key", "list", "-o", "json"],
        &["key", "list", "-o", "json", "--watch"],
    ] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_saltern"));
        command
            .args(arguments)
            .env_clear()
            .env("SALTERN_SERVER", format!("unix://{}", master.path.display()));

        let child = command
            .stdin(Stdio::null())
            .stdout(writer)
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        assert_eq!(wait_for_exit(child).await, (Some(141), String::new()), "{arguments:?}");
    }
}

/// `salt-key` prints a message before and after each change, to stdout or, with JSON output, to
/// stderr. It must change every key even if no process reads these messages.
#[tokio::test]
async fn salt_key_changes_every_key_even_if_its_output_is_closed() {
    let dir = tempfile::tempdir().expect("a directory");
    let key = |minion: &str| {
        json!({
            "minion": minion, "state": "accepted", "fingerprint": "ab".repeat(32), "submitted": 5,
        })
    };

    for format in ["nested", "json"] {
        let master = FakeMaster::start(dir.path(), format, move |request| {
            if request.line.starts_with("GET") {
                ok_reply(json!([key("web-a"), key("web-b")]))
            } else {
                ok_reply(json!({"changed": [key("web-a")]}))
            }
        });
        let closed_pipe = || std::io::pipe().expect("a pipe").1;
        let child = Command::new(env!("CARGO_BIN_EXE_saltern"))
            .arg0("salt-key")
            .args(["-d", "web-*", "-y", "--out", format])
            .env_clear()
            .env("SALTERN_SERVER", format!("unix://{}", master.path.display()))
            .stdout(closed_pipe())
            .stderr(closed_pipe())
            .spawn()
            .expect("it starts");
        wait_for_exit(child).await;

        let requests = master.requests();
        let deletions = requests.iter().filter(|request| request.line.starts_with("POST")).count();
        assert_eq!(deletions, 2, "{format}");
    }
}
