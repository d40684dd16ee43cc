//! The programs that Saltern is compared with. Scripts in `ops/lab/bench/peers/` install and start
//! them.

use anyhow::Context;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Members of a peer's cluster.
pub const MEMBERS: usize = 3;

/// A peer's cluster, which ends when this is dropped.
pub struct Peer {
    /// Its name in figures.
    pub name: &'static str,
    /// The port on 127.0.0.1 at which each member takes clients.
    pub ports: Vec<u16>,
    script: Child,
}

/// The script of the peer `name`, in the clone in which `ops/bench` runs.
pub fn script(name: &str) -> Command {
    Command::new(Path::new("ops/lab/bench/peers").join(name))
}

impl Peer {
    /// Starts the peer `name` in `dir`; `None` if it is not installed, which its script has said.
    pub fn start(name: &str, dir: &Path) -> anyhow::Result<Option<Self>> {
        // Each listener holds its port until all are known.
        let held = (0..2 * MEMBERS)
            .map(|_| TcpListener::bind("127.0.0.1:0"))
            .collect::<Result<Vec<_>, _>>()?;
        let ports = held
            .into_iter()
            .map(|held| Ok(held.local_addr()?.port()))
            .collect::<std::io::Result<Vec<_>>>()?;
        let mut command = script(name);
        command
            .arg(dir)
            .args(ports.iter().map(u16::to_string))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut script = command.spawn().with_context(|| format!("ops/lab/bench/peers/{name}"))?;
        let name = BufReader::new(script.stdout.take().context("it is piped")?)
            .lines()
            .next()
            .transpose()?;
        Ok(name.map(|name| Self { name: name.leak(), ports: ports[..MEMBERS].to_vec(), script }))
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        // Waiting closes the script's standard input, which ends it.
        let _ = self.script.wait();
    }
}
