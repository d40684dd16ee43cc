//! `saltern rollout` on a real cluster: waves, approval, health checks, the soak time, the check of
//! a URL, rolling back, and minions that are frozen or offline.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_jepsen::real::RealCluster;
use saltern_jepsen::real::browser::Browser;
use saltern_wait::Wait;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};

/// The state, which writes its version into the minion's directory and logs each change.
const SLS: &str = "\
version:
  file.managed:
    - name: LAB/{{ grains.id }}/version
    - contents: VERSION
log:
  cmd.run:
    - name: echo VERSION {{ grains.id }} >> LAB/applied
    - onchanges: [file: version]
";

/// The state's health check. The file `sick-VERSION` in a minion's directory makes it fail, and the
/// file `doomed-VERSION` makes it fail from its second run on.
const HEALTH_CHECKS: &str = "\
check:
  - cmd.run: >-
      cd $SALTERN_FLEET_DIR && test ! -e sick-VERSION
      && { test ! -e doomed-VERSION || touch sick-VERSION; }
";

/// A cluster of three masters and four minions. Each method rolls out one more version.
struct RolloutScenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollout_waits_for_its_operators_and_survives_its_leader() -> anyhow::Result<()> {
    let mut scenario = RolloutScenario::start().await?;
    let plan = scenario.plan("two")?;
    scenario.nothing_starts_without_confirmation(&plan)?;

    let id = scenario.start_rollout(&plan, "--waves 1,2,100% --approve")?;
    scenario.the_wait_for_approval_is_shown(&id)?;
    scenario.tokens_need_permission(&id)?;

    let leader = scenario.test_cluster.leader(0).await?;
    scenario.test_cluster.kill_master(leader)?;
    scenario.the_web_ui_approves_the_second_wave(&id)?;
    scenario.the_last_wave_waits_while_the_rollout_is_paused(&id)?;

    let survivor = (leader + 1) % 3;
    scenario.wait_for_skipped_metric(survivor, 0.0)?;
    scenario.frozen_and_offline_minions_are_skipped_and_named()?;
    scenario.wait_for_skipped_metric(survivor, 2.0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_check_stops_a_rollout_whenever_it_is_found() -> anyhow::Result<()> {
    let scenario = RolloutScenario::start().await?;
    scenario.a_late_failure_rolls_the_changed_minions_back()?;
    scenario.checks_must_keep_passing()?;
    scenario.a_failing_url_stops_the_next_wave()?;
    scenario.the_next_wave_waits_for_the_soak_time()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_canary_stops_a_rollout_whatever_its_budget_and_concurrency() -> anyhow::Result<()>
{
    let scenario = RolloutScenario::start().await?;
    scenario.a_failed_canary_keeps_the_change_from_the_others()?;
    scenario.the_concurrency_may_exceed_the_budget()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_shows_its_problems_and_a_rollout_refuses_a_faulty_state() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let scenario = RolloutScenario { shell: Shell::of(&test_cluster)?, test_cluster };
    let warning = "app.sls:1: file.managed has no argument 'mod'";

    for state in [
        "file.managed: [name: $LAB/never, source: salt://gone]",
        "test.nop: [require: [test: nosuch]]",
        "cmd.run: [name: touch $LAB/never, provider: other]",
    ] {
        let good = "$LAB/{{ grains.id }}/good: {file.managed: [contents: a, mod: 600]}";
        scenario
            .run(&format!("mkdir -p salt; echo \"{good}\nbad: {{{state}}}\" > salt/app.sls"))?;
        scenario.shell.retry("saltern files push $LAB/salt")?;

        let plan = "saltern plan '*' app -t 120";
        scenario.check(&format!("{plan} strict=True"), 1, &["no state ran:", warning])?;
        let output = scenario.check(&format!("{plan} 2>&1"), 1, &[" and 1 more)"])?;
        ensure!(output.matches(warning).count() == 1, "{output}");

        let id = output.split_whitespace().next_back().context("no plan id")?;
        let refusal = "cannot succeed on minion-1, minion-2: 'bad' (app.sls:2)";
        scenario.check(&format!("saltern apply {id} --waves --yes"), 64, &[refusal])?;

        scenario.check(&format!("saltern apply {id} -t 120"), 1, &[warning])?;
        scenario.check("saltern plan --drift '*' app -t 120 -o json 2>/dev/null", 1, &[warning])?;
        scenario.run("rm minion-1/good minion-2/good && test ! -e never")?;
    }

    // A warning may quote any rendered text.
    scenario.run("printf Zebra7word | saltern secret set word --minion 'minion-*'")?;
    scenario.run("echo \"/: {file.exists: [{{ secret('word') }}: 1]}\" > salt/app.sls")?;
    scenario.shell.retry("saltern files push $LAB/salt")?;
    let output = scenario.check("saltern plan '*' app -t 120 2>&1", 0, &["has no argument"])?;
    ensure!(!output.contains("Zebra7word"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_rolls_out_states_once_although_its_leaders_are_killed() -> anyhow::Result<()> {
    let mut scenario = RolloutScenario::start().await?;
    scenario.publish("two")?;
    scenario.run("saltern freeze minion-4 --automatic --reason repair --yes")?;

    // An interval has its first occurrence at once.
    scenario.run(
        "echo \"schedule: {nightly: {function: rollout.run, hours: 24, kwargs: {tgt: '*', waves: \
         '1,100%', approve: true}}}\" > automation.yaml; saltern automation push automation.yaml \
         --yes",
    )?;
    scenario.shell.retry("saltern automation history nightly | grep 'started call'")?;
    scenario.replace_leader().await?;

    let list = "saltern --consistent rollout list | grep -oP '^\\d{20}'";
    let id = scenario.shell.retry(list)?.trim().to_owned();
    scenario.wait_until_shown(&id, "Waiting for an operator to approve wave 2")?;
    scenario.expect_applied("two", &[1])?;
    scenario.check("! saltern automation run nightly --yes", 0, &[&id, "still open or frozen"])?;

    scenario.run(&format!("saltern rollout approve {id} --wave 2"))?;
    scenario.replace_leader().await?;

    let history = "saltern automation history nightly | tee /dev/stderr";
    scenario.shell.retry(&format!("{history} | grep 'returned (plan .*, rollout {id})'"))?;
    ensure!(scenario.shell.retry(list)?.trim() == id, "the schedule has started another rollout");
    scenario.expect_applied("two", &[1, 2, 3])?;

    // The freeze does not stop the call of an operator.
    scenario.check("salt-run rollout.run '*'", 0, &["1 minion changed"])?;
    scenario.expect_applied("two", &[1, 2, 3, 4])?;
    scenario.wait_for_schedule_metric("nightly", 0.0)?;

    // This schedule is due again while its rollout waits for an approval.
    scenario.publish("three")?;
    scenario.run(
        "sed -i 's/nightly/often/; s/hours: 24/seconds: 10/' automation.yaml; saltern automation \
         push automation.yaml --yes",
    )?;
    scenario.wait_for_schedule_metric("often", 1.0)
}

impl RolloutScenario {
    /// Starts the cluster, and applies the version `one` to all minions.
    async fn start() -> anyhow::Result<Self> {
        let test_cluster = RealCluster::start(3, 4).await?;
        let scenario = Self { shell: Shell::of(&test_cluster)?, test_cluster };
        let plan = scenario.plan("one")?;
        scenario.run(&format!("saltern apply {plan} -t 120"))?;
        Ok(scenario)
    }

    fn nothing_starts_without_confirmation(&self, plan: &str) -> anyhow::Result<()> {
        let start = format!("saltern apply {plan} --waves");
        let waves = [
            "Wave 1 has 1 minion: minion-1",
            "Wave 2 has 3 minions: minion-2, minion-3, minion-4",
            "The rollout stops at 1 failed minion, and then rolls the changed minions back.",
            "Rollback: minion-1, minion-2, minion-3, minion-4 to files/base ",
        ];
        self.check(&format!("{start} --dry-run"), 0, &waves)?;
        self.check(&format!("{start} < /dev/null"), 64, &[waves[0], "pass --yes"])?;
        self.check(&format!("{start} 2,1 --yes"), 64, &["specify rising sizes"])?;
        self.check("saltern rollout list", 0, &["No rollouts found."])?;

        let unknown = "does not exist, or has minions that you may not read; run `saltern rollout";
        self.check(&format!("saltern rollout show {plan}"), 2, &[unknown])?;
        self.expect_applied("two", &[])
    }

    fn the_wait_for_approval_is_shown(&self, id: &str) -> anyhow::Result<()> {
        self.wait_until_shown(id, "Waiting for an operator to approve wave 2")?;
        self.expect_applied("two", &[1])?;

        let approve = format!("saltern rollout approve {id} --wave 2");
        self.check(
            &format!("saltern rollout show {id}"),
            0,
            &["1 of 4 minions changed", &approve],
        )?;
        self.check("saltern rollout list --active", 0, &[id, "awaiting approval"])?;
        self.shell.retry(&format!("saltern cluster status 2>&1 | grep -F '{approve}'"))?;
        self.wait_for_metric("saltern_rollouts_active{status=\"awaiting_approval\"} 1")?;
        self.wait_for_metric("saltern_rollout_changed_minions 1")
    }

    fn tokens_need_permission(&self, id: &str) -> anyhow::Result<()> {
        let as_token = |name: &str, grant: &str| {
            self.run(&format!("umask 077; saltern token create {name} {grant} > {name}"))?;
            anyhow::Ok(format!("saltern --consistent --token-file {name} rollout"))
        };

        let pinger = as_token("pinger", "--role operator --function test.ping --target '*'")?;
        self.shell.retry(&format!("cd $LAB; {pinger} show {id}"))?;
        let refusal = "you are not allowed to start or control rollouts; ask an admin for";
        self.check(&format!("{pinger} approve {id} --wave 2"), 77, &[refusal])?;

        // A token for one of the minions can neither see the rollout nor end it.
        let narrow = as_token("narrow", "--role operator --function 'state.*' --target minion-1")?;
        self.shell.retry(&format!("cd $LAB; {narrow} list 2>&1 | grep 'No rollouts found'"))?;
        self.check(&format!("{narrow} show {id}"), 2, &[])?;
        self.check(&format!("{narrow} kill {id}"), 77, &[]).map(drop)
    }

    fn the_web_ui_approves_the_second_wave(&self, id: &str) -> anyhow::Result<()> {
        self.shell.retry("saltern --consistent rollout list")?;
        let (name, address) = self.running_master()?;
        let mut browser = Browser::start()?;
        browser.open(&format!("{address}/ui/"))?;
        browser.sign_in(&self.run(&format!("cat {name}/data/api.token"))?)?;

        browser.open(&format!("{address}/ui/rollouts/{id}/change?operation=skip"))?;
        browser.wait_for("expected approve, pause, resume, kill or unfreeze")?;

        browser.open(&format!("{address}/ui/rollouts"))?;
        browser.tab_to(&format!("main a[href='/ui/rollouts/{id}']"))?;
        browser.press("Enter")?;
        browser.wait_for("an operator to approve wave 2")?;
        browser.tab_to("#approve")?;
        browser.press("Enter")?;
        browser.wait_for("Wave 2 will get the change.")?;
        browser.tab_to("#do")?;
        browser.press("Enter")?;

        // The page follows the rollout without being loaded again.
        browser.wait_for("an operator to approve wave 3")?;
        self.expect_applied("two", &[1, 2])
    }

    fn the_last_wave_waits_while_the_rollout_is_paused(&self, id: &str) -> anyhow::Result<()> {
        let resume = format!("saltern rollout resume {id}");
        self.check(&format!("saltern rollout pause {id}"), 0, &["is paused", &resume])?;

        // An operator who has missed the approval of wave 2 cannot approve wave 3 by accident.
        self.check(&format!("saltern rollout approve {id} --wave 2"), 1, &["approval is wave 3"])?;
        self.run(&format!("saltern rollout approve {id} --wave 3"))?;

        // A job for the same minions shows that they would have had the time to start.
        self.run("salt '*' cmd.run true")?;
        self.wait_until_shown(id, "Waiting for an operator to resume it")?;
        self.expect_applied("two", &[1, 2])?;

        self.run(&resume)?;
        let success = "has succeeded: 4 of 4 minions changed, 0 failed (budget 1).";
        self.check(&format!("saltern rollout follow {id}"), 0, &[success, "wave 3 / minion-4"])?;
        self.expect_applied("two", &[1, 2, 3, 4])?;
        self.check("saltern rollout list --active", 0, &["No rollouts found."])?;
        self.check("saltern audit -o json", 0, &["rollout.start", "rollout.approve"]).map(drop)
    }

    fn frozen_and_offline_minions_are_skipped_and_named(&mut self) -> anyhow::Result<()> {
        let plan = self.plan("three")?;
        self.run("saltern freeze minion-2 --reason 'disk swap'")?;
        let minion = &mut self.test_cluster.cluster.fleet.minions[2];
        minion.process.take().context("minion-3 runs")?.kill();

        let start = format!("saltern apply {plan} --waves --offline-limit 5s --yes");
        let skipped = ["minion-2  frozen", "minion-3  absent", "0 failed (budget 1), 2 skipped"];
        self.check(&start, 3, &skipped)?;
        self.expect_applied("three", &[1, 4])?;
        self.check("stops '*'", 0, &["minion-2 is frozen", "disk swap"]).map(drop)
    }

    /// Waits until a master's gauge for a skipped rollout of `schedule` has the value `expected`.
    fn wait_for_schedule_metric(&self, schedule: &str, expected: f64) -> anyhow::Result<()> {
        let name = format!("saltern_schedule_rollout_skipped{{schedule=\"{schedule}\"}}");
        Wait::new("the metric says whether the schedule has skipped").blocking_until_ok(|| {
            let found = (0..3).find_map(|master| self.test_cluster.metric(master, &name).ok());
            ensure!(found.is_some_and(|found| (found - expected).abs() < 0.5), "it is {found:?}");
            Ok(())
        })
    }

    /// Waits until `master` reports that the last rollout to succeed has left out `count` minions.
    fn wait_for_skipped_metric(&self, master: usize, count: f64) -> anyhow::Result<()> {
        Wait::new("the metric counts the skipped minions").blocking_until_ok(|| {
            let found = self.test_cluster.metric(master, "saltern_rollout_skipped_minions")?;
            ensure!((found - count).abs() < 0.5, "it is {found} instead of {count}");
            Ok(())
        })
    }

    /// The first minion becomes sick after its own wave has passed all checks. That stops the
    /// rollout although the budget would allow another failure.
    fn a_late_failure_rolls_the_changed_minions_back(&self) -> anyhow::Result<()> {
        let plan = self.plan("two")?;
        let options = "--waves 1,2,100% --budget 2 --approve";
        let id = self.start_rollout(&plan, options)?;
        self.wait_until_shown(&id, "Waiting for an operator to approve wave 2")?;
        self.run(&format!("touch minion-1/sick-two && saltern rollout approve {id} --wave 2"))?;

        let unfreeze = format!("saltern unfreeze --rollout {id}");
        let stop = "was rolled back, because a minion failed after it had passed its checks: 2 of \
                    4 minions changed, 1 failed (budget 2)";
        self.check(&format!("saltern rollout follow {id}"), 1, &[stop, "sick-two", &unfreeze])?;
        self.expect_applied("two", &[1, 2])?;
        self.expect_applied("one", &[1, 1, 2, 2, 3, 4])?;

        // The rollout keeps its minions frozen, also against the next rollout.
        self.check("saltern doctor --no-local || true", 0, &["runs off 4 minions", &unfreeze])?;
        self.wait_for_metric("saltern_rollouts_active{status=\"rolled_back\"} 1")?;
        self.check(&format!("saltern apply {} --waves --yes", self.plan("two")?), 1, &[&id])?;
        self.check(&format!("{unfreeze} < /dev/null"), 64, &["current revision to 4 minions"])?;
        self.unfreeze(&id)?;
        self.wait_for_metric("saltern_rollouts_active{status=\"rolled_back\"} 0")
    }

    /// The change fails everywhere, and the budget would allow two more failures.
    fn a_failed_canary_keeps_the_change_from_the_others(&self) -> anyhow::Result<()> {
        let plan = self.plan("two")?;
        self.run("for number in 1 2 3 4; do touch minion-$number/sick-two; done")?;
        let id = self.start_rollout(&plan, "--waves 1,100% --budget 3")?;

        let stop = "was rolled back, because a wave had no healthy minion: 1 of 4 minions changed, \
                    1 failed (budget 3)";
        self.check(&format!("saltern rollout follow {id}"), 1, &[stop])?;
        self.wait_until_shown(&id, "1 minion, stopped")?;
        self.expect_applied("two", &[1])?;
        self.run("grep -x one minion-1/version")?;
        self.unfreeze(&id)
    }

    fn the_concurrency_may_exceed_the_budget(&self) -> anyhow::Result<()> {
        let start = format!("saltern apply {} --waves --batch 3 --yes", self.plan("three")?);
        let preview = ["at most 3 minions at a time", "so up to 3 minions can fail"];
        self.check(&start, 0, &preview)?;
        self.expect_applied("three", &[1, 2, 3, 4])
    }

    /// The first minion passes its check once. The long period would otherwise outlast the test.
    fn checks_must_keep_passing(&self) -> anyhow::Result<()> {
        let plan = self.plan("three")?;
        self.run("touch minion-1/doomed-three")?;
        let id = self.start_rollout(&plan, "--waves --healthy-for 1h --no-rollback")?;

        self.wait_until_shown(&id, "has stopped, because its failure budget is used up")?;
        self.expect_applied("three", &[1])?;
        self.run("grep -x three minion-1/version")?;
        self.unfreeze(&id)
    }

    fn a_failing_url_stops_the_next_wave(&self) -> anyhow::Result<()> {
        let plan = self.plan("four")?;
        let applied = self.test_cluster.dir.path().join("applied");
        let address = serve_health(move || {
            !std::fs::read_to_string(&applied).unwrap_or_default().contains("four minion-2")
        })?;
        let id = self.start_rollout(
            &plan,
            &format!("--waves 1,2,100% --no-rollback --check http://{address}/health?key=hunter2"),
        )?;

        let stop = "has stopped, because the check of its URL failed";
        self.check(&format!("saltern rollout follow {id}"), 1, &[stop, "503"])?;
        self.expect_applied("four", &[1, 2])?;
        self.check(&format!("saltern rollout show {id} -o json | grep hunter2"), 1, &[])?;
        self.unfreeze(&id)
    }

    fn the_next_wave_waits_for_the_soak_time(&self) -> anyhow::Result<()> {
        let plan = self.plan("five")?;
        let options = format!("--waves --soak 1h --request-id {:032}", 5);
        let id = self.start_rollout(&plan, &options)?;
        ensure!(self.start_rollout(&plan, &options)? == id, "the retry has another rollout");
        self.wait_until_shown(&id, "Waiting for the end of the soak time")?;
        self.expect_applied("five", &[1])?;

        // Killing a rollout does not roll it back.
        self.run(&format!("saltern rollout kill {id}"))?;
        self.check(&format!("saltern rollout follow {id}"), 1, &["killed it"])?;
        self.run("grep -x five minion-1/version")?;
        self.unfreeze(&id)?;

        // A short soak time ends by itself. The warnings of the preview appear with --yes too.
        let plan = self.plan("six")?;
        let start = format!("saltern apply {plan} --waves --soak 1s --budget 100% --yes");
        self.check(&start, 0, &["the budget of 4 lets all 4 minions fail"])?;
        self.expect_applied("six", &[1, 2, 3, 4])
    }

    /// Publishes the state tree of `version`, and returns the id of a plan for all minions.
    fn plan(&self, version: &str) -> anyhow::Result<String> {
        self.publish(version)?;
        self.run("saltern plan '*' -t 120 2>&1 | grep -oP 'saltern apply \\K\\S+(?= --waves)'")
    }

    /// Publishes the state tree of `version`.
    fn publish(&self, version: &str) -> anyhow::Result<()> {
        let lab = self.test_cluster.dir.path();
        std::fs::create_dir_all(lab.join("salt"))?;
        for (name, text) in
            [("top.sls", "base: {'*': [app]}"), ("app.sls", SLS), ("app.test.yaml", HEALTH_CHECKS)]
        {
            let text = text.replace("VERSION", version).replace("LAB", &lab.to_string_lossy());
            std::fs::write(lab.join("salt").join(name), text)?;
        }

        self.shell.retry(&format!("saltern files push $LAB/salt -m {version}")).map(drop)
    }

    /// Starts a rollout of `plan` with `options`, which include `--waves`, and returns its id.
    fn start_rollout(&self, plan: &str, options: &str) -> anyhow::Result<String> {
        let line = format!("saltern apply {plan} {options} --yes --async -o json");
        let view: serde_json::Value = serde_json::from_str(&self.run(&line)?)?;
        view["id"].as_str().map(str::to_owned).with_context(|| format!("no id in {view}"))
    }

    /// Kills the leader, and starts it again once the other masters have a quorum.
    async fn replace_leader(&mut self) -> anyhow::Result<()> {
        let leader = self.test_cluster.leader(0).await?;
        self.test_cluster.kill_master(leader)?;
        self.shell.retry("saltern --consistent rollout list")?;
        self.test_cluster.start_master(leader)
    }

    fn unfreeze(&self, id: &str) -> anyhow::Result<()> {
        let line = format!("saltern unfreeze --rollout {id} --yes");
        self.check(&line, 0, &["freeze is lifted"]).map(drop)
    }

    /// Checks that exactly the minions with these `numbers` have changed to `version`, each as
    /// often as it is listed.
    fn expect_applied(&self, version: &str, numbers: &[u32]) -> anyhow::Result<()> {
        let log = self.run(&format!("sed -n 's/^{version} minion-//p' applied | sort"))?;
        let found: Vec<u32> = log.lines().map(str::parse).collect::<Result<_, _>>()?;
        ensure!(found == numbers, "version {version} is on the minions {found:?}, not {numbers:?}");
        Ok(())
    }

    fn wait_until_shown(&self, id: &str, text: &str) -> anyhow::Result<()> {
        let line = format!("saltern rollout show {id} | tee /dev/stderr | grep -F '{text}'");
        self.shell.retry(&line).map(drop)
    }

    /// Waits until a master exports `sample` as a whole line.
    fn wait_for_metric(&self, sample: &str) -> anyhow::Result<()> {
        let (name, address) = self.running_master()?;
        let line = format!(
            "cd $LAB/{name}/data; curl -sS --noproxy '*' --cacert ca.pem -H \"Authorization: \
             Bearer $(cat api.token)\" {address}/metrics | grep -xF '{sample}'"
        );
        self.shell.retry(&line).map(drop)
    }

    /// Returns the name of a master that is running, and the URL of its API.
    fn running_master(&self) -> anyhow::Result<(String, String)> {
        let fleet = &self.test_cluster.cluster.fleet;
        let master = fleet.masters.iter().find(|master| master.process.is_some());
        let master = master.context("a master runs")?;
        Ok((master.name.clone(), format!("https://{}:{}", master.address, fleet.ports().api)))
    }

    fn check(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.shell.check_output(&format!("cd $LAB; {line}"), code, parts)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.check(line, 0, &[])
    }
}

/// Starts an HTTP server that responds with 200 while `is_healthy` holds, and otherwise with 503.
/// Returns its address.
fn serve_health(is_healthy: impl Fn() -> bool + Send + 'static) -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;

    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);

            // If the client has gone, its own check fails.
            let status = if is_healthy() { "200 OK" } else { "503 Service Unavailable" };
            let _ = write!(stream, "HTTP/1.0 {status}\r\n\r\n");
        }
    });
    Ok(address)
}
