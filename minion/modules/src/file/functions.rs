//! The `file.*` execution functions that modify the host. A function that has an equivalent state
//! reuses that state's check and apply steps.

use super::queries::{self, not_found, return_value};
use super::{
    Ownership, TextFile, absolute_path_arg, block, line, lines, ownership, patch, paths, prune,
    replace, symlink,
};
use crate::host::{Permissions, cannot};
use crate::paths::LastLink;
use crate::{Args, CheckFn, Function, FunctionError, FunctionOutput, FunctionResult, HostMut};
use rustix::fs::OFlags;
use saltern_wire::Value;
use serde_json::json;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("file.append", append),
    Function::writes("file.blockreplace", |host, args| {
        // An explicit `None` adds a line break only if the content lacks one.
        let default = (!args.was_passed("append_newline")).then_some(false);
        edit_with_state(host, &args.clone().with_default("append_newline", default), block::check)
    }),
    Function::writes("file.chgrp", |host, args| chown(host, args, true)),
    Function::writes("file.chown", |host, args| chown(host, args, true)),
    Function::writes("file.comment", |host, args| edit_with_state(host, args, lines::comment)),
    Function::writes("file.copy", copy),
    Function::writes("file.lchown", |host, args| chown(host, args, false)),
    Function::writes("file.line", edit_line),
    Function::writes("file.link", |host, args| {
        let source = absolute_path_arg(host, args, "src")?;
        host.change_at(
            "create the link",
            absolute_path_arg(host, args, "path")?.as_ref(),
            |location| {
                location.create_hard_link(&host.resolver().locate(source.as_ref(), LastLink::Keep)?)
            },
        )?;
        return_value(true)
    }),
    Function::writes("file.makedirs", |host, args| {
        let path = PathBuf::from(absolute_path_arg(host, args, "path")?);
        let is_dir = args.required_text("path")?.ends_with('/');
        mkdir(host, args, path.parent().filter(|_| !is_dir).unwrap_or(&path))
            .and(return_value(Value::Null))
    }),
    Function::writes("file.mkdir", |host, args| {
        mkdir(host, args, absolute_path_arg(host, args, "dir_path")?.as_ref())
    }),
    Function::writes("file.move", move_path),
    Function::writes("file.patch", patch::run),
    Function::writes("file.prepend", |host, args| {
        let path = absolute_path_arg(host, args, "path")?;
        let (text, count) = given_lines(args)?;
        let file = TextFile::read_or_empty(host, args, &path)?;
        file.write(host, &(text + &file.text))?;
        return_value(format!("Prepended {count} lines to \"{path}\""))
    }),
    Function::writes("file.remove", |host, args| {
        let path = absolute_path_arg(host, args, "path")?;
        let existed = host.symlink_metadata(&path)?.is_some();
        host.remove(path).and(return_value(existed))
    }),
    Function::writes("file.rename", |host, args| {
        let to = absolute_path_arg(host, args, "dst")?;
        let from = absolute_path_arg(host, args, "src")?;
        host.rename_at("rename", from.as_ref(), to.as_ref(), |from, to| from.rename(to))?;
        return_value(true)
    }),
    Function::writes("file.replace", |host, args| {
        if args.flag("search_only", false)? {
            queries::search(host, args)
        } else {
            edit_with_state(host, args, replace::check)
        }
    }),
    Function::writes("file.rmdir", prune::rmdir),
    Function::writes("file.set_mode", |host, args| {
        let mode = ownership::mode(args, "mode")?;
        host.set_permissions(
            &host.follow(absolute_path_arg(host, args, "path")?)?,
            None,
            Permissions { mode, ..Permissions::default() },
        )?;
        return_value(mode.map(|mode| format!("{mode:04o}")))
    }),
    Function::writes("file.symlink", link),
    Function::writes("file.touch", |host, args| {
        // The state's error message would suggest `makedirs`, which this function does not accept.
        let path = host.follow(absolute_path_arg(host, args, "name")?)?;
        if let Some(parent) = path.parent()
            && host.metadata(parent)?.is_none()
        {
            return Err(FunctionError::Failed(format!(
                "No such file or directory: {}; create it with file.mkdir",
                parent.display()
            )));
        }
        paths::touch(host, args)?.apply(host).and(return_value(true))
    }),
    Function::writes("file.truncate", |host, args| {
        let path = host.follow(absolute_path_arg(host, args, "path")?)?;
        let length = args.integer("length")?.unwrap_or(0);
        host.change_at("truncate", &path, |location| location.open(OFlags::WRONLY)?.set_len(length))
            .and(return_value(Value::Null))
    }),
    Function::writes("file.uncomment", |host, args| edit_with_state(host, args, lines::uncomment)),
    Function::writes("file.write", |host, args| {
        let path = absolute_path_arg(host, args, "path")?;
        let (text, count) = given_lines(args)?;
        host.replace(&host.follow(&path)?, &mut text.as_bytes(), Permissions::default())?;
        return_value(format!("Wrote {count} lines to \"{path}\""))
    }),
];

/// Joins the remaining positional arguments and the items of `args` into text with one line each.
/// Returns the text and the number of lines.
///
/// Fails on any other keyword argument, which is probably a line with an equals sign that was
/// parsed as a keyword.
fn given_lines(args: &Args) -> Result<(String, usize), FunctionError> {
    if let Some(keyword) = args.keywords().keys().find(|key| *key != "args") {
        args.reject_keyword(
            keyword,
            "to write a line that contains an equals sign, pass it as args='a=b'",
        )?;
    }
    let lines: Vec<String> =
        args.rest().iter().chain(args.list("args")).map(crate::python::text).collect();
    Ok((lines.iter().flat_map(|line| [line, "\n"]).collect(), lines.len()))
}

/// Implements `file.append`. The file is modified in place rather than replaced, so that a program
/// that has it open keeps writing to the same file.
fn append(host: &HostMut, args: &Args) -> FunctionResult {
    let path = absolute_path_arg(host, args, "path")?;
    let (text, count) = given_lines(args)?;
    host.change_at("append to", &host.follow(&path)?, |location| {
        let mut file = location.open(OFlags::RDWR | OFlags::APPEND)?;

        // If the file does not end with a newline, add one before the new lines.
        let mut last = *b"\n";
        file.read_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
        file.write_all(if last == *b"\n" { text } else { format!("\n{text}") }.as_bytes())
    })?;
    return_value(format!("Wrote {count} lines to \"{path}\""))
}

/// Runs the state function `check` on the file in the `path` argument, and applies its change
/// unless `dry_run` is set.
///
/// Returns the diff, or whether the file changed if `show_changes` is false.
fn edit_with_state(host: &HostMut, args: &Args, check: CheckFn) -> FunctionResult {
    let path = absolute_path_arg(host, args, "path")?;
    if host.metadata(&path)?.is_none() {
        return if args.flag("ignore_if_missing", false)? {
            return_value(false)
        } else {
            Err(not_found(&path))
        };
    }

    let outcome = check(host, &args.clone().with("name", path))?;
    let report = if args.flag("dry_run", false)? {
        outcome.into_prediction()
    } else {
        outcome.apply(host)?
    };
    let diff = report.changes["diff"].as_str();
    if args.flag("show_changes", true)? {
        return_value(diff.unwrap_or_default())
    } else {
        return_value(diff.is_some())
    }
}

/// Implements `file.line`. Returns the diff, or whether the file changed if there is no diff to
/// show.
fn edit_line(host: &HostMut, args: &Args) -> FunctionResult {
    let args = args.clone().with("ignore_if_missing", args.flag("quiet", false)?);
    let output = edit_with_state(host, &args, line::check)?;
    if output.value == "" { return_value(false) } else { Ok(output) }
}

/// Sets the owner and group of the file in the `path` argument. If that is a symlink,
/// `follow_symlinks` selects whether its target or the link itself is changed.
///
/// As in Salt, an unknown user or group or a missing file gives a message as the return value. The
/// return code is then 1.
fn chown(host: &HostMut, args: &Args, follow_symlinks: bool) -> FunctionResult {
    let name = absolute_path_arg(host, args, "path")?;
    let owner = Ownership::read(args)?;

    // The owner of a link that leads nowhere is changed itself.
    let follows = follow_symlinks && host.metadata(&name)?.is_some();
    let path = if follows { host.follow(name)? } else { name.into() };

    let problems = [
        (owner.user.as_ref().is_some_and(|user| host.uid(user).is_none()), "User does not exist\n"),
        (
            owner.group.as_ref().is_some_and(|group| host.gid(group).is_none()),
            "Group does not exist\n",
        ),
        (host.symlink_metadata(&path)?.is_none(), "File not found"),
    ];
    let message: String =
        problems.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text).collect();
    if !message.is_empty() {
        return Ok(FunctionOutput { value: message.into(), retcode: 1 });
    }

    host.set_permissions(&path, None, owner.permissions(host)?).and(return_value(Value::Null))
}

/// Creates the directory `path` and its missing parents, with the `user`, `group` and `mode`
/// arguments.
fn mkdir(host: &HostMut, args: &Args, path: &Path) -> FunctionResult {
    let owner = Ownership::read(args)?.with_mode(ownership::mode(args, "mode")?);
    host.create_dirs_with(path, owner.permissions(host)?).and(return_value(true))
}

/// Implements `file.symlink`. An existing link with another target is replaced only with `force` or
/// `atomic`.
fn link(host: &HostMut, args: &Args) -> FunctionResult {
    let path = absolute_path_arg(host, args, "path")?;
    let target = args.required_text("src")?;
    let may_replace = args.flag("force", false)? || args.flag("atomic", false)?;
    if !may_replace && host.link(&path).is_some_and(|current| current != Path::new(&target)) {
        return Err(cannot("create the link", path)(
            "a link with a different target already exists; pass force=True to replace it",
        ));
    }

    let args =
        args.clone().with("name", path).with("target", target).with("inherit_user_and_group", true);
    symlink::check(host, &args)?.apply(host).and(return_value(true))
}

/// Implements `file.copy`. A directory is copied only with `recurse`.
fn copy(host: &HostMut, args: &Args) -> FunctionResult {
    let source = absolute_path_arg(host, args, "src")?;
    let from = host.follow(&source)?;
    let to = host.follow(absolute_path_arg(host, args, "dst")?)?;
    paths::check_not_nested(host, &from, &to)?;

    if host.metadata(&from)?.ok_or_else(|| not_found(&source))?.is_dir() {
        if !args.flag("recurse", false)? {
            return Err(cannot("copy", source)(
                "it is a directory; pass recurse=True to copy it with its contents",
            ));
        }
        if args.flag("remove_existing", false)? {
            host.remove(&to)?;
        }
        host.create_dirs(to.parent().unwrap_or(&to))?;
    }

    paths::copy_tree(host, &from, &to, Permissions::default()).and(return_value(true))
}

/// Implements `file.move`. If `dst` is a directory, `src` is moved into it.
fn move_path(host: &HostMut, args: &Args) -> FunctionResult {
    let source = absolute_path_arg(host, args, "src")?;
    let target = absolute_path_arg(host, args, "dst")?;
    let from = Path::new(&source);
    let mut to = PathBuf::from(&target);
    let moves_into_dir = host.is_dir(&to);
    if moves_into_dir {
        to.extend(from.file_name());
    }
    if (moves_into_dir || host.is_dir(from)) && host.symlink_metadata(&to)?.is_some() {
        return Err(cannot("move to", to)("the destination already exists; remove it first"));
    }

    paths::move_over(host, args, from, &to)?;
    return_value(json!({"result": true, "comment": format!("'{source}' moved to '{target}'")}))
}
