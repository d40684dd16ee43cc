//! Builds the settings for the git remotes of local runs, from keys that have Salt's names.

use super::keys::MinionKeys;
use saltern_repository::remote::{Backend, CredentialStore, RemoteOptions, WrittenRemotes};
use saltern_states::GitSettings;

/// Builds the settings for git remotes from the configuration `keys`.
///
/// Fails with the name of an invalid configuration key and the reason.
pub(super) fn settings(keys: &MinionKeys) -> Result<GitSettings, (&'static str, String)> {
    let file_defaults = RemoteOptions {
        base: keys.gitfs_base.clone(),
        root: keys.gitfs_root.clone(),
        mountpoint: keys.gitfs_mountpoint.clone(),
        saltenv_whitelist: keys.gitfs_saltenv_whitelist.clone(),
        saltenv_blacklist: keys.gitfs_saltenv_blacklist.clone(),
        ref_types: keys.gitfs_ref_types.clone(),
        disable_saltenv_mapping: keys.gitfs_disable_saltenv_mapping,
        fallback: keys.gitfs_fallback.clone(),
        user: keys.gitfs_user.clone(),
        password: keys.gitfs_password.clone(),
        privkey: keys.gitfs_privkey.clone(),
        insecure_auth: keys.gitfs_insecure_auth,
        ssl_verify: keys.gitfs_ssl_verify,
        proxy: keys.gitfs_proxy.clone(),
        saltenv: keys.gitfs_saltenv.clone().unwrap_or_default().0,
        ..RemoteOptions::default()
    };
    let pillar_defaults = RemoteOptions {
        base: keys.git_pillar_base.clone(),
        env: keys.git_pillar_env.clone(),
        root: keys.git_pillar_root.clone(),
        fallback: keys.git_pillar_fallback.clone(),
        user: keys.git_pillar_user.clone(),
        password: keys.git_pillar_password.clone(),
        privkey: keys.git_pillar_privkey.clone(),
        insecure_auth: keys.git_pillar_insecure_auth,
        ssl_verify: keys.git_pillar_ssl_verify,
        proxy: keys.git_pillar_proxy.clone(),
        ..RemoteOptions::default()
    };
    let written = WrittenRemotes {
        files: keys.gitfs_remotes.clone().unwrap_or_default(),
        file_defaults,
        pillar: keys.git_pillar.clone().unwrap_or_default(),
        pillar_defaults,
        pillar_branch: keys.git_pillar_branch.clone(),
    };
    let remotes = written.resolve(CredentialStore::Configuration);
    let remotes = remotes.map_err(|error| ("gitfs_remotes or git_pillar", error.to_string()))?;

    let backends = keys.fileserver_backend.as_deref().unwrap_or_default();
    if !remotes.files.is_empty() && !Backend::Gitfs.is_enabled_by(backends) {
        let cause = "`gitfs_remotes` would have no effect; add `gitfs` to the list";
        return Err(("fileserver_backend", cause.into()));
    }

    Ok(GitSettings {
        remotes,
        files_first: Backend::are_remotes_first(backends),
        pillar_first: keys.ext_pillar_first == Some(true),
        isolates_pillar: keys.git_pillar_includes == Some(false),
        ..GitSettings::default()
    })
}
