//! Tests the actions of the web UI in a real browser: plans, rollouts, checks for drift, jobs,
//! saved jobs, tokens and machines. Each step checks its effect on the hosts or through the
//! command line.
//!
//! With `SALTERN_SCREENSHOTS=DIR`, the test saves its pages in both colour schemes, at two widths.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_jepsen::real::RealCluster;
use saltern_jepsen::real::browser::Browser;
use serde_json::json;
use std::path::{Path, PathBuf};

/// The value of a secret, which no page may show.
const SECRET: &str = "correct-horse-battery";

/// A browser on a cluster with two minions. Each minion manages the file `out/ID` in `dir`.
struct Visit {
    browser: Browser,
    shell: Shell,
    dir: PathBuf,
    /// The master's address, as `https://HOST:PORT`.
    base: String,
    /// The options with which `saltern` reaches the master with a token.
    remote_options: String,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_plans_applies_rolls_out_and_runs_from_the_browser() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let fleet = &test_cluster.cluster.fleet;
    let base = format!("https://{}:{}", fleet.masters[0].address, fleet.ports().api);
    let admin_token = std::fs::read_to_string(fleet.masters[0].data().join("api.token"))?;
    let ca = &test_cluster.cluster.ca_fingerprint;

    // The browser's calls block, so run them outside the async runtime.
    tokio::task::block_in_place(|| {
        let mut visit = Visit {
            browser: Browser::start()?,
            shell: Shell::of(&test_cluster)?,
            dir: test_cluster.dir.path().to_owned(),
            remote_options: format!("--server {base} --ca-fingerprint {ca}"),
            base,
        };
        visit.open("/ui/")?;
        visit.fill("#token", admin_token.trim())?;
        visit.browser.press("Enter")?;
        visit.browser.wait_for("Signed in as")?;

        visit.plan_and_apply()?;
        visit.plan_and_roll_out()?;
        visit.apply_and_undo()?;
        visit.check_for_drift()?;
        visit.dry_run_with_help()?;
        visit.run_in_batches_and_again()?;
        visit.save_run_and_delete_a_job()?;
        visit.create_and_revoke_a_token()?;
        visit.read_the_secrets_and_the_audit_log()?;
        visit.create_stop_and_destroy_machines()?;

        let complaints = visit.browser.take_page_errors();
        ensure!(complaints.is_empty(), "{complaints:?}");
        Ok(())
    })
}

impl Visit {
    /// Checks that the reviewed plan is applied, although a newer revision has been pushed since.
    fn plan_and_apply(&mut self) -> anyhow::Result<()> {
        self.push("one")?;
        self.make_a_plan()?;
        self.activate("#apply", "Apply this plan?")?;
        self.check_page("apply")?;
        ensure!(!self.dir.join("out").exists(), "the plan has changed a host");

        self.push("two")?;
        self.start_job()?;
        self.check_files(["one", "one"])
    }

    /// Checks that the options of a rollout reach it: the second wave waits for its approval.
    fn plan_and_roll_out(&mut self) -> anyhow::Result<()> {
        self.make_a_plan()?;
        self.activate("#roll-out", "Roll out this plan?")?;
        self.activate("#edit", "Options of the rollout")?;
        self.tick("#approve")?;
        self.check_page("rollout-options")?;
        self.activate("#preview", "Roll out this plan?")?;
        self.browser.wait_for("Wave 2")?;
        self.check_page("rollout-preview")?;

        self.activate("#do", "Rollout of the highstate to minion-*")?;
        self.browser.wait_for("Approve…")?;
        self.browser.wait_for("+two")?;
        self.check_page("rollout")?;
        let mut contents = self.read_files()?;
        contents.sort();
        ensure!(contents == ["one", "two"], "{contents:?}");

        self.activate("#approve", "Approve this rollout?")?;
        self.activate("#do", "Rollout of the highstate to minion-*")?;
        self.browser.wait_for("succeeded")?;
        self.check_files(["two", "two"])?;
        self.browser.wait_for("Undo…")?;

        // The list of jobs has one row for the rollout, and its jobs are beneath that row.
        self.open("/ui/jobs")?;
        let rows = "document.querySelectorAll('#jobs th a[href^=\"/ui/rollouts/\"]').length";
        let beneath = "document.querySelectorAll('#jobs .beneath li').length";
        self.browser.wait("one row for the rollout", &format!("{rows} === 1 && {beneath} >= 2"))?;
        let text = self.browser.evaluate("document.body.textContent")?;
        ensure!(!text.to_string().contains("__healthy_for__"), "{text}");
        self.check_page("jobs")
    }

    /// Checks that the page of a job leads to its reverse diffs, and that the undo is guarded.
    fn apply_and_undo(&mut self) -> anyhow::Result<()> {
        self.push("three")?;
        self.make_a_plan()?;
        self.activate("#apply", "Apply this plan?")?;
        self.start_job()?;

        self.browser.wait_for("Undo…")?;
        self.activate("#undo", "Undo a run")?;
        self.check_page("undo")?;
        self.start_job()?;
        self.browser.wait_for("Apply…")?;
        self.activate("#apply", "Apply this plan?")?;
        self.browser.wait_for("-three")?;
        self.check_page("undo-plan")?;
        self.check_files(["three", "three"])?;

        self.start_job()?;
        self.browser.wait_for("confirm_within=60")?;
        self.browser.wait_for("saltern files rollback")?;
        self.check_files(["two", "two"])?;
        self.push("two")
    }

    /// Uses the documented example of the `program` driver, which keeps a file for each instance.
    fn create_stop_and_destroy_machines(&mut self) -> anyhow::Result<()> {
        self.open("/ui/machines")?;
        self.check_page("machines-empty")?;
        let instances = self.configure_a_provider()?;
        self.open("/ui/machines")?;
        self.finish_operation("#refresh")?;

        self.fill("#names", "web-1 web-2")?;
        self.fill("#island", "staging")?;
        self.activate("#create", "Create 2 machines?")?;
        self.finish_operation("#do")?;
        self.activate("[aria-label='Stop web-2']", "Stop 1 machine?")?;
        self.finish_operation("#do")?;
        self.shell.check_output("cat $LAB/instances/*.json", 0, &["running", "stopped"])?;
        self.check_page("machines")?;

        self.activate(".heading a", "Destroy 2 machines?")?;
        self.check_page("machines-destroy")?;
        self.finish_operation("#do")?;
        self.browser.wait_for("No machines found")?;
        ensure!(std::fs::read_dir(instances)?.next().is_none(), "an instance is left");
        Ok(())
    }

    /// Makes `minion-1` a cloud minion, and returns the directory of its provider's instances.
    fn configure_a_provider(&self) -> anyhow::Result<PathBuf> {
        let instances = self.dir.join("instances");
        let program =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../ops/docs/reference/cloud-program.py");
        let cloud = json!({"cloud": {
            "providers": {"lab": {
                "driver": "program",
                "program": program,
                "options": {"directory": instances},
            }},
            "profiles": {"small": {"provider": "lab", "image": "debian", "deploy": false}},
        }});

        let pillar = self.dir.join("cloud-pillar");
        std::fs::create_dir(&instances)?;
        std::fs::create_dir(&pillar)?;
        std::fs::write(pillar.join("top.sls"), "base: {minion-1: [cloud]}")?;
        std::fs::write(pillar.join("cloud.sls"), cloud.to_string())?;
        self.shell.retry("saltern files push --pillar $LAB/cloud-pillar")?;
        self.shell.retry(r#"saltern config set cloud_minions '["minion-1"]'"#)?;
        Ok(instances)
    }

    /// Starts an operation with the button `selector`, waits for its success, and opens the list of
    /// machines.
    fn finish_operation(&mut self, selector: &str) -> anyhow::Result<()> {
        self.activate(selector, "Machines: ")?;
        self.browser.wait_for("succeeded")?;
        self.check_page("machines-operation")?;
        self.open("/ui/machines")
    }

    fn check_for_drift(&mut self) -> anyhow::Result<()> {
        std::fs::write(self.dir.join("out/minion-2"), "by-hand\n")?;
        self.open("/ui/drift")?;
        ensure!(!self.browser.text()?.contains("by-hand"), "the drift is known before the check");

        self.activate("#check", "Plan of the highstate on *")?;
        self.browser.wait_for("2 of 2")?;

        self.open("/ui/drift")?;
        self.browser.wait_for("-by-hand")?;
        self.check_page("drift")
    }

    fn dry_run_with_help(&mut self) -> anyhow::Result<()> {
        self.open("/ui/run?target=*")?;
        self.fill("#function", "state.apply")?;
        self.tick("#dry_run")?;
        self.activate("#help", "Run")?;
        self.browser.wait_for("Help on state.apply")?;
        self.check_page("run")?;

        self.activate("#preview", "Run this job?")?;
        self.browser.wait_for("Dry run on 2 minions")?;
        self.start_job()?;
        self.browser.wait_for("-by-hand")?;
        self.check_files(["two", "by-hand"])
    }

    /// Checks that a job with two lines of arguments and a batch size is repeated unchanged.
    fn run_in_batches_and_again(&mut self) -> anyhow::Result<()> {
        self.open("/ui/run?target=*")?;
        self.fill("#function", "cmd.run")?;
        self.fill("#arguments", &format!("echo ran >> runs\ncwd={}", self.dir.display()))?;
        self.fill("#batch", "1")?;
        self.activate("#preview", "Run this job?")?;
        self.check_page("run-preview")?;
        self.start_job()?;
        self.browser.wait_for("1 at a time")?;
        self.check_runs(2)?;

        self.browser.wait_for("Run again…")?;
        self.activate("#again", "Run this job?")?;
        self.start_job()?;
        self.browser.wait_for("1 at a time")?;
        self.check_runs(4)
    }

    /// Saves the job that the browser shows, and runs it from the command line and the browser.
    fn save_run_and_delete_a_job(&mut self) -> anyhow::Result<()> {
        self.browser.wait_for("Run again…")?;
        self.activate("#again", "Run this job?")?;
        self.browser.tab_to("#save-as")?;
        self.browser.press("Enter")?;
        self.fill("#name", "count/runs")?;
        self.browser.press("Enter")?;
        self.browser.wait_for("1 saved job")?;
        self.check_page("saved-jobs")?;

        self.shell.check_output("saltern job saved list", 0, &["count/runs", "1 at a time"])?;
        self.shell.run("saltern job saved run count/runs")?;
        self.check_runs(6)?;

        self.activate("main a[href^='/ui/run?saved=']", "Run this job?")?;
        self.start_job()?;
        self.check_runs(8)?;

        self.open("/ui/run")?;
        self.activate("main a[href$='/delete']", "Delete this saved job?")?;
        self.activate("#do", "Run")?;
        self.browser.wait_for("There are none.")?;

        let expected = "does not exist, or has a target that you may not read";
        self.shell
            .run(&format!("(! saltern job saved run count/runs) 2>&1 | grep '{expected}'"))?;
        Ok(())
    }

    fn create_and_revoke_a_token(&mut self) -> anyhow::Result<()> {
        self.open("/ui/tokens")?;
        self.fill("#name", "support")?;
        self.fill("#targets", "minion-1")?;
        self.check_page("tokens")?;
        self.activate("#do", "Token created")?;

        let token = self.browser.evaluate("document.querySelector('#new-token').textContent")?;
        let token = token.as_str().context("the page shows no token")?;
        self.shell.run(&format!("umask 077; echo '{token}' > $LAB/support.token"))?;
        let saltern = format!("saltern {} --token-file $LAB/support.token", self.remote_options);
        let whoami = format!("{saltern} token whoami");
        self.shell.check_output(&whoami, 0, &["support", "viewer", "minion-1"])?;

        // A limited token sees only the saved jobs for its own minions.
        self.shell.run("saltern job saved create own minion-1 test.ping")?;
        self.shell.run("saltern job saved create foreign minion-2 test.ping")?;
        let listed = self.shell.check_output(&format!("{saltern} job saved list"), 0, &["own"])?;
        ensure!(!listed.contains("foreign"), "{listed}");

        self.open("/ui/tokens")?;
        ensure!(!self.browser.text()?.contains(token), "the list shows the token's secret");
        self.activate("a[aria-label='Revoke support']", "Revoke this token?")?;
        self.activate("#do", "Tokens")?;
        self.shell.check_output(&whoami, 77, &[]).map(drop)
    }

    fn read_the_secrets_and_the_audit_log(&mut self) -> anyhow::Result<()> {
        self.shell.run(&format!("echo {SECRET} | saltern secret set db --minion 'db-*'"))?;
        self.open("/ui/secrets")?;
        self.browser.wait_for("db-*")?;
        ensure!(!self.browser.text()?.contains(SECRET), "the page shows a secret's value");
        self.check_page("secrets")?;

        self.open("/ui/audit")?;
        self.browser.wait_for("saved-job.delete")?;
        self.check_page("audit")?;
        self.fill("#action", "token.*")?;
        self.browser.press("Enter")?;
        let is_filtered =
            "location.search.includes('action=') && document.readyState === 'complete'";
        self.browser.wait("the filtered log", is_filtered)?;

        let text = self.browser.text()?;
        ensure!(text.contains("token.revoke") && !text.contains("saved-job.delete"), "{text}");
        Ok(())
    }

    /// Pushes a state tree that writes `content` into the file of each minion.
    fn push(&self, content: &str) -> anyhow::Result<()> {
        let tree = self.dir.join("salt");
        let state = format!(
            "{}/out/{{{{ grains.id }}}}:\n  file.managed: [contents: {content}, makedirs: True]\n",
            self.dir.display()
        );

        std::fs::create_dir_all(&tree)?;
        std::fs::write(tree.join("top.sls"), "base: {'*': [shop]}")?;
        std::fs::write(tree.join("shop.sls"), state)?;
        self.shell.retry("saltern files push $LAB/salt").map(drop)
    }

    /// Makes a plan for both minions, and waits until its page offers to apply it.
    fn make_a_plan(&mut self) -> anyhow::Result<()> {
        self.open("/ui/plan?target=minion-*")?;
        self.start_job()?;
        self.browser.wait_for("Apply…")
    }

    /// Confirms the job on the current page, and waits until both minions have returned.
    fn start_job(&mut self) -> anyhow::Result<()> {
        self.browser.tab_to("#do")?;
        self.browser.press("Enter")?;
        self.browser.wait("the page of the job", "location.pathname.startsWith('/ui/jobs/2')")?;
        self.browser.wait_for("2 of 2")
    }

    fn read_files(&self) -> anyhow::Result<[String; 2]> {
        let read = |minion: &str| -> anyhow::Result<String> {
            Ok(std::fs::read_to_string(self.dir.join("out").join(minion))?.trim().to_owned())
        };
        Ok([read("minion-1")?, read("minion-2")?])
    }

    fn check_files(&self, expected: [&str; 2]) -> anyhow::Result<()> {
        let contents = self.read_files()?;
        ensure!(contents == expected, "the hosts have {contents:?} instead of {expected:?}");
        Ok(())
    }

    /// Checks how often the minions together have run the command that counts its runs.
    fn check_runs(&self, expected: usize) -> anyhow::Result<()> {
        let runs = std::fs::read_to_string(self.dir.join("runs"))?;
        ensure!(runs == "ran\n".repeat(expected), "{runs:?} instead of {expected} runs");
        Ok(())
    }

    fn open(&mut self, path: &str) -> anyhow::Result<()> {
        self.browser.open(&format!("{}{path}", self.base))
    }

    fn fill(&mut self, selector: &str, text: &str) -> anyhow::Result<()> {
        self.browser.tab_to(selector)?;
        self.browser.type_in(text)
    }

    fn tick(&mut self, selector: &str) -> anyhow::Result<()> {
        self.browser.tab_to(selector)?;
        self.browser.press(" ")
    }

    /// Presses the link or button `selector`, and waits for a page whose title begins with `title`.
    fn activate(&mut self, selector: &str, title: &str) -> anyhow::Result<()> {
        self.browser.tab_to(selector)?;
        self.browser.press("Enter")?;
        let has_arrived = format!(
            "document.title.startsWith({}) && document.readyState === 'complete'",
            json!(title)
        );
        self.browser.wait(title, &has_arrived)
    }

    /// Checks that the current page fits a phone and a laptop, and saves it if that was asked for.
    fn check_page(&mut self, name: &str) -> anyhow::Result<()> {
        for (is_dark, width) in [(true, 390), (false, 390), (true, 1280), (false, 1280)] {
            self.browser.emulate_screen(is_dark, width)?;
            let fits = format!("document.documentElement.scrollWidth <= {width}");
            self.browser.wait(&format!("the page {name} to fit {width} pixels"), &fits)?;

            if let Some(dir) = std::env::var_os("SALTERN_SCREENSHOTS") {
                let scheme = if is_dark { "dark" } else { "light" };
                std::fs::create_dir_all(&dir)?;
                let file = Path::new(&dir).join(format!("action-{name}-{width}-{scheme}.png"));
                self.browser.screenshot(&file)?;
            }
        }
        Ok(())
    }
}
