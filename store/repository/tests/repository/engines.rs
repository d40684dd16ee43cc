//! Tests of behaviour that only the git engine or only the in-memory engine has.

use crate::{SharedRepository, file_contents, layer_of, temp_git_repository};
use saltern_repository::{GitRepository, MemoryRepository, RepositoryError};
use std::fs;
use std::sync::Arc;

#[test]
fn a_simulated_power_loss_drops_commits_that_are_not_held() {
    let memory = Arc::new(MemoryRepository::default());
    let repository: SharedRepository = memory.clone();
    let [held, written] = ["held", "written"].map(|text| layer_of(&repository, &[("a", text)]));
    repository.hold(held).expect("held");
    memory.lose_power();
    assert_eq!(
        (file_contents(&repository, held), repository.missing(&[written])),
        (vec!["a=held".into()], Ok(vec![written]))
    );
}

#[test]
fn an_unused_repository_leaves_nothing_on_disk() {
    let (repository, dir) = temp_git_repository();
    repository
        .held()
        .and(repository.size_bytes())
        .and(repository.collect_garbage())
        .and(repository.verify())
        .expect("done");
    assert_eq!(fs::read_dir(&dir).expect("listed").count(), 0);
}

#[test]
fn git_fsck_accepts_the_stored_objects() {
    let (repository, _dir) = temp_git_repository();

    // Git sorts the directory `a` between `a.b` and `a0`.
    repository
        .hold(layer_of(&repository, &[("a/x", ""), ("a.b", "1"), ("a0", "2"), ("ä", "3")]))
        .expect("held");
    let fsck = GitRepository::downcast(&*repository)
        .expect("git")
        .command(&["fsck", "--strict"])
        .output()
        .expect("run");
    assert!(fsck.status.success(), "{fsck:?}");
}

#[test]
fn a_flipped_bit_or_a_lost_file_is_corruption() {
    for (extension, is_lost) in [("pack", false), ("idx", false), ("pack", true), ("idx", true)] {
        let (repository, dir) = temp_git_repository();
        repository.hold(layer_of(&repository, &[("a", "1")])).expect("held");

        // Flip one bit in the pack or its index, or delete that file.
        let files = fs::read_dir(dir.path().join("files.git/objects/pack")).expect("listed");
        let path = files.flatten().next().expect("a pack").path().with_extension(extension);
        let mut bytes = fs::read(&path).expect("read");
        *bytes.iter_mut().nth_back(60).expect("long enough") ^= 1;
        fs::remove_file(&path).expect("damaged");
        if !is_lost {
            fs::write(&path, bytes).expect("damaged");
        }

        let verdict = repository.verify();
        assert!(
            matches!(verdict, Err(RepositoryError::Corrupt(_))),
            "{extension}, lost: {is_lost}: {verdict:?}"
        );
    }
}

#[test]
fn a_directory_that_was_deleted_is_made_again() {
    let (repository, dir) = temp_git_repository();
    let commit = layer_of(&repository, &[("a", "1")]);
    repository.hold(commit).and(repository.read(commit)).expect("held");
    fs::remove_dir_all(&dir).expect("deleted");
    assert_eq!(repository.held(), Ok([].into()));
    repository.hold(layer_of(&repository, &[("b", "2")])).expect("held");
    assert_eq!(repository.missing(&[commit]), Ok(vec![commit]));
}
