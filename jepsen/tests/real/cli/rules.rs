//! Walks the tree of commands, and checks the rules of ADR 147 that only a real cluster can show.

use crate::support::shell::Shell;
use clap::{Command, CommandFactory};
use saltern_cli::cli::Cli;
use saltern_jepsen::real::RealCluster;

/// The verbs whose argument is a new name, or a host that is not a minion yet.
const INTRODUCING_VERBS: [&str; 4] = ["create", "set", "install", "ssh"];

/// Returns every command that can be run, with its full name such as `saltern key accept`.
fn runnable_commands() -> Vec<(String, Command)> {
    let mut found = Vec::new();
    let mut pending = vec![("saltern".to_owned(), Cli::command())];
    while let Some((path, command)) = pending.pop() {
        for child in command.get_subcommands() {
            pending.push((format!("{path} {}", child.get_name()), child.clone()));
        }
        if !command.has_subcommands() {
            found.push((path, command));
        }
    }
    found
}

/// Returns a valid value that names nothing, or `None` if `value_name` is not that of a name.
fn unknown_name(path: &str, value_name: &str) -> Option<&'static str> {
    let name = match value_name {
        "ID" if path.contains(" event ") => "999999.0",
        "ID" if path.contains(" enrolment ") => "0123456789abcdef",
        "ID" => "20261123000630290107",
        "SHA256" => "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
        "REVISION" | "FROM" => "abcdefabcdef",
        "TARGET" | "PLAN|TARGET" | "GLOB" | "NAME" | "MINION" | "MASTER" | "TOKEN" | "RULE"
        | "SCHEDULE" | "PATH" => "absent",
        _ => return None,
    };
    Some(name)
}

/// Returns what the command `path` requires after its first argument.
fn further_arguments(path: &str) -> &'static str {
    match path.trim_start_matches("saltern ") {
        "run" | "minion mine" => "test.ping",
        "freeze" => "--reason test",
        "minion label" => "role=web",
        "minion dismiss" => "--owed nginx",
        "job give-up" => "minion-1",
        "rollout approve" => "--wave 2",
        // A minion that reports no packages might have the package.
        "package search" => "absent",
        "pillar explain" => "port",
        "automation list" => "--kind beacon",
        "automation retry" => "1.0",
        _ => "",
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_exits_with_2_for_a_name_that_does_not_exist() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run("cd $LAB; mkdir salt; echo 'a: test.nop' > salt/a.sls; saltern files push salt")?;
    shell.run(r#"saltern config set cloud_minions '["minion-1"]'"#)?;

    let mut lines = Vec::new();
    for (path, command) in runnable_commands() {
        let first = command.get_positionals().next().and_then(|one| one.get_value_names()?.first());
        let Some(name) = first.and_then(|value_name| unknown_name(&path, value_name)) else {
            continue;
        };
        if !path.split(' ').any(|word| INTRODUCING_VERBS.contains(&word)) {
            lines.push(format!("{path} {name} {} --yes", further_arguments(&path)));
        }
    }

    let failures = lines.iter().filter_map(|line| shell.check_output(line, 2, &[]).err());
    let complaints: Vec<String> = failures.map(|error| format!("{error:#}")).collect();
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
    assert!(lines.len() > 50, "{lines:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_deletion_waits_for_its_confirmation() -> anyhow::Result<()> {
    // A running minion would submit its key again as soon as that is deleted.
    let mut test_cluster = RealCluster::start(1, 1).await?;
    test_cluster.cluster.fleet.minions[0].process = None;

    let shell = Shell::of(&test_cluster)?;
    shell.run(
        "set -e
         saltern job saved create old '*' test.ping
         echo a-long-enough-value | saltern secret set old
         saltern event webhook create old --kind github",
    )?;

    let mut deletions: Vec<String> =
        runnable_commands().into_iter().map(|(path, _)| path).collect();
    deletions.retain(|path| path.ends_with(" delete"));
    assert!(deletions.len() > 3, "{deletions:?}");

    for path in deletions {
        let name = if path == "saltern key delete" { "'minion-*'" } else { "old" };
        shell.check_output(&format!("{path} {name}"), 64, &["pass --yes"])?;
        shell.check_output(&format!("{path} {name} --yes"), 0, &[])?;
        shell.check_output(&format!("{path} {name} --yes"), 2, &[])?;
    }
    Ok(())
}
