//! Tests that this version starts on the data directories of earlier masters and minions, restores
//! their backups, serves their contents and can continue with them.
//!
//! Each release has one archive in `jepsen/formats/fixtures`, which `jepsen/formats/fill-cluster`
//! has made. Its file `expect.json` lists commands, and what their output must contain.

use crate::support::fixture_keys;
use anyhow::{Context, ensure};
use saltern_fleet::Environment;
use saltern_fleet::binaries::Binaries;
use saltern_fleet::process::Process;
use saltern_jepsen::real::nemesis::clock;
use saltern_jepsen::real::{SETTLE_TIMEOUT, describe_output};
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::kv::{Batch, Engine, Table};
use saltern_wait::Wait;
use saltern_wire::Value;
use saltern_wire::feature_level::LEVEL;
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The file name of a release's archive.
pub const ARCHIVE: &str = "cluster.tar.gz";

/// The arguments of a `saltern` command, and the JSON that its output must contain.
#[derive(Deserialize)]
struct Expectation {
    stage: Stage,
    command: String,
    output: Value,
}

/// The situation in which an expectation holds.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stage {
    /// The master runs on its data directory, or on the restored backup.
    Stored,
    /// The master runs on its data directory. A backup lacks the data.
    Local,
    /// The minion runs too.
    Connected,
}

/// A temporary copy of an archive.
struct Fixture {
    binaries: Binaries,
    home: tempfile::TempDir,
}

impl Fixture {
    /// Unpacks `archive`, adds its keys, and configures the master to listen on `address`. Each
    /// test needs its own address, so that parallel tests do not collide.
    fn unpack(archive: &Path, address: &str) -> anyhow::Result<Self> {
        let home = tempfile::Builder::new().prefix("saltern-fixture-").tempdir()?;
        let fixture = Self { binaries: Binaries::find()?, home };
        fixture.run(Command::new("tar").arg("-xzf").arg(archive))?;
        fixture_keys::write_missing(fixture.home.path())?;
        fixture.run(Command::new("sha256sum").args(["--check", "keys.sha256"]))?;

        let home = fixture.home.path().display().to_string();
        let master = std::fs::read_to_string(fixture.path("master.yaml"))?
            .replace("interface: 127.201.7.1", &format!("interface: {address}"));
        let paths = format!("data_dir: {home}/data\nsocket: {home}/master.sock\n");
        std::fs::write(fixture.path("master.yaml"), master + &paths)?;
        let minion = std::fs::read_to_string(fixture.path("minion.yaml"))?;
        let minion = minion.replace("127.201.7.1", address).replace("/fixture", &home);
        std::fs::write(fixture.path("minion.yaml"), minion)?;
        Ok(fixture)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Runs `command` in the fixture's directory, and returns its output. Fails unless it succeeds.
    fn run(&self, command: &mut Command) -> anyhow::Result<Vec<u8>> {
        let output = command.current_dir(self.home.path()).output()?;
        let log = || std::fs::read_to_string(self.path("log")).unwrap_or_default();
        ensure!(output.status.success(), "{command:?}: {}\n{}", describe_output(&output), log());
        Ok(output.stdout)
    }

    /// Returns the variables that set a program's clock to the time of the recording. Jobs are kept
    /// for one day, so with the real time they would expire during the test.
    fn environment(&self) -> anyhow::Result<Environment> {
        let mut environment = clock::environment(&self.home.path().display().to_string())?;
        environment.insert("TZ".into(), "UTC".into());
        Ok(environment)
    }

    /// Returns the command `saltern-master` with the words of `arguments`.
    fn master(&self, arguments: &str) -> anyhow::Result<Command> {
        let mut command = Command::new(&self.binaries.master);
        command.args(arguments.split(' ')).arg("-c").arg(self.path("master.yaml"));
        command.envs(self.environment()?);
        Ok(command)
    }

    /// Starts `program` with the configuration `NAME.yaml`. Dropping the result kills it.
    fn start(&self, name: &str, program: &Path) -> anyhow::Result<Process> {
        let config = self.path(&format!("{name}.yaml")).display().to_string();
        let arguments = ["run".into(), "-c".into(), config];
        let mut environment = self.environment()?;
        environment.insert("SALTERN_MINION_PACKAGE_INVENTORY".into(), "false".into());
        Ok(Process::start(name, program, &arguments, self.home.path(), &environment)?)
    }

    /// Runs `saltern` with the words of `arguments`, and returns its JSON output.
    fn saltern(&self, arguments: &str) -> anyhow::Result<Value> {
        let mut command = Command::new(&self.binaries.cli);
        let server = format!("unix://{}", self.path("master.sock").display());
        command.args(arguments.split(' ')).args(["-o", "json"]).env("SALTERN_SERVER", server);
        Ok(serde_json::from_slice(&self.run(command.envs(self.environment()?))?)?)
    }

    /// Waits until each expectation of `stage` is met.
    async fn require(&self, stage: Stage) -> anyhow::Result<()> {
        let text = std::fs::read_to_string(self.path("expect.json"))?;
        let mut expectations: Vec<Expectation> =
            serde_json::Deserializer::from_str(&text).into_iter().collect::<Result<_, _>>()?;
        expectations.retain(|expectation| expectation.stage == stage);
        ensure!(!expectations.is_empty(), "the fixture expects nothing for {stage:?}");

        for Expectation { command, output, .. } in expectations {
            Wait::here()
                .until_ok(async || {
                    // A restore adds the record of its gap to the history of each rule.
                    let mut actual = self.saltern(&command)?;
                    if let Some(records) = actual.as_array_mut() {
                        records.retain(|record| record["skipped"] != "gap");
                    }
                    ensure!(contains_json(&actual, &output), "{command}: {actual} lacks {output}");
                    Ok(())
                })
                .await?;
        }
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

/// Runs this version on the data directories and the backup in `archive`, at the loopback address
/// `address`, and checks their contents.
pub async fn check_archive(archive: &Path, address: &str) -> anyhow::Result<()> {
    let fixture = Fixture::unpack(archive, address)?;
    fixture.run(&mut fixture.master("check")?)?;
    let mut master = fixture.start("master", &fixture.binaries.master)?;
    fixture.require(Stage::Stored).await?;
    fixture.require(Stage::Local).await?;

    // The minion delivers the return in its outbox and runs new jobs, at this version's level.
    Wait::here()
        .until_ok(async || fixture.saltern(&format!("cluster activate-level {LEVEL} --yes")))
        .await?;
    let minion = fixture.start("minion", &fixture.binaries.minion)?;
    fixture.require(Stage::Connected).await?;
    minion.kill();

    // The data is intact after this version has written to it.
    master.terminate();
    let exit = master.wait(SETTLE_TIMEOUT).await.context("the master does not exit")?;
    ensure!(exit.status.success(), "{:?}", exit.last_lines);
    fixture.run(&mut fixture.master("check")?)?;

    std::fs::remove_dir_all(fixture.path("data"))?;
    let restore = "restore backup.saltern --root-key root.key --passphrase-file passphrase";
    fixture.run(&mut fixture.master(restore)?)?;
    let _master = fixture.start("master", &fixture.binaries.master)?;
    fixture.require(Stage::Stored).await.context("after the restore")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_and_backups_of_all_releases_keep_their_contents() -> anyhow::Result<()> {
    let archives = saltern_formats::find(ARCHIVE);
    ensure!(!archives.is_empty(), "there are no fixtures");
    for archive in archives {
        check_archive(&archive, "127.201.8.1").await.context(archive.display().to_string())?;
    }
    Ok(())
}

/// Checks that a master refuses data with a higher feature level (format version) than it knows. It
/// must not quarantine that data, as it would corrupt data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_of_a_newer_version_is_refused_but_not_quarantined() -> anyhow::Result<()>
{
    let archives = saltern_formats::find(ARCHIVE);
    let fixture = Fixture::unpack(&archives[0], "127.201.9.1")?;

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
    let checked = fixture.master("check")?.output()?;
    ensure!(checked.status.code() == Some(78), "{}", describe_output(&checked));
    ensure!(
        String::from_utf8_lossy(&checked.stdout).contains("written by a newer version"),
        "{}",
        describe_output(&checked)
    );

    let mut master = fixture.start("master", &fixture.binaries.master)?;
    let exit = master.wait(SETTLE_TIMEOUT).await.context("the master keeps running")?;
    let log = master.read_log();
    ensure!(exit.status.code() == Some(78), "the master exited with {}: {log}", exit.status);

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
