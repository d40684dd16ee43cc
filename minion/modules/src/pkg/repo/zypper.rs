//! Manages zypper repositories, which are sections of the files in `/etc/zypp/repos.d`. Settings
//! that a state does not mention are left unchanged.

use super::RepoChange;
use super::sections::{Section, sections};
use crate::{Args, ArgumentError, FunctionError, Host};
use saltern_wire::Value;

const DIR: &str = "/etc/zypp/repos.d";

/// The priority of a repository that does not set one.
const DEFAULT_PRIORITY: u32 = 99;

/// Computes the change that configures the zypper repository in `args`, as enabled or disabled. The
/// result is empty if nothing must change.
///
/// Fails if an argument is malformed, a `.repo` file cannot be read, or a new repository has no URL
/// of its own.
pub(super) fn manage(host: &Host, args: &Args, enabled: bool) -> Result<RepoChange, FunctionError> {
    let alias = args.word("name", ".-_:+")?;
    let all = sections(host, DIR)?;
    let existing = all.iter().find(|section| section.id == alias).cloned();
    let before = existing.unwrap_or_else(|| Section::new(DIR, alias.clone()));

    let mut section = before.clone();
    section.set("name", args.non_empty_line("humanname")?.unwrap_or(alias));
    set_flag(&mut section, "enabled", Some(enabled));
    let refresh = args.optional_flag("refresh")?;
    set_flag(&mut section, "autorefresh", refresh.or(before.is_new().then_some(false)));

    // As in Salt, `url` and `mirrorlist` only give a new repository its URL.
    let mut url = args.non_empty_line("baseurl")?;
    if before.is_new() {
        url = args.non_empty_line("url")?.or(args.non_empty_line("mirrorlist")?).or(url);
        check_new_url(url.as_deref(), &all)?;
    }
    if let Some(url) = url {
        section.set("baseurl", url);
    }

    // zypper leaves out the default priority.
    if let Some(priority) = args.integer::<u32>("priority")?
        && (priority != DEFAULT_PRIORITY || section.get("priority").is_some())
    {
        section.set("priority", priority.to_string());
    }
    set_flag(&mut section, "gpgcheck", args.optional_flag("gpgcheck")?);
    set_flag(&mut section, "keeppackages", args.optional_flag("cache")?);

    section.change_from(host, &before, parse_setting)
}

/// Computes the change that removes the zypper repository in `args`. The result is empty if it does
/// not exist.
///
/// Fails if a `.repo` file cannot be read.
pub(super) fn remove(host: &Host, args: &Args) -> Result<RepoChange, FunctionError> {
    let alias = args.required_text("name")?;
    match sections(host, DIR)?.into_iter().find(|section| section.id == alias) {
        Some(section) => section.replace_with(host, ""),
        None => Ok(RepoChange::default()),
    }
}

/// Returns the settings of all zypper repositories by alias, without passwords, for
/// `pkg.list_repos`.
///
/// Fails if a `.repo` file cannot be read.
pub(super) fn list(host: &Host) -> Result<Value, FunctionError> {
    let describe = |section: Section| {
        let mut settings = section.describe(parse_setting);
        settings.insert("alias".into(), section.id.clone().into());
        (section.id, settings)
    };
    Ok(sections(host, DIR)?.into_iter().map(describe).collect())
}

/// Checks the URL of a new repository.
///
/// Fails if the URL is missing, or if one of the repositories in `others` already uses it.
fn check_new_url(url: Option<&str>, others: &[Section]) -> Result<(), ArgumentError> {
    if !url.is_some_and(|url| url.contains(':')) {
        return Err(ArgumentError(
            "cannot create a zypper repository without a URL; specify baseurl".into(),
        ));
    }

    match others.iter().find(|other| other.get("baseurl") == url) {
        Some(other) => Err(ArgumentError(format!(
            "the repository {} already has this URL; use that name, or remove it first",
            other.id
        ))),
        None => Ok(()),
    }
}

/// Sets the boolean setting `name`, unless `value` is `None`.
fn set_flag(section: &mut Section, name: &str, value: Option<bool>) {
    if let Some(value) = value {
        section.set(name, u8::from(value).to_string());
    }
}

/// Converts the text of a setting to the value that Salt reports for it.
fn parse_setting(text: String) -> Value {
    match text.as_str() {
        "0" => Value::Bool(false),
        "1" => Value::Bool(true),
        "NONE" => Value::Null,
        _ => Value::String(text),
    }
}
