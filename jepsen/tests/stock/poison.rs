//! Maps with the private keys of `serde_json` go through every entrance of a cluster.
//!
//! A stranger is refused. For every other sender, the map must be stored unchanged, and all masters
//! must still return it after a restart. The test is here because a stock minion is one of them.

use crate::fleet::{StockFleet, patiently, salt};
use crate::shell::check_command_output;
use anyhow::{Context, bail, ensure};
use saltern_jepsen::attack::poison;
use saltern_jepsen::real::{RealClusterOptions, SETTLE_TIMEOUT};
use saltern_lab::stock::Release;
use saltern_pubsub::call::{MinionCredentials, Session};
use saltern_pubsub::clock::SystemEntropy;
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_wire::crypto::Identity;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::function::Invocation;
use saltern_wire::handshake::MasterRequirements;
use saltern_wire::io::{Address, Transport};
use saltern_wire::job::{Outcome, OutcomeKind, ReturnPart, ScheduledRun};
use saltern_wire::key::KeyState;
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::minion_event::{MinionEvent, NumberedEvent};
use saltern_wire::run_report::{RunReport, RunVerdict};
use saltern_wire::session::{
    Attach, Call, CallError, CallResponse, KeyStatus, SessionRole, ToMaster, ToMinion,
};
use saltern_wire::template_answers::TemplateAnswers;
use saltern_wire::{Decoder, Map, MinionId, Value, decode, encode};
use serde_json::json;
use std::net::TcpListener;

const STOCK_MINION: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stock/hostile/poison.py");

/// Publishes a pillar that repeats the grain `a`, so that it passes through a render worker in both
/// directions. Creates a webhook, an admin's token, and a token that may only send events.
const SETUP: &str = r#"set -e; cd $LAB; mkdir pillar
    echo 'base: {"*": [echo]}' > pillar/top.sls
    echo 'echo: {{ grains.get("a") | json | load_json | json }}' > pillar/echo.sls
    saltern files push --pillar pillar
    echo the-secret-of-a-webhook | saltern webhook create ci --kind bearer --secret-stdin
    saltern token create tool --role admin > admin-token
    saltern token create sender --role operator --event 'poison/*' > token"#;

/// The command that posts JSON and prints only the status of the response.
const POST: &str = "cd $LAB; curl -qsSk --noproxy '*' -o response -w '%{http_code}' \
                    -H 'Content-Type: application/json'";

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

    let mut stored = Vec::new();
    for (number, map) in poison::maps().into_iter().enumerate() {
        std::fs::write(fleet.dir().join("map.json"), map.to_string())?;
        let native = format!("native-{number}");

        send_as_stranger(&fleet, &native, &map).await.context("a pending minion")?;
        let reads = [
            send_as_native_minion(&fleet, &native, &map).await.context("a native minion")?,
            send_as_stock_minion(&fleet, &format!("stock-{number}")).context("a stock minion")?,
            send_as_client(&fleet, number, &map).await.context("a client of the API")?,
            send_to_salt_api(&fleet, salt_api_port, number, &map).context("salt-api")?,
        ];
        stored.extend(reads.into_iter().flatten().map(|read| (read, map.clone())));
        check_login(&fleet, salt_api_port, &map.to_string())?;
    }
    check_login(&fleet, salt_api_port, &poison::nested_text())?;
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
            patiently(async || {
                let text = client.get::<Value>(path, parameters).await?.value.to_string();
                ensure!(text.contains(map.to_string().trim_matches(['{', '}'])), "{text:.500}");
                Ok(())
            })
            .await
            .with_context(|| format!("master {master}: {path}?{parameters}"))?;
        }
    }

    fleet.shell.run(&format!("cd $LAB; saltern snapshot save {backup}"))?;
    fleet.shell.run(&format!("cd $LAB; saltern snapshot verify {backup}"))?;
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
    for (number, data, preload) in [(1, map.clone(), Map::new()), (2, json!({}), fields)] {
        let tag = format!("poison/{id}/{number}");
        let event = MinionEvent { tag, data, preload, job: None, is_beacon: false };
        call(&mut session, Call::Events(vec![NumberedEvent { number, age_ms: 0, event }])).await?;
    }

    // The minion opens a job of its own, and returns the map.
    let report = Box::new(RunReport {
        run: "90000000000000000001".parse()?,
        call: Invocation { function: "test.ping".into(), arguments: vec![], keywords: Map::new() },
        scheduled: ScheduledRun { name: "a".into(), due_ms: 0, metadata: Map::new() },
        returners: Vec::new(),
    });
    let opened = call(&mut session, Call::ScheduledRun { number: 1, report }).await?;
    let CallResponse::Run(RunVerdict::Opened(jid)) = opened else { bail!("{opened:?}") };
    let kind = OutcomeKind::Finished;
    let outcome = Outcome { kind, success: true, retcode: 0, value: map.clone(), duration_ms: 0 };
    call(&mut session, Call::Return(ReturnPart::split(jid, &outcome)?)).await?;

    let mut reads = reads_of_minion(id, &jid.to_string());
    reads.extend([1, 2].map(|number| events(&format!("poison/{id}/{number}"))));
    Ok(reads)
}

/// Has the new stock minion `id` send the map in `map.json` in every request that can carry it.
fn send_as_stock_minion(fleet: &StockFleet, id: &str) -> anyhow::Result<Vec<Read>> {
    let output = (fleet.shell.command(r#"exec "$@""#))
        .arg(salt(Release::V3008)?.program("python"))
        .args(["-B", STOCK_MINION, id])
        .env("REQUEST_ADDRESS", fleet.request_address(0).to_string())
        .env("PUBLISH_ADDRESS", fleet.publish_address(0).to_string())
        .output()?;
    let jid = check_command_output(STOCK_MINION, &output, 0, &[])?;

    let mut reads = reads_of_minion(id, jid.trim());
    reads.push(events(&format!("poison/{id}")));
    Ok(reads)
}

/// Sends `map` as an event, to a webhook, and as the argument of a job that a real minion returns.
async fn send_as_client(
    fleet: &StockFleet,
    number: usize,
    map: &Value,
) -> anyhow::Result<Vec<Read>> {
    let lab = &fleet.real.cluster.fleet;
    let url = format!("https://{}:{}", lab.masters[0].address, lab.ports().api);
    let post =
        |arguments: String| fleet.shell.check_output(&format!("{POST} {arguments}"), 0, &["200"]);

    let tag = format!("poison/api/{number}");
    std::fs::write(fleet.dir().join("event.json"), json!({"tag": tag, "data": map}).to_string())?;
    post(format!("--oauth2-bearer $(cat token) -d @event.json {url}/v1/events"))?;
    post(format!("--oauth2-bearer the-secret-of-a-webhook -d @map.json {url}/hook/ci/{number}"))?;

    let jid = fleet.submit("minion-1", "test.arg", std::slice::from_ref(map)).await?;
    ensure!(fleet.wait_for_return(jid).await?.value["args"][0] == *map);

    let webhook = events(&format!("salt/netapi/hook/ci/{number}"));
    Ok(vec![events(&tag), webhook, (format!("/v1/jobs/{jid}"), String::new())])
}

/// Sends `map` to salt-api as an event, and as the argument of a job in JSON and in YAML.
fn send_to_salt_api(
    fleet: &StockFleet,
    port: u16,
    number: usize,
    map: &Value,
) -> anyhow::Result<Vec<Read>> {
    let url = format!("https://{}:{port}", fleet.real.cluster.fleet.masters[0].address);
    let post = |media_type: &str, file: &str, path: &str| {
        let response = fleet.shell.run(&format!(
            "cd $LAB; curl -qsSk --noproxy '*' --fail-with-body -H 'Content-Type: {media_type}' \
             -H \"X-Auth-Token: $(cat admin-token)\" -d @{file} {url}{path}"
        ))?;
        anyhow::Ok(Decoder::ANSWER.json::<Value>(&response)?)
    };

    let job = json!({
        "client": "local", "tgt": "minion-1", "fun": "test.arg", "arg": [map], "timeout": 60,
    });
    std::fs::write(fleet.dir().join("job.json"), job.to_string())?;
    for media_type in ["application/json", "application/x-yaml"] {
        let response = post(media_type, "job.json", "/")?;
        ensure!(response["return"][0]["minion-1"]["args"][0] == *map, "{media_type}");
    }

    post("application/json", "map.json", &format!("/hook/poison/{number}"))?;
    Ok(vec![events(&format!("salt/netapi/hook/poison/{number}"))])
}

/// Checks that salt-api answers a sign-in with `body`, and refuses it.
fn check_login(fleet: &StockFleet, port: u16, body: &str) -> anyhow::Result<()> {
    std::fs::write(fleet.dir().join("login.json"), body)?;
    let address = fleet.real.cluster.fleet.masters[0].address;

    let status =
        fleet.shell.run(&format!("{POST} -d @login.json https://{address}:{port}/login"))?;

    ensure!(matches!(status.as_str(), "400" | "401"), "salt-api has answered {status}");
    Ok(())
}

/// Returns the reads of the grains, the pillar and the mine of the minion `id`, and of its job.
fn reads_of_minion(id: &str, jid: &str) -> Vec<Read> {
    vec![
        (format!("/v1/minions/{id}"), String::new()),
        (format!("/v1/minions/{id}/pillar"), String::new()),
        ("/v1/mine".into(), format!("target={id}&function=a")),
        (format!("/v1/jobs/{jid}"), String::new()),
    ]
}

fn events(tag: &str) -> Read {
    ("/v1/event-history".into(), format!("tag={tag}"))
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
    };
    session.sender.send(&ToMaster::Attach(attach)).await?;
    Ok(session)
}

/// Makes `call`, and repeats it for as long as the cluster cannot serve it.
async fn call(session: &mut Session, call: Call) -> anyhow::Result<CallResponse> {
    let message = ToMaster::Call { sequence: 1, deadline_ms: 10_000, call };
    let reply = patiently(async || {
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
