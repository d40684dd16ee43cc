//! The rows of `file.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "file.append",
        parameters: parameters!("path, *args, **kwargs"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.blockreplace",
        parameters: parameters!(
            "path, marker_start='#-- start managed zone --', marker_end='#-- end managed zone --', \
             content='', append_if_not_found=False, prepend_if_not_found=False, backup: \
             any='.bak', dry_run=False, show_changes=True, append_newline=False, \
             insert_before_match=None, insert_after_match=None"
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
        flags: &[Flag::RunsCodeIn("template"), Flag::NeedsRevisions],
    },
    Entry {
        name: "file.chgrp",
        parameters: parameters!("path, group"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.chown",
        parameters: parameters!("path, user, group"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.comment",
        parameters: parameters!("path, regex, char='#', backup: any='.bak'"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.copy",
        parameters: parameters!("src, dst, recurse=False, remove_existing=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.get_managed",
        parameters: parameters!(
            "name, template: any, source: any, source_hash: any, source_hash_name: any, user: \
             any, group: any, mode: any, attrs: any, saltenv, context: any, defaults: any, \
             skip_verify=False, verify_ssl=True, use_etag=False, source_hash_sig: any=None, \
             signed_by_any: any=None, signed_by_all: any=None, keyring=None, gnupghome=None, \
             ignore_ordering=False, ignore_whitespace=False, ignore_comment_characters: any=None, \
             sig_backend='gpg', **kwargs"
        ),
        runner: Runner::Module,
        flags: &[
            Flag::RunsCodeIn("template"),
            Flag::RunsCodeIn("gnupghome"),
            Flag::RunsCodeIn("keyring"),
            Flag::NeedsRevisions,
        ],
    },
    Entry {
        name: "file.get_selinux_context",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_source_sum",
        parameters: parameters!(
            "file_name='', source='', source_hash=None, source_hash_name=None, saltenv='base', \
             verify_ssl=True, source_hash_sig: any=None, signed_by_any: any=None, signed_by_all: \
             any=None, keyring=None, gnupghome=None, sig_backend='gpg'"
        ),
        runner: Runner::Module,
        flags: &[
            Flag::ReadOnly,
            Flag::RunsCodeIn("gnupghome"),
            Flag::RunsCodeIn("keyring"),
            Flag::NeedsRevisions,
        ],
    },
    Entry {
        name: "file.lchown",
        parameters: parameters!("path, user, group"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.line",
        parameters: parameters!(
            "path, content=None, match=None, mode=None, location=None, before=None, after=None, \
             show_changes=True, backup=False, quiet=False, indent=True"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.link",
        parameters: parameters!("src, path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.makedirs",
        parameters: parameters!("path, user=None, group=None, mode=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.manage_file",
        parameters: parameters!(
            "name, sfn: any, ret: any, source: any, source_sum: any, user: any, group: any, mode: \
             any, attrs: any, saltenv, backup: any, makedirs=False, template=None, \
             show_changes=True, contents=None, dir_mode=None, follow_symlinks=True, \
             skip_verify=False, keep_mode=False, encoding=None, encoding_errors='strict', \
             seuser=None, serole=None, setype=None, serange=None, verify_ssl=True, \
             use_etag=False, signature: any=None, source_hash_sig: any=None, signed_by_any: \
             any=None, signed_by_all: any=None, keyring=None, gnupghome=None, \
             ignore_ordering=False, ignore_whitespace=False, ignore_comment_characters: any=None, \
             new_file_diff=False, sig_backend='gpg'"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "file.mkdir",
        parameters: parameters!("dir_path, user=None, group=None, mode=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.move",
        parameters: parameters!("src, dst, disallow_copy_and_unlink=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.patch",
        parameters: parameters!("originalfile, patchfile, options='', dry_run=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.prepend",
        parameters: parameters!("path, *args, **kwargs"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.remove",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.rename",
        parameters: parameters!("src, dst"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.replace",
        parameters: parameters!(
            "path, pattern, repl, count=0, flags=8, bufsize=1, append_if_not_found=False, \
             prepend_if_not_found=False, not_found_content=None, backup: any='.bak', \
             dry_run=False, search_only=False, show_changes=True, ignore_if_missing=False, \
             backslash_literal=False, encoding=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.rmdir",
        parameters: parameters!("path, recurse=False, verbose=False, older_than=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.set_mode",
        parameters: parameters!("path, mode"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.source_list",
        parameters: parameters!("source: any, source_hash: any, saltenv"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "file.symlink",
        parameters: parameters!("src, path, force=False, atomic=False, follow_symlinks=True"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.touch",
        parameters: parameters!("name, atime=None, mtime=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.truncate",
        parameters: parameters!("path, length"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.uncomment",
        parameters: parameters!("path, regex, char='#', backup: any='.bak'"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.write",
        parameters: parameters!("path, *args, **kwargs"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "file.basename",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.check_hash",
        parameters: parameters!("path, file_hash"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.contains",
        parameters: parameters!("path, text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.contains_regex",
        parameters: parameters!("path, regex, lchar=''"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.directory_exists",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.dirname",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.diskusage",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.file_exists",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.find",
        parameters: parameters!(
            "path, name=None, iname=None, regex=None, iregex=None, type=None, owner=None, \
             group=None, size=None, mtime=None, grep=None, mindepth=0, maxdepth=None, \
             print='path'"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_gid",
        parameters: parameters!("path, follow_symlinks=True"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_group",
        parameters: parameters!("path, follow_symlinks=True"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_hash",
        parameters: parameters!("path, form='sha256', chunk_size=65536"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_mode",
        parameters: parameters!("path, follow_symlinks=True"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_sum",
        parameters: parameters!("path, form='sha256'"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_uid",
        parameters: parameters!("path, follow_symlinks=True"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.get_user",
        parameters: parameters!("path, follow_symlinks=True"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.gid_to_group",
        parameters: parameters!("gid"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.grep",
        parameters: parameters!("path, pattern, *opts"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.group_to_gid",
        parameters: parameters!("group"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.is_link",
        parameters: parameters!("path, nostat=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.join",
        parameters: parameters!("*args"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.is_bin_file",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.is_empty",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.is_text_file",
        parameters: parameters!("path, blocksize=512"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.list_files",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.normpath",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.path_exists_glob",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.read",
        parameters: parameters!("path, binary=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.readdir",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.readlink",
        parameters: parameters!("path, canonicalize=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.search",
        parameters: parameters!(
            "path, pattern, flags=8, bufsize=1, ignore_if_missing=False, multiline=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.stats",
        parameters: parameters!("path, hash_type=None, follow_symlinks=True"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.uid_to_user",
        parameters: parameters!("uid"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "file.user_to_uid",
        parameters: parameters!("user"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
