//! The definition of the `saltern` command line, the dispatch to its subcommands, and its exit
//! codes.
//!
//! ```text
//!   saltern [global options] NOUN VERB …
//!     key · run · job · files · mine · minion · cluster · snapshot · drill · config · event
//!     token · audit · top · doctor · debug · demo · completion · man · plan · apply · drift
//!     deploy · enrolment · freeze · unfreeze · freezes · automation · reactor · schedule · beacon
//!     returner · peer · orchestration · rollout · window · stats · ssh · machine · gateway
//!     login · logout · access · preview
//! ```
//!
//! Each noun has a file with its arguments and verbs. A verb sends requests through
//! [`Session::client`] and prints through [`Session::screen`]. Parsing, decisions and formatting
//! are in separate functions without I/O.
//!
//! The exit code comes from the verb or from [`CliError::exit_code`]. It never comes from clap,
//! whose code 2 for usage errors would mean "nothing matched".

mod access;
mod audit;
mod automation;
pub(crate) mod batch;
mod cluster;
mod config;
mod debug;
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
mod global;
mod hidden_files;
mod history;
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
pub(crate) mod migration;
mod mine;
mod minion;
pub(crate) mod orchestration;
mod pillar;
mod plan;
mod preview;
pub mod progress;
mod rollout;
pub(crate) mod run;
pub(crate) mod runner;
mod saved_command;
mod schema;
mod secret;
mod session;
mod snapshot;
pub(crate) mod ssh;
mod stats;
pub(crate) mod submission;
pub(crate) mod tally;
pub(crate) mod target;
mod token;
mod top;
mod watch;
mod webhook;

pub use global::GlobalOptions;
pub use session::Session;

use crate::output::Screen;
use clap::{CommandFactory, Parser, Subcommand};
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
/// The exit code when a target or selection matched nothing.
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
    (1, "A minion or a check failed, or the object was not found or is in a conflicting state."),
    (EXIT_NO_MATCH, "The target or selection matched nothing."),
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

/// The examples at the end of `saltern --help`.
const EXAMPLES: &str = "\
Examples:
  saltern key accept 'web-*'
  saltern run '*' test.ping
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
    /// Sign in with your company account, for all later commands
    Login(login::LoginArguments),
    /// End the login that `saltern login` has stored
    ///
    /// Your jobs and orchestrations continue.
    #[command(after_help = "Example:\n  saltern logout")]
    Logout,
    /// Save, inspect and verify backups of the cluster
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Manage hosts that have no agent, over SSH
    #[command(subcommand)]
    Ssh(ssh::SshCommand),
    /// Check the cluster and this machine for problems, and suggest fixes
    Doctor(doctor::DoctorArguments),
    /// Convert the configuration of a Salt master or minion, or take over a Salt master's keys
    Import(import::ImportArguments),
    /// Report whether each host of a Salt installation will behave as it does under Salt
    Assess(migration::AssessArguments),
    /// Test a state tree on this machine
    #[command(subcommand)]
    State(migration::StateCommand),
    /// Collect diagnostics for a bug report
    #[command(subcommand)]
    Debug(debug::DebugCommand),
    /// Inject failures into the cluster and measure how it recovers
    #[command(subcommand)]
    Drill(drill::DrillCommand),
    /// Start a temporary cluster on this machine and demonstrate a failover
    Demo(crate::demo::DemoArguments),
    /// Print a shell completion script
    #[command(after_help = "Example:\n  saltern completion bash > /etc/bash_completion.d/saltern")]
    Completion {
        /// The shell to print the script for
        shell: clap_complete::Shell,
    },
    /// Write JSON Schemas for the output of -o json and -o ndjson
    #[command(after_help = "Example:\n  saltern schemas ./schema")]
    Schemas {
        /// The output directory, which is created if necessary
        #[arg(value_name = "DIR")]
        dir: std::path::PathBuf,
    },
    /// Write the manual pages for saltern and the Salt-compatible commands
    #[command(after_help = "Example:\n  saltern man /usr/local/share/man/man1")]
    Man {
        /// The output directory, which is created if necessary
        #[arg(value_name = "DIR")]
        dir: std::path::PathBuf,
    },
}

/// The subcommands that send requests to a master through one shared API session.
#[derive(Debug, Subcommand)]
enum ApiCommand {
    /// List, accept, reject and delete minion keys
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Accept the keys of new minions automatically
    #[command(subcommand)]
    Enrolment(enrolment::EnrolmentCommand),
    /// Manage the gateway, which serves Salt's own minions
    #[command(subcommand)]
    Gateway(gateway::GatewayCommand),
    /// Run a function on minions and print what they return
    Run(run::RunArguments),
    /// Save jobs under a name, and run them again
    #[command(subcommand, name = "command")]
    Saved(saved_command::SavedCommandAction),
    /// Call a runner or wheel function on the masters
    Runner(runner::RunnerArguments),
    /// Start, follow, pause, resume and kill orchestrations
    #[command(subcommand, visible_alias = "orchestrate")]
    Orchestration(orchestration::OrchestrationCommand),
    /// Show what merging a branch would change on every minion, without contacting any
    ///
    /// A master renders the top files, the pillar and the states of each minion, with the current
    /// files and with those of the branch. Nothing is published or stored.
    Preview(preview::PreviewArguments),
    #[command(flatten)]
    Plan(plan::PlanCommand),
    /// Apply a plan in waves, with health checks and a failure budget
    #[command(subcommand)]
    Rollout(rollout::RolloutCommand),
    /// Make minions forget an owed reaction or a leftover
    Dismiss(dismiss::DismissArguments),
    #[command(flatten)]
    Freeze(freeze::FreezeCommand),
    /// Inspect, pause, resume and kill jobs
    #[command(subcommand)]
    Job(job::JobCommand),
    /// Push states and pillar, and inspect their revisions
    #[command(subcommand)]
    Files(files::FilesCommand),
    /// Read the data that minions publish to the mine
    #[command(subcommand)]
    Mine(mine::MineCommand),
    /// List, label, move, install and upgrade minions
    #[command(subcommand)]
    Minion(minion::MinionCommand),
    /// Create and destroy cloud instances, virtual machines and containers
    #[command(subcommand)]
    Machine(machine::MachineCommand),
    /// Draw graphs of the processors, memory, disks and network of hosts
    ///
    /// The id of a minion shows that host, even if it is offline. Any other target shows the
    /// average and the maximum across the hosts that match. Times are in UTC.
    Stats(stats::StatsArguments),
    /// Inspect and manage the masters
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Show and change cluster settings
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Show a live view of the masters and the slowest jobs
    Top(top::TopArguments),
    /// Follow, list and send events
    #[command(subcommand)]
    Event(event::EventCommand),
    /// Manage the webhooks that turn HTTP requests into events
    #[command(subcommand)]
    Webhook(webhook::WebhookCommand),
    /// Define, inspect, pause and resume rules, schedules, returners and peer calls
    #[command(subcommand)]
    Automation(automation::AutomationCommand),
    /// List the reactions of rules, try rules, and retry failed reactions
    #[command(subcommand)]
    Reactor(automation::ReactorCommand),
    /// List schedules with their last and next run, and run, pause and reset them
    #[command(subcommand)]
    Schedule(automation::schedule::ScheduleCommand),
    /// List the beacons of minions
    #[command(subcommand)]
    Beacon(automation::minions::BeaconCommand),
    /// Show how far each returner has written
    #[command(subcommand)]
    Returner(automation::returner::ReturnerCommand),
    /// List the calls that minions may make to each other
    #[command(subcommand)]
    Peer(automation::peer::PeerCommand),
    /// List the maintenance windows of rollouts, schedules and rules
    #[command(subcommand)]
    Window(automation::window::WindowCommand),
    /// Manage API tokens and their permissions
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Manage the rules that give permissions to users and groups
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Show a minion's pillar, and where its values come from
    #[command(subcommand)]
    Pillar(pillar::PillarCommand),
    /// Store secrets for templates, and choose which minions receive them
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    /// Show or verify the audit log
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
/// `saltern man` also writes manual pages.
pub async fn main(cli: Cli, aliases: fn() -> Vec<clap::Command>, entropy: Arc<dyn Entropy>) -> u8 {
    let mut screen = Screen::standard(cli.global.output, cli.global.color);
    let advice = cli.global.advice_when_denied();
    let is_signing_in = matches!(cli.command, Command::Login(_));

    // Reject global options that do not apply to the command, and otherwise run it.
    let result = if cli.global.request_id.is_some() && !cli.command.takes_request_id() {
        let message = "--request-id does not apply to this command, because it only retries \
                       writes whose outcome was unknown; remove the option";
        Err(CliError::Usage(message.into()))
    } else if let Command::Asks(command) = cli.command {
        // These commands run in an API session, which holds the screen until they finish.
        match cli.global.client(entropy) {
            Ok(client) => {
                let mut session = Session::new(client, screen);
                if cli.global.as_of {
                    session.show_as_of();
                }

                let result = match cli.global.watch {
                    None => command.run(&mut session).await,
                    Some(interval) => {
                        watch::run(command, interval, reparse_api_command, &mut session).await
                    }
                };
                screen = session.into_screen();
                result
            }
            Err(error) => Err(error),
        }
    } else if cli.global.as_of {
        Err(CliError::Usage(
            "--as-of does not apply to this command, because it does not show a single response \
             from a master; remove the option"
                .into(),
        ))
    } else if let (Command::Man { dir }, None) = (&cli.command, cli.global.watch) {
        print_written_files(
            manual::write(&[vec![Cli::command()], aliases()].concat(), dir),
            dir,
            &mut screen,
        )
    } else {
        match cli.global.watch {
            None => cli.command.run(&cli.global, &entropy, &mut screen).await,
            Some(interval) => {
                watch::run_standalone(cli.command, interval, &cli.global, &entropy, &mut screen)
                    .await
            }
        }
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
    /// Returns whether the command sends a write with a request id, which `--request-id` can set to
    /// repeat the write safely.
    fn takes_request_id(&self) -> bool {
        let Self::Asks(command) = self else { return false };

        // Uploads have no request id, because repeating an upload is harmless.
        let is_upload = matches!(
            command,
            ApiCommand::Files(files::FilesCommand::Push(_) | files::FilesCommand::Update)
        );

        let is_read = watch::is_watchable(command)
            || matches!(command, ApiCommand::Machine(command) if command.is_read_only())
            || matches!(
                command,
                ApiCommand::Top(_)
                    | ApiCommand::Rollout(rollout::RolloutCommand::Follow(_))
                    | ApiCommand::Event(event::EventCommand::Watch { .. })
                    | ApiCommand::Pillar(_)
                    | ApiCommand::Preview(_)
                    | ApiCommand::Access(
                        access::AccessCommand::Export | access::AccessCommand::Check { .. }
                    )
                    | ApiCommand::Gateway(gateway::GatewayCommand::MinionConfig { .. })
                    | ApiCommand::Orchestration(orchestration::OrchestrationCommand::Follow(_))
                    | ApiCommand::Secret(secret::SecretCommand::List)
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
            Self::Completion { shell } => completion(shell, screen),
            Self::Schemas { dir } => print_written_files(schema::write(&dir), &dir, screen),
            Self::Demo(arguments) => {
                crate::demo::run(arguments, global.output).await.map_err(CliError::Demo)
            }
            Self::Login(arguments) => login::log_in(arguments, global, entropy, screen).await,
            Self::Logout => login::log_out(global, entropy, screen).await,
            Self::Doctor(arguments) => doctor::run(arguments, global, entropy, screen).await,
            Self::Import(arguments) => import::run(arguments, global, entropy, screen).await,
            Self::Assess(arguments) => migration::assess(arguments, screen).await,
            Self::State(command) => migration::state(command, screen).await,
            Self::Debug(command) => debug::run(command, global, entropy, screen).await,
            Self::Snapshot(command) => snapshot::run(command, global, entropy, screen).await,
            Self::Ssh(command) => ssh::run(command, global, entropy, screen).await,
            Self::Drill(command) => drill::run(command, global, entropy, screen).await,
            // `main` runs these commands itself.
            Self::Asks(_) | Self::Man { .. } => Ok(0),
        }
    }
}

impl ApiCommand {
    async fn run(self, session: &mut Session) -> Result<u8, CliError> {
        match self {
            Self::Key(command) => key::run(command, session).await,
            Self::Run(arguments) => run::run(arguments, session).await,
            Self::Saved(action) => saved_command::run(action, session).await,
            Self::Runner(arguments) => runner::run(arguments, session).await,
            Self::Orchestration(command) => orchestration::run(command, session).await,
            Self::Machine(command) => machine::run(command, session).await,
            Self::Preview(arguments) => preview::run(arguments, session).await,
            Self::Plan(command) => plan::run(command, session).await,
            Self::Rollout(command) => rollout::run(command, session).await,
            Self::Dismiss(arguments) => dismiss::run(arguments, session).await,
            Self::Freeze(command) => freeze::run(command, session).await,
            Self::Window(command) => automation::window::run(command, session).await,
            Self::Enrolment(command) => enrolment::run(command, session).await,
            Self::Gateway(command) => gateway::run(command, session).await,
            Self::Job(command) => job::run(command, session).await,
            Self::Files(command) => files::run(command, session).await,
            Self::Mine(command) => mine::run(command, session).await,
            Self::Minion(command) => minion::run(command, session).await,
            Self::Cluster(command) => cluster::run(command, session).await,
            Self::Config(command) => config::run(command, session).await,
            Self::Stats(arguments) => stats::run(arguments, session).await,
            Self::Top(arguments) => top::run(arguments, session).await,
            Self::Event(command) => event::run(command, session).await,
            Self::Automation(command) => automation::run(command, session).await,
            Self::Reactor(command) => automation::run_reactor(command, session).await,
            Self::Schedule(command) => automation::schedule::run(command, session).await,
            Self::Beacon(command) => automation::minions::run_beacon(command, session).await,
            Self::Returner(command) => automation::returner::run(command, session).await,
            Self::Peer(automation::peer::PeerCommand::List) => automation::peer::run(session).await,
            Self::Token(command) => token::run(command, session).await,
            Self::Access(command) => access::run(command, session).await,
            Self::Pillar(command) => pillar::run(command, session).await,
            Self::Webhook(command) => webhook::run(command, session).await,
            Self::Secret(command) => secret::run(command, session).await,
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

/// Prints the paths of `files`, which were written to `dir`, and returns exit code 0. If writing
/// failed, returns that error with `dir` in its message.
fn print_written_files(
    files: io::Result<Vec<std::path::PathBuf>>,
    dir: &std::path::Path,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let with_dir = |error: io::Error| {
        CliError::Output(io::Error::new(error.kind(), format!("{}: {error}", dir.display())))
    };
    for path in files.map_err(with_dir)? {
        screen.write_data(&format!("{}\n", path.display()))?;
    }
    Ok(0)
}

fn completion(shell: clap_complete::Shell, screen: &mut Screen) -> Result<u8, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "saltern", &mut script);
    screen.write_data(&String::from_utf8_lossy(&script))?;
    Ok(0)
}

#[cfg(test)]
mod tests;
