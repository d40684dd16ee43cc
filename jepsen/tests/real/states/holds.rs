//! A rollout that waits for its maintenance window, and holds its minions meanwhile.

use crate::support::shell::Shell;
use anyhow::Context;
use saltern_jepsen::real::RealCluster;

/// The start of what an automatic run returns on a held minion.
const LEFT_OUT: &str = "Left out: no state was applied, because this minion is held by rollout";

/// The command that runs a function on minion-1 through its masters.
const SALT_CALL: &str = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml $LAB/bin/salt-call";

/// A cron expression whose time does not come during a test.
const NEVER: &str = "0 0 29 2 *";

/// A cluster of three masters and two minions. Its methods are the steps of one test, and build on
/// each other. The highstate writes the file `<minion id>.out`.
struct HoldScenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollout_holds_its_minions_while_it_waits_for_its_window() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(3, 2).await?;
    let mut scenario = HoldScenario { shell: Shell::of(&test_cluster)?, test_cluster };
    scenario.push_states("one")?;
    scenario.push_definitions(NEVER)?;
    let plan = scenario.plan()?;

    // A deployment waits for minion-2 from before the rollout.
    scenario.test_cluster.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let deployment = scenario.shell.start_job("minion-2 state.deploy")?;
    let rollout = scenario.start_rollout(&plan)?;
    scenario.the_hold_and_the_window_are_shown(&rollout)?;
    scenario.conflicting_requests_are_refused(&plan, &rollout)?;

    let leader = scenario.test_cluster.leader(0).await?;
    scenario.test_cluster.kill_master(leader)?;
    scenario.shell.retry("saltern --consistent holds")?;
    scenario.test_cluster.cluster.fleet.start_minion(1)?;
    scenario.wait_until_left_out(&deployment)?;
    scenario.automatic_runs_are_left_out()?;
    scenario.the_runs_of_operators_go_on()?;
    scenario.holds_and_freezes_end_separately(&rollout)?;
    scenario.a_rollout_that_succeeds_releases_its_minions()
}

impl HoldScenario {
    fn the_hold_and_the_window_are_shown(&self, rollout: &str) -> anyhow::Result<()> {
        self.check("saltern --consistent holds", 0, &["minion-1", "minion-2", rollout])?;
        let held = format!("held by rollout {rollout}");
        for line in ["minion list", "minion show minion-1"] {
            self.check(&format!("saltern --consistent {line}"), 0, &[&held])?;
        }

        self.shell.retry("saltern window list | grep \"night .* for 1m  *closed until 2\"")?;
        self.check("saltern schedule show apply", 0, &["night, closed until 2"])?;

        let fleet = &self.test_cluster.cluster.fleet;
        let metrics = format!(
            "curl -sS --noproxy '*' --cacert $LAB/master-1/data/ca.pem -H \"Authorization: Bearer \
             $(cat $LAB/master-1/data/api.token)\" https://{}:{}/metrics",
            fleet.masters[0].address,
            fleet.ports().api
        );
        for series in ["saltern_minions_held 2", "saltern_window_open{window=\"night\"} 0"] {
            self.shell.retry(&format!("{metrics} | grep -Fx '{series}'"))?;
        }
        Ok(())
    }

    fn conflicting_requests_are_refused(&self, plan: &str, rollout: &str) -> anyhow::Result<()> {
        let start = format!("! saltern rollout start {plan} --yes --async");
        let remedy = "; wait for that rollout to succeed or, once it has stopped, run `saltern";
        self.check(&start, 0, &["minion-1, minion-2 are held by rollout", remedy])?;

        let empty = "echo '{}' > empty.yaml; ! saltern automation push empty.yaml --yes";
        self.check(empty, 0, &["cannot delete the window night, because", rollout])?;

        let rule = "echo \"{reactor: [{a: {files: 'salt://out.sls', window: w}}], windows: {w: \
                    {when: 'Sunday 2:00am', hours: 1}}}\" > weekly.yaml; ! saltern automation push \
                    weekly.yaml --dry-run";
        self.check(rule, 0, &["rule a would lose events", "or use --force"]).map(drop)
    }

    fn automatic_runs_are_left_out(&self) -> anyhow::Result<()> {
        self.shell.retry("salt '*' cmd.run true")?;
        for schedule in ["nested", "apply"] {
            let jid = self.run_schedule(schedule)?;
            self.wait_until_left_out(&jid)?;
        }
        self.check("saltern schedule history apply", 0, &["a rollout held 2 minions"])?;

        self.run("saltern run minion-1 -t 120 schedule.add own function=state.apply hours=1")?;
        let own = "saltern job list --scheduled -o table | grep -om1 '[0-9]\\{20\\}'";
        self.wait_until_left_out(&self.shell.retry(own)?)?;

        let peer = format!("{SALT_CALL} publish.publish minion-2 state.apply timeout=60");
        self.check(&peer, 0, &[LEFT_OUT])?;

        self.run("! saltern job list --failed -o table | grep '[0-9]\\{20\\}'")?;
        self.run("test ! -e minion-1.out && test ! -e minion-2.out").map(drop)
    }

    fn the_runs_of_operators_go_on(&self) -> anyhow::Result<()> {
        let touch = "state.single file.managed $LAB/by-hand queue=True";
        let notice = "the hold stops only automatic runs, and not this job";
        self.check(&format!("salt minion-1 {touch} && rm by-hand"), 0, &[notice])?;
        let warning = "This minion is held by rollout";
        self.check(&format!("{SALT_CALL} {touch} && rm by-hand"), 0, &[warning])?;

        let jid = self.run_schedule("dry")?;
        self.shell.retry(&format!("saltern job show {jid} -o json | grep 'file_|-'")).map(drop)
    }

    fn holds_and_freezes_end_separately(&self, rollout: &str) -> anyhow::Result<()> {
        self.run(&format!("saltern rollout kill {rollout} --yes"))?;
        self.run("saltern freeze '*' --reason repair && saltern unfreeze minion-2")?;
        self.check("saltern --consistent holds", 0, &["minion-1", "minion-2"])?;

        self.shell.retry(&format!("saltern rollout dismiss {rollout} --yes"))?;
        self.check("saltern --consistent holds", 0, &["No rollout holds a minion"])?;
        self.run("saltern unfreeze minion-1").map(drop)
    }

    fn a_rollout_that_succeeds_releases_its_minions(&self) -> anyhow::Result<()> {
        let plan = self.plan()?;
        let unknown = format!("! saltern rollout start {plan} --window day --yes --async");
        self.check(&unknown, 0, &["no maintenance window is named \"day\"; see `saltern window"])?;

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

    /// Waits until the job `jid` has ended, with a return that says that it was left out.
    fn wait_until_left_out(&self, jid: &str) -> anyhow::Result<()> {
        self.shell.retry(&format!("! saltern --consistent job active | grep {jid}"))?;
        self.shell.retry(&format!("saltern job show {jid} -o json | grep '{LEFT_OUT}'")).map(drop)
    }

    /// Publishes a state tree that writes `content`.
    fn push_states(&self, content: &str) -> anyhow::Result<()> {
        self.run(&format!(
            "mkdir -p salt && echo \"base: {{'*': [out]}}\" > salt/top.sls && echo \
             \"$LAB/{{{{ grains.id }}}}.out: {{file.managed: [contents: {content}]}}\" > \
             salt/out.sls"
        ))?;
        self.shell.retry("saltern files push $LAB/salt").map(drop)
    }

    /// Pushes the window `night`, which opens at the times of `cron`, and schedules that run only
    /// on request.
    fn push_definitions(&self, cron: &str) -> anyhow::Result<()> {
        self.run(&format!(
            "cat > automation.yaml <<END
windows:
  night: {{cron: '{cron}', minutes: 1}}
schedule:
  apply: {{function: state.apply, tgt: '*', cron: '{NEVER}', window: night}}
  dry: {{function: state.apply, kwargs: {{test: true}}, tgt: minion-1, cron: '{NEVER}'}}
  nested:
    {{function: cmd.run, args: ['{SALT_CALL} state.apply'], tgt: minion-1, cron: '{NEVER}'}}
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
            "saltern rollout start {plan} --waves 100% --healthy-for 0s --soak 0s --window night \
             --yes --async"
        ))?;
        self.run("saltern --consistent holds | grep -om1 '[0-9]\\{20\\}'")
    }

    /// Runs the schedule `name` now, and returns the jid of its job.
    fn run_schedule(&self, name: &str) -> anyhow::Result<String> {
        self.run(&format!("saltern schedule run {name} | grep -om1 '[0-9]\\{{20\\}}' | head -1"))
    }

    fn check(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.shell.check_output(&format!("cd $LAB; {line}"), code, parts)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.check(line, 0, &[])
    }
}
