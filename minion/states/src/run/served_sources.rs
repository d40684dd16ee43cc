//! Reads `ext_pillar` and `master_tops` for another host, on the machine that runs `salt-ssh`.
//!
//! The sources come from the operator's configuration, so they need no `pillar_host_access`. They
//! have the limits that they have on a master.

use crate::assess::add_to_pillar;
use saltern_bridge::{Bridge, BridgeError, HostPeer, Request, Settings};
use saltern_sls::data::{self, from_json, map_of, pairs};
use saltern_sls::ext_pillar::{self, SourceError, SourceHost};
use saltern_sls::secrets::Secrets;
use saltern_sls::{Error, Host, Minion};
use saltern_system::program::{self, Limits};
use saltern_wire::ext_pillar::{ExtPillar, PillarSources, Vault};
use saltern_wire::io::Clock;
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::{MinionId, Value};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio::runtime::{Builder, Runtime};

/// The limits for one command, request or module.
const LIMITS: Limits =
    Limits { timeout: Duration::from_secs(15), output_bytes_max: PILLAR_BYTES_MAX };

/// The remedy for a module that only stock Salt has.
const USE_BRIDGE: &str =
    "to run it with stock Salt, set `salt_bridge: true` in the file `master` of --config-dir";

/// The external sources of one host's pillar.
pub(super) struct ExternalSources<'a> {
    sources: &'a PillarSources,
    id: MinionId,
    grains: data::Value,
    /// The options that Salt's modules see.
    options: data::Value,
    /// The receiver of the calls and log messages of Salt's modules.
    host: &'a dyn Host,
    bridge: RefCell<Bridge>,
    /// The runtime that drives the pipes of commands.
    runtime: Runtime,
}

impl<'a> ExternalSources<'a> {
    /// Prepares to read `sources` for `minion`, whose id is `id`. Fails if no runtime can start.
    pub(super) fn new(
        sources: &'a PillarSources,
        id: MinionId,
        minion: &Minion,
        host: &'a dyn Host,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let configured = from_json(&sources.salt_options.clone().into(), false);
        let settings = Settings {
            python: sources.python.clone(),
            timeout_seconds: LIMITS.timeout.as_secs(),
            ..Settings::default()
        };
        Ok(Self {
            sources,
            id,
            grains: minion.grains.clone(),
            options: map_of(pairs(&configured).into_iter().chain(pairs(&minion.options))),
            host,
            bridge: RefCell::new(Bridge::new(settings, clock)),
            runtime: Builder::new_current_thread().enable_all().build().map_err(Error::other)?,
        })
    }

    /// Merges the data of each `ext_pillar` source over the pillar of `minion`, and adds the values
    /// to mask to `secrets`. Fails if a source fails.
    pub(super) fn add_to(&self, minion: &mut Minion, secrets: &Secrets) -> Result<(), Error> {
        for entry in &self.sources.external {
            let source = ExtPillar::try_from(entry.clone()).map_err(Error::other)?;
            let location = format!("ext_pillar ({})", source.name);
            let part = ext_pillar::read(self, &source, &minion.pillar)
                .map_err(|error| Error::other(format!("{location}: {error}")))?;
            if part.is_none() {
                continue;
            }

            if source.is_secret {
                let texts = ext_pillar::texts_to_hide(&part, &minion.pillar, self.id.as_str());
                secrets.hide(texts.map_err(|error| Error::other(format!("{location} {error}")))?);
            }
            add_to_pillar(minion, part)?;
        }
        Ok(())
    }

    /// Returns the SLS names that `master_tops` assigns to a host with `pillar`, by environment.
    /// Without the bridge, there are none. Fails if a module fails.
    pub(super) fn tops(
        &self,
        pillar: &data::Value,
    ) -> Result<BTreeMap<String, Vec<String>>, Error> {
        if !self.sources.bridge {
            return Ok(BTreeMap::new());
        }
        saltern_bridge::tops(&self.sources.tops, |request| self.ask_salt(pillar, request))
            .map_err(|error| Error::other(format!("master_tops {error}")))
    }

    /// Returns the reason why `master_tops` cannot run, or `None` if it can or is empty.
    pub(super) fn tops_refusal(&self) -> Option<String> {
        let name = self.sources.tops.keys().next().filter(|_| !self.sources.bridge)?;
        Some(format!("the module {name} of master_tops is not built in; {USE_BRIDGE}"))
    }

    fn ask_salt(&self, pillar: &data::Value, request: &Request<'_>) -> Result<Value, BridgeError> {
        let minion = Minion {
            grains: self.grains.clone(),
            pillar: data::without_marks(pillar),
            options: self.options.clone(),
        };
        self.bridge.borrow_mut().request(&minion, request, &HostPeer(self.host))
    }
}

impl SourceHost for ExternalSources<'_> {
    fn id(&self) -> &str {
        self.id.as_str()
    }

    fn grains(&self) -> data::Value {
        self.grains.clone()
    }

    fn shell(&self, line: &str) -> Result<Vec<u8>, SourceError> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]);
        self.runtime.block_on(program::stdout(&mut command, &[], LIMITS)).map_err(SourceError::of)
    }

    fn get(&self, options: &[(&str, String)]) -> Result<(u16, Vec<u8>), SourceError> {
        let sent = saltern_http::send(options, LIMITS.timeout, LIMITS.output_bytes_max);
        let response = self.runtime.block_on(sent).map_err(SourceError::of)?;
        Ok((response.status, response.body))
    }

    fn vault(&self) -> Result<(Vault, String), SourceError> {
        let (Some(vault), Some(token)) = (&self.sources.vault, &self.sources.vault_token) else {
            return Err(SourceError::of(
                "Vault is not configured; add the key `vault` to the file `master` of --config-dir",
            ));
        };
        Ok((serde_json::from_value(vault.clone().into()).map_err(SourceError::of)?, token.clone()))
    }

    fn module(
        &self,
        name: &str,
        arguments: &Value,
        pillar: &data::Value,
    ) -> Result<Value, SourceError> {
        if !self.sources.bridge {
            return Err(SourceError(format!("this module is not built in; {USE_BRIDGE}")));
        }
        self.ask_salt(pillar, &Request::ExtPillar { name, arguments }).map_err(SourceError::of)
    }
}
