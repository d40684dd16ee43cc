//! Generates `ops/docs/reference/salt-configuration.md` from the table of Salt's keys, and checks
//! that the table agrees with the keys of the master and the minion.

use crate::markdown::{begin_page, inline, table};
use crate::page;
use saltern_config::MasterKeys;
use saltern_config_loader::KeySet;
use saltern_config_loader::salt::{Handling, ROWS, Role, classify, stock_keys};
use saltern_minion::config::keys::MinionKeys;
use std::collections::BTreeSet;

const INTRODUCTION: &str = "\
This page says what becomes of every key in the configuration of a Salt 3008 master or minion.
[`saltern migrate import`](../how-to/migrate-from-salt.md) applies these rules to your files.

- A **converted** key keeps its effect. If Saltern refuses its value, the import reports the key as
  unsupported, with the reason.
- A key that is **not needed** configures a part of Salt that Saltern replaces. Leaving it out does
  not change the ids, grains, pillar or states of hosts.
- A **kept** key stays readable, but nothing that is built in obeys it.
- A key that **differs** has no effect. You may notice that, but hosts get the same.
- For an **unsupported** key, Saltern behaves as Salt does by default. Nothing is lost if your files
  set the key to that default.

Any other key, such as `mysql.host`, is kept under `salt_options`. On a minion, modules and
templates read it with `config.get` as before. On a master, the modules of `ext_pillar` read it, and
so do pillar templates if `pillar_host_access` is on.";

/// The sections of each program, with the kinds of handling that each one lists.
const SECTIONS: [(&str, &[Handling]); 5] = [
    (
        "converted",
        &[Handling::Same, Handling::SaltOption, Handling::CliDefault, Handling::Rewritten],
    ),
    ("kept", &[Handling::Kept]),
    ("not needed", &[Handling::NotNeeded]),
    ("differs", &[Handling::Differs]),
    ("unsupported", &[Handling::Unsupported]),
];

#[test]
fn the_reference_of_salts_keys_is_up_to_date() {
    let stock = stock_keys();
    let mut text = begin_page("Salt's configuration keys", INTRODUCTION);

    for (role, title) in [(Role::Master, "Master"), (Role::Minion, "Minion")] {
        // Replace globs by the names that they stand for, so that every key can be searched for.
        let rows = || ROWS.iter().filter(move |row| row.roles.contains(&role));
        let named = rows().flat_map(|row| row.names()).filter(|name| !name.contains('*'));
        let mut names: BTreeSet<&str> = named.collect();
        names.extend(role.defaults().keys().chain(&stock.other).map(String::as_str));
        let classified: Vec<_> =
            names.into_iter().filter_map(|name| Some((name, classify(role, name)?))).collect();

        for (section, handlings) in SECTIONS {
            let cells = rows().filter(|row| handlings.contains(&row.handling)).filter_map(|row| {
                let in_row = classified.iter().filter(|(_, its_row)| std::ptr::eq(*its_row, row));
                let keys: Vec<String> = in_row.map(|(name, _)| format!("`{name}`")).collect();

                let mut consequence = inline(row.consequence);
                if row.handling == Handling::CliDefault {
                    consequence = format!("under `cli_defaults`, {consequence}");
                } else if matches!(row.handling, Handling::SaltOption | Handling::Kept) {
                    consequence = format!("under `salt_options`, {consequence}");
                }
                (!keys.is_empty()).then(|| [keys.join(", "), consequence])
            });
            text += &format!("\n## {title}: {section}\n");
            text += &table(["Keys", "Consequence"], cells);
        }
    }

    page::assert_up_to_date("reference/salt-configuration.md", &text);
}

#[test]
fn the_table_of_salts_keys_agrees_with_our_keys() {
    let master: Vec<&str> = MasterKeys::keys().map(|key| key.name).collect();
    let minion: Vec<&str> = MinionKeys::keys().map(|key| key.name).collect();

    let mut wrong = Vec::new();
    for (role, ours) in [(Role::Master, master), (Role::Minion, minion)] {
        for row in ROWS.iter().filter(|row| row.roles.contains(&role)) {
            for name in row.names() {
                // A master's `id` and its `vault` share only their names with Salt's keys.
                let is_homonym = role == Role::Master && matches!(name, "id" | "vault");
                if !is_homonym && ours.contains(&name) != (row.handling == Handling::Same) {
                    wrong.push(format!("{role}: {name} is {:?}", row.handling));
                }
            }
        }
    }

    assert!(wrong.is_empty(), "exactly the keys that we have must be `Same`: {wrong:#?}");
}
