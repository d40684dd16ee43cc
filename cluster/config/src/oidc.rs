//! The OpenID Connect provider through which people sign in.
//!
//! The client secret is a file, so that it appears neither in the configuration nor in its errors.

use saltern_model::http_request::is_http_url_without_login;
use serde::Deserialize;
use std::path::PathBuf;

/// The value of the key `auth_oidc`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcConfig {
    /// The provider's URL, exactly as its ID tokens give it in the claim `iss`.
    pub issuer: String,
    /// The name under which the cluster is registered with the provider.
    pub client_id: String,
    /// The file with the client secret, or `None` for a public client.
    pub client_secret_file: Option<PathBuf>,
    /// The PEM file of the trusted authorities, or `None` for those of the system.
    pub ca_file: Option<PathBuf>,
    /// The scopes to request. They include `openid`.
    #[serde(default = "default_scopes")]
    pub scopes: Vec<String>,
    /// The claim that names the user.
    #[serde(default = "default_user_claim")]
    pub user_claim: String,
    /// The claim that lists the user's groups. If it begins with `/`, it is a JSON pointer.
    #[serde(default = "default_groups_claim")]
    pub groups_claim: String,
}

impl OidcConfig {
    /// Returns the first problem with the options and its remedy, or `None` if they are valid.
    pub(crate) fn problem(&self) -> Option<String> {
        let is_https = self.issuer.starts_with("https://");
        if !is_https || !is_http_url_without_login(&self.issuer) || self.issuer.contains('?') {
            return Some(
                "`issuer` must be an https:// URL without a login or a query; copy it from the \
                 provider's discovery document"
                    .into(),
            );
        }

        let names = [
            ("client_id", &self.client_id),
            ("user_claim", &self.user_claim),
            ("groups_claim", &self.groups_claim),
        ];
        if let Some((option, _)) = names.iter().find(|(_, name)| name.is_empty()) {
            return Some(format!("`{option}` is empty; give it a value"));
        }
        if !self.scopes.iter().any(|scope| scope == "openid") {
            return Some("`scopes` lacks `openid`; add it to the list".into());
        }

        let mut files = self.client_secret_file.iter().chain(&self.ca_file);
        let relative = files.find(|file| file.is_relative())?;
        Some(format!("the path {} is relative; begin it with /", relative.display()))
    }
}

/// Returns the standard scopes. `groups` is not one of them, and some providers refuse it.
fn default_scopes() -> Vec<String> {
    ["openid", "profile", "email"].map(String::from).into()
}

/// Returns the only claim that every provider must keep unique and out of the user's control.
fn default_user_claim() -> String {
    "sub".into()
}

fn default_groups_claim() -> String {
    "groups".into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn options_that_are_unsafe_or_cannot_work_are_refused() {
        let valid = json!({"issuer": "https://sso.example.org/staff", "client_id": "saltern"});
        let parse = |options| serde_json::from_value::<OidcConfig>(options).expect("options");
        assert_eq!(parse(valid.clone()).problem(), None);

        for (option, value, expected) in [
            ("issuer", json!("http://sso.example.org"), "`issuer` must be an https:// URL"),
            ("issuer", json!("https://a:b@sso.example.org"), "without a login or a query"),
            ("user_claim", json!(""), "`user_claim` is empty; give it a value"),
            ("scopes", json!(["groups"]), "`scopes` lacks `openid`; add it to the list"),
            ("client_secret_file", json!("secret"), "the path secret is relative"),
        ] {
            let mut options = valid.clone();
            options[option] = value;

            let problem = parse(options).problem().expect(option);

            assert!(problem.contains(expected), "{problem}");
        }
    }
}
