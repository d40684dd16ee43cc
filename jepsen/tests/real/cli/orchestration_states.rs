//! The states of an orchestration on a real cluster, where Saltern goes beyond the recorded cases.

use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_jepsen::real::RealCluster;
use serde_json::Value;

/// The files of the state tree.
const FILES: [(&str, &str); 6] = [
    (
        "invalid.sls",
        "first:\n  salt.function: [{name: test.ping}, {tgt: '*'}]\n\
         second:\n  salt.state: [{tgt: '*'}, {sls: a}, {bacth: 1}]\n",
    ),
    (
        "large.sls",
        "test.echo:\n  salt.function: [{tgt: '*'}, {arg: [{{ 'a' * 70000 }}]}]\n\
         child:\n  salt.runner: [{name: state.orchestrate}, {mods: halves}]\n",
    ),
    (
        "halves.sls",
        "{% for id in ['minion-1', 'minion-2'] %}\n{{ id }}:\n  \
         salt.function: [{name: test.echo}, {tgt: {{ id }}}, {arg: [{{ 'b' * 70000 }}]}]\n\
         {% endfor %}\n",
    ),
    (
        "delegated.sls",
        "check:\n  test.check_pillar: [{string: dir}]\n\
         write:\n  file.managed: [{name: {{ pillar.dir }}/a}, {contents_pillar: dir}]\n\
         react:\n  cmd.wait: [{name: echo reacted}, {watch: [{file: write}]}]\n\
         exists:\n  test.fail_without_changes: [{creates: {{ pillar.dir }}/a}]\n\
         declined:\n  salt.function: [{name: test.false}, {tgt: '*'}, {onlyif: exit 3}]\n\
         slot:\n  test.show_notification: [{text: '__slot__:salt:grains.get(id)'}]\n",
    ),
    (
        "guarded.sls",
        "guarded:\n  salt.function: [{name: test.ping}, {tgt: '*'}, \
         {unless: [{fun: file.read, path: /missing}]}]\n",
    ),
    (
        "late.sls",
        "slow:\n  salt.function: [{name: test.sleep}, {tgt: minion-1}, {arg: [600]}, \
         {deadline: 1}]\n\
         none:\n  salt.state: [{tgt: 'db-*'}, {sls: a}]\n",
    ),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn states_are_checked_delegated_limited_in_time_and_returned_whole() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let tree = test_cluster.dir.path().join("tree");
    std::fs::create_dir(&tree)?;
    for (name, text) in FILES {
        std::fs::write(tree.join(name), text)?;
    }
    shell.run("saltern files push $LAB/tree")?;

    // An invalid state keeps the valid one before it from running.
    let problem = "invalid.sls:4: state 'second' (salt.state): unknown argument \"bacth\"";
    shell.check_output("salt-run state.orchestrate invalid", 1, &[problem])?;
    ensure!(!shell.run("saltern job list")?.contains("test.ping"));

    // Neither state can store all of its changes, but the operator gets them.
    let returned = shell.run("salt-run state.orchestrate large --out=json")?;
    for letter in ["a", "b"] {
        let echoes = returned.matches(&letter.repeat(70_000)).count();
        ensure!(echoes == 2 && !returned.contains("omitted"), "{echoes} of {letter}");
    }

    let delegated = r#"salt-run state.orchestrate delegated pillar="{dir: $LAB}" --out=json"#;
    shell.check_output(delegated, 1, &["saltern config set orchestration_minion ID"])?;
    shell.check_output(
        "! saltern config set orchestration_minion minion-9",
        0,
        &["no accepted"],
    )?;
    shell.check_output("! saltern config set renderer nonsense", 0, &["has no renderer"])?;
    shell.run("saltern config set orchestration_minion minion-2")?;
    let returned: Value = serde_json::from_str(&shell.run(delegated)?)?;
    let state = |id: &str| {
        let states = returned["data"]["saltern_master"].as_object();
        let mut states = states.into_iter().flat_map(|states| states.values());
        states.find(|state| state["__id__"] == id).cloned().unwrap_or_default()
    };
    shell.run("grep -qx $LAB $LAB/a")?;
    ensure!(state("react")["changes"]["stdout"] == "reacted", "{returned}");
    ensure!(state("declined")["comment"] == "onlyif condition is false", "{returned}");
    ensure!(state("slot")["comment"] == "minion-2", "{returned}");

    // A condition that cannot be evaluated does not let its step run.
    shell.check_output("salt-run state.orchestrate guarded", 1, &["minion has failed"])?;
    ensure!(!shell.run("saltern job list")?.contains("test.ping"));

    // On a busy machine, the minion may not even have accepted the job at the deadline.
    let parts = ["`deadline`", "`timeout`"];
    let printed = shell.check_output(
        "salt-run state.orchestrate late",
        1,
        &["late.sls:4: no accepted minion matches the target \"db-*\""],
    )?;
    ensure!(parts.iter().any(|part| printed.contains(part)), "{printed}");
    Ok(())
}
