//! The client for Vault's key-value store, from which the `ext_pillar` source `vault` reads.
//!
//! It supports versions 1 and 2 of the store.

use super::{SourceError, SourceHost};
use saltern_wire::ext_pillar::Vault;
use saltern_wire::{Decoder, Value as Json};

/// A Vault server, with the means to send requests to it.
pub(super) struct Client<'a> {
    pub host: &'a dyn SourceHost,
    pub vault: Vault,
    pub token: String,
}

impl Client<'_> {
    /// Returns the data at `path`, which begins with the mount point of a store. Returns null if
    /// the store has nothing there.
    ///
    /// Fails if no store is mounted at `path`, or if Vault is unreachable or refuses the request.
    pub(super) fn read(&self, path: &str) -> Result<Json, SourceError> {
        // Look up the store that contains the path. Version 2 of the key-value store needs `data/`
        // after the mount point, and nests its response in another `data`.
        let mount = self.get(&format!("sys/internal/ui/mounts/{path}"))?;
        let prefix = mount["path"].as_str().ok_or_else(|| {
            let url = &self.vault.url;
            SourceError(format!(
                "Vault at {url} has no secrets engine mounted at {path}; check the path"
            ))
        })?;
        match path.strip_prefix(prefix) {
            Some(rest) if mount["options"]["version"] == "2" => {
                let rest = rest.strip_prefix("data/").unwrap_or(rest);
                Ok(self.get(&format!("{prefix}data/{rest}"))?["data"].clone())
            }
            _ => self.get(path),
        }
    }

    /// Sends a GET request for `path` and returns the `data` field of the response. Returns null if
    /// Vault has nothing at this path.
    fn get(&self, path: &str) -> Result<Json, SourceError> {
        let Self { host, vault, token } = self;
        let url = format!("{}/v1/{path}", vault.url.trim_end_matches('/'));
        let mut options = vec![("url", url), ("header", format!("X-Vault-Token: {token}"))];
        if let Some(namespace) = &vault.namespace {
            options.push(("header", format!("X-Vault-Namespace: {namespace}")));
        }
        options.extend(vault.verify.iter().map(|file| ("cacert", file.clone())));

        let (status, body) = host.get(&options)?;
        let response: Json = Decoder::RECORD.json(&body).unwrap_or_default();
        match status {
            200 | 404 if response.is_object() && response["errors"][0].is_null() => {
                Ok(response["data"].clone())
            }
            _ => Err(SourceError(format!(
                "Vault responded to the request for {path} with HTTP status {status}: {}",
                response["errors"][0].as_str().unwrap_or("no error message").trim()
            ))),
        }
    }
}
