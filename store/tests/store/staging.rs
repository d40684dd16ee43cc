//! Tests of protected environments: what a push stages, and what makes a staged revision current.

use crate::world::{TestReplica, TestStorage, bootstrap};
use saltern_model::environment::{Advance, EnvironmentRecord, REVISIONS_KEPT};
use saltern_store::command::{Applied, Command, FilesCommand};
use saltern_wire::MasterId;
use saltern_wire::event::Cursor;
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use std::time::Duration;

const TREE: TreeKind = TreeKind::Files;

/// A cluster whose environment `base` is protected at the fake commit 1.
pub struct Scene(pub TestReplica);

pub fn commit(number: u8) -> ObjectId {
    ObjectId([number; 20])
}

impl Scene {
    pub fn new() -> Self {
        let mut scene = Self(TestReplica::new(&TestStorage::memory()));
        scene.0.run(bootstrap()).unwrap();
        scene.push([1]);
        scene.protect(true, None).unwrap();
        scene
    }

    pub fn record(&self) -> EnvironmentRecord {
        self.0.tables.environment(TREE, &Environment::base()).unwrap()
    }

    /// Returns the commit that a new job would use.
    pub fn current(&self) -> ObjectId {
        self.0.tables.revisions().files[&Environment::base()]
    }

    pub fn version_of(&self, number: u8) -> u64 {
        let record = self.record();
        let found = record.revisions().find(|revision| revision.commit == commit(number));
        found.unwrap().version
    }

    pub fn run(&mut self, command: FilesCommand) -> Applied {
        self.0.run(Command::Files(command))
    }

    pub fn advance(&mut self, number: u8, previous: Option<u64>, restores: Option<u64>) -> Applied {
        self.propose(Self::change(number, previous, restores))
    }

    /// Builds the change that gives `base` the fake commit `number`.
    pub fn change(number: u8, previous: Option<u64>, restores: Option<u64>) -> Advance {
        let source = Source {
            kind: SourceKind::Push,
            name: "main".into(),
            rank: 0,
            layer: commit(number),
            commit: None,
            master: None,
            top_file: None,
        };
        Advance {
            tree: TREE,
            environment: Environment::base(),
            previous,
            commit: commit(number),
            sources: vec![source],
            subject: format!("change {number}"),
            forced: false,
            hidden: Vec::new(),
            warnings: Vec::new(),
            restores,
            replaces: None,
        }
    }

    pub fn propose(&mut self, advance: Advance) -> Applied {
        let held_until = self.0.now.plus(Duration::from_secs(30));
        self.run(FilesCommand::Advance { advance, holders: vec![MasterId(1)], held_until })
    }

    pub fn push(&mut self, numbers: impl IntoIterator<Item = u8>) {
        for number in numbers {
            let record = self.0.tables.environment(TREE, &Environment::base());
            self.advance(number, record.map(|record| record.newest().version), None).unwrap();
        }
    }

    pub fn protect(&mut self, protected: bool, newest: Option<u64>) -> Applied {
        let environment = Environment::base();
        self.run(FilesCommand::Protect { tree: TREE, environment, protected, newest })
    }

    pub fn promote(&mut self, number: Option<u8>) -> Applied {
        let version = number.map(|number| self.version_of(number));
        self.run(FilesCommand::Promote { tree: TREE, environment: Environment::base(), version })
    }
}

#[track_caller]
fn assert_refused(applied: Applied, expected: &str) {
    let message = applied.unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
fn a_push_is_staged_and_is_the_base_of_the_next_one() {
    let mut scene = Scene::new();
    scene.push([2, 3]);

    assert_eq!(scene.current(), commit(1));
    assert_eq!(scene.record().newest().commit, commit(3));
    let current = scene.version_of(1);
    assert_refused(scene.advance(4, Some(current), None), "was changed at the same time");
}

#[test]
fn a_promotion_keeps_the_age_and_never_goes_back() {
    let mut scene = Scene::new();
    scene.push([2, 3, 4]);
    let age = scene.record().staged[1].age();

    scene.promote(Some(3)).unwrap();

    assert_eq!(scene.current(), commit(3));
    assert_eq!(scene.0.tables.revisions().ages.unwrap().files[&Environment::base()], age);
    assert_refused(scene.promote(Some(2)), "has no such staged revision");
    scene.promote(None).unwrap();
    assert_eq!(scene.current(), commit(4));
    assert_refused(scene.promote(None), "has no such staged revision");
}

#[test]
fn only_a_promotion_sends_the_event_of_an_update() {
    let mut scene = Scene::new();
    scene.push([2]);
    scene.promote(None).unwrap();

    let is_wanted = |tag: &str| tag.starts_with("salt/fileserver/");
    let events = scene.0.tables.events_after(Cursor::default(), 100, &is_wanted).unwrap().events;
    let kinds: Vec<_> = events.iter().filter_map(|event| event.tag.rsplit('/').next()).collect();
    assert_eq!(kinds, ["update", "staged", "update"]);
}

#[test]
fn staging_the_current_files_again_does_not_change_their_age() {
    let mut scene = Scene::new();
    let before = scene.0.tables.revisions();
    scene.push([2, 1]);
    let tables = &scene.0.tables;

    let mut revisions = tables.revisions();
    let ages = [&revisions, &before].map(|revisions| &revisions.ages.as_ref().unwrap().files);
    assert_eq!(ages[0], ages[1]);
    assert!(revisions.files == before.files && tables.staged_among(&revisions).is_empty());
    assert!(tables.select_staged(&mut revisions, TREE, &Environment::base()));
    assert_eq!(tables.staged_among(&revisions)[0].version, scene.record().newest().version);
}

#[test]
fn a_plan_at_the_current_revision_may_undo_a_staged_one() {
    let mut scene = Scene::new();
    scene.push([2]);

    let mut revisions = scene.0.tables.revisions();
    scene.0.tables.allow_undoing_staged(&mut revisions);
    scene.0.tables.mark_as_rollback(&mut revisions);

    assert_eq!(revisions.ages.unwrap().undoes, Some(scene.record().newest().age()));
}

#[test]
fn staged_revisions_displace_neither_the_current_one_nor_the_one_before() {
    let mut scene = Scene::new();
    scene.push(2..60);
    assert_eq!(scene.current(), commit(1));
    assert_eq!(scene.record().staged.len(), REVISIONS_KEPT);

    scene.promote(None).unwrap();

    assert!(scene.0.tables.is_usable(TREE, commit(1)));
}

#[test]
fn a_rollback_is_current_at_once_and_passes_over_what_is_staged() {
    let mut scene = Scene::new();
    scene.push([2]);
    scene.promote(None).unwrap();
    scene.push([3]);

    let newest = scene.version_of(3);
    let restored = scene.version_of(1);
    scene.advance(1, Some(newest), Some(restored)).unwrap();

    assert!(scene.promote(Some(3)).is_err());
    assert_eq!(scene.current(), commit(1));
}

#[test]
fn a_protected_environment_is_not_removed_and_unprotecting_promotes() {
    let mut scene = Scene::new();
    scene.push([2, 3]);
    let previous = scene.version_of(3);
    let removal = FilesCommand::Remove { tree: TREE, environment: Environment::base(), previous };
    assert_refused(scene.run(removal), "is protected, so it cannot be removed");

    let reviewed = scene.version_of(2);
    assert_refused(scene.protect(false, Some(reviewed)), "was changed at the same time");
    scene.protect(false, Some(previous)).unwrap();

    assert_eq!(scene.current(), commit(3));
    scene.push([4]);
    assert_eq!(scene.current(), commit(4));
}

#[test]
fn a_staged_revision_does_not_replace_a_lost_one() {
    let mut scene = Scene::new();
    scene.push([2]);

    scene.run(FilesCommand::Forget { lost: vec![(TREE, commit(1))] }).unwrap();

    assert!(scene.0.tables.revisions().files.is_empty());
    scene.push([3]);
    assert_eq!(scene.current(), commit(3));
}

#[test]
fn a_revision_is_current_from_its_promotion_and_not_from_its_push() {
    let mut scene = Scene::new();
    scene.push([2, 3]);
    let pushed = scene.record().newest().time;
    scene.0.advance_seconds(5);

    scene.promote(Some(2)).unwrap();

    let periods = scene.0.tables.current_periods();
    let of = |number: u8| periods[&(TREE, Environment::base(), commit(number))].clone();
    assert!(of(2)[0].start > pushed && !of(2)[0].is_empty());
    assert_eq!(of(1)[0].end, of(2)[0].start);
    assert!(of(3).is_empty());
}

#[test]
fn a_rollback_that_a_promotion_has_overtaken_is_refused() {
    let mut scene = Scene::new();
    scene.push([2, 3]);
    scene.promote(Some(2)).unwrap();
    let rollback = Scene::change(1, Some(scene.version_of(3)), Some(scene.version_of(1)));
    let late = Advance { replaces: Some(scene.version_of(2)), ..rollback.clone() };

    scene.promote(Some(3)).unwrap();

    assert_refused(scene.propose(late), "was changed at the same time");
    assert_eq!(scene.current(), commit(3));
    scene.propose(Advance { replaces: Some(scene.version_of(3)), ..rollback }).unwrap();
    assert_eq!(scene.current(), commit(1));
}
