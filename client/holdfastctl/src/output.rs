//! Formats the output as plain lines, a table or JSON.
//!
//! JSON output is one document per command, on one line. Field names are those of the etcd v3 API in snake_case.
//! [`crate::encoding`] describes how keys and values are encoded.

use std::{
    io::{self, BufWriter, IsTerminal, Stdout, Write},
    time::Duration,
};

use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use holdfast_client::proto::{etcdserverpb::ResponseHeader, mvccpb::KeyValue};
use serde_json::{Value, json};

use crate::{encoding::Encoding, etcdctl, exit::Failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// A table with a header row
    Table,
    /// One JSON document
    Json,
    /// Plain lines of text
    Plain,
}

impl Format {
    /// Returns the default format for cluster state: a table on a terminal, and plain lines otherwise.
    pub fn of_state() -> Self {
        if io::stdout().is_terminal() {
            Self::Table
        } else {
            Self::Plain
        }
    }
}

/// The width of a table if the output is not a terminal.
const COLUMNS: u16 = 100;

/// Buffered standard output, with the chosen output format and encoding.
pub struct Screen {
    pub format: Format,
    pub encoding: Encoding,
    /// Whether responses are printed in the format of etcdctl.
    pub like_etcdctl: bool,
    out: BufWriter<Stdout>,
}

impl Screen {
    pub fn new(format: Format, encoding: Encoding) -> Self {
        Self {
            format,
            encoding,
            like_etcdctl: false,
            out: BufWriter::new(io::stdout()),
        }
    }

    pub fn line(&mut self, text: impl AsRef<str>) -> Result<(), Failure> {
        self.raw(text.as_ref().as_bytes())
    }

    /// Prints the bytes unchanged, followed by a newline.
    pub fn raw(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let written = self.out.write_all(bytes);
        let written = written.and_then(|()| self.out.write_all(b"\n"));
        written.map_err(Failure::Output)
    }

    pub fn json(&mut self, document: &Value) -> Result<(), Failure> {
        self.line(document.to_string())
    }

    /// Prints a response of the KV API as JSON. `build` gets the encoding for keys and values.
    pub fn response(&mut self, build: impl FnOnce(Encoding) -> Value) -> Result<(), Failure> {
        if self.like_etcdctl {
            self.json(&etcdctl::convert(build(Encoding::Base64)))
        } else {
            self.json(&build(self.encoding))
        }
    }

    pub fn table(&mut self, table: &Table) -> Result<(), Failure> {
        self.line(table.to_string())
    }

    /// Prints a header and rows: as a table in table format, and as tab-separated lines otherwise.
    pub fn rows(
        &mut self,
        head: &[&str],
        rows: impl IntoIterator<Item = impl Into<Vec<String>>>,
    ) -> Result<(), Failure> {
        if self.format == Format::Table {
            return self.table(&fitted(head, rows));
        }
        self.line(head.join("\t"))?;
        for row in rows {
            self.line(row.into().join("\t"))?;
        }
        Ok(())
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        self.out.flush().map_err(Failure::Output)
    }
}

pub fn table<H: Into<comfy_table::Row>>(head: H) -> Table {
    let mut table = Table::new();
    table
        .load_style(presets::UTF8_FULL_CONDENSED)
        .set_content_arrangement(ContentArrangement::Dynamic)
        .set_header(head);
    table
}

/// Escapes control characters, so that what users wrote cannot erase rows or change the terminal. A table lays out
/// line ends by itself.
fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter.is_control() && letter != '\n' {
            shown.extend(letter.escape_default());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// Builds a table that is no wider than the terminal.
fn fitted(head: &[&str], rows: impl IntoIterator<Item = impl Into<Vec<String>>>) -> Table {
    let mut table = table(head);
    if table.width().is_none() {
        table.set_width(COLUMNS);
    }
    for row in rows {
        table.add_row(row.into().iter().map(|cell| printable(cell)));
    }
    table
}

pub fn header(header: Option<&ResponseHeader>) -> Value {
    header.map_or(Value::Null, |h| {
        json!({
            "cluster_id": h.cluster_id,
            "member_id": h.member_id,
            "revision": h.revision,
            "raft_term": h.raft_term,
        })
    })
}

pub fn key_value(kv: &KeyValue, encoding: Encoding) -> Value {
    json!({
        "key": encoding.json(&kv.key),
        "value": encoding.json(&kv.value),
        "create_revision": kv.create_revision,
        "mod_revision": kv.mod_revision,
        "version": kv.version,
        "lease": kv.lease,
    })
}

pub fn key_values(kvs: &[KeyValue], encoding: Encoding) -> Value {
    kvs.iter().map(|kv| key_value(kv, encoding)).collect()
}

/// Builds a table of key-value pairs with their revisions, versions and leases.
pub fn key_table(kvs: &[KeyValue], encoding: Encoding) -> Table {
    let mut table = table(["key", "value", "created", "modified", "version", "lease"]);
    for kv in kvs {
        table.add_row([
            printable(&encoding.show(&kv.key)),
            printable(&encoding.show(&kv.value)),
            kv.create_revision.to_string(),
            kv.mod_revision.to_string(),
            kv.version.to_string(),
            if kv.lease == 0 {
                String::new()
            } else {
                id(kv.lease as u64)
            },
        ]);
    }
    table
}

/// Formats a small id in decimal and a large one in hexadecimal. Both forms are accepted as arguments.
pub fn id(id: u64) -> String {
    if id < 1_000_000 {
        id.to_string()
    } else {
        format!("{id:#x}")
    }
}

/// Formats a size in binary units, such as "1.5 KiB".
pub fn size(bytes: i64) -> String {
    let mut scaled = bytes as f64;
    for unit in ["B", "KiB", "MiB", "GiB"] {
        if scaled < 1024.0 {
            return if unit == "B" {
                format!("{bytes} B")
            } else {
                format!("{scaled:.1} {unit}")
            };
        }
        scaled /= 1024.0;
    }
    format!("{scaled:.1} TiB")
}

/// Formats a duration in ms, s or min, depending on its length.
pub fn time(ms: u64) -> String {
    match ms {
        0..10_000 => format!("{ms} ms"),
        10_000..600_000 => format!("{} s", ms / 1_000),
        _ => format!("{} min", ms / 60_000),
    }
}

/// Formats microseconds as milliseconds, such as "0.25 ms".
pub fn micros(us: u64) -> String {
    let ms = Duration::from_micros(us).as_secs_f64() * 1e3;
    match us {
        0..10_000 => format!("{ms:.2} ms"),
        10_000..100_000 => format!("{ms:.1} ms"),
        _ => format!("{ms:.0} ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_shows_control_characters_as_text() {
        let kv = KeyValue {
            key: "Grüße\x1b[8m".into(),
            value: "\rdone\u{9b}".into(),
            ..KeyValue::default()
        };
        let shown = key_table(&[kv], Encoding::Text)
            .set_width(COLUMNS)
            .to_string();
        assert!(shown.contains(r"Grüße\u{1b}[8m"), "{shown}");
        assert!(!shown.replace('\n', "").contains(char::is_control));
    }

    #[test]
    fn a_key_in_json() {
        let kv = KeyValue {
            key: "k".into(),
            value: vec![0xff].into(),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            lease: 0,
        };
        assert_eq!(
            key_value(&kv, Encoding::Text).to_string(),
            r#"{"create_revision":2,"key":"k","lease":0,"mod_revision":3,"value":{"base64":"/w=="},"version":2}"#
        );
        assert_eq!(key_value(&kv, Encoding::Hex)["value"], "ff");
    }

    #[test]
    fn a_table_fits_where_there_is_no_terminal() {
        let long = "a reason that goes on and on ".repeat(9);
        let table = fitted(&["name", "why"], [["orders".to_owned(), long]]).to_string();
        let widest = table.lines().map(|line| line.chars().count()).max();
        assert!(widest <= Some(100), "{table}");
        assert!(table.lines().count() > 5, "{table}");
    }

    #[test]
    fn times_have_as_many_digits_as_matter() {
        let shown = [250, 60_140, 140_600].map(micros);
        assert_eq!(shown, ["0.25 ms", "60.1 ms", "141 ms"]);
        assert_eq!(
            [3_200, 31_000, 700_000].map(time),
            ["3200 ms", "31 s", "11 min"]
        );
    }

    #[test]
    fn sizes_and_ids() {
        assert_eq!(size(1023), "1023 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(5 << 40), "5.0 TiB");
        assert_eq!(id(3), "3");
        assert_eq!(id(0x9e73_7feb_b6b9_9eee), "0x9e737febb6b99eee");
    }
}
