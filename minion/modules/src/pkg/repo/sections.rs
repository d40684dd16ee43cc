//! Parses and edits the `.repo` files of dnf and zypper, which have one section for each
//! repository. Other sections of an edited file are written back byte for byte.

use super::{RepoChange, differences};
use crate::host::without_password;
use crate::validate::join_lines;
use crate::{FunctionError, Host};
use saltern_wire::{Map, Value};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The section of a `.repo` file that defines one repository.
#[derive(Clone, Default)]
pub(super) struct Section {
    pub(super) id: String,
    /// The file that contains the section.
    pub(super) path: PathBuf,
    /// The byte range of the section in its file. Empty for a new section.
    pub(super) range: Range<usize>,
    pub(super) settings: Vec<(String, String)>,
    /// The comments and any other lines that are not settings.
    pub(super) comments: Vec<String>,
}

impl Section {
    /// Returns an empty section for a new repository, which gets a file of its own in `dir`.
    pub(super) fn new(dir: &str, id: String) -> Self {
        Self { path: Path::new(dir).join(format!("{id}.repo")), id, ..Self::default() }
    }

    /// Returns whether the section is not in its file yet.
    pub(super) fn is_new(&self) -> bool {
        self.range.is_empty()
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.settings.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns the settings without passwords. `parse` converts the text of each.
    pub(super) fn describe(&self, parse: fn(String) -> Value) -> Map {
        let public = self.settings.iter().filter(|(name, _)| !name.ends_with("password"));
        let redact = |value: &str| {
            value.split_inclusive([' ', ',', '\n']).map(without_password).collect::<String>()
        };
        public.map(|(name, value)| (name.clone(), parse(redact(value)))).collect()
    }

    /// Returns the change that turns the section `before` into this one. It is empty if they are
    /// equal. `parse` converts the text of a setting for the state's `changes`.
    pub(super) fn change_from(
        &self,
        host: &Host,
        before: &Self,
        parse: fn(String) -> Value,
    ) -> Result<RepoChange, FunctionError> {
        if self.text() == before.text() {
            return Ok(RepoChange::default());
        }

        let mut change = self.replace_with(host, &self.text())?;
        if !self.is_new() {
            let [old, new] = [before, self].map(|section| {
                let comments = section.comments.iter();
                let comments = comments.map(|line| line.trim_start_matches(['#', ';', ' ']));
                let mut settings = section.describe(parse);
                settings.insert("comments".into(), comments.collect());
                settings
            });
            change.differences = differences(&old, &new);
        }
        Ok(change)
    }

    pub(super) fn set(&mut self, name: &str, value: String) {
        match self.settings.iter_mut().find(|(known, _)| known == name) {
            Some((_, old)) => *old = value,
            None => self.settings.push((name.into(), value)),
        }
    }

    /// Returns the section as text: its header, its settings, and then its comments.
    pub(super) fn text(&self) -> String {
        let settings = self
            .settings
            .iter()
            .map(|(name, value)| format!("{name}={}", value.replace('\n', "\n ")));
        join_lines(
            [format!("[{}]", self.id)].into_iter().chain(settings).chain(self.comments.clone()),
        )
    }

    /// Returns the change that replaces this section in its file with the text `section`.
    pub(super) fn replace_with(
        &self,
        host: &Host,
        section: &str,
    ) -> Result<RepoChange, FunctionError> {
        let text = host.read_config(&self.path)?;
        let before = text.get(..self.range.start);
        let after = text.get(self.range.end..);
        let text = [before.unwrap_or_default(), section, after.unwrap_or_default()].concat();
        Ok(RepoChange { files: vec![(self.path.clone(), text)], ..RepoChange::default() })
    }
}

/// Parses the sections of the `.repo` files in `dir`. An indented line continues the previous
/// setting.
pub(super) fn sections(host: &Host, dir: &str) -> Result<Vec<Section>, FunctionError> {
    let mut sections: Vec<Section> = Vec::new();
    for path in host
        .children(dir)?
        .into_iter()
        .filter(|path| path.extension().is_some_and(|end| end == "repo"))
    {
        // `start..end` is the byte range of the current line in the file.
        let mut end = 0;
        for raw in host.read_config(&path)?.split_inclusive('\n') {
            let start = end;
            let line = raw.trim();
            end += raw.len();

            if let Some(id) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                sections.push(Section {
                    id: id.into(),
                    path: path.clone(),
                    range: start..end,
                    ..Section::default()
                });
            } else if let Some(section) =
                sections.last_mut().filter(|last| last.path == path && !line.is_empty())
            {
                section.range.end = end;

                // The line is a comment, a continuation or a `name=value` setting. Any other line
                // is kept like a comment.
                match (line.split_once('='), section.settings.last_mut()) {
                    _ if line.starts_with(['#', ';']) => section.comments.push(line.into()),
                    (_, Some((_, value))) if raw.starts_with([' ', '\t']) => {
                        value.extend(["\n", line])
                    }
                    (Some((name, value)), _) => section.set(name.trim(), value.trim().into()),
                    (None, _) => section.comments.push(line.into()),
                }
            }
        }
    }

    Ok(sections)
}
