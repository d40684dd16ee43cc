//! Selects earlier revisions of an environment, and describes the hold that a rollback puts on it
//! (ADR 71).

use crate::environment::{FileRevision, REVISIONS_KEPT};
use saltern_wire::LogicalTime;
use saltern_wire::files::{Environment, ObjectId, TreeKind};

/// The minimum number of hex digits in a commit id prefix that selects a revision.
const DIGITS_MIN: usize = 4;

/// The usable revisions of one environment.
#[derive(Debug, Clone, Copy)]
pub struct History<'a> {
    /// The tree that the environment belongs to.
    pub tree: TreeKind,
    /// The name of the environment.
    pub environment: &'a Environment,
    /// The revisions, newest first.
    pub revisions: &'a [FileRevision],
}

/// The error for a name that selects no single revision of an environment.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RevisionError(String);

impl<'a> History<'a> {
    /// Returns the newest revision whose number (`version`) is `name`, or whose commit id begins
    /// with `name`.
    ///
    /// Fails if no revision matches, or if revisions with different files do.
    pub fn find(&self, name: &str) -> Result<&'a FileRevision, RevisionError> {
        let Self { tree, environment, revisions } = *self;
        let mut matching = revisions.iter().filter(|revision| {
            revision.version.to_string() == name
                || (name.len() >= DIGITS_MIN && revision.commit.to_string().starts_with(name))
        });
        let log = files_command("log", tree, environment);

        let Some(found) = matching.next() else {
            return Err(RevisionError(format!(
                "{tree}/{environment} has no revision {:?}: it never existed, or is older than \
                 the last {REVISIONS_KEPT}; give a number or at least {DIGITS_MIN} digits of an \
                 id from `{log}`",
                format!("{name:.64}")
            )));
        };
        if matching.any(|other| other.commit != found.commit) {
            return Err(RevisionError(format!(
                "{name:?} matches several revisions of {tree}/{environment}; give more digits of \
                 the id from `{log}`"
            )));
        }
        Ok(found)
    }

    /// Returns the revision that a rollback restores: the one that `name` selects, or else the
    /// previous one with other files. After a rollback, the search continues before the restored
    /// revision, so that a second rollback does not bring the bad change back.
    ///
    /// Fails if there is no such revision.
    pub fn rollback_target(&self, name: Option<&str>) -> Result<&'a FileRevision, RevisionError> {
        if let Some(name) = name {
            return self.find(name);
        }

        let Self { tree, environment, revisions } = *self;
        let mut newest_allowed = u64::MAX;
        for revision in revisions {
            if revision.version > newest_allowed {
                continue;
            }
            if revision.commit != revisions[0].commit {
                return Ok(revision);
            }
            newest_allowed = revision.restores.unwrap_or(revision.version);
        }

        Err(RevisionError(format!(
            "{tree}/{environment} has no earlier revision with other files; see `{}`",
            files_command("log", tree, environment)
        )))
    }
}

/// Describes the hold on an environment whose `current` revision is a rollback, and how to end it.
pub fn hold_notice(tree: TreeKind, environment: &Environment, current: &FileRevision) -> String {
    describe_hold(tree, environment, current.commit, &current.by, current.time)
}

/// Explains that an environment is held at `commit`, to which `by` rolled it back at `time`.
pub(crate) fn describe_hold(
    tree: TreeKind,
    environment: &Environment,
    commit: ObjectId,
    by: &str,
    time: LogicalTime,
) -> String {
    format!(
        "{tree}/{environment} is held at revision {}, to which {by} rolled it back at {time}; it \
         takes no changes until you run `{}`",
        commit.short(),
        files_command("resume", tree, environment)
    )
}

/// Returns the command line of `saltern files <subcommand>` for an environment.
pub fn files_command(subcommand: &str, tree: TreeKind, environment: &Environment) -> String {
    let mut command = format!("saltern files {subcommand}");
    if tree != TreeKind::Files {
        command += &format!(" --{tree}");
    }
    if *environment != Environment::base() {
        command += &format!(" --env {environment}");
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(version: u64, digits: &str, restores: Option<u64>) -> FileRevision {
        FileRevision {
            commit: format!("{digits:0<40}").parse().unwrap(),
            version,
            generation: 1,
            time: LogicalTime::ZERO,
            by: "ops".into(),
            subject: String::new(),
            forced: false,
            restores,
            sources: Vec::new(),
        }
    }

    /// Returns the number of the revision that a rollback restores, or the error message.
    fn target(revisions: &[FileRevision], name: Option<&str>) -> Result<u64, String> {
        let environment = &Environment::new("dev").unwrap();
        let history = History { tree: TreeKind::Pillar, environment, revisions };
        history.rollback_target(name).map(|found| found.version).map_err(|error| error.to_string())
    }

    #[test]
    fn a_revision_is_selected_by_its_number_or_a_unique_prefix_of_its_id() {
        let revisions = [revision(9, "abcde", None), revision(7, "abcdf", None)];
        assert_eq!(target(&revisions, Some("7")), Ok(7));
        assert_eq!(target(&revisions, Some("abcde")), Ok(9));

        let ambiguous = target(&revisions, Some("abcd")).unwrap_err();
        assert!(ambiguous.contains("matches several revisions of pillar/dev; give more digits"));
        let unknown = target(&revisions, Some("abc")).unwrap_err();
        assert!(unknown.contains("it never existed, or is older than the last 20"), "{unknown}");
        assert!(unknown.contains("`saltern files log --pillar --env dev`"), "{unknown}");
    }

    #[test]
    fn repeated_rollbacks_go_further_back() {
        let mut revisions =
            vec![revision(3, "c", None), revision(2, "b", None), revision(1, "a", None)];
        assert_eq!(target(&revisions, None), Ok(2));

        revisions.insert(0, revision(4, "b", Some(2)));
        assert_eq!(target(&revisions, None), Ok(1));

        revisions.insert(0, revision(5, "a", Some(1)));
        let error = target(&revisions, None).unwrap_err();
        assert!(error.contains("has no earlier revision with other files"), "{error}");
    }
}
