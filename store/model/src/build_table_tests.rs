//! Tests that the state machine cannot read a [table of the build](saltern_wire::build_table).

use crate::automation;
use crate::settings::Settings;
use saltern_wire::build_table::LogOnly;
use saltern_wire::function::Invocation;
use saltern_wire::runner::catalog::Runner;
use saltern_wire::schedule::{Calendar, TimeZone, Timing};
use saltern_wire::{Map, catalog, plan};

#[test]
fn what_may_differ_between_masters_can_be_read_only_outside_the_state_machine() {
    let lookups: [(&str, fn()); 8] = [
        ("a function", || _ = catalog::find("test.echo")),
        ("nested calls", || _ = Invocation::default().nested()),
        ("a killed job", || _ = Invocation::default().killed_job()),
        ("a deployment", || _ = plan::deployment_scope(&Invocation::default())),
        ("a runner", || _ = Runner::find("manage.up")),
        ("an event type", || _ = automation::is_outside_log("salt/auth")),
        ("a range", || _ = Settings::check_range("job_ttl_ms", &1000.into())),
        ("a calendar", || {
            let entry = Map::from_iter([("minutes".to_owned(), 5.into())]);
            _ = Calendar::new(&Timing::parse(&entry).expect("a timing"), TimeZone::UTC);
        }),
    ];

    for (subject, lookup) in lookups {
        let guard = LogOnly::enter();
        assert!(std::panic::catch_unwind(lookup).is_err(), "{subject}");

        drop(guard);
        lookup();
    }
}
