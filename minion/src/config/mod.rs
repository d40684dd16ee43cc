//! The configuration of a minion.
//!
//! [`keys`] lists every key that an operator can set. [`load()`] reads the keys from files, the
//! environment and flags, checks them, and returns a [`Config`]. Keys have Salt's names where they
//! mean the same.

pub mod keys;
pub mod load;
pub mod publish_port;
mod salt;
pub mod startup;
mod states;

use saltern_pubsub::congestion::Congestion;
use saltern_states::StateSettings;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::io::Address;
use saltern_wire::mine::{ALLOW, ALLOW_KIND};
use saltern_wire::target::{Budget, Target, TargetKind};
use saltern_wire::{Map, MinionId, Value};
use std::path::PathBuf;
use std::time::Duration;

pub use load::{ConfigError, Flags, load};

/// The session port of a master when the configuration names none.
pub const SESSION_PORT_DEFAULT: u16 = 4506;

/// A minion's settings.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// The name it asks to be accepted under.
    pub id: MinionId,
    /// Whether no id is configured, so that `id` is made of the host's name. One that the data
    /// directory keeps goes before that.
    pub id_is_hostname: bool,
    /// Masters to start from; the directory adds the others.
    pub masters: Vec<Address>,
    /// The ports at which the minion reaches the masters' fan-outs, where they differ from the
    /// masters' own.
    pub publish_port: publish_port::PublishPort,
    /// SHA-256 of the cluster CA's public key; what every master has to prove.
    pub ca_fingerprint: Option<Fingerprint>,
    /// Where key, journal and outbox live.
    pub data_dir: PathBuf,
    /// What it reports to the mine by itself, in the order of the configuration.
    pub mine_functions: Vec<MineFunction>,
    /// How often it does so; `None` means only at start.
    pub mine_interval: Option<Duration>,
    /// Grains set by the operator; they win over host facts.
    pub grains: Map,
    /// Its region, named as the masters name theirs; empty if not configured. Masters of its own
    /// zone, then of its own region, come first.
    pub region: String,
    /// The zone that it stands in, likewise.
    pub zone: String,
    /// Whether it keeps a second session with another master.
    pub standby: bool,
    /// How long after it attached the second session is opened, at most: minions that attach
    /// together spread over the second half.
    pub standby_delay_max: Duration,
    /// How often the session is pinged.
    pub ping_interval: Duration,
    /// How long a ping may stay unanswered before the master counts as gone.
    pub ping_timeout: Duration,
    /// How long the fan-out may be silent before the master counts as gone, at most.
    pub keepalive_silence_max: Duration,
    /// How long opening a session may take.
    pub dial_timeout: Duration,
    /// The TCP congestion control algorithm of its connections.
    pub tcp_congestion: Congestion,
    /// Bytes of returns that may wait on disk before new jobs are refused.
    pub outbox_bytes_max: u64,
    /// How long a return may wait before new jobs are refused.
    pub outbox_age_max: Duration,
    /// Jobs that may run at one time.
    pub jobs_running_max: usize,
    /// Bytes of one stream of a command's output that are kept.
    pub output_bytes_max: usize,
    /// A level or a filter of tracing, e.g. `info` or `saltern_minion=debug`.
    pub log_level: String,
    /// How a line of the log is written: `text`, or `json` for one object a line.
    pub log_format: String,
    /// Where states and pillar come from.
    pub states: StateSettings,
    /// How it enrols, and what it applies when it starts.
    pub startup: startup::StartupSettings,
}

/// One entry of `mine_functions`.
#[derive(Debug, Clone, PartialEq)]
pub struct MineFunction {
    /// The name under which others look it up.
    pub name: String,
    /// The function that is called.
    pub function: String,
    /// Its positional arguments.
    pub arguments: Vec<Value>,
    /// Its keyword arguments.
    pub keywords: Map,
    /// Which minions may read the value (`allow_tgt`, `allow_tgt_type`); all if there is none.
    pub readers: Option<Target>,
}

impl MineFunction {
    /// Takes what says who may read the value out of the keyword arguments: no function is called
    /// with it.
    pub fn take_readers(keywords: &mut Map) -> Result<Option<Target>, String> {
        let kind = keywords.shift_remove(ALLOW_KIND);
        let Some(expression) =
            keywords.shift_remove(ALLOW).filter(|expression| !expression.is_null())
        else {
            return Ok(None);
        };

        let kind = match kind.unwrap_or_default() {
            Value::Null => TargetKind::Glob,
            named => named.as_str().and_then(TargetKind::named).ok_or_else(|| {
                format!("{ALLOW_KIND} {named} is none of glob, pcre, list, grain, compound")
            })?,
        };

        let Value::String(expression) = expression else {
            return Err(format!("{ALLOW} {expression} is no target"));
        };

        let readers = Target { kind, expression };
        readers.stored_matcher(&mut Budget::full()).map_err(|error| format!("{ALLOW}: {error}"))?;
        Ok(Some(readers))
    }
}

impl Config {
    /// All defaults for `id`, with no master. `saltern-minion run` needs at least masters and a
    /// fingerprint besides.
    pub fn new(id: MinionId) -> Self {
        Self {
            id,
            id_is_hostname: false,
            masters: Vec::new(),
            publish_port: publish_port::PublishPort::default(),
            ca_fingerprint: None,
            data_dir: PathBuf::from("/var/lib/saltern/minion"),
            mine_functions: Vec::new(),
            mine_interval: Some(Duration::from_secs(60 * 60)),
            grains: Map::new(),
            region: String::new(),
            zone: String::new(),
            standby: true,
            standby_delay_max: Duration::from_secs(10),
            ping_interval: Duration::from_secs(3),
            ping_timeout: Duration::from_secs(6),
            keepalive_silence_max: Duration::from_secs(12),
            dial_timeout: Duration::from_secs(5),
            tcp_congestion: Congestion::default(),
            outbox_bytes_max: 256 * 1024 * 1024,
            outbox_age_max: Duration::from_secs(7 * 24 * 3600),
            jobs_running_max: 256,
            output_bytes_max: 4 * 1024 * 1024,
            log_level: "info".into(),
            log_format: "text".into(),
            states: StateSettings::default(),
            startup: startup::StartupSettings::default(),
        }
    }
}
