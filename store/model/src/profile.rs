//! Timing profiles, which match Raft's heartbeat and election timeouts to the latency between
//! masters.
//!
//! The heartbeat interval is also the timeout for an append and for the response to a heartbeat,
//! and only three quarters of it can be used. The interval must therefore be at least twice the
//! 99th percentile of the round-trip time.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Raft's heartbeat interval and election timeouts, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// The interval between the leader's heartbeats. It is also the timeout for one append.
    pub heartbeat_ms: u64,
    /// The minimum time without contact from the leader before a follower starts an election.
    pub election_ms_min: u64,
    /// The maximum time without contact from the leader before a follower starts an election.
    pub election_ms_max: u64,
}

/// A preset of Raft timeouts for a given network latency between masters. The profiles are ordered
/// from lowest to highest latency.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Profile {
    /// For masters at one site. Supports round trips of up to 25 ms, although they are usually far
    /// shorter.
    #[default]
    Lan,
    /// For masters at neighbouring sites. Supports round trips of up to 50 ms.
    Metro,
    /// For masters in different regions. Supports round trips of up to 250 ms.
    Geo,
}

/// The value of the `profile` setting: either a fixed Raft timing profile or automatic selection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProfileChoice {
    /// Uses the fastest profile that fits the measured latency. The cluster switches to a slower
    /// profile if a master is far away, but never back to a faster one.
    #[default]
    Auto,
    /// Always uses the `lan` profile (round trips of up to 25 ms).
    Lan,
    /// Always uses the `metro` profile (round trips of up to 50 ms).
    Metro,
    /// Always uses the `geo` profile (round trips of up to 250 ms).
    Geo,
}

impl Profile {
    /// All profiles, from lowest to highest latency.
    pub const ALL: [Self; 3] = [Self::Lan, Self::Metro, Self::Geo];

    /// Returns the Raft heartbeat interval and election timeouts of this profile.
    ///
    /// After a leader fails, writes stall for roughly the maximum election timeout, plus a fraction
    /// of another timeout and a few round trips. ADR 16 explains the values for `Geo`.
    pub fn timing(self) -> Timing {
        let (heartbeat_ms, election_ms_min, election_ms_max) = match self {
            Self::Lan => (50, 200, 250),
            Self::Metro => (100, 400, 600),
            Self::Geo => (500, 1500, 1900),
        };
        Timing { heartbeat_ms, election_ms_min, election_ms_max }
    }

    /// Returns the profile that has exactly this timing, or `None` if the timing is custom.
    pub fn from_timing(timing: Timing) -> Option<Self> {
        Self::ALL.into_iter().find(|profile| profile.timing() == timing)
    }

    /// Returns the longest round-trip time that this profile supports, in microseconds. This is
    /// half of the heartbeat interval.
    pub fn round_trip_us_max(self) -> u64 {
        self.timing().heartbeat_ms * 1_000 / 2
    }

    /// Returns the fastest profile that supports a round-trip time of `round_trip_us` microseconds,
    /// or `None` if no profile does.
    pub fn fastest_for(round_trip_us: u64) -> Option<Self> {
        Self::ALL.into_iter().find(|profile| round_trip_us <= profile.round_trip_us_max())
    }
}

impl ProfileChoice {
    /// Returns the profile that the operator selected, or `None` for `Auto`.
    pub fn fixed(self) -> Option<Profile> {
        match self {
            Self::Auto => None,
            Self::Lan => Some(Profile::Lan),
            Self::Metro => Some(Profile::Metro),
            Self::Geo => Some(Profile::Geo),
        }
    }
}

impl From<Profile> for ProfileChoice {
    fn from(profile: Profile) -> Self {
        match profile {
            Profile::Lan => Self::Lan,
            Profile::Metro => Self::Metro,
            Profile::Geo => Self::Geo,
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lan => "lan",
            Self::Metro => "metro",
            Self::Geo => "geo",
        })
    }
}

impl fmt::Display for ProfileChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.fixed() {
            Some(profile) => profile.fmt(f),
            None => f.write_str("auto"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fastest_for_picks_the_fastest_profile_that_supports_the_round_trip() {
        for (round_trip_us, expected) in [
            (0, Some(Profile::Lan)),
            (25_000, Some(Profile::Lan)),
            (25_001, Some(Profile::Metro)),
            (50_000, Some(Profile::Metro)),
            (100_000, Some(Profile::Geo)),
            (250_000, Some(Profile::Geo)),
            (250_001, None),
        ] {
            assert_eq!(Profile::fastest_for(round_trip_us), expected, "{round_trip_us} µs");
        }
    }

    #[test]
    fn profiles_serialize_as_their_configuration_names() {
        for profile in Profile::ALL {
            assert_eq!(serde_json::json!(profile), profile.to_string());
            assert_eq!(Profile::from_timing(profile.timing()), Some(profile));
            assert_eq!(ProfileChoice::from(profile).fixed(), Some(profile));
        }
        assert_eq!(serde_json::json!(ProfileChoice::Auto), "auto");
    }
}
