//! Tests of targets, node groups and batches, through the command lines of a real cluster.

use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_jepsen::real::RealCluster;

/// Returns a command that prints the ids of the minions that `target` selects, on one line.
fn selected(target: &str) -> String {
    format!("salt {target} test.ping --out=txt | cut -d: -f1 | sort | xargs")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_groups_mean_the_same_in_targets_top_files_and_the_mine() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run("saltern config set nodegroups '{some: [minion-1], rest: \"not N@some\"}'")?;
    shell.check_output("saltern config set nodegroups '{a: \"N@a\"}'", 64, &["in a cycle"])?;

    shell.run(
        "mkdir $LAB/states $LAB/pillar && cd $LAB \
         && echo 'base: {some: [match: nodegroup, web]}' | tee states/top.sls > pillar/top.sls \
         && echo 'chosen: {test.nop: []}' > states/web.sls && echo 'role: web' > pillar/web.sls \
         && saltern files push states && saltern files push pillar --pillar \
         && salt '*' mine.send test.ping",
    )?;

    // Changing the group changes all of its uses.
    for (member, other) in [("minion-1", "minion-2"), ("minion-2", "minion-1")] {
        shell.run(&format!(
            "saltern config set nodegroups '{{some: [{member}], rest: \"not N@some\"}}'"
        ))?;

        for (target, expected) in [("-N some", member), ("-N rest", other), ("-I role:web", member)]
        {
            let ids = shell.run(&selected(target))?;
            ensure!(ids == expected, "{target} selects {ids}");
        }

        shell.check_output(&format!("salt {member} state.apply"), 0, &["ID: chosen"])?;
        shell.check_output(&format!("salt {other} match.compound N@rest"), 0, &["True"])?;
        let mine = shell.run("saltern minion mine -N some test.ping")?;
        ensure!(mine.contains(member) && !mine.contains(other), "{mine}");
    }

    check_options_reach_the_states(&shell)
}

/// Checks that the cluster's other options for states reach the minions, as its node groups do.
fn check_options_reach_the_states(shell: &Shell) -> anyhow::Result<()> {
    shell.run(
        "cd $LAB && echo 'base: {\"*\": [two]}' > states/other.sls \
         && echo '{first: test.fail_without_changes, second: test.nop}' > states/two.sls \
         && saltern files push states && saltern config set state_top other.sls \
         && saltern config set failhard true && saltern config set renderer 'jinja|yaml|gpg'",
    )?;

    for (arguments, count) in [("", "1"), ("failhard=False", "2")] {
        let ran = shell.run(&format!(
            "(salt minion-1 state.apply {arguments} || true) | grep -c 'ID: [fs]'"
        ))?;
        ensure!(ran == count, "{ran} states ran with `{arguments}`");
    }

    let unknown_strategy = "saltern config set top_file_merging_strategy newest";
    shell.check_output(unknown_strategy, 64, &["use one of merge, merge_all, same"])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grains_are_matched_with_delimiters_wildcard_keys_and_subnets() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run("salt minion-1 grains.setvals '{\"a:b\": 5, roles: {eu: [db]}}'")?;
    shell.retry("salt -G roles:eu:db test.ping")?;

    for (target, expected) in [
        ("-G --delimiter % a:b%5", "minion-1"),
        ("-C 'not G%@a:b%5'", "minion-2"),
        ("-C 'not G@roles:*:db'", "minion-2"),
        ("-P 'roles:eu:(web|db)$'", "minion-1"),
        ("-S 127.0.0.0/8", "minion-1 minion-2"),
    ] {
        let ids = shell.run(&selected(target))?;
        ensure!(ids == expected, "{target} selects {ids}");
    }

    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salts_options_for_batches_and_documentation_work() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;

    let failing = "salt -b 1 '*' cmd.run 'exit 23' --out=yaml";
    shell.check_output(failing, 23, &["Executing run on ['minion-1']"])?;

    let limited = "test.ping --batch-safe-limit 2 --batch-safe-size 1";
    shell.check_output(
        &format!("salt '*' {limited}"),
        0,
        &["switching to batch execution", "Executing run on ['minion-2']"],
    )?;
    ensure!(shell.run(&format!("salt minion-1 {limited} --out=txt"))? == "minion-1: True");

    shell.check_output("salt -d '*' test.ping", 0, &["test.ping:\n"])?;
    shell.check_output("salt-call -d test.pi", 0, &["test.ping:\n"])?;
    shell.check_output("salt-call test", 1, &["'test' is not available.", "test.echo:"])?;
    shell.check_output("salt -b 2 '*' test.ping", 0, &["run on ['minion-1', 'minion-2']"])?;
    shell.check_output("salt-call -t 5 -g", 0, &["kernel:"])?;
    shell.check_output(
        "saltern run '*' test.ping --state-output=terse -o json",
        64,
        &["options such as --state-output apply only to the text format"],
    )?;

    Ok(())
}
