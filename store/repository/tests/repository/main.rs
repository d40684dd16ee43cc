//! Tests of the repository crate: a suite that runs on both engines, tests of one engine's own
//! behaviour, host directories, and hostile input.

mod dirs;
mod engines;
mod fuzz;
mod links;
mod packs;
mod remotes;
mod roots;
mod suite;

use saltern_repository::{GitRepository, Repository, RepositoryError, View, layer};
use saltern_wire::files::{Object, ObjectId};
use std::sync::Arc;
use tempfile::TempDir;

type SharedRepository = Arc<dyn Repository>;

/// Opens a git repository in a new temporary directory.
fn temp_git_repository() -> (SharedRepository, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (Arc::new(GitRepository::open(dir.path().join("files.git"))), dir)
}

/// Stores `files` (pairs of path and content) as a git commit, and returns its id.
fn layer_of(repository: &SharedRepository, files: &[(&str, &str)]) -> ObjectId {
    let files: Vec<_> = files.iter().map(|(path, text)| (*path, text.as_bytes())).collect();
    layer::from_files(&**repository, &files).expect("stored")
}

fn store(repository: &SharedRepository, object: &Object) -> ObjectId {
    let stream =
        [object.kind.header(object.content.len() as u64).as_bytes(), &object.content].concat();
    repository.write(1, &mut &stream[..]).expect("stored");
    object.id().expect("no collision")
}

fn view(repository: &SharedRepository, revision: ObjectId) -> View {
    View::open(Arc::clone(repository), revision).expect("a revision")
}

/// Returns every file of `revision` as `path=content`.
fn file_contents(repository: &SharedRepository, revision: ObjectId) -> Vec<String> {
    let view = view(repository, revision);
    let line = |path: String| {
        Some(format!("{path}={}", String::from_utf8_lossy(&view.read(&path).expect("read")?)))
    };
    view.list("").expect("listed").into_keys().filter_map(line).collect()
}

/// Asserts that `result` is a `Refused` error whose message contains `expected`.
#[track_caller]
fn assert_refused<T>(result: Result<T, RepositoryError>, expected: &str) {
    let error = result.err();
    assert!(
        matches!(&error, Some(RepositoryError::Refused(message)) if message.contains(expected)),
        "{error:?}"
    );
}
