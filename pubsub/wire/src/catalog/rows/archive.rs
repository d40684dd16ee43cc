//! The rows of `archive.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "archive.cmd_unzip",
        parameters: parameters!(
            "zip_file, dest, excludes: any=None, options=None, template=None, runas=None, \
             trim_output=False, password=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "archive.cmd_zip",
        parameters: parameters!("zip_file, sources: any, template=None, cwd=None, runas=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "archive.gunzip",
        parameters: parameters!("gzipfile, template=None, runas=None, options=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "archive.gzip",
        parameters: parameters!("sourcefile, template=None, runas=None, options=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "archive.list",
        parameters: parameters!(
            "name, archive_format=None, options=None, strip_components=None, clean=False, \
             verbose=False, saltenv='base', source_hash=None, use_etag=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "archive.tar",
        parameters: parameters!(
            "options, tarfile, sources: any=None, dest=None, cwd=None, template=None, runas=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "archive.unzip",
        parameters: parameters!(
            "zip_file, dest, excludes: any=None, options=None, template=None, runas=None, \
             trim_output=False, password=None, extract_perms=True"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "archive.zip",
        parameters: parameters!(
            "zip_file, sources: any, template=None, cwd=None, runas=None, zip64=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template")],
    },
];
