//! Serves the state tree (`salt://`) and the master's options to stock minions.
//!
//! A request names an environment and a path. [`pinning`] chooses the revision, which is always one
//! of the state tree. Content is read with the same calls that a native minion makes. Salt asks for
//! the same lists and hashes in every run, so these are cached by their git object id.

mod content;
mod index;
mod upload;

use crate::context::{Context, Minion, parse};
use crate::memo::Memo;
use crate::pinning::{self, RunningJob};
use content::{Downloads, File, Hashes, PART_BYTES, read_part};
use index::{Index, Indexes};
use lru::LruCache;
use saltern_salt_protocol::{Packed, packed};
use saltern_sls::data;
use saltern_system::lock::Mutex;
use saltern_system::panic;
use saltern_wire::fetch::{FileRequest, FileResponse, Revisions};
use saltern_wire::files::{Environment, ObjectId, split_path};
use saltern_wire::health_check::{MISSPELLED_TEST_SUFFIX, TEST_SUFFIX, sls_of};
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::{Map, Ordinal, Value, master_options};
use serde::Deserialize;
use serde_json::json;
use std::num::NonZeroUsize;
use std::sync::Arc;

/// The commands that [`FileService::handle`] serves.
pub(crate) const COMMANDS: &[&str] = &[
    "_dir_list",
    "_file_envs",
    "_file_find",
    "_file_hash",
    "_file_hash_and_stat",
    "_file_list",
    "_file_list_emptydirs",
    "_file_recv",
    "_master_opts",
    "_serve_file",
    "_symlink_list",
];

/// The bits of `st_mode` that mark a regular file.
const REGULAR_FILE: u32 = 0o100_000;

/// The number of minions whose pinned revisions are remembered. A larger cache would not help. With
/// more minions running states, log entries arrive so often that a pin is outdated before its next
/// use.
const PINS_MAX: NonZeroUsize = NonZeroUsize::new(256).unwrap();

/// The file server for stock minions, with its caches.
#[derive(Default)]
pub(crate) struct FileService {
    indexes: Indexes,
    hashes: Hashes,
    downloads: Downloads,
    pins: Pins,
}

/// The revisions that a job has pinned for one minion, if any.
type Pin = Memo<Option<Arc<Revisions>>>;

/// The pins of the minions that have asked for files most recently.
struct Pins(Mutex<LruCache<Ordinal, Arc<Pin>>>);

impl Default for Pins {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(PINS_MAX)))
    }
}

/// The fields of the requests that read the state tree.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ReadRequest {
    /// The environment. A name that consists of digits arrives as a number.
    saltenv: Value,
    path: String,
    /// The text with which the listed paths begin. It may end in the middle of a name.
    prefix: Option<String>,
    /// The byte offset at which a download continues.
    loc: u64,
    /// The level with which each part of a download is compressed.
    gzip: Option<u32>,
}

impl ReadRequest {
    /// Returns the requested environment and the normalised path, or `None` if either is invalid.
    ///
    /// As in a `salt://` URL, `?saltenv=NAME` after the path overrides the environment, unless a
    /// `|` before the path says that the question mark is a part of the name.
    fn location(&self) -> Option<(Environment, String)> {
        let (path, query) = match self.path.strip_prefix('|') {
            Some(literal) => (literal, ""),
            None => self.path.split_once('?').unwrap_or((&self.path, "")),
        };
        let in_query = query.split('&').find_map(|pair| pair.strip_prefix("saltenv="));
        let name = in_query.or(self.saltenv.as_str());
        let environment = name.map_or_else(|| self.saltenv.to_string(), str::to_owned);

        let names = split_path(path).ok().filter(|_| !path.starts_with('/'))?;
        Some((Environment::new(environment).ok()?, names.join("/")))
    }
}

impl FileService {
    /// Answers the request `cmd`, which is one of [`COMMANDS`].
    ///
    /// A missing file or environment gets Salt's empty answer. Fails with `Invalid` if the request
    /// is malformed, an upload is refused, the answer depends on a path that was left out, or the
    /// freeze of a restore stops the request. Fails with a temporary error if this master cannot
    /// read the revision.
    pub(crate) async fn handle(
        &self,
        context: &Context,
        minion: &Minion,
        cmd: &str,
        fields: Map,
    ) -> Result<Packed, CallError> {
        if cmd == "_file_recv" {
            return upload::receive(context, minion, parse(fields)?).await;
        }

        let request: ReadRequest = parse(fields)?;
        let (revisions, is_pinned) = self.revisions_for(context, minion).await?;
        require_job_after_restore(context, minion, cmd, is_pinned)?;
        match cmd {
            "_file_envs" => return Ok(environments(&revisions).collect()),
            "_master_opts" => return Ok(packed::from_json(&options(&revisions).into())),
            _ => {}
        }

        let (index, file) = self.look_up(context, &revisions, &request).await?;
        let prefix = request.prefix.as_deref().unwrap_or_default().trim_matches('/');
        match cmd {
            "_file_list" => {
                let files = index.files(prefix).map(str::to_owned);
                Ok(files.chain(index.unknown_modules(prefix)).collect())
            }
            "_dir_list" => Ok(index.directories(prefix)?.collect()),
            "_file_list_emptydirs" => Ok(index.empty_directories(prefix).collect()),
            "_symlink_list" => {
                let links = index.links(prefix).map(|(path, target)| (path.into(), target.into()));
                Ok(Packed::Map(links.collect()))
            }
            "_serve_file" => self.downloads.serve(context, minion, &request, file, is_pinned).await,
            _ => Ok(packed::from_json(&self.describe(context, minion, cmd, file).await?)),
        }
    }

    /// Returns the paths of the test files in `revision` that have health checks for an SLS that
    /// `is_wanted`. Fails if this master cannot read the revision now.
    pub(crate) async fn health_checks(
        &self,
        context: &Context,
        minion: &Minion,
        revision: ObjectId,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, CallError> {
        let index = self.indexes.get(&context.files, revision).await?;
        let paths: Vec<&str> = (index.files(""))
            .filter(|path| path.ends_with(TEST_SUFFIX) || path.ends_with(MISSPELLED_TEST_SUFFIX))
            .filter(|path| is_wanted(&sls_of(path)))
            .collect();

        let mut with_checks = Vec::new();
        for path in paths {
            // A test file that was left out may have checks.
            if index.file(path).is_none() {
                with_checks.push(path.to_owned());
                continue;
            }

            let content = read_part(context, minion, revision, path, 0).await?;
            if panic::spawn_blocking(move || may_have_checks(&content)).await.unwrap_or(true) {
                with_checks.push(path.to_owned());
            }
        }
        Ok(with_checks)
    }

    /// Returns the revisions from which `minion` is served now, and whether a job has pinned them.
    async fn revisions_for(
        &self,
        context: &Context,
        minion: &Minion,
    ) -> Result<(Arc<Revisions>, bool), CallError> {
        if let Some(pinned) = self.pinned_revisions(context, minion)? {
            return Ok((pinned, true));
        }

        let response = context.call(minion, Call::Files(FileRequest::Revisions)).await?;
        let CallResponse::Files(FileResponse::Revisions(current)) = response else {
            return Err(CallError::Unknown);
        };

        // The call has caught up with the log, which may show a job that another master has just
        // sent.
        let pinned = self.pinned_revisions(context, minion)?;
        Ok(pinned.map_or((Arc::new(current), false), |pinned| (pinned, true)))
    }

    /// Returns the revisions that a job has pinned for `minion`, if any. Fails if the tables cannot
    /// be read.
    fn pinned_revisions(
        &self,
        context: &Context,
        minion: &Minion,
    ) -> Result<Option<Arc<Revisions>>, CallError> {
        let memo = Arc::clone(self.pins.0.lock().get_or_insert(minion.ordinal, Arc::default));
        memo.get(context.tables().applied_index(), |_| {
            let job = pinning::for_files(pinning::running_jobs(context, minion)?);
            Ok(job.map(|job| Arc::new(job.revisions)))
        })
    }

    /// Returns the index of the requested environment, which is empty if there is no such
    /// environment, and the requested file if it exists.
    ///
    /// Fails with `Invalid` if the file, or a part of the directory that `file.recurse` lists, was
    /// left out.
    async fn look_up(
        &self,
        context: &Context,
        revisions: &Revisions,
        request: &ReadRequest,
    ) -> Result<(Arc<Index>, Option<File>), CallError> {
        let Some((environment, path)) = request.location() else { return Ok(Default::default()) };
        let Some(&revision) = revisions.files.get(&environment) else {
            return Ok(Default::default());
        };

        let index = self.indexes.get(&context.files, revision).await?;
        let refuse = |error: std::io::Error| CallError::Invalid(error.to_string());
        if index.file(&path).is_none() {
            index.left_out().check(&path).map_err(refuse)?;
        }
        if let Some(dir) = request.prefix.as_ref().filter(|prefix| prefix.ends_with('/')) {
            index.left_out().check_directory(dir).map_err(refuse)?;
        }

        let file = index.file(&path).map(|(id, mode)| File { revision, path, id, mode });
        Ok((index, file))
    }

    /// Answers the requests for the hash or the status of `file`.
    async fn describe(
        &self,
        context: &Context,
        minion: &Minion,
        cmd: &str,
        file: Option<File>,
    ) -> Result<Value, CallError> {
        let (path, hash, stat) = match file {
            None => (String::new(), json!(""), Value::Null),
            Some(file) => {
                let digest = self.hashes.get(context, minion, &file).await?;
                let hash = json!({"hsum": hex::encode(digest.sha256), "hash_type": "sha256"});

                // These are the fields of Python's `os.stat`. A revision has no owners or times.
                let stat = json!([REGULAR_FILE | file.mode, 0, 0, 1, 0, 0, digest.size, 0, 0, 0]);
                (file.path, hash, stat)
            }
        };

        match cmd {
            "_file_hash" => Ok(hash),
            "_file_hash_and_stat" => Ok(json!([hash, stat])),
            "_file_find" => Ok(json!({"path": path, "rel": path, "stat": stat})),
            _ => Err(CallError::Invalid(format!("{cmd:.80} is not a request for files"))),
        }
    }
}

/// Returns whether a test file may define health checks. `content` is the file's first part. To be
/// safe, a file that is invalid, or too long to be read in one part, counts as having checks.
fn may_have_checks(content: &[u8]) -> bool {
    let test = data::load(&String::from_utf8_lossy(content), true).map(|test| data::to_json(&test));
    let Ok(Value::Object(sections)) = test else { return true };
    content.len() == PART_BYTES
        || sections.keys().any(|name| !matches!(name.as_str(), "given" | "render" | "apply"))
}

/// Fails with `Invalid` if the freeze of a restore stands, and the request `cmd` belongs to no job.
/// The minion's own schedules, its `startup_states` and its `salt-call` would otherwise apply the
/// backup's states (ADR 130). `is_pinned` is whether a job has pinned the minion's files.
fn require_job_after_restore(
    context: &Context,
    minion: &Minion,
    cmd: &str,
    is_pinned: bool,
) -> Result<(), CallError> {
    let Some(freeze) = context.tables().cluster_freeze() else { return Ok(()) };

    // A state run begins by asking for the options. It must not pass for a script that runs now.
    let is_of_job = if cmd == "_master_opts" {
        pinning::running_jobs(context, minion)?.iter().any(RunningJob::reads_top_file)
    } else {
        is_pinned
    };
    if is_of_job {
        return Ok(());
    }

    Err(CallError::Invalid(format!(
        "the request belongs to no job, and this minion is {freeze}; {}",
        freeze.owner.remedy()
    )))
}

/// Returns the names of the state tree's environments. `base` always exists, and comes first.
fn environments(revisions: &Revisions) -> impl Iterator<Item = &str> {
    let others = revisions.files.keys().map(Environment::as_str).filter(|name| *name != "base");
    std::iter::once("base").chain(others)
}

/// Returns the master's options with which a minion compiles its states.
fn options(revisions: &Revisions) -> Map {
    let mut options = master_options::for_minions(&revisions.options);
    if let Some(unset) = options.get_mut("state_top_saltenv").filter(|name| **name == "") {
        *unset = Value::Null;
    }

    let roots = environments(revisions).map(|name| (name, json!([]))).collect();
    options.insert("file_roots".into(), roots);
    options.insert("nodegroups".into(), json!(revisions.nodegroups));
    options
}

/// Logs why files cannot be served, and returns an error that leaves the request unanswered.
///
/// The minion then repeats the request, and fails at last. It would take any answer for a missing
/// file, or for the end of a download, and would carry on with that.
fn unanswered(cause: impl std::fmt::Display) -> CallError {
    tracing::warn!(%cause, "cannot serve files to a stock minion; if its job fails, run it again");
    CallError::Unknown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_inside_its_environment() {
        for (saltenv, path, expected) in [
            (json!("base"), "./web//motd", Some("base web/motd")),
            (json!(2024), "motd", Some("2024 motd")),
            (json!("base"), "motd?saltenv=dev", Some("dev motd")),
            (json!("base"), "|motd?saltenv=dev", Some("base motd?saltenv=dev")),
            (json!("base"), "/etc/shadow", None),
            (json!("base"), "|web/../../modes", None),
            (json!("../pillar"), "top.sls", None),
        ] {
            let request = ReadRequest { saltenv, path: path.into(), ..ReadRequest::default() };
            let found =
                request.location().map(|(environment, path)| format!("{environment} {path}"));
            assert_eq!(found.as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn minions_get_the_options_for_states_but_not_those_for_pillar() {
        let revisions = json!({
            "options": {"state_top": "all.sls", "pillarenv": "prod"},
            "nodegroups": {"web": "web-*"},
        });

        let options = options(&serde_json::from_value(revisions).unwrap());

        assert_eq!(options["state_top"], "all.sls");
        assert_eq!(options["renderer"], "jinja|yaml");
        assert_eq!(options["state_top_saltenv"], Value::Null);
        assert_eq!(options["nodegroups"], json!({"web": "web-*"}));
        assert!(!options.contains_key("pillarenv"));
    }
}
