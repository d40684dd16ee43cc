//! The subcommands of `saltern-master` and their exit codes: `init`, `join`, `run`, `drain`,
//! `undrain`, `rejoin`, `restore`, `recover`, `root-key`, `check` and `check-config`.
//!
//! A command that fails prints one line to stderr. The exit codes follow sysexits.h, and
//! [`EXIT_CODES`] lists them.

mod capacity;
mod check;
mod check_config;
mod dir_lock;
mod drain;
mod enrolled;
mod full_disk;
mod logging;
mod owner;
mod recover;
mod restore;
mod root_key;
mod run;
mod salt_api;
mod skip;
mod watchdog;

use clap::{Parser, Subcommand};
use dir_lock::{DataDirLock, DataDirLockError};
use owner::{CommandInputs, Owner};
use saltern_config::{Config, ConfigError};
use saltern_consensus::pki;
use saltern_consensus::quarantine::EXIT_CORRUPT;
use saltern_consensus::space::{DiskFault, EXIT_DISK};
use saltern_members::bootstrap::{self, BootstrapError, JoinError, RejoinError};
use saltern_node::{Node, StartError};
use saltern_store::StoreError;
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::disk::SystemDisk;
use saltern_system::exit_code::{self, ExitCodes};
use saltern_system::stdio;
use saltern_system::terminal::prompt_secret;
use std::io::{BufRead, IsTerminal, Read};
use std::os::unix::process::CommandExt;
use std::process::ExitStatus;
use zeroize::Zeroizing;

/// The exit codes of `saltern-master`, for the help and the reference.
pub const EXIT_CODES: ExitCodes = &[
    (0, "Success, or the master was stopped or drained."),
    (1, "`recover skip` has found a log entry that stops this master."),
    (64, "The command line or the join token is invalid."),
    (EXIT_CORRUPT, "The data directory or the backup is corrupt."),
    (66, "An input, such as a file or the passphrase, cannot be read."),
    (69, "No master is reachable."),
    (70, "The master had an internal error."),
    (71, "The operating system reported an error."),
    (EXIT_DISK, "The disk is full, is read-only or has failed."),
    (75, "The failure is temporary, for example because the data directory is in use. Try again."),
    (77, "A token or the root key was rejected, or this master was removed from the cluster."),
    (78, "The configuration is invalid, or does not match the data directory or this machine."),
];

/// The maximum length of a join token, in bytes. It is enough for the addresses of the largest
/// possible cluster.
const JOIN_TOKEN_BYTES_MAX: u64 = 64 * 1024;

/// The text that follows the options in `saltern-master --help`.
const AFTER_HELP: &str = "\
Examples:
  saltern-master init --root-key /media/safe/saltern.root
  saltern-master run

Use `saltern` to run jobs and to manage a running cluster.";

/// Set up, run and repair a master of a Saltern cluster
#[derive(Debug, Parser)]
#[command(name = "saltern-master", version, disable_help_subcommand = true)]
#[command(after_help = format!("{AFTER_HELP}\n\n{}", exit_code::help_section(EXIT_CODES)))]
pub struct Arguments {
    #[command(subcommand)]
    command: MasterCommand,
    #[command(flatten)]
    flags: saltern_config::Flags,
    /// Internal: receive the root key and the archive from the root process on standard input
    #[arg(long, hide = true)]
    inputs_on_stdin: bool,
}

#[derive(Debug, Subcommand)]
enum MasterCommand {
    /// Create a new cluster with this machine as its first master, and write its root key
    #[command(
        after_help = "The root key is encrypted with a passphrase. You need both to restore a \
                      backup or to recover from the loss of a majority of the masters.\n\n\
                      Example:\n  saltern-master init --root-key /media/safe/saltern.root"
    )]
    Init(root_key::NewRootKey),
    /// Join an existing cluster, with a token from `saltern cluster join-token` on one of its
    /// masters
    #[command(after_help = "The token is read from standard input, or from a prompt on a \
                            terminal. It cannot be an argument, because every user of the machine \
                            could see it.\n\n\
                            Example:\n  ssh m1 saltern cluster join-token --ttl 10m | \
                            saltern-master join")]
    Join {
        #[arg(hide = true)]
        token: Option<String>,
    },
    /// Run this master in the foreground until it receives SIGTERM
    #[command(after_help = "Run `saltern-master init` or `saltern-master join` once before the \
                            first start. With the packages, use `systemctl start saltern-master` \
                            instead.\n\n\
                            Example:\n  saltern-master run --log-level debug")]
    Run,
    /// Replace this master's corrupt data by rejoining the cluster under a new id, without a token
    #[command(after_help = "Stop the master first. It proves its identity with its old \
                            certificate, and the other masters give it a new id. The old data is \
                            moved to DATA_DIR/quarantined-TIME. If the command fails, it is safe \
                            to run it again.\n\nExample:\n  saltern-master rejoin")]
    Rejoin {
        /// Rejoin even though no corruption was found
        #[arg(long)]
        force: bool,
    },
    /// Restore a backup into a new cluster, with this machine as its first master
    #[command(
        after_help = "The backup comes from `saltern backup save` or from backup_dir, and the \
                      root key from `saltern-master init`. Both are verified before anything is \
                      written. Minions switch to the new cluster without enrolling again, and \
                      unfinished jobs are cancelled. Restore on one machine only, then join the \
                      other masters to it.\n\n\
                      Example:\n  saltern-master restore saltern.backup --root-key \
                      /media/safe/saltern.root"
    )]
    Restore(restore::RestoreArguments),
    /// Recover from the loss of a majority of the masters, or from a log entry that stops them
    #[command(subcommand)]
    #[command(after_help = "See runbook/quorum-lost.md and runbook/bad-record.md in the \
                            documentation.\n\n\
                            Example:\n  saltern-master recover plan")]
    Recover(recover::RecoverCommand),
    /// Recreate a lost root key from the parts that a majority of the masters hold
    #[command(subcommand)]
    #[command(after_help = "Example:\n  saltern-master root-key part")]
    RootKey(root_key::RootKeyCommand),
    /// Move this master's minions and leadership to other masters, then stop it
    #[command(
        after_help = "Minions move gradually, over the time in the setting drain_spread_ms. Their \
                      jobs keep running and report through another master. The master stays \
                      drained after a restart, until you run `saltern-master undrain`.\n\n\
                      Examples:\n  saltern-master drain\n  saltern-master drain --stay --timeout \
                      120"
    )]
    Drain {
        /// Keep the master running, as a member without minions
        #[arg(long)]
        stay: bool,
        /// Time to wait for the drain, in seconds; the drain continues after a timeout
        #[arg(long, value_name = "SECONDS", default_value_t = 600)]
        timeout: u64,
    },
    /// Let this master accept minions again after a drain
    #[command(after_help = "The master must be running.\n\nExample:\n  saltern-master undrain")]
    Undrain,
    /// Internal: resume a master that a failure drill has frozen with SIGSTOP; the master starts
    /// this command itself
    #[command(hide = true)]
    Thaw {
        /// The frozen master's process id
        parent: i32,
        /// The delay before resuming, in milliseconds
        after_ms: u64,
    },
    /// Verify the data directory of a stopped master without changing it
    #[command(
        after_help = "Exits with 0 if the data is intact, 65 if it is corrupt, and 75 if the \
                      directory is in use.\n\n\
                      Examples:\n  saltern-master check\n  saltern-master check -o json"
    )]
    Check {
        /// Format of the report
        #[arg(long, short = 'o', value_enum, default_value = "table")]
        output: check::Format,
    },
    /// Report everything that would keep this master from starting, without changing anything
    #[command(
        after_help = "Checks the configuration, the data directory's identity, the addresses and \
                      the system's limits. The master may be running. Exits with 78 if there is a \
                      problem.\n\n\
                      Example:\n  saltern-master check-config && systemctl restart saltern-master"
    )]
    CheckConfig,
}

impl MasterCommand {
    /// Returns whether the command may write to the data directory. Merely opening the log or the
    /// tables counts as writing.
    fn writes_data_dir(&self) -> bool {
        !matches!(self, Self::RootKey(_) | Self::Drain { .. } | Self::Undrain | Self::Thaw { .. })
    }
}

/// The reason why a `saltern-master` command failed. Each variant maps to an exit code.
#[derive(Debug, thiserror::Error)]
enum MasterCliError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Claim(#[from] DataDirLockError),
    #[error("cannot switch to the user that owns {dir}: {source}; run this command as that user")]
    Owner { dir: String, source: std::io::Error },
    #[error(
        "no {0} was received on standard input; do not pass --inputs-on-stdin, which is for \
         internal use"
    )]
    NoInput(&'static str),
    #[error(transparent)]
    Mismatch(#[from] enrolled::Mismatch),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Rejoin(#[from] RejoinError),
    #[error(transparent)]
    Restore(#[from] saltern_members::backup::restore::RestoreError),
    #[error(transparent)]
    Recover(#[from] saltern_members::recover::RecoverError),
    #[error("{0}")]
    Passphrase(String),
    #[error("{0}")]
    RootKey(String),
    #[error("{0}")]
    JoinToken(String),
    #[error(transparent)]
    Credentials(#[from] pki::credentials::CredentialsError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Listen(#[from] saltern_api::http::ListenError),
    #[error(
        "cannot listen on {address}: {source}; change `{key}`, or stop the process that uses the \
         address"
    )]
    Bind { key: &'static str, address: String, source: std::io::Error },
    #[error("cannot set up this master's certificates: {0}")]
    Pki(#[from] pki::PkiError),
    #[error("cannot generate a certificate for QUIC: {0}; set `quic: false` to start without it")]
    Quic(std::io::Error),
    #[error("cannot check the data directory: {0}")]
    Unchecked(StoreError),
    #[error(transparent)]
    Disk(#[from] DiskFault),
    #[error(
        "this master stopped because a write to {dir} failed: {cause}; no acknowledged data is \
         lost, so fix the disk and start it again"
    )]
    Write { dir: String, cause: String },
    #[error(transparent)]
    Needs(#[from] saltern_pubsub::zmq::ResourceShortage),
    #[error("cannot access {path}: {source}")]
    File { path: String, source: std::io::Error },
    #[error(
        "this master is quarantined and cannot start: {cause}; to move its data aside and rejoin \
         the cluster under a new id, run: {remedy}"
    )]
    Quarantined { cause: String, remedy: String },
    #[error("this master stopped: {0}")]
    Newer(String),
    #[error(transparent)]
    Drain(#[from] drain::DrainError),
    #[error(
        "cannot install signal handlers: {0}; check this master's limit on open files, then start \
         it again"
    )]
    Signals(std::io::Error),
    #[error(transparent)]
    Stdout(#[from] stdio::StdoutError),
    #[error("{0}")]
    Removed(String),
    #[error("{0}")]
    Core(String),
}

impl MasterCliError {
    /// Returns the process exit code for this error, following sysexits.h: 64 usage, 66 unreadable
    /// input, 70 internal error, 71 system error, 75 try again, 77 permission denied, 78
    /// configuration.
    fn exit_code(&self) -> u8 {
        match self {
            Self::Config(error) => error.exit_code(),
            Self::Claim(error) => error.exit_code(),
            Self::Join(error) => error.exit_code(),
            Self::Rejoin(error) => error.exit_code(),
            Self::Restore(error) => error.exit_code(),
            Self::Recover(error) => error.exit_code(),
            Self::Passphrase(_) => 66,
            Self::RootKey(_) => 77,
            Self::JoinToken(_) | Self::NoInput(_) => 64,
            Self::Owner { .. } | Self::Signals(_) | Self::Quic(_) | Self::Stdout(_) => 71,
            // A read-only or full disk is not a configuration error. The difference matters because
            // systemd does not restart a master that exits with 78.
            Self::Start(StartError::Store(StoreError::ReadOnly { .. })) => EXIT_DISK,
            Self::Start(error) if error.is_disk_full() => EXIT_DISK,
            Self::Bootstrap(error) if error.is_disk_full() => EXIT_DISK,
            Self::File { source, .. } if StoreError::is_full_io(source) => EXIT_DISK,
            Self::Bootstrap(_)
            | Self::Credentials(_)
            | Self::Start(_)
            | Self::Listen(_)
            | Self::Bind { .. }
            | Self::File { .. } => 78,
            Self::Mismatch(_) | Self::Newer(_) | Self::Needs(_) => 78,
            Self::Quarantined { .. } => EXIT_CORRUPT,
            Self::Disk(_) | Self::Write { .. } => EXIT_DISK,
            Self::Unchecked(StoreError::Locked { .. }) => 75,
            Self::Unchecked(_) => 78,
            Self::Drain(error) => error.exit_code(),
            Self::Removed(_) => 77,
            Self::Pki(pki::PkiError::File { .. }) => 78,
            Self::Pki(_) | Self::Core(_) => 70,
        }
    }
}

/// Runs one `saltern-master` command to completion and returns its exit code. An error is printed
/// to stderr.
pub async fn run_command(arguments: Arguments) -> u8 {
    run_command_with_hook(arguments, |_| ()).await
}

/// Runs one `saltern-master` command to completion and returns its exit code. Calls `on_started`
/// once the `run` subcommand has started the master.
///
/// Benchmarks use the hook to generate load inside the process. Load from outside would mostly
/// measure the path to the master.
pub async fn run_command_with_hook(arguments: Arguments, on_started: impl FnOnce(&Node)) -> u8 {
    match run_as_owner(arguments, on_started).await {
        Ok(code) => code,
        Err(error) => {
            stdio::print_error(format_args!("saltern-master: {error}"));
            error.exit_code()
        }
    }
}

/// Loads the configuration and runs the command. Returns its exit code. `on_started` is called once
/// the `run` subcommand has started the master.
///
/// If root runs a command that writes to another user's data directory, the command is executed
/// again as that user.
async fn run_as_owner(
    arguments: Arguments,
    on_started: impl FnOnce(&Node),
) -> Result<u8, MasterCliError> {
    // `thaw` resumes a master that a failure drill has frozen. It needs no configuration.
    if let MasterCommand::Thaw { parent, after_ms } = arguments.command {
        let thawed = saltern_members::drill::outage::thaw(
            parent,
            std::time::Duration::from_millis(after_ms),
        )
        .await;
        return thawed.map(|()| 0).map_err(|error| {
            MasterCliError::Core(format!(
                "cannot resume process {parent}, which a drill has frozen: {error}; run `kill \
                 -CONT {parent}`"
            ))
        });
    }

    let uname = rustix::system::uname();
    if matches!(arguments.command, MasterCommand::CheckConfig) {
        return check_config::run(&arguments.flags, &uname.nodename().to_string_lossy());
    }

    let config =
        Config::load(&arguments.flags, std::env::vars(), &uname.nodename().to_string_lossy())?;
    let owner_error =
        |source| MasterCliError::Owner { dir: config.data_dir.display().to_string(), source };

    // This process was already restarted as the directory's owner. Root has opened the root key and
    // the backup archive, and passes them on standard input.
    if arguments.inputs_on_stdin {
        let inputs = CommandInputs::receive(std::io::stdin()).map_err(owner_error)?;
        return run_subcommand(arguments, config, inputs, on_started).await;
    }

    // Open the root key and the backup archive with the caller's privileges. For every command but
    // `init`, then replace this process with one that runs as the owner, if that is needed.
    let inputs = open_inputs(&arguments.command, &config)?;
    let owner = Owner::of(&config.data_dir).filter(|_| arguments.command.writes_data_dir());
    let owner_command = owner.map(|owner| owner.command(&inputs));
    let MasterCommand::Init(new_root_key) = &arguments.command else {
        return match owner_command {
            // `exec` returns only if it fails.
            Some(command) => Err(owner_error(command.map_err(owner_error)?.exec())),
            None => run_subcommand(arguments, config, inputs, on_started).await,
        };
    };

    // For `init`, this process stays alive, so that it can delete the new root key if no cluster
    // gets created.
    let new_root_key = new_root_key.clone();

    // A child that was killed by a signal has no exit code. Report it as 70 (`EX_SOFTWARE`).
    let exit_code =
        |status: ExitStatus| status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(70);
    let result = match owner_command {
        Some(command) => {
            command.and_then(|mut command| command.status()).map(exit_code).map_err(owner_error)
        }
        None => run_subcommand(arguments, config.clone(), inputs, on_started).await,
    };

    new_root_key.discard_unless_bootstrapped(&config);
    result
}

/// Opens the files that `command` needs from outside the data directory, with the privileges of the
/// user who ran it. For `init`, this creates the root key.
fn open_inputs(command: &MasterCommand, config: &Config) -> Result<CommandInputs, MasterCliError> {
    let root_key = match command {
        MasterCommand::Restore(arguments) => return arguments.open(),
        MasterCommand::Init(new) => Some(new.create(config)?),
        MasterCommand::Recover(recover::RecoverCommand::Apply { root_key, .. }) => {
            Some(root_key.open()?)
        }
        MasterCommand::Recover(
            recover::RecoverCommand::Plan { .. } | recover::RecoverCommand::Skip(_),
        )
        | MasterCommand::Join { .. }
        | MasterCommand::Run
        | MasterCommand::Rejoin { .. }
        | MasterCommand::RootKey(_)
        | MasterCommand::Drain { .. }
        | MasterCommand::Undrain
        | MasterCommand::Thaw { .. }
        | MasterCommand::CheckConfig
        | MasterCommand::Check { .. } => None,
    };
    Ok(CommandInputs { root_key, archive: None })
}

/// Reads the join token from standard input, with a prompt if that is a terminal.
///
/// Fails if a token was given as a command-line `argument`, because every user of the machine can
/// see it there.
fn join_token(argument: Option<String>) -> Result<Zeroizing<String>, MasterCliError> {
    if argument.is_some() {
        let cause = "a join token must not be passed as an argument, where every user of this \
                     machine can see it; create a new one and pipe it in: saltern cluster \
                     join-token | saltern-master join";
        return Err(MasterCliError::JoinToken(cause.into()));
    }

    let read_error = |error: std::io::Error| {
        MasterCliError::JoinToken(format!(
            "cannot read the join token from standard input: {error}"
        ))
    };
    if std::io::stdin().is_terminal() {
        return prompt_secret("Join token: ").map_err(read_error);
    }

    let mut line = Zeroizing::new(String::new());
    std::io::stdin().lock().take(JOIN_TOKEN_BYTES_MAX).read_line(&mut line).map_err(read_error)?;
    Ok(Zeroizing::new(line.trim().to_owned()))
}

/// Runs the subcommand in this process and returns its exit code. Commands that use an existing
/// data directory lock it first.
///
/// `inputs` holds the root key and the backup archive, if the command needs them. `on_started` is
/// called once `run` has started the master.
async fn run_subcommand(
    arguments: Arguments,
    config: Config,
    inputs: CommandInputs,
    on_started: impl FnOnce(&Node),
) -> Result<u8, MasterCliError> {
    match arguments.command {
        MasterCommand::Init(arguments) => {
            let root_key = inputs.root_key.ok_or(MasterCliError::NoInput("root key"))?;
            let bootstrapped = bootstrap::init(
                &config,
                root_key,
                &SystemDisk,
                &SystemEntropy,
                &SystemClock::new(),
            )?;

            stdio::print_line(format!("{bootstrapped}\n\n{}", arguments.advice()))?;
            Ok(0)
        }
        MasterCommand::Join { token } => {
            let token = join_token(token)?;
            stdio::print_line(
                bootstrap::join(&config, &token, &SystemDisk, &SystemEntropy).await?,
            )?;
            Ok(0)
        }
        MasterCommand::Run => {
            // If a failure drill simulated a crash of the previous process, stay down for the rest
            // of its duration.
            saltern_members::drill::outage::wait_out_simulated_crash().await;
            let _lock = DataDirLock::acquire(&config.data_dir)?;
            enrolled::require_own_dir(&config)?;

            // The `rejoin` command line is the remedy that errors suggest for corrupt data.
            run::run(config, &arguments.flags.with_command("rejoin"), on_started).await.map(|()| 0)
        }

        // Return to the cluster under a new id, after this master's data was damaged.
        MasterCommand::Rejoin { force } => {
            let _lock = DataDirLock::acquire(&config.data_dir)?;
            enrolled::require_own_dir(&config)?;
            let disk = SystemDisk;
            let entropy = SystemEntropy;
            let clock = SystemClock::new();
            stdio::print_line(bootstrap::rejoin(&config, force, &disk, &entropy, &clock).await?)?;
            Ok(0)
        }
        MasterCommand::Restore(arguments) => {
            let _lock = DataDirLock::acquire(&config.data_dir)?;
            restore::run(config, arguments, inputs).await
        }

        // The process that replays the log runs under its parent's lock.
        MasterCommand::Recover(recover::RecoverCommand::Skip(skip)) if skip.replay => {
            skip::replay(config).await
        }

        // Rebuild a cluster that has lost a majority of its masters.
        MasterCommand::Recover(command) => {
            let _lock = DataDirLock::acquire(&config.data_dir)?;
            enrolled::require_own_dir(&config)?;
            recover::run(config, command, inputs).await
        }

        // Print this master's part of the CA's private key, or combine such parts.
        MasterCommand::RootKey(command) => {
            stdio::print_line(root_key::run(&config, &command)?)?;
            Ok(0)
        }

        // Move this master's minions and leadership to other masters.
        MasterCommand::Drain { stay, timeout } => {
            drain::drain(&config, stay, std::time::Duration::from_secs(timeout)).await.map(|()| 0)
        }
        // The caller has already handled these, before loading the configuration.
        MasterCommand::Thaw { .. } | MasterCommand::CheckConfig => Ok(0),
        MasterCommand::Undrain => drain::undrain(&config).await.map(|()| 0),
        MasterCommand::Check { output } => {
            let _lock = DataDirLock::acquire(&config.data_dir)?;
            let dir = config.data_dir.clone();

            let result = tokio::task::spawn_blocking(move || check::check_data_dir(&dir)).await;
            let report = result.map_err(|error| {
                MasterCliError::Core(format!(
                    "the check was aborted by an internal error: {error}; this is a bug, please \
                     report it"
                ))
            })?;
            let report = report.map_err(MasterCliError::Unchecked)?;
            let remedy = arguments.flags.with_command("rejoin");
            stdio::print(check::render(&report, &config.data_dir, output, &remedy))?;
            Ok(check::exit_code(&report))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_consensus::raft::GroupError;

    #[test]
    fn a_full_disk_at_startup_is_a_disk_error_not_a_configuration_error() {
        let cause = "IO error: No space left on device".to_owned();
        let opening = StoreError::Full { doing: "opening the database", path: "/d".into(), cause };
        let replaying = GroupError::Stopped(opening.to_string());
        assert_eq!(MasterCliError::Start(opening.into()).exit_code(), EXIT_DISK);
        assert_eq!(MasterCliError::Start(replaying.into()).exit_code(), EXIT_DISK);
        assert_eq!(
            MasterCliError::Start(StoreError::Locked { path: "/d".into() }.into()).exit_code(),
            78
        );
    }
}
