//! Tests of the calls that minions make to other minions and to runners.

use super::jobs::send_return;
use super::*;
use crate::sessions::peers::AUDITED_BURST;
use futures::future::BoxFuture;
use saltern_api_types::ApiError;
use saltern_consensus::admission::rejections::Reason;
use saltern_model::access::Grant;
use saltern_model::automation::{AutomationId, parse};
use saltern_store::command::{AutomationCommand, Command, JobCommand};
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use saltern_wire::job::{Outcome, OutcomeKind, ReturnPart};
use saltern_wire::peer::{OPEN_JOBS_MAX, PeerCallId, PeerRequest, PeerResponse};
use saltern_wire::runner::RunnerCall;
use serde_json::json;

/// Runners that return the name of the function.
struct EchoRunners;

impl saltern_render::ReadingRunners for EchoRunners {
    fn read_for_pillar(&self, call: RunnerCall) -> BoxFuture<'static, Result<Value, ApiError>> {
        self.read(call, Grant::viewer())
    }

    fn read(&self, call: RunnerCall, _: Grant) -> BoxFuture<'static, Result<Value, ApiError>> {
        Box::pin(std::future::ready(Ok(call.function.into())))
    }
}

/// Starts `masters` masters at which the minions `web-*` may ping the minions `db-*`.
async fn start(masters: u64, settings: Settings) -> SessionTestCluster {
    let cluster = SessionTestCluster::with_settings(masters, settings).await;
    for (number, master) in (1..).zip(&cluster.masters) {
        let key = Arc::new(master_key(number));
        let jobs = Jobs::signing_with(master.consensus.replica(), CLUSTER, key);
        master.sessions.enable_peer_calls(Arc::new(jobs), Arc::new(EchoRunners));
    }

    let config =
        json!({"peer": {"web-.*": [{"db-*": "test.ping"}]}, "peer_run": {"web-1": [".*"]}});
    push(&cluster, &config);
    cluster
}

fn push(cluster: &SessionTestCluster, config: &Value) {
    let definitions = parse(config).expect("valid");
    let push = AutomationCommand::Push { definitions, based_on: None };
    cluster.masters[0].consensus.apply(Command::Automation(push), None).applied.expect("pushed");
}

fn call_of(function: &str) -> Invocation {
    Invocation { function: function.into(), ..Invocation::default() }
}

fn ping(number: u8, target: &str) -> PeerRequest {
    let id = PeerCallId([number; 16]);
    let target = Target::glob(target);
    PeerRequest::Publish { id, target, call: call_of("test.ping"), timeout_ms: 60_000 }
}

fn read(number: u8, after: Option<Ordinal>) -> PeerRequest {
    PeerRequest::Returns { id: PeerCallId([number; 16]), after }
}

/// Sends `request`, and returns the response. A refusal, also a temporary one, is its message.
async fn ask(minion: &mut Minion, request: PeerRequest) -> Result<PeerResponse, String> {
    let response = minion.call(Call::Peer(Box::new(request))).await.1;
    let CallResponse::Peer(response) = response.map_err(|error| error.to_string())? else {
        panic!("the response does not fit the request")
    };
    if let PeerResponse::Busy(reason) | PeerResponse::Denied(reason) = response {
        return Err(reason);
    }
    Ok(response)
}

async fn assert_refused(minion: &mut Minion, request: PeerRequest, expected: &str) {
    let message = ask(minion, request).await.expect_err(expected);
    assert!(message.contains(expected), "{message}");
}

#[tokio::test(start_paused = true)]
async fn a_call_opens_one_job_at_any_master_and_only_its_caller_reads_the_returns() {
    let cluster = start(2, Settings::default()).await;
    let (mut callee, _) = cluster.join(0, "db-1").await;
    let (mut other, _) = cluster.join(0, "web-2").await;
    let (mut caller, _) = cluster.join(0, "web-1").await;
    let (mut after_failover, _) = cluster.join(1, "web-1").await;
    cluster.masters[1].consensus.start_lagging();

    // The second master has not applied the job when the request is repeated there.
    assert_eq!(ask(&mut caller, ping(1, "db-*")).await, Ok(PeerResponse::Opened));
    assert_eq!(ask(&mut after_failover, ping(1, "db-*")).await, Ok(PeerResponse::Opened));
    let replica = cluster.masters[0].consensus.replica();
    assert_eq!(replica.tables().open_jobs().len(), 1);

    let job = callee.wait_for_offer().await.job.decode_unverified().expect("a job");
    assert_eq!((job.peer, job.user.as_str()), (Some(id("web-1")), "minion web-1"));
    let audit = replica.tables().audit(None, None, 1, &|entry| entry.action == "job.start");
    assert_eq!(audit.expect("readable").entries[0].actor, "minion web-1");

    let is_finished = PeerRequest::IsFinished(PeerCallId([1; 16]));
    assert_eq!(ask(&mut caller, is_finished.clone()).await, Ok(PeerResponse::Finished(false)));
    send_return(&mut callee, job.jid).await;
    assert_eq!(ask(&mut caller, is_finished).await, Ok(PeerResponse::Finished(true)));

    let Ok(PeerResponse::Returns { returns, next: None }) = ask(&mut caller, read(1, None)).await
    else {
        panic!("the returns are not on one page")
    };
    assert_eq!(
        (returns.len(), &returns[0].minion, &returns[0].value),
        (1, &id("db-1"), &json!(true))
    );
    assert_refused(&mut other, read(1, None), "the masters have no job for this peer call").await;
}

#[tokio::test(start_paused = true)]
async fn the_user_of_a_call_contains_the_whole_id_of_its_caller() {
    let cluster = start(1, Settings::default()).await;
    let longest = format!("web-{}", "1".repeat(saltern_wire::limits::MINION_ID_BYTES_MAX - 4));
    let (mut callee, _) = cluster.join(0, "db-1").await;
    let (mut caller, _) = cluster.join(0, &longest).await;

    assert_eq!(ask(&mut caller, ping(1, "db-*")).await, Ok(PeerResponse::Opened));

    let job = callee.wait_for_offer().await.job.decode_unverified().expect("a job");
    assert_eq!(job.user, format!("minion {longest}"));
}

#[tokio::test(start_paused = true)]
async fn a_forbidden_call_is_refused_with_its_reason_and_opens_no_job() {
    let cluster = start(1, Settings::default()).await;
    let master = &cluster.masters[0];
    let (mut callee, _) = cluster.join(0, "db-1").await;
    let (mut caller, _) = cluster.join(0, "web-1").await;
    let runner = |function: &str| PeerRequest::Runner(call_of(function));

    assert_refused(&mut callee, ping(1, "db-1"), "minion db-1 is not allowed to call").await;
    assert_refused(&mut caller, ping(2, "*"), "the target includes minions on which").await;
    assert_refused(&mut callee, runner("manage.up"), "reads, allow it under `peer_run`").await;
    assert_refused(&mut caller, runner("key.accept"), "a minion cannot call the runner").await;
    assert_eq!(ask(&mut caller, ping(3, "db-9")).await, Ok(PeerResponse::NoMatch));
    let up = ask(&mut caller, runner("manage.up")).await;
    assert_eq!(up, Ok(PeerResponse::Value("manage.up".into())));

    let pause = AutomationCommand::SetPaused { id: AutomationId("peers".into()), paused: true };
    master.consensus.apply(Command::Automation(pause), None).applied.expect("paused");
    assert_refused(&mut caller, ping(4, "db-1"), "peer calls are paused; resume them").await;
    assert_refused(&mut caller, runner("manage.up"), "peer calls are paused").await;

    let proposed = master.consensus.proposed_commands();
    assert!(!proposed.iter().any(|command| matches!(command, Command::Job(_))));
    assert_eq!(master.rejections.refused(Reason::PeerCall), 6);
}

#[tokio::test(start_paused = true)]
async fn only_a_call_that_salt_refuses_too_is_denied_without_an_error() {
    let cluster = start(1, Settings::default()).await;
    let _callee = cluster.join(0, "db-1").await;
    let (mut caller, _) = cluster.join(0, "web-1").await;
    let publish = |function: &str| PeerRequest::Publish {
        id: PeerCallId([1; 16]),
        target: Target::glob("db-1"),
        call: call_of(function),
        timeout_ms: 0,
    };
    let removing = Invocation { arguments: vec![true.into()], ..call_of("manage.down") };

    for (request, is_denied) in [
        (publish("test.version"), true),
        (ping(1, "*"), true),
        (publish("saltutil.revoke_auth"), false),
        (PeerRequest::Runner(call_of("key.gen")), false),
        (PeerRequest::Runner(removing), false),
    ] {
        let response = caller.call(Call::Peer(Box::new(request))).await.1;
        if is_denied {
            assert!(matches!(response, Ok(CallResponse::Peer(PeerResponse::Denied(_)))));
        } else {
            assert!(matches!(response, Err(CallError::Invalid(_))), "{response:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_wheel_function_needs_a_pattern_that_begins_with_wheel() {
    let cluster = start(1, Settings::default()).await;
    let (mut caller, _) = cluster.join(0, "web-1").await;
    let wheel = |function: &str| PeerRequest::Wheel(call_of(function));

    assert_refused(&mut caller, wheel("key.list_all"), "to call wheel.key.list_all").await;

    push(&cluster, &json!({"peer_run": {"web-1": ["wheel.*"]}}));
    let listed = ask(&mut caller, wheel("key.list_all")).await;
    assert_eq!(listed, Ok(PeerResponse::Value("key.list_all".into())));
    for function in ["key.accept", "key.gen", "pillar_roots.read"] {
        assert_refused(&mut caller, wheel(function), "a minion cannot call the runner").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_minion_deletes_its_own_key_once_and_under_its_own_name() {
    let cluster = start(1, Settings::default()).await;
    let replica = cluster.masters[0].consensus.replica();
    let is_accepted = |name: &str| replica.tables().ordinal_of(&id(name)).is_some();
    let revoke = |is_check| Call::RevokeKey { id: PeerCallId([1; 16]), is_check };
    let _other = cluster.join(0, "db-1").await;
    let (mut minion, _) = cluster.join(0, "web-1").await;

    assert_eq!(minion.call(revoke(true)).await.1, Ok(CallResponse::Done));
    assert!(is_accepted("web-1"));

    // The session may end before the response.
    minion.send(ToMaster::Call { sequence: 99, deadline_ms: 10_000, call: revoke(false) }).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!is_accepted("web-1") && is_accepted("db-1"));
    let audit = replica.tables().audit(None, None, 1, &|entry| entry.action == "key.delete");
    assert_eq!(audit.expect("readable").entries[0].actor, "minion web-1");

    let (mut again, _) = cluster.join(0, "web-1").await;
    assert_eq!(again.call(revoke(false)).await.1, Ok(CallResponse::Done));
    assert!(is_accepted("web-1"));
}

#[tokio::test(start_paused = true)]
async fn a_setting_forbids_minions_to_delete_their_keys() {
    let settings = Settings { allow_minion_key_revoke: false, ..Settings::default() };
    let cluster = start(1, settings).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;

    let revoke = Call::RevokeKey { id: PeerCallId([1; 16]), is_check: false };
    let refusal = minion.call(revoke).await.1.expect_err("forbidden").to_string();

    assert!(refusal.contains("allow_minion_key_revoke"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn refused_calls_are_audited_up_to_a_limit_for_each_minion() {
    let cluster = start(1, Settings::default()).await;
    let (mut hostile, _) = cluster.join(0, "db-1").await;
    let (mut other, _) = cluster.join(0, "db-2").await;

    for _ in 0..AUDITED_BURST + 5 {
        assert_refused(&mut hostile, ping(1, "db-2"), "is not allowed to call").await;
    }
    assert_refused(&mut other, ping(1, "db-1"), "is not allowed to call").await;

    let replica = cluster.masters[0].consensus.replica();
    let audit = replica.tables().audit(None, None, 100, &|entry| entry.action == "peer.call");
    let entries = audit.expect("readable").entries;
    let of = |actor: &str| entries.iter().filter(|entry| entry.actor == actor).collect::<Vec<_>>();
    assert_eq!(of("minion db-1").len(), AUDITED_BURST as usize);
    assert_eq!(of("minion db-2")[0].target, "test.ping on db-1");
    assert!(of("minion db-2")[0].outcome.contains("is not allowed to call"), "{entries:?}");
}

#[tokio::test(start_paused = true)]
async fn the_state_machine_refuses_a_job_whose_permission_has_changed_on_the_way() {
    let cluster = start(1, Settings::default()).await;
    let consensus = &cluster.masters[0].consensus;
    let _callee = cluster.join(0, "db-1").await;
    let (mut caller, _) = cluster.join(0, "web-1").await;

    // The master signs the job, but its proposal is delayed.
    consensus.fail(Some(saltern_consensus::handle::ProposeError::Unknown));
    ask(&mut caller, ping(1, "db-1")).await.expect_err("the outcome is unknown");
    consensus.fail(None);
    let mut proposed = consensus.proposed_commands().into_iter();
    let open = proposed.find(|command| matches!(command, Command::Job(JobCommand::Open { .. })));
    let open = open.expect("the job was proposed");

    for (config, expected) in [
        (json!({}), "minion web-1 is not allowed to call test.ping"),
        (json!({"peer": {".*": [{"G@labels:a:b": ".*"}]}}), "the target includes minions"),
    ] {
        push(&cluster, &config);
        let refusal = consensus.apply(open.clone(), None).applied.expect_err(expected).to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_minion_is_limited_in_its_open_jobs_and_in_its_rate() {
    let cluster = start(1, Settings::default()).await;
    let _callee = cluster.join(0, "db-1").await;
    let (mut caller, _) = cluster.join(0, "web-1").await;
    let (mut other, _) = cluster.join(0, "web-2").await;

    for number in (0..).take(OPEN_JOBS_MAX as usize) {
        assert_eq!(ask(&mut caller, ping(number, "db-1")).await, Ok(PeerResponse::Opened));
    }
    assert_refused(&mut caller, ping(99, "db-1"), "open jobs on its peers; wait for them").await;

    for _ in 0..40 {
        let _ = ask(&mut caller, ping(99, "db-9")).await;
    }
    assert_refused(&mut caller, ping(99, "db-9"), "peer call a second; call several minions").await;
    assert_eq!(ask(&mut caller, ping(0, "db-1")).await, Ok(PeerResponse::Opened));
    assert_eq!(ask(&mut other, ping(0, "db-1")).await, Ok(PeerResponse::Opened));
}

#[tokio::test(start_paused = true)]
async fn peer_calls_leave_most_open_jobs_to_others() {
    let cluster = start(1, Settings { open_jobs_max: 8, ..Settings::default() }).await;
    let _callee = cluster.join(0, "db-1").await;
    let (mut caller, _) = cluster.join(0, "web-1").await;

    assert_eq!(ask(&mut caller, ping(1, "db-1")).await, Ok(PeerResponse::Opened));

    let expected = "peer calls have used up their share of open jobs";
    assert_refused(&mut caller, ping(2, "db-1"), expected).await;
}

#[tokio::test(start_paused = true)]
async fn large_returns_come_in_pages_and_an_oversized_one_is_named() {
    let cluster = start(1, Settings::default()).await;
    let mut callees = Vec::new();
    for (name, kib) in [("db-1", 200), ("db-2", 200), ("db-3", 1), ("db-4", 200), ("db-5", 300)] {
        callees.push((cluster.join(0, name).await.0, kib));
    }
    let (mut caller, _) = cluster.join(0, "web-1").await;
    assert_eq!(ask(&mut caller, ping(1, "db-*")).await, Ok(PeerResponse::Opened));
    for (callee, kib) in &mut callees {
        let jid = callee.wait_for_offer().await.job.decode_unverified().expect("a job").jid;
        let value = "x".repeat(*kib * 1024).into();
        let kind = OutcomeKind::Finished;
        let outcome = Outcome { kind, success: true, retcode: 0, value, duration_ms: 0 };
        for part in ReturnPart::split(jid, &outcome).expect("within the limit") {
            callee.call(Call::Return(vec![part])).await.1.expect("recorded");
        }
    }

    let mut after = None;
    for expected in [1, 2] {
        let Ok(PeerResponse::Returns { returns, next }) = ask(&mut caller, read(1, after)).await
        else {
            panic!("there is no page")
        };
        assert_eq!(returns.len(), expected);
        after = next;
    }
    let expected = "the return of db-5 is too large or too deeply nested for a peer call";
    assert_refused(&mut caller, read(1, after), expected).await;
}
