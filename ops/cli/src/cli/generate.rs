//! `saltern generate`: writes the files that packages and other programs need of the command line.

use super::{Cli, CliError, manual, schema};
use crate::output::Screen;
use clap::CommandFactory;
use std::io;
use std::path::{Path, PathBuf};

/// The subcommands of `saltern generate`.
#[derive(Debug, clap::Subcommand)]
pub enum GenerateCommand {
    /// Print a shell completion script
    #[command(
        after_help = "Example:\n  saltern generate completion bash > /etc/bash_completion.d/saltern"
    )]
    Completion {
        /// The shell to print the script for
        shell: clap_complete::Shell,
    },
    /// Write the manual pages for saltern and the Salt-compatible commands
    #[command(after_help = "Example:\n  saltern generate man /usr/local/share/man/man1")]
    Man {
        /// The output directory, which is created if necessary
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Write JSON Schemas for the output of -o json and -o ndjson
    #[command(after_help = "Example:\n  saltern generate schemas ./schema")]
    Schemas {
        /// The output directory, which is created if necessary
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
}

/// Runs a subcommand of `saltern generate`, and returns the exit code 0. `aliases` returns the
/// definitions of the Salt-compatible commands, which get manual pages too.
///
/// Fails if a file or the output cannot be written.
pub fn run(
    command: GenerateCommand,
    aliases: fn() -> Vec<clap::Command>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    match command {
        GenerateCommand::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "saltern", &mut script);
            screen.write_data(&String::from_utf8_lossy(&script))?;
        }
        GenerateCommand::Man { dir } => {
            let commands = [vec![Cli::command()], aliases()].concat();
            print_paths(manual::write(&commands, &dir), &dir, screen)?;
        }
        GenerateCommand::Schemas { dir } => print_paths(schema::write(&dir), &dir, screen)?,
    }
    Ok(0)
}

/// Prints the paths of `files`, which were written to `dir`. If writing failed, returns that error
/// with `dir` in its message.
fn print_paths(files: io::Result<Vec<PathBuf>>, dir: &Path, screen: &mut Screen) -> io::Result<()> {
    let with_dir =
        |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", dir.display()));
    for path in files.map_err(with_dir)? {
        screen.write_data(&format!("{}\n", path.display()))?;
    }
    Ok(())
}
