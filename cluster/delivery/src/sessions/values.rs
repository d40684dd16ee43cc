//! Bounds the memory that decoded grains, mine values and events take while their calls wait.
//!
//! One byte of a message can become hundreds of bytes of values. The decoder limits that for one
//! message, but a session may have dozens of calls in flight.

use super::RETRY_AFTER_MS;
use saltern_consensus::admission::budget::{FairBudget, Reservation};
use saltern_wire::Ordinal;
use saltern_wire::decoder::{VALUE_BYTES, memory_of};
use saltern_wire::limits::MESSAGE_MEMORY_BYTES_MAX;
use saltern_wire::peer::PeerRequest;
use saltern_wire::session::{Call, CallError};

/// The memory for the decoded grains and mine values in the large calls of all minions, in bytes.
/// One minion may use half, which is enough for the largest call that can be decoded.
const TOTAL_BYTES: usize = 2 * MESSAGE_MEMORY_BYTES_MAX;

/// The size in bytes below which a call's values are not counted, so that a whole fleet can report
/// ordinary grains at once.
const SMALL_BYTES: usize = 512 << 10;

/// The memory budget that the large grains and mine calls of all minions share.
pub(super) struct ValueMemory(FairBudget<Ordinal>);

impl ValueMemory {
    pub(super) fn new() -> Self {
        Self(FairBudget::new(TOTAL_BYTES))
    }

    /// Reserves memory for the decoded values in `call`. Returns `None` if they are too small to
    /// count.
    ///
    /// Fails with `Busy` if the budget available to `minion` is used up.
    pub(super) fn reserve(
        &self,
        minion: Ordinal,
        call: &Call,
    ) -> Result<Option<Reservation<Ordinal>>, CallError> {
        let bytes: usize = if let Call::Facts(grains) = call {
            grains.values().map(|value| VALUE_BYTES + memory_of(value)).sum()
        } else if let Call::Peer(request) = call
            && let PeerRequest::Publish { call, .. }
            | PeerRequest::Runner(call)
            | PeerRequest::Wheel(call) = &**request
        {
            call.arguments.iter().chain(call.keywords.values()).map(memory_of).sum()
        } else if let Call::MineReport(reports) = call {
            reports.iter().filter_map(|report| report.value.as_ref()).map(memory_of).sum()
        } else if let Call::Events(events) = call {
            let events = events.iter().map(|sent| &sent.event);
            let values = events.flat_map(|event| event.preload.values().chain([&event.data]));
            values.map(|value| VALUE_BYTES + memory_of(value)).sum()
        } else if let Call::TemplateAnswers(answers) = call {
            let values: usize = answers.values().map(|value| VALUE_BYTES + memory_of(value)).sum();
            values + answers.withheld_options.len() * VALUE_BYTES
        } else if let Call::Packages(call) = call
            && let Ok(report) = &call.report
        {
            let details = &report.details;
            (details.reboot_reasons.len() + details.outdated_services.len()) * VALUE_BYTES
        } else if let Call::ScheduledRun { report, .. } = call {
            report.values().map(|value| VALUE_BYTES + memory_of(value)).sum()
        } else {
            0
        };

        if bytes < SMALL_BYTES {
            return Ok(None);
        }

        self.0
            .take(minion, bytes)
            .map(Some)
            .ok_or(CallError::Busy { retry_after_ms: RETRY_AFTER_MS })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::Map;
    use saltern_wire::limits::FACTS_BYTES_MAX;

    fn grains(count: usize) -> Call {
        Call::Facts(Map::from_iter([("a".to_owned(), vec![0; count].into())]))
    }

    #[test]
    fn one_minion_cannot_use_up_the_memory_for_large_calls() {
        let memory = ValueMemory::new();
        let largest = grains(FACTS_BYTES_MAX / 2);

        let held: Vec<_> =
            (0..64).map_while(|_| memory.reserve(Ordinal(1), &largest).ok()).collect();
        assert!((2..8).contains(&held.len()), "{}", held.len());
        assert!(memory.reserve(Ordinal(1), &grains(1000)).is_ok());
        assert!(memory.reserve(Ordinal(2), &largest).is_ok());

        drop(held);
        assert!(memory.reserve(Ordinal(1), &largest).is_ok());
    }
}
