//! The same stock minions under three of our masters and, with `--peers`, under Salt's own.
//!
//! The minions have the configuration that `saltern cluster gateway minion-config` prints, and
//! differ only in the addresses of their masters. Processor time covers every process of the
//! masters, but not the command line. A few minions on one machine make the masters wait for most
//! of the time, so it is given with and without the cost of that waiting, which does not grow with
//! the highstates.

use super::{Arguments, goals};
use crate::figure::Figure;
use crate::processes;
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use saltern_api_types::endpoints::{ListKeys, ListMinions};
use saltern_api_types::{KeyView, MinionList};
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::probe::leader_of;
use saltern_fleet::process::Process;
use saltern_fleet::{FleetPlan, ports};
use saltern_lab::stock::{Daemon, Release, Salt};
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::io::Clock;
use serde_json::json;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const MASTERS: usize = 3;

/// The number of states in the highstate. Each renders a template with a pillar value.
const STATES: usize = 5;

/// The arguments of `salt` and `saltern run` that select all minions, and wait long enough.
const TO_ALL: [&str; 3] = ["-t", "120", "*"];

/// The longest wait for one of Salt's daemons to start.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// The time for which the masters are watched while they only wait for a job.
const WAIT_WINDOW: Duration = Duration::from_secs(20);

/// The time that the job gets to start before [`WAIT_WINDOW`] begins.
const WAIT_MARGIN: Duration = Duration::from_secs(3);

/// The names and units of the figures that both kinds of master get, in the order of [`Results`].
const FIGURES: [(&str, &str); 4] = [
    ("stock_apply_cpu_ms", "ms"),
    ("stock_apply_and_wait_cpu_ms", "ms"),
    ("stock_wait_cpu_ms_per_s", "ms/s"),
    ("stock_frozen_answered_s", "s"),
];

/// The values of [`FIGURES`].
type Results = [f64; 4];

/// The minions and the trees that both kinds of master serve.
struct Workload<'a> {
    dir: &'a Path,
    minions: Vec<Daemon>,
    /// The number of measured highstates of each minion.
    rounds: usize,
}

/// Runs the workload in `dir`, and prints each measurement.
///
/// Fails if a master or a minion does not start, or if a job fails on any minion.
pub async fn measure(arguments: &Arguments, dir: &Path) -> anyhow::Result<()> {
    let count = if arguments.quick { 2 } else { 5 };
    let salt = Salt::install(Path::new("."), Release::V3008)?;
    let ids = (1..=count).map(|number| format!("stock-{number}"));
    let minions =
        ids.map(|id| Daemon::minion(&salt, &id, &dir.join(&id))).collect::<Result<_, _>>()?;
    let mut workload = Workload { dir, minions, rounds: if arguments.quick { 2 } else { 6 } };
    workload.write_trees()?;

    let plan = FleetPlan {
        masters: MASTERS,
        minions: 0,
        salt_gateway: true,
        dir: dir.to_path_buf(),
        ..FleetPlan::default()
    };
    let cluster = Cluster::bring_up_masters(plan, &mut |step| eprintln!("… {step}")).await?;
    let addresses = [0, 1].map(|at| ports::relay_address_of(cluster.fleet.masters[at].address));
    let ours = workload.under_saltern(cluster).await?;
    for ((name, unit), value) in FIGURES.into_iter().zip(ours) {
        arguments.print_figure(name, value, unit, count);
    }

    if arguments.peers {
        let theirs = workload.under_salt(&salt, addresses).await?;
        for (((name, unit), value), our_value) in FIGURES.into_iter().zip(theirs).zip(ours) {
            let mut figure = Figure::new(name, value, unit).with_minions(count);
            figure.peer = Some("salt");
            figure.ratio = (our_value > 0.0).then(|| value / our_value);
            goals::with_goal(figure).print(arguments.output);
        }
    }
    Ok(())
}

impl Workload<'_> {
    fn write_trees(&self) -> anyhow::Result<()> {
        for tree in ["files", "pillar"] {
            fs::create_dir_all(self.dir.join(tree))?;
            fs::write(self.dir.join(tree).join("top.sls"), "base: {'*': [app]}\n")?;
        }
        fs::write(self.dir.join("pillar/app.sls"), "name: {{ grains.id }}\n")?;

        let mut states = String::new();
        for number in 0..STATES {
            let template = format!("name_{number} = {{{{ pillar.name }}}}\n");
            fs::write(self.dir.join(format!("files/{number}.conf")), template)?;
            states += &format!(
                "{{{{ opts.root_dir }}}}/{number}.conf:\n  \
                 file.managed: [source: 'salt://{number}.conf', template: jinja]\n"
            );
        }
        Ok(fs::write(self.dir.join("files/app.sls"), states)?)
    }

    /// Measures all masters of `cluster` together, and then freezes its leader.
    async fn under_saltern(&mut self, mut cluster: Cluster) -> anyhow::Result<Results> {
        let program = cluster.fleet.binaries().cli.clone();
        let sockets: Vec<_> = cluster.fleet.masters.iter().map(|master| master.socket()).collect();
        let saltern = |master: usize, arguments: &[&str]| {
            let mut command = Command::new(&program);
            command.env("SALTERN_SERVER", format!("unix://{}", sockets[master].display()));
            command.args(arguments).current_dir(self.dir);
            command
        };
        output_of(&mut saltern(0, &["cluster", "gateway", "init"]))?;
        output_of(&mut saltern(0, &["files", "push", "files"]))?;
        output_of(&mut saltern(0, &["files", "push", "pillar", "--pillar"]))?;

        let count = self.minions.len();
        eprintln!("… {count} stock minions");
        let config = output_of(&mut saltern(0, &["cluster", "gateway", "minion-config"]))?;
        for minion in &mut self.minions {
            fs::create_dir_all(minion.dir.join("minion.d"))?;
            fs::write(minion.dir.join("minion.d/saltern.conf"), &config)?;
            minion.start()?;
        }
        cluster.wait(0, "the keys", ListKeys, |keys: &Vec<KeyView>| keys.len() == count).await?;
        cluster.accept_all(0).await?;
        let all_attached = |list: &MinionList| {
            list.minions.iter().filter(|minion| minion.masters.len() == MASTERS).count() == count
        };
        cluster.wait(0, "the minions to attach everywhere", ListMinions, all_attached).await?;

        let running = cluster.fleet.masters.iter().filter_map(|master| master.process.as_ref());
        let masters: Vec<&Process> = running.collect();
        let [apply, total, wait] = self.processor_time(&masters, || saltern(0, &["run"])).await?;

        let leader = leader_of(&cluster).await?;
        let through_follower = saltern((leader + 1) % MASTERS, &["run"]);
        Ok([apply, total, wait, self.freeze_and_ping(masters[leader], through_follower)?])
    }

    /// Measures one salt-master with default settings, and then freezes it. A second one with the
    /// same key stands by, and its processor time is not counted.
    async fn under_salt(
        &mut self,
        salt: &Salt,
        addresses: [Ipv4Addr; 2],
    ) -> anyhow::Result<Results> {
        eprintln!("… stock Salt: two masters");
        self.minions.iter_mut().for_each(Daemon::kill);
        let prepare = |name: &str, address: Ipv4Addr| -> anyhow::Result<Daemon> {
            let mut master = Daemon::master(salt, name, &self.dir.join(name))?;
            master.log_level = "warning";
            master.configure(json!({
                "interface": address,
                "auto_accept": true,
                "file_roots": {"base": [self.dir.join("files")]},
                "pillar_roots": {"base": [self.dir.join("pillar")]},
            }))?;
            Ok(master)
        };

        let mut first = prepare("first", addresses[0])?;
        first.start()?;

        // Salt renames its new key pair, and creates this link last.
        wait_for_start(&first, || first.dir.join("pki/master.pub").is_symlink()).await?;
        let mut second = prepare("second", addresses[1])?;
        let pools = json!({"all": {"worker_count": 1, "commands": ["*"]}});
        second.configure(json!({"worker_threads": 1, "worker_pools": pools}))?;
        output_of(Command::new("cp").arg("-aL").arg(first.dir.join("pki")).arg(&second.dir))?;
        second.start()?;

        // Of the files in `minion.d`, the last one wins.
        let config = json!({
            "master": addresses,
            "master_port": 4506,
            "publish_port": 4505,
            "master_finger": "",
        });
        for minion in &mut self.minions {
            fs::write(minion.dir.join("minion.d/stock.conf"), config.to_string())?;
            fs::remove_file(minion.dir.join("pki/minion_master.pub"))?;
            minion.start()?;
        }
        for minion in &self.minions {
            let attached = || minion.log().matches("ready to receive requests").count();
            wait_for_start(minion, || attached() >= addresses.len()).await?;
        }

        let process = first.process.as_ref().context("the salt-master is not running")?;
        let [apply, total, wait] =
            self.processor_time(&[process], || first.command("salt")).await?;
        Ok([apply, total, wait, self.freeze_and_ping(process, second.command("salt"))?])
    }

    /// Returns the milliseconds of processor time that `masters` use for one highstate of one
    /// minion, first without and then with their waiting, and for one second of waiting. `client`
    /// returns the command that submits jobs.
    async fn processor_time(
        &self,
        masters: &[&Process],
        client: impl Fn() -> Command,
    ) -> anyhow::Result<[f64; 3]> {
        let used_ms = || {
            masters
                .iter()
                .map(|master| processes::tree_cpu_ms(master.id()))
                .sum::<anyhow::Result<f64>>()
        };
        let mut highstate = client();
        highstate.args(TO_ALL).arg("state.apply");
        let succeeded = format!("Succeeded: {STATES}");
        let mut apply = |rounds| (0..rounds).try_for_each(|_| self.run(&mut highstate, &succeeded));

        // The first rounds load Salt's modules in every worker, and do not count.
        eprintln!("… state.apply");
        apply(self.rounds / 2)?;
        let before = used_ms()?;
        let clock = SystemClock::new();
        apply(self.rounds)?;
        let seconds = clock.monotonic().as_secs_f64();
        let after = used_ms()?;

        // Raft's heartbeats are more frequent while any job is open, so keep one open.
        let sleep = (WAIT_MARGIN + WAIT_WINDOW).as_secs().to_string();
        output_of(client().args(["--async", &self.minions[0].id, "test.sleep", &sleep]))?;
        tokio::time::sleep(WAIT_MARGIN).await;
        let before_wait = used_ms()?;
        tokio::time::sleep(WAIT_WINDOW).await;
        let wait = (used_ms()? - before_wait) / WAIT_WINDOW.as_secs_f64();

        let runs = (self.rounds * self.minions.len()) as f64;
        let total = after - before;
        Ok([(total - wait * seconds) / runs, total / runs, wait])
    }

    /// Freezes all processes of `master`, and returns the seconds until every minion has answered
    /// a ping from `client`. Those processes are killed afterwards.
    fn freeze_and_ping(&self, master: &Process, mut client: Command) -> anyhow::Result<f64> {
        eprintln!("… a frozen master");
        let tree = processes::tree(master.id().cast_signed())?;
        let signal_all = |signal| {
            for pid in tree.iter().filter_map(|process| Pid::from_raw(process.pid)) {
                // The process may have ended since it was listed.
                let _ = kill_process(pid, signal);
            }
        };

        let clock = SystemClock::new();
        let began = clock.monotonic();
        signal_all(Signal::STOP);
        let pinged = self.run(client.args(TO_ALL).arg("test.ping"), "True");
        let took = clock.monotonic().saturating_sub(began);
        signal_all(Signal::KILL);
        pinged.map(|()| took.as_secs_f64())
    }

    /// Runs the job of `client`, and fails unless it prints `expected` once for each minion.
    fn run(&self, client: &mut Command, expected: &str) -> anyhow::Result<()> {
        let output = output_of(client)?;
        ensure!(output.matches(expected).count() == self.minions.len(), "{client:?}: {output}");
        Ok(())
    }
}

/// Runs `command` and returns its standard output. Fails if it exits with an error.
fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Waits until `is_ready` holds. Fails with the log of `daemon` after [`START_TIMEOUT`].
async fn wait_for_start(daemon: &Daemon, is_ready: impl Fn() -> bool) -> anyhow::Result<()> {
    let wait = Wait::new("the daemon is ready").within(START_TIMEOUT);
    let waited = wait.every(Duration::from_millis(200)).until(is_ready).await;

    waited.with_context(|| format!("{} did not start: {}", daemon.id, daemon.log()))
}
