//! The largest pillar that a master renders, asked for through every entrance that renders one.

use super::entrances::Input;
use super::{Attack, Attempt, Verdict};
use crate::attack::rogues::ACCEPTED;
use crate::real::said;
use anyhow::ensure;
use futures::future::try_join_all;
use saltern_lab::fleet::jobs;
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::pillar::{PillarPart, PillarRequest};
use saltern_wire::session::{Answer, Call, CallError};
use saltern_wire::target::TargetKind;
use saltern_wire::{Map, Value};

const WHAT: &str = "the largest pillar";

/// The pillar has two files of this many rows, each with 100 values of 40 bytes. That is close to
/// both of its limits: its length, and the memory that its values take.
const ROWS: usize = 1_800;

/// How often a minion asks again for a pillar that is still being rendered. Each time it waits
/// three seconds.
const ASKS_MAX: usize = 150;

/// Gives the rogue minions the largest pillar, and asks for it as each of them and as an operator.
pub(super) async fn send(attack: &Attack<'_>) -> anyhow::Result<()> {
    push_tree(attack)?;
    try_join_all((0..ACCEPTED).map(|number| ask_as_minion(attack, number))).await?;

    let attempt = |entrance| Attempt {
        input: Input::Pillar,
        entrance,
        what: WHAT.into(),
        expected: Verdict::Accepted,
    };

    let job = jobs::job(TargetKind::Compound, "minion-1 or I@first:row:none", "test.ping", &[]);
    attack.request(attempt("POST /v1/jobs"), "", "", &serde_json::to_string(&job)?).await?;
    attack.request(attempt("GET /v1/minions/{id}/pillar"), "rogue-0", "", "").await?;
    attack.request(attempt("GET /v1/pillar"), "", "", "").await
}

fn push_tree(attack: &Attack<'_>) -> anyhow::Result<()> {
    let dir = attack.world.dir.path().join("largest-pillar");
    std::fs::create_dir(&dir)?;
    std::fs::write(dir.join("top.sls"), "base:\n  'G@large:true': [first, second]\n")?;

    let row = vec!["v".repeat(40); 100].join(", ");
    let rows = ["*row"; ROWS].join(", ");
    for name in ["first", "second"] {
        std::fs::write(
            dir.join(format!("{name}.sls")),
            format!("{name}:\n  row: &row [{row}]\n  rows: [{rows}]\n"),
        )?;
    }

    let pushed =
        attack.world.saltern(&[0], &["files", "push", &dir.to_string_lossy(), "--pillar"])?;
    ensure!(pushed.status.success(), "{}", said(&pushed));
    Ok(())
}

async fn ask_as_minion(attack: &Attack<'_>, number: usize) -> anyhow::Result<()> {
    let grains = Map::from_iter([("large".to_owned(), Value::from(true))]);
    let answer = attack.ask_as(number, Call::Facts(grains)).await?;
    ensure!(answer.is_ok(), "the grains were not stored: {answer:?}");

    let call = Call::Pillar(PillarRequest::default());
    for _ in 0..ASKS_MAX {
        let answer = attack.ask_as(number, call.clone()).await?;
        if answer == Ok(Answer::Pillar(PillarPart::PENDING))
            || matches!(answer, Err(CallError::Busy { .. }))
        {
            continue;
        }

        if let Ok(Answer::Pillar(part)) = &answer {
            ensure!(
                part.len > PILLAR_BYTES_MAX as u64 * 8 / 10,
                "the pillar has only {} bytes",
                part.len
            );
        }

        return attack.note_call(Input::Pillar, &call, WHAT, Verdict::Accepted, &answer);
    }

    anyhow::bail!("the pillar of rogue-{number} was not rendered")
}
