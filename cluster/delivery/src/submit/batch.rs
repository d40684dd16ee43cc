//! What a submission says about batches and subsets.
//!
//! **Invariant.** A subset is drawn by the request id, which the client has drawn at random: a
//! retry of the request at another master means the same minions.

use roaring::RoaringBitmap;
use saltern_wire::RequestId;
use saltern_wire::api::{ApiError, ApiErrorCode, Submit};
use saltern_wire::batch::{Batch, BatchPolicy, TURN_CLOSES_MS, WAIT_MS_MAX, WHOLE_MS};
use saltern_wire::cast;

/// Refuses what is out of bounds.
pub(super) fn check(submit: &Submit) -> Result<(), ApiError> {
    let refuse = |message: String| Err(ApiError::new(ApiErrorCode::Invalid, message));
    if submit.subset == Some(0) {
        return refuse("a subset of 0 minions is empty: give at least 1".into());
    }

    match submit.batch {
        Some(batch) if !batch.size.is_valid() => {
            refuse(format!("{:?} is no size of a batch", batch.size))
        }
        Some(batch) if batch.wait_ms > WAIT_MS_MAX => refuse(format!(
            "a rest of {} ms between turns is too long, the limit is {WAIT_MS_MAX} (a day)",
            batch.wait_ms
        )),
        Some(_) | None => Ok(()),
    }
}

/// How the job goes round: a minion is offered it for `ttl_ms` from its turn on, and its place is
/// kept for a little longer.
pub(super) fn policy(batch: Batch, ttl_ms: u64) -> BatchPolicy {
    let turn_ms = ttl_ms.saturating_add(TURN_CLOSES_MS).min(WHOLE_MS);
    BatchPolicy {
        size: batch.size,
        wait_ms: batch.wait_ms,
        failhard: batch.failhard,
        slot_timeout_ms: turn_ms,
    }
}

/// So many of `targets`, as `request` draws them; all of them if they are no more.
pub(super) fn subset(targets: &RoaringBitmap, number: u32, request: RequestId) -> RoaringBitmap {
    let lot = |ordinal: u32| {
        *blake3::hash(&[request.as_bytes().as_slice(), &ordinal.to_be_bytes()].concat()).as_bytes()
    };
    let mut lots: Vec<_> = targets.iter().map(|ordinal| (lot(ordinal), ordinal)).collect();
    lots.sort_unstable();
    lots.into_iter().take(cast::saturating::<usize>(number)).map(|(_, ordinal)| ordinal).collect()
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
