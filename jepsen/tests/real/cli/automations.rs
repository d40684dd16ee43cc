//! The commands, web UI and metrics for schedules, beacons, returners and peers, on a real cluster.

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;
use saltern_jepsen::real::browser::Browser;

/// One automation of each kind. The schedules run only on request, and nothing listens on the
/// returner's port.
const DEFINITIONS: &str = "\
schedule:
  nightly:
    function: test.echo
    args: [hunter2]
    tgt: 'minion-*'
    days: 1
    run_on_start: false
    maxrunning: 9
  broken: {function: test.ping, tgt: absent, days: 1, enabled: false}
  fails: {function: test.exception, tgt: minion-1, days: 1, enabled: false}
  drift: {function: state.plan, args: [a], tgt: minion-1, days: 1, enabled: false}
event_return: pgjsonb
returner.pgjsonb: {host: 127.0.0.1, port: 1}
peer:
  minion-1: [minion-2: [test.ping]]
peer_run:
  minion-1: [manage.up]
";

/// A pillar with one problem of each kind.
const PILLAR: &str = "\
schedule:
  invalid: {function: test.ping, cron: never}
  slow: {function: test.sleep, args: [60], seconds: 1}
  lost: {function: test.ping, days: 1, returner: typo}
beacons:
  log: [file: /nonexistent, tags: {a: {regex: a}}]
";

/// A cluster of one master and two minions. Its methods are the steps of one test, and build on
/// each other.
struct Scenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_can_inspect_schedules_beacons_returners_and_peers() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let scenario = Scenario { shell: Shell::of(&test_cluster)?, test_cluster };

    scenario.empty_lists_say_what_to_do()?;
    std::fs::write(scenario.test_cluster.dir.path().join("all.yaml"), DEFINITIONS)?;
    scenario.run("saltern automation push all.yaml --yes")?;

    scenario.a_schedule_shows_its_last_and_next_run()?;
    scenario.a_schedule_can_be_paused_and_reset()?;
    scenario.a_returner_shows_why_it_cannot_write()?;
    scenario.peers_show_their_permissions()?;
    scenario.minions_list_their_schedules_and_beacons()?;
    scenario.failed_jobs_and_drift_are_reported()?;
    scenario.the_problems_of_minions_are_reported()?;
    scenario.tokens_need_permission()?;
    scenario.the_web_ui_shows_every_kind()
}

impl Scenario {
    fn empty_lists_say_what_to_do(&self) -> anyhow::Result<()> {
        for (command, note) in [
            ("automation list", "There are no automations."),
            ("automation list --kind schedule", "The cluster has no schedules."),
            ("automation list --kind returner", "There are no returners."),
            ("automation list --kind peer", "No minion may make peer calls."),
            ("automation list --kind beacon '*'", "The minions that answered have no beacons."),
        ] {
            self.check(&format!("saltern {command}"), 0, &[note])?;
        }

        let no_target = "a target option needs a target; add TARGET";
        self.check("saltern automation list --kind schedule -G", 64, &[no_target])?;
        self.check("saltern automation list --kind beacon absent", 2, &[]).map(drop)
    }

    fn a_schedule_shows_its_last_and_next_run(&self) -> anyhow::Result<()> {
        self.shell.retry(
            "saltern automation list --kind schedule | grep -E '^nightly .* active +none +2.*Z$'",
        )?;
        self.run(
            "saltern automation list --kind schedule | grep -E '^broken .* disabled +none +none$'",
        )?;

        self.check("saltern automation run nightly", 0, &["requested by", "opened job"])?;
        self.run(
            "saltern automation list --kind schedule | \
             grep -E '^nightly .* every day +active +2.*Z +2.*Z$'",
        )?;
        self.check("saltern automation show nightly", 0, &["opened job", "next run", "hunter2"])?;
        self.check("saltern automation history nightly --limit 1", 0, &["opened", "add --before"])?;
        self.has_metric("saltern_schedule_runs_total{schedule=\"nightly\"} 1")?;

        self.check("saltern automation run broken", 1, &["failed: "])?;
        self.check("saltern cluster status", 0, &["the schedule had a failure at"])?;
        self.has_metric("saltern_schedule_failing{schedule=\"broken\"} 1.0")?;

        // The reactor's commands and alerts are not about schedules.
        self.check("saltern automation list --kind rule", 0, &["There are no rules."])?;
        let no_rule = "works only for a rule, but \"nightly\" is of the kind schedule";
        self.check("saltern automation try nightly", 64, &[no_rule])?;
        self.run(&format!("lacks 'rule=\"' {}", self.metrics_command())).map(drop)
    }

    fn a_schedule_can_be_paused_and_reset(&self) -> anyhow::Result<()> {
        self.run("saltern automation pause nightly | grep 'paused by .* none$'")?;
        self.check("saltern cluster status", 0, &["it does not run until you run"])?;
        self.has_metric("saltern_schedule_paused{schedule=\"nightly\",reason=\"operator\"} 1")?;

        self.run("saltern automation reset nightly")?;
        self.check("saltern automation resume nightly", 0, &["active"])?;
        self.shell
            .retry("saltern automation list --kind schedule | grep -E '^nightly .*Z +2.*Z$'")?;

        let no_schedule = "works only for a schedule, but \"pgjsonb\" is of the kind returner";
        self.check("saltern automation run pgjsonb", 64, &[no_schedule])?;
        self.check("saltern automation run typo", 2, &["no schedule is named \"typo\""])?;
        self.check("saltern audit -o json", 0, &["schedule.run", "schedule.reset"]).map(drop)
    }

    fn a_returner_shows_why_it_cannot_write(&self) -> anyhow::Result<()> {
        self.shell.retry(
            "saltern automation list --kind returner | grep '^pgjsonb .* waiting, .*failing'",
        )?;
        let expected = ["waiting for the destination", "last failure", "port: 1"];
        self.check("saltern automation show pgjsonb", 0, &expected)?;
        self.run("saltern cluster status 2>&1 | grep -E 'returner (had a failure|is stalled)'")?;
        self.has_metric("saltern_returner_failing{returner=\"pgjsonb\"} 1.0")?;
        self.has_metric("saltern_returner_written_total{returner=\"pgjsonb\"} 0")
    }

    fn peers_show_their_permissions(&self) -> anyhow::Result<()> {
        self.run(
            "saltern automation list --kind peer | grep -E '^minion-1 +test.ping +minion-2$'",
        )?;
        self.check("saltern automation list --kind peer", 0, &["manage.up", "(runner)"])?;

        self.run("saltern automation pause peers")?;
        self.check(
            "saltern automation list --kind peer",
            0,
            &["every peer call is refused at the moment"],
        )?;
        self.check("saltern cluster status", 0, &["peer calls are refused until you run"])?;
        self.has_metric("saltern_peer_calls_paused 1")
    }

    fn minions_list_their_schedules_and_beacons(&self) -> anyhow::Result<()> {
        self.run("saltern run minion-1 schedule.add own function=test.ping hours=1")?;
        self.shell.retry(
            "saltern automation list --kind schedule 'minion-*' | \
             grep -E '^minion-1 +own +test.ping +hours=1 .*active +2.*Z +2.*Z +0$'",
        )?;
        self.shell.retry("saltern job list --user schedule | grep own")?;

        self.run("saltern run minion-1 beacons.add memusage '[{percent: 0%}, {interval: 3600}]'")?;
        self.shell.retry(
            "saltern automation list --kind beacon 'minion-*' | \
             grep -E '^minion-1 +memusage +running .* 1$'",
        )?;
        self.shell.retry("saltern event list --tag 'salt/beacon/*' | grep memusage").map(drop)
    }

    fn failed_jobs_and_drift_are_reported(&self) -> anyhow::Result<()> {
        self.run("saltern automation run fails")?;
        self.has_metric("saltern_schedule_failed_minions{schedule=\"fails\"} 1.0")?;
        self.check(
            "saltern automation list --kind schedule",
            0,
            &["disabled, job failed on 1 minion"],
        )?;
        self.doctor_says(&[
            "the schedule's job",
            "did not succeed on a minion",
            "saltern job why",
        ])?;

        self.run("mkdir tree; echo \"$LAB/a: {file.managed: [contents: a]}\" > tree/a.sls")?;
        self.run("saltern files push tree && saltern run minion-1 state.apply a")?;
        self.run("echo b > a; saltern automation run drift")?;
        self.has_metric("saltern_schedule_drifted_minions{schedule=\"drift\"} 1")?;
        self.run("echo a > a")?;
        self.shell.retry("saltern automation run drift | grep 'opened job'")?;
        self.has_metric("saltern_schedule_drifted_minions{schedule=\"drift\"} 0")
    }

    fn the_problems_of_minions_are_reported(&self) -> anyhow::Result<()> {
        let pillar = self.test_cluster.dir.path().join("pillar");
        std::fs::create_dir(&pillar)?;
        std::fs::write(pillar.join("top.sls"), "base: {minion-2: [a]}")?;
        std::fs::write(pillar.join("a.sls"), PILLAR)?;
        self.run("saltern files push pillar --pillar")?;
        self.check("saltern run minion-2 saltutil.refresh_pillar", 1, &[])?;

        let has_counts = |count: u8| {
            ["invalid_entry", "failing_beacon", "missed_schedule"].iter().try_for_each(|reason| {
                let series = format!("saltern_minions_with_problems{{reason=\"{reason}\"}}");
                self.has_metric(&format!("{series} {count}"))
            })
        };
        has_counts(1)?;
        let problems = "1 invalid definition, 1 failing beacon, 1 missed schedule";
        self.check("saltern minion list", 0, &[problems])?;
        self.shell.retry(
            "jid=$(saltern job list --user schedule | grep -Fm1 '(lost)' | cut -d' ' -f1) && \
             saltern job show $jid | grep -A1 Returners: | grep typo",
        )?;
        self.doctor_says(&[
            "minion-2: minions: a schedule or beacon is invalid, so it does not run",
            "minion-2: beacons: a beacon is failing, so its events are missing",
            "minion-2: schedules: a schedule of the minion has missed a run, and has not run since",
            "typo: returners: the returner is not defined, so it has not got job",
            "correct the name on the minion, or define the returner with",
        ])?;

        self.run("echo 'a: b' > pillar/a.sls; saltern files push pillar --pillar")?;
        self.run("saltern run minion-2 saltutil.refresh_pillar")?;
        has_counts(0)
    }

    /// Fails unless `saltern doctor` prints `parts`. A cluster of one master has other findings.
    fn doctor_says(&self, parts: &[&str]) -> anyhow::Result<()> {
        self.check("saltern doctor --no-local; true", 0, parts).map(drop)
    }

    fn tokens_need_permission(&self) -> anyhow::Result<()> {
        let as_token = |name: &str, options: &str| {
            self.run(&format!("umask 077; saltern token create {name} {options} > {name}"))?;
            anyhow::Ok(format!("saltern --token-file {name}"))
        };

        let viewer = as_token("viewer", "--role viewer")?;
        self.run(&format!("{viewer} automation show nightly > shown && ! grep hunter2 shown"))?;
        self.run(&format!("{viewer} automation show pgjsonb > shown && ! grep 127.0.0.1 shown"))?;
        for verb in ["run", "pause", "resume", "reset"] {
            let command = format!("{viewer} automation {verb} nightly");
            self.check(&command, 77, &["needs the role admin"])?;
        }
        self.check(&format!("{viewer} automation list --kind beacon minion-1"), 77, &[])?;

        let narrow = as_token("narrow", "--role viewer --target minion-2")?;
        for kind in ["schedule", "returner", "peer"] {
            let command = format!("{narrow} automation list --kind {kind}");
            self.check(&command, 77, &["the cluster's automations"])?;
        }
        Ok(())
    }

    fn the_web_ui_shows_every_kind(&self) -> anyhow::Result<()> {
        let fleet = &self.test_cluster.cluster.fleet;
        let site = format!("https://{}:{}/ui", fleet.masters[0].address, fleet.ports().api);

        let mut browser = Browser::start()?;
        browser.open(&format!("{site}/"))?;
        browser.sign_in(&self.run("cat master-1/data/api.token")?)?;

        for (page, text) in [
            ("returners", "pgjsonb"),
            ("peers", "manage.up"),
            ("minions/minion-1/schedules", "Runs of the minion's own schedules"),
            ("minions/minion-1/schedules", "salt/beacon/minion-1/memusage/"),
            ("schedules", "every day"),
            ("automations/nightly", "Runs, newest first"),
        ] {
            browser.open(&format!("{site}/{page}"))?;
            browser.wait_for(text)?;
        }

        for control in ["main details summary", "main details form button"] {
            browser.tab_to(control)?;
            browser.press("Enter")?;
        }
        let runs = "saltern automation history nightly | grep -c 'opened job' | grep -x 2";
        self.shell.retry(runs)?;

        let jid = self.run("saltern automation history nightly | grep -o -m1 '[0-9]\\{20\\}'")?;
        browser.open(&format!("{site}/jobs/{jid}"))?;
        browser.wait_for("schedule nightly, due at").map(drop)
    }

    /// Waits until the master's metrics have `line`.
    fn has_metric(&self, line: &str) -> anyhow::Result<()> {
        self.shell.retry(&format!("{} | grep -Fx '{line}'", self.metrics_command())).map(drop)
    }

    /// Returns the command that prints the master's metrics.
    fn metrics_command(&self) -> String {
        let socket = self.test_cluster.cluster.fleet.masters[0].socket();
        format!("curl -sS --noproxy '*' --unix-socket {} http://master/metrics", socket.display())
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.check(line, 0, &[])
    }

    /// Runs `line` in the test's directory. Fails unless it exits with `code` and prints `parts`.
    fn check(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.shell.check_output(&format!("cd $LAB; {line}"), code, parts)
    }
}
