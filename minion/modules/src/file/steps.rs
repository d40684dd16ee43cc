//! The execution functions that expose the steps of `file.managed`: choosing a source, finding its
//! hash, fetching it, comparing a file and writing it.
//!
//! Salt's state is built from these functions. Here it is the other way round: each function
//! translates its arguments and runs a part of the state.

use super::content::Content;
use super::queries::return_value;
use super::{absolute_path_arg, cache, managed, text};
use crate::host::{Source, cache_dir, cannot, without_password};
use crate::source::{Algorithm, Checksum, ContentSource};
use crate::{
    Args, ArgumentError, CheckResult, Function, FunctionError, FunctionOutput, FunctionResult,
    Host, HostMut, python,
};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::PathBuf;

pub(crate) const STEPS: &[Function] = &[
    Function::reads("file.check_file_meta", |host, args| {
        let origin = fetched_source(args)?;
        pending_changes(host, args, origin.as_ref())
    }),
    // A template can call any function, so this one counts as changing the host.
    Function::writes("file.check_managed_changes", |host, args| {
        let is_used = args.non_empty("source").is_some() && args.get("contents").is_none();
        let origin = is_used.then(|| ContentSource::choose(host, args)).transpose()?;
        pending_changes(host, args, origin.as_ref())
    }),
    Function::writes("file.get_managed", get_managed),
    Function::reads("file.get_source_sum", get_source_sum),
    Function::writes("file.manage_file", manage_file),
    Function::reads("file.source_list", source_list),
];

/// Implements `file.source_list`, which returns the first source that exists, and its hash. A
/// single source is returned even if it does not exist.
fn source_list(host: &Host, args: &Args) -> FunctionResult {
    let default_hash = args.get("source_hash");
    let Some(Value::Array(sources)) = args.get("source") else {
        return return_value(json!([args.get("source"), default_hash]));
    };

    let mut tried = Vec::new();
    for source in sources {
        let (url, hash) = match source.as_object().and_then(|pair| pair.iter().next()) {
            Some((url, hash)) => (url.clone(), Some(hash).filter(|hash| python::is_true(hash))),
            None => (python::text(source), None),
        };

        // Unlike the source of a managed file, this one may be a directory.
        let is_dir = match Source::parse(&url, args.saltenv())? {
            Source::Tree { saltenv, path } => host.tree().list(saltenv, path)?.is_some(),
            Source::Local(path) => host.is_dir(path),
            Source::Remote => false,
        };
        if is_dir || ContentSource::new(url.clone(), args.clone())?.exists(host)? {
            return return_value(json!([url, hash.or(default_hash)]));
        }
        tried.push(without_password(&url));
    }

    Err(FunctionError::Failed(format!(
        "none of the specified sources were found: {}",
        tried.join(", ")
    )))
}

/// Implements `file.get_source_sum`, which resolves `source_hash` to a hash and its algorithm.
fn get_source_sum(host: &Host, args: &Args) -> FunctionResult {
    // The source is not fetched. Only its name is looked up in a list of hashes.
    let source_name = format!("/{}", args.text("source")?.unwrap_or_default());
    let args = args.clone().with("name", json!(args.get("file_name")));
    let origin = ContentSource::new(source_name, args)?;
    let checksum = origin
        .checksum(host)?
        .ok_or_else(|| ArgumentError("missing required argument source_hash".into()))?;
    return_value(describe(checksum))
}

/// Implements `file.get_managed`, which returns the path of a source's content, its hash, and an
/// error message. As in Salt, a failure is reported in that message.
fn get_managed(host: &HostMut, args: &Args) -> FunctionResult {
    let Some(url) = args.non_empty_text("source")? else {
        return return_value(json!(["", {}, ""]));
    };
    match prepare_source(host, args, &ContentSource::new(url, args.clone())?) {
        Ok((path, checksum)) => return_value(json!([path, describe(&checksum), ""])),
        Err(FunctionError::Failed(message)) => {
            Ok(FunctionOutput { value: json!(["", {}, message]), retcode: 1 })
        }
        Err(error @ FunctionError::Arguments(_)) => Err(error),
    }
}

/// Fetches and renders `origin`, and returns the path and the hash of the result. The path is empty
/// for a file of the state tree that needs no rendering.
fn prepare_source(
    host: &HostMut,
    args: &Args,
    origin: &ContentSource,
) -> Result<(String, Checksum), FunctionError> {
    let name = args.required_text("name")?;
    let is_template = args.non_empty("template").is_some();
    let expected = if origin.is_from_tree() { None } else { origin.checksum(host)? };
    let content = Content::from_source(host, args, origin, &name)?;

    let algorithm = expected.filter(|_| !is_template).map_or(Algorithm::SHA256, |it| it.algorithm);
    let digits = (algorithm.digest)(&mut content.open()?).map_err(cannot("read", &name))?;
    let checksum = Checksum { algorithm, digits };

    let path = if is_template {
        PathBuf::from(format!("{}/rendered/{}", cache_dir(), blake3::hash(name.as_bytes())))
    } else if origin.is_remote() {
        cache::cache_path(&origin.url, args)?
    } else {
        return Ok((origin.local_path().unwrap_or_default().into(), checksum));
    };
    cache::store(host, &path, &mut content.open()?)?;
    Ok((path.display().to_string(), checksum))
}

/// Implements `file.manage_file`, which writes a file and returns a state's result. The changes are
/// added to those in the argument `ret`.
fn manage_file(host: &HostMut, args: &Args) -> FunctionResult {
    // `file.get_managed` has already rendered the template.
    let args = args.clone().with("template", Value::Null);
    let mut result = args.mapping("ret")?;
    let mut changes = result.get("changes").and_then(Value::as_object).cloned().unwrap_or_default();

    let report = compare(host, &args, fetched_source(&args)?.as_ref())?.apply(host)?;
    changes.extend(report.changes.as_object().cloned().unwrap_or_default());

    result.entry("name").or_insert(json!(args.get("name")));
    result.insert("changes".into(), changes.into());
    result.insert("comment".into(), report.comment.into());
    result.entry("result").or_insert(Value::Bool(true));
    if report.skip_req {
        result.insert("skip_req".into(), true.into());
    }
    return_value(result)
}

/// Returns the changes that the file needs. With one of the `ignore_*` arguments, returns a pair
/// instead: whether a change remains that is not ignored, and the changes.
fn pending_changes(host: &Host, args: &Args, origin: Option<&ContentSource>) -> FunctionResult {
    let args = args.clone().with_default("follow_symlinks", false);
    let predicted = compare(host, &args, origin)?.into_prediction();

    let ignoring = ["ignore_ordering", "ignore_whitespace", "ignore_comment_characters"];
    if ignoring.iter().all(|argument| args.non_empty(argument).is_none()) {
        return return_value(predicted.changes);
    }
    let has_changes = python::is_true(&predicted.changes) && !predicted.skip_req;
    return_value(json!([has_changes, predicted.changes]))
}

/// Runs the check of `file.managed` with the exact text of `contents`, or else with the content of
/// `origin`.
fn compare(host: &Host, args: &Args, origin: Option<&ContentSource>) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let content = match (args.get("contents"), origin) {
        (Some(contents), _) => Some(Content::Bytes(text::encode(args, &python::text(contents))?)),
        (None, Some(origin)) => Some(Content::from_source(host, args, origin, &name)?),
        (None, None) => None,
    };

    let label: Map = ["seuser", "serole", "setype", "serange"]
        .into_iter()
        .filter_map(|part| Some((part.to_owned(), args.non_empty(part)?.clone())))
        .collect();
    let mut args =
        args.clone().with("selinux", label).with("attrs", json!(args.non_empty("attrs")));

    // Salt pads the mode with zeros, so an empty one is 0000.
    if args.get("mode").is_some_and(|mode| mode == "") {
        args = args.with("mode", "0000");
    }

    // The mode is that of the original source, also if `sfn` names a rendered copy.
    if args.flag("keep_mode", false)? && args.non_empty("source").is_some() {
        let original = ContentSource::choose(host, &args.clone().with("skip_verify", true))?;
        if let Some(mode) = managed::source_mode(host, &original)? {
            args = args.with("mode", format!("{mode:04o}"));
        }
    }

    managed::check_content(host, &args, content)
}

/// Returns the source of `file.manage_file` or `file.check_file_meta`: the local file `sfn`, or
/// else `source`. It is verified against `source_sum`.
fn fetched_source(args: &Args) -> Result<Option<ContentSource>, FunctionError> {
    let Some(url) = args.non_empty_text("sfn")?.or(args.non_empty_text("source")?) else {
        return Ok(None);
    };
    let hash = json!(args.mapping("source_sum")?.get("hsum"));
    ContentSource::new(url, args.clone().with("source_hash", hash)).map(Some)
}

/// Returns `checksum` in the form that Salt's functions pass to each other.
fn describe(checksum: &Checksum) -> Value {
    json!({"hash_type": checksum.algorithm.name, "hsum": checksum.digits})
}
