//! Tests of the rule that decides which symbolic links are followed. They also cover the error
//! message, hard links, races, and the programs that root may run.

use super::UNSAFE_LINK_ERROR;
use crate::common::{RERUN_VAR, context};
use crate::files::sandbox::Sandbox;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use saltern_modules::{HostMut, Invocation, NoTree};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Creates a sandbox with root's secret file `/victim/shadow` and the home directory `/ada` of
/// uid 1. `script` adds more files, and everything in `/ada` is then given to uid 1.
///
/// Skips the test unless it runs as root.
fn host_with_ada(script: &str) -> Sandbox {
    saltern_skip::unless_root();

    let script = format!(
        "mkdir ada victim etc; echo ada:x:1:1::/ada:/bin/sh > etc/passwd; echo classified > victim/shadow
         {script}
         chown -hR 1 ada"
    );
    Sandbox::new(&script)
}

/// Calls `work` `rounds` times while another thread swaps the paths `first` and `second` as fast as
/// it can.
fn while_exchanging(first: &str, second: &str, rounds: usize, mut work: impl FnMut()) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        scope.spawn(|| {
            #[expect(clippy::disallowed_methods, reason = "this exchanges two existing paths")]
            while !is_done.load(Ordering::Relaxed) {
                renameat_with(CWD, first, CWD, second, RenameFlags::EXCHANGE).expect("exchanged");
            }
        });
        for _ in 0..rounds {
            work();
        }
    });
}

#[test]
fn states_reject_a_users_link_to_files_of_root() {
    let links = "ln -s /victim/shadow ada/.bashrc; ln -s /victim ada/.ssh; ln -s /victim ada/app
                 mkdir -m 1777 tmp; ln -s /victim tmp/app; chown -h 1 tmp/app";
    let host = host_with_ada(links);

    for (state, arguments) in [
        ("file.managed", json!({"name": "/ada/.bashrc", "user": "ada", "replace": false})),
        (
            "file.managed",
            json!({
                "name": "/ada/.ssh/shadow",
                "user": "ada",
                "contents": "x",
                "follow_symlinks": false,
            }),
        ),
        ("file.directory", json!({"name": "/ada/app", "user": "ada", "recurse": ["user"]})),
        ("file.managed", json!({"name": "/tmp/app/shadow", "user": "ada", "contents": "x"})),
    ] {
        host.assert_fails_unchanged(state, arguments, UNSAFE_LINK_ERROR);
    }
}

#[test]
fn a_refusal_names_the_link_its_owner_its_target_and_the_remedy() {
    let host = host_with_ada("ln -s ../victim ada/app");

    host.assert_call_fails(
        "file.read /ada/app/shadow",
        "/ada/app/shadow: \"/ada/app\" is a symbolic link to \"../victim\" that belongs to user \
         ada, who does not own the target. Remove the link, or use the path of its target",
    );
}

#[test]
fn a_user_can_link_to_what_that_user_owns() {
    let links = "mkdir -p ada/v1 data; ln -s v1 ada/current; ln -s ../../data ada/v1/data; \
                 ln -s v1/new ada/dangling; chown 1 data";
    let host = host_with_ada(links);

    for name in ["/ada/current/f", "/ada/current/data/f", "/ada/dangling"] {
        host.assert_converges(
            "file.managed",
            json!({"name": name, "contents": "x", "user": "ada"}),
        );
    }
    assert_eq!(host.sh("cat ada/v1/f data/f ada/v1/new"), "x\nx\nx");
}

#[test]
fn no_detour_leads_from_a_users_link_to_roots_files() {
    let links = "ln -s /victim trusted; ln -s /ada/direct indirect; mkdir victim/hers; chown 1 victim/hers; cd ada
                 ln -s /victim direct; ln -s /trusted via-root; ln -s absent/../../victim via-absent; ln -s /victim/hers hers
                 ln -s loop loop; cd ..";
    let host = host_with_ada(links);

    for directory in ["/indirect", "/ada/via-root", "/ada/via-absent", "/ada/hers/.."] {
        host.assert_call_fails(&format!("file.read {directory}/shadow"), UNSAFE_LINK_ERROR);
    }
    host.assert_call_fails("file.read /ada/loop", "Too many levels of symbolic links");
}

#[test]
fn links_owned_by_root_are_always_followed() {
    let host =
        host_with_ada("ln -s /ada to-ada; ln -s victim lib; ln -s /lib/shadow etc/alternative");

    host.assert_converges("file.managed", json!({"name": "/to-ada/f", "contents": "x"}));
    host.assert_converges("file.append", json!({"name": "/etc/alternative", "text": "x"}));
    assert_eq!(host.sh("cat ada/f victim/shadow"), "x\nclassified\nx");

    // The link must remain owned by root, or the next run would reject it.
    host.assert_converges(
        "file.directory",
        json!({"name": "/lib", "user": "ada", "recurse": ["user"]}),
    );
}

#[test]
fn the_links_of_this_machine_are_followed() {
    let host = HostMut::new(context(), "/", Rc::new(NoTree));
    for path in [
        "/proc/self/status",
        "/proc/mounts",
        "/proc/self/root/etc/passwd",
        "/proc/self/exe",
        "/bin/sh",
    ] {
        assert!(host.open(path).expect(path).is_some(), "{path}");
    }
}

/// Checks that a user's symbolic link is rejected if it leads through a link in `/proc`. Such a
/// link could lead into the user's own mount namespace, where the user can mount root's files in a
/// directory that the user owns.
#[test]
fn a_users_link_may_not_lead_through_a_link_in_proc() {
    let links = r#"echo mine > ada/f; ln -s "$PWD/ada" ada/direct; ln -s "/proc/self/root$PWD/ada" ada/detour"#;
    let sandbox = host_with_ada(links);
    let host = HostMut::new(context(), "/", Rc::new(NoTree));

    assert_eq!(host.read_text(sandbox.real_path("/ada/direct/f")), Ok(Some("mine\n".into())));

    let refusal = host.read(sandbox.real_path("/ada/detour/f")).expect_err("refused").to_string();
    assert!(refusal.contains("through the /proc link"), "{refusal}");
}

#[test]
fn a_minion_that_is_not_root_follows_its_own_links_and_roots() {
    // In the child process, which runs as uid 1, only the link of uid 2 is rejected.
    if let Ok(root) = std::env::var(RERUN_VAR) {
        let host = HostMut::new(context(), root, Rc::new(NoTree));
        for path in ["/ada/own/shadow", "/roots/shadow"] {
            assert_eq!(host.read_text(path), Ok(Some("classified\n".into())));
        }
        host.write("/ada/f", "x", 0o644).expect("written");
        assert!(
            host.read("/others/shadow")
                .expect_err("refused")
                .to_string()
                .contains(UNSAFE_LINK_ERROR)
        );
        return;
    }

    // Create three links to `/victim`. They belong to `ada` (uid 1), to root and to uid 2.
    let links =
        "ln -s /victim ada/own; ln -s /victim roots; ln -s /victim others; chown -h 2 others";
    let host = host_with_ada(links);

    // Rerun this test as uid 1. Use `/proc/self/exe`, because that user may have no access to the
    // directory of the test binary.
    let mut rerun = Command::new("/proc/self/exe");
    rerun.args(["--nocapture", "--exact"]).args(std::thread::current().name());
    let output = rerun
        .env(RERUN_VAR, host.real_path(""))
        .current_dir("/")
        .uid(1)
        .gid(1)
        .output()
        .expect("started");
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
}

#[test]
fn a_users_link_to_roots_file_can_be_tested_replaced_and_removed() {
    let host = host_with_ada("ln -s /victim/shadow ada/python; ln -s /victim ada/app");

    assert_eq!(host.call("file.file_exists /ada/python"), true);
    host.assert_in_sync("file.exists", json!({"name": "/ada/python"}));
    host.assert_converges(
        "file.managed",
        json!({"name": "/ada/python", "contents": "x", "follow_symlinks": false}),
    );
    host.assert_converges("file.absent", json!({"name": "/ada"}));
    assert_eq!(host.sh("cat victim/shadow"), "classified");
}

#[test]
fn a_hard_link_is_refused_where_a_user_could_have_made_it() {
    let host = host_with_ada("mkdir -p proc/sys/fs; echo 0 > proc/sys/fs/protected_hardlinks");

    host.sh("ln victim/shadow ada/f; echo a > ada/own; ln ada/own ada/too; chown 1 ada/own");
    let recursive = json!({"name": "/ada", "user": "ada", "recurse": ["user"]});

    // Without `fs.protected_hardlinks`, the user could have linked root's file into `/ada`.
    for call in ["read /ada/f", "append /ada/f x", "truncate /ada/f 0", "set_mode /ada/f 666"] {
        host.assert_call_fails(&format!("file.{call}"), "fs.protected_hardlinks");
    }

    host.assert_fails_unchanged("file.directory", recursive.clone(), "fs.protected_hardlinks");
    assert_eq!(host.call("file.read /ada/own"), "a\n");
    assert_eq!(host.call("file.read /victim/shadow"), "classified\n");

    // With the protection, only root can have made the link, so it is accepted.
    host.sh("echo 1 > proc/sys/fs/protected_hardlinks");
    host.assert_converges("file.directory", recursive);
}

#[test]
fn a_user_who_exchanges_a_directory_for_a_link_never_wins_the_race() {
    // The user `ada` has a directory `d`, and a link `l` to root's directory `/victim`, whose file
    // `shadow` contains "classified".
    let host = host_with_ada("mkdir ada/d; echo own > ada/d/shadow; ln -s ../victim ada/l");

    let before = host.sh("ls -ln victim; cat victim/*");
    let calls: [(&str, Value); 7] = [
        ("file.read", json!(["/ada/d/shadow"])),
        ("file.append", json!(["/ada/d/shadow", "x"])),
        ("file.write", json!(["/ada/d/shadow", "x"])),
        ("file.chown", json!(["/ada/d/shadow", "1", "1"])),
        ("file.grep", json!(["/ada/d/shadow", "."])),
        ("cmd.run", json!(["cat shadow", host.real_path("/ada/d")])),
        ("archive.tar", json!(["cf", host.real_path("/ada/d/a.tar"), host.real_path("/etc")])),
    ];

    // Make the calls 60 times while another thread keeps swapping the directory with a link to
    // `/victim`. No call may read or change root's file.
    while_exchanging(&host.real_path("/ada/d"), &host.real_path("/ada/l"), 60, || {
        for (function, arguments) in &calls {
            let arguments = arguments.as_array().expect("a list").clone();
            let call =
                Invocation { function: (*function).into(), arguments, ..Invocation::default() };
            let returned = format!("{:?}", saltern_modules::call(&host.host, &call));
            assert!(!returned.contains("classified"), "{function}: {returned}");
        }
    });

    assert_eq!(host.sh("ls -ln victim; cat victim/*"), before);
}

#[test]
fn root_runs_no_script_from_a_directory_that_a_user_can_write() {
    let script = r#"echo 'pwd; dirname "$0"' > srv/s; mkdir -m 777 open; mkdir ada/roots"#;
    let host = host_with_ada(script);
    host.sh("chown 0 ada/roots");
    let temporary = std::env::temp_dir().canonicalize().expect("a directory");

    // If another user can write to `cwd`, the script is stored in the temporary directory instead.
    for cwd in ["/ada", "/ada/roots", "/open"].map(|cwd| host.real_path(cwd)) {
        let expected = format!("{cwd}\n{}", temporary.display());
        assert_eq!(host.call(&format!("cmd.script salt://s cwd={cwd}"))["stdout"], expected);
        let report = host.run("cmd.script", &json!({"name": "salt://s", "cwd": cwd}), false);
        assert_eq!(report.changes["stdout"], expected);
    }

    // If only the script's user can write to `cwd`, the script is stored there. This avoids a
    // temporary directory that is mounted with `noexec`.
    for (cwd, user) in [(host.real_path("/victim"), "root"), (host.real_path("/ada"), "daemon")] {
        assert_eq!(
            host.call(&format!("cmd.script salt://s cwd={cwd} runas={user}"))["stdout"],
            format!("{cwd}\n{cwd}")
        );
    }
}

#[test]
fn root_runs_no_program_that_a_user_can_replace() {
    let script = r#"mkdir ada/bin; printf '#!/bin/sh\necho []; touch "$0.ran"' > ada/bin/python; chmod +x ada/bin/python"#;
    let host = host_with_ada(script);
    let program = host.real_path("/ada/bin/python");

    for (state, arguments) in [
        ("pip.installed", json!({"name": "a", "bin_env": host.real_path("/ada")})),
        ("pip.installed", json!({"name": "a", "cwd": host.real_path("/ada")})),
        ("virtualenv.managed", json!({"name": host.real_path("/ada/venv")})),
        ("cmd.run", json!({"name": "true", "shell": program})),
        (
            "file.managed",
            json!({"name": "/f", "contents": "x", "check_cmd": "sh", "tmp_dir": "/ada"}),
        ),
    ] {
        host.assert_fails_unchanged(state, arguments, "user daemon can change");
    }

    host.run("cmd.run", &json!({"name": "true", "shell": program, "runas": "daemon"}), false);
    assert_eq!(host.sh("stat -c %u ada/bin/python.ran"), "1");
}

#[test]
fn the_owner_of_a_file_cannot_replace_the_copy_that_check_cmd_gets() {
    let host = host_with_ada("mkdir -m 1777 tmp");
    let check = r#"f() { runuser -u daemon -- cat "$1" && ! runuser -u daemon -- rm -f "$1"; }; f"#;

    host.assert_converges(
        "file.managed",
        json!({"name": "/f", "contents": "x", "user": 1, "check_cmd": check, "tmp_dir": "/tmp"}),
    );
    assert_eq!(host.sh("ls -A tmp"), "");
}

#[test]
fn an_archive_is_neither_packed_nor_unpacked_through_a_users_link() {
    let script = "ln -s ../victim ada/sub; mkdir srv/sub; echo x > srv/sub/shadow; cd srv; tar -cf ../a.tar sub/shadow
                  zip -q ../a.zip sub/shadow; cd ..";
    let host = host_with_ada(script);

    for call in [
        "tar xf @/a.tar dest=@/ada",
        "unzip /a.zip /ada",
        "zip @/b.zip @/ada",
        "tar chf @/b.tar @/ada",
    ] {
        host.assert_call_fails(&format!("archive.{call}"), UNSAFE_LINK_ERROR);
    }

    host.call("archive.tar cf @/ada/c.tar sub cwd=/ada");
    assert_eq!(host.sh("cat victim/shadow; tar -tf ada/c.tar"), "classified\nsub");
}

#[test]
fn pip_counts_the_owners_of_what_python_loads() {
    let site = "env/lib/python3.11/site-packages";
    for path in ["env/pyvenv.cfg", site, &format!("{site}/a.pth"), &format!("{site}/pip/a/b.py")] {
        let host = host_with_ada(&format!(
            "mkdir -p env/bin {site}/pip/a
             touch env/bin/python env/pyvenv.cfg {site}/a.pth {site}/pip/a/b.py
             chown 1 env/bin/python; chown 2 {path}"
        ));

        for bin_env in ["/env", "/env/bin/python"] {
            host.assert_call_fails(&format!("pip.list bin_env={bin_env}"), "more than one user");
        }
    }
}

#[test]
fn a_file_that_is_swapped_with_a_directory_does_not_get_the_mode_of_the_directory() {
    let host = host_with_ada("mkdir ada/shared; touch ada/program");
    let program = std::fs::File::open(host.real_path("/ada/program")).expect("opened");
    let directory = std::fs::File::open(host.real_path("/ada/shared")).expect("opened");
    let state =
        json!({"name": "/ada", "dir_mode": "2775", "file_mode": "0644", "recurse": ["mode"]});

    while_exchanging(&host.real_path("/ada/shared"), &host.real_path("/ada/program"), 500, || {
        directory.set_permissions(std::fs::Permissions::from_mode(0o755)).expect("reset");
        host.run("file.directory", &state, false);

        assert_eq!(program.metadata().expect("metadata").permissions().mode() & 0o2000, 0);
    });
}
