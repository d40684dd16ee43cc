//! Measures how long an orchestration of ten steps takes, and how soon a rollout stops.

use super::{Arguments, Observer, push_tree};
use crate::figure::{Figure, Goal, LimitKind};
use crate::fleet::testbed::FLEET_TIMEOUT;
use crate::peer;
use anyhow::{Context, ensure};
use saltern_api_types::SubmitJobRequest;
use saltern_api_types::endpoints::{Endpoint, StartRollout, SubmitJob, UnfreezeRollout};
use saltern_client::sse::EventStream;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::measure::percentile;
use saltern_model::event::Event;
use saltern_model::rollout::RolloutRequest;
use saltern_system::clock::SystemClock;
use saltern_wire::Map;
use saltern_wire::batch::BatchSize;
use saltern_wire::io::Clock;
use saltern_wire::plan::{PLAN, PlanId};
use saltern_wire::target::Target;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The number of minion processes in the cluster of the rollout. Only the first may be changed.
pub(super) const ROLLOUT_MINIONS: usize = 3;

/// The name of the orchestration's measurement, for Saltern and for stock Salt.
const TEN_STEPS: &str = "ten_steps_by_cli_ms";

/// The orchestration. Each of its ten steps pings the only minion.
const ORCHESTRATION: &str = "{% for number in range(10) %}
ping-{{ number }}:
  salt.function:
    - name: test.ping
    - tgt: '*'
{% endfor %}
";

/// Returns the number of rounds of a measurement.
fn rounds(arguments: &Arguments) -> usize {
    if arguments.quick { 3 } else { 11 }
}

/// Measures the median duration of `salt-run state.orchestrate`, including the start of the
/// process. Writes the orchestration to `dir/tree`.
pub(super) fn orchestration(
    cluster: &Cluster,
    arguments: &Arguments,
    dir: &Path,
) -> anyhow::Result<Figure> {
    push_file(cluster, dir, "ten.sls", ORCHESTRATION)?;
    let mut salt_run = Command::new(&cluster.fleet.binaries().cli);
    salt_run.arg0("salt-run").args(["state.orchestrate", "ten"]);
    salt_run.env("SALTERN_SERVER", cluster.fleet.server_list());

    let clock = SystemClock::new();
    let mut times_ms = Vec::new();
    for _ in 0..=rounds(arguments) {
        let began = clock.monotonic();
        let output = salt_run.output()?;
        times_ms.push(clock.monotonic().saturating_sub(began).as_secs_f64() * 1e3);

        let text = String::from_utf8([output.stderr, output.stdout].concat())?;
        ensure!(output.status.success() && text.contains("Succeeded: 10"), "{text:.2000}");
    }

    // The first round starts the process that renders templates, and does not count.
    let figure = Figure::new(TEN_STEPS, percentile(times_ms.split_off(1), 50), "ms");
    Ok(figure.with_goal(LimitKind::AtMost, 300.0))
}

/// Runs the orchestration in `dir/tree` on stock Salt, and compares its duration with `ours_ms`.
pub(super) fn orchestration_on_salt(dir: &Path, ours_ms: f64) -> anyhow::Result<Figure> {
    eprintln!("… stock Salt: one master, one minion");
    let mut script = peer::script("salt");
    let output = script.arg(dir).args(["1", "orchestration"]).stderr(Stdio::inherit()).output();
    let output = output.context("ops/lab/bench/peers/salt: run this in the top directory")?;
    ensure!(output.status.success(), "ops/lab/bench/peers/salt exited with {}", output.status);

    let line = String::from_utf8(output.stdout)?;
    let value = line.strip_prefix(TEN_STEPS).and_then(|rest| rest.split_whitespace().next());
    let value: f64 = value.with_context(|| format!("{line:?} lacks {TEN_STEPS}"))?.parse()?;

    let ratio = value / ours_ms;
    let aim = Some(Goal::new(LimitKind::AtLeast, 30.0, ratio));
    Ok(Figure {
        peer: Some("salt"),
        ratio: Some(ratio),
        aim,
        ..Figure::new(TEN_STEPS, value, "ms")
    })
}

/// Rolls out a failing command with a budget of 1, several times. Measures the longest time from
/// the failure on the minion until a follower announces that the rollout has stopped. That includes
/// the delivery of the minion's result.
pub(super) async fn rollout(
    cluster: &Cluster,
    arguments: &Arguments,
    dir: &Path,
) -> anyhow::Result<Figure> {
    let failures = dir.join("failures");
    let command = format!("date +%s%6N >> {}; false", failures.display());
    push_file(cluster, dir, "broken.sls", &format!("broken: {{cmd.run: [name: '{command}']}}\n"))?;

    let clock = SystemClock::new();
    let mut client = cluster.client(0);
    let mut events = Observer::open(cluster).await?.events;
    let mut longest_ms: f64 = 0.0;
    for round in 0..rounds(arguments) {
        let plan = make_plan(cluster, &mut events).await?;
        let waves = vec![BatchSize::Percentage(10_000)];
        let request = RolloutRequest { waves, ..RolloutRequest::new(plan) };
        let id = client.send(StartRollout.body(&request)).await?.value.summary.id;

        wait_for_tag(&mut events, &format!("saltern/rollout/{id}/stopped")).await?;
        let stopped_micros = clock.wall_unix_micros();
        client.send(UnfreezeRollout { jid: id }).await?;

        // Each round may add only one line, or the rollout has exceeded its budget.
        let lines = std::fs::read_to_string(&failures)?;
        ensure!(lines.lines().count() == round + 1, "rollout {id} did not change just one minion");
        let failed_micros: u64 = lines.lines().last().unwrap_or_default().parse()?;
        longest_ms = longest_ms.max(stopped_micros.saturating_sub(failed_micros) as f64 / 1e3);
    }

    let figure = Figure::new("failure_to_stop_max_ms", longest_ms, "ms");
    Ok(figure.with_goal(LimitKind::AtMost, 1_000.0))
}

/// Pushes `dir/tree` as the state tree, with `text` in its only file `name`.
fn push_file(cluster: &Cluster, dir: &Path, name: &str, text: &str) -> anyhow::Result<()> {
    let tree = dir.join("tree");
    std::fs::create_dir_all(&tree)?;
    std::fs::write(tree.join(name), text)?;
    push_tree(cluster, &tree)
}

/// Makes a plan of the SLS `broken`, and waits until `events` has the returns of all minions.
async fn make_plan(cluster: &Cluster, events: &mut EventStream<Event>) -> anyhow::Result<PlanId> {
    let request = SubmitJobRequest {
        target: Target::glob("*"),
        function: PLAN.into(),
        arguments: vec!["broken".into()],
        keywords: Map::new(),
        ttl_ms: None,
        batch: None,
        subset: None,
        raw_arguments: Vec::new(),
        follow: false,
        returners: Vec::new(),
    };
    let jid = cluster.client(0).send(SubmitJob.body(&request)).await?.value.jid;

    for _ in 0..ROLLOUT_MINIONS {
        wait_for_tag(events, &format!("salt/job/{jid}/ret/")).await?;
    }
    Ok(PlanId { jid, within: None })
}

/// Reads `events` until one arrives whose tag begins with `prefix`.
async fn wait_for_tag(events: &mut EventStream<Event>, prefix: &str) -> anyhow::Result<()> {
    let wait = async {
        loop {
            let event = events.next().await?.decode()?;
            if event.tag.starts_with(prefix) {
                return anyhow::Ok(());
            }
        }
    };
    let waited = tokio::time::timeout(FLEET_TIMEOUT, wait).await;
    waited.with_context(|| format!("no event {prefix} arrived"))?
}
