//! Tests of how the state machine keeps the last good revisions of hosts.

use crate::environments::{bootstrapped, commit, push};
use crate::wording::refusal_kind;
use crate::world::{TestReplica, TestStorage, delete_key, minion_id, report_grains};
use saltern_model::environment::REVISIONS_KEPT;
use saltern_store::command::{Command, MinionCommand, RefusalKind};
use saltern_wire::Ordinal;
use saltern_wire::fetch::RevisionAge;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::last_good::{DatedRevision, GoodRun, LastGood};

/// The ordinal of the minion `web-1`.
const WEB: Ordinal = Ordinal(1);

/// Returns the record of a host whose SLS `app` is at the commit with this `number`.
fn record(number: u8) -> LastGood {
    let revision = DatedRevision { commit: commit(number), age: RevisionAge::new(1, 1) };
    let run = GoodRun {
        sls: [(Environment::base(), ["app".to_owned()].into())].into(),
        files: [(Environment::base(), revision)].into(),
        ..GoodRun::default()
    };
    LastGood { runs: vec![run], ..LastGood::default() }
}

/// Returns the command with which the first minion replaces the version `replaces` of its record.
pub fn report(number: u8, replaces: u64) -> Command {
    Command::Minion(MinionCommand::LastGood { minion: WEB, record: record(number), replaces })
}

fn move_to(replica: &mut TestReplica, number: u8) {
    let version = replica.tables.last_good_with_version(WEB).unwrap().1;
    replica.run(report(number, version)).unwrap();
}

fn is_kept(replica: &mut TestReplica, number: u8) -> bool {
    replica.run(Command::Tick).unwrap();
    replica.tables.is_usable(TreeKind::Files, commit(number))
}

#[test]
fn a_delayed_or_invalid_report_does_not_replace_the_record() {
    let mut replica = bootstrapped(&TestStorage::memory());
    move_to(&mut replica, 2);
    let version = replica.tables.last_good_with_version(WEB).unwrap().1;

    replica.run(report(1, 0)).unwrap();
    let twice = LastGood { runs: [record(3).runs, record(4).runs].concat(), ..record(3) };
    let invalid = MinionCommand::LastGood { minion: WEB, record: twice, replaces: version };
    let refusal = replica.run(Command::Minion(invalid));

    assert!(refusal_kind(&refusal) == Some(RefusalKind::Invalid), "{refusal:?}");
    assert_eq!(replica.tables.last_good(WEB).unwrap(), record(2));
}

#[test]
fn a_revision_is_kept_over_pushes_and_a_restart_until_its_host_leaves_it() {
    for storage in TestStorage::both() {
        let mut replica = bootstrapped(&storage);
        push(&mut replica, [1]);
        move_to(&mut replica, 1);
        replica.tables.flush().unwrap();
        drop(replica.tables);
        replica.tables = storage.open_tables();

        push(&mut replica, 2..=30);
        assert!(is_kept(&mut replica, 1));
        let hosts = replica.tables.hosts_on(TreeKind::Files, &Environment::base(), commit(1));
        assert_eq!(hosts, [minion_id("web-1")]);

        // A host cannot bring back a revision that is gone.
        move_to(&mut replica, 2);
        assert!(!is_kept(&mut replica, 1) && !is_kept(&mut replica, 2));
        assert_eq!(replica.tables.usable_revisions(TreeKind::Files).len(), REVISIONS_KEPT);
    }
}

#[test]
fn the_record_and_its_revisions_go_with_the_key_or_the_installation() {
    for end in [delete_key("web-1"), report_grains("web-1", 2, "Debian")] {
        let mut replica = bootstrapped(&TestStorage::memory());
        replica.run(report_grains("web-1", 1, "Debian")).unwrap();
        push(&mut replica, [1]);
        move_to(&mut replica, 1);
        push(&mut replica, 2..=30);

        replica.run(end).unwrap();

        assert_eq!(replica.tables.last_good(WEB).unwrap(), LastGood::default());
        assert!(!is_kept(&mut replica, 1));
    }
}
