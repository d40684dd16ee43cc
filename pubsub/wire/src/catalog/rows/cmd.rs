//! The rows of `cmd.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "cmd.exec_code",
        parameters: parameters!(
            "lang @text, code @text, cwd=None @text, args: any=None @text, stdin=None @text, \
             runas=None @word, group=None @word, env: any=None @data, clean_env=False @flag, \
             rstrip=True @flag, umask='022' @word, output_encoding=None @word, \
             output_loglevel='debug' @word, hide_output=False @flag, timeout: any=None @number, \
             reset_system_locale=True @flag, ignore_retcode=False @flag, use_vt=False @flag, \
             redirect_stderr=False @flag, password=None @text, prepend_path=None @text, \
             success_retcodes: any=None @number, success_stdout: any=None @text, \
             success_stderr: any=None @text, stdin_raw_newlines=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.exec_code_all",
        parameters: parameters!(
            "lang @text, code @text, cwd=None @text, args: any=None @text, stdin=None @text, \
             runas=None @word, group=None @word, env: any=None @data, clean_env=False @flag, \
             rstrip=True @flag, umask='022' @word, output_encoding=None @word, \
             output_loglevel='debug' @word, hide_output=False @flag, timeout: any=None @number, \
             reset_system_locale=True @flag, ignore_retcode=False @flag, use_vt=False @flag, \
             redirect_stderr=False @flag, password=None @text, prepend_path=None @text, \
             success_retcodes: any=None @number, success_stdout: any=None @text, \
             success_stderr: any=None @text, stdin_raw_newlines=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.has_exec",
        parameters: parameters!("cmd @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cmd.retcode",
        parameters: parameters!(
            "cmd @text, cwd=None @text, stdin=None @text, runas=None @word, group=None @word, \
             shell: any=None @text, python_shell=True @flag, env: any=None @data, \
             clean_env=False @flag, template=None, umask='022' @word, output_encoding=None @word, \
             output_loglevel='debug' @word, ~log_callback=None, timeout: any=None @number, \
             reset_system_locale=True @flag, ignore_retcode=False @flag, saltenv=None @text, \
             use_vt=False @flag, password=None @text, success_retcodes: any=None @number, \
             success_stdout: any=None @text, success_stderr: any=None @text, \
             prepend_path=None @text, stdin_raw_newlines=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.run",
        parameters: parameters!(
            "cmd @text, cwd=None @text, stdin=None @text, runas=None @word, group=None @word, \
             shell: any=None @text, python_shell=True @flag, env: any=None @data, \
             clean_env=False @flag, template=None, rstrip=True @flag, umask='022' @word, \
             output_encoding=None @word, output_loglevel='debug' @word, ~log_callback=None, \
             hide_output=False @flag, timeout: any=None @number, reset_system_locale=True @flag, \
             ignore_retcode=False @flag, saltenv=None @text, use_vt=False @flag, \
             redirect_stderr=True @flag, bg=False @flag, password=None @text, ~encoded_cmd=False, \
             raise_err=False @flag, prepend_path=None @text, success_retcodes: any=None @number, \
             success_stdout: any=None @text, success_stderr: any=None @text, \
             stdin_raw_newlines=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.run_all",
        parameters: parameters!(
            "cmd @text, cwd=None @text, stdin=None @text, runas=None @word, group=None @word, \
             shell: any=None @text, python_shell=True @flag, env: any=None @data, \
             clean_env=False @flag, template=None, rstrip=True @flag, umask='022' @word, \
             output_encoding=None @word, output_loglevel='debug' @word, ~log_callback=None, \
             hide_output=False @flag, timeout: any=None @number, reset_system_locale=True @flag, \
             ignore_retcode=False @flag, saltenv=None @text, use_vt=False @flag, \
             redirect_stderr=False @flag, password=None @text, ~encoded_cmd=False, \
             prepend_path=None @text, success_retcodes: any=None @number, \
             success_stdout: any=None @text, success_stderr: any=None @text, \
             stdin_raw_newlines=False @flag, bg=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.run_bg",
        parameters: parameters!(
            "cmd @text, cwd=None @text, runas=None @word, group=None @word, shell: any=None @text, \
             python_shell=True @flag, env: any=None @data, clean_env=False @flag, template=None, \
             umask='022' @word, timeout: any=None @number, output_encoding=None @word, \
             output_loglevel='debug' @word, ~log_callback=None, reset_system_locale=True @flag, \
             ignore_retcode=False @flag, saltenv=None @text, password=None @text, \
             prepend_path=None @text, success_retcodes: any=None @number, \
             success_stdout: any=None @text, success_stderr: any=None @text, stdin=None @text"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.run_stderr",
        parameters: parameters!(
            "cmd @text, cwd=None @text, stdin=None @text, runas=None @word, group=None @word, \
             shell: any=None @text, python_shell=True @flag, env: any=None @data, \
             clean_env=False @flag, template=None, rstrip=True @flag, umask='022' @word, \
             output_encoding=None @word, output_loglevel='debug' @word, ~log_callback=None, \
             hide_output=False @flag, timeout: any=None @number, reset_system_locale=True @flag, \
             ignore_retcode=False @flag, saltenv=None @text, use_vt=False @flag, \
             password=None @text, prepend_path=None @text, success_retcodes: any=None @number, \
             success_stdout: any=None @text, success_stderr: any=None @text, \
             stdin_raw_newlines=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.run_stdout",
        parameters: parameters!(
            "cmd @text, cwd=None @text, stdin=None @text, runas=None @word, group=None @word, \
             shell: any=None @text, python_shell=True @flag, env: any=None @data, \
             clean_env=False @flag, template=None, rstrip=True @flag, umask='022' @word, \
             output_encoding=None @word, output_loglevel='debug' @word, ~log_callback=None, \
             hide_output=False @flag, timeout: any=None @number, reset_system_locale=True @flag, \
             ignore_retcode=False @flag, saltenv=None @text, use_vt=False @flag, \
             password=None @text, prepend_path=None @text, success_retcodes: any=None @number, \
             success_stdout: any=None @text, success_stderr: any=None @text, \
             stdin_raw_newlines=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect],
    },
    Entry {
        name: "cmd.script",
        parameters: parameters!(
            "source @text stock:path, args: any=None @text stock:path, cwd=None @text, \
             stdin=None @text, runas=None @word, group=None @word, shell=None @text, \
             python_shell=False @flag, env: any=None @data, template=None, umask=None @word, \
             output_encoding=None @word, output_loglevel='debug' @word, ~log_callback=None, \
             hide_output=False @flag, timeout: any=None @number, reset_system_locale=True @flag, \
             saltenv=None @text, use_vt=False @flag, bg=False @flag, password=None @text, \
             success_retcodes: any=None @number, success_stdout: any=None @text, \
             success_stderr: any=None @text, stdin_raw_newlines=False @flag, \
             clean_env=False @flag, prepend_path=None @text, rstrip=True @flag, \
             ignore_retcode=False @flag, source_hash=None @text, context: any=None, \
             pillar: any=None, !pillarenv=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.script_retcode",
        parameters: parameters!(
            "source @text stock:path, args: any=None @text stock:path, cwd=None @text, \
             stdin=None @text, runas=None @word, group=None @word, shell=None @text, \
             python_shell=False @flag, env: any=None @data, template='jinja', umask=None @word, \
             timeout: any=None @number, reset_system_locale=True @flag, saltenv=None @text, \
             output_encoding=None @word, output_loglevel='debug' @word, ~log_callback=None, \
             use_vt=False @flag, password=None @text, success_retcodes: any=None @number, \
             success_stdout: any=None @text, success_stderr: any=None @text, \
             stdin_raw_newlines=False @flag, clean_env=False @flag, prepend_path=None @text, \
             rstrip=True @flag, ignore_retcode=False @flag, source_hash=None @text, \
             context: any=None, pillar: any=None, !pillarenv=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.shell",
        parameters: parameters!(
            "cmd @text, cwd=None @text, stdin=None @text, runas=None @word, group=None @word, \
             shell: any=None @text, env: any=None @data, clean_env=False @flag, template=None, \
             rstrip=True @flag, umask='022' @word, output_encoding=None @word, \
             output_loglevel='debug' @word, ~log_callback=None, hide_output=False @flag, \
             timeout: any=None @number, reset_system_locale=True @flag, \
             ignore_retcode=False @flag, saltenv=None @text, use_vt=False @flag, bg=False @flag, \
             password=None @text, prepend_path=None @text, success_retcodes: any=None @number, \
             success_stdout: any=None @text, success_stderr: any=None @text, \
             stdin_raw_newlines=False @flag, python_shell=True @flag, redirect_stderr=True @flag, \
             raise_err=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.which",
        parameters: parameters!("cmd @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cmd.which_bin",
        parameters: parameters!("cmds: any @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
