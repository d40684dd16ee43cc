//! `saltern-swarm`: see [`saltern_swarm`].

fn main() -> std::process::ExitCode {
    saltern_swarm::cli::main()
}
