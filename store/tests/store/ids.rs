//! Tests of minion ids that differ only in case, and of the id that the masters reserve.

use crate::world::{
    TestReplica, TestStorage, accept_key, bootstrap, delete_key, minion_id, set_setting, submit_key,
};

#[test]
fn an_id_is_not_accepted_while_it_differs_from_an_accepted_one_only_in_case() {
    let storage = TestStorage::memory();
    let mut replica = TestReplica::new(&storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web"]);
    replica.run(set_setting("auto_accept", true.into())).unwrap();

    replica.run(submit_key("Web")).unwrap();
    let error = replica.run(accept_key("Web")).unwrap_err().to_string();
    assert!(error.contains("its id differs from web only in case; rename one of them"), "{error}");
    assert_eq!(replica.tables.ordinal_of(&minion_id("Web")), None);

    replica.run(delete_key("web")).unwrap();
    replica.run(accept_key("Web")).unwrap();
    assert!(replica.tables.ordinal_of(&minion_id("Web")).is_some());
}

#[test]
fn no_minion_gets_the_id_of_the_masters() {
    let storage = TestStorage::memory();
    let mut replica = TestReplica::new(&storage);
    replica.run(bootstrap()).unwrap();
    replica.run(set_setting("auto_accept", true.into())).unwrap();

    for id in ["saltern_master", "Saltern_Master"] {
        replica.run(submit_key(id)).unwrap();
        let error = replica.run(accept_key(id)).unwrap_err().to_string();
        assert!(error.contains("the masters use that id for orchestrations"), "{error}");
        assert_eq!(replica.tables.ordinal_of(&minion_id(id)), None);
    }
}
