//! A case, which is the input of one run, and its text form. Seeds, findings and recorded cases all
//! have this form.
//!
//! A step is a few words, followed by its message in JSON. An indented line continues the step, and
//! a line that begins with `#` is a comment.
//!
//! ```text
//!   POST /v1/jobs {"body": {"target": {"expression": "web-1"}, "function": "test.ping"}}
//!   keep job jid
//!   call web-1 {"Accept": ["$job"]}
//! ```
//!
//! `encode.rs` explains the names and the directives that a message may contain.

use anyhow::{Context, bail};
use serde_json::Value;
use std::fmt;
use std::str::FromStr;

/// The steps of one run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Case {
    pub(crate) steps: Vec<Step>,
}

/// An action with its message. Only the message is mutated.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Step {
    pub(crate) action: Action,
    /// The message, or null if the action takes none.
    pub(crate) message: Value,
}

/// The work of a step. Each variant's comment begins with its text form.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    /// `connect MINION` opens a new session, whose first message is the step's.
    Connect { minion: String },
    /// `session MINION` sends a message of a session.
    Session { minion: String },
    /// `call MINION` makes a call, and waits for the reply.
    Call { minion: String },
    /// `return MINION JID` sends an outcome as the return of a job.
    Return { minion: String, jid: String },
    /// `envelope` sends a message to the gateway's request port, without encryption.
    Envelope,
    /// `stock` sends an encrypted request of the stock minion.
    Stock,
    /// `subscribe` connects the stock minion to the publish port. The answer is the probe.
    Subscribe,
    /// `METHOD ROUTE` sends a request to the API.
    Api { method: String, route: String },
    /// `salt-api METHOD ROUTE` sends a request to salt-api.
    SaltApi { method: String, route: String },
    /// `push TREE` publishes a map from paths to contents as the environment `base`.
    Push { tree: String },
    /// `name NAME TEXT` defines `$NAME`.
    Name { name: String, text: String },
    /// `keep NAME FIELD` defines `$NAME` as the first such field in the last answer. If the field
    /// is a map, its first key is taken.
    Keep { name: String, field: String },
    /// `wait MILLISECONDS` lets time pass.
    Wait { ms: u64 },
    /// `restart SECONDS` stops the master, checks its data, and starts it after that downtime.
    Restart { seconds: u64 },
    /// `read` requests every GET route of the API, and makes a backup.
    Read,
    /// `browse` follows the links of the web UI.
    Browse,
}

/// The master's answer to a step.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// The master has carried out the step, and has sent this value.
    Accepted(Value),
    /// The master has refused or ignored the step, for this reason.
    Refused(String),
}

impl Case {
    /// Returns each step's text, on one line.
    pub fn lines(&self) -> Vec<String> {
        self.steps.iter().map(Step::to_string).collect()
    }
}

impl From<Action> for Step {
    fn from(action: Action) -> Self {
        Self { action, message: Value::Null }
    }
}

impl Answer {
    /// The answer to a step that has no result.
    pub(crate) const DONE: Self = Self::Accepted(Value::Null);

    pub(crate) fn refused(reason: impl ToString) -> Self {
        Self::Refused(reason.to_string())
    }
}

impl FromStr for Case {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut joined: Vec<String> = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match joined.last_mut() {
                Some(step) if line.starts_with(' ') => step.push_str(line),
                _ => joined.push(line.to_owned()),
            }
        }

        let parse = |line: &String| line.parse().with_context(|| format!("in the step {line}"));
        Ok(Self { steps: joined.iter().map(parse).collect::<anyhow::Result<_>>()? })
    }
}

impl FromStr for Step {
    type Err = anyhow::Error;

    fn from_str(line: &str) -> anyhow::Result<Self> {
        let (words, message) = match line.find(" {") {
            Some(at) => (&line[..at], line[at..].parse()?),
            None => (line, Value::Null),
        };

        let action = match words.split_whitespace().collect::<Vec<_>>()[..] {
            ["connect", minion] => Action::Connect { minion: minion.into() },
            ["session", minion] => Action::Session { minion: minion.into() },
            ["call", minion] => Action::Call { minion: minion.into() },
            ["return", minion, jid] => Action::Return { minion: minion.into(), jid: jid.into() },
            ["envelope"] => Action::Envelope,
            ["stock"] => Action::Stock,
            ["subscribe"] => Action::Subscribe,
            [method, route] if route.starts_with('/') => {
                Action::Api { method: method.into(), route: route.into() }
            }
            ["salt-api", method, route] => {
                Action::SaltApi { method: method.into(), route: route.into() }
            }
            ["push", tree] => Action::Push { tree: tree.into() },
            ["name", name, text] => Action::Name { name: name.into(), text: text.into() },
            ["keep", name, field] => Action::Keep { name: name.into(), field: field.into() },
            ["wait", ms] => Action::Wait { ms: ms.parse()? },
            ["restart", seconds] => Action::Restart { seconds: seconds.parse()? },
            ["read"] => Action::Read,
            ["browse"] => Action::Browse,
            _ => bail!("unknown action; jepsen/fuzzers/src/case.rs lists them"),
        };
        Ok(Self { action, message })
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { action, message } = self;
        if message.is_null() { write!(f, "{action}") } else { write!(f, "{action} {message}") }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connect { minion } => write!(f, "connect {minion}"),
            Self::Session { minion } => write!(f, "session {minion}"),
            Self::Call { minion } => write!(f, "call {minion}"),
            Self::Return { minion, jid } => write!(f, "return {minion} {jid}"),
            Self::Envelope => write!(f, "envelope"),
            Self::Stock => write!(f, "stock"),
            Self::Subscribe => write!(f, "subscribe"),
            Self::Api { method, route } => write!(f, "{method} {route}"),
            Self::SaltApi { method, route } => write!(f, "salt-api {method} {route}"),
            Self::Push { tree } => write!(f, "push {tree}"),
            Self::Name { name, text } => write!(f, "name {name} {text}"),
            Self::Keep { name, field } => write!(f, "keep {name} {field}"),
            Self::Wait { ms } => write!(f, "wait {ms}"),
            Self::Restart { seconds } => write!(f, "restart {seconds}"),
            Self::Read => write!(f, "read"),
            Self::Browse => write!(f, "browse"),
        }
    }
}
