//! Plays the cases in `jepsen/salt/automation` on a real cluster, and compares the output of their
//! commands and their events with what stock Salt gave. The README there describes the format.

use crate::support::mariadb::{self, MariaDb};
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use regex::Regex;
use saltern_api_types::endpoints::{Endpoint, ListAutomations, ListJobs, SendEvent, StreamEvents};
use saltern_api_types::event::SendEventRequest;
use saltern_api_types::query::JobListQuery;
use saltern_client::Client;
use saltern_client::sse::EventStream;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT, describe_output};
use saltern_lab::postgres::Postgres;
use saltern_model::event::Event;
use saltern_sls::data;
use saltern_wait::Wait;
use saltern_wire::Map;
use saltern_wire::id::MASTER_ID;
use saltern_wire::target::Glob;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

const CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/salt/automation");

const MINIONS: [&str; 2] = ["web-1", "web-2"];

/// The fields of Salt's answers whose values need not match.
const FREE_FIELDS: [&str; 7] = ["command", "ts", "pid", "pub", "user", "duration", "__kwarg__"];

/// The fields of beacon events that hold a measurement, of which only the type has to match.
const MEASURED_FIELDS: [&str; 5] = ["memusage", "diskusage", "1m", "5m", "15m"];

/// The globs of the events of Salt that Saltern does not send.
const UNSENT_TAGS: [&str; 3] = ["minion_start", "salt/presence/present", "salt/run/*/args"];

/// The cases that need a PostgreSQL server.
const POSTGRESQL_CASES: [&str; 2] = ["returner-pgjsonb", "returner-postgres"];

/// The case that needs a MariaDB server, and Salt's extension for it on the master.
const MYSQL_CASE: &str = "returner-mysql";

/// The case that has to wait for the timer of presence events.
const SLOW_CASE: &str = "event-presence";

/// The case in which four jobs have to expire for a minion that is stopped.
const ABSENT_CASE: &str = "orchestrate-absent";

/// The case of a schedule that starts orchestrations. It leaves the schedule behind, so it must be
/// the last one on its cluster.
const SCHEDULE_CASE: &str = "schedule-master";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_and_node_groups_are_as_in_salt() -> anyhow::Result<()> {
    play_all(|name| {
        let has_own_test = |prefix: &&str| name.starts_with(*prefix);
        !["beacon-", "orchestrate-", "reaction-", "returner-", SCHEDULE_CASE, SLOW_CASE]
            .iter()
            .any(has_own_test)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reactions_are_as_in_salt() -> anyhow::Result<()> {
    play_all(|name| name.starts_with("reaction-")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orchestrations_are_as_in_salt() -> anyhow::Result<()> {
    play_all(|name| {
        (name.starts_with("orchestrate-") && name != ABSENT_CASE) || name == SCHEDULE_CASE
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn absent_minions_affect_an_orchestration_as_in_salt() -> anyhow::Result<()> {
    play_all(|name| name == ABSENT_CASE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn beacons_are_as_in_salt() -> anyhow::Result<()> {
    // Each of these cases ends by stopping its minion, so it needs a cluster of its own.
    play_all(|name| name == "beacon-inotify").await?;
    play_all(|name| name == "beacon-levels").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn presence_events_are_as_in_salt() -> anyhow::Result<()> {
    play_all(|name| name == SLOW_CASE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_gets_the_same_rows_as_from_salt() -> anyhow::Result<()> {
    play_all(|name| POSTGRESQL_CASES.contains(&name)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_gets_the_same_rows_as_from_salt() -> anyhow::Result<()> {
    play_all(|name| name == MYSQL_CASE).await
}

#[test]
fn the_comparison_allows_more_fields_but_no_other_difference() {
    let expected = json!({"tag": "salt/job/{jid1}/new", "minions": ["a"], "ts": 1});
    let tag = "salt/job/20261123000630290107/new";

    assert!(fits(&expected, &json!({"tag": tag, "minions": ["a"], "more": 1})));
    assert!(!fits(&json!({"web-1": true}), &json!({"web-1": true, "web-2": true})));
    assert!(!fits(&json!({"changes": {}}), &json!({"changes": {"diff": "a"}})));

    let event = |jid: &str| json!({"tag": tag, "data": {"jid": jid}});
    let recorded = json!({"tag": "salt/job/{jid1}/new", "data": {"jid": "{jid1}"}});
    assert!(event_fits(&recorded, &event("20261123000630290107")));
    assert!(!event_fits(&recorded, &event("20261123000630290108")));

    for different in [
        json!({"tag": tag}),
        json!({"tag": tag, "minions": ["a", "b"]}),
        json!({"tag": tag, "minions": "a"}),
        json!({"tag": "salt/job/req/new", "minions": ["a"]}),
    ] {
        assert!(!fits(&expected, &different), "{different}");
    }
}

/// Plays the cases whose names pass `is_selected` on one cluster, and reports all that differ.
async fn play_all(is_selected: fn(&str) -> bool) -> anyhow::Result<()> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(CASES)? {
        let file = entry?.file_name().to_string_lossy().into_owned();
        names.extend(file.strip_suffix(".case").filter(|name| is_selected(name)).map(String::from));
    }
    names.sort();
    ensure!(!names.is_empty(), "no case is selected");

    let master_extra = if names.iter().any(|name| name == MYSQL_CASE) {
        let python = mariadb::salt_python();
        format!("salt_bridge: true\npillar_host_access: true\nsalt_python: {}\n", python.display())
    } else {
        String::new()
    };
    let mut stage = Stage::start(master_extra).await?;
    let mut differences = Vec::new();
    for name in names {
        let text = std::fs::read_to_string(Path::new(CASES).join(format!("{name}.case")))?;
        let text = stage.provide_database(text).await?;
        let case = Case::parse(&text.replace("{tmp}", &stage.path("tmp")));
        let commands = stage.play(&case).await.with_context(|| format!("in the case {name}"))?;
        if let Err(difference) = case.compare(&commands, &stage.seen) {
            differences.push(format!("{name}: {difference:#}"));
        }
    }

    ensure!(differences.is_empty(), "{}", differences.join("\n\n"));
    Ok(())
}

/// The sections of one case, by heading.
struct Case(BTreeMap<String, String>);

impl Case {
    fn parse(text: &str) -> Self {
        let sections = text.split("\n@@ ").skip(1).filter_map(|section| section.split_once('\n'));
        Self(sections.map(|(heading, body)| (heading.into(), format!("{body}\n"))).collect())
    }

    /// Returns Saltern's version of a section, or else Salt's. A missing section is empty.
    fn section(&self, name: &str) -> &str {
        let own = self.0.get(&format!("saltern {name}"));
        own.or(self.0.get(name)).map_or("", String::as_str)
    }

    /// Returns the words of each line of a section.
    fn lines(&self, name: &str) -> impl Iterator<Item = (&str, Vec<String>)> {
        let lines = self.section(name).lines().filter(|line| !line.is_empty());
        lines.map(|line| (line, shlex::split(line).expect("the quotes are balanced")))
    }

    /// Fails unless the answer describes `commands`, and exactly the watched events of `seen`.
    fn compare(&self, commands: &Value, seen: &[Event]) -> anyhow::Result<()> {
        // The lines are joined, so that an edit can span several of them.
        let lines: Vec<&str> = self.section("answer").lines().map(str::trim).collect();
        let mut answer = lines
            .join(" ")
            .replace(r#""act": "accepted""#, r#""act": "accept""#)
            .replace(r#""master": {"#, &format!(r#""{MASTER_ID}": {{"#));
        for edit in self.section("edits").lines().filter(|line| !line.is_empty()) {
            let (old, new) = edit.split_once(" => ").context("an edit needs an arrow")?;
            ensure!(answer.contains(old), "the answer no longer contains {old}");
            answer = answer.replace(old, new);
        }
        let mut answer: Value = serde_json::from_str(&answer)?;

        // Output that is not JSON is in a numbered section, where every duration is 1 ms.
        let master = Regex::new(r"\bmaster\b")?;
        for command in answer["commands"].as_array_mut().into_iter().flatten() {
            if let Some(number) = command["text"].as_u64() {
                let text = self.section(&format!("text {number}")).trim();
                let text = master.replace_all(text, MASTER_ID);
                command["text"] = text.replace(" 1 ms", " {text}s").into();
            }
        }
        ensure!(
            fits(&answer["commands"], commands),
            "expected {}\ngot {commands}",
            answer["commands"]
        );

        let mut watched = Vec::new();
        for (_, words) in self.lines("watch") {
            let events = select(seen, &words[0], &words[1..]).into_iter();
            watched.extend(events.map(|event| json!({"tag": event.tag, "data": event.data})));
        }

        for mut expected in answer["events"].as_array().context("a list of events")?.clone() {
            let tag = expected["tag"].as_str().context("a tag")?.to_owned();
            if UNSENT_TAGS.iter().any(|unsent| Glob::new(unsent).matches(&tag)) {
                continue;
            }
            if tag.starts_with("salt/run/") || tag.starts_with("salt/wheel/") {
                expected["data"].as_object_mut().context("a map")?.remove("fun_args");
            }

            let found = watched.iter().position(|event| event_fits(&expected, event));
            let found =
                found.with_context(|| format!("no event {expected}\nin {}", json!(watched)))?;
            watched.remove(found);
        }
        ensure!(watched.is_empty(), "unexpected events: {}", json!(watched));
        Ok(())
    }
}

/// The cluster on which cases are played.
struct Stage {
    test_cluster: RealCluster,
    shell: Shell,
    client: Client,
    stream: EventStream<Event>,
    /// The events of the current case.
    seen: Vec<Event>,
    /// The database of the current case, if it has one.
    database: Option<Database>,
}

/// The server to which the returner of a case writes.
enum Database {
    Postgres(Postgres),
    MariaDb(MariaDb),
}

impl Stage {
    async fn start(master_extra: String) -> anyhow::Result<Self> {
        let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
            masters: 1,
            minions: MINIONS.len(),
            master_extra,
            minion_extra: "grains:\n  role: web\n".into(),
            ..RealClusterOptions::default()
        })
        .await?;
        for (minion, id) in test_cluster.cluster.fleet.minions.iter_mut().zip(MINIONS) {
            minion.id = id.into();
        }

        let mut client = test_cluster.cluster.client(0);
        let stream = client.events(StreamEvents, None).await?;
        test_cluster.cluster.add_minions(&mut |_| {}).await?;
        let shell = Shell::of(&test_cluster)?;
        shell.run("mkdir $LAB/tmp $LAB/tree $LAB/pillar")?;

        let mut stage =
            Self { test_cluster, shell, client, stream, seen: Vec::new(), database: None };
        stage.await_events("salt/minion/*/start", MINIONS.len(), &[]).await?;
        Ok(stage)
    }

    fn path(&self, name: &str) -> String {
        self.test_cluster.dir.path().join(name).display().to_string()
    }

    /// Starts a database with the tables of the case `text`, if the case needs one. Returns the
    /// case with the database's port filled in.
    async fn provide_database(&mut self, text: String) -> anyhow::Result<String> {
        let case = Case::parse(&text);
        let (placeholder, port, database) = if text.contains("{PGPORT}") {
            let postgres = Postgres::start(Path::new("/tmp")).await?;
            postgres.sql(case.section("schema"))?;
            ("{PGPORT}", postgres.port, Database::Postgres(postgres))
        } else if text.contains("{MYSQL_TCP_PORT}") {
            let mariadb = MariaDb::start().await?;
            mariadb.sql(case.section("schema"))?;
            ("{MYSQL_TCP_PORT}", mariadb.port, Database::MariaDb(mariadb))
        } else {
            return Ok(text);
        };

        self.database = Some(database);
        Ok(text.replace(placeholder, &port.to_string()))
    }

    /// Returns the rows of `query` in the form of an answer, which marks JSON objects in a text.
    fn query(&self, query: &str) -> anyhow::Result<Value> {
        let found = match self.database.as_ref().context("the case has no database")? {
            Database::Postgres(postgres) => postgres
                .sql(&format!("SELECT coalesce(json_agg(found), '[]') FROM ({query}) AS found"))?,
            Database::MariaDb(mariadb) => mariadb.sql(query)?,
        };
        let mut rows: Vec<Map> = serde_json::from_str(&found)?;
        for value in rows.iter_mut().flat_map(|row| row.values_mut()) {
            let text = value.as_str().unwrap_or_default();
            if let Ok(object) = serde_json::from_str::<Map>(text) {
                *value = json!({ "json text": object });
            }
        }
        Ok(json!({ "rows": rows }))
    }

    /// Plays `case`, and returns the exit code and the output of each command that is not quiet.
    async fn play(&mut self, case: &Case) -> anyhow::Result<Value> {
        self.configure(case)?;
        self.settle().await?;
        self.seen.clear();

        let mut commands = Vec::new();
        for (line, words) in case.lines("do") {
            match words[0].as_str() {
                "await" => self.await_events(&words[1], words[2].parse()?, &words[3..]).await?,
                "sleep" => self.settle().await?,
                "start" | "stop" => {
                    let number =
                        MINIONS.iter().position(|id| *id == words[1]).context("a minion")?;
                    let fleet = &mut self.test_cluster.cluster.fleet;
                    if words[0] == "start" {
                        fleet.start_minion(number)?;
                    } else {
                        fleet.minions[number].process.take().context("it is running")?.kill();
                    }
                }
                "sql" => commands.push(self.query(&words[1])?),
                "quiet" => {
                    let result = self.run(&line["quiet ".len()..])?;
                    ensure!(result["exit"] == 0, "{result}");
                }
                _ => commands.push(self.run(line)?),
            }
        }

        self.settle().await?;
        Ok(commands.into())
    }

    /// Gives the cluster the files, node groups and rules of `case`.
    fn configure(&self, case: &Case) -> anyhow::Result<()> {
        let trees = [("file ", "tree", ""), ("pillar ", "pillar", "--pillar")];
        for (prefix, directory, option) in trees {
            let mut has_files = false;
            for (heading, text) in &case.0 {
                if let Some(file) = heading.strip_prefix(prefix) {
                    std::fs::write(self.path(&format!("{directory}/{file}")), text)?;
                    has_files = true;
                }
            }
            if has_files {
                self.shell.run(&format!("saltern files push $LAB/{directory} {option}"))?;
            }
        }

        let ordered = true;
        let keys = data::load(case.section("master"), ordered);
        let keys = data::to_json(&keys.map_err(|error| anyhow::anyhow!("{error}"))?);
        let mut keys = keys.as_object().cloned().unwrap_or_default();
        if let Some(groups) = keys.remove("nodegroups") {
            self.shell.run(&format!("saltern config set nodegroups '{groups}'"))?;
        }

        // Some cases have broken reaction files on purpose.
        keys.entry("reactor").or_insert(json!([]));
        std::fs::write(self.path("rules.yaml"), Value::from(keys).to_string())?;
        self.shell.run("saltern automation push $LAB/rules.yaml --yes --force").map(drop)
    }

    /// Runs a command, and returns its exit code and its output in the form of an answer.
    fn run(&self, line: &str) -> anyhow::Result<Value> {
        let config = self.test_cluster.cluster.fleet.minions[0].config();
        let output = self.shell.command(line).env("SALTERN_MINION_CONFIG", config).output()?;
        Ok(json!({
            "command": line,
            "exit": output.status.code(),
            "out": serde_json::from_slice::<Value>(&output.stdout).ok(),
            "text": String::from_utf8_lossy(&output.stdout).trim(),
            "printed": describe_output(&output),
        }))
    }

    /// Reads events until `count` of the case's events match `tag` and `fields`.
    async fn await_events(
        &mut self,
        tag: &str,
        count: usize,
        fields: &[String],
    ) -> anyhow::Result<()> {
        while select(&self.seen, tag, fields).len() < count {
            let next = tokio::time::timeout(SETTLE_TIMEOUT * 2, self.stream.next()).await;
            let message =
                next.with_context(|| format!("no {count} events {tag}: {:?}", self.seen))??;
            self.seen.push(serde_json::from_str(&message.data)?);
        }
        Ok(())
    }

    /// Waits until the rules have handled all events and all jobs have ended, and then reads all
    /// events up to that point.
    async fn settle(&mut self) -> anyhow::Result<()> {
        let client = &mut self.client;
        Wait::here()
            .until_ok(async || {
                let rules = client.send(ListAutomations).await?;
                let query = JobListQuery { active: true, ..JobListQuery::default() };
                let jobs = client.send(ListJobs.query(&query)).await?;
                let is_idle =
                    rules.value.automations.iter().all(|view| view.status.lag_events == 0);
                ensure!(is_idle && jobs.value.jobs.is_empty(), "still busy: {rules:?} {jobs:?}");
                ensure!(rules.log_index == jobs.log_index, "the cluster is still changing");
                Ok(())
            })
            .await?;

        let markers = select(&self.seen, "marker", &[]).len();
        self.client
            .send(SendEvent.body(&SendEventRequest { tag: "marker".into(), data: Map::new() }))
            .await?;
        self.await_events("marker", markers + 1, &[]).await
    }
}

/// Returns the events whose tag matches the glob `tag`, and whose data has each of `fields`.
///
/// `FIELD=VALUE` also matches a list that contains the value. `first=N` keeps the first N.
fn select<'a>(events: &'a [Event], tag: &str, fields: &[String]) -> Vec<&'a Event> {
    let mut fields: BTreeMap<&str, &str> =
        fields.iter().filter_map(|field| field.split_once('=')).collect();
    let first = fields.remove("first").map_or(usize::MAX, |first| first.parse().expect("a number"));
    let has_fields = |event: &Event| {
        fields.iter().all(|(name, value)| {
            let field = &event.data[*name];
            field == value || field.as_array().is_some_and(|items| items.contains(&json!(value)))
        })
    };

    let glob = Glob::new(tag);
    events
        .iter()
        .filter(|event| glob.matches(&event.tag) && has_fields(event))
        .take(first)
        .collect()
}

/// Does the same as [`fits`] for an event, whose data must have the same job id as its tag.
fn event_fits(expected: &Value, actual: &Value) -> bool {
    let in_tag = |event: &Value, pattern: &str| {
        let found = Regex::new(pattern).expect("a valid pattern").find(event["tag"].as_str()?)?;
        Some(found.as_str().to_owned())
    };

    let mut text = expected.to_string();
    if let Some((name, jid)) = in_tag(expected, r"\{jid\d\}").zip(in_tag(actual, "[0-9]{20}")) {
        text = text.replace(&name, &jid);
    }
    fits(&serde_json::from_str::<Value>(&text).expect("it is still JSON"), actual)
}

/// Returns whether `actual` is what `expected` describes. A placeholder in a string stands for what
/// varies. A map that is not empty may have more fields, but no more minions.
fn fits(expected: &Value, actual: &Value) -> bool {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => {
            expected.is_empty() == actual.is_empty()
                && MINIONS.iter().all(|id| expected.contains_key(*id) == actual.contains_key(*id))
                && expected.iter().all(|(name, value)| {
                    let is_measured = MEASURED_FIELDS.contains(&name.as_str()) && value.is_f64();
                    FREE_FIELDS.contains(&name.as_str())
                        || (is_measured && actual.get(name).is_some_and(Value::is_f64))
                        || actual.get(name).is_some_and(|actual| fits(value, actual))
                })
        }
        (Value::Array(expected), Value::Array(actual)) => {
            expected.len() == actual.len()
                && expected.iter().zip(actual).all(|(expected, actual)| fits(expected, actual))
        }
        (Value::String(expected), Value::String(actual)) => {
            let jid = Regex::new(r"\\\{jid\d\\\}").expect("a valid pattern");
            let pattern =
                regex::escape(expected).replace(r"\{time\}", ".+").replace(r"\{text\}", ".+");
            let pattern = jid.replace_all(&pattern, "[0-9]{20}");
            Regex::new(&format!("^{pattern}$")).expect("an escaped pattern").is_match(actual)
        }
        _ => expected == actual,
    }
}
