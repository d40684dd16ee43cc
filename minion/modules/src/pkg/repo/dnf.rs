//! Manages dnf repositories, which are sections of the files in `/etc/yum.repos.d`. Settings that a
//! state does not mention are left unchanged.

use super::RepoChange;
use crate::host::without_password;
use crate::validate::{checked_line, checked_word, join_lines};
use crate::{Args, ArgumentError, FunctionError, Host};
use saltern_wire::{Map, Value};
use std::ops::Range;
use std::path::{Path, PathBuf};

const DIR: &str = "/etc/yum.repos.d";

/// The alternative settings for a repository's location. A state that sets one of them removes the
/// others.
const LOCATIONS: [&str; 3] = ["baseurl", "mirrorlist", "metalink"];

/// The section of a `.repo` file that defines one repository.
#[derive(Default)]
struct Section {
    id: String,
    /// The file that contains the section.
    path: PathBuf,
    /// The byte range of the section in its file. Empty for a new section.
    range: Range<usize>,
    settings: Vec<(String, String)>,
    /// The comments and any other lines that are not settings.
    comments: Vec<String>,
}

impl Section {
    fn set(&mut self, name: &str, value: String) {
        match self.settings.iter_mut().find(|(known, _)| known == name) {
            Some((_, old)) => *old = value,
            None => self.settings.push((name.into(), value)),
        }
    }

    /// Returns the section as text: its header, its settings, and then its comments.
    fn text(&self) -> String {
        let settings = self
            .settings
            .iter()
            .map(|(name, value)| format!("{name}={}", value.replace('\n', "\n ")));
        join_lines(
            [format!("[{}]", self.id)].into_iter().chain(settings).chain(self.comments.clone()),
        )
    }

    /// Returns the change that replaces this section in its file with the text `section`.
    fn replace_with(&self, host: &Host, section: &str) -> Result<RepoChange, FunctionError> {
        let text = host.read_config(&self.path)?;
        let before = text.get(..self.range.start);
        let after = text.get(self.range.end..);
        let text = [before.unwrap_or_default(), section, after.unwrap_or_default()].concat();
        Ok(RepoChange { files: vec![(self.path.clone(), text)], ..RepoChange::default() })
    }
}

/// Parses the sections of all `.repo` files. An indented line continues the previous setting.
fn sections(host: &Host) -> Result<Vec<Section>, FunctionError> {
    let mut sections: Vec<Section> = Vec::new();
    for path in host
        .children(DIR)?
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

/// Returns the section of the repository in the `copr` argument, or else the section whose id is
/// `name`.
fn find(host: &Host, args: &Args) -> Result<Option<Section>, FunctionError> {
    let name = args.required_text("name")?;
    let copr = args.non_empty_line("copr")?;
    let copr_suffix =
        copr.map(|copr| format!(":{}", copr.replace('/', ":").replace('@', "group_")));
    let is_match = |id: &str| {
        copr_suffix
            .as_ref()
            .map_or(id == name, |copr_suffix| id.starts_with("copr:") && id.ends_with(copr_suffix))
    };
    Ok(sections(host)?.into_iter().find(|section| is_match(&section.id)))
}

/// Computes the change that configures the dnf repository in `args`, as enabled or disabled. The
/// result is empty if nothing must change.
///
/// Fails if an argument is malformed, a `.repo` file cannot be read, or a new repository has no
/// location.
pub(super) fn manage(host: &Host, args: &Args, enabled: bool) -> Result<RepoChange, FunctionError> {
    args.at_most_one(&["baseurl", "mirrorlist"])?;
    let has_location = LOCATIONS.iter().any(|name| args.get(name).is_some());

    // Start from the existing section or a new one. dnf itself sets up a new Copr repository.
    let mut section = match find(host, args)? {
        Some(section) => section,
        None if args.get("copr").is_some() => {
            let enable = host.tool("dnf --assumeyes copr enable").arg(args.word("copr", "/.-_@")?);
            return Ok(RepoChange { program: enabled.then_some(enable), ..RepoChange::default() });
        }
        None if has_location => {
            let id = args.word("name", ".-_:")?;
            let path = Path::new(DIR).join(format!("{id}.repo"));
            let settings = vec![("name".into(), id.clone())];
            Section { id, path, settings, ..Section::default() }
        }
        None => {
            return Err(ArgumentError(
                "cannot create a dnf repository without a location; specify baseurl, mirrorlist \
                 or metalink"
                    .into(),
            )
            .into());
        }
    };

    // Drop the location settings that the state replaces, and set the display name.
    let before = section.text();
    section.settings.retain(|(name, _)| {
        !has_location || !LOCATIONS.contains(&name.as_str()) || args.get(name).is_some()
    });
    if let Some(name) = args.non_empty_line("humanname")? {
        section.set("name", name);
    }

    // Every extra argument is a setting. Booleans become 1 or 0, and an empty value removes it.
    for (name, value) in args.keywords() {
        let text =
            value.as_bool().map_or(args.texts(name)?.join(" "), |flag| u8::from(flag).to_string());
        match Vec::from_iter(text.trim().lines().map(str::trim)).join("\n") {
            text if text.is_empty() => section.settings.retain(|(known, _)| known != name),
            text => section.set(&checked_word("a setting", name, "_")?, text),
        }
    }

    // Repositories are enabled by default, so do not add `enabled=1` to an existing section. A new
    // section has an empty byte range.
    if !enabled
        || section.range.is_empty()
        || section.settings.iter().any(|(name, _)| name == "enabled")
    {
        section.set("enabled", u8::from(enabled).to_string());
    }

    if args.get("comments").is_some() {
        let comment = |text: &String| {
            checked_line("comments", format!("# {}", text.trim_start_matches(['#', ' '])).trim())
        };
        section.comments = args.texts("comments")?.iter().map(comment).collect::<Result<_, _>>()?;
    }

    if section.text() == before {
        Ok(RepoChange::default())
    } else {
        section.replace_with(host, &section.text())
    }
}

/// Computes the change that removes the dnf repository in `args`. The result is empty if it does
/// not exist.
///
/// Fails if an argument is malformed or a `.repo` file cannot be read.
pub(super) fn remove(host: &Host, args: &Args) -> Result<RepoChange, FunctionError> {
    find(host, args)?
        .map_or_else(|| Ok(RepoChange::default()), |section| section.replace_with(host, ""))
}

/// Returns the settings of all dnf repositories by id, without passwords, for `pkg.list_repos`.
///
/// Fails if a `.repo` file cannot be read.
pub(super) fn list(host: &Host) -> Result<Value, FunctionError> {
    let describe = |section: Section| {
        let public = section.settings.into_iter().filter(|(name, _)| !name.ends_with("password"));
        let redact = |value: &str| {
            value.split_inclusive([' ', ',', '\n']).map(without_password).collect::<String>()
        };
        let mut settings: Map = public.map(|(name, value)| (name, redact(&value).into())).collect();
        settings.insert("file".into(), section.path.to_string_lossy().into());
        (section.id, settings)
    };
    Ok(sections(host)?.into_iter().map(describe).collect())
}
