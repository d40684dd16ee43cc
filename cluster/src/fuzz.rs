//! Fuzz targets for the input that a master gets from strangers, operators, other masters and
//! configuration files.
//!
//! Each test first registers sample inputs with `keep!`. The closure in `fuzz!` then checks one
//! input, and returns whether it was accepted as valid.

use axum::http::Uri;
use saltern_api::routes::extract::FreshnessQuery;
use saltern_api::routes::key::{Decision, select};
use saltern_api_types::endpoints::{Endpoint, ListJobs, ListKeys, ListMine};
use saltern_api_types::moves::MoveRequest;
use saltern_api_types::query::{JobListQuery, MineQuery};
use saltern_api_types::{
    JoinRequest, JoinSecret, JoinToken, JoinTokenRequest, Joiner, KeyDecision, KeySelection,
    SubmitJobRequest, TokenRequest,
};
use saltern_config::Config;
use saltern_config_loader::parse_file;
use saltern_consensus::mesh::message::{Channel, Numbered, Proposed, RaftCall, Request, Response};
use saltern_consensus::mesh::presence::{AttachedMinion, DispatchOutcome, PresenceUpdate};
use saltern_delivery::submit;
use saltern_delivery::watch::Cursor;
use saltern_members::bootstrap::{grant, token};
use saltern_model::access::{ApiToken, Role, check_name};
use saltern_model::key::{KeyRecord, KeyState};
use saltern_model::settings::Settings;
use saltern_store::command::{Command, KeyCommand, Proposal, Reply};
use saltern_wire::codec::decode_bounded;
use saltern_wire::crypto::{Identity, PublicKey};
use saltern_wire::io::Address;
use saltern_wire::limits::{API_BODY_BYTES_MAX, PEER_MESSAGE_BYTES_MAX};
use saltern_wire::master::Endpoints;
use saltern_wire::target::{Budget, Target};
use saltern_wire::testing::fuzz::Limits;
use saltern_wire::trace::TraceParent;
use saltern_wire::{
    LogIndex, LogicalTime, Map, MasterId, MinionId, Ordinal, RequestId, Value, encode,
};
use serde::de::DeserializeOwned;
use std::path::Path;

#[test]
fn fuzz_join_token() {
    let sample = JoinToken {
        addresses: vec![Address::new("m1.example", 4511), Address::new("192.0.2.1", 4511)],
        ca_fingerprint: PublicKey([7; 32]).fingerprint(),
        secret: JoinSecret("00112233445566778899aabbccddeeff".into()),
    };
    saltern_wire::keep!("join_token", "two_addresses", token::write(&sample).into_bytes());

    saltern_wire::fuzz!("join_token", |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        let direct = saltern_wire::decode::<JoinToken>(bytes);
        // A token's checksum rejects almost every mutated input. So also decode the bytes directly
        // as a token's content.
        if let Ok(token) = &direct {
            assert_eq!(token::read(&token::write(token)).as_ref(), Ok(token));
        }
        match token::read(&text) {
            Ok(read) => {
                assert_eq!(token::read(&token::write(&read)), Ok(read));
                true
            }
            Err(_) => false,
        }
    });
}

/// Fuzzes the content of a join token, bypassing its checksum.
#[test]
fn fuzz_join_token_body() {
    let sample = JoinToken {
        addresses: vec![Address::new("m1.example", 4511)],
        ca_fingerprint: PublicKey([7; 32]).fingerprint(),
        secret: JoinSecret("00112233445566778899aabbccddeeff".into()),
    };
    saltern_wire::keep!("join_token_body", "one_address", encode(&sample));

    saltern_wire::fuzz!("join_token_body", |bytes: &[u8]| match saltern_wire::decode::<JoinToken>(
        bytes
    ) {
        Ok(read) => {
            assert_eq!(token::read(&token::write(&read)), Ok(read));
            true
        }
        Err(_) => false,
    });
}

/// Fuzzes the parsing of a master's configuration file. `keep!` registers a sample input. The
/// closure of `fuzz!` returns whether the input was valid.
#[test]
fn fuzz_master_yaml() {
    let small = "id: m1\nadvertise: 10.0.0.1\n";
    let full = "id: m1\n\
                interface: 0.0.0.0\n\
                advertise: m1.example\n\
                publish_port: 4505\n\
                ret_port: 4506\n\
                data_dir: /var/lib/saltern\n\
                log_level: warning\n\
                profile: geo\n\
                heartbeat_ms: 400\n\
                auto_accept: true\n\
                keep_jobs_seconds: 60\n\
                region: eu\n\
                zone: a\n";
    saltern_wire::keep!("master_yaml", "small", small.as_bytes());
    saltern_wire::keep!("master_yaml", "full", full.as_bytes());

    // Any input must give a consistent configuration or an error message.
    saltern_wire::fuzz!("master_yaml", |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        match parse_file(Path::new("master.yaml"), &text) {
            Ok(keys) => match Config::from_keys(keys, "here") {
                Ok(config) => {
                    assert!(config.timing.election_ms_min <= config.timing.election_ms_max);
                    true
                }
                Err(error) => {
                    assert!(!error.to_string().is_empty());
                    false
                }
            },
            Err(error) => {
                assert!(error.to_string().contains("master.yaml"), "{error}");
                false
            }
        }
    });
}

/// Parses a JSON request body the way the API's extractor does.
fn body<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    assert!(bytes.len() <= API_BODY_BYTES_MAX);
    serde_json::from_slice(bytes).ok()
}

/// Returns one minion key in each state, for requests that accept, reject or delete keys.
fn keys() -> Vec<KeyRecord> {
    let key = |minion: &str, byte, state| KeyRecord {
        minion: minion.parse().expect("an id"),
        public_key: PublicKey([byte; 32]),
        state,
        ordinal: None,
        submitted: LogicalTime::ZERO,
        source: None,
        decided: None,
        decided_by: None,
        cloned: None,
        stock: None,
        parked: None,
    };

    vec![
        key("db-1", 1, KeyState::Accepted),
        key("db-1", 2, KeyState::Denied),
        key("web-1", 3, KeyState::Pending),
        key("web-2", 4, KeyState::Rejected),
    ]
}

/// Fuzzes the JSON bodies of API requests. The first line of an input names the route, and the rest
/// is the body.
///
/// `keep!` registers a sample input. The closure of `fuzz!` returns whether the input was valid.
#[test]
fn fuzz_api_body() {
    // Register sample inputs for the routes.
    let submit = br#"submit
{"target":{"kind":"glob","expression":"web-*"},"function":"cmd.run","arguments":["uptime"],"keywords":{"timeout":5},"ttl_ms":1000}"#;
    saltern_wire::keep!("api_body", "submit", submit[..]);
    saltern_wire::keep!(
        "api_body",
        "accept_glob",
        b"accept\n{\"select\":{\"glob\":\"web-*\"},\"include_decided\":true}"[..]
    );
    let fingerprint = PublicKey([3; 32]).fingerprint().to_string();
    let reject = format!("reject\n{{\"select\":{{\"fingerprint\":\"{fingerprint}\"}}}}");
    saltern_wire::keep!("api_body", "reject_fingerprint", reject.into_bytes());
    saltern_wire::keep!("api_body", "delete_all", b"delete\n{\"select\":\"all\"}"[..]);
    saltern_wire::keep!(
        "api_body",
        "join_token",
        b"join-token\n{\"ttl_ms\":3600000,\"uses\":2}"[..]
    );
    saltern_wire::keep!("api_body", "config", b"config job_ttl_ms\n5000"[..]);
    let moves = br#"moves
{"minions":{"web-1":"m1","web-2":"m3"},"to":"m2","ask":true}"#;
    saltern_wire::keep!("api_body", "moves", moves[..]);

    let address = |port| Address::new("m2.example", port);
    let identity = Identity::from_seed([3; 32]);
    let joiner = Joiner {
        name: "m2".into(),
        public_key: identity.public_key(),
        endpoints: Endpoints {
            fanout: address(4505),
            session: address(4506),
            mesh: address(4510),
            api: address(4511),
        },
        region: "eu".into(),
        zone: "a".into(),
        level: saltern_wire::feature_level::LEVEL,
    };

    let join =
        JoinRequest::new(JoinSecret("00112233445566778899aabbccddeeff".into()), joiner, &identity);
    let join = [b"join\n".to_vec(), serde_json::to_vec(&join).expect("JSON")].concat();
    saltern_wire::keep!("api_body", "join", join);

    // Parse the body as the route's request type, and run the route's validation on it.
    let keys = keys();
    saltern_wire::fuzz!("api_body", Limits::TARGET, |bytes: &[u8]| {
        let Some(newline) = bytes.iter().position(|byte| *byte == b'\n') else { return false };
        let route = String::from_utf8_lossy(&bytes[..newline]).into_owned();
        let json = &bytes[newline + 1..];
        let decide = |decision| {
            let wanted = body::<KeyDecision>(json)?;
            let selected = select(&keys, decision, &wanted).ok()?;
            assert!(selected.len() <= keys.len());
            Some(())
        };

        match route.as_str() {
            "submit" => body::<SubmitJobRequest>(json).and_then(|wanted| {
                submit::check(&wanted, "root").ok()?;
                wanted.target.matcher(&Default::default(), &mut Budget::full()).ok().map(drop)
            }),
            "accept" => decide(Decision::Accept),
            "reject" => decide(Decision::Reject),
            "delete" => decide(Decision::Delete),
            "moves" => body::<MoveRequest>(json).map(drop),
            "join-token" => body::<JoinTokenRequest>(json).map(drop),
            "join" => {
                body::<JoinRequest>(json).and_then(|wanted| grant::check(&wanted.joiner).ok())
            }

            // A route of the form `config NAME` changes the setting NAME.
            _ => route.strip_prefix("config ").and_then(|name| {
                let value = body::<Value>(json)?;
                let changed = Settings::default().with(name, &value).ok()?;
                assert_ne!(serde_json::to_value(&changed).expect("JSON").get(name), None);
                Some(())
            }),
        }
        .is_some()
    });
}

/// Fuzzes the query strings of the API routes that take one.
#[test]
fn fuzz_api_query() {
    for (name, query) in [
        ("jobs", format!("{}?limit=20&before=20261123000630000007&active=true", ListJobs::PATH)),
        (
            "mine",
            ListMine.path()
                + "?kind=compound&target=G%40os%3ADebian%20and%20web-*&function=network.ip_addrs",
        ),
        ("fresh", format!("{}?log_index=12&consistent=true", ListKeys::PATH)),
    ] {
        saltern_wire::keep!("api_query", name, query.as_bytes());
    }

    saltern_wire::fuzz!("api_query", Limits::TARGET, |bytes: &[u8]| {
        let Ok(uri) = String::from_utf8_lossy(bytes).parse::<Uri>() else { return false };
        fn read<T: DeserializeOwned>(uri: &Uri) -> Option<T> {
            axum::extract::Query::<T>::try_from_uri(uri).ok().map(|query| query.0)
        }
        let has_valid_freshness = read::<FreshnessQuery>(&uri).is_some();
        match uri.path() {
            ListJobs::PATH => has_valid_freshness && read::<JobListQuery>(&uri).is_some(),
            ListMine::PATH => {
                has_valid_freshness
                    && read::<MineQuery>(&uri).is_some_and(|wanted| {
                        wanted.target().matcher(&Default::default(), &mut Budget::full()).is_ok()
                    })
            }
            _ => has_valid_freshness,
        }
    });
}

/// Encodes `body` as a request from one master to another.
fn encode_request(body: Request) -> Vec<u8> {
    encode(&Numbered { number: 7, deadline_ms: Some(2000), body })
}

/// Encodes `body` as a response from one master to another.
fn encode_response(body: Response) -> Vec<u8> {
    encode(&Numbered { number: 7, deadline_ms: None, body })
}

/// Fuzzes the messages between masters: the hello that opens a connection, requests and responses.
///
/// `keep!` registers a sample input. The closure of `fuzz!` returns whether the input was valid.
#[test]
fn fuzz_mesh_message() {
    // Register sample messages of several kinds.
    let submit = KeyCommand::Submit {
        minion: "web-1".parse().expect("an id"),
        public_key: PublicKey([3; 32]),
        source: None,
    };

    let proposal = Proposal {
        request: Some(RequestId::from_bytes([9; 16])),
        by: MasterId(2),
        stamp: LogicalTime::ZERO,
        command: Command::Key(submit),
        actor: None,
        api_response: None,
    };

    let attachment = AttachedMinion {
        minion: "web-1".parse().expect("an id"),
        ordinal: Ordinal(1),
        since: LogicalTime::ZERO,
        version: "1".into(),
        round_trip_us: None,
        agent: Default::default(),
    };

    let update = PresenceUpdate {
        congestion_refusal: None,
        boot: 1,
        sequence: 2,
        is_full_list: true,
        attached: vec![attachment],
        departed: Vec::new(),
        attach_capacity: Default::default(),
    };

    let chunk =
        RaftCall::SnapshotChunk { file: "000012.sst".into(), offset: 64, data: vec![1; 32] };
    let proposed =
        Proposed { revision: LogIndex(3), time: LogicalTime::ZERO, applied: Ok(Reply::Done) };
    for (name, bytes) in [
        (
            "propose",
            encode_request(Request::Propose {
                proposal: saltern_wire::opaque::Opaque::new(&proposal),
                bulk: false,
                deadline_ms: 1500,
            }),
        ),
        ("presence", encode_request(Request::Presence(update))),
        ("chunk", encode_request(Request::Raft(chunk))),
        ("vote", encode_request(Request::Raft(RaftCall::Vote(vec![0x91, 1, 2])))),
        ("read_index", encode_request(Request::ReadIndex)),
        (
            "dispatch",
            encode_request(Request::Dispatch {
                minions: vec![Ordinal(1), Ordinal(70)],
                to: Some(MasterId(2)),
            }),
        ),
        (
            "dispatched",
            encode_response(Response::Dispatched(vec![(Ordinal(1), DispatchOutcome::Absent)])),
        ),
        ("proposed", encode_response(Response::Proposed(Ok(proposed)))),
        ("missing", encode_response(Response::SnapshotMissing(vec![("000012.sst".into(), 64)]))),
        ("hello", Channel::Work.hello().to_vec()),
    ] {
        saltern_wire::keep!("mesh_message", name, bytes);
    }

    // Any input that decodes must survive being encoded and decoded again.
    saltern_wire::fuzz!("mesh_message", |bytes: &[u8]| {
        if let Some(channel) = Channel::from_hello(bytes) {
            assert_eq!(channel.hello(), bytes);
            return true;
        }

        let request = decode_bounded::<Numbered<Request>>(bytes, PEER_MESSAGE_BYTES_MAX);
        if let Ok(request) = request {
            let decoded_again =
                decode_bounded::<Numbered<Request>>(&encode(&request), PEER_MESSAGE_BYTES_MAX);
            // Compare the encodings, because a NaN in a job's arguments is not equal to itself.
            assert_eq!(
                decoded_again.map(|decoded_again| encode(&decoded_again)),
                Ok(encode(&request))
            );
            return true;
        }

        let response = decode_bounded::<Numbered<Response>>(bytes, PEER_MESSAGE_BYTES_MAX);
        let Ok(response) = response else { return false };
        let decoded_again =
            decode_bounded::<Numbered<Response>>(&encode(&response), PEER_MESSAGE_BYTES_MAX);
        assert_eq!(
            decoded_again.map(|decoded_again| encode(&decoded_again)),
            Ok(encode(&response))
        );
        true
    });
}

/// Checks that the JSON in the sample inputs above matches the API's types.
#[test]
fn the_sample_inputs_match_the_api_types() {
    let request = KeyDecision { select: KeySelection::Glob("web-*".into()), include_decided: true };
    assert_eq!(
        serde_json::to_string(&request).expect("JSON"),
        r#"{"select":{"glob":"web-*"},"include_decided":true}"#
    );

    let submit = SubmitJobRequest {
        target: Target::glob("*"),
        function: "test.ping".into(),
        arguments: Vec::new(),
        keywords: Map::new(),
        ttl_ms: None,
        batch: None,
        subset: None,
        raw_arguments: Vec::new(),
        follow: false,
        returners: Vec::new(),
    };
    assert_eq!(submit::check(&submit, "root"), Ok(()));
}

/// Fuzzes the values of API headers: the bearer token, the event cursor and the trace parent.
#[test]
fn fuzz_api_header() {
    let token = ApiToken::from_random([7; 40]);
    saltern_wire::keep!("api_header", "token", token.text().into_bytes());
    saltern_wire::keep!("api_header", "cursor", b"4711.2"[..]);
    saltern_wire::keep!(
        "api_header",
        "trace",
        b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"[..]
    );

    saltern_wire::fuzz!("api_header", |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        let token = text.parse::<ApiToken>().map(|token| assert_eq!(token.text(), text));
        let cursor =
            text.parse::<Cursor>().map(|cursor| assert_eq!(cursor.to_string().parse(), Ok(cursor)));
        let trace = text.parse::<TraceParent>().map(|trace| assert_eq!(trace.as_str(), text));
        token.is_ok() || cursor.is_ok() || trace.is_ok()
    });
}

/// Fuzzes the parsing and formatting of a minion's return as state results.
#[test]
fn fuzz_state_return() {
    saltern_wire::fuzz!("state_return", |bytes: &[u8]| {
        let value = serde_json::from_slice(bytes).unwrap_or_default();
        let Some(states) = saltern_api_types::grouping::parse_state_results(&value) else {
            return false;
        };
        assert!(states.iter().all(|state| state.details(3).len() <= 3));
        true
    });
}

/// Fuzzes the body of a request to create an API token. An operator's grant must refuse an empty
/// set of minions, and must judge each minion independently.
#[test]
fn fuzz_token_request() {
    let sample = br#"{"name":"ci","role":"operator","functions":["test.*","[a-c]x"],"targets":["web-*"],"ttl_ms":60000}"#;
    saltern_wire::keep!("token_request", "operator", sample[..]);

    let web = "web-1".parse().expect("an id");
    let db = "db-1".parse().expect("an id");
    saltern_wire::fuzz!("token_request", Limits::TARGET, |bytes: &[u8]| {
        let Some(request) = body::<TokenRequest>(bytes) else { return false };
        let grant = request.grant();
        if grant.check().is_err() || check_name(&request.name).is_err() {
            return false;
        }

        let ping =
            saltern_wire::function::Invocation::from_words("test.ping", &[]).expect("a call");
        let ping = saltern_wire::excerpt::DescribedCall::look_up(&ping);
        let may = |minions: &[&MinionId]| {
            grant.may_run("x", &ping, minions.iter().copied().map(Some)).is_ok()
        };
        match grant.role {
            Role::Viewer => assert!(!may(&[&web])),
            Role::Operator => {
                assert!(!may(&[]) && may(&[&web, &db]) == (may(&[&web]) && may(&[&db])))
            }
            Role::Admin => assert!(may(&[])),
        }
        true
    });
}
