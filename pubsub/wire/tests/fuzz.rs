//! Fuzz targets for every public function of this crate that parses untrusted input.
//! `saltern_wire::testing::fuzz` explains how they work and how to run them for longer.

mod packed_returns;

use roaring::RoaringBitmap;
use saltern_wire::codec::{Encoded, decode, encode};
use saltern_wire::crypto::{Fingerprint, Identity, PublicKey, Signed};
use saltern_wire::excerpt::Excerpt;
use saltern_wire::fanout::frame::{FrameOpener, FrameSealer};
use saltern_wire::fanout::{Broadcast, FanoutKey, Keepalive, Offer};
use saltern_wire::io::{Address, Capability};
use saltern_wire::job::{Job, Outcome, OutcomeKind, ReturnPart, ReturnVerdict};
use saltern_wire::master::{Certificate, Endpoints, MasterList, MasterRecord, MasterState};
use saltern_wire::mine::{MineEntry, MineReport, MineStamp};
use saltern_wire::minion_event::{MinionEvent, NumberedEvent};
use saltern_wire::session::{
    Attach, Call, CallError, CallResponse, FanoutGrant, KeyStatus, MoveReason, SessionRole,
    ToMaster, ToMinion,
};
use saltern_wire::target::{Budget, Target, TargetKind};
use saltern_wire::testing::fuzz::{Limits, Verdict};
use saltern_wire::{
    ClusterId, JobId, LogIndex, LogicalTime, Map, MasterId, MinionId, Ordinal, RequestId, Value,
    fuzz, keep,
};
use std::fmt::{Debug, Display};
use std::str::FromStr;
use std::time::Duration;

/// The feature level at which the fixtures were written.
const LEVEL: u32 = 1;

fn master() -> Identity {
    Identity::from_seed([2; 32])
}

fn jid() -> JobId {
    JobId::mint(LogicalTime::from_unix_micros(1_700_000_000_000_000), 1)
}

fn map() -> Map {
    let value =
        serde_json::json!({"os": "Debian", "n": [1, -2, 3.5, null, true], "nested": {"a": "b"}});
    value.as_object().cloned().unwrap_or_default()
}

fn job() -> Job {
    Job {
        cluster: ClusterId::from_bytes([5; 16]),
        generation: 1,
        jid: jid(),
        master: MasterId(7),
        function: "cmd.run".into(),
        arguments: vec![Value::String("uptime".into()), Value::from(3)],
        keywords: map(),
        target: Target::glob("web*"),
        targets: RoaringBitmap::from_iter([1, 2, 70_000]),
        user: "root".into(),
        opened: LogicalTime::from_unix_micros(9),
        ttl_ms: 60_000,
        batched: false,
        cause: None,
        pillar_version: None,
        trace: None,
        nested: Vec::new(),
        excerpt: Excerpt::default(),
        by_admin: false,
        may_run_anything: false,
        revisions: None,
        unmatched: Vec::new(),
        follow: false,
        returners: Vec::new(),
        peer: None,
        scheduled: None,
    }
}

fn offer() -> Offer {
    Offer { job: Signed::new(&job(), &master()), remaining_ms: 5_000 }
}

fn keepalive() -> Keepalive {
    Keepalive {
        cluster: ClusterId::from_bytes([5; 16]),
        sequence: 3,
        newest_job: Some(jid()),
        time: LogicalTime::from_unix_micros(9),
        master_list: (1, 2),
        quorum: true,
        reconnect_window_ms: 1_000,
        next_ms: 5_000,
        unrestricted: Default::default(),
        is_overloaded: false,
        are_standbys_full: false,
        overdue: Vec::new(),
        level: LEVEL,
    }
}

fn outcome() -> Outcome {
    Outcome {
        kind: OutcomeKind::Finished,
        success: true,
        retcode: -1,
        value: Value::Object(map()),
        duration_ms: 7,
    }
}

fn key(epoch: u32) -> FanoutKey {
    FanoutKey { master: MasterId(7), epoch, stream: 99, key: [3; 32] }
}

fn certificate() -> Certificate {
    Certificate {
        cluster: ClusterId::from_bytes([5; 16]),
        master: MasterId(7),
        name: "m1".into(),
        public_key: master().public_key(),
        generation: 1,
    }
}

fn master_list() -> MasterList {
    let at = |port| Address::new("10.0.0.1", port);
    let endpoints =
        Endpoints { fanout: at(4505), session: at(4506), mesh: at(4510), api: at(4511) };
    let record = MasterRecord {
        id: MasterId(7),
        name: "m1".into(),
        state: MasterState::Active,
        endpoints,
        region: "eu".into(),
        zone: "a".into(),
        weight: 100,
        certificate: Signed::new(&certificate(), &master()),
        public_key: master().public_key(),
        role: saltern_wire::master::Role::Voter,
    };

    MasterList {
        cluster: ClusterId::from_bytes([5; 16]),
        generation: 1,
        version: 2,
        masters: vec![record],
        succeeds: vec![],
        retired: Vec::new(),
    }
}

/// Checks that the fixture file `name`, which was encoded by Saltern's first version, still decodes
/// to `value`. Returns the current encoding of `value`.
///
/// These fixtures never change, because the peer may be a master or minion of that version.
/// `jepsen/formats` has generated fixtures of every message, including those of later versions.
fn check_fixture_and_encode<T: Encoded + PartialEq + Debug>(name: &str, value: &T) -> Vec<u8> {
    let path = format!("{}/tests/fixtures/frame-1-{name}.bin", env!("CARGO_MANIFEST_DIR"));
    let bytes = std::fs::read(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    assert_eq!(decode::<T>(&bytes).as_ref(), Ok(value), "{name}");
    encode(value)
}

/// Returns whether `bytes` decode as a `T`. If they do, asserts that the value survives encoding
/// and decoding again.
fn decodes_and_round_trips<T: Encoded + PartialEq + Debug>(bytes: &[u8]) -> bool {
    let Ok(value) = decode::<T>(bytes) else { return false };
    let again = encode(&value);
    assert_eq!(decode::<T>(&again).as_ref(), Ok(&value), "{again:?}");
    true
}

#[test]
fn fuzz_broadcast() {
    keep!("broadcast", "job", check_fixture_and_encode("broadcast-job", &Broadcast::Job(offer())));
    keep!(
        "broadcast",
        "keepalive",
        check_fixture_and_encode("broadcast-keepalive", &Broadcast::Keepalive(keepalive()))
    );
    fuzz!("broadcast", decodes_and_round_trips::<Broadcast>);
}

#[test]
fn fuzz_job() {
    keep!("job", "job", check_fixture_and_encode("job", &job()));
    keep!("job", "everybody", encode(&Job { targets: (0..5000).collect(), ..job() }));
    fuzz!("job", decodes_and_round_trips::<Job>);
}

#[test]
fn fuzz_outcome() {
    keep!("outcome", "finished", check_fixture_and_encode("outcome", &outcome()));
    fuzz!("outcome", decodes_and_round_trips::<Outcome>);
}

#[test]
fn fuzz_certificate() {
    keep!("certificate", "m1", check_fixture_and_encode("certificate", &certificate()));
    fuzz!("certificate", decodes_and_round_trips::<Certificate>);
}

#[test]
fn fuzz_master_list() {
    keep!("master_list", "one", check_fixture_and_encode("master_list", &master_list()));
    fuzz!("master_list", decodes_and_round_trips::<MasterList>);
}

/// Fuzzes the decoder of the messages that a minion sends to a master. `keep!(target, name, bytes)`
/// offers a valid input to the corpus.
///
/// `Attach` begins a session. A minion's primary session carries its work, and a standby session is
/// a spare one to another master.
#[test]
fn fuzz_to_master() {
    // `credit` says whether the minion asks the master for permission before it sends large
    // returns.
    let attach = |credit| {
        let version = "0.1.0".into();
        let master_list = Some((1, 2));
        let role = SessionRole::default();
        Attach {
            version,
            incarnation: 5,
            master_list,
            facts_digest: [9; 32],
            credit,
            role,
            level: LEVEL,
            agent: Default::default(),
            ping_interval_ms: None,
            token_proof: None,
        }
    };

    // Check each kind of message against its stored encoding (the fixture), and offer it to the
    // fuzz corpus.
    let (with_credit, without_credit) = (true, false);
    keep!(
        "to_master",
        "attach",
        check_fixture_and_encode("to_master-attach", &ToMaster::Attach(attach(without_credit)))
    );
    keep!(
        "to_master",
        "attach_credit",
        check_fixture_and_encode("to_master-attach_credit", &ToMaster::Attach(attach(with_credit)))
    );
    keep!(
        "to_master",
        "want",
        check_fixture_and_encode("to_master-want", &ToMaster::Want { bytes: 3 << 20 })
    );
    let standby_role = SessionRole::Standby { primary: MasterId(2), preferred: true };
    let standby = Attach { role: standby_role, ..attach(without_credit) };
    keep!(
        "to_master",
        "standby",
        check_fixture_and_encode("to_master-standby", &ToMaster::Attach(standby))
    );
    let primary_role = SessionRole::Primary { moved: Some(MoveReason::Lost) };
    keep!(
        "to_master",
        "role",
        check_fixture_and_encode("to_master-role", &ToMaster::Role(primary_role))
    );
    keep!(
        "to_master",
        "ping",
        check_fixture_and_encode(
            "to_master-ping",
            &ToMaster::Ping { sequence: 1, round_trip_us: None }
        )
    );

    // Do the same for each kind of call.
    let parts = ReturnPart::split(jid(), &outcome()).expect("it is small");
    let stamp = MineStamp { incarnation: 5, counter: 1 };

    let value = Some(serde_json::json!(["10.0.0.1"]));
    let report = MineReport { function: "network.ip_addrs".into(), value, stamp };
    let target = Target::new(TargetKind::Grain, "os:Debian");
    let event = MinionEvent::new("a/b", serde_json::json!({"n": 1}));
    let event = NumberedEvent { number: 3, age_ms: 4, event };
    let run = saltern_wire::run_report::RunReport {
        run: jid(),
        call: job().invocation(),
        scheduled: saltern_wire::job::ScheduledRun { name: "a".into(), due_ms: 5, metadata: map() },
        returners: vec!["pgjsonb".into()],
        age_ms: 0,
    };
    let publish = saltern_wire::peer::PeerRequest::Publish {
        id: saltern_wire::peer::PeerCallId([7; 16]),
        target: target.clone(),
        call: job().invocation(),
        timeout_ms: 5000,
    };
    for (name, call) in [
        ("accept", Call::Accept(vec![jid()])),
        ("return", Call::Return(parts)),
        ("facts", Call::Facts(map())),
        ("mine_report", Call::MineReport(vec![report])),
        ("events", Call::Events(vec![event])),
        ("scheduled_run", Call::ScheduledRun { number: 6, report: Box::new(run) }),
        ("peer", Call::Peer(Box::new(publish))),
        ("mine_get", Call::MineGet { target, function: "x.y".into() }),
    ] {
        let message = ToMaster::Call { sequence: 2, deadline_ms: 1000, call };
        keep!("to_master", name, check_fixture_and_encode(&format!("to_master-{name}"), &message));
    }

    fuzz!("to_master", decodes_and_round_trips::<ToMaster>);
}

/// Fuzzes the decoder of the messages that a master sends to a minion. A fixture is the stored
/// encoding of a message, and its name may differ from that of the variant.
#[test]
fn fuzz_to_minion() {
    let grant = FanoutGrant {
        address: Address::new("m1", 4505),
        capability: Capability([8; 16]),
        key: key(1),
    };
    let stamp = MineStamp { incarnation: 5, counter: 1 };

    let minion = MinionId::new("web-1").expect("valid");
    let entry =
        MineEntry { minion, function: "x.y".into(), value: Value::Null, stamp, readers: None };
    let reply = |result| ToMinion::Reply { sequence: 1, revision: LogIndex(9), result };

    // Check each kind of message against its fixture, and offer it to the corpus.
    for (name, message) in [
        ("standing", ToMinion::KeyStatus(KeyStatus::Accepted { ordinal: Ordinal(4) })),
        ("master_list", ToMinion::MasterList(Signed::new(&master_list(), &master()))),
        ("grant", ToMinion::Grant(grant)),
        ("rekey", ToMinion::Rekey(key(2))),
        ("offer", ToMinion::Offer(offer())),
        ("pong", ToMinion::Pong { sequence: 1, quorum: true }),
        ("done", reply(Ok(CallResponse::Done))),
        (
            "recorded",
            reply(Ok(CallResponse::Recorded(vec![
                ReturnVerdict::Committed,
                ReturnVerdict::Orphan,
            ]))),
        ),
        ("mine", reply(Ok(CallResponse::Mine(vec![entry])))),
        ("refused", reply(Err(CallError::Busy { retry_after_ms: 5 }))),
        ("credit", ToMinion::Credit { bytes: 1 << 20 }),
        ("bye", ToMinion::Bye { reason: "drain".into(), retry_after_ms: 5 }),
        ("promote", ToMinion::Promote { peer: MasterId(2), slot_ms: 40 }),
        (
            "move",
            ToMinion::Move { to: Some(MasterId(3)), reason: MoveReason::Asked, within_ms: 9000 },
        ),
    ] {
        keep!("to_minion", name, check_fixture_and_encode(&format!("to_minion-{name}"), &message));
    }

    fuzz!("to_minion", decodes_and_round_trips::<ToMinion>);
}

#[test]
fn fuzz_fanout_frame() {
    const NOW: Duration = Duration::from_secs(100);
    let mut sealer = FrameSealer::new(key(1), master());
    let genuine = [Broadcast::Keepalive(keepalive()), Broadcast::Job(offer())]
        .map(|broadcast| sealer.seal(&broadcast).expect("short"));
    keep!("fanout_frame", "keepalive", genuine[0]);
    keep!("fanout_frame", "job", genuine[1]);

    let public_key = master().public_key();
    fuzz!("fanout_frame", |bytes: &[u8]| {
        let opened = FrameOpener::new(public_key, key(1)).open(bytes, NOW);
        assert!(
            opened.is_err() || genuine.iter().any(|frame| frame == bytes),
            "a forged frame opened: {opened:?}"
        );
        opened.is_ok()
    });
}

/// Fuzzes the compiling and matching of target expressions. The budget counts the steps and memory
/// that they use. `keep!` offers a valid input to the corpus.
#[test]
fn fuzz_target() {
    let kinds = [
        TargetKind::Glob,
        TargetKind::Regex,
        TargetKind::List,
        TargetKind::Grain,
        TargetKind::Compound,
    ];

    // An input is one byte that selects the kind of target, followed by the expression.
    for (kind, name, expression) in [
        (0_u8, "glob", "web-[0-9]*.example.?"),
        (1, "regex", "web-(1|2)\\d+[a-z]{1,3}"),
        (2, "list", "web-1,db-2,x"),
        (3, "grain", "nested:a:b*"),
        (4, "compound", "G@os:Deb* and not ( web* or L@a,b ) and E@db\\d"),
        (4, "pillar", "I@nested:a:*b?* or J@os:(?:deb|ubu)[\\w-]{1,3}"),
    ] {
        keep!("target", name, [&[kind], expression.as_bytes()].concat());
    }

    let ids = ["web-1.example.x", "a", "db-2"].map(|id| MinionId::new(id).expect("valid"));
    let grains = map();
    fuzz!("target", Limits::TARGET, |bytes: &[u8]| {
        let Some((kind, expression)) = bytes.split_first() else { return Verdict::from(false) };
        let kind = kinds[usize::from(*kind) % kinds.len()];
        let target = Target::new(kind, String::from_utf8_lossy(expression).into_owned());

        // A compiled target must not hold more memory than it was charged for.
        let mut budget = Budget::full();
        let mut compiled = None;
        let retained_bytes = allocation_counter::measure(|| {
            compiled = Some(target.job_matcher(&Default::default(), &mut budget))
        })
        .bytes_current;
        let accepted = match compiled.expect("it ran") {
            Ok(matcher) => {
                assert!(
                    retained_bytes <= budget.bytes() as i64,
                    "it holds {retained_bytes} bytes and was charged for {}",
                    budget.bytes()
                );
                ids.iter().all(|id| {
                    matcher.matches_with_pillar(id, &grains, Some(&grains), &mut budget).is_ok()
                })
            }
            Err(error) => {
                assert!(!error.to_string().is_empty());
                false
            }
        };

        // Without regular expressions, the steps must be linear in the length of the input.
        let has_regex = kind == TargetKind::Regex
            || (kind == TargetKind::Compound && target.expression.contains(['E', 'J', 'P']));
        assert!(
            has_regex || budget.steps() <= 1_000 + 1_000 * bytes.len() as u64,
            "{} steps",
            budget.steps()
        );
        Verdict { accepted, steps: budget.steps() }
    });
}

/// Returns whether `text` parses as a `T`. If it does, asserts that the value survives formatting
/// and parsing again.
fn parses_and_round_trips<T: FromStr + Display + PartialEq + Debug>(text: &str) -> bool {
    let Ok(value) = text.parse::<T>() else { return false };
    let again = value.to_string();
    assert!(
        again.parse::<T>().is_ok_and(|same| same == value),
        "{text:?} is read as {value:?}, written as {again:?}"
    );
    true
}

#[test]
fn fuzz_names() {
    // An input is one byte that selects the type, followed by the text to parse.
    for (kind, text) in [
        (0_u8, "web-1.example.com"),
        (1, "20231114221320000001"),
        (2, "05050505050505050505050505050505"),
        (3, "00000000000000000000000000000001"),
        (4, "[2001:db8::1]:4505"),
        (5, "0202020202020202020202020202020202020202020202020202020202020202"),
        (6, "0303030303030303030303030303030303030303030303030303030303030303"),
    ] {
        keep!("names", &format!("kind-{kind}"), [&[kind], text.as_bytes()].concat());
    }

    fuzz!("names", |bytes: &[u8]| {
        let Some((kind, text)) = bytes.split_first() else { return false };
        let Ok(text) = std::str::from_utf8(text) else { return false };
        match kind {
            0 => parses_and_round_trips::<MinionId>(text),
            1 => parses_and_round_trips::<JobId>(text),
            2 => parses_and_round_trips::<ClusterId>(text),
            3 => parses_and_round_trips::<RequestId>(text),
            4 => parses_and_round_trips::<Address>(text),
            5 => parses_and_round_trips::<Fingerprint>(text),
            _ => parses_and_round_trips::<PublicKey>(text),
        }
    });
}
