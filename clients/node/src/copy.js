// One load of one key, from its claim to its release. docs/hand-over.md has the protocol.
"use strict";

const { Buffer } = require("node:buffer");
const { randomUUID } = require("node:crypto");
const { roomError } = require("./error.js");

/** @import { Options, RoomError } from "./types" */
/** @import { System } from "./system.js" */

/**
 * What all copies in a process share.
 * @template State
 * @typedef {object} Pod
 * @property {Options<State>} options
 * @property {System} system
 * @property {string} address
 * @property {number} saveMilliseconds
 * @property {(error: RoomError) => void} report
 */

const ASK_PAUSE_MILLISECONDS = 50;
/** How long the answer to a request to release waits for the save. */
const ANSWER_MILLISECONDS = 500;
/** How long a holder may give no answer, if there is a sign that it lives. */
const PATIENCE_MILLISECONDS = 10_000;
/** Without such a sign, so many connections must get no reply. */
const SILENT_TRIES = 3;
/** The first refusal can come from a pod that has let go and ended since the store named it. */
const REFUSED_TRIES = 2;
const IDLE_MILLISECONDS = 5000;
const RETRY_MILLISECONDS = 500;
const SLOW_MILLISECONDS = 5000;
const CLAIM = /^(?<address>(?<host>[\d.]+|\[[\da-f:.]+\]):\d+)\/(?<id>[\w-]+)$/i;

/** @template State */
class Copy {
  /** @type {"claiming" | "loading" | "open" | "saving" | "released" | "gone"} */
  phase = "claiming";
  id = randomUUID();
  /** The highest token of the requests that came before the claim was sent. */
  token = 0;
  /** The newest route by which a request for the key has come. */
  route = { token: 0, previousOwner: "" };
  /** Calls of `open` that wait for this copy. */
  waiting = 0;
  /** @type {RoomError | undefined} Why it could not be loaded. */
  failure;
  state = /** @type {State} */ (undefined);

  /** @type {Set<() => void>} Each use, as the function that tells it of the release. */
  #uses = new Set();
  /** @type {Set<() => void>} */
  #sleepers = new Set();
  #idleSince = 0;
  #changes = 0;
  #savedChanges = 0;
  #version = 0;
  #isUnwanted = false;
  #isSealed = false;
  #hasReportedLateChange = false;
  #pod;
  #claim;

  /** @param {string} key @param {Pod<State>} pod */
  constructor(key, pod) {
    this.key = key;
    this.#pod = pod;
    this.#claim = `${pod.address}/${this.id}`;
  }

  get isUnsaved() {
    return this.#changes > this.#savedChanges;
  }

  /**
   * Makes all calls to the store for this copy, one after the other. So a store that hangs has at
   * most one call for each room.
   * @param {() => void} forget
   */
  async run(forget) {
    const { options } = this.#pod;
    try {
      await this.#acquire();
      if (this.phase === "loading") await this.#load();
    } catch (cause) {
      const text = "cannot be loaded: check the store, and `load`";
      this.failure = roomError("LoadFailed", text, { key: this.key, cause });
    }
    const isClaimed = this.phase !== "claiming";
    let unloaded;
    if (this.phase === "open") {
      if (this.#isUnwanted) this.release();
      await this.#keepSaved();
      unloaded = this.guard(() => options.unload?.(this.state));
    }
    this.#enter("released");
    try {
      if (isClaimed) await options.store.claim(this.key, this.#claim, "");
    } catch {
      // Nothing is lost if the claim stays: the next pod asks, and hears that it is free.
    }
    // Other pods need not wait for this. The next load here must, and so must `close`.
    await unloaded;
    forget();
    this.#enter("gone");
  }

  /**
   * Waits for the next change of the copy, or until the time is over.
   * @param {number} milliseconds @returns {Promise<void>}
   */
  sleep(milliseconds) {
    return new Promise((resolve) => {
      const wake = () => {
        cancel();
        this.#sleepers.delete(wake);
        resolve();
      };
      const cancel = this.#pod.system.timer(milliseconds, wake);
      this.#sleepers.add(wake);
    });
  }

  /**
   * Begins a use.
   * @param {(() => void)[]} listeners Those that are in it at the release are called.
   * @returns {() => void} Ends the use.
   */
  join(listeners) {
    const use = () => listeners.forEach((listener) => this.guard(listener));
    this.#uses.add(use);
    return () => {
      if (!this.#uses.delete(use) || this.#uses.size > 0) return;
      this.#idleSince = this.#pod.system.now();
      this.#wake();
    };
  }

  changed() {
    if (!this.#isSealed) {
      this.#changes += 1;
    } else if (!this.#hasReportedLateChange) {
      this.#hasReportedLateChange = true;
      const text = "an edit came after the release, and may be lost: stop messages in `onRelease`";
      this.#pod.report(roomError("LateChange", text, { key: this.key }));
    }
  }

  /** Stops accepting edits, and has the last ones saved. */
  release() {
    this.#isUnwanted = true;
    if (this.phase !== "open") return;
    this.#enter("saving");
    for (const use of [...this.#uses]) use();
    this.#uses.clear();
    this.#isSealed = true;
  }

  /** Another pod wants the key. @param {number} token @returns {Promise<boolean>} It is free. */
  async answer(token) {
    // A router with an old map must not take a room away from its users.
    if (this.phase === "open" && (this.#uses.size === 0 || token > this.token)) this.release();
    if (this.phase === "saving") await this.sleep(ANSWER_MILLISECONDS);
    return this.phase === "released" || this.phase === "gone";
  }

  /**
   * A callback that throws must not prevent a save, and one that rejects must not end the process.
   * @param {() => unknown} callback
   */
  async guard(callback) {
    try {
      await callback();
    } catch (cause) {
      const text = "`onRelease` or `unload` has thrown";
      this.#pod.report(roomError("CallbackFailed", text, { key: this.key, cause }));
    }
  }

  /** Ends in the phase `loading`, unless nobody wants the key any more. */
  async #acquire() {
    const { options, system, report } = this.#pod;
    let asked = { holder: "", heardAt: 0, misses: 0 };
    let [from, isForced, isPatient] = ["", false, false];
    // Patience outlasts the requests. Otherwise clients that give up sooner would never get the
    // room of a frozen pod.
    while (!this.#isUnwanted && (this.waiting > 0 || isPatient)) {
      this.token = this.route.token;
      const holder = await options.store.claim(this.key, from, this.#claim);
      if (holder === this.#claim) {
        if (isForced) {
          const text =
            `taken from ${CLAIM.exec(from)?.groups?.address}, which gives no answer, so what it ` +
            "has not saved is lost: if that pod runs, let NetworkPolicies open this port";
          report(roomError("Forced", text, { key: this.key }));
        }
        return this.#enter("loading");
      }
      if (holder === from && holder !== "") throw new Error("the store's `claim` did not swap");
      [from, isForced, isPatient] = ["", false, false];
      // An empty holder has let go just now.
      if (holder !== "") {
        if (holder !== asked.holder) asked = { holder, heardAt: system.now(), misses: 0 };
        const claim = CLAIM.exec(holder)?.groups;
        if (!claim) throw new Error(`the holder ${JSON.stringify(holder)} is no claim`);
        const reply = await system.ask(claim.address, claim.id, this.route.token);
        asked.misses = reply === "silent" || reply === "refused" ? asked.misses + 1 : 0;
        if (reply === "free" || reply === "held") {
          asked.heardAt = system.now();
        } else if (reply === "mute" || this.route.previousOwner.startsWith(`${claim.host}:`)) {
          isPatient = true;
          isForced = system.now() - asked.heardAt >= PATIENCE_MILLISECONDS;
        } else {
          isForced = asked.misses >= (reply === "refused" ? REFUSED_TRIES : SILENT_TRIES);
        }
        if (reply === "free" || isForced) from = holder;
        if (from !== "" || (asked.misses > 0 && !isPatient)) continue;
      }
      await this.sleep(ASK_PAUSE_MILLISECONDS);
    }
  }

  async #load() {
    const { options, system } = this.#pod;
    const data = await options.store.load(this.key);
    this.state = await options.load(data, this.key, () => this.changed());
    this.#idleSince = system.now();
    this.#enter("open");
  }

  /** Returns when the copy is released, and its edits are saved or refused. */
  async #keepSaved() {
    const { system, saveMilliseconds } = this.#pod;
    let saveAt = system.now() + saveMilliseconds;
    while (this.phase === "open") {
      const now = system.now();
      const idleAt = this.#uses.size > 0 ? Infinity : this.#idleSince + IDLE_MILLISECONDS;
      if (now >= idleAt) {
        this.release();
      } else if (now >= saveAt) {
        saveAt = now + saveMilliseconds;
        if (this.isUnsaved) await this.#save();
      } else {
        await this.sleep(Math.min(saveAt, idleAt) - now);
      }
    }
    // These edits exist nowhere else, so only the end of the process ends the tries.
    while (this.isUnsaved) {
      await this.#save();
      if (this.isUnsaved) await this.sleep(RETRY_MILLISECONDS);
    }
  }

  async #save() {
    const { options, system, report } = this.#pod;
    const [key, changes] = [this.key, this.#changes];
    const cancel = system.timer(SLOW_MILLISECONDS, () => {
      const text = `a save has taken ${SLOW_MILLISECONDS / 1000} s so far: check the store`;
      report(roomError("SaveSlow", text, { key }));
    });
    try {
      // A save that has failed here can still reach the store. The version keeps it from
      // overwriting a later one.
      this.#version += 1;
      if (await options.store.save(key, this.#claim, this.#version, this.#serialize())) {
        this.#savedChanges = changes;
        return;
      }
      this.release();
      const data = this.#serialize();
      this.#savedChanges = this.#changes;
      const text =
        "the store no longer names this pod, and refuses its last edits: look for `Forced` in " +
        "the logs of other pods. `error.data` has the room";
      report(roomError("Lost", text, { key, data }));
    } catch (cause) {
      const text = "cannot be saved now, so its edits stay in memory: check the store";
      report(roomError("SaveFailed", text, { key, cause }));
    } finally {
      cancel();
    }
  }

  /** @returns {Uint8Array} */
  #serialize() {
    const data = this.#pod.options.serialize(this.state);
    if (typeof data === "string") return Buffer.from(data);
    if (data instanceof Uint8Array) return data;
    throw new TypeError("`serialize` must return a string or a Uint8Array, and not be async");
  }

  /** @param {Copy<State>["phase"]} phase */
  #enter(phase) {
    this.phase = phase;
    this.#wake();
  }

  #wake() {
    for (const wake of [...this.#sleepers]) wake();
  }
}

module.exports = { Copy };
