//! Names and numbers of users and groups: from the host's files, and from its name service for
//! those of a directory.

use super::Host;
use crate::process::Program;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Rows that were looked up, by database and key.
#[derive(Default)]
struct Rows(RefCell<BTreeMap<(&'static str, String), Option<String>>>);

impl Host {
    /// The number of a user. A number stands for itself.
    pub fn uid(&self, user: &str) -> Option<u32> {
        self.number("passwd", user)
    }

    /// The number of a group. A number stands for itself.
    pub fn gid(&self, group: &str) -> Option<u32> {
        self.number("group", group)
    }

    /// The name of a user, or the number where it has none.
    pub fn user_name(&self, uid: u32) -> String {
        self.field("passwd", &uid.to_string(), 0).unwrap_or_else(|| uid.to_string())
    }

    /// The name of a group, or the number where it has none.
    pub fn group_name(&self, gid: u32) -> String {
        self.field("group", &gid.to_string(), 0).unwrap_or_else(|| gid.to_string())
    }

    /// The home directory of a user, by name or number.
    pub fn home(&self, user: &str) -> Option<String> {
        self.field("passwd", user, 5)
    }

    /// The number of a user's own group.
    pub fn primary_gid(&self, user: &str) -> Option<u32> {
        self.field("passwd", user, 3)?.parse().ok()
    }

    fn number(&self, database: &'static str, key: &str) -> Option<u32> {
        // To chown(2) the highest number means "leave it".
        key.parse()
            .ok()
            .or_else(|| self.field(database, key, 2)?.parse().ok())
            .filter(|number| *number != u32::MAX)
    }

    fn field(&self, database: &'static str, key: &str, column: usize) -> Option<String> {
        let rows = self.cached(|| Ok(Rows::default())).ok()?;
        let mut rows = rows.0.borrow_mut();
        let row = rows.entry((database, key.into())).or_insert_with(|| self.row(database, key));
        row.as_ref()?.split(':').nth(column).map(str::to_owned)
    }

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
