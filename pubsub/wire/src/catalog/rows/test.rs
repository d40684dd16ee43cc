//! The rows of `test.*`.

use crate::catalog::{ANYTHING, Entry, Flag, Runner, text, value};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "test.arg",
        parameters: ANYTHING,
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.arg_clean",
        parameters: ANYTHING,
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.collatz",
        parameters: parameters!("start: any"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.conf_test",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "test.cross_test",
        parameters: parameters!("func, args: any=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCode],
    },
    Entry {
        name: "test.deprecation_warning",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.echo",
        parameters: &[value("text")],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.exception",
        parameters: parameters!("message='Test Exception'"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.fail",
        parameters: &[text("text").or("'test.fail was asked to fail'")],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry { name: "test.false", parameters: &[], runner: Runner::Module, flags: &[Flag::Constant] },
    Entry {
        name: "test.fib",
        parameters: parameters!("num: any"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.get_opts",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::RevealsSecrets],
    },
    Entry {
        name: "test.kwarg",
        parameters: parameters!("**kwargs"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.outputter",
        parameters: parameters!("data: any"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry { name: "test.ping", parameters: &[], runner: Runner::Module, flags: &[Flag::Constant] },
    Entry {
        name: "test.provider",
        parameters: parameters!("module"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "test.raise_exception",
        parameters: parameters!("name, *args: any, **kwargs"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.rand_str",
        parameters: parameters!("size=9999999999, hash_type=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "test.random_hash",
        parameters: parameters!("size=9999999999, hash_type=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "test.retcode",
        parameters: parameters!("code=42"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.sleep",
        parameters: &[value("length")],
        runner: Runner::Module,
        flags: &[],
    },
    Entry { name: "test.true", parameters: &[], runner: Runner::Module, flags: &[Flag::Constant] },
    Entry {
        name: "test.version",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.versions_report",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
];
