//! `txn`: reads a transaction as text or JSON, runs it, and prints the response.

use std::{
    fs,
    io::{self, BufRead, BufReader, IsTerminal, Read},
    path::{Path, PathBuf},
};

use clap::Args;
use holdfast_client::{
    Client, Txn,
    proto::etcdserverpb::{ResponseOp, TxnResponse, response_op::Response},
};
use holdfast_text::NotText;
use serde_json::{Value, json};

use super::kv;
use crate::{
    encoding::Encoding,
    exit::{Code, Failure, warn},
    output::{self, Format, Screen},
    txn_json, txn_text,
};

#[derive(Debug, Args)]
#[command(after_long_help = txn_text::HELP)]
pub struct TxnArgs {
    /// Read the transaction as JSON from this file; `-` means standard input
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}

/// Reads the transaction from the JSON file of `--json`, or as text from standard input.
pub fn read(args: &TxnArgs, screen: &Screen) -> Result<Txn, Failure> {
    let Some(path) = &args.json else {
        return read_text(screen.encoding);
    };
    let mut bytes = Vec::new();
    let result = if path == Path::new("-") {
        io::stdin().read_to_end(&mut bytes)
    } else {
        fs::File::open(path).and_then(|mut file| file.read_to_end(&mut bytes))
    };
    let refused = |why: String| Failure::usage(format!("{}: {why}", path.display()));
    result.map_err(|error| refused(error.to_string()))?;
    let text = holdfast_text::decode(&bytes);
    let text = text.exact().map_err(|error| refused(error.to_string()))?;
    txn_json::parse(text, screen.encoding)
}

fn read_text(encoding: Encoding) -> Result<Txn, Failure> {
    let stdin = io::stdin();
    let asks = stdin.is_terminal();
    let mut parser = txn_text::Parser::new(encoding);
    let ask = |prompt: &str| {
        if asks {
            eprintln!("{prompt}");
        }
    };
    ask(parser.prompt());
    let mut input = BufReader::new(stdin.lock());
    for number in 1_u64.. {
        let mut line = Vec::new();
        if input.read_until(b'\n', &mut line)? == 0 {
            if number == 1 {
                warn("warning: standard input was empty, so the transaction does nothing");
            }
            break;
        }
        let line = holdfast_text::decode(&line);
        let line = line
            .exact()
            .map_err(|_| Failure::usage(format!("line {number}: {}", NotText::CAUSE)))?;
        let before = parser.prompt();
        parser.line(line)?;
        if !line.ends_with('\n') && !line.trim().is_empty() {
            warn(format_args!(
                "warning: line {number} has no line end, so the input may be cut off; the line is used as it is"
            ));
        }
        if parser.is_complete() {
            // Do not read further, because that could block: the writer may keep the pipe open until it has the result.
            if !input.buffer().trim_ascii().is_empty() {
                warn(format_args!(
                    "warning: the third blank line (line {number}) ends the transaction; the text after it is ignored"
                ));
            }
            break;
        }
        if parser.prompt() != before {
            ask(parser.prompt());
        }
    }
    Ok(parser.finish())
}

pub async fn run(client: &Client, txn: Txn, screen: &mut Screen) -> Result<Code, Failure> {
    let answer = txn.on(client).await?;
    match screen.format {
        Format::Json => screen.response(|encoding| txn_json(&answer, encoding))?,
        Format::Plain | Format::Table => show(&answer, screen)?,
    }
    Ok(Code::Ok)
}

fn show(answer: &TxnResponse, screen: &mut Screen) -> Result<(), Failure> {
    screen.line(if answer.succeeded {
        "SUCCESS"
    } else {
        "FAILURE"
    })?;
    for op in &answer.responses {
        screen.line("")?;
        match &op.response {
            Some(Response::ResponsePut(put)) => {
                screen.line("OK")?;
                kv::show(put.prev_kv.as_slice(), screen)?;
            }
            Some(Response::ResponseRange(range)) => {
                if range.kvs.is_empty() && range.count > 0 {
                    screen.line(range.count.to_string())?;
                }
                kv::show(&range.kvs, screen)?;
            }
            Some(Response::ResponseDeleteRange(delete)) => {
                screen.line(delete.deleted.to_string())?;
                kv::show(&delete.prev_kvs, screen)?;
            }
            Some(Response::ResponseTxn(txn)) => show(txn, screen)?,
            None => {}
        }
    }
    Ok(())
}

fn txn_json(answer: &TxnResponse, encoding: Encoding) -> Value {
    let op = |op: &ResponseOp| match &op.response {
        Some(Response::ResponsePut(put)) => json!({ "put": kv::put_json(put, encoding) }),
        Some(Response::ResponseRange(range)) => json!({ "get": kv::range_json(range, encoding) }),
        Some(Response::ResponseDeleteRange(delete)) => {
            json!({ "delete": kv::delete_json(delete, encoding) })
        }
        Some(Response::ResponseTxn(txn)) => json!({ "txn": txn_json(txn, encoding) }),
        None => Value::Null,
    };
    json!({
        "header": output::header(answer.header.as_ref()),
        "succeeded": answer.succeeded,
        "responses": answer.responses.iter().map(op).collect::<Vec<_>>(),
    })
}
