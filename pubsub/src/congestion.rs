//! The TCP congestion control algorithm that a process selects for its connections: the setting
//! `tcp_congestion`.
//!
//! Most distributions default to CUBIC, which takes every lost packet for congestion. On a link
//! with a long round trip and random loss, BBR is 15 to 50 times as fast (ADR 56). Only the
//! sender's algorithm matters, so both ends select their own.
//!
//! **Invariants.** The algorithm is selected on each established connection, never on a listener: a
//! route's `congctl` overrides what a socket inherits or has selected before it connects. A refusal
//! never fails a connection.

use parking_lot::Mutex;
use serde::Deserialize;
use socket2::{Domain, SockRef, Socket, Type};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::str::FromStr;
use std::sync::Arc;

/// The value of the setting that leaves the choice to the kernel.
const SYSTEM: &str = "system";

/// Longest name of an algorithm, in bytes: the kernel's `TCP_CA_NAME_MAX`, less the terminating
/// zero.
const NAME_BYTES_MAX: usize = 15;

/// The algorithm to select, BBR by default. Clones share the record of the kernel's last refusal.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
pub struct Congestion {
    /// `None` leaves the choice to the kernel.
    algorithm: Option<String>,
    outcome: Arc<Mutex<Outcome>>,
}

#[derive(Debug, Default)]
struct Outcome {
    refusal: Option<String>,
    logged: bool,
}

/// A value of `tcp_congestion` that cannot name an algorithm.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a congestion control algorithm: write a name such as bbr or cubic, \
     or system for the kernel's default"
)]
pub struct InvalidAlgorithm(String);

impl Congestion {
    /// Selects the algorithm on `socket`, which should be an established TCP connection.
    ///
    /// If the kernel refuses, the socket keeps its algorithm. The first refusal is logged; see also
    /// [`Self::refusal`].
    pub fn select(&self, socket: &impl AsFd) {
        let Some(algorithm) = &self.algorithm else { return };
        let selected = SockRef::from(socket).set_tcp_congestion(algorithm.as_bytes());

        let mut outcome = self.outcome.lock();
        outcome.refusal = selected.err().map(|error| describe_refusal(algorithm, &error));

        if !outcome.logged
            && let Some(refusal) = &outcome.refusal
        {
            tracing::warn!(
                "{refusal}. Connections use the system's default, which may be slow on lossy links"
            );
            outcome.logged = true;
        }
    }

    /// Tries the algorithm on a spare socket, so that a refusal is known before the first
    /// connection.
    pub fn probe(&self) {
        // If no socket can be opened now, the first connection finds out.
        if let Ok(socket) = Socket::new(Domain::IPV4, Type::STREAM, None) {
            self.select(&socket);
        }
    }

    /// Returns why the kernel refused the most recent selection, and what to do about it. `None` if
    /// it succeeded.
    pub fn refusal(&self) -> Option<String> {
        self.outcome.lock().refusal.clone()
    }
}

fn describe_refusal(algorithm: &str, error: &io::Error) -> String {
    let cause = match error.kind() {
        ErrorKind::NotFound => format!("its module is not loaded; run `modprobe tcp_{algorithm}`"),
        ErrorKind::PermissionDenied => "add it to net.ipv4.tcp_allowed_congestion_control, \
                                        and remove any `congctl lock` from the route"
            .into(),
        _ => error.to_string(),
    };
    format!("the kernel refuses tcp_congestion {algorithm}: {cause}")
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

    /// Returns the algorithm of a new socket after `setting` was applied to it, and the refusal.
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
