//! Plans (`saltern plan` and `saltern apply`) on hosts that changed or were offline in between,
//! drift reports, deployments, and new minions that enrol and configure themselves.
//!
//! Each minion's directory serves as its root directory, and the test checks the results there. Set
//! `SALTERN_SCREENSHOTS=DIR` to save screenshots of the web UI.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_jepsen::real::browser::Browser;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use std::path::Path;

/// The main SLS file. It manages three files, and appends `shop.conf` to the file `reloads`
/// whenever that changes.
const SHOP: &str = "\
/shop.conf:
  file.managed: [source: salt://shop.conf]
/hidden:
  file.managed: [source: salt://shop.conf, show_changes: False]
/colour:
  file.managed: [source: salt://colour, template: jinja]
reload:
  cmd.run:
    - name: cat shop.conf >> reloads
    - cwd: {{ opts.state_root }}
    - onchanges: [file: /shop.conf]
{% if grains.get('extra') %}
/extra: file.managed
{% endif %}
";

/// An SLS file whose command has effects that no dry run can predict, like the scripts of a
/// package.
const SURPRISE: &str = "\
install:
  cmd.run: [name: 'cd {{ opts.state_root }} && echo theirs | tee default-site new > colour', onlyif: 'true']
/default-site: file.absent
/new:
  file.managed: [contents: ours]
/colour:
  file.managed: [contents: ours]
";

/// An SLS file with a common mistake: its first state removes the file that the second one manages.
const CLEANED: &str = "\
/conf.d:
  file.directory: [clean: True]
/conf.d/site:
  file.managed: [contents: site]
";

/// An SLS file whose reaction fails while the file `broken` exists.
const OWING: &str = "\
/owing.conf: file.managed
restart:
  cmd.run:
    - name: test ! -e broken && echo restarted >> restarts
    - cwd: {{ opts.state_root }}
    - onchanges: [file: /owing.conf]
";

/// The message for a state that is refused because the host changed after planning.
const HOST_CHANGED: &str = "Refused: the host has changed since the plan was made; make a new plan";

/// A test cluster of three masters and five minions. Its methods are the steps of one test, and
/// build on each other.
struct PlanScenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_does_what_it_showed_and_offline_minions_catch_up() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 3,
        minions: 5,
        ..RealClusterOptions::default()
    })
    .await?;
    let mut scenario = PlanScenario { shell: Shell::of(&test_cluster)?, test_cluster };
    scenario.new_minions_enrol_and_apply_highstate()?;
    let plan = scenario.a_plan_separates_drift_from_intended_changes()?;
    scenario.the_web_ui_shows_the_plan(&plan)?;
    scenario.test_cluster.kill_master(scenario.test_cluster.leader(0).await?)?;
    scenario.changes_since_planning_are_refused(&plan)?;
    scenario.an_offline_minion_gets_the_newest_deployment()?;
    scenario.unplanned_side_effects_are_refused()?;
    scenario.a_removed_file_is_restored_by_its_state()?;
    scenario.an_owed_reaction_is_shown_applied_and_dismissed()?;
    scenario.leftovers_are_shown_and_dismissed()?;
    scenario.permissions_apply_to_the_planned_call()?;
    scenario.mistakes_get_helpful_errors(&plan)
}

impl PlanScenario {
    /// Starts five new minions, and checks that they enrol and apply the highstate without an
    /// operator. Four use an enrolment token, and one uses autosign by grain.
    fn new_minions_enrol_and_apply_highstate(&mut self) -> anyhow::Result<()> {
        let colour = "{{ grains.get('colour', 'red') }}\n";
        std::fs::create_dir(self.test_cluster.dir.path().join("salt"))?;

        for (name, text) in [
            ("top.sls", "base: {'*': [shop]}"),
            ("shop.sls", SHOP),
            ("surprise.sls", SURPRISE),
            ("cleaned.sls", CLEANED),
            ("owing.sls", OWING),
            ("colour", colour),
        ] {
            std::fs::write(self.test_cluster.dir.path().join("salt").join(name), text)?;
        }

        self.push("one")?;
        let token = self.run("saltern key enrolment token 'minion-*' --uses 4")?;
        self.run("saltern key enrolment autosign '*' id <(echo minion-5) --uses 1")?;

        let cluster = &mut self.test_cluster.cluster;
        for number in 0..5 {
            cluster.fleet.write_minion_config(number, &cluster.ca_fingerprint)?;
            let minion = &mut cluster.fleet.minions[number];
            let secret = if number < 4 {
                ("ENROLMENT_TOKEN", token.as_str())
            } else {
                ("AUTOSIGN_GRAINS", "os,id")
            };

            for (name, value) in [
                secret,
                ("STATE_ROOT", &minion.dir.to_string_lossy()),
                ("STARTUP_STATES", "highstate"),
            ] {
                minion.environment.insert(format!("SALTERN_MINION_{name}"), value.into());
            }

            cluster.fleet.start_minion(number)?;

            // Later restarts of the minion must not apply the highstate again.
            cluster.fleet.minions[number].environment.remove("SALTERN_MINION_STARTUP_STATES");
        }

        // All minions have converged, and the enrolment token is used up.
        self.shell.retry("cat $LAB/minion-{1..5}/reloads")?;
        self.check_output("saltern plan --drift '*' -t 120", 0, &["Minions: 5 unchanged."])?;
        self.check_output("saltern key enrolment list", 0, &["There are no enrolment tokens"])?;
        self.check_output(
            "saltern key list -o json",
            0,
            &["enrolment token ", "autosign_grains id"],
        )?;
        self.run("test $(saltern job list -o ndjson | grep -c startup_states) = 5").map(drop)
    }

    /// Edits files on minion-1 and pushes a new `shop.conf`. Checks that a plan distinguishes the
    /// drift from the intended change and modifies nothing. Leaves minion-5 stopped, and returns
    /// the plan's id.
    fn a_plan_separates_drift_from_intended_changes(&mut self) -> anyhow::Result<String> {
        self.run("echo '<i>mine' | tee minion-1/colour > minion-1/shop.conf")?;
        self.push("two")?;
        let drift = self.check_output(
            "saltern plan --drift '*' 2>&1",
            1,
            &["drift: file.managed /colour", "1 with changes, 4 unchanged"],
        )?;
        ensure!(!drift.contains("/hidden") && !drift.contains("saltern apply"), "{drift}");

        self.stop(5)?;
        let disks = "cksum minion-*/{shop.conf,hidden,colour,reloads,data/states.applied}";
        let before = self.run(disks)?;

        let entries = [
            "intended: file.managed /shop.conf (shop.sls:2)\n  on minion-2, minion-3, \
                 minion-4\n    @@ -1 +1 @@\n    -one\n    +two\n",
            "intended, overwrites drift: file.managed /shop.conf (shop.sls:2)\n  on minion-1\n",
            "drift: file.managed /colour (shop.sls:6)\n  on minion-1\n",
            "triggered: cmd.run",
            "did not return: minion-5",
        ];

        let plan = self.plan("'*' -t 1", 3, &entries)?;
        ensure!(self.run(disks)? == before, "planning changed files");
        Ok(plan)
    }

    /// Checks that the web UI shows the plan, one minion's result and the drift, on a wide light
    /// screen and on a narrow dark one.
    fn the_web_ui_shows_the_plan(&self, plan: &str) -> anyhow::Result<()> {
        let mut browser = Browser::start()?;
        let base = self.address(0);

        // A plan's id begins with the 20 digits of its job id.
        let jid = &plan[..20];
        browser.open(&format!("{base}/ui/"))?;
        browser.sign_in(&self.run("cat master-1/data/api.token")?)?;

        let pages = [
            ("plan", format!("jobs/{jid}"), "3 minions: minion-2 minion-3 minion-4"),
            ("run", format!("jobs/{jid}/minion-1"), "shop.sls:6"),
            ("drift", "drift".into(), "overwrites drift"),
        ];

        for (name, path, expected) in pages {
            browser.open(&format!("{base}/ui/{path}"))?;
            [expected, "-<i>mine"].iter().try_for_each(|text| browser.wait_for(text))?;

            for (is_dark, width) in [(false, 1280), (true, 390)] {
                browser.emulate_screen(is_dark, width)?;
                browser.wait(
                    "a page that fits",
                    &format!("document.documentElement.scrollWidth <= {width}"),
                )?;
                if let Some(dir) = std::env::var_os("SALTERN_SCREENSHOTS") {
                    std::fs::create_dir_all(&dir)?;
                    browser.screenshot(&Path::new(&dir).join(format!("{name}-{width}.png")))?;
                }
            }
        }

        let complaints = browser.take_page_errors();
        ensure!(complaints.is_empty(), "{complaints:?}");
        Ok(())
    }

    /// Applies `plan`, the id of a stored dry run, after the leader has died and a newer state tree
    /// was pushed. Checks that exactly the states that no longer match the plan are refused.
    ///
    /// Minion-2 and minion-3 have changed since planning, minion-4 is offline now, and minion-5 was
    /// offline when the plan was made.
    ///
    /// The plan writes `two` and the newer tree `three`, over the earlier `one`. A manual edit
    /// writes `mine`. `check_file_contents` lists one word for each minion.
    fn changes_since_planning_are_refused(&mut self, plan: &str) -> anyhow::Result<()> {
        self.push("three")?;
        self.test_cluster.cluster.fleet.start_minion(4)?;
        self.run("salt '*' test.ping && salt minion-3 grains.setval colour blue")?;
        self.run("echo mine | tee minion-2/shop.conf minion-2/colour > minion-3/hidden")?;
        self.stop(4)?;

        let entries = [
            &format!(
                "refused: file.managed /shop.conf (shop.sls:2)\n  on minion-2\n    {HOST_CHANGED}"
            ),
            &format!(
                "refused: file.managed /colour (shop.sls:6)\n  on minion-2\n    {HOST_CHANGED}"
            ),
            &format!(
                "refused: file.managed /hidden (shop.sls:4)\n  on minion-3\n    {HOST_CHANGED}"
            ),
            "on minion-3\n    Refused: the state's inputs (grains, secrets, mine data",
            "no state ran: minion-5\n    Refused: the plan has no states for this minion",
            "did not return: minion-4",
        ];

        self.check_output(&format!("saltern apply {plan} --queue 1h -t 1"), 1, &entries)?;

        // Minion-4 applies the queued plan when it reconnects. A second apply changes nothing more.
        self.test_cluster.cluster.fleet.start_minion(3)?;
        self.shell.retry("grep two $LAB/minion-4/reloads")?;
        self.check_output(
            &format!("saltern apply {plan} 'minion-[12]'"),
            1,
            &["has already applied part of this plan", "1 applied before"],
        )?;
        self.check_file_contents("shop.conf", "two mine two two one")?;
        self.check_file_contents("hidden", "two two mine two one")?;
        self.check_file_contents("colour", "red mine red red red")?;
        self.check_file_contents("reloads", "one,two one one,two one,two one")?;

        // The drift that the plan fixed is no longer reported.
        let socket = self.test_cluster.cluster.fleet.masters[self.survivor()].socket();
        let drift = self.check_output(
            &format!("curl -s --unix-socket {} http://m/v1/drift", socket.display()),
            0,
            &["minion-1"],
        )?;
        ensure!(!drift.contains("/colour"), "fixed drift is still shown: {drift}");

        // A plan is also refused if a new grain gives the minion additional states.
        let plan = self.plan("minion-1", 0, &[])?;
        self.run("salt minion-1 grains.setval extra true")?;

        self.check_output(
            &format!("saltern apply {plan}"),
            1,
            &["this minion's list of states has changed"],
        )
        .map(drop)
    }

    /// Checks that a minion that missed two deployments applies only the newer one, with the files
    /// of that deployment and not those of a later push.
    fn an_offline_minion_gets_the_newest_deployment(&mut self) -> anyhow::Result<()> {
        self.stop(5)?;
        let first = self.check_output(
            "saltern apply 'minion-[45]' --queue 90d --yes -t 1 2>&1",
            3,
            &["Offline minions will apply the states"],
        )?;
        self.push("four")?;
        self.check_output("saltern apply 'minion-[45]' --queue 90d --yes -t 1", 3, &["+four"])?;
        self.push("five")?;
        self.run(&format!(
            "saltern job why {} | grep 'superseded by a newer job'",
            last_word(&first)
        ))?;
        self.test_cluster.cluster.fleet.start_minion(4)?;
        self.shell.retry("grep four $LAB/minion-5/reloads")?;
        self.check_file_contents("reloads", "one,two one one,two one,two,three,four one,four")
    }

    /// Checks that states are refused if an earlier command of the same run has changed their files
    /// in a way that the plan did not show.
    fn unplanned_side_effects_are_refused(&self) -> anyhow::Result<()> {
        let plan = self.plan(
            "minion-1 surprise",
            0,
            &["commands that the states ran during the dry run:\n    true"],
        )?;
        self.check_output(
            &format!("saltern apply {plan}"),
            1,
            &["a change that is not in the plan", HOST_CHANGED],
        )?;
        self.run("cd minion-1 && test -e default-site && grep theirs colour && grep ours new")?;
        self.plan("minion-1 surprise", 0, &["runs every time: cmd.run", "intended: file.absent"])
            .map(drop)
    }

    /// Checks that a plan shows and allows the repair of a file that an earlier state removes.
    fn a_removed_file_is_restored_by_its_state(&self) -> anyhow::Result<()> {
        self.run("saltern run minion-1 state.apply cleaned")?;

        // The second time, the later state also has a change of its own.
        for edit in ["true", "echo edited > minion-1/conf.d/site"] {
            self.run(edit)?;
            let plan = self.plan("minion-1 cleaned", 0, &["removed_by: /conf.d"])?;
            self.run(&format!("saltern apply {plan} && grep site minion-1/conf.d/site"))?;
        }
        Ok(())
    }

    /// Checks that a failed reaction counts as drift until a plan applies it or an operator
    /// dismisses it.
    fn an_owed_reaction_is_shown_applied_and_dismissed(&self) -> anyhow::Result<()> {
        self.run("touch minion-{1,2}/broken")?;
        self.check_output("saltern run 'minion-[12]' state.apply owing", 1, &[])?;
        self.run("rm minion-{1,2}/broken")?;

        let shown = ["owed: cmd.run", "on minion-1, minion-2", "2 with changes"];
        self.check_output("saltern plan --drift 'minion-[12]' owing", 1, &shown)?;
        self.check_web_page("drift", "owed since an earlier run changed")?;

        self.check_output("saltern minion dismiss minion-2 --owed misspelt", 2, &[])?;
        self.check_output("saltern minion dismiss minion-2 --owed restart", 0, &["/owing.conf"])?;
        let plan = self.plan("'minion-[12]' owing", 0, &["1 with changes, 1 unchanged"])?;
        self.run(&format!("saltern apply {plan}"))?;

        self.check_output("saltern plan --drift 'minion-[12]' owing", 0, &["2 unchanged"])?;
        self.run("test $(cat minion-1/restarts) = restarted -a ! -e minion-2/restarts").map(drop)
    }

    /// Deletes the SLS of the previous step, and checks that its file is reported as a leftover.
    fn leftovers_are_shown_and_dismissed(&self) -> anyhow::Result<()> {
        self.run("rm salt/owing.sls")?;
        self.push("five")?;

        let entry = "leftover: file /owing.conf (was in owing)\n  on minion-1, minion-2\n";
        let shown = [entry, "Leftovers on 2 minions."];
        self.check_output("saltern plan --drift 'minion-[12]' --leftovers", 1, &shown)?;
        let json = "saltern plan minion-2 --leftovers -o json | tr -d ' \\n'";
        self.check_output(json, 0, &[r#""kind":"file","name":"/owing.conf""#])?;
        self.check_web_page("drift", "file /owing.conf")?;

        self.run("saltern minion dismiss 'minion-[12]' --leftover '/owing.*'")?;
        let plan = self.run("saltern plan 'minion-[12]' --leftovers")?;
        ensure!(!plan.contains("/owing.conf"), "{plan}");
        self.run("test -e minion-1/owing.conf").map(drop)
    }

    /// Checks that the page of the web UI at `path` shows `text`.
    fn check_web_page(&self, path: &str, text: &str) -> anyhow::Result<()> {
        let mut browser = Browser::start()?;
        let master = self.survivor();
        let base = self.address(master);
        browser.open(&format!("{base}/ui/"))?;
        browser.sign_in(&self.run(&format!("cat master-{}/data/api.token", master + 1))?)?;

        browser.open(&format!("{base}/ui/{path}"))?;
        browser.wait_for(text)
    }

    /// Checks that a limited token may apply a plan (a stored dry run) only on its own targets, and
    /// only if it could have made the call that created the plan. Exit code 77 means permission
    /// denied.
    fn permissions_apply_to_the_planned_call(&self) -> anyhow::Result<()> {
        self.run(
            "umask 077; saltern token create ci --role operator --function 'state.*plan' --target \
             minion-4 > token",
        )?;
        let server = self.address(self.survivor());
        let ca = &self.test_cluster.cluster.ca_fingerprint;
        let limited = format!("saltern --server {server} --ca-fingerprint {ca} --token-file token");
        let plain = self.plan("'*'", 0, &[])?;
        let with_code = self.plan("minion-4 'pillar={a: b}'", 0, &[])?;
        let seen = self.check_output(
            &format!("{limited} plan --show {plain}"),
            0,
            &["Minions: 1 with changes."],
        )?;
        ensure!(!seen.contains("minion-2"), "{seen}");

        self.check_output(&format!("{limited} apply {plain}"), 77, &["is not allowed to access"])?;
        self.check_output(
            &format!("{limited} apply {with_code}"),
            77,
            &["is not allowed to pass \"pillar\""],
        )?;
        self.check_output(
            &format!("{limited} apply minion-4 --queue 90d --yes"),
            77,
            &["is not allowed to run state.deploy"],
        )?;
        self.check_output(
            &format!("{limited} key enrolment token '*'"),
            77,
            &["needs the role admin"],
        )?;
        self.check_output(&format!("{limited} apply {plain} minion-4 -b 1"), 0, &["+five"])
            .map(drop)
    }

    /// Checks the exit codes and error messages for invalid commands and minion settings. Exit code
    /// 64 is a usage error, and 66 means missing input. `plan` is the id of a stored dry run.
    fn mistakes_get_helpful_errors(&self, plan: &str) -> anyhow::Result<()> {
        for (line, code, message) in [
            ("plan --show yesterday", 64, "expected an id of 20 digits"),
            ("apply yesterday", 2, "No minions matched"),
            (
                "apply 20261123000630290107",
                2,
                "(plans are deleted after keep_jobs_seconds); make a new one with `saltern plan`",
            ),
            (
                &format!("run '*' state.apply_plan {plan} surprise"),
                64,
                "accepts only a plan id as its argument",
            ),
            (
                "run '*' -b 1 state.deploy",
                64,
                "state.deploy cannot run in batches, because offline minions would block the slots",
            ),
            ("plan '*' absent", 1, "no state ran: minion-1, minion-2"),
            (
                "key enrolment autosign '*' uuid /dev/null",
                66,
                "contains no grain values; write one value per line",
            ),
            (
                "key enrolment revoke 0000000000000000",
                2,
                "not found; see `saltern key enrolment list`",
            ),
        ] {
            self.check_output(&format!("saltern {line}"), code, &[message])?;
        }

        for (setting, message) in [
            ("ENROLMENT_TOKEN", "expected sle_ followed by 64"),
            ("STARTUP_STATES", "sls together with sls_list"),
        ] {
            self.check_output(
                &format!(
                    "! SALTERN_MINION_{setting}=sls saltern-minion run -c minion-1/minion.yaml"
                ),
                0,
                &[message],
            )?;
        }

        Ok(())
    }

    /// Runs `line` in the test directory, checks its exit code and that it prints all `parts`, and
    /// returns its standard output.
    fn check_output(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.shell.check_output(&format!("cd $LAB; {line}"), code, parts)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.check_output(line, 0, &[])
    }

    /// Runs `saltern plan` with `arguments`, checks its exit code and that it prints all `parts`,
    /// and returns the plan's id.
    fn plan(&self, arguments: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        Ok(last_word(&self.check_output(&format!("saltern plan {arguments} 2>&1"), code, parts)?)
            .into())
    }

    /// Writes `content` to `shop.conf` in the state tree, and pushes the tree.
    fn push(&self, content: &str) -> anyhow::Result<String> {
        self.shell
            .retry(&format!("echo {content} > $LAB/salt/shop.conf && saltern files push $LAB/salt"))
    }

    /// Kills `minion-<number>`. Numbers start at 1.
    fn stop(&mut self, number: usize) -> anyhow::Result<()> {
        self.test_cluster.cluster.fleet.minions[number - 1]
            .process
            .take()
            .context("it runs")?
            .kill();
        Ok(())
    }

    /// Checks the content of `file` on all minions. In `expected`, commas separate the lines of one
    /// file, and spaces separate the minions.
    fn check_file_contents(&self, file: &str, expected: &str) -> anyhow::Result<()> {
        let actual = self.run(&format!("paste -sd, minion-*/{file} | xargs"))?;
        ensure!(actual == expected, "{file} is {actual:?}, not {expected:?}");
        Ok(())
    }

    /// Returns the index of a master that is still running, given that at most one was killed.
    fn survivor(&self) -> usize {
        usize::from(self.test_cluster.cluster.fleet.masters[0].process.is_none())
    }

    /// Returns the URL of a master's API.
    fn address(&self, master: usize) -> String {
        let fleet = &self.test_cluster.cluster.fleet;
        format!("https://{}:{}", fleet.masters[master].address, fleet.ports().api)
    }
}

fn last_word(text: &str) -> &str {
    text.rsplit(' ').next().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planned_minion_that_has_lost_its_key_is_named_and_not_done() -> anyhow::Result<()> {
    apply_after_deleting_a_key(false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planned_minion_that_was_accepted_again_is_named_and_not_done() -> anyhow::Result<()> {
    apply_after_deleting_a_key(true).await
}

/// Plans for two minions, deletes the key of minion-2, and checks that every way to apply the plan
/// names that minion and leaves it unchanged.
async fn apply_after_deleting_a_key(accepts_again: bool) -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run(
        "mkdir -p $LAB/salt && echo \"$LAB/{{ grains.id }}.out: file.managed\" > $LAB/salt/out.sls",
    )?;
    shell.retry("saltern files push $LAB/salt")?;
    let plan = "saltern plan '*' out -t 120 2>&1 | grep -oPm1 'saltern apply \\K\\S+'";
    let plan = shell.check_output(plan, 0, &[])?;
    let plan = plan.trim();

    shell.run("saltern key delete minion-2 --yes")?;
    if accepts_again {
        let fleet = &mut test_cluster.cluster.fleet;
        fleet.minions[1].process.take().context("it runs")?.kill();
        fleet.start_minion(1)?;
        shell.retry("saltern key accept minion-2 || true; command salt -t 5 minion-2 test.ping")?;
    }

    let named = ["minion-2", "after the plan was made", "make a new plan"];
    for line in [
        format!("saltern apply {plan} --waves --healthy-for 0s --soak 0s --yes"),
        format!("saltern apply {plan}"),
        format!("saltern apply {plan} -o json"),
    ] {
        shell.check_output(&line, 3, &named)?;
    }
    shell.check_output("saltern job list --outcome incomplete", 0, &["state.apply_plan"])?;
    shell.run(&format!("saltern apply {plan} minion-1"))?;
    shell.run("test -e $LAB/minion-1.out && test ! -e $LAB/minion-2.out")?;
    Ok(())
}
