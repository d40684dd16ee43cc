//! Tests of the `ssh_auth.*` states, which manage a user's `authorized_keys`.

use super::host;
use crate::files::sandbox::{Sandbox, with};
use serde_json::json;

/// Creates a sandbox in which the current user is named `ada` and has the home directory `/ada`.
/// Then runs `script` in it.
fn host_with_ada(script: &str) -> Sandbox {
    host(
        "Debian",
        &format!("mkdir ada; echo ada:x:$(id -u):$(id -g)::/ada:/bin/sh > etc/passwd; {script}"),
    )
}

#[test]
fn authorized_keys_are_added_updated_and_removed_and_other_lines_stay() {
    let host = host_with_ada(r"printf '# two\nssh-rsa BBBB b\nCCCC\n' > srv/keys; touch srv/none");
    let key = json!({
        "name": "AAAA",
        "user": "ada",
        "enc": "ed25519",
        "options": [r#"command="ssh-add \"a b\"""#],
    });
    assert_eq!(host.assert_converges("ssh_auth.present", key.clone()), json!({"AAAA": "New"}));

    // Check the modes of the directory and the file. Then append a comment that is not UTF-8, which
    // must survive. `cat -v` later shows its byte as `M-^?`.
    assert_eq!(
        host.sh(r"stat -c %a ada/.ssh ada/.ssh/*; printf '# \377' >> ada/.ssh/authorized_keys"),
        "700\n600"
    );

    // Keys can come from a file, and `name` can be a whole line that updates a key.
    host.assert_converges(
        "ssh_auth.present",
        json!({"name": "any", "user": "ada", "source": "salt://keys"}),
    );
    let whole_line = json!({"name": "no-pty ssh-ed25519 AAAA at work", "user": "ada"});
    assert_eq!(host.assert_converges("ssh_auth.present", whole_line), json!({"AAAA": "Updated"}));

    host.assert_converges("ssh_auth.absent", json!({"name": "CCCC", "user": "ada"}));
    assert_eq!(
        host.sh("cat -v ada/.ssh/*"),
        "no-pty ssh-ed25519 AAAA at work\n# M-^?\nssh-rsa BBBB b"
    );

    // `ssh_auth.manage` removes every key that the state does not list.
    let only = json!({"name": "only", "user": "ada", "ssh_keys": ["ssh-rsa BBBB b", "DDDD"]});
    host.assert_fails_unchanged(
        "ssh_auth.manage",
        with(&only, json!({"ssh_keys": null})),
        "use [] to remove all keys",
    );
    assert_eq!(
        host.assert_converges("ssh_auth.manage", only.clone()),
        json!({"AAAA": "Removed", "DDDD": "New"})
    );

    let with_source = with(&only, json!({"source": "salt://keys"}));
    assert_eq!(
        host.assert_converges("ssh_auth.manage", with_source),
        json!({"CCCC": "New"}),
        "listed keys stay"
    );

    // A missing user has no keys to remove, but invalid input cannot add any.
    host.assert_in_sync("ssh_auth.absent", json!({"name": "AAAA", "user": "nonesuch"}));
    for (overrides, expected_error) in [
        (json!({"user": "nonesuch"}), "User nonesuch does not exist"),
        (json!({"comment": "a\nssh-rsa EEEE"}), "must be a single line"),
        (json!({"options": ["ssh-rsa EEEE"]}), "options with spaces are quoted"),
        (json!({"name": "A!"}), "check that the key is complete Base64"),
        (json!({"enc": "rot13"}), "set enc to a key type"),
        (json!({"source": "salt://none"}), "No keys detected in"),
    ] {
        host.assert_fails_unchanged("ssh_auth.present", with(&key, overrides), expected_error);
    }

    host.sh("rm -r ada");
    host.assert_fails_unchanged("ssh_auth.present", key, "not found; create it first");
}

#[test]
fn a_link_does_not_get_a_users_key_into_the_file_of_another() {
    saltern_skip::unless_root();

    for (link, target) in
        [("ada/.ssh", "/other"), ("ada/.ssh/authorized_keys", "/other/authorized_keys")]
    {
        let host = host_with_ada(&format!(
            "mkdir -p other $(dirname {link}); ln -s {target} {link}; chown -h 1 {link}"
        ));
        host.assert_fails_unchanged(
            "ssh_auth.present",
            json!({"name": "AAAA", "user": "ada"}),
            "that belongs to uid 1",
        );
    }
}
