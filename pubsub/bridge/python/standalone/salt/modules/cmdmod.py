"""The built-in `cmd` functions. They use a shell only with `python_shell=True`."""

from salt._saltern import built_in

retcode = built_in("cmd.retcode", python_shell=False)
run = built_in("cmd.run", python_shell=False)
run_all = built_in("cmd.run_all", python_shell=False)
run_stderr = built_in("cmd.run_stderr", python_shell=False)
run_stdout = built_in("cmd.run_stdout", python_shell=False)
shell = built_in("cmd.shell")

# Saltern never logs the output of a command, so every function is quiet.
_retcode_quiet = retcode
_run_all_quiet = run_all
_run_quiet = run
