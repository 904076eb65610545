// One pod in virtual time, over a store that fails, hangs or is slow.
import assert from "node:assert/strict";
import console from "node:console";
import { PassThrough } from "node:stream";
import { test } from "node:test";
import { startRooms } from "../src/rooms.js";
import { createClock } from "./clock.mjs";

/** @import { Options, Room } from "slotmesh" */
/** @import { Listening } from "../src/system.js" */
/** @typedef {{ count: number }} Counter */

const OUTAGES = /** @type {const} */ (["fails", "hangs"]);

/** @param {Room<Counter>} room */
const edit = (room) => room.change((state) => void (state.count += 1));
/** @param {Uint8Array | null | undefined} data @returns {Counter} */
const decode = (data) => (data ? JSON.parse(String(data)) : { count: 0 });

/** @param {Partial<Options<Counter>>} options */
async function startPod(options = {}) {
  const clock = createClock();
  /** @type {Map<string, { holder: string, data?: Uint8Array }>} */
  const rows = new Map();
  /** @type {(() => void)[]} */
  const hung = [];
  /** @type {Listening["answer"]} */
  let answer;
  /** @param {string} key */
  const rowOf = (key) => rows.get(key) ?? assert.fail(key);
  const pod = Object.assign(clock, {
    /** @type {"works" | "fails" | "hangs"} */
    store: "works",
    callMilliseconds: 0,
    calls: 0,
    /** @type {string[]} */
    codes: [],
    rowOf,
    stored: (key = "note") => decode(rowOf(key).data).count,
    /** What another pod hears when it asks for the room. */
    ask: () => answer(rowOf("note").holder.split("/")[1], 99),
    recover() {
      pod.store = "works";
      for (const resume of hung.splice(0)) resume();
    },
    /** Edits ten times a second. @param {Room<Counter>} room @param {number} seconds */
    async type(room, seconds) {
      let accepted = 0;
      for (let count = 0; count < seconds * 10; count += 1) {
        if (edit(room)) accepted += 1;
        await clock.pass(100);
      }
      return accepted;
    },
  });
  /** @type {<T>(action: () => T) => Promise<T>} */
  const call = async (action) => {
    pod.calls += 1;
    if (pod.store === "fails") throw new Error("the store is down");
    if (pod.store === "hangs") await new Promise((resolve) => hung.push(() => resolve(0)));
    const delay = pod.callMilliseconds;
    if (delay > 0) await new Promise((resolve) => clock.timer(delay, () => resolve(0)));
    return action();
  };
  const rooms = await startRooms(
    {
      store: {
        claim: (key, from, to) =>
          call(() => {
            if (!rows.has(key)) rows.set(key, { holder: "" });
            if (["", from].includes(rowOf(key).holder)) rowOf(key).holder = to;
            return rowOf(key).holder;
          }),
        load: (key) => call(() => rowOf(key).data ?? null),
        save: (key, holder, _version, data) =>
          call(() => rowOf(key).holder === holder && Boolean(rows.set(key, { holder, data }))),
        delete: (key) => call(() => Boolean(rows.set(key, { holder: "" }))),
      },
      load: decode,
      serialize: JSON.stringify,
      onError: ({ code }) => void pod.codes.push(code),
      ...options,
    },
    {
      now: () => clock.now,
      timer: clock.timer,
      async listen(listening) {
        answer = listening.answer;
        return { address: "10.0.0.2:7410", close() {} };
      },
      connect: () => assert.fail("there is no other pod"),
    },
  );
  return Object.assign(pod, { rooms });
}

for (const outage of OUTAGES) {
  test(`if the store ${outage}, a pod that ends loses 12 s of edits, and says so`, async () => {
    const pod = await startPod();
    const room = await pod.rooms.open("note");
    pod.store = outage;
    assert.equal(await pod.type(room, 40), 120);
    const closed = assert.rejects(pod.rooms.close(1), { code: "Unsaved", message: /"note"/ });
    await Promise.all([closed, pod.pass(1000)]);
    assert.equal(pod.codes.filter((code) => code === "SaveOverdue").length, 1);
  });

  test(`if the store ${outage}, users are told, and return when a save succeeds`, async () => {
    const pod = await startPod();
    const room = await pod.rooms.open("note");
    /** @type {number[]} */
    const releases = [];
    room.onRelease(() => releases.push(pod.now));
    pod.store = outage;
    const accepted = await pod.type(room, 20);
    assert.deepEqual(releases, [12_000]);
    const early = pod.rooms.open("note");
    const refused = assert.rejects(early, { code: "Busy", message: /not saved yet/ });
    await Promise.all([refused, pod.pass(12_000)]);
    const late = pod.rooms.open("note");
    await pod.pass(1000);
    pod.recover();
    await pod.pass(2000);
    assert.deepEqual([pod.stored(), (await late).state.count], [accepted, accepted]);
    assert.equal(await pod.type(await late, 20), 200);
  });

  test(`if the store ${outage}, the next pod gets the room only once it is saved`, async () => {
    const pod = await startPod();
    const room = await pod.rooms.open("note");
    pod.store = outage;
    const accepted = await pod.type(room, 20);
    assert.deepEqual((await Promise.all([pod.ask(), pod.pass(500)]))[0], { isFree: false });
    const closed = pod.rooms.close();
    await pod.pass(20_000);
    pod.recover();
    await Promise.all([closed, pod.pass(2000)]);
    assert.deepEqual([pod.stored(), pod.rowOf("note").holder], [accepted, ""]);
  });

  test(`if the store ${outage} for 7 s again and again, nobody is disconnected`, async () => {
    const pod = await startPod();
    const room = await pod.rooms.open("note");
    for (let round = 0; round < 4; round += 1) {
      pod.store = outage;
      assert.equal(await pod.type(room, 7), 70);
      pod.recover();
      assert.equal(await pod.type(room, 2.5), 25);
    }
  });

  test(`if the store ${outage}, readers stay until an edit cannot be saved`, async () => {
    const pod = await startPod();
    const room = await pod.rooms.open("note");
    pod.store = outage;
    await pod.pass(60_000);
    assert.deepEqual(pod.codes, []);
    assert.equal(await pod.type(room, 20), 120);
  });

  test(`if the store ${outage}, short visits gain no time`, async (context) => {
    const unload = context.mock.fn();
    const pod = await startPod({ unload, saveSeconds: 3600 });
    const visit = async () => {
      const [room] = await Promise.all([pod.rooms.open("note"), pod.pass(0)]);
      assert.ok(edit(room));
      room.leave();
    };
    await visit();
    pod.store = outage;
    // The first save is due when the room has been idle for 5 s.
    await pod.pass(14_900);
    await visit();
    await pod.pass(100);
    await Promise.all([assert.rejects(pod.rooms.open("note"), { code: "Busy" }), pod.pass(12_000)]);
    assert.equal(unload.mock.callCount(), 0);
    pod.recover();
    await pod.pass(2000);
    assert.deepEqual([pod.stored(), unload.mock.callCount()], [2, 1]);
  });
}

test("a save is overdue also if it waits behind another call that hangs", async () => {
  const pod = await startPod();
  const room = await pod.rooms.open("note");
  pod.store = "hangs";
  // A higher token makes the pod read its claim.
  pod.rooms.open("note", { headers: { "slotmesh-token": "1" } }).catch(() => {});
  assert.deepEqual([await pod.type(room, 40), pod.codes], [120, ["SaveOverdue"]]);
});

test("a room that cannot be serialized refuses edits, and the others do not", async () => {
  const serialize = (/** @type {Counter} */ state) =>
    state.count < 0 ? assert.fail("a bug") : JSON.stringify(state);
  const pod = await startPod({ serialize });
  const [broken, sound] = [await pod.rooms.open("broken"), await pod.rooms.open("note")];
  broken.change((state) => void (state.count = -1));
  assert.deepEqual([await pod.type(sound, 20), edit(broken)], [200, false]);
});

test("saves that take 9 s each disconnect nobody", async () => {
  const pod = await startPod();
  const room = await pod.rooms.open("note");
  pod.callMilliseconds = 9000;
  assert.equal(await pod.type(room, 60), 600);
});

test("with a long interval, a failed save is tried again before it is overdue", async () => {
  const pod = await startPod({ saveSeconds: 60 });
  const room = await pod.rooms.open("note");
  pod.store = "fails";
  assert.equal(await pod.type(room, 65), 650);
  pod.recover();
  assert.equal(await pod.type(room, 20), 200);
});

test("the failed save of an idle room is tried again although its editor returns", async () => {
  const pod = await startOutage({ saveSeconds: 60 });
  await pod.pass(5100);
  pod.recover();
  assert.equal(await pod.type(await pod.rooms.open("key-0"), 20), 200);
});

test("a process that has stalled tries to save before it disconnects anybody", async () => {
  const pod = await startPod();
  const room = await pod.rooms.open("note");
  pod.callMilliseconds = 50;
  edit(room);
  await pod.pass(0);
  pod.now += 30_000;
  assert.deepEqual([await pod.type(room, 1), pod.codes], [10, []]);
});

test("an overdue save closes the streams that have no listener", async () => {
  const pod = await startPod();
  const connections = {
    socket: new PassThrough(),
    events: Object.assign(new PassThrough(), { headersSent: true }),
    unanswered: Object.assign(new PassThrough(), { headersSent: false }),
    answered: Object.assign(new PassThrough(), { headersSent: true }).end(),
  };
  for (const connection of Object.values(connections)) {
    await pod.rooms.open("note", undefined, connection);
  }
  const watched = new PassThrough();
  const room = await pod.rooms.open("note", undefined, watched);
  room.onRelease(() => {});
  pod.store = "fails";
  await pod.type(room, 13);
  const all = Object.entries({ ...connections, watched });
  const closed = all.filter(([, connection]) => connection.destroyed);
  assert.deepEqual(closed.map(([name]) => name), ["socket", "events"]);
});

test("a room that refuses edits retries every 2 s, and more often once the pod ends", async () => {
  const pod = await startPod();
  const room = await pod.rooms.open("note");
  Object.assign(pod, { store: "fails", calls: 0 });
  await pod.type(room, 60);
  assert.equal(pod.calls, 30);
  await Promise.all([assert.rejects(pod.rooms.close(10)), pod.pass(10_000)]);
  assert.equal(pod.calls, 30 + 17);
});

test("`saved` waits for a save that has the edit, and calls share saves", async () => {
  const pod = await startPod({ saveSeconds: 3600 });
  const room = await pod.rooms.open("note");
  Object.assign(pod, { callMilliseconds: 100, calls: 0 });
  await room.saved();
  /** @type {number[][]} */
  const results = [];
  for (let count = 0; count < 4; count += 1) {
    edit(room);
    void room.saved().then(() => results.push([pod.now, pod.stored()]));
    await pod.pass(10);
  }
  await pod.pass(1000);
  assert.deepEqual([results, pod.calls], [[[100, 1], [200, 4], [200, 4], [200, 4]], 2]);
});

for (const outage of OUTAGES) {
  test(`if the store ${outage}, \`saved\` outlasts 3 s of that, and gives up at 12 s`, async () => {
    const pod = await startPod({ saveSeconds: 3600 });
    const room = await pod.rooms.open("note");
    Object.assign(pod, { store: outage, calls: 0 });
    /** @type {Promise<unknown>[]} */
    const calls = [];
    for (let count = 1; count <= 30; count += 1) {
      edit(room);
      calls.push(room.saved().then(() => assert.ok(pod.stored() >= count)));
      await pod.pass(100);
    }
    assert.ok(pod.calls <= 7, `${pod.calls} calls`);
    pod.recover();
    await Promise.all([...calls, pod.pass(500)]);
    pod.store = outage;
    edit(room);
    const failed = assert.rejects(room.saved(), { code: "Unsaved", message: /after 12 s/ });
    await Promise.all([failed, pod.pass(12_000)]);
    assert.equal(edit(room), false);
  });
}

test("`saved` resolves with the last save of a release, but not for a refused edit", async () => {
  const pod = await startPod();
  const room = await pod.rooms.open("note");
  pod.callMilliseconds = 100;
  edit(room);
  void pod.ask();
  const stored = room.saved().then(() => pod.stored());
  edit(room);
  const refused = assert.rejects(room.saved(), { code: "Unsaved", message: /refused an edit/ });
  assert.equal((await Promise.all([stored, refused, pod.pass(1000)]))[0], 1);
});

test("`saved` rejects if the room is lost or deleted, or a library's edit is late", async () => {
  let changed = () => {};
  const pod = await startPod({
    load(data, _key, callback) {
      changed = callback;
      return decode(data);
    },
  });
  const lost = await pod.rooms.open("lost");
  pod.rowOf("lost").holder = "10.0.0.1:7410/another";
  edit(lost);
  await assert.rejects(lost.saved(), { code: "Unsaved", message: /no longer names/ });
  const deleted = await pod.rooms.open("deleted");
  edit(deleted);
  await pod.rooms.delete("deleted");
  await assert.rejects(deleted.saved(), { code: "Unsaved", message: /was deleted/ });
  const late = await pod.rooms.open("late");
  await pod.rooms.close();
  changed();
  await assert.rejects(late.saved(), { code: "Unsaved", message: /after the release/ });
});

/** Each of its rooms has an unsaved edit and no user. @param {Partial<Options<Counter>>} options */
async function startOutage(options, count = 1) {
  const pod = await startPod(options);
  for (let number = 0; number < count; number += 1) {
    const room = await pod.rooms.open(`key-${number}`);
    edit(room);
    room.leave();
  }
  pod.store = "fails";
  return pod;
}

test("while saves fail, `onError` hears of each room every 30 s", async () => {
  /** @type {unknown[]} */
  const keys = [];
  const pod = await startOutage({ onError: ({ code, key }) => keys.push(`${code} ${key}`) }, 2);
  await pod.pass(60_000);
  const codes = ["SaveFailed", "SaveOverdue", "SaveFailed"];
  assert.deepEqual(keys, codes.flatMap((code) => [`${code} key-0`, `${code} key-1`]));
});

test("while saves fail, the log does not grow with the number of rooms", async (context) => {
  const { mock } = context.mock.method(console, "error", () => {});
  const pod = await startOutage({ onError: undefined }, 20);
  await pod.pass(60_000);
  assert.equal(mock.callCount(), 3);
  assert.match(mock.calls[1].arguments[0], /SaveOverdue: .*edits are refused/);
  assert.match(mock.calls[2].arguments[0], /SaveFailed: .*store is down.*19 similar/);
});
