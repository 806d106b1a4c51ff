//! The console in a real browser.

use std::time::{SystemTime, UNIX_EPOCH};

use holdfast_client::Client;
use holdfast_testing::wait::holds_in;
use rand::{RngExt, rngs::StdRng};
use serde_json::json;

use super::{
    browser::{Browser, ENTER, TAB},
    dev::{Dev, output},
};
use crate::{
    harness::{PATIENCE, run, until},
    http::client::Http,
};

const HTML: &str = r#"<img src=x onerror="document.title='broken'"><b>bold</b>"#;

/// Opens the address that `holdfast dev` has printed.
pub(super) async fn open_console(dev: &Dev) -> Browser {
    let browser = Browser::start(dev.dir.path()).await;
    let printed = dev.printed();
    let (_, rest) = printed.split_once("console: ").unwrap();
    browser.open(rest.lines().next().unwrap()).await;
    browser
}

async fn value(client: &Client, key: &str) -> Option<Vec<u8>> {
    let mut kvs = client.get(key.to_owned()).await.unwrap().kvs;
    kvs.pop().map(|kv| kv.value.to_vec())
}

/// Waits until an element shows [`HTML`] as text, and checks that the page has made no elements of it.
async fn sees_html_as_text(browser: &Browser, selector: &str) {
    browser.sees(selector, HTML).await;
    let elements = "document.querySelectorAll('main img, main b').length";
    assert_eq!(browser.evaluate(elements).await, 0, "{selector}");
}

#[test]
#[ignore = "needs chromium and chromedriver in PATH"]
fn a_killed_zone_shows_on_the_map_and_as_an_incident_and_every_page_fits_a_phone() {
    run(async |_| {
        let dev = Dev::start("--restart-delay 100ms -- --backup-to {dir}/backups").await;
        let objectives = "--rto 1m --availability 99.9 --latency p90=9s --owner shop@example.com";
        dev.ctl(&format!(
            "keyspace create orders carts --home zone-a {objectives}"
        ))
        .await;
        dev.ctl("keyspace create sessions --home zone-b --owner web@example.com")
            .await;
        dev.ctl("keyspace create inventory --home zone-c --owner stock@example.com")
            .await;
        let orders = dev.client().await.keyspace("orders").unwrap();
        for number in 0..12 {
            let key = format!(
                "{}/{number}",
                ["open/eu", "open/us", "paid/eu", "paid/eu"][number % 4]
            );
            orders.put(key, "x".repeat(100 * number)).await.unwrap();
        }
        // This console is served by the node that will be killed.
        let browser = open_console(&dev).await;
        browser.sees("[aria-label=zone-a]", "node-1").await;
        browser.click("What if zone-a is lost?").await;
        browser.sees("main", "0 keyspaces would stop").await;
        browser.screenshot("what-if").await;

        let record = "new MutationObserver(() => window.firstNotice ??= document.querySelector('.zone.bad') \
            && document.querySelector('main .notice').innerText) \
            .observe(document.querySelector('main'), { subtree: true, childList: true })";
        browser
            .sees(".zone.good[aria-label=zone-a]", "orders")
            .await;
        browser.evaluate(record).await;
        dev.kill(1);
        browser.sees("[aria-label=zone-a] h2", "lost").await;
        let first_notice = browser.evaluate("window.firstNotice").await.to_string();
        assert!(first_notice.contains("2 of 3 nodes up"), "{first_notice}");
        assert!(!first_notice.contains("is current"), "{first_notice}");
        browser
            .sees(".zone.good .leader[title=orders]", "orders")
            .await;
        browser
            .sees("#connection", "This node does not answer")
            .await;
        browser.sees("main", "Open incident").await;
        browser
            .open(&format!("http://{}/console", dev.address(2)))
            .await;
        browser.sees("main", "Open incident").await;
        browser.sees("main", "node-1").await;
        browser.screenshot("zone-lost").await;
        browser.click("Open incident").await;
        browser.sees("main", "zone-a: process gone").await;
        browser.sees("main table", "shop@example.com").await;
        browser.sees("main table", "60 s: met").await;
        browser.sees(".legend", "time without writes").await;
        browser
            .fill("What you found or did", &format!("{HTML}{ENTER}"))
            .await;
        browser.sees("#notes", HTML).await;
        dev.restart_killed();
        browser.sees("main", "node-1 was started again").await;
        browser.screenshot("incident").await;

        let plan = "dev = 'holdfast-data'\nsteady_for = '0s'\nkeyspaces = ['orders', 'carts']\n\
                    [[faults]]\naction = 'pause'\nnode = 3\nfor = '2s'";
        std::fs::write(
            dev.dir.path().join("plan.toml"),
            format!("name = '''{HTML}'''\n{plan}"),
        )
        .unwrap();
        until("a drill", PATIENCE, async || {
            let (code, text) =
                output(dev.command("holdfast-jepsen drill plan.toml --ignore-budget")).await;
            (code == 0).then_some(()).ok_or(text)
        })
        .await;
        every_page_fits(&browser).await;
        a_users_text_stays_text(&browser, &dev).await;

        // Node 2 serves this page. When it hangs, the browser gets no error.
        browser.click("Map").await;
        browser.sees("main", "3 of 3 nodes up").await;
        dev.pause(2);
        browser.sees("[aria-label=zone-b] h2", "lost").await;
        dev.resume(2);
        browser.sees("main", "3 of 3 nodes up").await;
        assert_eq!(browser.errors().await, [] as [serde_json::Value; 0]);
    });
}

#[test]
#[ignore = "needs chromium and chromedriver in PATH"]
fn a_slow_link_shows_the_working_nodes_and_zero_differs_from_unknown() {
    run(async |_| {
        let dev = Dev::start("--restart=false").await;
        let browser = open_console(&dev).await;
        browser.sees("main", "3 of 3 nodes up").await;
        dev.kill(3);
        browser.delay_requests(900).await;
        let record = "new MutationObserver(() => window.blame ??= \
            document.body.innerText.match(/No node answers|This node does not answer/)?.[0]) \
            .observe(document.body, { subtree: true, childList: true })";
        browser.evaluate(record).await;
        browser.click("Clients").await;
        browser
            .sees("main", "The clients of node-3 are unknown")
            .await;
        browser.click("Nodes").await;
        let requests = |row| format!("tbody tr:nth-child({row}) [data-title='Requests/s']");
        browser.sees(&requests(2), "0").await;
        browser.sees(&requests(3), "unknown").await;
        browser.screenshot("unknown").await;
        browser.click("Map").await;
        browser.sees("main", "2 of 3 nodes up").await;
        assert_eq!(browser.evaluate("window.blame").await, json!(null));
        browser.sees("#cluster", "holdfast-dev").await;
        browser.sees("#controls", "Not signed in").await;
        assert_eq!(browser.errors().await, [] as [serde_json::Value; 0]);
    });
}

/// Waits until nothing in these elements is off the screen.
async fn fits(browser: &Browser, selector: &str) {
    let all = format!("[...document.querySelectorAll('{selector}')]");
    let fits = format!("{all}.every(it => it.scrollWidth <= it.clientWidth)");
    browser.wait_for(&fits).await;
}

async fn every_page_fits(browser: &Browser) {
    // On a wide screen, a table may scroll.
    for (width, name, boxes) in [(1280, "light", "html"), (400, "dark", "html, .scroll")] {
        browser.resize(width, 720).await;
        for (link, text) in [
            ("Map", "Round trips"),
            ("Charts", "node-3"),
            ("Nodes", env!("CARGO_PKG_VERSION")),
            ("node-2", "Peer address"),
            ("Keyspaces", "shop@example.com"),
            ("orders", "99.9% available"),
            ("paid/eu/", "0 folders and 6 keys"),
            ("2", "Version 1"),
            ("Clients", "browser"),
            ("Users", "There is no role"),
            ("Objectives", "90% within 9 s"),
            ("Incidents", "zone-a: process gone"),
            ("Events", "election"),
            ("Drills", "passed"),
            ("Backups", "Every keyspace with data has a good backup"),
        ] {
            browser.click(link).await;
            browser.sees("main", text).await;
            fits(browser, boxes).await;
            browser
                .screenshot(&format!("{name}-{}", link.replace('/', "-")))
                .await;
        }
        let background = "getComputedStyle(document.body).backgroundColor";
        let before = browser.evaluate(background).await;
        browser.click("Switch between light and dark").await;
        assert_ne!(browser.evaluate(background).await, before);
    }
    browser.resize(1280, 720).await;
}

async fn a_users_text_stays_text(browser: &Browser, dev: &Dev) {
    let word = HTML.replace(' ', "|");
    for line in [
        format!("keyspace alter carts --owner {word}"),
        format!("user add {word} --no-password"),
        format!("role add {word}"),
        format!("role grant-permission {word} read --prefix {word}"),
    ] {
        dev.ctl(&line).await;
    }
    for (link, selector) in [
        ("Keyspaces", "main table"),
        ("carts", "main .facts"),
        ("Users", "#users td"),
        ("Users", "#roles td"),
        ("Users", "#roles .text"),
        ("Drills", "main thead"),
    ] {
        browser.click(link).await;
        sees_html_as_text(browser, selector).await;
    }

    browser.click("Clients").await;
    let mut http = Http::to(dev.address(2)).await.unwrap();
    http.extra = format!("User-Agent: {HTML}\r\n").leak();
    http.post("/v3/holdfast/report/peers", "{}").await;
    sees_html_as_text(browser, "main table").await;

    // The client and drill fields of an incident depend on timing, so the test injects them into the page.
    let group = json!({"host": "10.0.0.1", "agent": HTML, "connections": "1"});
    let node = json!({"member": {"id": "1"}, "has_answered": true, "client_groups": [group]});
    let fields = json!({"drill": HTML, "unknowns": [HTML], "failed_nodes": [node], "recovery": ["Kept revision 7"]});
    let add_fields = format!(
        "void (window.fetch = (real => async (url, options) => {{ \
            const response = await real(url, options); \
            if (!url.endsWith('/report/incident') || !response.ok) return response; \
            return Response.json({{incident: {{...(await response.json()).incident, ...{fields}}}}}); \
        }})(fetch))"
    );
    browser.evaluate(&add_fields).await;
    browser.evaluate("location.hash = '#/incident'").await;
    for selector in ["main .notice .badge", ".statements", "#failed-nodes"] {
        sees_html_as_text(browser, selector).await;
    }
    browser.sees("main", "Kept revision 7").await;
    browser.sees("main .facts", "others unknown").await;
    browser.sees(".legend", "node-2").await;
    browser.resize(400, 720).await;
    fits(browser, "html, .scroll").await;
    browser.screenshot("narrow-incident").await;
}

/// Kills node 3 and leaves it down. Fails unless the JavaScript condition `is_down` becomes true within 2 s.
///
/// A busy machine can delay any one trial, so a late one is repeated.
async fn shows_within_two_seconds(browser: &Browser, dev: &Dev, is_up: &str, is_down: &str) {
    until(is_down, 5 * PATIENCE, async || {
        dev.restart_killed();
        browser.wait_for(is_up).await;
        let record = format!(
            "(window.shownAt = null, new MutationObserver((_, observer) => {{ \
                if ({is_down}) {{ window.shownAt = Date.now(); observer.disconnect(); }} \
            }}).observe(document.body, {{ subtree: true, childList: true, characterData: true }}))"
        );
        browser.evaluate(&record).await;
        let killed_at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        dev.kill(3);
        browser.wait_for(is_down).await;
        let shown_at_ms = browser.evaluate("window.shownAt ?? Date.now()").await;
        let delay_ms = shown_at_ms.as_f64().unwrap() - killed_at.as_millis() as f64;
        println!("shown after {delay_ms} ms");
        holds_in(delay_ms <= 2_000.0, delay_ms)
    })
    .await;
}

#[test]
#[ignore = "needs chromium and chromedriver in PATH"]
fn a_killed_zone_shows_in_the_charts_and_on_the_keyspaces_row_within_two_seconds() {
    run(async |_| {
        let dev = Dev::start("--restart-delay 100ms").await;
        dev.ctl("keyspace create orders --home zone-c").await;
        let browser = open_console(&dev).await;

        browser.click("Charts").await;
        let legend = "(document.querySelector('.legend')?.textContent ?? '')";
        // A restarted node is first shown as up, and only later has chart points again.
        let is_up = format!(
            "{legend}.includes('node-3') && !document.querySelector('.legend .badge') \
             && !/node-3 (ends|is missing\\.)/.test(document.querySelector('.notes').textContent)"
        );
        let is_down = format!("/node-3 (process gone|no answer).*node-3 is down/.test({legend})");
        shows_within_two_seconds(&browser, &dev, &is_up, &is_down).await;
        let is_shaded = "[...document.querySelectorAll('canvas')].every(it => \
            it.getContext('2d').getImageData(0, 30, it.width, 1).data \
            .some((red, at, all) => at % 4 == 0 && red > 200 && all[at + 1] < 100 && all[at + 2] < 100))";
        browser.wait_for(is_shaded).await;
        // The node has lost its chart points, but the console has kept them.
        browser.click("node-3").await;
        browser.sees("h1", "Node node-3").await;
        browser.sees(".notes", "The line of node-3 ends at").await;

        browser.click("Keyspaces").await;
        let row = "(document.querySelector('tr:has([href$=orders])')?.textContent ?? '')";
        let is_up = format!("{row}.includes('healthy')");
        let is_down = format!("{row}.includes('zone-c lost') && !{is_up}");
        shows_within_two_seconds(&browser, &dev, &is_up, &is_down).await;
        browser.sees("main .facts", "Keyspaces\n3").await;
        browser.click("Map").await;
        browser
            .sees("main .notice", "3 of 3 keyspaces at risk")
            .await;

        dev.kill(1);
        browser
            .sees("main", "3 of 3 keyspaces without a quorum")
            .await;
        browser.wait_for("!document.querySelector('.leader')").await;
        browser.sees("#connection", "Reports come from").await;
        browser.screenshot("no-quorum").await;
        dev.kill(2);
        browser.sees("[role=alert]", "No node answers").await;
        browser
            .wait_for("!document.querySelector('#connection').textContent")
            .await;
        assert_eq!(browser.errors().await, [] as [serde_json::Value; 0]);
    });
}

#[test]
#[ignore = "needs chromium and chromedriver in PATH"]
fn keys_are_edited_safely_and_only_by_those_who_may() {
    run(async |rng| {
        let dev = Dev::start("-- --bcrypt-cost 4").await;
        let client = dev.client().await;
        client.put("config", "colour: red\nsize: 1").await.unwrap();
        client.put(HTML, HTML).await.unwrap();
        client.put("binary", &b"\xff\0\\x41\r\n"[..]).await.unwrap();
        let browser = open_console(&dev).await;
        edit_and_undo(&browser, &client).await;
        any_bytes_survive(&browser, &client).await;
        a_large_keyspace_is_estimated_first(&browser, &dev, rng).await;
        another_origin_cannot_write(&browser, &dev, &client).await;
        odd_names_are_readable(&browser, &dev, &client).await;
        a_reader_cannot_write(&browser, &dev).await;
        keys_open_in_the_users_default_keyspace(&browser, &dev).await;
    });
}

async fn edit_and_undo(browser: &Browser, client: &Client) {
    let holds =
        async |text: &str| assert_eq!(value(client, "config").await.unwrap(), text.as_bytes());
    browser.click("Keys").await;
    browser.fill("Contains", &format!("nfi{ENTER}")).await;
    browser.sees("main", "Read 3 of 3 keys").await;
    browser.click("config").await;
    browser.click("Edit").await;
    browser.fill("Value", "colour: blue\nsize: 1").await;
    // From here on, use only the keyboard. The focus is always on the control that is needed next.
    browser.press(TAB).await;
    browser.press(ENTER).await;
    browser
        .sees("#editor pre", "- colour: red\n+ colour: blue\n  size: 1")
        .await;
    browser.screenshot("preview").await;
    holds("colour: red\nsize: 1").await;
    browser.press(ENTER).await;
    browser.sees("main", "Saved at revision 5").await;
    holds("colour: blue\nsize: 1").await;
    browser.screenshot("saved").await;
    browser.press(ENTER).await;
    browser.sees("main", "Saved at revision 6").await;
    holds("colour: red\nsize: 1").await;

    client.put("config", "from elsewhere").await.unwrap();
    browser.click("Undo").await;
    browser.sees("main", "nothing was written").await;
    holds("from elsewhere").await;
    browser.click("Restore version 2").await;
    browser.click("Save").await;
    browser.sees("main", "Saved at revision 8").await;
    holds("colour: blue\nsize: 1").await;
    browser.click("Delete").await;
    browser.click("Delete the key").await;
    browser.sees("main", "Deleted at revision 9").await;
    assert_eq!(value(client, "config").await, None);
    browser.click("Undo").await;
    browser.sees("main", "Saved at revision 10").await;
    holds("colour: blue\nsize: 1").await;
}

async fn any_bytes_survive(browser: &Browser, client: &Client) {
    browser.click("Keys").await;
    // The console splits keys into folders at each slash, including the slash of the closing HTML tag.
    let (folder, name) = HTML.split_at(HTML.len() - 2);
    browser.sees("main table", folder).await;
    browser
        .evaluate("document.querySelector('main table a').click()")
        .await;
    browser.sees(".path", folder).await;
    browser.click(name).await;
    for selector in ["h1", "#editor pre", "#history"] {
        sees_html_as_text(browser, selector).await;
    }
    browser.screenshot("html").await;
    browser.click("Keys").await;
    for button in ["binary", "Edit", "Preview", "Save"] {
        browser.click(button).await;
    }
    browser.sees("main", "Saved at revision 11").await;
    assert_eq!(value(client, "binary").await.unwrap(), b"\xff\0\\x41\r\n");
    assert_eq!(browser.errors().await, [] as [serde_json::Value; 0]);
}

async fn a_large_keyspace_is_estimated_first(browser: &Browser, dev: &Dev, rng: &mut StdRng) {
    dev.ctl("keyspace create media").await;
    let media = dev.client().await.keyspace("media").unwrap();
    for number in 0..20 {
        let mut value = vec![0; 256 << 10];
        rng.fill(&mut value[..]);
        let kind = if number < 15 { "films" } else { "songs" };
        media.put(format!("{kind}/{number}"), value).await.unwrap();
    }
    for link in ["Keyspaces", "media"] {
        browser.click(link).await;
    }
    browser.sees("main", "Estimated").await;
    let films = "#sizes tbody tr:nth-child(2)";
    browser.sees(films, "films/").await;
    let share = browser
        .evaluate(&format!("document.querySelector('{films} meter').value"))
        .await;
    assert!((share.as_f64().unwrap() - 0.75).abs() < 0.06, "{share}");
    browser.screenshot("estimated").await;
    browser.click("Count keys and old versions").await;
    browser.sees(films, "15\t3.75 MiB").await;
}

async fn another_origin_cannot_write(browser: &Browser, dev: &Dev, client: &Client) {
    let node = dev.address(1);
    let put = format!(
        "fetch('http://{node}/v3/kv/put', {{method: 'POST', mode: 'no-cors', body: '{{\"key\": \"eA==\"}}'}}).then(() => true)"
    );
    // These pages have no content security policy, so each request reaches the node.
    for (page, is_written) in [
        (format!("localhost:{}", node.port()), false),
        (dev.address(2).to_string(), false),
        (node.to_string(), true),
    ] {
        browser.open(&format!("http://{page}/livez")).await;
        assert_eq!(browser.evaluate(&put).await, true);
        assert_eq!(value(client, "x").await.is_some(), is_written, "{page}");
    }
}

async fn odd_names_are_readable(browser: &Browser, dev: &Dev, client: &Client) {
    for key in ["why? ".to_owned(), "L".repeat(3_000)] {
        client.put(key, "").await.unwrap();
    }
    let console = format!("http://{}/console/#", dev.address(1));
    browser.open(&format!("{console}/keys?contains=?")).await;
    browser.sees("main", "Read 6 of 6 keys").await;
    browser.click(r"why?\x20").await;
    browser.sees("#history", "Version 1").await;
    browser.click("Keys").await;
    browser.click(&format!("{0}…{0}", "L".repeat(60))).await;
    browser.sees("main", "The whole key").await;
    browser.screenshot("long-key").await;
    browser.open(&format!("{console}/keyspace?name=nope")).await;
    browser.sees("main", "This keyspace does not exist").await;
}

async fn keys_open_in_the_users_default_keyspace(browser: &Browser, dev: &Dev) {
    for line in [
        "user add bob:secret --default-keyspace media",
        "role add viewer",
        "--keyspace media role grant-permission viewer read --prefix films/",
        "--keyspace media role grant-permission viewer write films/new",
        "user grant-role bob viewer",
        "user add eve:secret",
        "role add watcher",
        "role grant-right watcher monitor",
        "user grant-role eve watcher",
    ] {
        dev.ctl(&format!("--user root:secret {line}")).await;
    }
    let sign_in = async |before: &str, user: &str| {
        browser.click(&format!("Sign out {before}")).await;
        browser.fill("User", user).await;
        browser.fill("Password", &format!("secret{ENTER}")).await;
        browser.sees("#controls", &format!("Sign out {user}")).await;
        browser.sees("#cluster", "holdfast-dev").await;
    };
    sign_in("ann", "root").await;
    browser.click("Users").await;
    browser.sees("#roles", "read in media: prefix films/").await;
    browser.sees("#roles", "monitor").await;
    browser.screenshot("roles").await;
    sign_in("root", "bob").await;
    browser.click("Keys").await;
    browser.fill("Begins with", &format!("films/{ENTER}")).await;
    browser.sees("main", "0 folders and 15 keys").await;
    browser.screenshot("default-keyspace").await;
    browser
        .evaluate("location.hash = '#/key?key=films/new'")
        .await;
    browser.click("Create").await;
    sign_in("bob", "eve").await;
    offers(browser, &["Clients", "Incidents", "Events"]).await;
    browser.click("Clients").await;
    browser.sees("main", "eve").await;
}

async fn a_reader_cannot_write(browser: &Browser, dev: &Dev) {
    for line in [
        "user add root:secret",
        "user add ann:secret",
        "role add reader",
        "role grant-permission reader read --prefix con",
        "user grant-role ann reader",
        "auth enable",
    ] {
        dev.ctl(line).await;
    }
    browser
        .open(&format!("http://{}/console", dev.address(1)))
        .await;
    browser.fill("User", "ann").await;
    browser.screenshot("sign-in").await;
    browser.fill("Password", &format!("wrong{ENTER}")).await;
    browser
        .sees("[role=alert]", "invalid user ID or password")
        .await;
    browser.fill("Password", &format!("secret{ENTER}")).await;
    browser.sees("main", "3 of 3 nodes up").await;
    for link in ["Keyspaces", "default"] {
        browser.click(link).await;
    }
    browser.sees("h1", "Keyspace default").await;
    assert_eq!(
        browser.evaluate("document.querySelector('#sizes')").await,
        json!(null)
    );
    offers(browser, &["Keys"]).await;
    for (page, right) in [("clients", "the right monitor"), ("users", "the role root")] {
        browser
            .evaluate(&format!("location.hash = '#/{page}'"))
            .await;
        let denied = format!("Permission denied. This needs {right}");
        browser.sees("[role=alert]", &denied).await;
    }
    browser.screenshot("denied").await;
    for link in ["Keys", "con in default", "config"] {
        browser.click(link).await;
    }
    browser.sees("#editor", "You may only read this key").await;
    browser.sees("#history", "Version 1").await;
    assert_eq!(
        browser
            .evaluate("document.querySelector('main button')")
            .await,
        json!(null)
    );
}

/// Waits until the menu shows exactly these entries. Only entries that depend on the user are compared.
async fn offers(browser: &Browser, entries: &[&str]) {
    let shown = "[...document.querySelectorAll('nav a')].map(it => it.textContent)";
    let limited = "['Keys', 'Clients', 'Users', 'Incidents', 'Events']";
    let wanted = entries.join(",");
    let condition = format!("{shown}.filter(it => {limited}.includes(it)).join() == '{wanted}'");
    browser.wait_for(&condition).await;
}
