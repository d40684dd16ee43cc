//! Tests of the execution functions for the hosts, aliases, INI, SSH and shadow files, the data
//! store and the environment.

use super::{assert_calls_return, host};
use crate::files::sandbox::Sandbox;
use serde_json::json;

/// Creates a sandbox in which the current user is `me`, with the home directory `/home`.
fn host_with_user(script: &str) -> Sandbox {
    host(
        "Debian",
        &format!("mkdir home; echo me:x:$(id -u):$(id -g)::/home:/bin/sh >etc/passwd; {script}"),
    )
}

#[test]
fn the_hosts_functions_write_salts_layout() {
    let host = host("Debian", r"printf '# top\n\n::1 a b # own\n10.0.0.1  c\n' >etc/hosts");

    host.call("hosts.rm_host ::1 a");
    assert_eq!(host.sh("cat etc/hosts"), "# top\n\n::1\t\tb # own\n10.0.0.1  c");

    assert_calls_return(
        &host,
        json!({
            "hosts.add_host 10.0.0.1 d": true,
            "hosts.set_host 10.0.0.2 'e f'": true,
            "hosts.set_comment 10.0.0.2 new": true,
            "hosts.set_comment 10.0.0.3 new": false,
            "hosts.get_ip d": "10.0.0.1",
            "hosts.get_ip a": "",
            "hosts.get_alias ::1": ["b"],
            "hosts.has_pair 10.0.0.2 [f,e]": true,
            "hosts.list_hosts": {
                "comment-0": ["# top"],
                "::1": {"aliases": ["b"], "comment": "own"},
                "10.0.0.1": {"aliases": ["c", "d"]},
                "10.0.0.2": {"aliases": ["e", "f"], "comment": "new"},
            },
        }),
    );
}

#[test]
fn the_aliases_functions_edit_the_file() {
    let host = host("Debian", "echo 'old: root' >etc/aliases");

    assert_calls_return(
        &host,
        json!({
            "aliases.set_target ops [a,b]": true,
            "aliases.has_target ops [a,b]": true,
            "aliases.rm_alias old": true,
            "aliases.get_target old": "",
            "aliases.list_aliases": {"ops": "a, b"},
        }),
    );
    host.assert_call_fails("aliases.set_target ops ''", "target is empty");
}

#[test]
fn the_ini_functions_merge_sections_of_the_same_name() {
    let host = host("Debian", r"printf 't=0\n[s]\na=1\nb=1\n[u]\nx=1\n[s]\nb=2\n' >f");

    assert_calls_return(
        &host,
        json!({
            "ini.get_ini /f": {"t": "0", "s": {"a": "1", "b": "2"}, "u": {"x": "1"}},
            "ini.set_option /f '{s: {a: 3}}'": {"s": {"a": {"before": "1", "after": "3"}}},
            "ini.get_option /f s a": "3",
            "ini.get_section /f none": {},
            "ini.remove_option /f '' t": "0",
            "ini.remove_section /f u": {"x": "1"},
        }),
    );
    assert_eq!(host.sh("cat f"), "[s]\na = 3\nb = 2");
}

#[test]
fn the_data_store_keeps_values_between_calls() {
    let host = host("Debian", "");

    assert_calls_return(
        &host,
        json!({
            "data.dump '{a: 1}'": true,
            "data.update b [2]": true,
            "data.cas a 5 4": false,
            "data.cas a 5 1": true,
            "data.get [a,c]": [5],
            "data.get c 0": 0,
            "data.keys": ["a", "b"],
            "data.pop b": [2],
            "data.has_key b": false,
            "data.values": [5],
            "data.load": {"a": 5},
            "data.clear": true,
            "data.items": {},
        }),
    );
    host.assert_call_fails("data.dump 1", "new_data must be a mapping");
}

#[test]
fn a_temporary_file_or_directory_is_new_and_private() {
    let host = host("Debian", "mkdir scratch");

    host.call("temp.file .conf parent=/scratch");
    host.call("temp.dir prefix=build- parent=/scratch");

    assert_eq!(host.sh("stat -c %A scratch/tmp????????.conf"), "-rw-------");
    assert_eq!(host.sh("stat -c %A scratch/build-????????"), "drwx------");
    host.assert_call_fails("temp.file prefix=../a parent=/scratch", "must not contain a slash");
    host.assert_call_fails("file.touch /absent/file", "No such file or directory");
}

#[test]
fn a_variable_reaches_the_later_commands_of_the_run() {
    let host = host("Debian", "");
    let echo = json!({"name": "echo ${A-unset} ${HOME-unset} $LC_TIME"});

    let value = json!({"A": "1", "HOME": false, "LC_TIME": "de_DE"});
    host.assert_converges(
        "environ.setenv",
        json!({"name": "x", "value": value, "false_unsets": true}),
    );
    assert_eq!(host.run("cmd.run", &echo, false).changes["stdout"], "1 unset C");

    assert_calls_return(
        &host,
        json!({
            "environ.setval B two": "two",
            "environ.setenv '{C: False}'": {"C": ""},
            "cmd.run 'printenv B'": "two",
            "environ.get HOME none": "none",
            "environ.has_value A 1": true,
            "environ.item [A,HOME]": {"A": "1", "HOME": ""},
        }),
    );
    assert_eq!(host.call("environ.items")["B"], "two");

    host.assert_fails(
        "environ.setenv",
        json!({"name": "A", "value": 1}),
        "must be a string or False",
    );
    host.assert_call_fails("environ.setval PATH False True", "PATH cannot be removed");
    host.assert_call_fails("environ.setenv {} update_minion=True", "update_minion");
    host.assert_call_fails("environ.setenv {} clear_all=True", "clear_all");
}

#[test]
fn the_ssh_functions_edit_authorized_keys() {
    let host = host_with_user("echo 'ssh-ed25519 BBBB second' >srv/keys");
    let fingerprint = "69:3e:9a:f8:4d:3d:fc:c7:1e:64:0e:00:5b:dc:5e:2e";

    assert_calls_return(
        &host,
        json!({
            "ssh.set_auth_key me AAAA": "new",
            "ssh.set_auth_key me AAAA rsa": "no change",
            "ssh.check_key me AAAA rsa one [no-pty]": "update",
            "ssh.set_auth_key me AAAA rsa one [no-pty]": "replace",
            "ssh.set_auth_key me 'a b'": "invalid",
            "ssh.set_auth_key me !": "Invalid public key",
            "ssh.set_auth_key nonesuch AAAA": "fail",
            "ssh.auth_keys me fingerprint_hash_type=md5": {"AAAA":
                {"enc": "ssh-rsa", "comment": "one", "options": ["no-pty"], "fingerprint": fingerprint}
            },
            "ssh.set_auth_key_from_file me salt://keys": "new",
            "ssh.check_key_file me salt://keys": {"BBBB": "exists"},
            "ssh.rm_auth_key_from_file me salt://keys": "Key removed",
            "ssh.rm_auth_key me BBBB": "Key not present",
        }),
    );
    host.assert_call_fails(
        "ssh.auth_keys me fingerprint_hash_type=x",
        "unsupported fingerprint_hash_type",
    );
}

#[test]
fn the_ssh_functions_edit_known_hosts_and_read_key_pairs() {
    let host = host_with_user(
        "mkdir etc/ssh home/.ssh; echo a >etc/ssh/ssh_host_rsa_key; echo b >etc/ssh/ssh_host_rsa_key.pub
         echo c >home/.ssh/id_rsa; echo d >home/.ssh/id_rsa.pub",
    );
    let set = "ssh.set_known_host hostname=git key=AAAA enc=ssh-rsa";

    assert_eq!(host.call(set)["status"], "updated");
    let entries = host.call("ssh.get_known_host_entries '' git fingerprint_hash_type=md5");
    assert_eq!(entries[0]["fingerprint"], "69:3e:9a:f8:4d:3d:fc:c7:1e:64:0e:00:5b:dc:5e:2e");

    assert_calls_return(
        &host,
        json!({
            set: {"status": "exists", "keys": ["AAAA"]},
            "ssh.check_known_host hostname=git key=BBBB": "update",
            "ssh.host_keys private=False": {"rsa.pub": "b"},
            "ssh.user_keys me prvfile=False": {"me": {"id_rsa.pub": "d"}},
        }),
    );
    assert_eq!(host.call("ssh.rm_known_host hostname=git")["status"], "removed");
    assert_eq!(host.call("ssh.check_known_host hostname=git"), "add");
}

#[test]
fn a_failed_change_of_an_account_returns_false_and_fails_the_job() {
    saltern_skip::unless_root();

    // With `--prefix`, the real programs work on the files of the sandbox.
    let host = host_with_user(
        r#"echo 'me:!hash:1:0:90:7:::' >etc/shadow; echo crew:x:7002: >etc/group
        printf '#!/bin/sh\nexec groupadd --prefix "%s" "$@"\n' "$PWD" >usr/bin/groupadd
        chmod +x usr/bin/groupadd; ln -s "$(command -v openssl)" usr/bin/openssl"#,
    );

    let returned = host.try_call("group.add crew").expect("a return");
    assert_eq!((returned.value, returned.retcode), (json!(false), 1));
    assert_calls_return(
        &host,
        json!({
            "user.add me": false,
            "shadow.info me": {
                "name": "me", "passwd": "!hash", "lstchg": 1, "min": 0, "max": 90, "warn": 7,
                "inact": -1, "expire": -1,
            },
            "shadow.list_users": ["me"],
            "shadow.lock_password me": true,
        }),
    );
    let hash = host.call("shadow.gen_password secret salt md5");
    assert_eq!(hash, host.sh("openssl passwd -1 -salt salt secret"));
}

#[test]
fn copies_of_a_cron_job_are_merged_and_a_file_replaces_the_crontab() {
    let host = host_with_user(
        r#"echo "case \"\$*\" in *-l) cat $PWD/tab;; *) cat >$PWD/tab;; esac" >usr/bin/crontab
        chmod +x usr/bin/crontab; echo '@daily b' >srv/tab
        echo '# Lines below here are managed by Salt, do not edit' >tab
        printf '0 * * * * a\n0 * * * * a\n' >>tab"#,
    );

    host.assert_converges("cron.present", json!({"name": "a", "user": "me", "minute": 0}));
    assert_eq!(host.sh("tail -n +2 tab"), "# SALT_CRON_IDENTIFIER:a\n0 * * * * a");

    host.assert_converges("cron.file", json!({"name": "salt://tab", "user": "me"}));
    assert_eq!(host.sh("cat tab"), "@daily b");
}
