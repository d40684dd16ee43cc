//! The reports of stalled work and of loops through beacons, on a real cluster.

use crate::support::shell::Shell;
use anyhow::Context;
use saltern_jepsen::real::RealCluster;
use saltern_jepsen::real::browser::Browser;

/// The files of the test. `LAB` stands for its directory.
///
/// The rule `echo` appends to the file that its beacon watches. The rule `regular` gets an event
/// just as often, but from a beacon that fires whatever the rule does.
const FILES: [(&str, &str); 6] = [
    ("watched", ""),
    ("pillar/top.sls", "base:\n  minion-3: [beacons]\n"),
    (
        "pillar/beacons.sls",
        "beacons:
  inotify:
    - files:
        LAB/watched: {mask: [modify]}
    - coalesce: True
  memusage:
    - percent: 0%
",
    ),
    (
        "reactor/echo.sls",
        "echo:\n  local.cmd.run:\n    - tgt: minion-3\n    - arg: ['echo x >> LAB/watched']\n",
    ),
    ("reactor/regular.sls", "note:\n  local.cmd.run:\n    - tgt: minion-3\n    - arg: ['id']\n"),
    (
        "all.yaml",
        "reactor:
  - 'salt/beacon/*/inotify/*': {name: echo, files: [/srv/reactor/echo.sls]}
  - 'salt/beacon/*/memusage/*': {name: regular, files: [/srv/reactor/regular.sls]}
schedule:
  rolling:
    function: cmd.run
    args: ['touch LAB/turn; until [ -e LAB/go -o ! -e LAB ]; do sleep 1; done']
    tgt: 'minion-[12]'
    batch: 1
    seconds: 2
event_return: pgjsonb
returner.pgjsonb: {host: 127.0.0.1, port: 1}
",
    ),
];

/// The command that prints the findings. A cluster of one master always has some.
const DOCTOR: &str = "saltern doctor --no-local";

/// A cluster of one master and three minions. Its methods are the steps of one test, and build on
/// each other.
struct Scenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_work_and_loops_are_reported_with_their_cause() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 3).await?;
    let mut scenario = Scenario { shell: Shell::of(&test_cluster)?, test_cluster };
    scenario.push_everything()?;

    // The loop needs a minute to be reported, so it runs during the other steps.
    scenario.retry("echo x >> watched; saltern automation history echo | grep opened")?;
    scenario.a_dead_host_stalls_a_schedule_until_it_is_given_up()?;
    scenario.a_returner_without_its_database_is_reported_once()?;
    scenario.only_the_rule_that_causes_its_events_is_a_loop()
}

impl Scenario {
    fn push_everything(&self) -> anyhow::Result<()> {
        let lab = self.test_cluster.dir.path();
        for (name, text) in FILES {
            let path = lab.join(name);
            std::fs::create_dir_all(path.parent().context("a directory")?)?;
            std::fs::write(path, text.replace("LAB", &lab.display().to_string()))?;
        }

        self.run("saltern files push --reactor reactor")?;
        self.run("saltern files push --pillar pillar && salt minion-3 saltutil.refresh_pillar")?;
        self.run("saltern automation push all.yaml --yes").map(drop)
    }

    fn a_dead_host_stalls_a_schedule_until_it_is_given_up(&mut self) -> anyhow::Result<()> {
        // While the host is connected, the skipped occurrences are no stall.
        self.retry("test -e turn")?;
        self.retry("[ $(saltern automation history rolling | grep -c maxrunning) -ge 4 ]")?;
        self.status_lacks("schedule is stalled")?;

        // The minion with the lowest ordinal has the slot, and either of the two may be that one.
        let jid =
            self.run("saltern automation history rolling --limit 999 | grep -oE '[0-9]{20}'")?;
        let fleet = &mut self.test_cluster.cluster.fleet;
        for minion in &mut fleet.minions[..2] {
            minion.process.take().context("the minion is running")?.kill();
        }

        let cause = format!("job {jid} on minion-., which is offline");
        let line = self.retry(&format!("{DOCTOR} | grep -o 'schedule is stalled.* {cause}'"))?;
        let labels = format!("kind=\"schedule\",subject=\"rolling\",waits_for=\"{cause}\"");
        self.run(&format!("{} | grep '{labels}'", self.metrics_command()))?;
        self.status_lacks("batch is stalled")?;
        self.run("saltern automation list --kind schedule | grep '^rolling .* stalled '")?;

        let dead = self.run(&format!("grep -o 'minion-.' <<< '{line}'"))?;
        self.run("touch go")?;
        self.give_up_in_the_web_ui(&jid, &dead)?;
        self.status_lacks(&format!("job {jid} on {dead}"))
    }

    fn give_up_in_the_web_ui(&self, jid: &str, minion: &str) -> anyhow::Result<()> {
        let fleet = &self.test_cluster.cluster.fleet;
        let site = format!("https://{}:{}/ui", fleet.masters[0].address, fleet.ports().api);
        let mut browser = Browser::start()?;
        browser.open(&format!("{site}/"))?;
        browser.sign_in(&self.run("cat master-1/data/api.token")?)?;
        browser.wait_for("schedule is stalled")?;

        browser.open(&format!("{site}/jobs/{jid}"))?;
        let link = format!("a[href$='/give-up?minion={minion}']");
        for (control, next_page) in [(link.as_str(), "may still be running"), ("#do", "given up")] {
            browser.tab_to(control)?;
            browser.press("Enter")?;
            browser.wait_for(next_page)?;
        }
        Ok(())
    }

    fn a_returner_without_its_database_is_reported_once(&self) -> anyhow::Result<()> {
        self.retry(&format!("{DOCTOR} | grep 'returner is stalled.* for its destination'"))?;
        self.run(&format!("! {DOCTOR} | grep -E 'returner (had a failure|is behind)'")).map(drop)
    }

    fn only_the_rule_that_causes_its_events_is_a_loop(&self) -> anyhow::Result<()> {
        let metrics = self.metrics_command();
        self.retry(&format!("{metrics} | grep 'rule_looping{{rule=\"echo\"}} 1'"))?;
        self.retry(&format!("{DOCTOR} | grep 'react to its own effects.* minion-3 '"))?;
        self.run("saltern automation history regular | grep opened")?;
        self.run(&format!("{metrics} | grep 'rule_looping{{rule=\"regular\"}} 0'"))?;

        self.run("saltern automation pause echo")?;
        self.status_lacks("own effects")
    }

    /// Fails if the cluster's status, whose warnings go to stderr, has a match of `pattern`.
    fn status_lacks(&self, pattern: &str) -> anyhow::Result<()> {
        self.run(&format!("lacks '{pattern}' bash -c 'saltern cluster status 2>&1'")).map(drop)
    }

    fn metrics_command(&self) -> String {
        let socket = self.test_cluster.cluster.fleet.masters[0].socket();
        format!("curl -sS --noproxy '*' --unix-socket {} http://master/metrics", socket.display())
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.shell.run(&format!("cd $LAB; {line}"))
    }

    fn retry(&self, line: &str) -> anyhow::Result<String> {
        self.shell.retry(&format!("cd $LAB; {line}"))
    }
}
