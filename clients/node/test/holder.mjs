// A process that holds rooms, for tests that kill, freeze or overload it. It saves "saved", accepts
// "unsaved" as well, and then prints a line. It also prints the code of each error.
import { Buffer } from "node:buffer";
import console from "node:console";
import process from "node:process";
import { setImmediate } from "node:timers";
import pg from "pg";
import { createRooms, postgresStore } from "slotmesh";

const TURN_MILLISECONDS = 300;

const [host, ...keys] = process.argv.slice(2);
const store = await postgresStore(new pg.Pool({ host, port: 5432, user: "postgres", max: 30 }));
const rooms = await createRooms({
  store,
  load: (data) => [String(data)],
  serialize: (words) => words.join(" "),
  onError: (error) => console.log(`${error.code}: ${error.data}`),
  saveSeconds: 3600,
});
/** @param {string} key */
async function hold(key) {
  await store.claim(key, "", "first");
  await store.save(key, "first", 1, Buffer.from("saved"));
  await store.claim(key, "first", "");
  (await rooms.open(key)).change((words) => words.push("unsaved"));
}
await Promise.all(keys.map(hold));

/** Blocks each turn of the event loop, without the use of a core. */
function beBusy() {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, TURN_MILLISECONDS);
  setImmediate(beBusy);
}
process.on("SIGTERM", () => rooms.close().then(() => process.exit()));
// It must not outlive the test.
process.stdin.on("end", () => process.exit()).once("data", beBusy).resume();
console.log("holds");
