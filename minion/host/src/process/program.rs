//! The description of a program to run, and the output of a program that has finished.

use super::live::LiveTarget;
use super::paths::{Access, PathUse};
use crate::FunctionError;
use crate::python::Encoding;
use saltern_wire::Value;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The default limit on the retained output of a program, in bytes. It is large enough for the file
/// list of a large archive.
const DEFAULT_OUTPUT_BYTES_MAX: usize = 256 << 20;

/// The maximum number of characters of a failed program's output to quote in the error. The end is
/// quoted, because it is the most informative part.
const QUOTED_CHARS_MAX: usize = 4000;

/// A function that receives a program's standard output so far, and returns the text for its
/// standard input, or `None` to wait for more output. The input is closed after that text.
pub type Answer = fn(&str) -> Option<String>;

/// A program to run, with its arguments. No shell interprets the arguments.
///
/// By default, the program runs in the user's home directory, with the environment of a login and
/// the `C` locale.
#[derive(Debug, Clone, Default)]
pub struct Program {
    /// The command line: the program's name or path, followed by its arguments.
    pub words: Vec<String>,
    /// The user to run as. `None` means the minion's user.
    pub runas: Option<String>,
    /// The group to run as. `None` means the user's primary group.
    pub group: Option<String>,
    /// The working directory. A relative path starts at the user's home directory.
    pub cwd: Option<String>,
    /// The umask in octal. The default is 022.
    pub umask: Option<String>,
    /// Environment variables that override those of the login.
    pub env: Vec<(String, String)>,
    /// The changes that earlier states of the run have made to the login's environment. `None`
    /// removes a variable. The locale and `env` take precedence.
    pub run_env: Vec<(String, Option<String>)>,
    /// Whether to leave the locale variables alone, instead of setting them to `C`.
    pub keeps_locale: bool,
    /// Whether to omit the login's environment variables.
    pub clean_env: bool,
    /// The text to write to the program's standard input.
    pub stdin: Option<String>,
    /// The function that answers the program's question. It takes the place of `stdin`.
    pub answer: Option<Answer>,
    /// The time after which the program is killed.
    pub timeout: Option<Duration>,
    /// Whether standard error is merged into standard output.
    pub merges_output: bool,
    /// Whether the output keeps its trailing line breaks.
    pub keeps_line_breaks: bool,
    /// The encoding of the output. `None` means UTF-8.
    pub output_encoding: Option<Encoding>,
    /// The maximum number of bytes retained from each output stream.
    pub output_bytes_max: usize,
    /// The live output to which the program's output is copied, if any.
    pub live: Option<LiveTarget>,
    /// The paths that the program uses. Before it starts, they are checked for links by which
    /// another user could redirect them.
    pub paths: Vec<PathUse>,
}

impl Program {
    /// Creates a program with the given name or path, and no arguments.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            words: vec![name.into()],
            output_bytes_max: DEFAULT_OUTPUT_BYTES_MAX,
            ..Self::default()
        }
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

    /// Adds an argument that consists of `prefix` followed by `path`, and declares that the program
    /// uses this real path.
    ///
    /// A relative path starts at the working directory. The program will not start if another
    /// user's link in the path leads to a file that this user does not own.
    pub fn path_arg(mut self, prefix: &str, path: impl AsRef<Path>, access: Access) -> Self {
        let path = path.as_ref();
        self.paths.push(PathUse { path: path.into(), access, word_index: Some(self.words.len()) });
        self.arg(format!("{prefix}{}", path.display()))
    }

    /// Declares paths that the program uses but does not receive through [`Program::path_arg`].
    /// Before the program starts, they are checked for links by which another user could redirect
    /// them. Unlike path arguments, they cannot be protected against a change after that check.
    pub fn uses(mut self, paths: impl IntoIterator<Item: Into<PathBuf>>, access: Access) -> Self {
        self.paths.extend(paths.into_iter().map(|path| PathUse {
            path: path.into(),
            access,
            word_index: None,
        }));
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    /// Sets the text to write to the program's standard input.
    pub fn stdin(self, text: impl Into<String>) -> Self {
        Self { stdin: Some(text.into()), ..self }
    }

    /// Sets the function that answers the program's question.
    pub fn answer(self, answer: Answer) -> Self {
        Self { answer: Some(answer), ..self }
    }

    /// Sets the user to run as. `None` means the minion's user.
    pub fn runas(self, runas: Option<String>) -> Self {
        Self { runas, ..self }
    }

    /// Sets the working directory. `None` means the user's home directory.
    pub fn cwd(self, cwd: Option<String>) -> Self {
        Self { cwd, ..self }
    }

    /// Sets the time after which the program is killed. `None` means no limit.
    pub fn timeout(self, timeout: Option<Duration>) -> Self {
        Self { timeout, ..self }
    }

    pub(super) fn name(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    /// Returns the error for a program that could not be spawned.
    pub(super) fn failed_to_start(&self, error: &std::io::Error) -> FunctionError {
        // Quote the command line completely or not at all, because part of a secret would not be
        // masked.
        let line = self.words.join(" ");
        let shown = [line.as_str(), self.name()]
            .into_iter()
            .find(|text| text.len() <= 200)
            .unwrap_or("the command");
        FunctionError::Failed(format!("Unable to run {shown}: {error}"))
    }
}

/// The exit status and output of a program that has finished.
#[derive(Debug, Clone, Default)]
pub struct ProgramOutput {
    /// The program's name. The arguments are omitted, because they may contain secrets.
    pub program: String,
    /// The program's process ID.
    pub pid: u32,
    /// The exit code. It is the negated signal number if a signal killed the program, 1 after a
    /// timeout, and 127 if the program does not exist.
    pub retcode: i32,
    /// Whether the program was killed for exceeding its timeout.
    pub timed_out: bool,
    /// The standard output, without trailing line breaks.
    pub stdout: String,
    /// The standard error, without trailing line breaks.
    pub stderr: String,
}

impl ProgramOutput {
    /// Returns the standard output if the program succeeded.
    ///
    /// Fails if the exit code is not 0. The error quotes the end of the standard error, or of the
    /// standard output if there is no error output.
    pub fn checked(self) -> Result<String, FunctionError> {
        if self.retcode == 0 {
            return Ok(self.stdout);
        }

        let output = if self.stderr.is_empty() { &self.stdout } else { &self.stderr };

        // Quote only complete lines, because part of a secret would not be masked.
        let output = match output.char_indices().nth_back(QUOTED_CHARS_MAX) {
            Some((at, _)) => output[at..]
                .split_once('\n')
                .map_or("(the last line of output is too long to show)", |(_, rest)| rest),
            None => output,
        };

        if self.retcode < 0 {
            let message =
                format!("{} was killed by signal {}. {output}", self.program, -self.retcode);
            return Err(FunctionError::Failed(message.trim_end().into()));
        }

        // A shell exits with 127 if the program does not exist.
        let remedy = if self.retcode == 127 { "; check that the program is installed" } else { "" };
        Err(FunctionError::Failed(format!(
            "{} failed with exit code {}: {output}{remedy}",
            self.program, self.retcode
        )))
    }

    /// Returns the output in the format of Salt's `cmd.run_all`.
    pub fn to_value(&self) -> Value {
        json!({
            "pid": self.pid,
            "retcode": self.retcode,
            "stdout": self.stdout,
            "stderr": self.stderr,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_quotes_whole_lines_or_none() {
        let error_message = |stderr: String| {
            let output = ProgramOutput {
                program: "tool".into(),
                pid: 1,
                retcode: 1,
                timed_out: false,
                stdout: String::new(),
                stderr,
            };
            output.checked().expect_err("it failed").to_string()
        };

        let long = "x".repeat(QUOTED_CHARS_MAX - 4);
        assert!(
            error_message(format!("a secret\n{long}")).ends_with(&format!("exit code 1: {long}"))
        );
        assert!(error_message(format!("a secret{long}")).ends_with("too long to show)"));
    }
}
