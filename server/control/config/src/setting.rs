//! One setting: its names in the file, on the command line and in the environment, and its help.

use super::kind::Kind;

/// One value of the configuration.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// Section of the TOML file.
    pub section: &'static str,
    /// Name in the section.
    pub name: &'static str,
    /// Flag of `holdfast start`, without the dashes.
    pub flag: &'static str,
    /// Kind of the value.
    pub kind: Kind,
    /// Describes the default if it is not a plain value. Empty if the setting has no default.
    pub default: Option<&'static str>,
    /// The text in `--help`. For a limit, it says what happens when the limit is reached.
    pub help: &'static str,
}

impl Setting {
    /// Path of the field, such as `raft.heartbeat_interval_ms`.
    pub fn field(&self) -> String {
        format!("{}.{}", self.section, self.name)
    }

    /// Name of the environment variable, such as `HOLDFAST_RAFT_HEARTBEAT_INTERVAL_MS`.
    pub fn variable(&self) -> String {
        format!("HOLDFAST_{}_{}", self.section, self.name).to_uppercase()
    }
}

/// Turns a doc comment into a help text, which has no final period.
pub(crate) const fn help(doc: &'static str) -> &'static str {
    let doc = doc.trim_ascii();
    assert!(
        matches!(doc.as_bytes(), [.., b'.']),
        "the doc comment of a setting ends with a period"
    );
    doc.split_at(doc.len() - 1).0
}

/// Declares a section: its struct, its defaults, its form in the file, and its part of the list of settings.
///
/// ```text
/// /// The text in `--help`.
/// name: Type = default, Kind, "flag", "the default in words";
/// ```
///
/// The [`Kind`] selects the syntax in the file too. The last part is optional. It describes a default of 0 or an empty
/// default, which means that the setting is off or follows from other settings.
macro_rules! section {
    // Each `@fields` step adds the serde attribute for the kind of one field. The last step writes the struct.
    (@fields [$($head:tt)*] [$($done:tt)*]) => {
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        #[allow(rustdoc::bare_urls, reason = "the comments are also plain text in `--help`")]
        $($head)* { $($done)* }
    };
    (@add [$($attribute:tt)*] $head:tt [$($done:tt)*] [$($field:tt)*] $($rest:tt)*) => {
        section!(@fields $head [$($done)* #[serde($($attribute)*)] $($field)*] $($rest)*);
    };
    (@fields $head:tt $done:tt Millis $($rest:tt)*) => {
        section!(@add [with = "crate::quantity::ms"] $head $done $($rest)*);
    };
    (@fields $head:tt $done:tt Bytes $($rest:tt)*) => {
        section!(@add [with = "crate::quantity::bytes"] $head $done $($rest)*);
    };
    (@fields $head:tt $done:tt Address $($rest:tt)*) => {
        section!(@add [deserialize_with = "crate::address::deserialize"] $head $done $($rest)*);
    };
    (@fields $head:tt $done:tt Integer $($rest:tt)*) => {
        section!(@add [deserialize_with = "holdfast_settings::value::number"] $head $done $($rest)*);
    };
    (@fields $head:tt $done:tt Switch $($rest:tt)*) => {
        section!(@add [deserialize_with = "holdfast_settings::value::switch"] $head $done $($rest)*);
    };
    (@fields $head:tt $done:tt Choice $($rest:tt)*) => {
        section!(@add [deserialize_with = "holdfast_settings::value::word"] $head $done $($rest)*);
    };
    (@fields $head:tt $done:tt Text $($rest:tt)*) => { section!(@add [] $head $done $($rest)*); };
    (@fields $head:tt $done:tt File $($rest:tt)*) => { section!(@add [] $head $done $($rest)*); };
    (@fields $head:tt $done:tt Addresses $($rest:tt)*) => { section!(@add [] $head $done $($rest)*); };
    (@fields $head:tt $done:tt Members $($rest:tt)*) => { section!(@add [] $head $done $($rest)*); };
    (@fields $head:tt $done:tt Routes $($rest:tt)*) => { section!(@add [] $head $done $($rest)*); };
    (@fields $head:tt $done:tt $list:ident $($rest:tt)*) => {
        section!(@add [deserialize_with = "holdfast_settings::value::list"] $head $done $($rest)*);
    };
    (
        $(#[$doc:meta])*
        $vis:vis struct $name:ident in $section:literal {$(
            $(#[doc = $help:literal])+
            $(#[serde $serde:tt])?
            $field:ident: $type:ty = $default:expr, $kind:ident $(($words:expr))?, $flag:literal $(, $shown:literal)?;
        )+}
    ) => {
        section!(@fields [$(#[$doc])* $vis struct $name] [] $(
            $kind [$(#[doc = $help])+ $(#[serde $serde])? $vis $field: $type,]
        )+);

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default),+ }
            }
        }

        impl $name {
            pub(crate) const SETTINGS: &'static [$crate::setting::Setting] = &[$($crate::setting::Setting {
                section: $section,
                name: stringify!($field),
                flag: $flag,
                kind: $crate::kind::Kind::$kind $(($words))?,
                default: [$(Some($shown),)? None][0],
                help: $crate::setting::help(concat!($($help),+)),
            }),+];
        }
    };
}
pub(crate) use section;
