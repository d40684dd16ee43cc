//! The roster `scan`, whose hosts are the addresses and networks in the target.
//!
//! **Invariant.** A password never goes to an unknown server that was merely found in a network.

use super::{Defaults, Entry, Roster, RosterError, Setting, keys};
use ipnet::IpNet;
use saltern_wire::target::{Target, TargetKind};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

/// The maximum number of addresses in a target. If none of them answers, a scan of that many
/// already takes minutes.
const ADDRESSES_MAX: usize = 65_536;

/// The maximum number of connections that are attempted at a time, each by a thread.
const THREADS_MAX: usize = 128;

/// The origin of the settings that a scan makes.
const ORIGIN: &str = "the scan";

/// The settings of a scan.
#[derive(Debug, Clone)]
pub struct Scan {
    /// The ports to try. As in Salt, the last one that is open is used.
    pub ports: Vec<u16>,
    /// The time to wait for each connection. It must not be zero.
    pub timeout: Duration,
    /// Whether the operator will type a password for the hosts.
    pub asks_password: bool,
}

impl Roster {
    /// Returns a roster of the addresses that `target` names, and of those in its networks that
    /// accept a connection. Also returns the number of addresses that were left out.
    ///
    /// Fails if the target is malformed or too large, if no address remains, or if `defaults` are
    /// invalid. Also fails if the target has a network and the login would both use a password and
    /// accept new host keys.
    pub fn scan(
        target: &Target,
        scan: &Scan,
        defaults: &Defaults,
    ) -> Result<(Self, usize), RosterError> {
        let addresses = parse_addresses(target)?;
        let mut roster = Self::default();

        // All addresses have the same settings, so one stands for the others.
        if let Some((address, _)) = addresses.iter().find(|(_, is_named)| !**is_named) {
            let entry = Entry::for_address(&address.to_string(), ORIGIN)?;
            let host = roster.resolve(&entry, defaults)?;
            if (scan.asks_password || host.passwd.is_some()) && keys::accepts_new_keys(&host) {
                return Err(RosterError::Target(format!(
                    "cannot scan the network in {:?} with a password while new host keys are \
                     accepted, because any SSH server there would get the password; list the \
                     addresses with -L, log in with a key, or add the hosts to known_hosts and \
                     remove -i and StrictHostKeyChecking",
                    target.expression
                )));
            }
        }

        let ports = scan.open_ports(&Vec::from_iter(addresses.keys().copied()));
        for ((address, is_named), port) in addresses.iter().zip(ports) {
            if *is_named || port.is_some() {
                let mut entry = Entry::for_address(&address.to_string(), ORIGIN)?;
                entry.settings.extend(port.map(|port| Setting::new(ORIGIN, "port", port)));
                roster.entries.push(entry);
            }
        }

        if roster.entries.is_empty() {
            return Err(RosterError::Target(format!(
                "no address of {:?} answers on the ports {:?}; check --scan-ports and \
                 --scan-timeout",
                target.expression, scan.ports
            )));
        }
        let silent = addresses.len() - roster.entries.len();
        Ok((roster, silent))
    }
}

impl Scan {
    /// Returns the last open port of each of `addresses`, or `None` for an address without one.
    fn open_ports(&self, addresses: &[IpAddr]) -> Vec<Option<u16>> {
        let mut ports = vec![None; addresses.len()];
        let share = addresses.len().div_ceil(THREADS_MAX).max(1);
        std::thread::scope(|scope| {
            for (addresses, ports) in addresses.chunks(share).zip(ports.chunks_mut(share)) {
                scope.spawn(move || {
                    for (address, port) in addresses.iter().zip(ports) {
                        *port = self.open_port(*address);
                    }
                });
            }
        });
        ports
    }

    fn open_port(&self, address: IpAddr) -> Option<u16> {
        self.ports.iter().rev().copied().find(|port| {
            TcpStream::connect_timeout(&SocketAddr::new(address, *port), self.timeout).is_ok()
        })
    }
}

/// Returns the addresses of `target`, each with `true` if the target names it individually, and
/// `false` if it is only part of a network.
fn parse_addresses(target: &Target) -> Result<BTreeMap<IpAddr, bool>, RosterError> {
    let is_separator = |c: char| target.kind == TargetKind::List && matches!(c, ',' | ' ');

    let mut addresses = BTreeMap::new();
    for word in target.expression.split(is_separator).filter(|word| !word.is_empty()) {
        let single = word.parse::<IpAddr>().ok().map(IpNet::from);
        let network = single.or_else(|| word.parse::<IpNet>().ok());
        let Some(network) = network.filter(|network| network.addr() == network.network()) else {
            return Err(RosterError::Target(format!(
                "cannot scan {word:?}; write an IP address, or a network such as 192.0.2.0/24"
            )));
        };

        let is_named = network.prefix_len() == network.max_prefix_len();
        for address in network.hosts() {
            *addresses.entry(address).or_insert(false) |= is_named;
            if addresses.len() > ADDRESSES_MAX {
                return Err(RosterError::Target(format!(
                    "cannot scan more than {ADDRESSES_MAX} addresses; name a smaller network"
                )));
            }
        }
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roster::HostKeys;
    use std::net::TcpListener;

    /// Scans `target` while only 127.0.0.1 listens. Returns the ids and the number of silent
    /// addresses.
    fn scan(target: &str, defaults: &Defaults) -> Result<(Vec<String>, usize), String> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let ports = vec![listener.local_addr().unwrap().port()];
        let scan = Scan { ports, timeout: Duration::from_secs(5), asks_password: false };

        let scanned = Roster::scan(&Target::new(TargetKind::List, target), &scan, defaults);
        let (roster, silent) = scanned.map_err(|error| error.to_string())?;
        Ok((roster.entries.iter().map(|entry| entry.id.to_string()).collect(), silent))
    }

    #[test]
    fn a_scan_leaves_out_the_silent_addresses_that_were_not_named() {
        let (ids, silent) = scan("127.0.0.0/29,127.0.0.3", &Defaults::default()).unwrap();

        assert_eq!(ids, ["127.0.0.1", "127.0.0.3"]);
        assert_eq!(silent, 4);
    }

    #[test]
    fn a_target_that_cannot_be_scanned_is_refused() {
        for (target, expected) in [
            ("web-1", "write an IP address"),
            ("127.0.0.1/24", "write an IP address"),
            ("::/0", "name a smaller network"),
            ("127.0.9.0/30", "no address of"),
        ] {
            let error = scan(target, &Defaults::default()).unwrap_err();

            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_password_never_goes_to_an_unknown_server_in_a_network() {
        for (host_keys, option) in [
            (HostKeys::AcceptNew, "Compression=no"),
            (HostKeys::Known, "StrictHostKeyChecking=no"),
            (HostKeys::Known, "StrictHostKeyChecking accept-new"),
        ] {
            let settings = [("passwd", "herring"), ("ssh_options", option)];
            let settings = settings.map(|(key, value)| Setting::new("test", key, value));
            let defaults = Defaults { settings: settings.into(), host_keys, ..Defaults::default() };

            let error = scan("127.0.0.0/30", &defaults).unwrap_err();

            assert!(error.contains("would get the password"), "{error}");
            assert!(scan("127.0.0.1,127.0.0.2/32", &defaults).is_ok());
        }
    }
}
