//! Events for minions that connect, disconnect or move, as seen by this master.
//!
//! ```text
//! salt/presence/change      as in Salt: {"new": [ids], "lost": [ids]}
//! salt/minion/connected     {"minions": [{"id", "master"}]}
//! salt/minion/disconnected  {"minions": [{"id", "master"}]}, with the former master
//! salt/minion/moved         {"minions": [{"id", "from", "to"}]}
//! ```
//!
//! **Invariants.** No minion is omitted. Those that do not fit in one event go into the next.
//! Presence collects changes for a moment before it publishes them, so a fleet that moves within a
//! second causes about ten rounds of a few events each.

use crate::presence::PresenceChange;
use saltern_model::automation::{AutomationId, PRESENCE};
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_wire::master::master_name;
use saltern_wire::{LogicalTime, MasterId, MinionId, Value};
use serde_json::json;

/// The maximum number of minions listed in one event. This makes a line of about 50 KiB, which any
/// reader of the stream can handle.
const MINIONS_PER_EVENT_MAX: usize = 500;

/// Converts one change of presence into events: Salt's `salt/presence/change`, and the lists of
/// connected, disconnected and moved minions.
pub(super) fn presence_events(
    change: &PresenceChange,
    tables: &Tables,
    time: LogicalTime,
) -> Vec<Event> {
    let master_list = tables.decoded_master_list();
    let name = |master| master_name(master_list.as_ref(), master);

    let event = |tag: &str, data: Value| Event::unlogged(tag, data, time);
    let mut events = Vec::new();

    // Salt's event lists new and lost minions, but not moves. The flag is `true` for a new minion.
    let changed: Vec<(&MinionId, bool)> = {
        let new = change.arrived().map(|(id, _)| (id, true));
        let lost = change.lost().map(|(id, _)| (id, false));
        new.chain(lost).collect()
    };

    // With `presence_events`, the leader writes that event to the log instead.
    let is_logged = tables.automation(&AutomationId(PRESENCE.into())).is_some();
    for chunk in changed.chunks(MINIONS_PER_EVENT_MAX).filter(|_| !is_logged) {
        let ids_where = |is_new| {
            chunk.iter().filter(|(_, new)| *new == is_new).map(|(id, _)| *id).collect::<Vec<_>>()
        };
        let data = json!({ "new": ids_where(true), "lost": ids_where(false) });
        events.push(event("salt/presence/change", data));
    }

    // Saltern's own events also name the masters involved.
    let with_master =
        |(id, master): (&MinionId, MasterId)| json!({ "id": id, "master": name(master) });
    let connected: Vec<Value> = change.arrived().map(with_master).collect();
    let disconnected: Vec<Value> = change.lost().map(with_master).collect();
    let moved = change
        .moved()
        .map(|(id, from, to)| json!({ "id": id, "from": name(from), "to": name(to) }));
    let moved: Vec<Value> = moved.collect();

    for (tag, minions) in [
        ("salt/minion/connected", &connected),
        ("salt/minion/disconnected", &disconnected),
        ("salt/minion/moved", &moved),
    ] {
        for chunk in minions.chunks(MINIONS_PER_EVENT_MAX) {
            events.push(event(tag, json!({ "minions": chunk })));
        }
    }

    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_consensus::replica::memory::MemoryReplica;
    use saltern_wire::LogIndex;
    use std::collections::{BTreeMap, BTreeSet};

    /// Builds a change of presence from tuples of a minion's number, its old master and its new
    /// master.
    fn change(steps: impl Iterator<Item = (usize, Option<u64>, Option<u64>)>) -> PresenceChange {
        let mut change = PresenceChange::default();
        for (number, from, to) in steps {
            let minion = MinionId::new(format!("web-{number}")).expect("an id");
            change.note(minion, from.map(MasterId), to.map(MasterId));
        }
        change
    }

    fn events(change: &PresenceChange) -> Vec<Event> {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        presence_events(change, consensus.replica().tables(), LogicalTime::ZERO)
    }

    fn tags(events: &[Event]) -> BTreeMap<&str, usize> {
        let mut tags = BTreeMap::new();
        events.iter().for_each(|event| *tags.entry(event.tag.as_str()).or_default() += 1);
        tags
    }

    #[test]
    fn presence_events_name_the_minions_and_their_masters() {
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
        assert!(!tags(&events).contains_key("salt/minion/web-1/start"), "only minions send it");
    }

    #[test]
    fn with_presence_events_only_the_log_reports_a_change() {
        use saltern_store::command::{AutomationCommand, Command};

        let consensus = MemoryReplica::bootstrap(1).remove(0);
        let definitions = saltern_model::automation::parse(&json!({ "presence_events": true }));
        let push = AutomationCommand::Push { definitions: definitions.unwrap(), based_on: None };
        consensus.apply(Command::Automation(push), None).applied.unwrap();

        let change = change([(1, None, Some(1))].into_iter());
        let events = presence_events(&change, consensus.replica().tables(), LogicalTime::ZERO);
        assert_eq!(tags(&events), BTreeMap::from([("salt/minion/connected", 1)]));
    }

    #[test]
    fn a_moving_fleet_causes_few_events_that_list_every_minion() {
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
    }
}
