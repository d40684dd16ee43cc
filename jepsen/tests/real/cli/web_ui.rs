//! Tests the web UI in a real browser, using only the keyboard. The test signs in, accepts a key,
//! watches a job while the leader is killed, and reads the report of a drill. It also checks that
//! every page fits a phone screen and obeys its content security policy, and that a page reports
//! the loss of its master.
//!
//! With `SALTERN_SCREENSHOTS=DIR`, the test saves a screenshot of every page in both colour schemes
//! and at two widths.

use anyhow::{Context, ensure};
use saltern_api_types::KeyView;
use saltern_api_types::drill_reports::ReportSummary;
use saltern_api_types::endpoints::{
    ChangeSetting, Endpoint, ListDrillReports, ListKeys, ListSettings, ShowClusterStatus,
};
use saltern_jepsen::real::browser::{Browser, program};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};
use saltern_model::key::KeyState;
use serde_json::json;
use std::path::PathBuf;

/// The number of minions whose keys are accepted at the start. The test accepts one more through
/// the web UI.
const MINIONS: usize = 3;

/// The pages of the web UI that need no parameters.
const PAGES: &[&str] = &[
    "/ui/",
    "/ui/minions",
    "/ui/statistics",
    "/ui/packages",
    "/ui/keys",
    "/ui/machines",
    "/ui/jobs",
    "/ui/run",
    "/ui/rollouts",
    "/ui/files",
    "/ui/mine",
    "/ui/events",
    "/ui/reactor",
    "/ui/orchestrations",
    "/ui/schedules",
    "/ui/returners",
    "/ui/windows",
    "/ui/peers",
    "/ui/masters",
    "/ui/settings",
    "/ui/drills",
];

/// A test cluster and a browser that shows the web UI of one of its masters.
struct WebUiVisit {
    test_cluster: RealCluster,
    browser: Browser,
    /// The index of the master whose web UI the browser shows.
    ui_master: usize,
    /// The summary of the stored report of a drill (a rehearsed failure), which the test opens in
    /// the web UI.
    report: ReportSummary,
}

impl WebUiVisit {
    fn url_of(&self, number: usize, path: &str) -> String {
        let fleet = &self.test_cluster.cluster.fleet;
        format!("https://{}:{}{path}", fleet.masters[number].address, fleet.ports().api)
    }

    fn open(&mut self, path: &str) -> anyhow::Result<()> {
        let address = self.url_of(self.ui_master, path);
        self.browser.open(&address)
    }

    /// Signs in with the master's admin token, after checking that a wrong token is rejected. Also
    /// checks that scripts cannot read the session cookie.
    fn sign_in(&mut self) -> anyhow::Result<()> {
        let token = std::fs::read_to_string(
            self.test_cluster.cluster.fleet.masters[self.ui_master].data().join("api.token"),
        )?;
        self.open("/ui/keys")?;
        self.browser.wait_for("Sign in")?;
        self.browser.tab_to("#token")?;
        self.browser.type_in("not-the-token")?;
        self.browser.press("Enter")?;
        self.browser.wait_for("The token is invalid")?;
        self.browser.tab_to("#token")?;
        self.browser.type_in(token.trim())?;
        self.browser.press("Enter")?;

        // After signing in, the browser returns to the page that it first requested.
        self.browser.wait_for("Signed in as")?;
        let title = self.browser.evaluate("document.title")?;
        ensure!(title == "Keys · Saltern", "{title}");

        let cookies = self.browser.evaluate("document.cookie")?;
        ensure!(cookies == "", "a script sees the session: {cookies}");
        Ok(())
    }

    /// Accepts the pending key of `minion` on the keys page, and waits for the confirmation.
    fn accept(&mut self, minion: &str) -> anyhow::Result<()> {
        let browser = &mut self.browser;
        browser.tab_to(&format!("input[aria-label='Select {minion}']"))?;
        browser.press(" ")?;
        browser.tab_to("button[value=accept]")?;
        browser.press("Enter")?;
        browser.wait_for("Accept keys?")?;
        browser.wait_for(minion)?;
        browser.tab_to("#do")?;
        browser.press("Enter")?;
        browser.wait_for("1 key accepted.")
    }

    /// Starts a three-second job on all minions through the form, and waits for the job's page.
    fn start_job(&mut self) -> anyhow::Result<()> {
        self.open("/ui/run")?;
        let browser = &mut self.browser;
        for (field, text) in [
            ("#target", "*"),
            ("#function", "cmd.run"),
            ("#arguments", "sleep 3; echo done-by-hand"),
        ] {
            browser.tab_to(field)?;
            browser.type_in(text)?;
        }

        browser.tab_to("main button")?;
        browser.press("Enter")?;
        browser.wait_for("Run on 4 minions")?;
        browser.tab_to("#do")?;
        browser.press("Enter")?;
        browser.wait(
            "the job's page",
            "document.title.startsWith('cmd.run sleep 3; echo done-by-hand on *') && \
             document.readyState === 'complete'",
        )?;
        browser.wait_for("0 of 4")
    }

    /// Opens the report of the drill (a rehearsed failure) that the test ran, and checks that the
    /// page shows its verdict and measurements.
    fn read_the_report(&mut self) -> anyhow::Result<()> {
        self.open("/ui/drills")?;
        let name = self.report.name.as_str();
        let verdict = self.report.verdict.as_deref().context("the report has no verdict")?;
        let browser = &mut self.browser;
        browser.wait_for("transfer-leader")?;
        browser.tab_to(&format!("main a[href='/ui/drills/{name}']"))?;
        browser.press("Enter")?;
        browser.wait("the report", &format!("document.title.startsWith('Drill {name}')"))?;
        browser.wait_for("Another master becomes the leader immediately")?;
        let verdict_label = "[...document.querySelectorAll('main dt')].find(name => name.textContent === \
                    'Verdict')";
        let shown =
            browser.evaluate(&format!("{verdict_label}?.nextElementSibling?.textContent"))?;
        let shows_verdict = shown.as_str().is_some_and(|shown| shown.ends_with(verdict));
        ensure!(shows_verdict, "the page says {shown}, the report {verdict:?}");

        let text = browser.text()?;
        ensure!(text.contains("Write gap ms") && text.contains("Objectives"), "{text}");
        Ok(())
    }

    /// Pushes files and checks that the files page shows the new revision without a reload. Also
    /// checks that the environment's page reports the killed master `dead_master` as not
    /// responding, and that the revision's page has its diff and its files.
    fn watch_a_push(&mut self, dead_master: &str) -> anyhow::Result<()> {
        crate::files::revisions::steps::push(&self.test_cluster, self.ui_master, "at first")?;
        self.open("/ui/files")?;
        self.browser.wait_for("This page updates automatically.")?;
        let revision = crate::files::revisions::steps::push(
            &self.test_cluster,
            self.ui_master,
            "for the page",
        )?;
        self.browser.wait_for(&revision.commit.short())?;
        self.browser.tab_to("main a[href^='/ui/files?']")?;
        self.browser.press("Enter")?;
        self.browser.wait_for("Revisions that jobs can use")?;
        self.browser.wait_for(&format!("{dead_master} is unreachable"))?;

        for (link, expected) in [
            ("main th a[href^='/ui/files/revision']", "+for the page"),
            (".tabs a[href$='view=files']", "Files by path"),
            (".tabs a[href$='view=minions']", "4 minions without it"),
        ] {
            self.browser.tab_to(link)?;
            self.browser.press("Enter")?;
            self.browser.wait_for(expected)?;
        }
        Ok(())
    }

    /// Opens every page of the web UI and checks that it fits the width of a phone screen. With
    /// `SALTERN_SCREENSHOTS`, also saves screenshots in both colour schemes and at two widths.
    ///
    /// The browser should be on the jobs page, from which the link to one job is taken.
    fn check_every_page_fits(&mut self) -> anyhow::Result<()> {
        let screenshot_dir = std::env::var_os("SALTERN_SCREENSHOTS").map(PathBuf::from);

        // Find the first link to a job. A jid begins with the year, hence the 2.
        let job_link = self.browser.evaluate(
            "document.querySelector('main a[href^=\"/ui/jobs/2\"]')?.getAttribute('href')",
        )?;
        let mut pages: Vec<String> = PAGES.iter().copied().map(str::to_owned).collect();
        pages.push("/ui/minions/minion-1".into());
        pages.push(format!("/ui/drills/{}", self.report.name));
        pages.push("/ui/files?environment=base".into());
        for view in ["changes", "files", "minions"] {
            pages.push(format!("/ui/files/revision?view={view}"));
        }
        pages.push("/ui/mine?function=network.ip_addrs".into());
        pages.push("/ui/run?target=minion-*&function=cmd.run&arguments=uptime".into());

        if let Some(job_link) = job_link.as_str() {
            pages.extend([
                job_link.to_owned(),
                format!("{job_link}/minion-1"),
                format!("{job_link}/change?operation=kill"),
            ]);
        }

        for (index, page) in pages.iter().enumerate() {
            for (is_dark, width) in [(false, 1280), (true, 1280), (false, 390), (true, 390)] {
                // Without screenshots, the narrow light variant is enough.
                if screenshot_dir.is_none() && (is_dark || width != 390) {
                    continue;
                }

                self.browser.emulate_screen(is_dark, width)?;
                self.open(page)?;
                let page_width = self.browser.evaluate("document.documentElement.scrollWidth")?;
                ensure!(
                    page_width.as_u64() <= Some(width.into()),
                    "{page} is {page_width} pixels wide on a screen of {width}"
                );

                if let Some(screenshot_dir) = &screenshot_dir {
                    let name: String =
                        page.chars().map(|c| if c.is_alphanumeric() { c } else { '_' }).collect();
                    let scheme = if is_dark { "dark" } else { "light" };
                    std::fs::create_dir_all(screenshot_dir)?;
                    self.browser.screenshot(
                        &screenshot_dir.join(format!("{index:02}{name}-{width}-{scheme}.png")),
                    )?;
                }
            }
        }

        self.browser.emulate_screen(/* is_dark */ false, 1280)
    }

    /// Fails if the browser has logged an error, such as a violation of the content security
    /// policy.
    fn require_no_complaints(&mut self) -> anyhow::Result<()> {
        // Make one more round trip to the browser, so that its pending log messages arrive.
        self.browser.text()?;
        let complaints = self.browser.take_page_errors();
        ensure!(complaints.is_empty(), "the browser complains:\n{}", complaints.join("\n"));
        Ok(())
    }
}

/// Drives the web UI in Chromium: signs in, accepts a key, starts a job, kills the leader and
/// checks that the pages keep working.
///
/// A drill is a rehearsed failure, whose report the UI shows. Complaints are errors that the
/// browser reports for a page.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_web_ui_works_by_keyboard_and_survives_the_death_of_the_leader() -> anyhow::Result<()> {
    ensure!(program().is_some(), "there is no chromium; run ops/setup --services");
    let minion_extra = "mine_functions:\n  network.ip_addrs: []\n".to_owned();
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 3,
        minions: MINIONS + 1,
        minion_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    start_minions(&mut test_cluster).await?;
    let report = run_drill(&mut test_cluster).await?;
    let leader = test_cluster.leader(0).await?;
    let follower = (leader + 1) % 3;

    // The browser's calls block, so run them outside the async runtime. The browser uses a
    // follower's web UI, which outlives the leader.
    tokio::task::block_in_place(|| {
        let browser = Browser::start()?;
        let mut visit = WebUiVisit { test_cluster, browser, ui_master: follower, report };
        visit.sign_in()?;
        visit.browser.wait_for("minion-4")?;
        visit.accept("minion-4")?;

        // The list of minions updates by itself when the accepted minion connects.
        visit.open("/ui/minions?presence=connected")?;
        visit.browser.wait_for("1 to 4 of 4 minions")?;
        visit.start_job()?;
        visit.test_cluster.kill_master(leader)?;

        // The job's page must show all returns without a reload, although the leader is dead.
        visit.browser.wait_for("4 of 4")?;
        visit.browser.wait_for("The job is done.")?;
        let text = visit.browser.text()?;

        // The text is in the title, in the call, and in each of the four returns.
        ensure!(text.matches("done-by-hand").count() >= 6, "{text}");

        visit.require_no_complaints()?;

        // The other pages still work, and they report the dead master.
        visit.open("/ui/")?;
        let name = visit.test_cluster.cluster.fleet.masters[leader].name.clone();
        visit.browser.wait_for(&format!("Master {name} is unreachable."))?;
        visit.browser.wait_for("writes stop if one more voting master fails.")?;
        visit.browser.tab_to(&format!(".troubles a[href='/ui/masters#master-{name}']"))?;
        visit.browser.press("Enter")?;
        visit.browser.wait_for("Masters by region")?;
        visit.read_the_report()?;
        visit.watch_a_push(&name)?;
        visit.open("/ui/jobs")?;
        visit.check_every_page_fits()?;
        visit.require_no_complaints()?;
        check_page_reports_its_dead_master(&mut visit)?;
        visit.require_no_complaints()
    })
}

/// Kills the master that serves the web UI. Checks that the open page reports since when it is
/// stale, and links to the two other masters.
fn check_page_reports_its_dead_master(visit: &mut WebUiVisit) -> anyhow::Result<()> {
    visit.open("/ui/")?;
    visit.browser.wait_for("This page updates automatically.")?;
    visit.test_cluster.kill_master(visit.ui_master)?;
    visit.browser.wait_for("This master has not responded since")?;
    let links = visit.browser.evaluate("document.querySelectorAll('#silent a').length")?;
    ensure!(links == json!(2), "{links} other masters are named");
    Ok(())
}

/// Runs the smallest drill (a rehearsed failure), `transfer-leader`, through the CLI. Returns the
/// summary of the report that the masters store. The drill's verdict does not matter here, because
/// it may fail on a busy machine.
async fn run_drill(test_cluster: &mut RealCluster) -> anyhow::Result<ReportSummary> {
    let mut client = test_cluster.cluster.client(0);
    client.send(ChangeSetting { name: "drills_allowed".into() }.body(&json!(true))).await?;
    for number in 0..3 {
        let is_allowed = |settings: &serde_json::Value| settings["drills_allowed"] == true;
        test_cluster
            .cluster
            .wait(number, "the setting to be known", ListSettings.undecoded(), is_allowed)
            .await?;
    }

    let cluster = client.send(ShowClusterStatus).await?.value.cluster.to_string();
    let reports = test_cluster.dir.path().join("reports").display().to_string();
    let mut command = tokio::process::Command::new(&test_cluster.cluster.fleet.binaries().cli);
    command.args(["drill", "run", "transfer-leader", "--confirm", &cluster, "--reports", &reports]);
    command
        .env("SALTERN_SERVER", test_cluster.cluster.fleet.server_list())
        .env("NO_COLOR", "1")
        .kill_on_drop(true);
    let output = command.stdin(std::process::Stdio::null()).output().await?;
    ensure!(matches!(output.status.code(), Some(0 | 1)), "{}", describe_output(&output));

    let stored = client.send(ListDrillReports).await?.value;
    stored
        .into_iter()
        .next()
        .with_context(|| format!("no master keeps the report: {}", describe_output(&output)))
}

/// Starts [`MINIONS`] minions and accepts their keys, then starts one more whose key stays pending.
async fn start_minions(test_cluster: &mut RealCluster) -> anyhow::Result<()> {
    let ca = test_cluster.cluster.ca_fingerprint.clone();
    for number in 0..=MINIONS {
        test_cluster.cluster.fleet.write_minion_config(number, &ca)?;
    }

    for number in 0..MINIONS {
        test_cluster.cluster.fleet.start_minion(number)?;
    }

    let has_pending_keys = |expected: usize| {
        move |keys: &Vec<KeyView>| {
            keys.iter().filter(|key| key.state == KeyState::Pending).count() == expected
        }
    };
    test_cluster.cluster.wait(0, "three keys", ListKeys, has_pending_keys(MINIONS)).await?;
    test_cluster.cluster.accept_all(0).await.context("accepting")?;
    test_cluster.cluster.wait_for_connected(0, MINIONS).await?;
    test_cluster.cluster.fleet.start_minion(MINIONS)?;
    test_cluster.cluster.wait(0, "the fourth key", ListKeys, has_pending_keys(1)).await?;
    Ok(())
}
