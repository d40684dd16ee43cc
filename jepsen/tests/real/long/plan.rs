//! A plan (a saved dry run, made by `saltern plan`) is applied with the pillar and the file
//! revision that it was made with, for as long as those are usable. The tests cover requisites,
//! managed directories and edits of files.

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;

/// A shell script that creates a state tree, a pillar tree and a secret, and pushes the trees to
/// the environments `base` and `dev`.
const TREES: &str = r#"
mkdir -p salt/site pillar host; echo one > salt/site/index
echo "base: {'*': [app]}" | tee salt/top.sls > pillar/top.sls
echo "{port: 80, password: \"{{ secret('db') }}\"}" > pillar/app.sls
cat > salt/app.sls <<END
drain: {cmd.run: [name: echo drain >> $LAB/host/log, prereq: [file: port]]}
port: {file.managed: [name: $LAB/host/port, contents_pillar: port]}
password: {file.managed: [name: $LAB/host/password, contents_pillar: password]}
site: {file.recurse: [name: $LAB/host/site, source: salt://site, clean: True]}
notes: {file.managed: [name: $LAB/host/notes, replace: False, source: salt://site/index]}
first: {file.append: [name: $LAB/host/notes, text: 'a{{ pillar.port }}']}
second: {file.append: [name: $LAB/host/notes, text: 'b{{ pillar.port }}']}
listen: {cmd.wait: [name: echo listen >> $LAB/host/log, listen: [file: site]]}
watch: {cmd.wait: [name: echo watch >> $LAB/host/log, watch: [file: port]]}
END
echo first-password | saltern secret set db --minion minion-1
saltern files push salt && saltern files push salt --env dev && saltern files push pillar --pillar
saltern files push pillar --pillar --env dev
"#;

/// Checks that a plan, a stored dry run that is applied later, uses the pillar and the file
/// revision from the time of planning.
///
/// The states in `TREES` write to files in `host/`. `$LAB` is the test's directory, and the numbers
/// passed to `expect_output` are exit codes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_keeps_its_pillar_and_its_revision() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let expect_output = |line: &str, code, parts: &[&str]| {
        shell.check_output(&format!("set -e; cd $LAB; {line}"), code, parts)
    };
    let run = |line: &str| expect_output(line, 0, &[]);

    // Makes a plan and returns the command that applies it, which is printed last.
    let plan = |parts: &[&str]| {
        let printed = expect_output("saltern plan '*' 2>&1", 0, parts)?;
        assert!(!printed.contains("-password"), "{printed}");
        anyhow::Ok(printed.rsplit(": ").next().unwrap_or_default().to_owned())
    };

    // Only the last 20 revisions of an environment stay usable.
    let push_21_revisions = |environment| {
        run(&format!(
            "for n in $(seq 21); do echo $n > salt/n; saltern files push salt --env {environment}; \
             done"
        ))
    };

    // The plan uses the old port although pillar has changed since, and is unaffected by changes to
    // `dev`. A minion that cannot record the plan changes nothing.
    run(TREES)?;
    let apply = plan(&[])?;
    run("sed -i s/80/81/ pillar/app.sls; saltern files push pillar --pillar")?;
    push_21_revisions("dev")?;

    // A directory in place of the minion's temporary file keeps it from recording the plan.
    run("saltern files remove --pillar --env dev --yes; mkdir minion-1/data/states.applied.tmp~")?;
    expect_output(&apply, 1, &["cannot record the plan in the minion's data directory"])?;
    run("test ! -e host/log; rmdir minion-1/data/states.applied.tmp~")?;
    run(&apply)?;
    assert_eq!(run("cat host/{port,notes,log} | xargs")?, "80 one a80 b80 drain watch listen");

    // States whose host or secret changed after planning are refused; the others are applied.
    run("rm host/log; echo two > host/site/index; \
         echo second-password | saltern secret set db --minion minion-1")?;
    let apply = plan(&["intended: file.managed", "drift: file.recurse", "+(secret)"])?;
    run("touch host/site/upload; echo third-password | saltern secret set db --minion minion-1")?;
    expect_output(
        &apply,
        1,
        &["refused: file.recurse", "a template's output) have changed since the plan was made"],
    )?;
    assert_eq!(
        run("cat host/{port,notes,log,password,site/upload} | xargs")?,
        "81 one a80 b80 a81 b81 drain watch first-password"
    );

    // A plan cannot be applied once its revision is no longer usable. The one that the host is on
    // would be kept.
    run("echo 0 > salt/n; saltern files push salt")?;
    let apply = plan(&[])?;
    push_21_revisions("base")?;
    expect_output(
        &apply,
        2,
        &["of files/base is too old to be used; run the command or make the plan again"],
    )
    .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minion_has_one_small_job_of_startup_states_at_a_time() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run(r#"cd $LAB; mkdir salt; echo "echo began >> $LAB/log; while test -d $LAB; do sleep 1; done: cmd.run" > salt/slow.sls"#)?;
    shell.run("saltern files push $LAB/salt")?;

    // Restart the minion three times: with an oversized list of startup states, with a state that
    // never finishes, and again while that job is still open.
    for (names, file, expected) in [
        (
            "x".repeat(5000),
            "minion-1/log",
            "exceeds the limit of 4096 bytes; list the states in the top file instead",
        ),
        ("slow".into(), "log", "began"),
        (
            "slow".into(),
            "minion-1/log",
            "from an earlier start of this minion are still running or have just run",
        ),
    ] {
        let minion = &mut test_cluster.cluster.fleet.minions[0];
        minion.process.take().expect("it runs").kill();
        minion.environment.insert("SALTERN_MINION_STARTUP_STATES".into(), "sls".into());
        minion.environment.insert("SALTERN_MINION_SLS_LIST".into(), names);
        test_cluster.cluster.fleet.start_minion(0)?;
        shell.retry(&format!("grep '{expected}' $LAB/{file}"))?;
    }

    assert_eq!(shell.run("saltern job list -o ndjson | grep -c startup_states")?, "1");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offline_minion_gets_every_deployment_that_differs_in_arguments() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run(r#"cd $LAB; mkdir salt; echo "echo {{ pillar.user }} >> $LAB/log: cmd.run" > salt/offboard.sls"#)?;
    shell.run("saltern files push $LAB/salt")?;
    test_cluster.cluster.fleet.minions[0].process.take().expect("it runs").kill();

    // Queue two deployments for the offline minion. Each command exits with 3, because the minion
    // has not returned.
    for user in ["alice", "bob"] {
        shell.check_output(
            &format!("saltern apply -t 1 '*' offboard 'pillar={{user: {user}}}' --queue 1d --yes"),
            3,
            &[],
        )?;
    }

    test_cluster.cluster.fleet.start_minion(0)?;
    shell.retry("grep bob $LAB/log")?;
    assert_eq!(shell.run("xargs < $LAB/log")?, "alice bob");
    Ok(())
}
