//! The `saltern-minion-aarch64` program: the static minion under the name by which `saltern` finds
//! it for hosts with Arm processors. `ops/deploy/build-aarch64` builds it.

#[path = "static_main.rs"]
mod static_program;

#[cfg(not(target_arch = "aarch64"))]
compile_error!("saltern-minion-aarch64 needs `--target aarch64-unknown-linux-gnu`");

fn main() -> std::process::ExitCode {
    static_program::main()
}
