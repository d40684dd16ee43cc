//! Selects earlier revisions of an environment, and describes the freeze that keeps it at one
//! (ADR 71).

use crate::environment::{EnvironmentRecord, FileRevision, REVISIONS_KEPT, current_of};
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::freeze::Freeze;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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

/// The rule that has chosen the revision which a rollback restores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RollbackRule {
    /// The operator has named the revision.
    Named,
    /// It is the newest earlier revision that a minion has as its last good one.
    LastGood,
    /// No minion has an earlier revision as its last good one, so it is the previous revision.
    Previous,
}

/// The error for a request that selects no single revision of an environment.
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

    /// Returns the revision that a rollback restores, and the rule that has chosen it. That is the
    /// one that `name` selects, or else the newest earlier one that has hosts, or else the previous
    /// one with other files. `count_hosts` returns the number of hosts on which a commit is last
    /// good.
    ///
    /// The search skips the revisions that a rollback has undone, so that a second rollback does
    /// not bring the bad change back. It also skips staged revisions, which were never current.
    ///
    /// Fails if there is no such revision. Also fails if the revision with hosts is not the
    /// previous one, and has no more hosts than the current one. Those hosts may be far behind,
    /// while the previous revision may never have worked.
    pub fn rollback_target(
        &self,
        name: Option<&str>,
        count_hosts: impl Fn(ObjectId) -> usize,
    ) -> Result<(&'a FileRevision, RollbackRule), RevisionError> {
        if let Some(name) = name {
            return Ok((self.find(name)?, RollbackRule::Named));
        }

        let Self { tree, environment, revisions } = *self;
        let current = current_of(revisions).map(|current| current.commit);
        let mut newest_allowed = u64::MAX;
        let mut earlier = Vec::new();
        for revision in revisions {
            if revision.is_staged || revision.version > newest_allowed {
                continue;
            }
            if Some(revision.commit) != current {
                earlier.push(revision);
            }
            newest_allowed = revision.restores.unwrap_or(revision.version);
        }

        let Some(&previous) = earlier.first() else {
            return Err(RevisionError(format!(
                "{tree}/{environment} has no earlier revision with other files; see `{}`",
                files_command("log", tree, environment)
            )));
        };
        let candidate = earlier.into_iter().find(|revision| count_hosts(revision.commit) > 0);
        let Some(candidate) = candidate else { return Ok((previous, RollbackRule::Previous)) };

        let hosts = count_hosts(candidate.commit);
        let hosts_on_current = current.map_or(0, &count_hosts);
        if candidate.version == previous.version || hosts > hosts_on_current {
            return Ok((candidate, RollbackRule::LastGood));
        }
        Err(RevisionError(format!(
            "cannot choose a revision of {tree}/{environment}: the previous one, {}, is last good \
             on no host, and the earlier {} on {hosts}, against {hosts_on_current} for the current \
             one; choose one from `{}`, and run `{} REVISION`",
            previous.commit.short(),
            candidate.commit.short(),
            files_command("log", tree, environment),
            files_command("rollback", tree, environment)
        )))
    }
}

impl EnvironmentRecord {
    /// Describes the environment's freeze and how to lift it. Returns `None` if it has none.
    pub fn freeze_notice(&self) -> Option<String> {
        Some(freeze_notice(self.tree, &self.name, self.current.commit, self.freeze.as_ref()?))
    }
}

/// Explains that `freeze` keeps an environment at `commit`, and how to lift it.
pub fn freeze_notice(
    tree: TreeKind,
    environment: &Environment,
    commit: ObjectId,
    freeze: &Freeze,
) -> String {
    let unfreeze = crate::freeze::unfreeze_environment_command(tree, environment);
    format!(
        "{tree}/{environment} is frozen at revision {} by {} since {} ({}); it takes no changes \
         until you run `{unfreeze}`",
        commit.short(),
        freeze.owner,
        freeze.since.to_the_second(),
        freeze.reason_text()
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
    use saltern_wire::LogicalTime;

    fn revision(version: u64, digits: &str, restores: Option<u64>) -> FileRevision {
        FileRevision {
            commit: format!("{digits:0<40}").parse().unwrap(),
            version,
            generation: 1,
            time: LogicalTime::ZERO,
            by: "ops".into(),
            subject: String::new(),
            forced: false,
            is_staged: false,
            restores,
            promoted: None,
            replaced: None,
            sources: Vec::new(),
        }
    }

    /// Returns the number of the revision that a rollback restores, or the error message.
    fn target(revisions: &[FileRevision], name: Option<&str>) -> Result<u64, String> {
        let environment = &Environment::new("dev").unwrap();
        let history = History { tree: TreeKind::Pillar, environment, revisions };
        let found = history.rollback_target(name, |_| 0);
        found.map(|(found, _)| found.version).map_err(|error| error.to_string())
    }

    #[test]
    fn the_default_is_the_newest_earlier_revision_with_hosts_unless_they_may_be_far_behind() {
        let revisions = [
            revision(6, "e", None),
            revision(5, "d", None),
            revision(4, "b", Some(2)),
            revision(3, "c", None),
            revision(2, "b", None),
            revision(1, "a", None),
        ];
        let environment = &Environment::base();
        let history = History { tree: TreeKind::Files, environment, revisions: &revisions };
        let choose = |good: &str| {
            let count_hosts = |commit: ObjectId| good.matches(&commit.to_string()[..1]).count();
            let found = history.rollback_target(None, count_hosts);
            found.map(|(found, rule)| (found.version, rule)).map_err(|error| error.to_string())
        };

        assert_eq!(choose("abbe"), Ok((4, RollbackRule::LastGood)));
        assert_eq!(choose("aadeee"), Ok((5, RollbackRule::LastGood)), "it is the previous one");
        assert_eq!(choose("ac"), Ok((1, RollbackRule::LastGood)), "revision 3 was rolled back");
        assert_eq!(choose("e"), Ok((5, RollbackRule::Previous)));
        assert!(choose("ae").is_err(), "a tie is not enough");

        let error = choose(&("b".repeat(10) + &"e".repeat(90))).unwrap_err();
        for part in [
            "the previous one, d00000000000, is last good on no host",
            "the earlier b00000000000 on 10, against 90",
            "`saltern files rollback REVISION`",
        ] {
            assert!(error.contains(part), "{error}");
        }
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
    fn a_staged_revision_is_no_default_target() {
        let staged =
            |version, digits| FileRevision { is_staged: true, ..revision(version, digits, None) };
        let revisions =
            [staged(4, "d"), revision(3, "c", None), staged(2, "b"), revision(1, "a", None)];

        assert_eq!(target(&revisions, None), Ok(1));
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
