//! The commands, web UI and metrics for orchestrations, on a real cluster.

use crate::support::shell::{Shell, check_command_output};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{Endpoint, ListOrchestrations};
use saltern_jepsen::real::RealCluster;
use saltern_jepsen::real::browser::Browser;
use std::process::Stdio;

/// An orchestration whose second step waits until the file in the pillar key `gate` exists.
const GATED: &str = "\
first:
  salt.function: [{name: test.ping}, {tgt: 'minion-*'}]
gate:
  salt.function:
    - name: cmd.run
    - tgt: minion-1
    - arg: ['until [ -e {{ pillar.gate }} ]; do sleep 0.1; done']
last:
  salt.function: [{name: test.echo}, {tgt: minion-2}, {arg: [the end]}]
";

/// An orchestration whose only step fails.
const FAILING: &str = "fails:\n  salt.function: [{name: test.false}, {tgt: minion-1}]\n";

/// An orchestration with two steps that share an ID.
const TWINS: &str = "twin:\n  test.nop: [{names: [left, right]}]\n";

/// A cluster of three masters and two minions. Its methods are the steps of one test, and build on
/// each other.
struct Scenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_can_follow_and_control_orchestrations() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(3, 2).await?;
    let mut scenario = Scenario { shell: Shell::of(&test_cluster)?, test_cluster };

    let tree = scenario.test_cluster.dir.path().join("tree");
    std::fs::create_dir(&tree)?;
    std::fs::write(tree.join("gated.sls"), GATED)?;
    std::fs::write(tree.join("failing.sls"), FAILING)?;
    std::fs::write(tree.join("twins.sls"), TWINS)?;
    scenario.check("saltern files push tree", 0, &[])?;

    scenario.mistakes_say_what_to_do()?;
    scenario.check("saltern orchestration start twins", 0, &["twin (left)", "twin (right)"])?;
    scenario.a_failure_is_reported_everywhere()?;
    scenario.an_open_orchestration_shows_what_it_waits_for()?;
    scenario.tokens_see_only_what_they_may()?;
    scenario.a_terminal_is_redrawn_in_place()?;
    scenario.the_web_ui_shows_and_controls_the_steps()?;
    scenario.salt_run_survives_its_master()
}

impl Scenario {
    fn mistakes_say_what_to_do(&self) -> anyhow::Result<()> {
        let unknown = "20261123000630290107";
        self.check("saltern orchestration list", 0, &["No orchestrations found."])?;
        for verb in ["show", "follow", "result", "pause", "kill"] {
            let line = format!("saltern orchestration {verb} {unknown}");
            self.check(&line, 2, &["there is no orchestration"])?;
        }

        self.check("saltern orchestration start gated test=True", 64, &["is not an SLS name"])?;
        self.check("saltern orchestration start gated --pillar x", 64, &["expected a mapping"])?;
        self.check(
            &self.curl(&format!("{}?limit=0", ListOrchestrations::PATH)),
            0,
            &["orchestrations per page"],
        )?;
        Ok(())
    }

    fn a_failure_is_reported_everywhere(&self) -> anyhow::Result<()> {
        let progress = ["failed   fails", "Status: failed after", "failing.sls:"];
        self.check("saltern orchestration start failing", 1, &progress)?;
        let jid = self.newest()?;

        let result = ["Function: salt.function", "Failed:    1"];
        self.check(&format!("saltern orchestration result {jid}"), 1, &result)?;
        self.check(&format!("salt-run jobs.lookup_jid {jid}"), 1, &result)?;
        self.check(&format!("salt-run jobs.list_job {jid}"), 0, &["runner.state.orchestrate"])?;
        self.check("salt-run jobs.list_jobs search_function='runner.*'", 0, &[&jid])?;
        self.check("salt-run jobs.last_run function='runner.*'", 0, &[&jid])?;
        self.check(&format!("salt-run jobs.exit_success {jid}"), 0, &["False"])?;
        self.check(&format!("saltern job show {jid}"), 0, &["failed   fails", "Status: failed"])?;
        self.check(&format!("saltern job why {jid}"), 2, &["is not a job on minions"])?;
        self.check(&format!("saltern doctor --no-local | grep {jid}"), 0, &["failed"])?;
        self.has_metric("saltern_orchestrations_ended_total{status=\"failed\"} 1")?;

        let quiet = "salt-run --quiet state.orchestrate failing 2>&1 >/dev/null | wc -c";
        ensure!(self.check(quiet, 0, &[])? == "0", "--quiet has shown the progress");
        self.check("saltern orchestration list --limit 1", 0, &["add --before"])?;
        Ok(())
    }

    fn an_open_orchestration_shows_what_it_waits_for(&self) -> anyhow::Result<()> {
        let jid = self.start_gated("one")?;
        let command = |verb: &str| format!("saltern orchestration {verb} {jid}");
        self.check(&command("show"), 0, &["ok       first", "pending  last"])?;
        self.check(&command("result"), 1, &["has no result yet; to wait for it"])?;
        self.check(&format!("salt-run jobs.lookup_jid {jid}"), 0, &["has no result yet"])?;
        self.check("salt-run jobs.active", 0, &[&jid, "runner.state.orchestrate"])?;
        self.check(&format!("saltern job pause {jid}"), 2, &["use `saltern orchestration`"])?;
        self.has_metric("saltern_orchestrations_open{status=\"running\"} 1")?;

        // A signal ends only the following.
        let detach = format!(
            "{} 2>log & until grep -qs 'running  gate' log; do sleep 0.1; done; kill $!; wait $!; \
             code=$?; cat log; exit $code",
            command("follow")
        );
        self.check(&detach, 143, &["To follow it again"])?;

        self.check(&command("pause"), 0, &["paused"])?;
        self.check("saltern cluster status", 0, &["the orchestration is paused"])?;
        self.check("touch one", 0, &[])?;
        self.shell.retry(&format!("{} | grep 'ok       gate'", command("show")))?;
        self.check(&command("show"), 0, &["pending  last", "Paused by"])?;

        self.check(&command("resume"), 0, &[])?;
        self.check(&command("follow"), 0, &["Status: succeeded", "Steps: 3 of 3."])?;
        Ok(())
    }

    fn a_terminal_is_redrawn_in_place(&self) -> anyhow::Result<()> {
        let jid = self.start_gated("shown")?;

        // `script` gives the command a pseudo-terminal. Plain output has no pending steps.
        let line = format!(
            "env -u NO_COLOR TERM=xterm script -qefc 'saltern orchestration follow {jid}' screen \
             </dev/null >/dev/null & until grep -qs 'pending.*last' screen || ! kill -0 $!; do \
             sleep 0.1; done; touch shown; wait $! && cat -v screen"
        );
        self.check(&line, 0, &["pending", "^[[2K", "Status: succeeded"]).map(drop)
    }

    fn tokens_see_only_what_they_may(&self) -> anyhow::Result<()> {
        let jid = self.newest()?;
        let with_token = |options: &str| -> anyhow::Result<String> {
            let token = self.check(&format!("saltern token create {options}"), 0, &[])?;
            Ok(format!("SALTERN_TOKEN={token} saltern orchestration"))
        };

        let viewer = with_token("viewer --role viewer")?;
        self.check(&format!("{viewer} show {jid}"), 0, &["Status: succeeded"])?;
        self.check(&format!("{viewer} result {jid}"), 77, &["can read the result of"])?;
        self.check(&format!("{viewer} kill {jid}"), 77, &[])?;

        let limited = with_token(
            "limited --role operator --target minion-1 --function 'test.*' \
             --runner state.orchestrate",
        )?;
        self.check(&format!("{limited} show {jid}"), 77, &[])?;
        self.check(&format!("{limited} list"), 0, &["No orchestrations found."])?;

        self.check(&format!("{limited} start failing"), 1, &["Status: failed"])?;
        let own = self.newest()?;
        self.check(&format!("{limited} result {own}"), 1, &["Function: salt.function"])?;
        Ok(())
    }

    fn the_web_ui_shows_and_controls_the_steps(&self) -> anyhow::Result<()> {
        let jid = self.start_gated("two")?;
        let fleet = &self.test_cluster.cluster.fleet;
        let site = format!("https://{}:{}/ui", fleet.masters[0].address, fleet.ports().api);

        let mut browser = Browser::start()?;
        browser.open(&format!("{site}/orchestrations"))?;
        browser.tab_to("#token")?;
        browser.type_in(&self.check("cat master-1/data/api.token", 0, &[])?)?;
        browser.press("Enter")?;
        browser.wait_for("Orchestrations, newest first")?;

        // The links lead from the list to the steps, to a step's job and back, and to a kill.
        for (link, text) in [
            (format!("main a[href$='/{jid}']"), "Step gate waits for 1 of 1 minion: minion-1"),
            ("#step-gate a".to_owned(), "Caused by"),
            ("main a[href$='#step-gate']".to_owned(), "3 steps"),
            ("main a[href$='operation=kill']".to_owned(), "Kill this orchestration?"),
            ("#do".to_owned(), "interrupted"),
        ] {
            browser.tab_to(&link)?;
            browser.press("Enter")?;
            browser.wait_for(text)?;
        }

        self.check(&format!("saltern orchestration follow {jid}"), 1, &["Status: killed"])?;
        Ok(())
    }

    fn salt_run_survives_its_master(&mut self) -> anyhow::Result<()> {
        let line = "salt-run state.orchestrate gated pillar=\"{gate: $LAB/three}\"";
        let mut command = self.shell.command(line);
        let salt_run = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        self.shell.retry("saltern orchestration list --active | grep -w gate")?;

        // The command talks to the first master in its list.
        self.test_cluster.kill_master(0)?;
        self.check("touch three", 0, &[])?;

        let parts = ["ok       last", "the end", "Succeeded: 3"];
        check_command_output(line, &salt_run.wait_with_output()?, 0, &parts).map(drop)
    }

    /// Starts the orchestration `gated`, and returns its id once it waits for the file `gate`.
    fn start_gated(&self, gate: &str) -> anyhow::Result<String> {
        let start =
            format!("saltern orchestration start gated --async --pillar \"{{gate: $LAB/{gate}}}\"");
        let jid = self.check(&start, 0, &[])?;
        let waits = "running  gate .*waits for 1 of 1 minion: minion-1";
        self.shell.retry(&format!("saltern orchestration show {jid} | grep '{waits}'"))?;
        Ok(jid)
    }

    /// Returns the id of the newest orchestration.
    fn newest(&self) -> anyhow::Result<String> {
        let list = self.check("saltern orchestration list -o json", 0, &[])?;
        let list: serde_json::Value = serde_json::from_str(&list)?;
        Ok(list["orchestrations"][0]["jid"].as_str().context("an orchestration")?.to_owned())
    }

    /// Waits until the first master's metrics have `line`.
    fn has_metric(&self, line: &str) -> anyhow::Result<()> {
        self.shell.retry(&format!("{} | grep -Fx '{line}'", self.curl("/metrics"))).map(drop)
    }

    /// Returns the command that gets `path` from the first master.
    fn curl(&self, path: &str) -> String {
        let socket = self.test_cluster.cluster.fleet.masters[0].socket();
        format!("curl -sS --noproxy '*' --unix-socket {} 'http://master{path}'", socket.display())
    }

    /// Runs `line` in the test's directory, and checks its exit code and output.
    fn check(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.shell.check_output(&format!("cd \"$LAB\"; {line}"), code, parts)
    }
}
