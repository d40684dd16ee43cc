//! Tests of the saved jobs in the replicated state.

use crate::wording::refusal_kind;
use crate::world::{TestReplica, TestStorage, bootstrap_at};
use saltern_model::access::{Actor, Role};
use saltern_model::saved_command::{SAVED_COMMANDS_MAX, SaveJobRequest};
use saltern_store::command::{Command, RefusalKind, SavedCommandChange};
use saltern_wire::feature_level::LEVEL;
use saltern_wire::submission::SubmitJobRequest;
use saltern_wire::target::Target;

fn new_replica(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap_at(LEVEL)).unwrap();
    replica
}

fn save(name: &str, argument: &str, replace: bool) -> Command {
    let job = SubmitJobRequest::from_words(Target::glob("*"), "cmd.run", vec![argument.into()]);
    let request = SaveJobRequest { name: name.into(), description: String::new(), job, replace };
    Command::Saved(SavedCommandChange::Save { request: Box::new(request) })
}

fn delete(name: &str) -> Command {
    Command::Saved(SavedCommandChange::Delete { name: name.into() })
}

fn actor(role: Role) -> Actor {
    Actor { name: "ann".into(), role, token: None }
}

#[test]
fn a_command_is_saved_replaced_and_deleted() {
    for storage in TestStorage::both() {
        let mut replica = new_replica(&storage);
        replica.run(save("load", "uptime", false)).unwrap();
        replica.run(save("disk", "df", false)).unwrap();
        replica.run(save("old", "true", false)).unwrap();

        replica.run_as(actor(Role::Admin), save("load", "w", true)).unwrap();
        replica.run(delete("old")).unwrap();

        let commands = replica.tables.saved_commands().unwrap();
        let calls: Vec<String> = commands.iter().map(|command| command.call_text()).collect();
        assert_eq!(calls, ["cmd.run df", "cmd.run w"]);
        assert_eq!(commands[1].saved_by, "ann");
    }
}

#[test]
fn only_an_admin_changes_saved_commands() {
    let mut replica = new_replica(&TestStorage::memory());
    replica.run(save("load", "uptime", false)).unwrap();

    for command in [save("load", "reboot", true), save("new", "reboot", false), delete("load")] {
        let applied = replica.run_as(actor(Role::Operator), command);
        assert!(refusal_kind(&applied) == Some(RefusalKind::Denied), "{applied:?}");
    }
}

#[test]
fn refused_changes_of_saved_commands_name_their_remedy() {
    let mut replica = new_replica(&TestStorage::memory());
    for number in 0..SAVED_COMMANDS_MAX {
        replica.run(save(&format!("c{number}"), "uptime", false)).unwrap();
    }

    for (command, expected) in [
        (save("c0", "w", false), "a saved job is already called c0; choose another name"),
        (save("more", "w", true), "saved jobs; delete unused ones with `saltern job saved"),
        (save("a b", "w", false), "invalid name of a saved job"),
        (delete("more"), "saved job more not found; see `saltern job saved list`"),
    ] {
        let message = replica.run(command).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }

    // A replacement needs no room.
    replica.run(save("c0", "w", true)).unwrap();
}
