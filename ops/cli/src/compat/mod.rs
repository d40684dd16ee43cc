//! Compatibility with Salt's command lines. When this program is invoked as `salt`, `salt-key`,
//! `salt-run`, `salt-cp`, `salt-ssh`, `salt-cloud` or `salt-call`, it accepts Salt's flags and
//! prints Salt's output.
//!
//! The file name in `argv[0]` selects the command. Each command has a module for its flags, prompts
//! and exit codes, and talks to the masters through the same [`Session`] as `saltern` does. The
//! module [`form`] formats values as Salt's outputters do, without any I/O.
//!
//! These commands use the master that `--config-dir` configures, or the masters in `SALTERN_SERVER`
//! and the related variables, or else the socket of this machine's master. A Salt flag that Saltern
//! does not support is never ignored. It is rejected with the explanation in its
//! [`UnsupportedFlag`].
//!
//! `ops/docs/reference/differences-from-salt.md` lists the intended differences from Salt. The
//! tests read that page: the output must equal each transcript of stock Salt byte for byte, unless
//! the page gives a replacement.
//!
//! `saltern-minion` implements `salt-call`. Under that name, this program only starts it.
//! `salt-ssh` uses no master, and reads Salt's own configuration.
//!
//! This module emulates only these seven programs, and adds no commands of its own to them.

mod auth;
mod config_dir;
mod key_pair;
mod salt;
mod salt_cloud;
mod salt_cp;
mod salt_functions;
mod salt_key;
mod salt_run;
mod salt_ssh;

pub use saltern_api_types::ApiErrorCode;
use saltern_salt_cli::form;
pub use saltern_salt_cli::options::{CommonOptions, REFUSED_BY_ALL, UnsupportedFlag};

use crate::cli::migration::minion_program;
use crate::cli::{CliError, EXIT_PIPE, EXIT_USAGE, GlobalOptions, Session};
use crate::output::{ColorWhen, Format, Screen};
use auth::Authentication;
use clap::{CommandFactory, FromArgMatches, Parser};
use saltern_api_types::endpoints::ListSettings;
use saltern_salt_cli::{options, salt_call, versions};
use saltern_system::clock::SystemClock;
use saltern_system::stdio;
use saltern_wire::io::Entropy;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::sync::Arc;

/// Salt's exit code for an incomplete command line, such as one without a target.
const EXIT_INCOMPLETE: u8 = 42;

/// The exit code of Salt's `salt-ssh` if any host has not succeeded.
const EXIT_HOST_FAILED: u8 = 20;

/// One of Salt's programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaltCommand {
    /// `salt`, which runs functions on minions.
    Salt,
    /// `salt-key`, which lists, accepts, rejects and deletes minion keys.
    SaltKey,
    /// `salt-run`, which runs runners: functions that concern the masters.
    SaltRun,
    /// `salt-call`, which runs a function on this machine.
    SaltCall,
    /// `salt-cp`, which copies files to minions.
    SaltCp,
    /// `salt-ssh`, which runs functions on hosts that have no agent.
    SaltSsh,
    /// `salt-cloud`, which creates and destroys machines.
    SaltCloud,
}

impl SaltCommand {
    /// All Salt programs that Saltern emulates.
    pub const ALL: [Self; 7] = [
        Self::Salt,
        Self::SaltKey,
        Self::SaltRun,
        Self::SaltCall,
        Self::SaltCp,
        Self::SaltSsh,
        Self::SaltCloud,
    ];

    /// Returns the program's file name, such as `salt-key`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Salt => "salt",
            Self::SaltKey => "salt-key",
            Self::SaltRun => "salt-run",
            Self::SaltCall => "salt-call",
            Self::SaltCp => "salt-cp",
            Self::SaltCloud => "salt-cloud",
            Self::SaltSsh => "salt-ssh",
        }
    }

    /// Returns the unsupported flags that are specific to this Salt program. Those common to all
    /// programs are in [`REFUSED_BY_ALL`].
    pub fn unsupported_flags(self) -> &'static [UnsupportedFlag] {
        match self {
            Self::Salt => salt::REFUSED,
            Self::SaltKey => salt_key::REFUSED,
            Self::SaltRun => salt_run::REFUSED,
            Self::SaltCall => salt_call::REFUSED,
            Self::SaltCp => salt_cp::REFUSED,
            Self::SaltCloud => salt_cloud::REFUSED,
            Self::SaltSsh => salt_ssh::REFUSED,
        }
    }

    /// Returns the clap definition of the program's command line.
    pub fn command(self) -> clap::Command {
        let command = match self {
            Self::Salt => salt::Arguments::command(),
            // In `salt-key`, `-l` means `--list` and `-a` means `--accept`.
            Self::SaltKey => salt_key::Arguments::command()
                .mut_arg("auth", |argument| argument.short(clap::builder::Resettable::Reset))
                .mut_arg("log_level", |argument| argument.short(clap::builder::Resettable::Reset)),
            Self::SaltRun => salt_run::Arguments::command(),
            // This definition is shared with the minion, and already has the version flags.
            Self::SaltCall => return salt_call::Arguments::command(),
            Self::SaltCp => salt_cp::Arguments::command(),
            Self::SaltCloud => salt_cloud::Arguments::command(),
            Self::SaltSsh => salt_ssh::Arguments::command().mut_arg("config_dir", |argument| {
                argument.help("The directory of Salt's `master` and `roster` [default: /etc/salt]")
            }),
        };
        // As in Salt, a repeated option takes its last value.
        let command = command.args_override_self(true);
        command.disable_version_flag(true).args(versions::flags())
    }
}

/// Returns the Salt program that the file name in `program_path` (usually `argv[0]`) denotes, or
/// `None` for any other name.
pub fn salt_command_from_path(program_path: &str) -> Option<SaltCommand> {
    let name = Path::new(program_path).file_name()?.to_str()?;
    SaltCommand::ALL.into_iter().find(|salt_command| salt_command.name() == name)
}

/// The output of a Salt command, as its [`CommonOptions`] select it.
trait SaltOutput {
    /// Prints a message for the operator. It goes to standard output as in Salt, or to standard
    /// error if the output format is JSON. A closed pipe is not an error, because the command may
    /// still have changes to make.
    fn print_message(&self, message: &str, session: &mut Session) -> std::io::Result<()>;

    /// Prints `value` if the output format is JSON, and otherwise nothing. Commands that normally
    /// print only messages use this to produce a JSON document.
    fn print_if_json(
        &self,
        value: &saltern_wire::Value,
        session: &mut Session,
    ) -> std::io::Result<()>;
}

impl SaltOutput for CommonOptions {
    fn print_message(&self, message: &str, session: &mut Session) -> std::io::Result<()> {
        if self.is_json() {
            session.screen.note(message)
        } else {
            stdio::ignore_closed_pipe(session.screen.write_data(&format!("{message}\n")))
        }
    }

    fn print_if_json(
        &self,
        value: &saltern_wire::Value,
        session: &mut Session,
    ) -> std::io::Result<()> {
        if self.is_json() { session.screen.write_data(&self.form().value(value)) } else { Ok(()) }
    }
}

/// Returns the screen for a command's output, which writes to `--out-file` if that is given and
/// otherwise to standard output. Fails with `Input` if the file cannot be opened.
fn screen(common: &CommonOptions) -> Result<Screen, CliError> {
    let file = common.open_out_file().map_err(|error| CliError::Input {
        path: common.out_file.clone().unwrap_or_default(),
        cause: error.to_string(),
    })?;
    if let Some(file) = file {
        let errors = Box::new(std::io::stderr());
        return Ok(Screen::new(Box::new(file), errors, Format::Text, common.has_colors(), false));
    }

    let when = match (common.force_color, common.no_color) {
        (true, _) => ColorWhen::Always,
        (false, true) => ColorWhen::Never,
        (false, false) => ColorWhen::Auto,
    };
    Ok(Screen::standard(Format::Text, when))
}

/// Replaces this process with the `salt-call` of `saltern-minion`. Returns only if that fails.
fn start_salt_call(arguments: &[OsString]) -> CliError {
    let path = minion_program();
    let error =
        std::process::Command::new(&path).arg0("salt-call").args(arguments.iter().skip(1)).exec();
    let cause = format!(
        "{error}; salt-call needs the program saltern-minion, so install the package \
         saltern-minion"
    );
    CliError::Input { path, cause }
}

/// Converts the exit `code` of `saltern` for a job to Salt's. Salt uses 1 both for a minion that
/// did not return and for one that failed.
fn salt_code(code: u8) -> u8 {
    if code == crate::cli::EXIT_MISSING { 1 } else { code }
}

/// Returns the error for `--doc` with more than one name.
fn too_many_doc_names() -> CliError {
    CliError::Usage(options::TOO_MANY_DOC_NAMES.into())
}

/// An empty `saltern` command line, which is parsed only to read the global options from their
/// environment variables.
#[derive(Debug, Parser)]
#[command(name = "saltern")]
struct EnvironmentGlobals {
    #[command(flatten)]
    global: GlobalOptions,
}

/// Returns the masters and the credentials that `SALTERN_SERVER` and the related environment
/// variables name. A `--config-dir` in `common` selects the master instead.
fn globals_from_environment(common: &CommonOptions) -> Result<GlobalOptions, CliError> {
    let mut words = Vec::new();
    if let Some(dir) = &common.config_dir {
        words.push(format!("--server={}", config_dir::master_address(dir)?));
    }
    parse_globals(words)
}

/// Returns the global options of `saltern` from the flags `words` and from the environment.
fn parse_globals(words: Vec<String>) -> Result<GlobalOptions, CliError> {
    let parsed =
        EnvironmentGlobals::try_parse_from(["saltern".to_owned()].into_iter().chain(words));
    let EnvironmentGlobals { global } =
        parsed.map_err(|error| CliError::Usage(error.to_string().trim_end().to_owned()))?;
    Ok(global)
}

/// Parses and runs the command line of a Salt program. Prints any error and returns the process's
/// exit code.
pub async fn main(
    salt_command: SaltCommand,
    arguments: Vec<OsString>,
    entropy: Arc<dyn Entropy>,
) -> u8 {
    let matches = match salt_command.command().try_get_matches_from(&arguments) {
        Ok(matches) => matches,
        // The minion answers `--version` and reports errors itself.
        Err(_) if salt_command == SaltCommand::SaltCall => clap::ArgMatches::default(),
        Err(error) if error.kind() == clap::error::ErrorKind::DisplayVersion => {
            let printed = stdio::print(versions::text(salt_command.name(), &arguments));
            return printed.map_or(crate::cli::EXIT_OUTPUT, |()| 0);
        }
        Err(error) => return report_usage_error(salt_command, &error),
    };

    let result = match salt_command {
        SaltCommand::Salt => {
            let run = async |mut parsed: salt::Arguments, session: &mut Session| {
                if parsed.needs_masters() {
                    parsed = parse_with_defaults(salt_command, &arguments, session).await?;
                }
                salt::run(parsed, session).await
            };
            run_in_session(&matches, entropy, salt::Arguments::authentication, run).await
        }
        SaltCommand::SaltKey => {
            let authentication = salt_key::Arguments::authentication;
            run_in_session(&matches, entropy, authentication, salt_key::run).await
        }
        SaltCommand::SaltRun => {
            let run = async |mut parsed: salt_run::Arguments, session: &mut Session| {
                if parsed.needs_masters() {
                    parsed = parse_with_defaults(salt_command, &arguments, session).await?;
                }
                salt_run::run(parsed, session).await
            };
            run_in_session(&matches, entropy, salt_run::Arguments::authentication, run).await
        }
        SaltCommand::SaltCp => run_in_session(&matches, entropy, no_sign_in, salt_cp::run).await,
        SaltCommand::SaltCloud => {
            run_in_session(&matches, entropy, no_sign_in, salt_cloud::run).await
        }
        SaltCommand::SaltSsh => salt_ssh::run(&matches, &arguments, entropy).await,
        SaltCommand::SaltCall => Err(start_salt_call(&arguments)),
    };

    result.unwrap_or_else(|error| {
        // Salt's commands exit with 2 only if a target matches nothing.
        let is_not_found = error.api_error_code() == Some(ApiErrorCode::NotFound);
        let code = if is_not_found { 1 } else { error.exit_code() };
        if code != EXIT_PIPE {
            // If stderr is closed as well, only the exit code can report the error.
            let _ = Screen::standard(Format::Text, ColorWhen::Auto).error(&error.to_string());
        }
        code
    })
}

/// Returns the authentication of a program that has no `--auth`.
fn no_sign_in<A>(_: &A) -> Authentication {
    Authentication::default()
}

/// Converts `matches` into the program's argument type, creates a session, and runs `program` with
/// both. Returns its exit code.
async fn run_in_session<A: FromArgMatches + AsRef<CommonOptions>>(
    matches: &clap::ArgMatches,
    entropy: Arc<dyn Entropy>,
    authentication_of: fn(&A) -> Authentication,
    program: impl AsyncFnOnce(A, &mut Session) -> Result<u8, CliError>,
) -> Result<u8, CliError> {
    let arguments =
        A::from_arg_matches(matches).map_err(|error| CliError::Usage(error.to_string()))?;
    let common: &CommonOptions = arguments.as_ref();
    let log_file = common.open_log_file().map_err(|error| CliError::Usage(error.to_string()))?;

    let authentication = authentication_of(&arguments);
    let opened = globals_from_environment(common).and_then(|global| Ok((global, screen(common)?)));
    let result = match opened {
        Ok((global, screen)) => {
            authentication.run(&global, entropy, screen, arguments, program).await
        }
        Err(error) => Err(error),
    };
    if let (Err(error), Some(log_file)) = (&result, log_file) {
        log_file.record_error(&SystemClock::new(), &error.to_string());
    }
    result
}

/// Parses the command line `words` with the cluster's `cli_defaults`, and adapts the screen of
/// `session` to the result.
///
/// Fails if the setting cannot be read, because a job must not start without `batch_safe_limit`.
async fn parse_with_defaults<A: FromArgMatches + AsRef<CommonOptions>>(
    salt_command: SaltCommand,
    words: &[OsString],
    session: &mut Session,
) -> Result<A, CliError> {
    let response = session.client.send(ListSettings).await?;
    let command = salt_command.command();
    let words = options::with_defaults(&command, words, &response.value.cli_defaults)
        .map_err(|error| CliError::Usage(format!("in the setting `cli_defaults`, {error}")))?;

    let arguments = command
        .try_get_matches_from(words)
        .and_then(|matches| A::from_arg_matches(&matches))
        .map_err(|error| CliError::Usage(error.to_string()))?;
    session.screen = screen(arguments.as_ref())?;
    Ok(arguments)
}

/// Prints a command-line error, or the help or version text, and returns the exit code. For an
/// unsupported Salt flag, prints the alternative to use.
fn report_usage_error(salt_command: SaltCommand, error: &clap::Error) -> u8 {
    let refused = salt_command.unsupported_flags();
    if let Some(message) = options::explain_unsupported(salt_command.name(), refused, error) {
        stdio::print_error(format_args!("ERROR: {message}"));
        return EXIT_USAGE;
    }

    // If the terminal is gone, there is nowhere to report a write error.
    let _ = error.print();
    if salt_command == SaltCommand::Salt
        && error.kind() == clap::error::ErrorKind::MissingRequiredArgument
    {
        return EXIT_INCOMPLETE;
    }
    if error.use_stderr() { EXIT_USAGE } else { 0 }
}

/// Returns the explanation for `flag` if it is an unsupported flag of this Salt program, and
/// otherwise `None`. A `=VALUE` suffix is ignored.
pub fn find_unsupported_flag(
    salt_command: SaltCommand,
    flag: &str,
) -> Option<&'static UnsupportedFlag> {
    options::find_unsupported(salt_command.unsupported_flags(), flag)
}

#[cfg(test)]
mod tests;
