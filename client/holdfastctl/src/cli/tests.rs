use super::*;

#[test]
fn the_command_line_is_well_formed() {
    help::arrange(Args::command()).debug_assert();
}

fn help_for(flag: &str) -> String {
    let parsed = help::arrange(Args::command()).try_get_matches_from(["holdfastctl", flag]);
    parsed.unwrap_err().to_string()
}

#[test]
fn each_command_is_in_one_group_of_the_help() {
    let help = help_for("--help");
    for command in Args::command().get_subcommands() {
        let name = command.get_name();
        let entries = help.matches(&format!("\n  {name}  ")).count();
        assert_eq!(entries, usize::from(!command.is_hide_set()), "{name}");
    }
}

#[test]
fn the_short_help_fits_on_a_screen_and_the_long_help_has_the_rest() {
    let short = help_for("-h");
    assert!(short.lines().count() <= 45, "{short}");
    for part in ["lease, lock, elect", "--endpoints", "Examples:"] {
        assert!(short.contains(part), "{part}: {short}");
    }
    assert!(help_for("--help").contains("--password-file"));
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
