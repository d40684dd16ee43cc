//! `cmd.*`.

use crate::common::context;
use saltern_modules::Invocation;
use serde_json::json;

#[tokio::test]
async fn what_only_the_api_can_send_runs_or_is_refused_in_words() {
    let too_long = json!("x".repeat(4 << 20));
    for (cmd, says) in
        [(json!(["echo", "a  $b"]), "a  $b"), (json!("a\0b"), "cmd holds a zero byte"), (too_long, "Unable to run ")]
    {
        let call = Invocation { function: "cmd.run".into(), arguments: vec![cmd], ..Invocation::default() };
        let said = saltern_modules::run(context(), call).await.value.to_string();
        assert!(said.contains(says), "{said}");
    }
}
