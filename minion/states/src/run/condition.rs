//! The commands of `onlyif`, `unless` and `check_cmd`.
//!
//! Starting a shell costs more than all the rest of a state, so the commonest forms are answered
//! without one. That is done only where the answer is certain: plain words, absolute paths, no
//! other user, directory or environment.

use saltern_modules::{self as modules, FunctionError, Host, HostMut, Invocation};
use saltern_wire::Map;

/// Largest file that is searched here instead of by `grep`, in bytes.
const SEARCHED_BYTES_MAX: u64 = 1 << 20;

/// Whether `line` succeeds; `None` if it could not be started, for want of its directory or user.
pub(super) fn succeeds(
    host: &HostMut,
    secrets: &saltern_sls::secrets::Secrets,
    line: String,
    mut options: Map,
) -> Result<Option<bool>, FunctionError> {
    options.retain(|_, value| !value.is_null());
    if options.is_empty()
        && let Some(answer) = without_shell(host, &line)
    {
        return Ok(Some(answer));
    }
    if options.get("cwd").and_then(|dir| dir.as_str()).is_some_and(|dir| !host.is_dir(dir)) {
        return Ok(None);
    }
    if let Some(shell) = host.grain("shell") {
        options.entry("shell").or_insert(shell.into());
    }

    match modules::call(
        host,
        &Invocation {
            function: "cmd.retcode".into(),
            arguments: vec![line.into()],
            keywords: options,
        },
    ) {
        Ok(returned) => Ok(Some(returned.value == 0)),
        Err(FunctionError::Failed(cause)) => {
            tracing::warn!(cause = secrets.mask(&cause), "the command of a condition did not run");
            Ok(None)
        }
        Err(failure @ FunctionError::Arguments(_)) => Err(failure),
    }
}

fn without_shell(host: &Host, line: &str) -> Option<bool> {
    let plain = |text: &str, signs: &str| {
        text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
    };
    let line = line.trim();
    let line = line
        .strip_prefix("[ ")
        .and_then(|line| line.strip_suffix(" ]"))
        .map_or(line.into(), |inner| format!("test {inner}"));

    let words = shlex::split(&line).filter(|_| plain(&line, " /._-+=:,@!'\""))?;
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["test", question, path] => test(host, question, path),
        ["test", "!", question, path] => test(host, question, path).map(|holds| !holds),
        // A name that is no program may still be one of the shell's own.
        ["which", name] | ["command", "-v", name] if !name.contains('/') => {
            host.which(name).map(|_| true)
        }
        ["grep", "-q", wanted, path]
            if wanted.starts_with(char::is_alphanumeric) && plain(wanted, " /_-=:,@") =>
        {
            let found = host.metadata(path).ok()?.filter(|_| path.starts_with('/'));
            found.filter(|found| {
                found.is_file() && (1..=SEARCHED_BYTES_MAX).contains(&found.len())
            })?;
            Some(host.read_text(path).ok()??.contains(wanted))
        }
        _ => None,
    }
}

fn test(host: &Host, question: &str, path: &str) -> Option<bool> {
    if !path.starts_with('/') || path.ends_with(['/', '.']) || path.contains("..") {
        return None;
    }

    let found = host.metadata(path).ok()?;
    match question {
        "-e" => Some(found.is_some()),
        "-f" => Some(found.is_some_and(|found| found.is_file())),
        "-d" => Some(found.is_some_and(|found| found.is_dir())),
        "-s" => Some(found.is_some_and(|found| found.len() > 0)),
        "-L" | "-h" => Some(host.link(path).is_some()),
        _ => None,
    }
}
