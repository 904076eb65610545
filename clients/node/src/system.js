// The clock and the network. The seeded test puts its own in their place.
"use strict";

const cluster = /** @type {{ isWorker?: boolean }} */ (require("node:cluster"));
const { createServer } = require("node:http");
const { createConnection, isIP } = require("node:net");
const { performance } = require("node:perf_hooks");
const process = require("node:process");
const { clearTimeout, setImmediate, setTimeout } = require("node:timers");
const { roomError } = require("./error.js");

/** @import { RoomError } from "./types" */

/**
 * @typedef {object} Answer
 * @property {boolean} isFree
 * @property {number} [token] That of the copy, if the holder keeps it for its users.
 */
/**
 * What became of a connection. A `silent` pod does not even refuse it.
 * @typedef {"accepted" | "refused" | "silent"} Outcome
 */
/**
 * A connection for asks. Answers come in their order, and nothing comes after `close` or `onEnd`.
 * @typedef {{ send(id: string, token: number): void, close(): void }} Line
 */
/**
 * @typedef {object} LineEvents
 * @property {() => void} onAccepted
 * @property {(answer: Answer) => void} onAnswer
 * @property {(outcome: Outcome) => void} onEnd
 */
/**
 * @typedef {object} Listening
 * @property {string} [host]
 * @property {number} [port]
 * @property {(id: string, token: number) => Promise<Answer>} answer
 * @property {(error: RoomError) => void} report
 */
/**
 * @typedef {object} System
 * @property {() => number} now In milliseconds.
 * @property {(milliseconds: number, callback: () => void) => () => void} timer Returns its undo.
 * @property {(listening: Listening) => Promise<{ address: string, close(): void }>} listen
 * @property {(address: string, events: LineEvents) => Line} connect
 */

const PORT = 7410;
/** TCP repeats a lost SYN only after 1 s, so new connections learn sooner whether a pod lives. */
const CONNECT_MILLISECONDS = 300;
/** A busy pod whose backlog is full would look like a dead one. */
const BACKLOG = 4096;
const MAX_CONNECTIONS = 10_000;
const UNREACHABLE = ["EHOSTUNREACH", "EHOSTDOWN", "ENETUNREACH"];
const HEAD = /HTTP\/1\.[01] (\d{3}).*?\r\n\r\n/s;
const MAX_HEAD_BYTES = 65_536;

/** @param {unknown} header @returns {number} 0 if there is none, as without SlotMesh. */
function parseToken(header) {
  const token = Number(header);
  return Number.isFinite(token) && token > 0 ? token : 0;
}

/** @type {System["listen"]} */
async function listen({ host = process.env.POD_IP || undefined, port, answer: answerAsk, report }) {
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
    const answer = id && (await answerAsk(id, parseToken(request.headers["slotmesh-token"])));
    if (answer && answer.token !== undefined) response.setHeader("slotmesh-token", answer.token);
    response.statusCode = !answer ? 404 : answer.isFree ? 204 : 409;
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
    const advice =
      /** @type {NodeJS.ErrnoException} */ (cause).code !== "EADDRINUSE"
        ? "check POD_IP"
        : cluster.isWorker
          ? "workers cannot share rooms, so run one process in each pod, and more pods"
          : "run one process in each pod, and give a second `createRooms` in it another `port`";
    throw roomError("BadOption", `cannot listen on ${host}:${port}: ${advice}`, { cause });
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

/**
 * Speaks HTTP itself, because the client of Node.js sends no request before the last is answered.
 * @type {System["connect"]}
 */
function connect(address, { onAccepted, onAnswer, onEnd }) {
  const colon = address.lastIndexOf(":");
  const host = address.slice(0, colon).replace(/[[\]]/g, "");
  const socket = createConnection({ host, port: Number(address.slice(colon + 1)), noDelay: true });
  let [isAccepted, isClosed, received] = [false, false, ""];
  // If this process was busy, its timers run before it sees what has arrived meanwhile.
  const timer = setTimeout(setImmediate, CONNECT_MILLISECONDS, () => isAccepted || end("silent"));
  function close() {
    isClosed = true;
    clearTimeout(timer);
    socket.destroy();
  }
  /** @param {Outcome} outcome */
  function end(outcome) {
    if (isClosed) return;
    close();
    onEnd(outcome);
  }
  socket.on("connect", () => {
    isAccepted = true;
    if (!isClosed) onAccepted();
  });
  socket.on("data", (bytes) => {
    received += bytes.toString("latin1");
    for (let head; !isClosed && (head = HEAD.exec(received)); ) {
      const [text, status] = head;
      received = received.slice(head.index + text.length);
      // Any other status is not the holder's: a sidecar sends 503 for a pod that has ended.
      if (status !== "204" && status !== "409") return end("accepted");
      const token = /^slotmesh-token:(.*)$/im.exec(text)?.[1];
      onAnswer({ isFree: status === "204", token: token ? parseToken(token) : undefined });
    }
    if (received.length > MAX_HEAD_BYTES) end("accepted");
  });
  socket.on("end", () => end("accepted"));
  socket.on("error", (/** @type {NodeJS.ErrnoException} */ { code = "" }) => {
    if (code === "ECONNREFUSED") end("refused");
    // Other errors, such as too many open files here, do not show that the holder is gone.
    else if (isAccepted || !UNREACHABLE.includes(code)) end("accepted");
  });
  /** @type {Line["send"]} */
  const send = (id, token) =>
    void socket.write(
      `POST /release/${id} HTTP/1.1\r\nHost: ${address}\r\n` +
        `Slotmesh-Token: ${token}\r\nContent-Length: 0\r\n\r\n`,
    );
  return { send, close };
}

/** @type {System} */
const system = {
  now: () => performance.now(),
  timer(milliseconds, callback) {
    const timer = setTimeout(callback, Math.ceil(milliseconds));
    return () => clearTimeout(timer);
  },
  listen,
  connect,
};

module.exports = { parseToken, system };
