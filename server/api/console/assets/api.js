// Calls the JSON gateway. If this page's node stops answering, reports come from another member.

/**
 * A message of the gateway. The `.proto` files describe the fields. Those with default values are missing, and 64-bit
 * integers are strings.
 * @typedef {{[field: string]: any}} Message
 */

const OWN = new URL("..", location.href).href.slice(0, -1);
/** After this time, the next node is asked too. A node that hangs must not hide its own failure from the map. */
const PEERS_WAIT_MS = 500;
/** A node sends the peers every 400 ms. */
const PEERS_SILENCE_MS = 700;
const WAIT_MS = 10_000;
/** The gRPC code of a node that cannot serve now. */
const UNAVAILABLE = 14;
/** After these gRPC codes, a change may still take effect: unknown, deadline exceeded and unavailable. */
const UNDECIDED = [2, 4, UNAVAILABLE];
/** The routes of this console that change something. */
const CHANGES = ["kv/txn", "holdfast/note"];
/** The permission that a route needs in its keyspace. */
const PERMISSIONS = new Map([
  ["kv/range", "read each requested key"],
  ["kv/txn", "read and write this key"],
  ["holdfast/keys", "read all keys below this prefix"],
  ["holdfast/sizes", "read all keys"],
  ["lease/leases", "read all keys that have a lease"],
  ["lease/timetolive", "read all keys that have a lease"],
]);

/** @type {string[]} */
let nodes = [OWN];
/** The members by id, as of the latest report that listed them. @type {Map<string, Message>} */
export const members = new Map();
let reporter = OWN;
/** Whether the latest request for a report has failed without an answer. */
let isUnanswered = false;
/** The running check whether this page's node is ready again. @type {Promise<void> | undefined} */
let ownCheck;
/** Ends the requests to `reporter` when another node takes over. */
let takeover = new AbortController();

/** A refusal by the node, with its gRPC code. */
export class Refusal extends Error {
  /** @param {Message} body @param {string} right What the request needs, in case it was denied. */
  constructor(body, right) {
    const text = String(body.message).replace(/^(etcdserver|holdfast): /, "");
    super(text === "permission denied" ? `${text}. This needs ${right}` : text);
    this.code = Number(body.code);
    this.needsSignIn = this.code === 16 || /user name is empty|revision of auth store is old/.test(body.message);
  }
}

/** @returns {{name: string, token: string} | null} */
export function user() {
  return JSON.parse(sessionStorage.getItem("user") ?? "null");
}

/**
 * The keyspace of an address that names none. A password or a certificate may select one. The gateway does not tell its
 * name, so the result is then empty, and requests name no keyspace.
 */
export function defaultKeyspace() {
  return user() || location.protocol === "https:" ? "" : "default";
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

/** The names of the cluster, and of the user in the browser's certificate. @returns {Promise<Message>} */
export async function fetchNames() {
  const response = await fetch("names.json", { headers: credentials(), signal: AbortSignal.timeout(WAIT_MS) });
  if (!response.ok) throw new Error("this node cannot check the user now");
  return response.json();
}

function credentials() {
  const token = user()?.token;
  return new Headers(token ? { Authorization: token } : {});
}

/** @param {string} url @param {string} [keyspace] */
function neededRight(url, keyspace) {
  const route = url.split("/v3/").at(-1) ?? "";
  const permission = PERMISSIONS.get(route);
  const place = keyspace ? `the keyspace ${keyspace}` : "your default keyspace";
  if (permission) return `permission to ${permission} in ${place}`;
  if (route.startsWith("holdfast/report/")) return "the right monitor";
  return route === "holdfast/note" ? "the right operate" : "the role root";
}

/**
 * @param {string} url
 * @param {Message} request
 * @param {AbortSignal} signal
 * @param {string} [keyspace]
 */
async function send(url, request, signal, keyspace) {
  const headers = credentials();
  if (keyspace) headers.set("Holdfast-Keyspace", keyspace);
  const response = await fetch(url, { method: "POST", headers, body: JSON.stringify(request), signal });
  if (!response.ok) throw new Refusal(await response.json(), neededRight(url, keyspace));
  return response;
}

/**
 * Calls this page's node. Only it lets the page read keys and write.
 * @param {string} route
 * @param {Message} request
 * @param {string} [keyspace]
 * @returns {Promise<Message>}
 */
export async function call(route, request, keyspace) {
  try {
    return await (await send(`${OWN}/v3/${route}`, request, AbortSignal.timeout(WAIT_MS), keyspace)).json();
  } catch (error) {
    if (error instanceof Refusal && !UNDECIDED.includes(error.code)) throw error;
    const failure = error instanceof Refusal ? error : new Error("this node does not answer");
    if (CHANGES.includes(route)) failure.message += "; the change may have taken effect";
    throw failure;
  }
}

/**
 * Asks one node after the other, and returns the first answer. A slow node keeps its request, because the browser's link
 * may be the cause. So "no node answers" means that the request to each node has failed.
 * @param {string[]} order
 * @param {number} patienceMs How long a node is asked before the next one is asked too.
 * @param {(node: string) => Promise<Message>} ask
 * @returns {Promise<{node: string, answer: Message}>}
 */
async function firstAnswer(order, patienceMs, ask) {
  const unasked = [...order];
  /** @type {Map<string, Promise<{node: string, answer?: Message, error?: unknown}>>} */
  const waiting = new Map();
  let failure = new Error(order.length > 1 ? "no node answers" : "this node does not answer");
  while (unasked.length || waiting.size) {
    const node = unasked.shift();
    if (node) {
      const asked = ask(node).then(
        (answer) => ({ node, answer }),
        (error) => ({ node, error }),
      );
      waiting.set(node, asked);
    }
    const outcome = await Promise.race([...waiting.values(), sleep(patienceMs)]);
    if (!outcome) continue;
    if (outcome.answer) return { node: outcome.node, answer: outcome.answer };
    waiting.delete(outcome.node);
    if (!(outcome.error instanceof Refusal)) continue;
    // Every node would give any other refusal too.
    if (outcome.error.code !== UNAVAILABLE) throw outcome.error;
    failure = outcome.error;
  }
  throw failure;
}

/** @param {number} ms @returns {Promise<undefined>} */
function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/**
 * Asks for a report. If another node than `reporter` answers first, it takes over.
 * @param {string} name
 * @param {Message} [request]
 * @returns {Promise<Message>}
 */
export async function report(name, request = {}) {
  const order = [...new Set([reporter, ...nodes])];
  const takenOver = takeover.signal;
  const end = new AbortController();
  /** @param {string} node */
  const ask = async (node) => {
    const signal = AbortSignal.any([AbortSignal.timeout(WAIT_MS), takenOver, end.signal]);
    return (await send(`${node}/v3/holdfast/report/${name}`, request, signal)).json();
  };
  try {
    const { node, answer } = await firstAnswer(order, name === "peers" ? PEERS_WAIT_MS : WAIT_MS, ask);
    isUnanswered = false;
    if (node !== order[0]) takeReportsFrom(node);
    if (name === "activity" || name === "history") learnNodes(answer.nodes);
    return answer;
  } catch (error) {
    // A request that this page has ended says nothing about its node.
    if (takenOver.aborted) return report(name, request);
    // No node stands in if none answers.
    isUnanswered = !(error instanceof Refusal);
    if (isUnanswered) reporter = OWN;
    throw error;
  } finally {
    end.abort();
  }
}

/**
 * Passes on the states of the nodes until their stream ends. A stream costs the browser much less than polling.
 * @param {(peers: Message[]) => boolean} take Returns whether it wants more.
 */
export async function watchPeers(take) {
  const askedAt = performance.now();
  // This also finds a node that answers. If a proxy or an older node gives no stream, the caller's loop polls.
  if (!take((await report("peers")).peers)) return;
  const [node, end] = [reporter, new AbortController()];
  const endIfSilent = (extraMs = 0) => setTimeout(() => end.abort(), PEERS_SILENCE_MS + extraMs);
  // The first message also needs a round trip, and another one if the browser asks for permission first.
  let timer = endIfSilent(2 * (performance.now() - askedAt));
  try {
    const signal = AbortSignal.any([end.signal, takeover.signal]);
    for await (const { result } of messages(await send(`${node}/v3/holdfast/report/watch-peers`, {}, signal))) {
      clearTimeout(timer);
      if (!result || !take(result.peers)) return;
      timer = endIfSilent();
    }
  } catch (error) {
    if (error instanceof Refusal) return;
    take((await report("peers")).peers);
  } finally {
    end.abort();
  }
}

/** The messages of a stream, which has one on each line. @param {Response} response @returns {AsyncGenerator<Message>} */
async function* messages({ body }) {
  const [reader, decoder] = [body?.getReader(), new TextDecoder()];
  let rest = "";
  for (let chunk = await reader?.read(); chunk?.value; chunk = await reader?.read()) {
    const lines = (rest + decoder.decode(chunk.value, { stream: true })).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) yield JSON.parse(line);
  }
}

/** @param {Message[]} all */
function learnNodes(all = []) {
  members.clear();
  for (const { member } of all) members.set(member.id, member);
  const urls = all.map((node) => node.member.client_url);
  // Other nodes trust this page only under the address that they know.
  if (urls.includes(OWN)) nodes = urls;
}

/** @param {string} node */
function takeReportsFrom(node) {
  reporter = node;
  takeover.abort();
  takeover = new AbortController();
}

async function returnIfReady() {
  const response = await fetch(`${OWN}/readyz`, { signal: AbortSignal.timeout(WAIT_MS) }).catch(() => null);
  if (response?.ok) reporter = OWN;
  ownCheck = undefined;
}

/** If this page's node does not answer, and the page's address keeps it from asking the others: all members' URLs. */
export function unaskedNodes() {
  const urls = [...members.values()].flatMap((member) => member.client_url ?? []);
  return isUnanswered && urls.length > 1 && !urls.includes(OWN) ? urls : [];
}

/** Returns to this page's node if it answers again. The result is the node that answers in its place, if any. */
export async function standIn() {
  if (reporter === OWN) return null;
  // On a slow link, the check continues after this call.
  ownCheck ??= returnIfReady();
  await Promise.race([ownCheck, sleep(PEERS_WAIT_MS)]);
  return reporter === OWN ? null : reporter;
}
