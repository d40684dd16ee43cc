//! Tests of exporting the tables as rows and importing them again, and of forcing a new cluster
//! from one master's tables.

use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, ca, cluster, digest, master_list, outcome,
    public_key, record_return, report_grains, report_mine, return_parts, submit_key,
};
use saltern_store::archive::{Export, Import, scratch_copy};
use saltern_store::command::{
    Command, CommandError, FreezeAction, FreezeCommand, MasterCommand, Reply,
};
use saltern_wire::crypto::Signed;
use saltern_wire::job::Progress;
use saltern_wire::master::MasterList;
use saltern_wire::{ClusterId, JobId, Ordinal, RequestId};
use serde_json::json;
use std::ops::ControlFlow;

/// Creates a replica with keys, grains, a mine value, a join token and two jobs. Returns it with
/// the jid of the finished job and the jid of the open one, for which two minions have not
/// returned.
pub fn populated_replica(storage: &TestStorage) -> (TestReplica, JobId, JobId) {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web1", "web2", "web3"]);
    replica.run(submit_key("web4")).unwrap();
    replica.run(report_grains("web1", 7, "debian")).unwrap();
    replica.run(report_mine(1, "network.ip_addrs", Some(json!(["10.0.0.2"])), (7, 3))).unwrap();
    let done = replica.open_job(1, &[1]);
    replica.run(record_return(1, return_parts(done, &outcome("one", true)))).unwrap();
    replica.advance_seconds(1);
    let open = replica.open_job(2, &[1, 2, 3]);
    replica.run(accept_job(open, 1)).unwrap();
    replica.run(record_return(3, return_parts(open, &outcome("three", true)))).unwrap();
    let secret_hash = [5; 32];
    replica
        .run(Command::Master(MasterCommand::Token { secret_hash, ttl_ms: 3_600_000, uses: 2 }))
        .unwrap();
    crate::automations::add_every_kind_of_row(&mut replica);
    crate::orchestrations::add_every_kind_of_row(&mut replica);
    crate::logins::add_every_kind_of_row(&mut replica);
    (replica, done, open)
}

/// Imports the rows of `export` into the new directory `name`, checks the export's row counts, and
/// returns the imported tables.
fn import_rows(
    export: &Export,
    storage: &TestStorage,
    name: &str,
) -> std::sync::Arc<saltern_store::Tables> {
    let mut import = Import::begin(storage.engine.clone(), &storage.dir(name)).unwrap();
    let counts = export.visit_rows(&mut |table, key, value| {
        import.add_row(table, key, value).unwrap();
        ControlFlow::Continue(())
    });
    let counts = counts.unwrap().expect("the export visits every row");

    let expected = [
        ("keys_accepted", 3),
        ("keys_pending", 1),
        ("jobs", 2),
        ("jobs_open", 1),
        ("returns", 2),
        ("mine_values", 1),
    ];

    for (name, count) in expected {
        assert_eq!(counts.get(name), Some(&count), "{name}");
    }

    import.finish().unwrap()
}

#[test]
fn an_export_restores_the_tables_as_they_were_when_it_began() {
    for storage in TestStorage::both() {
        let (mut replica, ..) = populated_replica(&storage);
        let digest_at_export = digest(&replica.tables);
        let export_index = replica.tables.revision();
        let export =
            Export::begin(storage.engine.clone(), &replica.tables, &storage.dir("export")).unwrap();
        replica.enrol(&["web9"]);
        assert_ne!(digest(&replica.tables), digest_at_export);
        assert_eq!(export.revision(), export_index);

        let restored = import_rows(&export, &storage, "restored");
        assert_eq!(digest(&restored), digest_at_export, "{}", storage.name);
        assert_eq!(restored.position(), Some(format!("1.{}", export_index.0).into_bytes()));

        drop(export);
        assert_eq!(
            storage.engine.list(&storage.dir("export")).unwrap(),
            Vec::<String>::new(),
            "dropping the export empties its directory"
        );
    }
}

#[test]
fn an_import_refuses_unknown_tables_and_a_directory_that_is_in_use() {
    let storage = TestStorage::memory();
    let mut import = Import::begin(storage.engine.clone(), &storage.dir("restored")).unwrap();
    assert!(import.add_row("of the future", b"x", b"y").unwrap_err().to_string().contains("newer"));

    import.finish().unwrap();
    assert!(
        Import::begin(storage.engine.clone(), &storage.dir("restored")).is_err(),
        "the directory already holds tables"
    );
}

#[test]
fn a_scratch_copy_changes_nothing_of_the_original() {
    for storage in TestStorage::both() {
        let (mut replica, ..) = populated_replica(&storage);
        let before = digest(&replica.tables);
        let copy =
            scratch_copy(storage.engine.clone(), &replica.tables, &storage.dir("scratch")).unwrap();
        let item = replica.command_entry(submit_key("web7"));
        copy.apply(&[item]).unwrap();
        assert_ne!(digest(&copy), before);
        assert_eq!(digest(&replica.tables), before, "{}", storage.name);
    }
}

/// Builds the command that lifts the freeze of a restore.
pub fn unfreeze_cluster() -> Command {
    let action = FreezeAction::UnfreezeCluster;
    Command::Freeze(FreezeCommand { minions: Default::default(), target: String::new(), action })
}

/// Builds a `ForceNewCluster` command with a master list of the given `generation`.
///
/// `cluster` is the byte that fills the new cluster id, `succeeds` lists the ids of the clusters
/// that it replaces, and `masters` are pairs of id and name.
pub fn force_new_cluster(
    generation: u64,
    cluster: u8,
    succeeds: &[ClusterId],
    masters: &[(u64, &str)],
) -> Command {
    let listed =
        master_list(generation, 1, masters).verify(&ca().public_key()).unwrap().into_inner();
    let cluster = ClusterId::from_bytes([cluster; 16]);
    let master_list =
        Signed::new(&MasterList { cluster, succeeds: succeeds.to_vec(), ..listed }, &ca());
    Command::Master(MasterCommand::ForceNewCluster {
        cluster,
        ca_certificate_pem: "fresh".into(),
        secret_check: vec![9],
        ca: ca().public_key(),
        master_list,
    })
}

#[test]
fn a_forced_new_cluster_keeps_its_data_and_cancels_open_jobs() {
    let storage = TestStorage::memory();
    let (mut replica, done, open) = populated_replica(&storage);
    let fresh_id = replica.tables.fresh_master_id();
    assert!(fresh_id.0 > 1000, "{fresh_id}");

    // The command needs a higher generation, the old cluster as predecessor of a new id, and
    // exactly one master.
    let masters = [(fresh_id.0, "gamma")];
    for (invalid, expected) in [
        (force_new_cluster(1, 7, &[], &masters), "above the current 1"),
        (force_new_cluster(2, 9, &[], &masters), "as its predecessor"),
        (force_new_cluster(2, 7, &[], &[(1, "alpha"), (2, "beta")]), "instead of one"),
    ] {
        let refused: CommandError = replica.run(invalid).unwrap_err();
        assert!(refused.to_string().contains(expected), "{refused}");
    }

    // A valid command changes the cluster id and certificate, and keeps the CA key and the minion
    // keys.
    let applied = replica.apply(force_new_cluster(2, 9, &[cluster()], &masters));
    assert_eq!(applied.applied, Ok(Reply::Done));
    let tables = &replica.tables;
    assert_eq!(tables.cluster(), Some(ClusterId::from_bytes([9; 16])));
    assert_eq!(
        (tables.ca().unwrap().certificate_pem.as_str(), tables.ca().unwrap().secret_check),
        ("fresh", vec![9])
    );
    assert_eq!(tables.ca().unwrap().public_key, ca().public_key());
    assert_eq!(
        (tables.counts().accepted, tables.counts().pending, tables.counts().open_jobs),
        (3, 1, 0)
    );

    // Outstanding returns are cancelled. The join token and the old masters are gone.
    let progress_of = |jid, ordinal| tables.progress_of(jid, Ordinal(ordinal)).unwrap().unwrap().0;
    let all = [1, 2, 3].map(|ordinal| progress_of(&open, ordinal));
    assert_eq!(all, [Progress::Cancelled, Progress::Cancelled, Progress::Returned]);
    assert_eq!(progress_of(&done, 1), Progress::Returned);
    assert_eq!(tables.join_token_expiry(&[5; 32]).unwrap(), None);
    assert_eq!(
        tables.masters().unwrap().iter().map(|master| master.master).collect::<Vec<_>>(),
        [fresh_id]
    );

    // A return that was still in transit replaces the cancellation.
    replica.run(record_return(2, return_parts(open, &outcome("two", true)))).unwrap();
    assert_eq!(
        replica.tables.progress_of(&open, Ordinal(2)).unwrap().unwrap().0,
        Progress::Returned
    );

    // Master ids that a lost master may have assigned are not assigned again.
    let secret_hash = [6; 32];
    replica
        .run(Command::Master(MasterCommand::Token { secret_hash, ttl_ms: 60_000, uses: 1 }))
        .unwrap();
    let join = MasterCommand::Join {
        secret_hash,
        name: "delta".into(),
        public_key: public_key("delta", 0),
    };
    let Ok(Reply::Joined { master }) = replica.run(Command::Master(join)) else {
        panic!("the join must succeed")
    };
    assert!(master.0 > fresh_id.0 + 999, "{master}");

    // A second forced new cluster needs a higher generation still.
    assert!(replica.run(force_new_cluster(2, 9, &[], &[(master.0, "delta")])).is_err());
    let item = replica.request_entry(
        Some(RequestId::from_bytes([3; 16])),
        force_new_cluster(3, 9, &[], &[(master.0, "delta")]),
    );
    assert_eq!(replica.tables.apply(&[item]).unwrap()[0].applied, Ok(Reply::Done));
    assert_eq!(replica.tables.masters().unwrap()[0].master, master);
}
