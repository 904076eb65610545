// Counts the accepted edits that a server loses: node editors.js ws://HOST:PORT PREFIX
//
// Each note has two editors. One stays, and the other leaves and comes back every few seconds. They
// use the stock client, but with an empty document for each connection, so they resend nothing. An
// edit is accepted when the server has confirmed it. On SIGTERM they stop, and look for their edits
// in the database.
import console from "node:console";
import { performance } from "node:perf_hooks";
import process from "node:process";
import { clearTimeout, setInterval, setTimeout } from "node:timers";
import { setTimeout as sleep } from "node:timers/promises";
import { HocuspocusProvider, HocuspocusProviderWebsocket } from "@hocuspocus/provider";
import pg from "pg";
import { postgresStore } from "slotmesh";
import WebSocket from "ws";
import * as Y from "yjs";

const NOTES = Number(process.env.NOTES ?? 200);
const EDIT_MILLISECONDS = 1000;
const VISIT_MILLISECONDS = 10_000;
const RETRY_MILLISECONDS = 50;

const [url, prefix] = process.argv.slice(2);
/** How long an edit may take to reach the database at the end. */
const patienceSeconds = Number(process.env.PATIENCE_SECONDS ?? 5);
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
const store = await postgresStore(pool, "notes");

/** @typedef {{ name: string, accepted: Map<string, number> }} Note The time of each edit. */
/** @type {Note[]} */
const notes = Array.from({ length: NOTES }, (_, number) => ({
  name: `${prefix}-${number}`,
  accepted: new Map(),
}));
/** @type {number[]} Seconds from each close that an editor did not want to its next sync. */
const waits = [];
/** @type {Set<() => void>} How to end each connection. */
const connections = new Set();
/** @type {Set<string>} Editors with an accepted edit since they were last closed. */
const editing = new Set();
let [edits, isStopping] = [0, false];

let seed = 1;
/** @param {number} mean @returns {number} Between half of it, and one and a half. */
function around(mean) {
  seed = (seed * 48_271) % 0x7fffffff;
  return mean * (0.5 + seed / 0x7fffffff);
}

/** The client closes a socket without its listeners, which is an error while that connects. */
class QuietSocket extends WebSocket {
  /** @param {string} address */
  constructor(address) {
    super(address);
    this.on("error", () => {});
  }
}

/**
 * One connection.
 * @param {Note} note @param {boolean} isVisitor @param {() => void} onSynced
 * @returns {Promise<boolean>} Whether the other side has ended it.
 */
function visit({ name, accepted }, isVisitor, onSynced) {
  return new Promise((resolve) => {
    /** @type {string | undefined} The edit that is not confirmed yet. */
    let pending;
    /** @type {NodeJS.Timeout | undefined} */
    let timer;
    let hasBegun = false;
    const editor = `${name} ${isVisitor}`;
    const leaveAt = isVisitor ? performance.now() + around(VISIT_MILLISECONDS) : Infinity;
    const websocketProvider = new HocuspocusProviderWebsocket({
      url: `${url}/notes/${name}`,
      WebSocketPolyfill: QuietSocket,
      autoConnect: false,
    });
    const provider = new HocuspocusProvider({
      name,
      websocketProvider,
      awareness: null,
      onClose: () => end(true),
      onUnsyncedChanges({ number }) {
        if (number > 0) return;
        if (pending) {
          accepted.set(pending, performance.now());
          editing.add(editor);
          pending = undefined;
          timer = setTimeout(edit, around(EDIT_MILLISECONDS));
        } else if (!hasBegun) {
          hasBegun = true;
          onSynced();
          timer = setTimeout(edit, around(EDIT_MILLISECONDS) - EDIT_MILLISECONDS / 2);
        }
      },
    });
    function edit() {
      // On a busy machine a visit can be over before its first edit.
      if (performance.now() > leaveAt && editing.has(editor)) return end(false);
      pending = String((edits += 1));
      provider.document.getMap("edits").set(pending, true);
    }
    const leave = () => end(false);
    /** @param {boolean} wasClosed */
    function end(wasClosed) {
      if (!connections.delete(leave)) return;
      if (wasClosed) editing.delete(editor);
      clearTimeout(timer);
      provider.destroy();
      websocketProvider.destroy();
      resolve(wasClosed);
    }
    connections.add(leave);
    provider.attach();
    void websocketProvider.connect();
  });
}

/** @param {Note} note @param {boolean} isVisitor */
async function work(note, isVisitor) {
  /** @type {number | undefined} */
  let closedAt;
  await sleep(around(EDIT_MILLISECONDS) - EDIT_MILLISECONDS / 2);
  while (!isStopping) {
    let hasSynced = false;
    const wasClosed = await visit(note, isVisitor, () => {
      if (closedAt !== undefined) waits.push((performance.now() - closedAt) / 1000);
      [closedAt, hasSynced] = [undefined, true];
    });
    if (!hasSynced) await sleep(RETRY_MILLISECONDS);
    else if (wasClosed) closedAt = performance.now();
  }
}

/** @param {Note} note @returns {Promise<number[]>} The times of the edits that are missing. */
async function missing({ name, accepted }) {
  const [document, data] = [new Y.Doc(), await store.load(name)];
  if (data) Y.applyUpdate(document, data);
  const stored = document.getMap("edits");
  return [...accepted].filter(([edit]) => !stored.has(edit)).map(([, time]) => time);
}

/** The median time of a save of one of the notes. */
async function timeSave() {
  const [key, data] = [`${prefix}-timed`, (await store.load(notes[0].name)) ?? new Uint8Array()];
  await store.claim(key, "", "timer");
  const seconds = [];
  for (let version = 1; version <= 21; version += 1) {
    const begun = performance.now();
    await store.save(key, "timer", version, data);
    seconds.push((performance.now() - begun) / 1000);
  }
  return seconds.sort((one, other) => one - other)[10];
}

const accepted = () => notes.reduce((sum, note) => sum + note.accepted.size, 0);

for (const note of notes) for (const isVisitor of [false, true]) void work(note, isVisitor);
setInterval(() => {
  const notEditing = 2 * NOTES - editing.size;
  console.log(JSON.stringify({ notEditing, accepted: accepted(), reconnects: waits.length }));
}, 250);

await new Promise((resolve) => process.on("SIGTERM", resolve));
isStopping = true;
for (const leave of [...connections]) leave();
const deadline = performance.now() + patienceSeconds * 1000;
/** @type {number[][]} */
let lost;
do {
  await sleep(1000);
  lost = (await Promise.all(notes.map(missing))).filter((times) => times.length > 0);
} while (lost.length > 0 && performance.now() < deadline);
const spans = lost.map((times) => (Math.max(...times) - Math.min(...times)) / 1000);
const outcome = {
  accepted: accepted(),
  lost: lost.flat().length,
  lostSeconds: Math.max(0, ...spans),
  waitSeconds: waits,
  saveSeconds: await timeSave(),
};
process.stdout.write(`${JSON.stringify(outcome)}\n`, () => process.exit());
