//! The output formats of etcdctl, for scripts that were written for it: `-w json` and `member list`.

use holdfast_client::{Client, proto::etcdserverpb::Member};
use serde_json::{Value, json};

use crate::{
    exit::{Code, Failure},
    output::{self, Format, Screen},
};

/// Converts a response from the form of `-o json`. etcdctl leaves out fields with a zero value, and it has other names
/// for the results of a transaction.
pub fn convert(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(convert).collect(),
        Value::Object(fields) => fields
            .into_iter()
            .filter(|(_, value)| !is_zero(value))
            .map(|(name, value)| rename(name, convert(value)))
            .collect(),
        scalar => scalar,
    }
}

fn is_zero(value: &Value) -> bool {
    [Value::Null, json!(0), json!(false), json!(""), json!([])].contains(value)
}

fn rename(name: String, value: Value) -> (String, Value) {
    let result = match name.as_str() {
        "put" => "response_put",
        "get" => "response_range",
        "delete" => "response_delete_range",
        "txn" => "response_txn",
        _ => return (name, value),
    };
    ("Response".to_owned(), json!({ result: value }))
}

pub async fn member_list(client: &Client, screen: &mut Screen) -> Result<Code, Failure> {
    const HEAD: [&str; 6] = [
        "ID",
        "STATUS",
        "NAME",
        "PEER ADDRS",
        "CLIENT ADDRS",
        "IS LEARNER",
    ];
    let list = client.member_list().await?;
    let mut rows = list.members.iter().map(member_row);
    match screen.format {
        Format::Plain => rows.try_for_each(|row| screen.line(row.join(", ")))?,
        Format::Table => screen.rows(&HEAD, rows)?,
        Format::Json => screen.json(&convert(json!({
            "header": output::header(list.header.as_ref()),
            "members": list.members.iter().map(member_json).collect::<Value>(),
        })))?,
    }
    Ok(Code::Ok)
}

fn member_row(member: &Member) -> [String; 6] {
    let status = if member.name.is_empty() {
        "unstarted"
    } else {
        "started"
    };
    [
        format!("{:x}", member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

fn member_json(member: &Member) -> Value {
    json!({
        "ID": member.id,
        "name": member.name,
        "peerURLs": member.peer_ur_ls,
        "clientURLs": member.client_ur_ls,
        "isLearner": member.is_learner,
    })
}
