//! Watched directories whose master is offline or has left the cluster. Edits in them are no longer
//! published.

use crate::roots::{configuration_key, removal_command};
use saltern_consensus::handle::Consensus;
use saltern_fileserver::member_id;
use saltern_wire::MasterId;
use saltern_wire::files::{Environment, SourceKind, TreeKind};
use std::collections::BTreeSet;
use std::fmt;

/// The `file_roots` or `pillar_roots` of one environment, which no running master watches.
#[derive(Debug, Clone)]
pub struct UnwatchedRoots {
    /// The name of the master that published them last.
    pub master: String,
    /// Whether that master still belongs to the cluster.
    is_member: bool,
    pub(crate) tree: TreeKind,
    pub(crate) environment: Environment,
}

impl UnwatchedRoots {
    /// Returns the roots of all environments whose watching master is not in `reachable`.
    pub(crate) fn find(consensus: &Consensus, reachable: &BTreeSet<MasterId>) -> Vec<Self> {
        let mut unwatched = Vec::new();
        for (tree, environment, master) in consensus.tables().watched_environments() {
            let id = member_id(consensus, &master);
            if !id.is_some_and(|id| reachable.contains(&id)) {
                unwatched.push(Self { master, is_member: id.is_some(), tree, environment });
            }
        }

        unwatched
    }

    /// Returns the reason why the directories are stale, without the name of the environment.
    pub(crate) fn reason(&self) -> String {
        let state =
            if self.is_member { "is not responding" } else { "is no longer in the cluster" };
        let master = &self.master;
        format!(
            "edits are not published, because master {master}, which watches the directories, \
             {state}"
        )
    }

    /// Returns advice for the operator on how to get edits published again.
    pub fn remedy(&self) -> String {
        let master = &self.master;
        let key = configuration_key(self.tree);
        if self.is_member {
            format!(
                "restart master {master}; if it is permanently lost, run `saltern cluster remove \
                 {master}` and set `{key}` on another master"
            )
        } else {
            let removal = removal_command(self.tree, &self.environment, SourceKind::Roots);
            format!(
                "set `{key}` on another master and restart it, \
                 or stop serving these files with `{removal}`"
            )
        }
    }
}

impl fmt::Display for UnwatchedRoots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}: {}", configuration_key(self.tree), self.environment, self.reason())
    }
}
