// What `npm pack` makes, installed in a project outside this checkout.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { test } from "node:test";

const PACKAGE = join(import.meta.dirname, "..");
const USE = `
  const store = {
    claim: async (_key = "", _from = "", to = "") => to,
    load: async () => null,
    save: async () => true,
  };
  createRooms({ store, load: () => ({ count: 1 }), serialize: JSON.stringify })
    .then(async (rooms) => {
      const room = await rooms.open("key");
      // @ts-expect-error The state has its type.
      room.state.count.length;
      console.log(room.state.count, typeof postgresStore, typeof valkeyStore);
      await rooms.close();
    })
    .catch((error) => console.log(error.message));`;
const NAMES = "{ createRooms, postgresStore, valkeyStore }";
const PROGRAMS = {
  "imports.mjs": `import ${NAMES} from "slotmesh";${USE}`,
  "requires.cjs": `const ${NAMES} = require("slotmesh");${USE}`,
};

test("the package works by import and by require, with its types", (context) => {
  const cwd = mkdtempSync(join(tmpdir(), "slotmesh-"));
  context.after(() => rmSync(cwd, { recursive: true }));
  /** @param {string[]} words @param {NodeJS.ProcessEnv} variables */
  const run = ([program, ...words], variables = {}) => {
    const env = { ...process.env, ...variables };
    return execFileSync(program, words, { cwd, env, encoding: "utf8", timeout: 120_000 }).trim();
  };
  writeFileSync(join(cwd, "package.json"), "{}");
  const archive = run(["npm", "pack", "--silent", PACKAGE]);
  run(["npm", "install", "--offline", "--no-audit", "--no-fund", `./${archive}`]);
  assert.deepEqual(readdirSync(join(cwd, "node_modules")), [".package-lock.json", "slotmesh"]);

  for (const [file, text] of Object.entries(PROGRAMS)) {
    writeFileSync(join(cwd, file), text);
    // It ends by itself, so `close` has left no timer and no port behind.
    assert.equal(run([process.execPath, file]), "1 function function");
  }
  const inPod = { KUBERNETES_SERVICE_HOST: "127.0.0.1", POD_IP: "" };
  assert.match(run([process.execPath, "imports.mjs"], inPod), /POD_IP is not set/);
  const flags = "--checkJs --strict --noEmit --module node16 --target es2022".split(" ");
  run([join(PACKAGE, "node_modules/.bin/tsc"), ...flags, ...Object.keys(PROGRAMS)]);
});
