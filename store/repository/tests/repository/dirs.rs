//! Tests of host directories that change while they are read. File names, links and modes are
//! tested in `jepsen/tests/real/files/sources/`.

use crate::{assert_refused, file_contents, temp_git_repository};
use saltern_repository::dir::Directory;
use std::fs;
use std::os::unix::fs::symlink;
use tempfile::TempDir;

#[test]
fn a_file_that_changed_after_its_scan_is_refused_until_the_next_scan() {
    let (repository, _disk) = temp_git_repository();
    let root = TempDir::new().expect("a directory");
    let dir = Directory { path: root.path().into(), ..Directory::default() };
    fs::write(root.path().join("motd"), "one").expect("written");
    let scan = dir.scan().expect("scanned");
    let old = dir.hash(&scan, None).expect("hashed");

    fs::write(root.path().join("motd"), "three").expect("written");
    assert_refused(dir.hash(&scan, None), "motd changed while it was being read");
    assert_refused(
        dir.store(&old, &old.ids(), &*repository),
        "motd changed while it was being read",
    );

    let new = dir.hash(&dir.scan().expect("scanned"), Some(&old)).expect("hashed");
    assert_eq!(
        file_contents(&repository, dir.store(&new, &new.ids(), &*repository).expect("stored")),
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
    assert_refused(
        dir.write_objects(&hashed, &hashed.ids(), &mut sent),
        "which is outside the tree",
    );
    assert!(!String::from_utf8_lossy(&sent).contains("secret"));
}

#[test]
fn a_link_to_a_directory_above_is_refused() {
    let root = TempDir::new().expect("a directory");
    symlink(".", root.path().join("again")).expect("linked");
    assert_refused(
        Directory { path: root.path().into(), ..Directory::default() }.scan(),
        "again is a symbolic link that forms a loop",
    );
}
