//! The parameters of `file.*` and of scripts.

use super::{COMMAND, Table};
use crate::parameters;

pub(super) const TABLE: Table = &[
    ("cmd.has_exec", parameters!("cmd")),
    ("cmd.run_stderr", COMMAND),
    ("cmd.run_stdout", COMMAND),
    (
        "cmd.script",
        parameters!(
            "source, args=None, cwd=None, stdin=None, runas=None, group=None, shell=None, python_shell=False, \
             env: any=None, template=None, umask=None, hide_output=False, timeout: any=None, saltenv=None, \
             success_retcodes: any=None, success_stdout: any=None, success_stderr: any=None, source_hash=None, \
             context: any=None"
        ),
    ),
    ("cmd.which", parameters!("cmd")),
    ("file.append", parameters!("path, *args, **kwargs")),
    ("file.basename", parameters!("path")),
    (
        "file.blockreplace",
        parameters!(
            "path, marker_start='#-- start managed zone --', marker_end='#-- end managed zone --', content='', \
             append_if_not_found=False, prepend_if_not_found=False, backup: any='.bak', dry_run=False, \
             show_changes=True, append_newline=False, insert_before_match=None, insert_after_match=None"
        ),
    ),
    ("file.check_hash", parameters!("path, file_hash")),
    ("file.chgrp", parameters!("path, group")),
    ("file.chown", parameters!("path, user, group")),
    ("file.comment", parameters!("path, regex, char='#', backup: any='.bak'")),
    ("file.contains", parameters!("path, text")),
    ("file.contains_regex", parameters!("path, regex, lchar=''")),
    ("file.copy", parameters!("src, dst, recurse=False, remove_existing=False")),
    ("file.directory_exists", parameters!("path")),
    ("file.dirname", parameters!("path")),
    ("file.diskusage", parameters!("path")),
    ("file.file_exists", parameters!("path")),
    (
        "file.find",
        parameters!(
            "path, name=None, iname=None, regex=None, iregex=None, type=None, owner=None, group=None, size=None, \
             mtime=None, grep=None, mindepth=0, maxdepth=None, print='path'"
        ),
    ),
    ("file.get_gid", parameters!("path, follow_symlinks=True")),
    ("file.get_group", parameters!("path, follow_symlinks=True")),
    ("file.get_hash", parameters!("path, form='sha256'")),
    ("file.get_mode", parameters!("path, follow_symlinks=True")),
    ("file.get_sum", parameters!("path, form='sha256'")),
    ("file.get_uid", parameters!("path, follow_symlinks=True")),
    ("file.get_user", parameters!("path, follow_symlinks=True")),
    ("file.gid_to_group", parameters!("gid")),
    ("file.grep", parameters!("path, pattern, *opts")),
    ("file.group_to_gid", parameters!("group")),
    ("file.is_link", parameters!("path")),
    ("file.join", parameters!("*args")),
    ("file.lchown", parameters!("path, user, group")),
    ("file.link", parameters!("src, path")),
    ("file.makedirs", parameters!("path, user=None, group=None, mode=None")),
    ("file.mkdir", parameters!("dir_path, user=None, group=None, mode=None")),
    ("file.move", parameters!("src, dst, disallow_copy_and_unlink=False")),
    ("file.normpath", parameters!("path")),
    ("file.path_exists_glob", parameters!("path")),
    ("file.prepend", parameters!("path, *args, **kwargs")),
    ("file.read", parameters!("path")),
    ("file.readdir", parameters!("path")),
    ("file.readlink", parameters!("path, canonicalize=False")),
    ("file.remove", parameters!("path")),
    ("file.rename", parameters!("src, dst")),
    (
        "file.replace",
        parameters!(
            "path, pattern, repl, count=0, flags=8, bufsize=1, append_if_not_found=False, \
             prepend_if_not_found=False, not_found_content=None, backup: any='.bak', dry_run=False, \
             search_only=False, show_changes=True, ignore_if_missing=False, backslash_literal=False, \
             encoding=None"
        ),
    ),
    ("file.rmdir", parameters!("path")),
    ("file.search", parameters!("path, pattern, flags=8, bufsize=1, ignore_if_missing=False, multiline=False")),
    ("file.set_mode", parameters!("path, mode")),
    ("file.stats", parameters!("path, hash_type=None, follow_symlinks=True")),
    ("file.symlink", parameters!("src, path, force=False, atomic=False")),
    ("file.touch", parameters!("name, atime=None, mtime=None")),
    ("file.truncate", parameters!("path, length")),
    ("file.uid_to_user", parameters!("uid")),
    ("file.uncomment", parameters!("path, regex, char='#', backup: any='.bak'")),
    ("file.user_to_uid", parameters!("user")),
    ("file.write", parameters!("path, *args, **kwargs")),
];
