//! The command line: global options, the nouns, and how every command ends.
//!
//! ```text
//!   saltern [global options] NOUN VERB …
//!     key · run · job · files · mine · minion · cluster · snapshot · drill · config · event · token · audit · top · doctor · debug · demo
//!     completion · man · plan · apply · drift · deploy · enrolment
//! ```
//!
//! A noun's file holds its arguments and its verbs; each verb asks through [`Session::client`] and
//! shows through [`Session::screen`]. What is parsed, decided or laid out is in functions without
//! I/O beside it.
//!
//! **Invariant.** The exit code comes from [`CliError::exit_code`] or from the verb, never from
//! clap (whose 2 would mean "nothing matched").

mod audit;
pub(crate) mod batch;
mod cluster;
mod config;
mod debug;
mod doctor;
mod drill;
mod duration;
mod enrolment;
mod event;
pub(crate) mod files;
pub(crate) mod follow;
mod global;
mod history;
pub(crate) mod job;
mod key;
pub(crate) mod lookup;
mod manual;
pub(crate) mod migration;
mod mine;
mod minion;
mod pillar;
mod plan;
pub mod progress;
mod run;
mod schema;
mod secret;
mod session;
mod snapshot;
pub(crate) mod tally;
pub(crate) mod target;
mod token;
mod top;
mod watching;

pub use global::Global;
pub use session::Session;

use crate::output::Screen;
use clap::{CommandFactory, Parser, Subcommand};
use saltern_client::ClientError;
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::io::Entropy;
use std::io;
use std::sync::Arc;

/// The command line was wrong.
pub const EXIT_USAGE: u8 = 64;
/// Nothing matched.
pub const EXIT_NO_MATCH: u8 = 2;
/// Some targeted minions did not return.
pub const EXIT_MISSING: u8 = 3;
/// A file is not what it should be.
pub const EXIT_DATA: u8 = 65;
/// A file cannot be read.
pub const EXIT_INPUT: u8 = 66;
/// No master is reachable.
pub const EXIT_UNREACHABLE: u8 = 69;
/// The caller may not.
pub const EXIT_DENIED: u8 = 77;
/// The answer could not be written.
pub const EXIT_OUTPUT: u8 = 74;
/// A fault that is not the caller's.
pub const EXIT_INTERNAL: u8 = 70;
/// Stdout was closed by its reader; what a shell shows for SIGPIPE.
pub const EXIT_PIPE: u8 = 141;

const EXIT_CODES: &str =
    "\
Exit codes:
  0   done
  1   a minion failed, or the thing asked for does not exist
  2   nothing matched
  3   some targeted minions did not return
  64  the command line is wrong
  65  an archive is not whole
  66  a file cannot be read
  69  no master is reachable
  75  no quorum, or the outcome is unknown: try again
  77  denied

Examples:
  saltern key accept 'web-*'
  saltern run '*' test.ping
  saltern run -G os:Debian cmd.run 'uptime' -o json
  saltern --server https://m1.example.org --ca-fingerprint 4f… --token-file ~/.saltern cluster status";

/// Run commands on many machines through any of several masters.
#[derive(Debug, Parser)]
#[command(name = "saltern", version, about, propagate_version = true, after_help = EXIT_CODES, max_term_width = 110)]
pub struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Asks(Asking),
    /// Back everything up that the cluster knows, and look at backups
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Look at the cluster and at this machine, and say what to change
    Doctor(doctor::DoctorArguments),
    /// Tell what would become of a Salt tree, without running it
    Assess(migration::AssessArguments),
    /// Test a state tree on this machine
    #[command(subcommand)]
    State(migration::StateCommand),
    /// Collect diagnostics for a bug report
    #[command(subcommand)]
    Debug(debug::DebugCommand),
    /// Inject faults, and measure how the cluster copes
    #[command(subcommand)]
    Drill(drill::DrillCommand),
    /// Start a whole cluster on this machine and show what it survives
    Demo(crate::demo::DemoArguments),
    /// Print a completion script for a shell
    #[command(after_help = "Example:\n  saltern completion bash > /etc/bash_completion.d/saltern")]
    Completion {
        /// Which shell
        shell: clap_complete::Shell,
    },
    /// Write JSON Schemas of what -o json and -o ndjson print
    #[command(after_help = "Example:\n  saltern schemas ./schema")]
    Schemas {
        /// Where to; made if it is not there
        #[arg(value_name = "DIR")]
        dir: std::path::PathBuf,
    },
    /// Write manual pages of this program, and of Salt's names for it
    #[command(after_help = "Example:\n  saltern man /usr/local/share/man/man1")]
    Man {
        /// Where to; made if it is not there
        #[arg(value_name = "DIR")]
        dir: std::path::PathBuf,
    },
}

/// Commands that ask a master.
#[derive(Debug, Subcommand)]
enum Asking {
    /// Decide which minions may work
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Let new minions in without an operator
    #[command(subcommand)]
    Enrolment(enrolment::EnrolmentCommand),
    /// Run a function on minions and print what they return
    Run(run::RunArguments),
    #[command(flatten)]
    Plan(plan::PlanCommand),
    /// Look at jobs
    #[command(subcommand)]
    Job(job::JobCommand),
    /// Push states and pillar, and look at their revisions
    #[command(subcommand)]
    Files(files::FilesCommand),
    /// Read what minions publish for each other
    #[command(subcommand)]
    Mine(mine::MineCommand),
    /// Look at minions
    #[command(subcommand)]
    Minion(minion::MinionCommand),
    /// Look after the masters
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Read and change replicated settings
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Watch masters and the slowest jobs on one screen
    Top(top::TopArguments),
    /// Follow what happens
    #[command(subcommand)]
    Event(event::EventCommand),
    /// Decide who may ask the masters for what
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Show a minion's pillar, and where its values come from
    #[command(subcommand)]
    Pillar(pillar::PillarCommand),
    /// Keep secrets for templates, and say which minions are given them
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    /// Show who did what
    Audit(audit::AuditArguments),
}

/// Why a command did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The command line asks for something that cannot be.
    #[error("{0}")]
    Usage(String),
    /// No answer, or a refusal.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The terminal or pipe is gone or full.
    #[error("cannot write: {0}")]
    Output(#[from] io::Error),
    /// A file cannot be read.
    #[error("{}: {cause}", path.display())]
    Input {
        /// Which file.
        path: std::path::PathBuf,
        /// Why not.
        cause: String,
    },
    /// A file is no archive that can be trusted.
    #[error("{}: {error}", path.display())]
    Archive {
        /// Which file.
        path: std::path::PathBuf,
        /// What is wrong with it, and where.
        error: saltern_wire::archive::ArchiveError,
    },
    /// Ctrl-C or SIGTERM, in the middle of something: the code to end with.
    #[error("interrupted: nothing was kept")]
    Interrupted(u8),
    /// The operator did not confirm.
    #[error("nothing was changed")]
    Declined,
    /// The demo failed.
    #[error("{0:#}")]
    Demo(anyhow::Error),
}

impl CliError {
    /// How the process ends.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => EXIT_USAGE,
            Self::Client(ClientError::Unreachable { .. }) => EXIT_UNREACHABLE,
            Self::Client(ClientError::Forbidden { .. }) => EXIT_DENIED,
            Self::Client(ClientError::Malformed { .. }) => EXIT_INTERNAL,
            Self::Client(ClientError::Refused { failure }) => failure.code.exit_code(),
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => EXIT_PIPE,
            Self::Output(_) => EXIT_OUTPUT,
            Self::Input { .. } => EXIT_INPUT,
            Self::Archive { .. } => EXIT_DATA,
            Self::Interrupted(code) => *code,
            Self::Declined | Self::Demo(_) => 1,
        }
    }

    /// The kind of refusal, if a master refused.
    pub(crate) fn refusal(&self) -> Option<ApiErrorCode> {
        match self {
            Self::Client(ClientError::Refused { failure: ApiError { code, .. } }) => Some(*code),
            Self::Usage(_)
            | Self::Client(_)
            | Self::Output(_)
            | Self::Input { .. }
            | Self::Archive { .. }
            | Self::Interrupted(_)
            | Self::Declined
            | Self::Demo(_) => None,
        }
    }
}

/// Carries out a command line and gives the process's exit code. `aliases` gives the command lines
/// that this program has under other names, for the manual.
pub async fn main(cli: Cli, aliases: fn() -> Vec<clap::Command>, entropy: Arc<dyn Entropy>) -> u8 {
    let mut screen = Screen::standard(cli.global.output, cli.global.color);
    let advice = cli.global.advice_when_denied();

    let end = if cli.global.request_id.is_some() && !cli.command.takes_request_id() {
        let message = "--request-id repeats a write whose outcome was unknown, \
                       and this command sends no such write: leave it out";
        Err(CliError::Usage(message.into()))
    } else if let Command::Asks(command) = cli.command {
        match cli.global.client(entropy) {
            Ok(client) => {
                let mut session = Session::new(client, screen);
                if cli.global.as_of {
                    session.show_as_of();
                }

                let end = match cli.global.watch {
                    None => command.run(&mut session).await,
                    Some(every) => watching::run(command, every, asked_again, &mut session).await,
                };
                screen = session.into_screen();
                end
            }
            Err(error) => Err(error),
        }
    } else if cli.global.as_of {
        Err(CliError::Usage(
            "--as-of is for commands that show one answer of a master: leave it out".into(),
        ))
    } else if let (Command::Man { dir }, None) = (&cli.command, cli.global.watch) {
        list_written(
            manual::write(&[vec![Cli::command()], aliases()].concat(), dir),
            dir,
            &mut screen,
        )
    } else {
        match cli.global.watch {
            None => cli.command.run(&cli.global, &entropy, &mut screen).await,
            Some(every) => {
                watching::look(cli.command, every, &cli.global, &entropy, &mut screen).await
            }
        }
    };

    end.unwrap_or_else(|error| {
        let code = error.exit_code();
        if code != EXIT_PIPE {
            // If stderr is gone as well, the exit code is all there is to say it with.
            let _ = screen.error(&error.to_string());
            if error.refusal() == Some(ApiErrorCode::Denied) {
                let _ = screen.note(advice);
            }
        }
        code
    })
}

impl Command {
    /// Returns whether the command sends a write under a request id.
    fn takes_request_id(&self) -> bool {
        let Self::Asks(command) = self else { return false };

        // Uploads carry no id: repeating one is harmless.
        let is_upload = matches!(
            command,
            Asking::Files(files::FilesCommand::Push(_) | files::FilesCommand::Update)
        );

        let is_read = watching::is_read(command)
            || matches!(
                command,
                Asking::Top(_)
                    | Asking::Event(_)
                    | Asking::Pillar(_)
                    | Asking::Secret(secret::SecretCommand::List)
            );
        !is_upload && !is_read
    }

    /// Carries out what needs no session, or one of its own.
    async fn run(
        self,
        global: &Global,
        entropy: &Arc<dyn Entropy>,
        screen: &mut Screen,
    ) -> Result<u8, CliError> {
        let entropy = Arc::clone(entropy);
        match self {
            Self::Completion { shell } => completion(shell, screen),
            Self::Schemas { dir } => list_written(schema::write(&dir), &dir, screen),
            Self::Demo(arguments) => {
                crate::demo::run(arguments, global.output).await.map_err(CliError::Demo)
            }
            Self::Doctor(arguments) => doctor::run(arguments, global, entropy, screen).await,
            Self::Assess(arguments) => migration::assess(arguments, screen).await,
            Self::State(command) => migration::state(command, screen).await,
            Self::Debug(command) => debug::run(command, global, entropy, screen).await,
            Self::Snapshot(command) => snapshot::run(command, global, entropy, screen).await,
            Self::Drill(command) => drill::run(command, global, entropy, screen).await,
            // `main` carries these out.
            Self::Asks(_) | Self::Man { .. } => Ok(0),
        }
    }
}

impl Asking {
    async fn run(self, session: &mut Session) -> Result<u8, CliError> {
        match self {
            Self::Key(command) => key::run(command, session).await,
            Self::Run(arguments) => run::run(arguments, session).await,
            Self::Plan(command) => plan::run(command, session).await,
            Self::Enrolment(command) => enrolment::run(command, session).await,
            Self::Job(command) => job::run(command, session).await,
            Self::Files(command) => files::run(command, session).await,
            Self::Mine(command) => mine::run(command, session).await,
            Self::Minion(command) => minion::run(command, session).await,
            Self::Cluster(command) => cluster::run(command, session).await,
            Self::Config(command) => config::run(command, session).await,
            Self::Top(arguments) => top::run(arguments, session).await,
            Self::Event(command) => event::run(command, session).await,
            Self::Token(command) => token::run(command, session).await,
            Self::Pillar(command) => pillar::run(command, session).await,
            Self::Secret(command) => secret::run(command, session).await,
            Self::Audit(arguments) => audit::run(arguments, session).await,
        }
    }
}

/// The command line once more, for what is repeated.
fn again() -> Option<Command> {
    Cli::try_parse().ok().map(|cli| cli.command)
}

fn asked_again() -> Option<Asking> {
    let Command::Asks(command) = again()? else { return None };
    Some(command)
}

fn list_written(
    files: io::Result<Vec<std::path::PathBuf>>,
    dir: &std::path::Path,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let named = |error: io::Error| {
        CliError::Output(io::Error::new(error.kind(), format!("{}: {error}", dir.display())))
    };
    for path in files.map_err(named)? {
        screen.data(&format!("{}\n", path.display()))?;
    }
    Ok(0)
}

fn completion(shell: clap_complete::Shell, screen: &mut Screen) -> Result<u8, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "saltern", &mut script);
    screen.data(&String::from_utf8_lossy(&script))?;
    Ok(0)
}

#[cfg(test)]
mod tests;
