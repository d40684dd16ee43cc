//! Called as `salt`, `salt-key`, `salt-run`, `salt-cp` or `salt-call`, the program takes Salt's
//! flags and prints Salt's output.
//!
//! ```text
//!   argv[0] ─▶ of() ─▶ salt · salt_key · salt_run · salt_call      one module for each command: flags, questions, exit code
//!                              │ asks masters as every noun does         (cli::Session)
//!                              ▼
//!                           form: --out, as Salt's outputters write      pure: values in, text out
//! ```
//!
//! Nothing is configured here: the masters are those of `SALTERN_SERVER` and its companions, or the
//! socket of this machine. `ops/docs/reference/differences-from-salt.md` lists the intended
//! differences from Salt. The tests read that page: our output equals each transcript of stock Salt
//! byte for byte, unless the page gives a replacement. A flag of Salt that means nothing here is
//! refused with the reason out of [`UnsupportedFlag`], never ignored.
//!
//! **It refuses** to be more than the five: a Salt command has no words of its own.

pub mod form;
mod salt;
mod salt_call;
mod salt_cp;
mod salt_key;
mod salt_run;

use crate::cli::{CliError, EXIT_PIPE, EXIT_USAGE, Global, Session};
use crate::output::{ColorWhen, Format, Screen};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser};
use saltern_wire::io::Entropy;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

/// One of Salt's programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaltCommand {
    /// Runs functions on minions.
    Salt,
    /// Decides over keys.
    SaltKey,
    /// Runs what concerns the masters.
    SaltRun,
    /// Runs a function on this machine.
    SaltCall,
    /// Copies files to minions.
    SaltCp,
}

impl SaltCommand {
    /// All of them.
    pub const ALL: [Self; 5] =
        [Self::Salt, Self::SaltKey, Self::SaltRun, Self::SaltCall, Self::SaltCp];

    /// The name that it is called by.
    pub fn name(self) -> &'static str {
        match self {
            Self::Salt => "salt",
            Self::SaltKey => "salt-key",
            Self::SaltRun => "salt-run",
            Self::SaltCall => "salt-call",
            Self::SaltCp => "salt-cp",
        }
    }

    /// Salt's flags that mean nothing here.
    pub fn refused(self) -> &'static [UnsupportedFlag] {
        match self {
            Self::Salt => salt::REFUSED,
            Self::SaltKey => salt_key::REFUSED,
            Self::SaltRun => salt_run::REFUSED,
            Self::SaltCall => salt_call::REFUSED,
            Self::SaltCp => salt_cp::REFUSED,
        }
    }

    /// How its command line is read.
    pub fn command(self) -> clap::Command {
        match self {
            Self::Salt => salt::Arguments::command(),
            // There -l is the list.
            Self::SaltKey => salt_key::Arguments::command()
                .mut_arg("log_level", |argument| argument.short(clap::builder::Resettable::Reset)),
            Self::SaltRun => salt_run::Arguments::command(),
            Self::SaltCall => salt_call::Arguments::command(),
            Self::SaltCp => salt_cp::Arguments::command(),
        }
    }
}

/// A flag of Salt that means nothing here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnsupportedFlag {
    /// How it is written: the short form, the long one.
    pub flags: &'static [&'static str],
    /// Why not, and what to do instead.
    pub instead: &'static str,
}

/// Flags that all of Salt's programs take and none of ours.
pub const REFUSED_BY_ALL: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["-c", "--config-dir", "--saltfile"],
        instead: "there is no Salt configuration here: name masters in SALTERN_SERVER",
    },
    UnsupportedFlag {
        flags: &[
            "-a",
            "--auth",
            "--eauth",
            "--external-auth",
            "-T",
            "--make-token",
            "--username",
            "--password",
        ],
        instead: "a token proves who asks: SALTERN_TOKEN_FILE",
    },
    UnsupportedFlag { flags: &["-V", "--versions-report"], instead: "use --version" },
    UnsupportedFlag { flags: &["--hard-crash"], instead: "there is no traceback to show" },
    UnsupportedFlag { flags: &["--config-dump"], instead: "use saltern config get" },
];

/// Which Salt command a program called `argument` has: its file name decides.
pub fn of(argument: &str) -> Option<SaltCommand> {
    let name = Path::new(argument).file_name()?.to_str()?;
    SaltCommand::ALL.into_iter().find(|salt_command| salt_command.name() == name)
}

/// Options that Salt's programs have in common.
#[derive(Debug, Clone, clap::Args)]
pub struct Common {
    /// How the result is written
    #[arg(
        long = "out",
        visible_alias = "output",
        value_name = "OUTPUTTER",
        help_heading = "Output Options"
    )]
    pub out: Option<form::Outputter>,
    /// Indent by so many; negative: one line
    #[arg(
        long,
        visible_alias = "output-indent",
        value_name = "N",
        allow_negative_numbers = true,
        help_heading = "Output Options"
    )]
    pub out_indent: Option<i32>,
    /// Write the result to this file
    #[arg(
        long,
        visible_alias = "output-file",
        value_name = "FILE",
        help_heading = "Output Options"
    )]
    pub out_file: Option<std::path::PathBuf>,
    /// Append to that file
    #[arg(
        long,
        visible_alias = "output-file-append",
        requires = "out_file",
        help_heading = "Output Options"
    )]
    pub out_file_append: bool,
    /// How the returns of state runs are shown.
    #[command(flatten)]
    pub states: crate::output::highstate::Highstate,
    /// No colours
    #[arg(long, visible_alias = "no-colour", help_heading = "Output Options")]
    pub no_color: bool,
    /// Colours also where there is no terminal
    #[arg(
        long,
        visible_alias = "force-colour",
        conflicts_with = "no_color",
        help_heading = "Output Options"
    )]
    pub force_color: bool,
    /// With info, salt-call names each state as it begins; the other programs log nothing
    #[arg(short, long, value_name = "LEVEL", help_heading = "Logging Options")]
    pub log_level: Option<String>,
    /// Taken for the sake of scripts: this program logs nothing
    #[arg(long, value_name = "FILE", help_heading = "Logging Options")]
    pub log_file: Option<String>,
    /// Taken for the sake of scripts: this program logs nothing
    #[arg(long, value_name = "LEVEL", help_heading = "Logging Options")]
    pub log_file_level: Option<String>,
}

impl Common {
    /// Whether standard output is to be one JSON document and nothing else.
    fn is_json(&self) -> bool {
        self.out == Some(form::Outputter::Json)
    }

    /// Prints words for people: among the data as Salt does, unless that is JSON.
    fn say(&self, words: &str, session: &mut Session) -> std::io::Result<()> {
        if self.is_json() {
            session.screen.note(words)
        } else {
            session.screen.data(&format!("{words}\n"))
        }
    }

    /// Prints the JSON document, if one is wanted, of a command that otherwise prints words only.
    fn document(&self, value: &saltern_wire::Value, session: &mut Session) -> std::io::Result<()> {
        if self.is_json() { session.screen.data(&self.form().value(value)) } else { Ok(()) }
    }

    /// How values are written.
    pub fn form(&self) -> form::Form {
        let other = self.out.filter(|out| *out != form::Outputter::Highstate);
        form::Form {
            outputter: other.unwrap_or_default(),
            indent: self.out_indent,
            states: other.is_none().then_some(self.states),
        }
    }

    /// The terminal, or the file that stands for stdout.
    fn screen(&self) -> Result<Screen, CliError> {
        let when = match (self.no_color, self.force_color) {
            (true, _) => ColorWhen::Never,
            (_, true) => ColorWhen::Always,
            (false, false) => ColorWhen::Auto,
        };
        let Some(path) = &self.out_file else { return Ok(Screen::standard(Format::Nested, when)) };
        let mut options = std::fs::OpenOptions::new();
        options
            .create(true)
            .write(true)
            .append(self.out_file_append)
            .truncate(!self.out_file_append);
        let input = |error: std::io::Error| CliError::Input {
            path: path.clone(),
            cause: error.to_string(),
        };

        let file = options.open(path).map_err(input)?;
        Ok(Screen::new(
            Box::new(file),
            Box::new(std::io::stderr()),
            Format::Nested,
            self.force_color,
            false,
        ))
    }
}

/// The options of masters as the environment gives them.
#[derive(Debug, Parser)]
#[command(name = "saltern")]
struct Surroundings {
    #[command(flatten)]
    global: Global,
}

/// A session with the masters that the environment names.
fn session(common: &Common, entropy: Arc<dyn Entropy>) -> Result<Session, CliError> {
    let read = Surroundings::try_parse_from(["saltern"]);
    let Surroundings { global } =
        read.map_err(|error| CliError::Usage(error.to_string().trim_end().to_owned()))?;
    Ok(Session::new(global.client(entropy)?, common.screen()?))
}

/// Carries out a command line and gives the process's exit code.
pub async fn main(
    salt_command: SaltCommand,
    arguments: Vec<OsString>,
    entropy: Arc<dyn Entropy>,
) -> u8 {
    let matches = match salt_command.command().try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => return complain(salt_command, &error),
    };

    let end = match salt_command {
        SaltCommand::Salt => run(&matches, entropy, salt::run).await,
        SaltCommand::SaltKey => run(&matches, entropy, salt_key::run).await,
        SaltCommand::SaltRun => run(&matches, entropy, salt_run::run).await,
        SaltCommand::SaltCp => run(&matches, entropy, salt_cp::run).await,
        SaltCommand::SaltCall => salt_call::run(&matches).await,
    };

    end.unwrap_or_else(|error| {
        let code = error.exit_code();
        if code != EXIT_PIPE {
            // If stderr is gone as well, the exit code is all there is to say it with.
            let _ = Screen::standard(Format::Nested, ColorWhen::Auto).error(&error.to_string());
        }
        code
    })
}

/// Reads the arguments and carries them out in a session of their own.
async fn run<A: FromArgMatches + AsRef<Common>>(
    matches: &clap::ArgMatches,
    entropy: Arc<dyn Entropy>,
    verb: impl AsyncFnOnce(A, &mut Session) -> Result<u8, CliError>,
) -> Result<u8, CliError> {
    let arguments =
        A::from_arg_matches(matches).map_err(|error| CliError::Usage(error.to_string()))?;
    let mut session = session(arguments.as_ref(), entropy)?;
    verb(arguments, &mut session).await
}

/// Prints what is wrong with a command line; a flag of Salt's is named with what to do instead.
fn complain(salt_command: SaltCommand, error: &clap::Error) -> u8 {
    if error.kind() == ErrorKind::UnknownArgument
        && let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg)
        && let Some(refused) = refused(salt_command, flag)
    {
        eprintln!("ERROR: {} does not take {flag} here: {}", salt_command.name(), refused.instead);
        return EXIT_USAGE;
    }

    // Nothing is left to tell if the terminal is gone.
    let _ = error.print();
    if error.use_stderr() { EXIT_USAGE } else { 0 }
}

/// The reason why a flag of Salt's is refused.
pub fn refused(salt_command: SaltCommand, flag: &str) -> Option<&'static UnsupportedFlag> {
    let flag = flag.split('=').next().unwrap_or(flag);
    salt_command
        .refused()
        .iter()
        .chain(REFUSED_BY_ALL)
        .find(|refused| refused.flags.contains(&flag))
}

#[cfg(test)]
mod tests;
