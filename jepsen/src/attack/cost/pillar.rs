//! Requests the largest pillar that a master renders, through every route and call that renders
//! pillar.

use super::entrances::ExpensiveInput;
use super::{Attempt, CostAttack, Verdict};
use crate::attack::rogues::ACCEPTED_ROGUES;
use crate::real::describe_output;
use anyhow::ensure;
use futures::future::try_join_all;
use saltern_api_types::endpoints::{
    CallRunner, Endpoint, ListObstacles, PreviewBranch, ShowPillar, ShowPillarReport, SubmitJob,
};
use saltern_fleet::jobs;
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::pillar::{PillarPart, PillarRequest};
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::target::TargetKind;
use saltern_wire::{Map, Value};

/// The description of this input in the report.
const DESCRIPTION: &str = "the largest pillar";

/// The number of rows in each of the pillar's two files. A row has 100 values of 40 bytes. This
/// brings the pillar close to both of its limits: its length and the memory that its values use.
const ROWS: usize = 1_800;

/// The maximum number of times that a minion requests a pillar that is still being rendered. Each
/// request waits for three seconds.
const REQUESTS_MAX: usize = 150;

/// Gives the malicious minions the largest pillar that a master renders, then requests it as each
/// of them and as an operator.
pub(super) async fn send(attack: &CostAttack<'_>) -> anyhow::Result<()> {
    push_tree(attack)?;
    try_join_all((0..ACCEPTED_ROGUES).map(|number| request_as_minion(attack, number))).await?;

    let attempt = |entrance| Attempt {
        input: ExpensiveInput::Pillar,
        entrance,
        description: DESCRIPTION.into(),
        expected: Verdict::Accepted,
    };

    let job = jobs::job(TargetKind::Compound, "minion-1 or I@first:row:none", "test.ping", &[]);
    attack.request(attempt(SubmitJob::ROUTE), "", "", &serde_json::to_string(&job)?).await?;
    attack.request(attempt(ShowPillar::ROUTE), "rogue-0", "", "").await?;
    attack.request(attempt("GET /ui/minions/{id}/pillar"), "rogue-0", "", "").await?;
    let runner = r#"{"function": "pillar.show_pillar", "arguments": ["rogue-0"]}"#;
    attack.request(attempt(CallRunner::ROUTE), "", "", runner).await?;
    attack.request(attempt(ShowPillarReport::ROUTE), "", "", "").await?;
    for entrance in [ListObstacles::ROUTE, "GET /ui/freezes"] {
        attack.request(attempt(entrance), "", "", "").await?;
    }

    // Preview a branch that changes every value of one file.
    let dir = attack.real_cluster.dir.path().join("largest-pillar");
    let changed = std::fs::read_to_string(dir.join("first.sls"))?.replace('v', "w");
    std::fs::write(dir.join("first.sls"), changed)?;
    let arguments = ["plan", "--branch", &dir.to_string_lossy(), "rogue-[01]", "--pillar-dir", "."];
    let printed = describe_output(&attack.real_cluster.saltern(&[0], &arguments)?);
    let verdict = if printed.contains("Minions: ") { Verdict::Accepted } else { Verdict::Failed };
    attack.record(attempt(PreviewBranch::ROUTE), verdict, &printed);
    Ok(())
}

/// Pushes a pillar tree that gives the largest pillar to minions with the grain `large`. YAML
/// aliases keep the files small.
fn push_tree(attack: &CostAttack<'_>) -> anyhow::Result<()> {
    let dir = attack.real_cluster.dir.path().join("largest-pillar");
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

    let pushed = attack
        .real_cluster
        .saltern(&[0], &["files", "push", &dir.to_string_lossy(), "--pillar"])?;
    ensure!(pushed.status.success(), "{}", describe_output(&pushed));
    Ok(())
}

/// Sets the grain `large` on the rogue (malicious but accepted) minion `number`, which makes its
/// pillar nearly as large as allowed. Requests that pillar until it is rendered, and records the
/// verdict.
///
/// Fails if the pillar is never rendered, or is too small to test the limit.
async fn request_as_minion(attack: &CostAttack<'_>, number: usize) -> anyhow::Result<()> {
    let grains = Map::from_iter([("large".to_owned(), Value::from(true))]);
    let answer = attack.call_as(number, Call::Facts(grains)).await?;
    ensure!(answer.is_ok(), "the grains were not stored: {answer:?}");

    let call = Call::Pillar(PillarRequest::default());
    for _ in 0..REQUESTS_MAX {
        let answer = attack.call_as(number, call.clone()).await?;
        if answer == Ok(CallResponse::Pillar(PillarPart::PENDING))
            || matches!(answer, Err(CallError::Busy { .. }))
        {
            continue;
        }

        // The attack only proves something if the pillar is close to the limit.
        if let Ok(CallResponse::Pillar(part)) = &answer {
            ensure!(
                part.len > PILLAR_BYTES_MAX as u64 * 8 / 10,
                "the pillar has only {} bytes",
                part.len
            );
        }

        return attack.record_call(
            ExpensiveInput::Pillar,
            &call,
            DESCRIPTION,
            Verdict::Accepted,
            &answer,
        );
    }

    anyhow::bail!("the pillar of rogue-{number} was not rendered")
}
