// One key in virtual time: three pods that run the real package, two routers whose maps come late,
// two editors who never send an edit twice, and a store with slow saves.
import { Buffer } from "node:buffer";
import { EventEmitter } from "node:events";
import { setImmediate } from "node:timers/promises";
import { startRooms } from "../src/rooms.js";

/** @import { RoomError, Rooms, Store } from "slotmesh" */
/** @import { Listening, Reply, System } from "../src/system.js" */

/** @typedef {"move" | "ends" | "rise" | "fall" | "deselected" | "crash" | "node" | "pause"} Step */
/**
 * @typedef {object} Case
 * @property {Step[]} steps What can happen to the key.
 * @property {[number, number]} apart The least and the most milliseconds between two steps.
 * @property {boolean} [isBlocked] Pods cannot reach each other.
 * @property {boolean} [isBehind] One router gets each map 5 s late.
 * @property {boolean} [storeFails] Calls fail, and some of those take effect later.
 */
/**
 * @typedef {object} Pod
 * @property {string} host
 * @property {"up" | "paused" | "refuses" | "silent"} state
 * @property {Rooms<number[]>} rooms
 * @property {Listening["answer"]} answer
 */
/** @typedef {{ number: number, owner: Pod, token: number, previous?: Pod }} Route */

const END = 16_000;
const MAX_EVENTS = 1_000_000;

/** @param {number} seed @returns {(least?: number, most?: number) => number} */
function generator(seed) {
  return (least = 0, most = 1) => {
    seed = (seed + 0x9e3779b9) | 0;
    let bits = Math.imul(seed ^ (seed >>> 16), 0x21f0aaad);
    bits = Math.imul(bits ^ (bits >>> 15), 0x735a2d97);
    return least + (((bits ^ (bits >>> 15)) >>> 0) / 2 ** 32) * (most - least);
  };
}

/** @param {Uint8Array | null | undefined} data @returns {number[]} */
const decode = (data) => (data ? JSON.parse(Buffer.from(data).toString()) : []);

/** @param {Case} setting @param {number} seed */
export async function play(setting, seed) {
  const [plan, luck] = [generator(seed), generator(~seed)];
  /** @type {<T>(items: T[]) => T} */
  const choose = (items) => items[Math.floor(plan(0, items.length))];
  let now = 0;
  /** @type {{ at: number, pod?: Pod, callback?: () => void }[]} The next event is the last. */
  const events = [];
  /** @type {{ holder: string, version: number, data: Uint8Array | null }} */
  const row = { holder: "", version: 0, data: null };
  /** @type {{ token: number, pod: Pod }[]} An edit is its index here. */
  const accepted = [];
  /** @type {RoomError[]} */
  const errors = [];
  /** @type {Set<number>} The tokens under which a pod has failed. */
  const failed = new Set();
  /** @type {Map<string, Pod>} */
  const everyPod = new Map();
  /** @type {Set<{ router: number, route: Route, end(): void }>} */
  const streams = new Set();
  let takenFromUsers = 0;

  /** @param {number} delay @param {() => void} callback @param {Pod} [pod] */
  function timer(delay, callback, pod) {
    /** @type {(typeof events)[number]} */
    const event = { at: now + Math.ceil(delay), pod, callback };
    const place = events.findIndex((other) => other.at <= event.at);
    events.splice(place < 0 ? events.length : place, 0, event);
    return () => void (event.callback = undefined);
  }
  /** @param {number} delay @param {Pod} [pod] @returns {Promise<void>} */
  const sleep = (delay, pod) => new Promise((resolve) => timer(delay, resolve, pod));

  /** @type {<T>(pod: Pod, time: number, action: () => T) => Promise<T>} */
  const callStore = async (pod, time, action) => {
    if (setting.storeFails && luck() < 0.25) {
      if (luck() < 0.5) timer(luck(0, 4000), action);
      await sleep(time, pod);
      throw new Error("timed out");
    }
    await sleep(time * 0.9);
    const result = action();
    await sleep(time * 0.1, pod);
    return result;
  };

  /** @param {Pod} pod @returns {Store} */
  const storeOf = (pod) => ({
    claim: (_key, from, to) =>
      callStore(pod, luck(2, 20), () => {
        if (["", from].includes(row.holder)) Object.assign(row, { holder: to, version: 0 });
        return row.holder;
      }),
    load: () => callStore(pod, luck(2, 20), () => row.data),
    save: (_key, claim, version, data) =>
      callStore(pod, luck() < 0.9 ? luck(20, 300) : luck(300, 3000), () => {
        if (row.holder !== claim || row.version > version) return false;
        Object.assign(row, { version, data });
        return true;
      }),
  });

  /** @param {Pod} pod @returns {System} */
  const systemOf = (pod) => ({
    now: () => now,
    timer: (delay, callback) => timer(delay, callback, pod),
    async listen({ answer }) {
      pod.answer = answer;
      const close = () => (pod.state = seed % 2 === 0 ? "silent" : "refuses");
      return { address: `${pod.host}:7410`, close };
    },
    ask: (address, id, token) =>
      new Promise((resolve) => {
        const holder = /** @type {Pod} */ (everyPod.get(address.split(":")[0]));
        /** @param {number} delay @param {Reply} what */
        const reply = (delay, what) => timer(delay, () => resolve(what), pod);
        const isBlocked = setting.isBlocked && holder !== pod;
        if (isBlocked || holder.state === "silent") return reply(300, "silent");
        if (holder.state === "refuses") return reply(1, "refused");
        // A paused machine accepts no connections, and a paused process does.
        if (holder.state === "paused" && seed % 2 === 0) return reply(300, "silent");
        reply(1000, "mute");
        timer(1, async () => reply(1, (await holder.answer(id, token)) ? "free" : "held"), holder);
      }),
  });

  async function startPod() {
    const pod = /** @type {Pod} */ ({ host: `10.0.0.${everyPod.size + 1}`, state: "up" });
    everyPod.set(pod.host, pod);
    const onError = (/** @type {RoomError} */ error) => void errors.push(error);
    const options = { store: storeOf(pod), load: decode, serialize: JSON.stringify, onError };
    pod.rooms = await startRooms(options, systemOf(pod));
    return pod;
  }

  const pods = [await startPod(), await startPod(), await startPod()];
  /** @type {Route} */
  let map = { number: 0, owner: pods[0], token: 1000 };
  const routers = [map, map];

  /** @param {Pod} owner @param {number} token @param {Pod} [previous] */
  function publish(owner, token, previous) {
    const next = (map = { number: map.number + 1, owner, token, previous });
    for (const router of [0, 1]) {
      const behind = setting.isBehind && router === 1 ? 5000 : 0;
      timer(behind + plan(0, plan() < 0.15 ? 2500 : 50), () => {
        if (next.number < routers[router].number) return;
        routers[router] = next;
        for (const stream of streams) {
          const hasMoved = stream.route.owner !== owner || stream.route.token !== token;
          if (stream.router === router && hasMoved) stream.end();
        }
      });
    }
  }

  async function change() {
    for (await sleep(plan(...setting.apart)); now < END - 2000; ) {
      const { owner: old, token, previous } = map;
      const [next, step] = [choose(pods.filter((pod) => pod !== old)), choose(setting.steps)];
      if (["ends", "deselected", "crash", "node"].includes(step)) {
        pods[pods.indexOf(old)] = await startPod();
      }
      if (step === "rise") publish(old, token + 16, previous);
      if (step === "fall") publish(next, token - 40);
      if (step === "deselected") publish(next, token + 16);
      if (step === "move" || step === "ends") publish(next, token + 16, old);
      if (step === "ends") timer(plan(0, 3000), () => void old.rooms.close(60));
      if (step === "crash" || step === "node" || step === "pause") {
        old.state = step === "crash" ? "refuses" : step === "node" ? "silent" : "paused";
        failed.add(token);
        await sleep(step === "crash" ? 20 : 700);
        publish(next, token + 16);
      }
      if (step === "pause") {
        await sleep(plan(200, 3000));
        old.state = "up";
        publish(old, token + 32, next);
      }
      await sleep(plan(...setting.apart));
    }
  }

  /** One connection of an editor. */
  async function visit() {
    const router = Math.floor(luck(0, 2));
    const route = routers[router];
    const { owner: pod, token, previous } = route;
    const socket = Object.assign(new EventEmitter(), { destroyed: false });
    let isOpen = true;
    const end = () => {
      isOpen = false;
      streams.delete(stream);
      timer(1, () => Object.assign(socket, { destroyed: true }).emit("close"), pod);
    };
    const stream = { router, route, end };
    streams.add(stream);
    const headers = {
      "slotmesh-token": String(token),
      "slotmesh-previous-owner": previous && `${previous.host}:1234`,
    };
    /** @type {import("slotmesh").Room<number[]> | undefined} */
    let room;
    const serve = async () => {
      room = await pod.rooms.open("key", { headers }, socket);
      room.onRelease(() => {
        if (isOpen && token === map.token) takenFromUsers += 1;
        // Messages still arrive after a socket was told to close.
        timer(50, end);
      });
    };
    timer(1, () => void serve().catch(end), pod);
    while (isOpen && now < END) {
      if (pod.state === "up") {
        room?.change((edits) => edits.push(accepted.push({ token, pod }) - 1));
      }
      await sleep(room ? luck(50, 450) : 20);
    }
    end();
  }

  async function edit() {
    while (now < END) {
      await visit();
      await sleep(luck(0, 1) < 0.5 ? 1 : luck(50, 1000));
    }
  }

  const actors = Promise.all([change(), edit(), edit()]);
  // It ends only when each pod that runs has let go of the key, and has no timer left.
  for (let count = 0; events.length > 0; count += 1) {
    if (count > MAX_EVENTS) throw new Error(`seed ${seed} does not come to rest`);
    const event = /** @type {(typeof events)[number]} */ (events.pop());
    const { at, pod, callback } = event;
    if (!callback) continue;
    now = at;
    if (pod?.state === "paused") {
      const later = () => event.callback?.();
      timer(100, later, pod);
    } else if (!pod || pod.state === "up") {
      callback();
      await setImmediate();
    }
  }
  await actors;

  const stored = new Set(decode(row.data));
  const reported = new Set(errors.flatMap((error) => decode(error.data)));
  const lost = [...accepted.entries()]
    .filter(([edit]) => !stored.has(edit))
    .map(([edit, { token, pod }]) => ({
      edit,
      isOfFailedPod: failed.has(token),
      isSilent: !reported.has(edit) && pod.state === "up",
    }));
  const codes = errors.map((error) => error.code);
  return { accepted: accepted.length, lost, codes, takenFromUsers };
}
