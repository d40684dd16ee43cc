//! Parses and edits the entries of fstab(5). Lines that a state does not manage are left unchanged.

use crate::validate::{checked_line, join_lines};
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
    /// Builds the entry for `mount_point` from the arguments `device`, `fstype`, `opts`, `dump` and
    /// `pass_num`. Fails if one of them is missing or malformed.
    pub(super) fn from_args(args: &Args, mount_point: String) -> Result<Self, ArgumentError> {
        let options = checked_line("opts", &args.items("opts")?.join(","))?;
        let device = args
            .non_empty_line("device")?
            .ok_or_else(|| ArgumentError("missing required argument device".into()))?;
        Ok(Self {
            device: unescaped(&device),
            mount_point: unescaped(&mount_point),
            fstype: args.word("fstype", "._-,")?,
            options: if options.is_empty() { "defaults" } else { &options }
                .split(',')
                .map(unescaped)
                .collect(),
            dump: args.integer("dump")?.unwrap_or(0),
            pass_num: args.integer("pass_num")?.unwrap_or(0),
        })
    }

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

    /// Works like [`Self::upsert_into`], but with the words of `mount.set_fstab` ("new" or
    /// "change"). With the argument `not_change`, an existing entry stays as it is.
    pub(super) fn set_in(
        &self,
        text: &str,
        args: &Args,
    ) -> Result<Option<(String, &'static str)>, ArgumentError> {
        Ok(match self.upsert_into(text, args)? {
            Some((_, "update")) if args.flag("not_change", false)? => None,
            Some((text, "update")) => Some((text, "change")),
            other => other,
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

/// Returns the fstab content `text` without the entries for `mount_point`, or `None` if it has
/// none. If `device` is given, only the entries of that device are removed.
pub(super) fn without(text: &str, mount_point: &str, device: Option<&str>) -> Option<String> {
    let is_unwanted = |line: &str| {
        FstabEntry::parse(line).is_some_and(|entry| {
            entry.is_at(mount_point) && device.is_none_or(|device| device == entry.device)
        })
    };
    let has_entry = text.lines().any(is_unwanted);
    has_entry.then(|| join_lines(text.lines().filter(|line| !is_unwanted(line))))
}

/// Decodes the escaped spaces and tabs in an fstab field, or in an argument that is written like
/// one.
pub(super) fn unescaped(field: &str) -> String {
    field.replace(r"\040", " ").replace(r"\ ", " ").replace(r"\011", "\t")
}
