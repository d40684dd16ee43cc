//! Plans on hosts that have moved or were away, drift, deployments, and new machines that bring
//! themselves up.
//!
//! Each minion's directory stands for its `/`; what was done is read there. With
//! `SALTERN_SCREENSHOTS=DIR` the pages are photographed.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_jepsen::real::browser::Browser;
use saltern_jepsen::real::{Wish, World};
use std::path::Path;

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

/// The command does what no look can foresee, as the scripts of a package do.
const SURPRISE: &str = "\
install:
  cmd.run: [name: 'cd {{ opts.state_root }} && echo theirs | tee default-site new > colour', onlyif: 'true']
/default-site: file.absent
/new:
  file.managed: [contents: ours]
/colour:
  file.managed: [contents: ours]
";

const MOVED: &str = "Refused: the host has changed since the plan was made; make a new plan";

struct Fixture {
    world: World,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_does_what_it_said_and_absent_minions_catch_up() -> anyhow::Result<()> {
    let world = World::masters_of(Wish { masters: 3, minions: 5, ..Wish::default() }).await?;
    let mut fixture = Fixture { shell: Shell::of(&world)?, world };
    fixture.new_machines_bring_themselves_up()?;
    let plan = fixture.a_plan_tells_drift_from_what_is_intended()?;
    fixture.the_pages_show_it(&plan)?;
    fixture.world.kill_master(fixture.world.leader(0).await?)?;
    fixture.what_has_moved_is_refused(&plan)?;
    fixture.an_absent_minion_gets_the_newest_deployment()?;
    fixture.what_the_run_itself_brings_about_is_refused()?;
    fixture.rights_are_judged_on_the_plans_own_call()?;
    fixture.mistakes_are_named(&plan)
}

impl Fixture {
    fn new_machines_bring_themselves_up(&mut self) -> anyhow::Result<()> {
        let colour = "{{ grains.get('colour', 'red') }}\n";
        std::fs::create_dir(self.world.dir.path().join("salt"))?;

        for (name, text) in [
            ("top.sls", "base: {'*': [shop]}"),
            ("shop.sls", SHOP),
            ("surprise.sls", SURPRISE),
            ("colour", colour),
        ] {
            std::fs::write(self.world.dir.path().join("salt").join(name), text)?;
        }

        self.push("one")?;
        let token = self.run("saltern enrolment token 'minion-*' --uses 4")?;
        self.run("saltern enrolment autosign '*' id <(echo minion-5) --uses 1")?;

        let cluster = &mut self.world.cluster;
        for number in 0..5 {
            cluster.fleet.write_minion(number, &cluster.ca_fingerprint)?;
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
            cluster.fleet.minions[number].environment.remove("SALTERN_MINION_STARTUP_STATES");
        }

        self.shell.until("cat $LAB/minion-{1..5}/reloads")?;
        self.says("saltern drift '*' -t 120", 0, &["Minions: 5 unchanged."])?;
        self.says("saltern enrolment list", 0, &["There is no enrolment token"])?;
        self.says("saltern key list -o json", 0, &["enrolment token ", "autosign_grains id"])?;
        self.run("test $(saltern job list -o ndjson | grep -c startup_states) = 5").map(drop)
    }

    fn a_plan_tells_drift_from_what_is_intended(&mut self) -> anyhow::Result<String> {
        self.run("echo '<i>mine' | tee minion-1/colour > minion-1/shop.conf")?;
        self.push("two")?;
        let drift = self.says(
            "saltern drift '*' 2>&1",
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
            "no answer: minion-5",
        ];

        let plan = self.plan("'*' -t 1", 3, &entries)?;
        ensure!(self.run(disks)? == before, "looking has changed something");
        Ok(plan)
    }

    fn the_pages_show_it(&self, plan: &str) -> anyhow::Result<()> {
        let mut browser = Browser::start()?;
        let base = self.address(0);
        let jid = &plan[..20];
        browser.open(&format!("{base}/ui/"))?;
        browser.tab_to("#token")?;
        browser.type_in(&self.run("cat master-1/data/api.token")?)?;
        browser.press("Enter")?;
        browser.wait_for("Signed in as")?;
        let pages = [
            ("plan", format!("jobs/{jid}"), "3 minions: minion-2 minion-3 minion-4"),
            ("run", format!("jobs/{jid}/minion-1"), "shop.sls:6"),
            ("drift", "drift".into(), "overwrites drift"),
        ];

        for (name, path, says) in pages {
            browser.open(&format!("{base}/ui/{path}"))?;
            [says, "-<i>mine"].iter().try_for_each(|text| browser.wait_for(text))?;

            for (is_dark, width) in [(false, 1280), (true, 390)] {
                browser.look(is_dark, width)?;
                browser.wait(
                    "a page that fits",
                    &format!("document.documentElement.scrollWidth <= {width}"),
                )?;
                if let Some(dir) = std::env::var_os("SALTERN_SCREENSHOTS") {
                    std::fs::create_dir_all(&dir)?;
                    browser.photograph(&Path::new(&dir).join(format!("{name}-{width}.png")))?;
                }
            }
        }

        let complaints = browser.complaints();
        ensure!(complaints.is_empty(), "{complaints:?}");
        Ok(())
    }

    /// Meanwhile the leader has died and the tree has moved on. So have 2 and 3; 4 is away now, and
    /// 5 answered too late.
    fn what_has_moved_is_refused(&mut self, plan: &str) -> anyhow::Result<()> {
        self.push("three")?;
        self.world.cluster.fleet.start_minion(4)?;
        self.run("salt '*' test.ping && salt minion-3 grains.setval colour blue")?;
        self.run("echo mine | tee minion-2/shop.conf minion-2/colour > minion-3/hidden")?;
        self.stop(4)?;

        let entries = [
            &format!("refused: file.managed /shop.conf (shop.sls:2)\n  on minion-2\n    {MOVED}"),
            &format!("refused: file.managed /colour (shop.sls:6)\n  on minion-2\n    {MOVED}"),
            &format!("refused: file.managed /hidden (shop.sls:4)\n  on minion-3\n    {MOVED}"),
            "on minion-3\n    Refused: the state asks for something else than in the plan",
            "no state ran: minion-5\n    Refused: the plan has no states for this minion",
            "no answer: minion-4",
        ];

        self.says(&format!("saltern apply {plan} --queue 1h -t 1"), 1, &entries)?;
        self.world.cluster.fleet.start_minion(3)?;
        self.shell.until("grep two $LAB/minion-4/reloads")?;
        self.says(
            &format!("saltern apply {plan} 'minion-[12]'"),
            1,
            &["has applied a part of this plan", "1 unchanged"],
        )?;
        self.holds("shop.conf", "two mine two two one")?;
        self.holds("hidden", "two two mine two one")?;
        self.holds("colour", "red mine red red red")?;
        self.holds("reloads", "one,two one one,two one,two one")?;
        let socket = self.world.cluster.fleet.masters[self.survivor()].socket();
        let drift = self.says(
            &format!("curl -s --unix-socket {} http://m/v1/drift", socket.display()),
            0,
            &["minion-1"],
        )?;
        ensure!(!drift.contains("/colour"), "mended drift is still shown: {drift}");

        let plan = self.plan("minion-1", 0, &[])?;
        self.run("salt minion-1 grains.setval extra true")?;

        self.says(
            &format!("saltern apply {plan}"),
            1,
            &["the tree now gives this minion other states"],
        )
        .map(drop)
    }

    fn an_absent_minion_gets_the_newest_deployment(&mut self) -> anyhow::Result<()> {
        self.stop(5)?;
        let first =
            self.says("saltern deploy 'minion-[45]' -t 1 2>&1", 3, &["Absent minions catch up"])?;
        self.push("four")?;
        self.says("saltern deploy 'minion-[45]' -t 1", 3, &["+four"])?;
        self.push("five")?;
        self.run(&format!(
            "saltern job why {} | grep 'superseded by a newer deployment'",
            last_word(&first)
        ))?;
        self.world.cluster.fleet.start_minion(4)?;
        self.shell.until("grep four $LAB/minion-5/reloads")?;
        self.holds("reloads", "one,two one one,two one,two,three,four one,four")
    }

    fn what_the_run_itself_brings_about_is_refused(&self) -> anyhow::Result<()> {
        let plan = self.plan(
            "minion-1 surprise",
            0,
            &["commands that the tree ran to find out:\n    true"],
        )?;
        self.says(&format!("saltern apply {plan}"), 1, &["the plan shows no change here", MOVED])?;
        self.run("cd minion-1 && test -e default-site && grep theirs colour && grep ours new")?;
        self.plan("minion-1 surprise", 0, &["runs every time: cmd.run", "intended: file.absent"])
            .map(drop)
    }

    fn rights_are_judged_on_the_plans_own_call(&self) -> anyhow::Result<()> {
        self.run(
            "umask 077; saltern token create ci --role operator --function 'state.*plan' --target \
             minion-4 > token",
        )?;
        let server = self.address(self.survivor());
        let ca = &self.world.cluster.ca_fingerprint;
        let limited = format!("saltern --server {server} --ca-fingerprint {ca} --token-file token");
        let plain = self.plan("'*'", 0, &[])?;
        let with_code = self.plan("minion-4 'pillar={a: b}'", 0, &[])?;
        let seen = self.says(
            &format!("{limited} apply {plain} --show"),
            0,
            &["Minions: 1 with changes."],
        )?;
        ensure!(!seen.contains("minion-2"), "{seen}");

        self.says(&format!("{limited} apply {plain}"), 77, &["may not reach"])?;
        self.says(&format!("{limited} apply {with_code}"), 77, &["may not run cmd.run"])?;
        self.says(&format!("{limited} deploy minion-4"), 77, &["may not run state.deploy"])?;
        self.says(&format!("{limited} enrolment token '*'"), 77, &["needs the role admin"])?;
        self.says(&format!("{limited} apply {plain} minion-4 -b 1"), 0, &["+five"]).map(drop)
    }

    fn mistakes_are_named(&self, plan: &str) -> anyhow::Result<()> {
        for (line, code, says) in [
            (
                "apply yesterday",
                64,
                "is no id of a plan: copy it from the last line of `saltern plan`",
            ),
            (
                "apply 20261123000630290107",
                1,
                "plans are kept for keep_jobs_seconds; make a new one with `saltern plan`",
            ),
            (
                &format!("run '*' state.apply_plan {plan} surprise"),
                64,
                "takes the id of a plan and nothing else",
            ),
            (
                "run '*' -b 1 state.deploy",
                64,
                "a deployment takes no batch, whose places absent minions would keep",
            ),
            ("plan '*' absent", 1, "no state ran: minion-1, minion-2"),
            ("enrolment autosign '*' uuid /dev/null", 66, "it has no values: write one a line"),
            (
                "enrolment revoke 0000000000000000",
                1,
                "`saltern enrolment list` shows those there are",
            ),
        ] {
            self.says(&format!("saltern {line}"), code, &[says])?;
        }

        for (setting, says) in
            [("ENROLMENT_TOKEN", "it is sle_ and 64"), ("STARTUP_STATES", "sls with sls_list")]
        {
            self.says(
                &format!(
                    "! SALTERN_MINION_{setting}=sls saltern-minion run -c minion-1/minion.yaml"
                ),
                0,
                &[says],
            )?;
        }

        Ok(())
    }

    fn says(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.shell.says(&format!("cd $LAB; {line}"), code, parts)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.says(line, 0, &[])
    }

    /// Makes a plan, and gives its id.
    fn plan(&self, words: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        Ok(last_word(&self.says(&format!("saltern plan {words} 2>&1"), code, parts)?).into())
    }

    fn push(&self, content: &str) -> anyhow::Result<String> {
        self.shell
            .until(&format!("echo {content} > $LAB/salt/shop.conf && saltern files push $LAB/salt"))
    }

    /// Kills `minion-NUMBER`.
    fn stop(&mut self, number: usize) -> anyhow::Result<()> {
        self.world.cluster.fleet.minions[number - 1].process.take().context("it runs")?.kill();
        Ok(())
    }

    /// Compares a file on all minions: its lines are joined by commas, the minions by blanks.
    fn holds(&self, file: &str, wanted: &str) -> anyhow::Result<()> {
        let found = self.run(&format!("paste -sd, minion-*/{file} | xargs"))?;
        ensure!(found == wanted, "{file} is {found:?}, not {wanted:?}");
        Ok(())
    }

    fn survivor(&self) -> usize {
        usize::from(self.world.cluster.fleet.masters[0].process.is_none())
    }

    fn address(&self, master: usize) -> String {
        let fleet = &self.world.cluster.fleet;
        format!("https://{}:{}", fleet.masters[master].address, fleet.ports().api)
    }
}

fn last_word(text: &str) -> &str {
    text.rsplit(' ').next().unwrap_or_default()
}
