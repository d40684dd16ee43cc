//! Tests of request ids, which are bound to a caller and to the content of a request.

use crate::world::{TestReplica, TestStorage, bootstrap, set_setting};
use saltern_store::Payload;
use saltern_store::command::{Applied, Command, CommandError, Proposal, Reply};
use saltern_wire::opaque::Opaque;
use saltern_wire::{MasterId, RequestId};
use std::sync::Arc;

/// Applies a command that sets the setting `job_ttl_ms` to `ttl_ms`.
///
/// Every call simulates a client that sends the same request id. The store tells the calls apart
/// only by `caller` and by `content`, which stands for the request's body.
fn set_ttl(replica: &mut TestReplica, caller: &str, content: &str, ttl_ms: u64) -> Applied {
    let request = RequestId::from_bytes([7; 16]).bind(caller, content.as_bytes());
    let item = replica.request_entry(Some(request), set_setting("job_ttl_ms", ttl_ms.into()));
    replica.tables.apply(&[item]).unwrap().remove(0).applied
}

#[test]
fn an_id_is_answered_only_for_its_own_caller_and_request() {
    for storage in TestStorage::both() {
        let mut replica = TestReplica::new(&storage);
        replica.run(bootstrap()).unwrap();
        set_ttl(&mut replica, "ci", "first", 1000).unwrap();

        assert_eq!(set_ttl(&mut replica, "ci", "second", 2000), Err(CommandError::RequestIdReused));

        // A retry through another master may turn the same request into a different command, which
        // is not applied.
        assert_eq!(set_ttl(&mut replica, "ci", "first", 3000), Ok(Reply::Done));
        assert_eq!(replica.tables.settings().job_ttl_ms, 1000);

        assert_eq!(set_ttl(&mut replica, "root", "first", 4000), Ok(Reply::Done));
        assert_eq!(replica.tables.settings().job_ttl_ms, 4000);
    }
}

#[test]
fn a_proposed_refusal_is_the_answer_to_every_retry() {
    let storage = TestStorage::memory();
    let mut replica = TestReplica::new(&storage);
    replica.run(bootstrap()).unwrap();
    let request = RequestId::from_bytes([7; 16]).bind("ci", b"first");
    let refuse = Command::refuse("config.set", "job_ttl_ms".into(), CommandError::NoTargets);

    let item = replica.request_entry(Some(request), refuse);
    let first = replica.tables.apply(&[item]).unwrap().remove(0).applied;

    assert_eq!(first, Err(CommandError::NoTargets));
    assert_eq!(set_ttl(&mut replica, "ci", "first", 1234), first);
    assert_ne!(replica.tables.settings().job_ttl_ms, 1234);
}

#[test]
fn only_the_api_response_of_a_successful_first_attempt_is_stored() {
    let storage = TestStorage::memory();
    let mut replica = TestReplica::new(&storage);
    replica.run(bootstrap()).unwrap();
    let id = |caller, content: &[u8]| RequestId::from_bytes([7; 16]).bind(caller, content);
    let mut attempt = |request, command, response: &str| {
        let proposal = Proposal {
            request: Some(request),
            by: MasterId(1),
            stamp: replica.now,
            command,
            actor: None,
            api_response: Some(Opaque::of(&response)),
        };
        let entry = replica.entry(Payload::Proposal(Arc::new(proposal)));
        replica.tables.apply(&[entry]).unwrap();
        replica.tables.stored_api_response(request).unwrap()
    };
    let set = || set_setting("job_ttl_ms", 1000.into());
    let refuse = Command::refuse("config.set", "job_ttl_ms".into(), CommandError::NoTargets);

    assert_eq!(attempt(id("ci", b"a"), set(), "first"), Some(Opaque::of(&"first")));
    assert_eq!(attempt(id("ci", b"a"), set(), "retry"), Some(Opaque::of(&"first")));
    assert_eq!(attempt(id("ci", b"b"), set(), "reused"), None);
    assert_eq!(attempt(id("root", b"a"), refuse, "refused"), None);
}
