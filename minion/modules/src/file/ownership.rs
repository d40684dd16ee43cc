//! The arguments `user`, `group` and `mode`. Names become numbers only when a state acts: an
//! earlier state may still add the user.

use crate::host::Permissions;
use crate::{Args, ArgumentError, FunctionError, Host};
use saltern_wire::{Map, Value};
use std::fs::Metadata;

/// The owner and mode that a state asks for.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ownership {
    pub(crate) user: Option<String>,
    pub(crate) group: Option<String>,
    pub(crate) mode: Option<u32>,
}

impl Ownership {
    /// Reads `user`, or its old name `owner`, and `group`.
    pub(crate) fn read(args: &Args) -> Result<Self, ArgumentError> {
        let user = args.filled_text("user")?.or(args.filled_text("owner")?);
        Ok(Self { user, group: args.filled_text("group")?, mode: None })
    }

    pub(super) fn with_mode(&self, mode: Option<u32>) -> Self {
        Self { mode, ..self.clone() }
    }

    /// With the minion's user where none is named, and with the user's own group where none is
    /// named.
    pub(super) fn completed(self, host: &Host) -> Self {
        let user = self.user.unwrap_or_else(|| own_user(host));
        let group = self.group.or_else(|| host.primary_gid(&user).map(|gid| host.group_name(gid)));
        Self { user: Some(user), group, mode: self.mode }
    }

    /// For the directories that `makedirs` makes above a file: `dir_mode`, or the file's mode with
    /// `x` wherever it gives any right.
    pub(super) fn of_parents(&self, args: &Args) -> Result<Self, ArgumentError> {
        let searchable = |mode: u32| (mode & 0o777) | ((mode >> 1 | mode >> 2) & 0o111);
        Ok(self.with_mode(mode(args, "dir_mode")?.or(self.mode.map(searchable))))
    }

    /// What has to change on a file, as Salt reports it.
    pub(crate) fn changes(&self, host: &Host, found: &Metadata) -> Map {
        let has = Permissions::of(found);
        self.changes_from(
            host,
            if found.is_symlink() { Permissions { mode: self.mode, ..has } } else { has },
        )
    }

    /// The same for a file that has these permissions.
    pub(super) fn changes_from(&self, host: &Host, has: Permissions) -> Map {
        let shown =
            |name: &String| name.parse::<u32>().map_or_else(|_| name.as_str().into(), Value::from);
        let changes = [
            ("user", self.user.as_ref().filter(|user| host.uid(user) != has.uid).map(shown)),
            ("group", self.group.as_ref().filter(|group| host.gid(group) != has.gid).map(shown)),
            (
                "mode",
                self.mode
                    .filter(|_| self.mode != has.mode)
                    .map(|mode| format!("{mode:04o}").into()),
            ),
        ];
        changes.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
    }

    pub(crate) fn permissions(&self, host: &Host) -> Result<Permissions, FunctionError> {
        let unknown = |kind: &str, name: &str| {
            FunctionError::Failed(format!("{kind} {name} is not available: create it first"))
        };
        Ok(Permissions {
            uid: self
                .user
                .as_ref()
                .map(|user| host.uid(user).ok_or_else(|| unknown("User", user)))
                .transpose()?,
            gid: self
                .group
                .as_ref()
                .map(|group| host.gid(group).ok_or_else(|| unknown("Group", group)))
                .transpose()?,
            mode: self.mode,
        })
    }
}

/// An argument that is a mode. The digits of a number are octal too: Salt's YAML reads `0644` as
/// 644.
pub(super) fn mode(args: &Args, argument: &str) -> Result<Option<u32>, ArgumentError> {
    let Some(text) = args.filled_text(argument)? else { return Ok(None) };
    let digits = text.trim_matches(['"', '\'']).trim_start_matches("0o");
    let mode = u32::from_str_radix(digits, 8).ok().filter(|mode| *mode <= 0o7777);
    mode.map(Some).ok_or_else(|| {
        ArgumentError(format!("{argument} has to be a mode such as '0644', not {text:?}"))
    })
}

pub(super) fn own_user(host: &Host) -> String {
    host.user_name(rustix::process::geteuid().as_raw())
}
