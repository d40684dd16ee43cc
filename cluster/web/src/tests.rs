//! Tests that render the pages without a cluster.
//!
//! Most of them put one text into every field that comes from outside this program. Whatever that
//! text is, a page must show it and must keep the same elements and attributes.

use crate::html::Document;
use crate::layout::{Freshness, OtherMaster, Page, Tab};
use crate::operations::Operations;
use crate::session::Viewer;
use crate::*;
use proptest::prelude::*;
use saltern_api::http::HttpError;
use saltern_api::routes::key::Decision;
use saltern_api_types::drill_reports::ReportSummary;
use saltern_api_types::login::{LoginMethods, PasswordProvider};
use saltern_api_types::orchestration::OrchestrationPage;
use saltern_api_types::reactor::{AutomationView, EventReport};
use saltern_api_types::{
    ClusterStatus, Coverage, HistoryStep, HistoryStepKind, JobHistory, JobPage, JobState,
    JobSummary, JobView, KeySelection, KeyView, MemberStatus, MinionView, MissingMinion, Presence,
    Resource, ReturnView,
};
use saltern_model::access::Role;
use saltern_model::automation::orchestration::OrchestrationView;
use saltern_model::automation::reaction::ReactionRecord;
use saltern_model::key::KeyState;
use saltern_model::rollout::RolloutView;
use saltern_model::settings::Settings;
use saltern_wire::crypto::PublicKey;
use saltern_wire::io::Address;
use saltern_wire::job::Progress;
use saltern_wire::master::{Endpoints, MasterState};
use saltern_wire::mine::{MineEntry, MineStamp};
use saltern_wire::target::Target;
use saltern_wire::value::is_hidden;
use saltern_wire::{
    ClusterId, JobId, LogicalTime, Map, MasterId, MinionId, Ordinal, RequestId, Value,
};
use std::collections::{BTreeMap, BTreeSet};

const NOW: LogicalTime = LogicalTime::ZERO;

/// Returns the tags of a page in order, with the values of their attributes left out.
///
/// Panics if a tag is malformed, so that a browser would have to guess.
fn skeleton(html: &str) -> Vec<String> {
    let mut tags = Vec::new();
    let mut rest = html;

    while let Some(start) = rest.find('<') {
        rest = &rest[start + 1..];

        let mut tag = String::new();
        let mut characters = rest.char_indices();
        let mut in_value = false;
        let end = loop {
            let Some((index, character)) = characters.next() else {
                panic!("an element without an end: {rest}");
            };

            match character {
                '"' => {
                    in_value = !in_value;
                    tag.push('"');
                }
                '>' if !in_value => break index,
                '<' => panic!("an element within an element: {rest}"),
                _ if in_value => {}
                other => tag.push(other),
            }
        };

        rest = &rest[end + 1..];
        tags.push(tag);
    }

    tags
}

/// Returns the values of all attributes called `name` in `html`.
fn attribute_values<'a>(html: &'a str, name: &str) -> Vec<&'a str> {
    let opening = format!(" {name}=\"");
    html.split(opening.as_str()).skip(1).filter_map(|rest| rest.split('"').next()).collect()
}

pub(super) fn minion(id: &str) -> MinionId {
    MinionId::new(id).expect("an id")
}

pub(super) fn viewer(text: &str) -> Viewer {
    Viewer { name: text.to_owned(), role: Role::Admin, form_key: "0".repeat(32) }
}

fn key(text: &str, state: KeyState) -> KeyView {
    KeyView {
        minion: minion("web-1"),
        state,
        fingerprint: PublicKey([7; 32]).fingerprint(),
        ordinal: None,
        submitted: NOW,
        source: None,
        decided: Some(NOW),
        decided_by: Some(text.to_owned()),
        kind: Default::default(),
        parked: None,
    }
}

fn member_status(text: &str) -> MemberStatus {
    let address = |port| Address::new("10.0.0.1", port);
    MemberStatus {
        id: MasterId(1),
        name: text.to_owned(),
        role: text.to_owned(),
        state: MasterState::Active,
        endpoints: Endpoints {
            fanout: address(4505),
            session: address(4506),
            mesh: address(4510),
            api: address(4511),
        },
        region: text.to_owned(),
        zone: text.to_owned(),
        reachable: false,
        quarantined: Some(text.to_owned()),
        disk_full: false,
        last_log: None,
        lag: Some(5000),
        files: None,
        round_trip_us: Some(10),
        round_trip: None,
        minions: Some(3),
        version: Some(text.to_owned()),
        level: None,
        congestion_refusal: None,
        gateway: None,
    }
}

/// The connection reports of a cluster in which only one of two masters has said which minions are
/// connected to it.
const PARTIAL_COVERAGE: Option<Coverage> = Some(Coverage { masters_heard: 1, masters_all: 2 });

pub(super) fn cluster_status(text: &str) -> ClusterStatus {
    ClusterStatus {
        cluster: ClusterId::from_bytes([1; 16]),
        clock: None,
        ca_fingerprint: PublicKey([7; 32]).fingerprint(),
        quorum: true,
        failure_tolerance: 0,
        leader: Some(text.to_owned()),
        term: 3,
        members: vec![member_status(text)],
        minions_accepted: 2,
        minions_connected: 1,
        coverage: PARTIAL_COVERAGE,
        jobs_open: 0,
        master_list: (1, 2),
        level: 1,
        backup: None,
        timing: None,
        warnings: vec![saltern_api_types::ClusterWarning {
            check: text.to_owned(),
            subject: text.to_owned(),
            about: Some(Resource::Master(text.to_owned())),
            text: text.to_owned(),
            remedy: text.to_owned(),
            is_error: true,
        }],
    }
}

pub(super) fn minion_view(text: &str) -> MinionView {
    let mut grains = Map::new();
    grains.insert(text.to_owned(), Value::String(text.to_owned()));
    grains.insert("nested".to_owned(), serde_json::json!({ text: [text, 1, null] }));

    MinionView {
        master: Some(text.to_owned()),
        since: Some(NOW),
        version: Some(text.to_owned()),
        round_trip_us: Some(900),
        last_job: Some(job_id()),
        grains: Some(grains),
        coverage: PARTIAL_COVERAGE,
        ..MinionView::new(minion("web-1"), Ordinal(1), Presence::Connected)
    }
}

pub(super) fn job_id() -> JobId {
    "20261123180000000001".parse().expect("a jid")
}

pub(super) fn job_summary(text: &str) -> JobSummary {
    let mut keywords = Map::new();
    keywords.insert(text.to_owned(), Value::String(text.to_owned()));

    JobSummary {
        jid: job_id(),
        function: text.to_owned(),
        arguments: vec![Value::String(text.to_owned())],
        keywords,
        target: Target::glob(text),
        user: text.to_owned(),
        opened: NOW,
        state: JobState::Open,
        outcome: saltern_api_types::JobOutcome::Failed,
        targeted: 2,
        returned: 1,
        failed: 1,
        batch: None,
        scheduled: None,
        returners: vec![text.to_owned()],
        trace: None,
        cause: Some(saltern_wire::event::Cause {
            rule: saltern_model::automation::AutomationId(text.to_owned()),
            event: "7.0".parse().expect("an id"),
            tag: text.to_owned(),
            earlier_rules: Vec::new(),
            calls: Vec::new(),
            due_ms: None,
            metadata: None,
            step: None,
            payer: None,
        }),
    }
}

/// Returns a job that the rollout of [`rollout_view`] has opened.
pub(super) fn job_of_rollout(text: &str) -> JobSummary {
    let rule = saltern_model::automation::AutomationId("rollout/20261123000630290107".into());
    JobSummary { cause: Some(saltern_wire::event::Cause::of(rule)), ..job_summary(text) }
}

fn job_list(jobs: Vec<JobSummary>) -> Html {
    let page = JobPage { jobs, next: None, omits_scheduled: false };
    jobs::list_body(&viewer("alice"), &page, &Operations::default(), &Default::default(), NOW)
}

fn job_view(text: &str) -> JobView {
    let returned = ReturnView {
        value: Value::String(text.to_owned()),
        retcode: 1,
        success: false,
        state: Progress::Failed,
        master: text.to_owned(),
        duration_ms: 3,
        output_dropped: true,
    };

    let web = minion("web-1");
    let db = minion("db-1");

    JobView {
        summary: job_summary(text),
        master: text.to_owned(),
        minions: vec![web.clone(), db.clone()],
        returns: BTreeMap::from([(web, returned)]),
        missing: vec![MissingMinion::new(db, Progress::Waiting, text.to_owned())],
        coverage: PARTIAL_COVERAGE,
        unmatched: Vec::new(),
        next: None,
    }
}

fn report_summary(text: &str) -> ReportSummary {
    let name = "20261123-180000-leader".parse().expect("a name");
    ReportSummary {
        name,
        scenario: Some(text.to_owned()),
        verdict: Some(text.to_owned()),
        started: None,
    }
}

/// Returns the JSON report of a fault-injection drill, with `text` in the names of its fields as
/// well as in their values.
fn report(text: &str) -> Value {
    serde_json::json!({
        "verdict": text,
        "scenario": text,
        text: text,
        "objectives": [{ "name": text, text: text }],
        "list": [text],
        "times": { text: { text: { text: text } } },
    })
}

fn job_history(text: &str) -> JobHistory {
    JobHistory {
        jid: job_id(),
        minion: minion("web-1"),
        state: Progress::Failed,
        steps: vec![HistoryStep {
            at: Some(NOW),
            step: HistoryStepKind::Opened,
            text: text.to_owned(),
        }],
        remedy: Some(text.to_owned()),
    }
}

/// Returns a paused rule, one of its reactions and the event of that reaction.
fn reactor_views(text: &str) -> (AutomationView, ReactionRecord, EventReport) {
    let source = serde_json::json!({"file": format!("{text}."), "id": text});
    let record = serde_json::json!({
        "rule": text, "event": "7.0", "tag": text, "time": 0,
        "actions": [{"source": source, "outcome": {"failed": text}}],
    });
    let view = serde_json::json!({
        "automation": {
            "definition": {"id": text, "kind": "presence", "grant": {"role": "viewer"}},
            "version": 1, "began": "1.0", "cursor": "1.0",
            "paused": {"since": 0, "reason": {"operator": text}},
            "counts": {"acted": 0, "failed": 1, "skipped": {}},
            "last_error": {"time": 0, "event": "7.0", "message": text},
        },
        "status": {"lag_events": 0, "lag_ms": 0, "phase": {"name": text, "since": 0, "values": {}}},
    });
    let report = serde_json::json!({
        "event": {"tag": text, "log_index": 7, "time": 0, "data": text, "origin": {"user": text}},
        "rules": [{"rule": text, "verdict": "reacted", "reason": text, "record": record}],
    });

    (
        serde_json::from_value(view).expect("a rule"),
        serde_json::from_value(record).expect("a reaction"),
        serde_json::from_value(report).expect("an event"),
    )
}

/// Returns a schedule that has run, a returner and the permissions of peers.
fn other_automations(text: &str) -> [AutomationView; 3] {
    let request = serde_json::json!({"runner": {"client": "runner", "function": text}});
    let config = serde_json::json!({"schedule": {"a": {"function": "test.arg", "seconds": 1}}});
    let definitions = saltern_model::automation::parse(&config).expect("a schedule");
    let mut schedule = serde_json::json!(definitions[0].kind);
    schedule["schedule"]["request"] = request;

    let run = serde_json::json!({
        "rule": text, "event": "7.0", "tag": "", "time": 0,
        "actions": [{"source": {"file": ""}, "outcome": {"failed": text}}],
        "occurrences": {"due_ms": 0, "until_ms": 0, "count": 1, "requested_by": text},
    });
    let progress =
        serde_json::json!({"last": run, "late_ms": 0, "has_ended": false, "is_ahead": false});

    let permission = serde_json::json!({"function": text, "targets": text});
    let peers = serde_json::json!({"jobs": [{"callers": text, "permissions": [permission]}]});
    let returner = serde_json::json!({"returner": {"module": text}});
    [schedule, returner, serde_json::json!({"peers": peers})].map(|kind| {
        let progress = kind.get("schedule").map(|_| &progress);
        let view = serde_json::json!({
            "automation": {
                "definition": {"id": text, "kind": kind, "grant": {"role": "viewer"}},
                "version": 1, "began": "1.0", "cursor": "1.0",
                "counts": {"acted": 0, "failed": 0, "skipped": {}},
            },
            "status": {"lag_events": 0, "lag_ms": 0, "schedule": progress},
        });
        serde_json::from_value(view).expect("an automation")
    })
}

/// Returns an orchestration with `text` in every field that comes from outside.
fn orchestration_view(text: &str) -> OrchestrationView {
    let step = serde_json::json!({
        "id": text, "name": text, "function": text, "source": text, "status": "failed",
        "comment": text, "jids": ["20261123000630290108"],
    });
    let view = serde_json::json!({
        "jid": "20261123000630290107", "function": text, "name": text, "user": text,
        "status": "paused", "started": 0, "updated": 0, "paused_by": text, "reason": text,
        "blocked": text, "total_steps": 1, "finished_steps": 1, "failed_steps": 1,
        "current_steps": [text], "errors": [text], "steps": [step],
    });
    serde_json::from_value(view).expect("an orchestration")
}

/// Returns a rollout with `text` in every field that comes from outside.
pub(super) fn rollout_view(text: &str) -> RolloutView {
    let jid = "20261123000630290107";
    let minion = serde_json::json!({
        "minion": "web-1", "state": "failed", "failed": true, "jid": jid, "detail": text,
    });
    let wave = serde_json::json!({
        "number": 1, "status": "stopped", "started": 0, "approved_by": text, "minions": [minion],
    });
    let mut view = serde_json::json!({
        "id": jid, "plan": jid, "target": text, "user": text, "started": 0, "since": 0,
        "status": "stopping", "stop": { "time": 0, "reason": { "check": text } },
        "waiting_for": { "resume": { "paused_by": text } }, "check_site": text, "approve": true,
        "waves": [wave], "unplanned": [], "notices": [text],
    });

    let counts =
        ["wave", "wave_count", "minions", "changed", "failed", "skipped", "budget", "frozen"];
    for field in
        counts.into_iter().chain(["concurrency", "healthy_for_ms", "soak_ms", "timeout_ms"])
    {
        view[field] = Value::from(1);
    }
    serde_json::from_value(view).expect("a rollout")
}

/// Returns the name and body of each page of the web UI, with `text` in every field that comes from
/// outside. Tests use this to check that untrusted text is escaped.
fn bodies(text: &str) -> Vec<(&'static str, Html)> {
    let user = viewer(text);
    let request_id = RequestId::from_bytes([1; 16]);

    let keys = [key(text, KeyState::Pending), key(text, KeyState::Accepted)];
    let selected_keys: Vec<&KeyView> = keys.iter().collect();

    let mine_entries = [MineEntry {
        minion: minion("web-1"),
        function: text.to_owned(),
        value: Value::String(text.to_owned()),
        stamp: MineStamp::default(),
        readers: None,
    }];

    let (rule, reaction, event) = reactor_views(text);
    let job = job_view(text);
    let listed_jobs = vec![job_summary(text), job_of_rollout(text)];

    let orchestration = orchestration_view(text);
    let orchestration_list =
        OrchestrationPage { orchestrations: vec![orchestration.summary.clone()], next: None };
    let rollout = rollout_view(text);

    let defined = other_automations(text);
    let runs = Vec::from_iter(defined[0].last_run().cloned());

    let mut bodies = vec![
        ("keys", key_list(&user, &keys)),
        ("key", keys::confirm_body(&user, Decision::Accept, &selected_keys, request_id)),
        ("jobs", job_list(listed_jobs)),
        ("job", jobs::show_body(&user, &job, None, &Default::default(), NOW, true)),
        ("result", jobs::result_body(&job, &minion("web-1"), &job_history(text))),
        ("mine", mine::body(&Default::default(), Some(&mine_entries))),
        ("rules", reactor::list_body(std::slice::from_ref(&rule), NOW)),
        ("rule", reactor::show_body(&user, &rule, &[reaction], &|| request_id, NOW)),
        ("schedules", automations::schedules_body(&defined, NOW)),
        ("schedule", reactor::show_body(&user, &defined[0], &runs, &|| request_id, NOW)),
        ("returners", automations::returners_body(&defined, NOW)),
        ("returner", reactor::show_body(&user, &defined[1], &[], &|| request_id, NOW)),
        ("peers", automations::peers_body(&defined, NOW)),
        ("event", reactor::event_body(&user, &event, &|| request_id, NOW)),
        ("orchestrations", orchestrations::list_body(&orchestration_list, false, NOW)),
        ("orchestration", orchestrations::show_body(&user, &orchestration, &BTreeSet::new(), NOW)),
        ("rollouts", rollouts::list_body(std::slice::from_ref(&rollout.summary), |_| None, NOW)),
        ("rollout", rollouts::show_body(&user, &rollout, Ok(&action_tests::plan(text)), NOW, true)),
        ("masters", masters::body(&cluster_status(text), &[])),
        ("settings", settings::body(&Settings { state_top: text.into(), ..Settings::default() })),
        ("drills", drills::list_body(&[report_summary(text)])),
        ("drill", drills::show_body(&report(text))),
        ("error", error_body(&ApiError::new(ApiErrorCode::Invalid, text))),
        ("login", sign_in_body(text)),
    ];
    bodies.extend(minion_tests::bodies(text, &event.event, &mine_entries));
    bodies.extend(machines::tests::bodies(text));
    bodies.extend(revision::tests::bodies(text));
    bodies
}

/// Returns the sign-in page with every way of signing in, after a wrong password.
fn sign_in_body(text: &str) -> Html {
    let methods = LoginMethods { password: PasswordProvider::ALL.into(), oidc: true };
    let form = login::Form::Password { provider: text, user: text };
    login::body(text, &methods, text, Some(login::Failure { form, message: text }))
}

fn key_list(viewer: &Viewer, keys: &[KeyView]) -> Html {
    keys::list_body(viewer, keys, &keys::Parameters::default(), NOW).expect("a page")
}

/// Returns the name and complete HTML of each page of the web UI, with `text` in every untrusted
/// field, including those of the header and footer.
fn pages(text: &str) -> Vec<(&'static str, String)> {
    let user = viewer(text);
    let others = [OtherMaster { name: text.to_owned(), address: Address::new("10.0.0.2", 4511) }];
    let freshness =
        Freshness { master: text.to_owned(), as_of: NOW, log_index: 1, stale_ms: Some(5) };

    let mut pages = Vec::new();
    for (name, body) in bodies(text).into_iter().chain(action_tests::bodies(text)) {
        let freshness = Some(freshness.clone());
        let page = Page { title: text, tab: Tab::Jobs, freshness, stream: None, body };
        pages.push((name, page.render(Some(&user), &others).into_string()));
    }
    pages
}

#[test]
fn pages_that_show_connections_say_how_many_masters_reported() {
    let pages = pages("x");

    for name in ["home", "masters", "minions", "minion", "job"] {
        let (_, page) = pages.iter().find(|(page, _)| *page == name).expect("a page");
        assert!(page.contains("incomplete: 1 of 2 masters reported"), "{name}: {page}");
    }
}

/// Returns a text of the same length and with the same line breaks and backticks, but otherwise
/// only with letters. Those two may change how a text is shown, because messages quote commands.
fn harmless(text: &str) -> String {
    let is_kept = |character| matches!(character, '\n' | '`');
    text.chars().map(|character| if is_kept(character) { character } else { 'x' }).collect()
}

/// Asserts that every page shows `text`, and that `text` changes neither its structure nor the
/// sites that it links to.
fn assert_stays_text(text: &str) {
    let escaped = Document::new(html! { (text) }).into_string();

    for ((name, hostile), (_, plain)) in pages(text).into_iter().zip(pages(&harmless(text))) {
        assert_eq!(skeleton(&hostile), skeleton(&plain), "{name}: {text:?}");
        assert!(hostile.contains(&escaped), "{name} does not show {text:?}");
        assert!(!hostile.contains("<script>"), "{name}: {text:?}");
        assert_links_stay_in_the_cluster(name, &hostile);

        let is_invisible = |character| is_hidden(character) && !matches!(character, '\n' | '\t');
        assert!(!hostile.contains(is_invisible), "{name}: {text:?}");
    }
}

/// Asserts that every URL in a page leads to the web UI of this master or of the other one.
fn assert_links_stay_in_the_cluster(name: &str, html: &str) {
    for attribute in ["href", "src", "action", "formaction"] {
        for url in attribute_values(html, attribute) {
            let is_local = url.starts_with("/ui/") || url == "#main";
            assert!(is_local || url == "https://10.0.0.2:4511/ui/", "{name}: {url}");
        }
    }
}

#[test]
fn known_injections_stay_text() {
    for text in [
        "</td></table><script>alert(1)</script>",
        "\"><img src=x onerror=alert(1)>",
        "' autofocus onfocus='alert(1)",
        "</textarea></title></style></script><!--",
        "]]>--><svg/onload=alert(1)>",
        "javascript:alert(1)//",
        "&lt;b&gt;&#60;script&#62;",
        "{{7*7}}${7*7}<%= 7 %>",
        "\u{202E}gpj.exe\u{0000}\u{FEFF}",
        "a\nb\nc",
        "`<script>` and `</code><b>",
    ] {
        assert_stays_text(text);
    }
}

/// Generates text that is rich in characters with a special meaning in HTML.
fn hostile_text() -> impl Strategy<Value = String> {
    let special: Vec<char> = "<>\"'&/=`-!\n\r\u{0}\u{202E}".chars().collect();
    let character = prop_oneof![14 => prop::sample::select(special), 1 => prop::char::any()];

    prop::collection::vec(character, 1..120)
        .prop_map(|characters| characters.into_iter().collect::<String>())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_text_changes_the_structure_of_a_page(text in hostile_text()) {
        assert_stays_text(&text);
    }
}

#[test]
fn the_skeleton_reveals_injected_elements_and_attributes() {
    let unescaped_cell = |text: &str| format!("<td>{text}</td>");
    assert_ne!(skeleton(&unescaped_cell("<b>")), skeleton(&unescaped_cell("xxx")));

    let unescaped_link = |text: &str| format!("<a title=\"{text}\">");
    assert_ne!(skeleton(&unescaped_link("x\" onclick=\"y")), skeleton(&unescaped_link("xxx")));
}

/// Checks that no page has inline code, which the content security policy would keep the browser
/// from running.
#[test]
fn no_page_has_inline_scripts_or_styles() {
    for (name, html) in pages("plain") {
        assert!(!html.contains("<style") && !html.contains("style="), "{name}");
        assert_eq!(html.matches("<script ").count(), 1, "{name}: only page.js is loaded");

        for tag in skeleton(&html) {
            assert!(!tag.contains(" on") && !tag.contains(" srcdoc"), "{name}: <{tag}>");
        }
    }
}

#[test]
fn every_page_works_with_a_screen_reader() {
    for (name, html) in pages("plain") {
        assert!(html.starts_with("<!DOCTYPE html><html lang=\"en\">"), "{name}");
        assert_eq!(html.matches("<h1>").count(), 1, "{name}");
        assert_eq!(html.matches("<main ").count(), 1, "{name}");

        // Every table has a caption, and every header cell says what it heads.
        assert_eq!(html.matches("<table>").count(), html.matches("<caption>").count(), "{name}");
        for tag in skeleton(&html).iter().filter(|tag| *tag == "th" || tag.starts_with("th ")) {
            assert!(tag.contains("scope="), "{name}: <{tag}>");
        }

        // Every visible input has a label.
        for rest in html.split("<input").skip(1) {
            let input = rest.split('>').next().unwrap_or_default();
            let has_label = attribute_values(input, "id")
                .iter()
                .any(|id| html.contains(&format!("<label for=\"{id}\"")));
            assert!(has_label || input.contains("type=\"hidden\""), "{name}: <input{input}>");
        }
    }
}

/// Checks that two minions with the same public key, such as cloned machines, can be told apart in
/// the key list, on the confirmation page and in the posted form.
#[test]
fn machines_that_share_a_key_are_selected_separately() {
    let key_of = |id: &str| KeyView { minion: minion(id), ..key("x", KeyState::Pending) };
    let keys = [key_of("web-1"), key_of("web-2")];

    // The list has a checkbox of its own for each machine.
    let html = key_list(&viewer("x"), &keys).into_string();
    let checkboxes: Vec<&str> =
        html.split("<input").filter(|rest| rest.contains("type=\"checkbox\"")).collect();
    assert_eq!(checkboxes.len(), 2, "{html}");

    let first_id = attribute_values(checkboxes[0], "id")[0];
    let second_id = attribute_values(checkboxes[1], "id")[0];
    assert_ne!(first_id, second_id, "one label would tick the other's box");

    // The value of the second checkbox selects only the second machine.
    let value = attribute_values(checkboxes[1], "value")[0];
    let selected = keys::find_selected(&keys, std::iter::once(value)).expect("the key exists");
    let selected_ids: Vec<&str> = selected.iter().map(|key| key.minion.as_str()).collect();
    assert_eq!(selected_ids, ["web-2"], "{value}");

    // The confirmation page posts the same value, and the decision applies to that machine.
    let request_id = RequestId::from_bytes([1; 16]);
    let confirmation = keys::confirm_body(&viewer("x"), Decision::Accept, &selected, request_id);
    assert!(confirmation.into_string().contains(&format!("value=\"{value}\"")));
    assert!(matches!(
        keys::parse_form_value(value),
        Ok(KeySelection::Key { minion, .. }) if minion.as_str() == "web-2"
    ));

    let fingerprint = keys[0].fingerprint.to_string();
    assert!(keys::parse_form_value(&fingerprint).is_err(), "a fingerprint alone is ambiguous");
}

/// Checks the messages for invalid selections and names. The pages' own links do not lead to these
/// errors, but hand-written URLs do.
#[test]
fn invalid_requests_are_explained() {
    let keys = [key("x", KeyState::Pending)];
    let value = format!("web-1:{}", keys[0].fingerprint);
    let select = |values: &[&str]| keys::find_selected(&keys, values.iter().copied()).err();

    for (error, expected) in [
        (select(&[]), "no keys are selected; go back and select"),
        (select(&["web-1:0"]), "not found; reload the list of keys"),
        (select(&[value.as_str(); 101]), "the selection exceeds the limit of 100 keys"),
        (
            keys::parse_decision("burn").err(),
            "invalid key operation \"burn\"; expected accept, reject or delete",
        ),
        (keys::parse_form_value("web-1").err(), "invalid key selection"),
        (forms::parse_target_kind("moon").err(), "invalid target type \"moon\"; expected one of: "),
    ] {
        let HttpError(error) = error.expect(expected);
        assert!(error.message.contains(expected), "{}", error.message);
    }
}

#[test]
fn a_user_is_offered_only_the_actions_of_their_role() {
    let user = |role| Viewer { role, ..viewer("alice") };

    // Only an admin can decide about keys.
    let keys = [key("x", KeyState::Pending)];
    let key_page = |role| key_list(&user(role), &keys).into_string();
    assert!(key_page(Role::Admin).contains("Accept…"));
    assert!(key_page(Role::Admin).contains("checkbox"));
    for role in [Role::Viewer, Role::Operator] {
        let html = key_page(role);
        assert!(html.contains("web-1"), "{html}");
        assert!(!html.contains("<button name=") && !html.contains("checkbox"), "{html}");
    }

    // Killing a job takes an operator.
    let job = job_view("x");
    let job_page = |role| {
        jobs::show_body(&user(role), &job, None, &Default::default(), NOW, false).into_string()
    };
    assert!(job_page(Role::Operator).contains("Kill…"));
    assert!(!job_page(Role::Viewer).contains("Kill…"));

    // So does starting one.
    let empty_page =
        Page { title: "x", tab: Tab::Jobs, freshness: None, stream: None, body: Html::default() };
    let navigation = |role| empty_page.render(Some(&user(role)), &[]).into_string();
    assert!(navigation(Role::Operator).contains("/ui/run"));
    assert!(!navigation(Role::Viewer).contains("/ui/run"));
}

#[test]
fn a_job_with_failures_is_not_shown_as_done() {
    let list = |state, failed| {
        let mut job = JobSummary { state, returned: 2, failed, ..job_summary("x") };
        job.update_outcome();
        job_list(vec![job]).into_string()
    };

    let failed = list(JobState::Done, 2);
    assert!(failed.contains("2 failed") && !failed.contains("state good"), "{failed}");
    let open = list(JobState::Open, 1);
    assert!(open.contains("1 failed") && open.contains("state busy"), "{open}");
    let succeeded = list(JobState::Done, 0);
    assert!(succeeded.contains("state good") && !succeeded.contains("state bad"), "{succeeded}");
}

#[test]
fn an_operation_takes_one_row_and_folds_only_its_successful_jobs() {
    let job = |function: &str, failed| {
        let function = function.to_owned();
        let mut job = JobSummary {
            function,
            state: JobState::Done,
            returned: 2,
            failed,
            ..job_of_rollout("x")
        };
        job.update_outcome();
        job
    };

    let html = job_list(vec![job("a.good", 0), job("a.bad", 1), job("a.good", 0)]).into_string();

    assert_eq!(html.matches("scope=\"row\"").count(), 1, "{html}");
    let (shown, folded) = html.split_once("<details data-key").expect("a fold");
    assert!(shown.contains("a.bad") && !shown.contains("a.good"), "{html}");
    assert_eq!(folded.matches("a.good").count(), 2, "{html}");
}

#[test]
fn no_page_shows_the_internal_keywords_of_a_job() {
    let mut view = job_view("x");
    view.summary.keywords.insert("__healthy_for__".to_owned(), Value::from(0.0));

    let page = jobs::show_body(&viewer("x"), &view, None, &Default::default(), NOW, false);
    for html in [page, job_list(vec![view.summary])].map(Html::into_string) {
        assert!(html.contains("x=") && !html.contains("__healthy_for__"), "{html}");
    }
}

#[test]
fn the_page_of_a_rollout_shows_its_changes_and_its_id() {
    let plan = action_tests::plan("x");

    let html =
        rollouts::show_body(&viewer("x"), &rollout_view("x"), Ok(&plan), NOW, false).into_string();

    assert!(html.contains("file.managed /a"), "{html}");
    assert!(html.contains("<code>20261123000630290107</code>"), "{html}");
    assert!(!html.contains("saltern apply"), "the plan is already being applied");
}

#[test]
fn no_page_shows_a_backtick() {
    for (name, html) in pages("plain") {
        assert!(!html.contains('`'), "{name}: {html}");
    }
}
