//! Which minions' data an operator may read: those that it may target, in every answer that names
//! minions.
//!
//! **Invariants.** An operator that sees one of a job's minions may read the job (all of them were
//! sent the same), without the minions that it does not see. Every operator with read access may
//! read what is about the cluster and not about a minion.

use super::authorise::Operator;
use super::error::HttpError;
use roaring::RoaringBitmap;
use saltern_store::Tables;
use saltern_wire::api::{ApiErrorCode, JobEvent, JobView};
use saltern_wire::cast;
use saltern_wire::event::Event;
use saltern_wire::{MinionId, Value};

/// Fields of events that list minions.
const LISTS: [&str; 3] = ["minions", "new", "lost"];

impl Operator {
    /// Whether it may read what there is of `minion`.
    pub fn sees(&self, minion: &MinionId) -> bool {
        self.sight.has(minion)
    }

    /// Refuses it unless it may read what there is of `minion`.
    pub fn look_at(&self, minion: &MinionId) -> Result<(), HttpError> {
        if self.sees(minion) {
            Ok(())
        } else {
            Err(self.unseen(&format!("what there is of {minion}")))
        }
    }

    /// Refuses it unless it may read about every minion: `what` tells of all.
    pub fn look_at_all(&self, what: &str) -> Result<(), HttpError> {
        if self.sight.is_whole() { Ok(()) } else { Err(self.unseen(what)) }
    }

    fn unseen(&self, what: &str) -> HttpError {
        let who = &self.name;
        let seen = &self.sight;
        let message = format!(
            "{who} may not read {what}: its targets are {seen}; ask an admin for a token that may"
        );
        HttpError::new(ApiErrorCode::Forbidden, message)
    }

    /// Numbers of the accepted minions that it sees; `None` for all.
    pub fn seen(&self, state: &Tables) -> Option<RoaringBitmap> {
        let numbers = || {
            state
                .accepted()
                .into_iter()
                .filter(|(_, id)| self.sees(id))
                .map(|(ordinal, _)| ordinal.0)
        };
        (!self.sight.is_whole()).then(|| numbers().collect())
    }

    /// What it may read of a job; refused if it sees none of the job's minions.
    pub fn part_of(&self, mut view: JobView) -> Result<JobView, HttpError> {
        if self.sight.is_whole() {
            return Ok(view);
        }

        view.minions.retain(|minion| self.sees(minion));
        view.returns.retain(|minion, _| self.sees(minion));
        view.missing.retain(|missing| self.sees(&missing.minion));
        view.unmatched.retain(|missing| self.sees(&missing.minion));
        if view.minions.is_empty() {
            return Err(self.unseen(&format!("the job {}, which is for others", view.summary.jid)));
        }

        let count = |number: usize| cast::saturating::<u32>(number);
        (view.summary.targeted, view.summary.returned) =
            (count(view.minions.len()), count(view.minions.len() - view.missing.len()));
        Ok(view)
    }

    /// Whether it may read this step of a job.
    pub fn sees_step(&self, event: &JobEvent) -> bool {
        match event {
            JobEvent::Return { minion, .. } => self.sees(minion),
            JobEvent::Missing(missing) => self.sees(&missing.minion),
            JobEvent::Batch(_) | JobEvent::Done { .. } => true,
        }
    }

    /// What it may read of an event; `None` if that names minions and none that it sees. What a
    /// master noticed may be about any minion.
    pub fn part_of_event(&self, mut event: Event) -> Option<Event> {
        if self.sight.is_whole() {
            return Some(event);
        }

        let sees = |value: &Value| {
            let id =
                value.get("id").unwrap_or(value).as_str().and_then(|id| MinionId::new(id).ok());
            id.is_some_and(|id| self.sees(&id))
        };

        let mut named = 0;
        let mut seen = 0;
        for list in LISTS {
            if let Some(Value::Array(minions)) = event.data.get_mut(list) {
                named += minions.len();
                minions.retain(sees);
                seen += minions.len();
            }
        }

        if let Some(id) = event.data.get("id").filter(|id| id.is_string()) {
            named += 1;
            seen += usize::from(sees(id));
        }

        let is_notice = event.tag.starts_with("saltern/notice/");
        (!is_notice && (named == 0 || seen > 0)).then_some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::access::{Grant, Role};
    use saltern_wire::{LogIndex, LogicalTime};
    use serde_json::json;

    fn operator(targets: &[&str]) -> Operator {
        let targets = targets.iter().map(|target| (*target).to_owned()).collect();
        let grant = Grant { targets, ..Grant::of(Role::Viewer) };
        Operator { sight: grant.sight(), ..Operator::vouched("ci") }
    }

    #[test]
    fn an_event_shows_no_minion_that_its_watcher_does_not_see() {
        let read = |targets: &[&str], tag: &str, data: Value| {
            let event = Event {
                tag: tag.into(),
                revision: LogIndex(1),
                position: 0,
                time: LogicalTime::ZERO,
                data,
            };
            operator(targets).part_of_event(event).map(|event| event.data)
        };

        let web = ["web-*"];
        let moved =
            json!({ "minions": [{ "id": "web-1", "to": "m1" }, { "id": "db-1", "to": "m1" }] });
        let part = json!({ "minions": [{ "id": "web-1", "to": "m1" }] });
        assert_eq!(read(&web, "salt/minion/moved", moved.clone()), Some(part));
        assert_eq!(read(&[], "salt/minion/moved", moved.clone()), Some(moved));

        for (tag, data, is_read) in [
            ("salt/job/1/ret/db-1", json!({ "id": "db-1", "return": "secret" }), false),
            ("salt/job/1/ret/web-1", json!({ "id": "web-1", "return": "mine" }), true),
            ("salt/job/1/new", json!({ "minions": ["db-1"], "arg": ["secret"] }), false),
            (
                "salt/job/1/new",
                json!({ "minions": ["db-1", "web-2"], "arg": ["said to both"] }),
                true,
            ),
            ("salt/presence/change", json!({ "new": [], "lost": ["db-1"] }), false),
            ("salt/key", json!({ "id": "db-1", "act": "accept" }), false),
            ("salt/job/1/done", json!({ "jid": "1" }), true),
            ("salt/master/m1", json!({ "id": 1, "name": "m1" }), true),
            ("saltern/notice/session_rate", json!({ "who": "db-1" }), false),
        ] {
            assert_eq!(read(&web, tag, data.clone()).is_some(), is_read, "{tag} {data}");
        }
    }

    #[test]
    fn refusals_name_what_is_seen() {
        let ci = operator(&["web-*", "lb-?"]);
        assert_eq!(ci.look_at(&MinionId::new("lb-1").expect("an id")), Ok(()));
        let refused = ci
            .look_at(&MinionId::new("db-1").expect("an id"))
            .expect_err("it is not its own")
            .0
            .message;
        assert!(
            refused.contains("ci may not read what there is of db-1: its targets are web-*, lb-?"),
            "{refused}"
        );
        assert!(ci.look_at_all("the audit log").is_err());
        assert_eq!(operator(&[]).look_at_all("the audit log"), Ok(()));
    }
}
