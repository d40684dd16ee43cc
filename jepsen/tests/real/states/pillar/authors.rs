//! The right to push one environment reaches no further than `base` says, and no template ends a
//! master.

use super::secrets::SECOND;
use super::{Lab, TOP};
use anyhow::{Result, ensure};

pub fn stay_in_their_environment(lab: &Lab) -> Result<()> {
    let push = |name| {
        lab.as_operator(name, "--push pillar/dev", "files push $LAB/dev --pillar --env dev 2>&1")
    };
    lab.write("dev/top.sls", "dev: {'*': [mine]}")?;
    lab.write("dev/mine.sls", "role: taken-over")?;
    lab.says(&push("first"), 0, &["counts only with pillarenv=dev"])?;
    lab.hits("-I role:db", "minion-1")?;
    lab.says("salt-run pillar.show_pillar minion-1 pillarenv=dev", 0, &["taken-over"])?;
    lab.says("saltern doctor --no-local; true", 0, &["the top.sls of dev counts only"])?;
    lab.push("pillar", &[("top.sls", &format!("{TOP}dev: {{minion-1: [mine]}}"))])?;
    lab.hits("-I role:taken-over", "minion-1")?;
    lab.write("dev/mine.sls", "{{ secret(secret('db/password')[:7]) }}")?;
    let said = lab.says(&push("second"), 0, &["minion-1 does not render: mine.sls:1"])?;
    ensure!(!said.contains(&SECOND[..7]) && !said.contains("counts only"), "{said}");

    // From here on `dev` is broken, which concerns no minion.
    lab.push("pillar", &[("top.sls", TOP)]).map(drop)
}

pub fn end_no_master(lab: &Lab) -> Result<()> {
    let doubles = "{% set ns = namespace(s='x') %}{% for _ in range(40) %}{% set ns.s = ns.s ~ \
                   ns.s %}{% endfor %}";
    lab.push(
        "pillar",
        &[("gold.sls", &format!("{{% if pillar.get('go') %}}{doubles}{{% endif %}}"))],
    )?;
    lab.says(
        "! salt minion-2 state.apply good pillar='{go: 1}'",
        0,
        &["gold.sls: the template needs more than 128 MiB"],
    )?;
    lab.run("salt minion-2 state.apply good").map(drop)
}
