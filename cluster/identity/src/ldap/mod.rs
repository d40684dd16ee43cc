//! Checks a password against an LDAP directory, and finds the user's groups.
//!
//! Each sign-in opens one connection, and takes these steps:
//!
//! 1. Bind as the account that searches: a service account, the user, or none.
//! 2. Search for the user's entry. There must be exactly one, and no other may have its name.
//! 3. Bind as that entry with the user's password.
//! 4. Search for the user's groups.
//!
//! If a server fails, the next one is asked. A refusal is final, so that one wrong password counts
//! only once towards the directory's lockout. Referrals are not followed, because that would send
//! passwords to servers that the operator has not named.

mod connection;
mod password_policy;
mod relay;

pub(crate) use connection::read_certificates;

use crate::{LoginError, check_credentials};
use ldap3::{LdapError, Scope, SearchEntry, SearchOptions, dn_escape, ldap_escape};
use saltern_config::auth::{DN_PLACEHOLDER, LdapConfig, USER_PLACEHOLDER};
use saltern_model::access::{Identity, Provider};
use saltern_wire::io::{Disk, read_secret};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use zeroize::Zeroizing;

/// The maximum number of a user's groups. Active Directory allows about a thousand.
const GROUPS_MAX: i32 = 5_000;

/// The result codes of a bind that say nothing about the user (RFC 4511, appendix A):
/// `protocolError`, `authMethodNotSupported`, `strongerAuthRequired`, `confidentialityRequired`,
/// `busy`, `unavailable` and `other`.
const SERVER_FAILURES: [u32; 7] = [2, 7, 8, 13, 51, 52, 80];

/// An LDAP directory with one or more servers.
pub struct Ldap {
    config: LdapConfig,
    disk: Arc<dyn Disk>,
    /// The index of the server to ask first. It moves on when that server fails, so that later
    /// users do not wait for the same timeout.
    preferred: AtomicUsize,
}

/// The inputs of one sign-in.
struct Attempt<'a> {
    config: &'a LdapConfig,
    service_password: Option<Zeroizing<String>>,
    /// The user's name as the client has sent it.
    user: &'a str,
    password: &'a str,
    /// Whether the latest server that has received the password has not accepted it.
    is_password_in_doubt: AtomicBool,
}

/// A user's entry in the directory.
struct UserEntry {
    dn: String,
    /// The user's name as the directory spells it. A search ignores case and some white space.
    name: String,
}

impl Ldap {
    /// Creates the provider, without contacting a server or reading a file.
    pub fn new(config: LdapConfig, disk: Arc<dyn Disk>) -> Self {
        Self { config, disk, preferred: AtomicUsize::new(0) }
    }

    /// Checks the password of `user`, and returns the user's name and groups in the directory.
    ///
    /// Fails if the user is unknown or ambiguous, if the directory refuses the password, or if no
    /// server completes all steps.
    pub async fn authenticate(&self, user: &str, password: &str) -> Result<Identity, LoginError> {
        check_credentials(user, password)?;

        let config = &self.config;
        let tls = connection::tls_config(config, &*self.disk)?;
        let service_password = service_password(config, &*self.disk)?;
        let is_password_in_doubt = AtomicBool::new(false);
        let attempt = Attempt { config, service_password, user, password, is_password_in_doubt };
        let timeout = Duration::from_secs(config.timeout_seconds);

        let first = self.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for index in (first..config.urls.len()).chain(0..first) {
            let url = &config.urls[index];
            let result = connection::run(url, tls.clone(), timeout, |client| attempt.run(client));
            let result = result.await;
            let Err(LoginError::Unavailable(cause)) = result else { return result };

            tracing::warn!(server = %url, cause, "an LDAP server has failed");
            failures.push(format!("{url}: {cause}"));
            self.preferred.store((index + 1) % config.urls.len(), Ordering::Relaxed);
        }

        let cause = format!(
            "no LDAP server could check the password ({}); see how-to/ldap.md",
            failures.join(", ")
        );
        if attempt.is_password_in_doubt.load(Ordering::Relaxed) {
            return Err(LoginError::Undecided(cause));
        }
        Err(LoginError::Unavailable(cause))
    }
}

impl Attempt<'_> {
    /// Takes all steps of the sign-in on a new connection.
    async fn run(&self, mut client: ldap3::Ldap) -> Result<Identity, LoginError> {
        let template = self.config.user_bind_dn.as_ref();
        let bound_as = template.map(|dn| dn.replace(USER_PLACEHOLDER, &dn_escape(self.user)));
        match &bound_as {
            Some(dn) => self.bind_user(&mut client, dn).await?,
            None => self.bind_service(&mut client).await?,
        }

        let entry = self.find_user(&mut client).await?;
        self.check_name_is_unique(&mut client, &entry).await?;

        // The password must be that of the entry that the search has found. A bind is not repeated
        // for the same DN, because a one-time password would fail.
        if bound_as.as_ref() != Some(&entry.dn) {
            self.bind_user(&mut client, &entry.dn).await?;
        }

        // Users are often not allowed to read groups.
        self.bind_service(&mut client).await?;
        let groups = self.find_groups(&mut client, &entry).await?;

        // The identity is proven even if the connection does not close in an orderly way.
        let _ = client.unbind().await;

        let identity = Identity { provider: Provider::Ldap, user: entry.name, groups };
        identity.check().map_err(|error| LoginError::Refused(error.to_string()))?;
        Ok(identity)
    }

    /// Binds as the service account. Does nothing if there is none.
    async fn bind_service(&self, client: &mut ldap3::Ldap) -> Result<(), LoginError> {
        if let (Some(dn), Some(password)) = (&self.config.bind_dn, &self.service_password) {
            let result = client.simple_bind(dn, password).await;
            result.and_then(|result| result.success()).map_err(failed("the bind as `bind_dn`"))?;
        }
        Ok(())
    }

    /// Binds as `dn` with the user's password.
    async fn bind_user(&self, client: &mut ldap3::Ldap, dn: &str) -> Result<(), LoginError> {
        self.is_password_in_doubt.store(true, Ordering::Relaxed);

        client.with_controls(password_policy::request());
        match client.simple_bind(dn, self.password).await.and_then(|result| result.success()) {
            Ok(result) if password_policy::demands_change(&result) => Err(LoginError::Refused(
                format!("the password of {dn:?} must be changed; change it in the directory"),
            )),
            Ok(_) => {
                self.is_password_in_doubt.store(false, Ordering::Relaxed);
                Ok(())
            }
            Err(LdapError::LdapResult { result }) if !SERVER_FAILURES.contains(&result.rc) => {
                Err(LoginError::Refused(format!("the directory has refused {dn:?}: {result}")))
            }
            Err(error) => Err(failed("the user's bind")(error)),
        }
    }

    /// Returns the only entry that matches the user filter.
    async fn find_user(&self, client: &mut ldap3::Ldap) -> Result<UserEntry, LoginError> {
        let LdapConfig { base_dn, user_attribute, .. } = self.config;
        let filter = fill_filter(&self.config.user_filter(), self.user, "");
        let failed = failed("the search for the user");

        client.with_search_options(SearchOptions::new().sizelimit(2));
        let found = client.search(base_dn, Scope::Subtree, &filter, vec![user_attribute.clone()]);
        let found = found.await.map_err(&failed)?;
        if found.0.len() > 1 {
            return Err(LoginError::Refused(format!(
                "several entries match {filter}; narrow `base_dn` or `user_filter`"
            )));
        }

        let (mut entries, _) = found.success().map_err(&failed)?;
        let Some(entry) = entries.pop().map(SearchEntry::construct) else {
            return Err(LoginError::Refused(format!("no entry in {base_dn} matches {filter}")));
        };
        match values(&entry, user_attribute) {
            [name] => Ok(UserEntry { name: name.clone(), dn: entry.dn }),
            names => Err(LoginError::Refused(format!(
                "{:?} has {} readable values of {user_attribute}; set `user_attribute` to an \
                 attribute with exactly one",
                entry.dn,
                names.len()
            ))),
        }
    }

    /// Fails if another entry has the name of `user`.
    ///
    /// The user filter may have matched another value than the name: that of another attribute, or
    /// of a subtype such as `uid;lang-en`. A user who can edit the entry could otherwise keep that
    /// value, and put an admin's name into the attribute itself.
    async fn check_name_is_unique(
        &self,
        client: &mut ldap3::Ldap,
        user: &UserEntry,
    ) -> Result<(), LoginError> {
        let LdapConfig { base_dn, user_attribute, .. } = self.config;
        let filter = format!("({user_attribute}={})", ldap_escape(user.name.as_str()));
        let failed = failed("the search for the user's name");

        client.with_search_options(SearchOptions::new().sizelimit(2));
        let found = client.search(base_dn, Scope::Subtree, &filter, vec![user_attribute.clone()]);
        let found = found.await.map_err(&failed)?;

        let mut entries = found.0.iter().cloned().map(SearchEntry::construct);
        if let Some(other) = entries.find(|entry| entry.dn != user.dn) {
            return Err(LoginError::Refused(format!(
                "{:?} has the same name as {:?}; rename one of them, or narrow `base_dn`",
                user.dn, other.dn
            )));
        }
        found.success().map(drop).map_err(&failed)
    }

    /// Returns the names of the groups of `user`. Fails if the server cuts the list short.
    async fn find_groups(
        &self,
        client: &mut ldap3::Ldap,
        user: &UserEntry,
    ) -> Result<BTreeSet<String>, LoginError> {
        let LdapConfig { base_dn, group_base_dn, group_filter, group_attribute, .. } = self.config;
        let base_dn = group_base_dn.as_ref().unwrap_or(base_dn);
        let filter = fill_filter(group_filter, &user.name, &user.dn);

        client.with_search_options(SearchOptions::new().sizelimit(GROUPS_MAX));
        let found = client.search(base_dn, Scope::Subtree, &filter, vec![group_attribute.clone()]);
        let found = found.await.and_then(|found| found.success());
        let (entries, _) = found.map_err(failed("the search for groups"))?;

        // Many directories let users edit their own entry, and add entries below it for an address
        // book. These entries can match any filter.
        let entries = entries.into_iter().map(SearchEntry::construct);
        let groups = entries.filter(|entry| !is_in_subtree(&entry.dn, &user.dn));
        Ok(groups.filter_map(|group| group_name(&group, group_attribute)).collect())
    }
}

/// Returns a message for each file and each filter of `config` that cannot be used.
pub(crate) fn problems(config: &LdapConfig, disk: &dyn Disk) -> Vec<String> {
    let errors = [connection::tls_config(config, disk).err(), service_password(config, disk).err()];
    let mut problems: Vec<String> = errors.iter().flatten().map(ToString::to_string).collect();

    for template in [&config.user_filter(), &config.group_filter] {
        if ldap3::parse_filter(fill_filter(template, "user", "dn")).is_err() {
            problems.push(format!("{template:?} is not an LDAP filter; check its parentheses"));
        }
    }
    problems
}

/// Reads the password of the service account, or returns `None` if there is no such account.
fn service_password(
    config: &LdapConfig,
    disk: &dyn Disk,
) -> Result<Option<Zeroizing<String>>, LoginError> {
    let Some(file) = &config.bind_password_file else { return Ok(None) };
    match read_secret(disk, file) {
        Ok(password) => Ok(Some(password.into())),
        Err(error) => Err(LoginError::Unavailable(format!("{error}; check `bind_password_file`"))),
    }
}

/// Replaces the placeholders in a filter's `template` with the escaped `user` and `dn`. A
/// placeholder inside one of these values stays as it is.
fn fill_filter(template: &str, user: &str, dn: &str) -> String {
    let dn = ldap_escape(dn);
    let parts = template.split(USER_PLACEHOLDER).map(|part| part.replace(DN_PLACEHOLDER, &dn));
    parts.collect::<Vec<_>>().join(&ldap_escape(user))
}

/// Returns whether `dn` names the entry `root` or an entry below it.
fn is_in_subtree(dn: &str, root: &str) -> bool {
    let dn = format!(",{}", dn.to_lowercase());
    dn.ends_with(&format!(",{}", root.to_lowercase()))
}

/// Returns the name of `group`, or `None` if it has no unambiguous one.
///
/// A `cn` counts only if the DN begins with it. Otherwise, the permission to edit any one entry
/// would be enough to add `cn: admins` and a member to it.
fn group_name(group: &SearchEntry, attribute: &str) -> Option<String> {
    match values(group, attribute) {
        [name] if !attribute.eq_ignore_ascii_case("cn") => Some(name.clone()),
        _ => naming_value(&group.dn, attribute),
    }
}

/// Returns the value with which `dn` begins, or `None` if that belongs to another attribute.
fn naming_value(dn: &str, attribute: &str) -> Option<String> {
    let (_, rest) = dn.split_once('=').filter(|(name, _)| name.eq_ignore_ascii_case(attribute))?;

    // A backslash precedes two hexadecimal digits or a special character (RFC 4514, section 3).
    let mut bytes = rest.bytes();
    let mut value = Vec::new();
    while let Some(mut byte) = bytes.next().filter(|byte| !b",+".contains(byte)) {
        if byte == b'\\' {
            byte = bytes.next()?;
            if byte.is_ascii_hexdigit() {
                let digits = [byte, bytes.next()?];
                byte = u8::from_str_radix(str::from_utf8(&digits).ok()?, 16).ok()?;
            }
        }
        value.push(byte);
    }
    String::from_utf8(value).ok()
}

/// Returns the values of `attribute` in `entry`. The names of attributes are case-insensitive.
fn values<'a>(entry: &'a SearchEntry, attribute: &str) -> &'a [String] {
    let found = entry.attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case(attribute));
    found.map(|(_, values)| values.as_slice()).unwrap_or_default()
}

/// Returns a function that reports an error of the library as the failure of `step`.
fn failed(step: &'static str) -> impl Fn(LdapError) -> LoginError {
    move |error| LoginError::Unavailable(format!("{step} has failed: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_from_the_beginning_of_a_dn() {
        for (dn, name) in [
            ("CN=Domain Admins,DC=org", Some("Domain Admins")),
            (r"cn=admins\, former,dc=org", Some("admins, former")),
            (r"cn=admins\2C caf\C3\A9,dc=org", Some("admins, café")),
            (r"cn=a\\,cn=b", Some(r"a\")),
            ("uid=guest,cn=admins", None),
        ] {
            assert_eq!(naming_value(dn, "cn").as_deref(), name);
        }
    }

    #[test]
    fn a_value_cannot_change_the_structure_of_a_filter() {
        let fill = |user, dn| fill_filter("(|(member={dn})(memberUid={user}))", user, dn);

        assert_eq!(fill("*)(a=", r"cn=a\,b"), r"(|(member=cn=a\5c,b)(memberUid=\2a\29\28a=))");
        assert_eq!(fill("{dn}", "cn={user}"), "(|(member=cn={user})(memberUid={dn}))");
    }
}
