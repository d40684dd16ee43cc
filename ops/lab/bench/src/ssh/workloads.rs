//! The commands that `ops/bench ssh` measures, and the files that they need.
//!
//! Every product manages the same fifty small files, with their content from the caller. A run only
//! counts if its output shows that it did its work and changed nothing.

use crate::peer;
use crate::states::check_unchanged;
use anyhow::{Context, ensure};
use saltern_fleet::binaries::Binaries;
use saltern_lab::ssh::SshAccess;
use saltern_wire::Value;
use serde_json::json;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The number of managed files.
const FILES: usize = 50;

/// Ansible's settings. Its default of reusing one connection for all tasks stays in force.
const ANSIBLE_CONFIG: &str = "\
[defaults]
inventory = inventory.json
interpreter_python = /usr/bin/python3
[ssh_connection]
pipelining = true
";

/// A function that fails unless its argument is the standard output of a successful run.
type Check = fn(&str) -> anyhow::Result<()>;

/// A command to measure.
pub struct Workload {
    command: Command,
    check: Check,
}

/// The two workloads of a product.
pub struct Product {
    /// A function that does nothing.
    pub ping: Workload,
    /// A run over the managed files.
    pub files: Workload,
}

impl Workload {
    /// Returns the baseline, which logs in and runs `true`.
    pub fn ssh_true(access: &SshAccess) -> Self {
        let mut command = access.ssh("root");
        command.arg("true");
        Self { command, check: |_| Ok(()) }
    }

    /// Runs the command, which may change the host, and returns its standard output.
    ///
    /// Fails if the command fails.
    pub fn warm_up(&mut self) -> anyhow::Result<String> {
        let command = &mut self.command;
        let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{command:?}: {stderr:.2000}{stdout:.2000}");
        Ok(stdout.into_owned())
    }

    /// Runs the command.
    ///
    /// Fails if the command fails, skips work, or changes the host.
    pub fn run(&mut self) -> anyhow::Result<()> {
        let stdout = self.warm_up()?;
        (self.check)(&stdout).with_context(|| format!("unexpected output: {stdout:.2000}"))
    }
}

impl Product {
    /// Returns the workloads of Saltern's `salt-ssh`, for the files in `dir`.
    ///
    /// Fails if the programs have not been built.
    pub fn saltern(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self::salt_ssh(&Binaries::find()?.cli, dir, "saltern"))
    }

    /// Returns the workloads of stock `salt-ssh`, for the files in `dir`.
    ///
    /// Fails if Salt cannot be installed.
    pub fn stock_salt(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self::salt_ssh(&peer::stock_salt("salt-ssh")?, dir, "stock"))
    }

    /// Returns the workloads of Ansible, for the files in `dir`.
    ///
    /// Fails if Ansible cannot be installed.
    pub fn ansible(dir: &Path) -> anyhow::Result<Self> {
        let mut ping = command_in(dir, &peer::ansible("ansible")?);
        ping.args(["all", "-m", "ping"]);
        let check_ping: Check = |stdout| {
            ensure!(stdout.contains("pong"), "the host did not answer");
            Ok(())
        };

        let mut files = command_in(dir, &peer::ansible("ansible-playbook")?);
        files.arg("playbook.json");
        let check_files: Check = |stdout| {
            let has_word = |wanted: &str| stdout.split_whitespace().any(|word| word == wanted);
            let is_unchanged = has_word(&format!("ok={FILES}")) && has_word("changed=0");
            ensure!(is_unchanged, "not all files were unchanged");
            Ok(())
        };

        Ok(Self {
            ping: Workload { command: ping, check: check_ping },
            files: Workload { command: files, check: check_files },
        })
    }

    /// Returns the workloads of the `salt-ssh` at `program`, with the configuration directory
    /// `config` in `dir`.
    fn salt_ssh(program: &Path, dir: &Path, config: &str) -> Self {
        let call = |function: &[&str]| {
            let mut command = command_in(dir, program);
            command.arg0("salt-ssh").arg("-c").arg(dir.join(config));
            command.args(["--out=json", "--static", "*"]).args(function);
            command
        };
        let check_ping: Check = |stdout| {
            ensure!(only_return(stdout)? == true, "the host did not answer");
            Ok(())
        };
        let check_files: Check = |stdout| check_unchanged(&only_return(stdout)?, FILES);

        Self {
            ping: Workload { command: call(&["test.ping"]), check: check_ping },
            files: Workload { command: call(&["state.apply", "files"]), check: check_files },
        }
    }
}

/// Writes the managed files into `dir`, and each product's configuration for the host `access`.
///
/// Fails if a file cannot be written.
pub fn write_files(dir: &Path, access: &SshAccess) -> anyhow::Result<()> {
    // The files, a state file and a playbook.
    fs::create_dir_all(dir.join("salt/content"))?;
    let mut states = String::new();
    let mut tasks = Vec::new();
    for index in 0..FILES {
        let source = format!("content/{index}.conf");
        let target = format!("/srv/{index}.conf");
        fs::write(dir.join("salt").join(&source), format!("setting = {index}\n").repeat(40))?;
        states +=
            &format!("{target}: {{file.managed: [source: 'salt://{source}', mode: '0644']}}\n");
        tasks.push(
            json!({"copy": {"src": format!("salt/{source}"), "dest": target, "mode": "0644"}}),
        );
    }
    fs::write(dir.join("salt/files.sls"), states)?;
    let playbook = json!([{"hosts": "all", "gather_facts": false, "tasks": tasks}]);
    fs::write(dir.join("playbook.json"), playbook.to_string())?;

    // The configurations of the two programs named salt-ssh.
    let root = dir.display();
    fs::create_dir(dir.join("pillar"))?;
    let roots =
        format!("file_roots: {{base: [{root}/salt]}}\npillar_roots: {{base: [{root}/pillar]}}\n");
    let stock_master = format!("{roots}root_dir: {root}/stock\n");
    for (config, master) in [("saltern", roots), ("stock", stock_master)] {
        fs::create_dir(dir.join(config))?;
        fs::write(dir.join(config).join("master"), master)?;
        fs::write(dir.join(config).join("roster"), access.roster())?;
    }

    // Ansible's configuration.
    let options: Vec<String> =
        access.ssh_options().iter().map(|option| format!("-o{option}")).collect();
    let host = json!({
        "ansible_host": access.address.ip().to_string(),
        "ansible_port": access.address.port(),
        "ansible_user": "root",
        "ansible_ssh_private_key_file": access.client_key().to_string_lossy(),
        "ansible_ssh_common_args": options.join(" "),
    });
    fs::write(dir.join("inventory.json"), json!({"all": {"hosts": {"bench": host}}}).to_string())?;
    Ok(fs::write(dir.join("ansible.cfg"), ANSIBLE_CONFIG)?)
}

/// Returns a command that runs `program` with `dir` as its working directory and home directory.
fn command_in(dir: &Path, program: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(dir).stdin(Stdio::null());
    command.env("HOME", dir).env_remove("XDG_CACHE_HOME").env("LC_ALL", "C.UTF-8");
    command
}

/// Returns the return value of the only host in the JSON output of `salt-ssh`.
fn only_return(stdout: &str) -> anyhow::Result<Value> {
    let returns: Value = serde_json::from_str(stdout)?;
    let first = returns.as_object().and_then(|returns| returns.values().next());
    first.cloned().context("the output has no host")
}
