//! The providers that check passwords: an LDAP directory, and the PAM stack of the master's host.
//!
//! Passwords are files, so that they appear neither in the configuration nor in its errors.

use saltern_wire::io::Address;
use serde::Deserialize;
use std::fmt;
use std::path::PathBuf;

/// The placeholder for the user's name in a filter or a DN.
pub const USER_PLACEHOLDER: &str = "{user}";

/// The placeholder for the DN of the user's entry in the group filter.
pub const DN_PLACEHOLDER: &str = "{dn}";

/// The highest value of `timeout_seconds`. A client would not wait for longer.
const TIMEOUT_SECONDS_MAX: u64 = 20;

/// The value of the key `auth_ldap`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LdapConfig {
    /// The replicas of the directory, in order of preference.
    pub urls: Vec<LdapUrl>,
    /// The PEM file of the trusted authorities, or `None` for those of the system.
    pub ca_file: Option<PathBuf>,
    /// Whether `ldap://` servers are used without StartTLS.
    pub insecure_clear_text: bool,
    /// The time that one server gets for a whole sign-in.
    pub timeout_seconds: u64,
    /// The service account that searches the directory.
    pub bind_dn: Option<String>,
    /// The file with the password of the service account.
    pub bind_password_file: Option<PathBuf>,
    /// The template of the name with which users bind to search the directory themselves.
    pub user_bind_dn: Option<String>,
    /// The subtree that holds the users.
    pub base_dn: String,
    /// The template of the filter that finds a user, or `None` to compare `user_attribute`.
    pub user_filter: Option<String>,
    /// The attribute that holds a user's name.
    pub user_attribute: String,
    /// The subtree that holds the groups, or `None` for `base_dn`.
    pub group_base_dn: Option<String>,
    /// The template of the filter that finds a user's groups.
    pub group_filter: String,
    /// The attribute that holds a group's name.
    pub group_attribute: String,
}

/// The location of an LDAP server: `ldaps://HOST[:PORT]` or `ldap://HOST[:PORT]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct LdapUrl {
    /// Whether the server expects TLS from the first byte.
    pub is_ldaps: bool,
    /// The server's host and port.
    pub address: Address,
}

/// The value of the key `auth_pam`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PamConfig {
    /// The PAM service, which is the name of a file in `/etc/pam.d`.
    pub service: String,
    /// The Unix socket of saslauthd.
    pub socket: PathBuf,
}

impl Default for LdapConfig {
    fn default() -> Self {
        Self {
            urls: Vec::new(),
            ca_file: None,
            insecure_clear_text: false,
            timeout_seconds: 5,
            bind_dn: None,
            bind_password_file: None,
            user_bind_dn: None,
            base_dn: String::new(),
            user_filter: None,
            user_attribute: "uid".into(),
            group_base_dn: None,
            group_filter: "(|(member={dn})(uniqueMember={dn})(memberUid={user}))".into(),
            group_attribute: "cn".into(),
        }
    }
}

impl LdapConfig {
    /// Returns the template of the filter that finds a user.
    pub fn user_filter(&self) -> String {
        let by_attribute = || format!("({}={USER_PLACEHOLDER})", self.user_attribute);
        self.user_filter.clone().unwrap_or_else(by_attribute)
    }

    /// Returns the first problem with the options and its remedy, or `None` if they are valid.
    pub(crate) fn problem(&self) -> Option<String> {
        // The connection.
        if self.urls.is_empty() {
            return Some(
                "`urls` is missing; list a server such as ldaps://ldap.example.org".into(),
            );
        }
        let expects_tls = self.ca_file.is_some() || self.urls.iter().any(|url| url.is_ldaps);
        if self.insecure_clear_text && expects_tls {
            return Some(
                "`insecure_clear_text` excludes `ca_file` and ldaps://; remove it to use TLS"
                    .into(),
            );
        }
        if !(1..=TIMEOUT_SECONDS_MAX).contains(&self.timeout_seconds) {
            return Some(format!(
                "`timeout_seconds` is {}; use 1 to {TIMEOUT_SECONDS_MAX}",
                self.timeout_seconds
            ));
        }
        let mut files = self.ca_file.iter().chain(&self.bind_password_file);
        if let Some(file) = files.find(|file| file.is_relative()) {
            return Some(format!("the path {} is relative; begin it with /", file.display()));
        }

        // The account that searches.
        if self.bind_dn.is_some() != self.bind_password_file.is_some() {
            return Some("`bind_dn` and `bind_password_file` belong together; set both".into());
        }
        if self.bind_dn.is_some() && self.user_bind_dn.is_some() {
            return Some("`bind_dn` and `user_bind_dn` exclude each other; remove one".into());
        }

        // The searches. A template without a placeholder would give all users the same result.
        if self.base_dn.is_empty() {
            return Some("`base_dn` is missing; name the subtree that holds the users".into());
        }
        let templates = [("user_bind_dn", &self.user_bind_dn), ("user_filter", &self.user_filter)];
        for (option, template) in templates {
            if let Some(template) = template
                && (!template.contains(USER_PLACEHOLDER) || template.contains(DN_PLACEHOLDER))
            {
                return Some(format!(
                    "`{option}` is {template:?}; it must contain {USER_PLACEHOLDER}, and no other \
                     placeholder"
                ));
            }
        }
        let filter = &self.group_filter;
        if !filter.contains(USER_PLACEHOLDER) && !filter.contains(DN_PLACEHOLDER) {
            return Some(format!(
                "`group_filter` is {filter:?}, which gives all users the same groups; use \
                 {DN_PLACEHOLDER} or {USER_PLACEHOLDER} in it"
            ));
        }
        None
    }
}

impl TryFrom<String> for LdapUrl {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        // The message does not quote the URL, which may hold a password.
        const INVALID: &str = "invalid LDAP URL; use ldaps://HOST[:PORT] or ldap://HOST[:PORT], \
                               with a host name or an IPv4 address";

        let (is_ldaps, port_default, rest) = match text.split_once("://") {
            Some(("ldaps", rest)) => (true, 636, rest),
            Some(("ldap", rest)) => (false, 389, rest),
            _ => return Err(INVALID),
        };

        // The LDAP library cannot compare an IPv6 address with a certificate.
        match Address::parse(rest.trim_end_matches('/'), Some(port_default)) {
            Ok(address) if !address.host().contains(':') => Ok(Self { is_ldaps, address }),
            Ok(_) | Err(_) => Err(INVALID),
        }
    }
}

impl fmt::Display for LdapUrl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_ldaps { "ldaps" } else { "ldap" };
        write!(out, "{scheme}://{}", self.address)
    }
}

impl Default for PamConfig {
    fn default() -> Self {
        Self { service: "saltern".into(), socket: "/run/saltern-pam/mux".into() }
    }
}

impl PamConfig {
    /// Returns the first problem with the options and its remedy, or `None` if they are valid.
    pub(crate) fn problem(&self) -> Option<String> {
        let Self { service, socket } = self;
        if crate::Name::parse(service).is_err() {
            return Some(format!(
                "`service` is {service:?}; give the name of a file in /etc/pam.d"
            ));
        }
        if socket.is_relative() {
            return Some(format!("the path {} is relative; begin it with /", socket.display()));
        }
        None
    }
}
