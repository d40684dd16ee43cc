//! Tests of where the symlinks in a host directory may lead.

use crate::{assert_refused, file_contents, temp_git_repository};
use saltern_repository::RepositoryError;
use saltern_repository::boundary::LinkPolicy;
use saltern_repository::dir::Directory;
use saltern_wire::files::Modes;
use std::fs;
use std::os::unix::fs::{lchown, symlink};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;

const OUTSIDE: &str = "which is outside the tree";

/// A temporary file system with the published file `tree/motd` and, outside that tree, the secret
/// file `keys/key`.
struct Host(TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(TempDir::new().expect("a directory"));
        host.write("tree/motd", "hello");
        host.write("keys/key", "secret");
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().expect("a parent")).expect("created");
        fs::write(self.path(name), text).expect("written");
    }

    fn link(&self, name: &str, target: &str) {
        symlink(target, self.path(name)).expect("linked");
    }

    /// Returns the directory `name` as a tree whose symlinks may also lead to `targets`.
    fn dir(&self, name: &str, targets: &[&str]) -> Directory {
        let targets = targets.iter().map(|target| self.path(target)).collect();
        let links = LinkPolicy { roots: vec![self.path(name)], targets, option: "--link-target" };
        Directory { path: self.path(name), links, ..Directory::default() }
    }
}

/// Stores `dir` in a new repository, and returns every stored file as `path=content`.
fn published(dir: &Directory) -> Result<Vec<String>, RepositoryError> {
    let (repository, _disk) = temp_git_repository();
    let hashed = dir.hash(&dir.scan()?, None)?;
    Ok(file_contents(&repository, dir.store(&hashed, &hashed.ids(), &*repository)?))
}

#[test]
fn a_link_leads_outside_only_to_a_named_target() {
    for (target, file) in [("../keys/key", "link=secret"), ("../keys", "link/key=secret")] {
        let host = Host::new();
        host.link("tree/link", target);

        assert_refused(published(&host.dir("tree", &[])), OUTSIDE);
        assert_eq!(
            published(&host.dir("tree", &["keys"])),
            Ok(vec![file.into(), "motd=hello".into()])
        );
    }
}

#[test]
fn only_links_that_stay_in_the_tree_are_listed_as_links() {
    let host = Host::new();
    host.link("tree/relative", "motd");
    host.link("tree/broken", "gone");
    host.link("tree/outside", &host.path("keys/key").to_string_lossy());
    host.link("tree/indirect", "outside");
    let dir = host.dir("tree", &["keys"]);
    let (repository, _disk) = temp_git_repository();

    let hashed = dir.hash(&dir.scan().expect("scanned"), None).expect("hashed");
    let commit = dir.store(&hashed, &hashed.ids(), &*repository).expect("stored");

    let links = crate::view(&repository, commit).modes().expect("modes").links;
    let links = Vec::from_iter(links.iter().map(|(link, target)| format!("{link} -> {target}")));
    assert_eq!(links, ["broken -> gone", "relative -> motd"]);
}

#[test]
fn a_listed_link_cannot_lie_outside_the_tree() {
    for path in ["../etc", "/etc", "a//b", "a/./b", ""] {
        assert!(Modes::parse(format!("120000 {path}\ttarget\n").as_bytes()).is_err(), "{path}");
    }
    assert!(Modes::parse(b"120000 a/b\ttarget\n").is_ok());
}

#[test]
fn a_link_inside_an_allowed_target_is_checked_too() {
    let host = Host::new();
    host.write("shared/logo", "public");
    host.link("shared/key", "../keys/key");
    host.link("tree/shared", "../shared");

    assert_refused(published(&host.dir("tree", &["shared"])), OUTSIDE);
}

#[test]
fn a_link_cannot_publish_git_metadata_or_ignored_files() {
    for hidden in [".git/config", "private/token"] {
        let host = Host::new();
        host.write(&format!("tree/{hidden}"), "secret");
        host.link("tree/link", hidden);

        assert_refused(
            published(&Directory { ignored: vec!["private".into()], ..host.dir("tree", &[]) }),
            OUTSIDE,
        );
    }
}

#[test]
fn a_named_link_that_came_with_a_checkout_stays_in_it() {
    let host = Host::new();
    host.write("checkout/.git/config", "secret");
    host.write("checkout/states/motd", "hello");
    host.link("checkout/honest", "states");
    host.link("checkout/hostile", "../keys");
    host.link("checkout/curious", ".git");
    host.link("current", "checkout/hostile");

    assert_eq!(published(&host.dir("checkout/honest", &[])), Ok(vec!["motd=hello".into()]));
    for named in ["checkout/hostile", "checkout/curious", "current"] {
        assert_refused(published(&host.dir(named, &[])), OUTSIDE);
    }
}

#[test]
fn a_named_link_of_this_user_may_leave_its_directory() {
    let host = Host::new();
    host.write("deploy/releases/7/motd", "hello");
    host.link("deploy/beside", "../tree");

    assert_eq!(published(&host.dir("deploy/beside", &[])), Ok(vec!["motd=hello".into()]));
}

#[test]
fn a_named_link_of_another_user_stays_below_its_directory() {
    saltern_skip::unless_root();

    let host = Host::new();
    host.write("deploy/releases/7/motd", "hello");
    for (name, target) in
        [("deploy/current", "releases/7"), ("deploy/beside", "../tree"), ("deploy/above", "..")]
    {
        host.link(name, target);
        lchown(host.path(name), Some(65534), None).expect("a new owner");
    }

    assert_eq!(published(&host.dir("deploy/current", &[])), Ok(vec!["motd=hello".into()]));
    assert_refused(published(&host.dir("deploy/beside", &[])), OUTSIDE);
    assert_refused(published(&host.dir("deploy/above", &[])), OUTSIDE);
}

/// Races the import of a directory against an attacker who swaps a subdirectory with a symlink to
/// `keys`, which holds secrets. `seen` collects all output of the import, and must never contain
/// the word "secret".
#[test]
fn a_directory_that_is_swapped_with_a_link_never_leaks_names_or_content() {
    let host = Host::new();
    host.write("tree/inner/key", "public");
    fs::create_dir(host.path("keys/secret-name")).expect("created");
    host.link("swap", host.path("keys").to_str().expect("UTF-8"));
    let dir = host.dir("tree", &[]);
    let is_done = AtomicBool::new(false);

    let mut seen = Vec::new();
    std::thread::scope(|scope| {
        // Keep exchanging the directory with a link to the secrets, while this thread reads it.
        scope.spawn(|| {
            use rustix::fs::{CWD, RenameFlags, renameat_with};

            #[expect(clippy::disallowed_methods, reason = "this exchanges a directory with a link")]
            while !is_done.load(Ordering::Relaxed) {
                renameat_with(
                    CWD,
                    host.path("tree/inner"),
                    CWD,
                    host.path("swap"),
                    RenameFlags::EXCHANGE,
                )
                .expect("swapped");
            }
        });

        for _ in 0..3_000 {
            let Ok(scan) = dir.scan() else { continue };
            seen.extend_from_slice(format!("{scan:?}").as_bytes());
            let Ok(hashed) = dir.hash(&scan, None) else { continue };
            // An error is acceptable, but the bytes written before it must not contain the secret.
            let _ = dir.write_objects(&hashed, &hashed.ids(), &mut seen);
        }

        is_done.store(true, Ordering::Relaxed);
    });

    assert!(!String::from_utf8_lossy(&seen).contains("secret"));
}
