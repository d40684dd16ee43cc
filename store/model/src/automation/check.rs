//! Validates the definitions of automations.

use super::definition::{PhasedRule, Rule, Trigger};
use super::senders::is_no_minion;
use super::{AutomationId, Definition, DefinitionKind};
use crate::access::{AccessError, Grant};
use crate::event_types::{EVENT_TYPES, Source, tag_matches};
use saltern_wire::pillar::LABELS_GRAIN;
use saltern_wire::reaction::Request;
use saltern_wire::target::{Budget, Matcher, Target};
use std::collections::BTreeSet;

/// The maximum number of definitions. All are held in memory, and the leader runs a task for each.
pub const DEFINITIONS_MAX: usize = 1000;

/// The start of the name of a runner call in progress, which no definition may use.
const RUNNER_PREFIX: &str = AutomationId::RUNNER_PREFIX;

/// The maximum length in bytes of a name or a tag pattern. It is the length of the longest tag.
const NAME_BYTES_MAX: usize = 255;

/// The maximum number of reaction files for one event. Each needs a place in the event's record.
const FILES_MAX: usize = 64;

/// The maximum length in bytes of the name of a reaction file.
const FILE_BYTES_MAX: usize = 1024;

/// The tag of the event that `presence_events` enables.
const PRESENCE_CHANGE: &str = "salt/presence/change";

/// The reason why definitions of automations are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot use {place}: {problem}")]
pub struct DefinitionError {
    /// The place of the mistake, such as `rule "salt/auth"`.
    pub place: String,
    /// The mistake and its remedy.
    pub problem: String,
}

impl DefinitionError {
    pub(super) fn new(place: impl AsRef<str>, problem: impl Into<String>) -> Self {
        Self { place: place.as_ref().chars().take(400).collect(), problem: problem.into() }
    }
}

/// Validates a complete set of definitions. The state machine calls this, too.
///
/// Fails if there are too many, if two have the same name, or if one is invalid.
pub fn check_definitions(definitions: &[Definition]) -> Result<(), DefinitionError> {
    if definitions.len() > DEFINITIONS_MAX {
        let problem = format!(
            "{} definitions exceed the limit of {DEFINITIONS_MAX}; combine rules by using globs \
             in their tags",
            definitions.len()
        );
        return Err(DefinitionError::new("the definitions", problem));
    }

    let mut names = BTreeSet::new();
    for definition in definitions {
        if !names.insert(&definition.id) {
            let problem = "another definition has the same name; give one of them its own `name`";
            return Err(error_in(definition, problem.into()));
        }
        check_definition(definition).map_err(|problem| error_in(definition, problem))?;
    }
    check_windows(definitions)?;
    check_schedule_returners(definitions)
}

/// Returns whether the events with `tag` never enter the Raft log, so that no automation gets them.
pub fn is_outside_log(tag: &str) -> bool {
    let known = EVENT_TYPES.iter().find(|known| tag_matches(known.tag, tag));
    tag == "salt/presence/present"
        || known.is_some_and(|known| matches!(known.source, Source::Master))
}

/// Checks that no rule waits for an event that it can never get. The list of such events may differ
/// between builds, so the state machine must not call this.
pub(super) fn check_tags(definitions: &[Definition]) -> Result<(), DefinitionError> {
    let has_presence = definitions.iter().any(|each| each.kind == DefinitionKind::Presence);

    for definition in definitions {
        for tag in tags_of(definition) {
            let problem = match tag {
                PRESENCE_CHANGE if has_presence => continue,
                PRESENCE_CHANGE => {
                    format!("the cluster does not send {tag} to rules; add `presence_events: true`")
                }
                _ if is_outside_log(tag) => format!(
                    "events with the tag {tag} are not in the Raft log, so no rule gets them; use \
                     {PRESENCE_CHANGE} for presence, or an alert on the metrics"
                ),
                _ => continue,
            };
            return Err(error_in(definition, problem));
        }
    }
    Ok(())
}

/// Checks that each window that a rule or a schedule names is among `definitions`.
fn check_windows(definitions: &[Definition]) -> Result<(), DefinitionError> {
    let windows = definitions.iter().filter(|each| matches!(each.kind, DefinitionKind::Window(_)));
    let windows: BTreeSet<&AutomationId> = windows.map(|each| &each.id).collect();

    for definition in definitions {
        let mut named = Vec::from_iter(definition.window().cloned());
        if let DefinitionKind::Schedule(schedule) = &definition.kind {
            named.extend(schedule.rollout_window());
        }

        if let Some(name) = named.iter().find(|name| !windows.contains(name)) {
            let problem = format!(
                "it names the window {:?}, which is not defined; add it under the key windows",
                format!("{name:.255}")
            );
            return Err(error_in(definition, problem));
        }
    }
    Ok(())
}

/// Checks that each returner that a schedule names is among `definitions`.
fn check_schedule_returners(definitions: &[Definition]) -> Result<(), DefinitionError> {
    let is_defined = |name: &str| {
        let mut named = definitions.iter().filter(|each| each.id.0 == name);
        named.any(|each| matches!(each.kind, DefinitionKind::Returner(_)))
    };

    for definition in definitions {
        if let DefinitionKind::Schedule(schedule) = &definition.kind
            && let Request::Job(job) = &schedule.request
            && let Some(name) = job.returners.iter().find(|name| !is_defined(name))
        {
            let problem = format!(
                "it names the returner {name:?}, which is not defined; add the key returner.{name}"
            );
            return Err(error_in(definition, problem));
        }
    }
    Ok(())
}

fn error_in(definition: &Definition, problem: String) -> DefinitionError {
    DefinitionError::new(format!("{} {:?}", definition.noun(), definition.id.0), problem)
}

/// Returns the tag patterns of all events that a definition reads.
fn tags_of(definition: &Definition) -> Vec<&str> {
    match &definition.kind {
        DefinitionKind::Rule(rule) => vec![rule.tag.as_str()],
        DefinitionKind::Phases(rule) => {
            let mut tags: Vec<&str> = rule.values.values().map(|each| each.tag.as_str()).collect();
            for transition in rule.phases.iter().flat_map(|phase| &phase.transitions) {
                if let Trigger::Event { tag, .. } = &transition.trigger {
                    tags.push(tag);
                }
            }
            tags
        }
        DefinitionKind::Schedule(_)
        | DefinitionKind::Window(_)
        | DefinitionKind::Presence
        | DefinitionKind::Peers(_)
        | DefinitionKind::Returner(_)
        | DefinitionKind::Runner(_)
        | DefinitionKind::Workflow(_) => Vec::new(),
    }
}

fn check_definition(definition: &Definition) -> Result<(), String> {
    let name = definition.id.0.as_str();
    if !is_one_line(name, NAME_BYTES_MAX)
        || [".", ".."].contains(&name)
        || name.starts_with(RUNNER_PREFIX)
        || definition.id.workflow().is_some()
    {
        return Err(format!(
            "the name is invalid; set `name` to one line of 1 to {NAME_BYTES_MAX} bytes that does \
             not begin with {RUNNER_PREFIX} or name an orchestration or rollout"
        ));
    }
    if let Some(tag) = tags_of(definition).iter().find(|tag| !is_one_line(tag, NAME_BYTES_MAX)) {
        let tag = format!("{tag:.80}");
        return Err(format!("invalid tag {tag:?}; use one line of 1 to {NAME_BYTES_MAX} bytes"));
    }
    check_grant(&definition.grant)?;

    match &definition.kind {
        DefinitionKind::Rule(rule) => check_rule(rule),
        DefinitionKind::Phases(rule) => check_phases(rule),
        DefinitionKind::Window(window) => check_not_zero("the length", Some(window.length_ms)),
        DefinitionKind::Schedule(schedule) => {
            check_not_zero("maxrunning", Some(schedule.max_running.into()))
        }
        DefinitionKind::Presence | DefinitionKind::Returner(_) => Ok(()),
        DefinitionKind::Peers(peers) => peers.check(&definition.id),
        DefinitionKind::Runner(_) | DefinitionKind::Workflow(_) => {
            Err("a runner call cannot be pushed; this is a bug".into())
        }
    }
}

fn check_grant(grant: &Grant) -> Result<(), String> {
    match grant.check() {
        Err(AccessError::MissingPatterns(kind)) => Err(format!(
            "`allow` permits no job, because it has no {kind}; list some, or permit only work on \
             the masters with `functions: []` and no `targets`"
        )),
        checked => checked.map_err(|error| format!("in `allow`: {error}")),
    }
}

fn check_rule(rule: &Rule) -> Result<(), String> {
    if rule.files.is_empty() {
        return Err("it has no reaction file; list at least one, or remove the rule".into());
    }
    check_files(&rule.files)?;
    check_senders(rule.from.as_ref())?;
    check_not_zero("once_within", rule.once_within_ms)?;
    check_not_zero("max_age", rule.max_age_ms)
}

fn check_phases(rule: &PhasedRule) -> Result<(), String> {
    for (name, source) in &rule.values {
        let is_identifier = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && name.bytes().next().is_some_and(|first| !first.is_ascii_digit());
        if !is_identifier {
            return Err(format!(
                "{name:?} is not a valid name for a variable; use letters, digits and '_', and do \
                 not begin with a digit"
            ));
        }
        check_senders(source.from.as_ref())?;
        check_not_zero("fresh", Some(source.fresh_ms))?;
        check_not_zero("at_least", Some(source.at_least.into()))?;
    }

    if rule.phases.is_empty() {
        return Err("it has no phase; list at least one under `phases`".into());
    }
    for transition in rule.phases.iter().flat_map(|phase| &phase.transitions) {
        if !rule.phases.iter().any(|phase| phase.name == transition.to) {
            return Err(format!(
                "a transition leads to the unknown phase {:?}; add that phase, or correct `to`",
                transition.to
            ));
        }

        check_files(&transition.files)?;
        match &transition.trigger {
            Trigger::When { .. } => {}
            Trigger::Event { from, .. } => check_senders(from.as_ref())?,
            Trigger::After { duration_ms } => check_not_zero("after", Some(*duration_ms))?,
        }
    }
    Ok(())
}

fn check_files(files: &[String]) -> Result<(), String> {
    if files.len() > FILES_MAX {
        return Err(format!("it has more than {FILES_MAX} reaction files; combine some of them"));
    }

    let is_valid = |file: &&String| {
        is_one_line(file, FILE_BYTES_MAX) && (file.starts_with("salt://") || !file.contains("://"))
    };
    match files.iter().find(|file| !is_valid(file)) {
        Some(file) => Err(format!(
            "{:?} is not a valid reaction file; use a salt:// URL, or a path in the reactor tree",
            format!("{file:.80}")
        )),
        None => Ok(()),
    }
}

/// Checks the value of `from`. A minion chooses its own grains, so they cannot decide whose events
/// are trusted. A node group could be changed to use grains at any time.
fn check_senders(from: Option<&Target>) -> Result<(), String> {
    let Some(target) = from.filter(|target| !is_no_minion(target)) else { return Ok(()) };
    let matcher =
        target.precheck(&mut Budget::small()).map_err(|error| format!("in `from`: {error}"))?;

    if !uses_only_ids_and_labels(target, &matcher) {
        return Err(format!(
            "`from` may use only minion ids and labels, but is {:?}; use a glob, a list, or \
             G@labels:NAME:VALUE",
            format!("{:.80}", target.expression)
        ));
    }
    Ok(())
}

/// Returns whether `target`, which compiles to `matcher`, depends on nothing that a minion chooses.
pub(super) fn uses_only_ids_and_labels(target: &Target, matcher: &Matcher) -> bool {
    let is_trusted = |grain: &&str| [LABELS_GRAIN, "id"].contains(grain);
    !matcher.needs_pillar()
        && matcher.grain_names().iter().all(is_trusted)
        && !target.expression.contains("N@")
}

fn check_not_zero(key: &str, value: Option<u64>) -> Result<(), String> {
    if value == Some(0) { Err(format!("{key} is zero; specify a larger value")) } else { Ok(()) }
}

fn is_one_line(text: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len()) && !text.chars().any(char::is_control)
}
