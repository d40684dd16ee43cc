//! Tests that render the pages for plans, jobs, saved jobs, tokens, secrets and the audit log.

use crate::session::Viewer;
use crate::{audit, plans, rollout_start, run, saved_jobs, secrets, states, tokens, undo};
use maud::Html;
use saltern_api::http::HttpError;
use saltern_api_types::changes::JobChanges;
use saltern_api_types::undo::UndoScope;
use saltern_api_types::{AuditPage, MissingMinion, NewToken, SubmitJobRequest};
use saltern_model::access::{Grant, Role, TokenRecord};
use saltern_model::audit::{AuditEntry, AuditHash, AuditHead};
use saltern_model::rollout::{RolloutPreview, RolloutRequest};
use saltern_model::saved_command::SavedJob;
use saltern_model::secret::{SecretReaders, SecretRecord};
use saltern_wire::fetch::Revisions;
use saltern_wire::id::TokenId;
use saltern_wire::job::Progress;
use saltern_wire::plan::PlanId;
use saltern_wire::target::Target;
use saltern_wire::{LogIndex, LogicalTime, MasterId, MinionId, RequestId, Value};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeMap;

const NOW: LogicalTime = LogicalTime::ZERO;

/// The id of a plan that leaves out late returns.
const PLAN: &str = "20261123000630290107-1500";

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("a valid value")
}

fn viewer(role: Role) -> Viewer {
    Viewer { name: "ann".into(), role, form_key: "0".repeat(32) }
}

fn request_id() -> RequestId {
    RequestId::from_bytes([1; 16])
}

fn minion(id: &str) -> MinionId {
    MinionId::new(id).expect("an id")
}

fn plan_id() -> PlanId {
    PLAN.parse().expect("a plan")
}

/// Returns a plan that changes web-1, and for which web-2 has not returned.
pub(super) fn plan(notice: &str) -> JobChanges {
    let change = json!({
        "id": "a", "function": "file.managed", "name": "/a", "source": "a.sls:1",
        "status": "would_change", "cause": "intended", "comment": "", "changes": {},
        "minions": ["web-1"],
    });

    JobChanges {
        is_patch: false,
        jid: plan_id().jid,
        plan: Some(plan_id()),
        revisions: Revisions::default(),
        stale: Vec::new(),
        changes: vec![parse(change)],
        leftovers: Vec::new(),
        unchanged: Vec::new(),
        applied_before: Vec::new(),
        faulty: Default::default(),
        errors: BTreeMap::new(),
        commands: BTreeMap::new(),
        stock: Vec::new(),
        unsupported_checks: BTreeMap::new(),
        master_hosts: Vec::new(),
        dry_run_only: Vec::new(),
        missing: vec![MissingMinion::new(minion("web-2"), Progress::Waiting, String::new())],
        notices: vec![notice.to_owned()],
    }
}

fn confirm_plan(report: &JobChanges) -> Result<Html, HttpError> {
    plans::confirm_body(
        &viewer(Role::Operator),
        report,
        &plans::ApplyForm::for_all(report),
        request_id(),
    )
}

fn saved_command(text: &str) -> SavedJob {
    SavedJob {
        name: text.to_owned(),
        description: text.to_owned(),
        job: SubmitJobRequest::from_words(Target::glob(text), text, vec![text.to_owned()]),
        saved: NOW,
        saved_by: text.to_owned(),
    }
}

fn confirm_job(role: Role, text: &str) -> Html {
    let form = parse(json!({"target": text, "function": text, "arguments": format!("{text}.")}));
    let preview = run::Preview { minions: vec![minion("web-1")], batch: None };
    run::confirm_body(&viewer(role), &form, &preview, [request_id(); 2])
}

fn audit_page(text: &str) -> AuditPage {
    let entry = AuditEntry {
        number: 2,
        revision: LogIndex(2),
        time: NOW,
        actor: text.to_owned(),
        role: Role::Admin,
        token: None,
        action: text.to_owned(),
        target: text.to_owned(),
        outcome: format!("{text}."),
        target_code: String::new(),
        outcome_code: String::new(),
        via: MasterId(1),
        previous: AuditHash::default(),
    };
    AuditPage { entries: vec![entry], next: Some(2), head: AuditHead::default() }
}

/// Returns the name and body of each page, with `text` in every field that comes from outside.
/// The tests of all pages check these for escaping and accessibility.
pub(super) fn bodies(text: &str) -> Vec<(&'static str, Html)> {
    let admin = viewer(Role::Admin);
    let command = saved_command(text);
    let fields = json!({
        "target": text, "function": text, "arguments": text, "batch": text, "sls": text,
        "waves": text, "name": text, "actor": text,
    });

    let rollout_form = parse(fields.clone());
    let rollout = RolloutRequest::new(plan_id());
    let waves = RolloutPreview {
        plan: plan_id(),
        budget: 1,
        concurrency: 1,
        confirm_within_ms: 60_000,
        undo_on_failure: false,
        waves: vec![vec![minion("web-1")]],
        unplanned: vec![minion("web-2")],
        back_to: Vec::new(),
        notices: vec![text.to_owned()],
    };

    let record = TokenRecord {
        identity: None,
        id: TokenId([3; 8]),
        name: text.to_owned(),
        grant: Grant { functions: vec![text.to_owned()], ..Grant::from_role(Role::Operator) },
        created: NOW,
        created_by: text.to_owned(),
        expires: NOW,
    };
    let created = NewToken { record: record.clone(), token: Some(text.to_owned()) };
    let readers = SecretReaders { minions: vec![text.to_owned()], ..SecretReaders::default() };
    let secret = SecretRecord { name: text.to_owned(), readers, set: NOW, by: text.to_owned() };
    let scope = UndoScope { minions: [minion("web-1")].into(), ..UndoScope::default() };

    vec![
        ("run", run::form_body(&parse(fields.clone()))),
        ("run?", confirm_job(Role::Admin, text)),
        ("saved jobs", saved_jobs::list_body(&admin, std::slice::from_ref(&command))),
        ("delete?", saved_jobs::deletion_body(&admin, &command, request_id())),
        ("plan", plans::form_body(&admin, &parse(fields.clone()), request_id())),
        ("check", states::check_form(&admin, request_id())),
        ("apply?", confirm_plan(&plan(text)).expect("a page")),
        ("undo", undo::form_body(&admin, plan_id().jid, &scope, request_id())),
        ("rollout options", rollout_start::form_body(&admin, plan_id(), &rollout_form, false)),
        (
            "rollout?",
            rollout_start::preview_body(&admin, &rollout_form, &rollout, &waves, request_id()),
        ),
        ("audit", audit::list_body(&audit_page(text), &parse(fields.clone()), &BTreeMap::new())),
        ("tokens", tokens::list_body(std::slice::from_ref(&record))),
        ("token form", tokens::form_body(&admin, &parse(fields), request_id())),
        ("token", tokens::created_body(&created)),
        ("revoke?", tokens::revocation_body(&admin, &record, true, request_id())),
        ("secrets", secrets::list_body(&[secret], NOW)),
    ]
}

#[test]
fn every_posted_form_has_the_csrf_token() {
    for (name, body) in bodies("x") {
        let html = body.into_string();
        let forms = html.matches("method=\"post\"").count();
        assert_eq!(html.matches("name=\"form_key\"").count(), forms, "{name}");
    }
}

#[test]
fn the_confirmation_applies_exactly_the_plan_that_it_shows() {
    let html = confirm_plan(&plan("x")).expect("a page").into_string();

    assert!(html.contains(&format!("action=\"/ui/plans/{PLAN}/apply\"")), "{html}");
    assert!(html.contains("file.managed /a"), "{html}");
    assert!(html.contains("will not be changed: <a href=\"/ui/minions/web-2\">"), "{html}");
}

#[test]
fn a_plan_marks_the_changes_that_cannot_be_undone() {
    let mut report = plan("x");
    assert!(!states::distinct_changes(&report).into_string().contains("cannot be undone"));

    report.changes[0].state.irreversible = Some("it is too large".into());

    let html = states::distinct_changes(&report).into_string();
    assert!(html.contains("It cannot be undone, because it is too large"), "{html}");
}

#[test]
fn the_page_of_an_undone_run_has_its_whole_report() {
    let mut report = plan("x");
    report.changes[0].state.function = "state.undo".into();
    report.changes[0].state.comment = "restored /a\n".repeat(1000) + "not undone: nginx";

    let html = states::distinct_changes(&report).into_string();

    assert!(html.contains("This run was undone.") && html.contains("not undone: nginx"), "{html}");
}

#[test]
fn a_patch_plan_offers_only_a_rollout_without_a_rollback() {
    let report = JobChanges { is_patch: true, ..plan("x") };

    let links = plans::action_links(&report).into_string();
    let options =
        rollout_start::form_body(&viewer(Role::Admin), plan_id(), &Default::default(), true);

    assert!(links.contains("Roll out…") && !links.contains("Apply…"), "{links}");
    assert!(!options.into_string().contains("roll back"));
}

#[test]
fn only_a_plan_with_changes_can_be_applied() {
    assert!(plans::action_links(&plan("x")).into_string().contains("Apply…"));

    for report in
        [JobChanges { changes: Vec::new(), ..plan("x") }, JobChanges { plan: None, ..plan("x") }]
    {
        assert_eq!(plans::action_links(&report).into_string(), "");
        let HttpError(error) = confirm_plan(&report).expect_err("nothing to apply");
        assert!(error.message.contains("is not a plan with changes; make a new plan"), "{error:?}");
    }
}

#[test]
fn only_an_admin_is_offered_to_save_and_delete_jobs() {
    for (role, is_offered) in [(Role::Admin, true), (Role::Operator, false)] {
        let preview = confirm_job(role, "x").into_string();
        let list = saved_jobs::list_body(&viewer(role), &[saved_command("x")]).into_string();

        assert_eq!(preview.contains("Save this job"), is_offered, "{preview}");
        assert_eq!(list.contains("Delete…"), is_offered, "{list}");
        assert!(list.contains("/ui/run?saved=x"), "{list}");
    }
}
