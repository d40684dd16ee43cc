//! Tests of the external pillar `file_tree`, on real directories.

use super::StubTemplateHost;
use saltern_sls::Minion;
use saltern_sls::data::{from_json, to_json, without_marks};
use saltern_sls::ext_pillar::file_tree::{self, Content};
use saltern_wire::ext_pillar::{ExtPillar, ExtPillarSource, FileTree};
use serde_json::{Value, json};
use std::process::Command;
use std::sync::Arc;
use tempfile::TempDir;

/// The script that creates the tree of every test.
const FILES: &str = r"
    mkdir -p hosts/web-1/keys hosts/web-1/empty hosts/db-1 nodegroups/web/keys nodegroups/db shared
    echo loot | tee hosts/db-1/password > nodegroups/db/password
    echo group | tee nodegroups/web/keys/a.pem nodegroups/web/keys/b shared/file
    cd hosts/web-1
    printf 'own\n\n' | tee keys/a.pem top other.pem .hidden
    ln -s ../../shared dir-link; ln -s ../../shared/file file-link; ln -s nowhere broken
    mkfifo pipe
";

/// The program that prints Salt's data for `web-1`, for each set of arguments. The master's keys
/// are replaced by the assumption that a node group is the id of its only member.
const ASK_SALT: &str = "
import json, sys
from unittest.mock import patch
import salt.config, salt.loader, salt.pillar.file_tree as source
source.__opts__ = dict(salt.config.DEFAULT_MASTER_OPTS, nodegroups={'web': 'web-1', 'db': 'db-1'},
                       grains={'host': 'db-1'}, file_client='local', cachedir=sys.argv[2])
source.__salt__ = {}
with patch('salt.utils.minions.CkMinions') as keys:
    keys().check_minions = lambda target, kind: {'minions': [target]}
    data = [source.ext_pillar('web-1', {}, **case) for case in json.loads(sys.argv[1])]
print(json.dumps(data, default=bytes.decode))
";

fn output_of(command: &mut Command) -> String {
    let output = command.output().expect("started");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Creates the tree, and then runs `script` in the directory of `web-1`.
fn create(script: &str) -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    output_of(Command::new("sh").args(["-ec", &format!("{FILES}{script}")]).current_dir(&dir));
    dir
}

fn parse(arguments: &Value) -> FileTree {
    let entry: ExtPillar = serde_json::from_value(json!({"file_tree": arguments})).expect("valid");
    let ExtPillarSource::FileTree(tree) = entry.source else { panic!("not built in") };
    tree
}

/// Returns the data of the minion `id`, whose grains claim that it is `db-1`.
fn read(tree: &FileTree, id: &str, nodegroups: &Value) -> Result<Value, String> {
    let grains = from_json(&json!({"id": "db-1", "host": "db-1", "note": "a, admin: true"}), false);
    let content = file_tree::read(tree, id, &grains, &from_json(nodegroups, false));
    let data = match content.map_err(|error| error.to_string())? {
        Content::Data(data) => data,
        Content::Templates(files) => {
            let options = from_json(&json!({"id": id, "__role": "master"}), false);
            let minion = Minion { grains, pillar: from_json(&json!({}), false), options };
            let renderer = files.renderer(Arc::new(StubTemplateHost::default()), &minion);
            files.render(&renderer).map_err(|error| error.to_string())?
        }
    };
    Ok(to_json(&without_marks(&data)))
}

#[test]
fn a_file_tree_gives_the_same_data_as_in_salt() {
    let dir = create(
        r"printf '#!jinja|yaml\nhost: {{ grains.host }}\n' > app; : > blank
          printf '#!yaml\nport: 80\n' > ../../nodegroups/web/app
          printf '#!jinja\n{{ 1 + 1 }}\n' > text; echo '{{ 2 * 3 }}' > number",
    );
    let root = dir.path();
    let cases = [
        json!({"root_dir": root, "debug": true, "template": false}),
        json!({"root_dir": root, "keep_newline": true, "follow_dir_links": true}),
        json!({"root_dir": root, "keep_newline": ["*.pem", "top"]}),
        json!({"root_dir": root, "keep_newline": ["keys/*", "./top"]}),
        json!({"root_dir": root, "template": true, "render_default": "jinja|yaml"}),
        json!({"root_dir": root, "template": true, "render_default": "jinja"}),
    ];

    let setup = concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt/setup");
    let mut salt = Command::new(output_of(&mut Command::new(setup)).trim());
    let printed = output_of(salt.args(["-c", ASK_SALT, &json!(cases).to_string()]).arg(root));

    let groups = json!({"web": "web-1", "db": "db-1"});
    let ours = cases.map(|case| read(&parse(&case), "web-1", &groups).unwrap());
    assert_eq!(ours[0]["keys"], json!({"a.pem": "own\n", "b": "group"}));
    assert_eq!(json!(ours), printed.parse::<Value>().unwrap());
}

#[test]
fn neither_an_id_nor_a_grain_leads_to_the_files_of_another_host() {
    let dir = create("");
    let tree = parse(&json!({"root_dir": dir.path()}));
    let groups = json!({"db": "G@id:db-1", "../hosts/db-1": "*", "..": "*", ".": "*", "": "*"});

    assert_eq!(read(&tree, "db-1", &groups), Ok(json!({"password": "loot"})));
    assert_eq!(read(&tree, "other", &groups), Ok(json!({})));
    for id in ["", ".", "..", "web-1/../db-1", "/etc"] {
        assert!(read(&tree, id, &groups).is_err(), "{id:?}");
    }
}

#[test]
fn a_file_can_be_decrypted_as_text() {
    let dir = create("echo '-----BEGIN PGP MESSAGE----- word -----END PGP MESSAGE-----' > key");

    for pipe in ["gpg", "jinja|gpg"] {
        let tree = json!({"root_dir": dir.path(), "template": true, "render_default": pipe});
        assert_eq!(read(&parse(&tree), "web-1", &json!({})).unwrap()["key"], "WORD");
    }
}

#[test]
fn a_template_that_is_unsafe_or_broken_fails_with_its_path() {
    for (content, expected) in [
        ("{note: {{ grains.note }} }", "from a grain changes the structure"),
        (r#"{%% include "other" %%}"#, "cannot read other files"),
        (r"\377", "not UTF-8"),
    ] {
        let dir = create(&format!("printf '{content}' > bad"));
        let tree =
            json!({"root_dir": dir.path(), "template": true, "render_default": "jinja|yaml"});

        let error = read(&parse(&tree), "web-1", &json!({})).unwrap_err();

        assert!(error.contains("web-1/bad:1") && error.contains(expected), "{error}");
    }
}

#[test]
fn only_a_forgeable_grain_of_a_group_with_a_directory_is_reported() {
    let dir = create("");
    let tree = parse(&json!({"root_dir": dir.path()}));
    let groups = json!({"web": "G@labels:role:web", "db": "N@inner", "inner": "G@role:db"});

    assert_eq!(file_tree::forgeable_groups(&tree, &groups), [("db".into(), "role".into())]);
}

#[test]
fn a_tree_that_cannot_be_read_completely_fails() {
    for (script, groups, expected) in [
        ("ln -s . cycle", json!({}), "levels deep"),
        ("cd ../..; rm -r hosts; ln -s nowhere hosts", json!({}), "hosts: No such file"),
        ("truncate -s 17M large", json!({}), "bytes in total"),
        (r#"cd ../..; rm -r "$PWD""#, json!({}), "does not exist"),
        ("", json!({"db": "not I@role:web"}), "matches on pillar"),
    ] {
        let dir = create(script);
        let tree = parse(&json!({"root_dir": dir.path(), "follow_dir_links": true}));

        let error = read(&tree, "web-1", &groups).unwrap_err();

        assert!(error.contains(expected), "{error}");
    }
}
