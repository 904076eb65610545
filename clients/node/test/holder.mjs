// A process that holds a room, for tests that kill or freeze it. It saves "saved", accepts
// "unsaved" as well, and then prints a line. It also prints the code of each error.
import { Buffer } from "node:buffer";
import console from "node:console";
import process from "node:process";
import pg from "pg";
import { createRooms, postgresStore } from "slotmesh";

const [host, key] = process.argv.slice(2);
const store = await postgresStore(new pg.Pool({ host, port: 5432, user: "postgres" }));
await store.claim(key, "", "first");
await store.save(key, "first", 1, Buffer.from("saved"));
await store.claim(key, "first", "");
const rooms = await createRooms({
  store,
  load: (data) => [String(data)],
  serialize: (words) => words.join(" "),
  onError: (error) => console.log(`${error.code}: ${error.data}`),
  saveSeconds: 3600,
});
(await rooms.open(key)).change((words) => words.push("unsaved"));
process.on("SIGTERM", () => rooms.close().then(() => process.exit()));
// It must not outlive the test.
process.stdin.on("end", () => process.exit()).resume();
console.log("holds");
