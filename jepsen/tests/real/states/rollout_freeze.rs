//! A rollout that waits for its maintenance window, and freezes its minions meanwhile.

use super::orchestration::show;
use crate::support::backup_steps::{restore_backup, save_backup};
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT};
use saltern_model::automation::orchestration::OrchestrationStatus;
use std::path::Path;

/// The start of what an automatic run returns on a minion of a rollout.
const LEFT_OUT: &str =
    "Left out: no state was applied, because this minion is frozen for automatic runs";

/// The command that runs a function on minion-1 through its masters.
const SALT_CALL: &str = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml $LAB/bin/salt-call";

/// A cron expression whose time does not come during a test.
const NEVER: &str = "0 0 29 2 *";

/// The reaction files and orchestrations. Each leads to a highstate on minion-1.
const AUTOMATION_FILES: [(&str, &str); 4] = [
    ("apply.sls", "apply: {local.state.apply: [tgt: minion-1]}"),
    ("orchestrate.sls", "start: {runner.state.orchestrate: [mods: parent]}"),
    ("parent.sls", "child: {salt.runner: [name: state.orchestrate, mods: child]}"),
    ("child.sls", "apply: {salt.state: [tgt: minion-1, highstate: true, queue: true]}"),
];

/// A cluster of three masters and two minions. Its methods are the steps of one test, and build on
/// each other. The highstate writes the file `<minion id>.out`.
struct FreezeScenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollout_freezes_its_minions_while_it_waits_for_its_window() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(3, 2).await?;
    let mut scenario = FreezeScenario { shell: Shell::of(&test_cluster)?, test_cluster };
    scenario.push_states("one")?;
    scenario.push_definitions(NEVER)?;
    let plan = scenario.plan()?;

    // A deployment waits for minion-2 from before the rollout.
    scenario.test_cluster.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let deployment = scenario.shell.start_job("minion-2 state.deploy")?;
    let rollout = scenario.start_rollout(&plan)?;
    scenario.the_freeze_and_the_window_are_shown(&rollout)?;
    scenario.conflicting_requests_are_refused(&plan, &rollout)?;

    let archive = scenario.test_cluster.dir.path().join("backup.archive");
    save_backup(&scenario.test_cluster, &[0, 1, 2], &archive)?;

    let leader = scenario.test_cluster.leader(0).await?;
    scenario.test_cluster.kill_master(leader)?;
    scenario.shell.retry("stops '*' --consistent")?;
    scenario.a_minion_that_returns_does_not_catch_up(&deployment)?;
    scenario.automatic_runs_are_left_out()?;
    scenario.a_run_that_finds_the_minion_busy_is_left_out()?;
    scenario.only_automatic_orchestrations_are_left_out()?;
    scenario.the_runs_of_operators_go_on()?;
    scenario.freezes_end_separately(&rollout)?;
    scenario.a_rollout_that_succeeds_releases_its_minions()?;
    scenario.a_late_automatic_run_undoes_nothing()?;

    let restored = scenario.restore(&archive, leader).await?;
    ensure!(restored.contains(&format!("ended           rollout {rollout}")), "{restored}");
    scenario.a_restored_cluster_keeps_the_freeze(&rollout)
}

impl FreezeScenario {
    fn the_freeze_and_the_window_are_shown(&self, rollout: &str) -> anyhow::Result<()> {
        self.check("stops '*' --consistent", 0, &["minion-1", "minion-2", rollout])?;
        let frozen = format!("frozen for automatic runs by rollout {rollout}");
        for line in ["minion list", "minion show minion-1"] {
            self.check(&format!("saltern --consistent {line}"), 0, &[&frozen])?;
        }

        self.shell.retry(
            "saltern automation list --kind window | grep \"night .* for 1m  *closed until 2\"",
        )?;
        self.check("saltern automation show apply", 0, &["outside its window", "closed until 2"])?;

        let fleet = &self.test_cluster.cluster.fleet;
        let metrics = format!(
            "curl -sS --noproxy '*' --cacert $LAB/master-1/data/ca.pem -H \"Authorization: Bearer \
             $(cat $LAB/master-1/data/api.token)\" https://{}:{}/metrics",
            fleet.masters[0].address,
            fleet.ports().api
        );
        for series in [
            "saltern_minions_frozen_for_automatic_runs 2",
            "saltern_window_open{window=\"night\"} 0",
        ] {
            self.shell.retry(&format!("{metrics} | grep -Fx '{series}'"))?;
        }
        Ok(())
    }

    fn conflicting_requests_are_refused(&self, plan: &str, rollout: &str) -> anyhow::Result<()> {
        let start = format!("! saltern apply {plan} --waves --yes --async");
        let remedy = "; wait for that rollout to succeed or, once it has stopped, run `saltern";
        self.check(&start, 0, &["minion-1, minion-2 are frozen for automatic runs", remedy])?;

        let empty = "echo '{}' > empty.yaml; ! saltern automation push empty.yaml --yes";
        self.check(empty, 0, &["cannot delete the window night, because", rollout])?;

        let rule = "echo \"{reactor: [{a: {files: 'salt://out.sls', window: w}}], windows: {w: \
                    {when: 'Sunday 2:00am', hours: 1}}}\" > weekly.yaml; ! saltern automation push \
                    weekly.yaml --dry-run";
        self.check(rule, 0, &["rule a would lose events", "or use --force"]).map(drop)
    }

    fn a_minion_that_returns_does_not_catch_up(&mut self, deployment: &str) -> anyhow::Result<()> {
        let fleet = &mut self.test_cluster.cluster.fleet;
        let environment = &mut fleet.minions[1].environment;
        environment.insert("SALTERN_MINION_STARTUP_STATES".into(), "highstate".into());
        fleet.start_minion(1)?;

        self.wait_until_left_out(deployment)?;
        self.wait_until_left_out(&self.job_of_user("startup_states")?)
    }

    fn automatic_runs_are_left_out(&self) -> anyhow::Result<()> {
        self.shell.retry("salt '*' cmd.run true")?;
        for schedule in ["nested", "apply"] {
            let jid = self.run_schedule(schedule)?;
            self.wait_until_left_out(&jid)?;
        }
        self.check("saltern automation history apply", 0, &["2 minions frozen"])?;
        self.run("saltern automation list --kind schedule | grep '^apply ' | grep -v fail")?;

        self.run("saltern run minion-1 -t 120 schedule.add own function=state.apply hours=1")?;
        let own = "saltern job list --scheduled -o table | grep -om1 '[0-9]\\{20\\}'";
        self.wait_until_left_out(&self.shell.retry(own)?)?;

        self.run("salt-run event.send shop/apply")?;
        let of_rule = self.job_of_user("Reactor")?;
        self.wait_until_left_out(&of_rule)?;
        self.check("saltern --consistent job list --outcome incomplete -o table", 0, &[&of_rule])?;
        self.check(&format!("saltern job show {of_rule} -o table"), 0, &["left out"])?;

        let peer = format!("{SALT_CALL} publish.publish minion-2 state.apply timeout=60");
        self.check(&peer, 0, &[LEFT_OUT])?;

        // Only the command that has called `salt-call` fails, because of its exit code.
        let failed = self.check("saltern job list --failed -o table", 0, &["cmd.run"])?;
        ensure!(failed.lines().filter(|line| line.starts_with('2')).count() == 1, "{failed}");
        self.run("test ! -e minion-1.out && test ! -e minion-2.out").map(drop)
    }

    fn a_run_that_finds_the_minion_busy_is_left_out(&self) -> anyhow::Result<()> {
        self.while_busy(|| self.wait_until_left_out(&self.run_schedule("busy")?))
    }

    fn only_automatic_orchestrations_are_left_out(&self) -> anyhow::Result<()> {
        // The stopped step is in a child, which must inherit its source.
        self.run("salt-run event.send shop/orchestrate")?;
        let oldest = "saltern orchestration list -o table | grep -o '^[0-9]\\{20\\}' | sort | \
                      grep -m1 .";
        let parent = self.shell.retry(oldest)?;
        self.check(&format!("saltern orchestration follow {parent}"), 1, &[])?;

        let view = show(&self.shell, &parent)?;
        ensure!(view.summary.status == OrchestrationStatus::Failed, "{view:#?}");
        let child = view.steps[0].jids.first().context("the step has no child")?;
        let view = show(&self.shell, &child.to_string())?;
        let comment = &view.steps[0].comment;
        ensure!(comment.starts_with("Left out, because of a freeze: minion-1"), "{view:#?}");
        self.run("test ! -e minion-1.out")?;

        self.run("saltern orchestration start parent && rm minion-1.out").map(drop)
    }

    fn the_runs_of_operators_go_on(&self) -> anyhow::Result<()> {
        let touch = "state.single file.managed $LAB/by-hand queue=True";
        let notice = "that does not stop this job";
        self.check(&format!("salt minion-1 {touch} && rm by-hand"), 0, &[notice])?;
        let warning = "This minion is frozen for automatic runs by rollout";
        self.check(&format!("{SALT_CALL} {touch} && rm by-hand"), 0, &[warning])?;

        let jid = self.run_schedule("dry")?;
        self.shell.retry(&format!("saltern job show {jid} -o json | grep 'file_|-'")).map(drop)
    }

    fn freezes_end_separately(&self, rollout: &str) -> anyhow::Result<()> {
        self.run(&format!("saltern rollout kill {rollout}"))?;
        self.run("saltern freeze '*' --reason repair && saltern unfreeze minion-2")?;
        self.check("stops '*' --consistent", 0, &["minion-1", "minion-2"])?;

        // A freeze of all runs makes the run fail on minion-1, but not its schedule.
        self.wait_until_left_out(&self.run_schedule("apply")?)?;
        self.run(
            "saltern --consistent automation list --kind schedule | grep '^apply ' | grep -v fail",
        )?;

        self.shell.retry(&format!("saltern unfreeze --rollout {rollout} --yes"))?;
        let left = self.check("stops '*' --consistent", 0, &["minion-1 is frozen by"])?;
        ensure!(!left.contains(rollout), "{left}");
        self.run("saltern unfreeze minion-1").map(drop)
    }

    fn a_rollout_that_succeeds_releases_its_minions(&self) -> anyhow::Result<()> {
        let plan = self.plan()?;
        let unknown = format!("! saltern apply {plan} --waves --window day --yes --async");
        let parts = ["no maintenance window is named \"day\"", "automation list --kind window"];
        self.check(&unknown, 0, &parts)?;

        let rollout = self.start_rollout(&plan)?;
        self.shell.retry(&format!("saltern rollout show {rollout} | grep 'window night'"))?;
        self.run("test ! -e minion-1.out && test ! -e minion-2.out")?;
        self.push_definitions("* * * * *")?;
        self.run(&format!("saltern rollout follow {rollout}"))?;
        self.run("grep -x one minion-1.out && grep -x one minion-2.out")?;

        self.push_states("two")?;
        self.run_schedule("apply")?;
        self.shell.retry("cd $LAB; grep -x two minion-1.out && grep -x two minion-2.out").map(drop)
    }

    fn a_late_automatic_run_undoes_nothing(&self) -> anyhow::Result<()> {
        let late = self.while_busy(|| {
            let late = self.run_schedule("late")?;
            self.push_states("three")?;
            self.run("salt minion-1 state.apply concurrent=True")?;
            Ok(late)
        })?;

        self.shell
            .retry(&format!("saltern job show {late} -o json | grep 'back from revision'"))?;
        self.run("grep -x three minion-1.out").map(drop)
    }

    /// Replaces the cluster with one master that is restored from `archive`. The master `dead` has
    /// been killed already. Returns the output of the restore.
    async fn restore(&mut self, archive: &Path, dead: usize) -> anyhow::Result<String> {
        let test_cluster = &mut self.test_cluster;
        for master in (0..3).filter(|master| *master != dead) {
            test_cluster.kill_master(master)?;
        }

        let data = test_cluster.cluster.fleet.masters[0].data();
        move_path(&data, data.with_file_name("former"))?;
        let restored = restore_backup(test_cluster, 0, archive)?;
        test_cluster.start_master(0)?;
        test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
        test_cluster.cluster.wait_for_connected(0, 2).await?;
        Ok(restored)
    }

    /// The backup has the rollout that was waiting for its window, and the states `one`.
    fn a_restored_cluster_keeps_the_freeze(&self, rollout: &str) -> anyhow::Result<()> {
        self.shell.retry(&format!("saltern rollout show {rollout} | grep restored"))?;
        self.run("saltern unfreeze --restore")?;
        self.wait_until_left_out(&self.run_schedule("apply")?)?;
        self.run("grep -x three minion-1.out && grep -x two minion-2.out")?;

        self.run("saltern key delete minion-2 --yes")?;
        let frozen = self.check("stops '*'", 0, &["minion-1", rollout])?;
        ensure!(!frozen.contains("minion-2"), "{frozen}");

        self.run(&format!("saltern unfreeze --rollout {rollout} --yes"))?;
        self.push_states("four")?;
        self.run_schedule("apply")?;
        self.shell.retry("grep -x four $LAB/minion-1.out").map(drop)
    }

    /// Calls `action` while an operator's state run has the run lock of minion-1.
    fn while_busy<T>(&self, action: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let command = "touch $LAB/busy; while [ -e $LAB/busy ]; do sleep 0.1; done";
        self.shell.start_job(&format!("minion-1 state.single cmd.run \"{command}\" queue=True"))?;
        self.shell.retry("test -e $LAB/busy")?;

        let result = action();
        self.run("rm busy")?;
        result
    }

    /// Waits until `user` has opened a job, and returns the jid of the newest one.
    fn job_of_user(&self, user: &str) -> anyhow::Result<String> {
        let jobs = format!("saltern job list -o table | grep -w {user}");
        self.shell.retry(&format!("{jobs} | grep -om1 '^[0-9]\\{{20\\}}'"))
    }

    /// Waits until the job `jid` has ended, with a return that says that it was left out.
    fn wait_until_left_out(&self, jid: &str) -> anyhow::Result<()> {
        self.shell.retry(&format!("lacks {jid} saltern --consistent job list --active"))?;
        self.shell.retry(&format!("saltern job show {jid} -o json | grep '{LEFT_OUT}'")).map(drop)
    }

    /// Publishes a state tree that writes `content`, with [`AUTOMATION_FILES`].
    fn push_states(&self, content: &str) -> anyhow::Result<()> {
        self.run(&format!(
            "mkdir -p salt && echo \"base: {{'*': [out]}}\" > salt/top.sls && echo \
             \"$LAB/{{{{ grains.id }}}}.out: {{file.managed: [contents: {content}]}}\" > \
             salt/out.sls"
        ))?;
        for (name, text) in AUTOMATION_FILES {
            std::fs::write(self.test_cluster.dir.path().join("salt").join(name), text)?;
        }
        self.shell.retry("saltern files push $LAB/salt").map(drop)
    }

    /// Pushes the window `night`, which opens at the times of `cron`, two rules, and schedules that
    /// run only on request.
    fn push_definitions(&self, cron: &str) -> anyhow::Result<()> {
        self.run(&format!(
            "cat > automation.yaml <<END
windows:
  night: {{cron: '{cron}', minutes: 1}}
schedule:
  apply: {{function: state.apply, tgt: '*', cron: '{NEVER}', window: night}}
  dry: {{function: state.apply, kwargs: {{test: true}}, tgt: minion-1, cron: '{NEVER}'}}
  busy: {{function: state.apply, tgt: minion-1, cron: '{NEVER}'}}
  late: {{function: state.apply, kwargs: {{queue: true}}, tgt: minion-1, cron: '{NEVER}'}}
  nested:
    {{function: cmd.run, args: ['{SALT_CALL} state.apply'], tgt: minion-1, cron: '{NEVER}'}}
reactor:
  - shop/apply: ['salt://apply.sls']
  - shop/orchestrate: ['salt://orchestrate.sls']
peer:
  minion-1: [state.apply]
END
saltern automation push automation.yaml --yes"
        ))
        .map(drop)
    }

    /// Makes a plan for both minions, and returns its id.
    fn plan(&self) -> anyhow::Result<String> {
        self.run("saltern plan '*' -t 120 2>&1 | grep -oPm1 'saltern apply \\K\\S+'")
    }

    /// Starts a rollout of `plan` within the window `night`, and returns its id.
    fn start_rollout(&self, plan: &str) -> anyhow::Result<String> {
        self.run(&format!(
            "saltern apply {plan} --waves 100% --healthy-for 0s --soak 0s --window night \
             --yes --async"
        ))?;
        self.run("stops '*' --consistent | grep -om1 '[0-9]\\{20\\}'")
    }

    /// Runs the schedule `name` now, and returns the jid of its job.
    fn run_schedule(&self, name: &str) -> anyhow::Result<String> {
        self.run(&format!("saltern automation run {name} | grep -om1 '[0-9]\\{{20\\}}' | head -1"))
    }

    fn check(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.shell.check_output(&format!("cd $LAB; {line}"), code, parts)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.check(line, 0, &[])
    }
}
