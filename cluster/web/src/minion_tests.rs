//! Tests of the pages about minions. [`bodies`] also hands these pages to the tests that check
//! every page for escaping and accessibility.

use crate::home::{self, Home};
use crate::minion::connection::{self, ConnectionChange};
use crate::minion::schedules::{self, Activity, Definitions};
use crate::minion::state_runs::{self, Results};
use crate::minion::{Frame, View, data, graphs, history, render_frame};
use crate::minions::{self, Filter, Listing, MinionDetails};
use crate::packages;
use crate::session::Viewer;
use crate::statistics::{self, Group};
use crate::tests::{
    cluster_status, job_id, job_of_rollout, job_summary, minion, minion_view, viewer,
};
use crate::work::Work;
use maud::{Html, html};
use saltern_api::routes::statistics::Period;
use saltern_api_types::minion::{Condition, MinionCounts, MinionList, MinionOrder, MinionView};
use saltern_api_types::packages::PatchOverview;
use saltern_api_types::statistics::{
    CheckStatus, FailingCheck, FilesystemUsage, Graph, GroupStatistics, HostStatistics,
    HostSummary, Line, Mark, MarkKind, RankBy, RankedHost, Ranking, Sparklines, Unit,
};
use saltern_api_types::{ApiError, ApiErrorCode, JobState, JobSummary};
use saltern_model::access::Role;
use saltern_model::event::Event;
use saltern_model::host::{DriftSummary, GrainChange, StateRun};
use saltern_wire::job::{Progress, ScheduledRun};
use saltern_wire::mine::MineEntry;
use saltern_wire::statistics::CollectorProblem;
use saltern_wire::{LogicalTime, Map, Value};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const NOW: LogicalTime = LogicalTime::ZERO;

fn failed_run(text: &str) -> StateRun {
    StateRun {
        jid: job_id(),
        time: NOW,
        function: text.to_owned(),
        success: false,
        states: 3,
        changed: 0,
        failed: 1,
        error: Some(text.to_owned()),
    }
}

fn troubled_view(text: &str, conditions: &[Condition]) -> MinionView {
    MinionView {
        conditions: conditions.to_vec(),
        os: Some(text.to_owned()),
        address: Some(text.to_owned()),
        labels: [(text.to_owned(), text.to_owned())].into(),
        last_run: Some(failed_run(text)),
        failed_run: Some(failed_run(text)),
        drift: Some(DriftSummary { jid: job_id(), checked: NOW, states: 2 }),
        low_disk: Some(text.to_owned()),
        ..minion_view(text)
    }
}

fn troubled_minion(text: &str) -> Frame {
    let conditions = [Condition::Failed, Condition::LowDisk, Condition::Drifted];
    Frame { minion: troubled_view(text, &conditions), now: NOW }
}

/// Returns a list of one minion with `conditions`, in a cluster of which both masters have
/// reported.
fn list_of_one(text: &str, conditions: &[Condition]) -> MinionList {
    let mut counts = MinionCounts::default();
    counts.add(conditions);

    let minions = vec![troubled_view(text, conditions)];
    MinionList { minions, counts, matching: 1, next: None, masters_heard: 2, masters_all: 2 }
}

fn filesystem(text: &str) -> FilesystemUsage {
    FilesystemUsage {
        mountpoint: text.to_owned(),
        size_bytes: 1e10,
        available_bytes: 1e9,
        used_percent: 90.0,
        full_in_seconds: Some(9 * 86_400),
    }
}

fn summary(text: &str) -> HostSummary {
    HostSummary {
        sampled: NOW,
        is_current: true,
        cpu_percent: Some(37.0),
        load: Some(1.0),
        processors: Some(2.0),
        memory_percent: Some(60.0),
        fullest: Some(filesystem(text)),
        running_out: Some(filesystem(text)),
        failing_checks: vec![FailingCheck { name: text.to_owned(), status: CheckStatus::Critical }],
    }
}

fn rankings(text: &str) -> Vec<Ranking> {
    let ranked = vec![RankedHost { minion: minion("web-1"), summary: summary(text) }];
    let ranking = |by| Ranking { by, matched: 2, reporting: 1, ranked: 1, hosts: ranked.clone() };
    RankBy::ALL.map(ranking).into()
}

fn host_statistics(text: &str) -> HostStatistics {
    let graph = Graph {
        name: text.to_owned(),
        title: text.to_owned(),
        unit: Unit::Percent,
        stacked: false,
        ceiling: Some(100.0),
        start: NOW,
        step_ms: 60_000,
        lines: vec![Line { label: text.to_owned(), values: vec![Some(1.0), Some(2.0)] }],
    };

    HostStatistics {
        minion: minion("web-1"),
        summary: Some(summary(text)),
        filesystems: vec![filesystem(text)],
        problems: vec![CollectorProblem { source: text.to_owned(), message: text.to_owned() }],
        graphs: vec![graph],
        marks: vec![Mark { time: NOW, kind: MarkKind::Drill, label: text.to_owned(), jid: None }],
    }
}

fn listing(text: &str, page: MinionList) -> Listing {
    let details = MinionDetails {
        summary: Some(Arc::new(summary(text))),
        sparklines: Sparklines { cpu: vec![Some(1.0), None, Some(3.0)], memory: Vec::new() },
    };
    Listing { page, offset: 0, details: vec![details] }
}

/// Returns the home page of a cluster in which nothing is wrong.
fn calm_home() -> Home {
    let mut status = cluster_status("m-1");
    status.warnings.clear();
    status.members[0].reachable = true;
    status.members[0].quarantined = None;

    Home {
        minions: list_of_one("x", &[Condition::Healthy]),
        failing_checks: Vec::new(),
        rankings: Vec::new(),
        work: Work::default(),
        status,
        pending_keys: 0,
    }
}

fn troubled_home(text: &str) -> Home {
    let jobs = vec![job_summary(text), job_of_rollout(text)];
    Home {
        minions: list_of_one(text, &[Condition::Failed]),
        failing_checks: vec![minion("web-1")],
        rankings: rankings(text),
        work: Work { open_jobs: jobs.clone(), recent_jobs: jobs, ..Work::default() },
        status: cluster_status(text),
        pending_keys: 3,
    }
}

fn results(error: &str, value: Option<Value>) -> Results {
    let error = Some(error.to_owned());
    Results { heading: "Failed state run", jid: job_id(), time: NOW, error, value }
}

fn activity(text: &str, event: &Event) -> Activity {
    let status = json!({"function": text, "state": text, "error": text, "cron": text});
    let definitions = || {
        let entries = Map::from_iter([(text.to_owned(), status.clone())]);
        Some(Definitions { asked: NOW, entries })
    };
    let scheduled = ScheduledRun { name: text.to_owned(), due_ms: 0, metadata: Map::new() };

    Activity {
        schedules: definitions(),
        runs: vec![JobSummary { scheduled: Some(scheduled), ..job_summary(text) }],
        beacons: definitions(),
        events: vec![event.clone()],
    }
}

/// Returns the list of patch statuses, a search, and the packages of one minion.
fn package_pages(text: &str) -> [Html; 3] {
    let status = json!({
        "id": "web-1", "status": "unknown", "caveat": text, "reported": NOW, "installed": 1,
        "running_kernel": text, "reboot_reasons": [text], "outdated_services": [text],
    });
    let package = json!({
        "name": text, "architecture": text, "version": text, "source": text, "source_version": text,
        "is_held": true, "status": "security_update", "count": 1, "minions": ["web-1"],
        "update": {"name": text, "architecture": text, "version": text, "is_security": true},
    });
    let change = json!({"time": NOW, "name": text, "architecture": text, "old": text, "new": text});

    // Each kind of response takes its own fields from this.
    let overview = PatchOverview::default();
    let all =
        json!({"minion": status, "minions": [status], "packages": [package], "overview": overview});
    let statuses = serde_json::from_value(all.clone()).expect("statuses");
    let found = serde_json::from_value(all.clone()).expect("a search");
    let list = serde_json::from_value(all).expect("packages");
    let changes = [serde_json::from_value(change).expect("a change")];

    let filter = packages::Filter { name: text.into(), target: text.into(), ..Default::default() };
    [
        html! { (packages::search_form(&filter)) (packages::statuses(&filter, &statuses)) },
        packages::search_results(&filter, &found),
        crate::minion::packages::body(&viewer(text), &list, &changes),
    ]
}

/// Returns the name and body of each page about minions, with `text` in every field that comes from
/// outside.
pub(super) fn bodies(text: &str, event: &Event, mine: &[MineEntry]) -> Vec<(&'static str, Html)> {
    let user = viewer(text);
    let frame = troubled_minion(text);

    let filter = Filter { search: text.to_owned(), target: text.to_owned(), ..Filter::default() };
    let mut page = list_of_one(text, &[Condition::Failed]);
    page.masters_heard = 1;
    let list = html! {
        (minions::filter_form(&filter, &[text]))
        (minions::results(&user, &filter, &listing(text, page), NOW))
    };

    let sampled = host_statistics(text);
    let group = GroupStatistics {
        matched: 2,
        examined: 2,
        reporting: 1,
        graphs: sampled.graphs.clone(),
        marks: Vec::new(),
    };
    let period = Period { until: Some(NOW), ..Period::last(Duration::from_secs(60)) };
    let group = Group { period, statistics: group, rankings: rankings(text) };
    let parameters = statistics::Parameters { target: text.to_owned(), ..Default::default() };

    let runs = [results(text, None), results(text, Some(json!([text])))];
    let jobs = [(job_summary(text), Some(Progress::Failed))];
    let changes =
        [GrainChange { time: NOW, grain: text.to_owned(), old: Value::Null, new: json!(text) }];
    let error = ApiError::new(ApiErrorCode::Invalid, text);
    let connections = [
        ConnectionChange { at: NOW, from: Some(text.to_owned()), to: None },
        ConnectionChange { at: NOW, from: None, to: Some(text.to_owned()) },
    ];

    let [patch_statuses, package_search, packages_of_minion] = package_pages(text);

    vec![
        ("home", home::body(&troubled_home(text), NOW)),
        ("minions", list),
        ("statistics", statistics::body(&parameters, &group, NOW)),
        ("minion", render_frame(&user, &frame, View::Graphs)),
        ("minion's graphs", graphs::body(&frame, &sampled, period)),
        ("minion's states", state_runs::body(&frame, &runs, &[failed_run(text)])),
        ("minion's jobs", history::body(&frame, &jobs, Some(job_id()))),
        ("minion's packages", packages_of_minion),
        ("patch statuses", patch_statuses),
        ("package search", package_search),
        ("minion's grains", data::grains_body(&frame, &changes)),
        ("minion's pillar", data::pillar_body(&frame, Ok(&json!({ text: text })))),
        ("minion's broken pillar", data::pillar_body(&frame, Err(&error))),
        ("minion's mine", data::mine_body(mine.iter().cloned())),
        ("minion's schedules", schedules::body(&user, &frame, &activity(text, event))),
        ("minion's connection", connection::body(&frame, &connections)),
    ]
}

#[test]
fn the_home_page_reports_no_problems_only_if_there_are_none() {
    let is_calm = |home: &Home| home::body(home, NOW).into_string().contains("No problems found.");
    assert!(is_calm(&calm_home()));

    for condition in Condition::ALL.into_iter().filter(|other| *other != Condition::Healthy) {
        let mut conditions = vec![condition];
        conditions.extend(condition.is_routine().then_some(Condition::Healthy));
        let home = Home { minions: list_of_one("x", &conditions), ..calm_home() };
        assert_eq!(is_calm(&home), condition.is_routine(), "{condition:?}");
    }

    let failed = JobSummary { state: JobState::Done, ..job_summary("x") };
    let work = Work { recent_jobs: vec![failed], ..Work::default() };
    assert!(!is_calm(&Home { work, ..calm_home() }));
    assert!(!is_calm(&Home { failing_checks: vec![minion("web-1")], ..calm_home() }));
}

#[test]
fn the_home_page_repeats_a_subject_only_for_an_error() {
    let mut rollout = crate::tests::rollout_view("x").summary;
    rollout.status = saltern_model::rollout::RolloutStatus::AwaitingApproval;
    rollout.frozen = 0;

    for is_error in [false, true] {
        let mut warnings = cluster_status("from the status").warnings;
        warnings[0].subject = rollout.id.to_string();
        warnings[0].is_error = is_error;
        let work = Work { rollouts: vec![rollout.clone()], ..Work::default() };
        let mut home = Home { work, ..calm_home() };
        home.status.warnings = warnings;

        let html = home::body(&home, NOW).into_string();

        assert!(html.contains("is waiting for approval"), "{html}");
        assert_eq!(html.contains("from the status"), is_error, "{html}");
    }
}

#[test]
fn the_home_page_has_one_line_about_the_masters() {
    let html = home::body(&calm_home(), NOW).into_string();

    assert!(html.contains("href=\"/ui/masters\"") && html.contains("1 of 1 reachable"), "{html}");
    assert!(!html.contains("Feature level") && !html.contains("Masters by region"), "{html}");
}

#[test]
fn each_count_on_the_home_page_links_to_its_minions() {
    let html = home::body(&troubled_home("x"), NOW).into_string();

    assert!(html.contains("class=\"bad\" href=\"/ui/minions?condition=failed\"><b>1<"), "{html}");
    assert!(html.contains("class=\"plain\" href=\"/ui/minions?condition=frozen\"><b>0<"), "{html}");
    assert!(html.contains("full in 9 days"), "{html}");
}

#[test]
fn paging_and_export_keep_the_filter() {
    let condition = Some(Condition::Failed);
    let filter = Filter { target: "G@os:Debian".into(), condition, ..Filter::default() };
    let page =
        MinionList { matching: 70, next: Some(50), ..list_of_one("x", &[Condition::Failed]) };

    let html = minions::results(&viewer("x"), &filter, &listing("x", page), NOW).into_string();

    let next = "/ui/minions?target=G%40os%3ADebian&amp;condition=failed&amp;offset=50";
    assert!(html.contains(next), "{html}");
    assert!(html.contains("name=\"target\" value=\"G@os:Debian\""), "{html}");
    assert!(html.contains("name=\"condition\" value=\"failed\""), "{html}");
}

#[test]
fn only_a_filter_by_target_can_stand_for_its_minions() {
    let web = Filter { target: "web-*".into(), descending: true, ..Filter::default() };
    let failed = Filter { condition: Some(Condition::Failed), ..web.clone() };

    assert_eq!(Filter::default().as_target().as_deref(), Some("*"));
    assert_eq!(web.as_target().as_deref(), Some("web-*"));
    assert_eq!(failed.as_target(), None);
}

#[test]
fn a_list_offers_only_the_actions_that_the_role_allows() {
    let list = |role, matching| {
        let page = MinionList { matching, ..list_of_one("x", &[Condition::Failed]) };
        let user = Viewer { role, ..viewer("alice") };
        minions::results(&user, &Filter::default(), &listing("x", page), NOW).into_string()
    };

    for action in ["plan", "run", "freeze", "unfreeze"] {
        let button = format!("name=\"operation\" value=\"{action}\"");
        assert!(list(Role::Operator, 1).contains(&button), "{action}");
        assert!(!list(Role::Viewer, 1).contains(&button), "{action}");
    }
    assert!(list(Role::Viewer, 800).contains("Select all 800"));
    assert!(!list(Role::Viewer, 1).contains("whole_list"), "the page has the whole list");
}

#[test]
fn the_heading_of_the_sorted_column_reverses_its_order() {
    let list = |descending| {
        let filter = Filter { sort: MinionOrder::Os, descending, ..Filter::default() };
        let page = list_of_one("x", &[Condition::Failed]);
        minions::results(&viewer("x"), &filter, &listing("x", page), NOW).into_string()
    };

    let ascending = "aria-sort=\"ascending\"><a href=\"/ui/minions?sort=os&amp;descending=true\">";
    assert!(list(false).contains(ascending), "{}", list(false));

    let html = list(true);
    assert!(html.contains("aria-sort=\"descending\"><a href=\"/ui/minions?sort=os\">"), "{html}");
    assert!(html.contains("<a href=\"/ui/minions?sort=condition\">Condition<"), "{html}");
    assert_eq!(html.matches("aria-sort").count(), 1);
}

#[test]
fn a_column_of_usage_is_first_sorted_downwards() {
    let filter = Filter { sort: MinionOrder::Disk, ..Filter::default() };
    let page = list_of_one("x", &[Condition::Failed]);

    let html = minions::results(&viewer("x"), &filter, &listing("x", page), NOW).into_string();

    assert!(html.contains("aria-sort=\"descending\"><a href=\"/ui/minions?sort=disk&"), "{html}");
    assert!(html.contains("<a href=\"/ui/minions?sort=cpu\">Processor<"), "{html}");
}

#[test]
fn a_page_beyond_the_end_does_not_say_that_no_minion_matches() {
    let page = MinionList { minions: Vec::new(), ..list_of_one("x", &[Condition::Failed]) };
    let listing = Listing { page, offset: 50, details: Vec::new() };

    let html = minions::results(&viewer("x"), &Filter::default(), &listing, NOW).into_string();

    assert!(html.contains("only 1 minion,") && !html.contains("No minions match"), "{html}");
}

#[test]
fn the_browser_is_told_not_to_restore_a_selection() {
    let listing = listing("x", list_of_one("x", &[Condition::Failed]));

    let html = minions::results(&viewer("x"), &Filter::default(), &listing, NOW).into_string();

    assert!(html.contains("action=\"/ui/minions\" autocomplete=\"off\""), "{html}");
}

#[test]
fn a_filter_takes_empty_fields_and_refuses_an_unknown_condition() {
    let parse = |query: &str| {
        let uri = format!("/ui/minions?{query}").parse().expect("a URI");
        axum::extract::Query::<Filter>::try_from_uri(&uri).map(|query| query.0.path()).ok()
    };

    let path = parse("id=web-1&presence=&master=&condition=low_disk").expect("a filter");
    assert_eq!(path.as_str(), "/ui/minions?target=web-1&condition=low_disk");
    assert_eq!(parse("condition=sleepy"), None);
}

#[test]
fn a_silent_minion_has_no_current_figures_in_the_list() {
    let list = |is_current| {
        let mut listing = listing("x", list_of_one("x", &[Condition::Offline]));
        listing.details[0].summary = Some(Arc::new(HostSummary { is_current, ..summary("x") }));
        minions::results(&viewer("x"), &Filter::default(), &listing, NOW).into_string()
    };

    assert!(list(true).contains("37 %"));
    assert!(!list(false).contains("37 %"));
}

#[test]
fn a_minion_offers_only_what_the_role_allows() {
    let frame = |role| {
        let user = Viewer { role, ..viewer("alice") };
        render_frame(&user, &troubled_minion("x"), View::Graphs).into_string()
    };

    assert!(frame(Role::Admin).contains("/ui/minions/web-1/pillar"));
    assert!(!frame(Role::Operator).contains("/ui/minions/web-1/pillar"));
    assert!(frame(Role::Operator).contains("/ui/plan?target=web-1"));
    assert!(!frame(Role::Viewer).contains("/ui/plan"));
}

#[test]
fn failed_states_come_first_and_unchanged_ones_are_counted() {
    let state = |name: &str, number: u32, result: bool, changes: Value| {
        let value = json!({
            "__id__": name, "name": name, "__run_num__": number, "__sls__": "web",
            "result": result, "comment": "", "changes": changes,
        });
        (format!("file_|-{name}_|-{name}_|-managed"), value)
    };
    let value = Value::Object(Map::from_iter([
        state("/same", 0, true, json!({})),
        state("/changed", 1, true, json!({"mode": "0644"})),
        state("/broken", 2, false, json!({})),
    ]));

    let html = state_runs::body(&troubled_minion("x"), &[results("x", Some(value))], &[]);
    let html = html.into_string();

    let broken = html.find("/broken");
    assert!(broken.is_some() && broken < html.find("/changed"), "{html}");
    assert!(!html.contains("/same") && html.contains("1 state needed no change."), "{html}");
}

#[test]
fn the_error_of_a_failed_run_outlives_its_job() {
    let html = state_runs::body(&troubled_minion("x"), &[results("no space left", None)], &[]);
    let html = html.into_string();

    assert!(html.contains("no space left") && html.contains("has left the job cache"), "{html}");
}
