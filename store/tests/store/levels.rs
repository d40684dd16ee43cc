//! Tests of the feature level. It only rises, and data from a newer build is not reported as
//! corrupt.

use crate::entry::{Entry, OF_A_NEWER_BUILD, entries};
use crate::world::{Bench, World, bootstrap_at, deliver, outcome, parts, record, take};
use saltern_store::command::{Command, Reply};
use saltern_store::{FlushBy, Log, LogEntry, StoreError, StoreHealth, Tables, Verdict};
use saltern_wire::job::{Progress, Recorded};
use saltern_wire::level::{LEVEL, LEVEL_NOT_BOOTSTRAPPED};
use std::sync::mpsc;

#[test]
fn the_level_rises_and_never_falls() {
    for storage in Bench::both() {
        let mut replica = World::new(&storage);
        replica.run(bootstrap_at(LEVEL_NOT_BOOTSTRAPPED)).unwrap();
        assert_eq!(replica.state.level(), LEVEL_NOT_BOOTSTRAPPED);

        replica.run(Command::Level { level: LEVEL }).unwrap();
        replica.run(Command::Level { level: LEVEL_NOT_BOOTSTRAPPED }).unwrap();
        assert_eq!(replica.state.level(), LEVEL, "{}: an old proposal comes late", storage.name);

        replica.state.flush().unwrap();
        drop(replica);
        assert_eq!(storage.state().level(), LEVEL, "{}", storage.name);
    }
}

#[test]
fn a_first_master_brings_its_own_level() {
    let mut replica = World::new(&Bench::memory());
    replica.run(bootstrap_at(LEVEL)).unwrap();
    assert_eq!(replica.state.level(), LEVEL);
}

#[test]
fn acceptances_and_returns_of_one_entry_mean_what_two_entries_mean() {
    let [mut apart, mut together] =
        [Bench::memory(), Bench::memory()].map(|storage| World::new(&storage));
    let mut jids = Vec::new();
    for replica in [&mut apart, &mut together] {
        replica.run(bootstrap_at(LEVEL_NOT_BOOTSTRAPPED)).unwrap();
        replica.enrol(&["web1", "web2"]);
        jids.push(replica.open(1, &[1, 2]));
    }

    assert_eq!(jids[0], jids[1]);
    let jid = jids[0];
    apart.run(take(jid, 1)).unwrap();
    apart.run(record(2, parts(jid, &outcome("true", true)))).unwrap();
    assert_eq!(
        together.run(deliver(jid, 1, 2)).unwrap(),
        Reply::Recorded(vec![Recorded::Committed])
    );
    assert_eq!(together.state.progress(&jid).unwrap(), apart.state.progress(&jid).unwrap());

    // One entry may contain both the acceptance and the return of the same minion.
    together.run(deliver(jid, 1, 1)).unwrap();
    let all = together.state.progress(&jid).unwrap();
    assert!(all.iter().all(|(_, _, progress)| *progress == Progress::Returned), "{all:?}");
    assert!(together.state.open_jobs().is_empty(), "the job is done");
}

#[test]
fn a_level_that_this_build_does_not_know_stops_it_and_is_not_corruption() {
    for storage in Bench::both() {
        let health = StoreHealth::new();
        let mut replica = World::new(&storage);
        replica.run(bootstrap_at(LEVEL)).unwrap();
        replica.state.flush().unwrap();
        replica.state = {
            drop(replica.state);
            Tables::open(storage.engine.clone(), &storage.dir("state"), health.clone()).unwrap()
        };

        // Apply an entry that raises the level beyond that of this build.
        let item = replica.item(Command::Level { level: LEVEL + 1 });
        let refused = replica.state.apply(&[item]).unwrap_err();
        assert!(matches!(refused, StoreError::Newer(_)), "{}: {refused}", storage.name);

        let message = health.newer().unwrap();
        let expected = format!("feature level {}", LEVEL + 1);
        assert!(
            message.contains(&expected)
                && message.contains("log entry 2")
                && message.contains("Nothing is"),
            "{message}"
        );
        assert_eq!(
            (health.cause(), health.failure()),
            (None, None),
            "nothing is wrong with the data"
        );

        let tick = replica.item(Command::Tick);
        assert!(
            matches!(replica.state.apply(&[tick]), Err(StoreError::Broken)),
            "nothing behind it is applied"
        );
    }
}

#[test]
fn a_log_of_a_newer_build_is_refused_by_name() {
    for storage in Bench::both() {
        let dir = storage.dir("log");
        let open =
            || Log::<Entry>::open(&*storage.engine, &dir, FlushBy::Caller, StoreHealth::new());
        let log = open().unwrap();
        let (sender, durable) = mpsc::channel();
        let mut written = entries(1..=3);
        written[2].text = OF_A_NEWER_BUILD.into();
        assert!(Entry::newer(&written[2].encode()).is_some());

        log.append(written, Box::new(move |done| sender.send(done).unwrap()));
        durable.recv().unwrap().unwrap();
        drop(log);
        let Err(StoreError::Newer(newer)) = open().map(drop) else {
            panic!("{}: it is opened", storage.name)
        };

        assert!(
            newer.what.contains("log entry 3") && newer.needs.contains("format version 9"),
            "{newer}"
        );

        // The offline check also reports a newer format, and not corruption.
        let report = saltern_store::check::<Entry>(&*storage.engine, &storage.dir("")).unwrap();
        assert!(report.is_newer() && report.cause().is_none(), "{report:?}");
        assert!(
            report
                .items
                .iter()
                .any(|item| item.name == "the log" && item.verdict == Verdict::Newer)
        );
    }
}
