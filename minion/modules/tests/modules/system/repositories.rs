//! Tests of how `pkgrepo.*` edits the repository files of apt, dnf and zypper.

use super::{REPOSITORY, host};
use crate::files::sandbox::{Sandbox, with};
use serde_json::{Value, json};

/// Creates a Debian sandbox with a signing key at `salt://key.asc`, and runs `script` in its
/// `/etc/apt`.
fn debian(script: &str) -> Sandbox {
    let key = format!("{REPOSITORY}/jepsen/salt/trees/host/files/key.asc");
    host(
        "Debian",
        &format!("cp '{key}' srv; mkdir -p etc/apt/sources.list.d; cd etc/apt; {script}"),
    )
}

/// Returns `pkgrepo.managed` arguments for the `sources.list` entry `line`, with `refresh` off and
/// `overrides` added.
fn repo(line: &str, overrides: Value) -> Value {
    with(&json!({"name": line, "refresh": false}), overrides)
}

#[test]
fn an_existing_line_is_edited_in_place() {
    let host = debian(
        r"printf '# ours\ndeb  http://a  s main\ndeb   http://u:secret@b s main' > sources.list",
    );
    let text = || host.sh("cat etc/apt/sources.list");

    // An entry is recognised despite other spacing, and even if the state names another file.
    host.assert_in_sync(
        "pkgrepo.managed",
        repo("deb http://a s main", json!({"file": "/etc/apt/sources.list.d/a.list"})),
    );
    host.assert_converges(
        "pkgrepo.managed",
        repo("deb http://a s main", json!({"comps": "main,x", "architectures": "i386"})),
    );
    host.assert_converges(
        "pkgrepo.managed",
        repo("deb-src http://a s main", json!({"disabled": true, "comments": ["c"]})),
    );
    let rest = "deb   http://u:secret@b s main\n# deb-src http://a s main #c";
    assert_eq!(text().trim(), format!("# ours\ndeb [arch=i386] http://a s main x\n{rest}"));
    assert_eq!(
        host.call("pkg.list_repos")["http://<redacted>@b"][0]["line"],
        "deb http://<redacted>@b s main"
    );

    // Removing an entry needs a matching architecture, and works one component at a time.
    host.assert_in_sync("pkgrepo.absent", json!({"name": "deb http://a s x"}));
    host.assert_converges("pkgrepo.absent", json!({"name": "deb [arch=i386] http://a s x"}));
    host.assert_converges("pkgrepo.absent", json!({"name": "deb [arch=i386] http://a s main"}));
    assert_eq!(text().trim(), format!("# ours\n{rest}"));
    host.assert_converges("pkgrepo.managed", repo("deb-src http://a s main", json!({})));

    // `clean_file` removes all other lines.
    host.assert_converges(
        "pkgrepo.managed",
        repo(
            "deb-src http://a s main",
            json!({"file": "/etc/apt/sources.list", "clean_file": true}),
        ),
    );

    assert_eq!(text().trim(), "deb-src http://a s main");
}

#[test]
fn neighbouring_entries_stay() {
    let host = debian(
        r"printf 'deb %s\n' '[arch=i386] http://a s m' 'http://a s m' 'http://a s u v' > sources.list
        printf 'Types: deb\r\nURIs: http://%s\r\nSuites: /\r\n\r\n' b c > sources.list.d/a.sources",
    );
    host.assert_converges("pkgrepo.managed", repo("deb http://a s m u", json!({})));
    assert_eq!(
        host.sh("cat etc/apt/*.list").trim(),
        "deb [arch=i386] http://a s m\ndeb http://a s m u\ndeb http://a s u v"
    );

    host.assert_converges("pkgrepo.managed", repo("deb http://b /", json!({"trusted": true})));
    host.assert_converges("pkgrepo.absent", json!({"name": "deb http://c /"}));
    host.assert_in_sync("pkgrepo.managed", repo("deb http://b /", json!({})));
}

#[test]
fn a_stanza_keeps_its_other_suites() {
    let host = debian(
        r"printf 'Types: deb\nURIs: http://a\nSuites: s t\nComponents: main\nSigned-By: /k\n' > sources.list.d/a.sources",
    );
    host.assert_in_sync("pkgrepo.managed", repo("deb [signed-by=/k] http://a t main", json!({})));
    let text = || host.sh("cat etc/apt/sources.list.d/a.sources");

    let changes =
        host.assert_converges("pkgrepo.managed", repo("deb http://a t main x", json!({})));
    assert_eq!(changes["comps"], json!({"old": ["main"], "new": ["main", "x"]}));
    assert_eq!(
        text(),
        "Types: deb\nURIs: http://a\nSuites: s t\nComponents: main x\nSigned-By: /k"
    );

    // Some of the components are removed from the stanza. With all of them, the suite is.
    host.assert_converges("pkgrepo.absent", json!({"name": "deb http://a t x"}));
    host.assert_converges("pkgrepo.absent", json!({"name": "deb http://a t main"}));
    assert_eq!(text(), "Types: deb\nURIs: http://a\nSuites: s\nComponents: main\nSigned-By: /k");
}

#[test]
fn changes_name_what_differs_from_the_existing_line() {
    let host = debian("echo 'deb http://a s main' > sources.list");
    let line = "deb [arch=amd64] http://a s main";
    assert_eq!(
        host.assert_converges("pkgrepo.managed", repo(line, json!({}))),
        json!({
            "line": {"old": "deb http://a s main", "new": line},
            "architectures": {"old": [], "new": ["amd64"]},
        })
    );

    let with_slash = repo("deb [arch=amd64] http://a/ s main", json!({}));
    let changes = host.assert_converges("pkgrepo.managed", with_slash);
    assert_eq!(changes["uri"], json!({"old": "http://a", "new": "http://a/"}));
}

#[test]
fn a_zypper_repository_gets_the_settings_that_zypper_would_write() {
    edit_zypper_repository(&host("Suse", "mkdir -p etc/zypp/repos.d"), "http://a", || ());
}

/// Adds and edits the repository `own` at `url`, calls `read_back`, and removes it.
pub fn edit_zypper_repository(host: &Sandbox, url: &str, read_back: impl FnOnce()) {
    let own = json!({"name": "own", "baseurl": url});
    assert_eq!(host.assert_converges("pkgrepo.managed", own.clone()), json!({"repo": "own"}));

    let settings = json!({"refresh": true, "priority": 5, "gpgcheck": false, "cache": true});
    let changes = host.assert_converges("pkgrepo.managed", with(&own, settings));
    assert_eq!(changes["gpgcheck"], json!({"old": null, "new": false}));
    assert_eq!(
        host.sh("cat etc/zypp/repos.d/own.repo"),
        format!(
            "[own]\nname=own\nenabled=1\nautorefresh=1\nbaseurl={url}\npriority=5\ngpgcheck=0\n\
             keeppackages=1"
        )
    );
    assert_eq!(host.call("pkg.list_repos")["own"]["enabled"], true);
    read_back();

    for (arguments, expected_error) in [
        (json!({"name": "b"}), "cannot create a zypper repository without a URL; specify baseurl"),
        (with(&own, json!({"name": "b"})), "own already has this URL; use that name, or remove it"),
    ] {
        host.assert_fails_unchanged("pkgrepo.managed", arguments, expected_error);
    }
    host.assert_converges("pkgrepo.absent", json!({"name": "own"}));
}

#[test]
fn a_repository_is_written_only_with_its_key() {
    let host = debian("");
    let line = "deb [signed-by=/etc/apt/keyrings/a.gpg] http://a s main";
    for (line, overrides, expected_error) in [
        (line, json!({"key_text": "<html>"}), "is not a valid OpenPGP public key"),
        (
            line,
            json!({"key_url": "http://a/key", "allow_insecure_key": false}),
            "key_url uses unencrypted http",
        ),
        (line, json!({"repo": "a"}), "specify the repository as name"),
        (
            "deb http://a s main",
            json!({"key_url": "salt://key.asc"}),
            "apt-key is missing or disabled",
        ),
        ("deb http://a s", json!({}), "must either have components"),
        ("example", json!({}), "use the form `deb URI SUITE COMPONENT`"),
    ] {
        host.assert_fails_unchanged("pkgrepo.managed", repo(line, overrides), expected_error);
    }

    // The second round checks that a deleted key file is restored.
    for _ in 0..2 {
        host.assert_converges("pkgrepo.managed", repo(line, json!({"key_url": "salt://key.asc"})));

        // The keyring must hold the binary form of the armored key. Delete it after the comparison.
        host.sh("grep -v '^[-=]' srv/key.asc | base64 -d | cmp - etc/apt/keyrings/a.gpg; \
                 rm etc/apt/keyrings/a.gpg");
    }
}

#[test]
fn a_section_of_dnf_keeps_what_the_state_does_not_name() {
    edit_dnf_repositories(&host("RedHat", "mkdir etc/yum.repos.d"), "http://c", || ());
}

/// Disables the repository `a` beside `b`, and adds `c` with `url` as its second mirror. Then calls
/// `read_back`, and removes `b` and `c`.
pub fn edit_dnf_repositories(host: &Sandbox, url: &str, read_back: impl FnOnce()) {
    // The file `all.repo` starts with the two repositories `a` and `b`.
    host.sh(
        r"printf '[a]\nmirrorlist = m\npassword=p\n\n[b]\nname = b\n' > etc/yum.repos.d/all.repo",
    );
    host.assert_in_sync("pkgrepo.managed", json!({"name": "a", "mirrorlist": "m"}));
    host.assert_converges(
        "pkgrepo.managed",
        json!({"name": "a", "baseurl": "http://a", "gpgcheck": true, "enabled": false}),
    );
    let mirrors = format!("{url}/missing\n{url}\n");
    host.assert_converges(
        "pkgrepo.managed",
        json!({"name": "c", "baseurl": mirrors, "humanname": "C", "comments": ["why"]}),
    );

    // In `a`, `baseurl` has replaced `mirrorlist`, and `password` remains. `b` is untouched, and
    // `c` is new.
    let expected = format!(
        "[a]\npassword=p\nbaseurl=http://a\ngpgcheck=1\nenabled=0\n\n\
         [b]\nname = b\n\
         [c]\nname=C\nbaseurl={url}/missing\n {url}\nenabled=1\n# why"
    );
    assert_eq!(host.sh("cat etc/yum.repos.d/*").trim(), expected);
    read_back();

    host.assert_converges("pkgrepo.absent", json!({"name": "b"}));
    host.assert_converges("pkgrepo.absent", json!({"name": "c"}));
    let listed = json!({"a": {
        "baseurl": "http://a", "gpgcheck": "1", "enabled": "0", "file": "/etc/yum.repos.d/all.repo",
    }});
    assert_eq!(host.call("pkg.list_repos"), listed);
    host.assert_fails_unchanged(
        "pkgrepo.managed",
        json!({"name": "d"}),
        "repository without a location",
    );
}

#[test]
fn a_stanza_gets_exactly_the_listed_types_uris_and_suites() {
    let host = debian("");
    let text = || host.sh("cat etc/apt/sources.list.d/a.sources");
    let stanza = repo("deb http://a s main", json!({"file": "/etc/apt/sources.list.d/a.sources"}));

    let lists = json!({"suites": ["s", "s-security"], "types": ["deb", "deb-src"]});
    host.assert_converges("pkgrepo.managed", with(&stanza, lists));
    assert_eq!(
        text(),
        "Types: deb deb-src\nURIs: http://a\nSuites: s s-security\nComponents: main"
    );

    let lists = json!({"uris": ["http://a", "http://b"]});
    host.assert_converges("pkgrepo.managed", with(&stanza, lists));
    assert_eq!(
        text(),
        "Types: deb deb-src\nURIs: http://a http://b\nSuites: s s-security\nComponents: main"
    );

    let lists = json!({"suites": ["t"], "clean_file": true});
    host.assert_converges("pkgrepo.managed", with(&stanza, lists));
    assert_eq!(text(), "Types: deb\nURIs: http://a\nSuites: t\nComponents: main");

    for (arguments, expected_error) in [
        (json!({"suites": ["u"], "file": null}), "types, uris and suites need a .sources file"),
        (
            json!({"types": ["rpm"]}),
            "invalid item \"rpm\" in types; apt would reject the repository",
        ),
    ] {
        host.assert_fails_unchanged("pkgrepo.managed", with(&stanza, arguments), expected_error);
    }
}
