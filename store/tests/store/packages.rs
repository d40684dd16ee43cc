//! Tests of the inventory of packages: reports, shared lists, the history and searches.

use crate::bad_rows::spoil;
use crate::snapshots::{snapshots, stream};
use crate::world::{TestReplica, TestStorage, bootstrap, delete_key, report_grains};
use saltern_model::packages::{HISTORY_RETENTION, PatchStatus, Reporter, UnknownReason};
use saltern_store::archive::Export;
use saltern_store::command::{Command, Effect, Proposal};
use saltern_store::kv::Table;
use saltern_store::quota::Account;
use saltern_store::view::{PackageSearch, PackageSearchError};
use saltern_store::{Payload, Tables};
use saltern_wire::Ordinal;
use saltern_wire::packages::{
    InstalledPackage, InvalidReport, InventoryProblem, ListItem, ListText, PackageReport,
    PackageUpdate, PreparedReport, SentList,
};
use saltern_wire::target::{Budget, Glob};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

const WEB: Ordinal = Ordinal(1);
const DB: Ordinal = Ordinal(2);
const DAY_SECONDS: u64 = 24 * 3600;

/// Returns a report with a new index. `installed` and the `security` updates are words of the form
/// `name=version`.
pub fn host(installed: &str, security: &str) -> PackageReport {
    let package = |word: &str| {
        let (name, version) = word.split_once('=').unwrap();
        InstalledPackage::from_line(&format!("{name} amd64 {version} src-{name} 1 -")).unwrap()
    };
    let update = |word: &str| {
        PackageUpdate::from_line(&format!("{} security", word.replace('=', " amd64 "))).unwrap()
    };
    PackageReport {
        installed: installed.split_whitespace().map(package).collect(),
        updates: Some(security.split_whitespace().map(update).collect()),
        index_age_seconds: Some(0),
        ..PackageReport::default()
    }
}

/// Returns the command that a master proposes for `report`, or `None` if it finds it stored.
pub fn command(replica: &TestReplica, minion: Ordinal, report: &PackageReport) -> Option<Command> {
    let prepared = PreparedReport::new(report).unwrap();
    let stored = replica.tables.stored_packages(minion).unwrap();
    let verdict = stored.verdict_on(&prepared.call(Duration::ZERO, None), replica.now);
    (!verdict.is_stored).then(|| stored.command_for(&prepared.call(Duration::ZERO, Some(&verdict))))
}

/// Stores a new `report` a minute later, and returns its events.
pub fn send(replica: &mut TestReplica, minion: Ordinal, report: &PackageReport) -> Vec<String> {
    replica.advance_seconds(60);
    let entry = replica.apply(command(replica, minion, report).expect("the report is new"));
    assert_eq!(command(replica, minion, report), None, "the minion would send it for ever");

    let describe = |effect: &Effect| {
        let Effect::Event(event) = effect else { panic!("{effect:?}") };
        format!("{} {}", event.tag, event.data.decode_opaque().unwrap()["active"])
    };
    entry.effects.iter().map(describe).collect()
}

fn large_host(count: u32, version: u32) -> PackageReport {
    let words: Vec<_> = (0..count).map(|number| format!("lib{number}={version}")).collect();
    host(&words.join(" "), "")
}

fn cluster(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web", "db", "mail"]);
    replica
}

fn status(replica: &TestReplica) -> PatchStatus {
    replica.tables.package_summary(WEB).unwrap().status(Reporter::Online, replica.now)
}

/// Returns the keys and values of all rows.
fn rows(replica: &TestReplica, storage: &TestStorage) -> BTreeSet<(Vec<u8>, Vec<u8>)> {
    let mut rows = BTreeSet::new();
    let mut add_row = |_, key: &[u8], value: &[u8]| {
        rows.insert((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    let export = Export::begin(storage.engine.clone(), &replica.tables, &storage.dir("export"));
    export.unwrap().visit_rows(&mut add_row).unwrap();
    rows
}

/// Returns the letter that tells the kind of a row of the inventory, or of the timer of one.
fn letter(key: &[u8]) -> Option<char> {
    match key {
        [0, 0, 0, 0, 0, 0, b'p', letter, ..] => Some(char::from(*letter)),
        [0, 0, 19, _, _, _, _, _, _, _, _, 0, 0, 0, 0, b'p', ..] => Some('t'),
        _ => None,
    }
}

fn letters(replica: &TestReplica, storage: &TestStorage) -> String {
    rows(replica, storage).iter().filter_map(|(key, _)| letter(key)).collect()
}

/// Returns the usage of `minion` two days later, when its log entries and events no longer count.
fn lasting_bytes(replica: &mut TestReplica, minion: Ordinal) -> u64 {
    replica.advance_seconds(2 * DAY_SECONDS);
    replica.run(Command::Tick).unwrap();
    replica.tables.used_bytes(&Account::Minion(minion))
}

/// Returns all matches, which it reads in pages of two packages.
fn search(tables: &Tables, pattern: &str, minions: &[u32]) -> Vec<String> {
    let pattern = &Glob::new(pattern);
    let minions = &minions.iter().collect();
    let mut found = Vec::new();
    let mut next: Option<String> = None;
    loop {
        let search = PackageSearch { pattern, minions, after: next.as_deref(), limit: 2 };
        let page = tables.search_packages(&search, &mut Budget::full()).unwrap();
        assert_eq!(page.summaries, tables.package_summaries().unwrap());
        for one in page.matches {
            let update = one
                .update
                .map(|new| format!(">{}{}", new.successor.unwrap_or_default(), new.version));
            let InstalledPackage { name, version, .. } = one.package;
            let minions = Vec::from_iter(one.minions);
            found.push(format!("{name}={version}{} {minions:?}", update.unwrap_or_default()));
        }
        next = page.next;
        if next.is_none() {
            return found;
        }
    }
}

/// Returns the history of `web`, which it reads in pages of `limit` changes.
fn history(replica: &TestReplica, limit: usize) -> Vec<String> {
    let mut changes = Vec::new();
    let mut before = None;
    loop {
        let page = replica.tables.package_history(WEB, None, before, limit).unwrap();
        for change in page.changes {
            let [old, new] = [change.old, change.new].map(Option::unwrap_or_default);
            changes.push(format!("{} {old}>{new}", change.name));
        }
        before = page.next;
        if before.is_none() {
            return changes;
        }
    }
}

#[test]
fn a_search_groups_hosts_by_version_and_update_however_full_the_catalog_is() {
    for catalog_bytes in [usize::MAX, 1, 0] {
        let mut replica = cluster(&TestStorage::memory());
        replica.tables.limit_package_catalog(catalog_bytes);
        send(&mut replica, WEB, &host("ssh=1 sshfs=1 vim=1 zsh=1", "ssh=2"));
        send(&mut replica, DB, &host("ssh=1 sshfs=1", "sshfs=5"));
        send(&mut replica, Ordinal(3), &host("at=1 ssh=2 vim=1", ""));

        let expected = ["ssh=1 [2]", "ssh=1>2 [1]", "ssh=2 [3]", "sshfs=1 [1]", "sshfs=1>5 [2]"];
        assert_eq!(search(&replica.tables, "ssh*", &[1, 2, 3]), expected);
        assert_eq!(search(&replica.tables, "*", &[1, 2, 3]).len(), expected.len() + 3);
        assert_eq!(search(&replica.tables, "src-vim", &[2, 3]), ["vim=1 [3]"]);

        send(&mut replica, WEB, &host("ssh=2", ""));
        replica.run(delete_key("db")).unwrap();
        assert_eq!(search(&replica.tables, "ssh*", &[1, 2, 3]), ["ssh=2 [1, 3]"]);
    }
}

#[test]
fn a_search_shows_the_successor_of_an_obsoleted_package() {
    let mut replica = cluster(&TestStorage::memory());
    let mut report = host("old=1", "old=2");
    send(&mut replica, WEB, &report);
    report.updates.as_mut().unwrap()[0].successor = Some("new".into());
    send(&mut replica, DB, &report);

    assert_eq!(search(&replica.tables, "old", &[1, 2]), ["old=1>2 [1]", "old=1>new2 [2]"]);
}

#[test]
fn only_the_names_of_the_searched_minions_use_up_the_budget() {
    let mut replica = cluster(&TestStorage::memory());
    send(&mut replica, WEB, &host("ssh=1", ""));
    send(&mut replica, DB, &large_host(700, 1));

    let [small, large] = [WEB, DB].map(|minion| {
        let pattern = &Glob::new("*s?h*");
        let search = PackageSearch { pattern, minions: &[minion.0].into(), after: None, limit: 9 };
        replica.tables.search_packages(&search, &mut Budget::new(500, 0))
    });

    assert_eq!(small.unwrap().matches.len(), 1);
    assert!(matches!(large, Err(PackageSearchError::Budget(_))), "{large:?}");
}

#[test]
fn a_search_follows_an_installed_snapshot() {
    let storages = [TestStorage::memory(), TestStorage::memory()];
    let [mut sender, mut receiver] = storages.each_ref().map(cluster);
    let [sending, receiving] = storages.each_ref().map(snapshots);
    send(&mut sender, WEB, &host("ssh=2", ""));
    send(&mut receiver, WEB, &host("ssh=1", "ssh=2"));
    assert_eq!(search(&receiver.tables, "*", &[1]), ["ssh=1>2 [1]"]);

    let snapshot = sending.create(&sender.tables).unwrap();
    let incoming = receiving.receive(snapshot.manifest.clone()).unwrap();
    assert!(stream(&sending, &incoming, 100_000, 100));
    receiving.install(&receiver.tables, &incoming.finish().unwrap()).unwrap();

    assert_eq!(search(&receiver.tables, "*", &[1]), ["ssh=2 [1]"]);
}

#[test]
fn a_shared_list_is_stored_once_and_each_host_pays_for_all_of_it() {
    for storage in TestStorage::both() {
        let mut replica = cluster(&storage);
        let report = large_host(700, 1);
        let list_bytes = ListText::of(&report.installed).unwrap().pack().unwrap().size();
        send(&mut replica, WEB, &report);
        let alone = lasting_bytes(&mut replica, WEB);
        assert!(alone > list_bytes as u64);

        send(&mut replica, DB, &report);
        assert_eq!(letters(&replica, &storage), "ddhhlluuuu");
        assert_eq!([WEB, DB].map(|minion| lasting_bytes(&mut replica, minion)), [alone; 2]);

        replica.run(delete_key("web")).unwrap();
        assert_eq!([WEB, DB].map(|minion| lasting_bytes(&mut replica, minion)), [0, alone]);
        assert_eq!(replica.tables.host_packages(DB).unwrap().installed.len(), 700);

        send(&mut replica, DB, &large_host(700, 2));
        assert_eq!(letters(&replica, &storage), "cdhlluut");
        replica.run(delete_key("db")).unwrap();
        assert_eq!(letters(&replica, &storage), "");
    }
}

#[test]
fn a_reinstalled_minion_is_unknown_but_escapes_neither_its_history_nor_the_pause() {
    let mut replica = cluster(&TestStorage::memory());
    replica.run(report_grains("web", 1, "Debian")).unwrap();
    send(&mut replica, WEB, &host("ssh=1", ""));
    send(&mut replica, WEB, &host("ssh=2", ""));

    replica.run(report_grains("web", 2, "Debian")).unwrap();

    assert_eq!(status(&replica), PatchStatus::Unknown(UnknownReason::NotReported));
    assert!(replica.tables.stored_packages(WEB).unwrap().pause(replica.now).is_some());
    send(&mut replica, WEB, &host("nmap=1 ssh=2", ""));
    assert_eq!(history(&replica, 9), ["nmap >1", "ssh 1>2"]);
}

#[test]
fn while_a_repository_fails_an_update_ends_only_with_a_change_of_its_package() {
    let mut replica = cluster(&TestStorage::memory());
    let failing = |report| PackageReport { error: Some("expired".into()), ..report };
    let mut pending_after = |report| {
        send(&mut replica, WEB, &report);
        let updates = replica.tables.host_packages(WEB).unwrap().updates;
        Vec::from_iter(updates.iter().map(|update| format!("{}={}", update.name, update.version)))
    };
    pending_after(host("a=1 b=1 c=1", "a=3 b=3"));

    let mut without_security = failing(host("a=1 b=1 c=1", "a=2 c=2"));
    without_security.updates.as_mut().unwrap()[0].is_security = Some(false);
    assert_eq!(pending_after(without_security), ["a=3", "b=3", "c=2"]);
    assert_eq!(pending_after(failing(host("a=1 b=1 c=2", ""))), ["a=3", "b=3"]);

    let unlisted = PackageReport { updates: None, ..host("a=3 b=1 c=2", "") };
    assert_eq!(pending_after(failing(unlisted)), ["b=3"]);
    assert!(pending_after(host("a=3 b=1 c=2", "")).is_empty());
}

#[test]
fn a_day_without_changes_writes_under_a_kibibyte() {
    let storage = TestStorage::memory();
    let mut replica = cluster(&storage);
    let report = PackageReport {
        updates: host("", "lib1=2 lib2=2").updates,
        outdated_services: vec!["nginx.service".into(); 100],
        ..large_host(700, 1)
    };
    send(&mut replica, WEB, &report);
    let before = rows(&replica, &storage);

    // The host refreshes its index every hour.
    let mut log_bytes = Vec::new();
    for _ in 0..24 {
        replica.advance_seconds(3600);
        let Some(command) = command(&replica, WEB, &report) else { continue };
        let entry = replica.command_entry(command);
        let Payload::Proposal(proposal) = &entry.payload else { panic!("not a proposal") };
        log_bytes.push(saltern_wire::encode::<Proposal>(proposal).len());
        replica.tables.apply(&[entry]).unwrap();
    }

    let after = rows(&replica, &storage);
    let row_bytes: usize = after.difference(&before).map(|(key, row)| key.len() + row.len()).sum();
    println!("log: {log_bytes:?}, rows: {row_bytes}");
    assert!(matches!(log_bytes[..], [bytes] if bytes + row_bytes < 1024));
}

#[test]
fn a_host_whose_repository_fails_keeps_its_updates_and_becomes_unknown() {
    for updates in [None, Some(Vec::new())] {
        let mut replica = cluster(&TestStorage::memory());
        send(&mut replica, WEB, &host("ssh=1", "ssh=2"));
        let failing = PackageReport { updates, error: Some("expired".into()), ..host("ssh=1", "") };

        assert!(send(&mut replica, WEB, &failing).is_empty());
        assert_eq!(status(&replica), PatchStatus::SecurityUpdates);

        replica.advance_seconds(3 * DAY_SECONDS);
        send(&mut replica, WEB, &failing);
        let reason = UnknownReason::Repository("expired".into());
        assert_eq!(status(&replica), PatchStatus::Unknown(reason));
        assert_eq!(search(&replica.tables, "*", &[1]), ["ssh=1>2 [1]"]);
    }
}

#[test]
fn a_false_report_makes_its_host_unknown_and_affects_no_other() {
    let text = |text: &str| SentList::Text(serde_json::from_value(text.into()).unwrap());
    let of_db = host("postgres=1", "");
    let versions = Vec::from_iter((100..999).map(|version| format!("ssh b {version} a 1 -\n")));
    for (installed, reason) in [
        (text(&versions.concat()), InvalidReport::TooManyVersions),
        (text(&"a b 1 a 1 -\n".repeat(20_001)), InvalidReport::TooMany { count: 20_001 }),
        (text("a\u{1b} b 1 a 1 -\n"), InvalidReport::Field { name: "a ".into() }),
        (text("a b 1\n"), InvalidReport::Malformed),
        (text("b b 1 a 1 -\na b 1 a 1 -\n"), InvalidReport::Malformed),
        (SentList::Hash(ListText::of(&of_db.installed).unwrap().hash()), InvalidReport::Malformed),
    ] {
        let mut replica = cluster(&TestStorage::memory());
        let honest = host("ssh=1", "");
        send(&mut replica, WEB, &honest);
        send(&mut replica, DB, &of_db);
        let mut call = PreparedReport::new(&honest).unwrap().call(Duration::ZERO, None);
        call.report.as_mut().unwrap().installed = installed;

        replica.run(replica.tables.stored_packages(WEB).unwrap().command_for(&call)).unwrap();

        let reason = UnknownReason::Problem(InventoryProblem::Invalid(reason));
        assert_eq!(status(&replica), PatchStatus::Unknown(reason));
        assert_eq!(search(&replica.tables, "*", &[1, 2]), ["postgres=1 [2]", "ssh=1 [1]"]);
        send(&mut replica, WEB, &honest);
        assert_eq!(status(&replica), PatchStatus::UpToDate);
    }
}

#[test]
fn a_delayed_command_changes_nothing_and_one_of_a_deleted_minion_is_refused() {
    let mut replica = cluster(&TestStorage::memory());
    let delayed = command(&replica, WEB, &host("ssh=1", "")).unwrap();
    send(&mut replica, WEB, &host("ssh=2", ""));

    replica.run(delayed.clone()).unwrap();
    assert_eq!(search(&replica.tables, "*", &[1]), ["ssh=2 [1]"]);

    replica.run(delete_key("web")).unwrap();
    assert!(replica.run(delayed).is_err());
}

#[test]
fn an_event_announces_the_beginning_and_the_end_of_each_condition() {
    let mut replica = cluster(&TestStorage::memory());
    let mut events = |report| send(&mut replica, WEB, &report);
    let patched = PackageReport { reboot_reasons: vec!["libc".into()], ..host("libc=3", "") };

    assert_eq!(events(host("libc=1", "libc=2")), ["salt/minion/web/security_updates true"]);
    assert!(events(host("libc=1", "libc=3")).is_empty());
    assert_eq!(
        events(patched),
        ["salt/minion/web/security_updates false", "salt/minion/web/reboot_needed true"]
    );
    assert_eq!(events(host("libc=3", "")), ["salt/minion/web/reboot_needed false"]);
}

#[test]
fn a_host_has_no_conditions_while_its_inventory_is_off() {
    let mut replica = cluster(&TestStorage::memory());
    let report = PackageReport { reboot_reasons: vec!["libc".into()], ..host("ssh=1", "ssh=2") };
    let beginnings = send(&mut replica, WEB, &report);
    let mut call = PreparedReport::new(&report).unwrap().call(Duration::ZERO, None);
    call.report = Err(InventoryProblem::Disabled);

    replica.run(replica.tables.stored_packages(WEB).unwrap().command_for(&call)).unwrap();

    let summary = replica.tables.package_summary(WEB).unwrap();
    assert!(!summary.has_security_updates() && !summary.awaits_reboot());
    assert_eq!(send(&mut replica, WEB, &report), beginnings);
}

#[test]
fn the_history_has_the_differences_between_reports_for_400_days() {
    let mut replica = cluster(&TestStorage::memory());
    send(&mut replica, WEB, &host("kernel=1 kernel=2 ssh=1 vim=1", ""));
    send(&mut replica, WEB, &host("kernel=2 kernel=3 ssh=2 vim=1", ""));
    let expiry = replica.now.plus(HISTORY_RETENTION);
    send(&mut replica, WEB, &host("at=1 kernel=2 kernel=3 ssh=2", ""));

    let all = ["at >1", "vim 1>", "kernel >3", "kernel 1>", "ssh 1>2"];
    for limit in [1, 2, 9] {
        assert_eq!(history(&replica, limit), all);
    }
    let recent = replica.tables.package_history(WEB, Some(replica.now), None, 9).unwrap();
    assert_eq!(recent.changes.len(), 2);

    let before = lasting_bytes(&mut replica, WEB);
    replica.now = expiry;
    replica.run(Command::Tick).unwrap();
    assert_eq!(history(&replica, 9), all[..2]);
    assert!(replica.tables.used_bytes(&Account::Minion(WEB)) < before);
}

#[test]
fn the_history_of_a_host_has_at_most_5000_changes() {
    let storage = TestStorage::memory();
    let mut replica = cluster(&storage);
    for version in 1..=4 {
        send(&mut replica, WEB, &large_host(2500, version));
    }
    let changes = history(&replica, 1000);
    assert_eq!(changes.len(), 5000);
    assert_eq!([&changes[0], &changes[2500]], ["lib0 3>4", "lib0 2>3"]);

    send(&mut replica, WEB, &large_host(6000, 5));
    assert_eq!(history(&replica, 1000).len(), 5000);
    assert_eq!(letters(&replica, &storage), "cdhlluut");
}

#[test]
fn the_next_report_replaces_a_bad_row() {
    for spoiled in ['h', 'd', 'l'] {
        let storage = TestStorage::memory();
        let mut replica = cluster(&storage);
        let report = PackageReport { reboot_reasons: vec!["libc".into()], ..host("ssh=1", "") };
        send(&mut replica, WEB, &report);
        let choose =
            |keys: Vec<Vec<u8>>| keys.into_iter().find(|key| letter(key) == Some(spoiled)).unwrap();
        let (mut replica, _) = spoil(replica, &storage, Table::Facts, choose).unwrap();
        assert!(search(&replica.tables, "*", &[2]).is_empty());

        send(&mut replica, WEB, &report);

        assert_eq!(status(&replica), PatchStatus::RebootNeeded);
        assert_eq!(search(&replica.tables, "*", &[1]), ["ssh=1 [1]"]);
    }
}
