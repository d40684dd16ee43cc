//! The commands `salt-ssh`, `saltern ssh run` and `saltern ssh plan` on several hosts: their
//! output, their exit codes, and how many hosts they work on at a time.

use super::caller::Caller;
use crate::support::ssh_host;
use saltern_lab::ssh::{PASSWORD, SshHost, System};
use serde_json::{Value, json};

/// Starts one host, and a caller whose roster lists it under each of `ids`. The roster also has the
/// host `down`, on whose port nothing listens.
fn start(ids: &[&str]) -> anyhow::Result<(SshHost, Caller)> {
    let host = ssh_host::start("web1", System::Debian)?;
    let mut roster: String = ids.iter().map(|id| host.access.roster_with(id, json!({}))).collect();
    roster += &host.access.roster_with("down", json!({"port": 1}));
    Ok((host, Caller::new(&roster)?))
}

fn parse(text: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(text)?)
}

#[test]
fn a_host_that_is_down_fails_the_command_and_the_others_return() -> anyhow::Result<()> {
    let (_host, caller) = start(&["web1"])?;

    assert_eq!(caller.run("salt-ssh web1 test.ping")?, "web1:\n    True");
    let error = ["stderr:", "Error running 'file.touch': No such file or directory"];
    caller.check_output("salt-ssh web1 file.touch /absent/file", 20, &error)?;

    let summary = ["1 of 2 hosts failed: down"];
    let salt = parse(&caller.check_output("salt-ssh --out json '*' test.ping", 20, &summary)?)?;
    assert_eq!(salt["web1"], true);
    assert!(salt["down"].as_str().is_some_and(|line| line.starts_with("cannot log in")), "{salt}");

    let own = parse(&caller.check_output("saltern ssh run '*' test.ping -o json", 1, &summary)?)?;
    let returned = json!({"status": "returned", "success": true, "retcode": 0, "return": true});
    assert_eq!(own["hosts"]["web1"], returned);
    assert_eq!(own["hosts"]["down"]["status"], "not_started");
    Ok(())
}

#[test]
fn a_raw_command_returns_its_output_and_leaves_no_program() -> anyhow::Result<()> {
    let (host, caller) = start(&["web1"])?;

    let line = "salt-ssh --out json web1 -r 'echo out; echo err >&2;' exit 7";
    let output = parse(&caller.check_output(line, 20, &[])?)?;

    assert_eq!(output, json!({"web1": {"retcode": 7, "stderr": "err\n", "stdout": "out\n"}}));
    assert!(!host.path("/var/lib/saltern/ssh").exists());

    // This command has run, although its exit code and its message are those of a failed login.
    caller.check_output(
        "salt-ssh web1 -r 'ssh -p 1 127.0.0.1'",
        20,
        &["the result of 1 of 1 host is unknown", "check before you run the command again"],
    )?;

    // The same holds over a shared connection, which the first of these commands opens.
    let shared = "salt-ssh --ssh-option ControlMaster=auto --ssh-option ControlPersist=20 \
                  --ssh-option 'ControlPath=~/shared' web1 -r";
    let shared = shared.replace('~', &caller.dir().display().to_string());
    caller.check_output(&format!("{shared} 'echo first'"), 0, &["first"])?;
    assert!(caller.path("shared").exists());
    caller.check_output(&format!("{shared} 'ssh -p 1 127.0.0.1'"), 20, &["host is unknown"])?;
    Ok(())
}

#[test]
fn hosts_work_in_parallel_up_to_max_procs() -> anyhow::Result<()> {
    let (host, caller) = start(&["a", "b", "c"])?;

    // Each command ends only after all three have begun.
    let meet = "echo >> /met; until [ $(wc -l < /met) = 3 ]; do sleep 0.1; done";
    caller.run(&format!("timeout 120 salt-ssh -L a,b,c -r '{meet}'"))?;

    // A command fails if another one is running.
    let alone = "mkdir /busy && sleep 1 && rmdir /busy && echo x >> /turns";
    caller.run(&format!("salt-ssh --max-procs 1 -E '[abc]' -r '{alone}'"))?;
    assert_eq!(host.run("cat /turns")?, "x\nx\nx");
    Ok(())
}

#[test]
fn a_signal_accounts_for_every_host_and_starts_no_more() -> anyhow::Result<()> {
    let (host, caller) = start(&["a", "b"])?;
    let line = "exec saltern ssh run -o json --max-procs 1 -L a,b -r 'echo x >> /began; sleep 600'";
    let mut command = caller.command(line);
    let child = command.stdout(std::process::Stdio::piped()).spawn()?;
    let began = host.run("timeout 120 sh -c 'until [ -s /began ]; do sleep 0.1; done'");

    caller.run(&format!("kill -INT {}", child.id()))?;

    let output = child.wait_with_output()?;
    began?;
    let document: Value = serde_json::from_slice(&output.stdout)?;
    assert_eq!(output.status.code(), Some(130));
    assert_eq!(document["hosts"]["a"]["status"], "unknown");
    assert_eq!(document["hosts"]["b"]["status"], "not_started");
    assert_eq!(host.run("cat /began")?, "x");
    Ok(())
}

#[test]
fn a_plan_groups_equal_changes_and_changes_nothing() -> anyhow::Result<()> {
    let (host, caller) = start(&["a", "b"])?;
    caller.write("other/motd.sls", "/etc/greeting: {file.managed: [contents: hello]}\n")?;

    // Both ids are one machine, on which only one state run works at a time.
    let line = "saltern ssh plan '*' motd --file-root other --max-procs 1 -o json";
    let plan = parse(&caller.check_output(line, 1, &[])?)?;

    assert_eq!(plan["changes"][0]["name"], "/etc/greeting", "{plan}");
    assert_eq!(plan["changes"][0]["minions"], json!(["a", "b"]), "{plan}");
    assert_eq!(plan["missing"][0]["minion"], "down");
    assert!(!host.path("/etc/greeting").exists());
    caller.check_output("saltern ssh plan a motd --file-root other", 0, &["1 with changes"])?;
    caller.check_output("saltern ssh plan a motd", 1, &["no state ran"])?;
    Ok(())
}

#[test]
fn the_options_of_salts_master_decide_how_states_render() -> anyhow::Result<()> {
    let (_host, caller) = start(&["web1"])?;
    caller.write("salt/other.sls", "base:\n  web1: [site]\n")?;
    caller.write("salt/site.sls", "chosen: test.succeed_without_changes\n")?;
    caller.write("etc/master.d/top.conf", "state_top: other.sls\n")?;

    caller.check_output("salt-ssh web1 state.apply", 0, &["ID: chosen", "Succeeded: 1"])?;
    caller.check_output("salt-ssh -s web1 state.apply none", 20, &["Data failed to compile"])?;
    Ok(())
}

#[test]
fn the_options_of_a_host_are_merged_with_ssh_minion_opts() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::BusyBox)?;
    let own = json!({"minion_opts": {"failhard": false}});
    let caller = Caller::new(&host.access.roster_with("web1", own))?;
    let shared = "ssh_minion_opts: {failhard: True, grains: {site: north}}\n";
    caller.write("etc/master.d/ssh.conf", shared)?;
    let states = "a: test.fail_without_changes\n{{ grains.site }}: test.succeed_without_changes\n";
    caller.write("salt/site.sls", states)?;

    caller.check_output("salt-ssh web1 state.apply site", 20, &["ID: north", "Succeeded: 1"])?;
    Ok(())
}

#[test]
fn a_host_needs_no_flat_roster() -> anyhow::Result<()> {
    let (host, caller) = start(&[])?;
    caller.write("ssh_config", &host.access.ssh_config())?;
    let id = |options: &str| caller.run(&format!("salt-ssh --out txt {options} grains.get id"));

    assert_eq!(id("--roster sshconfig --roster-file ssh_config 'web*'")?, "web1: web1");

    let address = host.access.address;
    let options = format!(
        "--ssh-option Port={} --ssh-option UserKnownHostsFile={} --priv {} deploy@{}",
        address.port(),
        host.access.known_hosts().display(),
        host.access.client_key().display(),
        address.ip()
    );
    assert_eq!(id(&options)?, format!("{0}: {0}", address.ip()));
    assert!(host.log().contains("Accepted publickey for deploy"), "{}", host.log());
    Ok(())
}

#[test]
fn askpass_reads_the_password_from_the_terminal() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let entry = json!({"user": "plain", "priv": null, "ssh_options": ["PubkeyAuthentication=no"]});
    let caller = Caller::new(&host.access.roster_with("web1", entry))?;

    // The prompt discards earlier input, so the password is typed until the command has ended.
    let line = format!(
        "while echo {PASSWORD}; do sleep 0.5; done | \
         timeout 120 script -qec 'salt-ssh --askpass web1 -r whoami' /dev/null"
    );

    caller.check_output(&line, 0, &["Password: ", "plain"])?;
    Ok(())
}
