//! The command line of `saltern-minion`.
//!
//! Exit codes: 0 success · 1 a function failed · 64 the command line is wrong · 70 a fault of the
//! minion itself · 75 the host has no name yet · 78 the configuration or the data directory is
//! wrong. Every error is one line on standard error.

mod call;
mod nested;
mod tree;
mod watchdog;

use crate::agent::Agent;
use crate::config::keys::{MinionKeys, OneOrMany};
use crate::config::{Config, Flags, load};
use crate::dir::{Directory, lock};
use crate::grains;
use crate::reserve::Reserve;
use crate::supervisor::{Supervised, supervise};
use clap::{Args, Parser, Subcommand};
use saltern_pubsub::clock::{SystemClock, SystemEntropy};
use saltern_pubsub::disk::SystemDisk;
use saltern_pubsub::signals::{self, StopSignals};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_wire::MinionId;
use saltern_wire::io::Io;
use std::ffi::OsString;
use std::fmt::Display;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tracing_subscriber::EnvFilter;

/// sysexits.h: the command line is wrong.
const EXIT_USAGE: u8 = 64;

/// sysexits.h: a fault of the program itself.
const EXIT_SOFTWARE: u8 = 70;

/// sysexits.h: it may work later.
const EXIT_TEMPORARY: u8 = 75;

/// sysexits.h: something is configured wrong.
const EXIT_CONFIG: u8 = 78;

/// Threads for functions that block. They live while they are needed only; a minion at rest has
/// none.
const BLOCKING_THREADS_MAX: usize = 8;

/// The minion of Saltern: takes jobs from any master of its cluster.
#[derive(Debug, Parser)]
#[command(name = "saltern-minion", version, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    settings: SettingsArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Attaches to a master and takes jobs until it is stopped. The default.
    Run {
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Runs one function here and now, without a master.
    Call(call::CallArgs),
    /// Assesses or tests a state tree. `saltern` starts it; people do not.
    #[command(hide = true)]
    Tree(tree::TreeArgs),
    /// Prints the fingerprint of this minion's key, to compare with what `saltern key list` shows.
    Fingerprint {
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Runs one job, which comes on standard input. The minion starts it; people do not.
    #[command(hide = true)]
    Supervise {
        /// The data directory.
        #[arg(long)]
        data_dir: PathBuf,
    },
}

#[derive(Debug, Clone, Default, Args)]
struct SettingsArgs {
    /// The configuration file [default: /etc/saltern/minion.yaml, if it exists]
    #[arg(short, long, env = "SALTERN_MINION_CONFIG")]
    config: Option<PathBuf>,
    /// The minion's id [default: that of the last run, else the host's name]
    #[arg(long)]
    id: Option<String>,
    /// Masters, comma separated, HOST or HOST:PORT
    #[arg(long, value_delimiter = ',')]
    master: Vec<String>,
    /// SHA-256 of the cluster CA's key
    #[arg(long)]
    ca_fingerprint: Option<String>,
    /// Where key, journal and outbox are kept
    #[arg(long)]
    data_dir: Option<String>,
    /// error, warn, info, debug or trace, or a filter of tracing
    #[arg(short, long)]
    log_level: Option<String>,
}

impl SettingsArgs {
    fn load(self) -> Result<Config, MinionCliError> {
        let keys = MinionKeys {
            id: self.id,
            master: (!self.master.is_empty()).then_some(OneOrMany::Many(self.master)),
            ca_fingerprint: self.ca_fingerprint,
            data_dir: self.data_dir,
            log_level: self.log_level,
            ..MinionKeys::default()
        };

        // A name that is no UTF-8 is none of ours.
        let environment =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
        let environment =
            environment.map(|(name, value)| (name, value.to_string_lossy().into_owned()));
        load(Flags { config: self.config, keys }, environment, &grains::hostname())
            .map_err(MinionCliError::config)
    }
}

/// Why the program ends with another code than 0: one line, and the code.
struct MinionCliError {
    line: String,
    code: u8,
}

impl MinionCliError {
    fn config(error: impl Display) -> Self {
        Self { line: error.to_string(), code: EXIT_CONFIG }
    }

    fn other(error: impl Display) -> Self {
        Self { line: error.to_string(), code: 1 }
    }
}

/// The whole program.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let cli = match Cli::try_parse_from(arguments) {
        Ok(cli) => cli,
        Err(error) => {
            // Nothing can be done about a closed terminal.
            let _ = error.print();
            return if error.use_stderr() { ExitCode::from(EXIT_USAGE) } else { ExitCode::SUCCESS };
        }
    };

    let result = match cli.command.unwrap_or(Command::Run { settings: cli.settings }) {
        Command::Run { settings } => settings.load().and_then(run),
        Command::Call(arguments) => call::run(arguments),
        Command::Tree(arguments) => tree::run(arguments),
        Command::Fingerprint { settings } => {
            settings.load().and_then(|config| fingerprint(&config))
        }
        Command::Supervise { data_dir } => supervise_here(data_dir),
    };

    match result {
        Ok(code) => code,
        Err(failed) => {
            // A supervisor's standard error may be a pipe whose reader is gone.
            let _ = writeln!(std::io::stderr(), "saltern-minion: {}", failed.line);
            ExitCode::from(failed.code)
        }
    }
}

/// One thread runs the whole minion: a handful of tasks that wait.
fn runtime() -> Result<tokio::runtime::Runtime, MinionCliError> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_keep_alive(Duration::from_secs(2));
    builder.build().map_err(MinionCliError::other)
}

/// Runs one call or job. If that was stopped, its thread may finish the file that it writes, but
/// not a template's long loop.
fn run_once<T>(work: impl Future<Output = T>) -> Result<T, MinionCliError> {
    let runtime = runtime()?;
    let result = runtime.block_on(work);
    runtime.shutdown_timeout(Duration::from_secs(2));
    Ok(result)
}

fn start_logging(level: &str, format: &str) -> Result<(), MinionCliError> {
    use std::io::IsTerminal;

    let filter = EnvFilter::try_new(level).map_err(|error| {
        MinionCliError::config(format!(
            "log_level {level:?} is neither a level nor a filter: {error}"
        ))
    })?;

    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    let subscriber = subscriber.with_target(false);
    match format {
        "text" => subscriber.with_ansi(std::io::stderr().is_terminal()).init(),
        "json" => subscriber.json().flatten_event(true).with_span_list(false).init(),
        other => {
            return Err(MinionCliError::config(format!(
                "log_format {other:?} is neither text nor json"
            )));
        }
    }

    Ok(())
}

/// Whether `id` is what hosts are called before they have a name.
fn is_placeholder(id: &MinionId) -> bool {
    let host = id.as_str().split('.').next().unwrap_or_default().trim_matches('-');
    matches!(
        host,
        "localhost" | "localhost4" | "localhost6" | "ip6-localhost" | "ip6-loopback" | "none"
    ) || id
        .as_str()
        .parse::<std::net::Ipv4Addr>()
        .is_ok_and(|address| address.is_loopback() || address.is_unspecified())
}

/// The id to run under: the configured one, else the one of the last run, else the host's name.
fn settle_id(config: &Config) -> Result<MinionId, MinionCliError> {
    let dir = Directory::at(Arc::new(Reserve::of(&config.data_dir)), &config.data_dir);
    let kept = if config.id_is_hostname { dir.id().map_err(MinionCliError::config)? } else { None };
    let id = kept.unwrap_or_else(|| config.id.clone());
    if is_placeholder(&id) {
        let line = format!(
            "{id} is the default name of an unnamed host: give this host a name, or set `id`"
        );

        // The host's name may only be late, so systemd is to try again.
        return Err(MinionCliError {
            line,
            code: if config.id_is_hostname { EXIT_TEMPORARY } else { EXIT_CONFIG },
        });
    }

    dir.keep_id(&id).map_err(MinionCliError::config)?;
    Ok(id)
}

fn run(mut config: Config) -> Result<ExitCode, MinionCliError> {
    start_logging(&config.log_level, &config.log_format)?;
    if config.masters.is_empty() {
        return Err(MinionCliError::config(crate::agent::StartError::NoMaster));
    }
    if config.ca_fingerprint.is_none() {
        return Err(MinionCliError::config(crate::agent::StartError::NoPin));
    }

    let _lock = lock(&config.data_dir).map_err(MinionCliError::config)?;
    config.id = settle_id(&config)?;
    let runtime = runtime()?;
    let result = runtime.block_on(serve(config));

    // A function that hangs in the kernel must not hold up the end; nothing that has to be kept is
    // in such a thread.
    runtime.shutdown_background();
    result
}

async fn serve(config: Config) -> Result<ExitCode, MinionCliError> {
    let mut stop_signals = StopSignals::listen().map_err(MinionCliError::other)?;
    signals::log_user_signals().map_err(MinionCliError::other)?;
    let limits = ConnectionLimits {
        congestion: config.tcp_congestion.clone(),
        ..ConnectionLimits::default()
    };

    let io = Io {
        transport: Arc::new(ZmqTransport::new(limits).map_err(MinionCliError::other)?),
        clock: Arc::new(SystemClock::new()),
        entropy: Arc::new(SystemEntropy),
        disk: Arc::new(Reserve::of(&config.data_dir)),
    };

    let dir = Directory::open(io.disk.clone(), &config.data_dir).map_err(MinionCliError::config)?;
    let executor = Arc::new(Supervised::new("/proc/self/exe", dir));
    let id = config.id.clone();
    let masters = config.masters.clone();
    let data_dir = config.data_dir.clone();
    let agent = Agent::start(config, io, executor).map_err(MinionCliError::config)?;
    tracing::info!(%id, fingerprint = %agent.status().fingerprint, ?masters, "saltern-minion {}", env!("CARGO_PKG_VERSION"));
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::debug!(%error, "systemd was not told");
    }

    tokio::select! {
        () = stop_signals.next() => {}
        () = saltern_states::masters::serve(&data_dir, agent.relay()) => {}
        never = watchdog::feed(&agent) => match never {},
        // A process without its loop would look alive and take no job; exit, so that the service
        // manager restarts it.
        () = agent.ended() => {
            return Err(MinionCliError { line: "the agent's loop ended with an internal error".into(), code: EXIT_SOFTWARE });
        }
    }

    // Outside systemd this does nothing.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    agent.stop().await;
    Ok(ExitCode::SUCCESS)
}

fn fingerprint(config: &Config) -> Result<ExitCode, MinionCliError> {
    let dir = Directory::at(Arc::new(SystemDisk), &config.data_dir);
    let known = dir.has_identity().map_err(MinionCliError::config)?;

    // The key is made here if need be, but not while a minion may be making it.
    let _lock =
        if known { None } else { Some(lock(&config.data_dir).map_err(MinionCliError::config)?) };
    let identity = dir.identity(&SystemEntropy).map_err(MinionCliError::config)?;
    println!("{}", identity.public_key().fingerprint());
    Ok(ExitCode::SUCCESS)
}

fn supervise_here(root: PathBuf) -> Result<ExitCode, MinionCliError> {
    let dir = Directory::at(Arc::new(Reserve::of(&root)), root);
    let clock = Arc::new(SystemClock::new());
    run_once(supervise(dir, clock))?.map_err(MinionCliError::other)?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        use clap::CommandFactory;
        Cli::command().debug_assert();
    }
}
