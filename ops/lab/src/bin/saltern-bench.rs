//! `saltern-bench`: see [`saltern_lab::bench`].

use clap::Parser;
use saltern_lab::bench::{Arguments, run};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    run(&Arguments::parse()).await
}
