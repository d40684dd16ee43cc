//! The rows of `archive.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "archive.cmd_unzip",
        summary: "The same as archive.unzip.",
        parameters: parameters!(
            "zip_file, dest, excludes: any=None, options=None, runas=None, trim_output=False, \
             password=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.cmd_zip",
        summary: "The same as archive.zip.",
        parameters: parameters!("zip_file, sources: any, cwd=None, runas=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.gunzip",
        summary: "Replaces a .gz file by its content.",
        parameters: parameters!("gzipfile, runas=None, options=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.gzip",
        summary: "Replaces a file by a .gz file.",
        parameters: parameters!("sourcefile, runas=None, options=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.list",
        summary: "Returns the names in a tar or zip file.",
        parameters: parameters!(
            "name, archive_format=None, strip_components=None, verbose=False, saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "archive.tar",
        summary: "Runs tar, as in `archive.tar czf /tmp/a.tgz /etc/ssh`, and returns its lines.",
        parameters: parameters!(
            "options, tarfile, sources: any=None, dest=None, cwd=None, runas=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.unzip",
        summary: "Unpacks a zip file into a directory and returns the names in it.",
        parameters: parameters!(
            "zip_file, dest, excludes: any=None, options=None, runas=None, trim_output=False, \
             password=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "archive.zip",
        summary: "Packs files and directories into a zip file and returns what zip said.",
        parameters: parameters!("zip_file, sources: any, cwd=None, runas=None"),
        runner: Runner::Module,
        flags: &[],
    },
];
