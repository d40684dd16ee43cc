//! Tests that plan scenarios for made-up clusters.

use super::*;
use crate::scenario::{SHIPPED, parse};

/// Returns a healthy cluster of `masters` voters in up to three regions. The leader is `m1`, and
/// `m2` has the most minions.
fn healthy_cluster(masters: usize) -> ClusterFacts {
    let master = |number: usize| MasterFacts {
        name: format!("m{number}"),
        region: ["eu", "us", "ap"][(number - 1) % 3].into(),
        zone: format!("z{number}"),
        is_voter: true,
        reachable: true,
        minions: [4, 9, 2, 0, 0][(number - 1) % 5],
    };

    let masters: Vec<MasterFacts> = (1..=masters).map(master).collect();
    ClusterFacts {
        api_reachable: masters.iter().map(|master| master.name.clone()).collect(),
        masters,
        leader: Some("m1".into()),
        quorum: true,
        minions_connected: 15,
        backup_age_s: Some(3_600),
        drills_allowed: true,
        running_drill: None,
        sacrificed_minion: Some("web-1".into()),
        lock_out_refusal: None,
        canaries: 3,
    }
}

/// Parses a scenario that has the given YAML list of actions and YAML preconditions.
fn scenario(actions: &str, preconditions: &str) -> Scenario {
    let text = format!(
        "id: x\n\
         title: x\n\
         hypothesis: x\n\
         preconditions: {{ {preconditions} }}\n\
         actions:\n\
         {actions}objectives: {{ write_gap_ms: 1 }}\n"
    );
    parse("x.yaml", &text).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[test]
fn every_shipped_scenario_may_be_run_on_three_masters_in_three_regions() {
    for (name, text) in SHIPPED {
        let plan = plan(&parse(name, text).expect("it parses"), &healthy_cluster(3));
        assert_eq!(plan.refused, Vec::<String>::new(), "{name}");
        assert!(
            plan.offline.len() <= 1 || *name == "all-masters-crash",
            "{name}: {:?}",
            plan.offline
        );
    }
}

/// Checks which masters each kind of `target` in a drill's scenario selects, in a cluster of five
/// that `m1` leads. A target without matches must make the plan refuse the drill.
#[test]
fn targets_resolve_to_master_names() {
    let cluster = healthy_cluster(5);
    for (target, expect) in [
        ("leader", vec!["m1"]),
        ("follower", vec!["m2"]),
        ("most-minions", vec!["m2"]),
        ("minority", vec!["m2", "m3"]),
        ("leader-minority", vec!["m1", "m2"]),
        ("other-region", vec!["m3"]),
        ("each", vec!["m2", "m3", "m4", "m5", "m1"]),
        ("region:us", vec!["m2", "m5"]),
        ("zone:z4", vec!["m4"]),
        ("master:m5", vec!["m5"]),
    ] {
        let action = format!("  - {{ do: clock, target: '{target}', offset_ms: 1, for_ms: 1 }}\n");
        let plan = plan(&scenario(&action, ""), &cluster);
        assert_eq!(
            plan.steps.first().map(|step| step.masters.clone()),
            Some(expect.iter().map(|name| (*name).to_owned()).collect()),
            "{target}"
        );
    }

    let absent =
        plan(&scenario("  - { do: crash, target: 'region:mars', for_ms: 1 }\n", ""), &cluster);
    assert!(
        absent.refused[0].contains("\"region:mars\"") && absent.refused[0].contains("m1, m2"),
        "{absent:?}"
    );
}

/// Checks that planning refuses a drill (a fault test) that would leave too few voters. `refused`
/// holds the reasons, and `voters_left` is (voters left, majority).
#[test]
fn losing_the_quorum_is_refused_unless_the_scenario_allows_it() {
    // The crash and the cut overlap, so two masters are offline at once.
    let overlapping = "  - { do: crash, target: leader, for_ms: 5000 }\n  - { do: cut, target: follower, \
               at_ms: 4000, for_ms: 5000 }\n";
    let refused = plan(&scenario(overlapping, ""), &healthy_cluster(3));
    assert_eq!((refused.offline.clone(), refused.voters_left), (names(&["m1", "m2"]), (1, 2)));
    assert!(
        refused.refused[0].contains("m1, m2") && refused.refused[0].contains("1 of 3 voters"),
        "{refused:?}"
    );
    assert!(
        plan(&scenario(overlapping, "below_quorum: true"), &healthy_cluster(3)).refused.is_empty(),
        "a scenario may lose the quorum on purpose"
    );
    assert!(
        plan(&scenario(overlapping, ""), &healthy_cluster(5)).refused.is_empty(),
        "five masters tolerate two failures"
    );
    assert!(
        !plan(&scenario(overlapping, "spare_voters: 1"), &healthy_cluster(5)).refused.is_empty(),
        "five masters have no spare voter after two failures"
    );

    // The same faults are allowed if they do not overlap.
    let later = overlapping.replace("at_ms: 4000", "at_ms: 6000");
    assert!(
        plan(&scenario(&later, ""), &healthy_cluster(3)).refused.is_empty(),
        "faults that do not overlap keep the quorum"
    );

    // A voter that is already unreachable counts as offline.
    let mut degraded = healthy_cluster(3);
    degraded.masters[2].reachable = false;
    let refused =
        plan(&scenario("  - { do: crash, target: leader, for_ms: 5000 }\n", ""), &degraded);
    assert!(
        refused.refused[0].contains("leaves 1 of 3 voters"),
        "an unreachable voter counts as offline: {refused:?}"
    );
}

#[test]
fn overlaps_are_computed_from_the_actual_start_of_each_action() {
    let refused =
        |actions: &str| !plan(&scenario(actions, ""), &healthy_cluster(3)).refused.is_empty();
    let cut = "  - { do: cut, target: leader, at_ms: 60000, for_ms: 5000 }\n";
    assert!(
        refused(&format!("{cut}  - {{ do: restart, target: follower, at_ms: 60000 }}\n")),
        "the cut and the restart both begin at 60 s"
    );
    assert!(
        refused(&format!("{cut}  - {{ do: restart, target: follower }}\n")),
        "an unscheduled restart begins right after the cut has begun"
    );
    assert!(
        !refused(&format!("{cut}  - {{ do: restart, target: follower, at_ms: 65000 }}\n")),
        "the restart begins when the cut has ended"
    );

    // The wait delays the crash from 5 s to 20 s. The crash then lasts until 30 s and overlaps the
    // cut at 25 s.
    let late = "  - { do: wait, for_ms: 20000 }\n  - { do: crash, target: leader, at_ms: 5000, \
                for_ms: 10000 }\n\
                \x20 - { do: cut, target: follower, at_ms: 25000, for_ms: 5000 }\n";
    assert!(refused(late), "the crash cannot begin before the wait is over");
}

#[test]
fn the_worst_moment_is_the_one_with_the_fewest_voters() {
    let mut cluster = healthy_cluster(6);
    for learner in &mut cluster.masters[3..] {
        learner.is_voter = false;
    }

    let cut = |name: &str, at: u64| {
        format!("  - {{ do: cut, target: 'master:{name}', at_ms: {at}, for_ms: 1000 }}\n")
    };
    let learners = [cut("m4", 0), cut("m5", 0), cut("m6", 0)].concat();
    let harmless = plan(&scenario(&learners, ""), &cluster);
    assert_eq!(
        (harmless.refused, harmless.voters_left),
        (vec![], (3, 2)),
        "learners do not count towards a majority"
    );

    let voters = [cut("m2", 5000), cut("m3", 5000)].concat();
    let refused = plan(&scenario(&format!("{learners}{voters}"), ""), &cluster);
    assert_eq!((refused.offline, refused.voters_left), (names(&["m2", "m3"]), (1, 2)));
    assert!(refused.refused[0].contains("m2, m3") && refused.refused[0].contains("1 of 3 voters"));
}

#[test]
fn the_voter_floor_rejects_losing_a_majority_unless_the_scenario_allows_it() {
    let crash = scenario("  - { do: crash, target: leader, for_ms: 5000 }\n", "");
    let floor = VoterFloor::for_scenario(&crash, &healthy_cluster(3));
    assert!(floor.tolerates(&names(&["m1"])) && floor.tolerates(&names(&["m1", "stranger"])));
    assert!(!floor.tolerates(&names(&["m1", "m2"])));

    let all = scenario("  - { do: crash, target: all, for_ms: 5000 }\n", "below_quorum: true");
    assert!(
        VoterFloor::for_scenario(&all, &healthy_cluster(3)).tolerates(&names(&["m1", "m2", "m3"])),
        "a scenario may lose the quorum on purpose"
    );
}

#[test]
fn all_unmet_preconditions_are_reported_together_with_their_fixes() {
    let mut cluster = healthy_cluster(3);
    cluster.drills_allowed = false;
    cluster.running_drill = Some("d7".into());
    cluster.api_reachable.remove("m3");
    cluster.sacrificed_minion = None;
    cluster.backup_age_s = Some(90_000);

    let preconditions = "masters_min: 5, minions_min: 99, backup_hours_max: 24";
    let plan = plan(&scenario("  - { do: revoke, for_ms: 5000 }\n", preconditions), &cluster);
    let reasons = plan.refused.join("\n");
    for expected in [
        "drills_allowed true",
        "d7",
        "m3",
        "--server",
        "masters: the cluster has 3",
        "minions: the cluster has 15",
        "25 h old",
        "--sacrifice MINION",
    ] {
        assert!(reasons.contains(expected), "{expected}: {reasons}");
    }
}

#[test]
fn a_cut_enforced_by_the_other_masters_has_the_reverse_direction() {
    let cut = |rest: &str| {
        let action =
            format!("  - {{ do: cut, target: follower, for_ms: 9, direction: out{rest} }}\n");
        plan(&scenario(&action, ""), &healthy_cluster(3)).steps.remove(0).faults
    };
    let own = Fault::Cut { peers: names(&["m1", "m3"]), direction: Direction::Out, minions: false };
    assert_eq!(cut(""), vec![("m2".to_owned(), own)]);

    let held = Fault::Cut { peers: names(&["m2"]), direction: Direction::In, minions: false };
    let minions = Fault::Cut { peers: names(&[]), direction: Direction::Both, minions: true };
    let expect =
        vec![("m1".to_owned(), held.clone()), ("m3".to_owned(), held), ("m2".to_owned(), minions)];
    assert_eq!(cut(", held_by: others, minions: true"), expect);
}

#[test]
fn a_lock_out_needs_a_named_and_suitable_minion() {
    let lock_out = scenario("  - { do: lock_out, for_ms: 10000 }\n", "");

    let unnamed = ClusterFacts { sacrificed_minion: None, ..healthy_cluster(3) };
    assert!(plan(&lock_out, &unnamed).refused[0].contains("--sacrifice MINION"));

    let lock_out_refusal = Some("it is frozen".into());
    let frozen = ClusterFacts { lock_out_refusal, ..healthy_cluster(3) };
    assert!(plan(&lock_out, &frozen).refused[0].contains("web-1 out, because it is frozen"));
}

#[test]
fn a_rollout_is_refused_with_too_few_canaries() {
    let rollout = scenario("  - { do: start, workload: rollout, for_ms: 1000 }\n", "");
    let refused = plan(&rollout, &ClusterFacts { canaries: 2, ..healthy_cluster(3) }).refused;
    assert!(refused[0].contains("the drill has 2 and its rollout needs 3"), "{refused:?}");
}
