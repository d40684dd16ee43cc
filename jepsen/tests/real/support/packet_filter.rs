//! Drops packets with nftables inside a test's own network namespace.
//!
//! The test starts itself again under `unshare`, so that the namespace disappears with its
//! processes. Packets are dropped on arrival, so the sender gets no error, as with a broken cable.

use crate::support::namespace;
use anyhow::{Context, ensure};
use saltern_fleet::ports::Ports;
use std::io::Write;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

/// The direction in which packets between a master and its minions are dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Packets are dropped in both directions.
    Both,
    /// The packets that the master sends are dropped.
    ToMinions,
    /// The packets that the minions send are dropped.
    FromMinions,
}

/// Runs the test `name` of this test binary in a new network namespace.
///
/// Skips the test if this user may not create one. Fails if the test fails or does not exist.
pub fn run_inside(name: &str) -> anyhow::Result<()> {
    // An unprivileged user also needs a user namespace, in which to be root.
    let is_root = Command::new("id").arg("-u").output()?.stdout.trim_ascii() == b"0";
    namespace::run_inside(if is_root { "-n" } else { "-rn" }, name)
}

/// Enables the loopback interface of the namespace.
///
/// Fails if `ip` is missing or reports an error.
pub fn bring_up() -> anyhow::Result<()> {
    run(tool("ip").args(["link", "set", "lo", "up"]), "")
}

/// Starts dropping the packets between the master at `address` and all minions, in `direction`.
/// Only the fan-out and session ports are affected.
///
/// Fails if `nft` is missing or refuses the rules.
pub fn cut(address: Ipv4Addr, ports: Ports, direction: Direction) -> anyhow::Result<()> {
    let ports = format!("{{ {}, {} }}", ports.publish, ports.session);
    let from_minions = format!("ip daddr {address} tcp dport {ports} counter drop");
    let to_minions = format!("ip saddr {address} tcp sport {ports} counter drop");
    let rules = match direction {
        Direction::Both => format!("{from_minions}\n{to_minions}"),
        Direction::ToMinions => to_minions,
        Direction::FromMinions => from_minions,
    };
    drop_arriving(&rules)
}

/// Starts dropping the arriving packets that match `rules`, which are lines of nftables that end in
/// `counter drop`.
///
/// Fails if `nft` is missing or refuses the rules.
pub fn drop_arriving(rules: &str) -> anyhow::Result<()> {
    nft(&format!(
        "table inet cut {{\n chain arriving {{\n type filter hook input priority 0; \
         policy accept;\n\
         {rules}\n }}\n\
         }}\n"
    ))
}

/// Returns the number of packets that the current rules have dropped.
///
/// Fails if `nft` cannot be started or its counters cannot be parsed.
pub fn dropped() -> anyhow::Result<u64> {
    let output = tool("nft").args(["list", "table", "inet", "cut"]).output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut words = text.split_whitespace();
    let mut dropped = 0;
    while words.by_ref().any(|word| word == "packets") {
        dropped +=
            words.next().and_then(|count| count.parse::<u64>().ok()).context(text.clone())?;
    }
    Ok(dropped)
}

/// Removes all rules, so that no more packets are dropped.
///
/// Fails if `nft` is missing or no rules are installed.
pub fn heal() -> anyhow::Result<()> {
    nft("delete table inet cut\n")
}

/// Runs an nftables script.
fn nft(script: &str) -> anyhow::Result<()> {
    run(tool("nft").args(["-f", "-"]), script)
}

/// Builds a command for an administrator's program, adding `/usr/sbin` and `/sbin` to the search
/// path.
pub fn tool(name: &str) -> Command {
    let mut command = Command::new(name);
    command.env("PATH", format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default()));
    command
}

/// Runs `command` with `input` on its standard input. Fails with the command's error output unless
/// it succeeds.
fn run(command: &mut Command, input: &str) -> anyhow::Result<()> {
    let description = format!("{command:?}");
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child =
        child.with_context(|| format!("{description}: ops/setup --tests installs it"))?;
    child.stdin.take().context("piped")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(
        output.status.success(),
        "{description}: {}\n{input}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
