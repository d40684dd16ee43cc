//! Drills (scripted fault exercises) against real masters.
//!
//! Every shipped drill runs in a shortened form. Three drills run against masters with a planted
//! bug and must fail. Others lose their coordinator, the `saltern drill run` process, halfway
//! through.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use saltern_api_types::KeyView;
use saltern_api_types::drill::{DrillRequest, UndoList, UndoStep};
use saltern_api_types::endpoints::{
    ChangeMember, ChangeSetting, Endpoint, ExportAutomations, ListAudit, ListDrillReports,
    ListEnvironments, ListKeys, ListRollouts, ListSettings, PerformDrillStep, ShowClusterStatus,
    ShowDrill, TransferLeader,
};
use saltern_api_types::member::{MemberChange, MemberRequest, TransferRequest};
use saltern_api_types::query::{AuditQuery, RolloutListQuery};
use saltern_client::server::Server;
use saltern_drill::clients::MasterClients;
use saltern_drill::probe::execution_log_path;
use saltern_drill::scenario::{SHIPPED, Scenario, parse};
use saltern_drill::undo;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};
use saltern_model::key::KeyState;
use saltern_model::rollout::RolloutSummary;
use saltern_system::clock::SystemEntropy;
use saltern_wait::Wait;
use saltern_wire::Value;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// The maximum duration of a fault, in milliseconds, in the shortened drills (scripted fault
/// exercises) that these tests run.
const FAULT_MS: u64 = 2_500;

/// The limit for all timing objectives of a drill (a scripted fault exercise) in these tests, in
/// milliseconds. It is generous, because the machine is busy and these tests do not measure speed.
const GAP_MS: u64 = 120_000;

/// The timeout for each wait in these tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The name of every drill (scripted fault exercise) that ships with Saltern, with a note on how
/// these tests shorten it.
///
/// Faults, targets, order, probes and checks are as shipped. The cluster must be healthy for 1 s
/// instead of 5 s before and after the faults, and the timing objectives are relaxed.
const SHORTENED_DRILLS: [(&str, &str); 17] = [
    ("leader-crash", "down for 2.5 s instead of 20 s"),
    ("leader-freeze", "stands still for 2.5 s instead of 30 s: an election takes less"),
    ("follower-crash-slow-link", "slow for 2.5 s instead of 25 s, the crash after 1.25 s"),
    ("region-lost", "cut off for 2.5 s instead of 30 s"),
    ("minority-isolated", "cut off for 2.5 s instead of 25 s"),
    ("one-way-cut", "cut for 2.5 s instead of 20 s"),
    ("rolling-restart", "nothing: each master takes as long as it takes"),
    ("disk-full", "short of room for 2.5 s instead of 25 s, full after 1.25 s"),
    ("restore-backup", "nothing"),
    ("all-masters-crash", "down for 2.5 s instead of 8 s"),
    ("key-compromised", "rejected for 2.5 s instead of 10 s"),
    ("revoke-in-partition", "cut off and rejected for 2.5 s instead of 25 s and 20 s"),
    ("stampede", "down for 2.5 s instead of 30 s, with four minions"),
    ("clock-jump", "wrong for 2.5 s instead of 20 s"),
    ("rotate-secret", "2.5 s of load behind it instead of 5 s"),
    ("transfer-leader", "2.5 s of load behind it instead of 5 s"),
    ("drain", "drained for 2.5 s instead of 45 s"),
];

/// The shipped drills that crash the leader during an automation, each with the result that its
/// report must show. They have a test of their own, in which they run for 2.5 s instead of 15 s.
const WORKLOAD_DRILLS: [(&str, &str); 4] = [
    ("reaction-failover", " reactions"),
    ("schedule-failover", " runs"),
    ("orchestration-failover", "4 of 4 steps"),
    ("rollout-failover", "2 of 2 changes"),
];

/// Returns the scenario of the built-in drill (scripted fault exercise) `name`, with shortened
/// faults and relaxed objectives.
fn shortened_scenario(name: &str) -> anyhow::Result<Scenario> {
    let (_, text) = SHIPPED
        .iter()
        .find(|(shipped_name, _)| *shipped_name == name)
        .with_context(|| format!("{name} is not shipped"))?;
    let mut scenario = parse(name, text)?;
    scenario.probes.steady_s = 1;
    for action in &mut scenario.actions {
        action.for_ms = action.for_ms.map(|ms| ms.min(FAULT_MS));
        action.at_ms = action.at_ms.map(|ms| ms.min(FAULT_MS / 2));
    }

    relax_objectives(&mut scenario);
    Ok(scenario)
}

/// Relaxes the scenario's timing objectives and abort conditions, so that it passes on a busy
/// machine.
fn relax_objectives(scenario: &mut Scenario) {
    scenario.objectives.write_gap_ms = GAP_MS;
    scenario.objectives.minion_gap_p99_ms = scenario.objectives.minion_gap_p99_ms.map(|_| GAP_MS);
    scenario.objectives.revoked_ms = scenario.objectives.revoked_ms.map(|_| GAP_MS);
    scenario.abort.error_s = 60;
    // The test machine's disk may be nearly full, which must not abort the drill.
    scenario.abort.free_space_percent_min = 0;
    scenario.recovery_s = 120;
}

/// Sets `drills_allowed`, waits until all three masters have the setting, and returns the cluster's
/// id.
async fn allow_drills(test_cluster: &mut RealCluster) -> anyhow::Result<String> {
    let mut client = test_cluster.cluster.client(0);
    client
        .send(ChangeSetting { name: "drills_allowed".into() }.body(&serde_json::json!(true)))
        .await?;
    for number in 0..3 {
        let is_allowed = |settings: &Value| settings["drills_allowed"] == true;
        test_cluster
            .cluster
            .wait(number, "the setting to be known", ListSettings.undecoded(), is_allowed)
            .await?;
    }

    let status = test_cluster.cluster.client(0).send(ShowClusterStatus).await?;
    Ok(status.value.cluster.to_string())
}

/// Writes the scenario to a file and builds the `saltern drill run` command for it. `cluster` is
/// the cluster id to pass to `--confirm`.
fn drill_command(
    test_cluster: &RealCluster,
    scenario: &Scenario,
    cluster: &str,
    extra_arguments: &[&str],
) -> anyhow::Result<Command> {
    let file = test_cluster.dir.path().join(format!("{}.yaml", scenario.id));

    // JSON is valid YAML.
    std::fs::write(&file, serde_json::to_string_pretty(scenario)?)?;
    let file = file.display().to_string();
    let reports = test_cluster.dir.path().join("reports").display().to_string();
    let mut command = Command::new(&test_cluster.cluster.fleet.binaries().cli);
    command
        .args(["drill", "run", &file, "--confirm", cluster, "--reports", &reports, "-o", "json"])
        .args(extra_arguments);
    command.env("SALTERN_SERVER", test_cluster.cluster.fleet.server_list()).env("NO_COLOR", "1");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command)
}

/// Runs the drill (scripted fault exercise) `scenario` to completion on the cluster whose id is
/// `cluster`. Returns the command's output and its JSON report, which is `Null` if the command
/// printed none.
///
/// On a busy machine the masters can lose touch for a moment, and a drill then aborts before its
/// first fault. As its message advises, such a drill is repeated, at most twice.
fn run_drill(
    test_cluster: &RealCluster,
    scenario: &Scenario,
    cluster: &str,
    extra_arguments: &[&str],
) -> anyhow::Result<(Output, Value)> {
    let mut attempts_left = 3;
    loop {
        let output = drill_command(test_cluster, scenario, cluster, extra_arguments)?.output()?;
        let report = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
        attempts_left -= 1;

        let abort_reason = report["aborted"].as_str().unwrap_or_default();
        if !abort_reason.contains("before any fault was injected") || attempts_left == 0 {
            return Ok((output, report));
        }
    }
}

/// Asserts that a drill (a scripted fault exercise) passed, and that some of its probe writes and
/// probe jobs succeeded.
#[track_caller]
fn assert_passed((output, report): &(Output, Value)) {
    assert_eq!(output.status.code(), Some(0), "{}", describe_output(output));
    assert_eq!(report["findings"]["verdict"], "pass", "{report:#}");
    assert!(
        report["findings"]["counts"]["writes"].as_u64() > Some(0),
        "no probe write was made: {report:#}"
    );
    assert!(
        report["findings"]["counts"]["returned"].as_u64() > Some(0),
        "no probe job returned: {report:#}"
    );
}

/// Runs a shortened version of every shipped drill. A drill injects faults into a live cluster,
/// checks that the cluster copes, and undoes the faults.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shipped_drills_pass_on_a_healthy_cluster_clean_up_and_are_recorded() -> anyhow::Result<()>
{
    let regions = ["eu", "us", "ap"].map(str::to_owned).to_vec();
    let mut test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 3,
        minions: 4,
        regions,
        ..RealClusterOptions::default()
    })
    .await?;
    let cluster = check_refusals_and_allow_drills(&mut test_cluster).await?;

    // A lock-out would change this machine's firewall. `long::lockout_drill` runs it elsewhere.
    let refused = Command::new(&test_cluster.cluster.fleet.binaries().cli)
        .args(["drill", "plan", "lock-out", "--sacrifice", "minion-4"])
        .env("SALTERN_SERVER", test_cluster.cluster.fleet.server_list())
        .output()?;
    let text = String::from_utf8_lossy(&refused.stdout);
    let is_refused = refused.status.code() == Some(2) && text.contains("over loopback");
    ensure!(is_refused, "{}", describe_output(&refused));

    let names = SHORTENED_DRILLS.iter().chain(&WORKLOAD_DRILLS).map(|(name, _)| *name);
    assert_eq!(
        names.chain(["lock-out"]).collect::<Vec<_>>(),
        SHIPPED.iter().map(|(name, _)| *name).collect::<Vec<_>>()
    );

    // Run each drill, with extra checks of the report for some of them.
    for (name, leaves_out) in SHORTENED_DRILLS {
        test_cluster.cluster.wait_for_voters(3).await?;
        let outcome = run_drill(
            &test_cluster,
            &shortened_scenario(name)?,
            &cluster,
            &["--sacrifice", "minion-4"],
        )?;

        // `outcome` is the command's output and its JSON report.
        let report = &outcome.1;
        let findings = &outcome.1["findings"];
        println!(
            "{name}: {}, {} ms; left out: {leaves_out}",
            findings["verdict"], report["took_ms"]
        );
        assert_eq!(outcome.0.status.code(), Some(0), "{name}: {}", describe_output(&outcome.0));
        assert_passed(&outcome);

        match name {
            "leader-crash" => check_leader_crash_report(&test_cluster, report)?,
            "key-compromised" | "revoke-in-partition" => {
                assert!(findings["revoked_ms"].is_u64(), "{report:#}")
            }
            "region-lost" => assert_eq!(
                report["plan"]["offline"].as_array().map(Vec::len),
                Some(1),
                "{report:#}"
            ),
            _ => {}
        }
    }

    // No fault, lease or pending undo is left on any master.
    for number in 0..3 {
        let view = test_cluster.cluster.client(number).send(ShowDrill).await?.value;
        assert!(
            view.faults.is_empty() && view.lease.is_none() && view.pending_undos.is_empty(),
            "{view:?}"
        );
    }

    // The minion that the drills were allowed to sacrifice is connected again.
    test_cluster.cluster.wait_for_connected(0, 4).await?;
    check_reports_are_stored(&test_cluster).await?;
    the_audit_log_names_each_drill_once(&test_cluster).await
}

/// Returns the cluster's definitions and the names of its environments, which no drill may change.
async fn definitions_and_environments(
    test_cluster: &RealCluster,
) -> anyhow::Result<(Value, Vec<String>)> {
    let mut client = test_cluster.cluster.client(0);
    let definitions = client.send(ExportAutomations.consistent()).await?.value;
    let environments = client.send(ListEnvironments).await?.value;
    Ok((definitions, environments.iter().map(|view| view.name.to_string()).collect()))
}

/// Runs the drills that crash the leader during an automation, on a cluster that has automations
/// and files of its own. Then kills a drill that has all four workloads at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn automations_act_once_in_drills_that_leave_nothing_behind() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 3).await?;
    let cluster = allow_drills(&mut test_cluster).await?;
    let shell = Shell::of(&test_cluster)?;
    let lab = test_cluster.dir.path().to_owned();

    std::fs::create_dir(lab.join("tree"))?;
    std::fs::write(lab.join("tree/ping.sls"), "ping: {local.test.ping: [{tgt: minion-1}]}\n")?;
    let own = serde_json::json!({
        "reactor": [{ "shop/*": { "files": ["salt://ping.sls"], "from": [] } }],
        "schedule": { "nightly": { "function": "test.ping", "tgt": "*", "cron": "0 3 1 1 *" } },
    });
    std::fs::write(lab.join("automation.yaml"), own.to_string())?;
    shell.retry("saltern files push $LAB/tree")?;
    shell.retry("saltern automation push $LAB/automation.yaml --yes")?;
    let before = definitions_and_environments(&test_cluster).await?;

    let mut all_at_once = shortened_scenario("rollout-failover")?;
    all_at_once.actions.clear();
    for (name, measured) in WORKLOAD_DRILLS {
        // The crash follows at once, so that it hits the shortened workload.
        let mut scenario = shortened_scenario(name)?;
        scenario.actions[1].at_ms = Some(500);
        test_cluster.cluster.wait_for_voters(3).await?;
        let outcome = run_drill(&test_cluster, &scenario, &cluster, &[])?;
        assert_passed(&outcome);

        let objectives = outcome.1["findings"]["objectives"].as_array();
        let result = objectives.and_then(|all| all.last()).context("no objective")?;
        assert!(
            result["measured"].as_str().is_some_and(|text| text.ends_with(measured)),
            "{result}"
        );
        assert!(outcome.1["findings"]["recovery"]["elect_ms"].is_u64(), "{:#}", outcome.1);
        assert_eq!(definitions_and_environments(&test_cluster).await?, before, "{name}");

        scenario.actions[0].for_ms = Some(60_000);
        all_at_once.actions.push(scenario.actions[0].clone());
    }
    let mut client = test_cluster.cluster.client(0);
    let active =
        client.send(ListRollouts.query(&RolloutListQuery { active: true }).consistent()).await?;
    assert!(active.value.is_empty(), "the canaries are still frozen: {:?}", active.value);

    // The rollout starts last. Kill the coordinator as soon as it is there.
    let mut command = drill_command(&test_cluster, &all_at_once, &cluster, &[])?;
    command.stderr(Stdio::null());
    let mut child = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
    let has_two = |rollouts: &Vec<RolloutSummary>| rollouts.len() == 2;
    test_cluster.cluster.wait(0, "the second rollout", ListRollouts, has_two).await?;
    let view = client.send(ShowDrill).await?.value;
    child.kill().await?;
    assert_eq!(view.pending_undos.len(), 4, "{view:?}");
    assert_ne!(definitions_and_environments(&test_cluster).await?, before);

    // The masters remove the environment of the rollout last.
    let removed = async {
        while definitions_and_environments(&test_cluster).await? != before {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(WAIT_TIMEOUT, removed)
        .await
        .context("the workloads are still there")??;
    let rollouts = client.send(ListRollouts.consistent()).await?;
    assert!(!rollouts.value.iter().any(RolloutSummary::is_active), "{:?}", rollouts.value);
    shell.retry("saltern orchestration list | grep -E 'killed|succeeded' | wc -l | grep -x 2")?;

    // The killed coordinator never collected the minions' logs.
    let drill = view.lease.context("it has a lease")?.drill;
    for minion in ["minion-1", "minion-2", "minion-3"] {
        drop(std::fs::remove_file(execution_log_path(&drill, minion)));
    }
    Ok(())
}

/// Follows the two examples of the guide to schedules: a drift check, and a drill in which the
/// leader that has opened the drill's own job crashes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedules_check_for_drift_and_run_a_drill() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 2).await?;
    let cluster = allow_drills(&mut test_cluster).await?;
    let shell = Shell::of(&test_cluster)?;
    let lab = test_cluster.dir.path();
    let fleet = &test_cluster.cluster.fleet;
    let push = |schedules: Value| {
        let definitions = serde_json::json!({ "schedule": schedules });
        std::fs::write(lab.join("automation.yaml"), definitions.to_string())?;
        anyhow::Ok("saltern automation push $LAB/automation.yaml --yes")
    };

    // A function without a target is a runner, and an unknown one is refused at once.
    let unknown = serde_json::json!({ "up": { "function": "nginx.reload", "hours": 1 } });
    shell.check_output(push(unknown)?, 64, &["has no `tgt`, so it calls a runner"])?;

    // The scheduled plan finds a file that was changed by hand.
    let motd = lab.join("motd");
    let state = format!("{}:\n  file.managed: [{{contents: hello}}]\n", motd.display());
    std::fs::create_dir(lab.join("tree"))?;
    std::fs::write(lab.join("tree/motd.sls"), state)?;
    shell.retry("saltern files push $LAB/tree")?;
    shell.retry("saltern run minion-1 state.apply motd")?;
    std::fs::write(&motd, "changed")?;

    shell.retry(push(serde_json::json!({ "drift": {
        "function": "state.plan", "args": ["motd"], "tgt": "minion-1", "hours": 1,
        "metadata": { "team": "night-shift" },
    }}))?)?;
    let socket = fleet.masters[0].socket();
    let drift = format!("curl -s --unix-socket {} http://m/v1/drift", socket.display());
    shell.retry(&format!("{drift} | grep file.managed"))?;
    let returns = "saltern event list --tag 'salt/job/*/ret/*' -o json | tr -d ' \\n'";
    let fields = r#"'"schedule":"drift","due_ms":[0-9]*,"metadata":{"team":"night-shift"}'"#;
    shell.retry(&format!("{returns} | grep {fields}"))?;

    // The drill runs once, and its job returns to the new leader.
    let scenario = serde_json::to_string(&shortened_scenario("leader-crash")?)?;
    std::fs::write(lab.join("drill.yaml"), scenario)?;
    let command = format!(
        "echo started >> starts; {} drill run drill.yaml --confirm {cluster} --reports reports",
        fleet.binaries().cli.display()
    );
    let options =
        serde_json::json!({ "cwd": lab, "env": { "SALTERN_SERVER": fleet.server_list() } });
    shell.retry(push(serde_json::json!({ "drill": {
        "function": "cmd.shell", "args": [command], "kwargs": options, "tgt": "minion-2", "days": 7,
    }}))?)?;

    let history = format!(
        "curl -s --unix-socket {} http://m/v1/automations/drill/reactions",
        socket.display()
    );
    let jid = shell.retry(&format!("{history} | grep -o '[0-9]\\{{20\\}}'"))?;
    let shown = format!("saltern job show {}", jid.trim());
    shell.retry(&format!("({shown} || true) | grep 'The leader crashes: pass'"))?;
    assert_eq!(std::fs::read_to_string(lab.join("starts"))?, "started\n");
    Ok(())
}

/// Checks that a drill (a scripted fault exercise) is refused while `drills_allowed` is off, and
/// when it is confirmed with the wrong cluster id. Leaves drills allowed and returns the cluster's
/// id.
async fn check_refusals_and_allow_drills(test_cluster: &mut RealCluster) -> anyhow::Result<String> {
    let status = test_cluster.cluster.client(0).send(ShowClusterStatus).await?.value;
    let cluster = status.cluster.to_string();
    let crash = shortened_scenario("leader-crash")?;
    let (refused, _) = run_drill(test_cluster, &crash, &cluster, &[])?;
    assert_eq!(refused.status.code(), Some(2), "{}", describe_output(&refused));
    for expected in
        ["drills_allowed true", "the drill was not started because a safety check failed"]
    {
        assert!(
            String::from_utf8_lossy(&refused.stderr).contains(expected),
            "{}",
            describe_output(&refused)
        );
    }

    allow_drills(test_cluster).await?;
    let (wrong, _) = run_drill(test_cluster, &crash, "00000000", &[])?;
    assert_eq!(wrong.status.code(), Some(64), "another cluster's id: {}", describe_output(&wrong));
    Ok(cluster)
}

/// Checks that the `leader-crash` drill took its target master down, and that the report has an
/// election time and a forecast.
fn check_leader_crash_report(test_cluster: &RealCluster, report: &Value) -> anyhow::Result<()> {
    let target = &report["plan"]["steps"][0]["masters"][0];
    let master =
        test_cluster.cluster.fleet.masters.iter().find(|master| *target == master.name.as_str());
    let master = master.with_context(|| format!("{report:#}"))?;
    assert!(report["findings"]["recovery"]["elect_ms"].is_u64(), "no election time: {report:#}");
    assert!(report["forecast"]["write_gap_ms"].is_array(), "no predicted write gap: {report:#}");

    let log = std::fs::read_to_string(master.dir.join("log"))?;
    assert!(log.contains("simulating a crash; this master will start in 2.5 s"), "{log}");
    Ok(())
}

/// Checks that the masters store a report of each drill, and that the CLI wrote all report files.
async fn check_reports_are_stored(test_cluster: &RealCluster) -> anyhow::Result<()> {
    let shown = test_cluster.cluster.client(1).send(ListDrillReports.undecoded()).await?.value;
    assert_eq!(
        shown.as_array().map(Vec::len),
        Some(SHORTENED_DRILLS.len()),
        "masters keep the reports: {shown}"
    );
    assert_eq!(shown[0]["verdict"], "pass", "{shown}");

    let runs: Vec<_> =
        std::fs::read_dir(test_cluster.dir.path().join("reports"))?.flatten().collect();
    assert_eq!(runs.len(), SHORTENED_DRILLS.len(), "{runs:?}");
    for run in runs {
        for file in ["report.html", "report.json", "junit.xml", "notes.ndjson"] {
            assert!(run.path().join(file).exists(), "{file} in {}", run.path().display());
        }
    }

    Ok(())
}

/// Checks that the audit log records the start and the verdict of each drill once, and none of the
/// thousands of probe writes that drills make.
async fn the_audit_log_names_each_drill_once(test_cluster: &RealCluster) -> anyhow::Result<()> {
    let audit = |action: &str| {
        let action = Some(action.into());
        ListAudit.query(&AuditQuery { limit: Some(1000), action, ..AuditQuery::default() })
    };
    let mut client = test_cluster.cluster.client(0);
    for (action, expected) in
        [("drill.begin", "The leader crashes ("), ("drill.end", "-leader-crash-")]
    {
        let entries = client.send(audit(action)).await?.value.entries;
        assert_eq!(entries.len(), SHORTENED_DRILLS.len(), "{action}: {entries:#?}");
        assert_eq!(
            entries.iter().filter(|entry| entry.target.contains(expected)).count(),
            1,
            "{entries:#?}"
        );
        assert!(
            action == "drill.begin" || entries.iter().all(|entry| entry.target.ends_with(": pass")),
            "{entries:#?}"
        );
    }

    let mut config_changes = client.send(audit("config.set")).await?.value.entries;

    // Ignore changes of the Raft timing, which the leader may make on a busy machine.
    config_changes.retain(|entry| !entry.target.starts_with("timing"));
    assert_eq!(config_changes.len(), 1, "drills were allowed once: {config_changes:#?}");
    Ok(())
}

/// Starts three masters that have the deliberate test bug named `bug` switched on, and `minions`
/// minions.
async fn cluster_with_planted_bug(bug: &str, minions: usize) -> anyhow::Result<RealCluster> {
    RealCluster::start_with(RealClusterOptions {
        masters: 3,
        minions,
        planted_bug: Some(bug.into()),
        ..RealClusterOptions::default()
    })
    .await
}

/// Transfers leadership to the master that `minion-1` is attached to, and returns that master's
/// index.
async fn move_leadership_to_minions_master(test_cluster: &RealCluster) -> anyhow::Result<usize> {
    let number = test_cluster.master_of(0, "minion-1").await?;
    if test_cluster.leader(0).await? != number {
        let to = Some(test_cluster.cluster.fleet.masters[number].name.clone());
        let request = TransferRequest { to, dry_run: false };
        let answer = test_cluster.cluster.client(0).send(TransferLeader.body(&request)).await?;
        ensure!(answer.value.changed, "{:?}", answer.value);
    }
    Ok(number)
}

/// Returns whether the log of the master with index `number` shows that the deliberate test bug
/// `bug` is switched on.
fn has_planted_bug(test_cluster: &RealCluster, number: usize, bug: &str) -> anyhow::Result<bool> {
    let log = std::fs::read_to_string(test_cluster.cluster.fleet.masters[number].dir.join("log"))?;
    Ok(log.contains(&format!("planted on purpose: {bug}")))
}

/// Checks that a drill (a fault injection exercise on a live cluster) detects lost job returns, by
/// running it on masters with a deliberately planted bug.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_fails_on_masters_that_drop_returns() -> anyhow::Result<()> {
    let bug = "return-acked-before-commit";
    let mut test_cluster = cluster_with_planted_bug(bug, 1).await?;
    let cluster = allow_drills(&mut test_cluster).await?;

    // With this bug, a master that is cut off acknowledges returns that it cannot commit. Crashing
    // that master then loses them. So isolate the leader, and crash it while it is isolated.
    let mut lossy = shortened_scenario("minority-isolated")?;
    lossy.id = "returns-dropped".into();

    // A mark is a probe job that the drill submits repeatedly. Marks run for longer than the cut,
    // so that they keep finishing during all of it.
    lossy.probes.mark_every_ms = 250;
    lossy.probes.mark_runs_ms = 2_000;

    // Marks must be finishing during the cut. On a busy machine, the first one takes seconds.
    lossy.probes.steady_s = 8;
    lossy.actions.extend(shortened_scenario("leader-crash")?.actions);

    // Action 0 is the isolation, and action 1 the crash.
    lossy.actions[0].for_ms = Some(1_500);
    lossy.actions[1].at_ms = Some(1_200);
    lossy.actions[1].for_ms = Some(500);

    // The bug loses a return only if one reaches the leader between the cut and the crash. On a
    // busy machine none may, and the drill is right to find no loss. A drill that cannot detect a
    // loss never finds one.
    let mut attempts_left = 5;
    let (output, report) = loop {
        let leader = move_leadership_to_minions_master(&test_cluster).await?;
        ensure!(has_planted_bug(&test_cluster, leader, bug)?, "the planted bug is off");

        let (output, report) = run_drill(&test_cluster, &lossy, &cluster, &[])?;
        attempts_left -= 1;
        if report["findings"]["lost"][0].as_u64() > Some(0) || attempts_left == 0 {
            break (output, report);
        }
    };
    assert_eq!(output.status.code(), Some(1), "{}", describe_output(&output));
    assert_eq!(report["findings"]["verdict"], "missed", "{report:#}");

    // `lost` holds the number of losses and a list of their descriptions.
    assert!(report["findings"]["lost"][0].as_u64() > Some(0), "{report:#}");
    assert!(
        report["findings"]["lost"][1][0]
            .as_str()
            .is_some_and(|words| words.contains("no master has its return")),
        "{report:#}"
    );

    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_fails_on_masters_that_serve_a_rejected_key() -> anyhow::Result<()> {
    let bug = "rejected-key-served";
    let mut test_cluster = cluster_with_planted_bug(bug, 2).await?;
    let cluster = allow_drills(&mut test_cluster).await?;
    ensure!(has_planted_bug(&test_cluster, 0, bug)?, "the planted bug is off");

    let mut compromised = shortened_scenario("key-compromised")?;
    compromised.objectives.revoked_ms = Some(1_000);
    let (output, report) =
        run_drill(&test_cluster, &compromised, &cluster, &["--sacrifice", "minion-2"])?;
    assert_eq!(output.status.code(), Some(1), "{}", describe_output(&output));
    assert_eq!(report["findings"]["verdict"], "missed", "{report:#}");
    assert!(report["findings"]["revoked_ms"].as_u64() > Some(1_000), "{report:#}");

    let objectives = report["findings"]["objectives"].as_array().into_iter().flatten();
    let missed: Vec<&Value> = objectives
        .filter(|objective| objective["met"] == false)
        .map(|objective| &objective["name"])
        .collect();
    assert_eq!(missed, ["a revoked key is served"], "no other objective may be missed: {report:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_fails_on_masters_that_exceed_a_failure_budget() -> anyhow::Result<()> {
    let bug = "unfinished-hosts-not-counted";
    let mut test_cluster = cluster_with_planted_bug(bug, 3).await?;
    let cluster = allow_drills(&mut test_cluster).await?;
    ensure!(has_planted_bug(&test_cluster, 0, bug)?, "the planted bug is off");

    // Both failing minions must have their turn before the first of them returns.
    let mut rollout = shortened_scenario("rollout-failover")?;
    rollout.actions[0].for_ms = Some(10_000);
    let (output, report) = run_drill(&test_cluster, &rollout, &cluster, &[])?;
    assert_eq!(output.status.code(), Some(1), "{}", describe_output(&output));
    assert_eq!(report["findings"]["verdict"], "missed", "{report:#}");
    assert!(
        report["findings"]["duplicated"][1][0]
            .as_str()
            .is_some_and(|text| text.contains("instead of once, on minion-2, minion-3")),
        "{report:#}"
    );
    Ok(())
}

/// Starts a drill that rejects the key of `minion-2` for ten minutes, and waits until the key is
/// rejected. Returns the running `saltern drill run` process and the key.
async fn start_key_rejection_drill(
    test_cluster: &RealCluster,
    cluster: &str,
) -> anyhow::Result<(tokio::process::Child, KeyView)> {
    let mut endless = shortened_scenario("key-compromised")?;
    endless.actions[0].for_ms = Some(600_000);
    let command = drill_command(test_cluster, &endless, cluster, &["--sacrifice", "minion-2"])?;
    let child = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
    Ok((child, wait_for_key_state(test_cluster, KeyState::Rejected).await?))
}

/// Waits until the key of `minion-2` is in `state`, and returns the key.
async fn wait_for_key_state(
    test_cluster: &RealCluster,
    state: KeyState,
) -> anyhow::Result<KeyView> {
    let mut wait = Wait::new(format!("the key becomes {state:?}")).within(WAIT_TIMEOUT);
    loop {
        let keys = test_cluster.cluster.client(0).send(ListKeys).await?.value;
        if let Some(key) =
            keys.into_iter().find(|key| key.minion.as_str() == "minion-2" && key.state == state)
        {
            return Ok(key);
        }
        wait.pause("no such key of minion-2").await?;
    }
}

/// Checks that the faults of a drill (a fault injection exercise on a live cluster) are undone even
/// if its coordinator is interrupted or killed.
///
/// The coordinator holds a lease on the masters and registers an undo step for each fault. The
/// masters perform these steps when the lease expires.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn however_the_coordinator_exits_all_its_faults_are_undone() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 2).await?;
    let cluster = allow_drills(&mut test_cluster).await?;

    // Simulate a closed terminal: stderr loses its reader and the coordinator (the
    // `saltern drill run` process) gets SIGHUP. The coordinator must undo the fault itself.
    let (mut child, key) = start_key_rejection_drill(&test_cluster, &cluster).await?;
    drop(child.stderr.take());
    let id = i32::try_from(child.id().context("it runs")?)?;
    kill_process(Pid::from_raw(id).context("a process")?, Signal::HUP)?;
    let output = tokio::time::timeout(WAIT_TIMEOUT, child.wait_with_output())
        .await
        .context("it does not end")??;
    assert_eq!(
        output.status.code(),
        Some(2),
        "expected an orderly abort: {}",
        describe_output(&output)
    );

    let report: Value = serde_json::from_slice(&output.stdout)?;
    assert_eq!(report["aborted"], "the operator interrupted the drill", "{report:#}");
    wait_for_key_state(&test_cluster, KeyState::Accepted).await?;

    // Repeating an undo succeeds, because the reply to the first attempt may have been lost. An
    // undo that is impossible fails.
    let servers = test_cluster
        .cluster
        .fleet
        .masters
        .iter()
        .map(|master| Server::Unix(master.socket()))
        .collect();
    let clients = MasterClients::discover(servers, None, Arc::new(SystemEntropy)).await?.clients;
    let accept = UndoStep::Accept { minion: key.minion, fingerprint: key.fingerprint };
    undo::perform(&accept, &clients, Duration::from_secs(20)).await?;
    let unknown = UndoStep::Undrain { master: "absent".into() };
    assert!(
        undo::perform(&unknown, &clients, Duration::from_secs(2)).await.is_err(),
        "there is no such master"
    );

    // Now kill the coordinator with SIGKILL, so that the masters have to undo the faults.
    let (mut child, _) = start_key_rejection_drill(&test_cluster, &cluster).await?;
    let mut client = test_cluster.cluster.client(0);
    let view = client.send(ShowDrill).await?.value;
    assert_eq!(view.pending_undos, std::slice::from_ref(&accept), "masters know what to undo");

    child.kill().await?;

    // In the coordinator's place, renew its lease for two seconds and register a second undo.
    let drill = view.lease.context("it has a lease")?.drill;
    let undos = vec![accept, UndoStep::Undrain { master: "master-3".into() }];
    let undo_list = UndoList { version: 100, undos };
    let execution_log = execution_log_path(&drill, "minion-1");
    let last_renewal =
        DrillRequest::Renew { drill, title: "its last word".into(), lease_ms: 2_000, undo_list };
    for number in 0..3 {
        test_cluster.cluster.client(number).send(PerformDrillStep.body(&last_renewal)).await?;
    }

    // Drain master-3. When the lease expires, both the rejection and the drain are undone.
    let change = MemberChange::Drain;
    let master = "master-3".to_owned();
    let request = MemberRequest { change, master, master_list: None, dry_run: false };
    client.send(ChangeMember.body(&request)).await?;
    wait_for_key_state(&test_cluster, KeyState::Accepted).await?;
    let undrained = |status: &Value| {
        status["members"]
            .as_array()
            .is_some_and(|all| all.len() == 3 && all.iter().all(|one| one["state"] == "active"))
    };
    test_cluster
        .cluster
        .wait(0, "the master to take minions again", ShowClusterStatus.undecoded(), undrained)
        .await?;
    test_cluster.cluster.wait_for_connected(0, 2).await?;

    // The killed coordinator never collected the file in which its probe jobs logged their runs, so
    // remove it.
    std::fs::remove_file(&execution_log).with_context(|| execution_log)?;
    Ok(())
}

/// Checks that `saltern drill schedule` writes a systemd service and timer that run a drill (a
/// fault injection exercise) periodically.
#[test]
fn scheduling_a_drill_writes_valid_systemd_units() -> anyhow::Result<()> {
    let cli = saltern_fleet::binaries::Binaries::find()?.cli;
    let dir = tempfile::tempdir()?;
    let units_dir = dir.path().display().to_string();

    let arguments = [
        "drill",
        "schedule",
        "leader-crash",
        "--on-calendar",
        "Tue *-*-* 10:00",
        "--confirm",
        "4f1c2a90",
    ];

    let program = cli.display().to_string();
    let written = Command::new(&cli)
        .args(arguments)
        .args(["--write", &units_dir, "--program", &program])
        .output()?;
    ensure!(written.status.success(), "{}", describe_output(&written));
    let units = ["service", "timer"]
        .map(|kind| Path::new(&units_dir).join(format!("saltern-drill-leader-crash.{kind}")));
    for unit in &units {
        ensure!(unit.exists(), "{}: {}", unit.display(), describe_output(&written));
    }

    let verified = Command::new("systemd-analyze")
        .args(["verify", "--man=no"])
        .args(units)
        .output()
        .context("cannot start systemd-analyze; run `ops/setup --tests`")?;

    // An unknown setting is only a warning. Warnings about this machine's own units do not count.
    let report = describe_output(&verified);
    ensure!(verified.status.success() && !report.contains("saltern-drill"), "{report}");
    Ok(())
}
