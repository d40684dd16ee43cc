//! Secrets with recognisable values reach the files that they are meant for, and appear in no other
//! output, log or stored data.

use super::PillarLab;
use anyhow::{Result, ensure};
use saltern_model::backup_format::{ArchiveSection, Reader};
use saltern_wire::codec::{Encoded, decode, encode};
use saltern_wire::job::Outcome;
use std::fs;

/// The first value of the secret `db/password`. It contains characters that YAML, JSON and shells
/// escape.
const FIRST_PASSWORD: &str = r#"Zebra7Quartz"k'\<éMarmot9Violin"#;
/// The value that replaces the first password.
pub const SECOND_PASSWORD: &str = "Walrus3Nickel Falcon8Garnet";
/// The value of the multi-line secret `tls/key`.
const KEY: &str = "-----BEGIN KEY-----\nHeron5Basalt0000\nOtter2Cobalt0000\n-----END KEY-----\n";

/// The pillar file of minion-1, which uses, encodes and logs the password.
const DB: &str = "role: db
private: only-for-db
password: {{ secret('db/password') | json }}
basic: {{ ('app:' ~ secret('db/password')) | base64_encode }}
{% do salt.log.warning('the password is ' ~ secret('db/password')) %}
";

/// A template that derives other forms of the password, such as hashes. Each line of its output is
/// also searched for as a leak.
const DERIVED_FORMS: &str = "{{ pillar.basic }}
{{ pillar.password | sha256 }}
{{ (pillar.password | sha512)[:16] }}
{{ pillar.password | upper }}
{{ pillar.password | reverse }}
{{ pillar.password | urlencode }}
{{ pillar.password.swapcase() }}
{{ salt.hashutil.md5_digest(pillar.password) }}
";

/// An SLS file that writes the secrets to files in several ways, and uses them in a failing
/// command.
const STATES: &str = "{% do salt.log.error('it is ' ~ pillar.password) %}
$LAB/out/made: {file.managed: [source: 'salt://made.jinja', template: jinja]}
$LAB/out/plain: {file.managed: [contents_pillar: password]}
$LAB/out/key: {file.managed: [contents: {{ secret('tls/key') | json }}]}
$LAB/out/json: {file.serialize: [serializer: json, dataset: {{ [pillar.password, secret('tls/key')] | json }}]}
$LAB/out/yaml: {file.serialize: [serializer: yaml, dataset: {{ {'password': pillar.password} | json }}]}
{{ ('echo ' ~ pillar.password | quote ~ ' >&2; false') | json }}: {cmd.run: [unless: 'false {{ pillar.basic }}']}
";

/// An SLS file that writes a new hash of the password and the output of a command that was given
/// the password. It then waits until that file is deleted.
const WAITS: &str = "{% set word = salt['cmd.shell']('echo wordpres | sed s/s/ss/ #' ~ pillar.password) %}
echo {{ pillar.password | sha1 }} {{ word }} > $LAB/during; while test -e $LAB/during; do sleep .1; done: cmd.run";

/// Uses two secrets in state runs, collects every output that an operator can read, and checks that
/// the secrets appear only in the files that the states were meant to write.
///
/// Fails if a secret leaks or a command behaves unexpectedly.
pub fn never_leak(lab: &PillarLab) -> Result<()> {
    // Invalid input is refused. Exit code 64 is a usage error, and `\377` is not UTF-8.
    lab.check_output(
        "echo short | saltern secret set db/password",
        64,
        &["at least 8 characters"],
    )?;
    lab.check_output(
        "printf '\\377' | saltern secret set a",
        64,
        &["so encode binary data as base64"],
    )?;
    lab.check_output(
        "saltern secret give a --label b=1 --label b=2",
        64,
        &["--label is repeated with the same name"],
    )?;
    lab.check_output(
        "! saltern secret give a",
        0,
        &["secret a not found; see `saltern secret list`"],
    )?;

    // Set the key, and create the target files so that the runs produce diffs.
    lab.write("out/input", KEY)?;
    lab.run(
        "saltern secret set tls/key --minion minion-1 < $LAB/out/input; cd $LAB/out; \
         echo 0 | tee made plain key json yaml",
    )?;
    lab.push("pillar", &[("db.sls", DB)])?;

    lab.push(
        "salt",
        &[
            ("made.jinja", DERIVED_FORMS),
            ("db.sls", STATES),
            ("waits.sls", WAITS),
            ("fails.sls", "{{ raise(pillar.password) }}"),
        ],
    )?;

    let mut needles = vec!["Heron5Basalt".to_owned(), "Otter2Cobalt".to_owned()];

    // Apply the states once with each password, collecting texts to search for in `needles`. The
    // diffs of the second round contain the first password, which the masters no longer have.
    for (password, readers) in [(FIRST_PASSWORD, "--label role=db"), (SECOND_PASSWORD, "")] {
        lab.write("out/input", password)?;
        lab.check_output(
            &format!("saltern secret set db/password {readers} < $LAB/out/input"),
            0,
            &["minions with role=db"],
        )?;
        record_output(lab, "saltern plan minion-1 db", "+(secret)")?;
        record_output(lab, "salt minion-1 state.apply db", "Succeeded: 5")?;
        ensure!(
            lab.run("cat $LAB/out/plain")? == password
                && lab.run("cat $LAB/out/key")? == KEY.trim()
        );

        // Search for the first and last 12 characters of the password, and for the start of each
        // form derived from it.
        needles.extend([&password[..12], &password[password.len() - 12..]].map(str::to_owned));
        needles.extend(lab.run("cat $LAB/out/made")?.lines().map(|line| format!("{line:.12}")));
    }

    lab.write("out/wanted", &needles.join("\n"))?;

    // Secrets can be used neither in a target nor in the mine.
    lab.check_output(
        "! salt -C 'not I@password:Wal*' test.ping",
        0,
        &["the pillar value contains a secret"],
    )?;
    lab.check_output(
        "! salt minion-1 mine.send leak \"cat $LAB/out/plain\" mine_function=cmd.run",
        0,
        &["to the mine, because it contains a secret"],
    )?;
    are_masked_while_their_run_lasts(lab)?;
    read_everything(lab)?;
    save_rows(lab)?;
    lab.run("grep -q db/password $LAB/rows")?;

    // Search all files of the cluster, including logs and collected output.
    let matching_files = lab.run("cd $LAB; grep -rlaF -f out/wanted . | sort | xargs")?;
    let leaks =
        lab.run("cd $LAB; grep -raF -f out/wanted --exclude-dir=out . | cut -c1-400 | head")?;
    ensure!(
        matching_files
            == "./out/input ./out/json ./out/key ./out/made ./out/plain ./out/wanted ./out/yaml",
        "{matching_files}\n{leaks}"
    );
    lab.run("grep -F 'the password is (secret)' $LAB/master-1/log").map(drop)
}

/// Checks that a value derived from a secret is masked in other jobs' output while its run is in
/// progress, and that the harmless output of a command is not.
fn are_masked_while_their_run_lasts(lab: &PillarLab) -> Result<()> {
    let jid = lab.start_job("minion-1 state.apply waits")?;
    lab.retry("test -s $LAB/during")?;
    lab.check_output(
        "salt minion-1 cmd.run \"cat $LAB/during\"; rm $LAB/during",
        0,
        &["(secret) wordpress"],
    )?;
    lab.retry(&format!("saltern job show {jid} | grep wordpress")).map(drop)
}

/// Runs `line` and appends its output to the file that is searched for leaks. The output must
/// contain `expected`, which proves that the command showed the relevant data.
fn record_output(lab: &PillarLab, line: &str, expected: &str) -> Result<()> {
    lab.check_output(&format!("{{ {line}; }} 2>&1 | tee -a $LAB/exits"), 0, &[expected]).map(drop)
}

/// Records, for the search for leaks, the output of every command, API route and web page that
/// could show a secret.
fn read_everything(lab: &PillarLab) -> Result<()> {
    // A shell loop header over all job ids, which have 20 digits.
    let every_job = "for jid in $(saltern job list -o json | grep -o '[0-9]\\{20\\}' | sort -u)";
    let curl = lab.curl();
    let token = lab.run("saltern token create page --role admin")?;

    // Sign in to the web UI and extract the session cookie.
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
        // Replay the events in the background until the one of `mine.send` has arrived.
        "saltern event follow --after 1.0 -o ndjson > $LAB/events &
         until grep -q mine.send $LAB/events; do kill -0 $! || exit; sleep .1; done
         kill $!; cat $LAB/events",
    ] {
        record_output(lab, line, "(secret)")?;
    }

    record_output(
        lab,
        "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call -l debug state.apply db",
        "it is (secret)",
    )?;
    record_output(lab, "saltern audit --limit 1000; saltern secret list", "secret.set")?;
    lab.run("cd $LAB; saltern doctor --bundle bundle && tar -xOf bundle >> exits").map(drop)
}

/// The fields of a stored return that are needed to expand it.
#[derive(serde::Serialize, serde::Deserialize)]
struct ReturnRow {
    parts: u16,
    body: Vec<u8>,
}

impl Encoded for ReturnRow {
    const KIND: u8 = 65;
}

/// Saves a backup and writes its rows uncompressed to `$LAB/rows`. Backups, tables and state runs
/// are compressed, which would hide a leaked secret from `grep`.
pub(super) fn save_rows(lab: &PillarLab) -> Result<()> {
    lab.run("saltern backup save $LAB/archive")?;
    let dir = lab.test_cluster.dir.path();
    let mut plain = Vec::new();
    let mut returns = 0;
    for part in Reader::new().push(&fs::read(dir.join("archive"))?)? {
        if let ArchiveSection::Rows { rows, .. } = part {
            for (_, row) in rows {
                if let Ok(ReturnRow { parts: 1, body }) = decode(&row) {
                    plain.extend(encode(&Outcome::from_body(&body)?));
                    returns += 1;
                }
                plain.extend(row);
            }
        }
    }

    ensure!(returns > 0, "no row of the backup was recognised as a return");
    fs::write(dir.join("rows"), plain)?;
    lab.run("grep -qF '(secret)' $LAB/rows").map(drop)
}
