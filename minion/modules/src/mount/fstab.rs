//! Entries of fstab(5). Lines that a state is not about stay as they are.

use crate::words::file_of;
use crate::{Args, ArgumentError};

/// The fields, by the names that `match_on` has for them.
const FIELDS: [&str; 6] = ["device", "name", "fstype", "opts", "dump", "pass_num"];

/// File systems of which one device is mounted in several places: an entry is known by its mount
/// point.
const SHARED: &str = "btrfs ceph cgroup debugfs devtmpfs fusectl glusterfs nfs nfs4 none proc \
                      securityfs sysfs tmpfs";

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) device: String,
    pub(super) name: String,
    pub(super) fstype: String,
    pub(super) options: Vec<String>,
    pub(super) dump: u32,
    pub(super) pass_num: u32,
}

impl Entry {
    pub(super) fn parse(line: &str) -> Option<Self> {
        let mut fields =
            line.split_whitespace().take_while(|field| !field.starts_with('#')).map(unescaped);
        Some(Self {
            device: fields.next()?,
            name: fields.next()?,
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

    pub(super) fn is_at(&self, name: &str) -> bool {
        self.name.trim_end_matches('/') == name.trim_end_matches('/')
    }

    /// `text` with this entry, and Salt's word for that change; `None` if it has it.
    pub(super) fn kept_in(
        &self,
        text: &str,
        args: &Args,
    ) -> Result<Option<(String, &'static str)>, ArgumentError> {
        let own = self.comparable();
        let compared = self.identifying_fields(args)?;
        let mut is_there = false;
        let mut is_updated = false;
        let new = file_of(text.lines().map(|line| {
            let other = Self::parse(line).map(|entry| entry.comparable());
            let other = other.filter(|other| compared.iter().all(|at| other[*at] == own[*at]));
            is_there |= other.is_some();
            let differs = other.is_some_and(|other| other != own);
            is_updated |= differs;
            if differs { self.line() } else { line.into() }
        }));

        Ok(if is_there {
            is_updated.then_some((new, "update"))
        } else {
            Some((new + &self.line() + "\n", "new"))
        })
    }

    fn identifying_fields(&self, args: &Args) -> Result<Vec<usize>, ArgumentError> {
        let mut names = args.texts("match_on")?;
        if names.is_empty() || names == ["auto"] {
            names = vec![
                if SHARED.split(' ').any(|fstype| fstype == self.fstype) {
                    "name"
                } else {
                    "device"
                }
                .into(),
            ];
        }

        let unknown =
            |name| ArgumentError(format!("match_on takes {}, not {name}", FIELDS.join(", ")));
        names
            .iter()
            .map(|name| FIELDS.iter().position(|field| field == name).ok_or_else(|| unknown(name)))
            .collect()
    }

    fn comparable(&self) -> [String; 6] {
        let mut plain = Self { name: self.name.trim_end_matches('/').into(), ..self.clone() };
        plain.options.sort();
        plain.fields()
    }

    fn fields(&self) -> [String; 6] {
        let Self { device, name, fstype, options, dump, pass_num } = self;
        let fields =
            [device, name, fstype, &options.join(","), &dump.to_string(), &pass_num.to_string()];
        fields.map(|field| field.replace(' ', r"\040").replace('\t', r"\011"))
    }

    fn line(&self) -> String {
        let [device, name, fstype, options, dump, pass_num] = self.fields();
        format!("{device}\t\t{name}\t{fstype}\t{options}\t{dump} {pass_num}")
    }
}

/// A field of the file, or an argument that is written like one.
pub(super) fn unescaped(field: &str) -> String {
    field.replace(r"\040", " ").replace(r"\ ", " ").replace(r"\011", "\t")
}
