//! The `fileserver` functions, which list and refresh the masters' files.

use super::Caller;
use super::arguments::Arguments;
use saltern_api_types::files::FileView;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::environment::EnvironmentRecord;
use saltern_sources::browse::Browser;
use saltern_sources::{Followers, Pusher};
use saltern_store::Tables;
use saltern_wire::files::{SourceKind, Tree, TreeKind};
use saltern_wire::runner::catalog::FileList;
use saltern_wire::{Map, Value};

/// Salt's names for the backends of the file server, in sorted order.
const BACKENDS: [&str; 2] = ["gitfs", "roots"];

/// Runs `fileserver.envs`. With `sources`, Salt returns the names of the backends.
pub(super) fn environments(tables: &Tables, arguments: &Arguments) -> Result<Value, ApiError> {
    if arguments.flag("sources", false)? {
        return Ok(environments_by_backend(tables, arguments)?.keys().cloned().collect());
    }

    let backends = backends(arguments)?;
    let mut records = tables.environments();
    records.retain(|record| {
        record.tree == TreeKind::Files
            && (backends == BACKENDS || backends.iter().any(|backend| uses(record, backend)))
    });
    Ok(records.iter().map(|record| record.name.to_string()).collect())
}

/// Returns the environments that each backend contributes to, as the arguments `backend` and
/// `saltenv` select them. A backend without any is left out.
pub(super) fn environments_by_backend(
    tables: &Tables,
    arguments: &Arguments,
) -> Result<Map, ApiError> {
    let mut records = tables.environments();
    records.retain(|record| record.tree == TreeKind::Files);
    if arguments.value("saltenv").is_some() {
        let wanted = arguments.items("saltenv")?;
        records.retain(|record| wanted.contains(&record.name.to_string()));
    }

    let mut by_backend = Map::new();
    for backend in backends(arguments)? {
        let served = records.iter().filter(|record| uses(record, backend));
        let names: Vec<String> = served.map(|record| record.name.to_string()).collect();
        if !names.is_empty() {
            by_backend.insert(backend.into(), names.into());
        }
    }
    Ok(by_backend)
}

/// Returns the backends that the argument `backend` selects. As in Salt, names that all begin with
/// `-` select the other backends, and an unknown name selects nothing.
fn backends(arguments: &Arguments) -> Result<Vec<&'static str>, ApiError> {
    let items = arguments.items("backend")?;
    let subtracts = items.iter().all(|item| item.starts_with('-'));
    let names: Vec<&str> = items
        .iter()
        .map(|item| if subtracts { item.trim_start_matches('-') } else { item.as_str() })
        .map(|name| if name == "git" { "gitfs" } else { name })
        .collect();
    Ok(BACKENDS.into_iter().filter(|backend| names.contains(backend) != subtracts).collect())
}

/// Returns whether the current revision of an environment has a source of `backend`.
fn uses(record: &EnvironmentRecord, backend: &str) -> bool {
    record.current.sources.iter().any(|source| match source.kind {
        SourceKind::Roots | SourceKind::Directory | SourceKind::Push => backend == "roots",
        SourceKind::Remote => backend == "gitfs",
    })
}

/// Lists entries of the environment `saltenv`. As in Salt, the list is empty if the environment
/// does not exist in the selected backends.
///
/// Fails if `backend` selects only a part of the environment's sources, which are already merged.
pub(super) async fn list(
    followers: &Followers,
    tables: &Tables,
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
    let mut entries = match read_entries(&browser).await {
        Err(error) if error.code == ApiErrorCode::NotFound => Vec::new(),
        entries => entries?,
    };

    let selected = backends(arguments)?;
    if let Some(record) = tables.environment(TreeKind::Files, &browser.environment) {
        if !selected.iter().any(|backend| uses(&record, backend)) && selected != BACKENDS {
            entries.clear();
        } else if BACKENDS.iter().any(|other| !selected.contains(other) && uses(&record, other)) {
            let advice = "remove it, because the environment's files of all backends are merged";
            return Err(arguments.wrong("backend", advice));
        }
    }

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
pub(super) async fn read_entries(browser: &Browser<'_>) -> Result<Vec<FileView>, ApiError> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn backends_are_selected_as_in_salt() {
        for (keywords, expected) in [
            (json!({}), "gitfs,roots"),
            (json!({"backend": "roots,git"}), "gitfs,roots"),
            (json!({"backend": ["roots"]}), "roots"),
            (json!({"backend": "-roots"}), "gitfs"),
            (json!({"backend": "s3fs"}), ""),
        ] {
            let selected = backends(&Arguments::of("fileserver.envs", keywords)).unwrap();
            assert_eq!(selected.join(","), expected);
        }
    }
}
