//! Looks up users and groups by name or ID. The host's `/etc/passwd` and `/etc/group` are tried
//! first, then its name service, which also covers directory services such as LDAP.

use super::Host;
use crate::process::Program;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// A cache of account lookups, by database (`passwd` or `group`) and account name or ID. `None`
/// records that there is no such account.
#[derive(Default)]
struct AccountCache(RefCell<BTreeMap<(&'static str, String), Option<String>>>);

impl Host {
    /// Returns the UID of `user`, or `None` if there is no such user. A numeric `user` is taken as
    /// the UID.
    pub fn uid(&self, user: &str) -> Option<u32> {
        self.numeric_id("passwd", user)
    }

    /// Returns the GID of `group`, or `None` if there is no such group. A numeric `group` is taken
    /// as the GID.
    pub fn gid(&self, group: &str) -> Option<u32> {
        self.numeric_id("group", group)
    }

    /// Returns the name of the user `uid`, or the UID as a string if it has no name.
    pub fn user_name(&self, uid: u32) -> String {
        self.field("passwd", &uid.to_string(), 0).unwrap_or_else(|| uid.to_string())
    }

    /// Returns the name of the group `gid`, or the GID as a string if it has no name.
    pub fn group_name(&self, gid: u32) -> String {
        self.field("group", &gid.to_string(), 0).unwrap_or_else(|| gid.to_string())
    }

    /// Returns the home directory of a user, given by name or UID. Returns `None` if there is no
    /// such user.
    pub fn home(&self, user: &str) -> Option<String> {
        self.field("passwd", user, 5)
    }

    /// Returns the GID of a user's primary group, or `None` if there is no such user.
    pub fn primary_gid(&self, user: &str) -> Option<u32> {
        self.field("passwd", user, 3)?.parse().ok()
    }

    /// Returns the UID or GID for `key`, which is an account name in `database` (`passwd` or
    /// `group`) or already a number.
    fn numeric_id(&self, database: &'static str, key: &str) -> Option<u32> {
        // Reject `u32::MAX`, which chown(2) interprets as "do not change".
        key.parse()
            .ok()
            .or_else(|| self.field(database, key, 2)?.parse().ok())
            .filter(|number| *number != u32::MAX)
    }

    /// Returns one column, counted from 0, of the line for the account name or ID `key` in
    /// `database` (`passwd` or `group`). Lookups are cached.
    fn field(&self, database: &'static str, key: &str, column: usize) -> Option<String> {
        let rows = self.cached(|| Ok(AccountCache::default())).ok()?;
        let mut rows = rows.0.borrow_mut();
        let row = rows.entry((database, key.into())).or_insert_with(|| self.row(database, key));
        row.as_ref()?.split(':').nth(column).map(str::to_owned)
    }

    /// Returns the line for the account `key`, a name or numeric ID, from `/etc/DATABASE` or else
    /// from `getent`.
    fn row(&self, database: &str, key: &str) -> Option<String> {
        let local = self.read_text(format!("/etc/{database}")).ok().flatten().unwrap_or_default();
        let column = if key.parse::<u32>().is_ok() { 2 } else { 0 };
        let row =
            local.lines().find(|row| row.split(':').nth(column) == Some(key)).map(str::to_owned);
        row.or_else(|| {
            self.query(&Program::new("getent").args([database, "--", key])).ok()?.checked().ok()
        })
    }
}
