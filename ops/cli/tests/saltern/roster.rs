//! Tests of how `salt-ssh` reads its roster, its Saltfile and Salt's configuration.
//!
//! No test here logs in. In place of `ssh`, a script prints the arguments that it was given.

use crate::shell::CliOutput;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

/// Runs the shell command `line` in a new directory with `files`, each a path and its content. The
/// directory is also the home directory, and its subdirectory `etc` has Salt's configuration.
fn run(files: &[(&str, &str)], line: &str) -> CliOutput {
    let dir = tempfile::tempdir().expect("a directory");
    let common = [("bin/ssh", "#!/bin/sh\necho \"$*\"\n"), ("etc/master", "")];
    for (name, content) in common.iter().chain(files) {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        std::fs::write(&path, content).expect("the file is written");
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o700)).expect("a mode");
    }
    for name in ["bin/saltern", "bin/salt-ssh"] {
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_saltern"), dir.path().join(name))
            .expect("a link");
    }

    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]).current_dir(dir.path()).stdin(Stdio::null()).env_clear();
    command.env("PATH", format!("{}/bin:/usr/bin:/bin", dir.path().display()));
    command.env("HOME", dir.path()).env("SALT_CONFIG_DIR", "etc");
    let output = command.output().expect("the shell starts");
    CliOutput {
        code: output.status.code().expect("it was not killed"),
        out: String::from_utf8(output.stdout).expect("UTF-8"),
        err: String::from_utf8(output.stderr).expect("UTF-8"),
    }
}

#[test]
fn the_strongest_place_decides_each_setting() {
    let master = ("etc/master", "ssh_user: from-master\nssh_port: 2201\n");
    let defaults = ("etc/master.d/a.conf", "roster_defaults: {user: from-defaults}\n");
    let saltfile = ("Saltfile", "salt-ssh: {ssh_user: from-saltfile}\n");
    let roster = ("etc/roster", "web: 192.0.2.1\ndb: {user: from-roster}\n");

    for (files, options, expected) in [
        (&[roster][..], "web", "root"),
        (&[roster, master], "web", "from-master"),
        (&[roster, master, saltfile], "web", "from-saltfile"),
        (&[roster, master, saltfile], "web --user from-flag", "from-flag"),
        (&[roster, master, defaults], "web --user from-flag", "from-defaults"),
        (&[roster, master, defaults], "db --user from-flag", "from-roster"),
        (&[roster, master, defaults], "from-target@db", "from-target"),
    ] {
        let output = run(files, &format!("salt-ssh {options} -r true"));

        assert!(output.code == 0 && output.out.contains(expected), "{options}: {output:?}");
        assert_eq!(output.out.contains("2201"), files.contains(&master), "{output:?}");
    }
}

#[test]
fn the_key_that_salt_has_generated_is_used_unless_another_is_named() {
    let files = [("etc/master", "root_dir: .\n"), ("etc/salt/pki/master/ssh/salt-ssh.rsa", "")];

    assert!(run(&files, "salt-ssh web -r true").out.contains("salt-ssh.rsa"));
    let other = run(&files, "touch other; salt-ssh --priv other web -r true");
    assert!(other.out.contains("other") && !other.out.contains("salt-ssh.rsa"), "{other:?}");
}

#[test]
fn ssh_reads_the_known_hosts_file_of_salts_master() {
    let output = run(&[("etc/master", "known_hosts_file: /a b\n")], "salt-ssh web -r true");

    assert!(output.out.contains("-o UserKnownHostsFile \"/a b\" "), "{output:?}");
}

#[test]
fn the_soft_limit_on_open_files_does_not_limit_the_number_of_logins() {
    let roster = ("etc/roster", "{% for number in range(25) %}\nweb-{{ number }}:\n{% endfor %}");
    let slow_ssh = ("bin/ssh", "#!/bin/sh\nsleep 1\n");

    let output = run(&[roster, slow_ssh], "ulimit -Sn 40; salt-ssh '*' -r true");

    assert_eq!(output.code, 0, "{output:?}");
}

#[test]
fn the_saltfile_sets_output_options_that_the_command_line_does_not() {
    let saltfile = "salt-ssh: {roster_file: hosts, output: json, output_indent: -1, verbose: True}";
    let files = [("Saltfile", saltfile), ("hosts", "web: 192.0.2.1\ndb:\n")];

    run(&files, "salt-ssh -H")
        .assert_code_and_stdout(0, "{\"hosts\": {\"web\": \"192.0.2.1\", \"db\": \"db\"}}\n");
    assert!(run(&files, "salt-ssh -H --out yaml").out.starts_with("hosts:\n"));
    run(&files, "salt-ssh '*' -r true").assert_stderr_contains("Executing true on web, db");
}

#[test]
fn a_node_group_is_a_list_of_ids() {
    let master = ("etc/master", "ssh_list_nodegroups: {list: [a, c], text: 'a,c'}\n");
    let files = [master, ("etc/roster", "a:\nb:\nc:\n")];

    for group in ["list", "text"] {
        run(&files, &format!("salt-ssh -v -N {group} -r true")).assert_stderr_contains("on a, c\n");
    }
}

#[test]
fn a_bad_host_fails_alone() {
    for (line, expected) in [
        ("host: -oProxyCommand=id", "etc/roster:3: invalid host \"-oProxyCommand=id\""),
        ("user: a b", "etc/roster:3: invalid user \"a b\""),
        ("winrm: True", "etc/roster:3: the roster key `winrm` is not supported"),
    ] {
        let roster = format!("good: 192.0.2.1\nbad:\n  {line}\n");
        let files = [("etc/roster", roster.as_str())];

        let both = run(&files, "salt-ssh '*' -r true");
        assert_eq!(both.code, 20, "{both:?}");
        assert!(both.out.contains("192.0.2.1") && both.out.contains(expected), "{both:?}");
        both.assert_stderr_contains("1 of 2 hosts failed: bad");

        run(&files, "salt-ssh bad -r true")
            .assert_code_and_stdout(78, "")
            .assert_stderr_contains(expected);
        assert_eq!(run(&files, "salt-ssh good -r true").code, 0);
    }
}

#[test]
fn an_unknown_roster_key_gives_a_warning() {
    let output = run(&[("etc/roster", "web: {colour: red}")], "salt-ssh web -r true");

    assert_eq!(output.code, 0, "{output:?}");
    output.assert_stderr_contains("the unknown roster key \"colour\" is ignored");
}

#[test]
fn a_setting_that_cannot_be_obeyed_is_refused() {
    for (name, content, expected) in [
        ("Saltfile", "- salt-ssh", "it is not a mapping; write `salt-ssh:` and indent"),
        ("Saltfile", "salt-ssh: {relenv: True}", "salt-ssh does not support the key \"relenv\""),
        ("Saltfile", "salt-ssh: {no_host_keys: True}", "`no_host_keys` is not supported over SSH"),
        ("Saltfile", "salt-ssh: {ssh_max_procs: 0}", "must be a whole number, 1 or more"),
        ("Saltfile", "salt-ssh: {ssh_wipe: maybe}", "`ssh_wipe` must be True or False"),
        ("Saltfile", "salt-ssh: {ssh_port: 0}", "`ssh_port` in Saltfile: invalid port 0"),
        ("etc/master", "roster: range", "is not supported; use flat, sshconfig or scan"),
        ("etc/master", "file_roots: {__env__: [a]}", "list the directories of each environment"),
        ("etc/master", "top_file_merging_strategy: none", "top_file_merging_strategy"),
    ] {
        run(&[(name, content)], "salt-ssh web test.ping")
            .assert_code_and_stdout(78, "")
            .assert_stderr_contains(expected);
    }

    run(&[("Saltfile", "salt-ssh: {output: xml}")], "salt-ssh web test.ping")
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("an output option in the Saltfile is invalid");
}

#[test]
fn a_saltfile_of_another_user_is_read_only_if_it_is_named() {
    // Only root can give a file away.
    saltern_skip::unless_root();
    let files = [("Saltfile", "salt-ssh: {ssh_user: named}")];

    run(&files, "chown 12345 Saltfile && salt-ssh web -r true")
        .assert_code_and_stdout(78, "")
        .assert_stderr_contains("it belongs to another user; if you trust it");
    let named = run(&files, "chown 12345 Saltfile && salt-ssh --saltfile Saltfile web -r true");
    assert!(named.out.contains("named"), "{named:?}");
}

#[test]
fn a_saltfile_in_a_place_of_another_user_is_refused() {
    // Only root can give a file away.
    saltern_skip::unless_root();
    let files = [("project/Saltfile", "salt-ssh: {config_dir: etc}")];

    for (change, expected) in [
        ("chown -h 12345 Saltfile", "the link belongs to another user"),
        ("chown 12345 .", "its directory belongs to another user"),
    ] {
        run(&files, &format!("ln -s project/Saltfile && {change} && salt-ssh web -r true"))
            .assert_code_and_stdout(78, "")
            .assert_stderr_contains(expected);
    }
}

#[test]
fn a_saltfile_that_every_user_can_change_is_refused() {
    let files = [("Saltfile", "salt-ssh: {ssh_user: named}")];

    for (path, expected) in [("Saltfile", "it can be"), (".", "its directory can be")] {
        run(&files, &format!("chmod o+w {path} && salt-ssh web -r true"))
            .assert_code_and_stdout(78, "")
            .assert_stderr_contains(&format!("{expected} changed by every user"));
    }
}

#[test]
fn each_mistake_on_the_command_line_has_its_exit_code() {
    for (line, code, expected) in [
        ("salt-ssh '*' test.ping", 2, "there is no roster in which to look for"),
        ("salt-ssh --roster-file hosts db test.ping", 2, "no host in hosts matches \"db\""),
        ("salt-ssh --roster-file none db test.ping", 66, "cannot read the roster none"),
        ("salt-ssh --file-root none web state.apply", 66, "none: "),
        ("salt-ssh --saltfile none web test.ping", 78, "none: "),
        ("salt-ssh -H", 64, "there is no roster to list; name one with --roster-file"),
        ("salt-ssh -N none test.ping", 64, "`ssh_list_nodegroups` has no list of ids named"),
        ("salt-ssh web uptime", 64, "uptime"),
        ("salt-ssh --sudo web -r id", 64, "--sudo does not apply to --raw"),
        ("salt-ssh --passwd hunter2 web test.ping", 64, "use --askpass"),
        ("setsid -w salt-ssh --askpass web test.ping", 64, "--askpass needs a terminal: "),
        ("saltern ssh run web test.ping -o json --state-output terse", 64, "the text format"),
    ] {
        let output = run(&[("hosts", "web:\n")], line);

        output.assert_code_and_stdout(code, "").assert_stderr_contains(expected);
        assert!(!output.err.contains("hunter2"), "{output:?}");
    }
}

#[test]
fn no_outputter_passes_on_a_control_character() {
    let files =
        [("bin/ssh", "#!/bin/sh\nprintf 'a\\033]0;b\\007\\302\\233c\\r' | tee /dev/stderr")];
    let salt = ["nested", "highstate", "json", "yaml", "txt", "raw", "newline_values_only"];
    let salt = salt.map(|outputter| format!("salt-ssh --out {outputter}"));
    let own = ["text", "json", "yaml", "ndjson", "table"];
    let own = own.map(|format| format!("saltern ssh run -o {format}"));

    for command in salt.iter().chain(&own) {
        let output = run(&files, &format!("{command} web -r true"));

        let has_control = |text: &str| text.chars().any(|c| c.is_control() && c != '\n');
        assert!(output.code == 0 && output.out.contains("]0;b"), "{command}: {output:?}");
        assert!(!has_control(&output.out) && !has_control(&output.err), "{command}: {output:?}");
    }
}

#[test]
fn an_old_ssh_gets_no_login_with_a_passphrase() {
    let files = [
        ("bin/ssh", "#!/bin/sh\n[ \"$1\" = -V ] && echo OpenSSH_8.4p1 >&2 || echo logged in\n"),
        ("etc/roster", "open: {host: a}\nlocked: {host: b, priv_passwd: sesame}"),
    ];

    let open = run(&files, "salt-ssh open -r true 2>&1");
    let locked = run(&files, "salt-ssh locked -r true 2>&1");

    assert!(open.out.contains("logged in"), "{open:?}");
    assert!(locked.out.contains("need OpenSSH 8.5 or newer, but ssh reports"), "{locked:?}");
    assert!(!locked.out.contains("logged in"), "{locked:?}");
}
