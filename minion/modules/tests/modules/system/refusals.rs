//! Tests that the states for servers, mounts and the firewall reject invalid input before they
//! change anything.

use super::host;
use crate::files::sandbox::with;
use serde_json::json;

#[test]
fn a_missing_client_program_fails_a_real_run_instead_of_meaning_absent() {
    let host = host("Debian", "");
    let states = "mysql_database.absent docker_container.absent iptables.chain_absent \
                  gem.removed supervisord.dead";
    for state in states.split(' ') {
        assert_eq!(host.run(state, &json!({"name": "a"}), true).result, None, "{state}");
        host.assert_fails_unchanged(state, json!({"name": "a"}), "the program is installed");
    }
    host.assert_fails_unchanged(
        "debconf.set",
        json!({"name": "a", "data": {}}),
        "debconf-utils is not installed",
    );
}

#[test]
fn a_missing_psql_fails_a_real_run_instead_of_meaning_absent() {
    let host = host("Debian", "");
    let state = "postgres_user.absent";
    // A local connection would need the user `postgres`, which this machine may lack.
    let arguments = json!({"name": "a", "db_host": "db.example.org"});
    assert_eq!(host.run(state, &arguments, true).result, None);
    host.assert_fails_unchanged(state, arguments, "the program is installed");
}

#[test]
fn wrong_arguments_are_refused_with_the_usage() {
    // Provide stubs of `findmnt` and `iptables`, so that the states get as far as their arguments.
    let host = host(
        "Suse",
        "touch a; echo 'exit 1' > usr/bin/findmnt; touch usr/bin/iptables; chmod +x usr/bin/*",
    );

    let grant = json!({"user": "a", "grant": "all", "database": "a.*"});
    let tmpfs = json!({"name": "/a", "device": "a", "fstype": "tmpfs"});
    for (state, arguments, expected_error) in [
        ("alternatives.set", json!({"name": "--all", "path": "/a"}), "is not valid as name"),
        (
            "alternatives.install",
            json!({"link": "a", "path": "/a", "priority": 1}),
            "is not an absolute path",
        ),
        ("debconf.set", json!({"data": {"a/b": {"value": 1}}}), "it needs a `value`, and a `type`"),
        (
            "debconf.set",
            json!({"data": {"a/b": {"type": "string", "value": "\\"}}}),
            "ends with a backslash",
        ),
        (
            "docker_container.absent",
            json!({"name": "../images/a"}),
            "is not valid as a container, network or volume name",
        ),
        (
            "docker_container.running",
            json!({"image": "a", "publish": "nowhere:80:80"}),
            "expected something like",
        ),
        (
            "docker_container.running",
            json!({"image": "a", "env": "A=1", "environment": "A=2"}),
            "cannot be used together",
        ),
        ("docker_image.absent", json!({"name": "../containers/a"}), "invalid image name"),
        (
            "docker_network.present",
            json!({"ipam_pools": [{"gateway": "a"}]}),
            "missing required argument subnet",
        ),
        (
            "file.keyvalue",
            json!({"name": "/a", "key": "a"}),
            "either key and value, or key_values, is required",
        ),
        ("file.line", json!({"name": "/a"}), "mode is required; set it to ensure"),
        (
            "file.line",
            json!({"name": "/a", "mode": "ensure"}),
            "content is required when mode is ensure",
        ),
        ("gem.installed", json!({"name": "-g"}), "is not valid as name"),
        ("host.only", json!({"hostnames": "a"}), "expected an IPv4 or IPv6 address"),
        ("iptables.append", json!({"chain": "INPUT"}), "the rule is empty"),
        ("iptables.flush", json!({"save": true}), "no default iptables rules file"),
        (
            "iptables.insert",
            json!({"chain": "INPUT", "jump": "DROP"}),
            "missing required argument position",
        ),
        ("kmod.present", json!({"name": "-r"}), "is not valid as a kernel module name"),
        ("mount.mounted", with(&tmpfs, json!({"device": ""})), "missing required argument device"),
        ("mount.mounted", with(&tmpfs, json!({"match_on": "size"})), "invalid match_on field"),
        ("mount.mounted", with(&tmpfs, json!({"opts": "a\n/dev/b /etc"})), "must be a single line"),
        ("mysql_database.absent", json!({"name": "mysql"}), "cannot drop the system database"),
        (
            "mysql_grants.present",
            with(&grant, json!({"database": "a"})),
            "it must include a table or `*`",
        ),
        (
            "mysql_grants.present",
            with(&grant, json!({"grant": "all on a to b"})),
            "list only privileges there",
        ),
        ("mysql_user.present", json!({}), "no authentication method is specified"),
        (
            "postgres_privileges.present",
            json!({"object_name": "a", "object_type": ""}),
            "missing required argument object_type",
        ),
        (
            "postgres_privileges.present",
            json!({"object_name": "a", "object_type": "table"}),
            "is required for every object_type except group",
        ),
        ("postgres_user.present", json!({"name": "a\n\\! id"}), "must be a single line"),
        ("supervisord.running", json!({"name": "a b"}), "is not valid as name"),
        (
            "virtualenv.managed",
            json!({"name": "/env", "venv_bin": "python3", "never_download": true}),
            "Python's venv module supports neither extra_search_dir nor never_download; remove \
             them",
        ),
        (
            "webutil.user_exists",
            json!({"htpasswd_file": "/a"}),
            "missing required argument password",
        ),
        // A bcrypt cost of 9 is a valid option, so only the password is missing.
        (
            "webutil.user_exists",
            json!({"htpasswd_file": "/a", "options": "BC9"}),
            "missing required argument password",
        ),
        (
            "webutil.user_exists",
            json!({"htpasswd_file": "/a", "password": "a", "options": "c"}),
            "unsupported option",
        ),
    ] {
        let arguments = with(&json!({"name": "a"}), arguments);
        host.assert_fails_unchanged(state, arguments.clone(), expected_error);
        host.assert_fails(state, arguments, &format!("Usage: {state}(name"));
    }
}
