//! Whatever minions and operators say, a page has the same elements with the same attributes; and what they say stands in it.

use super::html::Html;
use super::layout::{Fresh as Freshness, Page, Tab, render};
use super::minions::Step;
use super::session::Viewer;
use super::*;
use crate::routes::key::Decision;
use proptest::prelude::*;
use saltern_wire::access::Role;
use saltern_wire::api::drills::ReportSummary;
use saltern_wire::api::{
    ClusterStatus, Coverage, JobPage, JobState, JobStory, JobSummary, JobView, KeySelection, KeyView, MemberStatus,
    MinionList, MinionView, Missing, Presence, ReturnView, StoryKind, StoryStep,
};
use saltern_wire::crypto::PublicKey;
use saltern_wire::io::Address;
use saltern_wire::job::Progress;
use saltern_wire::key::KeyState;
use saltern_wire::master::{Endpoints, MasterState};
use saltern_wire::mine::{MineEntry, MineStamp};
use saltern_wire::target::Target;
use saltern_wire::{ClusterId, JobId, LogicalTime, Map, MasterId, MinionId, Ordinal, RequestId, Value};
use std::collections::BTreeMap;

const NOW: LogicalTime = LogicalTime::ZERO;

/// The elements of a page in order, each with the names of its attributes. Panics where a browser would have to guess.
fn skeleton(html: &str) -> Vec<String> {
    let mut elements = Vec::new();
    let mut rest = html;
    while let Some(at) = rest.find('<') {
        rest = &rest[at + 1..];
        let mut element = String::new();
        let mut letters = rest.char_indices();
        let mut is_value = false;
        let end = loop {
            let (at, letter) = letters.next().unwrap_or_else(|| panic!("an element without an end: {rest}"));
            match letter {
                '"' => {
                    is_value = !is_value;
                    element.push('"');
                }
                '>' if !is_value => break at,
                '<' => panic!("an element within an element: {rest}"),
                _ if is_value => {}
                other => element.push(other),
            }
        };
        rest = &rest[end + 1..];
        elements.push(element);
    }
    elements
}

fn minion(id: &str) -> MinionId {
    MinionId::new(id).expect("an id")
}

fn viewer(text: &str) -> Viewer {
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
    }
}

fn member(text: &str) -> MemberStatus {
    let at = |port| Address::new("10.0.0.1", port);
    MemberStatus {
        id: MasterId(1),
        name: text.to_owned(),
        role: text.to_owned(),
        state: MasterState::Active,
        endpoints: Endpoints { fanout: at(4505), session: at(4506), mesh: at(4510), api: at(4511) },
        region: text.to_owned(),
        zone: text.to_owned(),
        reachable: false,
        quarantined: Some(text.to_owned()),
        last_log: None,
        lag: Some(5000),
        files: None,
        round_trip_us: Some(10),
        round_trip: None,
        minions: Some(3),
        version: Some(text.to_owned()),
        level: None,
        congestion_refusal: None,
    }
}

/// One master of two is silent.
const HEARD: Option<Coverage> = Some(Coverage { masters_heard: 1, masters_all: 2 });

fn status(text: &str) -> ClusterStatus {
    ClusterStatus {
        cluster: ClusterId::from_bytes([1; 16]),
        ca_fingerprint: PublicKey([7; 32]).fingerprint(),
        quorum: true,
        failure_tolerance: 0,
        leader: Some(text.to_owned()),
        term: 3,
        members: vec![member(text)],
        minions_accepted: 2,
        minions_connected: 1,
        coverage: HEARD,
        jobs_open: 0,
        directory: (1, 2),
        level: 1,
        backup: None,
        timing: None,
        warnings: vec![saltern_wire::api::ClusterWarning {
            check: text.to_owned(),
            subject: text.to_owned(),
            text: text.to_owned(),
            remedy: text.to_owned(),
            is_error: true,
        }],
    }
}

fn minion_view(text: &str) -> MinionView {
    let mut grains = Map::new();
    grains.insert(text.to_owned(), Value::String(text.to_owned()));
    grains.insert("nested".to_owned(), serde_json::json!({ text: [text, 1, null] }));
    MinionView {
        id: minion("web-1"),
        ordinal: Ordinal(1),
        presence: Presence::Connected,
        master: Some(text.to_owned()),
        since: Some(NOW),
        version: Some(text.to_owned()),
        round_trip_us: Some(900),
        last_job: Some(job_id()),
        grains: Some(grains),
        coverage: HEARD,
        cloned: None,
        trouble: None,
        fanout_error: None,
        congestion_refusal: None,
    }
}

fn job_id() -> JobId {
    "20261123180000000001".parse().expect("a jid")
}

fn summary(text: &str) -> JobSummary {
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
        targeted: 2,
        returned: 1,
        batch: None,
    }
}

fn job_view(text: &str) -> JobView {
    let returned = ReturnView {
        value: Value::String(text.to_owned()),
        retcode: 1,
        success: false,
        state: Progress::Failed,
        master: text.to_owned(),
        duration_ms: 3,
    };
    let (web, db) = (minion("web-1"), minion("db-1"));
    JobView {
        summary: summary(text),
        master: text.to_owned(),
        minions: vec![web.clone(), db.clone()],
        returns: BTreeMap::from([(web, returned)]),
        missing: vec![Missing { minion: db, state: Progress::Waiting, reason: text.to_owned() }],
        coverage: HEARD,
        unmatched: Vec::new(),
        next: None,
    }
}

fn summary_of(text: &str) -> ReportSummary {
    let name = "20261123-180000-leader".parse().expect("a name");
    ReportSummary { name, scenario: Some(text.to_owned()), verdict: Some(text.to_owned()), started: None }
}

/// A report that was made by a hostile hand, in its names as well.
fn report(text: &str) -> Value {
    serde_json::json!({
        "verdict": text, "scenario": text, text: text, "objectives": [{ "name": text, text: text }], "list": [text],
        "times": { text: { text: { text: text } } },
    })
}

fn story(text: &str) -> JobStory {
    let step = StoryStep { at: Some(NOW), step: StoryKind::Opened, text: text.to_owned() };
    let (minion, state, remedy) = (minion("web-1"), Progress::Failed, Some(text.to_owned()));
    JobStory { jid: job_id(), minion, state, steps: vec![step], remedy }
}

/// Every page, with `text` wherever the content comes from outside this program.
fn pages(text: &str) -> Vec<(&'static str, String)> {
    let (by, view) = (viewer(text), job_view(text));
    let keys = [key(text, KeyState::Pending), key(text, KeyState::Accepted)];
    let chosen: Vec<&KeyView> = keys.iter().collect();
    let list = MinionList { minions: vec![minion_view(text)], masters_heard: 1, masters_all: 2 };
    let wanted = minions::Parameters::default();
    let entry = MineEntry {
        minion: minion("web-1"),
        function: text.to_owned(),
        value: Value::String(text.to_owned()),
        stamp: MineStamp::default(),
        readers: None,
    };
    let past = [Step::new(NOW, Some(text.to_owned()), None), Step::new(NOW, None, Some(text.to_owned()))];
    let asked: run::Parameters = serde_json::from_value(serde_json::json!({
        "target": text, "function": text, "arguments": format!("{text}.")
    }))
    .expect("a form");
    let request = RequestId::from_bytes([1; 16]);
    let jobs = JobPage { jobs: vec![summary(text)], next: None };
    let bodies = [
        ("cluster", cluster::body(&status(text), &[], 3)),
        ("minions", minions::list_body(&list, &wanted, NOW).expect("a page")),
        ("minion", minions::show_body(&by, &minion_view(text), &past, std::slice::from_ref(&entry), NOW)),
        ("keys", keys::list_body(&by, &keys, &keys::Parameters::default(), NOW).expect("a page")),
        ("key", keys::confirm_body(&by, Decision::Accept, &chosen, request)),
        ("jobs", jobs::list_body(&by, &jobs, &jobs::Parameters::default(), NOW)),
        ("job", jobs::show_body(&by, &view, None, &jobs::Shown::default(), NOW)),
        ("part", jobs::part_body(&view, &minion("web-1"), &story(text))),
        ("run", run::form_body(&asked)),
        ("run?", run::confirm_body(&by, &asked, &[minion("web-1")], request)),
        ("mine", mine::body(&mine::Parameters::default(), Some(&[entry]))),
        ("drills", drills::list_body(&[summary_of(text)])),
        ("drill", drills::show_body(&report(text))),
        ("failure", words(&ApiError::new(ApiErrorCode::Invalid, text))),
        ("login", login::body(text, text, Some(text))),
    ];
    let whole = |body: Html| {
        let fresh = Freshness { master: text.to_owned(), as_of: NOW, revision: 1, stale_ms: Some(5) };
        let page = Page { title: text, place: Tab::Jobs, fresh: Some(fresh), stream: None, body };
        render(Some(&by), &vec![(text.to_owned(), Address::new("10.0.0.2", 4511))], page).into_string()
    };
    bodies.map(|(name, body)| (name, whole(body))).to_vec()
}

#[test]
fn whatever_says_who_is_connected_says_how_many_masters_were_heard() {
    let pages = pages("x");
    for name in ["cluster", "minions", "minion", "job"] {
        let (_, page) = pages.iter().find(|(page, _)| *page == name).expect("a page");
        assert!(page.contains("by what 1 of 2 masters say"), "{name}: {page}");
    }
}

/// A text that says nothing, as long and with as many lines.
fn harmless(text: &str) -> String {
    text.chars().map(|letter| if letter == '\n' { letter } else { 'x' }).collect()
}

fn stays_in_its_place(text: &str) {
    let shown = Html::text(text).into_string();
    for ((name, hostile), (_, plain)) in pages(text).into_iter().zip(pages(&harmless(text))) {
        assert_eq!(skeleton(&hostile), skeleton(&plain), "{name}: {text:?}");
        assert!(hostile.contains(&shown), "{name} does not show {text:?}");
        let code = ["<script>", "javascript:", " style=", " onload=", " onclick="];
        // Only as text: quotes and brackets are always written as entities there.
        for word in code.iter().filter(|word| word.contains(['<', '"'])) {
            assert!(!hostile.contains(word), "{name}: {word}");
        }
    }
}

#[test]
fn what_breaks_out_elsewhere_stays_here() {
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
    ] {
        stays_in_its_place(text);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn nothing_that_is_said_changes_what_a_page_is_made_of(
        text in prop::collection::vec(
            prop_oneof![
                Just('<'), Just('>'), Just('"'), Just('\''), Just('&'), Just('/'), Just('='), Just('`'), Just('-'), Just('!'),
                Just('\n'), Just('\r'), Just('\u{0}'), Just('\u{202E}'), prop::char::any(),
            ],
            1..120,
        ).prop_map(|letters| letters.into_iter().collect::<String>())
    ) {
        stays_in_its_place(&text);
    }
}

#[test]
fn a_page_that_lets_markup_through_would_be_noticed() {
    let open = |text: &str| format!("<td>{text}</td>");
    assert_ne!(skeleton(&open("<b>")), skeleton(&open("xxx")));
    assert_ne!(skeleton(&format!("<a title=\"{}\">", "x\" onclick=\"y")), skeleton("<a title=\"xxxxxxxxxxxxx\">"));
}

/// A page works with screen reader and keyboard: one first heading, named tables, fields with labels, nothing inside that the
/// policy would stop.
#[test]
fn every_page_can_be_read_without_eyes() {
    for (name, html) in pages("plain") {
        assert_eq!(html.matches("<h1>").count(), 1, "{name}");
        assert_eq!(html.matches("<main ").count(), 1, "{name}");
        assert!(html.starts_with("<!DOCTYPE html><html lang=\"en\">"), "{name}");
        assert_eq!(html.matches("<table>").count(), html.matches("<caption>").count(), "{name}");
        let elements = skeleton(&html);
        for element in elements.iter().filter(|element| *element == "th" || element.starts_with("th ")) {
            assert!(element.contains("scope="), "{name}: <{element}>");
        }
        assert!(!html.contains("<style") && !html.contains("style="), "{name}");
        assert_eq!(html.matches("<script ").count(), 1, "{name}: its own file only");
        for part in html.split("<input ").skip(1) {
            let field = part.split('>').next().unwrap_or_default();
            let id = field.split("id=\"").nth(1).and_then(|rest| rest.split('"').next());
            let is_named = field.contains("type=\"hidden\"")
                || id.is_some_and(|id| html.contains(&format!("<label for=\"{id}\"")));
            assert!(is_named, "{name}: <input {field}>");
        }
    }
}

#[test]
fn machines_that_share_a_key_are_chosen_one_by_one() {
    let of = |id: &str| KeyView { minion: minion(id), ..key("x", KeyState::Pending) };
    let keys = [of("web-1"), of("web-2")];
    let html = keys::list_body(&viewer("x"), &keys, &keys::Parameters::default(), NOW).expect("a page").into_string();
    let boxes: Vec<&str> = html.split("<input").filter(|part| part.contains("type=\"checkbox\"")).collect();
    let attribute = |part: &str, name: &str| {
        let (_, rest) = part.split_once(&format!(" {name}=\"")).expect(name);
        rest.split('"').next().unwrap_or_default().to_owned()
    };
    assert_eq!(boxes.len(), 2, "{html}");
    assert_ne!(attribute(boxes[0], "id"), attribute(boxes[1], "id"), "one label would tick the other's box");
    let name = attribute(boxes[1], "value");
    let chosen = keys::chosen(&keys, std::iter::once(name.as_str())).expect("it is there");
    assert_eq!(chosen.iter().map(|key| key.minion.as_str()).collect::<Vec<_>>(), ["web-2"], "{name}");
    let asked = keys::confirm_body(&viewer("x"), Decision::Accept, &chosen, RequestId::from_bytes([1; 16]));
    assert!(asked.into_string().contains(&format!("value=\"{name}\"")), "the answer is about another key");
    assert!(matches!(keys::exactly(&name), Ok(KeySelection::Key { minion, .. }) if minion.as_str() == "web-2"));
    assert!(keys::exactly(&keys[0].fingerprint.to_string()).is_err(), "a fingerprint alone names two");
}

/// The pages' own links do not lead to these messages; hand-written URLs do.
#[test]
fn what_a_page_cannot_do_it_says() {
    let keys = [key("x", KeyState::Pending)];
    let name = format!("web-1:{}", keys[0].fingerprint);
    let many = vec![name.as_str(); 101];
    let said = |refusal: crate::http::HttpError| refusal.0.message;
    for (message, says) in [
        (said(keys::chosen(&keys, std::iter::empty()).expect_err("none")), "no key is chosen: go back and tick"),
        (said(keys::chosen(&keys, std::iter::once("web-1:0")).expect_err("gone")), "is gone: look at the list again"),
        (
            said(keys::chosen(&keys, many.into_iter()).expect_err("many")),
            "keys are chosen: decide about fewer at a time",
        ),
        (said(keys::decision("burn").expect_err("none")), "is no decision about a key: accept, reject or delete"),
        (said(run::kind("moon").expect_err("none")), "is no kind of target: "),
    ] {
        assert!(message.contains(says), "{message}");
    }
}

#[test]
fn a_viewer_is_offered_no_actions() {
    let viewer = |role| Viewer { role, ..viewer("alice") };
    let keys = [key("x", KeyState::Pending)];
    let list =
        |role| keys::list_body(&viewer(role), &keys, &keys::Parameters::default(), NOW).expect("a page").into_string();
    assert!(list(Role::Admin).contains("Accept…") && list(Role::Admin).contains("checkbox"));
    for role in [Role::Viewer, Role::Operator] {
        let html = list(role);
        assert!(html.contains("web-1") && !html.contains("<button name=") && !html.contains("checkbox"), "{html}");
    }
    let job = |role| jobs::show_body(&viewer(role), &job_view("x"), None, &jobs::Shown::default(), NOW).into_string();
    assert!(job(Role::Operator).contains("End it…") && !job(Role::Viewer).contains("End it…"));
    let navigation = |role| {
        let page = Page { title: "x", place: Tab::None, fresh: None, stream: None, body: Html::none() };
        render(Some(&viewer(role)), &Vec::new(), page).into_string()
    };
    assert!(navigation(Role::Operator).contains("/ui/run") && !navigation(Role::Viewer).contains("/ui/run"));
}
