//! `ops/bench states`: measures a state run with nothing to change, the rendering of many SLS
//! files, a run with a custom module, and a minion's memory after a run.
//!
//! Times cover whole `salt-call` processes, including their start. A time only counts if the run
//! returned all its states and changed none. The benchmark writes only to a temporary directory,
//! because its states name packages that are already installed.

use super::Output;
use super::figure::{Figure, Goal, LimitKind};
use super::peer;
use anyhow::{Context, ensure};
use saltern_fleet::binaries::Binaries;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::{FleetPlan, jobs};
use saltern_system::clock::SystemClock;
use saltern_wire::Value;
use saltern_wire::io::Clock;
use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The number of states in the measured run. A third each are `file.managed`, `pkg.installed`, and
/// `cmd.run` with `unless`.
const STATES: usize = 200;

/// The number of SLS files that are rendered and compiled.
const SLS_FILES: usize = 1000;

/// The number of timed runs from which the median is taken.
const ROUNDS: usize = 7;

/// The `map.jinja` that each generated SLS file imports, as Salt formulas do.
const MAP_JINJA: &str = "{% load_yaml as by_family %}
default: {user: root, port: 80, modules: [auth, cache, log], options: {workers: 4, keepalive: 65}}
Debian: {user: www-data}
{% endload %}
{% set app = salt['grains.filter_by'](by_family, base='default', merge=salt['pillar.get']('app', {})) %}";

/// The content of each generated SLS file.
const GENERATED_SLS: &str = "{% from 'map.jinja' import app with context %}
{{ sls }}: {pkg.installed: [], service.running: [require: [pkg: {{ sls }}]]}
{% for module in app.modules %}
/etc/{{ sls }}/{{ module }}.conf:
  file.managed:
    - context: {{ app|json }}
    - watch_in: [service: {{ sls }}]
{% endfor %}";

/// A custom state that reads a grain and runs a command. Its comment is the peak resident memory of
/// its Python process, in KiB.
const CUSTOM_STATE: &str = "import salt.exceptions
import salt.utils.files

def checked(name):
    if __salt__['cmd.run']('uname') != __salt__['grains.get']('kernel'):
        raise salt.exceptions.CommandExecutionError('another kernel')
    with salt.utils.files.fopen('/proc/self/status') as status:
        peak = next(line.split()[1] for line in status if line.startswith('VmHWM'))
    return {'name': name, 'result': True, 'changes': {}, 'comment': peak}
";

/// The command-line arguments of `ops/bench states`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Measure stock Salt too, which jepsen/salt/setup installs
    #[arg(long)]
    peers: bool,
    /// A directory of public Salt formulas to render in addition to the generated tree
    #[arg(long, env = "SALTERN_FORMULAS")]
    formulas: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Runs the state benchmarks and prints each measurement as soon as it is taken.
///
/// Fails if a program cannot be run or a state run has an unexpected result.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let temporary = tempfile::Builder::new().prefix("saltern-bench-").tempdir()?;
    let dir = temporary.path();
    let roots = write_tree_and_configs(dir)?;

    // Prints one measurement. `aim` is its performance goal: an upper or lower limit on the value.
    let print = |name: &str, value, unit, aim: Option<(LimitKind, f64)>| {
        let aim = aim.map(|(side, limit)| Goal::new(side, limit, value));
        Figure { aim, ..Figure::new(name, value, unit) }.print(arguments.output);
    };

    // Time a run in which nothing needs to change.
    let saltern_seconds = time_unchanged_run(salt_call(dir)?)?;
    print("states_200_unchanged_ms", saltern_seconds * 1e3, "ms", None);

    if arguments.peers {
        let salt_seconds = time_unchanged_run(stock_salt_call(dir)?)?;
        Figure::new("states_200_unchanged_ms", salt_seconds * 1e3, "ms")
            .of_peer("salt", saltern_seconds * 1e3)
            .print(arguments.output);
        print(
            "states_200_times_faster",
            salt_seconds / saltern_seconds,
            "x",
            Some((LimitKind::AtLeast, 50.0)),
        );
    }

    // Time a run with one custom module. With --peers, both providers get the same interpreter.
    let python = if arguments.peers { peer::stock_salt("python")? } else { "python3".into() };
    let settings = format!("salt_python: {}", python.display());
    let (seconds, mib) = measure_custom_module(dir, &settings)?;
    print("custom_module_ms", seconds * 1e3, "ms", None);
    print("custom_module_python_mib", mib, "MiB", None);

    if arguments.peers {
        let (salt_seconds, salt_mib) =
            measure_custom_module(dir, &(settings + "\nsalt_bridge: true"))?;
        let at_least = |limit| Some((LimitKind::AtLeast, limit));
        print("custom_module_with_salt_ms", salt_seconds * 1e3, "ms", None);
        print("custom_module_with_salt_python_mib", salt_mib, "MiB", None);
        print("custom_module_times_faster", salt_seconds / seconds, "x", at_least(5.0));
        print("custom_module_times_smaller", salt_mib / mib, "x", at_least(3.0));
    }

    // Time the rendering and compiling of many SLS files.
    let (seconds, names) = timed(salt_call(dir)?.arg("state.show_states"))?;
    ensure!(
        names.as_array().map(Vec::len) == Some(SLS_FILES),
        "not all SLS were compiled: {names}"
    );
    print("compile_1000_generated_sls_s", seconds, "s", Some((LimitKind::AtMost, 5.0)));

    if let Some(formulas) = &arguments.formulas {
        print(
            "compile_1000_formula_sls_s",
            compile_formulas(dir, formulas)?,
            "s",
            Some((LimitKind::AtMost, 5.0)),
        );
    }

    print(
        "minion_after_run_pss_mib",
        memory_after_run(dir, roots).await?,
        "MiB",
        Some((LimitKind::AtMost, 20.0)),
    );

    Ok(())
}

/// Writes the state tree and the minion configurations for Saltern and for stock Salt into `dir`.
/// Returns the configuration lines that both share, which set the file and pillar roots.
fn write_tree_and_configs(dir: &Path) -> anyhow::Result<String> {
    let tree = dir.join("salt");
    let root = dir.display();

    // Name only packages that are already installed (status `ii`), so that the run changes nothing.
    let packages = Command::new("dpkg-query")
        .args(["-Wf", "${db:Status-Abbrev}${Package}\n"])
        .output()
        .context("dpkg-query")?;

    let packages = String::from_utf8(packages.stdout)?;

    // Generate a file, a package and a command state per package, repeating the packages without
    // end. Only the first `STATES` are written.
    let states = packages
        .lines()
        .filter_map(|line| line.strip_prefix("ii "))
        .cycle()
        .enumerate()
        .flat_map(|(index, package)| {
            [
                format!(
                    "{root}/file-{index}: {{file.managed: [contents: line {index}, mode: '0644']}}\n"
                ),
                format!("package-{index}: {{pkg.installed: [name: {package}]}}\n"),
                format!(
                    "touch {root}/mark-{index}: {{cmd.run: [unless: test -e {root}/mark-{index}]}}\n"
                ),
            ]
        });

    fs::create_dir_all(tree.join("parts"))?;
    fs::write(tree.join("unchanged.sls"), states.take(STATES).collect::<String>())?;
    fs::write(tree.join("top.sls"), "base: {'*': [parts.*]}")?;
    fs::write(tree.join("map.jinja"), MAP_JINJA)?;
    (0..SLS_FILES).try_for_each(|index| {
        fs::write(tree.join(format!("parts/app{index}.sls")), GENERATED_SLS)
    })?;

    let roots = format!(
        "file_client: local\n\
         file_roots: {{base: [{root}/salt]}}\n\
         pillar_roots: {{base: [{root}/pillar]}}\n"
    );
    fs::write(dir.join("minion.yaml"), format!("{roots}id: bench\ndata_dir: {root}/data\n"))?;
    fs::write(dir.join("minion"), format!("{roots}id: bench\nroot_dir: {root}/stock\n"))?;
    Ok(roots)
}

/// Returns a command that runs Saltern's masterless `salt-call` with the configuration in `dir`.
fn salt_call(dir: &Path) -> anyhow::Result<Command> {
    let mut command = Command::new(Binaries::find()?.minion);
    command
        .arg0("salt-call")
        .env("SALTERN_MINION_CONFIG", dir.join("minion.yaml"))
        .args(["--local", "--out=json"]);
    Ok(command)
}

/// Installs stock Salt and returns a command that runs its masterless `salt-call` with the
/// configuration in `dir`.
fn stock_salt_call(dir: &Path) -> anyhow::Result<Command> {
    let mut command = Command::new(peer::stock_salt("salt-call")?);
    command.arg("-c").arg(dir).args(["--local", "--out=json"]);
    Ok(command)
}

/// Runs a `salt-call` command and returns its duration in seconds and the function's return value.
/// Fails if the command exits with an error or prints invalid JSON.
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

/// Fails unless exactly `count` states of `run` succeeded without changes.
pub(crate) fn check_unchanged(run: &Value, count: usize) -> anyhow::Result<()> {
    let states = run.as_object().into_iter().flat_map(|states| states.values());
    let unchanged =
        states.filter(|state| state["result"] == true && state["changes"] == json!({})).count();
    ensure!(unchanged == count, "only {unchanged} of {count} states were found as wanted");
    Ok(())
}

/// Applies [`CUSTOM_STATE`] on a minion with these further `settings`. Returns the duration of the
/// median run in seconds, and the peak memory of its Python process in MiB.
fn measure_custom_module(dir: &Path, settings: &str) -> anyhow::Result<(f64, f64)> {
    let dir = dir.join("custom");
    let root = dir.display();
    fs::create_dir_all(dir.join("salt/_states"))?;
    fs::write(dir.join("salt/_states/kernel.py"), CUSTOM_STATE)?;
    fs::write(dir.join("salt/custom.sls"), "linux: kernel.checked")?;
    let config = format!(
        "id: bench\ndata_dir: {root}/data\nfile_roots: {{base: [{root}/salt]}}\n\
         pillar_roots: {{base: [{root}/pillar]}}\n{settings}"
    );
    fs::write(dir.join("minion.yaml"), config)?;

    let mut command = salt_call(&dir)?;
    timed(command.args(["state.apply", "custom"]))?;

    let mut runs = Vec::new();
    for _ in 0..ROUNDS {
        let (seconds, run) = timed(&mut command)?;
        check_unchanged(&run, 1)?;
        let peak_kib = run["kernel_|-linux_|-linux_|-checked"]["comment"].as_str();
        runs.push((seconds, peak_kib.context("no comment")?.parse::<f64>()? / 1024.0));
    }

    runs.sort_by(|left, right| left.0.total_cmp(&right.0));
    Ok(runs[ROUNDS / 2])
}

/// Returns the median duration, in seconds, of a state run that changes nothing. An untimed first
/// run creates the files and warms the caches.
fn time_unchanged_run(mut command: Command) -> anyhow::Result<f64> {
    timed(command.args(["state.apply", "unchanged"]))?;

    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        let (seconds, run) = timed(&mut command)?;
        check_unchanged(&run, STATES)?;
        times.push(seconds);
    }

    times.sort_by(f64::total_cmp);
    Ok(times[ROUNDS / 2])
}

/// Returns the time in seconds to compile 1,000 SLS files of the real formulas in `formulas`.
///
/// One process compiles all formulas together. That is repeated until enough files have been
/// compiled, counting only files that contribute states.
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

    // Compile once to count the SLS files that contribute states.
    let (_, low) = timed(command.args(["state.show_low_sls", &names.join(",")]))?;
    let files = low.as_array().into_iter().flatten().flat_map(|state| {
        state["__sls_included_from__"].as_array().into_iter().flatten().chain([&state["__sls__"]])
    });
    let count = files.map(Value::as_str).collect::<BTreeSet<_>>().len();
    ensure!(count > 0, "{} holds no formula with states", formulas.display());

    (0..SLS_FILES.div_ceil(count)).map(|_| Ok(timed(&mut command)?.0)).sum()
}

/// Starts a one-master cluster, runs the measured states on its minion as a job, and returns the
/// minion's memory afterwards, in MiB. `roots` is the configuration of the minion's file roots.
async fn memory_after_run(dir: &Path, roots: String) -> anyhow::Result<f64> {
    let plan = FleetPlan {
        masters: 1,
        minions: 1,
        dir: dir.join("fleet"),
        minion_extra: roots,
        ..FleetPlan::default()
    };

    let cluster = Cluster::bring_up(plan, &mut |_| {}).await?;
    let job = jobs::for_all("state.apply", &["unchanged".into()]);
    let view = jobs::run(&mut cluster.client(0), &job, Duration::from_secs(120)).await?;
    check_unchanged(
        &view.returns.values().next().context("the minion did not return")?.value,
        STATES,
    )?;
    let kib = cluster.fleet.minions[0].process.as_ref().and_then(|process| process.memory_kib());
    Ok(kib.context("the minion is gone")? as f64 / 1024.0)
}
