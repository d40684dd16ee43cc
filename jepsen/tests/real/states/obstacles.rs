//! `saltern status` lists everything that keeps a host from running states.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_jepsen::real::RealCluster;
use saltern_jepsen::real::browser::Browser;
use serde_json::Value;

/// The files of the test. Only the pillar of minion-2 has restrictions.
const FILES: [(&str, &str); 8] = [
    ("salt/top.sls", "base: {'*': [idle]}"),
    ("salt/idle.sls", "idle: test.succeed_with_changes"),
    ("salt/apply.sls", "apply: {local.state.apply: [tgt: minion-1]}"),
    ("salt/steps.sls", "wait: {salt.wait_for_event: [name: never, id_list: [a], timeout: 3600]}"),
    ("pillar/top.sls", "base: {minion-2: [quiet]}"),
    ("pillar/quiet.sls", "a: 1"),
    (
        "restricted.sls",
        "minion_blackout: true\ntest: true\n\
         schedule: {own: {function: state.apply, hours: 1, enabled: false}}",
    ),
    (
        "automation.yaml",
        "windows: {night: {cron: '0 0 29 2 *', minutes: 1}}
schedule:
  nightly: {function: state.apply, tgt: minion-1, cron: '0 0 29 2 *', window: night}
  weekly: {function: state.apply, tgt: minion-2, cron: '0 0 29 2 *'}
  ping: {function: test.ping, tgt: '*', cron: '0 0 29 2 *', window: night}
reactor: [{shop/apply: ['salt://apply.sls']}]",
    ),
];

/// A cluster of three masters and two minions. Its methods are the steps of one test, and build on
/// each other.
struct ObstacleScenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_lists_every_obstacle_without_minions_or_a_quorum() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(3, 2).await?;
    let mut scenario = ObstacleScenario { shell: Shell::of(&test_cluster)?, test_cluster };
    scenario.push_files()?;
    let nothing = ["Nothing is frozen.", "No other obstacle was found", "Not checked for 2 min"];
    scenario.check("saltern status '*'", 0, &nothing)?;

    let jids = scenario.create_obstacles()?;
    scenario.every_obstacle_is_listed(&jids)?;
    scenario.a_target_narrows_the_list()?;
    scenario.tokens_see_only_what_they_may_read()?;
    scenario.the_web_ui_lists_obstacles_and_unfreezes_an_environment()?;

    scenario.test_cluster.kill_master(1)?;
    scenario.test_cluster.kill_master(2)?;
    scenario.every_obstacle_is_listed(&jids)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_on_a_staged_revision_is_listed_until_the_promotion() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let scenario = ObstacleScenario { shell: Shell::of(&test_cluster)?, test_cluster };
    scenario.push_files()?;
    scenario.run("saltern files protect")?;
    scenario.run("echo 'new: test.succeed_with_changes' > salt/idle.sls")?;
    scenario.run("saltern files push salt")?;
    let plan = scenario.run("saltern plan '*' -t 120 2>&1 | grep -oPm1 'saltern apply \\K\\S+'")?;
    scenario.run(&format!("saltern apply {} -t 120", plan.trim()))?;

    scenario.shell.retry("saltern status | grep 'minion-1: a newer revision of files/base'")?;
    scenario.run("saltern files promote --yes")?;
    scenario.shell.retry("lacks 'a newer revision' stops '*' --consistent").map(drop)
}

impl ObstacleScenario {
    fn push_files(&self) -> anyhow::Result<()> {
        self.run("mkdir -p salt pillar")?;
        for (name, text) in FILES {
            std::fs::write(self.test_cluster.dir.path().join(name), text)?;
        }
        self.shell.retry("saltern files push $LAB/salt")?;
        self.shell.retry("saltern files push --pillar $LAB/pillar").map(drop)
    }

    /// Creates one obstacle of each kind, and stops the minions. Returns the ids of the rollout,
    /// the orchestration and the batch.
    fn create_obstacles(&mut self) -> anyhow::Result<[String; 3]> {
        self.run("saltern automation push automation.yaml --yes")?;
        self.run("saltern automation pause weekly && saltern automation pause shop/apply")?;

        let plan = self.run("saltern plan '*' -t 120 2>&1 | grep -oPm1 'saltern apply \\K\\S+'")?;
        self.run(&format!("saltern apply {plan} --waves 100% --window night --yes --async"))?;
        let rollout = self.first_id("saltern --consistent rollout list -o table")?;
        self.run(&format!("saltern rollout pause {rollout}"))?;

        self.run("salt-run --async state.orchestrate steps")?;
        let orchestration = self.first_id("saltern --consistent orchestration list -o table")?;
        self.run(&format!("saltern orchestration pause {orchestration}"))?;

        // The wait after the first minion keeps the second one in the queue.
        let batch =
            self.first_id("saltern run --async -b 1 --batch-wait 2m '*' state.apply idle")?;
        self.run(&format!("saltern job pause {batch}"))?;

        self.run("salt minion-1 state.disable highstate && salt minion-1 grains.setval test True")?;
        self.run("salt minion-1 grains.setval minion_blackout True")?;
        self.shell.retry("stops '*' --consistent | grep 'blackout is set in the grains'")?;
        self.run("cp restricted.sls pillar/quiet.sls && saltern files push --pillar pillar")?;

        for minion in &mut self.test_cluster.cluster.fleet.minions {
            minion.process.take().context("it runs")?.kill();
        }

        self.run("saltern freeze minion-1 --reason repair")?;
        self.run("saltern freeze --env base --reason audit")?;
        let admin = self.client_options("master-1/data/api.token");
        self.shell.retry(&format!("stops '*' {admin} --consistent | grep audit"))?;
        Ok([rollout, orchestration, batch])
    }

    fn every_obstacle_is_listed(&self, jids: &[String; 3]) -> anyhow::Result<()> {
        let [rollout, orchestration, batch] = jids;

        // On a busy machine, the first rendering can exceed the time limit.
        let listed = self.shell.retry(&format!(
            "stops '*' {} > $LAB/listed && lacks 'within its limits' cat $LAB/listed && cat \
             $LAB/listed",
            self.client_options("master-1/data/api.token")
        ))?;
        for part in [
            "minion-1 is frozen by",
            "files/base is frozen against new revisions",
            "minion-1: minion_blackout is set in the grains",
            "minion-2: minion_blackout is set in the pillar",
            "salt -L minion-1 state.enable highstate",
            "minion-1: `test: true` is set in the grains",
            "minion-2: `test: true` is set in the pillar",
            "the scheduled runs of own",
            "minion-1: window night is closed",
            "the runs of schedule nightly",
            "minion-2: schedule weekly is paused by",
            "possibly any minion: rule shop/apply is paused by",
            "minion-1, minion-2: window night is closed",
            &format!("saltern rollout resume {rollout}"),
            &format!("saltern orchestration resume {orchestration}"),
            &format!("kill {batch}`; `saltern job resume {batch}` would apply a revision that"),
            "`test` and `shadow` in the minion's configuration",
        ] {
            ensure!(listed.contains(part), "{part} is missing from:\n{listed}");
        }
        ensure!(!listed.contains("schedule ping") && !listed.contains("No other"), "{listed}");
        Ok(())
    }

    fn a_target_narrows_the_list(&self) -> anyhow::Result<()> {
        let listed = self.check("stops minion-2", 0, &["weekly", "shop/apply"])?;
        ensure!(!listed.contains("minion-1") && !listed.contains("nightly"), "{listed}");

        // The minion is offline, which needs attention.
        let status = self.shell.retry("saltern status minion-1 -o json; test $? = 1")?;
        let report = serde_json::from_str::<Value>(&status)?["obstacles"].take();
        ensure!(report["obstacles"][0]["kind"] == "blackout", "{report}");
        ensure!(report["obstacles"][0]["minions"][0] == "minion-1", "{report}");

        self.check("saltern status -L minion-1,minion-9", 2, &["the target lists minion-9"])?;
        self.check("saltern status 'db-*'", 2, &["No minions matched"]).map(drop)
    }

    fn tokens_see_only_what_they_may_read(&self) -> anyhow::Result<()> {
        self.run("umask 077; saltern token create viewer --role viewer > viewer")?;
        let forbidden = "2 minions (minion-1, minion-2): the pillar, because you may not read it";
        let line = format!("stops '*' {} --consistent", self.client_options("viewer"));
        let listed = self.check(&line, 0, &[forbidden, "is set in the grains", "weekly"])?;
        ensure!(!listed.contains("is set in the pillar"), "{listed}");

        self.run(
            "umask 077; saltern token create ci --role operator --function state.apply --target \
             minion-2 > ci",
        )?;
        let line = format!("stops '*' {} --consistent", self.client_options("ci"));
        let listed = self.check(&line, 0, &["1 minion (minion-2): schedules, rules"])?;
        for hidden in ["minion-1", "weekly", "is set in the"] {
            ensure!(!listed.contains(hidden), "{listed}");
        }
        Ok(())
    }

    fn the_web_ui_lists_obstacles_and_unfreezes_an_environment(&self) -> anyhow::Result<()> {
        let mut browser = Browser::start()?;
        browser.open(&format!("{}/ui/", self.address()))?;
        browser.sign_in(&self.run("cat master-1/data/api.token")?)?;

        browser.open(&format!("{}/ui/freezes?target=minion-1", self.address()))?;
        browser.wait_for("minion_blackout is set in the grains")?;
        browser.evaluate("document.querySelector('a[href*=\"environment/lift\"]').click()")?;
        browser.wait_for("Unfreeze files/base?")?;
        browser.tab_to("#do")?;
        browser.press("Enter")?;
        self.shell.retry("lacks audit stops '*' --consistent")?;

        let admin = self.client_options("master-1/data/api.token");
        self.run(&format!("saltern {admin} freeze --env base --reason audit")).map(drop)
    }

    /// Repeats `line` until it prints the id of a job, and returns the first one.
    fn first_id(&self, line: &str) -> anyhow::Result<String> {
        let ids = self.shell.retry(&format!("{line} | grep -o '[0-9]\\{{20\\}}'"))?;
        Ok(ids.lines().next().context("an id")?.to_owned())
    }

    /// Returns the options that select only the first master, and the token in the file `token`.
    fn client_options(&self, token: &str) -> String {
        let ca = &self.test_cluster.cluster.ca_fingerprint;
        let server = self.address();
        format!("--server {server} --ca-fingerprint {ca} --token-file $LAB/{token}")
    }

    /// Returns the URL of the first master's API.
    fn address(&self) -> String {
        let fleet = &self.test_cluster.cluster.fleet;
        format!("https://{}:{}", fleet.masters[0].address, fleet.ports().api)
    }

    fn check(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.shell.check_output(&format!("cd $LAB; {line}"), code, parts)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.check(line, 0, &[])
    }
}
