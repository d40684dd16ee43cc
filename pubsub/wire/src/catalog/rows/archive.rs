//! The rows of `archive.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "archive.cmd_unzip",
        parameters: parameters!(
            "zip_file, dest, excludes: any=None, options=None, runas=None, trim_output=False, \
             password=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.cmd_zip",
        parameters: parameters!("zip_file, sources: any, cwd=None, runas=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.gunzip",
        parameters: parameters!("gzipfile, runas=None, options=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.gzip",
        parameters: parameters!("sourcefile, runas=None, options=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.list",
        parameters: parameters!(
            "name, archive_format=None, strip_components=None, verbose=False, saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "archive.tar",
        parameters: parameters!(
            "options, tarfile, sources: any=None, dest=None, cwd=None, runas=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.unzip",
        parameters: parameters!(
            "zip_file, dest, excludes: any=None, options=None, runas=None, trim_output=False, \
             password=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.zip",
        parameters: parameters!("zip_file, sources: any, cwd=None, runas=None"),
        runner: Runner::Module,
        flags: &[],
    },
];
