//! `saltern ssh attach` makes a host without an agent an ordinary minion, whose jobs survive the
//! death of `ssh`.

use crate::support::shell::Shell;
use crate::support::ssh_host;
use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_lab::ssh::{SshHost, System};
use saltern_wait::Wait;
use serde_json::json;
use std::fs;
use std::process::Child;

const ATTACH: &str = "saltern ssh attach web1 --roster-file $LAB/roster";

/// A command that counts its starts, and runs until the file `/tmp/go` exists.
const GATED: &str =
    "'echo start >> /tmp/starts; until [ -e /tmp/go ]; do sleep 0.1; done; echo opened-$((6*7))'";

/// A cluster without minions, and the host `web1` in the roster `$LAB/roster`. The host's sessions
/// have no network, so `ssh` is their only way to a master.
struct Lab {
    cluster: RealCluster,
    shell: Shell,
    host: SshHost,
}

/// A running `saltern ssh attach`, which is stopped when this value is dropped.
struct Attach(Child);

impl Lab {
    /// Starts the cluster and the host. `entry` changes the host's entry in the roster.
    async fn start(masters: usize, entry: serde_json::Value) -> anyhow::Result<Self> {
        Self::around(RealCluster::start_with_slow_elections(masters, 0).await?, entry)
    }

    /// Starts the host for a `cluster` that is already running.
    fn around(cluster: RealCluster, mut entry: serde_json::Value) -> anyhow::Result<Self> {
        let shell = Shell::of(&cluster)?;
        let host = ssh_host::start("web1", System::Debian)?;
        entry["ssh_options"] = json!([host.offline_option()]);
        fs::write(cluster.dir.path().join("roster"), host.access.roster_with("web1", entry))?;
        Ok(Self { cluster, shell, host })
    }

    /// Starts attaching the host, with all output in the file `$LAB/{log}`.
    fn attach(&self, log: &str) -> anyhow::Result<Attach> {
        Ok(Attach(self.shell.command(&format!("exec {ATTACH} > $LAB/{log} 2>&1")).spawn()?))
    }

    /// Waits until the file `$LAB/{log}` has at least `count` lines that begin with `start`.
    fn wait_for_lines(&self, log: &str, start: &str, count: usize) -> anyhow::Result<()> {
        let counted = format!("[ $(grep -c '^{start}' $LAB/{log}) -ge {count} ]");
        self.shell.retry(&format!("{counted} || ! cat $LAB/{log}")).map(drop)
    }

    /// Waits until the shell `condition` holds on the host.
    async fn wait_on_host(&self, condition: &str) -> anyhow::Result<()> {
        Wait::here().until_ok(async || self.host.run(condition)).await.map(drop)
    }

    /// Pushes a state `motd`, which writes the pillar's greeting to `/etc/motd`.
    fn push_trees(&self) -> anyhow::Result<()> {
        let state = "/etc/motd: {file.managed: [source: salt://motd.txt, template: jinja]}";
        for (name, content) in [
            ("salt/motd.sls", state),
            ("salt/motd.txt", "{{ pillar.greeting }} {{ grains.id }}\n"),
            ("pillar/top.sls", "base: {web1: [web]}"),
            ("pillar/web.sls", "greeting: hello"),
        ] {
            let path = self.cluster.dir.path().join(name);
            fs::create_dir_all(path.parent().context("a directory")?)?;
            fs::write(path, content)?;
        }

        self.shell.retry("saltern files push $LAB/salt")?;
        self.shell.retry("saltern files push --pillar $LAB/pillar").map(drop)
    }
}

impl Attach {
    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }

    /// Kills the `ssh` process that the command has started.
    fn kill_ssh(&self) -> anyhow::Result<()> {
        let processes = procfs::process::all_processes()?.flatten();
        let ssh = processes
            .filter_map(|process| process.stat().ok())
            .find(|stat| stat.comm == "ssh" && u32::try_from(stat.ppid) == Ok(self.0.id()));
        let pid = ssh.and_then(|stat| Pid::from_raw(stat.pid)).context("no ssh is running")?;
        Ok(kill_process(pid, Signal::KILL)?)
    }
}

impl Drop for Attach {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ = self.signal(Signal::TERM);
            let _ = self.signal(Signal::CONT);
            let _ = self.0.wait();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_other_than_root_is_attached_over_a_terminal_and_has_a_cache() -> anyhow::Result<()>
{
    let entry = json!({"user": "deploy", "sudo": true, "sudo_user": "plain", "tty": true});
    let lab = Lab::start(1, entry).await?;
    lab.push_trees()?;

    let _attach = lab.attach("log")?;
    lab.wait_for_lines("log", "web1: attached: connected to master", 1)?;

    lab.shell.retry("salt web1 cp.cache_file salt://motd.txt | grep saltern/attached/cache/")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_that_sudo_refuses_ends_the_logins_to_its_host() -> anyhow::Result<()> {
    let lab = Lab::start(1, json!({"user": "guarded", "sudo": true, "passwd": "sprats"})).await?;

    let parts = ["sudo refused the password", "could lock the account"];
    lab.shell.check_output(&format!("timeout 120 {ATTACH}"), 78, &parts)?;

    assert_eq!(lab.host.log().matches("Accepted").count(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_that_sshd_refuses_ends_the_logins_to_its_host() -> anyhow::Result<()> {
    let lab = Lab::start(1, json!({"user": "plain", "priv": null, "passwd": "sprats"})).await?;

    let parts = ["authentication failed", "could lock the account"];
    lab.shell.check_output(&format!("timeout 120 {ATTACH}"), 78, &parts)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attached_host_is_an_ordinary_minion_that_fails_over() -> anyhow::Result<()> {
    let mut lab = Lab::start(3, json!({"grains": {"role": "web"}})).await?;
    lab.push_trees()?;

    let mut attach = lab.attach("log")?;
    lab.wait_for_lines("log", "web1: attached: connected to master", 1)?;
    lab.shell.retry("salt -G role:web test.ping")?;
    lab.shell.run("salt web1 state.apply motd")?;
    assert_eq!(fs::read_to_string(lab.host.path("/etc/motd"))?, "hello web1\n");
    lab.shell.check_output("saltern key enrolment list", 0, &["There are no enrolment tokens"])?;

    // The host gets its program with each login, so an upgrade skips it and goes on.
    let upgrade = "saltern minion upgrade web1 --binary /bin/true";
    lab.shell.check_output(upgrade, 0, &["skipped", "gets its program with each login"])?;

    // The agent changes its master within the same login.
    let master = lab.cluster.master_of(0, "web1").await?;
    lab.cluster.kill_master(master)?;
    lab.shell.retry("salt web1 test.ping")?;
    assert_eq!(lab.host.log().matches("Accepted").count(), 1);

    // Nothing runs on the host after the command has stopped.
    attach.signal(Signal::TERM)?;
    assert!(attach.0.wait()?.success());
    lab.wait_on_host("flock -n /var/lib/saltern/minion/lock true").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_runs_once_and_returns_after_ssh_was_killed() -> anyhow::Result<()> {
    let lab = Lab::start(1, json!({})).await?;
    let attach = lab.attach("log")?;
    lab.wait_for_lines("log", "web1: attached", 1)?;

    // The job cannot have come by another way than through `ssh`.
    let fleet = &lab.cluster.cluster.fleet;
    let port = format!("/dev/tcp/{}/{}", fleet.masters[0].address, fleet.ports().session);
    let connect = format!("salt web1 cmd.run 'bash -c \": > {port}\"'");
    lab.shell.check_output(&connect, 1, &["Network is unreachable"])?;
    let jid = lab.shell.start_job(&format!("web1 cmd.run {GATED}"))?;
    lab.wait_on_host("test -e /tmp/starts").await?;

    // The next login finds the job still running.
    attach.kill_ssh()?;
    lab.wait_for_lines("log", "web1: failed: the SSH connection was lost", 1)?;
    lab.wait_for_lines("log", "web1: attached", 2)?;

    // The job ends while there is no login, because the command is suspended.
    attach.signal(Signal::STOP)?;
    attach.kill_ssh()?;
    lab.wait_on_host("flock -n /var/lib/saltern/minion/lock touch /tmp/go").await?;
    lab.wait_on_host(&format!("test -e /var/lib/saltern/minion/outbox/{jid}")).await?;
    let returned = format!("saltern job show {jid} -o json | grep opened-42");
    lab.shell.check_output(&returned, 1, &[])?;

    attach.signal(Signal::CONT)?;
    lab.shell.retry(&returned)?;
    assert_eq!(fs::read_to_string(lab.host.path("/tmp/starts"))?, "start\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_takes_over_from_the_first() -> anyhow::Result<()> {
    let lab = Lab::start(1, json!({"user": "plain"})).await?;
    let first = lab.attach("first")?;
    lab.wait_for_lines("first", "web1: attached", 1)?;
    let _second = lab.attach("second")?;
    lab.wait_for_lines("second", "web1: waiting: another process has attached the host", 1)?;
    lab.shell.check_output(&format!("{ATTACH} --once"), 0, &["web1: skipped: another process"])?;

    drop(first);

    lab.wait_for_lines("second", "web1: attached", 1)?;
    lab.shell.check_output("salt web1 cmd.run 'id -un'", 0, &["plain"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn once_catches_up_on_deployments_and_leaves() -> anyhow::Result<()> {
    let lab = Lab::start(1, json!({"user": "deploy", "sudo": true})).await?;
    let once = format!("{ATTACH} --once");
    lab.push_trees()?;
    lab.shell.check_output(&once, 0, &["web1: attached", "web1: done: no job is open"])?;

    lab.shell.check_output("saltern apply web1 motd --queue 1d --yes -t 1", 3, &[])?;
    let as_yaml = format!("{once} -o yaml | grep -c -e '^---$' -e '^state: done$'");
    assert_eq!(lab.shell.run(&as_yaml)?, "3", "each of the two events is a document");

    assert_eq!(fs::read_to_string(lab.host.path("/etc/motd"))?, "hello web1\n");
    lab.shell.run("saltern job list --active -o json > $LAB/open && ! grep jid $LAB/open")?;
    lab.wait_on_host("flock -n /var/lib/saltern/minion/lock true").await?;

    // A job that does not end cannot keep the command waiting.
    lab.shell.run(&format!("saltern run --async --queue 10m web1 cmd.run {GATED}"))?;
    let limited = format!("{once} --time-limit 3s");
    lab.shell.check_output(&limited, 1, &["was not done within the time limit"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_with_a_deleted_key_does_not_enrol_again_by_itself() -> anyhow::Result<()> {
    let lab = Lab::start(1, json!({})).await?;
    let attach = lab.attach("log")?;
    lab.wait_for_lines("log", "web1: attached", 1)?;
    lab.wait_on_host("test -e /var/lib/saltern/minion/facts").await?;

    // A running command gives no second token, even to a host that pretends to be new.
    lab.shell.run("saltern key delete web1 --yes")?;
    lab.host.run("mv /var/lib/saltern/minion/facts /tmp")?;
    attach.kill_ssh()?;
    lab.wait_for_lines("log", "web1: failed", 1)?;
    lab.wait_for_lines("log", "web1: waiting: the key is not accepted yet", 1)?;
    drop(attach);

    // Neither does a new command, such as the next run of a timer.
    lab.wait_on_host("flock -n /var/lib/saltern/minion/lock mv /tmp/facts /var/lib/saltern/minion")
        .await?;
    let once = format!("{ATTACH} --once");
    lab.shell.check_output(
        &once,
        1,
        &["because its key was deleted", "saltern key accept web1"],
    )?;

    // The id of a rejected key is closed to any other key.
    lab.shell.run("saltern key reject web1 --yes")?;
    lab.host.run("rm -r /var/lib/saltern/minion")?;
    lab.shell.check_output(&once, 1, &["the cluster has another key for minion web1"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_viewer_attaches_the_hosts_that_an_admin_accepts() -> anyhow::Result<()> {
    let lab = Lab::start(1, json!({})).await?;
    lab.shell.run("saltern token create eve --role viewer --target 'web*' > $LAB/eve")?;
    let as_eve = format!("{ATTACH} --token-file $LAB/eve");

    let attach = Attach(lab.shell.command(&format!("exec {as_eve} > $LAB/log 2>&1")).spawn()?);
    lab.wait_for_lines("log", "web1: not enrolling the host, because", 1)?;
    lab.wait_for_lines("log", "web1: .*saltern key accept web1", 1)?;
    lab.shell.retry("saltern key accept web1")?;
    lab.wait_for_lines("log", "web1: attached", 1)?;
    drop(attach);
    lab.wait_on_host("flock -n /var/lib/saltern/minion/lock true").await?;

    // A token for other minions would not see this job, and leave too early.
    lab.shell.run("saltern run --async --queue 10m web1 cmd.run 'touch /tmp/ran'")?;
    lab.shell.run("saltern token create dba --role viewer --target 'db*' > $LAB/dba")?;
    let as_dba = format!("{ATTACH} --once --token-file $LAB/dba");
    lab.shell.check_output(&as_dba, 1, &["web1: failed", "not allowed to read minion web1"])?;

    lab.shell.check_output(&format!("{as_eve} --once"), 0, &["web1: done"])?;
    lab.host.run("test -e /tmp/ran").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn masters_are_reached_under_other_addresses_than_they_advertise() -> anyhow::Result<()> {
    let master_extra = "advertise: 127.255.255.254\n".to_owned();
    let options = RealClusterOptions { masters: 1, master_extra, ..RealClusterOptions::default() };
    let lab = Lab::around(RealCluster::start_with(options).await?, json!({}))?;
    let fleet = &lab.cluster.cluster.fleet;
    let master = format!("{}:{}", fleet.masters[0].address, fleet.ports().session);

    let attach = lab.attach("log")?;
    lab.wait_for_lines("log", "web1: .*127.255.255.254.*cannot reach the master", 1)?;
    drop(attach);
    lab.shell.check_output("saltern key enrolment list", 0, &["There are no enrolment tokens"])?;

    // At the second login, the host has stored the list with the advertised address.
    for _ in 0..2 {
        lab.wait_on_host("flock -n /var/lib/saltern/minion/lock true").await?;
        lab.shell.check_output(
            &format!("{ATTACH} --once --master {master}"),
            0,
            &["web1: done"],
        )?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_cannot_be_attached_says_why() -> anyhow::Result<()> {
    let lab = Lab::start(1, json!({})).await?;
    let once = format!("{ATTACH} --once");
    lab.shell.run(&once)?;

    lab.shell.run("sed s/web1/web2/ $LAB/roster > $LAB/renamed")?;
    let renamed = "saltern ssh attach web2 --once --roster-file $LAB/renamed";
    lab.shell.check_output(renamed, 1, &["web2: failed", "belongs to minion web1"])?;

    lab.host.run("rm -r /var/lib/saltern/minion")?;
    lab.shell.check_output(&once, 1, &["the cluster has another key for minion web1"])?;

    lab.host.run("mkdir -p /etc/saltern && echo 'master: m1' > /etc/saltern/minion.yaml")?;
    lab.shell.check_output(&once, 0, &["web1: skipped: the host has an installed agent"]).map(drop)
}
