//! Identifiers of minions, jobs, clusters, requests, masters and tokens. They are validated on
//! construction, so code that holds one does not need to check it again.

use crate::limits::MINION_ID_BYTES_MAX;
use crate::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;
use std::str::FromStr;

/// The reason why a string is not a valid identifier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    /// The minion id is empty, too long or holds a character outside `A-Z a-z 0-9 . _ -`.
    #[error(
        "invalid minion id {0:?}; use 1 to 253 characters from A-Z, a-z, 0-9, '.', '_' and '-'"
    )]
    Minion(String),
    /// The job id is not 20 decimal digits.
    #[error("invalid job id {0:?}: expected 20 digits (YYYYMMDDhhmmssffffff)")]
    Job(String),
    /// The cluster id is not 32 hexadecimal digits.
    #[error("invalid cluster id {0:?}: expected 32 hexadecimal digits")]
    Cluster(String),
    /// The text is not the id of a machine.
    #[error("invalid machine id {0:?}; use 32 hexadecimal digits")]
    Machine(String),
    /// The request id is not 32 hexadecimal digits.
    #[error("invalid request id {0:?}: expected 32 hexadecimal digits")]
    Request(String),
    /// The token id is not 16 hexadecimal digits in lower case.
    #[error(
        "invalid token id {0:?}; use the 16 hexadecimal digits that `saltern token list` shows"
    )]
    Token(String),
}

/// The id of a minion. It matches `[A-Za-z0-9._-]{1,253}` and is neither `.` nor `..`. It is never
/// used as a path.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(transparent)]
#[schemars(extend("pattern" = "^[A-Za-z0-9._-]{1,253}$"))]
pub struct MinionId(String);

impl MinionId {
    /// Validates `text` as a minion id.
    ///
    /// Fails if `text` is empty, longer than 253 bytes, `.` or `..`, or has a character outside
    /// `A-Z a-z 0-9 . _ -`. Ids are case-sensitive.
    pub fn new(text: impl Into<String>) -> Result<Self, IdError> {
        let text = text.into();
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
        let has_valid_length = (1..=MINION_ID_BYTES_MAX).contains(&text.len());
        if !has_valid_length || !text.bytes().all(allowed) || text == "." || text == ".." {
            let excerpt = text.chars().take(80).collect();
            return Err(IdError::Minion(excerpt));
        }
        Ok(Self(text))
    }

    /// Returns the minion id as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for MinionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for MinionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for MinionId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        Self::new(text)
    }
}

impl<'de> Deserialize<'de> for MinionId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// The unique name of an automation.
///
/// A reactor rule without a `name` is named after its tag pattern, such as `salt/minion/*/start`. A
/// runner that is in progress is named `runner/<jid>`.
#[derive(
    Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
pub struct AutomationId(pub String);

impl AutomationId {
    /// The start of the name of every runner call in progress.
    pub const RUNNER_PREFIX: &str = "runner/";

    /// Returns the name of the automation that finishes the runner call `jid`.
    pub fn of_runner(jid: JobId) -> Self {
        Self(format!("{}{jid}", Self::RUNNER_PREFIX))
    }

    /// Returns the jid of the runner call that has this name, or `None` if it is the name of
    /// another automation.
    pub fn runner(&self) -> Option<JobId> {
        self.0.strip_prefix(Self::RUNNER_PREFIX)?.parse().ok()
    }

    /// Returns the kind and the jid of the orchestration or rollout that has this name, or `None`
    /// if it is the name of another automation.
    pub fn workflow(&self) -> Option<(WorkflowKind, JobId)> {
        let (noun, jid) = self.0.split_once('/')?;
        let kind = WorkflowKind::ALL.into_iter().find(|kind| kind.noun() == noun)?;
        Some((kind, jid.parse().ok()?))
    }
}

/// The kind of a workflow, which is an automation that is started once and then ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkflowKind {
    /// A state run on the masters, whose states open jobs and call runners.
    Orchestration,
    /// The application of a plan in waves.
    Rollout,
}

impl WorkflowKind {
    /// All kinds of workflows.
    pub const ALL: [Self; 2] = [Self::Orchestration, Self::Rollout];

    /// Returns the word by which messages and commands refer to this kind.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Orchestration => "orchestration",
            Self::Rollout => "rollout",
        }
    }

    /// Returns the name of the automation that drives the workflow `jid`.
    pub fn id(self, jid: JobId) -> AutomationId {
        AutomationId(format!("{}/{jid}", self.noun()))
    }
}

impl fmt::Display for AutomationId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&self.0)
    }
}

/// A job id (jid): 20 digits in the form `YYYYMMDDhhmmssffffff` (UTC), which sort correctly as
/// text. The last two digits identify the master that created the jid, so that two masters do not
/// create the same one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9]{20}$"))]
pub struct JobId(u128);

/// The exclusive upper bound of jids, which have 20 digits.
const JOB_ID_END: u128 = 100_000_000_000_000_000_000;

/// The lowest local jid. No master creates such a jid before the year 9000.
const LOCAL_JOB_ID_MIN: u128 = 90_000_000_000_000_000_000;

/// The number of values that the last two digits of a jid can have. Each master uses its own value
/// (its slot), so this many masters can create jids at the same time without a collision.
pub const JOB_SLOTS: u64 = 100;

impl JobId {
    /// Creates the jid for a job opened at `time`.
    ///
    /// The last two digits of the timestamp are replaced by `slot` modulo 100, where `slot` is the
    /// id of the creating master. The time therefore has a resolution of 100 µs, and a master must
    /// not create two jids within the same 100 µs.
    pub fn mint(time: LogicalTime, slot: u64) -> Self {
        let time_of_day = u128::from(time.civil_micros_digits());
        let day = u128::from(time.civil_day_digits());
        let timestamp = day * 1_000_000_000_000 + time_of_day;
        Self(timestamp - timestamp % u128::from(JOB_SLOTS) + u128::from(slot % JOB_SLOTS))
    }

    /// Creates the local jid for a scheduled run that a minion starts at `time` without a job. It
    /// has the digits of `time`, with 9 as the first, and is higher than the minion's `previous`
    /// one.
    pub fn local(time: LogicalTime, previous: Option<Self>) -> Self {
        let of_time = LOCAL_JOB_ID_MIN + Self::mint(time, 0).0 % (JOB_ID_END - LOCAL_JOB_ID_MIN);
        let after_previous = previous.map_or(0, |previous| (previous.0 + 1) % JOB_ID_END);
        Self(of_time.max(after_previous))
    }

    /// Returns whether a minion has created this jid for a scheduled run. Masters have no job with
    /// such a jid.
    pub fn is_local(self) -> bool {
        self.0 >= LOCAL_JOB_ID_MIN
    }

    /// Returns the jid as big-endian bytes, which sort in the same order as the jids.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Decodes a jid from the bytes returned by [`JobId::to_bytes`].
    ///
    /// Fails if the number has more than 20 digits.
    pub fn from_bytes(bytes: [u8; 16]) -> Result<Self, IdError> {
        let number = u128::from_be_bytes(bytes);
        if number >= JOB_ID_END { Err(IdError::Job(number.to_string())) } else { Ok(Self(number)) }
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}", self.0)
    }
}

impl fmt::Debug for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}", self.0)
    }
}

impl FromStr for JobId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        if text.len() != 20 || !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(IdError::Job(text.chars().take(40).collect()));
        }
        text.parse().map(Self).map_err(|_| IdError::Job(text.into()))
    }
}

impl Serialize for JobId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for JobId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// Declares an identifier type of 16 random bytes, written as 32 hexadecimal digits.
macro_rules! hex_id {
    ($(#[$doc:meta])* $name:ident, $error:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, JsonSchema)]
        #[schemars(with = "String", extend("pattern" = "^[0-9a-f]{32}$"))]
        pub struct $name([u8; 16]);

        impl $name {
            /// Creates an id from 16 random bytes supplied by the caller.
            pub const fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(bytes)
            }

            /// Returns the 16 bytes of the id.
            pub const fn as_bytes(&self) -> &[u8; 16] {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex::encode(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> {
                let mut bytes = [0; 16];
                hex::decode_to_slice(text, &mut bytes)
                    .map_err(|_| IdError::$error(text.chars().take(40).collect()))?;
                Ok(Self(bytes))
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut digits = [0; 32];
                hex::encode_to_slice(self.0, &mut digits).map_err(serde::ser::Error::custom)?;
                serializer.serialize_str(str::from_utf8(&digits).map_err(serde::ser::Error::custom)?)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

hex_id! {
    /// The random id of a cluster, generated once by `saltern-master init`.
    ClusterId, Cluster
}

hex_id! {
    /// The id of a machine that the cluster creates. It is never reused, unlike the machine's name.
    MachineId, Machine
}

/// The idempotency key of a write request, generated by the client or by a master. A retry with the
/// same id gets the response of the first attempt.
///
/// The id is written as 32 hexadecimal digits. A master binds an id received from a
/// client to that client and its request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9a-f]{32}$"))]
pub struct RequestId {
    bytes: [u8; 16],
    /// The digest of the request's content, set by [`Self::bind`].
    digest: Option<u64>,
}

impl RequestId {
    /// Creates an unbound request id from 16 random bytes supplied by the caller.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self { bytes, digest: None }
    }

    /// Returns the 16 bytes under which the response to the request's first attempt is stored.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.bytes
    }

    /// Returns the digest of the request's content, or `None` if the id has not been bound to a
    /// request with [`Self::bind`].
    pub const fn digest(&self) -> Option<u64> {
        self.digest
    }

    /// Binds a request id received from a client to the `caller` and to the `content` of the
    /// request.
    ///
    /// The bytes of the result depend on this id and on `caller`, so one caller can never get
    /// another caller's stored response. The digest also depends on `content`, so the state machine
    /// can distinguish a retry from a different request with the same id. 64 bits are enough for
    /// the digest, because a collision could only mislead the caller that caused it.
    pub fn bind(self, caller: &str, content: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("saltern 2026 request of a caller");
        let key = *hasher.update(&self.bytes).update(caller.as_bytes()).finalize().as_bytes();
        let digest = *blake3::keyed_hash(&key, content).as_bytes();
        Self {
            bytes: std::array::from_fn(|at| key[at]),
            digest: Some(u64::from_be_bytes(std::array::from_fn(|at| digest[at]))),
        }
    }

    /// Returns a request id with the given `bytes` and the same content digest as this id. Use it
    /// for a further step or attempt of the same request.
    pub const fn with_bytes(self, bytes: [u8; 16]) -> Self {
        Self { bytes, digest: self.digest }
    }

    /// Creates a request id that begins with a 48-bit timestamp in milliseconds, like a version 7
    /// UUID (RFC 9562).
    ///
    /// The timestamp puts the ids of a burst of requests next to each other in an ordered table.
    /// The 80 `random` bits make the id unique even if the clock is wrong.
    pub fn time_ordered(unix_micros: u64, random: [u8; 10]) -> Self {
        let mut bytes = (u128::from(unix_micros / 1000) << 80).to_be_bytes();
        bytes[6..].copy_from_slice(&random);
        Self::from_bytes(bytes)
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.bytes))
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for RequestId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let mut bytes = [0; 16];
        hex::decode_to_slice(text, &mut bytes)
            .map_err(|_| IdError::Request(text.chars().take(40).collect()))?;
        Ok(Self::from_bytes(bytes))
    }
}

/// Serializes the id as 32 hexadecimal digits. A bound id, as stored in the Raft log, is followed
/// by the 16 digits of its digest.
impl Serialize for RequestId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = [0; 24];
        bytes[..16].copy_from_slice(&self.bytes);
        bytes[16..].copy_from_slice(&self.digest.unwrap_or(0).to_be_bytes());

        let mut digits = [0; 48];
        hex::encode_to_slice(bytes, &mut digits).map_err(serde::ser::Error::custom)?;
        let digits = if self.digest.is_some() { &digits[..] } else { &digits[..32] };
        serializer.serialize_str(str::from_utf8(digits).map_err(serde::ser::Error::custom)?)
    }
}

impl<'de> Deserialize<'de> for RequestId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let Some((id, digits)) = text.split_at_checked(32).filter(|(_, digits)| !digits.is_empty())
        else {
            return text.parse().map_err(serde::de::Error::custom);
        };

        let id: Self = id.parse().map_err(serde::de::Error::custom)?;
        let mut digest = [0; 8];
        hex::decode_to_slice(digits, &mut digest).map_err(serde::de::Error::custom)?;
        Ok(Self { digest: Some(u64::from_be_bytes(digest)), ..id })
    }
}

/// Declares an identifier type that wraps an integer.
macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident, $repr:ty) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[derive(Serialize, Deserialize, JsonSchema)]
        #[serde(transparent)]
        pub struct $name(pub $repr);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number_id! {
    /// A master's Raft node id. The cluster assigns it when the master joins. Ids start at 1 and
    /// are never reused.
    MasterId, u64
}

number_id! {
    /// A minion's sequential number, assigned when its key is accepted and never reused. Sets of
    /// minions are stored as bitmaps of ordinals.
    Ordinal, u32
}

number_id! {
    /// An index in the Raft log. A response includes the index of the replicated state that it
    /// reflects. A client can send that index with a later request to read its own writes.
    LogIndex, u64
}

/// The id that templates on a master see as `grains.id`, and whose pillar orchestrations get. It is
/// the same on every master, and no minion can have it.
pub const MASTER_ID: &str = "saltern_master";

/// The public id of an API token or an enrolment secret, written as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9a-f]{16}$"))]
pub struct TokenId(pub [u8; 8]);

impl fmt::Display for TokenId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&hex::encode(self.0))
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

impl FromStr for TokenId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        // Requiring lower case gives each id exactly one spelling.
        let is_lowercase = !text.bytes().any(|byte| byte.is_ascii_uppercase());
        let mut bytes = [0; 8];
        match hex::decode_to_slice(text, &mut bytes) {
            Ok(()) if is_lowercase => Ok(Self(bytes)),
            Ok(()) | Err(_) => Err(IdError::Token(text.chars().take(80).collect())),
        }
    }
}

impl Serialize for TokenId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for TokenId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minion_ids_are_validated_on_construction() {
        for good in ["a", "web-1.example.org", "Web-01", "0", "a_b", &"x".repeat(253)] {
            assert!(MinionId::new(good).is_ok(), "{good}");
        }
        for bad in ["", ".", "..", "a/b", "a b", "ä", "a\0", "a\n", &"x".repeat(254)] {
            assert!(MinionId::new(bad).is_err(), "{bad:?}");
            assert!(serde_json::from_value::<MinionId>(serde_json::json!(bad)).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_job_id_is_a_timestamp_that_ends_in_the_masters_slot() {
        let time = LogicalTime::from_unix_micros(1_795_392_390_290_128);
        let jid = JobId::mint(time, 7);
        assert_eq!(jid.to_string(), "20261123000630290107");
        assert_eq!("20261123000630290107".parse(), Ok(jid));
        assert_eq!(JobId::from_bytes(jid.to_bytes()), Ok(jid));
        assert!(JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_290_228), 0) > jid);
        for bad in
            ["", "2026", "2026112300063029010x", "202611230006302901070", "+0261123000630290107"]
        {
            assert!(bad.parse::<JobId>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn time_ordered_request_ids_sort_by_time_and_keep_their_random_bits() {
        let micros = 1_795_392_390_290_128;
        let earlier = RequestId::time_ordered(micros, [0xff; 10]);
        let later = RequestId::time_ordered(micros + 1000, [0; 10]);
        assert!(earlier.as_bytes() < later.as_bytes());
        assert_eq!(
            RequestId::time_ordered(0x12_000 * 1000, [0xab; 10]).to_string(),
            format!("000000012000{}", "ab".repeat(10))
        );
    }

    #[test]
    fn random_ids_round_trip_as_hexadecimal() {
        let id = ClusterId::from_bytes([0xab; 16]);
        assert_eq!(serde_json::json!(id), "ab".repeat(16));
        assert_eq!(id.to_string().parse(), Ok(id));
        let error = "abc".parse::<ClusterId>().expect_err("too short").to_string();
        assert!(error.contains("invalid cluster id"), "{error}");
        let error = "zz".repeat(16).parse::<RequestId>().expect_err("not hexadecimal").to_string();
        assert!(error.contains("invalid request id"), "{error}");
    }

    #[test]
    fn a_bound_request_id_depends_on_the_caller_and_its_digest_on_the_content() {
        let sent = RequestId::from_bytes([7; 16]);
        let bound = sent.bind("root", b"ping");
        assert_eq!(bound, sent.bind("root", b"ping"));
        assert_ne!(bound.as_bytes(), sent.bind("ci", b"ping").as_bytes());

        let other_content = sent.bind("root", b"reboot");
        assert_eq!(bound.as_bytes(), other_content.as_bytes());
        assert_ne!(bound.digest(), other_content.digest());

        for id in [sent, bound] {
            let text = serde_json::to_string(&id).expect("it is encoded");
            assert_eq!(serde_json::from_str::<RequestId>(&text).expect("it is decoded"), id);
        }
    }
}
