//! Reads `ext_pillar`, `master_tops` and Vault for another host, where `salt-ssh` runs.
//!
//! The sources come from the operator's configuration, so they need no `pillar_host_access`. They
//! have the limits that they have on a master.

use crate::assess::add_to_pillar;
use parking_lot::Mutex;
use saltern_bridge::{
    Bridge, BridgeError, HostFunctions, HostPeer, MasterModules, Provider, Request, Settings,
    has_extensions, needs_daemons,
};
use saltern_sls::data::{self, from_json, map_of, pairs};
use saltern_sls::ext_pillar::{self, Content, SourceError, SourceHost, VaultClient, VaultResult};
use saltern_sls::secrets::Secrets;
use saltern_sls::{Error, Host, Minion};
use saltern_system::program::{self, Limits};
use saltern_wire::ext_pillar::{ExtPillar, PillarSources, Vault};
use saltern_wire::io::Clock;
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::pillar::{LABELS_GRAIN, labels_in};
use saltern_wire::vault::{VaultQuery, VaultReader};
use saltern_wire::{Map, MinionId, Value};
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

/// The Python process for one host's pillar. It starts at the first request.
pub(super) struct ServedPython {
    bridge: Mutex<Bridge>,
    has_salt: bool,
    modules: MasterModules,
    /// The options that only Python sees.
    options: Map,
}

/// The external sources of one host's pillar.
pub(super) struct ExternalSources<'a> {
    sources: &'a PillarSources,
    id: MinionId,
    grains: data::Value,
    /// The options that templates see.
    options: data::Value,
    /// The host that runs the built-in functions which Python modules call, and writes their log.
    host: Arc<dyn Host>,
    /// The host for the templates of a `file_tree`, which restricts them like pillar templates.
    template_host: Arc<dyn Host>,
    python: &'a ServedPython,
    /// The runtime that drives the pipes of commands.
    runtime: Runtime,
}

impl ServedPython {
    pub(super) fn new(sources: &PillarSources, clock: Arc<dyn Clock>) -> Self {
        let settings = Settings {
            python: sources.python.clone(),
            timeout_seconds: LIMITS.timeout.as_secs(),
            ..Settings::default()
        };
        let files = sources.custom_modules.iter();
        Self {
            bridge: Mutex::new(Bridge::new(Provider::select(sources.bridge), settings, clock)),
            has_salt: sources.bridge,
            modules: MasterModules::new(
                files.map(|(path, file)| (path.clone(), file.to_vec())).collect(),
            ),
            options: sources.salt_options.clone(),
        }
    }

    /// Returns whether Python may have the execution function `function`.
    pub(super) fn may_call(&self, function: &str) -> bool {
        !needs_daemons(function)
            && (self.has_salt || self.modules.may_provide(function, &self.options))
    }

    /// Returns whether Python may be able to render the SLS file `source`.
    pub(super) fn may_render(&self, source: &str) -> bool {
        self.has_salt || MasterModules::can_render(source)
    }

    /// Runs `request` for `minion`. `host` runs the built-in functions that Python calls.
    pub(super) fn request(
        &self,
        host: Arc<dyn Host>,
        minion: &Minion,
        request: &Request<'_>,
    ) -> Result<Value, BridgeError> {
        let configured = from_json(&self.options.clone().into(), false);
        let minion = Minion {
            grains: minion.grains.clone(),
            pillar: data::without_marks(&minion.pillar),
            options: map_of(pairs(&configured).into_iter().chain(pairs(&minion.options))),
        };
        let functions = HostFunctions::new(host, minion.clone());
        self.bridge.lock().request(
            &minion,
            request,
            &HostPeer { functions, modules: &self.modules },
        )
    }

    /// Returns whether Python may have modules of this `kind`, such as `tops`.
    fn may_have(&self, kind: &str) -> bool {
        self.has_salt || has_extensions(&self.options, kind)
    }
}

impl<'a> ExternalSources<'a> {
    /// Prepares to read `sources` for `minion`, whose id is `id`. Fails if no runtime can start.
    pub(super) fn new(
        sources: &'a PillarSources,
        id: MinionId,
        minion: &Minion,
        host: Arc<dyn Host>,
        template_host: Arc<dyn Host>,
        python: &'a ServedPython,
    ) -> Result<Self, Error> {
        Ok(Self {
            sources,
            id,
            grains: minion.grains.clone(),
            options: minion.options.clone(),
            host,
            template_host,
            python,
            runtime: Builder::new_current_thread().enable_all().build().map_err(Error::other)?,
        })
    }

    /// Merges the data of each `ext_pillar` source over the pillar of `minion`, and adds the values
    /// to mask to `secrets`. Fails if a source fails.
    pub(super) fn add_to(&self, minion: &mut Minion, secrets: &Secrets) -> Result<(), Error> {
        for entry in &self.sources.external {
            let source = ExtPillar::try_from(entry.clone()).map_err(Error::other)?;
            let location = format!("ext_pillar ({})", source.name);
            let content = ext_pillar::read(self, &source, &minion.pillar)
                .map_err(|error| Error::other(format!("{location}: {error}")))?;
            let part = match content {
                Content::Data(data) => data,
                Content::Templates(files) => {
                    files.render(&files.renderer(Arc::clone(&self.template_host), minion))?
                }
            };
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
    /// There are none if no module can run. Fails if a module fails.
    pub(super) fn tops(
        &self,
        pillar: &data::Value,
    ) -> Result<BTreeMap<String, Vec<String>>, Error> {
        if !self.python.may_have("tops") {
            return Ok(BTreeMap::new());
        }
        saltern_bridge::tops(&self.sources.tops, |request| self.ask_salt(pillar, request))
            .map_err(|error| Error::other(format!("master_tops {error}")))
    }

    /// Returns the reason why `master_tops` cannot run, or `None` if it can or is empty.
    pub(super) fn tops_refusal(&self) -> Option<String> {
        let name = self.sources.tops.keys().next().filter(|_| !self.python.may_have("tops"))?;
        Some(format!("the module {name} of master_tops is not built in; {USE_BRIDGE}"))
    }

    fn ask_salt(&self, pillar: &data::Value, request: &Request<'_>) -> Result<Value, BridgeError> {
        let minion = Minion {
            grains: self.grains.clone(),
            pillar: pillar.clone(),
            options: self.options.clone(),
        };
        self.python.request(Arc::clone(&self.host), &minion, request)
    }
}

impl SourceHost for ExternalSources<'_> {
    fn id(&self) -> &str {
        self.id.as_str()
    }

    fn grains(&self) -> data::Value {
        self.grains.clone()
    }

    fn nodegroups(&self) -> data::Value {
        self.options.get_attr("nodegroups").unwrap_or_default()
    }

    fn shell(&self, line: &str) -> Result<Vec<u8>, SourceError> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]);
        self.runtime.block_on(program::stdout(&mut command, &[], LIMITS)).map_err(SourceError::of)
    }

    fn get(&self, options: &[(&str, String)]) -> Result<(u16, Vec<u8>), SourceError> {
        send_request(options)
    }

    fn vault(&self) -> Result<(Vault, String), SourceError> {
        vault_of(self.sources)
    }

    fn module(
        &self,
        name: &str,
        arguments: &Value,
        pillar: &data::Value,
    ) -> Result<Value, SourceError> {
        if !self.python.may_have("pillar") {
            return Err(SourceError(format!("this module is not built in; {USE_BRIDGE}")));
        }
        self.ask_salt(pillar, &Request::ExtPillar { name, arguments }).map_err(SourceError::of)
    }
}

/// Answers `query` for the host `id`, under the rules in `sources`. The labels among its `grains`
/// must come from the roster. `is_pillar` is whether a pillar template asks, and not the host.
///
/// Fails if Vault is not configured, if the host may not read the path, or if Vault fails.
pub fn read_vault_for_host(
    sources: &PillarSources,
    id: &MinionId,
    grains: &Map,
    is_pillar: bool,
    query: &VaultQuery,
) -> VaultResult {
    let labels = grains.get(LABELS_GRAIN).map(labels_in).unwrap_or_default();
    let (vault, credential) = vault_of(sources)?;
    let client = VaultClient { send: &send_request, vault: &vault, credential: &credential };
    client.read_for(VaultReader { id, labels: &labels, is_pillar }, query)
}

/// Sends a request with these `options` of `curl`, and returns the status and the body. Fails if no
/// response arrives.
pub(super) fn send_request(options: &[(&str, String)]) -> Result<(u16, Vec<u8>), SourceError> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(SourceError::of)?;
    let sent = saltern_http::send(options, LIMITS.timeout, LIMITS.output_bytes_max);
    let response = runtime.block_on(sent).map_err(SourceError::of)?;
    Ok((response.status, response.body))
}

/// Returns the Vault server of `sources` and its credential. Fails if either is not configured.
fn vault_of(sources: &PillarSources) -> Result<(Vault, String), SourceError> {
    let (Some(vault), Some(token)) = (&sources.vault, &sources.vault_token) else {
        return Err(SourceError::of(
            "Vault is not configured; add the key `vault`, with an address and a credential, to \
             the file `master` of --config-dir",
        ));
    };
    Ok((serde_json::from_value(vault.clone().into()).map_err(SourceError::of)?, token.clone()))
}
