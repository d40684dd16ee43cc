//! The rows of `test.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "test.arg",
        parameters: parameters!("*args: any @data, **kwargs @data"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.arg_clean",
        parameters: parameters!("*args: any @data, **kwargs @data"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.arg_type",
        parameters: parameters!("*args: any @data, **kwargs @data"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.collatz",
        parameters: parameters!("start: any @number"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.conf_test",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "test.cross_test",
        parameters: parameters!("func, args: any=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "test.deprecation_warning",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant, Flag::ForLimitedCallers],
    },
    Entry {
        name: "test.echo",
        parameters: parameters!("text: any @data"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.exception",
        parameters: parameters!("message='Test Exception' @data"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.fail",
        parameters: parameters!("text='test.fail was asked to fail' @data"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.false",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant, Flag::ForLimitedCallers],
    },
    Entry {
        name: "test.fib",
        parameters: parameters!("num: any @number"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry { name: "test.get_opts", parameters: &[], runner: Runner::Module, flags: &[] },
    Entry {
        name: "test.kwarg",
        parameters: parameters!("**kwargs @data"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.outputter",
        parameters: parameters!("data: any @data"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.ping",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant, Flag::ForLimitedCallers],
    },
    Entry {
        name: "test.provider",
        parameters: parameters!("module @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "test.raise_exception",
        parameters: parameters!("name @word, *args: any @data, **kwargs @data"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.rand_str",
        parameters: parameters!("size=9999999999 @number, hash_type=None @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "test.random_hash",
        parameters: parameters!("size=9999999999 @number, hash_type=None @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "test.retcode",
        parameters: parameters!("code=42 @number"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.sleep",
        parameters: parameters!("length: any @number"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "test.true",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant, Flag::ForLimitedCallers],
    },
    Entry {
        name: "test.version",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant, Flag::ForLimitedCallers],
    },
    Entry {
        name: "test.versions_report",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant, Flag::ForLimitedCallers],
    },
];
