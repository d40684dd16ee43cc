//! Targets by pillar in the mine, in peer calls and in runners, with `pillar_target_keys`.

use super::PillarLab;
use anyhow::{Result, ensure};

/// Checks that minions and limited operators can target by whole values of listed keys, and by
/// nothing else in the pillar. The pillar of minion-1 has `role: db`, and each has its id in `me`.
///
/// Fails if a check does not hold.
pub fn can_be_targeted_by_everyone(lab: &PillarLab) -> Result<()> {
    lab.run("salt '*' mine.send listed mine_function=test.echo text=shared")?;
    lab.run("salt '*' mine.send closed mine_function=test.echo text=shared allow_tgt=minion-1")?;
    lab.retry("salt-run mine.get minion-1 listed && salt-run mine.get minion-1 closed")?;
    in_runners_of_an_admin(lab)?;

    let by_role = "salt minion-2 mine.get role:db listed pillar";
    lab.check_output(&format!("! {by_role}"), 0, &["is not listed for targets"])?;
    lab.run(r#"saltern config set pillar_target_keys '["role", "me"]'"#)?;
    lab.check_output(by_role, 0, &["minion-1", "shared"])?;

    // A wildcard is ordinary text in the mine, and `allow_tgt` still applies.
    for arguments in ["'role:d*' listed pillar", "role:db closed pillar"] {
        let read = lab.run(&format!("salt minion-2 mine.get {arguments}"))?;
        ensure!(!read.contains("shared"), "{arguments}: {read}");
    }
    let by_regex = "! salt minion-2 mine.get role:d. listed pillar_pcre";
    lab.check_output(by_regex, 0, &["is a pattern"])?;

    in_peer_calls(lab)?;

    let permissions = "--function test.ping --target '*'";
    let ping = lab.as_operator("listed", permissions, "run -t 120 -I role:db test.ping");
    let seen = lab.check_output(&ping, 0, &["minion-1:"])?;
    ensure!(!seen.contains("minion-2"), "{seen}");

    lab.run("saltern config set pillar_target_keys '[]'").map(drop)
}

/// Checks that an admin needs no listed key, and that `match.compound_matches` is literal.
fn in_runners_of_an_admin(lab: &PillarLab) -> Result<()> {
    for line in [
        "salt-run mine.get role:db listed pillar",
        "salt-run cache.pillar 'role:d*' pillar",
        "salt-run manage.up tgt=I@role:db tgt_type=compound",
        "salt-run match.compound_matches I@role:db minion-1",
        "saltern minion mine -I role:db listed",
    ] {
        let printed = lab.check_output(line, 0, &["minion-1"])?;
        ensure!(!printed.contains("minion-2"), "{line}: {printed}");
    }

    for arguments in ["'I@role:d*' minion-1", "I@role:db minion-2", "I@role:db my/minion"] {
        lab.check_output(&format!("salt-run match.compound_matches {arguments}"), 0, &["False"])?;
    }
    Ok(())
}

/// Checks that a peer call matches only the minions that its caller may call.
fn in_peer_calls(lab: &PillarLab) -> Result<()> {
    lab.write("peers.yaml", "peer: {minion-2: [{minion-1: [test.echo]}]}")?;
    lab.run("saltern automation push $LAB/peers.yaml --yes")?;
    let publish = |target: &str| {
        let call = format!("publish.publish '{target}' test.echo called");
        format!("saltern run -t 120 minion-2 {call} tgt_type=compound timeout=60")
    };

    // The job would be refused if the target also matched minion-2.
    lab.check_output(&publish("I@role:db or I@me:minion-2"), 0, &["minion-1", "called"])?;
    lab.check_output(&format!("! {}", publish("I@role:d*")), 0, &["is a pattern"])?;
    let unlisted = format!("! {}", publish("I@private:only-for-db"));
    lab.check_output(&unlisted, 0, &["is not listed for targets"]).map(drop)
}
