//! The `fileserver` functions, which list and refresh the masters' files.

use super::Caller;
use super::arguments::Arguments;
use saltern_api_types::files::FileView;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_sources::browse::Browser;
use saltern_sources::{Followers, Pusher};
use saltern_store::Tables;
use saltern_wire::Value;
use saltern_wire::files::{Tree, TreeKind};
use saltern_wire::runner::catalog::FileList;

/// Runs `fileserver.envs`.
pub(super) fn environments(tables: &Tables) -> Value {
    let records = tables.environments().into_iter().filter(|record| record.tree == TreeKind::Files);
    records.map(|record| record.name.to_string()).collect()
}

/// Lists entries of the environment `saltenv`. As in Salt, the list is empty if the environment
/// does not exist.
pub(super) async fn list(
    followers: &Followers,
    list: FileList,
    arguments: &Arguments,
    Caller { actor, grant, .. }: Caller,
) -> Result<Value, ApiError> {
    let browser = Browser {
        sources: &followers.sources,
        reader: Pusher { actor, grant },
        tree: TreeKind::Files,
        environment: arguments.parsed("saltenv")?.unwrap_or_default(),
    };
    let entries = match read_entries(&browser).await {
        Err(error) if error.code == ApiErrorCode::NotFound => Vec::new(),
        entries => entries?,
    };

    // Only files have a size. An empty directory has the git id of the empty tree.
    let empty_tree = Tree::default().to_object().id().ok();
    let paths_where = |include: &dyn Fn(&FileView) -> bool| -> Value {
        entries.iter().filter(|entry| include(entry)).map(|entry| entry.path.clone()).collect()
    };
    Ok(match list {
        FileList::Files => paths_where(&|entry| entry.size.is_some()),
        FileList::Directories => paths_where(&|entry| entry.size.is_none()),
        FileList::EmptyDirectories => paths_where(&|entry| Some(entry.id) == empty_tree),
        FileList::Links => entries
            .iter()
            .filter_map(|entry| Some((entry.path.clone(), entry.link.clone()?)))
            .collect(),
    })
}

/// Returns all files and directories of the browser's current revision.
async fn read_entries(browser: &Browser<'_>) -> Result<Vec<FileView>, ApiError> {
    // Name the revision, so that all pages come from the same one.
    let revision = browser.log()?.first().map(|revision| revision.commit.to_string());

    let mut entries: Vec<FileView> = Vec::new();
    loop {
        let after = entries.last().map(|entry| entry.path.clone()).unwrap_or_default();
        let page = browser.list(revision.as_deref(), "", after).await?;

        // Pages are limited by their size in bytes, so only an empty page marks the end.
        if page.is_empty() {
            return Ok(entries);
        }
        entries.extend(page);
    }
}

/// Runs `fileserver.update`. Fails with all problems if a source cannot be read, or if a rollback
/// keeps it from being read.
pub(super) async fn update(followers: &Followers, tables: &Tables) -> Result<Value, String> {
    let mut problems = followers.update().await;
    for record in tables.environments() {
        if record.current.sources.iter().any(|source| source.kind.is_configured()) {
            problems.extend(record.freeze_notice());
        }
    }
    if problems.is_empty() { Ok(true.into()) } else { Err(problems.join("\n")) }
}
