//! `ops/bench preview`: measures `saltern plan --branch` of one changed line in the template of a
//! role.
//!
//! The simulated hosts only report their grains, and are stopped before the measurement. A time
//! counts only if the preview names exactly the hosts with that role, and shows the line.

use super::tree::{self, Assignment, ROLES};
use super::{Directories, SwarmArguments, saltern, stop_swarm};
use crate::figure::{Figure, LimitKind};
use crate::fleet::testbed::{Layout, STATISTICS_OFF, Testbed};
use crate::meter;
use anyhow::{bail, ensure};
use saltern_api_types::MinionView;
use saltern_api_types::endpoints::ShowMinion;
use saltern_api_types::preview::Preview;
use std::collections::BTreeSet;

/// The command-line arguments of `ops/bench preview`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Number of simulated hosts
    #[arg(long, default_value_t = 10_000)]
    #[arg(value_parser = clap::value_parser!(u16).range(20..=20_000))]
    minions: u16,
    /// The roles of each host. With one,all both trees are measured on the same fleet
    #[arg(long, value_enum, value_delimiter = ',', default_value = "one")]
    roles: Vec<Assignment>,
    #[command(flatten)]
    swarm: SwarmArguments,
}

/// Prints the duration, processor time and memory of each preview.
///
/// Fails if the cluster cannot be started, or if a preview fails or is wrong.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let minions = usize::from(arguments.minions);
    let dirs = Directories::new(&arguments.swarm)?;
    let layout = Layout { minion_extra: STATISTICS_OFF, ..dirs.layout(minions) };
    let mut testbed = Testbed::start(layout).await?;

    eprintln!("… checking that the grains of every host are stored");
    for number in 1..=minions {
        let has_grains =
            |view: &MinionView| view.grains.as_ref().is_some_and(|map| map.contains_key("os"));
        let call = ShowMinion { id: format!("web-{number}").parse()? };
        testbed.cluster.wait(0, "a host's grains", call, has_grains).await?;
    }
    let cluster = stop_swarm(testbed).await?;

    let dir = dirs.masters.path();
    for assignment in &arguments.roles {
        tree::publish(&cluster, dir, *assignment)?;
        let line = tree::set_version(dir, 2)?;
        let (label, every) = match assignment {
            Assignment::One => ("one_role", ROLES),
            Assignment::All => ("all_roles", 1),
        };

        eprintln!("… a preview that should name {} hosts", minions / every);
        let branch = dir.join("salt").display().to_string();
        let preview = async { saltern(&cluster, &["plan", "--branch", &branch, "-o", "json"]) };
        let (output, cost) = meter::measure(&cluster, preview).await?;
        check(&serde_json::from_str(&output)?, minions, every, &line)?;

        let figure = |name, value, unit| Figure::new(format!("{label}_{name}"), value, unit);
        let figures = [
            figure("preview_s", cost.seconds, "s").with_goal(LimitKind::AtMost, 60.0),
            figure("cpu_ms", cost.cpu_by_ticks_ms / minions as f64, "ms/host"),
            figure("peak_mib", cost.peak_mib.into_iter().fold(0.0, f64::max), "MiB"),
        ];
        for figure in figures {
            figure.with_minions(minions).print(arguments.swarm.output);
        }
    }
    Ok(())
}

/// Fails unless `preview` adds `line` on the hosts whose number is a multiple of `every`, and calls
/// the rest of the `minions` hosts unchanged.
fn check(preview: &Preview, minions: usize, every: usize, line: &str) -> anyhow::Result<()> {
    let [group] = &preview.groups[..] else {
        bail!("the preview has {} groups of changes instead of one", preview.groups.len())
    };

    let numbers = (every..=minions).step_by(every);
    let expected: BTreeSet<_> = numbers.map(|number| format!("web-{number}")).collect();
    let named: BTreeSet<_> = group.minions.iter().map(ToString::to_string).collect();
    if let Some(host) = named.symmetric_difference(&expected).next() {
        bail!("the preview is wrong about {host}");
    }
    let unchanged = preview.unchanged.len();
    ensure!(unchanged + named.len() == minions, "the preview calls {unchanged} hosts unchanged");

    let mut details = group.changes.iter().flat_map(|change| &change.details);
    let has_line = details.any(|detail| detail.diff.contains(&format!("+{line}")));
    ensure!(has_line, "the preview does not add {line:?}: {:?}", group.changes);
    Ok(())
}
