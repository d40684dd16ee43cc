//! Metrics of the file and pillar revisions on this master.

use crate::routes::Api;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use saltern_wire::files::TreeKind;

/// The metric label for the tree: files, pillar, reactor or binaries.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TreeLabel {
    tree: &'static str,
}

/// Registers, for the file tree and the pillar tree, the revisions that jobs may use and those
/// missing on this master, the stale environments, the bytes fetched from other masters, and the
/// resets of corrupt repositories.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let environments = api.consensus.tables().environments();
    let [usable, missing, stale, staged, problems]: [Family<TreeLabel, Gauge>; 5] =
        Default::default();
    let [fetched, resets, scans]: [Family<TreeLabel, Counter>; 3] = Default::default();
    for tree in TreeKind::ALL {
        let label = TreeLabel { tree: tree.as_str() };
        let stats = api.files.stats(tree);
        usable.get_or_create(&label).set(stats.usable.cast_signed());
        missing.get_or_create(&label).set(stats.missing.cast_signed());
        fetched.get_or_create(&label).inc_by(stats.fetched_bytes);
        resets.get_or_create(&label).inc_by(stats.resets);
        scans.get_or_create(&label).inc_by(api.files.requested_scans(tree));
        problems.get_or_create(&label).set((api.files.problem_count(tree) as u64).cast_signed());

        let of_tree = environments.iter().filter(|record| record.tree == tree);
        let stale_count = of_tree.clone().filter(|record| !record.stale.is_empty()).count();
        stale.get_or_create(&label).set((stale_count as u64).cast_signed());
        let staged_count = of_tree.filter(|record| !record.staged.is_empty()).count();
        staged.get_or_create(&label).set((staged_count as u64).cast_signed());
    }

    registry.register(
        "files_revisions",
        "The number of revisions that jobs can use, across all environments. The label `tree` is \
         `files`, `pillar`, `reactor` or `binaries`",
        usable,
    );
    registry.register(
        "files_revisions_missing",
        "The number of revisions that jobs can use but that are missing on this master. The label \
         `tree` is `files`, `pillar`, `reactor` or `binaries`",
        missing,
    );

    registry.register(
        "files_environments_stale",
        "The number of environments with a directory or git remote whose changes are not being \
         published. The label `tree` is `files`, `pillar`, `reactor` or `binaries`",
        stale,
    );
    registry.register(
        "files_source_problems",
        "The number of problems that this master has with its directories and git remotes. The \
         label `tree` is `files`, `pillar`, `reactor` or `binaries`",
        problems,
    );
    registry.register(
        "files_environments_staged",
        "The number of protected environments with a staged revision that is newer than the \
         current one. The label `tree` is `files`, `pillar`, `reactor` or `binaries`",
        staged,
    );
    registry.register(
        "files_requested_scans",
        "The number of times that this master has scanned the watched directories of an \
         environment because a job or a minion was waiting. The label `tree` is `files`, \
         `pillar`, `reactor` or `binaries`",
        scans,
    );

    registry.register_with_unit(
        "files_fetched",
        "The amount of git data that this master has fetched from other masters, in bytes. The \
         label `tree` is `files`, `pillar`, `reactor` or `binaries`",
        Unit::Bytes,
        fetched,
    );

    registry.register(
        "files_resets",
        "The number of times that this master has discarded its git repository because it was \
         corrupt. The label `tree` is `files`, `pillar`, `reactor` or `binaries`",
        resets,
    );
}
