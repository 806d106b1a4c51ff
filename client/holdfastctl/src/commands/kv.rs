//! The commands `put`, `get`, `del` and `compact`.

use std::{io::Read, time::Duration};

use holdfast_client::{
    Client,
    proto::{
        etcdserverpb::{DeleteRangeResponse, PutResponse, RangeResponse},
        mvccpb::KeyValue,
    },
};
use serde_json::{Value, json};

use crate::{
    args::{CompactArgs, Consistency, DelArgs, GetArgs, PutArgs},
    encoding::Encoding,
    exit::{Code, Failure, warn},
    output::{self, Format, Screen},
};

pub async fn put(client: &Client, args: &PutArgs, screen: &mut Screen) -> Result<Code, Failure> {
    let put = args.request(screen.encoding, || {
        let mut value = Vec::new();
        std::io::stdin().read_to_end(&mut value)?;
        if value.is_empty() {
            warn("warning: standard input was empty, so the value is empty");
        }
        Ok(value)
    })?;
    let answer = put.on(client).await?;
    match screen.format {
        Format::Json => screen.response(|encoding| put_json(&answer, encoding))?,
        Format::Plain | Format::Table => {
            screen.line("OK")?;
            show(answer.prev_kv.as_slice(), screen)?;
        }
    }
    Ok(Code::Ok)
}

pub async fn get(client: &Client, args: &GetArgs, screen: &mut Screen) -> Result<Code, Failure> {
    let (answer, staleness) = read(client, args, screen.encoding).await?;
    match screen.format {
        Format::Json => screen.response(|encoding| {
            let mut json = range_json(&answer, encoding);
            if let Some(staleness) = staleness {
                json["staleness_ms"] = json!(staleness.as_millis());
            }
            json
        })?,
        _ if args.count_only => screen.line(answer.count.to_string())?,
        Format::Plain if args.keys_only => {
            for kv in &answer.kvs {
                screen.line(screen.encoding.show(&kv.key))?;
            }
        }
        _ if args.print_value_only => {
            for kv in &answer.kvs {
                match screen.encoding {
                    Encoding::Text => screen.raw(&kv.value)?,
                    Encoding::Hex | Encoding::Base64 => {
                        screen.line(screen.encoding.show(&kv.value))?;
                    }
                }
            }
        }
        Format::Plain => show(&answer.kvs, screen)?,
        Format::Table => {
            show(&answer.kvs, screen)?;
            if let Some(staleness) = staleness {
                screen.line(format!("at most {staleness:?} old"))?;
            }
        }
    }
    Ok(if answer.count == 0 && !args.count_only {
        Code::NotFound
    } else {
        Code::Ok
    })
}

/// Runs the get. For a stale read, also returns the maximum age of the data, if the node reports it.
async fn read(
    client: &Client,
    args: &GetArgs,
    encoding: Encoding,
) -> Result<(RangeResponse, Option<Duration>), Failure> {
    let get = args.request(encoding)?.on(client);
    let get = match (args.max_staleness, args.consistency) {
        (Some(max), _) => get.max_staleness(max),
        (None, Consistency::S) => get.stale(),
        (None, Consistency::L) => return Ok((get.await?, None)),
    };
    let read = get.await?;
    Ok((read.response, read.staleness))
}

pub async fn del(client: &Client, args: &DelArgs, screen: &mut Screen) -> Result<Code, Failure> {
    let answer = args.request(screen.encoding)?.on(client).await?;
    match screen.format {
        Format::Json => screen.response(|encoding| delete_json(&answer, encoding))?,
        Format::Plain | Format::Table => {
            screen.line(answer.deleted.to_string())?;
            show(&answer.prev_kvs, screen)?;
        }
    }
    Ok(Code::Ok)
}

pub async fn compact(
    client: &Client,
    args: &CompactArgs,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let compact = client.compact(args.revision);
    let answer = if args.physical {
        compact.physical().await?
    } else {
        compact.await?
    };
    match screen.format {
        // etcdctl prints the text "compacted revision N" even when JSON is requested.
        Format::Json if !screen.like_etcdctl => {
            screen.json(&json!({ "header": output::header(answer.header.as_ref()) }))?;
        }
        _ => {
            screen.line(format!("compacted revision {}", args.revision))?;
        }
    }
    Ok(Code::Ok)
}

/// Prints key-value pairs as a table, or with key and value on alternating lines.
pub fn show(kvs: &[KeyValue], screen: &mut Screen) -> Result<(), Failure> {
    if screen.format == Format::Table {
        if !kvs.is_empty() {
            screen.table(&output::key_table(kvs, screen.encoding))?;
        }
        return Ok(());
    }
    for kv in kvs {
        screen.line(screen.encoding.show(&kv.key))?;
        screen.line(screen.encoding.show(&kv.value))?;
    }
    Ok(())
}

pub fn put_json(answer: &PutResponse, encoding: Encoding) -> Value {
    let mut json = json!({ "header": output::header(answer.header.as_ref()) });
    if let Some(kv) = &answer.prev_kv {
        json["prev_kv"] = output::key_value(kv, encoding);
    }
    json
}

pub fn range_json(answer: &RangeResponse, encoding: Encoding) -> Value {
    json!({
        "header": output::header(answer.header.as_ref()),
        "kvs": output::key_values(&answer.kvs, encoding),
        "more": answer.more,
        "count": answer.count,
    })
}

pub fn delete_json(answer: &DeleteRangeResponse, encoding: Encoding) -> Value {
    json!({
        "header": output::header(answer.header.as_ref()),
        "deleted": answer.deleted,
        "prev_kvs": output::key_values(&answer.prev_kvs, encoding),
    })
}
