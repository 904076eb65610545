// Writes KEY again and again through ioredis, and prints a line for each try: client.js SEEDS KEY [OLD].
// With OLD, a try first reads that key, and fails if it is missing.
//
// - socketTimeout: a lost node sends no reset, so only this ends the wait for its answer (for ever by default).
//   commandTimeout would not help: it keeps the connection, and the next command waits as well.
// - connectTimeout: the same for a new connection (10 s by default).
// - slotsRefreshInterval: otherwise it learns new addresses only from errors, and can miss a whole roll-out.
const { Cluster } = require("ioredis");

const [seeds, key, old] = process.argv.slice(2);
const nodes = seeds.split(",").map((seed) => {
  const [host, port] = seed.split(":");
  return { host, port: Number(port) };
});
const cluster = new Cluster(nodes, {
  slotsRefreshInterval: 1000,
  redisOptions: { socketTimeout: 1000, connectTimeout: 500 },
});
cluster.on("error", () => {}); // it connects again by itself, and meanwhile writes wait

async function write() {
  try {
    if (old && (await cluster.get(old)) === null) throw new Error(`${old} is missing`);
    await cluster.set(key, "value");
    console.log("ok");
  } catch (error) {
    console.log("error", error.message.replace(/\s+/g, " "));
  }
  setTimeout(write, 10);
}

write();
