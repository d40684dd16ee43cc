//! The transports of a run's minions, and the check that the minions really use them.

use super::testbed::Testbed;
use saltern_api_types::endpoints::ListMinions;
use saltern_api_types::{MinionList, MinionView};
use saltern_wire::io::TransportKind;

/// The transports for which the minions of a run are configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Transports {
    /// All minions use ZeroMQ
    Zeromq,
    /// All minions use QUIC
    Quic,
    /// Every second minion process uses ZeroMQ, and all other minions use QUIC
    Mixed,
}

impl Transports {
    /// Returns the transport of the minion process with index `number`.
    pub fn of_minion(self, number: usize) -> TransportKind {
        match self {
            Self::Quic => TransportKind::Quic,
            Self::Mixed if number % 2 == 1 => TransportKind::Quic,
            Self::Zeromq | Self::Mixed => TransportKind::Zeromq,
        }
    }

    /// Returns the transport of the simulated minions.
    pub fn of_swarm(self) -> TransportKind {
        match self {
            Self::Zeromq => TransportKind::Zeromq,
            Self::Quic | Self::Mixed => TransportKind::Quic,
        }
    }
}

/// Waits until most minions use QUIC, and in a mixed fleet some use ZeroMQ by configuration. Logs
/// their numbers after the words `when`. Does nothing in a run without QUIC.
///
/// Single minions may have fallen back to TCP, because a fault can end in the middle of a dial.
///
/// Fails if that does not happen in time, in which case the run has not tested QUIC.
pub(super) async fn verify(testbed: &mut Testbed, when: &str) -> anyhow::Result<()> {
    let zeromq_min = match testbed.layout.transports {
        Transports::Zeromq => return Ok(()),
        Transports::Quic => 0,
        Transports::Mixed => 1,
    };

    let is_expected = |list: &MinionList| {
        count(&list.minions, TransportKind::Quic) > list.minions.len() / 2
            && count(&list.minions, TransportKind::Zeromq) >= zeromq_min
    };
    let what = format!("the minions to use their configured transports {when}");
    let minions = testbed.cluster.wait(0, &what, ListMinions, is_expected).await?.minions;

    let [tcp, quic] = TransportKind::ALL.map(|kind| count(&minions, kind));
    tracing::info!(tcp, quic, minions = minions.len(), "transports {when}");
    Ok(())
}

/// Returns the number of `minions` that are connected over `kind`, without any fallback.
fn count(minions: &[MinionView], kind: TransportKind) -> usize {
    let transports = minions.iter().filter_map(|minion| minion.transport.as_ref());
    transports.filter(|transport| transport.kind == kind && transport.fallback.is_none()).count()
}
