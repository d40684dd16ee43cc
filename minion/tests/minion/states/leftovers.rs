//! Tests of the resources that `state.plan leftovers=True` reports.

use super::command::{StateSandbox, column};
use std::os::unix::fs::PermissionsExt;

/// Creates a host whose top file has the SLS files `a` and `b`, and applies it. `a` has these
/// states, and `b` has one that does nothing.
fn applied(sls: &str) -> StateSandbox {
    let sandbox = host(sls);
    sandbox.call("state.apply");
    sandbox
}

fn host(sls: &str) -> StateSandbox {
    StateSandbox::new(&[
        ("minion.d/a.yaml", "state_root: TMP/root\ngrains: {os_family: Debian}"),
        ("root/edited", ""),
        ("salt/top.sls", "base: {'*': [a, b]}"),
        ("salt/a.sls", sls),
        ("salt/b.sls", "b: test.nop"),
        ("salt/tree/inner", ""),
    ])
}

/// Returns the kind and name of each leftover.
fn leftovers(sandbox: &StateSandbox) -> Vec<String> {
    let listed = column(&sandbox.call("state.plan leftovers=True"), "__leftovers__");
    let items = listed[0].as_array().into_iter().flatten();
    items.map(|item| format!("{} {}", item["kind"], item["name"]).replace('"', "")).collect()
}

#[test]
fn only_files_that_the_tree_has_dropped_are_leftovers() {
    let sandbox = applied(
        "/dropped: file.managed
/link: {file.symlink: [target: /nowhere]}
/gone: file.managed
/moved: file.managed
/retired: file.managed
/edited: {file.append: [text: a]}
old id: {file.managed: [name: /renamed]}
list: {file.managed: [names: [/first, /second]]}
/parent/: file.directory
/tree/inner: {file.managed: [makedirs: true]}",
    );
    sandbox.write("root/skipped", "");
    sandbox.write("salt/a.sls", "/skipped: {file.managed: [onlyif: 'false']}");
    sandbox.call("state.apply");
    sandbox.call("state.single file.managed /single");

    std::fs::remove_file(sandbox.path("root/gone")).expect("removed");
    sandbox.write("salt/b.sls", "/moved: file.managed");
    sandbox.write(
        "salt/a.sls",
        "/retired: file.absent
new id: {file.managed: [name: /renamed]}
list: {file.managed: [names: [/first]]}
/parent/child: file.managed
/tree: {file.recurse: [source: 'salt://tree']}",
    );

    assert_eq!(leftovers(&sandbox), ["file /dropped", "file /link", "file /second"]);
    assert!(!sandbox.call("state.plan").to_string().contains("__leftovers__"));

    // A run neither removes nor forgets them.
    sandbox.call("state.apply");
    assert_eq!(leftovers(&sandbox), ["file /dropped", "file /link", "file /second"]);
}

#[test]
fn an_sls_outside_the_top_file_keeps_its_files_until_it_drops_them() {
    let sandbox = applied("/a: file.managed");
    sandbox.write("salt/extra.sls", "/one: file.managed\n/two: file.managed");
    sandbox.call("state.apply extra");
    sandbox.call("state.apply a");
    assert!(leftovers(&sandbox).is_empty());

    sandbox.write("salt/extra.sls", "/two: file.managed");
    sandbox.call("state.apply extra");
    assert_eq!(leftovers(&sandbox), ["file /one"]);

    std::fs::remove_file(sandbox.path("salt/extra.sls")).expect("removed");
    assert_eq!(leftovers(&sandbox), ["file /one", "file /two"]);

    // An SLS that leaves the top file counts as dropped, even if the highstate is then empty.
    sandbox.write("salt/top.sls", "base: {'*': [b]}");
    sandbox.write("salt/b.sls", "");
    assert_eq!(leftovers(&sandbox), ["file /a", "file /one", "file /two"]);
}

#[test]
fn packages_and_services_are_leftovers_while_the_host_has_them() {
    let sandbox =
        host("tools: {pkg.installed: [pkgs: [curl, git: '1', zip]]}\napp: service.running");
    let packages = |names: &[&str]| {
        let entry = |name| {
            format!(
                "Package: {name}\nStatus: install ok installed\nArchitecture: all\nVersion: 1\n\n"
            )
        };
        sandbox.write("root/var/lib/dpkg/status", &names.iter().map(entry).collect::<String>());
    };
    packages(&["curl", "git", "zip"]);
    sandbox.write("root/etc/init.d/app", "");
    sandbox.write("running", "");
    for (name, script) in [
        ("service", "test -e TMP/running"),
        ("runlevel", ""),
        ("dpkg-query", "exec /usr/bin/dpkg-query --admindir=TMP/root/var/lib/dpkg \"$@\""),
        ("dpkg", "exec /usr/bin/dpkg --admindir=TMP/root/var/lib/dpkg \"$@\""),
    ] {
        let path = format!("root/usr/bin/{name}");
        sandbox.write(&path, &format!("#!/bin/sh\n{script}\n"));
        std::fs::set_permissions(sandbox.path(&path), PermissionsExt::from_mode(0o755))
            .expect("executable");
    }
    sandbox.call("state.apply");

    sandbox.write("salt/a.sls", "curl: pkg.installed");
    assert_eq!(leftovers(&sandbox), ["package git", "package zip", "service app"]);

    packages(&["curl", "git"]);
    std::fs::remove_file(sandbox.path("running")).expect("removed");
    assert_eq!(leftovers(&sandbox), ["package git"]);

    sandbox.write("root/usr/bin/dpkg-query", "#!/bin/sh\nexit 2\n");
    sandbox.write("salt/a.sls", "");
    sandbox.assert_fails("state.plan leftovers=True", 1, &["cannot check the leftover"]);
}

#[test]
fn a_dismissed_leftover_stays_on_the_host_and_is_not_reported() {
    let sandbox = applied("files: {file.managed: [names: [/kept, /kept.conf, /other]]}");
    sandbox.write("salt/a.sls", "/kept: file.managed");

    let temporary = sandbox.path("data/states.applied.tmp~");
    std::fs::create_dir(&temporary).expect("made");
    sandbox.assert_fails("state.dismiss_leftovers '*'", 1, &["cannot record the dismissal"]);
    std::fs::remove_dir(&temporary).expect("removed");
    let dismissed = sandbox.call("state.dismiss_leftovers '/kept*'");

    assert_eq!(
        dismissed["dismissed"],
        serde_json::json!([{"kind": "file", "name": "/kept.conf", "sls": "a"}])
    );
    assert_eq!(leftovers(&sandbox), ["file /other"]);
    assert!(sandbox.path("root/kept.conf").exists());
}

#[test]
fn a_part_of_the_highstate_cannot_find_leftovers() {
    let sandbox = applied("/a: file.managed");

    for selection in ["b", "exclude=a", "'pillar={a: b}'"] {
        let line = format!("state.plan {selection} leftovers=True");
        sandbox.assert_fails(&line, 1, &["leftovers can only be found in the whole highstate"]);
    }
}
