//! Tests of expiry on a real master whose clock jumps.

use super::*;
use crate::cluster::Member;
use saltern_consensus::testing::{SetClock, SingleMaster};
use saltern_store::clock::ClockCommand;
use saltern_store::command::Command;

/// A jump that is longer than any row is kept, in milliseconds.
const JUMP_MS: u64 = 3650 * DAY_MS;

#[tokio::test(start_paused = true)]
async fn a_jump_of_the_clocks_deletes_no_row_until_it_is_confirmed() {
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
    let interval = Duration::from_millis(MINUTE_MS);
    let rows = [(START - MINUTE_MS, vec![1.0])];
    store.insert(WEB, &minion(WEB), &schema("load"), interval, &rows, &[]).unwrap();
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
