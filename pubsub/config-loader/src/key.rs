//! The declaration of configuration keys.
//!
//! The macro [`keys!`](crate::keys!) turns one declaration into both a struct and a table that
//! describes its fields. The loader and the generated reference read that table.

use serde::de::DeserializeOwned;

/// A struct with one optional field for each configuration key of a program.
/// [`keys!`](crate::keys!) implements this trait.
pub trait KeySet: Default + DeserializeOwned {
    /// The descriptions of all configuration keys, grouped by subject.
    const SECTIONS: &'static [Section];

    /// Returns this configuration, with every setting that is present in `overrides` replaced by
    /// the value there.
    fn overridden_by(self, overrides: Self) -> Self;

    /// Removes the setting of the key `name`. Does nothing if there is no such key.
    fn unset(&mut self, name: &str);

    /// Returns the descriptions of all configuration keys, in the order of their declaration.
    fn keys() -> impl Iterator<Item = &'static Key> {
        Self::SECTIONS.iter().flat_map(|section| section.keys)
    }
}

/// A group of configuration keys that concern one subject.
#[derive(Debug)]
pub struct Section {
    /// The heading of the group on the generated configuration reference page.
    pub title: &'static str,
    /// The keys of the group.
    pub keys: &'static [Key],
}

/// The description of one configuration key.
#[derive(Debug)]
pub struct Key {
    /// The name, as it is written in a file.
    pub name: &'static str,
    /// The lines of the key's doc comment.
    pub description: &'static [&'static str],
    /// The type of the value.
    pub value_type: ValueType,
    /// The default value, as YAML, if it is a constant.
    pub default: Option<&'static str>,
    /// A sentence that says what happens if the configuration key is not set. It is used when there
    /// is no constant default.
    pub unset: Option<&'static str>,
    /// An example of a value, as YAML.
    pub example: Option<&'static str>,
    /// What an operator must do for a new value to take effect.
    pub change: Change,
}

/// The way in which a new value of a configuration key takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The program uses the new value after a restart.
    Restart,
    /// The master writes the new value to the cluster setting of the same name when it restarts.
    ClusterSetting,
    /// The master list records the value, so the master must rejoin the cluster to change it.
    Rejoin,
    /// The data directory is bound to the value, so only a new master can have another one.
    NewMaster,
}

/// The type of a configuration key's value, as an operator writes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    /// A string.
    Text,
    /// The path of a file or a directory.
    Path,
    /// An integer that is not negative.
    Integer,
    /// `true` or `false`.
    Boolean,
    /// A list of strings, or one string with commas between the items.
    TextOrList,
    /// A port number, or a mapping to port numbers.
    PortOrMapping,
    /// A YAML list.
    List,
    /// A YAML mapping.
    Mapping,
}

/// Declares the keys of a program as a struct of optional fields, and implements [`KeySet`].
///
/// The doc comment of a key is its description in the reference, so write it for an operator. The
/// `key` attribute gives the fields of [`Key`]: first the [`ValueType`], then either `default` or
/// `unset`, then an optional `example`, then `change` unless a restart is enough. The attribute
/// only documents the default. The program applies it, and a test compares the two. A `serde`
/// attribute may follow it.
///
/// ```text
/// keys! {
///     #[derive(Default, Deserialize)]
///     #[serde(default, deny_unknown_fields)]
///     pub struct ServerKeys {
///         section "Network" {
///             /// The TCP port that the server listens on.
///             #[key(Integer, default = "80", example = "8080")]
///             port: u16,
///         }
///     }
/// }
/// ```
#[macro_export]
macro_rules! keys {
    (@optional) => { None };
    (@optional $text:literal) => { Some($text) };
    (@change) => { $crate::Change::Restart };
    (@change $change:ident) => { $crate::Change::$change };

    (
        $(#[$attribute:meta])*
        pub struct $name:ident {$(
            section $title:literal {$(
                $(#[doc = $description:literal])*
                #[key(
                    $value_type:ident
                    $(, default = $default:literal)?
                    $(, unset = $unset:literal)?
                    $(, example = $example:literal)?
                    $(, change = $change:ident)?
                )]
                $(#[serde $serde:tt])?
                $key:ident: $rust_type:ty,
            )*}
        )*}
    ) => {
        $(#[$attribute])*
        pub struct $name {$($(
            $(#[doc = $description])*
            $(#[serde $serde])?
            pub $key: Option<$rust_type>,
        )*)*}

        impl $crate::KeySet for $name {
            const SECTIONS: &'static [$crate::Section] = &[$(
                $crate::Section {
                    title: $title,
                    keys: &[$(
                        $crate::Key {
                            name: stringify!($key),
                            description: &[$($description),*],
                            value_type: $crate::ValueType::$value_type,
                            default: $crate::keys!(@optional $($default)?),
                            unset: $crate::keys!(@optional $($unset)?),
                            example: $crate::keys!(@optional $($example)?),
                            change: $crate::keys!(@change $($change)?),
                        },
                    )*],
                },
            )*];

            fn unset(&mut self, name: &str) {
                match name {
                    $($(stringify!($key) => self.$key = None,)*)*
                    _ => {}
                }
            }

            fn overridden_by(self, overrides: Self) -> Self {
                Self {$($(
                    $key: overrides.$key.or(self.$key),
                )*)*}
            }
        }
    };
}
