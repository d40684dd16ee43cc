//! Chooses the public key that `--key-deploy` installs on each host. The login installs it.

use super::settings::{SaltSettings, expand_home};
use crate::cli::CliError;
use saltern_ssh::roster::Host;
use saltern_system::stdio::print_warning;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Sets the public key to deploy for each host that has a password, and warns about the other
/// hosts. As in Salt, a host that names no private key uses the one in `pki_dir`, which is
/// generated if it is missing, or `~/.ssh/id_rsa` with `ssh_use_home_key`.
///
/// Fails if a key cannot be read or generated.
pub(super) fn assign_keys(hosts: &mut [Host], settings: &SaltSettings) -> Result<(), CliError> {
    for host in hosts {
        if host.passwd.is_none() {
            print_warning(format_args!(
                "{}: no key is deployed, because the host has no password; pass --askpass",
                host.id
            ));
            continue;
        }

        let private = match &host.priv_key {
            Some(path) => expand_home(&path.to_string_lossy()),
            None => default_key(settings)?,
        };
        host.key_to_deploy = Some(public_key(&private)?);
        host.priv_key = Some(private);
    }
    Ok(())
}

/// Returns the private key for the hosts that name none.
fn default_key(settings: &SaltSettings) -> Result<PathBuf, CliError> {
    if settings.is_on("ssh_use_home_key")? {
        return Ok(expand_home("~/.ssh/id_rsa"));
    }

    let path = settings.generated_key_path()?;
    if !path.exists() {
        let directory = path.parent().unwrap_or(&path);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        created.map_err(|error| unusable(&path, &error.to_string()))?;
        run_keygen(&["-q", "-t", "rsa"], &path)?;
    }
    Ok(path)
}

/// Returns the line for `authorized_keys` that belongs to the key in the file `private`.
fn public_key(private: &Path) -> Result<String, CliError> {
    let text = match std::fs::read_to_string(private.with_added_extension("pub")) {
        Ok(text) => text,
        Err(_) => run_keygen(&["-y"], private)?,
    };

    let line = text.lines().next().unwrap_or_default();
    if line.split_whitespace().count() < 2 || line.starts_with('-') {
        return Err(unusable(private, "its file .pub holds no public key of OpenSSH"));
    }
    Ok(line.to_owned())
}

/// Runs `ssh-keygen` on the key in `path` with an empty passphrase, and returns its output.
fn run_keygen(flags: &[&str], path: &Path) -> Result<String, CliError> {
    let output = Command::new("ssh-keygen").args(flags).args(["-P", "", "-f"]).arg(path).output();
    let output = output.map_err(|error| unusable(path, &format!("ssh-keygen: {error}")))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(unusable(path, stderr.lines().last().unwrap_or("ssh-keygen failed")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn unusable(path: &Path, cause: &str) -> CliError {
    let cause = format!("cannot deploy this key: {cause}; name another with --priv");
    CliError::Input { path: path.into(), cause }
}
