//! Beacons on a real minion: a rule that repairs a file, and a tree's own beacon in Python.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};

/// The files of the example in `ops/docs/how-to/beacons.md`, with `{lab}` in place of `/etc`.
const REPAIR_FILES: [(&str, &str); 5] = [
    ("pillar/top.sls", "base:\n  '*': [beacons]\n"),
    (
        "pillar/beacons.sls",
        "beacons:
  motd:
    - beacon_module: inotify
    - files:
        {lab}/motd: {mask: [modify]}
    - coalesce: True
    - disable_during_state_run: True
",
    ),
    ("tree/motd.sls", "{lab}/motd:\n  file.managed:\n    - contents: Welcome\n"),
    (
        "tree/repair.sls",
        "repair:
  local.state.apply:
    - tgt: {{ data['id'] }}
    - arg: [motd]
    - kwarg: {queue: True}
",
    ),
    ("rules.yaml", "reactor:\n  - 'salt/beacon/*/motd/*': [salt://repair.sls]\n"),
];

/// A tree with a beacon that does what the file `order` says, once, and a pillar that enables it.
const PYTHON_FILES: [(&str, &str); 3] = [
    ("pillar/top.sls", "base:\n  '*': [beacons]\n"),
    ("pillar/beacons.sls", "colour: red\nbeacons:\n  orders:\n    - file: {lab}/order\n"),
    (
        "tree/_beacons/orders.py",
        r#"import os, time

def validate(config):
    return "file" in config[0], "file is missing"

def close(config):
    open(config[0]["file"] + ".closed", "w").close()

def beacon(config):
    path = config[0]["file"]
    if not os.path.exists(path):
        return []
    with open(path) as file:
        order = file.read().strip()
    os.remove(path)
    if order == "hang":
        time.sleep(3600)
    if order == "die":
        os._exit(3)
    __context__["count"] = __context__.get("count", 0) + 1
    return [{"tag": order, "seen": f"{__context__['count']} {__pillar__.get('colour')} v1"}]
"#,
    ),
];

/// A cluster of one master and one minion.
struct Scenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_repairs_a_watched_file_and_the_repair_causes_no_event() -> anyhow::Result<()> {
    let scenario = Scenario::start(String::new(), &REPAIR_FILES).await?;
    scenario.run("saltern automation push rules.yaml --yes")?;
    scenario.run("salt '*' state.apply motd")?;
    scenario.run("salt '*' saltutil.refresh_pillar")?;
    scenario.wait_for("salt '*' beacons.status | grep running")?;

    // The second change reaches the file that the first repair has put in place.
    for _ in 0..2 {
        scenario.run("echo intruder >> motd")?;
        scenario.wait_for("test \"$(cat motd)\" = Welcome")?;
        scenario.wait_for_two_checks()?;
    }

    // A run that is refused does not count as the end of the one that is in progress.
    let command = "cd $LAB; touch began; until test -e go; do sleep 0.1; done; echo >> motd";
    scenario.run(&format!("salt --async '*' state.single cmd.run \"{command}\""))?;
    scenario.wait_for("test -e began")?;
    scenario.shell.check_output("salt '*' state.apply motd", 1, &["pass queue=True"])?;
    scenario.run("touch go")?;
    scenario.wait_for("test $(wc -l < motd) = 2")?;
    scenario.wait_for_two_checks()?;

    let changes = scenario.run("saltern event list --tag 'salt/beacon/minion-1/motd/*'")?;
    let rows: Vec<&str> = changes.lines().skip(1).collect();
    ensure!(rows.len() == 2 && rows.iter().all(|row| row.contains("IN_MODIFY")), "{changes}");

    let typo = "salt '*' beacons.add memusage '[{percent: 90, intervall: 5}]' || true";
    scenario.shell.check_output(typo, 0, &["unknown option intervall"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python_beacons_outlast_crashes_hangs_and_the_loss_of_the_master() -> anyhow::Result<()> {
    let mut scenario = Scenario::with_python_beacon().await?;

    // A module checks its own configuration.
    for (module, expected) in [
        ("orders", "the module 'orders' rejects the configuration: file is missing"),
        ("absent", "cannot load the beacon module 'absent'"),
    ] {
        let line = format!("salt '*' beacons.add a '[{{beacon_module: {module}, b: 1}}]' || true");
        scenario.shell.check_output(&line, 0, &[expected])?;
    }

    let push_pillar = "saltern files push pillar --pillar";
    scenario.run(&format!("echo '  absent: []' >> pillar/beacons.sls; {push_pillar}"))?;
    let refresh = "! salt '*' saltutil.refresh_pillar";
    scenario.shell.check_output(refresh, 0, &["cannot load the beacon module 'absent'"])?;
    scenario.run(&format!("sed -i /absent/d pillar/beacons.sls; {push_pillar}"))?;

    scenario.check_python_stays_alive()?;
    scenario.update_module()?;

    // A minion that starts without a master has the module, but no pillar.
    scenario.test_cluster.kill_master(0)?;
    scenario.order("cut-off")?;
    scenario.wait_for("grep -q orders/cut-off minion-1/data/events")?;
    let fleet = &mut scenario.test_cluster.cluster.fleet;
    fleet.minions[0].process.take().context("the minion is running")?.kill();
    fleet.start_minion(0)?;

    // The minion first waits a minute for its master. A hang takes as long, so check it meanwhile.
    check_crash_and_hang().await?;
    scenario.order("restarted")?;

    scenario.test_cluster.start_master(0)?;
    scenario.wait_for_event("orders/cut-off", "red v2")?;
    scenario.wait_for_event("orders/restarted", "1 None v2")?;
    scenario.check_closes_when_disabled()
}

/// Checks, on a cluster of its own, that a Python beacon works again after its process has exited,
/// and after a check has hung.
async fn check_crash_and_hang() -> anyhow::Result<()> {
    let scenario = Scenario::with_python_beacon().await?;
    scenario.check_python_stays_alive()?;

    scenario.order("die")?;
    scenario.wait_for_event("_error/orders", "exited without responding")?;
    scenario.order("hang")?;
    scenario.wait_for("salt '*' beacons.status | grep 'the check did not finish within 15 s'")?;
    scenario.order("third")?;
    scenario.wait_for_event("orders/third", "1 red v1")?;

    scenario.update_module()?;
    scenario.check_closes_when_disabled()
}

impl Scenario {
    /// Starts a cluster whose minion has the further configuration `minion_extra`. Writes `files`,
    /// and pushes the directories `tree` and `pillar`.
    async fn start(minion_extra: String, files: &[(&str, &str)]) -> anyhow::Result<Self> {
        let options =
            RealClusterOptions { masters: 1, minions: 1, minion_extra, ..Default::default() };
        let test_cluster = RealCluster::start_with(options).await?;

        let lab = test_cluster.dir.path();
        for (name, text) in files {
            let path = lab.join(name);
            std::fs::create_dir_all(path.parent().context("a directory")?)?;
            std::fs::write(path, text.replace("{lab}", &lab.to_string_lossy()))?;
        }

        let scenario = Self { shell: Shell::of(&test_cluster)?, test_cluster };
        scenario.wait_for("saltern files push tree")?;
        scenario.run("saltern files push pillar --pillar")?;
        Ok(scenario)
    }

    /// Starts a cluster with [`PYTHON_FILES`], whose minion has the Salt bridge.
    async fn with_python_beacon() -> anyhow::Result<Self> {
        let setup = concat!(env!("CARGO_MANIFEST_DIR"), "/salt/setup");
        let installed = std::process::Command::new(setup).output()?;
        ensure!(installed.status.success(), "{}", describe_output(&installed));

        let python = String::from_utf8(installed.stdout)?;
        let settings = format!(
            "salt_bridge: true\nsalt_bridge_timeout_seconds: 15\nsalt_python: {}\n",
            python.trim()
        );
        Self::start(settings, &PYTHON_FILES).await
    }

    /// Starts the Python beacon, and checks that its process stays alive between two checks.
    fn check_python_stays_alive(&self) -> anyhow::Result<()> {
        self.run("salt '*' saltutil.refresh_pillar")?;
        self.order("first")?;
        self.order("second")?;
        self.wait_for_event("orders/second", "2 red v1")
    }

    /// Pushes version 2 of the Python beacon's module, and waits until the beacon uses it.
    fn update_module(&self) -> anyhow::Result<()> {
        self.run("sed -i s/v1/v2/ tree/_beacons/orders.py; saltern files push tree")?;
        self.run("salt '*' saltutil.sync_beacons")?;

        let has_new_event = "test -e order || { echo new > next; mv next order; }; \
                             saltern event list --tag '*/orders/new' | grep 'red v2'";
        self.wait_for(has_new_event).map(drop)
    }

    /// Checks that the Python beacon is closed when beacons are disabled, and not before.
    fn check_closes_when_disabled(&self) -> anyhow::Result<()> {
        self.run("test ! -e order.closed && salt '*' beacons.disable")?;
        self.wait_for("test -e order.closed").map(drop)
    }

    /// Gives the Python beacon an order, and waits until it has taken it.
    fn order(&self, order: &str) -> anyhow::Result<()> {
        self.wait_for("test ! -e order")?;
        self.run(&format!("echo {order} > next; mv next order"))?;
        self.wait_for("test ! -e order").map(drop)
    }

    /// Waits for an event of the minion's beacons whose tag ends with `end`, and which has `text`.
    fn wait_for_event(&self, end: &str, text: &str) -> anyhow::Result<()> {
        let tag = format!("salt/beacon/minion-1/{end}");
        self.wait_for(&format!("saltern event list --tag '{tag}' | grep '{text}'")).map(drop)
    }

    /// Waits until a whole check of the minion's only beacon has begun and ended.
    fn wait_for_two_checks(&self) -> anyhow::Result<()> {
        let last_check = "salt '*' beacons.status --out=json | grep last_check";
        for _ in 0..2 {
            let before = self.run(last_check)?;
            self.wait_for(&format!("{last_check} | grep -vF '{before}'"))?;
        }
        Ok(())
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.shell.run(&format!("cd $LAB; {line}"))
    }

    fn wait_for(&self, line: &str) -> anyhow::Result<String> {
        self.shell.retry(&format!("cd $LAB; {line}"))
    }
}
