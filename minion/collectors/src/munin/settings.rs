//! Reads the settings of Munin's plugins from the files of `plugin-conf.d`.
//!
//! ```text
//!   [mysql*]
//!   user root
//!   group adm, (optional-group)
//!   env.mysqlopts --defaults-file=/etc/mysql/debian.cnf
//! ```
//!
//! As in Munin, a section with the plugin's exact name takes precedence over those with a `*`, and
//! among these the one that sorts last, which is the most specific.

use super::list_files;
use crate::program::Group;
use saltern_wire::target::Glob;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

/// The settings of one plugin, or of one section. `None` means that a setting is not given.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub user: Option<String>,
    pub groups: Option<Vec<Group>>,
    /// The command line that runs the plugin. It is not empty.
    pub command: Option<String>,
    pub timeout: Option<Duration>,
    /// The other host that the plugin measures, such as a switch.
    pub host_name: Option<String>,
    pub environment: BTreeMap<String, String>,
    /// The message about an invalid line. The plugin does not run, because the line may have been
    /// meant to restrict it.
    pub problem: Option<String>,
}

/// The sections of all files, by the text between their brackets.
#[derive(Debug, Default)]
pub(super) struct Sections(BTreeMap<String, Settings>);

impl Sections {
    /// Reads the files in `dir`, which does not have to exist. Later files override earlier ones.
    ///
    /// Fails with a message for the operator if a file cannot be read.
    pub(crate) fn load(dir: &Path) -> Result<Self, String> {
        let mut sections = Self::default();
        let names = match list_files(dir) {
            Ok(names) => names,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(sections),
            Err(error) => return Err(format!("cannot list {dir:?}: {error}")),
        };

        for name in names {
            let path = dir.join(&name);
            if path.is_file() {
                let bytes = std::fs::read(&path)
                    .map_err(|error| format!("cannot read {path:?}: {error}"))?;
                sections.add_file(&name, &String::from_utf8_lossy(&bytes));
            }
        }
        Ok(sections)
    }

    /// Returns the settings that apply to the plugin `name`.
    pub fn settings_of(&self, name: &str) -> Settings {
        let mut settings = Settings::default();
        for (pattern, section) in &self.0 {
            if pattern.contains('*') && Glob::new(pattern).matches(name) {
                settings.override_with(section);
            }
        }
        if let Some(section) = self.0.get(name) {
            settings.override_with(section);
        }
        settings
    }

    fn add_file(&mut self, file_name: &str, text: &str) {
        // Munin ignores the lines before the first section, so files such as README do no harm.
        let mut current = None;
        for (index, line) in text.lines().enumerate() {
            let line = strip_comment(line);
            let line = line.trim();
            if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                current = Some(name.trim().to_owned());
            } else if !line.is_empty()
                && let Some(name) = &current
            {
                // The message does not quote the line, which may contain a password.
                let section = self.0.entry(name.clone()).or_default();
                if section.set(line).is_none() {
                    section.problem = Some(format!(
                        "line {} of its settings in {file_name:?} is invalid; give user, group, \
                         command, timeout, host_name or env.NAME, followed by a value",
                        index + 1
                    ));
                }
            }
        }
    }
}

impl Settings {
    /// Applies one line of a section. Returns `None` if the line is invalid.
    fn set(&mut self, line: &str) -> Option<()> {
        let (key, value) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let value = value.trim();
        if let Some(name) = key.strip_prefix("env.") {
            self.environment.insert(name.into(), value.into());
            return Some(());
        }

        match key {
            _ if value.is_empty() => return None,
            "user" => self.user = Some(value.into()),
            "group" => self.groups = Some(value.split(',').map(parse_group).collect()),
            "command" => self.command = Some(value.into()),
            "timeout" => self.timeout = Some(Duration::from_secs(value.parse().ok()?)),
            "host_name" => self.host_name = Some(value.into()),
            _ => return None,
        }
        Some(())
    }

    fn override_with(&mut self, section: &Self) {
        let section = section.clone();
        self.user = section.user.or(self.user.take());
        self.groups = section.groups.or(self.groups.take());
        self.command = section.command.or(self.command.take());
        self.timeout = section.timeout.or(self.timeout);
        self.host_name = section.host_name.or(self.host_name.take());
        self.environment.extend(section.environment);
        self.problem = section.problem.or(self.problem.take());
    }
}

/// Parses a group's name. In parentheses, the group is optional.
fn parse_group(text: &str) -> Group {
    let text = text.trim();
    let optional = text.strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
    Group { name: optional.unwrap_or(text).into(), is_optional: optional.is_some() }
}

/// Removes the text from the first `#` on. A `\#` stands for the character itself.
fn strip_comment(line: &str) -> String {
    let start = line.match_indices('#').find(|(at, _)| !line[..*at].ends_with('\\'));
    line[..start.map_or(line.len(), |(at, _)| at)].replace(r"\#", "#")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings_of(name: &str, text: &str) -> Settings {
        let mut sections = Sections::default();
        sections.add_file("munin-node", text);
        sections.settings_of(name)
    }

    #[test]
    fn the_most_specific_section_wins_for_each_setting() {
        let text = "[if_err_eth0]\nenv.a exact\n\
                    [if_err_*]\nuser nobody\nenv.a specific\nenv.b specific\n\
                    [if_*]\nuser root\ntimeout 3\nenv.b general\n\
                    [other]\ntimeout 9\n";

        let settings = settings_of("if_err_eth0", text);

        assert_eq!(settings.user.as_deref(), Some("nobody"));
        assert_eq!(settings.timeout, Some(Duration::from_secs(3)));
        assert_eq!(settings.environment["a"], "exact");
        assert_eq!(settings.environment["b"], "specific");
        assert_eq!(settings_of("if_eth0", text).user.as_deref(), Some("root"));
        assert_eq!(settings_of("load", text), Settings::default());
    }

    #[test]
    fn comments_and_optional_groups_are_understood() {
        let settings = settings_of("a", "[a] # mail\ngroup adm, (exim)\nenv.key x\\#y z # why\n");

        assert_eq!(settings.environment["key"], "x#y z");
        assert_eq!(
            settings.groups.unwrap(),
            [
                Group { name: "adm".into(), is_optional: false },
                Group { name: "exim".into(), is_optional: true }
            ]
        );
    }

    #[test]
    fn an_invalid_line_affects_only_its_section_and_is_not_quoted() {
        let text = "[a]\npassword hunter2\n[b]\nuser root\n";

        let problem = settings_of("a", text).problem.unwrap();

        assert!(problem.starts_with("line 2 ") && !problem.contains("hunter2"), "{problem}");
        assert_eq!(settings_of("b", text).problem, None);
    }
}
