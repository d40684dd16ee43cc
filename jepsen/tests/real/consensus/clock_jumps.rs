//! Masters that start with clocks far from the cluster's time. libfaketime shifts their clocks.

use crate::support::backup_steps::{restore_backup, save_backup};
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_api_types::clock::ClockStatus;
use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::nemesis::clock::{self, NO_SKEW};
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use saltern_lab::schema;
use saltern_wait::Wait;
use std::process::Command;
use std::time::Duration;

const YEAR_AHEAD: &str = "+365d";
const YEAR_BEHIND: &str = "-365d";
const MONTH_AHEAD: &str = "+30d";

/// A schedule that appends a line to a file every two seconds.
const SCHEDULE: &str = "\
schedule:
  beat: {function: cmd.run, args: ['echo >> LAB/beats'], tgt: minion-1, seconds: 2}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_year_ahead_on_the_only_master_destroys_nothing() -> anyhow::Result<()> {
    check_wrong_start(1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_year_ahead_on_all_three_masters_destroys_nothing() -> anyhow::Result<()> {
    check_wrong_start(3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_year_ahead_on_one_of_three_masters_changes_nothing() -> anyhow::Result<()> {
    let mut lab = ClockLab::start(3).await?;

    for first_clock in [YEAR_AHEAD, NO_SKEW] {
        lab.restart(&[first_clock, NO_SKEW, NO_SKEW]).await?;
        lab.check_intact().await?;
    }
    lab.shell.run("lacks clock.compare saltern audit -o json --limit 100").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clocks_that_are_set_while_the_master_runs_destroy_nothing() -> anyhow::Result<()> {
    let mut lab = ClockLab::start(1).await?;
    lab.restart(&[YEAR_BEHIND]).await?;
    lab.shell.retry("saltern doctor | grep 'behind the cluster.s time'")?;
    lab.check_minion_runs_jobs()?;

    lab.set_clock(0, YEAR_AHEAD)?;
    lab.wait_for_jump(true).await?;
    lab.set_clock(0, NO_SKEW)?;
    lab.check_intact().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_was_off_for_a_month_works_before_and_after_the_confirmation()
-> anyhow::Result<()> {
    let mut lab = ClockLab::start(1).await?;
    lab.restart(&[MONTH_AHEAD]).await?;
    lab.wait_for_jump(true).await?;

    lab.check_minion_runs_jobs()?;
    lab.check_schedule_runs()?;
    lab.shell.run("saltern token create young --role viewer --ttl 1h > $LAB/young")?;
    let young_job = lab.shell.start_job("minion-1 test.ping")?;

    // The client's clock is right, and therefore a month ahead of the job's time.
    let recent = "saltern job list --since 1h --function test.ping -o json";
    let month_later = clock::environment(&lab.master_dir(0))?;
    let variables = month_later.iter().map(|(name, value)| format!("{name}={value}"));
    let variables = variables.collect::<Vec<_>>().join(" ");
    lab.shell.run(&format!("{variables} {recent} | grep {young_job}"))?;

    let confirmed = lab.shell.run("saltern cluster confirm-clock --yes -o json")?;
    let schemas = tempfile::tempdir()?;
    lab.shell.run(&format!("saltern generate schemas {}", schemas.path().display()))?;
    schema::validate(&schemas.path().join("cluster-confirm-clock.json"), &[confirmed.parse()?])?;

    // Only what is older than the downtime has expired.
    lab.wait_for_jump(false).await?;
    lab.shell.retry("saltern status '*' | grep 'Nothing is frozen'")?;
    lab.shell.retry(&format!("! saltern job show {}", lab.old_job))?;
    lab.shell.run(r"lacks '\<old\>' saltern token list")?;
    lab.shell.run("SALTERN_TOKEN=$(cat $LAB/young) saltern key list")?;
    lab.shell.run(&format!("saltern job show {young_job}"))?;
    lab.shell.run("saltern audit -o json | grep clock.confirm")?;
    lab.check_minion_runs_jobs()?;
    lab.check_schedule_runs()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minions_run_jobs_after_a_restore_has_undone_a_confirmed_jump() -> anyhow::Result<()> {
    let mut lab = ClockLab::start(1).await?;
    let archive = lab.test_cluster.dir.path().join("backup.archive");
    save_backup(&lab.test_cluster, &[0], &archive)?;

    // The minion forgets its jobs, among them a batch that lives for a week, and applies states
    // under job ids of the next year.
    lab.shell.run("saltern config set keepalive_interval_ms 200")?;
    lab.restart(&[YEAR_AHEAD]).await?;
    lab.wait_for_jump(true).await?;
    lab.shell.run("saltern cluster confirm-clock --yes")?;
    lab.check_minion_runs_jobs()?;
    lab.shell.run("saltern apply minion-1 app --queue 90d --yes -t 120")?;

    // The backup has no run of the minion's own schedule.
    let add_own = "saltern run minion-1 -t 120 schedule.add";
    let has_own_run = "saltern job list --scheduled --function test.echo -o json | grep test.echo";
    lab.shell.run(&format!("{add_own} own function=test.echo job_args=[hello] seconds=2"))?;
    lab.shell.retry(has_own_run)?;

    lab.test_cluster.kill_master(0)?;
    let data = lab.test_cluster.cluster.fleet.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;
    restore_backup(&lab.test_cluster, 0, &archive)?;
    lab.restart(&[NO_SKEW]).await?;
    lab.wait_for_jump(false).await?;

    lab.shell.retry("saltern unfreeze --restore")?;

    // An automatic run and a deployment are compared with the runs from before the restore.
    lab.push_next_version()?;
    let schedule = "schedule: {enforce: {function: state.apply, args: [app], tgt: minion-1, \
                    seconds: 2}}";
    std::fs::write(lab.test_cluster.dir.path().join("enforce.yaml"), schedule)?;
    lab.shell.run("saltern automation push $LAB/enforce.yaml --yes")?;
    lab.shell.retry(&format!("grep -x {} $LAB/app", lab.version))?;
    lab.shell.run("saltern automation pause enforce")?;
    lab.shell.retry("saltern apply minion-1 app --queue 90d --yes -t 120")?;
    lab.check_minion_runs_jobs()?;

    // The minion's own schedules get jobs again, and their state runs take effect.
    lab.shell.retry(has_own_run)?;
    lab.push_next_version()?;
    lab.shell.run(&format!("{add_own} states function=state.apply job_args=[app] seconds=2"))?;
    lab.shell.retry(&format!("grep -x {} $LAB/app", lab.version)).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_with_a_clock_a_year_ahead_destroys_nothing() -> anyhow::Result<()> {
    let mut lab = ClockLab::start(3).await?;
    let mut client = lab.test_cluster.cluster.client(0);
    let cluster = client.send(ShowClusterStatus).await?.value.cluster;
    lab.stop_masters();

    lab.set_clock(0, YEAR_AHEAD)?;
    let fleet = &lab.test_cluster.cluster.fleet;
    let recovered = Command::new(&fleet.binaries().master)
        .args(["recover", "apply", "--confirm", &cluster.to_string()])
        .args(fleet.root_key_arguments())
        .arg("-c")
        .arg(fleet.masters[0].config())
        .envs(clock::environment(&lab.master_dir(0))?)
        .output()?;
    ensure!(recovered.status.success(), "{}", describe_output(&recovered));
    lab.restart(&[YEAR_AHEAD]).await?;
    lab.wait_for_jump(true).await?;

    lab.set_clock(0, NO_SKEW)?;
    lab.wait_for_jump(false).await?;
    lab.check_history()?;
    lab.check_minion_runs_jobs()
}

/// Starts all of `masters` masters a year ahead, and then again with the right clocks.
async fn check_wrong_start(masters: usize) -> anyhow::Result<()> {
    let mut lab = ClockLab::start(masters).await?;
    lab.test_cluster.cluster.fleet.minions[0].process = None;
    let submit = "saltern run --queue 1h --async minion-1 cmd.run \"touch $LAB/waited\"";
    let waiting = lab.shell.run(&format!("{submit} | grep -o '[0-9]\\{{20\\}}'"))?;

    lab.stop_masters();
    lab.test_cluster.cluster.fleet.start_minion(0)?;
    lab.restart(&vec![YEAR_AHEAD; masters]).await?;
    lab.wait_for_jump(true).await?;

    // New work runs, while the old token and the waiting job are kept but not used.
    lab.shell.run("saltern doctor | grep 'saltern cluster confirm-clock'")?;
    lab.check_minion_runs_jobs()?;
    lab.check_schedule_runs()?;
    lab.shell.run("SALTERN_TOKEN=$(cat $LAB/old) saltern key list 2>&1 | grep 'jumped ahead'")?;
    lab.shell.run(&format!("saltern job why {waiting} minion-1 | grep suspended"))?;
    lab.shell.run("! test -e $LAB/waited")?;

    lab.restart(&vec![NO_SKEW; masters]).await?;
    lab.check_intact().await?;
    lab.shell.retry("test -e $LAB/waited").map(drop)
}

/// A cluster with a finished job, a token, a freeze and a schedule. `minion-2` is the frozen one.
struct ClockLab {
    test_cluster: RealCluster,
    shell: Shell,
    /// The id of a job from before any change of the clocks.
    old_job: String,
    /// The number that the SLS `app` writes to the file of that name.
    version: u32,
}

impl ClockLab {
    async fn start(masters: usize) -> anyhow::Result<Self> {
        let test_cluster = RealCluster::start(masters, 2).await?;
        let shell = Shell::of(&test_cluster)?;
        let dir = test_cluster.dir.path();
        std::fs::create_dir(dir.join("tree"))?;
        std::fs::write(dir.join("beat.yaml"), SCHEDULE.replace("LAB", &dir.to_string_lossy()))?;

        shell.retry("saltern automation push $LAB/beat.yaml --yes")?;
        shell.run("saltern token create old --role viewer --ttl 7d > $LAB/old")?;
        shell.run("saltern freeze minion-2 --reason incident --for 7d")?;
        let old_job = shell.start_job("minion-1 cmd.run 'echo from before'")?;

        let mut lab = Self { test_cluster, shell, old_job, version: 0 };
        lab.check_minion_runs_jobs()?;
        Ok(lab)
    }

    fn stop_masters(&mut self) {
        for master in &mut self.test_cluster.cluster.fleet.masters {
            if let Some(process) = master.process.take() {
                process.kill();
            }
        }
    }

    /// Kills all masters, starts them with one of `clocks` each, and waits for the minions.
    async fn restart(&mut self, clocks: &[&str]) -> anyhow::Result<()> {
        self.stop_masters();
        for (number, skew) in clocks.iter().enumerate() {
            let master = &mut self.test_cluster.cluster.fleet.masters[number];
            master.environment.extend(clock::environment(&master.dir.to_string_lossy())?);
            self.set_clock(number, skew)?;
            self.test_cluster.start_master(number)?;
        }

        for number in 0..clocks.len() {
            self.test_cluster.cluster.wait_for_serving(number, SETTLE_TIMEOUT).await?;
        }
        self.shell.retry("saltern run minion-1 test.ping").map(drop)
    }

    fn master_dir(&self, master: usize) -> String {
        self.test_cluster.cluster.fleet.masters[master].dir.display().to_string()
    }

    fn set_clock(&self, master: usize, skew: &str) -> anyhow::Result<()> {
        Ok(clock::set_skew(&self.test_cluster.cluster.fleet.masters[master].dir, skew)?)
    }

    /// Waits until the first master reports an unconfirmed jump or, without `has_jump`, a cluster
    /// time that agrees with the clocks.
    async fn wait_for_jump(&self, has_jump: bool) -> anyhow::Result<()> {
        Wait::here()
            .until_ok(async || {
                let mut client = self.test_cluster.cluster.client(0);
                let status = client.send(ShowClusterStatus).await?.value;
                let ClockStatus { time, clocks, jump_ms } = status.clock.context("no clock")?;
                let clocks = clocks.context("no majority")?;
                let distance = clocks.since(time).max(time.since(clocks));
                ensure!(jump_ms.is_some() == has_jump, "a jump of {jump_ms:?} ms");
                ensure!(has_jump || distance < Duration::from_secs(60), "{time} at {clocks}");
                Ok(())
            })
            .await
    }

    /// Checks that everything from [`Self::start`] is still there and works.
    async fn check_intact(&mut self) -> anyhow::Result<()> {
        self.wait_for_jump(false).await?;
        self.shell.retry("saltern doctor | grep 'time matches the masters'")?;
        self.check_history()?;
        self.check_minion_runs_jobs()?;
        self.check_schedule_runs()
    }

    /// Checks that the finished job, the token, the freeze and the audit log are still there.
    fn check_history(&self) -> anyhow::Result<()> {
        self.shell.run(&format!("saltern job show {} | grep 'from before'", self.old_job))?;
        self.shell.retry("SALTERN_TOKEN=$(cat $LAB/old) saltern key list")?;
        self.shell.run("saltern status | grep incident")?;
        self.shell.run("saltern audit --action minion.freeze -o json | grep incident").map(drop)
    }

    /// Checks that a command, a batch and a state run with a new revision take effect.
    fn check_minion_runs_jobs(&mut self) -> anyhow::Result<()> {
        self.push_next_version()?;
        let version = self.version;
        self.shell.run(&format!("salt minion-1 cmd.run \"touch $LAB/command-{version}\""))?;
        self.shell.run(&format!("salt -b 1 minion-1 cmd.run \"touch $LAB/batch-{version}\""))?;
        self.shell.run("salt minion-1 state.apply app queue=True")?;
        let files = format!("ls $LAB/command-{version} $LAB/batch-{version}");
        self.shell.run(&format!("{files} && grep -x {version} $LAB/app")).map(drop)
    }

    /// Checks that the schedule runs at least twice from now on.
    fn check_schedule_runs(&self) -> anyhow::Result<()> {
        self.shell.run(": > $LAB/beats")?;
        self.shell.retry("test $(wc -l < $LAB/beats) -ge 2").map(drop)
    }

    fn push_next_version(&mut self) -> anyhow::Result<()> {
        self.version += 1;
        let dir = self.test_cluster.dir.path();
        let sls =
            format!("{}/app: {{file.managed: [contents: '{}']}}", dir.display(), self.version);
        std::fs::write(dir.join("tree/app.sls"), sls)?;
        self.shell.retry("saltern files push $LAB/tree").map(drop)
    }
}
