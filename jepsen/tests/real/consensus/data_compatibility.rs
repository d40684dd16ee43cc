//! Tests that this version starts on the data directories of earlier versions, serves their
//! contents and can continue with them.
//!
//! The directories are stored as fixtures. `store/tests/fixtures/make-master` creates one for each
//! released feature level, and a fixture is never changed afterwards.

use anyhow::{Context, ensure};
use saltern_jepsen::real::describe_output;
use saltern_jepsen::real::nemesis::clock;
use saltern_lab::fleet::binaries::Binaries;
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::kv::{Batch, Engine, Table};
use saltern_wire::Value;
use saltern_wire::feature_level::LEVEL;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

/// The timeout for each wait on the master's status.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The time one minute after the fixtures were created, in libfaketime's format.
const FIXTURE_TIME: &str = "@2026-12-25 08:54:00";

/// A master that runs on a temporary copy of an archived data directory. Dropping this value kills
/// the master.
struct Fixture {
    binaries: Binaries,
    home: tempfile::TempDir,
    process: Option<Child>,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Fixture {
    /// Unpacks `archive` into a temporary directory, and configures the master to listen on
    /// `address`. Each fixture needs its own address, so that parallel tests do not collide.
    fn unpack(archive: &Path, address: &str) -> anyhow::Result<Self> {
        let home = tempfile::Builder::new().prefix("saltern-fixture-").tempdir()?;
        let unpacked =
            Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(home.path()).output()?;
        ensure!(unpacked.status.success(), "{}", describe_output(&unpacked));

        let config = home.path().join("master.yaml");
        let text =
            std::fs::read_to_string(&config)?.replace("FOLDER", &home.path().display().to_string());
        std::fs::write(&config, text.replace("127.201.7.1", address) + "advertise: 127.201.7.1\n")?;
        Ok(Self { binaries: Binaries::find()?, home, process: None })
    }

    /// Returns the command `saltern-master SUBCOMMAND` with this fixture's configuration.
    fn master(&self, subcommand: &str) -> Command {
        let mut command = Command::new(&self.binaries.master);
        command.arg(subcommand).arg("-c").arg(self.home.path().join("master.yaml"));
        command
    }

    /// Starts the master with its clock set to the day on which the fixture was created. Job
    /// results are retained for one day, so with the real time they would expire during the test.
    fn start(&mut self) -> anyhow::Result<()> {
        let log = std::fs::File::create(self.home.path().join("said"))?;
        let dir = self.home.path().display().to_string();
        std::fs::write(self.home.path().join("clock"), FIXTURE_TIME)?;
        let mut master = self.master("run");
        master.envs(clock::environment(&dir)?).env("TZ", "UTC");
        self.process = Some(master.stdout(Stdio::null()).stderr(log).spawn()?);
        Ok(())
    }

    /// Sends SIGTERM to the master and waits for it to exit successfully.
    async fn stop(&mut self) -> anyhow::Result<()> {
        let mut process = self.process.take().context("it runs")?;
        let pid = rustix::process::Pid::from_child(&process);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
        let exit_status = tokio::task::spawn_blocking(move || process.wait()).await??;
        ensure!(exit_status.success(), "the master exited with {exit_status}: {}", self.log());
        Ok(())
    }

    /// Returns the standard error of the master since its last start.
    fn log(&self) -> String {
        std::fs::read_to_string(self.home.path().join("said")).unwrap_or_default()
    }

    /// Runs `saltern ARGS… -o json` against the master and returns the parsed output.
    fn run_cli(&self, args: &[&str]) -> anyhow::Result<Value> {
        let mut command = Command::new(&self.binaries.cli);
        let socket = format!("unix://{}", self.home.path().join("master.sock").display());
        command.args(args).args(["-o", "json"]).env("SALTERN_SERVER", socket).env("NO_COLOR", "1");
        let output: Output = command.output()?;
        ensure!(
            output.status.success(),
            "saltern {args:?}: {}\n{}",
            describe_output(&output),
            self.log()
        );
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Polls the cluster status until it satisfies `condition`, and returns it. `description` names
    /// the condition in the timeout error.
    async fn wait_for_status(
        &self,
        description: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<Value> {
        let mut last_seen = String::new();
        let poll = async {
            loop {
                match self.run_cli(&["cluster", "status"]) {
                    Ok(status) if condition(&status) => return status,
                    Ok(status) => last_seen = status.to_string(),
                    Err(error) => last_seen = error.to_string(),
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };

        let waited = tokio::time::timeout(TIMEOUT, poll).await;
        waited.with_context(|| format!("waited for {description}; last seen: {last_seen}"))
    }

    /// Fails unless `saltern-master check` finds the data directory intact.
    fn require_intact(&self) -> anyhow::Result<()> {
        let checked = self.master("check").output()?;
        ensure!(checked.status.code() == Some(0), "{}", describe_output(&checked));
        Ok(())
    }
}

/// Returns whether `actual` contains everything in `expected`, with equal values. Objects may have
/// additional fields at any depth, because later versions add fields. Arrays must have the same
/// length.
fn contains_json(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => expected.iter().all(|(name, value)| {
            actual.get(name).is_some_and(|actual_value| contains_json(actual_value, value))
        }),
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len()
                && actual
                    .iter()
                    .zip(expected)
                    .all(|(actual_value, value)| contains_json(actual_value, value))
        }
        _ => actual == expected,
    }
}

/// Returns the paths of all archived data directories, sorted by name.
fn fixtures() -> anyhow::Result<Vec<PathBuf>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../store/tests/fixtures");
    let mut archives: Vec<PathBuf> =
        std::fs::read_dir(dir)?.flatten().map(|entry| entry.path()).collect();
    archives.retain(|path| path.to_string_lossy().ends_with(".tar.gz"));
    archives.sort();
    ensure!(!archives.is_empty(), "there are no fixtures");
    Ok(archives)
}

/// Starts the current master on each archived data directory of an earlier version, and checks that
/// it keeps the data and upgrades its feature level (the version of the replicated commands and
/// data).
///
/// Each archive has an `expect.json` with what the earlier version reported. Each gets a loopback
/// address of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_earlier_versions_start_and_keep_their_contents() -> anyhow::Result<()>
{
    for (number, archive) in fixtures()?.iter().enumerate() {
        let name = archive.display();
        let mut fixture = Fixture::unpack(archive, &format!("127.201.8.{}", number + 1))?;
        let expected = std::fs::read_to_string(fixture.home.path().join("expect.json"))?;
        let expected: Value = serde_json::from_str(&expected)?;
        fixture.require_intact().with_context(|| format!("{name}: before"))?;
        fixture.start()?;
        fixture
            .wait_for_status("a quorum of one", |status| status["quorum"] == true)
            .await
            .with_context(|| format!("{name}"))?;

        // The jobs, keys and settings must be as the earlier version recorded them.
        let jobs = expected["jobs"].as_array().context("jobs")?;
        ensure!(jobs.len() >= 7, "{name}: it held {} jobs", jobs.len());
        for job in jobs {
            let jid = job["jid"].as_str().or(job["value"]["jid"].as_str()).context("a jid")?;
            let actual = fixture.run_cli(&["job", "show", jid])?;
            ensure!(contains_json(&actual, job), "{name}: the job {jid} was {job} and is {actual}");
        }

        for (section, args) in [("keys", ["key", "list"]), ("config", ["config", "get"])] {
            let actual = fixture.run_cli(&args)?;
            ensure!(
                contains_json(&actual, &expected[section]),
                "{name}: {section} were {} and are {actual}",
                expected[section]
            );
        }

        // The cluster must upgrade to the current feature level and accept a setting of that level.
        fixture
            .wait_for_status("the feature level to rise", |status| status["level"] == LEVEL)
            .await?;

        let set = Command::new(&fixture.binaries.cli)
            .args(["config", "set", "snapshot_mib_per_second", "17"])
            .env(
                "SALTERN_SERVER",
                format!("unix://{}", fixture.home.path().join("master.sock").display()),
            )
            .output()?;
        ensure!(set.status.success(), "{name}: a setting of this level: {}", describe_output(&set));

        // The tables that the earlier version lacked must work, too.
        let rules = fixture.home.path().join("rules.yaml");
        std::fs::write(&rules, "reactor: [upgraded: salt://absent.sls]")?;
        fixture.run_cli(&["automation", "push", &rules.to_string_lossy(), "--yes", "--force"])?;
        fixture.run_cli(&["event", "send", "other"])?;

        // The upgraded data must be intact, and the changes must survive a restart.
        fixture.stop().await?;
        fixture.require_intact().with_context(|| format!("{name}: after"))?;
        fixture.start()?;
        fixture
            .wait_for_status("it to come back", |status| {
                status["quorum"] == true && status["level"] == LEVEL
            })
            .await?;
        ensure!(
            fixture.run_cli(&["config", "get"])?["snapshot_mib_per_second"] == 17,
            "{name}: the new setting was lost in the restart"
        );
        fixture.run_cli(&["automation", "show", "upgraded"])?;
        fixture.stop().await?;
    }

    Ok(())
}

/// Checks that a master refuses data with a higher feature level (format version) than it knows. It
/// must not quarantine that data, as it would corrupt data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_of_a_newer_version_is_refused_but_not_quarantined() -> anyhow::Result<()>
{
    let archives = fixtures()?;
    let mut fixture = Fixture::unpack(&archives[0], "127.201.9.1")?;

    // Raise the stored feature level, as if a newer version had written the data.
    let data = fixture.home.path().join("data");

    // `state/CURRENT` begins with the name of the live database's directory.
    let current = std::fs::read_to_string(data.join("state/CURRENT"))?;
    let live = data.join("state").join(current.split(' ').next().context("a name")?);
    {
        let kv = RocksEngine.open_state(&live)?;
        let mut batch = Batch::default();
        batch.put(
            Table::Meta,
            [&[0, 0], b"level".as_slice()].concat(),
            u64::from(LEVEL + 1).to_be_bytes(),
        );
        kv.write(batch)?;
        kv.flush()?;
    }

    // Both `check` and `run` must exit with 78 (configuration error) and explain the reason.
    let checked = fixture.master("check").output()?;
    ensure!(checked.status.code() == Some(78), "{}", describe_output(&checked));
    ensure!(
        String::from_utf8_lossy(&checked.stdout).contains("written by a newer version"),
        "{}",
        describe_output(&checked)
    );

    fixture.start()?;
    let mut process = fixture.process.take().context("it was started")?;
    let exit_status = tokio::task::spawn_blocking(move || process.wait()).await??;
    let log = fixture.log();
    ensure!(exit_status.code() == Some(78), "the master exited with {exit_status}: {log}");

    let required_level = format!("feature level {}", LEVEL + 1);
    let supported_level = format!("supports up to level {LEVEL}");
    for part in [
        required_level.as_str(),
        supported_level.as_str(),
        "nothing is damaged",
        "install a version that supports",
    ] {
        ensure!(log.contains(part), "{part:?} is not in the log: {log}");
    }

    ensure!(!data.join("quarantine").exists(), "the data was quarantined: {log}");
    Ok(())
}

#[test]
fn contains_json_allows_only_additional_fields() {
    let actual = serde_json::json!({"a": [{"b": 1, "new": 2}], "c": 3});
    assert!(contains_json(&actual, &serde_json::json!({"a": [{"b": 1}]})));
    assert!(!contains_json(&actual, &serde_json::json!({"a": [{"b": 2}]})));
    assert!(!contains_json(&actual, &serde_json::json!({"a": []})));
    assert!(!contains_json(&actual, &serde_json::json!({"d": 1})));
}
