//! Simulations at full size, which only `ops/test --all` runs.

#[test]
fn no_reaction_is_lost_or_doubled_in_a_thousand_faults() {
    let volume = crate::reactor::run_seeds(40, 25);
    let kinds = [volume.leader_changes, volume.partitions, volume.snapshots];
    assert!(kinds.iter().sum::<usize>() >= 1_000, "{volume}");
    assert!(kinds.iter().all(|count| *count >= 100), "{volume}");
}
