//! Sends the most expensive targets, globs and token patterns through every route and call that
//! takes one.
//!
//! The largest acceptable inputs are found by searching with the master's own cost budget, so they
//! follow any change of the limits.

use super::Verdict::{self, Accepted, Refused};
use super::entrances::ExpensiveInput;
use super::{Attempt, CostAttack};
use anyhow::{Context, ensure};
use futures::future::join_all;
use saltern_api_types::endpoints::{
    AcceptKeys, AddEnrolments, CallRunner, CreateToken, DeleteKeys, DownloadInventoryCsv,
    DownloadInventoryJson, Endpoint, FreezeMinions, ListAudit, ListEvents, ListJobs, ListMine,
    ListMinionRevisions, ListMinions, ListObstacles, ListPatchStatus, PreviewBranch,
    PushAutomations, RankHosts, RejectKeys, ReplaceAccess, SearchPackages, ShowGroupStatistics,
    StoreSecret, SubmitJob, TryRule, UnfreezeMinions,
};
use saltern_fleet::jobs;
use saltern_model::access::{CallPattern, Grant, PATTERNS_MAX, Role};
use saltern_wire::crypto::Identity;
use saltern_wire::function::Invocation;
use saltern_wire::limits::{TARGET_BYTES_MAX, TARGET_GLOB_BYTES_MAX, TARGET_STEPS_MAX};
use saltern_wire::mine::{MineReport, MineStamp, restrict};
use saltern_wire::peer::{PeerCallId, PeerRequest};
use saltern_wire::session::Call;
use saltern_wire::target::{Budget, Target, TargetKind};
use saltern_wire::{Map, RequestId, Value};
use serde_json::json;
use std::sync::atomic::Ordering;

/// A term of a compound target whose regular expression uses a lot of memory when compiled.
const LARGE_TERM: &str = r"E@(?u)\w{19}";

/// The number of wildcards in the glob that is slow to match against the grain `x`. Matching takes
/// one step for each pair of a wildcard and a byte of the grain.
const WILDCARDS: usize = 1000;

/// The number of requests that are sent at the same time. They would exhaust a master's memory if
/// it did not limit its work in progress.
const FLOOD_REQUESTS: usize = 40;

/// The length in bytes of the longest target that still fits into a request's head after
/// percent-encoding.
const QUERY_BYTES_MAX: usize = 10_000;

/// Sends all expensive targets, globs and token patterns, and records the verdicts.
pub(super) async fn send(attack: &CostAttack<'_>) -> anyhow::Result<()> {
    // Store a grain so long that the slow glob spends 96 % of a request's budget on it.
    let grain_bytes = usize::try_from(TARGET_STEPS_MAX)? / WILDCARDS * 96 / 100;
    let grains = Map::from_iter([("x".to_owned(), Value::from("a".repeat(grain_bytes)))]);
    let answer = attack.call_as(0, Call::Facts(grains)).await?;
    ensure!(answer.is_ok(), "the long grain was not stored: {answer:?}");

    // Send single targets just within and beyond the limits on time and memory. The slow term is a
    // grain glob (`G@`) that tries all its `?` at every position of the long grain, and never
    // matches. `E@` and `J@` are regular expressions on the minion id and the pillar.
    // `repeated_target` joins copies of a term into one compound target.
    let slow_term = format!("G@x:*{}b*", "?".repeat(WILDCARDS));
    let largest = largest_target(LARGE_TERM, |target| {
        target.matcher(&Default::default(), &mut Budget::full()).is_ok()
    });
    for (description, target, expected) in [
        ("the slowest target", repeated_target(&slow_term, 1), Accepted),
        ("twice the slowest target", repeated_target(&slow_term, 2), Refused),
        ("the largest target", largest.clone(), Accepted),
        ("the longest target", repeated_target("E@a?", TARGET_BYTES_MAX / 8 - 2), Accepted),
        ("600 large regular expressions", repeated_target(LARGE_TERM, 600), Refused),
        (
            "100 regular expressions with many colons",
            repeated_target(r"J@a:::::::::::::::\w{19}", 100),
            Refused,
        ),
    ] {
        send_target(attack, description, &target, expected).await?;
    }

    // Send the largest acceptable target many times at once.
    let query = format!("kind=compound&function=f&target={}", escaped(&largest.expression));
    let flood = (0..FLOOD_REQUESTS)
        .map(|_| get(attack, ListMine::ROUTE, "a flood of the largest target", Accepted, &query));

    // A master may drop some connections of a flood. If a master exits, the report shows that.
    let answered = join_all(flood).await.iter().filter(|sent| sent.is_ok()).count();
    ensure!(
        answered > FLOOD_REQUESTS / 2,
        "only {answered} of {FLOOD_REQUESTS} requests of the flood were answered"
    );

    send_allow_tgt(attack, &slow_term).await?;
    send_globs(attack).await?;
    send_grants(attack).await
}

/// Sends `target` through every route and call that takes a target of any kind, and records whether
/// each gave the `expected` verdict.
async fn send_target(
    attack: &CostAttack<'_>,
    description: &str,
    target: &Target,
    expected: Verdict,
) -> anyhow::Result<()> {
    // Send it in a minion's session call, and then as the target of a job.
    call(
        attack,
        description,
        expected,
        Call::MineGet { target: target.clone(), function: "f".into() },
    )
    .await?;

    // The target of a peer call is compiled only for a minion that may make the call.
    let permit = json!({"config": {"peer": {".*": ["test.ping"]}}}).to_string();
    post(attack, PushAutomations::ROUTE, "a permission for peer calls", Accepted, &permit).await?;
    let publish = PeerRequest::Publish {
        id: PeerCallId(u128::from(attack.requests.load(Ordering::Relaxed)).to_be_bytes()),
        target: target.clone(),
        call: Invocation { function: "test.ping".into(), ..Invocation::default() },
        timeout_ms: 0,
    };
    call(attack, description, expected, Call::Peer(Box::new(publish))).await?;

    let job = jobs::job(target.kind, &target.expression, "test.ping", &[]);
    post(attack, SubmitJob::ROUTE, description, expected, &serde_json::to_string(&job)?).await?;

    let runner = json!({
        "function": "cache.mine",
        "arguments": [target.expression, target.kind.as_str()],
    });
    post(attack, CallRunner::ROUTE, description, expected, &runner.to_string()).await?;

    // A preview resolves its target before it looks for the branch.
    let preview = json!({"target": target, "states": {"content": {"environment": "absent"}}});
    post(attack, PreviewBranch::ROUTE, description, expected, &preview.to_string()).await?;

    let freeze = json!({"target": target, "reason": "an expensive target"});
    post(attack, FreezeMinions::ROUTE, description, expected, &freeze.to_string()).await?;
    let unfreeze = json!({"target": target}).to_string();
    post(attack, UnfreezeMinions::ROUTE, description, expected, &unfreeze).await?;

    // Send it through the web UI's form, which needs the anti-CSRF form key and a unique request
    // id.
    let selection = format!("kind=compound&target={}", escaped(&target.expression));
    let query = format!("{selection}&function=test.ping");
    post(attack, "POST /ui/run", description, expected, &ui_form(attack, &query)).await?;
    post(attack, "POST /ui/plan", description, expected, &ui_form(attack, &query)).await?;

    // GET requests carry the target in the URL, where long ones do not fit.
    if target.expression.len() <= QUERY_BYTES_MAX {
        get(attack, ListMine::ROUTE, description, expected, &query).await?;
        get(attack, ShowGroupStatistics::ROUTE, description, expected, &selection).await?;
        get(attack, ListMinionRevisions::ROUTE, description, expected, &selection).await?;
        get(attack, ListObstacles::ROUTE, description, expected, &selection).await?;
        get(attack, RankHosts::ROUTE, description, expected, &selection).await?;
        for entrance in
            [ListMinions::ROUTE, DownloadInventoryCsv::ROUTE, DownloadInventoryJson::ROUTE]
        {
            get(attack, entrance, description, expected, &selection).await?;
        }
        for entrance in [ListPatchStatus::ROUTE, "GET /ui/packages", "GET /ui/packages/export"] {
            get(attack, entrance, description, expected, &selection).await?;
        }
        let search = format!("name=*&{selection}");
        get(attack, SearchPackages::ROUTE, description, expected, &search).await?;
        get(attack, "GET /ui/run", description, expected, &query).await?;
        for entrance in ["GET /ui/minions", "GET /ui/inventory", "GET /ui/statistics"] {
            get(attack, entrance, description, expected, &query).await?;
        }
    }

    Ok(())
}

/// Stores expensive targets as the `allow_tgt` of mine values. Then reads the mine, which makes the
/// master compile and match the stored targets.
async fn send_allow_tgt(attack: &CostAttack<'_>, slow_term: &str) -> anyhow::Result<()> {
    let largest = largest_target(LARGE_TERM, |target| {
        target.stored_matcher(&Default::default(), &mut Budget::full()).is_ok()
    });

    // Each case has a description, the target, and the verdicts for storing and for reading.
    let cases = [
        ("the largest allow_tgt", largest, Accepted, Accepted),
        (
            "an allow_tgt that is slow for its reader",
            repeated_target(slow_term, 2),
            Accepted,
            Refused,
        ),
        (
            "an allow_tgt of 400 large regular expressions",
            repeated_target(LARGE_TERM, 400),
            Refused,
            Accepted,
        ),
    ];

    for (counter, (description, readers, when_stored, when_read)) in (1..).zip(cases) {
        let function = format!("stored-{counter}");
        let value = Some(restrict(Value::Null, &readers));
        let report = MineReport {
            function: function.clone(),
            value,
            stamp: MineStamp { incarnation: 1, counter },
        };
        call(attack, description, when_stored, Call::MineReport(vec![report])).await?;
        call(attack, description, when_read, Call::MineGet { target: Target::glob("*"), function })
            .await?;
    }

    Ok(())
}

/// Sends two globs through every route that takes a single glob: a slow one that matches nothing,
/// and one that is too long.
async fn send_globs(attack: &CostAttack<'_>) -> anyhow::Result<()> {
    // The slow glob backtracks over its wildcards, and fails because no name contains `#`.
    let too_long = "?".repeat(TARGET_GLOB_BYTES_MAX + 1);
    for (description, glob, expected) in
        [("a slow glob", "*?????????#*", Accepted), ("a long glob", too_long.as_str(), Refused)]
    {
        for (entrance, parameter) in [
            (ListJobs::ROUTE, "minion"),
            ("GET /ui/jobs", "minion"),
            (ListJobs::ROUTE, "function"),
            (ListAudit::ROUTE, "action"),
            (ListEvents::ROUTE, "tag"),
            (SearchPackages::ROUTE, "name"),
            ("GET /ui/packages", "name"),
            ("GET /ui/audit", "action"),
            ("GET /ui/events", "tags"),
            ("GET /ui/keys", "id"),
            ("GET /ui/freezes", "target"),
            ("GET /ui/mine", "function=f&target"),
        ] {
            get(attack, entrance, description, expected, &format!("{parameter}={}", escaped(glob)))
                .await?;
        }

        for entrance in [AcceptKeys::ROUTE, RejectKeys::ROUTE, DeleteKeys::ROUTE] {
            post(
                attack,
                entrance,
                description,
                expected,
                &json!({"select": {"glob": glob}}).to_string(),
            )
            .await?;
        }

        let number = attack.requests.load(Ordering::Relaxed);
        let request = RequestId::from_bytes(u128::from(number).to_be_bytes());
        let form = format!(
            "form_key={}&request={request}&operation=unfreeze&target={}",
            attack.login.form_key,
            escaped(glob)
        );
        post(attack, "POST /ui/freezes/change", description, expected, &form).await?;

        // A rule's `from` is matched against the sender of each event. Neither request stores it.
        let config = json!({"reactor": [{"attack": {"files": ["salt://a.sls"], "from": glob}}]});
        let push = json!({"config": config, "dry_run": true, "force": true}).to_string();
        post(attack, PushAutomations::ROUTE, description, expected, &push).await?;
        let trial = json!({"config": config}).to_string();
        post(attack, TryRule::ROUTE, description, expected, &trial).await?;

        // An enrolment restricts its keys to the minion ids that match a glob. Any public key will
        // do.
        let enrolment =
            json!({"keys": [Identity::from_seed([7; 32]).public_key()], "minions": glob});
        post(attack, AddEnrolments::ROUTE, description, expected, &enrolment.to_string()).await?;
    }

    // This glob is short enough, but too expensive to match against the audit log.
    let query = format!("action=*{}b*", escaped(&"?".repeat(200)));
    get(attack, ListAudit::ROUTE, "a slower glob", Refused, &query).await
}

/// Creates tokens and secrets whose permission patterns are as expensive as allowed, and some that
/// exceed the limit. Records the verdicts.
async fn send_grants(attack: &CostAttack<'_>) -> anyhow::Result<()> {
    // Find the largest acceptable number of slow globs, then send that many and one more.
    let globs = |count: usize| vec!["*?????????#*".to_owned(); count];
    let is_accepted =
        |count: &usize| Grant { targets: globs(*count), ..Grant::viewer() }.check().is_ok();
    let max_accepted = (1..=PATTERNS_MAX).take_while(is_accepted).count();
    for (description, count, expected) in [
        ("the slowest globs", max_accepted, Accepted),
        ("one glob more", max_accepted + 1, Refused),
    ] {
        let token = json!({
            "name": format!("globs-{count}"),
            "role": "viewer",
            "targets": globs(count),
            "ttl_ms": 60_000,
        });
        post(attack, CreateToken::ROUTE, description, expected, &token.to_string()).await?;

        let targets = globs(count);
        let rule = json!({"provider": "pam", "users": ["a"], "role": "viewer", "targets": targets});
        let rules = json!({"token_expire_ms": 60_000, "rules": [rule]});
        post(attack, ReplaceAccess::ROUTE, description, expected, &rules.to_string()).await?;

        let targets = escaped(&globs(count).join("\n"));
        let fields = format!("name=form-{count}&role=viewer&ttl=1m&targets={targets}");
        post(attack, "POST /ui/tokens", description, expected, &ui_form(attack, &fields)).await?;

        let secret = json!({
            "name": "globs",
            "value": "a secret value",
            "readers": {"minions": globs(count)},
        });
        post(attack, StoreSecret::ROUTE, description, expected, &secret.to_string()).await?;
    }

    // Do the same with the regular expressions that restrict a function's arguments.
    let call = |count: usize| CallPattern {
        function: "test.arg".into(),
        args: vec![r"\w{15}".into(); count],
        kwargs: Default::default(),
    };
    let grant = |count| Grant {
        targets: vec!["*".into()],
        calls: vec![call(count)],
        ..Grant::from_role(Role::Operator)
    };
    let max_accepted = (1..=PATTERNS_MAX).take_while(|count| grant(*count).check().is_ok()).count();
    ensure!(max_accepted > 0, "no large pattern of an argument is accepted");

    for (description, calls, expected) in [
        ("the largest patterns of arguments", vec![call(max_accepted)], Accepted),
        ("too many of them", vec![call(PATTERNS_MAX); PATTERNS_MAX], Refused),
    ] {
        let name = format!("calls-{}", calls.len());
        let token = json!({
            "name": name,
            "role": "operator",
            "targets": ["*"],
            "calls": calls,
            "ttl_ms": 60_000,
        });
        post(attack, CreateToken::ROUTE, description, expected, &token.to_string()).await?;
    }

    Ok(())
}

/// Returns a compound target that joins `count` copies of `term` and one existing minion with `or`.
fn repeated_target(term: &str, count: usize) -> Target {
    Target::new(TargetKind::Compound, format!("{term} or ").repeat(count) + "minion-1")
}

/// Returns the compound target with the most copies of `term` that `is_accepted` allows.
fn largest_target(term: &str, is_accepted: impl Fn(&Target) -> bool) -> Target {
    let counts: Vec<usize> = (1..TARGET_BYTES_MAX / term.len()).collect();
    repeated_target(
        term,
        counts.partition_point(|count| is_accepted(&repeated_target(term, *count))),
    )
}

/// Returns a form of the web UI with `fields`, the CSRF token and an unused request id.
fn ui_form(attack: &CostAttack<'_>, fields: &str) -> String {
    let number = attack.requests.load(Ordering::Relaxed);
    let request = RequestId::from_bytes(u128::from(number).to_be_bytes());
    format!("form_key={}&request={request}&{fields}", attack.login.form_key)
}

/// Percent-encodes every byte of `text`.
fn escaped(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02x}")).collect()
}

/// Sends `query` to the GET route `entrance` and records the verdict.
async fn get(
    attack: &CostAttack<'_>,
    entrance: &'static str,
    description: &str,
    expected: Verdict,
    query: &str,
) -> anyhow::Result<()> {
    attack
        .request(
            Attempt {
                input: ExpensiveInput::Target,
                entrance,
                description: description.into(),
                expected,
            },
            "",
            query,
            "",
        )
        .await
}

/// Sends `body` to the POST route `entrance` and records the verdict.
async fn post(
    attack: &CostAttack<'_>,
    entrance: &'static str,
    description: &str,
    expected: Verdict,
    body: &str,
) -> anyhow::Result<()> {
    attack
        .request(
            Attempt {
                input: ExpensiveInput::Target,
                entrance,
                description: description.into(),
                expected,
            },
            "",
            "",
            body,
        )
        .await
}

/// Makes `call` as the first malicious minion, and records whether the master gave the `expected`
/// verdict.
async fn call(
    attack: &CostAttack<'_>,
    description: &str,
    expected: Verdict,
    call: Call,
) -> anyhow::Result<()> {
    let answer = attack.call_as(0, call.clone()).await.with_context(|| description.to_owned())?;
    attack.record_call(ExpensiveInput::Target, &call, description, expected, &answer)
}
