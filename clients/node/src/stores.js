"use strict";

const { Buffer } = require("node:buffer");
const { roomError } = require("./error.js");

/** @type {typeof import("./types").postgresStore} */
async function postgresStore(client, table = "slotmesh_rooms") {
  if (!/^[a-z_]\w*(\.[a-z_]\w*)?$/i.test(table)) {
    throw roomError("BadOption", "name the table with letters, digits and _, as in `app.rooms`");
  }
  /** @param {string} text @param {unknown[]} values */
  const row = async (text, ...values) => (await client.query(text, values)).rows[0];
  // Asked first, because even IF NOT EXISTS needs the right to create tables.
  if (!(await row("SELECT to_regclass($1) IS NOT NULL AS yes", table)).yes) {
    await row(`CREATE TABLE ${table} (
      key text PRIMARY KEY, holder text NOT NULL, version bigint NOT NULL, data bytea)`,
    ).catch(async (error) => {
      // Pods start together, and only one of them makes the table.
      await row(`SELECT FROM ${table} LIMIT 0 FOR SHARE`).catch(() => Promise.reject(error));
    });
  }
  // Each statement writes or locks, because Pgpool-II sends all others to standbys, which lag.
  return {
    async claim(key, from, to) {
      const room = await row(
        `INSERT INTO ${table} AS room (key, holder, version) VALUES ($1, $3, 0)
         ON CONFLICT (key) DO UPDATE SET
           holder = CASE WHEN room.holder IN ('', $2) THEN $3 ELSE room.holder END,
           version = CASE WHEN room.holder IN ('', $2) THEN 0 ELSE room.version END
         RETURNING holder`,
        key, from, to,
      );
      return room.holder;
    },
    async load(key) {
      return (await row(`SELECT data FROM ${table} WHERE key = $1 FOR SHARE`, key))?.data ?? null;
    },
    async save(key, claim, version, data) {
      const saved = await row(
        `UPDATE ${table} SET version = $3, data = $4
         WHERE key = $1 AND holder = $2 AND version <= $3 RETURNING 1`,
        key, claim, version, toBuffer(data),
      );
      return saved !== undefined;
    },
    async delete(key, claim) {
      const text = `DELETE FROM ${table} WHERE key = $1 AND holder = $2 RETURNING 1`;
      return (await row(text, key, claim)) !== undefined;
    },
  };
}

const CLAIM = `
  local holder = redis.call('HGET', KEYS[1], 'holder') or ''
  if holder ~= '' and holder ~= ARGV[1] then return holder end
  redis.call('HSET', KEYS[1], 'holder', ARGV[2], 'version', 0)
  return ARGV[2]`;
/** A script too, because no client sends that to a replica. */
const LOAD = "return redis.call('HMGET', KEYS[1], 'data')";
const SAVE = `
  local room = redis.call('HMGET', KEYS[1], 'holder', 'version')
  if room[1] ~= ARGV[1] or tonumber(room[2]) > tonumber(ARGV[2]) then return 0 end
  redis.call('HSET', KEYS[1], 'version', ARGV[2], 'data', ARGV[3])
  return 1`;
const DELETE = `
  if redis.call('HGET', KEYS[1], 'holder') ~= ARGV[1] then return 0 end
  return redis.call('DEL', KEYS[1])`;
/** The byte with which a string begins in the protocol. */
const BULK_STRING = "$".charCodeAt(0);

/** @type {typeof import("./types").valkeyStore} */
function valkeyStore(client, prefix = "room:") {
  /** @type {(script: string, key: string, ...values: (string | Buffer)[]) => Promise<any>} */
  let run;
  if (client && "callBuffer" in client) {
    // With auto-pipelining, `callBuffer` of ioredis 5 and iovalkey drops the command's name.
    const evaluate = client.evalBuffer?.bind(client) ?? client.callBuffer.bind(client, "eval");
    run = (script, key, ...values) => evaluate(script, 1, prefix + key, ...values);
  } else if (typeof client?.withTypeMapping === "function") {
    const binary = client.withTypeMapping({ [BULK_STRING]: Buffer });
    run = (script, key, ...values) =>
      binary.eval(script, { keys: [prefix + key], arguments: values });
  } else {
    throw roomError("BadOption", "pass a client of `ioredis`, or of `redis` 5 or later");
  }
  return {
    claim: async (key, from, to) => String(await run(CLAIM, key, from, to)),
    load: async (key) => (await run(LOAD, key))[0] || null,
    save: async (key, claim, version, data) =>
      Number(await run(SAVE, key, claim, String(version), toBuffer(data))) === 1,
    delete: async (key, claim) => Number(await run(DELETE, key, claim)) === 1,
  };
}

/** @param {Uint8Array} data @returns {Buffer} The same memory. */
function toBuffer(data) {
  return Buffer.from(data.buffer, data.byteOffset, data.byteLength);
}

module.exports = { postgresStore, valkeyStore };
