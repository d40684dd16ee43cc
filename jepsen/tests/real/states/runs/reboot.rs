//! Runs that reboot their host, and runs with a time limit.
//!
//! Nothing here reboots. The minion has a `state_root`, so it takes `shutdown` and the boot id from
//! a temporary directory. `long::machine` tests a real reboot.

use super::StateLab;
use crate::support::shell::Shell;
use anyhow::Context;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};
use serde_json::Value;
use std::process::{Child, Stdio};
use tempfile::TempDir;

/// A `shutdown` that ends the job's process, as systemd does last.
const SHUTDOWN: &str = "touch $ROOT/down; kill -TERM $PPID";

const TREE: &str = "\
# {{ salt['cmd.run']('mktemp $LAB/rendered.XXXXXX') }}
before: {cmd.run: [name: 'echo ran >> $LAB/before; echo {{ pillar.word }}']}
line: {file.accumulated: [filename: /conf, text: early, require_in: [file: /conf]]}
reboot: {system.reboot: [watch: [cmd: before]]}
quiet: {test.nop: [listen_in: [system: unneeded]]}
unneeded: system.reboot
/conf:
  file.managed:
    - source: salt://conf.jinja
    - template: jinja
    - context: {ordered: {b: 1, a: 2}}
    - onchanges: [cmd: before]
restart: {cmd.wait: [name: 'true', listen: [cmd: before]]}
";

const TEMPLATE: &str =
    "first {{ accumulator.line[0] }} {{ pillar.word }} {{ pillar.extra }} {{ ordered | yaml }}";

/// The results of a state run, in the order of the run.
pub struct States(Vec<Value>);

impl States {
    /// Returns the ID of each state, and whether it succeeded.
    pub fn results(&self) -> Vec<(&str, bool)> {
        let ids = self.0.iter().map(|state| state["__id__"].as_str().unwrap_or_default());
        ids.zip(self.0.iter().map(|state| state["result"] == true)).collect()
    }

    /// Asserts that the comment of the state `id` contains `part`.
    #[track_caller]
    fn assert_comment(&self, id: &str, part: &str) {
        let state = self.0.iter().find(|state| state["__id__"] == id);
        let comment = state.and_then(|state| state["comment"].as_str()).unwrap_or_default();
        assert!(comment.contains(part), "{id} does not say {part:?}: {:#?}", self.0);
    }
}

/// Starts `salt` with `arguments`, which run states on one minion.
pub fn start(shell: &Shell, arguments: &str) -> anyhow::Result<Child> {
    let mut command = shell.command(&format!("salt --out json {arguments}"));
    Ok(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
}

/// Waits for a `command` from [`start`], and returns the states that it has printed.
pub fn finish(command: Child) -> anyhow::Result<States> {
    let output = command.wait_with_output()?;
    let printed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let results = printed.as_object().and_then(|minions| minions.values().next()?.as_object());
    let results = results.with_context(|| describe_output(&output))?;

    let mut states = Vec::from_iter(results.values().cloned());
    states.sort_by_key(|state| state["__run_num__"].as_u64());
    Ok(States(states))
}

/// A cluster whose only minion has a fake root directory, which is also `$LAB/root`.
struct RebootLab {
    lab: StateLab,
    root: TempDir,
}

impl RebootLab {
    async fn up() -> anyhow::Result<Self> {
        let root = tempfile::tempdir()?;
        let options = RealClusterOptions {
            masters: 1,
            minions: 1,
            minion_extra: format!("state_root: {}\n", root.path().display()),
            ..RealClusterOptions::default()
        };
        let test_cluster = RealCluster::start_with(options).await?;
        let lab = StateLab { shell: Shell::of(&test_cluster)?, test_cluster };
        std::os::unix::fs::symlink(root.path(), lab.path("root"))?;
        lab.write("root/proc/sys/kernel/random/boot_id", "boot")?;
        lab.write("root/is-a-fake-root", "")?;

        // Go no further unless states really see the fake root.
        lab.shell.run("salt minion-1 state.single file.exists /is-a-fake-root")?;
        Ok(Self { lab, root })
    }

    /// Makes the fake `shutdown` run `script`.
    fn set_shutdown(&self, script: &str) -> anyhow::Result<()> {
        let script = format!("#!/bin/sh\nROOT={}\n{script}\n", self.root.path().display());
        self.lab.write("root/usr/bin/shutdown", &script)?;
        self.lab.shell.run("chmod +x $LAB/root/usr/bin/shutdown").map(drop)
    }

    /// Waits until the run has called `shutdown`.
    fn wait_for_shutdown(&self) -> anyhow::Result<()> {
        self.lab.shell.retry("rm $LAB/root/down").map(drop)
    }

    fn stop_minion(&mut self) {
        self.lab.test_cluster.cluster.fleet.minions[0].process = None;
    }

    /// Starts the minion with a new boot id.
    fn boot(&mut self) -> anyhow::Result<()> {
        self.stop_minion();
        self.lab.shell.run("echo again >> $LAB/root/proc/sys/kernel/random/boot_id")?;
        Ok(self.lab.test_cluster.cluster.fleet.start_minion(0)?)
    }

    /// Starts a run of the SLS text `sls`, with the further `arguments`.
    fn start_sls(&self, sls: &str, arguments: &str) -> anyhow::Result<Child> {
        self.lab.write("salt/case.sls", sls)?;
        self.lab.push()?;
        start(&self.lab.shell, &format!("minion-1 state.apply case {arguments}"))
    }

    /// Returns the jid of the job that waits for its reboot.
    fn rebooting_job(&self) -> anyhow::Result<String> {
        self.lab.shell.run("basename $LAB/minion-1/data/jobs/*.reboot .reboot")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_continues_after_its_reboot() -> anyhow::Result<()> {
    let mut host = RebootLab::up().await?;
    host.set_shutdown(SHUTDOWN)?;

    the_run_gives_one_result_from_its_own_revisions(&mut host)?;
    a_plan_is_enforced_after_its_reboot(&mut host)?;
    a_followed_run_shows_that_it_stops_at_a_freeze(&mut host)?;
    a_requested_run_continues(&mut host)?;
    a_faulty_state_still_fails_after_the_reboot(&mut host)?;
    a_run_that_cannot_be_opened_reports_an_outline(&mut host)?;
    a_killed_job_does_not_continue(&mut host)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_ends_at_a_failed_reboot_or_its_time_limit() -> anyhow::Result<()> {
    let mut host = RebootLab::up().await?;
    host.set_shutdown("exit 1")?;

    a_reboot_after_which_the_run_could_not_continue_fails(&host)?;
    a_reboot_that_does_not_happen_fails_its_state(&host)?;
    a_host_that_is_back_too_late_applies_nothing(&mut host)?;
    a_time_limit_cuts_off_the_running_states(&host)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduled_run_continues_after_its_reboot_and_does_not_loop() -> anyhow::Result<()> {
    let mut host = RebootLab::up().await?;
    host.set_shutdown(SHUTDOWN)?;
    host.lab.write("salt/conf", "first")?;
    host.lab.write(
        "salt/case.sls",
        "reboot: system.reboot\n/conf: {file.managed: [source: salt://conf, require: [reboot]]}",
    )?;
    host.lab.push()?;

    // With `missed: all`, the run that a boot causes waits for the one that continues.
    host.lab.shell.run(
        "printf 'schedule: {a: {function: state.apply, args: [case], days: 1, missed: all, \
         run_on_start: true}}\\n' >> $LAB/minion-1/minion.yaml",
    )?;
    host.boot()?;
    host.wait_for_shutdown()?;
    let jid = host.rebooting_job()?;
    host.stop_minion();
    host.lab.write("salt/conf", "second")?;
    host.lab.push()?;
    host.boot()?;

    let shell = &host.lab.shell;
    shell.retry(&format!("saltern job show {jid} | grep 'The host has been rebooted'"))?;
    let newest = "$(saltern job list --scheduled -o table | grep -o '^[0-9]\\{20\\}' | head -n 1)";
    shell.retry(&format!("saltern job show {newest} | grep 'has already rebooted it'"))?;
    assert_eq!(shell.run("cat $LAB/root/conf")?, "first");
    Ok(())
}

fn a_faulty_state_still_fails_after_the_reboot(host: &mut RebootLab) -> anyhow::Result<()> {
    let sls = "reboot: system.reboot\nfaulty: {test.nop: [provider: other]}\nlast: test.nop";
    let command = host.start_sls(sls, "")?;
    host.wait_for_shutdown()?;
    host.boot()?;

    let states = finish(command)?;
    assert_eq!(states.results(), [("reboot", true), ("faulty", false), ("last", true)]);
    states.assert_comment("faulty", "case.sls:2: the global argument 'provider' is not built in");
    Ok(())
}

fn the_run_gives_one_result_from_its_own_revisions(host: &mut RebootLab) -> anyhow::Result<()> {
    host.lab.write("salt/conf.jinja", TEMPLATE)?;
    host.lab.write("pillar/top.sls", "base: {'*': [words]}")?;
    host.lab.write("pillar/words.sls", "word: from-the-first-pillar")?;
    host.lab.shell.retry("saltern files push $LAB/pillar --pillar")?;
    let command = host.start_sls(TREE, "'pillar={extra: from-the-arguments}'")?;
    host.wait_for_shutdown()?;

    // No other run starts, and the masters know why the minion is away.
    let jid = host.rebooting_job()?;
    let other_run = "salt minion-1 state.single test.nop other";
    host.lab.shell.retry(&format!("{other_run} | grep 'is rebooting this host'"))?;
    host.stop_minion();
    host.lab.shell.retry(&format!("saltern job show {jid} | grep 'rebooting, expected back'"))?;

    // Neither the pillar, nor a result that shows it, nor the argument can be read on the disk.
    let search = "grep -r -e from-the-first-pillar -e from-the-arguments $LAB/minion-1/data";
    host.lab.shell.check_output(search, 1, &[])?;

    host.lab.write("salt/conf.jinja", "second")?;
    host.lab.write("pillar/words.sls", "word: second")?;
    host.lab.push()?;
    host.lab.shell.retry("saltern files push $LAB/pillar --pillar")?;
    host.boot()?;

    let states = finish(command)?;
    let ids =
        ["before", "line", "reboot", "quiet", "unneeded", "/conf", "restart", "listener_restart"];
    assert_eq!(states.results(), ids.map(|id| (id, true)));
    states.assert_comment("reboot", "The host has been rebooted");
    states.assert_comment("unneeded", "only if a watched state changes");

    // Neither a state nor a template has run twice, and the saved run is gone.
    let shell = &host.lab.shell;
    let expected = "first early from-the-first-pillar from-the-arguments {b: 1, a: 2}";
    assert_eq!(shell.run("cat $LAB/root/conf")?, expected);
    assert_eq!(shell.run("cat $LAB/before; ls $LAB/rendered.* | wc -l")?, "ran\n1");
    shell.run("lacks 'sealed|reboot' ls $LAB/minion-1/data/jobs").map(drop)
}

fn a_plan_is_enforced_after_its_reboot(host: &mut RebootLab) -> anyhow::Result<()> {
    let sls =
        "reboot: system.reboot\n/planned: file.managed\n/edited: {file.managed: [contents: a]}";
    host.lab.write("salt/planned.sls", sls)?;
    host.lab.write("root/edited", "old")?;
    host.lab.push()?;
    let plan = "saltern plan -t 120 minion-1 planned 2>&1 | grep -oP 'saltern apply \\K[0-9-]+'";
    let plan = host.lab.shell.run(plan)?;

    let apply = format!("saltern apply {plan} -t 120 -b 1 --time-limit 10m > $LAB/applied 2>&1");
    let mut command = host.lab.shell.command(&apply).spawn()?;
    host.wait_for_shutdown()?;
    host.lab.write("root/edited", "changed during the reboot")?;
    host.boot()?;

    assert_eq!(command.wait()?.code(), Some(1));
    let expected = ["the host has changed since the plan was made", "changed during the reboot"];
    host.lab.shell.check_output("cd $LAB; cat applied root/planned root/edited", 0, &expected)?;
    Ok(())
}

fn a_followed_run_shows_that_it_stops_at_a_freeze(host: &mut RebootLab) -> anyhow::Result<()> {
    host.lab.write("salt/followed.sls", "reboot: system.reboot\nlater: test.nop")?;
    host.lab.push()?;
    let follow = "saltern run -t 120 --follow minion-1 state.apply followed > $LAB/followed 2>&1";
    let mut command = host.lab.shell.command(follow).spawn()?;
    host.wait_for_shutdown()?;
    host.lab.shell.run("saltern freeze minion-1 --reason repair")?;
    host.boot()?;

    command.wait()?;
    let expected = [
        "Finished system.reboot 'reboot': changed",
        "Finished test.nop 'later': failed",
        "this state was not run, because this minion is frozen",
    ];
    let printed = host.lab.shell.check_output("cat $LAB/followed", 0, &expected)?;
    assert!(!printed.contains("'reboot': failed"), "{printed}");
    host.lab.shell.run("saltern unfreeze minion-1").map(drop)
}

fn a_requested_run_continues(host: &mut RebootLab) -> anyhow::Result<()> {
    host.lab.shell.run("salt minion-1 state.request followed")?;
    let command = start(&host.lab.shell, "minion-1 state.run_request")?;
    host.wait_for_shutdown()?;
    host.boot()?;

    assert_eq!(finish(command)?.results(), [("reboot", true), ("later", true)]);
    Ok(())
}

fn a_run_that_cannot_be_opened_reports_an_outline(host: &mut RebootLab) -> anyhow::Result<()> {
    let sls = "early: test.succeed_with_changes\nreboot: system.reboot\nlater: test.nop";
    let command = host.start_sls(sls, "")?;
    host.wait_for_shutdown()?;
    host.lab.shell.run("echo damage >> $LAB/minion-1/data/jobs/*.sealed")?;
    host.boot()?;

    let states = finish(command)?;
    assert_eq!(states.results(), [("state 1 at case.sls:1", true), ("incomplete", false)]);
    states.assert_comment("state 1 at case.sls:1", "were sealed for the reboot");
    states.assert_comment("incomplete", "The run cannot continue after the reboot");
    Ok(())
}

fn a_killed_job_does_not_continue(host: &mut RebootLab) -> anyhow::Result<()> {
    host.lab.write("salt/killed.sls", "reboot: system.reboot\n/later: file.managed")?;
    host.lab.push()?;
    let jid = host.lab.shell.start_job("minion-1 state.apply killed")?;
    host.wait_for_shutdown()?;
    host.stop_minion();

    // The command cannot reach the minion, but it marks the job as killed.
    host.lab.shell.command(&format!("saltern job kill {jid}")).output()?;
    host.boot()?;

    let is_over = format!("saltern job show {jid} | grep -e 'was killed'");
    host.lab.shell.retry(&is_over)?;
    host.lab.shell.run("test ! -e $LAB/root/later").map(drop)
}

fn a_reboot_after_which_the_run_could_not_continue_fails(host: &RebootLab) -> anyhow::Result<()> {
    let lab = &host.lab;
    lab.write("salt/plain.sls", "/first: file.managed\nreboot: system.reboot")?;
    lab.write("salt/parallel.sls", "reboot: {system.reboot: [parallel: true]}")?;
    lab.write("salt/instant.sls", "reboot: {system.reboot: [timeout: 0]}")?;
    lab.write("salt/function.sls", "system.reboot: module.run")?;
    lab.push()?;

    let call = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call state.apply";
    let job = "salt minion-1 state.apply";
    for (line, message) in [
        (format!("{call} plain"), "can continue a run only in a job with files from the masters"),
        (format!("{job} plain concurrent=True"), "remove concurrent=True"),
        (format!("{job} parallel"), "does not support parallel or runas"),
        (format!("{job} instant"), "argument timeout must be between 1 and 86400 seconds"),
        (format!("{job} plain test=True"), "The host is set to be rebooted"),
        (format!("{job} function test=True"), "use the state system.reboot to continue"),
    ] {
        lab.shell.check_output(&format!("{line} || true"), 0, &[message])?;
    }
    lab.shell.run("rm $LAB/root/first").map(drop)
}

fn a_reboot_that_does_not_happen_fails_its_state(host: &RebootLab) -> anyhow::Result<()> {
    let sls = "reboot: {system.reboot: [timeout: 1]}\nlater: test.nop";
    for (script, comment, goes_on) in [
        ("exit 1", "Cannot reboot the host", true),
        ("true", "The host did not reboot within 1 s", true),
        ("kill -TERM $PPID", "The host did not reboot within 1 s", false),
    ] {
        host.set_shutdown(script)?;
        let states = finish(host.start_sls(sls, "")?)?;
        states.assert_comment("reboot", comment);

        // On a busy machine, the timeout may pass before the signal arrives.
        assert!(!states.results()[0].1 && (states.results()[1].1 || !goes_on));
    }
    Ok(())
}

fn a_host_that_is_back_too_late_applies_nothing(host: &mut RebootLab) -> anyhow::Result<()> {
    // The host is away for as long as its minion is.
    let minion = host.lab.test_cluster.cluster.fleet.minions[0].process.as_ref();
    let pid = minion.context("the minion is not running")?.id();
    host.set_shutdown(&format!("kill -KILL {pid} $PPID; sleep 1; touch $ROOT/down"))?;
    let sls = "\
/kernel: file.managed
reboot: {system.reboot: [timeout: 1, onchanges: [file: /kernel]]}
later: test.nop
after: {test.nop: [onchanges: [system: reboot]]}";
    let command = host.start_sls(sls, "")?;
    host.wait_for_shutdown()?;
    host.boot()?;

    let states = finish(command)?;
    let expected = [("/kernel", true), ("reboot", false), ("later", false), ("after", false)];
    assert_eq!(states.results(), expected);
    states.assert_comment("later", "Not run, because the host took more than 1 s to reboot");

    // The reboot is not repeated, but the reaction to it is owed.
    let states = finish(host.start_sls(sls, "")?)?;
    states.assert_comment("reboot", "none of the onchanges reqs changed");
    states.assert_comment("after", "owed since an earlier run changed 'reboot'");
    Ok(())
}

fn a_time_limit_cuts_off_the_running_states(host: &RebootLab) -> anyhow::Result<()> {
    let sls = "\
done: test.succeed_with_changes
beside: {cmd.run: [name: 'sleep 600; true', parallel: true]}
slow: {cmd.run: [name: 'sleep 600 & echo $! > $LAB/sleeper; wait']}
later: {test.nop: [listen: [test: done]]}";

    // On a busy machine, a limit may expire before the slow state starts. Raise it until it has.
    let mut seconds = 2;
    let states = loop {
        let states = finish(host.start_sls(sls, &format!("time_limit={seconds}"))?);
        if host.lab.path("sleeper").exists() || seconds == 32 {
            break states?;
        }
        seconds *= 2;
    };

    let failed = ["beside", "slow", "later", "listener_later"].map(|id| (id, false));
    assert_eq!(states.results(), [&[("done", true)], &failed[..]].concat());
    let reason = format!("because the run exceeded its time limit of {seconds} s");
    states.assert_comment("beside", &format!("Cut off, {reason}"));
    states.assert_comment("slow", &format!("Cut off, {reason}"));
    states.assert_comment("later", &format!("Not run, {reason}"));
    host.lab.shell.retry("! grep -a sleep /proc/$(cat $LAB/sleeper)/cmdline")?;

    let rendering = host.start_sls("{{ salt['cmd.run']('sleep 600') }}", "time_limit=1")?;
    let printed = describe_output(&rendering.wait_with_output()?);
    assert!(printed.contains("No further state was run, because the run exceeded"), "{printed}");

    // The configured limit applies to a call that names none.
    let call = "cd $LAB
        { cat minion-1/minion.yaml; echo 'state_time_limit_seconds: 1'; } > own.yaml
        SALTERN_MINION_CONFIG=$LAB/own.yaml salt-call state.single cmd.run 'sleep 600' || true";
    host.lab.shell.check_output(call, 0, &["exceeded its time limit of 1 s"]).map(drop)
}
