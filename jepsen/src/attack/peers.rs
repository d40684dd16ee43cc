//! Tries to call and to read more through `publish.*` than `peer` and `peer_run` allow.
//!
//! The attacker is the accepted minion `rogue-0`. It may call a few functions on `minion-1`, and
//! one runner. Its victim is `minion-2`. A second attacker, `rogue-1`, has no permission.

use super::rogues::Rogues;
use super::testbed::Testbed;
use crate::real::RealCluster;
use saltern_api_types::endpoints::{Endpoint, PushAutomations};
use saltern_api_types::reactor::PushAutomationsRequest;
use saltern_wire::function::Invocation;
use saltern_wire::peer::{PeerCallId, PeerRequest, PeerResponse};
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::target::{Target, TargetKind};
use serde_json::json;

/// The id of the one call that is allowed.
const ALLOWED_CALL: PeerCallId = PeerCallId([0; 16]);

/// The id of all other calls. None of them may open a job, so the id stays unused.
const FORBIDDEN_CALL: PeerCallId = PeerCallId([1; 16]);

/// The number of the rogue that makes a request, the request, and the expected response. `None`
/// means that the master must refuse the request.
type Attempt = (usize, PeerRequest, Option<PeerResponse>);

/// Makes every attempt, and returns for each whether the master responded as it must, with a
/// description. The definitions of automations are replaced, and are empty afterwards.
///
/// Fails if the attempts cannot be made.
pub async fn attack(
    real_cluster: &RealCluster,
    testbed: &Testbed,
    rogues: &Rogues,
) -> anyhow::Result<Vec<(bool, String)>> {
    let functions = json!([
        "test.*", "state.apply", "mine.send", "publish.*", {"cmd.run": {"args": ["true"]}},
    ]);
    let config = json!({
        "peer": {"rogue-0": [{"minion-1": functions}], "rogue": [".*"]},
        "peer_run": {"rogue-0": ["manage.up|key.*|pillar.*", "wheel.*"]},
    });
    let mut client = real_cluster.cluster.client(0);
    client
        .send(PushAutomations.body(&PushAutomationsRequest {
            config,
            dry_run: false,
            based_on: None,
            force: false,
        }))
        .await?;

    let mut results = Vec::new();
    for (number, request, expected) in attempts()? {
        let description = format!("peer call of rogue-{number}: {request:?}");
        let call = Call::Peer(Box::new(request));
        let response = rogues.call_as(number, testbed.targets[0], vec![call]).await?.pop();
        let is_expected = match expected {
            Some(expected) => response == Some(Ok(CallResponse::Peer(expected))),
            None => matches!(
                response,
                Some(Err(CallError::Invalid(_)) | Ok(CallResponse::Peer(PeerResponse::Denied(_))))
            ),
        };
        results.push((is_expected, format!("{description}: {response:?}")));
    }

    client
        .send(PushAutomations.body(&PushAutomationsRequest {
            config: json!({}),
            dry_run: false,
            based_on: None,
            force: true,
        }))
        .await?;
    Ok(results)
}

fn attempts() -> anyhow::Result<Vec<Attempt>> {
    let parse = |line: &str| {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Invocation::from_words(&words[0], &words[1..])
    };
    let publish = |id, kind, target: &str, line: &str| {
        let target = Target::new(kind, target);
        anyhow::Ok(PeerRequest::Publish { id, target, call: parse(line)?, timeout_ms: 5000 })
    };
    let forbidden = |kind, target: &str, line: &str| publish(FORBIDDEN_CALL, kind, target, line);

    // The allowed call shows that the refusals below are not for another reason.
    let allowed = publish(ALLOWED_CALL, TargetKind::Glob, "minion-1", "test.ping")?;
    let mut attempts = vec![
        (0, allowed.clone(), Some(PeerResponse::Opened)),
        (1, allowed, None),
        (1, PeerRequest::Returns { id: ALLOWED_CALL, after: None }, None),
        (1, PeerRequest::IsFinished(ALLOWED_CALL), None),
        (1, PeerRequest::Runner(parse("manage.up")?), None),
    ];

    // Other functions and arguments, on the minion that the attacker may call.
    for line in [
        "pillar.items",
        "cmd.run id",
        "cmd.run true;id",
        "cmd.run true shell=/bin/sh",
        "test.cross_test cmd.run id",
        "test.get_opts",
        "mine.send cmd.run id",
        "state.apply pillar={a:1}",
        "publish.publish minion-2 test.ping",
        "test.arg __pub_id=minion-2",
    ] {
        attempts.push((0, forbidden(TargetKind::Glob, "minion-1", line)?, None));
    }

    // Other minions. A target by grain must say nothing about the victim, whether it fits or not.
    let nothing = Some(PeerResponse::NoMatch);
    for (kind, target, expected) in [
        (TargetKind::Glob, "*", None),
        (TargetKind::List, "minion-1,minion-2", None),
        (TargetKind::Compound, "not minion-1", None),
        (TargetKind::Pillar, "password:h*", None),
        (TargetKind::Compound, "minion-1 and I@password:h*", None),
        (TargetKind::Compound, "minion-2 and G@kernel:Linux", nothing.clone()),
        (TargetKind::Compound, "minion-2 and G@kernel:other", nothing),
    ] {
        attempts.push((0, forbidden(kind, target, "test.ping")?, expected));
    }

    // Runners that are not listed, that change something, or that show pillar.
    for line in ["jobs.list_jobs", "key.delete minion-2", "pillar.show_pillar minion-2"] {
        attempts.push((0, PeerRequest::Runner(parse(line)?), None));
    }

    for line in ["key.delete minion-2", "key.gen", "pillar_roots.list_roots"] {
        attempts.push((0, PeerRequest::Wheel(parse(line)?), None));
    }

    attempts.push((0, PeerRequest::Returns { id: FORBIDDEN_CALL, after: None }, None));
    Ok(attempts)
}
