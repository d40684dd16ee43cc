//! Tests how the programs write to the systemd journal and to pipes.

use saltern_fleet::binaries::Binaries;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Returns a command for the program `name`, which runs in `dir` with an empty environment.
fn program(name: &str, dir: &Path) -> Command {
    let built = Binaries::find().expect("cargo build --workspace --bins");
    let mut command = Command::new(built.cli.with_file_name(name));
    command.current_dir(dir).env_clear().env("PATH", super::path_with_sbin()).stdin(Stdio::null());
    command
}

/// Sends the stderr of `command` to a new file at `path`, and names that file in `JOURNAL_STREAM`
/// as systemd does for the journal.
fn connect_to_journal(command: &mut Command, path: &Path) {
    let file = File::create(path).expect("created");
    let metadata = file.metadata().expect("metadata");
    command.env("JOURNAL_STREAM", format!("{}:{}", metadata.dev(), metadata.ino())).stderr(file);
}

/// Writes `minion.yaml` in `dir`, for a minion whose master is unreachable.
fn write_minion_config(dir: &Path) {
    let yaml = format!(
        "id: a\nmaster: 127.0.0.1:1\nca_fingerprint: {}\ndata_dir: {}/minion\n",
        "a".repeat(64),
        dir.display()
    );
    std::fs::write(dir.join("minion.yaml"), yaml).expect("written");
}

#[test]
fn a_fatal_error_has_a_priority_only_if_stderr_is_the_journal() {
    let dir = tempfile::tempdir().expect("a directory");
    let journal = dir.path().join("journal");
    for name in ["saltern-master", "saltern-minion"] {
        let mut command = program(name, dir.path());
        connect_to_journal(command.args(["run", "-c", "missing.yaml"]), &journal);
        command.status().expect("ran");
        let text = std::fs::read_to_string(&journal).expect("readable");
        assert!(text.starts_with(&format!("<3>{name}: ")), "{text}");

        // The variable is still set, but no longer names stderr.
        let output = command.stderr(Stdio::piped()).output().expect("ran");
        assert!(output.stderr.starts_with(name.as_bytes()), "{output:?}");
    }
}

#[tokio::test]
async fn log_lines_have_a_priority_and_no_colour_in_the_journal() {
    let dir = tempfile::tempdir().expect("a directory");
    let journal = dir.path().join("journal");
    write_minion_config(dir.path());
    let mut command = program("saltern-minion", dir.path());
    connect_to_journal(command.args(["run", "-c", "minion.yaml"]), &journal);
    let mut minion = command.spawn().expect("it starts");

    let mut text = String::new();
    for _ in 0..300 {
        text = std::fs::read_to_string(&journal).expect("readable");
        if text.contains(" INFO ") {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    minion.kill().expect("killed");
    minion.wait().expect("it exits");

    let line = text.lines().find(|line| line.contains(" INFO "));
    assert!(line.is_some_and(|line| line.starts_with("<6>")), "{text}");
    assert!(!text.contains('\u{1b}'), "{text}");
}

/// Returns a pipe whose reader has exited, as `head` does.
fn closed_pipe() -> std::io::PipeWriter {
    std::io::pipe().expect("a pipe").1
}

#[test]
fn commands_finish_their_work_if_stdout_is_a_closed_pipe() {
    let dir = tempfile::tempdir().expect("a directory");
    write_minion_config(dir.path());
    let yaml = format!("id: m1\ninterface: 127.0.0.1\ndata_dir: {}/m1\n", dir.path().display());
    std::fs::write(dir.path().join("master.yaml"), yaml).expect("written");
    let passphrase = dir.path().join("passphrase");
    std::fs::write(&passphrase, "correct horse battery\n").expect("written");

    // `check` succeeds only if `init` has created the data directory.
    for (name, arguments) in [
        ("saltern-master", "init -c master.yaml --root-key root.key"),
        ("saltern-master", "check -c master.yaml"),
        ("saltern-minion", "fingerprint -c minion.yaml"),
        ("saltern-minion", "call -c minion.yaml test.ping"),
    ] {
        let mut command = program(name, dir.path());
        command.args(arguments.split(' ')).stdin(File::open(&passphrase).expect("readable"));
        let output = command.stdout(closed_pipe()).output().expect("ran");
        assert!(output.status.success(), "{name} {arguments}: {output:?}");
    }

    // Any other failure to write is an error, because the output is lost.
    let mut command = program("saltern-master", dir.path());
    command.args(["check", "-c", "master.yaml"]).stdout(File::create("/dev/full").expect("opened"));
    let output = command.output().expect("ran");
    assert_eq!(output.status.code(), Some(71), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot write to standard output"));
}

#[test]
fn an_error_keeps_its_exit_code_if_stderr_is_a_closed_pipe() {
    let dir = tempfile::tempdir().expect("a directory");
    for name in ["saltern-master", "saltern-minion"] {
        let mut command = program(name, dir.path());
        command.args(["run", "-c", "missing.yaml"]).stderr(closed_pipe());
        assert_eq!(command.status().expect("ran").code(), Some(78), "{name}");
    }
}
