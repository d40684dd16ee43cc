//! The program `saltern-bench`, which `ops/bench` builds and runs.

use clap::Parser;
use saltern_bench::{Arguments, run};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    run(&Arguments::parse()).await
}
