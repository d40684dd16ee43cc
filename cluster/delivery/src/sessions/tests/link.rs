//! Tests that a session tells its link in time that the minion is no longer a stranger.
//!
//! A real link admits large frames only once it has sent a message to a peer that is not a
//! stranger. The in-memory link has no such limit, so the tests record what it is told.

use super::*;
use bytes::Bytes;
use saltern_consensus::admission::rejections::Reason;
use saltern_store::command::KeyCommand;
use saltern_wire::agent::AgentReport;
use saltern_wire::io::{LinkReceiver, LinkSender};

/// The number of agent reports that exceeds the burst of a session's rate limit, which allows 250.
const FLOOD_REPORTS: usize = 300;

/// The record of what the master's end of a link has been told about its peer.
#[derive(Default)]
struct Record {
    /// Whether the peer currently counts as a stranger.
    is_stranger: bool,
    /// The value of `is_stranger` at each message that was sent.
    was_stranger_at_send: Vec<bool>,
}

/// One half of a link, which keeps the [`Record`] that it shares with the other half.
struct Recording<Half> {
    inner: Half,
    record: Arc<Mutex<Record>>,
}

#[async_trait::async_trait]
impl LinkSender for Recording<Box<dyn LinkSender>> {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        let is_stranger = self.record.lock().is_stranger;
        self.record.lock().was_stranger_at_send.push(is_stranger);
        self.inner.send(message).await
    }
}

#[async_trait::async_trait]
impl LinkReceiver for Recording<Box<dyn LinkReceiver>> {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        self.inner.recv().await
    }

    fn set_stranger(&mut self, is_stranger: bool) {
        self.record.lock().is_stranger = is_stranger;
    }
}

/// Attaches the minion `name` to the only master of `cluster`, over a link that keeps `record`.
async fn attach_recorded(
    cluster: &SessionTestCluster,
    name: &str,
    record: Arc<Mutex<Record>>,
) -> Minion {
    // The master owns its listener, so the minion dials the unused address of a second master.
    let transport = cluster.network.host("m2");
    let mut listener = transport.listen(&Address::new("m2", 4506)).await.expect("a free port");
    let shared = Arc::clone(&cluster.masters[0].sessions.shared);

    tokio::spawn(async move {
        let Link { sender, receiver, peer } = listener.accept().await.expect("the minion dials");
        let link = Link {
            sender: Box::new(Recording { inner: sender, record: Arc::clone(&record) }),
            receiver: Box::new(Recording { inner: receiver, record }),
            peer,
        };
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("a free permit");
        serve_connection(shared, link, permit, CancellationToken::new()).await;
    });

    cluster.attach(1, name).await
}

#[tokio::test(start_paused = true)]
async fn the_link_learns_of_an_acceptance_before_the_minion_even_if_reading_is_paused() {
    let cluster = SessionTestCluster::new(1).await;
    let master = &cluster.masters[0];
    let record = Arc::new(Mutex::new(Record::default()));
    let mut minion = attach_recorded(&cluster, "web-1", Arc::clone(&record)).await;
    assert_eq!(minion.key_status().await, KeyStatus::Pending);

    // Exceed the rate limit with messages that get no reply. Reading then pauses for 8 ms.
    for _ in 0..FLOOD_REPORTS {
        minion.send(ToMaster::Report(AgentReport::default())).await;
    }
    tokio::time::sleep(Duration::from_millis(1)).await;
    let pauses = master.rejections.refused(Reason::SessionRate);
    assert!(pauses > 0, "reading is paused");

    // Accept the key. The clock stands still meanwhile, so the pause does not end.
    record.lock().was_stranger_at_send.clear();
    let accept = |keys| KeyCommand::Accept { keys, by: "root".into() };
    master.consensus.decide(accept, &id("web-1"), &key_of("web-1")).expect("accepted");
    assert!(matches!(minion.key_status().await, KeyStatus::Accepted { .. }));
    assert_eq!(master.rejections.refused(Reason::SessionRate), pauses, "nothing more was read");

    let was_stranger = record.lock().was_stranger_at_send.first().copied();
    assert_eq!(was_stranger, Some(false), "the key status was not sent to a stranger");
}
