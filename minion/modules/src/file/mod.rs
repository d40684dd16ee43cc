//! The `file.*` states and functions, which manage files, directories and links. This file lists
//! the states, and [`functions`] has the execution functions.
//!
//! A file's content is replaced atomically, by a new file that already has its owner and mode. As a
//! consequence, other hard links to an edited file keep the old content.
//!
//! Symlinks are followed only where [`crate::paths`] considers it safe. File names need not be
//! valid UTF-8.

pub(crate) mod accumulated;
mod attributes;
mod block;
pub(crate) mod cache;
pub(crate) mod clean;
pub(crate) mod content;
mod decode;
mod diff;
mod directory;
mod filters;
mod find;
mod functions;
mod hardlink;
mod keyvalue;
pub(crate) mod limits;
mod line;
mod lines;
mod managed;
mod node;
pub(crate) mod ownership;
mod patch;
mod paths;
mod prune;
mod queries;
pub(crate) mod recurse;
mod replace;
mod retention;
mod steps;
mod symlink;
pub(crate) mod text;
mod tidied;

pub use diff::unified as unified_diff;
pub(crate) use diff::{OBFUSCATED, describe_change, describe_contents};
pub(crate) use filters::FILTERS;
pub(crate) use functions::FUNCTIONS;
pub(crate) use limits::LIMITS;
pub(crate) use ownership::Ownership;
pub(crate) use queries::QUERIES;
pub(crate) use steps::STEPS;
pub(crate) use text::TextFile;

use crate::{
    Args, ArgumentError, CheckOutcome, FunctionError, Host, HostMut, StateFunction, parameters,
};
use std::path::Path;

pub(super) const STATES: &[StateFunction] = &[
    StateFunction::new("file.absent", parameters!("name, **kwargs"), paths::absent),
    StateFunction::new(
        "file.accumulated",
        parameters!("name, filename, text, **kwargs"),
        accumulated::check,
    ),
    StateFunction::new(
        "file.append",
        parameters!(
            "name, text=None, makedirs=False, source=None, source_hash=None, template='jinja', \
             sources=None, source_hashes=None, defaults=None, context=None, \
             ignore_whitespace=True, show_changes=True, encoding=None, encoding_errors='strict'"
        ),
        lines::append,
    ),
    StateFunction::new(
        "file.blockreplace",
        parameters!(
            "name, marker_start='#-- start managed zone --', marker_end='#-- end managed zone --', \
             source=None, source_hash=None, template='jinja', sources=None, source_hashes=None, \
             defaults=None, context=None, content='', append_if_not_found=False, \
             prepend_if_not_found=False, backup='.bak', show_changes=True, append_newline=None, \
             insert_before_match=None, insert_after_match=None"
        ),
        block::check,
    ),
    StateFunction::new(
        "file.cached",
        parameters!(
            "name, source_hash='', source_hash_name=None, skip_verify=False, saltenv='base', \
             use_etag=False, source_hash_sig=None, signed_by_any=None, signed_by_all=None, \
             keyring=None, gnupghome=None, sig_backend='gpg'"
        ),
        cache::cached,
    ),
    StateFunction::new(
        "file.comment",
        parameters!(
            "name, regex, char='#', backup='.bak', ignore_missing=False, encoding=None, \
             encoding_errors='strict'"
        ),
        lines::comment,
    ),
    StateFunction::new(
        "file.copy",
        parameters!(
            "name, source, force=False, makedirs=False, preserve=False, user=None, group=None, \
             mode=None, dir_mode=None, subdir=False, **kwargs"
        ),
        paths::copy,
    ),
    StateFunction::new(
        "file.decode",
        parameters!(
            "name, encoded_data=None, contents_pillar=None, encoding_type='base64', checksum='md5'"
        ),
        decode::check,
    ),
    StateFunction::new(
        "file.directory",
        parameters!(
            "name, user=None, group=None, recurse=None, max_depth=None, dir_mode=None, \
             file_mode=None, makedirs=False, clean=False, ~require=None, exclude_pat=None, \
             follow_symlinks=False, force=False, backupname=None, allow_symlink=True, \
             children_only=False, ~win_owner=None, ~win_perms=None, ~win_deny_perms=None, \
             ~win_inheritance=True, ~win_perms_reset=False, **kwargs"
        ),
        directory::check,
    ),
    StateFunction::new("file.exists", parameters!("name, **kwargs"), paths::exists),
    StateFunction::new(
        "file.hardlink",
        parameters!(
            "name, target, force=False, makedirs=False, user=None, group=None, dir_mode=None, \
             **kwargs"
        ),
        hardlink::check,
    ),
    StateFunction::new(
        "file.keyvalue",
        parameters!(
            "name, key=None, value=None, key_values=None, separator='=', \
             append_if_not_found=False, prepend_if_not_found=False, search_only=False, \
             show_changes=True, ignore_if_missing=False, count=1, uncomment=None, \
             key_ignore_case=False, value_ignore_case=False, create_if_missing=False, \
             prune=False"
        ),
        keyvalue::check,
    ),
    StateFunction::new(
        "file.line",
        parameters!(
            "name, content=None, match=None, mode=None, location=None, before=None, after=None, \
             show_changes=True, backup=False, quiet=False, indent=True, create=False, user=None, \
             group=None, file_mode=None"
        ),
        |host, args| CheckOutcome::or_missing_prerequisite(line::check(host, args)),
    ),
    StateFunction::new(
        "file.managed",
        parameters!(
            "name, source=None, source_hash='', source_hash_name=None, keep_source=True, \
             user=None, group=None, mode=None, attrs=None, template=None, makedirs=False, \
             dir_mode=None, context=None, replace=True, defaults=None, backup='', \
             show_changes=True, create=True, contents=None, tmp_dir=None, tmp_ext='', \
             contents_pillar=None, contents_grains=None, contents_newline=True, \
             contents_delimiter=':', encoding=None, encoding_errors='strict', allow_empty=True, \
             follow_symlinks=True, check_cmd=None, skip_verify=False, selinux=None, \
             ~win_owner=None, ~win_perms=None, ~win_deny_perms=None, ~win_inheritance=True, \
             ~win_perms_reset=False, verify_ssl=True, use_etag=False, signature=None, \
             source_hash_sig=None, signed_by_any=None, signed_by_all=None, keyring=None, \
             gnupghome=None, ignore_ordering=False, ignore_whitespace=False, \
             ignore_comment_characters=None, new_file_diff=False, sig_backend='gpg', **kwargs"
        ),
        managed::check,
    ),
    StateFunction::new("file.missing", parameters!("name, **kwargs"), paths::missing),
    StateFunction::new(
        "file.mknod",
        parameters!("name, ntype, major=0, minor=0, user=None, group=None, mode='0600'"),
        node::check,
    ),
    StateFunction::new("file.not_cached", parameters!("name, saltenv='base'"), cache::not_cached),
    StateFunction::new(
        "file.patch",
        parameters!(
            "name, source=None, source_hash=None, source_hash_name=None, skip_verify=False, \
             template=None, context=None, defaults=None, options='', reject_file=None, \
             strip=None, saltenv=None, **kwargs"
        ),
        patch::check,
    ),
    StateFunction::new(
        "file.prepend",
        parameters!(
            "name, text=None, makedirs=False, source=None, source_hash=None, template='jinja', \
             sources=None, source_hashes=None, defaults=None, context=None, header=None, \
             show_changes=True, encoding=None, encoding_errors='strict'"
        ),
        lines::prepend,
    ),
    StateFunction::new(
        "file.pruned",
        parameters!("name, recurse=False, ignore_errors=False, older_than=None"),
        prune::check,
    ),
    StateFunction::new(
        "file.recurse",
        parameters!(
            "name, source, keep_source=True, clean=False, ~require=None, user=None, group=None, \
             dir_mode=None, file_mode=None, sym_mode=None, template=None, context=None, \
             replace=True, defaults=None, include_empty=False, backup='', include_pat=None, \
             exclude_pat=None, maxdepth=None, keep_symlinks=False, force_symlinks=False, \
             ~win_owner=None, ~win_perms=None, ~win_deny_perms=None, ~win_inheritance=True, \
             merge=False, **kwargs"
        ),
        recurse::check,
    ),
    StateFunction::new(
        "file.rename",
        parameters!("name, source, force=False, makedirs=False, **kwargs"),
        paths::rename,
    ),
    StateFunction::new(
        "file.replace",
        parameters!(
            "name, pattern, repl, count=0, flags=8, bufsize=1, append_if_not_found=False, \
             prepend_if_not_found=False, not_found_content=None, backup='.bak', show_changes=True, \
             ignore_if_missing=False, backslash_literal=False, encoding=None"
        ),
        replace::check,
    ),
    StateFunction::new(
        "file.retention_schedule",
        parameters!("name, retain, strptime_format=None, timezone=None"),
        retention::check,
    ),
    StateFunction::new(
        "file.serialize",
        parameters!(
            "name, dataset=None, dataset_pillar=None, user=None, group=None, mode=None, backup='', \
             makedirs=False, show_changes=True, create=True, merge_if_exists=False, encoding=None, \
             encoding_errors='strict', serializer=None, serializer_opts=None, \
             deserializer_opts=None, check_cmd=None, tmp_dir=None, tmp_ext='', **kwargs"
        ),
        managed::serialize,
    ),
    StateFunction::new(
        "file.symlink",
        parameters!(
            "name, target, force=False, backupname=None, makedirs=False, user=None, group=None, \
             mode=None, ~win_owner=None, ~win_perms=None, ~win_deny_perms=None, \
             ~win_inheritance=None, atomic=False, disallow_copy_and_unlink=False, \
             inherit_user_and_group=False, follow_symlinks=True, **kwargs"
        ),
        symlink::check,
    ),
    StateFunction::new(
        "file.tidied",
        parameters!(
            "name, age=0, matches=None, rmdirs=False, size=0, exclude=None, \
             full_path_match=False, followlinks=False, time_comparison='atime', \
             age_size_logical_operator='OR', age_size_only=None, rmlinks=True, **kwargs"
        ),
        tidied::check,
    ),
    StateFunction::new(
        "file.touch",
        parameters!("name, atime=None, mtime=None, makedirs=False"),
        paths::touch,
    ),
    StateFunction::new(
        "file.uncomment",
        parameters!("name, regex, char='#', backup='.bak'"),
        lines::uncomment,
    ),
];

/// Returns the path in the argument called `argument`, with `~` and `~user` expanded and trailing
/// slashes removed.
///
/// Fails if the argument is missing or the path is not absolute.
pub(crate) fn absolute_path_arg(
    host: &Host,
    args: &Args,
    argument: &str,
) -> Result<String, ArgumentError> {
    let path = expand_home(host, &args.required_text(argument)?);
    if !path.starts_with('/') {
        return Err(ArgumentError(format!("Specified file {path} is not an absolute path")));
    }
    Ok(format!("/{}", path.trim_matches('/')))
}

/// Replaces a leading `~` or `~user` with that user's home directory. Returns `path` unchanged if
/// the user is unknown.
fn expand_home(host: &Host, path: &str) -> String {
    let Some(rest) = path.strip_prefix('~') else { return path.into() };
    let (user, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let home =
        if user.is_empty() { host.home(&ownership::minion_user(host)) } else { host.home(user) };
    home.map_or_else(|| path.into(), |home| home + rest)
}

/// Ensures that the parent directory of `path` exists.
///
/// If it is missing and the `makedirs` argument is set, creates it with the owner and mode in
/// `dirs`. Without `makedirs`, fails with the message `missing_message`.
fn ensure_parent(
    host: &HostMut,
    args: &Args,
    path: &Path,
    dirs: &Ownership,
    missing_message: &str,
) -> Result<(), FunctionError> {
    host.check_parents(path)?;
    match path.parent().filter(|parent| !host.is_dir(parent)) {
        None => Ok(()),
        Some(parent) if args.flag("makedirs", false)? => {
            host.create_dirs_with(parent, dirs.permissions(host)?)
        }
        Some(_) => Err(FunctionError::Failed(missing_message.into())),
    }
}
