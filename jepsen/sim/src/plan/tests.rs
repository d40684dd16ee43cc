//! Tests that fault plans keep their invariants for any seed.

use super::*;
use std::collections::BTreeSet;

fn plan(nemesis: Nemesis, seed: u64, faults: usize) -> FaultPlan {
    FaultPlan::new(nemesis, &ClusterShape::of(nemesis, seed), seed, faults)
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
fn check_plan(plan: &FaultPlan) -> Vec<Duration> {
    let mut down = BTreeSet::new();
    let mut broken_links = BTreeSet::new();
    let mut overlaps = Vec::new();
    let mut failing_disks = BTreeSet::new();
    for step in &plan.steps {
        match step.action {
            NemesisAction::Kill(host) | NemesisAction::PowerOff(host) => {
                if matches!(host, Host::Master(_))
                    && down.iter().any(|down| matches!(down, Host::Master(_)))
                {
                    overlaps.push(step.at);
                }
                assert!(down.insert(host), "{host} is down already");
            }
            NemesisAction::Start(host) => assert!(down.remove(&host), "{host} is not down"),
            NemesisAction::Cut(a, b)
            | NemesisAction::Stall(a, b)
            | NemesisAction::CutOneWay(a, b)
            | NemesisAction::Slow(a, b, _) => {
                assert!(
                    a != b && broken_links.insert((a.min(b), a.max(b))),
                    "{a} {b} is broken already"
                );
            }
            NemesisAction::Heal(a, b) => {
                assert!(
                    broken_links.remove(&(a.min(b), a.max(b))),
                    "the link {a} {b} is not broken"
                )
            }

            // These actions change a host's disk or software, so the host must be down.
            NemesisAction::Rot(host)
            | NemesisAction::Wipe(host)
            | NemesisAction::Upgrade(host)
            | NemesisAction::RestoreDisk(host) => {
                assert!(down.contains(&host), "{host} is up")
            }
            NemesisAction::FailDisk(host @ Host::Minion(_))
            | NemesisAction::FillDisk(host @ Host::Minion(_)) => {
                assert!(failing_disks.insert(host), "the disk of {host} fails already");
            }
            NemesisAction::HealDisk(host) => {
                assert!(failing_disks.remove(&host), "the disk of {host} is not failing")
            }

            // These actions need no later step that undoes them.
            NemesisAction::KillLeader(_)
            | NemesisAction::KillVoter(..)
            | NemesisAction::CutLeader(_)
            | NemesisAction::StallLeader(_)
            | NemesisAction::StallLeaderAt(_)
            | NemesisAction::RestartWithBacklog
            | NemesisAction::SendEvents(_)
            | NemesisAction::VoteTrap
            | NemesisAction::CopyDisk(_)
            | NemesisAction::LoseFiles(_)
            | NemesisAction::RotFiles(_)
            | NemesisAction::FailDisk(_)
            | NemesisAction::FillDisk(_)
            | NemesisAction::StepClock(..)
            | NemesisAction::StepMasterClocks(_)
            | NemesisAction::StopDatabase(_)
            | NemesisAction::Blackout
            | NemesisAction::RestoreCluster(_)
            | NemesisAction::DriftClock(..)
            | NemesisAction::HandOver
            | NemesisAction::Reject(_)
            | NemesisAction::Drain(_)
            | NemesisAction::Undrain(_)
            | NemesisAction::Demote(_)
            | NemesisAction::Promote(_)
            | NemesisAction::Remove(_) => {}
        }
    }

    assert!(
        down.is_empty() && broken_links.is_empty() && failing_disks.is_empty(),
        "every fault is healed by the end of the plan"
    );
    overlaps
}

/// Checks that generated fault plans take masters down one at a time. The exception is the plan's
/// single power cut, which hits all masters at once.
///
/// `plan` takes the family of faults, the seed and the number of faults. `check_plan` returns the
/// times at which a master went down while another one was already down.
#[test]
fn only_one_master_is_down_at_a_time_except_in_the_power_cut() {
    for seed in 0..200 {
        let classic = plan(Nemesis::Classic, seed, 20);
        assert!(classic.steps.is_sorted_by_key(|step| step.at));
        let overlaps = check_plan(&classic);
        assert_eq!(overlaps.len(), 2, "seed {seed}: the second and third master of the power cut");
        assert_eq!(overlaps[0], overlaps[1], "seed {seed}: at one moment");

        // In the power cut, every master but the first goes down while another one is down.
        for nemesis in [Nemesis::Wide, Nemesis::Full] {
            let overlaps = check_plan(&plan(nemesis, seed, 20));
            assert_eq!(
                overlaps.len(),
                usize::from(ClusterShape::of(nemesis, seed).masters) - 1,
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
            Nemesis::Reactor,
            Nemesis::Backlog,
            Nemesis::Schedules,
            Nemesis::Outage,
            Nemesis::Orchestration,
            Nemesis::Rollouts,
            Nemesis::Machines,
            Nemesis::Revisions,
        ] {
            check_plan(&plan(nemesis, seed, 12));
        }
    }
}

#[test]
fn every_kind_of_fault_comes_up() {
    let kinds = |nemesis| {
        let mut kinds = BTreeSet::new();
        for seed in 0..60 {
            for step in plan(nemesis, seed, FAULTS_DEFAULT).steps {
                kinds.insert(step.action.to_string().split(' ').take(1).collect::<String>());
                if matches!(step.action, NemesisAction::CutOneWay(..)) {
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
fn exactly_the_clusters_with_old_versions_upgrade_all_their_masters() {
    let mut old = 0;
    let mut new = 0;
    for seed in 0..200 {
        let shape = ClusterShape::of(Nemesis::Full, seed);
        let steps = plan(Nemesis::Full, seed, 4).steps;
        let upgraded: BTreeSet<Host> = steps
            .iter()
            .filter_map(|step| {
                if let NemesisAction::Upgrade(host) = step.action { Some(host) } else { None }
            })
            .collect();

        if shape.level == saltern_wire::feature_level::LEVEL {
            new += 1;
            assert!(upgraded.is_empty(), "seed {seed}");
        } else {
            old += 1;
            assert_eq!(upgraded, shape.masters().collect(), "seed {seed}");
        }
    }

    assert!(old > 50 && new > 50, "{old} of 200 begin with old versions");
}
