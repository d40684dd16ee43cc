//! Maps with the private keys of `serde_json` go through every entrance of a cluster.
//!
//! A stranger is refused. For every other sender, the map must be stored unchanged, and all masters
//! must still return it after a restart. The test is here because a stock minion is one of them.

use crate::fleet::{StockFleet, TIMEOUT, salt};
use crate::shell::check_command_output;
use anyhow::{Context, bail, ensure};
use saltern_api_types::endpoints::{
    Call as ApiCall, Endpoint, ListEvents, ListJobs, ListMine, Method, PushAutomations,
    RunSchedule, SaveJob, ShowAutomation, ShowJob, ShowMinion, ShowPillar, ShowSavedJob,
    StoreSecret,
};
use saltern_api_types::{Answer, JobPage};
use saltern_jepsen::attack::poison;
use saltern_jepsen::real::{RealClusterOptions, SETTLE_TIMEOUT};
use saltern_lab::stock::Release;
use saltern_model::key::KeyState;
use saltern_pubsub::call::{MinionCredentials, Session};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_system::clock::SystemEntropy;
use saltern_wait::Wait;
use saltern_wire::crypto::Identity;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::function::Invocation;
use saltern_wire::handshake::MasterRequirements;
use saltern_wire::io::{Address, Transport};
use saltern_wire::job::{Outcome, OutcomeKind, ReturnPart, ScheduledRun};
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::minion_event::{MinionEvent, NumberedEvent};
use saltern_wire::peer::{PeerCallId, PeerRequest, PeerResponse};
use saltern_wire::run_report::{RunReport, RunVerdict};
use saltern_wire::session::{
    Attach, Call, CallError, CallResponse, KeyStatus, SessionRole, ToMaster, ToMinion,
};
use saltern_wire::target::Target;
use saltern_wire::template_answers::TemplateAnswers;
use saltern_wire::{Decoder, Map, MinionId, Value, decode, encode};
use serde_json::json;
use std::net::TcpListener;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

const STOCK_MINION: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stock/hostile/poison.py");

/// Publishes a pillar that repeats the grain `a`, so that it passes through a render worker in both
/// directions, and a reaction and an orchestration that repeat their input as an event. Creates a
/// webhook, an admin's token, and a token that may only send events.
const SETUP: &str = r#"set -e; cd $LAB; mkdir pillar states
    echo 'base: {"*": [echo]}' > pillar/top.sls
    echo 'echo: {{ grains.get("a") | json | load_json | json }}' > pillar/echo.sls
    saltern files push --pillar pillar
    echo 'a: {runner.event.send: [args: [tag: relayed/{{ tag }}, data: {{ data | json }}]]}' \
        > states/relay.sls
    echo 'a: {salt.runner: [name: event.send, tag: {{ pillar.tag }},
        data: {{ pillar.a | json }}]}' > states/announce.sls
    saltern files push states
    echo the-secret-of-a-webhook | saltern event webhook create ci --kind bearer --secret-stdin
    saltern token create tool --role admin > admin-token
    saltern token create sender --role operator --event 'poison/*' > token"#;

/// The command that posts a body and prints only the status of the response.
const POST: &str = "cd $LAB; curl -qsSk --noproxy '*' -o response -w '%{http_code}'";

/// Signs in to the web UI at `$url`, submits its form for a job with the arguments in `form.json`
/// and the request id `$request`, and prints the address of the job's page.
const SUBMIT_FORM: &str = r#"set -e; cd $LAB
    web() { curl -qsSfk --noproxy '*' -b cookies -c cookies -H "Origin: $url" "$@"; }
    web -d "token=$(cat admin-token)&to=/ui/" $url/ui/login
    key=$(web $url/ui/jobs | sed -n 's/.*name="form_key" value="\([^"]*\)".*/\1/p')
    web -d "form_key=$key&request=$request&target=minion-1&function=test.arg&split=json" \
        --data-urlencode arguments@form.json -w '%{redirect_url}' $url/ui/run"#;

const JSON: &str = "application/json";
const YAML: &str = "application/x-yaml";

/// A path of the API with its parameters, whose response must contain a map that was sent.
type Read = (String, String);

/// This program links the master's crates, so it has the features of their dependencies.
#[test]
fn no_key_has_a_special_meaning_with_the_features_of_the_master() {
    for map in poison::maps() {
        let text = map.to_string();
        assert_eq!(Decoder::MESSAGE.json::<Value>(&text).as_ref(), Ok(&map));
        assert_eq!(Decoder::MESSAGE.yaml(&text).as_ref(), Ok(&map));
        assert_eq!(serde_json::from_value::<Value>(map.clone()).unwrap(), map);

        let call = Call::Facts(named("a", &map));
        let message = ToMaster::Call { sequence: 1, deadline_ms: 1, call };
        assert_eq!(decode(&encode(&message)), Ok(message));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_keys_are_ordinary_at_every_entrance() -> anyhow::Result<()> {
    let salt_api_port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let master_extra = format!("salt_api: {{port: {salt_api_port}}}\n");
    let options = RealClusterOptions { masters: 3, minions: 1, master_extra, ..Default::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    fleet.shell.run(SETUP)?;

    let mut stored = push_automations(&fleet).await?;
    for (number, map) in poison::maps().into_iter().enumerate() {
        std::fs::write(fleet.dir().join("map.json"), map.to_string())?;
        let (native, stock) = (format!("native-{number}"), format!("stock-{number}"));

        send_as_stranger(&fleet, &native, &map).await.context("a pending minion")?;
        let reads = [
            send_as_native_minion(&fleet, &native, &map).await.context("a native minion")?,
            send_as_stock_minion(&fleet, &stock).await.context("a stock minion")?,
            send_as_client(&fleet, number, &map).await.context("a client of the API")?,
            send_to_runners(&fleet, number, &map).await.context("a runner")?,
            send_to_web_ui(&fleet, number, &map).context("the web UI")?,
            send_to_salt_api(&fleet, salt_api_port, number, &map).context("salt-api")?,
        ];
        stored.extend(reads.into_iter().flatten().map(|read| (read, map.clone())));
        check_login(&fleet, salt_api_port, &map.to_string())?;
    }
    check_nested_text(&fleet, salt_api_port)?;
    send_as_stranger(&fleet, "long", &"a".repeat(1_000_000).into()).await?;
    check_masters(&fleet, &stored, "before").await?;

    for master in fleet.masters() {
        fleet.real.kill_master(master)?;
    }
    for master in fleet.masters() {
        fleet.real.start_master(master)?;
    }
    check_masters(&fleet, &stored, "after").await
}

/// Allows peer calls, relays the API's events with a rule, and runs one schedule for each map.
async fn push_automations(fleet: &StockFleet) -> anyhow::Result<Vec<(Read, Value)>> {
    // The run that is requested below may overlap the schedule's own first run.
    let schedule = |map: Value| {
        json!({
            "function": "test.arg", "tgt": "minion-1", "args": [map], "hours": 24, "maxrunning": 2,
        })
    };
    let maps = (0..).zip(poison::maps()).map(|(number, map)| (format!("daily-{number}"), map));
    let schedules: Map = maps.clone().map(|(name, map)| (name, schedule(map))).collect();
    let rule = json!({"name": "relay", "files": ["salt://relay.sls"]});
    let config = json!({
        "peer": {".*": ["test.arg"]},
        "peer_run": {".*": ["test.arg"]},
        "reactor": [{"poison/api/*": rule}],
        "schedule": schedules,
    });
    post_json(fleet, PushAutomations::PATH, json!({"config": config})).await?;

    let mut stored = Vec::new();
    for (name, map) in maps {
        let path = ShowAutomation { id: name.to_string() }.path();
        post_json(fleet, &RunSchedule { id: name.to_string() }.path(), json!({})).await?;
        stored.push(((path, String::new()), map));
    }
    Ok(stored)
}

/// Checks that every master returns the `stored` maps, that a backup with the name `backup` can be
/// saved, and that a job runs.
async fn check_masters(
    fleet: &StockFleet,
    stored: &[(Read, Value)],
    backup: &str,
) -> anyhow::Result<()> {
    for master in fleet.masters() {
        let mut client = fleet.real.cluster.client(master);
        for ((path, parameters), map) in stored {
            Wait::here()
                .within(TIMEOUT)
                .until_ok(async || {
                    let target = if parameters.is_empty() {
                        path.clone()
                    } else {
                        format!("{path}?{parameters}")
                    };
                    let text = client
                        .send(ApiCall::<Answer<Value>>::raw(Method::Get, &target, None))
                        .await?
                        .value
                        .to_string();
                    ensure!(text.contains(map.to_string().trim_matches(['{', '}'])), "{text:.500}");
                    Ok(())
                })
                .await
                .with_context(|| format!("master {master}: {path}?{parameters}"))?;
        }
    }

    fleet.shell.run(&format!("cd $LAB; saltern backup save {backup}"))?;
    fleet.shell.run(&format!("cd $LAB; saltern backup verify {backup}"))?;
    fleet.shell.retry("salt minion-1 test.ping").map(drop)
}

/// Reports `value` as a grain of the minion `id` while its key is pending. The master must end
/// the session without reading the call.
async fn send_as_stranger(fleet: &StockFleet, id: &str, value: &Value) -> anyhow::Result<()> {
    let mut session = attach(fleet, id).await?;
    while session.receiver.recv().await? != ToMinion::KeyStatus(KeyStatus::Pending) {}

    // The master may close the connection before a long message has been sent.
    let call = Call::Facts(named("a", value));
    let _ = session.sender.send(&ToMaster::Call { sequence: 1, deadline_ms: 1000, call }).await;

    while let Ok(message) = session.receiver.recv().await {
        ensure!(!matches!(message, ToMinion::Reply { .. } | ToMinion::Receiving), "{message:?}");
    }
    Ok(())
}

/// Accepts the pending minion `id`, which then sends `map` in every call that can carry it.
async fn send_as_native_minion(
    fleet: &StockFleet,
    id: &str,
    map: &Value,
) -> anyhow::Result<Vec<Read>> {
    fleet.wait_for_key(id, KeyState::Pending).await?;
    fleet.shell.run(&format!("salt-key -y -a {id}"))?;
    let mut session = attach(fleet, id).await?;
    while !matches!(session.receiver.recv().await?, ToMinion::Grant(_)) {}

    call(&mut session, Call::Facts(named("a", map))).await?;
    let stamp = MineStamp { incarnation: 1, counter: 1 };
    let mine = MineReport { function: "a".into(), value: Some(map.clone()), stamp };
    call(&mut session, Call::MineReport(vec![mine])).await?;

    let answers = TemplateAnswers { options: named("a", map), ..TemplateAnswers::default() };
    call(&mut session, Call::TemplateAnswers(Box::new(answers))).await?;

    // The map is the data of one event, and the preload of another.
    let fields = map.as_object().context("a map")?.clone();
    for (number, data, preload) in [(1, map.clone(), Map::new()), (2, json!({}), fields.clone())] {
        let tag = format!("poison/{id}/{number}");
        let event = MinionEvent { tag, data, preload, job: None, is_beacon: false };
        call(&mut session, Call::Events(vec![NumberedEvent { number, age_ms: 0, event }])).await?;
    }

    // The minion opens a job of its own with the map in each field in turn, and returns the map.
    let invocation =
        |arguments| Invocation { function: "test.arg".into(), arguments, keywords: Map::new() };
    let mut reads = reads_of_minion(id);
    for (number, arguments, metadata, value) in [
        (1, vec![map.clone()], Map::new(), json!(true)),
        (2, Vec::new(), fields, json!(true)),
        (3, Vec::new(), Map::new(), map.clone()),
    ] {
        let report = Box::new(RunReport {
            run: format!("9{number:019}").parse()?,
            call: invocation(arguments),
            scheduled: ScheduledRun { name: format!("run-{number}"), due_ms: 0, metadata },
            returners: Vec::new(),
            age_ms: 0,
        });
        let opened = call(&mut session, Call::ScheduledRun { number, report }).await?;
        let CallResponse::Run(RunVerdict::Opened(jid)) = opened else { bail!("{opened:?}") };

        let kind = OutcomeKind::Finished;
        let outcome = Outcome { kind, success: true, retcode: 0, value, duration_ms: 0 };
        call(&mut session, Call::Return(ReturnPart::split(jid, &outcome)?)).await?;
        reads.push(job(jid));
    }

    let publish = PeerRequest::Publish {
        id: PeerCallId([1; 16]),
        target: Target::glob("minion-1"),
        call: invocation(vec![map.clone()]),
        timeout_ms: 60_000,
    };
    let runner = PeerRequest::Runner(invocation(vec![map.clone()]));
    let echo = PeerResponse::Value(json!({"args": [map], "kwargs": {}}));
    for (request, expected) in [(publish, PeerResponse::Opened), (runner, echo)] {
        let response = call(&mut session, Call::Peer(Box::new(request))).await?;
        ensure!(response == CallResponse::Peer(expected), "{:.500}", format!("{response:?}"));
    }

    reads.extend(find_jobs(fleet, &format!("user=minion%20{id}"), 1).await?);
    reads.extend([1, 2].map(|number| events(&format!("poison/{id}/{number}"))));
    Ok(reads)
}

/// Has the new stock minion `id` send the map in `map.json` in every request that can carry it.
async fn send_as_stock_minion(fleet: &StockFleet, id: &str) -> anyhow::Result<Vec<Read>> {
    let output = (fleet.shell.command(r#"exec "$@""#))
        .arg(salt(Release::V3008)?.program("python"))
        .args(["-B", STOCK_MINION, id])
        .env("REQUEST_ADDRESS", fleet.request_address(0).to_string())
        .env("PUBLISH_ADDRESS", fleet.publish_address(0).to_string())
        .output()?;
    let jid = check_command_output(STOCK_MINION, &output, 0, &[])?;

    let mut reads = reads_of_minion(id);
    reads.push(job(jid.trim()));
    reads.extend(find_jobs(fleet, &format!("minion={id}&scheduled=true"), 7).await?);
    reads.extend(find_jobs(fleet, &format!("user=minion%20{id}"), 1).await?);
    reads.extend(["data", "extra", "list"].map(|name| events(&format!("poison/{id}/{name}"))));
    Ok(reads)
}

/// Sends `map` as an event that a rule relays, to a webhook, as a secret, and as the argument of a
/// saved job and of a job that a real minion returns.
async fn send_as_client(
    fleet: &StockFleet,
    number: usize,
    map: &Value,
) -> anyhow::Result<Vec<Read>> {
    let url = api_url(fleet);
    let post = |arguments: String| {
        let line = format!("{POST} -H 'Content-Type: {JSON}' {arguments}");
        fleet.shell.check_output(&line, 0, &["200"])
    };

    let tag = format!("poison/api/{number}");
    std::fs::write(fleet.dir().join("event.json"), json!({"tag": tag, "data": map}).to_string())?;
    post(format!("--oauth2-bearer $(cat token) -d @event.json {url}/v1/events"))?;
    post(format!("--oauth2-bearer the-secret-of-a-webhook -d @map.json {url}/hook/ci/{number}"))?;

    let jid = fleet.submit("minion-1", "test.arg", std::slice::from_ref(map)).await?;
    ensure!(fleet.wait_for_return(jid).await?.value["args"][0] == *map);

    // A secret is a text, and no route returns it.
    let name = format!("poison-{number}");
    post_json(
        fleet,
        StoreSecret::PATH,
        json!({"name": name, "value": format!("{map} as a secret")}),
    )
    .await?;

    let webhook = events(&format!("salt/netapi/hook/ci/{number}"));
    let mut reads = vec![events(&tag), events(&format!("relayed/{tag}")), webhook, job(jid)];

    // The largest map exceeds the size of a saved job.
    let saved = json!({"target": {"expression": "*"}, "function": "test.arg", "arguments": [map]});
    match post_json(fleet, SaveJob::PATH, json!({"name": name, "job": saved})).await {
        Ok(()) => reads.push((ShowSavedJob { name }.path(), String::new())),
        Err(error) if format!("{error:#}").contains("a saved job may have only") => {}
        Err(error) => return Err(error),
    }
    Ok(reads)
}

/// Sends `map` as the argument of runners, as the pillar of an orchestration, and as the response
/// to `http.query`.
async fn send_to_runners(
    fleet: &StockFleet,
    number: usize,
    map: &Value,
) -> anyhow::Result<Vec<Read>> {
    let url = serve_once(map.to_string()).await?;
    let [sent, announced] = ["runner", "pillar"].map(|name| format!("poison/{name}/{number}"));
    let pillar = json!({"tag": announced, "a": map});

    // The last column says where the runner's value repeats the map.
    for (function, arguments, keywords, echo) in [
        ("test.arg", json!([map]), json!({}), Some("/value/args/0")),
        ("test.arg", json!([]), map.clone(), Some("/value/kwargs")),
        ("http.query", json!([url]), json!({"decode": true}), Some("/value/dict")),
        ("event.send", json!([sent, map]), json!({}), None),
        ("state.orchestrate", json!(["announce"]), json!({"pillar": pillar}), None),
    ] {
        let body = json!({"function": function, "arguments": arguments, "keywords": keywords});
        std::fs::write(fleet.dir().join("runner.json"), body.to_string())?;
        let line = format!(
            "{POST} -H 'Content-Type: {JSON}' -H 'saltern-request: {}' -d @runner.json \
             --oauth2-bearer $(cat admin-token) {}/v1/runners > status; cat response",
            request_id(&body.to_string()),
            api_url(fleet)
        );

        // A request with the same id waits for the same call.
        Wait::here()
            .within(TIMEOUT)
            .until_ok(async || {
                let text = fleet.shell.run(&line)?;
                let response = &Decoder::ANSWER.json::<Value>(&text)?["value"];
                ensure!(response.is_object(), "{text:.500}");
                ensure!(echo.is_none_or(|path| response.pointer(path) == Some(map)), "{text:.500}");
                Ok(())
            })
            .await
            .context(function)?;
    }
    Ok(vec![events(&sent), events(&announced)])
}

/// Sends `map` as the argument of a job in the form of the web UI.
fn send_to_web_ui(fleet: &StockFleet, number: usize, map: &Value) -> anyhow::Result<Vec<Read>> {
    std::fs::write(fleet.dir().join("form.json"), json!({"arguments": [map]}).to_string())?;
    let (url, request) = (api_url(fleet), request_id(&format!("form-{number}")));

    let page = fleet.shell.run(&format!("url={url}; request={request}; {SUBMIT_FORM}"))?;

    let (_, jid) = page.split_once("/ui/jobs/").with_context(|| page.clone())?;
    Ok(vec![job(jid.split_once('?').map_or(jid, |(jid, _)| jid))])
}

/// Sends `map` to salt-api as an event, and as the argument of a job in JSON, YAML and a form.
fn send_to_salt_api(
    fleet: &StockFleet,
    port: u16,
    number: usize,
    map: &Value,
) -> anyhow::Result<Vec<Read>> {
    let url = url(fleet, port);
    let post = |media_type: &str, file: &str, path: &str| {
        let response = fleet.shell.run(&format!(
            "cd $LAB; curl -qsSk --noproxy '*' --fail-with-body -H 'Content-Type: {media_type}' \
             -H \"X-Auth-Token: $(cat admin-token)\" -d @{file} {url}{path}"
        ))?;
        anyhow::Ok(Decoder::ANSWER.json::<Value>(&response)?)
    };

    let command = json!({
        "client": "local", "tgt": "minion-1", "fun": "test.arg", "arg": [map], "timeout": 60,
    });
    let escaped: String = map.to_string().bytes().map(|byte| format!("%{byte:02x}")).collect();
    let form = format!("client=local&tgt=minion-1&fun=test.arg&timeout=60&arg={escaped}");
    for (media_type, body) in [
        (JSON, command.to_string()),
        (YAML, command.to_string()),
        ("application/x-www-form-urlencoded", form),
    ] {
        std::fs::write(fleet.dir().join("job"), body)?;
        let response = post(media_type, "job", "/")?;
        ensure!(response["return"][0]["minion-1"]["args"][0] == *map, "{media_type}");
    }

    post(JSON, "map.json", &format!("/hook/poison/{number}"))?;
    Ok(vec![events(&format!("salt/netapi/hook/poison/{number}"))])
}

/// Checks that salt-api answers a sign-in with `body`, and refuses it.
fn check_login(fleet: &StockFleet, port: u16, body: &str) -> anyhow::Result<()> {
    std::fs::write(fleet.dir().join("login.json"), body)?;
    let url = url(fleet, port);

    let status =
        fleet.shell.run(&format!("{POST} -H 'Content-Type: {JSON}' -d @login.json {url}/login"))?;

    ensure!(matches!(status.as_str(), "400" | "401"), "salt-api has answered {status}");
    Ok(())
}

/// Checks that a body of 121 levels is refused, although it has a token where one is needed.
fn check_nested_text(fleet: &StockFleet, salt_api_port: u16) -> anyhow::Result<()> {
    std::fs::write(fleet.dir().join("nested"), poison::nested_text())?;
    let (api, salt_api) = (api_url(fleet), url(fleet, salt_api_port));

    // A webhook does not parse YAML.
    for (request, media_types) in [
        (format!("{api}/v1/login"), vec![JSON]),
        (format!("{api}/v1/events --oauth2-bearer $(cat token)"), vec![JSON]),
        (format!("{api}/hook/ci --oauth2-bearer the-secret-of-a-webhook"), vec![JSON]),
        (format!("{salt_api}/login"), vec![JSON, YAML]),
        (format!("{salt_api}/run"), vec![JSON, YAML]),
        (format!("{salt_api}/hook/a -H \"X-Auth-Token: $(cat admin-token)\""), vec![JSON]),
    ] {
        for media_type in media_types {
            let line = format!("{POST} -H 'Content-Type: {media_type}' -d @nested {request}");
            let status = fleet.shell.run(&line)?;
            ensure!(matches!(status.as_str(), "400" | "413"), "{line}: {status}");
        }
    }
    Ok(())
}

/// Starts a server that answers one request with the JSON in `body`, and returns its URL.
async fn serve_once(body: String) -> anyhow::Result<String> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", listener.local_addr()?);

    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await?;
        let mut lines = BufReader::new(&mut stream).lines();
        while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}

        let head = format!("Content-Type: {JSON}\r\nContent-Length: {}", body.len());
        stream.write_all(format!("HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}").as_bytes()).await
    });
    Ok(url)
}

async fn post_json(fleet: &StockFleet, path: &str, body: Value) -> anyhow::Result<()> {
    let call = ApiCall::<Answer<Value>>::raw(Method::Post, path, Some(&body));
    let answer = fleet.real.cluster.client(0).send(call).await;
    answer.map(drop).with_context(|| path.to_owned())
}

/// Waits until `count` jobs match the `filter`, and returns their reads.
async fn find_jobs(fleet: &StockFleet, filter: &str, count: usize) -> anyhow::Result<Vec<Read>> {
    Wait::here()
        .within(TIMEOUT)
        .until_ok(async || {
            let call = ApiCall::<Answer<JobPage>>::raw(
                Method::Get,
                &format!("{}?{filter}", ListJobs::PATH),
                None,
            );
            let page = fleet.real.cluster.client(0).send(call).await?.value;
            ensure!(page.jobs.len() == count, "{} jobs match {filter}", page.jobs.len());
            Ok(page.jobs.iter().map(|summary| job(summary.jid)).collect())
        })
        .await
}

fn request_id(seed: &str) -> String {
    blake3::hash(seed.as_bytes()).to_hex().chars().take(32).collect()
}

fn url(fleet: &StockFleet, port: u16) -> String {
    format!("https://{}:{port}", fleet.real.cluster.fleet.masters[0].address)
}

fn api_url(fleet: &StockFleet) -> String {
    url(fleet, fleet.real.cluster.fleet.ports().api)
}

/// Returns the reads of the grains, the pillar and the mine of the minion `id`.
fn reads_of_minion(id: &str) -> Vec<Read> {
    vec![
        (ShowMinion::PATH.replace("{id}", id), String::new()),
        (ShowPillar::PATH.replace("{id}", id), String::new()),
        (ListMine::PATH.into(), format!("target={id}&function=a")),
    ]
}

fn job(jid: impl std::fmt::Display) -> Read {
    (ShowJob::PATH.replace("{jid}", &jid.to_string()), String::new())
}

fn events(tag: &str) -> Read {
    (ListEvents::PATH.into(), format!("tag={tag}"))
}

fn named(name: &str, value: &Value) -> Map {
    Map::from_iter([(name.to_owned(), value.clone())])
}

/// Opens a session with the first master as the minion `id`, whose key is derived from `id`.
async fn attach(fleet: &StockFleet, id: &str) -> anyhow::Result<Session> {
    let cluster = &fleet.real.cluster;
    let ca = cluster.ca_fingerprint.parse()?;
    let credentials = MinionCredentials {
        identity: Identity::from_seed(*blake3::hash(id.as_bytes()).as_bytes()),
        minion: MinionId::new(id)?,
        expectation: MasterRequirements { ca, cluster: None, generation_min: 0 },
    };

    let transport = ZmqTransport::new(ConnectionLimits::default())?;
    let host = cluster.fleet.masters[0].address.to_string();
    let link = transport.dial(&Address::new(host, cluster.fleet.ports().session)).await?;
    let mut session = Session::open(link, &credentials, &SystemEntropy, SETTLE_TIMEOUT).await?;

    let attach = Attach {
        version: "0".into(),
        incarnation: 1,
        master_list: None,
        facts_digest: [0; 32],
        credit: false,
        role: SessionRole::default(),
        level: LEVEL,
        agent: Default::default(),
        ping_interval_ms: None,
        token_proof: None,
    };
    session.sender.send(&ToMaster::Attach(attach)).await?;
    Ok(session)
}

/// Makes `call`, and repeats it for as long as the cluster cannot serve it.
async fn call(session: &mut Session, call: Call) -> anyhow::Result<CallResponse> {
    let message = ToMaster::Call { sequence: 1, deadline_ms: 10_000, call };
    let reply = Wait::here().within(TIMEOUT).until_ok(async || {
        session.sender.send(&message).await?;
        loop {
            if let ToMinion::Reply { result, .. } = session.receiver.recv().await? {
                return match result {
                    Ok(_) | Err(CallError::Invalid(_)) => Ok(result),
                    Err(error) => Err(error.into()),
                };
            }
        }
    });
    Ok(reply.await??)
}
