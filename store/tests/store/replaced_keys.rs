//! Tests of a revocation whose minion gets another key between the selection and the log entry.

use crate::world::{
    TestReplica, TestStorage, bootstrap, delete_key, fingerprint, minion_id, public_key, reject_key,
};
use saltern_model::key::KeyState;
use saltern_store::command::{Command, KeyCommand, Reply};
use saltern_wire::crypto::Fingerprint;

const DAY_SECONDS: u64 = 24 * 3600;

/// Returns a replica on which a second key has been accepted for `web-1`, which denied the first.
fn replica_with_replaced_key(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["db-1", "web-1"]);
    replica.advance_seconds(30 * DAY_SECONDS);

    let minion = minion_id("web-1");
    let public_key = public_key("web-1", 1);
    let keys = vec![(minion.clone(), public_key.fingerprint())];
    replica.run(Command::Key(KeyCommand::Submit { minion, public_key, source: None })).unwrap();
    replica.run(Command::Key(KeyCommand::Accept { keys, by: "ops".into() })).unwrap();
    replica
}

fn delete_minions(keys: &[(&str, Fingerprint)]) -> Command {
    let keys = keys.iter().map(|(name, key)| (minion_id(name), *key)).collect();
    Command::Key(KeyCommand::Delete { keys, by: "ops".into(), whole_minions: true })
}

fn state_of(replica: &TestReplica, name: &str) -> Option<KeyState> {
    replica.tables.key(&minion_id(name)).map(|key| key.state)
}

#[test]
fn a_revocation_that_would_miss_the_new_key_is_refused() {
    let storage = TestStorage::memory();
    let mut replica = replica_with_replaced_key(&storage);
    let selected = [("db-1", fingerprint("db-1")), ("web-1", fingerprint("web-1"))];

    for command in [delete_minions(&selected), reject_key("web-1")] {
        let refusal = replica.run(command).unwrap_err().to_string();
        assert!(refusal.contains("web-1 has another key"), "{refusal}");
    }
    assert_eq!(state_of(&replica, "db-1"), Some(KeyState::Accepted));

    let new_key = ("web-1", public_key("web-1", 1).fingerprint());
    replica.run(delete_minions(&[selected[1], new_key])).unwrap();
    assert_eq!(state_of(&replica, "web-1"), None);
}

#[test]
fn a_denied_key_can_be_deleted_alone() {
    let storage = TestStorage::memory();
    let mut replica = replica_with_replaced_key(&storage);

    let deleted = replica.run(delete_key("web-1"));

    assert!(matches!(deleted, Ok(Reply::Keys(keys)) if keys.len() == 1));
    assert_eq!(state_of(&replica, "web-1"), Some(KeyState::Accepted));
}

#[test]
fn a_displaced_key_is_kept_for_a_week_from_its_displacement() {
    for (days, kept) in [(6, 1), (8, 0)] {
        let mut replica = replica_with_replaced_key(&TestStorage::memory());
        replica.advance_seconds(days * DAY_SECONDS);
        replica.run(Command::Tick).unwrap();

        let deleted = replica.run(delete_key("web-1"));

        assert!(matches!(deleted, Ok(Reply::Keys(keys)) if keys.len() == kept), "{days}");
    }
}
