//! Fuzz tests for the parsers inside states.
//!
//! No state may panic, whatever the content of the file that it edits or the output of the program
//! that it calls. Every edit must also converge, so that repeating it changes nothing.
//!
//! The minion implements no database protocol itself. It only parses the output of `psql`, `mysql`
//! and `curl`, so the tests fuzz that output.

use crate::common::context;
use crate::files::sandbox::Sandbox;
use crate::system::host;
use saltern_modules::{HostMut, NoTree, find_state};
use saltern_wire::fuzz;
use serde_json::{Value, json};
use std::rc::Rc;

/// Writes `bytes` to `file`, applies each of `states` to it `runs` times, and returns whether all
/// runs succeeded.
///
/// Panics if a state succeeded but a further dry run still finds something to change.
fn apply_edits(host: &Sandbox, file: &str, bytes: &[u8], runs: usize, states: &Value) -> bool {
    std::fs::write(host.real_path(file), bytes).expect("written");
    states.as_object().expect("a mapping").iter().all(|(state, arguments)| {
        let succeeded = (0..runs).all(|_| host.run(state, arguments, false).result == Some(true));
        // Skip inputs with carriage returns. If a line ends in several, each edit removes only one.
        if succeeded && !bytes.contains(&b'\r') {
            let dry_run = host.run(state, arguments, true);
            assert_eq!(dry_run.result, Some(true), "{state}: {dry_run:?}");
        }
        succeeded
    })
}

#[test]
fn fuzz_fstab() {
    let host = host("Debian", "echo 'exit 1' > usr/bin/findmnt; chmod +x usr/bin/*");
    let states = json!({
        "mount.mounted": {
            "name": "/mnt/a b",
            "device": "/dev/b",
            "fstype": "xfs",
            "opts": "ro",
            "mount": false,
        },
        "mount.unmounted": {"name": "/tmp", "persist": true},
    });
    fuzz!("fstab", |bytes: &[u8]| apply_edits(&host, "/etc/fstab", bytes, 1, &states));
}

#[test]
fn fuzz_crontab() {
    let script = r#"echo "[ \$3 = -l ] && exec cat $PWD/tab; exec cat > $PWD/tab" > usr/bin/crontab; chmod +x usr/bin/*"#;
    let host = host("Debian", script);
    let states = json!({"cron.present": {"name": "new", "minute": "random", "identifier": "one"}});

    // The first identifier has no job below it. The edit must not take over the other job.
    let orphaned = "# Lines below here are managed by Salt, do not edit\n\
                    # SALT_CRON_IDENTIFIER:one\n\
                    # SALT_CRON_IDENTIFIER:two\n\
                    @daily other\n";
    assert!(apply_edits(&host, "/tab", orphaned.as_bytes(), 1, &states));

    host.sh("grep -x '@daily other' tab");
    fuzz!("crontab", |bytes: &[u8]| {
        // If several jobs have the same identifier, each run changes only one of them.
        let runs = String::from_utf8_lossy(bytes).matches("SALT_CRON_IDENTIFIER").count().max(1);
        apply_edits(&host, "/tab", bytes, runs, &states)
    });
}

#[test]
fn fuzz_ini() {
    let host = host("Debian", "");
    let states = json!({
        "ini.options_present": {
            "name": "/f",
            "sections": {"top": 2, "main": {"port": 2, "off": "a\nb"}},
        },
        "ini.sections_absent": {"name": "/f", "sections": ["other"]},
    });

    // As in Salt, the first run removes the indentation of options. An indented line that is not an
    // option then becomes the continuation of a value, so the file needs a second run to converge.
    fuzz!("ini", |bytes: &[u8]| apply_edits(&host, "/f", bytes, 2, &states));
}

/// Fuzzes the states that edit system configuration files. The first line of an input is the file's
/// path, and the rest is its content.
#[test]
fn fuzz_settings() {
    let host = host(
        "Debian",
        "mkdir -p etc/ssh etc/apt/sources.list.d .ssh proc/sys/vm; echo 2 > proc/sys/vm/a
        echo ada:x:$(id -u):$(id -g)::/:/bin/sh > etc/passwd",
    );

    // Map each file to the states that edit it, with their arguments.
    let repository = json!({"pkgrepo.absent": {"name": "deb http://example.org/a stable main"}});
    let files = json!({
        "/etc/hosts": {
            "host.present": {"name": "a", "ip": "::2", "clean": true},
            "host.only": {"name": "::1", "hostnames": "c"},
        },
        "/etc/aliases": {"alias.present": {"name": "a", "target": "e"}},
        "/etc/modules": {"kmod.absent": {"name": "dm-crypt", "persist": true}},
        "/etc/sysctl.conf": {"sysctl.present": {"name": "vm.a", "value": 2}},
        "/etc/ssh/ssh_known_hosts": {"ssh_known_hosts.absent": {"name": "a"}},
        "/.ssh/authorized_keys": {
            "ssh_auth.manage": {"name": "a", "user": "ada", "ssh_keys": ["AAAA", "CCCC"]},
        },
        "/etc/apt/sources.list": repository,
        "/etc/apt/sources.list.d/a.sources": repository,
    });

    fuzz!("settings", |bytes: &[u8]| {
        let Some((file, states, content)) = select_by_first_line(&files, bytes) else {
            return false;
        };
        let runs = 1;
        let succeeded = apply_edits(&host, file, content, runs, states);
        host.host.remove(file).expect("removed");
        succeeded
    });
}

/// Uses the first line of the fuzz input `bytes` as a key into the mapping `entries`.
///
/// Returns the key, its value, and the rest of the input. Returns `None` if there is no such key.
fn select_by_first_line<'a>(
    entries: &'a Value,
    bytes: &'a [u8],
) -> Option<(&'a str, &'a Value, &'a [u8])> {
    let mut entries = entries.as_object()?.iter();
    entries.find_map(|(name, entry)| {
        Some((name.as_str(), entry, bytes.strip_prefix(format!("{name}\n").as_bytes())?))
    })
}

/// Creates a sandbox in which tools such as `psql` are stubs. The first call of any stub prints the
/// file `/answers/0`, the second `/answers/1`, and so on.
fn host_with_stub_tools() -> Sandbox {
    host(
        "Debian",
        r#"printf '#!/bin/sh\ncd %s; read n < turn; echo $((n + 1)) > turn; exec cat answers/$n' "$PWD" > answer; chmod +x answer
        for tool in psql mysql curl findmnt iptables iptables-save supervisorctl update-alternatives debconf-get-selections
        do ln answer usr/bin/$tool; done"#,
    )
}

/// Dry-runs the state function `state` in `sandbox`, whose tools (such as `psql`) are stubs. The
/// stubs print the parts of `outputs`, one part per call. Lines of `--` separate the parts.
///
/// Returns whether the state could parse them, meaning that it neither failed nor reported a
/// missing prerequisite.
fn check_with_outputs(sandbox: &Sandbox, state: &str, arguments: &Value, outputs: &[u8]) -> bool {
    let host = HostMut::new(context(), sandbox.real_path(""), Rc::new(NoTree));
    host.remove("/answers").and_then(|()| host.create_dirs("/answers")).expect("emptied");
    std::fs::write(sandbox.real_path("/turn"), "0\n").expect("written");
    for (index, output) in String::from_utf8_lossy(outputs).split("\n--\n").enumerate() {
        std::fs::write(sandbox.real_path(&format!("/answers/{index}")), output).expect("written");
    }

    let report = find_state(state).expect("a state").run(
        &host,
        arguments.as_object().expect("a mapping"),
        true,
    );
    report.result != Some(false) && report.changes["pending"].is_null()
}

/// Builds a fuzz target that feeds tool output to the given `states`, a mapping from state function
/// to arguments. The first line of an input names the state function, and the rest is the output of
/// the tools that its check calls.
fn tool_output_target(states: Value) -> impl FnMut(&[u8]) -> bool {
    let host = host_with_stub_tools();
    move |bytes| {
        select_by_first_line(&states, bytes).is_some_and(|(state, arguments, outputs)| {
            check_with_outputs(&host, state, arguments, outputs)
        })
    }
}

/// Fuzzes the parsers for the output of external tools. The first line of an input names one of
/// these states, and the rest is the output of the tools that the state calls.
#[test]
fn fuzz_answers_of_databases_and_programs() {
    let target = tool_output_target(json!({
        "postgres_user.present": {
            "name": "ada",
            "password": "a",
            "groups": ["b"],
            "login": true,
            "db_host": "db",
        },
        "postgres_database.present": {
            "name": "a",
            "owner": "ada",
            "encoding": "utf-8",
            "db_host": "db",
        },
        "postgres_privileges.present": {
            "name": "ada",
            "object_type": "table",
            "object_name": "ALL",
            "privileges": "all",
            "db_host": "db",
        },
        "mysql_user.present": {"name": "ada", "password": "a"},
        "mysql_grants.present": {
            "name": "a",
            "user": "ada",
            "grant": "all",
            "database": "a.b",
            "revoke_first": true,
        },
        "mount.mounted": {
            "name": "/a",
            "device": "tmpfs",
            "fstype": "tmpfs",
            "opts": "size=1M,mode=0750,noexec",
        },
        "iptables.set_policy": {"name": "a", "chain": "INPUT", "policy": "DROP", "save": "/rules"},
        "supervisord.running": {"name": "pool:", "update": true},
        "alternatives.auto": {"name": "a"},
        "debconf.set": {"name": "a", "data": {"a/b": {"type": "string", "value": "c"}}},
    }));
    fuzz!("answers", target);
}

#[test]
fn fuzz_answers_of_docker() {
    let target = tool_output_target(json!({
        "docker_container.running": {
            "name": "web",
            "image": "base",
            "env": "A=1",
            "networks": [{"bridge": {"aliases": "a"}}],
        },
        "docker_network.present": {"name": "back", "subnet": "10.9.0.0/24", "containers": ["web"]},
    }));
    fuzz!("docker", target);
}

/// Fuzzes the parsers for values inside state arguments, such as ports, sizes, limits, firewall
/// rules and grants. The first line of an input names the state function, and the rest is its
/// arguments as JSON.
#[test]
fn fuzz_arguments() {
    let host = host_with_stub_tools();

    // Map each state function to the output that the stub tools print for it.
    let states = json!({
        "docker_container.running": "404\n--\n404",
        "docker_network.present": "404",
        "iptables.append": "",
        "mysql_grants.absent": "",
    });
    fuzz!("arguments", |bytes: &[u8]| {
        let Some((state, tool_outputs, arguments)) = select_by_first_line(&states, bytes) else {
            return false;
        };
        let Ok(arguments @ Value::Object(_)) = serde_json::from_slice(arguments) else {
            return false;
        };
        check_with_outputs(
            &host,
            state,
            &arguments,
            tool_outputs.as_str().expect("a text").as_bytes(),
        )
    });
}
