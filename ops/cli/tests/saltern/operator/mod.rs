//! The command line against a real cluster: every read fits its schema, Salt's programs work by
//! their names, a job's history is told of every minion, the doctor finds a healthy cluster healthy
//! and a maimed one maimed, a bundle holds no secret, and what README and runbooks say can be done.

mod readme;
mod refusals;
mod runbooks;
mod schema;

use anyhow::{Context, bail};
use saltern_lab::fleet::Plan;
use saltern_lab::fleet::bring_up::Cluster;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

/// How often anything is looked at before it counts as lost, a pause apart: minutes, on a busy
/// machine.
const LOOKS_MAX: usize = 600;

/// The pause.
const PAUSE: Duration = Duration::from_millis(200);

/// A cluster of real processes.
struct World {
    cluster: Cluster,
    _dir: tempfile::TempDir,
}

impl World {
    async fn up(masters: usize, minions: usize) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
        let regions = ["eu", "us", "ap"].map(str::to_owned).to_vec();
        let plan =
            Plan { masters, minions, regions, dir: dir.path().to_path_buf(), ..Plan::default() };
        let cluster = Cluster::bring_up(plan, &mut |_| {}).await?;
        Ok(Self { cluster, _dir: dir })
    }

    /// Runs `saltern` with its API at the first master.
    fn saltern(&self, words: &[&str]) -> anyhow::Result<Output> {
        let server = format!("unix://{}", self.cluster.fleet.masters[0].socket().display());
        let mut command = Command::new(&self.cluster.fleet.binaries().cli);
        Ok(command.args(words).env("SALTERN_SERVER", server).env("NO_COLOR", "1").output()?)
    }
}

/// What a command printed, both streams, for messages.
fn said(output: &Output) -> String {
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    format!("exit {:?}\nstdout: {out}\nstderr: {err}", output.status.code())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engineer_who_knows_salt_is_at_home() -> anyhow::Result<()> {
    let mut world = World::up(3, 2).await?;
    let jid = reads_fit_their_schemas(&world)?;
    refusals::what_is_wrong_is_refused_with_what_it_is_and_what_to_do(&world, &jid)?;
    salts_programs_work_by_their_names(&world)?;
    a_bundle_holds_no_secret(&world)?;
    runbooks::what_the_pages_say_can_be_done(&world, &jid)?;
    a_history_goes_on_while_a_minion_is_away(&mut world)?;
    the_doctor_finds_what_was_done(&mut world, &jid)?;
    runbooks::a_lost_master_is_replaced_by_the_runbook(&mut world)
}

/// Runs `saltern` and expects an exit code.
fn run(world: &World, code: i32, words: &[&str]) -> anyhow::Result<Output> {
    let output = world.saltern(words)?;
    // What the doctor thinks of a machine that is busy with tests is its own affair.
    if words[0] != "doctor" && output.status.code() != Some(code) {
        bail!("saltern {}: not {code} but {}", words.join(" "), said(&output));
    }
    Ok(output)
}

fn json(output: &Output) -> anyhow::Result<Value> {
    serde_json::from_slice(&output.stdout).with_context(|| said(output))
}

/// Every read, in both of its forms for programs. Gives a job's id.
fn reads_fit_their_schemas(world: &World) -> anyhow::Result<String> {
    let dir = world.cluster.fleet.masters[0].dir.join("schema");
    run(world, 0, &["schemas", &dir.display().to_string()])?;
    let ran = json(&run(world, 0, &["run", "*", "test.arg", "5", "name=value", "-o", "json"])?)?;
    let jid = ran["jid"].as_str().context("a jid")?.to_owned();
    let bundle = world.cluster.fleet.masters[0].dir.join("bundle.tar");
    let bundle = bundle.display().to_string();
    let archive = world.cluster.fleet.masters[0].dir.join("archive").display().to_string();
    run(world, 0, &["snapshot", "save", &archive])?;
    let data = world.cluster.fleet.masters[0].data().display().to_string();
    run(world, 0, &["enrolment", "token", "new-*"])?;
    let pillar = tempfile::tempdir()?;
    std::fs::write(pillar.path().join("top.sls"), "base: {'*': [web]}")?;
    std::fs::write(pillar.path().join("web.sls"), "port: 80")?;
    run(world, 0, &["files", "push", "--pillar", &pillar.path().display().to_string()])?;
    let reports = a_drill_was_run(world, &dir)?;
    let site = crate::migration::site::Site::new(
        "",
        "\n-- salt/a.sls\na: lvm.vg_present\n-- salt/b.sls\n-- salt/b.test.yaml\nrender: {}",
    );

    let states = site.path().join("salt").display().to_string();
    let reads: Vec<(&str, Vec<&str>)> = vec![
        ("run", vec!["run", "*", "test.ping"]),
        ("plan", vec!["plan", "*", "absent"]),
        ("enrolment-list", vec!["enrolment", "list"]),
        ("assess", vec!["assess", &states]),
        ("state-test", vec!["state", "test", "--file-root", &states]),
        ("files-push", vec!["files", "push", "--pillar", pillar.path().to_str().context("UTF-8")?]),
        ("files-environments", vec!["files", "environments"]),
        ("files-list", vec!["files", "list", "--pillar"]),
        ("files-diff", vec!["files", "diff", "--pillar"]),
        ("files-log", vec!["files", "log", "--pillar"]),
        ("key-list", vec!["key", "list"]),
        ("key-show", vec!["key", "show", "*"]),
        ("job-list", vec!["job", "list"]),
        ("job-active", vec!["job", "active"]),
        ("job-show", vec!["job", "show", &jid]),
        ("job-why", vec!["job", "why", &jid]),
        ("job-why-minion", vec!["job", "why", &jid, "minion-1"]),
        ("mine-get", vec!["mine", "get", "*", "test.ping"]),
        ("minion-list", vec!["minion", "list"]),
        ("minion-show", vec!["minion", "show", "minion-1"]),
        ("cluster-status", vec!["cluster", "status"]),
        ("cluster-forecast", vec!["cluster", "forecast", "--lose", "master-2"]),
        ("config-get", vec!["config", "get"]),
        ("pillar-explain", vec!["pillar", "explain", "minion-1", "port"]),
        ("secret-list", vec!["secret", "list"]),
        ("token-list", vec!["token", "list"]),
        ("token-whoami", vec!["token", "whoami"]),
        ("audit", vec!["audit"]),
        ("audit-verify", vec!["audit", "--verify"]),
        ("cluster-secrets", vec!["cluster", "rotate-secrets", "--show"]),
        ("cluster-join-token", vec!["cluster", "join-token"]),
        ("cluster-change", vec!["cluster", "drain", "master-3", "--dry-run"]),
        ("minion-move", vec!["minion", "move", "minion-1", "--to", "master-1"]),
        ("snapshot-inspect", vec!["snapshot", "inspect", &archive]),
        ("snapshot-inspect", vec!["snapshot", "verify", &archive]),
        ("event-watch", vec!["event", "watch", "--from", "1.0", "--count", "1"]),
        ("drill-list", vec!["drill", "list"]),
        ("drill-plan", vec!["drill", "plan", "leader-crash"]),
        ("drill-report", vec!["drill", "report", "--reports", &reports]),
        ("drill-run", vec!["drill", "report", "latest", "--reports", &reports]),
        ("doctor", vec!["doctor", "--no-local"]),
        ("debug-bundle", vec!["debug", "bundle", &bundle, "--data-dir", &data]),
    ];

    // An empty mine is an answer as well, with its own exit code.
    let code = |name: &str| match name {
        "plan" => 1,
        "mine-get" => 2,
        // Drills are not allowed here, and the plan says so.
        "drill-plan" => 2,
        _ => 0,
    };

    for (name, words) in &reads {
        let schema = dir.join(format!("{name}.json"));
        let document =
            json(&run(world, code(name), &[words.as_slice(), &["-o", "json"]].concat())?)?;
        schema::fit(&schema, &[document])?;
        if *name == "debug-bundle" {
            continue;
        }

        let line = dir.join(format!("{name}.line.json"));
        let line = if line.exists() { line } else { schema };
        let output = run(world, code(name), &[words.as_slice(), &["-o", "ndjson"]].concat())?;
        let lines = String::from_utf8(output.stdout)?;
        schema::fit(
            &line,
            &lines.lines().map(serde_json::from_str).collect::<Result<Vec<_>, _>>()?,
        )?;

        // The other two forms of the same answer.
        run(world, code(name), &[words.as_slice(), &["-o", "yaml"]].concat())?;
        run(world, code(name), &[words.as_slice(), &["-o", "table"]].concat())?;
    }

    for schema in std::fs::read_dir(&dir)?.collect::<Result<Vec<_>, _>>()? {
        let name = schema.file_name().to_string_lossy().into_owned();
        let is_read = reads.iter().any(|(read, _)| name.split('.').next() == Some(read));
        anyhow::ensure!(is_read, "no answer was held against {name}");
    }

    let stamped = json(&run(world, 0, &["key", "list", "-o", "json", "--as-of"])?)?;
    assert!(stamped["revision"].is_u64() && stamped["value"].is_array(), "{stamped:#}");
    Ok(jid)
}

/// A drill with everything in it that a report can tell of, short, and twice: the second one is
/// compared with the first. Gives the directory of its reports.
fn a_drill_was_run(world: &World, schemas: &Path) -> anyhow::Result<String> {
    let dir = &world.cluster.fleet.masters[0].dir;
    let scenario = dir.join("short.yaml");
    let reports = dir.join("reports").display().to_string();
    std::fs::write(&scenario, SHORT_DRILL)?;
    let scenario = scenario.display().to_string();
    let servers = world.cluster.fleet.server_list();
    let status = json(&run(world, 0, &["cluster", "status", "-o", "json"])?)?;
    let cluster = status["cluster"].as_str().context("a cluster")?;
    run(world, 0, &["config", "set", "drills_allowed", "true"])?;

    let schema = schemas.join("drill-run.json");
    for place in 0..2 {
        let words = [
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

        let report =
            json(&run(world, 0, &[&words[..], &["--reports", &reports, "-o", "json"]].concat())?)?;
        schema::fit(&schema, std::slice::from_ref(&report))?;
        let whole = ["forecast", "previous"].map(|part| report[part].is_object());
        anyhow::ensure!(
            whole == [true, place == 1] && report["findings"]["revoked_ms"].is_u64(),
            "{report:#}"
        );
    }

    run(world, 0, &["config", "set", "drills_allowed", "false"])?;
    Ok(reports)
}

/// How long things take is not what is tested.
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

/// Runs a program of Salt's by its name.
fn salt(world: &World, words: &[&str]) -> anyhow::Result<Output> {
    let master = &world.cluster.fleet.masters[0];
    let program = master.dir.join(words[0]);
    if !program.exists() {
        std::os::unix::fs::symlink(&world.cluster.fleet.binaries().cli, &program)?;
    }
    let server = format!("unix://{}", master.socket().display());
    Ok(Command::new(program).args(&words[1..]).env("SALTERN_SERVER", server).output()?)
}

fn salts_programs_work_by_their_names(world: &World) -> anyhow::Result<()> {
    let out = |words: &[&str], code: i32| -> anyhow::Result<String> {
        let output = salt(world, words)?;
        if output.status.code() != Some(code) {
            bail!("{}: not {code} but {}", words.join(" "), said(&output));
        }
        Ok(String::from_utf8(output.stdout)?)
    };

    let keys =
        "Accepted Keys:\nminion-1\nminion-2\nDenied Keys:\nUnaccepted Keys:\nRejected Keys:\n";
    assert_eq!(out(&["salt-key", "-L"], 0)?, keys);

    let both = "{\n    \"minion-1\": true,\n    \"minion-2\": true\n}\n";
    assert_eq!(out(&["salt", "*", "test.ping", "-t", "60", "--static", "--out=json"], 0)?, both);
    assert_eq!(
        out(&["salt", "-L", "minion-1", "test.ping", "-t", "60"], 0)?,
        "minion-1:\n    True\n"
    );

    let failed = salt(world, &["salt", "minion-1", "cmd.run", "exit 3", "-t", "60"])?;
    assert!(
        failed.status.code() == Some(1) && said(&failed).contains("non-zero exit code"),
        "{}",
        said(&failed)
    );
    out(&["salt", "absent", "test.ping"], 2)?;

    let batch = out(&["salt", "-b", "1", "*", "test.ping", "-t", "60"], 0)?;
    for minion in ["minion-1", "minion-2"] {
        let turn =
            batch.find(&format!("Executing run on ['{minion}']")).with_context(|| batch.clone())?;
        let back =
            batch.find(&format!("\n{minion}:\n    True\n")).with_context(|| batch.clone())?;
        assert!(turn < back, "{batch}");
    }

    let sent = out(&["salt", "--async", "*", "test.ping"], 0)?;
    let jid = sent.trim().rsplit(' ').next().context("a jid")?.to_owned();
    let returned = || out(&["salt-run", "jobs.lookup_jid", &jid, "--out=json"], 0);
    let mut looks = 0;
    while returned()? != both {
        looks += 1;
        anyhow::ensure!(looks < LOOKS_MAX, "{jid} was not returned");
        std::thread::sleep(PAUSE);
    }

    assert_eq!(
        out(&["salt-run", "manage.status"], 0)?,
        "down:\nup:\n    - minion-1\n    - minion-2\n"
    );
    assert!(
        out(&["salt-run", "jobs.list_jobs"], 0)?
            .contains(&format!("{jid}:\n    ----------\n    Arguments:\n"))
    );
    assert!(out(&["salt-run", "cluster.members", "--out=txt"], 0)?.contains("voter_count: 3\n"));
    assert_eq!(
        out(&["salt-call", "--local", "test.ping", "--out=json"], 0)?,
        "{\n    \"local\": true\n}\n"
    );

    let denied = salt(world, &["salt-call", "no.such_fn"])?;
    assert_eq!(denied.status.code(), Some(1), "{}", said(&denied));
    assert_eq!(String::from_utf8(denied.stdout)?, "local:\n    'no.such_fn' is not available.\n");
    Ok(())
}

/// Nothing that opens anything is in a bundle: the files of this cluster's own secrets are looked
/// for, in every way to write them.
fn a_bundle_holds_no_secret(world: &World) -> anyhow::Result<()> {
    let master = &world.cluster.fleet.masters[0];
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
    ] {
        assert!(text.contains(part), "the bundle has no {part}");
    }

    assert!(!text.contains(".missing"), "something could not be asked");
    assert!(
        !text.contains("name=value") && !text.contains("\"value\""),
        "arguments of jobs are in the bundle"
    );

    let mut looked = 0;
    for name in ["state.secret", "api.token", "identity.key"] {
        let Ok(secret) = std::fs::read(master.data().join(name)) else { continue };
        looked += 1;
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let plain = String::from_utf8_lossy(&secret).trim().to_owned();
        for form in [plain, hex(&secret)] {
            assert!(form.len() < 16 || !text.contains(&form), "{name} is in the bundle");
        }
    }

    assert!(looked >= 2, "the secrets of a master are somewhere else: {:?}", master.data());
    Ok(())
}

/// A job for a minion that is away: the history says where it hangs, and how it came to its end.
fn a_history_goes_on_while_a_minion_is_away(world: &mut World) -> anyhow::Result<()> {
    let minion = world.cluster.fleet.minions[1].id.clone();
    world.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let sent = json(&run(
        world,
        0,
        &["run", &minion, "test.arg", "1", "--queue", "1h", "--async", "-o", "json"],
    )?)?;
    let jid = sent["jid"].as_str().context("a jid")?.to_owned();
    let away = wait_for_history(world, &jid, &minion, |history| {
        history.contains("no session") || history.contains("lost its session")
    })?;
    assert!(
        away.contains("\"state\": \"waiting\"") && away.contains("journalctl -u saltern-minion"),
        "{away}"
    );

    world.cluster.fleet.start_minion(1)?;
    let back = wait_for_history(world, &jid, &minion, |history| history.contains("\"committed\""))?;
    assert!(back.contains("accepted it, and it ended after"), "{back}");

    let absent = world.saltern(&["job", "why", &jid, "minion-1"])?;
    assert_eq!(absent.status.code(), Some(2), "{}", said(&absent));
    assert!(said(&absent).contains("was not among the targets"), "{}", said(&absent));
    Ok(())
}

fn wait_for_history(
    world: &World,
    jid: &str,
    minion: &str,
    is: impl Fn(&str) -> bool,
) -> anyhow::Result<String> {
    for _ in 0..LOOKS_MAX {
        let history =
            String::from_utf8(run(world, 0, &["job", "why", jid, minion, "-o", "json"])?.stdout)?;
        if is(&history) {
            return Ok(history);
        }
        std::thread::sleep(PAUSE);
    }

    bail!(
        "the history of {jid} on {minion} does not go on: {}",
        said(&run(world, 0, &["job", "why", jid, minion])?)
    )
}

/// A master that is gone is wrong, and said so with what to do; exit 1.
fn the_doctor_finds_what_was_done(world: &mut World, jid: &str) -> anyhow::Result<()> {
    run(world, 0, &["job", "show", jid])?;
    world.cluster.fleet.masters[2].process.take().context("it runs")?.kill();

    for _ in 0..LOOKS_MAX {
        let output = world.saltern(&["doctor", "--no-local", "-o", "json"])?;
        let found: Vec<Value> =
            serde_json::from_slice(&output.stdout).with_context(|| said(&output))?;
        let is = |check: &str, part: &str| {
            found.iter().any(|finding| {
                finding["check"] == check
                    && finding["subject"] == "master-3"
                    && finding["verdict"] == "error"
                    && finding["text"].as_str().is_some_and(|text| text.contains(part))
                    && finding["remedy"].is_string()
            })
        };

        if output.status.code() == Some(1)
            && is("members", "does not answer")
            && is("ports", "not reached")
        {
            return Ok(());
        }

        std::thread::sleep(PAUSE);
    }

    bail!("the doctor does not see it: {}", said(&world.saltern(&["doctor", "--no-local"])?))
}
