//! The tests that both repository engines must pass. Each test gets two empty repositories.

use crate::{SharedRepository, assert_refused, file_contents, layer_of, store, view};
use saltern_repository::{RepositoryError, layer, overlay};
use saltern_wire::files::{
    Commit, Entry, EntryKind, Modes, Object, ObjectId, ObjectKind, Root, Tree,
};
use saltern_wire::limits::OBJECT_BYTES_MAX;

macro_rules! over_both {
    ($($test:ident),* $(,)?) => {
        mod git {$(
            #[test]
            fn $test() {
                super::$test(&crate::temp_git_repository().0, &crate::temp_git_repository().0);
            }
        )*}
        mod memory {$(
            #[test]
            fn $test() {
                let new = || -> crate::SharedRepository {
                    std::sync::Arc::new(saltern_repository::MemoryRepository::default())
                };
                super::$test(&new(), &new());
            }
        )*}
    };
}

over_both!(
    a_pack_contains_only_the_missing_objects,
    an_incomplete_commit_cannot_be_held,
    garbage_collection_keeps_exactly_the_held_commits,
    the_first_layer_wins_with_its_mode,
    the_first_layer_decides_whether_a_path_is_a_link,
    an_imported_commit_lists_its_links_below_the_mountpoint,
    a_large_file_is_copied_and_not_read,
    crafted_trees_are_refused,
    directories_read_through_links_are_charged_to_the_budget,
    every_name_in_a_link_is_a_step,
);

fn pack(from: &SharedRepository, want: ObjectId, have: &[ObjectId]) -> Vec<u8> {
    let mut pack = Vec::new();
    from.pack(&[want], have, &mut pack).expect("packed");
    pack
}

fn a_pack_contains_only_the_missing_objects(source: &SharedRepository, target: &SharedRepository) {
    // Two commits share a large file that compresses badly, under different paths.
    let noise = (0..2_000u32)
        .map(|n| ObjectId::of(ObjectKind::Blob, &n.to_be_bytes()).expect("an id").to_string());
    let noise: String = noise.collect();
    let old = layer_of(source, &[("a/large", &noise), ("motd", "one")]);
    let new = layer_of(source, &[("renamed/large", &noise), ("motd", "two")]);
    source.hold(old).expect("held");

    // Pack the old commit fully, and the new one relative to it. The unknown id is ignored.
    let full_pack = pack(source, old, &[]);
    let incremental_pack = pack(source, new, &[old, ObjectId([7; 20])]);
    assert!(
        full_pack.len() > 40_000 && incremental_pack.len() < 1_000,
        "{} and {} bytes",
        full_pack.len(),
        incremental_pack.len()
    );

    // Both packs give the target the same files as the source has.
    for (pack, commit) in [(full_pack, old), (incremental_pack, new)] {
        target.unpack(&mut &pack[..]).expect("unpacked");
        target.hold(commit).expect("held");
        assert_eq!(file_contents(target, commit), file_contents(source, commit));
    }

    assert_eq!((target.held(), target.verify()), (Ok([old, new].into()), Ok(())));
}

fn an_incomplete_commit_cannot_be_held(source: &SharedRepository, target: &SharedRepository) {
    let commit = layer_of(source, &[("motd", "one")]);
    let full_pack = pack(source, commit, &[]);
    assert_refused(target.unpack(&mut &full_pack[..full_pack.len() - 1]), "");
    assert_refused(target.write(1, &mut &b"blob 5\0abc"[..]), "stream of objects is malformed");

    // Give the target the commit and its trees, but not the file's blob.
    let root = view(source, commit).root();
    store(target, &source.read(root.files).expect("read"));
    assert_eq!(layer::from_root(&**target, root), Ok(commit));
    assert_eq!(target.hold(commit), Err(RepositoryError::Missing(commit)));
    assert_eq!(
        source.hold(root.files),
        Err(RepositoryError::Missing(root.files)),
        "a tree cannot be held, because it is not a commit"
    );
    assert_eq!((target.held(), target.verify()), (Ok([].into()), Ok(())));
}

/// Checks that garbage collection keeps only what a held (pinned) commit reaches. A layer is a
/// commit with one source's files, and `overlay` merges layers into a commit that has them as
/// parents.
fn garbage_collection_keeps_exactly_the_held_commits(
    repository: &SharedRepository,
    _: &SharedRepository,
) {
    let [a, b, released, loose] =
        ["a", "b", "released", "loose"].map(|name| layer_of(repository, &[(name, name)]));
    let revision = overlay(&**repository, &[a, b]).expect("merged");
    repository
        .hold(revision)
        .and(repository.hold(released))
        .and(repository.release(released))
        .expect("done");
    let before = repository.size_bytes().expect("a size");

    // Only the merged commit is still held. It keeps its parents `a` and `b`.
    repository.collect_garbage().and(repository.collect_garbage()).expect("collected");
    assert_eq!(repository.missing(&[a, b, released, loose]), Ok(vec![released, loose]));
    assert_eq!(file_contents(repository, revision), ["a=a", "b=b"]);
    assert!(repository.size_bytes().expect("a size") < before);

    // Releasing it, and resetting the repository, removes everything.
    repository
        .release(revision)
        .and(repository.collect_garbage())
        .and(repository.verify())
        .expect("emptied");
    repository.hold(layer_of(repository, &[("a", "a")])).and(repository.reset()).expect("reset");
    assert_eq!(
        (repository.held(), repository.read(a)),
        (Ok([].into()), Err(RepositoryError::Missing(a)))
    );
}

fn the_first_layer_wins_with_its_mode(repository: &SharedRepository, _: &SharedRepository) {
    let private = |paths: &[&str]| Modes {
        permissions: paths.iter().map(|path| ((*path).to_owned(), 0o600)).collect(),
        ..Modes::default()
    };
    let first = layer_of(repository, &[("web/a", "1"), ("file", "1"), ("folder/a", "1")]);
    let paths = ["web/a", "web/b", "file/a", "folder", "own/deep/a"];
    let files = view(repository, layer_of(repository, &paths.map(|path| (path, "2")))).root().files;
    let second = layer::from_root(
        &**repository,
        Root { files, modes: Some(store(repository, &private(&paths).to_object())) },
    );

    let revision = overlay(&**repository, &[first, second.expect("stored")]).expect("merged");
    assert_eq!(
        file_contents(repository, revision),
        ["file=1", "folder/a=1", "own/deep/a=2", "web/a=1", "web/b=2"]
    );
    assert_eq!(view(repository, revision).modes(), Ok(private(&["own/deep/a", "web/b"])));
}

/// Returns modes that consist of the given pairs of link and target.
fn links(pairs: &[(&str, &str)]) -> Modes {
    let links = pairs.iter().map(|(path, target)| ((*path).to_owned(), (*target).to_owned()));
    Modes { links: links.collect(), ..Modes::default() }
}

fn the_first_layer_decides_whether_a_path_is_a_link(
    repository: &SharedRepository,
    _: &SharedRepository,
) {
    let layer_with_links = |paths: &[&str], pairs: &[(&str, &str)]| {
        let contents = Vec::from_iter(paths.iter().map(|path| (*path, "content")));
        let files = view(repository, layer_of(repository, &contents)).root().files;
        let modes = Some(store(repository, &links(pairs).to_object()));
        layer::from_root(&**repository, Root { files, modes }).expect("stored")
    };
    let first = layer_with_links(&["lib/file", "lib/both"], &[("lib/both", "file")]);
    let second = layer_with_links(
        &["lib/file", "lib/both", "own/link"],
        &[
            ("lib/file", "x"),
            ("lib/both", "x"),
            ("lib/broken", "gone"),
            ("own/link", "../lib/file"),
        ],
    );

    let revision = overlay(&**repository, &[first, second]).expect("merged");

    let expected = [("lib/both", "file"), ("lib/broken", "gone"), ("own/link", "../lib/file")];
    assert_eq!(view(repository, revision).modes(), Ok(links(&expected)));
}

fn an_imported_commit_lists_its_links_below_the_mountpoint(
    repository: &SharedRepository,
    _: &SharedRepository,
) {
    let entry = |name: &str, kind, content: &str| {
        let blob = Object { kind: ObjectKind::Blob, content: content.into() };
        (name.to_owned(), Entry { kind, id: store(repository, &blob) })
    };
    let entries = [
        entry("libx.so.1", EntryKind::File, "code"),
        entry("libx.so", EntryKind::Link, "libx.so.1"),
        entry("broken", EntryKind::Link, "gone"),
    ];
    let tree = store(repository, &Tree { entries: entries.into() }.to_object());
    let commit = Commit { tree, parents: Vec::new(), subject: "Links".into() };
    let options = layer::ImportOptions { mountpoint: "/lib/", ..Default::default() };

    let imported = layer::from_commit(repository, store(repository, &commit.to_object()), options);

    let imported = imported.expect("imported").layer;
    assert_eq!(file_contents(repository, imported), ["lib/libx.so=code", "lib/libx.so.1=code"]);
    assert_eq!(
        view(repository, imported).modes(),
        Ok(links(&[("lib/broken", "gone"), ("lib/libx.so", "libx.so.1")]))
    );
}

fn a_large_file_is_copied_and_not_read(repository: &SharedRepository, _: &SharedRepository) {
    let file = Object { kind: ObjectKind::Blob, content: vec![7; OBJECT_BYTES_MAX as usize + 1] };
    let id = store(repository, &file);
    let mut copy = Vec::new();
    assert_refused(repository.read(id), "; split the directory");
    repository.copy(id, &mut copy).expect("copied");
    assert!(copy == file.content);
}

/// Checks that validation refuses hand-made git trees that exceed a limit or have a forbidden
/// entry. A layer is a commit with one source's files and an optional list of their modes.
fn crafted_trees_are_refused(repository: &SharedRepository, _: &SharedRepository) {
    // `dir` stores a directory that lists `entry` under each name. `check` validates a tree.
    let dir = |names: &[String], entry| {
        let tree = Tree { entries: names.iter().map(|name| (name.clone(), entry)).collect() };
        Entry { kind: EntryKind::Directory, id: store(repository, &tree.to_object()) }
    };
    let check = |top: Entry| {
        layer::check(&view(
            repository,
            layer::from_root(&**repository, Root { files: top.id, modes: None })?,
        ))
    };
    let file = Entry {
        kind: EntryKind::File,
        id: store(repository, &Object { kind: ObjectKind::Blob, content: vec![0; 2 << 20] }),
    };
    let hundred: Vec<_> = (0..100).map(|n| n.to_string()).collect();

    // A few small objects describe a huge tree: each level lists the level below under every name.
    let nested = |names: &[String], depth| (0..depth).fold(file, |inner, _| dir(names, inner));
    assert_refused(check(nested(&hundred, 6)), "exceeds the limit of 100000 files");
    assert_refused(check(nested(&hundred, 2)), "exceeds the limit of 10 GiB");
    let long: Vec<_> = (0..200).map(|n| format!("{n:0255}")).collect();
    assert_refused(
        check(nested(&long, 2)),
        "the total length of the tree's paths exceeds the limit of 8 MiB",
    );
    assert_refused(
        check(nested(&["x".repeat(255)], 5)),
        "exceeds the limit of 64 levels or 1024 bytes",
    );

    // These names are not allowed in a tree.
    for (name, expected) in [
        ("..", "points outside"),
        ("a/b", "points outside"),
        (".GIT", "reserved"),
        ("a\nb", "line break"),
    ] {
        assert_refused(check(nested(&[name.into()], 1)), expected);
    }

    // A symlink is not allowed in a stored tree.
    assert_refused(
        check(dir(&["link".into()], Entry { kind: EntryKind::Link, ..file })),
        "link: a file is malformed",
    );

    // The list of modes has more lines than a tree may have files.
    let modes =
        store(repository, &Object { kind: ObjectKind::Blob, content: b"0 a\n".repeat(100_001) });
    let root = Root { files: nested(&hundred, 1).id, modes: Some(modes) };
    assert_refused(
        layer::from_root(&**repository, root),
        "list of file modes is longer than the largest allowed tree",
    );
}

/// Checks that directories which an import reads only to resolve symlinks also count towards its
/// limit of 16 MiB.
fn directories_read_through_links_are_charged_to_the_budget(
    repository: &SharedRepository,
    _: &SharedRepository,
) {
    let blob = |text: String| {
        store(repository, &Object { kind: ObjectKind::Blob, content: text.into_bytes() })
    };
    let dir =
        |tree: Tree| Entry { kind: EntryKind::Directory, id: store(repository, &tree.to_object()) };
    let file = Entry { kind: EntryKind::File, id: blob(String::new()) };

    // Only `served` is imported. Its symlinks are dangling, but resolving each reads a directory of
    // 6 MB.
    let mut top = Tree::default();
    let mut served = Tree::default();
    for name in ["a", "b", "c"] {
        let entries =
            (0..22_000).map(|number| (format!("{}{number}", name.repeat(245)), file)).collect();
        top.entries.insert(name.into(), dir(Tree { entries }));
        served.entries.insert(
            name.into(),
            Entry { kind: EntryKind::Link, id: blob(format!("../{name}/absent")) },
        );
    }

    top.entries.insert("served".into(), dir(served));
    let commit = store(
        repository,
        &Commit { tree: dir(top).id, parents: Vec::new(), subject: "a".into() }.to_object(),
    );

    let imported = layer::from_commit(
        repository,
        commit,
        layer::ImportOptions { root: "served", ..Default::default() },
    );

    assert_refused(imported, "directory listings and links exceed the limit of 16 MiB");
}

fn every_name_in_a_link_is_a_step(repository: &SharedRepository, _: &SharedRepository) {
    let target = Object {
        kind: ObjectKind::Blob,
        content: format!(".{}absent", "/".repeat(1_000)).into_bytes(),
    };
    let link = Entry { kind: EntryKind::Link, id: store(repository, &target) };
    let tree = Tree { entries: (0..2_500).map(|number| (number.to_string(), link)).collect() };
    let commit = Commit {
        tree: store(repository, &tree.to_object()),
        parents: Vec::new(),
        subject: "a".into(),
    };

    let imported = layer::from_commit(
        repository,
        store(repository, &commit.to_object()),
        layer::ImportOptions::default(),
    );

    assert_refused(imported, "the tree has too many entries to scan");
}
