// The package with real sockets, clocks and processes, over PostgreSQL.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import console from "node:console";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:http";
import { connect } from "node:net";
import { join } from "node:path";
import { performance } from "node:perf_hooks";
import process from "node:process";
import { PassThrough } from "node:stream";
import { after, before, describe, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import pg from "pg";
import { createRooms, postgresStore } from "slotmesh";
import { startPostgres, until, whyToSkip } from "./servers.mjs";

/** @import { TestContext } from "node:test" */
/** @import { Options, Store } from "slotmesh" */

const { fetch, Headers } = globalThis;
/** @param {number} token */
const routed = (token) => ({ headers: { "slotmesh-token": String(token) } });

// Several of these wait for one of the protocol's times, so they run side by side.
describe("rooms", { skip: whyToSkip("PostgreSQL"), concurrency: true }, () => {
  /** @type {Awaited<ReturnType<typeof startPostgres>>} */
  let server;
  /** @type {pg.Pool} */
  let pool;
  /** @type {Store} */
  let store;
  before(async () => {
    server = await startPostgres();
    pool = new pg.Pool({ host: server.path, port: 5432, user: "postgres" }).on("error", () => {});
    store = await postgresStore(pool);
  });
  after(async () => {
    await pool?.end();
    await server?.remove();
  });

  /** @param {string} key @returns {Promise<string>} */
  const holderOf = async (key) =>
    (await pool.query("SELECT holder FROM slotmesh_rooms WHERE key = $1", [key])).rows[0]?.holder;

  /**
   * A pod whose rooms are lists of words. It saves only when it has to.
   * @param {TestContext} context @param {Partial<Options<string[]>>} options
   */
  async function startPod(context, options = {}) {
    /** @type {string[]} */
    const codes = [];
    const rooms = await createRooms({
      store,
      load: (data) => (data ? String(data).split(" ") : []),
      serialize: (words) => words.join(" "),
      onError: (error) => void codes.push(error.code),
      saveSeconds: 3600,
      ...options,
    });
    context.after(() => rooms.close());
    return { ...rooms, codes };
  }

  /** @param {TestContext} context @param {string} key */
  async function startHolder(context, key) {
    const words = [join(import.meta.dirname, "holder.mjs"), server.path, key];
    const child = spawn(process.execPath, words, { stdio: ["pipe", "pipe", "inherit"] });
    context.after(() => child.kill("SIGKILL"));
    let output = "";
    child.stdout.on("data", (text) => (output += text));
    /** @param {string} text */
    const prints = (text) => until(text, () => output.includes(text));
    await prints("holds");
    return { child, prints };
  }

  test("many requests load a room once, and it is saved while in use", async (context) => {
    let loads = 0;
    const pod = await startPod(context, { load: () => [`${++loads}`], saveSeconds: 0.05 });
    const uses = await Promise.all(Array.from({ length: 50 }, () => pod.open("once")));
    assert.ok(uses.every((use) => use.state === uses[0].state));
    uses[49].change((words) => words.push("edit"));
    await until("a save", async () => String(await store.load("once")) === "1 edit");
  });

  test("a move closes the users, and brings their edits along", async (context) => {
    /** @type {string[]} */
    const events = [];
    const old = await startPod(context, { unload: () => events.push("unload") });
    const next = await startPod(context);
    const room = await old.open("move", routed(1));
    room.onRelease(() => assert.fail("a listener that throws"));
    room.onRelease(() => events.push("release"));
    room.change((words) => words.push("accepted"));
    const moved = await next.open("move", { headers: new Headers(routed(2).headers) });
    assert.equal(room.change((words) => words.push("late")), false);
    room.onRelease(() => events.push("at once"));
    assert.deepEqual(moved.state, ["accepted"]);
    assert.deepEqual(events, ["release", "unload", "at once"]);
    assert.deepEqual([old.codes, next.codes], [["CallbackFailed"], []]);
  });

  test("async callbacks that fail end neither the process nor the save", async (context) => {
    const logged = context.mock.method(console, "error", () => {});
    const fail = async () => assert.fail("a callback that rejects");
    const pod = await startPod(context, { unload: fail, onError: fail });
    const room = await pod.open("rejected");
    room.change((words) => words.push("kept"));
    room.onRelease(fail);
    await pod.close();
    room.onRelease(fail);
    await until("three reports", () => logged.mock.callCount() === 3);
    assert.equal(String(await store.load("rejected")), "kept");
  });

  test("an async unload holds up this process, and no other", async (context) => {
    const gate = new EventEmitter();
    const finished = once(gate, "finish");
    let loads = 0;
    const old = await startPod(context, { load: () => [`${++loads}`], unload: () => finished });
    const next = await startPod(context);
    await old.open("unloading", routed(1));
    await next.open("unloading", routed(2));
    const back = assert.rejects(old.open("unloading", routed(3)), { code: "Closed" });
    await setTimeout(300);
    const closed = old.close();
    const first = await Promise.race([closed, setTimeout(300, "waits")]);
    gate.emit("finish");
    await Promise.all([back, closed]);
    assert.deepEqual([first, loads], ["waits", 1]);
  });

  test("a room with users stays where it is without a higher token", async (context) => {
    const [old, next] = [await startPod(context), await startPod(context)];
    const room = await old.open("stay");
    await assert.rejects(next.open("stay"), { code: "Busy" });
    assert.ok(room.change((words) => words.push("still")));
    room.leave();
    assert.equal(room.change(() => {}), false);
    assert.deepEqual((await next.open("stay")).state, ["still"]);
  });

  test("a library's edits are saved, and reported if they come too late", async (context) => {
    let changed = () => {};
    const pod = await startPod(context, {
      load(_data, _key, callback) {
        changed = callback;
        return [];
      },
    });
    const room = await pod.open("library");
    room.onRelease(() => {
      room.state.push("flushed");
      changed();
    });
    await pod.close();
    assert.deepEqual([String(await store.load("library")), pod.codes], ["flushed", []]);
    changed();
    assert.deepEqual(pod.codes, ["LateChange"]);
    await assert.rejects(pod.open("library"), { code: "Closed" });
  });

  test("a use ends with its response or socket, and an idle room is let go", async (context) => {
    const pod = await startPod(context);
    const http = createServer(async (request, response) => {
      (await pod.open("plain", request, response)).change((words) => words.push("posted"));
      response.end();
    });
    http.on("upgrade", async (request, socket) => {
      await pod.open("upgraded", request, socket);
      socket.on("end", () => socket.destroy()).resume().write("open");
    });
    context.after(() => http.close().closeAllConnections());
    await once(http.listen(0, "127.0.0.1"), "listening");
    const { port } = /** @type {import("node:net").AddressInfo} */ (http.address());
    const socket = connect(port, "127.0.0.1");
    socket.write("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: test\r\n\r\n");
    await once(socket, "data");
    await fetch(`http://127.0.0.1:${port}/`, { method: "POST" });
    await until("the idle room to go", async () => (await holderOf("plain")) === "");
    assert.equal(String(await store.load("plain")), "posted");
    assert.notEqual(await holderOf("upgraded"), "");
    socket.end();
    await until("the other room to go", async () => (await holderOf("upgraded")) === "");
  });

  test("a save that waits for a lock is reported, and the next pod waits", async (context) => {
    const [old, next] = [await startPod(context), await startPod(context)];
    (await old.open("slow")).change((words) => words.push("kept"));
    const locker = await pool.connect();
    await locker.query("BEGIN; SELECT FROM slotmesh_rooms WHERE key = 'slow' FOR UPDATE");
    const closed = old.close(60);
    await until("a report", () => old.codes.includes("SaveSlow"));
    const moved = next.open("slow", routed(1));
    await locker.query("COMMIT").finally(() => locker.release());
    assert.deepEqual([(await moved).state, next.codes], [["kept"], []]);
    await closed;
  });

  test("a process that ends saves first", async (context) => {
    const { child } = await startHolder(context, "ended");
    child.kill("SIGTERM");
    await once(child, "exit");
    const pod = await startPod(context);
    assert.deepEqual([(await pod.open("ended")).state, pod.codes], [["saved", "unsaved"], []]);
  });

  test("a holder that ends just after the store has named it is no failure", async (context) => {
    const old = await startPod(context);
    await old.open("just ended");
    /** @type {Store["claim"]} */
    const claim = (key, from, to) => store.claim(key, from, to).finally(() => old.close());
    const next = await startPod(context, { store: { ...store, claim } });
    await next.open("just ended");
    assert.deepEqual(next.codes, []);
  });

  test("the room of a killed process is taken, and that is reported", async (context) => {
    const { child } = await startHolder(context, "killed");
    child.kill("SIGKILL");
    await once(child, "exit");
    const pod = await startPod(context);
    assert.deepEqual([(await pod.open("killed")).state, pod.codes], [["saved"], ["Forced"]]);
  });

  test("a frozen process has 10 s, and its late save is refused", async (context) => {
    const { child, prints } = await startHolder(context, "frozen");
    child.kill("SIGSTOP");
    const [pod, begun] = [await startPod(context), performance.now()];
    // Its only client gives up at once, and the room is taken all the same.
    const client = new PassThrough();
    const left = assert.rejects(pod.open("frozen", routed(1), client), { code: "Left" });
    client.destroy();
    await until("the room to be taken", () => pod.codes.includes("Forced"));
    assert.ok(performance.now() - begun >= 10_000);
    await left;
    child.kill("SIGCONT");
    await prints("Lost: saved unsaved");
    assert.equal(String(await store.load("frozen")), "saved");
  });

  test("the port frees only a claim that is named, for a higher token", async (context) => {
    const room = await (await startPod(context)).open("port", routed(5));
    const [address, id] = (await holderOf("port")).split("/");
    /** @param {string} method @param {string} path @param {number} token */
    const status = async (method, path, token) =>
      (await fetch(`http://${address}${path}`, { method, ...routed(token) })).status;
    assert.equal(await status("GET", `/release/${id}`, 6), 404);
    assert.equal(await status("POST", "/release/another", 6), 204);
    for (const token of [5, NaN, Infinity]) {
      assert.equal(await status("POST", `/release/${id}`, token), 409);
    }
    assert.ok(room.change(() => {}));
    await until("a release", async () => (await status("POST", `/release/${id}`, 6)) === 204);
    assert.equal(room.change(() => {}), false);
  });

  test("a room that cannot be loaded is not kept", async (context) => {
    const pod = await startPod(context, { load: () => JSON.parse("{") });
    await assert.rejects(pod.open("broken"), { code: "LoadFailed", message: /SyntaxError/ });
    await until("its claim to go", async () => (await holderOf("broken")) === "");
    await store.claim("foreign", "", "somebody");
    await assert.rejects(pod.open("foreign"), { code: "LoadFailed", message: /is no claim/ });
  });

  test("mistakes and limits have errors of their own", async (context) => {
    const pod = await startPod(context, { maxRooms: 1 });
    for (const key of ["", "a\0", "\ud800", "\u00e9".repeat(513), /** @type {any} */ (7)]) {
      await assert.rejects(pod.open(key), { code: "BadKey" });
    }
    const room = await pod.open("first");
    assert.throws(() => room.change(async () => {}), TypeError);
    await assert.rejects(pod.open("second"), { code: "Overloaded" });
    const port = Number(/:(\d+)\//.exec(await holderOf("first"))?.[1]);
    /** @type {any[]} */
    const wrong = [
      { store: Promise.resolve(store) }, { load: null }, { saveSeconds: 0 }, { maxRooms: 1.5 },
      { host: "0.0.0.0" }, { host: "::" }, { host: "localhost" }, { port },
    ];
    for (const options of wrong) {
      await assert.rejects(startPod(context, options), { code: "BadOption" });
    }
  });
});
