//! Hosts with strict security settings, and the first contact with new hosts.

use super::caller::Caller;
use crate::support::ssh_host;
use saltern_lab::ssh::{PASSWORD, SshHost, System};
use serde_json::{Value, json};
use std::fs;

/// A pillar value that must appear on the host only in the file that a state writes.
const SECRET: &str = "kippered-in-brine";

/// The directory with the home directories of a test host.
const HOMES: &str = "/home";

/// The directories in which a login might leave files.
const PLACES: &str = "/tmp /var/tmp /dev/shm /var/lib /var/cache /opt /home /root";

/// States that need a secret, a cache, a place for scripts and a Bourne shell.
const SITE: &str = "\
/srv/secret: {file.managed: [source: 'salt://secret.jinja', template: jinja]}
/srv/unpacked: {archive.extracted: [source: 'salt://site.tar']}
as-root: {cmd.script: [source: 'salt://who.sh', args: root]}
as-plain: {cmd.script: [source: 'salt://who.sh', args: plain, runas: plain]}
sum: {cmd.run: [name: 'echo $((1+2)) >/srv/sum 2>&1']}
";

/// Returns a caller with the files of [`SITE`], whose roster has `entries` for `host`.
fn caller_with(host: &SshHost, entries: &[(&str, Value)]) -> anyhow::Result<Caller> {
    let entries = entries.iter().map(|(id, keys)| host.access.roster_with(id, keys.clone()));
    let caller = Caller::new(&entries.collect::<String>())?;
    caller.write("pillar/top.sls", "base: {'*': [site]}\n")?;
    caller.write("pillar/site.sls", &format!("word: {SECRET}\n"))?;
    caller.write("salt/site.sls", SITE)?;
    caller.write("salt/secret.jinja", "{{ pillar.word }}\n")?;
    caller.write("salt/who.sh", "#!/bin/bash -e\n[[ $(id -un) == $1 ]]\n")?;
    caller.write("site/index", "sprats")?;
    caller.run("tar -cf salt/site.tar site")?;
    Ok(caller)
}

/// Returns the keys of the roster for the user whose sudo asks for a password.
fn guarded(password: &str, tty: bool) -> Value {
    json!({"user": "guarded", "priv": null, "passwd": password, "sudo": true, "tty": tty})
}

/// Forbids programs in the directories for temporary files.
fn mount_temporary_noexec(host: &SshHost) -> anyhow::Result<()> {
    let directories = ["/tmp", "/var/tmp", "/dev/shm"];
    directories.iter().try_for_each(|directory| host.mount(directory, "noexec,mode=1777"))
}

#[test]
fn a_state_applies_on_a_host_with_all_hardening_at_once() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    mount_temporary_noexec(&host)?;
    host.mount("/var/lib", "noexec")?;
    host.mount(&format!("{HOMES}/guarded"), "noexec,uid=1001")?;
    host.run(
        "echo 'Defaults requiretty,use_pty' >/etc/sudoers.d/terminal
         sed -i -E \"/^(root|guarded):/s,/bin/bash,$(command -v tcsh),\" /etc/passwd
         grep -q tcsh /etc/passwd",
    )?;
    let caller = caller_with(&host, &[("web1", guarded(PASSWORD, true))])?;
    let list_files = format!("find {PLACES} /usr/local/lib -maxdepth 3 | grep -v /sudo | sort");
    let before = host.run(&list_files)?;

    caller.run("salt-ssh web1 state.apply site")?;

    let results = "cat /srv/secret /srv/sum /srv/unpacked/site/index";
    assert_eq!(host.run(results)?, format!("{SECRET}\n3\nsprats"));

    // A damaged program is replaced.
    let program = host.run("find /usr/local/lib/saltern-ssh /opt -name 'saltern-minion-*' || :")?;
    host.run(&format!("truncate -s 1000000 {program}; rm /srv/sum"))?;
    caller.run("salt-ssh web1 state.apply site")?;
    assert_eq!(host.run("cat /srv/sum")?, "3");

    caller.run("salt-ssh --wipe web1 cp.get_template salt://secret.jinja ''")?;
    assert_eq!(host.run(&list_files)?, before);
    assert_eq!(host.run(&format!("grep -rl {SECRET} {PLACES} /srv /var/log"))?, "/srv/secret");
    Ok(())
}

#[test]
fn a_terminal_works_where_sh_is_bash_and_is_used_when_sudo_asks_for_it() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    host.run("echo 'Defaults requiretty' >/etc/sudoers.d/terminal; ln -sf bash /usr/bin/sh")?;
    let unasked = json!({"user": "deploy", "sudo": true, "passwd": PASSWORD});
    let caller = caller_with(&host, &[("asked", guarded(PASSWORD, false)), ("unasked", unasked)])?;

    for id in ["asked", "unasked"] {
        caller.check_output(&format!("salt-ssh {id} cmd.run id"), 0, &["uid=0(root)"])?;
    }
    Ok(())
}

#[test]
fn the_password_for_sudo_is_in_no_argument_no_environment_and_no_log() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let logging = "Defaults logfile=/var/log/sudo.log,log_input,log_output,!compress_io";
    host.run(&format!("echo '{logging}' >/etc/sudoers.d/logging"))?;
    let entries = [("pipes", guarded(PASSWORD, false)), ("terminal", guarded(PASSWORD, true))];
    let caller = caller_with(&host, &entries)?;

    for id in ["pipes", "terminal"] {
        let record = "cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ >>/var/log/seen; id";
        let line = format!("salt-ssh -l trace --log-file log {id} cmd.run '{record}' 2>&1");
        let printed = caller.check_output(&line, 0, &["uid=0(root)"])?;

        assert!(!printed.contains(PASSWORD), "{printed}");
    }

    host.run("grep -q saltern-login /var/log/seen; test -s /var/log/sudo.log")?;
    assert_eq!(host.run(&format!("grep -rl {PASSWORD} /var/log /var/lib || :"))?, "");
    assert!(!host.log().contains(PASSWORD));
    assert!(!fs::read_to_string(caller.path("log"))?.contains(PASSWORD));
    Ok(())
}

#[test]
fn a_password_that_sudo_refuses_is_not_tried_again() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let keys = |tty| json!({"user": "guarded", "sudo": true, "passwd": "sprats", "tty": tty});
    let caller = caller_with(&host, &[("pipes", keys(false)), ("terminal", keys(true))])?;

    for id in ["pipes", "terminal"] {
        let line = format!("salt-ssh {id} test.ping");
        caller.check_output(&line, 20, &["sudo refused the password"])?;
    }

    assert_eq!(host.log().matches("Accepted").count(), 2);
    Ok(())
}

#[test]
fn a_user_with_a_noexec_home_works_elsewhere_while_there_is_a_place() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let home = format!("{HOMES}/plain");
    host.mount(&home, "noexec,uid=1002")?;
    let caller = caller_with(&host, &[("web1", json!({"user": "plain"}))])?;
    let state = format!("{home}/www: {{archive.extracted: [source: 'salt://site.tar']}}");
    caller.write("salt/own.sls", &state)?;

    let cache = "/var/tmp/saltern-1002/saltern-call/cache/";
    caller.check_output("salt-ssh web1 cp.cache_file salt://who.sh", 0, &[cache])?;
    caller.check_output("salt-ssh web1 config.get thin_dir", 0, &["/var/tmp/saltern-1002"])?;
    caller.run("salt-ssh web1 state.apply own")?;
    assert_eq!(host.run(&format!("ls -A {home}"))?, "www");

    mount_temporary_noexec(&host)?;
    let places = format!("programs to run from {home}/.cache/saltern, /var/tmp/");
    let parts = [places.as_str(), "set thin_dir"];
    caller.check_output("salt-ssh web1 test.ping", 20, &parts).map(drop)
}

#[test]
fn a_program_that_is_damaged_but_has_its_size_is_replaced() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let caller = Caller::new(&host.access.roster())?;
    caller.run("salt-ssh web1 test.ping")?;

    host.run(
        "cd /var/lib/saltern/ssh
         head -c 8192 saltern-minion-* >damaged
         truncate -r saltern-minion-* damaged
         chmod 700 damaged
         mv damaged saltern-minion-*",
    )?;

    caller.check_output("salt-ssh web1 test.ping", 0, &["True"]).map(drop)
}

#[test]
fn the_pillar_is_printed_unless_the_operator_asks_for_masks() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::BusyBox)?;
    let caller = caller_with(&host, &[("web1", json!({}))])?;

    for words in ["pillar.get word", "pillar.item word", "pillar.items"] {
        caller.check_output(&format!("salt-ssh web1 {words}"), 0, &[SECRET])?;
    }
    caller.check_output("salt-ssh web1 pillar.items unmask=False", 0, &["*****"]).map(drop)
}

#[test]
fn a_scan_finds_a_host_but_gives_no_password_to_an_unknown_one() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::BusyBox)?;
    let caller = Caller::new("")?;
    let scan = format!(
        "salt-ssh --roster=scan --scan-ports {} --priv {} --ssh-option UserKnownHostsFile={}",
        host.access.address.port(),
        host.access.client_key().display(),
        caller.path("known_hosts").display(),
    );

    let line = format!("{scan} -i 127.0.0.0/30 -r hostname");
    caller.check_output(&line, 0, &["127.0.0.1:", "web1", "did not answer the scan: 1"])?;

    let line = format!("! {scan} -i --askpass 127.0.0.0/30 -r hostname");
    caller.check_output(&line, 0, &["any SSH server there would get the password"]).map(drop)
}

#[test]
fn a_deployed_key_is_stored_once_and_replaces_the_password() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let first = json!({"user": "plain", "priv": null, "passwd": PASSWORD});
    let later = json!({"user": "plain", "priv": null});
    let caller = caller_with(&host, &[("first", first), ("later", later)])?;
    caller.run("echo \"pki_dir: $PWD/pki\" >>etc/master")?;

    caller.run("salt-ssh --key-deploy first test.ping")?;
    caller.run("salt-ssh --key-deploy first -r true")?;

    assert_eq!(host.run("wc -l <~plain/.ssh/authorized_keys")?, "1");
    caller.check_output("salt-ssh later test.ping", 0, &["True"]).map(drop)
}
