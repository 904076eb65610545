"use strict";

const { Buffer } = require("node:buffer");
const { createHash } = require("node:crypto");
const { roomError } = require("./error.js");
const { postgresPrimary, valkeyPrimary } = require("./primary.js");

/** @import { Reclaim } from "./types" */

/**
 * A room in the store, without its data.
 * @typedef {object} Row
 * @property {string} holder
 * @property {string} version The stamp of the last write. Each claim makes it negative, so that
 *   any save of the new holder is higher. 0.5.0 writes small numbers, which name no writer.
 * @property {boolean} hasData
 * @property {string} server Names the process that has answered, if that can be known.
 */

/** A stamp has nine digits for the writer and ten for its version, and so fits a bigint. */
const VERSIONS = 10n ** 10n;

/** @param {string} claim */
function writerOf(claim) {
  const hash = createHash("sha256").update(claim).digest().readBigUInt64BE();
  return 100_000_000n + (hash % 800_000_000n);
}

/** @param {string} claim @param {number} version */
const stamp = (claim, version) => String(writerOf(claim) * VERSIONS + BigInt(version));
/** No copy has this stamp, not even the one that deletes. @param {string} claim */
const deletionStamp = (claim) => stamp(`deleted by ${claim}`, 0);
/** @param {Row} row */
const stampOf = (row) => BigInt(row.version.replace("-", ""));

/**
 * A replica that takes over can lack the last claims and saves. A copy gets its claim back only if
 * it has all that the row has, so it overwrites no edit and no deletion.
 * @param {Row} loaded The row that the copy was loaded from.
 * @param {() => Promise<Row>} read
 * @param {(row: Row, holder: string, version: string) => Promise<boolean>} replace Sets holder and
 *   version, if the row is still the same.
 * @returns {Reclaim}
 */
function reclaimer(loaded, read, replace) {
  const [loadedStamp, loadedWriter] = [stampOf(loaded), stampOf(loaded) / VERSIONS];
  return async function reclaim(claim, predecessor) {
    const row = await read();
    // The same server has forgotten nothing: what has changed there was meant.
    if (row.server === loaded.server || loaded.holder !== claim) return false;
    if (row.holder === claim) return true;
    const [last, writer] = [stampOf(row), stampOf(row) / VERSIONS];
    const isOwn = writer === writerOf(claim);
    const wasLoaded = writer > 0n && writer === loadedWriter && last <= loadedStamp;
    const isBlank = last === 0n && !row.hasData;
    const isFree = ["", predecessor].includes(row.holder) || writerOf(row.holder) === loadedWriter;
    if (!isFree || !(isOwn || wasLoaded || isBlank)) return false;
    // Its own stamp stays positive, to refuse its earlier saves that are still on their way.
    if (await replace(row, claim, String(isOwn ? last : -last))) return true;
    return reclaim(claim, predecessor);
  };
}

const ROW_COLUMNS = `holder, version::text, data IS NOT NULL AS "hasData",
  extract(epoch FROM pg_postmaster_start_time())::text AS server`;

/** @type {typeof import("./types").postgresStore} */
async function postgresStore(client, table = "slotmesh_rooms") {
  if (!/^[a-z_]\w*(\.[a-z_]\w*)?$/i.test(table)) {
    throw roomError("BadOption", "name the table with letters, digits and _, as in `app.rooms`");
  }
  const onPrimary = postgresPrimary(client);
  /** @param {string} text @param {unknown[]} values */
  const row = async (text, ...values) =>
    (await onPrimary((primary) => primary.query(text, values))).rows[0];
  // Asked first, because even IF NOT EXISTS needs the right to create tables.
  if (!(await row("SELECT to_regclass($1) IS NOT NULL AS yes", table)).yes) {
    await row(`CREATE TABLE ${table} (
      key text PRIMARY KEY, holder text NOT NULL, version bigint NOT NULL, data bytea)`,
    ).catch(async (error) => {
      // Pods start together, and only one of them makes the table.
      await row(`SELECT FROM ${table} LIMIT 0 FOR SHARE`).catch(() => Promise.reject(error));
    });
  }
  /** @param {string} key @returns {Promise<Row>} */
  const read = (key) =>
    row(
      `INSERT INTO ${table} AS room (key, holder, version) VALUES ($1, '', 0)
       ON CONFLICT (key) DO UPDATE SET holder = room.holder RETURNING ${ROW_COLUMNS}`,
      key,
    );
  /** @param {string} key @param {Row} found @param {string} holder @param {string} version */
  async function replace(key, found, holder, version) {
    const replaced = await row(
      `UPDATE ${table} SET holder = $5, version = $6
       WHERE key = $1 AND holder = $2 AND version = $3 AND (data IS NOT NULL) = $4 RETURNING 1`,
      key, found.holder, found.version, found.hasData, holder, version,
    );
    return replaced !== undefined;
  }
  // Each statement writes or locks, because Pgpool-II sends all others to standbys, which lag.
  return {
    async claim(key, from, to) {
      const room = await row(
        `INSERT INTO ${table} AS room (key, holder, version) VALUES ($1, $3, 0)
         ON CONFLICT (key) DO UPDATE SET
           holder = CASE WHEN room.holder IN ('', $2) THEN $3 ELSE room.holder END,
           version = CASE WHEN room.holder IN ('', $2) THEN -abs(room.version) ELSE room.version END
         RETURNING holder`,
        key, from, to,
      );
      return room.holder;
    },
    async load(key, offer) {
      const text = `SELECT data, ${ROW_COLUMNS} FROM ${table} WHERE key = $1 FOR SHARE`;
      const { data = null, ...loaded } = (await row(text, key)) ?? {};
      if (loaded.holder) offer?.(reclaimer(loaded, read.bind(null, key), replace.bind(null, key)));
      return data;
    },
    async save(key, claim, version, data) {
      const saved = await row(
        `UPDATE ${table} SET version = $3, data = $4
         WHERE key = $1 AND holder = $2 AND version <= $3 RETURNING 1`,
        key, claim, stamp(claim, version), toBuffer(data),
      );
      return saved !== undefined;
    },
    async delete(key, claim) {
      const deleted = await row(
        `UPDATE ${table} SET holder = '', version = $3, data = NULL
         WHERE key = $1 AND holder = $2 RETURNING 1`,
        key, claim, deletionStamp(claim),
      );
      return deleted !== undefined;
    },
  };
}

/**
 * A replica runs a script until its first write, and its data can be stale. So a script that has
 * not written ends with a write that has no effect. At the start, that would exempt the script
 * from `maxmemory`. An ACL may forbid HDEL.
 */
const IF_PRIMARY = `
  local function ifPrimary(result)
    local reply = redis.pcall('HDEL', KEYS[1], '')
    return type(reply) == 'table' and reply.err:find('READONLY') and reply or result
  end`;
const CLAIM = `${IF_PRIMARY}
  local holder = redis.call('HGET', KEYS[1], 'holder') or ''
  if holder ~= '' and holder ~= ARGV[1] then return ifPrimary(holder) end
  local version = redis.call('HGET', KEYS[1], 'version') or '0'
  redis.call('HSET', KEYS[1], 'holder', ARGV[2], 'version', (version:gsub('^[1-9]', '-%0')))
  return ARGV[2]`;
/** A script too, because no client sends that to a replica. An ACL may forbid INFO. */
const READ = `${IF_PRIMARY}
  local room = redis.call('HMGET', KEYS[1], 'holder', 'version')
  local info = redis.pcall('INFO', 'server')
  local server = type(info) == 'string' and info:match('run_id:(%x+)') or ''
  local data = ARGV[1] == 'with data' and redis.call('HGET', KEYS[1], 'data')
  local hasData = redis.call('HEXISTS', KEYS[1], 'data')
  return ifPrimary({room[1] or '', room[2] or '0', hasData, server, data})`;
const REPLACE = `${IF_PRIMARY}
  local room = redis.call('HMGET', KEYS[1], 'holder', 'version')
  if (room[1] or '') ~= ARGV[1] or (room[2] or '0') ~= ARGV[2] then return ifPrimary(0) end
  if redis.call('HEXISTS', KEYS[1], 'data') ~= tonumber(ARGV[3]) then return ifPrimary(0) end
  redis.call('HSET', KEYS[1], 'holder', ARGV[4], 'version', ARGV[5])
  return 1`;
/** A whole stamp is too long for Lua's numbers. A positive one is the holder's own. */
const SAVE = `${IF_PRIMARY}
  local room = redis.call('HMGET', KEYS[1], 'holder', 'version')
  if room[1] ~= ARGV[1] then return ifPrimary(0) end
  local isOwn = tonumber(room[2]) > 0
  if isOwn and tonumber(room[2]:sub(-10)) > tonumber(ARGV[2]:sub(-10)) then return ifPrimary(0) end
  redis.call('HSET', KEYS[1], 'version', ARGV[2], 'data', ARGV[3])
  return 1`;
const DELETE = `${IF_PRIMARY}
  if redis.call('HGET', KEYS[1], 'holder') ~= ARGV[1] then return ifPrimary(0) end
  redis.call('DEL', KEYS[1])
  redis.call('HSET', KEYS[1], 'holder', '', 'version', ARGV[2])
  return 1`;
/** The byte with which a string begins in the protocol. */
const BULK_STRING = "$".charCodeAt(0);

/** @param {any} client @returns {client is { pipeline(): any }} */
const isPipeliningCluster = (client) =>
  Boolean(client?.isCluster && client.options?.enableAutoPipelining);

/**
 * @param {any} client @param {string} script @param {string} key
 * @param {(string | Buffer)[]} values @returns {Promise<any>}
 */
async function evaluate(client, script, key, values) {
  if (isPipeliningCluster(client)) {
    // iovalkey takes the script for the key, and so mixes shards in a pipeline, which then fails.
    // `defineCommand` would avoid that too, but it needs the right to EVALSHA, and pipelines that
    // the application has already begun do not know the new command.
    const [[error, reply]] = await client.pipeline().evalBuffer(script, 1, key, ...values).exec();
    if (error) throw error;
    return reply;
  }
  // With auto-pipelining, `callBuffer` of ioredis 5 and iovalkey drops the command's name.
  if (client.evalBuffer) return client.evalBuffer(script, 1, key, ...values);
  if (client.callBuffer) return client.callBuffer("eval", script, 1, key, ...values);
  const binary = client.withTypeMapping({ [BULK_STRING]: Buffer });
  return binary.eval(script, { keys: [key], arguments: values });
}

/** @type {typeof import("./types").valkeyStore} */
function valkeyStore(client, prefix = "room:") {
  if (!client || !("callBuffer" in client || typeof client.withTypeMapping === "function")) {
    throw roomError("BadOption", "pass a client of `ioredis`, or of `redis` 5 or later");
  }
  const onPrimary = valkeyPrimary(client);
  /** @type {(script: string, key: string, ...values: (string | Buffer)[]) => Promise<any>} */
  const run = (script, key, ...values) =>
    onPrimary((primary) => evaluate(primary, script, prefix + key, values));
  /** @param {string} key @returns {Promise<Row & { data: Buffer | null }>} */
  async function read(key, what = "without data") {
    const [holder, version, hasData, server, data] = await run(READ, key, what);
    const texts = { holder: String(holder), version: String(version), server: String(server) };
    return { ...texts, hasData: Number(hasData) === 1, data: data || null };
  }
  /** @param {string} key @param {Row} found @param {string} holder @param {string} version */
  async function replace(key, found, holder, version) {
    const expected = [found.holder, found.version, found.hasData ? "1" : "0"];
    return Number(await run(REPLACE, key, ...expected, holder, version)) === 1;
  }
  return {
    claim: async (key, from, to) => String(await run(CLAIM, key, from, to)),
    async load(key, offer) {
      const { data, ...loaded } = await read(key, "with data");
      if (loaded.server) offer?.(reclaimer(loaded, read.bind(null, key), replace.bind(null, key)));
      return data;
    },
    save: async (key, claim, version, data) =>
      Number(await run(SAVE, key, claim, stamp(claim, version), toBuffer(data))) === 1,
    delete: async (key, claim) => Number(await run(DELETE, key, claim, deletionStamp(claim))) === 1,
  };
}

/** @param {Uint8Array} data @returns {Buffer} The same memory. */
function toBuffer(data) {
  return Buffer.from(data.buffer, data.byteOffset, data.byteLength);
}

module.exports = { deletionStamp, postgresStore, reclaimer, stamp, valkeyStore };
