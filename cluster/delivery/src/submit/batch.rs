//! The batch and subset options of a job submission.
//!
//! **Invariant.** A subset is determined by the request id, which the client chose at random. A
//! retry of the request at another master therefore selects the same minions.

use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode, SubmitJobRequest};
use saltern_model::batch::{BATCH_DURATION_MS_MAX, BatchPolicy, OFFER_CUTOFF_MS, WAIT_MS_MAX};
use saltern_wire::RequestId;
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::cast;
use saltern_wire::time::human_millis;

/// Validates the batch and subset options of `submit`.
///
/// Fails with `Invalid` if the subset is empty, the batch size is invalid, or the batch wait is too
/// long.
pub(super) fn check(submit: &SubmitJobRequest) -> Result<(), ApiError> {
    let refuse = |message: String| Err(ApiError::new(ApiErrorCode::Invalid, message));
    if submit.subset == Some(0) {
        return refuse("invalid subset of 0 minions; specify at least 1".into());
    }

    match submit.batch {
        Some(batch) if !batch.size.is_valid() => refuse(format!(
            "invalid batch size {}; specify at least 1 minion, or a percentage above 0% and up to \
             100%",
            batch.size
        )),
        Some(batch) if batch.wait_ms > WAIT_MS_MAX => refuse(format!(
            "the batch wait of {} exceeds the limit of {}; specify a shorter --batch-wait",
            human_millis(batch.wait_ms),
            human_millis(WAIT_MS_MAX)
        )),
        Some(_) | None => Ok(()),
    }
}

/// Builds the policy for a batch job. Once a minion's turn comes, it is offered the job for
/// `ttl_ms`, and its slot in the batch times out slightly later.
pub(super) fn policy(batch: Batch, ttl_ms: u64) -> BatchPolicy {
    let slot_timeout_ms = ttl_ms.saturating_add(OFFER_CUTOFF_MS).min(BATCH_DURATION_MS_MAX);
    BatchPolicy {
        size: batch.size,
        wait_ms: batch.wait_ms,
        failhard: batch.failhard,
        slot_timeout_ms,
        ordered: false,
    }
}

/// Builds the policy for an ordered job. Without a `requested` policy, all minions have a slot.
pub(super) fn ordered_policy(requested: Option<BatchPolicy>, ttl_ms: u64) -> BatchPolicy {
    let all_at_once = Batch { size: BatchSize::ALL, wait_ms: 0, failhard: false, minions_min: 0 };
    BatchPolicy { ordered: true, ..requested.unwrap_or_else(|| policy(all_at_once, ttl_ms)) }
}

/// Selects `count` of `targets` pseudo-randomly, with `request` as the seed. Returns all targets if
/// there are no more than `count`.
pub(super) fn subset(targets: &RoaringBitmap, count: u32, request: RequestId) -> RoaringBitmap {
    let sort_key = |ordinal: u32| {
        *blake3::hash(&[request.as_bytes().as_slice(), &ordinal.to_be_bytes()].concat()).as_bytes()
    };
    let mut shuffled: Vec<_> = targets.iter().map(|ordinal| (sort_key(ordinal), ordinal)).collect();
    shuffled.sort_unstable();
    shuffled
        .into_iter()
        .take(cast::saturating::<usize>(count))
        .map(|(_, ordinal)| ordinal)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subset_is_drawn_by_the_request_and_from_the_targets() {
        let targets: RoaringBitmap = (100..400).collect();
        let drawn = |byte, number| subset(&targets, number, RequestId::from_bytes([byte; 16]));
        let one = drawn(1, 30);
        assert_eq!((one.len(), one.is_subset(&targets)), (30, true));
        assert_eq!(drawn(1, 30), one, "a retry means the same");
        assert_ne!(drawn(2, 30), one, "another request draws others");
        assert!(
            (0..50)
                .map(|byte| drawn(byte, 30))
                .fold(RoaringBitmap::new(), |all, some| all | some)
                .len()
                > 280
        );
        assert_eq!(drawn(3, 1000), targets, "there are no more");
    }
}
