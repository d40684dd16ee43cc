//! The `file.*` functions through which Jinja filters read the host. Salt has them only as filters.
//!
//! As in Salt, they do not expand `~`, and a missing file is not an error.

use super::queries::return_value;
use crate::host::cannot;
use crate::source::is_binary;
use crate::{Args, Function, FunctionError, FunctionResult, Host};
use std::collections::BTreeSet;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

pub(crate) const FILTERS: &[Function] = &[
    Function::reads("file.is_bin_file", |host, args| {
        return_value(starts_binary(host, args, 2048)? == Some(true))
    }),
    Function::reads("file.is_empty", |host, args| {
        let metadata = host.metadata(args.required_text("path")?)?;
        return_value(metadata.is_some_and(|metadata| metadata.len() == 0))
    }),
    Function::reads("file.is_text_file", |host, args| {
        let block_bytes = args.integer("blocksize")?.unwrap_or(512);
        return_value(starts_binary(host, args, block_bytes)? == Some(false))
    }),
    Function::reads("file.list_files", list_files),
];

/// Returns whether the first `sample_bytes` bytes of the file `path` are binary, or `None` if there
/// is no such regular file.
fn starts_binary(
    host: &Host,
    args: &Args,
    sample_bytes: u32,
) -> Result<Option<bool>, FunctionError> {
    let path = args.required_text("path")?;
    host.check_parents(&path)?;
    if !host.is_file(&path) {
        return Ok(None);
    }

    let mut sample = Vec::new();
    let mut start = host.open_existing(&path)?.take(sample_bytes.into());
    start.read_to_end(&mut sample).map_err(cannot("read", &path))?;
    Ok(Some(is_binary(&sample, sample.len())))
}

/// Returns the sorted paths of the directory `path` and of everything below it. It follows symbolic
/// links, and enters each directory once.
fn list_files(host: &Host, args: &Args) -> FunctionResult {
    let directory = args.required_text("path")?;
    host.check_parents(&directory)?;

    let mut paths = BTreeSet::new();
    let mut entered = BTreeSet::new();
    let mut pending = vec![PathBuf::from(directory)];
    while let Some(path) = pending.pop() {
        if host.is_dir(&path)
            && let Some(metadata) = host.metadata(&path)?
            && entered.insert((metadata.dev(), metadata.ino()))
        {
            pending.extend(host.children(&path)?.into_iter().rev());
        }
        paths.insert(path.to_string_lossy().into_owned());
    }
    return_value(paths.into_iter().collect::<Vec<String>>())
}
