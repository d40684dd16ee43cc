//! The identity providers, which prove who a user is and which groups the user is in.
//!
//! ```text
//!   ldap       checks a password against a directory
//!   pam        checks a password with the PAM stack of the master's host
//!   oidc       verifies the ID token of an OpenID Connect provider
//!   accounts   looks up the users and groups of the master's host
//! ```
//!
//! A provider returns an [`Identity`](saltern_model::access::Identity) with the user's name as the
//! provider spells it, so that one account is always one user. It grants nothing: the access rules
//! do that. The API limits how often a client may try.
//!
//! Providers are contacted, and their files are read, only when a user signs in. A master therefore
//! starts and accepts tokens while a provider is down.

mod accounts;
mod ldap;
pub mod oidc;
mod pam;

pub use accounts::local_identity;
pub use ldap::Ldap;
pub use oidc::Oidc;
pub use pam::Pam;

use saltern_config::Config;
use saltern_wire::io::{Disk, Io};
use std::sync::Arc;

/// The maximum length of a user name and of a password. It is the limit of saslauthd.
const CREDENTIAL_BYTES_MAX: usize = 256;

/// The providers that a master is configured with.
#[derive(Default)]
pub struct Providers {
    /// The directory of `auth_ldap`.
    pub ldap: Option<Ldap>,
    /// The PAM service of `auth_pam`.
    pub pam: Option<Pam>,
    /// The OpenID Connect provider of `auth_oidc`.
    pub oidc: Option<Oidc>,
}

/// The reason why a provider has not confirmed an identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The credentials are wrong, or the account may not sign in. The reason is only for the
    /// master's log, because it shows whether the account exists.
    #[error("{0}")]
    Refused(String),

    /// The provider is down or misconfigured, so the credentials may well be right.
    #[error("{0}")]
    Unavailable(String),

    /// The provider has received the password, and then failed or timed out. This counts as a wrong
    /// password, because some providers delay only their refusals.
    #[error("{0}")]
    Undecided(String),
}

impl Providers {
    /// Creates the providers of `config`, without contacting them.
    pub fn new(config: &Config, io: &Io) -> Self {
        Self {
            ldap: config.auth_ldap.clone().map(|ldap| Ldap::new(ldap, Arc::clone(&io.disk))),
            pam: config.auth_pam.clone().map(Pam::new),
            oidc: config.auth_oidc.clone().map(|oidc| Oidc::new(oidc, io.clone())),
        }
    }
}

/// Returns a message for each file or filter of a provider that cannot be used. Contacts no
/// provider.
pub fn configuration_problems(config: &Config, disk: &dyn Disk) -> Vec<String> {
    let mut problems = Vec::new();
    for problem in config.auth_ldap.iter().flat_map(|ldap| ldap::problems(ldap, disk)) {
        problems.push(format!("in `auth_ldap`, {problem}"));
    }
    if let Some(problem) = config.auth_pam.as_ref().and_then(pam::problem) {
        problems.push(format!("in `auth_pam`, {problem}"));
    }
    for problem in config.auth_oidc.iter().flat_map(|oidc| oidc::problems(oidc, disk)) {
        problems.push(format!("in `auth_oidc`, {problem}"));
    }
    problems
}

/// Refuses a user name or a password that must not reach a provider.
///
/// An LDAP server may treat a bind with an empty password as a successful anonymous one (RFC 4513,
/// section 5.1.2). A provider that is written in C ignores everything after a null byte.
fn check_credentials(user: &str, password: &str) -> Result<(), LoginError> {
    for (name, text) in [("user name", user), ("password", password)] {
        if text.is_empty() || text.len() > CREDENTIAL_BYTES_MAX || text.contains('\0') {
            return Err(LoginError::Refused(format!(
                "the {name} is empty, is longer than {CREDENTIAL_BYTES_MAX} bytes, or has a null \
                 byte"
            )));
        }
    }

    // A line break would let the client forge entries in the provider's log.
    if user.contains(char::is_control) {
        return Err(LoginError::Refused("the user name has a control character".into()));
    }
    Ok(())
}
