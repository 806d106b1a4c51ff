//! Lists the fields of a message by name, for reports.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor, Value};

use crate::wire::Method;

/// Longer byte strings are cut in reports.
const SHOWN_BYTES_MAX: usize = 40;

/// The path of a field, such as `kvs[1].version`, and its value.
pub type Field = (String, String);

pub fn of_request(method: Method, encoded: &[u8]) -> Vec<Field> {
    flatten(DynamicMessage::decode(descriptor(method).input(), encoded))
}

pub fn of_response(method: Method, encoded: &[u8]) -> Vec<Field> {
    flatten(DynamicMessage::decode(descriptor(method).output(), encoded))
}

/// Formats fields as one line.
pub fn line(fields: &[Field]) -> String {
    let words = fields.iter().map(|(path, value)| format!("{path}={value}"));
    words.collect::<Vec<_>>().join(" ")
}

fn descriptor(method: Method) -> MethodDescriptor {
    static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
        DescriptorPool::decode(holdfast_proto::FILE_DESCRIPTOR_SET).expect("the build checked it")
    });
    let found = method[1..].split_once('/').and_then(|(service, name)| {
        let service = POOL.get_service_by_name(service)?;
        service.methods().find(|method| method.name() == name)
    });
    found.expect("every method of `wire` is in the descriptors")
}

fn flatten(message: Result<DynamicMessage, prost::DecodeError>) -> Vec<Field> {
    let message = message.expect("this program encoded the message");
    let mut fields = Vec::new();
    for (field, value) in message.fields() {
        collect(field.name().to_owned(), value, &mut fields);
    }
    fields
}

fn collect(path: String, value: &Value, fields: &mut Vec<Field>) {
    let text = match value {
        Value::Message(message) if message.fields().next().is_none() => "{}".to_owned(),
        Value::Message(message) => {
            for (field, value) in message.fields() {
                collect(format!("{path}.{}", field.name()), value, fields);
            }
            return;
        }
        Value::List(items) => {
            for (index, item) in items.iter().enumerate() {
                collect(format!("{path}[{index}]"), item, fields);
            }
            return;
        }
        Value::Bytes(bytes) if bytes.len() > SHOWN_BYTES_MAX => {
            let start = bytes[..SHOWN_BYTES_MAX].escape_ascii();
            format!("\"{start}\"...({} bytes)", bytes.len())
        }
        Value::Bytes(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Value::String(text) => format!("{text:?}"),
        Value::Bool(flag) => flag.to_string(),
        Value::I64(number) => number.to_string(),
        Value::U64(number) => number.to_string(),
        Value::EnumNumber(number) => number.to_string(),
        other => format!("{other:?}"),
    };
    fields.push((path, text));
}
