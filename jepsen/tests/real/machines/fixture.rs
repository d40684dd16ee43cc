//! A real cluster whose cloud minion runs the example program of the `program` driver.
//!
//! The provider `lab` keeps each instance as a JSON file in the directory `instances`. An instance
//! runs nothing until a test boots it.

use crate::support::shell::Shell;
use anyhow::Context;
use saltern_fleet::process::Process;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_wire::Value;
use serde_json::json;
use std::path::PathBuf;

/// The credential that the provider expects.
pub const TOKEN: &str = "credential-of-the-lab-provider";

/// The profiles. Only a machine of the profile `web` has a minion.
pub const PROFILES: &str = "\
bare: {provider: lab, image: debian-12, deploy: false}
web: {provider: lab, image: debian-12, minion_preinstalled: true}
";

/// The provider's program. While the file `throttled` exists, it refuses to create instances.
const PROGRAM: &str = r#"
if [ "$1" = create ] && [ -e "${0%/*}/throttled" ]; then echo 'slow down' >&2; exit 75; fi
exec python3 -S "${0%/*}/example.py" "$@"
"#;

/// A cluster with the cloud minion `minion-1`.
pub struct Cloud {
    /// The masters and the cloud minion.
    pub test_cluster: RealCluster,
    shell: Shell,
    /// The directory of the cloud configuration, in which all commands run.
    dir: tempfile::TempDir,
}

impl Cloud {
    /// Starts a cluster with this number of masters. The provider has room for five instances.
    pub async fn start(masters: usize) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let minion_extra =
            format!("log_level: debug\ncloud_config_dir: {}\n", dir.path().display());
        let options =
            RealClusterOptions { masters, minions: 1, minion_extra, ..Default::default() };
        let test_cluster = RealCluster::start_with(options).await?;
        let cloud = Self { shell: Shell::of(&test_cluster)?, test_cluster, dir };

        let providers = json!({"lab": {
            "driver": "program",
            "program": ["/bin/sh", cloud.path("program")],
            "idempotent": true,
            "listing_lags": false,
            "options": {"directory": cloud.path("instances"), "images": ["debian-12"], "quota": 5},
            "credentials": {"token": TOKEN},
        }});
        std::fs::create_dir(cloud.path("instances"))?;
        cloud.write("instances/token", TOKEN)?;
        cloud
            .write("example.py", include_str!("../../../../ops/docs/reference/cloud-program.py"))?;
        cloud.write("program", PROGRAM)?;
        cloud.write("cloud.providers", &providers.to_string())?;
        cloud.write("cloud.profiles", PROFILES)?;
        cloud.run("saltern config set cloud_minions '[\"minion-1\"]'")?;
        Ok(cloud)
    }

    /// Returns the path of `name` in the directory in which commands run.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes the file `name`.
    pub fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        Ok(std::fs::write(self.path(name), text)?)
    }

    /// Runs `line`, and returns its stdout. Fails unless it exits with `code` and prints `parts`.
    pub fn check(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.shell.check_output(&self.in_dir(line), code, parts)
    }

    /// Runs `line`, and returns its stdout. Fails unless it exits with 0.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        self.check(line, 0, &[])
    }

    /// Runs `line`, and parses its stdout as JSON. Fails unless it exits with `code`.
    pub fn json(&self, line: &str, code: i32) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.check(line, code, &[])?)?)
    }

    /// Repeats `line` until it exits with 0, and returns its stdout.
    pub fn retry(&self, line: &str) -> anyhow::Result<String> {
        self.shell.retry(&self.in_dir(line))
    }

    /// Starts the command `line`, with its output in the file `output`.
    pub fn spawn(&self, line: &str) -> anyhow::Result<tokio::process::Child> {
        let command = self.shell.command(&self.in_dir(&format!("exec {line} > output 2>&1")));
        Ok(tokio::process::Command::from(command).kill_on_drop(true).spawn()?)
    }

    /// Returns the sorted names of the instances that exist at the provider.
    pub fn instances(&self) -> anyhow::Result<Vec<String>> {
        let mut names = Vec::new();
        for path in self.run("find instances -name '*.json'")?.lines() {
            let instance: Value = serde_json::from_slice(&std::fs::read(self.path(path))?)?;
            names.push(instance["name"].as_str().context("an instance has no name")?.to_owned());
        }
        names.sort();
        Ok(names)
    }

    /// Waits until the instance `name` exists, and returns the path of its file.
    pub fn instance_file(&self, name: &str) -> anyhow::Result<String> {
        self.retry(&format!("grep -l '\"name\": \"{name}\"' instances/*.json"))
    }

    /// Starts a minion with the id, the masters and the token that the instance `name` was given.
    pub fn boot(&self, name: &str) -> anyhow::Result<Process> {
        let instance = self.json(&format!("cat {}", self.instance_file(name)?), 0)?;
        let script = instance["script"].as_str().context("the instance has no script")?;
        let line = script.lines().rfind(|line| line.starts_with("{\""));
        let input: Value = serde_json::from_str(line.context("the script has no input")?)?;

        let dir = self.path(name);
        let config = json!({
            "id": input["id"],
            "master": input["masters"],
            "ca_fingerprint": input["ca_fingerprint"],
            "enrolment_token": input["token"],
            "grains": input["grains"],
            "data_dir": dir.join("data"),
            "package_inventory": false,
        });
        std::fs::create_dir(&dir)?;
        std::fs::write(dir.join("minion.yaml"), config.to_string())?;

        let fleet = &self.test_cluster.cluster.fleet;
        let arguments = ["run".into(), "-c".into(), dir.join("minion.yaml").display().to_string()];
        let environment = &fleet.minions[0].environment;
        Ok(Process::start(name, &fleet.binaries().minion, &arguments, &dir, environment)?)
    }

    fn in_dir(&self, line: &str) -> String {
        format!("cd {} || exit\n{line}", self.dir.path().display())
    }
}

/// Returns a line that runs `command` on a terminal, and types each word of `answers` as a line.
pub fn answering(answers: &str, command: &str) -> String {
    format!("printf '%s\\n' {answers} | script -qec '{command}' /dev/null")
}
