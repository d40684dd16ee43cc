//! The configuration of a minion.
//!
//! [`keys`] lists every key that an operator can set. [`load()`] reads the keys from files, the
//! environment and flags, checks them, and returns a [`Config`]. Keys have Salt's names where they
//! mean the same.

mod collectors;
mod git;
pub mod id;
pub mod keys;
pub mod load;
pub mod publish_port;
pub(crate) mod roster;
mod salt;
pub mod salt_import;
pub mod source;
pub mod startup;
mod states;

use saltern_collectors::CollectorConfig;
use saltern_modules::Reference;
use saltern_pubsub::congestion::Congestion;
use saltern_states::StateSettings;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::function::Invocation;
use saltern_wire::io::{Address, TransportKind};
use saltern_wire::job::Outcome;
use saltern_wire::mine::{ALLOW, ALLOW_KIND, restrict};
use saltern_wire::target::{Budget, NodeGroups, Target, TargetError, TargetKind};
use saltern_wire::{Map, MinionId, Value};
use std::path::PathBuf;
use std::time::Duration;

pub use load::{ConfigError, Flags, load};

/// The session port of a master when the configuration names none.
pub const SESSION_PORT_DEFAULT: u16 = 4506;

/// The data directory when the configuration names none.
pub const DATA_DIR_DEFAULT: &str = "/var/lib/saltern/minion";

/// A minion's settings.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// The id under which the minion requests to have its key accepted.
    pub id: MinionId,
    /// Whether `id` was derived from the host name because no id is configured. In that case,
    /// [`Config::effective_id`] gives the real id.
    pub id_is_hostname: bool,
    /// The rules by which the id is derived.
    pub id_rules: id::IdRules,
    /// The addresses of the masters to contact first. The minion learns the other masters from the
    /// cluster's master list.
    pub masters: Vec<Address>,
    /// The ports on which the minion reaches the masters' fan-outs (their PUB sockets), if they
    /// differ from the ports that the masters announce.
    pub publish_port: publish_port::PublishPort,
    /// The SHA-256 fingerprint of the cluster CA's public key. Every master must prove that this CA
    /// certified it.
    pub ca_fingerprint: Option<Fingerprint>,
    /// The directory that holds the minion's key, job journal and outbox of unsent returns.
    pub data_dir: PathBuf,
    /// The functions whose results the minion sends to the mine automatically, in the configured
    /// order.
    pub mine_functions: Vec<MineFunction>,
    /// The time between two mine updates. With `None`, the mine is updated only at startup.
    pub mine_interval: Option<Duration>,
    /// The configured schedules by name, in Salt's form.
    pub schedule: Map,
    /// The configured beacons by name, in Salt's form.
    pub beacons: Map,
    /// The sources of the host's statistics.
    pub collectors: CollectorConfig,
    /// The time between two samples of the host's statistics. With `None`, the minion takes none.
    pub statistics_interval: Option<Duration>,
    /// Whether the minion reports its packages.
    pub package_inventory: bool,
    /// Whether a minion that reports its packages also refreshes their index.
    pub package_refresh: bool,
    /// The grains set by the operator. They override the grains detected on the host.
    pub grains: Map,
    /// The minion's region, using the same names as the masters, or empty if not configured. The
    /// minion prefers masters in its own zone, and then masters in its own region.
    pub region: String,
    /// The minion's zone, using the same names as the masters, or empty if not configured.
    pub zone: String,
    /// Whether the minion keeps a standby session with a second master, for fast failover.
    pub standby: bool,
    /// The longest delay between attaching to a master and opening the standby session. The actual
    /// delay is random, between half of this and all of it, to spread out minions that attach
    /// together.
    pub standby_delay_max: Duration,
    /// The time between two routine pings in each session.
    pub ping_interval: Duration,
    /// The time for which a silent master may leave a ping unanswered.
    pub ping_timeout: Duration,
    /// The longest silence on a master's fan-out (its PUB socket) before the master is considered
    /// offline.
    pub keepalive_silence_max: Duration,
    /// The time limit for opening a session with a master.
    pub dial_timeout: Duration,
    /// The TCP congestion control algorithm for the minion's connections.
    pub tcp_congestion: Congestion,
    /// The protocol that the minion prefers for its connections.
    pub transport: TransportKind,
    /// The total size of unsent returns on disk, in bytes, above which the minion refuses new jobs.
    pub outbox_bytes_max: u64,
    /// The age of the oldest unsent return above which the minion refuses new jobs.
    pub outbox_age_max: Duration,
    /// The time for which the journal remembers a finished job after it has expired.
    pub journal_retention: Duration,
    /// The maximum number of jobs that run at the same time.
    pub jobs_running_max: usize,
    /// The maximum number of bytes captured from a command's standard output, and from its standard
    /// error.
    pub output_bytes_max: usize,
    /// A log level or a `tracing` filter, such as `info` or `saltern_minion=debug`.
    pub log_level: String,
    /// The log format: `text`, or `json` for one object per line.
    pub log_format: String,
    /// The settings for state runs, including the sources of state files and pillar.
    pub states: StateSettings,
    /// The settings for automatic key acceptance and for the states applied at startup.
    pub startup: startup::StartupSettings,
    /// The documentation of the built-in functions. The program sets it; it has no key.
    pub reference: Reference,
}

/// One entry of `mine_functions`.
#[derive(Debug, Clone, PartialEq)]
pub struct MineFunction {
    /// The name under which other minions look up the result in the mine.
    pub name: String,
    /// The function that is called.
    pub function: String,
    /// The function's positional arguments.
    pub arguments: Vec<Value>,
    /// The function's keyword arguments.
    pub keywords: Map,
    /// The minions that may read the result (`allow_tgt`, `allow_tgt_type`). `None` allows all
    /// minions.
    pub readers: Option<Target>,
}

impl MineFunction {
    /// Returns the call that computes the value.
    pub(crate) fn call(&self) -> Invocation {
        // A custom function may report that a command fails, which is a valid value.
        let mut keywords = self.keywords.clone();
        if saltern_states::policy::may_need_python(&self.function) {
            keywords.insert(saltern_bridge::IGNORE_RETCODE_KEYWORD.into(), true.into());
        }

        Invocation { function: self.function.clone(), arguments: self.arguments.clone(), keywords }
    }

    /// Returns the value to publish for the `outcome` of the call, with its access restriction if
    /// it has one.
    ///
    /// Fails with a message for the operator if the call has failed, or has returned a secret.
    pub(crate) fn value_of(&self, outcome: Outcome) -> Result<Value, String> {
        let Outcome { success, retcode, value, .. } = outcome;
        if !success {
            return Err(format!("{} failed with retcode {retcode}: {value}", self.function));
        }

        // Secrets in the value have been replaced by a mask. Other hosts would write that mask into
        // their configuration.
        if value.to_string().contains(saltern_wire::pillar::MASK) {
            return Err(format!(
                "cannot send the result of {} to the mine, because it contains a secret; share \
                 secrets with `saltern secret give` instead",
                self.function
            ));
        }

        Ok(match &self.readers {
            Some(readers) => restrict(value, readers),
            None => value,
        })
    }

    /// Removes `allow_tgt` and `allow_tgt_type` from `keywords`, so that they are not passed to the
    /// mine function. Returns the target that they describe, or `None` if `allow_tgt` is not set.
    ///
    /// Fails with a message for the operator if the target type is unknown or the target is
    /// invalid.
    pub(crate) fn take_readers(keywords: &mut Map) -> Result<Option<Target>, String> {
        let kind = keywords.shift_remove(ALLOW_KIND);
        let Some(expression) =
            keywords.shift_remove(ALLOW).filter(|expression| !expression.is_null())
        else {
            return Ok(None);
        };

        let kind = match kind {
            None | Some(Value::Null) => TargetKind::Glob,
            Some(named) => TargetKind::parse(named.as_str().unwrap_or(&named.to_string()))
                .map_err(|error| format!("invalid {ALLOW_KIND}: {error}"))?,
        };

        let Value::String(expression) = expression else {
            return Err(format!("{ALLOW} must be a target such as 'web-*', not {expression}"));
        };

        let readers = Target::new(kind, expression);

        // Only the masters know the node groups. They check the target again.
        match readers.stored_matcher(&NodeGroups::default(), &mut Budget::full()) {
            Ok(_) | Err(TargetError::UnknownNodeGroup { .. }) => {}
            Err(error) => return Err(format!("{ALLOW}: {error}")),
        }
        Ok(Some(readers))
    }
}

impl Config {
    /// Returns the default settings for the minion `id`. The caller must add masters and a CA
    /// fingerprint before the minion can connect.
    pub fn new(id: MinionId) -> Self {
        Self {
            id,
            id_is_hostname: false,
            id_rules: id::IdRules::default(),
            masters: Vec::new(),
            publish_port: publish_port::PublishPort::default(),
            ca_fingerprint: None,
            data_dir: PathBuf::from(DATA_DIR_DEFAULT),
            mine_functions: Vec::new(),
            mine_interval: Some(Duration::from_secs(60 * 60)),
            schedule: Map::new(),
            beacons: Map::new(),
            collectors: CollectorConfig::default(),
            statistics_interval: Some(Duration::from_secs(60)),
            package_inventory: true,
            package_refresh: true,
            grains: Map::new(),
            region: String::new(),
            zone: String::new(),
            standby: true,
            standby_delay_max: Duration::from_secs(10),
            ping_interval: Duration::from_secs(45),
            ping_timeout: Duration::from_millis(3_500),
            keepalive_silence_max: Duration::from_secs(12),
            dial_timeout: Duration::from_secs(5),
            tcp_congestion: Congestion::default(),
            transport: TransportKind::default(),
            outbox_bytes_max: 256 * 1024 * 1024,
            outbox_age_max: Duration::from_secs(7 * 24 * 3600),
            journal_retention: crate::ledger::RETENTION_DEFAULT,
            jobs_running_max: 256,
            output_bytes_max: 4 * 1024 * 1024,
            log_level: "info".into(),
            log_format: "text".into(),
            states: StateSettings::default(),
            startup: startup::StartupSettings::default(),
            reference: Reference::default(),
        }
    }

    /// Returns a digest of the settings that select the states and the pillar of a minion without
    /// masters, or `None` if the minion has masters.
    pub(crate) fn masterless_trees(&self) -> Option<[u8; 32]> {
        let states = &self.states;
        if !states.is_masterless {
            return None;
        }

        // A derived id is stored in the data directory, so all processes that use the directory
        // have the same one.
        let id = (!self.id_is_hostname).then_some(&self.id);
        let options = states.options.iter().filter(|(name, _)| {
            name.starts_with("pillar") || matches!(name.as_str(), "saltenv" | "nodegroups")
        });
        let options: Vec<_> = options.collect();
        let roots = [&states.file_roots, &states.pillar_roots];

        // `Debug` leaves out the passwords of git remotes.
        let inputs = (id, &self.grains, options, roots, &states.pillar_link_targets, &states.git);
        Some(*blake3::hash(format!("{inputs:?}").as_bytes()).as_bytes())
    }
}
