//! Pillar arguments, passwords, URLs, and decrypted and external pillar reach their destination,
//! and appear in no data directory, backup or response to a viewer (ADR 121).
//!
//! Every planted value contains `Zebra7`.

use super::PillarLab;
use super::secrets::save_rows;
use crate::support::backup_steps::restore_backup;
use anyhow::{Context, Result, ensure};
use saltern_api_types::endpoints::{Endpoint, ListAutomations, ListEvents};
use saltern_jepsen::real::{RealClusterOptions, SETTLE_TIMEOUT};
use saltern_wire::Value;

/// The master's settings. `DIR` represents the directory with the keys and the external pillar.
const SOURCES: &str = "gpg_keydir: DIR/keys
ext_pillar:
  - cmd_yaml: cat DIR/private
  - {cmd_yaml: cat DIR/public, secret: false}
";

/// A shell script that writes the external pillar, a key, and a pillar file that is encrypted with
/// that key.
const WRITE_SOURCES: &str = r#"set -e; export GNUPGHOME=DIR/keys
echo 'private: Zebra7-external' > DIR/private
echo 'public: datacenter-north' > DIR/public
mkdir -m 700 $GNUPGHOME $LAB/pillar
gpg -q --batch --passphrase '' --quick-gen-key pillar future-default
{
  printf '#!yaml|gpg\ndecrypted: |\n'
  printf Zebra7-gpg | gpg -qear pillar | sed 's/^/  /'
} > $LAB/pillar/gpg.sls"#;

/// An SLS file that writes values of the pillar argument and of each source to files.
const STATES: &str = "\
$LAB/out/argument: {file.managed: [contents: '{{ pillar.password }} {{ pillar.version }}']}
$LAB/out/sources:
  file.managed: [contents: '{{ pillar.decrypted }} {{ pillar.private }} {{ pillar.public }}']
";

/// An orchestration that prints its pillar into the IDs and names of states, and passes it on.
const ORCHESTRATION: &str = "\
greet {{ pillar.word }}: {test.nop: [fire_event: true]}
write: {cmd.run: [name: 'echo {{ pillar.word }} > $LAB/out/word', fire_event: true]}
call: {salt.function: [name: cmd.run, tgt: minion-1, arg: ['echo {{ pillar.token }} > $LAB/out/token']]}
apply:
  salt.state:
    - tgt: minion-1
    - sls: use
    - pillar: {password: {{ pillar.word }}, version: release-1.2.3}
";

/// A schedule that runs only on request. `PILLAR` represents its pillar argument.
const SCHEDULE: &str = "\
schedule:
  nightly:
    function: state.apply
    args: [use]
    kwargs: {pillar: PILLAR}
    tgt: minion-1
    days: 1
    enabled: false
";

/// The command that runs the saved job.
const RUN_SAVED: &str = "saltern job saved run deploy -t 120";

/// An argument that is not sensitive. Finding it proves that a search can see into its place.
const CONTROL: &str = "Walrus3-control";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sensitive_values_reach_their_destination_and_no_disk_backup_or_viewer() -> Result<()> {
    let sources = tempfile::tempdir()?;
    let dir = sources.path().to_string_lossy();
    let mut lab = PillarLab::up(RealClusterOptions {
        masters: 1,
        minions: 1,
        master_extra: format!("log_level: debug\n{}", SOURCES.replace("DIR", &dir)),
        minion_extra: "log_level: debug\n".into(),
        ..RealClusterOptions::default()
    })
    .await?;

    lab.run(&WRITE_SOURCES.replace("DIR", &dir))?;
    let outcome = check_sensitive_values(&mut lab).await;
    lab.run(&format!("gpgconf --homedir {dir}/keys --kill gpg-agent"))?;
    outcome
}

/// Plants the values, searches for them, and uses one of them again after a restore.
async fn check_sensitive_values(lab: &mut PillarLab) -> Result<()> {
    lab.push("pillar", &[("top.sls", "base: {'*': [gpg]}")])?;
    lab.push("salt", &[("use.sls", STATES), ("steps.sls", ORCHESTRATION)])?;

    // The files exist before the first run, so that every run reports a diff.
    lab.run("mkdir $LAB/out; echo 0 | tee $LAB/out/argument $LAB/out/sources")?;
    lab.run(&format!("salt minion-1 test.echo {CONTROL}"))?;

    run_a_job(lab)?;
    pass_credentials(lab)?;
    use_stored_calls_after_a_rotation(lab)?;
    call_runners(lab)?;
    start_a_rollout(lab)?;

    read_as_a_viewer(lab)?;
    save_rows(lab)?;
    for place in ["master-1", "rows", "reads"] {
        lab.run(&format!("grep -rqaF {CONTROL} $LAB/{place}"))?;
    }

    // `grep` exits with 1 if it has read everything and found nothing.
    let search = "grep -raoP '.{0,80}Zebra7.{0,40}' master-1 minion-1/log rows reads";
    lab.check_output(&format!("cd $LAB; LC_ALL=C {search}"), 1, &[])?;

    // The saved job was sealed before the rotation, and the backup was taken after it.
    let archive = lab.test_cluster.dir.path().join("archive");
    lab.test_cluster.kill_master(0)?;
    std::fs::remove_dir_all(lab.test_cluster.cluster.fleet.masters[0].data())?;
    restore_backup(&lab.test_cluster, 0, &archive)?;
    lab.test_cluster.start_master(0)?;
    lab.test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;

    lab.retry("salt minion-1 test.ping")?;
    lab.run(RUN_SAVED)?;
    wait_for_password(lab, "saved")
}

/// Returns a pillar argument whose password ends with `name`. No state prints its `note`.
fn pillar(name: &str) -> String {
    format!("{{password: Zebra7-{name}, version: release-1.2.3, note: Zebra7-note}}")
}

/// Waits until a run with the pillar argument for `name` has written its values.
fn wait_for_password(lab: &PillarLab, name: &str) -> Result<()> {
    lab.retry(&format!("grep -x 'Zebra7-{name} release-1.2.3' $LAB/out/argument")).map(drop)
}

/// Makes a plan with the pillar argument for `name`, checks that it is readable, and returns its
/// id.
fn plan(lab: &PillarLab, name: &str) -> Result<String> {
    let line = format!("saltern plan minion-1 use pillar='{}' -t 120 2>&1", pillar(name));
    let printed = lab.check_output(&line, 0, &["+(secret) release-1.2.3"])?;
    printed.rsplit(' ').next().map(str::to_owned).context("the plan has no id")
}

/// Checks that a job gets all values, and that its return shows only the harmless ones.
fn run_a_job(lab: &PillarLab) -> Result<()> {
    lab.check_output(
        &format!("salt minion-1 state.apply use pillar='{}'", pillar("job")),
        0,
        &["+(secret) release-1.2.3", "+(secret) (secret) datacenter-north"],
    )?;

    lab.run("grep -x 'Zebra7-gpg Zebra7-external datacenter-north' $LAB/out/sources")?;
    wait_for_password(lab, "job")
}

/// Checks that functions get the credentials among their arguments, and that their returns mask
/// them. `cmd.run` runs in a process of its own, and `test.echo` in the agent.
fn pass_credentials(lab: &PillarLab) -> Result<()> {
    const COMMAND: &str = r#"cmd.run "echo https://me:Zebra7-url@git.example \$TOKEN | tee $LAB/out/url" env='{TOKEN: Zebra7-env}'"#;
    const SHOWN: &str = "https://me:(secret)@git.example (secret)";
    const TAKE_FILE: &str =
        "grep -x 'https://me:Zebra7-url@git.example Zebra7-env' $LAB/out/url && rm $LAB/out/url";

    let token = lab.run(
        "saltern token create limited --role operator --function cmd.run_stdout --target '*'",
    )?;
    lab.run(&format!("saltern job saved create fetch minion-1 {COMMAND}"))?;
    for line in [
        format!("salt minion-1 {COMMAND}"),
        format!("saltern run --follow minion-1 {COMMAND}"),
        format!("SALTERN_TOKEN={token} salt minion-1 {}", COMMAND.replace("run", "run_stdout")),
        "saltern job saved run fetch -t 120".into(),
    ] {
        let printed = lab.check_output(&line, 0, &[SHOWN])?;
        ensure!(!printed.contains("Zebra7"), "{printed}");
        lab.run(TAKE_FILE)?;
    }

    lab.check_output("salt minion-1 test.echo a://me:Zebra7-pure@b", 0, &["a://me:(secret)@b"])?;
    lab.check_output(
        "! salt minion-1 test.echo 'a://me:(secret)@b' 2>&1",
        0,
        &["the argument text is masked"],
    )
    .map(drop)
}

/// Stores a plan, a schedule and a job, rotates the cluster encryption key, and runs each.
fn use_stored_calls_after_a_rotation(lab: &PillarLab) -> Result<()> {
    let plan = plan(lab, "plan")?;
    lab.run(&format!(
        "saltern job saved create deploy minion-1 state.apply use pillar='{}'",
        pillar("saved")
    ))?;

    // The response to the second push contains the definition that it replaces.
    for name in ["replaced", "schedule"] {
        lab.write("schedule.yaml", &SCHEDULE.replace("PILLAR", &pillar(name)))?;
        lab.run("saltern automation push $LAB/schedule.yaml --yes")?;
    }

    lab.run("saltern cluster rotate-secrets --yes")?;

    lab.run(&format!("saltern apply {plan} -t 120"))?;
    wait_for_password(lab, "plan")?;
    lab.run(RUN_SAVED)?;
    wait_for_password(lab, "saved")?;

    let jid = lab.run("saltern automation run nightly | grep -om1 '[0-9]\\{20\\}' | head -1")?;
    lab.retry(&format!("saltern job show {jid} | grep Succeeded"))?;
    wait_for_password(lab, "schedule")
}

/// Runs the orchestration, and requests a URL at which nothing listens.
fn call_runners(lab: &PillarLab) -> Result<()> {
    lab.run("saltern config set orchestration_minion minion-1")?;
    lab.check_output(
        "salt-run state.orchestrate steps pillar='{word: Zebra7-steps, token: Zebra7-token}'",
        0,
        &["greet (secret"],
    )?;
    lab.run("grep -x Zebra7-steps $LAB/out/word")?;
    lab.run("grep -x Zebra7-token $LAB/out/token")?;
    wait_for_password(lab, "steps")?;

    lab.check_output(
        "salt-run http.query http://127.0.0.1:1/Zebra7-url username=me password=Zebra7-http; true",
        0,
        &["curl failed on the master"],
    )
    .map(drop)
}

/// Rolls out a plan, with a check that fails.
fn start_a_rollout(lab: &PillarLab) -> Result<()> {
    let plan = plan(lab, "rollout")?;
    lab.check_output(
        &format!(
            "! saltern apply {plan} --waves --check http://127.0.0.1:1/Zebra7-check --no-rollback \
             --yes"
        ),
        0,
        &["curl failed on the master"],
    )?;
    wait_for_password(lab, "rollout")
}

/// Writes a viewer's responses to `$LAB/reads`. It requests every route that has no parameter, or
/// whose parameter is the id of a job, of the minion, of the schedule or of the saved job.
fn read_as_a_viewer(lab: &PillarLab) -> Result<()> {
    let curl = lab.curl();
    let token = lab.run("saltern token create reader --role viewer")?;
    let jids = lab.run(&format!(
        "{curl}/v1/jobs http://master/v1/orchestrations http://master/v1/rollouts \
         | grep -o '[0-9]\\{{20\\}}' | sort -u"
    ))?;

    let document: Value = serde_json::from_str(&lab.run(&format!("{curl}/v1/openapi.json"))?)?;
    let mut paths = vec![format!("{}?limit=1000", ListEvents::PATH)];
    for (path, methods) in document["paths"].as_object().context("the API has no paths")? {
        // A stream of events does not end. The history has the same events.
        if methods.get("get").is_none() || path.ends_with("/events") {
            continue;
        }

        let id = if path.starts_with(ListAutomations::PATH) { "nightly" } else { "minion-1" };
        let path = path.replace("{id}", id).replace("{name}", "deploy");
        if path.contains("{jid}") {
            paths.extend(jids.lines().map(|jid| path.replace("{jid}", jid)));
        } else if !path.contains('{') {
            paths.push(path);
        }
    }

    // A viewer may not use some of the routes, and not every id suits every route.
    let urls = paths.iter().map(|path| format!("url = http://master{path}\n"));
    lab.write("urls", &urls.collect::<String>())?;
    lab.run(&format!(
        "{curl}/v1/whoami --no-fail -H 'authorization: Bearer {token}' -K $LAB/urls > $LAB/reads"
    ))?;

    for expected in ["needs the role admin", "greet (secret", "(secret of deploy)"] {
        lab.run(&format!("grep -qaF '{expected}' $LAB/reads"))?;
    }
    Ok(())
}
