use super::*;

#[test]
fn the_command_line_is_well_formed() {
    Args::command().debug_assert();
}

#[test]
fn options_may_stand_before_and_after_the_command() {
    let args = [
        "holdfastctl",
        "-o",
        "json",
        "get",
        "k",
        "--prefix",
        "--endpoints",
        "a:1,b:2",
    ];
    let args = Args::try_parse_from(args).expect("valid");
    assert_eq!(args.global.endpoints, ["a:1", "b:2"]);
    assert_eq!(args.global.output, Some(Format::Json));
}

#[test]
fn values_come_from_the_argument_or_from_standard_input() {
    let value_of = |line: &[&str], stdin: &'static str| {
        let args = Args::try_parse_from([&["holdfastctl", "put"], line].concat()).expect("valid");
        let Command::Put(put) = args.command else {
            panic!("put")
        };
        let request = put.request(args.global.encoding(), || Ok(stdin.into()));
        request.map(|put| put.into_request().value)
    };
    assert_eq!(value_of(&["k", "v"], "in").expect("put"), "v");
    assert_eq!(value_of(&["k", "-5"], "in").expect("put"), "-5");
    assert_eq!(value_of(&["k", "-"], "in\n").expect("put"), "in\n");
    assert_eq!(value_of(&["k"], "").expect("put"), "");
    assert_eq!(
        value_of(&["6b", "--hex"], "ff00\n").expect("put"),
        &b"\xff\0"[..]
    );
    assert!(value_of(&["6b", "zz", "--hex"], "").is_err());
}
