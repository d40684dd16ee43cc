//! The `user.*`, `group.*` and `shadow.*` functions and states, which change accounts with the
//! programs of shadow-utils.
//!
//! **Invariants.** The host's files are read first, and its name service is only queried for
//! accounts that are not in them. A password or password hash never appears on a command line.
//! Only `shadow.info` and `shadow.gen_password` return a hash.

mod functions;
pub(crate) mod group;
mod password;
pub(crate) mod shadow;
pub(crate) mod user;

pub(crate) use functions::FUNCTIONS;

use crate::validate::{checked_word, join_lines};
use crate::{Args, ArgumentError, FunctionError, Host, HostMut, Program};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeSet;

/// The characters allowed in user and group names besides letters and digits. Names from a
/// directory service can contain spaces and backslashes.
pub(crate) const ACCOUNT_NAME_CHARS: &str = r"._-@$\ ";

/// Salt's names for the comma-separated parts of a user's comment (GECOS) field.
const GECOS: [&str; 5] = ["fullname", "roomnumber", "workphone", "homephone", "other"];

/// A user account, as an entry of passwd(5).
#[derive(Debug, Clone)]
struct User {
    name: String,
    uid: u32,
    gid: u32,
    gecos: [String; 5],
    home: String,
    shell: String,
}

/// A group, as an entry of group(5).
#[derive(Debug, Clone)]
struct Group {
    name: String,
    gid: u32,
    members: Vec<String>,
}

/// An entry of an account database that `getent` can query: a user or a group.
trait AccountEntry: Sized {
    const DATABASE: &str;

    fn parse(row: &str) -> Option<Self>;

    /// Returns the entries in the host's own file, `/etc/passwd` or `/etc/group`.
    fn local(host: &Host) -> Result<Vec<Self>, FunctionError> {
        Ok(host
            .read_text(format!("/etc/{}", Self::DATABASE))?
            .unwrap_or_default()
            .lines()
            .filter_map(Self::parse)
            .collect())
    }

    /// Returns all entries that `getent` lists, including those from the name service.
    fn all(host: &Host) -> Result<Vec<Self>, FunctionError> {
        Ok(host
            .output(&host.tool("getent").arg(Self::DATABASE))?
            .lines()
            .filter_map(Self::parse)
            .collect())
    }

    /// Looks up the entry called `name` in the host's own file and then, unless `local_only` is
    /// set, with `getent`.
    fn find(host: &Host, name: &str, local_only: bool) -> Result<Option<Self>, FunctionError> {
        let find_in = |text: String| {
            text.lines().find(|row| row.split(':').next() == Some(name)).and_then(Self::parse)
        };
        match host.read_text(format!("/etc/{}", Self::DATABASE))?.and_then(find_in) {
            None if !local_only => Ok(find_in(
                host.query(&host.tool("getent").args([Self::DATABASE, "--", name]))?.stdout,
            )),
            found => Ok(found),
        }
    }

    /// Looks up the entry called `name`. Fails if there is none.
    fn existing(host: &Host, name: &str) -> Result<Self, FunctionError> {
        let missing = || {
            FunctionError::Failed(format!(
                "'{name}' not found in the {} database; check the name, or create the user or \
                 group first",
                Self::DATABASE
            ))
        };
        Self::find(host, name, false)?.ok_or_else(missing)
    }
}

impl AccountEntry for User {
    const DATABASE: &str = "passwd";

    fn parse(row: &str) -> Option<Self> {
        let [name, _, uid, gid, gecos, home, shell] = row.split(':').collect::<Vec<_>>()[..] else {
            return None;
        };

        let uid = uid.parse().ok()?;
        let gid = gid.parse().ok()?;
        let mut parts = gecos.splitn(GECOS.len(), ',');
        let gecos = GECOS.map(|_| parts.next().unwrap_or_default().into());
        Some(Self { name: name.into(), uid, gid, gecos, home: home.into(), shell: shell.into() })
    }
}

impl AccountEntry for Group {
    const DATABASE: &str = "group";

    fn parse(row: &str) -> Option<Self> {
        let [name, _, gid, members] = row.split(':').collect::<Vec<_>>()[..] else { return None };
        let members = members.split_terminator(',').map(Into::into).collect();
        Some(Self { name: name.into(), gid: gid.parse().ok()?, members })
    }
}

impl User {
    /// Returns the names of the groups in `/etc/group` that list this user as a member.
    fn memberships(&self, host: &Host) -> Result<BTreeSet<String>, FunctionError> {
        Ok(Group::local(host)?
            .into_iter()
            .filter(|group| group.members.contains(&self.name))
            .map(|group| group.name)
            .collect())
    }

    /// Returns the user in the format of Salt's `user.info`.
    fn info(&self, host: &Host) -> Result<Value, FunctionError> {
        let mut groups = self.memberships(host)?;
        groups.insert(host.group_name(self.gid));
        let mut info = json!({
            "gid": self.gid,
            "groups": groups,
            "home": self.home,
            "name": self.name,
            "passwd": "x",
            "shell": self.shell,
            "uid": self.uid,
        });
        for (field, text) in GECOS.iter().zip(&self.gecos) {
            info[field] = json!(text);
        }
        Ok(info)
    }
}

impl Group {
    /// Returns the group in the format of Salt's `group.info`.
    fn info(&self) -> Value {
        json!({"name": self.name, "passwd": "x", "gid": self.gid, "members": self.members})
    }
}

/// Returns the sorted names of all users, including those from the name service.
///
/// Fails if `getent` fails.
pub(crate) fn user_names(host: &Host) -> Result<Vec<String>, FunctionError> {
    let names: BTreeSet<String> = User::all(host)?.into_iter().map(|user| user.name).collect();
    Ok(names.into_iter().collect())
}

fn name(args: &Args) -> Result<String, ArgumentError> {
    args.word("name", ACCOUNT_NAME_CHARS)
}

/// Returns the validated user or group names in the list argument `parameter`.
fn names(args: &Args, parameter: &str) -> Result<Vec<String>, ArgumentError> {
    args.items(parameter)?
        .iter()
        .map(|name| checked_word(parameter, name, ACCOUNT_NAME_CHARS))
        .collect()
}

/// Returns the UID or GID in the argument `parameter`. An empty string gives `None`, because Salt
/// formulas write that for an unset value.
fn id_argument(args: &Args, parameter: &str) -> Result<Option<u32>, ArgumentError> {
    args.non_empty_line(parameter)?.map_or(Ok(None), |_| args.integer(parameter))
}

/// Formats the comment that Salt gives under `test=True` for pending `changes` to an account.
/// `kind` is "user" or "group".
fn pending_changes_comment(kind: &str, changes: &Map) -> String {
    let shown = |value: &Value| value.as_str().map_or_else(|| value.to_string(), Into::into);
    let lines = join_lines(changes.iter().map(|(name, value)| format!("{name}: {}", shown(value))));
    format!("The following {kind} attributes are set to be changed:\n{lines}")
}

/// A planned update of an account: the changes to report, and the programs that make them.
#[derive(Default)]
struct AccountUpdate {
    changes: Map,
    programs: Vec<Program>,
}

impl AccountUpdate {
    /// Records that `attribute` changes to `value`, and queues the `program` that changes it.
    fn add(&mut self, attribute: &str, value: impl Into<Value>, program: Program) {
        self.changes.insert(attribute.into(), value.into());
        self.programs.push(program);
    }

    /// Runs the queued programs in order, and stops at the first failure.
    fn apply(&self, host: &HostMut) -> Result<(), FunctionError> {
        self.programs.iter().try_for_each(|program| host.run(program)?.checked().map(drop))
    }
}
