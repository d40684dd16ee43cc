//! Tests that a master queues a fleet that attaches all at once, instead of being overloaded.

use super::*;
use saltern_pubsub::channel::SessionError;
use saltern_store::command::{Command, SettingsCommand};
use saltern_wire::handshake::slot::Ticket;
use tokio::task::JoinSet;

/// The configured limit on attaching minions per second.
const RATE: u32 = 50;

fn credentials(name: &str) -> MinionCredentials {
    let expectation = MasterRequirements {
        ca: ca().public_key().fingerprint(),
        cluster: Some(CLUSTER),
        generation_min: 1,
    };
    MinionCredentials { identity: key_of(name), minion: id(name), expectation }
}

/// Connects the minion `name` to the first master once, presenting `ticket` if it has one.
async fn dial(
    network: &MemoryNetwork,
    name: &str,
    ticket: Option<Ticket>,
) -> Result<Dialled, SessionError> {
    let link = network.host(name).dial(&Address::new("m1", 4506)).await.expect("a master listens");
    Dialled::open_at_slot(link, &credentials(name), ticket, &SystemEntropy, Duration::from_secs(5))
        .await
}

/// Attaches the minion `name` as a real minion would, coming back later whenever the master's
/// admission queue tells it to.
///
/// Returns the number of connection attempts and the monotonic time at which the minion was
/// admitted.
async fn attach_through_queue(
    network: MemoryNetwork,
    clock: Arc<dyn saltern_wire::io::Clock>,
    name: String,
) -> (u32, Duration) {
    let mut attempts = 0;
    let mut ticket = None;
    let session = loop {
        attempts += 1;
        match dial(&network, &name, ticket).await {
            Ok(session) => break session,
            Err(SessionError::Slot { slot, .. }) => {
                ticket = slot.ticket;
                tokio::time::sleep(Duration::from_millis(slot.wait_ms.into())).await;
            }
            Err(error) => panic!("{name}: {error}"),
        }
    };

    let mut minion = Minion { session, sequence: 0 };

    // Attach, and wait for the grant (the permission to subscribe to broadcasts), which shows that
    // the master has admitted the minion.
    let attach = Attach {
        version: "1.0".into(),
        incarnation: 1,
        master_list: None,
        facts_digest: [0; 32],
        credit: false,
        role: SessionRole::default(),
        level: 1,
        agent: Default::default(),
        ping_interval_ms: None,
        token_proof: None,
    };

    minion.session.sender.send(&ToMaster::Attach(attach)).await.expect("it listens");
    minion.wait_for_grant().await;
    (attempts, clock.monotonic())
}

/// Checks that a master admits only `RATE` minions per second when 200 connect at once. Each of the
/// others gets a slot, which is a time at which to come back, and is admitted then.
#[tokio::test(start_paused = true)]
async fn a_fleet_that_comes_at_once_gets_slots_and_no_timeouts() {
    let cluster = SessionTestCluster::with_settings(
        1,
        Settings { attach_per_second: RATE, ..Settings::default() },
    )
    .await;
    let master = &cluster.masters[0];
    let names: Vec<_> = (0..200).map(|number| format!("web-{number}")).collect();
    for name in &names {
        master.consensus.enrol(&id(name), &key_of(name));
    }

    // Wait for the rate setting to take effect. The master reads it ten times per second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let clock: Arc<dyn saltern_wire::io::Clock> = Arc::new(master.consensus.clock());
    let began = clock.monotonic();
    let mut fleet = JoinSet::new();
    for name in names {
        fleet.spawn(attach_through_queue(cluster.network.clone(), Arc::clone(&clock), name));
    }

    // No minion may be moved back to this master while others wait.
    assert!(!master.sessions.are_minions_waiting());
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(master.sessions.are_minions_waiting());

    let mut attached = Vec::new();
    while let Some(minion) = fleet.join_next().await {
        attached.push(minion.expect("no minion failed"));
    }

    assert!(
        attached.iter().all(|(attempts, _)| *attempts <= 2),
        "a minion connects at most twice: to get a time slot, and at that time"
    );
    let took = attached
        .iter()
        .map(|(_, admitted_at)| admitted_at.saturating_sub(began))
        .max()
        .expect("the fleet is not empty");

    // The master admits 50 minions at once and then 50 per second, so 200 minions take about 3 s.
    assert!((2_900..=3_500).contains(&took.as_millis()), "{took:?}");

    // `entered` counts the minions admitted at once, `given` the slots handed out, and `taken` the
    // slots that were used.
    let queue = master.sessions.queue();
    assert_eq!(
        (queue.counts.entered, queue.counts.given),
        (u64::from(RATE), 200 - u64::from(RATE))
    );
    assert_eq!((queue.counts.taken, queue.counts.expired), (queue.counts.given, 0), "{queue:?}");
    assert_eq!((queue.waiting, queue.rate as u32), (0, RATE));

    tokio::time::sleep(Duration::from_secs(11)).await;
    assert!(!master.sessions.are_minions_waiting());
}

#[tokio::test(start_paused = true)]
async fn the_reconnect_window_is_capped_by_its_setting() {
    let cluster = SessionTestCluster::new(1).await;
    let master = &cluster.masters[0];
    let mut minions = Vec::new();
    for number in 0..3 {
        minions.push(cluster.join(0, &format!("web-{number}")).await);
    }

    let set = |name: &str, value: u64| {
        let command = SettingsCommand::Set { name: name.into(), value: value.into() };
        master.consensus.apply(Command::Settings(command), None).applied.expect("a setting");
    };
    set("attach_per_second", 1);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(
        master.sessions.reconnect_window().as_millis(),
        2_000,
        "one minion fits the burst, and the other two take a second each"
    );

    set("reconnect_window_ms_max", 500);
    assert_eq!(master.sessions.reconnect_window().as_millis(), 500);
    set("reconnect_window_ms_max", 0);
    assert_eq!(master.sessions.reconnect_window(), Duration::ZERO);
}

/// Checks that a host that collects admission slots (times at which to come back to a busy master)
/// without using them is reported, and does not delay a real minion.
#[tokio::test(start_paused = true)]
async fn a_source_that_hoards_slots_is_named_and_delays_no_minion() {
    let cluster = SessionTestCluster::with_settings(
        1,
        Settings { attach_per_second: RATE, ..Settings::default() },
    )
    .await;
    let master = &cluster.masters[0];
    master.consensus.enrol(&id("web-1"), &key_of("web-1"));

    // Wait for the rate setting to take effect.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut notices = master.rejections.subscribe();

    // A rogue host connects repeatedly, sends only the first handshake message, and disconnects.
    for _ in 0..1_500 {
        let mut link = cluster
            .network
            .host("rogue")
            .dial(&Address::new("m1", 4506))
            .await
            .expect("it listens");

        // The first handshake message is an arbitrary 32-byte key, followed by the version.
        let mut hello = vec![7; 32];
        hello.push(saltern_wire::handshake::SESSION_VERSION);
        link.sender.send(hello.into()).await.expect("it listens");

        // Wait for the master's response, whatever it is.
        let _ = link.receiver.recv().await;
        drop(link);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    let notice = notices.try_recv().expect("the source is named");
    assert_eq!(
        (notice.data["kind"].as_str(), notice.data["who"].as_str()),
        (Some("slots_wasted"), Some("rogue"))
    );

    // A real minion is still admitted at its first attempt.
    let (attempts, _) = attach_through_queue(
        cluster.network.clone(),
        Arc::new(master.consensus.clock()),
        "web-1".into(),
    )
    .await;
    assert_eq!(attempts, 1, "the minion was made to wait: {:?}", master.sessions.queue());

    // The rogue host holds only a few slots, despite its 1,500 connections.
    assert!(master.sessions.queue().waiting <= 16, "{:?}", master.sessions.queue());
}
