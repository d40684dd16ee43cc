//! The rows of `file.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "file.append",
        parameters: parameters!("path @text, *args @text, **kwargs @text"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.blockreplace",
        parameters: parameters!(
            "path @text, marker_start='#-- start managed zone --' @text, \
             marker_end='#-- end managed zone --' @text, content='' @text, \
             append_if_not_found=False @flag, prepend_if_not_found=False @flag, \
             backup: any='.bak' @text, dry_run=False @flag, show_changes=True @flag, \
             append_newline=False @flag, insert_before_match=None @text, \
             insert_after_match=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.check_file_meta",
        parameters: parameters!(
            "name, sfn: any, source: any, source_sum: any, user: any, group: any, mode: any, \
             attrs: any, saltenv, contents=None, seuser=None, serole=None, setype=None, \
             serange=None, verify_ssl=True, follow_symlinks=False, ignore_ordering=False, \
             ignore_whitespace=False, ignore_comment_characters: any=None, new_file_diff=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "file.check_managed_changes",
        parameters: parameters!(
            "name, source: any, source_hash: any, source_hash_name: any, user: any, group: any, \
             mode: any, attrs: any, template: any, context: any, defaults: any, saltenv, \
             contents=None, skip_verify=False, keep_mode=False, seuser=None, serole=None, \
             setype=None, serange=None, verify_ssl=True, follow_symlinks=False, \
             ignore_ordering=False, ignore_whitespace=False, ignore_comment_characters: any=None, \
             new_file_diff=False, **kwargs"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "file.chgrp",
        parameters: parameters!("path @text, group @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.chown",
        parameters: parameters!("path @text, user @word, group @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.comment",
        parameters: parameters!(
            "path @text, regex @text, char='#' @text, backup: any='.bak' @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.copy",
        parameters: parameters!(
            "src @text, dst @text, recurse=False @flag, remove_existing=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.get_managed",
        parameters: parameters!(
            "name, template: any, source: any, source_hash: any, source_hash_name: any, user: any, \
             group: any, mode: any, attrs: any, saltenv, context: any, defaults: any, \
             skip_verify=False, verify_ssl=True, use_etag=False, source_hash_sig: any=None, \
             signed_by_any: any=None, signed_by_all: any=None, keyring=None, gnupghome=None, \
             ignore_ordering=False, ignore_whitespace=False, ignore_comment_characters: any=None, \
             sig_backend='gpg', **kwargs"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "file.get_selinux_context",
        parameters: parameters!("path @text stock:path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_source_sum",
        parameters: parameters!(
            "file_name='' @text, source='' @text, source_hash=None @text, \
             source_hash_name=None @text, saltenv='base' @path, verify_ssl=True @flag, \
             source_hash_sig: any=None, signed_by_any: any=None, signed_by_all: any=None, \
             keyring=None, gnupghome=None, sig_backend='gpg'"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "file.lchown",
        parameters: parameters!("path @text, user @word, group @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.line",
        parameters: parameters!(
            "path @text, content=None @text, match=None @text, mode=None @word, \
             location=None @word, before=None @text, after=None @text, show_changes=True @flag, \
             backup=False @flag, quiet=False @flag, indent=True @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.link",
        parameters: parameters!("src @text, path @text"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.makedirs",
        parameters: parameters!("path @text, user=None @word, group=None @word, mode=None @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.manage_file",
        parameters: parameters!(
            "name, sfn: any, ret: any, source: any, source_sum: any, user: any, group: any, \
             mode: any, attrs: any, saltenv, backup: any, makedirs=False, template=None, \
             show_changes=True, contents=None, dir_mode=None, follow_symlinks=True, \
             skip_verify=False, keep_mode=False, encoding=None, encoding_errors='strict', \
             seuser=None, serole=None, setype=None, serange=None, verify_ssl=True, use_etag=False, \
             signature: any=None, source_hash_sig: any=None, signed_by_any: any=None, \
             signed_by_all: any=None, keyring=None, gnupghome=None, ignore_ordering=False, \
             ignore_whitespace=False, ignore_comment_characters: any=None, new_file_diff=False, \
             sig_backend='gpg'"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "file.mkdir",
        parameters: parameters!(
            "dir_path @text, user=None @word, group=None @word, mode=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.move",
        parameters: parameters!("src @text, dst @text, disallow_copy_and_unlink=False @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.patch",
        parameters: parameters!(
            "originalfile @text stock:path, patchfile @text stock:path, \
             options='' @text stock:none, dry_run=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.prepend",
        parameters: parameters!("path @text, *args @text, **kwargs @text"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.remove",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.rename",
        parameters: parameters!("src @text, dst @text"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.replace",
        parameters: parameters!(
            "path @text, pattern @text, repl @text, count=0 @number, flags=8 @text, \
             bufsize=1 @text, append_if_not_found=False @flag, prepend_if_not_found=False @flag, \
             not_found_content=None @text, backup: any='.bak' @text, dry_run=False @flag, \
             search_only=False @flag, show_changes=True @flag, ignore_if_missing=False @flag, \
             ~preserve_inode=True @flag, backslash_literal=False @flag, encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.rmdir",
        parameters: parameters!(
            "path @text, recurse=False @flag, verbose=False @flag, older_than=None @number"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.set_mode",
        parameters: parameters!("path @text, mode @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.source_list",
        parameters: parameters!("source: any @data, source_hash: any @data, saltenv @path"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "file.symlink",
        parameters: parameters!(
            "src @text, path @text, force=False @flag, atomic=False @flag, \
             follow_symlinks=True @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.touch",
        parameters: parameters!("name @text, atime=None @number, mtime=None @number"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.truncate",
        parameters: parameters!("path @text, length @number"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.uncomment",
        parameters: parameters!(
            "path @text, regex @text, char='#' @text, backup: any='.bak' @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.write",
        parameters: parameters!("path @text, *args @text, **kwargs @text"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.basename",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.check_hash",
        parameters: parameters!("path @text, file_hash @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.contains",
        parameters: parameters!("path @text, text @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.contains_regex",
        parameters: parameters!("path @text, regex @text, lchar='' @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.directory_exists",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.dirname",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.diskusage",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.file_exists",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.find",
        parameters: parameters!(
            "path @text, *args, name=None @text, iname=None @text, regex=None @text, \
             iregex=None @text, type=None @word, owner=None @word, group=None @word, \
             size=None @text, mtime=None @text, grep=None @text, mindepth=0 @number, \
             maxdepth=None @number, print='path' @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_gid",
        parameters: parameters!("path @text, follow_symlinks=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_group",
        parameters: parameters!("path @text, follow_symlinks=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_hash",
        parameters: parameters!("path @text, form='sha256' @word, chunk_size=65536 @number"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_mode",
        parameters: parameters!("path @text, follow_symlinks=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_sum",
        parameters: parameters!("path @text, form='sha256' @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_uid",
        parameters: parameters!("path @text, follow_symlinks=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_user",
        parameters: parameters!("path @text, follow_symlinks=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.gid_to_group",
        parameters: parameters!("gid @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.grep",
        parameters: parameters!("path @text, pattern @text stock:path, *opts @text stock:none"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.group_to_gid",
        parameters: parameters!("group @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.is_link",
        parameters: parameters!("path @text, nostat=False @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.join",
        parameters: parameters!("*args @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.is_bin_file",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.is_empty",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.is_text_file",
        parameters: parameters!("path @text, blocksize=512 @number"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.list_files",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.normpath",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.path_exists_glob",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.read",
        parameters: parameters!("path @text, binary=False @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.readdir",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.readlink",
        parameters: parameters!("path @text, canonicalize=False @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.search",
        parameters: parameters!(
            "path @text, pattern @text, flags=8 @text, bufsize=1 @text, \
             ignore_if_missing=False @flag, multiline=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.stats",
        parameters: parameters!("path @text, hash_type=None @word, follow_symlinks=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.uid_to_user",
        parameters: parameters!("uid @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.user_to_uid",
        parameters: parameters!("user @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
