//! Runs the other products that Saltern is compared with, which the benchmarks call peers. Scripts
//! in `ops/lab/bench/peers/` install and start them.

use anyhow::{Context, ensure};
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The number of members in a cluster of another product, such as etcd.
pub const MEMBERS: usize = 3;

/// A running cluster of another product, such as etcd. Dropping this value stops it.
pub struct Peer {
    /// The product's name, as printed with its measurements.
    pub name: &'static str,
    /// The client port of each member, on 127.0.0.1.
    pub ports: Vec<u16>,
    script: Child,
}

/// Returns a command that runs the script that installs and starts the product `name`. The path is
/// relative, so the working directory must be the root of the repository.
pub fn script(name: &str) -> Command {
    Command::new(Path::new("ops/lab/bench/peers").join(name))
}

/// Installs stock Salt if it is missing, and returns the path of its `program`.
///
/// Fails if it cannot be installed.
pub fn stock_salt(program: &str) -> anyhow::Result<PathBuf> {
    Ok(install(Command::new("jepsen/salt/setup"))?.with_file_name(program))
}

/// Installs Ansible if it is missing, and returns the path of its `program`.
///
/// Fails if it cannot be installed.
pub fn ansible(program: &str) -> anyhow::Result<PathBuf> {
    Ok(install(script("ansible"))?.with_file_name(program))
}

/// Runs an installation script, and returns the path that it prints.
fn install(mut script: Command) -> anyhow::Result<PathBuf> {
    let output = script.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot run {script:?}"))?;
    ensure!(output.status.success(), "{script:?} could not install its product");
    Ok(String::from_utf8(output.stdout)?.trim().into())
}

impl Peer {
    /// Starts a cluster of the product `name` with its data in `dir`.
    ///
    /// Returns `None` if the product is not installed, which its script has then reported on
    /// stderr.
    ///
    /// Fails if no ports are free or the script cannot be run.
    pub fn start(name: &str, dir: &Path) -> anyhow::Result<Option<Self>> {
        // Find two free ports per member. All listeners stay open until the last one is bound, so
        // the ports are distinct.
        let listeners = (0..2 * MEMBERS)
            .map(|_| TcpListener::bind("127.0.0.1:0"))
            .collect::<Result<Vec<_>, _>>()?;
        let ports = listeners
            .into_iter()
            .map(|listener| Ok(listener.local_addr()?.port()))
            .collect::<std::io::Result<Vec<_>>>()?;

        let mut command = script(name);
        command
            .arg(dir)
            .args(ports.iter().map(u16::to_string))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut script = command.spawn().with_context(|| format!("ops/lab/bench/peers/{name}"))?;

        // The script prints the product's name once the cluster is up.
        let name = BufReader::new(script.stdout.take().context("it is piped")?)
            .lines()
            .next()
            .transpose()?;
        Ok(name.map(|name| Self { name: name.leak(), ports: ports[..MEMBERS].to_vec(), script }))
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        // `wait` closes the script's standard input, which makes the script exit.
        let _ = self.script.wait();
    }
}
