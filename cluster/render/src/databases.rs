//! Reads Vault and `sdb` profiles on a master: for a minion's request, and for the templates of its
//! pillar (ADR 145).
//!
//! The id comes from the session and the labels from the replicated state. A value is kept only for
//! one request or rendering, so no job gets an earlier value while Vault is down.

use crate::error::RenderError;
use crate::handle::Pillars;
use crate::master::PillarMaster;
use crate::pillar_host::RenderHost;
use saltern_bridge::Request;
use saltern_consensus::pki::secrets;
use saltern_sls::Error;
use saltern_sls::data::map_of;
use saltern_sls::databases::{self, Databases};
use saltern_sls::ext_pillar::{SourceError, VaultClient, VaultResult};
use saltern_sls::master_calls::NO_HOST_ACCESS;
use saltern_wire::function::Invocation;
use saltern_wire::vault::{Vault, VaultQuery, VaultReader};
use saltern_wire::{MinionId, Value};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time after which a minion is told to repeat its request. It is shorter than the time for
/// which the minion waits.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// The maximum number of paths that the templates of one pillar read. It bounds the memory of their
/// entries at 32 MiB.
const PATHS_MAX: usize = 256;

/// The reason why a preview does not know a pillar that needs Vault.
pub(crate) const NOT_IN_PREVIEWS: &str =
    "a pillar template reads Vault, which a preview never does";

/// The error for a reaction or an orchestration that reads Vault.
pub(crate) const NOT_IN_AUTOMATIONS: &str = "reactions and orchestrations cannot read Vault, \
                                             because their calls are stored and shown; read the \
                                             secret in a state or in the pillar of the minion";

impl PillarMaster {
    /// Returns the Vault server and its credential. Fails if either is not configured.
    pub(crate) fn vault(&self) -> Result<(Vault, String), SourceError> {
        let vault = self.config.vault.clone().ok_or_else(|| {
            SourceError::of(
                "Vault is not configured; add the key `vault` to the configuration of every master",
            )
        })?;
        let credential = secrets::read(self.tables(), &self.ring, &vault.token_secret)
            .map_err(SourceError::of)?;
        Ok((vault, credential.as_str().to_owned()))
    }

    /// Answers `query` for `reader` under the rules. This method blocks.
    fn read_vault(&self, reader: VaultReader<'_>, query: &VaultQuery) -> VaultResult {
        let (vault, credential) = self.vault()?;
        let send = |options: &[(&str, String)]| {
            let response = self.programs.get(options).map_err(SourceError::of);
            response.map(|response| (response.status, response.body))
        };
        VaultClient { send: &send, vault: &vault, credential: &credential }.read_for(reader, query)
    }
}

impl Pillars {
    /// Answers the `query` of `minion`, as JSON. A minion has one read or rendering at a time.
    ///
    /// Fails with a temporary error if too many reads are waiting, and otherwise with a message
    /// that the minion may see.
    pub(crate) async fn read_vault(
        &self,
        minion: &MinionId,
        query: VaultQuery,
    ) -> Result<String, RenderError> {
        let master = Arc::clone(&self.master);
        let id = minion.clone();
        let read = async {
            let minion_permit = self.minion_lock(minion).acquire_owned().await;
            let work = move || -> Result<String, RenderError> {
                let _minion_permit = minion_permit;
                let labels = master.tables().labels(&id)?;
                let reader = VaultReader { id: &id, labels: &labels, is_pillar: false };
                let entry = master.read_vault(reader, &query);
                let entry = entry.map_err(|error| RenderError::public_error(error.0))?;
                Ok(json!(entry).to_string())
            };
            self.master.on_thread(&self.vault_reads, work).await
        };

        let answered = tokio::time::timeout(ANSWER_TIMEOUT, read).await;
        let answered = answered.unwrap_or_else(|_| Err("Vault has not been read in time".into()));
        answered.map_err(RenderError::Later)?
    }
}

impl RenderHost {
    /// Runs a call of `vault.*` or `sdb.get`, and masks its result from now on.
    pub(crate) fn read_database(&self, call: &Invocation) -> Result<Value, String> {
        self.reads.lock().has_decrypted = true;
        let value = databases::call(self, call).map_err(|error| error.message)?;
        let texts = databases::secret_texts(call, &value);
        self.vault_reads.unsent.lock().extend(texts.clone());
        self.secrets.hide(texts);
        Ok(value)
    }
}

impl Databases for RenderHost {
    fn vault(&self, query: &VaultQuery) -> VaultResult {
        if let Some(reason) = self.vault_reads.refusal.get() {
            self.vault_reads.has_refused.store(true, Ordering::Relaxed);
            return Err(SourceError::of(reason));
        }

        let mut entries = self.vault_reads.entries.lock();
        if let Some(entry) = entries.get(query) {
            return Ok(entry.clone());
        }
        if entries.len() >= PATHS_MAX {
            return Err(SourceError(format!(
                "the templates of one pillar can read at most {PATHS_MAX} paths from Vault; put \
                 several keys into one secret"
            )));
        }

        let reader =
            VaultReader { id: &self.inputs.minion, labels: &self.inputs.labels, is_pillar: true };
        let entry = self.master.read_vault(reader, query)?;
        entries.insert(query.clone(), entry.clone());
        Ok(entry)
    }

    fn profile(&self, name: &str) -> Result<Value, Error> {
        Ok(self.master.config.bridge.options.get(name).cloned().unwrap_or_default())
    }

    fn variable(&self, name: &str) -> Result<Value, Error> {
        if !self.master.config.host_access {
            return Err(Error::other(NO_HOST_ACCESS));
        }
        Ok(std::env::var(name).ok().into())
    }

    fn other_driver(&self, driver: &str, call: &Invocation) -> Result<Value, Error> {
        let minion = self.minion(&map_of::<&str>([]));
        match self.call_salt_from_template(&minion, &Request::Call(call)) {
            Ok(reply) => Ok(reply["value"].clone()),
            Err(reason) => Err(Error::other(format!("the sdb driver '{driver}': {reason}"))),
        }
    }
}
