//! The sources of a real minion's schedules and beacons: pillar, states, functions and `salt-call`.

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;

/// The command that runs a function on minion-1 through its masters.
const SALT_CALL: &str = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call";

/// The command that runs a job on minion-1.
const RUN: &str = "saltern run -t 120 minion-1";

const PILLAR: &str = "
password: {{ secret(\"password\") }}
schedule:
  login:
    function: cmd.run
    args: ['echo {{ secret(\"password\") }} > LAB/seen']
    days: 1
  broken: {function: test.ping, cron: '61 * * * *'}
beacons:
  status: [{interval: 3600}]
";

const STATES: &str = "
nightly:
  schedule.present:
    - function: test.arg
    - job_args: [{{ pillar.password }}]
    - cron: '30 2 1 1 *'
    - timezone: UTC
seen:
  test.show_notification:
    - text: >
        The template sees {{ salt['schedule.is_enabled']('login').function }}
        and {{ salt['beacons.list'](return_yaml=False).status[0].interval }}
pause:
  schedule.disabled: [{name: paused}]
memusage:
  beacon.present: [{percent: 100%}, {interval: 3600}, {save: True}]
quiet:
  beacon.disabled: [{name: other}]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedules_and_beacons_come_from_pillar_states_and_functions() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let lab = test_cluster.dir.path().to_owned();
    shell.run("mkdir $LAB/pillar $LAB/tree")?;
    std::fs::write(lab.join("pillar/top.sls"), "base: {minion-1: [a]}")?;
    std::fs::write(lab.join("pillar/a.sls"), PILLAR.replace("LAB", &lab.to_string_lossy()))?;
    std::fs::write(lab.join("tree/a.sls"), STATES)?;

    the_pillar_applies_and_its_secrets_are_masked(&shell)?;
    states_converge(&shell)?;
    single_runs_can_be_moved(&shell)?;
    a_schedule_moves_to_a_peer(&shell)?;

    // Change the definitions while the minion is stopped, and start it without a master.
    let minion = test_cluster.cluster.fleet.minions[0].process.take();
    minion.expect("the minion is running").kill();
    test_cluster.kill_master(0)?;
    shell.run(&format!("{SALT_CALL} schedule.add offline function=test.ping days=1"))?;
    shell.run(&format!("{SALT_CALL} --local state.single schedule.absent paused"))?;
    shell.run("! grep -r correct-horse $LAB/minion-1")?;
    test_cluster.cluster.fleet.start_minion(0)?;

    // Only the running minion reports the next run.
    shell.retry(&format!("{SALT_CALL} schedule.job_status offline | grep _next_fire_time"))?;
    let listed = shell.check_output(&format!("{SALT_CALL} schedule.list"), 0, &["login:"])?;
    assert!(listed.contains("function: test.arg") && !listed.contains("paused:"), "{listed}");
    assert!(!listed.contains("correct-horse"), "{listed}");
    shell.check_output(&format!("{SALT_CALL} beacons.status"), 0, &["memusage", "status"]).map(drop)
}

fn the_pillar_applies_and_its_secrets_are_masked(shell: &Shell) -> anyhow::Result<()> {
    shell.retry("printf correct-horse | saltern secret set password --minion '*'")?;
    shell.retry("saltern files push $LAB/pillar --pillar")?;

    let refresh = format!("{RUN} saltutil.refresh_pillar");
    shell.check_output(&refresh, 1, &["the schedule \"broken\" does not run"])?;
    shell.retry("grep correct-horse $LAB/seen")?;
    shell.check_output(&format!("{RUN} schedule.list"), 0, &["echo (secret)", "error:"])?;
    shell.check_output(&format!("{RUN} beacons.list"), 0, &["interval: 3600"])?;
    shell.check_output(&format!("{RUN} schedule.run_job broken"), 1, &["Job broken is invalid"])?;
    shell.check_output(
        &format!("{RUN} schedule.copy login minion-2"),
        1,
        &["contains a secret, so it cannot leave this minion"],
    )?;

    let watch = "timeout 100 saltern event follow --after 0.0 --count 1 -o ndjson";
    shell.check_output(&format!("{watch} --tag salt/minion/minion-1/invalid"), 0, &["broken"])?;

    // Definitions that are too large leave the previous ones in effect.
    shell.run("cp -r $LAB/pillar $LAB/large && printf '  a: x%0300000d' 0 >> $LAB/large/a.sls")?;
    shell.retry("saltern files push $LAB/large --pillar")?;
    shell.check_output(
        &refresh,
        1,
        &["were not updated: they exceed the limit of 262144 bytes"],
    )?;
    shell.check_output(&format!("{RUN} schedule.list"), 0, &["login:"])?;

    // A state run brings the next version of the pillar.
    shell.retry("sed -i /broken/d $LAB/pillar/a.sls && saltern files push $LAB/pillar --pillar")?;
    shell.retry("saltern files push $LAB/tree")?;
    shell.run(&format!("{RUN} state.apply a test=True"))?;
    shell.run(&format!("lacks 'broken|nightly' {RUN} schedule.list"))?;
    shell.run(&format!("{RUN} schedule.reload")).map(drop)
}

fn states_converge(shell: &Shell) -> anyhow::Result<()> {
    shell.run(&format!("{RUN} schedule.add paused function=test.ping cron='0 0 1 1 *'"))?;
    shell.run(&format!("{RUN} beacons.add other '[{{beacon_module: status}}]'"))?;

    let apply = format!("{RUN} state.apply a -o json");
    let first = ["Adding new job nightly", "Disabled job", "memusage saved", "Disabled beacon"];
    shell.check_output(&apply, 0, &first)?;
    let second = ["nightly in correct state", "memusage in correct state", "is already disabled"];
    let output = shell.check_output(&apply, 0, &second)?;
    assert!(output.contains("The template sees cmd.run and 3600"), "{output}");

    let single = format!("{SALT_CALL} state.single");
    shell.check_output(&format!("{single} beacon.enabled other"), 0, &["Enabled other"])?;
    shell.check_output(&format!("{single} beacon.absent other"), 0, &["Removed other"]).map(drop)
}

fn single_runs_can_be_moved(shell: &Shell) -> anyhow::Result<()> {
    let next = format!("{SALT_CALL} schedule.show_next_fire_time nightly | grep -o '2.*T02:30:00'");
    let skipped = shell.run(&next)?;
    shell.run(&format!("{RUN} schedule.skip_job nightly {}", skipped.trim()))?;
    let due = shell.run(&next)?;
    assert_ne!(due, skipped);

    let later = due.replace("T02:30", "T05:00");
    shell.run(&format!("{RUN} schedule.postpone_job nightly {due} {later}"))?;
    shell.check_output(&format!("{RUN} schedule.show_next_fire_time nightly"), 0, &[&later])?;

    shell.check_output(
        &format!("{RUN} schedule.run_job paused"),
        0,
        &["Job paused is disabled"],
    )?;
    shell.run(&format!("{RUN} schedule.run_job paused force=True"))?;
    shell.retry(&format!("{RUN} schedule.job_status paused | grep _last_run")).map(drop)
}

fn a_schedule_moves_to_a_peer(shell: &Shell) -> anyhow::Result<()> {
    shell.run(
        "echo 'peer: {minion-1: [schedule.add, test.arg]}' > $LAB/automation.yaml && \
         saltern automation push $LAB/automation.yaml --yes",
    )?;
    shell.run(&format!("{RUN} schedule.add moving function=test.arg job_args=[kept] days=1"))?;

    // The original stays both after a copy and after a move that the other minion refuses.
    shell.check_output(&format!("{RUN} schedule.copy moving minion-2"), 0, &["Copied Job"])?;
    let refused = ["was not added to all minions that match minion-2; call schedule.list"];
    shell.check_output(&format!("{RUN} schedule.move moving minion-2"), 1, &refused)?;
    shell.run("saltern run -t 120 minion-2 schedule.delete moving")?;

    shell.check_output(
        &format!("{RUN} schedule.move moving minion-2"),
        0,
        &["Moved Job moving"],
    )?;

    shell.check_output("saltern run -t 120 minion-2 schedule.list", 0, &["moving:", "- kept"])?;
    shell.run(&format!("lacks moving {RUN} schedule.list")).map(drop)
}
