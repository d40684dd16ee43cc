//! An operator's shell: lines as they are typed, with `saltern` and Salt's programs on the path and
//! `$LAB` a directory to work in.

use anyhow::ensure;
use saltern_jepsen::real::{World, said};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

/// Tries of [`Shell::until`], a quarter of a second apart: two minutes and more.
const TRIES: u32 = 480;

/// A shell at the masters of one world.
pub struct Shell {
    lab: PathBuf,
    servers: String,
}

impl Shell {
    pub fn of(world: &World) -> anyhow::Result<Self> {
        let lab = world.dir.path().to_owned();
        let fleet = &world.cluster.fleet;
        std::fs::create_dir(lab.join("bin"))?;
        for name in ["saltern", "salt", "salt-key", "salt-run", "salt-call", "salt-cp"] {
            std::os::unix::fs::symlink(&fleet.binaries().cli, lab.join("bin").join(name))?;
        }

        std::os::unix::fs::symlink(&fleet.binaries().minion, lab.join("bin/saltern-minion"))?;
        Ok(Self { lab, servers: fleet.server_list() })
    }

    /// `line`, ready to be started; further arguments become `$1` and so on.
    pub fn command(&self, line: &str) -> Command {
        let path =
            format!("{}/bin:{}", self.lab.display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new("bash");

        // Salt's five seconds are too few for a busy machine; a line that is about them says
        // `command salt`.
        command.args(["-c", &format!("salt() {{ command salt -t 120 \"$@\"; }}\n{line}"), "bash"]);
        command
            .env("PATH", path)
            .env("LAB", &self.lab)
            .env("SALTERN_SERVER", &self.servers)
            .env("NO_COLOR", "1");
        command
    }

    /// Runs `line`, which has to end with `code` and print each of `parts`; its standard output.
    pub fn says(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        judge(line, &self.command(line).output()?, code, parts)
    }

    /// Runs `line`, which has to succeed; its standard output.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        self.says(line, 0, &[])
    }

    /// Repeats `line` until it succeeds.
    pub fn until(&self, line: &str) -> anyhow::Result<String> {
        let worked = (0..TRIES).find_map(|_| {
            self.run(line).inspect_err(|_| std::thread::sleep(Duration::from_millis(250))).ok()
        });
        worked.map_or_else(|| self.run(line), Ok)
    }

    /// Starts a job with these words of `salt`; its jid.
    pub fn start(&self, words: &str) -> anyhow::Result<String> {
        self.run(&format!("salt --async {words} | grep -o '[0-9]\\{{20\\}}'"))
    }
}

/// As [`Shell::says`], for a line that has run.
pub fn judge(line: &str, output: &Output, code: i32, parts: &[&str]) -> anyhow::Result<String> {
    let told = said(output);
    let fits = output.status.code() == Some(code) && parts.iter().all(|part| told.contains(part));
    ensure!(fits, "$ {line}\nexpected exit {code} and {parts:?}, got {told:.4000}");
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
