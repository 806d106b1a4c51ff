//! `init` edits the files that an operator's editor has saved, and leaves them readable.

use super::*;

#[test]
fn files_in_utf_16_or_with_a_comment_in_latin_1_are_edited() {
    let in_latin_1 = |text: &str| [b"# Z\xfcrich\n", text.as_bytes()].concat();
    let in_utf_16 = |text: &str| {
        let marked = format!("\u{feff}{text}");
        Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes))
    };
    let encodings: [fn(&str) -> Vec<u8>; 2] = [in_latin_1, in_utf_16];
    for encode in encodings {
        let desk = Desk::new();
        desk.init(THREE);
        for path in ["node-1/holdfast.toml", "cluster.toml"].map(|it| desk.path(it)) {
            fs::write(&path, encode(&fs::read_to_string(&path).unwrap())).unwrap();
        }
        desk.init("prod --renew");
        desk.init("prod --add c=10.0.0.4");
        let cluster = fs::read_to_string(desk.path("cluster.toml")).unwrap();
        let cluster: toml::Table = cluster.parse().unwrap();
        assert_eq!(cluster["nodes"].as_array().unwrap().len(), 4);
    }
}
