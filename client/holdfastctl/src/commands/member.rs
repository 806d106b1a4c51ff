//! member list, with the output of etcdctl.

use holdfast_client::{Client, proto::etcdserverpb::Member};
use serde_json::{Value, json};

use crate::{
    etcdctl,
    exit::{Code, Failure},
    output::{self, Format, Screen},
};

pub async fn list(client: &Client, screen: &mut Screen) -> Result<Code, Failure> {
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
        Format::Json => screen.json(&etcdctl::convert(json!({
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
