//! The configuration of a master.
//!
//! [`keys`] lists every key that an operator can set. [`Config::load`] reads the keys from files,
//! the environment and [`Flags`], fills in the defaults, and checks that the keys fit together. The
//! resulting [`Config`] is plain data for the other crates of the master.
//!
//! Keys have Salt's names where they mean the same. A few keys are settings of the whole cluster;
//! ADR 57 explains when their values take effect.

mod error;
mod flags;
pub mod keys;
pub mod pillar;
mod resolve;
pub mod sources;
mod values;

pub use error::ConfigError;
pub use flags::Flags;
pub use keys::MasterKeys;
pub use saltern_wire::profile::{Profile, Timing};
pub use values::{Host, HostAndPort, Interface, LogFormat, LogLevel, Name, Port};

use crate::sources::SourcesConfig;
use saltern_config_loader::{Schema, read_flags};
use saltern_pubsub::congestion::Congestion;
use saltern_wire::io::Address;
use saltern_wire::master::Endpoints;
use saltern_wire::settings::{ConfiguredSettings, Settings};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// Everything that is decided before a master starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The master's name, unique in the cluster; the host name by default.
    pub id: String,
    /// The address it listens on.
    pub interface: IpAddr,
    /// The host under which others reach it: the interface, or the host name if that is a wildcard.
    pub advertise: String,
    /// Where other masters reach it: the host above and the mesh's port, unless a relay or a
    /// forwarded port stands before it.
    pub mesh_advertise: Address,
    /// Port of the fan-out.
    pub publish_port: u16,
    /// Port of sessions.
    pub ret_port: u16,
    /// Port for other masters.
    pub mesh_port: u16,
    /// Port of the operators' API.
    pub api_port: u16,
    /// The data directory, mode 0700.
    pub data_dir: PathBuf,
    /// The unix socket of the operators' API.
    pub socket: PathBuf,
    /// The file with the API's bearer token, mode 0600.
    pub api_token_file: PathBuf,
    /// Region label.
    pub region: String,
    /// Zone label.
    pub zone: String,
    /// What is logged.
    pub log_level: LogLevel,
    /// How a line of it is written.
    pub log_format: LogFormat,
    /// Raft's timing as this file says it: what a master begins with that knows no cluster's yet.
    pub timing: Timing,
    /// Whether the configuration sets the timing itself. This master then keeps it, whatever the
    /// cluster's profile is.
    pub is_own_timing: bool,
    /// Log entries between two snapshots.
    pub snapshot_entries: u64,
    /// Log entries that stay below a snapshot, so that a master that was away for a moment needs
    /// none.
    pub log_keep_entries: u64,
    /// MiB of log entries after which a snapshot is made, however few entries they are.
    pub log_compact_mib: u64,
    /// MiB of log entries that stay below a snapshot at most.
    pub log_keep_mib: u64,
    /// What is to be kept free on the disk of the data directory, in MiB; a share of the disk if
    /// not set. See `saltern_consensus::space`.
    pub disk_reserve_mib: Option<u64>,
    /// How many minions this master is to have room for: it does not start where the system does
    /// not give it what they need. If not set, it serves as many as it has file descriptors for.
    pub minions_max: Option<u64>,
    /// Most connections from one address on each of the two ports for minions, loopback included;
    /// three quarters of all if not set. See [`saltern_pubsub::zmq::ConnectionLimits`].
    pub connections_per_address_max: Option<u64>,
    /// The TCP congestion control algorithm of its connections.
    pub tcp_congestion: Congestion,
    /// Scheduled backups, if this master makes any.
    pub backup: Option<BackupPlan>,
    /// Where this master copies the audit log to.
    pub audit_copies: Vec<AuditDestination>,
    /// The directories and remotes that this master follows.
    pub sources: SourcesConfig,
    /// Replicated settings as `init` seeds them.
    pub seeds: Settings,
    /// The cluster settings that this configuration sets.
    pub configured_settings: ConfiguredSettings,
    /// How it renders pillar.
    pub pillar: pillar::PillarConfig,
}

/// A place that the audit log is copied to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuditDestination {
    /// A file that is appended to. It is opened for each write, so it may be rotated by renaming.
    File(PathBuf),
    /// The datagram socket of a syslog daemon, usually `/dev/log`.
    Syslog(PathBuf),
}

/// Backups that a master makes by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupPlan {
    /// Where to. Every master that has one writes its own; one or two of them are enough.
    pub dir: PathBuf,
    /// How often.
    pub every: Duration,
    /// How many are kept.
    pub keep: usize,
}

impl Config {
    /// Reads the keys from files, `environment` and `flags`, and builds the configuration.
    ///
    /// `environment` holds all variables of the process, and `hostname` is the machine's name.
    /// Fails if a key is unknown or invalid, or if keys contradict each other.
    pub fn load(
        flags: &Flags,
        environment: impl IntoIterator<Item = (String, String)>,
        hostname: &str,
    ) -> Result<Self, ConfigError> {
        let configured = saltern_config_loader::load(flags.config.as_deref(), environment)?;
        let from_flags = read_flags(&flags.given())?;
        Self::from_keys(MasterKeys::merge(configured, from_flags), hostname)
    }

    /// Builds the configuration from `keys`, with defaults for the keys that are not set.
    ///
    /// Fails if keys contradict each other, or if a default needs `hostname` and it is unsuitable.
    pub fn from_keys(keys: MasterKeys, hostname: &str) -> Result<Self, ConfigError> {
        resolve::config(keys, hostname)
    }

    /// Returns the address at which the master listens on `port`.
    pub fn bind(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.interface, port)
    }

    /// Returns the addresses that minions, operators and other masters are told.
    pub fn endpoints(&self) -> Endpoints {
        let at = |port| Address::new(self.advertise.clone(), port);
        Endpoints {
            fanout: at(self.publish_port),
            session: at(self.ret_port),
            mesh: self.mesh_advertise.clone(),
            api: at(self.api_port),
        }
    }
}

#[cfg(test)]
mod tests;
