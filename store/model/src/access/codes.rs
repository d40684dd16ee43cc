//! The codes that stand for phrases in the errors of this module. The state machine stores those
//! errors, so they cannot hold the phrases themselves.

#![expect(missing_docs, reason = "the phrase of a variant documents it")]

use serde::{Deserialize, Serialize};
use std::fmt;

/// A list of patterns in a grant or an access rule. The audit log stores the words for the lists
/// from `Events` to `DestroyMachines`, so changing one of those needs a new feature level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PatternList {
    Functions,
    Calls,
    Arguments,
    Targets,
    Push,
    Pushes,
    Events,
    Keys,
    Urls,
    Runners,
    CreateMachines,
    DestroyMachines,
    Users,
}

impl fmt::Display for PatternList {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Functions => "functions",
            Self::Calls => "calls",
            Self::Arguments => "arguments",
            Self::Targets => "targets",
            Self::Push => "push",
            Self::Pushes => "pushes",
            Self::Events => "events",
            Self::Keys => "keys",
            Self::Urls => "urls",
            Self::Runners => "runners",
            Self::CreateMachines => "create_machines",
            Self::DestroyMachines => "destroy_machines",
            Self::Users => "users",
        })
    }
}

/// The kind of a name in an identity or an access rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameKind {
    User,
    Group,
}

impl fmt::Display for NameKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::User => "user",
            Self::Group => "group",
        })
    }
}

/// An action on the masters that a grant allows by a list of patterns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MasterAction {
    SendEvent,
    ChangeKey,
    RequestUrl,
    StartRunner,
    CreateMachine,
    DestroyMachine,
}

impl fmt::Display for MasterAction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::SendEvent => "send the event",
            Self::ChangeKey => "change the key of",
            Self::RequestUrl => "request this URL of",
            Self::StartRunner => "start the runner",
            Self::CreateMachine => "create or start the machine",
            Self::DestroyMachine => "destroy or stop the machine",
        })
    }
}

impl MasterAction {
    /// Returns the list whose patterns allow this action.
    pub(super) fn patterns(self) -> PatternList {
        match self {
            Self::SendEvent => PatternList::Events,
            Self::ChangeKey => PatternList::Keys,
            Self::RequestUrl => PatternList::Urls,
            Self::StartRunner => PatternList::Runners,
            Self::CreateMachine => PatternList::CreateMachines,
            Self::DestroyMachine => PatternList::DestroyMachines,
        }
    }

    /// Describes the joined patterns that allow this action. A URL prefix may hold a secret, so
    /// only its site is known.
    pub(super) fn describe_allowed(self, allowed: &str) -> String {
        if self == Self::RequestUrl && !allowed.is_empty() {
            return format!("some of {}", allowed.replace(", ", ", some of "));
        }
        super::or_none(allowed).to_owned()
    }
}
