//! The templates of orchestrations in real worker processes: hostile events, runaway templates and
//! Python.

use super::push;
use crate::support::python::salt_settings;
use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use serde_json::json;

const RULES: &str = "reactor: [note: {files: [salt://react.sls], trust_data: false}]";

/// A reaction that passes a text from its event to an orchestration.
const REACT: &str = "\
start:
  runner.state.orchestrate:
    - mods: outer
    - pillar: {text: {{ data.text | json }}}
";

/// An orchestration that waits for `$LAB/go`, and then passes its text to a child.
const OUTER: &str = "\
wait:
  salt.function:
    - name: cmd.run
    - tgt: minion-1
    - arg: ['touch LAB/waiting; until test -e LAB/go; do sleep 0.1; done']
child:
  salt.runner:
    - name: state.orchestrate
    - mods: note
    - pillar: {text: {{ pillar.text | json }}}
";

/// An orchestration that prints its text without quoting it.
const NOTE: &str = "\
note:
  salt.function:
    - name: cmd.run
    - tgt: minion-1
    - arg: ['cat > LAB/note.new; mv LAB/note.new LAB/note']
    - kwarg:
        stdin: got {{ pillar.text }}
";

/// A template that doubles a string until its worker has no memory left.
const RUNAWAY: &str = "\
{% set text = namespace(value='x') %}
{% for _ in range(40) %}{% set text.value = text.value ~ text.value %}{% endfor %}
";

const PYTHON: &str = "\
#!py
def run():
    arguments = [{'name': 'test.echo'}, {'tgt': 'minion-1'}, {'arg': [__pillar__['word'] * 2]}]
    return {__grains__['id']: {'salt.function': arguments}}
";

/// A reaction file in Python that puts a text from its event into a command line.
const PYTHON_REACTION: &str = "\
#!py
def run():
    line = 'echo ' + data['text'] + ' > LAB/reacted'
    return {'note': {'local.cmd.run': [{'tgt': 'minion-1'}, {'arg': [line]}]}}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_adds_no_step_and_a_runaway_template_fails_alone() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let files =
        [("react.sls", REACT), ("outer.sls", OUTER), ("note.sls", NOTE), ("runaway.sls", RUNAWAY)];
    push(&shell, &files)?;

    let limit = "runaway.sls: the orchestration's templates exceed the limit of";
    shell.check_output("salt-run state.orchestrate runaway", 1, &[limit])?;

    // What show_sls renders may come from the pillar, so only its caller gets it.
    let show = "salt-run state.orchestrate_show_sls note pillar='{text: marker}'";
    shell.check_output(show, 0, &["marker"])?;
    ensure!(!shell.run("saltern event list -o json")?.contains("marker"));
    let viewer = shell.run("saltern token create reader --role viewer")?;
    let refused = shell.run(&format!("! SALTERN_TOKEN={viewer} {show} 2>&1"))?;
    ensure!(refused.contains("reader") && !refused.contains("marker"), "{refused}");

    let text = "a\nadded: test.fail_without_changes";
    std::fs::write(test_cluster.dir.path().join("rules.yaml"), RULES)?;
    shell.run("saltern automation push $LAB/rules.yaml --yes")?;
    shell.run(&format!("saltern event send note '{}'", json!({ "text": text })))?;

    // The text stays a value in a child that is rendered after the rule has got `trust_data`.
    shell.retry("test -e $LAB/waiting")?;
    shell.run("sed -i s/false/true/ $LAB/rules.yaml")?;
    shell.run("saltern automation push $LAB/rules.yaml --yes && touch $LAB/go")?;
    assert_eq!(shell.retry("cat $LAB/note")?, format!("got {text}"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python_renders_an_orchestration_and_a_guarded_reaction_without_salt() -> anyhow::Result<()>
{
    check_python_files("").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python_renders_an_orchestration_and_a_guarded_reaction_with_salt() -> anyhow::Result<()> {
    check_python_files(&salt_settings()?).await
}

async fn check_python_files(settings: &str) -> anyhow::Result<()> {
    let master_extra = format!("pillar_host_access: true\n{settings}");
    let options = RealClusterOptions { masters: 1, minions: 1, master_extra, ..Default::default() };
    let test_cluster = RealCluster::start_with(options).await?;
    let shell = Shell::of(&test_cluster)?;
    push(&shell, &[("python.sls", PYTHON), ("react.sls", PYTHON_REACTION)])?;

    let line = "salt-run state.orchestrate python pillar='{word: salt}'";
    shell.check_output(line, 0, &["ID: saltern_master", "saltsalt"])?;

    // Both texts have a credential, so the masters keep the event sealed while Python runs.
    std::fs::write(test_cluster.dir.path().join("rules.yaml"), RULES)?;
    shell.run("saltern automation push $LAB/rules.yaml --yes")?;
    let send =
        |text: &str| shell.run(&format!("saltern event send note '{}'", json!({ "text": text })));

    send("a://me:pw@b;id")?;
    shell.retry("saltern automation history note | grep -F 'from an event adds a command'")?;
    shell.run("test ! -e $LAB/reacted")?;

    send("a://me:pw@b")?;
    shell.retry("grep -x a://me:pw@b $LAB/reacted").map(drop)
}
