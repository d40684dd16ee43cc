//! The warnings in the cluster's status: problems that are not visible on any single master's row.

use super::Api;
use saltern_wire::MasterId;
use saltern_wire::api::ClusterWarning;
use saltern_wire::master::{MasterList, master_name};
use saltern_wire::settings::ConfiguredSettings;
use std::collections::{BTreeMap, BTreeSet};

/// Collects the cluster-wide warnings for the status.
///
/// `configured` holds the cluster settings from the configuration file of each master that
/// responded. `reachable` is the set of masters that respond to probes.
pub(super) fn collect(
    api: &Api,
    master_list: &MasterList,
    configured: &BTreeMap<MasterId, ConfiguredSettings>,
    reachable: &BTreeSet<MasterId>,
) -> Vec<ClusterWarning> {
    let settings = api.consensus.tables().settings();
    let mut warnings = Vec::new();

    // Warn about file roots that no reachable master is watching.
    for unwatched in api.followers.unwatched_roots(reachable) {
        warnings.push(ClusterWarning {
            check: "sources".into(),
            subject: unwatched.master.clone(),
            text: unwatched.to_string(),
            remedy: unwatched.remedy(),
            is_error: true,
        });
    }

    // Warn about settings in a master's configuration that the replicated settings override.
    for (master, configured) in configured {
        for overridden in settings.overridden(configured) {
            warnings.push(ClusterWarning {
                check: "settings".into(),
                subject: master_name(Some(master_list), *master),
                text: overridden.to_string(),
                remedy: overridden.remedy(),
                is_error: true,
            });
        }
    }

    if settings.auto_accept {
        warnings.push(ClusterWarning {
            check: "settings".into(),
            subject: "cluster".into(),
            text: "auto_accept is on: every host that can reach a master becomes a minion and \
                   receives its pillar"
                .into(),
            remedy: "unless this is a test cluster, run `saltern config set auto_accept false`"
                .into(),
            is_error: false,
        });
    }

    warnings
}
