//! The parameters of `archive.*`, `file.*`, `git.*` and of scripts.

use super::{COMMAND, Table};
use crate::parameters;

pub(super) const TABLE: Table = &[
    (
        "archive.cmd_unzip",
        parameters!("zip_file, dest, excludes: any=None, options=None, runas=None, trim_output=False, password=None"),
    ),
    ("archive.cmd_zip", parameters!("zip_file, sources: any, cwd=None, runas=None")),
    ("archive.gunzip", parameters!("gzipfile, runas=None, options=None")),
    ("archive.gzip", parameters!("sourcefile, runas=None, options=None")),
    ("archive.list", parameters!("name, archive_format=None, strip_components=None, verbose=False, saltenv='base'")),
    ("archive.tar", parameters!("options, tarfile, sources: any=None, dest=None, cwd=None, runas=None")),
    (
        "archive.unzip",
        parameters!("zip_file, dest, excludes: any=None, options=None, runas=None, trim_output=False, password=None"),
    ),
    ("archive.zip", parameters!("zip_file, sources: any, cwd=None, runas=None")),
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
    ("git.add", parameters!("cwd, filename, opts='', user=None")),
    ("git.branch", parameters!("cwd, name=None, opts='', user=None")),
    ("git.checkout", parameters!("cwd, rev=None, force=False, opts='', user=None")),
    (
        "git.clone",
        parameters!(
            "cwd, url, name=None, opts='', user=None, identity: any=None, https_user=None, https_pass=None, \
             saltenv='base'"
        ),
    ),
    ("git.commit", parameters!("cwd, message, opts='', user=None, filename=None")),
    ("git.config_get", parameters!("key, cwd=None, user=None, global=False, all=False")),
    ("git.config_set", parameters!("key, value=None, multivar: any=None, cwd=None, user=None, global=False")),
    ("git.config_unset", parameters!("key, value_regex=None, cwd=None, user=None, global=False, all=False")),
    ("git.current_branch", parameters!("cwd, user=None")),
    ("git.describe", parameters!("cwd, rev='HEAD', user=None")),
    (
        "git.fetch",
        parameters!(
            "cwd, remote=None, force=False, refspecs=None, opts='', user=None, identity: any=None, saltenv='base'"
        ),
    ),
    ("git.init", parameters!("cwd, bare=False, opts='', user=None")),
    ("git.is_worktree", parameters!("cwd, user=None")),
    ("git.list_branches", parameters!("cwd, remote=False, user=None")),
    ("git.list_tags", parameters!("cwd, user=None")),
    (
        "git.ls_remote",
        parameters!(
            "cwd=None, remote='origin', ref=None, opts='', user=None, identity: any=None, https_user=None, \
             https_pass=None, saltenv='base'"
        ),
    ),
    ("git.merge", parameters!("cwd, rev=None, opts='', user=None")),
    ("git.pull", parameters!("cwd, opts='', user=None, identity: any=None, saltenv='base'")),
    ("git.push", parameters!("cwd, remote=None, ref=None, opts='', user=None, identity: any=None, saltenv='base'")),
    ("git.remotes", parameters!("cwd, user=None")),
    ("git.reset", parameters!("cwd, opts='', user=None")),
    ("git.revision", parameters!("cwd, rev='HEAD', short=False, user=None")),
    ("git.status", parameters!("cwd, user=None")),
    ("git.version", &[]),
];
