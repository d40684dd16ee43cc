//! Tests of the forecast of losing masters, on clusters that span three regions.

use super::*;
use saltern_model::profile::Profile;

/// Parses a comma-separated list of masters such as `eu1 eu voter 10`: the name, region, role and
/// number of minions. A `!` after the role marks the master as unreachable, and `-full` its disk
/// as full.
fn members(text: &str) -> Vec<ForecastMember> {
    let member = |(index, line): (usize, &str)| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        ForecastMember {
            id: MasterId(index as u64 + 1),
            name: fields[0].into(),
            region: fields[1].into(),
            zone: format!("{}-{}", fields[1], index + 1),
            is_voter: fields[2].starts_with("voter"),
            reachable: !fields[2].ends_with('!'),
            is_short_of_space: fields[2].ends_with("-full"),
            minions: fields[3].parse().expect("a number"),
        }
    };
    text.split(',').enumerate().map(member).collect()
}

/// Returns a fixed latency for every pair of `members`, which depends only on their regions.
fn latencies(members: &[ForecastMember]) -> BTreeMap<(MasterId, MasterId), RoundTrip> {
    let round_trip_ms = |one: &str, other: &str| match (one.min(other), one.max(other)) {
        ("eu", "us") => 80,
        ("ap", "eu") => 150,
        ("ap", "us") => 220,
        _ => 1,
    };

    let mut latencies = BTreeMap::new();
    for one in members {
        for other in members.iter().filter(|other| other.id > one.id) {
            let micros = round_trip_ms(&one.region, &other.region) * 1_000;
            latencies.insert(
                pair(one.id, other.id),
                RoundTrip { p50_us: micros, p99_us: micros, count: 100 },
            );
        }
    }

    latencies
}

/// Forecasts the effect of the losses in `lose`, such as `region:eu,us1`, with the `geo` timing
/// profile. `text` lists the masters, each as name, region, role and number of minions.
fn forecast_for(
    text: &str,
    leader: &str,
    preferred_region: &str,
    lose: &str,
) -> Result<Forecast, LossError> {
    let members = members(text);
    let leader = members.iter().find(|member| member.name == leader).map(|member| member.id);
    let latencies = latencies(&members);
    let timing = Profile::Geo.timing();
    let cluster = ForecastInput {
        members: &members,
        leader,
        latencies: &latencies,
        timing,
        preferred_region,
    };
    forecast(&cluster, &Loss::parse_all(lose)?)
}

const THREE: &str = "eu1 eu voter 10, us1 us voter 20, ap1 ap voter 30";
const FIVE: &str = "eu1 eu voter 1, eu2 eu voter 1, us1 us voter 1, us2 us voter 1, \
                    ap1 ap voter 1, ap2 ap learner 1";

#[test]
fn the_loss_of_the_leaders_region_costs_an_election_and_longer_commits() {
    let forecast = forecast_for(THREE, "eu1", "", "region:eu").expect("the loss matches a master");
    assert_eq!((forecast.voters, forecast.majority, forecast.minions_moved), (3, 2, 10));
    assert_eq!(forecast.lost, ["eu1"]);
    assert_eq!((forecast.before.quorum, forecast.before.failure_tolerance), (true, 1));
    assert_eq!(forecast.before.leader.as_deref(), Some("eu1"));
    assert_eq!(
        forecast.before.candidates[0].commit_us,
        Some(80_000),
        "the nearer one of the two is enough"
    );
    assert_eq!((forecast.after.quorum, forecast.after.failure_tolerance), (true, 0));
    assert_eq!(forecast.after.leader, None, "us1 or ap1");

    let commits: Vec<_> =
        forecast.after.candidates.iter().map(|one| (one.name.as_str(), one.commit_us)).collect();
    assert_eq!(commits, [("us1", Some(220_000)), ("ap1", Some(220_000))]);

    // The minimum is the lease, the shortest election timeout and two round trips. The maximum is
    // the lease, the longest timeout, 15 round trips and the time for disk and CPU.
    assert_eq!(forecast.write_gap_ms, Some((1900 + 1500 + 440, 1900 + 1900 + 15 * 220 + 250)));
    assert!(forecast.notes.iter().any(|note| note.contains("timer")), "{:?}", forecast.notes);
}

#[test]
fn the_loss_of_a_follower_is_not_noticed_and_the_leader_stays() {
    let forecast = forecast_for(THREE, "eu1", "", "us1").expect("the loss matches a master");
    assert_eq!(forecast.write_gap_ms, Some((0, 0)));
    assert_eq!(forecast.after.leader.as_deref(), Some("eu1"));
    assert_eq!(
        forecast.after.candidates[0].commit_us,
        Some(150_000),
        "the farther one is needed now"
    );
    assert_eq!(forecast.notes, Vec::<String>::new());
}

#[test]
fn losing_the_majority_stops_writes_and_points_to_recovery() {
    let forecast =
        forecast_for(THREE, "eu1", "", "region:eu,us1").expect("the loss matches a master");
    assert_eq!((forecast.after.quorum, forecast.write_gap_ms), (false, None));
    assert_eq!((forecast.after.candidates.len(), forecast.after.leader), (0, None));
    assert!(forecast.notes[0].contains("recover"), "{:?}", forecast.notes);

    // One voter is already unreachable, so losing another one loses the quorum.
    let forecast =
        forecast_for("eu1 eu voter 1, us1 us voter 1, ap1 ap voter! 1", "eu1", "", "zone:us-2")
            .expect("the loss matches a master");
    assert_eq!((forecast.before.quorum, forecast.after.quorum), (true, false));
    assert_eq!(forecast.unreachable, ["ap1"]);
}

#[test]
fn the_preferred_region_is_predicted_to_lead_after_an_election() {
    let forecast = forecast_for(FIVE, "eu1", "us", "region:eu").expect("the loss matches a master");
    assert!(forecast.after.quorum);
    assert_eq!(forecast.after.leader.as_deref(), Some("us1"));
    assert_eq!(forecast.after.candidates.len(), 3, "the learner is not a candidate");
    assert_eq!(
        forecast.after.candidates[0].commit_us,
        Some(220_000),
        "us2 is near, ap1 is needed as well"
    );
    assert!(forecast.notes[0].contains("then moves to the region us"), "{:?}", forecast.notes);

    // A leader outside the preferred region that is not lost is predicted to stay.
    let forecast = forecast_for(FIVE, "eu1", "us", "ap2").expect("the loss matches a master");
    assert_eq!(
        forecast.after.leader.as_deref(),
        Some("eu1"),
        "the forecast ignores handovers that the loss does not cause"
    );
}

#[test]
fn learners_neither_help_nor_hurt() {
    let forecast =
        forecast_for("a eu voter 0, b us learner 0, c ap learner 0", "a", "", "region:us")
            .expect("the loss matches a master");
    assert_eq!((forecast.after.quorum, forecast.write_gap_ms), (true, Some((0, 0))));
    assert_eq!(forecast.after.candidates[0].commit_us, Some(0), "it is its own majority");
    let forecast = forecast_for("a eu voter 0, b us learner 0, c ap learner 0", "a", "", "a")
        .expect("the loss matches a master");
    assert!(!forecast.after.quorum);
}

#[test]
fn unmeasured_links_give_no_commit_latency() {
    let members = members(THREE);
    let leader = Some(MasterId(1));
    let latencies = BTreeMap::new();
    let timing = Profile::Geo.timing();
    let cluster = ForecastInput {
        members: &members,
        leader,
        latencies: &latencies,
        timing,
        preferred_region: "",
    };
    let forecast =
        forecast(&cluster, &[Loss::Region("eu".into())]).expect("the loss matches a master");
    assert!(forecast.after.candidates.iter().all(|candidate| candidate.commit_us.is_none()));
    assert!(forecast.notes.iter().any(|note| note.contains("try again")), "{:?}", forecast.notes);
}

#[test]
fn a_loss_that_matches_no_master_is_refused_with_the_known_names() {
    let refused = |lose| forecast_for(THREE, "eu1", "", lose).expect_err("no match").to_string();
    assert_eq!(refused("region:mars"), "no master has the region \"mars\"; choose from ap, eu, us");
    assert_eq!(refused("m9"), "no master has the name \"m9\"; choose from ap1, eu1, us1");
    assert!(refused("planet:x").contains("invalid choice of masters to lose"));
    assert!(refused("region:").contains("use region:NAME"));
    assert!(refused(" , ").contains("no masters to lose were specified"));
}

#[test]
fn a_voter_with_a_full_disk_does_not_count() {
    let masters = "eu1 eu voter 1, us1 us voter-full 1, ap1 ap voter 1";

    let forecast = forecast_for(masters, "eu1", "", "ap1").expect("the loss matches a master");
    assert_eq!((forecast.before.quorum, forecast.before.failure_tolerance), (true, 0));
    assert_eq!((forecast.after.quorum, forecast.write_gap_ms), (false, None));
    assert!(forecast.notes[0].contains("their disk is full: us1"), "{:?}", forecast.notes);

    let forecast = forecast_for(masters, "eu1", "", "us1").expect("the loss matches a master");
    assert!(forecast.after.quorum && forecast.notes.is_empty(), "{forecast:?}");
}
