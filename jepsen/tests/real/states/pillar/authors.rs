//! Limits on pillar authors. Permission to push one environment affects only the minions that the
//! top file of `base` assigns to it, and no template can crash a master.

use super::secrets::SECOND_PASSWORD;
use super::{PillarLab, TOP};
use anyhow::{Result, ensure};

/// Checks that a token that may push only the pillar environment `dev` affects no minion until
/// `base` refers to `dev`, and cannot read a secret through an error message.
///
/// Fails if a check does not hold.
pub fn stay_in_their_environment(lab: &PillarLab) -> Result<()> {
    let push = |name| {
        lab.as_operator(name, "--push pillar/dev", "files push $LAB/dev --pillar --env dev 2>&1")
    };

    // The top file of `dev` is ignored unless `pillarenv=dev` is requested.
    lab.write("dev/top.sls", "dev: {'*': [mine]}")?;
    lab.write("dev/mine.sls", "role: taken-over")?;
    lab.check_output(&push("first"), 0, &["is ignored unless an admin passes pillarenv=dev"])?;
    lab.check_target_matches("-I role:db", "minion-1")?;
    lab.check_output("salt-run pillar.show_pillar minion-1 pillarenv=dev", 0, &["taken-over"])?;
    lab.check_output(
        "saltern doctor --no-local; true",
        0,
        &["top.sls of environment dev is ignored"],
    )?;

    // Once the top file of `base` assigns `dev` to minion-1, the author's data takes effect.
    lab.push("pillar", &[("top.sls", &format!("{TOP}dev: {{minion-1: [mine]}}"))])?;
    lab.check_target_matches("-I role:taken-over", "minion-1")?;

    // Using a part of a secret as the name of another must not reveal it in the error.
    lab.write("dev/mine.sls", "{{ secret(secret('db/password')[:7]) }}")?;
    let output = lab.check_output(
        &push("second"),
        0,
        &["cannot render the pillar of minion-1: dev:mine.sls:1"],
    )?;
    ensure!(
        !output.contains(&SECOND_PASSWORD[..7]) && !output.contains("is ignored unless"),
        "{output}"
    );

    // Restore the top file. `dev` remains broken, but no minion uses it any more.
    lab.push("pillar", &[("top.sls", TOP)]).map(drop)
}

/// Checks that a template that exhausts its memory limit fails only its own rendering, and that the
/// master keeps working.
///
/// Fails if a check does not hold.
pub fn cannot_crash_a_master(lab: &PillarLab) -> Result<()> {
    let doubles = "{% set ns = namespace(s='x') %}{% for _ in range(40) %}{% set ns.s = ns.s ~ \
                   ns.s %}{% endfor %}";
    lab.push(
        "pillar",
        &[("gold.sls", &format!("{{% if pillar.get('go') %}}{doubles}{{% endif %}}"))],
    )?;
    lab.check_output(
        "! salt minion-2 state.apply good pillar='{go: 1}'",
        0,
        &["gold.sls: the pillar template exceeds the memory limit of 128 MiB"],
    )?;
    lab.run("salt minion-2 state.apply good").map(drop)
}
