//! The client for Vault's key-value store, from which the `ext_pillar` source `vault` reads.
//!
//! It supports versions 1 and 2 of the store. Its token is one of the cluster's secrets.

use crate::pillar_host::RenderHost;
use saltern_config::pillar::Vault;
use saltern_consensus::pki::secrets;
use saltern_http::Response;
use saltern_wire::Decoder;
use saltern_wire::Value as Json;

/// Returns the data at `path`, which begins with the mount point of a store. Returns null if the
/// store has nothing there.
///
/// Fails if no store is mounted at `path`, or if Vault cannot be reached or refuses the request.
pub(crate) fn read(host: &RenderHost, vault: &Vault, path: &str) -> Result<Json, String> {
    // Look up the store that contains the path. Version 2 of the key-value store needs `data/`
    // after the mount point, and nests its response in another `data`.
    let mount = get(host, vault, &format!("sys/internal/ui/mounts/{path}"))?;
    let prefix = mount["path"].as_str().ok_or_else(|| {
        format!("Vault at {} has no secrets engine mounted at {path}; check the path", vault.url)
    })?;
    match path.strip_prefix(prefix) {
        Some(rest) if mount["options"]["version"] == "2" => {
            let rest = rest.strip_prefix("data/").unwrap_or(rest);
            Ok(get(host, vault, &format!("{prefix}data/{rest}"))?["data"].clone())
        }
        _ => get(host, vault, path),
    }
}

/// Sends a GET request for `path` to Vault and returns the `data` field of the response. Returns
/// null if Vault has nothing at this path.
fn get(host: &RenderHost, vault: &Vault, path: &str) -> Result<Json, String> {
    let token = secrets::read(host.master.tables(), &host.master.ring, &vault.token_secret)
        .map_err(|error| error.to_string())?;
    let url = format!("{}/v1/{path}", vault.url.trim_end_matches('/'));
    let mut options = vec![("url", url), ("header", format!("X-Vault-Token: {}", *token))];
    options.extend(
        vault
            .namespace
            .iter()
            .map(|namespace| ("header", format!("X-Vault-Namespace: {namespace}"))),
    );

    options.extend(vault.verify.iter().map(|file| ("cacert", file.clone())));

    let received = host.wait_for(|programs| programs.get(&options));
    let Response { status, body } = received.map_err(|error| error.to_string())?;
    let response: Json = Decoder::RECORD.json(&body).unwrap_or_default();
    match status {
        200 | 404 if response.is_object() && response["errors"][0].is_null() => {
            Ok(response["data"].clone())
        }
        _ => Err(format!(
            "Vault responded to the request for {path} with HTTP status {status}: {}",
            response["errors"][0].as_str().unwrap_or("no error message").trim()
        )),
    }
}
