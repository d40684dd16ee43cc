//! Restricts which minions' data an operator may read. An operator's scope is the set of minions
//! that its token may target, and it applies to every response that names minions.
//!
//! An operator may read a job if at least one of the job's minions is in scope, because all of them
//! received the same job. The other minions are removed from the response. Data about the cluster
//! itself is readable by every operator with read access.

use super::authorise::Operator;
use super::error::HttpError;
use roaring::RoaringBitmap;
use saltern_api_types::{ApiErrorCode, JobEvent, JobSummary, JobView};
use saltern_model::access::Role;
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_wire::cast;
use saltern_wire::event::Origin;
use saltern_wire::runner::catalog::Runner;
use saltern_wire::value::MASK;
use saltern_wire::{MinionId, Value};

/// The names of the fields in an event's data that contain lists of minions.
const MINION_LIST_FIELDS: [&str; 3] = ["minions", "new", "lost"];

/// The prefixes of the tags whose data can be about any minion, without naming it in a known field.
const UNRESTRICTED_TAGS: [&str; 5] =
    ["saltern/notice/", "saltern/rollout/", "salt/reactor/", "salt/run/", "salt/wheel/"];

impl Operator {
    /// Returns whether this operator may read the data of `minion`.
    pub fn can_read(&self, minion: &MinionId) -> bool {
        self.scope.contains(minion)
    }

    /// Checks that this operator may read the data of `minion`.
    ///
    /// Fails with `Forbidden` unless the token's targets include `minion`.
    pub fn require_read(&self, minion: &MinionId) -> Result<(), HttpError> {
        if self.can_read(minion) {
            Ok(())
        } else {
            Err(self.out_of_scope(&format!("minion {minion}")))
        }
    }

    /// Checks that this operator may read the data of every minion. Use it for data that concerns
    /// all minions, which `what` describes for the error message.
    ///
    /// Fails with `Forbidden` if the token is restricted to some targets.
    pub fn require_read_all(&self, what: &str) -> Result<(), HttpError> {
        if self.scope.is_unrestricted() { Ok(()) } else { Err(self.out_of_scope(what)) }
    }

    /// Builds the `Forbidden` error for reading `what`. The message lists the operator's targets.
    fn out_of_scope(&self, what: &str) -> HttpError {
        let name = &self.name;
        let scope = &self.scope;
        let message = format!(
            "{name} is not allowed to read {what}, because its targets are limited to {scope}; \
             ask an admin for wider targets"
        );
        HttpError::new(ApiErrorCode::Forbidden, message)
    }

    /// Returns the ordinals (dense numeric ids) of the accepted minions whose data this operator
    /// may read, or `None` if the operator is unrestricted.
    pub fn readable_ordinals(&self, tables: &Tables) -> Option<RoaringBitmap> {
        let ordinals = || {
            tables
                .accepted()
                .into_iter()
                .filter(|(_, id)| self.can_read(id))
                .map(|(ordinal, _)| ordinal.0)
        };
        (!self.scope.is_unrestricted()).then(|| ordinals().collect())
    }

    /// Removes from a job's `view` all minions that this operator may not read, and adjusts the
    /// summary's counts.
    ///
    /// Fails with `Forbidden` if the operator may read none of the job's minions.
    pub fn filter_job(&self, mut view: JobView) -> Result<JobView, HttpError> {
        if self.scope.is_unrestricted() {
            return Ok(view);
        }

        view.minions.retain(|minion| self.can_read(minion));
        view.returns.retain(|minion, _| self.can_read(minion));
        view.missing.retain(|missing| self.can_read(&missing.minion));
        view.unmatched.retain(|missing| self.can_read(&missing.minion));
        if view.minions.is_empty() {
            return Err(self.out_of_scope(&format!("job {}", view.summary.jid)));
        }

        let count = |number: usize| cast::saturating::<u32>(number);
        view.summary.targeted = count(view.minions.len());
        view.summary.returned = count(view.minions.len() - view.missing.len());
        self.filter_cause(&mut view.summary);
        Ok(view)
    }

    /// Removes the tag and the payer from the cause of `job` if this operator is restricted,
    /// because they may name any minion.
    pub fn filter_cause(&self, job: &mut JobSummary) {
        if let Some(cause) = &mut job.cause
            && !self.scope.is_unrestricted()
        {
            cause.tag.clear();
            cause.payer = None;
        }
    }

    /// Returns whether this operator may read an event of a job's stream. An event about a single
    /// minion requires access to that minion.
    pub fn can_read_job_event(&self, event: &JobEvent) -> bool {
        match event {
            JobEvent::Return { minion, .. } => self.can_read(minion),
            JobEvent::Missing(missing) => self.can_read(&missing.minion),
            JobEvent::Batch(_) | JobEvent::Done { .. } => true,
        }
    }

    /// Removes from `event` all minions that this operator may not read.
    ///
    /// Returns `None` if the event names minions and none of them is readable. For a restricted
    /// operator, also returns `None` for a master's notices and for the events that other users,
    /// webhooks and rules send, because they may concern any minion.
    pub fn filter_event(&self, mut event: Event) -> Option<Event> {
        self.mask_runner_call(&mut event);
        self.mask_step_result(&mut event);
        if self.scope.is_unrestricted() {
            return Some(event);
        }

        // The cause names another event, which may be about any minion.
        event.cause = None;

        // The sender chooses the data, so only the origin can decide. The event of a new job has
        // the job's submitter as its origin, but the cluster lists its minions.
        match &event.origin {
            Origin::Minion(minion) => return self.can_read(minion).then_some(event),
            Origin::Cluster => {}
            _ if event.tag.starts_with("salt/job/") || event.tag == "salt/presence/change" => {}
            Origin::User(name) if *name == self.name => return Some(event),
            Origin::User(_) | Origin::Webhook(_) | Origin::Automation(_) => return None,
        }

        // A minion appears either as its id or as an object with an `id` field.
        let is_readable = |value: &Value| {
            let id =
                value.get("id").unwrap_or(value).as_str().and_then(|id| MinionId::new(id).ok());
            id.is_some_and(|id| self.can_read(&id))
        };

        let mut named = 0;
        let mut readable = 0;
        for field in MINION_LIST_FIELDS {
            if let Some(Value::Array(minions)) = event.data.get_mut(field) {
                named += minions.len();
                minions.retain(is_readable);
                readable += minions.len();
            }
        }

        // A string `id` at the top level names a minion too, and so does the name of a machine.
        let id_field = if event.tag.starts_with("salt/cloud/") { "name" } else { "id" };
        if let Some(id) = event.data.get(id_field).filter(|id| id.is_string()) {
            named += 1;
            readable += usize::from(is_readable(id));
        }

        let is_hidden = UNRESTRICTED_TAGS.iter().any(|prefix| event.tag.starts_with(prefix));
        (!is_hidden && (named == 0 || readable > 0)).then_some(event)
    }

    /// Masks the arguments and the return value in the event of a runner call, unless this operator
    /// is an admin or made the call. Both often hold the passwords of other systems.
    fn mask_runner_call(&self, event: &mut Event) {
        let is_caller = matches!(&event.origin, Origin::User(name) if *name == self.name);
        if self.role == Role::Admin || is_caller || !has_private_result(event) {
            return;
        }

        // An error message stays, unless it is an automation's, whose history hides it too. A
        // failed orchestration returns the results of its steps instead. The error of a read may
        // quote what it has read, such as the errors of another user's orchestration.
        let is_public_error = event.data["success"] == false
            && event.data["return"].is_string()
            && !is_of_read(event)
            && !matches!(event.origin, Origin::Automation(_));
        for (field, is_masked) in [("fun_args", true), ("return", !is_public_error)] {
            if let Some(value) = event.data.get_mut(field).filter(|_| is_masked) {
                *value = MASK.into();
            }
        }
    }

    /// Masks the changes in the event that a step of an orchestration sends for `fire_event`,
    /// unless this operator is an admin. They may be the return value of a runner.
    fn mask_step_result(&self, event: &mut Event) {
        if self.role != Role::Admin
            && matches!(event.origin, Origin::Automation(_))
            && event.tag.starts_with("salt/state_result/")
            && let Some(changes) = event.data.pointer_mut("/data/ret/changes")
        {
            *changes = MASK.into();
        }
    }
}

/// Returns whether `event` belongs to the call of a runner, or of a wheel function that only reads.
/// What such a function reads depends on the permissions of its caller.
fn has_private_result(event: &Event) -> bool {
    event.tag.starts_with("salt/run/")
        || (event.tag.starts_with("salt/wheel/") && is_of_read(event))
}

/// Returns whether the function in the event of a runner or wheel call only reads. An event may
/// lack the arguments, so `manage.down` always counts as a read. That is the safe choice, because
/// less of a read's event is shown.
fn is_of_read(event: &Event) -> bool {
    let name = event.data["fun"].as_str().and_then(|name| name.split_once('.'));
    name.and_then(|(_client, function)| Runner::find(function))
        .is_some_and(|runner| runner.work.only_reads())
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_model::access::Grant;
    use saltern_wire::{LogIndex, LogicalTime};
    use serde_json::json;

    fn operator(targets: &[&str]) -> Operator {
        let targets = targets.iter().map(|target| (*target).to_owned()).collect();
        let grant = Grant { targets, ..Grant::from_role(Role::Viewer) };
        Operator { scope: grant.read_scope(), ..Operator::local_admin("ci") }
    }

    /// Checks the filtering of events for an operator whose token may read only some minions (its
    /// scope).
    #[test]
    fn events_reveal_no_minion_outside_the_operators_scope() {
        // Returns the event data that an operator limited to `targets` sees, or `None` if the event
        // is hidden. Empty `targets` mean no limit.
        let read = |targets: &[&str], tag: &str, data: Value| {
            let event = Event {
                tag: tag.into(),
                revision: LogIndex(1),
                position: 0,
                time: LogicalTime::ZERO,
                data,
                origin: Origin::Cluster,
                cause: None,
            };
            operator(targets).filter_event(event).map(|event| event.data)
        };

        // Lists of minions are filtered for a restricted operator, and intact for an unrestricted
        // one.
        let web = ["web-*"];
        let moved =
            json!({ "minions": [{ "id": "web-1", "to": "m1" }, { "id": "db-1", "to": "m1" }] });
        let filtered = json!({ "minions": [{ "id": "web-1", "to": "m1" }] });
        assert_eq!(read(&web, "salt/minion/moved", moved.clone()), Some(filtered));
        assert_eq!(read(&[], "salt/minion/moved", moved.clone()), Some(moved));

        // Events that concern only other minions, and all notices, are hidden entirely.
        for (tag, data, is_visible) in [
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
            ("salt/cloud/db-1/created", json!({ "name": "db-1", "profile": "large" }), false),
            ("salt/cloud/web-1/created", json!({ "name": "web-1", "profile": "small" }), true),
            ("salt/job/1/done", json!({ "jid": "1" }), true),
            ("salt/master/m1", json!({ "id": 1, "name": "m1" }), true),
            ("saltern/notice/session_rate", json!({ "who": "db-1" }), false),
        ] {
            assert_eq!(read(&web, tag, data.clone()).is_some(), is_visible, "{tag} {data}");
        }
    }

    #[test]
    fn the_origin_of_a_sent_event_decides_who_sees_it_whatever_its_data_claims() {
        let minion = |id: &str| Origin::Minion(MinionId::new(id).expect("an id"));
        for (origin, is_visible) in [
            (minion("web-1"), true),
            (minion("db-1"), false),
            (Origin::User("ci".into()), true),
            (Origin::User("ops".into()), false),
            (Origin::Webhook("shop".into()), false),
        ] {
            let sent = Event::unlogged("shop/order", json!({ "id": "web-1" }), LogicalTime::ZERO);
            let event = Event { origin: origin.clone(), ..sent };

            assert_eq!(operator(&["web-*"]).filter_event(event).is_some(), is_visible, "{origin}");
        }
    }

    #[test]
    fn a_viewer_sees_an_operators_errors_but_no_result_and_no_error_of_an_automation() {
        let viewer = Operator { role: Role::Viewer, ..operator(&[]) };
        let user = Origin::User("ops".into());
        let rule = Origin::Automation(saltern_model::automation::AutomationId("notify".into()));
        let result = json!({ "changes": { "return": "marker" } });
        let failed = |value: Value| json!({ "success": false, "return": value });
        let of_step = json!({ "data": { "ret": result } });
        let of_wheel = |function: &str| json!({ "fun": function, "return": "marker" });
        let failed_read =
            json!({ "fun": "runner.jobs.lookup_jid", "success": false, "return": "marker" });
        for (origin, tag, data, is_visible) in [
            (&user, "salt/run/1/ret", failed(json!("marker")), true),
            (&user, "salt/run/1/ret", failed_read, false),
            (&rule, "salt/run/1/ret", failed(json!("marker")), false),
            (&user, "salt/run/1/ret", failed(json!({ "data": result })), false),
            (&user, "salt/wheel/1/ret", of_wheel("wheel.config.values"), false),
            (&user, "salt/wheel/1/ret", of_wheel("wheel.key.accept"), true),
            (&rule, "salt/state_result/1/saltern_master/a", of_step, false),
        ] {
            let sent = Event::unlogged(tag, data, LogicalTime::ZERO);
            let event = Event { origin: origin.clone(), ..sent };

            let shown = viewer.filter_event(event).expect("the event is shown").data.to_string();
            assert_eq!(shown.contains("marker"), is_visible, "{shown}");
        }
    }

    #[test]
    fn a_refusal_lists_the_operators_targets() {
        let ci = operator(&["web-*", "lb-?"]);
        assert_eq!(ci.require_read(&MinionId::new("lb-1").expect("an id")), Ok(()));
        let refused = ci
            .require_read(&MinionId::new("db-1").expect("an id"))
            .expect_err("db-1 is out of scope")
            .0
            .message;
        assert!(
            refused.contains(
                "ci is not allowed to read minion db-1, because its targets are limited \
                 to web-*, lb-?"
            ),
            "{refused}"
        );
        assert!(ci.require_read_all("the audit log").is_err());
        assert_eq!(operator(&[]).require_read_all("the audit log"), Ok(()));
    }
}
