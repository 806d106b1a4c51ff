//! The console shows nothing as true that is old or unknown.

use super::{browser::Browser, dev::Dev, needs_chromium::open_console};
use crate::harness::run;

/// A JavaScript condition: no element of the page has the colour of a good state.
const NOTHING_IS_GREEN: &str = "[...document.querySelectorAll('main .good')].every(it => \
    getComputedStyle(it).getPropertyValue('--tone') != getComputedStyle(document.body).getPropertyValue('--good'))";

/// Starts three zones, and waits until the map shows them as good.
async fn open_map() -> (Dev, Browser) {
    let dev = Dev::start("--restart=false").await;
    let browser = open_console(&dev).await;
    browser.sees("main .notice.good", "3 of 3 nodes up").await;
    (dev, browser)
}

/// Starts one node, on which the key `colour` was `red` at revision 2, and is `blue` now.
async fn open_key(parameters: &str) -> (Dev, Browser) {
    let dev = Dev::start("--restart=false --zones 1").await;
    dev.ctl("put colour red").await;
    dev.ctl("put colour blue").await;
    let browser = Browser::start(dev.dir.path()).await;
    let console = format!("http://{}/console/#/{parameters}", dev.address(1));
    browser.open(&console).await;
    (dev, browser)
}

/// From now on, the page's requests to this route get `outcome`, a JavaScript promise. `real` is the true one.
async fn intercept(browser: &Browser, route: &str, outcome: &str) {
    let script = format!(
        "void (window.trueFetch ??= fetch.bind(window), window.fetch = (url, options) => \
         (real => url.endsWith('{route}') ? {outcome} : real())(() => trueFetch(url, options)))"
    );
    browser.evaluate(&script).await;
}

mod needs_chromium {
    use super::*;

    #[test]
    #[ignore = "needs chromium and chromedriver in PATH"]
    fn the_map_goes_on_while_text_is_selected() {
        run(async |_| {
            let (dev, browser) = open_map().await;
            let select = "getSelection().selectAllChildren(document.querySelector('h1'))";
            browser.evaluate(select).await;
            for (node, zone) in [(1, "zone-a"), (3, "zone-c")] {
                dev.kill(node);
                let title = format!("[aria-label={zone}] h2");
                browser.sees(&title, "lost").await;
            }
            browser.sees("main .notice", "1 of 3 nodes up").await;
            assert_eq!(browser.evaluate("String(getSelection())").await, "Map");
        });
    }

    #[test]
    #[ignore = "needs chromium and chromedriver in PATH"]
    fn the_map_is_not_green_without_reports_and_blames_only_nodes_that_it_has_asked() {
        run(async |_| {
            let (dev, browser) = open_map().await;
            // A node that hangs gives the browser no error.
            (1..=3).for_each(|node| dev.pause(node));
            browser.wait_for(NOTHING_IS_GREEN).await;
            browser.sees("#age", "Out of date").await;
            browser.sees("[aria-label=zone-a] h2", "unknown").await;
            browser.screenshot("out-of-date").await;
            (1..=3).for_each(|node| dev.resume(node));
            browser.sees("main .notice.good", "3 of 3 nodes up").await;
            browser.sees("#age", "Updated").await;

            let console = format!("http://localhost:{}/console/", dev.address(1).port());
            browser.open(&console).await;
            browser.sees("main .notice.good", "3 of 3 nodes up").await;
            dev.kill(1);
            browser
                .sees("[role=alert]", "This node does not answer")
                .await;
            browser.wait_for(NOTHING_IS_GREEN).await;
            browser.click(&format!("http://{}", dev.address(2))).await;
            browser.sees("main", "2 of 3 nodes up").await;
            assert_eq!(browser.errors().await, [] as [serde_json::Value; 0]);
        });
    }

    #[test]
    #[ignore = "needs chromium and chromedriver in PATH"]
    fn the_map_asks_what_if_again_when_a_zone_is_lost() {
        run(async |_| {
            let (dev, browser) = open_map().await;
            browser.click("What if zone-a is lost?").await;
            browser.sees("main", "0 keyspaces would stop").await;
            dev.kill(3);
            browser.sees("main", "2 keyspaces would stop").await;
        });
    }

    #[test]
    #[ignore = "needs chromium and chromedriver in PATH"]
    fn the_map_takes_no_missing_finding_for_health() {
        run(async |_| {
            let (dev, browser) = open_map().await;
            intercept(&browser, "/report/findings", "new Promise(() => {})").await;
            dev.kill(2);
            dev.kill(3);
            browser.sees("main .notice", "1 of 3 nodes up").await;
            let verdict = "document.querySelector('main .notice').firstChild.textContent";
            assert_eq!(
                browser.evaluate(verdict).await,
                "1 of 3 nodes up. 2 of 2 keyspaces without a quorum."
            );
        });
    }

    #[test]
    #[ignore = "needs chromium and chromedriver in PATH"]
    fn a_page_reports_only_what_has_happened_to_a_key() {
        run(async |_| {
            let (dev, browser) = open_key("key?key=colour").await;
            browser.click("Edit").await;
            browser.fill("Value", "green").await;
            browser.click("Preview").await;
            let record = "new MutationObserver(() => window.denial ||= /nothing was written|already/.test(document.body.innerText)) \
                .observe(document.body, { subtree: true, childList: true })";
            browser.evaluate(record).await;
            // The second click comes before the answer.
            browser.delay_requests(300).await;
            browser.double_click("//button[text()='Save']", 0).await;
            browser.sees("main", "Saved at revision 4").await;
            // Here it comes when other buttons have taken the place of this one.
            browser.delay_requests(0).await;
            browser.click("Delete").await;
            browser
                .double_click("//button[text()='Delete the key']", 200)
                .await;
            browser.sees("main", "Deleted at revision 5").await;
            browser.sees("#editor", "This key does not exist").await;
            assert_eq!(browser.evaluate("window.denial").await, false);

            intercept(&browser, "/kv/txn", "real().then(() => Promise.reject())").await;
            browser.click("Undo").await;
            browser.sees("[role=alert]", "may have taken effect").await;
            intercept(&browser, "/kv/txn", "real()").await;
            browser.click("Undo").await;
            browser
                .sees("main", "already has this value, since revision 6")
                .await;

            intercept(&browser, "/report/findings", "Promise.reject()").await;
            browser.click("Keyspaces").await;
            browser.sees("[data-title=Health]", "unknown").await;

            dev.kill(1);
            browser.evaluate("location.hash = '#/key?key=colour'").await;
            browser.sees("h1", "colour").await;
            browser
                .sees("[role=alert]", "This node does not answer.")
                .await;
        });
    }

    #[test]
    #[ignore = "needs chromium and chromedriver in PATH"]
    fn a_key_opens_as_of_the_revision_of_its_list() {
        run(async |_| {
            let (_dev, browser) = open_key("keys?revision=2").await;
            browser.click("colour").await;
            browser.sees("#editor pre", "red").await;
            browser.sees("#editor", "as of revision 2").await;
            browser.screenshot("as-of").await;
            browser.click("Restore").await;
            browser.sees("#editor pre", "- blue\n+ red").await;
            browser.click("Save").await;
            browser.sees("main", "Saved at revision 4").await;
            browser.sees("#editor .facts", "As of revision\n4").await;
        });
    }
}
