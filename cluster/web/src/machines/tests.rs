//! Tests that render the pages about machines without a cluster.

use super::change::ChangeForm;
use super::*;
use crate::tests::{minion, viewer};
use saltern_model::cloud::operation::{MachineTask, OperationStage, TaskStatus};
use saltern_model::cloud::{MachineRequest, OrphanKind, ProviderRef};
use saltern_wire::cloud::MachineId;
use serde_json::{Value, json};

const NOW: LogicalTime = LogicalTime::ZERO;

fn request_id() -> RequestId {
    RequestId::from_bytes([1; 16])
}

/// Returns a running machine that has `text` as its island, and in every other untrusted field.
fn machine(name: &str, text: &str) -> Machine {
    let id = MachineId::from_bytes([2; 16]);
    let instance = json!({
        "id": text, "machine": id, "name": name, "state": "running", "public_ips": [text],
    });
    Machine {
        name: minion(name),
        id,
        profile: text.into(),
        provider: ProviderRef { name: text.into(), driver: text.into(), target: minion("ops-1") },
        island: Some(text.into()),
        phase: MachinePhase::CreateFailed,
        since: NOW,
        error: Some(text.into()),
        instances: vec![serde_json::from_value(instance).expect("an instance")],
    }
}

fn running_operation(text: &str) -> Operation {
    let Machine { name, id, provider, instances, error, .. } = machine("web-1", text);
    let status = TaskStatus::Failed;
    Operation {
        jid: "20261123000000000001".parse().expect("a jid"),
        user: text.into(),
        request: MachineRequest::Start(vec![name.clone()]),
        started: NOW,
        stage: OperationStage::Running,
        tasks: vec![MachineTask {
            name,
            id,
            provider: Some(provider),
            status,
            comment: error,
            instances,
        }],
        errors: vec![text.into()],
        notes: vec![text.into()],
    }
}

fn overview(text: &str) -> Overview {
    let Machine { name, id, provider, instances, error, .. } = machine("old-1", text);
    let profiles = vec![text.into()];
    let list = MachineList {
        machines: vec![machine("web-1", text), machine("web-2", text)],
        providers: vec![ProviderStatus {
            provider: provider.clone(),
            profiles,
            listed: None,
            error: error.map(|error| error.to_string()),
        }],
        orphans: vec![Orphan { kind: OrphanKind::Unrecorded, name, id, provider, instances }],
        errors: vec![text.into()],
    };
    let minions = [minion("web-1")].into();
    Overview { list, operations: vec![running_operation(text)], minions, has_cloud_minions: true }
}

fn form(fields: Value) -> ChangeForm {
    serde_json::from_value(fields).expect("a form")
}

/// Returns the name and the body of each page, with `text` in every untrusted field.
pub(crate) fn bodies(text: &str) -> [(&'static str, Html); 3] {
    let user = viewer(text);
    let form = form(json!({"operation": "create", "names": "web-1", "profile": text}));
    [
        ("machines", overview(text).render(&user, request_id(), NOW)),
        ("machine operation", operation::body(&user, &running_operation(text), NOW)),
        ("machine change", form.render(&form.parse().expect("a change"), &user, request_id())),
    ]
}

fn page(overview: &Overview, role: Role) -> String {
    overview.render(&Viewer { role, ..viewer("ci") }, request_id(), NOW).into_string()
}

#[test]
fn only_a_machine_with_an_accepted_key_links_to_its_minion() {
    let html = page(&overview("x"), Role::Viewer);
    assert!(html.contains("/ui/minions/web-1") && !html.contains("/ui/minions/web-2"), "{html}");
}

#[test]
fn a_viewer_is_offered_no_change() {
    assert!(page(&overview("x"), Role::Operator).contains("/ui/machines/change"));
    assert!(!page(&overview("x"), Role::Viewer).contains("/ui/machines/change"));
}

#[test]
fn an_empty_page_names_the_next_step_and_a_failed_listing() {
    let mut empty = Overview::default();
    assert!(page(&empty, Role::Admin).contains("saltern config set cloud_minions"));

    empty.has_cloud_minions = true;
    empty.list.errors.push("ops-1 is offline".into());
    let html = page(&empty, Role::Admin);
    assert!(
        html.contains("out of date: ops-1 is offline") && html.contains("use Refresh"),
        "{html}"
    );
}

#[test]
fn a_finished_operation_with_a_failed_task_is_shown_as_failed() {
    let stage = OperationStage::Finished;
    let finished = Operation { stage, errors: Vec::new(), ..running_operation("x") };
    let html = operation::body(&viewer("ci"), &finished, NOW).into_string();
    assert!(!html.contains("succeeded") && !html.contains("Cancel"), "{html}");
}

#[test]
fn destroying_an_island_names_exactly_its_machines() {
    let mut form = form(json!({"operation": "destroy", "island": "test"}));
    let machines = [machine("a", "test"), machine("b", "live"), machine("c", "test")];

    form.resolve_island(&machines).expect("an island");

    let request = form.parse().expect("a change").request;
    assert_eq!(request, MachineRequest::Destroy(vec![minion("a"), minion("c")]));
    assert!(form.resolve_island(&machines[1..2]).is_err());
}

#[test]
fn an_invalid_form_is_refused_with_its_reason() {
    for (fields, expected) in [
        (json!({"operation": "create", "names": "a_b"}), "not a host name"),
        (json!({"operation": "create", "names": "a, a"}), "named twice"),
        (json!({"operation": "destroy", "island": "test"}), "names 0 machines"),
        (json!({"operation": "forget", "names": "a"}), "invalid operation"),
    ] {
        let HttpError(error) = form(fields).parse().err().expect(expected);
        assert!(error.message.contains(expected), "{}", error.message);
    }
}
