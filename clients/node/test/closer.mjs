// Uses each client of a server when its input ends, closes them, and must then exit by itself.
import console from "node:console";
import process from "node:process";
import { setTimeout } from "node:timers";
import { CLIENTS } from "./clients.mjs";

const [server, port] = process.argv.slice(2);
const clients = await Promise.all(Object.values(CLIENTS[server]).map((open) => open(Number(port))));
console.log("connected");
await process.stdin.toArray();
await Promise.all(clients.map(({ store }) => store.claim("exit", "", "")));
await Promise.all(clients.map(({ close }) => close()));
console.log("closed");
// Sooner than an idle connection closes.
setTimeout(() => console.log("still running"), 4000).unref();
