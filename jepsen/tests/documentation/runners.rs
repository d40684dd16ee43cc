//! Generates `ops/docs/reference/runners.md` from the table of runner and wheel functions.

use crate::markdown::{begin_page, sentence, table};
use crate::page;
use saltern_wire::catalog::{Support, usage};
use saltern_wire::runner::Form;
use saltern_wire::runner::catalog::{Cloud, DELETE_DOWN, REFUSED, RUNNERS, Runner, Work};

const INTRODUCTION: &str = "\
Runners and wheel functions run on the masters. `salt-run`, `saltern runner`, `POST /v1/runners`,
templates and reactions all call the functions on this page. [Call runners](../how-to/runners.md)
shows how, and explains the permissions.

The functions of `config`, `error`, `key`, `minions` and `pillar_roots` are also wheel functions, as
in `wheel.key.accept`. Each function has Salt's parameters in Salt's order, and refuses an argument
that is not listed here. [Orchestration](orchestration.md) describes the functions of `state`, and
the states with which an orchestration calls a runner.
";

const REFUSED_INTRODUCTION: &str = "\
These functions of Salt are refused. `MODULE.*` means those that are not listed above. Any other
name is left to [Python](../how-to/runners.md#run-python-runners).
";

/// Returns what a caller needs in order to call `runner`.
fn requirement(runner: &Runner) -> &'static str {
    match runner.work {
        Work::Read(_) | Work::Stream => "Read access",
        Work::ListFiles(_) | Work::ListModules => "Read access to the files",
        Work::ReadPillarFiles(_) | Work::WritePillar => "The permission to push pillar",
        Work::ShowPillar | Work::ShowPillars | Work::ShowTop => "The role admin",
        Work::Keys(_) | Work::DeleteDown | Work::GenerateKey | Work::AcceptNewKey => "`keys`",
        Work::Control(_) => "`runners`, and the permission to pause the orchestration",
        Work::SendEvent => "`events`",
        Work::Cloud(Cloud::Profile) => "`create_machines`",
        Work::Cloud(Cloud::MapRun) => "`create_machines`, and `runners` for a `path`",
        Work::Cloud(Cloud::Destroy) => "`destroy_machines`",
        Work::Cloud(Cloud::Action) => "`create_machines` to start, `destroy_machines` to stop",
        Work::Cloud(Cloud::Query) => "The role operator",
        Work::ClearMine => "`runners`, and read access to the minions",
        Work::Http => "`urls`",
        Work::Orchestrate(Form::Execute) => "`runners`, and the permission for the job",
        Work::Orchestrate(Form::Rollout) => "`runners`, and the permissions for the rollout",
        Work::UpdateFiles | Work::Sleep | Work::Orchestrate(_) | Work::ShowOrchestration => {
            "`runners`"
        }
    }
}

/// Returns the summary of `runner`, followed by the parameters that are limited in some way.
fn description(runner: &Runner) -> String {
    let (first, rest) = runner.summary.split_at(1);
    let mut text = sentence(&(first.to_uppercase() + rest));

    let all = runner.parameters;
    let by_keyword = &all[runner.positional..];
    for (label, parameters, support) in [
        ("Only by keyword", by_keyword, Support::Obeyed),
        ("Without effect", all, Support::Ignored),
        ("Only the default is accepted", all, Support::Refused),
    ] {
        let listed = parameters.iter().filter(|each| each.is_single() && each.support == support);
        let names: Vec<String> = listed.map(|each| format!("`{}`", each.name)).collect();
        if !names.is_empty() {
            text += &format!(" {label}: {}.", names.join(", "));
        }
    }
    text
}

#[test]
fn the_runner_reference_is_up_to_date() {
    let mut text = begin_page("Runners", INTRODUCTION);
    let mut all: Vec<Runner> = RUNNERS.iter().copied().chain([DELETE_DOWN]).collect();
    all.sort_by_key(|runner| runner.name);
    for (heading, only_reads) in [("Functions that only read", true), ("Other functions", false)] {
        let selected = all.iter().filter(|runner| runner.work.only_reads() == only_reads);
        let rows = selected.map(|runner| {
            let signature = format!("`{}`", usage(runner.name, runner.parameters));
            [signature, description(runner), requirement(runner).to_owned()]
        });
        text += &format!("\n## {heading}\n{}", table(["Function", "Description", "Needs"], rows));
    }

    let refused = REFUSED.iter().map(|(name, instead)| {
        let glob = if name.ends_with('.') { "*" } else { "" };
        let (first, rest) = instead.split_at(1);
        [format!("`{name}{glob}`"), sentence(&(first.to_uppercase() + rest))]
    });
    text += &format!("\n## Unsupported functions\n\n{REFUSED_INTRODUCTION}");
    text += &table(["Function", "What to do instead"], refused);

    page::assert_up_to_date("reference/runners.md", &text);
}
