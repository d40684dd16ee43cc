//! Finds the file system that is mounted at a path, and compares it with a desired fstab entry. The
//! kernel often reports devices and options in a different form than fstab uses.

use super::fstab::FstabEntry;
use crate::host::cannot;
use crate::python::{self, Regex};
use crate::{Access, Args, FunctionError, Host};
use saltern_wire::Value;
use std::os::unix::fs::MetadataExt;

/// The options for mount(8) and its helpers that the kernel never reports, separated by spaces.
const INVISIBLE: &str = "_netdev actimeo auto backup-volfile-servers bg bind comment credentials \
                         defaults delay_connect direct-io-mode fg group intr loop noauto \
                         nobootwait nofail nointr nonempty nouser owner password port rbind \
                         reconnect retry secret secretfile soft transform_symlinks user users";

/// Pairs of an option that the kernel does not report and its opposite. The first is in effect if
/// the second is absent.
pub(super) const OPPOSITES: [(&str, &str); 6] = [
    ("async", "sync"),
    ("atime", "noatime"),
    ("dev", "nodev"),
    ("exec", "noexec"),
    ("strictatime", "relatime"),
    ("suid", "nosuid"),
];

/// The options that tmpfs does not report, because they are its defaults.
const TMPFS_DEFAULTS: [&str; 3] = ["uid=0", "gid=0", "mode=1777"];

/// A mounted file system, as one row of the JSON output of findmnt(8).
pub(super) struct ActiveMount(Value);

impl ActiveMount {
    /// Returns the topmost mount at the path `name`, or `None` if that is not a mount point.
    ///
    /// Fails if `findmnt` fails or its output cannot be parsed.
    pub(super) fn at(host: &Host, name: &str) -> Result<Option<Self>, FunctionError> {
        let findmnt = host.tool(
            "findmnt --json --list --nofsroot --output \
             SOURCE,OPTIONS,UUID,LABEL,PARTUUID,PARTLABEL",
        );
        let output = host.query(&findmnt.arg("--mountpoint").path_arg("", name, Access::ByName))?;
        if output.retcode == 1 && output.stderr.is_empty() {
            return Ok(None);
        }

        let listed: Value =
            output.checked()?.parse().map_err(cannot("parse the output of", "findmnt"))?;
        Ok(listed["filesystems"].as_array().and_then(|rows| rows.last()).cloned().map(Self))
    }

    pub(super) fn source(&self) -> &str {
        self.0["source"].as_str().unwrap_or_default()
    }

    /// Returns whether `device` is what is mounted here. `name` is the path of this mount point. A
    /// mounted device whose name matches the `device_name_regex` argument is accepted too.
    ///
    /// Fails if a regular expression is invalid or a path cannot be examined.
    pub(super) fn matches_device(
        &self,
        host: &Host,
        args: &Args,
        device: &str,
        name: &str,
    ) -> Result<bool, FunctionError> {
        let source = self.source();
        for pattern in args.texts("device_name_regex")? {
            if Regex::new(&pattern)?.matches_at_start(source)? {
                return Ok(true);
            }
        }

        // Compare tags such as `UUID=…` and network sources by their text.
        if let Some((tag, expected)) = parse_device_tag(device) {
            return Ok(self.0[tag]
                .as_str()
                .is_some_and(|actual| actual.eq_ignore_ascii_case(expected)));
        }
        if !is_path(device) {
            // A FUSE device has its program as a prefix, as in `sshfs#host:/`.
            let device = device.split_once('#').map_or(device, |(_, device)| device);
            return Ok(device.trim_end_matches('/') == source.trim_end_matches('/'));
        }

        // A path may be a link to the device, or the image file behind a loop device.
        let path = host.resolve(device);
        let block = source.trim_start_matches("/dev/");
        let image = host.read_text(format!("/sys/block/{block}/loop/backing_file"))?;
        if path == host.resolve(source)
            || image.is_some_and(|image| path == host.resolve(image.trim_end()))
        {
            return Ok(true);
        }

        // In a bind mount, the source and the mount point are the same inode.
        let both = host.metadata(device)?.zip(host.metadata(name)?);
        Ok(both.is_some_and(|(device_file, mount_point)| {
            (device_file.dev(), device_file.ino()) == (mount_point.dev(), mount_point.ino())
        }))
    }

    /// Returns the mount options that require a remount: those of `entry` that are not in effect,
    /// and those that are still in effect although `entry` no longer has them.
    ///
    /// `former` holds the options of the previous fstab entry. Options that the kernel never
    /// reports are ignored.
    ///
    /// Fails if an argument is malformed.
    pub(super) fn wrong_options(
        &self,
        host: &Host,
        args: &Args,
        entry: &FstabEntry,
        former: &[String],
    ) -> Result<Vec<String>, FunctionError> {
        // Collect the options that cannot be compared, because the kernel does not report them.
        let mut invisible: Vec<String> = INVISIBLE.split(' ').map(Into::into).collect();
        for argument in
            ["extra_mount_invisible_options", "extra_mount_invisible_keys", "hidden_opts"]
        {
            invisible.extend(args.items(argument)?);
        }

        // `extra_mount_ignore_fs_keys` lists more such options for each file system type.
        let by_fstype = args.mapping("extra_mount_ignore_fs_keys")?;
        invisible.extend(
            by_fstype
                .get(&entry.fstype)
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
                .map(python::text),
        );

        invisible.extend((entry.fstype == "ramfs").then(|| "size".into()));

        // Options that begin with `x-` are meant for user-space programs.
        let is_visible = |option: &&String| {
            !option.to_lowercase().starts_with("x-")
                && !invisible.iter().any(|hidden| hidden == *option || hidden == key(option))
        };

        let translations = args.mapping("extra_mount_translate_options")?;
        let is_in_effect = |option: &String| match translations.get(option) {
            Some(reported) => self.has_option(host, &python::text(reported)),
            // The kernel reports a percentage of memory in bytes, so rely on the old fstab entry.
            None if option.ends_with('%') => former.contains(option),
            None => self.has_option(host, option),
        };

        let to_add = entry.options.iter().filter(|option| !is_in_effect(option));
        let to_remove = former.iter().filter(|old| {
            is_in_effect(old) && !entry.options.iter().any(|new| key(new) == key(old))
        });
        Ok(to_add.chain(to_remove).filter(is_visible).cloned().collect())
    }

    /// Returns whether `option` is in effect on this mount, including options that are only
    /// implied.
    fn has_option(&self, host: &Host, option: &str) -> bool {
        let reported: Vec<String> = python::text(&self.0["options"])
            .split(',')
            .map(|reported| canonical_option(host, reported))
            .collect();
        let lacks = |name: &str| !reported.iter().any(|reported| key(reported) == name);
        let option = canonical_option(host, option);
        reported.contains(&option)
            || OPPOSITES.iter().any(|(name, opposite)| *name == option && lacks(opposite))
            || TMPFS_DEFAULTS.contains(&option.as_str()) && lacks(key(&option))
    }
}

/// Parses a device of the form `UUID=…`, `LABEL=…`, `PARTUUID=…` or `PARTLABEL=…`. Returns the
/// matching column of `findmnt` and the value, or `None` for any other device.
pub(super) fn parse_device_tag(device: &str) -> Option<(&'static str, &str)> {
    let (tag, value) = device.split_once('=')?;
    let column = ["uuid", "label", "partuuid", "partlabel"]
        .into_iter()
        .find(|column| column.eq_ignore_ascii_case(tag))?;
    Some((column, value.trim_matches('"')))
}

/// Returns whether `device` is a local path. A network share such as `//server/share` is not.
pub(super) fn is_path(device: &str) -> bool {
    device.starts_with('/') && !device.starts_with("//")
}

/// Returns the name of a mount option, without its `=value`.
fn key(option: &str) -> &str {
    option.split('=').next().unwrap_or(option)
}

/// Returns the canonical spelling of a mount option, so that equivalent options compare equal.
fn canonical_option(host: &Host, option: &str) -> String {
    let respelled = match option.split_once('=') {
        None if matches!(option, "tcp" | "udp") => Some(format!("proto={option}")),
        Some(("nfsvers", version)) => Some(format!("vers={version}")),
        Some(("uid", user)) => host.uid(user).map(|uid| format!("uid={uid}")),
        Some(("gid", group)) => host.gid(group).map(|gid| format!("gid={gid}")),
        Some(("mode", mode)) => Some(format!("mode={}", mode.trim_start_matches('0'))),
        Some(("size", size)) => {
            crate::validate::parse_size(size).map(|bytes| format!("size={bytes}"))
        }
        _ => None,
    };
    respelled.unwrap_or_else(|| option.into())
}
