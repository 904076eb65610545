// Virtual time for the tests that script one pod's surroundings.
import { setImmediate } from "node:timers/promises";

export function createClock() {
  /** @type {Set<{ at: number, callback: () => void }>} */
  const timers = new Set();
  const clock = {
    now: 0,
    /** @type {import("../src/system.js").System["timer"]} */
    timer(milliseconds, callback) {
      const entry = { at: clock.now + milliseconds, callback };
      timers.add(entry);
      return () => void timers.delete(entry);
    },
    /** @param {number} milliseconds */
    async pass(milliseconds) {
      for (const end = clock.now + milliseconds; ; ) {
        await setImmediate();
        const [next] = [...timers].sort((one, other) => one.at - other.at);
        clock.now = Math.max(clock.now, Math.min(next?.at ?? end, end));
        if (!next || next.at > end) return;
        timers.delete(next);
        next.callback();
      }
    },
  };
  return clock;
}
