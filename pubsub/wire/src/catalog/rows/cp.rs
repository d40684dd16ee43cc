//! The rows of `cp.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "cp.cache_dir",
        summary: "Copies a salt:// directory into the minion's cache; gives the files.",
        parameters: parameters!(
            "path, saltenv=None, include_empty=False, include_pat=None, exclude_pat=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.cache_file",
        summary: "Copies a salt:// file or a URL into the minion's cache.",
        parameters: parameters!("path, saltenv=None, source_hash=None, verify_ssl=True"),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_dir",
        summary: "Copies a salt:// directory into the directory dest; gives the files.",
        parameters: parameters!("path, dest, saltenv=None, template=None, gzip: any=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template"), Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_file",
        summary: "Copies a salt:// file to dest. With template, both paths are rendered.",
        parameters: parameters!(
            "path, dest, saltenv=None, makedirs=False, template=None, gzip: any=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template"), Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_url",
        summary: "Copies a URL to dest, or into the cache. dest=None gives its text.",
        parameters: parameters!(
            "path, dest: any='', saltenv=None, makedirs=False, source_hash=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.hash_file",
        summary: "The SHA-256 of a salt:// file, or of a file of this host.",
        parameters: parameters!("path, saltenv=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.is_cached",
        summary: "Where cp.cache_file has put a file; empty if it has not.",
        parameters: parameters!("path, saltenv=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.recv_chunked",
        summary: "Takes a part of a file from salt-cp.",
        parameters: parameters!(
            "dest, chunk=None, append=False, name=None, mode: any=None, sha256=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
];
