//! Targets that look at pillar.
//!
//! **Invariants.** Whom such a target hits tells values of the pillar, letter by letter. So a token needs the right to read them.

use super::{Jobs, resolve_for};
use roaring::RoaringBitmap;
use saltern_pillar::Pillars;
use saltern_wire::MinionId;
use saltern_wire::access::{Actor, Grant};
use saltern_wire::api::{Failure, FailureCode};
use saltern_wire::function::Invocation;
use saltern_wire::target::{Matcher, Target};

impl Jobs {
    /// Takes targets that look at pillar as well.
    pub fn with_pillar(self, pillar: Pillars) -> Self {
        Self { pillar: Some(pillar), ..self }
    }

    /// The minions that the target of a job means, and the ids that it lists in vain.
    pub async fn resolve(
        &self,
        actor: Option<&Actor>,
        target: &Target,
    ) -> Result<(RoaringBitmap, Vec<MinionId>), Failure> {
        let tables = self.replica.tables();
        let (Some(pillar), Some(matcher)) = (&self.pillar, target.job_matcher().ok().filter(Matcher::needs_pillar))
        else {
            return resolve_for(actor, tables, target);
        };
        let grant = match actor {
            Some(Actor { token: Some(id), .. }) => {
                tables.token(*id).map_or_else(Grant::viewer, |token| token.record.grant)
            }
            Some(actor) => Grant::of(actor.role),
            None => Grant::admin(),
        };
        let (sight, accepted) = (grant.sight(), tables.accepted());
        let keywords = [("unmask".to_owned(), true.into())].into_iter().collect();
        let read = Invocation { function: "pillar.items".into(), keywords, ..Invocation::default() };
        let seen = accepted.iter().map(|(_, id)| id).filter(|id| sight.has(id)).map(Some);
        grant.may_run(actor.map_or("", |actor| &actor.name), &read, seen).map_err(|denied| {
            Failure::new(FailureCode::Forbidden, format!("a target by pillar reads the pillar: {denied}"))
        })?;
        let unmatched = target.unmatched(|id| tables.ordinal_of(id).is_some() && sight.has(id));
        Ok((pillar.resolve(&matcher, &sight).await?, unmatched))
    }
}
