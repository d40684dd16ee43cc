//! `salt-key --gen-keys`: writes an RSA key pair for a stock minion.
//!
//! A master generates the pair with `key.gen`, and stores nothing. A private key that already
//! exists is never replaced, because a minion may be using it.

use crate::cli::{CliError, Session};
use saltern_api_types::endpoints::{CallRunner, Endpoint};
use saltern_api_types::query::RunnerQuery;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_model::stock::StockKey;
use saltern_system::atomic_file::AtomicFile;
use saltern_system::stdio::print_warning;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{Map, Value};
use std::fmt::Display;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Returns Salt's message if it refuses a key of `bits` bits. The masters have a lower maximum.
pub(super) fn size_problem(bits: u32) -> Option<&'static str> {
    match bits {
        0..2048 => Some("The minimum value for keysize is 2048"),
        2048..=32_768 => None,
        _ => Some("The maximum value for keysize is 32768"),
    }
}

/// Writes `NAME.pem` and `NAME.pub` in `dir`, unless the first exists. Returns the fingerprint.
///
/// Fails if the masters refuse the size, or if a file cannot be written or read.
pub(super) async fn write(
    dir: &Path,
    name: &str,
    bits: u32,
    session: &mut Session,
) -> Result<String, CliError> {
    let private_path = dir.join(format!("{name}.pem"));
    let public_path = dir.join(format!("{name}.pub"));

    if private_path.symlink_metadata().is_ok() {
        print_warning(format_args!("{} exists, and is kept", private_path.display()));
    } else {
        let pair = call("key.gen", "keysize", bits.into(), session).await?;
        let (Some(private), Some(public)) = (pair["priv"].as_str(), pair["pub"].as_str()) else {
            return Err(file_error(&private_path, "the master has returned no key pair"));
        };

        // The private key comes last, so that a repeated command completes an interrupted one.
        fs::create_dir_all(dir).map_err(|error| file_error(dir, error))?;
        for (path, text, mode) in [(&public_path, public, 0o644), (&private_path, private, 0o400)] {
            write_file(path, text, mode).map_err(|error| file_error(path, error))?;
        }
    }

    let public =
        fs::read_to_string(&public_path).map_err(|error| file_error(&public_path, error))?;
    Ok(StockKey(public).salt_fingerprint())
}

/// Calls the `key` function `function`, which only reads, with the one argument `name`.
///
/// Fails if the masters refuse the call.
pub(super) async fn call(
    function: &str,
    name: &str,
    value: Value,
    session: &mut Session,
) -> Result<Value, CliError> {
    let keywords = Map::from_iter([(name.to_owned(), value)]);
    let call = RunnerCall { function: function.into(), keywords, ..RunnerCall::default() };
    let query = RunnerQuery::default();

    let response = session.client.send(CallRunner.query_and_body(&query, &call)).await?;
    let response: RunnerResponse = session.unwrap_response(response)?;
    Ok(response.value)
}

/// Writes `text` to a new file with `mode`, which then gets the name `path`.
fn write_file(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut file = AtomicFile::random_in(path.parent().unwrap_or(path))?;
    file.file().set_permissions(Permissions::from_mode(mode))?;
    file.write_all(text.as_bytes())?;
    file.commit(path)?;
    Ok(())
}

fn file_error(path: &Path, cause: impl Display) -> CliError {
    CliError::Input { path: path.into(), cause: cause.to_string() }
}
