//! `watch`: prints the changes of keys, and can run a command for each event.

use std::{
    ffi::OsString,
    fmt::Write,
    io::BufRead,
    os::unix::ffi::OsStringExt,
    pin::Pin,
    process::Stdio,
    task::{Context, Poll},
};

use clap::{Args, Parser};
use futures_util::{Stream, StreamExt, stream::SelectAll};
use holdfast_client::{Client, Event, Watch, WatchResponse, WatchStream};
use serde_json::{Value, json};
use tokio::{process::Command, sync::mpsc};

use super::kv;
use crate::{
    args::SetIf,
    encoding::Encoding,
    etcdctl,
    exit::{Code, Failure, warn},
    output::{self, Format, Screen},
    txn_text::words,
};

/// The watch id of the answer to a progress request.
const PROGRESS_ID: i64 = -1;

#[derive(Debug, Args)]
pub struct WatchArgs {
    /// The key, or the start of the range
    #[arg(required_unless_present = "interactive")]
    key: Option<OsString>,
    #[command(flatten)]
    options: Options,
    /// Read commands from standard input: `watch [OPTIONS] KEY [RANGE_END]` and `progress`
    #[arg(short, long, conflicts_with_all = ["key", "prefix", "rev", "prev_kv", "progress_notify"])]
    interactive: bool,
    /// Exit after this many events; the events of one revision are printed together
    #[arg(long, value_name = "EVENTS", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

#[derive(Clone, Debug, Args)]
struct Options {
    /// End of the range, not included
    #[arg(conflicts_with = "prefix")]
    range_end: Option<OsString>,
    /// All keys that start with KEY; all keys if it is empty
    #[arg(long)]
    prefix: bool,
    /// Start at this revision; 0 means the next one
    #[arg(long, default_value_t = 0, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(0..))]
    rev: i64,
    /// Also print the previous key and value
    #[arg(long)]
    prev_kv: bool,
    /// Print the server's periodic progress notifications
    #[arg(long)]
    progress_notify: bool,
    /// Run this shell command for each event
    #[arg(long, value_name = "SCRIPT", conflicts_with = "command")]
    exec: Option<OsString>,
    /// Run this program for each event
    #[arg(last = true)]
    command: Vec<OsString>,
}

impl Options {
    fn command(&self) -> Vec<OsString> {
        match &self.exec {
            Some(script) => vec!["sh".into(), "-c".into(), script.clone()],
            None => self.command.clone(),
        }
    }
}

/// A line of the interactive mode.
#[derive(Parser)]
#[command(multicall = true)]
enum Line {
    /// Add a watch
    Watch {
        key: OsString,
        #[command(flatten)]
        options: Options,
    },
    /// Print the revision that all watches have reached
    Progress,
}

/// An active watch, and the command to run for each of its events.
struct Running {
    stream: WatchStream,
    command: Vec<OsString>,
}

impl Stream for Running {
    type Item = holdfast_client::Result<(WatchResponse, Vec<OsString>)>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = self.stream.poll_next_unpin(context);
        next.map_ok(|response| (response, self.command.clone()))
    }
}

pub async fn run(client: &Client, args: WatchArgs, screen: &mut Screen) -> Result<Code, Failure> {
    let mut watches = SelectAll::new();
    if let Some(key) = &args.key {
        watches.push(start(client, key, &args.options, screen.encoding).await?);
    }
    let mut lines = args.interactive.then(read_lines);
    let mut events_left = args.count.unwrap_or(u64::MAX);
    // The watches' responses to the last interactive `progress` command.
    let mut answers: Vec<WatchResponse> = Vec::new();
    while events_left > 0 {
        tokio::select! {
            Some(next) = watches.next() => {
                let (mut response, command) = next?;
                if response.watch_id == PROGRESS_ID {
                    answers.push(response);
                    if answers.len() < watches.len() {
                        continue;
                    }
                    response = answers.drain(..).min_by_key(revision).unwrap_or_default();
                }
                truncate(&mut response.events, events_left);
                events_left = events_left.saturating_sub(response.events.len() as u64);
                show(&response, screen)?;
                for event in &response.events {
                    execute(&command, event, screen.encoding).await?;
                }
            }
            line = async { lines.as_mut()?.recv().await }, if lines.is_some() => match line.as_deref().map(parse) {
                None => lines = None,
                Some(Ok(Line::Watch { key, options })) => {
                    let mut watch = start(client, &key, &options, screen.encoding).await?;
                    if watch.command.is_empty() {
                        watch.command = args.options.command();
                    }
                    watches.push(watch);
                }
                Some(Ok(Line::Progress)) => {
                    answers.clear();
                    watches.iter().for_each(|watch| watch.stream.request_progress());
                }
                Some(Err(message)) => warn(message.trim_end()),
            },
            else => break,
        }
    }
    Ok(Code::Ok)
}

async fn start(
    client: &Client,
    key: &OsString,
    options: &Options,
    encoding: Encoding,
) -> Result<Running, Failure> {
    let key = encoding.decode_arg(key)?;
    let mut watch = client.watch(key).start_revision(options.rev);
    if let Some(end) = &options.range_end {
        watch = watch.range_end(encoding.decode_arg(end)?);
    }
    let watch = watch
        .set_if(options.prefix, Watch::prefix)
        .set_if(options.prev_kv, Watch::prev_kv)
        .set_if(options.progress_notify, Watch::progress_notify);
    Ok(Running {
        stream: watch.await?,
        command: options.command(),
    })
}

/// Reads lines from standard input on a separate thread, because the tokio runtime would wait for a blocked read at
/// exit.
fn read_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            if !line.trim().is_empty() && sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    lines
}

fn parse(line: &str) -> Result<Line, String> {
    let words = words(line)?.into_iter().map(OsString::from_vec);
    Line::try_parse_from(words).map_err(|error| error.to_string())
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.map_or(0, |header| header.revision)
}

fn event_revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Keeps the first `count` events, and all further events with the same revision as the last of them. `count` must not
/// be 0.
fn truncate(events: &mut Vec<Event>, count: u64) {
    if let Some(last) = events.get((count - 1) as usize).map(event_revision) {
        events.retain(|event| event_revision(event) <= last);
    }
}

fn show(response: &WatchResponse, screen: &mut Screen) -> Result<(), Failure> {
    if screen.format == Format::Json {
        screen.json(&response_json(response, screen))?;
    } else if response.events.is_empty() {
        screen.line(format!("progress notify: {}", revision(response)))?;
    } else {
        for event in &response.events {
            screen.line(event.r#type().as_str_name())?;
            kv::show(event.prev_kv.as_slice(), screen)?;
            kv::show(event.kv.as_slice(), screen)?;
        }
    }
    screen.flush()
}

fn response_json(response: &WatchResponse, screen: &Screen) -> Value {
    let header = output::header(response.header.as_ref());
    let event_json = |event: &Event, kind: Value, encoding| {
        let mut json = json!({ "type": kind });
        for (name, kv) in [("kv", &event.kv), ("prev_kv", &event.prev_kv)] {
            if let Some(kv) = kv {
                json[name] = output::key_value(kv, encoding);
            }
        }
        json
    };
    let events = response.events.iter();
    if screen.like_etcdctl {
        let events = events.map(|event| event_json(event, json!(event.r#type), Encoding::Base64));
        json!({
            "Header": etcdctl::convert(header),
            "Events": etcdctl::convert(events.collect()),
            "CompactRevision": 0,
            "Canceled": false,
            "Created": false,
        })
    } else {
        let events = events
            .map(|event| event_json(event, json!(event.r#type().as_str_name()), screen.encoding));
        json!({ "header": header, "events": events.collect::<Value>() })
    }
}

/// Runs the command with the variables that etcdctl sets. A command that fails ends the watch.
async fn execute(command: &[OsString], event: &Event, encoding: Encoding) -> Result<(), Failure> {
    let (Some((program, arguments)), Some(kv)) = (command.split_first(), &event.kv) else {
        return Ok(());
    };
    let text = |bytes: &[u8]| match encoding {
        Encoding::Text => quote(bytes),
        Encoding::Hex | Encoding::Base64 => quote(encoding.show(bytes).as_bytes()),
    };
    let kind = event.r#type().as_str_name();
    let status = Command::new(program)
        .args(arguments)
        .env("ETCD_WATCH_REVISION", kv.mod_revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", quote(kind.as_bytes()))
        .env("ETCD_WATCH_KEY", text(&kv.key))
        .env("ETCD_WATCH_VALUE", text(&kv.value))
        .stdin(Stdio::null())
        .status()
        .await;
    Failure::check_child(status.map_err(|error| Failure::cannot_run(program, &error))?)
}

/// Quotes bytes as a Go string literal.
fn quote(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            // Writing to a string cannot fail.
            let _ = match c {
                '"' | '\\' | '\n' | '\r' | '\t' => write!(text, "{}", c.escape_default()),
                _ if c.is_ascii_control() => write!(text, "\\x{:02x}", c as u32),
                _ => write!(text, "{c}"),
            };
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_fit_into_a_variable() {
        assert_eq!(quote(b"a\"\\\n\0\xff\xc3\xa9"), r#""a\"\\\n\x00\xffé""#);
    }

    #[test]
    fn interactive_lines_take_the_options_of_the_command() {
        let Ok(Line::Watch { key, options }) = parse("watch --rev 3 'a b' c -- echo -n") else {
            panic!("not a watch");
        };
        assert_eq!((key, options.rev), ("a b".into(), 3));
        assert_eq!(options.range_end, Some("c".into()));
        assert_eq!(options.command(), ["echo", "-n"]);
        assert!(matches!(parse("progress"), Ok(Line::Progress)));
        assert!(parse("get a").is_err());
    }
}
