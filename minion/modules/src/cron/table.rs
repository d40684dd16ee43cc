//! A crontab in Salt's layout, so that either program finds the other's jobs.
//!
//! ```text
//!   the user's own lines
//!   # Lines below here are managed by Salt, do not edit
//!   variables, then jobs with five fields, then those with `@`
//! ```
//!
//! **Invariant.** No line is lost but empty ones below the mark.

use crate::words::file_of;
use std::fmt;

const MARK: &str = "# Lines below here are managed by Salt, do not edit";
const IDENTIFIER: &str = "SALT_CRON_IDENTIFIER:";
const DISABLED: &str = "#DISABLED#";

#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) own: Vec<String>,
    pub(super) variables: Vec<(String, String)>,
    pub(super) jobs: Vec<Job>,
    /// Lines below the mark that belong to no job.
    strays: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Job {
    /// Five fields, or one such as `@daily`.
    pub(super) times: Vec<String>,
    pub(super) command: String,
    pub(super) identifier: Option<String>,
    pub(super) comment: Option<String>,
    pub(super) disabled: bool,
}

impl Table {
    pub(super) fn parse(text: &str) -> Self {
        let mut lines = text.lines();
        let own = lines.by_ref().take_while(|line| *line != MARK).map(Into::into).collect();
        let mut table = Self { own, ..Self::default() };
        let mut comments = Vec::new();
        for line in lines.map(str::trim_start).filter(|line| !line.is_empty() && *line != MARK) {
            if let Some(job) = Job::parse(line, &comments) {
                table.jobs.push(job);
                comments.clear();
            } else if line.starts_with('#') {
                comments.push(line);
            } else if let Some((name, value)) = line.split_once('=') {
                table.variables.push((name.trim().into(), value.trim().into()));
            } else {
                table.strays.push(line.into());
            }
        }

        table.strays.extend(comments.into_iter().map(Into::into));
        table
    }

    /// The job with this identifier, or else one without any that has this command.
    pub(super) fn position(&self, command: &str, identifier: Option<&str>) -> Option<usize> {
        let identified = self
            .jobs
            .iter()
            .position(|job| identifier.is_some() && job.identifier.as_deref() == identifier);
        identified.or_else(|| {
            self.jobs.iter().position(|job| job.identifier.is_none() && job.command == command)
        })
    }

    pub(super) fn text(&self) -> String {
        let variables = self.variables.iter().map(|(name, value)| format!("{name}={value}"));
        let (special, timed): (Vec<&Job>, Vec<&Job>) =
            self.jobs.iter().partition(|job| job.is_special());
        let jobs = timed.into_iter().chain(special).map(Job::to_string);
        file_of(
            self.own
                .iter()
                .cloned()
                .chain([MARK.into()])
                .chain(variables)
                .chain(jobs)
                .chain(self.strays.clone()),
        )
    }
}

impl Job {
    pub(super) fn is_special(&self) -> bool {
        self.times.len() == 1
    }

    fn parse(line: &str, comments: &[&str]) -> Option<Self> {
        let mut rest = line.strip_prefix(DISABLED).unwrap_or(line);
        let count = match rest.chars().next()? {
            '@' => 1,
            '0'..='9' | '*' | '~' => 5,
            _ => return None,
        };
        let mut times = Vec::new();
        for _ in 0..count {
            let (field, behind) = rest.split_once([' ', '\t'])?;
            times.push(field.into());
            rest = behind.trim_start();
        }

        let comments = comments.join("\n");

        // An earlier identifier is that of a job whose line was deleted by hand.
        let (before, named) = comments.rsplit_once(IDENTIFIER).unwrap_or((&comments, ""));
        let (identifier, after) = named.split_at(named.find('\n').unwrap_or(named.len()));
        Some(Self {
            times,
            command: rest.trim_end().into(),
            identifier: (!identifier.is_empty()).then(|| identifier.trim().into()),
            comment: comment(&format!("{before}{after}")),
            disabled: line.starts_with(DISABLED),
        })
    }
}

impl fmt::Display for Job {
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

/// A comment as it is read back from a crontab.
pub(super) fn comment(text: &str) -> Option<String> {
    let text = file_of(text.lines().map(|line| line.trim_start_matches(['#', ' ']).trim_end()));
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}
