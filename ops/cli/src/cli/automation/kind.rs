//! The kinds of automations among which `--kind` selects.

use saltern_api_types::reactor::{AutomationView, kind_word};
use saltern_model::automation::DefinitionKind;

/// A kind of automation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Kind {
    /// The reactor's rules, with their lag and totals
    Rule,
    /// The schedules of the cluster, or those of the minions in TARGET
    Schedule,
    /// The returners, with how far each has written
    Returner,
    /// The maintenance windows, with when they open or close and what uses them
    Window,
    /// The calls that minions may make to other minions and to runners
    Peer,
    /// The beacons of the minions in TARGET, with their last event
    Beacon,
}

impl Kind {
    /// The kinds that the cluster stores, and can therefore pause.
    pub(super) const STORED: [Self; 5] =
        [Self::Rule, Self::Schedule, Self::Returner, Self::Window, Self::Peer];

    /// Returns the kind of `view`, or `None` if `--kind` cannot select it.
    pub(super) fn of(view: &AutomationView) -> Option<Self> {
        match view.automation.definition.kind {
            DefinitionKind::Rule(_) | DefinitionKind::Phases(_) => Some(Self::Rule),
            DefinitionKind::Schedule(_) => Some(Self::Schedule),
            DefinitionKind::Returner(_) => Some(Self::Returner),
            DefinitionKind::Window(_) => Some(Self::Window),
            DefinitionKind::Peers(_) => Some(Self::Peer),
            DefinitionKind::Presence | DefinitionKind::Runner(_) | DefinitionKind::Workflow(_) => {
                None
            }
        }
    }

    /// Returns the word for the kind of `view`. It is the value of `--kind`, if there is one.
    pub(super) fn word_of(view: &AutomationView) -> &'static str {
        Self::of(view).map_or(kind_word(&view.automation.definition.kind), Self::as_str)
    }

    /// Returns the value of `--kind` that selects this kind.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Rule => "rule",
            Self::Schedule => "schedule",
            Self::Returner => "returner",
            Self::Window => "window",
            Self::Peer => "peer",
            Self::Beacon => "beacon",
        }
    }
}
