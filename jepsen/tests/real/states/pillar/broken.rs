//! Missing data is never treated as empty data. If anything that a run needs from the masters is
//! missing, no state runs, and the return names the file and line.

use super::PillarLab;
use anyhow::{Result, ensure};

/// A state that creates the file `started`, which shows whether a run has begun.
const FIRST_STATE: &str = "touch $LAB/started: cmd.run\n";

/// Checks that a run does not start if an SLS file or the minion's pillar cannot be rendered, and
/// that the error names the location. Leaves the pillar of minion-2 broken.
///
/// Fails if a check does not hold.
pub fn starts_no_run(lab: &PillarLab) -> Result<()> {
    // Each case has the name of an SLS file, its second state, and the location and detail that the
    // error must show.
    let states = [
        (
            "file",
            "$LAB/x: {file.managed: [source: 'salt://absent']}",
            "file.sls:2",
            "salt://absent",
        ),
        (
            "template",
            "$LAB/x: {file.managed: [source: 'salt://bad.jinja', template: jinja]}",
            "bad.jinja:2",
            "pillar.absent",
        ),
        ("key", "{{ pillar.absent }}: test.nop", "key.sls:2", "pillar.absent"),
        (
            "secret",
            "{{ secret('db/password') }}: test.nop",
            "secret.sls:2",
            "secret 'db/password' does not exist",
        ),
        (
            "sops",
            "sops:\n  mac: ENC[x]",
            "sops.sls:1",
            "only masters decrypt sops, and only in the pillar",
        ),
        ("mine", "{% do salt['mine.get']('a:b', 'leak', 'pillar') %}", "mine.sls:2", "mine.get"),
    ];

    states.iter().try_for_each(|(sls, text, ..)| {
        lab.write(&format!("salt/{sls}.sls"), &[FIRST_STATE, text].concat())
    })?;
    lab.push("salt", &[("good.sls", FIRST_STATE), ("bad.jinja", "\n{{ pillar.absent }}")])?;

    // Each run must fail (`!`) before its first state creates `$LAB/started`.
    for (sls, _, location, detail) in states {
        // Without `strict`, a missing source or a broken template fails only its own state.
        let strict = matches!(sls, "file" | "template");
        lab.check_output(
            &format!("! salt minion-2 state.apply {sls} strict={strict} && ! test -e $LAB/started"),
            0,
            &[location, detail],
        )?;
    }

    // Now break the pillar of minion-2 in several ways. The push warns, and runs are refused.
    for (text, location, reason) in [
        ("a: 1\nb: {{ grains.absent }}", "gold.sls:2", "`grains.absent` is undefined"),
        ("include: [absent]", "gold.sls:1", "No matching sls found for 'absent'"),
        (
            "a: b\nsops:\n  hc_vault: [a]\n  mac: ENC[x]",
            "gold.sls:1",
            "the key type 'hc_vault' is not allowed",
        ),
        ("a: 1\n{{ 'a' }}: 2", "gold.sls:2", "conflicting ID 'a'"),
        (
            "a: {{ salt['saltutil.runner']('manage.up', tgt='me:x', tgt_type='pillar') }}",
            "gold.sls:1",
            "a target by pillar cannot be used here",
        ),
        ("a: {{ salt['cmd.run']('touch $LAB/started') }}", "gold.sls:1", "pillar_host_access"),
    ] {
        let pushed = lab.push("pillar", &[("gold.sls", text)])?;
        ensure!(
            pushed.contains(&format!("cannot render the pillar of minion-2: base:{location}")),
            "{pushed}"
        );

        lab.check_output(
            "! salt minion-2 state.apply good && ! test -e $LAB/started",
            0,
            &["Pillar failed to render", location],
        )?;
        lab.check_output("! saltern pillar show minion-2", 0, &[location, reason])?;
    }

    // `doctor` reports the broken pillar, and targets that need it fail. Minion-1 is unaffected.
    lab.check_output(
        "saltern doctor --no-local",
        1,
        &["cannot render the pillar of minion-2: base:gold.sls:1"],
    )?;
    lab.check_output(
        "! salt -C 'not I@me:x' test.ping",
        0,
        &["cannot match the target against the pillar of minion-2"],
    )?;
    lab.check_target_matches("-C 'not I@me:x and not minion-2'", "minion-1")?;
    lab.run("salt minion-1 state.apply good && test -e $LAB/started").map(drop)
}
