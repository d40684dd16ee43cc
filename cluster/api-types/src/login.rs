//! The requests and responses for signing in and out.

use saltern_model::access::Grant;
use saltern_wire::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use zeroize::ZeroizeOnDrop;

/// A way of signing in with a user name and a password.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum PasswordProvider {
    /// An LDAP directory checks the password.
    Ldap,
    /// PAM on the master's host checks the password.
    Pam,
    /// The user name is the name of an API token, and the password is that token.
    Token,
}

impl PasswordProvider {
    /// All providers that take a password.
    pub const ALL: [Self; 3] = [Self::Ldap, Self::Pam, Self::Token];

    /// Returns the provider's name, as it is written in requests.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ldap => "ldap",
            Self::Pam => "pam",
            Self::Token => "token",
        }
    }
}

impl fmt::Display for PasswordProvider {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.as_str())
    }
}

impl FromStr for PasswordProvider {
    type Err = UnknownPasswordProvider;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|provider| provider.as_str() == text);
        found.ok_or_else(|| UnknownPasswordProvider(text.chars().take(80).collect()))
    }
}

/// The error for a name that is not that of a [`PasswordProvider`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot sign in with a password to the provider {0:?}; use ldap, pam or token")]
pub struct UnknownPasswordProvider(String);

/// A password in clear text.
#[derive(Clone, Serialize, Deserialize, JsonSchema, ZeroizeOnDrop)]
#[serde(transparent)]
pub struct Password(String);

impl Password {
    /// Returns the clear text, which must not be logged or stored.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for Password {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<&str> for Password {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Password(…)")
    }
}

/// The ways of signing in that a master offers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoginMethods {
    /// The providers that take a user name and a password. The last one is always `token`.
    pub password: Vec<PasswordProvider>,
    /// Whether users can sign in with OpenID Connect.
    pub oidc: bool,
}

/// A request to sign in with a user name and a password.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRequest {
    /// The provider that checks the password.
    pub provider: PasswordProvider,
    /// The user's name. For the provider `token`, it is the name of the API token.
    pub user: String,
    /// The user's password. For the provider `token`, it is the API token.
    pub password: Password,
}

/// The result of signing in.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewLogin {
    /// The login's secret, shown only this once. Every master accepts it like an API token.
    pub token: String,
    /// The name under which the user appears in the audit log, such as `ldap:operator1`.
    pub name: String,
    /// The user's name, as the provider spells it.
    pub user: String,
    /// The user's permissions at the time of signing in.
    pub grant: Grant,
    /// The cluster time at which the user signed in.
    pub created: LogicalTime,
    /// The cluster time at which the login expires.
    pub expires: LogicalTime,
}

impl fmt::Debug for NewLogin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "NewLogin({}, …)", self.name)
    }
}

/// The result of signing out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndedLogin {
    /// The name of the user or the API token that the login belonged to.
    pub name: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_does_not_contain_the_password() {
        let json = r#"{"provider": "pam", "user": "operator1", "password": "test-password"}"#;
        let request: LoginRequest = serde_json::from_str(json).expect("a request");
        assert_eq!(request.password.expose(), "test-password");
        assert!(!format!("{request:?}").contains("test-password"));
    }
}
