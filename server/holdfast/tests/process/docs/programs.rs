//! Runs the programs of `docs/connect.md` against `holdfast dev`, and checks them with the tools of their language.

use std::{fs, process::Command};

use super::{
    markdown::{Sample, pages, samples},
    rust_sample,
    terminal::Terminal,
};
use crate::harness::{MACHINE, repository, run};

const CONNECT: &str = "docs/connect.md";
pub const RECIPES: &str = "docs/recipes.md";

fn program(language: &str) -> String {
    program_of(CONNECT, language)
}

/// Returns the page's sample program in this language. A page has only one, so none is left untested.
pub fn program_of(page: &str, wanted: &str) -> String {
    let all = samples(page).into_iter();
    let mut found = Vec::from_iter(all.filter_map(|sample| match sample {
        Sample::Program { language, text } if language == wanted => Some(text),
        _ => None,
    }));
    assert_eq!(found.len(), 1, "programs in {wanted}");
    found.remove(0)
}

pub fn endpoint(terminal: &Terminal) -> String {
    terminal.run("printf %s $HOLDFAST_ENDPOINTS")
}

/// Vets and builds the Go files of the terminal's directory, with the versions that `jepsen/shop` pins.
pub fn build_go(terminal: &Terminal, program: &str) {
    for file in ["go.mod", "go.sum"] {
        let pinned = repository().join("jepsen/shop").join(file);
        fs::copy(pinned, terminal.directory().join(file)).unwrap();
    }
    run_tool(
        terminal,
        &format!("go vet *.go && go build -o {program} *.go"),
    );
}

/// Runs a command with the environment of the test, which tells the tools where their libraries are.
pub fn run_tool(terminal: &Terminal, line: &str) -> String {
    let mut command = Command::new("bash");
    command.args(["-c", line]).current_dir(terminal.directory());
    let output = command
        .env("HOLDFAST_ENDPOINTS", endpoint(terminal))
        .output();
    let output = output.unwrap();
    let [printed, error] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "`{line}`:\n{printed}{error}");
    printed.into_owned()
}

fn assert_greeting(terminal: &Terminal, language: &str) {
    let stored = terminal.run("holdfastctl get greeting");
    assert_eq!(stored, format!("greeting\nhello from {language}\n"));
}

#[test]
fn no_page_has_an_untested_program() {
    for page in pages().iter().filter(|page| *page != CONNECT) {
        for sample in samples(page) {
            if let Sample::Program { language, .. } = sample {
                let is_recipe = page == RECIPES && ["go", "python", "rust"].contains(&&*language);
                assert!(is_recipe, "{page} has a program in {language}");
            }
        }
    }
}

#[test]
fn the_rust_program_works() {
    let (_header, code) = include_str!("rust_sample.rs").split_once("\n\n").unwrap();
    assert_eq!(program("rust"), code);
    run(async |_| {
        let mut terminal = Terminal::new();
        terminal.ensure_cluster();
        rust_sample::greet(&[&endpoint(&terminal)]).await.unwrap();
        assert_greeting(&terminal, "Rust");
    });
}

#[test]
fn the_go_program_has_the_settings_that_are_measured() {
    let measured = fs::read_to_string(repository().join("jepsen/parity/go/main.go")).unwrap();
    let settings = |text: &str| {
        let lines = text.lines().map(|line| line.replace([' ', '\t'], ""));
        Vec::from_iter(lines.filter(|line| line.starts_with("Dial") || line.contains("reconnect")))
    };
    assert!(!settings(&measured).is_empty());
    assert_eq!(settings(&program("go")), settings(&measured));
}

/// Runs a sample program under the fault-testing harness. Then runs it through a proxy to a cluster with TLS, before
/// and after the zone that the proxy uses is killed.
fn greets_through_the_loss_of_a_zone(terminal: &mut Terminal, command: &str, language: &str) {
    // The harness lists all nodes in HOLDFAST_ENDPOINTS.
    let harness = holdfast_testing::program("holdfast-jepsen");
    run_tool(
        terminal,
        &format!("{} run --exec '{command}' --out run", harness.display()),
    );
    terminal.start_cluster("holdfast dev --tls");
    let proxy = holdfast_testing::ports::free_address();
    terminal.spawn(&format!(
        "holdfast proxy --listen {proxy} --zone zone-a --endpoints localhost:2379,localhost:2389,localhost:2399 \
         --cacert holdfast-data/certs/ca.pem --cert holdfast-data/certs/client.pem --key holdfast-data/certs/client-key.pem"
    ));
    terminal.export(&format!("export HOLDFAST_ENDPOINTS={proxy}"));
    terminal.repeat_until_success("holdfastctl put greeting none");
    for before in ["true", "holdfast dev kill zone-a"] {
        terminal.run(before);
        assert_eq!(
            run_tool(terminal, command),
            format!("hello from {language}\n")
        );
    }
    assert_greeting(terminal, language);
}

mod needs_node {
    use super::*;

    #[test]
    #[ignore = "needs node and biome in PATH, and etcd3 in NODE_PATH"]
    fn the_node_program_works() {
        let _shared = MACHINE.read();
        let mut terminal = Terminal::new();
        fs::write(terminal.directory().join("greet.mjs"), program("js")).unwrap();
        // An `import` statement in Node.js ignores `NODE_PATH`.
        run_tool(
            &terminal,
            "biome ci --indent-style=space greet.mjs && ln -s \"$NODE_PATH\" node_modules",
        );
        greets_through_the_loss_of_a_zone(&mut terminal, "node greet.mjs", "Node");
    }
}

mod needs_go {
    use super::*;

    #[test]
    #[ignore = "needs go in PATH"]
    fn the_go_program_works() {
        let _shared = MACHINE.read();
        let mut terminal = Terminal::new();
        fs::write(terminal.directory().join("main.go"), program("go")).unwrap();
        assert_eq!(run_tool(&terminal, "gofmt -d main.go"), "");
        build_go(&terminal, "main");
        terminal.ensure_cluster();
        assert_eq!(run_tool(&terminal, "./main"), "hello from Go\n");
        assert_greeting(&terminal, "Go");
    }
}

mod needs_java {
    use super::*;

    #[test]
    #[ignore = "needs java and mvn in PATH"]
    fn the_java_program_works() {
        let _shared = MACHINE.read();
        let mut terminal = Terminal::new();
        fs::write(terminal.directory().join("Greet.java"), program("java")).unwrap();
        let pom = repository().join("jepsen/judges/jetcd/pom.xml");
        let list = "dependency:build-classpath -Dmdep.outputFile=\"$PWD/classpath\"";
        run_tool(
            &terminal,
            &format!("mvn -q -B -f '{}' {list}", pom.display()),
        );
        let command = "java -cp \"$(cat classpath)\" Greet.java";
        greets_through_the_loss_of_a_zone(&mut terminal, command, "Java");
    }
}

mod needs_python {
    use super::*;

    #[test]
    #[ignore = "needs python3 with etcd3gw, ruff and mypy"]
    fn the_python_program_works() {
        let _shared = MACHINE.read();
        let mut terminal = Terminal::new();
        fs::write(terminal.directory().join("greet.py"), program("python")).unwrap();
        for tool in ["ruff format --diff", "ruff check", "mypy --strict"] {
            run_tool(&terminal, &format!("python3 -m {tool} greet.py"));
        }
        greets_through_the_loss_of_a_zone(&mut terminal, "python3 greet.py", "Python");
    }

    /// The README says that Patroni works unchanged.
    #[test]
    #[ignore = "needs python3 with patroni and ruff"]
    fn members_of_patroni_elect_and_replace_their_leader() {
        let _shared = MACHINE.read();
        let mut terminal = Terminal::new();
        let program = include_str!("patroni_members.py");
        fs::write(terminal.directory().join("members.py"), program).unwrap();
        for tool in ["ruff format --diff", "ruff check"] {
            run_tool(&terminal, &format!("python3 -m {tool} members.py"));
        }
        terminal.ensure_cluster();
        assert_eq!(run_tool(&terminal, "python3 members.py"), "two leads\n");
        let leader = terminal.run("holdfastctl get /service/db/leader --print-value-only");
        assert_eq!(leader, "two\n");
    }
}
