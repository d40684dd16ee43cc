//! Incidents as an operator meets them: a real Prometheus fires one alert, the first line of
//! `saltern doctor` names the cause, and the commands of the alert's runbook end the incident.

use crate::consensus::full_disk::{move_to_small_disk, rerun_in_namespace};
use crate::support::prometheus::start_impatient_prometheus;
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_fleet::process::Process;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SLOW_ELECTIONS, describe_output};
use saltern_lab::postgres::Postgres;
use saltern_wait::Wait;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Output;
use std::time::Duration;

/// The alerts that depend on the free space and the load of the machine that runs the tests.
const MACHINE_ALERTS: [&str; 3] =
    ["SalternDiskLow", "SalternHeartbeatsLate", "SalternProfileLatencyExceeded"];

/// The time for which an incident is watched after its alert has fired. Any other alert with the
/// same cause fires within that time.
const WATCH: Duration = Duration::from_secs(7);

/// A filter that prints the first jid of its input.
const FIRST_JID: &str = "grep -oE '[0-9]{20}' | head -1";

/// The signals that an operator must get for an incident.
struct Signals<'a> {
    /// The name of the alert.
    alert: &'a str,
    /// The labels of the alert that name its subject.
    labels: &'a [(&'a str, &'a str)],
    /// The other alerts that may fire.
    tolerated: &'a [&'a str],
    /// Parts of the first line of `saltern doctor`.
    first_line: &'a [&'a str],
}

/// The signals at one moment.
struct Observation {
    /// The pending and firing alerts about the cluster, as the API of Prometheus lists them.
    alerts: Vec<Value>,
    doctor: Output,
}

/// The text of a page of the runbook.
struct Runbook(String);

/// A cluster that Prometheus watches. Each incident begins and ends with a healthy cluster.
struct Scenario {
    _prometheus: Process,
    /// The address of the API of Prometheus.
    address: String,
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_masters_down_and_a_lost_quorum() -> anyhow::Result<()> {
    let mut scenario = Scenario::watch(RealCluster::start_with_slow_elections(3, 1).await?)?;

    scenario.masters_die(&[0, 1, 2], &["no master is reachable"])?;
    let lost_quorum = ["ERROR  cluster: quorum: quorum NO", "not responding: master-2, master-3"];
    scenario.masters_die(&[1, 2], &lost_quorum)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_on_a_follower() -> anyhow::Result<()> {
    // Mounting a small disk needs a namespace, so the test runs itself again inside one.
    if rerun_in_namespace("statistics::incidents::a_full_disk_on_a_follower")?.is_some() {
        return Ok(());
    }

    let test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 3,
        master_extra: format!("{SLOW_ELECTIONS}disk_reserve_mib: 32\n"),
        ..RealClusterOptions::default()
    })
    .await?;
    let mut scenario = Scenario::watch(test_cluster)?;
    let follower = (scenario.test_cluster.leader(0).await? + 1) % 3;
    let volume = move_to_small_disk(&mut scenario.test_cluster, follower).await?;
    scenario.expect_health(&[])?;
    let fleet = &scenario.test_cluster.cluster.fleet;
    let master = &fleet.masters[follower];

    // The space is taken by something that the runbook allows to delete.
    let leftover = master.data().join("quarantined-1");
    std::fs::create_dir(&leftover)?;
    #[expect(clippy::disallowed_methods, reason = "the file is moved, not replaced")]
    std::fs::rename(volume.fill()?, leftover.join("ballast"))?;

    let runbook = scenario.expect(&Signals {
        alert: "SalternDiskFull",
        labels: &[("instance", &format!("{}:{}", master.address, fleet.ports().api))],
        tolerated: &[],
        first_line: &[&format!("ERROR  {}: disk: only ", master.name)],
    })?;

    let data = master.data().display().to_string();
    let remove = runbook.command("rm -r /var/lib/saltern/master/quarantined-*")?;
    scenario.run(&remove.replace("/var/lib/saltern/master", &data))?;
    scenario.expect_health(&[])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_state_in_a_rollout_and_a_dead_host_in_a_batch() -> anyhow::Result<()> {
    let mut scenario = Scenario::watch(RealCluster::start(1, 2).await?)?;

    scenario.a_state_hangs_in_a_rollout()?;
    scenario.a_host_dies_in_a_batch()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_rule_a_broken_remote_and_a_dead_database() -> anyhow::Result<()> {
    let server = tempfile::tempdir()?;
    let remote = server.path().join("states").display().to_string();
    let create = "git init -qb main $0 && cd $0 && echo 'app: test.nop' > app.sls && git add . && \
                  git -c user.name=ada -c user.email=ada@example.org commit -qm app";
    let created = std::process::Command::new("sh").args(["-c", create, &remote]).output()?;
    ensure!(created.status.success(), "{}", describe_output(&created));

    let test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 1,
        minions: 1,
        master_extra: format!(
            "gitfs_update_interval: 1\ngitfs_base: main\ngitfs_remotes: ['file://{remote}']\n"
        ),
        ..RealClusterOptions::default()
    })
    .await?;
    let scenario = Scenario::watch(test_cluster)?;

    scenario.all_jobs_of_a_rule_fail()?;
    scenario.a_git_remote_breaks(&remote)?;
    scenario.a_database_dies().await
}

// The incidents.
impl Scenario {
    fn masters_die(&mut self, masters: &[usize], first_line: &[&str]) -> anyhow::Result<()> {
        for master in masters {
            self.test_cluster.kill_master(*master)?;
        }

        let runbook = self.expect(&Signals {
            alert: "SalternNoQuorum",
            labels: &[("job", "saltern"), ("severity", "critical")],
            tolerated: &[],
            first_line,
        })?;

        // The test has no systemd, so it starts the processes itself.
        runbook.command("systemctl start saltern-master")?;
        for master in masters {
            self.test_cluster.start_master(*master)?;
        }
        self.retry(runbook.command("saltern run '*' test.ping --summary")?)?;
        self.expect_health(&[])
    }

    fn a_state_hangs_in_a_rollout(&self) -> anyhow::Result<()> {
        self.write("salt/top.sls", "base: {'*': [app]}")?;
        self.write("salt/app.sls", "app: {cmd.run: [name: 'echo good']}")?;
        self.run("saltern files push salt && salt minion-2 state.apply")?;
        let good = self.run("saltern files environments | grep -oP '^files +base +\\K\\w+'")?;

        self.write("salt/app.sls", "app: {cmd.run: [name: 'while [ -e LAB ]; do sleep 1; done']}")?;
        self.run("saltern files push salt")?;
        let plan = self.plan("saltern plan minion-2")?;
        let options = "--waves 100% --time-limit 10s --confirm-within none --yes --async -o json";
        let id = self.text_at(&format!("saltern apply {plan} {options}"), "/id")?;

        // The rollback waits for the same run, and so exceeds the time limit too.
        let runbook = self.expect(&Signals {
            alert: "SalternRolloutStopped",
            labels: &[("status", "rollback_failed")],
            tolerated: &[],
            first_line: &[&id, "minion-2 was still applying states at the time limit"],
        })?;

        // The runbook names the rollout by the last six digits of its id.
        let (example, short_id) = ("979501", id.get(14..).context("an id of 20 digits")?);
        let show = runbook.command("saltern rollout show 979501")?;
        let wave = self.text_at(&(show.replace(example, short_id) + " -o json"), "/waves/0/jid")?;
        let kill = runbook.command("saltern job kill 20261227051203120501")?;
        self.run(&kill.replace("20261227051203120501", &wave))?;
        self.retry("lacks 'state\\.' salt minion-2 saltutil.running")?;

        // These commands ask, and the test has no terminal.
        let roll_back = runbook.command("saltern files rollback 0c32494da63b")?;
        self.run(&(roll_back.replace("0c32494da63b", &good) + " --yes"))?;
        let apply = runbook.command("saltern apply 'web-*'")?;
        self.run(&(apply.replace("web-*", "minion-2") + " --yes"))?;
        let unfreeze = runbook.command("saltern unfreeze --rollout 979501")?;
        self.run(&(unfreeze.replace(example, short_id) + " --yes"))?;
        self.expect_health(&[])
    }

    fn a_host_dies_in_a_batch(&mut self) -> anyhow::Result<()> {
        // The first minion keeps its slot. The batch is stalled after three slot timeouts of 15 s.
        let script = "if mkdir $LAB/turn; then while [ -e $LAB/turn ]; do sleep 1; done; \
                      else touch $LAB/next; fi";
        let start = format!("saltern run --async -b 1 --queue 5s '*' cmd.run \"{script}\"");
        let jid = self.run(&format!("{start} | {FIRST_JID}"))?;
        self.retry("test -e turn")?;
        let first = usize::from(self.run("salt minion-2 saltutil.running")?.contains(&jid));
        let process = self.test_cluster.cluster.fleet.minions[first].process.take();
        process.context("the minion is running")?.kill();

        // One host is half of this fleet.
        let tolerated = ["SalternMinionsOffline"];
        let dead = format!("minion-{}", first + 1);
        let cause = format!("job {jid} on {dead}, which is offline");
        let runbook = self.expect(&Signals {
            alert: "SalternWorkStalled",
            labels: &[("kind", "batch"), ("subject", &jid), ("waits_for", &cause)],
            tolerated: &tolerated,
            first_line: &["the batch is stalled", &cause],
        })?;

        let give_up = runbook.command("saltern job give-up 20261227043512104201 web-1 --yes")?;
        self.run(&give_up.replace("20261227043512104201", &jid).replace("web-1", &dead))?;
        self.retry("test -e next")?;
        self.expect_health(&tolerated)
    }

    fn all_jobs_of_a_rule_fail(&self) -> anyhow::Result<()> {
        let reaction = "restart: {local.cmd.run: [tgt: minion-1, arg: ['test -e LAB/fixed']]}";
        self.write("reactor/shop.sls", reaction)?;
        let rule = "reactor: ['shop/*': {name: restart-shop, files: [/srv/reactor/shop.sls]}]";
        self.write("rules.yaml", rule)?;
        self.run("saltern files push --reactor reactor")?;
        self.run("saltern automation push rules.yaml --yes")?;

        // That many failures would be enough for `SalternJobsFailed`.
        let history = "saltern automation history restart-shop";
        let wait_for_all = |outcome: &str| {
            self.retry(&format!("[ $({history} | tee /dev/stderr | grep -c '{outcome}') = 6 ]"))
        };
        self.run("for number in $(seq 6); do saltern event send shop/$number || exit; done")?;
        wait_for_all("which failed on")?;

        let runbook = self.expect(&Signals {
            alert: "SalternReactorFailing",
            labels: &[("rule", "restart-shop")],
            tolerated: &[],
            first_line: &["restart-shop: reactor: the rule's job", "did not succeed on a minion"],
        })?;

        let events = format!("{} | grep -oE '^[0-9]+\\.[0-9]+'", runbook.command(history)?);
        self.run("touch fixed")?;
        self.run(runbook.command("saltern automation try restart-shop")?)?;
        let retry = runbook.command("saltern automation retry restart-shop 4711.0")?;
        for event in self.run(&events)?.lines() {
            self.run(&retry.replace("4711.0", event))?;
        }
        wait_for_all("which succeeded")?;
        self.expect_health(&[])
    }

    fn a_git_remote_breaks(&self, remote: &str) -> anyhow::Result<()> {
        self.retry("saltern files show app.sls")?;
        self.run(&format!("mv {remote} {remote}.away"))?;

        let runbook = self.expect(&Signals {
            alert: "SalternEnvironmentStale",
            labels: &[("tree", "files")],
            tolerated: &[],
            first_line: &["ERROR  master-1: sources: ", remote, "git failed"],
        })?;

        let list = runbook.command("saltern files environments")?;
        self.retry(&format!("{list} | grep 'stale .*git failed'"))?;
        self.run(&format!("mv {remote}.away {remote}"))?;
        self.retry(runbook.command("saltern files update")?)?;
        self.expect_health(&[])
    }

    async fn a_database_dies(&self) -> anyhow::Result<()> {
        let mut postgres = Postgres::start(Path::new("/tmp")).await?;
        postgres.create_tables()?;
        let options = json!({ "host": "127.0.0.1", "port": postgres.port });
        let definitions = json!({ "event_return": "pgjsonb", "returner.pgjsonb": options });
        self.write("returners.yaml", &definitions.to_string())?;
        self.run("saltern automation push returners.yaml --yes")?;

        postgres.kill();
        self.run("saltern event send shop/waiting")?;

        let cause = "its destination, to which every write fails";
        let stalled = self.expect(&Signals {
            alert: "SalternWorkStalled",
            labels: &[("kind", "returner"), ("subject", "pgjsonb"), ("waits_for", cause)],
            tolerated: &[],
            first_line: &["ERROR  pgjsonb: ", cause],
        })?;

        ensure!(stalled.0.contains("(returner.md)"), "the runbook does not lead to returner.md");
        let runbook = Runbook::read("ops/docs/runbook/returner.md")?;
        let show = runbook.command("saltern automation show pgjsonb")?;
        self.shell.check_output(show, 0, &["cannot connect to PostgreSQL"])?;
        postgres.restart().await?;
        self.expect_health(&[])?;

        let written = postgres.sql("SELECT tag FROM salt_events WHERE tag LIKE 'shop/%'")?;
        ensure!(written.contains("shop/waiting"), "the database has only {written:?}");
        Ok(())
    }
}

// The steps that the incidents share.
impl Scenario {
    /// Starts Prometheus, and waits until it finds the cluster healthy.
    fn watch(test_cluster: RealCluster) -> anyhow::Result<Self> {
        let shell = Shell::of(&test_cluster)?;

        // No other test uses the addresses of this cluster.
        let address = format!("{}:9090", test_cluster.cluster.fleet.masters[0].address);
        let prometheus = start_impatient_prometheus(&test_cluster, &shell, &address)?;
        let scenario = Self { _prometheus: prometheus, address, test_cluster, shell };
        scenario.expect_health(&[])?;
        Ok(scenario)
    }

    /// Waits for `signals`, and returns the runbook that the alert names.
    ///
    /// Fails if another alert fires then, or during [`WATCH`].
    fn expect(&self, signals: &Signals<'_>) -> anyhow::Result<Runbook> {
        let Signals { alert: name, labels, tolerated, first_line } = *signals;
        let has_labels =
            |alert: &Value| labels.iter().all(|(label, value)| alert["labels"][*label] == *value);
        let is_expected = |alert: &Value| name_of(alert) == name && has_labels(alert);

        let page = wait_for_signal(name).blocking_until_ok(|| {
            let seen = self.observe()?;
            let alert = seen.firing().find(|alert| is_expected(alert));
            let alert = alert.with_context(|| format!("no alert has {labels:?}: {seen}"))?;
            let line = seen.first_line();
            let names_cause = first_line.iter().all(|part| line.contains(*part));
            ensure!(names_cause, "doctor does not begin with {first_line:?}: {seen}");
            alert["annotations"]["runbook"].as_str().map(str::to_owned).context("no runbook")
        })?;

        // This wait is meant to reach its limit.
        let watch = Wait::new("another alert").within(WATCH).every(Duration::from_secs(1));
        let other = watch.blocking_until_ok(|| {
            let seen = self.observe()?;
            let is_other =
                |alert: &Value| !is_expected(alert) && !tolerated.contains(&name_of(alert));
            ensure!(seen.firing().any(is_other), "there is none");
            Ok(seen)
        });
        if let Ok(seen) = other {
            anyhow::bail!("{name} is not the only alert: {seen}");
        }
        Runbook::read(&page)
    }

    /// Waits until Prometheus scrapes every master, `saltern doctor` finds no error, and only the
    /// `tolerated` alerts are pending or firing.
    fn expect_health(&self, tolerated: &[&str]) -> anyhow::Result<()> {
        wait_for_signal("a healthy cluster").blocking_until_ok(|| {
            let up = self.query("query --data-urlencode 'query=min(up{job=\"saltern\"})'")?;
            ensure!(up["result"][0]["value"][1] == "1", "not every master is scraped: {up}");

            let seen = self.observe()?;
            let is_quiet = seen.alerts.iter().all(|alert| tolerated.contains(&name_of(alert)));
            ensure!(is_quiet && seen.doctor.status.success(), "{seen}");
            Ok(())
        })
    }

    fn observe(&self) -> anyhow::Result<Observation> {
        // The other group of alerts is about the statistics of hosts.
        let rules = self.query("rules")?;
        let mut groups = rules["groups"].as_array().into_iter().flatten();
        let group = groups.find(|group| group["name"] == "saltern").context("no rules")?;

        let mut alerts = Vec::new();
        for rule in group["rules"].as_array().into_iter().flatten() {
            ensure!(rule["health"] == "ok", "a rule has not been evaluated: {rule}");
            alerts.extend(rule["alerts"].as_array().into_iter().flatten().cloned());
        }
        alerts.retain(|alert| !MACHINE_ALERTS.contains(&name_of(alert)));

        let doctor = self.shell.command("saltern doctor --no-local").output()?;
        Ok(Observation { alerts, doctor })
    }

    /// Sends `request`, a path with further arguments for curl, to Prometheus. Returns the data of
    /// the response.
    fn query(&self, request: &str) -> anyhow::Result<Value> {
        let line = format!("curl -fsS --noproxy '*' http://{}/api/v1/{request}", self.address);
        let mut response: Value = serde_json::from_str(&self.run(&line)?)?;
        Ok(response["data"].take())
    }

    /// Runs `line`, which makes a plan, and returns the id of that plan.
    fn plan(&self, line: &str) -> anyhow::Result<String> {
        self.run(line)?;
        self.run(&format!("saltern job list --limit 1 | {FIRST_JID}"))
    }

    /// Runs `line`, which prints JSON, and returns the string at `pointer`.
    fn text_at(&self, line: &str, pointer: &str) -> anyhow::Result<String> {
        let printed: Value = serde_json::from_str(&self.run(line)?)?;
        let text = printed.pointer(pointer).and_then(Value::as_str);
        text.map(str::to_owned).with_context(|| format!("{printed} lacks {pointer}"))
    }

    /// Writes a file in the test's directory, for which `LAB` stands in `text`.
    fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        let lab = self.test_cluster.dir.path();
        let path = lab.join(name);
        std::fs::create_dir_all(path.parent().context("a directory")?)?;
        Ok(std::fs::write(path, text.replace("LAB", &lab.display().to_string()))?)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.shell.run(&format!("cd $LAB; {line}"))
    }

    fn retry(&self, line: &str) -> anyhow::Result<String> {
        self.shell.retry(&format!("cd $LAB; {line}"))
    }
}

impl Observation {
    fn firing(&self) -> impl Iterator<Item = &Value> {
        self.alerts.iter().filter(|alert| alert["state"] == "firing")
    }

    /// Returns the first finding of `saltern doctor`, or else the first line of its error.
    fn first_line(&self) -> String {
        let Output { stdout, stderr, .. } = &self.doctor;
        let printed = String::from_utf8_lossy(if stdout.is_empty() { stderr } else { stdout });
        printed.lines().next().unwrap_or_default().to_owned()
    }
}

impl std::fmt::Display for Observation {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(out, "{} alerts", self.alerts.len())?;
        for alert in &self.alerts {
            writeln!(out, "  {} {}", alert["state"], alert["labels"])?;
        }
        write!(out, "doctor: {}", describe_output(&self.doctor))
    }
}

impl Runbook {
    /// Reads the page at `path` in the repository.
    fn read(path: &str) -> anyhow::Result<Self> {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
        std::fs::read_to_string(file).map(Self).with_context(|| format!("cannot read {path}"))
    }

    /// Returns `command`. Fails unless the page gives it.
    fn command<'a>(&self, command: &'a str) -> anyhow::Result<&'a str> {
        let title = self.0.lines().next().unwrap_or_default();
        ensure!(self.0.contains(command), "the runbook {title:?} lacks `{command}`");
        Ok(command)
    }
}

fn name_of(alert: &Value) -> &str {
    alert["labels"]["alertname"].as_str().unwrap_or_default()
}

/// Returns a wait that outlasts the slowest signal, which is that of a stalled batch.
fn wait_for_signal(description: &str) -> Wait {
    Wait::new(description).within(Duration::from_secs(120)).every(Duration::from_secs(1))
}
