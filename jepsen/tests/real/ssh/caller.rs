//! The machine on which an operator types `salt-ssh`, without a cluster.

use crate::support::shell::check_command_output;
use saltern_fleet::binaries::Binaries;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// A temporary working directory and home directory, with `saltern` and `salt-ssh` on the path.
///
/// Its `Saltfile` selects the configuration directory `etc`. That has the file `roster`, and a
/// file `master` that serves states from `salt` and pillar from `pillar`.
pub struct Caller {
    dir: TempDir,
}

impl Caller {
    /// Creates the directory, with `roster` as the content of `etc/roster`.
    pub fn new(roster: &str) -> anyhow::Result<Self> {
        let caller = Self { dir: tempfile::tempdir()? };
        for name in ["bin", "salt", "pillar"] {
            fs::create_dir(caller.path(name))?;
        }

        let cli = Binaries::find()?.cli;
        for name in ["bin/saltern", "bin/salt-ssh"] {
            std::os::unix::fs::symlink(&cli, caller.path(name))?;
        }

        let dir = caller.dir().display();
        let roots =
            format!("file_roots:\n  base: [{dir}/salt]\npillar_roots:\n  base: [{dir}/pillar]\n");
        caller.write("etc/master", &roots)?;
        caller.write("etc/roster", roster)?;
        caller.write("Saltfile", &format!("salt-ssh:\n  config_dir: {dir}/etc\n"))?;
        Ok(caller)
    }

    /// Returns the directory in which commands run.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the absolute path of the file `name` in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    /// Writes the file `name`, such as `salt/top.sls`, and creates its directories.
    pub fn write(&self, name: &str, content: &str) -> anyhow::Result<()> {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap_or(self.dir()))?;
        Ok(fs::write(path, content)?)
    }

    /// Builds the bash command that runs `line`, without starting it.
    pub fn command(&self, line: &str) -> Command {
        let inherited = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new("bash");
        command.args(["-c", line]).current_dir(self.dir());
        command
            .env("PATH", format!("{}:{inherited}", self.path("bin").display()))
            .env("HOME", self.dir())
            .env("XDG_CACHE_HOME", self.path(".cache"))
            .env("NO_COLOR", "1")
            .env_remove("SSH_AUTH_SOCK");
        command
    }

    /// Runs `line` and returns its trimmed standard output.
    ///
    /// Fails unless the line exits with `code` and prints each of `parts`, on stdout or stderr.
    pub fn check_output(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        check_command_output(line, &self.command(line).output()?, code, parts)
    }

    /// Runs `line` and returns its trimmed standard output.
    ///
    /// Fails unless the line exits with 0.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        self.check_output(line, 0, &[])
    }
}
