//! Changes to cluster settings, from `saltern config set` and from a master's configuration.
//!
//! A few cluster settings, such as `auto_accept` and `keep_jobs_seconds`, are also keys of
//! `master.yaml`. The cluster has only one value for each, so the two sources need a rule: **the
//! operator's latest action wins**.
//!
//! - A master that starts with a new or edited key writes the value to the cluster. It finds out
//!   what was edited from a file in its data directory, which holds the values that it has applied
//!   before.
//! - A later `saltern config set` overrides the key, and a restart does not undo that. The master
//!   then warns in its log, and `saltern doctor` reports the key until it is corrected.
//! - `auto_accept` errs on the side of off. `false` is applied at every start, and so is the
//!   removal of `true`. The master accepts no connection from a minion until then. `true` is
//!   applied only if it is an edit: a new master that joins with an old file does not turn the
//!   setting back on.
//!
//! ADR 57 explains why a master does not refuse to start instead.

use crate::regions::tasks;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use saltern_consensus::handle::{Consensus, ProposeRequest};
use saltern_model::settings::{ConfiguredSettings, SettingError, Settings};
use saltern_store::command::{Command, SettingsCommand};
use saltern_wire::io::{Address, Disk, Link, Listener, TransportError};
use saltern_wire::{Decoder, MinionId, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The file in the data directory that holds the configured values that this master has applied, as
/// a JSON object.
pub(crate) const APPLIED_FILE: &str = "applied-settings.json";

/// The maximum size of [`APPLIED_FILE`] that is read, in bytes. The file holds a handful of short
/// values and the node groups.
const APPLIED_BYTES_MAX: u64 = 256 * 1024;

/// The timeout of one attempt to have a majority confirm that this master's copy of the cluster
/// settings is current.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before the next attempt while there is no quorum. It is short because minions may be
/// waiting.
const RETRY_WITHOUT_QUORUM: Duration = Duration::from_millis(50);

/// The pause before a rejected value is tried again. A rejection may be temporary. For example, a
/// timing profile is accepted only once the round trips between masters have been measured.
const RETRY_REJECTED: Duration = Duration::from_secs(5);

const AUTO_ACCEPT: &str = "auto_accept";

/// The names of the renderers that come with Salt 3006 or a later version.
const SALT_RENDERERS: &str = "aws_kms cheetah dson genshi gpg hjson jinja json json5 mako msgpack \
                              nacl pass py pydsl pyobjects stateconf toml wempy yaml yamlex";

/// The reason why a cluster setting cannot be changed.
#[derive(Debug, thiserror::Error)]
pub enum InvalidSetting {
    /// The name is unknown, or the value has the wrong type or is out of range.
    #[error(transparent)]
    Malformed(#[from] SettingError),
    /// The value does not suit this cluster. The text names the reason and the remedy.
    #[error("{0}")]
    Unsuitable(String),
}

/// Validates a new `value` for the cluster setting `name`, and returns the commands that set it, in
/// order.
///
/// There are two commands when `profile` becomes `auto` and the round trips have been measured. The
/// second one sets `timing`.
///
/// Fails with `Malformed` for an unknown name or a value of the wrong type or out of range. Fails
/// with `Unsuitable` for `timing`, for a profile that does not fit the measured latency, and for a
/// region without masters.
pub fn plan_change(
    consensus: &Consensus,
    name: &str,
    value: &Value,
) -> Result<Vec<Command>, InvalidSetting> {
    Settings::check_range(name, value)?;
    let changed = consensus.tables().settings().with(name, value)?;
    let set = |name: &str, value: Value| {
        Command::Settings(SettingsCommand::Set { name: name.into(), value })
    };
    let mut commands = vec![set(name, value.clone())];

    // Only these settings must also fit the current masters.
    if !matches!(name, "timing" | "profile" | "preferred_region") {
        return Ok(commands);
    }
    let Some(master_list) = consensus.tables().decoded_master_list() else {
        return Ok(commands);
    };

    match name {
        // `timing` is the set of Raft timeouts in effect. It is derived from `profile`.
        "timing" => {
            let reason = "`timing` cannot be set directly; run `saltern config set profile` with \
                          auto, lan, metro or geo";
            return Err(InvalidSetting::Unsuitable(reason.into()));
        }

        // A fixed profile must suit the measured latency. With `auto`, the measurement selects the
        // timing.
        "profile" => match changed.profile.fixed() {
            Some(profile) => tasks::check_profile(consensus, &master_list, profile)
                .map_err(|unfit| InvalidSetting::Unsuitable(unfit.to_string()))?,
            None => commands.extend(
                tasks::measured_profile(consensus, &master_list)
                    .map(|measured| set("timing", json!(measured))),
            ),
        },
        "preferred_region" => {
            let regions: BTreeSet<&str> =
                master_list.masters.iter().map(|master| master.region.as_str()).collect();
            let region = changed.preferred_region.as_str();
            if !region.is_empty() && !regions.contains(region) {
                let known = Vec::from_iter(regions).join(", ");
                let reason = format!(
                    "no master is in the region {region:?}; choose from {known}, or \"\" for no \
                     preferred region"
                );
                return Err(InvalidSetting::Unsuitable(reason));
            }
        }
        _ => {}
    }

    Ok(commands)
}

/// Checks that the minion or the renderers exist that an operator names in `value`. A master's
/// configuration is not checked in this way, because it may name a renderer of the tree.
///
/// Fails with `Unsuitable` if one of them does not exist, or if a minion has the id that the
/// operator chooses for the masters.
pub fn check_names(consensus: &Consensus, name: &str, value: &Value) -> Result<(), InvalidSetting> {
    let text = value.as_str().unwrap_or_default();
    if name == "orchestration_minion"
        && let Ok(minion) = MinionId::new(text)
        && consensus.tables().ordinal_of(&minion).is_none()
    {
        return Err(InvalidSetting::Unsuitable(format!(
            "the minion {minion} has no accepted key; accept it first, or choose one from \
             `saltern key list`"
        )));
    }

    // A minion may send the events of states under its own id.
    let is_named = |minion: &MinionId| minion.as_str().eq_ignore_ascii_case(text);
    if name == "salt_master_id" && consensus.tables().keys().iter().any(|key| is_named(&key.minion))
    {
        return Err(InvalidSetting::Unsuitable(format!(
            "a minion has the id {text}, and could forge the events of orchestrations; choose \
             another id, or delete its key"
        )));
    }

    if name == "renderer"
        && let Some(unknown) = unknown_renderer(text)
    {
        return Err(InvalidSetting::Unsuitable(format!(
            "Salt has no renderer {unknown:?}; use a pipeline such as jinja|yaml, or set \
             `renderer` in master.yaml if it is one of your tree's _renderers"
        )));
    }
    Ok(())
}

/// Returns the first step of `pipeline` that is not one of Salt's renderers.
fn unknown_renderer(pipeline: &str) -> Option<&str> {
    let is_known = |name: &str| SALT_RENDERERS.split_whitespace().any(|known| known == name);

    // A step can have arguments, and `yaml_jinja` is an old spelling of `jinja|yaml`.
    pipeline
        .split('|')
        .map(|step| step.split_whitespace().next().unwrap_or_default())
        .find(|name| !is_known(name) && !name.split('_').all(is_known))
}

/// Returns the settings that a starting master must write to the cluster: the `configured` values
/// that differ from those it has `applied` before.
///
/// `auto_accept: false` is included whenever it is configured, and also if `auto_accept: true` was
/// removed from the configuration.
fn changes(configured: &ConfiguredSettings, applied: &ConfiguredSettings) -> ConfiguredSettings {
    let mut changes = configured.clone();
    changes.retain(|name, value| applied.get(name) != Some(value));

    let must_be_off = match configured.get(AUTO_ACCEPT) {
        Some(value) => *value == json!(false),
        None => applied.get(AUTO_ACCEPT) == Some(&json!(true)),
    };
    if must_be_off {
        changes.insert(AUTO_ACCEPT.into(), json!(false));
    }
    changes
}

/// Returns the content of [`APPLIED_FILE`] for a data directory that `init`, `join` or `restore`
/// creates, or `None` if it needs none.
///
/// `auto_accept: true` counts as applied from the beginning. Otherwise a replaced master would
/// reopen a cluster that an operator has closed, and removing the key between `init` and the first
/// start would leave the new cluster open.
pub(crate) fn initial_record(configured: &ConfiguredSettings) -> Option<String> {
    let is_on = configured.get(AUTO_ACCEPT) == Some(&json!(true));
    is_on.then(|| json!({ AUTO_ACCEPT: true }).to_string())
}

/// The reason why an attempt to write a configured value to the cluster failed.
enum SettingWriteError {
    /// There is no quorum, or the reply was lost.
    Unavailable,
    /// The cluster does not accept the value at present.
    Rejected(String),
}

/// The task that writes the settings that were edited in a starting master's configuration file to
/// the replicated cluster settings.
pub struct Applier {
    configured: ConfiguredSettings,
    /// The content of [`APPLIED_FILE`].
    applied: ConfiguredSettings,
    /// The values that are still to be written.
    pending: ConfiguredSettings,
    /// Cancelled once minions may connect.
    minions_allowed: CancellationToken,
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Applier {
    /// Creates the task by comparing the `configured` settings with those that [`APPLIED_FILE`] in
    /// `data_dir` records as applied. If that file is unreadable, every setting counts as new.
    pub fn new(configured: ConfiguredSettings, disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        let path = data_dir.join(APPLIED_FILE);
        let record = disk.read(&path, APPLIED_BYTES_MAX).ok().flatten();
        let applied =
            record.and_then(|bytes| Decoder::RECORD.json(&bytes).ok()).unwrap_or_default();
        let pending = changes(&configured, &applied);

        let applier = Self {
            configured,
            applied,
            pending,
            minions_allowed: CancellationToken::new(),
            disk,
            path,
        };

        applier.allow_minions_if_safe();
        applier
    }

    /// Wraps the listener for minions so that it closes all connections until a pending
    /// `auto_accept: false` has been written to the cluster.
    pub fn guard(&self, listener: Box<dyn Listener>) -> Box<dyn Listener> {
        let minions_allowed = self.minions_allowed.clone();
        Box::new(GuardedListener { listener, minions_allowed, closed: 0 })
    }

    /// Returns a token that is cancelled once [`Self::guard`] lets minions in.
    pub fn minions_allowed(&self) -> CancellationToken {
        self.minions_allowed.child_token()
    }

    /// Applies the cluster settings from this master's configuration file. `self.applied` holds
    /// those written earlier, and `self.pending` the new and edited ones.
    ///
    /// Waits for a quorum, warns of configured settings that were later overridden in the cluster,
    /// and writes the pending settings to the cluster.
    pub async fn run(mut self, consensus: Consensus) {
        if self.configured.is_empty() && self.applied.is_empty() {
            return;
        }

        confirm(&consensus).await;

        let mut unedited = self.configured.clone();
        unedited.retain(|name, _| !self.pending.contains_key(name));
        for overridden in consensus.tables().settings().overridden(&unedited) {
            tracing::warn!("{overridden}; {}", overridden.remedy());
        }

        // The values are written concurrently, because the cluster may reject one of them forever.
        let mut writes = FuturesUnordered::new();
        for (name, value) in self.pending.clone() {
            let consensus = consensus.clone();
            writes.push(async move {
                write(&consensus, &name, &value).await;
                name
            });
        }

        self.save_progress();
        while let Some(name) = writes.next().await {
            self.pending.remove(&name);
            self.allow_minions_if_safe();
            self.save_progress();
        }
    }

    /// Lets minions connect, unless `auto_accept: false` still has to be written to the cluster.
    fn allow_minions_if_safe(&self) {
        if self.pending.get(AUTO_ACCEPT) != Some(&json!(false)) {
            self.minions_allowed.cancel();
        }
    }

    /// Records every configured value that is no longer pending as applied.
    fn save_progress(&mut self) {
        let mut applied = self.configured.clone();
        applied.retain(|name, _| !self.pending.contains_key(name));

        // If the master stops now, its next start must still notice that `auto_accept: true` was
        // removed.
        if self.pending.contains_key(AUTO_ACCEPT) {
            applied.extend(
                self.applied.get(AUTO_ACCEPT).map(|value| (AUTO_ACCEPT.to_owned(), value.clone())),
            );
        }
        if applied == self.applied {
            return;
        }

        match self.disk.replace(&self.path, json!(applied).to_string().as_bytes()) {
            Ok(()) => self.applied = applied,
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot record which cluster settings were applied from the configuration \
                     file; the next start will apply them again, overwriting any later change to \
                     them; check that the data directory is writable"
                );
            }
        }
    }
}

/// Sets the cluster setting `name` to `value`, retrying until that succeeds or an operator changes
/// the setting.
async fn write(consensus: &Consensus, name: &str, value: &Value) {
    let current = || consensus.tables().settings().get(name);
    let before = current();
    if before.as_ref() == Some(value) {
        return;
    }

    let mut is_logged = false;
    while current() == before {
        match try_write(consensus, name, value).await {
            Ok(()) => {
                tracing::info!(
                    setting = name,
                    %value,
                    "changed a cluster setting to match this master's configuration"
                );
                return;
            }
            Err(SettingWriteError::Unavailable) => tokio::time::sleep(RETRY_WITHOUT_QUORUM).await,
            Err(SettingWriteError::Rejected(reason)) => {
                if !is_logged {
                    is_logged = true;
                    tracing::error!(
                        "`{name}: {value}` in this master's configuration is not in effect yet: \
                         {reason}; this master keeps retrying, so fix that cause or change the \
                         value"
                    );
                }
                tokio::time::sleep(RETRY_REJECTED).await;
            }
        }

        // Catch up with the log, so that the loop sees an operator's change.
        confirm(consensus).await;
    }
}

/// Waits until this master has applied everything that the cluster has acknowledged.
async fn confirm(consensus: &Consensus) {
    while consensus.confirm(CONFIRM_TIMEOUT).await.is_err()
        || consensus.tables().cluster().is_none()
    {
        tokio::time::sleep(RETRY_WITHOUT_QUORUM).await;
    }
}

async fn try_write(
    consensus: &Consensus,
    name: &str,
    value: &Value,
) -> Result<(), SettingWriteError> {
    let commands = plan_change(consensus, name, value)
        .map_err(|error| SettingWriteError::Rejected(error.to_string()))?;
    for command in commands {
        let committed = consensus
            .propose(ProposeRequest::control(command))
            .await
            .map_err(|_| SettingWriteError::Unavailable)?;
        committed.applied.map_err(|refused| SettingWriteError::Rejected(refused.to_string()))?;
    }
    Ok(())
}

/// A listener for minions that closes every connection until `minions_allowed` is cancelled. A
/// rejected minion tries another master, or tries again.
struct GuardedListener {
    listener: Box<dyn Listener>,
    minions_allowed: CancellationToken,
    /// The number of connections closed so far. Only every power of two is logged.
    closed: u64,
}

#[async_trait::async_trait]
impl Listener for GuardedListener {
    async fn accept(&mut self) -> Result<Link, TransportError> {
        loop {
            let link = self.listener.accept().await?;
            if self.minions_allowed.is_cancelled() {
                return Ok(link);
            }

            self.closed += 1;
            if self.closed.is_power_of_two() {
                tracing::warn!(
                    peer = link.peer,
                    so_far = self.closed,
                    "closed a minion's connection: this master accepts no minions until it has \
                     applied `auto_accept: false`, which needs a quorum; if this lasts, check \
                     `saltern cluster status`"
                );
            }
        }
    }

    fn address(&self) -> Address {
        self.listener.address()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(applied: Value, configured: Value, expected: Value) {
        let parse = |settings: Value| serde_json::from_value(settings).expect("an object");
        assert_eq!(json!(changes(&parse(configured), &parse(applied))), expected);
    }

    #[test]
    fn only_new_and_edited_keys_are_written() {
        check(json!({}), json!({"job_ttl_ms": 5}), json!({"job_ttl_ms": 5}));
        check(json!({"job_ttl_ms": 4}), json!({"job_ttl_ms": 5}), json!({"job_ttl_ms": 5}));
        check(json!({"job_ttl_ms": 5}), json!({"job_ttl_ms": 5}), json!({}));
        check(json!({"job_ttl_ms": 5}), json!({}), json!({}));
    }

    #[test]
    fn auto_accept_errs_on_the_side_of_off() {
        let on = json!({"auto_accept": true});
        let off = json!({"auto_accept": false});
        check(off.clone(), off.clone(), off.clone());
        check(on.clone(), json!({}), off.clone());
        check(on.clone(), on.clone(), json!({}));
        check(off, json!({}), json!({}));
        check(json!({}), json!({}), json!({}));
    }

    #[test]
    fn a_new_master_does_not_turn_auto_accept_on_but_notices_its_removal() {
        let configured = ConfiguredSettings::from([(AUTO_ACCEPT.to_owned(), json!(true))]);
        let record: Value =
            serde_json::from_str(&initial_record(&configured).expect("a record")).expect("JSON");

        check(record.clone(), json!(configured), json!({}));
        check(record, json!({}), json!({"auto_accept": false}));
    }

    #[test]
    fn every_step_of_a_pipeline_must_be_a_renderer() {
        for (pipeline, expected) in [
            ("jinja | yaml | gpg", None),
            ("yaml_jinja", None),
            ("jinja|yaml|aws_kms", None),
            ("stateconf -o yaml . jinja", None),
            ("nonsense", Some("nonsense")),
            ("jinja|yml", Some("yml")),
            ("jinja|", Some("")),
        ] {
            assert_eq!(unknown_renderer(pipeline), expected, "{pipeline}");
        }
    }
}
