//! The kinds of automations. Each kind computes the next step from its row and the tables.
//!
//! **Invariant.** A kind keeps nothing in memory that a new leader could not rebuild or do without.
//! It never learns whether its step was committed. It only sees the row again.

pub(crate) mod cloud;
mod feed;
pub(crate) mod phases;
pub(crate) mod presence;
pub(crate) mod returner;
pub(crate) mod rollout;
pub(crate) mod rule;
pub(crate) mod runner;
pub(crate) mod schedule;
mod step;
pub(crate) mod window;

pub(crate) use crate::context::Blocked;
pub(crate) use feed::{PAGE_ENTRIES, read_page};
pub(crate) use step::WAITING_FOR_SLOTS;

use crate::context::Context;
use crate::filter::TagPattern;
use crate::returners::select::tag_globs;
use futures::future::BoxFuture;
use saltern_model::automation::{Automation, Definition, DefinitionKind, Step};
use saltern_wire::event::Cursor;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What an automation does next.
#[derive(Debug)]
pub(crate) enum Next {
    /// Proposes this step.
    Step(Step),
    /// Waits for a matching event, a change of the row, or the end of `wake_after`.
    Idle { wake_after: Option<Duration> },
}

/// The logic of one automation. The value lives for as long as this master leads and the
/// automation's definition is unchanged.
pub(crate) trait Kind: Send {
    /// Computes what the automation does next. The driver calls this again after every proposal,
    /// whatever its outcome, and cancels it only when the master stops.
    fn next(
        &mut self,
        context: &Context,
        row: &Automation,
    ) -> impl Future<Output = Result<Next, Blocked>> + Send
    where
        Self: Sized;

    /// Returns the position after which a matching event needs another call of [`Self::next`].
    /// Returns `None` if the automation reads no events, or does not know its position yet.
    fn position(&self, _row: &Automation) -> Option<Cursor> {
        None
    }

    /// Notes that no event between [`Self::position`] and `position` matches.
    fn pass(&mut self, _position: Cursor) {}

    /// Notes that the automation has been unable to continue for a while, because of `reason`.
    /// Either [`Self::next`] has failed, or its steps could not be committed.
    fn note_blocked(&mut self, _reason: &str) {}

    /// Returns the globs of the tags that the automation awaits at the moment, if they do not
    /// follow from its definition.
    fn changing_tags(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }
}

/// A [`Kind`] as a trait object.
///
/// `async_trait` would do the same, but its lifetime bounds keep the compiler from caching the
/// proof that [`Context`] is `Sync`. That proof then takes most of this crate's compile time.
pub(crate) trait DynKind: Kind {
    /// Calls [`Kind::next`].
    fn next_boxed<'a>(
        &'a mut self,
        context: &'a Context,
        row: &'a Automation,
    ) -> BoxFuture<'a, Result<Next, Blocked>>;
}

impl<K: Kind> DynKind for K {
    fn next_boxed<'a>(
        &'a mut self,
        context: &'a Context,
        row: &'a Automation,
    ) -> BoxFuture<'a, Result<Next, Blocked>> {
        Box::pin(self.next(context, row))
    }
}

/// The kind of a definition that only holds permissions, and never takes a step.
pub(crate) struct Passive;

impl Kind for Passive {
    async fn next(&mut self, _: &Context, _: &Automation) -> Result<Next, Blocked> {
        Ok(Next::Idle { wake_after: None })
    }
}

/// Returns patterns that match at least the tags to which `definition` may react.
pub(crate) fn awaited_tags(definition: &Definition) -> Vec<TagPattern> {
    match &definition.kind {
        DefinitionKind::Rule(rule) => vec![TagPattern::new(&rule.tag)],
        DefinitionKind::Returner(returner) => {
            tag_globs(returner).into_iter().map(TagPattern::new).collect()
        }
        DefinitionKind::Phases(rule) => {
            // A `?` stands in for each character of the rule's name that is special in a glob.
            let due_tag = phases::due_tag(&definition.id).replace(['*', '['], "?");
            phases::event_tags(rule).chain([TagPattern::new(&due_tag)]).collect()
        }
        DefinitionKind::Schedule(_)
        | DefinitionKind::Window(_)
        | DefinitionKind::Presence
        | DefinitionKind::Peers(_)
        | DefinitionKind::Runner(_)
        | DefinitionKind::Workflow(_) => Vec::new(),
    }
}

/// Returns a step from `row` that changes nothing.
pub(crate) fn step_from(row: &Automation) -> Step {
    Step {
        id: row.definition.id.clone(),
        version: row.version,
        cursor: row.cursor,
        memory: BTreeMap::new(),
        decisions: Vec::new(),
        workflow: None,
    }
}
