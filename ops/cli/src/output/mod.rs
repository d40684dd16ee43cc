//! The output of the command line, in five formats.
//!
//! A command's result implements `Printable`, which can be rendered in any [`Format`]:
//!
//! - `text`: for people. A list is a table, and a return is indented as Salt prints it.
//! - `json` and `yaml`: one document.
//! - `ndjson`: one line of JSON per item.
//! - `table`: columns, which are never truncated.
//!
//! A [`Screen`] then writes data to stdout and all other messages to stderr. It shortens `text` for
//! a terminal, and nothing else. A shortened text still has every failure and distinct change.
//!
//! The `json`, `yaml` and `ndjson` formats use the same field names and values as the API. Control
//! characters in a minion's return never reach the terminal: `text` and `table` replace them with
//! `?`, and the other formats escape them. Text is always rendered with colours, and the `Screen`
//! strips them if they are disabled.

mod assessment;
pub(crate) mod changes;
mod list;
pub(crate) mod names;
pub mod progress;
pub mod screen;
pub mod table;

pub use list::List;
pub use saltern_salt_cli::{highstate, json, ndjson, nested, style, yaml};
pub use screen::Screen;

use saltern_wire::Value;
use serde::Serialize;

/// The format in which data is written to stdout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Text for people: a table for a list, and Salt's format for returns
    #[default]
    Text,
    /// One JSON document
    Json,
    /// One YAML document
    Yaml,
    /// One line of JSON per item
    Ndjson,
    /// A table with column headings, which is never shortened
    Table,
}

impl Format {
    /// Returns whether the format is meant for people rather than programs, so that notes may be
    /// printed between the data.
    pub fn is_human_readable(self) -> bool {
        matches!(self, Self::Text | Self::Table)
    }
}

/// The setting of `--color`, which controls when output is coloured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ColorWhen {
    /// Use colours on a terminal, unless NO_COLOR is set
    #[default]
    Auto,
    /// Always use colours
    Always,
    /// Never use colours
    Never,
}

/// A command's result that can be rendered in every output [`Format`].
pub trait Printable {
    /// Returns the document that the `json` and `yaml` formats print.
    fn document(&self) -> Value;
    /// Returns the items that the `ndjson` format prints, one per line. By default the whole
    /// document is the only item, and lists override this.
    fn lines(&self) -> Vec<Value> {
        vec![self.document()]
    }
    /// Returns the complete `text` format, with colours. Every line ends with a newline. By default
    /// it is the table.
    fn text(&self) -> String {
        self.table().text()
    }
    /// Returns the `text` format for a terminal, or `None` if that is the complete text. It must
    /// not leave out a failure or a distinct change.
    fn short_text(&self) -> Option<String> {
        None
    }
    /// Returns the rows and columns for the `table` format.
    fn table(&self) -> table::Table;
}

/// Converts `value` to JSON. Returns null if it cannot be serialized, which does not happen for the
/// API's types.
pub fn document<T: Serialize>(value: &T) -> Value {
    serde_json::to_value(value).unwrap_or(Value::Null)
}

/// Renders a command's result in `format`. Every line ends with a newline.
pub fn text(result: &dyn Printable, format: Format) -> String {
    match format {
        Format::Text => result.text(),
        Format::Json => json::text(&result.document()),
        Format::Yaml => yaml::text(&result.document()),
        Format::Ndjson => result.lines().iter().map(ndjson::line).collect(),
        Format::Table => result.table().text(),
    }
}
