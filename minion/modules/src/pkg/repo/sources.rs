//! Parses and edits the two formats of sources.list(5): one line for each repository, and deb822
//! stanzas.
//!
//! Lines and stanzas that are not edited are written back byte for byte.

use crate::validate::join_lines;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Options of the one-line format, each with the name of its field in a deb822 stanza. Other
/// options have the same name in both formats.
const FIELDS: [(&str, &str); 5] = [
    ("arch", "Architectures"),
    ("lang", "Languages"),
    ("target", "Targets"),
    ("signed-by", "Signed-By"),
    ("trusted", "Trusted"),
];

/// One apt repository in a sources file.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SourceEntry {
    pub(super) enabled: bool,
    /// The type of the repository, `deb` or `deb-src`.
    pub(super) kind: String,
    /// The options, such as `arch`, by name. Several values of one option are separated by commas.
    pub(super) options: BTreeMap<String, String>,
    pub(super) uri: String,
    /// The suite, such as `bookworm`.
    pub(super) dist: String,
    /// The components, such as `main`.
    pub(super) comps: Vec<String>,
    pub(super) comment: String,
}

impl SourceEntry {
    /// Parses a line such as `deb [arch=amd64] URI SUITE COMPONENT #comment`. A commented-out line
    /// gives a disabled entry. Returns `None` if the line is not an entry.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let enabled = !line.trim_start().starts_with('#');
        let line = line.trim_start_matches(['#', ' ', '\t']);
        let (line, comment) = line.split_once('#').unwrap_or((line, ""));
        let (kind, rest) =
            line.split_once([' ', '\t']).filter(|(kind, _)| matches!(*kind, "deb" | "deb-src"))?;
        let (options, rest) = rest
            .trim_start()
            .strip_prefix('[')
            .map_or(Some(("", rest)), |rest| rest.split_once(']'))?;

        let options = options.split_whitespace().filter_map(|option| option.split_once('='));
        let mut words = rest.split_whitespace().map(str::to_owned);
        Some(Self {
            enabled,
            kind: kind.into(),
            options: options.map(|(name, value)| (name.into(), value.into())).collect(),
            uri: words.next().filter(|uri| uri.contains(':'))?,
            dist: words.next()?,
            comps: words.collect(),
            comment: comment.trim().into(),
        })
    }

    /// Returns whether both entries have the same type, URI and suite and share a component (unless
    /// this entry has none). apt would warn about such a pair as duplicates.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        (&self.kind, self.uri.trim_end_matches('/'), &self.dist)
            == (&other.kind, other.uri.trim_end_matches('/'), &other.dist)
            && (self.comps.is_empty() || self.comps.iter().any(|comp| other.comps.contains(comp)))
    }

    pub(super) fn architectures(&self) -> BTreeSet<&str> {
        self.options.get("arch").into_iter().flat_map(|list| list.split(',')).collect()
    }

    /// Returns whether this entry already is what `desired` requests. The order of components is
    /// ignored, and so is the comment if `desired` has none.
    pub(super) fn satisfies(&self, desired: &Self) -> bool {
        self.overlaps(desired)
            && (self.enabled, &self.options) == (desired.enabled, &desired.options)
            && BTreeSet::from_iter(&self.comps) == BTreeSet::from_iter(&desired.comps)
            && (desired.comment.is_empty() || self.comment == desired.comment)
    }

    /// Returns whether this entry [satisfies](Self::satisfies) `desired`, and also agrees with it
    /// on a slash at the end of the URI.
    pub(super) fn is_exactly(&self, desired: &Self) -> bool {
        self.satisfies(desired) && self.uri == desired.uri
    }

    /// Returns the stanza that has `entries`, which is the opposite of [`Self::expanded`]. Returns
    /// `None` if there are no entries.
    fn collapsed(entries: &[Self]) -> Option<Self> {
        let list = |field: fn(&Self) -> &str| {
            let mut items: Vec<&str> = Vec::new();
            for item in entries.iter().map(field) {
                if !items.contains(&item) {
                    items.push(item);
                }
            }
            items.join(" ")
        };

        Some(Self {
            kind: list(|entry| entry.kind.as_str()),
            uri: list(|entry| entry.uri.as_str()),
            dist: list(|entry| entry.dist.as_str()),
            ..entries.first()?.clone()
        })
    }

    /// Formats the entry in the one-line format, without a line ending.
    pub(super) fn line(&self) -> String {
        let options: Vec<String> =
            self.options.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let mut words = vec![format!("{}{}", if self.enabled { "" } else { "# " }, self.kind)];
        words.extend((!options.is_empty()).then(|| format!("[{}]", options.join(" "))));
        words.extend([&self.uri, &self.dist].into_iter().chain(&self.comps).cloned());
        words.extend((!self.comment.is_empty()).then(|| format!("#{}", self.comment)));
        words.join(" ")
    }

    /// Returns the single entries of a stanza whose type, URI and suite are lists with spaces
    /// between their items.
    pub(super) fn expanded(&self) -> Vec<Self> {
        Self::parse_stanza(&self.stanza())
    }

    /// Returns whether `entries` are exactly those that this stanza requests, in any order.
    fn is_satisfied_by(&self, entries: &[Self]) -> bool {
        let desired = self.expanded();
        desired.iter().all(|desired| entries.iter().any(|entry| entry.is_exactly(desired)))
            && entries.iter().all(|entry| desired.iter().any(|desired| entry.satisfies(desired)))
    }

    /// Formats the entry as a deb822 stanza.
    fn stanza(&self) -> String {
        let mut lines = Vec::from_iter(
            (!self.comment.is_empty()).then(|| format!("# {}", self.comment.replace('\n', "\n# "))),
        );
        lines.push(format!("Types: {}\nURIs: {}\nSuites: {}", self.kind, self.uri, self.dist));
        lines.extend(
            (!self.comps.is_empty()).then(|| format!("Components: {}", self.comps.join(" "))),
        );

        for (name, value) in &self.options {
            let field = FIELDS
                .iter()
                .find(|(option, _)| option == name)
                .map_or(name.as_str(), |(_, field)| field);
            lines.push(format!("{field}: {}", value.replace(',', " ")));
        }

        lines.extend((!self.enabled).then(|| "Enabled: no".into()));
        join_lines(lines)
    }

    /// Parses a stanza of an apt `.sources` file (the deb822 format) into one entry for each
    /// combination of its types, URIs and suites.
    fn parse_stanza(stanza: &str) -> Vec<Self> {
        // Split the stanza into comments and fields. An indented line continues a field.
        let mut common = Self { enabled: true, ..Self::default() };
        let mut fields = Vec::<(String, String)>::new();
        for line in stanza.lines() {
            if let Some(comment) = line.strip_prefix('#') {
                common.comment = format!("{}\n{}", common.comment, comment.trim()).trim().into();
            } else if let Some((_, value)) =
                fields.last_mut().filter(|_| line.starts_with([' ', '\t']))
            {
                value.extend(["\n", line]);
            } else if let Some((field, value)) = line.split_once(':') {
                fields.push((field.to_lowercase(), value.trim().into()));
            }
        }

        // Types, URIs and suites multiply the entries. All other fields are shared by them.
        let [mut kinds, mut uris, mut dists]: [Vec<String>; 3] = Default::default();
        for (field, value) in fields {
            let words: Vec<String> = value.split_whitespace().map(Into::into).collect();
            match field.as_str() {
                "types" => kinds = words,
                "uris" => uris = words,
                "suites" => dists = words,
                "components" => common.comps = words,
                "enabled" => {
                    common.enabled =
                        !matches!(value.to_lowercase().as_str(), "no" | "false" | "off" | "0")
                }
                _ => {
                    // Any other field is an option. `FIELDS` gives its name in the one-line format.
                    let option =
                        FIELDS.iter().find(|(_, known)| known.eq_ignore_ascii_case(&field));
                    // A value with several lines, such as an embedded key, stays unchanged.
                    let value = if value.contains('\n') { value } else { words.join(",") };
                    common
                        .options
                        .insert(option.map_or(field, |(option, _)| (*option).into()), value);
                }
            }
        }

        let mut entries = Vec::new();
        for (kind, uri) in kinds.iter().flat_map(|kind| uris.iter().map(move |uri| (kind, uri))) {
            let entry = |dist: &String| Self {
                kind: kind.clone(),
                uri: uri.clone(),
                dist: dist.clone(),
                ..common.clone()
            };
            entries.extend(dists.iter().map(entry));
        }

        entries
    }
}

/// An apt sources file. It has the deb822 format if its name ends in `.sources`, and the one-line
/// format otherwise.
pub(super) struct SourceFile {
    pub(super) path: PathBuf,
    pub(super) text: String,
}

impl SourceFile {
    pub(super) fn entries(&self) -> impl Iterator<Item = SourceEntry> {
        self.blocks().flat_map(|(_, entries)| entries)
    }

    /// Returns the file's text after applying `edit` to each entry. `edit` returns `None` to remove
    /// an entry. Lines and stanzas whose entries do not change are preserved exactly.
    pub(super) fn edited(
        &self,
        mut edit: impl FnMut(SourceEntry) -> Option<SourceEntry>,
    ) -> String {
        let mut text = String::new();
        for (block, entries) in self.blocks() {
            let edited: Vec<SourceEntry> = entries.iter().cloned().filter_map(&mut edit).collect();
            if edited == entries {
                self.end_block(&mut text);
                text.push_str(block);
            } else {
                for entry in &edited {
                    self.append(&mut text, entry);
                }
            }
        }
        text
    }

    /// Returns the file's text without the repository `unwanted`.
    ///
    /// As in Salt, a stanza with exactly the components of `unwanted` loses that suite, for all its
    /// types and URIs. Any other stanza loses the components.
    pub(super) fn without(&self, unwanted: &SourceEntry) -> String {
        let is_match = |entry: &SourceEntry| {
            entry.overlaps(unwanted) && entry.architectures() == unwanted.architectures()
        };

        let mut text = String::new();
        for (block, mut entries) in self.blocks() {
            let Some(matching) = entries.iter().find(|entry| is_match(entry)) else {
                self.end_block(&mut text);
                text.push_str(block);
                continue;
            };

            if BTreeSet::from_iter(&matching.comps) == BTreeSet::from_iter(&unwanted.comps) {
                entries.retain(|entry| entry.dist != unwanted.dist);
            } else {
                for entry in &mut entries {
                    entry.comps.retain(|comp| !unwanted.comps.contains(comp));
                }
                entries.retain(|entry| !entry.comps.is_empty());
            }

            if let Some(rest) = SourceEntry::collapsed(&entries) {
                self.append(&mut text, &rest);
            }
        }
        text
    }

    /// Returns the first stanza that has an entry for which `is_match` holds.
    pub(super) fn find_stanza(
        &self,
        is_match: impl Fn(&SourceEntry) -> bool,
    ) -> Option<SourceEntry> {
        let (_, entries) = self.blocks().find(|(_, entries)| entries.iter().any(&is_match))?;
        SourceEntry::collapsed(&entries)
    }

    /// Returns the file's text with `stanza` in place of the first stanza that has an entry for
    /// which `is_replaced` holds, or else at the end.
    pub(super) fn with_stanza(
        &self,
        stanza: &SourceEntry,
        is_replaced: impl Fn(&SourceEntry) -> bool,
    ) -> String {
        let mut text = String::new();
        let mut is_written = false;
        for (block, entries) in self.blocks() {
            if is_written || !entries.iter().any(&is_replaced) {
                self.end_block(&mut text);
                text.push_str(block);
                continue;
            }

            if stanza.is_satisfied_by(&entries) {
                return self.text.clone();
            }
            self.append(&mut text, stanza);
            is_written = true;
        }

        if !is_written {
            self.append(&mut text, stanza);
        }
        text
    }

    /// Returns the text that the file has if it holds the entries of `stanza` and no others.
    pub(super) fn with_only_stanza(&self, stanza: &SourceEntry) -> String {
        if stanza.is_satisfied_by(&Vec::from_iter(self.entries())) {
            self.text.clone()
        } else {
            stanza.stanza()
        }
    }

    /// Appends `entry` to `text` in this file's format.
    pub(super) fn append(&self, text: &mut String, entry: &SourceEntry) {
        self.end_block(text);
        text.push_str(&if self.is_deb822() { entry.stanza() } else { entry.line() + "\n" });
    }

    /// Appends line endings to a non-empty `text` until a new entry can follow. That takes a
    /// newline in the one-line format, and a blank line in the deb822 format.
    fn end_block(&self, text: &mut String) {
        while !text.is_empty() && !text.ends_with(self.separator()) {
            text.push_str(if text.ends_with('\n') { &self.separator()[1..] } else { "\n" });
        }
    }

    /// Splits the file into lines or stanzas, and returns the text of each with its parsed entries.
    fn blocks(&self) -> impl Iterator<Item = (&str, Vec<SourceEntry>)> {
        self.text.split_inclusive(self.separator()).map(|block| {
            (
                block,
                if self.is_deb822() {
                    SourceEntry::parse_stanza(block)
                } else {
                    Vec::from_iter(SourceEntry::parse(block))
                },
            )
        })
    }

    /// Returns the text that separates entries: a newline, or a blank line in the deb822 format.
    fn separator(&self) -> &'static str {
        match (self.is_deb822(), self.text.contains("\n\r\n")) {
            (true, true) => "\n\r\n",
            (true, false) => "\n\n",
            (false, _) => "\n",
        }
    }

    pub(super) fn is_deb822(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == "sources")
    }
}
