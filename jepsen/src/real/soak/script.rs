//! Runs the script `jepsen/soak/features`, which uses Saltern as an operator does.

use crate::real::client_context::{ClientContext, OpOutcome};
use crate::real::describe_output;
use anyhow::ensure;
use saltern_history::Op;
use std::path::Path;
use std::process::{Output, Stdio};

/// The exit code with which the script reports a wrong result. No command of Saltern has it.
const EXIT_WRONG: i32 = 99;

/// The time after which the script and all its commands are killed, as an argument of `timeout`.
const TIMEOUT: &str = "180s";

/// Returns the directory of the checkout.
pub(super) fn repository() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

/// Runs the script in the run's directory `dir`, and returns its standard output.
///
/// Fails if the script does.
pub(super) async fn call(dir: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let output = output_of(dir, arguments).await?;
    ensure!(output.status.success(), "features {arguments:?}: {}", describe_output(&output));
    Ok(String::from_utf8(output.stdout)?)
}

/// Uses `feature` again and again, with pauses of about `pause_seconds`, and records each use. The
/// last use begins after the run has stopped.
///
/// Fails if the script cannot be started.
pub(super) async fn run(
    context: ClientContext,
    feature: String,
    pause_seconds: u64,
    stream: u64,
) -> anyhow::Result<()> {
    let mut rng = context.rng(stream);
    let mut round = 0_u64;
    loop {
        context.sleep_random(&mut rng, 500 * pause_seconds..1_500 * pause_seconds).await;
        let _permit = context.operation_permit().await;
        round += 1;
        let is_last = context.stop.is_cancelled();
        let started_at = context.now();
        let output = output_of(&context.dir, &["use", &feature, &round.to_string()]).await?;

        let outcome = if output.status.success() {
            OpOutcome::Done(0)
        } else {
            tracing::info!(feature, round, "a use failed: {}", describe_output(&output));
            OpOutcome::Unknown
        };
        let wrong = (output.status.code() == Some(EXIT_WRONG))
            .then(|| String::from_utf8_lossy(&output.stderr).trim().to_owned());
        let op = Op::UseFeature { feature: feature.clone(), wrong };
        context.record(&format!("feature-{feature}"), op, outcome, started_at);

        if is_last {
            return Ok(());
        }
    }
}

async fn output_of(dir: &Path, arguments: &[&str]) -> std::io::Result<Output> {
    let mut command = tokio::process::Command::new("timeout");
    command.args(["--signal=KILL", TIMEOUT]).arg(repository().join("jepsen/soak/features"));
    command.args(arguments).current_dir(dir).stdin(Stdio::null()).output().await
}
