//! The definition of the `saltern` command line, the dispatch to its subcommands, and its exit
//! codes.
//!
//! ADR 147 has the design as a whole, and the rules on which all commands agree.
//!
//! Each noun has a file with its arguments and verbs. A verb sends requests through
//! [`Session::client`] and prints through [`Session::screen`]. Parsing, decisions and formatting
//! are in separate functions without I/O.
//!
//! The exit code comes from the verb or from [`CliError::exit_code`]. It never comes from clap,
//! whose code 2 for usage errors would mean "nothing matched".

mod access;
mod apply;
mod audit;
mod automation;
mod backup;
pub(crate) mod batch;
mod cluster;
mod config;
mod dismiss;
mod doctor;
mod drill;
mod enrolment;
mod event;
pub(crate) mod event_feed;
mod event_history;
pub(crate) mod files;
pub(crate) mod follow;
mod freeze;
mod gateway;
mod generate;
mod global;
mod guard;
mod help;
mod hidden_files;
mod history;
mod ids;
mod import;
mod import_keys;
mod installation;
mod job;
mod key;
mod live;
pub(crate) mod login;
pub(crate) mod lookup;
pub(crate) mod machine;
pub mod manual;
mod migrate;
pub(crate) mod migration;
mod mine;
mod minion;
pub(crate) mod orchestration;
mod package;
mod patch;
mod pillar;
mod plan;
mod preview;
pub mod progress;
mod rollout;
pub(crate) mod run;
pub(crate) mod runner;
mod schema;
mod secret;
mod session;
pub(crate) mod ssh;
mod stats;
mod status;
pub(crate) mod submission;
pub(crate) mod tally;
pub(crate) mod target;
mod token;
mod top;
mod undo;
mod watch;
mod webhook;

pub use global::GlobalOptions;
pub use session::Session;

use crate::output::Screen;
use clap::{Parser, Subcommand};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_client::ClientError;
use saltern_ssh::roster::RosterError;
use saltern_system::exit_code::{self, ExitCodes};
use saltern_wire::duration;
use saltern_wire::io::Entropy;
use std::io;
use std::sync::Arc;

/// The exit code for an invalid command line.
pub const EXIT_USAGE: u8 = 64;
/// The exit code when a target matched nothing, or nothing has the given name.
pub const EXIT_NO_MATCH: u8 = 2;
/// The exit code when some minions did not return or were left out, or their output was dropped.
pub const EXIT_MISSING: u8 = 3;
/// The exit code for invalid or corrupted data, such as a damaged backup archive.
pub const EXIT_DATA: u8 = 65;
/// The exit code when an input file cannot be read.
pub const EXIT_INPUT: u8 = 66;
/// The exit code when no master is reachable.
pub const EXIT_UNREACHABLE: u8 = 69;
/// The exit code when the caller lacks permission.
pub const EXIT_DENIED: u8 = 77;
/// The exit code when a configuration cannot be imported.
pub const EXIT_CONFIG: u8 = 78;
/// The exit code when the output cannot be written.
pub const EXIT_OUTPUT: u8 = 74;
/// The exit code for an internal error that the caller did not cause.
pub const EXIT_INTERNAL: u8 = 70;
/// The exit code when the reader of stdout has closed it. It equals a shell's code for SIGPIPE.
pub const EXIT_PIPE: u8 = 141;

/// The exit codes of `saltern` and of the Salt-compatible commands, for the help and the reference.
pub const EXIT_CODES: ExitCodes = &[
    (0, "Success."),
    (1, "A minion or a check failed, or the object is in a conflicting state."),
    (EXIT_NO_MATCH, "The target or selection matched nothing, or nothing has the given name."),
    (EXIT_MISSING, "Some minions did not return or were left out, or their output was dropped."),
    (EXIT_USAGE, "The command line or the request is invalid."),
    (EXIT_DATA, "A backup or the audit log failed verification."),
    (EXIT_INPUT, "An input file cannot be read."),
    (EXIT_UNREACHABLE, "No master is reachable."),
    (EXIT_INTERNAL, "A master had an internal error, or its response cannot be read."),
    (71, "The operating system did not provide the resources that the program needs to start."),
    (EXIT_OUTPUT, "The output cannot be written."),
    (75, "There is no quorum, the master is busy, or the result of a write is unknown. Try again."),
    (EXIT_DENIED, "Authentication failed, or you do not have permission."),
    (EXIT_CONFIG, "Salt's configuration cannot be read or imported, or the roster is invalid."),
];

/// The examples in the manual page and the reference.
const EXAMPLES: &str = "\
Examples:
  saltern status
  saltern run '*' test.ping
  saltern apply 'web-*' nginx
  saltern run -G os:Debian cmd.run 'uptime' -o json
  saltern --server https://m1.example.org --ca-fingerprint 4f… --token-file ~/.saltern cluster status";

/// Run commands and apply states on minions, and manage a Saltern cluster
#[derive(Debug, Parser)]
#[command(
    name = "saltern",
    version,
    about,
    propagate_version = true,
    after_help = format!("{EXAMPLES}\n\n{}", exit_code::help_section(EXIT_CODES)),
    help_template = help::template(),
    max_term_width = 110
)]
pub struct Cli {
    #[command(flatten)]
    global: GlobalOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Asks(ApiCommand),
    /// Manage hosts that have no agent, over SSH
    #[command(subcommand)]
    Ssh(ssh::SshCommand),
    /// Move from Salt: assess an installation, import its configuration, adopt its minions
    #[command(subcommand)]
    Migrate(migrate::MigrateCommand),
    /// Diagnose the masters and this machine in depth, or collect data for a bug report
    Doctor(doctor::DoctorArguments),
    /// Save and verify backups of the cluster
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Rehearse failures of masters, and measure how the cluster recovers
    #[command(subcommand)]
    Drill(drill::DrillCommand),
    /// Sign in with your company account, for all later commands
    Login(login::LoginArguments),
    /// Sign out
    ///
    /// This ends the login that `saltern login` has stored. Your jobs and orchestrations continue.
    #[command(after_help = "Example:\n  saltern logout")]
    Logout,
    /// Start a temporary cluster on this machine and demonstrate a failover
    Demo(crate::demo::DemoArguments),
    /// Write shell completions, manual pages and JSON Schemas
    #[command(subcommand)]
    Generate(generate::GenerateCommand),
}

/// The subcommands that send requests to a master through one shared API session.
#[derive(Debug, Subcommand)]
enum ApiCommand {
    /// Show whether everything is all right, and what stops changes
    ///
    /// The command sums up the masters, the minions and the running work, and names each problem
    /// with its remedy. It lists the freezes, and everything else that keeps minions from running
    /// states: blackouts, `state.disable`, test mode, closed maintenance windows, and paused
    /// schedules, rules, batches, orchestrations and rollouts.
    ///
    /// With a target, it explains why nothing runs on those minions. It asks no minion, and works
    /// without a quorum.
    Status(status::StatusArguments),
    /// Run a function such as cmd.run on minions, at once or in batches
    Run(run::RunArguments),
    /// Show what states would change, what a git branch would change, or what has drifted
    ///
    /// The command changes nothing. It shows each change, the minions that it affects and its
    /// cause, and prints a plan id that you can pass to `saltern apply`.
    ///
    /// If the plan's environment of the state tree or of the pillar is protected, the plan uses its
    /// newest staged revision, and says so.
    Plan(Box<plan::PlanArguments>),
    /// Apply states or a plan: at once, in batches, or in waves as a rollout
    ///
    /// With a target, the command makes a plan, shows it, asks, and applies exactly that. With
    /// --yes, it applies nothing if the plan has a failure. With the full id of a plan, it applies
    /// that plan without asking. A minion refuses to apply a state that has changed since the plan
    /// was made.
    ///
    /// With --waves, the command shows the waves, asks, and follows the rollout. Ctrl-C only stops
    /// following.
    Apply(Box<apply::ApplyArguments>),
    /// Restore what a job or a rollout has changed on its minions
    ///
    /// The command shows the reverse diffs and what cannot be undone, asks, and applies exactly
    /// that. It refuses a file that has changed since the run, and undoes the rest, also with
    /// --yes. It needs the permission to run any command on the minions.
    ///
    /// Undo a run to get its hosts back as they were: new files are removed, and overwritten ones
    /// return. The state tree keeps the change. To withdraw a bad revision from all later runs, use
    /// `saltern files rollback`, which changes no host by itself. After a bad push, you often need
    /// both.
    Undo(undo::UndoArguments),
    #[command(flatten)]
    Freeze(freeze::FreezeCommand),
    /// List minions with their health and revisions; label, install and upgrade them
    #[command(subcommand)]
    Minion(minion::MinionCommand),
    /// List jobs, show their results and why they failed, and kill them
    #[command(subcommand)]
    Job(job::JobCommand),
    /// Push and test states and pillar, read their history, and roll back a bad revision
    #[command(subcommand)]
    Files(files::FilesCommand),
    /// Follow, approve, pause and kill the rollouts that `apply --waves` has started
    #[command(subcommand)]
    Rollout(rollout::RolloutCommand),
    /// Start, follow, pause and kill orchestrations, which order steps across minions
    #[command(subcommand)]
    Orchestration(orchestration::OrchestrationCommand),
    /// Define, debug and pause reactor rules, schedules, returners and maintenance windows
    #[command(subcommand)]
    Automation(automation::AutomationCommand),
    /// Follow, list and send events, and receive them from webhooks
    #[command(subcommand)]
    Event(event::EventCommand),
    /// Call a runner or wheel function on the masters
    Runner(runner::RunnerArguments),
    /// Show a minion's pillar, and where its values come from
    #[command(subcommand)]
    Pillar(pillar::PillarCommand),
    /// Store secrets for templates, and choose which minions receive them
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    /// Accept, reject and delete the keys of minions, or enrol new ones automatically
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Graph and rank hosts by their use of processors, memory, disks and network
    ///
    /// The id of a minion shows that host, even if it is offline. Any other target shows the
    /// average and the maximum across the hosts that match. Times are in UTC.
    Stats(stats::StatsArguments),
    /// Find out which hosts have a package, and which need updates or a reboot
    ///
    /// The masters answer from the reports that they have stored, so minions that are offline are
    /// included. To install updates, use `saltern apply --patch`.
    #[command(subcommand)]
    Package(package::PackageCommand),
    /// Create and destroy cloud instances, virtual machines and containers
    #[command(subcommand)]
    Machine(machine::MachineCommand),
    /// Inspect, add, drain and remove masters, and manage their gateway for Salt's minions
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Show and change cluster settings
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Create and revoke API tokens, such as one for a CI job
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Give permissions to the users and groups who sign in
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Show who did what, from the audit log
    Audit(audit::AuditArguments),
}

/// The reason why a `saltern` command failed.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The command line is invalid. The field is the message for the operator.
    #[error("{0}")]
    Usage(String),
    /// An API request failed, because no master responded or a master returned an error.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The output cannot be written, for example because the pipe is closed or the disk is full.
    #[error("cannot write output: {0}")]
    Output(#[from] io::Error),
    /// An input file cannot be read.
    #[error("{}: {cause}", path.display())]
    Input {
        /// The path of the file.
        path: std::path::PathBuf,
        /// The reason why the file cannot be read.
        cause: String,
    },
    /// A file is not an intact, trustworthy backup archive.
    #[error("{}: {error}", path.display())]
    Archive {
        /// The path of the file.
        path: std::path::PathBuf,
        /// The problem with the archive, and its location.
        error: saltern_model::backup_format::ArchiveError,
    },
    /// A signal such as Ctrl-C interrupted the command. The field is the exit code.
    #[error("the download of the backup was interrupted by a signal; no file was saved")]
    Interrupted(u8),
    /// A signal arrived while the command followed an operation. The field is the exit code.
    #[error("interrupted by a signal; the operation continues on the masters")]
    Detached(u8),
    /// The operator declined the confirmation prompt.
    #[error("cancelled; nothing was changed")]
    Declined,
    /// Salt's configuration cannot be read or imported.
    #[error(transparent)]
    Import(#[from] saltern_salt_config::ImportError),
    /// A Salt master's keys cannot be imported.
    #[error(transparent)]
    ImportKeys(#[from] saltern_import::pki::KeysError),
    /// No hosts can be selected from the roster.
    #[error(transparent)]
    Roster(#[from] RosterError),
    /// The demo failed.
    #[error("{0:#}")]
    Demo(anyhow::Error),
}

impl CliError {
    /// Returns the exit code of the process for this error.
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
            Self::Import(_) | Self::ImportKeys(_) | Self::Roster(RosterError::Invalid { .. }) => {
                EXIT_CONFIG
            }
            Self::Roster(RosterError::Unreadable { .. }) => EXIT_INPUT,
            Self::Roster(RosterError::Target(_)) => EXIT_USAGE,
            Self::Roster(RosterError::NoMatch { .. } | RosterError::NoRoster(_)) => EXIT_NO_MATCH,
            Self::Interrupted(code) | Self::Detached(code) => *code,
            Self::Declined | Self::Demo(_) => 1,
        }
    }

    /// Returns the API error code if this is an API error, and `None` for all other errors.
    pub(crate) fn api_error_code(&self) -> Option<ApiErrorCode> {
        match self {
            Self::Client(ClientError::Refused { failure: ApiError { code, .. } }) => Some(*code),
            Self::Usage(_)
            | Self::Client(_)
            | Self::Output(_)
            | Self::Input { .. }
            | Self::Archive { .. }
            | Self::Import(_)
            | Self::ImportKeys(_)
            | Self::Roster(_)
            | Self::Interrupted(_)
            | Self::Detached(_)
            | Self::Declined
            | Self::Demo(_) => None,
        }
    }
}

/// Runs a parsed command line, prints any error and returns the exit code of the process.
///
/// `aliases` returns the definitions of the Salt-compatible commands, such as `salt-key`, for which
/// `saltern generate man` also writes manual pages.
pub async fn main(cli: Cli, aliases: fn() -> Vec<clap::Command>, entropy: Arc<dyn Entropy>) -> u8 {
    let Cli { global, command } = cli;
    let mut screen = global.screen();
    let advice = global.advice_when_denied();
    let is_signing_in = matches!(command, Command::Login(_));

    let result = match (command.check_global_options(&global), command) {
        (Err(error), _) => Err(error),
        (Ok(()), Command::Generate(command)) => generate::run(command, aliases, &mut screen),
        (Ok(()), Command::Asks(ApiCommand::Files(files::FilesCommand::Test(arguments)))) => {
            migration::test(arguments, &mut screen).await
        }
        (Ok(()), Command::Asks(command)) => command.run_in_session(&global, entropy).await,
        (Ok(()), command) => match global.watch {
            None => command.run(&global, &entropy, &mut screen).await,
            Some(interval) => {
                watch::run_standalone(command, interval, &global, &entropy, &mut screen).await
            }
        },
    };

    // Print the error, unless the reader of the output has just closed the pipe.
    result.unwrap_or_else(|error| {
        let code = error.exit_code();
        if code != EXIT_PIPE {
            // If stderr cannot be written either, only the exit code reports the failure.
            let _ = screen.error(&error.to_string());
            if error.api_error_code() == Some(ApiErrorCode::Denied) && !is_signing_in {
                let _ = screen.note(advice);
            }
        }
        code
    })
}

impl Command {
    /// Fails with `Usage` for a global option that this command could not obey.
    fn check_global_options(&self, global: &GlobalOptions) -> Result<(), CliError> {
        let is_local_test =
            matches!(self, Self::Asks(ApiCommand::Files(files::FilesCommand::Test(_))));
        let has_session = matches!(self, Self::Asks(_)) && !is_local_test;

        let message = if global.request_id.is_some() && !(has_session && self.takes_request_id()) {
            "--request-id does not apply to this command, because it only retries writes whose \
             outcome was unknown; remove the option"
        } else if global.request_id.is_some()
            && matches!(self, Self::Asks(ApiCommand::Apply(apply)) if !apply.is_repeatable())
        {
            "--request-id repeats the same request, but this command would choose a plan again; \
             pass the full id of the plan that it has shown"
        } else if global.request_id.is_some() && matches!(self, Self::Asks(ApiCommand::Undo(_))) {
            "--request-id repeats the same request, but this command would make a new plan; run it \
             again without the option, and it shows what is left to undo"
        } else if global.as_of && !has_session {
            "--as-of does not apply to this command, because it does not show a single response \
             from a master; remove the option"
        } else if global.watch.is_some() && !watch::is_watchable(self) {
            watch::NOT_WATCHABLE
        } else {
            return Ok(());
        };
        Err(CliError::Usage(message.into()))
    }

    /// Returns whether the command sends a write with a request id, which `--request-id` can set to
    /// repeat the write safely.
    fn takes_request_id(&self) -> bool {
        let Self::Asks(command) = self else { return false };

        // Uploads have no request id, because repeating an upload is harmless.
        let is_upload = matches!(
            command,
            ApiCommand::Files(files::FilesCommand::Push(_) | files::FilesCommand::Update)
        );

        let is_read = watch::is_watchable(self)
            || matches!(command, ApiCommand::Machine(command) if command.is_read_only())
            || matches!(command, ApiCommand::Plan(arguments) if arguments.is_read_only())
            || matches!(
                command,
                ApiCommand::Cluster(cluster::ClusterCommand::Top(_))
                    | ApiCommand::Rollout(rollout::RolloutCommand::Follow(_))
                    | ApiCommand::Event(event::EventCommand::Follow { .. })
                    | ApiCommand::Orchestration(orchestration::OrchestrationCommand::Follow(_))
            );

        // An installation has several writes for each host, and can simply be repeated.
        let is_install = matches!(command, ApiCommand::Minion(minion::MinionCommand::Install(_)));
        !is_upload && !is_read && !is_install
    }

    /// Runs a command that needs no API session or opens its own, and returns the exit code.
    async fn run(
        self,
        global: &GlobalOptions,
        entropy: &Arc<dyn Entropy>,
        screen: &mut Screen,
    ) -> Result<u8, CliError> {
        let entropy = Arc::clone(entropy);
        match self {
            Self::Ssh(command) => ssh::run(command, global, entropy, screen).await,
            Self::Migrate(command) => migrate::run(command, global, entropy, screen).await,
            Self::Doctor(arguments) => doctor::run(arguments, global, entropy, screen).await,
            Self::Backup(command) => backup::run(command, global, entropy, screen).await,
            Self::Drill(command) => drill::run(command, global, entropy, screen).await,
            Self::Login(arguments) => login::log_in(arguments, global, entropy, screen).await,
            Self::Logout => login::log_out(global, entropy, screen).await,
            Self::Demo(arguments) => {
                crate::demo::run(arguments, global.output).await.map_err(CliError::Demo)
            }
            // `main` runs these commands itself.
            Self::Asks(_) | Self::Generate(_) => Ok(0),
        }
    }
}

impl ApiCommand {
    /// Opens an API session and runs the command in it, repeatedly if `--watch` says so.
    async fn run_in_session(
        self,
        global: &GlobalOptions,
        entropy: Arc<dyn Entropy>,
    ) -> Result<u8, CliError> {
        let mut session = Session::new(global.client(entropy)?, global.screen());
        if global.as_of {
            session.show_as_of();
        }

        match global.watch {
            None => self.run(&mut session).await,
            Some(interval) => watch::run(self, interval, reparse_api_command, &mut session).await,
        }
    }

    async fn run(self, session: &mut Session) -> Result<u8, CliError> {
        match self {
            Self::Status(arguments) => status::run(arguments, session).await,
            Self::Run(arguments) => run::run(arguments, session).await,
            Self::Plan(arguments) => plan::run(*arguments, session).await,
            Self::Apply(arguments) => apply::run(*arguments, session).await,
            Self::Undo(arguments) => undo::run(arguments, session).await,
            Self::Freeze(command) => freeze::run(command, session).await,
            Self::Minion(command) => minion::run(command, session).await,
            Self::Job(command) => job::run(command, session).await,
            Self::Files(command) => files::run(command, session).await,
            Self::Rollout(command) => rollout::run(command, session).await,
            Self::Orchestration(command) => orchestration::run(command, session).await,
            Self::Automation(command) => automation::run(command, session).await,
            Self::Event(command) => event::run(command, session).await,
            Self::Runner(arguments) => runner::run(arguments, session).await,
            Self::Pillar(command) => pillar::run(command, session).await,
            Self::Secret(command) => secret::run(command, session).await,
            Self::Key(command) => key::run(command, session).await,
            Self::Stats(arguments) => stats::run(arguments, session).await,
            Self::Package(command) => package::run(command, session).await,
            Self::Machine(command) => machine::run(command, session).await,
            Self::Cluster(command) => cluster::run(command, session).await,
            Self::Config(command) => config::run(command, session).await,
            Self::Token(command) => token::run(command, session).await,
            Self::Access(command) => access::run(command, session).await,
            Self::Audit(arguments) => audit::run(arguments, session).await,
        }
    }
}

/// Parses the process's command line again, because `--watch` needs a fresh command for each
/// repetition.
fn reparse_command() -> Option<Command> {
    Cli::try_parse().ok().map(|cli| cli.command)
}

/// Parses the process's command line again for `--watch`. Returns `None` unless it is an API
/// command.
fn reparse_api_command() -> Option<ApiCommand> {
    let Command::Asks(command) = reparse_command()? else { return None };
    Some(command)
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod rule_tests;
