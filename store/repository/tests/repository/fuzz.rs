//! Fuzz tests of the parsers for data that a git client or another master can send.

use saltern_repository::{MemoryRepository, Repository};
use saltern_wire::files::{Commit, FormatError, Modes, ObjectId, Root, Tree, split_path};
use saltern_wire::{fuzz, keep};

#[test]
fn fuzz_git_objects() {
    let id = ObjectId([7; 20]);
    keep!("git_objects", "tree", Root { files: id, modes: Some(id) }.to_object().content);
    keep!(
        "git_objects",
        "commit",
        Commit { tree: id, parents: vec![id], subject: "a".into() }.to_object().content
    );
    let modes = Modes { permissions: [("ssh/key".into(), 0o600)].into(), ..Modes::default() };
    keep!("git_objects", "modes", modes.to_object().content);

    fuzz!("git_objects", |bytes| {
        let tree = Tree::parse(bytes).inspect(|tree| {
            assert_eq!(Tree::parse(&tree.to_object().content).as_ref(), Ok(tree));
            assert!(tree.entries.keys().all(|name| split_path(name) == Ok(vec![name.as_str()])));
        });
        tree.is_ok() | Commit::parse(bytes).is_ok() | Modes::parse(bytes).is_ok()
    });
    assert_eq!(Commit::parse(b"tree 07"), Err(FormatError::Id("07".into())));
}

#[test]
fn fuzz_object_stream() {
    keep!("object_stream", "two", b"blob 5\0hellotree 0\0"[..]);
    fuzz!("object_stream", |bytes| MemoryRepository::default().write(2, &mut &bytes[..]).is_ok());
}
