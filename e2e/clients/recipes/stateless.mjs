// A server that any pod could be. On SIGTERM it answers whoever has connected, and ends.
import { createServer } from "node:http";
import process from "node:process";
import { setImmediate as nextTurn } from "node:timers/promises";

const server = createServer((_, response) => response.end(process.env.POD_NAME));
let connections = 0;
server.on("connection", () => (connections += 1));
server.listen(1234, process.env.POD_IP);

await new Promise((resolve) => process.on("SIGTERM", resolve));
// Closing the port resets the connections in the backlog, of which Node.js accepts one in each turn
// of its event loop. Whether a site loses them would depend on when the signal meets a blocked loop.
let before;
do {
  before = connections;
  // The first wait only ends the present turn.
  await nextTurn();
  await nextTurn();
} while (connections > before);
server.close(() => process.exit());
