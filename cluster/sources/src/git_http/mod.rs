//! Git's smart HTTP protocol (gitprotocol-http(5)), which lets users `git push` to any master and
//! `git clone` from it.
//!
//! The branches `main`, `master` and `base` map to the environment `base`. Any other branch maps to
//! the environment of the same name.

mod clone;
pub mod protocol;
mod push;

pub use clone::upload_pack;
pub use push::receive_pack;

use crate::publish::{Pusher, Sources};
use saltern_api_types::ApiError;
use saltern_wire::files::{Environment, ObjectId, SourceKind, TreeKind};
use std::collections::BTreeMap;

/// The branch names that map to the environment `base`.
const BASE_BRANCHES: [&str; 3] = ["main", "master", "base"];

/// The service that a git client requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
pub enum Service {
    /// A push.
    #[serde(rename = "git-receive-pack")]
    ReceivePack,
    /// A clone or fetch.
    #[serde(rename = "git-upload-pack")]
    UploadPack,
}

impl Service {
    /// Returns the name of the service as it appears in URLs and media types.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ReceivePack => "git-receive-pack",
            Self::UploadPack => "git-upload-pack",
        }
    }
}

/// Builds the response to `GET info/refs`, which lists the pushed branches of `tree` for a git
/// client.
///
/// Fails with `Forbidden` if `pusher` may not use `service` on this tree. Also fails if this master
/// cannot confirm its state with a majority or cannot read the branches.
pub async fn advertise(
    sources: &Sources,
    pusher: &Pusher,
    tree: TreeKind,
    service: Service,
) -> Result<Vec<u8>, ApiError> {
    let refs = match service {
        Service::ReceivePack => {
            require_any_push_permission(sources, pusher, tree).await?;
            protocol::advertise(&branches(sources, tree, service).await?)
        }
        Service::UploadPack => clone::advertise(sources, pusher, tree).await?,
    };

    Ok([
        protocol::line(format!("# service={}\n", service.as_str()).as_bytes()),
        protocol::FLUSH.into(),
        refs,
    ]
    .concat())
}

/// Fails with `Forbidden` unless `pusher` may push to at least one environment of `tree`. A refusal
/// is written to the audit log.
async fn require_any_push_permission(
    sources: &Sources,
    pusher: &Pusher,
    tree: TreeKind,
) -> Result<(), ApiError> {
    if pusher.grant.can_push_to_tree(tree) {
        Ok(())
    } else {
        sources.require_push_permission(pusher, tree, &Environment::base(), false).await
    }
}

/// Returns the commit of each pushed branch of `tree`, after catching up with the leader.
///
/// A branch whose files all masters have lost is left out, so that the next `git push` uploads it
/// again.
async fn branches(
    sources: &Sources,
    tree: TreeKind,
    service: Service,
) -> Result<BTreeMap<String, ObjectId>, ApiError> {
    sources.confirm().await?;
    let mut branches = BTreeMap::new();
    let records = sources.consensus().tables().environments();
    for record in records.into_iter().filter(|record| record.tree == tree) {
        let newest = record.newest();
        let pushed = newest.sources.iter().find(|source| source.kind == SourceKind::Push).cloned();
        if let Some((name, commit)) = pushed.and_then(|source| Some((source.name, source.commit?)))
            && !sources.is_lost(tree, &record.name).await
        {
            match sources.files.require(tree, newest.commit).await {
                Ok(()) => _ = branches.insert(name, commit),
                // A branch that has not been replicated to this master yet must not block a push to
                // another branch.
                Err(_) if service == Service::ReceivePack => {}
                Err(unavailable) => return Err(unavailable.into()),
            }
        }
    }

    Ok(branches)
}
