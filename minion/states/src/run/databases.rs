//! Runs `vault.read_secret`, `vault.list_secrets` and `sdb.get` on a minion (ADR 145).
//!
//! A master reads Vault for the minion. Only a minion that uses local files, or that asks for it,
//! reads with a credential from its own configuration.
//!
//! **Invariant.** A value is saved among the secrets to mask before its function returns.

use super::engine::{RunContext, failed};
use super::served_sources::send_request;
use saltern_modules::{self as modules, FunctionResult, Invocation};
use saltern_sls::Error;
use saltern_sls::data::to_json;
use saltern_sls::databases::{self, Databases};
use saltern_sls::ext_pillar::{SourceError, VaultClient, VaultResult};
use saltern_wire::pillar::PillarRequest;
use saltern_wire::vault::{Vault, VaultQuery, salt_option};
use saltern_wire::{Decoder, Value};
use std::time::Duration;

/// The time for which a call reuses a secret. Templates often read one secret for each of its keys,
/// but a call that lasts for long, such as a beacon's, must notice a change.
const REUSE_FOR: Duration = Duration::from_secs(60);

impl RunContext {
    /// Runs a call of `vault.*` or `sdb.get`, and masks its result from now on.
    pub(super) fn read_database(&self, call: &Invocation) -> FunctionResult {
        let result = databases::call(self, call);
        let texts = result.as_ref().map(|value| databases::secret_texts(call, value));
        let texts = texts.unwrap_or_default();

        self.answers.note_secrets(&texts);
        self.secrets.hide(texts);
        self.save_secrets()?;
        Ok(result.map_err(|error| failed(error.message))?.into())
    }

    /// Answers `query` through a master, or with the minion's own option `vault`.
    fn ask_vault(&self, query: &VaultQuery) -> VaultResult {
        let option = salt_option(&self.settings.options, &|name| std::env::var(name).ok());
        let is_own = match option["config_location"].as_str() {
            Some(location) => location == "local",
            None => self.remote.is_none() && !option.is_null(),
        };
        if is_own {
            let (vault, credential) = Vault::from_salt(&option).map_err(SourceError::of)?;
            let client =
                VaultClient { send: &send_request, vault: &vault, credential: &credential };
            return client.read_as_owner(query);
        }

        let masters = self.templates.masters.as_deref().filter(|_| !self.settings.is_masterless);
        let masters = masters.ok_or_else(|| {
            SourceError::of(
                "this call has no master that could read Vault; run it without --local, or set \
                 `vault` under `salt_options`",
            )
        })?;
        let request =
            PillarRequest { vault: Some(Box::new(query.clone())), ..PillarRequest::default() };
        let answer = super::pillar::fetch(masters, &request).map_err(SourceError)?;
        Decoder::RECORD.json(&answer.bytes).map_err(SourceError::of)
    }
}

impl Databases for RunContext {
    fn vault(&self, query: &VaultQuery) -> VaultResult {
        let now = self.templates.context.clock.monotonic();
        let entries = &self.template_data.vault_entries;
        entries.borrow_mut().retain(|_, (read_at, _)| now < *read_at + REUSE_FOR);
        if let Some((_, entry)) = entries.borrow().get(query) {
            return Ok(Some(entry.clone()));
        }

        // A missing secret is not remembered, because a state may create it.
        let entry = self.ask_vault(query)?;
        if let Some(entry) = &entry {
            entries.borrow_mut().insert(query.clone(), (now, entry.clone()));
        }
        Ok(entry)
    }

    fn profile(&self, name: &str) -> Result<Value, Error> {
        let option = self.option(name);
        if !option.is_null() {
            return Ok(option);
        }
        let renderer = self.renderer().map_err(Error::other)?;
        Ok(renderer.pillar().get_attr(name).as_ref().map(to_json).unwrap_or_default())
    }

    fn variable(&self, name: &str) -> Result<Value, Error> {
        // This function also sees the variables that earlier states have set.
        let call = Invocation {
            function: "environ.get".into(),
            arguments: vec![name.into(), false.into()],
            ..Invocation::default()
        };
        let host = self.host().ok_or_else(|| Error::other("the run has ended"))?;
        let value = modules::call(&host, &call).map_err(Error::other)?.value;
        Ok(value.as_str().into())
    }

    fn other_driver(&self, driver: &str, call: &Invocation) -> Result<Value, Error> {
        let result = self.call_salt(call).ok_or_else(|| {
            Error::other(format!(
                "the sdb driver '{driver}' is not built in; put it into the tree's `_sdb`, or \
                 install Salt and set `salt_bridge: true`"
            ))
        })?;
        Ok(result.map_err(Error::other)?.value)
    }
}
