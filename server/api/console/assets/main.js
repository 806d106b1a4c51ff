// Shows the page that the address names, and the controls around it.

import { fetchNames, report, signIn, signOut, standIn, unaskedNodes, user } from "./api.js";
import { learnCaller, mayCall, mayReadSome } from "./caller.js";
import { button, element, field, fill, form, hint, link, update } from "./dom.js";
import { Page } from "./page.js";
import { backups } from "./pages/backups.js";
import { charts } from "./pages/charts.js";
import { clients } from "./pages/clients.js";
import { drills } from "./pages/drills.js";
import { events } from "./pages/events.js";
import { incident, incidents } from "./pages/incidents.js";
import { key } from "./pages/key.js";
import { keys } from "./pages/keys.js";
import { keyspace } from "./pages/keyspace.js";
import { keyspaces } from "./pages/keyspaces.js";
import { map } from "./pages/map.js";
import { node } from "./pages/node.js";
import { nodes } from "./pages/nodes.js";
import { objectives } from "./pages/objectives.js";
import { users } from "./pages/users.js";

const NAMES_RETRY_MS = 5000;

/** For each path, its entry in the menu and its page. @type {Map<string, [string, (page: Page) => void]>} */
const PAGES = new Map([
  ["", ["Map", map]],
  ["charts", ["Charts", charts]],
  ["nodes", ["Nodes", nodes]],
  ["node", ["Nodes", node]],
  ["keyspaces", ["Keyspaces", keyspaces]],
  ["keyspace", ["Keyspaces", keyspace]],
  ["keys", ["Keys", keys]],
  ["key", ["Keys", key]],
  ["clients", ["Clients", clients]],
  ["users", ["Users", users]],
  ["objectives", ["Objectives", objectives]],
  ["incidents", ["Incidents", incidents]],
  ["incident", ["Incidents", incident]],
  ["events", ["Events", events]],
  ["drills", ["Drills", drills]],
  ["backups", ["Backups", backups]],
]);

/** The entries of the menu that not every user gets. @type {Map<string, () => boolean>} */
const IS_OFFERED = new Map([
  ["Keys", () => mayReadSome()],
  ["Clients", () => mayCall("holdfast/report/clients")],
  ["Users", () => mayCall("auth/user/list")],
  ["Incidents", () => mayCall("holdfast/report/incidents")],
  ["Events", () => mayCall("holdfast/report/events")],
]);

/** @param {string} selector */
function part(selector) {
  return /** @type {HTMLElement} */ (document.querySelector(selector));
}

/** @type {Page | undefined} */
let current;
/** Missing until this page's node has told them. @type {import("./api.js").Message | undefined} */
let names;

/** @param {URLSearchParams} parameters */
function openPage(parameters) {
  current?.close();
  // Each page has its own element, so that a late answer cannot draw into the next page.
  const content = element("div", {});
  fill(part("main"), content);
  current = new Page(content, parameters, askToSignIn);
  return current;
}

function askToSignIn() {
  const page = openPage(new URLSearchParams());
  const name = element("input", { name: "user", autocomplete: "username", required: true, value: user()?.name ?? "" });
  const password = element("input", { name: "password", type: "password", autocomplete: "current-password" });
  const submit = () => page.attempt(() => signIn(name.value, password.value).then(start));
  const fields = form("Sign in", submit, field("User", name), field("Password", password));
  page.show("Sign in", hint("This cluster has users. You see and change what your roles allow."), fields);
  name.focus();
}

function route() {
  const [path, ...query] = location.hash.replace(/^#\/?/, "").split("?");
  const [entry, show] = PAGES.get(path) ?? ["", (page) => page.show("No such page")];
  const links = new Map();
  for (const [path, [title]] of PAGES) if (!links.has(title)) links.set(title, link(title, path));
  for (const [title, isOffered] of IS_OFFERED) if (!isOffered()) links.delete(title);
  links.get(entry)?.setAttribute("aria-current", "page");
  fill(part("nav"), [...links.values()]);
  drawControls();
  show(openPage(new URLSearchParams(query.join("?"))));
}

function drawControls() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const theme = localStorage.getItem("theme") ?? system;
  document.documentElement.dataset.theme = theme;
  const toggle = button(theme === "dark" ? "Light" : "Dark", () => {
    localStorage.setItem("theme", theme === "dark" ? "light" : "dark");
    drawControls();
    // The charts take their colours when they are drawn.
    current?.endPauses();
  });
  toggle.ariaLabel = "Switch between light and dark";
  fill(part("#controls"), currentUser(), toggle);
}

/** As on the node, a password takes precedence over a certificate. */
function currentUser() {
  const leave = () => {
    signOut();
    // Remove what the user has seen, before the wait for the node.
    openPage(new URLSearchParams());
    start();
  };
  if (user()) return button(`Sign out ${user()?.name}`, leave);
  if (!names) return null;
  const text = names.certificate_user ? `${names.certificate_user} (certificate)` : "Not signed in";
  return element("span", { className: "muted" }, text);
}

async function showNames() {
  try {
    names = await fetchNames();
    fill(part("#cluster"), names.cluster ?? "");
    drawControls();
  } catch {
    setTimeout(showNames, NAMES_RETRY_MS);
  }
}

async function showConnection() {
  const node = await standIn();
  /** @param {string} url @param {string} text */
  const consoleOf = (url, text) => element("a", { href: `${url}/console/` }, text);
  const others = unaskedNodes().map((url, at) => [at ? ", " : "", consoleOf(url, url)]);
  const place = part("#connection");
  if (node) {
    update(
      place,
      `This node does not answer. Reports come from ${node}. For keys, open `,
      consoleOf(node, "its console"),
      ".",
    );
  } else if (others.length) {
    update(place, "This node does not answer. The others may, but only at their own addresses: ", others, ".");
  } else {
    update(place);
  }
}

/** Loads all that depends on the user. */
async function start() {
  await learnCaller();
  route();
  showNames();
  // The answer names the other nodes, which stand in if this one fails. The page shows its own errors.
  if (location.hash.length > 2) report("activity").catch(() => {});
}

addEventListener("hashchange", () => {
  route();
  scrollTo(0, 0);
  if (document.activeElement === document.body) part("main").focus({ preventScroll: true });
});
document.addEventListener("visibilitychange", () => current?.endPauses());
start();
setInterval(showConnection, 1000);
