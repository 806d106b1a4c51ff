//! Tests that only keys and values in the exact written form are accepted.

use super::*;

fn store(value_bytes: usize) -> Store {
    // No server listens on this port, and the tests send no request.
    let client = Client::builder().endpoints(["127.0.0.1:1"]);
    Store {
        client: client.discover(false).connect_lazy().unwrap(),
        prefix: "run".to_owned(),
        shape: Shape {
            value_bytes,
            ..Shape::default()
        },
        repeater: None,
    }
}

fn holding(value: impl Into<Bytes>) -> KeyValue {
    KeyValue {
        value: value.into(),
        ..KeyValue::default()
    }
}

#[tokio::test]
async fn a_value_is_read_only_as_it_was_written_to_the_last_byte() {
    for bytes in [0, 1, 2, 3, 16, 4_000] {
        let store = store(bytes);
        for number in [0, 7, 42, 100_000_000_001] {
            let written = store.number(number);
            let read = store.numbered(&holding(written.clone())).unwrap();
            assert_eq!(read.value, Value::Number(number));
            let mut altered = vec![written.slice(..written.len() - 1)];
            altered.push([&written[..], b"."].concat().into());
            altered.push([b"0", &written[..]].concat().into());
            altered.push(Bytes::new());
            for wrong in altered {
                // Skip this case: an unpadded number without its last digit is another valid number.
                if store.number(number / 10) == wrong {
                    continue;
                }
                let refused = store.numbered(&holding(wrong.clone()));
                assert!(matches!(refused, Err(Unreadable::Value(_))), "{wrong:?}");
            }
        }
    }
}

#[test]
fn a_list_is_read_only_as_it_was_written() {
    let list = vec![3, 14, 15];
    assert_eq!(parse_list(&holding(spell_list(&list))).unwrap(), list);
    for wrong in ["", " ", "3 14 ", "3  14", "3 014", "+3"] {
        assert!(parse_list(&holding(wrong)).is_err(), "{wrong:?}");
    }
}

#[tokio::test]
async fn the_keys_of_a_run_are_recognized_only_as_they_are_spelled() {
    use crate::history::backup::Name;

    let store = store(0);
    let name = |key: &str, value: &'static str| {
        let key = key.to_owned().into();
        let entry = store.entry(&KeyValue {
            key,
            ..holding(value)
        });
        entry.map(|entry| entry.map(|entry| entry.name))
    };
    for (key, value, expected) in [
        (&*store.register(7), "1", Name::Key(7)),
        (&store.counter(7), "1", Name::Key(7)),
        (&store.account(7), "1", Name::Key(7)),
        (&store.list(7), "1 2", Name::Key(7)),
        (&store.element(2, 9), "9", Name::Element(2, 9)),
        ("run/watched/00000003", "1", Name::Watched(3)),
        ("run/leased/000000001001/b", "", Name::Leased(1001, 1)),
        ("run/probe", "", Name::Probe),
        ("run/guarded/00000000", "12", Name::Guarded(0)),
        ("run/lock/00000000/7000000001a", "", Name::Contender(0, 26)),
    ] {
        assert_eq!(name(key, value).unwrap(), Some(expected));
        assert!(name(key, "x").is_err(), "{key}");
        assert!(name(&format!("{key}/"), value).is_err(), "{key}");
    }
    assert!(name("run/r/7", "1").is_err());
    assert_eq!(name("other/r/00000007", "1").unwrap(), None);
}
