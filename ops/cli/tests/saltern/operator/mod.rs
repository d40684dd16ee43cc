//! Tests the command line against a cluster of real processes.
//!
//! One test starts the cluster and runs all checks on it in sequence:
//!
//! - The output of every command matches its JSON schema.
//! - API errors explain the problem and the fix.
//! - The Salt-compatible programs work under their usual names.
//! - A debug bundle contains no secrets.
//! - The commands in the runbooks work.
//! - A job's history follows a minion that goes offline and comes back.
//! - `saltern doctor` detects a dead master.
//!
//! The `tutorials` module separately runs the tutorials of the documentation.

mod api_errors;
mod runbooks;
mod schema;
pub mod tutorials;

use anyhow::{Context, bail, ensure};
use saltern_fleet::FleetPlan;
use saltern_fleet::bring_up::Cluster;
use saltern_wait::Wait;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

/// The maximum number of times that a condition is polled before the test fails. Together with the
/// pause between polls this allows two minutes or more, for a busy machine.
const POLLS_MAX: u32 = 600;

/// The pause between two polls of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Blocks the test's thread for the pause between two polls.
#[expect(clippy::disallowed_methods, reason = "the test polls real processes in real time")]
fn pause_between_polls() {
    std::thread::sleep(POLL_INTERVAL);
}

/// A cluster of real master and minion processes in a temporary directory.
struct OperatorCluster {
    cluster: Cluster,
    _dir: tempfile::TempDir,
}

impl OperatorCluster {
    /// Starts a cluster with the given numbers of masters and minions, in the regions eu, us and
    /// ap.
    async fn start(masters: usize, minions: usize) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
        let regions = ["eu", "us", "ap"].map(str::to_owned).to_vec();
        let plan = FleetPlan {
            masters,
            minions,
            regions,
            dir: dir.path().to_path_buf(),
            ..FleetPlan::default()
        };
        let cluster = Cluster::bring_up(plan, &mut |_| {}).await?;
        Ok(Self { cluster, _dir: dir })
    }

    /// Runs `saltern` with `arguments` against the first master, and returns its output.
    fn saltern(&self, arguments: &[&str]) -> anyhow::Result<Output> {
        let server = format!("unix://{}", self.cluster.fleet.masters[0].socket().display());
        let mut command = Command::new(&self.cluster.fleet.binaries().cli);
        Ok(command.args(arguments).env("SALTERN_SERVER", server).env("NO_COLOR", "1").output()?)
    }
}

/// Formats a command's exit code, stdout and stderr for assertion messages.
fn describe_output(output: &Output) -> String {
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    format!("exit {:?}\nstdout: {out}\nstderr: {err}", output.status.code())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_commands_work_on_a_real_cluster() -> anyhow::Result<()> {
    let mut env = OperatorCluster::start(3, 2).await?;
    let jid = check_output_schemas(&env)?;
    api_errors::check_error_messages(&env, &jid)?;
    check_salt_compatible_programs(&env)?;
    check_bundle_has_no_secrets(&env)?;
    runbooks::check_runbook_commands(&env)?;
    check_job_history_of_offline_minion(&mut env)?;
    check_doctor_detects_dead_master(&mut env, &jid)?;
    runbooks::check_replacing_a_lost_master(&mut env)
}

/// Runs `saltern` against the test cluster and fails unless it exits with `code`. The exit code of
/// `saltern doctor` is not checked, and `saltern status` may also exit with 1.
fn run_expecting(env: &OperatorCluster, code: i32, arguments: &[&str]) -> anyhow::Result<Output> {
    let output = env.saltern(arguments)?;

    // Both may rightly complain about a machine that is busy with tests.
    let may_complain =
        arguments[0] == "doctor" || (arguments[0] == "status" && output.status.code() == Some(1));
    if !may_complain && output.status.code() != Some(code) {
        bail!("saltern {}: not {code} but {}", arguments.join(" "), describe_output(&output));
    }
    Ok(output)
}

fn parse_stdout(output: &Output) -> anyhow::Result<Value> {
    serde_json::from_slice(&output.stdout).with_context(|| describe_output(output))
}

/// Checks that the `json` and `ndjson` output of each command matches its published schema, and
/// that every schema is covered. Returns the jid of a job that it ran, for later checks.
fn check_output_schemas(env: &OperatorCluster) -> anyhow::Result<String> {
    let dir = env.cluster.fleet.masters[0].dir.join("schema");
    run_expecting(env, 0, &["generate", "schemas", &dir.display().to_string()])?;

    // Create something for every command to show: a job, a backup, an enrolment token, pillar
    // files, reports of fault drills and a state tree.
    let job = parse_stdout(&run_expecting(
        env,
        0,
        &["run", "*", "test.arg", "5", "name=value", "-o", "json"],
    )?)?;
    let jid = job["jid"].as_str().context("a jid")?.to_owned();
    let bundle = env.cluster.fleet.masters[0].dir.join("bundle.tar");
    let bundle = bundle.display().to_string();
    let archive = env.cluster.fleet.masters[0].dir.join("archive").display().to_string();
    run_expecting(env, 0, &["backup", "save", &archive])?;
    let data = env.cluster.fleet.masters[0].data().display().to_string();
    run_expecting(env, 0, &["key", "enrolment", "token", "new-*"])?;
    run_expecting(env, 0, &["job", "saved", "create", "ping", "*", "test.ping", "-b", "1"])?;
    let pillar = tempfile::tempdir()?;
    std::fs::write(pillar.path().join("top.sls"), "base: {'*': [web]}")?;
    std::fs::write(pillar.path().join("web.sls"), "port: 80")?;
    run_expecting(env, 0, &["files", "push", "--pillar", &pillar.path().display().to_string()])?;
    let reports = run_short_drill_twice(env, &dir)?;

    // The state tree has `a.sls`, and an empty `b.sls` with a test. Each `-- PATH` begins a file.
    let sandbox = crate::migration::sandbox::MinionSandbox::new(
        "",
        "\n-- salt/a.sls\na: raid.present\n-- salt/b.sls\n-- salt/b.test.yaml\nrender: {}",
    );

    let states = sandbox.path().join("salt").display().to_string();

    let salt_config = tempfile::tempdir()?;
    std::fs::write(salt_config.path().join("minion"), "master: salt")?;
    let salt_dir = salt_config.path().display().to_string();
    let pki_dir = salt_config.path().join("pki/master");
    std::fs::create_dir_all(&pki_dir)?;
    let master_key = Command::new("openssl").arg("genrsa").output()?.stdout;
    std::fs::write(pki_dir.join("master.pem"), master_key)?;

    let closed_port = ["root@127.0.0.1", "--ssh-option", "Port=1", "--config-dir", &salt_dir];
    let freeze = ["freeze", "minion-1", "--reason", "repair"];

    let rules = env.cluster.fleet.masters[0].dir.join("rules.yaml").display().to_string();
    let event = cause_a_failed_reaction(env, &rules)?;
    let (plan, rollout) = finish_a_rollout(env)?;

    let access = env.cluster.fleet.masters[0].dir.join("access.yaml").display().to_string();
    std::fs::write(&access, "rules: [{provider: ldap, users: [a], role: viewer}]")?;

    // The orchestration fails, because there is no such file.
    let started = run_expecting(env, 1, &["orchestration", "start", "absent", "-o", "json"])?;
    let orchestration = parse_stdout(&started)?["jid"].as_str().context("a jid")?.to_owned();

    // Each entry is the name of a schema and a command whose output must match it.
    let commands: Vec<(&str, Vec<&str>)> = vec![
        ("run", vec!["run", "*", "test.ping"]),
        ("plan", vec!["plan", "*", "absent"]),
        ("key-enrolment-list", vec!["key", "enrolment", "list"]),
        ("migrate-assess", vec!["migrate", "assess", &states]),
        ("files-test", vec!["files", "test", "--file-root", &states]),
        ("files-push", vec!["files", "push", "--pillar", pillar.path().to_str().context("UTF-8")?]),
        ("plan-branch", vec!["plan", "--branch", "base", "--from-cluster", "pillar"]),
        ("files-environments", vec!["files", "environments"]),
        ("files-list", vec!["files", "list", "--pillar"]),
        ("files-diff", vec!["files", "diff", "--pillar"]),
        ("files-log", vec!["files", "log", "--pillar"]),
        ("migrate-import", vec!["migrate", "import", &salt_dir, "--dry-run"]),
        (
            "migrate-import-keys",
            vec!["migrate", "import", &salt_dir, "--role", "keys", "--dry-run"],
        ),
        ("freeze", freeze.to_vec()),
        ("status", vec!["status"]),
        ("status", vec!["status", "minion-1"]),
        ("unfreeze", vec!["unfreeze", "minion-1"]),
        ("rollout-list", vec!["rollout", "list"]),
        ("apply-waves-dry-run", vec!["apply", &plan, "--waves", "--dry-run"]),
        ("apply", vec!["apply", &plan, "-t", "120"]),
        ("rollout-show", vec!["rollout", "show", &rollout]),
        ("rollout-show", vec!["rollout", "follow", &rollout]),
        ("key-list", vec!["key", "list"]),
        ("key-show", vec!["key", "show", "*"]),
        ("job-list", vec!["job", "list"]),
        ("job-list", vec!["job", "list", "--active"]),
        ("job-show", vec!["job", "show", &jid]),
        ("job-why", vec!["job", "why", &jid]),
        ("job-why-minion", vec!["job", "why", &jid, "minion-1"]),
        ("minion-mine", vec!["minion", "mine", "*", "test.ping"]),
        ("migrate-adopt", vec!["migrate", "adopt", "minion-1"]),
        ("minion-binaries-list", vec!["minion", "binaries", "upload", "/bin/sh"]),
        ("minion-binaries-list", vec!["minion", "binaries", "list"]),
        ("minion-grain-changes", vec!["minion", "grain-changes", "minion-1"]),
        ("minion-install", vec!["minion", "install", "a@b", "--ssh-option", "ProxyCommand=false"]),
        ("minion-list", vec!["minion", "list", "--grains", "os"]),
        ("minion-revisions", vec!["minion", "revisions"]),
        ("minion-runs", vec!["minion", "runs", "minion-1"]),
        ("minion-list", vec!["minion", "list"]),
        ("minion-show", vec!["minion", "show", "minion-1"]),
        ("package-history", vec!["package", "history", "minion-1"]),
        ("package-list", vec!["package", "list", "minion-1"]),
        ("package-search", vec!["package", "search", "*"]),
        ("package-status", vec!["package", "status"]),
        ("ssh-attach", vec!["ssh", "attach", "a@127.0.0.1", "--once", "--ssh-option", "Port=1"]),
        ("stats-host", vec!["stats", "minion-1", "--graph", "load"]),
        ("stats-group", vec!["stats", "*", "--graph", "load"]),
        ("stats-top", vec!["stats", "--top", "memory"]),
        ("cluster-status", vec!["cluster", "status"]),
        ("cluster-forecast", vec!["cluster", "forecast", "--lose", "master-2"]),
        ("job-saved-list", vec!["job", "saved", "list"]),
        ("config-get", vec!["config", "get"]),
        ("pillar-explain", vec!["pillar", "explain", "minion-1", "port"]),
        ("secret-list", vec!["secret", "list"]),
        ("access-export", vec!["access", "export"]),
        ("access-check", vec!["access", "check", "ldap", "a", "--file", &access]),
        ("access-push", vec!["access", "push", &access, "--dry-run"]),
        ("token-list", vec!["token", "list"]),
        ("token-whoami", vec!["token", "whoami"]),
        ("audit", vec!["audit"]),
        ("audit-verify", vec!["audit", "--verify"]),
        ("cluster-secrets", vec!["cluster", "rotate-secrets", "--show"]),
        ("cluster-join-token", vec!["cluster", "join-token"]),
        ("cluster-change", vec!["cluster", "drain", "master-3", "--dry-run"]),
        ("minion-move", vec!["minion", "move", "minion-1", "--to", "master-1"]),
        ("backup-show", vec!["backup", "show", &archive]),
        ("backup-show", vec!["backup", "verify", &archive]),
        ("event-send", vec!["event", "send", "deploy/finished", "version=2"]),
        ("event-list", vec!["event", "list"]),
        (
            "event-webhook-create",
            vec!["event", "webhook", "create", "ci", "--kind", "bearer", "--replace"],
        ),
        ("event-webhook-list", vec!["event", "webhook", "list"]),
        ("event-follow", vec!["event", "follow", "--after", "1.0", "--count", "1"]),
        ("event-why", vec!["event", "why", &event]),
        ("automation-push", vec!["automation", "push", &rules, "--force", "--dry-run"]),
        ("automation-list", vec!["automation", "list"]),
        ("automation-show", vec!["automation", "show", "broken"]),
        ("automation-list", vec!["automation", "list", "--kind", "rule"]),
        ("automation-history", vec!["automation", "history", "broken"]),
        ("automation-try", vec!["automation", "try"]),
        ("automation-retry", vec!["automation", "retry", "broken", &event]),
        ("automation-run", vec!["automation", "run", "daily"]),
        ("automation-list", vec!["automation", "list", "--kind", "schedule"]),
        ("automation-show", vec!["automation", "show", "daily"]),
        ("automation-history", vec!["automation", "history", "daily"]),
        ("automation-list-minions", vec!["automation", "list", "--kind", "schedule", "minion-1"]),
        ("automation-list-minions", vec!["automation", "list", "--kind", "beacon", "minion-1"]),
        ("automation-list", vec!["automation", "list", "--kind", "returner"]),
        ("automation-show", vec!["automation", "show", "pgjsonb"]),
        ("orchestration-list", vec!["orchestration", "list"]),
        ("orchestration-show", vec!["orchestration", "show", &orchestration]),
        ("automation-list-peer", vec!["automation", "list", "--kind", "peer"]),
        ("automation-list-window", vec!["automation", "list", "--kind", "window"]),
        ("ssh-run", [&["ssh", "run"], &closed_port[..], &["test.ping"]].concat()),
        ("ssh-plan", [&["ssh", "plan"], &closed_port[..]].concat()),
        ("drill-list", vec!["drill", "list"]),
        ("drill-plan", vec!["drill", "plan", "leader-crash"]),
        ("drill-report", vec!["drill", "report", "--reports", &reports]),
        ("drill-run", vec!["drill", "report", "last", "--reports", &reports]),
        ("doctor", vec!["doctor", "--no-local"]),
        ("doctor-bundle", vec!["doctor", "--bundle", &bundle, "--data-dir", &data]),
        ("cluster-gateway-init", vec!["cluster", "gateway", "init"]),
        ("cluster-gateway-status", vec!["cluster", "gateway", "status"]),
    ];

    // Some commands print a valid document but exit with another code than 0. The plan is for a
    // missing SLS, and the mine is empty.
    let code = |name: &str| match name {
        "plan" => 1,
        "minion-mine" => 2,
        // These minions report no packages.
        "package-search" => 3,
        // The login fails.
        "minion-install" => 1,
        // No SSH server listens on that port.
        "ssh-attach" | "ssh-run" | "ssh-plan" => 1,
        // The rule's reaction file is missing.
        "automation-try" | "automation-retry" => 1,
        // Drills are disabled on this cluster, and the plan reports that.
        "drill-plan" => 2,
        _ => 0,
    };

    for (name, arguments) in &commands {
        let schema = dir.join(format!("{name}.json"));
        let run_in = |format: &str| {
            // Each run of `unfreeze` needs a freeze to lift.
            if *name == "unfreeze" {
                run_expecting(env, 0, &freeze)?;
            }
            run_expecting(env, code(name), &[arguments.as_slice(), &["-o", format]].concat())
        };

        let document = parse_stdout(&run_in("json")?)?;
        schema::validate(&schema, &[document])?;
        if *name == "doctor-bundle" {
            continue;
        }

        // A command has a separate schema for `ndjson` if its lines differ from its document.
        let line_schema = dir.join(format!("{name}.line.json"));
        let line_schema = if line_schema.exists() { line_schema } else { schema };
        let lines = String::from_utf8(run_in("ndjson")?.stdout)?;
        schema::validate(
            &line_schema,
            &lines.lines().map(serde_json::from_str).collect::<Result<Vec<_>, _>>()?,
        )?;

        // The other two formats have no schema, but must work too.
        run_in("yaml")?;
        run_in("table")?;
    }

    // Every published schema must have been used. Those that need a cloud minion, a jump of the
    // clocks or a dead host are validated by orphans.rs, clock_jumps.rs and ends_of_waits.rs in
    // jepsen/tests/real.
    for schema in std::fs::read_dir(&dir)?.collect::<Result<Vec<_>, _>>()? {
        let name = schema.file_name().to_string_lossy().into_owned();
        let is_covered = name.starts_with("machine-")
            || name == "cluster-confirm-clock.json"
            || name == "job-give-up.json"
            // This schema equals that of `apply`.
            || name == "undo.json"
            || commands.iter().any(|(command, _)| name.split('.').next() == Some(command));
        anyhow::ensure!(is_covered, "no command's output was validated against {name}");
    }

    // `--as-of` wraps the document in an object with the log index that it reflects.
    let stamped = parse_stdout(&run_expecting(env, 0, &["key", "list", "-o", "json", "--as-of"])?)?;
    assert!(stamped["log_index"].is_u64() && stamped["value"].is_array(), "{stamped:#}");
    Ok(jid)
}

/// Rolls out a state that changes nothing. Returns the id of another plan for that state, and the
/// id of the rollout.
fn finish_a_rollout(env: &OperatorCluster) -> anyhow::Result<(String, String)> {
    let tree = tempfile::tempdir()?;
    std::fs::write(tree.path().join("idle.sls"), "idle: test.succeed_with_changes")?;
    let tree = tree.path().to_str().context("UTF-8")?;
    run_expecting(env, 0, &["files", "push", tree, "--env", "rollout"])?;

    let text_of = |arguments: &[&str], field: &str| {
        let document = parse_stdout(&run_expecting(env, 0, arguments)?)?;
        document[field].as_str().map(str::to_owned).with_context(|| format!("{document}"))
    };
    let plan = || text_of(&["plan", "*", "idle", "saltenv=rollout", "-o", "json"], "plan");
    let rollout = text_of(&["apply", &plan()?, "--waves", "--yes", "-o", "json"], "id")?;
    Ok((plan()?, rollout))
}

/// Pushes a rule whose reaction file is missing, and makes it react to an event. Returns the id of
/// that event. Afterwards, the file `rules` holds a changed definition of the rule.
///
/// The push also defines one automation of each other kind.
fn cause_a_failed_reaction(env: &OperatorCluster, rules: &str) -> anyhow::Result<String> {
    let others = "\
schedule: {daily: {function: test.arg, days: 1, maxrunning: 9}}
returner.pgjsonb: {host: 127.0.0.1, port: 1}
peer: {minion-1: [test.ping]}
windows: {night: {cron: '0 2 * * *', hours: 3}}
";
    std::fs::write(rules, format!("reactor:\n  - broken: [salt://absent.sls]\n{others}"))?;
    run_expecting(env, 0, &["automation", "push", rules, "--force", "--yes"])?;
    std::fs::write(rules, "reactor:\n  - broken: [salt://other.sls]\n")?;
    run_expecting(env, 0, &["event", "send", "broken"])?;

    for _ in 0..POLLS_MAX {
        let history = run_expecting(env, 0, &["automation", "history", "broken", "-o", "json"])?;
        if let Some(event) = parse_stdout(&history)?[0]["event"].as_str() {
            return Ok(event.to_owned());
        }
        pause_between_polls();
    }
    bail!("the rule did not react to its event")
}

/// Runs a short drill (a deliberate fault on the cluster) that fills every section of a drill
/// report, and checks the report against its JSON schema in the directory `schemas`. The drill runs
/// twice, because only the second report is compared with a previous one. Returns the directory
/// that holds the reports.
fn run_short_drill_twice(env: &OperatorCluster, schemas: &Path) -> anyhow::Result<String> {
    let dir = &env.cluster.fleet.masters[0].dir;
    let scenario = dir.join("short.yaml");
    let reports = dir.join("reports").display().to_string();
    std::fs::write(&scenario, SHORT_DRILL)?;
    let scenario = scenario.display().to_string();
    let servers = env.cluster.fleet.server_list();
    let status = parse_stdout(&run_expecting(env, 0, &["cluster", "status", "-o", "json"])?)?;
    let cluster = status["cluster"].as_str().context("a cluster")?;
    run_expecting(env, 0, &["config", "set", "drills_allowed", "true"])?;

    let schema = schemas.join("drill-run.json");
    for round in 0..2 {
        // `--confirm` names the cluster that may be disturbed, and `--sacrifice` the minion whose
        // key the drill may revoke for a while.
        let arguments = [
            "--server",
            &servers,
            "drill",
            "run",
            &scenario,
            "--confirm",
            cluster,
            "--sacrifice",
            "minion-2",
        ];

        let report = parse_stdout(&run_expecting(
            env,
            0,
            &[&arguments[..], &["--reports", &reports, "-o", "json"]].concat(),
        )?)?;
        schema::validate(&schema, std::slice::from_ref(&report))?;

        // Both reports have a forecast, but only the second has a previous run.
        let has_sections = ["forecast", "previous"].map(|section| report[section].is_object());
        anyhow::ensure!(
            has_sections == [true, round == 1] && report["findings"]["revoked_ms"].is_u64(),
            "{report:#}"
        );
    }

    run_expecting(env, 0, &["config", "set", "drills_allowed", "false"])?;
    Ok(reports)
}

/// The scenario of a short fault drill, in which a follower crashes and a minion key is revoked.
/// Its time limits are generous, because the test does not check timing.
const SHORT_DRILL: &str = "\
id: short
title: A follower crashes while a key is revoked
hypothesis: The report tells of all of it.
probes: { steady_s: 1 }
actions:
  - { do: crash, target: follower, for_ms: 1000 }
  - { do: revoke, for_ms: 1500 }
objectives: { write_gap_ms: 120000, minion_gap_p99_ms: 120000, revoked_ms: 120000 }
abort: { error_s: 60, free_space_percent_min: 0 }
recovery_s: 120
";

/// Runs the Salt-compatible program named `arguments[0]`, such as `salt-key`, against the first
/// master. The name is a symlink to `saltern`.
fn salt(env: &OperatorCluster, arguments: &[&str]) -> anyhow::Result<Output> {
    let master = &env.cluster.fleet.masters[0];
    let program = master.dir.join(arguments[0]);
    if !program.exists() {
        std::os::unix::fs::symlink(&env.cluster.fleet.binaries().cli, &program)?;
    }
    let server = format!("unix://{}", master.socket().display());
    Ok(Command::new(program).args(&arguments[1..]).env("SALTERN_SERVER", server).output()?)
}

/// Checks that `salt`, `salt-key`, `salt-run` and `salt-call` print Salt's output and exit codes on
/// a real cluster.
fn check_salt_compatible_programs(env: &OperatorCluster) -> anyhow::Result<()> {
    // Runs a command and returns its stdout. Fails unless it exits with `code`.
    let stdout_of = |arguments: &[&str], code: i32| -> anyhow::Result<String> {
        let output = salt(env, arguments)?;
        if output.status.code() != Some(code) {
            bail!("{}: not {code} but {}", arguments.join(" "), describe_output(&output));
        }
        Ok(String::from_utf8(output.stdout)?)
    };

    let keys =
        "Accepted Keys:\nminion-1\nminion-2\nDenied Keys:\nUnaccepted Keys:\nRejected Keys:\n";
    assert_eq!(stdout_of(&["salt-key", "-L"], 0)?, keys);

    let both_returned = "{\n    \"minion-1\": true,\n    \"minion-2\": true\n}\n";
    assert_eq!(
        stdout_of(&["salt", "*", "test.ping", "-t", "60", "--static", "--out=json"], 0)?,
        both_returned
    );
    assert_eq!(
        stdout_of(&["salt", "-L", "minion-1", "test.ping", "-t", "60"], 0)?,
        "minion-1:\n    True\n"
    );

    // A failing command exits with 1, and a target without matches with 2.
    let failed = salt(env, &["salt", "minion-1", "cmd.run", "exit 3", "-t", "60"])?;
    assert!(
        failed.status.code() == Some(1) && describe_output(&failed).contains("non-zero exit code"),
        "{}",
        describe_output(&failed)
    );
    stdout_of(&["salt", "absent", "test.ping"], 2)?;

    // A batch announces each minion before it prints that minion's return.
    let batch = stdout_of(&["salt", "-b", "1", "*", "test.ping", "-t", "60"], 0)?;
    for minion in ["minion-1", "minion-2"] {
        let started_at =
            batch.find(&format!("Executing run on ['{minion}']")).with_context(|| batch.clone())?;
        let returned_at =
            batch.find(&format!("\n{minion}:\n    True\n")).with_context(|| batch.clone())?;
        assert!(started_at < returned_at, "{batch}");
    }

    // The returns of an asynchronous job can be looked up by its jid.
    let sent = stdout_of(&["salt", "--async", "*", "test.ping"], 0)?;
    let jid = sent.trim().rsplit(' ').next().context("a jid")?.to_owned();
    let lookup = || stdout_of(&["salt-run", "jobs.lookup_jid", &jid, "--out=json"], 0);
    let mut polls = 0;
    while lookup()? != both_returned {
        polls += 1;
        anyhow::ensure!(polls < POLLS_MAX, "{jid} was not returned");
        pause_between_polls();
    }

    assert_eq!(
        stdout_of(&["salt-run", "manage.status"], 0)?,
        "down:\nup:\n    - minion-1\n    - minion-2\n"
    );
    assert!(
        stdout_of(&["salt-run", "jobs.list_jobs"], 0)?
            .contains(&format!("{jid}:\n    ----------\n    Arguments:\n"))
    );
    assert!(
        stdout_of(&["salt-run", "cluster.members", "--out=txt"], 0)?.contains("voter_count: 3\n")
    );
    assert_eq!(
        stdout_of(&["salt-call", "--local", "test.ping", "--out=json"], 0)?,
        "{\n    \"local\": true\n}\n"
    );

    // `salt-call` reports an unknown function as Salt does.
    let unknown = salt(env, &["salt-call", "no.such_fn"])?;
    assert_eq!(unknown.status.code(), Some(255), "{}", describe_output(&unknown));
    assert_eq!(String::from_utf8(unknown.stdout)?, "local:\n    'no.such_fn' is not available.\n");
    assert!(String::from_utf8(unknown.stderr)?.contains("`salt_bridge: true`"));
    Ok(())
}

/// Checks that the debug bundle is complete and contains neither job arguments nor the first
/// master's secrets, whether as plain text or in hexadecimal.
fn check_bundle_has_no_secrets(env: &OperatorCluster) -> anyhow::Result<()> {
    let master = &env.cluster.fleet.masters[0];
    let bundle = std::fs::read(master.dir.join("bundle.tar"))?;
    let text = String::from_utf8_lossy(&bundle);
    for part in [
        "status.json",
        "settings.json",
        "metrics.txt",
        "doctor.json",
        "readyz.txt",
        "jobs.json",
        "minions.json",
        "automations.json",
        "orchestrations.json",
        "rollouts.json",
    ] {
        assert!(text.contains(part), "the bundle has no {part}");
    }

    assert!(!text.contains(".missing"), "a part of the bundle could not be fetched");
    assert!(
        !text.contains("name=value") && !text.contains("\"value\""),
        "arguments of jobs are in the bundle"
    );

    // Search the bundle for each secret. Very short values could match by chance and are skipped.
    let mut secrets_checked = 0;
    for name in ["state.secret", "api.token", "identity.key"] {
        let Ok(secret) = std::fs::read(master.data().join(name)) else { continue };
        secrets_checked += 1;
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let plain = String::from_utf8_lossy(&secret).trim().to_owned();
        for encoded_secret in [plain, hex(&secret)] {
            assert!(
                encoded_secret.len() < 16 || !text.contains(&encoded_secret),
                "{name} is in the bundle"
            );
        }
    }

    assert!(
        secrets_checked >= 2,
        "the master's secret files were not found in {:?}",
        master.data()
    );
    Ok(())
}

/// Queues a job for an offline minion and checks `saltern job why`. The history must first show
/// that the job waits for the minion, and after the minion restarts, that the return was committed.
fn check_job_history_of_offline_minion(env: &mut OperatorCluster) -> anyhow::Result<()> {
    let minion = env.cluster.fleet.minions[1].id.clone();
    env.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let sent = parse_stdout(&run_expecting(
        env,
        0,
        &["run", &minion, "test.arg", "1", "--queue", "1h", "--async", "-o", "json"],
    )?)?;
    let jid = sent["jid"].as_str().context("a jid")?.to_owned();

    let while_offline = wait_for_history(env, &jid, &minion, |history| {
        history.contains("has not connected since") || history.contains("has not reconnected")
    })?;
    assert!(
        while_offline.contains("\"state\": \"waiting\"")
            && while_offline.contains("journalctl -u saltern-minion"),
        "{while_offline}"
    );

    env.cluster.fleet.start_minion(1)?;
    let after_restart =
        wait_for_history(env, &jid, &minion, |history| history.contains("\"committed\""))?;
    assert!(after_restart.contains("accepted the job, which finished after"), "{after_restart}");

    // A minion that the job did not target has no history, and the command exits with 2.
    let not_targeted = env.saltern(&["job", "why", &jid, "minion-1"])?;
    assert_eq!(not_targeted.status.code(), Some(2), "{}", describe_output(&not_targeted));
    assert!(
        describe_output(&not_targeted).contains("does not target minion"),
        "{}",
        describe_output(&not_targeted)
    );
    Ok(())
}

/// Polls `saltern job why` for one job and minion until `predicate` accepts the JSON output, and
/// returns that output. Fails if this does not happen in time.
fn wait_for_history(
    env: &OperatorCluster,
    jid: &str,
    minion: &str,
    predicate: impl Fn(&str) -> bool,
) -> anyhow::Result<String> {
    let read = || -> anyhow::Result<String> {
        let output = run_expecting(env, 0, &["job", "why", jid, minion, "-o", "json"])?;
        Ok(String::from_utf8(output.stdout)?)
    };

    // A failed command ends the wait at once.
    let description = format!("the history of {jid} on {minion} reaches the expected step");
    let wait = Wait::new(description).pauses_max(POLLS_MAX).every(POLL_INTERVAL);
    wait.blocking_until_ok(|| match read() {
        Ok(history) if !predicate(&history) => Err(anyhow::anyhow!(history)),
        result => Ok(result),
    })?
}

/// Kills master-3 and waits until `saltern doctor` exits with 1 and reports the master as
/// unresponsive, with its closed ports as a consequence. `jid` is an existing job, which is looked
/// up first to confirm that the cluster still works.
fn check_doctor_detects_dead_master(env: &mut OperatorCluster, jid: &str) -> anyhow::Result<()> {
    run_expecting(env, 0, &["job", "show", jid])?;
    env.cluster.fleet.masters[2].process.take().context("it runs")?.kill();

    for _ in 0..POLLS_MAX {
        let output = env.saltern(&["doctor", "--no-local", "-o", "json"])?;
        let findings: Vec<Value> =
            serde_json::from_slice(&output.stdout).with_context(|| describe_output(&output))?;
        let reports_error = |check: &str, part: &str| {
            findings.iter().any(|finding| {
                finding["check"] == check
                    && finding["subject"] == "master-3"
                    && finding["verdict"] == "error"
                    && finding["text"].as_str().is_some_and(|text| text.contains(part))
                    && finding["remedy"].is_string()
            })
        };

        if output.status.code() == Some(1)
            && reports_error("members", "is not responding")
            && findings[0]["consequences"].to_string().contains("master-3: ports: unreachable")
        {
            // The other masters must not take the probes of their ports for an intruder.
            let log = env.cluster.fleet.masters[0].process.as_ref().context("it runs")?.read_log();
            ensure!(!log.contains("refused a connection on mesh_port"), "{log}");
            return Ok(());
        }

        pause_between_polls();
    }

    bail!(
        "`saltern doctor` does not report the dead master: {}",
        describe_output(&env.saltern(&["doctor", "--no-local"])?)
    )
}
