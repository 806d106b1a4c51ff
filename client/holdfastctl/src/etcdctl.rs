//! The JSON format of etcdctl (`-w json`), for scripts that were written for it.

use serde_json::{Value, json};

/// Converts a response from the JSON of `-o json` to that of etcdctl. etcdctl omits fields with a zero value, and uses
/// other names for the results of a transaction.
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
