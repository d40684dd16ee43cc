//! The API types for the revisions that minions are on, and their wording (ADR 127).

use saltern_model::environment::FileRevision;
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::{JobId, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The name that selects the current revision in a query for the minions that lack one.
pub const CURRENT_REVISION: &str = "current";

/// The text that stands for the revisions of a minion without a good run.
pub const NOT_RECORDED: &str = "not recorded";

/// The number of names that a summary of SLS or of files shows.
pub const NAMES_SHOWN_MAX: usize = 5;

/// One page of minions with their last good revisions, sorted by id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MinionRevisionsPage {
    /// The minions.
    pub minions: Vec<MinionRevisions>,
    /// The number of minions that match the target, on all pages and whatever their revisions.
    pub targeted: u64,
    /// The revision that the minions lack, if the query names one.
    pub lacking: Option<LackedRevision>,
    /// The value of `after` for the next page. Null on the last page.
    pub next: Option<MinionId>,
}

/// The revision that a query has selected with `lacking`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LackedRevision {
    /// The commit id.
    pub commit: ObjectId,
    /// The number of the revision. Pass it as `lacking` for the next page.
    pub version: u64,
}

/// The last good revisions of one minion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MinionRevisions {
    /// The minion id.
    pub id: MinionId,
    /// The last good runs, oldest first. Empty if none is recorded.
    pub runs: Vec<GoodRunView>,
    /// The SLS that do not have the revision which the query names with `lacking`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub behind: BTreeSet<String>,
}

/// A state run in which everything has succeeded, and which is the last such run of some SLS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GoodRunView {
    /// The SLS for which this is the last good run, by environment.
    pub sls: BTreeMap<Environment, BTreeSet<String>>,
    /// Whether this is the minion's last good highstate.
    pub is_highstate: bool,
    /// The revisions of the state tree, by environment.
    pub files: BTreeMap<Environment, RunRevision>,
    /// The revisions of the pillar tree, by environment.
    pub pillar: BTreeMap<Environment, RunRevision>,
    /// The job that first brought the minion to these revisions. Null for `salt-call`.
    pub job: Option<JobId>,
}

/// The revision of one environment that a run has used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunRevision {
    /// The commit id.
    pub commit: ObjectId,
    /// The relation of the revision to those that the cluster has now.
    pub status: RevisionStatus,
}

/// The relation of a minion's revision to those that the cluster has now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RevisionStatus {
    /// New jobs use this revision.
    Current,
    /// The cluster has the revision, but new jobs use another one.
    NotCurrent,
    /// The cluster no longer has the revision or its environment, for example after a restore.
    Unknown,
}

/// A usable revision of an environment, with its minions and its changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RevisionSummary {
    /// The revision.
    #[serde(flatten)]
    pub revision: FileRevision,
    /// The number of minions that have a last good run at this revision, among those that the
    /// caller may read.
    pub minions: u64,
    /// The files that differ from the revision before. Null if the caller may not read the tree, or
    /// if the master lacks one of the two revisions.
    pub changed: Option<ChangedFiles>,
}

/// The first files in which two revisions differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangedFiles {
    /// The paths of up to five files that were added, changed or removed.
    pub paths: Vec<String>,
    /// Whether further files differ.
    pub has_more: bool,
}

impl GoodRunView {
    /// Names the run's SLS, as in `highstate (12 SLS)` or `app, dev:db`.
    pub fn sls_text(&self) -> String {
        let mut names = Vec::new();
        for (environment, sls) in &self.sls {
            names.extend(sls.iter().map(|name| qualified(environment, name)));
        }
        if self.is_highstate {
            return format!("highstate ({} SLS)", names.len());
        }
        summarize_names(&names)
    }

    /// Describes the revisions of the states, as in `fcf90d2839cd (current)`.
    pub fn files_text(&self) -> String {
        describe(self.files.iter().filter(|(environment, _)| self.sls.contains_key(*environment)))
    }

    /// Describes the revisions of the pillar like [`Self::files_text`].
    pub fn pillar_text(&self) -> String {
        describe(self.pillar.iter())
    }
}

impl RevisionSummary {
    /// Names the changed files. The text is empty if they are not known.
    pub fn changed_text(&self) -> String {
        let Some(ChangedFiles { paths, has_more }) = &self.changed else { return String::new() };
        paths.join(", ") + if *has_more { " and more" } else { "" }
    }
}

/// Lists the first few `names`, and counts the others.
pub fn summarize_names(names: &[String]) -> String {
    match names.split_at_checked(NAMES_SHOWN_MAX) {
        Some((shown, others)) if !others.is_empty() => {
            format!("{} and {} more", shown.join(", "), others.len())
        }
        Some(_) | None => names.join(", "),
    }
}

fn describe<'a>(revisions: impl Iterator<Item = (&'a Environment, &'a RunRevision)>) -> String {
    let texts = revisions.map(|(environment, revision)| {
        let status = match revision.status {
            RevisionStatus::Current => " (current)",
            RevisionStatus::NotCurrent => "",
            RevisionStatus::Unknown => " (no longer known)",
        };
        qualified(environment, &revision.commit.short()) + status
    });
    texts.collect::<Vec<_>>().join(", ")
}

/// Puts the name of `environment` before `text`, unless it is `base`.
fn qualified(environment: &Environment, text: &str) -> String {
    if *environment == Environment::base() {
        return text.to_owned();
    }
    format!("{environment}:{text}")
}
