//! Tests of how the state machine keeps the answers that hosts gave to their templates.

use crate::wording::refusal_kind;
use crate::world::{TestReplica, TestStorage, bootstrap, delete_key, minion_id, report_grains};
use saltern_store::command::{Command, MinionCommand, RefusalKind};
use saltern_store::kv::{Direction, KeyRange, Table};
use saltern_wire::function::Invocation;
use saltern_wire::limits::TEMPLATE_ANSWERS_BYTES_MAX;
use saltern_wire::opaque::Opaque;
use saltern_wire::template_answers::{CallDigest, TemplateAnswers};
use saltern_wire::{Ordinal, Value};

fn question() -> Invocation {
    Invocation::from_words("cmd.run", &["nproc".into()]).unwrap()
}

/// Returns the command with which `minion` reports one `answer`.
pub fn report(minion: Ordinal, answer: &str) -> Command {
    let calls = [(CallDigest::of(&question()), answer.into())].into();
    let answers = Opaque::new(&TemplateAnswers { calls, ..TemplateAnswers::default() });
    Command::Minion(MinionCommand::TemplateAnswers { minion, answers })
}

fn answer_of(replica: &TestReplica, name: &str) -> Option<Value> {
    replica.tables.template_answers(&minion_id(name)).unwrap()?.answer(&question()).cloned()
}

/// Returns a replica with the minions `web` and `db`, and the ordinal of `web`, which has answered.
fn with_answer(storage: &TestStorage) -> (TestReplica, Ordinal) {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web", "db"]);
    replica.run(report_grains("web", 1, "Debian")).unwrap();
    let web = replica.tables.ordinal_of(&minion_id("web")).unwrap();
    replica.run(report(web, "2")).unwrap();
    (replica, web)
}

#[test]
fn a_report_within_the_limit_replaces_the_answers_of_its_minion_without_an_event() {
    let storage = TestStorage::memory();
    let (mut replica, web) = with_answer(&storage);

    assert!(replica.apply(report(web, "4")).effects.is_empty());
    let refusal = replica.run(report(web, &"x".repeat(TEMPLATE_ANSWERS_BYTES_MAX)));

    assert!(refusal_kind(&refusal) == Some(RefusalKind::Limit), "{refusal:?}");
    assert_eq!(answer_of(&replica, "web"), Some("4".into()));
    assert_eq!(answer_of(&replica, "db"), None);
}

#[test]
fn answers_survive_new_grains_but_not_a_reinstallation() {
    let storage = TestStorage::memory();
    let (mut replica, _) = with_answer(&storage);

    replica.run(report_grains("web", 1, "Ubuntu")).unwrap();
    assert!(answer_of(&replica, "web").is_some());

    replica.run(report_grains("web", 2, "Ubuntu")).unwrap();
    assert_eq!(answer_of(&replica, "web"), None);
}

#[test]
fn a_deleted_key_leaves_no_answers_in_the_tables() {
    let storage = TestStorage::memory();
    let (mut replica, web) = with_answer(&storage);
    let db = replica.tables.ordinal_of(&minion_id("db")).unwrap();
    replica.run(report(db, "of db")).unwrap();

    replica.run(delete_key("web")).unwrap();

    assert!(refusal_kind(&replica.run(report(web, "4"))) == Some(RefusalKind::NotFound));
    replica.tables.flush().unwrap();
    drop(replica);
    let kv = storage.engine.open_state(&storage.dir("state").join("state-1")).unwrap();
    let rows = kv.scan(Table::Facts, &KeyRange::all(), Direction::Forward, usize::MAX).unwrap();
    let contains =
        |row: &[u8], text: &str| row.windows(text.len()).any(|window| window == text.as_bytes());
    let records: Vec<_> =
        rows.iter().filter(|(_, row)| contains(row, "withheld_options")).collect();
    assert!(matches!(records[..], [(_, row)] if contains(row, "of db")), "{records:?}");
}
