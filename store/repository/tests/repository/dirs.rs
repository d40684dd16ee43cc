//! Tests of host directories that change while they are read. File names, links and modes are
//! tested in `jepsen/tests/real/files/sources/`.

use crate::{content, git, refused};
use saltern_repository::dir::Directory;
use std::fs;
use std::os::unix::fs::symlink;
use tempfile::TempDir;

#[test]
fn a_file_that_changes_after_its_scan_is_refused_and_then_read_anew() {
    let (repository, _disk) = git();
    let root = TempDir::new().expect("a directory");
    let dir = Directory { path: root.path().into(), ..Directory::default() };
    fs::write(root.path().join("motd"), "one").expect("written");
    let scan = dir.scan().expect("scanned");
    let old = dir.hash(&scan, None).expect("hashed");

    fs::write(root.path().join("motd"), "three").expect("written");
    refused(dir.hash(&scan, None), "motd changed while it was read");
    refused(dir.store(&old, &old.ids(), &*repository), "motd changed while it was read");

    let new = dir.hash(&dir.scan().expect("scanned"), Some(&old)).expect("hashed");
    assert_eq!(
        content(&repository, dir.store(&new, &new.ids(), &*repository).expect("stored")),
        ["motd=three"]
    );
}

#[test]
fn a_file_that_becomes_a_link_to_the_outside_is_not_read() {
    let [root, keys] = [(); 2].map(|()| TempDir::new().expect("a directory"));
    let dir = Directory { path: root.path().into(), ..Directory::default() };
    let file = root.path().join("motd");
    let key = keys.path().join("key");
    fs::write(&file, "public").and(fs::write(&key, "secret")).expect("written");
    let hashed = dir.hash(&dir.scan().expect("scanned"), None).expect("hashed");

    fs::remove_file(&file).and(symlink(key, &file)).expect("swapped");
    let mut sent = Vec::new();
    refused(dir.write_objects(&hashed, &hashed.ids(), &mut sent), "which is outside the tree");
    assert!(!String::from_utf8_lossy(&sent).contains("secret"));
}

#[test]
fn a_link_to_a_directory_above_is_refused() {
    let root = TempDir::new().expect("a directory");
    symlink(".", root.path().join("again")).expect("linked");
    refused(
        Directory { path: root.path().into(), ..Directory::default() }.scan(),
        "again is a link that leads in a circle",
    );
}
