//! The `temp.*` functions, which create a private file or directory with a random name.
//!
//! They never reuse a name that exists. Nothing removes what they have created.

use crate::host::cannot;
use crate::paths::ResolvedPath;
use crate::{Args, ArgumentError, Function, FunctionError, FunctionResult, HostMut};
use rustix::fs::OFlags;
use serde_json::json;
use std::io;
use std::path::PathBuf;

pub(crate) const FUNCTIONS: &[Function] =
    &[Function::writes("temp.dir", create_directory), Function::writes("temp.file", create_file)];

/// The number of random characters in a name, which is the same as in Python's `tempfile`.
const RANDOM_CHARACTERS: usize = 8;

fn create_directory(host: &HostMut, args: &Args) -> FunctionResult {
    let path = random_path(host, args)?;
    host.change_at("create", &path, ResolvedPath::create_directory)?;
    Ok(json!(path.to_string_lossy()).into())
}

fn create_file(host: &HostMut, args: &Args) -> FunctionResult {
    let path = random_path(host, args)?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
    host.change_at("create", &path, |location| location.open(flags).map(drop))?;
    Ok(json!(path.to_string_lossy()).into())
}

/// Returns a path in the directory `parent`, with random characters between `prefix` and `suffix`.
///
/// Fails if `parent` is not absolute, or if the name would have a slash.
fn random_path(host: &HostMut, args: &Args) -> Result<PathBuf, FunctionError> {
    let parent = args.non_empty_text("parent")?.map_or_else(std::env::temp_dir, PathBuf::from);
    if !parent.is_absolute() {
        return Err(ArgumentError("parent must be an absolute path".into()).into());
    }

    let default_prefix = if args.get("prefix").is_some() { "" } else { "tmp" };
    let prefix = args.non_empty_text("prefix")?.unwrap_or_else(|| default_prefix.into());
    let suffix = args.non_empty_text("suffix")?.unwrap_or_default();
    let random = random_characters().map_err(cannot("choose a name in", &parent))?;
    let name = format!("{prefix}{random}{suffix}");
    if name.contains('/') {
        let message = "prefix and suffix must not contain a slash; pass the directory as parent";
        return Err(ArgumentError(message.into()).into());
    }
    Ok(host.follow(&parent)?.join(name))
}

/// Returns the random part of a name. It only uses `tempfile` as a generator, and creates no file.
fn random_characters() -> io::Result<String> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("").rand_bytes(RANDOM_CHARACTERS);
    let ((), path) = builder.make_in("/", |_| Ok(()))?.keep()?;
    Ok(path.file_name().unwrap_or_default().to_string_lossy().into_owned())
}
