//! Orchestrations on real clusters: they outlive their masters, and say why and where they stop.

mod failover;
mod stops;
mod templates;

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_model::automation::orchestration::{OrchestrationView, StepStatus};

/// An orchestration of three steps, each of which appends its number to the file `$LAB/NAME`.
/// `NAME` is the pillar key `name`. The second step then waits until `$LAB/NAME.go` exists.
const GATED: &str = "\
{% set file = 'LAB/' ~ pillar.name %}
first:
  salt.function: [name: cmd.run, tgt: minion-1, arg: ['echo 1 >> {{ file }}']]
second:
  salt.function:
    - name: cmd.run
    - tgt: minion-1
    - arg:
      - echo $$ > {{ file }}.pid; echo 2 >> {{ file }}; until [ -e {{ file }}.go ];
        do sleep 0.1; done
third:
  salt.function: [name: cmd.run, tgt: minion-1, arg: ['echo 3 >> {{ file }}']]
";

/// Writes `files` into the state tree and pushes it. `LAB` in a file stands for the test's
/// directory.
pub fn push(shell: &Shell, files: &[(&str, &str)]) -> anyhow::Result<()> {
    let lab = shell.run("mkdir -p $LAB/tree; echo $LAB")?;
    for (name, text) in files {
        std::fs::write(format!("{lab}/tree/{name}"), text.replace("LAB", &lab))?;
    }
    shell.retry("saltern files push $LAB/tree").map(drop)
}

/// Returns the orchestration `jid`, as `saltern orchestration show` prints it.
pub fn show(shell: &Shell, jid: &str) -> anyhow::Result<OrchestrationView> {
    let printed = shell.retry(&format!("saltern orchestration show {jid} -o json"))?;
    serde_json::from_str(&printed).with_context(|| printed.clone())
}

/// Returns the status of each step of `view`.
pub fn statuses(view: &OrchestrationView) -> Vec<StepStatus> {
    view.steps.iter().map(|step| step.status).collect()
}

/// Starts [`GATED`] under `name`, and returns its id once the second step runs on the minion.
/// `environment` has variables for the command, such as a token.
fn start_gated(shell: &Shell, environment: &str, name: &str) -> anyhow::Result<String> {
    let start = format!("saltern orchestration start gated --async --pillar '{{name: {name}}}'");
    let jid = shell.run(&format!("{environment} {start}"))?;
    shell.retry(&format!("grep -x 2 $LAB/{name}"))?;
    Ok(jid)
}

/// Fails unless the steps that ran under `name` are the `expected` ones, such as `1 2`.
fn check_ran(shell: &Shell, name: &str, expected: &str) -> anyhow::Result<()> {
    let ran = shell.run(&format!("xargs < $LAB/{name}"))?;
    ensure!(ran == expected, "{name} ran the steps {ran} instead of {expected}");
    Ok(())
}

/// Fails unless the reason for which `view` has ended contains each of the `parts`.
fn check_reason(view: &OrchestrationView, parts: &[&str]) -> anyhow::Result<()> {
    let reason = view.summary.reason.as_ref().map(ToString::to_string).unwrap_or_default();
    ensure!(parts.iter().all(|part| reason.contains(part)), "{parts:?}: {view:#?}");
    Ok(())
}
