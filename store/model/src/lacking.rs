//! Decides whether a host has a revision, from its last good runs (ADR 127).
//!
//! A host has a revision if every SLS that counts was last good at the same files, or at a later
//! revision. The order comes from the cluster's own list, and not from the ages that a minion
//! reports. A host that cannot be shown to have a revision lacks it.

use crate::environment::FileRevision;
use crate::rollback::History;
use saltern_wire::fetch::RevisionAge;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::last_good::LastGood;
use std::collections::BTreeSet;

/// A revision that hosts should have.
#[derive(Debug, Clone, Copy)]
pub struct WantedRevision<'a> {
    /// The usable revisions of its environment.
    pub history: History<'a>,
    /// The revision.
    pub revision: &'a FileRevision,
    /// The names of the SLS that count. If it is empty, all recorded ones do.
    pub sls: &'a BTreeSet<String>,
}

impl WantedRevision<'_> {
    /// Returns `None` if the host with this `record` has the revision, and otherwise the names of
    /// the SLS that are behind. They are empty if nothing that counts is recorded or named.
    pub fn sls_behind(&self, record: &LastGood) -> Option<BTreeSet<String>> {
        let History { tree, environment, .. } = self.history;

        // The SLS of all environments read the same pillar.
        let counts = |(own, name): &(&Environment, &String)| {
            (tree == TreeKind::Pillar || *own == environment)
                && (self.sls.is_empty() || self.sls.contains(*name))
        };

        let mut recorded = BTreeSet::new();
        let mut behind = BTreeSet::new();
        for run in &record.runs {
            let revision = run.revision(tree, environment);
            let has_it = revision.is_some_and(|revision| self.is_part_of(revision.commit));
            for (_, name) in run.all_sls().filter(counts) {
                recorded.insert(name);
                if !has_it {
                    behind.insert(name.clone());
                }
            }
        }

        let unknown = record.unknown.iter().map(|sls| (&sls.environment, &sls.name));
        behind.extend(unknown.filter(counts).map(|(_, name)| name.clone()));
        behind.extend(self.sls.iter().filter(|name| !recorded.contains(name)).cloned());
        (recorded.is_empty() || !behind.is_empty()).then_some(behind)
    }

    /// Returns whether `commit` has the files of the wanted revision, or later ones.
    fn is_part_of(&self, commit: ObjectId) -> bool {
        commit == self.revision.commit
            || self.age_of_files(commit).is_some_and(|age| age > self.revision.age())
    }

    /// Returns the age of the newest revision with `commit`. A rollback counts with the age of the
    /// revision that it restores. Returns `None` if that revision is no longer known.
    ///
    /// Staging earlier files again, as a revert does, says nothing about the hosts that have them.
    fn age_of_files(&self, commit: ObjectId) -> Option<RevisionAge> {
        let matching = self.history.revisions.iter().filter(|revision| revision.commit == commit);
        let has_been_current = matching.clone().any(|revision| !revision.is_staged);

        let mut restored = None;
        for revision in matching {
            let is_skipped = match restored {
                Some(version) => version != revision.version,
                None => revision.is_staged && has_been_current,
            };
            if is_skipped {
                continue;
            }
            restored = revision.restores;
            if restored.is_none() {
                return Some(revision.age());
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::last_good::{DatedRevision, GoodRun, UnknownSls};
    use serde_json::json;

    /// Returns the revisions 1, 2 and 3, followed by a rollback to 1 with the version 4.
    fn revisions() -> Vec<FileRevision> {
        let revision = |(version, commit, restores): (u64, u8, Option<u64>)| {
            let fields = json!({
                "commit": ObjectId([commit; 20]), "version": version, "restores": restores,
                "time": saltern_wire::LogicalTime::ZERO, "by": "ada", "subject": "",
                "forced": false, "sources": [],
            });
            serde_json::from_value::<FileRevision>(fields).unwrap()
        };
        [(4, 1, Some(1)), (3, 3, None), (2, 2, None), (1, 1, None)].map(revision).into()
    }

    /// Returns the record of a host whose SLS are at these commits.
    fn record(host: &[(&str, u8)]) -> LastGood {
        let run = |&(name, commit): &(&str, u8)| {
            // The age that a minion reports must not matter.
            let dated =
                DatedRevision { commit: ObjectId([commit; 20]), age: RevisionAge::new(9, 9) };
            GoodRun {
                sls: [(Environment::base(), [name.to_owned()].into())].into(),
                files: [(Environment::base(), dated)].into(),
                pillar: [(Environment::base(), dated)].into(),
                ..GoodRun::default()
            }
        };
        LastGood { runs: host.iter().map(run).collect(), ..LastGood::default() }
    }

    /// Returns the SLS that lack the revision `version` on a host whose SLS are at these commits.
    fn behind(tree: TreeKind, version: u64, sls: &[&str], host: &[(&str, u8)]) -> Option<String> {
        behind_in(&revisions(), tree, version, sls, &record(host))
    }

    fn behind_in(
        revisions: &[FileRevision],
        tree: TreeKind,
        version: u64,
        sls: &[&str],
        record: &LastGood,
    ) -> Option<String> {
        let base = Environment::base();
        let sls: BTreeSet<String> = sls.iter().map(ToString::to_string).collect();
        let wanted = WantedRevision {
            history: History { tree, environment: &base, revisions },
            revision: revisions.iter().find(|revision| revision.version == version).unwrap(),
            sls: &sls,
        };

        Some(Vec::from_iter(wanted.sls_behind(record)?).join(","))
    }

    #[test]
    fn a_host_has_a_revision_only_if_every_sls_that_counts_has_it() {
        for tree in [TreeKind::Files, TreeKind::Pillar] {
            let host = [("app", 2), ("motd", 3)];
            assert_eq!(behind(tree, 2, &[], &host), None);
            assert_eq!(behind(tree, 3, &[], &host).as_deref(), Some("app"));
            assert_eq!(behind(tree, 3, &["motd"], &host), None);
            assert_eq!(behind(tree, 3, &["motd", "db"], &host).as_deref(), Some("db"));
            assert_eq!(behind(tree, 1, &[], &[]).as_deref(), Some(""));
            assert_eq!(behind(tree, 1, &[], &[("app", 77)]).as_deref(), Some("app"));
        }
    }

    #[test]
    fn a_rollback_does_not_contain_the_revisions_that_it_has_undone() {
        let tree = TreeKind::Files;

        assert_eq!(behind(tree, 2, &[], &[("app", 1)]).as_deref(), Some("app"));
        assert_eq!(behind(tree, 4, &[], &[("app", 1)]), None);
        assert_eq!(behind(tree, 4, &[], &[("app", 3)]).as_deref(), Some("app"));
    }

    #[test]
    fn an_sls_of_an_unknown_revision_is_behind() {
        let mut record = record(&[("motd", 3)]);
        let environment = Environment::base();
        record.unknown.insert(UnknownSls {
            environment,
            name: "app".into(),
            is_of_highstate: true,
            saltenv: None,
        });
        let lacking = |sls: &[&str]| behind_in(&revisions(), TreeKind::Files, 3, sls, &record);

        assert_eq!(lacking(&[]).as_deref(), Some("app"));
        assert_eq!(lacking(&["motd"]), None);
    }

    #[test]
    fn a_staged_revert_does_not_give_a_fix_to_the_hosts_without_it() {
        let mut revisions = revisions();
        revisions[0] = FileRevision { is_staged: true, restores: None, ..revisions[0].clone() };
        let lacking = |revisions: &[FileRevision]| {
            behind_in(revisions, TreeKind::Files, 2, &[], &record(&[("app", 1)]))
        };
        assert_eq!(lacking(&revisions).as_deref(), Some("app"));

        // Files that have only ever been staged do count with that age.
        revisions.pop();
        assert_eq!(lacking(&revisions), None);
    }
}
