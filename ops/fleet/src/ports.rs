//! Picks loopback addresses and ports that no other process uses.

use crate::FleetError;
use saltern_wire::cast;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

/// The ports on which each master of a local cluster listens. The masters share the port
/// numbers, because each has its own address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    /// The port on which the master publishes jobs to minions (the ZeroMQ PUB socket).
    pub publish: u16,
    /// The port for minion sessions.
    pub session: u16,
    /// The port for connections from other masters.
    pub mesh: u16,
    /// The port of the HTTP API.
    pub api: u16,
}

/// The lowest port of each set of ports to try. The first set is the default. The others are for
/// when another program listens on a default port of every address.
const BASES: [u16; 4] = [4505, 14_505, 24_505, 30_505];

/// The UDP port that a [`Reservation`] holds on the address of the first master.
const RESERVATION_PORT: u16 = 4504;

impl Ports {
    fn from_base(base: u16) -> Self {
        Self { publish: base, session: base + 1, mesh: base + 5, api: base + 6 }
    }

    /// Returns the default ports of a master.
    pub fn defaults() -> Self {
        Self::from_base(BASES[0])
    }

    /// Returns the port on which the gateway publishes jobs to stock minions.
    pub fn gateway_publish(self) -> u16 {
        self.publish + 2
    }

    /// Returns the port on which the gateway takes the requests of stock minions.
    pub fn gateway_request(self) -> u16 {
        self.session + 2
    }

    /// Returns the first set of ports that is free on the addresses of all `masters` masters in
    /// `network`, the two middle octets of their loopback addresses.
    ///
    /// Fails with [`FleetError::Ports`] if no set is free.
    pub fn pick(network: [u8; 2], masters: usize) -> Result<Self, FleetError> {
        let free = |ports: &Self| {
            let native = [ports.publish, ports.session, ports.mesh, ports.api];
            let gateway = [ports.gateway_publish(), ports.gateway_request()];
            let quic = [ports.publish, ports.session];
            (1..=masters).all(|number| {
                let host = host_of(network, number);
                native.iter().chain(&gateway).all(|port| TcpListener::bind((host, *port)).is_ok())
                    && quic.iter().all(|port| UdpSocket::bind((host, *port)).is_ok())
            })
        };

        let found = BASES.into_iter().map(Self::from_base).find(free);
        found.ok_or(FleetError::Ports(host_of(network, 1)))
    }
}

/// Returns the two middle octets of a local cluster's loopback addresses.
///
/// They are derived from the process id `process` and from `fleet`, the cluster's number within
/// that process, so that clusters that run at the same time get different addresses.
pub fn network_of(process: u32, fleet: u32) -> [u8; 2] {
    // The large prime stride keeps this process's next cluster apart from the clusters of processes
    // with neighbouring ids.
    let [_, _, high, low] = process.wrapping_add(fleet.wrapping_mul(7919)).to_be_bytes();
    // Avoid 127.0.x.x, where other programs listen.
    [high | 0x40, low]
}

/// A claim on the addresses of a local cluster, which ends when it is dropped.
///
/// Free ports do not show that the addresses are unused, because their cluster may have stopped all
/// of its masters for a moment.
#[derive(Debug)]
pub struct Reservation {
    /// The two middle octets of the addresses.
    pub network: [u8; 2],
    _socket: UdpSocket,
}

impl Reservation {
    /// Claims the first of `networks` that no other cluster has claimed. Returns `None` if all are
    /// taken.
    pub fn first_free(networks: impl IntoIterator<Item = [u8; 2]>) -> Option<Self> {
        networks.into_iter().find_map(|network| {
            let socket = UdpSocket::bind((host_of(network, 1), RESERVATION_PORT)).ok()?;
            Some(Self { network, _socket: socket })
        })
    }
}

/// Returns the loopback address of a master: 127, the two octets of `network`, and the master's
/// `number` (starting at 1).
pub fn host_of(network: [u8; 2], number: usize) -> Ipv4Addr {
    let last = cast::saturating::<u8>(number);
    Ipv4Addr::new(127, network[0], network[1], last)
}

/// Returns the address on which the latency relay accepts connections for the master at `address`.
pub fn relay_address_of(address: Ipv4Addr) -> Ipv4Addr {
    let [first, second, third, last] = address.octets();
    // A cluster has fewer than 100 masters, so this cannot be another master's address.
    Ipv4Addr::new(first, second, third, last.wrapping_add(100))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fleets_of_one_process_have_addresses_of_their_own() {
        let networks: std::collections::BTreeSet<[u8; 2]> =
            (0..64).map(|fleet| network_of(4711, fleet)).collect();
        assert_eq!(networks.len(), 64);
    }

    #[test]
    fn a_reserved_network_is_skipped() {
        let networks = [[0x3f, 0x01], [0x3f, 0x02]];
        let first = Reservation::first_free(networks).expect("both are free");
        let second = Reservation::first_free(networks).expect("one is free");
        assert_eq!([first.network, second.network], networks);
        assert!(Reservation::first_free(networks).is_none());
    }

    #[test]
    fn another_set_is_picked_if_one_port_is_in_use() {
        let network = [0x7f, 0x01];
        let first = Ports::pick(network, 2).expect("some set is free");
        let taken = TcpListener::bind((host_of(network, 2), first.mesh)).expect("it was free");
        let second = Ports::pick(network, 2).expect("another set is free");
        assert_ne!(first, second);
        drop(taken);
    }
}
