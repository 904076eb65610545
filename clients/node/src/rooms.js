// The rooms of one process: which copy a request gets, and for how long it waits.
"use strict";

const { Buffer } = require("node:buffer");
const console = require("node:console");
const { Copy } = require("./copy.js");
const { roomError } = require("./error.js");
const { parseToken } = require("./system.js");

/** @import { Connection, Options, Room, RoomError, Rooms, RoutedRequest } from "./types" */
/** @import { System } from "./system.js" */

/** Longer than the patience with a holder that gives no answer. */
const OPEN_MILLISECONDS = 12_000;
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
  let waiting = 0;
  let isClosed = false;

  /** @param {RoomError} error */
  async function report(error) {
    try {
      if (options.onError) await options.onError(error);
      else console.error(`slotmesh: ${error.code}: ${error.message}`);
    } catch (thrown) {
      console.error("slotmesh: `onError` has thrown", thrown, "for", error);
    }
  }

  /** @param {string} id @param {number} token */
  const answer = async (id, token) => byId.get(id)?.answer(token) ?? true;
  const listener = await system.listen({ host, port, answer, report });
  const { address } = listener;
  const pod = { options, system, address, report, saveMilliseconds: saveSeconds * 1000 };

  /** @param {string} key @returns {Copy<State>} */
  function addCopy(key) {
    if (byKey.size >= maxRooms) {
      const text = `this process has ${maxRooms} rooms: run more pods, or raise \`maxRooms\``;
      throw roomError("Overloaded", text, { key });
    }
    const copy = new Copy(key, pod);
    byKey.set(key, copy);
    byId.set(copy.id, copy);
    return copy;
  }

  /** @param {Copy<State>} copy */
  function forget(copy) {
    byKey.delete(copy.key);
    byId.delete(copy.id);
    if (isClosed && byKey.size === 0) listener.close();
  }

  /** @type {Rooms<State>["open"]} */
  async function open(key, request, connection) {
    checkKey(key);
    const token = parseToken(header(request, "slotmesh-token"));
    const previousOwner = header(request, "slotmesh-previous-owner");
    const deadline = system.now() + OPEN_MILLISECONDS;
    for (;;) {
      if (isClosed) throw roomError("Closed", "this process is ending: try again", { key });
      if (hasEnded(connection)) throw roomError("Left", "the client has left", { key });
      const known = byKey.get(key);
      // Another pod may have taken the key from this one in between.
      if (known?.phase === "open" && token > known.token) known.release();
      if (known?.phase === "open") return use(known, connection);
      if (system.now() >= deadline) {
        const text =
          `not loaded within ${OPEN_MILLISECONDS / 1000} s: check the store, and that all ` +
          "requests for the key reach one pod";
        throw roomError("Busy", text, { key });
      }
      if (waiting >= MAX_WAITING) {
        throw roomError("Overloaded", `${MAX_WAITING} requests wait: check the store`, { key });
      }
      const copy = known ?? addCopy(key);
      if (token >= copy.route.token) copy.route = { token, previousOwner };
      const woken = copy.sleep(deadline - system.now());
      let isWaiting = true;
      const stopWaiting = () => {
        if (isWaiting) copy.waiting -= 1;
        isWaiting = false;
      };
      waiting += 1;
      copy.waiting += 1;
      // A socket that nobody serves yet stays half open when its client leaves.
      connection?.on("end", stopWaiting);
      connection?.on("close", stopWaiting);
      if (!known) void copy.run(() => forget(copy));
      await woken;
      connection?.off("end", stopWaiting);
      connection?.off("close", stopWaiting);
      stopWaiting();
      waiting -= 1;
      if (copy.failure) throw copy.failure;
    }
  }

  /** @type {Rooms<State>["close"]} */
  async function close(seconds = 25) {
    checkSeconds("the argument of `close`", seconds);
    const deadline = system.now() + seconds * 1000;
    isClosed = true;
    const copies = [...byKey.values()];
    if (copies.length === 0) listener.close();
    for (const copy of copies) copy.release();
    for (const copy of copies) {
      while (copy.phase !== "gone" && system.now() < deadline) {
        await copy.sleep(deadline - system.now());
      }
    }
    const unsaved = copies.filter((copy) => copy.isUnsaved).map((copy) => copy.key);
    if (unsaved.length > 0) {
      const text =
        `not saved after ${seconds} s, and lost if the process ends now: ${unsaved.length} of ` +
        `its rooms, such as ${JSON.stringify(unsaved.slice(0, 10))}. Check the store`;
      throw roomError("Unsaved", text);
    }
  }

  return { open, close };
}

/**
 * @template State
 * @param {Copy<State>} copy @param {Connection} [connection] @returns {Room<State>}
 */
function use(copy, connection) {
  /** @type {(() => void)[]} */
  const listeners = [];
  const end = copy.join(listeners);
  let hasLeft = false;
  const leave = () => {
    hasLeft = true;
    connection?.off("close", leave);
    end();
  };
  connection?.on("close", leave);
  return {
    state: copy.state,
    change(edit) {
      if (hasLeft || copy.phase !== "open") return false;
      if (edit.constructor.name === "AsyncFunction") {
        throw new TypeError("an async edit could end after the last save: await before `change`");
      }
      // First, because an edit that throws may have changed something.
      copy.changed();
      edit(copy.state);
      return true;
    },
    onRelease(listener) {
      if (copy.phase === "open") listeners.push(listener);
      else void copy.guard(listener);
    },
    leave,
  };
}

/** @param {Connection} [connection] */
function hasEnded(connection) {
  return Boolean(connection?.destroyed || connection?.readableEnded);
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
