//! Presence as events: who came, left and moved, as this master noticed it.
//!
//! ```text
//!   salt/presence/change        Salt's: {"new": [ids], "lost": [ids]}
//!   salt/minion/<id>/start      Salt's: one for each that came, unless too many came at once
//!   salt/minion/connected       {"minions": [{"id", "master"}]}
//!   salt/minion/disconnected    {"minions": [{"id", "master"}]}       the master that it had
//!   salt/minion/moved           {"minions": [{"id", "from", "to"}]}
//! ```
//!
//! **Invariants.** No minion is left out: what does not fit into one event goes into the next.
//! Presence gathers what changes for a moment ([`crate::presence`]), so a fleet that moves in a
//! second is told in some ten steps, of a few events each.

use crate::presence::Change;
use saltern_store::Tables;
use saltern_wire::event::Event;
use saltern_wire::master::master_name;
use saltern_wire::{LogIndex, LogicalTime, MasterId, MinionId, Value};
use serde_json::json;

/// Minions in one event: a line of 50 KiB or so, which every reader of a stream takes at once.
const NAMED_MAX: usize = 500;

/// Minions that come in one moment and get an event of their own, as Salt's reactors want it. More
/// than that are a fleet that comes back, not machines that were started: they are named in
/// `salt/minion/connected`, and a watcher is not drowned in thousands of lines a second.
const STARTS_MAX: usize = 100;

/// The events of a change of presence.
pub(super) fn of_change(change: &Change, state: &Tables, time: LogicalTime) -> Vec<Event> {
    let master_list = state.master_list().and_then(|signed| signed.peek().ok());
    let name = |master| master_name(master_list.as_ref(), master);

    let event = |tag: &str, data: Value| Event {
        tag: tag.to_owned(),
        revision: LogIndex(0),
        position: 0,
        time,
        data,
    };

    let mut events = Vec::new();

    // Salt's event does not report moves.
    let turned: Vec<(&MinionId, bool)> = {
        let new = change.new().map(|(id, _)| (id, true));
        let lost = change.lost().map(|(id, _)| (id, false));
        new.chain(lost).collect()
    };

    for some in turned.chunks(NAMED_MAX) {
        let of = |wanted| {
            some.iter().filter(|(_, new)| *new == wanted).map(|(id, _)| *id).collect::<Vec<_>>()
        };
        let data = json!({ "new": of(true), "lost": of(false), "_stamp": time });
        events.push(event("salt/presence/change", data));
    }

    let at = |(id, master): (&MinionId, MasterId)| json!({ "id": id, "master": name(master) });
    let came: Vec<Value> = change.new().map(at).collect();

    let left: Vec<Value> = change.lost().map(at).collect();
    let moved = change
        .moved()
        .map(|(id, from, to)| json!({ "id": id, "from": name(from), "to": name(to) }));
    let moved: Vec<Value> = moved.collect();
    for (tag, minions) in [
        ("salt/minion/connected", &came),
        ("salt/minion/disconnected", &left),
        ("salt/minion/moved", &moved),
    ] {
        for some in minions.chunks(NAMED_MAX) {
            events.push(event(tag, json!({ "minions": some, "_stamp": time })));
        }
    }

    if came.len() <= STARTS_MAX {
        for (minion, _) in change.new() {
            let text = format!("Minion {minion} started at {time}");
            let data = json!({ "id": minion, "cmd": "_minion_event", "pretag": null, "data": text, "_stamp": time });
            events.push(event(&format!("salt/minion/{minion}/start"), data));
        }
    }

    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_consensus::replica::memory::MemoryReplica;
    use std::collections::{BTreeMap, BTreeSet};

    fn change(steps: impl Iterator<Item = (usize, Option<u64>, Option<u64>)>) -> Change {
        let mut change = Change::default();
        for (number, from, to) in steps {
            let minion = MinionId::new(format!("web-{number}")).expect("an id");
            change.note(minion, from.map(MasterId), to.map(MasterId));
        }
        change
    }

    fn events(change: &Change) -> Vec<Event> {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        of_change(change, consensus.replica().tables(), LogicalTime::ZERO)
    }

    fn tags(events: &[Event]) -> BTreeMap<&str, usize> {
        let mut tags = BTreeMap::new();
        events.iter().for_each(|event| *tags.entry(event.tag.as_str()).or_default() += 1);
        tags
    }

    #[test]
    fn who_came_left_and_moved_is_said_with_the_masters() {
        let steps = [(1, None, Some(1)), (2, Some(7), None), (3, Some(7), Some(1))];
        let events = events(&change(steps.into_iter()));
        let data = |tag: &str| &events.iter().find(|event| event.tag == tag).expect(tag).data;
        assert_eq!(data("salt/presence/change")["new"], json!(["web-1"]));
        assert_eq!(data("salt/presence/change")["lost"], json!(["web-2"]));
        assert_eq!(data("salt/minion/connected")["minions"][0]["id"], "web-1");

        let lost = json!([{ "id": "web-2", "master": "master 7" }]);
        assert_eq!(
            data("salt/minion/disconnected")["minions"],
            lost,
            "a master that is gone is known by its number"
        );

        let moved = &data("salt/minion/moved")["minions"];
        assert_eq!((&moved[0]["id"], &moved[0]["from"]), (&json!("web-3"), &json!("master 7")));
        assert!(events.iter().all(|event| event.revision == LogIndex(0)));
        assert_eq!(data("salt/minion/web-1/start")["cmd"], "_minion_event");
    }

    #[test]
    fn a_fleet_that_moves_is_a_few_events_that_leave_no_minion_out() {
        let fleet = events(&change((0..2_000).map(|number| (number, Some(1), Some(2)))));
        assert_eq!(tags(&fleet), BTreeMap::from([("salt/minion/moved", 4)]));
        let named =
            fleet.iter().flat_map(|event| event.data["minions"].as_array().expect("a list"));
        let named: BTreeSet<&str> = named.filter_map(|minion| minion["id"].as_str()).collect();
        assert_eq!(named.len(), 2_000);

        let back = events(&change((0..2_000).map(|number| (number, None, Some(2)))));
        assert_eq!(
            tags(&back),
            BTreeMap::from([("salt/minion/connected", 4), ("salt/presence/change", 4)])
        );

        let few = events(&change((0..STARTS_MAX).map(|number| (number, None, Some(2)))));
        assert_eq!(few.len(), 2 + STARTS_MAX, "machines that start each have their own");
    }
}
