//! The attacks that send hostile git commits to the masters. They take several minutes with a debug
//! build.

use crate::security::attack::assert_withstands;
use saltern_jepsen::attack::cost::entrances::ExpensiveInput;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_and_expensive_commits_crash_no_master_and_lose_no_job() -> anyhow::Result<()> {
    assert_withstands(&[ExpensiveInput::Commit]).await
}
