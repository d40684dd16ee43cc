//! Decrypts PGP messages with `gpg` on an operator's machine. Unlike a master, it sets no time
//! limit, because the agent may ask the operator for a passphrase.

use std::io::{self, Seek, Write};
use std::path::Path;
use std::process::{Command, Output};

/// The error for a message that `gpg` has not decrypted. It quotes no plaintext.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot decrypt a value: {cause}; check gpg_keydir")]
pub struct GpgError {
    cause: String,
}

/// Decrypts the ASCII-armoured `message` with the keys in `keydir`, or else with the user's own.
/// Blocks the thread.
///
/// Fails if `gpg` cannot run or has no key for the message.
pub fn decrypt(keydir: Option<&Path>, message: &str) -> Result<Vec<u8>, GpgError> {
    let cause = match run(keydir, message) {
        Ok(output) if output.status.success() => return Ok(output.stdout),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; "),
        Err(error) => format!("cannot run gpg: {error}"),
    };
    Err(GpgError { cause })
}

/// Runs `gpg` on `message`. The input is a file, so that neither program waits for the other.
fn run(keydir: Option<&Path>, message: &str) -> io::Result<Output> {
    let mut input = tempfile::tempfile()?;
    input.write_all(message.as_bytes())?;
    input.rewind()?;

    let mut gpg = Command::new("gpg");
    gpg.args(["--batch", "--no-tty", "--quiet", "--decrypt"]).stdin(input);
    gpg.envs(keydir.map(|dir| ("GNUPGHOME", dir)));
    gpg.output()
}
