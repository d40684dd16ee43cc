//! Tests that every caller of the inbox gets its own result exactly once, and that log entries
//! respect their size limits, for any mix and order of calls.

use super::*;
use saltern_consensus::replica::memory::{CLUSTER, MemoryReplica, master_key};
use saltern_store::command::{JobCommand, ProposedEvent, SettingsCommand};
use saltern_wire::crypto::Identity;
use saltern_wire::excerpt::Excerpt;
use saltern_wire::job::{Job, Outcome, OutcomeKind};
use saltern_wire::limits::{RETURN_PART_BYTES_MAX, RETURNS_PER_ENTRY_MAX};
use saltern_wire::mine::MineStamp;
use saltern_wire::minion_event::{MinionEvent, NumberedEvent};
use saltern_wire::target::Target;
use saltern_wire::{LogicalTime, Map, MasterId, MinionId, RequestId, Value};

/// An inbox that writes to one master of an in-memory cluster.
struct InboxFixture {
    master: MemoryReplica,
    inbox: Inbox,
    rejections: Arc<RejectionLog>,
    _stop: tokio_util::sync::DropGuard,
}

fn start_inbox() -> InboxFixture {
    start_inbox_on(MemoryReplica::bootstrap(1).remove(0))
}

fn start_inbox_on(master: MemoryReplica) -> InboxFixture {
    let stop = CancellationToken::new();
    let clock: Arc<dyn Clock> = Arc::new(master.clock());
    let rejections = RejectionLog::new(Arc::clone(&clock));
    let inbox =
        Inbox::start(master.replica(), clock, Arc::clone(&rejections), &TaskTracker::new(), &stop);
    InboxFixture { master, inbox, rejections, _stop: stop.drop_guard() }
}

impl InboxFixture {
    /// Accepts a key for the minion `minion-<number>`, and returns the number by which the tables
    /// refer to that minion.
    fn enrol(&self, number: u8) -> Ordinal {
        let id = MinionId::new(format!("minion-{number}")).expect("an id");
        self.master.enrol(&id, &Identity::from_seed([100 + number; 32]))
    }

    /// Opens a `test.ping` job for `targets` and returns its jid. Each `number` gives a distinct
    /// job.
    fn open_job(&self, number: u64, targets: &[Ordinal]) -> JobId {
        self.open_job_of("test.ping", number, targets)
    }

    /// Does the same for any `function`.
    fn open_job_of(&self, function: &str, number: u64, targets: &[Ordinal]) -> JobId {
        let opened = LogicalTime::from_unix_micros(1_795_392_390_000_000 + number * 100);
        let mut job = Job {
            cluster: CLUSTER,
            generation: 1,
            jid: JobId::mint(opened, 1),
            master: MasterId(1),
            function: function.into(),
            arguments: Vec::new(),
            keywords: Map::new(),
            target: Target::glob("*"),
            targets: targets.iter().map(|ordinal| ordinal.0).collect(),
            user: "root".into(),
            opened,
            ttl_ms: 60_000,
            batched: false,
            cause: None,
            pillar_version: None,
            trace: None,
            nested: Vec::new(),
            excerpt: Excerpt::default(),
            by_admin: false,
            may_run_anything: false,
            revisions: None,
            unmatched: Vec::new(),
            follow: false,
            returners: Vec::new(),
            peer: None,
            scheduled: None,
        };

        let command = Command::Job(JobCommand::Open { job: job.sign(&master_key(1)) });
        self.master
            .apply(command, Some(RequestId::from_bytes([u8::try_from(number).expect("few"); 16])))
            .applied
            .expect("opened");
        job.jid
    }

    /// Returns the number of parts and their total bytes for each proposed log entry that holds
    /// returns.
    fn return_entry_sizes(&self) -> Vec<(usize, usize)> {
        let returns =
            self.master.proposed_commands().into_iter().filter_map(|command| match command {
                Command::Job(
                    JobCommand::Record { returns } | JobCommand::Deliver { returns, .. },
                ) => Some(returns),
                Command::Tick
                | Command::Key(_)
                | Command::Minion(_)
                | Command::Job(_)
                | Command::Mine(_)
                | Command::Master(_)
                | Command::Settings(_)
                | Command::Level { .. }
                | Command::Secret(_)
                | Command::Access(_)
                | Command::Files(_)
                | Command::Pillar(_)
                | Command::Event(_)
                | Command::Webhook(_)
                | Command::Freeze(_)
                | Command::Saved(_)
                | Command::Clock(_)
                | Command::Gateway(_)
                | Command::Repair(_)
                | Command::Automation(_)
                | Command::Audit(_) => None,
            });

        // The summary of a large return follows its parts as an item of its own.
        let is_part = |item: &ProposedReturn| !matches!(item, ProposedReturn::Assembled { .. });
        returns
            .map(|returns| returns.into_iter().filter(|(_, item)| is_part(item)).collect())
            .map(|returns: Vec<_>| {
                (returns.len(), returns.iter().map(|(_, part)| part.weight()).sum())
            })
            .collect()
    }
}

/// Returns a caller without a deadline for the minion `ordinal`.
fn caller(ordinal: Ordinal) -> InboxCaller {
    InboxCaller { ordinal, deadline: Duration::MAX }
}

/// Builds a successful return of `text` for the job `jid`, split into parts.
fn return_parts(jid: JobId, text: &str) -> Vec<ReturnPart> {
    let value = Value::String(text.into());
    let outcome =
        Outcome { kind: OutcomeKind::Finished, success: true, retcode: 0, value, duration_ms: 1 };
    ReturnPart::split(jid, &outcome).expect("a small outcome")
}

/// Lets `minions` return from one job of `function`, 20 ms apart. Returns the number of log entries
/// that this takes, and the longest wait for an acknowledgement.
async fn trickle(function: &str, minions: u64) -> (usize, Duration) {
    let fixture = &start_inbox();
    let targets: Vec<_> = (0..minions).map(|n| fixture.enrol(n.try_into().unwrap())).collect();
    let jid = fixture.open_job_of(function, 1, &targets);

    let waits = targets.iter().map(|&ordinal| async move {
        tokio::time::sleep(Duration::from_millis(20) * ordinal.0).await;
        let sent = fixture.master.clock().monotonic();
        let recorded = fixture.inbox.record(caller(ordinal), return_parts(jid, "done")).await;
        assert_eq!(recorded.unwrap().0, [ReturnVerdict::Committed]);
        fixture.master.clock().monotonic() - sent
    });
    let longest = futures::future::join_all(waits).await.into_iter().max().unwrap();
    (fixture.return_entry_sizes().len(), longest)
}

#[tokio::test(start_paused = true)]
async fn only_the_returns_of_a_wide_state_run_linger() {
    let (entries, longest) = trickle("state.apply", kind::LINGER_MINIONS_MIN).await;
    assert!(entries <= 3, "{entries} entries in one second");
    assert!(longest <= kind::RETURN_LINGER + Duration::from_millis(1), "{longest:?}");

    assert_eq!(trickle("state.apply", kind::LINGER_MINIONS_MIN - 1).await.1, Duration::ZERO);
    assert_eq!(trickle("test.ping", kind::LINGER_MINIONS_MIN).await.1, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_lingering_return_delays_no_other_return_and_meets_its_deadline() {
    let fixture = start_inbox();
    let targets: Vec<_> = (0..60).map(|number| fixture.enrol(number)).collect();
    let highstate = fixture.open_job_of("state.apply", 1, &targets);
    let ping = fixture.open_job(2, &targets);
    let started = fixture.master.clock().monotonic();

    let (lingering, urgent) = tokio::join!(
        fixture.inbox.record(caller(targets[0]), return_parts(highstate, "done")),
        fixture.inbox.record(caller(targets[1]), return_parts(ping, "pong")),
    );
    assert!(lingering.is_ok() && urgent.is_ok());
    assert_eq!(fixture.master.clock().monotonic(), started);

    let hurried = InboxCaller { ordinal: targets[2], deadline: started + Duration::from_millis(8) };
    fixture.inbox.record(hurried, return_parts(highstate, "done")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_start_events_of_ten_thousand_minions_share_a_few_log_entries() {
    let fixture = start_inbox();
    let before = fixture.master.proposed_commands().len();
    let start = |number| {
        let event = MinionEvent::new("start", Value::Null);
        let bytes = event.bytes();
        let sender = MinionId::new("web").expect("an id");
        let events =
            vec![ProposedEvent::new(NumberedEvent { number: 1, age_ms: 0, event }, &sender)];
        let call = MinionEvents { minion: Ordinal(number), events, throttled: false, copy: None };
        let inbox = fixture.inbox.clone();
        tokio::spawn(async move { inbox.publish(caller(Ordinal(number)), call, bytes).await })
    };

    // All events arrive while the first entry is being written.
    fixture.master.stall();
    let calls: Vec<_> = (0..10_000).map(start).collect();
    tokio::time::sleep(Duration::from_secs(1)).await;
    fixture.master.resume();
    for call in calls {
        call.await.expect("no panic").expect("committed");
    }

    let entries = fixture.master.proposed_commands().len() - before;
    assert!((20..=21).contains(&entries), "{entries} entries of up to 512 events");
}

/// Checks the inbox, which batches minions' returns into log entries, with many concurrent returns.
/// Each caller must get its own verdicts, and each entry must stay within its limits.
#[tokio::test(start_paused = true)]
async fn each_caller_gets_its_own_result_and_entries_respect_their_limits() {
    let fixture = start_inbox();
    let minions: Vec<Ordinal> = (0..8).map(|number| fixture.enrol(number)).collect();
    let jobs: Vec<JobId> = (0..40).map(|number| fixture.open_job(number, &minions)).collect();

    // Prepare two copies of each minion's return for each job. Most are small, and some have many
    // parts.
    let mut submissions = Vec::new();
    for (round, jid) in jobs.iter().enumerate() {
        for (position, ordinal) in minions.iter().enumerate() {
            let long = (round * 7 + position * 3) % 20 == 0;
            let text =
                "x".repeat(if long { 600_000 } else { (round * 131 + position * 977) % 3000 });
            for _ in 0..2 {
                submissions.push((*ordinal, return_parts(*jid, &text)));
            }
        }
    }

    let mut verdicts: BTreeMap<(Ordinal, JobId), Vec<ReturnVerdict>> = Default::default();

    // Submit 80 returns at a time, which fit within the inbox's capacity.
    for batch in submissions.chunks(80) {
        let calls = batch
            .iter()
            .map(|(ordinal, parts)| fixture.inbox.record(caller(*ordinal), parts.clone()));
        for ((ordinal, parts), outcome) in batch.iter().zip(futures::future::join_all(calls).await)
        {
            let (recorded, revision) = outcome.expect("the inbox has capacity");
            assert_eq!(recorded.len(), parts.len(), "there is one result per part");
            assert!(revision <= fixture.master.replica().revision());
            verdicts.entry((*ordinal, parts[0].jid)).or_default().extend(recorded);
        }
    }

    // Each return was committed exactly once, and its second copy was seen as a duplicate.
    assert_eq!(verdicts.len(), jobs.len() * minions.len());
    for ((ordinal, jid), recorded) in &verdicts {
        // Entries can overtake each other, so any part may be the one that completes a return.
        let count = |expected| recorded.iter().filter(|verdict| **verdict == expected).count();
        assert_eq!(count(ReturnVerdict::Committed), 1, "{ordinal} {jid}: {recorded:?}");
        assert_eq!(
            count(ReturnVerdict::Conflict)
                + count(ReturnVerdict::Orphan)
                + count(ReturnVerdict::Untargeted),
            0,
            "{recorded:?}"
        );
        assert!(count(ReturnVerdict::Duplicate) >= 1, "{ordinal} {jid}: {recorded:?}");
    }

    // Each part was proposed once, in batches that respect the limits.
    let entries = fixture.return_entry_sizes();
    let total: usize = entries.iter().map(|(items, _)| items).sum();
    assert_eq!(
        total,
        submissions.iter().map(|(_, parts)| parts.len()).sum::<usize>(),
        "nothing is proposed twice"
    );

    for (items, bytes) in &entries {
        assert!(
            *items <= RETURNS_PER_ENTRY_MAX && (*items == 1 || *bytes <= RETURN_BATCH_BYTES_MAX),
            "{items} {bytes}"
        );
    }

    assert!(
        entries.len() * 2 < total,
        "{} entries for {total} parts: too little batching",
        entries.len()
    );

    // Every job is complete.
    for jid in &jobs {
        assert!(
            fixture
                .master
                .replica()
                .tables()
                .job(jid)
                .expect("readable")
                .expect("held")
                .done
                .is_some()
        );
    }
}

/// Checks that the inbox, which batches minions' returns into log entries, passes a failed proposal
/// on to every caller in the batch, and works again afterwards.
#[tokio::test(start_paused = true)]
async fn failed_proposal_fails_all_its_callers_and_later_calls_succeed() {
    let fixture = start_inbox();
    let ordinal = fixture.enrol(1);
    let jid = fixture.open_job(1, &[ordinal]);

    // Each kind of failure reaches all twenty callers, and an acceptance too.
    for (injected, expected) in [
        (ProposeError::NoQuorum, CallError::NoQuorum),
        (ProposeError::Unknown, CallError::Unknown),
        (ProposeError::Busy, CallError::Busy { retry_after_ms: RETRY_AFTER_MS }),
    ] {
        fixture.master.fail(Some(injected));
        let calls = (0..20).map(|_| fixture.inbox.record(caller(ordinal), return_parts(jid, "x")));
        for outcome in futures::future::join_all(calls).await {
            assert_eq!(outcome.err(), Some(expected.clone()));
        }
        assert_eq!(fixture.inbox.accept(caller(ordinal), vec![jid]).await.err(), Some(expected));
    }

    // Once the fault is removed, the same calls succeed.
    fixture.master.fail(None);
    fixture.inbox.accept(caller(ordinal), vec![jid]).await.expect("accepted");
    assert!(
        fixture
            .master
            .replica()
            .tables()
            .job(&jid)
            .expect("readable")
            .expect("held")
            .accepted
            .contains(ordinal.0)
    );

    let (recorded, _) =
        fixture.inbox.record(caller(ordinal), return_parts(jid, "x")).await.expect("recorded");
    assert_eq!(recorded, [ReturnVerdict::Committed]);
}

#[tokio::test(start_paused = true)]
async fn call_over_capacity_is_rejected_until_capacity_is_freed() {
    let fixture = start_inbox();
    let ordinal = fixture.enrol(1);
    let jid = fixture.open_job(1, &[ordinal]);
    let part = |body: usize| ReturnPart {
        jid,
        part: 0,
        parts: 1,
        digest: [0; 32],
        body: vec![0; body],
        is_alone: true,
    };

    // One minion may use half of the inbox, so only the first of these two calls fits.
    let large = CAPACITY_BYTES / 2 - ITEM_OVERHEAD_BYTES;
    let two = [
        fixture.inbox.record(caller(ordinal), vec![part(large)]),
        fixture.inbox.record(caller(ordinal), vec![part(large)]),
    ];
    let outcomes = futures::future::join_all(two).await;
    assert!(
        !matches!(outcomes[0], Err(CallError::Busy { .. })),
        "the first one fits: {:?}",
        outcomes[0]
    );
    assert!(matches!(outcomes[1], Err(CallError::Busy { .. })), "{:?}", outcomes[1]);

    let next = fixture.open_job(2, &[ordinal]);
    let (recorded, _) = fixture
        .inbox
        .record(caller(ordinal), return_parts(next, "x"))
        .await
        .expect("there is room again");
    assert_eq!(recorded, [ReturnVerdict::Committed]);
}

/// Checks which mine reports cause a proposal, and what is stored afterwards. A stamp is the
/// version of a mine value. `report` takes the stamp's counter and the value, or `None` to delete
/// it.
#[tokio::test(start_paused = true)]
async fn only_the_stamp_of_an_unchanged_mine_value_is_proposed() {
    let fixture = start_inbox();
    let ordinal = fixture.enrol(1);
    let report = |counter, value: Option<&str>| MineReport {
        function: "network.ip_addrs".into(),
        value: value.map(|text| Value::String(text.into())),
        stamp: MineStamp { incarnation: 1, counter },
    };

    // Each row has a report, the total number of proposals after it, and the value stored after it.
    // A report whose stamp is not newer causes no proposal.
    for (reported, proposals, expected_value) in [
        (report(1, Some("a")), 1, Some("a")),
        (report(2, Some("a")), 2, Some("a")),
        (report(3, Some("b")), 3, Some("b")),
        (report(2, Some("a")), 3, Some("b")),
        (report(3, Some("b")), 3, Some("b")),
        (report(4, None), 4, None),
        (report(5, Some("b")), 5, Some("b")),
    ] {
        let case = format!("{reported:?}");
        fixture.inbox.report(caller(ordinal), vec![reported]).await.expect("taken");
        let is_mine_command = |command: &Command| matches!(command, Command::Mine(_));
        assert_eq!(
            fixture
                .master
                .proposed_commands()
                .iter()
                .filter(|command| is_mine_command(command))
                .count(),
            proposals,
            "{case}"
        );

        let minions = RoaringBitmap::from_iter([ordinal.0]);
        let stored =
            fixture.master.replica().tables().mine(&minions, "network.ip_addrs").expect("readable");
        assert_eq!(
            stored.first().map(|entry| entry.value.clone()),
            expected_value.map(|text| Value::String(text.into())),
            "{case}"
        );
    }
}

/// Checks two races between masters over a mine value and its stamp (version). First, a delayed
/// older value must not overwrite a newer value of which only the stamp was raised. Second, raising
/// a stamp must not preserve a different value that another master wrote meanwhile.
#[tokio::test(start_paused = true)]
async fn older_mine_value_never_overwrites_one_that_was_reported_again() {
    let masters = MemoryReplica::bootstrap(2);
    let stop = CancellationToken::new();
    let inboxes: Vec<Inbox> = masters
        .iter()
        .map(|master| {
            let clock: Arc<dyn Clock> = Arc::new(master.clock());
            let rejections = RejectionLog::new(Arc::clone(&clock));
            Inbox::start(master.replica(), clock, rejections, &TaskTracker::new(), &stop)
        })
        .collect();
    let ordinal =
        masters[0].enrol(&MinionId::new("web-1").expect("an id"), &Identity::from_seed([50; 32]));
    let report = |counter, value: &str| MineReport {
        function: "f".into(),
        value: Some(Value::String(value.into())),
        stamp: MineStamp { incarnation: 1, counter },
    };

    let stored = |master_index: usize| {
        let stored = masters[master_index]
            .replica()
            .tables()
            .mine(&RoaringBitmap::from_iter([ordinal.0]), "f");
        let stored = stored.expect("readable").remove(0);
        (stored.stamp.counter, stored.value.as_str().expect("text").to_owned())
    };

    let report_via = async |master_index: usize, reported: MineReport| {
        inboxes[master_index].report(caller(ordinal), vec![reported]).await.expect("taken");
    };
    report_via(0, report(5, "new")).await;

    // A report with stamp 7 is delayed on its way through the first master. It arrives after the
    // second master has raised the stamp of the stored value to 9.
    let delayed = report(7, "old");
    report_via(1, report(9, "new")).await;
    report_via(0, delayed).await;
    assert_eq!((stored(0), stored(1)), ((9, "new".into()), (9, "new".into())));

    // The second master lags and misses a change, so it will wrongly consider the next report
    // unchanged.
    masters[1].start_lagging();
    report_via(0, report(11, "other")).await;
    assert_eq!(stored(1), (9, "new".into()), "it is behind");

    let (result, ()) =
        tokio::join!(inboxes[1].report(caller(ordinal), vec![report(13, "new")]), async {
            // The second master catches up after its comparison, but before its proposal is
            // applied.
            tokio::task::yield_now().await;
            masters[1]
                .replica()
                .confirm(Duration::from_secs(1))
                .await
                .expect("there is a majority");
        });

    result.expect("taken");
    assert_eq!((stored(0), stored(1)), ((13, "new".into()), (13, "new".into())));
}

/// Checks what happens to returns whose deadline passes in the inbox (the queue in front of the
/// log). Those that were not proposed yet fail as `Busy`, and never reach the log.
#[tokio::test(start_paused = true)]
async fn expired_queued_calls_fail_as_busy_and_are_never_proposed() {
    let fixture = start_inbox();
    let ordinal = fixture.enrol(1);
    let jobs: Vec<JobId> = (0..20).map(|number| fixture.open_job(number, &[ordinal])).collect();

    // Stall the log, and submit twenty returns with a deadline of 50 ms.
    fixture.master.stall();
    let impatient = InboxCaller {
        ordinal,
        deadline: fixture.master.clock().monotonic() + Duration::from_millis(50),
    };
    let calls = jobs.iter().map(|jid| fixture.inbox.record(impatient, return_parts(*jid, "x")));

    let outcomes = futures::future::join_all(calls).await;
    let mut unknown = 0;
    let mut refused = 0;
    for outcome in outcomes {
        match outcome.expect_err("the log is stalled") {
            CallError::Unknown => unknown += 1,
            CallError::Busy { .. } => refused += 1,
            other @ (CallError::NoQuorum | CallError::NotAccepted | CallError::Invalid(_)) => {
                panic!("{other}")
            }
        }
    }

    // Returns that were already proposed may be in the log, so their outcome is unknown. Those that
    // were still queued are rejected as busy.
    let in_flight: usize = fixture.return_entry_sizes().iter().map(|(items, _)| items).sum();
    assert!(in_flight > 0 && unknown == in_flight, "{unknown} unknown, {in_flight} under way");
    assert_eq!(refused, jobs.len() - in_flight);
    assert_eq!(fixture.rejections.expired(Queue::Inbox), u64::try_from(refused).expect("few"));

    // Resume the log and submit all returns again. The expired calls must add no entries.
    fixture.master.resume();
    for jid in &jobs {
        fixture.inbox.record(caller(ordinal), return_parts(*jid, "x")).await.expect("recorded now");
    }

    let after: usize = fixture.return_entry_sizes().iter().map(|(items, _)| items).sum();
    assert_eq!(after, in_flight + jobs.len(), "what was refused was never proposed");
}

/// Checks that small returns overtake the backlog of a minion that floods the inbox with large
/// ones.
#[tokio::test(start_paused = true)]
async fn a_flood_of_one_minion_does_not_hold_up_the_others() {
    let fixture = start_inbox();
    let minions: Vec<Ordinal> = (0..10).map(|number| fixture.enrol(number)).collect();
    let jid = fixture.open_job(1, &minions);
    fixture.master.stall();

    // While the log is stalled, the first minion sends more than its half of the inbox.
    let part = |body: usize| ReturnPart {
        jid,
        part: 0,
        parts: 1,
        digest: [0; 32],
        body: vec![0; body],
        is_alone: true,
    };
    let mut flood = Vec::new();
    let mut refused = 0;
    for _ in 0..400 {
        let mut call = Box::pin(fixture.inbox.record(caller(minions[0]), vec![part(256 * 1024)]));
        match futures::poll!(&mut call) {
            std::task::Poll::Ready(Err(CallError::Busy { .. })) => refused += 1,
            std::task::Poll::Ready(other) => panic!("{other:?}"),
            std::task::Poll::Pending => flood.push(call),
        }
    }

    assert!(
        fixture.inbox.held_bytes() <= CAPACITY_BYTES / 2 && refused > 0,
        "{} bytes held",
        fixture.inbox.held_bytes()
    );
    assert_eq!(fixture.rejections.refused(Reason::InboxFull), refused);

    // The other minions can still queue their returns, which commit once the log resumes.
    let others = minions[1..]
        .iter()
        .map(|ordinal| fixture.inbox.record(caller(*ordinal), return_parts(jid, "x")));
    let others = futures::future::join_all(others);
    let mut others = std::pin::pin!(others);
    assert!(futures::poll!(&mut others).is_pending());

    tokio::task::yield_now().await;
    fixture.master.resume();
    for outcome in others.await {
        assert_eq!(outcome.expect("recorded").0, [ReturnVerdict::Committed]);
    }

    // Their entry follows only the entries that were already in flight and the flooding minion's
    // current share. It does not wait for the hundred or so queued large returns.
    let entries = fixture.return_entry_sizes();

    // Each entry is described by its number of items and its bytes. The others' entry is the first
    // with several items that is smaller than two large returns.
    let small = |(items, bytes): &(usize, usize)| *items > 1 && *bytes < 256 * 1024 * 2;
    let position = entries.iter().position(small).expect("an entry with the others in it");
    assert!(
        position <= ENTRIES_IN_FLIGHT_MAX + 2,
        "their entry is number {position} of {}",
        entries.len()
    );
}

#[tokio::test(start_paused = true)]
async fn call_to_a_stopped_inbox_fails_as_unknown() {
    let InboxFixture { master, inbox, rejections: _, _stop } = start_inbox();
    let ordinal =
        master.enrol(&MinionId::new("web-1").expect("an id"), &Identity::from_seed([50; 32]));
    drop(_stop);
    let jid = JobId::mint(LogicalTime::ZERO, 0);
    assert_eq!(
        inbox.record(caller(ordinal), return_parts(jid, "x")).await.err(),
        Some(CallError::Unknown)
    );
}

/// Checks that job acceptances share log entries with returns, and that an acceptance is left out
/// if the same entry holds that minion's return.
#[tokio::test(start_paused = true)]
async fn acceptances_are_batched_with_returns_and_omitted_if_implied() {
    let fixture = start_inbox();
    let minions: Vec<Ordinal> = (0..100).map(|number| fixture.enrol(number)).collect();
    let job = fixture.open_job(1, &minions);
    fixture.master.stall();

    // Put two acceptances in flight on the stalled log, so that later items form one batch.
    let accept_one =
        async |index: usize| fixture.inbox.accept(caller(minions[index]), vec![job]).await;
    let early = async {
        let (one, other) = tokio::join!(accept_one(0), accept_one(1));
        one.and(other).expect("accepted");
    };

    // Minions 2 to 59 accept the job, and minions 30 to 99 return. Then the log resumes.
    let late = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let accepts =
            minions[2..60].iter().map(|ordinal| fixture.inbox.accept(caller(*ordinal), vec![job]));
        let returns = minions[30..]
            .iter()
            .map(|ordinal| fixture.inbox.record(caller(*ordinal), return_parts(job, "x")));
        let resume = async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            fixture.master.resume();
        };
        let (accepted, recorded, ()) = tokio::join!(
            futures::future::join_all(accepts),
            futures::future::join_all(returns),
            resume
        );
        assert!(accepted.iter().all(Result::is_ok));
        assert!(
            recorded
                .into_iter()
                .all(|outcome| outcome.expect("there is room").0 == [ReturnVerdict::Committed])
        );
    };

    tokio::join!(early, late);
    let replica = fixture.master.replica();
    let stored = replica.tables().job(&job).expect("readable").expect("held");
    assert_eq!((stored.accepted.len(), stored.answered.len()), (30, 70));

    // The acceptances of minions 30 to 59 were omitted, because their returns imply them.
    let carried: Vec<(usize, usize)> =
        fixture.master.proposed_commands().iter().filter_map(count_deliveries).collect();
    assert_eq!(carried.iter().map(|(_, returns)| returns).sum::<usize>(), 70);
    assert_eq!(
        carried.iter().map(|(accepted, _)| accepted).sum::<usize>(),
        30,
        "an acceptance is omitted if a return implies it"
    );
    assert!(carried.len() <= 4, "{carried:?}");
}

/// Returns the numbers of acceptances and of return parts in `command`, or `None` for a command of
/// another kind.
fn count_deliveries(command: &Command) -> Option<(usize, usize)> {
    let Command::Job(command) = command else { return None };
    match command {
        JobCommand::Accept { accepted } => Some((accepted.len(), 0)),
        JobCommand::Record { returns } => Some((0, returns.len())),
        JobCommand::Deliver { accepted, returns } => Some((accepted.len(), returns.len())),
        JobCommand::Open { .. }
        | JobCommand::OpenBatch { .. }
        | JobCommand::Pause { .. }
        | JobCommand::GiveUp { .. }
        | JobCommand::End { .. } => None,
    }
}

#[tokio::test(start_paused = true)]
async fn the_parts_of_one_return_may_pass_through_different_masters() {
    let masters: Vec<_> = MemoryReplica::bootstrap(2).into_iter().map(start_inbox_on).collect();
    let minion = masters[0].enrol(1);
    let jid = masters[0].open_job(1, &[minion]);
    let text = "x".repeat(RETURN_PART_BYTES_MAX);

    let mut verdicts = Vec::new();
    for (master, part) in masters.iter().zip(return_parts(jid, &text)) {
        verdicts.extend(master.inbox.record(caller(minion), vec![part]).await.expect("written").0);
    }

    assert_eq!(verdicts, [ReturnVerdict::Part, ReturnVerdict::Committed]);
    let stored = masters[0].master.tables().return_of(&jid, minion).expect("readable");
    assert_eq!(stored.expect("recorded").outcome.value, text);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_part_completes_a_return_whose_master_failed_before_the_summary() {
    let fixture = start_inbox();
    let minion = fixture.enrol(1);
    let jid = fixture.open_job(1, &[minion]);
    let parts = return_parts(jid, &"x".repeat(RETURN_PART_BYTES_MAX));
    let returns = parts.iter().map(|part| (minion, part.clone().into())).collect();
    fixture.master.apply(Command::Job(JobCommand::Record { returns }), None);

    let repeated = fixture.inbox.record(caller(minion), parts[1..].to_vec()).await;

    assert_eq!(repeated.expect("written").0, [ReturnVerdict::Committed]);
}

#[tokio::test(start_paused = true)]
async fn a_long_run_fixes_a_failure_that_is_still_on_its_way_into_the_log() {
    let fixture = start_inbox();
    let minion = fixture.enrol(1);
    let run = |function: &str, number: u64, states: u32, success: bool| {
        let jid = fixture.open_job_of(function, number, &[minion]);
        let result = serde_json::json!({"result": success, "changes": {}});
        let tags = (0..states).map(|state| format!("file_|-{state}_|-{state}_|-managed"));
        let value: Value = tags.map(|tag| (tag, result.clone())).collect();
        let outcome =
            Outcome { kind: OutcomeKind::Finished, success, retcode: 0, value, duration_ms: 1 };
        ReturnPart::split(jid, &outcome).expect("a small outcome")
    };
    let failure = run("state.highstate", 1, 1, false);
    let fix = run("state.high", 2, 20, true);

    let (first, second) = tokio::join!(
        fixture.inbox.record(caller(minion), failure),
        fixture.inbox.record(caller(minion), fix),
    );

    first.and(second).expect("both are recorded");
    let health = fixture.master.tables().health_of(minion).expect("readable");
    assert_eq!(health.last_run.map(|run| run.states), Some(20));
    assert_eq!(health.failed_run, None);
}

/// A kind of batch whose command embeds its items, so that a deep one makes it unreadable.
enum Embedded {}

impl BatchKind for Embedded {
    type Item = Value;
    type Verdict = ();
    const BOUNDS: BatchLimits = Events::BOUNDS;

    fn weight(_: &Value) -> usize {
        1
    }

    fn command(items: Vec<Value>) -> Command {
        if items.iter().all(Value::is_null) {
            return Command::Tick;
        }
        Command::Settings(SettingsCommand::Set { name: "any".into(), value: items.into() })
    }

    fn verdicts(_: Reply, has_own_verdict: &[bool]) -> Option<Vec<()>> {
        Some(vec![(); has_own_verdict.len()])
    }
}

#[tokio::test(start_paused = true)]
async fn an_item_that_makes_its_batch_unreadable_fails_alone() {
    let fixture = start_inbox();
    let inbox = &fixture.inbox;
    let (queue, waiting) = mpsc::channel(QUEUE_MAX);
    let proposer = Proposer { replica: fixture.master.replica(), clock: Arc::clone(&inbox.clock) };
    let send = |number, item| {
        let caller = caller(Ordinal(number));
        let reservation = inbox.reserve(caller, 1).expect("room");
        inbox.enqueue_and_wait::<Embedded>(&queue, caller, reservation, std::iter::once(item))
    };
    let deep = (0..200).fold(Value::Null, |inner, _| Value::Array(vec![inner]));

    tokio::spawn(run::<Embedded>(proposer, waiting, CancellationToken::new()));
    let (bad, good) = tokio::join!(send(1, deep), send(2, Value::Null));

    assert!(
        matches!(&bad, Err(CallError::Invalid(cause)) if cause.contains("read this write back"))
    );
    assert!(good.is_ok(), "{good:?}");
    assert_eq!(fixture.master.proposed_commands().len(), 3, "the batch, and then each item");
}
