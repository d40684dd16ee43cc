//! Tests of the search for jobs, which skips jobs with the help of a catalog in memory.

use crate::world::{TestReplica, TestStorage, outcome, record_return, return_parts};
use roaring::RoaringBitmap;
use saltern_model::job::JobOutcome;
use saltern_store::command::Command;
use saltern_store::view::JobSearch;
use saltern_wire::JobId;

fn open(replica: &mut TestReplica, minions: &[u32]) -> JobId {
    replica.advance_seconds(1);
    replica.open_job(0, minions)
}

fn record(replica: &mut TestReplica, jid: JobId, minion: u32, success: bool) {
    replica.run(record_return(minion, return_parts(jid, &outcome("x", success)))).unwrap();
}

/// Returns all jobs that `search` does not skip, reading them in pages of two.
fn found(replica: &TestReplica, search: &JobSearch<'_>) -> Vec<JobId> {
    let mut jids = Vec::new();
    loop {
        let page = replica.tables.search_jobs(jids.last().copied(), 2, search, |_| true).unwrap();
        jids.extend(page.iter().map(|job| job.jid));
        if page.len() < 2 {
            return jids;
        }
    }
}

fn with_outcome(replica: &TestReplica, outcome: JobOutcome) -> Vec<JobId> {
    found(replica, &JobSearch { outcome: Some(outcome), ..JobSearch::default() })
}

#[test]
fn a_search_follows_jobs_from_opening_to_deletion() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.enrol(&["a"]);
    let [good, bad, late] = [(); 3].map(|()| open(&mut replica, &[1]));
    record(&mut replica, good, 1, true);
    record(&mut replica, bad, 1, false);
    assert_eq!(with_outcome(&replica, JobOutcome::Running), [late]);
    assert_eq!(with_outcome(&replica, JobOutcome::Succeeded), [good]);

    let opened = replica.tables.job_opened_at(&bad).unwrap();
    let any = JobSearch::default();
    assert_eq!(found(&replica, &JobSearch { since: opened, until: opened, ..any }), [bad]);
    assert_eq!(replica.tables.search_jobs(None, 9, &any, |_| false).unwrap(), []);
    assert_eq!(found(&replica, &JobSearch { is_scheduled: Some(true), ..any }), []);

    replica.advance_seconds(3 * 3600);
    replica.run(Command::Tick).unwrap();
    assert_eq!(with_outcome(&replica, JobOutcome::Incomplete), [late]);
    assert_eq!(with_outcome(&replica, JobOutcome::Failed), [bad]);

    record(&mut replica, late, 1, false);
    assert_eq!(with_outcome(&replica, JobOutcome::Incomplete), []);
    assert_eq!(with_outcome(&replica, JobOutcome::Failed), [late, bad]);

    replica.advance_seconds(23 * 3600);
    replica.run(Command::Tick).unwrap();
    assert_eq!(found(&replica, &any), [late]);
}

#[test]
fn a_search_misses_no_job_while_the_catalog_is_filled() {
    let storage = TestStorage::memory();
    let mut replica = TestReplica::new(&storage);
    replica.enrol(&["busy", "quiet"]);
    let oldest = open(&mut replica, &[1, 2]);
    for _ in 0..150 {
        let jid = open(&mut replica, &[1]);
        record(&mut replica, jid, 1, true);
    }
    let quiet = RoaringBitmap::from([2]);
    let search = JobSearch { minions: Some(&quiet), ..JobSearch::default() };
    assert_eq!(found(&replica, &search), [oldest]);

    drop(replica.tables);
    replica.tables = storage.open_tables();
    let newest = open(&mut replica, &[2]);
    assert!(replica.tables.can_fill_job_catalog());
    while replica.tables.can_fill_job_catalog() {
        let jids = found(&replica, &search);
        assert_eq!((jids.first(), jids.last()), (Some(&newest), Some(&oldest)));
        assert_eq!(found(&replica, &JobSearch::default()).len(), 152);
        replica.tables.fill_job_catalog().unwrap();
    }

    assert_eq!(found(&replica, &search), [newest, oldest]);
    assert_eq!(with_outcome(&replica, JobOutcome::Running), [newest, oldest]);
}
