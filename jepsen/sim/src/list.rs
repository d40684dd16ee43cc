//! The master's side of a simulated push of files. Each push appends a number to a list. The list
//! is stored twice in the tree, so a partly written revision shows as two copies that differ.

use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_fileserver::Files;
use saltern_model::environment::Advance;
use saltern_repository::{Repository, RepositoryError, View, layer};
use saltern_wire::LogIndex;
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use std::sync::Arc;

/// The paths of the two files in a pushed test tree that each hold the complete list of pushed
/// numbers. If they differ, a push was only partly applied.
const COPIES: [&str; 2] = ["list", "folder/list"];

/// Reads the list of pushed numbers from the git commit `commit`, whose tree holds two copies of
/// it.
///
/// Fails with `Refused` if the two copies differ or are empty, and with the repository's error if
/// the commit cannot be read.
pub fn read(
    repository: Arc<dyn Repository>,
    commit: ObjectId,
) -> Result<Vec<u64>, RepositoryError> {
    let view = View::open(repository, commit)?;
    let [first, second] = COPIES.map(|path| {
        let text = String::from_utf8_lossy(&view.read(path)?.unwrap_or_default()).into_owned();
        Ok::<Vec<u64>, RepositoryError>(text.lines().filter_map(|line| line.parse().ok()).collect())
    });
    let first = first?;
    let second = second?;
    if first != second || first.is_empty() {
        return Err(RepositoryError::Refused(format!(
            "{commit} is half a tree: {first:?} and {second:?}"
        )));
    }
    Ok(first)
}

/// Pushes a new revision of the file server's tree, in which `number` is appended to a list that
/// the tree holds in two copies. Returns the Raft log index at which the revision was committed.
///
/// Fails with `Internal` if the current revision's two copies differ, and with `Busy` on other
/// repository errors. Also fails if the current revision cannot be fetched or the new one cannot be
/// committed.
pub async fn append(files: &Files, number: u64) -> Result<LogIndex, ApiError> {
    // Make sure that this master has the objects of the current revision.
    let tree = TreeKind::Files;
    let environment = Environment::base();
    let current =
        files.consensus().tables().environment(tree, &environment).map(|record| record.current);
    let (current_commit, previous) =
        current.map(|current| (current.commit, current.version)).unzip();
    if let Some(current_commit) = current_commit {
        files.require(tree, current_commit).await?;
    }

    // Write the extended list to the repository. The guard keeps garbage collection from deleting
    // the new objects before they are committed.
    let _writing = files.block_collection(tree).await;
    let written = files.with_repository(tree, move |repository| {
        // The list is empty before the first push.
        let list = current_commit.map_or(Ok(Vec::new()), |current_commit| {
            read(Arc::clone(repository), current_commit)
        })?;
        let lines: String =
            list.iter().chain([&number]).map(|number| format!("{number}\n")).collect();

        // Each copy begins with its own path, so that the copies are two different git objects.
        let [first, second] = COPIES.map(|path| format!("{path}\n{lines}"));
        layer::from_files(
            &**repository,
            &[(COPIES[0], first.as_bytes()), (COPIES[1], second.as_bytes())],
        )
    });

    let commit = written.await.map_err(|error| {
        let code = if matches!(error, RepositoryError::Refused(_)) {
            ApiErrorCode::Internal
        } else {
            ApiErrorCode::Busy
        };
        ApiError::new(code, error.to_string())
    })?;

    // Make the new commit the environment's current revision.
    let sources = vec![Source {
        kind: SourceKind::Directory,
        name: "list".into(),
        rank: 0,
        layer: commit,
        commit: None,
        master: None,
        top_file: None,
    }];

    let advance = Advance {
        tree,
        environment,
        previous,
        commit,
        sources,
        subject: number.to_string(),
        forced: false,
        hidden: Vec::new(),
        warnings: Vec::new(),
        restores: None,
        replaces: None,
    };

    files.advance(None, advance, None).await
}
