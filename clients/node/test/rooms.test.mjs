// The package with real sockets, clocks and processes, over PostgreSQL.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import console from "node:console";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:http";
import * as http2 from "node:http2";
import { connect, createServer as createNetServer } from "node:net";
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
/** @param {import("node:net").Server} server */
const portOf = (server) => /** @type {import("node:net").AddressInfo} */ (server.address()).port;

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

  /** @param {TestContext} context @param {string[]} keys */
  async function startHolder(context, ...keys) {
    const words = [join(import.meta.dirname, "holder.mjs"), server.path, ...keys];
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

  test("a request from the router's fallback neither takes a room nor edits it", async (context) => {
    const [owner, other] = [await startPod(context), await startPod(context)];
    const room = await owner.open("fallback", routed(1));
    const request = { headers: { "slotmesh-fallback": "true" } };
    for (const [pod, key] of /** @type {const} */ ([[owner, "fallback"], [other, "fallback"], [other, "unopened"]])) {
      await assert.rejects(pod.open(key, request), { code: "Busy", message: /router\.fallback/ });
    }
    assert.ok(room.change((words) => words.push("edit")));
    assert.equal(await holderOf("unopened"), undefined);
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
    const message = new RegExp(`process at ${(await holderOf("stay")).split("/")[0]} has users`);
    await assert.rejects(next.open("stay"), { code: "Busy", message });
    assert.ok(room.change((words) => words.push("still")));
    room.leave();
    assert.equal(room.change(() => {}), false);
    assert.deepEqual((await next.open("stay")).state, ["still"]);
  });

  test("an outdated request is refused after one ask", async (context) => {
    const claim = context.mock.fn(store.claim);
    const old = await startPod(context, { store: { ...store, claim } });
    const room = await (await startPod(context)).open("outdated", routed(2));
    await assert.rejects(old.open("outdated", routed(1)), { code: "Moved" });
    assert.deepEqual([claim.mock.callCount(), room.change(() => {})], [1, true]);
  });

  test("a new room is saved before anybody gets it, or nobody does", async (context) => {
    const save = context.mock.fn(store.save);
    save.mock.mockImplementationOnce(async () => assert.fail("the store is down"));
    const unload = context.mock.fn();
    let deals = 0;
    const load = () => [`deal-${++deals}`];
    const pod = await startPod(context, { store: { ...store, save }, load, unload });
    await assert.rejects(pod.open("cards"), { code: "LoadFailed", message: /store is down/ });
    await until("its claim to go", async () => (await holderOf("cards")) === "");
    await until("another try", () => pod.open("cards"));
    assert.deepEqual([String(await store.load("cards")), unload.mock.callCount()], ["deal-2", 1]);
  });

  test("a room is deleted under its users, from its own pod or another", async (context) => {
    const [pod, other] = [await startPod(context), await startPod(context)];
    for (const deleter of [pod, other]) {
      const room = await pod.open("deleted", routed(7));
      assert.deepEqual(room.state, []);
      const release = context.mock.fn();
      room.onRelease(release);
      room.change((words) => words.push("old"));
      await Promise.all([deleter.delete("deleted"), deleter.delete("deleted")]);
      assert.deepEqual([release.mock.callCount(), room.change(() => {})], [1, false]);
      assert.equal(await store.load("deleted"), null);
    }
    await pod.delete("never opened");
    assert.equal(await holderOf("never opened"), "");
    assert.deepEqual([pod.codes, other.codes], [[], []]);
  });

  test("a room that can be neither loaded nor saved can be deleted", async (context) => {
    /** @param {string[]} words */
    const serialize = (words) => (words.length > 1 ? assert.fail("too large") : words.join(" "));
    const pod = await startPod(context, { serialize, saveSeconds: 0.01 });
    (await pod.open("large")).change((words) => words.push("too", "large"));
    await until("a save to fail", () => pod.codes.includes("SaveFailed"));
    await pod.delete("large");
    await pool.query("INSERT INTO slotmesh_rooms VALUES ('damaged', '', 0, 'x')");
    await (await startPod(context, { load: () => assert.fail("damaged") })).delete("damaged");
    for (const key of ["large", "damaged"]) {
      assert.deepEqual([await holderOf(key), await store.load(key)], ["", null]);
    }
  });

  test("a deletion that fails loses no edit", async (context) => {
    /** @type {[string, Store["delete"]][]} */
    const stores = [["BadOption", undefined], ["DeleteFailed", async () => assert.fail("down")]];
    for (const [code, method] of stores) {
      const pod = await startPod(context, { store: { ...store, delete: method } });
      (await pod.open(code)).change((words) => words.push("kept"));
      await assert.rejects(pod.delete(code), { code });
      assert.deepEqual((await pod.open(code)).state, ["kept"]);
    }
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

  test("a higher token keeps the copy, but only while the store names it", async (context) => {
    const claim = context.mock.fn(store.claim);
    const pod = await startPod(context, { store: { ...store, claim } });
    const job = await pod.open("job");
    claim.mock.mockImplementationOnce(async () => assert.fail("the store is down"));
    assert.equal((await pod.open("job", routed(1))).state, job.state);
    assert.ok(job.change(() => {}));
    await pool.query("UPDATE slotmesh_rooms SET holder = '', data = 'newer' WHERE key = 'job'");
    assert.deepEqual((await pod.open("job", routed(2))).state, ["newer"]);
    assert.deepEqual([job.change(() => {}), pod.codes], [false, ["Lost"]]);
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
    const port = portOf(http);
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

  test("a process that ends leaves no claim, although a call has failed", async (context) => {
    for (const failing of ["reply to the claim", "earlier release", "last release"]) {
      let failures = 0;
      /** @type {Store["claim"]} */
      const claim = async (key, from, to) => {
        if (failing === "reply to the claim") await store.claim(key, from, to);
        else if (to !== "") return store.claim(key, from, to);
        return (failures += 1) <= 2 ? assert.fail("cut off") : store.claim(key, from, to);
      };
      const load = () => (failing === "earlier release" ? assert.fail("damaged") : []);
      const pod = await startPod(context, { store: { ...store, claim }, load });
      await pod.open(failing).catch(() => until("the call to fail", () => failures > 0));
      await pod.close();
      assert.equal(await holderOf(failing), "", failing);
    }
  });

  test("the room of a killed process is taken, and that is reported", async (context) => {
    const { child } = await startHolder(context, "killed");
    child.kill("SIGKILL");
    await once(child, "exit");
    const pod = await startPod(context);
    assert.deepEqual([(await pod.open("killed")).state, pod.codes], [["saved"], ["Forced"]]);
  });

  test("a holder that accepts one connection in 0.3 s hands over many rooms", async (context) => {
    const keys = Array.from({ length: 150 }, (_, number) => `busy-${number}`);
    const { child } = await startHolder(context, ...keys);
    child.stdin.write("be busy");
    const pod = await startPod(context);
    /** @type {(key: string) => Promise<string[]>} */
    const open = (key) =>
      pod.open(key, routed(1)).then(
        (room) => room.state,
        (error) => (error.code === "Busy" ? open(key) : Promise.reject(error)),
      );
    const states = new Set((await Promise.all(keys.map(open))).map(String));
    assert.deepEqual([[...states], pod.codes], [["saved,unsaved"], []]);
  });

  test("a holder that takes one request on a connection gets one at a time", async (context) => {
    const holder = createNetServer((socket) => {
      socket.on("error", () => {}).once("data", (bytes) => {
        const isAlone = String(bytes).split("POST").length === 2;
        socket.end(isAlone ? "HTTP/1.0 204 No Content\r\n\r\n" : "");
      });
    });
    context.after(() => holder.close());
    await once(holder.listen(0, "127.0.0.1"), "listening");
    const keys = Array.from({ length: 20 }, (_, number) => `simple-${number}`);
    const pod = await startPod(context, {
      store: {
        claim: async (key, from, to) => (from ? to : `127.0.0.1:${portOf(holder)}/${key}`),
        load: async () => null,
        save: async () => true,
      },
    });
    await Promise.all(keys.map((key) => pod.open(key)));
    assert.deepEqual(pod.codes, []);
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

  test("what is no connection is refused, and spoils no key", async (context) => {
    const pod = await startPod(context);
    // The shapes of Fastify's reply and of a WebSocket.
    for (const wrong of /** @type {any[]} */ ([{ raw: new PassThrough() }, new EventEmitter()])) {
      await assert.rejects(pod.open("wrong", routed(1), wrong), { code: "BadOption" });
    }
    const server = http2.createServer(async (request, response) => {
      response.end(await pod.open("wrong", request, response).then(() => "open", String));
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    const client = http2.connect(`http://127.0.0.1:${portOf(server)}`);
    context.after(() => [client, server].forEach((part) => part.close()));
    assert.equal(String(await once(client.request(), "data")), "open");
  });

  test("a worker whose port is taken is not told to take another", async (context) => {
    await (await startPod(context)).open("worker");
    const port = /:(\d+)\//.exec(await holderOf("worker"))?.[1];
    const script = join(import.meta.dirname, "worker.mjs");
    const child = spawn(process.execPath, [script, String(port)], { stdio: ["ignore", "pipe", 2] });
    const message = String(await child.stdout?.toArray());
    assert.match(message, /workers cannot share rooms/);
    assert.doesNotMatch(message, /`port`/);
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
