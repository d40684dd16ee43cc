//! Tests of the cluster's feature level, the version number that says which features all masters
//! support. It only rises, and data from a newer build is not reported as corrupt.

use crate::entry::{Entry, NEWER_BUILD_TEXT, entries};
use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap_at, deliver, outcome, record_return,
    return_parts,
};
use saltern_store::command::{Command, Reply};
use saltern_store::{CheckVerdict, FlushBy, Log, LogEntry, StoreError, StoreHealth, Tables};
use saltern_wire::feature_level::{LEVEL, LEVEL_NOT_BOOTSTRAPPED};
use saltern_wire::job::{Progress, ReturnVerdict};
use std::sync::mpsc;

#[test]
fn the_level_rises_and_never_falls() {
    for storage in TestStorage::both() {
        let mut replica = TestReplica::new(&storage);
        replica.run(bootstrap_at(LEVEL_NOT_BOOTSTRAPPED)).unwrap();
        assert_eq!(replica.tables.level(), LEVEL_NOT_BOOTSTRAPPED);

        replica.run(Command::Level { level: LEVEL }).unwrap();
        replica.run(Command::Level { level: LEVEL_NOT_BOOTSTRAPPED }).unwrap();
        assert_eq!(
            replica.tables.level(),
            LEVEL,
            "{}: a late proposal must not lower the level",
            storage.name
        );

        replica.tables.flush().unwrap();
        drop(replica);
        assert_eq!(storage.open_tables().level(), LEVEL, "{}", storage.name);
    }
}

#[test]
fn bootstrapping_sets_the_level_of_the_first_master() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(bootstrap_at(LEVEL)).unwrap();
    assert_eq!(replica.tables.level(), LEVEL);
}

#[test]
fn an_acceptance_and_a_return_in_one_entry_equal_two_entries() {
    let [mut apart, mut together] =
        [TestStorage::memory(), TestStorage::memory()].map(|storage| TestReplica::new(&storage));
    let mut jids = Vec::new();
    for replica in [&mut apart, &mut together] {
        replica.run(bootstrap_at(LEVEL_NOT_BOOTSTRAPPED)).unwrap();
        replica.enrol(&["web1", "web2"]);
        jids.push(replica.open_job(1, &[1, 2]));
    }

    assert_eq!(jids[0], jids[1]);
    let jid = jids[0];
    apart.run(accept_job(jid, 1)).unwrap();
    apart.run(record_return(2, return_parts(jid, &outcome("true", true)))).unwrap();
    assert_eq!(
        together.run(deliver(jid, 1, 2)).unwrap(),
        Reply::Recorded(vec![ReturnVerdict::Committed])
    );
    assert_eq!(together.tables.progress(&jid).unwrap(), apart.tables.progress(&jid).unwrap());

    // One entry may contain both the acceptance and the return of the same minion.
    together.run(deliver(jid, 1, 1)).unwrap();
    let all = together.tables.progress(&jid).unwrap();
    assert!(all.iter().all(|(_, _, progress)| *progress == Progress::Returned), "{all:?}");
    assert!(together.tables.open_jobs().is_empty(), "the job is done");
}

/// Checks that a master stops applying entries when the cluster's feature level, the version of its
/// commands and formats, exceeds `LEVEL`, the highest that this build supports.
#[test]
fn a_level_that_this_build_does_not_know_stops_it_and_is_not_corruption() {
    for storage in TestStorage::both() {
        let health = StoreHealth::new();
        let mut replica = TestReplica::new(&storage);
        replica.run(bootstrap_at(LEVEL)).unwrap();
        replica.tables.flush().unwrap();
        replica.tables = {
            drop(replica.tables);
            Tables::open(storage.engine.clone(), &storage.dir("state"), health.clone()).unwrap()
        };

        // Apply an entry that raises the level beyond that of this build.
        let item = replica.command_entry(Command::Level { level: LEVEL + 1 });
        let refused = replica.tables.apply(&[item]).unwrap_err();
        assert!(matches!(refused, StoreError::Newer(_)), "{}: {refused}", storage.name);

        let message = health.newer_build_error().unwrap();
        let expected = format!("feature level {}", LEVEL + 1);
        assert!(
            message.contains(&expected)
                && message.contains("log entry 2")
                && message.contains("nothing is"),
            "{message}"
        );
        assert_eq!(
            (health.corruption(), health.write_failure()),
            (None, None),
            "nothing is wrong with the data"
        );

        let tick = replica.command_entry(Command::Tick);
        assert!(
            matches!(replica.tables.apply(&[tick]), Err(StoreError::Broken)),
            "no later entry is applied"
        );
    }
}

/// Checks that the error for a log entry in a newer format names the entry and the format.
/// `NEWER_BUILD_TEXT` makes a test entry look as if a newer build had written it.
#[test]
fn a_log_of_a_newer_build_is_refused_by_name() {
    for storage in TestStorage::both() {
        let dir = storage.dir("log");
        let open =
            || Log::<Entry>::open(&*storage.engine, &dir, FlushBy::Caller, StoreHealth::new());
        let log = open().unwrap();
        let (sender, durable) = mpsc::channel();
        let mut written = entries(1..=3);
        written[2].text = NEWER_BUILD_TEXT.into();
        assert!(Entry::newer_format(&written[2].encode()).is_some());

        log.append(written, Box::new(move |done| sender.send(done).unwrap()));
        durable.recv().unwrap().unwrap();
        drop(log);
        let Err(StoreError::Newer(newer)) = open().map(drop) else {
            panic!("{}: opening the log must fail", storage.name)
        };

        assert!(
            newer.what.contains("log entry 3") && newer.needs.contains("format version 9"),
            "{newer}"
        );

        // The offline check also reports a newer format, and not corruption.
        let report = saltern_store::check::<Entry>(&*storage.engine, &storage.dir("")).unwrap();
        assert!(report.is_newer() && report.first_corruption().is_none(), "{report:?}");
        assert!(
            report
                .items
                .iter()
                .any(|item| item.name == "the Raft log" && item.verdict == CheckVerdict::Newer)
        );
    }
}
