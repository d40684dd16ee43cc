//! The system resources that a master needs for a given number of minions: file descriptors, listen
//! backlog and socket memory.
//!
//! They are checked before any port is opened. A master that cannot serve its fleet thus fails at
//! startup, and not later when all minions reconnect at once.
//!
//! [`RequiredResources`] and [`AvailableResources`] are plain numbers. Only
//! [`AvailableResources::read`] queries the system.

use super::proxy::BACKLOG;
use crate::admission::limits::{
    ConnectionLimits, DESCRIPTORS_PER_MINION, DESCRIPTORS_RESERVED, DESCRIPTORS_WITH_GATEWAY,
};
use saltern_wire::cast;
use std::str::FromStr;

/// The maximum number of connections allowed in addition to one per minion. They serve unknown
/// peers, and minions that reconnect before their old connection is detected as dead.
const EXTRA_CONNECTIONS_MAX: u64 = 1024;

/// The minimum kernel memory that a connection needs to make progress, in bytes: a buffer of one
/// page in each direction.
const SOCKET_BYTES: u64 = 2 * 4096;

/// The system resources that a master needs to serve a fleet of a given size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequiredResources {
    minions: u64,
    /// The number of connections, and thus of file descriptors, for each minion.
    per_minion: u64,
    /// The number of file descriptors for the whole process.
    pub descriptors: u64,
    /// The length of the listen backlog, which holds connections that wait to be accepted.
    pub backlog: u64,
    /// The kernel memory for TCP sockets, in bytes.
    pub socket_bytes: u64,
}

/// The system's limits on the resources that a master needs for its minions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AvailableResources {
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
pub enum ResourceShortage {
    /// The process may open too few file descriptors.
    #[error(
        "minions_max is {minions}, which needs {required} file descriptors \
         ({per_minion} per minion plus {DESCRIPTORS_RESERVED}), but the limit of this \
         process is {available}; raise the limit (LimitNOFILE={required} in the systemd unit, or \
         `ulimit -Hn {required}` before starting), or set minions_max to {fits} or less"
    )]
    Descriptors {
        /// The configured `minions_max`.
        minions: u64,
        /// The number of file descriptors for each minion.
        per_minion: u64,
        /// The number of file descriptors required.
        required: u64,
        /// The number of file descriptors available.
        available: u64,
        /// The largest number of minions that the available descriptors support.
        fits: u64,
    },
    /// The system's maximum listen backlog is too short.
    #[error(
        "minions_max is {minions}, so {required} connections may arrive at once, but \
         net.core.somaxconn is {available} and the kernel would drop the rest; run `sysctl -w \
         net.core.somaxconn={required}`, or set minions_max to {available} or less"
    )]
    Backlog {
        /// The configured `minions_max`.
        minions: u64,
        /// The backlog length required.
        required: u64,
        /// The backlog length that the system allows.
        available: u64,
    },
    /// The system allows too little memory for TCP sockets.
    #[error(
        "minions_max is {minions}, which needs at least {required} bytes of socket memory, but \
         net.ipv4.tcp_mem allows {available} bytes for the whole machine; raise the third value \
         of net.ipv4.tcp_mem, or set minions_max to {fits} or less"
    )]
    SocketMemory {
        /// The configured `minions_max`.
        minions: u64,
        /// The socket memory required, in bytes.
        required: u64,
        /// The socket memory available, in bytes.
        available: u64,
        /// The largest number of minions that the available memory supports.
        fits: u64,
    },
}

/// Returns the number of connections that one port must allow: one per minion, plus headroom for
/// peers that have not authenticated yet.
fn connections_per_port(minions: u64) -> u64 {
    minions.saturating_add((minions / 4).clamp(16, EXTRA_CONNECTIONS_MAX))
}

impl RequiredResources {
    /// Computes the resources needed to serve `minions` minions.
    #[must_use]
    pub fn for_minions(minions: u64) -> Self {
        Self::new(minions, DESCRIPTORS_PER_MINION)
    }

    /// Adds the resources of the ports for stock minions, if `has_gateway` is set.
    #[must_use]
    pub fn with_gateway(self, has_gateway: bool) -> Self {
        if has_gateway { Self::new(self.minions, DESCRIPTORS_WITH_GATEWAY) } else { self }
    }

    fn new(minions: u64, per_minion: u64) -> Self {
        let per_port = connections_per_port(minions);
        Self {
            minions,
            per_minion,
            descriptors: per_port.saturating_mul(per_minion).saturating_add(DESCRIPTORS_RESERVED),
            backlog: minions.min(u64::try_from(BACKLOG).unwrap_or(u64::MAX)),
            socket_bytes: per_port.saturating_mul(per_minion * SOCKET_BYTES),
        }
    }

    /// Checks that the system provides these resources.
    ///
    /// Fails with the first shortage found, in the order file descriptors, backlog, socket memory.
    pub fn check(&self, available: &AvailableResources) -> Result<(), ResourceShortage> {
        let minions = self.minions;

        // Binary search for the largest fleet whose needs satisfy `fits`. The result is at least 1,
        // the lowest valid setting. If even that does not fit, the system limit must be raised.
        let largest_fleet = |fits: &dyn Fn(&Self) -> bool| {
            let mut low = 1;
            let mut high = minions;
            while low < high {
                let middle = low + (high - low).div_ceil(2);
                if fits(&Self::new(middle, self.per_minion)) {
                    low = middle
                } else {
                    high = middle - 1
                }
            }
            low
        };

        if self.descriptors > available.descriptors {
            let needed = self.descriptors;
            let given = available.descriptors;
            let fits = largest_fleet(&|needs| needs.descriptors <= given);
            return Err(ResourceShortage::Descriptors {
                minions,
                per_minion: self.per_minion,
                required: needed,
                available: given,
                fits,
            });
        }

        if self.backlog > available.backlog {
            return Err(ResourceShortage::Backlog {
                minions,
                required: self.backlog,
                available: available.backlog,
            });
        }

        if self.socket_bytes > available.socket_bytes {
            let needed = self.socket_bytes;
            let given = available.socket_bytes;
            let fits = largest_fleet(&|needs| needs.socket_bytes <= given);
            return Err(ResourceShortage::SocketMemory {
                minions,
                required: needed,
                available: given,
                fits,
            });
        }

        Ok(())
    }
}

impl AvailableResources {
    /// Reads the limits from the system. A limit that cannot be read is treated as unlimited.
    #[must_use]
    pub fn read() -> Self {
        let descriptors = rustix::process::getrlimit(rustix::process::Resource::Nofile)
            .current
            .unwrap_or(u64::MAX);
        let page = u64::try_from(rustix::param::page_size()).unwrap_or(4096);
        Self {
            descriptors,
            backlog: read_kernel_limit("/proc/sys/net/core/somaxconn", 0),
            socket_bytes: read_kernel_limit("/proc/sys/net/ipv4/tcp_mem", 2).saturating_mul(page),
        }
    }
}

/// Returns the whitespace-separated number at `index` in the kernel file `path`, or `u64::MAX` if
/// it cannot be read.
fn read_kernel_limit(path: &str, index: usize) -> u64 {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.split_whitespace().nth(index).and_then(|word| u64::from_str(word).ok()).unwrap_or(u64::MAX)
}

impl ConnectionLimits {
    /// Returns connection limits that are sized for a fleet of `minions` minions. All other limits
    /// have their defaults.
    #[must_use]
    pub fn for_minions(minions: u64) -> Self {
        Self::for_connections(connections_per_port(minions))
    }

    /// Returns the default limits of a master that shares its file descriptors between the ports
    /// for native minions and those for stock minions.
    #[must_use]
    pub fn with_gateway() -> Self {
        let descriptors = Self::default().connections_max as u64 * DESCRIPTORS_PER_MINION;
        Self::for_connections(descriptors / DESCRIPTORS_WITH_GATEWAY)
    }

    fn for_connections(per_port: u64) -> Self {
        let connections_max = cast::saturating::<usize>(per_port);
        let unauthenticated_max = Self::unauthenticated_limit(connections_max);
        Self {
            connections_max,
            connections_per_address_max: connections_max / 4 * 3,
            unauthenticated_max,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLENTY: AvailableResources =
        AvailableResources { descriptors: u64::MAX, backlog: u64::MAX, socket_bytes: u64::MAX };

    #[test]
    fn a_fleet_needs_two_descriptors_per_minion() {
        let needs = RequiredResources::for_minions(2_000);
        assert_eq!(needs.descriptors, (2_000 + 500) * 2 + 2_000);
        assert_eq!((needs.backlog, needs.socket_bytes), (2_000, 2 * 2_500 * 8_192));
        assert_eq!(needs.with_gateway(true).descriptors, (2_000 + 500) * 6 + 2_000);
        assert_eq!(needs.check(&PLENTY), Ok(()));
        assert!(
            RequiredResources::for_minions(u64::MAX)
                .check(&AvailableResources { descriptors: 20_000, ..PLENTY })
                .is_err()
        );
    }

    /// Checks the message for each kind of shortage. 10,000 minions need 24,048 file descriptors,
    /// and a limit of 20,000 is enough for exactly 7,976 minions.
    #[test]
    fn a_shortage_reports_both_amounts_and_the_remedy() {
        let error_text = |available: AvailableResources| {
            RequiredResources::for_minions(10_000)
                .check(&available)
                .expect_err("the resources are too few")
                .to_string()
        };
        let text = error_text(AvailableResources { descriptors: 20_000, ..PLENTY });
        for expected in
            ["minions_max is 10000", "24048", "20000", "LimitNOFILE=24048", "minions_max to 7976"]
        {
            assert!(text.contains(expected), "{expected} in {text}");
        }

        assert!(
            RequiredResources::for_minions(7_976)
                .check(&AvailableResources { descriptors: 20_000, ..PLENTY })
                .is_ok()
        );
        assert!(
            RequiredResources::for_minions(7_977)
                .check(&AvailableResources { descriptors: 20_000, ..PLENTY })
                .is_err()
        );
        let text = error_text(AvailableResources { backlog: 128, ..PLENTY });
        assert!(text.contains("net.core.somaxconn=4096") && text.contains("is 128"), "{text}");

        let text = error_text(AvailableResources { socket_bytes: 1 << 20, ..PLENTY });
        assert!(text.contains("net.ipv4.tcp_mem") && text.contains("1048576"), "{text}");
    }

    #[test]
    fn system_limits_can_be_read() {
        let available = AvailableResources::read();
        assert!(
            available.descriptors >= 64
                && available.backlog > 0
                && available.socket_bytes > 1 << 20,
            "{available:?}"
        );
        assert_eq!(ConnectionLimits::for_minions(2_000).connections_max, 2_500);
    }
}
