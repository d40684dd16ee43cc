//! The status of stock minions, which are hosts that run Salt's own `salt-minion`.
//! The masters serve them through the gateway (ADR 95).

use crate::health_check::CHECK;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The Salt release whose behaviour Saltern implements. Formulas read it from the `saltversion`
/// grain to choose their syntax.
pub const SALT_VERSION: &str = "3008.5";

/// The recommended `max_event_size` of a stock minion, in bytes. Salt replaces a longer return
/// with the text `VALUE_TRIMMED`.
pub const RECOMMENDED_MAX_EVENT_SIZE: u64 = 100 * 1024 * 1024;

/// The recommended `master_alive_interval` of a stock minion in failover mode, in seconds.
pub const RECOMMENDED_ALIVE_INTERVAL: u64 = 5;

/// The key that the gateway adds to one state's result when a stock minion returns from a plan or a
/// rollout. Its value lists the test files that have health checks for the run's states. Stock Salt
/// cannot run those checks.
pub const STOCK_KEY: &str = "__stock__";

/// Returns whether Salt runs or renders states for a call of `function`.
///
/// The state machine calls this, so a change of its result needs a new feature level.
pub fn is_state_run(function: &str) -> bool {
    function.starts_with("state.") && !matches!(function, "state.running" | CHECK)
}

/// The program that a minion runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MinionKind {
    /// The minion runs `saltern-minion`.
    #[default]
    Native,
    /// The minion runs Salt's `salt-minion`.
    Stock,
}

impl MinionKind {
    /// Returns whether the minion runs `saltern-minion`.
    pub fn is_native(&self) -> bool {
        *self == Self::Native
    }
}

impl fmt::Display for MinionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Native => "native",
            Self::Stock => "stock",
        })
    }
}

/// The status of a stock minion, as the gateway found it when the minion subscribed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StockReport {
    /// The minion's configuration, or `None` if the minion has refused to tell it. A blackout and
    /// `disable_modules` have that effect.
    pub config: Option<StockConfig>,
}

impl StockReport {
    /// Compares the minion's configuration with the recommended one, in a few words.
    pub fn config_text(&self) -> String {
        match self.config.map(|config| config.lacking()) {
            None => "unknown, because the minion did not report it".into(),
            Some(keys) if keys.is_empty() => "as recommended".into(),
            Some(keys) => format!("lacks the recommended {}", keys.join(", ")),
        }
    }
}

/// The part of a stock minion's configuration that decides how reliably it gets and returns jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StockConfig {
    /// Whether `master_type` is `failover`.
    pub failover: bool,
    /// The value of `master_alive_interval`, in seconds. 0 means that the minion does not check.
    pub master_alive_interval: u64,
    /// The value of `master_tries`. With -1, the minion keeps running while a master is down.
    pub master_tries: i64,
    /// The value of `cache_jobs`.
    pub cache_jobs: bool,
    /// The value of `zmq_monitor`.
    pub zmq_monitor: bool,
    /// The value of `rejected_retry`.
    pub rejected_retry: bool,
    /// The value of `max_event_size`, in bytes.
    pub max_event_size: u64,
    /// The value of `sign_pub_messages`.
    pub sign_pub_messages: bool,
    /// The value of `minion_jid_queue_hwm`: the number of jids that the minion remembers.
    pub minion_jid_queue_hwm: u64,
    /// The value of `process_count_max`. Salt hides the jobs that wait for a positive limit.
    pub process_count_max: i64,
    /// Whether `state_queue` is `True`, with which Salt hides the state runs that wait.
    pub state_queue: bool,
}

impl StockConfig {
    /// Returns the names of the keys that lack their recommended values. `master` is not among
    /// them, because a single address may belong to a load balancer.
    pub fn lacking(&self) -> Vec<&'static str> {
        let checks_master = (1..=RECOMMENDED_ALIVE_INTERVAL).contains(&self.master_alive_interval);
        let keys = [
            ("cache_jobs", self.cache_jobs),
            ("master_alive_interval", checks_master || !self.failover),
            ("master_tries", self.master_tries < 0),
            ("max_event_size", self.max_event_size >= RECOMMENDED_MAX_EVENT_SIZE),
            ("process_count_max", self.process_count_max <= 0),
            ("rejected_retry", self.rejected_retry),
            ("sign_pub_messages", self.sign_pub_messages),
            ("state_queue", !self.state_queue),
            ("zmq_monitor", self.zmq_monitor == self.failover),
        ];
        keys.into_iter().filter(|(_, is_set)| !is_set).map(|(name, _)| name).collect()
    }
}
