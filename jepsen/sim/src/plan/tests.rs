//! Tests that fault plans keep their invariants for any seed.

use super::*;
use std::collections::BTreeSet;

fn plan(nemesis: Nemesis, seed: u64, faults: usize) -> Plan {
    Plan::new(nemesis, &Shape::of(nemesis, seed), seed, faults)
}

#[test]
fn the_same_seed_gives_the_same_plan() {
    for (nemesis, name) in Nemesis::ALL {
        assert_eq!(plan(nemesis, 7, 30), plan(nemesis, 7, 30));
        assert_ne!(plan(nemesis, 7, 30), plan(nemesis, 8, 30));
        assert_eq!((name.parse(), nemesis.to_string()), (Ok(nemesis), name.to_owned()));
    }
    assert!("calm".parse::<Nemesis>().is_err());
}

/// Replays a plan, and panics if a host, link or disk gets two faults at once or is never healed.
/// Returns the times at which a master went down while another one was already down.
fn follow(plan: &Plan) -> Vec<Duration> {
    let mut down = BTreeSet::new();
    let mut broken_links = BTreeSet::new();
    let mut overlaps = Vec::new();
    let mut failing_disks = BTreeSet::new();
    for step in &plan.steps {
        match step.act {
            Act::Kill(host) | Act::PowerOff(host) => {
                if matches!(host, Host::Master(_))
                    && down.iter().any(|down| matches!(down, Host::Master(_)))
                {
                    overlaps.push(step.at);
                }
                assert!(down.insert(host), "{host} is down already");
            }
            Act::Start(host) => assert!(down.remove(&host), "{host} is not down"),
            Act::Cut(a, b) | Act::Stall(a, b) | Act::CutOneWay(a, b) | Act::Slow(a, b, _) => {
                assert!(
                    a != b && broken_links.insert((a.min(b), a.max(b))),
                    "{a} {b} is broken already"
                );
            }
            Act::Mend(a, b) => {
                assert!(broken_links.remove(&(a.min(b), a.max(b))), "{a} {b} is whole")
            }
            Act::Rot(host) | Act::Wipe(host) | Act::Upgrade(host) | Act::PutBack(host) => {
                assert!(down.contains(&host), "{host} is up")
            }
            Act::FailDisk(host @ Host::Minion(_)) | Act::FillDisk(host @ Host::Minion(_)) => {
                assert!(failing_disks.insert(host), "the disk of {host} fails already");
            }
            Act::MendDisk(host) => {
                assert!(failing_disks.remove(&host), "the disk of {host} is well")
            }
            Act::KillLeader(_)
            | Act::KillVoter(..)
            | Act::CutLeader(_)
            | Act::Trigger
            | Act::CopyDisk(_)
            | Act::LoseFiles(_)
            | Act::RotFiles(_)
            | Act::FailDisk(_)
            | Act::FillDisk(_)
            | Act::StepClock(..)
            | Act::DriftClock(..)
            | Act::HandOver
            | Act::Reject(_)
            | Act::Drain(_)
            | Act::Undrain(_)
            | Act::Demote(_)
            | Act::Promote(_)
            | Act::Remove(_) => {}
        }
    }

    assert!(
        down.is_empty() && broken_links.is_empty() && failing_disks.is_empty(),
        "everything is mended at the end"
    );
    overlaps
}

#[test]
fn one_master_is_down_at_a_time_but_for_one_power_cut() {
    for seed in 0..200 {
        let classic = plan(Nemesis::Classic, seed, 20);
        assert!(classic.steps.is_sorted_by_key(|step| step.at));
        let overlaps = follow(&classic);
        assert_eq!(overlaps.len(), 2, "seed {seed}: the second and third master of the power cut");
        assert_eq!(overlaps[0], overlaps[1], "seed {seed}: at one moment");

        // In the power cut, every master but the first goes down while another one is down.
        for nemesis in [Nemesis::Wide, Nemesis::Full] {
            let overlaps = follow(&plan(nemesis, seed, 20));
            assert_eq!(
                overlaps.len(),
                usize::from(Shape::of(nemesis, seed).masters) - 1,
                "seed {seed}"
            );
            assert!(overlaps.iter().all(|at| *at == overlaps[0]), "seed {seed}: at one moment");
        }

        // The other plans only have to be consistent.
        for nemesis in [
            Nemesis::Power,
            Nemesis::Minions,
            Nemesis::Clocks,
            Nemesis::Snapshots,
            Nemesis::Rot,
            Nemesis::Rollback,
        ] {
            follow(&plan(nemesis, seed, 12));
        }
    }
}

#[test]
fn every_kind_of_fault_comes_up() {
    let kinds = |nemesis| {
        let mut kinds = BTreeSet::new();
        for seed in 0..60 {
            for step in plan(nemesis, seed, FAULTS_DEFAULT).steps {
                kinds.insert(step.act.to_string().split(' ').take(1).collect::<String>());
                if matches!(step.act, Act::CutOneWay(..)) {
                    kinds.insert("one way".into());
                }
            }
        }
        kinds
    };

    assert_eq!(kinds(Nemesis::Classic).len(), 7, "{:?}", kinds(Nemesis::Classic));
    assert_eq!(kinds(Nemesis::Wide).len(), 21, "{:?}", kinds(Nemesis::Wide));
    assert_eq!(kinds(Nemesis::Full).len(), 24, "{:?}", kinds(Nemesis::Full));
}

#[test]
fn an_upgrade_reaches_every_master_and_comes_where_versions_are_old() {
    let mut old = 0;
    let mut new = 0;
    for seed in 0..200 {
        let shape = Shape::of(Nemesis::Full, seed);
        let steps = plan(Nemesis::Full, seed, 4).steps;
        let upgraded: BTreeSet<Host> = steps
            .iter()
            .filter_map(|step| if let Act::Upgrade(host) = step.act { Some(host) } else { None })
            .collect();

        if shape.level == saltern_wire::level::LEVEL {
            new += 1;
            assert!(upgraded.is_empty(), "seed {seed}");
        } else {
            old += 1;
            assert_eq!(upgraded, shape.masters().collect(), "seed {seed}");
        }
    }

    assert!(old > 50 && new > 50, "{old} of 200 begin with old versions");
}
