//! The identity of a user who signs in: the name and the groups that a provider has confirmed. An
//! identity allows nothing by itself. The access rules give it a grant.

use super::NameKind;
use super::{AccessError, excerpt};
use saltern_wire::id::TokenId;
use saltern_wire::limits::USER_NAME_BYTES_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// A service that confirms who a user is.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "IdentityProvider")]
pub enum Provider {
    /// An LDAP directory.
    Ldap,
    /// PAM on the master's host.
    Pam,
    /// An OpenID Connect provider.
    Oidc,
    /// The master's operating system, for callers on the Unix socket.
    Local,
}

impl Provider {
    /// Returns the lower-case name of the provider.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ldap => "ldap",
            Self::Pam => "pam",
            Self::Oidc => "oidc",
            Self::Local => "local",
        }
    }
}

impl fmt::Display for Provider {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.as_str())
    }
}

impl FromStr for Provider {
    type Err = AccessError;

    fn from_str(text: &str) -> Result<Self, AccessError> {
        let known = [Self::Ldap, Self::Pam, Self::Oidc, Self::Local]
            .into_iter()
            .find(|provider| provider.as_str() == text);
        known.ok_or_else(|| AccessError::Provider(excerpt(text)))
    }
}

/// A user, as confirmed by a provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UserIdentity")]
pub struct Identity {
    /// The provider that has confirmed the user.
    pub provider: Provider,
    /// The user's name at the provider.
    pub user: String,
    /// The names of the user's groups at the provider.
    pub groups: BTreeSet<String>,
}

impl Identity {
    /// Returns the user's name in jobs and in the audit log, such as `ldap:operator1`. No ordinary
    /// token has such a name, because the names of those cannot contain a colon.
    pub fn name(&self) -> String {
        format!("{}:{}", self.provider, self.user)
    }

    /// Returns the name under which Salt knows the caller `name`, such as `alice` for `pam:alice`.
    /// Any name that does not begin with a provider stays as it is.
    pub fn without_provider(name: &str) -> &str {
        match name.split_once(':') {
            Some((provider, user)) if provider.parse::<Provider>().is_ok() => user,
            _ => name,
        }
    }

    /// Returns the id of the token that stands for this user. See [`user_token_id`].
    pub fn token_id(&self) -> TokenId {
        user_token_id(self.provider, &self.user)
    }

    /// Validates the user's name. A group with an invalid name is no error, because it cannot match
    /// a rule.
    ///
    /// Fails if the name is empty or too long, contains control characters, or begins or ends with
    /// a space.
    pub fn check(&self) -> Result<(), AccessError> {
        if is_valid_name(&self.user, USER_NAME_BYTES_MAX) {
            Ok(())
        } else {
            Err(AccessError::IdentityName(NameKind::User, excerpt(&self.user), USER_NAME_BYTES_MAX))
        }
    }
}

/// Returns the id of the token that stands for `user` of `provider`.
///
/// The id is a hash of both names. It is the same at each sign-in, so that users remain the owners
/// of the work that they started earlier.
pub fn user_token_id(provider: Provider, user: &str) -> TokenId {
    let hash = blake3::derive_key("saltern user token id", format!("{provider}:{user}").as_bytes());
    let mut id = [0; 8];
    id.copy_from_slice(&hash[..8]);
    TokenId(id)
}

/// Returns whether `name` has 1 to `bytes_max` bytes, and can be shown safely on one line.
pub(super) fn is_valid_name(name: &str, bytes_max: usize) -> bool {
    // The two ranges hold Unicode's line separators and its controls of the writing direction.
    let is_control = |character: char| {
        character.is_control()
            || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    (1..=bytes_max).contains(&name.len()) && name.trim() == name && !name.contains(is_control)
}
