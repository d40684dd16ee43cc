//! The output of the `saltern files` commands in each format.

use crate::output::style::{BAD, HEAD, KEY, PLAIN, TEXT, WARN, paint, sanitize};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::files::{EnvironmentView, FileChange, FileView, PushResult};
use saltern_api_types::revisions::RevisionSummary;
use saltern_model::environment::FileRevision;
use saltern_model::rollback::freeze_notice;
use saltern_model::staging::StagedRevision;
use saltern_wire::Value;
use saltern_wire::files::Source;
use saltern_wire::stale::StaleSource;

/// The output of `files environments`.
pub(super) struct Environments(pub(super) Vec<EnvironmentView>);
/// The output of `files list`.
pub(super) struct FileListOutput(pub(super) Vec<FileView>);
/// The output of `files diff`.
pub(super) struct FileDiffOutput(pub(super) Vec<FileChange>);
/// The output of `files log`.
pub(super) struct FileLogOutput(pub(super) Vec<RevisionSummary>);

impl Printable for PushResult {
    fn document(&self) -> Value {
        document(self)
    }

    fn nested(&self) -> String {
        format!("{self}\n")
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["TREE", "ENVIRONMENT", "REVISION", "CHANGED"]);
        let revision = self.commit.map(|commit| commit.short()).unwrap_or_default();
        let revision = if self.is_staged { format!("{revision} (staged)") } else { revision };
        table.row([
            self.tree.to_string(),
            self.environment.to_string(),
            revision,
            self.changed.to_string(),
        ]);
        table
    }
}

impl Printable for Environments {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        let mut text = String::new();
        for view in &self.0 {
            let EnvironmentView { tree, name, current, masters, stale, hidden, freeze, .. } = view;
            let holders = if masters.is_empty() {
                "no reachable master".into()
            } else {
                sanitize(&masters.join(", "))
            };
            text += &format!(
                "{}: revision {}, on {holders}\n",
                paint(KEY, &format!("{tree}/{name}")),
                current.commit.short()
            );

            if let Some(freeze) = freeze {
                let notice = sanitize(&freeze_notice(*tree, name, current.commit, freeze));
                text += &format!("    {}\n", paint(BAD, &notice));
            }
            if let Some(staged) = &view.staged {
                let waiting = StagedRevision::of(*tree, name, staged).waiting_text();
                text += &format!("    {}: {waiting}\n", paint(WARN, "protected"));
            } else if view.protected {
                text += "    protected: no revision is staged\n";
            }
            for source in &current.sources {
                text += &format!("    {}\n", sanitize(&source_line(source)));
            }
            for StaleSource { source, since, reason, .. } in stale {
                let details = sanitize(&format!("since {since}: {source}: {reason}"));
                text += &format!("    {}   {details}\n", paint(WARN, "stale"));
            }
            for warning in &view.warnings {
                text += &format!("    {} {}\n", paint(WARN, "warning"), sanitize(&warning.message));
            }
            for file in hidden {
                text += &format!("    hidden  {}\n", sanitize(&file.to_string()));
            }
        }

        text
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&[
            "TREE",
            "ENVIRONMENT",
            "REVISION",
            "SINCE",
            "SOURCES",
            "MASTERS",
            "STALE SINCE",
        ]);
        for view in &self.0 {
            let EnvironmentView { tree, name, current, masters, stale, freeze, .. } = view;
            let kinds: Vec<_> = current.sources.iter().map(|source| source.kind.as_str()).collect();
            let revision = current.commit.short() + if freeze.is_some() { " (frozen)" } else { "" };
            let revision = match &view.staged {
                Some(staged) => format!("{revision} ({} is staged)", staged.commit.short()),
                None if view.protected => format!("{revision} (protected)"),
                None => revision,
            };
            let since = current.time.to_string();
            let stale_since = stale.iter().map(|source| source.since).min();
            table.row([
                tree.to_string(),
                name.to_string(),
                revision,
                since,
                kinds.join(","),
                masters.join(","),
                stale_since.map(|time| time.to_string()).unwrap_or_default(),
            ]);
        }

        table
    }
}

/// Describes a source of files on one line: its kind, its name, and its commit and master if it has
/// them.
fn source_line(source: &Source) -> String {
    let commit =
        source.commit.map(|commit| format!(" at commit {}", commit.short())).unwrap_or_default();
    let master = source.master.as_ref().map(|master| format!(" on {master}")).unwrap_or_default();
    format!("{:6}  {}{commit}{master}", source.kind.as_str(), source.name)
}

impl Printable for FileListOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        self.0
            .iter()
            .map(|file| sanitize(&file.path) + if file.size.is_some() { "\n" } else { "/\n" })
            .collect()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MODE", "BYTES", "PATH"]);
        for FileView { path, size, mode, link, .. } in &self.0 {
            table.row([
                mode.clone(),
                size.map_or("directory".into(), |size| size.to_string()),
                link.as_ref().map_or_else(|| path.clone(), |target| format!("{path} -> {target}")),
            ]);
        }
        table
    }
}

impl Printable for FileDiffOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        let mut text = String::new();
        for change in &self.0 {
            text += &format!("{}: {}\n", paint(HEAD, &sanitize(&change.path)), summary(change));
            let diff = change.diff.as_deref().unwrap_or(
                "(no diff shown: the file is binary or too large, or too many files changed)",
            );
            for line in diff.lines() {
                let style = match line.chars().next() {
                    Some('+') => TEXT,
                    Some('-') => BAD,
                    Some('@') => KEY,
                    _ => PLAIN,
                };
                text += &format!("{}\n", paint(style, &sanitize(line)));
            }
        }

        text
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["PATH", "CHANGE"]);
        for change in &self.0 {
            table.row([change.path.clone(), summary(change)]);
        }
        table
    }
}

/// Describes a file's change as added, removed or changed, and mentions a change of its mode or
/// of its target as a symbolic link.
fn summary(change: &FileChange) -> String {
    match (&change.old, &change.new) {
        (None, _) => "added".into(),
        (_, None) => "removed".into(),
        (Some(old), Some(new)) if old.mode != new.mode => {
            sanitize(&format!("changed, mode {} to {}", old.mode, new.mode))
        }
        (Some(old), Some(new)) if old.link != new.link => match &new.link {
            Some(target) => sanitize(&format!("changed, now a symbolic link to {target}")),
            None => "changed, no longer a symbolic link".into(),
        },
        (Some(_), Some(_)) => "changed".into(),
    }
}

impl Printable for FileLogOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        self.table().text()
    }

    fn table(&self) -> Table {
        let mut table =
            Table::new(&["REVISION", "TIME", "BY", "NUMBER", "HOSTS", "SUBJECT", "CHANGED"]);
        for summary in &self.0 {
            let FileRevision { commit, version, time, by, subject, forced, is_staged, .. } =
                &summary.revision;
            let subject = if *forced { format!("{subject} (forced)") } else { subject.clone() };
            let subject = if *is_staged { format!("{subject} (staged)") } else { subject };
            table.row([
                commit.short(),
                time.to_string(),
                by.clone(),
                version.to_string(),
                summary.hosts.to_string(),
                subject,
                summary.changed_text(),
            ]);
        }
        table
    }
}
