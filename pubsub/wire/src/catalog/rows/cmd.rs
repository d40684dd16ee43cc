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
    value("shell").or("'/bin/sh'"),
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
        summary: "Returns whether the host has a program of this name.",
        parameters: parameters!("cmd"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cmd.retcode",
        summary: "Runs a command as cmd.run does and returns its exit code.",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[Flag::NoShellInTemplates],
    },
    Entry {
        name: "cmd.run",
        summary: "Runs a command in a shell, in the home directory and the environment of a login \
                  with the locale C, and returns what it wrote, errors included. timeout= is in \
                  seconds; env= is a mapping; with python_shell=False no shell reads cmd.",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[Flag::NoShellInTemplates],
    },
    Entry {
        name: "cmd.run_all",
        summary: "Runs a command as cmd.run does and returns pid, retcode, stdout and stderr.",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[Flag::NoShellInTemplates],
    },
    Entry {
        name: "cmd.run_bg",
        summary: "Starts a command as cmd.run does and returns its pid at once. Its output is \
                  dropped; it takes no stdin= or timeout=.",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.run_stderr",
        summary: "Runs a command as cmd.run does and returns its errors.",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[Flag::NoShellInTemplates],
    },
    Entry {
        name: "cmd.run_stdout",
        summary: "Runs a command as cmd.run does and returns what it wrote, without its errors.",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[Flag::NoShellInTemplates],
    },
    Entry {
        name: "cmd.script",
        summary: "Fetches a script, runs it, and returns pid, retcode, stdout and stderr.",
        parameters: parameters!(
            "source, args=None, cwd=None, stdin=None, runas=None, group=None, shell=None, \
             python_shell=False, env: any=None, template=None, umask=None, hide_output=False, \
             timeout: any=None, saltenv=None, success_retcodes: any=None, success_stdout: \
             any=None, success_stderr: any=None, source_hash=None, context: any=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.shell",
        summary: "The same as cmd.run.",
        parameters: COMMAND,
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.which",
        summary: "Returns the path of a program, or None.",
        parameters: parameters!("cmd"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
