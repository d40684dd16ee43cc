//! State runs while files and pillar move on, and what must hold of them (P11).
//!
//! Every file of a tree holds the tree's number, and a run returns the numbers that it saw. The
//! same files always give the same revision, so each number can be held against the revision that
//! the job names.

use crate::check::Violation;
use saltern_fileserver::Files;
use saltern_repository::{MemoryRepository, Repository, RepositoryError, layer};
use saltern_store::{StoreError, Tables};
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::environment::{Advance, Source, SourceKind};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::job::OutcomeKind;
use saltern_wire::{LogIndex, Value};

/// The SLS that operators apply.
pub const SLS: &str = "run";

/// The template asks the host first, so its include is fetched after the first state has acted. The
/// diff shows all numbers.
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

/// Numbers that a run sees.
const NUMBERS: usize = 5;

/// Writes the tree with this number. Gives its revision.
pub fn write(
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

/// Makes the files current that have an even `number`, or the pillar that has an odd one.
pub async fn publish(files: &Files, number: u64) -> Result<LogIndex, ApiError> {
    let tree = if number.is_multiple_of(2) { TreeKind::Files } else { TreeKind::Pillar };
    let environment = Environment::base();
    let previous = files
        .consensus()
        .tables()
        .environment(tree, &environment)
        .map(|record| record.current.version);
    let _writing = files.writing(tree).await;

    let commit =
        files.with(tree, move |repository| write(&**repository, tree, &number.to_string())).await;
    let commit = commit.map_err(|error| ApiError::new(ApiErrorCode::Busy, error.to_string()))?;
    let sources = vec![Source {
        kind: SourceKind::Directory,
        name: SLS.into(),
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

/// Judges every run that `tables` hold, but for those from before the first pushes and those whose
/// minion crashed.
pub fn judge_all(tables: &Tables) -> Result<Vec<Violation>, StoreError> {
    let mut found = Vec::new();
    let mut judged = 0;
    for summary in tables.jobs(None, 100_000, false)? {
        let named =
            tables.signed_job(&summary.jid)?.and_then(|signed| signed.peek().ok()?.revisions);
        let Some(named) = named.filter(|named| !named.files.is_empty() && !named.pillar.is_empty())
        else {
            continue;
        };

        for held in tables
            .returns(&summary.jid)?
            .iter()
            .filter(|held| held.outcome.kind != OutcomeKind::Interrupted)
        {
            judged += 1;
            let wrong = |cause| Violation::Outcome {
                jid: held.jid.to_string(),
                minion: held.minion.to_string(),
                cause,
            };
            found.extend(judge(&named, &held.outcome.value).err().map(wrong));
        }
    }

    found
        .extend((judged == 0).then(|| Violation::Empty("no run of states came to its end".into())));
    Ok(found)
}

/// Fails unless the run that gave `returned` saw all numbers, and only those of the revisions
/// `named`.
pub fn judge(named: &Revisions, returned: &Value) -> Result<(), String> {
    let diff =
        returned["file_|-second_|-/out_|-managed"]["changes"]["diff"].as_str().unwrap_or_default();
    let seen: Vec<(&str, &str)> =
        diff.split_whitespace().filter_map(|word| word.split_once('=')).collect();
    if seen.len() != NUMBERS {
        return Err(format!("P11: the run is not whole: {returned}"));
    }

    for (tree, number) in seen {
        let tree: TreeKind = tree.parse().unwrap_or_default();
        if write(&MemoryRepository::default(), tree, number).ok().as_ref()
            != named.of(tree).get(&Environment::base())
        {
            return Err(format!("P11: it used {tree} {number}, which its job does not name"));
        }
    }

    Ok(())
}
