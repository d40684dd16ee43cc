//! The TCP congestion control algorithm that a process selects for its connections: the setting
//! `tcp_congestion`.
//!
//! Most distributions default to CUBIC, which treats every lost packet as congestion. On a link
//! with a long round trip and random loss, BBR is 15 to 50 times as fast (ADR 56). Only the
//! sender's algorithm matters, so each end selects its own.
//!
//! The algorithm is selected on each established connection, never on a listener. The reason is
//! that a route's `congctl` overrides the algorithm that a socket inherits or selects before it
//! connects. If the kernel refuses the algorithm, the connection still works.

use saltern_system::lock::Mutex;
use serde::Deserialize;
use socket2::{Domain, SockRef, Socket, Type};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::str::FromStr;
use std::sync::Arc;

/// The value of `tcp_congestion` that leaves the choice of algorithm to the kernel.
const SYSTEM: &str = "system";

/// The maximum length of a congestion control algorithm's name, in bytes. It is the kernel's
/// `TCP_CA_NAME_MAX` without the terminating zero.
const NAME_BYTES_MAX: usize = 15;

/// The TCP congestion control algorithm to select on connections, BBR by default. Clones share the
/// record of whether the kernel refused the last selection.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
pub struct Congestion {
    /// The algorithm's name, or `None` to leave the choice to the kernel.
    algorithm: Option<String>,
    outcome: Arc<Mutex<SelectionOutcome>>,
}

/// The result of the most recent attempt to set a socket's TCP congestion control algorithm.
#[derive(Debug, Default)]
struct SelectionOutcome {
    /// The reason why the kernel refused the algorithm, or `None` if it did not.
    refusal: Option<String>,
    /// Whether a refusal has been logged already.
    logged: bool,
}

/// The error for a value of `tcp_congestion` that is not a valid algorithm name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid congestion control algorithm {0:?}; use a name such as bbr or cubic, or system for \
     the kernel's default"
)]
pub struct InvalidAlgorithm(String);

impl Congestion {
    /// Sets the congestion control algorithm of `socket`, which should be an established TCP
    /// connection.
    ///
    /// If the kernel refuses, the socket keeps its current algorithm. The first refusal is logged,
    /// and [`Self::refusal`] returns the latest.
    pub fn select(&self, socket: &impl AsFd) {
        let Some(algorithm) = &self.algorithm else { return };
        let selected = SockRef::from(socket).set_tcp_congestion(algorithm.as_bytes());

        let mut outcome = self.outcome.lock();
        outcome.refusal = selected.err().map(|error| describe_refusal(algorithm, &error));

        if !outcome.logged
            && let Some(refusal) = &outcome.refusal
        {
            tracing::warn!(
                "{refusal} (until then, connections use the system's default, which may be slow \
                 on lossy links)"
            );
            outcome.logged = true;
        }
    }

    /// Tries the congestion control algorithm on a spare socket, to learn before the first
    /// connection whether the kernel refuses it.
    pub fn probe(&self) {
        // If no socket can be opened now, the first connection will reveal a refusal.
        if let Ok(socket) = Socket::new(Domain::IPV4, Type::STREAM, None) {
            self.select(&socket);
        }
    }

    /// Returns a message that explains why the kernel refused the algorithm on the last attempt,
    /// and how to fix that. Returns `None` if the kernel did not refuse.
    pub fn refusal(&self) -> Option<String> {
        self.outcome.lock().refusal.clone()
    }
}

/// Explains why the kernel refused `algorithm`, with a remedy for the common reasons.
#[expect(clippy::wildcard_enum_match_arm, reason = "only two kinds of I/O error have a remedy")]
fn describe_refusal(algorithm: &str, error: &io::Error) -> String {
    let cause = match error.kind() {
        ErrorKind::NotFound => {
            format!("its kernel module is not loaded; run `modprobe tcp_{algorithm}`")
        }
        ErrorKind::PermissionDenied => "permission denied; add it to \
                                        net.ipv4.tcp_allowed_congestion_control, and remove any \
                                        `congctl lock` from the route"
            .into(),
        _ => error.to_string(),
    };
    format!("cannot use tcp_congestion {algorithm}: {cause}")
}

impl Default for Congestion {
    fn default() -> Self {
        Self { algorithm: Some("bbr".into()), outcome: Arc::default() }
    }
}

impl PartialEq for Congestion {
    fn eq(&self, other: &Self) -> bool {
        self.algorithm == other.algorithm
    }
}

impl Eq for Congestion {}

impl FromStr for Congestion {
    type Err = InvalidAlgorithm;

    fn from_str(name: &str) -> Result<Self, InvalidAlgorithm> {
        let is_valid =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_valid) {
            return Err(InvalidAlgorithm(name.chars().take(100).collect()));
        }

        let algorithm = (name != SYSTEM).then(|| name.to_owned());
        Ok(Self { algorithm, outcome: Arc::default() })
    }
}

impl TryFrom<String> for Congestion {
    type Error = InvalidAlgorithm;

    fn try_from(name: String) -> Result<Self, InvalidAlgorithm> {
        name.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies `setting` to a new socket. Returns the socket's resulting algorithm and the kernel's
    /// refusal, if any.
    fn apply(setting: &str) -> (String, Option<String>) {
        let congestion: Congestion = setting.parse().expect("a valid name");
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        congestion.clone().select(&socket);

        let name = socket.tcp_congestion().expect("an algorithm");
        (String::from_utf8_lossy(&name).trim_end_matches('\0').to_owned(), congestion.refusal())
    }

    #[test]
    fn an_algorithm_is_selected_and_a_refused_one_leaves_the_default() {
        // Every kernel has Reno, and allows it to every user.
        assert_eq!(apply("reno"), ("reno".into(), None));

        let (default, refusal) = apply("system");
        assert_eq!(refusal, None);

        let (algorithm, refusal) = apply("absent");
        assert_eq!(algorithm, default);
        assert!(refusal.is_some_and(|refusal| refusal.contains("modprobe tcp_absent")));
    }

    #[test]
    fn a_text_that_cannot_name_an_algorithm_is_rejected() {
        for text in ["", "BBR", "bbr cubic", "a_name_of_16_byt"] {
            assert!(text.parse::<Congestion>().is_err(), "{text:?}");
        }
    }
}
