// The rooms of one process: which copy a request gets, and for how long it waits.
"use strict";

const { Buffer } = require("node:buffer");
const console = require("node:console");
const { Copy, RETRY_MILLISECONDS, deleteFailed } = require("./copy.js");
const { roomError } = require("./error.js");
const { createAsker } = require("./peers.js");
const { parseToken } = require("./system.js");

/** @import { Connection, Options, Room, RoomError, Rooms, RoutedRequest } from "./types" */
/** @import { System } from "./system.js" */

/** For how long a call waits. Longer than the patience with a holder that gives no answer. */
const WAIT_MILLISECONDS = 12_000;
const LOG_PAUSE_MILLISECONDS = 10_000;
const MAX_WAITING = 10_000;
const MAX_KEY_BYTES = 1024;
const MAX_SECONDS = 86_400;

/**
 * @template State
 * @param {Options<State>} options @param {System} system @returns {Promise<Rooms<State>>}
 */
async function startRooms(options, system) {
  checkOptions(options);
  const { host, port, saveSeconds = 2, maxRooms = 10_000 } = options;
  /** @type {Map<string, Copy<State>>} */
  const byKey = new Map();
  /** @type {Map<string, Copy<State>>} */
  const byId = new Map();
  /** @type {Set<string>} Keys for which the store may still name a copy that is gone. */
  const leftKeys = new Set();
  /** @type {Set<Promise<void>>} */
  const withdrawals = new Set();
  let waiting = 0;
  let isClosed = false;
  let closeDeadline = 0;
  const log = createLog(system);

  /** @param {RoomError} error */
  async function report(error) {
    try {
      if (options.onError) await options.onError(error);
      else log(error);
    } catch (thrown) {
      console.error("slotmesh: `onError` has thrown", thrown, "for", error);
    }
  }

  /** @param {string} id @param {number} token */
  const answer = async (id, token) => byId.get(id)?.answer(token) ?? { isFree: true };
  const listener = await system.listen({ host, port, answer, report });
  const { address } = listener;
  const ask = createAsker(system);
  const pod = { options, system, address, ask, report, saveMilliseconds: saveSeconds * 1000 };

  /** @param {Copy<State>} copy */
  function forget(copy) {
    byKey.delete(copy.key);
    byId.delete(copy.id);
    if (copy.mayBeNamed) leftKeys.add(copy.key);
    // In a long outage, each key that is asked for would add one.
    const [oldest] = leftKeys;
    if (leftKeys.size > maxRooms) leftKeys.delete(oldest);
    if (isClosed) windUp([copy.key]);
  }

  /**
   * A claim that outlasts the port would look like that of a crash, and hold up the next pod.
   * @param {string[]} keys
   */
  function windUp(keys) {
    for (const key of keys) {
      if (byKey.has(key) || !leftKeys.delete(key)) continue;
      const withdrawal = withdraw(key).then(() => {
        withdrawals.delete(withdrawal);
        windUp([]);
      });
      withdrawals.add(withdrawal);
    }
    if (byKey.size === 0 && withdrawals.size === 0) listener.close();
  }

  /**
   * Empties this process's claim of a key that has no copy here. Gives up at `close`'s deadline.
   * @param {string} key @returns {Promise<void>}
   */
  function withdraw(key) {
    return new Promise((resolve) => {
      const cancel = system.timer(Math.max(0, closeDeadline - system.now()), resolve);
      const attempt = async () => {
        try {
          const holder = await options.store.claim(key, "", "");
          if (holder.startsWith(`${address}/`)) await options.store.claim(key, holder, "");
        } catch {
          const hasTime = system.now() + RETRY_MILLISECONDS < closeDeadline;
          if (hasTime) return void system.timer(RETRY_MILLISECONDS, attempt);
        }
        cancel();
        resolve();
      };
      void attempt();
    });
  }

  /**
   * Waits for the next change of the key's copy, and starts one if there is none.
   * @param {string} key @param {number} deadline
   * @param {(copy: Copy<State>) => void} prepare Runs before a new copy does anything.
   * @param {Connection} [connection] Its end shows that the caller needs the copy no longer.
   * @returns {Promise<Copy<State>>}
   */
  async function waitFor(key, deadline, prepare, connection) {
    const known = byKey.get(key);
    if (known && system.now() >= deadline) {
      const text = `waited for ${WAIT_MILLISECONDS / 1000} s, and ${known.obstacle}`;
      throw roomError("Busy", text, { key });
    }
    if (waiting >= MAX_WAITING) {
      throw roomError("Overloaded", `${MAX_WAITING} requests wait: check the store`, { key });
    }
    if (!known && byKey.size >= maxRooms) {
      const text = `this process has ${maxRooms} rooms: run more pods, or raise \`maxRooms\``;
      throw roomError("Overloaded", text, { key });
    }
    const copy = known ?? new Copy(key, pod);
    let isWaiting = true;
    const stopWaiting = () => {
      if (isWaiting) copy.waiting -= 1;
      isWaiting = false;
    };
    // A socket that nobody serves yet stays half open when its client leaves.
    connection?.on("end", stopWaiting);
    connection?.on("close", stopWaiting);
    prepare(copy);
    const woken = copy.sleep(Math.max(0, deadline - system.now()));
    waiting += 1;
    copy.waiting += 1;
    if (!known) {
      byKey.set(key, copy);
      byId.set(copy.id, copy);
      void copy.run(() => forget(copy));
    }
    await woken;
    stopWaiting();
    waiting -= 1;
    connection?.off("end", stopWaiting);
    connection?.off("close", stopWaiting);
    return copy;
  }

  /** @param {string} key */
  function checkRunning(key) {
    if (isClosed) throw roomError("Closed", "this process is ending: try again", { key });
  }

  /** @type {Rooms<State>["open"]} */
  async function open(key, request, connection) {
    checkKey(key);
    checkConnection(connection);
    // Without a token, this pod could take the room from its owner, and then keep it.
    if (header(request, "slotmesh-fallback")) {
      const text = "this request has come by router.fallback, without a token: try again";
      throw roomError("Busy", text, { key });
    }
    const token = parseToken(header(request, "slotmesh-token"));
    const previousOwner = header(request, "slotmesh-previous-owner");
    const deadline = system.now() + WAIT_MILLISECONDS;
    /** @param {Copy<State>} copy */
    const route = (copy) => copy.follow({ token, previousOwner });
    for (;;) {
      checkRunning(key);
      if (hasEnded(connection)) throw roomError("Left", "the client has left", { key });
      const known = byKey.get(key);
      if (known?.phase === "open" && token <= known.token) return use(known, connection);
      const { failure } = await waitFor(key, deadline, route, connection);
      if (failure) throw failure;
    }
  }

  /** @type {Rooms<State>["delete"]} */
  async function remove(key) {
    checkKey(key);
    if (typeof options.store.delete !== "function") {
      throw roomError("BadOption", "this store cannot delete: give it the method `delete`");
    }
    const deadline = system.now() + WAIT_MILLISECONDS;
    /** @type {Copy<State> | undefined} The copy that has taken the order. */
    let deleter;
    for (;;) {
      checkRunning(key);
      const copy = await waitFor(key, deadline, (copy) => copy.delete() && (deleter = copy));
      if (copy !== deleter) continue;
      if (copy.deletion === "done") return;
      if (copy.deletion instanceof Error) throw copy.deletion;
      if (copy.failure) throw deleteFailed(key, copy.failure.cause);
    }
  }

  /** @type {Rooms<State>["close"]} */
  async function close(seconds = 25) {
    checkSeconds("the argument of `close`", seconds);
    const deadline = system.now() + seconds * 1000;
    isClosed = true;
    closeDeadline = deadline;
    const copies = [...byKey.values()];
    windUp([...leftKeys]);
    for (const copy of copies) copy.release();
    for (const copy of copies) {
      while (copy.phase !== "gone" && system.now() < deadline) {
        await copy.sleep(deadline - system.now());
      }
    }
    await Promise.all(withdrawals);
    const unsaved = copies.filter((copy) => copy.isUnsaved).map((copy) => copy.key);
    if (unsaved.length > 0) {
      const text =
        `not saved after ${seconds} s, and lost if the process ends now: ${unsaved.length} of ` +
        `its rooms, such as ${JSON.stringify(unsaved.slice(0, 10))}. Check the store`;
      throw roomError("Unsaved", text);
    }
  }

  return { open, delete: remove, close };
}

/**
 * The default of `onError`. An outage delays the saves of all rooms, so those share a line.
 * @param {System} system @returns {(error: RoomError) => void}
 */
function createLog(system) {
  /** @type {Map<string, { until: number, omitted: number }>} */
  const pauses = new Map();
  return ({ code, message }) => {
    const pause = pauses.get(code);
    if (pause && system.now() < pause.until) return void (pause.omitted += 1);
    if (code === "SaveFailed" || code === "SaveSlow" || code === "SaveOverdue") {
      pauses.set(code, { until: system.now() + LOG_PAUSE_MILLISECONDS, omitted: 0 });
    }
    const more = pause?.omitted ? ` [${pause.omitted} similar omitted since the last line]` : "";
    console.error(`slotmesh: ${code}: ${message}${more}`);
  };
}

/**
 * @template State
 * @param {Copy<State>} copy @param {Connection} [connection] @returns {Room<State>}
 */
function use(copy, connection) {
  /** @type {(() => void)[]} */
  const listeners = [];
  const end = copy.join(listeners, () => closeStream(connection));
  let hasLeft = false;
  let hasRefused = false;
  const leave = () => {
    hasLeft = true;
    connection?.off("close", leave);
    end();
  };
  connection?.on("close", leave);
  return {
    state: copy.state,
    change(edit) {
      hasRefused = hasLeft || copy.phase !== "open";
      if (hasRefused) return false;
      if (edit.constructor.name === "AsyncFunction") {
        throw new TypeError("an async edit could end after the last save: await before `change`");
      }
      // First, because an edit that throws may have changed something.
      copy.changed();
      edit(copy.state);
      return true;
    },
    async saved() {
      // A caller that ignores the result of `change` would confirm an edit that never ran.
      if (hasRefused) {
        const text = "`change` has refused an edit: open the room again, and repeat the edit";
        throw roomError("Unsaved", text, { key: copy.key });
      }
      await copy.saved(WAIT_MILLISECONDS);
    },
    onRelease(listener) {
      if (copy.phase === "open") listeners.push(listener);
      else void copy.guard(listener);
    },
    leave,
  };
}

/**
 * A response that has not begun is left to its handler, which learns of a refusal from `change`.
 * @param {Connection} [connection]
 */
function closeStream(connection) {
  if (connection?.headersSent !== false && !connection?.writableEnded) connection?.destroy?.();
}

/** A response of HTTP/2 leaves that to its stream. @param {any} connection @returns {unknown} */
function isDestroyed(connection) {
  return connection?.destroyed ?? connection?.stream?.destroyed;
}

/** @param {Connection} [connection] */
function hasEnded(connection) {
  return Boolean(isDestroyed(connection) || connection?.readableEnded);
}

/** Of anything else, the package would miss the end. @param {Connection} [connection] */
function checkConnection(connection) {
  if (connection === undefined || connection === null) return;
  const isEmitter = typeof connection.on === "function" && typeof connection.off === "function";
  if (!isEmitter || typeof isDestroyed(connection) !== "boolean") {
    const text =
      "the third argument of `open` must be a response or socket of Node.js: pass Fastify's " +
      "`reply.raw`, and for a WebSocket open the room before the upgrade, with its raw socket";
    throw roomError("BadOption", text);
  }
}

/** @param {RoutedRequest | undefined} request @param {string} name @returns {string} */
function header(request, name) {
  const headers = /** @type {any} */ (request?.headers ?? {});
  return String((typeof headers.get === "function" ? headers.get(name) : headers[name]) ?? "");
}

/** @param {unknown} key */
function checkKey(key) {
  const isText = typeof key === "string" && /^[^\0\p{Surrogate}]+$/u.test(key);
  if (!isText || Buffer.byteLength(key) > MAX_KEY_BYTES) {
    throw roomError("BadKey", `a key must be text of 1 to ${MAX_KEY_BYTES} bytes, without NUL`);
  }
}

/** @param {string} name @param {unknown} seconds */
function checkSeconds(name, seconds) {
  if (typeof seconds !== "number" || !(seconds > 0 && seconds <= MAX_SECONDS)) {
    throw roomError("BadOption", `${name} must be a number above 0, and at most ${MAX_SECONDS}`);
  }
}

/** @param {Options<any>} options */
function checkOptions(options) {
  const { store, load, serialize, saveSeconds, maxRooms } = options ?? {};
  if ([store?.claim, store?.load, store?.save].some((method) => typeof method !== "function")) {
    const text = "`store` needs claim, load and save: pass `await postgresStore(pool)`, or another";
    throw roomError("BadOption", text);
  }
  if (typeof load !== "function" || typeof serialize !== "function") {
    throw roomError("BadOption", "`load` and `serialize` must be functions");
  }
  if (saveSeconds !== undefined) checkSeconds("`saveSeconds`", saveSeconds);
  if (maxRooms !== undefined && !(Number.isInteger(maxRooms) && maxRooms > 0)) {
    throw roomError("BadOption", "`maxRooms` must be a whole number above 0");
  }
}

module.exports = { startRooms };
