//! `ops/bench files` and `ops/bench runs`: from a changed line on the operator's disk to masters
//! and minions.
//!
//! **Invariants.** Times are those of whole command lines, start included, and medians. A time
//! counts only if every master or minion then gave the new content.

use super::figure::{Aim, Figure, Side};
use super::{Output, peer};
use anyhow::{Context, ensure};
use saltern_lab::fleet::Plan;
use saltern_lab::fleet::bring_up::Cluster;
use saltern_lab::fleet::swarm::Swarm;
use saltern_lab::measure::percentile;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::io::Clock;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use tempfile::TempDir;

const MASTERS: usize = 3;

/// Files in each directory of the generated tree.
const PER_DIR: usize = 100;

/// One template of the pillar: an import, a lookup by grain, a loop and a condition.
const PILLAR_TEMPLATE: &str = "{% from 'map.jinja' import defaults %}
{{ sls }}:
  host: {{ grains.id }}
  user: {{ salt['grains.filter_by'](defaults, 'kernel').user }}
  workers: {% if grains.get('num_cpus', 1) > 4 %}8{% else %}2{% endif %}
  ports:
{%- for port in range(8000, 8005) %}
    - {{ port }}
{%- endfor %}
";

/// The file that changes.
const CHANGED: &str = "part-0/file-0";

/// What `ops/bench files` and `ops/bench runs` may be told.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Files of the tree
    #[arg(long, default_value_t = 20_000)]
    files: usize,
    /// Minions of the swarm
    #[arg(long, default_value_t = 300)]
    minions: usize,
    /// Three rounds instead of seven
    #[arg(long)]
    quick: bool,
    /// With runs: measure stock Salt too, which jepsen/salt/setup installs
    #[arg(long)]
    peers: bool,
    /// How figures are written
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Three masters, one minion, and a tree that they have.
struct Testbed<'a> {
    cluster: Cluster,
    dir: TempDir,
    arguments: &'a Arguments,
}

/// `ops/bench files`.
pub async fn files(arguments: &Arguments) -> anyhow::Result<()> {
    let testbed = Testbed::up(arguments).await?;
    let at_masters = testbed.median(|round| {
        let line = testbed.change("masters", round)?;
        (0..MASTERS).try_for_each(|master| {
            expect(&testbed.saltern(master, &["files", "show", CHANGED])?, &line, 1)
        })
    })?;

    testbed.print(Figure::new("one_file_on_three_masters_s", at_masters, "s"), Some(2.0));
    testbed.print(Figure::new("unchanged_push_s", testbed.median(|_| testbed.push())?, "s"), None);
    let swarm = testbed.swarm().await?;
    let url = format!("salt://{CHANGED}");
    let mut line = String::new();
    let read = |line: &str| {
        expect(&testbed.run("web-*", &["cp.get_file_str", &url])?, line, arguments.minions)
    };
    let changed = testbed.median(|round| {
        line = testbed.change("minions", round)?;
        read(&line)
    })?;
    testbed.print(
        Figure::new("one_file_on_minions_s", changed, "s").with_minions(arguments.minions),
        Some(10.0),
    );
    let unchanged = testbed.median(|_| read(&line))?;
    testbed.print(
        Figure::new("unchanged_on_minions_s", unchanged, "s").with_minions(arguments.minions),
        None,
    );
    Ok(swarm.quit().await?)
}

/// `ops/bench runs`.
pub async fn runs(arguments: &Arguments) -> anyhow::Result<()> {
    let testbed = Testbed::up(arguments).await?;
    let three = |_| expect(&testbed.run("minion-1", &["state.apply", "three"])?, "Succeeded: 3", 1);
    three(0)?;
    let ours = testbed.median(three)?;
    testbed.print(Figure::new("three_states_by_cli_ms", ours * 1e3, "ms"), Some(100.0));

    let swarm = testbed.swarm().await?;
    let applied = testbed.median(|round| {
        let line = testbed.change("states", round)?;
        expect(&testbed.run("web-*", &["state.apply", "line"])?, "(changed=1)", arguments.minions)?;
        let last = testbed.path(&format!("swarm/roots/web-{}/line", arguments.minions));
        expect(&fs::read_to_string(last)?, &line, 1)
    })?;

    testbed.print(
        Figure::new("one_line_applied_s", applied, "s").with_minions(arguments.minions),
        Some(10.0),
    );
    swarm.quit().await?;
    testbed
        .print(Figure::new("pillar_of_60_templates_ms", testbed.pillar().await?, "ms"), Some(6.0));

    if arguments.peers {
        testbed.print(
            Figure::new("three_states_by_cli_ms", testbed.stock_salt()?, "ms")
                .of_peer("salt", ours * 1e3),
            None,
        );
    }

    Ok(())
}

impl<'a> Testbed<'a> {
    async fn up(arguments: &'a Arguments) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("saltern-bench-").tempdir()?;
        let master_extra =
            format!("connections_per_address_max: {}\n", 100 + arguments.minions * 4);
        let plan = Plan {
            masters: MASTERS,
            minions: 1,
            dir: dir.path().into(),
            master_extra,
            ..Plan::default()
        };

        let testbed = Self { cluster: Cluster::bring_up(plan, &mut |_| {}).await?, dir, arguments };
        for at in 0..arguments.files {
            testbed.write(
                &format!("salt/part-{}/file-{at}", at / PER_DIR),
                &format!("line {at}\n").repeat(40),
            )?;
        }

        testbed.write(
            "salt/line.sls",
            &format!("/line: {{file.managed: [source: 'salt://{CHANGED}']}}"),
        )?;
        testbed.write_three("salt")?;

        testbed.print(
            Figure::new(
                format!("first_push_{}_files_s", arguments.files),
                seconds(|| testbed.push())?,
                "s",
            ),
            None,
        );

        Ok(testbed)
    }

    /// A package, a template and a guarded command.
    fn write_three(&self, tree: &str) -> anyhow::Result<()> {
        let out = self.path("out").display().to_string();
        let sls = format!(
            "bash: pkg.installed\n\
             {out}: {{file.managed: [source: 'salt://three.jinja', template: jinja]}}\n\
             touch {out}: {{cmd.run: [unless: test -e {out}]}}\n"
        );
        self.write(&format!("{tree}/three.sls"), &sls)?;
        self.write(&format!("{tree}/three.jinja"), "{{ grains.id }}\n")
    }

    /// Milliseconds of a request for a pillar. Its templates are compiled already, and this route
    /// never takes a cached result.
    async fn pillar(&self) -> anyhow::Result<f64> {
        let names: Vec<String> = (0..60).map(|number| format!("app{number}")).collect();
        names
            .iter()
            .try_for_each(|name| self.write(&format!("pillar/{name}.sls"), PILLAR_TEMPLATE))?;
        self.write(
            "pillar/map.jinja",
            "{% set defaults = {'Linux': {'user': 'app'}, 'default': {'user': 'other'}} %}",
        )?;
        self.write("pillar/top.sls", &format!("base: {{'*': [{}]}}", names.join(", ")))?;
        self.saltern(0, &["files", "push", "--pillar", &self.path("pillar").to_string_lossy()])?;

        let mut client = self.cluster.client(0);
        let clock = SystemClock::new();
        let mut times = Vec::new();
        for _ in 0..101 {
            let began = clock.monotonic();
            let view = client
                .get::<saltern_wire::pillar::PillarView>("/v1/minions/minion-1/pillar", "")
                .await?;
            times.push(clock.monotonic().saturating_sub(began).as_secs_f64() * 1e3);
            expect(&view.value.value.to_string(), "minion-1", names.len())?;
        }

        Ok(percentile(times, 50))
    }

    /// Milliseconds of stock Salt for the same states, from a tree that has nothing else.
    fn stock_salt(&self) -> anyhow::Result<f64> {
        self.write_three("stock/tree")?;
        let output =
            peer::script("salt").arg(self.path("stock")).arg("1").stderr(Stdio::inherit()).output();
        let output = output
            .context("ops/lab/bench/peers/salt: run this in the top directory of the clone")?;
        let said = String::from_utf8(output.stdout)?;
        Ok(said.split(' ').nth(1).context("ops/lab/bench/peers/salt gave no figure")?.parse()?)
    }

    async fn swarm(&self) -> anyhow::Result<Swarm> {
        Swarm::attach(&self.cluster, self.path("swarm"), self.arguments.minions, "").await
    }

    /// Changes the one file and pushes the tree. Gives the new line.
    fn change(&self, word: &str, round: usize) -> anyhow::Result<String> {
        let line = format!("changed for {word} in round {round}");
        self.write(&format!("salt/{CHANGED}"), &line)?;
        self.push().map(|()| line)
    }

    fn push(&self) -> anyhow::Result<()> {
        self.saltern(0, &["files", "push", &self.path("salt").to_string_lossy()]).map(drop)
    }

    fn run(&self, target: &str, call: &[&str]) -> anyhow::Result<String> {
        self.saltern(0, &[&["run", "-t", "120", target], call].concat())
    }

    fn saltern(&self, master: usize, words: &[&str]) -> anyhow::Result<String> {
        let fleet = &self.cluster.fleet;
        let server = format!("unix://{}", fleet.masters[master].socket().display());
        let output = Command::new(&fleet.binaries().cli)
            .args(words)
            .env("SALTERN_SERVER", server)
            .output()?;
        let said = String::from_utf8([output.stderr, output.stdout].concat())?;
        ensure!(output.status.success(), "saltern {words:?}: {said:.2000}");
        Ok(said)
    }

    fn median(&self, mut work: impl FnMut(usize) -> anyhow::Result<()>) -> anyhow::Result<f64> {
        let rounds = 0..if self.arguments.quick { 3 } else { 7 };
        Ok(percentile(rounds.map(|round| seconds(|| work(round))).collect::<Result<_, _>>()?, 50))
    }

    fn print(&self, figure: Figure, at_most: Option<f64>) {
        let aim = at_most.map(|limit| Aim::new(Side::AtMost, limit, figure.value));
        Figure { aim, ..figure }.print(self.arguments.output);
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    fn write(&self, path: &str, text: &str) -> anyhow::Result<()> {
        fs::create_dir_all(self.path(path).with_file_name(""))?;
        Ok(fs::write(self.path(path), text)?)
    }
}

fn seconds(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let clock = SystemClock::new();
    let began = clock.monotonic();
    work().map(|()| clock.monotonic().saturating_sub(began).as_secs_f64())
}

fn expect(said: &str, part: &str, times: usize) -> anyhow::Result<()> {
    ensure!(
        said.matches(part).count() == times,
        "{part:?} is not there {times} times: {said:.2000}"
    );
    Ok(())
}
