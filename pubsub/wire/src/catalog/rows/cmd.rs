//! The rows of `cmd.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "cmd.exec_code",
        parameters: parameters!(
            "lang, code, cwd=None, args: any=None, stdin=None, runas=None, group=None, env: \
             any=None, clean_env=False, rstrip=True, umask='022', output_encoding=None, \
             output_loglevel='debug', hide_output=False, timeout: any=None, \
             reset_system_locale=True, ignore_retcode=False, use_vt=False, \
             redirect_stderr=False, password=None, prepend_path=None, success_retcodes: \
             any=None, success_stdout: any=None, success_stderr: any=None, \
             stdin_raw_newlines=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.exec_code_all",
        parameters: parameters!(
            "lang, code, cwd=None, args: any=None, stdin=None, runas=None, group=None, env: \
             any=None, clean_env=False, rstrip=True, umask='022', output_encoding=None, \
             output_loglevel='debug', hide_output=False, timeout: any=None, \
             reset_system_locale=True, ignore_retcode=False, use_vt=False, \
             redirect_stderr=False, password=None, prepend_path=None, success_retcodes: \
             any=None, success_stdout: any=None, success_stderr: any=None, \
             stdin_raw_newlines=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.has_exec",
        parameters: parameters!("cmd"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cmd.retcode",
        parameters: parameters!(
            "cmd, cwd=None, stdin=None, runas=None, group=None, shell: any=None, \
             python_shell=True, env: any=None, clean_env=False, template=None, umask='022', \
             output_encoding=None, output_loglevel='debug', timeout: any=None, \
             reset_system_locale=True, ignore_retcode=False, saltenv=None, use_vt=False, \
             password=None, prepend_path=None, success_retcodes: any=None, success_stdout: \
             any=None, success_stderr: any=None, stdin_raw_newlines=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect, Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "cmd.run",
        parameters: parameters!(
            "cmd, cwd=None, stdin=None, runas=None, group=None, shell: any=None, \
             python_shell=True, env: any=None, clean_env=False, template=None, rstrip=True, \
             umask='022', output_encoding=None, output_loglevel='debug', hide_output=False, \
             timeout: any=None, reset_system_locale=True, ignore_retcode=False, saltenv=None, \
             use_vt=False, redirect_stderr=True, bg=False, password=None, raise_err=False, \
             prepend_path=None, success_retcodes: any=None, success_stdout: any=None, \
             success_stderr: any=None, stdin_raw_newlines=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect, Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "cmd.run_all",
        parameters: parameters!(
            "cmd, cwd=None, stdin=None, runas=None, group=None, shell: any=None, \
             python_shell=True, env: any=None, clean_env=False, template=None, rstrip=True, \
             umask='022', output_encoding=None, output_loglevel='debug', hide_output=False, \
             timeout: any=None, reset_system_locale=True, ignore_retcode=False, saltenv=None, \
             use_vt=False, redirect_stderr=False, password=None, prepend_path=None, \
             success_retcodes: any=None, success_stdout: any=None, success_stderr: any=None, \
             stdin_raw_newlines=False, bg=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect, Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "cmd.run_bg",
        parameters: parameters!(
            "cmd, cwd=None, runas=None, group=None, shell: any=None, python_shell=True, env: \
             any=None, clean_env=False, template=None, umask='022', timeout: any=None, \
             output_encoding=None, output_loglevel='debug', reset_system_locale=True, \
             ignore_retcode=False, saltenv=None, password=None, prepend_path=None, \
             success_retcodes: any=None, success_stdout: any=None, success_stderr: any=None, \
             stdin=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect, Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "cmd.run_stderr",
        parameters: parameters!(
            "cmd, cwd=None, stdin=None, runas=None, group=None, shell: any=None, \
             python_shell=True, env: any=None, clean_env=False, template=None, rstrip=True, \
             umask='022', output_encoding=None, output_loglevel='debug', hide_output=False, \
             timeout: any=None, reset_system_locale=True, ignore_retcode=False, saltenv=None, \
             use_vt=False, password=None, prepend_path=None, success_retcodes: any=None, \
             success_stdout: any=None, success_stderr: any=None, stdin_raw_newlines=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect, Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "cmd.run_stdout",
        parameters: parameters!(
            "cmd, cwd=None, stdin=None, runas=None, group=None, shell: any=None, \
             python_shell=True, env: any=None, clean_env=False, template=None, rstrip=True, \
             umask='022', output_encoding=None, output_loglevel='debug', hide_output=False, \
             timeout: any=None, reset_system_locale=True, ignore_retcode=False, saltenv=None, \
             use_vt=False, password=None, prepend_path=None, success_retcodes: any=None, \
             success_stdout: any=None, success_stderr: any=None, stdin_raw_newlines=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::NoShellWhenIndirect, Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "cmd.script",
        parameters: parameters!(
            "source, args: any=None, cwd=None, stdin=None, runas=None, group=None, shell=None, \
             python_shell=False, env: any=None, template=None, umask=None, \
             output_encoding=None, output_loglevel='debug', hide_output=False, timeout: \
             any=None, reset_system_locale=True, saltenv=None, use_vt=False, bg=False, \
             password=None, success_retcodes: any=None, success_stdout: any=None, \
             success_stderr: any=None, stdin_raw_newlines=False, clean_env=False, \
             prepend_path=None, rstrip=True, ignore_retcode=False, source_hash=None, context: \
             any=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.script_retcode",
        parameters: parameters!(
            "source, args: any=None, cwd=None, stdin=None, runas=None, group=None, shell=None, \
             python_shell=False, env: any=None, template='jinja', umask=None, timeout: \
             any=None, reset_system_locale=True, saltenv=None, output_encoding=None, \
             output_loglevel='debug', use_vt=False, password=None, success_retcodes: any=None, \
             success_stdout: any=None, success_stderr: any=None, stdin_raw_newlines=False, \
             clean_env=False, prepend_path=None, rstrip=True, ignore_retcode=False, \
             source_hash=None, context: any=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cmd.shell",
        parameters: parameters!(
            "cmd, cwd=None, stdin=None, runas=None, group=None, shell: any=None, env: any=None, \
             clean_env=False, template=None, rstrip=True, umask='022', output_encoding=None, \
             output_loglevel='debug', hide_output=False, timeout: any=None, \
             reset_system_locale=True, ignore_retcode=False, saltenv=None, use_vt=False, \
             bg=False, password=None, prepend_path=None, success_retcodes: any=None, \
             success_stdout: any=None, success_stderr: any=None, stdin_raw_newlines=False, \
             python_shell=True, redirect_stderr=True, raise_err=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "cmd.which",
        parameters: parameters!("cmd"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cmd.which_bin",
        parameters: parameters!("cmds: any"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
