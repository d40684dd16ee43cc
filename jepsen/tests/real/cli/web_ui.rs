//! The web page in a browser, by keyboard alone: signing in, a key, a job that is watched while the
//! leader is killed, the report of a drill; and that every page fits a phone, keeps to its policy
//! and says so when its master is gone.
//!
//! With `SALTERN_SCREENSHOTS=DIR` every page is photographed, in both colour schemes and in two
//! widths.

use anyhow::{Context, ensure};
use saltern_jepsen::real::browser::{Browser, program};
use saltern_jepsen::real::{Wish, World, said};
use saltern_wire::api::drills::ReportSummary;
use saltern_wire::api::{ClusterStatus, KeyView};
use saltern_wire::key::KeyState;
use serde_json::json;
use std::path::PathBuf;

/// Minions that are there from the start; one more comes and is let in by the page.
const MINIONS: usize = 3;

/// The pages that show something without being asked for anything.
const PAGES: [&str; 9] = [
    "/ui/",
    "/ui/minions",
    "/ui/keys",
    "/ui/jobs",
    "/ui/run",
    "/ui/files",
    "/ui/mine",
    "/ui/events",
    "/ui/drills",
];

/// A cluster and a browser on the page of one of its masters.
struct Visit {
    world: World,
    browser: Browser,
    /// The master whose page it is.
    own: usize,
    /// What every master was sent of a drill.
    report: ReportSummary,
}

impl Visit {
    fn address_of(&self, number: usize, path: &str) -> String {
        let fleet = &self.world.cluster.fleet;
        format!("https://{}:{}{path}", fleet.masters[number].address, fleet.ports().api)
    }

    fn open(&mut self, path: &str) -> anyhow::Result<()> {
        let address = self.address_of(self.own, path);
        self.browser.open(&address)
    }

    fn sign_in(&mut self) -> anyhow::Result<()> {
        let token = std::fs::read_to_string(
            self.world.cluster.fleet.masters[self.own].data().join("api.token"),
        )?;
        self.open("/ui/keys")?;
        self.browser.wait_for("Sign in")?;
        self.browser.tab_to("#token")?;
        self.browser.type_in("not-the-token")?;
        self.browser.press("Enter")?;
        self.browser.wait_for("This token is not good here")?;
        self.browser.tab_to("#token")?;
        self.browser.type_in(token.trim())?;
        self.browser.press("Enter")?;

        // It was the keys that were asked for.
        self.browser.wait_for("Signed in as")?;
        let title = self.browser.value("document.title")?;
        ensure!(title == "Keys · Saltern", "{title}");

        let seen = self.browser.value("document.cookie")?;
        ensure!(seen == "", "a script sees the session: {seen}");
        Ok(())
    }

    /// Accepts the key of `minion`, which waits, and sees that it is accepted.
    fn accept(&mut self, minion: &str) -> anyhow::Result<()> {
        let browser = &mut self.browser;
        browser.tab_to(&format!("input[aria-label='Choose {minion}']"))?;
        browser.press(" ")?;
        browser.tab_to("button[value=accept]")?;
        browser.press("Enter")?;
        browser.wait_for("Accept keys?")?;
        browser.wait_for(minion)?;
        browser.tab_to("#do")?;
        browser.press("Enter")?;
        browser.wait_for("1 key accepted.")
    }

    /// Starts a job that takes a while, on every minion.
    fn run(&mut self) -> anyhow::Result<()> {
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
        browser.wait_for("Run it on 4 minions")?;
        browser.tab_to("#do")?;
        browser.press("Enter")?;
        browser.wait(
            "the job's page",
            "document.title.startsWith('Job ') && document.readyState === 'complete'",
        )?;
        browser.wait_for("0 of 4")
    }

    /// Finds the report of the drill in the list, opens it and reads what it came to.
    fn read_the_report(&mut self) -> anyhow::Result<()> {
        self.open("/ui/drills")?;
        let name = self.report.name.as_str();
        let verdict = self.report.verdict.as_deref().context("it has a verdict")?;
        let browser = &mut self.browser;
        browser.wait_for("transfer-leader")?;
        browser.tab_to(&format!("main a[href='/ui/drills/{name}']"))?;
        browser.press("Enter")?;
        browser.wait("the report", &format!("document.title.startsWith('Drill {name}')"))?;
        browser.wait_for("Another master leads at once")?;
        let fact = "[...document.querySelectorAll('main dt')].find(name => name.textContent === \
                    'Verdict')";
        let shown = browser.value(&format!("{fact}?.nextElementSibling?.textContent"))?;
        let says = shown.as_str().is_some_and(|shown| shown.ends_with(verdict));
        ensure!(says, "the page says {shown}, the report {verdict:?}");

        let text = browser.text()?;
        ensure!(text.contains("Write gap ms") && text.contains("Objectives"), "{text}");
        Ok(())
    }

    /// Sees a push arrive without loading anything, and which master does not have it.
    fn watch_a_push(&mut self, dead: &str) -> anyhow::Result<()> {
        self.open("/ui/files")?;
        self.browser.wait_for("This page updates itself.")?;
        let revision = crate::files::revisions::steps::push(&self.world, self.own, "for the page")?;
        self.browser.wait_for(&revision.commit.short())?;
        self.browser.tab_to("main a[href^='/ui/files?']")?;
        self.browser.press("Enter")?;
        self.browser.wait_for("Usable revisions")?;
        self.browser.wait_for(&format!("{dead} does not answer"))
    }

    /// What every page has to be, however it is looked at.
    fn look_at_every_page(&mut self) -> anyhow::Result<()> {
        let dir = std::env::var_os("SALTERN_SCREENSHOTS").map(PathBuf::from);
        let job = self.browser.value(
            "document.querySelector('main a[href^=\"/ui/jobs/2\"]')?.getAttribute('href')",
        )?;
        let mut pages: Vec<String> = PAGES.map(str::to_owned).to_vec();
        pages.push("/ui/minions/minion-1".into());
        pages.push(format!("/ui/drills/{}", self.report.name));
        pages.push("/ui/files?environment=base".into());
        pages.push("/ui/mine?function=network.ip_addrs".into());
        pages.push("/ui/run?target=minion-*&function=cmd.run&arguments=uptime".into());

        if let Some(job) = job.as_str() {
            pages.extend([
                job.to_owned(),
                format!("{job}/minion-1"),
                format!("{job}/change?operation=kill"),
            ]);
        }

        for (at, page) in pages.iter().enumerate() {
            for (is_dark, width) in [(false, 1280), (true, 1280), (false, 390), (true, 390)] {
                if dir.is_none() && (is_dark || width != 390) {
                    continue;
                }

                self.browser.look(is_dark, width)?;
                self.open(page)?;
                let wide = self.browser.value("document.documentElement.scrollWidth")?;
                ensure!(
                    wide.as_u64() <= Some(width.into()),
                    "{page} is {wide} pixels wide on a screen of {width}"
                );

                if let Some(dir) = &dir {
                    let name: String =
                        page.chars().map(|c| if c.is_alphanumeric() { c } else { '_' }).collect();
                    let scheme = if is_dark { "dark" } else { "light" };
                    std::fs::create_dir_all(dir)?;
                    self.browser
                        .photograph(&dir.join(format!("{at:02}{name}-{width}-{scheme}.png")))?;
                }
            }
        }

        self.browser.look(false, 1280)
    }

    fn require_no_complaints(&mut self) -> anyhow::Result<()> {
        // One more question, so that what is on its way has come.
        self.browser.text()?;
        let complaints = self.browser.complaints();
        ensure!(complaints.is_empty(), "the browser complains:\n{}", complaints.join("\n"));
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_accepted_and_a_job_watched_through_the_leaders_death_by_keyboard_alone()
-> anyhow::Result<()> {
    ensure!(program().is_some(), "there is no chromium: run ops/setup --tests, which installs it");
    let minion_extra = "mine_functions:\n  network.ip_addrs: []\n".to_owned();
    let mut world = World::masters_of(Wish {
        masters: 3,
        minions: MINIONS + 1,
        minion_extra,
        ..Wish::default()
    })
    .await?;
    let started = start_minions(&mut world).await;
    started?;
    let report = drill(&mut world).await?;
    let leader = world.leader(0).await?;
    let own = (leader + 1) % 3;

    // A browser is asked in steps that wait: they are this test's own thread's.
    tokio::task::block_in_place(|| {
        let browser = Browser::start()?;
        let mut visit = Visit { world, browser, own, report };
        visit.sign_in()?;
        visit.browser.wait_for("minion-4")?;
        visit.accept("minion-4")?;

        // The page hears of it by itself.
        visit.open("/ui/minions")?;
        visit.browser.wait_for("Connected: 4 of 4 minions")?;
        visit.run()?;
        visit.world.kill_master(leader)?;

        // Nothing is loaded by hand from here on.
        visit.browser.wait_for("4 of 4")?;
        visit.browser.wait_for("The job is done.")?;
        let text = visit.browser.text()?;
        ensure!(text.matches("done-by-hand").count() >= 4, "{text}");

        visit.require_no_complaints()?;
        visit.open("/ui/")?;
        let name = visit.world.cluster.fleet.masters[leader].name.clone();
        visit.browser.wait_for(&format!("{name} does not answer."))?;
        visit.browser.wait_for("One more failure of a voting master stops writes.")?;
        visit.read_the_report()?;
        visit.watch_a_push(&name)?;
        visit.open("/ui/jobs")?;
        visit.look_at_every_page()?;
        visit.require_no_complaints()?;
        sees_its_master_die(&mut visit)?;
        visit.require_no_complaints()
    })
}

/// The page's own master is killed: it says since when it shows old things, and where to go.
fn sees_its_master_die(visit: &mut Visit) -> anyhow::Result<()> {
    visit.open("/ui/")?;
    visit.browser.wait_for("This page updates itself.")?;
    visit.world.kill_master(visit.own)?;
    visit.browser.wait_for("This master has not answered since")?;
    let links = visit.browser.value("document.querySelectorAll('#silent a').length")?;
    ensure!(links == json!(2), "{links} other masters are named");
    Ok(())
}

/// Runs the smallest drill of all as an operator does, and gives what the masters keep of it. What
/// it came to is not this test's affair: the machine is busy.
async fn drill(world: &mut World) -> anyhow::Result<ReportSummary> {
    let mut client = world.cluster.client(0);
    client.put::<_, serde_json::Value>("/v1/config/drills_allowed", &json!(true)).await?;
    for number in 0..3 {
        let told = |settings: &serde_json::Value| settings["drills_allowed"] == true;
        world.cluster.wait(number, "the setting to be known", "/v1/config", told).await?;
    }

    let cluster =
        client.get::<ClusterStatus>("/v1/cluster/status", "").await?.value.cluster.to_string();
    let reports = world.dir.path().join("reports").display().to_string();
    let mut command = tokio::process::Command::new(&world.cluster.fleet.binaries().cli);
    command.args(["drill", "run", "transfer-leader", "--confirm", &cluster, "--reports", &reports]);
    command
        .env("SALTERN_SERVER", world.cluster.fleet.server_list())
        .env("NO_COLOR", "1")
        .kill_on_drop(true);
    let output = command.stdin(std::process::Stdio::null()).output().await?;
    ensure!(matches!(output.status.code(), Some(0 | 1)), "{}", said(&output));

    let kept = client.get::<Vec<ReportSummary>>("/v1/drills", "").await?.value;
    kept.into_iter()
        .next()
        .with_context(|| format!("no master keeps the report: {}", said(&output)))
}

/// Three minions whose keys are accepted, and one that waits.
async fn start_minions(world: &mut World) -> anyhow::Result<()> {
    let ca = world.cluster.ca_fingerprint.clone();
    for number in 0..=MINIONS {
        world.cluster.fleet.write_minion(number, &ca)?;
    }

    for number in 0..MINIONS {
        world.cluster.fleet.start_minion(number)?;
    }

    let waiting = |wanted: usize| {
        move |keys: &Vec<KeyView>| {
            keys.iter().filter(|key| key.state == KeyState::Pending).count() == wanted
        }
    };
    world.cluster.wait(0, "three keys", "/v1/keys", waiting(MINIONS)).await?;
    world.cluster.accept_all(0).await.context("accepting")?;
    world.cluster.wait_for_connected(0, MINIONS).await?;
    world.cluster.fleet.start_minion(MINIONS)?;
    world.cluster.wait(0, "the fourth key", "/v1/keys", waiting(1)).await?;
    Ok(())
}
