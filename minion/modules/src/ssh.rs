//! The `ssh.*` functions that read the key pairs of the host and its users, and the fingerprints of
//! keys.
//!
//! The functions for `authorized_keys` and `known_hosts` are beside their states, in
//! [`crate::ssh_auth`] and [`crate::ssh_known_hosts`].

use crate::file::absolute_path_arg;
use crate::source::Algorithm;
use crate::{Args, ArgumentError, Function, FunctionError, FunctionResult, Host, python};
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_wire::Map;
use serde_json::json;
use std::path::Path;

/// The names of a user's private key files.
const USER_KEY_FILES: [&str; 4] = ["id_rsa", "id_dsa", "id_ecdsa", "id_ed25519"];

pub(crate) const FUNCTIONS: &[Function] =
    &[Function::reads("ssh.host_keys", host_keys), Function::reads("ssh.user_keys", user_keys)];

/// Returns the hash function that the argument `fingerprint_hash_type` names, which defaults to
/// SHA-256.
///
/// Fails if the hash is not supported.
pub(crate) fn fingerprint_algorithm(args: &Args) -> Result<Algorithm, ArgumentError> {
    let name = args.non_empty_text("fingerprint_hash_type")?.unwrap_or("sha256".into());
    Algorithm::named(&name).ok_or_else(|| {
        ArgumentError(format!("unsupported fingerprint_hash_type {name:?}; use sha256 or md5"))
    })
}

/// Returns the fingerprint of a public key in Salt's format, which is pairs of hexadecimal digits
/// with colons between them. Returns `None` if `key` is not Base64.
pub(crate) fn fingerprint(key: &str, algorithm: Algorithm) -> Option<String> {
    let bytes = BASE64_STANDARD.decode(key).ok()?;
    let digits = (algorithm.digest)(&mut bytes.as_slice()).ok()?;
    let pairs: Vec<_> = digits.as_bytes().chunks(2).map(String::from_utf8_lossy).collect();
    Some(pairs.join(":"))
}

/// Returns the users in the argument `user`, or all users if it is not set.
///
/// Fails if the users cannot be listed.
pub(crate) fn users(host: &Host, args: &Args) -> Result<Vec<String>, FunctionError> {
    if args.non_empty("user").is_some() {
        return Ok(args.texts("user")?);
    }
    crate::account::user_names(host)
}

/// Implements `ssh.host_keys`. The file `ssh_host_rsa_key.pub` is returned under the key `rsa.pub`.
fn host_keys(host: &Host, args: &Args) -> FunctionResult {
    let dir = absolute_path_arg(host, &args.clone().with_default("keydir", "/etc/ssh"), "keydir")?;

    let mut keys = Map::new();
    for path in host.children(dir)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let parts = name.strip_prefix("ssh_host_").and_then(|rest| rest.rsplit_once("_key"));
        let Some((kind, suffix)) = parts else { continue };

        let is_requested = match suffix {
            "" => args.flag("private", true)?,
            "-cert.pub" => args.flag("certs", true)?,
            other => other == ".pub",
        };
        if is_requested {
            // As in Salt, a file that the minion may not read is listed as empty.
            host.check_parents(&path)?;
            let text = host.read_text(&path).ok().flatten().unwrap_or_default();
            keys.insert(format!("{kind}{suffix}"), text.trim().into());
        }
    }
    Ok(json!(keys).into())
}

/// Implements `ssh.user_keys`, which leaves out the users that have no keys.
fn user_keys(host: &Host, args: &Args) -> FunctionResult {
    let mut files = Vec::new();
    for (parameter, suffix) in [("pubfile", ".pub"), ("prvfile", "")] {
        match args.non_empty(parameter) {
            Some(file) => files.push(python::text(file)),
            None if args.get(parameter) == Some(&json!(false)) => {}
            None => files.extend(USER_KEY_FILES.map(|name| format!("{name}{suffix}"))),
        }
    }

    let mut keys = json!({});
    for user in users(host, args)? {
        let Some(home) = host.home(&user) else { continue };
        for file in &files {
            let path = Path::new(&home).join(".ssh").join(file);
            let Some(text) = host.read_text(path)? else { continue };
            let name = if file.starts_with('/') { file.rsplit('/').next() } else { None };
            keys[&user][name.unwrap_or(file)] = text.trim().into();
        }
    }
    Ok(keys.into())
}
