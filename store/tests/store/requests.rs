//! Request ids that are bound to a caller and a request.

use crate::world::{Bench, World, bootstrap, set};
use saltern_store::command::{Applied, CommandError, Reply};
use saltern_wire::RequestId;

/// Sets `job_ttl_ms` under the id 07… of `caller`, for a request with this `content`.
fn set_ttl(world: &mut World, caller: &str, content: &str, ttl_ms: u64) -> Applied {
    let request = RequestId::from_bytes([7; 16]).bind(caller, content.as_bytes());
    let item = world.item_as(Some(request), set("job_ttl_ms", ttl_ms.into()));
    world.state.apply(&[item]).unwrap().remove(0).applied
}

#[test]
fn an_id_is_answered_only_for_its_own_caller_and_request() {
    for bench in Bench::both() {
        let mut world = World::new(&bench);
        world.run(bootstrap()).unwrap();
        set_ttl(&mut world, "ci", "first", 1000).unwrap();

        assert_eq!(set_ttl(&mut world, "ci", "second", 2000), Err(CommandError::RequestIdReused));

        // Another master may make a different command of the same request.
        assert_eq!(set_ttl(&mut world, "ci", "first", 3000), Ok(Reply::Done));
        assert_eq!(world.state.settings().job_ttl_ms, 1000);

        assert_eq!(set_ttl(&mut world, "root", "first", 4000), Ok(Reply::Done));
        assert_eq!(world.state.settings().job_ttl_ms, 4000);
    }
}
