//! The master's log: its filter and its format.

use saltern_config::{Config, LogFormat, LogLevel};
use saltern_consensus::raft::LOG_TARGET;
use saltern_pubsub::quic::LOG_TARGET as QUIC_LOG_TARGET;
use saltern_system::stdio::{self, StderrLog};
use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// Whether [`silence_raft`] was called.
static RAFT_IS_SILENCED: AtomicBool = AtomicBool::new(false);

/// Starts logging to stderr. The variable `SALTERN_LOG` overrides the configured level.
pub(super) fn start(config: &Config) {
    stdio::log_panics_as_errors();

    let filter = EnvFilter::try_from_env("SALTERN_LOG")
        .unwrap_or_else(|_| EnvFilter::new(directives(config)));
    let logs =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(StderrLog).with_target(false);

    // This fails only if a test has already set a subscriber.
    let _ = match config.log_format {
        LogFormat::Text => {
            logs.with_ansi(std::io::stderr().is_terminal()).finish().with(RaftSilencer).try_init()
        }
        LogFormat::Json => logs
            .json()
            .flatten_event(true)
            .with_span_list(false)
            .finish()
            .with(RaftSilencer)
            .try_init(),
    };
}

/// Drops the Raft library's messages from now on. Call this just before stopping Raft on purpose.
///
/// The library logs an error for each request that arrives after it has stopped, which looks like a
/// failure to an operator.
pub(super) fn silence_raft() {
    RAFT_IS_SILENCED.store(true, Ordering::Relaxed);
}

/// Returns the `tracing` filter for the configured level.
///
/// The Raft library's messages about elections and unreachable peers appear only at the levels
/// debug and trace. The master logs its own messages about the leader and the quorum.
///
/// The same holds for the warnings of the QUIC and TLS libraries, because anyone can cause one with
/// each packet.
fn directives(config: &Config) -> String {
    let level = config.log_level.directive();
    match config.log_level {
        LogLevel::Error | LogLevel::Warning | LogLevel::Info => {
            format!("{level},{LOG_TARGET}=error,{QUIC_LOG_TARGET}=off,rustls=error")
        }
        LogLevel::Debug | LogLevel::Trace => level.into(),
    }
}

/// The `tracing` layer that drops the Raft library's messages after [`silence_raft`].
struct RaftSilencer;

impl<S: Subscriber> Layer<S> for RaftSilencer {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        !(RAFT_IS_SILENCED.load(Ordering::Relaxed)
            && event.metadata().target().starts_with(LOG_TARGET))
    }
}
