//! A virtual network for a test run. Each host is a Linux network namespace, and the hosts are
//! linked by a kernel bridge or by a switch in this process. A grudge, as in Jepsen, is a set of
//! rules that blocks traffic between hosts.
//!
//! ```text
//!   Bridge   veth pairs and a bridge; grudges in nftables; full speed        (net/bridge.rs)
//!   Switch   one TUN device per host, all held by this process; can delay,
//!            lose, duplicate and reorder packets                             (net/switch.rs)
//! ```
//!
//! | host | address |
//! |---|---|
//! | `master-1` … | 10.77.0.1 … |
//! | `minion-1` … | 10.77.0.101 … |
//! | a host whose address has changed | 10.77.0.150 … |
//! | `swarm` | 10.77.0.200 |
//! | the run itself, which acts as an operator and at times poses as a minion | 10.77.0.250 |
//!
//! A new grudge completely replaces the previous one. The packets that it blocks are counted,
//! because a partition that dropped no packet has tested nothing. The masters' APIs are Unix
//! sockets, which no grudge affects. So clients can always see the true state of every master, like
//! operators on the master's own host.

pub mod access;
mod bridge;
pub mod grudge;
pub mod impairments;
mod switch;
mod tun;

use super::namespaces::{MissingPrerequisite, tool};
use access::AccessLink;
use grudge::Grudge;
use impairments::LinkConditions;
use saltern_fleet::process::MEMBER_VARIABLE;
use saltern_wire::cast;
use std::collections::BTreeSet;
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The first three octets of every address in the virtual network.
const NETWORK: [u8; 3] = [10, 77, 0];

/// The last octet of the address of the test process itself.
const OWN_HOST: usize = 250;

/// One host of the virtual network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// The host's network namespace, which is named after the master, minion or swarm that runs in
    /// it. `None` for the namespace of the test process itself.
    pub namespace: Option<String>,
    /// The host's IP address.
    pub address: Ipv4Addr,
}

impl Host {
    fn name(&self) -> &str {
        self.namespace.as_deref().unwrap_or("run")
    }
}

/// An error in creating or changing the virtual network.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// The hosts or their links could not be created.
    #[error("cannot set up the simulated network: {0}")]
    Setup(String),
    /// The rules of a network partition could not be applied or read.
    #[error("cannot change or read the partition rules of the simulated network: {0}")]
    Change(String),
    /// A TUN device or the thread of the switch could not be set up.
    #[error("cannot set up a TUN device for the simulated network: {0}")]
    Device(#[from] std::io::Error),
}

/// The kind of link between the hosts of the virtual network.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum LinkKind {
    /// A kernel bridge, which runs at the full speed of the machine.
    Bridge,
    /// A switch in this process, which delays, loses and duplicates packets as specified.
    Switch(LinkConditions),
}

/// A way in which a host's address changes. Packets for the old address vanish without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressChange {
    /// The host's interface gets a new address, as it does from DHCP or in another mobile network.
    Interface,
    /// A NAT maps the host to a new public address. Nothing on the host's interface shows that.
    Nat,
}

/// The running link between the hosts. For a bridge, it remembers the partition that is in force.
enum Link {
    Bridge { grudge: Grudge },
    Switch(switch::Switch),
}

/// A virtual network that can be partitioned. Its hosts are the masters, the minions, one host for
/// a swarm (many simulated minions in a few processes), and the test process. Hosts are identified
/// by their index, in that order.
pub struct Net {
    hosts: Vec<Host>,
    link: Link,
    masters: usize,
    minions: usize,
}

impl Net {
    /// Creates and links the network namespaces of `masters` masters, `minions` minions, and one
    /// host for simulated minions (`swarm`). `seed` determines which packets a [`LinkKind::Switch`]
    /// delays, loses or duplicates.
    ///
    /// This process must already run in its own namespaces (see [`crate::namespaces`]).
    ///
    /// Fails if a namespace or a network device cannot be created.
    pub fn create(
        masters: usize,
        minions: usize,
        link_kind: LinkKind,
        seed: u64,
    ) -> Result<Self, NetError> {
        // `last` is the last byte of the host's address. The host without a namespace is this
        // process.
        let named =
            |name: String, last: usize| Host { namespace: Some(name), address: address(last) };
        let mut hosts: Vec<Host> =
            (1..=masters).map(|number| named(format!("master-{number}"), number)).collect();
        hosts.extend((1..=minions).map(|number| named(format!("minion-{number}"), 100 + number)));
        hosts.push(named("swarm".into(), 200));
        hosts.push(Host { namespace: None, address: address(OWN_HOST) });

        // Create one named network namespace per host.
        let mut script = "set -e\n\
                          ip link set lo up\n\
                          mkdir -p /run/netns\n\
                          mount -t tmpfs none /run/netns\n"
            .to_owned();
        for name in hosts.iter().filter_map(|host| host.namespace.as_ref()) {
            script.push_str(&format!("ip netns add {name}\nip -n {name} link set lo up\n"));
        }

        // Name the test process's own namespace too, for tools that enter namespaces by name.
        script.push_str("touch /run/netns/run\nmount --bind /proc/self/ns/net /run/netns/run\n");
        tool("sh", &["-s"], &script).map_err(|error| NetError::Setup(error.to_string()))?;

        let link = match link_kind {
            LinkKind::Bridge => {
                bridge::create(&hosts)?;
                Link::Bridge { grudge: Grudge::default() }
            }
            LinkKind::Switch(conditions) => {
                Link::Switch(switch::Switch::start(&hosts, conditions, seed)?)
            }
        };

        Ok(Self { hosts, link, masters, minions })
    }

    /// Returns the addresses of the masters.
    pub fn masters(&self) -> Vec<Ipv4Addr> {
        self.hosts[..self.masters].iter().map(|host| host.address).collect()
    }

    /// Returns the indexes of all hosts that are not masters: the minions, the host for simulated
    /// minions, and the test process.
    pub fn others(&self) -> Vec<usize> {
        (self.masters..self.hosts.len()).collect()
    }

    /// Returns the host index of the minion with index `number`, or `None` if there is no such
    /// minion.
    pub fn minion(&self, number: usize) -> Option<usize> {
        (number < self.minions).then_some(self.masters + number)
    }

    /// Returns the address of the test process itself.
    pub fn own_address(&self) -> Ipv4Addr {
        address(OWN_HOST)
    }

    /// Puts the host with index `host` behind `link`, a simulated connection with limited rate,
    /// delay and loss that all of the host's traffic crosses. Replaces any earlier such link.
    ///
    /// Fails if the hosts are linked by a bridge, which cannot delay packets.
    pub fn set_access_link(&mut self, host: usize, link: AccessLink) -> Result<(), NetError> {
        self.switch()?.set_access_link(host, link);
        Ok(())
    }

    /// Returns the bytes that the current access link of `host` has sent in both directions,
    /// including IP headers.
    ///
    /// Fails if the hosts are linked by a bridge.
    pub fn access_link_bytes(&self, host: usize) -> Result<u64, NetError> {
        Ok(self.switch()?.access_link_bytes(host))
    }

    /// Changes the address at which other hosts see the host with index `host`.
    ///
    /// Fails if the hosts are linked by a bridge, or if `ip` or `nft` fails.
    pub fn change_address(&self, host: usize, change: AddressChange) -> Result<(), NetError> {
        let new = self.switch()?.assign_spare_address(host);
        let no_nat = "add table ip mapping; delete table ip mapping";
        let commands = match change {
            AddressChange::Interface => {
                format!(
                    "ip addr add {new}/32 dev tun0; ip addr del $own/32 dev tun0; nft '{no_nat}'"
                )
            }
            // The translation keeps no state, so it also applies to the open connections.
            AddressChange::Nat => format!(
                "nft -f - <<END\n{no_nat}\ntable ip mapping {{\n\
                 chain leaving {{\n type filter hook postrouting priority 0\n\
                 oifname tun0 ip saddr set {new}\n }}\n\
                 chain arriving {{\n type filter hook prerouting priority 0\n\
                 ip daddr {new} ip daddr set $own accept\n iifname tun0 drop\n }}\n\
                 }}\nEND"
            ),
        };

        let script = format!("set -- $(ip -4 -brief addr show tun0)\nown=${{3%/32}}\n{commands}\n");
        let namespace = format!("--net=/run/netns/{}", self.hosts[host].name());
        let result = tool("nsenter", &[&namespace, "sh", "-es"], &script);
        result.map(drop).map_err(|error| NetError::Setup(error.to_string()))
    }

    fn switch(&self) -> Result<&switch::Switch, NetError> {
        match &self.link {
            Link::Bridge { .. } => Err(NetError::Setup(
                "access links and address changes need LinkKind::Switch, not a bridge".into(),
            )),
            Link::Switch(switch) => Ok(switch),
        }
    }

    /// Makes `algorithm` the congestion control of new connections between hosts, whatever the
    /// kernel's default is.
    ///
    /// This changes routes, not kernel settings. A process can still select another algorithm for a
    /// connection.
    ///
    /// Fails if a route cannot be replaced, for example because the kernel lacks the algorithm.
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

        tool("sh", &["-s"], &script).map(drop).map_err(|error| NetError::Setup(error.to_string()))
    }

    /// Partitions the network as `grudge` describes, replacing any previous partition.
    ///
    /// Fails if the nftables rules of a bridge cannot be changed.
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

    /// Removes any partition, so that all hosts can reach each other again.
    ///
    /// Fails if the nftables rules of a bridge cannot be changed.
    pub fn heal(&mut self) -> Result<(), NetError> {
        self.apply(&Grudge::default())
    }

    /// Returns the number of packets that partitions have blocked so far. On a bridge, packets that
    /// were answered with a reset only count while their partition is in force.
    ///
    /// Fails if the nftables counters of a bridge cannot be read.
    pub fn dropped(&self) -> Result<u64, NetError> {
        match &self.link {
            Link::Bridge { grudge } => bridge::dropped(&self.hosts, grudge),
            Link::Switch(switch) => Ok(switch.dropped()),
        }
    }

    /// Returns how many packets the switch has carried, lost, duplicated and reordered. Returns
    /// `None` if the hosts are linked by a bridge.
    pub fn packet_counts(&self) -> Option<impairments::PacketCounts> {
        match &self.link {
            Link::Bridge { .. } => None,
            Link::Switch(switch) => Some(switch.packet_counts()),
        }
    }

    /// Returns the indexes of the masters that the partition `grudge` may cut off from a leader
    /// that has a majority.
    pub fn masters_possibly_without_leader(&self, grudge: &Grudge) -> BTreeSet<usize> {
        let all: Vec<usize> = (0..self.masters).collect();
        grudge.possibly_without_leader(&all)
    }
}

fn address(last: usize) -> Ipv4Addr {
    let [one, two, three] = NETWORK;
    Ipv4Addr::new(one, two, three, cast::saturating::<u8>(last))
}

/// The environment variable that names a cgroup directory. A master or minion that is started
/// through a launcher script joins that cgroup first.
pub const CGROUP_VARIABLE_NAME: &str = "SALTERN_REAL_CGROUP";

/// Writes a launcher script into `dir` that runs `program` on the virtual host of a master or
/// minion, and returns the script's path. The script has the same file name as `program`.
///
/// The host is named after the directory of a `.yaml` argument. Without such an argument, the name
/// comes from [`MEMBER_VARIABLE`].
///
/// Fails if the script cannot be written.
pub fn write_launcher(dir: &Path, program: &Path) -> Result<PathBuf, MissingPrerequisite> {
    let failed = |error: std::io::Error| {
        MissingPrerequisite(format!("cannot write a launcher script in {}: {error}", dir.display()))
    };
    std::fs::create_dir_all(dir).map_err(failed)?;
    let path = dir.join(program.file_name().unwrap_or_default());

    let text = format!(
        "#!/bin/sh\n\
         unset SALTERN_LOG\n\
         member=${MEMBER_VARIABLE}\n\
         for word; do\n case $word in */*.yaml) directory=${{word%/*}}; \
         member=${{directory##*/}};; esac\n\
         done\n\
         [ -z \"${CGROUP_VARIABLE_NAME}\" ] || echo $$ >\"${CGROUP_VARIABLE_NAME}/cgroup.procs\"\n\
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
