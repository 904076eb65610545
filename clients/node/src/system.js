// The clock and the network. The seeded test puts its own in their place.
"use strict";

const { createServer, request } = require("node:http");
const { isIP } = require("node:net");
const { performance } = require("node:perf_hooks");
const process = require("node:process");
const { clearTimeout, setImmediate, setTimeout } = require("node:timers");
const { roomError } = require("./error.js");

/** @import { RoomError } from "./types" */

/**
 * What came of a request to release. A `mute` pod accepts connections, and a `silent` one does not
 * even refuse them.
 * @typedef {"free" | "held" | "mute" | "refused" | "silent"} Reply
 */
/**
 * @typedef {object} Listening
 * @property {string} [host]
 * @property {number} [port]
 * @property {(id: string, token: number) => Promise<boolean>} answer Whether that claim is free.
 * @property {(error: RoomError) => void} report
 */
/**
 * @typedef {object} System
 * @property {() => number} now In milliseconds.
 * @property {(milliseconds: number, callback: () => void) => () => void} timer Returns its undo.
 * @property {(listening: Listening) => Promise<{ address: string, close(): void }>} listen
 * @property {(address: string, id: string, token: number) => Promise<Reply>} ask
 */

const PORT = 7410;
/** TCP repeats a lost SYN only after 1 s, so new connections learn sooner whether a pod lives. */
const CONNECT_MILLISECONDS = 300;
const ANSWER_MILLISECONDS = 1000;
/** A busy pod whose backlog is full would look like a dead one. */
const BACKLOG = 4096;
const MAX_CONNECTIONS = 10_000;
const UNREACHABLE = ["EHOSTUNREACH", "EHOSTDOWN", "ENETUNREACH"];

/** @param {unknown} header @returns {number} 0 if there is none, as without SlotMesh. */
function parseToken(header) {
  const token = Number(header);
  return Number.isFinite(token) && token > 0 ? token : 0;
}

/** @type {System["listen"]} */
async function listen({ host = process.env.POD_IP || undefined, port, answer, report }) {
  if (host === undefined && process.env.KUBERNETES_SERVICE_HOST) {
    const text = "POD_IP is not set, so other pods could not ask this one to save";
    throw roomError("BadOption", `${text}: set it from the field status.podIP`);
  }
  if (host !== undefined && (!isIP(host) || /^[0.:]+$/.test(host))) {
    const text = `the host ${JSON.stringify(host)} is no address at which others reach this pod`;
    throw roomError("BadOption", `${text}: set POD_IP from the field status.podIP`);
  }
  port ??= host === undefined ? 0 : PORT;
  host ??= "127.0.0.1";
  const server = createServer({ requestTimeout: 5000 }, async (request, response) => {
    const id = request.method === "POST" && /^\/release\/([\w-]+)$/.exec(request.url ?? "")?.[1];
    const token = parseToken(request.headers["slotmesh-token"]);
    if (id) response.statusCode = (await answer(id, token)) ? 204 : 409;
    else response.statusCode = 404;
    response.end();
  });
  server.maxConnections = MAX_CONNECTIONS;
  try {
    await new Promise((resolve, reject) => {
      // Workers of `node:cluster` must not share the port: each would deny the others' claims.
      const address = { host, port, backlog: BACKLOG, exclusive: true };
      server.once("error", reject).listen(address, () => resolve(server.off("error", reject)));
    });
  } catch (cause) {
    const text = `cannot listen on port ${port} of ${host}: check POD_IP, or set another \`port\``;
    throw roomError("BadOption", text, { cause });
  }
  server.on("error", (cause) => {
    const text = "another pod could not connect: check the limit on open files";
    report(roomError("PortFailed", text, { cause }));
  });
  const bound = /** @type {import("node:net").AddressInfo} */ (server.address());
  return {
    address: `${isIP(host) === 6 ? `[${host}]` : host}:${bound.port}`,
    close: () => void server.close(),
  };
}

/** @type {System["ask"]} */
function ask(address, id, token) {
  return new Promise((resolve) => {
    // A connection that is kept open would not tell a dead node from a busy process.
    const options = { method: "POST", agent: false, headers: { "slotmesh-token": token } };
    const call = request(`http://${address}/release/${id}`, options);
    let isConnected = false;
    /** @param {Reply} reply */
    const finish = (reply) => {
      timers.forEach(clearTimeout);
      call.destroy();
      resolve(reply);
    };
    // If this process was busy, its timers run before it sees what has arrived meanwhile.
    /** @param {number} milliseconds @param {() => void} callback */
    const after = (milliseconds, callback) => setTimeout(setImmediate, milliseconds, callback);
    const timers = [
      after(CONNECT_MILLISECONDS, () => isConnected || finish("silent")),
      after(ANSWER_MILLISECONDS, () => finish(isConnected ? "mute" : "silent")),
    ];
    call.on("socket", (socket) => socket.once("connect", () => (isConnected = true)));
    call.on("response", ({ statusCode }) => {
      finish(statusCode === 204 ? "free" : statusCode === 409 ? "held" : "mute");
    });
    call.on("error", (/** @type {NodeJS.ErrnoException} */ { code = "" }) => {
      if (code === "ECONNREFUSED") finish("refused");
      // Other errors, such as too many open files here, do not show that the holder is gone.
      else if (!UNREACHABLE.includes(code)) finish("mute");
    });
    call.end();
  });
}

/** @type {System} */
const system = {
  now: () => performance.now(),
  timer(milliseconds, callback) {
    const timer = setTimeout(callback, Math.ceil(milliseconds));
    return () => clearTimeout(timer);
  },
  listen,
  ask,
};

module.exports = { parseToken, system };
