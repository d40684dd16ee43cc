//! Decides which events a rule hears, and which of those it skips.

use crate::context::Blocked;
use saltern_consensus::replica::Replica;
use saltern_model::automation::AutomationId;
use saltern_model::automation::definition::Rule;
use saltern_model::automation::reaction::SkipReason;
use saltern_model::automation::senders::{is_every_sender, is_no_minion};
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_store::quota::Allowance;
use saltern_wire::event::{Cause, Origin};
use saltern_wire::pillar::set_labels;
use saltern_wire::plan::STARTUP_USER;
use saltern_wire::target::{Budget, Glob, Matcher, Target, TargetError};
use saltern_wire::time::LogicalTime;
use saltern_wire::{Map, MinionId, peer};
use std::time::Duration;

/// The tags of the events that report a submitted or changed key.
const KEY_TAGS: [&str; 2] = ["salt/auth", "salt/key"];

/// The maximum number of rules in a chain in which each one reacts to what the previous one caused.
pub(crate) const CHAIN_MAX: usize = 8;

/// The age beyond which a beacon event is skipped, unless the rule sets `max_age`. A host that was
/// cut off must not be restarted once for each alarm of the last hour.
const BEACON_AGE_MAX: Duration = Duration::from_secs(600);

/// The tag under which Salt sends a second copy of each minion's start event.
const OLD_START_TAG: &str = "minion_start";

/// A compiled tag pattern.
pub(crate) struct TagPattern {
    glob: Glob,
    matches_old_start_tag: bool,
    prefix: String,
}

impl TagPattern {
    pub(crate) fn new(pattern: &str) -> Self {
        let glob = Glob::new(pattern);
        let matches_old_start_tag = glob.matches(OLD_START_TAG);
        let literal = pattern.split(['*', '?', '[']).next().filter(|_| !matches_old_start_tag);
        Self { glob, matches_old_start_tag, prefix: literal.unwrap_or_default().to_owned() }
    }

    /// Returns a text with which every matching tag begins.
    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns whether the pattern matches `tag`. A start event also matches under its old tag.
    pub(crate) fn matches(&self, tag: &str) -> bool {
        self.glob.matches(tag) || (self.matches_old_start_tag && is_start_tag(tag))
    }

    /// Returns a matching event as its templates see it, which is with the tag that matched.
    pub(crate) fn for_template(&self, event: &Event) -> Event {
        let mut event = event.clone();
        if is_start_tag(&event.tag) && !self.glob.matches(&event.tag) {
            OLD_START_TAG.clone_into(&mut event.tag);
            if let Some(tag) = event.data.get_mut("tag") {
                *tag = OLD_START_TAG.into();
            }
        }
        event
    }
}

fn is_start_tag(tag: &str) -> bool {
    tag.strip_prefix("salt/minion/").is_some_and(|rest| rest.ends_with("/start"))
}

/// A compiled tag pattern, together with the `from` that limits the senders.
pub(crate) struct EventFilter {
    pub(crate) tag: TagPattern,
    from: Senders,
}

/// A compiled `from`.
enum Senders {
    /// Every sender, which `'*'` and a missing `from` allow.
    All,
    /// Every sender that is not a minion, which `[]` allows.
    NoMinion,
    /// The matching minions, and no other sender.
    Minions(Box<Matcher>),
}

impl EventFilter {
    /// Compiles a filter with the current node groups.
    ///
    /// Fails if `from` is no longer valid, for example because its node group was deleted.
    pub(crate) fn new(tables: &Tables, tag: &str, from: Option<&Target>) -> Result<Self, Blocked> {
        let from = match from {
            None => Senders::All,
            Some(target) if is_every_sender(target) => Senders::All,
            Some(target) if is_no_minion(target) => Senders::NoMinion,
            Some(target) => {
                let matcher = target.matcher(&tables.nodegroups(), &mut Budget::full());
                Senders::Minions(Box::new(matcher.map_err(|error: TargetError| {
                    Blocked(format!("cannot use `from: {}`: {error}", target.expression))
                })?))
            }
        };
        Ok(Self { tag: TagPattern::new(tag), from })
    }

    /// Returns whether the filter's `from` allows the sender of `event`.
    ///
    /// Only the minion's id and labels count, because a minion chooses its other grains itself.
    pub(crate) fn allows_sender(&self, tables: &Tables, event: &Event) -> Result<bool, Blocked> {
        let from = match &self.from {
            Senders::All => return Ok(true),
            Senders::NoMinion => return Ok(triggering_minion(event).is_none()),
            Senders::Minions(from) => from,
        };
        let Some(minion) = &triggering_minion(event) else { return Ok(false) };

        let mut grains = Map::new();
        if from.needs_grains() {
            grains.insert("id".into(), minion.as_str().into());
            set_labels(&mut grains, &tables.labels(minion)?);
        }

        // An id that exhausts the budget is not known to match, and must not stop the rule.
        Ok(from.matches(minion, &grains, &mut Budget::full()).unwrap_or(false))
    }

    /// Returns whether `event` matches both the tag pattern and `from`.
    pub(crate) fn matches(&self, tables: &Tables, event: &Event) -> Result<bool, Blocked> {
        Ok(self.tag.matches(&event.tag) && self.allows_sender(tables, event)?)
    }
}

/// Returns the minion that has triggered `event` and has chosen a part of its data, if one has.
///
/// Besides the events that a minion sends, these are its returns, the events of its key, the events
/// of its peer calls, and the opening of its `startup_states` or of a job that a rule's reaction to
/// it has caused. An event of presence only reports what the masters have observed, so no minion
/// triggers it.
pub(crate) fn triggering_minion(event: &Event) -> Option<MinionId> {
    let opens_job = event.tag.starts_with("salt/job/") && event.tag.ends_with("/new");
    match &event.origin {
        Origin::User(name) if opens_job && name == STARTUP_USER => only_target(event),
        Origin::Automation(_) if opens_job => minion_behind_reaction(event),
        origin @ (Origin::Minion(_)
        | Origin::User(_)
        | Origin::Cluster
        | Origin::Webhook(_)
        | Origin::Automation(_)) => minion_of(origin),
    }
}

/// Returns the minion that is `origin`, or that has made its peer call.
fn minion_of(origin: &Origin) -> Option<MinionId> {
    match origin {
        Origin::Minion(minion) => Some(minion.clone()),
        Origin::User(name) => peer::caller_of(name),
        Origin::Cluster | Origin::Webhook(_) | Origin::Automation(_) => None,
    }
}

/// Returns the minion whose event has made a rule open the job that `opened` announces.
fn minion_behind_reaction(opened: &Event) -> Option<MinionId> {
    let cause = opened.cause.as_ref()?;
    let after_job = cause.tag.strip_prefix("salt/job/");

    // The opener of a job pays for the reactions to its returns, but the minion chooses their data.
    if let Some((_, minion)) = after_job.and_then(|rest| rest.split_once("/ret/")) {
        return MinionId::new(minion).ok();
    }
    if let Some(minion) = cause.payer.as_deref().and_then(minion_of) {
        return Some(minion);
    }

    // These tags do not name the minion, but a rule without `from` can only have targeted it.
    let hides_minion = after_job.is_some_and(|rest| rest.ends_with("/new"))
        || KEY_TAGS.contains(&cause.tag.as_str());
    only_target(opened).filter(|_| hides_minion)
}

/// Returns the target of the job that `opened` announces, if it has exactly one.
fn only_target(opened: &Event) -> Option<MinionId> {
    let [minion] = opened.data.get("minions")?.as_array()?.as_slice() else { return None };
    MinionId::new(minion.as_str()?).ok()
}

/// Returns the name under which `once_within` and the values of phases remember a sender. Only the
/// names of senders other than minions contain a space, so a minion cannot pose as one of those.
pub(crate) fn sender_name(event: &Event) -> String {
    match &event.origin {
        Origin::Minion(minion) => minion.to_string(),
        Origin::Cluster => "the cluster".into(),
        Origin::User(_) | Origin::Webhook(_) | Origin::Automation(_) => event.sender(),
    }
}

/// Returns the rules that led to `event`, oldest first.
fn chain(event: &Event) -> impl Iterator<Item = &AutomationId> {
    event.cause.iter().flat_map(Cause::rules)
}

/// Returns the cause of everything that `rule` does about `event`.
pub(crate) fn cause_of(rule: &AutomationId, event: &Event) -> Cause {
    Cause {
        rule: rule.clone(),
        event: event.cursor(),
        tag: event.tag.clone(),
        earlier_rules: chain(event).cloned().collect(),
        calls: event.cause.as_ref().map(|cause| cause.calls.clone()).unwrap_or_default(),
        due_ms: None,
        metadata: None,
        step: None,
        payer: payer_of(event).map(Box::new),
    }
}

/// Returns the minion, token or webhook that pays for the reactions to `event`, if one does. That
/// is the event's sender, the opener of the job that a return answers, or else the payer of the
/// reaction that has caused the event.
fn payer_of(event: &Event) -> Option<Origin> {
    let inherited = || event.cause.as_ref()?.payer.as_deref().cloned();
    match &event.origin {
        Origin::Cluster | Origin::Automation(_) => inherited(),
        // Any stranger can submit a key under the id of a minion.
        Origin::Minion(_) if is_about_key(event) => inherited(),
        Origin::Minion(_) if is_return(event) && event.cause.is_some() => inherited(),
        Origin::Minion(_) => Some(requester_of(event).unwrap_or_else(|| event.origin.clone())),
        Origin::User(_) | Origin::Webhook(_) => Some(event.origin.clone()),
    }
}

/// Returns whether `event` is the return of a job.
fn is_return(event: &Event) -> bool {
    event.tag.starts_with("salt/job/") && event.tag.split('/').nth(3) == Some("ret")
}

/// Returns the user who has asked for the return in `event`. Returns `None` for any other event,
/// and for a run that the minion has started itself.
fn requester_of(event: &Event) -> Option<Origin> {
    let user = event.data.get("user")?.as_str()?;
    let is_own_run = user == STARTUP_USER || event.data.get("schedule").is_some();
    (is_return(event) && !is_own_run).then(|| Origin::User(user.into()))
}

/// Returns whether `event` reports a submitted or changed key.
pub(crate) fn is_about_key(event: &Event) -> bool {
    KEY_TAGS.contains(&event.tag.as_str())
}

/// Returns why no rule may react to `event` now, if the minion that has triggered it has lost its
/// key. The event may have waited for a paused rule since before the minion was locked out.
///
/// The events of a key are exempt, because they report the keys that are not accepted too.
pub(crate) fn lost_key(tables: &Tables, event: &Event) -> Option<SkipReason> {
    let minion = triggering_minion(event).filter(|_| !is_about_key(event))?;
    tables.ordinal_of(&minion).is_none().then_some(SkipReason::KeyNotAccepted)
}

/// Returns why no rule may react to `event` now, if its payer has used up its quota. The margin
/// leaves room for the reactions to the last events that the masters have accepted from it.
pub(crate) fn exceeded_quota(replica: &dyn Replica, event: &Event) -> Option<SkipReason> {
    let tables = replica.tables();
    let account = tables.account_of_sender(&payer_of(event)?)?;
    let checked = tables.check_quota(&account, Allowance::Margin, 0, || replica.spare_disk_bytes());
    checked.is_err().then_some(SkipReason::OverQuota)
}

/// Returns why no rule may react to `event`, which is `age` old, if the event is too old or ends
/// too long a chain of rules.
pub(crate) fn exceeded_limit(
    event: &Event,
    max_age_ms: Option<u64>,
    age: Duration,
) -> Option<SkipReason> {
    if chain(event).count() >= CHAIN_MAX {
        return Some(SkipReason::ChainTooLong);
    }

    let default_age_max = event.tag.starts_with("salt/beacon/").then_some(BEACON_AGE_MAX);
    let age_max = max_age_ms.map(Duration::from_millis).or(default_age_max)?;
    (age > age_max).then_some(SkipReason::MaxAge)
}

/// Returns why `rule` skips `event`, whose tag it matches, at the time `now`. This covers
/// every reason except `once_within`, the quota and cycles, which depend on earlier reactions.
pub(crate) fn skip_reason(
    tables: &Tables,
    rule: &Rule,
    filter: &EventFilter,
    event: &Event,
    now: LogicalTime,
) -> Result<Option<SkipReason>, Blocked> {
    if !filter.allows_sender(tables, event)? {
        return Ok(Some(SkipReason::Sender));
    }

    let age = tables.clock().age(event.time, now);
    Ok(lost_key(tables, event).or_else(|| exceeded_limit(event, rule.max_age_ms, age)))
}
