//! The `user`, `group` and `mode` arguments of file states.
//!
//! A user or group has to exist only when the change is applied, because an earlier state may still
//! create it.

use crate::host::Permissions;
use crate::{Args, ArgumentError, FunctionError, Host};
use saltern_wire::{Map, Value};
use std::fs::Metadata;

/// The owner, group and mode that a state requests for a file. A field that is `None` is not
/// managed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ownership {
    pub(crate) user: Option<String>,
    pub(crate) group: Option<String>,
    pub(crate) mode: Option<u32>,
}

impl Ownership {
    /// Reads the `user` argument (or its old name `owner`) and the `group` argument. The mode is
    /// left unset.
    ///
    /// Fails if one of them is not text.
    pub(crate) fn read(args: &Args) -> Result<Self, ArgumentError> {
        let user = args.non_empty_text("user")?.or(args.non_empty_text("owner")?);
        Ok(Self { user, group: args.non_empty_text("group")?, mode: None })
    }

    pub(super) fn with_mode(&self, mode: Option<u32>) -> Self {
        Self { mode, ..self.clone() }
    }

    /// Fills in defaults: the minion's own user if no user is set, and the user's primary group if
    /// no group is set.
    pub(super) fn with_defaults(self, host: &Host) -> Self {
        let user = self.user.unwrap_or_else(|| minion_user(host));
        let group = self.group.or_else(|| host.primary_gid(&user).map(|gid| host.group_name(gid)));
        Self { user: Some(user), group, mode: self.mode }
    }

    /// Returns the ownership for the parent directories that `makedirs` creates.
    ///
    /// Their mode is `dir_mode`. By default, it is the file's mode, plus execute permission for
    /// each class of user that may read or write.
    ///
    /// Fails if `dir_mode` is not a valid mode.
    pub(super) fn for_parent_dirs(&self, args: &Args) -> Result<Self, ArgumentError> {
        let searchable = |mode: u32| (mode & 0o777) | ((mode >> 1 | mode >> 2) & 0o111);
        Ok(self.with_mode(mode(args, "dir_mode")?.or(self.mode.map(searchable))))
    }

    /// Returns the changes to owner, group and mode that a file with this metadata needs, in the
    /// form that Salt reports. The mode of a symlink is ignored.
    pub(crate) fn changes(&self, host: &Host, metadata: &Metadata) -> Map {
        let current = Permissions::of(metadata);
        self.changes_from(
            host,
            if metadata.is_symlink() {
                Permissions { mode: self.mode, ..current }
            } else {
                current
            },
        )
    }

    /// Returns the changes to owner, group and mode that a file with the permissions `current`
    /// needs, in the form that Salt reports.
    pub(super) fn changes_from(&self, host: &Host, current: Permissions) -> Map {
        let to_json =
            |name: &String| name.parse::<u32>().map_or_else(|_| name.as_str().into(), Value::from);
        let changes = [
            ("user", self.user.as_ref().filter(|user| host.uid(user) != current.uid).map(to_json)),
            (
                "group",
                self.group.as_ref().filter(|group| host.gid(group) != current.gid).map(to_json),
            ),
            (
                "mode",
                self.mode
                    .filter(|_| self.mode != current.mode)
                    .map(|mode| format!("{mode:04o}").into()),
            ),
        ];
        changes.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
    }

    /// Resolves the user and group names to numeric ids.
    ///
    /// Fails if the user or the group does not exist.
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

/// Parses the argument called `argument` as an octal file mode. Returns `None` if it is not set.
///
/// A number's digits are read as octal too, because Salt's YAML loader reads `0644` as 644.
///
/// Fails if the value is not an octal number up to 7777.
pub(crate) fn mode(args: &Args, argument: &str) -> Result<Option<u32>, ArgumentError> {
    let Some(text) = args.non_empty_text(argument)? else { return Ok(None) };
    let digits = text.trim_matches(['"', '\'']).trim_start_matches("0o");
    let mode = u32::from_str_radix(digits, 8).ok().filter(|mode| *mode <= 0o7777);
    mode.map(Some).ok_or_else(|| {
        ArgumentError(format!("{argument} must be an octal mode such as '0644', not {text:?}"))
    })
}

/// Returns the name of the user that the minion runs as.
pub(super) fn minion_user(host: &Host) -> String {
    host.user_name(rustix::process::geteuid().as_raw())
}
