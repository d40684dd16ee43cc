//! Tests of file states with full disks, killed runs and hostile users. In each case the old file
//! must stay intact, the state must report the reason, and the next run must finish the work.

use super::sandbox::{Sandbox, sh};
use crate::common::{RERUN_VAR, context, may_mount, rerun_current_test};
use saltern_modules::{HostMut, NoTree, all_states, find_state};
use serde_json::json;
use std::rc::Rc;

#[test]
fn a_full_disk_fails_the_state_and_keeps_the_old_file() {
    if !may_mount() {
        return;
    }

    // `/d` is a file system of 1 MB with the file `f`. The sources are `salt://r`, an archive of
    // it, and a copy in `/other`.
    let host = Sandbox::new(
        "mkdir d srv/r; mount -t tmpfs -o size=1m none d; echo old >d/f; seq 9999 >srv/r/f; \
         tar -C srv -cf srv/r.tar r; cp -r srv/r other",
    );

    // Each state fails without changes while `/d` is full, and succeeds once there is space.
    for (state, arguments) in [
        ("file.managed", json!({"name": "/d/f", "source": "salt://r/f"})),
        ("file.append", json!({"name": "/d/f", "text": "more"})),
        ("file.replace", json!({"name": "/d/f", "pattern": "more", "repl": "less"})),
        ("file.line", json!({"name": "/d/f", "mode": "ensure", "after": "less", "content": "k=1"})),
        ("file.keyvalue", json!({"name": "/d/f", "key": "k", "value": 2})),
        ("ini.options_present", json!({"name": "/d/f", "sections": {"a": 1}})),
        ("file.recurse", json!({"name": "/d", "source": "salt://r"})),
        ("file.copy", json!({"name": "/d/copy", "source": "/srv/r"})),
        ("file.rename", json!({"name": "/d/copy", "source": "/other", "force": true})),
    ] {
        // Fill the disk, and then free 8 KB, so that a write can begin but not finish.
        host.sh("cat /dev/zero >d/filler || truncate -s -8K d/filler");
        host.assert_fails_unchanged(state, arguments.clone(), "No space left on device");
        host.sh("rm d/filler");
        host.assert_converges(state, arguments);
    }

    // An extraction that ran out of space is repeated, although its `if_missing` path now exists.
    let archive = json!({"name": "/d", "source": "salt://r.tar", "if_missing": "/d/r"});
    host.sh("! cat /dev/zero >d/filler");
    host.assert_fails("archive.extracted", archive.clone(), "No space left on device");
    host.sh("test -e d/r/f; rm d/filler");
    host.assert_converges("archive.extracted", archive);

    // Renaming works across file systems, and a bind-mounted file is rewritten in place.
    host.assert_converges("file.rename", json!({"name": "/moved", "source": "/d/r"}));
    host.sh("cmp moved/f srv/r/f; touch mounted; mount --bind d/f mounted");
    host.assert_converges("file.managed", json!({"name": "/mounted", "contents": "in place"}));
    assert_eq!(host.sh("cat d/f; umount mounted d"), "in place");
}

#[test]
fn a_run_killed_while_writing_leaves_the_old_file_and_a_private_temporary_file() {
    let file = json!({"name": "/d/f", "source": "/big"});

    // In the child process, copy the large file. The file size limit kills the process.
    if let Ok(root) = std::env::var(RERUN_VAR) {
        let host = HostMut::new(context(), root, Rc::new(NoTree));
        find_state("file.managed").expect("a state").run(
            &host,
            file.as_object().expect("a mapping"),
            /* test */ false,
        );
        return;
    }

    let host = Sandbox::new("mkdir d; echo old >d/f; seq 9999 >big");

    // `ulimit -f` makes `SIGXFSZ` kill the child in the middle of the file, so it has no exit code.
    // The old file is intact, and only its owner can read the partial temporary file.
    assert_eq!(
        rerun_current_test(
            "ulimit -c 0; ulimit -f 8; exec env --default-signal",
            &host.real_path("")
        )
        .status
        .code(),
        None
    );
    assert_eq!(host.sh("cat d/f; stat -c %a d/.saltern-*"), "old\n600");

    // While a process holds a lock on the temporary file, other runs leave it alone.
    let writer = std::fs::File::open(host.sh("echo $PWD/d/.saltern-*"))
        .expect("the partial temporary file exists");
    writer.lock().expect("locked");
    host.assert_converges("file.managed", json!({"name": "/d/f", "contents": "of another job"}));
    host.sh("test -s d/.saltern-*");

    // Once the lock is released, the next run removes the temporary file.
    writer.unlock().expect("unlocked");
    host.assert_converges("file.managed", file);
    assert_eq!(host.sh("ls -A d"), "f");
}

#[test]
fn a_link_that_appears_between_check_and_apply_is_not_followed() {
    for options in
        [json!({"recurse": ["mode"], "mode": 777}), json!({"clean": true, "exclude_pat": "*/keep"})]
    {
        let host = Sandbox::new("mkdir -p d/sub etc; touch d/sub/shadow d/sub/keep etc/shadow");
        let state = find_state("file.directory").expect("a state");
        let arguments = super::sandbox::with(&options, json!({"name": "/d"}));
        let outcome = (state.check)(
            &host.host,
            &state.bind(arguments.as_object().expect("a mapping")).expect("valid arguments"),
        );

        // After the check, replace the subdirectory with a link to `/etc`.
        host.sh("rm -r d/sub; ln -s ../etc d/sub");
        let applied = outcome.expect("the check succeeds").apply(&host.host);

        // A mode is set only on the kind of file that the check has seen.
        assert_eq!(applied.is_err(), options.get("mode").is_some(), "{applied:?}");
        assert_eq!(host.sh("stat -c %a etc etc/shadow"), "755\n644");
    }
}

#[test]
fn no_path_leads_out_of_the_root_directory() {
    let outside = Sandbox::new("");
    let host = Sandbox::new(&format!("ln -s {} l", outside.real_path("")));
    for name in [format!("/../../../..{}/a", outside.real_path("")), "/l/b".into()] {
        host.assert_converges("file.managed", json!({"name": name, "makedirs": true}));
    }
    assert_eq!(outside.sh("ls"), "srv");
}

#[test]
fn a_stopped_run_kills_its_command_and_makes_no_more_changes() {
    let host = Sandbox::new("mkfifo started");
    let stopper = host.host.stop_guard();
    let root = host.real_path("");

    // Dropping the stopper stops the run. The thread drops it once the command has started.
    std::thread::spawn(move || drop((sh(root.as_ref(), "cat started"), stopper)));
    host.assert_fails(
        "cmd.run",
        json!({"name": "echo >started; sleep 600", "cwd": host.real_path("")}),
        "The run was stopped",
    );
    host.assert_fails_unchanged("file.managed", json!({"name": "/f"}), "The run was stopped");
}

#[test]
fn every_state_is_unique_and_reports_missing_arguments_with_its_usage() {
    for state in all_states().filter(|state| !state.usage().contains("(name=")) {
        assert!(
            state
                .bind(&Default::default())
                .is_err_and(|error| error.to_string().ends_with(&state.usage())),
            "{}",
            state.name
        );

        assert_eq!(
            all_states().filter(|other| other.name == state.name).count(),
            1,
            "{}",
            state.name
        );
    }
}

#[test]
fn root_does_not_write_through_a_link_that_a_user_planted() {
    saltern_skip::unless_root();

    let recurse = json!({"name": "/d", "source": "salt://r", "user": 1});
    for (create_link, state, arguments) in [
        ("ln -s ../etc/f d/f", "file.recurse", recurse.clone()),
        ("ln -s ../etc d/sub", "file.recurse", recurse),
        (
            "ln -s ../etc d/sub",
            "archive.extracted",
            json!({"name": "/d", "source": "/a.tar", "overwrite": true}),
        ),
        ("ln -s ../etc/f d/f; chmod 1777 d", "file.append", json!({"name": "/d/f", "text": "x"})),
    ] {
        let host = Sandbox::new(
            "mkdir -p d etc srv/r/sub; echo secret >etc/f; touch srv/r/f srv/r/sub/f; \
             tar -C srv/r -cf a.tar sub/f",
        );

        // While the link belongs to uid 1, the state fails and the link's target is untouched.
        host.sh(&format!("{create_link}; chown -h 1 d/*"));
        host.assert_fails(state, arguments.clone(), "that belongs to uid 1");
        assert_eq!(host.sh("cat etc/f; stat -c %u etc/f; chown -h 0 d/*"), "secret\n0");

        // A link that belongs to root is followed if its directory belongs to root too. Two real
        // runs in a row must succeed.
        let mut arguments = arguments;
        arguments.as_object_mut().expect("a mapping").remove("user");
        host.sh("chown 0 d");
        assert_eq!([(); 2].map(|()| host.run(state, &arguments, false).result), [Some(true); 2]);
    }
}

#[test]
fn an_edited_file_does_not_inherit_the_default_acl_of_its_directory() {
    let host = Sandbox::new("echo a >srv/f");

    // Build an ACL in the kernel's binary format. Version 2 is followed by a tag, permissions and
    // an id for each of the owner, user 1, the group, the mask and others.
    let acl = hex::decode(
        "02000000 01000700ffffffff 0200070001000000 04000500ffffffff 10000700ffffffff \
         20000000ffffffff"
            .replace(' ', ""),
    );

    let stored = rustix::fs::setxattr(
        host.real_path("/srv"),
        "system.posix_acl_default",
        &acl.expect("digits"),
        rustix::fs::XattrFlags::empty(),
    );
    if stored == Err(rustix::io::Errno::NOTSUP) {
        saltern_skip::skip("it needs a file system with ACLs");
    }
    stored.expect("the ACL is stored");

    // `ls` marks files that have an ACL with `+`. Only the new file may have one.
    host.assert_converges("file.append", json!({"name": "/srv/f", "text": "b"}));
    assert_eq!(host.sh("touch srv/new; ls -l srv | grep -c +"), "1");
}

#[test]
fn a_managed_file_loses_the_acl_of_the_user_from_whom_it_is_taken() {
    saltern_skip::unless_root();

    // The ACL lets user 1 read.
    let acl = "02000000 01000600ffffffff 0200040001000000 04000000ffffffff 10000400ffffffff \
               20000000ffffffff";
    let acl = hex::decode(acl.replace(' ', "")).expect("digits");

    for (old_owner, new_owner, contents, keeps_acl) in [
        (1, 0, Some("secret"), false),
        (1, 0, Some("old"), false),
        (1, 0, None, true),
        (1, 1, Some("secret"), true),
        (0, 2, Some("secret"), true),
    ] {
        let host = Sandbox::new(&format!("echo old >f; chown {old_owner} f"));
        let flags = rustix::fs::XattrFlags::empty();
        let stored =
            rustix::fs::setxattr(host.real_path("/f"), "system.posix_acl_access", &acl, flags);
        if stored == Err(rustix::io::Errno::NOTSUP) {
            saltern_skip::skip("it needs a file system with ACLs");
        }
        stored.expect("the ACL is stored");

        let file = json!({"name": "/f", "user": new_owner, "mode": "0640", "contents": contents});
        host.assert_converges("file.managed", file.clone());

        assert_eq!(host.sh("ls -l f").contains('+'), keeps_acl, "{old_owner}: {file}");
    }
}

#[test]
fn the_group_does_not_gain_the_mask_of_a_dropped_acl() {
    saltern_skip::unless_root();

    // The ACL lets user 2 read and write, and the group only read.
    let acl = "02000000 01000600ffffffff 0200060002000000 04000400ffffffff 10000600ffffffff \
               20000000ffffffff";
    let acl = hex::decode(acl.replace(' ', "")).expect("digits");

    for contents in ["secret", "old"] {
        let host = Sandbox::new("echo old >f; chown 1 f");
        let flags = rustix::fs::XattrFlags::empty();
        let stored =
            rustix::fs::setxattr(host.real_path("/f"), "system.posix_acl_access", &acl, flags);
        if stored == Err(rustix::io::Errno::NOTSUP) {
            saltern_skip::skip("it needs a file system with ACLs");
        }
        stored.expect("the ACL is stored");

        let file = json!({"name": "/f", "user": 0, "contents": contents});
        host.assert_converges("file.managed", file);

        assert_eq!(host.sh("stat -c %a f"), "640", "{contents}");
    }
}
