//! Parses and edits the entries of fstab(5). Lines that a state does not manage are left unchanged.

use crate::validate::join_lines;
use crate::{Args, ArgumentError};

/// The names that the `match_on` argument uses for the fields of an entry, in file order.
const FIELDS: [&str; 6] = ["device", "name", "fstype", "opts", "dump", "pass_num"];

/// The file system types whose device can be mounted in several places, separated by spaces. Their
/// entries are identified by mount point instead of by device.
const MULTI_MOUNT_TYPES: &str = "btrfs ceph cgroup debugfs devtmpfs fusectl glusterfs nfs nfs4 none proc \
                      securityfs sysfs tmpfs";

/// An entry of fstab, with escape sequences decoded.
#[derive(Clone)]
pub(super) struct FstabEntry {
    pub(super) device: String,
    /// The mount point.
    pub(super) mount_point: String,
    pub(super) fstype: String,
    pub(super) options: Vec<String>,
    pub(super) dump: u32,
    pub(super) pass_num: u32,
}

impl FstabEntry {
    /// Parses a line of fstab. Returns `None` for a comment, a blank line or a malformed entry.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let mut fields =
            line.split_whitespace().take_while(|field| !field.starts_with('#')).map(unescaped);
        Some(Self {
            device: fields.next()?,
            mount_point: fields.next()?,
            fstype: fields.next()?,
            options: fields
                .next()
                .unwrap_or("defaults".into())
                .split(',')
                .map(Into::into)
                .collect(),
            dump: fields.next().map_or(Ok(0), |number| number.parse()).ok()?,
            pass_num: fields.next().map_or(Ok(0), |number| number.parse()).ok()?,
        })
    }

    /// Returns whether the entry's mount point is `name`, ignoring trailing slashes.
    pub(super) fn is_at(&self, name: &str) -> bool {
        self.mount_point.trim_end_matches('/') == name.trim_end_matches('/')
    }

    /// Adds this entry to the fstab content `text`, or updates the existing entries that it
    /// corresponds to.
    ///
    /// Returns the new content and Salt's word for the change ("new" or "update"). Returns `None`
    /// if no change is needed.
    ///
    /// Fails if the `match_on` argument names an unknown field.
    pub(super) fn upsert_into(
        &self,
        text: &str,
        args: &Args,
    ) -> Result<Option<(String, &'static str)>, ArgumentError> {
        let desired = self.comparable();
        let identifying_fields = self.identifying_fields(args)?;
        let mut is_present = false;
        let mut is_updated = false;
        let mut lines: Vec<String> = Vec::new();
        for line in text.lines() {
            let existing = Self::parse(line).map(|entry| entry.comparable());
            let existing = existing.filter(|existing| {
                identifying_fields.iter().all(|index| existing[*index] == desired[*index])
            });
            is_present |= existing.is_some();
            let differs = existing.is_some_and(|existing| existing != desired);
            is_updated |= differs;
            lines.push(if differs { self.line() } else { line.into() });
        }
        let new = join_lines(lines);

        Ok(if is_present {
            is_updated.then_some((new, "update"))
        } else {
            Some((new + &self.line() + "\n", "new"))
        })
    }

    /// Returns the indexes of the fields that identify this entry in fstab, from the `match_on`
    /// argument. The default is the device, or the mount point for a file system that can be
    /// mounted several times.
    fn identifying_fields(&self, args: &Args) -> Result<Vec<usize>, ArgumentError> {
        let mut names = args.texts("match_on")?;
        if names.is_empty() || names == ["auto"] {
            names = vec![
                if MULTI_MOUNT_TYPES.split(' ').any(|fstype| fstype == self.fstype) {
                    "name"
                } else {
                    "device"
                }
                .into(),
            ];
        }

        let unknown = |name| {
            ArgumentError(format!(
                "invalid match_on field {name}; use one of {}",
                FIELDS.join(", ")
            ))
        };
        names
            .iter()
            .map(|name| FIELDS.iter().position(|field| field == name).ok_or_else(|| unknown(name)))
            .collect()
    }

    /// Returns the fields in a form for comparison, with sorted options and no trailing slash on
    /// the mount point.
    fn comparable(&self) -> [String; 6] {
        let mut normalized =
            Self { mount_point: self.mount_point.trim_end_matches('/').into(), ..self.clone() };
        normalized.options.sort();
        normalized.fields()
    }

    /// Returns the fields as they are written in fstab, with spaces and tabs escaped.
    fn fields(&self) -> [String; 6] {
        let Self { device, mount_point: name, fstype, options, dump, pass_num } = self;
        let fields =
            [device, name, fstype, &options.join(","), &dump.to_string(), &pass_num.to_string()];
        fields.map(|field| field.replace(' ', r"\040").replace('\t', r"\011"))
    }

    fn line(&self) -> String {
        let [device, name, fstype, options, dump, pass_num] = self.fields();
        format!("{device}\t\t{name}\t{fstype}\t{options}\t{dump} {pass_num}")
    }
}

/// Decodes the escaped spaces and tabs in an fstab field, or in an argument that is written like
/// one.
pub(super) fn unescaped(field: &str) -> String {
    field.replace(r"\040", " ").replace(r"\ ", " ").replace(r"\011", "\t")
}
