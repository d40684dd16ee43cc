//! Parses and prints a crontab in Salt's layout, so that Salt and Saltern find each other's jobs.
//!
//! ```text
//!   the user's own lines
//!   # Lines below here are managed by Salt, do not edit
//!   variables, then jobs with five fields, then those with `@`
//! ```
//!
//! Parsing and printing a crontab loses no lines, except for empty lines below the marker.

use crate::validate::join_lines;
use std::fmt;

/// The line that separates the user's own lines from the managed ones.
const MANAGED_MARKER: &str = "# Lines below here are managed by Salt, do not edit";
/// The prefix of a job's identifier in the comment above the job.
const IDENTIFIER: &str = "SALT_CRON_IDENTIFIER:";
/// The identifier that old versions of Salt wrote for a job that has none.
const NO_IDENTIFIER: &str = "NO ID SET";
/// The prefix of a job that is commented out.
const DISABLED: &str = "#DISABLED#";

/// A parsed crontab.
#[derive(Debug, Default)]
pub(super) struct Crontab {
    /// The user's own lines, above the "managed by Salt" comment. They are preserved unchanged.
    pub(super) unmanaged_lines: Vec<String>,
    /// The managed environment variables, as names and values.
    pub(super) variables: Vec<(String, String)>,
    pub(super) jobs: Vec<CronJob>,
    /// The lines below the "managed by Salt" comment that belong to no job or variable. They are
    /// printed last.
    other_lines: Vec<String>,
}

/// A managed job in a crontab.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct CronJob {
    /// The schedule: five time fields, or a single keyword such as `@daily`.
    pub(super) times: Vec<String>,
    pub(super) command: String,
    /// The name that identifies the job even when its command changes.
    pub(super) identifier: Option<String>,
    pub(super) comment: Option<String>,
    /// Whether the job is commented out.
    pub(super) disabled: bool,
}

impl Crontab {
    /// Parses the text of a crontab. Below the "managed by Salt" line, comment lines belong to the
    /// job that follows them.
    pub(super) fn parse(text: &str) -> Self {
        let mut lines = text.lines();
        let unmanaged =
            lines.by_ref().take_while(|line| *line != MANAGED_MARKER).map(Into::into).collect();
        let mut table = Self { unmanaged_lines: unmanaged, ..Self::default() };
        let mut comments = Vec::new();
        for line in
            lines.map(str::trim_start).filter(|line| !line.is_empty() && *line != MANAGED_MARKER)
        {
            if let Some(job) = CronJob::parse(line, &comments) {
                table.jobs.push(job);
                comments.clear();
            } else if line.starts_with('#') {
                comments.push(line);
            } else if let Some((name, value)) = line.split_once('=') {
                table.variables.push((name.trim().into(), value.trim().into()));
            } else {
                table.other_lines.push(line.into());
            }
        }

        table.other_lines.extend(comments.into_iter().map(Into::into));
        table
    }

    /// Returns the index of the job with `identifier`, or else of a job that has no identifier and
    /// runs `command`.
    pub(super) fn position(&self, command: &str, identifier: Option<&str>) -> Option<usize> {
        let matches = |job: &CronJob| job.matches(command, identifier);
        let identified = self.jobs.iter().position(|job| job.has_identifier() && matches(job));
        identified.or_else(|| self.jobs.iter().position(matches))
    }

    /// Returns the crontab as the text to install.
    pub(super) fn text(&self) -> String {
        let variables = self.variables.iter().map(|(name, value)| format!("{name}={value}"));
        let (special, timed): (Vec<&CronJob>, Vec<&CronJob>) =
            self.jobs.iter().partition(|job| job.is_special());
        let jobs = timed.into_iter().chain(special).map(CronJob::to_string);
        join_lines(
            self.unmanaged_lines
                .iter()
                .cloned()
                .chain([MANAGED_MARKER.into()])
                .chain(variables)
                .chain(jobs)
                .chain(self.other_lines.clone()),
        )
    }
}

impl CronJob {
    /// Returns whether the job's schedule is a keyword such as `@daily`.
    pub(super) fn is_special(&self) -> bool {
        self.times.len() == 1
    }

    /// Returns whether this job has `identifier`, or has no identifier and runs `command`.
    pub(super) fn matches(&self, command: &str, identifier: Option<&str>) -> bool {
        if self.has_identifier() {
            self.identifier.as_deref() == identifier
        } else {
            self.command == command
        }
    }

    /// Returns whether the two jobs are equal, apart from a line break at the end of the comment.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        let trimmed = |job: &Self| Self {
            comment: job.comment.as_ref().map(|comment| comment.trim_end().to_owned()),
            ..job.clone()
        };
        trimmed(self) == trimmed(other)
    }

    fn has_identifier(&self) -> bool {
        self.identifier.as_deref().is_some_and(|identifier| identifier != NO_IDENTIFIER)
    }

    /// Parses a job from its crontab line and the comment lines above it. Returns `None` if the
    /// line is not a job.
    fn parse(line: &str, comments: &[&str]) -> Option<Self> {
        let mut rest = line.strip_prefix(DISABLED).unwrap_or(line);
        let field_count = match rest.chars().next()? {
            '@' => 1,
            '0'..='9' | '*' | '~' => 5,
            _ => return None,
        };
        let mut times = Vec::new();
        for _ in 0..field_count {
            let (field, remainder) = rest.split_once([' ', '\t'])?;
            times.push(field.into());
            rest = remainder.trim_start();
        }

        let comments = comments.join("\n");

        // Use the last identifier. An earlier one belongs to a job whose line was deleted by hand.
        let (before, from_identifier) = comments.rsplit_once(IDENTIFIER).unwrap_or((&comments, ""));
        let (identifier, after) =
            from_identifier.split_at(from_identifier.find('\n').unwrap_or(from_identifier.len()));

        // A comment that ends with a line break puts the identifier on a line of its own.
        let ending = if before.ends_with("\n#  ") { "\n" } else { "" };
        Some(Self {
            times,
            command: rest.trim_end().into(),
            identifier: (!identifier.is_empty()).then(|| identifier.trim().into()),
            comment: normalize_comment(&format!("{before}{after}")).map(|comment| comment + ending),
            disabled: line.starts_with(DISABLED),
        })
    }
}

impl fmt::Display for CronJob {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let comment = self.comment.iter().map(|comment| comment.replace('\n', "\n# "));
        let head: Vec<String> = comment
            .chain(self.identifier.iter().map(|name| format!("{IDENTIFIER}{name}")))
            .collect();
        if !head.is_empty() {
            writeln!(out, "# {}", head.join(" "))?;
        }

        write!(
            out,
            "{}{} {}",
            if self.disabled { DISABLED } else { "" },
            self.times.join(" "),
            self.command
        )
    }
}

/// Normalizes a job's comment to the form that it has when it is read back from a crontab: without
/// `#` prefixes and surrounding whitespace. Returns `None` if nothing is left.
pub(super) fn normalize_comment(text: &str) -> Option<String> {
    let text = join_lines(text.lines().map(|line| line.trim_start_matches(['#', ' ']).trim_end()));
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identifier_on_its_own_line_stays_there() {
        let text = format!("{MANAGED_MARKER}\n# a\n#  SALT_CRON_IDENTIFIER:1\n5 3 * * * backup\n");
        assert_eq!(Crontab::parse(&text).text(), text);
    }

    #[test]
    fn a_job_with_the_placeholder_of_old_salt_is_found_by_its_command() {
        let job = "# SALT_CRON_IDENTIFIER:NO ID SET\n5 3 * * * backup";
        let table = Crontab::parse(&format!("{MANAGED_MARKER}\n{job}\n"));
        for identifier in [None, Some("nightly"), Some(NO_IDENTIFIER)] {
            assert_eq!(table.position("backup", identifier), Some(0));
            assert_eq!(table.position("other", identifier), None);
        }
    }
}
