// A few keys of one slot in virtual time: three pods that run the real package, two routers whose
// maps come late, editors who never send an edit twice, and a store with slow saves.
import { Buffer } from "node:buffer";
import { EventEmitter } from "node:events";
import { setImmediate } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { startRooms } from "../src/rooms.js";
import { deletionStamp, reclaimer, stamp } from "../src/stores.js";

/** @import { RoomError, Rooms, Store } from "slotmesh" */
/** @import { Answer, Listening, Outcome, System } from "../src/system.js" */

/**
 * @typedef {"move" | "ends" | "rise" | "fall" | "deselected" | "crash" | "node" | "pause"
 *   | "delete" | "failover" | "outage"} Step
 */
/**
 * @typedef {object} Case
 * @property {Step[]} steps What can happen to the key.
 * @property {[number, number]} apart The least and the most milliseconds between two steps.
 * @property {boolean} [isBlocked] Pods cannot reach each other.
 * @property {boolean} [isBehind] One router gets each map 5 s late.
 * @property {boolean} [storeFails] Calls fail, and some of those take effect later.
 * @property {boolean} [awaitsSaves] Editors call `saved` after each edit.
 * @property {number} [turn] The most milliseconds for a turn of a pod's event loop, in each of
 *   which it accepts one connection and begins one save.
 * @property {number} [query] The most milliseconds for a claim or a load.
 * @property {number} [keys] With more than one, each has one slow editor instead of two.
 * @property {number} [stretch] How many times longer the run is.
 */
/**
 * @typedef {object} Pod
 * @property {string} host
 * @property {"up" | "paused" | "refuses" | "silent"} state
 * @property {number} turn
 * @property {number} acceptedAt When it will have accepted the last connection of its backlog.
 * @property {number} savedAt When it will have begun the last save of its backlog.
 * @property {Set<() => void>} resets One for each connection to its port.
 * @property {Rooms<number[]>} rooms
 * @property {Listening["answer"]} answer
 */
/** @typedef {{ holder: string, version: bigint, data: Uint8Array | null }} Row */
/** @typedef {{ number: number, owner: Pod, token: number, previous?: Pod }} Route */

const RUN_MILLISECONDS = 16_000;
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
  const { turn = 0, stretch = 1 } = setting;
  // The store of every other pair of seeds is quick, so that the asks come all at once.
  const query = seed % 4 < 2 ? (setting.query ?? 20) : 20;
  /** In some runs the editors only read at first, so that a new room moves unchanged. */
  const editFrom = seed % 5 === 0 ? 3000 : 0;
  const keys = Array.from({ length: setting.keys ?? 1 }, (_, number) => `key-${number}`);
  const endAt = RUN_MILLISECONDS * stretch;
  let now = 0;
  /** @type {{ at: number, pod?: Pod, callback?: () => void }[]} The next event is the last. */
  const events = [];
  /** @type {Map<string, Row>} */
  const rows = new Map();
  /** @type {{ at: number, key: string, before?: Row }[]} What a failover can undo. */
  const writes = [];
  let failovers = 0;
  let outageEndsAt = 0;
  /** First saves of a room that a failover has undone. */
  let undoneBirths = 0;
  /** Saves that lacked an edit which the store had. */
  let overwrites = 0;
  /** @type {{ token: number, pod: Pod }[]} An edit is its index here. */
  const accepted = [];
  /** @type {Set<number>} Each new room begins with a negative number, and users saw these. */
  const births = new Set();
  let made = 0;
  /** Edits below `gone` must not be seen again, and those below `forfeit` may be deleted too. */
  const deleted = { gone: 0, forfeit: 0, tries: 0, cameBack: 0 };
  const isGone = (/** @type {number} */ edit) => edit >= 0 && edit < deleted.gone;
  /** @type {RoomError[]} */
  const errors = [];
  /** @type {Set<number>} The tokens under which a pod has failed. */
  const failed = new Set();
  /** @type {Map<string, Pod>} */
  const everyPod = new Map();
  /** @type {Set<{ router: number, route: Route, end(): void }>} */
  const streams = new Set();
  let takenFromUsers = 0;
  /** @type {number[]} The edits for which `saved` has resolved. */
  const durable = [];

  /** @param {number} delay @param {() => void} callback @param {Pod} [pod] */
  function timer(delay, callback, pod) {
    /** @type {(typeof events)[number]} */
    const event = { at: now + Math.ceil(delay), pod, callback };
    if (pod?.turn) event.at = Math.ceil(event.at / pod.turn) * pod.turn;
    const place = events.findIndex((other) => other.at <= event.at);
    events.splice(place < 0 ? events.length : place, 0, event);
    return () => void (event.callback = undefined);
  }
  /** @param {number} delay @param {Pod} [pod] @returns {Promise<void>} */
  const sleep = (delay, pod) => new Promise((resolve) => timer(delay, resolve, pod));

  /** @type {<T>(pod: Pod, time: number, action: () => T) => Promise<T>} */
  const callStore = async (pod, time, action) => {
    // In an outage, the store of every other seed hangs.
    if (now < outageEndsAt && seed % 2 === 0) await sleep(outageEndsAt - now);
    if (now < outageEndsAt || (setting.storeFails && luck() < 0.25)) {
      if (luck() < 0.5) timer(luck(0, 4000), action);
      await sleep(time, pod);
      throw new Error("timed out");
    }
    await sleep(time * 0.9);
    const result = action();
    await sleep(time * 0.1, pod);
    return result;
  };

  /** @param {string} key @returns {Row} */
  const rowOf = (key) => rows.get(key) ?? { holder: "", version: 0n, data: null };
  /** @param {string} key @param {Partial<Row>} fields */
  function write(key, fields) {
    writes.push({ at: now, key, before: rows.get(key) });
    rows.set(key, { ...rowOf(key), ...fields });
    return true;
  }
  /** @param {string} key */
  function read(key) {
    const { holder, version, data } = rowOf(key);
    return { holder, version: String(version), hasData: data !== null, server: String(failovers) };
  }

  /** A replica takes over that lacks the writes of the last seconds. */
  function failOver() {
    const since = now - plan(0, 9000);
    const undone = writes.splice(0).filter(({ at }) => at >= since);
    for (const { key, before } of undone.reverse()) {
      if (rowOf(key).data && !before?.data) undoneBirths += 1;
      if (before) rows.set(key, before);
      else rows.delete(key);
    }
    failovers += 1;
  }

  /** @param {Pod} pod @returns {Store} */
  const storeOf = (pod) => ({
    claim: (key, from, to) =>
      callStore(pod, luck(2, query), () => {
        const { holder, version } = rowOf(key);
        const negative = version > 0n ? -version : version;
        if (["", from].includes(holder)) write(key, { holder: to, version: negative });
        return rowOf(key).holder;
      }),
    load: (key, offer) =>
      callStore(pod, luck(2, query), () => {
        const readAgain = () => callStore(pod, luck(2, query), () => read(key));
        /** @type {Parameters<typeof reclaimer>[2]} */
        const replace = (found, holder, version) =>
          callStore(pod, luck(2, query), () => {
            const isSame = isDeepStrictEqual({ ...read(key), server: found.server }, found);
            return isSame && write(key, { holder, version: BigInt(version) });
          });
        offer?.(reclaimer(read(key), readAgain, replace));
        return rowOf(key).data;
      }),
    save(key, claim, number, data) {
      const time = luck() < 0.9 ? luck(20, 300 + query) : luck(300, 3000 + 3 * query);
      pod.savedAt = Math.max(now, pod.savedAt) + pod.turn;
      return callStore(pod, pod.savedAt - now + time, () => {
        const [row, version] = [rowOf(key), BigInt(stamp(claim, number))];
        if (row.holder !== claim || row.version > version) return false;
        const edits = new Set(decode(data));
        if (!decode(row.data).every((edit) => edits.has(edit))) overwrites += 1;
        if ([...edits].some(isGone)) deleted.cameBack += 1;
        return write(key, { version, data });
      });
    },
    delete: (key, claim) =>
      callStore(pod, luck(2, 300), () => {
        if (rowOf(key).holder !== claim) return false;
        write(key, { holder: "", version: BigInt(deletionStamp(claim)), data: null });
        // A failover that undoes a deletion brings the room back, whatever the pods do.
        writes.length = 0;
        return true;
      }),
  });

  /** @param {Pod} pod @param {Pod["state"]} state */
  function endProcess(pod, state) {
    pod.state = state;
    for (const reset of pod.resets) reset();
  }

  /** @param {Pod} pod @returns {System} */
  const systemOf = (pod) => ({
    now: () => now,
    timer: (delay, callback) => timer(delay, callback, pod),
    async listen({ answer }) {
      pod.answer = answer;
      const close = () => endProcess(pod, seed % 2 === 0 ? "silent" : "refuses");
      return { address: `${pod.host}:7410`, close };
    },
    connect(address, { onAccepted, onAnswer, onEnd }) {
      const holder = /** @type {Pod} */ (everyPod.get(address.split(":")[0]));
      let isOpen = true;
      const close = () => {
        isOpen = false;
        holder.resets.delete(reset);
      };
      /** @param {number} delay @param {() => void} callback */
      const tell = (delay, callback) => void timer(delay, () => isOpen && callback(), pod);
      /** @param {number} delay @param {Outcome} outcome */
      const end = (delay, outcome) => tell(delay, () => (close(), onEnd(outcome)));
      const reset = () => end(1, "accepted");
      // A paused machine accepts no connections, and a paused process does.
      const isSilent = holder.state === "silent" || (holder.state === "paused" && seed % 2 === 0);
      if (isSilent || (setting.isBlocked && holder !== pod)) end(300, "silent");
      else if (holder.state === "refuses") end(1, "refused");
      else holder.resets.add(reset);
      if (!holder.resets.has(reset)) return { send() {}, close };

      tell(1, onAccepted);
      holder.acceptedAt = Math.max(now, holder.acceptedAt) + holder.turn;
      const accepting = sleep(holder.acceptedAt - now, holder);
      /** @type {Answer[]} */
      const answers = [];
      let answered = accepting;
      return {
        send(id, token) {
          const read = accepting.then(() => sleep(1, holder));
          const answer = read.then(() => holder.answer(id, token));
          answered = answered.then(async () => {
            answers.push(await answer);
            tell(1, () => onAnswer(/** @type {Answer} */ (answers.shift())));
          });
        },
        close,
      };
    },
  });

  async function startPod() {
    const pod = /** @type {Pod} */ ({ host: `10.0.0.${everyPod.size + 1}`, state: "up" });
    Object.assign(pod, { acceptedAt: 0, savedAt: 0, resets: new Set() });
    pod.turn = Math.floor(luck(turn / 2, turn));
    everyPod.set(pod.host, pod);
    const onError = (/** @type {RoomError} */ error) => void errors.push(error);
    const load = (/** @type {Uint8Array | null} */ data) => (data ? decode(data) : [-++made]);
    const options = { store: storeOf(pod), load, serialize: JSON.stringify, onError };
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

  /** Any pod deletes the first key, and tries until that succeeds. */
  async function remove() {
    const gone = accepted.length;
    do deleted.tries += 1;
    while (await choose(pods).rooms.delete(keys[0]).then(() => false, () => true));
    Object.assign(deleted, { gone, forfeit: accepted.length });
  }

  async function change() {
    for (await sleep(plan(...setting.apart)); now < endAt - 2000; ) {
      const { owner: old, token, previous } = map;
      const [next, step] = [choose(pods.filter((pod) => pod !== old)), choose(setting.steps)];
      if (["ends", "deselected", "crash", "node"].includes(step)) {
        pods[pods.indexOf(old)] = await startPod();
      }
      if (step === "delete") await remove();
      if (step === "failover") failOver();
      if (step === "outage" && now >= outageEndsAt) outageEndsAt = now + plan(5000, 30_000);
      if (step === "rise") publish(old, token + 16, previous);
      if (step === "fall") publish(next, token - 40);
      if (step === "deselected") publish(next, token + 16);
      if (step === "move" || step === "ends") publish(next, token + 16, old);
      if (step === "ends") timer(plan(0, 3000), () => void old.rooms.close(60));
      if (step === "crash" || step === "node" || step === "pause") {
        if (step === "crash") endProcess(old, "refuses");
        else old.state = step === "node" ? "silent" : "paused";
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

  /** One connection of an editor. @param {string} key */
  async function visit(key) {
    const router = Math.floor(luck(0, 2));
    const route = routers[router];
    const { owner: pod, token, previous } = route;
    const socket = Object.assign(new EventEmitter(), { destroyed: false });
    let isOpen = true;
    let wake = () => {};
    const end = () => {
      isOpen = false;
      wake();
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
      room = await pod.rooms.open(key, { headers }, socket);
      wake();
      births.add(room.state[0]);
      // A copy whose claim the store has forgotten learns of a deletion only at its next save.
      if (failovers === 0 && room.state.some(isGone)) deleted.cameBack += 1;
      room.onRelease(() => {
        if (isOpen && token === map.token) takenFromUsers += 1;
        // Messages still arrive after a socket was told to close.
        timer(50, end);
      });
    };
    timer(1, () => void serve().catch(end), pod);
    while (isOpen && now < endAt) {
      if (pod.state === "up" && now >= editFrom) {
        const edit = accepted.length;
        room?.change((edits) => edits.push(accepted.push({ token, pod }) - 1));
        if (setting.awaitsSaves) room?.saved().then(() => durable.push(edit), () => {});
      }
      if (room) await sleep(keys.length * luck(50, 450));
      else await new Promise((resolve) => timer(endAt - now, (wake = () => resolve(undefined))));
    }
    end();
  }

  /** @param {string} key */
  async function edit(key) {
    while (now < endAt) {
      await visit(key);
      await sleep(luck(0, 1) < 0.5 ? 1 : luck(50, 1000));
    }
  }

  const editors = keys.length > 1 ? keys : [...keys, ...keys];
  const actors = Promise.all([change(), ...editors.map(edit)]);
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

  const stored = new Set([...rows.values()].flatMap((row) => decode(row.data)));
  const reported = new Set(errors.flatMap((error) => decode(error.data)));
  const lost = [...accepted.entries()]
    .filter(([edit]) => !stored.has(edit) && edit >= deleted.forfeit)
    .map(([edit, { token, pod }]) => ({
      edit,
      wasSaved: durable.includes(edit),
      isOfFailedPod: failed.has(token),
      isSilent: !reported.has(edit) && pod.state === "up",
    }));
  const codes = errors.map((error) => error.code);
  const cameBack = deleted.cameBack + [...stored].filter(isGone).length;
  // Each deletion, also one that seemed to fail, allows one new room.
  const madeTwice = Math.max(0, births.size - keys.length - deleted.tries - undoneBirths);
  const counts = { takenFromUsers, cameBack, madeTwice, overwrites, deleted: deleted.gone };
  return { accepted: accepted.length, durable: durable.length, lost, codes, ...counts };
}
