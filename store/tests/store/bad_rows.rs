//! Tests of bad rows, which have the right checksum but do not decode, and of skipped log entries.

use crate::access::{bearer, create_token};
use crate::archives::{force_new_cluster, populated_replica};
use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, cluster, deliver, digest, minion_id, outcome,
    public_key, record_return, reject_key, report_grains, report_mine, return_parts, set_setting,
    submit_key,
};
use saltern_model::access::{Grant, Role};
use saltern_model::refusal::RepairRefusal;
use saltern_model::secret::SecretReaders;
use saltern_store::archive::{Export, Import};
use saltern_store::bad_row::RowId;
use saltern_store::command::{
    Command, CommandError, EventCommand, FreezeAction, FreezeCommand, JobCommand, KeyCommand,
    Proposal, Reply,
};
use saltern_store::kv::{Batch, Direction, KeyRange, Table};
use saltern_store::pillar::{PillarCommand, SealedValue};
use saltern_store::quota::Account;
use saltern_store::repair::{EntryId, RepairCommand};
use saltern_store::{Payload, Snapshots, StoreError, StoreHealth, Tables};
use saltern_wire::event::Cursor;
use saltern_wire::job::ReturnVerdict;
use saltern_wire::limits::RETURN_PART_BYTES_MAX;
use saltern_wire::{JobId, MasterId, Ordinal, RequestId};
use serde_json::json;
use std::ops::ControlFlow;
use std::sync::Arc;

/// A value that decodes as no row. It is long enough for the header of a row of events.
const GARBAGE: &[u8] = &[0xc1; 40];

/// Returns the keys of the rows in `table`. The tables must be closed.
fn keys(storage: &TestStorage, table: Table) -> Vec<Vec<u8>> {
    let kv = storage.engine.open_state(&storage.dir("state/state-1")).unwrap();
    let rows = kv.scan(table, &KeyRange::all(), Direction::Forward, usize::MAX).unwrap();
    rows.into_iter().map(|(key, _)| key).collect()
}

/// Closes `replica`, replaces the value of the row that `choose` picks from the keys of `table`,
/// and opens the replica again. Returns it with the name of the row.
pub fn spoil(
    replica: TestReplica,
    storage: &TestStorage,
    table: Table,
    choose: impl FnOnce(Vec<Vec<u8>>) -> Vec<u8>,
) -> Result<(TestReplica, RowId), StoreError> {
    let (replica, mut rows) = spoil_many(replica, storage, table, |keys| vec![choose(keys)])?;
    Ok((replica, rows.remove(0)))
}

/// Does the same as [`spoil`] for several rows.
fn spoil_many(
    replica: TestReplica,
    storage: &TestStorage,
    table: Table,
    choose: impl FnOnce(Vec<Vec<u8>>) -> Vec<Vec<u8>>,
) -> Result<(TestReplica, Vec<RowId>), StoreError> {
    let TestReplica { tables, next_index, now } = replica;
    tables.flush().unwrap();
    drop(tables);

    let chosen = choose(keys(storage, table));
    let kv = storage.engine.open_state(&storage.dir("state/state-1")).unwrap();
    let mut batch = Batch::default();
    for key in &chosen {
        let mut value = GARBAGE.to_vec();
        if table == Table::Events {
            value[..16].copy_from_slice(&kv.get(table, key).unwrap().unwrap()[..16]);
        }
        batch.put(table, key.clone(), value);
    }
    kv.write(batch).unwrap();
    kv.flush().unwrap();
    drop(kv);

    let tables = Tables::open(storage.engine.clone(), &storage.dir("state"), StoreHealth::new())?;
    let row_of = |key: &Vec<u8>| RowId { table: table.name().into(), subject: key[2..].to_vec() };
    Ok((TestReplica { tables, next_index, now }, chosen.iter().map(row_of).collect()))
}

/// Spoils the single value with this `name`, such as a counter.
pub fn spoil_value(
    replica: TestReplica,
    storage: &TestStorage,
    name: &str,
) -> (TestReplica, RowId) {
    let named =
        |keys: Vec<Vec<u8>>| keys.into_iter().find(|key| key[2..] == *name.as_bytes()).unwrap();
    spoil(replica, storage, Table::Meta, named).unwrap()
}

fn last(mut keys: Vec<Vec<u8>>) -> Vec<u8> {
    keys.pop().unwrap()
}

fn enrolled_replica(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web1", "web2"]);
    replica
}

fn known_rows(replica: &TestReplica) -> Vec<RowId> {
    replica.tables.bad_rows().into_iter().map(|bad| bad.row).collect()
}

fn discard(replica: &mut TestReplica, row: &RowId) -> Result<Reply, CommandError> {
    let command = replica.tables.discard_command(row).unwrap().expect("the row is bad");
    replica.run(Command::Repair(command))
}

fn send_event(tag: &str) -> Command {
    Command::Event(EventCommand::Send { tag: tag.into(), data: json!({}).into() })
}

/// Returns commands that touch most rows of a [`populated_replica`], whose open job is `open`.
fn workload(open: JobId) -> Vec<Command> {
    vec![
        accept_job(open, 2),
        record_return(1, return_parts(open, &outcome("one", true))),
        record_return(3, return_parts(open, &outcome("again", true))),
        report_grains("web1", 7, "alpine"),
        report_mine(1, "network.ip_addrs", Some(json!(["10.0.0.3"])), (7, 4)),
        submit_key("web4"),
        reject_key("web3"),
        Command::Tick,
        set_setting("job_ttl_ms", json!(70_000)),
    ]
}

/// Spoils each row of a populated replica in turn, on two replicas that group their entries
/// differently.
#[test]
fn no_single_bad_row_stops_or_splits_the_replicas() {
    let sample = TestStorage::memory();
    populated_replica(&sample).0.tables.flush().unwrap();

    let mut essential = Vec::new();
    for table in Table::OF_STATE {
        for key in keys(&sample, table) {
            let storages = [TestStorage::memory(), TestStorage::memory()];
            let spoilt = storages.each_ref().map(|storage| {
                let (replica, _, open) = populated_replica(storage);
                spoil(replica, storage, table, |_| key.clone()).map(|spoilt| (spoilt, open))
            });
            let [Ok(((mut single, row), open)), Ok(((mut grouped, _), _))] = spoilt else {
                assert!(matches!(spoilt[0], Err(StoreError::BadRow(_))), "{table:?} {key:?}");
                essential.push((table, key));
                continue;
            };

            // The later ticks expire the open job and the tokens.
            for (commands, seconds) in [(workload(open), 0), (vec![Command::Tick; 3], 3600)] {
                single.advance_seconds(seconds);
                grouped.advance_seconds(seconds);
                let items: Vec<_> =
                    commands.iter().map(|command| grouped.command_entry(command.clone())).collect();
                let results = grouped.tables.apply(&items).unwrap();
                for (command, result) in commands.into_iter().zip(results) {
                    let is_tick = command == Command::Tick;
                    assert_eq!(single.run(command), result.applied, "{row}");
                    assert!(result.applied.is_ok() || !is_tick, "{row} stops the ticks");
                }
            }

            assert_eq!(digest(&single.tables), digest(&grouped.tables), "{row}");
            assert_eq!(single.tables.chain_head(), grouped.tables.chain_head(), "{row}");
            single.run(submit_key("web5")).unwrap();
            single.tables.usable_sealed_secrets().unwrap();
            let restored = single.run(force_new_cluster(2, 8, &[cluster()], &[(9, "m9")]));
            if restored.is_err() {
                essential.push((table, key));
            }
        }
    }

    // Only single values, such as the settings, keep a master from starting or restoring.
    let is_single_value =
        |(table, key): &(Table, Vec<u8>)| *table == Table::Meta || key.len() == "00h".len();
    assert!(essential.iter().all(is_single_value), "{essential:?}");
}

#[test]
fn a_bootstrap_stores_even_the_default_settings() {
    let storage = TestStorage::memory();
    enrolled_replica(&storage).tables.flush().unwrap();

    assert!(keys(&storage, Table::Meta).iter().any(|key| key[2..] == *b"settings"));
}

#[test]
fn a_bad_secret_does_not_prevent_a_restore() {
    for (table, name) in
        [(Table::Pillar, "db-password"), (Table::Webhooks, "deploy"), (Table::Meta, "gateway_key")]
    {
        let storage = TestStorage::memory();
        let mut replica = enrolled_replica(&storage);
        let secret = PillarCommand::SetSecret {
            name: "db-password".into(),
            value: Some(SealedValue { epoch: 0, key: public_key("data", 0), bytes: vec![1] }),
            readers: Some(SecretReaders { minions: vec!["*".into()], ..SecretReaders::default() }),
        };
        replica.run(Command::Pillar(secret)).unwrap();
        replica.run(crate::events::create_webhook("deploy", 0, false)).unwrap();
        replica.run(crate::gateway::set_key("master", false)).unwrap();
        let named = |keys: Vec<Vec<u8>>| {
            keys.into_iter().find(|key| key.ends_with(name.as_bytes())).unwrap()
        };
        let (mut replica, row) = spoil(replica, &storage, table, named).unwrap();

        assert_eq!(replica.tables.usable_sealed_secrets().unwrap().len(), 2, "{row}");
        assert_eq!(known_rows(&replica), [row]);
        replica.run(force_new_cluster(2, 8, &[cluster()], &[(9, "m9")])).unwrap();
    }
}

#[test]
fn a_bad_row_fails_only_the_reads_that_need_it() {
    for storage in TestStorage::both() {
        let mut replica = enrolled_replica(&storage);
        let good = replica.open_job(1, &[1]);
        let bad = replica.open_job(2, &[1]);
        replica.run(deliver(bad, 1, 1)).unwrap();
        let (mut replica, row) = spoil(replica, &storage, Table::Jobs, last).unwrap();

        let error = replica.tables.signed_job(&bad).unwrap_err();
        assert!(matches!(&error, StoreError::BadRow(bad) if bad.row == row), "{error}");
        assert!(error.to_string().contains(&bad.to_string()), "{error}");
        assert_eq!(known_rows(&replica), std::slice::from_ref(&row));
        assert!(replica.tables.signed_job(&good).unwrap().is_some());

        discard(&mut replica, &row).unwrap();
        assert_eq!(known_rows(&replica), []);
        assert_eq!(replica.tables.jobs(None, 9, false).unwrap().len(), 1);
    }
}

#[test]
fn a_return_for_a_bad_job_is_kept_and_spares_the_other_returns_of_its_entry() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    let good = replica.open_job(1, &[1]);
    let bad = replica.open_job(2, &[2]);
    let (mut replica, _) = spoil(replica, &storage, Table::Jobs, last).unwrap();

    let mut returns = Vec::new();
    for (ordinal, jid) in [(2, bad), (1, good)] {
        let command = record_return(ordinal, return_parts(jid, &outcome("true", true)));
        let Command::Job(JobCommand::Record { returns: one }) = command else { unreachable!() };
        returns.extend(one);
    }
    let reply = replica.run(Command::Job(JobCommand::Record { returns }));

    assert_eq!(reply, Ok(Reply::Recorded(vec![ReturnVerdict::Orphan, ReturnVerdict::Committed])));
}

#[test]
fn returns_behind_many_that_need_bad_rows_are_stored_when_they_are_sent_again() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    let mut pending: Vec<JobId> = (1..=100).map(|slot| replica.open_job(slot, &[1])).collect();
    pending.sort_unstable();
    let all = pending.clone();
    let all_but_last = |keys: Vec<Vec<u8>>| keys[..keys.len() - 1].to_vec();
    let (mut replica, _) = spoil_many(replica, &storage, Table::Jobs, all_but_last).unwrap();

    while !pending.is_empty() {
        let parts = pending.iter().flat_map(|jid| return_parts(*jid, &outcome("true", true)));
        let verdicts = replica.record_items(1, parts.map(Into::into).collect());

        assert_ne!(verdicts[0], ReturnVerdict::Part, "every entry makes progress");
        let mut verdicts = verdicts.into_iter();
        pending.retain(|_| verdicts.next() == Some(ReturnVerdict::Part));
    }

    let (good, bad) = all.split_last().unwrap();
    assert_eq!(replica.tables.returns(good).unwrap().len(), 1);
    assert!(bad.iter().all(|jid| replica.tables.orphans(jid, 9).unwrap().len() == 1));
}

#[test]
fn timers_behind_many_that_need_bad_rows_still_fire() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    for number in 0..100 {
        let name = format!("db{number}");
        replica.enrol(&[&name]);
        let public_key = public_key(&name, 1);
        let denied = KeyCommand::Submit { minion: minion_id(&name), public_key, source: None };
        replica.run(Command::Key(denied)).unwrap();
    }
    let jid = replica.open_job(1, &[1]);
    replica.run(set_setting("pending_keys_seconds", json!(60))).unwrap();
    let (mut replica, rows) = spoil_many(replica, &storage, Table::Denied, |keys| keys).unwrap();
    assert_eq!(rows.len(), 100);

    replica.advance_seconds(120);
    for _ in 0..10 {
        replica.run(Command::Tick).unwrap();
    }

    assert!(!replica.tables.open_jobs().contains(&jid));
}

#[test]
fn a_large_return_that_needs_a_bad_row_is_kept_in_full() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    let jid = replica.open_job(1, &[1]);
    replica.advance_seconds(61);
    replica.run(Command::Tick).unwrap();
    let parts = return_parts(jid, &outcome(&incompressible_text(RETURN_PART_BYTES_MAX * 2), true));
    replica.run(record_return(1, parts.clone())).unwrap();
    let summary = replica.tables.summarize_parts(jid, Ordinal(1)).unwrap().unwrap();
    let (mut replica, _) = spoil(replica, &storage, Table::JobEnds, last).unwrap();

    assert_eq!(replica.record_items(1, vec![summary]), [ReturnVerdict::Orphan]);

    assert_eq!(replica.tables.orphans(&jid, 9).unwrap().len(), parts.len());
}

/// Returns `length` hexadecimal digits without a pattern.
fn incompressible_text(length: usize) -> String {
    let blocks = (0..length / 64).map(|block| blake3::hash(&block.to_be_bytes()).to_string());
    blocks.collect()
}

#[test]
fn every_late_return_for_a_bad_job_is_kept() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    let jid = replica.open_job(1, &[1, 2]);
    replica.advance_seconds(61);
    replica.run(Command::Tick).unwrap();
    let (mut replica, _) = spoil(replica, &storage, Table::Jobs, last).unwrap();

    let part = return_parts(jid, &outcome("true", true)).remove(0);
    let returns = [1, 2].map(|ordinal| (Ordinal(ordinal), part.clone().into())).into();
    replica.run(Command::Job(JobCommand::Record { returns })).unwrap();

    assert_eq!(replica.tables.orphans(&jid, 9).unwrap().len(), 2);
}

#[test]
fn a_bad_counter_of_failures_does_not_keep_a_failure_from_its_job() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    let jid = replica.open_job(1, &[1, 2]);
    replica.record(1, return_parts(jid, &outcome("no", false)));
    let (mut replica, _) = spoil_value(replica, &storage, "failed_returns");

    let verdicts = replica.record(2, return_parts(jid, &outcome("no", false)));

    assert_eq!(verdicts, [ReturnVerdict::Committed]);
    assert_eq!(replica.tables.failed_minions(&jid).unwrap().len(), 2);
}

#[test]
fn retention_spares_an_open_job_that_has_a_bad_row() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    let [before, open, after] = [&[1][..], &[1, 2], &[1]].map(|minions| {
        replica.advance_seconds(1);
        replica.open_job(1, minions)
    });
    for jid in [before, open, after] {
        replica.run(deliver(jid, 1, 1)).unwrap();
    }
    replica.run(set_setting("keep_jobs_seconds", json!(60))).unwrap();
    let second = |keys: Vec<Vec<u8>>| keys[1].clone();
    let (mut replica, _) = spoil(replica, &storage, Table::Jobs, second).unwrap();

    replica.advance_seconds(3600);
    replica.run(Command::Tick).unwrap();

    let is_kept = |jid| replica.tables.return_of(&jid, Ordinal(1)).unwrap().is_some();
    assert_eq!([before, open, after].map(is_kept), [false, true, false]);
}

#[test]
fn a_command_that_is_refused_for_a_bad_row_is_charged_to_its_sender() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    replica.run(create_token(1, "ci", Grant::from_role(Role::Admin), 60_000)).unwrap();
    let (mut replica, _) = spoil(replica, &storage, Table::Keys, last).unwrap();
    let account = Account::Token(bearer(1, "ci").token.unwrap());
    let used_before = replica.tables.used_bytes(&account);

    let refused = replica.run_as(bearer(1, "ci"), submit_key("web2"));

    assert_eq!(refused, Err(RepairRefusal::BadRow { table: "keys".into() }.into()));
    assert!(replica.tables.used_bytes(&account) > used_before);
}

#[test]
fn a_master_list_whose_signed_content_does_not_decode_is_a_bad_row() {
    let storage = TestStorage::memory();
    enrolled_replica(&storage).tables.flush().unwrap();

    // Rename a required field inside the signed bytes. The row around them still decodes.
    let key = keys(&storage, Table::Meta).into_iter().find(|key| key.ends_with(b"master_list"));
    let key = key.unwrap();
    let kv = storage.engine.open_state(&storage.dir("state/state-1")).unwrap();
    let mut value = kv.get(Table::Meta, &key).unwrap().unwrap();
    let position = value.windows(7).position(|bytes| bytes == b"cluster").unwrap();
    value[position] = b'x';
    let mut batch = Batch::default();
    batch.put(Table::Meta, key, value);
    kv.write(batch).unwrap();
    kv.flush().unwrap();
    drop(kv);

    let opened = Tables::open(storage.engine.clone(), &storage.dir("state"), StoreHealth::new());

    assert!(matches!(opened, Err(StoreError::BadRow(_))));
}

#[test]
fn a_bad_token_grants_nothing() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    replica.run(create_token(1, "ci", Grant::from_role(Role::Admin), 60_000)).unwrap();
    replica.run_as(bearer(1, "ci"), send_event("before")).unwrap();

    let (mut replica, row) = spoil(replica, &storage, Table::Tokens, last).unwrap();

    assert!(replica.run_as(bearer(1, "ci"), send_event("after")).is_err());
    assert_eq!(known_rows(&replica), [row]);
}

#[test]
fn a_bad_key_is_not_replaced_until_it_is_discarded() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    replica.run(reject_key("web2")).unwrap();
    replica.run(set_setting("auto_accept", json!(true))).unwrap();
    let (mut replica, row) = spoil(replica, &storage, Table::Keys, last).unwrap();
    assert_eq!(row.to_string(), "keys/web2");

    let refused = replica.run(submit_key("web2"));
    assert_eq!(refused, Err(RepairRefusal::BadRow { table: "keys".into() }.into()));
    assert_eq!(replica.tables.ordinal_of(&minion_id("web2")), None);

    discard(&mut replica, &row).unwrap();
    replica.run(submit_key("web2")).unwrap();
    assert!(replica.tables.ordinal_of(&minion_id("web2")).is_some());
}

#[test]
fn a_bad_freeze_freezes_every_minion() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    let action =
        FreezeAction::Freeze { reason: "disk swap".into(), duration_ms: None, automatic: false };
    let freeze = FreezeCommand { minions: [1].into(), target: "web1".into(), action };
    replica.run(Command::Freeze(freeze)).unwrap();

    let (mut replica, row) = spoil(replica, &storage, Table::Pillar, last).unwrap();

    assert_eq!(replica.tables.frozen().len(), 2);
    assert!(replica.tables.freezes_of(Ordinal(2))[0].reason.contains(&row.to_string()));
    discard(&mut replica, &row).unwrap();
    assert!(replica.tables.frozen().is_empty());
}

#[test]
fn a_reader_of_events_is_told_of_a_bad_row_and_gets_past_it() {
    let storage = TestStorage::memory();
    let mut replica = enrolled_replica(&storage);
    let mut cursor = Cursor::after_entry(replica.tables.applied_index());
    for tag in ["first", "second", "third"] {
        replica.run(send_event(tag)).unwrap();
    }
    let second = |keys: Vec<Vec<u8>>| keys[keys.len() - 2].clone();
    let (replica, row) = spoil(replica, &storage, Table::Events, second).unwrap();

    let mut read = Vec::new();
    for _ in 0..4 {
        let page = replica.tables.events_after(cursor, 100, &|_| true).unwrap();
        read.extend(page.gap.map(|_| "a gap".to_owned()));
        read.extend(page.events.into_iter().map(|event| event.tag));
        cursor = page.next;
    }

    assert_eq!(read, ["first", "a gap", "third"]);
    assert_eq!(known_rows(&replica), [row]);
}

#[test]
fn snapshots_and_backups_carry_a_bad_row() {
    let storage = TestStorage::memory();
    let (replica, ..) = populated_replica(&storage);
    let (replica, row) = spoil(replica, &storage, Table::Mine, last).unwrap();
    let engine = || storage.engine.clone();

    let health = StoreHealth::new();
    let snapshots = Snapshots::open(engine(), &storage.dir("snapshots"), health.clone()).unwrap();
    snapshots.create(&replica.tables).unwrap();
    assert!(!health.has_fatal_error());

    let export = Export::begin(engine(), &replica.tables, &storage.dir("export")).unwrap();
    let mut import = Import::begin(engine(), &storage.dir("restored")).unwrap();
    let mut add_row = |table, key: &[u8], value: &[u8]| {
        import.add_row(table, key, value).unwrap();
        ControlFlow::Continue(())
    };
    export.visit_rows(&mut add_row).unwrap();
    assert_eq!(digest(&import.finish().unwrap()), digest(&replica.tables));
    assert_eq!(known_rows(&replica), [row]);
}

#[test]
fn a_replica_that_alone_has_a_bad_row_gets_another_hash() {
    let [mut intact, spoilt] = [(); 2].map(|()| {
        let storage = TestStorage::memory();
        let mut replica = enrolled_replica(&storage);
        replica.run(report_grains("web1", 7, "debian")).unwrap();
        (replica, storage)
    });
    let (mut spoilt, _) = spoil(spoilt.0, &spoilt.1, Table::Keys, last).unwrap();

    for replica in [&mut intact.0, &mut spoilt] {
        replica.run(Command::Tick).unwrap();
    }

    assert_ne!(intact.0.tables.chain_head(), spoilt.tables.chain_head());
}

#[test]
fn only_a_bad_row_that_is_unchanged_and_dispensable_is_discarded() {
    let mut replica = enrolled_replica(&TestStorage::memory());
    let good: RowId = "keys/web1".parse().unwrap();
    assert_eq!(replica.tables.discard_command(&good).unwrap(), None);

    let changed = RepairCommand::DiscardRow { row: good.clone(), digest: Some([0; 32]) };
    assert_eq!(
        replica.run(Command::Repair(changed)),
        Err(RepairRefusal::RowChanged { row: good.to_string() }.into())
    );

    let row: RowId = "meta/settings".parse().unwrap();
    let essential = RepairCommand::DiscardRow { row: row.clone(), digest: None };
    assert_eq!(
        replica.run(Command::Repair(essential)),
        Err(RepairRefusal::EssentialRow { row: row.to_string() }.into())
    );
}

#[test]
fn a_skipped_entry_is_audited_and_its_retry_is_refused() {
    let mut replica = enrolled_replica(&TestStorage::memory());
    let poisonous = Proposal {
        request: Some(RequestId::from_bytes([1; 16])),
        by: MasterId(1),
        stamp: replica.now,
        command: send_event("poison"),
        actor: Some(bearer(1, "ci")),
        api_response: None,
    };
    let bytes = saltern_wire::encode(&poisonous);
    let entry = EntryId::of(replica.next_index, &bytes);

    for proposal in [Proposal::replacement(entry.index, &bytes), poisonous] {
        let item = replica.entry(Payload::Proposal(Arc::new(proposal)));
        let applied = replica.tables.apply(&[item]).unwrap().remove(0).applied;
        assert_eq!(applied, Err(RepairRefusal::Skipped { index: entry.index }.into()));
    }

    let audited =
        replica.tables.audit(Some(0), None, 99, &|_| true).unwrap().entries.pop().unwrap();
    assert_eq!(audited.action, "log.skip");
    assert_eq!(audited.target.to_string(), format!("{entry} (ci)"));
}
