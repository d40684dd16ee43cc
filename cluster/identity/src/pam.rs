//! Checks a password with the PAM stack of the master's host.
//!
//! PAM modules need privileges that the master does not have, such as reading `/etc/shadow`. The
//! master therefore asks saslauthd, which runs the `auth` and `account` stacks of a service.
//!
//! A request has four fields: the user, the password, the service and a realm. The response has
//! one, which begins with `OK` or `NO`. Each field follows its length, a big-endian `u16`.

use crate::{LoginError, accounts, check_credentials};
use saltern_config::auth::PamConfig;
use saltern_model::access::Identity;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// The time that saslauthd gets. PAM itself pauses for a few seconds after a wrong password.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// The directories in which PAM looks for the file of a service.
const SERVICE_DIRS: [&str; 2] = ["/etc/pam.d", "/usr/lib/pam.d"];

/// A PAM service of the master's host.
pub struct Pam {
    config: PamConfig,
}

impl Pam {
    /// Creates the provider, without contacting saslauthd.
    pub fn new(config: PamConfig) -> Self {
        Self { config }
    }

    /// Checks the password of `user`, and returns the user's name and groups on this host.
    ///
    /// Fails if the password is wrong, if the account is locked or has expired, or if saslauthd
    /// does not respond.
    pub async fn authenticate(&self, user: &str, password: &str) -> Result<Identity, LoginError> {
        check_credentials(user, password)?;

        let describe = |cause: String| {
            format!(
                "cannot use saslauthd at {}: {cause}; check `systemctl status saltern-pam`",
                self.config.socket.display()
            )
        };
        let unavailable = |cause| LoginError::Unavailable(describe(cause));
        let undecided = |cause| LoginError::Undecided(describe(cause));

        let response = tokio::time::timeout(RESPONSE_TIMEOUT, self.request(user, password))
            .await
            .map_err(|_| undecided(format!("no response within {RESPONSE_TIMEOUT:?}")))?
            .map_err(|error| unavailable(error.to_string()))?;

        match response.split(' ').next() {
            Some("OK") => accounts::pam_identity(user).await,
            Some("NO") => Err(LoginError::Refused(
                "PAM has refused the user; `journalctl -u saltern-pam` has the reason".into(),
            )),
            _ => Err(unavailable(format!("unexpected response {response:?}"))),
        }
    }

    /// Sends one request to saslauthd, and returns the response.
    async fn request(&self, user: &str, password: &str) -> io::Result<String> {
        let mut stream = UnixStream::connect(&self.config.socket).await?;
        for field in [user, password, &self.config.service, ""] {
            stream.write_u16(field.len().try_into().map_err(io::Error::other)?).await?;
            stream.write_all(field.as_bytes()).await?;
        }

        let length = stream.read_u16().await?;
        let mut response = vec![0; length.into()];
        stream.read_exact(&mut response).await?;
        Ok(String::from_utf8_lossy(&response).into_owned())
    }
}

/// Returns a message if the service has no file. PAM would silently use the service `other` then.
pub(crate) fn problem(config: &PamConfig) -> Option<String> {
    let service = &config.service;
    if SERVICE_DIRS.iter().any(|dir| Path::new(dir).join(service).exists()) {
        return None;
    }
    Some(format!("/etc/pam.d/{service} does not exist; see reference/identity-providers.md"))
}
