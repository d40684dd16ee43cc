//! The rows of `archive.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "archive.cmd_unzip",
        parameters: parameters!(
            "zip_file @text stock:path, dest @text stock:path, \
             excludes: any=None @text stock:path, options=None @text stock:none, template=None, \
             runas=None @word, trim_output=False @number, password=None @text stock:word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.cmd_zip",
        parameters: parameters!(
            "zip_file @text stock:path, sources: any @text stock:path, template=None, \
             cwd=None @text stock:path, runas=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.gunzip",
        parameters: parameters!(
            "gzipfile @text stock:path, template=None, runas=None @word, \
             options=None @text stock:none"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.gzip",
        parameters: parameters!(
            "sourcefile @text stock:path, template=None, runas=None @word, \
             options=None @text stock:none"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.list",
        parameters: parameters!(
            "name @text stock:none, archive_format=None @word, options=None, \
             strip_components=None @number, clean=False, verbose=False @flag, \
             saltenv='base' @path, source_hash=None @path, use_etag=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "archive.tar",
        parameters: parameters!(
            "options @text stock:none, tarfile @text stock:path, \
             sources: any=None @text stock:path, dest=None @text stock:path, \
             cwd=None @text stock:path, template=None, runas=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.unzip",
        parameters: parameters!(
            "zip_file @text stock:path, dest @text stock:path, \
             excludes: any=None @text stock:path, options=None @text stock:none, template=None, \
             runas=None @word, trim_output=False @number, password=None @text stock:word, \
             extract_perms=True @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.zip",
        parameters: parameters!(
            "zip_file @text stock:path, sources: any @text stock:path, template=None, \
             cwd=None @text stock:path, runas=None @word, zip64=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
];
