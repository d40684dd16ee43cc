//! `saltern freeze` and `saltern plan --at` on a real cluster that loses its leader.

use crate::support::shell::Shell;
use anyhow::Context;
use saltern_jepsen::real::RealCluster;
use saltern_jepsen::real::browser::Browser;

/// The end of the refusal that a run on a frozen minion gets.
const REFUSAL: &str = "until further notice (disk swap); when that work is done, run `saltern \
                       unfreeze minion-";

/// The command that runs a function on minion-1 through its masters.
const SALT_CALL: &str = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call";

/// A cluster of three masters and two minions. Its methods are the steps of one test, and build on
/// each other. The highstate writes the file `<minion id>.out`.
struct FreezeScenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_minion_applies_no_states_until_it_is_unfrozen() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(3, 2).await?;
    let mut scenario = FreezeScenario { shell: Shell::of(&test_cluster)?, test_cluster };
    scenario.push("one")?;
    let plan = scenario.plan("minion-1")?;
    let queued = scenario.freeze_with_a_job_queued_for_an_offline_minion()?;
    scenario.the_freeze_is_shown()?;
    scenario.tokens_need_permission()?;
    scenario.the_web_ui_freezes_and_unfreezes()?;

    let leader = scenario.test_cluster.leader(0).await?;
    scenario.test_cluster.kill_master(leader)?;
    scenario.every_kind_of_run_is_refused(&plan, &queued)?;
    scenario.a_freeze_ends_without_running_anything(&plan)?;
    scenario.a_plan_at_an_earlier_revision_can_be_applied()?;
    scenario.a_committed_job_runs_without_a_quorum((leader + 1) % 3)
}

impl FreezeScenario {
    /// Stops minion-2, queues a deployment for it, and freezes both minions. Returns the jid.
    fn freeze_with_a_job_queued_for_an_offline_minion(&mut self) -> anyhow::Result<String> {
        let minion = &mut self.test_cluster.cluster.fleet.minions[1];
        minion.process.take().context("it runs")?.kill();
        let jid = self.shell.start_job("minion-2 state.deploy")?;

        let unknown = "the target lists minion-9, which you cannot access or which is not";
        self.check("saltern freeze -L minion-1,minion-9 --reason typo", 2, &[unknown])?;
        self.check("saltern freeze 'db-*' --reason typo", 2, &["No minions matched"])?;

        // Unfreezing points out the job that is still waiting.
        self.run("saltern freeze '*' --reason trial")?;
        self.check("saltern unfreeze '*'", 0, &["States may run on minion-1, minion-2", &jid])?;

        let frozen = "minion-1, minion-2 are frozen by";
        self.check("saltern freeze '*' --reason 'disk swap'", 0, &[frozen])?;
        Ok(jid)
    }

    fn the_freeze_is_shown(&self) -> anyhow::Result<()> {
        for line in [
            "stops '*' --consistent",
            "saltern --consistent minion list",
            "saltern --consistent minion show minion-2",
            "saltern run minion-1 -t 120 cmd.run true",
            "salt minion-1 state.apply test=True",
            "saltern plan minion-1",
            "saltern plan --drift minion-1",
            "saltern doctor --no-local -o json || true",
            &format!("{SALT_CALL} state.apply test=True"),
        ] {
            self.check(line, 0, &["until further notice (disk swap)"])?;
        }

        self.check("saltern audit -o json", 0, &["minion.freeze", "minion.unfreeze"])?;
        self.check("salt minion-1 state.pause || true", 0, &["use `saltern freeze`"])?;
        let metrics = format!(
            "curl -sS --noproxy '*' --cacert $LAB/master-1/data/ca.pem -H \"Authorization: Bearer \
             $(cat $LAB/master-1/data/api.token)\" {}/metrics | grep -x 'saltern_minions_frozen 2'",
            self.address()
        );
        self.shell.retry(&metrics).map(drop)
    }

    fn tokens_need_permission(&self) -> anyhow::Result<()> {
        let as_token = |name: &str, function: &str| {
            self.run(&format!(
                "umask 077; saltern token create {name} --role operator --function '{function}' \
                 --target minion-1 > {name}"
            ))?;
            let ca = &self.test_cluster.cluster.ca_fingerprint;
            let server = self.address();
            anyhow::Ok(format!(
                "saltern --server {server} --ca-fingerprint {ca} --token-file {name}"
            ))
        };

        let ci = as_token("ci", "state.apply")?;
        let refusal = "you are not allowed to freeze or unfreeze minions";
        self.check(&format!("{ci} unfreeze minion-1 --force"), 77, &[refusal])?;

        // This token may manage its own freeze of its own minion, and sees no other minion.
        let pager = as_token("pager", "state.disable")?;
        self.check(&format!("{pager} freeze '*' --reason mine"), 77, &["minion-2"])?;
        self.check(&format!("{pager} freeze minion-1 --reason mine"), 0, &["frozen by pager"])?;
        self.check(&format!("{pager} unfreeze minion-1 --force"), 77, &["state.enable"])?;
        self.check(&format!("{pager} unfreeze minion-1"), 1, &["(disk swap)"])?;
        let status = format!("{pager} status '*' || test $? = 1");
        let seen = self.check(&status, 0, &["minion-1 is frozen"])?;
        anyhow::ensure!(!seen.contains("minion-2"), "{seen}");
        Ok(())
    }

    fn the_web_ui_freezes_and_unfreezes(&self) -> anyhow::Result<()> {
        let mut browser = Browser::start()?;
        browser.open(&format!("{}/ui/", self.address()))?;
        browser.sign_in(&self.run("cat master-1/data/api.token")?)?;

        let page = format!("{}/ui/freezes?target=minion-1", self.address());
        browser.open(&page)?;
        browser.wait_for("disk swap")?;
        browser.tab_to("#reason")?;
        browser.type_in("from the browser")?;
        browser.press("Enter")?;
        browser.wait_for("2 freezes")?;

        browser.open(&page)?;
        browser.tab_to("#unfreeze-target")?;
        browser.press("Enter")?;
        browser.wait_for("1 freeze")?;

        browser.open(&page)?;
        browser.evaluate("document.querySelector('#duration').options[0].value = 'soon'")?;
        browser.tab_to("#reason")?;
        browser.type_in("invalid")?;
        browser.press("Enter")?;
        browser.wait_for("in the form; reload the page")
    }

    /// Checks the runs on minion-1, and the job `queued` on minion-2, which was offline until now.
    fn every_kind_of_run_is_refused(&mut self, plan: &str, queued: &str) -> anyhow::Result<()> {
        self.shell.retry("stops '*' --consistent")?;
        self.shell.retry("salt minion-1 cmd.run true")?;
        for line in [
            "salt minion-1 state.apply",
            "salt minion-1 state.apply test=False concurrent=True",
            "salt minion-1 state.single file.managed $LAB/minion-1.out",
            "saltern run minion-1 -b 1 -t 120 state.highstate",
            "saltern apply minion-1 --queue 90d --yes",
            &format!("saltern apply {plan}"),
            &format!("{SALT_CALL} state.apply"),
        ] {
            self.check(line, 1, &[REFUSAL])?;
        }

        self.test_cluster.cluster.fleet.start_minion(1)?;
        self.shell.retry(&format!("saltern job show {queued} | grep 'Refused: no state was'"))?;
        self.run("test ! -e minion-1.out && test ! -e minion-2.out").map(drop)
    }

    /// Lets the freeze expire. The refused `plan` can then still be applied.
    fn a_freeze_ends_without_running_anything(&self, plan: &str) -> anyhow::Result<()> {
        self.run("saltern freeze '*' --reason 'almost done' --for 1s")?;
        self.shell.retry("stops '*' --consistent | grep 'Nothing is frozen'")?;
        self.run(&format!("saltern apply {plan}"))?;
        self.run("grep -x one minion-1.out && test ! -e minion-2.out").map(drop)
    }

    fn a_plan_at_an_earlier_revision_can_be_applied(&self) -> anyhow::Result<()> {
        let id = self.run("saltern files log | awk 'NR == 2 { print $1 }'")?;
        let number = self.run(r#"saltern files log -o ndjson | grep -oPm1 '"version":\K\d+'"#)?;
        self.push("two")?;
        self.run("salt minion-1 state.apply && grep -x two minion-1.out")?;

        let rule = format!("the plan uses files/base at the selected revision {id}; the pillar");
        self.check(&format!("saltern plan minion-1 --at {number}"), 0, &["+one", &rule])?;
        let plan = self.plan(&format!("minion-1 --at {id}"))?;
        self.run(&format!("saltern apply {plan} && grep -x one minion-1.out"))?;

        self.check("saltern plan minion-1 --at 0000000", 2, &["has no revision \"0000000\""])?;
        let positional = format!("saltern run minion-1 state.plan out '' base at={id}");
        self.check(&positional, 64, &["has too many positional arguments; pass at= and"])?;
        let local = format!("{SALT_CALL} state.plan at={id} || true");
        self.check(&local, 0, &["argument at works only in a job"]).map(drop)
    }

    /// Queues a job behind a run in progress, and kills the master `second` before the job starts.
    fn a_committed_job_runs_without_a_quorum(&mut self, second: usize) -> anyhow::Result<()> {
        self.push("three")?;
        let wait = "touch $LAB/busy; until test -e $LAB/go; do sleep 0.1; done";
        self.shell.start_job(&format!("minion-1 state.single cmd.run \"{wait}\""))?;
        self.shell.retry("test -e $LAB/busy")?;
        let jid = self.shell.start_job("minion-1 state.apply queue=True")?;
        self.shell.retry(&format!("saltern job show {jid} -o json | grep ': *\"accepted\"'"))?;

        self.test_cluster.kill_master(second)?;
        self.run("touch go")?;
        self.shell.retry("grep -x three $LAB/minion-1.out").map(drop)
    }

    /// Publishes a state tree that writes `content`, which is also the revision's subject.
    fn push(&self, content: &str) -> anyhow::Result<()> {
        self.run(&format!(
            "mkdir -p salt && echo \"base: {{'*': [out]}}\" > salt/top.sls && echo \
             \"$LAB/{{{{ grains.id }}}}.out: {{file.managed: [contents: {content}]}}\" > \
             salt/out.sls"
        ))?;
        self.shell.retry(&format!("saltern files push $LAB/salt -m {content}")).map(drop)
    }

    /// Makes a plan with these command-line `arguments`, and returns its id.
    fn plan(&self, arguments: &str) -> anyhow::Result<String> {
        self.run(&format!("saltern plan {arguments} 2>&1 | grep -oP 'saltern apply \\K.*'"))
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
