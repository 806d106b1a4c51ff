//! The console in a real browser.

use holdfast_client::Client;
use rand::{RngExt, rngs::StdRng};

use super::{
    browser::{Browser, ENTER, TAB},
    dev::{Dev, output},
};
use crate::harness::{PATIENCE, run, until};

const HTML: &str = r#"<img src=x onerror="document.title='broken'"><b>bold</b>"#;

/// Opens the address that `holdfast dev` has printed.
async fn open_console(dev: &Dev) -> Browser {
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
        browser.sees("[aria-label=zone-a]", "orders").await;
        browser.sees("[aria-label=zone-a]", "node-1").await;
        browser.click("What if zone-a is lost?").await;
        browser.sees("main", "0 keyspaces would stop").await;
        browser.screenshot("what-if").await;

        let record = "new MutationObserver(() => window.firstNotice ??= document.querySelector('.zone.bad') \
            && document.querySelector('main .notice').innerText) \
            .observe(document.querySelector('main'), { subtree: true, childList: true })";
        browser.evaluate(record).await;
        dev.kill(1);
        browser.sees("[aria-label=zone-a] h2", "lost").await;
        let first_notice = browser.evaluate("window.firstNotice").await.to_string();
        assert!(first_notice.contains("2 of 3 nodes up"), "{first_notice}");
        assert!(!first_notice.contains("0 keyspaces"), "{first_notice}");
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
        browser
            .fill("What you found or did", &format!("{HTML}{ENTER}"))
            .await;
        browser.sees("#notes", HTML).await;
        dev.restart_killed();
        browser.sees("main", "node-1 was started again").await;
        browser.screenshot("incident").await;

        let plan = "name = 'pause a node'\ndev = 'holdfast-data'\nsteady_for = '0s'\nkeyspaces = ['orders', 'carts']\n\
                    [[faults]]\naction = 'pause'\nnode = 3\nfor = '2s'";
        std::fs::write(dev.dir.path().join("plan.toml"), plan).unwrap();
        until("a drill", PATIENCE, async || {
            let (code, text) =
                output(dev.command("holdfast-jepsen drill plan.toml --ignore-budget")).await;
            (code == 0).then_some(()).ok_or(text)
        })
        .await;
        for (width, name) in [(1280, "light"), (400, "dark")] {
            browser.resize(width, 720).await;
            for (link, text) in [
                ("Map", "Round trip to zone-b"),
                ("Nodes", env!("CARGO_PKG_VERSION")),
                ("Keyspaces", "99.9% available"),
                ("orders", "paid/eu/"),
                ("paid/eu/", "6 of 6 keys"),
                ("paid/eu/2", "Version 1"),
                ("Clients", "browser"),
                ("Objectives", "90% within 9 s"),
                ("Incidents", "zone-a: process gone"),
                ("Events", "election"),
                ("Drills", "passed"),
                ("Backups", "Every keyspace with data has a good backup"),
            ] {
                browser.click(link).await;
                browser.sees("main", text).await;
                let overflow = "document.documentElement.scrollWidth - innerWidth";
                assert!(
                    browser.evaluate(overflow).await.as_i64() <= Some(0),
                    "{link} at {width} px"
                );
                browser
                    .screenshot(&format!("{name}-{}", link.replace('/', "-")))
                    .await;
            }
            let background = "getComputedStyle(document.body).backgroundColor";
            let before = browser.evaluate(background).await;
            browser.click("Switch between light and dark").await;
            assert_ne!(browser.evaluate(background).await, before);
        }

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
        a_reader_cannot_write(&browser, &dev).await;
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
    // From here on by keyboard: the focus is always on the next step.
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
    browser.sees("main table", HTML).await;
    browser
        .evaluate("document.querySelector('main table a').click()")
        .await;
    browser.sees("h1", HTML).await;
    browser.sees("#editor pre", HTML).await;
    browser.sees("#history", HTML).await;
    browser.screenshot("html").await;
    assert_eq!(
        browser
            .evaluate("document.querySelectorAll('main img, main b').length")
            .await,
        0
    );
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
    for (links, title) in [
        (&["Keyspaces", "default"][..], "Keyspace default"),
        (&["Clients"], "Clients"),
        (&["Keys"], "Keys"),
    ] {
        for link in links {
            browser.click(link).await;
        }
        browser.sees("h1", title).await;
        browser.sees("[role=alert]", "Permission denied").await;
    }
    browser.fill("Begins with", &format!("con{ENTER}")).await;
    for button in ["config", "Edit"] {
        browser.click(button).await;
    }
    browser.fill("Value", "from ann").await;
    for button in ["Preview", "Save"] {
        browser.click(button).await;
    }
    browser.sees("[role=alert]", "Permission denied").await;
    assert!(
        dev.ctl("--user root:secret get config")
            .await
            .contains("colour: blue")
    );
}
