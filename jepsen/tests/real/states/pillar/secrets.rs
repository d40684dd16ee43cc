//! Planted secrets reach their destinations, and no other place.

use super::Lab;
use anyhow::{Result, ensure};
use saltern_wire::archive::{Part, Reader};
use std::fs;

/// With what YAML, JSON and shells escape.
const FIRST: &str = r#"Zebra7Quartz"k'\<éMarmot9Violin"#;
pub const SECOND: &str = "Walrus3Nickel Falcon8Garnet";
const KEY: &str = "-----BEGIN KEY-----\nHeron5Basalt0000\nOtter2Cobalt0000\n-----END KEY-----\n";

const DB: &str = "role: db
private: only-for-db
password: {{ secret('db/password') | json }}
basic: {{ ('app:' ~ secret('db/password')) | base64_encode }}
{% do salt.log.warning('the password is ' ~ secret('db/password')) %}
";

/// Each line becomes a text to look for.
const MADE: &str = "{{ pillar.basic }}
{{ pillar.password | sha256 }}
{{ (pillar.password | sha512)[:16] }}
{{ pillar.password | upper }}
{{ pillar.password | reverse }}
{{ pillar.password | urlencode }}
{{ pillar.password.swapcase() }}
{{ salt.hashutil.md5_digest(pillar.password) }}
";

const STATES: &str = "{% do salt.log.error('it is ' ~ pillar.password) %}
$LAB/out/made: {file.managed: [source: 'salt://made.jinja', template: jinja]}
$LAB/out/plain: {file.managed: [contents_pillar: password]}
$LAB/out/key: {file.managed: [contents: {{ secret('tls/key') | json }}]}
$LAB/out/json: {file.serialize: [serializer: json, dataset: {{ [pillar.password, secret('tls/key')] | json }}]}
$LAB/out/yaml: {file.serialize: [serializer: yaml, dataset: {{ {'password': pillar.password} | json }}]}
{{ ('echo ' ~ pillar.password | quote ~ ' >&2; false') | json }}: {cmd.run: [unless: 'false {{ pillar.basic }}']}
";

/// Writes a new form of the password, and what a command that was given it has answered.
const WAITS: &str = "{% set word = salt['cmd.shell']('echo wordpres | sed s/s/ss/ #' ~ pillar.password) %}
echo {{ pillar.password | sha1 }} {{ word }} > $LAB/during; while test -e $LAB/during; do sleep .1; done: cmd.run";

pub fn take_no_exit(lab: &Lab) -> Result<()> {
    lab.says("echo short | saltern secret set db/password", 64, &["at least 8 characters"])?;
    lab.says("printf '\\377' | saltern secret set a", 64, &["; give binary data as base64"])?;
    lab.says(
        "saltern secret give a --label b=1 --label b=2",
        64,
        &["a label is named twice, and no minion has two values of one"],
    )?;
    lab.says(
        "! saltern secret give a",
        0,
        &["there is no secret a: `saltern secret list` shows those there are"],
    )?;
    lab.write("out/input", KEY)?;
    lab.run(
        "saltern secret set tls/key --minion minion-1 < $LAB/out/input; cd $LAB/out; \
         echo 0 | tee made plain key json yaml",
    )?;
    lab.push("pillar", &[("db.sls", DB)])?;

    lab.push(
        "salt",
        &[
            ("made.jinja", MADE),
            ("db.sls", STATES),
            ("waits.sls", WAITS),
            ("fails.sls", "{{ raise(pillar.password) }}"),
        ],
    )?;

    let mut wanted = vec!["Heron5Basalt".to_owned(), "Otter2Cobalt".to_owned()];

    // The diffs of the second round hold the first password, which the masters have forgotten by
    // then.
    for (password, readers) in [(FIRST, "--label role=db"), (SECOND, "")] {
        lab.write("out/input", password)?;
        lab.says(
            &format!("saltern secret set db/password {readers} < $LAB/out/input"),
            0,
            &["minions with role=db"],
        )?;
        exit(lab, "saltern plan minion-1 db", "+(secret)")?;
        exit(lab, "salt minion-1 state.apply db", "Succeeded: 5")?;
        ensure!(
            lab.run("cat $LAB/out/plain")? == password
                && lab.run("cat $LAB/out/key")? == KEY.trim()
        );

        wanted.extend([&password[..12], &password[password.len() - 12..]].map(str::to_owned));
        wanted.extend(lab.run("cat $LAB/out/made")?.lines().map(|line| format!("{line:.12}")));
    }

    lab.write("out/wanted", &wanted.join("\n"))?;
    lab.says(
        "! salt -C 'not I@password:Wal*' test.ping",
        0,
        &["what the target compares holds a secret"],
    )?;
    lab.says(
        "! salt minion-1 mine.send leak \"cat $LAB/out/plain\" mine_function=cmd.run",
        0,
        &["with a secret in it, which the mine"],
    )?;
    are_masked_while_their_run_lasts(lab)?;
    read_everything(lab)?;
    save_rows(lab)?;
    let found = lab.run("cd $LAB; grep -rlaF -f out/wanted . | sort | xargs")?;
    let leaks =
        lab.run("cd $LAB; grep -raF -f out/wanted --exclude-dir=out . | cut -c1-400 | head")?;
    ensure!(
        found == "./out/input ./out/json ./out/key ./out/made ./out/plain ./out/wanted ./out/yaml",
        "{found}\n{leaks}"
    );
    lab.run("grep -F 'the password is (secret)' $LAB/master-1/log").map(drop)
}

fn are_masked_while_their_run_lasts(lab: &Lab) -> Result<()> {
    let jid = lab.start("minion-1 state.apply waits")?;
    lab.until("test -s $LAB/during")?;
    lab.says(
        "salt minion-1 cmd.run \"cat $LAB/during\"; rm $LAB/during",
        0,
        &["(secret) wordpress"],
    )?;
    lab.until(&format!("saltern job show {jid} | grep wordpress")).map(drop)
}

/// Keeps what `line` prints, in which `sign` shows that it is what was asked for.
fn exit(lab: &Lab, line: &str, sign: &str) -> Result<()> {
    lab.says(&format!("{{ {line}; }} 2>&1 | tee -a $LAB/exits"), 0, &[sign]).map(drop)
}

fn read_everything(lab: &Lab) -> Result<()> {
    let every_job = "for jid in $(saltern job list -o json | grep -o '[0-9]\\{20\\}' | sort -u)";
    let curl = lab.curl();
    let token = lab.run("saltern token create page --role admin")?;
    let cookie = lab.run(&format!(
        "{curl}/ui/login -i -H 'origin: http://master' -d token={token} | grep -ioP 'set-cookie: \
         \\K[^;]*'"
    ))?;

    for line in [
        "salt minion-1 state.apply fails",
        "salt minion-1 state.show_sls db",
        "salt minion-1 pillar.items unmask=True",
        "salt minion-1 cmd.run \"cd $LAB/out; cat made plain key json\"",
        "salt minion-1 file.read $LAB/out/made",
        "saltern pillar show minion-1",
        "salt-run pillar.show_pillar minion-1 pillarenv=base",
        "saltern pillar explain minion-1 basic",
        &format!("{every_job}; do {curl}/v1/jobs/$jid; done"),
        &format!(
            "{every_job}; do {curl}/ui/jobs/$jid http://master/ui/jobs/$jid/minion-1 -b \
             '{cookie}'; done"
        ),
        "saltern event watch --from 1.0 -o ndjson > $LAB/events & until grep -q mine.send $LAB/events; do kill -0 $! || exit; sleep .1; done
         kill $!; cat $LAB/events",
    ] {
        exit(lab, line, "(secret)")?;
    }

    exit(
        lab,
        "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call -l debug state.apply db",
        "it is (secret)",
    )?;
    exit(lab, "saltern audit; saltern secret list", "secret.set")?;
    lab.run("cd $LAB; saltern debug bundle bundle && tar -xOf bundle >> exits").map(drop)
}

/// Archives and tables are compressed, and would hide a secret from `grep`.
fn save_rows(lab: &Lab) -> Result<()> {
    lab.run("saltern snapshot save $LAB/archive")?;
    let dir = lab.world.dir.path();
    let mut plain = Vec::new();
    for part in Reader::new().push(&fs::read(dir.join("archive"))?)? {
        if let Part::Rows { rows, .. } = part {
            plain.extend(rows.into_iter().flat_map(|(_, row)| row));
        }
    }

    fs::write(dir.join("rows"), plain)?;
    lab.run("grep -q db/password $LAB/rows && grep -qF '(secret)' $LAB/rows").map(drop)
}
