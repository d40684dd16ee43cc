//! Tests of several masters that read each other's rows, over links that can be cut.

use super::*;
use crate::replication::{PeerError, Peers, Puller};
use saltern_consensus::mesh::MeshError;
use saltern_consensus::mesh::statistics::{StatisticsReply, StatisticsRequest};
use std::collections::BTreeSet;

#[derive(Default)]
struct Network {
    stores: BTreeMap<MasterId, Statistics>,
    /// The pairs of masters that cannot reach each other, in both orders.
    cut: BTreeSet<(MasterId, MasterId)>,
    /// The number of rows that have been requested from feeds.
    fetched: usize,
}

/// The links from one master to the others.
struct Links {
    from: MasterId,
    network: Arc<Mutex<Network>>,
}

#[async_trait::async_trait]
impl Peers for Links {
    fn masters(&self) -> BTreeSet<MasterId> {
        self.network.lock().stores.keys().copied().collect()
    }

    async fn call(
        &self,
        peer: MasterId,
        request: StatisticsRequest,
    ) -> Result<StatisticsReply, PeerError> {
        let store = {
            let mut network = self.network.lock();
            if network.cut.contains(&(self.from, peer)) {
                let cause = "the link is cut".into();
                return Err(PeerError::Mesh(MeshError::Unreachable { to: peer, cause }));
            }
            if let StatisticsRequest::Fetch(rows) = &request {
                network.fetched += rows.len();
            }
            network.stores[&peer].clone()
        };

        let reply = store.handle_peer_request(self.from, request).await;
        reply.map_err(|error| PeerError::Failed(error.to_string()))
    }
}

/// A cluster of stores. Masters are given by their index.
struct Masters {
    clock: Arc<TestClock>,
    network: Arc<Mutex<Network>>,
    all: Vec<Master>,
}

impl Masters {
    /// Starts `count` masters, and lets them find each other.
    async fn start(count: usize) -> Self {
        let mut masters =
            Self { clock: TestClock::start(), network: Arc::default(), all: Vec::new() };
        for index in 0..count {
            masters.start_empty(index);
        }
        masters.settle().await;
        masters
    }

    /// Adds the master `index`, or replaces its database with an empty one.
    fn start_empty(&mut self, index: usize) {
        let master = Master::in_memory(index as u64 + 1, &self.clock);
        self.network.lock().stores.insert(master.store.id(), master.store.clone());
        if index < self.all.len() {
            self.all[index] = master;
        } else {
            self.all.push(master);
        }
    }

    fn cut(&self, a: usize, b: usize) {
        let ids = [a, b].map(|index| self.all[index].store.id());
        self.network.lock().cut.extend([(ids[0], ids[1]), (ids[1], ids[0])]);
    }

    fn heal(&self) {
        self.network.lock().cut.clear();
    }

    /// Performs one round on the master `index`, as if it had just been restarted. Returns whether
    /// it is still behind.
    async fn round(&self, index: usize) -> bool {
        let store = self.all[index].store.clone();
        let links = Links { from: store.id(), network: Arc::clone(&self.network) };
        Puller::new(store, Arc::new(links)).round().await.unwrap()
    }

    /// Lets all masters catch up, often enough for a row to pass through each of them.
    async fn settle(&self) {
        for _ in &self.all {
            for index in 0..self.all.len() {
                while self.round(index).await {}
            }
        }
    }

    /// Checks that the master `index` has the same history of `ordinal` as the first master.
    fn assert_same_history(&self, index: usize, ordinal: Ordinal) {
        let [first, other] = [&self.all[0].store, &self.all[index].store];
        assert!(first.newest(ordinal).unwrap().is_some());
        assert_eq!(other.newest(ordinal).unwrap(), first.newest(ordinal).unwrap());
        for resolution in [Resolution::Fine, Resolution::Coarse] {
            let rows = |store: &Statistics| store.rows(ordinal, 0, u64::MAX, resolution).unwrap();
            assert_eq!(rows(other), rows(first));
        }
    }
}

#[tokio::test]
async fn every_master_fetches_each_row_once_and_knows_where_it_arrived() {
    let masters = Masters::start(3).await;
    let mut sent = report(START, &schema("load"), &times_until(START, MINUTE_MS, 10));
    sent.problems.push(problem());
    masters.all[0].send(WEB, sent).await.unwrap();

    masters.settle().await;

    assert_eq!(masters.network.lock().fetched, 2 * 10);
    for index in [1, 2] {
        masters.assert_same_history(index, WEB);
        let master = &masters.all[index];
        assert!(master.listed(FeedScope::Own).is_empty());

        let feed = master.store.feed(FeedPosition::default(), 99, FeedScope::All).unwrap();
        let last = feed.entries.last().unwrap();
        assert_eq!(last.received_by, MasterId(1));
        assert_eq!(last.received_at, masters.all[0].store.feed_head());
    }
}

#[tokio::test]
async fn rows_that_a_dead_master_gave_to_one_master_reach_the_others() {
    let masters = Masters::start(3).await;
    masters.all[0].send_rows(WEB, &times_until(START, MINUTE_MS, 30)).await;
    masters.round(1).await;

    masters.cut(0, 1);
    masters.cut(0, 2);
    masters.settle().await;

    masters.assert_same_history(2, WEB);
}

#[tokio::test]
async fn a_minion_that_moves_leaves_neither_a_gap_nor_a_double_row() {
    let masters = Masters::start(3).await;
    let minion_now = START - DAY_MS;
    let sampled = times_until(minion_now, MINUTE_MS, 15);

    // The two masters shift the same rows differently.
    let before = report(minion_now, &schema("load"), &sampled[..12]);
    masters.all[0].send(WEB, before).await.unwrap();
    let after = report(minion_now + 300, &schema("load"), &sampled[2..]);
    masters.all[1].send(WEB, after).await.unwrap();
    masters.settle().await;

    for master in &masters.all {
        let rows = master.store.rows(WEB, 0, u64::MAX, Resolution::Fine).unwrap();
        assert_eq!(rows.iter().map(|row| row.sampled_ms).collect::<Vec<_>>(), sampled);
    }
}

#[tokio::test]
async fn a_partition_of_an_hour_leaves_no_gap_on_either_side() {
    let masters = Masters::start(3).await;
    masters.cut(0, 2);
    masters.cut(1, 2);

    for _ in 0..60 {
        masters.clock.advance(MINUTE_MS);
        let now_ms = masters.all[0].store.now_ms();
        masters.all[0].send_rows(WEB, &[now_ms]).await;
        masters.all[2].send_rows(DB, &[now_ms]).await;
        masters.settle().await;
    }
    assert!(masters.all[2].times(WEB, Resolution::Fine).is_empty());
    masters.heal();
    masters.settle().await;

    let hour = times_until(START + HOUR_MS, MINUTE_MS, 60);
    for master in &masters.all {
        assert_eq!(master.times(WEB, Resolution::Fine), hour);
        assert_eq!(master.times(DB, Resolution::Fine), hour);
    }
}

#[tokio::test]
async fn a_new_master_follows_the_present_while_it_copies_the_past() {
    let mut masters = Masters::start(2).await;
    masters.all[0].insert(WEB, &times_until(START - MINUTE_MS, 20 * MINUTE_MS, 34 * 72));

    // These hosts are dead, and have more schemas than one response holds.
    let dead: Vec<_> = (10..50).map(Ordinal).collect();
    for &ordinal in &dead {
        masters.all[0].insert(ordinal, &times_until(START - 9 * DAY_MS - 1, MINUTE_MS, 2));
    }

    masters.start_empty(2);
    assert!(masters.round(2).await);
    masters.all[0].send_rows(WEB, &[START]).await;
    assert!(masters.round(2).await);
    assert!(masters.all[2].store.status().is_copying);
    assert_eq!(masters.all[2].store.newest_row(WEB).unwrap().unwrap().time_ms, START);

    masters.settle().await;
    assert!(!masters.all[2].store.status().is_copying);
    for ordinal in dead.into_iter().chain([WEB]) {
        masters.assert_same_history(2, ordinal);
    }
}

#[tokio::test]
async fn a_copy_from_a_master_that_is_new_itself_is_not_taken_for_the_history() {
    let mut masters = Masters::start(1).await;
    masters.all[0].insert(WEB, &times_until(START, DAY_MS, 30));
    masters.start_empty(1);
    masters.start_empty(2);

    masters.cut(0, 1);
    masters.cut(0, 2);
    masters.settle().await;
    masters.heal();
    masters.settle().await;

    masters.assert_same_history(1, WEB);
    masters.assert_same_history(2, WEB);
}

#[tokio::test]
async fn a_master_that_lost_its_database_gets_the_history_back_and_is_followed_again() {
    let mut masters = Masters::start(2).await;
    masters.all[1].send_rows(WEB, &times_until(START, MINUTE_MS, 10)).await;
    masters.settle().await;

    // The clock stands still, so the new feed begins before the first master's cursor.
    masters.start_empty(1);
    masters.all[1].send_rows(DB, &[START]).await;
    masters.settle().await;

    masters.assert_same_history(1, WEB);
    masters.assert_same_history(1, DB);
}

#[tokio::test]
async fn a_master_that_was_away_for_longer_than_the_feed_reaches_copies_the_rest() {
    let masters = Masters::start(2).await;
    masters.cut(0, 1);
    for _ in 0..5 {
        masters.clock.advance(DAY_MS);
        masters.all[0].send_rows(WEB, &[masters.all[0].store.now_ms()]).await;
        masters.all[0].store.keep_up().unwrap();
    }

    masters.heal();
    masters.settle().await;

    assert_eq!(masters.all[1].times(WEB, Resolution::Coarse).len(), 5);
    masters.assert_same_history(1, WEB);
}

#[tokio::test]
async fn a_master_without_room_catches_up_later_and_skips_deleted_minions() {
    let masters = Masters::start(2).await;
    masters.all[0].send_rows(WEB, &[START]).await;
    masters.all[0].send_rows(DB, &[START]).await;
    let late = &masters.all[1];

    late.cluster.conditions.lock().is_disk_low = true;
    masters.settle().await;
    assert!(late.store.hosts().is_empty());

    let minions = BTreeMap::from([(DB, None)]);
    *late.cluster.conditions.lock() = Conditions { minions, ..Conditions::default() };
    masters.settle().await;
    late.cluster.conditions.lock().minions.clear();
    assert_eq!(late.store.hosts(), [(WEB, START)]);
}
