//! The command line of `saltern-swarm`. The same program runs as the parent process (the
//! supervisor) or, with the hidden flag `--worker`, as one of the worker processes that run the
//! minions.

use crate::{SwarmConfig, supervisor, worker, workers_needed};
use anyhow::{Context, ensure};
use clap::Parser;
use saltern_minion::agent::StartError;
use saltern_minion::config::keys::{MinionKeys, OneOrMany};
use saltern_minion::config::{Flags, load};
use saltern_pubsub::zmq::raise_descriptor_limit;
use saltern_system::exit_code::{self, ExitCodes};
use saltern_system::stdio::{self, StderrLog};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tracing_subscriber::EnvFilter;

/// The exit code for an internal error (`EX_SOFTWARE` in sysexits.h).
const EXIT_SOFTWARE: u8 = 70;

/// The exit code for a configuration error (`EX_CONFIG` in sysexits.h).
const EXIT_CONFIG: u8 = 78;

/// The exit codes of `saltern-swarm`, for the help and the reference.
pub const EXIT_CODES: ExitCodes = &[
    (0, "Success, or the swarm was stopped."),
    (2, "The command line cannot be parsed."),
    (EXIT_SOFTWARE, "The swarm failed while it was starting or running."),
    (EXIT_CONFIG, "The options or the minion configuration are invalid."),
];

/// The number of threads on which a worker process runs its simulated minions.
const WORKER_THREADS: usize = 2;

/// The maximum number of threads in a worker process that wait for the disk. This is also the
/// number of minions whose writes can share one fsync.
const WORKER_BLOCKING_THREADS_MAX: usize = 48;

/// The stack size of a worker process's threads, in bytes. The Salt functions that simulated
/// minions run need little stack.
const STACK_BYTES: usize = 1024 * 1024;

const AFTER_HELP: &str = "\
The simulated minions use real keys, handshakes, sessions and subscriptions. Unless you pass
--roots, they only run functions that do not change the host, such as test.*, grains.* and
status.*. They refuse cmd.*.

Their ids are PREFIX-1, PREFIX-2 and so on. Accept their keys with `saltern key accept 'PREFIX-*'`.
They all connect from one address, so set `connections_per_address_max` on the masters to at least
twice the number of minions.

Standard output has one JSON object per line: {\"figures\":…} with statistics at the interval set by
--every, {\"event\":…} if you pass --events, and {\"done\":…} for each command.

Commands (one per line, on standard input or on the --control socket):
  stop [HOW-MANY]     Stop minions
  start               Start all stopped minions
  restart [HOW-MANY]  Restart minions
  cut [HOW-MANY]      Close the connections of minions, which then reconnect
  freeze [HOW-MANY]   Pause minions, but leave their connections open
  thaw                Resume all frozen minions
  mark NAME           Report how many minions ran `test.echo mark:NAME`, and when
  job JID             Report how many minions started the job, and when
  figures             Report the current statistics
  quit                Stop the swarm, as SIGTERM does

HOW-MANY is a number, a percentage such as 30%, or all (the default).

Example:
  saltern-swarm --count 1000 --master 10.0.0.1,10.0.0.2 --ca-fingerprint SHA256 \\
    --data-dir /var/tmp/swarm";

/// Runs many minions on this machine, to test how much load the masters can handle.
#[derive(Debug, Clone, Parser)]
#[command(name = "saltern-swarm", version, after_help = format!("{AFTER_HELP}\n\n{}", exit_code::help_section(EXIT_CODES)))]
pub struct SwarmArgs {
    /// Number of minions
    #[arg(long)]
    count: usize,
    /// Number of worker processes [default: as many as the open-file limit requires]
    #[arg(long)]
    workers: Option<usize>,
    /// Directory for the minions' keys, job records and unsent returns
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Prefix of the minion ids
    #[arg(long, default_value = "web")]
    prefix: String,
    /// Number of minions to start per second
    #[arg(long, default_value_t = 500)]
    per_second: usize,
    /// Seconds between lines of statistics ("figures")
    #[arg(long, default_value_t = 1.0)]
    every: f64,
    /// Print an event whenever a minion becomes ready or stops being ready
    #[arg(long)]
    events: bool,
    /// Run state.*, cp.* and pillar.*, with DIR/ID as each minion's root directory. Commands and
    /// package operations affect this machine
    #[arg(long, value_name = "DIR")]
    roots: Option<PathBuf>,
    /// Unix socket on which to accept commands
    #[arg(long)]
    control: Option<PathBuf>,
    /// Minion configuration file that applies to all minions. Without it, only these flags are used
    #[arg(short, long)]
    config: Option<PathBuf>,
    /// Masters, comma separated, HOST or HOST:PORT
    #[arg(long, visible_alias = "masters", value_delimiter = ',')]
    master: Vec<String>,
    /// SHA-256 of the cluster CA's key
    #[arg(long)]
    ca_fingerprint: Option<String>,
    /// Log level for all minions: error, warn, info, debug, trace, or a `tracing` filter
    #[arg(short, long, default_value = "error")]
    log_level: String,
    /// Run as the worker with this number. Only the supervisor passes this flag.
    #[arg(long, hide = true)]
    worker: Option<usize>,
}

impl SwarmArgs {
    /// Builds and validates the swarm's settings from the flags and the configuration file. Also
    /// raises this process's limit of file descriptors.
    fn plan(&self) -> anyhow::Result<SwarmConfig> {
        let keys = MinionKeys {
            id: Some(self.prefix.clone()),
            master: (!self.master.is_empty()).then(|| OneOrMany::Many(self.master.clone())),
            ca_fingerprint: self.ca_fingerprint.clone(),
            data_dir: Some(self.data_dir.display().to_string()),
            ..MinionKeys::default()
        };

        // Neither the default file nor the environment is read: they belong to the host's own
        // minion.
        let file = self.config.clone().unwrap_or_else(|| "/dev/null".into());
        let config = load(Flags { config: Some(file), keys }, std::iter::empty(), &self.prefix)?;
        ensure!(!config.masters.is_empty(), StartError::NoMaster);
        ensure!(config.ca_fingerprint.is_some(), StartError::NoCaFingerprint);
        ensure!(
            (0.05..=3600.0).contains(&self.every),
            "invalid --every {}; use 0.05 to 3600 seconds",
            self.every
        );

        let limit = raise_descriptor_limit()?;
        let workers = self.workers.unwrap_or_else(|| workers_needed(self.count, limit));
        let swarm_config = SwarmConfig {
            count: self.count,
            workers,
            dir: self.data_dir.clone(),
            prefix: self.prefix.clone(),
            per_second: self.per_second,
            report_interval: Duration::from_secs_f64(self.every),
            events: self.events,
            roots: self.roots.as_ref().map(std::path::absolute).transpose()?,
            config,
        };

        swarm_config.check(limit)?;
        Ok(swarm_config)
    }
}

/// Installs a panic hook that exits the worker process, which also ends the swarm. Otherwise the
/// worker would keep counting a minion whose loop has panicked.
fn exit_on_panic() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default_hook(panic);
        std::process::exit(i32::from(EXIT_SOFTWARE));
    }));
}

/// Runs `saltern-swarm` and returns its exit code: 0 on success, 78 for invalid settings and 70 for
/// any other error.
pub fn main() -> ExitCode {
    let arguments = SwarmArgs::parse();
    let swarm_config = arguments.plan();
    let code = if swarm_config.is_ok() { EXIT_SOFTWARE } else { EXIT_CONFIG };
    let Err(error) = swarm_config.and_then(|swarm_config| run(swarm_config, arguments)) else {
        return ExitCode::SUCCESS;
    };
    stdio::print_error(format_args!("saltern-swarm: {error}"));
    ExitCode::from(code)
}

/// Sets up logging, then runs as one worker process if `--worker` is given, or else as the parent
/// process that starts the workers.
fn run(swarm_config: SwarmConfig, arguments: SwarmArgs) -> anyhow::Result<()> {
    let level = &arguments.log_level;
    let filter = EnvFilter::try_new(level).with_context(|| {
        format!(
            "invalid --log-level {level:?}; use error, warn, info, debug, trace or a `tracing` \
             filter"
        )
    })?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(StderrLog)
        .with_ansi(false)
        .with_target(false)
        .init();

    match arguments.worker {
        Some(number) => {
            exit_on_panic();
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(WORKER_THREADS)
                .max_blocking_threads(WORKER_BLOCKING_THREADS_MAX)
                .thread_stack_size(STACK_BYTES)
                .enable_all()
                .build()?;
            let result = runtime.block_on(runtime.spawn(worker::run(swarm_config, number)));
            runtime.shutdown_background();
            result??;
        }
        None => {
            // The supervisor starts each worker as this same program with the same arguments.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let worker_args: Vec<_> = std::env::args_os().skip(1).collect();
            let result = runtime.block_on(supervisor::run(
                swarm_config,
                "/proc/self/exe".as_ref(),
                &worker_args,
                arguments.control,
            ));

            // Do not wait for the thread that reads standard input, which may never be closed.
            runtime.shutdown_background();
            result?;
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_out_of_range_flag_is_reported_with_its_range() {
        let line = format!(
            "swarm --count 1 --data-dir /nowhere --master m1 --ca-fingerprint {} --every 0",
            "ab".repeat(32)
        );
        let error = SwarmArgs::parse_from(line.split(' '))
            .plan()
            .map(drop)
            .expect_err("an interval of 0 is invalid");
        assert_eq!(error.to_string(), "invalid --every 0; use 0.05 to 3600 seconds");
    }
}
