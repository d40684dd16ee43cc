//! `ops/bench states`: a run with nothing to change, the rendering of many SLS, and a minion's
//! memory after a run.
//!
//! **Invariants.** Times are those of whole `salt-call` processes, start included. A time counts
//! only if the run gave all its states and changed none. Only a temporary directory is written to:
//! the packages that are asked for are installed already.

use super::Output;
use super::figure::{Aim, Figure, Side};
use anyhow::{Context, ensure};
use saltern_lab::fleet::binaries::Binaries;
use saltern_lab::fleet::bring_up::Cluster;
use saltern_lab::fleet::{Plan, jobs};
use saltern_pubsub::clock::SystemClock;
use saltern_wire::Value;
use saltern_wire::io::Clock;
use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// States of the run, a third each `file.managed`, `pkg.installed` and `cmd.run` with `unless`.
const STATES: usize = 200;

/// SLS that are rendered and compiled.
const SLS: usize = 1000;

/// Runs of which the median is taken.
const ROUNDS: usize = 7;

/// The map that each generated SLS imports, as formulas do.
const MAP: &str = "{% load_yaml as by_family %}
default: {user: root, port: 80, modules: [auth, cache, log], options: {workers: 4, keepalive: 65}}
Debian: {user: www-data}
{% endload %}
{% set app = salt['grains.filter_by'](by_family, base='default', merge=salt['pillar.get']('app', {})) %}";

/// One generated SLS.
const PART: &str = "{% from 'map.jinja' import app with context %}
{{ sls }}: {pkg.installed: [], service.running: [require: [pkg: {{ sls }}]]}
{% for module in app.modules %}
/etc/{{ sls }}/{{ module }}.conf:
  file.managed:
    - context: {{ app|json }}
    - watch_in: [service: {{ sls }}]
{% endfor %}";

/// What `ops/bench states` may be told.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Measure stock Salt too, which jepsen/salt/setup installs
    #[arg(long)]
    peers: bool,
    /// A directory of public formulas, which are rendered besides the generated tree
    #[arg(long, env = "SALTERN_FORMULAS")]
    formulas: Option<PathBuf>,
    /// How figures are written
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Measures, writing each figure as it is known.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let temporary = tempfile::Builder::new().prefix("saltern-bench-").tempdir()?;
    let dir = temporary.path();
    let roots = lay_out(dir)?;
    let put = |name: &str, value, unit, aim: Option<(Side, f64)>| {
        let aim = aim.map(|(side, limit)| Aim::new(side, limit, value));
        Figure { aim, ..Figure::new(name, value, unit) }.print(arguments.output);
    };
    let ours = unchanged_run(salt_call(dir)?)?;
    put("states_200_unchanged_ms", ours * 1e3, "ms", None);

    if arguments.peers {
        let theirs = unchanged_run(stock_salt_call(dir)?)?;
        Figure::new("states_200_unchanged_ms", theirs * 1e3, "ms")
            .of_peer("salt", ours * 1e3)
            .print(arguments.output);
        put("states_200_times_faster", theirs / ours, "x", Some((Side::AtLeast, 30.0)));
    }

    let (seconds, names) = timed(salt_call(dir)?.arg("state.show_states"))?;
    ensure!(names.as_array().map(Vec::len) == Some(SLS), "not all SLS were compiled: {names}");
    put("compile_1000_generated_sls_s", seconds, "s", Some((Side::AtMost, 5.0)));

    if let Some(formulas) = &arguments.formulas {
        put(
            "compile_1000_formula_sls_s",
            compile_formulas(dir, formulas)?,
            "s",
            Some((Side::AtMost, 5.0)),
        );
    }

    put(
        "minion_after_run_pss_mib",
        memory_after_run(dir, roots).await?,
        "MiB",
        Some((Side::AtMost, 20.0)),
    );

    Ok(())
}

/// Writes the tree and both configurations, and gives the lines that those share.
fn lay_out(dir: &Path) -> anyhow::Result<String> {
    let tree = dir.join("salt");
    let shown = dir.display();
    let listed = Command::new("dpkg-query")
        .args(["-Wf", "${db:Status-Abbrev}${Package}\n"])
        .output()
        .context("dpkg-query")?;

    let listed = String::from_utf8(listed.stdout)?;
    let states = listed
        .lines()
        .filter_map(|line| line.strip_prefix("ii "))
        .cycle()
        .enumerate()
        .flat_map(|(at, package)| {
            [
                format!(
                    "{shown}/file-{at}: {{file.managed: [contents: line {at}, mode: '0644']}}\n"
                ),
                format!("package-{at}: {{pkg.installed: [name: {package}]}}\n"),
                format!(
                    "touch {shown}/mark-{at}: {{cmd.run: [unless: test -e {shown}/mark-{at}]}}\n"
                ),
            ]
        });

    fs::create_dir_all(tree.join("parts"))?;
    fs::write(tree.join("unchanged.sls"), states.take(STATES).collect::<String>())?;
    fs::write(tree.join("top.sls"), "base: {'*': [parts.*]}")?;
    fs::write(tree.join("map.jinja"), MAP)?;
    (0..SLS).try_for_each(|at| fs::write(tree.join(format!("parts/app{at}.sls")), PART))?;
    let roots = format!(
        "file_client: local\n\
         file_roots: {{base: [{shown}/salt]}}\n\
         pillar_roots: {{base: [{shown}/pillar]}}\n"
    );
    fs::write(dir.join("minion.yaml"), format!("{roots}id: bench\ndata_dir: {shown}/data\n"))?;
    fs::write(dir.join("minion"), format!("{roots}id: bench\nroot_dir: {shown}/stock\n"))?;
    Ok(roots)
}

fn salt_call(dir: &Path) -> anyhow::Result<Command> {
    let mut command = Command::new(Binaries::find()?.cli);
    command
        .arg0("salt-call")
        .env("SALTERN_MINION_CONFIG", dir.join("minion.yaml"))
        .args(["--local", "--out=json"]);
    Ok(command)
}

fn stock_salt_call(dir: &Path) -> anyhow::Result<Command> {
    let setup = Command::new("jepsen/salt/setup")
        .stderr(Stdio::inherit())
        .output()
        .context("jepsen/salt/setup")?;
    ensure!(setup.status.success(), "stock Salt could not be installed");

    let mut command = Command::new(
        Path::new(String::from_utf8(setup.stdout)?.trim()).with_file_name("salt-call"),
    );
    command.arg("-c").arg(dir).args(["--local", "--out=json"]);
    Ok(command)
}

/// Seconds and return of one call.
fn timed(command: &mut Command) -> anyhow::Result<(f64, Value)> {
    let clock = SystemClock::new();
    let began = clock.monotonic();
    let output = command.output()?;
    let seconds = clock.monotonic().saturating_sub(began).as_secs_f64();
    ensure!(
        output.status.success(),
        "{command:?}: {:.2000}",
        String::from_utf8_lossy(&[output.stderr, output.stdout].concat())
    );
    Ok((seconds, serde_json::from_slice::<Value>(&output.stdout)?["local"].take()))
}

fn check_unchanged(run: &Value) -> anyhow::Result<()> {
    let states = run.as_object().into_iter().flat_map(|states| states.values());
    let unchanged =
        states.filter(|state| state["result"] == true && state["changes"] == json!({})).count();
    ensure!(unchanged == STATES, "only {unchanged} of {STATES} states were found as wanted");
    Ok(())
}

/// The median seconds of a run, after one that makes the files and warms the caches.
fn unchanged_run(mut command: Command) -> anyhow::Result<f64> {
    timed(command.args(["state.apply", "unchanged"]))?;
    let rounds = (0..ROUNDS).map(|_| {
        timed(&mut command).and_then(|(seconds, run)| check_unchanged(&run).map(|()| seconds))
    });
    let mut rounds = rounds.collect::<anyhow::Result<Vec<f64>>>()?;
    rounds.sort_by(f64::total_cmp);
    Ok(rounds[ROUNDS / 2])
}

/// Seconds for [`SLS`] files of formulas: all formulas as one run, in new processes until so many
/// files have given states.
fn compile_formulas(dir: &Path, formulas: &Path) -> anyhow::Result<f64> {
    let mut command = salt_call(dir)?;
    let mut names = Vec::new();
    for formula in
        fs::read_dir(formulas)?.flatten().filter(|entry| entry.path().join("FORMULA").exists())
    {
        let main = fs::read_dir(formula.path())?
            .flatten()
            .find(|child| child.path().join("init.sls").exists());
        names.extend(main.map(|main| main.file_name().to_string_lossy().into_owned()));
        command.arg("--file-root").arg(formula.path());
    }

    let (_, low) = timed(command.args(["state.show_low_sls", &names.join(",")]))?;
    let files = low.as_array().into_iter().flatten().flat_map(|state| {
        state["__sls_included_from__"].as_array().into_iter().flatten().chain([&state["__sls__"]])
    });
    let count = files.map(Value::as_str).collect::<BTreeSet<_>>().len();
    ensure!(count > 0, "{} holds no formula with states", formulas.display());
    (0..SLS.div_ceil(count)).map(|_| Ok(timed(&mut command)?.0)).sum()
}

/// MiB of a minion that has had the run as a job from its master.
async fn memory_after_run(dir: &Path, roots: String) -> anyhow::Result<f64> {
    let plan = Plan {
        masters: 1,
        minions: 1,
        dir: dir.join("fleet"),
        minion_extra: roots,
        ..Plan::default()
    };

    let cluster = Cluster::bring_up(plan, &mut |_| {}).await?;
    let job = jobs::for_all("state.apply", &["unchanged".into()]);
    let view = jobs::run(&mut cluster.client(0), &job, Duration::from_secs(120)).await?;
    check_unchanged(&view.returns.values().next().context("the minion did not return")?.value)?;
    let kib = cluster.fleet.minions[0].process.as_ref().and_then(|process| process.memory_kib());
    Ok(kib.context("the minion is gone")? as f64 / 1024.0)
}
