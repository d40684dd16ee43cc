//! The function `gpg.import_key`, which adds keys to a keyring of GnuPG.
//!
//! `gpg` runs as the owner of the keyring, because its configuration can name programs. It gets the
//! key through a pipe, so that user needs no access to the key's file.

use crate::host::{Permissions, cannot};
use crate::{
    Access, Args, ArgumentError, Function, FunctionError, FunctionResult, HostMut, Program,
};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use std::path::Path;

/// The keyring of Salt itself, with which a minion decrypts its pillar by default.
pub const SALT_KEYDIR: &str = "/etc/salt/gpgkeys";

pub(crate) const FUNCTIONS: &[Function] = &[Function::writes("gpg.import_key", import_key)];

fn import_key(host: &HostMut, args: &Args) -> FunctionResult {
    let key = match args.at_most_one(&["text", "filename"])? {
        None => return Err(ArgumentError("pass text or filename".into()).into()),
        Some("text") => args.required_text("text")?.into_bytes(),
        Some(_) => {
            let path = args.required_text("filename")?;
            host.read(&path)?.ok_or("the file does not exist").map_err(cannot("read", &path))?
        }
    };

    let import = gpg_command(host, args)?.arg("--import").stdin(STANDARD.encode(key));
    let output = host.run(&import)?;
    if !output.stdout.contains("[GNUPG:] IMPORT_RES ") {
        return Err(cannot("run", "gpg")(output.stderr));
    }

    // Each accepted key has a status line with a number, which is 0 or 16 if nothing was new.
    let accepted: Vec<(&str, &str)> = output
        .stdout
        .lines()
        .filter_map(|line| line.strip_prefix("[GNUPG:] IMPORT_OK ")?.split_once(' '))
        .collect();
    let succeeded = !accepted.is_empty() && output.retcode == 0;
    let message = if !succeeded {
        "Unable to import key."
    } else if accepted.iter().all(|(reason, _)| matches!(*reason, "0" | "16")) {
        "Key(s) already exist in keychain."
    } else {
        "Successfully imported key(s)."
    };

    let fingerprints: Vec<&str> = accepted.iter().map(|(_, fingerprint)| *fingerprint).collect();
    Ok(json!({"res": succeeded, "message": message, "fingerprints": fingerprints}).into())
}

/// Builds a `gpg` command for the keyring that `args` name, and creates its directory. The command
/// takes its input in Base64, because a [`Program`] takes only text.
fn gpg_command(host: &HostMut, args: &Args) -> Result<Program, FunctionError> {
    let mut user = args.non_empty_line("user")?;
    let mut home = args.non_empty_line("gnupghome")?;

    // This name stands for the keyring of Salt itself, and need not be an account.
    if user.as_deref() == Some("salt") {
        home.get_or_insert(SALT_KEYDIR.into());
        user = user.filter(|name| host.uid(name).is_some());
    }

    let mut permissions = Permissions::mode(0o700);
    if let Some(user) = &user {
        let unknown = || FunctionError::Failed(format!("User {user} does not exist"));
        permissions.uid = Some(host.uid(user).ok_or_else(unknown)?);
        permissions.gid = host.primary_gid(user);
    }

    let gpg = Program::new("sh")
        .args(["-c", r#"base64 -d | gpg "$@""#, "sh", "--batch", "--status-fd=1"])
        .runas(user);
    let Some(home) = home.as_deref().map(Path::new) else { return Ok(gpg) };

    host.create_dirs(home.parent().unwrap_or(home))?;
    host.create_dirs_with(home, permissions)?;
    Ok(gpg.path_arg("--homedir=", host.path(home), Access::Execute))
}
