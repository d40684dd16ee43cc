//! A list of numbers in a tree of files: the master's side of a simulated push.

use saltern_fileserver::Files;
use saltern_repository::{Repository, RepositoryError, View, layer};
use saltern_wire::LogIndex;
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::environment::{Advance, Source, SourceKind};
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use std::sync::Arc;

/// The files that hold the list, each all of it.
const COPIES: [&str; 2] = ["list", "folder/list"];

/// The list of a revision. `Refused` if its copies differ.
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

/// Makes a revision of the current list and `number`. `Internal` if the current one is half a tree.
pub async fn append(files: &Files, number: u64) -> Result<LogIndex, ApiError> {
    let tree = TreeKind::Files;
    let environment = Environment::base();
    let current =
        files.consensus().tables().environment(tree, &environment).map(|record| record.current);
    let (before, previous) = current.map(|current| (current.commit, current.version)).unzip();
    if let Some(before) = before {
        files.require(tree, before).await?;
    }

    let _writing = files.writing(tree).await;
    let written = files.with(tree, move |repository| {
        let list = before.map_or(Ok(Vec::new()), |before| read(Arc::clone(repository), before))?;
        let lines: String =
            list.iter().chain([&number]).map(|number| format!("{number}\n")).collect();

        // Each copy begins with its name, so that they are two objects.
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

    let sources = vec![Source {
        kind: SourceKind::Directory,
        name: "list".into(),
        rank: 0,
        layer: commit,
        commit: None,
        master: None,
    }];

    let advance = Advance {
        tree,
        environment,
        previous,
        commit,
        sources,
        subject: number.to_string(),
        forced: false,
    };

    files.advance(None, advance, None).await
}
