//! Checks that a state run uses exactly the revisions that its job names, while new files and
//! pillar are being pushed (promise P11).
//!
//! Every pushed tree has a number, which is written into its files. A state run returns the numbers
//! that it read. The same files always give the same revision, so each number can be turned back
//! into a revision and compared with the one in the job.

use crate::check::Violation;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_fileserver::Files;
use saltern_model::environment::Advance;
use saltern_repository::{MemoryRepository, Repository, RepositoryError, layer};
use saltern_store::{StoreError, Tables};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use saltern_wire::job::OutcomeKind;
use saltern_wire::{LogIndex, Value};

/// The name of the SLS that the operators apply.
pub const SLS: &str = "run";

/// The paths and contents of the state tree, in which `NUMBER` is replaced by the tree's number.
///
/// The template queries the host first, so its include is fetched only after the first state has
/// been applied. The diff of the second state shows all numbers that the run read.
const FILES: &[(&str, &str)] = &[
    (
        "run.sls",
        "first: {file.managed: [name: /out, contents: ' files=NUMBER pillar={{ pillar.number \
         }}']}\nsecond: {file.managed: [name: /out, source: 'salt://text', template: jinja]}",
    ),
    (
        "text",
        "{% do salt['file.file_exists']('/') %} files=NUMBER {% include 'late/part' %} pillar={{ \
         pillar.number }}\n",
    ),
    ("late/part", "files=NUMBER"),
];

const PILLAR: &[(&str, &str)] = &[("top.sls", "base: {'*': [all]}"), ("all.sls", "number: NUMBER")];

/// The number of times that the diff of a complete state run shows the number of a pushed tree:
/// three times for the state tree and twice for the pillar.
const NUMBERS_PER_RUN: usize = 5;

/// Writes the state tree or the pillar tree with `number` in its files to `repository`, and returns
/// its commit.
///
/// Fails if the repository cannot be written.
pub fn write_numbered_tree(
    repository: &dyn Repository,
    tree: TreeKind,
    number: &str,
) -> Result<ObjectId, RepositoryError> {
    let files = if tree == TreeKind::Files { FILES } else { PILLAR };
    let texts: Vec<_> =
        files.iter().map(|(path, text)| (*path, text.replace("NUMBER", number))).collect();
    layer::from_files(
        repository,
        &texts.iter().map(|(path, text)| (*path, text.as_bytes())).collect::<Vec<_>>(),
    )
}

/// Pushes a tree with `number` in its files and makes it current. An even number gives a state tree
/// and an odd one a pillar tree. Returns the Raft log index at which the push was committed.
///
/// Fails with `Busy` if the tree cannot be written, and also fails if the new revision cannot be
/// committed.
pub async fn publish(files: &Files, number: u64) -> Result<LogIndex, ApiError> {
    let tree = if number.is_multiple_of(2) { TreeKind::Files } else { TreeKind::Pillar };
    let write = move |repository: &dyn Repository| {
        write_numbered_tree(repository, tree, &number.to_string())
    };
    push_tree(files, tree, number.to_string(), write).await
}

/// Makes a tree with the paths and contents in `texts` the current state tree of the base
/// environment. Returns and fails as [`push_tree`] does.
pub async fn push_texts(
    files: &Files,
    subject: &str,
    texts: Vec<(String, String)>,
) -> Result<LogIndex, ApiError> {
    push_tree(files, TreeKind::Files, subject.into(), move |repository| {
        let entries = texts.iter().map(|(path, text)| (path.as_str(), text.as_bytes()));
        layer::from_files(repository, &entries.collect::<Vec<_>>())
    })
    .await
}

/// Makes the commit that `write` creates the newest revision of `tree` in the base environment.
/// Returns the Raft log index at which the push was committed.
///
/// Fails with `Busy` if `write` fails, and also fails if the new revision cannot be committed.
pub async fn push_tree(
    files: &Files,
    tree: TreeKind,
    subject: String,
    write: impl FnOnce(&dyn Repository) -> Result<ObjectId, RepositoryError> + Send + 'static,
) -> Result<LogIndex, ApiError> {
    let environment = Environment::base();
    let previous = files
        .consensus()
        .tables()
        .environment(tree, &environment)
        .map(|record| record.newest().version);

    // Keep garbage collection from deleting the new objects before they are committed.
    let _writing = files.block_collection(tree).await;

    let commit = files.with_repository(tree, move |repository| write(&**repository)).await;
    let commit = commit.map_err(|error| ApiError::new(ApiErrorCode::Busy, error.to_string()))?;
    let sources = vec![Source {
        kind: SourceKind::Directory,
        name: SLS.into(),
        rank: 0,
        layer: commit,
        commit: None,
        master: None,
        top_file: None,
    }];

    // Make the new commit the environment's newest revision, in place of `previous`.
    let advance = Advance {
        tree,
        environment,
        previous,
        commit,
        sources,
        subject,
        forced: false,
        hidden: Vec::new(),
        warnings: Vec::new(),
        restores: None,
        replaces: None,
    };

    files.advance(None, advance, None).await
}

/// Checks that every state run in `tables` used only the revisions that its job names, and returns
/// the violations. It is also a violation if there is no run to check.
///
/// Jobs from before the first pushes, and runs that a minion's crash interrupted, are skipped.
///
/// Fails if the tables cannot be read.
pub fn check_all_state_runs(tables: &Tables) -> Result<Vec<Violation>, StoreError> {
    let mut violations = Vec::new();
    let mut checked = 0;
    for summary in tables.jobs(None, 100_000, /* only_open */ false)? {
        // A job pins the commits of the state tree and the pillar tree that its minions must use.
        let revisions = tables.decoded_job(&summary.jid)?.and_then(|job| job.revisions);
        let Some(revisions) = revisions
            .filter(|revisions| !revisions.files.is_empty() && !revisions.pillar.is_empty())
        else {
            continue;
        };

        for recorded in tables
            .returns(&summary.jid)?
            .iter()
            .filter(|recorded| recorded.outcome.kind != OutcomeKind::Interrupted)
        {
            checked += 1;
            let to_violation = |cause| Violation::Outcome {
                jid: recorded.jid.to_string(),
                minion: recorded.minion.to_string(),
                cause,
            };
            violations.extend(
                check_state_run(&revisions, &recorded.outcome.value).err().map(to_violation),
            );
        }
    }

    if checked == 0 {
        violations.push(Violation::Empty("no run of states came to its end".into()));
    }
    Ok(violations)
}

/// Checks the return value of one state run against the `revisions` of files and pillar that its
/// job names.
///
/// Each pushed tree has a number in its files, and the run's diff shows the numbers that it read.
/// Fails with a description if a number is missing or belongs to another revision.
pub fn check_state_run(revisions: &Revisions, returned: &Value) -> Result<(), String> {
    let diff =
        returned["file_|-second_|-/out_|-managed"]["changes"]["diff"].as_str().unwrap_or_default();
    let seen: Vec<(&str, &str)> =
        diff.split_whitespace().filter_map(|word| word.split_once('=')).collect();
    if seen.len() != NUMBERS_PER_RUN {
        return Err(format!("P11: the run is not whole: {returned}"));
    }

    // Rebuild the tree of each number to learn its commit.
    for (tree, number) in seen {
        let tree: TreeKind = tree.parse().unwrap_or_default();
        let used = write_numbered_tree(&MemoryRepository::default(), tree, number).ok();
        if used.as_ref() != revisions.for_tree(tree).get(&Environment::base()) {
            return Err(format!("P11: it used {tree} {number}, which its job does not name"));
        }
    }

    Ok(())
}
