//! The ways of logging in: keys, passwords, jump hosts, sudo, and hosts with only BusyBox.

use super::caller::Caller;
use crate::support::ssh_host;
use saltern_lab::ssh::{PASSWORD, SshHost, System};
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Applies a state with a template and pillar to the roster's host `id`, which is `host`. Checks
/// the file that the state writes, and returns the name of its owner.
fn apply_state(caller: &Caller, host: &SshHost, id: &str) -> anyhow::Result<String> {
    caller.write("pillar/top.sls", "base: {'*': [motd]}\n")?;
    caller.write("pillar/motd.sls", "greeting: welcome\n")?;
    caller.write("salt/motd.jinja", "{{ pillar.greeting }} to {{ grains.id }}\n")?;
    let state = "/tmp/{{ grains.id }}:\n  file.managed:\n    - source: salt://motd.jinja\n";
    caller.write("salt/motd.sls", &format!("{state}    - template: jinja\n"))?;

    caller.run(&format!("salt-ssh {id} state.apply motd"))?;

    assert_eq!(host.run(&format!("cat /tmp/{id}"))?, format!("welcome to {id}"));
    host.run(&format!("stat -c %U /tmp/{id}"))
}

#[test]
fn a_host_with_only_busybox_applies_states_and_keeps_the_program() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::BusyBox)?;
    let caller = Caller::new(&host.access.roster())?;

    assert_eq!(apply_state(&caller, &host, "web1")?, "root");
    assert_eq!(host.run("stat -c '%a %U' /var/lib/saltern/ssh")?, "700 root");

    // Another upload would make a new file.
    let inodes = "stat -c '%i %n' /var/lib/saltern/ssh/saltern-minion-*";
    let before = host.run(inodes)?;
    caller.check_output("salt-ssh web1 test.ping", 0, &["True"])?;
    assert_eq!(host.run(inodes)?, before);

    let missing = "cannot run a command as plain, because this host has no runuser";
    caller.check_output("salt-ssh web1 cmd.run id runas=plain", 20, &[missing])?;
    Ok(())
}

#[test]
fn sudo_runs_the_minion_as_root_or_as_the_sudo_user() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let roster = [
        ("as-root", json!({"user": "deploy", "sudo": true})),
        ("as-plain", json!({"user": "deploy", "sudo": true, "sudo_user": "plain"})),
    ];
    let caller = Caller::new(&roster.map(|(id, keys)| host.access.roster_with(id, keys)).concat())?;

    assert_eq!(apply_state(&caller, &host, "as-root")?, "root");
    assert_eq!(apply_state(&caller, &host, "as-plain")?, "plain");

    // The login user owns neither of the programs.
    let owners = "stat -c %U /var/lib/saltern/ssh/*minion* ~plain/.cache/saltern/*minion*";
    assert_eq!(host.run(owners)?, "root\nplain");
    host.run("test ! -e ~deploy/.cache")?;
    Ok(())
}

#[test]
fn a_password_logs_in_and_is_in_no_argument_and_no_environment() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let roster = [("right", PASSWORD), ("wrong", "eight-salted-herrings")].map(|(id, password)| {
        host.access.roster_with(id, json!({"user": "plain", "priv": null, "passwd": password}))
    });
    let caller = Caller::new(&roster.concat())?;
    caller
        .write("bin/ssh", "#!/bin/sh\n(echo \"$@\"; env) >>~/seen\nexec /usr/bin/ssh \"$@\"\n")?;
    fs::set_permissions(caller.path("bin/ssh"), fs::Permissions::from_mode(0o755))?;

    assert_eq!(apply_state(&caller, &host, "right")?, "plain");
    let refusal =
        caller.check_output("salt-ssh wrong test.ping 2>&1", 20, &["Permission denied"])?;

    assert!(host.log().contains("Accepted password for plain"), "{}", host.log());
    let seen = fs::read_to_string(caller.path("seen"))?;
    assert!(seen.contains("SSH_ASKPASS="), "the wrapper of ssh did not run");
    assert!(!seen.contains("salted-herrings"), "ssh was given a password");
    assert!(!refusal.contains("salted-herrings"), "{refusal}");
    Ok(())
}

#[test]
fn a_key_with_a_passphrase_needs_priv_passwd() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::BusyBox)?;
    let unlocked = host.access.roster_with("unlocked", json!({"priv_passwd": "open sesame"}));
    let caller = Caller::new(&(host.access.roster() + &unlocked))?;
    let key = host.access.client_key();
    caller.run(&format!("ssh-keygen -p -a 1 -N 'open sesame' -f {}", key.display()))?;

    caller.check_output("salt-ssh unlocked -r id", 0, &["uid=0(root)"])?;
    caller.check_output("salt-ssh web1 -r id", 20, &["Enter passphrase", "set priv_passwd for"])?;
    Ok(())
}

#[test]
fn a_jump_host_carries_the_login_and_never_gets_the_password() -> anyhow::Result<()> {
    let jump = ssh_host::start("jump", System::BusyBox)?;
    let host = ssh_host::start("web1", System::BusyBox)?;
    let with_key = jump.access.jump_option();
    let without_key = with_key.replace("BatchMode=yes", "PubkeyAuthentication=no");
    let roster = [("web1", with_key), ("asking", without_key)].map(|(id, option)| {
        let keys = json!({"priv": null, "passwd": PASSWORD, "ssh_options": [option]});
        host.access.roster_with(id, keys)
    });
    let caller = Caller::new(&roster.concat())?;

    assert_eq!(apply_state(&caller, &host, "web1")?, "root");
    assert!(jump.log().contains("Accepted publickey"), "{}", jump.log());

    // A service account has no shell in which `ssh` could start the second process.
    caller.check_output("SHELL=/usr/sbin/nologin salt-ssh web1 -r hostname", 0, &["    web1"])?;

    // Both hosts have the same password, so the jump host would accept it.
    caller.check_output("salt-ssh asking test.ping", 20, &["jump host to ssh-agent"])?;
    assert!(!jump.log().contains("Accepted password"), "{}", jump.log());
    Ok(())
}

#[test]
fn only_the_roster_can_forward_the_agent() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let caller = Caller::new("")?;
    let config = host.access.ssh_config().replace("IdentityAgent none", "ForwardAgent yes");
    caller.write("ssh_config", &config)?;
    let line = "ssh-agent salt-ssh --roster sshconfig --roster-file ssh_config web1 -r env";

    let has_agent = |line: &str| caller.run(line).map(|output| output.contains("SSH_AUTH_SOCK"));

    assert!(!has_agent(line)?);
    assert!(has_agent(&format!("{line} --ssh-option ForwardAgent=yes"))?);
    Ok(())
}
