//! The minion's cache of source files, and the states `file.cached` and `file.not_cached`.
//!
//! The `cp` functions use the same cache. Other states never read a source from it.

use crate::host::{Permissions, Source, cache_dir, cannot, without_password};
use crate::source::{Algorithm, ContentSource};
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Fetched, FunctionError, Host, HostMut,
    StateResult,
};
use saltern_wire::files::Environment;
use serde_json::json;
use std::fs::File;
use std::path::{Path, PathBuf};

/// Returns the path at which `url` is cached. A download is named after the hash of its URL,
/// because the URL may contain a password or `..`.
///
/// Fails if the URL or the name of its environment is invalid.
pub(crate) fn cache_path(url: &str, args: &Args) -> Result<PathBuf, FunctionError> {
    Ok(match Source::parse(url, args.saltenv())? {
        Source::Tree { saltenv, path } => environment_dir(saltenv)?.join(path),
        Source::Local(path) => {
            let path = super::paths::normalized(path.as_ref());
            local_files_dir().join(path.strip_prefix("/").unwrap_or(&path))
        }
        Source::Remote => {
            let origin = ContentSource::new(without_password(url), args.clone())?;
            let hash = blake3::hash(url.as_bytes()).to_hex();
            format!("{}/extrn_files/{}-{}", cache_dir(), &hash[..32], origin.file_name()).into()
        }
    })
}

/// Returns the path at which the result of rendering the template `url` is cached.
///
/// Fails if the URL or the name of its environment is invalid.
pub(crate) fn rendered_path(url: &str, args: &Args) -> Result<PathBuf, FunctionError> {
    Ok(match Source::parse(url, args.saltenv())? {
        Source::Tree { saltenv, path } => environment_dir_in("extrn_files", saltenv)?.join(path),
        Source::Local(_) | Source::Remote => {
            let key = blake3::hash(format!("{} {url}", args.saltenv()).as_bytes());
            format!("{}/rendered/{key}", cache_dir()).into()
        }
    })
}

/// Returns the directory in which the files of the environment `saltenv` are cached.
///
/// Fails if `saltenv` is not a valid name.
pub(crate) fn environment_dir(saltenv: &str) -> Result<PathBuf, ArgumentError> {
    environment_dir_in("files", saltenv)
}

/// Returns the directory of the environment `saltenv` in the directory `parent` of the cache.
fn environment_dir_in(parent: &str, saltenv: &str) -> Result<PathBuf, ArgumentError> {
    let environment =
        Environment::new(saltenv).map_err(|error| ArgumentError(error.to_string()))?;

    // Keep the environment `a/b` apart from the directory `b` of the environment `a`.
    let name = environment.as_str().replace('/', "+");
    Ok(format!("{}/{parent}/{name}", cache_dir()).into())
}

/// Returns the directory in which copies of the host's own files are cached.
pub(crate) fn local_files_dir() -> PathBuf {
    Path::new(cache_dir()).join("localfiles")
}

/// Writes `content` to `path` in the cache, and creates its directory so that only the minion can
/// enter it.
///
/// Fails if the file cannot be written.
pub(crate) fn store(
    host: &HostMut,
    path: &Path,
    content: &mut dyn std::io::Read,
) -> Result<(), FunctionError> {
    host.create_cache_dir(path.parent().unwrap_or(path))?;
    host.replace(path, content, Permissions::default())
}

/// Checks the `file.cached` state. A local file is only verified, and is not copied.
pub(super) fn cached(host: &Host, args: &Args) -> CheckResult {
    let args = args.clone().with_default("saltenv", "base");
    let origin = ContentSource::new(args.required_text("name")?, args.clone())?;
    if let Some(problem) = origin.missing_local_file(host) {
        return CheckOutcome::missing_prerequisite(problem);
    }
    if let Some(path) = origin.local_path() {
        origin.fetch(host)?;
        return CheckOutcome::in_sync(format!("File {path} is present on the minion"));
    }

    // A copy that has the expected hash needs no download.
    let path = cache_path(&origin.url, &args)?;
    let checksum = origin.checksum(host)?.cloned();
    let algorithm = checksum.as_ref().map_or(Algorithm::SHA256, |checksum| checksum.algorithm);
    let old = host.open(&path)?.map(|file| digest(algorithm, file, &path)).transpose()?;
    if let Some(checksum) = checksum.filter(|checksum| old.as_ref() == Some(&checksum.digits)) {
        return CheckOutcome::in_sync(format!(
            "File is already cached to {} with hash {}",
            path.display(),
            checksum.digits
        ));
    }

    // If there is a copy, only the source's content can show whether the copy is up to date.
    let comment = format!("File is cached to {}", path.display());
    let current = old.as_ref().map(|_| fetch(host, &origin, algorithm)).transpose()?;
    let new = current.as_ref().map(|(_, hash)| hash);
    if new.is_some() && new == old.as_ref() {
        return CheckOutcome::in_sync(comment);
    }

    let predicted = StateResult::new(
        format!("File will be cached: {}", without_password(&origin.url)),
        json!({"hash": {"old": old, "new": new}}),
    );
    CheckOutcome::needs_change(predicted, move |host| {
        let (fetched, new) = current.map_or_else(|| fetch(host, &origin, algorithm), Ok)?;
        store(host, &path, &mut fetched.open()?)?;
        Ok(StateResult::new(comment, json!({"hash": {"old": old, "new": new}})))
    })
}

/// Checks the `file.not_cached` state, which removes the cached copy of a source.
pub(super) fn not_cached(host: &Host, args: &Args) -> CheckResult {
    let args = args.clone().with_default("saltenv", "base");
    let url = args.required_text("name")?;
    if let Source::Local(path) = Source::parse(&url, "")? {
        return CheckOutcome::in_sync(format!("File {path} is a local path, no action taken"));
    }

    let path = cache_path(&url, &args)?;
    if !host.is_file(&path) {
        return CheckOutcome::in_sync(format!("{} is not cached", without_password(&url)));
    }

    let changes = json!({"deleted": true});
    let report = StateResult::new(format!("{} was deleted", path.display()), changes.clone());
    let predicted = StateResult::new(format!("{} is set for removal", path.display()), changes);
    CheckOutcome::needs_change(predicted, move |host| host.remove(&path).map(|()| report))
}

/// Fetches and verifies `origin`, and returns the file with its hash.
fn fetch(
    host: &Host,
    origin: &ContentSource,
    algorithm: Algorithm,
) -> Result<(Fetched, String), FunctionError> {
    let fetched = origin.fetch(host)?;
    if origin.is_from_tree() {
        origin.check_hash(host, &fetched)?;
    }
    let hash = digest(algorithm, fetched.open()?, fetched.path())?;
    Ok((fetched, hash))
}

/// Returns the hash of `file` in hexadecimal. `path` names the file in an error.
fn digest(algorithm: Algorithm, mut file: File, path: &Path) -> Result<String, FunctionError> {
    (algorithm.digest)(&mut file).map_err(cannot("read", path))
}
