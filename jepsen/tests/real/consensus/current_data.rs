//! Tests that every write is decided on current data, at whichever master it arrives.

use crate::support::http::{HttpResponse, request};
use crate::support::shell::{Shell, check_command_output};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{AcceptKeys, Endpoint, SendEvent};
use saltern_api_types::event::SendEventRequest;
use saltern_api_types::{KeyDecision, KeySelection};
use saltern_jepsen::real::faults::{FAULTS, FaultControl};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SLOW_ELECTIONS};
use saltern_wait::Wait;
use saltern_wire::enrolment::{EnrolmentSecret, secret_id_of};
use saltern_wire::target::Target;
use saltern_wire::{Map, Value};
use serde_json::json;

/// The routes that work without a quorum, although their method may write.
const LOCAL_ROUTES: [&str; 10] = [
    "POST /v1/master/stop",
    "POST /v1/moves",
    "POST /v1/drill",
    "POST /v1/drills/{name}",
    "POST /v1/automation-trials",
    "POST /v1/login/device",
    "POST /v1/runners",
    "POST /git/update",
    "POST /ui/login",
    "POST /ui/logout",
];

/// Routes that write and are not in the OpenAPI document: one of each kind.
const OTHER_ROUTES: [&str; 6] = [
    "POST /hook/{name}",
    "POST /git/files/git-receive-pack",
    "POST /ui/keys/decide",
    "POST /ui/tokens/{id}/revoke",
    "POST /ui/login/password",
    "GET /ui/login/oidc/callback",
];

/// Sends a write to `master` with the request id that consists of the hexadecimal `digit`.
fn write(
    test_cluster: &RealCluster,
    master: usize,
    digit: &str,
    route: &str,
    body: &Value,
) -> anyhow::Result<HttpResponse> {
    let header = format!("saltern-request: {}", digit.repeat(32));
    request(test_cluster, master, route, &[&header], &body.to_string())
}

/// Returns the ids of the minions in a list of keys that are accepted, or were until their
/// deletion.
fn accepted(keys: &Value) -> Vec<&str> {
    let keys = keys.as_array().into_iter().flatten();
    let accepted = keys.filter(|key| key["state"] == "accepted");
    accepted.filter_map(|key| key["minion"].as_str()).collect()
}

/// Starts the minion with index `number`, and accepts its key through `master`.
async fn enrol(test_cluster: &mut RealCluster, master: usize, number: usize) -> anyhow::Result<()> {
    let cluster = &mut test_cluster.cluster;
    cluster.fleet.write_minion_config(number, &cluster.ca_fingerprint)?;
    cluster.fleet.start_minion(number)?;

    let select = KeySelection::Glob(cluster.fleet.minions[number].id.to_string());
    let decision = KeyDecision { select, include_decided: false };
    let mut client = cluster.client(master);
    Wait::here().until_ok(async || Ok(client.send(AcceptKeys.body(&decision)).await?)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_master_deletes_the_keys_that_it_has_not_heard_of() -> anyhow::Result<()> {
    let master_extra = format!("{SLOW_ELECTIONS}snapshot_entries: 200\nlog_keep_entries: 20\n");
    let options = RealClusterOptions { masters: 3, minions: 5, master_extra, ..Default::default() };
    let mut test_cluster = RealCluster::start_masters_only(options).await?;
    let shell = Shell::of(&test_cluster)?;
    let leader = test_cluster.leader(0).await?;
    let follower = (leader + 1) % 3;
    enrol(&mut test_cluster, follower, 0).await?;

    // The follower misses four keys, and so many entries that it needs a snapshot.
    test_cluster.kill_master(follower)?;
    for number in 1..5 {
        enrol(&mut test_cluster, leader, number).await?;
    }
    let mut client = test_cluster.cluster.client(leader);
    for _ in 0..500 {
        client
            .send(SendEvent.body(&SendEventRequest { tag: "filler".into(), data: Map::new() }))
            .await?;
    }

    // Its disk is slow, so it responds before it has the snapshot.
    let environment = &mut test_cluster.cluster.fleet.masters[follower].environment;
    environment.insert(FAULTS.into(), "snapshot.rename.before=sleep:3000".into());
    test_cluster.start_master(follower)?;
    let keys_at = |master| request(&test_cluster, master, "GET /v1/keys", &[], "");
    let known = Wait::here().until_ok(async || keys_at(follower)).await?.json();
    ensure!(
        !accepted(&known["value"]).contains(&"minion-2"),
        "the follower has caught up: {known}"
    );

    // Delete by glob, with salt-key, with a wheel function and by exact id, all at the follower.
    let socket = test_cluster.cluster.fleet.masters[follower].socket();
    let commands = [
        "saltern key delete 'minion-[12]' --yes",
        "salt-key -y -d 'minion-[3]'",
        "salt-run key.delete match=minion-4",
    ];
    let exact = json!({"select": {"glob": "minion-5"}});
    let delete_exact = |master| write(&test_cluster, master, "a", "POST /v1/keys/delete", &exact);
    let first = std::thread::scope(|scope| {
        let running = commands.map(|line| {
            let mut command = shell.command(line);
            command.env("SALTERN_SERVER", format!("unix://{}", socket.display()));
            (line, scope.spawn(move || command.output()))
        });
        let first = delete_exact(follower)?;

        for (line, thread) in running {
            let output = thread.join().ok().context("the thread has panicked")??;
            if output.status.code() == Some(75) {
                // The follower has given up waiting, which is also correct.
                shell.run(line)?;
            } else {
                check_command_output(line, &output, 0, &[])?;
            }
        }
        anyhow::Ok(first)
    })?;

    let retried = delete_exact(leader)?.json();
    assert_eq!(accepted(&retried["value"]["changed"]), ["minion-5"], "{retried}");
    assert!(first.status == 503 || first.json()["value"] == retried["value"], "{first:?}");
    let remaining = keys_at(leader)?.json();
    assert_eq!(accepted(&remaining["value"]), [""; 0], "{remaining}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_deletion_gets_its_first_answer_at_any_master() -> anyhow::Result<()> {
    let options = RealClusterOptions {
        masters: 3,
        minions: 1,
        master_extra: SLOW_ELECTIONS.into(),
        ..Default::default()
    };
    let mut test_cluster = RealCluster::start_masters_only(options).await?;
    let shell = Shell::of(&test_cluster)?;
    let delete = "POST /v1/keys/delete";

    // Deletions that found nothing do not take effect when they are retried later.
    let by_id = json!({"select": {"glob": "minion-1"}});
    let all = json!({"select": "all"});
    assert_eq!(write(&test_cluster, 0, "a", delete, &by_id)?.status, 404);
    assert_eq!(write(&test_cluster, 0, "b", delete, &all)?.status, 200);
    enrol(&mut test_cluster, 0, 0).await?;
    for master in 0..3 {
        assert_eq!(write(&test_cluster, master, "a", delete, &by_id)?.status, 404);
        let retried = write(&test_cluster, master, "b", delete, &all)?.json();
        assert_eq!(retried["value"]["changed"], json!([]), "{retried}");
    }

    // A retried freeze or lift gets its first answer, whatever has happened to the freeze since.
    let answer = |master, id: &str, route: &str, body: &Value| {
        let response = write(&test_cluster, master, id, route, body)?;
        ensure!(response.status == 200, "{route}: {response:?}");
        anyhow::Ok(response.json()["value"].take())
    };
    let target = Target::glob("minion-1");
    let (freeze, lift) = (json!({"target": target, "reason": "repair"}), json!({"target": target}));
    let frozen = answer(0, "e", "POST /v1/freezes", &freeze)?;
    let lifted = answer(0, "1", "POST /v1/freezes/lift", &lift)?;
    assert_eq!(frozen[0]["minions"], json!(["minion-1"]), "{frozen}");
    assert_eq!(lifted["unfrozen"], json!(["minion-1"]), "{lifted}");

    assert_eq!(answer(1, "e", "POST /v1/freezes", &freeze)?, frozen);
    shell.run("saltern freeze minion-1 --reason again")?;
    assert_eq!(answer(2, "1", "POST /v1/freezes/lift", &lift)?, lifted);
    shell.run("saltern status --consistent | grep again")?;

    // A freeze is not reported as refused because its minion has been deleted since.
    shell.run("saltern key delete minion-1 --yes")?;
    assert_eq!(answer(1, "e", "POST /v1/freezes", &freeze)?[0]["id"], frozen[0]["id"]);

    // Deletions that found nothing spare what is created later. A new request still finds it.
    let key = EnrolmentSecret::from_random([7; 32]).public_key();
    let of_enrolment = format!("DELETE /v1/enrolments/{}", secret_id_of(&key));
    let early = [
        ("2", "DELETE /v1/webhooks/ci"),
        ("3", "DELETE /v1/saved-jobs/ping"),
        ("4", &*of_enrolment),
    ];
    let delete_early = |master| {
        for (id, route) in early {
            let response = write(&test_cluster, master, id, route, &json!(null))?;
            ensure!(response.status == 404, "{route}: {response:?}");
        }
        anyhow::Ok(())
    };
    delete_early(0)?;
    shell.run(
        "echo the-secret-of-a-webhook \
         | saltern event webhook create ci --kind bearer --secret-stdin \
         && saltern job saved create ping '*' test.ping",
    )?;
    answer(0, "5", "POST /v1/enrolments", &json!({"keys": [key], "minions": "web-*"}))?;
    (0..3).try_for_each(delete_early)?;
    for (id, (_, route)) in ["6", "7", "8"].into_iter().zip(early) {
        answer(1, id, route, &json!(null))?;
    }

    // Deletions that succeeded spare the successor of what they deleted.
    let create = "mkdir -p $LAB/tree && touch $LAB/tree/motd && saltern files push $LAB/tree \
                  && saltern token create ci --role viewer";
    let deletions = [
        ("c", "DELETE /v1/tokens/ci", json!(null)),
        ("d", "POST /v1/files/remove", json!({"tree": "files", "environment": "base"})),
    ];
    let revoke_early = || write(&test_cluster, 0, "f", "DELETE /v1/tokens/ci", &json!(null));
    assert_eq!(revoke_early()?.status, 404);
    shell.run(create)?;
    assert_eq!(revoke_early()?.status, 404);

    let mut answers = Vec::new();
    for (id, route, body) in &deletions {
        let first = write(&test_cluster, 1, id, route, body)?;
        assert_eq!(first.status, 200, "{first:?}");
        answers.push(first.json()["value"].take());
    }

    shell.run(create)?;
    for ((id, route, body), first) in deletions.iter().zip(answers) {
        assert_eq!(write(&test_cluster, 2, id, route, body)?.json()["value"], first, "{route}");
    }
    shell.run(
        "saltern token list --consistent | grep -w ci \
         && saltern files environments --consistent | grep -w base",
    )?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_reports_the_changes_of_its_first_attempt() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 0).await?;
    let shell = Shell::of(&test_cluster)?;
    let private_key = shell.run("openssl genrsa 2048 2>/dev/null | tee $LAB/key.pem")?;
    let public_key = shell.run("openssl rsa -in $LAB/key.pem -pubout 2>/dev/null")?;
    let answer = |id: &str, route: &str, body: &Value| {
        let response = write(&test_cluster, 0, id, route, body)?;
        ensure!(response.status == 200, "{route}: {response:?}");
        anyhow::Ok(response.json()["value"].take())
    };

    let config = json!({"reactor": [{"deploy": ["salt://absent.sls"]}]});
    let keys = json!({"keys": [{"minion": "web", "state": "accepted", "public_key": public_key}]});
    let writes = [
        ("1", "POST /v1/automations", json!({"config": config, "force": true})),
        ("2", "POST /v1/gateway/init", json!({"replace": false})),
        ("3", "POST /v1/gateway/init", json!({"replace": false})),
        ("4", "POST /v1/gateway/key", json!({"private_key": private_key, "replace": true})),
        ("5", "POST /v1/gateway/minion-keys", keys.clone()),
        ("6", "POST /v1/gateway/minion-keys", keys),
    ];
    let answer_all = || -> anyhow::Result<Vec<Value>> {
        writes.iter().map(|(id, route, body)| answer(id, route, body)).collect()
    };

    let first = answer_all()?;
    assert_eq!(first[0]["changes"][0]["id"], "deploy", "{first:?}");
    assert_eq!([1, 2, 3].map(|index| first[index]["changed"] == true), [true, false, true]);
    assert_eq!(first[4..], [json!(["imported"]), json!(["unchanged"])]);
    assert_eq!(answer_all()?, first);

    // The answers also survive later changes, and the retries undo none of them.
    shell.run("saltern key delete web --yes && saltern cluster gateway init --replace --yes")?;
    assert_eq!(answer_all()?, first);
    assert_eq!(request(&test_cluster, 0, "GET /v1/keys", &[], "")?.json()["value"], json!([]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_acceptance_names_the_contested_minions() -> anyhow::Result<()> {
    let options = RealClusterOptions { masters: 1, minions: 2, ..Default::default() };
    let mut test_cluster = RealCluster::start_masters_only(options).await?;
    let shell = Shell::of(&test_cluster)?;

    // A stock key takes the id of the first minion, whose own key is then denied.
    let public_key = shell.run("(openssl genrsa 2048 | openssl rsa -pubout) 2>/dev/null")?;
    let key = json!({"minion": "minion-1", "state": "pending", "public_key": public_key});
    write(&test_cluster, 0, "1", "POST /v1/gateway/minion-keys", &json!({"keys": [key]}))?;
    for number in 0..2 {
        let cluster = &mut test_cluster.cluster;
        cluster.fleet.write_minion_config(number, &cluster.ca_fingerprint)?;
        cluster.fleet.start_minion(number)?;
    }
    Wait::here()
        .until_ok(async || {
            let keys = request(&test_cluster, 0, "GET /v1/keys", &[], "")?.json();
            ensure!(keys["value"].as_array().map(Vec::len) == Some(3), "{keys}");
            Ok(())
        })
        .await?;

    let accept = || write(&test_cluster, 0, "2", "POST /v1/keys/accept", &json!({"select": "all"}));
    let first = accept()?.json();

    assert_eq!(first["value"]["contested"], json!(["minion-1"]), "{first}");
    assert_eq!(accept()?.json()["value"], first["value"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ended_login_cannot_call_a_wheel_function_at_a_lagging_master() -> anyhow::Result<()> {
    let master_extra = SLOW_ELECTIONS.into();
    let options = RealClusterOptions { masters: 3, minions: 0, master_extra, ..Default::default() };
    let test_cluster = RealCluster::start_masters_only(options).await?;
    let leader = test_cluster.leader(0).await?;
    let follower = (leader + 1) % 3;

    let token = Shell::of(&test_cluster)?.run("saltern token create ann --role admin")?;
    let credentials = json!({"provider": "token", "user": "ann", "password": token});
    let login = write(&test_cluster, follower, "a", "POST /v1/login", &credentials)?.json();
    let secret = login["value"]["token"].as_str().with_context(|| format!("{login}"))?;
    let header = format!("authorization: Bearer {secret}");
    let send = |master, route, body| request(&test_cluster, master, route, &[&header], body);
    let call = json!({"function": "key.delete", "keywords": {"match": "web-1"}}).to_string();
    assert_eq!(send(follower, "POST /v1/runners", &call)?.status, 200);

    // The follower applies the sign-out late.
    let faults = FaultControl::of(&test_cluster.cluster.fleet.masters[follower].dir);
    faults.arm("apply.before=sleep:1000")?;
    assert_eq!(send(leader, "POST /v1/logout", "{}")?.status, 200);
    let response = send(follower, "POST /v1/runners", &call)?;

    // The follower may also give up waiting.
    assert!([401, 503].contains(&response.status), "{response:?}");
    Ok(())
}

/// A paused leader cannot tell that its lease is over. A leader that trusts its lease would check
/// the invalid token against its own tables, and respond with 401.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_does_not_trust_its_lease_to_authenticate_a_write() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(3, 0).await?;
    let leader = test_cluster.leader(0).await?;
    test_cluster.kill_master((leader + 1) % 3)?;
    test_cluster.kill_master((leader + 2) % 3)?;

    // The short deadline makes both requests arrive within the lease.
    let headers = ["authorization: Bearer wrong", "saltern-deadline-ms: 200"];
    for route in ["POST /v1/events", "PUT /v1/config/job_ttl_ms"] {
        let response = request(&test_cluster, leader, route, &headers, "")?;
        assert_eq!(response.status, 503, "{route}: {response:?}");
    }
    Ok(())
}

/// Every request has an invalid token and no body. So only a catch-up that comes before everything
/// else can answer it with `no_quorum`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_that_writes_catches_up_first() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 0).await?;
    let document = request(&test_cluster, 0, "GET /v1/openapi.json", &[], "")?.json();
    let mut routes: Vec<String> = OTHER_ROUTES.map(String::from).into();
    for (path, operations) in document["paths"].as_object().context("no paths")? {
        let methods = operations.as_object().context("no operations")?.keys();
        let writing = methods.filter(|method| *method != "get");
        routes.extend(writing.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    routes.retain(|route| !LOCAL_ROUTES.contains(&route.as_str()));
    assert!(routes.len() > 60, "{routes:?}");

    test_cluster.kill_master(1)?;
    test_cluster.kill_master(2)?;
    let send = |route: &str| {
        let route = route.replace(['{', '}'], "");
        request(&test_cluster, 0, &route, &["authorization: Bearer wrong"], "")
    };
    Wait::here()
        .until_ok(async || {
            ensure!(send("POST /v1/events")?.status == 503, "the master still has a quorum");
            Ok(())
        })
        .await?;

    for route in &routes {
        let response = send(route)?;
        assert!(response.status == 503 && response.body.contains("no quorum"), "{route}");

        let is_page = response.head.contains("content-security-policy");
        assert_eq!(is_page, route.contains(" /ui/"), "{route}: {response:?}");
    }
    for route in LOCAL_ROUTES {
        let response = send(route)?;
        assert!(!response.body.contains("no quorum"), "{route}: {response:?}");
    }

    // A runner needs a quorum only if it writes.
    let call = |function: &str| {
        let call = json!({"function": function, "keywords": {"match": "all"}});
        write(&test_cluster, 0, "a", "POST /v1/runners", &call)
    };
    assert_eq!(call("key.list")?.status, 200);
    assert_eq!(call("key.delete")?.status, 503);
    Ok(())
}
