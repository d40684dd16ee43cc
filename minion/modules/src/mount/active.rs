//! What is mounted at a path, and whether that is what an entry asks for. The kernel words devices
//! and options in its own way.

use super::fstab::Entry;
use crate::host::cannot;
use crate::python::{self, Regex};
use crate::{Access, Args, FunctionError, Host};
use saltern_wire::Value;
use std::os::unix::fs::MetadataExt;

/// Options for mount(8) and its helpers, which the kernel does not show.
const INVISIBLE: &str = "_netdev actimeo auto backup-volfile-servers bg bind comment credentials \
                         defaults delay_connect direct-io-mode fg group intr loop noauto \
                         nobootwait nofail nointr nonempty nouser owner password port rbind \
                         reconnect retry secret secretfile soft transform_symlinks user users";

/// Options that are shown by the absence of another.
const OPPOSITES: [(&str, &str); 6] = [
    ("async", "sync"),
    ("atime", "noatime"),
    ("dev", "nodev"),
    ("exec", "noexec"),
    ("strictatime", "relatime"),
    ("suid", "nosuid"),
];

/// Values that tmpfs does not show, because they are its defaults.
const UNSHOWN: [&str; 3] = ["uid=0", "gid=0", "mode=1777"];

/// A row of findmnt(8).
pub(super) struct Active(Value);

impl Active {
    /// The topmost mount at `name`.
    pub(super) fn at(host: &Host, name: &str) -> Result<Option<Self>, FunctionError> {
        let findmnt = host.tool(
            "findmnt --json --list --nofsroot --output \
             SOURCE,OPTIONS,UUID,LABEL,PARTUUID,PARTLABEL",
        );
        let ran = host.query(&findmnt.arg("--mountpoint").path_arg("", name, Access::ByName))?;
        if ran.retcode == 1 && ran.stderr.is_empty() {
            return Ok(None);
        }

        let listed: Value = ran.checked()?.parse().map_err(cannot("understand", "findmnt"))?;
        Ok(listed["filesystems"].as_array().and_then(|rows| rows.last()).cloned().map(Self))
    }

    pub(super) fn source(&self) -> &str {
        self.0["source"].as_str().unwrap_or_default()
    }

    /// Whether it is `device`, or has a name that `device_name_regex` accepts.
    pub(super) fn is_of(
        &self,
        host: &Host,
        args: &Args,
        device: &str,
        name: &str,
    ) -> Result<bool, FunctionError> {
        let source = self.source();
        for pattern in args.texts("device_name_regex")? {
            if Regex::new(&pattern)?.begins(source)? {
                return Ok(true);
            }
        }

        if let Some((tag, wanted)) = tag(device) {
            return Ok(self.0[tag]
                .as_str()
                .is_some_and(|found| found.eq_ignore_ascii_case(wanted)));
        }
        if !is_path(device) {
            // FUSE has its program in front: `sshfs#host:/`.
            let device = device.split_once('#').map_or(device, |(_, device)| device);
            return Ok(device.trim_end_matches('/') == source.trim_end_matches('/'));
        }

        let path = host.resolve(device);
        let block = source.trim_start_matches("/dev/");
        let image = host.read_text(format!("/sys/block/{block}/loop/backing_file"))?;
        if path == host.resolve(source)
            || image.is_some_and(|image| path == host.resolve(image.trim_end()))
        {
            return Ok(true);
        }

        let both = host.metadata(device)?.zip(host.metadata(name)?);
        Ok(both
            .is_some_and(|(bound, point)| (bound.dev(), bound.ino()) == (point.dev(), point.ino())))
    }

    /// The options that have to come, and those of the `former` entry that have to go.
    pub(super) fn wrong_options(
        &self,
        host: &Host,
        args: &Args,
        entry: &Entry,
        former: &[String],
    ) -> Result<Vec<String>, FunctionError> {
        let mut invisible: Vec<String> = INVISIBLE.split(' ').map(Into::into).collect();
        for more in ["extra_mount_invisible_options", "extra_mount_invisible_keys", "hidden_opts"] {
            invisible.extend(args.items(more)?);
        }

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
        let is_visible = |option: &&String| {
            !option.to_lowercase().starts_with("x-")
                && !invisible.iter().any(|it| it == *option || it == key(option))
        };

        let translations = args.mapping("extra_mount_translate_options")?;
        let is_in_force = |option: &String| match translations.get(option) {
            Some(shown) => self.has(host, &python::text(shown)),
            // The kernel turns a share of the memory into bytes.
            None if option.ends_with('%') => former.contains(option),
            None => self.has(host, option),
        };

        let coming = entry.options.iter().filter(|option| !is_in_force(option));
        let going = former.iter().filter(|old| {
            is_in_force(old) && !entry.options.iter().any(|new| key(new) == key(old))
        });
        Ok(coming.chain(going).filter(is_visible).cloned().collect())
    }

    fn has(&self, host: &Host, option: &str) -> bool {
        let shown: Vec<String> =
            python::text(&self.0["options"]).split(',').map(|shown| plain(host, shown)).collect();
        let lacks = |name: &str| !shown.iter().any(|shown| key(shown) == name);
        let option = plain(host, option);
        shown.contains(&option)
            || OPPOSITES.iter().any(|(name, opposite)| *name == option && lacks(opposite))
            || UNSHOWN.contains(&option.as_str()) && lacks(key(&option))
    }
}

/// Of `UUID=…` and its kin, the column of findmnt and the value.
pub(super) fn tag(device: &str) -> Option<(&'static str, &str)> {
    let (tag, value) = device.split_once('=')?;
    let column = ["uuid", "label", "partuuid", "partlabel"]
        .into_iter()
        .find(|column| column.eq_ignore_ascii_case(tag))?;
    Some((column, value.trim_matches('"')))
}

/// Whether a device is a file of the host. `//server/share` is not.
pub(super) fn is_path(device: &str) -> bool {
    device.starts_with('/') && !device.starts_with("//")
}

fn key(option: &str) -> &str {
    option.split('=').next().unwrap_or(option)
}

/// One spelling for an option that has several.
fn plain(host: &Host, option: &str) -> String {
    let respelled = match option.split_once('=') {
        None if matches!(option, "tcp" | "udp") => Some(format!("proto={option}")),
        Some(("nfsvers", version)) => Some(format!("vers={version}")),
        Some(("uid", user)) => host.uid(user).map(|uid| format!("uid={uid}")),
        Some(("gid", group)) => host.gid(group).map(|gid| format!("gid={gid}")),
        Some(("mode", mode)) => Some(format!("mode={}", mode.trim_start_matches('0'))),
        Some(("size", size)) => crate::words::bytes(size).map(|bytes| format!("size={bytes}")),
        _ => None,
    };
    respelled.unwrap_or_else(|| option.into())
}
