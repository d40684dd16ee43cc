//! The rows of `cmd.*`.

use crate::catalog::{Entry, Flag, Parameter, Runner, text, value};
use crate::parameters;

/// The parameters of `cmd.run` and of its variants.
const COMMAND: &[Parameter] = &[
    text("cmd"),
    text("cwd").or("None"),
    text("stdin").or("None"),
    text("runas").or("None"),
    text("group").or("None"),
    value("shell").or("None"),
    value("python_shell").or("True"),
    value("env").or("None"),
    value("clean_env").or("False"),
    text("umask").or("'022'"),
    value("timeout").or("None"),
    value("ignore_retcode").or("False"),
    text("prepend_path").or("None"),
    value("success_retcodes").or("None"),
    // Trees set it to keep output out of the log, where Saltern never writes it.
    text("output_loglevel").or("'debug'"),
];

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "cmd.has_exec",
        parameters: parameters!("cmd"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cmd.retcode",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.run",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.run_all",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.run_bg",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.run_stderr",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.run_stdout",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.script",
        parameters: parameters!(
            "source, args: any=None, cwd=None, stdin=None, runas=None, group=None, shell=None, \
             python_shell=False, env: any=None, template=None, umask=None, hide_output=False, \
             timeout: any=None, saltenv=None, success_retcodes: any=None, success_stdout: \
             any=None, success_stderr: any=None, source_hash=None, context: any=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry { name: "cmd.shell", parameters: COMMAND, runner: Runner::Module, flags: &[] },
    Entry {
        name: "cmd.which",
        parameters: parameters!("cmd"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
