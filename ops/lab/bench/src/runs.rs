//! `ops/bench files` and `ops/bench runs`: measure how long a changed line on the operator's disk
//! takes to reach masters and minions.
//!
//! Times are medians and cover whole `saltern` commands, including process start. A time only
//! counts if every master or minion then returned the new content.

use super::figure::{Figure, Goal, LimitKind};
use super::{Output, peer};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::ShowPillar;
use saltern_fleet::FleetPlan;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::measure::percentile;
use saltern_fleet::swarm::Swarm;
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use tempfile::TempDir;

const MASTERS: usize = 3;

/// The number of files in each directory of the generated file tree.
const FILES_PER_DIR: usize = 100;

/// A typical pillar template, with an import, a lookup by grain, a loop and a condition.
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

/// The path of the one file in the tree that the benchmarks change.
const CHANGED_FILE: &str = "part-0/file-0";

/// The command-line arguments of `ops/bench files` and `ops/bench runs`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Number of files in the generated tree
    #[arg(long, default_value_t = 20_000)]
    files: usize,
    /// Number of simulated minions
    #[arg(long, default_value_t = 300)]
    minions: usize,
    /// Run three rounds instead of seven
    #[arg(long)]
    quick: bool,
    /// With runs: measure stock Salt too, which jepsen/salt/setup installs
    #[arg(long)]
    peers: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// A cluster of three masters and one minion, to which a generated file tree has been pushed.
struct Testbed<'a> {
    cluster: Cluster,
    dir: TempDir,
    arguments: &'a Arguments,
}

/// Runs `ops/bench files`, which measures how long one changed file of a large tree takes to reach
/// all masters and all minions.
///
/// Fails if the cluster cannot be started, a command fails, or stale content is returned.
pub async fn files(arguments: &Arguments) -> anyhow::Result<()> {
    let testbed = Testbed::start(arguments).await?;

    // Change the file and read it from every master. The second argument of `print` is the
    // performance goal, an upper limit in the measurement's unit.
    let at_masters = testbed.median_seconds(|round| {
        let line = testbed.change_and_push("masters", round)?;
        (0..MASTERS).try_for_each(|master| {
            ensure_occurrences(
                &testbed.saltern(master, &["files", "show", CHANGED_FILE])?,
                &line,
                1,
            )
        })
    })?;

    testbed.print(Figure::new("one_file_on_three_masters_s", at_masters, "s"), Some(2.0));
    testbed.print(
        Figure::new("unchanged_push_s", testbed.median_seconds(|_| testbed.push())?, "s"),
        None,
    );

    // Change the file and read it on every minion.
    // The swarm is a process that runs simulated minions, named `web-N`.
    let swarm = testbed.swarm().await?;
    let url = format!("salt://{CHANGED_FILE}");
    let mut line = String::new();
    let read = |line: &str| {
        ensure_occurrences(
            &testbed.run("web-*", &["cp.get_file_str", &url])?,
            line,
            arguments.minions,
        )
    };
    let changed = testbed.median_seconds(|round| {
        line = testbed.change_and_push("minions", round)?;
        read(&line)
    })?;
    testbed.print(
        Figure::new("one_file_on_minions_s", changed, "s").with_minions(arguments.minions),
        Some(10.0),
    );

    // Read the file again without a change.
    let unchanged = testbed.median_seconds(|_| read(&line))?;
    testbed.print(
        Figure::new("unchanged_on_minions_s", unchanged, "s").with_minions(arguments.minions),
        None,
    );
    Ok(swarm.quit().await?)
}

/// Runs `ops/bench runs`, which measures state runs through the masters and pillar rendering.
///
/// Fails if the cluster cannot be started, a command fails, or a run has an unexpected result.
pub async fn runs(arguments: &Arguments) -> anyhow::Result<()> {
    let testbed = Testbed::start(arguments).await?;

    // Apply three states on one minion. The first run only warms up. The second argument of `print`
    // is the performance goal, an upper limit in the measurement's unit.
    // `ensure_occurrences` fails unless the output has the text exactly that many times.
    let apply_three_states = |_| {
        ensure_occurrences(&testbed.run("minion-1", &["state.apply", "three"])?, "Succeeded: 3", 1)
    };
    apply_three_states(0)?;
    let saltern_seconds = testbed.median_seconds(apply_three_states)?;
    testbed.print(Figure::new("three_states_by_cli_ms", saltern_seconds * 1e3, "ms"), Some(100.0));

    // Change one line and apply it on all simulated minions.
    let swarm = testbed.swarm().await?;
    let applied = testbed.median_seconds(|round| {
        let line = testbed.change_and_push("states", round)?;
        ensure_occurrences(
            &testbed.run("web-*", &["state.apply", "line"])?,
            "(changed=1)",
            arguments.minions,
        )?;
        let last_minion_file = testbed.path(&format!("swarm/roots/web-{}/line", arguments.minions));
        ensure_occurrences(&fs::read_to_string(last_minion_file)?, &line, 1)
    })?;

    testbed.print(
        Figure::new("one_line_applied_s", applied, "s").with_minions(arguments.minions),
        Some(10.0),
    );
    swarm.quit().await?;

    testbed.print(
        Figure::new("pillar_of_60_templates_ms", testbed.measure_pillar_ms().await?, "ms"),
        Some(6.0),
    );

    // With `--peers`, time the same three states on stock Salt.
    if arguments.peers {
        testbed.print(
            Figure::new("three_states_by_cli_ms", testbed.stock_salt()?, "ms")
                .of_peer("salt", saltern_seconds * 1e3),
            None,
        );
    }

    Ok(())
}

impl<'a> Testbed<'a> {
    /// Starts the cluster, generates the file tree and pushes it. Prints how long that first push
    /// took.
    async fn start(arguments: &'a Arguments) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("saltern-bench-").tempdir()?;

        // All minions connect from one address, so raise the limit per address.
        let master_extra =
            format!("connections_per_address_max: {}\n", 100 + arguments.minions * 4);
        let plan = FleetPlan {
            masters: MASTERS,
            minions: 1,
            dir: dir.path().into(),
            master_extra,
            ..FleetPlan::default()
        };

        let testbed = Self { cluster: Cluster::bring_up(plan, &mut |_| {}).await?, dir, arguments };

        // Generate the file tree, and the SLS files that the benchmarks apply.
        for index in 0..arguments.files {
            testbed.write(
                &format!("salt/part-{}/file-{index}", index / FILES_PER_DIR),
                &format!("line {index}\n").repeat(40),
            )?;
        }

        testbed.write(
            "salt/line.sls",
            &format!("/line: {{file.managed: [source: 'salt://{CHANGED_FILE}']}}"),
        )?;
        testbed.write_three_states("salt")?;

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

    /// Writes `three.sls` into the directory `tree`. Its three states are a package, a templated
    /// file, and a command guarded by `unless`.
    fn write_three_states(&self, tree: &str) -> anyhow::Result<()> {
        let out = self.path("out").display().to_string();
        let sls = format!(
            "bash: pkg.installed\n\
             {out}: {{file.managed: [source: 'salt://three.jinja', template: jinja]}}\n\
             touch {out}: {{cmd.run: [unless: test -e {out}]}}\n"
        );
        self.write(&format!("{tree}/three.sls"), &sls)?;
        self.write(&format!("{tree}/three.jinja"), "{{ grains.id }}\n")
    }

    /// Pushes a pillar of 60 templates and returns the median time of a request for it, in
    /// milliseconds. The templates are already compiled, and this route never uses a cached result.
    async fn measure_pillar_ms(&self) -> anyhow::Result<f64> {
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
            let view = client.send(ShowPillar { id: "minion-1".parse()? }).await?;
            times.push(clock.monotonic().saturating_sub(began).as_secs_f64() * 1e3);
            ensure_occurrences(&view.value.value.to_string(), "minion-1", names.len())?;
        }

        Ok(percentile(times, 50))
    }

    /// Returns the time in milliseconds that stock Salt takes to apply the benchmark's three states
    /// (a package, a templated file and a guarded command), from a tree that contains nothing else.
    fn stock_salt(&self) -> anyhow::Result<f64> {
        self.write_three_states("stock/tree")?;
        let output =
            peer::script("salt").arg(self.path("stock")).arg("1").stderr(Stdio::inherit()).output();
        let output = output
            .context("ops/lab/bench/peers/salt: run this in the top directory of the clone")?;
        let stdout = String::from_utf8(output.stdout)?;
        Ok(stdout.split(' ').nth(1).context("ops/lab/bench/peers/salt gave no figure")?.parse()?)
    }

    /// Starts the simulated minions and attaches them to the cluster.
    async fn swarm(&self) -> anyhow::Result<Swarm> {
        Swarm::attach(&self.cluster, self.path("swarm"), self.arguments.minions, "").await
    }

    /// Writes a line that is unique to `label` and `round` into [`CHANGED_FILE`], pushes the file
    /// tree to the masters, and returns the line.
    fn change_and_push(&self, label: &str, round: usize) -> anyhow::Result<String> {
        let line = format!("changed for {label} in round {round}");
        self.write(&format!("salt/{CHANGED_FILE}"), &line)?;
        self.push().map(|()| line)
    }

    fn push(&self) -> anyhow::Result<()> {
        self.saltern(0, &["files", "push", &self.path("salt").to_string_lossy()]).map(drop)
    }

    /// Runs the Salt function and arguments in `call` on the minions that match `target`, and
    /// returns the command line's output.
    fn run(&self, target: &str, call: &[&str]) -> anyhow::Result<String> {
        self.saltern(0, &[&["run", "-t", "120", target], call].concat())
    }

    /// Runs the `saltern` command line against one master, and returns its stderr followed by its
    /// stdout. Fails if the command exits with an error.
    fn saltern(&self, master: usize, args: &[&str]) -> anyhow::Result<String> {
        let fleet = &self.cluster.fleet;
        let server = format!("unix://{}", fleet.masters[master].socket().display());
        let output = Command::new(&fleet.binaries().cli)
            .args(args)
            .env("SALTERN_SERVER", server)
            .output()?;
        let text = String::from_utf8([output.stderr, output.stdout].concat())?;
        ensure!(output.status.success(), "saltern {args:?}: {text:.2000}");
        Ok(text)
    }

    /// Calls `work` with each round's number and returns the median duration of a call, in seconds.
    fn median_seconds(
        &self,
        mut work: impl FnMut(usize) -> anyhow::Result<()>,
    ) -> anyhow::Result<f64> {
        let rounds = if self.arguments.quick { 3 } else { 7 };
        let mut times = Vec::new();
        for round in 0..rounds {
            times.push(seconds(|| work(round))?);
        }
        Ok(percentile(times, 50))
    }

    /// Prints the measurement `figure`. If `at_most` is set, also prints whether the value met this
    /// upper limit.
    fn print(&self, figure: Figure, at_most: Option<f64>) {
        let aim = at_most.map(|limit| Goal::new(LimitKind::AtMost, limit, figure.value));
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

/// Runs `work` and returns how long it took, in seconds.
fn seconds(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let clock = SystemClock::new();
    let began = clock.monotonic();
    work().map(|()| clock.monotonic().saturating_sub(began).as_secs_f64())
}

/// Fails unless `part` occurs exactly `times` times in `output`.
fn ensure_occurrences(output: &str, part: &str, times: usize) -> anyhow::Result<()> {
    ensure!(
        output.matches(part).count() == times,
        "{part:?} is not there {times} times: {output:.2000}"
    );
    Ok(())
}
