//! The drivers `ec2` and `openstack` on a real cluster, against the servers in `jepsen/clouds`.

mod ec2;
mod openstack;

use crate::machines::fixture::Cloud;
use anyhow::Context;
use saltern_wire::Value;
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

/// Writes all events, jobs and audit records to files, because the store compresses some of them.
const DUMP_RECORDS: &str = "
set -e
saltern event list --limit 1000 -o ndjson > $LAB/events
saltern audit --limit 1000 -o json > $LAB/audit
for jid in $(saltern job list --limit 1000 -o table | grep -o '^ *[0-9]\\{20\\}'); do
    saltern job show $jid -o json || true
done > $LAB/returns";

/// A running test cloud. `jepsen/clouds/harness.py` describes its protocol.
struct Provider {
    process: Child,
    answers: BufReader<ChildStdout>,
    _dir: tempfile::TempDir,
}

impl Provider {
    /// Starts `script`, and returns the cloud together with its addresses and credentials.
    ///
    /// Skips the test if `ops/setup` could not install the clouds.
    fn start(script: &str) -> anyhow::Result<(Self, Value)> {
        let clouds = saltern_lab::ssh::cache_dir()?.join("clouds");
        if !clouds.join("complete").exists() {
            saltern_skip::skip("moto, Nova and Keystone are not installed (see `ops/setup`)");
        }

        let dir = tempfile::tempdir()?;
        let mut process = Command::new(clouds.join("bin/python"))
            .arg(format!("{}/clouds/{script}", env!("CARGO_MANIFEST_DIR")))
            .env("PYTHONWARNINGS", "ignore")
            .env("TMPDIR", dir.path())
            .current_dir(dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start the Python of the test clouds")?;

        let answers = BufReader::new(process.stdout.take().context("no stdout")?);
        let mut provider = Self { process, answers, _dir: dir };
        let greeting = provider.read()?;
        Ok((provider, greeting))
    }

    /// Sends `command`, which is a list of a method and its arguments, and returns the result.
    fn call(&mut self, command: Value) -> anyhow::Result<Value> {
        writeln!(self.process.stdin.as_ref().context("no stdin")?, "{command}")?;
        self.read()
    }

    /// Returns all instances that the provider has.
    fn instances(&mut self) -> anyhow::Result<Vec<Value>> {
        Ok(serde_json::from_value(self.call(json!(["instances"]))?)?)
    }

    /// Returns the provider's description of the instance `name`.
    fn instance(&mut self, name: &str) -> anyhow::Result<Value> {
        let found = self.instances()?.into_iter().find(|instance| instance["name"] == name);
        found.with_context(|| format!("the provider has no instance {name}"))
    }

    /// Returns the sorted names of the instances that are not terminated.
    fn names(&mut self) -> anyhow::Result<Vec<String>> {
        let instances = self.instances()?;
        let alive = instances.iter().filter(|instance| instance["state"] != "terminated");
        let mut names: Vec<String> =
            serde_json::from_value(alive.map(|instance| instance["name"].clone()).collect())?;
        names.sort();
        Ok(names)
    }

    /// Returns the number of requests of each kind. Checks that every injected fault has happened.
    fn requests(&mut self) -> anyhow::Result<Value> {
        let mut report = self.call(json!(["report"]))?;
        assert_eq!(report["unused_faults"], 0);
        Ok(report["requests"].take())
    }

    /// Checks that no credential, token or user data is in a log, a data directory, an event, a
    /// return or a command line. `message` is an error that the provider has reported.
    fn check_secrecy(&mut self, cloud: &Cloud, message: &str) -> anyhow::Result<()> {
        let mut report = self.call(json!(["report"]))?;
        let secrets: Vec<String> = serde_json::from_value(report["secrets"].take())?;
        assert!(secrets.iter().any(|secret| secret.starts_with("sle_")));
        cloud.write("secrets", &secrets.join("\n"))?;
        cloud.write("command-lines", &report["command_lines"].to_string())?;
        cloud.run(DUMP_RECORDS)?;

        // The same search finds what has to be there.
        cloud.run("grep -qFf secrets cloud.providers && grep -q 'curl --disable' command-lines")?;
        cloud.run("grep -q /creating $LAB/events && grep -rq DEBUG $LAB/minion-1")?;
        cloud.check(&format!("grep -rlF '{message}' $LAB"), 0, &["/returns", "/master-1/"])?;

        assert_eq!(cloud.run("grep -rlFf secrets $LAB command-lines || true")?, "");
        Ok(())
    }

    fn read(&mut self) -> anyhow::Result<Value> {
        let mut line = String::new();
        self.answers.read_line(&mut line)?;
        serde_json::from_str(&line).context("the test cloud has exited")
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        // This closes the cloud's standard input, which makes it exit.
        let _ = self.process.wait();
    }
}

/// Applies the file `map`, and checks that exactly these machines fail, with these messages.
fn check_failures(cloud: &Cloud, failures: &[(&str, &str)]) -> anyhow::Result<()> {
    let operation = cloud.json("saltern machine apply map --island test --async -o json", 1)?;

    for task in operation["tasks"].as_array().context("no tasks")? {
        let failure = failures.iter().find(|(name, _)| task["name"] == *name);
        let (status, message) = failure.map_or(("changed", ""), |(_, text)| ("failed", *text));
        let comment = task["comment"].as_str().unwrap_or_default();
        assert!(task["status"] == status && comment.contains(message), "{task}\n{operation:#}");
    }
    Ok(())
}
