//! Builds the settings for watched directories and git remotes from the configuration keys.

use crate::keys::MasterKeys;
use crate::sources::{RemoteOptions, SourcesConfig};
use saltern_repository::remote::{CredentialStore, WrittenRemotes};
use saltern_wire::limits::REPOSITORY_BYTES_MAX;
use std::time::Duration;

/// Salt's default of `gitfs_update_interval`.
const UPDATE_INTERVAL_SECONDS: u64 = 60;

/// Builds the configuration of watched directories and git remotes.
///
/// Fails with a message for the operator if a remote is invalid or keys contradict each other.
pub(super) fn resolve(keys: MasterKeys) -> Result<SourcesConfig, String> {
    // The global `gitfs_*` keys are the defaults for each remote in `gitfs_remotes`.
    let file_defaults = RemoteOptions {
        base: keys.gitfs_base,
        root: keys.gitfs_root,
        mountpoint: keys.gitfs_mountpoint,
        saltenv_whitelist: keys.gitfs_saltenv_whitelist,
        saltenv_blacklist: keys.gitfs_saltenv_blacklist,
        fallback: keys.gitfs_fallback,
        ref_types: keys.gitfs_ref_types,
        saltenv: keys.gitfs_saltenv.unwrap_or_default().0,
        disable_saltenv_mapping: keys.gitfs_disable_saltenv_mapping,
        user: keys.gitfs_user,
        password_secret: keys.gitfs_password_secret,
        privkey_secret: keys.gitfs_privkey_secret,
        insecure_auth: keys.gitfs_insecure_auth,
        ssl_verify: keys.gitfs_ssl_verify,
        proxy: keys.gitfs_proxy,
        ..RemoteOptions::default()
    };
    let pillar_defaults = RemoteOptions {
        base: keys.git_pillar_base,
        env: keys.git_pillar_env,
        root: keys.git_pillar_root,
        fallback: keys.git_pillar_fallback,
        user: keys.git_pillar_user,
        password_secret: keys.git_pillar_password_secret,
        privkey_secret: keys.git_pillar_privkey_secret,
        insecure_auth: keys.git_pillar_insecure_auth,
        ssl_verify: keys.git_pillar_ssl_verify,
        proxy: keys.git_pillar_proxy,
        ..RemoteOptions::default()
    };
    let interval_seconds = keys.gitfs_update_interval.unwrap_or(UPDATE_INTERVAL_SECONDS);

    let written = WrittenRemotes {
        files: keys.gitfs_remotes.unwrap_or_default(),
        file_defaults,
        pillar: keys.git_pillar.unwrap_or_default(),
        pillar_defaults,
        pillar_branch: keys.git_pillar_branch,
    };
    let remotes = written.resolve(CredentialStore::Secrets).map_err(|error| error.to_string())?;

    let config = SourcesConfig {
        fileserver_backend: keys.fileserver_backend.unwrap_or_default(),
        file_roots: keys.file_roots.unwrap_or_default(),
        pillar_roots: keys.pillar_roots.unwrap_or_default(),
        reactor_roots: keys.reactor_roots.unwrap_or_default(),
        reactor_link_targets: keys.reactor_link_targets.unwrap_or_default(),
        file_ignore_glob: keys.file_ignore_glob.unwrap_or_default(),
        file_link_targets: keys.file_link_targets.unwrap_or_default(),
        pillar_link_targets: keys.pillar_link_targets.unwrap_or_default(),
        repository_bytes_max: keys
            .repository_mib
            .map_or(REPOSITORY_BYTES_MAX, |mib| u64::from(mib.get()) << 20),
        sls_check_ignore: keys.sls_check_ignore.unwrap_or_default(),
        gitfs_remotes: remotes.files,
        git_pillar: remotes.pillar,
        update_interval: Duration::from_secs(interval_seconds),
        pillar_update_interval: Duration::from_secs(
            keys.git_pillar_update_interval.unwrap_or(interval_seconds),
        ),
    };

    config.check().map_err(|error| error.to_string())?;
    Ok(config)
}
