//! Checks that `ssh` is new enough to be given a password or a passphrase.
//!
//! Before version 8.5, OpenSSH passes on the prompts of a server unmarked. A hostile host could
//! then imitate the prompt for the passphrase of a key, and would get the answer.

use super::error::{LoginError, quote};
use crate::roster::Host;
use std::process::Stdio;
use tokio::process::Command;

/// The oldest major and minor version of OpenSSH that marks the prompts of a server.
const VERSION_MIN: (u32, u32) = (8, 5);

/// Checks the version of `ssh`, if the login to `host` has a password or a passphrase.
///
/// Fails if `ssh` cannot be started, is too old, or is not OpenSSH.
pub(super) async fn check(host: &Host) -> Result<(), LoginError> {
    if host.passwd.is_none() && host.priv_passwd.is_none() {
        return Ok(());
    }

    let output = Command::new("ssh").arg("-V").stdin(Stdio::null()).kill_on_drop(true).output();
    let output = output.await.map_err(|error| LoginError::Ssh(error.to_string()))?;
    let banner = String::from_utf8_lossy(&output.stderr);
    if parse(&banner).is_some_and(|version| version >= VERSION_MIN) {
        return Ok(());
    }
    Err(LoginError::OldClient(quote(&banner)))
}

/// Returns the major and minor version in the output of `ssh -V`, such as `OpenSSH_9.2p1 Debian-2`.
fn parse(banner: &str) -> Option<(u32, u32)> {
    let (_, version) = banner.split_once("OpenSSH_")?;
    let (major, rest) = version.split_once('.')?;
    let minor = rest.split(|character: char| !character.is_ascii_digit()).next()?;
    major.parse().ok().zip(minor.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_read_from_the_banner_of_openssh_only() {
        assert_eq!(parse("OpenSSH_8.4p1 Debian-5+deb11u3, OpenSSL 1.1.1w\n"), Some((8, 4)));
        assert_eq!(parse("OpenSSH_8.5, LibreSSL 3.3.2\n"), Some((8, 5)));
        assert_eq!(parse("OpenSSH_10.0p2 Debian-7, OpenSSL 3.5.1\n"), Some((10, 0)));
        assert_eq!(parse("Dropbear v2022.83\n"), None);
    }
}
