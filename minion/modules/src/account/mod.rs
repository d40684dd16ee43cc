//! `user.*` and `group.*`: accounts, changed by the programs of shadow-utils.
//!
//! **Invariants.** The host's files are read first, and its name service is asked only for what
//! they lack. A password or its hash stands on no command line and in no report.

mod functions;
pub(crate) mod group;
mod password;
pub(crate) mod user;

pub(crate) use functions::FUNCTIONS;

use crate::words::{file_of, word};
use crate::{Args, ArgumentError, FunctionError, Host, HostMut, Program};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeSet;

/// What names may have beside letters and digits; those of a directory have spaces and backslashes.
pub(crate) const NAME_SIGNS: &str = r"._-@$\ ";

/// The parts of a user's comment field.
const GECOS: [&str; 5] = ["fullname", "roomnumber", "workphone", "homephone", "other"];

/// A row of passwd(5).
#[derive(Debug, Clone)]
struct User {
    name: String,
    uid: u32,
    gid: u32,
    gecos: [String; 5],
    home: String,
    shell: String,
}

/// A row of group(5).
#[derive(Debug, Clone)]
struct Group {
    name: String,
    gid: u32,
    members: Vec<String>,
}

/// A row of one of the databases that `getent` knows.
trait Row: Sized {
    const DATABASE: &str;

    fn parse(row: &str) -> Option<Self>;

    /// Those in the host's own file.
    fn local(host: &Host) -> Result<Vec<Self>, FunctionError> {
        Ok(host
            .read_text(format!("/etc/{}", Self::DATABASE))?
            .unwrap_or_default()
            .lines()
            .filter_map(Self::parse)
            .collect())
    }

    fn all(host: &Host) -> Result<Vec<Self>, FunctionError> {
        Ok(host
            .output(&host.tool("getent").arg(Self::DATABASE))?
            .lines()
            .filter_map(Self::parse)
            .collect())
    }

    /// By name; with `local`, in the host's own file only.
    fn find(host: &Host, name: &str, local: bool) -> Result<Option<Self>, FunctionError> {
        let named = |text: String| {
            text.lines().find(|row| row.split(':').next() == Some(name)).and_then(Self::parse)
        };
        match host.read_text(format!("/etc/{}", Self::DATABASE))?.and_then(named) {
            None if !local => Ok(named(
                host.query(&host.tool("getent").args([Self::DATABASE, "--", name]))?.stdout,
            )),
            found => Ok(found),
        }
    }

    fn existing(host: &Host, name: &str) -> Result<Self, FunctionError> {
        let missing = || {
            FunctionError::Failed(format!(
                "'{name}' is not in the database {}: add it first",
                Self::DATABASE
            ))
        };
        Self::find(host, name, false)?.ok_or_else(missing)
    }
}

impl Row for User {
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

impl Row for Group {
    const DATABASE: &str = "group";

    fn parse(row: &str) -> Option<Self> {
        let [name, _, gid, members] = row.split(':').collect::<Vec<_>>()[..] else { return None };
        let members = members.split_terminator(',').map(Into::into).collect();
        Some(Self { name: name.into(), gid: gid.parse().ok()?, members })
    }
}

impl User {
    /// The local groups that list it as a member.
    fn memberships(&self, host: &Host) -> Result<BTreeSet<String>, FunctionError> {
        Ok(Group::local(host)?
            .into_iter()
            .filter(|group| group.members.contains(&self.name))
            .map(|group| group.name)
            .collect())
    }

    /// As `user.info` returns it.
    fn info(&self, host: &Host) -> Result<Value, FunctionError> {
        let mut groups = self.memberships(host)?;
        groups.insert(host.group_name(self.gid));
        let mut info = json!({
            "gid": self.gid, "groups": groups, "home": self.home, "name": self.name, "passwd": "x", "shell": self.shell,
            "uid": self.uid,
        });
        for (field, text) in GECOS.iter().zip(&self.gecos) {
            info[field] = json!(text);
        }
        Ok(info)
    }
}

impl Group {
    /// As `group.info` returns it.
    fn info(&self) -> Value {
        json!({"name": self.name, "passwd": "x", "gid": self.gid, "members": self.members})
    }
}

fn name(args: &Args) -> Result<String, ArgumentError> {
    args.word("name", NAME_SIGNS)
}

/// A list of users or groups.
fn names(args: &Args, parameter: &str) -> Result<Vec<String>, ArgumentError> {
    args.items(parameter)?.iter().map(|name| word(parameter, name, NAME_SIGNS)).collect()
}

/// A uid or gid. Formulas write an empty text for none.
fn number(args: &Args, parameter: &str) -> Result<Option<u32>, ArgumentError> {
    args.filled_line(parameter)?.map_or(Ok(None), |_| args.integer(parameter))
}

/// Salt's comment for `test=True`.
fn attributes(kind: &str, changes: &Map) -> String {
    let shown = |value: &Value| value.as_str().map_or_else(|| value.to_string(), Into::into);
    let lines = file_of(changes.iter().map(|(name, value)| format!("{name}: {}", shown(value))));
    format!("The following {kind} attributes are set to be changed:\n{lines}")
}

/// Changes to an account: what is reported, and the programs that make them.
#[derive(Default)]
struct Update {
    changes: Map,
    programs: Vec<Program>,
}

impl Update {
    fn add(&mut self, attribute: &str, value: impl Into<Value>, program: Program) {
        self.changes.insert(attribute.into(), value.into());
        self.programs.push(program);
    }

    fn apply(&self, host: &HostMut) -> Result<(), FunctionError> {
        self.programs.iter().try_for_each(|program| host.run(program)?.checked().map(drop))
    }
}
