//! The read-only `file.*` execution functions. They inspect files or manipulate path strings.

use super::{TextFile, attributes, expand_home, find, paths, replace};
use crate::host::cannot;
use crate::paths::LastLink;
use crate::python::Regex;
use crate::source::{Algorithm, Checksum};
use crate::{
    Access, Args, ArgumentError, Function, FunctionError, FunctionOutput, FunctionResult, Host,
    Program, ProgramOutput,
};
use saltern_wire::Value;
use serde_json::json;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

pub(crate) const QUERIES: &[Function] = &[
    Function::reads("file.basename", |_, args| {
        return_value(args.required_text("path")?.rsplit('/').next())
    }),
    Function::reads("file.check_hash", check_hash),
    Function::reads("file.contains", |host, args| {
        let text = args.required_text("text")?;
        return_value(
            host.read_text(path_arg(host, args)?)?.is_some_and(|all| all.contains(text.trim())),
        )
    }),
    Function::reads("file.contains_regex", contains_regex),
    Function::reads("file.directory_exists", |host, args| {
        let path = path_arg(host, args)?;
        return_value(!path.is_empty() && host.is_dir(path))
    }),
    Function::reads("file.dirname", dirname),
    Function::reads("file.diskusage", diskusage),
    Function::reads("file.file_exists", |host, args| {
        return_value(host.is_file(path_arg(host, args)?))
    }),
    Function::reads("file.find", find::find),
    Function::reads("file.get_gid", |host, args| stats_field(host, args, "gid")),
    Function::reads("file.get_group", |host, args| stats_field(host, args, "group")),
    Function::reads("file.get_hash", |host, args| return_value(hash(host, args, "form")?)),
    Function::reads("file.get_mode", |host, args| stats_field(host, args, "mode")),
    Function::reads("file.get_selinux_context", get_selinux_context),
    Function::reads("file.get_sum", |host, args| {
        if host.metadata(path_arg(host, args)?)?.is_some_and(|metadata| metadata.is_file()) {
            return_value(hash(host, args, "form")?)
        } else {
            Ok(FunctionOutput { value: "File not found".into(), retcode: 1 })
        }
    }),
    Function::reads("file.get_uid", |host, args| stats_field(host, args, "uid")),
    Function::reads("file.get_user", |host, args| stats_field(host, args, "user")),
    Function::reads("file.gid_to_group", |host, args| {
        return_value(
            host.gid(&args.required_text("gid")?)
                .map(|gid| host.group_name(gid))
                .unwrap_or_default(),
        )
    }),
    Function::reads("file.grep", grep),
    Function::reads("file.group_to_gid", |host, args| {
        return_value(host.gid(&args.required_text("group")?).map_or(json!(""), Value::from))
    }),
    Function::reads("file.is_link", |host, args| {
        return_value(host.link(path_arg(host, args)?).is_some())
    }),
    Function::reads("file.join", |_, args| {
        return_value(PathBuf::from_iter(args.rest_texts()?).to_string_lossy())
    }),
    Function::reads("file.normpath", |_, args| {
        return_value(paths::normalized(args.required_text("path")?.as_ref()).to_string_lossy())
    }),
    Function::reads("file.path_exists_glob", |host, args| {
        return_value(!host.glob(&path_arg(host, args)?)?.is_empty())
    }),
    Function::reads("file.read", |host, args| {
        let path = path_arg(host, args)?;
        return_value(
            String::from_utf8(host.read(&path)?.ok_or_else(|| not_found(&path))?)
                .map_err(cannot("read text from", path))?,
        )
    }),
    Function::reads("file.readdir", readdir),
    Function::reads("file.readlink", readlink),
    Function::reads("file.search", search),
    Function::reads("file.stats", |host, args| return_value(stats(host, args)?)),
    Function::reads("file.uid_to_user", |host, args| {
        return_value(
            host.uid(&args.required_text("uid")?)
                .map(|uid| host.user_name(uid))
                .unwrap_or_default(),
        )
    }),
    Function::reads("file.user_to_uid", |host, args| {
        return_value(host.uid(&args.required_text("user")?).map_or(json!(""), Value::from))
    }),
];

/// Wraps `value` as the successful return of an execution function.
pub(super) fn return_value(value: impl Into<Value>) -> FunctionResult {
    Ok(value.into().into())
}

pub(super) fn not_found(path: &str) -> FunctionError {
    FunctionError::Failed(format!("Path not found: {path}"))
}

/// Returns the `path` argument with `~` expanded.
///
/// Fails if the argument is missing, or if another user's symbolic link leads to a parent directory
/// that this user does not own.
pub(super) fn path_arg(host: &Host, args: &Args) -> Result<String, FunctionError> {
    let path = expand_home(host, &args.required_text("path")?);
    host.check_parents(&path)?;
    Ok(path)
}

/// Returns a file's type in two forms: the letter that `find -type` uses, and Salt's name for it.
pub(super) fn file_type_names(metadata: &Metadata) -> (char, &'static str) {
    use rustix::fs::FileType;

    match FileType::from_raw_mode(metadata.mode()) {
        FileType::Directory => ('d', "dir"),
        FileType::Symlink => ('l', "link"),
        FileType::Fifo => ('p', "pipe"),
        FileType::Socket => ('s', "socket"),
        FileType::CharacterDevice => ('c', "char"),
        FileType::BlockDevice => ('b', "block"),
        FileType::RegularFile | FileType::Unknown => ('f', "file"),
    }
}

/// Returns the result of `file.stats` for the `path` argument: the file's owner, mode, size, times
/// and type, and its hash if `hash_type` is set.
fn stats(host: &Host, args: &Args) -> Result<Value, FunctionError> {
    let path = path_arg(host, args)?;
    let follows = args.flag("follow_symlinks", true)?;
    let target = if follows { host.follow(&path)? } else { paths::normalized(path.as_ref()) };

    // For a dangling symlink, describe the link itself.
    let metadata = host
        .symlink_metadata(&target)?
        .or(host.symlink_metadata(&path)?)
        .ok_or_else(|| not_found(&path))?;

    let time = |seconds: i64, nanos: i64| seconds as f64 + nanos as f64 / 1e9;
    let mut stats = json!({
        "inode": metadata.ino(),
        "uid": metadata.uid(),
        "gid": metadata.gid(),
        "group": host.group_name(metadata.gid()),
        "user": host.user_name(metadata.uid()),
        "atime": time(metadata.atime(), metadata.atime_nsec()),
        "mtime": time(metadata.mtime(), metadata.mtime_nsec()),
        "ctime": time(metadata.ctime(), metadata.ctime_nsec()),
        "size": metadata.len(),
        "mode": format!("{:04o}", metadata.mode() & 0o7777),
        "type": file_type_names(&metadata).1,
        "target": target.to_string_lossy(),
    });

    if args.non_empty("hash_type").is_some() {
        stats["sum"] = hash(host, args, "hash_type")?.into();
    }

    Ok(stats)
}

/// Returns the field `key` of the result of `file.stats`.
fn stats_field(host: &Host, args: &Args, key: &str) -> FunctionResult {
    return_value(stats(host, args)?[key].take())
}

/// Returns the hex digest of the file in the `path` argument. The argument called `argument` names
/// the algorithm, which defaults to SHA-256.
///
/// Fails if the algorithm is unknown or the file cannot be read.
pub(super) fn hash(host: &Host, args: &Args, argument: &str) -> Result<String, FunctionError> {
    let path = path_arg(host, args)?;
    let name = args.text(argument)?.unwrap_or_else(|| "sha256".into());
    let algorithm = Algorithm::named(&name).ok_or_else(|| {
        ArgumentError(format!(
            "unknown hash algorithm {name:?}; use md5, sha1, sha224, sha256, sha384 or sha512"
        ))
    })?;
    (algorithm.digest)(&mut host.open_existing(&path)?).map_err(cannot("read", path))
}

/// Implements `file.get_selinux_context`. As in Salt, a file without a label gives a message as the
/// return value. The return code is then 1.
fn get_selinux_context(host: &Host, args: &Args) -> FunctionResult {
    let path = path_arg(host, args)?;
    attributes::label(host, path.as_ref()).map_or_else(
        |_| {
            let message = format!("No selinux context information is available for {path}");
            Ok(FunctionOutput { value: message.into(), retcode: 1 })
        },
        return_value,
    )
}

fn check_hash(host: &Host, args: &Args) -> FunctionResult {
    let path = path_arg(host, args)?;
    let given = args.required_text("file_hash")?;
    let checksum = Checksum::parse(&given).ok_or_else(|| {
        ArgumentError(format!("invalid file_hash {given:?}; use the form sha256=<hex digits>"))
    })?;
    return_value(checksum.matches(host.open_existing(&path)?).map_err(cannot("read", path))?)
}

/// Implements `file.contains_regex`, which returns whether any line matches. The characters in
/// `lchar` are stripped from the start of each line first.
fn contains_regex(host: &Host, args: &Args) -> FunctionResult {
    let regex = Regex::new(&args.required_text("regex")?)?;
    let skipped = args.text("lchar")?.unwrap_or_default();
    for line in host.read_text(path_arg(host, args)?)?.unwrap_or_default().split_inclusive('\n') {
        if regex.is_match(line.trim_start_matches(|character| skipped.contains(character)))? {
            return return_value(true);
        }
    }
    return_value(false)
}

/// Implements `file.search`, which returns whether `pattern` occurs in the file.
///
/// Fails if the pattern is invalid, if the file is not text, or if it is missing and
/// `ignore_if_missing` is not set.
pub(super) fn search(host: &Host, args: &Args) -> FunctionResult {
    let flag = if args.flag("multiline", false)? { "(?m)" } else { "" };
    let path = path_arg(host, args)?;
    let regex = replace::regex(args, &format!("{flag}{}", args.required_text("pattern")?))?;
    match TextFile::read(host, args, &path)? {
        Some(file) => return_value(regex.is_match(&file.text)?),
        None if args.flag("ignore_if_missing", false)? => return_value(false),
        None => Err(not_found(&path)),
    }
}

/// Implements `file.dirname` with the behaviour of Python's `os.path.dirname`.
fn dirname(_: &Host, args: &Args) -> FunctionResult {
    let path = args.required_text("path")?;
    let head = path.trim_end_matches(|character| character != '/');
    return_value(Some(head.trim_end_matches('/')).filter(|dir| !dir.is_empty()).unwrap_or(head))
}

/// Implements `file.diskusage`, which returns the total size in bytes of the regular files at or
/// below `path`. Hard links to the same file count once.
fn diskusage(host: &Host, args: &Args) -> FunctionResult {
    let path = path_arg(host, args)?;
    let all = host
        .walk(&path, usize::MAX)?
        .into_iter()
        .map(|(_, metadata)| metadata)
        .chain(host.metadata(&path)?);
    let sizes: std::collections::BTreeMap<_, _> =
        all.filter(Metadata::is_file).map(|file| ((file.dev(), file.ino()), file.len())).collect();
    return_value(sizes.values().sum::<u64>())
}

fn readdir(host: &Host, args: &Args) -> FunctionResult {
    let path = path_arg(host, args)?;
    if !host.is_dir(&path) {
        return Err(not_found(&path));
    }
    let children = host.children(path)?;
    let names = children.iter().filter_map(|child| Some(child.file_name()?.to_string_lossy()));
    return_value(Value::from_iter([".".into(), "..".into()].into_iter().chain(names)))
}

fn readlink(host: &Host, args: &Args) -> FunctionResult {
    let path = path_arg(host, args)?;
    if !path.starts_with('/') {
        return Err(ArgumentError(format!("Path to link must be absolute: {path}")).into());
    }

    let target = host
        .resolver()
        .locate(path.as_ref(), LastLink::Keep)
        .and_then(|location| location.read_link());
    let target = target.map_err(cannot("read the link", &path))?;
    return_value(
        if args.flag("canonicalize", false)? { host.resolve(&path) } else { target }
            .to_string_lossy(),
    )
}

/// Implements `file.grep`, which runs `grep` on the files that match the glob `path`.
fn grep(host: &Host, args: &Args) -> FunctionResult {
    let options = args.rest_texts()?;

    // Allow only options that cannot make grep read another file.
    crate::args::check_options(
        &options,
        "EFGPivwxclLoqsbHhnarIABCm0123456789",
        &["ignore-case", "invert-match", "count"],
    )?;

    let path = path_arg(host, args)?;
    let paths = host.glob(&path)?;
    if paths.is_empty() {
        // Salt runs grep even so, and returns its complaint.
        let stderr = format!("grep: {path}: No such file or directory");
        let output = ProgramOutput { retcode: 2, stderr, ..ProgramOutput::default() };
        return Ok(FunctionOutput { value: output.to_value(), retcode: output.retcode });
    }

    let grep = Program::new("grep")
        .args(options)
        .args([format!("--regexp={}", args.required_text("pattern")?), "--".into()]);
    let grep = paths
        .iter()
        .fold(grep, |grep, path| grep.path_arg("", host.followed_path(path), Access::Open));
    let output =
        host.query(&Program { output_bytes_max: host.context.output_bytes_max, ..grep })?;
    Ok(FunctionOutput { value: output.to_value(), retcode: output.retcode })
}
