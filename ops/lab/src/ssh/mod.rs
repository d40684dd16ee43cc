//! Throwaway hosts with a real OpenSSH server, for the tests and the benchmark of `salt-ssh`.
//!
//! A host has its own root in memory, its own processes and its own host name. It shares the
//! network with this process and listens on loopback. It has no init system. The host ends when its
//! [`SshHost`] is dropped or this process dies, and it leaves nothing behind. Starting one needs
//! root, and the packages that `ops/setup --lab` unpacks.
//!
//! Every user accepts the client's key and the password [`PASSWORD`]:
//!
//! | user | sudo, on Debian |
//! |---|---|
//! | `root` | not needed |
//! | `deploy` | without a password |
//! | `guarded` | with the password |
//! | `plain` | not allowed |

mod access;

pub use access::SshAccess;

use anyhow::{Context, bail, ensure};
use procfs::process::{Stat, all_processes};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The password of every user of a test host.
pub const PASSWORD: &str = "seven-salted-herrings";

/// The script that builds the root and starts the server.
const BOOT_SCRIPT: &str = include_str!("boot.sh");

/// The number of ports that are tried. Another process can take a port before the server binds it.
const PORT_ATTEMPTS: u32 = 3;

/// The software that a session finds on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    /// A private copy of this machine's `/usr` and `/etc`, with sudo. The login shell is bash.
    Debian,
    /// One static BusyBox in `/bin`, with no C library, no Python and no sudo.
    BusyBox,
}

/// A running host. Dropping it kills all of its processes and discards its files.
#[derive(Debug)]
pub struct SshHost {
    /// The address and the keys, from which rosters are made.
    pub access: SshAccess,
    system: System,
    /// The process `unshare`. The host runs for as long as its standard input is open.
    unshare: Child,
    /// The id that the host's process 1 has on this machine.
    init: i32,
}

impl SshHost {
    /// Starts a host with the host name `name`, and returns when its server accepts logins.
    ///
    /// Fails if the packages are missing, or if this process may not create namespaces and mounts.
    pub fn start(name: &str, system: System) -> anyhow::Result<Self> {
        let packages = cache_dir()?.join("ssh-host");
        ensure!(
            packages.join("complete").exists(),
            "the OpenSSH server for test hosts is not installed; run `ops/setup --lab`"
        );

        let mut result = Self::boot(name, system, &packages);
        for _ in 1..PORT_ATTEMPTS {
            result = result.or_else(|_| Self::boot(name, system, &packages));
        }
        result
    }

    /// Runs the `sh` script `lines` as root on the host, without SSH, and returns its trimmed
    /// output.
    ///
    /// Fails with the script's output if one of its commands fails.
    pub fn run(&self, lines: &str) -> anyhow::Result<String> {
        let output = self.command(lines).output()?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "$ {lines}\n{}\n{stdout}{stderr}", output.status);
        Ok(stdout.trim().to_owned())
    }

    /// Returns the command that [`Self::run`] would start, for a script that keeps running.
    pub fn command(&self, lines: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--target={}", self.init)).args(["--mount", "--pid", "--uts", "--ipc"]);
        if self.system == System::BusyBox {
            command.args(["chroot", "/busybox"]);
        }

        command.args(["/bin/sh", "-ec", lines]).stdin(Stdio::null());
        command.env_clear().env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        command
    }

    /// Returns the path at which this process can read and write the host's file `path`. A symbolic
    /// link with an absolute target leads out of the host.
    pub fn path(&self, path: &str) -> PathBuf {
        let root = match self.system {
            System::Debian => "root",
            System::BusyBox => "root/busybox",
        };
        PathBuf::from(format!("/proc/{}/{root}/{}", self.init, path.trim_start_matches('/')))
    }

    /// Mounts an empty file system on the host's `directory`, with the options of tmpfs. For
    /// example, `noexec` forbids programs, and `size=64k` is a disk that is nearly full.
    ///
    /// Fails if the options are invalid.
    pub fn mount(&self, directory: &str, options: &str) -> anyhow::Result<()> {
        let script =
            format!("mkdir -p {directory}; mount -t tmpfs -o mode=755,{options} none {directory}");
        self.run(&script).map(drop)
    }

    /// Kills the server's process of every open connection with SIGKILL, and returns how many
    /// processes it killed. The commands of the sessions get no signal, and new logins still work.
    ///
    /// Fails if the processes cannot be listed.
    pub fn kill_sessions(&self) -> anyhow::Result<usize> {
        let is_server = |process: &Stat| process.comm.starts_with("sshd");
        let listener = children_of(self.init)?.into_iter().find(is_server);
        let mut parents = vec![listener.context("the host's OpenSSH server has exited")?.pid];

        // A user other than root has a second process below the first.
        let mut sessions = Vec::new();
        while let Some(parent) = parents.pop() {
            for child in children_of(parent)?.into_iter().filter(is_server) {
                parents.push(child.pid);
                sessions.extend(Pid::from_raw(child.pid));
            }
        }

        for session in &sessions {
            // The process may already have exited.
            let _ = kill_process(*session, Signal::KILL);
        }
        Ok(sessions.len())
    }

    /// Returns the entry of `ssh_options` with which each login gets a server of its own, in an
    /// empty network. Whatever the session exchanges with this machine then passes through `ssh`.
    /// [`Self::kill_sessions`] does not see such logins.
    pub fn offline_option(&self) -> String {
        format!(
            "ProxyCommand=nsenter --target={} --mount --pid --uts --ipc unshare --net \
             setpriv --bounding-set -sys_time,-sys_module,-sys_boot \
             /usr/sbin/sshd -i -e -f /run/sshd/config 2>>{}",
            self.init,
            self.access.dir().join("log").display()
        )
    }

    /// Returns the server's log, which has a line with `Accepted` for each login.
    pub fn log(&self) -> String {
        fs::read_to_string(self.access.dir().join("log")).unwrap_or_default()
    }

    /// Tries once to start the host, on a port that is free at this moment.
    fn boot(name: &str, system: System, packages: &Path) -> anyhow::Result<Self> {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let access = SshAccess::generate(name, SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))?;
        let script = access.dir().join("boot.sh");
        let log = access.dir().join("log");
        fs::write(&script, BOOT_SCRIPT)?;

        // Tests search all command lines for the password, so it is not an argument.
        fs::write(access.dir().join("password"), PASSWORD)?;

        let system_name = match system {
            System::Debian => "debian",
            System::BusyBox => "busybox",
        };
        let mut command = Command::new("unshare");
        command.args(["--mount", "--pid", "--uts", "--ipc", "--fork", "--kill-child", "bash"]);
        command.arg(script).arg(access.dir()).arg(packages);
        command.args([system_name, name, &port.to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log)?);
        let mut unshare = command.spawn()?;

        let mut line = String::new();
        if let Some(stdout) = unshare.stdout.take() {
            BufReader::new(stdout).read_line(&mut line)?;
        }
        let init = children_of(unshare.id().cast_signed())?.pop();
        let Some(init) = init.filter(|_| line == "ready\n") else {
            unshare.wait()?;
            bail!("the test host {name} did not start: {}", fs::read_to_string(log)?);
        };
        Ok(Self { access, system, unshare, init: init.pid })
    }
}

impl Drop for SshHost {
    fn drop(&mut self) {
        // The kernel kills every process of a PID namespace when its process 1 exits.
        if let Some(init) = Pid::from_raw(self.init) {
            let _ = kill_process(init, Signal::KILL);
        }
        let _ = self.unshare.kill();
        let _ = self.unshare.wait();
    }
}

/// Returns the directory in which `ops/setup` installs tools.
///
/// Fails if neither `XDG_CACHE_HOME` nor `HOME` is set.
pub fn cache_dir() -> anyhow::Result<PathBuf> {
    let in_home = || std::env::var_os("HOME").map(|home| Path::new(&home).join(".cache"));
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(in_home);
    Ok(cache.context("HOME is not set")?.join("saltern"))
}

/// Returns the processes whose parent has the id `parent`.
fn children_of(parent: i32) -> anyhow::Result<Vec<Stat>> {
    let processes = all_processes()?.flatten().filter_map(|process| process.stat().ok());
    Ok(processes.filter(|process| process.ppid == parent).collect())
}
