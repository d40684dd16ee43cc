//! The keys as they are written in YAML, in the environment or as flags; every one optional, none unknown.

use saltern_wire::config::list_items;
use saltern_wire::{Map, Value};
use serde::Deserialize;
use std::path::PathBuf;

/// One layer of configuration.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Layer {
    /// Salt's `id`.
    pub id: Option<String>,
    /// Salt's `master`: one address or a list.
    pub master: Option<OneOrMany>,
    /// Salt's `publish_port`: one port, or a mapping from addresses of `master` to ports.
    pub publish_port: Option<Value>,
    /// SHA-256 of the cluster CA's key, 64 hexadecimal digits; shown by `saltern cluster status`.
    pub ca_fingerprint: Option<String>,
    /// The data folder.
    pub data_dir: Option<String>,
    /// Salt's `mine_functions`.
    pub mine_functions: Option<Value>,
    /// Salt's `mine_interval`, in minutes; 0 reports at start only.
    pub mine_interval: Option<u64>,
    /// Salt's `grains`.
    pub grains: Option<Map>,
    /// The region of this machine, in the words of the masters' regions.
    pub region: Option<String>,
    /// The zone of this machine, likewise.
    pub zone: Option<String>,
    /// Whether a second session waits with another master.
    pub standby: Option<bool>,
    /// Milliseconds after which the second session is opened, at most.
    pub standby_delay_ms_max: Option<u64>,
    /// Milliseconds between two pings.
    pub ping_interval_ms: Option<u64>,
    /// Milliseconds a ping may stay unanswered.
    pub ping_timeout_ms: Option<u64>,
    /// Milliseconds of silence on the fan-out, at most.
    pub keepalive_silence_ms_max: Option<u64>,
    /// Milliseconds for opening a session.
    pub dial_timeout_ms: Option<u64>,
    /// The TCP congestion control algorithm of its connections, or `system` for the kernel's default.
    pub tcp_congestion: Option<String>,
    /// Bytes of unsent returns.
    pub outbox_bytes_max: Option<u64>,
    /// Bytes of the masters' files that are kept between runs.
    pub file_cache_bytes_max: Option<u64>,
    /// Seconds a return may wait.
    pub outbox_age_seconds_max: Option<u64>,
    /// Jobs at one time.
    pub jobs_running_max: Option<u64>,
    /// Bytes kept of each output stream of a command.
    pub output_bytes_max: Option<u64>,
    /// Salt's `log_level`.
    pub log_level: Option<String>,
    /// `text` or `json`.
    pub log_format: Option<String>,
    /// Gets its key accepted: from `saltern enrolment token`.
    pub enrolment_token: Option<String>,
    /// Salt's `autosign_grains`.
    pub autosign_grains: Option<OneOrMany>,
    /// Salt's `startup_states`.
    pub startup_states: Option<String>,
    /// Salt's `sls_list`.
    pub sls_list: Option<OneOrMany>,
    /// Salt's `top_file`.
    pub top_file: Option<String>,
    /// The folder that stands for `/` in file states, for several minions on one machine. Commands are not confined to it.
    pub state_root: Option<String>,
    /// Salt's `file_client`: `local` lets jobs use the folders of this host.
    pub file_client: Option<String>,
    /// Salt's `file_roots`.
    pub file_roots: Option<Map>,
    /// Salt's `pillar_roots`.
    pub pillar_roots: Option<Map>,
    /// Files and directories outside `file_roots` that its links may lead to.
    pub file_link_targets: Option<Vec<PathBuf>>,
    /// Files and directories outside `pillar_roots` that its links may lead to.
    pub pillar_link_targets: Option<Vec<PathBuf>>,
    /// Salt's `saltenv`.
    pub saltenv: Option<String>,
    /// Salt's `pillarenv`.
    pub pillarenv: Option<String>,
    /// Salt's `failhard`.
    pub failhard: Option<bool>,
    /// Salt's `state_aggregate`.
    pub state_aggregate: Option<bool>,
    /// Salt's `nodegroups`, for top files.
    pub nodegroups: Option<Map>,
    /// Salt's `jinja_env`.
    pub jinja_env: Option<Map>,
    /// Salt's `jinja_sls_env`.
    pub jinja_sls_env: Option<Map>,
    /// Salt's `allow_undefined`.
    pub allow_undefined: Option<bool>,
    /// Salt's `pillar_source_merging_strategy`.
    pub pillar_source_merging_strategy: Option<String>,
    /// Salt's `pillar_merge_lists`.
    pub pillar_merge_lists: Option<bool>,
    /// Salt's `pillar_includes_override_sls`.
    pub pillar_includes_override_sls: Option<bool>,
    /// Salt's `pillar_raise_on_missing`.
    pub pillar_raise_on_missing: Option<bool>,
    /// Whether stock Salt runs what is not built in.
    pub salt_bridge: Option<bool>,
    /// A Python that has stock Salt.
    pub salt_python: Option<String>,
    /// Seconds that one state or function may take in the bridge.
    pub salt_bridge_timeout_seconds: Option<u64>,
    /// Resident memory of the bridge, in MiB.
    pub salt_bridge_memory_mib: Option<u64>,
    /// More keys of Salt's configuration, for its modules and for `config.get`.
    pub salt_options: Option<Map>,
    /// Whether this minion only looks, beside a salt-minion.
    pub shadow: Option<bool>,
    /// The folder of that salt-minion's configuration.
    pub salt_config_dir: Option<String>,
}

/// `master: a` or `master: [a, b]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum OneOrMany {
    /// One text; commas separate several.
    One(String),
    /// A list.
    Many(Vec<String>),
}

impl OneOrMany {
    /// The texts one by one.
    pub fn texts(&self) -> Vec<String> {
        let texts = match self {
            Self::One(text) => std::slice::from_ref(text),
            Self::Many(texts) => texts,
        };
        texts.iter().flat_map(|text| list_items(text)).map(str::to_owned).collect()
    }
}

/// Why one text is not a value of its key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SetError {
    /// There is no such key.
    #[error("there is no such setting")]
    Unknown,
    /// The key takes a whole number.
    #[error("{0:?} is not a whole number")]
    Number(String),
    /// The key takes true or false.
    #[error("{0:?} is neither true nor false")]
    Truth(String),
    /// The key takes a structure, which only a file can hold.
    #[error("it can be set in the configuration file only")]
    FileOnly,
}

impl Layer {
    /// Sets the key `name` from a text, as the environment gives it.
    pub fn set(&mut self, name: &str, text: &str) -> Result<(), SetError> {
        let number = || text.trim().parse::<u64>().map(Some).map_err(|_| SetError::Number(text.into()));
        let truth = || match text.trim() {
            "true" => Ok(true),
            "false" => Ok(false),
            _ => Err(SetError::Truth(text.into())),
        };
        match name {
            "id" => self.id = Some(text.into()),
            "master" => self.master = Some(OneOrMany::One(text.into())),
            "publish_port" => self.publish_port = number()?.map(Value::from),
            "ca_fingerprint" => self.ca_fingerprint = Some(text.into()),
            "data_dir" => self.data_dir = Some(text.into()),
            "log_level" => self.log_level = Some(text.into()),
            "log_format" => self.log_format = Some(text.into()),
            "region" => self.region = Some(text.into()),
            "zone" => self.zone = Some(text.into()),
            "standby" => self.standby = Some(truth()?),
            "standby_delay_ms_max" => self.standby_delay_ms_max = number()?,
            "mine_interval" => self.mine_interval = number()?,
            "ping_interval_ms" => self.ping_interval_ms = number()?,
            "ping_timeout_ms" => self.ping_timeout_ms = number()?,
            "keepalive_silence_ms_max" => self.keepalive_silence_ms_max = number()?,
            "dial_timeout_ms" => self.dial_timeout_ms = number()?,
            "tcp_congestion" => self.tcp_congestion = Some(text.into()),
            "file_cache_bytes_max" => self.file_cache_bytes_max = number()?,
            "outbox_bytes_max" => self.outbox_bytes_max = number()?,
            "outbox_age_seconds_max" => self.outbox_age_seconds_max = number()?,
            "jobs_running_max" => self.jobs_running_max = number()?,
            "output_bytes_max" => self.output_bytes_max = number()?,
            "enrolment_token" => self.enrolment_token = Some(text.into()),
            "autosign_grains" => self.autosign_grains = Some(OneOrMany::One(text.into())),
            "startup_states" => self.startup_states = Some(text.into()),
            "sls_list" => self.sls_list = Some(OneOrMany::One(text.into())),
            "top_file" => self.top_file = Some(text.into()),
            "state_root" => self.state_root = Some(text.into()),
            "file_client" => self.file_client = Some(text.into()),
            "saltenv" => self.saltenv = Some(text.into()),
            "pillarenv" => self.pillarenv = Some(text.into()),
            "failhard" => self.failhard = Some(truth()?),
            "state_aggregate" => self.state_aggregate = Some(truth()?),
            "allow_undefined" => self.allow_undefined = Some(truth()?),
            "pillar_source_merging_strategy" => self.pillar_source_merging_strategy = Some(text.into()),
            "salt_bridge" => self.salt_bridge = Some(truth()?),
            "salt_python" => self.salt_python = Some(text.into()),
            "salt_bridge_timeout_seconds" => self.salt_bridge_timeout_seconds = number()?,
            "salt_bridge_memory_mib" => self.salt_bridge_memory_mib = number()?,
            "shadow" => self.shadow = Some(truth()?),
            "salt_config_dir" => self.salt_config_dir = Some(text.into()),
            "pillar_merge_lists" => self.pillar_merge_lists = Some(truth()?),
            "pillar_includes_override_sls" => self.pillar_includes_override_sls = Some(truth()?),
            "pillar_raise_on_missing" => self.pillar_raise_on_missing = Some(truth()?),
            "mine_functions"
            | "grains"
            | "file_roots"
            | "pillar_roots"
            | "salt_options"
            | "nodegroups"
            | "jinja_env"
            | "jinja_sls_env"
            | "file_link_targets"
            | "pillar_link_targets" => return Err(SetError::FileOnly),
            _ => return Err(SetError::Unknown),
        }
        Ok(())
    }

    /// Lays `over` on top: its keys win, its grains and mine functions are merged key by key.
    pub fn overlay(&mut self, over: Self) {
        fn put<T>(slot: &mut Option<T>, over: Option<T>) {
            if over.is_some() {
                *slot = over;
            }
        }
        put(&mut self.id, over.id);
        put(&mut self.master, over.master);
        put(&mut self.publish_port, over.publish_port);
        put(&mut self.ca_fingerprint, over.ca_fingerprint);
        put(&mut self.data_dir, over.data_dir);
        put(&mut self.mine_interval, over.mine_interval);
        put(&mut self.region, over.region);
        put(&mut self.zone, over.zone);
        put(&mut self.standby, over.standby);
        put(&mut self.standby_delay_ms_max, over.standby_delay_ms_max);
        put(&mut self.ping_interval_ms, over.ping_interval_ms);
        put(&mut self.ping_timeout_ms, over.ping_timeout_ms);
        put(&mut self.keepalive_silence_ms_max, over.keepalive_silence_ms_max);
        put(&mut self.dial_timeout_ms, over.dial_timeout_ms);
        put(&mut self.tcp_congestion, over.tcp_congestion);
        put(&mut self.file_cache_bytes_max, over.file_cache_bytes_max);
        put(&mut self.outbox_bytes_max, over.outbox_bytes_max);
        put(&mut self.outbox_age_seconds_max, over.outbox_age_seconds_max);
        put(&mut self.jobs_running_max, over.jobs_running_max);
        put(&mut self.output_bytes_max, over.output_bytes_max);
        put(&mut self.log_level, over.log_level);
        put(&mut self.log_format, over.log_format);
        put(&mut self.enrolment_token, over.enrolment_token);
        put(&mut self.autosign_grains, over.autosign_grains);
        put(&mut self.startup_states, over.startup_states);
        put(&mut self.sls_list, over.sls_list);
        put(&mut self.top_file, over.top_file);
        put(&mut self.state_root, over.state_root);
        put(&mut self.file_client, over.file_client);
        put(&mut self.file_roots, over.file_roots);
        put(&mut self.pillar_roots, over.pillar_roots);
        put(&mut self.file_link_targets, over.file_link_targets);
        put(&mut self.pillar_link_targets, over.pillar_link_targets);
        put(&mut self.saltenv, over.saltenv);
        put(&mut self.pillarenv, over.pillarenv);
        put(&mut self.failhard, over.failhard);
        put(&mut self.state_aggregate, over.state_aggregate);
        put(&mut self.nodegroups, over.nodegroups);
        put(&mut self.jinja_env, over.jinja_env);
        put(&mut self.jinja_sls_env, over.jinja_sls_env);
        put(&mut self.allow_undefined, over.allow_undefined);
        put(&mut self.pillar_source_merging_strategy, over.pillar_source_merging_strategy);
        put(&mut self.salt_bridge, over.salt_bridge);
        put(&mut self.salt_python, over.salt_python);
        put(&mut self.salt_bridge_timeout_seconds, over.salt_bridge_timeout_seconds);
        put(&mut self.salt_bridge_memory_mib, over.salt_bridge_memory_mib);
        put(&mut self.salt_options, over.salt_options);
        put(&mut self.shadow, over.shadow);
        put(&mut self.salt_config_dir, over.salt_config_dir);
        put(&mut self.pillar_merge_lists, over.pillar_merge_lists);
        put(&mut self.pillar_includes_override_sls, over.pillar_includes_override_sls);
        put(&mut self.pillar_raise_on_missing, over.pillar_raise_on_missing);
        match (&mut self.grains, over.grains) {
            (Some(below), Some(above)) => below.extend(above),
            (slot, above) => put(slot, above),
        }
        match (&mut self.mine_functions, over.mine_functions) {
            (Some(Value::Object(below)), Some(Value::Object(above))) => below.extend(above),
            (slot, above) => put(slot, above),
        }
    }
}
