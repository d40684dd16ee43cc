//! Whatever stands in a file that states edit, and whatever a server or a program answers, nothing
//! panics; and an edit comes to rest.
//!
//! The minion speaks no protocol of a database itself: it reads what `psql`, `mysql` and `curl`
//! print.

use crate::common::context;
use crate::files::sandbox::Sandbox;
use crate::system::host;
use saltern_modules::{HostMut, NoTree, find_state};
use saltern_wire::fuzz;
use serde_json::{Value, json};
use std::rc::Rc;

/// Applies each state to a file with `bytes`, and says whether all succeeded. After `runs` runs one
/// has nothing more to do.
fn edit(host: &Sandbox, file: &str, bytes: &[u8], runs: usize, states: &Value) -> bool {
    std::fs::write(host.real(file), bytes).expect("written");
    states.as_object().expect("a mapping").iter().all(|(state, arguments)| {
        let succeeded = (0..runs).all(|_| host.run(state, arguments, false).result == Some(true));
        // Of several carriage returns at the end of a line, each edit takes one.
        if succeeded && !bytes.contains(&b'\r') {
            let again = host.run(state, arguments, true);
            assert_eq!(again.result, Some(true), "{state}: {again:?}");
        }
        succeeded
    })
}

#[test]
fn fuzz_fstab() {
    let host = host("Debian", "echo 'exit 1' > usr/bin/findmnt; chmod +x usr/bin/*");
    let states = json!({
        "mount.mounted": {"name": "/mnt/a b", "device": "/dev/b", "fstype": "xfs", "opts": "ro", "mount": false},
        "mount.unmounted": {"name": "/tmp", "persist": true},
    });
    fuzz!("fstab", |bytes: &[u8]| edit(&host, "/etc/fstab", bytes, 1, &states));
}

#[test]
fn fuzz_crontab() {
    let script = r#"echo "[ \$3 = -l ] && exec cat $PWD/tab; exec cat > $PWD/tab" > usr/bin/crontab; chmod +x usr/bin/*"#;
    let host = host("Debian", script);
    let states = json!({"cron.present": {"name": "new", "minute": "random", "identifier": "one"}});
    let orphaned = "# Lines below here are managed by Salt, do not edit\n\
                    # SALT_CRON_IDENTIFIER:one\n\
                    # SALT_CRON_IDENTIFIER:two\n\
                    @daily other\n";
    assert!(edit(&host, "/tab", orphaned.as_bytes(), 1, &states));

    host.sh("grep -x '@daily other' tab");
    fuzz!("crontab", |bytes: &[u8]| {
        // Of several jobs with the same identifier, each run changes one.
        let runs = String::from_utf8_lossy(bytes).matches("SALT_CRON_IDENTIFIER").count().max(1);
        edit(&host, "/tab", bytes, runs, &states)
    });
}

#[test]
fn fuzz_ini() {
    let host = host("Debian", "");
    let states = json!({
        "ini.options_present": {"name": "/f", "sections": {"top": 2, "main": {"port": 2, "off": "a\nb"}}},
        "ini.sections_absent": {"name": "/f", "sections": ["other"]},
    });

    // Options lose their indentation, as in Salt. An indented line that is no option then continues
    // a value, until the second run.
    fuzz!("ini", |bytes: &[u8]| edit(&host, "/f", bytes, 2, &states));
}

/// An input is the name of a file, and from the second line on its content.
#[test]
fn fuzz_settings() {
    let host = host(
        "Debian",
        "mkdir -p etc/ssh etc/apt/sources.list.d .ssh proc/sys/vm; echo 2 > proc/sys/vm/a
        echo ada:x:$(id -u):$(id -g)::/:/bin/sh > etc/passwd",
    );

    let repository = json!({"pkgrepo.absent": {"name": "deb http://example.org/a stable main"}});
    let files = json!({
        "/etc/hosts": {"host.present": {"name": "a", "ip": "::2", "clean": true}, "host.only": {"name": "::1", "hostnames": "c"}},
        "/etc/aliases": {"alias.present": {"name": "a", "target": "e"}},
        "/etc/modules": {"kmod.absent": {"name": "dm-crypt", "persist": true}},
        "/etc/sysctl.conf": {"sysctl.present": {"name": "vm.a", "value": 2}},
        "/etc/ssh/ssh_known_hosts": {"ssh_known_hosts.absent": {"name": "a"}},
        "/.ssh/authorized_keys": {"ssh_auth.manage": {"name": "a", "user": "ada", "ssh_keys": ["AAAA", "CCCC"]}},
        "/etc/apt/sources.list": repository, "/etc/apt/sources.list.d/a.sources": repository,
    });

    fuzz!("settings", |bytes: &[u8]| {
        let Some((file, states, content)) = choose(&files, bytes) else { return false };
        let succeeded = edit(&host, file, content, 1, states);
        host.host.remove(file).expect("removed");
        succeeded
    });
}

/// The entry that the first line names, and the other lines.
fn choose<'a>(entries: &'a Value, bytes: &'a [u8]) -> Option<(&'a str, &'a Value, &'a [u8])> {
    let mut entries = entries.as_object()?.iter();
    entries.find_map(|(name, entry)| {
        Some((name.as_str(), entry, bytes.strip_prefix(format!("{name}\n").as_bytes())?))
    })
}

/// A host whose programs print the next of the prepared answers.
fn answering_host() -> Sandbox {
    host(
        "Debian",
        r#"printf '#!/bin/sh\ncd %s; read n < turn; echo $((n + 1)) > turn; exec cat answers/$n' "$PWD" > answer; chmod +x answer
        for tool in psql mysql curl findmnt iptables iptables-save supervisorctl update-alternatives debconf-get-selections
        do ln answer usr/bin/$tool; done"#,
    )
}

/// Says whether the look has understood the answers, between which stand lines of `--`.
fn look(sandbox: &Sandbox, state: &str, arguments: &Value, answers: &[u8]) -> bool {
    let host = HostMut::new(context(), sandbox.real(""), Rc::new(NoTree));
    host.remove("/answers").and_then(|()| host.create_dirs("/answers")).expect("emptied");
    std::fs::write(sandbox.real("/turn"), "0\n").expect("written");
    for (turn, answer) in String::from_utf8_lossy(answers).split("\n--\n").enumerate() {
        std::fs::write(sandbox.real(&format!("/answers/{turn}")), answer).expect("written");
    }

    let report = find_state(state).expect("a state").run(
        &host,
        arguments.as_object().expect("a mapping"),
        true,
    );
    report.result != Some(false) && report.changes["pending"].is_null()
}

/// An input is the name of a state function, and from the second line on the answers to its look.
fn answers_to(states: Value) -> impl FnMut(&[u8]) -> bool {
    let host = answering_host();
    move |bytes| {
        choose(&states, bytes)
            .is_some_and(|(state, arguments, answers)| look(&host, state, arguments, answers))
    }
}

#[test]
fn fuzz_answers_of_databases_and_programs() {
    let target = answers_to(json!({
        "postgres_user.present": {"name": "ada", "password": "a", "groups": ["b"], "login": true, "db_host": "db"},
        "postgres_database.present": {"name": "a", "owner": "ada", "encoding": "utf-8", "db_host": "db"},
        "postgres_privileges.present": {"name": "ada", "object_type": "table", "object_name": "ALL", "privileges": "all", "db_host": "db"},
        "mysql_user.present": {"name": "ada", "password": "a"},
        "mysql_grants.present": {"name": "a", "user": "ada", "grant": "all", "database": "a.b", "revoke_first": true},
        "mount.mounted": {"name": "/a", "device": "tmpfs", "fstype": "tmpfs", "opts": "size=1M,mode=0750,noexec"},
        "iptables.set_policy": {"name": "a", "chain": "INPUT", "policy": "DROP", "save": "/rules"},
        "supervisord.running": {"name": "pool:", "update": true},
        "alternatives.auto": {"name": "a"},
        "debconf.set": {"name": "a", "data": {"a/b": {"type": "string", "value": "c"}}},
    }));
    fuzz!("answers", target);
}

#[test]
fn fuzz_answers_of_docker() {
    let target = answers_to(json!({
        "docker_container.running": {"name": "web", "image": "base", "env": "A=1", "networks": [{"bridge": {"aliases": "a"}}]},
        "docker_network.present": {"name": "back", "subnet": "10.9.0.0/24", "containers": ["web"]},
    }));
    fuzz!("docker", target);
}

/// The small languages within arguments: ports, sizes, limits, rules, grants.
#[test]
fn fuzz_arguments() {
    let host = answering_host();
    let states = json!({
        "docker_container.running": "404\n--\n404", "docker_network.present": "404", "iptables.append": "", "mysql_grants.absent": "",
    });
    fuzz!("arguments", |bytes: &[u8]| {
        let Some((state, answers, arguments)) = choose(&states, bytes) else { return false };
        let Ok(arguments @ Value::Object(_)) = serde_json::from_slice(arguments) else {
            return false;
        };
        look(&host, state, &arguments, answers.as_str().expect("a text").as_bytes())
    });
}
