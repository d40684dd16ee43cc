//! What every engine has to do. Each test gets two empty repositories.

use crate::{Shared, content, layer_of, refused, store, view};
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
                super::$test(&crate::git().0, &crate::git().0);
            }
        )*}
        mod memory {$(
            #[test]
            fn $test() {
                let new = || -> crate::Shared { std::sync::Arc::new(saltern_repository::MemoryRepository::default()) };
                super::$test(&new(), &new());
            }
        )*}
    };
}

over_both!(
    a_pack_brings_only_what_is_lacking,
    half_a_tree_is_never_held,
    a_clean_up_keeps_exactly_what_is_held,
    the_first_layer_wins_with_its_mode,
    a_large_file_is_copied_and_not_read,
    crafted_trees_are_refused,
    what_is_read_behind_links_is_charged_to_the_walk,
    every_name_in_a_link_is_a_step,
);

fn pack(from: &Shared, want: ObjectId, have: &[ObjectId]) -> Vec<u8> {
    let mut pack = Vec::new();
    from.pack(&[want], have, &mut pack).expect("packed");
    pack
}

fn a_pack_brings_only_what_is_lacking(here: &Shared, there: &Shared) {
    let noise = (0..2_000u32)
        .map(|n| ObjectId::of(ObjectKind::Blob, &n.to_be_bytes()).expect("an id").to_string());
    let noise: String = noise.collect();
    let old = layer_of(here, &[("a/large", &noise), ("motd", "one")]);
    let new = layer_of(here, &[("renamed/large", &noise), ("motd", "two")]);
    here.hold(old).expect("held");
    let whole = pack(here, old, &[]);
    let rest = pack(here, new, &[old, ObjectId([7; 20])]);
    assert!(whole.len() > 40_000 && rest.len() < 1_000, "{} and {} bytes", whole.len(), rest.len());
    for (pack, commit) in [(whole, old), (rest, new)] {
        there.unpack(&mut &pack[..]).expect("unpacked");
        there.hold(commit).expect("held");
        assert_eq!(content(there, commit), content(here, commit));
    }

    assert_eq!((there.held(), there.verify()), (Ok([old, new].into()), Ok(())));
}

fn half_a_tree_is_never_held(here: &Shared, there: &Shared) {
    let commit = layer_of(here, &[("motd", "one")]);
    let whole = pack(here, commit, &[]);
    refused(there.unpack(&mut &whole[..whole.len() - 1]), "");
    refused(there.write(1, &mut &b"blob 5\0abc"[..]), "stream of objects is malformed");
    let root = view(here, commit).root();
    store(there, &here.read(root.files).expect("read"));
    assert_eq!(layer::from_root(&**there, root), Ok(commit));
    assert_eq!(there.hold(commit), Err(RepositoryError::Missing(commit)));
    assert_eq!(
        here.hold(root.files),
        Err(RepositoryError::Missing(root.files)),
        "a tree is no commit"
    );
    assert_eq!((there.held(), there.verify()), (Ok([].into()), Ok(())));
}

fn a_clean_up_keeps_exactly_what_is_held(here: &Shared, _: &Shared) {
    let [a, b, released, loose] =
        ["a", "b", "released", "loose"].map(|name| layer_of(here, &[(name, name)]));
    let revision = overlay(&**here, &[a, b]).expect("made");
    here.hold(revision).and(here.hold(released)).and(here.release(released)).expect("done");
    let before = here.size_bytes().expect("a size");
    here.collect().and(here.collect()).expect("collected");
    assert_eq!(here.missing(&[a, b, released, loose]), Ok(vec![released, loose]));
    assert_eq!(content(here, revision), ["a=a", "b=b"]);
    assert!(here.size_bytes().expect("a size") < before);

    here.release(revision).and(here.collect()).and(here.verify()).expect("emptied");
    here.hold(layer_of(here, &[("a", "a")])).and(here.reset()).expect("thrown away");
    assert_eq!((here.held(), here.read(a)), (Ok([].into()), Err(RepositoryError::Missing(a))));
}

fn the_first_layer_wins_with_its_mode(here: &Shared, _: &Shared) {
    let private =
        |paths: &[&str]| Modes(paths.iter().map(|path| ((*path).to_owned(), 0o600)).collect());
    let first = layer_of(here, &[("web/a", "1"), ("file", "1"), ("folder/a", "1")]);
    let paths = ["web/a", "web/b", "file/a", "folder", "own/deep/a"];
    let files = view(here, layer_of(here, &paths.map(|path| (path, "2")))).root().files;
    let second = layer::from_root(
        &**here,
        Root { files, modes: Some(store(here, &private(&paths).to_object())) },
    );
    let revision = overlay(&**here, &[first, second.expect("made")]).expect("made");
    assert_eq!(
        content(here, revision),
        ["file=1", "folder/a=1", "own/deep/a=2", "web/a=1", "web/b=2"]
    );
    assert_eq!(view(here, revision).modes(), Ok(private(&["own/deep/a", "web/b"])));
}

fn a_large_file_is_copied_and_not_read(here: &Shared, _: &Shared) {
    let file = Object { kind: ObjectKind::Blob, content: vec![7; OBJECT_BYTES_MAX as usize + 1] };
    let id = store(here, &file);
    let mut copy = Vec::new();
    refused(here.read(id), "are parsed: split it");
    here.copy(id, &mut copy).expect("copied");
    assert!(copy == file.content);
}

fn crafted_trees_are_refused(here: &Shared, _: &Shared) {
    let dir = |names: &[String], entry| {
        let tree = Tree { entries: names.iter().map(|name| (name.clone(), entry)).collect() };
        Entry { kind: EntryKind::Directory, id: store(here, &tree.to_object()) }
    };
    let check = |top: Entry| {
        layer::check(&view(here, layer::from_root(&**here, Root { files: top.id, modes: None })?))
    };
    let file = Entry {
        kind: EntryKind::File,
        id: store(here, &Object { kind: ObjectKind::Blob, content: vec![0; 2 << 20] }),
    };
    let hundred: Vec<_> = (0..100).map(|n| n.to_string()).collect();
    let nested = |names: &[String], depth| (0..depth).fold(file, |inner, _| dir(names, inner));
    refused(check(nested(&hundred, 6)), "more than 100000 files");
    refused(check(nested(&hundred, 2)), "more than 10 GiB");
    let long: Vec<_> = (0..200).map(|n| format!("{n:0255}")).collect();
    refused(check(nested(&long, 2)), "the paths of the tree have more than 8 MiB");
    refused(check(nested(&["x".repeat(255)], 5)), "a path may have 64 names and 1024 bytes");
    for (name, words) in
        [("..", "leads out"), ("a/b", "leads out"), (".GIT", "reserved"), ("a\nb", "line break")]
    {
        refused(check(nested(&[name.into()], 1)), words);
    }

    refused(
        check(dir(&["link".into()], Entry { kind: EntryKind::Link, ..file })),
        "link: a file is malformed",
    );
    let modes = store(here, &Object { kind: ObjectKind::Blob, content: b"0 a\n".repeat(100_001) });
    let root = Root { files: nested(&hundred, 1).id, modes: Some(modes) };
    refused(layer::from_root(&**here, root), "the list of modes is longer than a tree can be");
}

fn what_is_read_behind_links_is_charged_to_the_walk(here: &Shared, _: &Shared) {
    let blob =
        |text: String| store(here, &Object { kind: ObjectKind::Blob, content: text.into_bytes() });
    let dir = |tree: Tree| Entry { kind: EntryKind::Directory, id: store(here, &tree.to_object()) };
    let file = Entry { kind: EntryKind::File, id: blob(String::new()) };

    // Only `served` is imported. Its links look into directories of 6 MB each, and find nothing
    // there.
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
        here,
        &Commit { tree: dir(top).id, parents: Vec::new(), subject: "a".into() }.to_object(),
    );

    let imported =
        layer::from_commit(here, commit, layer::Import { root: "served", ..Default::default() });

    refused(imported, "the directories and links of the tree have more than 16 MiB");
}

fn every_name_in_a_link_is_a_step(here: &Shared, _: &Shared) {
    let target = Object {
        kind: ObjectKind::Blob,
        content: format!(".{}absent", "/".repeat(1_000)).into_bytes(),
    };
    let link = Entry { kind: EntryKind::Link, id: store(here, &target) };
    let tree = Tree { entries: (0..2_500).map(|number| (number.to_string(), link)).collect() };
    let commit =
        Commit { tree: store(here, &tree.to_object()), parents: Vec::new(), subject: "a".into() };

    let imported =
        layer::from_commit(here, store(here, &commit.to_object()), layer::Import::default());

    refused(imported, "steps: replace some links by files");
}
