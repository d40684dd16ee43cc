//! Throwaway Debian machines that can reboot, on a private network with the test.
//!
//! A test first calls [`run_in_network`], which runs it again inside that network. There, it starts
//! its masters at [`master_addresses`], and any number of [`Machine`]s.

use super::namespace;
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::describe_output;
use saltern_lab::ssh::SshAccess;
use saltern_wait::Wait;
use std::cell::Cell;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

pub const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The time that one script may take. Installing packages takes minutes on a busy machine.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs the test `name` again inside a new private network. `packages` are the Debian packages that
/// its machines will install.
///
/// Skips the test on a host that cannot boot a machine. Fails if no machine can be prepared, or if
/// the test fails.
pub fn run_in_network(name: &str, packages: &[&str]) -> anyhow::Result<()> {
    saltern_skip::unless_containers();

    // The image and the packages cannot be downloaded from inside the network.
    let mut prepare = script("machine");
    prepare.arg("-q");
    let output =
        prepare.args(packages.iter().map(|name| format!("-p{name}"))).arg("true").output()?;
    ensure!(output.status.success(), "{}", describe_output(&output));

    namespace::run_under(script("network"), name)
}

/// Runs the test `name` again inside a new private network, in which it can call
/// [`Machine::start_hypervisor`].
///
/// Skips the test on a host that cannot run the hypervisor. Fails if its image cannot be built, or
/// if the test fails.
pub fn run_with_hypervisor(name: &str) -> anyhow::Result<()> {
    saltern_skip::unless_hypervisor();

    let output = script("hypervisor-image").output()?;
    ensure!(output.status.success(), "{}", describe_output(&output));

    namespace::run_under(script("network"), name)
}

/// Returns the addresses at which machines reach `count` servers of the test, at most nine.
pub fn master_addresses(count: u8) -> Vec<Ipv4Addr> {
    (1..=count).map(|host| Ipv4Addr::new(10, 78, 0, host)).collect()
}

/// A running machine. Dropping it destroys the machine.
pub struct Machine {
    name: String,
    address: Ipv4Addr,
    process: Child,
    /// The directory through which the machine receives scripts and returns their output.
    requests: TempDir,
    request_count: Cell<u32>,
}

impl Machine {
    /// Boots a machine with the host name `name` and the address 10.78.0.`host`, where `host` is at
    /// least 10. `options` are further options of `jepsen/salt/machine`, such as `-mDIR:INSIDE`.
    ///
    /// Fails if the machine does not come up.
    pub async fn start(name: &str, host: u8, options: &[String]) -> anyhow::Result<Self> {
        Self::serve(script("machine").args(["-r", "-x."]), name, host, options).await
    }

    /// Starts a machine like [`Machine::start`], but with `jepsen/salt/hypervisor`. The machine can
    /// run LXC containers and libvirt guests. It runs no systemd and cannot reboot.
    pub async fn start_hypervisor(
        name: &str,
        host: u8,
        options: &[String],
    ) -> anyhow::Result<Self> {
        Self::serve(&mut script("hypervisor"), name, host, options).await
    }

    /// Starts `script` with the command `serve`, and waits until the machine takes requests.
    async fn serve(
        script: &mut Command,
        name: &str,
        host: u8,
        options: &[String],
    ) -> anyhow::Result<Self> {
        let requests = tempfile::tempdir()?;
        let process = script
            .args(["-n", name, "-a", &host.to_string()])
            .arg(format!("-w{}:/machine/requests", requests.path().display()))
            .args(options)
            .args(["serve", "/machine/requests"])
            // The machine lives as long as the test runner lets a long test run.
            .env("MACHINE_TIMEOUT_S", "1800")
            .stdin(Stdio::null())
            .spawn()?;

        let name = name.to_owned();
        let address = Ipv4Addr::new(10, 78, 0, host);
        let machine = Self { name, address, process, requests, request_count: Cell::new(0) };
        machine.run("true").await?;
        Ok(machine)
    }

    /// Runs the bash script `lines` as root on the machine, and returns its trimmed output. If the
    /// machine is rebooting, the script waits for it.
    ///
    /// Fails if a command fails, or if the script does not finish in time.
    pub async fn run(&self, lines: &str) -> anyhow::Result<String> {
        let request = self.send(lines)?;
        let read = |extension| fs::read_to_string(request.with_extension(extension));
        let finished = async {
            loop {
                if let Ok(code) = Wait::here().until_ok(async || Ok(read("code")?)).await {
                    return code;
                }
            }
        };
        let code = tokio::time::timeout(SCRIPT_TIMEOUT, finished).await;
        let code = code.with_context(|| format!("the machine did not finish `{lines}`"))?;

        let output = read("out")?;
        ensure!(code.trim() == "0", "$ {lines}\nexited with {code}{output}");
        Ok(output.trim().to_owned())
    }

    /// Installs and starts an OpenSSH server that lets root log in, and returns the access to it.
    /// The package `openssh-server` must have been given to [`run_in_network`].
    pub async fn start_sshd(&self) -> anyhow::Result<SshAccess> {
        let access = SshAccess::generate(&self.name, SocketAddrV4::new(self.address, 22))?;
        let host_key = fs::read_to_string(access.host_key())?;
        let client_key = fs::read_to_string(access.client_key().with_extension("pub"))?;

        let script = format!(
            "mkdir -p /etc/ssh/sshd_config.d ~/.ssh
            (umask 077; printf %s '{host_key}' > /etc/ssh/test_key)
            echo 'HostKey /etc/ssh/test_key' > /etc/ssh/sshd_config.d/test.conf
            printf %s '{client_key}' > ~/.ssh/authorized_keys
            apt-get install -qq --no-install-recommends openssh-server
            systemctl start ssh"
        );
        self.run(&script).await?;
        Ok(access)
    }

    /// Reboots the machine, and returns when it is up again.
    pub async fn reboot(&self) -> anyhow::Result<()> {
        // The script never ends, so the next one runs only after the boot.
        self.send("systemctl reboot; sleep infinity")?;
        self.run("true").await.map(drop)
    }

    /// Ends all processes of the machine at once, and returns when it has booted again.
    pub async fn cut_power(&self) -> anyhow::Result<()> {
        self.send("cut-power")?;
        self.run("true").await.map(drop)
    }

    /// Hands the script `lines` to the machine, and returns its path without an extension.
    fn send(&self, lines: &str) -> anyhow::Result<std::path::PathBuf> {
        // The machine runs scripts in the order of their names.
        let number = self.request_count.replace(self.request_count.get() + 1);
        let request = self.requests.path().join(format!("{number:06}"));
        fs::write(&request, format!("set -e\n{lines}\n"))?;
        move_path(&request, request.with_extension("sh"))?;
        Ok(request)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // SIGTERM lets the script remove its files.
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let _ = self.process.wait();
    }
}

fn script(name: &str) -> Command {
    Command::new(format!("{REPOSITORY}/jepsen/salt/{name}"))
}
