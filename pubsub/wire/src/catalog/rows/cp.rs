//! The rows of `cp.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "cp.cache_dest",
        parameters: parameters!("url @text, saltenv=None @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.cache_dir",
        parameters: parameters!(
            "path @text, saltenv=None @path, include_empty=False @flag, include_pat=None @text, \
             exclude_pat=None @text"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.cache_file",
        parameters: parameters!(
            "path @text, saltenv=None @path, source_hash=None @text, verify_ssl=True @flag, \
             use_etag=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.cache_files",
        parameters: parameters!("paths: any @text, saltenv=None @path"),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.cache_local_file",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.cache_master",
        parameters: parameters!("saltenv=None @path"),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_dir",
        parameters: parameters!(
            "path @text, dest @text, saltenv=None @path, template=None, gzip: any=None @number"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_file",
        parameters: parameters!(
            "path @text, dest @text, saltenv=None @path, makedirs=False @flag, template=None, \
             gzip: any=None @number"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_template",
        parameters: parameters!(
            "path, dest, template='jinja', saltenv=None, makedirs=False, **kwargs"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_url",
        parameters: parameters!(
            "path @text, dest: any='' @text, saltenv=None @path, makedirs=False @flag, \
             source_hash=None @text"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.hash_file",
        parameters: parameters!("path @text, saltenv=None @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.is_cached",
        parameters: parameters!("path @text, saltenv=None @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_master_symlinks",
        parameters: parameters!("saltenv=None @path, prefix='' @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_minion",
        parameters: parameters!("saltenv=None @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.recv_chunked",
        parameters: parameters!(
            "dest @text, chunk=None @text, append=False @flag, !compressed=False, \
             mode: any=None @word, name=None @text, sha256=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::NeedsRevisions],
    },
];
