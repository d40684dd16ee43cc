//! Parses and writes the messages of a `git push`, in version 0 of git's protocol
//! (gitprotocol-pack(5)).
//!
//! A message is a list of packet lines. Each line has its length as four hexadecimal digits,
//! followed by its data.

use saltern_wire::files::ObjectId;
use std::collections::BTreeMap;

/// The flush packet, which ends a list of packet lines.
pub(super) const FLUSH: &[u8] = b"0000";

/// The maximum number of refs in one push.
const UPDATES_MAX: usize = 256;

/// The maximum length of a ref's name, in bytes, and of the reason for rejecting a ref, in
/// characters.
const TEXT_MAX: usize = 500;

/// The maximum number of data bytes in one side-band packet.
const BAND_BYTES_MAX: usize = 65_515;

/// The all-zero id, which git uses for a ref that does not exist.
const ABSENT: ObjectId = ObjectId([0; 20]);

/// The change that a push requests for one ref.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefUpdate {
    /// The full name of the ref, such as `refs/heads/main`.
    pub reference: String,
    /// The commit that the client expects the ref to point to. `None` if the ref is new.
    pub old: Option<ObjectId>,
    /// The commit that the ref should point to. `None` deletes the ref.
    pub new: Option<ObjectId>,
}

/// The commands at the start of a `git push` request, before the pack with the objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PushCommands {
    /// The requested changes of refs.
    pub updates: Vec<RefUpdate>,
    /// Whether the client supports side bands, over which it receives messages to show to the user.
    pub has_side_band: bool,
    /// Whether the client is a shallow clone, which lacks part of its history.
    pub is_shallow: bool,
}

impl PushCommands {
    /// Parses the commands at the start of a push request, and returns them with the remaining
    /// bytes.
    ///
    /// Returns `None` if the commands are malformed or truncated, or update more than 256 refs.
    pub fn parse(mut bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut commands = Self::default();
        while commands.updates.len() <= UPDATES_MAX {
            if let Some(rest) = bytes.strip_prefix(FLUSH) {
                return Some((commands, rest));
            }

            // The length includes its own four digits.
            let digits = std::str::from_utf8(bytes.get(..4)?).ok()?;
            let length = usize::from_str_radix(digits, 16).ok()?;
            let text = std::str::from_utf8(bytes.get(4..length)?).ok()?;
            commands.add_line(text.trim_end_matches('\n'))?;
            bytes = &bytes[length..];
        }
        None
    }

    /// Adds the command in `line`. Returns `None` if the line is malformed.
    fn add_line(&mut self, line: &str) -> Option<()> {
        let (command, capabilities) = line.split_once('\0').unwrap_or((line, ""));
        self.has_side_band |= capabilities.split(' ').any(|word| word == "side-band-64k");

        let id = |text: &str| text.parse().ok().map(|id| (id != ABSENT).then_some(id));
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["shallow", _] => self.is_shallow = true,
            [old, new, name] if name.len() <= TEXT_MAX && !name.contains(char::is_control) => {
                self.updates.push(RefUpdate {
                    reference: name.into(),
                    old: id(old)?,
                    new: id(new)?,
                });
            }
            _ => return None,
        }
        Some(())
    }

    /// Encodes the response to the push.
    ///
    /// `outcomes` has one message per update: `Ok` if the ref was updated, `Err` if it was
    /// rejected. Git shows these messages as `remote:` lines.
    pub fn report(&self, outcomes: &[Result<String, String>]) -> Vec<u8> {
        let mut status = line(b"unpack ok\n");
        let mut messages = String::new();
        for (RefUpdate { reference, .. }, outcome) in self.updates.iter().zip(outcomes) {
            // In Git's protocol, `ng` rejects a ref. With a side band (a separate channel for
            // messages), the reason goes there.
            let ref_status = match outcome {
                Ok(_) => format!("ok {reference}\n"),
                Err(_) if self.has_side_band => format!("ng {reference} see above\n"),
                Err(reason) => {
                    format!("ng {reference} {:.TEXT_MAX$}\n", reason.replace(char::is_control, " "))
                }
            };

            status.extend(line(ref_status.as_bytes()));

            // Control characters are removed, because the messages go to a terminal.
            let (prefix, text) =
                outcome.as_ref().map_or_else(|reason| ("error: ", reason), |text| ("", text));
            messages.extend(
                text.lines()
                    .map(|text| format!("{prefix}{}\n", text.replace(char::is_control, " "))),
            );
        }

        // Band 2 carries messages for the user, and band 1 carries the status.
        status.extend(FLUSH);
        if self.has_side_band {
            [band(2, messages.as_bytes()), band(1, &status), FLUSH.into()].concat()
        } else {
            status
        }
    }
}

/// Encodes `data` as one packet line.
pub(super) fn line(data: &[u8]) -> Vec<u8> {
    [format!("{:04x}", data.len() + 4).as_bytes(), data].concat()
}

/// Encodes `data` as packets of the side band `number`.
fn band(number: u8, data: &[u8]) -> Vec<u8> {
    data.chunks(BAND_BYTES_MAX).flat_map(|part| line(&[&[number], part].concat())).collect()
}

/// Encodes the list of branches and their commits for a client that wants to push. The first line
/// also carries this server's capabilities.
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

    /// Encodes `lines` as a request that ends with a flush packet.
    fn request(lines: &[String]) -> Vec<u8> {
        lines.iter().flat_map(|text| line(text.as_bytes())).chain(FLUSH.iter().copied()).collect()
    }

    fn update(reference: &str, old: Option<ObjectId>, new: Option<ObjectId>) -> RefUpdate {
        RefUpdate { reference: reference.into(), old, new }
    }

    #[test]
    fn a_push_is_split_into_its_commands_and_its_pack() {
        let mut bytes = request(&[
            format!("shallow {OLD}\n"),
            format!("{ABSENT} {NEW} refs/heads/dev\0report-status side-band-64k\n"),
            format!("{OLD} {ABSENT} refs/heads/main\n"),
        ]);
        bytes.extend(b"PACK");

        let (commands, pack) = PushCommands::parse(&bytes).unwrap();

        let updates = vec![
            update("refs/heads/dev", None, Some(NEW)),
            update("refs/heads/main", Some(OLD), None),
        ];
        assert_eq!(commands, PushCommands { updates, has_side_band: true, is_shallow: true });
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
            assert_eq!(PushCommands::parse(&bytes), None, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn the_number_of_refs_in_a_push_is_bounded() {
        let push_of = |count| request(&vec![format!("{OLD} {NEW} refs/heads/main"); count]);

        assert!(PushCommands::parse(&push_of(UPDATES_MAX)).is_some());
        assert!(PushCommands::parse(&push_of(UPDATES_MAX + 1)).is_none());
    }

    #[test]
    fn without_a_side_band_the_reason_for_a_refusal_is_one_line_of_the_status() {
        let updates = vec![update("a", None, Some(NEW)), update("b", None, Some(NEW))];
        let commands = PushCommands { updates, ..PushCommands::default() };

        let report = commands.report(&[Ok("done".into()), Err("no\nway".into())]);

        assert_eq!(report, b"000eunpack ok\n0009ok a\n0010ng b no way\n0000");
    }

    #[test]
    fn with_a_side_band_messages_come_before_the_status() {
        let updates = vec![update("a", None, Some(NEW))];
        let commands = PushCommands { updates, has_side_band: true, is_shallow: false };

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
