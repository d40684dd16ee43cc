//! Keeps automatic runs from bringing back what has been undone.
//!
//! The tree still has the change, so a schedule would otherwise cut the host off every hour. A new
//! revision need not be the fix, so its automatic runs are guarded until one has succeeded.

use super::{DIR, read_json, write_json};
use saltern_wire::JobId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

/// The name of the file.
const FILE: &str = "holds";

/// The maximum number of holds. One for an SLS that has left the tree would never end.
const HOLDS_MAX: usize = 32;

/// The SLS that have changed the host in a run which was undone or interrupted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Hold {
    pub jid: JobId,
    /// The environment and the name of each SLS.
    pub sls: BTreeSet<(String, String)>,
    /// The commits at which automatic runs are refused. Without any, none is refused.
    pub revisions: BTreeMap<String, String>,
    /// The period with which other automatic runs are guarded, if they are.
    pub period: Option<Duration>,
}

impl Hold {
    /// Returns whether a run at `revisions` has the same files and pillar as the undone one.
    pub(crate) fn refuses(&self, revisions: &BTreeMap<String, String>) -> bool {
        let is_same = |(name, commit)| revisions.get(name).is_none_or(|own| own == commit);
        !self.revisions.is_empty() && self.revisions.iter().all(is_same)
    }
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

/// Ends the holds on each SLS that `has_succeeded`, which gets its environment and its name.
pub(crate) fn lift(data_dir: &Path, has_succeeded: impl Fn(&str, &str) -> bool) {
    update(data_dir, |holds| {
        for hold in holds {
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
