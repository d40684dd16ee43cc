//! Tests the pages about minions in a real browser. Using only the keyboard, an operator finds the
//! minion whose state run has failed, reads why, makes a plan and applies it. The operator also
//! zooms into a graph, sorts the list, and freezes a selection.
//!
//! With `SALTERN_SCREENSHOTS=DIR`, the test saves a screenshot of each step in both colour schemes
//! and at two widths.

use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_api_types::KeyView;
use saltern_api_types::endpoints::ListKeys;
use saltern_jepsen::real::browser::Browser;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use serde_json::json;
use std::path::PathBuf;

/// The number of minions. The state run fails on the second one, and the third one drifts.
const MINIONS: usize = 4;

/// The SLS file of all minions. Its second file needs a directory that the state does not create.
const SHOP: &str = "\
/motd:
  file.managed: [contents: Welcome]
/shop/shop.conf:
  file.managed: [contents: 'workers = 4']
";

/// The value of a secret in every minion's pillar.
const SECRET: &str = "correct-horse-battery";

/// A browser that is signed in to the web UI of a test cluster.
pub(super) struct Visit {
    pub(super) browser: Browser,
    pub(super) shell: Shell,
    /// The URL of the master, without a path.
    pub(super) site: String,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_finds_the_failed_host_reads_why_plans_and_applies() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 1,
        minions: MINIONS,
        ..RealClusterOptions::default()
    })
    .await?;
    let shell = Shell::of(&test_cluster)?;
    start_minions(&mut test_cluster, &shell).await?;

    let dir = test_cluster.dir.path();
    for (name, text) in [
        ("salt/top.sls", "base: {'*': [shop]}"),
        ("salt/shop.sls", SHOP),
        ("pillar/top.sls", "base: {'*': [shop]}"),
        ("pillar/shop.sls", "password: {{ secret('shop/password') | json }}"),
    ] {
        std::fs::write(dir.join(name), text)?;
    }

    let fleet = &test_cluster.cluster.fleet;
    let site = format!("https://{}:{}", fleet.masters[0].address, fleet.ports().api);

    // The browser's calls block, so run them outside the async runtime.
    tokio::task::block_in_place(|| {
        let mut visit = Visit { browser: Browser::start()?, shell, site };
        visit.break_two_hosts()?;
        visit.sign_in()?;
        visit.find_the_failed_host()?;
        visit.point_at_a_graph()?;
        visit.zoom_into_a_graph()?;
        visit.zoom_with_a_finger()?;
        visit.read_why()?;
        visit.plan_and_apply()?;
        visit.look_at_the_host()?;
        visit.filter_and_export()?;
        visit.sort_select_and_freeze()?;
        visit.open_the_list_on_a_phone()?;

        let complaints = visit.browser.take_page_errors();
        ensure!(complaints.is_empty(), "the browser complains:\n{}", complaints.join("\n"));
        Ok(())
    })
}

/// Starts and accepts the minions. Each manages the files in its own directory, and takes a sample
/// every ten seconds.
async fn start_minions(test_cluster: &mut RealCluster, shell: &Shell) -> anyhow::Result<()> {
    let cluster = &mut test_cluster.cluster;
    for number in 0..MINIONS {
        cluster.fleet.write_minion_config(number, &cluster.ca_fingerprint)?;
        let minion = &mut cluster.fleet.minions[number];
        let root = minion.dir.to_string_lossy().into_owned();
        for (name, value) in
            [("STATE_ROOT", root.as_str()), ("STATISTICS", "true"), ("STATISTICS_INTERVAL", "10")]
        {
            minion.environment.insert(format!("SALTERN_MINION_{name}"), value.into());
        }
        cluster.fleet.start_minion(number)?;
    }

    let all_are_known = |keys: &Vec<KeyView>| keys.len() == MINIONS;
    cluster.wait(0, "all keys", ListKeys, all_are_known).await?;
    cluster.accept_all(0).await?;
    cluster.wait_for_connected(0, MINIONS).await?;
    shell.run("mkdir $LAB/salt $LAB/pillar").map(drop)
}

impl Visit {
    /// Applies the states, which fails on minion-2, and lets minion-3 drift.
    fn break_two_hosts(&self) -> anyhow::Result<()> {
        let set_secret = format!("printf {SECRET} | saltern secret set shop/password --minion '*'");
        self.shell.retry(&set_secret)?;
        self.shell.retry("saltern files push $LAB/pillar --pillar")?;
        self.shell.retry("saltern files push $LAB/salt")?;

        for command in [
            "saltern minion label minion-2 role=shop",
            "mkdir minion-{1,3,4}/shop",
            "! saltern run '*' state.apply -t 120",
            "echo edited > minion-3/motd",
            "! saltern plan --drift minion-3 -t 120",
        ] {
            self.shell.run(&format!("cd $LAB && {command}"))?;
        }
        Ok(())
    }

    pub(super) fn sign_in(&mut self) -> anyhow::Result<()> {
        let token = self.shell.run("cat $LAB/master-1/data/api.token")?;
        self.open("/ui/")?;
        self.browser.tab_to("#token")?;
        self.browser.type_in(token.trim())?;
        self.browser.press("Enter")?;
        self.browser.wait_for("Signed in as")
    }

    /// Goes from the count on the home page through the list to the page of the failed host.
    fn find_the_failed_host(&mut self) -> anyhow::Result<()> {
        self.wait_for_count("failed", 1)?;
        self.wait_for_count("drifted", 1)?;
        self.browser.wait("a ranking", "!!document.querySelector('.rankings meter')")?;
        let text = self.browser.text()?;
        ensure!(!text.contains("No problems found"), "{text}");
        self.check_layout("home")?;

        self.follow(".tiles a[href$='condition=failed']", "Minions")?;
        self.browser.wait_for("1 to 1 of 1 minion")?;
        self.follow("main th a[href='/ui/minions/minion-2']", "minion-2")?;
        self.browser.wait_for("1 of 2 states failed")?;
        self.browser.wait("a graph", "!!document.querySelector('[data-graph=cpu] .plot')")?;
        self.check_layout("host")
    }

    /// Points at the graph of memory, which then shows a time, and moves the pointer away again.
    fn point_at_a_graph(&mut self) -> anyhow::Result<()> {
        let figure = "document.querySelector('[data-graph=memory]')";
        let mut pointer = self.browser.evaluate(&format!(
            "(() => {{
                const plot = {figure}.querySelector('.plot');
                plot.scrollIntoView({{block: 'center'}});
                const box = plot.getBoundingClientRect();
                return {{type: 'mouseMoved', x: box.right - 2, y: box.top + box.height / 2}};
            }})()"
        ))?;
        let readout = format!("{figure}.querySelector('.readout').textContent");

        self.browser.call("Input.dispatchMouseEvent", pointer.clone())?;
        self.browser.wait("the time at the pointer", &format!("{readout}.includes(' UTC')"))?;

        pointer["x"] = 0.into();
        self.browser.call("Input.dispatchMouseEvent", pointer)?;
        self.browser.wait("the newest values", &format!("{readout} === ''"))
    }

    /// Scrolls to the graph of memory, and returns the coordinates `middle`, `right` and `y` in it.
    fn locate_graph(&mut self) -> anyhow::Result<serde_json::Value> {
        self.browser.evaluate(
            "(() => {
                const plot = document.querySelector('[data-graph=memory] .plot');
                plot.scrollIntoView({block: 'center'});
                const box = plot.getBoundingClientRect();
                const y = box.top + box.height / 2;
                return {middle: box.left + box.width / 2, right: box.right - 2, y};
            })()",
        )
    }

    /// Drags a finger over the right half of the graph of memory, and returns to the present.
    fn zoom_with_a_finger(&mut self) -> anyhow::Result<()> {
        let plot = self.locate_graph()?;
        let finger = |x: &str| json!([{"x": plot[x], "y": plot["y"]}]);
        for (kind, points) in [
            ("touchStart", finger("middle")),
            ("touchMove", finger("right")),
            ("touchEnd", json!([])),
        ] {
            let event = json!({"type": kind, "touchPoints": points});
            self.browser.call("Input.dispatchTouchEvent", event)?;
        }

        self.browser.wait_for("Zoom out")?;
        self.follow("#zoom-reset", "minion-2")?;
        Ok(())
    }

    /// Drags over the right half of the graph of memory, zooms out, and returns to the present.
    fn zoom_into_a_graph(&mut self) -> anyhow::Result<()> {
        let plot = self.locate_graph()?;
        for (kind, x) in
            [("mousePressed", "middle"), ("mouseMoved", "right"), ("mouseReleased", "right")]
        {
            let event = json!({
                "type": kind, "x": plot[x], "y": plot["y"], "button": "left", "clickCount": 1,
            });
            self.browser.call("Input.dispatchMouseEvent", event)?;
        }

        self.browser.wait_for("Zoom out")?;
        let zoomed = self.browser.evaluate("location.search")?;
        ensure!(zoomed.to_string().contains("from=") && zoomed.to_string().contains("until="));
        self.check_layout("zoomed")?;

        self.follow("#zoom-out", "minion-2")?;
        ensure!(self.browser.evaluate("location.search")? != zoomed, "the period is the same");
        self.follow("#zoom-reset", "minion-2")?;
        ensure!(self.browser.evaluate("location.search")? == "", "the period is still fixed");
        Ok(())
    }

    /// Opens the results of the failed run, which name the state and the cause.
    fn read_why(&mut self) -> anyhow::Result<()> {
        self.follow(".troubles a[href$='/states']", "minion-2")?;
        self.browser.wait_for("Failed state run")?;

        let first = self.browser.evaluate("document.querySelector('main .change').innerText")?;
        let first = first.as_str().unwrap_or_default();
        ensure!(first.contains("failed") && first.contains("/shop/shop.conf"), "{first}");
        ensure!(first.contains("Parent directory not present"), "{first}");
        self.check_layout("host-states")
    }

    /// Removes the cause, plans from the host's page and applies the plan. The host is then no
    /// longer counted as failed.
    fn plan_and_apply(&mut self) -> anyhow::Result<()> {
        self.shell.run("mkdir $LAB/minion-2/shop")?;

        self.follow("main a[href^='/ui/plan']", "Plan")?;
        self.follow("#do", "Plan of the highstate on minion-2")?;
        self.browser.wait("the finished plan", "!!document.querySelector('#apply')")?;
        self.browser.wait_for("/shop/shop.conf")?;
        self.check_layout("plan")?;
        self.shell.run("test ! -e $LAB/minion-2/shop/shop.conf")?;

        self.follow("#apply", "Apply this plan?")?;
        self.follow("#do", "Apply the highstate on ")?;
        self.shell.retry("grep 'workers = 4' $LAB/minion-2/shop/shop.conf")?;

        self.open("/ui/")?;
        self.wait_for_count("failed", 0)?;
        self.wait_for_count("drifted", 1)
    }

    /// Opens the other pages of the host, and checks that no page shows the secret.
    fn look_at_the_host(&mut self) -> anyhow::Result<()> {
        self.shell.run("saltern run minion-2 grains.setval rack r12 -t 120")?;
        self.shell.run("saltern automation list --kind beacon minion-2")?;

        for (page, expected) in [
            ("jobs", "state.apply_plan"),
            ("grains", "Changes of grains, newest first"),
            ("pillar", "(secret)"),
            ("schedules", "The minion had none"),
            ("mine", "mine data"),
            ("connection", "Round trip"),
        ] {
            self.open(&format!("/ui/minions/minion-2/{page}"))?;
            self.browser.wait_for(expected)?;
            ensure!(!self.browser.text()?.contains(SECRET), "{page} shows the secret");
            self.check_layout(&format!("host-{page}"))?;
        }
        Ok(())
    }

    /// Filters the list by a grain, exports it, and opens the graphs of all hosts.
    fn filter_and_export(&mut self) -> anyhow::Result<()> {
        self.open("/ui/minions")?;
        self.browser.wait_for("1 to 4 of 4 minions")?;
        self.check_layout("hosts")?;

        self.browser.tab_to("#target")?;
        self.browser.type_in("G@rack:r12")?;
        self.browser.press("Enter")?;
        self.browser.wait_for("1 to 1 of 1 minion")?;

        // Request what the export form would, because a download is not a page.
        let csv = self.browser.evaluate(
            "(() => {
                const form = document.querySelector('form[action=\"/ui/inventory\"]');
                form.elements.grains.value = 'rack';
                const request = new XMLHttpRequest();
                const query = new URLSearchParams(new FormData(form));
                request.open('GET', form.action + '?' + query, false);
                request.send();
                return request.responseText;
            })()",
        )?;
        let lines: Vec<&str> = csv.as_str().unwrap_or_default().lines().collect();
        ensure!(lines.len() == 2 && lines[1].contains("minion-2"), "{csv}");
        ensure!(lines[1].contains("r12"), "{csv}");

        // An invalid target is explained next to the form.
        self.open("/ui/minions?target=web-1+and")?;
        self.browser.wait("an error", "!!document.querySelector('main form + .alert')")?;

        self.open("/ui/statistics")?;
        self.browser.wait_for("Average and maximum of")?;
        self.check_layout("statistics")
    }

    /// Reverses the list, selects all minions but one, and freezes them.
    fn sort_select_and_freeze(&mut self) -> anyhow::Result<()> {
        self.open("/ui/minions")?;
        self.follow("th[aria-sort=ascending] a", "Minions")?;
        let first = self.browser.evaluate("document.querySelector('tbody th').innerText")?;
        ensure!(first == "minion-4", "{first}");

        for checkbox in ["#whole-page", "#select-minion-3"] {
            self.browser.tab_to(checkbox)?;
            self.browser.press(" ")?;
        }
        self.browser.wait_for("3 selected")?;
        self.check_layout("selection")?;

        self.follow("button[value=freeze]", "Freezes")?;
        self.browser.tab_to("#reason")?;
        self.browser.type_in("selected")?;
        self.browser.press("Enter")?;
        self.browser.wait_for("1 freeze")?;

        let frozen =
            self.browser.evaluate("document.querySelector('#freezes tbody th').innerText")?;
        ensure!(frozen == "minion-1 minion-2 minion-4", "{frozen}");
        Ok(())
    }

    /// Checks that the list begins in the upper half of a phone's screen, and that the navigation
    /// and the filters can be unfolded.
    fn open_the_list_on_a_phone(&mut self) -> anyhow::Result<()> {
        self.browser.emulate_screen(/* is_dark */ false, 390)?;
        self.open("/ui/minions")?;
        let top = "document.querySelector('tbody').getBoundingClientRect().top";
        self.browser.wait("the list in the upper half", &format!("{top} < 400"))?;

        for (controlled, control) in [("sections", "a[href='/ui/masters']"), ("filters", "#target")]
        {
            self.browser.tab_to(&format!("summary[aria-controls={controlled}]"))?;
            self.browser.press("Enter")?;
            self.browser.tab_to(control)?;
        }
        Ok(())
    }

    pub(super) fn open(&mut self, path: &str) -> anyhow::Result<()> {
        self.browser.open(&format!("{}{path}", self.site))
    }

    /// Activates the link or button `selector`, and waits for a page whose title begins with
    /// `title`.
    pub(super) fn follow(&mut self, selector: &str, title: &str) -> anyhow::Result<()> {
        // The mark tells the old page from a new one with the same title.
        self.browser.evaluate("window.isOldPage = true")?;
        self.browser.tab_to(selector)?;
        self.browser.press("Enter")?;

        let has_arrived = format!(
            "!window.isOldPage && document.readyState === 'complete' && \
             document.title.startsWith({title:?})"
        );
        self.browser.wait(&format!("the page {title:?}"), &has_arrived)
    }

    /// Waits until the home page counts `count` hosts with `condition`.
    fn wait_for_count(&mut self, condition: &str, count: u32) -> anyhow::Result<()> {
        let tile = format!("document.querySelector('.tiles a[href$=\"={condition}\"] b')");
        self.browser.wait(&format!("{count} {condition}"), &format!("{tile}.innerText == {count}"))
    }

    /// Checks that the open page fits a phone and a laptop. With `SALTERN_SCREENSHOTS`, also saves
    /// screenshots whose names contain `name`.
    pub(super) fn check_layout(&mut self, name: &str) -> anyhow::Result<()> {
        let screenshot_dir = std::env::var_os("SALTERN_SCREENSHOTS").map(PathBuf::from);

        for (is_dark, width) in [(true, 390), (false, 390), (true, 1280), (false, 1280)] {
            self.browser.emulate_screen(is_dark, width)?;
            let fits = format!("document.documentElement.scrollWidth <= {width}");
            self.browser.wait(&format!("{name} to fit {width} pixels"), &fits)?;

            if let Some(dir) = &screenshot_dir {
                let scheme = if is_dark { "dark" } else { "light" };
                std::fs::create_dir_all(dir)?;
                self.browser.screenshot(&dir.join(format!("hosts-{name}-{width}-{scheme}.png")))?;
            }
        }
        Ok(())
    }
}
