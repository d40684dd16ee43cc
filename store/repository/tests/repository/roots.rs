//! Tests that a path which cannot be published is left out of a root or a remote, and recorded.

use crate::{SharedRepository, assert_refused, file_contents, layer_of, store, view};
use saltern_repository::layer::{self, ImportOptions};
use saltern_repository::roots::{FindingKind, Roots};
use saltern_repository::{MemoryRepository, overlay};
use saltern_wire::files::{Commit, Entry, EntryKind, Object, ObjectId, ObjectKind, Tree, TreeKind};
use saltern_wire::limits::{FILE_BYTES_MAX, TREE_DEPTH_MAX};
use std::fs;
use std::os::unix::fs::symlink;
use std::sync::Arc;
use tempfile::TempDir;

/// Creates a state tree that has `web.sls`, and the pillar in its directory `pillar`.
fn nested_roots() -> (Roots, TempDir) {
    let dir = TempDir::new().expect("a directory");
    let pillar = dir.path().join("pillar");
    fs::create_dir(&pillar).expect("created");
    fs::write(pillar.join("db.sls"), "secret").expect("written");
    fs::write(dir.path().join("web.sls"), "broken").expect("written");
    (Roots { files: vec![dir.path().into()], pillar: vec![pillar], ..Roots::default() }, dir)
}

/// Stores the state tree of `roots` as a master does.
fn publish(roots: &Roots) -> (SharedRepository, ObjectId) {
    let repository: SharedRepository = Arc::new(MemoryRepository::default());
    let dir = roots.directory(TreeKind::Files, &roots.files[0]);
    let hashed = dir.hash(&dir.scan_leaving_out().expect("scanned"), None).expect("hashed");
    let commit = dir.store(&hashed, &hashed.ids(), &*repository).expect("stored");
    (repository, commit)
}

fn left_out(repository: &SharedRepository, commit: ObjectId) -> Vec<String> {
    view(repository, commit).modes().expect("modes").left_out.0.into_keys().collect()
}

#[test]
fn a_root_is_published_without_the_paths_that_cannot_be() {
    let (roots, dir) = nested_roots();
    for (link, target) in [("leak", "pillar/db.sls"), ("out", "/"), ("self", "self"), ("up", ".")] {
        symlink(target, dir.path().join(link)).expect("linked");
    }
    fs::write(dir.path().join("Icon\r"), "").expect("written");
    let large = fs::File::create(dir.path().join("large")).expect("created");
    large.set_len(FILE_BYTES_MAX + 1).expect("extended");

    let (repository, commit) = publish(&roots);

    assert_eq!(file_contents(&repository, commit), ["web.sls=broken"]);
    let expected = ["Icon\u{fffd}", "large", "leak", "out", "pillar", "self", "up"];
    assert_eq!(left_out(&repository, commit), expected);
}

#[test]
fn a_path_that_was_left_out_keeps_its_rank_among_the_layers() {
    let (roots, _dir) = nested_roots();
    let (repository, own) = publish(&roots);
    let other = layer_of(&repository, &[("pillar", "other")]);

    let first = overlay(&*repository, &[own, other]).expect("merged");
    let last = overlay(&*repository, &[other, own]).expect("merged");

    assert_eq!(file_contents(&repository, first), ["web.sls=broken"]);
    assert_eq!(left_out(&repository, first), ["pillar"]);
    assert_eq!(file_contents(&repository, last), ["pillar=other", "web.sls=broken"]);
    assert!(left_out(&repository, last).is_empty());
}

#[test]
fn the_check_refuses_only_a_state_tree_that_is_the_pillar_too() {
    let (nested, _dir) = nested_roots();
    let same = Roots { files: nested.pillar.clone(), ..nested.clone() };
    let check = |roots: &Roots| {
        let findings = roots.check(&|_, content| (content == b"broken").then(String::new));
        Vec::from_iter(findings.into_iter().map(|finding| (finding.kind, finding.path)))
    };

    let expected =
        [(FindingKind::LeftOut, "pillar".into()), (FindingKind::Broken, "web.sls".into())];
    assert_eq!(check(&nested), expected);
    assert_eq!(check(&same), [(FindingKind::Refused, String::new())]);
}

#[test]
fn only_a_tolerant_import_leaves_bad_links_and_names_out_of_a_commit() {
    let repository: SharedRepository = Arc::new(MemoryRepository::default());
    let entry = |name: &str, kind, content: &str| {
        let blob = Object { kind: ObjectKind::Blob, content: content.into() };
        (name.to_owned(), Entry { kind, id: store(&repository, &blob) })
    };
    let entries = [
        entry("motd", EntryKind::File, "hello"),
        entry("a\nb", EntryKind::File, ""),
        entry("out", EntryKind::Link, "../a"),
        entry("up", EntryKind::Link, "."),
    ];
    let tree = store(&repository, &Tree { entries: entries.into() }.to_object());
    let commit = Commit { tree, parents: Vec::new(), subject: "Links".into() };
    let commit = store(&repository, &commit.to_object());
    let import = |is_tolerant| {
        let options = ImportOptions { mountpoint: "m", is_tolerant, ..ImportOptions::default() };
        layer::from_commit(&repository, commit, options)
    };

    let imported = import(true).expect("imported").layer;

    assert_eq!(file_contents(&repository, imported), ["m/motd=hello"]);
    assert_eq!(left_out(&repository, imported), ["m/a\u{fffd}b", "m/out", "m/up"]);
    assert_refused(import(false), "rename the file");
}

#[test]
fn a_link_to_a_path_that_is_too_deep_is_left_out_alone() {
    let repository: SharedRepository = Arc::new(MemoryRepository::default());
    let blob = |kind, content: String| {
        let blob = Object { kind: ObjectKind::Blob, content: content.into() };
        Entry { kind, id: store(&repository, &blob) }
    };
    let dir = |entries: &[(&str, Entry)]| {
        let entries = entries.iter().map(|(name, entry)| ((*name).to_owned(), *entry)).collect();
        Entry { kind: EntryKind::Directory, id: store(&repository, &Tree { entries }.to_object()) }
    };
    let file = blob(EntryKind::File, "hello".into());
    let deep = (0..TREE_DEPTH_MAX).fold(file, |inner, _| dir(&[("d", inner)]));
    let link = blob(EntryKind::Link, format!("..{}", "/d".repeat(TREE_DEPTH_MAX + 1)));
    let tree = dir(&[("d", deep), ("srv", dir(&[("link", link), ("motd", file)]))]).id;
    let commit = Commit { tree, parents: Vec::new(), subject: "Deep".into() };
    let commit = store(&repository, &commit.to_object());

    let options = ImportOptions { root: "srv", is_tolerant: true, ..ImportOptions::default() };
    let imported = layer::from_commit(&repository, commit, options).expect("imported").layer;

    assert_eq!(file_contents(&repository, imported), ["motd=hello"]);
    assert_eq!(left_out(&repository, imported), ["link"]);
}
