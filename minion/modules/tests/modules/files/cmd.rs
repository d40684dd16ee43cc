//! Tests of `cmd.*`, and of the `module.*` and `test.*` states.

use super::sandbox::Sandbox;
use crate::common::context;
use saltern_modules::{Invocation, find_state};
use serde_json::json;

#[tokio::test]
async fn a_list_command_runs_and_a_zero_byte_or_huge_command_gives_an_error() {
    let too_long = json!("x".repeat(4 << 20));
    for (cmd, expected) in [
        (json!(["echo", "a  $b"]), "a  $b"),
        (json!("a\0b"), "cmd contains a NUL byte"),
        (too_long, "Unable to run "),
    ] {
        let call = Invocation {
            function: "cmd.run".into(),
            arguments: vec![cmd],
            ..Invocation::default()
        };
        let output = saltern_modules::run(context(), call).await.value.to_string();
        assert!(output.contains(expected), "{output}");
    }
}

#[tokio::test]
async fn a_call_that_needs_a_state_tree_fails_without_one() {
    let call = Invocation {
        function: "cmd.script".into(),
        arguments: vec![json!("salt://a")],
        ..Invocation::default()
    };
    assert!(
        saltern_modules::run(context(), call)
            .await
            .value
            .to_string()
            .contains("needs a state tree")
    );
}

#[test]
fn cmd_states_honour_dry_runs_watches_and_output_options() {
    // The script `note` appends the variable `A` to the file `log`.
    let host = Sandbox::new("echo 'echo $A >>log' >srv/note; chmod +x srv/note");
    let command = json!({
        "name": "note",
        "cwd": host.real_path(""),
        "env": [{"A": 1}],
        "prepend_path": host.real_path("/srv"),
    });
    let dry_run = true;
    assert!(host.run("cmd.run", &command, dry_run).may_run);

    // `cmd.wait` does nothing on its own, and runs only when a watched state changes. The log gets
    // one line from `cmd.run` and one from the watch.
    host.assert_in_sync("cmd.wait", command.clone());
    let real_run = false;
    host.run("cmd.run", &command, real_run);
    find_state("cmd.wait").expect("the state exists").run_watch(
        &host.host,
        command.as_object().expect("a mapping"),
        real_run,
    );
    assert_eq!(host.sh("cat log"), "1\n1");

    // In a dry run, a stateful command runs its `test_name` command instead.
    let stateful =
        json!({"name": "false", "stateful": [{"test_name": "echo changed=no comment=fine"}]});
    assert_eq!(host.run("cmd.run", &stateful, dry_run).comment, "fine");

    // A real run executes `false`, and fails with any message.
    host.assert_fails("cmd.run", stateful, "");

    // A stateful command with unparsable output fails, and so does a missing working directory.
    host.assert_fails(
        "cmd.run",
        json!({"name": "echo x", "stateful": true}),
        "Failed parsing script output",
    );
    host.assert_fails(
        "cmd.run",
        json!({"name": "true", "cwd": "/no/such"}),
        "Desired working directory",
    );

    // `success_stdout` overrides the exit code, even if the output is hidden.
    let hidden = host.run(
        "cmd.run",
        &json!({"name": "echo ok; false", "success_stdout": "ok", "hide_output": true}),
        real_run,
    );
    assert_eq!((hidden.result, &hidden.changes["stdout"]), (Some(true), &json!("")));
}

#[test]
fn a_script_is_private_to_its_user_and_removed_afterwards() {
    let host = Sandbox::new(r#"echo 'echo $(stat -c %a "$0") "$2"' >srv/s"#);
    let stdout_of = |arguments| host.run("cmd.script", &arguments, false).changes["stdout"].take();
    assert_eq!(
        stdout_of(json!({"name": "salt://s a $((1+1))", "cwd": host.real_path("")})),
        "500 $((1+1))"
    );
    assert_eq!(host.call("cmd.script salt://s 'a $(id)'")["stdout"], "500 $(id)");
    assert_eq!(host.call("cmd.script salt://s 'a $(id)' python_shell=True")["stdout"], "500 $(id)");
    assert_eq!(stdout_of(json!({"name": "salt://s", "args": "a 'b  c'; id"})), "500 b  c;");
    assert_eq!(host.sh("ls -A"), "srv");
}

#[test]
fn a_script_runs_as_another_user() {
    saltern_skip::unless_root();

    let host = Sandbox::new("echo 'id -u' >srv/id");
    let script = json!({"name": "x", "source": "salt://id", "runas": "daemon"});
    assert_eq!(host.run("cmd.script", &script, false).changes["stdout"], "1");
}

#[test]
fn a_number_sign_starts_no_comment_without_a_shell() {
    let host = Sandbox::new(r#"echo 'printf "<%s>" "$@"' >srv/s"#);

    assert_eq!(host.call("cmd.run 'echo #x y' python_shell=False"), "#x y");
    assert_eq!(host.call("cmd.script salt://s 'a #x y'")["stdout"], "<a><#x><y>");
}

#[test]
fn a_script_receives_the_items_of_a_list_from_the_command_line_unchanged() {
    let host = Sandbox::new(r#"echo 'printf "<%s>" "$@"' >srv/s"#);

    assert_eq!(host.call(r#"cmd.script salt://s 'args=["a b", "c"]'"#)["stdout"], "<a b><c>");
}

#[test]
fn a_command_runs_below_another_root() {
    saltern_skip::unless_probe("another root directory", "unshare --mount chroot / true");

    let host =
        Sandbox::new("cp -L --parents /bin/sh $(ldd /bin/sh | grep -o '/[^ ]*') .; touch srv/mark");
    let report = host.run(
        "cmd.run",
        &json!({"name": "echo $PWD/*", "root": host.real_path(""), "cwd": "/srv"}),
        false,
    );
    assert_eq!(report.changes["stdout"], "/srv/mark", "{report:?}");
}

#[test]
fn module_run_accepts_the_old_and_the_new_syntax() {
    let host = Sandbox::new("");
    for state in [
        json!({"name": "file.touch", "m_name": "/f"}),
        json!({"name": "file.append", "path": "/f", "args": ["a"]}),
        json!({
            "name": "x",
            "file.append:1": ["/f", "b"],
            "file.append:2": [{"path": "/f"}, {"args": "c"}],
        }),
    ] {
        host.assert_in_sync("module.wait", state.clone());
        assert!(host.run("module.run", &state, true).may_run);
        assert_eq!(host.run("module.run", &state, false).result, Some(true), "{state}");
    }

    assert_eq!(host.sh("cat f"), "a\nb\nc");
    host.assert_fails("module.run", json!({"name": "x", "cmd.run_all": ["false"]}), "'retcode': 1");
    host.assert_fails("module.run", json!({"name": "no.such"}), "Unavailable function: no.such.");
    host.assert_fails(
        "module.run",
        json!({"name": "file.read"}),
        "'file.read' failed: Passed invalid arguments",
    );
}

#[test]
fn check_pillar_verifies_keys_and_types() {
    let host = Sandbox::new("");
    host.assert_in_sync(
        "test.check_pillar",
        json!({"name": "x", "string": "key", "integer": ["port"]}),
    );
    host.assert_fails(
        "test.check_pillar",
        json!({"name": "x", "listing": "key"}),
        "is not <class 'list'>",
    );
    host.assert_fails("test.check_pillar", json!({"name": "x"}), "no pillar key to check");
}

#[test]
fn another_user_starts_below_a_directory_that_only_root_may_enter() {
    saltern_skip::unless_root();

    let host = Sandbox::new(
        "mkdir -p private/work own; chmod 700 private; echo found >private/work/f
         ln -s ../private/work own/link; chown -h daemon own own/link",
    );
    let run_in = |cwd: &str| {
        let command = json!({"name": "cat f", "cwd": host.real_path(cwd), "runas": "daemon"});
        host.run("cmd.run", &command, false)
    };
    assert_eq!(run_in("/private/work").changes["stdout"], "found");

    // The user's own link must not give the same access.
    assert_eq!(run_in("/own/link").result, Some(false));
}

#[test]
fn the_arguments_of_a_command_shape_its_input_and_output() {
    let host = Sandbox::new("echo 'exit 3' >srv/three; echo 'echo ${0##*.}' >srv/s.ext");

    for (line, expected) in [
        (r"cmd.run cat 'stdin=a\nb'", json!("a\nb")),
        (r"cmd.run cat 'stdin=a\nb' stdin_raw_newlines=True", json!(r"a\nb")),
        (r#"cmd.run 'echo "a "'"#, json!("a")),
        ("cmd.run 'echo a' rstrip=False", json!("a\n")),
        ("cmd.run 'echo a' hide_output=True", json!("")),
        ("cmd.shell 'echo a >&2' redirect_stderr=False", json!("")),
        (r#"cmd.run 'printf "\351"' output_encoding=latin-1"#, json!("é")),
        ("cmd.shell 'echo x$LC_PAPER' reset_system_locale=False clean_env=True", json!("x")),
        ("cmd.retcode 'ls /nonesuch' success_stdout='other, nonesuch'", json!(0)),
        ("cmd.retcode false success_retcodes=2,1", json!(0)),
        ("cmd.shell 'test -t 1 && echo tty; echo no >&2' use_vt=True", json!("tty\n")),
        ("cmd.exec_code sh 'echo $2' args=[a,b]", json!("b")),
        ("cmd.script_retcode salt://three template='' password=unused", json!(3)),
        ("cmd.which_bin [nonesuch,sh]", host.call("cmd.which sh")),
    ] {
        assert_eq!(host.call(line), expected, "{line}");
    }
    assert_eq!(host.call("cmd.script salt://s.ext")["stdout"], "ext");
    assert_eq!(host.call("cmd.exec_code_all sh 'exit 4'")["retcode"], 4);

    // The sandbox renders a template as the list of the variables that it names.
    let rendered = host.call("cmd.run_all x template=jinja python_shell=True");
    assert!(rendered["stderr"].as_str().is_some_and(|error| error.contains("[null]")));

    host.assert_call_fails("cmd.run 'ls /nonesuch' raise_err=True", "nonesuch");
    host.assert_call_fails("cmd.run true cwd=tmp", "either not absolute or does not exist");
    host.assert_call_fails("cmd.run true output_encoding=x", "unsupported output_encoding");
}
