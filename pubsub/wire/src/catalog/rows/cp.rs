//! The rows of `cp.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "cp.cache_dir",
        parameters: parameters!(
            "path, saltenv=None, include_empty=False, include_pat=None, exclude_pat=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.cache_file",
        parameters: parameters!(
            "path, saltenv=None, source_hash=None, verify_ssl=True, use_etag=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.cache_files",
        parameters: parameters!("paths: any, saltenv=None"),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.cache_local_file",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.cache_master",
        parameters: parameters!("saltenv=None"),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_dir",
        parameters: parameters!("path, dest, saltenv=None, template=None, gzip: any=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template"), Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_file",
        parameters: parameters!(
            "path, dest, saltenv=None, makedirs=False, template=None, gzip: any=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template"), Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_template",
        parameters: parameters!(
            "path, dest, template='jinja', saltenv=None, makedirs=False, **kwargs"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCode, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_url",
        parameters: parameters!(
            "path, dest: any='', saltenv=None, makedirs=False, source_hash=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.hash_file",
        parameters: parameters!("path, saltenv=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.is_cached",
        parameters: parameters!("path, saltenv=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_minion",
        parameters: parameters!("saltenv=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.recv_chunked",
        parameters: parameters!(
            "dest, chunk=None, append=False, name=None, mode: any=None, sha256=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
];
