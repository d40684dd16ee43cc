//! Logins that meet an obstacle: host keys, noisy shells, and hosts that cannot run the minion.

use super::caller::Caller;
use crate::support::ssh_host;
use saltern_lab::ssh::{SshHost, System};
use serde_json::json;
use std::fs;
use std::net::TcpListener;

/// Returns the fingerprint of the key that `host` shows.
fn fingerprint(caller: &Caller, host: &SshHost) -> anyhow::Result<String> {
    caller.run(&format!("ssh-keygen -l -f {} | cut -d' ' -f2", host.access.host_key().display()))
}

#[test]
fn an_unknown_host_key_is_refused_with_its_fingerprint_until_it_is_accepted() -> anyhow::Result<()>
{
    let host = ssh_host::start("web1", System::BusyBox)?;
    let caller = Caller::new(&host.access.roster())?;
    let fingerprint = fingerprint(&caller, &host)?;
    fs::write(host.access.known_hosts(), "")?;

    let parts = ["is not known, and its fingerprint is", &fingerprint, "pass -i"];
    caller.check_output("salt-ssh web1 test.ping", 20, &parts)?;
    caller.check_output("salt-ssh web1 -r true", 20, &parts)?;
    assert!(!host.log().contains("Accepted"), "{}", host.log());

    caller.check_output("salt-ssh -i web1 test.ping", 0, &["True"])?;
    caller.check_output("salt-ssh web1 test.ping", 0, &["True"])?;
    Ok(())
}

#[test]
fn a_changed_host_key_never_passes() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::BusyBox)?;
    let lax = host.access.roster_with("lax", json!({"ssh_options": ["StrictHostKeyChecking=no"]}));
    let caller = Caller::new(&(host.access.roster() + &lax))?;
    let fingerprint = fingerprint(&caller, &host)?;
    let other_key = fs::read_to_string(host.access.client_key().with_extension("pub"))?;
    let port = host.access.address.port();
    fs::write(host.access.known_hosts(), format!("[127.0.0.1]:{port} {other_key}"))?;

    let parts = ["the host key has changed", &fingerprint, "known_hosts:1 with ssh-keygen -R"];
    caller.check_output("salt-ssh web1 test.ping", 20, &parts)?;
    caller.check_output("salt-ssh -i web1 test.ping", 20, &parts)?;
    caller.check_output("salt-ssh lax test.ping", 20, &parts)?;

    assert!(!host.log().contains("Accepted"), "{}", host.log());
    Ok(())
}

#[test]
fn a_banner_and_up_to_64_kib_from_the_login_shell_are_skipped() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let caller = Caller::new(&host.access.roster())?;
    let print_at_login = |bytes: u32| {
        host.run(&format!("echo 'yes noise | head -c {bytes}; echo warning >&2' >~root/.bashrc"))
    };

    host.run("echo 'noise from the banner' >/etc/banner")?;
    print_at_login(65_536)?;
    let printed = caller.check_output("salt-ssh web1 test.ping 2>&1", 0, &["True"])?;
    assert!(!printed.contains("noise"), "{printed}");

    print_at_login(65_537)?;
    caller.check_output("salt-ssh web1 test.ping", 20, &["printed more than 64 KiB"])?;
    Ok(())
}

#[test]
fn a_host_that_cannot_run_the_minion_gets_one_line_and_the_others_go_on() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    host.mount("/opt/noexec", "noexec")?;
    host.mount("/opt/full", "size=64k")?;
    host.run("cd ~plain; echo 'echo Linux m68k' >uname; chmod 755 uname")?;
    host.run("echo 'PATH=~:$PATH' >~plain/.bashrc")?;

    let entries = [
        ("noexec", json!({"thin_dir": "/opt/noexec/thin"})),
        ("full", json!({"thin_dir": "/opt/full/thin"})),
        ("shared", json!({"thin_dir": "/tmp"})),
        ("password", json!({"user": "guarded", "sudo": true})),
        ("foreign", json!({"user": "plain"})),
    ];
    let mut roster = entries.map(|(id, keys)| host.access.roster_with(id, keys)).concat();
    roster += &host.access.roster();
    let caller = Caller::new(&roster)?;

    let printed = caller.check_output("salt-ssh '*' cmd.run 'touch /srv/ran' 2>&1", 20, &[])?;

    let causes_and_remedies = [
        ("does not allow programs to run from /opt/noexec/thin", "set thin_dir"),
        ("No space left on device", "free some space there"),
        ("/tmp on the host is not private", "mode 0700"),
        ("a password is required", "set passwd"),
        ("no minion for the architecture m68k", "saltern-minion-m68k"),
    ];
    for (cause, remedy) in causes_and_remedies {
        let lines = printed.lines().filter(|line| line.contains(cause) && line.contains(remedy));
        assert_eq!(lines.count(), 1, "{cause}: {printed}");
    }
    assert!(host.path("/srv/ran").exists(), "{printed}");
    let leftovers = "ls -A /opt/full/thin | sed /saltern-created/d; stat -c %a /tmp";
    assert_eq!(host.run(leftovers)?, "1777");
    Ok(())
}

#[test]
fn a_server_that_stays_silent_times_out() -> anyhow::Result<()> {
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let port = silent.local_addr()?.port();
    let caller = Caller::new(&format!("web1: {{host: 127.0.0.1, port: {port}, timeout: 1}}\n"))?;

    for line in ["salt-ssh web1 test.ping", "salt-ssh web1 -r true"] {
        caller.check_output(line, 20, &["the login did not finish within 1 s"])?;
    }
    Ok(())
}

#[test]
fn a_caller_without_ssh_or_a_temporary_directory_says_so() -> anyhow::Result<()> {
    let caller = Caller::new("web1: {host: 127.0.0.1, port: 1}\n")?;

    caller.check_output("PATH=~/bin salt-ssh web1 -r true", 20, &["cannot run ssh"])?;
    caller.check_output("TMPDIR=~/none salt-ssh web1 -r true", 20, &["for the prompts of ssh"])?;
    Ok(())
}

#[test]
fn the_output_of_a_raw_command_is_bounded() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::BusyBox)?;
    let caller = Caller::new(&host.access.roster())?;

    caller.check_output("salt-ssh web1 -r yes", 20, &["the command printed more than 16 MiB"])?;
    Ok(())
}
