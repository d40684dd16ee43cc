//! Git's smart HTTP (gitprotocol-http(5)): `git push` and `git clone` with any master.
//!
//! `main`, `master` and `base` are the environment `base`; any other branch is the environment of
//! its name.

mod clone;
pub mod protocol;
mod push;

pub use clone::upload_pack;
pub use push::receive_pack;

use crate::publish::{Pusher, Sources};
use saltern_wire::api::ApiError;
use saltern_wire::environment::SourceKind;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use std::collections::BTreeMap;

const BASE_BRANCHES: [&str; 3] = ["main", "master", "base"];

/// What a git client asks for.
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
    /// Its name in paths and media types.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ReceivePack => "git-receive-pack",
            Self::UploadPack => "git-upload-pack",
        }
    }
}

/// The answer to `info/refs`.
pub async fn advertise(
    sources: &Sources,
    pusher: &Pusher,
    tree: TreeKind,
    service: Service,
) -> Result<Vec<u8>, ApiError> {
    let refs = match service {
        Service::ReceivePack => {
            require_any_right(sources, pusher, tree).await?;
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

async fn require_any_right(
    sources: &Sources,
    pusher: &Pusher,
    tree: TreeKind,
) -> Result<(), ApiError> {
    if pusher.grant.pushes_to(tree) {
        Ok(())
    } else {
        sources.permit(pusher, tree, &Environment::base(), false).await
    }
}

/// The pushed branches as a majority knows them. One that all masters have lost is left out, so
/// that a push brings it back.
async fn branches(
    sources: &Sources,
    tree: TreeKind,
    service: Service,
) -> Result<BTreeMap<String, ObjectId>, ApiError> {
    sources.confirm().await?;
    let mut branches = BTreeMap::new();
    for record in
        sources.consensus().tables().environments().into_iter().filter(|record| record.tree == tree)
    {
        let pushed =
            record.current.sources.into_iter().find(|source| source.kind == SourceKind::Push);
        if let Some((name, commit)) = pushed.and_then(|source| Some((source.name, source.commit?)))
            && !sources.is_lost(tree, &record.name).await
        {
            match sources.files.require(tree, record.current.commit).await {
                Ok(()) => _ = branches.insert(name, commit),
                // A branch that is still on its way here holds up no push to another one.
                Err(_) if service == Service::ReceivePack => {}
                Err(unavailable) => return Err(unavailable.into()),
            }
        }
    }

    Ok(branches)
}
