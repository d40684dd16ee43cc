//! The ways of logging in: keys, passwords, jump hosts, sudo, and hosts with only BusyBox.

use super::caller::Caller;
use saltern_lab::ssh::{PASSWORD, SshHost, System};
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt;

#[test]
fn a_host_with_only_busybox_applies_states_and_keeps_the_program() -> anyhow::Result<()> {
    let host = SshHost::start("web1", System::BusyBox)?;
    let caller = Caller::new(&host.access.roster())?;
    caller.write("pillar/top.sls", "base: {web1: [motd]}\n")?;
    caller.write("pillar/motd.sls", "greeting: welcome\n")?;
    caller.write("salt/motd.jinja", "{{ pillar.greeting }} to {{ grains.id }}\n")?;
    caller.write(
        "salt/motd.sls",
        "/etc/motd:\n  file.managed:\n    - source: salt://motd.jinja\n    - template: jinja\n",
    )?;

    caller.run("salt-ssh web1 state.apply motd")?;

    assert_eq!(host.run("cat /etc/motd")?, "welcome to web1");
    assert_eq!(host.run("stat -c '%a %U' /var/lib/saltern/ssh")?, "700 root");

    // Another upload would make a new file.
    let inodes = "stat -c '%i %n' /var/lib/saltern/ssh/saltern-minion-*";
    let before = host.run(inodes)?;
    caller.check_output("salt-ssh web1 test.ping", 0, &["True"])?;
    assert_eq!(host.run(inodes)?, before);
    Ok(())
}

#[test]
fn sudo_runs_the_minion_as_root_or_as_the_sudo_user() -> anyhow::Result<()> {
    let host = SshHost::start("web1", System::Debian)?;
    let roster = [
        ("as-root", json!({"user": "deploy", "sudo": true})),
        ("as-plain", json!({"user": "deploy", "sudo": true, "sudo_user": "plain"})),
    ];
    let caller = Caller::new(&roster.map(|(id, keys)| host.access.roster_with(id, keys)).concat())?;

    caller.check_output("salt-ssh as-root cmd.run id", 0, &["uid=0(root)"])?;
    caller.check_output("salt-ssh as-plain cmd.run id", 0, &["uid=1002(plain)"])?;

    // The login user owns neither of the programs.
    let owners = "stat -c %U /var/lib/saltern/ssh/saltern-* ~plain/.cache/saltern/saltern-*";
    assert_eq!(host.run(owners)?, "root\nplain");
    host.run("test ! -e ~deploy/.cache")?;
    Ok(())
}

#[test]
fn a_password_logs_in_and_is_in_no_argument_and_no_environment() -> anyhow::Result<()> {
    let host = SshHost::start("web1", System::Debian)?;
    let roster = [("right", PASSWORD), ("wrong", "eight-salted-herrings")].map(|(id, password)| {
        host.access.roster_with(id, json!({"user": "plain", "priv": null, "passwd": password}))
    });
    let caller = Caller::new(&roster.concat())?;
    caller
        .write("bin/ssh", "#!/bin/sh\n(echo \"$@\"; env) >>~/seen\nexec /usr/bin/ssh \"$@\"\n")?;
    fs::set_permissions(caller.path("bin/ssh"), fs::Permissions::from_mode(0o755))?;

    caller.check_output("salt-ssh right cmd.run id", 0, &["uid=1002(plain)"])?;
    let refusal =
        caller.check_output("salt-ssh wrong test.ping 2>&1", 1, &["Permission denied"])?;

    assert!(host.log().contains("Accepted password for plain"), "{}", host.log());
    let seen = fs::read_to_string(caller.path("seen"))?;
    assert!(seen.contains("SSH_ASKPASS="), "the wrapper of ssh did not run");
    assert!(!seen.contains("salted-herrings"), "ssh was given a password");
    assert!(!refusal.contains("salted-herrings"), "{refusal}");
    Ok(())
}

#[test]
fn a_key_with_a_passphrase_needs_priv_passwd() -> anyhow::Result<()> {
    let host = SshHost::start("web1", System::BusyBox)?;
    let unlocked = host.access.roster_with("unlocked", json!({"priv_passwd": "open sesame"}));
    let caller = Caller::new(&(host.access.roster() + &unlocked))?;
    let key = host.access.client_key();
    caller.run(&format!("ssh-keygen -p -a 1 -N 'open sesame' -f {}", key.display()))?;

    caller.check_output("salt-ssh unlocked -r id", 0, &["uid=0(root)"])?;
    caller.check_output("salt-ssh web1 -r id", 1, &["Enter passphrase", "set priv_passwd for"])?;
    Ok(())
}

#[test]
fn a_jump_host_carries_the_login_and_never_gets_the_password() -> anyhow::Result<()> {
    let jump = SshHost::start("jump", System::BusyBox)?;
    let host = SshHost::start("web1", System::BusyBox)?;
    let with_key = jump.access.jump_option();
    let without_key = with_key.replace("BatchMode=yes", "PubkeyAuthentication=no");
    let roster = [("web1", with_key), ("asking", without_key)].map(|(id, option)| {
        let keys = json!({"priv": null, "passwd": PASSWORD, "ssh_options": [option]});
        host.access.roster_with(id, keys)
    });
    let caller = Caller::new(&roster.concat())?;

    caller.check_output("salt-ssh web1 cmd.run hostname", 0, &["    web1"])?;
    assert!(jump.log().contains("Accepted publickey"), "{}", jump.log());

    // Both hosts have the same password, so the jump host would accept it.
    caller.check_output("salt-ssh asking test.ping", 1, &["jump host to ssh-agent"])?;
    assert!(!jump.log().contains("Accepted password"), "{}", jump.log());
    Ok(())
}
