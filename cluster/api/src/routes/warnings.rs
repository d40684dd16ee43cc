//! The warnings in the cluster's status: problems that are not visible on any single master's row.

use super::Api;
use saltern_wire::MasterId;
use saltern_wire::api::ClusterWarning;
use saltern_wire::master::{MasterList, master_name};
use saltern_wire::settings::ConfiguredSettings;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of environments whose hidden files get a warning. Branches tend to repeat
/// those of `base`.
const HIDDEN_WARNINGS_MAX: usize = 5;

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

    for stale in api.consensus.tables().revisions().stale {
        warnings.push(ClusterWarning {
            check: "sources".into(),
            subject: "cluster".into(),
            text: stale.to_string(),
            remedy: "see runbook/stale-environment.md in the documentation".into(),
            is_error: false,
        });
    }
    warnings.extend(hidden_sls_files(api));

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

/// Returns a warning for each environment in which one source hides an SLS file of another. Other
/// files get none, because most repositories have a README.
fn hidden_sls_files(api: &Api) -> Vec<ClusterWarning> {
    let environments = api.consensus.tables().environments();
    let warnings = environments.iter().filter_map(|record| {
        let file = record.hidden.iter().find(|file| file.path.ends_with(".sls"))?;
        Some(ClusterWarning {
            check: "sources".into(),
            subject: format!("{}/{}", record.tree, record.name),
            text: file.to_string(),
            remedy: "unless that is intended, rename or remove one of the files; `saltern files \
                     environments` lists the hidden files"
                .into(),
            is_error: false,
        })
    });
    warnings.take(HIDDEN_WARNINGS_MAX).collect()
}
