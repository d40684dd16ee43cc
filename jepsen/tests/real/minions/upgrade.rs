//! A minion's switch to an uploaded binary, and its return to the old one.
//!
//! Nothing restarts these minions, so the tests also show that no service manager is needed.
//! `long::machine` tests the same under systemd.

use crate::support::minion_builds::{broken_minion, other_minion};
use crate::support::shell::{Shell, check_command_output};
use anyhow::{Context, ensure};
use saltern_fleet::process::Process;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_wait::Wait;
use saltern_wire::binary::BinaryId;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// A cluster whose minions record each of their starts.
struct UpgradeLab {
    cluster: RealCluster,
    shell: Shell,
    /// The directory of the file `starts`, which gets a line from each `run_on_start` schedule.
    records: TempDir,
}

impl UpgradeLab {
    async fn start(minions: usize) -> anyhow::Result<Self> {
        Self::with_masters(1, minions).await
    }

    async fn with_masters(masters: usize, minions: usize) -> anyhow::Result<Self> {
        let records = tempfile::tempdir()?;
        let minion_extra = format!(
            "schedule:\n  start: {{function: cmd.run, args: ['echo >> {}/starts'], days: 1, \
             run_on_start: true}}\n",
            records.path().display()
        );
        let options =
            RealClusterOptions { masters, minions, minion_extra, ..RealClusterOptions::default() };
        let cluster = RealCluster::start_with(options).await?;

        let lab = Self { shell: Shell::of(&cluster)?, cluster, records };
        lab.wait_for_starts(minions).await?;
        Ok(lab)
    }

    /// Waits until the minions together have run their schedule exactly `count` times.
    async fn wait_for_starts(&self, count: usize) -> anyhow::Result<()> {
        Wait::here()
            .until_ok(async || {
                let starts =
                    fs::read_to_string(self.records.path().join("starts"))?.lines().count();
                ensure!(starts == count, "{starts} starts instead of {count}");
                Ok(())
            })
            .await
    }

    /// Returns the path of `name` in the directory of the first minion's uploaded programs.
    fn programs(&self, name: &str) -> PathBuf {
        self.cluster.cluster.fleet.minions[0].data().join("programs").join(name)
    }

    /// Returns the process of the first minion.
    fn process(&mut self) -> anyhow::Result<&mut Process> {
        self.cluster.cluster.fleet.minions[0].process.as_mut().context("the minion is stopped")
    }

    /// Returns the program that the process of the first minion runs.
    fn running_program(&mut self) -> anyhow::Result<PathBuf> {
        Ok(fs::read_link(format!("/proc/{}/exe", self.process()?.id()))?)
    }

    /// Returns the program with which the minions are started.
    fn installed_program(&self) -> anyhow::Result<PathBuf> {
        Ok(self.cluster.cluster.fleet.binaries().minion.canonicalize()?)
    }

    /// Kills the first minion if it is running, and waits until the data directory is free.
    fn kill_minion(&mut self) -> anyhow::Result<()> {
        let minion = &mut self.cluster.cluster.fleet.minions[0];
        minion.process = None;
        self.shell.retry(&format!("flock -n {}/lock true", minion.data().display())).map(drop)
    }

    /// Starts the first minion again, and waits until it answers.
    fn restart_minion(&mut self) -> anyhow::Result<()> {
        self.kill_minion()?;
        self.cluster.cluster.fleet.start_minion(0)?;
        self.shell.retry("salt minion-1 test.ping").map(drop)
    }

    /// Starts an upgrade of the first minion to `binary`, and returns its jid.
    fn start_upgrade(&self, binary: &Path) -> anyhow::Result<String> {
        self.shell.run(&format!(
            "saltern minion upgrade minion-1 --binary {} --connect-timeout 10m --async \
             | grep -ow '[0-9]\\{{20\\}}' | head -n 1",
            binary.display()
        ))
    }

    /// Waits until the result of the job `jid` contains `text`.
    fn wait_for_result(&self, jid: &str, text: &str) -> anyhow::Result<()> {
        self.shell.retry(&format!("saltern job show {jid} -o json | grep -F '{text}'")).map(drop)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binary_that_crashes_at_start_leaves_the_host_connected_and_stops_the_batch()
-> anyhow::Result<()> {
    let mut lab = UpgradeLab::start(3).await?;
    let binary = broken_minion(lab.cluster.dir.path(), r#"fputs("boom\n", stderr); abort();"#)?;

    let upgrade = format!("saltern minion upgrade '*' --batch 1 --binary {}", binary.display());
    let parts = ["the minion keeps version", "ended before it had connected", "SIGABRT", "boom"];
    lab.shell.check_output(&upgrade, 1, &parts)?;

    // Every minion answers, from the process and the program with which it was started.
    lab.shell.run("salt '*' test.ping")?;
    assert_eq!(lab.cluster.cluster.fleet.first_dead(), None);
    assert_eq!(lab.running_program()?, lab.installed_program()?);
    lab.wait_for_starts(3).await?;

    // The job is over, and has reached only one minion.
    lab.shell.retry("lacks agent.upgrade saltern job list --active")?;
    let minions = lab.cluster.cluster.fleet.minions.iter();
    assert_eq!(minions.filter(|minion| minion.data().join("programs").exists()).count(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binary_that_exits_hangs_or_fails_later_is_rolled_back() -> anyhow::Result<()> {
    let mut lab = UpgradeLab::start(1).await?;
    let claim_connection = format!(
        r#"system("sed -i /phase/s/trial/connected/ {}");"#,
        lab.programs("attempt.json").display()
    );
    let cases = [
        ("return 0;".to_owned(), "10m", "ended before it had connected (exit status: 0)"),
        ("return 78;".to_owned(), "10m", "ended before it had connected (exit status: 78)"),
        ("pause();".to_owned(), "5s", "did not connect to a master within 5 s"),
        (format!("{claim_connection} sleep(1); abort();"), "10m", "SIGABRT"),
        (format!("{claim_connection} pause();"), "10m", "failed while it stopped"),
    ];

    for (body, timeout, reason) in cases {
        let binary = broken_minion(lab.cluster.dir.path(), &body)?;
        let upgrade = format!(
            "saltern minion upgrade minion-1 --connect-timeout {timeout} --binary {}",
            binary.display()
        );

        lab.shell.check_output(&upgrade, 1, &[reason])?;

        assert_eq!(lab.running_program()?, lab.installed_program()?, "{body}");
        let id = BinaryId::of(fs::File::open(binary)?)?;
        assert!(!lab.programs(id.as_str()).exists(), "{body}: the binary was not deleted");
    }

    lab.wait_for_starts(1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_agent_does_not_stop_for_a_binary_that_cannot_be_its_minion() -> anyhow::Result<()> {
    let lab = UpgradeLab::start(1).await?;

    // Byte 18 of an ELF file names its processor, and 183 is aarch64.
    let mut for_arm = fs::read("/bin/true")?;
    for_arm[18] = 183;
    fs::write(lab.cluster.dir.path().join("for-arm"), for_arm)?;

    for (binary, reason) in [
        ("$LAB/for-arm", "it is built for aarch64, but this host is x86_64"),
        ("/bin/false", "it does not run on this host"),
        ("/bin/true", "it is not saltern-minion"),
    ] {
        let upgrade = format!("saltern minion upgrade minion-1 --binary {binary}");
        lab.shell.check_output(&upgrade, 1, &[reason])?;
    }

    let config = lab.cluster.cluster.fleet.minions[0].config();
    let call =
        format!("saltern-minion call -c {} agent.upgrade {}", config.display(), "a".repeat(64));
    lab.shell.check_output(&call, 1, &["works only as a job"])?;

    assert!(!lab.programs("attempt.json").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_signal_during_the_trial_ends_both_agents_and_fails_the_job() -> anyhow::Result<()> {
    let mut lab = UpgradeLab::start(1).await?;
    let pid_file = lab.cluster.dir.path().join("child");
    let body = format!(r#"system("echo $PPID > {}"); pause();"#, pid_file.display());
    let jid = lab.start_upgrade(&broken_minion(lab.cluster.dir.path(), &body)?)?;
    let child = lab.shell.retry("grep . $LAB/child")?;

    lab.process()?.terminate();
    let exit =
        Wait::here().until_ok(async || lab.process()?.try_wait().context("it still runs")).await?;

    assert!(exit.status.success(), "{:?}", exit.last_lines);
    assert!(!Path::new("/proc").join(child).exists());
    lab.restart_minion()?;
    lab.wait_for_result(&jid, "the minion was stopped during the upgrade")
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_real_binary_a_kill_during_the_trial_leaves_the_old_program() -> anyhow::Result<()> {
    let mut lab = UpgradeLab::start(1).await?;
    let (binary, _) = other_minion(&lab.cluster)?;
    let jid = lab.start_upgrade(&binary)?;

    // The old agent is frozen, so that its trial cannot end. The new one must die with it.
    let freeze = format!(
        "grep -q 'phase.*connected' {} && kill -STOP {}",
        lab.programs("attempt.json").display(),
        lab.process()?.id()
    );
    lab.shell.retry(&freeze)?;
    lab.restart_minion()?;

    lab.wait_for_result(&jid, "was restarted during the upgrade")?;
    assert_eq!(lab.running_program()?, lab.installed_program()?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_real_binary_the_upgrade_keeps_jobs_and_survives_a_restart() -> anyhow::Result<()> {
    let mut lab = UpgradeLab::start(1).await?;
    let (binary, id) = other_minion(&lab.cluster)?;
    let installed = BinaryId::of(fs::File::open(lab.installed_program()?)?)?;
    let script =
        "echo >> $LAB/ran; until [ -e $LAB/go ]; do sleep 0.2; done; echo finished | tr a-z A-Z";
    let jid = lab.shell.start_job(&format!("minion-1 cmd.run \"{script}\""))?;
    lab.shell.retry("test -e $LAB/ran")?;

    let upgrade = format!("saltern minion upgrade minion-1 --binary {}", binary.display());
    lab.shell.check_output(&upgrade, 0, &[id.as_str(), installed.as_str()])?;

    // The same process runs the new program, and has started only once more.
    let uploaded = lab.programs(id.as_str()).join("saltern-minion").canonicalize()?;
    assert_eq!(lab.running_program()?, uploaded);
    assert_eq!(BinaryId::of(fs::File::open(lab.installed_program()?)?)?, installed);
    lab.shell.retry(&format!("salt -G saltern_sha256:{id} test.ping"))?;
    lab.wait_for_starts(2).await?;

    // The cache of the masters' files has no second copy of the binary.
    let cache = lab.cluster.cluster.fleet.minions[0].data().join("objects");
    assert_eq!(lab.shell.run(&format!("find {} -type f -size +1M", cache.display()))?, "");

    // The job of the old agent ends normally, and leaves no zombie.
    lab.shell.run("touch $LAB/go")?;
    lab.wait_for_result(&jid, "FINISHED")?;
    assert_eq!(lab.shell.run("wc -l < $LAB/ran")?, "1");
    let pid = lab.process()?.id();
    lab.shell.retry(&format!("! cat /proc/[0-9]*/stat 2> /dev/null | grep ') Z {pid} '"))?;

    // A second upgrade changes nothing.
    let record = fs::read_to_string(lab.programs("attempt.json"))?;
    lab.shell.check_output(&upgrade, 0, &["changed", "False"])?;
    assert_eq!(fs::read_to_string(lab.programs("attempt.json"))?, record);

    // The installed program hands over, for a call and for the agent.
    let config = lab.cluster.cluster.fleet.minions[0].config().display().to_string();
    let call = format!("saltern-minion call -c {config} cmd.run 'readlink /proc/$PPID/exe; true'");
    lab.shell.check_output(&call, 0, &[id.as_str()])?;
    lab.restart_minion()?;
    assert_eq!(lab.running_program()?, uploaded);

    // A new agent whose trial nothing watches gives up, and does not block the next start.
    lab.kill_minion()?;
    fs::write(lab.programs("attempt.json"), record.replace("succeeded", "trial"))?;
    let run = format!("saltern-minion run -c {config}");
    lab.shell.check_output(&run, 75, &["has started this program was interrupted"])?;
    lab.restart_minion()?;

    // The runbook's way back to the installed program.
    fs::remove_dir_all(lab.programs(""))?;
    lab.restart_minion()?;
    assert_eq!(lab.running_program()?, lab.installed_program()?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_real_binary_the_batch_and_the_command_outlive_the_leader() -> anyhow::Result<()> {
    let mut lab = UpgradeLab::with_masters(3, 2).await?;
    let (binary, id) = other_minion(&lab.cluster)?;

    // The command uploads to the leader, and follows the job there.
    let leader = lab.cluster.leader(0).await?;
    let fleet = &lab.cluster.cluster.fleet;
    let servers =
        format!("unix://{},{}", fleet.masters[leader].socket().display(), fleet.server_list());
    let line = format!("saltern minion upgrade '*' --batch 1 --binary {}", binary.display());
    let mut command = lab.shell.command(&line);
    command.env("SALTERN_SERVER", servers);
    let upgrade = tokio::task::spawn_blocking(move || command.output());

    // The leader dies when the first agent has stopped, and before the second has the binary.
    let record = lab.programs("attempt.json");
    let other_record = fleet.minions[1].data().join("programs/attempt.json");
    lab.shell.retry(&format!("test -e {} -o -e {}", record.display(), other_record.display()))?;
    lab.cluster.kill_master(leader)?;

    check_command_output(&line, &upgrade.await??, 0, &["# of minions returned: 2"])?;
    for minion in ["minion-1", "minion-2"] {
        lab.shell.retry(&format!("salt {minion} grains.get saltern_sha256 | grep {id}"))?;
    }
    lab.wait_for_starts(4).await
}
