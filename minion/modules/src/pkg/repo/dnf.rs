//! Manages dnf repositories, which are sections of the files in `/etc/yum.repos.d`. Settings that a
//! state does not mention are left unchanged.

use super::RepoChange;
use super::sections::{Section, sections};
use crate::validate::{checked_line, checked_word};
use crate::{Args, ArgumentError, FunctionError, Host};
use saltern_wire::Value;

const DIR: &str = "/etc/yum.repos.d";

/// The alternative settings for a repository's location. A state that sets one of them removes the
/// others.
const LOCATIONS: [&str; 3] = ["baseurl", "mirrorlist", "metalink"];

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
    Ok(sections(host, DIR)?.into_iter().find(|section| is_match(&section.id)))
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
            let mut section = Section::new(DIR, args.word("name", ".-_:")?);
            section.set("name", section.id.clone());
            section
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
    let before = section.clone();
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

    // Repositories are enabled by default, so do not add `enabled=1` to an existing section.
    if !enabled || section.is_new() || section.get("enabled").is_some() {
        section.set("enabled", u8::from(enabled).to_string());
    }

    if args.get("comments").is_some() {
        let comment = |text: &String| {
            checked_line("comments", format!("# {}", text.trim_start_matches(['#', ' '])).trim())
        };
        section.comments = args.texts("comments")?.iter().map(comment).collect::<Result<_, _>>()?;
    }

    section.change_from(host, &before, Value::String)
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
        let mut settings = section.describe(Value::String);
        settings.insert("file".into(), section.path.to_string_lossy().into());
        (section.id, settings)
    };
    Ok(sections(host, DIR)?.into_iter().map(describe).collect())
}
