// Two editors type into each of 30 documents, with the stock client of Yjs. One stays; the other leaves and comes back
// every few seconds, as visitors do. A line each second says how well they see each other.
import console from "node:console";
import { randomUUID } from "node:crypto";
import process from "node:process";
import { setInterval } from "node:timers";
import WebSocket from "ws";
import { WebsocketProvider } from "y-websocket";
import * as Y from "yjs";

const DOCUMENTS = 30;
const VISIT_SECONDS = 5;
/** A document is split when an edit has not reached the other editor for so long. */
const SPLIT_MILLISECONDS = 5000;

const url = process.argv[2] ?? "";
if (!/^wss?:\/\/./.test(url)) {
  console.error("usage: node editors.js ws://HOST:PORT");
  process.exit(2);
}
process.setMaxListeners(0);

/** @type {Record<string, number>} How often the router has closed a connection, by its reason. */
const closed = {};

/** @param {string} name @returns {WebsocketProvider} */
function open(name) {
  // With the broadcast channel, editors in one process would agree without any server.
  const options = { WebSocketPolyfill: /** @type {any} */ (WebSocket), disableBc: true };
  const editor = new WebsocketProvider(url, name, new Y.Doc(), options);
  editor.on("connection-close", (event) => {
    if (event?.code === 1012) closed[event.reason] = (closed[event.reason] ?? 0) + 1;
  });
  return editor;
}

/**
 * The edits of one author as an editor sees them. Each is the time at which it was made.
 * @param {WebsocketProvider} editor @param {WebsocketProvider} author @returns {Y.Array<number>}
 */
function edits(editor, author) {
  return editor.doc.getArray(String(author.doc.clientID));
}

/** @param {WebsocketProvider} editor @param {WebsocketProvider} author @returns {number} */
function oldestMissing(editor, author) {
  return edits(author, author).get(edits(editor, author).length) ?? Infinity;
}

const names = Array.from({ length: DOCUMENTS }, () => `doc-${randomUUID()}`);
const documents = names.map((name) => [open(name), open(name)]);
let second = 0;

setInterval(() => {
  const now = Date.now();
  const since = documents.map(([one, other]) => Math.min(now, oldestMissing(one, other), oldestMissing(other, one)));
  const split = since.filter((time) => now - time > SPLIT_MILLISECONDS).length;
  const behindSeconds = (now - Math.min(...since)) / 1000;
  if (second > 0) console.log(JSON.stringify({ second, split, behindSeconds, closed }));
  second += 1;
  documents.forEach(([resident, visitor], index) => {
    for (const editor of [resident, visitor]) edits(editor, editor).push([now]);
    if ((second + index) % VISIT_SECONDS === 0 && visitor.wsconnected) {
      visitor.disconnect();
      visitor.connect();
    }
  });
}, 1000);
