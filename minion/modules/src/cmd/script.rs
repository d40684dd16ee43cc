//! Scripts: fetched, perhaps rendered, and run from a temporary file that only their user can read.

use crate::host::{Permissions, cannot};
use crate::paths::{TemporaryFile, UnsafePathError};
use crate::source::Origin;
use crate::{Args, FunctionError, Host, Program};
use saltern_wire::Value;
use std::io::Write;
use std::path::Path;

/// The content of the script that `source` names.
pub(crate) fn content(host: &Host, args: &Args) -> Result<Vec<u8>, FunctionError> {
    let origin = Origin::choose(
        host,
        &args.clone().with("skip_verify", args.filled("source_hash").is_none()),
    )?;
    match args.filled("template") {
        Some(_) => Ok(origin.render(host, args.keywords().clone())?.into()),
        None => origin.fetch(host)?.bytes(),
    }
}

/// Writes a script for the user of `program`.
///
/// The script goes into `cwd`, which is the way round a `/tmp` with `noexec`. If another user could
/// replace it there, it goes into the temporary directory.
pub(super) fn write(
    host: &Host,
    program: &Program,
    content: &[u8],
) -> Result<TemporaryFile, FunctionError> {
    let uid = program.runas.as_ref().and_then(|user| host.uid(user));
    let write_into = |directory: &Path| -> std::io::Result<TemporaryFile> {
        let (script, mut file) = TemporaryFile::create(directory, "", uid, uid)?;
        file.write_all(content)?;
        Permissions { uid, ..Permissions::mode(0o500) }.apply(&file)?;
        Ok(script)
    };

    if let Some(cwd) = program.cwd.as_deref().map(Path::new).filter(|cwd| cwd.is_absolute()) {
        match write_into(cwd) {
            Err(error) if UnsafePathError::caused(&error) => {}
            written => return written.map_err(cannot("write the script to", cwd)),
        }
    }

    let directory = std::env::temp_dir();
    write_into(&directory).map_err(cannot("write the script to", &directory))
}

/// The words of `args`, which is a list or a line. No shell reads them: the right to run one script
/// is no right to run more.
pub(super) fn arguments(args: &Args) -> Result<Vec<String>, FunctionError> {
    Ok(if args.get("args").is_some_and(Value::is_array) {
        args.texts("args")?
    } else {
        args.words("args")?
    })
}

/// Lets `shell`, which ends in `-c`, run a script with `words` as they are and with `line` as the
/// shell reads it.
pub(super) fn command(
    shell: Program,
    script: &TemporaryFile,
    line: &str,
    words: Vec<String>,
) -> Program {
    shell.arg(format!(r#""$0" "$@" {line}"#)).arg(script.path().to_string_lossy()).args(words)
}
