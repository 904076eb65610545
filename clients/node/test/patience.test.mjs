// For how long one pod waits, in virtual time, beside a holder that each test scripts.
import assert from "node:assert/strict";
import { PassThrough } from "node:stream";
import { test } from "node:test";
import { reasonToForce } from "../src/peers.js";
import { startRooms } from "../src/rooms.js";
import { createClock } from "./clock.mjs";

/** @import { Options, RoomError } from "slotmesh" */
/** @import { Silence } from "../src/peers.js" */
/** @import { Outcome, System } from "../src/system.js" */

const HOLDER = "10.0.0.1:7410";
const NAMED = { headers: { "slotmesh-previous-owner": "10.0.0.1:1234" } };

/** The holder has each key that begins with `held`. @param {Partial<Options<string>>} options */
async function startPod(options = {}) {
  /** @type {Map<string, string>} */
  const holders = new Map();
  const clock = createClock();
  const { timer } = clock;
  const pod = Object.assign(clock, {
    query: 0,
    /** @type {Outcome} */
    connection: "accepted",
    connections: 0,
    /** @type {(() => void)[]} Each gives the answer to an ask. */
    asks: [],
    /** @type {string[]} What each of them is about. */
    askedIds: [],
    /** @type {Map<string | undefined, number>} */
    forcedAt: new Map(),
  });
  /** @type {System["connect"]} */
  const connect = (_address, { onAccepted, onAnswer, onEnd }) => {
    const outcome = pod.connection;
    pod.connections += 1;
    const report = () => (outcome === "accepted" ? onAccepted() : onEnd(outcome));
    const close = timer(outcome === "silent" ? 300 : 1, report);
    /** @param {string} id */
    const send = (id) => {
      pod.askedIds.push(id);
      pod.asks.push(() => onAnswer({ isFree: true }));
    };
    return { send, close };
  };
  const listen = async () => ({ address: "10.0.0.2:7410", close() {} });
  /** @type {Options<string>["store"]["claim"]} */
  async function claim(key, from, to) {
    if (pod.query > 0) await new Promise((resolve) => timer(pod.query, () => resolve(0)));
    const holder = holders.get(key) ?? (key.startsWith("held") ? `${HOLDER}/${key}` : "");
    holders.set(key, holder === "" || holder === from ? to : holder);
    return String(holders.get(key));
  }
  const rooms = await startRooms(
    {
      store: { claim, load: async () => null, save: async () => true },
      load: () => "state",
      serialize: String,
      onError: ({ code, key }) => void (code === "Forced" && pod.forcedAt.set(key, pod.now)),
      ...options,
    },
    { now: () => pod.now, timer, listen, connect },
  );
  /** @param {Parameters<typeof rooms.open>} values */
  const open = (...values) =>
    rooms.open(...values).then(
      (room) => room.state,
      (/** @type {RoomError} */ error) => `${error.code}: ${error.message}`,
    );
  return Object.assign(pod, { open });
}

test("each row of the decision to force goes before the later ones", () => {
  /** @type {Silence} */
  const fresh = { answeredAt: 0, unansweredMilliseconds: 0, connection: "silent", silentTries: 3 };
  /** @type {[Partial<Silence>, boolean, string | undefined][]} */
  const rows = [
    [{ connection: "refused", answeredAt: 59_999 }, false, "refused"],
    [{ answeredAt: 50_001 }, false, undefined],
    [{ connection: "refused", unansweredMilliseconds: 10_000 }, true, "hung"],
    [{ connection: "accepted", unansweredMilliseconds: 9999 }, false, undefined],
    [{ connection: "refused" }, true, undefined],
    [{}, true, undefined],
    [{ answeredAt: 50_000 }, false, "silent"],
    [{ silentTries: 2 }, false, undefined],
  ];
  for (const [known, isVouchedFor, reason] of rows) {
    const row = JSON.stringify([known, isVouchedFor]);
    assert.equal(reasonToForce({ ...fresh, ...known }, isVouchedFor, 60_000), reason, row);
  }
});

/** @type {[string, Outcome, typeof NAMED | undefined, number][]} */
const FAILURES = [
  ["a killed process", "refused", undefined, 1],
  ["a dead node", "silent", undefined, 900],
  ["a hung process", "accepted", undefined, 10_000],
  ["a previous owner that refuses", "refused", NAMED, 10_000],
  ["a previous owner that cannot be reached", "silent", NAMED, 10_000],
];
for (const [name, connection, request, milliseconds] of FAILURES) {
  test(`${name} costs ${milliseconds} ms`, async () => {
    const pod = Object.assign(await startPod(), { connection });
    const opened = pod.open("held", request);
    await pod.pass(11_000);
    assert.deepEqual([await opened, pod.forcedAt.get("held")], ["state", milliseconds]);
  });
}

test("a request that has left forces no previous owner behind a blocked port", async () => {
  for (const [connection, forced] of /** @type {const} */ ([["silent", 0], ["accepted", 1]])) {
    const pod = Object.assign(await startPod(), { connection });
    const client = new PassThrough();
    void pod.open("held", NAMED, client);
    await pod.pass(5000);
    client.destroy();
    await pod.pass(20_000);
    assert.equal(pod.forcedAt.size, forced, connection);
  }
});

test("a holder that answers about other rooms is never forced, nor flooded", async () => {
  const pod = await startPod();
  for (let number = 0; number < 300; number += 1) void pod.open(`held-${number}`);
  for (let round = 0; round < 5; round += 1) {
    await pod.pass(9000);
    assert.equal(pod.asks.length, 100);
    pod.asks.shift()?.();
  }
  assert.deepEqual([pod.forcedAt.size, pod.connections], [0, 1]);
  await pod.pass(10_250);
  // The first response was to the ping.
  assert.equal(pod.forcedAt.size, 296);
});

test("a holder that reads a request in time, and stalls again before it saves, is not forced", async () => {
  const pod = await startPod();
  const opened = pod.open("held");
  await pod.pass(9500);
  // Only requests about unknown copies need no save.
  while (pod.askedIds.shift() !== "held") pod.asks.shift()?.();
  await pod.pass(9000);
  pod.asks.shift()?.();
  await pod.pass(1);
  assert.match(await opened, /^Busy/);
  assert.deepEqual([pod.forcedAt.size, pod.asks.length], [0, 0]);
});

test("an answer counts for 10 s, unless the port closes", async () => {
  for (const [connection, at] of /** @type {const} */ ([["silent", 10_200], ["refused", 3001]])) {
    const pod = await startPod();
    void pod.open("held-first");
    await pod.pass(1);
    for (const answer of pod.asks) answer();
    await pod.pass(2999);
    pod.connection = connection;
    void pod.open("held-second");
    await pod.pass(11_000);
    assert.deepEqual([...pod.forcedAt], [["held-second", at]]);
  }
});

test("the asker's slow store and its own stalls are not held against the holder", async () => {
  const pod = Object.assign(await startPod(), { query: 9000 });
  void pod.open("held");
  await pod.pass(9000 + 8000);
  pod.query = 0;
  pod.now += 30_000;
  await pod.pass(500);
  assert.equal(pod.forcedAt.size, 0);
  await pod.pass(1000);
  assert.equal(pod.forcedAt.size, 1);
});

test("a load that does not end is named, given up, and unloaded if it ends after all", async () => {
  /** @type {((state: string) => void)[]} */
  const loads = [];
  /** @type {string[]} */
  const unloaded = [];
  const pod = await startPod({
    load: () => new Promise((resolve) => loads.push(resolve)),
    unload: (state) => unloaded.push(state),
  });
  const first = pod.open("key");
  await pod.pass(59_000);
  assert.match(await first, /^Busy: .*`load` has not ended/);
  const second = pod.open("key");
  await pod.pass(1000);
  assert.match(await second, /^LoadFailed: .*within 60 s/);
  const third = pod.open("key");
  await pod.pass(1);
  loads[0]("late");
  loads[1]("in time");
  assert.deepEqual([await third, unloaded], ["in time", ["late"]]);
});

for (const step of ["claim", "load", "save", "unload"]) {
  test(`a key is free again 60 s after a first ${step} that never ends`, async () => {
    let hasHung = false;
    /** @type {(name: string, result: any) => Promise<any>} */
    const call = async (name, result) => {
      if (name !== step || hasHung) return result;
      hasHung = true;
      return new Promise(() => {});
    };
    const pod = await startPod({
      store: {
        claim: (_key, _from, to) => call("claim", to),
        load: () => call("load", null),
        save: () => call("save", true),
      },
      unload: () => call("unload", undefined),
    });
    void pod.open("key");
    await pod.pass(1);
    // A higher token makes the pod unload the key first.
    const request = { headers: { "slotmesh-token": "1" } };
    const waited = pod.open("key", request);
    await pod.pass(60_000);
    assert.match(await waited, step === "unload" ? /^Busy: .*`unload`/ : /^Busy: .*the store has/);
    assert.equal(await pod.open("key", request), "state");
  });
}
