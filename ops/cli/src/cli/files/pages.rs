//! The output of the `saltern files` commands in each format.

use crate::output::style::{BAD, HEAD, KEY, PLAIN, TEXT, paint, sanitize};
use crate::output::table::Table;
use crate::output::{List, Printable, document};
use saltern_api_types::files::{EnvironmentView, FileChange, FileView, PushResult};
use saltern_api_types::revisions::RevisionSummary;
use saltern_model::environment::FileRevision;
use saltern_model::rollback::freeze_notice;
use saltern_model::staging::StagedRevision;
use saltern_wire::Value;
use saltern_wire::files::Source;
use saltern_wire::stale::StaleSource;

/// The output of `files diff`.
pub(super) struct FileDiffOutput(pub(super) Vec<FileChange>);

impl Printable for PushResult {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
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

/// Builds the list of `environments`. Their problems follow the table.
pub(super) fn environment_list(environments: &[EnvironmentView]) -> List {
    let mut table = Table::new(&["TREE", "ENVIRONMENT", "REVISION", "SINCE", "MASTERS", "SOURCES"]);
    for view in environments {
        let EnvironmentView { tree, name, current, masters, stale, freeze, .. } = view;
        let revision = current.commit.short() + if freeze.is_some() { " (frozen)" } else { "" };
        let revision = match &view.staged {
            Some(staged) => format!("{revision} ({} is staged)", staged.commit.short()),
            None if view.protected => format!("{revision} (protected)"),
            None => revision,
        };
        let sources: Vec<String> = current.sources.iter().map(source_text).collect();

        let cells = [
            tree.to_string(),
            name.to_string(),
            revision,
            current.time.to_the_second(),
            if masters.is_empty() { "no reachable master".into() } else { masters.join(",") },
            sources.join("; "),
        ];
        table.row_with_verdict(cells, masters.is_empty() || !stale.is_empty() || freeze.is_some());
        for remark in remarks(view) {
            table.note(sanitize(&remark));
        }
    }
    List::new(environments, table)
}

/// Returns a line for each reason why an environment does not serve all that its sources have.
fn remarks(view: &EnvironmentView) -> Vec<String> {
    let EnvironmentView { tree, name, current, .. } = view;
    let mut remarks = Vec::new();
    if let Some(freeze) = &view.freeze {
        remarks.push(freeze_notice(*tree, name, current.commit, freeze));
    }
    if let Some(staged) = &view.staged {
        let waiting = StagedRevision::of(*tree, name, staged).waiting_text();
        remarks.push(format!("{tree}/{name}: protected: {waiting}"));
    }

    for StaleSource { source, since, reason, .. } in &view.stale {
        let since = since.to_the_second();
        remarks.push(format!("{tree}/{name}: stale since {since}: {source}: {reason}"));
    }
    for warning in &view.warnings {
        remarks.push(format!("{tree}/{name}: warning: {}", warning.message));
    }
    for file in &view.hidden {
        remarks.push(format!("{tree}/{name}: hidden: {file}"));
    }
    remarks
}

/// Describes a source of files on one line: its kind, its name, and its commit and master if it has
/// them.
fn source_text(source: &Source) -> String {
    let commit =
        source.commit.map(|commit| format!(" at commit {}", commit.short())).unwrap_or_default();
    let master = source.master.as_ref().map(|master| format!(" on {master}")).unwrap_or_default();
    format!("{} {}{commit}{master}", source.kind.as_str(), source.name)
}

/// Builds the list of the `files` of a revision.
pub(super) fn file_list(files: &[FileView]) -> List {
    let mut table = Table::new(&["MODE", "BYTES", "PATH"]);
    for FileView { path, size, mode, link, .. } in files {
        table.row([
            mode.clone(),
            size.map_or("directory".into(), |size| size.to_string()),
            link.as_ref().map_or_else(|| path.clone(), |target| format!("{path} -> {target}")),
        ]);
    }
    List::new(files, table)
}

impl Printable for FileDiffOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn text(&self) -> String {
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

/// Builds the list of the `revisions` of an environment.
pub(super) fn revision_list(revisions: &[RevisionSummary]) -> List {
    let mut table =
        Table::new(&["REVISION", "TIME", "BY", "NUMBER", "MINIONS", "SUBJECT", "CHANGED"]);
    for summary in revisions {
        let FileRevision { commit, version, time, by, subject, forced, is_staged, .. } =
            &summary.revision;
        let subject = if *forced { format!("{subject} (forced)") } else { subject.clone() };
        let subject = if *is_staged { format!("{subject} (staged)") } else { subject };
        table.row([
            commit.short(),
            time.to_the_second(),
            by.clone(),
            version.to_string(),
            summary.minions.to_string(),
            subject,
            summary.changed_text(),
        ]);
    }
    List::new(revisions, table)
}
