//! Plans, drift and rollouts in a fleet of the native minion `minion-1` and the stock minion `web`.

use crate::fleet::{StockFleet, TIMEOUT};
use crate::reports::wait_for_masters;
use crate::restore::restore;
use anyhow::{Context, ensure};
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::stock::{Daemon, Release};
use saltern_wait::Wait;
use saltern_wire::Value;
use serde_json::json;

/// The states. They write the versions of the tree and of the pillar into `version` in the minion's
/// directory, and log each change. There, the file `gate` holds them up, and `sick-VERSION` fails
/// them.
const STATES: &str = "\
version:
  file.managed:
    - name: LAB/{{ grains.id }}/version
    - contents: VERSION {{ pillar.version }}
restart:
  cmd.run:
    - name: echo VERSION >> runs; while [ -e gate ]; do sleep 0.2; done; test ! -e sick-VERSION
    - cwd: LAB/{{ grains.id }}
    - onchanges: [file: version]
";

/// A state that is the same on both minions, and whose diff has a secret.
const SHARED: &str = "LAB/shared: {file.managed: [contents: 'is {{ pillar.password }}']}";

/// States that fetch a file only after the file `gate` has let them go on.
const LATE: &str = "\
wait:
  cmd.run:
    - name: touch waiting; while [ -e gate ]; do sleep 0.2; done
    - cwd: LAB/{{ grains.id }}
LAB/{{ grains.id }}/late:
  file.managed:
    - source: salt://late.txt
";

/// The drift schedule of the documentation, at a shorter interval.
const DRIFT_SCHEDULE: &str = "\
schedule:
  drift:
    function: state.plan
    kwargs: {leftovers: true}
    tgt: '*'
    batch: 20%
    seconds: 10
    allow:
      functions: [state.plan]
";

struct MixedFleet {
    stock: Daemon,
    fleet: StockFleet,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mixed_fleet_is_planned_applied_and_checked_for_drift() -> anyhow::Result<()> {
    check_plans(Release::V3008).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mixed_fleet_is_rolled_out_and_back() -> anyhow::Result<()> {
    check_rollouts(Release::V3008).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stock_minion_does_not_keep_a_staged_pillar() -> anyhow::Result<()> {
    check_staged_pillar(Release::V3008).await
}

/// Checks plans and drift with a minion of `release`.
pub async fn check_plans(release: Release) -> anyhow::Result<()> {
    let mut mixed = MixedFleet::start(1, release).await?;
    mixed.equal_changes_are_grouped_and_masked()?;
    mixed.a_plan_is_applied_once_at_its_revisions()?;
    mixed.a_host_without_planned_changes_is_left_alone()?;
    mixed.the_minions_own_run_does_not_get_the_files_of_a_plan()?;
    mixed.a_minion_in_test_mode_has_not_applied_the_plan()?;
    mixed.a_schedule_finds_drift()
}

/// Checks rollouts with a minion of `release`.
pub async fn check_rollouts(release: Release) -> anyhow::Result<()> {
    let mut mixed = MixedFleet::start(3, release).await?;
    mixed.what_cannot_be_rolled_out_is_refused()?;

    // The leader dies while the stock minion applies the plan.
    mixed.push("one")?;
    let plan = mixed.plan("", 0)?;
    mixed.check(
        &format!("! saltern apply {plan} --waves --yes --healthy-for 5s"),
        0,
        &["--soak"],
    )?;
    let start = format!("touch web/gate; saltern apply {plan} --waves --yes --async -o json");
    let view: Value = serde_json::from_str(&mixed.run(&start)?)?;
    let id = view["id"].as_str().context("the rollout has no id")?;
    mixed.fleet.shell.retry("grep one $LAB/web/runs")?;
    let leader = mixed.fleet.real.leader(0).await?;
    mixed.fleet.real.kill_master(leader)?;
    mixed.run(&format!("rm web/gate; timeout 400 saltern rollout follow {id}"))?;
    mixed.expect_version("one")?;

    mixed.a_run_keeps_its_files_when_its_rollout_is_killed()?;

    // A failure on the stock minion takes both minions back to the states and the pillar of `one`.
    mixed.push("two")?;
    let plan = mixed.plan("", 0)?;
    let start = format!("touch web/sick-two; timeout 400 saltern apply {plan} --waves --yes");
    mixed.check(&start, 1, &["weaker guarantees: web;"])?;
    mixed.check("saltern rollout list -o json", 0, &["\"rolled_back\""])?;
    assert_eq!(mixed.run("xargs < web/runs")?, "one two one");
    mixed.expect_version("one")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refresh_waits_only_for_the_pillar_that_the_minion_uses() -> anyhow::Result<()> {
    let mut mixed = MixedFleet::start(1, Release::V3008).await?;
    mixed.stock.configure(json!({"pillarenv": "base"}))?;
    mixed.stock.start()?;
    mixed.fleet.shell.retry("salt web test.ping")?;
    mixed.run("saltern files protect --pillar")?;
    mixed.refresh_during_staged_run("one")?;

    // Both environments need the secret `db`, but only the unused one needs `missing`.
    mixed.run("mkdir unused")?;
    mixed.write("unused/top.sls", "dev: {'*': [broken]}")?;
    mixed.write("unused/broken.sls", "key: {{ secret('missing') }}")?;
    mixed.run("saltern files push --pillar --env dev unused")?;
    mixed.run("saltern secret give db --minion minion-1; rm web/gate")?;
    mixed.wait_until_refresh_is_held_back()?;
    mixed.expect_kept_pillar("one")?;

    mixed.run("saltern secret give db --minion minion-1 --minion web")?;
    Wait::here().within(TIMEOUT).blocking_until_ok(|| mixed.expect_kept_pillar("zero"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refresh_waits_for_the_end_of_a_restores_freeze() -> anyhow::Result<()> {
    let mut mixed = MixedFleet::start(1, Release::V3008).await?;
    mixed.run("saltern files protect --pillar")?;
    mixed.refresh_during_staged_run("one")?;
    mixed.run("saltern backup save backup.archive")?;

    restore(&mut mixed.fleet).await?;
    mixed.run("rm web/gate")?;
    mixed.wait_until_refresh_is_held_back()?;
    mixed.expect_kept_pillar("one")?;

    mixed.run("saltern unfreeze --restore")?;
    Wait::here().within(TIMEOUT).blocking_until_ok(|| mixed.expect_kept_pillar("zero"))
}

/// Checks that a minion of `release` returns to the current pillar after a job with a staged one.
pub async fn check_staged_pillar(release: Release) -> anyhow::Result<()> {
    let mut mixed = MixedFleet::start(1, release).await?;
    mixed.run("saltern files protect --pillar")?;

    mixed.refresh_during_staged_run("one")?;
    mixed.run("rm web/gate")?;
    Wait::here().within(TIMEOUT).blocking_until_ok(|| mixed.expect_kept_pillar("zero"))?;

    // The run ends while its master is down.
    mixed.refresh_during_staged_run("two")?;
    mixed.fleet.real.kill_master(0)?;
    mixed.run("rm web/gate")?;
    mixed.fleet.real.start_master(0)?;
    Wait::here().within(TIMEOUT).blocking_until_ok(|| mixed.expect_kept_pillar("zero"))
}

impl MixedFleet {
    async fn start(masters: usize, release: Release) -> anyhow::Result<Self> {
        let options = RealClusterOptions { masters, minions: 1, ..RealClusterOptions::default() };
        let mut fleet = StockFleet::start_with(options).await?;
        let stock = fleet.add_minion("web", release, json!({})).await?;
        wait_for_masters(&fleet, "web", masters).await?;

        let mixed = Self { stock, fleet };
        mixed.run("mkdir tree pillar; echo was > shared")?;
        mixed.run("echo correct-horse | saltern secret set db --minion web --minion minion-1")?;
        mixed.write("tree/top.sls", "base: {'*': [app]}")?;
        mixed.write("pillar/top.sls", "base: {'*': [app]}")?;
        mixed.write("tree/app.test.yaml", "render: {has: [version]}")?;
        mixed.write("tree/shared.sls", SHARED)?;
        mixed.write("tree/shared.test.yaml", "check: [cmd.run: 'true']")?;
        mixed.write("tree/broken.sls", "LAB/shared: {file.managed: [source: 'salt://missing']}")?;
        mixed.push("zero")?;
        Ok(mixed)
    }

    /// Also shows that the permission for `state.apply` is enough for a plan.
    fn equal_changes_are_grouped_and_masked(&self) -> anyhow::Result<()> {
        let token = self
            .run("saltern token create ci --role operator --function state.apply --target '*'")?;
        let parts = ["on minion-1, web\n", "+is (secret)", "weaker guarantees: web;"];
        self.check(&format!("SALTERN_TOKEN={token} saltern plan '*' shared -t 120"), 0, &parts)?;

        self.check("salt web state.plan shared test=False", 1, &["has no argument test"])?;
        assert_eq!(self.run("cat shared")?, "was");
        Ok(())
    }

    fn a_plan_is_applied_once_at_its_revisions(&self) -> anyhow::Result<()> {
        let older = self.plan("", 0)?;
        self.push("one")?;
        self.run("saltern freeze web --reason disk")?;
        let apply = format!("saltern apply {} -t 120", self.plan("", 0)?);
        self.check(&format!("{apply} web"), 1, &["this minion is frozen"])?;

        self.push("two")?;
        self.check(&format!("saltern unfreeze web; {apply}"), 0, &["2 with changes"])?;
        self.check(&apply, 0, &["2 applied before"])?;
        self.check(&format!("saltern apply {older} web -t 120"), 1, &["an older revision"])?;
        self.expect_version("one")?;

        self.run("saltern run '*' state.apply -t 120")?;
        for minion in ["minion-1", "web"] {
            self.check(&format!("{apply} {minion}"), 1, &["but other revisions"])?;
        }
        self.expect_version("two")?;

        // The later checks begin with `one` on both minions.
        self.push("one")?;
        self.run("saltern run '*' state.apply -t 120")?;

        let failed = self.plan("missing", 1)?;
        self.check(&format!("saltern apply {failed} web -t 120"), 1, &["the plan has no states"])
    }

    fn a_host_without_planned_changes_is_left_alone(&self) -> anyhow::Result<()> {
        self.push("one")?;
        let plan = self.plan("", 0)?;
        self.run("echo edited > web/version")?;

        self.check(&format!("saltern apply {plan} -t 120"), 0, &["2 unchanged"])?;
        self.check(
            "saltern plan --drift '*' -t 120",
            1,
            &["intended or drift: file.managed", "-edited"],
        )
    }

    fn the_minions_own_run_does_not_get_the_files_of_a_plan(&self) -> anyhow::Result<()> {
        self.push("own")?;
        self.run("touch web/gate")?;
        let mut own_run = self.stock.command("salt-call").arg("state.apply").spawn()?;
        self.fleet.shell.retry("grep own $LAB/web/runs")?;

        let earlier = "$(saltern files log | awk 'END { print $1 }')";
        let plan = format!("saltern plan web -t 120 --at {earlier}");
        self.check(&plan, 1, &["is running states of its own"])?;
        self.run("rm web/gate")?;
        ensure!(own_run.wait()?.success(), "the minion's own run has failed");
        Ok(())
    }

    fn a_minion_in_test_mode_has_not_applied_the_plan(&mut self) -> anyhow::Result<()> {
        self.stock.configure(json!({"test": true}))?;
        self.stock.start()?;
        self.fleet.shell.retry("salt web test.ping")?;

        self.push("one")?;
        self.check(&format!("saltern apply {} -t 120", self.plan("", 0)?), 1, &["only a dry run"])?;
        assert_eq!(self.run("cat web/version")?, "own own");
        Ok(())
    }

    fn a_schedule_finds_drift(&self) -> anyhow::Result<()> {
        self.write("automation.yaml", DRIFT_SCHEDULE)?;
        self.run("saltern automation push automation.yaml --yes")?;

        let jid = self.fleet.shell.retry(
            "saltern job list --function state.plan --outcome succeeded -o ndjson | grep drift \
             | grep -oE '[0-9]{20}' | grep -m1 .",
        )?;
        self.check(&format!("saltern plan --show {jid}"), 0, &["intended or drift", "1 unchanged"])
    }

    fn what_cannot_be_rolled_out_is_refused(&self) -> anyhow::Result<()> {
        for (sls, code, reason) in [
            ("shared", 0, "cannot run the health checks in shared.test.yaml: web"),
            ("broken", 1, "cannot succeed on minion-1, web"),
        ] {
            let start = format!("! saltern apply {} --waves --dry-run", self.plan(sls, code)?);
            self.check(&start, 0, &[reason])?;
        }
        Ok(())
    }

    fn a_run_keeps_its_files_when_its_rollout_is_killed(&self) -> anyhow::Result<()> {
        self.write("tree/late.sls", LATE)?;
        self.write("tree/late.txt", "planned")?;
        self.push("one")?;
        let plan = self.plan("late", 0)?;
        self.write("tree/late.txt", "unreviewed")?;
        self.push("one")?;

        let start = format!("touch web/gate; saltern apply {plan} --waves --yes --async -o json");
        let view: Value = serde_json::from_str(&self.run(&start)?)?;
        let id = view["id"].as_str().context("the rollout has no id")?;
        self.fleet.shell.retry("ls $LAB/web/waiting")?;
        self.run(&format!("saltern rollout kill {id} && rm web/gate"))?;

        self.fleet.shell.retry("grep . $LAB/web/late")?;
        assert_eq!(self.run("cat web/late")?, "planned");
        self.run(&format!("saltern unfreeze --rollout {id} --yes")).map(drop)
    }

    /// Stages the pillar of `version`, and applies it to the stock minion up to the gate. The
    /// minion then refreshes its pillar by itself, until it has the staged one.
    fn refresh_during_staged_run(&self, version: &str) -> anyhow::Result<()> {
        self.push(version)?;

        // The plan has a staged pillar too. The refresh that follows it must not come later, where
        // it would pass for the one that follows the run.
        let refreshes = || self.stock.log().matches("command saltutil.refresh_pillar").count();
        let earlier_refreshes = refreshes();
        let plan = self.plan("", 0)?;
        Wait::here().within(TIMEOUT).blocking_until_ok(|| {
            ensure!(refreshes() > earlier_refreshes, "no refresh has followed the plan");
            Ok(())
        })?;

        self.run(&format!("touch web/gate; saltern apply {plan} web -t 120 > apply.log 2>&1 &"))?;
        self.fleet.shell.retry(&format!("grep {version} $LAB/web/runs"))?;

        Wait::here().within(TIMEOUT).blocking_until_ok(|| {
            let output = self.stock.command("salt-call").arg("saltutil.refresh_grains").output()?;
            ensure!(output.status.success(), "{output:?}");
            self.expect_kept_pillar(version)
        })
    }

    fn wait_until_refresh_is_held_back(&self) -> anyhow::Result<()> {
        let master = self.fleet.real.cluster.fleet.masters[0].process.as_ref();
        let master = master.context("the master is not running")?;
        Wait::here().within(TIMEOUT).blocking_until_ok(|| {
            ensure!(master.read_log().contains("holding back the refresh"), "nothing is held back");
            Ok(())
        })
    }

    /// Fails unless the pillar in the stock minion's memory is that of `version`.
    fn expect_kept_pillar(&self, version: &str) -> anyhow::Result<()> {
        let line = "salt web cmd.run 'echo kept-{{ pillar.version }}' template=jinja";
        self.check(line, 0, &[&format!("kept-{version}")])
    }

    /// Publishes the states and the pillar of `version`.
    fn push(&self, version: &str) -> anyhow::Result<()> {
        self.write("tree/app.sls", &STATES.replace("VERSION", version))?;
        let pillar = "version: VERSION\npassword: {{ secret('db') }}";
        self.write("pillar/app.sls", &pillar.replace("VERSION", version))?;
        let push = "saltern files push $LAB/tree && saltern files push --pillar $LAB/pillar";
        self.fleet.shell.retry(push).map(drop)
    }

    /// Plans `sls` on both minions, checks the exit `code`, and returns the plan's id.
    fn plan(&self, sls: &str, code: i32) -> anyhow::Result<String> {
        let line = format!("saltern plan '*' {sls} -t 120 -o json");
        let report: Value =
            serde_json::from_str(&self.fleet.shell.check_output(&line, code, &[])?)?;
        ensure!(code != 0 || report["stock"] == json!(["web"]), "{report}");
        report["plan"].as_str().map(str::to_owned).context("the report has no plan")
    }

    fn expect_version(&self, version: &str) -> anyhow::Result<()> {
        assert_eq!(self.run("cat minion-1/version web/version | xargs")?, [version; 4].join(" "));
        Ok(())
    }

    fn write(&self, path: &str, text: &str) -> anyhow::Result<()> {
        let lab = self.fleet.dir();
        Ok(std::fs::write(lab.join(path), text.replace("LAB", &lab.display().to_string()))?)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.fleet.shell.run(&format!("cd $LAB; {line}"))
    }

    fn check(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<()> {
        self.fleet.shell.check_output(&format!("cd $LAB; {line}"), code, parts).map(drop)
    }
}
