// Calls the JSON gateway. If this page's node stops answering, reports come from another member.

/**
 * A message of the gateway. The `.proto` files describe the fields. Those with default values are missing, and 64-bit
 * integers are strings.
 * @typedef {{[field: string]: any}} Message
 */

const OWN = new URL("..", location.href).href.slice(0, -1);
/** A node that hangs must not hide its own failure from the map. */
const PEERS_WAIT_MS = 500;
const WAIT_MS = 10_000;

/** @type {string[]} */
let nodes = [OWN];
let reporter = OWN;
/** Ends the requests to `reporter` when another node takes over. */
let takeover = new AbortController();

/** A refusal by the node, with its gRPC code. */
export class Refusal extends Error {
  /** @param {Message} body */
  constructor(body) {
    super(String(body.message).replace(/^(etcdserver|holdfast): /, ""));
    this.code = Number(body.code);
    this.needsSignIn = this.code === 16 || /user name is empty|revision of auth store is old/.test(body.message);
  }
}

/** @returns {{name: string, token: string} | null} */
export function user() {
  return JSON.parse(sessionStorage.getItem("user") ?? "null");
}

/** @param {string} name @param {string} password */
export async function signIn(name, password) {
  signOut();
  const { token } = await call("auth/authenticate", { name, password });
  sessionStorage.setItem("user", JSON.stringify({ name, token }));
}

export function signOut() {
  sessionStorage.removeItem("user");
}

/**
 * @param {string} url
 * @param {Message} request
 * @param {AbortSignal} signal
 * @param {string} [keyspace]
 * @returns {Promise<Message>}
 */
async function post(url, request, signal, keyspace) {
  const headers = new Headers();
  const token = user()?.token;
  if (token) headers.set("Authorization", token);
  if (keyspace) headers.set("Holdfast-Keyspace", keyspace);
  const response = await fetch(url, { method: "POST", headers, body: JSON.stringify(request), signal });
  const body = await response.json();
  if (!response.ok) throw new Refusal(body);
  return body;
}

/**
 * Calls this page's node. Only it lets the page read keys and write.
 * @param {string} route
 * @param {Message} request
 * @param {string} [keyspace]
 */
export async function call(route, request, keyspace) {
  try {
    return await post(`${OWN}/v3/${route}`, request, AbortSignal.timeout(WAIT_MS), keyspace);
  } catch (error) {
    throw error instanceof Refusal ? error : new Error("this node did not answer; a change may have taken effect");
  }
}

/**
 * Asks for a report, at one node after the other.
 * @param {string} name
 * @param {Message} [request]
 * @returns {Promise<Message>}
 */
export async function report(name, request = {}) {
  for (let tried = 1; ; tried++) {
    const node = reporter;
    const wait = name === "peers" && tried < nodes.length ? PEERS_WAIT_MS : WAIT_MS;
    const signal = AbortSignal.any([AbortSignal.timeout(wait), takeover.signal]);
    try {
      const answer = await post(`${node}/v3/holdfast/report/${name}`, request, signal);
      if (name === "activity") learnNodes(answer.nodes);
      return answer;
    } catch (error) {
      if (error instanceof Refusal && error.code !== 14) throw error;
      if (node === reporter && nodes.length > 1) switchTo(nodes[(nodes.indexOf(node) + 1) % nodes.length]);
      if (tried >= nodes.length) throw error instanceof Refusal ? error : new Error("no node answers");
    }
  }
}

/** @param {Message[]} members */
function learnNodes(members) {
  const urls = members.map((node) => node.member.client_url);
  // Other nodes trust this page only under the address that they know.
  if (urls.includes(OWN)) nodes = urls;
}

/** @param {string} node */
function switchTo(node) {
  takeover.abort();
  takeover = new AbortController();
  reporter = node;
}

/** Returns to this page's node if it answers again. The result is the node that stands in for it, if one still does. */
export async function standIn() {
  if (reporter === OWN) return null;
  const signal = AbortSignal.timeout(PEERS_WAIT_MS);
  const isReady = await fetch(`${OWN}/readyz`, { signal }).then(
    (response) => response.ok,
    () => false,
  );
  if (isReady) reporter = OWN;
  return isReady ? null : reporter;
}
