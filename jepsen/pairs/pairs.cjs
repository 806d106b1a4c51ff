// Wrong and right uses of etcd3 from npm, for .ci/pairs-check.
//
//   pairs.cjs counter|lock|watch wrong|right
//
// Each version exits with 0, so only the findings of the harness tell them apart.

const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const { noop } = require("cockatiel");
const { Etcd3 } = require("etcd3");

const PAUSE_MS = 100;
const SALES = 20;
// Each of two workers takes the lock for so many turns, and writes so many entries in each.
const TURNS = 4;
const ENTRIES = 10;
// A watch counts as abandoned after 10 s, so the jobs must last longer.
const JOBS = 32;
const JOB_PAUSE_MS = 500;

const isRight = process.argv[3] === "right";

function connect() {
  const endpoints = process.env.HOLDFAST_ENDPOINTS.split(",");
  // The default circuit breaker would idle for 5 s after three lost answers.
  return new Etcd3({ hosts: endpoints.map((it) => `http://${it}`), faultHandling: { host: () => noop } });
}

function report(error) {
  console.log(error.message);
}

async function retry(work) {
  for (;;) {
    try {
      return await work();
    } catch (error) {
      report(error);
      await sleep(3 * PAUSE_MS);
    }
  }
}

// Both versions start over after an error. The right one leaves a receipt, so a sale counts once.
async function counter() {
  const client = connect();
  for (let sale = 1; sale <= SALES; sale++) {
    await retry(() => client.stm().transact((stm) => sell(stm, sale)));
    await sleep(PAUSE_MS);
  }
  console.log(SALES, "sales count as", await retry(() => client.get("sold").number()));
}

async function sell(stm, sale) {
  if (isRight) {
    if (await stm.get(`receipts/${sale}`)) return;
    await stm.put(`receipts/${sale}`).value("paid");
  }
  const sold = await stm.get("sold").number();
  await stm.put("sold").value((sold ?? 0) + 1);
}

// Only the right version checks in each write that it still holds the lock.
async function lock() {
  await Promise.all([connect(), connect()].map(takeTurns));
}

async function takeTurns(client) {
  for (let turn = 0; turn < TURNS; turn++) {
    const mutex = await retry(() => acquire(client));
    const lease = await mutex.leaseId();
    for (let entry = 0; entry < ENTRIES; entry++) {
      const put = client.put("ledger").value(`entry ${entry} of ${lease}`);
      const written = isRight ? client.if("lock", "Lease", "==", lease).then(put).commit() : put.exec();
      await written.catch(report);
      await sleep(PAUSE_MS);
    }
    await mutex.release().catch(report);
    await sleep(PAUSE_MS);
  }
}

async function acquire(client) {
  const mutex = client.lock("lock").ttl(5);
  try {
    return await mutex.acquire();
  } catch (error) {
    // After a lost answer, the library would keep the lease alive, and with it the lock.
    await mutex.release().catch(report);
    throw error;
  }
}

// The library resumes a watch, but not after a compaction. Only the right version then starts over.
async function watch() {
  const client = connect();
  if (isRight) retry(() => follow(client));
  else follow(client).catch(report);
  for (let job = 0; job < JOBS; job++) {
    await retry(() => client.put(`jobs/${job}`).value("new"));
    await sleep(JOB_PAUSE_MS);
  }
}

async function follow(client) {
  const listed = await client.getAll().prefix("jobs/").exec();
  console.log("listed", listed.count, "jobs");
  const start = Number(listed.header.revision) + 1;
  const watcher = client.watch().prefix("jobs/").startRevision(start).watcher();
  watcher.on("put", (kv) => console.log("saw", String(kv.key)));
  // The library skips events if a watch breaks while it catches up. So the right version does not let it resume.
  const [error] = await once(watcher, isRight ? "disconnected" : "error");
  if (isRight) await watcher.cancel();
  throw error;
}

const programs = { counter, lock, watch };
programs[process.argv[2]]().then(() => process.exit(0));
