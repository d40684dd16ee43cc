//! Runs `salt-call` with the command lines and the files of Vagrant, Packer and kitchen-salt.

use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

/// A state whose ID shows which minion id, grain and pillar the run has.
const STATE: &str = "{{ grains.id }}/{{ grains.get('role') }}/{{ pillar.get('port') }}/\
                     {{ pillar.get('extra') }}: test.succeed_with_changes\nquiet: test.nop";

/// A temporary directory with the minion's program as `bin/salt-call`. `saltern` is not installed.
struct Guest(tempfile::TempDir);

impl Guest {
    fn new() -> Self {
        let guest = Self(tempfile::tempdir().expect("a directory"));
        let bin = guest.0.path().join("bin");
        std::fs::create_dir(&bin).expect("a directory");
        symlink(env!("CARGO_BIN_EXE_saltern-minion"), bin.join("salt-call")).expect("a link");
        guest
    }

    /// Writes a file, with the guest's directory in place of `ROOT`.
    fn write(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        let text = text.replace("ROOT", &self.0.path().display().to_string());
        std::fs::write(path, text).expect("written");
    }

    /// Writes a state tree and a pillar tree below `dir`.
    fn write_trees(&self, dir: &str) {
        self.write(&format!("{dir}/salt/top.sls"), "base: {'*': [site]}");
        self.write(&format!("{dir}/salt/site.sls"), STATE);
        self.write(&format!("{dir}/salt/broken.sls"), "broken: test.fail_without_changes");
        self.write(&format!("{dir}/pillar/top.sls"), "base: {'*': [site]}");
        self.write(&format!("{dir}/pillar/site.sls"), "port: 80");
    }

    /// Runs the shell command `line` in the guest's directory, and returns all its output. Asserts
    /// its exit `code`, and that the output contains `parts`.
    fn check(&self, line: &str, code: i32, parts: &[&str]) -> String {
        let root = self.0.path();
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("exec 2>&1; {line}")).current_dir(root).stdin(Stdio::null());
        command.env_clear().env("PATH", format!("{}/bin:/usr/bin:/bin", root.display()));
        let output = command.env("SALTERN_MINION_DATA_DIR", root.join("data")).output();

        let output = output.expect("the shell starts");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!(output.status.code(), Some(code), "{line}: {text}");
        for part in parts {
            assert!(text.contains(part), "{line} should print {part:?}: {text}");
        }
        text
    }

    /// Does what [`Self::check`] does, with the guest's `etc` and `srv` mounted over the host's.
    fn check_mounted(&self, line: &str, code: i32, parts: &[&str]) -> String {
        saltern_skip::unless_namespaces("--map-root-user --mount");

        self.write("line", &format!("mount --bind etc /etc && mount --bind srv /srv && {line}"));
        self.check("unshare --map-root-user --mount sh line", code, parts)
    }

    /// Gives the guest what programs need from `/etc`, and an empty `/srv`.
    fn with_system_files(self) -> Self {
        let copy = "mkdir etc srv; cd /etc; cp -L passwd group hosts os-release $OLDPWD/etc";
        self.check(copy, 0, &[]);
        self
    }
}

#[test]
fn kitchen_salt_names_its_own_configuration_directory() {
    let guest = Guest::new();
    guest.write_trees("kitchen/srv");
    guest.write(
        "kitchen/etc/salt/minion",
        "local: true\nstate_top: top.sls\nroot_dir: ROOT/kitchen\n\
         file_roots:\n base:\n   - ROOT/kitchen//srv/salt\n   - ROOT/kitchen/absent/salt\n\
         pillar_roots:\n base:\n   - ROOT/kitchen//srv/pillar\n   - ROOT/kitchen/absent/pillar\n",
    );
    guest.write("kitchen/etc/salt/grains", "---\nrole: web\n");

    // The installer compares this word with `salt_version`.
    let version = guest.check("salt-call --version | cut -d ' ' -f 2", 0, &[]);
    assert_eq!(version.trim(), saltern_minion::grains::SALT_VERSION);

    let converge = "salt-call --state-output=changes --config-dir=$PWD/kitchen/etc/salt \
                    state.highstate --log-level=info --id=kitchen-1 --retcode-passthrough";
    guest.check(converge, 0, &["ID: kitchen-1/web/80/None", "Name: quiet - Function: test.nop"]);
    guest.check(&format!("{converge} test=true --force-color --no-color"), 0, &["\u{1b}["]);
    guest.check(&converge.replace("highstate", "sls broken"), 2, &["Result: False"]);

    // Output options in the files apply, unless a flag overrides them.
    let drop_in = "kitchen/etc/salt/minion.d/99-minion.conf";
    let call = "salt-call -c kitchen/etc/salt state.highstate";
    guest.write(drop_in, "state_output: terse\nid: from-file");
    guest.check(call, 0, &["Name: from-file/web/80/None - Function"]);
    guest.check(&format!("{call} --state-output=full"), 0, &["ID: quiet"]);
    guest.write(drop_in, "output: table\nengines: [own]\nid: from-file");
    guest.check(call, 0, &["conf:1: `output`: it was left out", "conf:2: `engines`", "ID: quiet"]);

    // Nothing runs with a key whose effect would be lost.
    guest.write(drop_in, "sudo_user: deploy");
    let refusal = "99-minion.conf:1: Saltern does not support the key `sudo_user`";
    assert!(!guest.check(call, 78, &[refusal]).contains("Succeeded"));
}

#[test]
fn salt_call_refuses_options_that_it_cannot_obey() {
    let guest = Guest::new();
    guest.write("etc/minion", "id: a");
    for (options, code, message) in [
        ("-c nowhere", 78, "nowhere has neither minion.yaml nor Salt's file `minion`"),
        ("-c etc -l loud", 64, "invalid --log-level \"loud\"; use quiet, error"),
        ("-c etc --file-root=nowhere", 64, "; name a directory"),
        ("-c etc --out-file=nowhere/out", 64, "cannot open the --out-file"),
        ("-c etc --log-file=nowhere/log", 64, "cannot open the --log-file nowhere/log"),
        ("-c etc --log-file=udp://loghost", 64, "syslog is not supported; name a file"),
        ("-c etc --log-file-level=info", 64, "there is no default log file for --log-file-level"),
        ("--skip-grains", 64, "salt-call does not support --skip-grains in Saltern"),
    ] {
        guest.check(&format!("salt-call {options} test.ping"), code, &[message]);
    }
}

#[test]
fn the_log_file_has_its_own_level_and_is_appended_to() {
    let guest = Guest::new();
    guest.write("etc/minion", "id: a\nfile_client: local");

    let call = "salt-call -c etc state.single test.nop logged --log-file=log --log-file-level=info";
    guest.check(&format!("{call} >/dev/null 2>said && test ! -s said"), 0, &[]);
    guest.check("salt-call -c nowhere test.ping --log-file=log", 78, &[]);

    guest.check("cat log", 0, &["INFO", "logged", "ERROR the configuration directory nowhere"]);
}

#[test]
fn salt_call_says_which_run_it_waits_for() {
    let guest = Guest::new();
    guest.write("etc/minion", "id: a\nfile_client: local");

    // The first run ends only after the second has said that it waits.
    guest.check(
        "salt-call -c etc state.single cmd.run \"touch $PWD/began; \
         until grep -q 'waiting for it' $PWD/said; do sleep 0.1; done\" timeout=100 & \
         timeout 100 sh -c 'until test -e began; do sleep 0.1; done'; \
         salt-call -c etc state.single test.nop second queue=True 2>said && wait $! && \
         test $(grep -c 'is running as PID .*; waiting for it to finish' said) = 1",
        0,
        &["ID: second"],
    );
}

#[test]
fn salt_call_says_that_it_waits_for_a_master() {
    let guest = Guest::new();
    let fingerprint = "a".repeat(64);
    guest
        .write("etc/minion", &format!("id: a\nmaster: 127.0.0.1:1\nca_fingerprint: {fingerprint}"));

    let line = format!(
        "{} run --config-dir etc & minion=$!; \
         timeout 100 sh -c 'until test -S data/agent.sock; do sleep 0.1; done'; \
         salt-call -c etc pillar.items 2>said & call=$!; \
         timeout 100 sh -c 'until grep -q waiting said; do sleep 0.1; done'; \
         kill -KILL $call $minion; wait; cat said",
        env!("CARGO_BIN_EXE_saltern-minion")
    );
    guest.check(&line, 0, &["waiting up to 60 s for a master to respond"]);
}

/// These tools write to `/etc/salt` and `/srv`, so the tests need their own mounts.
mod mounted {
    use super::*;

    #[test]
    fn vagrant_configures_the_roots_in_etc_salt() {
        let guest = Guest::new().with_system_files();
        guest.write_trees("vagrant");
        guest.write("srv/salt/top.sls", "base: {'*': [wrong_tree]}");
        guest.write("etc/saltern/minion.yaml", include_str!("../../../ops/deploy/etc/minion.yaml"));
        guest.write(
            "etc/salt/minion",
            "master: localhost\nfile_client: local\nfile_roots: {base: [ROOT/vagrant/salt]}\n\
             pillar_roots: {base: [ROOT/vagrant/pillar]}",
        );
        guest.write("etc/salt/grains", "role: web");
        guest.write("etc/salt/minion_id", "saved-id\n");

        guest.check_mounted("salt-call saltutil.sync_all", 0, &[]);
        let provision = "salt-call state.highstate --retcode-passthrough --local --log-level=debug \
                         --no-color pillar='{\"extra\":\"x\"}'";
        let output = guest.check_mounted(provision, 0, &["ID: saved-id/web/80/x"]);
        assert!(!output.contains('\u{1b}'), "{output}");
        guest.check_mounted(&format!("{provision} --id box"), 0, &["ID: box/web/80/x"]);

        guest.write("etc/saltern/minion.yaml", "master: m1");
        guest.check_mounted(provision, 78, &["Salt's configuration in /etc/salt is not used"]);
    }

    #[test]
    fn packer_names_the_roots_or_uploads_a_configuration() {
        let guest = Guest::new().with_system_files();
        guest.write_trees("srv");
        guest.write("etc/salt/grains", "role: image");

        let roots = "--file-root=/srv/salt --pillar-root=/srv/pillar";
        let provision =
            format!("salt-call --local state.highstate {roots} --retcode-passthrough -l info");
        guest.check_mounted(&provision, 0, &["/image/80/None"]);

        // Packer names the pillar's directory even if it has uploaded no pillar.
        guest.check_mounted(&format!("rm -r /srv/pillar && {provision}"), 0, &["/image/None/None"]);

        guest.write("etc/salt/minion", "id: golden");
        let custom_state = "salt-call --local state.sls site,broken --retcode-passthrough -l info";
        guest.check_mounted(custom_state, 2, &["ID: golden/image/", "Failed:    1"]);
    }
}
