//! The lines of git's protocol, version 0 (gitprotocol-pack(5)): four hexadecimal digits of length,
//! then the data.

use saltern_wire::files::ObjectId;
use std::collections::BTreeMap;

/// Ends a list of lines.
pub(super) const FLUSH: &[u8] = b"0000";

/// Most refs in one push.
const UPDATES_MAX: usize = 256;

/// Longest name of a ref, in bytes, and longest reason for refusing one, in characters.
const TEXT_MAX: usize = 500;

/// Data of one line of a side band, in bytes.
const BAND_BYTES_MAX: usize = 65_515;

const ABSENT: ObjectId = ObjectId([0; 20]);

/// What a push asks for one ref.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    /// Its whole name.
    pub reference: String,
    /// Where the client believes that it stands.
    pub old: Option<ObjectId>,
    /// Where it is to stand; `None` deletes it.
    pub new: Option<ObjectId>,
}

/// What stands before the pack of a push.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Commands {
    /// The refs.
    pub updates: Vec<Update>,
    /// Whether the client shows messages.
    pub has_side_band: bool,
    /// Whether the client lacks a part of its history.
    pub is_shallow: bool,
}

impl Commands {
    /// Reads the beginning of a request, and gives the bytes behind it.
    pub fn parse(mut bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut commands = Self::default();
        while commands.updates.len() <= UPDATES_MAX {
            if let Some(rest) = bytes.strip_prefix(FLUSH) {
                return Some((commands, rest));
            }

            let length =
                usize::from_str_radix(std::str::from_utf8(bytes.get(..4)?).ok()?, 16).ok()?;
            commands
                .take(std::str::from_utf8(bytes.get(4..length)?).ok()?.trim_end_matches('\n'))?;
            bytes = &bytes[length..];
        }
        None
    }

    fn take(&mut self, line: &str) -> Option<()> {
        let (command, capabilities) = line.split_once('\0').unwrap_or((line, ""));
        self.has_side_band |= capabilities.split(' ').any(|word| word == "side-band-64k");

        let id = |text: &str| text.parse().ok().map(|id| (id != ABSENT).then_some(id));
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["shallow", _] => self.is_shallow = true,
            [old, new, name] if name.len() <= TEXT_MAX && !name.contains(char::is_control) => {
                self.updates.push(Update { reference: name.into(), old: id(old)?, new: id(new)? });
            }
            _ => return None,
        }
        Some(())
    }

    /// The answer. For each update, `outcomes` has the text that git shows as `remote:` lines.
    pub fn report(&self, outcomes: &[Result<String, String>]) -> Vec<u8> {
        let mut status = line(b"unpack ok\n");
        let mut messages = String::new();
        for (Update { reference, .. }, outcome) in self.updates.iter().zip(outcomes) {
            let verdict = match outcome {
                Ok(_) => format!("ok {reference}\n"),
                Err(_) if self.has_side_band => format!("ng {reference} see above\n"),
                Err(why) => {
                    format!("ng {reference} {:.TEXT_MAX$}\n", why.replace(char::is_control, " "))
                }
            };

            status.extend(line(verdict.as_bytes()));
            let (prefix, text) =
                outcome.as_ref().map_or_else(|why| ("error: ", why), |text| ("", text));
            messages.extend(
                text.lines()
                    .map(|text| format!("{prefix}{}\n", text.replace(char::is_control, " "))),
            );
        }

        status.extend(FLUSH);
        if self.has_side_band {
            [band(2, messages.as_bytes()), band(1, &status), FLUSH.into()].concat()
        } else {
            status
        }
    }
}

pub(super) fn line(data: &[u8]) -> Vec<u8> {
    [format!("{:04x}", data.len() + 4).as_bytes(), data].concat()
}

fn band(number: u8, data: &[u8]) -> Vec<u8> {
    data.chunks(BAND_BYTES_MAX).flat_map(|part| line(&[&[number], part].concat())).collect()
}

/// Tells a client that wants to push where the branches stand.
pub(super) fn advertise(branches: &BTreeMap<String, ObjectId>) -> Vec<u8> {
    let mut refs = branches.iter().map(|(name, id)| format!("{id} refs/heads/{name}"));
    let first = refs.next().unwrap_or_else(|| format!("{ABSENT} capabilities^{{}}"));
    let first =
        format!("{first}\0report-status delete-refs side-band-64k ofs-delta object-format=sha1");
    let lines =
        std::iter::once(first).chain(refs).flat_map(|text| line(format!("{text}\n").as_bytes()));
    lines.chain(FLUSH.iter().copied()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: ObjectId = ObjectId([1; 20]);
    const NEW: ObjectId = ObjectId([2; 20]);

    /// Returns a request of these lines, up to its flush packet.
    fn request(lines: &[String]) -> Vec<u8> {
        lines.iter().flat_map(|text| line(text.as_bytes())).chain(FLUSH.iter().copied()).collect()
    }

    fn update(reference: &str, old: Option<ObjectId>, new: Option<ObjectId>) -> Update {
        Update { reference: reference.into(), old, new }
    }

    #[test]
    fn a_push_is_split_into_its_commands_and_its_pack() {
        let mut bytes = request(&[
            format!("shallow {OLD}\n"),
            format!("{ABSENT} {NEW} refs/heads/dev\0report-status side-band-64k\n"),
            format!("{OLD} {ABSENT} refs/heads/main\n"),
        ]);
        bytes.extend(b"PACK");

        let (commands, pack) = Commands::parse(&bytes).unwrap();

        let updates = vec![
            update("refs/heads/dev", None, Some(NEW)),
            update("refs/heads/main", Some(OLD), None),
        ];
        assert_eq!(commands, Commands { updates, has_side_band: true, is_shallow: true });
        assert_eq!(pack, b"PACK");
    }

    #[test]
    fn a_malformed_or_truncated_request_is_refused() {
        let valid = request(&[format!("{OLD} {NEW} refs/heads/main")]);
        let malformed = [
            valid[..valid.len() - FLUSH.len()].to_vec(),
            valid[..20].to_vec(),
            b"00030000".to_vec(),
            b"zzzz0000".to_vec(),
            request(&[format!("{OLD} 1234 refs/heads/main")]),
            request(&[format!("{OLD} {NEW} refs/heads/\x1b[2J")]),
        ];

        for bytes in malformed {
            assert_eq!(Commands::parse(&bytes), None, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn the_number_of_refs_in_a_push_is_bounded() {
        let of = |count| request(&vec![format!("{OLD} {NEW} refs/heads/main"); count]);

        assert!(Commands::parse(&of(UPDATES_MAX)).is_some());
        assert!(Commands::parse(&of(UPDATES_MAX + 1)).is_none());
    }

    #[test]
    fn without_a_side_band_the_reason_for_a_refusal_is_one_line_of_the_status() {
        let updates = vec![update("a", None, Some(NEW)), update("b", None, Some(NEW))];
        let commands = Commands { updates, ..Commands::default() };

        let report = commands.report(&[Ok("done".into()), Err("no\nway".into())]);

        assert_eq!(report, b"000eunpack ok\n0009ok a\n0010ng b no way\n0000");
    }

    #[test]
    fn with_a_side_band_messages_come_before_the_status() {
        let updates = vec![update("a", None, Some(NEW))];
        let commands = Commands { updates, has_side_band: true, is_shallow: false };

        let report = commands.report(&[Err("no".into())]);

        assert_eq!(
            report,
            b"000f\x02error: no\n002a\x01000eunpack ok\n0013ng a see above\n00000000"
        );
    }

    #[test]
    fn a_repository_without_branches_still_advertises_its_capabilities() {
        let text = String::from_utf8(advertise(&BTreeMap::new())).unwrap();

        assert!(
            text[4..].starts_with(&format!("{ABSENT} capabilities^{{}}\0report-status")),
            "{text}"
        );
    }
}
