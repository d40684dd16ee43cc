//! Scripts: fetched, perhaps rendered, and run from a temporary file that only their user can read.

use crate::host::{Permissions, cannot};
use crate::source::Origin;
use crate::{Args, Failure, Host, Program};
use saltern_wire::Value;
use std::io::Write;
use tempfile::TempPath;

/// The content of the script that `source` names.
pub(crate) fn content(host: &Host, args: &Args) -> Result<Vec<u8>, Failure> {
    let origin = Origin::choose(host, &args.clone().with("skip_verify", args.filled("source_hash").is_none()))?;
    match args.filled("template") {
        Some(_) => Ok(origin.render(host, args.keywords().clone())?.into()),
        None => origin.fetch(host)?.bytes(),
    }
}

/// Writes a script for the user of `program`: into its `cwd` if it has one, which is the way round a `/tmp` with `noexec`.
pub(super) fn write(host: &Host, program: &Program, content: &[u8]) -> Result<TempPath, Failure> {
    let folder = program.cwd.as_ref().map_or_else(std::env::temp_dir, Into::into);
    let uid = program.runas.as_ref().and_then(|user| host.uid(user));
    let write = || -> std::io::Result<TempPath> {
        let mut file = tempfile::NamedTempFile::with_prefix_in(".saltern-", &folder)?;
        file.write_all(content)?;
        Permissions { uid, ..Permissions::mode(0o500) }.apply(file.as_file())?;
        Ok(file.into_temp_path())
    };
    write().map_err(cannot("write the script to", folder))
}

/// The words of `args`, which is a list or a line. No shell reads them: the right to run one script is no right to run more.
pub(super) fn arguments(args: &Args) -> Result<Vec<String>, Failure> {
    Ok(if args.get("args").is_some_and(Value::is_array) { args.texts("args")? } else { args.words("args")? })
}

/// Lets `shell`, which ends in `-c`, run a script with `words` as they are and with `line` as the shell reads it.
pub(super) fn command(shell: Program, script: &TempPath, line: &str, words: Vec<String>) -> Program {
    shell.arg(format!(r#""$0" "$@" {line}"#)).arg(script.to_string_lossy()).args(words)
}
