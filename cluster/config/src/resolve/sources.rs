//! The keys that name folders and remotes of files and pillar.

use crate::keys::Layer;
use crate::sources::{RemoteEntry, RemoteOptions, SourcesConfig};
use saltern_wire::limits::REPOSITORY_BYTES_MAX;
use std::time::Duration;

/// Salt's default of `gitfs_update_interval`.
const UPDATE_INTERVAL_SECONDS: u64 = 60;

pub(crate) fn of(layer: Layer) -> Result<SourcesConfig, String> {
    let defaults = RemoteOptions {
        base: layer.gitfs_base,
        root: layer.gitfs_root,
        mountpoint: layer.gitfs_mountpoint,
        saltenv_whitelist: layer.gitfs_saltenv_whitelist,
        saltenv_blacklist: layer.gitfs_saltenv_blacklist,
        ..RemoteOptions::default()
    };
    let files = layer.gitfs_remotes.into_iter().flatten().map(|entry| entry.for_files(defaults.clone()));
    let pillar = layer.git_pillar.into_iter().flatten().map(RemoteEntry::for_pillar);
    let config = SourcesConfig {
        fileserver_backend: layer.fileserver_backend.unwrap_or_default(),
        file_roots: layer.file_roots.unwrap_or_default(),
        pillar_roots: layer.pillar_roots.unwrap_or_default(),
        file_ignore_glob: layer.file_ignore_glob.unwrap_or_default(),
        file_link_targets: layer.file_link_targets.unwrap_or_default(),
        pillar_link_targets: layer.pillar_link_targets.unwrap_or_default(),
        repository_bytes_max: layer.repository_mib.map_or(REPOSITORY_BYTES_MAX, |mib| u64::from(mib.get()) << 20),
        sls_check_ignore: layer.sls_check_ignore.unwrap_or_default(),
        gitfs_remotes: files.collect::<Result<_, _>>()?,
        git_pillar: pillar.collect::<Result<_, _>>()?,
        update_interval: Duration::from_secs(layer.gitfs_update_interval.unwrap_or(UPDATE_INTERVAL_SECONDS)),
    };
    config.check()?;
    Ok(config)
}
