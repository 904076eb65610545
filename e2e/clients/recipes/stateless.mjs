// A server that any pod could be. On SIGTERM it answers what it has accepted, and ends.
import { createServer } from "node:http";
import process from "node:process";

const server = createServer((_, response) => response.end(process.env.POD_NAME));
server.listen(1234, process.env.POD_IP);
process.on("SIGTERM", () => server.close(() => process.exit()));
