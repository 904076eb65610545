// Each store, with its stock client and its real server.
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { Cluster as RedisCluster, Redis } from "ioredis";
import { Cluster as ValkeyCluster, Valkey } from "iovalkey";
import pg from "pg";
import { createClient } from "redis";
import * as slotmesh from "slotmesh";
import {
  freePorts, importReleased, startPostgres, startValkey, until, whyToSkip,
} from "./servers.mjs";

/** @import { Store } from "slotmesh" */
/** @typedef {(version: typeof released) => Store | Promise<Store>} MakeStore */
/** @typedef {(folder: string) => Promise<[MakeStore, () => unknown]>} Connect Also how to end. */

const { createRooms, postgresStore, valkeyStore } = slotmesh;
const released = await importReleased("0739a855");
const withDeletion = await importReleased("50aca28c");
const previous = await importReleased("56fe69c9");
const ignore = () => {};

/** @type {[string, "PostgreSQL" | "Valkey", Connect][]} */
const CLIENTS = [
  ["pg", "PostgreSQL", async (host) => {
    const pool = new pg.Pool({ host, port: 5432, user: "postgres" }).on("error", ignore);
    // As pods that start together.
    await Promise.all(Array.from({ length: 8 }, () => postgresStore(pool, "together")));
    return [(version) => version.postgresStore(pool), () => pool.end()];
  }],
  ["ioredis", "Valkey", async (folder) => {
    const client = new Redis(join(folder, "socket"), { maxRetriesPerRequest: 1 });
    client.on("error", ignore);
    return [(version) => version.valkeyStore(client), () => client.disconnect()];
  }],
  ["iovalkey with auto-pipelining", "Valkey", async (folder) => {
    const [piped, plain] = [true, false].map((enableAutoPipelining) => {
      const options = { maxRetriesPerRequest: 1, enableAutoPipelining };
      return new Valkey(join(folder, "socket"), options).on("error", ignore);
    });
    /** @type {MakeStore} */
    const makeStore = (version) => version.valkeyStore(version === released ? plain : piped);
    return [makeStore, () => [piped, plain].forEach((client) => client.disconnect())];
  }],
  ["redis", "Valkey", async (folder) => {
    const socket = { path: join(folder, "socket"), tls: /** @type {const} */ (false) };
    const client = createClient({ socket, disableOfflineQueue: true }).on("error", ignore);
    await client.connect();
    return [(version) => version.valkeyStore(client), () => client.destroy()];
  }],
];

for (const [client, name, connect] of CLIENTS) {
  describe(`${name} by ${client}`, { skip: whyToSkip(name) }, () => {
    /** @type {Awaited<ReturnType<typeof startPostgres>>} */
    let server;
    /** @type {Store} */
    let store;
    /** @type {Store} */
    let releasedStore;
    /** @type {MakeStore} */
    let makeStore;
    /** @type {() => unknown} */
    let disconnect;
    before(async () => {
      server = await (name === "Valkey" ? startValkey() : startPostgres());
      [makeStore, disconnect] = await connect(server.path);
      // In this order, so that the table is that of 0.5.0.
      releasedStore = await makeStore(released);
      store = await makeStore(slotmesh);
    });
    after(async () => {
      await disconnect?.();
      await server?.remove();
    });
    const text = async (/** @type {string} */ key) => String(await store.load(key));

    test("one of many claims wins, and only its name swaps it", async () => {
      const claims = Array.from({ length: 20 }, (_, number) => `claim-${number}`);
      const holders = await Promise.all(claims.map((claim) => store.claim("race", "", claim)));
      const [winner] = holders;
      assert.ok(claims.includes(winner));
      assert.deepEqual(new Set(holders), new Set([winner]));
      assert.equal(await store.claim("race", "another", "next"), winner);
      assert.equal(await store.claim("race", winner, ""), "");
      assert.equal(await store.claim("race", winner, "next"), "next");
    });

    test("late saves are refused: of a former holder, and of a lower version", async () => {
      assert.equal(await store.save("late", "old", 1, Buffer.from("unclaimed")), false);
      await store.claim("late", "", "old");
      assert.equal(await store.save("late", "old", 10, Buffer.from("ten")), true);
      await store.claim("late", "", "old");
      assert.equal(await store.save("late", "old", 9, Buffer.from("nine")), false);
      await store.claim("late", "old", "new");
      assert.equal(await store.save("late", "old", 11, Buffer.from("eleven")), false);
      assert.equal(await text("late"), "ten");
      assert.equal(await store.save("late", "new", 1, Buffer.from("one")), true);
      assert.equal(await text("late"), "one");
    });

    test("only the holder deletes, and no late save brings the data back", async () => {
      await store.claim("gone", "", "old");
      await store.save("gone", "old", 1, Buffer.from("secret"));
      assert.equal(await store.delete?.("gone", "another"), false);
      assert.equal(await text("gone"), "secret");
      assert.equal(await store.delete?.("gone", "old"), true);
      assert.equal(await store.save("gone", "old", 2, Buffer.from("secret")), false);
      assert.equal(await store.claim("gone", "", "new"), "new");
      assert.equal(await store.load("gone"), null);
    });

    test("a room that 0.5.0 has stored opens whole", async (context) => {
      const options = {
        load: (/** @type {Uint8Array | null} */ data) => ({ text: String(data ?? "") }),
        serialize: (/** @type {{ text: string }} */ state) => state.text,
      };
      const old = await released.createRooms({ ...options, store: releasedStore });
      (await old.open("0.5-kept")).change((state) => (state.text = "stored"));
      await old.close();
      const next = await createRooms({ ...options, store });
      context.after(() => next.close());
      assert.equal((await next.open("0.5-kept")).state.text, "stored");
    });

    test("0.7.0 and this version open each other's rooms, and hand them over", async (context) => {
      /** @type {unknown[]} */
      const errors = [];
      const options = {
        load: (/** @type {Uint8Array | null} */ data) => ({ text: String(data ?? "") }),
        serialize: (/** @type {{ text: string }} */ state) => state.text,
        onError: (/** @type {Error} */ error) => void errors.push(error),
        saveSeconds: 3600,
      };
      const old = await previous.createRooms({ ...options, store: await makeStore(previous) });
      const next = await createRooms({ ...options, store });
      context.after(() => Promise.all([old.close(), next.close()]));
      // More than are asked for at once.
      const keys = Array.from({ length: 120 }, (_, number) => `released-${number}`);
      let token = 0;
      /** @param {import("slotmesh").Rooms<{ text: string }>} rooms @param {string} expected */
      async function visit(rooms, expected) {
        const request = { headers: { "slotmesh-token": String((token += 1)) } };
        for (const room of await Promise.all(keys.map((key) => rooms.open(key, request)))) {
          assert.equal(room.state.text, expected);
          assert.ok(room.change((state) => (state.text += token)));
        }
      }
      await visit(old, "");
      await visit(next, "1");
      await visit(old, "12");
      await next.delete(String(keys.pop()));
      await old.close();
      await visit(next, "123");
      assert.deepEqual([await store.load("released-119"), errors], [null, []]);
    });

    test("0.6.0 and this version see what the other one has stored and deleted", async () => {
      const stores = [await makeStore(withDeletion), store];
      const expected = [["", ""], ["0", ""], ["01", ""]];
      for (const [turn, version] of [withDeletion, slotmesh, withDeletion].entries()) {
        const rooms = await version.createRooms({
          store: stores[turn % 2],
          load: (data) => ({ text: String(data ?? "") }),
          serialize: (state) => state.text,
        });
        const request = { headers: { "slotmesh-token": String(turn + 1) } };
        const both = await Promise.all(["0.6-kept", "0.6-gone"].map((key) => rooms.open(key, request)));
        assert.deepEqual(both.map((room) => room.state.text), expected[turn]);
        for (const room of both) assert.ok(room.change((state) => (state.text += turn)));
        await rooms.delete("0.6-gone");
        await rooms.close();
      }
    });

    if (name === "PostgreSQL") {
      test("no statement is one that a standby could answer", async (context) => {
        const options = "-c default_transaction_read_only=on";
        const pool = new pg.Pool({ host: server.path, port: 5432, user: "postgres", options });
        context.after(() => pool.end());
        const standby = await postgresStore(pool);
        await assert.rejects(standby.load("key"), /read-only/);
        await assert.rejects(standby.claim("key", "", "claim"), /read-only/);
      });
    }

    test("bytes come back as they were", async () => {
      const key = "caf\u00e9 '{\u{1f600}}";
      assert.equal(await store.load(key), null);
      await store.claim(key, "", "claim");
      assert.equal(await store.load(key), null);
      const all = Uint8Array.from({ length: 1_000_000 }, (_, index) => index % 256);
      for (const data of [all, all.subarray(250, 260), new Uint8Array()]) {
        await store.save(key, "claim", 1, data);
        assert.deepEqual(await store.load(key), Buffer.from(data));
      }
    });

    /** @param {string} key @returns {Promise<() => Promise<unknown>>} Undoes later writes. */
    async function snapshot(key) {
      if (name === "Valkey") {
        const client = () => new Redis(join(server.path, "socket"));
        const [reader, hash] = [client(), `room:${key}`];
        const dump = await reader.dumpBuffer(hash).finally(() => reader.disconnect());
        return async () => {
          const writer = client();
          await (dump ? writer.restore(hash, 0, dump, "REPLACE") : writer.del(hash));
          writer.disconnect();
        };
      }
      /** @param {string} text @param {unknown[]} values */
      async function query(text, values) {
        const pool = new pg.Pool({ host: server.path, port: 5432, user: "postgres" });
        return (await pool.query(text, values).finally(() => pool.end())).rows;
      }
      const [row] = await query("SELECT * FROM slotmesh_rooms WHERE key = $1", [key]);
      return () =>
        row
          ? query(
              "UPDATE slotmesh_rooms SET holder = $2, version = $3, data = $4 WHERE key = $1",
              Object.values(row),
            )
          : query("DELETE FROM slotmesh_rooms WHERE key = $1", [key]);
    }

    test("after a failover, a copy saves again unless another has written", async (context) => {
      /** @param {Store} writer @param {string} key @param {string} claim @param {string} data */
      async function hold(writer, key, claim, data) {
        await writer.claim(key, "", claim);
        await writer.save(key, claim, 1, Buffer.from(data));
      }
      /** @type {(writer: Store, claim: string, data: string) => (key: string) => Promise<any>} */
      const visit = (writer, claim, data) => (key) =>
        hold(writer, key, claim, data).then(() => writer.claim(key, claim, ""));
      /** @param {string} key */
      const remove = (key) => store.claim(key, "", "next").then(() => store.delete?.(key, "next"));
      const earlier = visit(store, "earlier", "0");
      /**
       * What the replica has, what happens there, and what is stored in the end. The first edit is
       * saved before the failover, and the second comes after it.
       * @type {Record<string, {
       *   before?(key: string): unknown, after?(key: string): unknown, stored: string }>}
       */
      const cases = {
        "no row": { stored: "12" },
        "a free row": { before: earlier, stored: "012" },
        "the last holder": { before: (key) => hold(store, key, "earlier", "0"), stored: "012" },
        "no second edit": { before: earlier, stored: "01" },
        "lost: held": { after: (key) => store.claim(key, "", "next"), stored: "null" },
        "lost: saved": { before: earlier, after: visit(store, "next", "0"), stored: "0" },
        "lost: 0.5.0": { before: earlier, after: visit(releasedStore, "next", "0"), stored: "0" },
        "lost: deleted": { after: remove, stored: "null" },
      };
      /** @type {string[]} */
      const lost = [];
      const rooms = await createRooms({
        store,
        load: (data) => ({ text: String(data ?? "") }),
        serialize: (state) => state.text,
        onError: ({ code, key }) => void (code === "Lost" && lost.push(String(key))),
        saveSeconds: 0.05,
      });
      context.after(() => rooms.close());
      /** @param {string} key */
      async function begin(key) {
        const undo = await snapshot(key);
        await store.claim(key, "earlier", "");
        const room = await rooms.open(key);
        room.change((state) => (state.text += "1"));
        await until("a save", async () => (await text(key)).endsWith("1"));
        return { key, undo, edit: () => room.change((state) => (state.text += "2")) };
      }

      // Without a failover, a row that is missing was removed on purpose.
      const removed = await begin("removed");
      await removed.undo();
      removed.edit();
      await until("a report", () => lost.pop());
      assert.equal(await store.load("removed"), null);

      const begun = [];
      for (const [key, { before }] of Object.entries(cases)) {
        await before?.(key);
        begun.push(await begin(key));
      }
      await server.stop();
      await server.start();
      await until("the stores to answer", () => Promise.all([text("a"), releasedStore.load("a")]));
      for (const { key, undo, edit } of begun) {
        await undo();
        await cases[key].after?.(key);
        if (key !== "no second edit") edit();
      }
      await rooms.close();
      for (const [key, { stored }] of Object.entries(cases)) {
        assert.deepEqual([await text(key), lost.includes(key)], [stored, /^lost/.test(key)], key);
      }
    });

    test("edits outlast an outage, in which the room moves", async (context) => {
      /** @type {string[]} */
      const codes = [];
      const start = async () => {
        const rooms = await createRooms({
          store,
          load: (data) => ({ text: String(data ?? "") }),
          serialize: (state) => state.text,
          onError: (error) => void codes.push(error.code),
          saveSeconds: 0.05,
        });
        context.after(() => rooms.close());
        return rooms;
      };
      const [old, next] = [await start(), await start()];
      const room = await old.open("outage");
      await server.stop();
      assert.ok(room.change((state) => (state.text += "kept")));
      await until("the application to hear of it", () => codes.includes("SaveFailed"));
      await assert.rejects(next.open("outage"), { code: "LoadFailed" });
      await assert.rejects(old.close(0.1), { code: "Unsaved", message: /"outage"/ });
      await server.start();
      await until("the store to answer", () => text("outage"));
      await until("the next pod to load", () => next.open("outage"));
      assert.equal((await next.open("outage")).state.text, "kept");
      assert.deepEqual(new Set(codes), new Set(["SaveFailed"]));
    });
  });
}

test("rooms on two shards are saved at once", { skip: whyToSkip("Valkey") }, async (context) => {
  /** @param {string[]} slots */
  async function startShard(...slots) {
    const [port, bus] = await freePorts(2);
    const server = await startValkey(
      ...["--bind", "127.0.0.1", "--port", port, "--cluster-port", bus, "--cluster-enabled", "yes"],
    );
    const admin = new Redis(join(server.path, "socket")).on("error", ignore);
    context.after(() => {
      admin.disconnect();
      return server.remove();
    });
    await admin.call("CLUSTER", "ADDSLOTSRANGE", ...slots);
    return { admin, port, bus };
  }
  const [low, high] = [await startShard("0", "8191"), await startShard("8192", "16383")];
  await low.admin.call("CLUSTER", "MEET", "127.0.0.1", high.port, high.bus);
  for (const { admin } of [low, high]) {
    await until("the cluster", async () => /cluster_state:ok/.test(await admin.cluster("INFO")));
  }
  const keys = Array.from({ length: 16 }, (_, number) => `board-${number}`);
  const seeds = [{ host: "127.0.0.1", port: Number(low.port) }];
  for (const [name, Cluster] of Object.entries({ RedisCluster, ValkeyCluster })) {
    for (const enableAutoPipelining of [false, true]) {
      const keyPrefix = `${name}-${enableAutoPipelining}:`;
      await context.test(`${name}, auto-pipelining ${enableAutoPipelining}`, async (subtest) => {
        const client = new Cluster(seeds, { enableAutoPipelining, keyPrefix }).on("error", ignore);
        subtest.after(() => client.disconnect());
        const store = valkeyStore(client);
        await Promise.all(keys.map((key) => store.claim(key, "", "claim")));
        await Promise.all(keys.map((key) => store.save(key, "claim", 1, Buffer.from(key))));
        assert.deepEqual((await Promise.all(keys.map((key) => store.load(key)))).map(String), keys);
        const stored = await Promise.all([low, high].map(({ admin }) => admin.keys("*")));
        assert.ok(stored.flat().includes(`${keyPrefix}room:board-0`));
        await client.set("room:no hash", "text");
        await assert.rejects(store.load("no hash"), /WRONGTYPE/);
      });
    }
  }
});

test("what is no client or no name of a table is refused", async () => {
  const wrong = /** @type {any} */ ({});
  assert.throws(() => valkeyStore(wrong), { code: "BadOption" });
  await assert.rejects(postgresStore(wrong, "my rooms"), { code: "BadOption" });
});
