//! A program to run, and how it ended.

use super::paths::{Access, PathUse};
use crate::FunctionError;
use saltern_wire::Value;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Bytes of output that are kept for parsing: the list of all files of a large archive fits.
const PARSED_BYTES_MAX: usize = 256 << 20;

/// Characters of a failed program's output that go into the message. The end says most.
const QUOTED_CHARS_MAX: usize = 4000;

/// A program with its arguments. No shell reads them. It runs in the home directory and the
/// environment of a login, with the locale C.
#[derive(Debug, Clone, Default)]
pub struct Program {
    /// Its name or path, then its arguments.
    pub words: Vec<String>,
    /// The user, if not the minion's.
    pub runas: Option<String>,
    /// The group, if not the user's own.
    pub group: Option<String>,
    /// The working directory, from the user's home.
    pub cwd: Option<String>,
    /// In octal; 022 by default.
    pub umask: Option<String>,
    /// Variables that win over those of the login.
    pub env: Vec<(String, String)>,
    /// Whether the variables of the login are left out.
    pub clean_env: bool,
    /// Its standard input.
    pub stdin: Option<String>,
    /// When it is ended.
    pub timeout: Option<Duration>,
    /// Whether its errors go to its standard output.
    pub merges_output: bool,
    /// Bytes of each stream that are kept.
    pub output_bytes_max: usize,
    /// The paths that are checked for other users' links before it starts.
    pub paths: Vec<PathUse>,
}

impl Program {
    /// The program with this name or path.
    pub fn new(name: impl Into<String>) -> Self {
        Self { words: vec![name.into()], output_bytes_max: PARSED_BYTES_MAX, ..Self::default() }
    }

    /// Adds an argument.
    pub fn arg(self, word: impl Into<String>) -> Self {
        self.args([word])
    }

    /// Adds arguments.
    pub fn args(mut self, words: impl IntoIterator<Item: Into<String>>) -> Self {
        self.words.extend(words.into_iter().map(Into::into));
        self
    }

    /// Adds the argument `prefix` + `path`, and declares that the program uses this path of the
    /// machine.
    ///
    /// A relative path starts at the working directory. The program does not start if a link in the
    /// path is refused.
    pub fn path_arg(mut self, prefix: &str, path: impl AsRef<Path>, access: Access) -> Self {
        let path = path.as_ref();
        self.paths.push(PathUse { path: path.into(), access, word: Some(self.words.len()) });
        self.arg(format!("{prefix}{}", path.display()))
    }

    /// Declares paths that the program learns in another way than by [`Program::path_arg`]. They
    /// are checked, but not pinned.
    pub fn uses(mut self, paths: impl IntoIterator<Item: Into<PathBuf>>, access: Access) -> Self {
        self.paths.extend(paths.into_iter().map(|path| PathUse {
            path: path.into(),
            access,
            word: None,
        }));
        self
    }

    /// Sets a variable.
    pub fn env(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    /// Feeds its standard input.
    pub fn stdin(self, text: impl Into<String>) -> Self {
        Self { stdin: Some(text.into()), ..self }
    }

    /// Runs it as another user.
    pub fn runas(self, runas: Option<String>) -> Self {
        Self { runas, ..self }
    }

    /// Runs it in another directory.
    pub fn cwd(self, cwd: Option<String>) -> Self {
        Self { cwd, ..self }
    }

    /// Ends it after this time.
    pub fn timeout(self, timeout: Option<Duration>) -> Self {
        Self { timeout, ..self }
    }

    pub(super) fn name(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    pub(super) fn failed_to_start(&self, error: &std::io::Error) -> FunctionError {
        // Whole or not at all: a piece of a secret would not be masked.
        let line = self.words.join(" ");
        let shown = [line.as_str(), self.name()]
            .into_iter()
            .find(|text| text.len() <= 200)
            .unwrap_or("the command");
        FunctionError::Failed(format!("Unable to run {shown}: {error}"))
    }
}

/// How a program ended.
#[derive(Debug, Clone, Default)]
pub struct Ran {
    /// Its name, without the arguments, which may hold secrets.
    pub program: String,
    /// Its process.
    pub pid: u32,
    /// Its exit code; a signal's number, negative; 1 if its time ran out; 127 if there is no such
    /// program.
    pub retcode: i32,
    /// Whether its time ran out.
    pub timed_out: bool,
    /// What it wrote, without the last line breaks.
    pub stdout: String,
    /// Its errors, without the last line breaks.
    pub stderr: String,
}

impl Ran {
    /// What it wrote, or a failure in the program's own words.
    pub fn checked(self) -> Result<String, FunctionError> {
        if self.retcode == 0 {
            return Ok(self.stdout);
        }

        let said = if self.stderr.is_empty() { &self.stdout } else { &self.stderr };

        // Whole lines only: a piece of a secret would not be masked.
        let said = match said.char_indices().nth_back(QUOTED_CHARS_MAX) {
            Some((at, _)) => said[at..]
                .split_once('\n')
                .map_or("(its last line is too long to quote)", |(_, rest)| rest),
            None => said,
        };

        if self.retcode < 0 {
            let message =
                format!("{} was killed by signal {}. {said}", self.program, -self.retcode);
            return Err(FunctionError::Failed(message.trim_end().into()));
        }

        let remedy = if self.retcode == 127 { ": install it" } else { "" };
        Err(FunctionError::Failed(format!(
            "{} failed with exit code {}: {said}{remedy}",
            self.program, self.retcode
        )))
    }

    /// As `cmd.run_all` returns it.
    pub fn to_value(&self) -> Value {
        json!({"pid": self.pid, "retcode": self.retcode, "stdout": self.stdout, "stderr": self.stderr})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_quotes_whole_lines_or_none() {
        let quoted = |stderr: String| {
            let ran = Ran {
                program: "tool".into(),
                pid: 1,
                retcode: 1,
                timed_out: false,
                stdout: String::new(),
                stderr,
            };
            ran.checked().expect_err("it failed").to_string()
        };

        let long = "x".repeat(QUOTED_CHARS_MAX - 4);
        assert!(quoted(format!("a secret\n{long}")).ends_with(&format!("exit code 1: {long}")));
        assert!(quoted(format!("a secret{long}")).ends_with("too long to quote)"));
    }
}
