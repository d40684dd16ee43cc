//! Support for running scripts. A script is fetched, rendered if it is a template, and run from a
//! temporary file that only the user who runs it can read.

use crate::host::{Permissions, cannot};
use crate::paths::{TemporaryFile, UnsafePathError};
use crate::source::ContentSource;
use crate::{Args, FunctionError, Host, Program};
use saltern_wire::{Map, Value};
use std::io::Write;
use std::path::Path;

/// Fetches the script that the `source` argument names, and renders it if `template` is set. No
/// hash is required if `source_hash` is absent.
///
/// Fails if the script cannot be fetched or rendered.
pub(crate) fn fetch_content(host: &Host, args: &Args) -> Result<Vec<u8>, FunctionError> {
    let origin = ContentSource::choose(
        host,
        &args.clone().with("skip_verify", args.non_empty("source_hash").is_none()),
    )?;
    match args.non_empty("template") {
        Some(_) => origin.render_script(host, template_variables(args)?),
        None => origin.fetch(host)?.bytes(),
    }
}

/// Returns the variables of a script's template: the call's extra keyword arguments, and its
/// argument `pillar`, which the renderer merges over the minion's pillar.
fn template_variables(args: &Args) -> Result<Map, FunctionError> {
    let mut variables = args.keywords().clone();
    variables.shift_remove("pillar");

    let overrides = args.mapping("pillar")?;
    if !overrides.is_empty() {
        variables.insert("pillar".into(), overrides.into());
    }
    Ok(variables)
}

/// Returns the extension of the script in the `source` argument with its dot, or an empty string.
/// The temporary file keeps it, because interpreters such as Node.js depend on it.
pub(super) fn suffix(args: &Args) -> String {
    let url = args.get("source").and_then(Value::as_str).unwrap_or_default();
    let path = url.split('?').next().unwrap_or_default();
    let extension = Path::new(path).extension().and_then(|extension| extension.to_str());
    extension
        .filter(|extension| extension.bytes().all(|byte| byte.is_ascii_alphanumeric()))
        .map_or_else(String::new, |extension| format!(".{extension}"))
}

/// Writes `content` to an executable temporary file that belongs to the user who will run
/// `program`. The file's name ends with `suffix`.
///
/// The file is created in the program's `cwd`, which lets callers avoid a `/tmp` that is mounted
/// with `noexec`. The system's temporary directory is used if there is no absolute `cwd`, or if
/// another user could replace the file there.
///
/// Fails if the file cannot be written.
pub(super) fn write(
    host: &Host,
    program: &Program,
    suffix: &str,
    content: &[u8],
) -> Result<TemporaryFile, FunctionError> {
    let uid = program.runas.as_ref().and_then(|user| host.uid(user));
    let write_into = |directory: &Path| -> std::io::Result<TemporaryFile> {
        let (script, mut file) = TemporaryFile::create(directory, suffix, uid, uid)?;
        file.write_all(content)?;
        Permissions { uid, ..Permissions::mode(0o500) }.apply(&file)?;
        Ok(script)
    };

    if let Some(cwd) = program.cwd.as_deref().map(Path::new).filter(|cwd| cwd.is_absolute()) {
        match write_into(cwd) {
            Err(error) if UnsafePathError::is_cause_of(&error) => {}
            written => return written.map_err(cannot("write the script to", cwd)),
        }
    }

    let directory = std::env::temp_dir();
    write_into(&directory).map_err(cannot("write the script to", &directory))
}

/// Returns the script's arguments from the `args` argument, which is a list or a string to split.
///
/// As in Salt, no shell interprets the arguments, not even with `python_shell`. Permission to run
/// one script must not allow running other commands.
///
/// Fails if `args` is malformed.
pub(super) fn arguments(args: &Args) -> Result<Vec<String>, FunctionError> {
    Ok(if args.get("args").is_some_and(Value::is_array) {
        args.texts("args")?
    } else {
        args.shell_words("args")?
    })
}

/// Completes the command `shell`, which must end in `-c`, so that it runs `script`. The script
/// receives `arguments` unchanged.
///
/// The words are quoted instead of passed as `"$@"`, which shells such as fish and csh lack.
///
/// Fails if the script's `content` is an ELF binary and its file system is mounted with `noexec`.
pub(super) fn command(
    shell: Program,
    script: &TemporaryFile,
    content: &[u8],
    arguments: Vec<String>,
) -> Result<Program, FunctionError> {
    let path = script.path();

    // The kernel does not execute a file on a `noexec` mount, but an interpreter can read it.
    let mut words = Vec::new();
    if script.is_on_noexec_mount() {
        let name = shell.words.iter().nth_back(1).map_or("/bin/sh", String::as_str);
        words = interpreter(content, name).ok_or_else(|| {
            FunctionError::Failed(format!(
                "cannot run a binary from {}, which is mounted with noexec; set cwd to a directory \
                 that allows programs",
                path.parent().unwrap_or(Path::new("/")).display()
            ))
        })?;
    }

    words.push(path.to_string_lossy().into_owned());
    words.extend(arguments);
    Ok(shell.arg(quote(&words)))
}

/// Returns the interpreter and its argument from the `#!` line of `content`, or `shell` if there is
/// no such line. Returns `None` for an ELF binary.
///
/// As in Linux, all text after the interpreter is one argument.
fn interpreter(content: &[u8], shell: &str) -> Option<Vec<String>> {
    const BLANKS: [char; 2] = [' ', '\t'];

    if content.starts_with(b"\x7fELF") {
        return None;
    }

    let first_line = content.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let line = String::from_utf8_lossy(first_line.strip_prefix(b"#!").unwrap_or_default());
    let line = line.trim_matches(BLANKS);
    Some(match line.split_once(BLANKS) {
        Some((program, rest)) => vec![program.into(), rest.trim_start_matches(BLANKS).into()],
        None if line.is_empty() => vec![shell.into()],
        None => vec![line.into()],
    })
}

/// Joins `words` into a command line from which a shell gets exactly these words.
pub(super) fn quote(words: &[String]) -> String {
    // A NUL byte is left for the start of the process to report.
    let line = shlex::Quoter::new().allow_nul(true).join(words.iter().map(String::as_str));
    line.expect("only a NUL byte cannot be quoted")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interpreter_of_a_script_is_the_one_that_linux_would_start() {
        let words = |content: &str| interpreter(content.as_bytes(), "bash").map(|it| it.join("|"));

        assert_eq!(words("#!/bin/sh\necho a").as_deref(), Some("/bin/sh"));
        assert_eq!(words("#! /bin/env  -S perl -w \n").as_deref(), Some("/bin/env|-S perl -w"));
        assert_eq!(words("echo a").as_deref(), Some("bash"));
        assert_eq!(words("\x7fELF"), None);
    }
}
