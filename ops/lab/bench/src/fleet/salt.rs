//! Stock Salt doing the same small work, as `ops/lab/bench/peers/salt` measures it.

use super::small::{MINIONS, Reached, TARGETS};
use super::{Arguments, aim};
use crate::figure::Figure;
use crate::peer;
use anyhow::{Context, bail, ensure};
use std::path::Path;
use std::process::Stdio;

/// Writes Salt's figures, each with how many times as good ours is.
pub fn compare(arguments: &Arguments, dir: &Path, ours: &Reached) -> anyhow::Result<()> {
    eprintln!("… stock Salt: one master, {MINIONS} minions");
    let mut script = peer::script("salt");
    script.arg(dir).arg(MINIONS.to_string()).args(TARGETS.map(|count| count.to_string()));

    let output = script.stderr(Stdio::inherit()).output().context("ops/lab/bench/peers/salt")?;
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let [name, value, minions] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("{line:?} is no figure")
        };

        let units = [("_per_s", "returns/s"), ("_ms", "ms"), ("_mib", "MiB"), ("_s", "s")];
        let unit = units
            .into_iter()
            .find(|(ending, _)| name.ends_with(ending))
            .map_or("minions", |(_, unit)| unit);
        let value: f64 = value.parse()?;
        let own =
            ours.get(name).copied().filter(|own| *own > 0.0 && value > 0.0 && unit != "minions");
        let mut figure = Figure::new(name, value, unit).with_minions(minions.parse()?);
        figure.peer = Some("salt");
        figure.ratio = own.map(|own| if unit == "returns/s" { own / value } else { value / own });
        aim::judged(figure).print(arguments.output);
    }

    ensure!(output.status.success(), "ops/lab/bench/peers/salt ended with {}", output.status);
    Ok(())
}
