//! The `cp.*` functions, which copy files from the state tree or from URLs to this host.
//!
//! As in Salt, a file that is missing from the tree gives an empty result. The return code is 1, so
//! that the job is shown as failed.

use crate::file::absolute_path_arg;
use crate::file::cache::{self, cache_path};
use crate::file::clean::Patterns;
use crate::host::{Permissions, Source, cache_dir, cannot};
use crate::source::{self, Algorithm, ContentSource};
use crate::{
    Args, ArgumentError, Function, FunctionError, FunctionOutput, FunctionResult, Host, HostMut,
};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustix::fs::OFlags;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::reads("cp.cache_dest", cache_dest),
    Function::writes("cp.cache_dir", cache_directory),
    Function::writes("cp.cache_file", cache_file),
    Function::writes("cp.cache_files", cache_files),
    Function::writes("cp.cache_local_file", cache_local_file),
    Function::writes("cp.cache_master", cache_master),
    Function::writes("cp.get_dir", get_dir),
    Function::writes("cp.get_file", get_file),
    Function::writes("cp.get_template", get_template),
    Function::writes("cp.get_url", get_url),
    Function::reads("cp.hash_file", hash_file),
    Function::reads("cp.is_cached", is_cached),
    Function::reads("cp.list_master_symlinks", list_master_symlinks),
    Function::reads("cp.list_minion", list_minion),
    Function::writes("cp.recv_chunked", recv_chunked),
];

fn get_file(host: &HostMut, args: &Args) -> FunctionResult {
    let url = path_argument(host, args, "path")?;
    let dest = args.non_empty("dest").map(|_| destination(host, args)).transpose()?;
    let Some(source_file) = find_source(host, args, &url)? else { return not_found("") };

    // As in Salt, an empty `dest` stands for the cache.
    let Some(dest) = dest else { return cache_file(host, &args.clone().with("path", url)) };
    host.check_parents(&dest)?;

    let is_dir = dest.ends_with('/') || host.is_dir(&dest);
    let dest = if is_dir { Path::new(&dest).join(source_file.file_name()) } else { dest.into() };
    ensure_parent(host, args, &dest)?;
    Ok(copy(host, &source_file, &dest)?.into())
}

/// Implements `cp.get_template`, which renders a file with the extra keyword arguments as
/// variables. An empty `dest` puts the result into the cache.
fn get_template(host: &HostMut, args: &Args) -> FunctionResult {
    let url = args.required_text("path")?;
    let args = args.clone().with_default("template", "jinja");
    let Some(template) = find_source(host, &args, &url)? else { return not_found("") };
    let rendered = template.render(host, args.keywords().clone())?;

    let dest = if args.non_empty("dest").is_some() {
        let dest = PathBuf::from(absolute_path_arg(host, &args, "dest")?);
        host.check_parents(&dest)?;
        ensure_parent(host, &args, &dest)?;

        // As in Salt, only the owner can read the result, which may contain pillar values.
        host.replace(
            &dest,
            &mut rendered.as_slice(),
            Permissions::own().or(Permissions::mode(0o600)),
        )?;
        dest
    } else {
        let dest = cache::rendered_path(&url, &args)?;
        cache::store(host, &dest, &mut rendered.as_slice())?;
        dest
    };
    Ok(Value::from(dest.to_string_lossy()).into())
}

/// Creates the directory of `dest` if it is missing. Fails instead unless `makedirs` is set.
fn ensure_parent(host: &HostMut, args: &Args, dest: &Path) -> Result<(), FunctionError> {
    let Some(dir) = dest.parent().filter(|dir| !host.is_dir(dir)) else { return Ok(()) };
    if !args.flag("makedirs", false)? {
        return Err(cannot("write", dest)("its directory does not exist; pass makedirs=True"));
    }
    host.create_dirs(dir)
}

/// Implements `cp.get_url`. Copies the file to `dest` if that is set, and to the cache if `dest` is
/// omitted or empty. With an explicit `dest=None`, returns the file's text.
fn get_url(host: &HostMut, args: &Args) -> FunctionResult {
    if args.non_empty("dest").is_some() {
        return get_file(host, args);
    }
    if args.get("dest").is_some() || !args.was_passed("dest") {
        return cache_file(host, args);
    }
    let Some(source_file) = find_source(host, args, &args.required_text("path")?)? else {
        return not_found(false);
    };
    Ok(Value::from(String::from_utf8_lossy(&source_file.fetch(host)?.bytes()?)).into())
}

fn get_dir(host: &HostMut, args: &Args) -> FunctionResult {
    let url = path_argument(host, args, "path")?;
    let (saltenv, path) = parse_tree_url(&url, args)?;
    if host.tree().list(saltenv, path)?.is_none() {
        return not_found(json!([]));
    }

    // As in Salt, the returned paths begin with `dest` and a slash, even if `dest` ends with one.
    let name = path.rsplit('/').next().unwrap_or(path);
    let dest = format!("{}/{name}", destination(host, args)?);
    copy_dir(host, args, &url, Path::new(&dest))
}

fn cache_file(host: &HostMut, args: &Args) -> FunctionResult {
    let url = args.required_text("path")?;
    let Some(source_file) = find_source(host, args, &url)? else { return not_found(false) };
    if let Source::Local(path) = Source::parse(&url, "")? {
        return Ok(Value::from(path).into());
    }

    let dest = cache_path(&url, args)?;
    host.create_cache_dir(dest.parent().unwrap_or(&dest))?;
    Ok(copy(host, &source_file, &dest)?.into())
}

/// Implements `cp.cache_files`. The return code is 1 if any of the files is missing.
fn cache_files(host: &HostMut, args: &Args) -> FunctionResult {
    let mut paths = Vec::new();
    let mut retcode = 0;
    for url in args.items("paths")? {
        let cached = cache_file(host, &args.clone().with("path", url))?;
        retcode = retcode.max(cached.retcode);
        paths.push(cached.value);
    }
    Ok(FunctionOutput { value: paths.into(), retcode })
}

fn cache_local_file(host: &HostMut, args: &Args) -> FunctionResult {
    let path = absolute_path_arg(host, args, "path")?;
    let Some(mut file) = host.open(&path)? else { return not_found("") };
    let dest = cache_path(&path, args)?;
    cache::store(host, &dest, &mut file)?;
    Ok(Value::from(dest.to_string_lossy()).into())
}

/// Implements `cp.cache_master`, which caches every file of an environment.
fn cache_master(host: &HostMut, args: &Args) -> FunctionResult {
    // An environment whose name is invalid has no files.
    if cache::environment_dir(args.saltenv()).is_err() {
        return not_found(json!([]));
    }
    cache_directory(host, &args.clone().with("path", "salt://"))
}

/// Implements `cp.list_master_symlinks`, which maps each link of the tree to its target.
fn list_master_symlinks(host: &Host, args: &Args) -> FunctionResult {
    let prefix = args.text("prefix")?.unwrap_or_default();
    let entries = host.tree().list(args.saltenv(), "")?.unwrap_or_default();
    let links: Map = entries
        .into_iter()
        .filter(|entry| entry.path.starts_with(prefix.trim_matches('/')))
        .filter_map(|entry| Some((entry.path, Value::from(entry.link?))))
        .collect();
    Ok(Value::from(links).into())
}

/// Implements `cp.list_minion`, which lists the cached files of an environment and of the host.
fn list_minion(host: &Host, args: &Args) -> FunctionResult {
    let mut entries = host.walk(cache::environment_dir(args.saltenv())?, usize::MAX)?;
    entries.extend(host.walk(cache::local_files_dir(), usize::MAX)?);
    let files = entries.iter().filter(|(_, metadata)| metadata.is_file());
    Ok(Value::from_iter(files.map(|(path, _)| path.to_string_lossy())).into())
}

fn cache_directory(host: &HostMut, args: &Args) -> FunctionResult {
    let url = args.required_text("path")?;
    host.create_cache_dir(&Path::new(cache_dir()).join("files"))?;
    copy_dir(
        host,
        &args.clone().with_default("include_empty", false),
        &url,
        &cache_path(&url, args)?,
    )
}

fn is_cached(host: &Host, args: &Args) -> FunctionResult {
    let url = args.required_text("path")?;
    for path in [cache_path(&url, args)?, cache::rendered_path(&url, args)?] {
        if host.metadata(&path)?.is_some() {
            return Ok(json!(path.to_string_lossy()).into());
        }
    }
    Ok(json!("").into())
}

fn cache_dest(_: &Host, args: &Args) -> FunctionResult {
    let path = cache_path(&args.required_text("url")?, args)?;
    Ok(json!(path.to_string_lossy()).into())
}

fn hash_file(host: &Host, args: &Args) -> FunctionResult {
    let url = args.required_text("path")?;
    let Some(source_file) =
        find_source(host, args, &url)?.filter(|source_file| !source_file.is_remote())
    else {
        return not_found("");
    };
    let hsum = sha256(source_file.fetch(host)?.open()?).map_err(cannot("read", &url))?;
    Ok(json!({"hsum": hsum, "hash_type": "sha256"}).into())
}

/// Implements `cp.recv_chunked`, which receives a file in base64 chunks.
///
/// The chunks are appended to a partial file in the cache. The last call passes `sha256`, and the
/// file is only installed at `dest` if it has that hash. A call without `chunk` creates a
/// directory.
fn recv_chunked(host: &HostMut, args: &Args) -> FunctionResult {
    let mut dest = PathBuf::from(destination(host, args)?);

    // If the destination is a directory, the file keeps its original `name`.
    if let Some(name) = args.text("name")?.filter(|_| host.is_dir(&dest)) {
        dest.push(Path::new(&name).file_name().unwrap_or_default());
    }
    let Some(chunk) = args.text("chunk")? else {
        host.create_dirs(&dest)?;
        return Ok(json!({ dest.to_string_lossy(): true }).into());
    };

    let chunk = BASE64_STANDARD.decode(chunk).map_err(|error| {
        ArgumentError(format!("the received file chunk is not valid base64: {error}"))
    })?;

    // Append the chunk to the partial file for this destination. The first chunk starts a new file.
    let dir = Path::new(cache_dir()).join("received");
    host.create_cache_dir(&dir)?;
    let partial = dir.join(blake3::hash(dest.as_os_str().as_encoded_bytes()).to_string());
    if !args.flag("append", false)? {
        host.remove(&partial)?;
    }

    host.change_at("write", &partial, |location| {
        location.open(OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE)?.write_all(&chunk)
    })?;

    // On the last chunk, verify the hash. The partial file is removed either way, and stays
    // readable through `content`.
    let Some(expected_hash) = args.text("sha256")? else { return Ok(json!({}).into()) };
    let actual_hash = sha256(host.open_existing(&partial)?);
    let mut content = host.open_existing(&partial)?;
    host.remove(&partial)?;
    if actual_hash.ok() != Some(expected_hash) {
        return Err(cannot("write", &dest)(
            "the received data does not match its checksum; copy the file again",
        ));
    }

    host.create_dirs(dest.parent().unwrap_or(&dest))?;
    let permissions = Permissions { mode: args.integer("mode")?, ..Permissions::default() };
    host.replace(&host.follow(&dest)?, &mut content, permissions)?;
    Ok(json!({ dest.to_string_lossy(): true }).into())
}

/// Copies the `salt://` directory `url` recursively to `dest`, filtered by `include_pat` and
/// `exclude_pat`. Returns the paths of the copied files.
fn copy_dir(host: &HostMut, args: &Args, url: &str, dest: &Path) -> FunctionResult {
    let (saltenv, dir) = parse_tree_url(url, args)?;
    let Some(entries) = host.tree().list(saltenv, dir)? else { return not_found(json!([])) };

    let included = Patterns::read(args, "include_pat")?;
    let excluded = Patterns::read(args, "exclude_pat")?;
    let mut copied = Vec::new();
    for entry in entries {
        let path = Path::new(dir).join(&entry.path).display().to_string();
        let dest = dest.join(&entry.path);
        if entry.is_dir && args.flag("include_empty", true)? {
            host.create_dirs(&dest)?;
        }

        let is_chosen = (args.non_empty("include_pat").is_none() || included.matches(&path)?)
            && !excluded.matches(&path)?;
        if !entry.is_dir && is_chosen {
            // A broken link has no content. As in Salt, it does not stop the other files.
            if entry.link.is_some() && host.tree().file(saltenv, &path)?.is_none() {
                copied.push(false.into());
                continue;
            }

            host.create_dirs(dest.parent().unwrap_or(&dest))?;
            copied.push(copy(
                host,
                &ContentSource::new(format!("salt://{path}?saltenv={saltenv}"), args.clone())?,
                &dest,
            )?);
        }
    }

    Ok(Value::from(copied).into())
}

/// Fetches a source file, writes it to `dest`, and returns `dest` as a JSON string.
fn copy(host: &HostMut, source_file: &ContentSource, dest: &Path) -> Result<Value, FunctionError> {
    host.replace(
        &host.follow(dest)?,
        &mut source_file.fetch(host)?.open()?,
        Permissions::default(),
    )?;
    Ok(dest.to_string_lossy().into())
}

/// Returns the source for `url`, or `None` if the tree or the host has no such file. A remote URL
/// is assumed to exist, and its hash is only verified if `source_hash` is given.
fn find_source(
    host: &Host,
    args: &Args,
    url: &str,
) -> Result<Option<ContentSource>, FunctionError> {
    let exists = source::exists(host, args, url)?;
    let args = args.clone().with("skip_verify", args.non_empty("source_hash").is_none());
    exists.then(|| ContentSource::new(url.into(), args)).transpose()
}

/// Splits a `salt://` URL into (environment, path). Fails for any other kind of source.
fn parse_tree_url<'a>(url: &'a str, args: &'a Args) -> Result<(&'a str, &'a str), ArgumentError> {
    match Source::parse(url, args.saltenv())? {
        Source::Tree { saltenv, path } => Ok((saltenv, path)),
        Source::Local(_) | Source::Remote => {
            Err(ArgumentError("the source of a directory must be a salt:// URL".into()))
        }
    }
}

fn destination(host: &Host, args: &Args) -> Result<String, FunctionError> {
    let dest = path_argument(host, args, "dest")?;
    if dest.starts_with('/') {
        Ok(dest)
    } else {
        Err(ArgumentError(format!("dest {dest:?} is not an absolute path")).into())
    }
}

/// Returns the path argument `name`, rendered as a template if the argument `template` is set.
fn path_argument(host: &Host, args: &Args, name: &str) -> Result<String, FunctionError> {
    let text = args.required_text(name)?;
    if args.non_empty("template").is_some() {
        source::render(host, args, &text, None, Map::new())
    } else {
        Ok(text)
    }
}

fn sha256(mut content: impl Read) -> io::Result<String> {
    (Algorithm::SHA256.digest)(&mut content)
}

/// Returns the result for a missing file: `value` with return code 1.
fn not_found(value: impl Into<Value>) -> FunctionResult {
    Ok(FunctionOutput { value: value.into(), retcode: 1 })
}
