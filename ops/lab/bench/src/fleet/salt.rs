//! Runs the small workload on stock Salt, through the script `ops/lab/bench/peers/salt`.

use super::small::{MINIONS, SalternResults, TARGETS};
use super::{Arguments, goals};
use crate::figure::Figure;
use crate::peer;
use anyhow::{Context, bail, ensure};
use std::path::Path;
use std::process::Stdio;

/// Runs the small workload on stock Salt and prints each measurement, with the factor by which
/// Saltern's result in `ours` is better.
///
/// Fails if the script cannot be run, prints a malformed line, or exits with an error.
pub fn compare(arguments: &Arguments, dir: &Path, ours: &SalternResults) -> anyhow::Result<()> {
    eprintln!("… stock Salt: one master, {MINIONS} minions");
    let mut script = peer::script("salt");
    script.arg(dir).arg(MINIONS.to_string()).args(TARGETS.map(|count| count.to_string()));

    let output = script.stderr(Stdio::inherit()).output().context("ops/lab/bench/peers/salt")?;
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        // Each line is `NAME VALUE MINIONS`.
        let [name, value, minions] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("{line:?} is no figure")
        };

        // The suffix of the name gives the unit.
        let units = [("_ms", "ms"), ("_mib", "MiB"), ("_s", "s")];
        let unit = units
            .into_iter()
            .find(|(ending, _)| name.ends_with(ending))
            .map_or("minions", |(_, unit)| unit);

        // Lower is better for times and sizes. Counts of minions and values of zero get no factor.
        let value: f64 = value.parse()?;
        let our_value = ours
            .get(name)
            .copied()
            .filter(|our_value| *our_value > 0.0 && value > 0.0 && unit != "minions");
        let mut figure = Figure::new(name, value, unit).with_minions(minions.parse()?);
        figure.peer = Some("salt");
        figure.ratio = our_value.map(|our_value| value / our_value);
        goals::with_goal(figure).print(arguments.output);
    }

    ensure!(output.status.success(), "ops/lab/bench/peers/salt ended with {}", output.status);
    Ok(())
}
