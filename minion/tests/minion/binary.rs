//! Tests of the `saltern-minion` program as an operator uses it: error messages, exit codes and
//! `call`.

use serde_json::{Value, json};
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_saltern-minion");
/// A well-formed value for `ca_fingerprint`.
const PIN: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// Returns a command for the program, without any inherited `SALTERN_*` variables.
fn program() -> Command {
    let mut command = Command::new(PROGRAM);
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("SALTERN_"))
    {
        command.env_remove(name);
    }

    command.stdin(Stdio::null());
    command
}

/// Writes `yaml` to a configuration file in `root`, and runs the program with that file and
/// `arguments`.
fn run_with_config(root: &Path, yaml: &str, arguments: &[&str]) -> Output {
    let path = root.join("minion.yaml");
    std::fs::write(&path, yaml).expect("written");
    program().args(arguments).arg("-c").arg(path).output().expect("ran")
}

/// Returns the program's standard error, and asserts that it is exactly one line.
fn error_line(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(text.lines().count(), 1, "one line: {text}");
    text
}

#[test]
fn an_invalid_configuration_exits_with_78_and_one_error_line() {
    let root = tempfile::tempdir().expect("a directory");
    let data = root.path().join("data");
    let valid =
        format!("id: a\nmaster: localhost\nca_fingerprint: {PIN}\ndata_dir: {}\n", data.display());

    // Each configuration has one mistake. The exit code 78 is `EX_CONFIG`.
    for (yaml, expect) in [
        (format!("{valid}outbox: 5\n"), "minion.yaml:5: unknown key `outbox`"),
        (valid.replace("localhost", "'a b'"), "invalid address \"a b\""),
        (valid.replace("master: localhost\n", ""), "no master is configured"),
        (valid.replace("ca_fingerprint", "#"), "ca_fingerprint is not set"),
        (valid.replace(PIN, "abc"), "64 hexadecimal digits"),
        (valid.replace("id: a", "id: a/b"), "invalid minion id \"a/b\""),
        (format!("{valid}log_level: 'a=b=c'\n"), "log_level"),
    ] {
        let output = run_with_config(root.path(), &yaml, &["run"]);
        let text = error_line(&output);
        assert!(text.contains(expect), "{text}");
        assert_eq!(output.status.code(), Some(78), "{text}");
        assert!(!data.exists(), "no trace left of {yaml}");
    }

    let output = program().args(["run", "-c", "/nowhere/minion.yaml"]).output().expect("ran");
    assert!(error_line(&output).contains("/nowhere/minion.yaml"));
    assert_eq!(output.status.code(), Some(78));
}

#[test]
fn a_data_directory_that_cannot_be_used_is_named() {
    let root = tempfile::tempdir().expect("a directory");
    let file = root.path().join("file");
    std::fs::write(&file, "").expect("written");
    let yaml = format!(
        "id: a\nmaster: localhost\nca_fingerprint: {PIN}\ndata_dir: {}/data\n",
        file.display()
    );
    let output = run_with_config(root.path(), &yaml, &["run"]);
    let text = error_line(&output);
    assert!(text.contains("/file") && output.status.code() == Some(78), "{text}");
}

#[test]
fn root_refuses_a_data_directory_that_another_user_can_change() {
    saltern_skip::unless_root();
    let root = tempfile::tempdir().expect("a directory");
    let victim = root.path().join("victim");
    std::fs::write(&victim, "intact").expect("written");

    for (name, owner, mode) in [("owned", 1, 0o700), ("shared", 0, 0o770), ("sticky", 0, 0o1777)] {
        let dir = root.path().join(name);
        std::fs::create_dir(&dir).expect("created");
        symlink(&victim, dir.join("states.lock")).expect("linked");
        chown(&dir, Some(owner), None).expect("given away");
        std::fs::set_permissions(&dir, Permissions::from_mode(mode)).expect("set");
    }
    std::fs::create_dir(root.path().join("owned/below")).expect("created");

    let config = root.path().join("minion.yaml");
    for name in ["owned", "owned/below", "owned/missing", "shared", "sticky"] {
        let data = root.path().join(name);
        let yaml = format!("id: a\nmaster: m\nca_fingerprint: {PIN}\ndata_dir: {data:?}\n");
        std::fs::write(&config, yaml).expect("written");

        for line in ["call --local state.single test.nop a", "fingerprint", "check-config", "run"] {
            let mut command = program();
            command.args(line.split(' ')).env("SALTERN_MINION_CONFIG", &config);
            let output = command.output().expect("ran");

            assert_eq!(output.status.code(), Some(78), "{name}: {line}");
            assert!(error_line(&output).contains("can change"), "{output:?}");
        }
    }
    assert_eq!(std::fs::read_to_string(victim).expect("read"), "intact");
}

#[test]
fn root_creates_a_data_directory_before_another_user_can() {
    saltern_skip::unless_root();
    let root = tempfile::tempdir().expect("a directory");
    std::fs::set_permissions(root.path(), Permissions::from_mode(0o1777)).expect("set");
    let data = root.path().join("data");

    let result = call(&["--data-dir", data.to_str().expect("UTF-8"), "test.ping"]);

    assert_eq!(result, (json!(true), 0));
    assert_eq!(data.metadata().expect("created").mode() & 0o777, 0o700);
}

#[test]
fn a_second_process_on_the_same_directory_is_refused() {
    let root = tempfile::tempdir().expect("a directory");
    let data = root.path().join("data");
    let lock = saltern_minion::dir::lock(&data).expect("free");
    let yaml =
        format!("id: a\nmaster: localhost\nca_fingerprint: {PIN}\ndata_dir: {}\n", data.display());
    let output = run_with_config(root.path(), &yaml, &["run"]);
    let text = error_line(&output);
    let pid = format!("pid {}", std::process::id());
    assert!(text.contains("another minion") && text.contains(&pid), "{text}");
    assert_eq!(output.status.code(), Some(78));
    assert_eq!(std::fs::read_dir(&data).expect("a directory").count(), 1, "only the lock is there");
    drop(lock);
}

#[test]
fn wrong_usage_exits_with_64() {
    for arguments in [&["--nonsense"][..], &["call"], &["frobnicate"]] {
        let output = program().args(arguments).output().expect("ran");
        assert_eq!(output.status.code(), Some(64), "{arguments:?}");
    }
    assert_eq!(program().arg("--version").output().expect("ran").status.code(), Some(0));
}

#[test]
fn the_fingerprint_is_the_same_on_every_run() {
    let root = tempfile::tempdir().expect("a directory");
    let data = root.path().join("data");
    let print = || program().args(["fingerprint", "--data-dir"]).arg(&data).output().expect("ran");
    let first = String::from_utf8(print().stdout).expect("text");
    assert_eq!(first.trim().len(), 64, "{first}");
    assert_eq!(String::from_utf8(print().stdout).expect("text"), first);
}

/// Runs `saltern-minion call` with `arguments`, and returns the function's value and the exit code.
fn call(arguments: &[&str]) -> (Value, i32) {
    let output = program()
        .args(["call", "-o", "json", "--id", "web-1"])
        .args(arguments)
        .output()
        .expect("ran");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let value: Value = serde_json::from_str(&text).unwrap_or_else(|_| panic!("{text} {output:?}"));
    (value["local"].clone(), output.status.code().expect("a code"))
}

#[test]
fn functions_return_values_in_salts_format() {
    // `call` returns the function's value and the program's exit code.
    assert_eq!(call(&["test.ping"]), (json!(true), 0));
    assert_eq!(call(&["test.echo", "hi there"]), (json!("hi there"), 0));
    assert_eq!(call(&["test.arg", "1", "a=b"]), (json!({"args": [1], "kwargs": {"a": "b"}}), 0));
    assert_eq!(call(&["test.echo", "{result: False}"]), (json!({"result": false}), 1));
    assert_eq!(call(&["test.echo", "{result: True, success: 0}"]).1, 1);
    assert_eq!(call(&["test.echo", "{result: True}"]).1, 0);
    assert_eq!(call(&["test.fail"]).1, 1);
    assert_eq!(call(&["test.false"]), (json!(false), 1));
    assert_eq!(call(&["no.such_fn"]), (json!("'no.such_fn' is not available."), 1));
    assert_eq!(call(&["grains.get", "id"]), (json!("web-1"), 0));
    assert_eq!(
        call(&["grains.item", "kernel", "nothing"]).0,
        json!({"kernel": "Linux", "nothing": ""})
    );
    assert_eq!(
        call(&["grains.item", "ipv4/0", "nothing", "default=unset", "delimiter=/"]).0,
        json!({"ipv4/0": call(&["grains.get", "ipv4:0"]).0, "nothing": "unset"})
    );

    // A missing argument produces a usage message.
    let (text, code) = call(&["cmd.run"]);
    assert!(
        code == 1
            && text.to_string().contains("missing required argument cmd")
            && text.to_string().contains("cmd.run(cmd, cwd=None")
    );

    let (load, _) = call(&["status.loadavg"]);
    assert!(load["1-min"].is_number() && load["15-min"].is_number(), "{load}");
    let (memory, _) = call(&["status.meminfo"]);
    assert_eq!(memory["MemTotal"]["unit"], json!("kB"));

    let (disks, _) = call(&["status.diskusage", "/"]);
    assert!(disks["/"]["total"].as_u64() > Some(0), "{disks}");
    let (text, code) = call(&["status.diskusage", "/nowhere"]);
    assert!(code == 1 && text.to_string().contains("cannot read the disk usage of"), "{text}");

    let (up, _) = call(&["status.uptime"]);
    assert!(up["seconds"].as_i64() > Some(0) && up["since_iso"].is_string(), "{up}");

    let (processes, _) = call(&["status.procs"]);
    assert!(
        processes["1"]["cmd"].is_string() && processes["1"]["user"].is_string(),
        "{}",
        processes["1"]
    );

    let (interfaces, _) = call(&["network.interfaces"]);
    assert_eq!(interfaces["lo"]["inet"][0]["address"], json!("127.0.0.1"));
    let (addresses, _) = call(&["network.ip_addrs", "include_loopback=true", "cidr=127.0.0.0/8"]);
    assert_eq!(addresses, json!(["127.0.0.1"]));

    let (names, _) = call(&["sys.list_functions", "test"]);
    assert!(
        names.as_array().is_some_and(
            |names| names.contains(&json!("test.ping")) && !names.contains(&json!("cmd.run"))
        ),
        "{names}"
    );

    assert!(
        call(&["sys.doc", "cmd.run"]).0["cmd.run"]
            .as_str()
            .is_some_and(|doc| doc.contains("cmd.run(cmd"))
    );
}

#[test]
fn cmd_run_honours_its_arguments() {
    assert_eq!(call(&["cmd.run", "echo out; echo err >&2; exit 3"]), (json!("out\nerr"), 1));
    let (all, code) = call(&["cmd.run_all", "echo out; echo err >&2; exit 3"]);
    assert_eq!(
        (&all["stdout"], &all["stderr"], &all["retcode"], code),
        (&json!("out"), &json!("err"), &json!(3), 1)
    );
    assert!(all["pid"].as_u64() > Some(0));
    assert_eq!(call(&["cmd.run", "exit 3", "ignore_retcode=true"]).1, 0);
    assert_eq!(call(&["cmd.run", "pwd", "cwd=/"]).0, json!("/"));
    assert_eq!(call(&["cmd.run", "echo $A-$HOME", "env={A: b}", "clean_env=true"]).0, json!("b-"));
    assert_eq!(call(&["cmd.run", "cat", "stdin=typed"]).0, json!("typed"));
    assert_eq!(call(&["cmd.run", "cat"]).0, json!(""));
    assert_eq!(call(&["cmd.run", "echo $0", "shell=/bin/bash"]).0, json!("/bin/bash"));
    assert_eq!(call(&["cmd.run", "echo 'a  b'", "python_shell=False"]).0, json!("a  b"));
    assert_eq!(call(&["cmd.run_all", "kill -9 $$"]).0["retcode"], json!(-9));

    let (text, code) = call(&["cmd.run", "ls", "cwd=/nowhere"]);
    assert!(code == 1 && text.to_string().contains("/nowhere"), "{text}");
    let (text, code) = call(&["cmd.run", "", "python_shell=False"]);
    assert!(code == 1 && text.to_string().contains("cmd is empty"), "{text}");
}

#[test]
fn commands_and_plugins_of_other_users_cannot_open_the_terminal() {
    saltern_skip::unless_root();
    let root = tempfile::tempdir().expect("a directory");
    let probe = "/bin/sh -c 'true < /dev/tty && echo opened || echo refused; exit 1' 2> /dev/null";
    let config = json!({
        "id": "a",
        "data_dir": root.path().join("data"),
        "statistics_nagios_checks": {"probe": probe},
    });
    let config_file = root.path().join("minion.yaml");
    std::fs::write(&config_file, config.to_string()).expect("written");

    for (arguments, expected) in [
        (r#"cmd.run "$PROBE""#, "opened"),
        (r#"cmd.run "$PROBE" runas=daemon"#, "refused"),
        ("statistics.sample nagios_status", "refused"),
    ] {
        let line = format!("{PROGRAM} call --local -c {} {arguments}", config_file.display());
        let mut on_terminal = Command::new("script");
        on_terminal.args(["-qc", &line, "/dev/null"]).env("SHELL", "/bin/sh").env("PROBE", probe);
        let output = on_terminal.stdin(Stdio::null()).output().expect("ran");

        let text = String::from_utf8_lossy(&output.stdout);
        let results = ["opened", "refused"].into_iter().filter(|word| text.contains(word));
        assert_eq!(Vec::from_iter(results), [expected], "{arguments}: {text}");
    }
}

#[test]
fn cmd_run_uses_the_shell_of_the_minions_environment() {
    let root = tempfile::tempdir().expect("a directory");
    let config = root.path().join("minion.yaml");
    let yaml = format!("id: web-1\ndata_dir: {}/data\n", root.path().display());
    std::fs::write(&config, yaml).expect("written");

    for (variable, expected) in [("/bin/bash", "/bin/bash"), ("", "/bin/sh")] {
        let mut command = program();
        command.env("SHELL", variable).args(["call", "-c"]).arg(&config);

        let output = command.args(["cmd.run", "echo $0"]).output().expect("ran");

        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains(expected), "{variable}: {printed}");
    }
}

/// A timeout of `cmd.run` kills the command's children too, even one that ignores SIGTERM. The
/// output so far is still returned.
#[tokio::test]
async fn a_timeout_kills_the_command_and_its_children() {
    let root = tempfile::tempdir().expect("a directory");
    let pid_file = root.path().join("child");

    // The command starts a child that ignores SIGTERM, and writes the child's PID to a file.
    let command = format!(
        "(trap '' TERM; sleep 600) & echo $! > {}; echo begun; wait; sleep 600",
        pid_file.display()
    );
    let (text, code) = call(&["cmd.run", &command, "timeout=3.5"]);
    let text = text.as_str().expect("a text");
    assert!(
        code == 1 && text.starts_with("begun\n") && text.contains("Timed out after 3.5 seconds"),
        "{text}"
    );

    // Wait until the child is gone or is a zombie.
    let pid = std::fs::read_to_string(&pid_file).expect("written");
    let status = format!("/proc/{}/status", pid.trim());
    let mut gone = false;
    for _ in 0..6000 {
        gone = std::fs::read_to_string(&status).is_ok_and(|status| status.contains("State:\tZ"))
            || !Path::new(&status).exists();
        if gone {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    assert!(gone, "the child {pid} still runs");
}

#[test]
fn long_output_is_truncated_with_a_note() {
    let root = tempfile::tempdir().expect("a directory");
    std::fs::write(root.path().join("minion.yaml"), "output_bytes_max: 2048\nid: a\n")
        .expect("written");

    let output = program()
        .args(["call", "-o", "json", "-c"])
        .arg(root.path().join("minion.yaml"))
        .args(["cmd.run_all", "seq 1 10000"])
        .output()
        .expect("ran");
    let value: Value = serde_json::from_slice(&output.stdout).expect("json");
    let text = value["local"]["stdout"].as_str().expect("a text");
    assert!(text.starts_with("1\n2\n") && text.ends_with("10000"), "{text}");
    assert!(
        text.len() < 2300
            && text.contains(
                "46849 bytes of output omitted because output_bytes_max is 2048 …]\n9797\n"
            ),
        "{text}"
    );
}
