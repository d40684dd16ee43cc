//! Hosts of a run: one network namespace each, linked by a bridge or by a switch of our own, and
//! grudges between them.
//!
//! ```text
//!   Wires::Bridge     veth pairs and a bridge; grudges in nftables; as fast as the machine        (net/bridge.rs)
//!   Wires::Switch     one TUN device a host, all held by this process: delay, loss, copies, order  (net/switch.rs)
//! ```
//!
//! | host | address |
//! |---|---|
//! | `master-1` … | 10.77.0.1 … |
//! | `minion-1` … | 10.77.0.101 … |
//! | `swarm` | 10.77.0.200 |
//! | the run itself, which acts as an operator and at times poses as a minion | 10.77.0.250 |
//!
//! **Invariants.** A grudge replaces the one before it, whole. What it kept from its receivers is
//! counted: a partition in which no packet was dropped does not count. The APIs of the masters are
//! unix sockets, which no grudge reaches: clients see every master as it is, as operators on the
//! masters' own hosts do.

pub mod access;
mod bridge;
pub mod grudge;
pub mod impairments;
mod switch;
mod tun;

use super::inside::{Absent, tool};
use crate::fleet::process::MEMBER_VARIABLE;
use access::AccessLink;
use grudge::Grudge;
use impairments::Weather;
use saltern_wire::cast;
use std::collections::BTreeSet;
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The first three numbers of every address.
const NETWORK: [u8; 3] = [10, 77, 0];

/// The last number of the address of the run itself.
const OWN_HOST: usize = 250;

/// One host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// Its namespace, which bears the name of the member that lives there; nothing for the run's
    /// own.
    pub namespace: Option<String>,
    /// Its address.
    pub address: Ipv4Addr,
}

impl Host {
    fn name(&self) -> &str {
        self.namespace.as_deref().unwrap_or("run")
    }
}

/// Why the hosts are not as they should be.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// They cannot be made.
    #[error("hosts cannot be made: {0}")]
    Lay(String),
    /// A grudge cannot be made or looked at.
    #[error("a grudge between hosts: {0}")]
    Change(String),
    /// A device fails.
    #[error("a switch's device: {0}")]
    Device(#[from] std::io::Error),
}

/// What links the hosts.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Wires {
    /// As fast as the machine.
    Bridge,
    /// As slow and unreliable as the weather.
    Switch(Weather),
}

enum Link {
    Bridge { grudge: Grudge },
    Switch(switch::Switch),
}

/// The hosts of a run and what is between them.
pub struct Net {
    hosts: Vec<Host>,
    link: Link,
    masters: usize,
    minions: usize,
}

impl Net {
    /// Makes the namespaces of `masters` masters, `minions` minions and a swarm, and links them.
    /// This process must be in the namespaces of a run.
    pub fn lay(masters: usize, minions: usize, wires: Wires, seed: u64) -> Result<Self, NetError> {
        let named =
            |name: String, last: usize| Host { namespace: Some(name), address: address(last) };
        let mut hosts: Vec<Host> =
            (1..=masters).map(|number| named(format!("master-{number}"), number)).collect();
        hosts.extend((1..=minions).map(|number| named(format!("minion-{number}"), 100 + number)));
        hosts.push(named("swarm".into(), 200));
        hosts.push(Host { namespace: None, address: address(OWN_HOST) });
        let mut script = "set -e\n\
                          ip link set lo up\n\
                          mkdir -p /run/netns\n\
                          mount -t tmpfs none /run/netns\n"
            .to_owned();
        for name in hosts.iter().filter_map(|host| host.namespace.as_ref()) {
            script.push_str(&format!("ip netns add {name}\nip -n {name} link set lo up\n"));
        }

        // The run's own namespace has a name as well, for tools that enter namespaces by name.
        script.push_str("touch /run/netns/run\nmount --bind /proc/self/ns/net /run/netns/run\n");
        tool("sh", &["-s"], &script).map_err(|error| NetError::Lay(error.to_string()))?;

        let link = match wires {
            Wires::Bridge => {
                bridge::lay(&hosts)?;
                Link::Bridge { grudge: Grudge::default() }
            }
            Wires::Switch(weather) => Link::Switch(switch::Switch::lay(&hosts, weather, seed)?),
        };

        Ok(Self { hosts, link, masters, minions })
    }

    /// The addresses of the masters.
    pub fn masters(&self) -> Vec<Ipv4Addr> {
        self.hosts[..self.masters].iter().map(|host| host.address).collect()
    }

    /// The hosts of minions, of the swarm and of the run itself.
    pub fn others(&self) -> Vec<usize> {
        (self.masters..self.hosts.len()).collect()
    }

    /// The host of a minion.
    pub fn minion(&self, number: usize) -> Option<usize> {
        (number < self.minions).then_some(self.masters + number)
    }

    /// Returns the address of the run itself.
    pub fn own_address(&self) -> Ipv4Addr {
        address(OWN_HOST)
    }

    /// Puts `host` behind `link`, which replaces an earlier one. Fails on a bridge, which cannot
    /// delay packets.
    pub fn set_access_link(&mut self, host: usize, link: AccessLink) -> Result<(), NetError> {
        match &self.link {
            Link::Bridge { .. } => {
                Err(NetError::Lay("an access link needs Wires::Switch, not a bridge".into()))
            }
            Link::Switch(switch) => {
                switch.set_access_link(host, link);
                Ok(())
            }
        }
    }

    /// Makes `algorithm` the congestion control of new connections between hosts, whatever the
    /// kernel's default is.
    ///
    /// This changes routes and no setting of the kernel. A process can still select another
    /// algorithm for a connection.
    pub fn set_default_congestion(&self, algorithm: &str) -> Result<(), NetError> {
        let device = match self.link {
            Link::Bridge { .. } => "eth0",
            Link::Switch(_) => "tun0",
        };

        let mut script = "set -e\n".to_owned();
        for host in &self.hosts {
            let namespace =
                host.namespace.as_ref().map(|name| format!("-n {name}")).unwrap_or_default();
            script += &format!(
                "ip {namespace} route replace {}/24 dev {device} congctl {algorithm}\n",
                address(0)
            );
        }

        tool("sh", &["-s"], &script).map(drop).map_err(|error| NetError::Lay(error.to_string()))
    }

    /// Makes `grudge` the only one.
    pub fn apply(&mut self, grudge: &Grudge) -> Result<(), NetError> {
        match &mut self.link {
            Link::Bridge { grudge: before } => {
                bridge::apply(&self.hosts, before, grudge)?;
                before.clone_from(grudge);
                Ok(())
            }
            Link::Switch(switch) => {
                switch.apply(grudge);
                Ok(())
            }
        }
    }

    /// Lets everything through.
    pub fn heal(&mut self) -> Result<(), NetError> {
        self.apply(&Grudge::default())
    }

    /// Packets that grudges have kept from their receivers so far. Packets that were refused count
    /// while their grudge holds.
    pub fn dropped(&self) -> Result<u64, NetError> {
        match &self.link {
            Link::Bridge { grudge } => bridge::dropped(&self.hosts, grudge),
            Link::Switch(switch) => Ok(switch.dropped()),
        }
    }

    /// What the weather did to packets: lost, doubled and overtaken. Nothing on a bridge.
    pub fn weather(&self) -> Option<impairments::Felt> {
        match &self.link {
            Link::Bridge { .. } => None,
            Link::Switch(switch) => Some(switch.felt()),
        }
    }

    /// Among the masters, those that `grudge` may keep from a leader with a majority.
    pub fn doubtful(&self, grudge: &Grudge) -> BTreeSet<usize> {
        let all: Vec<usize> = (0..self.masters).collect();
        grudge.doubtful(&all)
    }
}

fn address(last: usize) -> Ipv4Addr {
    let [one, two, three] = NETWORK;
    Ipv4Addr::new(one, two, three, cast::saturating::<u8>(last))
}

/// Environment variable with a control group that a member's process enters before it begins.
pub const GROUP_VARIABLE: &str = "SALTERN_REAL_CGROUP";

/// Writes a program of the same name as `program` into `dir` that starts `program` on the host of
/// the member that is meant: the one whose name the environment says, or whose directory holds the
/// configuration that is named.
pub fn starter(dir: &Path, program: &Path) -> Result<PathBuf, Absent> {
    let failed = |error: std::io::Error| Absent(format!("{}: {error}", dir.display()));
    std::fs::create_dir_all(dir).map_err(failed)?;
    let path = dir.join(program.file_name().unwrap_or_default());

    let text = format!(
        "#!/bin/sh\n\
         unset SALTERN_LOG\n\
         member=${MEMBER_VARIABLE}\n\
         for word; do\n case $word in */*.yaml) directory=${{word%/*}}; \
         member=${{directory##*/}};; esac\n\
         done\n\
         [ -z \"${GROUP_VARIABLE}\" ] || echo $$ >\"${GROUP_VARIABLE}/cgroup.procs\"\n\
         exec nsenter --net=/run/netns/\"$member\" -- '{}' \"$@\"\n",
        program.display()
    );

    let mut file = std::fs::File::options()
        .create(true)
        .truncate(true)
        .write(true)
        .mode(0o755)
        .open(&path)
        .map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)?;
    Ok(path)
}
