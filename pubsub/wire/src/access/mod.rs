//! Who may do what: roles, what an operator is limited to, and API tokens as people carry them.
//!
//! ```text
//!   slt_<16 digits: which token>_<64 digits: its secret>        the truth holds the first half and a public key derived from both
//! ```
//!
//! | role | may |
//! |---|---|
//! | viewer | look at everything but what opens the cluster (backups, join tokens); with patterns of targets, at those minions only |
//! | operator | look at the minions that fit its patterns; start, hold and end jobs: functions *and* minions that fit them; push where it is told |
//! | admin | everything |
//!
//! **Invariants.** Nothing is allowed by absence: a grant of an operator without functions or
//! without targets allows nothing, and a job with an empty target set is outside of every grant.
//! What a job reaches is decided by the minions that it is for, one by one, never by comparing what
//! the operator wrote with a pattern.

mod call;
pub mod proof;
mod push;

pub use call::CallPattern;

use crate::access::proof::public_key_of;
use crate::crypto::PublicKey;
use crate::function::Invocation;
use crate::limits::{FUNCTION_NAME_BYTES_MAX, MINION_ID_BYTES_MAX, NAME_BYTES_MAX};
use crate::target::{Budget, Glob, OverBudget};
use crate::{LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Most patterns of one kind in a grant: every minion of a job is held against each of them, in
/// apply.
pub const PATTERNS_MAX: usize = 64;

/// Most steps that all globs of one kind in a grant may take for one name, in the worst case. Reads
/// match them against every minion, without a budget of their own.
const GLOB_STEPS_MAX: u64 = 32_000;

/// What patterns of minions are called.
const TARGETS: &str = "targets";

/// What a token's text begins with, so that a leaked one is found by those who look for such.
pub const TOKEN_PREFIX: &str = "slt_";

/// Length of a token's text: the prefix, 16 digits, an underscore, 64 digits.
pub const TOKEN_CHARS: usize = TOKEN_PREFIX.len() + 16 + 1 + 64;

/// What a caller may do, in general. Ordered: who may more is larger.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Looks.
    Viewer,
    /// Also runs what its grant names.
    Operator,
    /// Everything.
    Admin,
}

impl Role {
    /// The word for it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.as_str())
    }
}

impl FromStr for Role {
    type Err = AccessError;

    fn from_str(text: &str) -> Result<Self, AccessError> {
        let known = [Self::Viewer, Self::Operator, Self::Admin]
            .into_iter()
            .find(|role| role.as_str() == text);
        known.ok_or_else(|| AccessError::Role(shown(text)))
    }
}

/// A text or a grant that is none.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// No role.
    #[error("{0:?} is no role: use viewer, operator or admin")]
    Role(String),
    /// No id of a token.
    #[error(
        "{0:?} is no id of a token: it is 16 hexadecimal digits, \
         as `saltern token list` shows them"
    )]
    Id(String),
    /// No token. The text is not repeated: it may be one with a slip.
    #[error(
        "this is no API token: it is slt_, 16 hexadecimal digits, _ and 64 more; copy it whole"
    )]
    Token,
    /// No name for a token.
    #[error("{0:?} cannot name a token: use 1 to {NAME_BYTES_MAX} of a-z A-Z 0-9 . _ @ and -")]
    Name(String),
    /// An operator who could do nothing.
    #[error(
        "an operator needs at least one pattern of {0}: without any it may do nothing; \
         '*' is all of them"
    )]
    Empty(&'static str),
    /// Patterns for a role that takes none.
    #[error("the role {0} has no patterns of {1}: leave them out, or make it an operator")]
    Idle(Role, &'static str),
    /// Too many patterns.
    #[error(
        "{0} patterns of {1} are too many: at most {PATTERNS_MAX}; \
         put some together with *, ? and [...]"
    )]
    Many(usize, &'static str),
    /// A pattern that can match nothing.
    #[error("{0:?} is no pattern of {1}: use 1 to {2} bytes without spaces")]
    Pattern(String, &'static str, usize),
    /// A pattern of an argument that cannot be compiled.
    #[error(
        "{0:?} is no regular expression, or too large a one: close its brackets, \
         and use no look-around"
    )]
    Regex(String),
    /// Patterns that are too expensive together.
    #[error("the patterns of {0} are too expensive: they need {1}; use fewer or simpler ones")]
    Cost(&'static str, OverBudget),
    /// A pattern of pushes that can match nothing.
    #[error(
        "{0:?} is no right to push: write files/ or pillar/ and a glob of environments, \
         with + first for force"
    )]
    Push(String),
}

/// The beginning of a text that a client sent.
fn shown(text: &str) -> String {
    text.chars().take(80).collect()
}

/// What a caller was given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Grant {
    /// In general.
    pub role: Role,
    /// Of an operator: globs of the functions that it may run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub functions: Vec<String>,
    /// Of an operator: functions that it may run with certain arguments only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<CallPattern>,
    /// Of an operator: globs of the minions that it may reach and read about. Of a viewer: of those
    /// that it may read about; none for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<String>,
    /// Of an operator: where it may push, as `files/base` or `pillar/dev-*`; with `+` first, also
    /// by force.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub push: Vec<String>,
}

/// Why a grant does not allow something, as a sentence that says what would help.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The role is too small.
    #[error(
        "this needs the role {needs}, and {who} has the role {has}: \
         ask an admin for a token that may"
    )]
    Role {
        /// Who asked.
        who: String,
        /// What it has.
        has: Role,
        /// What it would need.
        needs: Role,
    },
    /// No pattern of functions fits.
    #[error(
        "{who} may not run {function}: its functions are {allowed}; \
         ask an admin for a token that may"
    )]
    Function {
        /// Who asked.
        who: String,
        /// What was asked for.
        function: String,
        /// What it may run.
        allowed: String,
    },
    /// No pattern of arguments fits.
    #[error(
        "{who} may not run {function} with these arguments: it may run {allowed}; \
         ask an admin for a token that may"
    )]
    Arguments {
        /// Who asked.
        who: String,
        /// What was asked for.
        function: String,
        /// The patterns of that function.
        allowed: String,
    },
    /// A minion is outside of the patterns of targets.
    #[error(
        "{who} may not reach {minion}: its targets are {allowed}; \
         narrow the target, or ask an admin for a token that may"
    )]
    Target {
        /// Who asked.
        who: String,
        /// Which minion.
        minion: String,
        /// Whom it may reach.
        allowed: String,
    },
    /// The patterns could not be checked within the budget.
    #[error(
        "checking this job against the patterns of {who} needs {over}: pass shorter arguments, \
         target fewer minions, or ask an admin for a token with simpler patterns"
    )]
    Cost {
        /// Who asked.
        who: String,
        /// The limit that was reached.
        over: OverBudget,
    },
    /// No pattern of pushes fits.
    #[error(
        "{who} may not {verb} here: its rights to push are {has}; \
         ask an admin for a token with --push {needs}"
    )]
    Push {
        /// Who asked.
        who: String,
        /// What it tried.
        verb: &'static str,
        /// The pattern that would allow it.
        needs: String,
        /// Its patterns.
        has: String,
    },
    /// A job with an empty target set.
    #[error("{who} may not submit a job with an empty target set: name minions that are accepted")]
    NoTargets {
        /// Who asked.
        who: String,
    },
}

impl Grant {
    /// `role` without any pattern.
    pub fn of(role: Role) -> Self {
        Self {
            role,
            functions: Vec::new(),
            calls: Vec::new(),
            targets: Vec::new(),
            push: Vec::new(),
        }
    }

    /// Everything.
    pub fn admin() -> Self {
        Self::of(Role::Admin)
    }

    /// Looking only.
    pub fn viewer() -> Self {
        Self::of(Role::Viewer)
    }

    /// Refuses a grant whose patterns are invalid or do not fit its role.
    pub fn check(&self) -> Result<(), AccessError> {
        self.check_push()?;
        if !self.push.is_empty() && self.runnable().is_empty() && self.targets.is_empty() {
            return Ok(());
        }
        if !self.calls.is_empty() && self.role != Role::Operator {
            return Err(AccessError::Idle(self.role, "arguments"));
        }
        if self.calls.len() > PATTERNS_MAX {
            return Err(AccessError::Many(self.calls.len(), "calls"));
        }

        let mut budget = Budget::full();
        self.calls.iter().try_for_each(|pattern| pattern.check(&mut budget))?;
        let lists = [
            ("functions", &self.functions, FUNCTION_NAME_BYTES_MAX),
            (TARGETS, &self.targets, MINION_ID_BYTES_MAX),
        ];

        for (what, patterns, bytes_max) in lists {
            match self.role {
                Role::Operator
                    if patterns.is_empty() && (what == TARGETS || self.calls.is_empty()) =>
                {
                    return Err(AccessError::Empty(what));
                }
                Role::Operator => {}
                Role::Viewer | Role::Admin if patterns.is_empty() => continue,
                Role::Viewer if what == TARGETS => {}
                Role::Viewer | Role::Admin => return Err(AccessError::Idle(self.role, what)),
            }

            if patterns.len() > PATTERNS_MAX {
                return Err(AccessError::Many(patterns.len(), what));
            }

            let good = |text: &&String| {
                (1..=bytes_max).contains(&text.len())
                    && !text.chars().any(|c| c.is_whitespace() || c.is_control())
            };
            if let Some(wrong) = patterns.iter().find(|text| !good(text)) {
                return Err(AccessError::Pattern(shown(wrong), what, bytes_max));
            }

            let steps: u64 =
                patterns.iter().map(|pattern| Glob::new(pattern).steps_max(bytes_max)).sum();
            if steps > GLOB_STEPS_MAX {
                return Err(AccessError::Cost(what, OverBudget::Steps(GLOB_STEPS_MAX)));
            }
        }

        Ok(())
    }

    /// The minions whose data its holder may read.
    pub fn sight(&self) -> Sight {
        let is_whole = match self.role {
            Role::Admin => true,
            Role::Viewer => self.targets.is_empty(),
            Role::Operator => false,
        };
        let is_whole = is_whole || self.targets.iter().any(|pattern| pattern == "*");
        let compile = |pattern: &String| (pattern.clone(), Glob::new(pattern));
        Sight((!is_whole).then(|| self.targets.iter().map(compile).collect()))
    }

    /// Whether `who`, to whom this was given, has at least the role `needs`.
    pub fn require(&self, who: &str, needs: Role) -> Result<(), Denied> {
        if self.role >= needs {
            Ok(())
        } else {
            Err(Denied::Role { who: who.into(), has: self.role, needs })
        }
    }

    /// Whether `who`, the holder of this grant, may make `call` on all of `minions`. A limited
    /// operator may not submit a job with an empty target set, which would pass the check of each
    /// minion vacuously.
    pub fn may_run<'a>(
        &self,
        who: &str,
        call: &Invocation,
        minions: impl Iterator<Item = Option<&'a MinionId>>,
    ) -> Result<(), Denied> {
        self.require(who, Role::Operator)?;
        if self.role == Role::Admin {
            return Ok(());
        }

        let mut budget = Budget::full();
        self.may_call(who, call, &mut budget)?;

        let globs: Vec<Glob> = self.targets.iter().map(|pattern| Glob::new(pattern)).collect();
        let mut is_empty = true;
        for minion in minions {
            is_empty = false;
            let fits = match minion {
                Some(minion) => any_within(
                    who,
                    globs.iter().map(|glob| glob.matches_within(minion.as_str(), &mut budget)),
                )?,
                None => false,
            };

            if !fits {
                let minion =
                    minion.map_or_else(|| "a minion without a name".into(), MinionId::to_string);
                return Err(Denied::Target {
                    who: who.into(),
                    minion,
                    allowed: list(&self.targets),
                });
            }
        }

        if is_empty {
            return Err(Denied::NoTargets { who: who.into() });
        }

        Ok(())
    }

    /// What it may run, for people: globs, then functions with the patterns of their arguments.
    pub fn runnable(&self) -> Vec<String> {
        self.functions.iter().cloned().chain(self.calls.iter().map(ToString::to_string)).collect()
    }

    /// Patterns of arguments bind also where a glob of functions matches.
    fn may_call(&self, who: &str, call: &Invocation, budget: &mut Budget) -> Result<(), Denied> {
        let who = who.to_owned();
        let function = shown(&call.function);
        let patterns: Vec<&CallPattern> =
            self.calls.iter().filter(|pattern| pattern.covers(&call.function)).collect();
        if patterns.is_empty()
            && !self.functions.iter().any(|glob| Glob::new(glob).matches(&call.function))
        {
            return Err(Denied::Function { who, function, allowed: list(&self.runnable()) });
        }

        if !patterns.is_empty()
            && !any_within(&who, patterns.iter().map(|pattern| pattern.allows(call, budget)))?
        {
            let allowed: Vec<String> = patterns.iter().map(ToString::to_string).collect();
            return Err(Denied::Arguments { who, function, allowed: list(&allowed) });
        }

        Ok(())
    }
}

/// Returns whether any pattern fits. Denies `who` if the budget runs out before one does.
fn any_within(
    who: &str,
    mut answers: impl Iterator<Item = Result<bool, OverBudget>>,
) -> Result<bool, Denied> {
    let decisive = answers.find(|answer| *answer != Ok(false));
    decisive.unwrap_or(Ok(false)).map_err(|over| Denied::Cost { who: who.into(), over })
}

/// The minions whose data a client may read. The default is all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sight(Option<Arc<[(String, Glob)]>>);

impl Sight {
    /// Whether it covers all minions.
    pub fn is_whole(&self) -> bool {
        self.0.is_none()
    }

    /// Whether that of `minion` is among it.
    pub fn has(&self, minion: &MinionId) -> bool {
        self.0
            .as_ref()
            .is_none_or(|patterns| patterns.iter().any(|(_, glob)| glob.matches(minion.as_str())))
    }
}

impl fmt::Display for Sight {
    /// The patterns, as they stand in a sentence.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(patterns) = &self.0 else { return out.pad("all") };
        let texts: Vec<String> = patterns.iter().map(|(text, _)| text.clone()).collect();
        out.pad(&list(&texts))
    }
}

/// Patterns in a sentence.
fn list(patterns: &[String]) -> String {
    if patterns.is_empty() { "none".into() } else { patterns.join(", ") }
}

/// Which token: 16 hexadecimal digits. No secret.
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
    type Err = AccessError;

    fn from_str(text: &str) -> Result<Self, AccessError> {
        let mut bytes = [0; 8];
        match hex::decode_to_slice(text, &mut bytes) {
            Ok(()) if is_lower(text) => Ok(Self(bytes)),
            Ok(()) | Err(_) => Err(AccessError::Id(shown(text))),
        }
    }
}

/// One spelling of each name.
fn is_lower(text: &str) -> bool {
    !text.bytes().any(|byte| byte.is_ascii_uppercase())
}

impl Serialize for TokenId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for TokenId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// A whole token. Never shown by `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiToken {
    /// Which one it is.
    pub id: TokenId,
    secret: [u8; 32],
}

impl ApiToken {
    /// From 40 unpredictable bytes.
    pub fn from_random(random: [u8; 40]) -> Self {
        let mut id = [0; 8];
        let mut secret = [0; 32];
        id.copy_from_slice(&random[..8]);
        secret.copy_from_slice(&random[8..]);
        Self { id: TokenId(id), secret }
    }

    /// What the truth holds of it. It checks the token and proofs of it ([`crate::access::proof`]),
    /// and makes neither.
    pub fn public_key(&self) -> PublicKey {
        public_key_of(&self.text())
    }

    /// The text that its owner keeps.
    pub fn text(&self) -> String {
        format!("{TOKEN_PREFIX}{}_{}", self.id, hex::encode(self.secret))
    }
}

impl fmt::Debug for ApiToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "ApiToken({}, …)", self.id)
    }
}

impl FromStr for ApiToken {
    type Err = AccessError;

    fn from_str(text: &str) -> Result<Self, AccessError> {
        let halves = text.strip_prefix(TOKEN_PREFIX).and_then(|rest| rest.split_once('_'));
        let (id, secret) = halves.ok_or(AccessError::Token)?;
        let id = id.parse().map_err(|_| AccessError::Token)?;
        let mut bytes = [0; 32];
        match hex::decode_to_slice(secret, &mut bytes) {
            Ok(()) if is_lower(secret) => Ok(Self { id, secret: bytes }),
            Ok(()) | Err(_) => Err(AccessError::Token),
        }
    }
}

/// Refuses a text that cannot name a token.
pub fn check_name(name: &str) -> Result<(), AccessError> {
    let allowed =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'@' | b'-');
    let sized = (1..=NAME_BYTES_MAX).contains(&name.len());
    if sized && name.bytes().all(allowed) { Ok(()) } else { Err(AccessError::Name(shown(name))) }
}

/// On whose behalf a command is proposed. It travels with the command, so that every replica
/// decides alike.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actor {
    /// Its name: of the token, or of the user of the master's machine.
    pub name: String,
    /// The role that it had where it asked. With a token, the truth's own record of that decides.
    pub role: Role,
    /// The token that it showed. `None`: the master itself vouches for it (its socket's peer, its
    /// bootstrap token).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenId>,
}

/// A token as the truth holds it, without its hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenRecord {
    /// Which one.
    pub id: TokenId,
    /// Its name; no two tokens have the same.
    pub name: String,
    /// What it may.
    #[serde(flatten)]
    pub grant: Grant,
    /// When it was made.
    pub created: LogicalTime,
    /// By whom.
    pub created_by: String,
    /// When it ends.
    pub expires: LogicalTime,
}

#[cfg(test)]
mod tests;
