//! The configuration of a master.
//!
//! [`keys`] lists every key that an operator can set. [`Config::load`] reads the keys from files,
//! the environment and [`Flags`], fills in the defaults, and checks that the keys fit together. The
//! resulting [`Config`] is plain data for the other crates of the master.
//!
//! Keys have Salt's names where they mean the same. A few keys are settings of the whole cluster;
//! ADR 57 explains when their values take effect.

pub mod auth;
mod error;
mod flags;
pub mod keys;
pub mod oidc;
pub mod pillar;
pub mod remote_write;
mod resolve;
pub mod salt_api;
pub mod sources;
mod values;

pub use error::ConfigError;
pub use flags::Flags;
pub use keys::MasterKeys;
pub use saltern_model::profile::{Profile, Timing};
pub use values::{Host, HostAndPort, Interface, LogFormat, LogLevel, Name, Port, ValueError};

use crate::sources::SourcesConfig;
use saltern_config_loader::{Schema, read_flags};
use saltern_model::settings::{ConfiguredSettings, Settings};
use saltern_pubsub::congestion::Congestion;
use saltern_wire::io::Address;
use saltern_wire::master::Endpoints;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// The complete configuration of a master, with all defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The master's name, which is unique in the cluster. Defaults to the host name.
    pub id: String,
    /// The IP address that the master listens on.
    pub interface: IpAddr,
    /// The host under which others reach this master. Defaults to `interface`, or to the host name
    /// if `interface` is a wildcard address.
    pub advertise: String,
    /// The address at which other masters reach this one. It is `advertise` with `mesh_port`,
    /// unless the master is behind a relay or a forwarded port.
    pub mesh_advertise: Address,
    /// The port of the ZeroMQ PUB socket that publishes to all minions (the fan-out).
    pub publish_port: u16,
    /// The port for the two-way sessions of minions.
    pub ret_port: u16,
    /// The port for connections from other masters.
    pub mesh_port: u16,
    /// The port of the operators' API.
    pub api_port: u16,
    /// The data directory, mode 0700.
    pub data_dir: PathBuf,
    /// The unix socket of the operators' API.
    pub socket: PathBuf,
    /// The file with the API's bearer token, mode 0600.
    pub api_token_file: PathBuf,
    /// The operator's own certificate for the API and the web UI, if there is one.
    pub api_tls: Option<CertificateFiles>,
    /// The LDAP directory against which users sign in, if there is one.
    pub auth_ldap: Option<auth::LdapConfig>,
    /// The PAM service with which users sign in, if there is one.
    pub auth_pam: Option<auth::PamConfig>,
    /// The OpenID Connect provider through which users sign in, if there is one.
    pub auth_oidc: Option<oidc::OidcConfig>,
    /// The label of the master's region.
    pub region: String,
    /// The label of the master's zone.
    pub zone: String,
    /// The least severe level that is logged.
    pub log_level: LogLevel,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// The Raft timing from this configuration. A master uses it until it learns the cluster's
    /// timing.
    pub timing: Timing,
    /// Whether the configuration sets the Raft timing explicitly. If so, this master ignores the
    /// cluster's timing profile (`lan`, `metro` or `geo`).
    pub has_explicit_timing: bool,
    /// The number of log entries between two snapshots.
    pub snapshot_entries: u64,
    /// The number of Raft log entries that are retained although a snapshot covers them, so that a
    /// master that was briefly offline can catch up without the snapshot.
    pub log_keep_entries: u64,
    /// The size of new log entries, in MiB, that triggers a snapshot regardless of their number.
    pub log_compact_mib: u64,
    /// The maximum size of the Raft log entries that are retained although a snapshot covers them,
    /// in MiB.
    pub log_keep_mib: u64,
    /// The space to keep free on the disk of the data directory, in MiB. `None` reserves a share of
    /// the disk. See `saltern_consensus::space`.
    pub disk_reserve_mib: Option<u64>,
    /// The size above which the oldest statistics of hosts are deleted, in bytes.
    pub statistics_bytes_max: u64,
    /// The receiver to which this master sends the statistics of hosts, if there is one.
    pub remote_write: Option<remote_write::RemoteWrite>,
    /// The options of the compatible salt-api, or `None` if it is off.
    pub salt_api: Option<salt_api::SaltApiConfig>,
    /// The number of minions that this master must be able to serve. It refuses to start if the
    /// system's limits are too low for them. With `None`, it serves as many as it has file
    /// descriptors for.
    pub minions_max: Option<u64>,
    /// The maximum number of connections from one IP address, including loopback, on each of the
    /// two minion ports. `None` allows three quarters of all connections. See
    /// [`saltern_pubsub::zmq::ConnectionLimits`].
    pub connections_per_address_max: Option<u64>,
    /// The TCP congestion control algorithm for the master's connections.
    pub tcp_congestion: Congestion,
    /// Whether the two minion ports accept QUIC as well as TCP.
    pub quic: bool,
    /// The addresses for stock minions, if this master serves them.
    pub salt_gateway: Option<SaltGateway>,
    /// The schedule of automatic backups, if this master makes any.
    pub backup: Option<BackupPlan>,
    /// The destinations to which this master copies the audit log.
    pub audit_copies: Vec<AuditDestination>,
    /// The directories and git remotes from which this master publishes files.
    pub sources: SourcesConfig,
    /// The initial values of the replicated settings, which `init` writes into a new cluster.
    pub seeds: Settings,
    /// The cluster-wide settings that this master's configuration sets explicitly, by name.
    pub configured_settings: ConfiguredSettings,
    /// The settings for rendering pillar.
    pub pillar: pillar::PillarConfig,
}

/// The PEM files of an operator's TLS certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The file with the certificate, followed by its chain.
    pub certificate: PathBuf,
    /// The file with the private key.
    pub key: PathBuf,
}

/// The addresses on which a master listens for stock minions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaltGateway {
    /// The IP address of both ports.
    pub interface: IpAddr,
    /// The port for requests.
    pub ret_port: u16,
    /// The port for jobs.
    pub publish_port: u16,
}

/// A destination to which the audit log is copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuditDestination {
    /// A file that is appended to. It is opened for each write, so it may be rotated by renaming.
    File(PathBuf),
    /// The datagram socket of a syslog daemon, usually `/dev/log`.
    Syslog(PathBuf),
}

/// The schedule of a master's automatic backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupPlan {
    /// The directory for the backups. Every master with a schedule writes its own backups, and one
    /// or two such masters are enough.
    pub dir: PathBuf,
    /// The interval between backups.
    pub every: Duration,
    /// The number of backups to retain.
    pub keep: usize,
}

impl Config {
    /// Reads the configuration keys from files, `environment` and `flags`, and builds the
    /// configuration.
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

    /// Loads the configuration as [`Self::load`] does, but continues after a problem. Returns the
    /// configuration that the valid keys give, if they give one, and all problems.
    pub fn check(
        flags: &Flags,
        environment: impl IntoIterator<Item = (String, String)>,
        hostname: &str,
    ) -> (Option<Self>, Vec<ConfigError>) {
        let (mut keys, mut errors) =
            match saltern_config_loader::list_files::<MasterKeys>(flags.config.as_deref()) {
                Ok(paths) => saltern_config_loader::read_valid_keys(&paths),
                Err(error) => (MasterKeys::default(), vec![error]),
            };

        let variables = saltern_config_loader::read_environment(environment);
        for layer in [variables, read_flags(&flags.given())] {
            match layer {
                Ok(later) => keys = MasterKeys::merge(keys, later),
                Err(error) => errors.push(error),
            }
        }

        let mut problems: Vec<ConfigError> = errors.into_iter().map(Into::into).collect();
        let contradictions = resolve::contradictions(&keys, hostname);
        if !contradictions.is_empty() {
            problems.extend(contradictions);
            return (None, problems);
        }

        let config = Self::from_keys(keys, hostname).map_err(|error| problems.push(error)).ok();
        (config, problems)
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

    /// Returns the addresses that this master advertises to minions, operators and other masters.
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
