//! Prompts the user at the terminal for a secret, without echoing it.

use rustix::termios::{LocalModes, OptionalActions, isatty, tcgetattr, tcsetattr};
use std::fs::OpenOptions;
use std::io::{self, BufRead, BufReader, Write};
use zeroize::Zeroizing;

/// Shows `prompt` on this process's terminal and reads one line without echoing it. It uses
/// `/dev/tty`, so it works even if stdin and stdout are redirected.
///
/// Fails if the process has no terminal, or if the terminal cannot be configured, written or read.
pub fn prompt_secret(prompt: &str) -> io::Result<Zeroizing<String>> {
    let terminal = OpenOptions::new().read(true).write(true).open("/dev/tty")?;
    if !isatty(&terminal) {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "cannot prompt for a secret: no terminal is available",
        ));
    }

    // Turn off the echo while the user types.
    let original_modes = tcgetattr(&terminal)?;
    let mut silent_modes = original_modes.clone();
    silent_modes.local_modes.remove(LocalModes::ECHO);
    (&terminal).write_all(prompt.as_bytes())?;
    tcsetattr(&terminal, OptionalActions::Flush, &silent_modes)?;
    let mut line = Zeroizing::new(String::new());
    let read = BufReader::new(&terminal).read_line(&mut line);

    // Restore the echo even if reading failed. A read error takes precedence over an error in
    // restoring, because it is more informative.
    let restored = tcsetattr(&terminal, OptionalActions::Flush, &original_modes);
    (&terminal).write_all(b"\n")?;
    read?;
    restored?;
    Ok(Zeroizing::new(line.trim_end_matches(['\n', '\r']).to_owned()))
}
