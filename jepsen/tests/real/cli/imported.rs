//! A real cluster with the rules, schedules and defaults that were imported from a Salt master.

use crate::support::shell::Shell;
use anyhow::Context;
use saltern_jepsen::real::RealCluster;

const FILES: [(&str, &str); 4] = [
    (
        "etc/master",
        "batch_safe_limit: 2\nbatch_safe_size: 1\noutput: yaml\n\
         schedule: {tick: {function: event.send, args: [tick], hours: 1}}\n\
         reactor:\n- salt/job/*/ret/*: [LAB/r/next.sls, LAB/r/alarm.sls]\n\
         - salt/auth: LAB/r/keys.sls",
    ),
    (
        "r/next.sls",
        "{% if data['fun'] == 'test.echo' %}\n\
         next: {local.state.apply: [{tgt: minion-1}, {arg: [nosuch]}]}\n{% endif %}",
    ),
    (
        "r/alarm.sls",
        "{% if data['fun'] == 'state.apply' and data['retcode'] != 0 %}\n\
         alarm: {local.cmd.run: [{tgt: minion-2}, {arg: ['touch LAB/alarm']}]}\n{% endif %}",
    ),
    (
        "r/keys.sls",
        "{% if data.act == 'pend' %}\naccept: {wheel.key.accept: [match: {{ data.id }}]}\n\
         {% elif data.act == 'accept' %}\n\
         greet: {local.cmd.run: [tgt: minion-1, arg: ['touch LAB/greeted']]}\n{% endif %}",
    ),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_rules_schedules_and_defaults_work_as_in_salt() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let lab = test_cluster.dir.path().to_owned();
    shell.run("mkdir -p $LAB/etc $LAB/r")?;
    for (name, text) in FILES {
        std::fs::write(lab.join(name), text.replace("LAB", &lab.to_string_lossy()))?;
    }

    let push = "saltern automation push $LAB/new/automation.yaml --yes";
    println!(
        "{}",
        shell.run("saltern migrate import $LAB/etc --output-dir $LAB/new --salt-version 3006")?
    );
    shell.retry("saltern files push --reactor $LAB/r")?;
    shell.retry(push)?;

    // One file of a rule sees the result of another file's job.
    shell.run("salt minion-1 test.echo go")?;
    shell.retry("test -e $LAB/alarm")?;

    // The end of a general pause does not start the schedule.
    let interrupt = "saltern automation pause --all && saltern automation resume --all 2>&1";
    shell.check_output(interrupt, 0, &["tick has never been started"])?;

    // The schedule has not run beside the rules, and the same file does not pause it again.
    shell.check_output("saltern automation history tick 2>&1", 0, &["No runs found."])?;
    shell.run(&format!("saltern automation resume --all --kind schedule && {push}"))?;
    shell.retry("saltern event list | grep -w tick")?;
    shell.run(interrupt)?;
    shell.check_output(
        "saltern automation resume --all --kind schedule 2>&1",
        0,
        &["No automation was resumed."],
    )?;

    // The commands obey the defaults, unless a flag overrides them.
    let keys = saltern_wire::value::from_yaml(&shell.run("cat $LAB/new/master.yaml")?)?;
    shell.run(&format!("saltern config set cli_defaults '{}'", keys["cli_defaults"]))?;
    shell.check_output("salt '*' test.ping", 0, &["switching to batch", "minion-1: true"])?;
    shell.check_output("salt-run test.arg a", 0, &["kwargs: {}"])?;
    let plain = shell.run("salt --batch-safe-limit 0 --out txt '*' test.ping")?;
    assert!(plain.contains("minion-1: True") && !plain.contains("batch"), "{plain}");

    // A file sees the acceptance of the key that it has accepted itself.
    shell.run("saltern config set auto_accept false")?;
    let fleet = &mut test_cluster.cluster.fleet;
    fleet.minions[1].process.take().context("minion-2 is running")?.kill();
    shell.run("salt-key -y -d minion-2")?;
    fleet.start_minion(1)?;
    shell.retry("test -e $LAB/greeted")?;
    shell.run("saltern automation history salt/auth | grep key.accept").map(drop)
}
