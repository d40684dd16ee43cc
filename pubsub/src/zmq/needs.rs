//! The system resources that a master needs for a given number of minions: file descriptors, listen
//! backlog and socket memory.
//!
//! They are checked before any port is opened. A master that cannot serve its fleet thus fails at
//! startup, and not later when all minions reconnect at once.
//!
//! [`Needs`] and [`Room`] are plain numbers. Only [`Room::read`] queries the system.

use super::limits::{ConnectionLimits, DESCRIPTORS_PER_MINION, DESCRIPTORS_RESERVED};
use super::proxy::BACKLOG;
use saltern_wire::cast;
use std::str::FromStr;

/// The number of ports for minions. Each minion has one connection to each port.
const PORTS: u64 = 2;

/// The maximum number of connections allowed in addition to one per minion. They serve unknown
/// peers, and minions that reconnect before their old connection is detected as dead.
const STRANGERS_MAX: u64 = 1024;

/// The minimum kernel memory that a connection needs to make progress, in bytes: a buffer of one
/// page in each direction.
const SOCKET_BYTES: u64 = 2 * 4096;

/// The system resources that a master needs to serve a fleet of a given size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Needs {
    minions: u64,
    /// The number of file descriptors for the whole process.
    pub descriptors: u64,
    /// The length of the listen backlog, which holds connections that wait to be accepted.
    pub backlog: u64,
    /// The kernel memory for TCP sockets, in bytes.
    pub socket_bytes: u64,
}

/// The system's limits on the resources that a master needs for its minions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// The process's limit on open files. It is read after being raised as far as possible.
    pub descriptors: u64,
    /// The maximum length of a listen backlog (`net.core.somaxconn`).
    pub backlog: u64,
    /// The kernel memory for all TCP sockets of the machine, in bytes.
    pub socket_bytes: u64,
}

/// A system limit that is too low for the configured number of minions. The message is one line
/// with the required amount, the available amount and the setting to change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    /// The process may open too few file descriptors.
    #[error(
        "minions_max is {minions}, which needs {needed} file descriptors ({DESCRIPTORS_PER_MINION} \
         a minion, {DESCRIPTORS_RESERVED} for the rest), and this process may have {given}: \
         raise the limit (LimitNOFILE={needed} in the unit, \
         or `ulimit -Hn {needed}` before the start), or set minions_max to {fits} at most"
    )]
    Descriptors {
        /// The configured `minions_max`.
        minions: u64,
        /// The number of file descriptors required.
        needed: u64,
        /// The number of file descriptors available.
        given: u64,
        /// The largest number of minions that the available descriptors support.
        fits: u64,
    },
    /// The system's maximum listen backlog is too short.
    #[error(
        "minions_max is {minions}, of whom {needed} may come in the same moment, \
         and net.core.somaxconn is {given}: the others would be dropped unheard; \
         set it with `sysctl -w net.core.somaxconn={needed}`, or minions_max to {given} at most"
    )]
    Backlog {
        /// The configured `minions_max`.
        minions: u64,
        /// The backlog length required.
        needed: u64,
        /// The backlog length that the system allows.
        given: u64,
    },
    /// The system allows too little memory for TCP sockets.
    #[error(
        "minions_max is {minions}, whose connections need {needed} bytes of socket memory at \
         least, and net.ipv4.tcp_mem gives all sockets of this machine {given}: \
         raise its third number, or set minions_max to {fits} at most"
    )]
    SocketMemory {
        /// The configured `minions_max`.
        minions: u64,
        /// The socket memory required, in bytes.
        needed: u64,
        /// The socket memory available, in bytes.
        given: u64,
        /// The largest number of minions that the available memory supports.
        fits: u64,
    },
}

/// Returns the number of connections that one port must allow: one per minion, plus headroom for
/// peers that have not authenticated yet.
fn connections(minions: u64) -> u64 {
    minions.saturating_add((minions / 4).clamp(16, STRANGERS_MAX))
}

impl Needs {
    /// Computes the resources needed to serve `minions` minions.
    #[must_use]
    pub fn of(minions: u64) -> Self {
        let per_port = connections(minions);
        Self {
            minions,
            descriptors: per_port
                .saturating_mul(DESCRIPTORS_PER_MINION)
                .saturating_add(DESCRIPTORS_RESERVED),
            backlog: minions.min(u64::try_from(BACKLOG).unwrap_or(u64::MAX)),
            socket_bytes: per_port.saturating_mul(PORTS * SOCKET_BYTES),
        }
    }

    /// Checks that the system provides these resources.
    ///
    /// Fails with the first shortage found, in the order file descriptors, backlog, socket memory.
    pub fn check(&self, available: &Room) -> Result<(), Shortage> {
        let minions = self.minions;

        // Binary search for the largest fleet whose needs satisfy `fits`. The result is at least 1,
        // the lowest valid setting. If even that does not fit, the system limit must be raised.
        let largest_fleet = |fits: &dyn Fn(&Self) -> bool| {
            let mut low = 1;
            let mut high = minions;
            while low < high {
                let middle = low + (high - low).div_ceil(2);
                if fits(&Self::of(middle)) { low = middle } else { high = middle - 1 }
            }
            low
        };

        if self.descriptors > available.descriptors {
            let needed = self.descriptors;
            let given = available.descriptors;
            let fits = largest_fleet(&|needs| needs.descriptors <= given);
            return Err(Shortage::Descriptors { minions, needed, given, fits });
        }

        if self.backlog > available.backlog {
            return Err(Shortage::Backlog {
                minions,
                needed: self.backlog,
                given: available.backlog,
            });
        }

        if self.socket_bytes > available.socket_bytes {
            let needed = self.socket_bytes;
            let given = available.socket_bytes;
            let fits = largest_fleet(&|needs| needs.socket_bytes <= given);
            return Err(Shortage::SocketMemory { minions, needed, given, fits });
        }

        Ok(())
    }
}

impl Room {
    /// Reads the limits from the system. A limit that cannot be read is treated as unlimited.
    #[must_use]
    pub fn read() -> Self {
        let descriptors = rustix::process::getrlimit(rustix::process::Resource::Nofile)
            .current
            .unwrap_or(u64::MAX);
        let page = u64::try_from(rustix::param::page_size()).unwrap_or(4096);
        Self {
            descriptors,
            backlog: number_in("/proc/sys/net/core/somaxconn", 0),
            socket_bytes: number_in("/proc/sys/net/ipv4/tcp_mem", 2).saturating_mul(page),
        }
    }
}

/// Returns the whitespace-separated number at `index` in the kernel file `path`, or `u64::MAX` if
/// it cannot be read.
fn number_in(path: &str, index: usize) -> u64 {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.split_whitespace().nth(index).and_then(|word| u64::from_str(word).ok()).unwrap_or(u64::MAX)
}

impl ConnectionLimits {
    /// Returns connection limits that are sized for a fleet of `minions` minions. All other limits
    /// have their defaults.
    #[must_use]
    pub fn for_minions(minions: u64) -> Self {
        let connections_max = cast::saturating::<usize>(connections(minions));
        let unproven_max = Self::unproven_of(connections_max);
        Self {
            connections_max,
            connections_per_address_max: connections_max / 4 * 3,
            unproven_max,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLENTY: Room = Room { descriptors: u64::MAX, backlog: u64::MAX, socket_bytes: u64::MAX };

    #[test]
    fn what_a_fleet_needs_is_two_descriptors_a_minion() {
        let needs = Needs::of(2_000);
        assert_eq!(needs.descriptors, (2_000 + 500) * 2 + 2_000);
        assert_eq!((needs.backlog, needs.socket_bytes), (2_000, 2 * 2_500 * 8_192));
        assert_eq!(needs.check(&PLENTY), Ok(()));
        assert!(Needs::of(u64::MAX).check(&Room { descriptors: 20_000, ..PLENTY }).is_err());
    }

    #[test]
    fn what_is_missing_is_named_with_both_numbers_and_the_remedy() {
        let error_text =
            |room: Room| Needs::of(10_000).check(&room).expect_err("too little").to_string();
        let text = error_text(Room { descriptors: 20_000, ..PLENTY });
        for expected in
            ["minions_max is 10000", "24048", "20000", "LimitNOFILE=24048", "minions_max to 7976"]
        {
            assert!(text.contains(expected), "{expected} in {text}");
        }

        assert!(Needs::of(7_976).check(&Room { descriptors: 20_000, ..PLENTY }).is_ok());
        assert!(Needs::of(7_977).check(&Room { descriptors: 20_000, ..PLENTY }).is_err());
        let text = error_text(Room { backlog: 128, ..PLENTY });
        assert!(text.contains("net.core.somaxconn=4096") && text.contains("is 128"), "{text}");

        let text = error_text(Room { socket_bytes: 1 << 20, ..PLENTY });
        assert!(text.contains("net.ipv4.tcp_mem") && text.contains("1048576"), "{text}");
    }

    #[test]
    fn the_system_tells() {
        let room = Room::read();
        assert!(
            room.descriptors >= 64 && room.backlog > 0 && room.socket_bytes > 1 << 20,
            "{room:?}"
        );
        assert_eq!(ConnectionLimits::for_minions(2_000).connections_max, 2_500);
    }
}
