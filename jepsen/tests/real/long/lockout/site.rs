//! The masters and hosts of a test of lock-outs, and the checks that these tests share.

use crate::support::machine::{Machine, REPOSITORY, master_addresses};
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SLOW_ELECTIONS};
use saltern_wait::Wait;
use saltern_wire::undo::{REPORT_KEY, UNDONE_TAG, UndoReport};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;

/// The period of the guarded runs. Half of it is enough for a probe to time out.
pub const PERIOD: Duration = Duration::from_secs(15);

/// The file that exists on a host until its run is confirmed or undone.
pub const UNCONFIRMED: &str = "/var/lib/saltern/minion/undo/unconfirmed";

/// The time that a host gets for all stages of an undo, on a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/long/lockout");

/// Masters that serve the state tree of these tests, which is also in `$LAB/salt`.
pub struct Site {
    pub masters: RealCluster,
    pub shell: Shell,
}

/// A machine whose minion runs under systemd.
pub struct Host {
    pub id: String,
    pub machine: Machine,
}

/// The return of one host, as `saltern job show` prints it.
pub struct Return(pub Value);

impl Site {
    /// Starts `count` masters, with the lines `master_extra` in their configuration.
    pub async fn start(count: u8, master_extra: &str) -> anyhow::Result<Self> {
        let options = RealClusterOptions {
            masters: count.into(),
            addresses: master_addresses(count),
            master_extra: format!("{SLOW_ELECTIONS}profile: lan\n{master_extra}"),
            ..RealClusterOptions::default()
        };
        let masters = RealCluster::start_masters_only(options).await?;

        let shell = Shell::of(&masters)?;
        shell.run(&format!("cp -r {FIXTURES}/salt $LAB"))?;
        shell.retry("saltern files push $LAB/salt")?;
        Ok(Self { masters, shell })
    }

    /// Starts `count` masters and the host `web-1`.
    pub async fn with_host(count: u8) -> anyhow::Result<(Self, Host)> {
        let site = Self::start(count, "").await?;
        let host = site.add_host(1, Vec::new()).await?;
        Ok((site, host))
    }

    /// Boots the host `web-<number>` with the further `mounts`, and waits until its minion answers.
    pub async fn add_host(&self, number: u8, mut mounts: Vec<String>) -> anyhow::Result<Host> {
        let cluster = &self.masters.cluster;
        mounts.extend([
            format!("-m{}:/opt/saltern-minion", cluster.fleet.binaries().minion.display()),
            format!("-m{REPOSITORY}/ops/deploy/systemd:/opt/units"),
            format!("-m{FIXTURES}/scripts:/opt/scripts"),
        ]);
        let id = format!("web-{number}");
        let octet = number + 9;
        let machine = Machine::start(&id, octet, &mounts).await?;

        let addresses = cluster.fleet.masters.iter().map(|master| master.address.to_string());
        let addresses = Vec::from_iter(addresses).join(",");
        let pin = &cluster.ca_fingerprint;
        machine.run(&format!("/opt/scripts/install {octet} {addresses} {pin}")).await?;

        self.shell.retry(&format!("saltern key accept {id}"))?;
        let host = Host { id, machine };
        self.wait_for_ping(&host).await?;
        Ok(host)
    }

    /// Boots a host like [`Self::add_host`], and lets it join the masters.
    pub async fn add_master_host(
        &self,
        number: u8,
        mut mounts: Vec<String>,
    ) -> anyhow::Result<Host> {
        let program = self.masters.cluster.fleet.binaries().master.display();
        let files = self.shell.run(&format!(
            r#"echo -m{program}:/opt/saltern-master
            ldd {program} | awk '/=>/ {{print "-m" $3 ":/opt/libraries/" $1}}'"#
        ))?;
        mounts.extend(files.lines().map(str::to_owned));
        let host = self.add_host(number, mounts).await?;

        let token = self.shell.retry("saltern cluster join-token")?;
        host.machine.run(&format!("/opt/scripts/join-masters {token} '{SLOW_ELECTIONS}'")).await?;
        Ok(host)
    }

    /// Starts a guarded run of the comma-separated `sls`, and returns its jid.
    pub async fn start_guarded(&self, host: &Host, sls: &str) -> anyhow::Result<String> {
        self.wait_for_ping(host).await?;
        let period = PERIOD.as_secs();
        self.shell.start_job(&format!("{} state.apply {sls} confirm_within={period}", host.id))
    }

    /// Makes a guarded run of the comma-separated `sls`, and returns its result.
    pub async fn apply_guarded(&self, host: &Host, sls: &str) -> anyhow::Result<Return> {
        let jid = self.start_guarded(host, sls).await?;
        self.wait_for_return(host, &jid).await
    }

    /// Waits until the masters have the return of `host` for the job `jid`.
    pub async fn wait_for_return(&self, host: &Host, jid: &str) -> anyhow::Result<Return> {
        let check = async || {
            // The exit code is that of the job.
            let job = self.shell.run(&format!("saltern job show {jid} -o json || true"))?;
            let job: Value = serde_json::from_str(&job)?;
            let found =
                job["returns"].get(&host.id).with_context(|| format!("no return: {job}"))?;
            anyhow::Ok(Return(found.clone()))
        };
        host.with_log(recovery().until_ok(check).await).await
    }

    /// Waits until the minion of `host` answers a job.
    pub async fn wait_for_ping(&self, host: &Host) -> anyhow::Result<()> {
        let ping = format!("saltern run {} test.ping", host.id);
        host.with_log(recovery().until_ok(async || self.shell.run(&ping).map(drop)).await).await
    }

    /// Checks that a restarted agent connects, because an old session proves nothing.
    pub async fn expect_reachable(&self, host: &Host) -> anyhow::Result<()> {
        host.restart_agent("").await?;
        self.wait_for_ping(host).await
    }
}

impl Host {
    /// Returns a line for each configuration file, package, unit, rule, address and route.
    pub async fn describe(&self) -> anyhow::Result<BTreeSet<String>> {
        let lines = self.machine.run("/opt/scripts/describe").await?;
        Ok(lines.lines().map(|line| line.trim().to_owned()).collect())
    }

    /// Waits until the host has no unconfirmed run, and matches the description `expected`.
    pub async fn wait_for_description(&self, expected: &BTreeSet<String>) -> anyhow::Result<()> {
        self.wait_for_verdict().await?;

        // The guard removes its own files and units after the verdict.
        let check = async || {
            let found = self.describe().await?;
            let missing = Vec::from_iter(expected.difference(&found));
            let added = Vec::from_iter(found.difference(expected));
            ensure!(found == *expected, "missing: {missing:#?}\nadded: {added:#?}");
            anyhow::Ok(())
        };
        self.with_log(Wait::here().every(Duration::from_secs(1)).until_ok(check).await).await
    }

    /// Waits until the host has no unconfirmed run.
    pub async fn wait_for_verdict(&self) -> anyhow::Result<()> {
        self.wait_for_script(&format!("test ! -e {UNCONFIRMED}")).await
    }

    /// Waits until a guarded run has reached `pause.sls`.
    pub async fn wait_for_pause(&self) -> anyhow::Result<()> {
        self.wait_for_script(&format!("ls /run/paused {UNCONFIRMED}")).await
    }

    /// Lets the run continue after `pause.sls`.
    pub async fn resume(&self) -> anyhow::Result<()> {
        self.machine.run("rm /run/paused").await.map(drop)
    }

    /// Repeats `script` on the host until it succeeds.
    pub async fn wait_for_script(&self, script: &str) -> anyhow::Result<()> {
        let result = recovery().until_ok(async || self.machine.run(script).await.map(drop)).await;
        self.with_log(result).await
    }

    /// Restarts the agent with `variable`, which is `NAME=VALUE` or empty. The next agent does not
    /// get the variable.
    pub async fn restart_agent(&self, variable: &str) -> anyhow::Result<()> {
        let script = format!(
            "echo '{variable}' > /run/minion.env
            systemctl reset-failed saltern-minion
            systemctl restart saltern-minion
            rm /run/minion.env"
        );
        self.machine.run(&script).await.map(drop)
    }

    /// Returns `result`, after printing the end of the host's log if it is an error.
    async fn with_log<T>(&self, result: anyhow::Result<T>) -> anyhow::Result<T> {
        if result.is_err()
            && let Ok(log) = self.machine.run("journalctl --unit 'saltern*' --lines 100").await
        {
            println!("The log of {}:\n{log}", self.id);
        }
        result
    }
}

impl Return {
    /// Returns whether the host has undone the run.
    pub fn is_undone(&self) -> bool {
        self.0["return"].get(UNDONE_TAG).is_some()
    }

    /// Returns the report of the undo. Fails unless the run is undone and counts as a failure.
    pub fn report(&self) -> anyhow::Result<UndoReport> {
        let entry = &self.0["return"][UNDONE_TAG];
        ensure!(self.is_undone(), "the run was not undone: {:#}", self.0);
        ensure!(entry["result"] == false && self.0["retcode"] != 0, "{:#}", self.0);

        let report: UndoReport = serde_json::from_value(entry[REPORT_KEY].clone())?;
        println!("{report}");
        Ok(report)
    }

    /// Checks that the run has succeeded.
    pub fn expect_confirmed(&self) -> anyhow::Result<()> {
        ensure!(!self.is_undone() && self.0["retcode"] == 0, "not confirmed: {:#}", self.0);
        Ok(())
    }

    /// Checks that the run has failed, and that its result contains each of `parts`.
    pub fn expect_failure(&self, parts: &[&str]) -> anyhow::Result<()> {
        let text = self.0["return"].to_string();
        let has_parts = parts.iter().all(|part| text.contains(part));
        ensure!(has_parts && self.0["retcode"] != 0, "no failure with {parts:?}: {:#}", self.0);
        Ok(())
    }
}

/// Returns a wait that is long enough for a host to recover.
#[track_caller]
pub fn recovery() -> Wait {
    Wait::here().within(RECOVERY_TIMEOUT).every(Duration::from_millis(500))
}
