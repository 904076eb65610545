// Follows the agent over two connections: the watch of the map, and questions about the members.

/** Several times the map of the largest cell. */
const LINE_MAX = 16 << 20;
/** The agent sends a line each 15 s at least. */
const SILENCE_MAX = 20000;
const ANSWER_MAX = 5000;
const PAUSE_MIN = 500;
const PAUSE_MAX = 15000;
/** The page's path as a folder: a proxy may serve it as /slotmesh, without the last slash. */
const BASE = location.origin + location.pathname.replace(/\/?$/, "/");

const link = { isUp: false, lostAt: null, why: "", isAsking: false, again: false, timer: 0, cut: () => {} };

const sleep = (time) => new Promise((done) => setTimeout(done, time));

/** Calls `take` with each line. The parts of a long line are joined once, when its end has come. */
async function readLines(response, heard, take) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let [parts, length] = [[], 0];
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    heard();
    let from = 0;
    for (let end; (end = value.indexOf("\n", from)) >= 0; from = end + 1) {
      take(parts.join("") + value.slice(from, end));
      [parts, length] = [[], 0];
    }
    parts.push(value.slice(from));
    length += value.length - from;
    if (length > LINE_MAX) throw new Error("the agent sent a line that is too long");
  }
}

async function watchMap(heard, signal) {
  const response = await fetch(`${BASE}v1/map?watch=true&cells=all`, { signal, cache: "no-store" });
  if (!response.ok) {
    const answer = await response.json().catch(() => ({}));
    throw new Error(answer.message ?? `the response is ${response.status}`);
  }
  cluster.told.clear();
  await readLines(response, heard, (line) => {
    cluster.take(JSON.parse(line), link.lostAt);
    Object.assign(link, { isUp: true, lostAt: null });
    askSoon();
    show();
  });
}

/** Watches the map for as long as the page is open. */
async function follow() {
  for (let pause = PAUSE_MIN; ; pause = Math.min(pause * 2, PAUSE_MAX)) {
    const controller = new AbortController();
    link.cut = (why) => controller.abort(new Error(why));
    let timer;
    const heard = (time = SILENCE_MAX) => {
      clearTimeout(timer);
      timer = setTimeout(() => link.cut("it is silent"), time);
    };
    heard(ANSWER_MAX);
    let isLost = false;
    try {
      // It ends after an hour, and the next one begins.
      await watchMap(heard, controller.signal);
    } catch (error) {
      isLost = true;
      link.why = error instanceof TypeError ? "" : error.message;
    }
    clearTimeout(timer);
    if (link.isUp) pause = PAUSE_MIN;
    if (isLost) {
      link.isUp = false;
      link.lostAt ??= Date.now();
      show();
    }
    await sleep(pause * (0.75 + Math.random() / 2));
  }
}

/** Asks how the agent sees the members, each second where they are few. */
async function askMembers() {
  Object.assign(link, { isAsking: true, again: false });
  try {
    const response = await fetch(`${BASE}v1/members`, { signal: AbortSignal.timeout(ANSWER_MAX), cache: "no-store" });
    if (response.ok) cluster.see(await response.json());
  } catch {
    // The watch would wait longer for an agent whose node has lost its power.
    link.cut("it does not answer");
  }
  link.isAsking = false;
  show();
  if (link.isUp) askSoon(link.again ? 0 : 1000 + 2 * cluster.members.size);
}

function askSoon(time = 0) {
  link.again = true;
  if (link.isAsking) return;
  clearTimeout(link.timer);
  link.timer = setTimeout(askMembers, time);
}
