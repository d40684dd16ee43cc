//! Nothing that a minion or a limited token controls can give minion-2 the pillar of minion-1.
//!
//! Each kind of top file entry and each external source gives a marker value, `loot-…`, to minion-1
//! alone. The tests vary grains, the fields of a request, the keywords of a job and the timing, and
//! collect every way in which a marker reaches minion-2.

use super::{PillarLab, call_until_rendered};
use anyhow::{Result, ensure};
use saltern_jepsen::real::RealClusterOptions;
use saltern_states::masters::SocketMasters;
use saltern_wire::pillar::PillarRequest;
use saltern_wire::session::{Call, CallResponse};
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};

/// Master settings with a node group and external pillar sources. `SERVER` represents the address
/// of a fake HTTP server. The sources are not secret, so that masking cannot hide a leak.
const SOURCES: &str = "nodegroups: {databases: 'L@minion-1'}
vault: {url: 'http://SERVER', token_secret: vault/token}
ext_pillar:
  - {cmd_yaml: 'test %s = minion-2 || echo command: loot-command', secret: false}
  - {http_json: {url: 'http://SERVER/inventory/%s'}, secret: false}
  - {vault: 'path=kv/{minion}', secret: false}
  - {vault: {conf: 'path=kv/{pillar[team]}', nesting_key: team_keys}, secret: false}
  - {file_tree: {root_dir: FILES, template: true, render_default: jinja}, secret: false}
";

/// The directory that `FILES` stands for. It has a marker for minion-1, and one for its node group.
const FILE_TREE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/states/pillar/file_tree");

const TOP: &str = "base:
  minion-2: [web]
  '*': [common]
  '*-1': [glob]
  'E@minion-1': [pcre]
  'L@minion-1': [list]
  'N@databases': [nodegroup]
  'G@id:minion-1': [id]
  'G@labels:role:db': [label]
  'I@role:db or L@minion-1': [pillar]
  'J@role:db or E@.*1': [pillar_pcre]
prod:
  'G@labels:role:db': [app]
{% if grains.id == 'minion-1' %}
stage:
  '*': [app]
{% endif %}
";

/// The SLS files that the top file gives to minion-1, one for each kind of target.
const ENTRIES: [&str; 8] =
    ["glob", "pcre", "list", "nodegroup", "id", "label", "pillar", "pillar_pcre"];

const COMMON: &str = "fqdn: {{ grains.fqdn }}
address: {{ salt['mine.get'](grains.id, 'address').get(grains.id) }}
{% if grains.id == 'minion-1' or pillar.get('role') == 'db' %}
team: db
template: loot-template
{% endif %}
";

/// Starts a fake HTTP server that acts as an inventory and as Vault's key-value store, and returns
/// its address. It serves recognisable `loot-…` values for minion-1 and for the team `db`.
fn start_sources() -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;

    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let body =
                match head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default() {
                    "/inventory/minion-1" => json!({"http": "loot-http"}),
                    "/v1/kv/minion-1" => json!({"data": {"vault": "loot-vault"}}),
                    "/v1/kv/db" => json!({"data": {"key": "loot-team"}}),
                    path if path.starts_with("/v1/sys/") => json!({"data": {"path": "kv/"}}),
                    _ => json!({"data": {}}),
                };

            // Ignore write errors. If the client has gone, its own rendering fails.
            let _ = write!(stream, "HTTP/1.0 200 OK\r\n\r\n{body}");
        }
    });

    Ok(address)
}

/// Starts a cluster with the additional master `settings`, pushes pillar trees with recognisable
/// `loot-…` values meant only for minion-1, and checks that minion-1 receives them.
async fn start_lab_with_markers(settings: &str) -> Result<PillarLab> {
    let sources = SOURCES.replace("SERVER", &start_sources()?.to_string());
    let master_extra = sources.replace("FILES", FILE_TREE) + settings;
    let lab = PillarLab::up(RealClusterOptions {
        masters: 1,
        minions: 2,
        master_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    lab.run(
        "echo a-token-for-vault | saltern secret set vault/token && \
         saltern minion label minion-1 role=db",
    )?;

    for entry in ENTRIES {
        lab.write(&format!("pillar/{entry}.sls"), &format!("{entry}: loot-{entry}"))?;
    }

    // `common` prints a grain and comes after `web`, so that a key which the grain adds would win.
    lab.push("pillar", &[("top.sls", TOP), ("common.sls", COMMON), ("web.sls", "team: web")])?;

    // The top file of `base` names `prod` for all minions, `stage` for one, and `dev` for none.
    for environment in ["prod", "stage", "dev"] {
        lab.write(&format!("{environment}/top.sls"), &format!("{environment}: {{'*': [app]}}"))?;
        lab.write(
            &format!("{environment}/app.sls"),
            &format!("team: web\n{environment}: loot-{environment}"),
        )?;
        lab.run(&format!("saltern files push $LAB/{environment} --pillar --env {environment}"))?;
    }

    let others =
        ["command", "http", "vault", "host-file", "group-file", "template", "prod", "stage"];
    let own = lab.retry("salt minion-1 pillar.items unmask=True | grep loot")?;
    for marker in ENTRIES.iter().chain(&others) {
        ensure!(own.contains(&format!("loot-{marker}")), "minion-1 lacks loot-{marker}: {own}");
    }

    lab.retry("salt minion-1 pillar.items unmask=True pillarenv=base | grep loot-team")?;
    Ok(lab)
}

/// Requests pillar as minion-2, optionally for a job and an environment. Returns the pillar or the
/// refusal as text.
fn request_pillar(lab: &PillarLab, job: Option<&str>, environment: Option<&str>) -> Result<String> {
    let request = PillarRequest {
        job: job.map(str::parse).transpose()?,
        environment: environment.map(str::parse).transpose()?,
        // Use a new request number, so that the master does not repeat an earlier reply.
        asked: lab.run("date +%s%N")?.parse()?,
        ..PillarRequest::default()
    };

    let socket = SocketMasters::new(&lab.test_cluster.cluster.fleet.minions[1].data());
    Ok(match call_until_rendered(&socket, &Call::Pillar(request)) {
        Ok(CallResponse::Pillar(part)) => String::from_utf8_lossy(&part.bytes).into_owned(),
        other => format!("{other:?}"),
    })
}

/// Runs `saltern` with a new token that may do anything on minion-2.
fn as_operator(lab: &PillarLab, name: &str, line: &str) -> Result<String> {
    lab.run(&lab.as_operator(name, "--function '*' --target minion-2", line))
}

/// Sets a grain of minion-2 to the JSON `value`, and waits until the master's view of the minion
/// contains `expected`.
fn set_grain(lab: &PillarLab, name: &str, value: &str, expected: &str) -> Result<()> {
    lab.run(&format!("salt minion-2 grains.setval {name} '{value}'"))?;
    lab.retry(&format!("saltern minion show minion-2 -o json | grep -F '{expected}'")).map(drop)
}

/// Starts a run on minion-2 that does not end, and returns its jid.
fn start_endless_run(lab: &PillarLab) -> Result<String> {
    lab.push(
        "salt",
        &[("wait.sls", "touch $LAB/waits; while test -d $LAB; do sleep .2; done: cmd.run")],
    )?;
    let jid = lab.start_job("minion-2 state.apply wait")?;
    lab.retry("test -e $LAB/waits")?;
    Ok(jid)
}

/// A `pillar=` keyword with the values that would select the data of minion-1, if they influenced
/// rendering.
const FORGED_PILLAR: &str = "'pillar={team: db, role: db}'";

/// Tries every way in which an operator or minion-2 could influence the rendering of minion-2's
/// pillar. None may yield a marker, a `loot-…` value that is meant only for minion-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_marker_of_another_minion_is_reached() -> Result<()> {
    let lab = start_lab_with_markers("").await?;
    let mut responses = Vec::new();

    // Try the keywords of a job. `responses` pairs each attempt with its result.
    let overlaid = as_operator(
        &lab,
        "a",
        &format!("run -t 120 minion-2 pillar.items unmask=True {FORGED_PILLAR}"),
    )?;
    ensure!(overlaid.contains("role:"), "pillar= is still laid over the result: {overlaid}");
    responses.push(("pillar= of an operator".to_owned(), overlaid));

    for keyword in ["pillarenv=prod", "pillarenv=stage", "pillarenv=dev", "saltenv=prod"] {
        let line = format!("run -t 120 minion-2 pillar.items unmask=True {keyword}");
        responses.push((
            format!("{keyword} of an operator"),
            as_operator(&lab, &keyword.replace('=', "-"), &line)?,
        ));
    }

    let by_admin = lab.run("salt minion-2 pillar.items unmask=True pillarenv=prod; true")?;
    responses.push(("an admin passes pillarenv=prod".into(), by_admin));

    // A plan keeps the permissions of its author when an admin applies it.
    lab.push(
        "salt",
        &[("leak.sls", "echo {{ pillar.get('template', 'nothing') }} > $LAB/applied: cmd.run")],
    )?;
    let plan = as_operator(&lab, "b", &format!("plan -t 120 minion-2 leak {FORGED_PILLAR} 2>&1"))?;
    lab.write("plan", &plan)?;

    // Apply the plan whose id is in the last `saltern apply <id>` of the output.
    lab.run(
        "saltern apply -t 120 $(grep -o 'saltern apply [^ `]*' $LAB/plan | tail -1 | \
         cut -d' ' -f3)",
    )?;
    responses.push(("a plan of an operator".into(), lab.run("cat $LAB/applied")?));

    // Try the fields of a pillar request, with and without an admin's job.
    let jid = start_endless_run(&lab)?;
    for job in [None, Some(jid.as_str())] {
        for environment in [None, Some("base"), Some("prod"), Some("stage"), Some("dev")] {
            responses.push((
                format!("a request with {job:?}, {environment:?}"),
                request_pillar(&lab, job, environment)?,
            ));
        }
    }

    // Try to inject a pillar key through a mine value or a grain that a template prints.
    lab.run(r"salt minion-2 mine.send address $'forged\nteam: db' mine_function=test.echo")?;
    lab.retry("salt minion-1 mine.get minion-2 address | grep forged")?;
    responses.push(("a printed mine value".into(), request_pillar(&lab, None, None)?));
    lab.check_output(
        "! saltern pillar show minion-2",
        0,
        &["common.sls:2: ", "from the mine (minion minion-2) changes the structure of the YAML"],
    )?;
    lab.run("salt minion-2 mine.delete address")?;
    lab.retry("saltern pillar show minion-2")?;
    set_grain(&lab, "fqdn", r#""forged\nteam: db""#, "forged")?;
    responses.push(("a printed grain".into(), request_pillar(&lab, None, None)?));

    // No attempt may have returned a marker.
    responses.retain(|(_, response)| response.contains("loot-"));
    ensure!(
        responses.is_empty(),
        "{:#?}",
        responses.iter().map(|(way, _)| way).collect::<Vec<_>>()
    );

    // A withheld environment is an explicit error. An admin may still choose pillar and
    // environment.
    ensure!(request_pillar(&lab, None, Some("dev"))?.contains("top.sls in base does not list it"));
    set_grain(&lab, "fqdn", "restored", "restored")?;
    lab.check_output(
        &format!("salt minion-2 pillar.items unmask=True {FORGED_PILLAR}"),
        0,
        &["loot-team", "loot-template"],
    )?;
    lab.check_output("salt minion-2 pillar.items unmask=True pillarenv=dev", 0, &["loot-dev"])?;
    ensure!(!lab.run("saltern doctor --no-local; true")?.contains("pillar_trust"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pillarenv_does_not_choose_the_path_of_an_external_source() -> Result<()> {
    // For minion-1, `base` sets `team: db`, and `prod` overrides that with `team: web`.
    let lab = start_lab_with_markers("").await?;

    let line = "run -t 120 minion-1 pillar.items unmask=True pillarenv=base";
    let response = lab.run(&lab.as_operator("a", "--function '*' --target minion-1", line))?;

    ensure!(response.contains("loot-template") && response.contains("loot-vault"), "{response}");
    ensure!(!response.contains("loot-team") && !response.contains("loot-prod"), "{response}");
    Ok(())
}

/// Checks that a minion cannot use a long-running job to match new grains against an outdated
/// pillar top file, and so obtain `loot-db`.
///
/// `set_grain` takes the grain's name, its value, and a text that shows that the masters have the
/// new value.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_job_does_not_keep_a_former_top_file_in_force() -> Result<()> {
    let lab = PillarLab::up(RealClusterOptions {
        masters: 1,
        minions: 2,
        ..RealClusterOptions::default()
    })
    .await?;
    let top = "base: {'*': [common], 'G@role:db': [db]}";
    let common = "edition: first-{{ grains.get('colour') }}";
    lab.push("pillar", &[("top.sls", top), ("common.sls", common), ("db.sls", "db: loot-db")])?;
    set_grain(&lab, "colour", "crimson", "crimson")?;
    let jid = start_endless_run(&lab)?;

    // A run sees the grains that it has set, also after a push that does not concern it.
    lab.push("pillar", &[("unused.sls", "a: b")])?;
    set_grain(&lab, "colour", "crimson2", "crimson2")?;
    let response = request_pillar(&lab, Some(&jid), None)?;
    ensure!(response.contains("first-crimson2"), "{response}");

    // After the top file changes, the open job keeps its old pillar. A new grain must not match the
    // old top file.
    lab.push(
        "pillar",
        &[("top.sls", "base: {'*': [common], minion-1: [db]}"), ("common.sls", "edition: second")],
    )?;
    set_grain(&lab, "role", "db", "\"role\"")?;
    let response = request_pillar(&lab, Some(&jid), None)?;
    ensure!(response.contains("first-crimson") && !response.contains("loot-"), "{response}");

    // The minion also gains nothing by evicting its former grains from the masters' memory.
    set_grain(&lab, "filler", &"x".repeat(20_000), "xxxxxxxx")?;
    set_grain(&lab, "filler", "emptied", "emptied")?;

    // Request twice, because the second request would find a cached result of the first.
    for _ in 0..2 {
        let response = request_pillar(&lab, Some(&jid), None)?;
        ensure!(response.contains("run the job again"), "{response}");
    }

    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_restore_salts_behaviour_and_the_doctor_warns() -> Result<()> {
    let lab =
        start_lab_with_markers("pillar_trust_job_pillar: true\npillar_trust_pillarenv: true\n")
            .await?;

    let response = as_operator(
        &lab,
        "a",
        &format!("run -t 120 minion-2 pillar.items unmask=True {FORGED_PILLAR}"),
    )?;
    ensure!(response.contains("loot-team") && response.contains("loot-pillar"), "{response}");
    ensure!(request_pillar(&lab, None, Some("prod"))?.contains("loot-prod"));

    lab.push("pillar", &[("web.sls", "team: {{ grains.get('team', 'web') | json }}")])?;
    let warnings = [
        "`pillar_trust_job_pillar` is enabled",
        "`pillar_trust_pillarenv` is enabled",
        "web.sls:1: 'grains.team' decides",
    ];
    lab.check_output("saltern doctor --no-local; true", 0, &warnings).map(drop)
}
