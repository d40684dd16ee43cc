//! Tests that a minion without masters, and without Salt, decrypts its pillar with gpg.

use super::sandbox::MinionSandbox;
use super::verdict::YES;

/// A tree, and a script that replaces each `MESSAGE` in the pillar with an encrypted word. The
/// agent of gpg exits when its directory is deleted.
const FILES: &str = r#"
-- salt/top.sls
base: {'*': [a]}
-- salt/a.sls
TMP/out: {file.managed: [contents_pillar: piped]}
-- pillar/top.sls
base: {'*': [piped, listed]}
-- pillar/piped.sls
#!yaml|gpg -*- mode: yaml -*-
piped: "MESSAGE"
-- pillar/listed.sls
db: {words: ["MESSAGE"], unlisted: "MESSAGE"}
word: "MESSAGE"
-- encrypt
mkdir -m 700 keys
gpg --homedir keys -q --batch --passphrase '' --quick-gen-key pillar future-default
message=$(printf sesame | gpg --homedir keys -qea -r pillar | sed 's/$/\\\\n/' | tr -d '\n')
sed -i "s,MESSAGE,$message,g" pillar/*.sls"#;

fn sandbox(decrypt_pillar: &str) -> MinionSandbox {
    let options = format!("{{gpg_keydir: TMP/keys, decrypt_pillar: {decrypt_pillar}}}");
    let sandbox = MinionSandbox::new(&format!("salt_options: {options}"), FILES);
    sandbox.assert_shell(". ./encrypt", 0, &[]);
    sandbox
}

#[test]
fn a_file_with_the_renderer_is_decrypted_or_fails_the_pillar() {
    let sandbox = sandbox("[]");

    sandbox.assert_shell("saltern migrate assess salt --pillar-root pillar", 0, &[YES]);
    sandbox.assert_shell("salt-call state.apply && grep -x sesame out", 0, &[]);

    // `rm -r` would race with the agent, which deletes its other sockets when one disappears.
    let expected = ["piped.sls:2: cannot decrypt a value", "check gpg_keydir"];
    sandbox.assert_shell("mv keys away; salt-call state.apply", 1, &expected);
}

#[test]
fn decrypt_pillar_decrypts_only_the_keys_that_it_lists() {
    let sandbox = sandbox("['db:words', {word: gpg}, 'absent:key']");

    for (key, value) in [("db:words:0", "sesame"), ("word", "sesame"), ("db:unlisted", "BEGIN")] {
        sandbox.assert_shell(&format!("salt-call pillar.get {key} unmask=True"), 0, &[value]);
    }
}

#[test]
fn an_encrypted_value_in_a_call_is_refused_instead_of_being_used_as_it_is() {
    let sandbox = sandbox("[piped]");
    let encrypted = r#"salt-call state.apply "pillar={$(tail -1 pillar/piped.sls)}""#;

    sandbox.assert_shell(encrypted, 1, &["piped: cannot decrypt a value of `pillar=`"]);
    sandbox.assert_shell("salt-call state.apply 'pillar={piped: own}' && grep -x own out", 0, &[]);
}

#[test]
fn a_value_of_decrypt_pillar_that_cannot_be_obeyed_fails_the_pillar() {
    for (value, error) in [("word", "not a list; write [word]"), ("{word: nacl}", "use gpg")] {
        sandbox(value).assert_shell("salt-call state.apply", 1, &[error]);
    }
}
