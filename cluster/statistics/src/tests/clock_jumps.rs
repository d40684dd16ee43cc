//! Tests of expiry on a real master whose clock jumps.

use super::*;
use crate::cluster::Member;
use crate::cutoffs::Cutoffs;
use saltern_consensus::testing::{SetClock, SingleMaster};
use saltern_store::clock::ClockCommand;
use saltern_store::command::Command;

/// A jump that is longer than any row is kept, in milliseconds.
const JUMP_MS: u64 = 3650 * DAY_MS;

/// Starts a master at [`START`], with a store that has no rows.
async fn start() -> (Arc<SetClock>, SingleMaster, Statistics) {
    let clock = Arc::new(SetClock::default());
    clock.set(START);
    let master = SingleMaster::start_with(Arc::clone(&clock) as Arc<dyn Clock>).await;
    let dir = Path::new("/missing");
    let store = Statistics::closed(
        StoreConfig { bytes_max: u64::MAX },
        Arc::new(Member { consensus: master.consensus.clone(), data_dir: dir.into() }),
        Arc::new(MemoryEngine::new()),
        dir,
        DiskWork::InPlace,
    );
    store.repair();
    (clock, master, store)
}

/// Stores a row of the host [`WEB`] at `time_ms`, with the schema `name`.
fn insert(store: &Statistics, name: &str, time_ms: u64) {
    let interval = Duration::from_millis(MINUTE_MS);
    let rows = [(time_ms, vec![1.0])];
    store.insert(WEB, &minion(WEB), &schema(name), interval, &rows, &[]).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_jump_of_the_clocks_deletes_no_row_until_it_is_confirmed() {
    let (clock, master, store) = start().await;
    insert(&store, "load", START - MINUTE_MS);
    let rows_after_upkeep = || {
        store.keep_up().unwrap();
        store.rows(WEB, 0, u64::MAX, Resolution::Fine).unwrap().len()
    };

    // The upkeep runs both before and after the jump has reached the log.
    clock.set(START + JUMP_MS);
    assert_eq!(rows_after_upkeep(), 1);
    master.consensus.adjust_to_median_clock();
    master.apply(Command::Tick).await;
    assert_eq!(rows_after_upkeep(), 1);

    master.apply(Command::Clock(ClockCommand::Confirm { jump_ms: JUMP_MS })).await;
    assert_eq!(rows_after_upkeep(), 0);
    assert!(store.hosts().is_empty());
}

#[tokio::test(start_paused = true)]
async fn rows_from_during_a_jump_are_kept_for_their_full_time_after_its_confirmation() {
    let (clock, master, store) = start().await;
    clock.set(START + JUMP_MS);
    master.consensus.adjust_to_median_clock();
    master.apply(Command::Tick).await;
    let times = [START + 10_000, START + 20_000];
    insert(&store, "former", times[0]);
    insert(&store, "load", times[1]);

    // A follower may learn the leader's time before it has applied the confirmation.
    assert!(store.cluster().cutoffs(START + JUMP_MS).oldest_ms(Resolution::Fine) < START);

    master.apply(Command::Clock(ClockCommand::Confirm { jump_ms: JUMP_MS })).await;
    store.keep_up().unwrap();

    let rows = store.rows(WEB, 0, u64::MAX, Resolution::Fine).unwrap();
    assert_eq!(rows.iter().map(|row| row.time_ms).collect::<Vec<_>>(), times);
    assert!(store.schema(schema("former").id()).unwrap().is_some());

    // Each resolution drops the rows when they really have its age.
    let confirmed = master.consensus.tables().clock();
    for (resolution, days) in [(Resolution::Fine, 2), (Resolution::Coarse, 35)] {
        let now_ms = times[0] + JUMP_MS + days * DAY_MS;
        assert!(Cutoffs::new(now_ms - HOUR_MS, &confirmed).oldest_ms(resolution) < times[0]);
        assert!(Cutoffs::new(now_ms + HOUR_MS, &confirmed).oldest_ms(resolution) > times[1]);
    }
}
