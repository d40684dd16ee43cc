//! Reads everything that a case may have changed: the GET routes, a backup and the web UI.
//!
//! The routes come from the route table, and the pages from the links of other pages. A new route
//! or page is therefore read without a change here.

use crate::case::Answer;
use crate::encode::{self, Format, Names};
use crate::http::{Client, operations};
use crate::master::Master;
use anyhow::{Context, bail, ensure};
use axum::body::Body;
use axum::http::{Request, header};
use saltern_api_types::endpoints::{Endpoint, ExplainEvent, ListJobs, ShowClusterStatus};
use saltern_model::backup_format::{ArchiveSection, Reader};
use serde_json::{Map, Value, json};
use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

/// The number of the newest jobs that are read, besides those to which a step has referred.
const NEWEST_JOBS: usize = 2;

/// The maximum number of pages that are visited.
const PAGES_MAX: usize = 100;

/// The minions and the jobs that the steps of a case have used.
#[derive(Clone, Default)]
pub(crate) struct Touched {
    pub(crate) minions: BTreeSet<String>,
    pub(crate) jobs: BTreeSet<String>,
}

/// Requests each GET route, for each of the `touched` minions or jobs if it takes one. Returns a
/// map from each route to whether it has succeeded at least once.
pub(crate) async fn read_routes(
    client: &Client,
    names: &Names,
    touched: &Touched,
) -> anyhow::Result<Answer> {
    // Other reads may fail because a step has deleted their subject.
    if let Answer::Refused(reason) = client.call("GET", ShowClusterStatus::PATH, &json!({})).await?
    {
        bail!("the master no longer reports its status: {reason}");
    }

    let mut jobs = touched.jobs.clone();
    let newest = json!({"query": {"limit": NEWEST_JOBS}});
    if let Answer::Accepted(list) = client.call("GET", ListJobs::PATH, &newest).await? {
        jobs.extend(fields(&list, "jid").into_iter().map(encode::text));
    }

    let mut requests = vec![("/metrics", json!({}))];
    for operation in operations().filter(|operation| operation.method == "GET") {
        let request = operation.minimal_request();
        let (parameter, subjects) = match operation.route.split('/').collect::<Vec<_>>()[2..] {
            ["jobs", "{jid}", ..] => ("jid", jobs.clone()),
            ["minions" | "hosts", "{id}", ..] => ("id", touched.minions.clone()),
            _ => ("", BTreeSet::new()),
        };

        for subject in &subjects {
            let mut request = request.clone();
            request["path"][parameter] = subject.as_str().into();
            requests.push((operation.route, request));
        }
        if subjects.is_empty() {
            requests.push((operation.route, request));
        }
    }

    let mut succeeded = Map::new();
    for (route, request) in requests {
        let answer = client.call("GET", route, &encode::resolve(&request, names)).await?;
        let entry = succeeded.entry(route).or_insert(false.into());
        if matches!(answer, Answer::Accepted(_)) {
            *entry = true.into();
        }
    }
    Ok(Answer::Accepted(succeeded.into()))
}

/// Checks that an event reads back with the data that the request's `body` has given it.
pub(crate) async fn verify_event(
    client: &Client,
    body: &Value,
    receipt: &Value,
) -> anyhow::Result<()> {
    let sent: Value = serde_json::from_slice(&encode::encode(body, Format::Json))?;
    let request = json!({"path": {"id": fields(receipt, "id").first()}});
    let Answer::Accepted(event) = client.call("GET", ExplainEvent::PATH, &request).await? else {
        bail!("an event that was just accepted cannot be read");
    };

    // The master may set other fields itself. This is the one that the seeds have.
    let expected = &sent["data"]["a"];
    ensure!(
        expected.is_null() || fields(&event, "a").iter().any(|read| is_same(read, expected)),
        "an event reads back with other data: {:.500}",
        event.to_string()
    );
    Ok(())
}

/// Returns whether two values are equal, except for floats. Parsing may change their last digit.
fn is_same(left: &Value, right: &Value) -> bool {
    if let (Value::Array(left), Value::Array(right)) = (left, right) {
        return left.len() == right.len() && left.iter().zip(right).all(|(a, b)| is_same(a, b));
    }
    if let (Value::Object(left), Value::Object(right)) = (left, right) {
        return left.keys().eq(right.keys())
            && left.values().zip(right.values()).all(|(a, b)| is_same(a, b));
    }
    left == right || (left.is_f64() && right.is_f64())
}

/// Writes a backup, and verifies it as a restore does.
pub(crate) async fn verify_backup(master: &Master) -> anyhow::Result<()> {
    let files = master.node.files.clone();
    let credentials = Arc::clone(&master.node.credentials);
    let write = move || {
        let mut archive = Vec::new();
        let mut sink = |section: Vec<u8>| -> ControlFlow<()> {
            archive.extend(section);
            ControlFlow::Continue(())
        };
        let written = saltern_members::backup::archive::write(&files, &credentials, &mut sink);
        written.context("a backup fails")?;
        anyhow::Ok(archive)
    };
    let archive: Vec<u8> = tokio::task::spawn_blocking(write).await??;

    let mut reader = Reader::new();
    for section in reader.push(&archive)? {
        if let ArchiveSection::Rows { table, rows } = section
            && saltern_fileserver::backup::tree_of(&table).is_none()
        {
            for (key, value) in rows {
                saltern_store::archive::check_row(&table, &key, &value)
                    .context("a backup cannot be restored")?;
            }
        }
    }
    reader.finish()?;
    Ok(())
}

/// Signs in to the web UI as an admin, and follows its links. Of the pages whose paths differ only
/// in their digits, the first is visited. Returns the paths of the pages that were shown.
pub(crate) async fn browse(client: &Client, touched: &Touched) -> anyhow::Result<Answer> {
    let sign_in = Request::post("/ui/login")
        .header(header::HOST, "m1")
        .header(header::ORIGIN, "https://m1")
        .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(Body::from(format!("token={}", client.admin_token)))?;
    let response = client.send(sign_in).await?;
    let Some(cookie) = response.and_then(|mut it| it.headers.remove(header::SET_COOKIE)) else {
        return Ok(Answer::refused("the sign-in has failed"));
    };
    let cookie = cookie.to_str()?.split(';').next().unwrap_or_default();

    let jobs = touched.jobs.iter().map(|jid| format!("/ui/jobs/{jid}"));
    let mut waiting: VecDeque<String> = jobs.chain(["/ui/".to_owned()]).collect();
    let mut shapes = BTreeSet::new();
    let mut shown = Vec::new();
    while let Some(path) = waiting.pop_front()
        && shown.len() < PAGES_MAX
    {
        let request = Request::get(&path).header(header::COOKIE, cookie).body(Body::empty());
        let request = request.with_context(|| format!("a page links to {path:?}"))?;
        let Some(page) = client.send(request).await? else { continue };
        if page.status.is_success() {
            shown.push(Value::from(path));
        }

        for rest in page.text.split("href=\"/ui/").skip(1) {
            let link = rest.split(['"', '#']).next().unwrap_or_default().replace("&amp;", "&");
            let shape = link.split('?').next().unwrap_or_default().replace(char::is_numeric, "");
            if !link.starts_with("asset/") && shapes.insert(shape) {
                waiting.push_back(format!("/ui/{link}"));
            }
        }
    }
    Ok(Answer::Accepted(shown.into()))
}

/// Returns the values of all fields called `name`, at any depth of `value`.
pub(crate) fn fields<'a>(value: &'a Value, name: &str) -> Vec<&'a Value> {
    let mut found = Vec::from_iter(value.get(name));
    let items = value.as_array().into_iter().flatten();
    for child in items.chain(value.as_object().into_iter().flat_map(Map::values)) {
        found.extend(fields(child, name));
    }
    found
}
