//! Keeps automatic runs from bringing back what has been undone.
//!
//! The tree still has the change, so a schedule would otherwise cut the host off every hour. A new
//! revision need not be the fix, so its automatic runs are guarded until one has succeeded.

use super::{DIR, read_json, write_json};
use saltern_wire::JobId;
use saltern_wire::last_good::DatedRevision;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

/// The name of the file.
const FILE: &str = "holds";

/// The maximum number of holds. One for an SLS that has left the tree would never end.
const HOLDS_MAX: usize = 32;

/// The revisions of a run's files and pillar, by `TREE/ENVIRONMENT`. The map is empty for a run of
/// local files.
pub(crate) type RunRevisions = BTreeMap<String, DatedRevision>;

/// The SLS that have changed the host in a run which was undone or interrupted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Hold {
    pub jid: JobId,
    /// The environment and the name of each SLS.
    pub sls: BTreeSet<(String, String)>,
    /// The revisions at which automatic runs are refused. Without any, none is refused.
    pub revisions: RunRevisions,
    /// The period with which other automatic runs are guarded, if they are.
    pub period: Option<Duration>,
}

impl Hold {
    /// Returns whether a run at `revisions` has the same files and pillar as the undone one.
    pub(crate) fn refuses(&self, revisions: &RunRevisions) -> bool {
        !self.revisions.is_empty() && differences(revisions, &self.revisions).next().is_none()
    }
}

/// Returns whether an environment has another and newer commit in `revisions` than in `other`.
pub(crate) fn is_ahead(revisions: &RunRevisions, other: &RunRevisions) -> bool {
    differences(revisions, other).any(|(own, other)| own.age > other.age)
}

/// Iterates over the two revisions of each environment in which both have a different commit.
fn differences<'a>(
    one: &'a RunRevisions,
    other: &'a RunRevisions,
) -> impl Iterator<Item = (&'a DatedRevision, &'a DatedRevision)> {
    let pairs = one.iter().filter_map(|(name, own)| Some((own, other.get(name)?)));
    pairs.filter(|(own, other)| own.commit != other.commit)
}

/// Returns the holds of this host, oldest first.
pub(crate) fn load(data_dir: &Path) -> Vec<Hold> {
    read_json(&data_dir.join(DIR).join(FILE)).unwrap_or_default()
}

/// Adds `hold`, in place of an earlier one for the same run.
pub(crate) fn add(data_dir: &Path, mut hold: Hold) {
    update(data_dir, |holds| {
        let earlier = holds.extract_if(.., |other| other.jid == hold.jid).next();
        hold.period = hold.period.or(earlier.and_then(|earlier| earlier.period));
        holds.push(hold);
    });
}

/// Ends the holds on each SLS for whose environment and name `has_succeeded` holds. A run at older
/// `revisions` ends none, because the undone ones may still be promoted.
pub(crate) fn lift(
    data_dir: &Path,
    revisions: &RunRevisions,
    has_succeeded: impl Fn(&str, &str) -> bool,
) {
    update(data_dir, |holds| {
        for hold in holds.iter_mut().filter(|hold| !is_ahead(&hold.revisions, revisions)) {
            hold.sls.retain(|(environment, name)| !has_succeeded(environment, name));
        }
    });
}

fn update(data_dir: &Path, edit: impl FnOnce(&mut Vec<Hold>)) {
    let before = load(data_dir);
    let mut holds = before.clone();
    edit(&mut holds);
    holds.retain(|hold| !hold.sls.is_empty());
    holds.drain(..holds.len().saturating_sub(HOLDS_MAX));

    if holds != before
        && let Err(error) = write_json(&data_dir.join(DIR), FILE, &holds)
    {
        tracing::error!(%error, "cannot record which states were undone, so a schedule may apply \
                                 them again; check that the data directory is writable");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::fetch::RevisionAge;

    fn revisions(files: u64, pillar: u64) -> RunRevisions {
        let dated = |version| DatedRevision {
            commit: format!("{version:040}").parse().unwrap(),
            age: RevisionAge::new(1, version),
        };
        [("files/base".into(), dated(files)), ("pillar/base".into(), dated(pillar))].into()
    }

    #[test]
    fn a_success_ends_a_hold_unless_it_lacks_an_undone_revision() {
        for (files, pillar, is_ended) in [(5, 2, true), (6, 2, true), (4, 2, false), (4, 7, false)]
        {
            let dir = tempfile::tempdir().unwrap();
            let jid = "20270102030405060700".parse().unwrap();
            let sls = [("base".into(), "firewall".into())].into();
            add(dir.path(), Hold { jid, sls, revisions: revisions(5, 2), period: None });

            lift(dir.path(), &revisions(files, pillar), |_, _| true);

            assert_eq!(load(dir.path()).is_empty(), is_ended, "{files} {pillar}");
        }
    }
}
