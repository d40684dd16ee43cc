//! The command line of `saltern-minion`.
//!
//! [`EXIT_CODES`] lists the exit codes. Every problem is printed as one line on standard error.

mod call;
mod check_config;
mod guard;
mod import;
mod render_pillar;
mod salt_call;
mod stdio;
mod tree;
mod upgrade;
mod watchdog;

use crate::agent::{Agent, AgentHandle};
use crate::config::Config;
use crate::config::keys::{MinionKeys, OneOrMany};
use crate::config::source::Configured;
use crate::dir::{DataDirLock, MinionDataDir, claim_private, lock};
use crate::disk_reserve::Reserve;
use crate::grains;
use crate::modules::Reference;
use crate::supervisor::{SupervisedExecutor, supervise};
use clap::{Args, Parser, Subcommand};
use saltern_config_loader::Schema;
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_states::upgrade::Attempt;
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::disk::SystemDisk;
use saltern_system::exit_code::{self, ExitCodes};
use saltern_system::signals::{self, StopSignals};
use saltern_system::stdio::{StderrLog, log_panics_as_errors, print_error, print_line};
use saltern_wire::MinionId;
use saltern_wire::io::{Io, Transport, TransportKind};
use std::ffi::OsString;
use std::fmt::Display;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use upgrade::{Ending, Upgrades};

/// The exit code for an invalid command line (`EX_USAGE` in sysexits.h).
const EXIT_USAGE: u8 = 64;

/// The exit code for an internal error (`EX_SOFTWARE` in sysexits.h).
const EXIT_SOFTWARE: u8 = 70;

/// The exit code for a failure that may go away on a later attempt (`EX_TEMPFAIL` in sysexits.h).
const EXIT_TEMPORARY: u8 = 75;

/// The exit code for an invalid configuration (`EX_CONFIG` in sysexits.h).
const EXIT_CONFIG: u8 = 78;

/// The exit codes of `saltern-minion`, for the help and the reference.
pub const EXIT_CODES: ExitCodes = &[
    (0, "Success, or the minion was stopped."),
    (
        1,
        "The function of `call` failed, `import` found unsupported keys, or another error \
         occurred.",
    ),
    (EXIT_USAGE, "The command line is invalid."),
    (EXIT_SOFTWARE, "The minion had an internal error."),
    (
        EXIT_TEMPORARY,
        "The failure is temporary, for example because the host has no name yet. Try again.",
    ),
    (EXIT_CONFIG, "The configuration or the data directory is invalid."),
];

/// The maximum number of threads for blocking functions. The threads exist only while they are
/// needed, so an idle minion has none.
const BLOCKING_THREADS_MAX: usize = 8;

/// The end of `--help`.
const AFTER_HELP: &str = "\
Examples:
  saltern-minion --master m1.example.org --ca-fingerprint FINGERPRINT
  saltern-minion call test.ping
  saltern-minion fingerprint";

/// Run the Saltern minion, which executes jobs from the masters on this host
#[derive(Debug, Parser)]
#[command(name = "saltern-minion", version, args_conflicts_with_subcommands = true)]
#[command(after_help = format!("{AFTER_HELP}\n\n{}", exit_code::help_section(EXIT_CODES)))]
pub struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    settings: SettingsArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Connect to the masters and run jobs until stopped (the default command)
    #[command(after_help = "Examples:\n  saltern-minion run --config /etc/saltern/minion.yaml\n  \
                            saltern-minion run --master m1.example.org,m2.example.org \
                            --ca-fingerprint FINGERPRINT")]
    Run {
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Run one function on this host and print its result, without creating a job
    #[command(
        after_help = "Examples:\n  saltern-minion call grains.item os\n  saltern-minion call \
                      --output json pillar.items\n  saltern-minion call --file-root ./salt \
                      state.apply nginx test=True"
    )]
    Call(call::CallArgs),
    /// Report everything that would keep this minion from starting, without changing anything
    #[command(after_help = "The minion may be running. Exits with 78 if there is a problem.\n\n\
                            Example:\n  saltern-minion check-config && systemctl restart \
                            saltern-minion")]
    CheckConfig {
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Convert the configuration of a Salt minion to minion.yaml
    ///
    /// The minion keeps its id, its static grains and its options. The command lists what became of
    /// each key, and exits with 1 if one is unsupported. It changes nothing in Salt's directory.
    #[command(after_help = "Examples:\n  saltern-minion import\n  saltern-minion import --dry-run")]
    Import(import::ImportArgs),
    /// Assess or test a state tree (used internally by `saltern migrate assess` and
    /// `saltern files test`)
    #[command(hide = true)]
    Tree(tree::TreeArgs),
    /// Print the fingerprint of this minion's key
    ///
    /// Compare it with the output of `saltern key show` before you accept the key. If the minion
    /// has no key yet, this command generates one.
    #[command(after_help = "Example:\n  saltern-minion fingerprint")]
    Fingerprint {
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Serve requests on standard input and output (used internally by `salt-ssh` and `saltern`)
    #[command(hide = true)]
    Stdio,
    /// Install this program as standard input describes (used internally by new machines)
    #[command(hide = true)]
    Install,
    /// Remove an installed minion and its key (used internally by the driver saltify)
    #[command(hide = true)]
    Uninstall {
        /// The id under which the minion was installed
        id: MinionId,
    },
    /// Run one step of an adoption (used internally by `saltern migrate adopt`)
    #[command(hide = true)]
    Adopt {
        /// The step
        step: stdio::adopt::Step,
    },
    /// Render the pillar of another host (used internally by salt-ssh)
    #[command(hide = true)]
    RenderPillar,
    /// Run one job that is read from standard input (used internally by the minion)
    #[command(hide = true)]
    Supervise {
        /// The minion's data directory
        #[arg(long)]
        data_dir: PathBuf,
        /// Whether the minion reaches its masters only through an SSH login
        #[arg(long)]
        attached: bool,
    },
    /// Confirm or undo a guarded state run whose process has died (used internally by the minion)
    #[command(hide = true)]
    Guard {
        /// The minion's data directory
        #[arg(long)]
        data_dir: PathBuf,
    },
    /// Check that the minion could start and reach a master (used internally by guarded runs)
    #[command(hide = true)]
    Probe {
        #[command(flatten)]
        settings: SettingsArgs,
    },
}

#[derive(Debug, Clone, Default, Args)]
struct SettingsArgs {
    /// The configuration file [default: /etc/saltern/minion.yaml, if it exists]
    #[arg(short, long, value_name = "FILE", env = "SALTERN_MINION_CONFIG")]
    config: Option<PathBuf>,
    /// A directory to read instead of /etc/saltern, with minion.yaml or Salt's file `minion`. It
    /// overrides --config
    #[arg(long, value_name = "DIR")]
    config_dir: Option<PathBuf>,
    /// The minion's id [default: the id saved in the data directory, or else the host's FQDN]
    #[arg(long)]
    id: Option<String>,
    /// The addresses of masters, separated by commas. The default port is 4506
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
    master: Vec<String>,
    /// The fingerprint of the cluster's CA, as shown by `saltern cluster status`
    #[arg(long, value_name = "HEX")]
    ca_fingerprint: Option<String>,
    /// The directory for the minion's key, job records and unsent results
    /// [default: /var/lib/saltern/minion]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// The log level (error, warn, info, debug or trace), or a filter such as saltern_minion=debug
    #[arg(short, long, value_name = "LEVEL")]
    log_level: Option<String>,
}

impl SettingsArgs {
    /// Loads the configuration from the files, the environment and these flags.
    fn load(self) -> Result<Config, MinionCliError> {
        let (configured, flags) = self.read();
        build_config(configured, flags)
    }

    /// Loads the configuration like [`Self::load`], unless an upgrade has replaced this program.
    /// In that case the new program takes over the process.
    fn load_or_hand_over(self) -> Result<Config, MinionCliError> {
        let (configured, flags) = self.read();
        build_config_or_hand_over(configured, flags)
    }

    /// Returns the absolute path of the main configuration file, which need not exist.
    fn main_file(&self) -> PathBuf {
        let path = match &self.config_dir {
            Some(dir) => dir.join("minion.yaml"),
            None => self.config.clone().unwrap_or_else(|| MinionKeys::DEFAULT_FILE.into()),
        };
        std::path::absolute(&path).unwrap_or(path)
    }

    /// Reads the configuration files. Also returns the keys that these flags set.
    fn read(self) -> (Configured, MinionKeys) {
        let keys = MinionKeys {
            id: self.id,
            master: (!self.master.is_empty()).then_some(OneOrMany::Many(self.master)),
            ca_fingerprint: self.ca_fingerprint,
            data_dir: self.data_dir,
            log_level: self.log_level,
            ..MinionKeys::default()
        };

        (Configured::read(self.config.as_deref(), self.config_dir.as_deref()), keys)
    }
}

/// Builds the configuration from the `configured` files, the environment and `flags`. Fails with
/// one line for each problem.
fn build_config(configured: Configured, flags: MinionKeys) -> Result<Config, MinionCliError> {
    print_warnings(&configured);
    require_valid(configured.build(variables(), flags, &grains::hostname()))
}

/// Builds the configuration like [`build_config`], unless an upgrade has replaced this program. In
/// that case the new program takes over the process. Also fails if root must not use the data
/// directory.
fn build_config_or_hand_over(
    configured: Configured,
    flags: MinionKeys,
) -> Result<Config, MinionCliError> {
    print_warnings(&configured);
    let built = configured.build(variables(), flags, &grains::hostname());

    // A key that is unknown here may be valid for the new program, so problems do not count yet.
    if let (Some(config), _) = &built {
        upgrade::hand_over(&config.data_dir);
    }

    let config = require_valid(built)?;
    claim_private(&config.data_dir).map_err(MinionCliError::config)?;
    Ok(config)
}

/// Prints the warnings about the configuration files to stderr. Logging is not set up yet, because
/// it depends on these files.
fn print_warnings(configured: &Configured) {
    for warning in &configured.warnings {
        print_error(format_args!("warning: {warning}"));
    }
}

/// Returns the configuration that was `built`. Fails with one line for each of its problems.
fn require_valid(built: (Option<Config>, Vec<String>)) -> Result<Config, MinionCliError> {
    match built {
        (Some(config), problems) if problems.is_empty() => Ok(config),
        (Some(_) | None, problems) => Err(MinionCliError::config(problems.join("\n"))),
    }
}

/// Returns the environment variables. A name that is not UTF-8 cannot be a setting, and is skipped.
fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| {
        Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
    })
}

/// A failure of the program: a message with one line for each problem, and a non-zero exit code.
struct MinionCliError {
    message: String,
    code: u8,
}

impl MinionCliError {
    /// Creates an error with the exit code for an invalid configuration.
    fn config(error: impl Display) -> Self {
        Self { message: error.to_string(), code: EXIT_CONFIG }
    }

    /// Prints each line of the message after `prefix`, and returns the exit code.
    fn report(self, prefix: &str) -> ExitCode {
        for line in self.message.lines() {
            print_error(format_args!("{prefix}: {line}"));
        }
        self.code.into()
    }

    /// Creates an error with the general exit code 1.
    fn other(error: impl Display) -> Self {
        Self { message: error.to_string(), code: 1 }
    }
}

/// Parses the command line, runs the chosen subcommand and returns the program's exit code.
/// `reference` holds the pages that `sys.doc` shows.
pub fn main(arguments: impl Iterator<Item = OsString>, reference: Reference) -> ExitCode {
    saltern_states::MINION_CHECK.get_or_init(|| crate::config::roster::check_for_machine);

    let arguments: Vec<OsString> = arguments.collect();
    if arguments.first().is_some_and(|program| std::path::Path::new(program).ends_with("salt-call"))
    {
        return salt_call::main(&arguments, reference);
    }

    let cli = match Cli::try_parse_from(arguments) {
        Ok(cli) => cli,
        Err(error) => {
            // Nothing can be done about a closed terminal.
            let _ = error.print();
            return if error.use_stderr() { ExitCode::from(EXIT_USAGE) } else { ExitCode::SUCCESS };
        }
    };

    let result = match cli.command.unwrap_or(Command::Run { settings: cli.settings }) {
        Command::Run { settings } => {
            guard::prepare_start(&settings);
            settings.load_or_hand_over().and_then(|config| run(Config { reference, ..config }))
        }
        Command::Call(arguments) => call::run(arguments, reference),
        Command::CheckConfig { settings } => check_config::run(settings),
        Command::Import(arguments) => import::run(arguments),
        Command::Tree(arguments) => tree::run(arguments, reference),
        Command::Fingerprint { settings } => {
            settings.load().and_then(|config| print_fingerprint(&config))
        }
        Command::Stdio => stdio::run(reference),
        Command::Install => stdio::unattended::install(),
        Command::Uninstall { id } => stdio::unattended::uninstall(&id),
        Command::Adopt { step } => stdio::adopt::run(step),
        Command::RenderPillar => render_pillar::run(reference),
        Command::Supervise { data_dir, attached } => run_supervisor(data_dir, reference, attached),
        Command::Guard { data_dir } => guard::run(&data_dir, reference),
        Command::Probe { settings } => guard::probe(&settings),
    };

    result.unwrap_or_else(|failure| failure.report("saltern-minion"))
}

/// Builds a single-threaded Tokio runtime. One thread is enough, because the minion consists of a
/// few tasks that mostly wait.
fn build_runtime() -> Result<tokio::runtime::Runtime, MinionCliError> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_keep_alive(Duration::from_secs(2));
    builder.build().map_err(MinionCliError::other)
}

/// Runs `work`, which is one function call or job, on a new runtime and returns its output.
///
/// If the work was cancelled, its blocking thread gets two more seconds. This is enough to finish
/// writing a file, but a long loop in a template cannot delay the exit further.
fn run_once<T>(work: impl Future<Output = T>) -> Result<T, MinionCliError> {
    let runtime = build_runtime()?;
    let result = runtime.block_on(work);
    runtime.shutdown_timeout(Duration::from_secs(2));
    Ok(result)
}

/// Sends the log to standard error. `level` is a log level or a `tracing` filter, and `format` is
/// `text` or `json`. Fails if either is invalid.
fn start_logging(level: &str, format: &str) -> Result<(), MinionCliError> {
    start_logging_to(level, format, StderrLog)
}

/// Sends the log to `writer`. Otherwise behaves like [`start_logging`].
fn start_logging_to(
    level: &str,
    format: &str,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> Result<(), MinionCliError> {
    use std::io::IsTerminal;

    let filter = log_filter(level)?;
    log_panics_as_errors();
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer);
    let subscriber = subscriber.with_target(false);
    if log_is_json(format)? {
        subscriber.json().flatten_event(true).with_span_list(false).init();
    } else {
        subscriber.with_ansi(std::io::stderr().is_terminal()).init();
    }

    Ok(())
}

/// Parses the key `log_level`.
fn log_filter(level: &str) -> Result<EnvFilter, MinionCliError> {
    EnvFilter::try_new(level).map_err(|error| {
        MinionCliError::config(format!(
            "invalid log_level {level:?}: {error}; use error, warn, info, debug, trace or a \
             filter such as saltern_minion=debug"
        ))
    })
}

/// Returns whether the key `log_format` selects JSON. Fails if it is neither `json` nor `text`.
fn log_is_json(format: &str) -> Result<bool, MinionCliError> {
    match format {
        "text" => Ok(false),
        "json" => Ok(true),
        other => {
            Err(MinionCliError::config(format!("invalid log_format {other:?}; use text or json")))
        }
    }
}

/// Returns whether `id` is a default name of an unnamed host, such as `localhost` or `127.0.0.1`.
fn is_placeholder(id: &MinionId) -> bool {
    let host = id.as_str().split('.').next().unwrap_or_default().trim_matches('-');
    matches!(
        host.to_ascii_lowercase().as_str(),
        "localhost" | "localhost4" | "localhost6" | "ip6-localhost" | "ip6-loopback" | "none"
    ) || id
        .as_str()
        .parse::<std::net::Ipv4Addr>()
        .is_ok_and(|address| address.is_loopback() || address.is_unspecified())
}

/// Chooses the minion's id and saves it in the data directory. A configured id has priority, then
/// the id saved by the last run, then the host name.
///
/// Fails if the id is a placeholder such as `localhost`, or if it cannot be read or saved.
fn resolve_id(config: &Config) -> Result<MinionId, MinionCliError> {
    let dir = MinionDataDir::at(Arc::new(Reserve::of(&config.data_dir)), &config.data_dir);
    let saved_id =
        if config.id_is_hostname { dir.id().map_err(MinionCliError::config)? } else { None };
    let id = config.effective_id(saved_id, grains::host_facts);
    check_id(&id, config)?;

    dir.store_id(&id).map_err(MinionCliError::config)?;
    Ok(id)
}

/// Fails if `id` is a placeholder such as `localhost`.
fn check_id(id: &MinionId, config: &Config) -> Result<(), MinionCliError> {
    if is_placeholder(id) {
        let line = format!(
            "cannot use {id} as the minion id, because it is the default name of an unnamed host; \
             set the host name, or set `id` in the minion's configuration"
        );

        // The host may get its name later during boot, so let systemd try again.
        return Err(MinionCliError {
            message: line,
            code: if config.id_is_hostname { EXIT_TEMPORARY } else { EXIT_CONFIG },
        });
    }

    Ok(())
}

/// Runs the minion until it is stopped, holding the lock on its data directory.
fn run(mut config: Config) -> Result<ExitCode, MinionCliError> {
    start_logging(&config.log_level, &config.log_format)?;
    crate::agent::check_masters(&config).map_err(MinionCliError::config)?;

    let lock = lock(&config.data_dir).map_err(MinionCliError::config)?;
    config.id = resolve_id(&config)?;
    let salt_dir = std::path::Path::new(saltern_salt_config::DIR_DEFAULT);
    if let Some(warning) = crate::config::salt_import::warning_about(salt_dir, &config) {
        tracing::warn!("{warning}");
    }

    let upgrades = Upgrades::open(&mut config)
        .map_err(|error| MinionCliError { message: error.to_string(), code: EXIT_TEMPORARY })?;

    let runtime = build_runtime()?;
    let result = runtime.block_on(serve(config, lock, upgrades));

    // A function that hangs in the kernel must not delay the exit. Blocking threads hold nothing
    // that must be persisted, so they are not awaited.
    runtime.shutdown_background();
    result
}

/// Runs the agent (the minion's main loop) until a stop signal arrives, or until an upgrade
/// replaces the program of this process. Starts the agent again after an upgrade that has failed.
///
/// Fails if the agent cannot start, or if its loop ends unexpectedly.
async fn serve(
    mut config: Config,
    mut lock: DataDirLock,
    mut upgrades: Upgrades,
) -> Result<ExitCode, MinionCliError> {
    let mut stop_signals = StopSignals::listen().map_err(MinionCliError::other)?;
    signals::log_user_signals().map_err(MinionCliError::other)?;

    while let Some(attempt) = run_agent(config.clone(), &mut upgrades, &mut stop_signals).await? {
        drop(lock);
        match upgrades.try_program(&attempt, &config.data_dir, &mut stop_signals).await {
            Ending::RolledBack(regained) => lock = regained,
            Ending::Stopped => break,
        }
        config.startup.is_repeated = true;
    }

    Ok(ExitCode::SUCCESS)
}

/// Starts the agent, and stops it when a stop signal arrives or a job begins an upgrade. Returns
/// that upgrade, or `None` for a signal.
///
/// Fails if the agent cannot start, or if its loop ends unexpectedly.
async fn run_agent(
    config: Config,
    upgrades: &mut Upgrades,
    stop_signals: &mut StopSignals,
) -> Result<Option<Attempt>, MinionCliError> {
    let transport = build_transport(&config)?;

    for name in saltern_states::policy::unknown_disabled_names(&config.states.salt) {
        tracing::warn!(
            name,
            "disable_modules or disable_states lists a name that no built-in module has; correct \
             or remove it, unless it is a custom module"
        );
    }

    // Start the agent, and report readiness to systemd.
    let id = config.id.clone();
    let masters = config.masters.clone();
    let data_dir = config.data_dir.clone();
    let is_attached = false;
    let agent = start_agent(config, transport, is_attached)?;
    tracing::info!(
        %id,
        fingerprint = %agent.status().fingerprint,
        ?masters,
        "saltern-minion {}",
        env!("CARGO_PKG_VERSION")
    );
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::debug!(%error, "cannot notify systemd that the minion is ready");
    }

    // Until the agent has to stop, relay local calls to the masters and feed the watchdog.
    let relay = upgrades.relay(agent.relay());
    let mut is_outdated = false;
    let attempt = tokio::select! {
        () = stop_signals.next() => None,
        attempt = upgrades.next(&agent) => Some(attempt),
        () = saltern_states::masters::serve(&data_dir, relay) => None,
        () = guard::restart_requested(&data_dir) => {
            is_outdated = true;
            None
        }
        never = watchdog::feed(&agent) => match never {},
        // A process without its loop would look alive and take no job; exit, so that the service
        // manager restarts it.
        () = agent.ended() => {
            return Err(MinionCliError {
                message: "the minion's main loop stopped with an internal error; this is a bug, \
                          restart the minion".into(),
                code: EXIT_SOFTWARE,
            });
        }
    };

    if is_outdated {
        tracing::info!("restarting, because an undo has restored the configuration");
        agent.stop().await;
        let error = upgrade::start_again();
        return Err(MinionCliError::other(format!("cannot restart the minion: {error}")));
    }

    // The service keeps running during an upgrade. Outside systemd this does nothing.
    if attempt.is_none() {
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    }
    agent.stop().await;
    Ok(attempt)
}

/// Creates the transport with which the minion dials its masters.
fn build_transport(config: &Config) -> Result<Arc<dyn Transport>, MinionCliError> {
    let limits = ConnectionLimits {
        congestion: config.tcp_congestion.clone(),
        ..ConnectionLimits::default()
    };

    let mut transport = ZmqTransport::new(limits).map_err(MinionCliError::other)?;
    if config.transport == TransportKind::Quic {
        transport.prefer_quic();
    }
    Ok(Arc::new(transport))
}

/// Combines `transport` with the host's clock, entropy and disk.
fn system_io(config: &Config, transport: Arc<dyn Transport>) -> Io {
    Io {
        transport,
        clock: Arc::new(SystemClock::new()),
        entropy: Arc::new(SystemEntropy),
        disk: Arc::new(Reserve::of(&config.data_dir)),
    }
}

/// Starts an agent that reaches its masters through `transport`, and runs each job in a supervisor
/// process. `is_attached` tells whether that transport is an SSH login.
///
/// Fails if the data directory cannot be opened.
fn start_agent(
    config: Config,
    transport: Arc<dyn Transport>,
    is_attached: bool,
) -> Result<AgentHandle, MinionCliError> {
    let io = system_io(&config, transport);
    let dir =
        MinionDataDir::open(io.disk.clone(), &config.data_dir).map_err(MinionCliError::config)?;
    let executor = Arc::new(SupervisedExecutor::new("/proc/self/exe", dir).attached(is_attached));
    Agent::start(config, io, executor).map_err(MinionCliError::config)
}

/// Prints the fingerprint of the minion's key, generating the key first if there is none.
fn print_fingerprint(config: &Config) -> Result<ExitCode, MinionCliError> {
    claim_private(&config.data_dir).map_err(MinionCliError::config)?;
    let dir = MinionDataDir::at(Arc::new(SystemDisk), &config.data_dir);
    let has_key = dir.has_identity().map_err(MinionCliError::config)?;

    // Take the lock before generating a key, because a running minion may be generating one too.
    let _lock =
        if has_key { None } else { Some(lock(&config.data_dir).map_err(MinionCliError::config)?) };
    let identity = dir.identity(&SystemEntropy).map_err(MinionCliError::config)?;
    print_line(identity.public_key().fingerprint()).map_err(MinionCliError::other)?;
    Ok(ExitCode::SUCCESS)
}

/// Runs one job, which is read from standard input, and stores its outcome. The agent starts one
/// such process (a supervisor) per job. `root` is the minion's data directory.
fn run_supervisor(
    root: PathBuf,
    reference: Reference,
    is_attached: bool,
) -> Result<ExitCode, MinionCliError> {
    let dir = MinionDataDir::at(Arc::new(Reserve::of(&root)), root);
    let clock = Arc::new(SystemClock::new());
    run_once(supervise(dir, clock, reference, is_attached))?.map_err(MinionCliError::other)?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clap_definition_is_valid() {
        use clap::CommandFactory;
        Cli::command().debug_assert();
    }
}
