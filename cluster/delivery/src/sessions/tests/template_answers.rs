//! Tests of the call with which a minion reports its answers to templates.

use super::*;
use saltern_wire::limits::TEMPLATE_ANSWERS_BYTES_MAX;
use saltern_wire::template_answers::TemplateAnswers;

fn report(saltenv: &str) -> Call {
    let mut answers = TemplateAnswers::default();
    answers.options.insert("saltenv".into(), saltenv.into());
    Call::TemplateAnswers(Box::new(answers))
}

#[tokio::test(start_paused = true)]
async fn only_answers_that_are_new_and_within_the_limit_reach_the_log() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let consensus = &cluster.masters[0].consensus;
    let proposed = consensus.proposed_commands().len();

    for saltenv in ["dev", "dev", "prod", "prod"] {
        assert_eq!(minion.call(report(saltenv)).await.1, Ok(CallResponse::Done));
    }
    let refusal = minion.call(report(&"x".repeat(TEMPLATE_ANSWERS_BYTES_MAX))).await.1;

    assert!(matches!(refusal, Err(CallError::Invalid(_))), "{refusal:?}");
    assert_eq!(consensus.proposed_commands().len(), proposed + 2);
    let stored = consensus.replica().tables().template_answers(&id("web-1")).expect("read");
    assert_eq!(stored.expect("stored").options["saltenv"], "prod");
}
