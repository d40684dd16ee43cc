//! Runs the shell commands of `onlyif`, `unless` and `check_cmd`.
//!
//! Starting a shell takes longer than the rest of a typical state, so the most common commands are
//! evaluated without one. This shortcut applies only if the result is certain. The command must
//! consist of plain words and absolute paths, and must not run with another user, directory or
//! environment.

use saltern_modules::{self as modules, FunctionError, Host, HostMut, Invocation};
use saltern_wire::Map;

/// The size of the largest file that is searched in this process instead of by `grep`, in bytes.
const SEARCHED_BYTES_MAX: u64 = 1 << 20;

/// Runs the shell command `line` of a state's condition and returns whether it succeeds. `options`
/// are keyword arguments for `cmd.retcode`.
///
/// Returns `None` if the command cannot be started, for example because its working directory or
/// user does not exist. Fails if `options` are invalid.
pub(super) fn succeeds(
    host: &HostMut,
    secrets: &saltern_sls::secrets::Secrets,
    line: String,
    mut options: Map,
) -> Result<Option<bool>, FunctionError> {
    options.retain(|_, value| !value.is_null());
    if options.is_empty()
        && let Some(succeeded) = evaluate_without_shell(host, &line)
    {
        return Ok(Some(succeeded));
    }

    if options.get("cwd").and_then(|dir| dir.as_str()).is_some_and(|dir| !host.is_dir(dir)) {
        return Ok(None);
    }
    if let Some(shell) = host.grain("shell") {
        options.entry("shell").or_insert(shell.into());
    }

    options.insert("python_shell".into(), true.into());
    let call = Invocation {
        function: "cmd.retcode".into(),
        arguments: vec![line.into()],
        keywords: options,
    };
    match modules::call(host, &call) {
        Ok(returned) => Ok(Some(returned.value == 0)),
        Err(FunctionError::Failed(cause)) => {
            tracing::warn!(
                cause = secrets.mask(&cause),
                "cannot run the command of an onlyif, unless or check_cmd condition; check the \
                 command and its user"
            );
            Ok(None)
        }
        Err(failure @ FunctionError::Arguments(_)) => Err(failure),
    }
}

/// Evaluates a simple `test`, `[`, `which`, `command -v` or `grep -q` command without starting a
/// shell. Returns whether the command would succeed, or `None` if a shell must run it.
fn evaluate_without_shell(host: &Host, line: &str) -> Option<bool> {
    let is_plain = |text: &str, allowed: &str| {
        text.chars().all(|c| c.is_ascii_alphanumeric() || allowed.contains(c))
    };

    // Rewrite `[ … ]` as `test …`.
    let line = line.trim();
    let line = line
        .strip_prefix("[ ")
        .and_then(|line| line.strip_suffix(" ]"))
        .map_or(line.into(), |inner| format!("test {inner}"));

    // Any other character could have a special meaning in the shell.
    if !is_plain(&line, " /._-+=:,@!'\"") {
        return None;
    }
    let words = shlex::split(&line)?;
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["test", operator, path] => evaluate_file_test(host, operator, path),
        ["test", "!", operator, path] => {
            evaluate_file_test(host, operator, path).map(|holds| !holds)
        }
        // Only a found program is a certain result. Any other name may be a shell built-in.
        ["which", name] | ["command", "-v", name] if !name.contains('/') => {
            host.which(name).map(|_| true)
        }
        ["grep", "-q", pattern, path]
            if pattern.starts_with(char::is_alphanumeric) && is_plain(pattern, " /_-=:,@") =>
        {
            // The pattern is a literal string. Search only small, regular files.
            // Leave it to the shell if the file is missing or cannot be examined.
            let metadata = host.metadata(path).ok()??;
            let is_searchable = path.starts_with('/')
                && metadata.is_file()
                && (1..=SEARCHED_BYTES_MAX).contains(&metadata.len());
            if !is_searchable {
                return None;
            }
            Some(host.read_text(path).ok()??.contains(pattern))
        }
        _ => None,
    }
}

/// Evaluates the shell command `test OPERATOR PATH` for common file operators such as `-f`. Returns
/// `None` for other operators, or if `path` is not a plain absolute path.
fn evaluate_file_test(host: &Host, operator: &str, path: &str) -> Option<bool> {
    if !path.starts_with('/') || path.ends_with(['/', '.']) || path.contains("..") {
        return None;
    }

    let metadata = host.metadata(path).ok()?;
    match operator {
        "-e" => Some(metadata.is_some()),
        "-f" => Some(metadata.is_some_and(|metadata| metadata.is_file())),
        "-d" => Some(metadata.is_some_and(|metadata| metadata.is_dir())),
        "-s" => Some(metadata.is_some_and(|metadata| metadata.len() > 0)),
        "-L" | "-h" => Some(host.link(path).is_some()),
        _ => None,
    }
}
