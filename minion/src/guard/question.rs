//! The exchange between a guard and `saltern-minion probe`, a new process of the installed program.
//!
//! Only a new process shows what the agent's next start would do, because the run may have replaced
//! the program, its libraries or the resolver's configuration. The two programs may have different
//! versions, so they exchange JSON, and a new field needs a default.

use super::handshake::{OwnMaster, clear_caches, handshake};
use super::process::{self, Launch};
use crate::config::Config;
use crate::dir::MinionDataDir;
use saltern_states::undo::ProbeFailure;
use saltern_system::disk::SystemDisk;
use saltern_wire::io::Io;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{Decoder, MinionId};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The request that `saltern-minion probe` reads from standard input.
#[derive(Serialize, Deserialize)]
pub(crate) enum Question {
    /// Describe the configuration.
    Configuration,
    /// Describe the configuration, and look for a master on this host.
    Host,
    /// Describe the configuration, and clear the caches that could hide a fault from a handshake.
    ClearCaches,
    /// Make a handshake as the minion that this describes.
    Handshake(Box<Description>),
}

/// The response that `saltern-minion probe` prints.
#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The configuration is valid, and any handshake has succeeded.
    Passed(Box<Description>),
    /// The masters have no time for a handshake.
    Busy,
    /// The configuration is invalid or the handshake has failed, for this reason.
    Failed(String),
}

/// The facts about a minion's configuration that a guard needs.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Description {
    id: MinionId,
    pub(super) data_dir: PathBuf,
    /// The absolute path of the main configuration file, which need not exist.
    pub(super) config_file: PathBuf,
    /// A digest of all settings and the key. Only digests from the same program can be compared.
    pub(crate) digest: String,
    own_master: Option<OwnMaster>,
}

impl Description {
    /// Describes `config`, whose id must be resolved, and whose main file is `config_file`.
    pub(crate) fn of(config: &Config, config_file: PathBuf) -> Self {
        let identity = MinionDataDir::at(Arc::new(SystemDisk), &config.data_dir).stored_identity();
        let key = identity.ok().flatten().map(|identity| identity.public_key());
        Self {
            id: config.id.clone(),
            data_dir: config.data_dir.clone(),
            config_file,
            digest: blake3::hash(format!("{config:?} {key:?}").as_bytes()).to_string(),
            own_master: None,
        }
    }

    /// Fails if the masters would not know an agent with `config` as the minion described here.
    pub(crate) fn check_same_minion(&self, config: &Config) -> Result<(), String> {
        if config.data_dir != self.data_dir {
            return Err(format!(
                "the minion's data directory has changed from {} to {}",
                self.data_dir.display(),
                config.data_dir.display()
            ));
        }
        if config.id != self.id {
            return Err(format!("the minion's id has changed from {} to {}", self.id, config.id));
        }
        if config.states.is_masterless {
            return Err("the minion's configuration names no master".into());
        }
        Ok(())
    }

    /// Fails unless this describes the minion that has last run in `data_dir`.
    pub(super) fn check_data_dir(&self, data_dir: &Path) -> Result<(), String> {
        let saved_id = MinionDataDir::at(Arc::new(SystemDisk), data_dir).id().unwrap_or_default();
        if self.data_dir == data_dir && saved_id.is_none_or(|id| id == self.id) {
            return Ok(());
        }
        Err("the configuration names another id or data directory than the minion uses".into())
    }
}

impl Question {
    /// Answers this question in the process that has read `config` from `config_file`.
    pub(crate) async fn answer(self, config: &Config, config_file: PathBuf, io: &Io) -> Answer {
        let mut description = Description::of(config, config_file);
        match self {
            Self::Configuration => {}
            Self::Host => description.own_master = OwnMaster::detect(config, io).await,
            Self::ClearCaches => clear_caches(config, io).await,
            Self::Handshake(before) => match reach_master(&before, config, io).await {
                Ok(()) => {}
                Err(ProbeFailure::Busy) => return Answer::Busy,
                Err(ProbeFailure::Failed(reason)) => return Answer::Failed(reason),
            },
        }
        Answer::Passed(Box::new(description))
    }

    /// Puts this question to a new process that is started like the agent of `launch`.
    pub(super) async fn ask(&self, launch: &Launch) -> Result<Description, ProbeFailure> {
        let input =
            serde_json::to_vec(self).map_err(|error| ProbeFailure::Failed(error.to_string()))?;
        let output = process::stdout(launch.command("probe"), &input).await;

        match Decoder::RECORD.json::<Answer>(&output.map_err(ProbeFailure::Failed)?) {
            Ok(Answer::Passed(description)) => Ok(*description),
            Ok(Answer::Busy) => Err(ProbeFailure::Busy),
            Ok(Answer::Failed(reason)) => Err(ProbeFailure::Failed(reason)),
            Err(error) => Err(ProbeFailure::Failed(format!(
                "{} does not answer like a minion: {error}",
                launch.program.display()
            ))),
        }
    }
}

/// Checks that an agent with `config` would reach a master as the minion that it was `before`.
async fn reach_master(before: &Description, config: &Config, io: &Io) -> Result<(), ProbeFailure> {
    before.check_same_minion(config).map_err(ProbeFailure::Failed)?;

    if planted::is(Planted::ProbeThroughOldSession) && process::has_session(&config.data_dir).await
    {
        return Ok(());
    }
    handshake(config, io, before.own_master.as_ref()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_may_change_settings_but_not_who_the_minion_is() {
        let config = Config::new(MinionId::new("web-1").unwrap());
        let before = Description::of(&config, PathBuf::new());

        let tuned = Config { zone: "b".into(), ..config.clone() };
        assert_eq!(before.check_same_minion(&tuned), Ok(()));
        assert_ne!(Description::of(&tuned, PathBuf::new()).digest, before.digest);

        let renamed = Config::new(MinionId::new("web-2").unwrap());
        assert!(before.check_same_minion(&renamed).unwrap_err().contains("from web-1 to web-2"));
        let moved = Config { data_dir: "/other".into(), ..config };
        assert!(before.check_same_minion(&moved).unwrap_err().contains("to /other"));
    }
}
