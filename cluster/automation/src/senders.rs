//! Confines a rule that minions can trigger, unless it names its senders with `from`.
//!
//! Any minion can send most tags, with any data. Without `from`, the only thing that its event may
//! cause is therefore a job for that minion alone. Reaction files are rendered for each event and
//! change without a push, so this is decided for each planned action.
//!
//! A rule with phases remembers its inputs, and a timeout can act on what a minion has set off. It
//! is confined as a whole if any input that minions can send lacks `from`.

use crate::context::Blocked;
use crate::filter::{EventFilter, is_about_key, triggering_minion};
use saltern_api_types::{ClusterWarning, Resource};
use saltern_model::automation::definition::{PhasedRule, Trigger};
use saltern_model::automation::senders::{NAME_THE_SENDERS, minions_can_trigger};
use saltern_model::automation::{Definition, DefinitionKind};
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_wire::MinionId;
use saltern_wire::job::Job;
use saltern_wire::target::Target;
use std::fmt;

/// The limit on one reaction of a rule that does not name its senders.
pub(crate) struct Confinement<'a> {
    input: OpenInput<'a>,
    /// The only minion that a job may target. With `None`, no job is allowed.
    minion: Option<MinionId>,
}

/// A part of a rule that minions can feed, and that has no `from`.
#[derive(Clone, Copy)]
pub(crate) enum OpenInput<'a> {
    /// The tag of a plain rule.
    Rule,
    /// The value of a rule with phases that has this name.
    Value(&'a str),
    /// The transition of a rule with phases that awaits this tag pattern.
    Transition(&'a str),
}

impl<'a> Confinement<'a> {
    /// Returns the limit on the reaction of `definition` to `event`, or `None` if it has none.
    pub(crate) fn of(tables: &Tables, definition: &'a Definition, event: &Event) -> Option<Self> {
        let input = if let DefinitionKind::Rule(rule) = &definition.kind {
            let is_open = rule.from.is_none() && triggering_minion(event).is_some();
            is_open.then_some(OpenInput::Rule)?
        } else {
            OpenInput::find(tables, definition)?
        };

        let minion = match input {
            // The files see the numbers of all minions, and not only those of the sender.
            OpenInput::Value(_) => None,
            // Any stranger can submit a key under the id of a minion.
            OpenInput::Rule | OpenInput::Transition(_) => triggering_minion(event)
                .filter(|_| !is_about_key(event) || event.data["act"] == "accept"),
        };
        Some(Self { input, minion })
    }

    /// Returns whether the reaction may open `job`. It may never call a runner or wheel function.
    pub(crate) fn allows(&self, tables: &Tables, job: &Job) -> bool {
        let sender = self.minion.as_ref().and_then(|minion| tables.ordinal_of(minion));
        job.targets.len() == 1 && sender.is_some_and(|sender| job.targets.contains(sender.0))
    }

    /// Returns the message for a refused call of `function`, such as `local.cmd.run`.
    pub(crate) fn refusal(&self, function: &str) -> String {
        let limit = match &self.minion {
            Some(minion) => format!("it may only open jobs for the sender, {minion}"),
            None => "it may not act on this event".to_owned(),
        };
        format!(
            "{function} is refused: any minion can trigger the rule, because {}, so {limit}; \
             {NAME_THE_SENDERS}",
            self.input
        )
    }
}

impl<'a> OpenInput<'a> {
    /// Returns an open input of `definition`, or `None` if it has none or is not a rule.
    pub(crate) fn find(tables: &Tables, definition: &'a Definition) -> Option<Self> {
        let settings = tables.settings();
        let is_open = |tag: &str, from: Option<&Target>| {
            from.is_none() && minions_can_trigger(tag, &settings.minion_event_tags)
        };

        match &definition.kind {
            DefinitionKind::Rule(rule) => {
                is_open(&rule.tag, rule.from.as_ref()).then_some(Self::Rule)
            }
            DefinitionKind::Phases(rule) => {
                let value =
                    rule.values.iter().find(|(_, value)| is_open(&value.tag, value.from.as_ref()));
                if let Some((name, _)) = value {
                    return Some(Self::Value(name));
                }
                let awaited = awaited_events(rule).find(|&(tag, from)| is_open(tag, from));
                awaited.map(|(tag, _)| Self::Transition(tag))
            }
            DefinitionKind::Schedule(_)
            | DefinitionKind::Window(_)
            | DefinitionKind::Presence
            | DefinitionKind::Peers(_)
            | DefinitionKind::Returner(_)
            | DefinitionKind::Runner(_)
            | DefinitionKind::Workflow(_) => None,
        }
    }

    /// Returns the warning for the rule `definition`, whose reaction `file` acts on other hosts.
    pub(crate) fn warning(self, definition: &Definition, file: &str) -> ClusterWarning {
        ClusterWarning {
            check: "reactor".into(),
            subject: definition.id.to_string(),
            about: Some(Resource::Automation(definition.id.clone())),
            text: format!(
                "any minion can trigger the rule, because {self}, so the calls of {file} that act \
                 beyond that minion will be refused"
            ),
            remedy: NAME_THE_SENDERS.into(),
            is_error: false,
        }
    }
}

impl fmt::Display for OpenInput<'_> {
    /// Writes a clause that names the place of the missing `from`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rule => write!(out, "it has no `from`"),
            Self::Value(name) => write!(out, "its value {name} has no `from`"),
            Self::Transition(tag) => write!(out, "its transition on {tag} has no `from`"),
        }
    }
}

/// Returns whether a `from` of `definition` excludes the minion that has triggered `event`. A retry
/// asks this, because the rule may have got its `from` since the reaction.
///
/// Fails if a `from` cannot be matched.
pub(crate) fn excludes_sender(
    tables: &Tables,
    definition: &Definition,
    event: &Event,
) -> Result<bool, Blocked> {
    if triggering_minion(event).is_none() {
        return Ok(false);
    }

    let mut filters = Vec::new();
    if let DefinitionKind::Rule(rule) = &definition.kind {
        filters.push(EventFilter::new(tables, &rule.tag, rule.from.as_ref())?);
    } else if let DefinitionKind::Phases(rule) = &definition.kind {
        for (tag, from) in awaited_events(rule) {
            filters.push(EventFilter::new(tables, tag, from)?);
        }
    }

    for filter in filters {
        if filter.matches(tables, event)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the tag pattern and the `from` of each transition of `rule` that awaits an event.
fn awaited_events(rule: &PhasedRule) -> impl Iterator<Item = (&str, Option<&Target>)> {
    let transitions = rule.phases.iter().flat_map(|phase| &phase.transitions);
    transitions.filter_map(|transition| match &transition.trigger {
        Trigger::Event { tag, from } => Some((tag.as_str(), from.as_ref())),
        Trigger::When { .. } | Trigger::After { .. } => None,
    })
}
